//! Counts the disk space that the shards of a node have promised to records, but may not have used yet. Each shard owns its
//! [`Claims`], and all of them share one [`Ledger`].
//!
//! Shards measure the free space at different times, so the ledger has two totals that only grow. A shard subtracts from its
//! measurement everything that has been claimed, except what was settled before that measurement began.
//!
//! Invariant: a shard settles only bytes that are on the disk or will never be written. A claim can therefore count twice
//! for a while, but it always counts.

use std::sync::atomic::{AtomicU64, Ordering};

/// Time for which space stays held after the last attempt of the batch that needs it.
const HOLD_MS: u64 = 1_000;

/// The totals of a node since its start, in bytes.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    claimed: AtomicU64,
    settled: AtomicU64,
}

/// One shard's part of the [`Ledger`].
#[derive(Debug, Default)]
pub(super) struct Claims {
    unsettled_bytes: u64,
    /// The part of them that is held for a batch whose WAL segment is being prepared.
    held_bytes: u64,
    held_until_ms: u64,
    /// The ledger's settled total at the start of the last finished measurement, and of the running one.
    settled_when_measured: u64,
    settled_when_begun: u64,
}

impl Claims {
    /// Claims space for records that the shard has accepted. They use up the held space first.
    pub(super) fn add(&mut self, ledger: &Ledger, bytes: u64) {
        let covered_bytes = bytes.min(self.held_bytes / 2);
        self.held_bytes -= 2 * covered_bytes;
        self.claim(ledger, bytes - covered_bytes);
    }

    fn claim(&mut self, ledger: &Ledger, bytes: u64) {
        ledger.claimed.fetch_add(bytes, Ordering::SeqCst);
        self.unsettled_bytes += bytes;
    }

    /// Returns the bytes that the last measurement may not include, for all shards.
    pub(super) fn pending_bytes(&self, ledger: &Ledger) -> u64 {
        ledger.claimed.load(Ordering::SeqCst) - self.settled_when_measured
    }

    /// Holds space for the two copies of a batch, in the WAL and in its file, if all pending bytes then fit into `limit_bytes`.
    /// Another attempt for the same batch needs no more space.
    pub(super) fn try_hold(
        &mut self,
        ledger: &Ledger,
        batch_bytes: u64,
        limit_bytes: u64,
        now_ms: u64,
    ) -> bool {
        let added_bytes = (2 * batch_bytes).saturating_sub(self.held_bytes);
        let add = |claimed: u64| {
            (claimed + added_bytes - self.settled_when_measured <= limit_bytes)
                .then_some(claimed + added_bytes)
        };
        if added_bytes > 0 && ledger.claimed.try_update(Ordering::SeqCst, Ordering::SeqCst, add).is_err() {
            return false;
        }
        self.unsettled_bytes += added_bytes;
        self.held_bytes += added_bytes;
        // Smaller batches do not keep a larger one's space held.
        if 2 * batch_bytes == self.held_bytes {
            self.held_until_ms = now_ms + HOLD_MS;
        }
        true
    }

    /// Whether other shards still count bytes of this one, which only a measurement settles.
    pub(super) fn has_unsettled(&self) -> bool {
        self.unsettled_bytes > 0
    }

    /// Settles all claims except the held space and `unwritten_bytes`. Call this right before the free space is measured.
    pub(super) fn begin_measurement(&mut self, ledger: &Ledger, unwritten_bytes: u64, now_ms: u64) {
        if now_ms >= self.held_until_ms {
            self.held_bytes = 0;
        }
        let remaining_bytes = unwritten_bytes + self.held_bytes;
        self.claim(ledger, remaining_bytes.saturating_sub(self.unsettled_bytes));
        let settled_bytes = std::mem::replace(&mut self.unsettled_bytes, remaining_bytes) - remaining_bytes;
        self.settled_when_begun = ledger.settled.fetch_add(settled_bytes, Ordering::SeqCst) + settled_bytes;
    }

    pub(super) fn finish_measurement(&mut self) {
        self.settled_when_measured = self.settled_when_begun;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measure(claims: &mut Claims, ledger: &Ledger, unwritten_bytes: u64, now_ms: u64) {
        claims.begin_measurement(ledger, unwritten_bytes, now_ms);
        claims.finish_measurement();
    }

    #[test]
    fn shards_together_hold_no_more_than_the_limit() {
        let (ledger, mut shards) = (Ledger::default(), [(); 16].map(|()| Claims::default()));
        for _attempt in 0..3 {
            let held = shards.iter_mut().map(|claims| claims.try_hold(&ledger, 8, 50, 0));
            assert_eq!(held.filter(|is_held| *is_held).count(), 3);
            assert_eq!(shards[15].pending_bytes(&ledger), 48);
        }
    }

    #[test]
    fn written_bytes_count_until_a_later_measurement_includes_them() {
        let (ledger, mut writer, mut other) = (Ledger::default(), Claims::default(), Claims::default());
        writer.add(&ledger, 30);
        other.begin_measurement(&ledger, 0, 0);
        measure(&mut writer, &ledger, 10, 1);
        other.finish_measurement();
        assert_eq!((writer.pending_bytes(&ledger), other.pending_bytes(&ledger)), (10, 30));
        measure(&mut other, &ledger, 0, 2);
        assert_eq!(other.pending_bytes(&ledger), 10);
        assert!(writer.has_unsettled() && !other.has_unsettled());
    }

    #[test]
    fn held_space_is_used_only_once() {
        let (ledger, mut claims) = (Ledger::default(), Claims::default());
        assert!(claims.try_hold(&ledger, 8, 20, 0));
        claims.add(&ledger, 8);
        assert_eq!(claims.pending_bytes(&ledger), 16);
        assert!(!claims.try_hold(&ledger, 8, 20, 1));
        // Two batches that have waited together.
        assert!(claims.try_hold(&ledger, 16, 50, 2));
        claims.add(&ledger, 8);
        claims.add(&ledger, 8);
        assert_eq!(claims.pending_bytes(&ledger), 48);
        assert!(!claims.try_hold(&ledger, 8, 50, 3));
    }

    #[test]
    fn held_space_is_released_if_its_batch_does_not_come_again() {
        let (ledger, mut claims) = (Ledger::default(), Claims::default());
        assert!(claims.try_hold(&ledger, 8, 20, 0));
        measure(&mut claims, &ledger, 0, HOLD_MS - 1);
        assert_eq!(claims.pending_bytes(&ledger), 16);
        assert!(claims.try_hold(&ledger, 1, 20, HOLD_MS - 1));
        measure(&mut claims, &ledger, 0, HOLD_MS);
        assert_eq!((claims.pending_bytes(&ledger), claims.has_unsettled()), (0, false));
    }
}
