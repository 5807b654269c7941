//! Decides whether a WAL needs full-size segments, so that an idle shard takes little disk space. Pure; part
//! of [`ShardWal`].
//!
//! A WAL is either *quiet* or *busy*. A quiet WAL uses short segments, prepares the next segment late and
//! releases old segments immediately. It becomes busy when its write rate is high or a write has to wait for
//! a segment, and stays busy until the process exits or the disk has no space for its growth.

use super::{ShardWal, WalConfig};

/// Length of the window over which the write rate is measured.
const WINDOW_MS: u64 = 1_000;

/// The write load of a WAL, and whether its disk is low on space.
#[derive(Debug, Default)]
pub(super) struct WriteLoad {
    pub(super) is_busy: bool,
    pub(super) is_disk_low: bool,
    /// The free space that the growth of the WAL must leave, or 0 for no limit.
    pub(super) floor_bytes: u64,
    quiet_until_ms: u64,
    window_start_ms: u64,
    /// Number of bytes written since `window_start_ms`.
    pub(super) window_bytes: u64,
}

impl WriteLoad {
    /// Creates the initial state. `segment_len` is the length of the WAL's first segment after startup.
    pub(super) fn new(config: &WalConfig, segment_len: u64) -> Self {
        Self { is_busy: config.busy_bytes == 0 || segment_len == config.segment_bytes, ..Self::default() }
    }

    pub(super) fn update(&mut self, config: &WalConfig, now_ms: u64, has_waiter: bool) {
        self.is_busy |=
            now_ms >= self.quiet_until_ms && (has_waiter || self.window_bytes >= config.busy_bytes);
        if now_ms >= self.window_start_ms + WINDOW_MS {
            (self.window_start_ms, self.window_bytes) = (now_ms, 0);
        }
    }

    pub(super) fn stay_quiet_until(&mut self, until_ms: u64) {
        (self.is_busy, self.quiet_until_ms) = (false, until_ms);
    }
}

impl ShardWal {
    /// Keeps the growth of a WAL with short segments from using the last `bytes` of free space, which deletions and the
    /// next start need. The WAL continues with short segments instead. Internal.
    #[doc(hidden)]
    pub fn set_free_space_floor(&mut self, bytes: u64) {
        self.write_load.floor_bytes = if self.config.busy_bytes > 0 { bytes } else { 0 };
    }

    /// Returns the length of the segment after the current one, if a frame needs it before its preparation has begun. The
    /// floor cannot deny such a segment, so it is short unless the WAL has already grown. It has space beside the frame,
    /// because recycling would never end if a checkpoint filled a segment.
    pub(super) fn unprepared_segment_len(&self, required_len: u64) -> u64 {
        let WalConfig { segment_bytes, first_segment_bytes, .. } = self.config;
        let has_grown = self.write_load.is_busy && self.open_write.segment_len >= segment_bytes;
        let len = match self.write_load.floor_bytes == 0 || has_grown {
            true => segment_bytes,
            false => (2 * required_len).clamp(first_segment_bytes, segment_bytes),
        };
        len.max(required_len)
    }

    /// Sets whether the disk is low on space. If so, the WAL recycles segments early. Unless `busy_bytes` is
    /// 0, it also adds only short segments as long as no write is waiting.
    pub fn set_disk_low(&mut self, is_low: bool) {
        self.write_load.is_disk_low = is_low;
    }

    /// Whether the WAL still uses short segments because its write rate is low.
    #[must_use]
    pub fn has_low_write_rate(&self) -> bool {
        !self.write_load.is_busy
    }

    /// Returns the number of bytes that Produce requests leave free in the prepared segments.
    pub(super) fn reserve_bytes(&self) -> u64 {
        let is_short = self.config.busy_bytes > 0 && self.open_write.segment_len < self.config.segment_bytes;
        let reserve_bytes_max = if is_short { self.config.first_segment_bytes / 4 } else { u64::MAX };
        self.config.reserve_bytes.min(reserve_bytes_max)
    }

    /// Returns the length of a segment that is prepared in advance, following a segment of `previous_len`.
    pub(super) fn next_segment_len(&self, previous_len: u64, is_new_slot: bool) -> u64 {
        let WalConfig { segment_bytes, first_segment_bytes, busy_bytes, .. } = self.config;
        let may_stay_short =
            !self.write_load.is_busy || (self.write_load.is_disk_low && !self.is_urgent.get());
        match (is_new_slot, busy_bytes) {
            (_, 0) | (false, _) => segment_bytes,
            _ if may_stay_short => first_segment_bytes,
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
