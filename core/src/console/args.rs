//! The command lines of `topic`, `produce`, `consume` and `group`.

use std::path::PathBuf;

use chronik_text::path::expand_home;
use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{Args, Subcommand};

use super::place::Place;
use super::text::{header, key_value, unescape};
use crate::config::cli::ClientArgs;

/// `topic`.
#[derive(Clone, Debug, Args)]
pub struct TopicArgs {
    /// Where, and for whom.
    #[command(flatten)]
    pub client: ClientArgs,
    /// What to do.
    #[command(subcommand)]
    pub command: TopicCommand,
}

/// What to do with topics.
#[derive(Clone, Debug, Subcommand)]
pub enum TopicCommand {
    /// Make a topic.
    #[command(
        after_help = "Example: chronik-server topic create orders --partitions 6 --config retention.ms=86400000"
    )]
    Create {
        /// Its name.
        topic: String,
        /// How many partitions; without it, what the cluster's num.partitions says.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
        partitions: Option<i32>,
        /// How many nodes have each record; without it, what the cluster's default.replication.factor says.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
        replicas: Option<i16>,
        /// A config by Kafka's own name. May be repeated.
        #[arg(long, value_name = "NAME=VALUE", value_parser = key_value)]
        config: Vec<(String, String)>,
        /// Be content when it is there already.
        #[arg(long)]
        if_not_exists: bool,
    },
    /// Show all topics.
    List {
        /// Those too in which the cluster keeps its own state.
        #[arg(long)]
        internal: bool,
    },
    /// Show a topic's configs and partitions, who has them and what they hold.
    #[command(after_help = "Example: chronik-server topic describe orders")]
    Describe {
        /// Their names.
        #[arg(required = true)]
        topic: Vec<String>,
    },
    /// Change a topic: its configs, then its partitions, then its replicas.
    #[command(after_help = "\
Examples:
  chronik-server topic alter orders --replicas 3
  chronik-server topic alter orders --partitions 12 --config retention.ms=3600000 --reset segment.bytes")]
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Alter {
        /// Its name.
        topic: String,
        /// Have so many partitions, no fewer than now. Keys may go to others from then on.
        #[arg(long, value_name = "N", group = "change", value_parser = clap::value_parser!(i32).range(1..))]
        partitions: Option<i32>,
        /// Have each record on so many nodes; waits until it is.
        #[arg(long, value_name = "N", group = "change", value_parser = clap::value_parser!(u16).range(1..))]
        replicas: Option<u16>,
        /// Set a config by Kafka's own name. May be repeated.
        #[arg(long, value_name = "NAME=VALUE", group = "change", value_parser = key_value)]
        config: Vec<(String, String)>,
        /// Give a config its default again. May be repeated.
        #[arg(long, value_name = "NAME", group = "change")]
        reset: Vec<String>,
        /// Seconds to wait for replicas; what has been begun goes on when they are over.
        #[arg(long, value_name = "SECONDS", default_value_t = 600)]
        timeout: u64,
    },
    /// Delete topics and all that they hold.
    #[command(after_help = "Example: chronik-server topic delete orders")]
    Delete {
        /// Their names.
        #[arg(required = true)]
        topic: Vec<String>,
        /// Be content when one is not there.
        #[arg(long)]
        if_exists: bool,
    },
}

/// `group`.
#[derive(Clone, Debug, Args)]
pub struct GroupArgs {
    /// Where, and for whom.
    #[command(flatten)]
    pub client: ClientArgs,
    /// What to do.
    #[command(subcommand)]
    pub command: GroupCommand,
}

