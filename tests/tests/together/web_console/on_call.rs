//! What an operator needs during an incident: downloads, sorted lists, a reset of one partition, and a proxy.

use chronik_tests::broker::Options;
use chronik_tests::lock;
use chronik_tests::records::{batch, now_ms};
use chronik_tests::topics::create;
use chronik_wal::records::BatchBuilder;

use super::{commit, start};
use crate::mirror_topics::run_cli;

#[test]
fn records_are_downloaded_whole_and_a_wrong_clock_hides_no_partition() {
    let _machine = lock::machine_shared();
    let (broker, browser) = start("web-downloads", Options::default());
    let (connection, large) = (&mut broker.connect(), "<b>".repeat(100_000));
    create(connection, "t", 2, &[]);
    connection.produce("t", 0, batch(&["small"; 200])).unwrap();
    let mut builder = BatchBuilder::new();
    builder.push(now_ms() - 3_600_000, Some(&1_094_861_636_i32.to_be_bytes()), Some(large.as_bytes()));
    connection.produce("t", 1, builder.build().unwrap()).unwrap();
    browser.get("/topics/t").expect(200, "ABCD");
    assert_eq!(browser.get("/topics/t?as=integer&q=1094861636").offsets(), [0]);
    let value = browser.get("/topics/t/record?partition=1&offset=0&download=value");
    assert!(value.html == large && value.header("Content-Type") == Some("application/octet-stream"));
    let found = browser.get("/topics/t?download=json");
    assert_eq!(found.header("Content-Disposition"), Some("attachment; filename=\"t.jsonl\""));
    assert!(found.html.lines().count() == 201 && found.html.contains(&large));
}

#[test]
fn lists_are_sorted_and_one_partition_is_reset() {
    let _machine = lock::machine_shared();
    let (broker, browser) = start("web-sorted", Options::default().kafka("num.partitions", "7"));
    let connection = &mut broker.connect();
    ["idle", "orders"].into_iter().for_each(|topic| create(connection, topic, 2, &[]));
    commit(&broker, "current", "orders", 10);
    commit(&broker, "late", "orders", 4);
    for (list, first, second) in [
        ("topics?sort=size", "orders", "idle"),
        ("topics?sort=traffic", "orders", "idle"),
        ("groups?sort=lag", "late", "current"),
    ] {
        chronik_tests::process::eventually(list, chronik_tests::web::TIMEOUT, || {
            [0, 1]
                .into_iter()
                .for_each(|partition| _ = connection.produce("orders", partition, batch(&["x"; 10])));
            browser
                .get(&format!("/{list}"))
                .text()
                .split_once(first)
                .is_some_and(|(_, rest)| rest.contains(second))
        });
    }
    browser.get("/node?id=1").expect(200, "num.partitions 7");
    let preview = browser.get("/group/reset?id=late&partition=1&to=5");
    assert_eq!(preview.texts_between("name=\"offsets\" value=\"", "\"")[0].trim(), "orders:1:5");
    browser.get("/group/reset?id=late&partition=2&to=5").expect(400, "partition");
    let (code, text) = run_cli(&broker.address(), "group reset late --topic orders:1 --to 6");
    assert_eq!(code, 0, "{text}");
    assert_eq!(chronik_tests::transactions::committed_offset(connection, "late", "orders", false), (0, 4));
}

#[test]
fn links_and_forms_work_under_a_path_behind_a_proxy() {
    let _machine = lock::machine_shared();
    let (_broker, mut browser) = start("web-proxy", Options::default().argument("--console-path=/kafka"));
    browser.address.truncate(browser.address.find('/').unwrap_or(usize::MAX));
    let page = browser.get("/kafka/new-topic");
    assert!(page.texts_between("=\"/", "\"").iter().all(|link| link.starts_with("kafka/")), "{}", page.html);
    let token = page.texts_between("name=\"token\" value=\"", "\"").remove(0);
    let post = |site, token| {
        let headers = format!("Origin: https://proxy.example\r\nSec-Fetch-Site: {site}\r\n");
        browser.send("POST", "/kafka/new-topic", &headers, &format!("token={token}&name=t"))
    };
    assert_eq!([post("same-site", &*token).status, post("same-origin", "wrong").status], [403; 2]);
    assert!(
        post("same-origin", &token)
            .expect(303, "")
            .header("Location")
            .unwrap()
            .starts_with("/kafka/topics/t")
    );
}
