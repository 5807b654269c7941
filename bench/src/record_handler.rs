//! Record handling for consumers, independent of the client library. Starts the run at the first record,
//! measures the age of each record, validates it, and detects the end of the topic.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::{Result, bail};

use crate::payload::{Header, read_header};
use crate::run::Run;
use crate::schedule::Window;
use crate::stats::{Part, Recorder};
use crate::validation::Checker;

/// Idle time after which a topic counts as finished, if all records that existed at the start have been read.
const IDLE_TIMEOUT_NS: u64 = 1_000_000_000;
/// Idle time after which a topic counts as finished, if fewer records were read than its offsets indicated. A
/// limit is needed because the offsets also count records that compaction removed. It is long because a
/// broker that is slow or is moving partitions may return nothing for a while.
const UNREAD_IDLE_TIMEOUT_NS: u64 = 10_000_000_000;
/// Idle time after which a topic counts as finished for a consumer group member, which does not know how many
/// records to expect.
const MEMBER_IDLE_TIMEOUT_NS: u64 = 3_000_000_000;
/// Maximum time to wait for the first record.
const FIRST_RECORD_TIMEOUT_NS: u64 = 30_000_000_000;

/// Number of records that existed at the start, minus those that the threads have reported as read. Negative
/// if more records have arrived since.
#[derive(Debug)]
pub struct UnreadCounter(AtomicI64);

impl UnreadCounter {
    /// Creates a counter of `count` unread records.
    pub fn new(count: i64) -> Arc<Self> {
        Arc::new(Self(AtomicI64::new(count)))
    }

    /// Subtracts `count` records that were read. Returns the remainder, based on what all threads have
    /// reported so far.
    fn subtract(&self, count: i64) -> i64 {
        self.0.fetch_sub(count, Ordering::AcqRel) - count
    }
}

/// Record handling state of one consumer thread.
pub struct RecordHandler {
    run: Arc<Run>,
    /// `None` for a consumer group member.
    unread: Option<Arc<UnreadCounter>>,
    /// Records read since the last report. The thread reports them when it is idle, to avoid updating a
    /// shared counter for every record.
    unreported_count: i64,
    checker: Option<Checker>,
    window_and_recorder: Option<(Window, Recorder)>,
    last_record_ns: u64,
}

impl RecordHandler {
    /// Creates a handler. `unread` counts the records that all threads together have to read. Records
    /// are validated if `validate` is set.
    pub fn new(run: &Arc<Run>, validate: bool, unread: Option<Arc<UnreadCounter>>) -> Self {
        Self {
            run: Arc::clone(run),
            unread,
            unreported_count: 0,
            checker: validate.then(|| Checker::new(None)),
            window_and_recorder: None,
            last_record_ns: run.clock.now_ns(),
        }
    }

    /// Handles a record received at `now_ns`. Returns false, without counting the record, if the run is over.
    pub fn on_record(&mut self, now_ns: u64, partition: i32, timestamp_ms: i64, value: &[u8]) -> bool {
        let (window, recorder) =
            get_or_start_measurement(&self.run, &mut self.window_and_recorder, &mut self.last_record_ns);
        // If this record has just started the run, the record must fall inside the measurement window.
        let now_ns = now_ns.max(self.last_record_ns);
        recorder.advance(now_ns);
        if !self.run.try_admit_message(*window, now_ns) {
            return false;
        }
        self.last_record_ns = now_ns;
        self.unreported_count += 1;
        let header = match &mut self.checker {
            Some(checker) => checker.check_record(partition, value),
            None => read_header(value).ok(),
        };
        let age_ns = age_ns(&self.run, header, timestamp_ms, now_ns);
        recorder.complete_with_latency(now_ns, now_ns, age_ns, value.len());
        true
    }

    /// Handles a poll that returned no records. Returns false if the run is over.
    pub fn on_empty_poll(&mut self, now_ns: u64) -> Result<bool> {
        let idle_timeout_ns = self.flush_count_and_get_idle_timeout_ns();
        if !self.run.has_started() {
            if now_ns > FIRST_RECORD_TIMEOUT_NS {
                let seconds = FIRST_RECORD_TIMEOUT_NS / 1_000_000_000;
                bail!("no record was received within {seconds} s: is the topic empty?");
            }
            self.last_record_ns = now_ns;
            return Ok(true);
        }
        let (window, recorder) =
            get_or_start_measurement(&self.run, &mut self.window_and_recorder, &mut self.last_record_ns);
        recorder.advance(now_ns);
        if now_ns >= window.end_ns {
            return Ok(false);
        }
        if now_ns.saturating_sub(self.last_record_ns) > idle_timeout_ns {
            // Other threads may still have records to read. The run ends when all threads have stopped.
            self.run.end_at_last_record();
            return Ok(false);
        }
        Ok(true)
    }

