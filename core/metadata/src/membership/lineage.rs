//! The histories into which `cluster recover-quorum` divides the metadata log (core/docs/safety.md, rule 41). Pure.
//!
//! A recovery continues the log in a range of indexes of its own, so every index tells to which history it belongs:
//!
//! ```text
//! bits 52 to 61   the number of recoveries
//! bits 40 to 51   the peer id of the node that was recovered last, modulo 4,096
//! bits  0 to 39   the number of entries
//! ```
//!
//! The feature `recovery.quorum.HISTORY.TERM.OFFSET` (level 1) marks where a recovery has left a history. Every later image has it.

use chronik_wal_format::types::{KafkaOffset, PeerId, RaftIndex, Term};

use crate::command::Command;
use crate::state::MetadataState;

const PREFIX: &str = "recovery.quorum.";
const ENTRY_BITS: u32 = 40;
const PEER_BITS: u32 = 12;

/// More Raft group ids and peer ids than the changes that a recovery loses can have used.
const IDS_SKIPPED: u64 = 1 << 28;

/// A history of the metadata log. That of a cluster which has never been recovered is the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct History(u64);

impl History {
    /// Returns the history to which an index belongs.
    #[must_use]
    pub fn of(index: RaftIndex) -> Self {
        Self(index.0 >> ENTRY_BITS)
    }

    /// Returns the number of recoveries that have led to this history.
    #[must_use]
    pub fn recovery_count(self) -> u64 {
        self.0 >> PEER_BITS
    }

    fn prefix(self) -> String {
        format!("{PREFIX}{}.", self.0)
    }
}

/// The end of a node's metadata log, or of its committed part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// The index of the last entry.
    pub index: RaftIndex,
    /// The term of the last entry.
    pub term: Term,
    /// The offset after the last entry.
    pub offset: KafkaOffset,
}

impl LogEnd {
    /// Returns the index at which a recovery on `peer` continues this log.
    #[must_use]
    pub fn recovered_index(self, peer: PeerId) -> RaftIndex {
        let history =
            ((History::of(self.index).recovery_count() + 1) << PEER_BITS) + peer.0 % (1 << PEER_BITS);
        RaftIndex((history << ENTRY_BITS) + self.index.0 % (1 << ENTRY_BITS))
    }
}

impl MetadataState {
    /// Begins the history of a recovery on `peer`, from a log with this end. Internal.
    ///
    /// A node of another history may still run. It must share no id with what this one creates, or it would replicate the
    /// records of one topic into another.
    #[doc(hidden)]
    pub fn recover_quorum(&mut self, end: LogEnd, peer: PeerId) {
        self.apply_batch(&self.mark_quorum_recovery(end));
        self.skip_ids(IDS_SKIPPED * (1 + peer.0 % (1 << PEER_BITS)));
    }

    fn mark_quorum_recovery(&self, end: LogEnd) -> Vec<Command> {
        let prefix = History::of(end.index).prefix();
        // A cluster that was restored from a backup has the marks of the original.
        let earlier = self.features_with_prefix(prefix.clone());
        let cleared = earlier.map(|(name, _)| Command::SetFeature { name: name.to_owned(), level: 0 });
        let name = format!("{prefix}{}.{}", end.term.0, end.offset.0);
        cleared.chain([Command::SetFeature { name, level: 1 }]).collect()
    }

    /// Returns whether this state has every change of a log in another history, with this committed end. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn descends_from(&self, end: LogEnd) -> bool {
        let prefix = History::of(end.index).prefix();
        let parse = |name: &str| {
            let (term, offset) = name[prefix.len()..].split_once('.')?;
            Some((Term(term.parse().ok()?), KafkaOffset(offset.parse().ok()?)))
        };
        let mut marks = self.features_with_prefix(prefix.clone()).filter_map(|(name, _)| parse(name));
        // A later term may have other changes at the same offsets.
        marks.any(|(term, offset)| end.term <= term && end.offset <= offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(index: RaftIndex, term: u64, offset: i64) -> LogEnd {
        LogEnd { index, term: Term(term), offset: KafkaOffset(offset) }
    }

    fn recover(state: &mut MetadataState, end: LogEnd, peer: u64) -> RaftIndex {
        state.recover_quorum(end, PeerId(peer));
        end.recovered_index(PeerId(peer))
    }

    #[test]
    fn a_state_descends_only_from_the_logs_that_its_recoveries_have_continued() {
        let (mut state, original) = (MetadataState::default(), end(RaftIndex(70), 3, 50));
        let first = recover(&mut state, original, 2);
        let second = recover(&mut state, end(first, 1_004, 60), 1);
        let rival = original.recovered_index(PeerId(3));
        assert!(first < second && rival < second && History::of(first) != History::of(rival));
        assert_eq!([first, rival, second].map(|index| History::of(index).recovery_count()), [1, 1, 2]);

        let state = crate::image::decode(&crate::image::encode(&state)).unwrap();
        for (log, is_continued) in [
            (end(RaftIndex(0), 0, 0), true),
            (original, true),
            (end(RaftIndex(71), 3, 51), false),
            (end(RaftIndex(69), 4, 49), false),
            (end(first, 1_004, 60), true),
            (end(first, 1_004, 61), false),
            (end(rival, 1_003, 50), false),
        ] {
            assert_eq!(state.descends_from(log), is_continued, "{log:?}");
        }
    }

    #[test]
    fn histories_share_no_new_ids() {
        let next_ids = |peer: Option<u64>| {
            let mut state = MetadataState::default();
            if let Some(peer) = peer {
                recover(&mut state, end(RaftIndex(70), 3, 50), peer);
            }
            crate::image::decode(&crate::image::encode(&state)).unwrap().next_ids()
        };
        for [(group, peer), (later_group, later_peer)] in
            [None, Some(1), Some(2)].map(next_ids).array_windows()
        {
            assert!(later_group.0 >= group.0 + IDS_SKIPPED && later_peer.0 >= peer.0 + IDS_SKIPPED);
        }
    }

    #[test]
    fn a_mark_of_a_restored_cluster_is_replaced() {
        let mut state = MetadataState::default();
        recover(&mut state, end(RaftIndex(900), 9, 800), 1);
        recover(&mut state, end(RaftIndex(20), 2, 10), 1);
        assert!(!state.descends_from(end(RaftIndex(21), 2, 11)));
    }
}
