//! Computes one member's next reconciliation step towards its target assignment. Pure.
//!
//! A member that owns units (partitions or tasks) outside its target stays at its epoch, in state
//! `Unrevoked`, until it confirms that it has revoked them. It then moves to the target epoch and is assigned
//! every target unit that no other member owns. If the member now has its whole target, its state is
//! `Stable`. Otherwise its state is `Unreleased` until the other members have released the remaining units.
//!
//! ```text
//! Unrevoked (same epoch) ─▶ Unreleased (target epoch) ─▶ Stable (target epoch)
//! ```

use std::collections::BTreeSet;

use chronik_wal_format::planted::{Bug, is_planted};

use super::Kind;
use super::group::ModernGroup;
use super::member::{
    CurrentAssignment, Member, ReconciliationState, Unit, UnitSource, Units, UnitsWithEpochs,
};
use super::records::GroupPart;
use crate::{Name, Topics};

impl ModernGroup {
    /// Returns a member's next assignment, or `None` if nothing changes. `owned` is the set of units that the
    /// member reports; if absent, the member is assumed to own everything it was assigned.
    pub(crate) fn next_assignment(
        &self,
        id: &Name,
        owned: Option<&Units>,
        topics: &dyn Topics,
    ) -> Option<CurrentAssignment> {
        let member = self.members.get(id)?;
        let current = &member.current;
        let may_own = |units: &UnitsWithEpochs| {
            self.kind != Kind::Share
                && units.keys().any(|unit| owned.is_none_or(|owned| owned.contains(unit)))
        };
        // Topics that the member has unsubscribed from are revoked immediately, before a new target is
        // computed.
        let has_new_metadata = || self.changed_parts.contains(&GroupPart::Member(id.clone()));
        match current.state {
            ReconciliationState::Stable if current.epoch == self.target_epoch && !has_new_metadata() => {
                return None;
            }
            ReconciliationState::Unrevoked if may_own(&current.revoking) => return None,
            _ => {}
        }
        let target = self.subscribed_target(member, topics);
        let (mut assigned, revoking): (UnitsWithEpochs, UnitsWithEpochs) =
            current.assigned.clone().into_iter().partition(|(unit, _)| target.contains(unit));
        let previous_epoch = current.epoch;
        if may_own(&revoking) {
            return Some(CurrentAssignment {
                epoch: current.epoch,
                previous_epoch,
                state: ReconciliationState::Unrevoked,
                assigned,
                revoking,
            });
        }
        let (epoch, mut next_state) = (self.target_epoch, ReconciliationState::Stable);
        for unit in target.into_iter().filter(|unit| !current.assigned.contains_key(unit)) {
            if self.is_held_by_other_member(id, unit) {
                next_state = ReconciliationState::Unreleased;
            } else {
                assigned.insert(unit.clone(), epoch);
            }
        }
        let has_changed = (epoch, next_state, &assigned) != (current.epoch, current.state, &current.assigned);
        has_changed.then(|| CurrentAssignment {
            epoch,
            previous_epoch,
            state: next_state,
            assigned,
            revoking: UnitsWithEpochs::new(),
        })
    }

    /// Returns the member's target assignment, restricted to topics that it still subscribes to.
    fn subscribed_target<'a>(&self, member: &'a Member, topics: &dyn Topics) -> BTreeSet<&'a Unit> {
        let ids: BTreeSet<_> =
            self.subscription(member).filter_map(|name| Some(topics.topic(name)?.id)).collect();
        member.target.iter().filter(|(source, _)| source.topic().is_none_or(|id| ids.contains(id))).collect()
    }

    /// Whether another member prevents this member from being assigned a unit. In a streams group, members in
    /// the same process share one state directory per task, so only one of them may hold the task, whether as
    /// active or as standby.
    pub(crate) fn is_held_by_other_member(&self, id: &Name, unit: &Unit) -> bool {
        if is_planted(Bug::AssignedWhileOwned) {
            return false;
        }
        let process = |id: &Name| self.members.get(id).map(|member| &member.metadata.process_id);
        let is_in_process = |source: UnitSource| {
            self.owners_of(&(source, unit.1)).any(|other| other != id && process(other) == process(id))
        };
        let is_owned = || self.owners_of(unit).any(|other| other != id);
        match &unit.0 {
            UnitSource::Topic(_) => is_owned(),
            UnitSource::Active(subtopology_id) => {
                is_owned() || is_in_process(UnitSource::Standby(subtopology_id.clone()))
            }
            UnitSource::Standby(subtopology_id) => {
                is_in_process(UnitSource::Active(subtopology_id.clone())) || is_in_process(unit.0.clone())
            }
        }
    }
}
