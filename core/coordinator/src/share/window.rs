//! A share group's in-flight records in one partition, from the first unfinished record to the last one ever
//! delivered. Pure; owned by the shard that leads the partition.
//!
//! ```text
//! Available ──acquire: count + 1──▶ Acquired ──accept──▶ Acknowledged
//!     ▲                              │   └──reject, gap──▶ Archived
//!     └─release, lock or session ends┘ (Archived instead, at the delivery limit)
//! ```
//! With a dead-letter topic, rejected records and those at the limit are Archiving until they are written there.
//! The window is a list of runs, which are ranges of offsets in the same state. Acquired records are
//! persisted as available, but with their delivery count already incremented. As a result, no record exceeds
//! the delivery limit even if the leader changes.
//!
//! Invariant: the runs are contiguous from the start offset, and the first run is unfinished.

use chronik_net_codec::modern::{Acknowledgement, Acquired};
use chronik_net_codec::{ApiError, ErrorCode};
use chronik_wal_format::planted::{Bug, is_planted};

use super::dead_letters::DeadLetterRange;
use super::{ShareState, StoredRun};
use crate::Name;
use crate::group::modern::ShareSettings;

/// Number of records by which a fetch may exceed the record lock limit in order to acquire a whole batch.
const LOCK_LIMIT_OVERSHOOT_MAX: i64 = 10_000;

/// Kafka's acknowledgement types. 0 (gap) archives the record.
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
/// The acknowledgement type that restarts a record's lock.
pub const RENEW: i8 = 4;

/// The holder of acquired records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The member id, combined with the user that the member authenticated as.
    pub member: Name,
    /// The member's share session. Later sessions have higher numbers.
    pub session: u64,
}

#[derive(Clone, Debug, PartialEq)]
enum State {
    Available,
    Acquired { holder: Holder, until_ms: u64 },
    Acknowledged,
    Archiving { is_rejected: bool },
    Archived,
}

/// The offsets `first..end`, all with the same state and delivery count.
#[derive(Clone, Debug, PartialEq)]
struct Run {
    first: i64,
    end: i64,
    state: State,
    delivery_count: i16,
}

/// The parameters and result of one fetch's acquisition in a partition.
#[derive(Debug)]
pub struct Acquisition<'a> {
    /// The member that acquires the records.
    pub holder: &'a Holder,
    /// Time at which the locks expire.
    pub until_ms: u64,
    /// Number of records still wanted.
    pub left: i64,
    /// Whether `left` is a strict limit. Otherwise the fetch acquires up to the end of a batch.
    pub is_exact: bool,
    /// Target number of records per range in the response. A range that has reached this size ends at the
    /// next batch boundary.
    pub range_records: i64,
    /// The ranges acquired so far.
    pub acquired: Vec<Acquired>,
}

/// The in-flight records of a share-partition. See the module documentation.
#[derive(Debug)]
pub struct Window {
    /// The share group's settings.
    pub settings: ShareSettings,
    start: i64,
    runs: Vec<Run>,
    version: u64,
    /// Number of records archived because they reached the delivery limit. The owner reads and resets it.
    pub exhausted_count: u64,
}

impl Run {
    fn is_done(&self) -> bool {
        matches!(self.state, State::Acknowledged | State::Archived)
    }

    fn is_archiving(&self) -> bool {
        matches!(self.state, State::Archiving { .. })
    }
}

impl Window {
    /// Creates a window from stored runs. Offsets that they do not cover are available.
    #[must_use]
    pub fn new(settings: ShareSettings, start: i64, stored: &[StoredRun]) -> Self {
        let mut window = Self { settings, start, runs: Vec::new(), version: 1, exhausted_count: 0 };
        for run in stored {
            let state = match run.state {
                2 => State::Acknowledged,
                // The cause is not stored, as in Kafka.
                3 => State::Archiving { is_rejected: run.delivery_count < settings.deliveries_max },
                4 => State::Archived,
                _ => State::Available,
            };
            window.update_range(run.first_offset, run.last_offset.saturating_add(1), |new| {
                (new.state, new.delivery_count) = (state.clone(), run.delivery_count)
            });
        }
        window.normalize();
        window
    }

