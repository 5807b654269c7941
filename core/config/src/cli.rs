//! The flags of `start`, `cluster`, `store` and `log`.
//!
//! Every key of the node file is also a flag here and a `CHRONIK_*` variable; `server::resolve` merges the
//! three sources. Values remain strings until they are merged, so that all sources are validated by the same
//! code, with the same error messages.

use std::collections::BTreeMap;
use std::path::PathBuf;

use chronik_text::path::expand_home;
use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{Args, Subcommand};

/// Flags shared by all client commands: cluster address, credentials and output format.
#[derive(Clone, Debug, Args)]
pub struct ClientArgs {
    /// Comma-separated Kafka addresses of nodes; one running node is enough. Default: bootstrap.servers from
    /// --command-config, otherwise 127.0.0.1:9092.
    #[arg(short = 'b', long, visible_aliases = ["bootstrap-server", "bootstrap-servers"], global = true, value_name = "HOST:PORT")]
    pub bootstrap: Option<String>,
    /// Client properties file with the TLS and SASL settings, in the format of Kafka's tools. Default: the
    /// file named by CHRONIK_COMMAND_CONFIG.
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
    /// Connection and output flags.
    #[command(flatten)]
    pub client: ClientArgs,
    /// Seconds to wait for long-running operations. Operations already started continue after the timeout.
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 600)]
    pub timeout: u64,
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: ClusterCommand,
}

/// The subcommands of `cluster`.
#[derive(Clone, Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the nodes, their replica and leader counts, and the number of unhealthy partitions.
    Status,
    /// Check the cluster's health and list any problems. Exits with 0 if healthy, otherwise 1.
    Health,
    /// Move all replicas off a node and wait for completion. After that, no new partitions are assigned to
    /// the node.
    Drain {
        /// The node's id.
        node: i32,
        /// If no other node can take a replica, remove the replica, which lowers the partition's replication
        /// factor.
        #[arg(long)]
        shrink: bool,
    },
    /// Wait until a newly started node has joined the cluster, or allow a drained node to be
    /// assigned partitions again.
    Add {
        /// The node's id.
        node: i32,
        /// Rebalance replicas and leaders after adding the node.
        #[arg(long)]
        rebalance: bool,
    },
    /// Permanently remove a node that has no replicas.
    Remove {
        /// The node's id.
        node: i32,
    },
    /// Spread the replicas and leaders of every topic across the nodes and their shards.
    Rebalance {
        /// Only show what would be moved.
        #[arg(long)]
        dry_run: bool,
        /// What to even out: the numbers of partitions, or the measured load and the disk use.
        #[arg(long, value_name = "MEASURE", default_value = "count", value_parser = ["count", "load"])]
        by: String,
    },
    /// Show what the load balancer does, turn it on or off, or change its configs.
    Balancer {
        /// Set balancer.enable for the cluster.
        #[arg(value_parser = ["on", "off"])]
        state: Option<String>,
        /// Set a config of the balancer, such as balancer.dead.node.ms=900000. An empty value restores the default. May be repeated.
        #[arg(long, value_name = "NAME=VALUE")]
        config: Vec<String>,
    },
    /// Make a node the preferred leader of a partition, and transfer leadership to it.
    MoveLeader {
        /// The topic.
        topic: String,
        /// The partition number.
        partition: i32,
        /// The node's id.
        node: i32,
    },
    /// Turn one stopped node into a single-node cluster, using only that node's data. Use this after a
    /// majority of the nodes is lost.
    Recover(RecoverArgs),
    /// Fill a new, empty cluster with the topics, records, offsets and users that a lost cluster has left in
    /// the object store.
    Restore(RestoreArgs),
}

/// The flags with which a command reaches the object store. The other settings come from the cluster.
#[derive(Clone, Debug, Args)]
pub struct StoreAccessArgs {
    /// Source of the bucket's credentials: environment, instance (the role of the machine or pod), or a file
    /// with keys.
    #[arg(long, value_name = "SOURCE", env = "CHRONIK_STORE_CREDENTIALS", hide_env_values = true)]
    pub store_credentials: Option<String>,
    /// Address of the object store's service. Default: the address that the nodes use.
    #[arg(long, value_name = "URL", env = "CHRONIK_STORE_ENDPOINT", hide_env_values = true)]
    pub store_endpoint: Option<String>,
    /// Additional CA certificates (PEM, JKS or PKCS12) trusted to sign the object store's certificate.
    #[arg(long, value_name = "FILE", env = "CHRONIK_STORE_CA_FILE", hide_env_values = true)]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub store_ca_file: Option<PathBuf>,
}

