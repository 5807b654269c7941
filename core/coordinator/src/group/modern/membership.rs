//! Heartbeat handling common to all group kinds: finding the group, checking the epoch, reconciling the
//! member and tracking its timeouts.

use chronik_net_codec::{ApiError, ErrorCode};
use chronik_wal_format::planted::{Bug, is_planted};

use super::group::ModernGroup;
use super::member::{Member, MemberMetadata, ReconciliationState, Units};
use super::{Kind, Sender};
use crate::group::service::GROUPS_MAX;
use crate::timers::TimerKey;
use crate::{GroupCoordinator, Name};

/// Factor by which the heartbeat interval is shortened while a group is rebalancing. A member learns of
/// changes only through heartbeats, and moving a partition takes a heartbeat from the old owner and another
/// from the new owner.
const HEARTBEAT_SPEEDUP: u64 = 10;
/// Maximum number of heartbeats per second from a whole group at the shortened interval.
const FAST_HEARTBEATS_PER_SECOND_MAX: u64 = 2_000;
const FAST_HEARTBEAT_INTERVAL_MS_MIN: u64 = 100;
/// Granularity to which member timers are rounded down, so that many timers fire in the same shard step.
/// Nearly all sessions have been renewed by the time their timer fires.
const TIMER_GRANULARITY_MS: u64 = 100;

impl GroupCoordinator {
    /// Runs `work` on a group of the given kind and appends the resulting changes. If `may_create` is set, a
    /// missing group is created.
    pub(super) fn with_modern_group<T>(
        &mut self,
        kind: Kind,
        id: &Name,
        may_create: bool,
        work: impl FnOnce(&mut Self, &mut ModernGroup) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        let is_of_kind = self.modern.groups.get(id).map(|group| group.kind == kind);
        let found = match is_of_kind {
            Some(true) => self.modern.groups.remove(id),
            None if may_create && self.groups.contains_key(id) => Some(self.replace_classic_group(kind, id)?),
            None if may_create && self.modern.groups.len() < GROUPS_MAX => {
                Some(ModernGroup::new(id.clone(), kind))
            }
            None if may_create => return Err(ErrorCode::CoordinatorNotAvailable.into()),
            _ => None,
        };
        let mut group = found.ok_or_else(|| self.not_found(kind, id))?;
        group.settings = self.topics.settings(id);
        let outcome = work(self, &mut group);
        // Do not create a group for a rejected join.
        if outcome.is_ok() || is_of_kind.is_some() || group.replaces_classic {
            self.reinsert_and_persist(group);
        }
        outcome
    }

    /// Updates the group epoch and target assignment to reflect the current metadata and members.
    pub(super) fn refresh_target_assignment(&mut self, group: &mut ModernGroup) {
        if group.checked_topics_version.replace(self.modern.topics_version)
            != Some(self.modern.topics_version)
        {
            match group.kind {
                Kind::Consumer => {}
                Kind::Share => self.initialize_share_states(group),
                Kind::Streams => group.recheck_topology(&*self.topics),
            }
            group.recheck_topics(&*self.topics);
        }
        group.assign_if_due(&*self.topics, self.clock);
    }

    /// Performs a member's next reconciliation step and renews its session. Returns whether its assignment
    /// changed.
    pub(super) fn reconcile_member(
        &mut self,
        group: &mut ModernGroup,
        id: &Name,
        owned: Option<&Units>,
    ) -> bool {
        self.refresh_target_assignment(group);
        let mut has_changes = false;
        if let Some(next) = group.next_assignment(id, owned, &*self.topics) {
            has_changes = !next.assigned.keys().eq(group.members[id].current.assigned.keys());
            self.set_rebalance_deadline(group, id, next.state == ReconciliationState::Unrevoked);
            group.set_current_assignment(id, next);
        }
        self.renew_session(group, id);
        has_changes
    }

    /// Starts the rebalance timeout within which a member must complete the requested step, or clears it if
    /// `is_awaited` is false.
    pub(super) fn set_rebalance_deadline(&self, group: &mut ModernGroup, id: &str, is_awaited: bool) {
        let Some(member) = group.members.get_mut(id) else { return };
        let timeout_ms = u64::try_from(member.metadata.rebalance_timeout_ms).unwrap_or(0);
        member.rebalance_deadline_ms = is_awaited.then(|| self.deadline_in(timeout_ms));
    }

    pub(super) fn renew_session(&mut self, group: &mut ModernGroup, id: &Name) {
        let group_timeout_ms = group.limits().session_timeout_ms;
        let Some(member) = group.members.get_mut(id) else { return };
        let member_timeout_ms =
            member.metadata.classic.as_ref().map(|classic| classic.session_timeout_ms.unsigned_abs());
        member.session_deadline_ms = self.deadline_in(member_timeout_ms.map_or(group_timeout_ms, u64::from));
        self.schedule_member_timer(&group.id, id, member);
    }

    /// Restarts the timeouts of all members of a loaded or converted group, so that loading or converting
    /// does not expire any member.
    pub(super) fn restart_member_timeouts(&mut self, group: &mut ModernGroup) {
        for id in group.members.keys().cloned().collect::<Vec<_>>() {
            self.set_rebalance_deadline(
                group,
                &id,
                group.members[&id].current.state == ReconciliationState::Unrevoked,
            );
            self.renew_session(group, &id);
        }
    }

    fn schedule_member_timer(&mut self, group: &Name, id: &Name, member: &mut Member) {
        let due_ms = member_deadline_ms(member);
        if member.timer_ms.is_none_or(|timer_ms| due_ms < timer_ms) {
            let due_ms = Some(due_ms - due_ms % TIMER_GRANULARITY_MS)
                .filter(|at_ms| *at_ms > self.clock.now_ms)
                .unwrap_or(due_ms);
            member.timer_ms = Some(due_ms);
            self.timers.schedule(TimerKey::Member { group: group.clone(), member_id: id.clone() }, due_ms);
        }
    }

