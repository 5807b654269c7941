//! Which replicas are lost, which partitions have no majority, and how they are recovered. Pure and internal.
//!
//! - `lineage.rs`: the recoveries of the metadata quorum
//! - `marks.rs`: what the metadata stores
//! - `reports.rs`: what replicas tell the controller and each other
//! - `reversals.rs`: the new replicas that a late request could drop
//! - `selection.rs`: the copy from which a partition continues
//!
//! Invariant (core/docs/safety.md, rule 8): peer ids only increase, so the first id that was free when a data directory
//! was registered separates its replicas from those of the node's earlier directories.

mod lineage;
mod marks;
mod reports;
mod reversals;
pub(crate) mod selection;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_wal_format::types::{LeaderEpoch, NodeId, PeerId, RaftGroupId};

pub use self::lineage::{History, LogEnd};
use self::marks::Marks;
pub use self::marks::{Recovery, is_mark};
pub use self::reports::{ReplicaMessage, ReplicaReport, ReplicaReports, ReplicaStatus};
use crate::balancer::PartitionKey;
use crate::command::Replica;
use crate::snapshot::{Leader, PartitionView, Snapshot};
use crate::state::{Broker, MetadataState};

/// Distance between a recovery's term and the highest known one. The lost replicas may have held elections that no
/// survivor has seen.
pub const TERM_INCREASE: u64 = 1_000;

/// That distance if no surviving replica has reported a term.
pub const BLIND_TERM_INCREASE: u64 = 100_000;

/// The UUID version of the incarnation ids that version 0.1.0 registers. Later ones register version 8
/// (`net/src/peer/start_id.rs`).
const OLDER_INCARNATION_VERSION: usize = 4;

#[doc(hidden)]
impl Broker {
    /// Returns whether the node last registered with version 0.1.0. Unlike its protocol level, that is known while it is down.
    #[must_use]
    pub fn runs_older_version(&self) -> bool {
        self.incarnation.get_version_num() == OLDER_INCARNATION_VERSION
    }
}

/// What a metadata snapshot has about lost replicas and recoveries.
#[derive(Clone, Debug, Default)]
pub(crate) struct MembershipView {
    marks: Arc<Marks>,
    reversals: Arc<BTreeSet<PeerId>>,
    /// The nodes that this one has fenced because it is cut off from them, although other nodes reach them.
    pub(crate) reached_by_others: Arc<BTreeSet<NodeId>>,
    /// See [`Snapshot::is_unreliable`].
    pub(crate) unreliable: Arc<BTreeSet<NodeId>>,
    /// The voters of the metadata quorum; empty if all nodes vote.
    pub(crate) voters: Arc<BTreeSet<NodeId>>,
    /// The last known leaders that have said that they no longer lead.
    pub(crate) resigned_leaders: Arc<BTreeMap<RaftGroupId, Leader>>,
}

impl MembershipView {
    pub(crate) fn update(&mut self, feature: &str, level: i16) {
        match reversals::parse(feature) {
            Some(peer) if level == 0 => _ = Arc::make_mut(&mut self.reversals).remove(&peer),
            Some(peer) => _ = Arc::make_mut(&mut self.reversals).insert(peer),
            None => Arc::make_mut(&mut self.marks).update(feature, level),
        }
    }

    /// Keeps the pointer if the marks are unchanged, because a shard visits all its partitions for a new one.
    pub(crate) fn with_marks_of(&self, state: &MetadataState) -> Self {
        let marks = Marks::of(state);
        let marks = if marks == *self.marks { Arc::clone(&self.marks) } else { marks.into() };
        Self { marks, reversals: reversals::all(state).into(), ..self.clone() }
    }
}

/// Returns whether a replica's node has a newer one among `replicas`, which has replaced it.
#[must_use]
pub fn is_replaced(replica: Replica, replicas: &[Replica]) -> bool {
    replicas.iter().any(|other| other.node == replica.node && other.peer > replica.peer)
}

#[doc(hidden)]
impl Snapshot {
    fn membership_marks(&self) -> &Arc<Marks> {
        &self.balancer.membership.marks
    }