/// The flags of `cluster restore`.
#[derive(Clone, Debug, Args)]
pub struct RestoreArgs {
    /// The store.url of the new cluster. If the store has several other clusters, append /CLUSTER_ID.
    #[arg(long, value_name = "URL")]
    pub from: String,
    /// Make the new cluster the owner of the old objects, so that its retention deletes them. Without this
    /// flag, nothing of the old cluster is changed.
    #[arg(long)]
    pub take_over: bool,
    /// Only show what would be restored.
    #[arg(long)]
    pub dry_run: bool,
    /// Access to the store.
    #[command(flatten)]
    pub store: StoreAccessArgs,
}

/// The flags of all `store` commands.
#[derive(Clone, Debug, Args)]
pub struct StoreArgs {
    /// Connection and output flags.
    #[command(flatten)]
    pub client: ClientArgs,
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: StoreCommand,
}

/// The subcommands of `store`.
#[derive(Clone, Debug, Subcommand)]
pub enum StoreCommand {
    /// Compare the object store with the cluster. Exits with 0 if every object that the cluster needs is
    /// there, otherwise with 1.
    Check(CheckArgs),
    /// Let a cluster upload and delete objects again after `cluster recover`. Run this only if the original
    /// cluster is gone.
    TakeOver,
}

/// The flags of `store check`.
#[derive(Clone, Debug, Args)]
pub struct CheckArgs {
    /// Check only these topics.
    #[arg(value_name = "TOPIC")]
    pub topics: Vec<String>,
    /// Download every object and verify its checksums.
    #[arg(long)]
    pub read: bool,
    /// Delete the objects that no partition lists or ever will. After a log repair or an unsafe recovery,
    /// they may hold the last copy of lost records.
    #[arg(long)]
    pub delete_orphans: bool,
    /// Access to the store.
    #[command(flatten)]
    pub store: StoreAccessArgs,
}

/// The flags of `cluster recover`.
#[derive(Clone, Debug, Args)]
pub struct RecoverArgs {
    /// Accept the loss of all records that were stored only on the other nodes.
    #[arg(long = "unsafe", required = true)]
    pub accept_unsafe: bool,
    /// The data directory of the surviving node. The node must be stopped.
    #[arg(long, value_name = "DIR")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub data_dir: PathBuf,
    /// Do not ask for a typed confirmation.
    #[arg(long)]
    pub yes: bool,
}

/// The subcommands of `log`.
#[derive(Clone, Debug, Subcommand)]
pub enum LogCommand {
    /// Print the contents of WAL segments or partition log segments.
    #[command(after_help = "Example: chronik-server log dump chronik-data/data/orders-0 --records")]
    Dump {
        /// A segment file, a partition directory, the WAL directory, or the whole data directory.
        #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
        path: PathBuf,
        /// Also print the records in each batch.
        #[arg(long)]
        records: bool,
    },
    /// Report corruption in the data of a stopped node. With --accept-loss, keep the valid data and discard
    /// the rest.
    ///
    /// Exits with 0 if there is no corruption or all of it was repaired, otherwise with 1.
    Repair(RepairArgs),
}

/// The flags of `log repair`.
#[derive(Clone, Debug, Args)]
pub struct RepairArgs {
    /// The node's data directory.
    #[arg(long, value_name = "DIR")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub data_dir: PathBuf,
    /// The node's id. Default: the id stored in the data directory.
    #[arg(long, value_name = "N")]
    pub node_id: Option<i32>,
    /// Permanently discard the corrupt data and everything after it, so that the partitions come back online.
    #[arg(long)]
    pub accept_loss: bool,
}

