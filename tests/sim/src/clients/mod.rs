//! The simulated clients: their sent batches, their pending requests and the choice of their next operation.
//!
//! A request gets exactly one response, unless the process that received it exits. A request with a timeout
//! must get its response by a deadline. Clients can reach every running node, regardless of network
//! partitions between the nodes, and trust the metadata of any node.

pub(crate) mod acls;
pub(crate) mod admin;
pub(crate) mod balancer;
pub(crate) mod churn;
pub(crate) mod classic_members;
pub(crate) mod consumers;
pub(crate) mod dead_letters;
pub(crate) mod followers;
pub(crate) mod groups;
pub(crate) mod idle_consumer;
pub(crate) mod mirrored_groups;
pub(crate) mod mirrors;
pub(crate) mod records;
pub(crate) mod registry;
pub(crate) mod requests;
pub(crate) mod share_consumers;
pub(crate) mod source_log;
pub(crate) mod streams;
pub(crate) mod txn_producers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use chronik_core_metadata::names::CONSUMER_OFFSETS;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_shard::message::{Acks, EpochQuery, Reply, Request};
use chronik_wal::identity::shard_of;
use chronik_wal::types::{RaftGroupId, ShardId};
use rand::Rng;
use rand::rngs::SmallRng;

use self::acls::Setting;
use self::admin::AdminRequest;
use self::consumers::ConsumerRequest;
use self::groups::MemberRequest;
use self::mirrors::MirrorOperation;
use self::records::{SentBatch, TopicPartition};
use self::share_consumers::ShareConsumerRequest;
use self::txn_producers::TxnProducerRequest;
use super::checks::caching::Caching;
use super::checks::model::Bounds;
use super::node::Node;
use super::setup::{RunPlan, node_number};
use super::world::{Phase, World, WorldEvent};

/// Maximum time by which a response may exceed the request's timeout, to allow for message delivery, shard
/// steps and slow jobs.
const RESPONSE_DELAY_US_MAX: u64 = 20_000_000;

/// Time within which a cluster is expected to have its first topic, despite any faults.
const CLUSTER_FORMATION_US_MAX: u64 = 60_000_000;

/// Time that a client keeps waiting after a request's timeout before it abandons an unresponsive connection.
const GRACE_US: u64 = 300_000;

/// Maximum number of in-flight batches per producer and partition.
const IN_FLIGHT_BATCHES_MAX: usize = 3;

/// Number of recent batches per producer that a broker recognizes as duplicates. A producer never sends more
/// than this many batches beyond one that it may have to resend.
const RETAINED_BATCHES: u64 = 5;

/// An unacknowledged batch of an idempotent producer.
#[derive(Clone, Debug)]
pub struct UnacknowledgedBatch {
    pub(super) batch: SentBatch,
    /// Number of batches sent before this one.
    pub(super) batches_before: u64,
    /// Number of in-flight requests that contain this batch.
    pub(super) in_flight: u32,
}

/// The state of one idempotent producer for one partition.
#[derive(Clone, Debug, Default)]
pub struct ProducerPartitionState {
    pub(super) next_sequence: i32,
    /// Number of batches sent so far.
    pub(super) batches_sent: u64,
    pub(super) unacknowledged: VecDeque<UnacknowledgedBatch>,
    /// The last acknowledged batch, kept for sending deliberate duplicates.
    pub(super) last_acknowledged: Option<(SentBatch, i64)>,
    /// Whether a request with one of these batches has timed out. See `World::abandon_partition_if_timed_out`.
    pub(super) timed_out: bool,
    /// Destination of the in-flight batches: the node, and the number of times that it has started (which
    /// identifies its process).
    pub(super) destination: (usize, u64),
    /// Whether the topic was deleted or the producer has stopped sending to this partition.
    pub(super) is_abandoned: bool,
}

/// An idempotent producer.
#[derive(Clone, Debug, Default)]
pub struct Producer {
    pub(super) id: Option<i64>,
    pub(super) has_request: bool,
    pub(super) partitions: BTreeMap<TopicPartition, ProducerPartitionState>,
}

