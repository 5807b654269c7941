//! WAL recovery: reads a shard's WAL at startup and reconstructs the durable state of each Raft group.
//!
//! Runs through the blocking [`Disk`] before the node serves requests. It writes nothing but the shard's own writes from the
//! shared WAL, which are part of its WAL already. Record bytes are verified
//! but not kept: entries are returned as [`EntryLocation`]s and read on demand with [`EntryReader`]. Memory
//! use is therefore about 100 bytes for each entry that the newest checkpoint does not cover, regardless of
//! the entry's size.
//!
//! A *slot* is a file that holds one WAL segment at a time. A segment is *live* while it holds data that
//! recovery needs. Each WAL write carries a *durable mark*: the number of the newest write that was
//! durable when this write was created.
//!
//! Recovery follows these rules (core/docs/safety.md, rules 1 to 4):
//! - A segment's header block holds its sequence number, and that of the oldest segment that was live at the
//!   time. Segments are replayed in sequence order. Each startup begins a new segment with an `Opened` frame,
//!   which lists the valid parts of the earlier segments. Replay follows the newest such list. If there is
//!   none, it starts at the oldest live segment. A segment with an end frame must have a successor.
//! - A WAL write is applied completely or not at all. If a write fails verification and no later write
//!   exists, it is a torn tail, and the WAL ends before it. If a later write exists, that write's durable
//!   mark proves that the failed write was durable, so the failure is corruption. It is also corruption if
//!   the segment has a successor, or if an earlier recovery accepted the write.
//! - A WAL write is complete only if its directly written batches are in their partition files. Recovery
//!   checks these batches unless a later write proves that the write was durable.
//! - If the frame headers of a corrupt write are valid, only the Raft groups of the corrupt frames are marked
//!   corrupt. Any other corrupt write marks all Raft groups of the shard. So does a missing segment, a
//!   corrupt header of a live segment, or an unreadable sector. A corrupt header in a slot without a live
//!   segment is harmless.
//! - Nothing is ever appended to a recovered segment: `ShardWal::open` starts a new one. Some losses cannot
//!   be detected again from the remaining segments. For each of them, the `Opened` frame lists a segment that
//!   does not exist, so that later startups detect the loss too.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use crate::direct_write::{BatchLocation, DirectBatch};
use crate::disk::{Disk, DiskFile, OpenMode, sync_dir_and_parent};
use crate::entry::{EntryKind, FlushPoint, GroupState};
use crate::frame::{BLOCK, SegmentHeader, SegmentHeaderError, SegmentInfo, WalIdentity};
use crate::shard_wal::live_data::LiveDataTracker;
use crate::shard_wal::{WalConfig, WalError, slot_of_name, slot_path};
use crate::shared_wal::{self, SharedWalContent};
use crate::types::{KafkaOffset, RaftGroupId, RaftIndex, Term, WalSeq, WalWriteNumber};

mod chain;
mod direct_writes;
mod dump;
mod groups;
pub(crate) mod mark;
mod reader;
mod scan;

pub use dump::{DumpError, dump_segment, is_segment};
pub use mark::{MARK_LEVEL, write_mark};
pub use reader::{EntryFrame, EntryReader};

/// Maximum number of slots to read: far more than any WAL size limit allows.
const SLOTS_MAX: usize = 65_536;

/// The location of an entry in the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryLocation {
    /// The entry's index in the Raft log.
    pub index: RaftIndex,
    /// The entry's term.
    pub term: Term,
    /// Same as [`crate::entry::LogEntry::base_offset`].
    pub base_offset: KafkaOffset,
    /// Sequence number of the WAL segment that holds the entry.
    pub sequence: WalSeq,
    /// Position of the entry's frame in the segment.
    pub position: u32,
    /// Size of the frame's payload in bytes.
    pub len: u32,
    /// The slot that holds the segment.
    pub slot: u32,
    /// The kind of entry.
    pub kind: EntryKind,
    /// For a directly written batch, its location in the partition file. The frame then holds only the first
    /// and last bytes of the batch.
    pub place: Option<BatchLocation>,
}

/// The recovered state of one Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// The group's newest state, or `None` if the WAL holds none.
    pub state: Option<GroupState>,
    /// The flush point in the newest checkpoint. The group's partition files must be truncated there.
    pub flushed: Option<FlushPoint>,
    /// The consecutive entries that follow both the flush point and the log start.
    pub entries: Vec<EntryLocation>,
    /// Entries that follow a gap in the Raft indexes. A gap indicates corruption, so these entries are useful
    /// only if a repair finds the missing entries in the partition's files.
    pub stranded: Vec<EntryLocation>,
    /// The highest index known to be committed. May be beyond the last entry, because the followers can form
    /// a majority before the entry reaches the leader's disk.
    pub commit: RaftIndex,
}

impl RecoveredGroup {
    /// Returns the directly written entries and their locations in the partition's files.
    #[must_use]
    pub fn direct_writes(&self) -> Vec<DirectBatch> {
        let direct = |entry: &EntryLocation| Some(DirectBatch { index: entry.index, place: entry.place? });
        self.entries.iter().filter_map(direct).collect()
    }
}

