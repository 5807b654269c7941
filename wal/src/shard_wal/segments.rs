//! Tracks which slots (reusable segment files) of a shard's WAL are live, prepared or free, and decides when
//! to prepare the next segment. Pure; the I/O is in [`super::preparation`].

use std::collections::{BTreeMap, VecDeque};
use std::io;

use super::preparation::{SegmentPreparation, WalJob};
use super::sizing::MetadataRequest;
use super::{ShardWal, WalConfig, WalError, slot_path};
use crate::disk::floor::is_below_floor;
use crate::frame::{BLOCK, FIRST_WRITE_POSITION, FRAME_HEADER_BYTES, padded_write_len};
use crate::planted::InternalBug;
use crate::types::WalSeq;

/// A segment: one use of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    pub(crate) sequence: WalSeq,
    pub(crate) slot: u32,
    pub(crate) len: u64,
}

/// A slot that holds no live data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FreeSlot {
    pub(crate) slot: u32,
    /// The length up to which the slot's blocks have been written before; `None` if unknown.
    pub(crate) filled_len: Option<u64>,
}

/// The reason why a segment is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Urgency {
    /// The segment is prepared in advance for future frames.
    InAdvance,
    /// Frames that are exempt from the space check ([`ShardWal::has_capacity`]) are waiting for the segment. Only
    /// such frames may use the last segment within the size limit.
    FramesWaiting,
    /// A checkpoint is waiting for the segment, and will release an older segment once it is durable. The new
    /// segment may exceed the size limit, because recycling would otherwise deadlock. The excess is bounded:
    /// there is only one such checkpoint at a time, and each frees a segment.
    CheckpointWaiting,
}

/// All slots of a shard.
#[derive(Debug)]
pub(crate) struct Segments {
    /// The live segments, oldest first. The last one is the current segment.
    live: VecDeque<Segment>,
    prepared: VecDeque<Segment>,
    pub(super) free_slots: VecDeque<FreeSlot>,
    /// Released segments of a non-standard length. Their files are removed once a newer header records that
    /// they are obsolete.
    retired: Vec<Segment>,
    next_slot: u32,
    /// The segment that is being prepared.
    pub(super) preparing: Option<SegmentPreparation>,
    /// When to retry after the disk was full.
    retry_at_ms: Option<u64>,
    /// Total size of the unreadable slots that are kept for a repair.
    quarantined_bytes: u64,
    /// Whether releasing segments is suspended.
    is_release_suspended: bool,
    /// The length of each upcoming segment for which frames have been positioned, unless that is the regular length.
    planned_lens: BTreeMap<WalSeq, u64>,
    /// The segment length requested for a frame that is about to be added.
    requested_len: Option<u64>,
    /// The length to try next, after the floor has denied twice as much.
    reduced_len: Option<u64>,
    /// The first segment that may refer to directly written batches. This and all later segments have the
    /// newer format version in their header.
    pub(super) direct_writes_from: Option<WalSeq>,
}

impl Segments {
    pub(crate) fn new(
        live: VecDeque<Segment>,
        free: Vec<FreeSlot>,
        next_slot: u32,
        quarantined_bytes: u64,
    ) -> Self {
        assert!(!live.is_empty(), "there is always a current segment");
        Self {
            live,
            prepared: VecDeque::new(),
            free_slots: free.into(),
            retired: Vec::new(),
            next_slot,
            preparing: None,
            retry_at_ms: None,
            quarantined_bytes,
            is_release_suspended: false,
            planned_lens: BTreeMap::new(),
            requested_len: None,
            reduced_len: None,
            direct_writes_from: None,
        }
    }

    pub(crate) fn current(&self) -> &Segment {
        self.live.back().expect("there is always a current segment")
    }

    pub(crate) fn oldest(&self) -> &Segment {
        self.live.front().expect("there is always a current segment")
    }

    /// Returns the live, prepared and retired segments.
    pub(super) fn all(&self) -> impl Iterator<Item = &Segment> {
        self.live.iter().chain(&self.prepared).chain(&self.retired)
    }

    pub(crate) fn live_count(&self) -> usize {
        self.live.len()
    }

    /// Returns the total size of the live segments before `sequence`, in bytes.
    pub(crate) fn live_bytes_before(&self, sequence: WalSeq) -> u64 {
        let full = self.live.iter().filter(|segment| segment.sequence < sequence);
        full.map(|segment| segment.len).sum()
    }

