//! Runs a command's requests in parallel, and shows their progress on standard error.

use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_core_cli::cluster::{Failure, print_progress};
use indicatif::{ProgressBar, ProgressStyle};

/// Number of worker threads. Most of their time is spent waiting for responses.
const WORKERS: usize = 24;

/// Returns a progress bar for `count` items. If standard error is no terminal, prints one line instead.
pub(super) fn progress_bar(activity: &str, count: usize) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg} [{bar:30}] {pos}/{len}, {eta} left")
        .expect("the template is valid");
    let bar = ProgressBar::new(count as u64)
        .with_style(style.progress_chars("=> "))
        .with_message(activity.to_owned());
    if bar.is_hidden() && count > 0 {
        print_progress(&format!("{activity} ({count})"));
    }
    bar
}

/// Calls `work` for every item, with the state that `init` creates for each thread. Returns the results in
/// order, or stops at the first failure.
pub(super) fn for_each<T: Sync, S, R: Send>(
    activity: &str,
    items: &[T],
    init: impl Fn() -> S + Sync,
    work: impl Fn(&mut S, &T) -> Result<R, Failure> + Sync,
) -> Result<Vec<R>, Failure> {
    let (next, bar) = (AtomicUsize::new(0), progress_bar(activity, items.len()));
    let run = || {
        let (mut state, mut results) = (init(), Vec::new());
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(index) else { return results };
            let result = work(&mut state, item).inspect_err(|_| next.store(items.len(), Ordering::Relaxed));
            results.push((index, result));
            bar.inc(1);
        }
    };
    let mut results: Vec<_> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..WORKERS.min(items.len())).map(|_| scope.spawn(run)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    });
    bar.finish_and_clear();
    results.sort_unstable_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}
