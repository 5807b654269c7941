//! Checks request by request which records of a partition a share group receives. Covers record locks,
//! sessions, offset gaps, start offsets and node failures.

use std::time::Duration;

use chronik_net::codec::ApiKey;
use chronik_tests::broker::{Broker, Options};
use chronik_tests::cluster::{self, Cluster, FORMATION_TIMEOUT};
use chronik_tests::groups::{ACCEPT, RELEASE, SHARE_RESET_EARLIEST, ShareTestMember, init_share_group};
use chronik_tests::process::eventually;
use chronik_tests::topics::{
    alter, alter_group, create, create_replicated, delete, delete_records, str_bytes,
};
use chronik_tests::transactions::TransactionalProducer;
use chronik_tests::{http, lock, records};
use chronik_wal::records::BatchBuilder;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};

const TIMEOUT: Duration = Duration::from_secs(60);
const SHORT_LOCKS: (&str, &str) = ("share.record.lock.duration.ms", "1000");

fn broker(name: &str) -> Broker {
    Broker::start_with(
        name,
        Options::default().with_short_group_intervals().kafka("log.cleaner.backoff.ms", "100"),
    )
}

/// Creates a topic with `count` records and a share group of the same name with `configs`. Returns a member
/// of the group.
fn create_share_group(
    broker: &Broker,
    name: &str,
    count: usize,
    configs: &[(&str, &str)],
) -> ShareTestMember {
    broker.connect().ensure_topic(name);
    if count > 0 {
        produce(broker, name, 0, count);
    }
    alter_group(&mut broker.connect(), name, configs);
    init_share_group(&[broker.address()], name, name, 1);
    ShareTestMember::new(&broker.address(), name, "one")
}

fn produce(broker: &Broker, topic: &str, partition: i32, count: usize) {
    let is_accepted = || {
        broker
            .connect()
            .produce(topic, partition, records::batch(&vec!["job"; count]))
            .expect("a response")
            .error
            .code()
            == 0
    };
    eventually("the records are accepted", TIMEOUT, is_accepted);
}

fn produce_keyed(broker: &Broker, topic: &str, key: &str, age_ms: i64) {
    let mut batch = BatchBuilder::new();
    batch.push(records::now_ms() - age_ms, Some(key.as_bytes()), Some(b"job"));
    assert_eq!(
        broker.connect().produce(topic, 0, batch.build().expect("a batch")).expect("a response").error.code(),
        0
    );
}

#[test]
fn record_locks_are_released_on_timeout_or_when_the_session_ends() {
    let _machine = lock::machine_shared();
    let broker = broker("share-locks");
    let mut unresponsive = create_share_group(&broker, "timed", 10, &[SHARE_RESET_EARLIEST, SHORT_LOCKS]);
    assert_eq!(unresponsive.fetch_until_acquired(10), [(0, 9, 1)]);
    let mut other = ShareTestMember::new(&broker.address(), "timed", "other");
    assert_eq!(other.fetch_until_acquired(10), [(0, 9, 2)]);
    assert_eq!(unresponsive.acknowledge(&[(0, 9, ACCEPT)]), 121);

    let mut killed = create_share_group(
        &broker,
        "ended",
        10,
        &[SHARE_RESET_EARLIEST, ("share.record.lock.duration.ms", "60000")],
    );
    assert_eq!(killed.fetch_until_acquired(10), [(0, 9, 1)]);
    let mut waiting = ShareTestMember::new(&broker.address(), "ended", "other");
    waiting.assert_fetch_empty();
    drop(killed);
    waiting.request.max_wait_ms = 10_000;
    assert_eq!(waiting.fetch_once(10), [(0, 9, 2)]);
    for invalid_acks in [
        &[(3, 2, ACCEPT)][..],
        &[(0, 0, 9)],
        &[(2, 3, ACCEPT), (0, 1, ACCEPT)],
        &[(0, i64::MAX, ACCEPT)],
        &[(i64::MIN, 0, ACCEPT)],
    ] {
        assert_eq!(waiting.acknowledge(invalid_acks), 42, "{invalid_acks:?}");
    }
    for (epoch, error) in [(77, 123), (0, 42), (-1, 0), (1, 122)] {
        waiting.request.session_epoch = epoch;
        assert_eq!(waiting.acknowledge(&[(0, 3, ACCEPT)]), error, "epoch {epoch}");
    }
    let mut last = ShareTestMember::new(&broker.address(), "ended", "last");
    last.request.max_wait_ms = 10_000;
    assert_eq!(
        last.fetch_once(10),
        [(4, 9, 3)],
        "closing a session releases its records long before their locks expire"
    );
    assert_eq!(last.acknowledge(&[(8, 9, ACCEPT)]), 0);

    let get_page = |path| http::get(&broker.admin_address(), path).expect("a response").1;
    eventually("the lag counts the unacknowledged records", TIMEOUT, || {
        get_page("/metrics")
            .lines()
            .any(|line| line.contains("_lag") && line.contains("group=\"ended\"") && line.ends_with(" 4"))
    });
    assert!(get_page("/metrics").contains("chronik_share_acknowledged_records_total{type=\"accept\"} 6"));
}

