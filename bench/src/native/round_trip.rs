//! Round-trip mode with the native client. Each client is one thread that sends as in produce mode and reads
//! all partitions. A task becomes idle again when its message has been received. The consumer's sockets also
//! wake the producer's poller, so the thread can wait for all its sockets at once.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;

use super::NANOS_PER_MILLISECOND;
use super::fetch::Fetcher;
use super::produce::{Completion, Producer, connect};
use crate::cli::Options;
use crate::payload::{Header, read_header};
use crate::produce::Outcome;
use crate::round_trip::round_trip_timeout;
use crate::run::{Event, Run, spawn};
use crate::source::{PollOutcome, ReceivedRecord};
use crate::topic::query_end_offsets;
use crate::validation::Checker;

/// Starts the clients. Each client sends `Event::Done` when it finishes.
pub fn start(options: &Options, run: &Arc<Run>, partitions: i32) -> Result<Vec<JoinHandle<Outcome>>> {
    let start_offsets = query_end_offsets(options, partitions)?;
    let connection_sets = vec![Some(0); partitions as usize];
    let clients: Vec<_> = (0..options.clients)
        .map(|client| {
            let connections = connect(options, run, partitions)?;
            let fetcher = Fetcher::connect(options, run.clock, connection_sets.clone(), &start_offsets)?;
            connections.0.watch_cluster(fetcher.cluster())?;
            Ok((client, connections, fetcher))
        })
        .collect::<Result<_>>()?;
    let window = run.begin();
    let spawn_client = |(client, connections, mut fetcher)| {
        let (options, run) = (options.clone(), Arc::clone(run));
        let work = move || {
            let timeout = Duration::from_millis(options.message_timeout_ms.into());
            let mut checker = options.validate.then(|| Checker::for_client(run.id, client));
            let window_and_completion = (window, Completion::Receipt);
            let mut producer = Producer::new(options, &run, client, connections, window_and_completion);
            let on_record = |producer: &mut Producer, record: ReceivedRecord<'_>| {
                let header = match &mut checker {
                    Some(checker) => checker.check_record(record.partition, record.value),
                    None => read_header(record.value).ok(),
                };
                if let Some(Header {
                    run: header_run_id,
                    client: header_client,
                    sequence,
                    intended_wall_ns,
                    ..
                }) = header
                    && (header_run_id, header_client) == (run.id, client)
                {
                    producer.on_receipt(
                        sequence,
                        run.clock.run_time_of_wall_ns(intended_wall_ns),
                        record.received_ns,
                    );
                }
            };
            let result = send_and_receive(&run, &mut producer, &mut fetcher, timeout, on_record);
            let outcome = producer.finish();
            run.notify(Event::Done(result));
            Outcome { checker, acknowledged: None, ..outcome }
        };
        spawn(format!("round-trip-{client}"), work)
    };
    clients.into_iter().map(spawn_client).collect()
}

/// Runs the event loop until the window is over and every message has been received or has failed.
fn send_and_receive(
    run: &Run,
    producer: &mut Producer,
    fetcher: &mut Fetcher,
    timeout: Duration,
    mut on_record: impl FnMut(&mut Producer, ReceivedRecord<'_>),
) -> Result<()> {
    let timeout_ns = timeout.as_millis() as u64 * NANOS_PER_MILLISECOND;
    let mut drain_deadline_ns = None;
    loop {
        producer.step()?;
        let poll_outcome = fetcher.poll(0, &mut |record| {
            on_record(producer, record);
            true
        })?;
        if producer.is_done() {
            return Ok(());
        }
        if producer.has_ended() {
            let now_ns = run.clock.now_ns();
            if now_ns > *drain_deadline_ns.get_or_insert(now_ns + timeout_ns) {
                return Err(round_trip_timeout(timeout));
            }
        }
        // Do not sleep after receiving records, because their tasks can now send again.
        if poll_outcome == PollOutcome::Empty {
            producer.wait()?;
        }
    }
}
