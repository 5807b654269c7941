//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod root {
    pub use crate::direct_write as placing;
}

pub(crate) mod direct_write {
    pub use crate::direct_write::{
        BatchLocation as Place, DirectBatch as Placed, DirectWrite as PlacedWrite,
        DirectWriteFile as PlacedFile, DirectWriteRegion as Ground, PendingDirectBatches as PlacedBehind,
    };
}

pub(crate) mod disk {
    pub use crate::disk::{
        RetryOnEmfile as Patient, WalDevice as TurnDevice, backing_file_of as origin_of,
        is_out_of_descriptors as lacks_descriptor, sync_dir_and_parent as settle_names,
    };
}

pub(crate) mod disk_sim {
    pub use crate::disk::sim::CrashPolicy as Survival;
}

pub(crate) mod disk_uring {
    pub use crate::disk::uring::UringWalWriter as TurnWriter;
}

pub(crate) mod frame {
    pub use crate::frame::{
        BATCH_HEADER_BYTES as BATCH_HEADER, DirectBatchPayload as PlacedBatch,
        FIRST_WRITE_POSITION as FIRST_TURN, FRAME_HEADER_BYTES as FRAME_HEADER,
        SegmentHeaderError as HeaderFault, WAL_WRITE_HEADER_BYTES as TURN_HEADER,
        WalWriteHeader as TurnHeader, WalWriteInfo as TurnInfo, padded_write_len as padded_turn_len,
    };
}

pub(crate) mod identity {
    pub use crate::identity::{
        is_valid_wal_dir as is_storable, reject_kafka_directory as refuse_kafka_directory,
    };
}

pub(crate) mod producer_state {
    pub use crate::producer_state::{
        MarkerRejection as MarkerRefusal, NUM_BATCHES_TO_RETAIN as BATCHES_KEPT,
    };
}

pub(crate) mod recovery {
    pub use crate::recovery::CorruptGroups as DamagedGroups;
}

pub(crate) mod reshard {
    pub use crate::reshard::{RepairedGroup as Mended, repair_wals as mend};
}

pub(crate) mod shard_wal {
    pub use crate::shard_wal::{
        RecycleWork as Needs, ReleaseError as StillNeeded, WalWrite as TurnWrite,
        perform_write_blocking as write_turn_blocking,
    };
}

mod methods {
    use crate::batch::BatchInfo;
    use crate::direct_write::BatchLocation;
    use crate::direct_write::DirectBatch;
    use crate::direct_write::DirectWriteRegion;
    use crate::direct_write::PendingDirectBatches;
    use crate::disk::Disk;
    use crate::disk::sim::SimDisk;
    use crate::entry::LogEntry;
    use crate::entry::LogStart;
    use crate::frame::FrameHeader;
    use crate::frame::FrameInfo;
    use crate::frame::FrameKind;
    use crate::frame::SegmentHeader;
    use crate::frame::WalWriteHeader;
    use crate::partition::FileCache;
    use crate::partition::FileDone;
    use crate::partition::FileJob;
    use crate::partition::FileStore;
    use crate::partition::FilesError;
    use crate::partition::PartitionIdentity;
    use crate::partition::PartitionLog;
    use crate::partition::ProducerSnapshot;
    use crate::partition::RollPolicy;
    use crate::partition::Salvaged;
    use crate::producer_state::ProducerTable;
    use crate::producer_state::ProducerView;
    use crate::records::Marker;
    use crate::recovery::Recovered;
    use crate::recovery::RecoveredGroup;
    use crate::shard_wal::GroupProgress;
    use crate::shard_wal::RecycleWork;
    use crate::shard_wal::ShardWal;
    use crate::shard_wal::WalError;
    use crate::shard_wal::WalWrite;
    use crate::tiered::Checkpoint;
    use crate::tiered::ObjectList;
    use crate::types::KafkaOffset;
    use crate::types::RaftGroupId;
    use crate::types::RaftIndex;
    use crate::types::Term;
    use crate::types::WalSeq;
    use crate::types::WalWriteNumber;
    use bytes::Bytes;
    use std::collections::BTreeMap;
    use std::ops::Range;
    use std::path::Path;

    #[doc(hidden)]
    impl FileCache {
        pub fn make_room(&self) {
            self.evict_half();
        }
    }

    #[doc(hidden)]
    impl PartitionLog {
        pub fn settle_replacement(&mut self) -> FileJob {
            self.finalize_replacement()
        }

        pub fn set_placed(&mut self, direct: PendingDirectBatches) {
            self.set_direct_writes(direct);
        }

        pub fn give_back_ahead(&mut self) -> Option<FileJob> {
            self.release_preallocated()
        }

        pub fn ground(&self, policy: &RollPolicy) -> Option<DirectWriteRegion> {
            self.direct_write_region(policy)
        }

        pub fn visit_salvaged(
            disk: &dyn Disk,
            store: &FileStore,
            identity: &PartitionIdentity,
            salvaged: &Salvaged,
            on_batch: &mut dyn FnMut(&BatchInfo, &[u8]),
        ) -> Result<(), FilesError> {
            Self::for_each_salvaged(disk, store, identity, salvaged, on_batch)
        }

