//! The command line of `chronik-server`. The flags of each command are defined by the module that implements
//! it.

use std::ffi::OsString;
use std::path::PathBuf;

use chronik_core_cli::args::{ConsumeArgs, GroupArgs, ProduceArgs, TopicArgs};
use chronik_core_cli::cluster::recover_partitions::RecoverPartitionsArgs;
use chronik_core_cli::security::args::{AclArgs, SecurityCommand, UserArgs};
use chronik_core_mirror::command::args::MirrorArgs;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::commands::cluster::recover_quorum::RecoverQuorumArgs;
use crate::commands::config::ConfigCommand;
use crate::config::cli::{ClientArgs, ClusterArgs, LogCommand, StartArgs, StoreArgs};

const WAIT: &str = "wait";
const ADVERTISE_FILE: &str = "advertise-file";
const CHECK: &str = "check";
const RECOVER_PARTITIONS: &str = "recover-partitions";
const RECOVER_QUORUM: &str = "recover-quorum";

/// A Kafka-compatible broker.
#[derive(Clone, Debug, Parser)]
#[command(name = "chronik-server", version, about = "A Kafka-compatible broker")]
#[command(
    after_help = "Without a command, starts a node. The flags of `start` can be given directly (chronik-server \
         --kafka 0.0.0.0:9092)."
)]
pub struct Cli {
    /// The command to run. Without a command, starts a node.
    #[command(subcommand)]
    pub command: Option<Command>,
}

impl Cli {
    /// Parses a command line. A command line that begins with a flag of `start` is treated as `start`.
    ///
    /// # Errors
    /// If the command line is invalid. clap also returns `--help` and `--version` as errors.
    pub fn parse_with_default_command(args: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        Self::try_parse_from(with_default_command(args))
    }
}

fn with_default_command(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut args: Vec<OsString> = args.into_iter().collect();
    let first = args.get(1).and_then(|arg| arg.to_str());
    if first.is_some_and(|arg| arg.starts_with("--") && arg != "--help" && arg != "--version") {
        args.insert(1, "start".into());
    }
    args
}

/// A parsed command line, including the commands for which the exported enums have no variant. Internal.
#[doc(hidden)]
#[derive(Debug)]
pub enum Invocation {
    /// A command of [`Cli`].
    Exported(Box<Cli>),
    /// `cluster recover-partitions`, with the connection flags and the timeout in seconds.
    RecoverPartitions(Box<(RecoverPartitionsArgs, ClientArgs, u64)>),
    /// `cluster recover-quorum`, and whether it prints JSON.
    RecoverQuorum(RecoverQuorumArgs, bool),
    /// `start --advertise-file`.
    StartWithAddressFile(Box<StartArgs>, PathBuf),
    /// `start --check`.
    CheckSettings(Box<StartArgs>),
    /// `cluster health --wait`.
    WaitForHealth(Box<ClusterArgs>),
}

impl Invocation {
    /// Returns the definition of all commands.
    #[must_use]
    pub fn command() -> clap::Command {
        let recover = RecoverPartitionsArgs::augment_args(clap::Command::new(RECOVER_PARTITIONS));
        let wait = clap::Arg::new(WAIT).long(WAIT).action(clap::ArgAction::SetTrue).help(
            "Repeat the check until the cluster is healthy, for at most --timeout seconds, also while no node is reachable",
        );
        let advertise_file = clap::Arg::new(ADVERTISE_FILE).long(ADVERTISE_FILE).value_name("FILE").value_parser(clap::value_parser!(PathBuf)).help(
            "Wait up to a minute for this file, and use the HOST:PORT in it instead of --advertise. For a container whose mapped port is known only after its start",
        );
        let check = clap::Arg::new(CHECK).long(CHECK).action(clap::ArgAction::SetTrue).conflicts_with(ADVERTISE_FILE).help(
            "Only check the settings and the files that they name, and exit. Changes nothing, and works while the node is running",
        );
        let command =
            change_subcommand(Cli::command(), "start", |start| start.args([&advertise_file, &check]));
        change_subcommand(command, "cluster", |cluster| {
            change_subcommand(cluster, "health", |health| health.arg(wait.clone()))
                .subcommand(recover.clone())
                .subcommand(RecoverQuorumArgs::augment_args(clap::Command::new(RECOVER_QUORUM)))
        })
    }

