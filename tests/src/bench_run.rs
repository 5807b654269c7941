//! Runs chronik-bench and reads its report.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use crate::broker::{Broker, bench_binary};
use crate::topics::create;

/// The exit status, output and report of one chronik-bench run.
pub struct Run {
    /// Exit status and captured output.
    pub output: Output,
    /// The JSON report, or null if none was written.
    pub report: Value,
}

impl Run {
    /// Returns a numeric field of the report.
    #[track_caller]
    #[must_use]
    pub fn number(&self, field: &str) -> u64 {
        self.report[field].as_u64().unwrap_or_else(|| panic!("no {field} in {}", self.report))
    }

    /// Returns a numeric field of the report's `validation` section.
    #[track_caller]
    #[must_use]
    pub fn validation_number(&self, field: &str) -> u64 {
        self.report["validation"][field].as_u64().unwrap_or_else(|| panic!("no {field} in {}", self.report))
    }

    /// Returns the text written to standard error.
    #[must_use]
    pub fn error_text(&self) -> String {
        String::from_utf8_lossy(&self.output.stderr).into_owned()
    }

    /// Asserts that the run exited successfully and reported no failures.
    #[track_caller]
    #[allow(
        clippy::must_use_candidate,
        clippy::return_self_not_must_use,
        reason = "callers may want only the assertions"
    )]
    pub fn assert_success(self) -> Self {
        assert!(self.output.status.success(), "{:?}", self.output);
        assert_eq!(self.number("failures"), 0, "{}", self.report);
        self
    }
}

fn command(address: &str, arguments: &str, report: &Path) -> Command {
    let mut command = Command::new(bench_binary());
    command.args(["-b", address, "--json-output"]).arg(report);
    command.args(arguments.split_whitespace());
    command
}

fn report_path(directory: &TempDir) -> PathBuf {
    directory.path().join("report.json")
}

fn read_run_result(output: Output, directory: &TempDir) -> Run {
    let report = std::fs::read(report_path(directory))
        .map_or(Value::Null, |bytes| serde_json::from_slice(&bytes).expect("the report is JSON"));
    Run { output, report }
}

/// Starts a broker and creates `topics`, each with `partitions` partitions.
#[must_use]
pub fn start_broker_with_topics(name: &str, partitions: i32, topics: &[&str]) -> Broker {
    let broker = Broker::start(name);
    let mut connection = broker.connect();
    topics.iter().for_each(|topic| create(&mut connection, topic, partitions, &[]));
    broker
}

/// Runs chronik-bench to completion.
#[must_use]
pub fn bench(broker: &Broker, arguments: &str) -> Run {
    let directory = tempfile::tempdir().expect("a directory");
    let output = command(&broker.address(), arguments, &report_path(&directory))
        .output()
        .expect("chronik-bench can be started");
    read_run_result(output, &directory)
}

/// Starts chronik-bench, which writes its report to `directory`.
#[must_use]
pub fn start(address: &str, arguments: &str, directory: &TempDir) -> Child {
    let mut command = command(address, arguments, &report_path(directory));
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("chronik-bench can be started")
}

/// Waits for chronik-bench to exit and reads its report.
#[must_use]
pub fn wait_for_report(child: Child, directory: &TempDir) -> Run {
    read_run_result(child.wait_with_output().expect("chronik-bench exits"), directory)
}