/// The flags of `start`. A flag overrides its environment variable, which overrides the node file.
#[derive(Clone, Debug, Default, Args)]
pub struct StartArgs {
    /// Node file (TOML).
    #[arg(long, value_name = "FILE")]
    #[arg(value_parser = PathBufValueParser::new().map(expand_home))]
    pub config: Option<PathBuf>,
    /// Id of this node, unique in its cluster.
    #[arg(long, value_name = "N")]
    pub node_id: Option<String>,
    /// Directory for all data.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Directory for the write-ahead log (WAL), for example on a dedicated disk. Default: the data directory.
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<String>,
    /// Address to listen on for Kafka clients.
    #[arg(long, value_name = "ADDR")]
    pub kafka: Option<String>,
    /// Address that clients use to reach the --kafka listener.
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Address to listen on for other nodes.
    #[arg(long, value_name = "ADDR")]
    pub raft: Option<String>,
    /// Address that other nodes use to reach this node.
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise_raft: Option<String>,
    /// Address of the admin endpoint (metrics, health).
    #[arg(long, value_name = "ADDR")]
    pub admin: Option<String>,
    /// Address of the web console, or `off`. Default: 127.0.0.1:9680 for a node without a node file, addresses or
    /// security settings; otherwise off.
    #[arg(long, value_name = "ADDR")]
    pub console: Option<String>,
    /// Make the web console reject all changes.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub console_read_only: Option<String>,
    /// Further host names by which browsers may address the web console, separated by commas.
    #[arg(long, value_name = "NAMES")]
    pub console_hosts: Option<String>,
    /// Let the web console listen on an address other than loopback without TLS and enforced ACLs.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub console_allow_insecure: Option<String>,
    /// Path under which a reverse proxy serves the web console, such as /kafka.
    #[arg(long, value_name = "PATH")]
    pub console_path: Option<String>,
    /// Address of the schema registry, such as 127.0.0.1:8081. Default: off.
    #[arg(long, value_name = "ADDR")]
    pub registry: Option<String>,
    /// Number of shards (threads that serve partitions). Default: one per core within the cgroup's CPU quota,
    /// but only 1 on two cores. With an existing data directory, the default is the number that the directory
    /// already has.
    #[arg(long, value_name = "N")]
    pub shards: Option<String>,
    /// Cores to run on, by number, such as 0-3,8. The shards are pinned if there is a core for each. Default:
    /// all cores that the process may use.
    #[arg(long, value_name = "LIST")]
    pub cores: Option<String>,
    /// Memory budget of the node, such as 4GiB. Default: the cgroup's memory limit, otherwise the machine's
    /// memory.
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<String>,
    /// Disk space to keep free, such as 1GiB. When free space falls to this level, produce requests are
    /// rejected, so that deletions still succeed.
    #[arg(long, value_name = "SIZE")]
    pub disk_reserve: Option<String>,
    /// Maximum disk space, such as 16GiB, for deleted segment files that are kept for reuse. 0 deletes them
    /// immediately.
    #[arg(long, value_name = "SIZE")]
    pub segment_pool: Option<String>,
    /// Object store for tiered storage: s3://BUCKET[/PREFIX], gs://…, az://…, or a directory that all nodes
    /// share.
    #[arg(long, value_name = "URL")]
    pub store_url: Option<String>,
    /// Address of the object store's service, if it is not the provider's own, such as https://minio:9000.
    #[arg(long, value_name = "URL")]
    pub store_endpoint: Option<String>,
    /// Region of the S3 bucket. Default: AWS_REGION from the credentials, otherwise us-east-1.
    #[arg(long, value_name = "REGION")]
    pub store_region: Option<String>,
    /// Source of the bucket's credentials: environment, instance (the role of the machine or pod), or a file
    /// with keys.
    #[arg(long, value_name = "SOURCE")]
    pub store_credentials: Option<String>,
    /// Additional CA certificates (PEM, JKS or PKCS12) trusted to sign the object store's certificate.
    #[arg(long, value_name = "FILE")]
    pub store_ca_file: Option<String>,
    /// Maximum time in milliseconds that records wait for their upload to the object store. Default: 600000.
    #[arg(long, value_name = "MS")]
    pub store_upload_interval_ms: Option<String>,
    /// I/O runtime of the shards: ring, epoll or glommio.
    #[arg(long, value_name = "RUNTIME")]
    pub runtime: Option<String>,
    /// Rack of this node.
    #[arg(long, value_name = "NAME")]
    pub rack: Option<String>,
    /// Replication factor of new topics that do not specify one. Default: the number of nodes, up to 3.
    #[arg(long, value_name = "N")]
    pub replication_factor: Option<String>,
    /// Number of replicas that must have a record on disk before an acks=all write is acknowledged.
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
    /// Format of the server log: text or json.
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<String>,
    /// This node's certificate chain: PEM with the node's own certificate first, or a JKS or PKCS12 key store.
    #[arg(long, value_name = "FILE")]
    pub tls_certificate: Option<String>,
    /// The certificate's private key: PEM, or the same key store. Its password is the broker config
    /// ssl.key.password or ssl.keystore.password.
    #[arg(long, value_name = "FILE")]
    pub tls_key: Option<String>,
    /// CA certificates (PEM, JKS or PKCS12) trusted to sign client and node certificates.
    #[arg(long, value_name = "FILE")]
    pub tls_trusted: Option<String>,
    /// Certificate revocation lists (PEM).
    #[arg(long, value_name = "FILE")]
    pub tls_revoked: Option<String>,
    /// Comma-separated files that each contain an additional certificate and its key. The node selects a
    /// certificate by the host name that the client requests (SNI).
    #[arg(long, value_name = "FILES")]
    pub tls_by_name: Option<String>,
    /// TLS mode of connections between nodes: plain (no TLS), accept (connect without TLS, accept both TLS
    /// and plaintext), dial (connect with TLS, accept both) or require (TLS only).
    #[arg(long, value_name = "MODE")]
    pub tls_links: Option<String>,
    /// Hosts from which new nodes may join over TLS. A leading `*` matches any prefix.
    #[arg(long, value_name = "HOSTS")]
    pub tls_joining: Option<String>,
    /// Serve the admin endpoint over HTTPS.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub tls_admin: Option<String>,
    /// Serve the web console over HTTPS.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub tls_console: Option<String>,
    /// Serve the schema registry over HTTPS.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub tls_registry: Option<String>,
    /// Enable ACLs, and make these users (separated by semicolons) super users, who may perform every
    /// operation.
    #[arg(long, value_name = "USERS")]
    pub super_users: Option<String>,
    /// Allow everyone to access topics, groups and other resources that have no ACL.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub allow_everyone_if_no_acl_found: Option<String>,
    /// Enable ACLs. If set to false, operations that the ACLs deny are logged but still allowed.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub enforce_acls: Option<String>,
    /// JSON Web Key Set (JWKS) with the keys that verify OAuth bearer tokens: an https URL or a file.
    #[arg(long, value_name = "URL")]
    pub oauth_jwks: Option<String>,
    /// Required issuer of OAuth bearer tokens.
    #[arg(long, value_name = "ISSUER")]
    pub oauth_issuer: Option<String>,
    /// Accepted audiences of OAuth bearer tokens, separated by commas.
    #[arg(long, value_name = "AUDIENCE")]
    pub oauth_audience: Option<String>,
    /// Token claim that contains the user name.
    #[arg(long, value_name = "CLAIM")]
    pub oauth_subject_claim: Option<String>,
    /// Allowed clock skew between the token issuer and this node, in seconds.
    #[arg(long, value_name = "SECONDS")]
    pub oauth_clock_skew_s: Option<String>,
    /// File with the initial users of a new cluster.
    #[arg(long, value_name = "FILE")]
    pub first_users: Option<String>,
    /// File with the secret that signs delegation tokens. Must be the same on every node.
    #[arg(long, value_name = "FILE")]
    pub token_secret: Option<String>,
    /// Allow remote clients to set passwords over listeners without TLS.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub set_users_without_tls: Option<String>,
    /// An additional Kafka listener. May be repeated.
    #[arg(long, value_name = "NAME=BIND[,ADVERTISE][,KEY=VALUE...]")]
    pub listener: Vec<String>,
    /// A node of the cluster. Repeat for every node, including this one.
    #[arg(long, value_name = "ID=KAFKA,RAFT")]
    pub peer: Vec<String>,
    /// A broker config under its Kafka name. May be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    pub kafka_config: Vec<String>,
}