#[test]
fn a_member_that_connects_again_keeps_its_records_when_its_old_connection_ends() {
    let _machine = lock::machine_shared();
    let broker = broker("share-reconnect");
    let mut old = create_share_group(
        &broker,
        "jobs",
        10,
        &[SHARE_RESET_EARLIEST, ("share.record.lock.duration.ms", "60000")],
    );
    assert_eq!(old.fetch_until_acquired(5), [(0, 4, 1)]);
    let mut new = ShareTestMember::new(&broker.address(), "jobs", "one");
    assert_eq!(new.fetch_until_acquired(5), [(5, 9, 1)]);
    drop(old);
    let mut other = ShareTestMember::new(&broker.address(), "jobs", "other");
    (0..3).for_each(|_| other.assert_fetch_empty());
    assert_eq!(new.acknowledge(&[(0, 9, ACCEPT)]), 0);
}

#[test]
fn share_group_starts_at_its_configured_offset_and_then_skips_nothing() {
    let _machine = lock::machine_shared();
    let mut broker = broker("share-starts");
    create_share_group(&broker, "latest", 10, &[]).assert_fetch_empty();
    broker.connect().ensure_topic("recent");
    [3, 2, 0].into_iter().for_each(|hours| produce_keyed(&broker, "recent", "key", hours * 3_600_000));
    broker.kill();
    broker.restart();
    assert_eq!(create_share_group(&broker, "latest", 5, &[]).fetch_until_acquired(100), [(10, 14, 1)]);
    assert_eq!(
        create_share_group(&broker, "recent", 0, &[("share.auto.offset.reset", "by_duration:PT2H30M")])
            .fetch_until_acquired(1),
        [(1, 1, 1)]
    );

    let topic = CreatePartitionsTopic::default()
        .with_name(str_bytes("latest").into())
        .with_count(2)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(10_000);
    let _: CreatePartitionsResponse =
        broker.connect().request(ApiKey::CreatePartitions, 3, &request).expect("a response");
    produce(&broker, "latest", 1, 3);
    init_share_group(&[broker.address()], "latest", "latest", 2);
    let mut added = ShareTestMember::new(&broker.address(), "latest", "other");
    added.request.topics[0].partitions[0].partition = 1;
    assert_eq!(added.fetch_until_acquired(100), [(0, 2, 1)]);

    delete(&mut broker.connect(), "latest");
    assert_eq!(added.acknowledge_and_fetch(&[], 1).fault.code, 100);
    assert_eq!(
        create_share_group(&broker, "latest", 2, &[SHARE_RESET_EARLIEST]).fetch_until_acquired(100),
        [(0, 1, 1)]
    );
}

