//! How long a node goes on by the rights of clients that it knows (core/docs/safety.md, rule 30).
//!
//! Access control lists and passwords change in the metadata log, and a node that is cut off or stands still
//! does not hear of it. So each node asks the members of the metadata group now and then where their logs
//! end. Whatever is committed is in the logs of a majority. Once this node has published as much as the logs
//! of a majority held, it lacks nothing that was committed when it asked:
//!
//! ```text
//! shard 0 ──where does your log end?──▶ members ──▶ [`Survey`]: a majority had no more than is published here
//!                                                      └─▶ [`Recency`], as of the question ◀── every shard, with each decision
//! ```
//! Neither a leader nor an awake metadata group is needed. Pure.
//!
//! Invariant: a node counts as recent only by a question of its own, and from the time of the question on:
//! how long the answers took, or whether a process stood still in between, does not matter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{NodeId, PeerId, RaftIndex};

/// A node serves by the rights that it knows for so long after it last knew of every change; from then on
/// only super users. So it is also how long a right that was taken away may still be used somewhere.
///
/// Elections, a node that restarts and a link that comes back take less, by far: a cluster with a majority
/// refuses nobody.
pub const RIGHTS_HOLD_MS: u64 = 10_000;

/// A node asks so often. Within [`RIGHTS_HOLD_MS`] it may fail to get an answer several times.
pub const SURVEY_EVERY_MS: u64 = 2_000;

/// A node that turns its clients away repeats its question, so often at most: members that still form the group do not
/// answer.
const REPEAT_MS: u64 = 50;

/// [`Recency::until_ms`] of a node that nobody can be ahead of.
const FOR_GOOD: u64 = u64::MAX;

/// Until when the rights that a node knows count. One for each node: shard 0 writes it, every shard reads it.
///
/// Times are those of a clock that runs on while the machine sleeps (CLOCK_BOOTTIME).
#[derive(Debug)]
pub struct Recency {
    /// Some listener judges its clients. If none does, nobody has to be asked.
    is_needed: bool,
    /// 0 while it was never known.
    until_ms: AtomicU64,
}

impl Default for Recency {
    /// Of a node that judges nobody.
    fn default() -> Self {
        Self::new(false)
    }
}

impl Recency {
    /// Of a node that has just started.
    #[must_use]
    pub fn new(is_needed: bool) -> Self {
        Self { is_needed, until_ms: AtomicU64::new(if is_needed { 0 } else { FOR_GOOD }) }
    }

    /// Whether the node has to see to it.
    #[must_use]
    pub fn is_needed(&self) -> bool {
        self.is_needed
    }

    /// Whether the rights that this node knows count at this time. One load and one comparison.
    #[must_use]
    pub fn holds(&self, now_ms: u64) -> bool {
        // ORDER: relaxed will do. A late look at a new value only refuses for a moment longer.
        now_ms < self.until_ms.load(Ordering::Relaxed) || is_planted(Bug::RightsOutlived)
    }

    /// Every change that was committed by then is published here.
    pub(crate) fn confirm(&self, as_of_ms: u64) {
        self.until_ms.store(as_of_ms.saturating_add(RIGHTS_HOLD_MS), Ordering::Relaxed);
    }

    /// No change is made without this node.
    pub(crate) fn confirm_for_good(&self) {
        self.until_ms.store(FOR_GOOD, Ordering::Relaxed);
    }

    /// Whether no change is made without this node.
    pub(crate) fn is_for_good(&self) -> bool {
        self.until_ms.load(Ordering::Relaxed) == FOR_GOOD
    }
}

/// One question to the members of the metadata group, and what they have answered.
#[derive(Debug)]
pub(crate) struct Survey {
    /// Tells its answers from those to others.
    number: u64,
    asked_ms: u64,
    repeated_ms: u64,
    asked: BTreeSet<NodeId>,
    /// Where the log of each replica ended when it was asked.
    ends: BTreeMap<PeerId, RaftIndex>,
}

impl Survey {
    /// A new question. This node's own replica has its answer at once.
    pub(crate) fn new(number: u64, now_ms: u64, own: PeerId, end: RaftIndex) -> Self {
        Self {
            number,
            asked_ms: now_ms,
            repeated_ms: now_ms,
            asked: BTreeSet::new(),
            ends: BTreeMap::from([(own, end)]),
        }
    }