        pub fn set_past_cache(&mut self, bypasses_page_cache: bool) {
            self.set_bypasses_page_cache(bypasses_page_cache);
        }

        pub fn writes_past_cache(&self) -> bool {
            self.bypasses_page_cache()
        }
    }

    #[doc(hidden)]
    impl ProducerTable {
        pub fn is_admitted(&self, producer_id: i64, epoch: i16) -> bool {
            self.is_verified(producer_id, epoch)
        }

        pub fn ask_admission(&mut self, producer_id: i64, epoch: i16) -> u64 {
            self.start_verification(producer_id, epoch)
        }

        pub fn grant_admission(&mut self, producer_id: i64, number: u64) -> bool {
            self.complete_verification(producer_id, number)
        }

        pub fn drop_admission(&mut self, producer_id: i64, number: u64) {
            self.cancel_verification(producer_id, number);
        }
    }

    #[doc(hidden)]
    impl RecoveredGroup {
        pub fn placed(&self) -> Vec<DirectBatch> {
            self.direct_writes()
        }
    }

    #[doc(hidden)]
    impl ShardWal {
        pub fn give_ground<'a>(
            &mut self,
            group: RaftGroupId,
            region: DirectWriteRegion,
            pending: impl Iterator<Item = &'a LogEntry>,
        ) {
            self.grant_direct_write_region(group, region, pending);
        }

        pub fn extend_ground(&mut self, group: RaftGroupId, allocated_to: u64) {
            self.extend_direct_write_region(group, allocated_to);
        }

        pub fn ground(&self, group: RaftGroupId) -> Option<&DirectWriteRegion> {
            self.direct_write_region(group)
        }

        pub fn take_ground(&mut self, group: RaftGroupId) {
            self.revoke_direct_write_region(group);
        }

        pub fn placed(&self, group: RaftGroupId) -> PendingDirectBatches {
            self.pending_direct_batches(group)
        }

        pub fn restore_placed(&mut self, group: RaftGroupId, direct: Vec<DirectBatch>) {
            self.restore_direct_writes(group, direct);
        }

        pub fn placed_bytes_min(&self) -> u64 {
            self.direct_write_bytes_min()
        }

        pub fn start_turn(&mut self) -> Option<WalWrite> {
            self.start_write()
        }

        pub fn turn_done(&mut self, wal_write: WalWriteNumber) {
            self.on_write_done(wal_write);
        }

        pub fn turn_refused(&mut self) {
            self.on_transient_write_error();
        }

        pub fn durable_turn(&self) -> WalWriteNumber {
            self.durable_write()
        }

        pub fn turn_bytes_max(&self) -> usize {
            self.write_bytes_max()
        }

        pub fn has_room(&self, bytes: usize) -> bool {
            self.has_capacity(bytes)
        }

        pub fn hurry(&self) {
            self.mark_urgent();
        }

        pub fn recycle_wanted(&self) -> bool {
            self.should_recycle()
        }

