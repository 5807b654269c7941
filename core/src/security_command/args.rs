//! The command lines of `security`, `user` and `acl`.

use std::path::PathBuf;

use chronik_security::acl::Operation;
use chronik_security::sasl::Mechanism;
use chronik_text::path::expand_home;
use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{ArgGroup, Args, Subcommand};

use super::init::nodes::NodeName;
use crate::config::cli::ClientArgs;
use crate::config::endpoint::Endpoint;
use crate::config::server::parse_endpoint;

/// `security`.
#[derive(Clone, Debug, Subcommand)]
pub enum SecurityCommand {
    /// Make all that a secured cluster starts with: certificates, an administrator, a file for each node.
    ///
    /// Clients, other nodes and the admin endpoint are served by TLS alone, clients log in by SCRAM-SHA-512, and
    /// access control lists are on. Nothing that exists is written over.
    #[command(after_help = "\
One node, and the way in:
  chronik-server security init --dir secured --host broker.example --kafka 0.0.0.0:9093
  chronik-server start --config secured/node.toml &
  chronik-server cluster health --command-config secured/admin.properties

Three nodes on one machine:
  chronik-server security init --dir secured --node 1=localhost:9093,localhost:5001 \\
    --node 2=localhost:9094,localhost:5002 --node 3=localhost:9095,localhost:5003
  chronik-server start --config secured/node-1/node.toml &
  chronik-server start --config secured/node-2/node.toml &
  chronik-server start --config secured/node-3/node.toml &
  chronik-server cluster health --command-config secured/admin.properties

For nodes on machines of their own, add --data-dir DIR, and copy each folder node-N to its machine, and nothing else.
Kafka's tools take admin.properties as their --command-config. Whoever has ca.key can make a node: keep it where the
nodes are not.")]
    Init(InitArgs),
}

/// `security init`.
#[derive(Clone, Debug, Args)]
pub struct InitArgs {
    /// Where the files go. In a directory that an earlier run has made, more nodes are added to its cluster.
    #[arg(long, value_name = "DIR")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub dir: PathBuf,
    /// A node by its id, or with the addresses by which clients and other nodes reach it. May be repeated. Without it,
    /// node 1.
    #[arg(long, value_name = "ID[=KAFKA,RAFT]", value_parser = NodeName::parse)]
    pub node: Vec<NodeName>,
    /// The name or address by which a node without addresses is reached, localhost when left out. More of them, and
    /// those beside nodes with addresses, are further names for the certificates. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub host: Vec<String>,
    /// Where a node without addresses listens for clients.
    #[arg(long, value_name = "ADDR", value_parser = address, default_value = "localhost:9093")]
    pub kafka: Endpoint,
    /// Where it listens for other nodes; port 5000 and its id when left out.
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub raft: Option<Endpoint>,
    /// Where the nodes keep their data; without it, beside their files.
    #[arg(long, value_name = "DIR")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub data_dir: Option<PathBuf>,
}

fn address(text: &str) -> Result<Endpoint, String> {
    parse_endpoint(text).ok_or_else(|| "must be HOST:PORT, such as 0.0.0.0:9093".to_owned())
}

/// `user`.
#[derive(Clone, Debug, Args)]
pub struct UserArgs {
    /// Where, and for whom.
    #[command(flatten)]
    pub client: ClientArgs,
    /// What to do.
    #[command(subcommand)]
    pub command: UserCommand,
}

/// What to do with users.
#[derive(Clone, Debug, Subcommand)]
pub enum UserCommand {
    /// Make a user, who may do nothing until acl add allows it.
    #[command(after_help = "\
Examples:
  chronik-server user add alice
  chronik-server user add billing --generate --write-config billing.properties")]
    Add {
        /// The name, without User:.
        name: String,
        /// SCRAM-SHA-256 or SCRAM-SHA-512. May be repeated.
        #[arg(long, value_name = "NAME", value_parser = scram, default_value = "SCRAM-SHA-512")]
        mechanism: Vec<Mechanism>,
        /// Where the password comes from.
        #[command(flatten)]
        password: PasswordArgs,
    },
    /// Show all users and how they may log in.
    List,
    /// Give a user another password.
    #[command(after_help = "Example: chronik-server user passwd alice")]
    Passwd {
        /// The name, without User:.
        name: String,
        /// Only for this mechanism; without it, for all that the user has. May be repeated.
        #[arg(long, value_name = "NAME", value_parser = scram)]
        mechanism: Vec<Mechanism>,
        /// Where the password comes from.
        #[command(flatten)]
        password: PasswordArgs,
    },
    /// Delete a user. What acl add has allowed stays.
    #[command(after_help = "Example: chronik-server user delete alice")]
    Delete {
        /// The name, without User:.
        name: String,
        /// Only this way to log in; without it, all. May be repeated.
        #[arg(long, value_name = "NAME", value_parser = scram)]
        mechanism: Vec<Mechanism>,
    },
}

/// Where a password comes from. It never stands on the command line, which every user of the machine can read.
#[derive(Clone, Debug, Args)]
pub struct PasswordArgs {
    /// Take the password from the first line of this file, - for standard input; else it is asked for.
    #[arg(long, value_name = "FILE", conflicts_with = "generate")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub password_file: Option<PathBuf>,
    /// Make a password, and print it unless --write-config takes it.
    #[arg(long)]
    pub generate: bool,
    /// Write a new file by which this user gets in: for --command-config, and for Kafka's own tools and clients.
    #[arg(long, value_name = "FILE")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub write_config: Option<PathBuf>,
}

