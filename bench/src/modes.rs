//! The steps of each mode: prepare the topic, start the threads of one run (or of two consecutive runs), wait
//! for them, and build the report.

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::cli::{Client, Mode, Options};
use crate::follow::Until;
use crate::live::LiveMetrics;
use crate::proc::Usage;
use crate::produce::Outcome;
use crate::report::{Report, Secondary};
use crate::run::{Event, Measurement, Reporter, Run};
use crate::stats::Part;
use crate::topics::Step;
use crate::validation::{Checker, SequenceSet};
use crate::{
    consume, follow, interrupt, metadata, native, notes, produce, round_trip, topic, topics, transact,
};

/// Time limit for the second phase of a two-phase mode. That phase ignores `--duration` and runs until its
/// work is done.
const SECOND_PHASE_MAX: Duration = Duration::from_secs(3_600);

/// Seconds between the requests of each connection in connections mode, if no rate is given.
const SECONDS_PER_REQUEST: u64 = 10;

/// Number of file descriptors that are reserved in addition to one per connection.
const RESERVED_FILES: u64 = 200;

/// Executes one run, from creating its topic to deleting it.
pub fn execute(options: &Options, live: Option<&LiveMetrics>) -> Result<Report> {
    options.check()?;
    if let Some(process_id) = options.broker_pid {
        Usage::read(process_id)
            .with_context(|| format!("--broker-pid {process_id}: cannot read this process"))?;
    }
    if let Some(text) = notes::before(options) {
        // Measure even if standard error is closed.
        let _ =
            writeln!(std::io::stderr(), "chronik-bench: {}", chronik_text::terminal::printable_lines(&text));
    }
    if options.mode == Mode::Topics {
        return many_topics(options, live);
    }
    let partitions = topic::prepare(options)?;
    let measured = match options.mode {
        Mode::Produce => run_produce(options, partitions, live),
        Mode::Metadata => start_consumers(options, partitions, live),
        Mode::Connections => connections(options, partitions, live),
        Mode::Handshakes => handshakes(options, partitions, live),
        Mode::Consume => read(options, partitions, live),
        Mode::RoundTrip => run_round_trip(options, partitions, live),
        Mode::EndToEnd => end_to_end(options, partitions, live),
        Mode::Backlog => backlog(options, partitions, live),
        Mode::Topics | Mode::Scenario => {
            unreachable!("topics mode and scenario mode do not use the run's topic")
        }
    };
    if options.delete_topic_after
        && let Err(error) = topic::delete(options)
    {
        // A failed deletion must not replace the result or the error of the measurement.
        return measured.map(|report| report.with_failure(format!("{error:#}")));
    }
    measured
}

/// A run, the channel on which its threads send events, and the reporter that receives them.
struct Started<'a> {
    run: Arc<Run>,
    events: mpsc::Receiver<Event>,
    reporter: Reporter<'a>,
}

impl<'a> Started<'a> {
    fn new(options: &'a Options, live: Option<&'a LiveMetrics>) -> Self {
        let (sender, events) = mpsc::channel();
        let run = Run::new(options, sender);
        let reporter = Reporter::new(options, &run, live);
        Self { run, events, reporter }
    }

    fn wait(self, thread_count: usize) -> Result<Measurement> {
        interrupt::install_handlers()?;
        self.reporter.wait(&self.events, thread_count)
    }
}

fn run_produce(options: &Options, partitions: i32, live: Option<&LiveMetrics>) -> Result<Report> {
    let started = Started::new(options, live);
    let run = Arc::clone(&started.run);
    let starts = match options.validate {
        true => topic::next_offsets(options, partitions)?,
        false => Vec::new(),
    };
    let threads = start_producers(options, &run, partitions, Part::Main)?;
    let measurement = started.wait(threads.len())?;
    let Outcomes { acknowledged, errors, .. } = outcomes(threads);
    let findings = match options.validate {
        // An interrupted run ends immediately and skips validation, which could cover only some of its
        // records.
        true if !measurement.is_interrupted => follow::read_back(options, run.id, &starts)?
            .map(|checker| checker.against_acknowledged(run.id, &acknowledged)),
        _ => None,
    };
    Ok(Report::new(options, partitions, &measurement, Vec::new(), findings, errors))
}

/// Starts the producers, using the client selected by the flags.
fn start_producers(
    options: &Options,
    run: &Arc<Run>,
    partitions: i32,
    part: Part,
) -> Result<Vec<JoinHandle<Outcome>>> {
    match options.client {
        Client::Librdkafka => match options.transaction_size {
            Some(size) => transact::start(options, run, size as usize, part),
            None => produce::start(options, run, part),
        },
        Client::Native => native::produce::start(options, run, partitions, part),
    }
}

fn read(options: &Options, partitions: i32, live: Option<&LiveMetrics>) -> Result<Report> {
    let started = Started::new(options, live);
    let threads = consume::start(options, &started.run, partitions)?;
    let measurement = started.wait(threads.len())?;
    let findings = merged(threads.into_iter().filter_map(joined)).map(Checker::against_gaps);
    Ok(Report::new(options, partitions, &measurement, Vec::new(), findings, Vec::new()))
}

