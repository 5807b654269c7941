//! Decides whether a WAL needs full-size segments, so that an idle shard takes little disk space. Pure; part
//! of [`ShardWal`].
//!
//! A WAL is either *quiet* or *busy*. A quiet WAL uses short segments, prepares the next segment late and
//! releases old segments immediately. It becomes busy when its write rate is high or a write has to wait for
//! a segment, and stays busy until the process exits or the disk has no space for its growth.

use super::config::BUSY_BYTES;
use super::{ShardWal, WalConfig};
use crate::frame::BLOCK;

/// Space in a short segment for each Raft group: its state, its part of a checkpoint, an entry, and a margin.
const GROUP_BYTES: u64 = 1 << 10;

/// Space in a short segment for each live one. A WAL that is retained for long then has about a thousand files at most.
const LIVE_SEGMENT_BYTES: u64 = BLOCK as u64;

/// Length of the window over which the write rate is measured.
const WINDOW_MS: u64 = 1_000;

/// The segment of a large metadata change must leave 1/N of the floor.
const METADATA_FLOOR_DIVISOR: u64 = 4;

/// The request of a metadata change for a segment that the floor has denied. There is one attempt after each denial.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum MetadataRequest {
    #[default]
    None,
    Waiting,
    Started,
}

/// The write load of a WAL, and whether its disk is low on space.
#[derive(Debug, Default)]
pub(super) struct WriteLoad {
    pub(super) is_busy: bool,
    pub(super) is_disk_low: bool,
    /// The free space that the growth of the WAL must leave, or 0 for no limit.
    pub(super) floor_bytes: u64,
    /// The free space that a segment must leave if it only makes the WAL faster, and no entry needs its length.
    optional_floor_bytes: u64,
    quiet_until_ms: u64,
    /// Whether a request was waiting for the segment whose denial has set `quiet_until_ms`, until that time.
    pub(super) is_request_denied: bool,
    pub(super) metadata_request: MetadataRequest,
    /// The time of the last update.
    pub(super) now_ms: u64,
    window_start_ms: u64,
    /// Number of bytes written since `window_start_ms`.
    pub(super) window_bytes: u64,
}

impl WriteLoad {
    /// Creates the initial state. `segment_len` is the length of the WAL's first segment after startup.
    pub(super) fn new(config: &WalConfig, segment_len: u64) -> Self {
        Self { is_busy: config.busy_bytes == 0 || segment_len == config.segment_bytes, ..Self::default() }
    }

    /// Returns the free space that the segment of `len` bytes whose preparation begins must leave.
    pub(super) fn take_floor(&mut self, len: u64, has_waiter: bool) -> u64 {
        if self.metadata_request == MetadataRequest::Waiting {
            self.metadata_request = MetadataRequest::Started;
            if has_waiter {
                // The change is written again with its commit, to the metadata log's file, and in an image.
                return self.floor_bytes.min(self.floor_bytes / METADATA_FLOOR_DIVISOR + 3 * len);
            }
        }
        self.floor_bytes.max(if has_waiter { 0 } else { self.optional_floor_bytes })
    }

    pub(super) fn update(&mut self, config: &WalConfig, now_ms: u64, has_waiter: bool) {
        self.now_ms = now_ms;
        self.is_request_denied &= now_ms < self.quiet_until_ms;
        if !self.is_request_denied && self.metadata_request == MetadataRequest::Started {
            self.metadata_request = MetadataRequest::None;
        }
        self.is_busy |=
            now_ms >= self.quiet_until_ms && (has_waiter || self.window_bytes >= config.busy_bytes);
        if now_ms >= self.window_start_ms + WINDOW_MS {
            (self.window_start_ms, self.window_bytes) = (now_ms, 0);
        }
    }
}

impl ShardWal {
    /// Keeps the growth of the WAL from using the last `bytes` of free space, which deletions and the next start need. The WAL
    /// continues with short segments instead. Internal.
    #[doc(hidden)]
    pub fn set_free_space_floor(&mut self, bytes: u64) {
        self.write_load.floor_bytes = bytes;
    }

    /// Sets a higher floor for the segments that only make the WAL faster. Internal.
    #[doc(hidden)]
    pub fn set_optional_growth_floor(&mut self, bytes: u64) {
        self.write_load.optional_floor_bytes = bytes;
    }

