//! Builds, starts, kills and restarts a real `chronik-server` process on free ports.
//!
//! The first test that needs the server builds it in the test's own profile, so `cargo test` works from a
//! clean clone. Dropping a [`Broker`] stops the server and fails the test if its server log contains a panic.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use chronik_net::rt::executor::Runtime;
use tempfile::TempDir;

use crate::process::{Process, eventually, free_port};
use crate::wire::Connection;
use crate::{lock, paths, process};

/// Time limit for startup. Startup waits for nothing but the disk, yet it can take ten seconds when all tests
/// run at once.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit for a produced batch to reach its partition file, which normally takes at most two seconds.
const WRITE_BEHIND_TIMEOUT: Duration = Duration::from_secs(15);
/// Text that must never appear in a server log: a panic, or the "Cannot propose" error of field report 003.
const FORBIDDEN_IN_LOG: [&str; 3] = ["panicked at", "Cannot propose", "stack backtrace"];

/// Options for starting a broker.
#[derive(Debug, Clone)]
pub struct Options {
    /// Number of shards, or 0 to let the server choose.
    pub shards: u16,
    /// The runtime for the shards, or `None` to let the server choose.
    pub runtime: Option<Runtime>,
    /// Broker configs, under their Kafka names.
    pub kafka: Vec<(String, String)>,
    /// Further tables of the node file.
    pub extra_toml_tables: String,
    /// Additional command line arguments.
    pub arguments: Vec<String>,
    /// The data directory. By default the broker gets a new one.
    pub data_dir: Option<PathBuf>,
    /// Soft and hard limit on open files. By default the broker inherits the test's limit.
    pub open_files: Option<u64>,
    /// Loopback address of the Kafka listener.
    pub host: &'static str,
    /// The `chronik-server` to run, if not the one of this build.
    pub server: Option<PathBuf>,
}

impl Default for Options {
    fn default() -> Self {
        // By default, Kafka waits three seconds for more members to join a new consumer group. Tests do not
        // need that delay, because they know when their members have joined.
        let short_rebalance_delay = ("group.initial.rebalance.delay.ms".to_string(), "200".to_string());
        Self {
            shards: 4,
            runtime: None,
            kafka: vec![short_rebalance_delay],
            extra_toml_tables: String::new(),
            arguments: Vec::new(),
            data_dir: None,
            open_files: None,
            host: "127.0.0.1",
            server: None,
        }
    }
}

impl Options {
    /// Shortens the group intervals so that rebalances finish within a second.
    #[must_use]
    pub fn with_short_group_intervals(self) -> Self {
        crate::groups::SHORT_GROUP_INTERVALS
            .iter()
            .fold(self, |options, (name, value)| options.kafka(name, value))
    }

    /// Sets the number of shards.
    #[must_use]
    pub fn shards(mut self, count: u16) -> Self {
        self.shards = count;
        self
    }

    /// Sets the broker config `name`.
    #[must_use]
    pub fn kafka(mut self, name: &str, value: &str) -> Self {
        self.kafka.retain(|(set, _)| set != name);
        self.kafka.push((name.to_string(), value.to_string()));
        self
    }

    /// Adds a command line argument.
    #[must_use]
    pub fn argument(mut self, argument: &str) -> Self {
        self.arguments.push(argument.to_string());
        self
    }

    /// Sets the limit on open files.
    #[must_use]
    pub fn open_files(mut self, limit: u64) -> Self {
        self.open_files = Some(limit);
        self
    }

    /// Sets the data directory.
    #[must_use]
    pub fn data_dir(mut self, directory: &Path) -> Self {
        self.data_dir = Some(directory.to_path_buf());
        self
    }
}

/// A single-node chronik broker.
#[derive(Debug)]
pub struct Broker {
    process: Option<Process>,
    options: Options,
    directory: TempDir,
    kafka_port: u16,
    admin_port: u16,
    /// Whether the server log is checked on drop. False if the test expects the broker to fail.
    should_check_log: bool,
}

impl Broker {
    /// Starts a broker with default options and waits until it responds.
    #[must_use]
    pub fn start(name: &str) -> Self {
        Self::start_with(name, Options::default())
    }

