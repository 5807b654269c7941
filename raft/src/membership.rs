//! Plans the next Raft membership change. Pure. The leader of a group calls [`next_step`] repeatedly until
//! the group has the target members.
//!
//! ```text
//! learner ─▶ caught up ─▶ voter ─▶ the old replica is removed
//! ```
//! Changes happen one at a time, and additions come before removals, so that a group never has fewer copies
//! on disk than before. The exception is a voter that has lost its disk, which is removed before its
//! successor is added. If that replica and its successor were both voters, losing one more node would leave
//! no quorum.

use chronik_wal::types::PeerId;
use raft::eraftpb::ConfState;

use crate::driver::MemberChange;

/// The leader's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Change one member.
    Change(MemberChange),
    /// Wait, because a change is in progress, a learner is still catching up, or too few members are caught
    /// up.
    Wait,
    /// The group has the target members.
    Reached,
}

/// The leader's information about the members of its group.
pub struct Members<'a, C, F> {
    /// The leader itself.
    pub own: PeerId,
    /// Members that have lost their disk. Each has been replaced by a newer member on the same node.
    pub replaced: &'a [PeerId],
    /// Returns whether a member has caught up.
    pub is_caught_up: C,
    /// Returns whether a new member may start catching up now.
    pub may_add_learner: F,
}

