//! Security settings for chronik and Kafka, and the loads that are measured with those settings. A secured
//! node has either an additional TLS listener or ACLs.
//!
//! The certificates come from `chronik-server security init`, and both brokers use the same TLS version and
//! cipher suite. The loads use chronik-bench's native client, because the librdkafka in chronik-bench is
//! built without TLS.

use std::path::PathBuf;
use std::process::Command;

use chronik_security::acl::{Operation, PatternType, Permission, ResourceType};
use serde_json::Value;
use tempfile::TempDir;

use super::loads::{Load, Reader, Targets, load};
use super::one::number_at;
use crate::broker::server_binary;
use crate::process::free_port;
use crate::program::run;
use crate::wire::Connection;
use crate::{acls, paths};

/// The cipher suite that most clients with AES hardware prefer.
const CIPHER: &str = "TLS_AES_128_GCM_SHA256";
const VERSION: &str = "TLSv1.3";

const ACL_COUNT: usize = 1_000;
/// Number of ACLs per CreateAcls request.
const ACLS_PER_REQUEST: usize = 100;

/// The security settings of the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Security {
    /// No security.
    None,
    /// TLS without client certificates.
    Tls,
    /// No TLS or authentication, but authorization with 1,000 ACLs.
    Acls,
}

const READERS: &[Reader] = &[Reader {
    metric_names: ["consume throughput", "broker CPU per GB consumed"],
    arguments: "-c 2 --client native",
    targets: Some((1.1, 0.4)),
}];

const LARGE_TARGETS: Targets = Targets { rate: Some(1.1), cpu: 0.4, p99: None };

/// The loads over TLS.
pub const TLS: &[Load] = &[
    load(
        "1 KiB records, batches of 64 KiB, 6 partitions, TLS 1.3 with AES-128-GCM",
        "tls-large",
        "--client native -c 4000 -s 1024 --linger-ms 5 --batch-size 65536",
        6,
        (0.0, 0.0, 0.0),
    )
    .with_paired_targets(LARGE_TARGETS, LARGE_TARGETS)
    .with_readers(READERS),
    load(
        "new TLS connections with full handshakes, one request per connection",
        "tls-full",
        "-m handshakes -c 32",
        1,
        (3.0, 0.6, 1.0),
    )
    .counting_connections(),
    load(
        "new TLS connections with resumed sessions, one request per connection",
        "tls-resumed",
        "-m handshakes --resume-sessions -c 32",
        1,
        (3.0, 0.6, 1.0),
    )
    .counting_connections(),
];

const SMALL_MESSAGE_ARGUMENTS: &str = "--client native --clients 4 -c 200 -s 256";

/// The baseline load without ACLs.
pub const WITHOUT_ACLS: &[Load] = &[load(
    "256 B messages, 200 in flight, plaintext, no ACLs",
    "rules-none",
    SMALL_MESSAGE_ARGUMENTS,
    6,
    (1.1, 0.6, 1.0),
)];

/// The load with ACLs.
pub const WITH_ACLS: &[Load] = &[load(
    "256 B messages, 200 in flight, plaintext, 1,000 ACLs",
    "rules-many",
    SMALL_MESSAGE_ARGUMENTS,
    6,
    (1.1, 0.6, 1.0),
)];

impl Security {
    /// Returns the broker configs for both sides, under their Kafka names.
    #[must_use]
    pub fn configs(self) -> Vec<(&'static str, String)> {
        let configs: &[(&str, &str)] = match self {
            Self::None => &[],
            Self::Tls => &[("ssl.enabled.protocols", VERSION), ("ssl.cipher.suites", CIPHER)],
            // Anyone may create topics until topic ACLs exist. The cluster and the groups get no ACLs, so
            // they stay accessible to everyone.
            Self::Acls => &[
                ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
                ("allow.everyone.if.no.acl.found", "true"),
            ],
        };
        configs.iter().map(|(name, value)| (*name, (*value).to_string())).collect()
    }
}

/// The port and certificates for a TLS listener.
#[derive(Debug)]
pub struct TlsListener {
    directory: TempDir,
    port: u16,
}