/// The Raft groups whose durable data was lost or corrupted. A replica of such a group must neither vote nor
/// acknowledge entries under its old peer id (core/docs/safety.md, rule 8).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CorruptGroups {
    /// If all Raft groups of the shard may have lost data, the reason.
    pub all: Option<String>,
    /// Individual Raft groups that may have lost data, each with the reason.
    pub groups: BTreeMap<RaftGroupId, String>,
    /// Exceptions to `all`: Raft groups that were removed or reset later in the WAL than the corruption, and
    /// are therefore valid.
    pub sound: BTreeSet<RaftGroupId>,
}

impl CorruptGroups {
    /// Returns why a Raft group may have lost data, or `None` if it is valid.
    #[must_use]
    pub fn reason(&self, group: RaftGroupId) -> Option<&str> {
        if let Some(reason) = self.groups.get(&group) {
            return Some(reason);
        }
        self.all.as_deref().filter(|_| !self.sound.contains(&group))
    }

    /// Whether no corruption was found.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.all.is_none() && self.groups.is_empty()
    }

    fn mark_all_corrupt(&mut self, reason: String) {
        tracing::error!(reason, "WAL corruption: all Raft groups of the shard may have lost data");
        self.sound.clear();
        self.all.get_or_insert(reason);
    }

    fn mark_corrupt(&mut self, group: RaftGroupId, reason: String) {
        tracing::error!(group = group.0, reason, "WAL corruption: the Raft group may have lost data");
        self.groups.entry(group).or_insert(reason);
    }

    fn reset(&mut self, group: RaftGroupId) {
        self.groups.remove(&group);
        if self.all.is_some() {
            self.sound.insert(group);
        }
    }
}

/// The result of recovery.
#[derive(Debug)]
pub struct Recovered {
    /// Every Raft group that occurs in the WAL and was not removed.
    pub groups: BTreeMap<RaftGroupId, RecoveredGroup>,
    /// The groups affected by corruption.
    pub damage: CorruptGroups,
    /// The newest complete WAL write.
    pub last_turn: WalWriteNumber,
    /// Whether the last segment ends with what looks like a torn write. Used for the server log.
    pub torn_tail: bool,
    /// Whether the machine stopped while the write cache was in use. Batches that existed only in the write
    /// cache may then be lost.
    pub has_lost_cache: bool,
    incomplete: Option<String>,
    pub(crate) live_segments: Vec<LiveSegment>,
    /// Sequence numbers of missing segments, each with the number of live segments before it.
    pub(crate) gaps: Vec<(usize, WalSeq)>,
    pub(crate) slots: Vec<Slot>,
    pub(crate) live_data: LiveDataTracker,
    pub(crate) next_sequence: WalSeq,
    pub(crate) next_write: WalWriteNumber,
}

impl Recovered {
    /// Returns the evidence that files of the WAL are missing or older than they should be. Opening such a WAL would
    /// make the loss permanent, although the operator may still have the files.
    #[must_use]
    pub fn incomplete(&self) -> Option<&str> {
        self.incomplete.as_deref()
    }

    /// Records such evidence. Every Raft group of the shard may have lost data.
    pub fn mark_incomplete(&mut self, evidence: String) {
        self.incomplete.get_or_insert_with(|| evidence.clone());
        self.damage.sound.clear();
        self.damage.all.get_or_insert(evidence);
    }

    /// The result of a recovery without a WAL.
    #[must_use]
    pub fn empty() -> Self {
        Self {
            groups: BTreeMap::new(),
            damage: CorruptGroups::default(),
            last_turn: WalWriteNumber(0),
            torn_tail: false,
            has_lost_cache: false,
            incomplete: None,
            live_segments: Vec::new(),
            gaps: Vec::new(),
            slots: Vec::new(),
            live_data: LiveDataTracker::default(),
            next_sequence: WalSeq(1),
            next_write: WalWriteNumber(1),
        }
    }
}

/// A live segment, valid up to `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LiveSegment {
    pub(crate) sequence: WalSeq,
    pub(crate) slot: u32,
    pub(crate) len: u64,
    pub(crate) end: u64,
    /// Whether the segment may refer to directly written batches.
    pub(crate) has_direct_writes: bool,
}

/// A slot's file and the contents of its header block.
pub(crate) struct Slot {
    pub(crate) number: u32,
    pub(crate) file_len: u64,
    pub(crate) header: Result<SegmentInfo, SegmentHeaderError>,
    /// If the segment header is corrupt: the segment's sequence number according to the header of its first
    /// WAL write, if that header is valid.
    pub(crate) first_write_sequence: Option<WalSeq>,
    file: std::sync::Arc<dyn DiskFile>,
}

impl std::fmt::Debug for Slot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "slot {} of {} bytes: {:?}", self.number, self.file_len, self.header)
    }
}

