//! Reassignment: a partition's leader moves the Raft configuration towards the replica assignment in the
//! metadata (core/docs/safety.md, rule 9).
//!
//! ```text
//! new assignment ─▶ learner ─▶ caught up ─▶ voter ─▶ the old replica is removed ─▶ CompletePlacement to the controller
//! ```
//! Changes are made one at a time or in pairs (`paired_changes.rs`), additions first, so that a partition never has fewer copies
//! than before. The exception is a replica whose disk is lost: it is removed before its replacement is added. Such
//! a replica holds no data. If it and its replacement were both voters, the loss of one more node would cost
//! the Raft group its quorum, even with all replicas in sync.
//!
//! A new replica has verified every batch that it received. If the target has none, or has fewer replicas than before, or only
//! one, then one that stays is verified before any is removed (`storage/repair/kept_copy.rs`). A replica that lacks the oldest records (`log_starts.rs`) is replaced on
//! its node before any other is removed. It first leaves the Raft group, which therefore never loses its quorum.
//!
//! A leader that is being removed first transfers leadership, and the next leader continues the reassignment.
//! The number of replicas that catch up concurrently is limited, as are their file reads (`catch_up.rs`), so
//! that produce and fetch are not starved.
//!
//! `chronik_raft::membership` plans the steps. The controller manages the members of the metadata quorum
//! (`controller/periodic.rs`).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chronik_core_metadata::command::Replica;
use chronik_core_metadata::requests::ReassignmentReport;
use chronik_core_metadata::snapshot::PartitionView;
use chronik_net_codec::peer_protocol::REPLICA_VERIFICATION_FROM;
use chronik_raft::driver::{MemberChange, Proposal};
use chronik_raft::error::ProposeError;
use chronik_raft::leadership::Leadership;
use chronik_raft::membership::{Members, Step, next_step};
use chronik_wal::entry::EntryKind;
use chronik_wal::planted::{Bug, InternalBug, is_planted};
use chronik_wal::types::{PeerId, RaftGroupId, RaftIndex, Term};

use super::Replication;
use super::in_sync::is_slow_learner;
use super::late_requests::{LateRequests, needs_mark};
use super::paired_changes::{Member, holds_learners, is_waiting_learner, next_changes, second_removal};
use super::removals::must_postpone_removal;
use crate::Timer;
use crate::context::ShardContext;
use crate::controller::ControllerRequest;

/// Interval between reassignment rounds while any reassignment makes progress.
const DRIVE_EVERY_MS: u64 = 50;

/// Interval between rounds while no reassignment makes progress, for example because a learner is catching up
/// or a node is unreachable.
const CHECK_EVERY_MS: u64 = 200;

/// Maximum number of learners of one [`super::urgency::Urgency`] that catch up concurrently across the Raft groups of one shard.
const CATCHING_UP_LEARNERS_MAX: usize = 4;

/// Timeout of a request for a new peer id.
const PEER_ID_REQUEST_TIMEOUT_MS: u32 = 5_000;
/// Interval between requests for new peer ids, while corrupt replicas still need one.
const PEER_ID_REQUEST_INTERVAL_MS: u64 = 5_000;
/// Maximum number of new peer ids requested at a time.
const PEER_ID_REQUESTS_MAX: usize = 64;

/// Interval at which a completed reassignment is reported to the controller again.
const REPORT_EVERY_MS: u64 = 2_000;

/// A request for the controller, and its timeout in milliseconds.
pub(crate) type TimedRequest = (ControllerRequest, u32);

/// One round over the Raft groups that are being reassigned.
pub(crate) struct ReassignmentRound {
    groups: BTreeSet<RaftGroupId>,
    /// Number of learners that are catching up, by [`super::urgency::Urgency`].
    catching_up_counts: [usize; 3],
    /// Whether any Raft group's members changed, or are being verified, in this round.
    made_progress: bool,
}

/// The heartbeats of one term that a corrupt replica has received. The replica never acknowledges them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaderContact {
    term: u64,
    first_heartbeat_ms: u64,
    last_heartbeat_ms: u64,
    report_at_ms: u64,
}

