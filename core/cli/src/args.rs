//! The command lines of `topic`, `produce`, `consume` and `group`.

use std::path::PathBuf;

use chronik_core_config::cli::ClientArgs;
use chronik_net_client::position::OffsetSpec;
use chronik_text::path::expand_home;
use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{Args, Subcommand};

use super::text::{header, key_value, unescape};

/// `topic`.
#[derive(Clone, Debug, Args)]
pub struct TopicArgs {
    /// Connection and output flags.
    #[command(flatten)]
    pub client: ClientArgs,
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: TopicCommand,
}

/// The subcommands of `topic`.
#[derive(Clone, Debug, Subcommand)]
pub enum TopicCommand {
    /// Create a topic.
    #[command(
        after_help = "Example: chronik-server topic create orders --partitions 6 --config retention.ms=86400000"
    )]
    Create {
        /// The topic name.
        topic: String,
        /// Number of partitions. Default: the cluster's num.partitions.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
        partitions: Option<i32>,
        /// Replication factor. Default: the cluster's default.replication.factor.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
        replicas: Option<i16>,
        /// A topic config under its Kafka name. May be repeated.
        #[arg(long, value_name = "NAME=VALUE", value_parser = key_value)]
        config: Vec<(String, String)>,
        /// Succeed if the topic already exists.
        #[arg(long)]
        if_not_exists: bool,
    },
    /// List all topics.
    List {
        /// Include internal topics.
        #[arg(long)]
        internal: bool,
    },
    /// Show the configs of topics, and the leader, replicas and offsets of each partition.
    #[command(after_help = "Example: chronik-server topic describe orders")]
    Describe {
        /// The topic names.
        #[arg(required = true)]
        topic: Vec<String>,
    },
    /// Change a topic's configs, partition count and replication factor, in that order.
    #[command(after_help = "\
Examples:
  chronik-server topic alter orders --replicas 3
  chronik-server topic alter orders --partitions 12 --config retention.ms=3600000 --reset segment.bytes")]
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Alter {
        /// The topic name.
        topic: String,
        /// Increase the number of partitions to N. Keys may map to different partitions afterwards.
        #[arg(long, value_name = "N", group = "change", value_parser = clap::value_parser!(i32).range(1..))]
        partitions: Option<i32>,
        /// Set the replication factor, and wait until the reassignment is complete.
        #[arg(long, value_name = "N", group = "change", value_parser = clap::value_parser!(u16).range(1..))]
        replicas: Option<u16>,
        /// Set a topic config under its Kafka name. May be repeated.
        #[arg(long, value_name = "NAME=VALUE", group = "change", value_parser = key_value)]
        config: Vec<(String, String)>,
        /// Reset a topic config to its default. May be repeated.
        #[arg(long, value_name = "NAME", group = "change")]
        reset: Vec<String>,
        /// Seconds to wait for --replicas. Reassignments already started continue after the timeout.
        #[arg(long, value_name = "SECONDS", default_value_t = 600)]
        timeout: u64,
    },
    /// Verify the checksums of all replicas of a topic now.
    ///
    /// Corrupt segments are repaired from other replicas. Exit status: 0 if every replica is intact, otherwise 1.
    #[command(after_help = "Example: chronik-server topic scrub orders")]
    Scrub {
        /// The topic name.
        topic: String,
    },
    /// Delete topics and all their records.
    #[command(after_help = "Example: chronik-server topic delete orders")]
    Delete {
        /// The topic names.
        #[arg(required = true)]
        topic: Vec<String>,
        /// Succeed if a topic does not exist.
        #[arg(long)]
        if_exists: bool,
    },
}

/// `group`.
#[derive(Clone, Debug, Args)]
pub struct GroupArgs {
    /// Connection and output flags.
    #[command(flatten)]
    pub client: ClientArgs,
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: GroupCommand,
}