/// Recovers a shard's WAL. A missing or empty directory is an empty WAL. The node must be stopped, because this first
/// completes the segments from the shared WAL.
///
/// # Errors
/// If the directory cannot be read, or holds segments of another owner or a newer format. Corruption is not
/// an error: see [`Recovered::damage`].
pub fn recover(disk: &dyn Disk, config: &WalConfig) -> Result<Recovered, WalError> {
    recover_with(disk, config, &SharedWalContent::read(disk, config)?)
}

/// Like [`recover`], with a shared WAL that was read for all shards. Internal.
#[doc(hidden)]
pub fn recover_with(
    disk: &dyn Disk,
    config: &WalConfig,
    shared: &SharedWalContent,
) -> Result<Recovered, WalError> {
    // ORDER: reading the slots then syncs what this has added to them.
    let shared = shared_wal::replay(disk, config, shared)?;
    let slots = read_slots(disk, config)?;
    let mut recovered = chain::replay(&slots, &config.identity, (disk, &config.partitions));
    recovered.slots = slots;
    if let Some(marked_write) =
        mark::read(disk, config).filter(|marked_write| *marked_write > recovered.last_turn)
    {
        recovered.mark_incomplete(format!(
            "the WAL ends at write {}, but {} shows that write {marked_write} was durable",
            recovered.last_turn,
            mark::path(config).display()
        ));
    }
    if let Some(evidence) = shared.find_loss(config, recovered.last_turn) {
        recovered.mark_incomplete(evidence);
    }
    if let Some(evidence) = crate::write_cache::find_loss(disk, &config.directory) {
        recovered.mark_incomplete(evidence);
    }
    Ok(recovered)
}

fn read_slots(disk: &dyn Disk, config: &WalConfig) -> Result<Vec<Slot>, WalError> {
    let directory = &config.directory;
    if !disk.exists(directory).map_err(WalError::io("look-up", directory))? {
        return Ok(Vec::new());
    }
    // ORDER: a slot file created by a killed process is reused as is, so its directory entry must be made
    // durable first.
    sync_dir_and_parent(disk, directory).map_err(WalError::io("fsync", directory))?;
    let names = disk.list_dir(directory).map_err(WalError::io("listing", directory))?;
    let numbers = names.iter().filter(|entry| !entry.is_dir).filter_map(|entry| slot_of_name(&entry.name));
    let numbers = Vec::from_iter(numbers.filter(|number| *number != shared_wal::GUARD_SLOT));
    if numbers.len() > SLOTS_MAX {
        let problem =
            format!("{} has {} segment files, more than {SLOTS_MAX}", directory.display(), numbers.len());
        return Err(WalError::Config(problem));
    }
    let mut slots = Vec::new();
    for number in numbers {
        slots.push(read_slot(disk, &config.identity, number, slot_path(directory, number))?);
    }
    Ok(slots)
}

fn read_slot(disk: &dyn Disk, identity: &WalIdentity, number: u32, path: PathBuf) -> Result<Slot, WalError> {
    let file = disk.open(&path, OpenMode::ReadWrite).map_err(WalError::io("opening", &path))?;
    // ORDER: sync before reading. A write that a killed process left in the drive's cache would otherwise be
    // accepted now and lost in a later power failure.
    file.fdatasync().map_err(WalError::io("sync", &path))?;
    let file_len = file.len().map_err(WalError::io("look-up", &path))?;
    let mut block = vec![0; BLOCK];
    let header = match file.read_exact_at(&mut block, 0) {
        Ok(()) => SegmentHeader::read(&block, identity),
        // Shorter than a header block, so the segment's preparation never finished.
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Err(SegmentHeaderError::Blank),
        Err(_) => Err(SegmentHeaderError::Damaged),
    };
    let header = match header {
        Err(SegmentHeaderError::Version(version)) => return Err(WalError::NewerFormat { path, version }),
        Err(SegmentHeaderError::Foreign) => return Err(WalError::Foreign { path }),
        // A truncated file has lost WAL writes. Positions must also fit the u32 of `EntryLocation`.
        Ok(info) if info.len > file_len || info.len > u64::from(u32::MAX) => Err(SegmentHeaderError::Damaged),
        header => header,
    };
    let first_write_sequence = match header {
        Ok(_) => None,
        Err(_) => scan::first_write_sequence(file.as_ref(), identity),
    };
    Ok(Slot { number, file_len, header, first_write_sequence, file })
}

/// Recovers a WAL that consists of one segment image. This is the entry point for fuzzers. Never panics, and
/// allocates at most a small multiple of the image size.
///
/// # Errors
/// Same as [`recover`].
pub fn recover_image(image: &[u8], identity: WalIdentity) -> Result<Recovered, WalError> {
    let disk = crate::disk::SimDisk::new(0);
    let config = WalConfig::new(std::path::Path::new("/"), identity);
    disk.put_file(&slot_path(&config.directory, 0), image.to_vec());
    recover(&disk, &config)
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::recovery::*;