/// `acl`.
#[derive(Clone, Debug, Args)]
pub struct AclArgs {
    /// Where, and for whom.
    #[command(flatten)]
    pub client: ClientArgs,
    /// What to do.
    #[command(subcommand)]
    pub command: AclCommand,
}

/// What to do with access control lists.
#[derive(Clone, Debug, Subcommand)]
pub enum AclCommand {
    /// Allow or deny something. What is denied stays so, whatever else is allowed.
    #[command(after_help = "\
Examples:
  chronik-server acl add --allow-principal User:alice --producer --topic orders
  chronik-server acl add --allow-principal User:bob --consumer --topic orders --group billing
  chronik-server acl add --allow-principal User:carol --operation Read --topic orders- --prefixed
  chronik-server acl add --deny-principal 'User:*' --deny-host 10.0.0.7 --operation All --topic '*'")]
    #[command(group = ArgGroup::new("who").required(true).multiple(true)
        .args(["allow_principal", "deny_principal"]))]
    #[command(group = ArgGroup::new("what").required(true).multiple(true)
        .args(["operation", "producer", "consumer"]))]
    Add(RuleArgs),
    /// Show what is allowed and denied; with the name of a topic or the like, all that applies to it.
    #[command(after_help = "\
Examples:
  chronik-server acl list --principal User:alice
  chronik-server acl list --topic orders")]
    List {
        /// Only what names this principal. May be repeated.
        #[arg(long, value_name = "TYPE:NAME")]
        principal: Vec<String>,
        /// Only what applies to these.
        #[command(flatten)]
        resources: ResourceArgs,
    },
    /// Delete what acl add has made: the same words delete it again, fewer words delete more.
    #[command(after_help = "\
Examples:
  chronik-server acl delete --allow-principal User:alice --producer --topic orders
  chronik-server acl delete --principal User:alice")]
    Delete {
        /// All that names this principal, allowed and denied. May be repeated.
        #[arg(long, value_name = "TYPE:NAME", conflicts_with_all = ["allow_principal", "deny_principal"])]
        principal: Vec<String>,
        /// Which ones.
        #[command(flatten)]
        rule: RuleArgs,
    },
}

/// Who may do what, in the words of `kafka-acls.sh`.
#[derive(Clone, Debug, Default, Args)]
pub struct RuleArgs {
    /// Whom to allow it, such as User:alice; 'User:*' for everybody. May be repeated.
    #[arg(long, value_name = "TYPE:NAME")]
    pub allow_principal: Vec<String>,
    /// Whom to deny it. May be repeated.
    #[arg(long, value_name = "TYPE:NAME")]
    pub deny_principal: Vec<String>,
    /// Only from this address. May be repeated.
    #[arg(long, value_name = "IP", requires = "allow_principal")]
    pub allow_host: Vec<String>,
    /// Only from this address. May be repeated.
    #[arg(long, value_name = "IP", requires = "deny_principal")]
    pub deny_host: Vec<String>,
    /// Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs, ClusterAction, IdempotentWrite,
    /// CreateTokens, DescribeTokens, TwoPhaseCommit or All. May be repeated.
    #[arg(long, value_name = "NAME", value_parser = operation)]
    pub operation: Vec<Operation>,
    /// What a producer needs: Write, Describe and Create on the topic, Write and Describe on the transactional id.
    #[arg(long, conflicts_with = "operation", requires = "topic")]
    pub producer: bool,
    /// What a consumer needs: Read and Describe on the topic, Read on the group.
    #[arg(long, conflicts_with = "operation", requires_all = ["topic", "group"])]
    pub consumer: bool,
    /// On what.
    #[command(flatten)]
    pub resources: ResourceArgs,
}

/// What rules are about.
#[derive(Clone, Debug, Default, Args)]
pub struct ResourceArgs {
    /// A topic; '*' for all. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub topic: Vec<String>,
    /// A consumer group; '*' for all. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub group: Vec<String>,
    /// A transactional id; '*' for all. May be repeated.
    #[arg(long, value_name = "ID")]
    pub transactional_id: Vec<String>,
    /// The cluster itself.
    #[arg(long)]
    pub cluster: bool,
    /// A delegation token. May be repeated.
    #[arg(long, value_name = "ID")]
    pub delegation_token: Vec<String>,
    /// A user for whom tokens are made or described. May be repeated.
    #[arg(long, value_name = "TYPE:NAME")]
    pub user_principal: Vec<String>,
    /// All names that begin so.
    #[arg(long)]
    pub prefixed: bool,
}

fn scram(text: &str) -> Result<Mechanism, String> {
    let mechanism = Mechanism::from_name(&text.to_ascii_uppercase());
    let mechanism = mechanism.filter(|mechanism| mechanism.code().is_some());
    mechanism.ok_or_else(|| "passwords are kept for SCRAM-SHA-256 and SCRAM-SHA-512".to_owned())
}

fn operation(text: &str) -> Result<Operation, String> {
    Operation::parse(text).ok_or_else(|| {
        let names: Vec<&str> = Operation::EVERY.iter().map(|operation| operation.name()).collect();
        format!("there is no such operation; they are {}", names.join(", "))
    })
}
