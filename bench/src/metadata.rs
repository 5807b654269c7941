//! Metadata mode with librdkafka: threads request the topic's metadata repeatedly, or on a schedule, and wait
//! for each response. librdkafka's call blocks, so each task needs a thread, and there are at most 64
//! threads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;
use rdkafka::producer::{BaseProducer, Producer};

use crate::cli::Options;
use crate::client::DeliveryContext;
use crate::produce::{Outcome, connected_producer};
use crate::run::{Event, Run, spawn};
use crate::schedule::{Pacing, Window};
use crate::stats::Part;

/// Maximum number of threads. With more, the run would measure the operating system's scheduler.
pub const THREADS_MAX: u32 = 64;

/// Starts one thread per task. Each thread sends `Event::Done` when it finishes.
pub fn start(options: &Options, run: &Arc<Run>) -> Result<Vec<JoinHandle<Outcome>>> {
    let clients: Vec<Arc<BaseProducer<DeliveryContext>>> = (0..options.clients)
        .map(|_| connected_producer(options, DeliveryContext::new(|_, _| {})))
        .collect::<Result<_>>()?;
    let window = run.begin();
    let thread_count = options.concurrency.min(THREADS_MAX);
    let spawn_task = |index: u32| {
        let client = Arc::clone(&clients[index as usize % clients.len()]);
        let pacing = Pacing::new(options, window, index, thread_count);
        let (options, run) = (options.clone(), Arc::clone(run));
        let work = move || {
            let errors = run_requests(&options, &run, &client, pacing, window);
            run.notify(Event::Done(Ok(())));
            Outcome { errors, ..Outcome::default() }
        };
        spawn(format!("metadata-{index}"), work)
    };
    (0..thread_count).map(spawn_task).collect()
}

/// Sends requests until the window ends. Returns the distinct errors.
fn run_requests(
    options: &Options,
    run: &Run,
    client: &BaseProducer<DeliveryContext>,
    mut pacing: Pacing,
    window: Window,
) -> BTreeSet<String> {
    let timeout = Duration::from_millis(options.request_timeout_ms.into());
    let mut recorder = run.recorder(Part::Main, window);
    let mut errors = BTreeSet::new();
    while let Some(intended_ns) = run.wait_for_next_send(window, &mut pacing, &mut recorder) {
        let response = client.client().fetch_metadata(Some(&options.topic), timeout);
        let now_ns = run.clock.now_ns();
        let request_error = match &response {
            Ok(metadata) => {
                metadata.topics().first().and_then(|topic| topic.error()).map(|e| format!("{e:?}"))
            }
            Err(error) => Some(error.to_string()),
        };
        match request_error {
            None => recorder.complete(now_ns, intended_ns, 0),
            Some(error) => {
                recorder.fail(now_ns);
                errors.insert(error);
            }
        }
    }
    recorder.finish();
    errors
}