/// A batch in a produce request.
#[derive(Clone, Debug)]
pub struct RequestBatch {
    pub(super) batch: SentBatch,
    /// The idempotent producer that sent it.
    pub(super) producer: Option<usize>,
    /// Base offset of the earlier acknowledgement, if this batch is a deliberate duplicate.
    pub(super) duplicate_of: Option<i64>,
}

/// An in-flight request.
#[derive(Clone, Debug)]
pub enum PendingRequest {
    /// Produce.
    Produce(Vec<RequestBatch>),
    /// A Produce request that the model does not track, because its batches may be lost after the
    /// acknowledgement: with `acks=1`, or with power cuts under write caching.
    ProduceUntracked(Vec<RequestBatch>, Acks),
    /// Fetch, with the offset and the known bounds of each partition.
    Fetch(Vec<(TopicPartition, i64, Bounds)>),
    /// Fetch at an offset from a nearby replica, which may be a follower.
    FollowerFetch(TopicPartition, i64),
    /// OffsetForLeaderEpoch.
    EpochEnd(TopicPartition, EpochQuery, Bounds),
    /// ListOffsets, with the requested timestamp or its special value.
    ListOffsets(TopicPartition, i64, Bounds),
    /// DeleteRecords, up to an offset.
    DeleteRecords(TopicPartition, i64, Bounds),
    /// A metadata change.
    Admin(AdminRequest),
    /// A change of a user's password or ACLs.
    Permissions(Setting),
    /// A request for a producer ID.
    ProducerId(usize),
    /// OffsetCommit of a consumer group.
    OffsetCommit(String, TopicPartition, i64),
    /// OffsetFetch of a consumer group, with the latest offset known to be committed.
    OffsetFetch(String, TopicPartition, Option<i64>),
    /// A request from the classic consumer group member to its coordinator.
    Member(MemberRequest),
    /// A request from a member of the consumer group that uses the new protocol.
    Consumer(ConsumerRequest),
    /// A request from a member of the share group.
    ShareConsumer(ShareConsumerRequest),
    /// A request from a transactional producer.
    TxnProducer(TxnProducerRequest),
    /// A `read_committed` fetch, with the last stable offset known when it was sent.
    TxnFetch(i32, i64),
    /// OffsetFetch for the offset that a transactional producer has committed.
    TxnOffsetFetch(usize),
    /// A request that concerns the mirror topics.
    Mirror(MirrorOperation),
    /// A request that concerns the schema registry.
    Registry(registry::RegistryRequest),
    /// A request of the load balancer or its operator.
    Balancer(Option<balancer::ReportRequest>),
    /// A request that checks progress while a fault lasts.
    Liveness,
    /// Fetch during the final read.
    Read(TopicPartition, i64),
    /// ListOffsets for the earliest and latest offsets during the final read.
    LogBounds(TopicPartition),
    /// Produce of the batch that probes whether a partition accepts writes.
    Probe(SentBatch),
    /// ListOffsets by timestamp during the final read.
    TimestampLookup(TopicPartition, i64),
}

/// The destination of a request: the node and shard that the client believes to lead a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    pub(super) node: usize,
    pub(super) shard: ShardId,
    pub(super) group: RaftGroupId,
}

/// An in-flight request and the deadline for its response.
#[derive(Clone, Debug)]
pub struct InFlightRequest {
    pub(super) request: PendingRequest,
    pub(super) node: usize,
    pub(super) groups: Vec<RaftGroupId>,
    pub(super) requested_us: u64,
    pub(super) deadline_us: u64,
    /// Time at which the client abandons the request if the node is paused.
    abandon_at_us: u64,
}

