//! The slots of a shard's WAL: which hold live segments, which are prepared, which are free, and when the
//! next one is made. Pure; the work itself is in [`super::making`].

use std::collections::{BTreeMap, VecDeque};
use std::io;

use super::making::{Making, WalJob};
use super::{ShardWal, WalConfig, WalError, slot_path};
use crate::frame::{BLOCK, FIRST_TURN, FRAME_HEADER, padded_turn_len};
use crate::types::WalSeq;

/// One use of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    pub(crate) sequence: WalSeq,
    pub(crate) slot: u32,
    pub(crate) len: u64,
}

/// A slot that holds nothing that matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FreeSlot {
    pub(crate) slot: u32,
    /// Its blocks have been written once, over this length; none when that is not known.
    pub(crate) filled: Option<u64>,
}

/// What a segment is wanted for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Urgency {
    /// For what will be put.
    Ahead,
    /// Frames that need not ask for room wait for it. They alone get the last segment within the bound.
    FramesWait,
    /// The checkpoint that will release a segment waits for it. Recycling must not wait for itself, so this
    /// one may exceed the bound; there is one such checkpoint at a time, and each gives a segment back.
    CheckpointWaits,
}

/// All slots of a shard.
#[derive(Debug)]
pub(crate) struct Segments {
    /// Oldest first; the last one is the current.
    live: VecDeque<Segment>,
    prepared: VecDeque<Segment>,
    pub(super) free: VecDeque<FreeSlot>,
    /// Segments of another length than the configured one that are not needed; their files go once a newer
    /// header says so.
    retired: Vec<Segment>,
    next_slot: u32,
    /// The segment that is being made.
    making: Option<Making>,
    /// The disk was full; not before this time again.
    retry_at_ms: Option<u64>,
    /// Bytes of slots that are kept though nothing can be read from them.
    quarantined: u64,
    /// Nothing is released for now.
    pinned: bool,
    /// Lengths of segments that are still to be made and hold a frame that fits no common one.
    longer: BTreeMap<WalSeq, u64>,
    /// A segment of this length is wanted for a frame that is to be put.
    wanted: Option<u64>,
    /// Segments from this one on may hold placed batches, and say so.
    pub(super) places_from: Option<WalSeq>,
}

impl Segments {
    pub(crate) fn new(
        live: VecDeque<Segment>,
        free: Vec<FreeSlot>,
        next_slot: u32,
        quarantined: u64,
    ) -> Self {
        assert!(!live.is_empty(), "there is always a current segment");
        Self {
            live,
            prepared: VecDeque::new(),
            free: free.into(),
            retired: Vec::new(),
            next_slot,
            making: None,
            retry_at_ms: None,
            quarantined,
            pinned: false,
            longer: BTreeMap::new(),
            wanted: None,
            places_from: None,
        }
    }

    pub(crate) fn current(&self) -> &Segment {
        self.live.back().expect("there is always a current segment")
    }

    pub(crate) fn oldest(&self) -> &Segment {
        self.live.front().expect("there is always a current segment")
    }

    pub(crate) fn live_count(&self) -> usize {
        self.live.len()
    }

    /// Bytes of the live segments before `sequence`.
    pub(crate) fn full_bytes(&self, sequence: WalSeq) -> u64 {
        let full = self.live.iter().filter(|segment| segment.sequence < sequence);
        full.map(|segment| segment.len).sum()
    }

    /// Makes `sequence` the current segment if it is not; false when it has not been prepared.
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

    /// How many segments are prepared beyond `sequence`; none when that one is not prepared itself.
    pub(crate) fn prepared_from(&self, sequence: WalSeq) -> Option<usize> {
        if self.current().sequence == sequence {
            return Some(self.prepared.len());
        }
        let place = self.prepared.iter().position(|segment| segment.sequence == sequence)?;
        Some(self.prepared.len() - place - 1)
    }

    /// Bytes for turns in the segments that are prepared beyond `sequence`; none when that one is not
    /// prepared itself.
    pub(crate) fn room_beyond(&self, sequence: WalSeq) -> Option<u64> {
        self.prepared_from(sequence)?;
        let beyond = self.prepared.iter().filter(|segment| segment.sequence > sequence);
        Some(beyond.map(|segment| segment.len - 2 * BLOCK as u64).sum())
    }

