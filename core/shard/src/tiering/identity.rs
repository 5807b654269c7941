//! Checks that this node's store is its cluster's store, and that the cluster still owns its directory. Runs on every
//! shard; the active controller also writes the identity object, once, and the claim (`wal/src/tiered/claim.rs`).
//!
//! ```text
//! no take-over ─▶ identity object ─▶ claim ─▶ time of a restore ─▶ uploads, and the deletions that have waited
//! ```
//! Invariant: a shard uploads only after a successful check, and each deletion waits for a check of its own. A node
//! that has another bucket, or whose shared directory is not mounted, therefore changes nothing there.

use std::sync::atomic::Ordering;

use chronik_core_config::tiering::READ_ONLY;
use chronik_core_metadata::command::TIERING_IDENTIFIED;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::tiered::claim::{Claim, Claimant};
use chronik_wal::tiered::{Backup, StoreError, StoreRequest, StoreResponse, layout};
use chronik_wal::types::{RaftGroupId, RaftIndex};
use uuid::Uuid;

use super::{RETRY_MS, Task};
use crate::context::ShardContext;
use crate::remote::StoreRequester;
use crate::remote::deletions::Deletion;

/// Interval between checks while nothing is deleted.
const CHECK_INTERVAL_MS: u64 = 60_000;
/// The same on shard 0, which must notice a copy of its cluster.
const CLAIM_INTERVAL_MS: u64 = 5_000;
/// Time for which a shard waits for the controller's claim before it reports another owner.
const OTHER_OWNER_TIMEOUT_MS: u64 = 20_000;
/// Time within which a node that is up has registered its current process.
const REGISTRATION_TIMEOUT_MS: u64 = 3_000;
/// Maximum number of earlier incarnation ids that are remembered.
const FORMER_INCARNATIONS_MAX: usize = 1_024;
/// Maximum time before the claim follows a change of the metadata.
const CLAIM_REFRESH_MS: u64 = 2_000;
/// Maximum size of the objects that a check reads.
const OBJECT_BYTES_MAX: u64 = 64 << 10;
/// Maximum size of the object that records a take-over.
const TAKE_OVER_BYTES_MAX: u64 = 64;

const TAKEN_OVER: &str = "a restored cluster has taken over this cluster's objects, so this cluster may not change the \
                          store; stop this cluster";
const NO_IDENTITY_REASON: &str = "this cluster's identity object is not in the store; check that store.url names the same \
                           bucket or shared directory on every node; if it does, and the object was deleted, \
                           create an empty object `identity` in the cluster's directory there";
const OTHER_OWNER_REASON: &str = "another copy of this cluster owns its objects, so this cluster may not change the store; \
                           stop one of them, and restart all nodes of this one if it is to continue";
const READ_ONLY_REASON: &str = "store.read.only is set, so this cluster may not change the store; if the original cluster \
                            is gone, run `chronik-server store take-over`";

/// A request of the check.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    WriteIdentity,
    HeadTakeOver,
    HeadIdentity,
    ReadClaim,
    WriteClaim,
    ReadRestore,
}

/// The result of the latest check.
#[derive(Debug, Default)]
pub(super) struct OwnershipCheck {
    is_owner: bool,
    /// Why this shard must not write, if that is known.
    pub(super) blocked_reason: Option<&'static str>,
    /// Whether this shard has written the identity object.
    pub(super) has_written_identity: bool,
    is_checking: bool,
    has_failed: bool,
    next_check_at_ms: u64,
    /// The deletions that the running check is for.
    deletions: Vec<Deletion>,
    /// The deletions that were not sent, and must be requested again.
    pub(super) rejected_deletions: Vec<Deletion>,
    /// The claim that the running check has read or written.
    claim: Claim,
    /// The generation that the controller must propose, and the time until which `claim` waits for its commit.
    pub(super) generation_to_propose: Option<u64>,
    commit_deadline_ms: Option<u64>,
    other_owner_since_ms: Option<u64>,
    /// The incarnation ids that are no longer registered, oldest first.
    former_incarnations: Vec<u128>,
    /// The newest generation that another shard of this node had found at the last look.
    node_generation: u64,
    /// The incarnation id of this node's previous process, and the end of the metadata log that it has left.
    startup_incarnation_and_index: (Option<Uuid>, RaftIndex),
    /// The metadata that the latest check is based on: its index, its incarnation ids, and `store.read.only`.
    checked_metadata: (RaftIndex, Vec<u128>, bool),
}

