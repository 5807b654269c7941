//! The controller on shard 0: runs the metadata quorum, publishes the metadata snapshot to all shards, and
//! handles change requests.
//!
//! On every node, the metadata state is built from the committed log of Raft group 0. On the active
//! controller, a [`Controller`] turns each request into a *plan*: the metadata commands to commit, and the
//! response to send. Each plan takes the earlier, uncommitted plans into account, and is proposed as one
//! batch. The response is sent when the plan's entry is applied and the partitions that it created have
//! leaders, or when the request times out.
//!
//! Reading order:
//! - `forward.rs`: forwarding requests to the active controller
//! - `requests.rs`: turning a request into a plan
//! - `deletions.rs`: holding back the deletion of a topic that a running node could miss
//! - `proposals.rs`: proposing and committing plans
//! - `response_cache.rs`: remembered responses to requests that changed nothing
//! - `state.rs`: applying, publishing and truncating the metadata log
//! - `producer_ids.rs`, `quorum.rs`, `elections.rs`
//! - `periodic.rs`: background tasks
//! - `quorum_members.rs`, `voter_choice.rs`: the members of Raft group 0, and which of them vote
//! - `formation.rs`: forming or joining Raft group 0
//! - `registration.rs`: registering this node as a broker
//! - `replaced_directories.rs`: naming the nodes whose data directories are not the registered ones
//! - `inspections.rs`, `takeover.rs`: requests that need the replicas' own reports
//! - `leaders.rs`: partition leaders and node reachability
//! - `store.rs`: tiered storage and restores
//! - `freshness.rs`: metadata freshness
//!
//! Invariants: a snapshot is published at most once per step, and before the responses that depend on it.
//! Metadata reads never wait for the quorum. A leader plans changes only after it has applied an entry of its
//! own term.

mod deletions;
pub mod elections;
pub mod formation;
pub mod forward;
mod freshness;
mod inspections;
pub mod leaders;
mod limits;
mod periodic;
mod producer_ids;
mod proposals;
pub mod quorum;
mod quorum_members;
pub mod registration;
mod replaced_directories;
mod requests;
mod resignations;
mod response_cache;
mod state;
mod store;
mod takeover;
mod voter_choice;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use chronik_core_metadata::balancer::PartitionKey;
use chronik_core_metadata::bootstrap::Bootstrap;
use chronik_core_metadata::controller::Controller;
use chronik_core_metadata::freshness::{Freshness, FreshnessCheck};
use chronik_core_metadata::producer_ids::ProducerIds;
pub use chronik_core_metadata::requests::{ControllerReply, ControllerRequest};
use chronik_core_metadata::security::CredentialChange;
use chronik_core_metadata::snapshot::{Snapshot, SnapshotBuilder};
use chronik_core_metadata::state::{Broker, Change, MetadataState};
use chronik_security::quota::Buckets;
use chronik_wal::types::{NodeId, RaftIndex, WalWriteNumber};
use rand::RngCore;
use rand::rngs::SmallRng;
use uuid::Uuid;

use self::elections::Elections;
use self::forward::Forwards;
use self::leaders::KnownLeaders;
use self::registration::Registration;
use self::replaced_directories::ReplacedDirectories;
use self::response_cache::ResponseCache;
use super::message::Call;
use crate::controller::proposals::PendingPlan;
pub(crate) use crate::controller::proposals::PlanRequester;
pub use state::{apply_batch, apply_commands, try_apply_batch};

/// Minimum interval between log messages about why this node cannot join its cluster.
const JOIN_ERROR_LOG_INTERVAL_MS: u64 = 5_000;

/// A metadata snapshot that waits to be published. It is published once this node has durably stored a commit
/// index that covers all its entries.
struct UnpublishedSnapshot {
    write_number: WalWriteNumber,
    snapshot: Arc<Snapshot>,
    changes: Arc<[Change]>,
    /// The last entry that the snapshot includes.
    applied: RaftIndex,
}

/// The controller state of shard 0.
pub struct ControllerHost {
    pub(super) state: MetadataState,
    pub(super) builder: SnapshotBuilder,
    /// Present while this node is the active controller.
    controller: Option<Controller>,
    pub(super) local_broker: Broker,
    /// The initial users, created if this node is the one that assigns the cluster id.
    pub(super) initial_users: Vec<CredentialChange>,
    changes: Vec<Change>,
    /// Snapshots still to be published, in order.
    unpublished: VecDeque<UnpublishedSnapshot>,
    /// The last entry in the most recently published snapshot.
    published_index: RaftIndex,
    /// The WAL write that holds the latest commit index of Raft group 0.
    commit_write: WalWriteNumber,
    /// Each client's remaining quota for creations and deletions. A new active controller starts with full
    /// buckets.
    mutation_quota_buckets: Buckets,
    plans: BTreeMap<u64, PendingPlan>,
    /// Plans whose commands are not proposed yet, in order.
    unproposed_plans: VecDeque<u64>,
    inspections: BTreeMap<u64, inspections::Inspection>,
    held_deletions: Vec<deletions::HeldDeletion>,
    /// The nodes whose empty directories were last refused, each with the partitions that need its registered one.
    waiting_directories: BTreeMap<NodeId, Vec<PartitionKey>>,
    replaced_directories: ReplacedDirectories,
    absences: quorum_members::Absences,
    response_cache: ResponseCache,
    producer_ids: ProducerIds,
    producer_id_waiters: VecDeque<(Call, u64)>,
    random: SmallRng,
    bytes_since_image: u64,
    /// Whether a new metadata image should be written. Set when a change is rejected because of the estimated
    /// metadata size, since a new image may lower the estimate.
    is_image_requested: bool,
    request_times: limits::RequestTimes,
    /// The last entry in `state`. Entries applied during startup are not applied again.
    pub(super) applied: RaftIndex,
    elections: Elections,
    pub(super) forwards: Forwards,
    pub(super) registration: Registration,
    pub(super) leaders: KnownLeaders,
    /// The recent freshness checks with the members of the metadata quorum, oldest first.
    freshness_checks: Vec<FreshnessCheck>,
    /// The result of the freshness checks, shared with all shards.
    pub(super) freshness: Arc<Freshness>,
    /// Present until this node has a replica of the metadata Raft group.
    pub(super) bootstrap: Option<Bootstrap>,
    pub(super) formation_delay: formation::FormationDelay,
    /// The node that reported that this node was removed or replaced. It counts only while there is no active
    /// controller.
    pub(super) removal_reported_by: Option<NodeId>,
    /// A human-readable reason that this node is not yet, or no longer, a member of a cluster.
    pub(super) blocked_reason: Option<String>,
    /// When `blocked_reason` was last logged.
    pub(super) join_error_logged_at_ms: Option<u64>,
    /// The time at which [`super::Timer::Controller`] fires.
    pub(super) tasks_at_ms: Option<u64>,
}

