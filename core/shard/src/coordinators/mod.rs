//! Hosts coordinators: one for each partition of an internal topic that this shard leads.
//!
//! A coordinator is a pure state machine ([`Coordinator`]). Its host provides the partition log, the clock
//! and the metadata. When this shard becomes the partition's leader, the committed log is replayed into the
//! coordinator in chunks, to keep steps short (`loading.rs`). The coordinator then serves requests. Its
//! records are appended to the partition like any batch, and the coordinator is notified when their entry is
//! applied (`appends.rs`; core/docs/safety.md, rules 11 and 12). Requests that refer to unknown topics wait
//! for newer metadata (`topics.rs`).
//!
//! The coordinator's *live state* is its current state, encoded as records. To keep the log short, the host
//! occasionally appends the live state and deletes everything before it.
//!
//! There are three kinds of coordinators: `groups.rs`, `transactions.rs`, and `shares.rs` for share groups.
//! Each implements [`Coordinator`] and has its own [`Coordinators`]. [`AllCoordinators`] holds all three. A
//! partition belongs to at most one kind, and the other kinds ignore its events.
//!
//! Invariant: a response is sent only after the state that it depends on is committed.

mod all;
mod appends;
mod groups;
mod loading;
mod shares;
mod topics;
mod transactions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use chronik_core_coordinator::records::{Record, RecordError};
use chronik_core_coordinator::transaction::{ProducerIdAndEpoch, WriteMarkerRequest};
use chronik_core_coordinator::{Action, AppendError, AppendToken, CallId};
use chronik_core_metadata::snapshot::Snapshot;
use chronik_net_codec::ErrorCode;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId, Term};
use kafka_protocol::ResponseError;
use uuid::Uuid;

pub(crate) use self::all::AllCoordinators;
use self::appends::{InFlightAppend, PendingAppend};
pub(crate) use self::topics::MetadataWait;
use super::Now;
use super::context::ShardContext;
use super::events::Timer;
use super::message::{Call, MarkerItem, PeerMessage, Reply, TransactionMessage};

/// A coordinator as its host sees it: a state machine whose whole state is in the log of one partition.
pub(super) trait Coordinator {
    /// The request type.
    type Request: Clone;
    /// The response type.
    type Response;

