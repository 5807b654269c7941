//! The flags of `start`, `cluster` and `log`.
//!
//! Every key of the node file is also a flag here and a `CHRONIK_*` variable; `server::resolve` lays them
//! over one another. Values stay text until then, so that all three sources are checked by the same code,
//! with the same words.

use std::collections::BTreeMap;
use std::path::PathBuf;

use chronik_text::path::expand_home;
use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{Args, Subcommand};

/// Where a cluster is, how to get in, and for whom the answer is.
#[derive(Clone, Debug, Args)]
pub struct ClientArgs {
    /// Kafka addresses of nodes to ask, separated by commas; one that runs is enough. Without it,
    /// bootstrap.servers of --command-config, or else 127.0.0.1:9092.
    #[arg(short = 'b', long, visible_aliases = ["bootstrap-server", "bootstrap-servers"], global = true, value_name = "HOST:PORT")]
    pub bootstrap: Option<String>,
    /// How to get into a secured cluster: the properties file that Kafka's own tools take. Without it, the one
    /// that CHRONIK_COMMAND_CONFIG names.
    #[arg(long, global = true, value_name = "FILE")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub command_config: Option<PathBuf>,
    /// Print JSON instead of text.
    #[arg(long, global = true)]
    pub json: bool,
}

/// The flags of all `cluster` commands.
#[derive(Clone, Debug, Args)]
pub struct ClusterArgs {
    /// Where, and for whom.
    #[command(flatten)]
    pub client: ClientArgs,
    /// Seconds to wait for what takes time; what has been begun goes on when they are over.
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 600)]
    pub timeout: u64,
    /// What to do.
    #[command(subcommand)]
    pub command: ClusterCommand,
}

/// What to do with a cluster.
#[derive(Clone, Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the nodes, what they hold, and what is amiss with it.
    Status,
    /// Tell whether all is well, and what is not; ends with 0 or 1.
    Health,
    /// Move all replicas off a node and wait until they are gone. The node then gets no new partitions.
    Drain {
        /// The node's id.
        node: i32,
        /// Let partitions that find no other node go on with fewer replicas.
        #[arg(long)]
        shrink: bool,
    },
    /// Wait until a new node is a full member, or let a drained node get partitions again.
    Add {
        /// The node's id.
        node: i32,
        /// Then give it its share of replicas and leaders.
        #[arg(long)]
        rebalance: bool,
    },
    /// Take out for good a node that holds nothing any more.
    Remove {
        /// The node's id.
        node: i32,
    },
    /// Even out replicas and leaders over the nodes and their shards.
    Rebalance {
        /// Only show what would be moved.
        #[arg(long)]
        dry_run: bool,
    },
    /// Make a node the preferred leader of a partition, and its leader.
    MoveLeader {
        /// The topic.
        topic: String,
        /// The partition's number.
        partition: i32,
        /// The node's id.
        node: i32,
    },
    /// After the loss of a majority: let one stopped node go on alone with what it has.
    Recover(RecoverArgs),
}

/// The flags of `cluster recover`.
#[derive(Clone, Debug, Args)]
pub struct RecoverArgs {
    /// Yes, records that only the other nodes had are given up.
    #[arg(long = "unsafe", required = true)]
    pub accept_unsafe: bool,
    /// The data directory of the node that is to go on; the node must be stopped.
    #[arg(long, value_name = "DIR")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub data_dir: PathBuf,
    /// Do not ask for a typed confirmation.
    #[arg(long)]
    pub yes: bool,
}

/// What to do with a log.
#[derive(Clone, Debug, Subcommand)]
pub enum LogCommand {
    /// Print what segments hold, of the WAL and of partitions.
    #[command(after_help = "Example: chronik-server log dump chronik-data/data/orders-0 --records")]
    Dump {
        /// A segment, or a directory: of a partition, of the WAL, of all data.
        #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
        path: PathBuf,
        /// Print the records as well, not only the batches that they are in.
        #[arg(long)]
        records: bool,
    },
    /// Tell what is damaged in the data of a stopped node; with --accept-loss, keep what is sound and drop
    /// the rest.
    ///
    /// Ends with 0 when nothing is damaged or all was repaired, with 1 otherwise.
    Repair(RepairArgs),
}

