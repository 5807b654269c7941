//! Background tasks of shard 0: this node's cluster membership, retries of pending requests and, on the
//! active controller, membership changes of the metadata quorum.

use chronik_core_config::topic::is_compacting;
use chronik_net_codec::peer_protocol::{GROUPS_FROM, TIERING_FROM, VERSION_MAX};

use super::proposals::PlanRequester;
use super::{ControllerHost, ControllerReply};
use crate::Timer;
use crate::context::ShardContext;

/// Interval of these tasks in a cluster with more than one node.
const RUN_EVERY_MS: u64 = 200;

impl ControllerHost {
    /// Schedules [`ControllerHost::run_periodic_tasks`] to run in `ms` milliseconds, unless it is already
    /// scheduled to run earlier.
    pub(crate) fn schedule_periodic_tasks(&mut self, context: &mut ShardContext, ms: u64) {
        let at_ms = context.now.mono_ms + ms;
        if self.tasks_at_ms.is_some_and(|scheduled_ms| scheduled_ms <= at_ms) {
            return;
        }
        if let Some(later_ms) = self.tasks_at_ms.replace(at_ms) {
            context.timers.remove(&(later_ms, Timer::Controller));
        }
        context.set_timer(at_ms, Timer::Controller);
    }

    /// Runs the background tasks. `is_image_in_progress` means that a metadata image is about to replace the
    /// metadata log.
    pub(crate) fn run_periodic_tasks(&mut self, context: &mut ShardContext, is_image_in_progress: bool) {
        if let Some(at_ms) = self.tasks_at_ms.take() {
            context.timers.remove(&(at_ms, Timer::Controller));
        }
        // ORDER: check metadata freshness before changing the membership. A single node may assume that its
        // metadata is complete only while it is the only member (`freshness.rs`).
        let needs_freshness_check = self.check_freshness(context);
        self.bootstrap(context);
        self.register(context);
        self.dispatch_all(context);
        self.reannounce_and_fence(context);
        self.change_metadata_members(context, is_image_in_progress);
        self.publish_voters(context);
        self.increase_internal_topic_replication(context);
        self.enable_supported_features(context);
        self.expire_inspections(context);
        self.advance_recoveries(context);
        let has_pending_work = needs_freshness_check
            || !self.inspections.is_empty()
            || !self.forwards.is_empty()
            || !self.producer_id_waiters.is_empty()
            || !self.is_registered(context.node);
        if self.has_other_nodes() || has_pending_work {
            self.schedule_periodic_tasks(context, RUN_EVERY_MS);
        }
    }

    fn advance_recoveries(&mut self, context: &mut ShardContext) {
        let has_recoveries = self.builder.current().has_recoveries();
        let Some(controller) = self.controller.as_mut().filter(|_| has_recoveries) else { return };
        controller.set_unfit_nodes(context.unfit_nodes());
        let plan = controller.plan_recovery_steps(self.builder.current()).map(|()| ControllerReply::Done);
        if !plan.commands.is_empty() {
            self.submit_plan(context, PlanRequester::Controller, plan, u32::MAX);
        }
    }

    /// Adds replicas to internal topics when more brokers are available.
    fn increase_internal_topic_replication(&mut self, context: &mut ShardContext) {
        let Some(controller) = &mut self.controller else { return };
        if !self.unproposed_plans.is_empty() {
            return;
        }
        let plan =
            controller.plan_replication_increase(self.builder.current()).map(|()| ControllerReply::Done);
        if !plan.commands.is_empty() {
            self.submit_plan(context, PlanRequester::Controller, plan, u32::MAX);
        }
    }

    /// Enables features that an older chronik could not read, once every broker is known to run a newer
    /// version.
    fn enable_supported_features(&mut self, context: &mut ShardContext) {
        let Some(controller) = &mut self.controller else { return };
        let (nodes_up, older_nodes) = (&context.nodes_up, &context.older_protocol_versions);
        let brokers = controller.speculative_state().brokers();
        if brokers.is_empty() || !self.unproposed_plans.is_empty() {
            return;
        }
        let are_all_up = brokers.keys().all(|node| *node == context.node || nodes_up.contains(node));
        let min_version = brokers
            .keys()
            .filter_map(|node| older_nodes.get(node))
            .min()
            .map_or(VERSION_MAX, |version| *version);
        let policy = self.builder.current().layers.effective("log.cleanup.policy").unwrap_or_default();
        let mut plan = controller.plan_feature_revocation(min_version);
        if are_all_up && plan.commands.is_empty() && min_version >= GROUPS_FROM {
            plan = controller.plan_features(min_version, is_compacting(&policy));
        }
        if !plan.commands.is_empty() {
            self.submit_plan(
                context,
                PlanRequester::Controller,
                plan.map(|()| ControllerReply::Done),
                u32::MAX,
            );
        }
        if are_all_up && min_version >= TIERING_FROM && context.limits.tiering.is_some() {
            self.enable_tiering(context);
        }
    }
}