    /// Loads one committed record of the log, before [`Coordinator::activate`]. `producer` is set if the
    /// record is part of a transaction.
    fn load(
        &mut self,
        producer: Option<ProducerIdAndEpoch>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError>;
    /// Starts serving requests. All records are loaded, and this replica is the leader in `term`.
    fn activate(&mut self, term: Term, now: Now);
    /// Handles a transaction marker in the log: the producer's pending records take effect or are discarded.
    fn transaction_ended(&mut self, _producer_id: i64, _commits: bool) {}
    /// Rejects the pending requests and clears all state, because this replica has lost leadership.
    fn deactivate(&mut self);
    /// Returns whether the coordinator deactivated itself after a failed append, so that its log must be
    /// reloaded.
    fn needs_reload(&self) -> bool {
        false
    }
    /// Handles a request. The response is delivered as an [`Action`], immediately or later.
    fn handle(&mut self, call: CallId, request: Self::Request, now: Now);
    /// Called when an append is committed or has failed.
    fn appended(&mut self, token: AppendToken, result: Result<(), AppendError>, now: Now);
    /// Processes the timeouts that are due.
    fn tick(&mut self, now: Now);
    /// Returns when [`Coordinator::tick`] must be called next.
    fn next_deadline_ms(&self) -> Option<u64>;
    /// Takes the actions for the host to execute, in order.
    fn take_actions(&mut self) -> Vec<Action<Self::Response>>;
    /// Returns the live state: the coordinator's whole current state as records.
    fn live_records(&self) -> Vec<Record>;
    /// Returns the records of open transactions, which are not among the live records.
    fn open_records(&self) -> Vec<(ProducerIdAndEpoch, Vec<Record>)> {
        Vec::new()
    }
    /// Returns the number of records that could not be loaded. They are not among the live records, and must
    /// not be lost.
    fn unreadable_count(&self) -> u64;

    /// Provides a newer metadata snapshot.
    fn set_topics(&mut self, snapshot: Arc<Snapshot>);
    /// Handles the deletion of a topic.
    fn topic_deleted(&mut self, topic: &str, id: Uuid, now: Now);
    /// Returns whether the loaded state refers to topics that are not in the local metadata.
    fn has_unknown_topics(&self) -> bool;
    /// Returns whether a request refers to topics that are not in the local metadata.
    fn names_unknown_topics(&self, request: &Self::Request) -> bool;

    /// Returns the error response for a request that is rejected before it reaches the coordinator.
    fn reject(request: &Self::Request, error: ResponseError) -> Self::Response;
    /// Wraps the response of one coordinator as a reply.
    fn reply(response: Self::Response) -> Reply;
    /// Wraps the responses of all coordinators of the shard as a reply.
    fn reply_of_all(responses: Vec<Self::Response>) -> Reply;
    /// Sends a response to another node.
    fn send_to_node(_context: &mut ShardContext, _node: NodeId, _response: Self::Response) {}
    /// Converts a response to the error code that answers a partition leader's verification request.
    fn verification_error_code(_response: &Self::Response) -> ErrorCode {
        ErrorCode::UnknownServerError
    }
}

enum Phase {
    /// This replica is not the leader.
    Idle,
    /// Replaying the log from offset `next`. `reading` is set while a file read is in flight.
    Loading { next: KafkaOffset, reading: bool },
    /// Waiting for metadata that is at least as recent as the log.
    AwaitingMetadata { number: u64, requested_at_ms: u64 },
    /// Serving requests.
    Active,
}

struct CoordinatorHost<C: Coordinator> {
    coordinator: C,
    phase: Phase,
    /// When the last load began, and whether one of its reads has failed.
    loading_since_ms: u64,
    has_read_failed: bool,
    timer_ms: Option<u64>,
    /// Number of appends in flight.
    appends_in_flight: usize,
    /// Appends that wait for capacity or for the live state to be rewritten, in token order. The coordinator
    /// bounds their number.
    pending_appends: VecDeque<PendingAppend>,
    /// Bytes appended or replayed since the live state was written last.
    appended_bytes: u64,
    /// Bytes of the live state when it was written last.
    live_bytes: u64,
    /// Size of the live state when its rewrite last found no capacity.
    postponed_rewrite_bytes: Option<u64>,
    /// Requests that refer to topics which are not in the local metadata but may exist.
    awaiting_metadata: BTreeMap<u64, (Requester, C::Request)>,
    /// Whether some batch of the log could not be read. If so, the live state is incomplete and must not
    /// replace the log.
    is_incomplete: bool,
}

/// A request to all coordinators of the shard.
struct BroadcastRequest<R> {
    call: Call,
    pending_count: usize,
    responses: Vec<R>,
}

/// The recipient of a coordinator's response.
#[derive(Clone, Copy, Debug)]
pub(super) enum Requester {
    /// A connection of this node.
    Client(Call),
    /// A partition leader that is verifying a producer's transaction.
    PartitionLeader { node: NodeId, group: RaftGroupId, producer_id: i64, number: u64 },
    /// A node, which may be this one.
    Node(NodeId),
    /// A request that collects the responses of all coordinators of the shard.
    Broadcast(u64),
}

/// The coordinators of one kind on one shard.
pub(super) struct Coordinators<C: Coordinator> {
    hosts: BTreeMap<RaftGroupId, CoordinatorHost<C>>,
    requesters: BTreeMap<u64, Requester>,
    broadcasts: BTreeMap<u64, BroadcastRequest<C::Response>>,
    appends: BTreeMap<u64, InFlightAppend>,
    /// Coordinators with pending work.
    runnable: BTreeSet<RaftGroupId>,
    /// Coordinators with appends that wait for capacity.
    waiting_for_space: BTreeSet<RaftGroupId>,
}

impl<C: Coordinator> Default for Coordinators<C> {
    fn default() -> Self {
        Self {
            hosts: BTreeMap::new(),
            requesters: BTreeMap::new(),
            broadcasts: BTreeMap::new(),
            appends: BTreeMap::new(),
            runnable: BTreeSet::new(),
            waiting_for_space: BTreeSet::new(),
        }
    }
}

impl<C: Coordinator> Coordinators<C> {
    /// Returns the number of pending requests and appends.
    #[cfg(test)]
    pub(super) fn waiting_count(&self) -> usize {
        self.requesters.len() + self.broadcasts.len() + self.appends.len()
    }