fn own_incarnation(context: &ShardContext) -> Option<Uuid> {
    context.snapshot.brokers.get(&context.node).map(|broker| broker.incarnation)
}

fn is_controller(context: &ShardContext) -> bool {
    context.leader_partition(RaftGroupId::METADATA).is_ok()
}

impl OwnershipCheck {
    /// Records the state on disk. Called before the shard's first step.
    pub(super) fn on_opened(&mut self, context: &ShardContext) {
        // A node with an empty disk is no older copy of anything.
        let index = context.driver.last_index(RaftGroupId::METADATA).unwrap_or(RaftIndex(u64::MAX));
        self.startup_incarnation_and_index = (own_incarnation(context), index);
        self.follow_metadata(context);
    }

    /// Returns whether this shard may upload, and request deletions.
    pub(super) fn may_write(&self) -> bool {
        self.is_owner || is_planted(Bug::UploadsToAnyStore)
    }

    /// Returns whether `store.read.only` was set at the latest check.
    pub(super) fn is_read_only(&self) -> bool {
        self.checked_metadata.2
    }

    /// Stops uploads until the next check, which is due at once.
    pub(super) fn invalidate(&mut self) {
        (self.is_owner, self.next_check_at_ms) = (false, 0);
    }

    pub(super) fn drive(&mut self, context: &mut ShardContext) {
        if is_planted(Bug::DeletesWithoutOwnership) {
            std::mem::take(&mut context.remote.ownership.pending_deletions)
                .into_iter()
                .for_each(|deletion| drop(context.send_deletion(deletion)));
        }
        if self.is_checking || context.snapshot.tiering_level == 0 {
            return;
        }
        if let Some(until_ms) = self.commit_deadline_ms.take() {
            if self.claim.generation <= context.remote.ownership.recorded_generation && is_controller(context)
            {
                self.send(context, Step::WriteClaim);
            } else if context.now.mono_ms < until_ms {
                self.commit_deadline_ms = Some(until_ms);
            } else {
                self.retry(context, 0);
            }
            return;
        }
        self.follow_metadata(context);
        // Until this process is registered, its metadata may be that of an old backup.
        if own_incarnation(context) == self.startup_incarnation_and_index.0 {
            return;
        }
        let node_generation = context.remote.budgets.store_generation.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.node_generation, node_generation) < node_generation
            && self.claim.generation < node_generation
        {
            self.invalidate();
        }
        let has_deletions = !context.remote.ownership.pending_deletions.is_empty() && !self.has_failed;
        if self.next_check_at_ms > context.now.mono_ms && !has_deletions {
            return;
        }
        self.deletions.append(&mut context.remote.ownership.pending_deletions);
        match context.snapshot.tiering_level {
            _ if self.checked_metadata.2 => {
                context.remote.budgets.lacks_identity.store(false, Ordering::Relaxed);
                context.remote.ownership.is_unreachable = false;
                self.reject(context, READ_ONLY_REASON, CHECK_INTERVAL_MS);
            }
            TIERING_IDENTIFIED.. => self.send(context, Step::HeadTakeOver),
            // ORDER: the claim precedes the identity object, so that every object of a new cluster has a generation.
            _ if !self.has_written_identity && is_controller(context) => self.on_claim_read(context, None),
            _ => {}
        }
    }

    /// Makes a check due if the metadata has changed in a way that affects it.
    fn follow_metadata(&mut self, context: &ShardContext) {
        let snapshot = &context.snapshot;
        if snapshot.index == self.checked_metadata.0 {
            return;
        }
        let registered: Vec<u128> =
            snapshot.brokers.values().map(|broker| broker.incarnation.as_u128()).collect();
        let is_read_only = snapshot.layers.effective(READ_ONLY).is_some_and(|value| value == "true");
        if registered != self.checked_metadata.1 || is_read_only != self.checked_metadata.2 {
            self.invalidate();
        } else if is_controller(context) {
            self.next_check_at_ms = self.next_check_at_ms.min(context.now.mono_ms + CLAIM_REFRESH_MS);
        }
        self.former_incarnations
            .extend(self.checked_metadata.1.iter().filter(|incarnation| !registered.contains(incarnation)));
        self.former_incarnations
            .drain(..self.former_incarnations.len().saturating_sub(FORMER_INCARNATIONS_MAX));
        self.checked_metadata = (snapshot.index, registered, is_read_only);
    }

    fn send(&mut self, context: &mut ShardContext, step: Step) {
        let request = match step {
            Step::WriteIdentity => {
                StoreRequest::Put(context.cluster_path(layout::IDENTITY), vec![layout::IDENTITY_TEXT.into()])
            }
            Step::HeadTakeOver => StoreRequest::Head(context.cluster_path(layout::TAKEN_OVER)),
            Step::HeadIdentity => StoreRequest::Head(context.cluster_path(layout::IDENTITY)),
            Step::ReadClaim => StoreRequest::Get(context.cluster_path(layout::OWNER), 0..OBJECT_BYTES_MAX),
            Step::WriteClaim => {
                StoreRequest::Put(context.cluster_path(layout::OWNER), vec![self.claim.encode()])
            }
            Step::ReadRestore => {
                StoreRequest::Get(context.cluster_path(layout::RESTORED), 0..OBJECT_BYTES_MAX)
            }
        };
        self.is_checking = true;
        context.send_to_store(StoreRequester::Task(RaftGroupId::METADATA, Task::Identity(step)), request);
    }

    pub(super) fn on_store_response(
        &mut self,
        context: &mut ShardContext,
        step: Step,
        result: Result<StoreResponse, StoreError>,
    ) {
        self.is_checking = false;
        // A HEAD may succeed where no object can be read, as without the permission to decrypt.
        let is_unreachable = &mut context.remote.ownership.is_unreachable;
        match (step, &result) {
            (Step::ReadClaim, Ok(_) | Err(StoreError::NotFound)) | (Step::HeadTakeOver, Ok(_)) => {
                *is_unreachable = false
            }
            (_, Ok(_) | Err(StoreError::NotFound)) => {}
            (Step::HeadTakeOver | Step::HeadIdentity | Step::ReadClaim, Err(_)) => *is_unreachable = true,
            _ => {}
        }
        match (step, result) {
            (Step::WriteIdentity, Ok(_)) => (self.has_written_identity, self.next_check_at_ms) = (true, 0),
            (Step::HeadTakeOver, Err(StoreError::NotFound)) => self.send(context, Step::HeadIdentity),
            // A faulty proxy may report that every object exists, so neither result is final.
            (Step::HeadTakeOver, Ok(StoreResponse::Size(bytes))) if bytes > TAKE_OVER_BYTES_MAX => {
                self.is_owner = false;
                let path = context.cluster_path(layout::TAKEN_OVER);
                let reason = format!(
                    "{path} has {bytes} bytes, too many for a cluster id; check the store's endpoint"
                );
                self.fail(context, step, &StoreError::Failed(reason));
            }
            (Step::HeadTakeOver, Ok(_)) => self.reject(context, TAKEN_OVER, CLAIM_INTERVAL_MS),
            (Step::HeadIdentity, Err(StoreError::NotFound)) => {
                context.remote.budgets.lacks_identity.store(true, Ordering::Relaxed);
                self.reject(context, NO_IDENTITY_REASON, RETRY_MS)
            }
            (Step::HeadIdentity, Ok(_)) => {
                context.remote.budgets.lacks_identity.store(false, Ordering::Relaxed);
                self.send(context, Step::ReadClaim);
            }
            (Step::ReadClaim, Err(StoreError::NotFound)) => self.on_claim_read(context, None),
            (Step::ReadClaim, Ok(StoreResponse::Data(data))) => match Claim::decode(&data) {
                Ok(claim) => self.on_claim_read(context, Some(claim)),
                Err(error) => self.fail(context, step, &StoreError::Failed(error.to_string())),
            },
            (Step::WriteClaim, Ok(_)) if context.snapshot.tiering_level < TIERING_IDENTIFIED => {
                self.send(context, Step::WriteIdentity)
            }
            (Step::WriteClaim, Ok(_)) => self.on_claim_confirmed(context),
            (Step::ReadRestore, result) => {
                context.remote.ownership.restored_ms = match result {
                    // An older release has restored this cluster.
                    Err(StoreError::NotFound) => None,
                    Ok(StoreResponse::Data(data)) => {
                        Some(Backup::decode(&data).map_or(i64::MAX, |restore| restore.wall_ms))
                    }
                    _ => Some(i64::MAX),
                };
                self.succeed(context);
            }
            (_, Err(error)) => self.fail(context, step, &error),
            (Step::ReadClaim, Ok(response)) => unreachable!("a GET returned {response:?}"),
        }
    }

    fn on_claim_read(&mut self, context: &mut ShardContext, stored_claim: Option<Claim>) {
        let brokers =
            || context.snapshot.brokers.iter().map(|(node, broker)| (node, broker.incarnation.as_u128()));
        let claimant = Claimant {
            own_incarnation: own_incarnation(context).unwrap_or_default().as_u128(),
            registered_incarnations: brokers().map(|(_, id)| id).collect(),
            former_incarnations: [&self.former_incarnations[..], &self.checked_metadata.1].concat(),
            live_incarnations: brokers()
                .filter(|(node, _)| **node == context.node || context.nodes_up.contains(node))
                .map(|(_, id)| id)
                .collect(),
            metadata_index: context.snapshot.index,
            startup_index: self.startup_incarnation_and_index.1,
            generation: context.remote.ownership.generation,
            recorded_generation: context.remote.ownership.recorded_generation,
            wall_ms: context.now.wall_ms,
        };
        // There is no claim while the controller runs an older release.
        let is_own = stored_claim.as_ref().is_none_or(|claim| claim.has_member(claimant.own_incarnation));
        self.claim = stored_claim.unwrap_or_default();
        context.remote.budgets.store_generation.fetch_max(self.claim.generation, Ordering::Relaxed);
        let now_ms = context.now.mono_ms;
        let other_owner_elapsed_ms =
            if is_own { 0 } else { now_ms - *self.other_owner_since_ms.get_or_insert(now_ms) };
        // In a copy of running nodes, the others look like the owner until they have registered.
        let may_be_unregistered_copy =
            !is_own && claimant.generation == 0 && self.claim.belongs_to(&claimant);
        match self.claim.next_claim(&claimant) {
            None => self.reject(context, OTHER_OWNER_REASON, CLAIM_INTERVAL_MS),
            Some(_) if may_be_unregistered_copy && other_owner_elapsed_ms < REGISTRATION_TIMEOUT_MS => {
                self.retry(context, RETRY_MS)
            }
            Some(claim) if is_controller(context) && claim != self.claim => {
                self.is_owner &= is_own;
                // ORDER: the metadata has a generation before it is used. A later one is then higher even if the
                // claim is lost and the clock has gone back; otherwise a restore would take it for abandoned.
                self.generation_to_propose =
                    Some(claim.generation).filter(|generation| *generation > claimant.recorded_generation);
                (self.claim, self.commit_deadline_ms) = (claim, Some(now_ms + CLAIM_REFRESH_MS));
            }
            Some(_) if is_own || self.claim.belongs_to(&claimant) => self.on_claim_confirmed(context),
            Some(_) if other_owner_elapsed_ms > OTHER_OWNER_TIMEOUT_MS => {
                self.reject(context, OTHER_OWNER_REASON, CLAIM_REFRESH_MS)
            }
            Some(_) => {
                self.is_owner = false;
                self.retry(context, RETRY_MS);
            }
        }
    }

    fn on_claim_confirmed(&mut self, context: &mut ShardContext) {
        let ownership = &mut context.remote.ownership;
        let recorded_generation = context.remote.budgets.recorded_generation.load(Ordering::Relaxed);
        // Each recovery begins a generation, so this one may belong to a recovery that the local metadata lacks.
        if self.claim.generation > ownership.generation.max(recorded_generation) {
            context.metadata_guard.suspect_missed_recovery();
        }
        let should_log = self.claim.rolled_back_ms > ownership.rolled_back_ms;
        ownership.generation = ownership.generation.max(self.claim.generation);
        ownership.restarted_ms = self.claim.restarted_ms;
        context.remote.budgets.store_generation.fetch_max(self.claim.generation, Ordering::Relaxed);
        ownership.rolled_back_ms = ownership.rolled_back_ms.max(self.claim.rolled_back_ms);
        if should_log && context.id.0 == 0 && context.is_in_grace_period(&context.cluster_path("")) {
            tracing::warn!(
                "an older copy of this cluster's disks was started, so no records are deleted from the object store \
                 until store.restore.grace.ms has passed"
            );
        }
        match context.remote.ownership.restored_ms.is_some()
            || self.deletions.iter().any(|deletion| context.is_in_origin_cluster(&deletion.path))
        {
            true => self.send(context, Step::ReadRestore),
            false => self.succeed(context),
        }
    }

    fn succeed(&mut self, context: &mut ShardContext) {
        (self.is_owner, self.has_failed, self.blocked_reason, self.other_owner_since_ms) =
            (true, false, None, None);
        context.remote.ownership.is_foreign_or_read_only = false;
        let is_restoring = context.remote.ownership.restored_ms == Some(i64::MAX);
        self.next_check_at_ms = context.now.mono_ms
            + if context.id.0 == 0 || is_restoring { CLAIM_INTERVAL_MS } else { CHECK_INTERVAL_MS };
        self.rejected_deletions
            .extend(self.deletions.drain(..).filter_map(|deletion| context.send_deletion(deletion)));
    }

    fn retry(&mut self, context: &ShardContext, after_ms: u64) {
        (self.has_failed, self.next_check_at_ms) = (true, context.now.mono_ms + after_ms);
        self.rejected_deletions.append(&mut self.deletions);
    }

    fn fail(&mut self, context: &mut ShardContext, step: Step, error: &StoreError) {
        let operation = match step {
            Step::ReadClaim => {
                format!(
                    "access the store to read {} (if it is corrupt, delete it)",
                    context.cluster_path(layout::OWNER)
                )
            }
            _ => "access the store".to_owned(),
        };
        context.record_store_failure(RaftGroupId::METADATA, &operation, error);
        self.retry(context, RETRY_MS);
    }

    fn reject(&mut self, context: &mut ShardContext, reason: &'static str, retry_after_ms: u64) {
        (self.is_owner, self.blocked_reason) = (false, Some(reason));
        context.remote.ownership.is_foreign_or_read_only = reason != NO_IDENTITY_REASON;
        context.record_store_failure(RaftGroupId::METADATA, "upload", &StoreError::Failed(reason.to_owned()));
        // The obstacle itself is reported, for exactly as long as it lasts.
        context.remote.last_failure = None;
        self.retry(context, retry_after_ms);
    }
}