    /// Returns a counter that increases whenever the window needs to be persisted.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Marks the window as needing to be persisted, even though nothing has changed.
    pub fn mark_dirty(&mut self) {
        self.version += 1;
    }

    /// Returns the state to persist as the successor of `previous_state`.
    #[must_use]
    pub fn to_share_state(&self, previous_state: &ShareState, written_ms: i64) -> ShareState {
        let mut runs: Vec<StoredRun> = Vec::new();
        for run in &self.runs {
            let state = match run.state {
                State::Acquired { .. } if is_planted(Bug::AcquiredCountAsDone) => 2,
                State::Available | State::Acquired { .. } => 0,
                State::Acknowledged => 2,
                State::Archiving { .. } => 3,
                State::Archived => 4,
            };
            match runs
                .last_mut()
                .filter(|last| (last.state, last.delivery_count) == (state, run.delivery_count))
            {
                Some(last) => last.last_offset = run.end - 1,
                None => runs.push(StoredRun {
                    first_offset: run.first,
                    last_offset: run.end - 1,
                    state,
                    delivery_count: run.delivery_count,
                }),
            }
        }
        let done: i64 = self.runs.iter().filter(|run| run.is_done()).map(|run| run.end - run.first).sum();
        let (snapshot_epoch, done_count) =
            (previous_state.snapshot_epoch.wrapping_add(1), Some(i32::try_from(done).unwrap_or(i32::MAX)));
        ShareState {
            snapshot_epoch,
            start_offset: self.start,
            written_ms,
            runs,
            done_count,
            ..*previous_state
        }
    }

    /// Returns the first offset that could be acquired, or `None` if the record lock limit prevents it.
    #[must_use]
    pub fn next_offset(&self) -> Option<i64> {
        self.next_available_run(self.start).map(|run| run.first)
    }

    fn next_available_run(&self, offset: i64) -> Option<Run> {
        let later_runs = &self.runs[self.runs.partition_point(|run| run.end <= offset)..];
        let new = Run { first: self.end(), end: i64::MAX, state: State::Available, delivery_count: 0 };
        let has_capacity = self.end() - self.start < self.settings.locks_max;
        let run = later_runs
            .iter()
            .find(|run| run.state == State::Available)
            .cloned()
            .or(has_capacity.then_some(new))?;
        Some(Run { first: run.first.max(offset), ..run })
    }

    /// Acquires the available records of one batch of the partition log. Returns whether any were acquired.
    pub fn acquire(&mut self, first: i64, end: i64, acquisition: &mut Acquisition<'_>) -> bool {
        let (previous_version, mut from) = (self.version, first);
        while acquisition.left > 0
            && let Some(run) = self.next_available_run(from).filter(|run| run.first < end)
        {
            let length = self.acquirable_count(&run, run.end.min(end) - run.first, acquisition);
            if length <= 0 {
                break;
            }
            let (state, delivery_count) = (
                State::Acquired { holder: acquisition.holder.clone(), until_ms: acquisition.until_ms },
                run.delivery_count + 1,
            );
            from = run.first + length;
            self.update_range(run.first, from, |run| {
                (run.state, run.delivery_count) = (state.clone(), delivery_count)
            });
            (acquisition.left, self.version) = (acquisition.left - length, self.version + 1);
            let is_contiguous = |last: &&mut Acquired| {
                (last.last_offset + 1, last.delivery_count) == (run.first, delivery_count)
                    && run.first - last.first_offset < acquisition.range_records
            };
            match acquisition.acquired.last_mut().filter(is_contiguous) {
                Some(last) => last.last_offset = from - 1,
                None => acquisition.acquired.push(Acquired {
                    first_offset: run.first,
                    last_offset: from - 1,
                    delivery_count,
                }),
            }
        }
        self.normalize();
        self.version != previous_version
    }