    /// Returns whether any coordinator has pending work.
    pub(super) fn has_work(&self) -> bool {
        !self.runnable.is_empty()
    }

    /// Returns the number of coordinators that are still loading.
    pub(super) fn loading_count(&self) -> usize {
        let is_loading = |host: &&CoordinatorHost<C>| {
            matches!(host.phase, Phase::Loading { .. } | Phase::AwaitingMetadata { .. })
        };
        self.hosts.values().filter(is_loading).count()
    }

    /// Hosts the coordinator of a partition of this shard.
    pub(super) fn add(&mut self, context: &ShardContext, group: RaftGroupId, coordinator: C) {
        let host = CoordinatorHost {
            coordinator,
            phase: Phase::Idle,
            loading_since_ms: 0,
            has_read_failed: false,
            timer_ms: None,
            appends_in_flight: 0,
            pending_appends: VecDeque::new(),
            appended_bytes: 0,
            live_bytes: 0,
            postponed_rewrite_bytes: None,
            awaiting_metadata: BTreeMap::new(),
            is_incomplete: false,
        };
        self.hosts.insert(group, host);
        if matches!(context.driver.leadership(group), Some(Leadership::Leader { .. })) {
            self.on_election(context, group);
        }
    }

    /// Removes the coordinator of a removed partition. Call [`Coordinators::on_resignation`] first.
    pub(super) fn remove(&mut self, group: RaftGroupId) {
        self.hosts.remove(&group);
    }

    /// Handles a request for the coordinator of one partition. A request that refers to unknown topics is
    /// held, and a [`MetadataWait`] is returned. The caller must then request newer metadata for that wait.
    pub(super) fn request(
        &mut self,
        context: &mut ShardContext,
        requester: Requester,
        partition: RaftGroupId,
        request: C::Request,
    ) -> Option<MetadataWait> {
        let host = self.hosts.get_mut(&partition).filter(|_| context.is_serving());
        let Some(host) = host.filter(|host| !matches!(host.phase, Phase::Idle)) else {
            self.deliver(context, requester, C::reject(&request, ResponseError::NotCoordinator));
            return None;
        };
        if host.coordinator.names_unknown_topics(&request) {
            return self.delay_until_metadata(context, requester, partition, request);
        }
        self.dispatch(context, requester, partition, request);
        None
    }

    fn dispatch(
        &mut self,
        context: &mut ShardContext,
        requester: Requester,
        partition: RaftGroupId,
        request: C::Request,
    ) {
        let number = context.allocate_number();
        let Some(host) = self.hosts.get_mut(&partition) else { return };
        self.requesters.insert(number, requester);
        host.coordinator.handle(CallId(number), request, context.now);
        self.runnable.insert(partition);
    }

