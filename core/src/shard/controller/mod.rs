//! The metadata group on shard 0: its state, the snapshot for all shards, and changes on request.
//!
//! The state follows the committed log of group 0 on every node. Where this node leads the group, a
//! [`Controller`] plans changes ahead of it; a plan is proposed as one batch and answered when that very
//! entry is applied and the partitions that it made have leaders, or when the asker's time is up.
//!
//! Reading order: `forward.rs` (requests, and their way to the node that leads the group), `requests.rs` (a
//! request becomes a plan), `proposals.rs` (plans on their way through the log), `refusals.rs` (answers
//! without a change), `state.rs` (the log applied, published, cut), `producer_ids.rs`, `quorum.rs`,
//! `elections.rs`, `periodic.rs` (what is done unasked), `formation.rs` (how group 0 comes to be here),
//! `registration.rs`, `leaders.rs` (leaders of partitions, nodes that can be reached), `recency.rs` (whether
//! changes may be missing here).
//!
//! Invariants: a snapshot is published at most once a turn, and before the answers that rest on it; no answer
//! about metadata waits for the group; nothing is planned but by the leader of the group that has applied its
//! term.

pub mod elections;
pub mod formation;
pub mod forward;
pub mod leaders;
mod limits;
mod periodic;
mod producer_ids;
mod proposals;
pub mod quorum;
mod recency;
mod refusals;
pub mod registration;
mod requests;
mod state;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use chronik_security::quota::Buckets;
use chronik_wal::types::{NodeId, RaftIndex, TurnNumber};
use rand::RngCore;
use rand::rngs::SmallRng;
use uuid::Uuid;

pub use crate::metadata::requests::{ControllerReply, ControllerRequest};
pub use state::apply_batch;

pub(crate) use crate::shard::controller::proposals::PlanAsker;

use self::elections::Elections;
use self::forward::Forwards;
use self::leaders::KnownLeaders;
use self::refusals::Refusals;
use self::registration::Registration;
use super::message::Call;
use crate::metadata::bootstrap::Bootstrap;
use crate::metadata::controller::Controller;
use crate::metadata::producer_ids::ProducerIds;
use crate::metadata::recency::{Recency, Survey};
use crate::metadata::security::PasswordChange;
use crate::metadata::snapshot::{Snapshot, SnapshotBuilder};
use crate::metadata::state::{Broker, Change, MetadataState};
use crate::shard::controller::proposals::PendingPlan;

/// What keeps a node from its cluster is not logged more often.
const COMPLAIN_EVERY_MS: u64 = 5_000;

/// A snapshot that waits for this disk to know that what it tells is committed.
struct Unpublished {
    turn: TurnNumber,
    snapshot: Arc<Snapshot>,
    changes: Arc<[Change]>,
    /// The last entry in it.
    applied: RaftIndex,
}

/// What shard 0 keeps beside its partitions.
pub struct ControllerHost {
    pub(super) state: MetadataState,
    pub(super) builder: SnapshotBuilder,
    /// While this node leads the metadata group.
    controller: Option<Controller>,
    pub(super) own: Broker,
    /// Whom a cluster knows that this node names.
    pub(super) first_users: Vec<PasswordChange>,
    changes: Vec<Change>,
    /// Snapshots still to be published, in order.
    unpublished: VecDeque<Unpublished>,
    /// The last entry in what was published last.
    published: RaftIndex,
    /// The turn that holds the newest commit index of group 0.
    commit_turn: TurnNumber,
    /// What clients have left of what they may make and delete. A new leader begins with full ones.
    mutations: Buckets,
    plans: BTreeMap<u64, PendingPlan>,
    /// Plans whose commands are not proposed yet, in order.
    unproposed: VecDeque<u64>,
    refusals: Refusals,
    producer_ids: ProducerIds,
    id_waiters: VecDeque<(Call, u64)>,
    random: SmallRng,
    bytes_since_image: u64,
    /// A change was rejected by an estimate of the metadata's size that a new image would lower.
    wants_image: bool,
    request_times: limits::RequestTimes,
    /// The last entry in `state`: what start-up has applied already is not applied again.
    pub(super) applied: RaftIndex,
    elections: Elections,
    pub(super) forwards: Forwards,
    pub(super) registration: Registration,
    pub(super) leaders: KnownLeaders,
    /// The newest question to the metadata group whether changes are missing here.
    survey: Option<Survey>,
    /// What has come of that, for all shards.
    pub(super) recency: Arc<Recency>,
    /// While there is no metadata group here.
    pub(super) bootstrap: Option<Bootstrap>,
    /// A node that says that this one was removed from the cluster. It has that from the metadata, so it
    /// stays so.
    pub(super) expelled_by: Option<NodeId>,
    /// Why this node has no part in a cluster yet, or no more; for people.
    pub(super) obstacle: Option<String>,
    /// When that was last said.
    pub(super) complained_at_ms: Option<u64>,
    /// When [`super::Timer::Controller`] is set for.
    pub(super) tasks_at_ms: Option<u64>,
}

