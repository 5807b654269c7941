//! The command line. Every flag listed here is implemented. Names and defaults match those of this tool's
//! predecessor.

mod check;

use std::path::PathBuf;
use std::time::Duration;

use chronik_text::path::expand_home;
use clap::builder::{PathBufValueParser, RangedI64ValueParser, RangedU64ValueParser, TypedValueParser as _};
use clap::parser::ValueSource;
use clap::{ArgMatches, Parser, ValueEnum};
use serde::Serialize;

use crate::access::{self, Access, Property};
use crate::payload::PayloadPattern;
use crate::topic_config::TopicConfig;

/// Maximum number of concurrent tasks. With more, a run would only measure the client's queue.
const CONCURRENCY_MAX: u32 = 1_000_000;

/// Maximum message size in bytes, equal to librdkafka's limit.
const MESSAGE_BYTES_MAX: u64 = 1_000_000_000;
/// Maximum value of the flags that are given in milliseconds, equal to librdkafka's limit.
const MILLISECONDS_MAX: i64 = 900_000;
/// Maximum duration of the warm-up and of the measurement: one year.
const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);

/// Load generator for any Kafka-compatible broker.
#[derive(Clone, Debug, Parser, Serialize)]
#[command(name = "chronik-bench", version, about, max_term_width = 100, args_override_self = true)]
pub struct Options {
    /// Bootstrap brokers, as a comma-separated list of `host:port`.
    #[arg(short = 'b', long, visible_aliases = ["bootstrap", "bootstrap-server"], env = "KAFKA_BOOTSTRAP_SERVERS", default_value = "127.0.0.1:9092")]
    pub bootstrap_servers: String,

    /// Client setting under its librdkafka name, such as `security.protocol=SSL`. May be repeated. The native
    /// client supports only the security settings. librdkafka supports all its settings except TLS.
    #[arg(short = 'X', long, value_name = "KEY=VALUE", value_parser = Property::parse)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub property: Vec<Property>,

    /// Properties file with client security settings, as used by Kafka's command-line tools. `-X` and
    /// `--bootstrap-servers` override the file.
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub command_config: Option<PathBuf>,

    /// Security settings from `-X` and `--command-config`. Set by [`Options::load_access`], which reads the
    /// files.
    #[arg(skip)]
    #[serde(skip)]
    pub access: Access,

    /// Topic to use.
    #[arg(short = 't', long, default_value = "chronik-bench")]
    pub topic: String,

    /// Workload to measure.
    #[arg(short = 'm', long, value_enum, default_value_t = Mode::Produce)]
    pub mode: Mode,

    /// Scenario file for scenario mode. Each `[[run]]` table has a `name` and flags under their long names.
    /// `[defaults]` applies to all runs. Command-line flags override the file.
    #[arg(value_name = "FILE.toml", required_if_eq("mode", "scenario"))]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub scenario: Option<PathBuf>,