    /// Returns how many of the first `length` records of a run a fetch may acquire.
    fn acquirable_count(&self, run: &Run, length: i64, acquisition: &mut Acquisition<'_>) -> i64 {
        let limit = self.settings.deliveries_max;
        if run.delivery_count < ((limit + 1) / 2).max(2) {
            let is_new = run.first >= self.end();
            let capacity = if is_new { self.settings.locks_max - (run.first - self.start) } else { length };
            return length.min(if acquisition.is_exact {
                capacity.min(acquisition.left)
            } else {
                capacity + LOCK_LIMIT_OVERSHOOT_MAX
            });
        }
        // One of these records may be causing members to fail. Deliver them separately from other records.
        // Deliver fewer at a time on each attempt, and one at a time on the last attempt, so that the
        // neighbouring records are not archived together with the bad one.
        let wanted = std::mem::take(&mut acquisition.left);
        match acquisition.acquired.is_empty() {
            false => 0,
            true if run.delivery_count + 1 >= limit => 1,
            true => (length / 2).clamp(1, wanted),
        }
    }

    /// Archives an offset range that has nothing to deliver, because it contains only transaction markers or
    /// deleted, compacted or aborted records.
    pub fn skip(&mut self, first: i64, end: i64) {
        if self.next_available_run(first).is_some_and(|run| run.first < end) {
            self.update_range(first, end, |run| {
                if run.state == State::Available {
                    run.state = State::Archived
                }
            });
            self.version += 1;
            self.normalize();
        }
    }

    /// Advances the window to a new log start offset. Members that hold records below it may still
    /// acknowledge them. Records that wait for the dead-letter topic stay.
    pub fn advance_log_start(&mut self, log_start: i64) {
        let mut runs_below = self.runs.iter().take_while(|run| run.first < log_start);
        if log_start > self.end() || runs_below.any(|run| !run.is_done() && !run.is_archiving()) {
            self.update_range(self.start, log_start, |run| {
                if !run.is_archiving() {
                    run.state = State::Archived
                }
            });
            self.version += 1;
            self.normalize();
        }
    }

    /// Returns the records that wait for the dead-letter topic.
    pub fn dead_letter_ranges(&self) -> impl Iterator<Item = DeadLetterRange> {
        self.runs.iter().filter_map(|&Run { first, end, delivery_count: count, ref state }| match *state {
            State::Archiving { is_rejected } => Some(DeadLetterRange { first, end, count, is_rejected }),
            _ => None,
        })
    }

    /// Finishes the records in `first..end`, which were waiting for the dead-letter topic.
    pub fn archive(&mut self, first: i64, end: i64) {
        self.update_range(first, end, |run| run.state = State::Archived);
        self.version += 1;
        self.normalize();
    }

    /// Applies a member's acknowledgements, either all or none. The batches must be ordered and well-formed.
    ///
    /// # Errors
    /// If one of the records is not acquired by the member.
    pub fn acknowledge(
        &mut self,
        member: &str,
        batches: &[Acknowledgement],
        now_ms: u64,
    ) -> Result<(), ApiError> {
        batches.iter().try_for_each(|batch| self.validate_acknowledgement(member, batch))?;
        let renewed_ms = now_ms + self.settings.lock_ms;
        for batch in batches {
            let mut first = batch.first_offset;
            for same_type in batch.types.chunk_by(PartialEq::eq) {
                let end = if batch.types.len() == 1 {
                    batch.last_offset + 1
                } else {
                    first + same_type.len() as i64
                };
                self.update_range(first, end, |run| match (same_type[0], &mut run.state) {
                    (RENEW, State::Acquired { until_ms, .. }) => *until_ms = renewed_ms,
                    (ACCEPT, state) => *state = State::Acknowledged,
                    (RELEASE, state) => *state = State::Available,
                    (REJECT, state) => *state = State::Archiving { is_rejected: true },
                    (_, state) => *state = State::Archived,
                });
                self.version += u64::from(same_type[0] != RENEW);
                first = end;
            }
        }
        self.normalize();
        Ok(())
    }

    fn validate_acknowledgement(&self, member: &str, batch: &Acknowledgement) -> Result<(), ApiError> {
        if batch.last_offset >= self.end() {
            return Err(ApiError::new(
                ErrorCode::InvalidRequest,
                format!("Offset {} was never acquired.", batch.last_offset),
            ));
        }
        if !self.settings.may_renew && batch.types.contains(&RENEW) {
            return Err(ApiError::new(
                ErrorCode::InvalidRecordState,
                "share.renew.acknowledge.enable is off for this group.",
            ));
        }
        let later_runs = &self.runs[self.runs.partition_point(|run| run.end <= batch.first_offset)..];
        let is_acquired_by_member =
            |run: &Run| matches!(&run.state, State::Acquired { holder, .. } if *holder.member == *member);
        match later_runs.iter().take_while(|run| run.first <= batch.last_offset).all(is_acquired_by_member) {
            true => Ok(()),
            false => Err(not_acquired()),
        }
    }

