//! The records of one partition that a share group is at: from the first that is not done to the last that was ever
//! handed out. Pure; belongs to the shard that leads the partition.
//!
//! ```text
//! Available ──acquire: count + 1──▶ Acquired ──accept──▶ Acknowledged
//!     ▲                              │   └──reject, gap──▶ Archived
//!     └─release, lock over, session ends─┘ or, at the limit of deliveries, Archived
//! ```
//! It is kept as runs of offsets that are alike. What is acquired is stored as available, with the delivery counted:
//! so no record is delivered more often than its limit, whichever node leads.
//!
//! Invariant: the runs follow each other from the start without a hole, and the first is not done.

use chronik_net::codec::modern::{Acknowledgement, Acquired};
use chronik_net::codec::{ErrorCode, Fault};
use chronik_wal::planted::{Bug, is_planted};

use super::{ShareState, StoredRun};
use crate::coordinator::Name;
use crate::coordinator::modern::ShareSettings;

/// By so many records a batch that is handed out whole may reach beyond the limit of locks.
const OVERHANG_MAX: i64 = 10_000;

/// Kafka's numbers of what a member says of a record. 0 (there is none) and 3 (rejected) archive it.
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
/// The lock begins anew.
pub const RENEW: i8 = 4;

/// Who has records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The member, with its user.
    pub member: Name,
    /// Its session; a later one has a higher number.
    pub session: u64,
}

#[derive(Clone, Debug, PartialEq)]
enum State {
    Available,
    Acquired { holder: Holder, until_ms: u64 },
    Acknowledged,
    Archived,
}

/// The offsets from `first` and below `end`.
#[derive(Clone, Debug, PartialEq)]
struct Run {
    first: i64,
    end: i64,
    state: State,
    count: i16,
}

/// What one fetch takes of a partition.
#[derive(Debug)]
pub struct Taking<'a> {
    /// For whom.
    pub holder: &'a Holder,
    /// When the locks end.
    pub until_ms: u64,
    /// How many more records it wants.
    pub left: i64,
    /// Whether that is a limit; else it takes a batch to its end.
    pub is_exact: bool,
    /// A range of the answer ends with the batch at which it has so many records.
    pub range_records: i64,
    /// What it has got.
    pub acquired: Vec<Acquired>,
}

/// See the head of this file.
#[derive(Debug)]
pub struct Window {
    /// The group's.
    pub settings: ShareSettings,
    start: i64,
    runs: Vec<Run>,
    version: u64,
    /// Records that were archived at their limit of deliveries; the owner takes this count.
    pub exhausted_count: u64,
}

impl Run {
    fn is_done(&self) -> bool {
        matches!(self.state, State::Acknowledged | State::Archived)
    }
}

impl Window {
    /// From what was stored. Offsets that it says nothing of are available.
    #[must_use]
    pub fn new(settings: ShareSettings, start: i64, stored: &[StoredRun]) -> Self {
        let mut window = Self { settings, start, runs: Vec::new(), version: 1, exhausted_count: 0 };
        for run in stored {
            let state = match run.state {
                2 => State::Acknowledged,
                4 => State::Archived,
                _ => State::Available,
            };
            window.change(run.first_offset, run.last_offset.saturating_add(1), |new| {
                (new.state, new.count) = (state.clone(), run.delivery_count)
            });
        }
        window.tidy();
        window
    }

    /// Rises whenever it is to be stored again.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// It is to be stored again, though nothing has changed.
    pub fn touch(&mut self) {
        self.version += 1;
    }

    /// What is to be stored, in the place of `before`.
    #[must_use]
    pub fn stored(&self, before: &ShareState, written_ms: i64) -> ShareState {
        let mut runs: Vec<StoredRun> = Vec::new();
        for run in &self.runs {
            let state = match run.state {
                State::Acquired { .. } if is_planted(Bug::AcquiredCountAsDone) => 2,
                State::Available | State::Acquired { .. } => 0,
                State::Acknowledged => 2,
                State::Archived => 4,
            };
            match runs.last_mut().filter(|last| (last.state, last.delivery_count) == (state, run.count)) {
                Some(last) => last.last_offset = run.end - 1,
                None => runs.push(StoredRun {
                    first_offset: run.first,
                    last_offset: run.end - 1,
                    state,
                    delivery_count: run.count,
                }),
            }
        }
        let done: i64 = self.runs.iter().filter(|run| run.is_done()).map(|run| run.end - run.first).sum();
        let (snapshot_epoch, done_count) =
            (before.snapshot_epoch.wrapping_add(1), Some(i32::try_from(done).unwrap_or(i32::MAX)));
        ShareState { snapshot_epoch, start_offset: self.start, written_ms, runs, done_count, ..*before }
    }