impl LeaderContact {
    /// Returns whether to make the leader check its quorum, which a quiescent one would only assume.
    pub(super) fn record_heartbeat(&mut self, term: u64, now_ms: u64, interval_ms: u64) -> bool {
        if term > self.term {
            (self.term, self.first_heartbeat_ms) = (term, now_ms);
        }
        if term == self.term {
            self.last_heartbeat_ms = now_ms;
        }
        let is_due = now_ms >= self.report_at_ms;
        if is_due {
            self.report_at_ms = now_ms + interval_ms;
        }
        is_due
    }

    /// Returns whether the leader has a quorum without this replica. It would otherwise have stepped down within
    /// two election timeouts.
    pub(crate) fn has_quorum(&self, context: &ShardContext) -> bool {
        let timeout_ms = context.limits.timing.election_timeout_ms;
        self.last_heartbeat_ms >= self.first_heartbeat_ms + 3 * timeout_ms
            && context.now.mono_ms <= self.last_heartbeat_ms + timeout_ms
    }
}

/// An empty entry that confirms the leadership, with the replicas and the leaving ones when it was proposed.
#[derive(Debug)]
struct Barrier {
    index: RaftIndex,
    term: Term,
    assignment: (Vec<Replica>, Vec<Replica>),
}

/// The state of the reassignments that this shard drives.
#[derive(Debug, Default)]
pub struct Membership {
    /// Raft groups led by this shard that are being reassigned.
    groups: BTreeSet<RaftGroupId>,
    /// When the last request about each Raft group was sent to the controller.
    reported_ms: BTreeMap<RaftGroupId, u64>,
    barriers: BTreeMap<RaftGroupId, Barrier>,
    late_requests: LateRequests,
    is_timer_set: bool,
    /// The request to send to the controller next.
    request: Option<TimedRequest>,
    /// When new peer ids for corrupt replicas may be requested again.
    next_peer_id_request_ms: u64,
}

impl Replication {
    /// Starts or stops driving a Raft group's reassignment, after its assignment or leader has changed.
    pub(crate) fn drive_membership(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let is_leader = matches!(context.driver.leadership(group), Some(Leadership::Leader { .. }));
        if !is_leader || self.reassignment_target(context, group).is_none() {
            self.membership.groups.remove(&group);
            self.membership.reported_ms.remove(&group);
            self.membership.barriers.remove(&group);
            self.membership.late_requests.forget(group);
            context.retained_replica_checks.forget(group);
            context.leaving_replica_checks.forget(group);
            return;
        }
        self.membership.groups.insert(group);
        self.set_membership_timer(context, DRIVE_EVERY_MS);
    }

    fn set_membership_timer(&mut self, context: &mut ShardContext, ms: u64) {
        if !std::mem::replace(&mut self.membership.is_timer_set, true) {
            context.set_timer(context.now.mono_ms + ms, Timer::Membership);
        }
    }

    /// Returns the target members of a Raft group, if they differ from its Raft configuration.
    ///
    /// The metadata alone cannot show whether they differ. If the removal of a replica was cancelled, the
    /// metadata lists it as an ordinary replica, although it may already have left the Raft group or be about
    /// to leave. A leader with an outdated assignment may also have added a replica that is no longer wanted.
    fn reassignment_target(&self, context: &ShardContext, group: RaftGroupId) -> Option<Vec<Replica>> {
        let view = context.partition_view(group).filter(|_| !context.is_frozen(group))?;
        let target = view.target();
        let configuration = context.driver.configuration(group)?;
        let is_not_voter = |replica: &Replica| !configuration.get_voters().contains(&replica.peer.0);
        let differs = view.is_reassigning()
            || target
                .iter()
                .any(|replica| is_not_voter(replica) || context.lacks_records(group, replica.peer))
            || !configuration.get_learners().is_empty()
            || context.driver.is_joint(group)
            || context.driver.is_changing_members(group);
        differs.then_some(target)
    }