        pub fn is_overdrawn(&self) -> bool {
            self.exceeds_size_limit()
        }
    }

    #[doc(hidden)]
    impl WalError {
        pub fn is_passing(&self) -> bool {
            self.is_transient()
        }
    }

    #[doc(hidden)]
    impl WalWrite {
        pub fn placed_len(&self) -> usize {
            self.direct_len()
        }
    }

    #[doc(hidden)]
    impl PartitionLog {
        pub fn other_entries(&self, from: RaftIndex) -> impl Iterator<Item = &LogEntry> {
            self.non_batch_entries(from)
        }
    }

    #[doc(hidden)]
    impl SegmentHeader {
        pub fn is_claimed(block: &[u8]) -> bool {
            Self::has_magic(block)
        }
    }

    #[doc(hidden)]
    impl SimDisk {
        pub fn plant(&self, path: &Path, contents: Vec<u8>) {
            self.put_file(path, contents);
        }
    }

    #[doc(hidden)]
    impl BatchLocation {
        pub fn middle(&self) -> Range<u64> {
            self.aligned_range()
        }

        pub fn middle_of_batch(&self) -> Range<usize> {
            self.aligned_range_in_batch()
        }
    }

    #[doc(hidden)]
    impl Checkpoint {
        pub fn encode_before(&self, producers: &[u8]) -> Bytes {
            self.encode_with_producer_state(producers)
        }
    }

    #[doc(hidden)]
    impl FilesError {
        pub fn lacks_descriptor(&self) -> bool {
            self.is_out_of_descriptors()
        }
    }

    #[doc(hidden)]
    impl FrameHeader {
        pub fn verifies(&self, seed: u32, info: &FrameInfo, payload: &[u8]) -> bool {
            self.is_valid(seed, info, payload)
        }
    }

    #[doc(hidden)]
    impl FrameInfo {
        pub fn bare(kind: FrameKind, len: u32) -> Self {
            Self::without_entry(kind, len)
        }
    }

    #[doc(hidden)]
    impl ObjectList {
        pub fn replaces_cleared(&self) -> bool {
            self.covers_cleared_offsets()
        }
    }

    #[doc(hidden)]
    impl PartitionLog {
        pub fn bytes_around(&self, offset: KafkaOffset) -> (u64, u64) {
            self.segment_and_later_bytes(offset)
        }

        pub fn is_closing_segment(&self) -> bool {
            self.is_rolling_segment()
        }

        pub fn allocate_ahead(&mut self, bytes: u64) -> Option<FileJob> {
            self.preallocate_blocks(bytes)
        }

        pub fn find_time(
            &self,
            timestamp: i64,
            from: KafkaOffset,
            up_to_exclusive: KafkaOffset,
        ) -> Option<FileJob> {
            self.offset_for_timestamp(timestamp, from, up_to_exclusive)
        }

        pub fn drop_point(&self, log_start: KafkaOffset) -> Option<LogStart> {
            self.log_start_after_drop(log_start)
        }

        pub fn keep_snapshot(&mut self, snapshot: ProducerSnapshot) -> Option<FileJob> {
            self.write_snapshot(snapshot)
        }

        pub fn may_keep_snapshot(&self, offset: KafkaOffset) -> bool {
            self.can_write_snapshot(offset)
        }

        pub fn has_kept_snapshot(&self, offset: KafkaOffset) -> bool {
            self.has_durable_snapshot(offset)
        }

        pub fn finished(&mut self, done: FileDone) -> Result<(), FilesError> {
            self.on_job_done(done)
        }
    }

    #[doc(hidden)]
    impl ProducerTable {
        pub fn knows_epoch(&self, producer_id: i64, epoch: i16) -> bool {
            self.is_current_epoch(producer_id, epoch)
        }

        pub fn is_ahead(&self, info: &BatchInfo) -> bool {
            self.has_sequence_gap(info)
        }

        pub fn apply_any(
            &mut self,
            info: &BatchInfo,
            batch: &[u8],
            index: RaftIndex,
            wall_ms: i64,
        ) -> Option<Marker> {
            self.apply_batch_or_marker(info, batch, index, wall_ms)
        }

        pub fn forget_from(&mut self, end: KafkaOffset, start: KafkaOffset) {
            self.truncate_from(end, start);
        }

        pub fn below(&self, offset: KafkaOffset) -> Self {
            self.state_below(offset)
        }

        pub fn views(&self) -> impl Iterator<Item = ProducerView> {
            self.active_producers()
        }

        pub fn last_batches(&self) -> BTreeMap<i64, KafkaOffset> {
            self.last_batch_offsets()
        }

        pub fn oldest_batches(&self) -> BTreeMap<i64, KafkaOffset> {
            self.oldest_retained_offsets()
        }

        pub fn after_aborted(&self, from: KafkaOffset, count: usize) -> Option<KafkaOffset> {
            self.offset_after_nth_abort(from, count)
        }

        pub fn first_open(&self) -> Option<KafkaOffset> {
            self.first_unstable_offset()
        }

        pub fn open_count(&self) -> usize {
            self.open_transaction_count()
        }

        pub fn forget_aborted(&mut self, below: KafkaOffset) {
            self.remove_aborted_below(below);
        }

        pub fn begin_at(&mut self, start: KafkaOffset) {
            self.advance_log_start(start);
        }

        pub fn end_compacted(&mut self, below: KafkaOffset) {
            self.end_compacted_transactions(below);
        }
    }

    #[doc(hidden)]
    impl Recovered {
        pub fn nothing() -> Self {
            Self::empty()
        }
    }

    #[doc(hidden)]
    impl ShardWal {
        pub fn cached_to(&self, group: RaftGroupId, term: Term) -> Option<RaftIndex> {
            self.last_cached_index(group, term)
        }

        pub fn can_wait(&self) -> bool {
            self.can_delay_write()
        }

        pub fn written_to_files(&mut self, group: RaftGroupId, index: RaftIndex) -> u64 {
            self.on_written_to_files(group, index)
        }

        pub fn kept_bytes(&self) -> u64 {
            self.retained_bytes_max()
        }

        pub fn oldest_needs(
            &self,
            progress: &dyn Fn(RaftGroupId) -> GroupProgress,
            limit: usize,
        ) -> RecycleWork {
            self.pending_recycle_work(progress, limit)
        }

        pub fn pin(&mut self, is_suspended: bool) {
            self.set_release_suspended(is_suspended);
        }

        pub fn is_pinned(&self) -> bool {
            self.is_release_suspended()
        }

        pub fn is_ready_for(&mut self, bytes: usize) -> bool {
            self.request_space_for(bytes)
        }

        pub fn is_quiet(&self) -> bool {
            self.has_low_write_rate()
        }
    }

    #[doc(hidden)]
    impl SimDisk {
        pub fn revive(&self) {
            self.restart_process();
        }
    }

    #[doc(hidden)]
    impl WalWriteHeader {
        pub fn claimed_sequence(block: &[u8]) -> Option<WalSeq> {
            Self::unverified_sequence(block)
        }
    }
}