    /// The length of a segment that is to follow, for a frame that needs `needed`. A segment that is made, or
    /// being made, keeps its length.
    pub(crate) fn plan_len(&mut self, sequence: WalSeq, needed: u64, config: &WalConfig) -> u64 {
        let being_made = self.making.iter().map(|making| &making.segment);
        let made = self.prepared.iter().chain(being_made).find(|segment| segment.sequence == sequence);
        if let Some(made) = made {
            return made.len;
        }
        if needed > config.segment_bytes {
            self.longer.insert(sequence, needed);
        }
        needed.max(config.segment_bytes)
    }

    /// Whether a segment of at least this length is prepared beyond `sequence`. If not, the next one that is
    /// made is so long.
    fn want(&mut self, needed: u64, sequence: WalSeq) -> bool {
        let is_long = |segment: &&Segment| segment.sequence > sequence && segment.len >= needed;
        if self.prepared.iter().any(|segment| is_long(&segment)) {
            return true;
        }
        let being_made = self.making.as_mut().filter(|making| is_long(&&making.segment));
        self.wanted = Some(needed).filter(|_| being_made.is_none());
        if let Some(making) = being_made {
            making.is_waited_for = true;
        }
        false
    }

    /// The length of the next segment that is made: `usual`, unless a frame needs a longer one.
    fn next_len(&self, sequence: WalSeq, usual: u64) -> u64 {
        self.longer.get(&sequence).copied().or(self.wanted).unwrap_or(0).max(usual)
    }

    /// The newest segment that is made or being made.
    pub(super) fn newest(&self) -> WalSeq {
        let being_made = self.making.as_ref().map(|making| &making.segment);
        being_made.or(self.prepared.back()).unwrap_or(self.current()).sequence
    }

    /// Gives the oldest segment's slot back.
    pub(crate) fn release_oldest(&mut self, config: &WalConfig) -> WalSeq {
        assert!(self.live.len() > 1, "the current segment is never released");
        let segment = self.live.pop_front().expect("checked");
        if segment.len == config.segment_bytes {
            self.free.push_back(FreeSlot { slot: segment.slot, filled: Some(segment.len) });
        } else {
            self.retired.push(segment);
        }
        segment.sequence
    }

    /// Bytes of all slots.
    fn bytes(&self, config: &WalConfig) -> u64 {
        let removed = self.making.iter().flat_map(|making| &making.retired);
        let going = self.retired.iter().chain(removed).map(|segment| segment.len).sum::<u64>();
        self.staying_bytes(config) + going
    }

    /// Bytes of all slots but the retired ones, which are removed when the next segment is made. If retired
    /// slots counted, no segment could be made once they alone fill the bound.
    fn staying_bytes(&self, config: &WalConfig) -> u64 {
        let made = self.live.iter().chain(&self.prepared).map(|segment| segment.len).sum::<u64>();
        let being_made = self.making.iter().map(|making| making.segment.len).sum::<u64>();
        made + being_made + self.free.len() as u64 * config.segment_bytes + self.quarantined
    }

    /// What they may take: twice the usual while none can be released.
    fn bound(&self, config: &WalConfig) -> u64 {
        config.wal_max_bytes << u32::from(self.pinned)
    }

    /// Whether no further segment can be made before one is released.
    fn at_bound(&self, config: &WalConfig, urgency: Urgency) -> bool {
        let kept_back = match urgency {
            Urgency::Ahead => config.segment_bytes,
            Urgency::FramesWait if self.pinned => return false,
            Urgency::FramesWait => 0,
            Urgency::CheckpointWaits => return false,
        };
        let next = self.wanted.unwrap_or(0).max(config.segment_bytes);
        let room = self.bound(config).saturating_sub(kept_back + next);
        self.free.is_empty() && self.staying_bytes(config) > room
    }

    /// A slot for a segment that is to be made now; none at the bound of the WAL.
    fn take_slot(&mut self, config: &WalConfig, urgency: Urgency) -> Option<FreeSlot> {
        if self.at_bound(config, urgency) {
            return None;
        }
        if let Some(free) = self.free.pop_front() {
            return Some(free);
        }
        let slot = self.next_slot;
        self.next_slot += 1;
        Some(FreeSlot { slot, filled: None })
    }
}