/// Returns the next step from `configuration` towards the members in `target`.
pub fn next_step<C, F>(configuration: &ConfState, target: &[PeerId], members: &Members<'_, C, F>) -> Step
where
    C: Fn(PeerId) -> bool,
    F: Fn(PeerId) -> bool,
{
    let peers = |ids: &[u64]| ids.iter().copied().map(PeerId).collect::<Vec<_>>();
    let (voters, learners) = (peers(configuration.get_voters()), peers(configuration.get_learners()));
    if !configuration.get_voters_outgoing().is_empty() || !configuration.get_learners_next().is_empty() {
        return Step::Wait;
    }
    if let Some(unwanted) = learners.iter().find(|learner| !target.contains(learner)) {
        return Step::Change(MemberChange::Remove(*unwanted));
    }
    // Do not remove a voter while too few of the other voters are caught up. The group would have no quorum
    // until those voters return, and they may never return.
    let is_quorum_kept_without = |voter: &PeerId| {
        let is_remaining = |other: &&PeerId| *other != voter;
        let ready =
            voters.iter().filter(is_remaining).filter(|other| (members.is_caught_up)(**other)).count();
        ready > (voters.len() - 1) / 2
    };
    let is_replaced = |voter: &&PeerId| {
        members.replaced.contains(voter) && !target.contains(voter) && !(members.is_caught_up)(**voter)
    };
    if let Some(replaced_voter) =
        voters.iter().filter(is_replaced).find(|voter| is_quorum_kept_without(voter))
    {
        return Step::Change(MemberChange::Remove(*replaced_voter));
    }
    // Promote before adding more learners. Each promotion lets another replica start catching up, in this
    // group or another one.
    if let Some(ready) = learners.iter().find(|learner| (members.is_caught_up)(**learner)) {
        return Step::Change(MemberChange::Promote(*ready));
    }
    let is_missing = |peer: &PeerId| !voters.contains(peer) && !learners.contains(peer);
    let missing: Vec<PeerId> = target.iter().copied().filter(is_missing).collect();
    if let Some(next) = missing.iter().find(|peer| (members.may_add_learner)(**peer)) {
        return Step::Change(MemberChange::AddLearner(*next));
    }
    if !learners.is_empty() || !missing.is_empty() {
        return Step::Wait;
    }
    // Remove lagging voters first and the leader last. Before its own removal, the leader transfers
    // leadership to a remaining voter.
    let mut unwanted: Vec<PeerId> = voters.iter().copied().filter(|voter| !target.contains(voter)).collect();
    unwanted.sort_by_key(|voter| (*voter == members.own, (members.is_caught_up)(*voter)));
    match unwanted.iter().find(|voter| is_quorum_kept_without(voter)) {
        Some(voter_to_remove) => Step::Change(MemberChange::Remove(*voter_to_remove)),
        None if unwanted.is_empty() => Step::Reached,
        None => Step::Wait,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the next step for a leader that can reach every node.
    fn step(configuration: &ConfState, target: &[PeerId], caught_up: bool, own: u64) -> Step {
        let members = Members {
            own: PeerId(own),
            replaced: &[],
            is_caught_up: |_| caught_up,
            may_add_learner: |_| true,
        };
        next_step(configuration, target, &members)
    }

    #[test]
    fn additions_come_before_removals_and_the_leader_is_removed_last() {
        let (mut voters, mut learners) = (vec![1, 2, 3], Vec::new());
        let target = [PeerId(4), PeerId(5), PeerId(3)];
        let (mut steps, mut gone) = (0, Vec::new());
        loop {
            let configuration = ConfState::from((voters.clone(), learners.clone()));
            match step(&configuration, &target, true, 1) {
                Step::Change(MemberChange::AddLearner(peer)) => learners.push(peer.0),
                Step::Change(MemberChange::Promote(peer)) => {
                    learners.retain(|id| *id != peer.0);
                    voters.push(peer.0);
                }
                Step::Change(MemberChange::Remove(peer)) => {
                    voters.retain(|id| *id != peer.0);
                    gone.push(peer.0);
                }
                Step::Reached => break,
                Step::Wait => panic!("there is nothing to wait for"),
            }
            assert!(
                voters.len() >= 3,
                "the group must never have fewer voters than at the start: {voters:?}"
            );
            steps += 1;
            assert!(steps < 20);
        }
        assert_eq!((voters, learners, gone), (vec![3, 4, 5], vec![], vec![2, 1]));
    }

    #[test]
    fn learner_is_promoted_only_when_caught_up_and_removed_when_cancelled() {
        let configuration = ConfState::from((vec![1], vec![2]));
        let target = [PeerId(1), PeerId(2)];
        assert_eq!(step(&configuration, &target, false, 1), Step::Wait);
        let cancelled = step(&configuration, &[PeerId(1)], false, 1);
        assert_eq!(cancelled, Step::Change(MemberChange::Remove(PeerId(2))));
    }

    /// Peer 3 is unreachable. If peer 2 were removed, peer 1 alone could commit nothing. That would be
    /// permanent if peer 3 had also lost its disk.
    #[test]
    fn keeps_a_voter_needed_for_quorum_and_removes_the_unreachable_one_first() {
        let is_caught_up = |peer| peer != PeerId(3);
        let members = Members { own: PeerId(1), replaced: &[], is_caught_up, may_add_learner: |_| true };
        let three = ConfState::from((vec![1, 2, 3], vec![]));
        assert_eq!(next_step(&three, &[PeerId(1), PeerId(3)], &members), Step::Wait);
        let with_its_successor = ConfState::from((vec![1, 2, 3, 4], vec![]));
        let remove_unreachable = Step::Change(MemberChange::Remove(PeerId(3)));
        assert_eq!(next_step(&with_its_successor, &[PeerId(1), PeerId(4)], &members), remove_unreachable);
        let after_removal = ConfState::from((vec![1, 2, 4], vec![]));
        let remove_peer_2 = Step::Change(MemberChange::Remove(PeerId(2)));
        assert_eq!(next_step(&after_removal, &[PeerId(1), PeerId(4)], &members), remove_peer_2);
    }

    /// Peer 3 lost its disk, and peer 4 is its successor on the same node. If both were voters, losing one
    /// more node would stall the group.
    #[test]
    fn replica_that_lost_its_disk_is_removed_before_its_successor_is_added() {
        let [one, two, three, four] = [1, 2, 3, 4].map(PeerId);
        let replaced = [three];
        let step = |voters: &[u64], caught_up: &[u64], may_add: bool| {
            let is_caught_up = |peer: PeerId| caught_up.contains(&peer.0);
            let members =
                Members { own: one, replaced: &replaced, is_caught_up, may_add_learner: |_| may_add };
            next_step(&ConfState::from((voters.to_vec(), vec![])), &[one, two, four], &members)
        };
        assert_eq!(step(&[1, 2, 3], &[1, 2], true), Step::Change(MemberChange::Remove(three)));
        assert_eq!(step(&[1, 2], &[1, 2], true), Step::Change(MemberChange::AddLearner(four)));
        let reason = "the entries that peer 2 lacks may exist only on the leader's disk";
        assert_eq!(step(&[1, 2, 3], &[1], true), Step::Change(MemberChange::AddLearner(four)), "{reason}");
        assert_eq!(
            step(&[1, 2, 3], &[1, 2, 3], true),
            Step::Change(MemberChange::AddLearner(four)),
            "peer 3 is still caught up"
        );
    }

    /// Caught-up learners are promoted even when no other replica may start catching up. Otherwise they would
    /// keep the waiting replicas from ever starting.
    #[test]
    fn promotes_caught_up_learners_at_once_and_removes_none_until_all_have_joined() {
        let target = [PeerId(2), PeerId(3), PeerId(4)];
        let members = |caught_up: bool, addable: u64| Members {
            own: PeerId(1),
            replaced: &[],
            is_caught_up: move |_| caught_up,
            may_add_learner: move |peer| peer == PeerId(addable),
        };
        let with_learner = ConfState::from((vec![1], vec![2]));
        let promoted = Step::Change(MemberChange::Promote(PeerId(2)));
        assert_eq!(next_step(&with_learner, &target, &members(true, 0)), promoted);
        let after_promotion = ConfState::from((vec![1, 2], vec![]));
        assert_eq!(next_step(&after_promotion, &target, &members(true, 0)), Step::Wait);
        let other = Step::Change(MemberChange::AddLearner(PeerId(4)));
        assert_eq!(
            next_step(&with_learner, &target, &members(false, 4)),
            other,
            "the first missing peer that may start catching up is added"
        );
    }
}
