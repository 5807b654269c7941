//! Runs Kafka Connect in distributed mode, as in production. Connect keeps its connector configs, offsets and
//! statuses in compacted topics, and they must survive a restart. A source connector writes its records and
//! its offset in one transaction, so each line is written exactly once even if a worker is killed.

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_tests::broker::{Broker, Options};
use chronik_tests::process::{Process, eventually, free_port};
use chronik_tests::program::{committed_lines, java_service};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::{http, lock, paths};

/// Time limit for a worker to start. The worker scans for plugins at startup, which is slow on two busy
/// cores.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const WORK_TIMEOUT: Duration = Duration::from_secs(60);

/// A Connect worker.
struct Worker {
    _process: Process,
    address: String,
}

impl Worker {
    fn start(broker: &Broker, directory: &Path) -> Self {
        let address = format!("127.0.0.1:{}", free_port());
        let mut text = String::new();
        let listener = format!("http://{address}");
        for (name, value) in [
            ("bootstrap.servers", broker.address().as_str()),
            ("group.id", "connect"),
            ("listeners", &listener),
            ("key.converter", "org.apache.kafka.connect.storage.StringConverter"),
            ("value.converter", "org.apache.kafka.connect.storage.StringConverter"),
            ("config.storage.topic", "connect-configs"),
            ("offset.storage.topic", "connect-offsets"),
            ("status.storage.topic", "connect-status"),
            ("config.storage.replication.factor", "1"),
            ("offset.storage.replication.factor", "1"),
            ("status.storage.replication.factor", "1"),
            ("offset.flush.interval.ms", "500"),
            ("exactly.once.source.support", "enabled"),
            ("consumer.isolation.level", "read_committed"),
        ] {
            writeln!(text, "{name}={value}").expect("writing to a string succeeds");
        }
        let configuration = directory.join("worker.properties");
        std::fs::write(&configuration, text).expect("the configuration can be written");
        let mut command = java_service("org.apache.kafka.connect.cli.ConnectDistributed");
        let process = Process::start("connect", command.arg(&configuration), &directory.join("connect.log"));
        let worker = Self { _process: process.expect("java starts"), address };
        // `/connectors` already responds before the worker has read its config topic.
        eventually("Connect has started", START_TIMEOUT, || {
            worker.send("GET", "/health", "").is_some_and(|(status, _)| status == 200)
        });
        worker
    }

    /// Returns the status and body of the response, or `None` if the worker does not respond.
    fn send(&self, method: &str, path: &str, body: &str) -> Option<(u16, String)> {
        http::send(&self.address, method, path, body, WORK_TIMEOUT).ok()
    }

    fn create_connector(&self, name: &str, class: &str, topic: &str, file: &Path) {
        let mut body = serde_json::json!({ "name": name, "config": {
            "connector.class": format!("org.apache.kafka.connect.file.FileStream{class}Connector"),
            "tasks.max": "1",
            (if class == "Sink" { "topics" } else { "topic" }): topic,
            "file": file,
        }});
        if class == "Source" {
            body["config"]["exactly.once.support"] = "required".into();
        }
        let (status, response) = self.send("POST", "/connectors", &body.to_string()).expect("a response");
        assert_eq!(status, 201, "{response}");
    }
}

fn lines(path: &Path) -> Vec<String> {
    std::fs::read_to_string(path).unwrap_or_default().lines().map(str::to_owned).collect()
}

fn append(path: &PathBuf, lines: std::ops::Range<u32>) {
    let mut file = std::fs::OpenOptions::new().create(true).append(true).open(path).expect("the source file");
    lines.for_each(|number| writeln!(file, "line {number}").expect("a line is written"));
}

#[test]
#[ignore = "needs Java and kcat: run tests/run-ignored"]
fn connect_keeps_its_connectors_and_positions() {
    if !Toolchain::Java.ensure_installed() || !Toolchain::Kcat.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let broker = Broker::start_with("connect", Options::default().kafka("log.cleaner.backoff.ms", "100"));
    let directory = paths::scratch("connect-worker");
    let (from, to) = (directory.path().join("from.txt"), directory.path().join("to.txt"));
    append(&from, 0..500);
    let worker = Worker::start(&broker, directory.path());
    worker.create_connector("source", "Source", "lines", &from);
    worker.create_connector("sink", "Sink", "lines", &to);
    let wanted = |count: u32| (0..count).map(|number| format!("line {number}")).collect::<Vec<_>>();
    eventually("the lines reach the sink file", WORK_TIMEOUT, || lines(&to) == wanted(500));
    // Kill the worker in the middle of its work.
    append(&from, 500..5000);
    std::thread::sleep(Duration::from_millis(500));
    drop(worker);

    append(&from, 5000..6000);
    let worker = Worker::start(&broker, directory.path());
    let (_, connectors) = worker.send("GET", "/connectors", "").expect("a response");
    assert!(connectors.contains("source") && connectors.contains("sink"), "{connectors}");
    eventually("the new lines reach the sink file", WORK_TIMEOUT, || {
        lines(&to).last() == wanted(6000).last()
    });
    let written = committed_lines(&broker.address(), "lines");
    assert!(
        written == wanted(6000),
        "the topic has {} lines, but must have each line exactly once",
        written.len()
    );
}
