//! Hosts coordinators: one for each partition of an internal topic that this shard leads.
//!
//! A coordinator is a pure state machine ([`Coordinator`]); its host gives it a log, a clock and the
//! metadata. When its partition becomes leader, the committed log is replayed into it, piece by piece so that
//! no turn is long (`loading.rs`); then it answers. What it wants written is appended to the partition like
//! any batch and reported back when that very entry is applied (`appends.rs`; core/docs/safety.md, rules 11
//! and 12). Requests that name unknown topics wait for newer metadata (`topics.rs`).
//!
//! There are three kinds: `groups.rs`, `transactions.rs`, and `shares.rs` for share groups. Each implements
//! [`Coordinator`] and has its [`Coordinators`]; [`AllCoordinators`] has all. A partition belongs to one of
//! them at most, and the others pass over what is said of it.
//!
//! Invariant: an answer leaves only after what it rests on is committed.

mod all;
mod appends;
mod groups;
mod loading;
mod shares;
mod topics;
mod transactions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use chronik_net::codec::ErrorCode;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId, Term};
use kafka_protocol::ResponseError;
use uuid::Uuid;

pub(in crate::shard) use self::all::AllCoordinators;
pub use self::topics::MetadataWait;

use self::appends::{Append, Wanted};
use super::Now;
use super::context::ShardContext;
use super::events::Timer;
use super::message::{Call, MarkerItem, PeerMessage, Reply, TransactionMessage};
use crate::coordinator::records::{Record, RecordError};
use crate::coordinator::transaction::{MarkerOrder, ProducerEpoch};
use crate::coordinator::{Action, AppendError, AppendToken, CallId};
use crate::metadata::snapshot::Snapshot;

/// A coordinator as its host sees it: a state machine whose whole state is in the log of one partition.
pub(super) trait Coordinator {
    /// What clients ask it.
    type Request: Clone;
    /// What it answers.
    type Response;

    /// Takes one committed record of the log, before [`Coordinator::activate`]; with the producer in whose
    /// transaction it is.
    fn load(
        &mut self,
        producer: Option<ProducerEpoch>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError>;
    /// All records are loaded and the partition leads in this term: starts to answer.
    fn activate(&mut self, term: Term, now: Now);
    /// The log has the end of a producer's transaction: its records count from now on, or never do.
    fn transaction_ended(&mut self, _producer_id: i64, _commits: bool) {}
    /// The partition does not lead any more: refuses what waits and forgets everything.
    fn deactivate(&mut self);
    /// Whether it has done that by itself, since an append has failed: its log is to be read again.
    fn has_given_up(&self) -> bool {
        false
    }
    /// Takes a request. The answer is an [`Action`], now or later.
    fn handle(&mut self, call: CallId, request: Self::Request, now: Now);
    /// An append is committed, or will never be.
    fn appended(&mut self, token: AppendToken, result: Result<(), AppendError>, now: Now);
    /// Lets time pass.
    fn tick(&mut self, now: Now);
    /// When [`Coordinator::tick`] has something to do.
    fn next_deadline_ms(&self) -> Option<u64>;
    /// What there is to do, in order.
    fn take_actions(&mut self) -> Vec<Action<Self::Response>>;
    /// The whole state as records.
    fn live_records(&self) -> Vec<Record>;
    /// Beside that, the records of open transactions.
    fn open_records(&self) -> Vec<(ProducerEpoch, Vec<Record>)> {
        Vec::new()
    }
    /// Records that could not be loaded: they are not among the live ones, and must not be lost.
    fn unreadable_count(&self) -> u64;

    /// Newer metadata.
    fn set_topics(&mut self, snapshot: Arc<Snapshot>);
    /// A topic was deleted.
    fn topic_deleted(&mut self, topic: &str, id: Uuid, now: Now);
    /// Whether what was loaded names topics that the metadata here do not have.
    fn has_unknown_topics(&self) -> bool;
    /// Whether a request does.
    fn names_unknown_topics(&self, request: &Self::Request) -> bool;

    /// The answer to a request that does not reach the coordinator.
    fn refuse(request: &Self::Request, error: ResponseError) -> Self::Response;
    /// The answer to a request to one coordinator.
    fn reply(response: Self::Response) -> Reply;
    /// The answer to a request to all coordinators of the shard.
    fn reply_of_all(responses: Vec<Self::Response>) -> Reply;
    /// Sends the answer to another node.
    fn tell_node(_context: &mut ShardContext, _node: NodeId, _response: Self::Response) {}
    /// The answer to the leader of a partition.
    fn word(_response: &Self::Response) -> ErrorCode {
        ErrorCode::UnknownServerError
    }
}

enum Phase {
    /// The partition does not lead.
    Idle,
    /// Replaying; the next offset to read. A read from files may be on its way.
    Loading { next: KafkaOffset, reading: bool },
    /// Waiting for metadata that are as new as the log.
    CatchingUp { number: u64, asked_at_ms: u64 },
    /// Answering.
    Active,
}

struct Host<C: Coordinator> {
    coordinator: C,
    phase: Phase,
    timer_ms: Option<u64>,
    /// Appends on their way.
    in_flight: usize,
    /// Appends that wait for room, or for the live state to be written, in the order of their tokens. The
    /// coordinator bounds how many there are.
    waiting: VecDeque<Wanted>,
    /// Bytes appended or replayed since the live state was written last.
    appended_bytes: u64,
    /// Bytes of the live state when it was written last.
    live_bytes: u64,
    /// Requests that name topics which may exist although the metadata here do not have them.
    doubtful: BTreeMap<u64, (Asker, C::Request)>,
    /// A whole batch could not be read: the live state must not take the place of the log.
    incomplete: bool,
}

/// A request to all coordinators of the shard.
struct RequestToAll<R> {
    call: Call,
    missing: usize,
    answers: Vec<R>,
}

/// Where the answer of a coordinator goes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Asker {
    /// To a connection of this node.
    One(Call),
    /// To the leader of a partition, which has a producer waiting.
    Leader { node: NodeId, group: RaftGroupId, producer_id: i64, number: u64 },
    /// To a node, which may be this one.
    Node(NodeId),
    /// To a request to all coordinators of the shard.
    All(u64),
}

