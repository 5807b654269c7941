//! The console in Chromium: a newcomer's first steps, and the look of every page, empty and full.
//!
//! With `CHRONIK_TEST_SCREENSHOTS=DIRECTORY`, every page is saved there in both widths and both colour schemes.

use std::process::Command;

use chronik_tests::broker::{self, Broker, bench_binary, server_binary};
use chronik_tests::process::Process;
use chronik_tests::program::{java, run};
use chronik_tests::secured::{self, SecuredCluster, read_password};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::create;
use chronik_tests::transactions::TransactionalProducer;
use chronik_tests::web::{Browser, chromium, console_url_from_log, percent_encode};
use chronik_tests::{lock, paths, store};

use super::{XSS_PAYLOAD, assert_escaped};

#[test]
#[ignore = "needs Chromium, Node and kcat: run tests/run-ignored"]
fn a_newcomer_opens_the_address_in_the_log_and_uses_the_console() {
    let Some(mut scenario) = chromium("newcomer").filter(|_| Toolchain::Kcat.ensure_installed()) else {
        return;
    };
    let _machine = lock::machine_shared();
    let _ports = lock::acquire("default-ports");
    let directory = paths::scratch("web-newcomer");
    let log = directory.path().join("server.log");
    let start = || {
        Process::start("chronik-server", Command::new(server_binary()).current_dir(directory.path()), &log)
    };
    let read_log = || std::fs::read_to_string(&log).unwrap_or_default();
    let server = start().expect("the node starts");
    assert_eq!(console_url_from_log(read_log), "http://127.0.0.1:9680");
    run("newcomer", scenario.arg(console_url_from_log(read_log)).arg(server_binary()).arg(bench_binary()));

    drop(server);
    let _taken = std::net::TcpListener::bind("127.0.0.1:9680").expect("the port is free again");
    let _server = start().expect("the node starts");
    chronik_tests::process::eventually(
        "the node serves clients without its console",
        chronik_tests::web::TIMEOUT,
        || read_log().rsplit_once("the console is off").is_some_and(|(_, later)| later.contains("ready")),
    );
}

#[test]
#[ignore = "needs Chromium, Node and Java: run tests/run-ignored"]
fn every_page_is_accessible_at_both_widths_and_groups_of_all_types_show_their_members() {
    let Some(mut scenario) = chromium("look").filter(|_| Toolchain::Java.ensure_installed()) else { return };
    let _machine = lock::machine_shared();
    let (source, bucket) = (Broker::start("web-look-source"), paths::scratch("web-look-bucket"));
    let tables = format!("[mirrors.legacy]\nbootstrap = {:?}\n", source.address());
    let options = broker::Options {
        extra_toml_tables: tables,
        ..broker::Options::default().with_short_group_intervals()
    };
    let registry = format!("127.0.0.1:{}", chronik_tests::process::free_port());
    let options = options.argument(&format!("--registry={registry}"));
    let flags = store::fast_upload_flags(&format!("file://{}", bucket.path().display()));
    let (broker, browser) =
        super::start("web-look", flags.iter().fold(options, |options, flag| options.argument(flag)));
    let connection = &mut broker.connect();
    create(connection, "orders", 3, &[("retention.ms", "86400000")]);
    create(connection, "payments", 1, &[]);
    create(&mut source.connect(), "invoices", 2, &[]);
    run(
        "mirror start",
        Command::new(server_binary()).args([
            "mirror",
            "start",
            "legacy",
            "--topic",
            "invoices",
            "-b",
            &broker.address(),
        ]),
    );
    let mut members = java();
    let _members = Process::start(
        "members",
        members.args(["all-groups", &broker.address(), XSS_PAYLOAD]),
        &bucket.path().join("members.log"),
    );
    create(connection, "archive", 1, &store::TIERED_TOPIC_CONFIGS);
    for number in 1..=12 {
        let order = format!(
            r#"{{"order":{},"customer":"Zoë Müller","total":{number}9.90,"items":[{{"sku":"A-{number}","count":2}}],"gift":false}}"#,
            1_000 + number
        );
        browser.submit(
            "/topics/orders/send",
            &[("key", &format!("customer-{number}")), ("value", &order), ("headers", "source=web")],
        );
    }
    browser.submit("/topics/archive/send", &[("key", XSS_PAYLOAD), ("value", XSS_PAYLOAD)]);
    super::commit(&broker, "audit", "orders", 1);
    for body in [r#"{"schema":"[\"int\"]"}"#, r#"{"schema":"[\"long\"]"}"#] {
        chronik_tests::http::send(
            &registry,
            "POST",
            "/subjects/orders-value/versions",
            body,
            chronik_tests::web::TIMEOUT,
        )
        .expect("a response");
    }
    let mut producer = TransactionalProducer::start(&broker, "checkout-1");
    assert_eq!(producer.produce("payments", "pending"), 0);
    for (group, kind) in
        [("billing", "Classic"), ("shipping", "Consumer"), ("workers", "Share"), ("totals", "Streams")]
    {
        let members = browser.wait_for(&format!("/group?id={group}&members=1"), "orders : 0, 1, 2");
        assert_escaped(members.expect(200, &format!("Type {kind} Members 1")));
        browser.wait_for("/groups", &format!("{group} Stable {kind} orders"));
        browser
            .post(&format!("/group/reset?id={group}"), &[("offsets", "orders:0:0")])
            .expect(409, "has members");
    }

    let cluster = SecuredCluster::start(
        "web-look-secured",
        &secured::Options { consoles: true, ..secured::Options::nodes(1) },
    );
    cluster.add_user("billing", "secret");
    cluster.run_ok("acl add --allow-principal User:billing --consumer --topic orders --group billing");
    let secured = Browser::from_log(|| cluster.log(1));
    let populated_pages = "/ /topics /new-topic /topics/orders /topics/archive /topics/orders/record?offset=0 /topics/orders/send \
        /topics/orders/partitions /topics/orders/configs?name=retention.ms&value=86400000 /topics/orders/groups /topics/orders/delete \
        /groups /group?id=billing /group?id=workers&members=1 /group/reset?id=audit&to=end /transactions /mirrors /tiering /security/acls \
        /balancer /schemas /subject?name=orders-value&compare=1 /node?id=1";
    let populated_pages =
        populated_pages.split_whitespace().map(|path| format!("http://{}{path}", browser.address));
    let empty_pages = [
        "/security",
        "/security/acls",
        "/security/new-acl",
        "/topics",
        "/groups",
        "/transactions",
        "/mirrors",
        "/tiering",
        "/nothing",
    ];
    let login = format!("http://{}/login?next={}", secured.address, percent_encode("/"));
    scenario.arg(std::env::var("CHRONIK_TEST_SCREENSHOTS").unwrap_or_default());
    scenario.arg(read_password(&cluster.admin_properties())).args(populated_pages).arg(login);
    run("look", scenario.args(empty_pages.map(|path| format!("http://{}{path}", secured.address))));
}
