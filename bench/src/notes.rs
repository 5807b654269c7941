//! Generates the warnings and notes that help a user to interpret the results. Pure.

use std::time::Duration;

use crate::cli::{Mode, Options};

/// Fraction of the target rate at which the rate counts as reached.
const RATE_REACHED_FRACTION: f64 = 0.95;

/// How a measurement ended.
#[derive(Clone, Copy, Debug)]
pub struct RunOutcome {
    /// Number of messages completed during the measurement.
    pub messages: u64,
    /// Duration of the measurement in seconds.
    pub elapsed_seconds: f64,
    /// Whether a signal ended the measurement.
    pub is_interrupted: bool,
}

/// Returns a warning, before the run starts, if its tasks cannot reach the target rate.
pub fn warning_before_run(options: &Options) -> Option<String> {
    let rate = options.rate_limit?;
    let max_rate = linger_limited_rate(options).filter(|max_rate| *max_rate < rate)?;
    Some(format!(
        "--rate-limit {rate} cannot be reached: with {} task(s) and --linger-ms {}, the maximum is \
         {max_rate} messages per second; {}",
        options.concurrency,
        options.linger_ms,
        advice_for(options, rate)
    ))
}

/// Returns the notes for a finished run.
pub fn notes_after_run(options: &Options, outcome: RunOutcome) -> Vec<String> {
    let interrupted = outcome
        .is_interrupted
        .then(|| format!("interrupted after {:.1} s of {:?}", outcome.elapsed_seconds, options.duration));
    let empty_run_note = (outcome.messages == 0).then(|| match options.warmup_duration {
        Duration::ZERO => "nothing was measured".to_owned(),
        warmup => format!("nothing was measured after the --warmup-duration of {warmup:?}"),
    });
    interrupted.into_iter().chain(empty_run_note.or_else(|| behind_schedule_note(options, outcome))).collect()
}

/// Returns a note if an open-loop run fell behind its schedule. Latency is measured from the intended times,
/// so it then grows without bound.
fn behind_schedule_note(options: &Options, outcome: RunOutcome) -> Option<String> {
    // In backlog mode the rate applies to the producers that write during the read, not to the read that is
    // measured.
    let rate = options.rate_limit.filter(|_| options.mode != Mode::Backlog)?;
    let actual_rate = outcome.messages as f64 / outcome.elapsed_seconds.max(1e-9);
    if actual_rate >= RATE_REACHED_FRACTION * rate as f64 || options.message_count.is_some() {
        return None;
    }
    let advice = match linger_limited_rate(options) {
        Some(max_rate) if max_rate < rate => format!(
            "with {} task(s) and --linger-ms {}, the maximum is {max_rate} messages per second; {}",
            options.concurrency,
            options.linger_ms,
            advice_for(options, rate)
        ),
        _ => format!("lower --rate-limit, or raise --concurrency above {}", options.concurrency),
    };
    Some(format!(
        "behind schedule: reached {actual_rate:.0} of {rate} messages per second, so latency includes the time \
         spent waiting to be sent; {advice}"
    ))
}

fn advice_for(options: &Options, rate: u64) -> String {
    let needed = (u128::from(rate) * u128::from(options.linger_ms)).div_ceil(1_000);
    format!("raise --concurrency above {needed}, or lower --linger-ms")
}

/// Returns the maximum number of messages per second if every message waits for the linger time, and `None`
/// otherwise. Every message waits when the tasks of a client together do not fill a batch.
fn linger_limited_rate(options: &Options) -> Option<u64> {
    let is_producing = matches!(options.mode, Mode::Produce | Mode::EndToEnd | Mode::RoundTrip);
    let tasks = u64::from(options.concurrency);
    let tasks_per_client = tasks.div_ceil(u64::from(options.clients));
    let fills_batches =
        tasks_per_client.saturating_mul(options.message_size as u64) >= options.batch_size.into();
    (is_producing && options.linger_ms > 0 && !fills_batches)
        .then(|| tasks * 1_000 / u64::from(options.linger_ms))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn options(line: &str) -> Options {
        Options::parse_from(format!("chronik-bench {line}").split(' '))
    }

    fn after_a_second(line: &str, messages: u64) -> Vec<String> {
        notes_after_run(&options(line), RunOutcome { messages, elapsed_seconds: 1.0, is_interrupted: false })
    }

    #[test]
    fn warns_before_and_after_a_run_with_too_few_tasks_for_linger_and_rate() {
        let line = "-c 64 --linger-ms 5 --rate-limit 20000";
        let notes_before = warning_before_run(&options(line)).unwrap();
        let notes_after = after_a_second(line, 12_000).concat();
        for text in [&notes_before, &notes_after] {
            assert!(
                text.contains("with 64 task(s) and --linger-ms 5, the maximum is 12800 messages per second"),
                "{text}"
            );
            assert!(text.ends_with("raise --concurrency above 100, or lower --linger-ms"), "{text}");
            assert!(!text.contains('\n'));
        }
        assert!(
            notes_after.starts_with("behind schedule: reached 12000 of 20000 messages per second"),
            "{notes_after}"
        );
        assert!(after_a_second(line, 19_900).is_empty());
    }

    #[test]
    fn a_run_with_enough_tasks_or_full_batches_is_not_warned() {
        for line in [
            "-c 100 --linger-ms 5 --rate-limit 20000",
            "-c 64 --linger-ms 0 --rate-limit 20000",
            "-c 64 --linger-ms 5 --rate-limit 20000 --batch-size 16384",
            "-c 64 --linger-ms 5",
            "-m metadata -c 64 --linger-ms 5 --rate-limit 20000",
        ] {
            assert_eq!(warning_before_run(&options(line)), None, "{line}");
        }
        let other = after_a_second("-c 64 --rate-limit 20000", 5).concat();
        assert!(other.ends_with("lower --rate-limit, or raise --concurrency above 64"), "{other}");
    }

    #[test]
    fn runs_with_a_message_count_or_backlog_are_not_reported_as_behind() {
        assert!(after_a_second("-n 10 --rate-limit 20000", 10).is_empty());
        assert!(after_a_second("-m backlog --rate-limit 20000", 10).is_empty());
    }

    #[test]
    fn notes_empty_and_interrupted_runs() {
        assert_eq!(after_a_second("-d 5s -w 0", 0), ["nothing was measured"]);
        let warm = after_a_second("-d 5s -w 3s", 0);
        assert_eq!(warm, ["nothing was measured after the --warmup-duration of 3s"]);
        let outcome = RunOutcome { messages: 9, elapsed_seconds: 1.25, is_interrupted: true };
        assert_eq!(notes_after_run(&options("-d 5s"), outcome), ["interrupted after 1.2 s of 5s"]);
    }
}