/// The length of a segment that takes frames of so many bytes: with the header block, the turn, and one block
/// for the end frame.
pub(super) fn segment_len_for(frames_len: usize) -> u64 {
    FIRST_TURN + padded_turn_len(frames_len) as u64 + BLOCK as u64
}

impl ShardWal {
    /// Whether nothing is released for now, because the oldest segments prove that something is damaged.
    /// Meanwhile the WAL may grow to twice its bound, and beyond that by frames that need not ask for room: a
    /// fresh replica ends this state, and it is announced through this very log.
    pub fn pin(&mut self, pinned: bool) {
        self.segments.pinned = pinned;
    }

    /// What [`ShardWal::pin`] was told last.
    #[must_use]
    pub fn is_pinned(&self) -> bool {
        self.segments.pinned
    }

    /// Whether it is pinned and beyond twice its bound. Then it has room for no record, whatever is left of
    /// its segments.
    #[must_use]
    pub fn is_overdrawn(&self) -> bool {
        self.segments.pinned && self.segments.staying_bytes(&self.config) > self.segments.bound(&self.config)
    }

    /// Work for a helper thread, if a segment should be prepared: less than one is ready beyond the current
    /// one. One job at a time, of which a new segment takes several; its result goes to
    /// [`ShardWal::job_done`].
    pub fn next_job(&mut self, now_ms: u64) -> Option<WalJob> {
        self.demand.update(&self.config, now_ms, self.is_hurried.get() || self.segments.wanted.is_some());
        if self.segments.making.is_some() {
            return self.next_piece(now_ms);
        }
        if self.segments.retry_at_ms.is_some_and(|at| now_ms < at) || !self.wants_segment() {
            return None;
        }
        let free = self.segments.take_slot(&self.config, self.urgency())?;
        let newest = *self.segments.prepared.back().unwrap_or(self.segments.current());
        let sequence = WalSeq(newest.sequence.0 + 1);
        // Frames that were put already count on a full segment.
        let usual = match sequence > self.filling.sequence {
            true => self.len_ahead(newest.len, free.filled != Some(self.config.segment_bytes)),
            false => self.config.segment_bytes,
        };
        let len = self.segments.next_len(sequence, usual);
        // The caller that wants this segment asks again if the disk has no room for it.
        let is_waited_for = self.segments.wanted.take().is_some();
        let segment = Segment { sequence, slot: free.slot, len };
        let retired = std::mem::take(&mut self.segments.retired);
        let mut making = Making::new(segment, free, retired, self.room_ahead());
        making.is_waited_for = is_waited_for;
        self.segments.making = Some(making);
        self.next_piece(now_ms)
    }

    /// The next piece of the segment that is being made, if its time has come.
    fn next_piece(&mut self, now_ms: u64) -> Option<WalJob> {
        let is_urgent = self.is_hurried.get() || !matches!(self.urgency(), Urgency::Ahead);
        let room_ahead = self.room_ahead();
        let making = self.segments.making.as_mut()?;
        if !making.is_due(now_ms, is_urgent, room_ahead) {
            return None;
        }
        let oldest_live = self.segments.live.front().expect("there is always a current segment").sequence;
        let has_places = self.segments.places_from.is_some_and(|from| making.segment.sequence >= from);
        Some(making.next_job(&self.config, oldest_live, has_places))
    }

    /// Bytes for produce in the segments that are ready.
    fn room_ahead(&self) -> u64 {
        let filling = &self.filling;
        let rest = filling.segment_len.saturating_sub(filling.position + filling.body_len as u64);
        let beyond = self.segments.room_beyond(filling.sequence).unwrap_or(0);
        (rest + beyond).saturating_sub(self.reserve_bytes())
    }

    /// When the next piece of a segment that is being made is due.
    #[must_use]
    pub fn next_piece_ms(&self) -> Option<u64> {
        self.segments.making.as_ref()?.rests_until_ms()
    }

