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
use crate::follow::EndPosition;
use crate::live::LiveMetrics;
use crate::proc::Usage;
use crate::produce::Outcome;
use crate::report::{Report, SecondaryResult};
use crate::run::{Event, Measurement, Reporter, Run};
use crate::stats::Part;
use crate::topics::TopicOperation;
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
    if let Some(text) = notes::warning_before_run(options) {
        // Measure even if standard error is closed.
        let _ =
            writeln!(std::io::stderr(), "chronik-bench: {}", chronik_text::terminal::printable_lines(&text));
    }
    if options.mode == Mode::Topics {
        return run_topics(options, live);
    }
    let partitions = topic::prepare(options)?;
    let report_result = match options.mode {
        Mode::Produce => run_produce(options, partitions, live),
        Mode::Metadata => run_metadata(options, partitions, live),
        Mode::Connections => run_connections(options, partitions, live),
        Mode::Handshakes => run_handshakes(options, partitions, live),
        Mode::Consume => run_consume(options, partitions, live),
        Mode::RoundTrip => run_round_trip(options, partitions, live),
        Mode::EndToEnd => run_end_to_end(options, partitions, live),
        Mode::Backlog => run_backlog(options, partitions, live),
        Mode::Topics | Mode::Scenario => {
            unreachable!("topics mode and scenario mode do not use the run's topic")
        }
    };
    if options.delete_topic_after
        && let Err(error) = topic::delete(options)
    {
        // A failed deletion must not replace the result or the error of the measurement.
        return report_result.map(|report| report.with_failure(format!("{error:#}")));
    }
    report_result
}

/// A run, the channel on which its threads send events, and the reporter that receives them.
struct ActiveRun<'a> {
    run: Arc<Run>,
    events: mpsc::Receiver<Event>,
    reporter: Reporter<'a>,
}