    /// Starts a round over the Raft groups that are being reassigned.
    pub(crate) fn begin_round(&mut self, context: &ShardContext) -> ReassignmentRound {
        self.membership.is_timer_set = false;
        let groups = self.membership.groups.clone();
        let mut catching_up_counts = [0; 3];
        for group in groups.iter().copied() {
            catching_up_counts[context.urgency(group) as usize] += self.catching_up_count(context, group);
        }
        ReassignmentRound { groups, catching_up_counts, made_progress: false }
    }

    /// Takes the next reassignment step for the remaining Raft groups of the round. Returns early with a
    /// request for the controller, after which the caller calls this again. Returns `None` at the end of the
    /// round.
    pub(crate) fn advance_round(
        &mut self,
        context: &mut ShardContext,
        round: &mut ReassignmentRound,
    ) -> Option<TimedRequest> {
        while let Some(group) = round.groups.pop_first() {
            match self.reassignment_target(context, group) {
                Some(target) => self.drive_group(context, group, &target, round),
                None => self.drive_membership(context, group),
            }
            if let Some(request) = self.membership.request.take() {
                return Some(request);
            }
        }
        if !self.membership.groups.is_empty() {
            self.set_membership_timer(
                context,
                if round.made_progress { DRIVE_EVERY_MS } else { CHECK_EVERY_MS },
            );
        }
        None
    }

    /// Returns controller requests that give the corrupt replicas on this shard new peer ids. This applies
    /// only to partitions that have a healthy leader, because a new id cannot be undone (rule 37).
    /// A replica that lost part of its log must neither vote nor
    /// acknowledge under its old id (core/docs/safety.md, rule 8).
    pub(crate) fn request_new_peer_ids(&mut self, context: &ShardContext) -> Vec<TimedRequest> {
        let now_ms = context.now.mono_ms;
        let has_leader = |group: &RaftGroupId| {
            let leader = context
                .corrupt
                .get(group)
                .map(|corrupt| corrupt.leader_contact)
                .or_else(|| context.lost_files.get(group)?.leader_contact);
            leader.is_some_and(|leader| leader.has_quorum(context) || is_planted(Bug::UnopenedReplicaDeleted))
        };
        if !context.corrupt.keys().chain(context.lost_files.keys()).any(has_leader)
            || now_ms < self.membership.next_peer_id_request_ms
        {
            return Vec::new();
        }
        // A running replica holds up its WAL and keeps its Raft group awake.
        self.membership.next_peer_id_request_ms =
            now_ms + if context.lost_files.is_empty() { PEER_ID_REQUEST_INTERVAL_MS } else { 0 };
        let mut requests = Vec::new();
        for topic in context.snapshot.topics.values() {
            for (partition_index, view) in (0i32..).zip(&topic.partitions) {
                if !has_leader(&view.group) || view.replicas.len() < 2 {
                    continue;
                }
                if let Some(peer) = context.local_peer_id(view) {
                    let replica = Replica { node: context.node, peer };
                    let request = ControllerRequest::RenewReplica {
                        topic: topic.id,
                        partition: partition_index,
                        replica,
                    };
                    requests.push((request, PEER_ID_REQUEST_TIMEOUT_MS));
                }
            }
        }
        requests.truncate(PEER_ID_REQUESTS_MAX);
        requests
    }

    /// Returns the number of a Raft group's learners that are catching up. A learner on an unreachable node
    /// is not counted, because it costs nothing and must not delay others. Nor is one that only waits for the other learners, or
    /// for its disk, or that has copied the log and only lags because of a slow link.
    fn catching_up_count(&self, context: &ShardContext, group: RaftGroupId) -> usize {
        let Some(configuration) = context.driver.configuration(group) else { return 0 };
        let learners = configuration.get_learners().iter().copied().map(PeerId);
        let is_waiting = |learner| {
            is_waiting_learner(context, group, learner)
                || is_on_faulty_disk(context, group, learner)
                || context.driver.is_caught_up(group, learner) && is_slow_learner(context, group, learner)
        };
        learners
            .filter(|learner| context.reachable_node(group, *learner).is_some() && !is_waiting(*learner))
            .count()
    }