    /// The first offset that could be handed out; none while as many are locked as may be.
    #[must_use]
    pub fn next_offset(&self) -> Option<i64> {
        self.available_from(self.start).map(|run| run.first)
    }

    fn available_from(&self, offset: i64) -> Option<Run> {
        let later = &self.runs[self.runs.partition_point(|run| run.end <= offset)..];
        let new = Run { first: self.end(), end: i64::MAX, state: State::Available, count: 0 };
        let has_room = self.end() - self.start < self.settings.locks_max;
        let run =
            later.iter().find(|run| run.state == State::Available).cloned().or(has_room.then_some(new))?;
        Some(Run { first: run.first.max(offset), ..run })
    }

    /// Hands out what is available of one batch of the log; gives whether that was anything.
    pub fn acquire(&mut self, first: i64, end: i64, taking: &mut Taking<'_>) -> bool {
        let (before, mut from) = (self.version, first);
        while taking.left > 0
            && let Some(run) = self.available_from(from).filter(|run| run.first < end)
        {
            let length = self.portion(&run, run.end.min(end) - run.first, taking);
            if length <= 0 {
                break;
            }
            let (state, delivery_count) =
                (State::Acquired { holder: taking.holder.clone(), until_ms: taking.until_ms }, run.count + 1);
            from = run.first + length;
            self.change(run.first, from, |run| (run.state, run.count) = (state.clone(), delivery_count));
            (taking.left, self.version) = (taking.left - length, self.version + 1);
            let goes_on = |last: &&mut Acquired| {
                (last.last_offset + 1, last.delivery_count) == (run.first, delivery_count)
                    && run.first - last.first_offset < taking.range_records
            };
            match taking.acquired.last_mut().filter(goes_on) {
                Some(last) => last.last_offset = from - 1,
                None => taking.acquired.push(Acquired {
                    first_offset: run.first,
                    last_offset: from - 1,
                    delivery_count,
                }),
            }
        }
        self.tidy();
        self.version != before
    }

    /// How many of the `length` records at the front of a run a fetch gets.
    fn portion(&self, run: &Run, length: i64, taking: &mut Taking<'_>) -> i64 {
        let limit = self.settings.deliveries_max;
        if run.count < ((limit + 1) / 2).max(2) {
            let is_new = run.first >= self.end();
            let room = if is_new { self.settings.locks_max - (run.first - self.start) } else { length };
            return length.min(if taking.is_exact { room.min(taking.left) } else { room + OVERHANG_MAX });
        }
        // One of these may be what makes members fail. They go apart from others, fewer each time, and alone at their
        // last try: so its neighbours are not archived with it.
        let wanted = std::mem::take(&mut taking.left);
        match taking.acquired.is_empty() {
            false => 0,
            true if run.count + 1 >= limit => 1,
            true => (length / 2).clamp(1, wanted),
        }
    }

    /// Between these offsets the log has nothing for the group: deleted, compacted, aborted, or markers.
    pub fn skip(&mut self, first: i64, end: i64) {
        if self.available_from(first).is_some_and(|run| run.first < end) {
            self.change(first, end, |run| {
                if run.state == State::Available {
                    run.state = State::Archived
                }
            });
            self.version += 1;
            self.tidy();
        }
    }

    /// The log begins here now. Whoever has records below that may still say what it likes of them.
    pub fn follow_log_start(&mut self, log_start: i64) {
        if log_start > self.start {
            self.change(self.start, log_start, |run| run.state = State::Archived);
            self.version += 1;
            self.tidy();
        }
    }

    /// Takes what a member says of its records: all of it, or nothing. The batches are in order and well-formed.
    ///
    /// # Errors
    /// When one of the records is not locked for it.
    pub fn acknowledge(
        &mut self,
        member: &str,
        batches: &[Acknowledgement],
        now_ms: u64,
    ) -> Result<(), Fault> {
        batches.iter().try_for_each(|batch| self.check(member, batch))?;
        let renewed_ms = now_ms + self.settings.lock_ms;
        for batch in batches {
            let mut first = batch.first_offset;
            for alike in batch.types.chunk_by(PartialEq::eq) {
                let end =
                    if batch.types.len() == 1 { batch.last_offset + 1 } else { first + alike.len() as i64 };
                self.change(first, end, |run| match (alike[0], &mut run.state) {
                    (RENEW, State::Acquired { until_ms, .. }) => *until_ms = renewed_ms,
                    (ACCEPT, state) => *state = State::Acknowledged,
                    (RELEASE, state) => *state = State::Available,
                    (_, state) => *state = State::Archived,
                });
                self.version += u64::from(alike[0] != RENEW);
                first = end;
            }
        }
        self.tidy();
        Ok(())
    }

