//! Planted bugs: deliberate faults with which the simulator in `tests/` proves that it detects such bugs.
//!
//! Production code checks for each bug with [`is_planted`], which is `false` at compile time in release
//! builds. In debug builds a thread can [`plant`] a bug for itself; only the simulator does so.

#[cfg(debug_assertions)]
use std::cell::Cell;

/// A bug that can be planted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A new term or vote is not written.
    HardStateDropped,
    /// New entries do not replace the old ones at their indexes.
    TruncationSkipped,
    /// A new leader starts with empty producer state.
    ProducersForgotten,
    /// A leader that has lost its quorum does not step down.
    QuorumUnchecked,
    /// A request waiting for an entry accepts any entry at that index.
    WaiterByIndex,
    /// Retention advances the log start on the leader only.
    TrimmedAlone,
    /// A WAL segment is reused even if it holds live data.
    RecycledEarly,
    /// A tombstone is removed when it expires, even if not every replica has it.
    TombstoneRemovedEarly,
    /// A transaction marker counts as written to a partition before it is committed there.
    MarkerNotAwaited,
    /// Transaction markers that Raft has not yet committed determine which transactional records count as
    /// committed.
    StableOffsetAhead,
    /// A transaction begins in a partition without verification by its coordinator.
    ZombieAdmitted,
    /// Offsets that were committed in an aborted transaction take effect.
    AbortedOffsetsCount,
    /// Records of open transactions are compacted.
    OpenCompacted,
    /// A WAL write counts as complete although one of its directly written batches never reached its file.
    PlacedUnchecked,
    /// A WAL write counts as durable before the files that received its direct writes are synced.
    PlacedNotSynced,
    /// Direct writes reuse the file blocks of batches whose Raft entries were replaced.
    PlacedTwice,
    /// Startup truncates the directly written batches beyond the checkpoint.
    PlacedCutOff,
    /// A segment is closed before write-behind has advanced past the batches that were written directly into
    /// the segment.
    PlacedLeftBehind,
    /// A node authorizes clients with its ACLs no matter how stale they are.
    RightsOutlived,
    /// The old ACLs stay in effect after a metadata image replaces the metadata log.
    RightsOutliveImage,
    /// A partition is assigned to a consumer group member before its previous owner has revoked it.
    AssignedWhileOwned,
    /// A heartbeat is answered before its records are committed.
    HeartbeatAnsweredEarly,
    /// A consumer group member is accepted with any member epoch.
    AnyMemberEpoch,
    /// When a classic consumer group changes its protocol, partitions that members are still revoking count
    /// as unowned.
    ClaimsForgotten,
    /// Records of a share group are delivered and acknowledged before their state is committed.
    ShareAnsweredEarly,
    /// Share group records that were in the acquired state during a leader change count as done.
    AcquiredCountAsDone,
    /// A replica whose log begins at a later log start offset loses the aborted transactions that began below
    /// that offset.
    AbortedForgotten,
    /// A replica that restarts while it catches up loses the transactions that it had applied.
    CatchUpStateLost,
    /// A partition evicts producers when it has many.
    ProducersEvicted,
    /// A large producer state is stored with only its transactions, although no snapshot file holds the rest
    /// of the state.
    ProducerStateCut,
    /// Transaction verification identifies a topic by name, while the transaction's markers use the topic id.
    VerifiedByName,
    /// A leader accepts records although its followers are low on disk space.
    DiskLowIgnored,
    /// A follower that is out of disk space deletes records only when it receives the entry that moves the
    /// log start.
    LogStartNotShared,
    /// A node keeps running although its data directory lacks entries that it has acknowledged.
    OutdatedDataIgnored,
    /// With write caching, a batch is acknowledged as soon as only a majority of the voters have cached it.
    EarlyByMajority,
    /// A follower's report that it has cached entries counts as an acknowledgement that it has synced them.
    CachedCountsAsMatched,
    /// A report of cached entries counts although it is from another term.
    CachedInOldTerm,
    /// Batches are acknowledged from the write cache although not every voter has synced the latest
    /// membership change.
    EarlyAfterChange,
    /// A batch counts as cached before it is copied into the write cache.
    AcknowledgedBeforeCached,
    /// A batch counts as cached although an earlier entry of its log is neither cached nor durable.
    CachedBehindGap,
    /// A cached batch is overwritten before its WAL write is durable.
    CacheOverwritten,
    /// Startup overwrites existing Raft log entries with cached batches.
    StaleCacheReplayed,
    /// A transactional batch is acknowledged before it is committed.
    TransactionAcknowledgedEarly,
    /// The latest offset excludes batches that were acknowledged from the write cache.
    LatestBehindAcknowledged,
    /// Batches continue to be acknowledged from the write cache although the commit index does not advance.
    CacheWindowUnbounded,
    /// No zeros follow the last batch in a file from the segment pool.
    StaleBytesExposed,
    /// In a file from the segment pool, a batch header is written before the zeros that follow the batch are
    /// durable.
    EndMarkNotSynced,
    /// A file from the segment pool is overwritten while a reader has it mapped.
    PooledWhileRead,
    /// Batches that were read ahead are used although their segment has been replaced.
    AheadOfOldSegment,
    /// An object's entry is proposed although its upload has failed.
    ProposedBeforePut,
    /// The local start moves beyond the tiered end.
    LocalStartAhead,
    /// An object is added to the list although it does not continue the list.
    AnyObjectCounts,
    /// An object is deleted as soon as its first record is below the log start.
    ExpiredByFirstOffset,
    /// Disabling tiered storage also makes the later objects of the same term garbage.
    ClearTakesWholeTerm,
    /// A leader that loses its leadership deletes the objects whose entries it has proposed.
    DeletesProposed,
    /// Objects are deleted without a start marker that records why they are missing.
    NoStartMarker,
    /// The object list is not stored with the Raft group's state.
    ListNotInState,
    /// After a restart or a Raft snapshot, the log start offset is the start of the local segments.
    LocalStartIsLogStart,
    /// Entries that the stored object list already includes are applied to it again.
    ListEntryAppliedTwice,
    /// Records of open transactions are uploaded.
    UploadsUnstable,
    /// An object's footer lists only the aborted transactions whose marker is in that object.
    AbortsByMarkerOnly,
    /// A lookup by timestamp ignores the records in the object store.
    TimeSearchLocalOnly,
    /// A fetch that cannot read an object gets OFFSET_OUT_OF_RANGE.
    MissingIsOutOfRange,
    /// Reads from the object store ignore the cache's memory limit.
    RemoteCacheUnbounded,
    /// A block from the object store is used although its checksum does not match.
    BlockUnchecked,
    /// A replica deletes segments without having seen their objects in the store.
    DroppedUnseen,
    /// A node uploads although it has not found its cluster's identity object in the store.
    UploadsToAnyStore,
    /// The tombstone of a deleted topic is dropped although its objects could not be deleted.
    TombstoneDropped,
    /// A restore takes the newest object although an object before it has not arrived.
    RestoreTrustsNewest,
    /// An object that is newer than the list counts as an orphan.
    OrphanAboveList,
    /// The objects of a run whose footer cannot be read count as orphans.
    UnreadableIsOrphan,
    /// Compaction removes a tombstone before it is in the partition's backup.
    TombstoneNotBackedUp,
    /// The previous backup of a compacted partition is deleted before the new one has caught up.
    BackupSweptEarly,
    /// A mirror leaves a gap of its source open.
    GapNotFilled,
    /// A mirror copies the records of an aborted transaction.
    AbortedBatchMirrored,
    /// A mirrored batch keeps the source's producer id.
    SourceProducerKept,
    /// A mirrored batch is appended although the topic has been promoted.
    MirroredAfterPromotion,
    /// A client's batch is appended although the topic is still a mirror.
    MirrorOpenToClients,
    /// A copied group offset keeps the source's leader epoch.
    SourceEpochKept,
    /// A group offset is copied although the group has run here.
    MirrorRewindsGroup,
    /// A record is written to the dead-letter topic before its state is committed.
    DeadLetterEarly,
    /// A record is archived although its write to the dead-letter topic has failed temporarily.
    DeadLetterNotRepeated,
    /// A replica whose files cannot be opened is deleted, whatever the error and whether or not a leader exists.
    UnopenedReplicaDeleted,
    /// A shard's missing or outdated WAL is used as it is.
    MissingWalIsEmpty,
    /// A cluster deletes objects without checking that it still owns them.
    DeletesWithoutOwnership,
    /// A restore does not exclude the objects of a history that was abandoned.
    AbandonedHistoryRestored,
    /// A replica that loses its leadership does not mark its consumers.
    LeaderChangeNotMarked,
    /// An acknowledgement before the commit does not mark the partition's consumers.
    EarlyAckNotMarked,
    /// A node keeps its leaderships although its disk hangs or it is cut off from another node.
    ImpairedLeaderStays,
    /// A quiescent replica relies on its outgoing connection alone.
    IncomingLossIgnored,
    /// Corruption that a read finds is not reported for repair.
    CorruptionNotReported,
    /// A running replica that has lost its directory is not replaced.
    LostFilesIgnored,
    /// A reassignment removes replicas without verifying one that stays.
    KeptCopyUnverified,
    /// The schema registry's batch is appended although the log has grown since it was planned.
    AppendConditionIgnored,
    /// The highest schema id is known only from the schemas that still exist.
    HighestSchemaIdForgotten,
    /// Schema ids continue without a gap after a restore or a failover.
    LostSchemaIdsReused,
    /// A batch that has waited for the schema ids of another one is appended without a check of its own.
    WaitingBatchUnchecked,
    /// The controller starts a move of the balancer although the partition's replicas have changed since it was planned.
    BalancerOverridesReassignment,
    /// The controller starts a move of the balancer after that has been turned off.
    BalancerMovesWhileOff,
    /// A new balancer ignores the moves that its predecessor has started.
    BalancerForgetsMoves,
}

