//! What the heartbeats of all kinds do alike: find the group, check the epoch, move the member on, watch its time.

use chronik_net::codec::{ErrorCode, Fault};
use chronik_wal::planted::{Bug, is_planted};

use super::group::ModernGroup;
use super::member::{Member, Profile, Progress, Units};
use super::{Kind, Sender};
use crate::coordinator::service::GROUPS_MAX;
use crate::coordinator::timers::TimerKey;
use crate::coordinator::{GroupCoordinator, Name};

/// While a group changes, its members send so many heartbeats in the time of one. A member learns of a change only
/// by its heartbeat, and a partition that moves needs one of each of its two owners.
const HURRY: u64 = 10;
/// But no more than so many a second, all of them together.
const HURRIED_PER_SECOND_MAX: u64 = 2_000;
const HURRIED_INTERVAL_MS_MIN: u64 = 100;
/// Nearly all sessions have been renewed by their end. They are looked at up to so much before it, many in one turn.
const LOOK_TOGETHER_MS: u64 = 100;

impl GroupCoordinator {
    /// Works on a group of one kind, and writes what that has changed. With `joins` it is made if need be.
    pub(super) fn in_group<T>(
        &mut self,
        kind: Kind,
        id: &Name,
        joins: bool,
        work: impl FnOnce(&mut Self, &mut ModernGroup) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let is_of_kind = self.modern.groups.get(id).map(|group| group.kind == kind);
        let found = match is_of_kind {
            Some(true) => self.modern.groups.remove(id),
            None if joins && self.groups.contains_key(id) => Some(self.take_over_classic(kind, id)?),
            None if joins && self.modern.groups.len() < GROUPS_MAX => {
                Some(ModernGroup::new(id.clone(), kind))
            }
            None if joins => return Err(ErrorCode::CoordinatorNotAvailable.into()),
            _ => None,
        };
        let mut group = found.ok_or_else(|| self.not_found(kind, id))?;
        group.settings = self.topics.settings(id);
        let outcome = work(self, &mut group);
        // A join that is refused leaves no group behind.
        if outcome.is_ok() || is_of_kind.is_some() || group.replaces_classic {
            self.put_back(group);
        }
        outcome
    }

    /// Brings the group's epoch and target up to the metadata and to its members.
    pub(super) fn refresh(&mut self, group: &mut ModernGroup) {
        if group.topics_seen.replace(self.modern.topics_version) != Some(self.modern.topics_version) {
            match group.kind {
                Kind::Consumer => {}
                Kind::Share => self.share_topics(group),
                Kind::Streams => group.look_at_topology(&*self.topics),
            }
            group.look_at_topics(&*self.topics);
        }
        group.assign_if_due(&*self.topics, self.clock);
    }

    /// A member has been heard, and takes its next step. Gives whether that has changed what it may use.
    pub(super) fn advance(&mut self, group: &mut ModernGroup, id: &Name, owned: Option<&Units>) -> bool {
        self.refresh(group);
        let mut has_news = false;
        if let Some(next) = group.next_step(id, owned, &*self.topics) {
            has_news = !next.assigned.keys().eq(group.members[id].current.assigned.keys());
            self.await_step(group, id, next.progress == Progress::Unrevoked);
            group.set_current(id, next);
        }
        self.renew_session(group, id);
        has_news
    }

    /// From now on a member has its rebalance timeout to do what it is told; or it has done that.
    pub(super) fn await_step(&self, group: &mut ModernGroup, id: &str, is_awaited: bool) {
        let Some(member) = group.members.get_mut(id) else { return };
        let timeout_ms = u64::try_from(member.profile.rebalance_timeout_ms).unwrap_or(0);
        member.step_ends_ms = is_awaited.then(|| self.deadline_in(timeout_ms));
    }

    pub(super) fn renew_session(&mut self, group: &mut ModernGroup, id: &Name) {
        let of_group_ms = group.limits().session_timeout_ms;
        let Some(member) = group.members.get_mut(id) else { return };
        let own_ms = member.profile.classic.as_ref().map(|classic| classic.session_timeout_ms.unsigned_abs());
        member.session_ends_ms = self.deadline_in(own_ms.map_or(of_group_ms, u64::from));
        self.watch(&group.id, id, member);
    }

    /// All members of a group that was loaded or converted begin anew: that alone removes nobody.
    pub(super) fn renew_all(&mut self, group: &mut ModernGroup) {
        for id in group.members.keys().cloned().collect::<Vec<_>>() {
            self.await_step(group, &id, group.members[&id].current.progress == Progress::Unrevoked);
            self.renew_session(group, &id);
        }
    }

    fn watch(&mut self, group: &Name, id: &Name, member: &mut Member) {
        let due_ms = due_ms(member);
        if member.timer_ms.is_none_or(|timer_ms| due_ms < timer_ms) {
            let due_ms = Some(due_ms - due_ms % LOOK_TOGETHER_MS)
                .filter(|at_ms| *at_ms > self.clock.now_ms)
                .unwrap_or(due_ms);
            member.timer_ms = Some(due_ms);
            self.timers.schedule(TimerKey::Member { group: group.clone(), member_id: id.clone() }, due_ms);
        }
    }