    /// Whether an entry of so many bytes can be put without waiting for a segment that takes it. If not, such
    /// a segment is made: to be asked before propose, of entries that may be longer than a common segment.
    pub fn is_ready_for(&mut self, bytes: usize) -> bool {
        let needed = segment_len_for(bytes + FRAME_HEADER) + self.config.reserve_bytes;
        let filling = &self.filling;
        let taken = filling.position + padded_turn_len(filling.body_len) as u64;
        let is_at_hand = taken + needed <= filling.segment_len;
        needed <= self.config.segment_bytes || is_at_hand || self.segments.want(needed, filling.sequence)
    }

    fn wants_segment(&self) -> bool {
        if self.segments.wanted.is_some() {
            return true;
        }
        let filling = &self.filling;
        let rest = filling.segment_len.saturating_sub(filling.position + filling.body_len as u64);
        if self.segments.prepared_from(filling.sequence).is_none() {
            return true;
        }
        let WalConfig { segment_bytes, first_segment_bytes, reserve_bytes, .. } = self.config;
        let beyond = self.segments.prepared.iter().filter(|segment| segment.sequence > filling.sequence);
        let ahead = beyond.map(|segment| segment.len.min(segment_bytes)).sum::<u64>();
        if !self.demand.is_busy {
            // Only the header of a new segment lets the files of released ones be removed.
            return ahead == 0 && (rest < first_segment_bytes / 2 || self.segments.retired.len() > 1);
        }
        // A waiting batch may be too long for the short segments that are prepared.
        let is_too_short = self.is_hurried.get() && ahead < segment_bytes && rest < segment_bytes;
        is_too_short || rest + ahead < reserve_bytes + self.lookahead_bytes()
    }

    /// Whether a segment is wanted and none can be made before one is released.
    pub(super) fn is_at_bound(&self) -> bool {
        let idle = self.segments.making.is_none();
        idle && self.wants_segment() && self.segments.at_bound(&self.config, self.urgency())
    }

    /// Whether frames wait for a segment that cannot be made before one is released: without recycling
    /// nothing gets on.
    #[must_use]
    pub fn waits_for_release(&self) -> bool {
        matches!(self.urgency(), Urgency::FramesWait) && self.has_pending() && self.is_at_bound()
    }

    fn urgency(&self) -> Urgency {
        let is_missing = |sequence| self.segments.prepared_from(sequence).is_none();
        match &self.checkpoint {
            Some(mark) if mark.turn > self.durable && is_missing(mark.sequence) => Urgency::CheckpointWaits,
            _ if is_missing(self.filling.sequence) => Urgency::FramesWait,
            _ => Urgency::Ahead,
        }
    }

    /// The job of [`ShardWal::next_job`] has ended.
    ///
    /// # Errors
    /// When it failed for another reason than a full disk. That is fatal: the process must stop.
    ///
    /// # Panics
    /// When there was no job.
    pub fn job_done(&mut self, result: io::Result<()>, now_ms: u64) -> Result<(), WalError> {
        let mut making = self.segments.making.take().expect("a job was handed out");
        match result {
            Ok(()) if !making.piece_done(&self.config, now_ms) => self.segments.making = Some(making),
            Ok(()) => {
                self.segments.longer.remove(&making.segment.sequence);
                self.segments.prepared.push_back(making.segment);
                self.segments.retry_at_ms = None;
                self.is_hurried.set(false);
            }
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                // The same slot gets the same sequence at the next try, so that no sequence is left out. What
                // was filled meanwhile is filled anew: where that stopped is not known.
                self.segments.free.push_front(making.free);
                self.segments.retired.extend(making.retired);
                self.segments.retry_at_ms = Some(now_ms + self.config.retry_ms);
            }
            Err(error) => {
                let path = slot_path(&self.config.directory, making.segment.slot);
                return Err(WalError::io("preparation of a segment", &path)(error));
            }
        }
        Ok(())
    }

    /// Whether the disk was full when a segment was last to be made, or does not take the turn in flight.
    #[must_use]
    pub fn disk_is_full(&self) -> bool {
        self.refused || self.segments.retry_at_ms.is_some()
    }

    /// Live segments, the current one included, and bytes of all slots.
    #[must_use]
    pub fn usage(&self) -> (usize, u64) {
        (self.segments.live_count(), self.segments.bytes(&self.config))
    }
}
