//! The console's forms on one node, and its protection against other sites and misbehaving clients.

use std::io::{Read, Write};
use std::net::TcpStream;

use chronik_tests::broker::{Broker, Options};
use chronik_tests::documents::Page;
use chronik_tests::records::{batch, read_all};
use chronik_tests::topics::create;
use chronik_tests::transactions::committed_offset;
use chronik_tests::web::{Browser, TIMEOUT, percent_encode};
use chronik_tests::wire::Connection;
use chronik_tests::{lock, paths};

use super::{XSS_PAYLOAD, assert_escaped, commit, start};

#[test]
fn topics_are_created_changed_and_deleted() {
    let _machine = lock::machine_shared();
    let (broker, browser) = start("web-topics", Options::default());
    for (field, value, reason) in [
        ("name", XSS_PAYLOAD, "INVALID_TOPIC_EXCEPTION"),
        ("partitions", "many", "'partitions' must be a whole number"),
        ("replicas", "3", "INVALID_REPLICATION_FACTOR"),
        ("configs", "\r\nretention.ms", "Line 2 of 'configs'"),
        ("configs", &format!("retention.ms={XSS_PAYLOAD}"), "INVALID_CONFIG"),
    ] {
        let page = browser.post("/new-topic", &[(field, value), ("name", "orders")]);
        assert!(page.expect(400, reason).html.contains("<form"), "the form must be shown again");
        if value.contains(XSS_PAYLOAD) {
            assert_escaped(&page);
        }
    }
    let fields = [("name", " orders "), ("partitions", "2"), ("configs", "retention.ms = 86400000\r\n")];
    browser.submit("/new-topic", &fields).expect(200, "The topic was created");
    browser.get("/topics/orders/configs").expect(200, "retention.ms 86400000 24 h Topic");
    browser
        .submit("/topics/orders/configs", &[("name", "retention.ms"), ("reset", "1")])
        .expect(200, "changed");
    browser.submit("/topics/orders/configs", &[("name", "retention.bytes"), ("value", "2048")]);
    browser
        .wait_for("/topics/orders/configs", "retention.bytes 2048 2.0 KiB Topic")
        .expect(200, "7 days Default");
    browser.post("/topics/orders/partitions", &[("partitions", "1")]).expect(400, "INVALID_PARTITIONS");
    browser.submit("/topics/orders/partitions", &[("partitions", "3")]).expect(200, "Partitions 3");

    let record = [("key", "k"), ("value", "two\r\nlines é"), ("partition", "2"), ("headers", "trace=a=b")];
    browser
        .submit("/topics/orders/send", &record)
        .expect(200, "partition 2 at offset 0")
        .expect(200, "trace a=b");
    assert_eq!(
        read_all(&mut broker.connect(), "orders", 2).expect("records")[0].value,
        "two\nlines é".as_bytes()
    );
    browser
        .submit("/topics/orders/send", &[("key", "k"), ("tombstone", "on")])
        .expect(200, "null (a tombstone)");
    browser.get("/topics?q=ORD").expect(200, "orders In sync 3 1 2");

    browser.post("/topics/orders/delete", &[("confirm", "order")]).expect(400, "Nothing was deleted");
    browser.submit("/topics/orders/delete", &[("confirm", "orders")]).expect(200, "The topic was deleted");
    browser.wait_for("/topics", "No topics yet");
}