impl ControllerHost {
    /// Creates the controller host from the metadata state as of the last applied entry of Raft group 0.
    #[must_use]
    pub fn new(
        state: MetadataState,
        applied: RaftIndex,
        builder: SnapshotBuilder,
        local_broker: Broker,
        random: SmallRng,
    ) -> Self {
        Self {
            state,
            builder,
            controller: None,
            changes: Vec::new(),
            unpublished: VecDeque::new(),
            published_index: applied,
            commit_write: WalWriteNumber::default(),
            mutation_quota_buckets: Buckets::default(),
            plans: BTreeMap::new(),
            unproposed_plans: VecDeque::new(),
            inspections: BTreeMap::new(),
            held_deletions: Vec::new(),
            waiting_directories: BTreeMap::new(),
            replaced_directories: ReplacedDirectories::default(),
            absences: BTreeMap::new(),
            response_cache: ResponseCache::default(),
            producer_ids: ProducerIds::default(),
            producer_id_waiters: VecDeque::new(),
            random,
            bytes_since_image: 0,
            is_image_requested: false,
            request_times: limits::RequestTimes::default(),
            applied,
            elections: Elections::default(),
            forwards: Forwards::new(local_broker.incarnation),
            registration: Registration::default(),
            leaders: KnownLeaders::default(),
            freshness_checks: Vec::new(),
            freshness: Arc::default(),
            bootstrap: None,
            formation_delay: formation::FormationDelay::default(),
            removal_reported_by: None,
            blocked_reason: None,
            join_error_logged_at_ms: None,
            tasks_at_ms: None,
            local_broker,
            initial_users: Vec::new(),
        }
    }

    /// Sets the initial users, which are created if this node assigns the cluster id.
    pub fn set_initial_users(&mut self, users: Vec<CredentialChange>) {
        self.initial_users = users;
    }

    /// Returns the applied metadata.
    pub(crate) fn state(&self) -> &MetadataState {
        &self.state
    }

    /// Returns whether this node is the active controller.
    pub(super) fn is_active_controller(&self) -> bool {
        self.controller.is_some()
    }

    /// Records how many bytes of the metadata log were in files at startup.
    pub(crate) fn record_recovered_bytes(&mut self, bytes: u64) {
        self.bytes_since_image = bytes;
    }

    /// Returns the WAL write that must be durable before all applied changes are published. Returns `None` if
    /// the latest changes are not in a snapshot yet.
    fn publish_wal_write(&self) -> Option<WalWriteNumber> {
        let newest = self.unpublished.back().map_or(WalWriteNumber::default(), |newest| newest.write_number);
        self.changes.is_empty().then_some(newest)
    }

    /// The last entry whose changes every shard of this node can read.
    pub(crate) fn visible_index(&self) -> RaftIndex {
        let is_published = self.unpublished.is_empty() && self.changes.is_empty();
        if is_published { self.applied } else { self.published_index }
    }

    /// Returns whether the state includes entries after `index`.
    pub(crate) fn is_ahead_of(&self, index: RaftIndex) -> bool {
        self.applied > index
    }

    /// Returns whether `node` has yet to catch up with the metadata quorum, or the member that it replaces is
    /// still in the quorum.
    pub(crate) fn is_joining(&self, node: NodeId) -> bool {
        self.state.metadata_replicas().adding.iter().any(|member| member.node == node)
    }

    /// Returns whether this node's registration is up to date.
    pub(super) fn is_registered(&self, node: NodeId) -> bool {
        self.state.brokers().get(&node) == Some(&self.local_broker)
    }

    /// Rate-limits log messages about why this node cannot join its cluster. If this returns true, the caller
    /// must log.
    pub(super) fn try_acquire_join_log_permit(&mut self, now_ms: u64) -> bool {
        let is_due =
            self.join_error_logged_at_ms.is_none_or(|at_ms| at_ms + JOIN_ERROR_LOG_INTERVAL_MS <= now_ms);
        if is_due {
            self.join_error_logged_at_ms = Some(now_ms);
        }
        is_due
    }

    /// Returns whether the cluster has, or is about to have, other nodes.
    pub(super) fn has_other_nodes(&self) -> bool {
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

#[doc(hidden)]
pub use crate::former::names::controller::*;
