//! Frees the *oversized* segments that single large entries have needed. Pure.
//!
//! Only later writes would end, release and remove such a segment. On a disk that it has filled, those writes never come.
//!
//! Invariant: a segment is ended only when its successor is prepared, so no frame has to wait because of it.

use super::ShardWal;

/// Time after the last large entry before its segment is given up. A leader sends a denied entry again within this time.
const UNUSED_MS: u64 = 5_000;

/// Time for which shrinking pauses after it has only moved a large frame, such as a metadata image, to another such segment.
const FUTILE_PAUSE_MS: u64 = 60_000;

/// The state of the shrinking.
#[derive(Debug, Default)]
pub(super) struct Shrinking {
    pub(super) is_active: bool,
    /// When an oversized segment was last asked for.
    needed_at_ms: u64,
}

impl ShardWal {
    /// Whether any segment is longer than a regular one. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn has_oversized_segment(&self) -> bool {
        self.segments.all().any(|segment| segment.len > self.config.segment_bytes)
    }

    /// Takes the next step towards removing the oversized segments. Call this every second. `may_recycle` must be false while
    /// large entries are uncommitted, because recycling would copy them into another such segment. Internal.
    #[doc(hidden)]
    pub fn shrink(&mut self, may_recycle: bool) {
        self.shrinking.is_active = may_recycle
            && self.write_load.floor_bytes > 0
            && self.write_load.now_ms >= self.shrinking.needed_at_ms + UNUSED_MS
            && !self.is_release_suspended()
            && self.has_oversized_segment();
        if self.must_leave_segment() && self.has_prepared_successor() {
            self.end_segment(0);
            // The close frame of the next idle tick makes the successor current.
            self.ends_with_close_frame = false;
        }
    }

    pub(super) fn has_prepared_successor(&self) -> bool {
        self.segments.prepared_count_after(self.open_write.sequence).is_some_and(|count| count > 0)
    }

    /// Whether the open segment is oversized, or comes before one that is.
    pub(super) fn must_leave_segment(&self) -> bool {
        self.shrinking.is_active
            && self.segments.all().any(|segment| {
                segment.sequence >= self.open_write.sequence && segment.len > self.config.segment_bytes
            })
    }

    /// Records that the open segment ends before a frame that needs `len` bytes.
    pub(super) fn record_segment_end(&mut self, len: u64) {
        let is_futile = self.shrinking.is_active && len > self.config.segment_bytes;
        self.record_needed_len(len);
        self.shrinking.needed_at_ms += if is_futile { FUTILE_PAUSE_MS } else { 0 };
    }

    /// Records that a frame needs a segment of `len` bytes.
    pub(super) fn record_needed_len(&mut self, len: u64) {
        if len > self.config.segment_bytes {
            self.shrinking = Shrinking { is_active: false, needed_at_ms: self.write_load.now_ms };
        }
    }
}