/// The flags of `log repair`.
#[derive(Clone, Debug, Args)]
pub struct RepairArgs {
    /// The node's data directory.
    #[arg(long, value_name = "DIR")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub data_dir: PathBuf,
    /// Id of the node; without it, whichever node the directory belongs to.
    #[arg(long, value_name = "N")]
    pub node_id: Option<i32>,
    /// Drop for good what is damaged and all after it, so that the partitions are served again.
    #[arg(long)]
    pub accept_loss: bool,
}

/// The flags of `start`. Each wins over its variable, and that over the file.
#[derive(Clone, Debug, Default, Args)]
pub struct StartArgs {
    /// Node file (TOML).
    #[arg(long, value_name = "FILE")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub config: Option<PathBuf>,
    /// Id of this node, unique in its cluster.
    #[arg(long, value_name = "N")]
    pub node_id: Option<String>,
    /// Where all data goes.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Where the write-ahead log goes, if not there: a disk of its own.
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<String>,
    /// Address to listen on for Kafka clients.
    #[arg(long, value_name = "ADDR")]
    pub kafka: Option<String>,
    /// Address by which clients reach that listener.
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Address to listen on for other nodes.
    #[arg(long, value_name = "ADDR")]
    pub raft: Option<String>,
    /// Address by which other nodes reach this one.
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise_raft: Option<String>,
    /// Address of the admin endpoint (metrics, health).
    #[arg(long, value_name = "ADDR")]
    pub admin: Option<String>,
    /// Number of shards. Without it: one for each core, within the cgroup's CPU quota.
    #[arg(long, value_name = "N")]
    pub shards: Option<String>,
    /// Memory budget of the node, such as 4GiB. Without it: the cgroup's memory limit, else the machine's memory.
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<String>,
    /// Free disk space, such as 1GiB, at which produce requests are rejected so that deletions still succeed.
    #[arg(long, value_name = "SIZE")]
    pub disk_reserve: Option<String>,
    /// Most disk space, such as 16GiB, for deleted segment files that wait to be reused. 0 deletes them at once.
    #[arg(long, value_name = "SIZE")]
    pub segment_pool: Option<String>,
    /// What the shards run on: ring, epoll or glommio.
    #[arg(long, value_name = "RUNTIME")]
    pub runtime: Option<String>,
    /// Rack of this node.
    #[arg(long, value_name = "NAME")]
    pub rack: Option<String>,
    /// Default replication factor of new topics. Without it: the number of nodes, up to 3.
    #[arg(long, value_name = "N")]
    pub replication_factor: Option<String>,
    /// Replicas that must have a record on disk before acks=all is answered.
    #[arg(long, value_name = "N")]
    pub min_insync_replicas: Option<String>,
    /// Raft election timeout in milliseconds, from 300 to 3000. Raise it for clusters that span regions.
    #[arg(long, value_name = "MS")]
    pub election_timeout_ms: Option<String>,
    /// Raft heartbeat interval in milliseconds, from 20 to a quarter of the election timeout.
    #[arg(long, value_name = "MS")]
    pub heartbeat_interval_ms: Option<String>,
    /// Log levels, such as info or chronik_net=debug.
    #[arg(long, value_name = "LEVELS")]
    pub log: Option<String>,
    /// text or json.
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<String>,
    /// This node's certificate, PEM: its own first, then the intermediate ones.
    #[arg(long, value_name = "FILE")]
    pub tls_certificate: Option<String>,
    /// The certificate's private key, PEM, without a password.
    #[arg(long, value_name = "FILE")]
    pub tls_key: Option<String>,
    /// Who may sign the certificates of clients and nodes, PEM.
    #[arg(long, value_name = "FILE")]
    pub tls_trusted: Option<String>,
    /// Lists of revoked certificates, PEM.
    #[arg(long, value_name = "FILE")]
    pub tls_revoked: Option<String>,
    /// More certificates, each with its key, for clients that ask for their hosts; separated by commas.
    #[arg(long, value_name = "FILES")]
    pub tls_by_name: Option<String>,
    /// Links between nodes: plain, accept, dial or require.
    #[arg(long, value_name = "MODE")]
    pub tls_links: Option<String>,
    /// Hosts from which new nodes may join over secured links; `*` stands for any beginning.
    #[arg(long, value_name = "HOSTS")]
    pub tls_joining: Option<String>,
    /// Whether the admin endpoint speaks HTTPS.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub tls_admin: Option<String>,
    /// Use access control lists, and let these users do everything; separated by semicolons.
    #[arg(long, value_name = "USERS")]
    pub super_users: Option<String>,
    /// Whether topics, groups and the like that no access control list names are open to all.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub allow_everyone_if_no_acl_found: Option<String>,
    /// Use access control lists; with false, only log what they would refuse.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub enforce_acls: Option<String>,
    /// Keys that bearers' tokens are signed with: an https URL, or a file.
    #[arg(long, value_name = "URL")]
    pub oauth_jwks: Option<String>,
    /// Who must have issued the tokens.
    #[arg(long, value_name = "ISSUER")]
    pub oauth_issuer: Option<String>,
    /// Whom the tokens must be for; several separated by commas.
    #[arg(long, value_name = "AUDIENCE")]
    pub oauth_audience: Option<String>,
    /// The claim of a token that has the user's name.
    #[arg(long, value_name = "CLAIM")]
    pub oauth_subject_claim: Option<String>,
    /// Seconds by which the clocks of issuer and node may differ.
    #[arg(long, value_name = "SECONDS")]
    pub oauth_clock_skew_s: Option<String>,
    /// Users that a new cluster begins with.
    #[arg(long, value_name = "FILE")]
    pub first_users: Option<String>,
    /// The secret that delegation tokens are made with, the same on every node.
    #[arg(long, value_name = "FILE")]
    pub token_secret: Option<String>,
    /// Take new passwords from other machines over listeners without TLS.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub set_users_without_tls: Option<String>,
    /// One more Kafka listener. May be repeated.
    #[arg(long, value_name = "NAME=BIND[,ADVERTISE][,KEY=VALUE...]")]
    pub listener: Vec<String>,
    /// One node of the cluster. May be repeated; this node included.
    #[arg(long, value_name = "ID=KAFKA,RAFT")]
    pub peer: Vec<String>,
    /// A broker config by Kafka's own name. May be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    pub kafka_config: Vec<String>,
}

