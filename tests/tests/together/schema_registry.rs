//! A schema registry keeps its schemas in a topic: they are there again, with the same ids, after a kill -9
//! of registry and broker.

use chronik_tests::broker::Broker;
use chronik_tests::process::{Process, eventually, free_port, soon};
use chronik_tests::toolchain::{self, Toolchain};
use chronik_tests::{http, lock, paths, report};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

/// A JVM that starts a web server on two busy cores.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// A registry with the interface that serializers of all vendors speak.
struct Registry {
    _process: Process,
    address: String,
}

impl Registry {
    fn start(broker: &Broker, directory: &Path) -> Self {
        let port = free_port();
        let mut command = toolchain::registry();
        command.args(["-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-jar", "quarkus-run.jar"]);
        command.env("APICURIO_STORAGE_KIND", "kafkasql");
        command.env("APICURIO_KAFKASQL_BOOTSTRAP_SERVERS", broker.address());
        command.env("QUARKUS_HTTP_HOST", "127.0.0.1").env("QUARKUS_HTTP_PORT", port.to_string());
        let process = Process::start("registry", &mut command, &directory.join("registry.log"));
        let registry = Self { _process: process.expect("java starts"), address: format!("127.0.0.1:{port}") };
        eventually("the registry answers", START_TIMEOUT, || registry.ask("GET", "/subjects", "").is_some());
        registry
    }

    /// The answer to a request that succeeds.
    fn ask(&self, method: &str, path: &str, body: &str) -> Option<Value> {
        let path = format!("/apis/ccompat/v7{path}");
        let (status, body) = http::ask(&self.address, method, &path, body, ANSWER_TIMEOUT).ok()?;
        (status == 200).then(|| serde_json::from_str(&body).expect("the answer is JSON"))
    }

    fn register(&self, subject: &str, schema: &Value) -> Value {
        let body = serde_json::json!({ "schema": schema.to_string() }).to_string();
        let path = format!("/apis/ccompat/v7/subjects/{subject}/versions");
        let post = || http::ask(&self.address, "POST", &path, &body, ANSWER_TIMEOUT);
        // The registry serves HTTP while it still replays its topic, and may reject a write then.
        let mut answer = post();
        soon(ANSWER_TIMEOUT, || {
            let is_taken = matches!(answer, Ok((200, _)));
            if !is_taken {
                report(&format!("the registry has not taken a schema: {answer:?}"));
                answer = post();
            }
            is_taken
        });
        let Ok((200, body)) = answer else { panic!("the schema is not taken: {answer:?}") };
        serde_json::from_str::<Value>(&body).expect("the answer is JSON")["id"].clone()
    }
}

fn schema(field: &str) -> Value {
    let fields = [serde_json::json!({ "name": field, "type": "long" })];
    serde_json::json!({ "type": "record", "name": "Order", "fields": fields })
}

#[test]
fn schemas_outlive_registry_and_broker() {
    if !Toolchain::Registry.ready() {
        return;
    }
    let _machine = lock::beside_others();
    let mut broker = Broker::start("schema-registry");
    let directory = paths::scratch("schema-registry-files");
    let registry = Registry::start(&broker, directory.path());
    let first = registry.register("orders-value", &schema("count"));
    let other = registry.register("prices-value", &schema("price"));
    assert_ne!(first, other);
    drop(registry);
    broker.kill();
    broker.restart();

    let registry = Registry::start(&broker, directory.path());
    // It answers before it has read its topic to the end.
    eventually("the last schema is back", ANSWER_TIMEOUT, || {
        registry.ask("GET", &format!("/schemas/ids/{other}"), "").is_some()
    });
    for (id, field) in [(&first, "count"), (&other, "price")] {
        let found = registry.ask("GET", &format!("/schemas/ids/{id}"), "").expect("the schema is there");
        let text = found["schema"].as_str().expect("a schema is a text");
        assert_eq!(serde_json::from_str::<Value>(text).expect("of JSON"), schema(field));
    }
    assert_eq!(registry.register("orders-value", &schema("count")), first, "it is known already");
}