    /// Number of concurrent tasks. Each task has one outstanding message at a time. In consume mode: number
    /// of consumers, at most one per partition. In topics and metadata mode: number of concurrent requests.
    /// In metadata mode, librdkafka uses one thread per task (at most 64), and the native client uses one
    /// connection per task.
    #[arg(short = 'c', long, default_value_t = 64,
        value_parser = clap::value_parser!(u32).range(1..=CONCURRENCY_MAX as i64))]
    pub concurrency: u32,

    /// Kafka client to use. `native` is this tool's own client, which is efficient enough to load a broker
    /// from one core. It supports all modes, but not compression, consumer groups or transactions. It keeps
    /// up to five requests in flight per connection and is not idempotent, so a retried batch may be
    /// reordered or duplicated. With --validate it keeps one request in flight per partition, and with
    /// --validate and acks=all it is idempotent.
    #[arg(long, value_enum, default_value_t = Client::Librdkafka)]
    pub client: Client,

    /// Number of client instances. The tasks of --concurrency are divided among them. Each native client runs
    /// on one thread, even in consume mode.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub clients: u32,

    /// Number of consumers in end-to-end and backlog mode, at most one per partition. Defaults to the value
    /// of --clients.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub consumers: Option<u32>,

    /// Size of a message's value in bytes.
    #[arg(short = 's', long, default_value_t = 1024,
        value_parser = RangedU64ValueParser::<usize>::new().range(0..=MESSAGE_BYTES_MAX))]
    pub message_size: usize,

    /// Duration of the measurement, after the warm-up: `500ms`, `10s`, `2m`. A bare number means seconds.
    #[arg(short = 'd', long, default_value = "60s", value_parser = parse_duration)]
    pub duration: Duration,

    /// Duration of the warm-up before the measurement.
    #[arg(short = 'w', long, default_value = "5s", value_parser = parse_duration)]
    pub warmup_duration: Duration,

    /// Stop after this many measured messages, unless --duration ends first. In backlog mode: size of the
    /// backlog. In topics mode: number of topics (default 1000).
    #[arg(short = 'n', long, value_parser = clap::value_parser!(u64).range(1..))]
    pub message_count: Option<u64>,

    /// Target rate in messages per second, across all clients. The schedule is open-loop: each message has an
    /// intended send time, and its latency is measured from that time even if it is sent late. In backlog
    /// mode: the rate of writes while the backlog is read (default: no writes).
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub rate_limit: Option<u64>,

    /// Compression codec used by the client.
    #[arg(long, value_enum, default_value_t = Compression::None)]
    pub compression: Compression,

    /// Number of partitions of a new topic. An existing topic must have this number of partitions.
    #[arg(short = 'p', long, value_parser = clap::value_parser!(u32).range(1..=i32::MAX as i64))]
    pub partitions: Option<u32>,

    /// Replication factor of a new topic.
    #[arg(short = 'r', long, default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=i16::MAX as i64))]
    pub replication_factor: u32,

    /// Config of a new topic, as `NAME=VALUE`, such as `retention.ms=60000`. May be repeated. An existing
    /// topic must already have this value.
    #[arg(long, value_name = "NAME=VALUE", value_parser = TopicConfig::parse)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub topic_config: Vec<TopicConfig>,

    /// Create the topic if it is missing.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set,
        num_args = 0..=1, default_missing_value = "true")]
    pub create_topic: bool,

    /// Delete the topic at the end.
    #[arg(long)]
    pub delete_topic_after: bool,

    /// In handshakes mode: resume earlier TLS sessions, as reconnecting clients do. By default every
    /// handshake is a full handshake.
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub resume_sessions: bool,

    /// In topics mode: keep the created topics, so that the cost of idle topics can be measured.
    #[arg(long)]
    pub keep_topics: bool,

    /// Acknowledgements required for each message (the producer's `acks` setting).
    #[arg(long, default_value = "all", allow_hyphen_values = true, value_parser = ["0", "1", "-1", "all"])]
    pub acks: String,

    /// Send messages in transactions of N messages, one transaction at a time per client. A message is
    /// complete when its transaction commits. For produce, end-to-end and backlog mode.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub transaction_size: Option<u32>,

    /// Isolation level of consumers. The native client ignores this flag and always uses read_uncommitted.
    #[arg(long, value_enum, default_value_t = Isolation::ReadCommitted)]
    pub isolation: Isolation,

    /// How long the client waits to fill a batch, in milliseconds.
    #[arg(long, default_value_t = 0, value_parser = milliseconds_parser(0))]
    pub linger_ms: u32,

    /// Maximum size of a batch, in bytes.
    #[arg(long, default_value_t = 1_000_000,
        value_parser = clap::value_parser!(u32).range(1..=i32::MAX as i64))]
    pub batch_size: u32,

    /// Request timeout, in milliseconds.
    #[arg(long, default_value_t = 30_000, value_parser = milliseconds_parser(1))]
    pub request_timeout_ms: u32,

    /// How long a message may stay unacknowledged before it counts as failed, in milliseconds.
    #[arg(long, default_value_t = 60_000, value_parser = milliseconds_parser(1))]
    pub message_timeout_ms: u32,

    /// Pattern of message keys. By default messages have no key and the client chooses the partitions.
    #[arg(long, value_enum)]
    pub key_pattern: Option<KeyPattern>,

    /// Contents of message values. Each value starts with a header of 48 bytes if it is large enough.
    #[arg(long, value_enum, default_value_t = PayloadPattern::Random)]
    pub payload_pattern: PayloadPattern,

    /// Check every record for order, loss, duplicates and contents. Produce mode reads the topic back after
    /// the measurement. The exit code is 2 if a check fails.
    #[arg(long)]
    pub validate: bool,

    /// Consume as members of this consumer group. By default all partitions are read from the beginning.
    #[arg(long)]
    pub consumer_group: Option<String>,

    /// Disable automatic offset commits in the consumer group.
    #[arg(long, requires = "consumer_group")]
    pub disable_auto_commit: bool,

    /// Process id of a broker on this machine. The report then includes that broker's CPU time and memory.
    #[arg(long)]
    pub broker_pid: Option<u32>,

    /// Seconds between progress lines. Also the resolution of the timeline in the JSON output.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub report_interval_secs: u32,

    /// Append the result to this CSV file. A new file gets a header row.
    #[arg(long)]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub csv_output: Option<PathBuf>,

    /// Write the result, settings and host information to this JSON file.
    #[arg(long)]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub json_output: Option<PathBuf>,

    /// Write the result to this HTML file, as a single page with charts.
    #[arg(long, value_name = "FILE.html")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub report: Option<PathBuf>,

    /// Compare with an earlier run, given as a file written by --json-output. The file is checked before the
    /// run starts.
    #[arg(long, value_name = "FILE.json")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub compare: Option<PathBuf>,

    /// Serve Prometheus metrics at `http://HOST:PORT/metrics` during the run.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub prometheus_port: Option<u16>,

    /// Show the Kafka client's log. Give the flag twice to also show debug output about brokers and messages.
    #[arg(short = 'v', long, action = clap::ArgAction::Count)]
    pub verbose: u8,
}

