//! Kafka's own load generator, `kafka-producer-perf-test.sh`, with the producer's default configs.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use super::side::Side;
use crate::program::run;
use crate::toolchain;

/// The tool's approximate rate on two cores. It is used to convert a duration to a record count, because the
/// tool can only be told how many records to send.
const RECORDS_PER_SECOND: u64 = 50_000;

/// The heap and garbage collector options from the tool's script, and a locale that uses a decimal point.
const JVM_OPTIONS: [&str; 8] = [
    "-Xmx512M",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:MaxInlineLevel=15",
    "-Duser.language=en",
    "-Dlog4j2.level=ERROR",
];

/// Produces for about `time`. Returns the tool's summary under the field names of chronik-bench's report.
pub(super) fn produce(side: &Side, topic: &str, arguments: &str, time: Duration) -> Value {
    let records = RECORDS_PER_SECOND * time.as_secs();
    let mut command = Command::new("java");
    command.args(JVM_OPTIONS).args([
        "-cp",
        &toolchain::java_libraries(),
        "org.apache.kafka.tools.ProducerPerformance",
    ]);
    command.args(["--topic", topic, "--throughput", "-1", "--num-records", &records.to_string()]);
    command.args(arguments.split_whitespace());
    command.arg("--producer-props").arg(format!("bootstrap.servers={}", side.addresses().join(",")));
    let output = run(&format!("kafka-producer-perf-test against {}", side.kind()), &mut command);
    let report = parse_summary(&output)
        .unwrap_or_else(|| panic!("kafka-producer-perf-test printed no summary:\n{output}"));
    // The tool exits with 0 even if sends fail.
    assert_eq!(report["messages"], records, "kafka-producer-perf-test did not send every record:\n{output}");
    report
}

fn parse_summary(output: &str) -> Option<Value> {
    let line = output.lines().rfind(|line| line.contains(" ms 99.9th"))?;
    let before = |label: &str| line.split_once(label)?.0.rsplit(' ').next();
    let number = |label: &str| before(label)?.parse::<f64>().ok();
    Some(json!({
        "messages": before(" records sent")?.parse::<u64>().ok()?,
        "messages_per_second": number(" records/sec")?,
        "latency": {
            "p50_ms": number(" ms 50th")?,
            "p99_ms": number(" ms 99th")?,
            "p999_ms": number(" ms 99.9th")?,
        },
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_is_read_and_progress_lines_are_not() {
        let progress =
            "90 records sent, 18.0 records/sec (0.02 MB/sec), 9.0 ms avg latency, 20.0 ms max latency.\n";
        let total = "200000 records sent, 43563.5 records/sec (8.31 MB/sec), 1056.69 ms avg latency, \
            1849.00 ms max latency, 1191 ms 50th, 1764 ms 95th, 1824 ms 99th, 1848 ms 99.9th.\n";
        assert_eq!(parse_summary(progress), None);
        let latency = json!({ "p50_ms": 1191.0, "p99_ms": 1824.0, "p999_ms": 1848.0 });
        let expected = json!({ "messages": 200_000, "messages_per_second": 43_563.5, "latency": latency });
        assert_eq!(parse_summary(&format!("{progress}{total}")), Some(expected));
    }
}