impl ControllerHost {
    /// A host whose state is as of the last applied entry of group 0.
    #[must_use]
    pub fn new(
        state: MetadataState,
        applied: RaftIndex,
        builder: SnapshotBuilder,
        own: Broker,
        random: SmallRng,
    ) -> Self {
        Self {
            state,
            builder,
            controller: None,
            changes: Vec::new(),
            unpublished: VecDeque::new(),
            published: applied,
            commit_turn: TurnNumber::default(),
            mutations: Buckets::default(),
            plans: BTreeMap::new(),
            unproposed: VecDeque::new(),
            refusals: Refusals::default(),
            producer_ids: ProducerIds::default(),
            id_waiters: VecDeque::new(),
            random,
            bytes_since_image: 0,
            wants_image: false,
            request_times: limits::RequestTimes::default(),
            applied,
            elections: Elections::default(),
            forwards: Forwards::new(own.incarnation),
            registration: Registration::default(),
            leaders: KnownLeaders::default(),
            survey: None,
            recency: Arc::default(),
            bootstrap: None,
            expelled_by: None,
            obstacle: None,
            complained_at_ms: None,
            tasks_at_ms: None,
            own,
            first_users: Vec::new(),
        }
    }

    /// The users that a cluster begins with, should this node name it.
    pub fn greet_first(&mut self, users: Vec<PasswordChange>) {
        self.first_users = users;
    }

    #[cfg(test)]
    pub(crate) fn state(&self) -> &MetadataState {
        &self.state
    }

    /// Whether this node leads the metadata group.
    pub(super) fn leads(&self) -> bool {
        self.controller.is_some()
    }

    /// Notes how much of the log was in files at the start.
    pub(crate) fn found_in_files(&mut self, bytes: u64) {
        self.bytes_since_image = bytes;
    }

    /// The turn with which all that is applied is published; none while the newest changes belong to no
    /// snapshot yet.
    fn published_with(&self) -> Option<TurnNumber> {
        let newest = self.unpublished.back().map_or(TurnNumber::default(), |newest| newest.turn);
        self.changes.is_empty().then_some(newest)
    }

    /// The last entry whose changes every shard of this node can read.
    pub(crate) fn readable(&self) -> RaftIndex {
        let is_published = self.unpublished.is_empty() && self.changes.is_empty();
        if is_published { self.applied } else { self.published }
    }

    /// Whether the state has entries after this one in it.
    pub(crate) fn is_ahead_of(&self, index: RaftIndex) -> bool {
        self.applied > index
    }

    /// Whether this node does not vote in the metadata group yet, or the member that it replaces still counts.
    pub(crate) fn is_joining(&self, node: NodeId) -> bool {
        self.state.metadata_replicas().adding.iter().any(|member| member.node == node)
    }

    /// Whether this node is registered as it is now.
    pub(super) fn is_registered(&self, node: NodeId) -> bool {
        self.state.brokers().get(&node) == Some(&self.own)
    }

    /// Whether what keeps this node from its cluster may be logged again; if so, it is to be.
    pub(super) fn may_complain(&mut self, now_ms: u64) -> bool {
        let rested = self.complained_at_ms.is_none_or(|at_ms| at_ms + COMPLAIN_EVERY_MS <= now_ms);
        if rested {
            self.complained_at_ms = Some(now_ms);
        }
        rested
    }

    /// Whether there are, or are to be, other nodes.
    pub(super) fn has_others(&self) -> bool {
        self.state.brokers().len() > 1
            || self.state.metadata_replicas().replicas.len() > 1
            || self.bootstrap.is_some()
    }
}

fn random_uuid(random: &mut SmallRng) -> Uuid {
    let mut bytes = [0; 16];
    random.fill_bytes(&mut bytes);
    uuid::Builder::from_random_bytes(bytes).into_uuid()
}
