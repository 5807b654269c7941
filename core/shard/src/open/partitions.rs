//! Opens a shard's replicas at startup. Blocking.
//!
//! Invariant: no error deletes a file (core/docs/safety.md, rule 37). A corrupt replica stays offline with its files
//! and its WAL entries, and any other error ends the startup.

use chronik_core_metadata::balancer::PartitionKey;
use chronik_core_metadata::snapshot::TopicView;
use chronik_wal::disk::Disk;
use chronik_wal::entry::{GroupState, LogEntry, LogSink, LogStart};
use chronik_wal::partition::{FileDone, PartitionLog, ReplacedReplicaDir};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::recovery::{Recovered, RecoveredGroup};
use chronik_wal::tiered::{Checkpoint, FormatError};

use super::files::{OpenFailure, entries_if_small, is_sole_voter, open_group};
use super::{CorruptReplica, OpenError, ShardParams};
use crate::partition::{Partition, producer_limits};
use crate::{Shard, topics};

/// The inputs and memory budgets of the replicas that are being opened.
struct Loader<'a> {
    disk: &'a dyn Disk,
    params: &'a ShardParams,
    tail_bytes: usize,
    recovery_bytes: u64,
}

impl Shard {
    pub(super) fn load_partitions(
        &mut self,
        disk: &dyn Disk,
        params: &ShardParams,
        recovered: &mut Recovered,
    ) -> Result<(), OpenError> {
        let snapshot = self.context.snapshot.clone();
        let tail_bytes = usize::try_from(params.limits.tail_bytes_max / 4).unwrap_or(usize::MAX);
        let mut loader =
            Loader { disk, params, tail_bytes, recovery_bytes: params.limits.recovery_bytes_max };
        for topic in snapshot.topics.values() {
            for partition_index in 0..topic.partitions.len() {
                self.load_partition(&mut loader, topic, partition_index, recovered)?;
            }
        }
        self.storage
            .recover_replaced_dirs(&self.context, ReplacedReplicaDir::list(disk, &self.context.store));
        Ok(())
    }

    fn load_partition(
        &mut self,
        loader: &mut Loader<'_>,
        topic: &TopicView,
        partition_index: usize,
        recovered: &mut Recovered,
    ) -> Result<(), OpenError> {
        let view = &topic.partitions[partition_index];
        let key = PartitionKey(topic.id, partition_index as i32);
        let Some(local_peer) = self.context.kept_peer_id(key, view) else { return Ok(()) };
        let (group, identity) = (view.group, topics::identity(topic, partition_index as i32, view.group));
        let (recovered_group, wal_corruption) =
            (recovered.groups.remove(&group), recovered.damage.reason(group));
        let is_current = |recovered_group: &RecoveredGroup| {
            let is_kept = |peer| self.context.is_earlier_member(key, peer);
            recovered_group.state.as_ref().is_none_or(|state| state.peer == local_peer || is_kept(state.peer))
        };
        let failure = match (wal_corruption, &recovered_group) {
            (Some(reason), _) => OpenFailure::new(reason.to_owned(), true),
            (None, Some(recovered_group)) if is_current(recovered_group) => {
                match self.open_replica(loader, topic, partition_index, recovered_group) {
                    Ok((partition, state, entries)) => {
                        self.add_recovered(partition, state, entries)?;
                        self.add_coordinator(&topic.name, group, partition_index as i32);
                        return Ok(());
                    }
                    Err(failure) if failure.is_corruption || is_planted(Bug::UnopenedReplicaDeleted) => {
                        failure
                    }
                    Err(failure) => return Err(failure.into_error(group)),
                }
            }
            // This node's replica is new and starts empty (rule 8). Any files belong to an earlier one.
            (None, earlier) => {
                let earlier_peer =
                    earlier.as_ref().and_then(|one| one.state.as_ref()).map(|state| state.peer);
                let kept_peer = earlier_peer.filter(|peer| self.context.snapshot.keeps_files_of(key, *peer));
                if earlier.is_some() {
                    self.context.wal.put_removed(group);
                }
                let files = PartitionLog::new(
                    &self.context.store,
                    identity,
                    LogStart::default(),
                    topics::file_limits(topic),
                );
                if !is_planted(Bug::MissingWalIsEmpty)
                    && let FileDone::Moved(Err(error)) =
                        files.set_aside(kept_peer.unwrap_or(local_peer), true).run(loader.disk)
                {
                    return Err(OpenFailure::from(error).into_error(group));
                }
                self.add_partition(topic, partition_index);
                return Ok(());
            }
        };
        let recovered_group = recovered_group.unwrap_or_default();
        let entries = if wal_corruption.is_some() {
            Vec::new()
        } else {
            entries_if_small(loader.disk, loader.params, group, &recovered_group)
        };
        let corrupt = CorruptReplica {
            identity,
            reason: failure.reason,
            peer: local_peer,
            // Entries that are not in memory cannot be written again, so their WAL segments must be kept.
            must_retain_wal: wal_corruption.is_some() || entries.len() < recovered_group.entries.len(),
            state: recovered_group.state,
            flushed: recovered_group.flushed,
            entries,
            has_identity_mismatch: failure.has_identity_mismatch,
            leader_contact: Default::default(),
        };
        self.mark_corrupt(corrupt, view.target().len() > 1);
        Ok(())
    }

