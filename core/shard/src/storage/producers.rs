//! Stores the producer state of a shard's partitions, and keeps it within its limits.
//!
//! When the log start moves, the producer state as of the new log start (the *log start state*) can no longer
//! be rebuilt from the log. It is therefore stored in the WAL, as part of the Raft group's state. The Raft
//! group's state is written again at every vote, so a large producer state is moved ("spilled") to a snapshot
//! file:
//!
//! ```text
//! large state in the WAL ─▶ snapshot file is durable ─▶ the WAL keeps only the transactions that are open at the log start
//! ```
//! Invariant: the WAL's copy is complete unless a durable snapshot file at or above the log start exists.
//! Because the WAL's copy may be incomplete, a Raft snapshot is always built from the state in memory.

use bytes::Bytes;
use chronik_net_codec::peer_protocol::{BODY_BYTES_MAX, FRAGMENTS_FROM, UNFRAGMENTED_BODY_BYTES_MAX};
use chronik_raft::eraftpb::Message;
use chronik_wal::entry::GroupState;
use chronik_wal::partition::ProducerSnapshot;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::tiered::Checkpoint;
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId};

use super::Storage;
use crate::context::ShardContext;
use crate::metrics::limits::Limit;
use crate::partition::{Partition, encode_start_state};

/// Bytes of a frame reserved for everything other than the producer state.
const FRAME_RESERVE_BYTES: usize = 2 << 20;

impl Storage {
    /// Returns the producer state to store in the WAL for a log whose first batch will be at `start`.
    pub(super) fn log_start_state(
        &self,
        context: &ShardContext,
        partition: &Partition,
        start: KafkaOffset,
    ) -> Bytes {
        let is_large = partition.producers.snapshot_bytes_max() > context.limits.producer_state_bytes_max;
        let is_in_file =
            partition.files.has_durable_snapshot(start) && !self.deletions.has_pending_reset(partition.group);
        match is_in_file || (is_large && is_planted(Bug::ProducerStateCut)) {
            true if is_large || self.is_start_state_large(context, partition.group) => {
                encode_start_state(&partition.producers.transactions_below(start), start)
            }
            _ => encode_start_state_to_fit(context, partition, start, BODY_BYTES_MAX),
        }
    }

    fn is_start_state_large(&self, context: &ShardContext, group: RaftGroupId) -> bool {
        let bytes = |state: &GroupState| stored_producers(state).len();
        group != RaftGroupId::METADATA
            && context.driver.state(group).map_or(0, bytes) > context.limits.producer_state_bytes_max
    }

    /// Takes the next step towards moving a large producer state from the WAL to a snapshot file.
    pub(super) fn spill_producers(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        if !self.is_start_state_large(context, group) || self.deletions.blocks_writes(group) {
            return;
        }
        let (Some(partition), Some(state)) = (context.partitions.get(&group), context.driver.state(group))
        else {
            return;
        };
        let (start, applied) = (state.log_start.base_offset, partition.applied);
        if partition.files.has_durable_snapshot(start) {
            // If very many transactions are open at the log start, the WAL's copy would not shrink, so do not
            // rewrite it.
            if self.log_start_state(context, partition, start).len() < stored_producers(state).len() {
                self.log_start_moved(context, group, partition.log_start);
            }
        } else if partition.files.can_write_snapshot(partition.high_watermark) {
            self.write_producer_snapshot(context, group);
        } else {
            self.flush_soon(context, group, applied);
        }
    }

    /// Called after the partition's files are synced. Writes a producer snapshot if a restart would otherwise
    /// replay too much, or if a large state in the WAL is waiting to be spilled.
    pub(super) fn persist_producers(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(partition) = context.partitions.get(&group) else { return };
        // To bound the cost of snapshots, write one only after at least as many bytes of records as the
        // snapshot itself takes.
        let bytes = context.limits.producer_replay_bytes.max(partition.producers.snapshot_bytes_max() as u64);
        let start = context.driver.log_start(group).unwrap_or_default().base_offset;
        let is_spill_pending =
            self.is_start_state_large(context, group) && !partition.files.has_durable_snapshot(start);
        if partition.unkept_bytes >= bytes || is_spill_pending {
            self.write_producer_snapshot(context, group);
        }
    }