    /// Handles a request for all coordinators of the shard.
    pub(super) fn broadcast(&mut self, context: &mut ShardContext, call: Call, request: &C::Request) {
        let broadcast_number = context.allocate_number();
        let hosts = self.hosts.iter().filter(|(_, host)| !matches!(host.phase, Phase::Idle));
        let responders: Vec<RaftGroupId> = hosts.map(|(group, _)| *group).collect();
        if responders.is_empty() {
            return context.reply(call, C::reply_of_all(Vec::new()));
        }
        let pending_count = responders.len();
        self.broadcasts
            .insert(broadcast_number, BroadcastRequest { call, pending_count, responses: Vec::new() });
        for group in responders {
            let number = context.allocate_number();
            self.requesters.insert(number, Requester::Broadcast(broadcast_number));
            if let Some(host) = self.hosts.get_mut(&group) {
                host.coordinator.handle(CallId(number), request.clone(), context.now);
            }
            self.runnable.insert(group);
        }
    }

    /// Starts loading a coordinator, because this replica has become its partition's leader.
    pub(super) fn on_election(&mut self, context: &ShardContext, group: RaftGroupId) {
        let Some(partition) = context.partitions.get(&group) else { return };
        let Some(host) = self.hosts.get_mut(&group) else { return };
        if matches!(host.phase, Phase::Idle) {
            host.phase = Phase::Loading { next: partition.log_start, reading: false };
            (host.loading_since_ms, host.has_read_failed) = (context.now.mono_ms, false);
            host.appended_bytes = 0;
            host.appends_in_flight = 0;
            host.is_incomplete = false;
            self.runnable.insert(group);
        }
    }

    /// Deactivates a coordinator, because this replica is no longer its partition's leader.
    pub(super) fn on_resignation(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(host) = self.hosts.get_mut(&group) else { return };
        if matches!(host.phase, Phase::Idle) {
            return;
        }
        host.phase = Phase::Idle;
        host.pending_appends.clear();
        host.coordinator.deactivate();
        for (requester, request) in std::mem::take(&mut host.awaiting_metadata).into_values() {
            self.deliver(context, requester, C::reject(&request, ResponseError::NotCoordinator));
        }
        self.runnable.insert(group);
    }

    /// During shutdown, deactivates each coordinator whose appends have all completed. Clients that wait for
    /// other members of their group get an error. Returns true if any coordinator was deactivated, in which
    /// case the caller must run the coordinators to send those errors.
    pub(super) fn deactivate_drained(&mut self, context: &mut ShardContext) -> bool {
        let is_done = |(group, host): &(&RaftGroupId, &CoordinatorHost<C>)| {
            let has_pending_work = host.appends_in_flight > 0
                || !host.pending_appends.is_empty()
                || self.runnable.contains(group);
            !has_pending_work && !matches!(host.phase, Phase::Idle)
        };
        let done: Vec<RaftGroupId> = self.hosts.iter().filter(is_done).map(|(group, _)| *group).collect();
        done.iter().for_each(|group| self.on_resignation(context, *group));
        !done.is_empty()
    }

    /// Returns whether this set hosts the partition's coordinator.
    fn hosts(&self, group: RaftGroupId) -> bool {
        self.hosts.contains_key(&group)
    }

    /// Runs the coordinators that have pending work.
    fn run_pending(&mut self, context: &mut ShardContext) -> Vec<MetadataWait> {
        let mut waits = Vec::new();
        for group in std::mem::take(&mut self.runnable) {
            waits.extend(self.load_next_chunk(context, group));
            self.run(context, group);
        }
        waits
    }

    /// Passes an applied transaction marker to the coordinator. A coordinator that is still loading reads the
    /// marker from the log instead.
    pub(super) fn marker_applied(&mut self, group: RaftGroupId, producer_id: i64, commits: bool) {
        let Some(host) = self.hosts.get_mut(&group) else { return };
        if matches!(host.phase, Phase::AwaitingMetadata { .. } | Phase::Active) {
            host.coordinator.transaction_ended(producer_id, commits);
            self.runnable.insert(group);
        }
    }