/// More bugs that can be planted. Internal: [`Bug`] is released, and so keeps its variants.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum InternalBug {
    /// A new data directory gets the peer ids that its node had before it was unregistered.
    PeerIdInherited,
    /// A cancelled addition counts as a new copy, so the replica that stays is not verified.
    CancelledCopyCounts,
    /// An empty data directory replaces the registered one although partitions still need that one.
    EarlyTakeover,
    /// Replicas do not compare their log starts.
    LogStartsNotCompared,
    /// A node that was paused accepts records before it knows whether its partitions were recovered elsewhere.
    PauseIgnored,
    /// The surviving copies that a recovery has not chosen are replaced before the chosen one has been copied.
    SurvivorsReplacedAtOnce,
    /// A leader that was replaced without noticing reports a reassignment as complete.
    CompletionUnconfirmed,
    /// A leader adds a replica under its old peer id, although a request that drops that id may still reach the controller.
    DroppedReplicaAdded,
    /// A node that returns while its recovery is being committed still gets the votes and acknowledgements of the survivors.
    ReturnedNodeAccepted,
    /// Retention and compaction follow settings that were changed while the node could not hear of it.
    OutdatedSettingsApplied,
    /// Raft's timers run at full speed while heartbeats wait behind records.
    CongestionIgnored,
    /// A move promotes each new replica alone, so that one rack can have half of the votes.
    PromotedAlone,
    /// Recovery does not complete the segments from the shared WAL.
    SharedWalIgnored,
    /// The shared WAL overwrites copies that their shards' segments still lack.
    SharedWalOverwritten,
    /// Consumers at the end of a partition are handed its new batches even if these belong to a transaction.
    TransactionalBatchesHandedOver,
    /// A growing WAL takes the last free space of its disk.
    WalFloorIgnored,
    /// A dead node stays a voter of the metadata quorum.
    DeadVotersKept,
    /// A reassignment that makes no progress becomes no health condition.
    StalledMovesUnreported,
}

