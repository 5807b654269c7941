//! The command lines of `security`, `user` and `acl`.

use std::path::PathBuf;

use chronik_core_config::cli::ClientArgs;
use chronik_core_config::endpoint::Endpoint;
use chronik_core_config::server::parse_endpoint;
use chronik_security::acl::Operation;
use chronik_security::sasl::Mechanism;
use chronik_text::path::expand_home;
use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{ArgGroup, Args, Subcommand};

use super::init::nodes::NodeName;

/// `security`.
#[derive(Clone, Debug, Subcommand)]
pub enum SecurityCommand {
    /// Generate the files for a secured cluster: certificates, an administrator, and a node file for each
    /// node.
    ///
    /// Clients, other nodes and the admin endpoint use TLS only, clients authenticate with SCRAM-SHA-512, and
    /// ACLs are enabled. Existing files are never overwritten.
    #[command(after_help = "\
One node, and a client that connects to it:
  chronik-server security init --dir secured --host broker.example --kafka 0.0.0.0:9093
  chronik-server start --config secured/node.toml &
  chronik-server cluster health --wait --command-config secured/admin.properties

Three nodes on one machine:
  chronik-server security init --dir secured --node 1=localhost:9093,localhost:5001 \\
    --node 2=localhost:9094,localhost:5002 --node 3=localhost:9095,localhost:5003
  chronik-server start --config secured/node-1/node.toml &
  chronik-server start --config secured/node-2/node.toml &
  chronik-server start --config secured/node-3/node.toml &
  chronik-server cluster health --wait --command-config secured/admin.properties

For nodes on separate machines, add --data-dir DIR, and copy only the folder node-N to each machine.
Kafka's tools accept admin.properties as their --command-config. Anyone who has ca.key can issue a node
certificate, so do not store it on the nodes.")]
    Init(InitArgs),
}

/// `security init`.
#[derive(Clone, Debug, Args)]
pub struct InitArgs {
    /// Output directory. If it contains the files of a cluster from an earlier run, the nodes are added to
    /// that cluster.
    #[arg(long, value_name = "DIR")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub dir: PathBuf,
    /// A node to generate files for: either its id alone, or its id with its Kafka address (for clients) and
    /// Raft address (for other nodes). May be repeated. Default: node 1.
    #[arg(long, value_name = "ID[=KAFKA,RAFT]", value_parser = NodeName::parse)]
    pub node: Vec<NodeName>,
    /// Host name or address of a node whose --node flag has no addresses. Default: localhost. Every --host is
    /// also added to the certificates of all nodes. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub host: Vec<String>,
    /// Address to listen on for clients. Applies to a node whose --node flag has no addresses.
    #[arg(long, value_name = "ADDR", value_parser = address, default_value = "localhost:9093")]
    pub kafka: Endpoint,
    /// Address to listen on for other nodes. Applies to a node whose --node flag has no addresses. Default
    /// port: 5000 plus the node id.
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub raft: Option<Endpoint>,
    /// Serve the schema registry on this port, over HTTPS. Further nodes on one host use the next ports. Default with
    /// the flag alone: 8081.
    #[arg(long, value_name = "PORT", num_args = 0..=1, default_missing_value = "8081")]
    pub registry: Option<u16>,
    /// Data directory of the nodes. Default: next to each node file.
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
    /// Connection and output flags.
    #[command(flatten)]
    pub client: ClientArgs,
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: UserCommand,
}

/// The subcommands of `user`.
#[derive(Clone, Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user. The user has no permissions until `acl add` grants them.
    #[command(after_help = "\
Examples:
  chronik-server user add alice
  chronik-server user add billing --generate --write-config billing.properties")]
    Add {
        /// The user name, without the User: prefix.
        name: String,
        /// SCRAM-SHA-256 or SCRAM-SHA-512. May be repeated.
        #[arg(long, value_name = "NAME", value_parser = parse_scram_mechanism, default_value = "SCRAM-SHA-512")]
        mechanism: Vec<Mechanism>,
        /// The source of the password.
        #[command(flatten)]
        password: PasswordArgs,
    },
    /// List all users and their SASL mechanisms.
    List,
    /// Change a user's password.
    #[command(after_help = "Example: chronik-server user passwd alice")]
    Passwd {
        /// The user name, without the User: prefix.
        name: String,
        /// Change only the password for this mechanism. May be repeated. Default: all of the user's
        /// mechanisms.
        #[arg(long, value_name = "NAME", value_parser = parse_scram_mechanism)]
        mechanism: Vec<Mechanism>,
        /// The source of the password.
        #[command(flatten)]
        password: PasswordArgs,
    },
    /// Delete a user. The user's ACLs are kept.
    #[command(after_help = "Example: chronik-server user delete alice")]
    Delete {
        /// The user name, without the User: prefix.
        name: String,
        /// Delete only the password for this mechanism. May be repeated. Default: all mechanisms.
        #[arg(long, value_name = "NAME", value_parser = parse_scram_mechanism)]
        mechanism: Vec<Mechanism>,
    },
}