    /// Runs one coordinator.
    fn run(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        if self.hosts.get(&group).is_some_and(|host| host.needs_reload() && host.appends_in_flight == 0) {
            self.on_resignation(context, group);
            if context.leader_partition(group).is_ok() {
                self.on_election(context, group);
            }
        }
        self.maybe_rewrite_live_state(context, group);
        self.execute_actions(context, group);
        self.reset_timer(context, group);
    }

    /// Handles a coordinator's expired timer.
    pub(super) fn timer_due(&mut self, context: &ShardContext, group: RaftGroupId) {
        let Some(host) = self.hosts.get_mut(&group) else { return };
        host.timer_ms = None;
        host.coordinator.tick(context.now);
        self.runnable.insert(group);
    }

    fn reset_timer(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(host) = self.hosts.get_mut(&group) else { return };
        let due = host.coordinator.next_deadline_ms();
        let before = std::mem::replace(&mut host.timer_ms, due);
        if before == due {
            return;
        }
        if let Some(at_ms) = before {
            context.timers.remove(&(at_ms, Timer::Coordinator(group)));
        }
        if let Some(at_ms) = due {
            context.set_timer(at_ms, Timer::Coordinator(group));
        }
    }

    fn execute_actions(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(host) = self.hosts.get_mut(&group) else { return };
        for action in host.coordinator.take_actions() {
            match action {
                Action::Reply { call, response } => self.respond(context, call, response),
                Action::Append { token, records, producer } => {
                    if let Some(host) = self.hosts.get_mut(&group) {
                        host.pending_appends.push_back(PendingAppend { token, records, producer });
                    }
                }
                Action::Mark(request) => request_marker(context, group, &request),
                Action::Share(message) => context.send_share_request(group, message),
            }
        }
        self.propose_pending_appends(context, group);
    }

    fn respond(&mut self, context: &mut ShardContext, call: CallId, response: C::Response) {
        if let Some(requester) = self.requesters.remove(&call.0) {
            self.deliver(context, requester, response);
        }
    }

    fn deliver(&mut self, context: &mut ShardContext, requester: Requester, response: C::Response) {
        match requester {
            Requester::Client(call) => context.reply(call, C::reply(response)),
            Requester::PartitionLeader { node, group, producer_id, number } => {
                let message = TransactionMessage::Begin {
                    producer_id,
                    number,
                    error: C::verification_error_code(&response),
                };
                context.send_to_node(node, PeerMessage::Transaction { group, message });
            }
            Requester::Node(node) => C::send_to_node(context, node, response),
            Requester::Broadcast(number) => {
                let Some(broadcast) = self.broadcasts.get_mut(&number) else { return };
                broadcast.responses.push(response);
                broadcast.pending_count -= 1;
                if broadcast.pending_count > 0 {
                    return;
                }
                if let Some(broadcast) = self.broadcasts.remove(&number) {
                    context.reply(broadcast.call, C::reply_of_all(broadcast.responses));
                }
            }
        }
    }
}

/// Asks a partition's leader to write a marker. If there is no leader, the coordinator gets an error and
/// retries soon.
fn request_marker(context: &mut ShardContext, coordinator: RaftGroupId, request: &WriteMarkerRequest) {
    let WriteMarkerRequest { token, partition, producer, marker, version } = request;
    let view = match partition.topic_id.is_nil() {
        true => {
            context.snapshot.topic(&partition.topic).and_then(|topic| topic.partition(partition.partition))
        }
        false => context.snapshot.partition(&partition.topic_id, partition.partition),
    };
    let leader = view.and_then(|view| Some((view.group, view.leader?.node)));
    let Some((group, node)) = leader else {
        let message = TransactionMessage::Ended { token: *token, error: ErrorCode::LeaderNotAvailable };
        return context.send_to_node(context.node, PeerMessage::Transaction { group: coordinator, message });
    };
    let request = MarkerItem { group, producer: *producer, marker: *marker, version: *version };
    let message = TransactionMessage::End { coordinator, order: request, token: *token };
    context.send_to_node(node, PeerMessage::Transaction { group, message });
}
