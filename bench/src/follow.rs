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
use crate::source::{Polled, Received, Source};
use crate::stats::{Part, Recorder};
use crate::topic::{Watermarks, next_offsets};
use crate::validation::Checker;

/// The position at which a consumer stops reading. The variant also determines how latency is measured.
#[derive(Clone)]
pub enum Until {
    /// Read everything that the run's producers have written by the time they finish. Only their records are
    /// counted, and latency is measured from the intended send time. The variant holds an already connected
    /// client, so that the end offsets can be queried quickly.
    Produced(Arc<Watermarks>),
    /// Read up to these end offsets, one per partition of the topic. All records count, and latency is the
    /// record's age.
    Offsets(Arc<Vec<i64>>),
}

/// A consumer that is connected and knows its partitions.
pub struct Follower {
    source: Source,
    /// Next offset to read, per partition.
    next: BTreeMap<i32, i64>,
    idle_max: Duration,
}

/// Creates `--consumers` consumers, at most one per partition, and divides the partitions among them.
/// `starts` holds the start offset of each partition.
pub fn prepare(options: &Options, clock: Clock, starts: &[i64]) -> Result<Vec<Follower>> {
    let count = options.consumers.unwrap_or(options.clients).min(starts.len() as u32).max(1) as usize;
    let sources = Source::shared(options, clock, starts, (count, count))?;
    let follower = |(index, source)| Follower {
        source,
        next: (0..).zip(starts.iter().copied()).skip(index).step_by(count).collect(),
        idle_max: Duration::from_millis(options.message_timeout_ms.into()),
    };
    Ok(sources.into_iter().enumerate().map(follower).collect())
}

/// Reads from `starts` to the end of the topic and validates the records of a run. Used by produce mode.
/// Returns `None` if a signal interrupts the read.
///
/// The read uses librdkafka even if the native client wrote the records, except on a secured cluster.
pub fn read_back(options: &Options, run: u64, starts: &[i64]) -> Result<Option<Checker>> {
    let until = Until::Offsets(Arc::new(next_offsets(options, starts.len() as i32)?));
    let mut checker = Checker::new(Some(run));
    let client = if options.uses_native_admin() { Client::Native } else { Client::Librdkafka };
    let single_consumer_options = Options { client, consumers: Some(1), ..options.clone() };
    for follower in prepare(&single_consumer_options, Clock::start(), starts)? {
        let check = |record: Option<&Received<'_>>| {
            if let Some(record) = record {
                checker.record(record.partition, record.value);
            }
            !interrupt::is_requested()
        };
        follower.read(&until, || true, check).context("cannot read the topic back")?;
    }
    Ok(Some(checker).filter(|_| !interrupt::is_requested()))
}

impl Follower {
    /// Starts a thread that reads the partitions. The thread sends `Event::Done` when it finishes.
    pub fn start(
        self,
        options: &Options,
        run: &Arc<Run>,
        window: Window,
        until: Until,
    ) -> Result<JoinHandle<Option<Checker>>> {
        let run = Arc::clone(run);
        let checked_run = matches!(until, Until::Produced(_)).then_some(run.id);
        let mut checker = options.validate.then(|| Checker::new(checked_run));
        let work = move || {
            let mut recorder = run.recorder(Part::Main, window);
            let each = |record: Option<&Received<'_>>| {
                recorder.advance(record.map_or_else(|| run.clock.now_ns(), |record| record.now_ns));
                record.inspect(|record| received(record, &run, &until, &mut recorder, checker.as_mut()));
                // Read everything the producers wrote even if the run is stopped. Otherwise lost records
                // cannot be detected.
                matches!(until, Until::Produced(_)) || !run.stopped()
            };
            let result = self.read(&until, || run.all_produced(), each);
            recorder.finish();
            run.reader_ended();
            run.notify(Event::Done(result));
            checker
        };
        spawn("follow".to_owned(), work)
    }

    /// Calls `each` with every record, and with `None` when no record has arrived for a moment. Stops at the
    /// end position or when `each` returns false.
    fn read(
        mut self,
        until: &Until,
        all_produced: impl Fn() -> bool,
        mut each: impl FnMut(Option<&Received<'_>>) -> bool,
    ) -> Result<()> {
        let mut idle_since = Instant::now();
        let mut ends = None;
        while !self.has_ended(until, &mut ends, &all_produced)? {
            let next = &mut self.next;
            let polled = self.source.poll(|record| {
                // Advance the offset first, because a record that `each` rejects has still been read.
                next.insert(record.partition, record.offset + 1);
                each(Some(&record))
            })?;
            match polled {
                Polled::Rejected => return Ok(()),
                Polled::Taken => idle_since = Instant::now(),
                Polled::Nothing if !each(None) => return Ok(()),
                Polled::Nothing if ends.is_some() && idle_since.elapsed() > self.idle_max => {
                    bail!("acknowledged records were not received within {:?}", self.idle_max);
                }
                Polled::Nothing => {}
            }
        }
        Ok(())
    }

    /// Returns whether every partition has been read to its end offset. Caches the end offsets in `ends` once
    /// they are known.
    fn has_ended(
        &self,
        until: &Until,
        ends: &mut Option<BTreeMap<i32, i64>>,
        all_produced: &impl Fn() -> bool,
    ) -> Result<bool> {
        if ends.is_none() {
            let partitions = self.next.keys().copied();
            *ends = match until {
                Until::Offsets(ends) => Some(partitions.map(|at| (at, ends[at as usize])).collect()),
                Until::Produced(requested) if all_produced() => {
                    let end = |at| Ok((at, requested.next(at)?));
                    Some(partitions.map(end).collect::<Result<_>>()?)
                }
                Until::Produced(_) => None,
            };
        }
        let Some(ends) = ends else { return Ok(false) };
        Ok(self.next.iter().all(|(partition, next)| *next >= ends[partition]))
    }
}

fn received(
    record: &Received<'_>,
    run: &Run,
    until: &Until,
    recorder: &mut Recorder,
    checker: Option<&mut Checker>,
) {
    let (now_ns, size) = (record.now_ns, record.value.len());
    let header = match checker {
        Some(checker) => checker.record(record.partition, record.value),
        None => read_header(record.value).ok(),
    };
    match (until, header) {
        (Until::Produced(_), Some(Header { run: of, intended_wall_ns, .. })) if of == run.id => {
            recorder.complete(now_ns, run.clock.intended_ns(intended_wall_ns), size);
        }
        (Until::Produced(_), _) => {}
        (Until::Offsets(_), header) => {
            let age_ns = age_ns(run, header, record.timestamp_ms, now_ns);
            recorder.complete_with_latency(now_ns, now_ns, age_ns, size);
        }
    }
}
