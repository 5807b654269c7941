//! The state of one run: its clock, its measurement window, and (in `reporter`) the thread that collects
//! results from the measuring threads.
//!
//! The end of the window is fixed in advance, and does not depend on when a thread notices that it has
//! passed. It changes only if `--message-count` or the end of a topic stops the run early.

mod reporter;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};

pub use self::reporter::{Measurement, Reporter};
use crate::cli::Options;
use crate::schedule::{Pacing, Window};
use crate::stats::{Part, Recorder, Sample};

/// Maximum time that a thread sleeps before it checks whether the run was stopped.
const SLEEP_MAX: Duration = Duration::from_millis(20);

/// Monotonic clock that counts nanoseconds since its creation. The instant of its creation is called the
/// run's base.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    base: Instant,
    base_wall_ns: u64,
}

impl Clock {
    /// Starts a clock whose base is the current time.
    pub fn start() -> Self {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { base: Instant::now(), base_wall_ns: wall.as_nanos() as u64 }
    }

    /// Returns the nanoseconds since the base.
    pub fn now_ns(&self) -> u64 {
        self.base.elapsed().as_nanos() as u64
    }

    /// Converts an instant to wall-clock nanoseconds since 1970.
    pub fn wall_ns(&self, at_ns: u64) -> u64 {
        self.base_wall_ns + at_ns
    }

    /// Converts a wall-clock time, such as the one in a message header, to an instant. Times before the base
    /// map to the base.
    pub fn run_time_of_wall_ns(&self, wall_ns: u64) -> u64 {
        wall_ns.saturating_sub(self.base_wall_ns)
    }
}

/// Starts a measuring thread.
pub fn spawn<T: Send + 'static>(
    name: String,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<T>> {
    thread::Builder::new().name(name).spawn(work).context("cannot start a thread")
}

/// An event that a measuring thread sends to the reporter.
pub enum Event {
    /// The run has begun, with this window.
    Started(Window),
    /// A thread's sample.
    Sample(Box<Sample>),
    /// A thread has finished, with an error if it could not continue.
    Done(Result<()>),
}

/// State shared by all threads of a run.
pub struct Run {
    /// The run's clock.
    pub clock: Clock,
    /// Random id that marks this run's messages.
    pub id: u64,
    /// Duration of the warm-up and of the measurement.
    durations_ns: (u64, u64),
    interval_ns: u64,
    message_count: Option<u64>,
    begin_ns: AtomicU64,
    measured_count: AtomicU64,
    stop: AtomicBool,
    /// Time at which a signal interrupted the run, or `NEVER`.
    interrupted_ns: AtomicU64,
    ends_at_last_record: AtomicBool,
    /// Number of producers that have not finished. Consumers that read these producers' messages wait until
    /// it is zero.
    producers_left: AtomicU32,
    /// Number of readers that must finish before the run stops. Set by `stop_after_readers`.
    readers_left: AtomicI64,
    events: Sender<Event>,
}

const NEVER: u64 = u64::MAX;

impl Run {
    /// Creates a run that has not begun. Its threads report through `events`.
    pub fn new(options: &Options, events: Sender<Event>) -> Arc<Self> {
        Arc::new(Self {
            clock: Clock::start(),
            id: rand::random(),
            durations_ns: (options.warmup_duration.as_nanos() as u64, options.duration.as_nanos() as u64),
            interval_ns: u64::from(options.report_interval_secs) * 1_000_000_000,
            message_count: options.message_count,
            begin_ns: AtomicU64::new(NEVER),
            measured_count: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            interrupted_ns: AtomicU64::new(NEVER),
            ends_at_last_record: AtomicBool::new(false),
            producers_left: AtomicU32::new(0),
            readers_left: AtomicI64::new(0),
            events,
        })
    }

    /// Starts the warm-up, unless another thread already has. Returns the window.
    pub fn begin(&self) -> Window {
        let now_ns = self.clock.now_ns();
        let first = self.begin_ns.compare_exchange(NEVER, now_ns, Ordering::AcqRel, Ordering::Acquire);
        let begin_ns = first.err().unwrap_or(now_ns);
        let start_ns = begin_ns + self.durations_ns.0;
        let window = Window { start_ns, end_ns: start_ns + self.durations_ns.1 };
        if first.is_ok() {
            self.notify(Event::Started(window));
        }
        window
    }

    /// Returns whether any thread has begun the run.
    pub fn has_started(&self) -> bool {
        self.begin_ns.load(Ordering::Acquire) != NEVER
    }

    /// Creates a recorder for `part` that sends its samples to this run's reporter.
    pub fn recorder(&self, part: Part, window: Window) -> Recorder {
        let events = self.events.clone();
        // The reporter outlives the threads, so a send error is ignored.
        Recorder::new(part, window, self.interval_ns, move |sample| {
            let _ = events.send(Event::Sample(Box::new(sample)));
        })
    }