    /// Makes `sequence` the current segment. Returns false if that segment has not been prepared.
    pub(crate) fn advance_to(&mut self, sequence: WalSeq) -> bool {
        if self.current().sequence == sequence {
            return true;
        }
        if self.prepared.front().is_none_or(|next| next.sequence != sequence) {
            return false;
        }
        self.live.extend(self.prepared.pop_front());
        true
    }

    /// Returns the number of segments prepared after `sequence`, or `None` if that segment is not prepared
    /// itself.
    pub(crate) fn prepared_count_after(&self, sequence: WalSeq) -> Option<usize> {
        if self.current().sequence == sequence {
            return Some(self.prepared.len());
        }
        let index = self.prepared.iter().position(|segment| segment.sequence == sequence)?;
        Some(self.prepared.len() - index - 1)
    }

    /// Returns the usable bytes in the segments prepared after `sequence`, or `None` if that segment is not
    /// prepared itself.
    pub(crate) fn free_bytes_beyond(&self, sequence: WalSeq) -> Option<u64> {
        self.prepared_count_after(sequence)?;
        let beyond = self.prepared.iter().filter(|segment| segment.sequence > sequence);
        Some(beyond.map(|segment| segment.len - 2 * BLOCK as u64).sum())
    }

    /// Returns the length that the upcoming segment `sequence` will have. A segment that is prepared or being prepared
    /// keeps its length, and any other gets `len`.
    pub(crate) fn plan_len(&mut self, sequence: WalSeq, len: u64, config: &WalConfig) -> u64 {
        if let Some(prepared) = self.prepared.iter().find(|segment| segment.sequence == sequence) {
            return prepared.len;
        }
        let in_preparation = self.preparing.as_ref().map(|in_progress| in_progress.segment);
        // The preparation may still fail, and its retry must not be shorter.
        let len =
            in_preparation.filter(|segment| segment.sequence == sequence).map_or(len, |segment| segment.len);
        if len != config.segment_bytes {
            self.planned_lens.insert(sequence, len);
        }
        len
    }

    /// Returns whether a segment of at least this length is prepared after `sequence`. If not, requests that
    /// length for the next segment.
    fn request_len(&mut self, required_len: u64, sequence: WalSeq) -> bool {
        let is_long_enough = |segment: &&Segment| segment.sequence > sequence && segment.len >= required_len;
        if self.prepared.iter().any(|segment| is_long_enough(&segment)) {
            return true;
        }
        let in_preparation =
            self.preparing.as_mut().filter(|in_progress| is_long_enough(&&in_progress.segment));
        self.requested_len = in_preparation.is_none().then_some(required_len);
        if let Some(in_progress) = in_preparation {
            in_progress.has_waiter = true;
        }
        false
    }

    /// Returns the length of the next segment to prepare: `default_len`, unless frames need another one.
    fn next_len(&self, sequence: WalSeq, default_len: u64) -> u64 {
        self.planned_lens.get(&sequence).copied().unwrap_or(self.requested_len.unwrap_or(0).max(default_len))
    }

    /// Returns the newest segment that is prepared or being prepared.
    pub(super) fn newest_sequence(&self) -> WalSeq {
        let in_preparation = self.preparing.as_ref().map(|in_progress| &in_progress.segment);
        in_preparation.or(self.prepared.back()).unwrap_or(self.current()).sequence
    }

    /// Releases the oldest segment's slot.
    pub(crate) fn release_oldest(&mut self, config: &WalConfig) -> WalSeq {
        assert!(self.live.len() > 1, "the current segment is never released");
        let segment = self.live.pop_front().expect("checked");
        if segment.len == config.segment_bytes {
            self.free_slots.push_back(FreeSlot { slot: segment.slot, filled_len: Some(segment.len) });
        } else {
            self.retired.push(segment);
        }
        segment.sequence
    }

    /// Returns the total size of all slots in bytes.
    fn bytes(&self, config: &WalConfig) -> u64 {
        let removed = self.preparing.iter().flat_map(|in_progress| &in_progress.retired);
        let retired_bytes = self.retired.iter().chain(removed).map(|segment| segment.len).sum::<u64>();
        self.unretired_bytes(config) + retired_bytes
    }