/// The coordinators of one kind on one shard.
pub(super) struct Coordinators<C: Coordinator> {
    hosts: BTreeMap<RaftGroupId, Host<C>>,
    askers: BTreeMap<u64, Asker>,
    to_all: BTreeMap<u64, RequestToAll<C::Response>>,
    appends: BTreeMap<u64, Append>,
    /// Coordinators that have something to do.
    busy: BTreeSet<RaftGroupId>,
    /// Coordinators with appends for which there was no room.
    without_room: BTreeSet<RaftGroupId>,
}

impl<C: Coordinator> Default for Coordinators<C> {
    fn default() -> Self {
        Self {
            hosts: BTreeMap::new(),
            askers: BTreeMap::new(),
            to_all: BTreeMap::new(),
            appends: BTreeMap::new(),
            busy: BTreeSet::new(),
            without_room: BTreeSet::new(),
        }
    }
}

impl<C: Coordinator> Coordinators<C> {
    /// Requests and appends that are not answered.
    #[cfg(test)]
    pub(super) fn waiting_count(&self) -> usize {
        self.askers.len() + self.to_all.len() + self.appends.len()
    }

    /// Whether a coordinator has something to do.
    pub(super) fn has_work(&self) -> bool {
        !self.busy.is_empty()
    }

    /// Coordinators that do not answer yet.
    pub(super) fn loading_count(&self) -> usize {
        let is_loading =
            |host: &&Host<C>| matches!(host.phase, Phase::Loading { .. } | Phase::CatchingUp { .. });
        self.hosts.values().filter(is_loading).count()
    }

    /// Hosts the coordinator of a partition of this shard.
    pub(super) fn add(&mut self, context: &ShardContext, group: RaftGroupId, coordinator: C) {
        let host = Host {
            coordinator,
            phase: Phase::Idle,
            timer_ms: None,
            in_flight: 0,
            waiting: VecDeque::new(),
            appended_bytes: 0,
            live_bytes: 0,
            doubtful: BTreeMap::new(),
            incomplete: false,
        };
        self.hosts.insert(group, host);
        if matches!(context.driver.leadership(group), Some(Leadership::Leader { .. })) {
            self.begin(context, group);
        }
    }