    /// Sends an event to the reporter.
    pub fn notify(&self, event: Event) {
        let _ = self.events.send(event);
    }

    /// Returns whether a message with the intended time `run_time_of_wall_ns` still belongs to the run. A producer
    /// may then send it, and a consumer may count it. Also counts the message toward `--message-count` if
    /// that is set.
    pub fn try_admit_message(&self, window: Window, intended_ns: u64) -> bool {
        if intended_ns >= window.end_ns || self.is_stopped() {
            return false;
        }
        let Some(limit) = self.message_count else { return true };
        intended_ns < window.start_ns || self.measured_count.fetch_add(1, Ordering::Relaxed) < limit
    }

    /// Waits until a client's next message is due and returns its intended time. Returns `None` when the run
    /// is over.
    pub fn wait_for_next_send(
        &self,
        window: Window,
        pacing: &mut Pacing,
        recorder: &mut Recorder,
    ) -> Option<u64> {
        loop {
            let now_ns = self.clock.now_ns();
            recorder.advance(now_ns);
            if pacing.is_over(now_ns) || self.is_stopped() || self.is_message_count_reached() {
                return None;
            }
            if let Some(intended_ns) = pacing.take_due(now_ns) {
                return self.try_admit_message(window, intended_ns).then_some(intended_ns);
            }
            let sleep_ns = pacing.next_ns().map_or(0, |next_ns| next_ns.saturating_sub(now_ns));
            thread::sleep(Duration::from_nanos(sleep_ns).min(SLEEP_MAX));
        }
    }

    /// Returns whether `--message-count` has been reached.
    pub fn is_message_count_reached(&self) -> bool {
        self.message_count.is_some_and(|limit| self.measured_count.load(Ordering::Relaxed) >= limit)
    }

    /// Returns whether no more messages will be sent, because the window or the run is over.
    pub fn has_ended(&self, window: Window) -> bool {
        self.clock.now_ns() >= window.end_ns || self.is_stopped() || self.is_message_count_reached()
    }

    /// Makes the elapsed time end at the last record. Used when the topic has no more records.
    pub fn end_at_last_record(&self) {
        self.ends_at_last_record.store(true, Ordering::Release);
    }

    /// Registers `count` producers that are about to start.
    pub fn register_producers(&self, count: u32) {
        self.producers_left.fetch_add(count, Ordering::AcqRel);
    }

    /// Marks a producer as finished: each of its messages has been acknowledged, has failed or has timed out.
    pub fn mark_producer_finished(&self) {
        self.producers_left.fetch_sub(1, Ordering::AcqRel);
    }

    /// Returns whether all started producers have finished.
    pub fn have_producers_finished(&self) -> bool {
        self.producers_left.load(Ordering::Acquire) == 0
    }

    /// Makes the run stop, including any concurrent producers, once `count` readers have finished.
    pub fn stop_after_readers(&self, count: usize) {
        self.readers_left.store(count as i64, Ordering::Release);
    }

    /// Marks a reader as finished.
    pub fn mark_reader_finished(&self) {
        if self.readers_left.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.stop();
        }
    }

    /// Ends the run early.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Release);
    }

    /// Stops the run because of a signal.
    fn interrupt(&self) {
        self.interrupted_ns.store(self.clock.now_ns(), Ordering::Release);
        self.stop();
    }

    /// Returns the time at which a signal interrupted the run, if one did.
    fn interrupted_ns(&self) -> Option<u64> {
        Some(self.interrupted_ns.load(Ordering::Acquire)).filter(|at_ns| *at_ns != NEVER)
    }

    /// Returns whether the run was stopped early.
    pub fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{self, Receiver};

    use clap::Parser;

    use super::*;

    fn run(arguments: &[&str]) -> (Arc<Run>, Receiver<Event>) {
        let (sender, receiver) = mpsc::channel();
        let line = ["chronik-bench"].iter().chain(arguments);
        (Run::new(&Options::parse_from(line), sender), receiver)
    }

    #[test]
    fn first_call_to_begin_fixes_the_window() {
        let (run, events) = run(&["-w", "3s", "-d", "10s"]);
        assert!(!run.has_started());
        let window = run.begin();
        assert_eq!(window.end_ns - window.start_ns, 10_000_000_000);
        assert_eq!(run.begin(), window);
        assert!(matches!(events.try_recv(), Ok(Event::Started(w)) if w == window));
        assert!(events.try_recv().is_err());
    }

    #[test]
    fn the_message_count_limits_what_is_measured_and_not_the_warm_up() {
        let (run, _events) = run(&["-n", "2", "-w", "1s"]);
        let window = run.begin();
        assert!((0..5).all(|_| run.try_admit_message(window, window.start_ns - 1)));
        let admitted = (0..5).filter(|_| run.try_admit_message(window, window.start_ns)).count();
        assert_eq!(admitted, 2);
        assert!(run.is_message_count_reached());
        assert!(!run.try_admit_message(window, window.end_ns));
    }
}