    /// Releases the locks for which `should_release`, given the holder and the expiry time, returns true.
    pub fn release(&mut self, should_release: impl Fn(&Holder, u64) -> bool) {
        for run in &mut self.runs {
            if matches!(&run.state, State::Acquired { holder, until_ms } if should_release(holder, *until_ms))
            {
                run.state = State::Available;
            }
        }
        self.normalize();
    }

    /// Releases records that were acquired for a member but never reached it, and decrements their delivery
    /// count.
    pub fn release_undelivered(&mut self, owner: &Holder, ranges: &[Acquired]) {
        for range in ranges {
            self.update_range(range.first_offset, range.last_offset + 1, |run| {
                if run.delivery_count == range.delivery_count
                    && matches!(&run.state, State::Acquired { holder, .. } if holder == owner)
                {
                    (run.state, run.delivery_count) = (State::Available, run.delivery_count - 1);
                }
            });
            self.version += 1;
        }
        self.normalize();
    }

    /// Returns the record count and expiry time of each lock.
    pub fn locks(&self) -> impl Iterator<Item = (i64, u64)> {
        self.runs.iter().filter_map(|run| match run.state {
            State::Acquired { until_ms, .. } => Some((run.end - run.first, until_ms)),
            _ => None,
        })
    }

    fn end(&self) -> i64 {
        self.runs.last().map_or(self.start, |run| run.end)
    }

    /// Applies `change` to the offsets `first..end`, ignoring offsets below the window's start.
    fn update_range(&mut self, first: i64, end: i64, change: impl FnMut(&mut Run)) {
        let first = first.max(self.start);
        if first >= end {
            return;
        }
        if end > self.end() {
            self.runs.push(Run { first: self.end(), end, state: State::Available, delivery_count: 0 });
        }
        let (from, to) = (self.split_at(first), self.split_at(end));
        self.runs[from..to].iter_mut().for_each(change);
    }

    /// Splits the runs so that one starts at `offset`, and returns its index.
    fn split_at(&mut self, offset: i64) -> usize {
        let index = self.runs.partition_point(|run| run.end <= offset);
        let Some(run) = self.runs.get_mut(index).filter(|run| run.first < offset) else { return index };
        let rest = Run { first: offset, ..run.clone() };
        run.end = offset;
        self.runs.insert(index + 1, rest);
        index + 1
    }

    /// Archives records at the delivery limit, advances the start past finished records, and merges equal
    /// adjacent runs.
    fn normalize(&mut self) {
        let limit = self.settings.deliveries_max;
        for run in
            self.runs.iter_mut().filter(|run| run.state == State::Available && run.delivery_count >= limit)
        {
            run.state = State::Archiving { is_rejected: false };
            self.exhausted_count += run.end.abs_diff(run.first);
            self.version += 1;
        }
        if !self.settings.has_dead_letters {
            for run in self.runs.iter_mut().filter(|run| run.is_archiving()) {
                run.state = State::Archived;
                self.version += 1;
            }
        }
        let done = self.runs.iter().take_while(|run| run.is_done()).count();
        self.start = self.runs.drain(..done).next_back().map_or(self.start, |run| run.end);
        self.runs.dedup_by(|next_run, run| {
            let can_merge = (&next_run.state, next_run.delivery_count) == (&run.state, run.delivery_count);
            if can_merge {
                run.end = next_run.end;
            }
            can_merge
        });
    }
}

/// Returns the error for a member that acknowledges a record it does not hold.
#[must_use]
pub fn not_acquired() -> ApiError {
    ApiError::new(
        ErrorCode::InvalidRecordState,
        "A record is not acquired by this member: its lock may have expired.",
    )
}

#[doc(hidden)]
pub use crate::former::share_window::*;
