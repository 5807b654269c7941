//! A client that repeats one round of operations, and retries each with the metadata of one node after another. It
//! pauses between rounds, so that a fault also meets quiescent partitions.

use std::collections::VecDeque;

use chronik_core_coordinator::transaction::{
    ProducerIdAndEpoch, TransactionOperation, TransactionRequest, TransactionResponse,
};
use chronik_core_coordinator::{GroupResponse, RequestKind};
use chronik_core_metadata::names::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use chronik_core_metadata::requests::{ControllerReply, ControllerRequest};
use chronik_core_metadata::snapshot::{PartitionView, Snapshot};
use chronik_core_shard::message::{
    Acks, FetchSlice, HeaderTrust, Isolation, ProduceItem, ProduceSlice, Reply, Request,
};
use chronik_net_codec::ErrorCode;
use chronik_net_codec::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use chronik_net_codec::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use chronik_net_codec::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_tests::topics::str_bytes;
use chronik_wal::records::BatchBuilder;
use chronik_wal::types::RaftGroupId;
use rand::Rng;

use crate::clients::records::end_offset_of;
use crate::clients::requests::{fetch_item, group_request};
use crate::clients::{PendingRequest, Target};
use crate::setup::{WALL_START_MS, node_id, node_number};
use crate::world::World;

/// The name of the prober's topic, of its consumer group and of its transactional id.
pub(super) const TOPIC: &str = "probed";
const PARTITIONS: i32 = 3;

/// Timeout of one request, and the time within which one of an operation's requests must succeed.
const TIMEOUT_MS: u32 = 1_500;
const OPERATION_US_MAX: u64 = 12_000_000;

#[derive(Clone, Debug)]
enum Operation {
    CreateTopic(String, i32),
    CreateInternalTopic(&'static str),
    ProducerId,
    Produce(i32),
    /// Reads a partition from an offset to its end.
    Fetch(i32, i64),
    Commit,
    /// Succeeds only once the markers of the previous transaction are written.
    InitTransactions,
    AddPartitions,
    EndTransaction,
    /// Reassigns partition 0 to this node alone.
    ReassignToNode(usize),
}

#[derive(Default)]
pub(super) struct Prober {
    operations: VecDeque<Operation>,
    rounds: usize,
    attempts: usize,
    /// When the first operation may start.
    operation_start_us: u64,
    /// The id and the deadline of the request in flight.
    in_flight: Option<(u64, u64)>,
    last_reply: String,
    producer_id: Option<i64>,
    producer: Option<ProducerIdAndEpoch>,
}

impl Prober {
    pub(super) fn queue_reassignment_to(&mut self, node: usize) {
        self.operations.push_back(Operation::ReassignToNode(node));
    }

    /// Lets the time limit of the current operation begin no earlier than now.
    pub(super) fn restart_time_limit(&mut self, now_us: u64) {
        self.operation_start_us = self.operation_start_us.max(now_us);
    }