fn run_round_trip(options: &Options, partitions: i32, live: Option<&LiveMetrics>) -> Result<Report> {
    let started = Started::new(options, live);
    let threads = match options.client {
        Client::Librdkafka => round_trip::start(options, &started.run, partitions)?,
        Client::Native => native::round_trip::start(options, &started.run, partitions)?,
    };
    let measurement = started.wait(threads.len())?;
    let Outcomes { checkers, errors, .. } = outcomes(threads);
    let findings = merged(checkers.into_iter()).map(Checker::against_gaps);
    Ok(Report::new(options, partitions, &measurement, Vec::new(), findings, errors))
}

fn start_consumers(options: &Options, partitions: i32, live: Option<&LiveMetrics>) -> Result<Report> {
    let started = Started::new(options, live);
    let threads = match options.client {
        Client::Librdkafka => metadata::start(options, &started.run)?,
        Client::Native => native::metadata::start(options, &started.run)?.0,
    };
    let measurement = started.wait(threads.len())?;
    let Outcomes { errors, .. } = outcomes(threads);
    Ok(Report::new(options, partitions, &measurement, Vec::new(), None, errors))
}

/// Runs connections mode: each task holds one connection and periodically requests the topic's metadata.
fn connections(options: &Options, partitions: i32, live: Option<&LiveMetrics>) -> Result<Report> {
    let rate =
        options.rate_limit.unwrap_or_else(|| (u64::from(options.concurrency) / SECONDS_PER_REQUEST).max(1));
    let paced = Options { rate_limit: Some(rate), client: Client::Native, ..options.clone() };
    allow_open_files(u64::from(options.concurrency) + RESERVED_FILES)?;
    let started = Started::new(&paced, live);
    let (threads, connecting) = native::metadata::start(&paced, &started.run)?;
    let measurement = started.wait(threads.len())?;
    let Outcomes { errors, .. } = outcomes(threads);
    let secondary = Secondary::of_latencies("connected", connecting.elapsed_ns, &connecting.latency_us);
    Ok(Report::new(&paced, partitions, &measurement, vec![secondary], None, errors))
}

/// Runs handshakes mode: each task opens connections one after another.
fn handshakes(options: &Options, partitions: i32, live: Option<&LiveMetrics>) -> Result<Report> {
    let ours = Options { client: Client::Native, ..options.clone() };
    allow_open_files(u64::from(options.concurrency) + RESERVED_FILES)?;
    let started = Started::new(&ours, live);
    let threads = native::handshakes::start(&ours, &started.run)?;
    let measurement = started.wait(threads.len())?;
    let Outcomes { errors, .. } = outcomes(threads);
    Ok(Report::new(&ours, partitions, &measurement, Vec::new(), None, errors))
}

/// Raises this process's open file limit to `count`, if it is lower. Fails if the hard limit does not allow
/// that.
fn allow_open_files(count: u64) -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_none_or(|current| current >= count) {
        return Ok(());
    }
    if limit.maximum.is_some_and(|maximum| maximum < count) {
        let maximum = limit.maximum.unwrap_or_default();
        bail!(
            "--concurrency needs {count} open files, but the limit is {maximum}: raise `ulimit -n` or lower \
             --concurrency"
        );
    }
    setrlimit(Resource::Nofile, Rlimit { current: Some(count), ..limit })
        .context("cannot raise the open file limit")
}

/// Runs end-to-end mode. The consumers connect before the first message is sent, and continue until they have
/// read every acknowledged message.
fn end_to_end(options: &Options, partitions: i32, live: Option<&LiveMetrics>) -> Result<Report> {
    let started = Started::new(options, live);
    let run = Arc::clone(&started.run);
    let source = Arc::new(topic::Watermarks::of(options, partitions)?);
    let starts: Vec<i64> = source.all()?.into_iter().map(|(_, next)| next).collect();
    let followers = follow::prepare(options, run.clock, &starts)?;
    let producers = start_producers(options, &run, partitions, Part::Secondary)?;
    let window = run.begin();
    let consumers = followers
        .into_iter()
        .map(|follower| follower.start(options, &run, window, Until::Produced(Arc::clone(&source))))
        .collect::<Result<Vec<_>>>()?;
    let measurement = started.wait(producers.len() + consumers.len())?;
    let Outcomes { acknowledged, errors, .. } = outcomes(producers);
    let findings = merged(consumers.into_iter().filter_map(joined))
        .map(|checker| checker.against_acknowledged(run.id, &acknowledged));
    let secondary = vec![Secondary::of_part("acknowledged", &measurement)];
    Ok(Report::new(options, partitions, &measurement, secondary, findings, errors))
}

