//! A schema registry stores its schemas in a topic. They must survive kill -9 of both the registry and the
//! broker, and a move to another cluster, with the same ids.

use std::path::PathBuf;
use std::time::Duration;

use chronik_tests::broker::Broker;
use chronik_tests::process::{Process, free_port, poll_until};
use chronik_tests::toolchain::{self, Toolchain};
use chronik_tests::wire::Connection;
use chronik_tests::{lock, paths, records};
use serde_json::Value;

/// Time limit for a JVM to start a web server on two busy cores.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The topic in which the registry stores every change.
const JOURNAL: &str = "kafkasql-journal";

/// Log lines that show that the registry is ready: its web server is up, and it has replayed its journal.
/// They may appear in either order, and the registry already accepts requests after only one of them.
const READY_LINES: [&str; 2] = ["Listening on:", "KafkaSQL storage bootstrapped"];

/// A registry, used through the API that serializers from all vendors support.
struct Registry {
    _process: Process,
    address: String,
    log: PathBuf,
}

impl Registry {
    /// Starts the registry and waits until it is ready, without sending it a request. `log` must be a new file.
    fn start(broker: &Broker, log: PathBuf) -> Self {
        let port = free_port();
        let mut command = toolchain::registry();
        command.args(["-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-jar", "quarkus-run.jar"]);
        command.env("APICURIO_STORAGE_KIND", "kafkasql");
        command.env("APICURIO_KAFKASQL_BOOTSTRAP_SERVERS", broker.address());
        command.env("QUARKUS_HTTP_HOST", "127.0.0.1").env("QUARKUS_HTTP_PORT", port.to_string());
        command.env("QUARKUS_MANAGEMENT_HOST", "127.0.0.1");
        command.env("QUARKUS_MANAGEMENT_PORT", free_port().to_string());
        let process = Process::start("registry", &mut command, &log).expect("java starts");
        let registry = Self { _process: process, address: format!("127.0.0.1:{port}"), log };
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

    /// Sends a request, asserts that it succeeds, and returns the response body.
    fn send(&self, method: &str, path: &str, body: &str) -> Value {
        // The connection is kept alive, because a busy registry sometimes closes an HTTP/1.0 one without a response.
        let agent = ureq::Agent::config_builder()
            .proxy(None)
            .timeout_global(Some(RESPONSE_TIMEOUT))
            .build()
            .new_agent();
        let request = ureq::http::Request::builder()
            .method(method)
            .uri(format!("http://{}/apis/ccompat/v7{path}", self.address))
            .header("Content-Type", "application/json");
        match agent
            .run(request.body(body).unwrap())
            .and_then(|mut response| response.body_mut().read_to_string())
        {
            Ok(body) => serde_json::from_str(&body).expect("the response is JSON"),
            failure => panic!("{method} {path}: {failure:?}\n{}", self.log()),
        }
    }

    fn register(&self, subject: &str, schema: &Value) -> Value {
        let body = serde_json::json!({ "schema": schema.to_string() }).to_string();
        self.send("POST", &format!("/subjects/{subject}/versions"), &body)["id"].clone()
    }
}

fn journal(broker: &Broker) -> Vec<records::ReadRecord> {
    records::read_all(&mut Connection::open(&broker.address()), JOURNAL, 0).expect("the journal can be read")
}

fn schema(field: &str) -> Value {
    let fields = [serde_json::json!({ "name": field, "type": "long" })];
    serde_json::json!({ "type": "record", "name": "Order", "fields": fields })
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
    let registry = Registry::start(&broker, directory.path().join("first.log"));
    let first = registry.register("orders-value", &schema("count"));
    let other = registry.register("prices-value", &schema("price"));
    assert_ne!(first, other);
    drop(registry);
    let before = journal(&broker);
    assert!(before.len() >= 2, "the journal has a record for each schema: {before:?}");
    broker.kill();
    broker.restart();
    // The journal may have one more write at its end, which was in flight when the registry was killed.
    assert!(journal(&broker).starts_with(&before), "the broker has kept the journal");

    let mirror = super::mirror_topics::start_mirror("schema-mirror", &broker.address(), Default::default());
    for command in ["start old --topic .*", "promote --all"] {
        super::mirror_topics::run_mirror_ok(&mirror.address(), command);
    }
    let registry = Registry::start(&mirror, directory.path().join("second.log"));
    for (id, field) in [(&first, "count"), (&other, "price")] {
        let found = registry.send("GET", &format!("/schemas/ids/{id}"), "");
        let text = found["schema"].as_str().expect("the schema is a string");
        assert_eq!(serde_json::from_str::<Value>(text).expect("the schema is JSON"), schema(field));
    }
    assert_eq!(registry.register("orders-value", &schema("count")), first, "a known schema must keep its id");
}