    /// Returns the nodes that vote in the metadata quorum, as far as this node knows.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        let chosen = &self.balancer.membership.voters;
        let all = chosen.is_empty().then(|| self.brokers.keys());
        chosen.iter().chain(all.into_iter().flatten()).copied()
    }

    /// Returns whether the selected nodes are a majority of [`Self::voters`].
    pub fn is_majority_of_voters(&self, is_selected: impl Fn(NodeId) -> bool) -> bool {
        2 * self.voters().filter(|node| is_selected(*node)).count() > self.voters().count()
    }

    /// Returns whether a replica belongs to a data directory that is no longer registered.
    #[must_use]
    pub fn is_lost(&self, replica: Replica) -> bool {
        let mark = self.membership_marks().directories.get(&replica.node);
        marks::is_lost(replica, self.brokers.get(&replica.node), mark)
    }

    /// Returns whether [`Self::is_excluded`] may give other results than in an `earlier` snapshot.
    #[must_use]
    pub fn has_new_exclusions(&self, earlier: &Self) -> bool {
        !Arc::ptr_eq(self.membership_marks(), earlier.membership_marks())
            || earlier.brokers.keys().any(|node| !self.brokers.contains_key(node))
    }

    /// Returns whether nothing may be exchanged with one of a partition's replicas, because it is lost, or because the
    /// partition is about to continue without it.
    #[must_use]
    pub fn is_excluded(&self, key: PartitionKey, replica: Replica) -> bool {
        self.is_lost(replica)
            || self.awaited_recovery(key).is_some_and(|recovery| replica.peer < recovery.peer)
    }

    /// Returns whether a new replica was cancelled and then assigned again, or is to be refilled.
    #[must_use]
    pub fn is_reversed(&self, peer: PeerId) -> bool {
        self.balancer.membership.reversals.contains(&peer)
    }

    /// Returns whether a recovery may have lost the state that a share group's coordinator has once created.
    #[must_use]
    pub fn may_lack_share_state(&self) -> bool {
        self.membership_marks().may_lack_share_state
    }

    /// Returns the first producer id that is newer than every recovery of the transaction coordinators' state.
    pub fn first_id_after_recoveries(&self) -> i64 {
        self.membership_marks().first_trusted_producer_ids.values().copied().max().unwrap_or(0)
    }

    /// Returns whether a producer id is older than the last recovery of a transactional id's coordinator.
    pub(crate) fn precedes_coordinator_recovery(&self, transactional_id: &str, producer_id: i64) -> bool {
        let first_ids = &self.membership_marks().first_trusted_producer_ids;
        !first_ids.is_empty()
            && self
                .coordinator_partition(crate::names::TRANSACTION_STATE, transactional_id)
                .and_then(|(partition, _)| first_ids.get(&partition))
                .is_some_and(|first| producer_id < *first)
    }

    /// Returns the recoveries in progress.
    pub fn recoveries(&self) -> impl Iterator<Item = (PartitionKey, &Recovery)> {
        self.membership_marks().recoveries.iter().map(|(key, recovery)| (*key, recovery))
    }

    /// Returns whether any recovery is in progress.
    #[inline]
    #[must_use]
    pub fn has_recoveries(&self) -> bool {
        !self.membership_marks().recoveries.is_empty()
    }

    /// Returns a partition's recovery, until the partition has all its replicas again.
    #[must_use]
    pub fn recovery(&self, key: PartitionKey) -> Option<&Recovery> {
        self.membership_marks().recoveries.get(&key)
    }

    /// Returns a partition's recovery, until the recovered replica has reported that it leads.
    #[must_use]
    pub fn awaited_recovery(&self, key: PartitionKey) -> Option<&Recovery> {
        self.recovery(key).filter(|recovery| !recovery.is_refilling)
    }

    /// Returns the earlier member of a partition that this node keeps for a recovery.
    #[must_use]
    pub fn surviving_peer(&self, key: PartitionKey) -> Option<PeerId> {
        let (recovery, assigned) = (self.recovery(key)?, &self.partition(&key.0, key.1)?.replicas);
        let mut kept = recovery.kept_survivors(assigned).chain(recovery.kept_given_up(assigned));
        kept.find(|one| one.node == self.node && !self.is_lost(*one)).map(|one| one.peer)
    }

    /// Returns whether a recovery leaves the files of this earlier member to the operator.
    #[must_use]
    pub fn keeps_files_of(&self, key: PartitionKey, peer: PeerId) -> bool {
        self.recovery(key).is_some_and(|recovery| recovery.keeps_survivor_files && peer < recovery.peer)
    }

    /// Returns the lowest peer id whose messages can still matter to a partition. After a recovery, that shuts out every
    /// earlier member, whatever its term.
    #[must_use]
    pub fn oldest_peer(&self, key: PartitionKey, view: &PartitionView) -> PeerId {
        let members = view.replicas.iter().chain(&*view.base).map(|replica| replica.peer);
        self.awaited_recovery(key).map(|recovery| recovery.peer).or_else(|| members.min()).unwrap_or_default()
    }

    /// Returns whether a leader of a Raft group has said that it no longer leads.
    #[must_use]
    pub fn has_resigned(&self, group: RaftGroupId, leader: Leader) -> bool {
        self.balancer.membership.resigned_leaders.get(&group) == Some(&leader)
    }

    /// Returns a partition's last known leader, unless that has resigned or has lost its majority.
    #[must_use]
    pub fn acting_leader(&self, view: &PartitionView) -> Option<Leader> {
        let membership = &self.balancer.membership;
        // A node from which this one is cut off cannot announce that it leads its only replica.
        let unannounced = || match &*view.replicas {
            [only] if membership.reached_by_others.contains(&only.node) => {
                Some(Leader { node: only.node, epoch: LeaderEpoch(-1) })
            }
            _ => None,
        };
        view.leader
            .or_else(unannounced)
            .filter(|leader| !self.has_resigned(view.group, *leader) && !self.lacks_majority(view))
    }

    /// Returns whether a node is down for clients. One that is only cut off from this node still serves them.
    #[must_use]
    pub fn is_down(&self, node: NodeId) -> bool {
        self.fenced.contains(&node) && !self.balancer.membership.reached_by_others.contains(&node)
    }

    /// Returns whether a node can store no records, or cannot reach all other nodes. It may still be in an ISR.
    #[must_use]
    pub fn is_unreliable(&self, node: NodeId) -> bool {
        self.balancer.membership.unreliable.contains(&node)
    }

    /// Returns whether too many of a partition's replicas are down or lost for it to have a leader, and no leader says
    /// otherwise. During a reassignment, the voters are not known exactly, and this is true only if no likely set of them has a
    /// majority.
    #[must_use]
    pub fn lacks_majority(&self, view: &PartitionView) -> bool {
        let is_gone = |replica: Replica| self.is_lost(replica) || is_replaced(replica, &view.replicas);
        let is_up = |replica: &&Replica| !is_gone(**replica) && !self.is_down(replica.node);
        // A cancelled move or shrink can leave any voters. A leader that has no majority among them resigns.
        let is_node_up = |node: &&NodeId| view.replica_on(**node).is_some_and(|replica| is_up(&&replica));
        let still_leads = |leader: Leader| {
            is_node_up(&&leader.node)
                && !self.has_resigned(view.group, leader)
                && !self.brokers.get(&leader.node).is_some_and(Broker::runs_older_version)
                && 2 * view.in_sync.iter().filter(is_node_up).count() > view.in_sync.len()
        };
        if !view.is_reassigning() {
            return 2 * view.replicas.iter().filter(is_up).count() <= view.replicas.len()
                && !view.leader.is_some_and(still_leads);
        }
        if view.leader.is_some_and(still_leads) {
            return false;
        }
        // Only voters are in the ISR.
        let is_promoted = |replica: &&Replica| view.in_sync.contains(&replica.node);
        let voters = || view.base.iter().chain(view.adding.iter().filter(is_promoted));
        let up_count = voters().filter(is_up).count();
        let is_target_promoted =
            view.adding.iter().all(|one| view.removing.contains(one) || is_promoted(&one));
        // A leader removes a lost voter at once, which needs a second vote, and any other when the new ones have their votes.
        // A replica that is renewed in its own directory has voted for its removal.
        let is_removed_at_once = |one: Replica| is_gone(one) && (up_count > 1 || !self.is_lost(one));
        // A move that is cancelled after its new replicas got their votes may have removed all the old ones.
        let is_cancelled_late =
            view.adding.iter().any(|one| is_promoted(&one) && view.removing.contains(one))
                && view.base.iter().any(|one| is_replaced(*one, &view.replicas) && !self.is_lost(*one));
        // Three or more voters are exchanged in pairs, so an old one leaves with the first promotion.
        let has_exchanged = view.base.len() >= 3 && view.adding.iter().any(|one| is_promoted(&one));
        let may_be_removed = |replica: &&Replica| {
            let is_leaving = view.removing.contains(replica) || !view.replicas.contains(replica);
            let may_have_left =
                is_target_promoted || (is_cancelled_late || has_exchanged) && !is_promoted(replica);
            is_leaving && !is_up(replica) && (may_have_left || is_removed_at_once(**replica))
        };
        2 * up_count <= voters().filter(|replica| !may_be_removed(replica)).count()
    }
}