impl<'a> ActiveRun<'a> {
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
    let active_run = ActiveRun::new(options, live);
    let run = Arc::clone(&active_run.run);
    let start_offsets = match options.validate {
        true => topic::query_end_offsets(options, partitions)?,
        false => Vec::new(),
    };
    let threads = start_producers(options, &run, partitions, Part::Main)?;
    let measurement = active_run.wait(threads.len())?;
    let Outcomes { acknowledged, errors, .. } = join_outcomes(threads);
    let findings = match options.validate {
        // An interrupted run ends immediately and skips validation, which could cover only some of its
        // records.
        true if !measurement.is_interrupted => follow::read_back(options, run.id, &start_offsets)?
            .map(|checker| checker.finish_with_acknowledged(run.id, &acknowledged)),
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

fn run_consume(options: &Options, partitions: i32, live: Option<&LiveMetrics>) -> Result<Report> {
    let active_run = ActiveRun::new(options, live);
    let threads = consume::start(options, &active_run.run, partitions)?;
    let measurement = active_run.wait(threads.len())?;
    let findings =
        merge_checkers(threads.into_iter().filter_map(join_thread)).map(Checker::finish_counting_gaps);
    Ok(Report::new(options, partitions, &measurement, Vec::new(), findings, Vec::new()))
}

fn run_round_trip(options: &Options, partitions: i32, live: Option<&LiveMetrics>) -> Result<Report> {
    let active_run = ActiveRun::new(options, live);
    let threads = match options.client {
        Client::Librdkafka => round_trip::start(options, &active_run.run, partitions)?,
        Client::Native => native::round_trip::start(options, &active_run.run, partitions)?,
    };
    let measurement = active_run.wait(threads.len())?;
    let Outcomes { checkers, errors, .. } = join_outcomes(threads);
    let findings = merge_checkers(checkers.into_iter()).map(Checker::finish_counting_gaps);
    Ok(Report::new(options, partitions, &measurement, Vec::new(), findings, errors))
}

fn run_metadata(options: &Options, partitions: i32, live: Option<&LiveMetrics>) -> Result<Report> {
    let active_run = ActiveRun::new(options, live);
    let threads = match options.client {
        Client::Librdkafka => metadata::start(options, &active_run.run)?,
        Client::Native => native::metadata::start(options, &active_run.run)?.0,
    };
    let measurement = active_run.wait(threads.len())?;
    let Outcomes { errors, .. } = join_outcomes(threads);
    Ok(Report::new(options, partitions, &measurement, Vec::new(), None, errors))
}

/// Runs connections mode: each task holds one connection and periodically requests the topic's metadata.
fn run_connections(options: &Options, partitions: i32, live: Option<&LiveMetrics>) -> Result<Report> {
    let rate =
        options.rate_limit.unwrap_or_else(|| (u64::from(options.concurrency) / SECONDS_PER_REQUEST).max(1));
    let paced_options = Options { rate_limit: Some(rate), client: Client::Native, ..options.clone() };
    raise_open_file_limit(u64::from(options.concurrency) + RESERVED_FILES)?;
    let active_run = ActiveRun::new(&paced_options, live);
    let (threads, connect_stats) = native::metadata::start(&paced_options, &active_run.run)?;
    let measurement = active_run.wait(threads.len())?;
    let Outcomes { errors, .. } = join_outcomes(threads);
    let secondary =
        SecondaryResult::from_latencies("connected", connect_stats.elapsed_ns, &connect_stats.latency_us);
    Ok(Report::new(&paced_options, partitions, &measurement, vec![secondary], None, errors))
}

/// Runs handshakes mode: each task opens connections one after another.
fn run_handshakes(options: &Options, partitions: i32, live: Option<&LiveMetrics>) -> Result<Report> {
    let native_options = Options { client: Client::Native, ..options.clone() };
    raise_open_file_limit(u64::from(options.concurrency) + RESERVED_FILES)?;
    let active_run = ActiveRun::new(&native_options, live);
    let threads = native::handshakes::start(&native_options, &active_run.run)?;
    let measurement = active_run.wait(threads.len())?;
    let Outcomes { errors, .. } = join_outcomes(threads);
    Ok(Report::new(&native_options, partitions, &measurement, Vec::new(), None, errors))
}

/// Raises this process's open file limit to `count`, if it is lower. Fails if the hard limit does not allow
/// that.
fn raise_open_file_limit(count: u64) -> Result<()> {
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
fn run_end_to_end(options: &Options, partitions: i32, live: Option<&LiveMetrics>) -> Result<Report> {
    let active_run = ActiveRun::new(options, live);
    let run = Arc::clone(&active_run.run);
    let watermarks = Arc::new(topic::WatermarkClient::connect(options, partitions)?);
    let start_offsets: Vec<i64> = watermarks.all_offset_ranges()?.into_iter().map(|(_, next)| next).collect();
    let bounded_consumers = follow::create_consumers(options, run.clock, &start_offsets)?;
    let producers = start_producers(options, &run, partitions, Part::Secondary)?;
    let window = run.begin();
    let consumers = bounded_consumers
        .into_iter()
        .map(|consumer| {
            consumer.start(options, &run, window, EndPosition::AllProduced(Arc::clone(&watermarks)))
        })
        .collect::<Result<Vec<_>>>()?;
    let measurement = active_run.wait(producers.len() + consumers.len())?;
    let Outcomes { acknowledged, errors, .. } = join_outcomes(producers);
    let findings = merge_checkers(consumers.into_iter().filter_map(join_thread))
        .map(|checker| checker.finish_with_acknowledged(run.id, &acknowledged));
    let secondary = vec![SecondaryResult::from_secondary_part("acknowledged", &measurement)];
    Ok(Report::new(options, partitions, &measurement, secondary, findings, errors))
}

/// Runs backlog mode: writes the backlog as fast as possible, then reads it. If a rate is given, producers
/// continue to write at that rate during the read.
fn run_backlog(options: &Options, partitions: i32, live: Option<&LiveMetrics>) -> Result<Report> {
    let start_offsets = topic::query_end_offsets(options, partitions)?;
    let fill_options = Options { rate_limit: None, warmup_duration: Duration::ZERO, ..options.clone() };
    let fill_run = ActiveRun::new(&fill_options, live);
    let id = fill_run.run.id;
    let threads = start_producers(&fill_options, &fill_run.run, partitions, Part::Main)?;
    let fill_measurement = fill_run.wait(threads.len())?;
    let Outcomes { acknowledged, mut errors, .. } = join_outcomes(threads);

    let read_options = Options { duration: SECOND_PHASE_MAX, message_count: None, ..fill_options.clone() };
    let write_options = Options { rate_limit: options.rate_limit, ..read_options.clone() };
    let active_run = ActiveRun::new(&read_options, live);
    let run = Arc::clone(&active_run.run);
    run.end_at_last_record();
    let end_offsets = Arc::new(topic::query_end_offsets(options, partitions)?);
    let bounded_consumers = follow::create_consumers(options, run.clock, &start_offsets)?;
    let producers = match options.rate_limit {
        Some(_) => start_producers(&write_options, &run, partitions, Part::Secondary)?,
        None => Vec::new(),
    };
    let window = run.begin();
    run.stop_after_readers(bounded_consumers.len());
    let consumers = bounded_consumers
        .into_iter()
        .map(|consumer| consumer.start(options, &run, window, EndPosition::Offsets(Arc::clone(&end_offsets))))
        .collect::<Result<Vec<_>>>()?;
    let measurement = active_run.wait(producers.len() + consumers.len())?;
    errors.extend(join_outcomes(producers).errors);
    // Records left unread because of an interruption do not count as lost.
    let merged_checker =
        merge_checkers(consumers.into_iter().filter_map(join_thread)).filter(|_| !measurement.is_interrupted);
    let findings = merged_checker.map(|checker| checker.finish_with_acknowledged(id, &acknowledged));
    let mut secondary = vec![SecondaryResult::from_measurement("written before", &fill_measurement)];
    if options.rate_limit.is_some() {
        secondary.push(SecondaryResult::from_secondary_part("written meanwhile", &measurement));
    }
    let mut report = Report::new(options, partitions, &measurement, secondary, findings, errors);
    report.failures += fill_measurement.totals.failure_count;
    Ok(report)
}

fn run_topics(options: &Options, live: Option<&LiveMetrics>) -> Result<Report> {
    let create_options = Options { warmup_duration: Duration::ZERO, message_count: None, ..options.clone() };
    let active_run = ActiveRun::new(&create_options, live);
    let run = Arc::clone(&active_run.run);
    let threads = topics::start(options, &run, TopicOperation::Create, topics::names(options, &run))?;
    let creation = active_run.wait(threads.len())?;
    let (created, mut errors) = merge_topic_outcomes(threads);
    let deletion = match options.keep_topics {
        true => None,
        false => {
            let delete_options = Options { duration: SECOND_PHASE_MAX, ..create_options.clone() };
            let mut active_run = ActiveRun::new(&delete_options, live);
            active_run.reporter = active_run.reporter.ignore_signals();
            let run = Arc::clone(&active_run.run);
            let threads = topics::start(options, &run, TopicOperation::Delete, created)?;
            let deletion = active_run.wait(threads.len())?;
            errors.extend(merge_topic_outcomes(threads).1);
            Some(deletion)
        }
    };
    let secondary =
        deletion.iter().map(|deletion| SecondaryResult::from_measurement("deleted", deletion)).collect();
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

fn join_outcomes(threads: Vec<JoinHandle<Outcome>>) -> Outcomes {
    let (mut acknowledged, mut checkers, mut errors) = (Vec::new(), Vec::new(), BTreeSet::new());
    for outcome in threads.into_iter().map(join_thread) {
        acknowledged.extend(outcome.acknowledged);
        checkers.extend(outcome.checker);
        errors.extend(outcome.errors);
    }
    Outcomes { acknowledged, checkers, errors: errors.into_iter().collect() }
}

fn merge_topic_outcomes(threads: Vec<JoinHandle<topics::Outcome>>) -> (Vec<String>, Vec<String>) {
    let mut all = topics::Outcome::default();
    for outcome in threads.into_iter().map(join_thread) {
        all.topics.extend(outcome.topics);
        all.errors.extend(outcome.errors);
    }
    (all.topics, all.errors)
}

/// Merges the checkers. Returns `None` if there are none.
fn merge_checkers(mut checkers: impl Iterator<Item = Checker>) -> Option<Checker> {
    let mut all = checkers.next()?;
    checkers.for_each(|other| all.merge(other));
    Some(all)
}

/// Returns a thread's result. A panic aborts the process, so the result always exists.
fn join_thread<T>(thread: JoinHandle<T>) -> T {
    thread.join().unwrap_or_else(|_| unreachable!("a panic in any thread aborts the process"))
}
