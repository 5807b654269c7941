//! Consumers that read given partitions from known start offsets to an end position.
//!
//! In end-to-end mode, the end is where the run's producers stopped. In backlog mode, and when produce mode
//! reads its records back for validation, the end offsets are known in advance. The end is detected by offset
//! and not by counting records, so that a duplicate cannot hide a missing record.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::cli::{Client, Options};
use crate::interrupt;
use crate::payload::{Header, read_header};
use crate::record_handler::age_ns;
use crate::run::{Clock, Event, Run, spawn};
use crate::schedule::Window;
use crate::source::{PollOutcome, ReceivedRecord, RecordSource};
use crate::stats::{Part, Recorder};
use crate::topic::{WatermarkClient, query_end_offsets};
use crate::validation::Checker;

/// The position at which a consumer stops reading. The variant also determines how latency is measured.
#[derive(Clone)]
pub enum EndPosition {
    /// Read everything that the run's producers have written by the time they finish. Only their records are
    /// counted, and latency is measured from the intended send time. The variant holds an already connected
    /// client, so that the end offsets can be queried quickly.
    AllProduced(Arc<WatermarkClient>),
    /// Read up to these end offsets, one per partition of the topic. All records count, and latency is the
    /// record's age.
    Offsets(Arc<Vec<i64>>),
}

/// A consumer that is connected and knows its partitions.
pub struct BoundedConsumer {
    source: RecordSource,
    /// Next offset to read, per partition.
    next_offsets: BTreeMap<i32, i64>,
    idle_timeout: Duration,
}

/// Creates `--consumers` consumers, at most one per partition, and divides the partitions among them.
/// `start_offsets` holds the start offset of each partition.
pub fn create_consumers(
    options: &Options,
    clock: Clock,
    start_offsets: &[i64],
) -> Result<Vec<BoundedConsumer>> {
    let count = options.consumers.unwrap_or(options.clients).min(start_offsets.len() as u32).max(1) as usize;
    let sources = RecordSource::split_partitions(options, clock, start_offsets, (count, count))?;
    let consumer = |(index, source)| BoundedConsumer {
        source,
        next_offsets: (0..).zip(start_offsets.iter().copied()).skip(index).step_by(count).collect(),
        idle_timeout: Duration::from_millis(options.message_timeout_ms.into()),
    };
    Ok(sources.into_iter().enumerate().map(consumer).collect())
}

/// Reads from `start_offsets` to the end of the topic and validates the records of a run. Used by produce mode.
/// Returns `None` if a signal interrupts the read.
///
/// The read uses librdkafka even if the native client wrote the records, except on a secured cluster.
pub fn read_back(options: &Options, run: u64, start_offsets: &[i64]) -> Result<Option<Checker>> {
    let end_position =
        EndPosition::Offsets(Arc::new(query_end_offsets(options, start_offsets.len() as i32)?));
    let mut checker = Checker::new(Some(run));
    let client = if options.uses_native_admin() { Client::Native } else { Client::Librdkafka };
    let single_consumer_options = Options { client, consumers: Some(1), ..options.clone() };
    for consumer in create_consumers(&single_consumer_options, Clock::start(), start_offsets)? {
        let check = |record: Option<&ReceivedRecord<'_>>| {
            if let Some(record) = record {
                checker.check_record(record.partition, record.value);
            }
            !interrupt::is_requested()
        };
        consumer.read(&end_position, || true, check).context("cannot read the topic back")?;
    }
    Ok((!interrupt::is_requested()).then_some(checker))
}