/// All clients.
pub struct Clients {
    pub(super) producers: Vec<Producer>,
    pub(super) next_record: u64,
    pub(super) next_call_id: u64,
    pub(super) operations: u64,
    /// IDs of the requests that clients have abandoned.
    pub(super) abandoned_call_ids: BTreeSet<u64>,
    /// Consumer groups and partitions with an offset commit in flight.
    pub(super) commits_in_flight: BTreeSet<(String, TopicPartition)>,
    pub(super) member: self::groups::Member,
    pub(super) topic_names: self::admin::TopicNames,
    pub(super) final_read: super::checks::finish::FinalRead,
    /// The longest time between two operations, in microseconds.
    pub(super) interval_us_max: u64,
}

impl Clients {
    /// Creates clients that have sent nothing yet.
    pub fn new(rng: &mut SmallRng, plan: &RunPlan) -> Self {
        let intervals_us = match plan.nodes {
            1 => [600, 4_000, 20_000],
            // Use the slowest pace so that the run lasts long enough, because a revoked permission may remain
            // in effect for several seconds.
            _ if plan.acls || plan.lasting_fault.is_some() => [50_000; 3],
            _ => [6_000, 20_000, 50_000],
        };
        Self {
            abandoned_call_ids: BTreeSet::new(),
            producers: vec![Producer::default(); 3],
            next_record: 1,
            next_call_id: 1,
            operations: 0,
            commits_in_flight: BTreeSet::new(),
            member: self::groups::Member::default(),
            topic_names: self::admin::TopicNames::default(),
            final_read: super::checks::finish::FinalRead::default(),
            interval_us_max: intervals_us[rng.random_range(0..3)],
        }
    }
}

impl World {
    /// Runs one step of the clients.
    pub(super) fn clients_step(&mut self) -> Result<(), String> {
        self.check_deadlines()?;
        self.expire_requests();
        self.reset_healthy_periods();
        self.probe_authorization()?;
        if self.nodes.iter().any(|node| node.is_up()) {
            let may_end = self.liveness_step()?;
            let is_waiting = self.phase == Phase::Work
                && self.clients.operations + 1 >= self.plan.operations
                && !(may_end && self.poll_deletions_done()?);
            if self.plan.has_balancer && self.phase == Phase::Work && !is_waiting {
                self.balancer_step()?;
            }
            if self.plan.has_registry && self.phase == Phase::Work && !is_waiting {
                self.registry_step()?;
            }
            match self.phase {
                Phase::Work if is_waiting => self.consumers.last_disruption_us = self.now_us(),
                Phase::Work if self.plan.has_mirror_topics => {
                    self.mirror_step().map(|()| self.workload_step())?
                }
                Phase::Work => self.workload_step(),
                _ => self.step_final_phases()?,
            }
        }
        if self.phase != Phase::Done {
            let delay_us = self.rng.random_range(50..self.clients.interval_us_max);
            self.queue.schedule_after(delay_us, WorldEvent::ClientsStep);
        }
        Ok(())
    }

    fn workload_step(&mut self) {
        // Operations are not counted until the cluster has a topic or `CLUSTER_FORMATION_US_MAX` has passed.
        if !self.model.topics.is_empty() || self.now_us() > CLUSTER_FORMATION_US_MAX {
            self.clients.operations += 1;
            self.incident_step();
        }
        if self.clients.operations >= self.plan.operations {
            self.phase = Phase::Converge;
            self.end_faults();
            return;
        }
        if self.plan.groups {
            self.consumers.last_disruption_us = self.now_us();
            match self.rng.random_range(0..3) {
                0 => {
                    self.count(if self.plan.has_streams_group {
                        "streams group steps"
                    } else {
                        "consumer group steps"
                    });
                    self.consumer_step();
                }
                1 => {
                    self.count("share group steps");
                    self.share_consumer_step();
                }
                _ => {}
            }
        }
        if self.plan.acls && self.rng.random_bool(0.06) {
            return self.change_permissions();
        }
        if self.plan.has_reassignments && self.rng.random_bool(0.15) {
            return match self.rng.random_range(0..10) {
                0..4 => self.fetch_from_follower(),
                4..7 => self.request_epoch_end(),
                _ => self.member_step(),
            };
        }
        if self.plan.has_topic_churn {
            // The transactional producers get extra steps, because each transaction takes many steps.
            if self.rng.random_bool(0.04) {
                self.truncate_or_delete_churn_topic()
            } else {
                self.step_random_txn_producer()
            }
        }
        if self.plan.has_transactions && self.rng.random_bool(0.3) {
            return match self.rng.random_range(0..30) {
                0 => self.replace_random_txn_producer(),
                1..7 => self.read_committed_records(),
                _ => self.step_random_txn_producer(),
            };
        }
        match self.rng.random_range(0..100) {
            0..58 if self.plan.caching == Some(Caching::Lossy) => self.produce_burst(),
            0..45 => self.produce_idempotent(),
            45..50 if self.plan.caching.is_some() => self.produce_burst(),
            45..58 => self.produce_non_idempotent(),
            58..75 => self.fetch_random(),
            75..80 => self.request_offsets(),
            80..83 if self.plan.deletes_records => self.delete_records(),
            83..91 => self.commit_or_read_offset(),
            91..99 => self.admin_step(),
            _ => self.send_duplicate(),
        }
    }