    /// The timer of a member has fired.
    pub(in crate::coordinator) fn member_is_due(&mut self, group_id: &Name, id: &Name) {
        let Some(mut group) = self.modern.groups.remove(group_id) else { return };
        if let Some(member) = group.members.get_mut(id) {
            member.timer_ms = None;
            if due_ms(member) > self.clock.now_ms {
                self.watch(group_id, id, member);
            } else {
                let is_silent = member.session_ends_ms <= self.clock.now_ms;
                let why = if is_silent { "its session has ended" } else { "it has not rebalanced in time" };
                tracing::info!(group = &**group_id, member = &**id, "a member is removed: {why}");
                self.expel(&mut group, id);
            }
        }
        self.put_back(group);
    }

    /// Removes a member for good: what it had is free.
    pub(super) fn expel(&mut self, group: &mut ModernGroup, id: &Name) {
        self.timers.cancel(&TimerKey::Member { group: group.id.clone(), member_id: id.clone() });
        if let Some(member) = group.remove(id) {
            group.application.member_has_gone(&member, group.members.is_empty());
            group.raise_epoch();
        }
        if group.members.is_empty() {
            group.next_target_ms = 0;
        }
    }

    /// When a member is to send its next heartbeat.
    pub(super) fn heartbeat_interval_ms(&self, group: &ModernGroup, id: &Name) -> i32 {
        let (usual_ms, count) = (group.limits().heartbeat_interval_ms, group.members.len() as u64);
        let is_hurried = (count > 1 && self.clock.now_ms < group.restless_until_ms)
            || !group.is_settled(&group.members[id])
            || group.shared.values().any(|topic| topic.is_changing());
        let hurried_ms =
            (usual_ms / HURRY).max(count * 1_000 / HURRIED_PER_SECOND_MAX).max(HURRIED_INTERVAL_MS_MIN);
        i32::try_from(if is_hurried { hurried_ms.min(usual_ms) } else { usual_ms }).unwrap_or(i32::MAX)
    }
}

impl ModernGroup {
    /// Lets a new member in, or one that is there at the epoch that it names. Epoch 0 is always right: so a member
    /// that was fenced begins again.
    pub fn admit(&mut self, id: &Name, epoch: i32, owned: Option<&Units>) -> Result<(), Fault> {
        let Some(member) = self.members.get(id) else {
            if epoch != 0 {
                return Err(self.no_member(id));
            }
            let most = self.limits().members_max;
            if self.members.len() >= most {
                let why = format!(
                    "The group has {most} members, as many as group.{}.max.size allows.",
                    self.kind.name()
                );
                return Err(Fault::new(ErrorCode::GroupMaxSizeReached, why));
            }
            self.insert(id, Member::default());
            self.raise_epoch();
            return Ok(());
        };
        let now = &member.current;
        // The answer with its new epoch may have been lost. That does no harm if it has nothing that is not its own.
        let is_harmless = || {
            self.kind == Kind::Share
                || owned.is_some_and(|owned| owned.iter().all(|unit| now.assigned.contains_key(unit)))
        };
        let is_one_behind = epoch == now.previous_epoch && epoch < now.epoch;
        if epoch == 0
            || epoch == now.epoch
            || (is_one_behind && is_harmless())
            || is_planted(Bug::AnyMemberEpoch)
        {
            return Ok(());
        }
        let why = format!(
            "The member is at epoch {}, not {epoch}: it must give up all that it has, and join again.",
            now.epoch
        );
        Err(Fault::new(ErrorCode::FencedMemberEpoch, why))
    }

    pub fn no_member(&self, id: &str) -> Fault {
        Fault::new(ErrorCode::UnknownMemberId, format!("Member {id} is not a member of group {}.", self.id))
    }

    /// A member's profile with what every request says of its sender.
    pub fn profile_by(
        &self,
        id: &Name,
        sender: &Sender<'_>,
        rack_id: Option<&Name>,
        timeout_ms: i32,
    ) -> Profile {
        let mut profile = self.members[id].profile.clone();
        if (&*profile.client_id, &*profile.client_host) != (sender.client_id, sender.client_host) {
            (profile.client_id, profile.client_host) = (sender.client_id.into(), sender.client_host.into());
        }
        profile.rack_id = rack_id.cloned().or(profile.rack_id);
        if timeout_ms != -1 {
            profile.rebalance_timeout_ms = timeout_ms;
        }
        profile
    }

    /// As [`Self::set_profile`]; another subscription takes a new epoch.
    pub fn resubscribe(&mut self, id: &Name, profile: Profile) {
        let before = &self.members[id].profile;
        if before.topic_names != profile.topic_names || before.topic_regex != profile.topic_regex {
            self.raise_epoch();
        }
        self.set_profile(id, profile);
    }
}

fn due_ms(member: &Member) -> u64 {
    member.session_ends_ms.min(member.step_ends_ms.unwrap_or(u64::MAX))
}
