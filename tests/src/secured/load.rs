//! Runs client programs that produce the values 0, 1, 2… with acks=all over TLS and SASL while a test
//! disrupts the cluster. Afterwards, verifies that no record was lost, duplicated or reordered.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use super::{CLIENT_SETUPS, Listener, SecuredCluster};
use crate::process::{Process, eventually};
use crate::program::{go, java, node};
use crate::toolchain::Toolchain;

/// Time limit for progress, long enough for nodes to restart on a busy machine.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(120);

/// A program's topic name, its toolchain, and its command.
pub type ProducerProgram = (&'static str, Toolchain, fn() -> Command);

/// The clients that re-authenticate before their session expires.
pub const REAUTHENTICATING_PRODUCERS: [ProducerProgram; 3] =
    [("java", Toolchain::Java, java), ("franz-go", Toolchain::Go, go), ("kafkajs", Toolchain::Node, node)];

/// One running producer program.
#[derive(Debug)]
pub struct Load {
    topic: &'static str,
    process: Process,
    /// Value and offset of each acknowledged record.
    acknowledged: Arc<Mutex<Vec<(u64, u64)>>>,
    /// The thread that reads the program's output. It returns all lines other than acknowledgements.
    reader: JoinHandle<String>,
}

impl Load {
    /// Starts the program, which produces to `topic` with the default security configuration.
    #[must_use]
    pub fn start(
        cluster: &SecuredCluster,
        topic: &'static str,
        program: fn() -> Command,
        user: (&str, &str),
    ) -> Self {
        let mut command = program();
        command.arg("chaos").arg(cluster.bootstrap(Listener::SaslSsl)).arg(topic);
        // The Java program sleeps for this many milliseconds after every 50 records. The others are slow
        // enough already.
        command.arg("50");
        CLIENT_SETUPS[0].configure(&mut command, cluster, user, None);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(topic, &mut command).expect("the program starts");
        let output = process.child().stdout.take().expect("standard output is a pipe");
        let acknowledged = Arc::new(Mutex::new(Vec::new()));
        let shared_acknowledged = Arc::clone(&acknowledged);
        let reader = std::thread::spawn(move || {
            let mut text = String::new();
            for line in BufReader::new(output).lines() {
                let line = line.expect("text");
                match parse_ack(&line) {
                    Some(record) => shared_acknowledged.lock().expect("no thread panics").push(record),
                    None => text += &(line + "\n"),
                }
            }
            text
        });
        Self { topic, process, acknowledged, reader }
    }

    /// Returns the number of acknowledged records.
    #[must_use]
    pub fn acknowledged_count(&self) -> usize {
        self.acknowledged.lock().expect("no thread panics").len()
    }

    /// Waits until more records are acknowledged.
    pub fn wait_progress(&mut self, what: &str) {
        let wanted = self.acknowledged_count() + 20;
        eventually(&format!("{} makes progress: {what}", self.topic), PROGRESS_TIMEOUT, || {
            self.acknowledged_count() >= wanted || self.process.exit_status().is_some()
        });
        assert!(self.acknowledged_count() >= wanted, "{} has exited: {what}", self.topic);
    }

    /// Stops the program and asserts that it exits successfully. Then reads the whole topic and verifies its
    /// records.
    pub fn finish(mut self, cluster: &SecuredCluster) {
        let mut input = self.process.child().stdin.take().expect("standard input is a pipe");
        // Some programs wait for a line, others for end of input.
        let _ = input.write_all(b"stop\n");
        drop(input);
        let status = self.process.wait(PROGRESS_TIMEOUT);
        self.process.kill();
        let output = self.reader.join().expect("the reader ends");
        assert!(status.is_some_and(|status| status.success()), "{}: {status:?}\n{output}", self.topic);
        let read =
            cluster.run_ok(&format!("consume {} --from beginning --until-end --format %o=%s", self.topic));
        let read: Vec<(u64, u64)> =
            read.lines().map(|line| parse_pair(line, '=').expect("a record")).collect();
        for (index, (offset, value)) in read.iter().enumerate() {
            let expected = u64::try_from(index).expect("a small number");
            assert_eq!(
                (*offset, *value),
                (expected, expected),
                "{}: each value must be stored once, in order",
                self.topic
            );
        }
        let acknowledged = self.acknowledged.lock().expect("no thread panics");
        assert_eq!(acknowledged.len(), read.len(), "{}: every record is acknowledged and stored", self.topic);
        assert!(acknowledged.iter().all(|(value, offset)| value == offset), "{}", self.topic);
    }
}

/// Parses an output line of the form "acked VALUE OFFSET".
fn parse_ack(line: &str) -> Option<(u64, u64)> {
    parse_pair(line.strip_prefix("acked ")?, ' ')
}

fn parse_pair(text: &str, separator: char) -> Option<(u64, u64)> {
    let (first, second) = text.split_once(separator)?;
    Some((first.parse().ok()?, second.parse().ok()?))
}