    fn plan_round(&mut self) {
        use Operation::*;
        match self.rounds {
            0 => self.operations.extend([
                CreateTopic(TOPIC.to_owned(), PARTITIONS),
                CreateInternalTopic(CONSUMER_OFFSETS),
                CreateInternalTopic(TRANSACTION_STATE),
                ProducerId,
            ]),
            round => self.operations.push_back(CreateTopic(format!("{TOPIC}-{round}"), 1)),
        }
        self.operations
            .extend((0..PARTITIONS).flat_map(|partition| [Produce(partition), Fetch(partition, 0)]));
        self.operations.extend([Commit, InitTransactions, AddPartitions, EndTransaction]);
        self.rounds += 1;
    }
}

impl World {
    /// Sends the next request. `healthy_nodes` has the nodes that must serve clients.
    pub(super) fn probe_progress(&mut self, healthy_nodes: &[usize]) -> Result<(), String> {
        let (now_us, prober) = (self.now_us(), &mut self.liveness.prober);
        let Some(operation) = prober.operations.front().cloned() else {
            prober.operation_start_us = now_us + self.rng.random_range(0..3_000_000);
            prober.plan_round();
            return Ok(());
        };
        if !healthy_nodes.is_empty() && now_us > prober.operation_start_us + OPERATION_US_MAX {
            return Err(format!("{operation:?} is stuck ({:.200})", prober.last_reply));
        }
        if let Some((id, _)) = prober.in_flight.take_if(|(_, until_us)| *until_us <= now_us) {
            self.clients.abandoned_call_ids.extend(self.pending_requests.remove(&id).map(|_| id));
        }
        if now_us < prober.operation_start_us || prober.in_flight.is_some() {
            return Ok(());
        }
        prober.attempts += 1;
        let node = match operation {
            // Each working node must be able to create a topic.
            Operation::CreateTopic(..) if !healthy_nodes.is_empty() => {
                healthy_nodes[prober.rounds % healthy_nodes.len()]
            }
            _ => prober.attempts % self.nodes.len(),
        };
        let snapshot =
            self.nodes[node].snapshot.clone().filter(|snapshot| snapshot.brokers.len() == self.nodes.len());
        if let Some((target, request)) =
            snapshot.and_then(|snapshot| self.probe_request(&snapshot, operation))
        {
            self.liveness.prober.in_flight =
                Some((self.clients.next_call_id, now_us + u64::from(TIMEOUT_MS - 10) * 1_000));
            self.send_request(target, Vec::new(), 14, PendingRequest::Liveness, u64::MAX, request);
        }
        Ok(())
    }