    /// Handles a member's timer.
    pub(crate) fn on_member_timer(&mut self, group_id: &Name, id: &Name) {
        let Some(mut group) = self.modern.groups.remove(group_id) else { return };
        if let Some(member) = group.members.get_mut(id) {
            member.timer_ms = None;
            if member_deadline_ms(member) > self.clock.now_ms {
                self.schedule_member_timer(group_id, id, member);
            } else {
                let is_session_expired = member.session_deadline_ms <= self.clock.now_ms;
                let reason = if is_session_expired {
                    "its session timed out"
                } else {
                    "it exceeded its rebalance timeout"
                };
                tracing::info!(group = &**group_id, member = &**id, "removing a group member: {reason}");
                self.remove_member(&mut group, id);
            }
        }
        self.reinsert_and_persist(group);
    }

    /// Removes a member permanently and releases its units.
    pub(super) fn remove_member(&mut self, group: &mut ModernGroup, id: &Name) {
        self.timers.cancel(&TimerKey::Member { group: group.id.clone(), member_id: id.clone() });
        if let Some(member) = group.remove(id) {
            group.application.on_member_removed(&member, group.members.is_empty());
            group.bump_epoch();
        }
        if group.members.is_empty() {
            group.next_assignment_ms = 0;
        }
    }

    /// Returns the interval until a member's next heartbeat.
    pub(super) fn heartbeat_interval_ms(&self, group: &ModernGroup, id: &Name) -> i32 {
        let (configured_ms, count) = (group.limits().heartbeat_interval_ms, group.members.len() as u64);
        let is_fast = (count > 1 && self.clock.now_ms < group.fast_heartbeats_until_ms)
            || !group.is_reconciled(&group.members[id])
            || group.share_topics.values().any(|topic| topic.is_changing());
        let fast_interval_ms = (configured_ms / HEARTBEAT_SPEEDUP)
            .max(count * 1_000 / FAST_HEARTBEATS_PER_SECOND_MAX)
            .max(FAST_HEARTBEAT_INTERVAL_MS_MIN);
        i32::try_from(if is_fast { fast_interval_ms.min(configured_ms) } else { configured_ms })
            .unwrap_or(i32::MAX)
    }
}

impl ModernGroup {
    /// Adds a new member, or validates the epoch of an existing one. Epoch 0 is always accepted, so that a
    /// fenced member can rejoin.
    pub(crate) fn add_member_or_check_epoch(
        &mut self,
        id: &Name,
        epoch: i32,
        owned: Option<&Units>,
    ) -> Result<(), ApiError> {
        let Some(member) = self.members.get(id) else {
            if epoch != 0 {
                return Err(self.unknown_member_error(id));
            }
            let members_max = self.limits().members_max;
            if self.members.len() >= members_max {
                let reason = format!(
                    "The group has reached its limit of {members_max} members (group.{}.max.size).",
                    self.kind.name()
                );
                return Err(ApiError::new(ErrorCode::GroupMaxSizeReached, reason));
            }
            self.insert(id, Member::default());
            self.bump_epoch();
            return Ok(());
        };
        let current = &member.current;
        // The response with the new epoch may have been lost. That is harmless if the member owns only units
        // that are assigned to it.
        let owns_only_assigned = || {
            self.kind == Kind::Share
                || owned.is_some_and(|owned| owned.iter().all(|unit| current.assigned.contains_key(unit)))
        };
        let is_previous_epoch = epoch == current.previous_epoch && epoch < current.epoch;
        if epoch == 0
            || epoch == current.epoch
            || (is_previous_epoch && owns_only_assigned())
            || is_planted(Bug::AnyMemberEpoch)
        {
            return Ok(());
        }
        let reason = format!(
            "The member is at epoch {}, not {epoch}. It must abandon its assignment and rejoin the group.",
            current.epoch
        );
        Err(ApiError::new(ErrorCode::FencedMemberEpoch, reason))
    }

    pub(crate) fn unknown_member_error(&self, id: &str) -> ApiError {
        ApiError::new(
            ErrorCode::UnknownMemberId,
            format!("Member {id} is not a member of group {}.", self.id),
        )
    }

    /// Returns a member's profile, updated with the client details that every request carries.
    pub(crate) fn updated_member_metadata(
        &self,
        id: &Name,
        sender: &Sender<'_>,
        rack_id: Option<&Name>,
        timeout_ms: i32,
    ) -> MemberMetadata {
        let mut metadata = self.members[id].metadata.clone();
        if (&*metadata.client_id, &*metadata.client_host) != (sender.client_id, sender.client_host) {
            (metadata.client_id, metadata.client_host) = (sender.client_id.into(), sender.client_host.into());
        }
        metadata.rack_id = rack_id.cloned().or(metadata.rack_id);
        if timeout_ms != -1 {
            metadata.rebalance_timeout_ms = timeout_ms;
        }
        metadata
    }

    /// Like [`Self::set_member_metadata`], but also increments the group epoch if the subscription changed.
    pub(crate) fn resubscribe(&mut self, id: &Name, metadata: MemberMetadata) {
        let before = &self.members[id].metadata;
        if before.topic_names != metadata.topic_names || before.topic_regex != metadata.topic_regex {
            self.bump_epoch();
        }
        self.set_member_metadata(id, metadata);
    }
}

fn member_deadline_ms(member: &Member) -> u64 {
    member.session_deadline_ms.min(member.rebalance_deadline_ms.unwrap_or(u64::MAX))
}