    /// Parses a command line, like [`Cli::parse_with_default_command`].
    ///
    /// # Errors
    /// If the command line is invalid, or asks for the help or the version.
    pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        let matches = Self::command().try_get_matches_from(with_default_command(args))?;
        if let Some(flags) = matches.subcommand_matches("start") {
            let args = || StartArgs::from_arg_matches(flags).map(Box::new);
            if let Some(path) = flags.get_one::<PathBuf>(ADVERTISE_FILE) {
                return Ok(Self::StartWithAddressFile(args()?, path.clone()));
            }
            if flags.get_flag(CHECK) {
                return Ok(Self::CheckSettings(args()?));
            }
        }
        let cluster = matches.subcommand_matches("cluster");
        if let Some(flags) = cluster.and_then(|cluster| cluster.subcommand_matches(RECOVER_QUORUM)) {
            let as_json = ClientArgs::from_arg_matches(flags)?.json;
            return Ok(Self::RecoverQuorum(RecoverQuorumArgs::from_arg_matches(flags)?, as_json));
        }
        let Some(flags) = cluster.and_then(|cluster| cluster.subcommand_matches(RECOVER_PARTITIONS)) else {
            let health = cluster.and_then(|cluster| cluster.subcommand_matches("health"));
            return Ok(match Cli::from_arg_matches(&matches)? {
                Cli { command: Some(Command::Cluster(args)) }
                    if health.is_some_and(|flags| flags.get_flag(WAIT)) =>
                {
                    Self::WaitForHealth(Box::new(args))
                }
                cli => Self::Exported(Box::new(cli)),
            });
        };
        let (args, client) =
            (RecoverPartitionsArgs::from_arg_matches(flags)?, ClientArgs::from_arg_matches(flags)?);
        Ok(Self::RecoverPartitions(Box::new((
            args,
            client,
            flags.get_one("timeout").copied().unwrap_or_default(),
        ))))
    }
}

/// Changes one subcommand. A changed subcommand moves to the end, so all are visited to keep their order.
fn change_subcommand(
    parent: clap::Command,
    changed: &str,
    change: impl Fn(clap::Command) -> clap::Command,
) -> clap::Command {
    let order = Vec::from_iter(parent.get_subcommands().map(|one| one.get_name().to_owned()));
    order.iter().fold(parent, |parent, name| {
        parent.mut_subcommand(name, |one| if name == changed { change(one) } else { one })
    })
}

