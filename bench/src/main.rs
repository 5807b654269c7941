//! chronik-bench: load generator for Kafka-compatible brokers.
//!
//! Terms used in this crate:
//!
//! - A *run* is one measurement together with its warm-up. Its *window* is the measured time range.
//! - A *client* is one instance of a Kafka client. The *native client* is this tool's own Kafka client, and
//!   the alternative is librdkafka.
//! - A *task* has at most one outstanding message. `--concurrency` is the number of tasks, which are divided
//!   among the clients.
//! - The *intended time* of a message is the time at which it was scheduled to be sent.
//! - The run's *base* is the instant from which its clock counts nanoseconds.
//!
//! Modules in reading order:
//!
//! - `cli`: flags
//! - `access`: settings for secured clusters
//! - `schedule`: intended send times and the measurement window
//! - `payload`: message values with a verifiable header
//! - `stats`: histograms, one per thread
//! - `run`: the clock, the window, and the reporter thread that collects the results
//! - `interrupt`: Ctrl-C
//! - `message`: the messages that a client sends
//! - `record_handler`: record handling in consumers
//! - `source`: the Kafka clients that consumer threads poll
//! - `outbox`: sending and pacing
//! - `topic`: creating, describing and deleting the topic
//! - `produce`, `transact`, `consume`, `round_trip`, `follow`, `topics`, `metadata`: worker threads that use
//!   librdkafka
//! - `native`: worker threads that use the native client
//! - `modes`: the workers that each mode starts
//! - `scenario`, `validation`: scenario files and record validation
//! - `proc`, `broker_process`, `mounts`, `host`: information from `/proc`
//! - `progress`, `live`: output during a run
//! - `notes`: hints for interpreting the results
//! - `report`, `outputs`: output after a run
//!
//! Invariants: latency is measured from the intended send time. Threads never share a histogram. The warm-up
//! is never part of a result. The elapsed time is the length of the window, not the running time of the
//! reporter thread.

mod access;
mod broker_process;
mod cli;
mod client;
mod consume;
mod follow;
mod host;
mod interrupt;
mod live;
mod message;
mod metadata;
mod modes;
mod mounts;
mod native;
mod notes;
mod outbox;
mod outputs;
mod payload;
mod proc;
mod produce;
mod progress;
mod record_handler;
mod report;
mod round_trip;
mod run;
mod scenario;
mod schedule;
mod scrape;
mod source;
mod stats;
mod topic;
mod topic_config;
mod topics;
mod transact;
mod validation;

use std::io::Write;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{ArgMatches, CommandFactory, FromArgMatches};

use crate::cli::Options;
use crate::live::LiveMetrics;
use crate::outputs::Outputs;

/// Exit code when messages failed, nothing was measured, or validation found a problem.
const EXIT_UNCLEAN: u8 = 2;

fn main() -> ExitCode {
    chronik_net::rt::panics::abort_on_panic();
    let matches = Options::command().get_matches();
    let options = Options::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    match run_benchmark(options, &matches) {
        Ok(_) if interrupt::is_requested() => ExitCode::from(interrupt::EXIT_INTERRUPTED),
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_UNCLEAN),
        Err(error) => {
            // If standard error is closed, the error cannot be shown anywhere.
            let text = format!("{error:#}").replace('\n', " ");
            let _ =
                writeln!(std::io::stderr(), "chronik-bench: {}", chronik_text::terminal::printable(&text));
            ExitCode::FAILURE
        }
    }
}

/// Runs the benchmark. Returns true if nothing failed and validation found no problem.
fn run_benchmark(mut options: Options, command_line: &ArgMatches) -> Result<bool> {
    options.check()?;
    options.load_access(command_line)?;
    let options = &options;
    let planned = options.scenario.as_deref().map(|path| scenario::read(path, command_line)).transpose()?;
    let mut outputs = Outputs::prepare(options, planned.as_deref())?;
    let live = options.prometheus_port.map(LiveMetrics::serve).transpose()?;
    let Some(planned) = planned else {
        outputs.add(String::new(), modes::execute(options, live.as_ref())?)?;
        return outputs.finish();
    };
    let mut outcome = Ok(());
    for scenario::PlannedRun { name, options: planned } in planned {
        match modes::execute(&planned, live.as_ref()).with_context(|| format!("run \"{name}\"")) {
            Ok(report) => outputs.add(name, report)?,
            Err(error) => {
                outcome = Err(error);
                break;
            }
        }
        if interrupt::is_requested() {
            break;
        }
    }
    // Results measured before an error are still written.
    let is_clean = outputs.finish()?;
    outcome.map(|()| is_clean)
}