    /// Subtracts the records read since the last call from the shared count of unread records. Returns the
    /// idle time after which the topic counts as finished.
    fn flush_count_and_get_idle_timeout_ns(&mut self) -> u64 {
        let count = std::mem::take(&mut self.unreported_count);
        match self.unread.as_ref().map(|unread| unread.subtract(count)) {
            None => MEMBER_IDLE_TIMEOUT_NS,
            Some(1..) => UNREAD_IDLE_TIMEOUT_NS,
            Some(_) => IDLE_TIMEOUT_NS,
        }
    }

    /// Submits the measurements and returns the checker.
    pub fn finish(self) -> Option<Checker> {
        if let Some((_, recorder)) = self.window_and_recorder {
            recorder.finish();
        }
        self.checker
    }
}

/// Returns the age of a received record. The age is measured from the record's intended send time if this
/// tool sent the record, and from its timestamp otherwise.
pub fn age_ns(run: &Run, header: Option<Header>, timestamp_ms: i64, now_ns: u64) -> u64 {
    let sent_wall_ns = match header {
        Some(header) => header.intended_wall_ns,
        None => timestamp_ms.max(0) as u64 * 1_000_000,
    };
    run.clock.wall_ns(now_ns).saturating_sub(sent_wall_ns)
}

/// Returns the window and the recorder, starting both on first use.
fn get_or_start_measurement<'a>(
    run: &Run,
    window_and_recorder: &'a mut Option<(Window, Recorder)>,
    last_record_ns: &mut u64,
) -> &'a mut (Window, Recorder) {
    window_and_recorder.get_or_insert_with(|| {
        let window = run.begin();
        *last_record_ns = run.clock.now_ns();
        (window, run.recorder(Part::Main, window))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use clap::Parser;

    use super::*;
    use crate::cli::Options;
    use crate::run::Event;

    fn run(line: &str) -> (Arc<Run>, mpsc::Receiver<Event>) {
        let (sender, events) = mpsc::channel();
        (Run::new(&Options::parse_from(line.split(' ')), sender), events)
    }

    #[test]
    fn first_record_starts_the_run_and_idle_timeout_ends_it() {
        let (run, events) = run("chronik-bench -w 0s -d 60s");
        let mut handler = RecordHandler::new(&run, true, None);
        let early_ns = run.clock.now_ns();
        assert!(handler.on_empty_poll(early_ns).unwrap() && !run.has_started());
        assert!(handler.on_empty_poll(FIRST_RECORD_TIMEOUT_NS + 1).is_err());
        let mut handler = RecordHandler::new(&run, true, None);
        let now_ns = run.clock.now_ns();
        assert!(handler.on_record(now_ns, 0, 5, b"foreign"));
        assert!(run.has_started());
        assert!(handler.on_empty_poll(now_ns + MEMBER_IDLE_TIMEOUT_NS).unwrap());
        assert!(!handler.on_empty_poll(now_ns + 2 * MEMBER_IDLE_TIMEOUT_NS).unwrap());
        assert_eq!(handler.finish().unwrap().finish_counting_gaps().damaged, 1);
        let samples = events.try_iter().filter(|event| matches!(event, Event::Sample(_))).count();
        assert_eq!(samples, 1);
    }

    #[test]
    fn idle_timeout_is_longer_while_records_remain_unread() {
        let (run, _events) = run("chronik-bench -w 0s -d 60s");
        let unread = UnreadCounter::new(3);
        let handler = || RecordHandler::new(&run, false, Some(Arc::clone(&unread)));
        let (mut one, mut two, mut three) = (handler(), handler(), handler());
        let now_ns = run.clock.now_ns();
        assert!(one.on_record(now_ns, 0, 0, b"") && two.on_record(now_ns, 1, 0, b""));
        // Each handler started counting its idle time no later than this.
        let started_ns = run.clock.now_ns();
        assert!(
            one.on_empty_poll(started_ns + 2 * IDLE_TIMEOUT_NS).unwrap(),
            "this intake still counts two records as unread"
        );
        assert!(
            two.on_record(now_ns, 1, 0, b"") && two.on_empty_poll(started_ns).unwrap(),
            "all records have been read"
        );
        assert!(!one.on_empty_poll(started_ns + 2 * IDLE_TIMEOUT_NS).unwrap());
        unread.subtract(-1);
        assert!(three.on_empty_poll(started_ns).unwrap());
        assert!(three.on_empty_poll(started_ns + UNREAD_IDLE_TIMEOUT_NS).unwrap());
        assert!(
            !three.on_empty_poll(run.clock.now_ns() + 2 * UNREAD_IDLE_TIMEOUT_NS).unwrap(),
            "records that never arrive are assumed to be compacted"
        );
    }

    #[test]
    fn records_beyond_the_count_are_not_taken() {
        let (run, _events) = run("chronik-bench -w 0s -d 60s -n 2");
        let mut handler = RecordHandler::new(&run, false, None);
        let now_ns = run.clock.now_ns();
        // The first record opens the window, and all records fall inside it.
        let taken = (0..4).filter(|_| handler.on_record(now_ns, 0, 0, b"")).count();
        assert_eq!(taken, 2);
    }
}
