//! An external schema registry stores its schemas in a topic. They must survive kill -9 of both the registry and the
//! broker, and a move to another cluster, with the same ids.

use std::path::PathBuf;
use std::time::Duration;

use chronik_tests::broker::Broker;
use chronik_tests::process::{Process, free_port, poll_until};
use chronik_tests::program::JVM_QUICK_START;
use chronik_tests::toolchain::{self, Toolchain};
use chronik_tests::wire::Connection;
use chronik_tests::{lock, paths, records};
use serde_json::Value;

use super::{Api, schema};

/// Time limit for a JVM to start a web server on two busy cores.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const QUICK_START: [&str; 2] = ["-Xmx384m", JVM_QUICK_START];

/// The topic in which the registry stores every change.
const JOURNAL: &str = "kafkasql-journal";

/// Log lines that show that the registry is ready: its web server is up, and it has replayed its journal.
/// They may appear in either order, and the registry already accepts requests after only one of them.
const READY_LINES: [&str; 2] = ["Listening on:", "KafkaSQL storage bootstrapped"];

/// A registry, used through the API that serializers from all vendors support.
pub(super) struct Apicurio {
    pub(super) process: Process,
    pub(super) api: Api,
    log: PathBuf,
}

impl Apicurio {
    /// Starts the registry and waits until it is ready, without sending it a request. `log` must be a new file.
    pub(super) fn start(broker: &Broker, log: PathBuf, jvm_options: &[&str]) -> Self {
        let port = free_port();
        let mut command = toolchain::registry();
        command.args(jvm_options).args(["-jar", "quarkus-run.jar"]);
        command.env("APICURIO_STORAGE_KIND", "kafkasql");
        command.env("APICURIO_KAFKASQL_BOOTSTRAP_SERVERS", broker.address());
        command.env("QUARKUS_HTTP_HOST", "127.0.0.1").env("QUARKUS_HTTP_PORT", port.to_string());
        command.env("QUARKUS_MANAGEMENT_HOST", "127.0.0.1");
        command.env("QUARKUS_MANAGEMENT_PORT", free_port().to_string());
        let process = Process::start("registry", &mut command, &log).expect("java starts");
        let registry =
            Self { process, api: Api::new(&format!("http://127.0.0.1:{port}/apis/ccompat/v7")), log };
        let is_ready = poll_until(START_TIMEOUT, || {
            let log = registry.log();
            READY_LINES.iter().all(|line| log.contains(line))
        });
        assert!(is_ready, "the registry is not ready:\n{}", registry.log());
        registry
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).expect("the log can be read")).into_owned()
    }
}

fn journal(broker: &Broker) -> Vec<records::ReadRecord> {
    records::read_all(&mut Connection::open(&broker.address()), JOURNAL, 0).expect("the journal can be read")
}

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn schemas_survive_registry_and_broker_kills() {
    if !Toolchain::Registry.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let mut broker = Broker::start("schema-registry");
    let directory = paths::scratch("schema-registry-files");
    let registry = Apicurio::start(&broker, directory.path().join("first.log"), &QUICK_START);
    let first = registry.api.register("orders-value", &schema("count"));
    let other = registry.api.register("prices-value", &schema("price"));
    assert_ne!(first, other);
    drop(registry);
    let before = journal(&broker);
    assert!(before.len() >= 2, "the journal has a record for each schema: {before:?}");
    broker.kill();
    broker.restart();
    // The journal may have one more write at its end, which was in flight when the registry was killed.
    assert!(journal(&broker).starts_with(&before), "the broker has kept the journal");

    let mirror = crate::mirror_topics::start_mirror("schema-mirror", &broker.address(), Default::default());
    for command in ["start old --topic .*", "promote --all"] {
        crate::mirror_topics::run_mirror_ok(&mirror.address(), command);
    }
    let registry = Apicurio::start(&mirror, directory.path().join("second.log"), &QUICK_START);
    for (id, field) in [(&first, "count"), (&other, "price")] {
        let found = registry.api.get(&format!("/schemas/ids/{id}"));
        let text = found["schema"].as_str().expect("the schema is a string");
        assert_eq!(serde_json::from_str::<Value>(text).expect("the schema is JSON"), schema(field));
    }
    assert_eq!(
        registry.api.register("orders-value", &schema("count")),
        first,
        "a known schema must keep its id"
    );
}
