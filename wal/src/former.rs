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
        RetryOnEmfile as Patient, WalDevice as TurnDevice, sync_dir_and_parent as settle_names,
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
        DirectBatchPayload as PlacedBatch, FIRST_WRITE_POSITION as FIRST_TURN,
        WAL_WRITE_HEADER as TURN_HEADER, WalWriteHeader as TurnHeader, WalWriteInfo as TurnInfo,
        padded_write_len as padded_turn_len,
    };
}

pub(crate) mod identity {
    pub use crate::identity::reject_kafka_directory as refuse_kafka_directory;
}

pub(crate) mod producer_state {
    pub use crate::producer_state::MarkerRejection as MarkerRefusal;
}

pub(crate) mod recovery {
    pub use crate::recovery::CorruptGroups as DamagedGroups;
}

pub(crate) mod reshard {
    pub use crate::reshard::{RepairedGroup as Mended, repair_wals as mend};
}

pub(crate) mod shard_wal {
    pub use crate::shard_wal::{WalWrite as TurnWrite, perform_write_blocking as write_turn_blocking};
}

mod methods {
    use crate::batch::BatchInfo;
    use crate::direct_write::DirectBatch;
    use crate::direct_write::DirectWriteRegion;
    use crate::direct_write::PendingDirectBatches;
    use crate::disk::Disk;
    use crate::disk::sim::SimDisk;
    use crate::entry::LogEntry;
    use crate::frame::SegmentHeader;
    use crate::partition::FileCache;
    use crate::partition::FileJob;
    use crate::partition::FileStore;
    use crate::partition::FilesError;
    use crate::partition::PartitionIdentity;
    use crate::partition::PartitionLog;
    use crate::partition::RollPolicy;
    use crate::partition::Salvaged;
    use crate::producer_state::ProducerTable;
    use crate::recovery::RecoveredGroup;
    use crate::shard_wal::ShardWal;
    use crate::shard_wal::WalError;
    use crate::shard_wal::WalWrite;
    use crate::types::RaftGroupId;
    use crate::types::RaftIndex;
    use crate::types::WalWriteNumber;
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
            self.on_write_rejected();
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
}