/// Runs backlog mode: writes the backlog as fast as possible, then reads it. If a rate is given, producers
/// continue to write at that rate during the read.
fn backlog(options: &Options, partitions: i32, live: Option<&LiveMetrics>) -> Result<Report> {
    let starts = topic::next_offsets(options, partitions)?;
    let filling = Options { rate_limit: None, warmup_duration: Duration::ZERO, ..options.clone() };
    let filled = Started::new(&filling, live);
    let id = filled.run.id;
    let threads = start_producers(&filling, &filled.run, partitions, Part::Main)?;
    let fill = filled.wait(threads.len())?;
    let Outcomes { acknowledged, mut errors, .. } = outcomes(threads);

    let reading = Options { duration: SECOND_PHASE_MAX, message_count: None, ..filling.clone() };
    let writing = Options { rate_limit: options.rate_limit, ..reading.clone() };
    let started = Started::new(&reading, live);
    let run = Arc::clone(&started.run);
    run.end_at_last_record();
    let ends = Arc::new(topic::next_offsets(options, partitions)?);
    let followers = follow::prepare(options, run.clock, &starts)?;
    let producers = match options.rate_limit {
        Some(_) => start_producers(&writing, &run, partitions, Part::Secondary)?,
        None => Vec::new(),
    };
    let window = run.begin();
    run.stop_after_readers(followers.len());
    let consumers = followers
        .into_iter()
        .map(|follower| follower.start(options, &run, window, Until::Offsets(Arc::clone(&ends))))
        .collect::<Result<Vec<_>>>()?;
    let measurement = started.wait(producers.len() + consumers.len())?;
    errors.extend(outcomes(producers).errors);
    // Records left unread because of an interruption do not count as lost.
    let checked = merged(consumers.into_iter().filter_map(joined)).filter(|_| !measurement.is_interrupted);
    let findings = checked.map(|checker| checker.against_acknowledged(id, &acknowledged));
    let mut secondary = vec![Secondary::of_step("written before", &fill)];
    if options.rate_limit.is_some() {
        secondary.push(Secondary::of_part("written meanwhile", &measurement));
    }
    let mut report = Report::new(options, partitions, &measurement, secondary, findings, errors);
    report.failures += fill.totals.failure_count;
    Ok(report)
}

fn many_topics(options: &Options, live: Option<&LiveMetrics>) -> Result<Report> {
    let no_warm_up = Options { warmup_duration: Duration::ZERO, message_count: None, ..options.clone() };
    let started = Started::new(&no_warm_up, live);
    let run = Arc::clone(&started.run);
    let threads = topics::start(options, &run, Step::Create, topics::names(options, &run))?;
    let creation = started.wait(threads.len())?;
    let (created, mut errors) = merge_topic_outcomes(threads);
    let deletion = match options.keep_topics {
        true => None,
        false => {
            let unbounded = Options { duration: SECOND_PHASE_MAX, ..no_warm_up.clone() };
            let mut started = Started::new(&unbounded, live);
            started.reporter = started.reporter.until_done();
            let run = Arc::clone(&started.run);
            let threads = topics::start(options, &run, Step::Delete, created)?;
            let deletion = started.wait(threads.len())?;
            errors.extend(merge_topic_outcomes(threads).1);
            Some(deletion)
        }
    };
    let secondary = deletion.iter().map(|deletion| Secondary::of_step("deleted", deletion)).collect();
    let failures = deletion.as_ref().map_or(0, |deletion| deletion.totals.failure_count);
    let partitions = options.partitions.unwrap_or(1) as i32;
    let mut report = Report::new(options, partitions, &creation, secondary, None, errors);
    report.failures += failures;
    Ok(report)
}

/// Combined outcomes of the threads that produce or send other requests.
struct Outcomes {
    /// Acknowledged sequence numbers, in client order.
    acknowledged: Vec<SequenceSet>,
    checkers: Vec<Checker>,
    /// Distinct error messages.
    errors: Vec<String>,
}

fn outcomes(threads: Vec<JoinHandle<Outcome>>) -> Outcomes {
    let (mut acknowledged, mut checkers, mut errors) = (Vec::new(), Vec::new(), BTreeSet::new());
    for outcome in threads.into_iter().map(joined) {
        acknowledged.extend(outcome.acknowledged);
        checkers.extend(outcome.checker);
        errors.extend(outcome.errors);
    }
    Outcomes { acknowledged, checkers, errors: errors.into_iter().collect() }
}

fn merge_topic_outcomes(threads: Vec<JoinHandle<topics::Outcome>>) -> (Vec<String>, Vec<String>) {
    let mut all = topics::Outcome::default();
    for outcome in threads.into_iter().map(joined) {
        all.topics.extend(outcome.topics);
        all.errors.extend(outcome.errors);
    }
    (all.topics, all.errors)
}

/// Merges the checkers. Returns `None` if there are none.
fn merged(mut checkers: impl Iterator<Item = Checker>) -> Option<Checker> {
    let mut all = checkers.next()?;
    checkers.for_each(|other| all.merge(other));
    Some(all)
}

/// Returns a thread's result. A panic aborts the process, so the result always exists.
fn joined<T>(thread: JoinHandle<T>) -> T {
    thread.join().unwrap_or_else(|_| unreachable!("a panic in any thread aborts the process"))
}
