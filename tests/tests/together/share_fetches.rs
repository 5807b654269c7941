//! Tests when a share fetch completes and how much it returns: its time, byte and record limits, across
//! several shards.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use chronik_net::codec::modern::{Acknowledged, ModernRequest, ModernResponse, ShareFetch};
use chronik_tests::broker::{Broker, Options};
use chronik_tests::groups::{SHARE_RESET_EARLIEST, ShareTestMember, init_share_group};
use chronik_tests::process::eventually;
use chronik_tests::topics::{alter_group, create};
use chronik_tests::wire::Connection;
use chronik_tests::{lock, records};

const PARTITIONS: i32 = 4;
/// A maximum wait that exceeds the test client's timeout, so a fetch that waits this long fails the test.
const FOREVER_MS: i32 = 600_000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A share group member whose session covers all partitions of the topic `jobs`.
struct Member {
    connection: Connection,
    request: ShareFetch,
}

impl Member {
    fn new(broker: &Broker) -> Self {
        let mut request = ShareTestMember::new(&broker.address(), "jobs", "one").request;
        request.topics[0].partitions =
            (0..PARTITIONS).map(|partition| Acknowledged { partition, ..Default::default() }).collect();
        (request.max_records, request.max_wait_ms) = (100, FOREVER_MS);
        Self { connection: broker.connect(), request }
    }

    /// Sends one fetch and returns the partition of each acquired record.
    fn fetch(&mut self) -> Vec<i32> {
        let response = self.connection.call_group_api(&ModernRequest::ShareFetch(self.request.clone()));
        let ModernResponse::ShareFetch(response) = response else { panic!("{response:?}") };
        self.request.session_epoch += 1;
        let mut found = Vec::new();
        for partition_response in response.topics.iter().flat_map(|topic| &topic.partitions) {
            let offsets =
                partition_response.acquired.iter().flat_map(|range| range.first_offset..=range.last_offset);
            found.extend(offsets.map(|_| partition_response.partition));
        }
        found
    }
}

fn produce(broker: &Broker, partition: i32, count: usize) {
    eventually("the records are accepted", TIMEOUT, || {
        let response = broker.connect().produce("jobs", partition, records::batch(&vec![[b'j'; 100]; count]));
        response.expect("a response").error.code() == 0
    });
}

/// Starts a broker with a share group that has consumed one record from each partition.
fn start(name: &str) -> (Broker, Member) {
    let broker = Broker::start_with(name, Options::default().with_short_group_intervals().shards(2));
    create(&mut broker.connect(), "jobs", PARTITIONS, &[]);
    alter_group(
        &mut broker.connect(),
        "jobs",
        &[SHARE_RESET_EARLIEST, ("share.record.lock.duration.ms", "60000")],
    );
    init_share_group(&[broker.address()], "jobs", "jobs", PARTITIONS as usize);
    let mut member = Member::new(&broker);
    for partition in 0..PARTITIONS {
        produce(&broker, partition, 1);
        eventually("the record is delivered", TIMEOUT, || member.fetch() == [partition]);
    }
    (broker, member)
}

/// Starts a fetch, produces `batches` while the fetch waits, and returns the fetch's result. Each batch is
/// given as a partition and a record count.
fn fetch_while_producing(broker: &Broker, member: &mut Member, batches: &[(i32, usize)]) -> Vec<i32> {
    std::thread::scope(|scope| {
        let response = scope.spawn(|| member.fetch());
        for (partition, count) in batches {
            std::thread::sleep(Duration::from_millis(50));
            produce(broker, *partition, *count);
        }
        response.join().expect("a response")
    })
}

#[test]
fn share_fetch_waits_only_until_min_bytes_or_max_wait() {
    let _machine = lock::machine_shared();
    let (broker, mut member) = start("share-waits");
    for partition in 0..PARTITIONS {
        assert_eq!(fetch_while_producing(&broker, &mut member, &[(partition, 1)]), [partition]);
    }
    member.request.min_bytes = 1_000;
    assert_eq!(fetch_while_producing(&broker, &mut member, &[(1, 1), (1, 10)]), [1; 11]);
    member.request.max_wait_ms = 300;
    let requested_at = Instant::now();
    produce(&broker, 2, 1);
    assert_eq!(member.fetch(), [2]);
    assert!(
        requested_at.elapsed() >= Duration::from_millis(290),
        "the fetch returned fewer than min_bytes before max_wait"
    );
    (member.request.min_bytes, member.request.max_wait_ms) = (0, FOREVER_MS);
    assert!(member.fetch().is_empty());
}

#[test]
fn limits_apply_across_shards_and_partitions_are_served_round_robin() {
    let _machine = lock::machine_shared();
    let (broker, mut member) = start("share-limits");
    (0..PARTITIONS * 5).for_each(|number| produce(&broker, number % PARTITIONS, 10));
    // The first batch is returned regardless of its size.
    for (max_records, max_bytes, min_bytes, expected_count) in
        [(100, 1, 1, 10), (7, 1 << 20, 1, 7), (7, 1 << 20, 2, 7)]
    {
        member.request = ShareFetch { max_records, max_bytes, min_bytes, ..member.request };
        let responses: Vec<_> = (0..PARTITIONS).map(|_| member.fetch()).collect();
        assert!(responses.iter().all(|response| response.len() == expected_count), "{responses:?}");
        assert!(
            BTreeSet::from_iter(responses.concat()).into_iter().eq(0..PARTITIONS),
            "with min_bytes {min_bytes}, not every partition was served: {responses:?}"
        );
    }
}

#[test]
fn new_session_gets_the_records_that_an_abandoned_fetch_was_waiting_for() {
    let _machine = lock::machine_shared();
    let (broker, mut old) = start("share-successor");
    old.connection.send_group_request(&ModernRequest::ShareFetch(old.request));
    let mut new = Member::new(&broker);
    new.request.max_wait_ms = 100;
    // The broker may redeliver the old session's records to the new session.
    eventually("no more records are delivered", TIMEOUT, || new.fetch().is_empty());
    new.request.max_wait_ms = FOREVER_MS;
    for partition in 0..PARTITIONS {
        produce(&broker, partition, 2);
        assert_eq!(new.fetch(), [partition; 2]);
    }
}