#[cfg(debug_assertions)]
thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
    static PLANTED_INTERNAL: Cell<Option<InternalBug>> = const { Cell::new(None) };
}

impl InternalBug {
    /// Like [`plant`].
    pub fn plant(bug: Option<Self>) {
        #[cfg(debug_assertions)]
        PLANTED_INTERNAL.set(bug);
        #[cfg(not(debug_assertions))]
        assert!(bug.is_none(), "bugs are planted in debug builds only");
    }

    /// Like [`is_planted`].
    #[must_use]
    #[inline]
    pub fn is_planted(self) -> bool {
        #[cfg(debug_assertions)]
        return PLANTED_INTERNAL.get() == Some(self);
        #[cfg(not(debug_assertions))]
        false
    }
}

/// Plants a bug for all subsequent work on this thread. `None` removes it.
#[cfg(debug_assertions)]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Returns whether this bug is planted on the current thread.
#[cfg(debug_assertions)]
#[must_use]
pub fn is_planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Does nothing: bugs can be planted only in debug builds.
///
/// # Panics
/// If `bug` is not `None`.
#[cfg(not(debug_assertions))]
pub fn plant(bug: Option<Bug>) {
    assert!(bug.is_none(), "bugs are planted in debug builds only");
}

/// Always returns `false` in release builds.
#[cfg(not(debug_assertions))]
#[must_use]
#[inline(always)]
pub const fn is_planted(_bug: Bug) -> bool {
    false
}