    /// Returns the size of the write cache's file. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn cache_file_bytes(&self) -> u64 {
        self.config.cache_bytes as u64
    }

    /// Handles a segment that the floor has denied.
    pub(super) fn stay_quiet_until(&mut self, until_ms: u64, has_waiter: bool) {
        if self.config.busy_bytes == 0 {
            // A WAL that has started with full-size segments must now be able to use short ones too.
            let short_len =
                (self.write_load.floor_bytes / 16).next_multiple_of(BLOCK as u64).max(4 * BLOCK as u64);
            self.config.first_segment_bytes = self.config.first_segment_bytes.min(short_len);
            self.config.busy_bytes = BUSY_BYTES;
        }
        // On a low disk no Produce request waits, and a follower must still be able to request the segment for one entry.
        let is_urgent = self.is_urgent.replace(false) && !self.write_load.is_disk_low;
        self.write_load.is_request_denied = is_urgent || has_waiter;
        (self.write_load.is_busy, self.write_load.quiet_until_ms) = (false, until_ms);
    }

    /// Returns the length of a short segment. With a floor it may be very short, and should still hold what recycling rewrites
    /// for all Raft groups. Otherwise each release would fill the next segment.
    pub(super) fn short_segment_len(&self) -> u64 {
        if self.write_load.floor_bytes == 0 {
            return self.config.first_segment_bytes;
        }
        let group_bytes = (self.live_data.group_count() as u64 * GROUP_BYTES).next_multiple_of(BLOCK as u64);
        let retained_count = if self.is_release_suspended() { self.segments.live_count() as u64 } else { 0 };
        group_bytes
            .max(retained_count * LIVE_SEGMENT_BYTES)
            .clamp(self.config.first_segment_bytes, self.config.segment_bytes)
    }

    /// Returns the length of the segment after the current one, if a frame needs it before its preparation has begun. A floor
    /// cannot deny such a segment, so it is short then. It has space beside the frame, because recycling would never end if a
    /// checkpoint filled a segment.
    pub(super) fn unprepared_segment_len(&self, required_len: u64) -> u64 {
        let len = match self.write_load.floor_bytes {
            0 => self.config.segment_bytes,
            _ => (required_len + required_len.min(1 << 20))
                .clamp(self.short_segment_len(), self.config.segment_bytes),
        };
        len.max(required_len)
    }

    /// Sets whether the disk is low on space. If so, the WAL recycles segments early. Unless `busy_bytes` is
    /// 0, it also adds only short segments as long as no write is waiting.
    pub fn set_disk_low(&mut self, is_low: bool) {
        let was_low = std::mem::replace(&mut self.write_load.is_disk_low, is_low);
        if is_low && !was_low && self.write_load.floor_bytes > 0 {
            // The Produce requests that have been waiting are now rejected.
            self.is_urgent.set(false);
        }
    }

    /// Whether the WAL still uses short segments because its write rate is low.
    #[must_use]
    pub fn has_low_write_rate(&self) -> bool {
        !self.write_load.is_busy
    }

    /// Returns the number of bytes that Produce requests leave free in the prepared segments.
    pub(super) fn reserve_bytes(&self) -> u64 {
        // A WAL whose growth was denied gets only a short segment after a full-size one, and only late.
        let was_denied = !self.write_load.is_busy && self.write_load.quiet_until_ms > 0;
        let is_short = self.config.busy_bytes > 0
            && (self.open_write.segment_len < self.config.segment_bytes || was_denied);
        let reserve_bytes_max = if is_short { self.config.first_segment_bytes / 4 } else { u64::MAX };
        self.config.reserve_bytes.min(reserve_bytes_max)
    }

    /// Returns the length of a segment that is prepared in advance, following a segment of `previous_len`.
    pub(super) fn next_segment_len(&self, previous_len: u64, is_new_slot: bool) -> u64 {
        let WalConfig { segment_bytes, busy_bytes, .. } = self.config;
        let may_stay_short = !self.write_load.is_busy
            || ((self.write_load.is_disk_low || self.shrinking.is_active) && !self.is_urgent.get());
        match (is_new_slot, busy_bytes) {
            (_, 0) | (false, _) => segment_bytes,
            _ if may_stay_short => self.short_segment_len(),
            // Double the segment length each time. When the load starts, the zeros for the next segment then
            // take at most twice as much disk bandwidth as the load itself.
            _ => segment_bytes.min(previous_len * 2),
        }
    }

    /// Returns the number of bytes of prepared space that a busy WAL keeps available, in addition to the
    /// reserve.
    pub(super) fn lookahead_bytes(&self) -> u64 {
        match self.config.busy_bytes {
            0 => self.config.segment_bytes,
            _ if self.write_load.is_disk_low && !self.is_urgent.get() => self.config.first_segment_bytes,
            _ => self.config.segment_bytes.min(self.open_write.segment_len),
        }
    }
}