    /// Sends a request. The target node must be running.
    pub(super) fn send_request(
        &mut self,
        target: Target,
        groups: Vec<RaftGroupId>,
        connection: u64,
        pending_request: PendingRequest,
        timeout_ms: u64,
        request: Request,
    ) {
        let id = self.clients.next_call_id;
        self.clients.next_call_id += 1;
        let (deadline_us, abandon_at_us) = match timeout_ms {
            u64::MAX => (u64::MAX, u64::MAX),
            ms => {
                let timeout_us = self.now_us() + ms * 1_000;
                (timeout_us + RESPONSE_DELAY_US_MAX, timeout_us + GRACE_US)
            }
        };
        let requested_us = self.now_us();
        let pending = InFlightRequest {
            request: pending_request,
            node: target.node,
            groups,
            requested_us,
            deadline_us,
            abandon_at_us,
        };
        self.pending_requests.insert(id, pending);
        if let Some(request) = self.send_as_user(target.node, connection, target.shard, id, request) {
            let Self { nodes, rng, .. } = self;
            nodes[target.node].send_request(connection, target.shard, id, request, rng);
        }
    }

    fn check_deadlines(&mut self) -> Result<(), String> {
        let now_us = self.now_us();
        let is_overdue = |pending: &&InFlightRequest| {
            pending.deadline_us < now_us
                && !self.nodes[pending.node].is_paused
                && !self.liveness.is_faulty(pending.node)
        };
        match self.pending_requests.values().find(is_overdue) {
            Some(pending) => Err(format!("node {} never responded to {:?}", pending.node, pending.request)),
            None => Ok(()),
        }
    }

    /// Abandons overdue produce requests to a paused node. The node still receives them when it resumes.
    fn expire_requests(&mut self) {
        if !self.network.has_faults() {
            return;
        }
        let now_us = self.now_us();
        let mut abandoned = Vec::new();
        for (id, pending) in &self.pending_requests {
            let is_overdue = self.nodes[pending.node].is_paused && pending.abandon_at_us < now_us;
            if is_overdue && matches!(pending.request, PendingRequest::Produce(_)) {
                abandoned.push(*id);
            }
        }
        for id in abandoned {
            self.count("given up");
            self.clients.abandoned_call_ids.insert(id);
            if let Some(pending) = self.pending_requests.remove(&id) {
                self.on_outcome_unknown(pending.request);
            }
        }
    }

    /// Returns a client's view of the cluster: the metadata of a random responsive node.
    pub(super) fn random_snapshot(&mut self) -> Option<Arc<Snapshot>> {
        // A node that has not joined a cluster yet has no metadata.
        let has_cluster_id =
            |node: &&Node| node.snapshot.as_ref().is_some_and(|snapshot| snapshot.cluster_id.is_some());
        let up = self.nodes.iter().filter(|node| node.is_up() && !node.is_paused).filter(has_cluster_id);
        let up: Vec<usize> = up.map(|node| node.number).collect();
        if up.is_empty() {
            return None;
        }
        // With only one candidate, no random number is consumed.
        let node = if up.len() == 1 { up[0] } else { up[self.rng.random_range(0..up.len())] };
        self.nodes[node].snapshot.clone()
    }