    /// Returns a replica with its Raft state, and the entries that are not in its files.
    fn open_replica(
        &mut self,
        loader: &mut Loader<'_>,
        topic: &TopicView,
        partition_index: usize,
        recovered_group: &RecoveredGroup,
    ) -> Result<(Partition, GroupState, Vec<LogEntry>), OpenFailure> {
        let (context, view, disk) = (&mut self.context, &topic.partitions[partition_index], loader.disk);
        let (group, identity) = (view.group, topics::identity(topic, partition_index as i32, view.group));
        let (policy, limits) =
            (topics::roll_policy(&context.snapshot, &topic.config, &topic.name), topics::file_limits(topic));
        let opened = open_group(
            disk,
            loader.params,
            &context.store,
            identity,
            limits,
            group,
            recovered_group.clone(),
            &policy,
            &mut loader.tail_bytes,
        )?
        .fit_to_budget(disk, &policy, &mut loader.recovery_bytes)?;
        let (name, mut state) = (topics::partition_name(topic, partition_index as i32), opened.state);
        let last_index = opened.entries.last().map_or(opened.files.written().index, |entry| entry.index);
        // `log repair` or `cluster recover` may have left a log that ends before its object list.
        let shortened = Checkpoint::for_shorter_log(&state.snapshot_data, state.log_start.index, last_index);
        let has_one_voter = is_sole_voter(&state);
        if let Some(data) = shortened.filter(|_| has_one_voter) {
            state.snapshot_data = data;
            context.wal.put_state(group, &state);
        }
        let log_end = opened.entries.last().map_or(opened.files.written().next_offset, LogEntry::next_offset);
        let mut partition =
            Partition::recovered(name, group, topic.config.clone(), opened.files, &state, &context.config);
        partition.members = view.replicas.to_vec();
        let producers =
            partition.restore_tiered(&state.snapshot_data, state.log_start.base_offset).map_err(|error| {
                let reason = format!(
                    "the list of the objects of {}-{partition_index} in tiered storage: {error}",
                    topic.name
                );
                OpenFailure::new(reason, !matches!(error, FormatError::Level(_)))
            })?;
        partition.replay_tiered();
        let limits = producer_limits(&context.config);
        // A producer snapshot beyond the log end covers entries that a repair discarded, and no other replica can restore them.
        // It would show transactions as ended that are open in the log.
        let key = PartitionKey(topic.id, partition_index as i32);
        let is_only_copy = has_one_voter || context.snapshot.awaited_recovery(key).is_some();
        partition.recover_producers(
            disk,
            opened.snapshot.filter(|snapshot| !is_only_copy || snapshot.offset <= log_end),
            &producers,
            log_end,
            limits,
            loader.params.wall_ms,
        )?;
        if is_only_copy {
            partition.files.remove_snapshots_above(disk, log_end)?;
        }
        context.wal.restore_direct_writes(group, opened.direct_writes);
        Ok((partition, state, opened.entries))
    }

    /// Takes a replica offline because its log has lost acknowledged data (core/docs/safety.md, rules 3 and 8).
    fn mark_corrupt(&mut self, corrupt: CorruptReplica, has_other_replicas: bool) {
        let (group, name) = (corrupt.identity.group, corrupt.identity.directory_name());
        let rebuild = if has_other_replicas {
            "it is rebuilt as soon as the other replicas have a leader; if they have none, "
        } else {
            ""
        };
        tracing::error!(
            group = group.0,
            reason = corrupt.reason,
            "{name} is corrupt and stays offline (KAFKA_STORAGE_ERROR), and its files are kept: {rebuild}stop this \
             node, and put the right files back or run `chronik-server log repair`"
        );
        if corrupt.must_retain_wal {
            tracing::error!(
                shard = self.context.id.0,
                "the WAL of this shard is not recycled until the corrupt partition {name} is repaired or \
                 replaced; produce requests to all partitions of the shard wait once the WAL is full"
            );
        }
        self.context.corrupt.insert(group, corrupt);
    }
}