    /// Starts a broker and waits until it responds.
    #[must_use]
    pub fn start_with(name: &str, options: Options) -> Self {
        let mut broker = Self::prepare(name, options);
        broker.restart();
        broker
    }

    /// Allocates a broker's ports and directories without starting it.
    #[must_use]
    pub fn prepare(name: &str, options: Options) -> Self {
        let directory = paths::scratch(name);
        let (kafka_port, admin_port) = (free_port(), free_port());
        Self { process: None, options, directory, kafka_port, admin_port, should_check_log: true }
    }

    /// Restarts the broker on the same ports and data, and waits until it responds. Returns the time taken.
    pub fn restart(&mut self) -> Duration {
        let started = Instant::now();
        self.spawn();
        self.wait_until_ready();
        started.elapsed()
    }

    /// Restarts the broker with a different number of shards.
    pub fn restart_with_shards(&mut self, shards: u16) {
        self.options.shards = shards;
        self.restart();
    }

    /// Restarts the broker on a different runtime.
    pub fn restart_with_runtime(&mut self, runtime: Runtime) -> Duration {
        self.options.runtime = Some(runtime);
        self.restart()
    }

    /// Gives this broker the Kafka port of `other`.
    #[must_use]
    pub fn reuse_port_of(mut self, other: &Self) -> Self {
        self.kafka_port = other.kafka_port;
        self
    }

    /// Starts the process without waiting for it to respond.
    pub fn spawn(&mut self) {
        assert!(self.process.is_none(), "the broker is already running");
        let mut command = self.command();
        self.process = Some(
            Process::start("chronik-server", &mut command, &self.log_path()).expect("chronik-server starts"),
        );
    }

    /// Returns the command that runs this broker, for tests that start the process themselves.
    #[must_use]
    pub fn command(&self) -> Command {
        let config = self.directory.path().join("node.toml");
        std::fs::write(&config, self.config_text()).expect("the config file can be written");
        let mut command = Command::new(self.options.server.clone().unwrap_or_else(server_binary));
        command.current_dir(self.directory.path());
        command.arg("start").arg("--config").arg(config);
        command.arg("--data-dir").arg(self.data_dir());
        command.arg("--kafka").arg(self.address());
        command.arg("--admin").arg(self.admin_address());
        if self.options.shards > 0 {
            command.arg("--shards").arg(self.options.shards.to_string());
        }
        if let Some(runtime) = self.options.runtime {
            command.args(["--runtime", runtime.name()]);
        }
        command.args(&self.options.arguments);
        if let Some(limit) = self.options.open_files {
            process::limit_open_files(&mut command, limit);
        }
        command
    }

    fn config_text(&self) -> String {
        let mut text = format!("{}[kafka]\n", self.options.extra_toml_tables);
        for (name, value) in &self.options.kafka {
            writeln!(text, "\"{name}\" = \"{value}\"").expect("writing to a string succeeds");
        }
        text
    }

    fn wait_until_ready(&mut self) {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            if let Some(status) = self.process().exit_status() {
                panic!("chronik-server exited with {status} during startup:\n{}", self.log_tail());
            }
            if Connection::try_open(&self.address())
                .is_ok_and(|mut connection| connection.metadata_all().is_ok())
            {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "no response to Metadata within {READY_TIMEOUT:?}:\n{}",
                self.log_tail()
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Address of the Kafka listener.
    #[must_use]
    pub fn address(&self) -> String {
        format!("{}:{}", self.options.host, self.kafka_port)
    }

    /// Address of the admin endpoint.
    #[must_use]
    pub fn admin_address(&self) -> String {
        format!("127.0.0.1:{}", self.admin_port)
    }

    /// Returns the data directory.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.options.data_dir.clone().unwrap_or_else(|| self.directory.path().join("data"))
    }

    /// Returns the path of a partition's first segment file.
    #[must_use]
    pub fn first_segment(&self, topic: &str, partition: i32) -> PathBuf {
        self.data_dir().join(format!("data/{topic}-{partition}/00000000000000000000.log"))
    }

    /// Waits until the partition's first segment file contains `bytes`. Partition files are written some time
    /// after the WAL.
    pub fn wait_for_file(&self, topic: &str, partition: i32, bytes: &[u8]) {
        let path = self.first_segment(topic, partition);
        let contains_bytes =
            || std::fs::read(&path).is_ok_and(|file| file.windows(bytes.len()).any(|window| window == bytes));
        eventually("the partition file contains the produced bytes", WRITE_BEHIND_TIMEOUT, contains_bytes);
    }

    /// Returns the broker's process. The broker must have been started.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the broker is running")
    }

