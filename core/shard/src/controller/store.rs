//! The controller's part in tiered storage: enables the feature, records the progress of the shard's
//! background work, and plans the steps of a restore. Shard 0 only.

use chronik_core_metadata::command::TIERING_IDENTIFIED;
use chronik_core_metadata::controller::restore::RestoreItem;
use chronik_core_metadata::controller::{Controller, Plan};
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_metadata::store::StoreChange;

use super::proposals::PlanRequester;
use super::{ControllerHost, ControllerReply};
use crate::context::ShardContext;
use crate::partition::tiered::restored_state;

impl ControllerHost {
    /// Lets topics enable tiered storage. Every node must support it.
    pub(super) fn enable_tiering(&mut self, context: &mut ShardContext) {
        self.submit_internal_plan(context, |controller| controller.plan_tiering(1));
    }

    /// Returns the newest generation of the store that the metadata has recorded.
    pub(crate) fn store_generation(&self) -> u64 {
        self.state.store_generation()
    }

    /// Records that the identity object is in the store, if it is, and the sweeps of deleted topics.
    pub(crate) fn record_store_progress(
        &mut self,
        context: &mut ShardContext,
        has_identity_object: bool,
        changes: Vec<StoreChange>,
    ) {
        if has_identity_object {
            self.submit_internal_plan(context, |controller| controller.plan_tiering(TIERING_IDENTIFIED));
        }
        self.submit_internal_plan(context, |controller| controller.plan_store_changes(changes));
    }

    fn submit_internal_plan(
        &mut self,
        context: &mut ShardContext,
        plan: impl FnOnce(&mut Controller) -> Plan<()>,
    ) {
        if let Some(plan) = self.controller.as_mut().map(plan).filter(|plan| !plan.commands.is_empty()) {
            self.submit_plan(
                context,
                PlanRequester::Controller,
                plan.map(|()| ControllerReply::Done),
                u32::MAX,
            );
        }
    }
}

/// Plans the restore step in `json`.
pub(super) fn plan_restore(
    controller: &mut Controller,
    json: &[u8],
    snapshot: &Snapshot,
) -> Plan<Result<(), String>> {
    let is_valid = |item: &RestoreItem| match item {
        RestoreItem::Topic(topic) => {
            topic.state.partitions.iter().all(|start| restored_state(start).is_some())
        }
        _ => true,
    };
    let reject = |reason: String| Plan { commands: Vec::new(), response: Err(reason), awaited: Vec::new() };
    match RestoreItem::decode_all(json) {
        Ok(items) if items.iter().all(is_valid) => controller.plan_restore(&items, snapshot),
        Ok(_) => reject("the object list of a partition is invalid".to_owned()),
        Err(error) => reject(format!("the restore request cannot be decoded: {error}")),
    }
}