impl BoundedConsumer {
    /// Starts a thread that reads the partitions. The thread sends `Event::Done` when it finishes.
    pub fn start(
        self,
        options: &Options,
        run: &Arc<Run>,
        window: Window,
        end_position: EndPosition,
    ) -> Result<JoinHandle<Option<Checker>>> {
        let run = Arc::clone(run);
        let checked_run = matches!(end_position, EndPosition::AllProduced(_)).then_some(run.id);
        let mut checker = options.validate.then(|| Checker::new(checked_run));
        let work = move || {
            let mut recorder = run.recorder(Part::Main, window);
            let on_record = |record: Option<&ReceivedRecord<'_>>| {
                recorder.advance(record.map_or_else(|| run.clock.now_ns(), |record| record.received_ns));
                record.inspect(|record| {
                    record_receipt(record, &run, &end_position, &mut recorder, checker.as_mut())
                });
                // Read everything the producers wrote even if the run is stopped. Otherwise lost records
                // cannot be detected.
                matches!(end_position, EndPosition::AllProduced(_)) || !run.is_stopped()
            };
            let result = self.read(&end_position, || run.have_producers_finished(), on_record);
            recorder.finish();
            run.mark_reader_finished();
            run.notify(Event::Done(result));
            checker
        };
        spawn("follow".to_owned(), work)
    }

    /// Calls `on_record` with every record, and with `None` when no record has arrived for a moment. Stops at the
    /// end position or when `on_record` returns false.
    fn read(
        mut self,
        end_position: &EndPosition,
        all_produced: impl Fn() -> bool,
        mut on_record: impl FnMut(Option<&ReceivedRecord<'_>>) -> bool,
    ) -> Result<()> {
        let mut idle_since = Instant::now();
        let mut ends = None;
        while !self.has_ended(end_position, &mut ends, &all_produced)? {
            let next = &mut self.next_offsets;
            let poll_outcome = self.source.poll(|record| {
                // Advance the offset first, because a record that `on_record` rejects has still been read.
                next.insert(record.partition, record.offset + 1);
                on_record(Some(&record))
            })?;
            match poll_outcome {
                PollOutcome::Rejected => return Ok(()),
                PollOutcome::Accepted => idle_since = Instant::now(),
                PollOutcome::Empty if !on_record(None) => return Ok(()),
                PollOutcome::Empty if ends.is_some() && idle_since.elapsed() > self.idle_timeout => {
                    bail!("acknowledged records were not received within {:?}", self.idle_timeout);
                }
                PollOutcome::Empty => {
                    for (partition, position) in self.source.positions()? {
                        self.next_offsets.entry(partition).and_modify(|next| *next = position.max(*next));
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns whether every partition has been read to its end offset. Caches the end offsets in `ends` once
    /// they are known.
    fn has_ended(
        &self,
        end_position: &EndPosition,
        ends: &mut Option<BTreeMap<i32, i64>>,
        all_produced: &impl Fn() -> bool,
    ) -> Result<bool> {
        if ends.is_none() {
            let partitions = self.next_offsets.keys().copied();
            *ends = match end_position {
                EndPosition::Offsets(ends) => Some(
                    partitions
                        .map(|partition_index| (partition_index, ends[partition_index as usize]))
                        .collect(),
                ),
                EndPosition::AllProduced(watermarks) if all_produced() => {
                    let end =
                        |partition_index| Ok((partition_index, watermarks.end_offset(partition_index)?));
                    Some(partitions.map(end).collect::<Result<_>>()?)
                }
                EndPosition::AllProduced(_) => None,
            };
        }
        let Some(ends) = ends else { return Ok(false) };
        Ok(self.next_offsets.iter().all(|(partition, next)| *next >= ends[partition]))
    }
}

fn record_receipt(
    record: &ReceivedRecord<'_>,
    run: &Run,
    end_position: &EndPosition,
    recorder: &mut Recorder,
    checker: Option<&mut Checker>,
) {
    let (now_ns, size) = (record.received_ns, record.value.len());
    let header = match checker {
        Some(checker) => checker.check_record(record.partition, record.value),
        None => read_header(record.value).ok(),
    };
    match (end_position, header) {
        (EndPosition::AllProduced(_), Some(Header { run: header_run_id, intended_wall_ns, .. }))
            if header_run_id == run.id =>
        {
            recorder.complete(now_ns, run.clock.run_time_of_wall_ns(intended_wall_ns), size);
        }
        (EndPosition::AllProduced(_), _) => {}
        (EndPosition::Offsets(_), header) => {
            let age_ns = age_ns(run, header, record.timestamp_ms, now_ns);
            recorder.complete_with_latency(now_ns, now_ns, age_ns, size);
        }
    }
}