/// A setting that has one value: its key in the node file, its flag, its variable.
#[derive(Clone, Copy, Debug)]
pub struct SettingName {
    /// In the node file, tables joined by dots.
    pub key: &'static str,
    /// On the command line.
    pub flag: &'static str,
    /// In the environment.
    pub variable: &'static str,
}

macro_rules! settings {
    ($($key:literal $flag:literal $variable:literal $field:ident;)*) => {
        /// Every setting that has one value.
        pub const SETTINGS: &[SettingName] =
            &[$(SettingName { key: $key, flag: $flag, variable: $variable }),*];

        impl StartArgs {
            /// The flags that were given, by key.
            #[must_use]
            pub fn given(&self) -> BTreeMap<&'static str, &str> {
                let mut given = BTreeMap::new();
                $(if let Some(value) = &self.$field { given.insert($key, value.as_str()); })*
                given
            }
        }
    };
}

settings! {
    "node_id" "--node-id" "CHRONIK_NODE_ID" node_id;
    "data_dir" "--data-dir" "CHRONIK_DATA_DIR" data_dir;
    "wal_dir" "--wal-dir" "CHRONIK_WAL_DIR" wal_dir;
    "replication_factor" "--replication-factor" "CHRONIK_REPLICATION_FACTOR" replication_factor;
    "min_insync_replicas" "--min-insync-replicas" "CHRONIK_MIN_INSYNC_REPLICAS" min_insync_replicas;
    "election_timeout_ms" "--election-timeout-ms" "CHRONIK_ELECTION_TIMEOUT_MS" election_timeout_ms;
    "heartbeat_interval_ms" "--heartbeat-interval-ms" "CHRONIK_HEARTBEAT_INTERVAL_MS" heartbeat_interval_ms;
    "rack" "--rack" "CHRONIK_RACK" rack;
    "shards" "--shards" "CHRONIK_SHARDS" shards;
    "memory" "--memory" "CHRONIK_MEMORY" memory;
    "disk_reserve" "--disk-reserve" "CHRONIK_DISK_RESERVE" disk_reserve;
    "segment_pool" "--segment-pool" "CHRONIK_SEGMENT_POOL" segment_pool;
    "runtime" "--runtime" "CHRONIK_RUNTIME" runtime;
    "log" "--log" "CHRONIK_LOG" log;
    "log_format" "--log-format" "CHRONIK_LOG_FORMAT" log_format;
    "bind.kafka" "--kafka" "CHRONIK_KAFKA" kafka;
    "bind.raft" "--raft" "CHRONIK_RAFT" raft;
    "bind.admin" "--admin" "CHRONIK_ADMIN" admin;
    "advertise.kafka" "--advertise" "CHRONIK_ADVERTISE" advertise;
    "advertise.raft" "--advertise-raft" "CHRONIK_ADVERTISE_RAFT" advertise_raft;
    "tls.certificate" "--tls-certificate" "CHRONIK_TLS_CERTIFICATE" tls_certificate;
    "tls.key" "--tls-key" "CHRONIK_TLS_KEY" tls_key;
    "tls.trusted" "--tls-trusted" "CHRONIK_TLS_TRUSTED" tls_trusted;
    "tls.revoked" "--tls-revoked" "CHRONIK_TLS_REVOKED" tls_revoked;
    "tls.by_name" "--tls-by-name" "CHRONIK_TLS_BY_NAME" tls_by_name;
    "tls.links" "--tls-links" "CHRONIK_TLS_LINKS" tls_links;
    "tls.joining" "--tls-joining" "CHRONIK_TLS_JOINING" tls_joining;
    "tls.admin" "--tls-admin" "CHRONIK_TLS_ADMIN" tls_admin;
    "authorization.super_users" "--super-users" "CHRONIK_SUPER_USERS" super_users;
    "authorization.allow_everyone_if_no_acl_found" "--allow-everyone-if-no-acl-found" "CHRONIK_ALLOW_EVERYONE_IF_NO_ACL_FOUND" allow_everyone_if_no_acl_found;
    "authorization.enforce" "--enforce-acls" "CHRONIK_ENFORCE_ACLS" enforce_acls;
    "oauth.jwks" "--oauth-jwks" "CHRONIK_OAUTH_JWKS" oauth_jwks;
    "oauth.issuer" "--oauth-issuer" "CHRONIK_OAUTH_ISSUER" oauth_issuer;
    "oauth.audience" "--oauth-audience" "CHRONIK_OAUTH_AUDIENCE" oauth_audience;
    "oauth.subject_claim" "--oauth-subject-claim" "CHRONIK_OAUTH_SUBJECT_CLAIM" oauth_subject_claim;
    "oauth.clock_skew_s" "--oauth-clock-skew-s" "CHRONIK_OAUTH_CLOCK_SKEW_S" oauth_clock_skew_s;
    "users.first" "--first-users" "CHRONIK_FIRST_USERS" first_users;
    "users.token_secret" "--token-secret" "CHRONIK_TOKEN_SECRET" token_secret;
    "users.set_without_tls" "--set-users-without-tls" "CHRONIK_SET_USERS_WITHOUT_TLS" set_users_without_tls;
}

/// Variable that names the node file.
pub const CONFIG_VARIABLE: &str = "CHRONIK_CONFIG";
/// Variable that names the properties file of commands, as `--command-config`.
pub const COMMAND_CONFIG_VARIABLE: &str = "CHRONIK_COMMAND_CONFIG";
/// Variable with more listeners, as `--listener`, separated by semicolons.
pub const LISTENERS_VARIABLE: &str = "CHRONIK_LISTENERS";
/// Variable with the nodes of the cluster, as `--peer`, separated by semicolons.
pub const PEERS_VARIABLE: &str = "CHRONIK_PEERS";
/// Variable with broker configs, as `--kafka-config`, separated by semicolons.
pub const KAFKA_CONFIG_VARIABLE: &str = "CHRONIK_KAFKA_CONFIG";