/// The subcommands of `chronik-server`.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Start this node.
    Start(Box<StartArgs>),
    /// Create, list, describe, alter, scrub and delete topics.
    Topic(TopicArgs),
    /// Produce one record per line of standard input or of a file.
    Produce(ProduceArgs),
    /// Print the records of a topic.
    Consume(ConsumeArgs),
    /// Inspect consumer groups, reset their offsets or delete them.
    Group(GroupArgs),
    /// List, show, register, check or delete the schemas of a schema registry.
    Schema(chronik_core_cli::schema::SchemaArgs),
    /// Inspect and manage a running cluster.
    ///
    /// Exit status: 0 on success or if the cluster is healthy; 1 on failure or if it is unhealthy; 2 if the
    /// command line is invalid; 3 if no node is reachable.
    Cluster(ClusterArgs),
    /// Check the object store of tiered storage, or take it over after a recovery.
    Store(StoreArgs),
    /// Copy topics from another cluster with the same offsets, and switch over.
    Mirror(MirrorArgs),
    /// Generate the files needed to start a secured cluster.
    #[command(subcommand)]
    Security(SecurityCommand),
    /// Create and delete users, and set their passwords.
    User(UserArgs),
    /// Manage access control lists (ACLs).
    Acl(AclArgs),
    /// Convert the configuration of an Apache Kafka broker.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Inspect or repair the WAL and partition logs of a stopped node.
    #[command(subcommand)]
    Log(LogCommand),
    /// Check that the node on this machine accepts Kafka connections.
    ///
    /// For the health check of a container; needs no credentials. If several nodes run here, the port in
    /// CHRONIK_ADMIN selects one. Exit status: 0 if the node accepts connections, otherwise 1.
    Ping,
    /// Print the version, the commit and the format levels that this build reads.
    Version,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::cli::ClusterCommand;

    #[test]
    fn parses_the_command_line_from_the_manual() {
        let line = "chronik-server start --config n.toml --node-id 3 --data-dir d --kafka 0.0.0.0:9092 --advertise h:9092 \
                    --raft 0.0.0.0:5001 --admin 127.0.0.1:1 --shards 2 --kafka-config a=b --kafka-config c=d";
        let cli = Cli::try_parse_from(line.split_whitespace()).unwrap();
        let Some(Command::Start(start)) = cli.command else { panic!("start") };
        assert_eq!(start.given()["node_id"], "3");
        assert_eq!(start.given()["bind.kafka"], "0.0.0.0:9092");
        assert_eq!(start.kafka_config, ["a=b", "c=d"]);
        assert!(Cli::try_parse_from(["chronik-server"]).unwrap().command.is_none());
        assert!(Cli::try_parse_from(["chronik-server", "start", "--shard", "2"]).is_err());
        let dump = Cli::try_parse_from(["chronik-server", "log", "dump", "x.wal"]).unwrap();
        assert!(matches!(dump.command, Some(Command::Log(LogCommand::Dump { .. }))));
        let repair =
            Cli::try_parse_from(["chronik-server", "log", "repair", "--data-dir", "d", "--accept-loss"])
                .unwrap();
        assert!(
            matches!(repair.command, Some(Command::Log(LogCommand::Repair(args))) if args.accept_loss && args.node_id.is_none())
        );
        let version = Cli::try_parse_from(["chronik-server", "version"]).unwrap();
        assert!(matches!(version.command, Some(Command::Version)));
    }

    #[test]
    fn start_is_the_default_command() {
        let read = |line: &str| Cli::parse_with_default_command(line.split_whitespace().map(OsString::from));
        let start = |line: &str| match read(line).unwrap().command {
            Some(Command::Start(args)) => args,
            other => panic!("{line}: {other:?}"),
        };
        assert_eq!(start("chronik-server --kafka h:1 --shards 2").given()["bind.kafka"], "h:1");
        assert_eq!(start("chronik-server --kafka=h:1").given()["bind.kafka"], "h:1");
        assert!(read("chronik-server").unwrap().command.is_none());
        let error_text = read("chronik-server --kafak h:1").unwrap_err().to_string();
        assert!(error_text.contains("'--kafka'"), "{error_text}");
        for (word, kind) in [
            ("--help", clap::error::ErrorKind::DisplayHelp),
            ("--version", clap::error::ErrorKind::DisplayVersion),
            ("-V", clap::error::ErrorKind::DisplayVersion),
        ] {
            assert_eq!(read(&format!("chronik-server {word}")).unwrap_err().kind(), kind);
        }
    }

    #[test]
    fn parses_cluster_commands() {
        let cluster = |line: &str| {
            let words = ["chronik-server", "cluster"].into_iter().chain(line.split_whitespace());
            Cli::try_parse_from(words).map(|cli| match cli.command {
                Some(Command::Cluster(args)) => args,
                other => panic!("{other:?}"),
            })
        };
        for flag in ["-b", "--bootstrap-server", "--bootstrap-servers"] {
            assert_eq!(
                cluster(&format!("status {flag} h:1")).unwrap().client.bootstrap.as_deref(),
                Some("h:1")
            );
        }
        let status = cluster("status --bootstrap h:1,h:2 --json").unwrap();
        assert!(status.client.json && status.client.bootstrap.as_deref() == Some("h:1,h:2"));
        let health = cluster("health --command-config admin.properties").unwrap();
        assert!(health.client.bootstrap.is_none() && health.client.command_config.is_some());
        let drain = cluster("drain 3 --shrink --timeout 5").unwrap();
        assert!(
            matches!(drain.command, ClusterCommand::Drain { node: 3, shrink: true }) && drain.timeout == 5
        );
        let leader = cluster("move-leader orders 4 2").unwrap();
        assert!(matches!(leader.command, ClusterCommand::MoveLeader { partition: 4, node: 2, .. }));
        assert!(cluster("recover --data-dir d").is_err(), "recover requires --unsafe");
        assert!(cluster("recover --unsafe --data-dir d").is_ok());
        assert!(cluster("drain").is_err());
    }

    #[test]
    fn clap_definition_is_consistent() {
        Invocation::command().debug_assert();
    }

    #[test]
    fn recover_partitions_needs_a_selection_and_takes_the_flags_of_cluster() {
        let read = |line: &str| {
            Invocation::parse(format!("chronik-server cluster {line}").split(' ').map(OsString::from))
        };
        for line in [
            "-b h:1 --timeout 5 recover-partitions --topic t",
            "recover-partitions --dead-nodes 4,5 -b h:1 --timeout 5",
        ] {
            let Ok(Invocation::RecoverPartitions(parsed)) = read(line) else { panic!("{line}") };
            assert_eq!((parsed.1.bootstrap.as_deref(), parsed.2), (Some("h:1"), 5), "{line}");
        }
        for flags in ["--accept-loss", "--dead-nodes 4 --partition 0", "--topic t --dry-run --accept-loss"] {
            assert!(read(&format!("recover-partitions {flags}")).is_err(), "{flags}");
        }
        assert!(matches!(read("status"), Ok(Invocation::Exported(_))));
    }

    #[test]
    fn every_client_command_takes_every_name_of_the_bootstrap_flag() {
        for command in ["topic list", "produce t", "consume t", "group list", "user list", "acl list"] {
            for flag in ["-b", "--bootstrap", "--bootstrap-server", "--bootstrap-servers"] {
                let line = format!("chronik-server {command} {flag} h:1");
                let client = match Cli::try_parse_from(line.split(' ')).unwrap().command {
                    Some(Command::Topic(args)) => args.client,
                    Some(Command::Produce(args)) => args.client,
                    Some(Command::Consume(args)) => args.client,
                    Some(Command::Group(args)) => args.client,
                    Some(Command::User(args)) => args.client,
                    Some(Command::Acl(args)) => args.client,
                    other => panic!("{line}: {other:?}"),
                };
                assert_eq!(client.bootstrap.as_deref(), Some("h:1"), "{line}");
            }
        }
    }
}
