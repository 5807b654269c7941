//! Keeps the number of a partition's voters odd while it moves (core/docs/safety.md, rule 9). Runs on the leader's shard.
//!
//! With a fourth voter in three racks, one rack has half of the votes. So the new replicas stay learners until all of them have
//! caught up. Each is then promoted together with the removal of an old voter, if possible in its own rack, or together with a
//! second learner. Such a pair passes through a joint configuration, which needs a majority of the voters before and after it.
//! While a voter is down, two learners that have caught up do not wait for a third: five voters survive one more failure.
//!
//! Invariant: if the old and the new replicas each survive the loss of any rack, and are equally many, so does every step between.

use chronik_core_metadata::command::Replica;
use chronik_core_metadata::state::Broker;
use chronik_raft::driver::MemberChange;
use chronik_wal::planted::InternalBug;
use chronik_wal::types::{PeerId, RaftGroupId};

use super::urgency::Urgency;
use crate::context::ShardContext;

/// Fewer voters do not survive the loss of every rack anyway.
const VOTERS_MIN: usize = 3;

/// A voter or a learner.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member<'a> {
    pub(super) peer: PeerId,
    pub(super) rack: Option<&'a str>,
    pub(super) is_voter: bool,
    pub(super) is_leader: bool,
    pub(super) is_caught_up: bool,
}

/// Returns whether a Raft group's learners wait for [`next_changes`]. They do not if clients wait for one of them, if replicas
/// may differ, or if a node runs version 0.1.0, which never leaves a joint configuration.
pub(super) fn holds_learners(context: &ShardContext, group: RaftGroupId) -> bool {
    let (Some(view), count) = (context.partition_view(group), context.voter_count(group)) else {
        return false;
    };
    let target = view.target();
    // While a new node is down, a second copy is worth more than independence from the other one.
    let is_up = |replica: &Replica| replica.node == context.node || context.nodes_up.contains(&replica.node);
    (count >= VOTERS_MIN || target.iter().all(is_up))
        && count % 2 == 1
        && target.len() >= VOTERS_MIN
        && view.is_reassigning()
        && context.urgency(group) == Urgency::Move
        && context.learners_with_older_records(group).is_empty()
        && !target.iter().any(|replica| context.lacks_records(group, replica.peer))
        && !view
            .nodes()
            .filter_map(|node| context.snapshot.brokers.get(&node))
            .any(Broker::runs_older_version)
        && !InternalBug::PromotedAlone.is_planted()
}

/// Returns whether a learner has caught up, and only waits for the others. Like an in-sync replica, it is not throttled.
pub(super) fn is_waiting_learner(context: &ShardContext, group: RaftGroupId, learner: PeerId) -> bool {
    context.driver.is_caught_up(group, learner) && holds_learners(context, group)
}

