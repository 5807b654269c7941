//! The join phase of a rebalance: starting it, waiting for members, and forming the next generation.

use kafka_protocol::ResponseError;

use super::join::join_response;
use super::{Group, InitialDelay, State};
use crate::Name;
use crate::group::appends::Completion;
use crate::group::service::GroupCoordinator;
use crate::group::store::Change;
use crate::timers::TimerKey;

impl GroupCoordinator {
    /// Called after a member joins or leaves. Starts a rebalance, or completes the current join phase if all
    /// members have joined.
    pub(crate) fn prepare_rebalance_or_complete_join(&mut self, group: &mut Group) {
        match group.state {
            State::Empty | State::CompletingRebalance | State::Stable => self.prepare_rebalance(group),
            State::PreparingRebalance => self.complete_join_if_all_joined(group),
            State::Dead => {}
        }
    }

    /// Begins a rebalance.
    pub(crate) fn prepare_rebalance(&mut self, group: &mut Group) {
        if group.state == State::CompletingRebalance {
            self.propagate_assignment_error(group, ResponseError::RebalanceInProgress);
        }
        group.pending_sync.clear();
        self.timers.cancel(&TimerKey::Sync(group.id.clone()));
        let is_initial = group.state == State::Empty;
        group.transition(State::PreparingRebalance, self.clock.wall_ms);
        if is_initial {
            // No member is waiting for an assignment yet, so give other members time to join instead of
            // rebalancing once per member.
            let delay_ms = self.initial_delay_ms();
            let remaining_ms = group.rebalance_timeout_ms().saturating_sub(delay_ms);
            self.schedule_initial_delay(group, delay_ms, remaining_ms);
        } else if group.have_all_joined() {
            self.complete_join(group);
        } else {
            self.schedule_join(group, group.rebalance_timeout_ms());
        }
    }

    /// Ends the join phase if all members have joined, unless the initial delay is running.
    pub(crate) fn complete_join_if_all_joined(&mut self, group: &mut Group) {
        let can_complete_early =
            group.state == State::PreparingRebalance && group.previous_state != State::Empty;
        if can_complete_early && group.have_all_joined() {
            self.complete_join(group);
        }
    }

    /// Called after a member has timed out. Ends the join phase if all remaining members have joined. As in
    /// Kafka, the initial delay is ignored in this case.
    pub(crate) fn complete_join_after_removal(&mut self, group: &mut Group) {
        if group.state == State::PreparingRebalance && group.have_all_joined() {
            self.complete_join(group);
        }
    }

    /// Ends the join phase with the members that have joined. The group starts a new generation or becomes
    /// empty.
    pub(crate) fn complete_join(&mut self, group: &mut Group) {
        self.timers.cancel(&TimerKey::Join(group.id.clone()));
        group.initial_delay = None;
        if group.state == State::Dead {
            return;
        }
        self.remove_members_that_did_not_rejoin(group);
        if !group.elect_joined_leader() && !group.members.is_empty() {
            // Only static members are left and none has rejoined. Wait until one rejoins or their sessions
            // expire.
            self.schedule_join(group, group.rebalance_timeout_ms());
            return;
        }
        group.init_next_generation(self.clock.wall_ms);
        if group.members.is_empty() {
            let value = group.to_record(&Default::default());
            // If this append fails, the next coordinator loads the previous generation, whose members then
            // time out.
            self.append(
                vec![Change::Group { group: group.id.clone(), value: Some(value) }],
                Completion::Nothing,
            );
            return;
        }
        self.respond_to_joins(group);
        let deadline_ms = self.deadline_in(group.rebalance_timeout_ms());
        self.timers.schedule(TimerKey::Sync(group.id.clone()), deadline_ms);
    }

    fn remove_members_that_did_not_rejoin(&mut self, group: &mut Group) {
        let missing: Vec<Name> = group
            .members
            .values()
            .filter(|member| member.awaiting_join.is_none() && member.group_instance_id.is_none())
            .map(|member| member.id.clone())
            .collect();
        for member_id in missing {
            self.cancel_session_timer(group, &member_id);
            if let Some(member) = group.remove(&member_id) {
                self.fail_pending_requests(member, ResponseError::UnknownMemberId);
            }
        }
    }

    fn respond_to_joins(&mut self, group: &mut Group) {
        let member_ids: Vec<Name> = group.members.keys().cloned().collect();
        for member_id in member_ids {
            let members =
                if group.is_leader(&member_id) { group.join_response_members() } else { Vec::new() };
            let response = join_response(group, &member_id).with_members(members);
            let Some(member) = group.members.get_mut(&member_id) else { continue };
            member.is_new = false;
            if let Some(waiter) = member.awaiting_join.take() {
                self.reply_join(waiter, response);
            }
            group.pending_sync.insert(member_id.clone());
            self.restart_session(group, &member_id);
        }
    }

    fn initial_delay_ms(&self) -> u64 {
        u64::try_from(self.config.initial_rebalance_delay_ms).unwrap_or(0)
    }

    fn schedule_initial_delay(&mut self, group: &mut Group, delay_ms: u64, remaining_ms: u64) {
        group.initial_delay = Some(InitialDelay { delay_ms, remaining_ms, new_member_added: false });
        self.schedule_join(group, delay_ms);
    }

    fn schedule_join(&mut self, group: &Group, delay_ms: u64) {
        let deadline_ms = self.deadline_in(delay_ms);
        self.timers.schedule(TimerKey::Join(group.id.clone()), deadline_ms);
    }

    /// Handles the expiry of the rebalance timeout or of one period of the initial delay.
    pub(crate) fn on_join_timeout(&mut self, name: &Name) {
        let Some(mut group) = self.take_group(name) else { return };
        match group.initial_delay {
            Some(delay) if delay.new_member_added && delay.remaining_ms > 0 => {
                let next_ms = self.initial_delay_ms().min(delay.remaining_ms);
                let remaining_ms = delay.remaining_ms.saturating_sub(delay.delay_ms);
                self.schedule_initial_delay(&mut group, next_ms, remaining_ms);
            }
            _ if group.state == State::PreparingRebalance => self.complete_join(&mut group),
            _ => {}
        }
        self.put_group(group);
    }
}