/// The workload that a run measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// Send messages and wait for each acknowledgement.
    Produce,
    /// Read existing and newly arriving records.
    Consume,
    /// Send a message, and wait until a consumer has received it before sending the next.
    RoundTrip,
    /// Request the topic's metadata repeatedly.
    Metadata,
    /// Send as in produce mode while consumers read. Measures the latency from the intended send time to
    /// receipt.
    EndToEnd,
    /// Write a backlog, then start consumers and read it.
    Backlog,
    /// Hold one connection per task. Each connection requests the topic's metadata every ten seconds, unless
    /// --rate-limit sets a total rate. Always uses the native client.
    Connections,
    /// Repeatedly connect, request the topic's metadata and disconnect. Measures the cost of new connections,
    /// including TLS handshakes and authentication. Always uses the native client.
    Handshakes,
    /// Create topics, then delete them.
    Topics,
    /// Execute the runs of a scenario file.
    Scenario,
}

impl Mode {
    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Mode::Produce => "produce",
            Mode::Consume => "consume",
            Mode::RoundTrip => "round-trip",
            Mode::Metadata => "metadata",
            Mode::EndToEnd => "end-to-end",
            Mode::Backlog => "backlog",
            Mode::Connections => "connections",
            Mode::Handshakes => "handshakes",
            Mode::Topics => "topics",
            Mode::Scenario => "scenario",
        }
    }

    /// Returns whether this mode always uses the native client.
    pub fn is_native(self) -> bool {
        matches!(self, Mode::Connections | Mode::Handshakes)
    }
}

/// The Kafka client that generates the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Client {
    /// The C library on which most Kafka client programs are based.
    Librdkafka,
    /// This tool's own client, with one thread per client instance.
    Native,
}

impl Client {
    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Client::Librdkafka => "librdkafka",
            Client::Native => "native",
        }
    }
}

/// Compression of batches by the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum Compression {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl Compression {
    /// Returns the name used on the command line and in librdkafka's `compression.type`.
    pub fn name(self) -> &'static str {
        match self {
            Compression::None => "none",
            Compression::Gzip => "gzip",
            Compression::Snappy => "snappy",
            Compression::Lz4 => "lz4",
            Compression::Zstd => "zstd",
        }
    }
}

/// Isolation level of a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub enum Isolation {
    /// Exclude records of open and aborted transactions. This is librdkafka's default.
    ReadCommitted,
    /// Read all records.
    ReadUncommitted,
}

impl Isolation {
    /// Returns the name used on the command line and in librdkafka's `isolation.level`.
    pub fn name(self) -> &'static str {
        match self {
            Isolation::ReadCommitted => "read_committed",
            Isolation::ReadUncommitted => "read_uncommitted",
        }
    }
}

/// Pattern of message keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum KeyPattern {
    /// A random 64-bit number in hexadecimal.
    Random,
    /// The message's sequence number in hexadecimal.
    Sequential,
    /// The same key for every message, so all messages go to one partition.
    Fixed,
}

impl Options {
    /// Loads the security settings from the flags and the files that they refer to. `matches` shows which
    /// flags were given explicitly.
    pub fn load_access(&mut self, matches: &ArgMatches) -> anyhow::Result<()> {
        if self.mode == Mode::Scenario {
            // Each run of the scenario loads its own settings.
            return Ok(());
        }
        self.access = Access::from_options(self)?;
        let is_default = matches.value_source("bootstrap_servers") == Some(ValueSource::DefaultValue);
        if let Some(file) = self.command_config.as_deref().filter(|_| is_default)
            && let Some(servers) = access::bootstrap_servers(file)?
        {
            self.bootstrap_servers = servers;
        }
        Ok(())
    }

    /// Returns whether the native client also creates, describes and deletes the topic, which is the case on
    /// a secured cluster. Otherwise librdkafka sends these requests.
    pub fn uses_native_admin(&self) -> bool {
        self.access.is_secured()
    }
}

/// Parses `250ms`, `10s`, `2m`, `1h` or a bare number of seconds.
fn parse_duration(text: &str) -> Result<Duration, String> {
    let digits = text.find(|c: char| !(c.is_ascii_digit() || c == '.')).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let number: f64 =
        number.parse().map_err(|_| format!("`{text}` is not a duration: write 500ms, 10s or 2m"))?;
    let seconds = match unit {
        "ms" => number / 1000.0,
        "" | "s" => number,
        "m" => number * 60.0,
        "h" => number * 3600.0,
        _ => return Err(format!("unknown unit `{unit}`: use ms, s, m or h")),
    };
    match Duration::try_from_secs_f64(seconds) {
        Ok(duration) if duration <= DURATION_MAX => Ok(duration),
        Ok(_) => Err(format!("`{text}` is longer than a year")),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns a parser for a number of milliseconds that is at least `min_ms`.
fn milliseconds_parser(min_ms: i64) -> RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(min_ms..=MILLISECONDS_MAX)
}

#[cfg(test)]
mod tests;