    fn probe_request(&self, snapshot: &Snapshot, operation: Operation) -> Option<(Target, Request)> {
        let prober = &self.liveness.prober;
        let leader = |view: &PartitionView| {
            let node =
                view.leader.map(|leader| leader.node).filter(|node| !snapshot.fenced.contains(node))?;
            self.target(node_number(node), view.group)
        };
        let metadata_target = self.target(node_number(snapshot.node), RaftGroupId::METADATA)?;
        let controller_request = |request| {
            Some((
                metadata_target,
                Request::Controller { request: Box::new(request), timeout_ms: TIMEOUT_MS },
            ))
        };
        let transaction_request = |txn_operation| {
            let target = leader(snapshot.coordinator_partition(TRANSACTION_STATE, TOPIC)?.1)?;
            Some((
                target,
                Request::Transaction {
                    partition: target.group,
                    request: Box::new(TransactionRequest { id: TOPIC.into(), question: txn_operation }),
                },
            ))
        };
        match operation {
            Operation::CreateTopic(name, partitions) => {
                let config = CreatableTopicConfig::default()
                    .with_name(str_bytes("segment.ms"))
                    .with_value(Some(str_bytes("1000")));
                let topic = CreatableTopic::default()
                    .with_name(str_bytes(&name).into())
                    .with_num_partitions(partitions)
                    .with_replication_factor(3)
                    .with_configs(vec![config]);
                controller_request(ControllerRequest::CreateTopics(
                    CreateTopicsRequest::default().with_topics(vec![topic]),
                ))
            }
            Operation::CreateInternalTopic(name) => {
                controller_request(ControllerRequest::AutoCreate(vec![name.to_owned()]))
            }
            Operation::ReassignToNode(node) => {
                let partition =
                    ReassignablePartition::default().with_replicas(Some(vec![node_id(node).0.into()]));
                let topic = ReassignableTopic::default()
                    .with_name(str_bytes(TOPIC).into())
                    .with_partitions(vec![partition]);
                controller_request(ControllerRequest::Reassign(
                    AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]),
                ))
            }
            Operation::ProducerId => Some((metadata_target, Request::ProducerId)),
            Operation::Produce(partition) => {
                let target = leader(snapshot.topic(TOPIC)?.partition(partition)?)?;
                let mut builder = BatchBuilder::new();
                builder.push(WALL_START_MS + (self.now_us() / 1_000) as i64, None, Some(&[7; 100]));
                let item = ProduceItem {
                    group: target.group,
                    records: builder.build().ok()?,
                    header: HeaderTrust::Claimed,
                    transaction: None,
                };
                Some((
                    target,
                    Request::Produce(ProduceSlice {
                        acks: Acks::All,
                        timeout_ms: TIMEOUT_MS,
                        items: vec![item],
                    }),
                ))
            }
            Operation::Fetch(partition, offset) => {
                let target = leader(snapshot.topic(TOPIC)?.partition(partition)?)?;
                let (isolation, items) = (Isolation::ReadUncommitted, vec![fetch_item(target.group, offset)]);
                Some((
                    target,
                    Request::Fetch(FetchSlice {
                        min_bytes: 0,
                        max_bytes: 1 << 20,
                        max_wait_ms: 0,
                        isolation,
                        items,
                        elsewhere: None,
                    }),
                ))
            }
            Operation::Commit => {
                let target = leader(snapshot.coordinator_partition(CONSUMER_OFFSETS, TOPIC)?.1)?;
                let topic = OffsetCommitRequestTopic::default()
                    .with_topic_id(snapshot.topic(TOPIC)?.id)
                    .with_partitions(vec![OffsetCommitRequestPartition::default()]);
                let commit = OffsetCommitRequest::default()
                    .with_group_id(str_bytes(TOPIC).into())
                    .with_topics(vec![topic]);
                Some((target, group_request(target.group, RequestKind::OffsetCommit(commit), 10)))
            }
            Operation::InitTransactions => transaction_request(TransactionOperation::Init {
                timeout_ms: 60_000,
                former: None,
                spare: prober.producer_id,
            }),
            Operation::AddPartitions => {
                let partitions = (0..PARTITIONS).map(|partition| (TOPIC.into(), partition)).collect();
                transaction_request(TransactionOperation::Add {
                    producer: prober.producer?,
                    partitions,
                    version: 1,
                })
            }
            Operation::EndTransaction => transaction_request(TransactionOperation::End {
                producer: prober.producer?,
                commits: true,
                version: 1,
                spare: None,
            }),
        }
    }

    pub(crate) fn on_probe_response(&mut self, reply: &Reply) {
        let (now_us, prober) = (self.now_us(), &mut self.liveness.prober);
        prober.in_flight = None;
        let has_succeeded = match (prober.operations.front_mut(), reply) {
            (Some(Operation::CreateInternalTopic(name)), _) => {
                self.nodes[0].snapshot.as_ref().is_some_and(|snapshot| snapshot.topic(name).is_some())
            }
            (Some(Operation::ReassignToNode(_)), Reply::Controller(reply)) => {
                matches!(&**reply, ControllerReply::Reassign(response)
                    if response.error_code == 0 && response.responses[0].partitions[0].error_code == 0)
            }
            (_, Reply::Controller(reply)) => {
                let exists = |code| code == 0 || code == ErrorCode::TopicAlreadyExists.code();
                matches!(&**reply, ControllerReply::CreateTopics(response) if exists(response.topics[0].error_code))
            }
            (_, Reply::ProducerId(id)) => {
                prober.producer_id = id.ok();
                id.is_ok()
            }
            (_, Reply::Produce(outcomes)) => outcomes[0].error == ErrorCode::None,
            (Some(Operation::Fetch(_, offset)), Reply::Fetch(outcomes))
                if outcomes[0].error == ErrorCode::None =>
            {
                if let Some(end) = end_offset_of(&outcomes[0].records) {
                    (*offset, prober.operation_start_us) = (end, now_us);
                }
                *offset >= outcomes[0].high_watermark.0
            }
            (_, Reply::Group(response)) => {
                matches!(&**response, GroupResponse::OffsetCommit(response) if response.topics[0].partitions[0].error_code == 0)
            }
            (Some(Operation::InitTransactions), Reply::Transaction(response)) => {
                prober.producer = if let TransactionResponse::Producer(producer) = **response {
                    Some(producer)
                } else {
                    None
                };
                prober.producer.is_some()
            }
            (_, Reply::Transaction(response)) => !matches!(**response, TransactionResponse::Refused(_)),
            _ => false,
        };
        if has_succeeded {
            prober.operations.pop_front();
            prober.operation_start_us = now_us;
            self.count("probes succeeded");
        } else {
            prober.last_reply = format!("{reply:?}");
        }
    }
}
