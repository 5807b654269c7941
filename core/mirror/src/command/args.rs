//! The flags of the `mirror` commands.

use chronik_core_config::cli::ClientArgs;
use chronik_core_config::size::parse_size;
use clap::{Args, Subcommand, ValueEnum};

/// The flags of all `mirror` commands.
#[derive(Clone, Debug, Args)]
pub struct MirrorArgs {
    /// Connection and output flags.
    #[command(flatten)]
    pub client: ClientArgs,
    /// Seconds to wait for the cluster or the source.
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 600)]
    pub timeout: u64,
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: MirrorCommand,
}

/// The subcommands of `mirror`.
#[derive(Clone, Debug, Subcommand)]
pub enum MirrorCommand {
    /// Show what would be copied from a source and what cannot be. Changes nothing. Exits with 1 if a selected
    /// topic cannot be mirrored. Without --topic, checks all topics and groups.
    Check(Selection),
    /// Mirror the matching topics of a source, including those that are created later. Running it again adds
    /// to the earlier selection.
    Start(StartMirrorArgs),
    /// Replace the patterns or options of a source. Existing mirror topics stay, even if no pattern matches them.
    Alter(AlterMirrorArgs),
    /// Show the state and the lag of each mirror topic. Exits with 1 if a topic has failed.
    Status(StatusArgs),
    /// Stop copying records until `mirror resume`.
    Pause(Topics),
    /// Continue to copy paused, draining or failed topics.
    Resume(Topics),
    /// Open topics for writes, once their producers and consumers have stopped at the source and all records and
    /// group offsets are here.
    Promote(Topics),
    /// Open topics for writes immediately, because the source is gone. Records not yet copied stay missing.
    Failover(Topics),
    /// Compare every record of the topics with the source. Exits with 1 if there is a difference, or if
    /// something could not be compared.
    Verify(Topics),
    /// Forget a source whose topics are all promoted or deleted. Topics and ACLs stay.
    Stop {
        /// The name of the source.
        source: String,
    },
}

/// What to copy from a source.
#[derive(Clone, Debug, Args)]
pub struct Selection {
    /// The name of a [mirrors.NAME] table in the node files.
    pub source: String,
    /// Regular expression for whole topic names, such as 'orders.*'. Can be repeated.
    #[arg(long = "topic", value_name = "PATTERN")]
    pub topics: Vec<String>,
    /// Regular expression for the groups whose committed offsets are copied. Can be repeated.
    #[arg(long = "group", value_name = "PATTERN")]
    pub groups: Vec<String>,
    /// Copy the source's ACLs too.
    #[arg(long)]
    pub acls: bool,
}

/// The flags of `mirror start`.
#[derive(Clone, Debug, Args)]
pub struct StartMirrorArgs {
    /// What to copy.
    #[command(flatten)]
    pub selection: Selection,
    /// Where the topics that exist now begin. Topics that are created later are always copied completely.
    #[arg(long, value_enum, default_value_t = StartPosition::Earliest)]
    pub from: StartPosition,
    /// Maximum bytes per second that each node fetches, such as 50MiB. 0 removes the limit.
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    pub rate: Option<u64>,
}

/// The flags of `mirror alter`.
#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
#[non_exhaustive]
pub struct AlterMirrorArgs {
    /// The name of the source.
    pub source: String,
    /// Regular expression for the topics to mirror from now on. Can be repeated. '' selects no further topic.
    #[arg(long = "topic", value_name = "PATTERN", group = "change")]
    pub topics: Vec<String>,
    /// Regular expression for the groups whose offsets are copied from now on. Can be repeated. '' selects none.
    #[arg(long = "group", value_name = "PATTERN", group = "change")]
    pub groups: Vec<String>,
    /// Whether the source's ACLs are copied. Those that were copied stay.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", group = "change")]
    pub acls: Option<bool>,
    /// Maximum bytes per second that each node fetches, such as 50MiB. 0 removes the limit.
    #[arg(long, value_name = "BYTES", value_parser = parse_rate, group = "change")]
    pub rate: Option<u64>,
}

fn parse_rate(text: &str) -> Result<u64, &'static str> {
    parse_size(text).ok_or("must be a size such as 50MiB")
}

/// The position at which a mirror begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum StartPosition {
    /// The oldest record.
    #[value(alias = "beginning")]
    Earliest,
    /// The current end.
    #[value(alias = "end")]
    Latest,
}

/// The flags of `mirror status`.
#[derive(Clone, Debug, Args)]
pub struct StatusArgs {
    /// Show only these topics.
    #[arg(value_name = "TOPIC")]
    pub topics: Vec<String>,
    /// First wait, with a progress bar, until the mirrors have caught up.
    #[arg(long)]
    pub wait: bool,
}

/// Some or all mirror topics.
#[derive(Clone, Debug, Args)]
pub struct Topics {
    /// The topic names.
    #[arg(value_name = "TOPIC", required_unless_present = "all", conflicts_with = "all")]
    pub topics: Vec<String>,
    /// All mirror topics.
    #[arg(long)]
    pub all: bool,
}

#[doc(hidden)]
pub use crate::former::command_args::*;