/// The names of a single-valued setting: its key in the node file, its flag and its environment variable.
#[derive(Clone, Copy, Debug)]
pub struct SettingName {
    /// Key in the node file, with table names joined by dots.
    pub key: &'static str,
    /// Command-line flag.
    pub flag: &'static str,
    /// Environment variable.
    pub variable: &'static str,
}

macro_rules! settings {
    ($($key:literal $flag:literal $variable:literal $field:ident;)*) => {
        /// All single-valued settings.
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
    "cores" "--cores" "CHRONIK_CORES" cores;
    "memory" "--memory" "CHRONIK_MEMORY" memory;
    "disk_reserve" "--disk-reserve" "CHRONIK_DISK_RESERVE" disk_reserve;
    "segment_pool" "--segment-pool" "CHRONIK_SEGMENT_POOL" segment_pool;
    "runtime" "--runtime" "CHRONIK_RUNTIME" runtime;
    "log" "--log" "CHRONIK_LOG" log;
    "log_format" "--log-format" "CHRONIK_LOG_FORMAT" log_format;
    "bind.kafka" "--kafka" "CHRONIK_KAFKA" kafka;
    "bind.raft" "--raft" "CHRONIK_RAFT" raft;
    "bind.admin" "--admin" "CHRONIK_ADMIN" admin;
    "bind.console" "--console" "CHRONIK_CONSOLE" console;
    "console.read_only" "--console-read-only" "CHRONIK_CONSOLE_READ_ONLY" console_read_only;
    "console.hosts" "--console-hosts" "CHRONIK_CONSOLE_HOSTS" console_hosts;
    "console.allow_insecure" "--console-allow-insecure" "CHRONIK_CONSOLE_ALLOW_INSECURE" console_allow_insecure;
    "console.path" "--console-path" "CHRONIK_CONSOLE_PATH" console_path;
    "bind.registry" "--registry" "CHRONIK_REGISTRY" registry;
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
    "tls.console" "--tls-console" "CHRONIK_TLS_CONSOLE" tls_console;
    "tls.registry" "--tls-registry" "CHRONIK_TLS_REGISTRY" tls_registry;
    "authorization.super_users" "--super-users" "CHRONIK_SUPER_USERS" super_users;
    "authorization.allow_everyone_if_no_acl_found" "--allow-everyone-if-no-acl-found" "CHRONIK_ALLOW_EVERYONE_IF_NO_ACL_FOUND" allow_everyone_if_no_acl_found;
    "authorization.enforce" "--enforce-acls" "CHRONIK_ENFORCE_ACLS" enforce_acls;
    "oauth.jwks" "--oauth-jwks" "CHRONIK_OAUTH_JWKS" oauth_jwks;
    "oauth.issuer" "--oauth-issuer" "CHRONIK_OAUTH_ISSUER" oauth_issuer;
    "oauth.audience" "--oauth-audience" "CHRONIK_OAUTH_AUDIENCE" oauth_audience;
    "oauth.subject_claim" "--oauth-subject-claim" "CHRONIK_OAUTH_SUBJECT_CLAIM" oauth_subject_claim;
    "oauth.clock_skew_s" "--oauth-clock-skew-s" "CHRONIK_OAUTH_CLOCK_SKEW_S" oauth_clock_skew_s;
    "store.url" "--store-url" "CHRONIK_STORE_URL" store_url;
    "store.endpoint" "--store-endpoint" "CHRONIK_STORE_ENDPOINT" store_endpoint;
    "store.region" "--store-region" "CHRONIK_STORE_REGION" store_region;
    "store.credentials" "--store-credentials" "CHRONIK_STORE_CREDENTIALS" store_credentials;
    "store.ca_file" "--store-ca-file" "CHRONIK_STORE_CA_FILE" store_ca_file;
    "store.upload_interval_ms" "--store-upload-interval-ms" "CHRONIK_STORE_UPLOAD_INTERVAL_MS" store_upload_interval_ms;
    "users.first" "--first-users" "CHRONIK_FIRST_USERS" first_users;
    "users.token_secret" "--token-secret" "CHRONIK_TOKEN_SECRET" token_secret;
    "users.set_without_tls" "--set-users-without-tls" "CHRONIK_SET_USERS_WITHOUT_TLS" set_users_without_tls;
}

/// Variable that names the node file.
pub const CONFIG_VARIABLE: &str = "CHRONIK_CONFIG";
/// Variable that names the client properties file, like `--command-config`.
pub const COMMAND_CONFIG_VARIABLE: &str = "CHRONIK_COMMAND_CONFIG";
/// Variable with additional listeners, in the format of `--listener`, separated by semicolons.
pub const LISTENERS_VARIABLE: &str = "CHRONIK_LISTENERS";
/// Variable with the nodes of the cluster, in the format of `--peer`, separated by semicolons.
pub const PEERS_VARIABLE: &str = "CHRONIK_PEERS";
/// Variable with broker configs, in the format of `--kafka-config`, separated by semicolons.
pub const KAFKA_CONFIG_VARIABLE: &str = "CHRONIK_KAFKA_CONFIG";
