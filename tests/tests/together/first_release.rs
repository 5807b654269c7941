//! A data directory from the first release must open without loss and remain usable. The fixture was written
//! by the server of commit 84dfb83, which was killed while running. It holds three topics, a consumer group's
//! offsets and an idempotent producer.
//!
//! To regenerate the archive with that commit's server, run:
//! `CHRONIK_SERVER=SERVER cargo test -p chronik-tests --test together writes_the_directory -- --ignored`

use std::time::Duration;

use chronik_net::codec::{ApiKey, ErrorCode};
use chronik_tests::broker::Broker;
use chronik_tests::process::eventually;
use chronik_tests::records::{batch, idempotent_batch, read_all};
use chronik_tests::topics::{create, str_bytes};
use chronik_tests::wire::Connection;
use chronik_tests::{lock, paths, stored};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    FindCoordinatorRequest, FindCoordinatorResponse, OffsetCommitRequest, OffsetCommitResponse,
    OffsetFetchRequest, OffsetFetchResponse,
};

const FIXTURE_COMMIT: &str = "84dfb83";
const GROUP: &str = "readers";
const PRODUCER: i64 = 4_711;
/// Number of single-record batches from the idempotent producer.
const IDEMPOTENT_BATCH_COUNT: i32 = 20;
const VALUES: usize = 300;

fn values(topic: &str) -> Vec<String> {
    (0..VALUES).map(|number| format!("{topic} {number}")).collect()
}

fn fill(connection: &mut Connection) {
    create(connection, "orders", 2, &[]);
    create(connection, "prices", 1, &[("compression.type", "lz4"), ("segment.bytes", "1048576")]);
    create(connection, "counted", 1, &[]);
    for (topic, partition) in [("orders", 0), ("orders", 1), ("prices", 0)] {
        for chunk in values(topic).chunks(50) {
            let response = connection.produce(topic, partition, batch(chunk)).expect("a response");
            assert_eq!(response.error, ErrorCode::None);
        }
    }
    for sequence in 0..IDEMPOTENT_BATCH_COUNT {
        let record_batch = idempotent_batch(PRODUCER, 0, sequence, &[sequence.to_string()]);
        let response = connection.produce("counted", 0, record_batch).expect("a response");
        assert_eq!((response.error, response.base_offset), (ErrorCode::None, i64::from(sequence)));
    }
    let partition = |(number, offset)| {
        OffsetCommitRequestPartition::default().with_partition_index(number).with_committed_offset(offset)
    };
    let topic = OffsetCommitRequestTopic::default()
        .with_name(str_bytes("orders").into())
        .with_partitions([(0, 120), (1, 70)].into_iter().map(partition).collect());
    let request = OffsetCommitRequest::default()
        .with_group_id(str_bytes(GROUP).into())
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    // FindCoordinator creates the offsets topic.
    let find = FindCoordinatorRequest::default().with_coordinator_keys(vec![str_bytes(GROUP)]);
    eventually("the offset commit succeeds", Duration::from_secs(20), || {
        let _: FindCoordinatorResponse =
            connection.request(ApiKey::FindCoordinator, 4, &find).expect("a FindCoordinator response");
        let response: OffsetCommitResponse =
            connection.request(ApiKey::OffsetCommit, 8, &request).expect("an OffsetCommit response");
        response.topics[0].partitions.iter().all(|partition| partition.error_code == 0)
    });
}

fn committed_offsets(connection: &mut Connection) -> Vec<i64> {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(str_bytes("orders").into())
        .with_partition_indexes(vec![0, 1]);
    let request =
        OffsetFetchRequest::default().with_group_id(str_bytes(GROUP).into()).with_topics(Some(vec![topic]));
    let response: OffsetFetchResponse =
        connection.request(ApiKey::OffsetFetch, 7, &request).expect("an OffsetFetch response");
    response.topics.iter().flat_map(|topic| &topic.partitions).map(|found| found.committed_offset).collect()
}

#[test]
fn first_release_data_opens_intact_and_stays_usable() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("first-release");
    let mut broker = stored::start_broker(FIXTURE_COMMIT, directory.path());
    for sequence in [IDEMPOTENT_BATCH_COUNT, IDEMPOTENT_BATCH_COUNT + 1] {
        let mut connection = broker.connect();
        for (topic, partition) in [("orders", 0), ("orders", 1), ("prices", 0)] {
            let read = read_all(&mut connection, topic, partition).expect("the partition can be read");
            let read: Vec<String> =
                read.iter().map(|record| String::from_utf8_lossy(&record.value).into_owned()).collect();
            assert_eq!(read, values(topic), "{topic}-{partition}");
        }
        eventually("the group's offsets are returned", Duration::from_secs(20), || {
            committed_offsets(&mut connection) == [120, 70]
        });
        // The producer sends its newest batch once more, then the next one.
        for next in [sequence - 1, sequence] {
            let record_batch = idempotent_batch(PRODUCER, 0, next, &[next.to_string()]);
            let response = connection.produce("counted", 0, record_batch).expect("a response");
            assert_eq!((response.error, response.base_offset), (ErrorCode::None, i64::from(next)));
        }
        broker.kill();
        broker.restart();
    }
}

#[test]
#[ignore = "regenerates the fixture; needs the server of the first release"]
fn on_demand_writes_the_directory() {
    let broker = Broker::start_with("first-release", stored::options());
    fill(&mut broker.connect());
    // Wait until some of the data has reached the partition files.
    std::thread::sleep(Duration::from_secs(3));
    let record_batch = idempotent_batch(
        PRODUCER,
        0,
        IDEMPOTENT_BATCH_COUNT - 1,
        &[(IDEMPOTENT_BATCH_COUNT - 1).to_string()],
    );
    let _ = broker.connect().produce("counted", 0, record_batch);
    stored::save_fixture(FIXTURE_COMMIT, broker);
}