    fn write_producer_snapshot(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        if context.memory.has_disk_full_error
            || !self.may_start_file_job(context, group)
            || self.deletions.has_pending_reset(group)
        {
            return;
        }
        let Some(partition) = context.partitions.get_mut(&group) else { return };
        let offset = partition.high_watermark;
        if !partition.files.can_write_snapshot(offset)
            || !partition.may_snapshot_producers(context.wal.durable_write())
        {
            return;
        }
        let bytes = partition.producers.encode_with_activity().into();
        if let Some(job) = partition.files.write_snapshot(ProducerSnapshot { offset, bytes }) {
            partition.unkept_bytes = 0;
            self.start_file_job(context, group, job);
        }
    }
}

/// Returns the log start state within a partition's Raft state.
fn stored_producers(state: &GroupState) -> &[u8] {
    Checkpoint::split(&state.snapshot_data).map_or(&[], |(_, producers)| producers)
}

/// Puts the complete log start state into a Raft snapshot that is about to be sent to `node`.
pub(crate) fn fill_snapshot_producer_state(
    context: &ShardContext,
    group: RaftGroupId,
    node: NodeId,
    message: &mut Message,
) {
    let Some(partition) = context.partitions.get(&group).filter(|_| group != RaftGroupId::METADATA) else {
        return;
    };
    let frame_bytes = if context.has_protocol_version_below(node, FRAGMENTS_FROM) {
        UNFRAGMENTED_BODY_BYTES_MAX
    } else {
        BODY_BYTES_MAX
    };
    chronik_raft::replace_snapshot_data(message, |start| {
        let producers = encode_start_state_to_fit(context, partition, start.base_offset, frame_bytes);
        partition.with_tiered_state(producers, start.base_offset)
    });
}

/// Encodes the log start state so that it fits in a frame of `frame_bytes`. The complete state does not fit
/// if it tracks more than two million batches. In that case only the last batch of each producer is kept. If
/// the state is still too large, the producers that are not in a transaction are omitted too.
fn encode_start_state_to_fit(
    context: &ShardContext,
    partition: &Partition,
    start: KafkaOffset,
    frame_bytes: usize,
) -> Bytes {
    let fits = |data: &Bytes| data.len() + FRAME_RESERVE_BYTES <= frame_bytes;
    let mut state = partition.producers.state_below(start);
    let whole = encode_start_state(&state, start);
    if fits(&whole) {
        return whole;
    }
    let mut affected_producer_count = state.keep_last_batches();
    let mut data = encode_start_state(&state, start);
    if !fits(&data) {
        let transactions = state.transactions_below(start);
        affected_producer_count = state.len() - transactions.len();
        data = encode_start_state(&transactions, start);
    }
    context.record_limit_hit(Limit::ProducerSnapshot, affected_producer_count);
    data
}

/// Returns whether a partition's expired producers must stay until `producer.id.expiration.ms` is confirmed.
/// At a producer limit they never wait, because new producers need their slots.
pub(super) fn must_delay_expiry(context: &mut ShardContext, group: RaftGroupId) -> bool {
    let Some(partition) = context.partitions.get(&group) else { return false };
    let can_wait = partition.producers.has_expired(context.now.wall_ms) && !partition.producers.is_full();
    can_wait && !context.is_at_producer_limit() && !context.try_confirm_settings()
}

/// Removes the expired producers of a partition. If a producer limit is reached, also evicts producers by the
/// timestamp of their last record, as Kafka would.
pub(super) fn expire_producers(context: &mut ShardContext, group: RaftGroupId) {
    let (wall_ms, is_shard_full) = (context.now.wall_ms, context.is_at_producer_limit());
    let Some(partition) = context.partitions.get_mut(&group) else { return };
    partition.producers.expire(wall_ms);
    if !is_shard_full && !partition.producers.is_full() {
        return;
    }
    let evicted_count = partition.producers.evict_by_timestamp(wall_ms);
    context.record_limit_hit(Limit::ProducersEvicted, evicted_count);
}
