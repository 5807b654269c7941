//! The console of one of three nodes: it shows what the others lead, and says what is missing when one is down.

use chronik_tests::broker::{self, Broker};
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::lock;
use chronik_tests::process::eventually;
use chronik_tests::records::batch;
use chronik_tests::topics::{create, create_replicated};
use chronik_tests::transactions::{GROUP_KEY_TYPE, find_coordinator};
use chronik_tests::web::{Browser, TIMEOUT, commit_offset};

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn one_console_shows_all_nodes_through_a_pause_a_kill_and_a_restart() {
    let _machine = lock::machine_shared();
    let options = Options {
        consoles: true,
        ..Options::default().every_runtime().kafka("offsets.topic.num.partitions", "6")
    };
    let mut cluster = Cluster::start_with("web-cluster", options);
    let browser = Browser::from_log(|| cluster.log(1));
    create_replicated(&mut cluster.connect(1), "replicated", 3, &[]);
    create(&mut cluster.connect(1), "single", 3, &[]);
    find_coordinator(&mut cluster.connect(1), GROUP_KEY_TYPE, "any");
    cluster.wait_healthy(FORMATION_TIMEOUT);
    for (topic, partition) in
        ["replicated", "single"].into_iter().flat_map(|topic| (0..3).map(move |index| (topic, index)))
    {
        let (path, index) = (format!("/topics/{topic}/send"), partition.to_string());
        browser.submit(&path, &[("partition", &index), ("value", "sent")]).expect(200, "at offset 0");
    }
    for group in (0..6).map(|number| format!("group-{number}")) {
        eventually("the offset is committed", TIMEOUT, || {
            (1..=3).any(|node| commit_offset(&mut cluster.connect(node), &group, "replicated", 0))
        });
    }
    let groups = browser.wait_for("/groups", "6 groups");
    (1..=3).for_each(|node| _ = groups.expect(200, &format!("replicated {node} 1")));
    assert_eq!(browser.get("/topics/single").offsets(), [0; 3]);
    let overview = browser.wait_for("/", "Health Healthy Nodes up 3 of 3 Topics 2 Partitions 6");
    assert!(!overview.html.contains("banner"), "{}", overview.text());
    browser.wait_for("/", "Node 3 · shard 1");
    let node_3_partition =
        (0..3).find(|index| cluster.leader("single", *index) == 3).expect("every node leads a partition");
    eventually("the busiest partition is that of the third node", TIMEOUT, || {
        cluster.produce("single", node_3_partition, &[&"x".repeat(50_000)]);
        browser.get("/").text().contains(&format!("Traffic single {node_3_partition} 3"))
    });

    cluster.pause(3);
    let page = browser.get("/topics/single");
    assert_eq!(page.expect(200, "This page is incomplete").offsets(), [0; 2]);
    cluster.kill(3);
    browser.wait_for("/", "Node 3 is down").expect(200, "Nodes up 2 of 3");
    browser.wait_for("/topics", "single No leader").expect(200, "replicated Under-replicated");
    browser.wait_for("/topics/replicated", "3 records");
    browser.wait_for("/groups", "6 groups").expect(200, "Node 3 is down");
    let paged = browser.get(&format!("/topics/single?rest={node_3_partition}.0.1"));
    assert!(
        paged.next_page_query().is_some_and(|next| next.contains(&format!("rest={node_3_partition}.0.1"))),
        "the partition must stay to be searched"
    );
    browser
        .post("/topics/single/send", &[("partition", &node_3_partition.to_string())])
        .expect(503, "has no leader");

    cluster.restart(3);
    browser.wait_for("/", "Health Healthy");
    assert!(browser.get("/topics/single").offsets().len() > 3);
}

#[test]
fn a_mirror_topic_shows_its_lag_and_rejects_a_record() {
    let _machine = lock::machine_shared();
    let source = Broker::start("web-source");
    create(&mut source.connect(), "orders", 1, &[]);
    source.connect().produce("orders", 0, batch(&["copied"])).expect("a response");
    let tables = format!("[mirrors.old]\nbootstrap = {:?}\n", source.address());
    let (target, browser) = super::start(
        "web-mirror",
        broker::Options { extra_toml_tables: tables, ..broker::Options::default() },
    );
    browser.get("/mirrors").expect(200, "No mirror topics");
    let mut command = std::process::Command::new(broker::server_binary());
    chronik_tests::program::run(
        "mirror start",
        command.args(["mirror", "start", "old", "--topic", "orders", "-b", &target.address()]),
    );
    browser.wait_for("/mirrors", "orders old following 1 0");
    browser.get("/topics/orders").expect(200, "copied");
    browser.post("/topics/orders/send", &[("value", "own")]).expect(400, "POLICY_VIOLATION");
}

#[test]
fn the_console_of_a_cut_off_node_says_that_it_may_be_outdated() {
    let _machine = lock::machine_shared();
    let options = Options { consoles: true, ..Options::default().with_proxies() };
    let mut cluster = Cluster::start_with("web-cut-off", options);
    let browser = Browser::from_log(|| cluster.log(1));
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster.network_faults().isolate(1, &[2, 3]);
    browser.wait_for("/topics", "This page may be outdated");
    let overview = browser.wait_for("/", "This page may be outdated").text();
    assert!(!overview.contains("Health Healthy"), "{overview}");
    cluster.network_faults().heal();
    let overview = browser.wait_for("/", "Health Healthy").text();
    assert!(!overview.contains("may be outdated"), "{overview}");
}
