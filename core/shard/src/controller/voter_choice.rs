//! Chooses the voters of the metadata quorum (core/docs/safety.md, rule 41). Pure; used by the active controller.
//!
//! Invariants: only a member that is up becomes a voter, and a majority of the chosen voters is up. The choice is stable:
//! once it is carried out, it is the same again.

use std::collections::{BTreeMap, BTreeSet};

use chronik_wal::types::{NodeId, PeerId};

/// The numbers of voters, the preferred one last. More than five would slow every change, and gain little.
const VOTER_COUNTS: [usize; 2] = [3, 5];

/// Whether the active controller can count on a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Presence {
    /// It is reachable and has caught up.
    Up,
    /// It is not, but may just be restarting.
    Absent,
    /// It has been absent for too long.
    Dead,
}

/// A voter or an observer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member<'a> {
    pub(super) node: NodeId,
    pub(super) peer: PeerId,
    pub(super) rack: Option<&'a str>,
    pub(super) is_voter: bool,
    pub(super) is_leader: bool,
    /// Whether its node was removed, or has another data directory.
    pub(super) is_leaving: bool,
    pub(super) presence: Presence,
}

/// The failures that a set of voters survives, apart from its dead ones.
#[derive(Debug)]
pub(super) struct Tolerance<'a> {
    /// The number of further voters that may fail; negative without a majority.
    pub(super) nodes: isize,
    /// A rack without which there is no majority.
    pub(super) needed_rack: Option<&'a str>,
}

impl<'a> Tolerance<'a> {
    pub(super) fn of(voters: &[&Member<'a>]) -> Self {
        let live = || voters.iter().filter(|voter| voter.presence != Presence::Dead);
        let nodes = live().count() as isize - (voters.len() / 2 + 1) as isize;
        let mut by_rack = BTreeMap::<&str, isize>::new();
        live().filter_map(|voter| voter.rack).for_each(|rack| *by_rack.entry(rack).or_default() += 1);
        let fullest = by_rack.into_iter().max_by_key(|(_, count)| *count);
        Self { nodes, needed_rack: fullest.filter(|(_, count)| *count > nodes).map(|(rack, _)| rack) }
    }
}

/// Returns the members that should vote, or `None` if the voters must stay as they are for now.
pub(super) fn choose_voters(members: &[Member<'_>]) -> Option<BTreeSet<PeerId>> {
    let voters = || members.iter().filter(|member| member.is_voter);
    // A voter that may be restarting is replaced only together with one that must be.
    if voters().any(|voter| voter.presence == Presence::Absent)
        && !voters().any(|voter| voter.is_leaving || voter.presence == Presence::Dead)
    {
        return None;
    }
    let has_majority_up = |chosen: &Vec<&Member<'_>>| {
        2 * chosen.iter().filter(|voter| voter.presence == Presence::Up).count() > chosen.len()
    };
    let choices = VOTER_COUNTS.into_iter().filter_map(|count| spread(members, count)).filter(has_majority_up);
    let best = choices.max_by_key(|chosen| {
        let tolerance = Tolerance::of(chosen);
        (tolerance.nodes > 0 && tolerance.needed_rack.is_none(), tolerance.nodes)
    })?;
    Some(best.into_iter().map(|voter| voter.peer).collect())
}

/// Picks members round-robin across racks, and prefers the current voters. Returns `None` if there are too few.
fn spread<'m, 'a>(members: &'m [Member<'a>], count: usize) -> Option<Vec<&'m Member<'a>>> {
    let may_vote = |one: &&Member<'_>| !one.is_leaving && (one.is_voter || one.presence == Presence::Up);
    let (mut candidates, mut chosen) = (Vec::from_iter(members.iter().filter(may_vote)), Vec::new());
    while chosen.len() < count {
        let order = |one: &Member<'_>| {
            let is_rack_mate = |other: &&&Member<'_>| one.rack.is_some() && other.rack == one.rack;
            let rack_mate_count = chosen.iter().filter(is_rack_mate).count();
            (one.presence, rack_mate_count, !one.is_voter, !one.is_leader, one.node)
        };
        let next = (0..candidates.len()).min_by_key(|at| order(candidates[*at]))?;
        chosen.push(candidates.swap_remove(next));
    }
    Some(chosen)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Each member is a rack (`-` for none) and a state: a voter or observer that is up (`V`, `O`) or dead (`v`, `o`), or a
    /// voter that is absent (`?`) or leaving (`L`). The first one leads.
    fn members(text: &str) -> Vec<Member<'_>> {
        let numbered = (1..).zip(text.split(' '));
        Vec::from_iter(numbered.map(|(node, word)| Member {
            node: NodeId(node),
            peer: PeerId(node as u64),
            rack: Some(&word[..1]).filter(|rack| *rack != "-"),
            is_voter: !word.ends_with(['O', 'o']),
            is_leader: node == 1,
            is_leaving: word.ends_with('L'),
            presence: match &word[1..] {
                "v" | "o" => Presence::Dead,
                "?" => Presence::Absent,
                _ => Presence::Up,
            },
        }))
    }

    #[test]
    fn three_or_five_voters_are_spread_over_the_racks_and_dead_ones_are_replaced() {
        for (text, expected) in [
            ("-V -V -V -V", &[1, 2, 3][..]),
            ("-V -V -V -O -O", &[1, 2, 3, 4, 5]),
            ("-V -V -V -V -V -V -V", &[1, 2, 3, 4, 5]),
            ("-V -V -v -V -V -O", &[1, 2, 4, 5, 6]),
            ("-V -V -v -V -V", &[1, 2, 3, 4, 5]),
            ("-V -V -v -v -V", &[1, 2, 5]),
            ("-V -V -v -o", &[1, 2, 3]),
            ("-V -V -? -V -V -O", &[]),
            ("-V -v -? -V -V -O -O", &[1, 4, 5, 6, 7]),
            ("-L -V -V -V -V", &[2, 3, 4]),
            ("-V -V -L -o -o", &[]),
            ("-V -O -O -o -o -o", &[1, 2, 3]),
            ("aV aV aV bV bV cO cO", &[1, 2, 4, 5, 6]),
            ("aV aV aV bV cV", &[1, 4, 5]),
            ("aV av bV bV cV", &[1, 3, 5]),
            ("aV aV bV bv cv cO cO bO", &[1, 2, 3, 6, 7]),
            ("aV aV bV bV cv co", &[1, 2, 3, 4, 5]),
            ("aV aV aV aV aV bO bO", &[1, 2, 3, 6, 7]),
        ] {
            let chosen = choose_voters(&members(text)).unwrap_or_default();
            assert_eq!(Vec::from_iter(chosen.iter().map(|peer| peer.0)), expected, "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_choice_is_stable_and_keeps_the_leader(text in "[abcd-]V( [abcd-][VOvo]){3,11}") {
            let mut members = members(&text);
            if let Some(chosen) = choose_voters(&members) {
                prop_assert!(VOTER_COUNTS.contains(&chosen.len()) && chosen.contains(&PeerId(1)));
                for member in &mut members {
                    let votes = chosen.contains(&member.peer);
                    prop_assert!(!votes || member.is_voter || member.presence == Presence::Up);
                    member.is_voter = votes;
                }
                prop_assert_eq!(choose_voters(&members), Some(chosen));
            }
        }
    }
}
