//! A replica's state for tiered storage: applies the entries that change the object list, and stores and
//! restores the list. Runs on the partition's shard, and does no I/O.
//!
//! The Raft log of a tiered partition begins at its *local start*, which may be far above Kafka's log start.
//! Kafka's log start is therefore stored with the list ([`Checkpoint`]).
//!
//! Invariant: the list depends only on the committed entries up to [`Tiered::index`]. In particular, it
//! ignores a log start that a leader has sent outside the Raft log.

use bytes::Bytes;
use chronik_core_metadata::balancer::PartitionKey;
use chronik_core_metadata::store::{PartitionStart, StoreState};
use chronik_wal::entry::{EntryKind, LogEntry, LogStart};
use chronik_wal::epochs::EpochTable;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::tiered::{Checkpoint, Directory, FormatError, ObjectList, TieredChange};
use chronik_wal::types::{KafkaOffset, RaftIndex};

use super::Partition;

/// Number of leader epochs below the local start that are stored. Older ones are reported as unknown.
const STORED_EPOCHS_MAX: usize = 64;

/// The state of a partition that has had an entry of tiered storage.
#[derive(Clone, Debug, Default)]
pub struct Tiered {
    /// The committed objects.
    pub list: ObjectList,
    /// The last entry applied to the list. After a restart or a Raft snapshot, it may be above the
    /// partition's applied index.
    pub index: RaftIndex,
    /// This replica has itself seen the objects below this offset in the store. At most the list's local
    /// start.
    pub verified: KafkaOffset,
    /// The end of the newest uploaded segment that is corrupt, and that no replica can repair.
    pub unrepairable_below: KafkaOffset,
}

/// The largest offset at which a partition may be restored, which leaves room for new records.
const RESTORED_OFFSET_MAX: KafkaOffset = KafkaOffset(1 << 61);

/// Returns the Raft snapshot with which a restored partition begins: its log start, without a term, and its
/// data. Returns `None` if `start` is invalid.
pub fn restored_state(start: &PartitionStart) -> Option<(LogStart, Bytes)> {
    let (index, log_start) = (RaftIndex(1), start.log_start);
    let log_start_at = |offset| LogStart { index, offset, base_offset: offset, ..LogStart::default() };
    let Some(list) = ObjectList::from_bytes(&start.list()?).ok()? else {
        return (KafkaOffset(0)..RESTORED_OFFSET_MAX)
            .contains(&log_start)
            .then(|| (log_start_at(log_start), Bytes::new()));
    };
    let is_valid = (list.rows().first()?.from..=list.local_start()).contains(&log_start)
        && list.replay_end() <= list.end()
        && list.end() < RESTORED_OFFSET_MAX;
    let raft_start = log_start_at(list.local_start());
    is_valid.then(|| {
        (
            raft_start,
            Checkpoint { index, log_start, list, epochs: Vec::new() }.encode_with_producer_state(&[]),
        )
    })
}

/// Returns the Raft snapshot with which every replica of a partition begins, if the partition was restored. Internal.
#[doc(hidden)]
#[must_use]
pub fn first_state(
    store: &StoreState,
    PartitionKey(topic, index): PartitionKey,
) -> Option<(LogStart, Bytes)> {
    let (start, data) =
        restored_state(store.restored.get(&topic)?.partitions.get(usize::try_from(index).ok()?)?)?;
    Some((LogStart { term: store.restored_term(&topic)?, ..start }, data))
}

impl Partition {
    /// Returns whether records are still being copied from the store to this partition's log.
    #[must_use]
    pub fn is_being_restored(&self) -> bool {
        self.objects().is_some_and(|list| self.high_watermark < list.replay_end())
    }

    /// Returns whether some retained records may be in the store only.
    pub fn depends_on_store(&self) -> bool {
        self.objects().is_some_and(|list| list.local_start() > self.log_start)
    }

    /// Returns whether its leader needs the store, to upload records or to read them.
    #[doc(hidden)]
    #[must_use]
    pub fn uses_store(&self) -> bool {
        self.config.tiering.is_enabled || self.depends_on_store() || self.is_being_restored()
    }

    /// Returns whether some retained records may be in the store only, and disabling tiered storage may not delete them.
    #[doc(hidden)]
    pub fn must_keep_objects(&self) -> bool {
        self.depends_on_store() && !self.config.tiering.deletes_on_disable
    }

    /// Returns whether retention applies to the objects. Otherwise they are only a backup.
    pub fn is_retained_in_store(&self) -> bool {
        self.config.tiering.is_enabled || self.depends_on_store()
    }

    /// Returns the partition's object list, if it has one.
    #[must_use]
    pub fn objects(&self) -> Option<&ObjectList> {
        self.tiered.as_ref().map(|tiered| &tiered.list)
    }

    /// Returns the directory of the partition's objects.
    #[must_use]
    pub fn directory(&self) -> Directory {
        Directory { topic_id: *self.name.topic_id.as_bytes(), partition: self.name.index }
    }