#[test]
fn deleted_compacted_and_aborted_records_are_skipped() {
    let _machine = lock::machine_shared();
    let mut broker = broker("share-holes");
    let mut member = create_share_group(&broker, "trimmed", 20, &[SHARE_RESET_EARLIEST]);
    assert_eq!(
        (member.fetch_until_acquired(10), member.acknowledge(&[(0, 4, RELEASE)])),
        (vec![(0, 9, 1)], 0)
    );
    delete_records(&mut broker.connect(), "trimmed", 15);
    assert_eq!(
        (member.fetch_until_acquired(100), member.acknowledge(&[(5, 9, ACCEPT)])),
        (vec![(15, 19, 1)], 0)
    );

    let mut committed = create_share_group(
        &broker,
        "committed",
        0,
        &[SHARE_RESET_EARLIEST, ("share.isolation.level", "read_committed")],
    );
    let mut all = create_share_group(&broker, "all", 0, &[SHARE_RESET_EARLIEST]);
    let mut producer = TransactionalProducer::start(&broker, "writer");
    for (should_commit, offset) in [(false, 0), (true, 2)] {
        assert_eq!([producer.produce("committed", "job"), producer.produce("all", "job")], [0, 0]);
        assert_eq!(all.fetch_until_acquired(100), [(offset, offset, 1)]);
        committed.assert_fetch_empty();
        assert_eq!(producer.end_transaction(should_commit), 0);
    }
    assert_eq!(committed.fetch_until_acquired(100), [(2, 2, 1)]);

    create(
        &mut broker.connect(),
        "keyed",
        1,
        &[("segment.ms", "100"), ("min.cleanable.dirty.ratio", "0.01")],
    );
    ["a", "a", "b", "a", "a"].into_iter().for_each(|key| produce_keyed(&broker, "keyed", key, 0));
    let mut member = create_share_group(&broker, "keyed", 0, &[SHARE_RESET_EARLIEST]);
    assert_eq!(
        (member.fetch_until_acquired(2), member.acknowledge(&[(0, 1, RELEASE)])),
        (vec![(0, 1, 1)], 0)
    );
    // Enable compaction only now, because it could otherwise remove offsets 0 and 1 before they are
    // delivered.
    alter(&mut broker.connect(), "keyed", &[("cleanup.policy", "compact")]);
    eventually("the topic is compacted", TIMEOUT, || {
        produce_keyed(&broker, "keyed", "later", 0);
        std::thread::sleep(Duration::from_millis(200));
        let bytes = std::fs::read(broker.first_segment("keyed", 0)).unwrap_or_default();
        let kept = chronik_wal::batch::batches(&bytes).flatten().filter(|(info, _)| info.record_count > 0);
        kept.map(|(info, _)| info.base_offset.0).take(2).eq([2, 4])
    });
    broker.stop_cleanly();
    broker.restart();
    assert_eq!(
        ShareTestMember::new(&broker.address(), "keyed", "one").fetch_until_acquired(2),
        [(2, 2, 1), (4, 4, 1)]
    );
}

#[test]
fn retention_deletes_acquired_released_and_unread_records() {
    let _machine = lock::machine_shared();
    let options =
        Options::default().with_short_group_intervals().kafka("log.retention.check.interval.ms", "100");
    let broker = Broker::start_with("share-retention", options);
    let mut member = create_share_group(&broker, "aged", 0, &[SHARE_RESET_EARLIEST]);
    (0..6).for_each(|_| produce_keyed(&broker, "aged", "key", 7_200_000));
    assert_eq!(
        (member.fetch_until_acquired(4), member.acknowledge(&[(0, 1, RELEASE)])),
        (vec![(0, 3, 1)], 0)
    );
    alter(&mut broker.connect(), "aged", &[("retention.ms", "3600000")]);
    eventually("retention has deleted the records", TIMEOUT, || {
        broker.connect().fetch("aged", 0, 5, 0).expect("a response").error.code() == 1
    });
    member.assert_fetch_empty();
    produce(&broker, "aged", 0, 2);
    assert_eq!(
        (member.acknowledge(&[(2, 3, RELEASE)]), member.fetch_until_acquired(100)),
        (0, vec![(6, 7, 1)])
    );
}

