//! Hands a partition's newest batches to the consumers at its end, together with the news of the change. Their fetches then
//! need not visit this shard, which would cost a wake-up for each consumer. Runs on the shard that owns the partition.
//!
//! Invariant: batches are handed over only if a read by any consumer at the previous end would return exactly them, whatever its
//! isolation level. Every other change is an ordinary mark (`watch.rs`).

use std::sync::atomic::Ordering;

use chronik_raft::leadership::Leadership;
use chronik_wal::batch::peek;
use chronik_wal::planted::InternalBug;
use chronik_wal::tail::TailRead;
use chronik_wal::types::RaftGroupId;

use crate::context::ShardContext;
use crate::partition::watchers::Appended;

/// Beside more bytes, the cost of a wake-up is small.
const APPENDED_BYTES_MAX: usize = 64 << 10;

/// Limit of a shard's batches in marks. A consumer that has stopped fetching keeps them in memory.
const MARKED_BYTES_MAX: usize = 4 << 20;

/// Returns the batches since the partition's watchers were last told of a change, if that is all that they need to know.
pub(super) fn appended(context: &ShardContext, group: RaftGroupId) -> Option<Appended> {
    let partition = context.partitions.get(&group).filter(|partition| partition.watchers.wants_batches())?;
    let Leadership::Leader { term } = context.driver.leadership(group)? else { return None };
    let (from, end) = (partition.watchers.known_end(), partition.high_watermark);
    let ignores_transactions = InternalBug::TransactionalBatchesHandedOver.is_planted();
    let marked_bytes = &context.memory.marked_bytes;
    let is_plain = context.is_serving()
        && marked_bytes.load(Ordering::Relaxed) < MARKED_BYTES_MAX
        && !context.config.rack_aware_replica_selector
        && !context.may_lack_records(group)
        && !context.driver.has_unreported_leadership(group)
        && !partition.has_uncommitted_acks()
        && !partition.is_being_restored()
        && from >= partition.log_start
        && (partition.last_stable_offset() == end || ignores_transactions);
    let TailRead::Batches(batches, _) =
        context.driver.tail(group).filter(|_| is_plain)?.read(from, end, APPENDED_BYTES_MAX, false)
    else {
        return None;
    };
    let next = batches.iter().try_fold(from, |next, batch| {
        let info = peek(batch).ok()?;
        let is_visible = !info.is_without_records() && (!info.is_transactional() || ignores_transactions);
        (info.base_offset == next && is_visible).then(|| info.next_offset())
    })?;
    (next == end)
        .then(|| partition.watchers.appended(term, end, partition.log_start, batches, marked_bytes.clone()))
}