/// The subcommands of `group`.
#[derive(Clone, Debug, Subcommand)]
pub enum GroupCommand {
    /// List all groups.
    List,
    /// Show the committed offsets, lag and members of groups.
    #[command(after_help = "Example: chronik-server group describe readers")]
    Describe {
        /// The group ids.
        #[arg(required = true)]
        group: Vec<String>,
    },
    /// Reset the committed offsets of an empty group.
    #[command(after_help = "\
Examples:
  chronik-server group reset readers --to earliest --dry-run
  chronik-server group reset readers --topic orders:1 --to 501
  chronik-server group reset readers --topic orders --to 2026-01-31T12:00")]
    Reset {
        /// The group id.
        group: String,
        /// Reset only this topic, or with TOPIC:0,2 only these partitions. May be repeated. Default: all topics for
        /// which the group has committed offsets.
        #[arg(long, value_name = "TOPIC")]
        topic: Vec<String>,
        /// The new position: earliest, latest, an offset, -N for N records before the end, a time
        /// (2026-01-31T12:00) or an age (10m, 2h, 1d).
        #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
        to: OffsetSpec,
        /// Only show the resulting offsets.
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete empty groups and their committed offsets.
    #[command(after_help = "Example: chronik-server group delete readers")]
    Delete {
        /// The group ids.
        #[arg(required = true)]
        group: Vec<String>,
    },
}

/// `produce`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  seq 1 1000 | chronik-server produce numbers
  echo 'alice:hello' | chronik-server produce greetings --key-separator :
  chronik-server consume old --from beginning --until-end --json | chronik-server produce new --from-json

Exits with 0 when every record was acknowledged with acks=all. Otherwise exits with 1 and lists the failed lines.")]
pub struct ProduceArgs {
    /// Connection and output flags.
    #[command(flatten)]
    pub client: ClientArgs,
    /// The topic.
    pub topic: String,
    /// Read this file instead of standard input.
    #[arg(long, value_name = "FILE")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub file: Option<PathBuf>,
    /// The bytes that end a record. Default: LF, CRLF or CR. An empty string ('') makes the whole input one
    /// record.
    #[arg(long, value_name = "TEXT", value_parser = unescape)]
    pub delimiter: Option<Bytes>,
    /// The separator between key and value. Default: records have no key.
    #[arg(long, value_name = "TEXT", value_parser = unescape, conflicts_with = "from_json")]
    pub key_separator: Option<Bytes>,
    /// Treat a key or value that equals this text as null.
    #[arg(long, value_name = "TEXT", value_parser = unescape, conflicts_with = "from_json")]
    pub null: Option<Bytes>,
    /// A header to add to every record. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = header)]
    pub header: Vec<(String, String)>,
    /// Parse each line as a record in the format of `consume --json`. Uses the fields key, value, headers and
    /// timestamp.
    #[arg(long, conflicts_with = "delimiter")]
    pub from_json: bool,
    /// The partition to write to. Default: chosen by key as in Kafka's clients; records without a key are
    /// spread over all partitions.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    pub partition: Option<i32>,
    /// Compression codec: none, gzip, snappy, lz4 or zstd.
    #[arg(long, value_name = "CODEC", default_value = "none", hide_default_value = true)]
    pub compression: Codec,
    /// Seconds to keep retrying records that are not acknowledged.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    pub timeout: u64,
}

/// The bytes of an argument. An alias, because clap would treat a `Vec` as a list of arguments.
pub type Bytes = bytes::Bytes;

/// A compression codec by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub enum Codec {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

/// `consume`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
FORMAT is `value`, `key-value` (separated by a tab), or a template with these placeholders:
  %k key   %s value   %h headers   %t topic   %p partition   %o offset   %T timestamp (ms)   %% a percent sign   \\t a tab

Examples:
  chronik-server consume orders --from beginning --until-end
  chronik-server consume orders --from 10m --format '%p %o %k: %s'
  chronik-server consume orders --json | jq .value
  chronik-server consume orders --decode value")]
pub struct ConsumeArgs {
    /// Connection and output flags.
    #[command(flatten)]
    pub client: ClientArgs,
    /// The topic.
    pub topic: String,
    /// Where to start: beginning, end, an offset, -N for the last N records of each partition, a time
    /// (2026-01-31T12:00, with or without a zone) or an age (90s, 10m, 2h, 1d). Default: end, or beginning
    /// with --until-end or --group.
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    pub from: Option<OffsetSpec>,
    /// Exit after N records.
    #[arg(long, value_name = "N")]
    pub count: Option<u64>,
    /// Exit after reading all records that existed when the command started.
    #[arg(long)]
    pub until_end: bool,
    /// Consume as a member of this consumer group. The command reads only the partitions assigned to it, and
    /// resumes from the group's committed offsets. --from then applies only to partitions without a committed
    /// offset.
    #[arg(long, value_name = "NAME", conflicts_with = "partition")]
    pub group: Option<String>,
    /// Read only this partition. May be repeated.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    pub partition: Vec<i32>,
    /// Output format of records; see below.
    #[arg(long, value_name = "FORMAT", default_value = "value", conflicts_with = "json")]
    pub format: super::consume::Format,
    /// Text to print after each record. Default: a newline.
    #[arg(long, value_name = "TEXT", value_parser = unescape, conflicts_with = "json")]
    pub delimiter: Option<Bytes>,
    /// Print keys, values or both as JSON, using their schemas. One that cannot be decoded is printed unchanged, and
    /// the exit status is then 1.
    #[arg(long, value_name = "PART", num_args = 0..=1, default_missing_value = "value", value_parser = ["key", "value", "both"])]
    pub decode: Option<String>,
    /// URL of the schema registry for --decode. Default: schema.registry.url from --command-config, otherwise port 8081
    /// of the bootstrap host.
    #[arg(long, value_name = "URL", requires = "decode")]
    pub registry: Option<String>,
}