    /// Returns a random partition to produce to, and its leader according to the client's metadata.
    pub(super) fn random_partition(&mut self) -> Option<(TopicPartition, Target)> {
        let topic_partitions = self.topic_partitions();
        (!topic_partitions.is_empty())
            .then(|| topic_partitions[self.rng.random_range(0..topic_partitions.len())])
    }

    /// Returns every partition that clients can see and whose leader they can reach.
    pub(super) fn topic_partitions(&mut self) -> Vec<(TopicPartition, Target)> {
        let Some(snapshot) = self.random_snapshot() else { return Vec::new() };
        let mut topic_partitions = Vec::new();
        for topic in snapshot.topics.values().filter(|topic| &*topic.name != CONSUMER_OFFSETS) {
            if !self.model.topics.contains_key(&topic.id) {
                continue;
            }
            for (number, view) in topic.partitions.iter().enumerate() {
                let leader = view.leader.map(|leader| node_number(leader.node));
                if let Some(target) = leader.and_then(|node| self.target(node, view.group)) {
                    topic_partitions.push(((topic.id, number as i32), target));
                }
            }
        }
        topic_partitions
    }

    /// Returns the shard that hosts a Raft group on a node, if the node is running.
    pub(super) fn target(&self, node: usize, group: RaftGroupId) -> Option<Target> {
        let shards = self.nodes.get(node)?.shards.len() as u16;
        (shards > 0).then(|| Target { node, shard: shard_of(group, shards), group })
    }

    /// Handles a response that has reached its client.
    pub(super) fn on_response(
        &mut self,
        id: u64,
        reply: Reply,
        stale_groups: &[(RaftGroupId, u64)],
    ) -> Result<(), String> {
        let Some(pending) = self.pending_requests.remove(&id) else {
            // Responses from a process that has exited may arrive after the client has abandoned the
            // connection.
            if self.clients.abandoned_call_ids.remove(&id) {
                return Ok(());
            }
            return Err(format!("request {id} got two responses"));
        };
        if matches!(reply, Reply::Unavailable) {
            self.count("unavailable");
            if let PendingRequest::Produce(items) = &pending.request {
                for item in items {
                    if let Some(partition_state) = self.producer_partition(item) {
                        partition_state.timed_out = true;
                    }
                }
            }
            self.on_outcome_unknown(pending.request);
            return Ok(());
        }
        // Treat a response that arrives at the timeout as an unknown outcome. If a node's disk was full the
        // whole time, the node forwards the active controller's response at the timeout without having
        // applied the change itself. The change is still committed, which is verified at the end of the run.
        // The timeout is reduced by 1 ms because nodes count whole milliseconds.
        let timeout_us = u64::from(self::admin::TIMEOUT_MS - 1) * 1_000;
        if matches!(pending.request, PendingRequest::Admin(_) | PendingRequest::Permissions(_))
            && self.now_us() >= pending.requested_us + timeout_us
        {
            self.count("answered late");
            self.on_outcome_unknown(pending.request);
            return Ok(());
        }
        self.check_stale_leader(&pending, &reply, stale_groups)?;
        let (node, pending_request) = (pending.node, pending.request.clone());
        self.check_response(node, pending.requested_us, pending.request, reply, stale_groups).map_err(
            |reason| format!("{reason}; response from node {node}, {stale_groups:?}: {pending_request:?}"),
        )
    }

    /// Drops the pending requests to a node whose process has exited. Each may or may not have taken effect.
    pub(super) fn drop_pending(&mut self, node: usize) {
        let of_node = |(id, pending): (&u64, &InFlightRequest)| (pending.node == node).then_some(*id);
        let lost: Vec<u64> = self.pending_requests.iter().filter_map(of_node).collect();
        for id in lost {
            self.clients.abandoned_call_ids.insert(id);
            if let Some(pending) = self.pending_requests.remove(&id) {
                self.on_outcome_unknown(pending.request);
            }
        }
    }

