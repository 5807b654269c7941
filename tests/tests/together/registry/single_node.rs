//! The registry of one node: its HTTP port, its topic, the command `schema` and the console.

use std::sync::Barrier;

use chronik_net::codec::ErrorCode;
use chronik_tests::records::{batch, now_ms};
use chronik_tests::topics::{alter, create, try_alter};
use chronik_tests::web::Browser;
use chronik_tests::{http, lock, paths, stored};
use chronik_wal::records::BatchBuilder;

use super::*;
use crate::mirror_topics::run_cli;

const FIXTURE_COMMIT: &str = "96dcd6f";

#[test]
fn the_port_serves_500_clients_and_explains_bad_requests() {
    let _machine = lock::machine_shared();
    let (broker, api) = start("registry-port", Options::default());
    let barrier = Barrier::new(500);
    std::thread::scope(|scope| {
        for _ in 0..500 {
            scope.spawn(|| {
                barrier.wait();
                assert_eq!(Api::new(&api.url).register("s", &schema("a")), 1);
            });
        }
    });
    let client = Browser { address: api.address().to_owned(), cookie: String::new() };
    for (rest, status, text) in [
        (
            "Transfer-Encoding: chunked\r\n\r\n1\r\n{\r\n13\r\n\"schema\":\"\\\"int\\\"\"}\r\n0\r\n\r\n",
            200,
            "\"id\":2",
        ),
        ("Origin: null\r\nContent-Length: 21\r\n\r\n{\"schema\":\"\\\"long\\\"\"}", 403, "Origin"),
        ("Content-Type: text/plain\r\nContent-Length: 2\r\n\r\n{}", 415, "application/json"),
        ("Content-Length: 3000000\r\n\r\n", 413, "error_code"),
    ] {
        let response = client.send_raw(
            format!("POST /subjects/t/versions HTTP/1.1\r\nHost: h\r\nConnection: close\r\n{rest}")
                .as_bytes(),
        );
        assert!(response.status == status && response.html.contains(text), "{response:?}");
    }
    assert_eq!(http::metric(&broker.admin_address(), "chronik_registry_schemas"), 2.0);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_topic_belongs_to_the_registry_only_while_that_is_on() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("registry-topic-data");
    let options = || Options::default().data_dir(directory.path()).kafka("log.cleaner.backoff.ms", "100");
    let write = |broker: &Broker| {
        let mut builder = BatchBuilder::new();
        builder.push(
            now_ms(),
            Some(br#"{"keytype":"SCHEMA","subject":"old","version":1}"#),
            Some(br#"{"id":7,"schema":"\"int\""}"#),
        );
        broker.connect().produce("_schemas", 0, builder.build().unwrap()).unwrap().error
    };
    let mut broker = Broker::start_with("registry-off", options());
    create(
        &mut broker.connect(),
        "_schemas",
        1,
        &[("segment.ms", "100"), ("delete.retention.ms", "0"), ("min.cleanable.dirty.ratio", "0")],
    );
    assert_eq!(write(&broker), ErrorCode::None);
    assert_eq!(try_alter(&mut broker.connect(), "_schemas", &VALIDATION), ErrorCode::InvalidConfig.code());
    for thread in std::fs::read_dir(format!("/proc/{}/task", broker.process().id())).unwrap().flatten() {
        assert!(
            !std::fs::read_to_string(thread.path().join("comm")).unwrap_or_default().contains("registry")
        );
    }
    drop(broker);

    let api = Api::on_free_port();
    let mut broker =
        Broker::start_with("registry-on", options().argument(&format!("--registry={}", api.address())));
    eventually("health names the cause", TIMEOUT, || {
        http::get(&broker.admin_address(), "/health").unwrap().1.contains("cleanup.policy=compact")
    });
    assert_eq!(api.status("/schemas/ids/7"), 503);
    alter(&mut broker.connect(), "_schemas", &[("cleanup.policy", "compact")]);
    api.wait_for("/subjects/old/versions").delete_permanently("old");
    assert_ne!(write(&broker), ErrorCode::None);
    assert_ne!(try_alter(&mut broker.connect(), "_schemas", &[("cleanup.policy", "delete")]), 0);
    assert_eq!(run_cli(&broker.address(), "topic delete _schemas").0, 1);
    eventually("compaction removes the schema", TIMEOUT, || {
        api.ok("PUT", "/config", &json!({ "compatibility": "FULL" }));
        !run_cli(&broker.address(), "consume _schemas --from beginning --until-end").1.contains("\"schema\"")
    });
    broker.kill();
    broker.restart();
    assert_eq!(api.wait_for("/subjects").get("/subjects?deleted=true"), json!([]));
    assert_eq!(api.register("new", &schema("a")), 8);
    create(&mut broker.connect(), "checked", 1, &VALIDATION);
    drop(broker);

    let broker = Broker::start_with("registry-off-again", options());
    eventually("the topic is an ordinary one", TIMEOUT, || write(&broker) == ErrorCode::None);
    assert!(http::get(&broker.admin_address(), "/health").unwrap().1.contains("reject all records"));
    eventually("a validating topic rejects records", TIMEOUT, || {
        format!("{:?}", broker.connect().produce("checked", 0, batch(&[serialized(8)])))
            .contains("bind.registry")
    });
}

#[test]
fn commands_and_pages_show_schemas_and_records_as_text() {
    let _machine = lock::machine_shared();
    let ((broker, api), files) =
        (start("registry-commands", Options::default()), paths::scratch("registry-files"));
    let file = files.path().join("order.avsc");
    let expect = |command: &str, code, text: &str| {
        let found = run_cli(
            &broker.address(),
            &format!("{} --registry {}", command.replace("FILE", file.to_str().unwrap()), api.url),
        );
        assert!(
            found.0 == code && found.1.contains(text) && !found.1.contains(['\x1b', '\u{9b}']),
            "{command}: {found:?}"
        );
    };
    let mut second = schema("total");
    second["doc"] = "<script>\x1b[2J\u{9b}".into();
    std::fs::write(&file, format!("\u{feff}{second:#}").replace('\n', "\r\n")).unwrap();
    api.register("t-value", &schema("count"));
    expect("schema check t-value FILE", 0, "compatible");
    expect("schema register t-value FILE", 0, "version 2");
    expect("schema list", 0, "t-value\n");
    expect("schema show --id 2", 0, "<script>");
    expect("schema compatibility t-value --set FULL", 0, "FULL");
    std::fs::write(&file, second.to_string().replace("long", "double")).unwrap();
    expect("schema check t-value FILE", 1, "total");

    create(&mut broker.connect(), "t", 1, &[]);
    let mut builder = BatchBuilder::new();
    // The key begins like a record of schema 1.
    builder.push(now_ms(), Some(&(1_u64 << 24).to_be_bytes()), Some(&serialized(2))).push(
        now_ms(),
        None,
        Some(&serialized(99)),
    );
    broker.connect().produce("t", 0, builder.build().unwrap()).unwrap();
    expect("consume t --from beginning --until-end --decode value", 1, "{\"total\":21}\n");
    let browser = Browser::from_log(|| broker.log());
    browser
        .get("/topics/t/record?offset=0")
        .expect(200, "As an integer: 16777216")
        .expect(200, "t-value , version 2");
    assert_eq!(browser.get("/topics/t?q=total").offsets(), [0]);
    browser.get("/schemas").expect(200, "t-value AVRO FULL 2 2");
    let changes = browser.get("/subject?name=t-value&compare=1");
    assert!(!changes.expect(200, "<script>").html.contains("<script>"));
    assert!(
        matches!(&changes.texts_between("<del>", "<")[..], [line] if line.contains("count")),
        "{changes:?}"
    );

    expect("schema delete t-value --version 2", 0, "2");
    expect("schema list t-value --deleted", 0, "deleted");
    expect("schema show missing", 1, "missing");
}

#[test]
#[ignore = "writes a fixture: run it by name"]
fn on_demand_save_the_fixture_of_the_registry() {
    let (broker, api) = start("registry-fixture", stored::options());
    api.register("t-value", &schema("a"));
    api.ok("POST", "/subjects/p/versions", &json!({ "schemaType": "PROTOBUF", "schema": "message M {}" }));
    api.ok("PUT", "/config/p", &json!({ "compatibility": "FULL" }));
    api.register("gone", &schema("b"));
    api.delete_permanently("gone");
    create(&mut broker.connect(), "t", 1, &VALIDATION);
    stored::save_fixture(FIXTURE_COMMIT, broker);
}

#[test]
fn a_stored_registry_keeps_its_ids_and_configs() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("stored-registry-data");
    let (broker, api) = start(
        "stored-registry",
        stored::options().data_dir(&stored::unpack(FIXTURE_COMMIT, directory.path())),
    );
    assert_eq!(
        (api.get("/subjects?deleted=true"), &api.get("/config/p")["compatibilityLevel"]),
        (json!(["p", "t-value"]), &json!("FULL"))
    );
    assert_eq!(
        api.ok(
            "POST",
            "/subjects/q/versions",
            &json!({ "schemaType": "PROTOBUF", "schema": "message M {}" })
        )["id"],
        2
    );
    assert_eq!(["a", "c"].map(|field| api.register("t-value", &schema(field))), [1, 4]);
    broker.connect().ensure_topic("t");
    let produce = |id| broker.connect().produce("t", 0, batch(&[serialized(id)])).unwrap().error;
    assert_eq!([1, 2].map(produce), [ErrorCode::None, ErrorCode::InvalidRecord]);
}
