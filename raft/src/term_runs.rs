//! The Raft term of every entry in a log, kept in memory so that raft-rs's `term(index)` never has to read a
//! file. The terms are run-length encoded: a run is a range of consecutive entries with the same term.
//!
//! Each new leader that appends an entry starts a run. A partition has a few dozen runs in its lifetime, at
//! 16 bytes each.

use chronik_wal::types::{RaftIndex, Term};

/// Terms by index, starting at the log start index. That index belongs to the last compacted entry, and is
/// included so that the entry just before the first retained one has a term.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TermRuns {
    /// First index and term of each run. Both are strictly increasing.
    runs: Vec<(RaftIndex, Term)>,
}

impl TermRuns {
    /// Creates runs that begin at the log start: `(log_start.index, log_start.term)`.
    #[must_use]
    pub(crate) fn starting_at(index: RaftIndex, term: Term) -> Self {
        Self { runs: vec![(index, term)] }
    }

    /// Records the term of an entry. Entries must arrive in index order. If the index is already known, the
    /// runs are first truncated from that index on.
    pub(crate) fn push(&mut self, index: RaftIndex, term: Term) {
        self.truncate_from(index);
        let last = self.runs.last().map_or(Term(0), |(_, last)| *last);
        assert!(self.runs.is_empty() || term >= last, "terms never go down within a log");
        if self.runs.is_empty() || term > last {
            self.runs.push((index, term));
        }
    }

    /// Removes the runs that begin at or above `index`.
    pub(crate) fn truncate_from(&mut self, index: RaftIndex) {
        while self.runs.last().is_some_and(|(first, _)| *first >= index) {
            self.runs.pop();
        }
    }

    /// Drops the compacted part before `index`, so that the runs begin there.
    pub(crate) fn compact_to(&mut self, index: RaftIndex) {
        let started_run_count = self.runs.partition_point(|(first, _)| *first <= index);
        self.runs.drain(..started_run_count.saturating_sub(1));
        if let Some((first, _)) = self.runs.first_mut() {
            *first = (*first).max(index);
        }
    }

    /// Returns the term of the entry at this index, or `None` below the first run.
    #[must_use]
    pub(crate) fn term(&self, index: RaftIndex) -> Option<Term> {
        let started_run_count = self.runs.partition_point(|(first, _)| *first <= index);
        started_run_count.checked_sub(1).map(|run| self.runs[run].1)
    }

    /// Returns the runs, oldest first.
    #[cfg(test)]
    pub(crate) fn runs(&self) -> &[(RaftIndex, Term)] {
        &self.runs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs() -> TermRuns {
        let mut runs = TermRuns::starting_at(RaftIndex(10), Term(2));
        for (index, term) in [(11, 2), (12, 2), (13, 4), (14, 4), (15, 7)] {
            runs.push(RaftIndex(index), Term(term));
        }
        runs
    }

    #[test]
    fn returns_the_term_of_every_index_from_the_start() {
        let terms: Vec<_> = (9..=16).map(|index| runs().term(RaftIndex(index)).map(|term| term.0)).collect();
        assert_eq!(terms, [None, Some(2), Some(2), Some(2), Some(4), Some(4), Some(7), Some(7)]);
    }

    #[test]
    fn truncates_when_an_index_is_pushed_again() {
        let mut runs = runs();
        runs.push(RaftIndex(14), Term(9));
        assert_eq!(
            runs.runs(),
            [(RaftIndex(10), Term(2)), (RaftIndex(13), Term(4)), (RaftIndex(14), Term(9))]
        );
    }

    #[test]
    fn compacts_into_the_middle_of_a_run() {
        let mut runs = runs();
        runs.compact_to(RaftIndex(14));
        assert_eq!(runs.runs(), [(RaftIndex(14), Term(4)), (RaftIndex(15), Term(7))]);
        runs.compact_to(RaftIndex(15));
        assert_eq!(runs.runs(), [(RaftIndex(15), Term(7))]);
    }
}
