//! The Java clients of the fixed-rate scenarios: one process of `FixedRate.java`, which serves all runs.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{ChildStdout, Command, Stdio};

use serde_json::Value;

use crate::compare::cpu_seconds;
use crate::compare::side::Side;
use crate::host::{CpuTimes, CpuUse};
use crate::process::Process;
use crate::toolchain;

/// A small young generation whose survivors are promoted early, so that the clients pause for only 2 to 4 ms.
const JVM_OPTIONS: [&str; 8] = [
    "-Xms3g",
    "-Xmx3g",
    "-Xmn128m",
    "-XX:MaxTenuringThreshold=1",
    "-XX:+UseSerialGC",
    "-XX:+UseTransparentHugePages",
    "-XX:+AlwaysPreTouch",
    "-Dlog4j2.level=OFF",
];

/// The running JVM.
pub(crate) struct Clients {
    process: Process,
    output: Lines<BufReader<ChildStdout>>,
}

/// The result of one run.
pub(super) struct Measurement {
    /// The JSON line of `FixedRate.java`.
    pub(super) report: Value,
    pub(super) broker_cpu_seconds: f64,
    pub(super) client_cpu_seconds: f64,
    pub(super) machine_cpu: CpuUse,
}

impl Clients {
    pub(crate) fn start() -> Self {
        let mut command = Command::new("java");
        command.args(JVM_OPTIONS).args(["-cp", &toolchain::java_classes(), "FixedRate"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn("FixedRate", &mut command).expect("java starts");
        let output = BufReader::new(process.child().stdout.take().expect("the output is piped")).lines();
        Self { process, output }
    }

    /// Runs the clients once against a side.
    pub(super) fn run(&mut self, side: &mut Side, settings: &[String]) -> Measurement {
        let (settings, client) = ([settings, &side.java_settings()].concat(), self.process.id());
        let ([before, after], report) =
            self.run_sampled(&settings, || (side.cpu_seconds(), cpu_seconds(client), CpuTimes::now()));
        Measurement {
            report,
            broker_cpu_seconds: after.0 - before.0,
            client_cpu_seconds: after.1 - before.1,
            machine_cpu: after.2.since(before.2),
        }
    }

    /// Runs the clients once. Each setting has the form `name=value`. Returns the samples from the beginning and the end of the
    /// measured part, and the JSON line of `FixedRate.java`.
    pub(crate) fn run_sampled<T>(
        &mut self,
        settings: &[String],
        mut sample: impl FnMut() -> T,
    ) -> ([T; 2], Value) {
        let input = self.process.child().stdin.as_mut().expect("the input is piped");
        writeln!(input, "{}", settings.join("\t")).expect("the Java clients are running");
        let samples = ["begin", "end"].map(|word| {
            self.line_starting_with(word);
            sample()
        });
        (samples, serde_json::from_str(&self.line_starting_with("{")).expect("the result is JSON"))
    }

    fn line_starting_with(&mut self, start: &str) -> String {
        let line = self.output.by_ref().map_while(Result::ok).find(|line| line.starts_with(start));
        line.expect("the Java clients have failed; their error is above")
    }
}