    /// Handles a request whose outcome is unknown.
    pub(super) fn on_outcome_unknown(&mut self, pending_request: PendingRequest) {
        match pending_request {
            PendingRequest::Produce(items) => {
                for item in items {
                    self.decrement_batch_in_flight(&item);
                }
            }
            PendingRequest::Admin(operation) => self.on_admin_outcome_unknown(&operation),
            PendingRequest::Permissions(setting) => self.on_permission_change_unknown(setting),
            PendingRequest::ProducerId(producer) => self.clients.producers[producer].has_request = false,
            PendingRequest::OffsetCommit(group, topic_partition, _) => {
                self.clients.commits_in_flight.remove(&(group, topic_partition));
            }
            PendingRequest::Member(operation) => self.on_member_outcome_unknown(operation),
            PendingRequest::Consumer(operation) => self.on_consumer_outcome_unknown(operation),
            PendingRequest::ShareConsumer(operation) => self.on_share_consumer_outcome_unknown(&operation),
            PendingRequest::TxnProducer(operation) => self.clear_txn_request_in_flight(&operation),
            PendingRequest::Mirror(operation) => self.on_mirror_outcome_unknown(&operation),
            PendingRequest::TxnFetch(partition, _) => self.clear_txn_fetch_in_flight(partition),
            PendingRequest::TxnOffsetFetch(txn_producer) => self.on_txn_offset_response(txn_producer, None),
            PendingRequest::Probe(_)
            | PendingRequest::Read(..)
            | PendingRequest::LogBounds(_)
            | PendingRequest::TimestampLookup(..) => self.on_final_read_failed(),
            _ => {}
        }
    }

    pub(super) fn decrement_batch_in_flight(&mut self, item: &RequestBatch) {
        if let Some(partition_state) = self.producer_partition(item)
            && let Some(unacknowledged) = partition_state
                .unacknowledged
                .iter_mut()
                .find(|other| other.batch.first_record_number == item.batch.first_record_number)
        {
            unacknowledged.in_flight = unacknowledged.in_flight.saturating_sub(1);
        }
    }

    pub(super) fn producer_partition(&mut self, item: &RequestBatch) -> Option<&mut ProducerPartitionState> {
        self.clients.producers.get_mut(item.producer?)?.partitions.get_mut(&item.batch.topic_partition)
    }
}

impl ProducerPartitionState {
    /// Whether a new batch may be sent: no batch needs a retry, and the in-flight window has space.
    ///
    /// A partition accepts any first sequence number from a producer that it does not know. So in a cluster,
    /// where leaders change, the second batch waits until the first is acknowledged, and no batch is sent to
    /// a different node while others are in flight.
    pub(super) fn can_send(&self, destination: Option<(usize, u64)>) -> bool {
        let is_destination_changed = destination
            .is_some_and(|destination| !self.unacknowledged.is_empty() && self.destination != destination);
        let window =
            if destination.is_some() && self.last_acknowledged.is_none() { 1 } else { IN_FLIGHT_BATCHES_MAX };
        !self.is_abandoned
            && !is_destination_changed
            && self.unacknowledged.len() < window
            && self
                .unacknowledged
                .front()
                .is_none_or(|oldest| self.batches_sent - oldest.batches_before < RETAINED_BATCHES)
            && self.unacknowledged.iter().all(|unacknowledged| unacknowledged.in_flight > 0)
    }

    /// Whether batches must be resent: some are unacknowledged, and none is in flight.
    pub(super) fn needs_resend(&self) -> bool {
        let idle = self.unacknowledged.iter().all(|unacknowledged| unacknowledged.in_flight == 0);
        !self.is_abandoned && idle && !self.unacknowledged.is_empty()
    }
}
