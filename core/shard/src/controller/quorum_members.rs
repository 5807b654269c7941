//! Changes the members of the metadata quorum, and which of them vote (core/docs/safety.md, rule 41). Runs on shard 0.
//!
//! The metadata lists the members. Only the Raft configuration says which are voters; its learners are the observers.
//!
//! Invariant: all members vote while there are at most three, or while a node runs version 0.1.0, which would promote the
//! observers whenever it became the active controller.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_health::{Conditions, Kind};
use chronik_core_metadata::state::Broker;
use chronik_raft::driver::MemberChange;
use chronik_raft::leadership::Leadership;
use chronik_raft::membership::{Members, Step, next_step};
use chronik_wal::planted::InternalBug;
use chronik_wal::types::{NodeId, PeerId, RaftGroupId};

use super::proposals::PlanRequester;
use super::state::propose_metadata_image;
use super::voter_choice::{Member, Presence, Tolerance, choose_voters};
use super::{ControllerHost, ControllerReply};
use crate::context::ShardContext;

const GROUP: RaftGroupId = RaftGroupId::METADATA;

/// Number of members up to which all vote.
const ALL_VOTE_MAX: usize = 3;

/// Time after which an absent voter is replaced. It can be short, because an observer already has the log.
const DEAD_AFTER_MS: u64 = 10_000;
const DEAD_AFTER_ELECTION_TIMEOUTS: u64 = 10;

/// The time since which each member has been absent. It outlasts elections, which a voter in a crash loop may cause more often
/// than a dead one can be replaced.
pub(super) type Absences = BTreeMap<PeerId, u64>;

fn continued(earlier: &Absences, absent: impl Iterator<Item = PeerId>, now_ms: u64) -> Absences {
    absent.map(|peer| (peer, earlier.get(&peer).copied().unwrap_or(now_ms))).collect()
}

enum QuorumStep {
    Members(Step),
    Voters(BTreeSet<PeerId>),
}

impl QuorumStep {
    /// Returns whether a majority of the voters after this step has every committed entry, and so also the one that has caused the
    /// step. A node that lost its power before that entry still counts as up until its connection times out.
    fn keeps_majority(&self, context: &ShardContext) -> bool {
        let mut voters = context.driver.progress(GROUP);
        match self {
            Self::Voters(chosen) => voters.retain(|one| chosen.contains(&one.peer)),
            Self::Members(Step::Change(MemberChange::Remove(peer)))
                if voters.iter().any(|one| one.peer == *peer && one.is_voter) =>
            {
                voters.retain(|one| one.is_voter && one.peer != *peer);
            }
            Self::Members(_) => return true,
        }
        let commit = context.driver.commit(GROUP).unwrap_or_default();
        2 * voters.iter().filter(|one| one.matched >= commit).count() > voters.len()
    }
}

impl ControllerHost {
    /// Takes the next step towards the target members and the best voters, if this node is the active controller.
    pub(super) fn change_metadata_members(&mut self, context: &mut ShardContext, is_image_in_progress: bool) {
        if !matches!(context.driver.leadership(GROUP), Some(Leadership::Leader { .. })) {
            return self.track_unreachable_members(context);
        }
        self.track_absences(context);
        if context.driver.is_joint(GROUP) {
            _ = context.driver.leave_joint_configuration(GROUP);
            return self.schedule_periodic_tasks(context, context.limits.timing.election_timeout_ms / 10);
        }
        // A change in progress may have been proposed for an earlier target, and may lead away from the current one.
        if context.driver.is_changing_members(GROUP) {
            return;
        }
        let step = self.next_quorum_step(context);
        if !step.keeps_majority(context) {
            return self.schedule_periodic_tasks(context, context.limits.timing.election_timeout_ms / 10);
        }
        let proposed = match step {
            QuorumStep::Members(Step::Wait) => return,
            QuorumStep::Members(Step::Reached) => return self.complete_quorum_change(context),
            // A joining node starts with only the member list, which differs from the founding nodes' initial state. It
            // must therefore receive the metadata as an image, never by replaying the log from its first entry.
            _ if context.driver.log_start(GROUP).unwrap_or_default().index.0 == 0 => {
                if !is_image_in_progress {
                    propose_metadata_image(context);
                }
                return;
            }
            QuorumStep::Members(Step::Change(change)) => context
                .driver
                .change_member(GROUP, change)
                .map(|_| tracing::info!(?change, "changing the members of the metadata quorum")),
            QuorumStep::Voters(voters) => context.driver.change_voters(GROUP, &voters).map(|()| {
                let nodes = voters.iter().filter_map(|voter| context.node_of(GROUP, *voter));
                let nodes = BTreeSet::from_iter(nodes.map(|node| node.0));
                tracing::info!(?nodes, "changing the voters of the metadata quorum");
            }),
        };
        if let Err(error) = proposed {
            tracing::debug!(%error, "the members of the metadata quorum cannot be changed now");
        }
    }

