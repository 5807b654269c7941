//! Field report 003: a function that meant "a leader exists" was used as if it meant "this node is the
//! leader". All three nodes ran elections and made proposals, and the server log filled with "Cannot
//! propose".
//!
//! Only the leader may propose, and the first leader of a new partition is its preferred replica. For 15
//! seconds (`CHRONIK_SOAK_SECONDS`), the test continuously creates topics and produces records on three
//! nodes. No server log may show a failed proposal. No election may happen, because no node fails. A stall of
//! the machine can cause an election, however, so seconds with a stall do not count.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_tests::cluster::Cluster;
use chronik_tests::stalls::StallDetector;
use chronik_tests::topics::create_replicated;
use chronik_tests::workload::{self, Load};
use chronik_tests::{env_number, lock, report};

const TOPIC: &str = "soak";
const PARTITIONS: i32 = 6;
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between topic creations.
const TOPIC_INTERVAL: Duration = Duration::from_secs(1);
/// A CPU core that stalls for this long may cause an election. The value is half of the minimum election
/// timeout (300 ms).
const STALL_THRESHOLD: Duration = Duration::from_millis(150);
/// Stalls extend the test, because only stall-free seconds count. This is its maximum duration, as a multiple
/// of the nominal duration.
const DURATION_FACTOR_MAX: u64 = 4;

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn only_the_leader_proposes() {
    let _machine = lock::machine_exclusive();
    let seconds = env_number("CHRONIK_SOAK_SECONDS").unwrap_or(15);
    let mut cluster = Cluster::start("report-003");
    preferred_replicas_lead_first(&mut cluster);
    create_replicated(&mut cluster.connect(1), TOPIC, PARTITIONS, &[]);
    cluster.wait_in_sync(TOPIC, CONVERGENCE_TIMEOUT);
    let load = Load::start(&workload::Options::standard(&cluster.bootstrap(), TOPIC, PARTITIONS));
    load.wait_progress("the soak begins", 100, CONVERGENCE_TIMEOUT);
    let created = soak(&cluster, seconds);
    let addresses: Vec<String> = cluster.ids().into_iter().map(|id| cluster.address(id)).collect();
    let findings = load.finish(&addresses).assert_clean(1000);
    for id in cluster.ids() {
        let log = cluster.log(id).to_lowercase();
        for text in ["cannot propose", "proposal dropped", "failed proposal", "not the leader"] {
            assert!(!log.contains(text), "node {id} proposed without being the leader: {text}\n{log}");
        }
    }
    report(&format!("created {created} topics in {seconds} s; {findings:?}"));
}

/// Creates topics until `seconds` stall-free intervals have passed, and asserts that none of them had an
/// election. Returns the number of topics created.
fn soak(cluster: &Cluster, seconds: u64) -> u64 {
    let stalls = StallDetector::start();
    let (mut created, mut stall_free_intervals) = (0, 0);
    let mut before = leaders_and_epochs(cluster);
    // An election may also happen just after a stall has ended.
    let mut has_stalled = false;
    while stall_free_intervals < seconds {
        assert!(
            created < seconds * DURATION_FACTOR_MAX,
            "the machine stalls too often: only {stall_free_intervals} stall-free seconds"
        );
        let id = 1 + i32::try_from(created % 3).expect("a small number");
        create_replicated(&mut cluster.connect(id), &format!("made-{created}"), 3, &[]);
        created += 1;
        std::thread::sleep(TOPIC_INTERVAL);
        let after = leaders_and_epochs(cluster);
        if before != after {
            // A stall is recorded only when it ends, so wait for any current one.
            std::thread::sleep(TOPIC_INTERVAL);
        }
        let longest_stall = stalls.take_longest_stall();
        if longest_stall < STALL_THRESHOLD && !has_stalled {
            assert_eq!(before, after, "an election happened without a stall");
            stall_free_intervals += 1;
        } else {
            report(&format!("the machine stalled for {longest_stall:?}"));
        }
        has_stalled = longest_stall >= STALL_THRESHOLD;
        before = after;
    }
    created
}

/// Returns the leader and leader epoch of each partition of `TOPIC`.
fn leaders_and_epochs(cluster: &Cluster) -> BTreeMap<i32, (i32, i32)> {
    let view = cluster.view(1).expect("a response");
    view.topics[TOPIC]
        .iter()
        .map(|(partition, partition_view)| (*partition, (partition_view.leader, partition_view.epoch)))
        .collect()
}

/// Asserts that the first leaders of a new topic's partitions are spread evenly over the nodes.
fn preferred_replicas_lead_first(cluster: &mut Cluster) {
    create_replicated(&mut cluster.connect(1), "first", 6, &[]);
    let mut leaders: Vec<i32> = cluster.wait_leaders("first", CONVERGENCE_TIMEOUT).into_values().collect();
    leaders.sort_unstable();
    assert_eq!(leaders, [1, 1, 2, 2, 3, 3]);
}