    fn check(&self, member: &str, batch: &Acknowledgement) -> Result<(), Fault> {
        if batch.last_offset >= self.end() {
            return Err(Fault::new(
                ErrorCode::InvalidRequest,
                format!("Offset {} was never acquired.", batch.last_offset),
            ));
        }
        if !self.settings.may_renew && batch.types.contains(&RENEW) {
            return Err(Fault::new(
                ErrorCode::InvalidRecordState,
                "share.renew.acknowledge.enable is off for this group.",
            ));
        }
        let later = &self.runs[self.runs.partition_point(|run| run.end <= batch.first_offset)..];
        let is_own =
            |run: &Run| matches!(&run.state, State::Acquired { holder, .. } if *holder.member == *member);
        match later.iter().take_while(|run| run.first <= batch.last_offset).all(is_own) {
            true => Ok(()),
            false => Err(not_acquired()),
        }
    }

    /// Ends the locks of which this holds, by their holders and ends.
    pub fn release(&mut self, ends: impl Fn(&Holder, u64) -> bool) {
        for run in &mut self.runs {
            if matches!(&run.state, State::Acquired { holder, until_ms } if ends(holder, *until_ms)) {
                run.state = State::Available;
            }
        }
        self.tidy();
    }

    /// These never reached the member that they were acquired for: that was no delivery.
    pub fn take_back(&mut self, from: &Holder, ranges: &[Acquired]) {
        for range in ranges {
            self.change(range.first_offset, range.last_offset + 1, |run| {
                if run.count == range.delivery_count
                    && matches!(&run.state, State::Acquired { holder, .. } if holder == from)
                {
                    (run.state, run.count) = (State::Available, run.count - 1);
                }
            });
            self.version += 1;
        }
        self.tidy();
    }

    /// Its locks: how many records, and until when.
    pub fn locks(&self) -> impl Iterator<Item = (i64, u64)> {
        self.runs.iter().filter_map(|run| match run.state {
            State::Acquired { until_ms, .. } => Some((run.end - run.first, until_ms)),
            _ => None,
        })
    }

    fn end(&self) -> i64 {
        self.runs.last().map_or(self.start, |run| run.end)
    }

    /// Changes the offsets from `first` and below `end`, but for those below the start.
    fn change(&mut self, first: i64, end: i64, change: impl FnMut(&mut Run)) {
        let first = first.max(self.start);
        if first >= end {
            return;
        }
        if end > self.end() {
            self.runs.push(Run { first: self.end(), end, state: State::Available, count: 0 });
        }
        let (from, to) = (self.cut(first), self.cut(end));
        self.runs[from..to].iter_mut().for_each(change);
    }

    /// Lets a run begin at an offset; gives its place.
    fn cut(&mut self, offset: i64) -> usize {
        let place = self.runs.partition_point(|run| run.end <= offset);
        let Some(run) = self.runs.get_mut(place).filter(|run| run.first < offset) else { return place };
        let rest = Run { first: offset, ..run.clone() };
        run.end = offset;
        self.runs.insert(place + 1, rest);
        place + 1
    }

    /// Archives what has had all its deliveries, moves the start over what is done, and joins what is alike.
    fn tidy(&mut self) {
        let limit = self.settings.deliveries_max;
        for run in self.runs.iter_mut().filter(|run| run.state == State::Available && run.count >= limit) {
            run.state = State::Archived;
            self.exhausted_count += run.end.abs_diff(run.first);
            self.version += 1;
        }
        let done = self.runs.iter().take_while(|run| run.is_done()).count();
        self.start = self.runs.drain(..done).next_back().map_or(self.start, |run| run.end);
        self.runs.dedup_by(|later, run| {
            let is_alike = (&later.state, later.count) == (&run.state, run.count);
            if is_alike {
                run.end = later.end;
            }
            is_alike
        });
    }
}

/// What a member is told that acknowledges what it does not have.
#[must_use]
pub fn not_acquired() -> Fault {
    Fault::new(
        ErrorCode::InvalidRecordState,
        "A record is not acquired by this member: its lock may have ended.",
    )
}