    fn track_absences(&mut self, context: &ShardContext) {
        let is_up = |peer| {
            let is_serving = |node| !context.snapshot.fenced.contains(&node) && !context.is_contested(node);
            context.driver.is_caught_up(GROUP, peer) && context.node_of(GROUP, peer).is_some_and(is_serving)
        };
        let absent =
            context.driver.progress(GROUP).into_iter().map(|one| one.peer).filter(|peer| !is_up(*peer));
        self.absences = continued(&self.absences, absent, context.now.mono_ms);
    }

    /// A node that does not lead knows only which members it cannot reach.
    fn track_unreachable_members(&mut self, context: &ShardContext) {
        let is_reached = |node: NodeId| node == context.node || context.nodes_up.contains(&node);
        let absent = self.state.metadata_replicas().replicas.iter().filter(|member| !is_reached(member.node));
        self.absences = continued(&self.absences, absent.map(|member| member.peer), context.now.mono_ms);
    }

    /// Describes the members of the Raft configuration. Empty unless this node leads.
    fn quorum_members(&self, context: &ShardContext) -> Vec<Member<'_>> {
        let (assigned, dead_after_ms) = (
            self.state.metadata_replicas(),
            DEAD_AFTER_MS.max(DEAD_AFTER_ELECTION_TIMEOUTS * context.limits.timing.election_timeout_ms),
        );
        let own_peer = context.driver.state(GROUP).map(|state| state.peer);
        let replicas = BTreeMap::from_iter(assigned.replicas.iter().map(|replica| (replica.peer, replica)));
        let members = context.driver.progress(GROUP).into_iter().map(|member| {
            let replica = replicas.get(&member.peer);
            let node = replica.map_or(NodeId(-1), |replica| replica.node);
            Member {
                node,
                peer: member.peer,
                rack: self.state.brokers().get(&node).and_then(|broker| broker.rack.as_deref()),
                is_voter: member.is_voter,
                is_leader: Some(member.peer) == own_peer,
                is_leaving: replica.is_none_or(|replica| assigned.removing.contains(replica)),
                presence: match self.absences.get(&member.peer) {
                    None => Presence::Up,
                    Some(since_ms) if context.now.mono_ms < since_ms + dead_after_ms => Presence::Absent,
                    Some(_) if InternalBug::DeadVotersKept.is_planted() => Presence::Absent,
                    Some(_) => Presence::Dead,
                },
            }
        });
        members.collect()
    }

    fn has_older_node(&self) -> bool {
        self.state.brokers().values().any(Broker::runs_older_version)
    }

    fn next_quorum_step(&self, context: &ShardContext) -> QuorumStep {
        let target = Vec::from_iter(self.state.metadata_replicas().target().iter().map(|member| member.peer));
        if target.is_empty() {
            QuorumStep::Members(Step::Wait)
        } else if target.len() <= ALL_VOTE_MAX || self.has_older_node() {
            QuorumStep::Members(self.step_towards_all_voting(context, target))
        } else {
            self.step_towards_chosen_voters(context, &target)
        }
    }

    fn step_towards_all_voting(&self, context: &ShardContext, mut target: Vec<PeerId>) -> Step {
        let (Some(configuration), Some(state)) =
            (context.driver.configuration(GROUP), context.driver.state(GROUP))
        else {
            return Step::Wait;
        };
        let (assigned, members) = (self.state.metadata_replicas(), self.quorum_members(context));
        // An observer that is dead must not hold up the other changes. It becomes a voter when it returns.
        let is_skipped = |peer: PeerId| {
            let is_dead_observer =
                |one: &Member<'_>| !one.is_voter && !one.is_leaving && one.presence == Presence::Dead;
            members.iter().any(|one| one.peer == peer && is_dead_observer(one))
                && assigned.adding.iter().all(|added| added.peer != peer)
        };
        let mut configuration = configuration.clone();
        configuration.learners.retain(|peer| !is_skipped(PeerId(*peer)));
        target.retain(|peer| !is_skipped(*peer));
        let members = Members {
            own: state.peer,
            replaced: &assigned.lost_peers(),
            is_caught_up: |peer| context.driver.is_caught_up(GROUP, peer),
            may_add_learner: |_| true,
        };
        next_step(&configuration, &target, &members)
    }

    fn step_towards_chosen_voters(&self, context: &ShardContext, target: &[PeerId]) -> QuorumStep {
        let (assigned, members) = (self.state.metadata_replicas(), self.quorum_members(context));
        let member = |peer: PeerId| members.iter().find(|member| member.peer == peer);
        if let Some(leaving) = members.iter().find(|member| member.is_leaving && !member.is_voter) {
            return QuorumStep::Members(Step::Change(MemberChange::Remove(leaving.peer)));
        }
        if let Some(missing) = target.iter().find(|peer| member(**peer).is_none()) {
            return QuorumStep::Members(Step::Change(MemberChange::AddLearner(*missing)));
        }
        // The version and the rack of a founder are unknown until it has registered.
        let is_known = |node| self.state.brokers().contains_key(&node);
        let may_choose =
            members.iter().all(|one| one.is_leaving || one.presence != Presence::Up || is_known(one.node));
        let differs =
            |chosen: &BTreeSet<PeerId>| members.iter().any(|one| one.is_voter != chosen.contains(&one.peer));
        if let Some(chosen) = choose_voters(&members).filter(|chosen| may_choose && differs(chosen)) {
            return QuorumStep::Voters(chosen);
        }
        // A member that is listed as complete starts as a founder if its disk has no metadata log.
        let has_joined =
            |peer| member(peer).is_some_and(|one| one.is_voter || context.driver.is_caught_up(GROUP, peer));
        let is_reached = !members.iter().any(|member| member.is_leaving)
            && assigned.adding.iter().all(|added| !target.contains(&added.peer) || has_joined(added.peer));
        QuorumStep::Members(if is_reached { Step::Reached } else { Step::Wait })
    }

    fn complete_quorum_change(&mut self, context: &mut ShardContext) {
        let assigned = self.state.metadata_replicas();
        if let Some(controller) = self.controller.as_mut().filter(|_| !assigned.is_complete()) {
            let plan = controller.plan_quorum_change_completion(assigned).map(|()| ControllerReply::Done);
            self.submit_plan(context, PlanRequester::Controller, plan, u32::MAX);
        }
    }

    /// Tells the other shards which nodes vote. Runs on every node.
    pub(super) fn publish_voters(&mut self, context: &ShardContext) {
        let Some(configuration) = context.driver.configuration(GROUP) else { return };
        let members = self.state.metadata_replicas();
        let voters = configuration.voters.iter().filter_map(|peer| members.node_of(PeerId(*peer)));
        let has_observers =
            members.base().iter().any(|member| configuration.learners.contains(&member.peer.0));
        self.builder.set_voters(if has_observers { voters.collect() } else { BTreeSet::new() });
    }

    /// Warns if the metadata quorum would not survive the loss of one more node or rack. Only its leader reports that.
    pub(crate) fn add_quorum_risk(&self, context: &ShardContext, conditions: &mut Conditions) {
        let mut members = self.quorum_members(context);
        // Until it is replaced, a voter that may be restarting is as absent as a dead one.
        for member in members.iter_mut().filter(|member| context.snapshot.fenced.contains(&member.node)) {
            member.presence = Presence::Dead;
        }
        let voters = Vec::from_iter(members.iter().filter(|member| member.is_voter));
        let is_changing = context.driver.is_joint(GROUP)
            || !self.state.metadata_replicas().is_complete()
                && members.iter().all(|one| one.presence != Presence::Dead);
        if members.len() < 2 || is_changing {
            return;
        }
        let live = voters.iter().filter(|voter| voter.presence != Presence::Dead);
        let live = Vec::from_iter(live.map(|voter| voter.node.to_string())).join(", ");
        let has_racks = BTreeSet::from_iter(members.iter().map(|member| member.rack)).len() > 1;
        let (loss, mut remedy) = match Tolerance::of(&voters) {
            Tolerance { nodes: ..=0, .. } => (
                format!("any one of the nodes {live}"),
                "start or replace the nodes that are down, or add nodes",
            ),
            Tolerance { needed_rack: Some(rack), .. } if has_racks => (
                format!("rack {rack}"),
                "start the nodes that are down, or add nodes until three racks have some",
            ),
            _ => return,
        };
        if self.has_older_node() && members.len() > ALL_VOTE_MAX {
            remedy =
                "upgrade or remove the nodes of version 0.1.0, after which the cluster chooses its voters";
        }
        let cause = format!("the metadata quorum would lose its majority with {loss}");
        conditions.add_with_remedy(Kind::QuorumAtRisk, context.node.0, (&cause, remedy));
    }
}
