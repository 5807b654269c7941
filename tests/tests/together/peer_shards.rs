//! Tests that replication needs no cross-shard messages if all nodes have the same number of shards.

use std::time::Instant;

use chronik_net::codec::ErrorCode;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::records::batch;
use chronik_tests::topics::create_replicated;
use chronik_tests::{http, lock, report};

const PARTITIONS: i32 = 8;
const BATCHES: i32 = 100;

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_replicated_batch_needs_no_message_between_shards() {
    let _machine = lock::machine_exclusive();
    let mut options = Options::default().shards(&[8, 8, 8]).without_leader_rebalance();
    // The connections stay with the first leaders, and 24 shards on a busy machine can miss the default timeout.
    options.settings.push("election_timeout_ms = 2000".to_owned());
    let mut cluster = Cluster::start_with("peer-shards", options);
    create_replicated(&mut cluster.connect(1), "spread", PARTITIONS, &[]);
    cluster.wait_in_sync("spread", FORMATION_TIMEOUT);
    let leaders: Vec<i32> = (0..PARTITIONS).map(|partition| cluster.leader("spread", partition)).collect();
    let mut connections: Vec<_> = leaders.iter().map(|leader| cluster.connect(*leader)).collect();
    let mut produce = || {
        for (partition, connection) in (0..).zip(&mut connections) {
            for _ in 0..BATCHES {
                let response =
                    connection.produce("spread", partition, batch(&[b"value"])).expect("a response");
                assert_eq!(response.error, ErrorCode::None);
            }
        }
    };
    let messages = || {
        (1..=3).map(|id| http::metric(&cluster.admin_address(id), "chronik_shard_mail_total")).sum::<f64>()
    };
    // The first round moves each client connection to its partition's shard.
    produce();
    let (started_at, before) = (Instant::now(), messages());
    produce();
    let after = messages();
    // Timers cause about 30 messages a second, such as health reports. An equally long pause measures them.
    std::thread::sleep(started_at.elapsed());
    let while_idle = messages() - after;
    let per_batch = (after - before - while_idle) / f64::from(PARTITIONS * BATCHES);
    report(&format!("{per_batch:.3} cross-shard messages per replicated batch"));
    // If replication crossed shards, each batch would cause four messages: one for each of its two appends
    // and two responses.
    assert!(per_batch < 0.5, "{per_batch:.3}");
}