    /// Returns the total size of all slots except the retired ones, which are removed when the next segment
    /// is prepared. If they were counted, they alone could reach the size limit, and would then block the
    /// preparation that removes them.
    fn unretired_bytes(&self, config: &WalConfig) -> u64 {
        let live_and_prepared_bytes =
            self.live.iter().chain(&self.prepared).map(|segment| segment.len).sum::<u64>();
        let in_preparation = self.preparing.iter().map(|in_progress| in_progress.segment.len).sum::<u64>();
        live_and_prepared_bytes
            + in_preparation
            + self.free_slots.len() as u64 * config.segment_bytes
            + self.quarantined_bytes
    }

    /// Returns the size limit of all slots, which is doubled while releasing is suspended.
    fn size_limit_bytes(&self, config: &WalConfig) -> u64 {
        config.wal_max_bytes << u32::from(self.is_release_suspended)
    }

    /// Whether no further segment can be prepared until one is released.
    fn is_at_size_limit(&self, config: &WalConfig, urgency: Urgency) -> bool {
        let reserved_bytes = match urgency {
            Urgency::InAdvance => config.segment_bytes,
            Urgency::FramesWaiting if self.is_release_suspended => return false,
            Urgency::FramesWaiting => 0,
            Urgency::CheckpointWaiting => return false,
        };
        let next = self.requested_len.unwrap_or(0).max(config.segment_bytes);
        let used_bytes_max = self.size_limit_bytes(config).saturating_sub(reserved_bytes + next);
        self.free_slots.is_empty() && self.unretired_bytes(config) > used_bytes_max
    }

    /// Takes a slot for a new segment. Returns `None` if the WAL is at its size limit.
    fn take_slot(&mut self, config: &WalConfig, urgency: Urgency) -> Option<FreeSlot> {
        if self.is_at_size_limit(config, urgency) {
            return None;
        }
        if let Some(free) = self.free_slots.pop_front() {
            return Some(free);
        }
        let slot = self.next_slot;
        self.next_slot += 1;
        Some(FreeSlot { slot, filled_len: None })
    }
}

/// Returns the length of a segment that holds `frames_len` bytes of frames: the header block, the WAL write,
/// and one block for the end frame.
pub(super) fn segment_len_for(frames_len: usize) -> u64 {
    FIRST_WRITE_POSITION + padded_write_len(frames_len) as u64 + BLOCK as u64
}

impl ShardWal {
    /// Suspends or resumes the release of segments. It is suspended after corruption, because the oldest
    /// segments hold the evidence of that corruption. During that time the WAL may grow to twice its size
    /// limit.
    ///
    /// Frames that are exempt from the space check may grow the WAL even further. The suspension ends only
    /// when the corrupt replica has been replaced, and that replacement needs writes to this same WAL.
    pub fn set_release_suspended(&mut self, is_suspended: bool) {
        self.segments.is_release_suspended = is_suspended;
    }

    /// Returns the value last passed to [`ShardWal::set_release_suspended`].
    #[must_use]
    pub fn is_release_suspended(&self) -> bool {
        self.segments.is_release_suspended
    }

    /// Whether the WAL is retained after corruption and exceeds twice its size limit. It then accepts no
    /// records, even if its segments have free space.
    #[must_use]
    pub fn exceeds_size_limit(&self) -> bool {
        self.segments.is_release_suspended
            && self.segments.unretired_bytes(&self.config) > self.segments.size_limit_bytes(&self.config)
    }