impl TlsListener {
    /// Creates the certificates.
    #[must_use]
    pub fn prepare() -> Self {
        let listener = Self { directory: paths::scratch("compare-tls"), port: free_port() };
        let mut command = Command::new(server_binary());
        command.args(["security", "init", "--dir"]).arg(listener.directory.path().join("secured"));
        run("chronik-server security init", &mut command);
        let read_file =
            |name| std::fs::read_to_string(listener.file(name)).expect("security init has created the file");
        // Kafka needs the key and the certificate in one file.
        let keystore_pem = read_file("node.key") + &read_file("node.pem");
        std::fs::write(listener.file("store.pem"), keystore_pem).expect("the store can be written");
        listener
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join("secured").join(name)
    }

    fn path(&self, name: &str) -> String {
        self.file(name).display().to_string()
    }

    /// Returns the chronik-server arguments that enable this listener.
    #[must_use]
    pub fn chronik_arguments(&self) -> Vec<String> {
        let listener = format!("TLS=127.0.0.1:{},security_protocol=SSL", self.port);
        let files = [("--tls-certificate", "node.pem"), ("--tls-key", "node.key")];
        let files = files.into_iter().flat_map(|(flag, name)| [flag.to_string(), self.path(name)]);
        ["--listener".to_string(), listener].into_iter().chain(files).collect()
    }

    /// Returns the Apache Kafka broker configs that enable this listener.
    #[must_use]
    pub fn kafka_configs(&self) -> Vec<(&'static str, String)> {
        let (plain, tls) = ("PLAINTEXT://127.0.0.1:{port}", format!("TLS://127.0.0.1:{}", self.port));
        vec![
            ("listeners", format!("{plain},CONTROLLER://127.0.0.1:{{controller}},{tls}")),
            ("advertised.listeners", format!("{plain},{tls}")),
            (
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,TLS:SSL".to_string(),
            ),
            ("ssl.keystore.type", "PEM".to_string()),
            ("ssl.keystore.location", self.path("store.pem")),
        ]
    }

    /// Returns the settings of `FixedRate.java` for connecting to this listener.
    pub(super) fn java_settings(&self) -> Vec<String> {
        vec![format!("bootstrap=127.0.0.1:{}", self.port), format!("ca={}", self.path("ca.pem"))]
    }

    /// Returns the chronik-bench arguments for connecting to this listener.
    #[must_use]
    pub fn bench_arguments(&self) -> Vec<String> {
        let ca_config = format!("ssl.ca.location={}", self.path("ca.pem"));
        let address = format!("127.0.0.1:{}", self.port);
        ["-b", &address, "--client", "native", "-X", "security.protocol=SSL", "-X", &ca_config]
            .map(str::to_string)
            .to_vec()
    }
}

/// Asserts that a run used the TLS version and cipher suite that the table states.
pub(super) fn assert_tls_parameters(report: &Value) {
    let used = (report.pointer("/tls/version"), report.pointer("/tls/cipher"));
    assert_eq!(used, (Some(&VERSION.into()), Some(&CIPHER.into())));
    assert!(number_at(report, "/messages") > 0.0, "{report}");
}

/// Creates the ACLs. One ACL allows the load's requests. The rest are for other users and topics, and half of
/// those use prefixed resource patterns.
pub(super) fn create_acls(connection: &mut Connection) {
    let binding = |name: &str, user: &str, operation| {
        acls::binding(ResourceType::Topic, name, user, operation, Permission::Allow)
    };
    let other_users_acls = (1..ACL_COUNT).map(|number| {
        let pattern = if number % 2 == 0 { PatternType::Literal } else { PatternType::Prefixed };
        binding(&format!("orders-{number}"), &format!("clerk-{number}"), Operation::Read)
            .with_resource_pattern_type(pattern.code())
    });
    let bindings: Vec<_> =
        std::iter::once(binding("*", "ANONYMOUS", Operation::All)).chain(other_users_acls).collect();
    bindings
        .chunks(ACLS_PER_REQUEST)
        .for_each(|chunk| acls::create(connection, chunk).expect("the ACLs are created"));
}
