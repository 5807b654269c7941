//! Runs a scenario of a client program and fails the test if the scenario fails.

use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::process::Process;
use crate::{paths, toolchain, toolchain::Toolchain};

/// Time after which a scenario is considered hung.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The JVM options with which short programs on few cores are fastest.
pub const JVM_QUICK_START: &str =
    concat!("@", env!("CARGO_MANIFEST_DIR"), "/clients/java/quick-start.options");

/// Returns a command that runs the Python program `file` in `tests/clients/python`.
#[must_use]
pub fn python(file: &str) -> Command {
    let mut command = with_bytecode_cache(&toolchain::python());
    command.arg("-W").arg("ignore").arg(paths::client_source("python").join(file));
    command
}

/// Returns a command for which Python caches compiled modules in the clients' directory.
#[must_use]
pub fn with_bytecode_cache(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_remove("PYTHONDONTWRITEBYTECODE");
    command.env("PYTHONPYCACHEPREFIX", paths::clients_directory().join("bytecode"));
    command
}

/// Returns a command that runs the launcher of the Java client programs.
#[must_use]
pub fn java() -> Command {
    let mut command = java_class("Clients");
    command.stdin(Stdio::null());
    command
}

/// Returns a command that runs one of our Java classes or one of Kafka's tools.
#[must_use]
pub fn java_class(class: &str) -> Command {
    let mut command = Command::new("java");
    command.args(["-Xmx256m", JVM_QUICK_START, "-Dlog4j2.simplelogLevel=ERROR"]);
    // The full logger takes a sixth of a short program's time to start.
    command.arg("-Dlog4j2.loggerContextFactory=org.apache.logging.log4j.simple.SimpleLoggerContextFactory");
    command.args(["-cp", &toolchain::java_classes(), class]);
    command
}

/// Returns a command that runs a Connect worker or MirrorMaker 2.
#[must_use]
pub fn java_service(class: &str) -> Command {
    let mut command = Command::new("java");
    command.args(["-Xmx384m", JVM_QUICK_START, "-Dlog4j2.level=WARN"]);
    command.args(["-cp", &toolchain::connect_libraries(), class]);
    command
}

/// Returns a command that runs the Go client program, which uses franz-go, sarama and kafka-go.
#[must_use]
pub fn go() -> Command {
    Command::new(toolchain::go_program())
}

/// Reads a topic with `read_committed` isolation and returns one line per record.
#[must_use]
pub fn committed_lines(broker: &str, topic: &str) -> Vec<String> {
    let mut kcat = Command::new("kcat");
    // The order is defined only within a partition.
    kcat.args(["-b", broker, "-X", "isolation.level=read_committed", "-C", "-e", "-q", "-o", "beginning"]);
    run("kcat -C", kcat.args(["-t", topic])).lines().map(str::to_owned).collect()
}

/// Returns a command that runs the kafkajs client program.
#[must_use]
pub fn node() -> Command {
    let mut command = Command::new("node");
    command.arg(paths::client_source("node").join("with_kafkajs.mjs"));
    command.env("CHRONIK_NODE_MODULES", toolchain::node_modules()).env("KAFKAJS_NO_PARTITIONER_WARNING", "1");
    command
}

/// Runs `command` to completion and returns its standard output. If the command fails or times out, fails the
/// test and prints all of its output.
pub fn run(name: &str, command: &mut Command) -> String {
    let started = Instant::now();
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process =
        Process::spawn(name, command).unwrap_or_else(|error| panic!("{name} cannot be started: {error}"));
    let mut output = process.child().stdout.take().expect("standard output is a pipe");
    let mut errors = process.child().stderr.take().expect("standard error is a pipe");
    // Read both pipes while the command runs, because a full pipe would block it.
    let errors = std::thread::spawn(move || read_text(&mut errors));
    let output = std::thread::spawn(move || read_text(&mut output));
    let status = process.wait(TIMEOUT);
    process.kill();
    let output = output.join().expect("the reader of standard output ends");
    let errors = errors.join().expect("the reader of standard error ends");
    let seconds = started.elapsed().as_secs_f64();
    match status {
        Some(status) if status.success() => eprintln!("{name}: passed in {seconds:.1} s\n{output}"),
        Some(status) => {
            // The last line that is not part of an indented stack trace gives the reason for the failure.
            // Print it first, because logs get truncated.
            let reason =
                errors.lines().rfind(|line| line.starts_with(char::is_alphanumeric)).unwrap_or_default();
            panic!("{name} failed with {status} after {seconds:.1} s: {reason}\n{output}\n{errors}")
        }
        None => panic!("{name} did not finish within {TIMEOUT:?}:\n{output}\n{errors}"),
    }
    output
}

fn read_text(pipe: &mut impl Read) -> String {
    let mut bytes = Vec::new();
    pipe.read_to_end(&mut bytes).expect("a pipe can be read");
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Starts a new broker and runs one scenario of a client program against it. Does nothing if the program's
/// toolchain is listed in `CHRONIK_SKIP_CLIENTS`.
pub fn run_scenario(toolchain: Toolchain, command: impl FnOnce() -> Command, scenario: &str) {
    if !toolchain.ensure_installed() {
        return;
    }
    let _machine = crate::lock::machine_shared();
    let subject = crate::subject::BrokerUnderTest::start(scenario);
    run(scenario, command().arg(scenario).arg(subject.address()));
}