#[test]
fn a_group_is_listed_reset_and_deleted() {
    let _machine = lock::machine_shared();
    let (broker, browser) = start("web-groups", Options::default());
    let connection = &mut broker.connect();
    create(connection, "orders", 1, &[]);
    connection.produce("orders", 0, batch(&["x"; 10])).expect("a response");
    commit(&broker, XSS_PAYLOAD, "orders", 4);
    (0..60).for_each(|number| commit(&broker, &format!("group-{number:02}"), "orders", i64::MAX));
    let first = browser.get("/groups");
    assert_escaped(first.expect(200, "Empty Classic orders 1 6").expect(200, "1–50 of 61"));
    browser
        .get(&format!("/groups{}", first.next_page_query().expect("a second page")))
        .expect(200, "group-59 Empty Classic orders 1 0");
    browser.get("/group?id=group-00").expect(200, "9223372036854775807");
    browser.get("/groups?type=share").expect(200, "No group matches");
    assert_escaped(&browser.get("/topics/orders/groups"));

    let id = percent_encode(XSS_PAYLOAD);
    assert_escaped(browser.get(&format!("/group?id={id}")).expect(200, "orders 0 6 4 10"));
    browser.get(&format!("/group/reset?id={id}&to=soon")).expect(400, "The position must be");
    let preview = browser.get(&format!("/group/reset?id={id}&to=end"));
    let offsets =
        preview.expect(200, "orders 0 4 10 +6").texts_between("name=\"offsets\" value=\"", "\"").remove(0);
    assert_eq!(
        committed_offset(connection, XSS_PAYLOAD, "orders", false),
        (0, 4),
        "a preview must change nothing"
    );
    connection.produce("orders", 0, batch(&["later"])).expect("a response");
    browser
        .submit(&format!("/group/reset?id={id}"), &[("offsets", &offsets)])
        .expect(200, "The offsets were reset");
    assert_eq!(
        committed_offset(connection, XSS_PAYLOAD, "orders", false),
        (0, 10),
        "the previewed offset must be set"
    );

    assert_escaped(browser.post(&format!("/group/delete?id={id}"), &[]).expect(400, "Nothing was deleted"));
    browser.submit(&format!("/group/delete?id={id}"), &[("confirm", XSS_PAYLOAD)]).expect(200, "60 groups");
    assert_escaped(browser.get(&format!("/group?id={id}")).expect(404, "There is no group"));
    browser.get(&format!("/group?id={}", "g".repeat(40_000))).expect(400, "is too long");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn other_sites_and_misbehaving_clients_change_nothing() {
    let _machine = lock::machine_shared();
    let (broker, browser) =
        start("web-guards", Options::default().argument("--console-hosts=console.example"));
    let mut stalled_stream = TcpStream::connect(&browser.address).expect("a connection");
    stalled_stream
        .write_all(b"POST /new-topic HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\nname=")
        .expect("a request");
    let page = browser.get("/new-topic");
    assert!(
        page.header("Content-Security-Policy")
            .is_some_and(|policy| policy.starts_with("default-src 'self'; frame-ancestors 'none'"))
    );
    assert_eq!(
        (page.header("X-Content-Type-Options"), page.header("Access-Control-Allow-Origin")),
        (Some("nosniff"), None)
    );
    let form = format!("name=forged&token={}", page.texts_between("name=\"token\" value=\"", "\"")[0]);
    let own_origin = format!("Origin: http://{}\r\n", browser.address);
    for (headers, body) in [
        (&*own_origin, "name=forged"),
        (&own_origin, "name=forged&token=AAAA"),
        ("", &form),
        ("Origin: http://other.example\r\n", &form),
    ] {
        browser.send("POST", "/new-topic", headers, body).expect(403, "form");
    }
    browser.get(&format!("/new-topic?{form}")).expect(200, "Create a topic");
    let post = |host: &str, rest: &str| {
        browser.send_raw(format!("POST /new-topic HTTP/1.1\r\nHost: {host}\r\nOrigin: http://{host}\r\nConnection: close\r\n{rest}").as_bytes())
    };
    let length = format!("Content-Length: {}\r\n", form.len());
    post("other.example", &format!("{length}\r\n{form}")).expect(421, "Add it to console.hosts");
    let chunked =
        format!("{length}Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{form}\r\n0\r\n\r\n", form.len());
    assert!(matches!(post("localhost", &chunked).status, 400 | 411));
    post("localhost", "Content-Length: 99999999999\r\n\r\n").expect(413, "too large");
    assert_eq!(browser.get(&format!("/topics?q={}", "a".repeat(63_000))).status, 431);
    assert!(broker.connect().metadata_all().expect("a response").topics.is_empty());
    post("console.example", &format!("{length}\r\n{form}")).expect(303, "");

    stalled_stream.set_read_timeout(Some(TIMEOUT)).expect("the timeout can be set");
    assert_eq!(stalled_stream.read(&mut [0; 100]).expect("the console closes the connection"), 0);
    chronik_net::rt::preflight::raise_open_files();
    let _idle: Vec<TcpStream> =
        (0..1_000).map(|_| TcpStream::connect(&browser.address).expect("a connection")).collect();
    browser.get("/topics").expect(200, "forged");
}

#[test]
fn the_read_only_console_of_the_manual_rejects_changes_and_keeps_its_port() {
    let _machine = lock::machine_shared();
    let _ports = lock::acquire("default-ports");
    let workdir = crate::backup::Workdir(paths::scratch("web-read-only"));
    let _node = workdir.spawn(&Page::load("core/docs/console.md").commands()[0][0], 1);
    let browser =
        Browser::from_log(|| std::fs::read_to_string(workdir.0.path().join("1.log")).unwrap_or_default());
    create(&mut Connection::open("127.0.0.1:9092"), "orders", 1, &[]);
    for path in ["/new-topic", "/topics/orders/send", "/topics/orders/delete", "/topics/orders/partitions"] {
        assert!(!browser.get(path).expect(200, "read-only").html.contains("method=\"post\""), "{path}");
    }
    let mut second = Broker::prepare("web-port", Options::default().argument("--console=127.0.0.1:9680"));
    second.spawn();
    let (status, log) = second.wait_for_failed_start(TIMEOUT);
    assert!(!status.success() && log.contains("console") && log.contains("in use"), "{log}");
}