/// The source of a password. A password is never given on the command line, which every user of the machine
/// can read.
#[derive(Clone, Debug, Args)]
pub struct PasswordArgs {
    /// Read the password from the first line of this file (- for standard input). Default: prompt for it.
    #[arg(long, value_name = "FILE", conflicts_with = "generate")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub password_file: Option<PathBuf>,
    /// Generate a password. It is printed, unless --write-config is given.
    #[arg(long)]
    pub generate: bool,
    /// Write a new client properties file for this user. The file works with --command-config, and with
    /// Kafka's tools and clients.
    #[arg(long, value_name = "FILE")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub write_config: Option<PathBuf>,
}

/// `acl`.
#[derive(Clone, Debug, Args)]
pub struct AclArgs {
    /// Connection and output flags.
    #[command(flatten)]
    pub client: ClientArgs,
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: AclCommand,
}

/// The subcommands of `acl`.
#[derive(Clone, Debug, Subcommand)]
pub enum AclCommand {
    /// Add ACLs that allow or deny operations. Deny takes precedence over allow.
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
    /// List ACLs. With a resource, such as --topic, list all ACLs that apply to it.
    #[command(after_help = "\
Examples:
  chronik-server acl list --principal User:alice
  chronik-server acl list --topic orders")]
    List {
        /// List only the ACLs of this principal. May be repeated.
        #[arg(long, value_name = "TYPE:NAME")]
        principal: Vec<String>,
        /// List only the ACLs that apply to these resources.
        #[command(flatten)]
        resources: ResourceArgs,
    },
    /// Delete ACLs. To undo an `acl add`, pass the same flags. Each flag is a filter, so omitting a flag
    /// matches more ACLs.
    #[command(after_help = "\
Examples:
  chronik-server acl delete --allow-principal User:alice --producer --topic orders
  chronik-server acl delete --principal User:alice")]
    Delete {
        /// Delete both the allow and the deny ACLs of this principal. May be repeated.
        #[arg(long, value_name = "TYPE:NAME", conflicts_with_all = ["allow_principal", "deny_principal"])]
        principal: Vec<String>,
        /// The ACLs to delete.
        #[command(flatten)]
        rule: RuleArgs,
    },
}

/// The flags that describe ACLs, as in `kafka-acls.sh`.
#[derive(Clone, Debug, Default, Args)]
pub struct RuleArgs {
    /// Principal to allow, such as User:alice, or 'User:*' for everyone. May be repeated.
    #[arg(long, value_name = "TYPE:NAME")]
    pub allow_principal: Vec<String>,
    /// Principal to deny. May be repeated.
    #[arg(long, value_name = "TYPE:NAME")]
    pub deny_principal: Vec<String>,
    /// Allow only from this client address. May be repeated.
    #[arg(long, value_name = "IP", requires = "allow_principal")]
    pub allow_host: Vec<String>,
    /// Deny only from this client address. May be repeated.
    #[arg(long, value_name = "IP", requires = "deny_principal")]
    pub deny_host: Vec<String>,
    /// An operation: Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs,
    /// ClusterAction, IdempotentWrite, CreateTokens, DescribeTokens, TwoPhaseCommit or All. May be repeated.
    #[arg(long, value_name = "NAME", value_parser = operation)]
    pub operation: Vec<Operation>,
    /// The operations that a producer needs: Write, Describe and Create on the topic, Write and Describe on
    /// the transactional id.
    #[arg(long, conflicts_with = "operation", requires = "topic")]
    pub producer: bool,
    /// The operations that a consumer needs: Read and Describe on the topic, Read on the group.
    #[arg(long, conflicts_with = "operation", requires_all = ["topic", "group"])]
    pub consumer: bool,
    /// The resources that the ACLs apply to.
    #[command(flatten)]
    pub resources: ResourceArgs,
}

/// The flags that select resources.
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
    /// A user for whom delegation tokens are created or described. May be repeated.
    #[arg(long, value_name = "TYPE:NAME")]
    pub user_principal: Vec<String>,
    /// Treat the resource names as prefixes.
    #[arg(long)]
    pub prefixed: bool,
}

fn parse_scram_mechanism(text: &str) -> Result<Mechanism, String> {
    let mechanism = Mechanism::from_name(&text.to_ascii_uppercase());
    let mechanism = mechanism.filter(|mechanism| mechanism.code().is_some());
    mechanism.ok_or_else(|| "must be SCRAM-SHA-256 or SCRAM-SHA-512".to_owned())
}

fn operation(text: &str) -> Result<Operation, String> {
    Operation::parse(text).ok_or_else(|| {
        let names: Vec<&str> = Operation::EVERY.iter().map(|operation| operation.name()).collect();
        format!("there is no such operation; the operations are {}", names.join(", "))
    })
}
