//! Tests the schema registry of real nodes.

mod clients;
mod cluster;
mod copies;
mod external;
mod manual;
mod measured;
mod references;
mod single_node;
mod validation;

use std::time::Duration;

use chronik_tests::broker::{Broker, Options};
use chronik_tests::process::{eventually, free_port};
use chronik_tests::web::CONSOLE_FLAG;
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);
const VALIDATION: [(&str, &str); 1] = [("confluent.value.schema.validation", "true")];

/// A client that keeps its connection open.
struct Api {
    url: String,
    agent: ureq::Agent,
}

impl Api {
    fn new(url: &str) -> Self {
        let config = ureq::Agent::config_builder()
            .proxy(None)
            .http_status_as_error(false)
            .timeout_global(Some(TIMEOUT));
        Self { url: url.to_owned(), agent: config.build().new_agent() }
    }

    fn on_free_port() -> Self {
        Self::new(&format!("http://127.0.0.1:{}", free_port()))
    }

    fn address(&self) -> &str {
        self.url.trim_start_matches("http://")
    }

    /// Returns the status and the body. The status is 0 if there is no response.
    fn send(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let request = ureq::http::Request::builder().method(method).uri(format!("{}{path}", self.url));
        let request = request.header("Content-Type", "application/json").body(if body.is_null() {
            String::new()
        } else {
            body.to_string()
        });
        match self
            .agent
            .run(request.unwrap())
            .and_then(|mut response| Ok((response.status(), response.body_mut().read_to_string()?)))
        {
            Ok((status, body)) => (status.as_u16(), body.parse().expect(&body)),
            Err(error) => (0, error.to_string().into()),
        }
    }

    #[track_caller]
    fn ok(&self, method: &str, path: &str, body: &Value) -> Value {
        let (status, response) = self.send(method, path, body);
        assert_eq!(status, 200, "{method} {path}: {response}");
        response
    }

    #[track_caller]
    fn get(&self, path: &str) -> Value {
        self.ok("GET", path, &Value::Null)
    }

    fn status(&self, path: &str) -> u16 {
        self.send("GET", path, &Value::Null).0
    }

    fn wait_for(&self, path: &str) -> &Self {
        eventually(path, TIMEOUT, || self.status(path) == 200);
        self
    }

    fn try_register(&self, subject: &str, schema: &Value) -> (u16, Value) {
        self.send("POST", &format!("/subjects/{subject}/versions"), &json!({ "schema": schema.to_string() }))
    }

    #[track_caller]
    fn register(&self, subject: &str, schema: &Value) -> i32 {
        let (_, response) = self.try_register(subject, schema);
        response["id"].as_i64().unwrap_or_else(|| panic!("{response}")) as i32
    }

    fn delete_permanently(&self, subject: &str) {
        for is_permanent in [false, true] {
            self.ok("DELETE", &format!("/subjects/{subject}?permanent={is_permanent}"), &Value::Null);
        }
    }
}

/// Starts a node with a registry and a console.
fn start(name: &str, options: Options) -> (Broker, Api) {
    let api = Api::on_free_port();
    let broker = Broker::start_with(
        name,
        options.argument(CONSOLE_FLAG).argument(&format!("--registry={}", api.address())),
    );
    api.wait_for("/subjects");
    (broker, api)
}

/// Returns an Avro schema that is compatible with those for other fields.
fn schema(field: &str) -> Value {
    json!({ "type": "record", "name": "Order", "fields": [{ "name": field, "type": "long", "default": 0 }] })
}

/// Serializes a record of [`schema`] whose field is 21.
fn serialized(id: i32) -> Vec<u8> {
    [&[0][..], &id.to_be_bytes(), &[42]].concat()
}