/// What to do with consumer groups.
#[derive(Clone, Debug, Subcommand)]
pub enum GroupCommand {
    /// Show all groups.
    List,
    /// Show how far groups have read, what is left, and who reads.
    #[command(after_help = "Example: chronik-server group describe readers")]
    Describe {
        /// Their names.
        #[arg(required = true)]
        group: Vec<String>,
    },
    /// Let a group without members go on from another place.
    #[command(after_help = "\
Examples:
  chronik-server group reset readers --to earliest --dry-run
  chronik-server group reset readers --topic orders --to 2026-01-31T12:00")]
    Reset {
        /// Its name.
        group: String,
        /// Only this topic; without it, all that the group has read of. May be repeated.
        #[arg(long, value_name = "TOPIC")]
        topic: Vec<String>,
        /// earliest, latest, an offset, -N for N before the end, a time (2026-01-31T12:00) or how long ago
        /// (10m, 2h, 1d).
        #[arg(long, value_name = "PLACE", allow_hyphen_values = true)]
        to: Place,
        /// Only show what it comes to.
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete groups without members, with all that they know of what they have read.
    #[command(after_help = "Example: chronik-server group delete readers")]
    Delete {
        /// Their names.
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

Ends with 0 when every record is on the disks of a majority; else with 1, and names the lines that are not.")]
pub struct ProduceArgs {
    /// Where, and for whom.
    #[command(flatten)]
    pub client: ClientArgs,
    /// The topic.
    pub topic: String,
    /// Read this file instead of standard input.
    #[arg(long, value_name = "FILE")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub file: Option<PathBuf>,
    /// The bytes that end a record, instead of LF, CRLF or CR; '' makes the whole input one record.
    #[arg(long, value_name = "TEXT", value_parser = unescape)]
    pub delimiter: Option<Bytes>,
    /// What stands between key and value; without it, records have no key.
    #[arg(long, value_name = "TEXT", value_parser = unescape, conflicts_with = "from_json")]
    pub key_separator: Option<Bytes>,
    /// A key or value that is just this text is null.
    #[arg(long, value_name = "TEXT", value_parser = unescape, conflicts_with = "from_json")]
    pub null: Option<Bytes>,
    /// A header for every record. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = header)]
    pub header: Vec<(String, String)>,
    /// Each line is a record as `consume --json` prints it; key, value, headers and timestamp are taken.
    #[arg(long, conflicts_with = "delimiter")]
    pub from_json: bool,
    /// The partition; without it, the key decides as with Kafka's own clients, and records without one are
    /// spread.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    pub partition: Option<i32>,
    /// none, gzip, snappy, lz4 or zstd.
    #[arg(long, value_name = "CODEC", default_value = "none", hide_default_value = true)]
    pub compression: Codec,
    /// Seconds to go on trying when records are not acknowledged.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    pub timeout: u64,
}

/// Bytes of an argument. An alias, lest clap take a `Vec` for a list of arguments.
pub type Bytes = bytes::Bytes;

/// A compression codec by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[expect(missing_docs, reason = "their names say it")]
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
A FORMAT is value, key-value (a tab between them), or a text with
  %k key   %s value   %h headers   %t topic   %p partition   %o offset   %T timestamp (ms)   %% a percent sign   \\t a tab

Examples:
  chronik-server consume orders --from beginning --until-end
  chronik-server consume orders --from 10m --format '%p %o %k: %s'
  chronik-server consume orders --json | jq .value")]
pub struct ConsumeArgs {
    /// Where, and for whom.
    #[command(flatten)]
    pub client: ClientArgs,
    /// The topic.
    pub topic: String,
    /// Where to begin: beginning, end, an offset, -N for the last N of each partition, a time
    /// (2026-01-31T12:00, with or without a zone) or how long ago (90s, 10m, 2h, 1d). Without it: end; with
    /// --until-end or --group beginning.
    #[arg(long, value_name = "PLACE", allow_hyphen_values = true)]
    pub from: Option<Place>,
    /// End after so many records.
    #[arg(long, value_name = "N")]
    pub count: Option<u64>,
    /// End when all has been read that was there at the start.
    #[arg(long)]
    pub until_end: bool,
    /// Read as a member of this consumer group: partitions are shared, and the group goes on where it was;
    /// --from is for partitions of which it has read nothing yet.
    #[arg(long, value_name = "NAME", conflicts_with = "partition")]
    pub group: Option<String>,
    /// Only this partition. May be repeated.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    pub partition: Vec<i32>,
    /// How records are printed, see below.
    #[arg(long, value_name = "FORMAT", default_value = "value", conflicts_with = "json")]
    pub format: super::consume::Format,
    /// What follows each record, instead of a new line.
    #[arg(long, value_name = "TEXT", value_parser = unescape, conflicts_with = "json")]
    pub delimiter: Option<Bytes>,
}
