//! Loads a coordinator's log in chunks, from the partition files and the tail, before the coordinator serves
//! requests.

use bytes::Bytes;
use chronik_core_coordinator::transaction::ProducerIdAndEpoch;
use chronik_wal::batch::{self, BatchError};
use chronik_wal::compress::DecompressCaps;
use chronik_wal::partition::{FileDone, FilesError};
use chronik_wal::records::{Marker, Records};
use chronik_wal::tail::TailRead;
use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::{Coordinator, Coordinators, MetadataWait, Phase};
use crate::context::ShardContext;
use crate::{Job, JobOwner};

/// Bytes of the log replayed in one step. After a failover, dozens of a shard's coordinators may load at once.
const LOAD_BYTES: usize = 128 << 10;

/// Time after which a coordinator that is still loading counts as a fault.
const LOADING_MS_MAX: u64 = 15_000;

impl<C: Coordinator> Coordinators<C> {
    /// Reads the next chunk of a coordinator's log, if the coordinator is loading. Returns a [`MetadataWait`]
    /// if the whole log is loaded and refers to unknown topics. The caller must then request newer metadata.
    pub(crate) fn load_next_chunk(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
    ) -> Option<MetadataWait> {
        let host = self.hosts.get_mut(&group)?;
        let Phase::Loading { next, reading: false } = host.phase else { return None };
        // A part of the state may be in records that only another replica has.
        if context.is_log_start_uncertain(group) {
            return None;
        }
        let partition = context.partitions.get_mut(&group)?;
        let end = partition.high_watermark;
        if next >= end {
            return self.on_log_loaded(context, group);
        }
        match context.driver.tail(group)?.read(next, end, LOAD_BYTES, true) {
            TailRead::Batches(batches, next_offset) => self.replay(group, &batches, next_offset),
            TailRead::Empty => self.replay(group, &[], end),
            TailRead::BelowTail => {
                let job = partition.files.read(next, end, LOAD_BYTES, true)?;
                host.phase = Phase::Loading { next, reading: true };
                context.start_job(JobOwner::CoordinatorLoad(group, next), Job::File(job));
            }
        }
        None
    }

    /// Handles a chunk of the log that was read from files.
    pub(crate) fn on_log_read(
        &mut self,
        context: &ShardContext,
        group: RaftGroupId,
        from: KafkaOffset,
        done: FileDone,
    ) {
        let FileDone::Read(result) = done else { return };
        let Some(log_start) = context.partitions.get(&group).map(|partition| partition.log_start) else {
            return;
        };
        let Some(host) = self.hosts.get_mut(&group) else { return };
        // Ignore a read that was started in an earlier term.
        if !matches!(host.phase, Phase::Loading { next, reading: true } if next == from) {
            return;
        }
        match result {
            Ok(read) => self.replay(group, &[read.data], read.next_offset),
            Err(FilesError::Gone { .. }) => {
                // The log start has moved past this offset. The live state begins at the new log start.
                host.phase = Phase::Loading { next: from.max(log_start), reading: false };
                self.runnable.insert(group);
            }
            Err(error) if error.is_out_of_descriptors() => {
                host.phase = Phase::Loading { next: from, reading: false };
                self.runnable.insert(group);
            }
            Err(error) => {
                // `retry_loading` tries again, because the segment may be repaired.
                host.phase = Phase::Loading { next: from.max(log_start), reading: false };
                if !std::mem::replace(&mut host.has_read_failed, true) {
                    tracing::error!(group = group.0, %error, "cannot read a coordinator's partition; the coordinator is unavailable");
                }
            }
        }
    }

    /// Continues the loads whose read has failed, or whose log start was uncertain.
    pub(super) fn retry_loading(&mut self) {
        let waiting =
            self.hosts.iter().filter(|(_, host)| matches!(host.phase, Phase::Loading { reading: false, .. }));
        self.runnable.extend(waiting.map(|(group, _)| *group));
    }

    /// Returns the partitions whose coordinator has been loading for unusually long, or cannot read its log.
    pub(super) fn stuck_loading(&self, now_ms: u64) -> impl Iterator<Item = RaftGroupId> {
        let loading = self
            .hosts
            .iter()
            .filter(|(_, host)| matches!(host.phase, Phase::Loading { .. } | Phase::AwaitingMetadata { .. }));
        loading
            .filter(move |(_, host)| host.has_read_failed || now_ms >= host.loading_since_ms + LOADING_MS_MAX)
            .map(|(group, _)| *group)
    }

    /// Replays batches up to offset `next_offset`.
    fn replay(&mut self, group: RaftGroupId, chunks: &[Bytes], next_offset: KafkaOffset) {
        let Some(host) = self.hosts.get_mut(&group) else { return };
        let Phase::Loading { next, .. } = host.phase else { return };
        for (info, batch) in chunks.iter().flat_map(|chunk| batch::batches(chunk)).flatten() {
            host.appended_bytes += batch.len() as u64;
            if let Err(error) = load_batch(&mut host.coordinator, batch) {
                host.is_incomplete = true;
                tracing::warn!(group = group.0, offset = info.base_offset.0, %error, "a batch of a coordinator's partition was skipped");
            }
        }
        if next_offset <= next {
            tracing::error!(
                group = group.0,
                offset = next.0,
                "cannot read a coordinator's partition beyond this offset"
            );
            return;
        }
        host.phase = Phase::Loading { next: next_offset, reading: false };
        self.runnable.insert(group);
    }
}

fn load_batch(coordinator: &mut impl Coordinator, batch: &[u8]) -> Result<(), BatchError> {
    let records = Records::open(batch, &DecompressCaps::default())?;
    let info = records.info();
    if info.is_control() {
        if let Some(marker) = Marker::read(batch) {
            coordinator.transaction_ended(info.producer_id, marker.commits);
        }
        return Ok(());
    }
    let producer = ProducerIdAndEpoch { id: info.producer_id, epoch: info.producer_epoch };
    let producer = info.is_transactional().then_some(producer);
    for record in &records {
        let record = record?;
        let Some(key) = record.key else { continue };
        if let Err(error) = coordinator.load(producer, key, record.value) {
            tracing::warn!(%error, offset = record.offset.0, "a record of a coordinator's partition was skipped");
        }
    }
    Ok(())
}