    /// Returns the first offset that this replica reads from its own disk. The offsets between the log start
    /// and this one are read from the object store. This is Kafka's local log start offset. It may lag
    /// [`ObjectList::local_start`], the committed offset below which replicas may delete segments.
    #[must_use]
    pub fn local_start(&self) -> KafkaOffset {
        self.log_start.max(self.raft_start)
    }

    /// Returns whether this replica reads an offset from the object store.
    pub fn is_remote(&self, offset: KafkaOffset) -> bool {
        (self.log_start..self.local_start()).contains(&offset)
    }

    /// Returns the offset below which this replica may delete segments.
    pub fn deletable_below(&self) -> KafkaOffset {
        self.local_start().max(self.tiered.as_ref().map_or(KafkaOffset(0), |tiered| tiered.verified))
    }

    /// Records that the Raft log will begin at `offset`. The footers have the earlier aborted transactions.
    pub fn on_raft_start_moved(&mut self, offset: KafkaOffset) {
        if self.tiered.is_some() {
            self.raft_start = self.raft_start.max(offset);
            self.producers.remove_aborted_below(offset);
        }
    }

    /// Applies a committed entry to the object list. Returns the log start offset that the entry implies.
    pub(super) fn apply_to_object_list(&mut self, entry: &LogEntry) -> Option<KafkaOffset> {
        let change = entry.tiered();
        if change.is_some() {
            self.tiered.get_or_insert_default();
        }
        let tiered = self.tiered.as_mut()?;
        if entry.index <= tiered.index && !is_planted(Bug::ListEntryAppliedTwice) {
            return None;
        }
        if let Some(change) = change {
            tiered.index = entry.index;
            let is_cleared = tiered.list.apply(&change) && matches!(change.change, TieredChange::Clear(_));
            return is_cleared.then(|| tiered.list.local_start());
        }
        let is_valid =
            |offset: &KafkaOffset| entry.kind == EntryKind::LogStart && *offset <= entry.base_offset;
        let offset = entry.payload_offset().filter(is_valid)?;
        tiered.index = entry.index;
        tiered.list.trim(offset);
        Some(offset)
    }

    /// Restores the tiered state from snapshot data, for a Raft log that begins at offset `start`. Returns
    /// the producer state in `data`.
    ///
    /// ORDER: call before the producer state is restored, which depends on the log start.
    pub fn restore_tiered(&mut self, data: &Bytes, start: KafkaOffset) -> Result<Bytes, FormatError> {
        let (checkpoint, producers) = Checkpoint::split(data)?;
        if let Some(Checkpoint { index, log_start, list, epochs }) = checkpoint {
            self.tiered = Some(Box::new(Tiered { list, index, verified: start, ..Tiered::default() }));
            self.raft_start = start;
            if !is_planted(Bug::LocalStartIsLogStart) {
                self.log_start = log_start;
            }
            let local = std::mem::replace(&mut self.epochs, EpochTable::new());
            for epoch in epochs.iter().chain(local.entries()) {
                self.epochs.append(epoch.epoch, epoch.start_offset);
            }
            self.epochs.advance_start(self.log_start);
        }
        Ok(data.slice_ref(producers))
    }

    /// Does to the list in memory what [`Checkpoint::for_shorter_log`] does to the stored one. Internal.
    #[doc(hidden)]
    pub fn continue_list_after(&mut self, last_index: RaftIndex) {
        if let Some(tiered) = self.tiered.as_mut().filter(|tiered| tiered.index > last_index) {
            tiered.index = last_index;
            tiered.list.replay_to_end();
        }
    }

    /// Applies the entries in the partition's files that the stored list lacks. Called at startup, because
    /// Raft does not return those entries again.
    pub fn replay_tiered(&mut self) {
        let is_relevant = |entry: &&LogEntry| matches!(entry.kind, EntryKind::Tiered | EntryKind::LogStart);
        let entries: Vec<LogEntry> =
            self.files.non_batch_entries(RaftIndex(0)).filter(is_relevant).cloned().collect();
        for entry in entries {
            if let Some(offset) = self.apply_to_object_list(&entry) {
                self.move_log_start(offset);
            }
        }
    }

    /// Returns the snapshot data for a Raft log that begins at offset `start`: the encoded producer state,
    /// preceded by the tiered state if there is one.
    pub fn with_tiered_state(&self, producers: Bytes, start: KafkaOffset) -> Bytes {
        let Some(tiered) = self.tiered.as_ref().filter(|_| !is_planted(Bug::ListNotInState)) else {
            return producers;
        };
        let epochs = self.epochs.entries();
        let below = epochs.partition_point(|epoch| epoch.start_offset < start);
        let epochs = epochs[below.saturating_sub(STORED_EPOCHS_MAX)..below].to_vec();
        Checkpoint { index: tiered.index, log_start: self.log_start, list: tiered.list.clone(), epochs }
            .encode_with_producer_state(&producers)
    }
}