    /// Takes the next reassignment step for a Raft group.
    fn drive_group(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        target: &[Replica],
        round: &mut ReassignmentRound,
    ) {
        // Everything was checked before it began, and it cannot be undone.
        if context.driver.is_joint(group) {
            _ = context.driver.leave_joint_configuration(group);
            round.made_progress = true;
            return;
        }
        let (Some(configuration), Some(state), Some(partition)) = (
            context.driver.configuration(group),
            context.driver.state(group),
            context.partitions.get(&group),
        ) else {
            return;
        };
        // A learner with older records must become a voter and lead, even if its move was cancelled.
        let mut peers = context.learners_with_older_records(group);
        peers.retain(|peer| target.iter().all(|replica| replica.peer != *peer));
        peers.extend(target.iter().map(|replica| replica.peer));
        let urgency = context.urgency(group) as usize;
        let holds_learners = holds_learners(context, group);
        let members = Members {
            own: state.peer,
            replaced: &partition.gone,
            is_caught_up: |peer: PeerId| {
                is_reliable(context, group, peer)
                    && !(holds_learners && configuration.learners.contains(&peer.0))
            },
            may_add_learner: |peer| {
                round.catching_up_counts[urgency] < CATCHING_UP_LEARNERS_MAX
                    // An empty directory that waits to take over is fenced. The learner would make it wait for ever.
                    && context.reachable_node(group, peer).is_some_and(|node| !context.snapshot.fenced.contains(&node))
                    && !is_move_to_faulty_disk(context, group, peer)
            },
        };
        let is_reassigning = context.partition_view(group).is_some_and(PartitionView::is_reassigning);
        // Of several leaving voters, the partition must not be left with one that accepts no records.
        let mut faulty_first = configuration.clone();
        faulty_first.voters.sort_by_key(|voter| !is_on_faulty_disk(context, group, PeerId(*voter)));
        let (step, paired_change) = match next_step(&faulty_first, &peers, &members) {
            Step::Wait if holds_learners => {
                next_changes(&describe_members(context, group, state.peer), &peers)
                    .map_or((Step::Wait, None), |(change, paired)| (Step::Change(change), paired))
            }
            // A lost voter leaves without any check, and the tiered records of only one replica can be checked at a time.
            step @ Step::Change(MemberChange::Remove(peer))
                if holds_learners
                    && !partition.gone.contains(&peer)
                    && partition.local_start() == partition.log_start =>
            {
                (step, second_removal(&describe_members(context, group, state.peer), &peers, peer))
            }
            step => (step, None),
        };
        let (removes_voter, is_replaced) = match step {
            Step::Change(MemberChange::Remove(peer)) => {
                (configuration.get_voters().contains(&peer.0), partition.gone.contains(&peer))
            }
            _ => (false, false),
        };
        // Consumers would be left without the tiered records.
        if (removes_voter && !is_replaced || matches!(step, Step::Change(MemberChange::Promote(_))))
            && target.iter().all(|replica| context.would_lose_store(group, replica.node))
        {
            return;
        }
        // A learner of the only voter may have the only intact copy of a segment.
        let removes_second_copy = configuration.voters.len() == 1
            && matches!(step, Step::Change(MemberChange::Remove(learner))
                if !removes_voter && !is_replaced && !context.ends_before_corrupt_entry(group, learner));
        let gives_up_copy = step == Step::Reached || removes_voter && !is_replaced;
        if gives_up_copy && context.may_lack_records(group) {
            return;
        }
        // The replicas of which one must be intact before a voter is removed.
        let (own, mut retained) = ([Replica { node: context.node, peer: state.peer }], target);
        let incomplete = target.iter().find(|replica| context.lacks_records(group, replica.peer));
        if let Some(incomplete) = incomplete {
            let is_member =
                |peer: &u64| configuration.voters.contains(peer) || configuration.learners.contains(peer);
            if !is_member(&incomplete.peer.0) {
                return self.request_replica_replacement(context, group, incomplete.peer);
            }
            // The refill waits for every voter, so one that is leaving and may never return goes first.
            let removes_unreachable_voter = matches!(step, Step::Change(MemberChange::Remove(peer))
                if peer != own[0].peer && context.reachable_node(group, peer).is_none());
            retained = &own;
            if gives_up_copy && !removes_unreachable_voter {
                if needs_mark(context, group, *incomplete) {
                    return self.report_members(context, group, &[], Some(vec![*incomplete]));
                }
                // Writes would depend on a faulty disk, unless they already depend on the leader's.
                if !target.iter().any(|one| one.node != context.node && context.has_disk_fault(one.node)) {
                    round.made_progress |= remove_incomplete_replica(context, group, incomplete.peer);
                }
                return;
            }
        }
        if let Step::Change(change) = step
            && removes_voter
            && !is_replaced
            && must_postpone_removal(context, group, target, (change, paired_change), incomplete.is_some())
        {
            return;
        }
        if step == Step::Reached
            && context.is_continuing_a_copy(group)
            && !context.verify_retained_replica(group, target)
        {
            round.made_progress = true;
            return;
        }
        if removes_second_copy && !context.verify_retained_replica(group, &own) {
            round.made_progress = true;
            return;
        }
        // A cancelled addition is still listed as one, but its copy leaves too.
        let is_new_copy =
            |added: &Replica| target.contains(added) || InternalBug::CancelledCopyCounts.is_planted();
        // Even a new copy may be hours old, which is too much of a risk if it is to be one of fewer, or the only one.
        let rechecks_new_copy = !InternalBug::CancelledCopyCounts.is_planted()
            && target
                .iter()
                .any(|one| !context.has_protocol_version_below(one.node, REPLICA_VERIFICATION_FROM));
        let has_new_copy = context.partition_view(group).is_some_and(|view| {
            let shrinks = target.len() < view.base.len() || target.len() == 1 && view.adding.len() > 1;
            view.adding.iter().any(is_new_copy) && !(shrinks && rechecks_new_copy)
        });
        // Once it is a voter, the partition needs both nodes, so the check comes first.
        if matches!((step, target), (Step::Change(MemberChange::Promote(peer)), [only]) if only.peer == peer)
            && rechecks_new_copy
            && !context.verify_retained_replica(group, target)
        {
            round.made_progress = true;
            return;
        }
        if is_reassigning
            && removes_voter
            && !is_replaced
            && (!has_new_copy || incomplete.is_some())
            && !is_planted(Bug::KeptCopyUnverified)
            && !context.verify_retained_replica(group, retained)
        {
            round.made_progress = true;
            return;
        }
        if let Step::Change(MemberChange::Remove(peer)) = step
            && is_reassigning
            && removes_voter
            && !context.may_remove_tiered_replica(group, peer)
        {
            return;
        }
        match step {
            Step::Wait => {}
            // A reassignment is reported as complete only once.
            Step::Reached if !is_reassigning => {}
            // Keep the voter: it was added by a newer assignment that this leader does not know yet.
            Step::Change(MemberChange::Remove(_)) if !is_reassigning && removes_voter => {}
            Step::Change(MemberChange::AddLearner(_))
                if is_reassigning && has_lost_base_index(context, group) =>
            {
                self.report_lower_base_index(context, group, own[0])
            }
            Step::Change(MemberChange::AddLearner(peer))
                if self.membership.late_requests.may_drop(context, group, peer) =>
            {
                let peer = self
                    .membership
                    .late_requests
                    .unreachable_former_member(context, group, target)
                    .unwrap_or(peer);
                self.request_replica_replacement(context, group, peer)
            }
            Step::Change(MemberChange::AddLearner(_))
                if !self.membership.late_requests.confirm_assignment(context, group) =>
            {
                round.made_progress = true
            }
            // A membership change for an earlier assignment is still pending. Wait for it, because it may add
            // a member that must then be removed.
            Step::Reached if context.driver.is_changing_members(group) => {}
            Step::Change(change) => match context
                .driver
                .change_members(group, &Vec::from_iter([change].into_iter().chain(paired_change)))
            {
                Ok(_) => {
                    let with = paired_change.map(tracing::field::debug);
                    tracing::info!(group = group.0, ?change, with, "changing the replicas of a partition");
                    round.catching_up_counts[urgency] +=
                        usize::from(matches!(change, MemberChange::AddLearner(_)));
                    round.made_progress = true;
                }
                Err(ProposeError::NotLeader) => self.drive_membership(context, group),
                Err(error) => {
                    tracing::debug!(group = group.0, ?change, %error, "the replicas of a partition cannot be changed now")
                }
            },
            Step::Reached if !self.confirm_leadership(context, group) => round.made_progress = true,
            Step::Reached => self.report_target_reached(context, group, target),
        }
    }