    /// What its answers are known by.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// As of when it tells how things are.
    pub(crate) fn asked_ms(&self) -> u64 {
        self.asked_ms
    }

    /// Whether it is time for the next one.
    pub(crate) fn is_over(&self, now_ms: u64) -> bool {
        now_ms >= self.asked_ms + SURVEY_EVERY_MS
    }

    /// Whether this node is still to be asked; from now on it is not.
    pub(crate) fn is_to_ask(&mut self, node: NodeId) -> bool {
        self.asked.insert(node)
    }

    /// All are to be asked again, unless they have just been. It stays the same question, of the same time.
    pub(crate) fn repeat(&mut self, now_ms: u64) {
        if now_ms >= self.repeated_ms + REPEAT_MS {
            self.repeated_ms = now_ms;
            self.asked.clear();
        }
    }

    /// The link to a node broke: the question may be lost, or the answer.
    pub(crate) fn lost(&mut self, node: NodeId) {
        self.asked.remove(&node);
    }

    /// A replica tells where its log ends.
    pub(crate) fn told(&mut self, number: u64, peer: PeerId, end: RaftIndex) {
        if number == self.number {
            // The first answer stands: a busy log would stay ahead of this node for ever.
            self.ends.entry(peer).or_insert(end);
        }
    }

    /// Whether the log of this replica held nothing beyond `index`.
    pub(crate) fn ended_by(&self, peer: PeerId, index: RaftIndex) -> bool {
        self.ends.get(&peer).is_some_and(|end| *end <= index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rights_hold_for_so_long_after_they_were_last_confirmed() {
        let recency = Recency::new(true);
        assert!(!recency.holds(0) && !recency.holds(RIGHTS_HOLD_MS), "never confirmed");
        recency.confirm(5_000);
        assert!(recency.holds(5_000 + RIGHTS_HOLD_MS - 1) && !recency.holds(5_000 + RIGHTS_HOLD_MS));
        recency.confirm_for_good();
        assert!(recency.holds(u64::MAX - 1) && recency.is_for_good());
        assert!(Recency::new(false).holds(1 << 60), "nobody is judged");
    }

    #[test]
    fn answers_count_for_their_question_alone() {
        let (own, other, third) = (PeerId(1), PeerId(2), PeerId(3));
        let mut survey = Survey::new(7, 1_000, own, RaftIndex(5));
        survey.told(6, other, RaftIndex(4));
        assert!(!survey.ended_by(other, RaftIndex(9)), "the answer to an earlier question");
        survey.told(7, other, RaftIndex(6));
        assert!(!survey.ended_by(other, RaftIndex(5)) && survey.ended_by(other, RaftIndex(6)));
        assert!(survey.ended_by(own, RaftIndex(5)) && !survey.ended_by(third, RaftIndex(9)));
        assert!(!survey.is_over(1_000 + SURVEY_EVERY_MS - 1) && survey.is_over(1_000 + SURVEY_EVERY_MS));
    }

    #[test]
    fn a_repeated_question_keeps_its_time_and_its_answers() {
        let mut survey = Survey::new(1, 0, PeerId(1), RaftIndex(0));
        for (now_ms, is_to_ask) in
            [(0, true), (REPEAT_MS - 1, false), (REPEAT_MS, true), (REPEAT_MS + 1, false)]
        {
            survey.repeat(now_ms);
            assert_eq!(survey.is_to_ask(NodeId(2)), is_to_ask, "{now_ms}");
            survey.told(1, PeerId(2), RaftIndex(now_ms));
        }
        assert!(survey.asked_ms() == 0 && survey.ended_by(PeerId(2), RaftIndex(0)));
    }

    #[test]
    fn a_node_is_asked_again_when_its_link_broke() {
        let mut survey = Survey::new(1, 0, PeerId(1), RaftIndex(0));
        assert!(survey.is_to_ask(NodeId(2)) && !survey.is_to_ask(NodeId(2)));
        survey.lost(NodeId(2));
        assert!(survey.is_to_ask(NodeId(2)));
    }
}
