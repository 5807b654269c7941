//! A transactional producer and a `read_committed` reader built on the test client. The test controls every
//! request, so it can send requests in an order that no client library would use.

use std::collections::HashMap;
use std::time::Duration;

use chronik_net::codec::ApiKey;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, EndTxnRequest, EndTxnResponse, FetchRequest,
    FetchResponse, FindCoordinatorRequest, FindCoordinatorResponse, InitProducerIdRequest,
    InitProducerIdResponse, ListOffsetsRequest, ListOffsetsResponse, OffsetFetchRequest, OffsetFetchResponse,
    ProduceRequest, ProduceResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};

use crate::broker::Broker;
use crate::cluster::{Cluster, FORMATION_TIMEOUT};
use crate::process::eventually;
use crate::records::transactional_batch;
use crate::topics::str_bytes;
use crate::wire::Connection;

/// Time limit for waits, long enough for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(20);
/// FindCoordinator key type for groups.
pub const GROUP_KEY_TYPE: i8 = 0;
/// FindCoordinator key type for transactional ids.
pub const TRANSACTION_KEY_TYPE: i8 = 1;
/// The `read_uncommitted` isolation level, which sees all records.
pub const READ_UNCOMMITTED: i8 = 0;
/// The `read_committed` isolation level, which stops at the oldest open transaction.
pub const READ_COMMITTED: i8 = 1;

/// Waits until a group or transactional id has a coordinator. The first such request creates the
/// coordinator's internal topic.
pub fn find_coordinator(connection: &mut Connection, key_type: i8, name: &str) {
    let request = FindCoordinatorRequest::default()
        .with_key_type(key_type)
        .with_coordinator_keys(vec![str_bytes(name)]);
    eventually("a coordinator is found", TIMEOUT, || {
        let response: FindCoordinatorResponse =
            connection.request(ApiKey::FindCoordinator, 4, &request).expect("a response");
        response.coordinators[0].error_code == 0
    });
}

/// A transactional producer whose epoch is bumped by each transaction.
pub struct TransactionalProducer {
    /// Connection to the test's only broker.
    pub connection: Connection,
    /// The transactional id.
    pub transactional_id: String,
    /// The producer id.
    pub producer_id: i64,
    /// The producer epoch of the open transaction, or of the next one.
    pub epoch: i16,
    /// The transaction version, 2 or 1. With version 1 the test adds partitions itself and the epoch is not
    /// bumped.
    pub transaction_version: i16,
    /// The next sequence number for each topic. Each topic has one partition.
    pub sequences: HashMap<String, i32>,
}

impl TransactionalProducer {
    /// Initializes the transactional id, fencing its previous producer.
    #[must_use]
    pub fn start(broker: &Broker, id: &str) -> Self {
        let mut connection = broker.connect();
        find_coordinator(&mut connection, TRANSACTION_KEY_TYPE, id);
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(str_bytes(id).into()))
            .with_transaction_timeout_ms(60_000)
            .with_producer_id((-1).into())
            .with_producer_epoch(-1);
        let mut response = InitProducerIdResponse::default();
        eventually("InitProducerId succeeds", TIMEOUT, || {
            response = connection.request(ApiKey::InitProducerId, 5, &request).expect("a response");
            response.error_code == 0
        });
        let producer = response.producer_id.0;
        Self {
            connection,
            transactional_id: id.to_owned(),
            producer_id: producer,
            epoch: response.producer_epoch,
            transaction_version: 2,
            sequences: HashMap::new(),
        }
    }

    /// Adds partition 0 of a topic to the transaction, as a client of transaction version 1 must. The next record is rejected
    /// if that fails.
    pub fn add_partition(&mut self, topic: &str) {
        let topic =
            AddPartitionsToTxnTopic::default().with_name(str_bytes(topic).into()).with_partitions(vec![0]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(str_bytes(&self.transactional_id).into())
            .with_v3_and_below_producer_id(self.producer_id.into())
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let _: AddPartitionsToTxnResponse =
            self.connection.request(ApiKey::AddPartitionsToTxn, 3, &request).expect("a response");
    }

    /// Sends one record and returns the error code.
    pub fn produce(&mut self, topic: &str, value: &str) -> i16 {
        let sequence = self.sequences.entry(topic.to_owned()).or_default();
        let records = transactional_batch(self.producer_id, self.epoch, *sequence, &[value]);
        let partition = PartitionProduceData::default().with_index(0).with_records(Some(records.freeze()));
        let topic = TopicProduceData::default().with_name(str_bytes(topic).into());
        let request = ProduceRequest::default()
            .with_transactional_id(Some(str_bytes(&self.transactional_id).into()))
            .with_acks(-1)
            .with_timeout_ms(10_000)
            .with_topic_data(vec![topic.with_partition_data(vec![partition])]);
        let mut error = 0;
        // Clients retry while the markers of the previous transaction are being written.
        eventually("the previous transaction is complete", TIMEOUT, || {
            let response: ProduceResponse = self
                .connection
                .request(ApiKey::Produce, 10 + self.transaction_version, &request)
                .expect("a response");
            error = response.responses[0].partition_responses[0].error_code;
            error != chronik_net::codec::ErrorCode::ConcurrentTransactions.code()
        });
        *sequence += i32::from(error == 0);
        error
    }

    /// Ends the transaction and returns the error code.
    pub fn end_transaction(&mut self, should_commit: bool) -> i16 {
        let request = EndTxnRequest::default()
            .with_transactional_id(str_bytes(&self.transactional_id).into())
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch)
            .with_committed(should_commit);
        let response: EndTxnResponse = self
            .connection
            .request(ApiKey::EndTxn, 3 + self.transaction_version, &request)
            .expect("a response");
        if response.error_code == 0 && self.transaction_version == 2 {
            (self.producer_id, self.epoch) = (response.producer_id.0, response.producer_epoch);
            self.sequences.clear();
        }
        response.error_code
    }

    /// Adds an offset commit for `group` to the transaction.
    pub fn commit_offset(&mut self, group: &str, topic: &str, offset: i64) -> i16 {
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default().with_name(str_bytes(topic).into());
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(str_bytes(&self.transactional_id).into())
            .with_group_id(str_bytes(group).into())
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch)
            .with_generation_id(-1)
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        let response: TxnOffsetCommitResponse =
            self.connection.request(ApiKey::TxnOffsetCommit, 5, &request).expect("a response");
        response.topics[0].partitions[0].error_code
    }
}