    /// Returns whether an entry has been committed that this leader proposed after it saw the present assignment. If not,
    /// proposes one. A leader that was replaced without noticing has outdated members, which a cancelled reassignment makes the
    /// target again. Its reports would remove or replace the real members (core/docs/safety.md, rule 9).
    fn confirm_leadership(&mut self, context: &mut ShardContext, group: RaftGroupId) -> bool {
        if InternalBug::CompletionUnconfirmed.is_planted() {
            return true;
        }
        let (Ok(term), Some(partition), Some(view)) =
            (context.leader_term(group), context.partitions.get(&group), context.partition_view(group))
        else {
            return false;
        };
        let assignment = (view.replicas.to_vec(), view.removing.to_vec());
        match self.membership.barriers.get(&group) {
            Some(barrier) if barrier.term == term && barrier.assignment == assignment => {
                partition.applied >= barrier.index
            }
            _ => {
                let proposal = Proposal { kind: EntryKind::Empty, data: Bytes::new() };
                if let Ok((index, term)) = context.driver.propose(group, proposal) {
                    self.membership.barriers.insert(group, Barrier { index, term, assignment });
                }
                false
            }
        }
    }

    /// Rate-limits controller requests about a Raft group. Returns whether one may be sent now.
    fn try_acquire_report_permit(&mut self, context: &mut ShardContext, group: RaftGroupId) -> bool {
        let now_ms = context.now.mono_ms;
        let reported_ms = self.membership.reported_ms.get(&group);
        let is_allowed = reported_ms.is_none_or(|at_ms| now_ms >= at_ms + REPORT_EVERY_MS);
        if is_allowed {
            self.membership.reported_ms.insert(group, now_ms);
        }
        is_allowed
    }