    /// Whether the WAL is too close to its size limit to prepare another segment in advance. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.segments.is_at_size_limit(&self.config, Urgency::InAdvance)
    }

    /// Returns a job for a helper thread if a segment should be prepared, which is when less than one segment
    /// is ready beyond the current one. Only one job runs at a time, and a new segment takes several jobs.
    /// Pass each result to [`ShardWal::job_done`].
    pub fn next_job(&mut self, now_ms: u64) -> Option<WalJob> {
        self.write_load.update(
            &self.config,
            now_ms,
            self.is_urgent.get() || self.segments.requested_len.is_some(),
        );
        if self.segments.preparing.is_some() {
            return self.next_chunk_job();
        }
        if self.segments.retry_at_ms.is_some_and(|at| now_ms < at) || !self.needs_new_segment() {
            self.segments.reduced_len = None;
            return None;
        }
        let free = self.segments.take_slot(&self.config, self.urgency())?;
        let newest = *self.segments.prepared.back().unwrap_or(self.segments.current());
        let sequence = WalSeq(newest.sequence.0 + 1);
        let is_new_slot = free.filled_len != Some(self.config.segment_bytes);
        let reduced_len = self.segments.reduced_len.take();
        // Frames that were already assigned to this segment were positioned for its planned length, or the full one.
        let default_len = match sequence > self.open_write.sequence {
            true if is_new_slot && let Some(len) = reduced_len => len,
            true => self.next_segment_len(newest.len, is_new_slot),
            false => self.config.segment_bytes,
        };
        let len = self.segments.next_len(sequence, default_len);
        // If the disk has no space for this segment, the caller that requested it asks again.
        let has_waiter = self.segments.requested_len.take().is_some();
        let segment = Segment { sequence, slot: free.slot, len };
        let frees_space = self.has_retired_space();
        let retired = std::mem::take(&mut self.segments.retired);
        let mut in_progress = SegmentPreparation::new(segment, free, retired, self.free_bytes_ahead());
        in_progress.has_waiter = has_waiter;
        // The one short segment that a quiet WAL needs in order to continue is never denied, nor is one that frees space.
        let is_needed =
            len <= self.short_segment_len() && (newest.sequence <= self.open_write.sequence || frees_space);
        let is_growth = !is_needed && len > free.filled_len.unwrap_or(0);
        let floor_bytes = self.write_load.take_floor(len, has_waiter);
        if is_growth && sequence > self.open_write.sequence && !InternalBug::WalFloorIgnored.is_planted() {
            in_progress.floor_bytes = floor_bytes;
        }
        self.segments.preparing = Some(in_progress);
        self.next_chunk_job()
    }

    /// Returns the job for the next piece of the segment being prepared, unless one is running.
    fn next_chunk_job(&mut self) -> Option<WalJob> {
        let in_progress = self.segments.preparing.as_mut().filter(|in_progress| !in_progress.is_running())?;
        let oldest_live = self.segments.live.front().expect("there is always a current segment").sequence;
        let has_direct_writes =
            self.segments.direct_writes_from.is_some_and(|from| in_progress.segment.sequence >= from);
        Some(in_progress.next_job(&self.config, oldest_live, has_direct_writes))
    }

    /// Returns the number of bytes available to Produce requests in the prepared segments.
    fn free_bytes_ahead(&self) -> u64 {
        let open_write = &self.open_write;
        let remaining_bytes =
            open_write.segment_len.saturating_sub(open_write.position + open_write.body_len as u64);
        let beyond = self.segments.free_bytes_beyond(open_write.sequence).unwrap_or(0);
        (remaining_bytes + beyond).saturating_sub(self.reserve_bytes())
    }

    /// Returns how far the preparation and the recycling of segments are behind: 0 while they keep up, and 100
    /// when writes are about to wait for them.
    #[must_use]
    pub fn backlog_percent(&self) -> u64 {
        let preparation = self.segments.preparing.as_ref().map_or(0, |in_progress| match self.urgency() {
            Urgency::InAdvance if !self.is_urgent.get() => {
                in_progress.backlog_percent(self.free_bytes_ahead())
            }
            _ => 100,
        });
        // From a quarter to half of the size limit.
        let recycling = (self.used_bytes() * 400 / self.config.wal_max_bytes).saturating_sub(100);
        preparation
            .max(if self.should_recycle() && !self.is_release_suspended() { recycling } else { 0 })
            .min(100)
    }

    /// Kept for existing callers. Returns `Some(0)` if [`ShardWal::next_job`] has another piece, which is due at once.
    #[doc(hidden)]
    #[must_use]
    pub fn next_piece_ms(&self) -> Option<u64> {
        self.segments.preparing.as_ref().filter(|in_progress| !in_progress.is_running()).map(|_| 0)
    }

    /// Whether an entry of `bytes` bytes can be added without waiting for a large enough segment. If not,
    /// such a segment is requested. Call this before proposing an entry that may be larger than a regular
    /// segment.
    pub fn request_space_for(&mut self, bytes: usize) -> bool {
        let required_len = segment_len_for(bytes + FRAME_HEADER_BYTES) + self.config.reserve_bytes;
        required_len <= self.config.segment_bytes || self.request_segment(required_len)
    }

    /// Like [`ShardWal::request_space_for`], but also for an entry that fits a regular segment, so that it never needs one
    /// which the floor cannot deny. Internal.
    #[doc(hidden)]
    pub fn request_space_above_floor(&mut self, bytes: usize) -> bool {
        self.write_load.floor_bytes == 0 || self.request_segment(segment_len_for(bytes + FRAME_HEADER_BYTES))
    }

    /// Requests the segment for an entry of a coordinator, for which [`ShardWal::has_capacity`] is false. On a
    /// low disk, the WAL may not grow by itself. Internal.
    #[doc(hidden)]
    pub fn request_space_for_own_write(&mut self, bytes: usize) {
        let required_len = segment_len_for(bytes + FRAME_HEADER_BYTES) + self.reserve_bytes();
        let is_limited = self.write_load.is_disk_low && self.write_load.floor_bytes > 0;
        if self.request_space_for(bytes) && is_limited && required_len > self.config.first_segment_bytes {
            self.request_segment(required_len);
        }
    }

    /// Like [`ShardWal::request_space_for_own_write`], for a change of the metadata. If the floor has denied its segment, it
    /// may use most of the floor, because the deletion of a topic would wait behind it. Internal.
    #[doc(hidden)]
    pub fn request_space_for_metadata(&mut self, bytes: usize) {
        let required_len = segment_len_for(bytes + FRAME_HEADER_BYTES) + self.reserve_bytes();
        let load = &self.write_load;
        if !load.is_request_denied
            || load.metadata_request == MetadataRequest::Started
            || required_len <= self.config.first_segment_bytes
        {
            return self.request_space_for_own_write(bytes);
        }
        self.segments.request_len(required_len, self.open_write.sequence);
        if self.segments.requested_len.is_some() {
            self.write_load.metadata_request = MetadataRequest::Waiting;
        }
    }

    /// Whether the space for an entry of `bytes` is already allocated in one segment. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn has_segment_for(&self, bytes: usize) -> bool {
        let required_len = segment_len_for(bytes + FRAME_HEADER_BYTES);
        self.fits(bytes + FRAME_HEADER_BYTES)
            || self
                .segments
                .prepared
                .iter()
                .any(|segment| segment.sequence > self.open_write.sequence && segment.len >= required_len)
    }

    fn request_segment(&mut self, required_len: u64) -> bool {
        self.record_needed_len(required_len);
        let open_write = &self.open_write;
        let used_bytes = open_write.position + padded_write_len(open_write.body_len) as u64;
        // After a denial, another request would keep the WAL from preparing the short segment that it needs.
        used_bytes + required_len <= open_write.segment_len
            || (!self.write_load.is_request_denied
                && self.segments.request_len(required_len, open_write.sequence))
    }

    /// Whether the WAL is shrinking or a request was denied, and a short segment would free more than it takes, by removing the retired ones.
    fn has_retired_space(&self) -> bool {
        let retired_bytes = || self.segments.retired.iter().map(|segment| segment.len).sum::<u64>();
        (self.write_load.is_request_denied || self.shrinking.is_active)
            && retired_bytes() > 2 * self.short_segment_len()
    }

    fn needs_new_segment(&self) -> bool {
        if self.segments.requested_len.is_some() || self.has_retired_space() {
            return true;
        }
        let open_write = &self.open_write;
        let remaining_bytes =
            open_write.segment_len.saturating_sub(open_write.position + open_write.body_len as u64);
        if self.segments.prepared_count_after(open_write.sequence).is_none()
            || self.must_leave_segment() && !self.has_prepared_successor()
        {
            return true;
        }
        let WalConfig { segment_bytes, reserve_bytes, .. } = self.config;
        let beyond = self.segments.prepared.iter().filter(|segment| segment.sequence > open_write.sequence);
        let prepared_bytes = beyond.map(|segment| segment.len.min(segment_bytes)).sum::<u64>();
        if !self.write_load.is_busy {
            // The files of released segments can be removed only after a new segment's header is written.
            return prepared_bytes == 0
                && (remaining_bytes < self.short_segment_len() / 2
                    || self.segments.retired.len() > 1
                    || self.is_urgent.get());
        }
        // A waiting batch may be too large for the short segments that are prepared.
        let is_too_short =
            self.is_urgent.get() && prepared_bytes < segment_bytes && remaining_bytes < segment_bytes;
        is_too_short || remaining_bytes + prepared_bytes < reserve_bytes + self.lookahead_bytes()
    }

    /// Whether a segment is needed but none can be prepared until one is released.
    pub(super) fn is_at_size_limit(&self) -> bool {
        let idle = self.segments.preparing.is_none();
        idle && self.needs_new_segment() && self.segments.is_at_size_limit(&self.config, self.urgency())
    }

    /// Whether frames are waiting for a segment that cannot be prepared until one is released, so that only
    /// recycling can make progress.
    #[must_use]
    pub fn waits_for_release(&self) -> bool {
        matches!(self.urgency(), Urgency::FramesWaiting) && self.has_pending() && self.is_at_size_limit()
    }

    fn urgency(&self) -> Urgency {
        let is_missing = |sequence| self.segments.prepared_count_after(sequence).is_none();
        match &self.checkpoint {
            Some(mark) if mark.write_number > self.last_durable_write && is_missing(mark.sequence) => {
                Urgency::CheckpointWaiting
            }
            _ if is_missing(self.open_write.sequence) => Urgency::FramesWaiting,
            // The successor of an oversized segment frees more than it takes.
            _ if self.must_leave_segment() && !self.has_prepared_successor() => Urgency::CheckpointWaiting,
            _ => Urgency::InAdvance,
        }
    }

    /// Processes the result of the job from [`ShardWal::next_job`].
    ///
    /// # Errors
    /// If the job failed for a reason other than a full disk. That is fatal, and the process must stop.
    ///
    /// # Panics
    /// If no job was running.
    pub fn job_done(&mut self, result: io::Result<()>, now_ms: u64) -> Result<(), WalError> {
        let mut in_progress = self.segments.preparing.take().expect("a job was handed out");
        match result {
            Ok(()) if !in_progress.complete_chunk() => self.segments.preparing = Some(in_progress),
            Ok(()) => {
                self.segments.planned_lens.remove(&in_progress.segment.sequence);
                self.segments.prepared.push_back(in_progress.segment);
                self.segments.retry_at_ms = None;
                self.is_urgent.set(false);
            }
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                // The retry uses the same slot and sequence number, so that no sequence number is skipped. It
                // fills the slot again, because it is unknown how far the failed attempt got.
                self.segments.free_slots.push_front(in_progress.free_slot);
                self.segments.retired.extend(in_progress.retired);
                match is_below_floor(&error) {
                    true => self.on_segment_denied(in_progress.segment.len, in_progress.has_waiter, now_ms),
                    false => self.segments.retry_at_ms = Some(now_ms + self.config.retry_ms),
                }
            }
            Err(error) => {
                let path = slot_path(&self.config.directory, in_progress.segment.slot);
                return Err(WalError::io("preparation of a segment", &path)(error));
            }
        }
        Ok(())
    }

    /// Handles a segment of `len` bytes that the floor has denied. Its slot is the first free one.
    fn on_segment_denied(&mut self, len: u64, has_waiter: bool, now_ms: u64) {
        // The file is unchanged, so a slot that needs no new space may go first.
        if self.segments.retry_at_ms.is_none() {
            self.segments.free_slots.rotate_left(1);
        }
        // A shorter segment may still hold the batches that are waiting.
        let half_len = (len / 2).next_multiple_of(BLOCK as u64);
        match !has_waiter && half_len > self.short_segment_len() {
            true => self.segments.reduced_len = Some(half_len),
            false => self.stay_quiet_until(now_ms + self.config.retry_ms, has_waiter),
        }
    }

    /// Whether the disk was full during the last attempt to prepare a segment, or the in-flight WAL write is
    /// being retried.
    #[must_use]
    pub fn disk_is_full(&self) -> bool {
        self.is_retrying || self.segments.retry_at_ms.is_some() || self.write_load.is_request_denied
    }

    /// Returns the number of live segments, including the current one, and the total size of all slots in
    /// bytes.
    #[must_use]
    pub fn usage(&self) -> (usize, u64) {
        (self.segments.live_count(), self.segments.bytes(&self.config))
    }
}
