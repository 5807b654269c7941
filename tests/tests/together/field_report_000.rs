//! Field report 000: a node was elected leader, yet 90 s later it still reported that there was no leader.
//! Every Metadata request, topic creation, produce and fetch failed with "no Raft leader elected after 4
//! retries".
//!
//! No replicas may be assigned until all three brokers have registered. From then on, every node must always
//! respond to Metadata immediately from memory, and serve topic creation, produce and fetch. The test checks
//! this for 15 s, or for ten minutes with `CHRONIK_SOAK_SECONDS=600`.

use std::time::{Duration, Instant};

use chronik_net::codec::ErrorCode;
use chronik_tests::cluster::view::View;
use chronik_tests::cluster::{Cluster, Options};
use chronik_tests::records::read_all;
use chronik_tests::topics::{try_create_replicated, try_create_with_timeout};
use chronik_tests::wire::Connection;
use chronik_tests::{env_number, lock, report};

const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum time a partition may be without a leader after losing one.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between two rounds of Metadata requests.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

#[test]
fn a_leader_is_known_from_the_start_and_later_on() {
    let _machine = lock::machine_shared();
    let seconds = env_number("CHRONIK_SOAK_SECONDS").unwrap_or(15);
    check_no_topics_before_all_register();
    let mut cluster = Cluster::start("report-000");
    for id in cluster.ids() {
        check_create_produce_fetch(&mut cluster, id, &format!("at-start-{id}"));
    }
    let (started, mut longest, mut rounds) = (Instant::now(), Duration::ZERO, 0);
    while started.elapsed() < Duration::from_secs(seconds) {
        for id in cluster.ids() {
            let requested_at = Instant::now();
            let view = View::fetch(&cluster.address(id)).expect("Metadata always gets a response");
            longest = longest.max(requested_at.elapsed());
            assert_eq!(view.brokers.len(), 3, "node {id} after {:?}: {view:?}", started.elapsed());
            assert!(view.controller > 0, "node {id} must report a controller: {view:?}");
            if !has_leaders(&view) {
                // This can happen if a CPU core stalled for longer than an election timeout.
                cluster.wait("leaders are known again", ELECTION_TIMEOUT, |cluster| {
                    cluster.view(id).is_some_and(|view| has_leaders(&view))
                });
            }
        }
        rounds += 1;
        std::thread::sleep(ROUND_INTERVAL);
    }
    for id in cluster.ids() {
        check_create_produce_fetch(&mut cluster, id, &format!("after-{seconds}-seconds-{id}"));
        let log = cluster.log(id);
        for text in ["no Raft leader", "retries"] {
            assert!(!log.contains(text), "node {id} must never fail to find the leader:\n{log}");
        }
    }
    report(&format!("{rounds} rounds over {seconds} s; the slowest response took {longest:?}"));
}

fn has_leaders(view: &View) -> bool {
    let partitions = view.topics.values().flat_map(|partitions| partitions.values());
    partitions.into_iter().all(|partition| partition.leader > 0 && partition.error == ErrorCode::None)
}

/// Checks that no topic can be created while only one or two of the three nodes have started.
fn check_no_topics_before_all_register() {
    let mut cluster = Cluster::prepare("report-000-alone", Options::default());
    for id in [1, 2] {
        cluster.spawn(id);
        std::thread::sleep(Duration::from_millis(500));
        // A node that is waiting for its peers may refuse connections, or respond that there is no
        // controller.
        if let Ok(mut connection) = Connection::try_open(&cluster.address(id)) {
            let view = View::fetch(&cluster.address(id)).expect("a Metadata response");
            assert!(view.topics.is_empty() && view.brokers.len() < 3, "{view:?}");
            let code = try_create_with_timeout(&mut connection, "too-early", 1, 3, &[], 1000);
            assert_ne!(code, 0, "no replicas can be assigned with {id} of three nodes");
        }
    }
    cluster.spawn(3);
    cluster.wait_formed(CONVERGENCE_TIMEOUT);
    let view = cluster.view(3).expect("a response");
    assert!(!view.topics.contains_key("too-early"), "the rejected topic was not created: {view:?}");
}

/// Creates a topic through node `id`, then produces to it and fetches from it.
fn check_create_produce_fetch(cluster: &mut Cluster, id: i32, topic: &str) {
    assert_eq!(
        try_create_replicated(&mut cluster.connect(id), topic, 3, -1, &[]),
        0,
        "{topic} is created through node {id}"
    );
    for partition in 0..3 {
        let (mut connection, offset) = cluster.produce(topic, partition, &["a", "b"]);
        assert_eq!(offset, 0, "{topic}-{partition}");
        assert_eq!(read_all(&mut connection, topic, partition).expect("readable").len(), 2);
    }
}