    fn request_replica_replacement(&mut self, context: &mut ShardContext, group: RaftGroupId, peer: PeerId) {
        // A pending change may be adding this very replica.
        if context.driver.is_changing_members(group) || !self.confirm_leadership(context, group) {
            return;
        }
        let Some(node) = context.node_of(group, peer) else { return };
        let Some(name) = context.partitions.get(&group).map(|partition| partition.name.clone()) else {
            return;
        };
        if self.try_acquire_report_permit(context, group) {
            self.membership.late_requests.record(group, [peer]);
            let (topic, partition, replica) = (name.topic_id, name.index, Replica { node, peer });
            let request = ControllerRequest::RenewReplica { topic, partition, replica };
            self.membership.request = Some((request, PEER_ID_REQUEST_TIMEOUT_MS));
        }
    }

    fn report_target_reached(&mut self, context: &mut ShardContext, group: RaftGroupId, target: &[Replica]) {
        let removing = context.partition_view(group).map(|view| view.removing.to_vec());
        self.membership.late_requests.record(group, removing.iter().flatten().map(|replica| replica.peer));
        self.report_members(context, group, target, removing);
    }

    /// Makes the controller start the reassignment again, from this replica's configuration index.
    fn report_lower_base_index(&mut self, context: &mut ShardContext, group: RaftGroupId, own: Replica) {
        let adding = context.partition_view(group).map(|view| view.adding.to_vec());
        self.report_members(context, group, &[own], adding);
    }

