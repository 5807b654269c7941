//! Bugs planted on purpose: with them the simulator of `tests/` proves that it finds such bugs.
//!
//! The correct code asks for each bug with [`is_planted`], which is `false` at compile time in release
//! builds. In debug builds a thread may [`plant`] one for itself; only the simulator does.

#[cfg(debug_assertions)]
use std::cell::Cell;

/// A bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A new term or vote is not written.
    HardStateDropped,
    /// New entries do not replace the old ones at their indexes.
    TruncationSkipped,
    /// A new leader knows no producers.
    ProducersForgotten,
    /// A leader without its quorum goes on leading.
    QuorumUnchecked,
    /// A waiter for an entry accepts any entry at its index.
    WaiterByIndex,
    /// Retention moves the log start of the leader alone.
    TrimmedAlone,
    /// A WAL segment is used again whatever it holds.
    RecycledEarly,
    /// A tombstone goes when its time is up, whether or not every replica has it.
    TombstoneRemovedEarly,
    /// A transaction's end counts as written in a partition before it is committed there.
    MarkerNotAwaited,
    /// Committed records are told apart by markers that are not committed.
    StableOffsetAhead,
    /// A transaction begins in a partition without the word of its coordinator.
    ZombieAdmitted,
    /// Offsets that were committed in an aborted transaction count.
    AbortedOffsetsCount,
    /// Records of open transactions are compacted.
    OpenCompacted,
    /// A turn is taken for whole though a batch that it placed never arrived in its file.
    PlacedUnchecked,
    /// A turn is durable before the files that it placed batches into are.
    PlacedNotSynced,
    /// Batches are placed into the blocks of others that were replaced.
    PlacedTwice,
    /// A start cuts off the batches that are placed beyond the checkpoint.
    PlacedCutOff,
    /// A segment is closed before the batches that are placed into it.
    PlacedLeftBehind,
    /// A node serves by the rights that it knows, however long ago it heard of changes.
    RightsOutlived,
    /// An image takes the place of the metadata log, and the rights from before it go on.
    RightsOutliveImage,
    /// A partition goes to a member of a group while another one has still to give it up.
    AssignedWhileOwned,
    /// A heartbeat is answered before its records are committed.
    HeartbeatAnsweredEarly,
    /// A member of a group is believed whatever epoch it names.
    AnyMemberEpoch,
    /// When a classic group changes its protocol, what its members are still giving up is taken to be free.
    ClaimsForgotten,
    /// Records of a share group are delivered and acknowledged before their state is committed.
    ShareAnsweredEarly,
    /// Records that were acquired when their leader changed count as done.
    AcquiredCountAsDone,
    /// A replica that starts from an advanced log start loses the aborted transactions that began below it.
    AbortedForgotten,
    /// A replica that restarts while it catches up loses the transactions that it had applied.
    CatchUpStateLost,
    /// A partition evicts producers when it has many.
    ProducersEvicted,
    /// A large producer state is cut down to its transactions although no snapshot file has the rest.
    ProducerStateCut,
    /// A transaction is verified by topic name, while its markers go by topic id.
    VerifiedByName,
    /// A leader accepts records although its followers are low on disk space.
    DiskLowIgnored,
    /// A follower that is out of disk space deletes records only when the entry that says so reaches it.
    LogStartNotShared,
    /// A node goes on although its data directory lacks entries that it has acknowledged.
    OutdatedDataIgnored,
    /// A batch is acknowledged when a majority of the voters have cached it.
    EarlyByMajority,
    /// A follower's report of cached entries counts as its synced acknowledgement.
    CachedCountsAsMatched,
    /// A report of cached entries counts although it is of another term.
    CachedInOldTerm,
    /// Batches are acknowledged early before every voter has synced a membership change.
    EarlyAfterChange,
    /// A batch counts as cached before it is copied.
    AcknowledgedBeforeCached,
    /// A batch counts as cached although an earlier entry of its log is neither cached nor durable.
    CachedBehindGap,
    /// A cached batch is overwritten before its WAL write is durable.
    CacheOverwritten,
    /// A start writes cached batches over the entries that the log has.
    StaleCacheReplayed,
    /// A transactional batch is acknowledged before it is committed.
    TransactionAcknowledgedEarly,
    /// The latest offset leaves out batches that were acknowledged early.
    LatestBehindAcknowledged,
    /// Early acknowledgements go on while nothing is committed.
    CacheWindowUnbounded,
    /// No zeros follow the last batch in a file from the segment pool.
    StaleBytesExposed,
    /// A header is written into a file from the segment pool before the zeros behind its batch are durable.
    EndMarkNotSynced,
    /// A file from the segment pool is overwritten while a reader has it mapped.
    PooledWhileRead,
    /// Batches that were read ahead are used although their segment has been replaced.
    AheadOfOldSegment,
}

#[cfg(debug_assertions)]
thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Plants a bug in everything that this thread does from now on, or none.
#[cfg(debug_assertions)]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Whether this bug is planted here.
#[cfg(debug_assertions)]
#[must_use]
pub fn is_planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Bugs are planted in debug builds only.
///
/// # Panics
/// When one is to be planted all the same.
#[cfg(not(debug_assertions))]
pub fn plant(bug: Option<Bug>) {
    assert!(bug.is_none(), "bugs are planted in debug builds only");
}

/// Whether this bug is planted here: never.
#[cfg(not(debug_assertions))]
#[must_use]
#[inline(always)]
pub const fn is_planted(_bug: Bug) -> bool {
    false
}