/// Sends one `read_committed` fetch. Returns the last stable offset, whether the response has records, and
/// the first offset of each aborted transaction that the response lists.
pub fn fetch(connection: &mut Connection, topic: &str, offset: i64, wait_ms: i32) -> (i64, bool, Vec<i64>) {
    let partition = FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(str_bytes(topic).into()).with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_max_wait_ms(wait_ms)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_isolation_level(READ_COMMITTED)
        .with_topics(vec![topic]);
    let response: FetchResponse = connection.request(ApiKey::Fetch, 12, &request).expect("a response");
    let partition = &response.responses[0].partitions[0];
    assert_eq!(partition.error_code, 0);
    let aborted =
        partition.aborted_transactions.iter().flatten().map(|transaction| transaction.first_offset).collect();
    let has_records = partition.records.as_ref().is_some_and(|has_records| !has_records.is_empty());
    (partition.last_stable_offset, has_records, aborted)
}

/// Returns the end offset of a topic's partition 0 at the given isolation level.
pub fn end_offset(connection: &mut Connection, topic: &str, isolation: i8) -> i64 {
    let partition = ListOffsetsPartition::default().with_timestamp(-1);
    let topic =
        ListOffsetsTopic::default().with_name(str_bytes(topic).into()).with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default()
        .with_replica_id((-1).into())
        .with_isolation_level(isolation)
        .with_topics(vec![topic]);
    let response: ListOffsetsResponse =
        connection.request(ApiKey::ListOffsets, 7, &request).expect("a response");
    response.topics[0].partitions[0].offset
}

/// Returns the error code and committed offset of a group for a topic's partition 0. `require_stable` sets the
/// request's `require_stable`, so that offsets pending in open transactions are taken into account.
pub fn committed_offset(
    connection: &mut Connection,
    group: &str,
    topic: &str,
    require_stable: bool,
) -> (i16, i64) {
    let topic = OffsetFetchRequestTopics::default().with_name(str_bytes(topic).into());
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(str_bytes(group).into())
        .with_topics(Some(vec![topic.with_partition_indexes(vec![0])]));
    let request = OffsetFetchRequest::default().with_groups(vec![group]).with_require_stable(require_stable);
    let response: OffsetFetchResponse =
        connection.request(ApiKey::OffsetFetch, 8, &request).expect("a response");
    let found = &response.groups[0].topics[0].partitions[0];
    (found.error_code, found.committed_offset)
}

impl Cluster {
    /// Starts a transactional producer, and returns its id and epoch.
    pub fn start_transactional_producer(&mut self, id: &str) -> (i64, i16) {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(str_bytes(id).into()))
            .with_transaction_timeout_ms(60_000);
        let mut producer = None;
        self.wait("a coordinator responds", FORMATION_TIMEOUT, |cluster| {
            producer = cluster.running_ids().into_iter().find_map(|node| {
                let response: InitProducerIdResponse =
                    cluster.connect(node).request(ApiKey::InitProducerId, 4, &request).ok()?;
                (response.error_code == 0).then_some((response.producer_id.0, response.producer_epoch))
            });
            producer.is_some()
        });
        producer.unwrap()
    }
}