    /// Sends a [`ReassignmentReport`], unless a request about the Raft group was sent recently.
    fn report_members(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        members: &[Replica],
        others: Option<Vec<Replica>>,
    ) {
        if !self.try_acquire_report_permit(context, group) {
            return;
        }
        // A replica that joins later starts with these members as its configuration, and skips the
        // configuration entries up to this index.
        let index = context.driver.state(group).map_or(RaftIndex(0), |state| state.configuration_index);
        let Some(name) = context.partitions.get(&group).map(|partition| &partition.name) else { return };
        let (topic, partition) = (name.topic_id, name.index);
        let report = ReassignmentReport { replicas: members.to_vec(), index, going: others };
        let request = ControllerRequest::CompletePlacement { topic, partition, reached: report };
        let timeout_ms = u32::try_from(REPORT_EVERY_MS).unwrap_or(u32::MAX);
        self.membership.request = Some((request, timeout_ms));
    }
}

/// Returns whether a membership change may count on a member: it is caught up, and no empty directory may have replaced it.
fn is_reliable(context: &ShardContext, group: RaftGroupId, peer: PeerId) -> bool {
    context.driver.is_caught_up(group, peer)
        && !is_slow_learner(context, group, peer)
        && !is_learner_without_disk(context, group, peer)
        && !context.node_of(group, peer).is_some_and(|node| context.is_contested(node))
}

fn is_on_faulty_disk(context: &ShardContext, group: RaftGroupId, peer: PeerId) -> bool {
    context.node_of(group, peer).is_some_and(|node| context.has_disk_fault(node))
}

/// Returns whether a replica would be copied to a full or hung disk that has no earlier replica of the partition. A
/// replacement must be copied there, because only that frees its predecessor's files (`storage/set_aside.rs`).
fn is_move_to_faulty_disk(context: &ShardContext, group: RaftGroupId, peer: PeerId) -> bool {
    let (Some(view), Some(node)) = (context.partition_view(group), context.node_of(group, peer)) else {
        return false;
    };
    context.has_disk_fault(node)
        && view.base.iter().chain(&*view.removing).all(|earlier| earlier.node != node)
}

/// Returns whether a member is a learner whose disk may be full or hang. It may have the whole log, but accept no further record.
fn is_learner_without_disk(context: &ShardContext, group: RaftGroupId, peer: PeerId) -> bool {
    context.driver.configuration(group).is_some_and(|members| members.learners.contains(&peer.0))
        && context
            .node_of(group, peer)
            .is_some_and(|node| !context.has_working_disk(node) || context.health.of(node).has_overdue_io)
}

fn describe_members(context: &ShardContext, group: RaftGroupId, leader: PeerId) -> Vec<Member<'_>> {
    let rack = |peer| context.snapshot.brokers.get(&context.node_of(group, peer)?)?.rack.as_deref();
    let members = context.driver.progress(group).into_iter().map(|member| Member {
        peer: member.peer,
        rack: rack(member.peer),
        is_voter: member.is_voter,
        is_leader: member.peer == leader,
        is_caught_up: is_reliable(context, group, member.peer),
    });
    members.collect()
}

/// Returns whether `log repair` has cut the only replica's log before the index up to which new replicas skip configuration
/// entries. They would never learn that they are members.
fn has_lost_base_index(context: &ShardContext, group: RaftGroupId) -> bool {
    context.partition_view(group).zip(context.driver.state(group)).is_some_and(|(view, state)| {
        state.configuration_index < view.base_index
            && matches!(&*view.base, [only] if only.peer == state.peer)
    })
}

/// Removes a voter that lacks records from its Raft group, once all other voters are caught up and the leader's own copy is
/// verified. Returns whether that is making progress.
fn remove_incomplete_replica(context: &mut ShardContext, group: RaftGroupId, incomplete: PeerId) -> bool {
    let Some(peer) = context.driver.state(group).map(|state| state.peer) else { return false };
    let mut others = context.driver.progress(group).into_iter().filter(|member| member.peer != incomplete);
    if !others.all(|member| is_reliable(context, group, member.peer)) {
        return false;
    }
    if context.verify_retained_replica(group, &[Replica { node: context.node, peer }])
        && context.driver.change_member(group, MemberChange::Remove(incomplete)).is_ok()
    {
        tracing::warn!(
            group = group.0,
            peer = incomplete.0,
            "refilling a replica that lacks the oldest records"
        );
    }
    true
}