    /// The partition is not here any more. [`Coordinators::end`] comes first.
    pub(super) fn remove(&mut self, group: RaftGroupId) {
        self.hosts.remove(&group);
    }

    /// Takes a request for the coordinator of one partition. Where it names unknown topics it waits for newer
    /// metadata, which are to be asked for.
    pub(super) fn request(
        &mut self,
        context: &mut ShardContext,
        asker: Asker,
        partition: RaftGroupId,
        request: C::Request,
    ) -> Option<MetadataWait> {
        let host = self.hosts.get_mut(&partition).filter(|_| context.serves());
        let Some(host) = host.filter(|host| !matches!(host.phase, Phase::Idle)) else {
            self.tell(context, asker, C::refuse(&request, ResponseError::NotCoordinator));
            return None;
        };
        if host.coordinator.names_unknown_topics(&request) {
            return self.wait_with_request(context, asker, partition, request);
        }
        self.hand_over(context, asker, partition, request);
        None
    }

    fn hand_over(
        &mut self,
        context: &mut ShardContext,
        asker: Asker,
        partition: RaftGroupId,
        request: C::Request,
    ) {
        let number = context.number();
        let Some(host) = self.hosts.get_mut(&partition) else { return };
        self.askers.insert(number, asker);
        host.coordinator.handle(CallId(number), request, context.now);
        self.busy.insert(partition);
    }

    /// Takes a request for all coordinators of the shard.
    pub(super) fn request_to_all(&mut self, context: &mut ShardContext, call: Call, request: &C::Request) {
        let number_of_all = context.number();
        let hosts = self.hosts.iter().filter(|(_, host)| !matches!(host.phase, Phase::Idle));
        let answering: Vec<RaftGroupId> = hosts.map(|(group, _)| *group).collect();
        if answering.is_empty() {
            return context.reply(call, C::reply_of_all(Vec::new()));
        }
        let missing = answering.len();
        self.to_all.insert(number_of_all, RequestToAll { call, missing, answers: Vec::new() });
        for group in answering {
            let number = context.number();
            self.askers.insert(number, Asker::All(number_of_all));
            if let Some(host) = self.hosts.get_mut(&group) {
                host.coordinator.handle(CallId(number), request.clone(), context.now);
            }
            self.busy.insert(group);
        }
    }

    /// The partition of a coordinator leads from now on: its log is read first.
    pub(super) fn begin(&mut self, context: &ShardContext, group: RaftGroupId) {
        let Some(partition) = context.partitions.get(&group) else { return };
        let Some(host) = self.hosts.get_mut(&group) else { return };
        if matches!(host.phase, Phase::Idle) {
            host.phase = Phase::Loading { next: partition.log_start, reading: false };
            host.appended_bytes = 0;
            host.in_flight = 0;
            host.incomplete = false;
            self.busy.insert(group);
        }
    }

    /// The partition of a coordinator does not lead any more.
    pub(super) fn end(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(host) = self.hosts.get_mut(&group) else { return };
        if matches!(host.phase, Phase::Idle) {
            return;
        }
        host.phase = Phase::Idle;
        host.waiting.clear();
        host.coordinator.deactivate();
        for (asker, request) in std::mem::take(&mut host.doubtful).into_values() {
            self.tell(context, asker, C::refuse(&request, ResponseError::NotCoordinator));
        }
        self.busy.insert(group);
    }

    /// Ends the coordinators at a stop, each once all that it was given to write is written: clients that
    /// wait for other members of their group are sent away. True when that gives the others something to do.
    pub(super) fn end_those_done(&mut self, context: &mut ShardContext) -> bool {
        let is_done = |(group, host): &(&RaftGroupId, &Host<C>)| {
            let writes = host.in_flight > 0 || !host.waiting.is_empty() || self.busy.contains(group);
            !writes && !matches!(host.phase, Phase::Idle)
        };
        let done: Vec<RaftGroupId> = self.hosts.iter().filter(is_done).map(|(group, _)| *group).collect();
        done.iter().for_each(|group| self.end(context, *group));
        !done.is_empty()
    }

    /// Whether the coordinator of this partition is here.
    fn hosts(&self, group: RaftGroupId) -> bool {
        self.hosts.contains_key(&group)
    }

