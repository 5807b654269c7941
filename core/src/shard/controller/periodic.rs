//! What shard 0 looks after by itself, now and then: its own part in the cluster, what waits, and, where it
//! leads the metadata group, the members of that group.

use super::ControllerHost;
use chronik_net::peer::handshake::{GROUPS_FROM, VERSION_MAX};
use chronik_raft::leadership::Leadership;
use chronik_raft::membership::{Members, Step, next_step};
use chronik_wal::types::{PeerId, RaftGroupId};

use super::ControllerReply;
use super::proposals::PlanAsker;
use super::state::propose_metadata_image;
use crate::config::topic::is_compacting;
use crate::shard::Timer;
use crate::shard::context::ShardContext;

/// How often these tasks run on a node with others.
const RUN_EVERY_MS: u64 = 200;

impl ControllerHost {
    /// Sets the time of the next [`ControllerHost::run_periodic_tasks`], unless it is due earlier.
    pub(crate) fn run_tasks_within(&mut self, context: &mut ShardContext, ms: u64) {
        let at_ms = context.now.mono_ms + ms;
        if self.tasks_at_ms.is_some_and(|set_ms| set_ms <= at_ms) {
            return;
        }
        if let Some(later_ms) = self.tasks_at_ms.replace(at_ms) {
            context.timers.remove(&(later_ms, Timer::Controller));
        }
        context.set_timer(at_ms, Timer::Controller);
    }

    /// Runs everything that is not an answer to something. `is_image_under_way` says that an image is about
    /// to take the place of the metadata log.
    pub(crate) fn run_periodic_tasks(&mut self, context: &mut ShardContext, is_image_under_way: bool) {
        if let Some(at_ms) = self.tasks_at_ms.take() {
            context.timers.remove(&(at_ms, Timer::Controller));
        }
        // ORDER: before members change, which ends that a node alone knows all (`recency.rs`).
        let may_lag = self.stay_recent(context);
        self.bootstrap(context);
        self.register(context);
        self.proceed_all(context);
        self.tell_again(context);
        self.change_metadata_members(context, is_image_under_way);
        self.grow_internal_topics(context);
        self.allow_features(context);
        let waits = may_lag
            || !self.forwards.is_empty()
            || !self.id_waiters.is_empty()
            || !self.is_registered(context.node);
        if self.has_others() || waits {
            self.run_tasks_within(context, RUN_EVERY_MS);
        }
    }

    /// Gives internal topics the replicas that more brokers allow.
    fn grow_internal_topics(&mut self, context: &mut ShardContext) {
        let Some(controller) = &mut self.controller else { return };
        if !self.unproposed.is_empty() {
            return;
        }
        let plan = controller.plan_growth(self.builder.current()).map(|()| ControllerReply::Done);
        if !plan.commands.is_empty() {
            self.carry_plan(context, PlanAsker::Controller, plan, u32::MAX);
        }
    }

    /// Allows what an older chronik could not read, once every broker has been seen to run a newer one.
    fn allow_features(&mut self, context: &mut ShardContext) {
        let Some(controller) = &mut self.controller else { return };
        let (up, older) = (&context.nodes_up, &context.older_nodes);
        let brokers = controller.planned().brokers();
        if brokers.is_empty() || !self.unproposed.is_empty() {
            return;
        }
        let are_all_up = brokers.keys().all(|node| *node == context.node || up.contains(node));
        let oldest =
            brokers.keys().filter_map(|node| older.get(node)).min().map_or(VERSION_MAX, |version| *version);
        let policy = self.builder.current().layers.effective("log.cleanup.policy").unwrap_or_default();
        let mut plan = controller.plan_fewer_features(oldest);
        if are_all_up && plan.commands.is_empty() && oldest >= GROUPS_FROM {
            plan = controller.plan_features(oldest, is_compacting(&policy));
        }
        if !plan.commands.is_empty() {
            self.carry_plan(context, PlanAsker::Controller, plan.map(|()| ControllerReply::Done), u32::MAX);
        }
    }

    /// Brings the members of the metadata group to what they are to be, one change at a time.
    fn change_metadata_members(&mut self, context: &mut ShardContext, is_image_under_way: bool) {
        let group = RaftGroupId::METADATA;
        let Some(Leadership::Leader { .. }) = context.driver.leadership(group) else { return };
        let placed = self.state.metadata_replicas();
        let is_complete = placed.is_complete();
        let target: Vec<PeerId> = placed.target().iter().map(|member| member.peer).collect();
        let (Some(configuration), Some(state)) =
            (context.driver.configuration(group), context.driver.state(group))
        else {
            return;
        };
        if target.is_empty() {
            return;
        }
        let members = Members {
            own: state.peer,
            replaced: &placed.replaced(),
            is_caught_up: |peer| context.driver.is_caught_up(group, peer),
            may_be_filled: |_| true,
        };
        match next_step(configuration, &target, &members) {
            Step::Wait => {}
            Step::Reached if is_complete => {}
            // It may bring or take a member for a target that is another by now.
            Step::Reached if context.driver.is_changing_members(group) => {}
            Step::Reached => {
                let Some(controller) = &mut self.controller else { return };
                let placed = self.state.metadata_replicas();
                let plan =
                    controller.plan_completed_metadata_placement(placed).map(|()| ControllerReply::Done);
                self.carry_plan(context, PlanAsker::Controller, plan, u32::MAX);
            }
            Step::Change(change) => {
                // A joiner begins with nothing but the list of members: the metadata come as an image, never
                // as a log from its first entry on, which would not begin with what the founders began with.
                if context.driver.log_start(group).unwrap_or_default().index.0 == 0 {
                    if !is_image_under_way {
                        propose_metadata_image(context);
                    }
                    return;
                }
                match context.driver.change_member(group, change) {
                    Ok(_) => tracing::info!(?change, "the metadata group changes"),
                    Err(error) => tracing::debug!(%error, "the metadata group cannot change now"),
                }
            }
        }
    }
}