    /// Opens a connection to the broker.
    #[must_use]
    pub fn connect(&self) -> Connection {
        Connection::open(&self.address())
    }

    /// Kills the broker with SIGKILL.
    pub fn kill(&mut self) {
        self.process().kill();
        self.process = None;
    }

    /// Sends `signal` and waits for the broker to exit. Returns the time taken and the exit status.
    pub fn stop(&mut self, signal: i32, timeout: Duration) -> (Duration, ExitStatus) {
        let started = Instant::now();
        let process = self.process.as_mut().expect("the broker is running");
        process.signal(signal);
        let Some(status) = process.wait(timeout) else {
            panic!("the broker is still running {timeout:?} after signal {signal}:\n{}", self.log_tail());
        };
        self.process = None;
        (started.elapsed(), status)
    }

    /// Sends SIGTERM and asserts that the broker exits successfully.
    pub fn stop_cleanly(&mut self) {
        let (_, status) = self.stop(libc::SIGTERM, Duration::from_secs(30));
        assert!(status.success(), "the broker exited with {status} after SIGTERM:\n{}", self.log_tail());
    }

    /// Waits for the exit of a broker that is expected to refuse to start. Returns its exit status and server
    /// log.
    pub fn wait_for_failed_start(&mut self, timeout: Duration) -> (ExitStatus, String) {
        self.should_check_log = false;
        let status = self.process().wait(timeout);
        let log = self.log();
        let status = status.unwrap_or_else(|| panic!("the broker did not refuse to start:\n{log}"));
        self.process = None;
        assert!(!log.contains("panicked at"), "a failed start must log one clear line, not panic:\n{log}");
        (status, log)
    }

    /// Returns the path of the server log.
    #[must_use]
    pub fn log_path(&self) -> PathBuf {
        self.directory.path().join("broker.log")
    }

    /// Returns the whole server log.
    #[must_use]
    pub fn log(&self) -> String {
        let bytes = std::fs::read(self.log_path()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Returns the last lines of the server log.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(60)..].join("\n")
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.process = None;
        if std::thread::panicking() {
            eprintln!("--- log of the broker ---\n{}\n--- end ---", self.log_tail());
            return;
        }
        if self.should_check_log {
            let log = self.log();
            let bad = log.lines().find(|line| FORBIDDEN_IN_LOG.iter().any(|text| line.contains(text)));
            assert!(
                bad.is_none(),
                "the server log contains: {}\n{}",
                bad.unwrap_or_default(),
                self.log_tail()
            );
        }
    }
}

/// Returns the path of the server binary, building it in this test's profile if it is out of date.
/// `CHRONIK_SERVER` overrides the path.
#[must_use]
pub fn server_binary() -> PathBuf {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    let path_override = || std::env::var_os("CHRONIK_SERVER").map(PathBuf::from);
    BINARY.get_or_init(|| path_override().unwrap_or_else(|| build("chronik-core", "chronik-server"))).clone()
}

/// Returns the path of the chronik-bench binary, building it if it is out of date.
#[must_use]
pub fn bench_binary() -> PathBuf {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| build("chronik-bench", "chronik-bench")).clone()
}

fn build(package: &str, binary: &str) -> PathBuf {
    let _guard = lock::acquire("server-build");
    let directory = paths::profile_directory();
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(paths::repository());
    // Remove the environment variables that cargo sets to describe the test's own package. The build script
    // of the `ring` crate depends on these variables, so leaving them set would rebuild everything.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command.args(["build", "--quiet", "--locked", "--package", package, "--bin", binary]);
    command.arg("--target-dir").arg(directory.parent().expect("a profile is in the target directory"));
    if let Some(profile) = directory.file_name().filter(|name| *name != "debug") {
        command.arg("--profile").arg(profile);
    }
    let status = command.status().expect("cargo starts");
    assert!(status.success(), "{binary} does not build");
    directory.join(binary)
}