    /// Gives the coordinators that have something to do their turn.
    fn run_busy(&mut self, context: &mut ShardContext) -> Vec<MetadataWait> {
        let mut waits = Vec::new();
        for group in std::mem::take(&mut self.busy) {
            waits.extend(self.load(context, group));
            self.run(context, group);
        }
        waits
    }

    /// The log of a coordinator has the end of a producer's transaction. One that is still reading its log
    /// comes to it there.
    pub(super) fn marker_applied(&mut self, group: RaftGroupId, producer_id: i64, commits: bool) {
        let Some(host) = self.hosts.get_mut(&group) else { return };
        if matches!(host.phase, Phase::CatchingUp { .. } | Phase::Active) {
            host.coordinator.transaction_ended(producer_id, commits);
            self.busy.insert(group);
        }
    }

    /// Gives a coordinator its turn.
    fn run(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        if self.hosts.get(&group).is_some_and(|host| host.has_given_up() && host.in_flight == 0) {
            self.end(context, group);
            if context.led(group).is_ok() {
                self.begin(context, group);
            }
        }
        self.shorten_log(context, group);
        self.carry_out(context, group);
        self.reset_timer(context, group);
    }

    /// The time that a coordinator waits for has come.
    pub(super) fn timer_due(&mut self, context: &ShardContext, group: RaftGroupId) {
        let Some(host) = self.hosts.get_mut(&group) else { return };
        host.timer_ms = None;
        host.coordinator.tick(context.now);
        self.busy.insert(group);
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

    fn carry_out(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(host) = self.hosts.get_mut(&group) else { return };
        for action in host.coordinator.take_actions() {
            match action {
                Action::Reply { call, response } => self.answer(context, call, response),
                Action::Append { token, records, producer } => {
                    if let Some(host) = self.hosts.get_mut(&group) {
                        host.waiting.push_back(Wanted { token, records, producer });
                    }
                }
                Action::Mark(order) => order_marker(context, group, &order),
                Action::Share(message) => context.ask_share(group, message),
            }
        }
        self.append_waiting(context, group);
    }

    fn answer(&mut self, context: &mut ShardContext, call: CallId, response: C::Response) {
        if let Some(asker) = self.askers.remove(&call.0) {
            self.tell(context, asker, response);
        }
    }

    fn tell(&mut self, context: &mut ShardContext, asker: Asker, response: C::Response) {
        match asker {
            Asker::One(call) => context.reply(call, C::reply(response)),
            Asker::Leader { node, group, producer_id, number } => {
                let message = TransactionMessage::Begin { producer_id, number, error: C::word(&response) };
                context.tell(node, PeerMessage::Transaction { group, message });
            }
            Asker::Node(node) => C::tell_node(context, node, response),
            Asker::All(number) => {
                let Some(to_all) = self.to_all.get_mut(&number) else { return };
                to_all.answers.push(response);
                to_all.missing -= 1;
                if to_all.missing > 0 {
                    return;
                }
                if let Some(to_all) = self.to_all.remove(&number) {
                    context.reply(to_all.call, C::reply_of_all(to_all.answers));
                }
            }
        }
    }
}

/// Has the leader of a partition write a marker. Without a leader the coordinator comes again soon.
fn order_marker(context: &mut ShardContext, coordinator: RaftGroupId, order: &MarkerOrder) {
    let MarkerOrder { token, partition, producer, marker, version } = order;
    let view = match partition.topic_id.is_nil() {
        true => {
            context.snapshot.topic(&partition.topic).and_then(|topic| topic.partition(partition.partition))
        }
        false => context.snapshot.partition(&partition.topic_id, partition.partition),
    };
    let leader = view.and_then(|view| Some((view.group, view.leader?.node)));
    let Some((group, node)) = leader else {
        let message = TransactionMessage::Ended { token: *token, error: ErrorCode::LeaderNotAvailable };
        return context.tell(context.node, PeerMessage::Transaction { group: coordinator, message });
    };
    let order = MarkerItem { group, producer: *producer, marker: *marker, version: *version };
    let message = TransactionMessage::End { coordinator, order, token: *token };
    context.tell(node, PeerMessage::Transaction { group, message });
}