/// Returns the removal that must take effect with that of `first`, if five or more voters shrink by two. Pure.
pub(super) fn second_removal(
    members: &[Member<'_>],
    target: &[PeerId],
    first: PeerId,
) -> Option<MemberChange> {
    let is_voter = |peer: &PeerId| members.iter().any(|one| one.peer == *peer && one.is_voter);
    let others = || members.iter().filter(|one| one.peer != first);
    let second = others()
        .filter(|one| !target.contains(&one.peer))
        .min_by_key(|one| (one.is_leader, one.is_caught_up))?;
    let caught_up_count = others().filter(|one| one.peer != second.peer && one.is_caught_up).count();
    (members.iter().all(|one| one.is_voter)
        && target.iter().all(is_voter)
        && 2 * caught_up_count > members.len() - 2)
        .then_some(MemberChange::Remove(second.peer))
}

/// Returns the next change and the one that must take effect with it, or `None` while too few members have caught up. Pure.
pub(super) fn next_changes(
    members: &[Member<'_>],
    target: &[PeerId],
) -> Option<(MemberChange, Option<MemberChange>)> {
    let is_ready =
        |peer: &PeerId| members.iter().any(|one| one.peer == *peer && (one.is_voter || one.is_caught_up));
    let (voters, learners): (Vec<&Member<'_>>, Vec<_>) = members.iter().partition(|one| one.is_voter);
    if !target.iter().all(is_ready) {
        let ready = Vec::from_iter(learners.into_iter().filter(|one| one.is_caught_up));
        let lacks_voter = voters.iter().any(|one| !one.is_caught_up);
        return promote_two(&ready).filter(|(_, second)| lacks_voter && second.is_some());
    }
    let leaving = Vec::from_iter(voters.iter().filter(|one| !target.contains(&one.peer)));
    if leaving.is_empty() || learners.len() >= leaving.len() + 2 {
        return promote_two(&learners);
    }
    let pairs = learners.iter().filter_map(|new| {
        let old = leaving.iter().min_by_key(|old| (old.rack != new.rack, old.is_leader, old.is_caught_up))?;
        let caught_up_count =
            1 + voters.iter().filter(|one| one.is_caught_up && one.peer != old.peer).count();
        (2 * caught_up_count > voters.len()).then_some((old, new))
    });
    // The leader goes last, so that leadership moves only once.
    let (old, new) =
        pairs.min_by_key(|(old, new)| (old.is_leader, old.is_caught_up, old.rack != new.rack))?;
    Some((MemberChange::Remove(old.peer), Some(MemberChange::Promote(new.peer))))
}

/// Returns the promotion of the first learner, and of a second one, if possible in another rack.
fn promote_two(learners: &[&Member<'_>]) -> Option<(MemberChange, Option<MemberChange>)> {
    let (first, others) = learners.split_first()?;
    let second = others.iter().min_by_key(|other| other.rack == first.rack);
    Some((MemberChange::Promote(first.peer), second.map(|one| MemberChange::Promote(one.peer))))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RACKS: [&str; 4] = ["a", "b", "c", "d"];

    fn member(peer: u64, is_voter: bool) -> Member<'static> {
        let rack = Some(RACKS[peer as usize % RACKS.len()]);
        Member { peer: PeerId(peer), rack, is_voter, is_leader: false, is_caught_up: true }
    }

    fn survives_every_rack(voters: &[Member<'_>]) -> bool {
        RACKS.iter().all(|rack| 2 * voters.iter().filter(|one| one.rack == Some(rack)).count() < voters.len())
    }

    #[test]
    fn every_step_between_two_sets_of_replicas_survives_the_loss_of_any_rack() {
        let sets = (0u32..1 << 9).map(|bits| Vec::from_iter((0..9).filter(|peer| bits >> peer & 1 == 1)));
        let voters_of = |set: &[u64]| Vec::from_iter(set.iter().map(|peer| member(*peer, true)));
        let sets = Vec::from_iter(
            sets.filter(|set| [3, 5].contains(&set.len()) && survives_every_rack(&voters_of(set))),
        );
        for (old, new) in sets.iter().flat_map(|old| sets.iter().map(move |new| (old, new))) {
            if old.len() != new.len() {
                continue;
            }
            let (mut members, target) = (voters_of(old), Vec::from_iter(new.iter().copied().map(PeerId)));
            members[0].is_leader = true;
            members.extend(new.iter().filter(|peer| !old.contains(peer)).map(|peer| member(*peer, false)));
            while let Some(changes) = next_changes(&members, &target) {
                let (MemberChange::Remove(removed), Some(MemberChange::Promote(promoted))) = changes else {
                    panic!("{old:?} to {new:?}: {changes:?}")
                };
                members.retain(|one| one.peer != removed);
                members.iter_mut().for_each(|one| one.is_voter |= one.peer == promoted);
                let voters = Vec::from_iter(members.iter().copied().filter(|one| one.is_voter));
                assert!(survives_every_rack(&voters), "{old:?} to {new:?}: {voters:?}");
            }
            assert!(
                members.len() == new.len() && members.iter().all(|one| one.is_voter),
                "{old:?} to {new:?}"
            );
        }
    }

    #[test]
    fn two_voters_leave_together_only_if_a_majority_of_the_others_has_caught_up() {
        let voters = [0, 1, 2, 3, 4].map(|peer| member(peer, true));
        let target = [0, 1, 2].map(PeerId);
        assert_eq!(second_removal(&voters, &target, PeerId(4)), Some(MemberChange::Remove(PeerId(3))));
        let lagging = voters.map(|one| Member { is_caught_up: one.peer.0 > 1, ..one });
        assert_eq!(second_removal(&lagging, &target, PeerId(4)), None);
        assert_eq!(second_removal(&voters, &[0, 1, 5].map(PeerId), PeerId(4)), None, "one has yet to join");
    }

    #[test]
    fn nothing_changes_until_every_new_replica_and_a_majority_have_caught_up() {
        let members = [member(0, true), member(1, true), member(2, true), member(4, false), member(5, false)];
        let without = |lagging: &[u64]| {
            members.map(|one| Member { is_caught_up: !lagging.contains(&one.peer.0), ..one })
        };
        let (moved, grown) = ([4, 5, 2].map(PeerId), [0, 1, 2, 4, 5].map(PeerId));
        assert_eq!(next_changes(&without(&[5]), &moved), None);
        assert_eq!(next_changes(&members, &[4, 5, 6].map(PeerId)), None);
        let pair = (MemberChange::Remove(PeerId(1)), Some(MemberChange::Promote(PeerId(5))));
        assert_eq!(next_changes(&without(&[1, 2]), &moved), Some(pair));
        let pair = (MemberChange::Promote(PeerId(4)), Some(MemberChange::Promote(PeerId(5))));
        assert_eq!(next_changes(&members, &grown), Some(pair));
        assert_eq!(next_changes(&without(&[2]), &[4, 5, 6].map(PeerId)), Some(pair), "a voter is down");
        assert_eq!(next_changes(&without(&[2, 5]), &[4, 5, 6].map(PeerId)), None);
    }
}
