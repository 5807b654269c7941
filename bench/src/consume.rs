//! Consume mode: threads read all partitions from the beginning, or read as members of a consumer group.
//!
//! The run begins with the first record, so that connecting and joining the group are not measured. It ends
//! when its duration has passed or `--message-count` is reached. It also ends when all records that existed
//! at its start have been read and no record has arrived for a second. In that case the elapsed time ends at
//! the last record.
//!
//! Latency is the age of a record on receipt. It is measured from the record's intended send time if this
//! tool sent the record, and from its timestamp otherwise.

use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::Result;

use crate::cli::Options;
use crate::record_handler::{RecordHandler, UnreadCounter};
use crate::run::{Event, Run, spawn};
use crate::source::{PollOutcome, ReceivedRecord, RecordSource};
use crate::topic::WatermarkClient;
use crate::validation::Checker;

/// Starts the consumer threads. Each thread sends `Event::Done` when it finishes.
pub fn start(options: &Options, run: &Arc<Run>, partitions: i32) -> Result<Vec<JoinHandle<Option<Checker>>>> {
    let (sources, unread) = sources(options, run, partitions)?;
    let spawn_consumer = |(index, mut source): (usize, RecordSource)| {
        let (validate, run, unread) = (options.validate, Arc::clone(run), unread.clone());
        let work = move || {
            let mut handler = RecordHandler::new(&run, validate, unread);
            let result = read(&mut source, &mut handler, &run);
            let checker = handler.finish();
            run.notify(Event::Done(result));
            checker
        };
        spawn(format!("consume-{index}"), work)
    };
    sources.into_iter().enumerate().map(spawn_consumer).collect()
}

/// Creates one consumer per task, at most one per partition. Also returns the number of records to read. That
/// number is `None` for a consumer group, where it is unknown.
fn sources(
    options: &Options,
    run: &Run,
    partitions: i32,
) -> Result<(Vec<RecordSource>, Option<Arc<UnreadCounter>>)> {
    let count = options.concurrency.min(partitions as u32) as usize;
    if options.consumer_group.is_some() {
        let members: Result<_> = (0..count).map(|_| RecordSource::group_member(options, run.clock)).collect();
        return Ok((members?, None));
    }
    let watermarks = WatermarkClient::connect(options, partitions)?.all_offset_ranges()?;
    let unread = UnreadCounter::new(watermarks.iter().map(|(first, next)| next - first).sum());
    let start_offsets: Vec<i64> = watermarks.into_iter().map(|(first, _)| first).collect();
    let sources = RecordSource::split_partitions(
        options,
        run.clock,
        &start_offsets,
        (count, options.clients as usize),
    )?;
    Ok((sources, Some(unread)))
}

fn read(source: &mut RecordSource, handler: &mut RecordHandler, run: &Run) -> Result<()> {
    while !run.is_stopped() {
        let on_record = |record: ReceivedRecord<'_>| {
            handler.on_record(record.received_ns, record.partition, record.timestamp_ms, record.value)
        };
        let should_continue = match source.poll(on_record)? {
            PollOutcome::Accepted => true,
            PollOutcome::Rejected => false,
            PollOutcome::Empty => handler.on_empty_poll(run.clock.now_ns())?,
        };
        if !should_continue {
            break;
        }
    }
    Ok(())
}