/// Each round has ten records. Four are accepted, two are released, and four are still acquired when a node
/// fails.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn only_unaccepted_records_are_redelivered_after_any_node_fails() {
    let _machine = lock::machine_shared();
    let options =
        cluster::Options::default().with_short_group_intervals().with_proxies().without_leader_rebalance();
    let mut cluster = Cluster::start_with("share-failover", options);
    create_replicated(&mut cluster.connect(1), "jobs", 1, &[]);
    alter_group(&mut cluster.connect(1), "jobs", &[SHARE_RESET_EARLIEST]);
    cluster.wait_in_sync("jobs", FORMATION_TIMEOUT);
    init_share_group(&[1, 2, 3].map(|id| cluster.address(id)), "jobs", "jobs", 1);
    for fault in ["kill", "kill the share coordinator", "cut", "pause"] {
        cluster.wait_healthy(FORMATION_TIMEOUT);
        let (base_offset, leader) = (cluster.produce("jobs", 0, &["job"; 10]).1, cluster.leader("jobs", 0));
        let mut old = ShareTestMember::new(&cluster.address(leader), "jobs", "old");
        assert_eq!(old.fetch_until_acquired(100), [(base_offset, base_offset + 9, 1)], "{fault}");
        assert_eq!(
            old.acknowledge(&[
                (base_offset + 2, base_offset + 5, ACCEPT),
                (base_offset + 6, base_offset + 7, RELEASE)
            ]),
            0
        );
        let victim =
            if fault.ends_with("coordinator") { cluster.leader("__share_group_state", 0) } else { leader };
        let others: Vec<i32> = cluster.ids().into_iter().filter(|id| *id != victim).collect();
        match fault {
            "cut" => cluster.network_faults().isolate(victim, &others),
            "pause" => cluster.pause(victim),
            _ => cluster.kill(victim),
        }
        let mut old = (!fault.starts_with("kill")).then_some(old);
        assert!(
            fault != "cut"
                || old
                    .as_mut()
                    .is_some_and(|old| old.acknowledge(&[(base_offset, base_offset + 1, ACCEPT)]) != 0)
        );
        let is_leader = |id: &&i32| {
            cluster
                .view(**id)
                .and_then(|view| view.leaders("jobs"))
                .is_some_and(|leaders| leaders[&0] == **id)
        };
        let mut next_leader = None;
        eventually("another node leads", TIMEOUT, || {
            next_leader = others.iter().find(is_leader).copied();
            next_leader.is_some()
        });
        let mut new = ShareTestMember::new(&cluster.address(next_leader.expect("a leader")), "jobs", "new");
        // A leader that has survived may serve the new member before it sees the old one's connection close.
        let mut redelivered = Vec::new();
        while redelivered.len() < 6 {
            for (first, last, delivery_count) in new.fetch_until_acquired(100) {
                redelivered.extend((first..=last).map(|offset| (offset - base_offset, delivery_count)));
            }
        }
        redelivered.sort_unstable();
        assert_eq!(redelivered, [0, 1, 6, 7, 8, 9].map(|record| (record, 2)), "{fault}");
        assert_eq!(
            new.acknowledge(&[
                (base_offset, base_offset + 1, ACCEPT),
                (base_offset + 6, base_offset + 9, ACCEPT)
            ]),
            0
        );
        match fault {
            "cut" => cluster.network_faults().heal(),
            "pause" => cluster.resume(victim),
            _ => drop(cluster.restart(victim)),
        }
        assert!(
            old.is_none_or(|mut old| old.acknowledge(&[(base_offset + 8, base_offset + 9, RELEASE)]) != 0),
            "{fault}"
        );
    }
}
