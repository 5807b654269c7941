//! Schema id validation: holds a batch with a new id while the registry's thread checks it. Later batches of the
//! partition wait behind it. The bounds are those of `validation.rs`.

use std::collections::{BTreeMap, VecDeque};

use chronik_net_codec::ErrorCode;
use chronik_wal::batch::is_slow_to_read;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::RaftGroupId;

use super::waiting_batches::WaitingBatch;
use crate::clients::ClientRequests;
use crate::context::ShardContext;
use crate::message::ProduceOutcome;
use crate::partition::schema_ids::{CheckedBatch, SchemaCheck};

/// The waiting batches of each partition, each with whether it needs a check. The first one is being checked.
pub(super) type SchemaIdQueues = BTreeMap<RaftGroupId, VecDeque<(WaitingBatch, bool)>>;

const REGISTRY_OFF: &str = "The topic validates schema ids, but no node has bind.registry.";

impl ClientRequests {
    /// Proposes a batch once its ids are accepted. Returns the outcome if it is already known.
    pub(super) fn check_schema_ids(
        &mut self,
        context: &mut ShardContext,
        mut batch: WaitingBatch,
        needs_check: bool,
    ) -> Option<ProduceOutcome> {
        let (group, records) = (batch.item.group, &mut batch.item.records);
        let bytes = records.len() as u64;
        if !self.schema_id_queues.contains_key(&group) {
            let partition = needs_check.then(|| context.partitions.get(&group)).flatten();
            let Some(partition) = partition else { return self.hold_or_propose(context, batch) };
            if !context.snapshot.registry.is_on() {
                return Some(ProduceOutcome::with_message(ErrorCode::InvalidRecord, REGISTRY_OFF));
            }
            let ids = partition.current_schema_ids().filter(|_| !is_slow_to_read(records));
            if ids.is_some_and(|ids| ids.cover(records)) {
                return self.hold_or_propose(context, batch);
            }
            context.outputs.schema_checks.push(SchemaCheck::new(partition, std::mem::take(records)));
        }
        context.memory.validating_bytes += bytes;
        self.schema_id_queues.entry(group).or_default().push_back((batch, needs_check));
        None
    }

    pub(crate) fn on_schema_ids_checked(&mut self, context: &mut ShardContext, checked: CheckedBatch) {
        let CheckedBatch { group, records, result, .. } = checked;
        let mut queue = self.schema_id_queues.remove(&group).unwrap_or_default();
        let Some((first, needs_check)) = queue.front_mut() else { return };
        (first.item.records, *needs_check) = (records, false);
        if let (Ok(ids), Some(partition)) = (&result, context.partitions.get_mut(&group)) {
            partition.schema_ids = Some(ids.clone());
        }
        let mut rejection = result.err();
        while let Some((batch, mut needs_check)) = queue.pop_front() {
            if is_planted(Bug::WaitingBatchUnchecked) {
                needs_check = false;
            }
            context.memory.validating_bytes -= batch.item.records.len() as u64;
            let (slice, index) = (batch.slice, batch.index);
            let outcome = match rejection.take() {
                _ if !self.produces.contains_key(&slice) => {
                    Some(ProduceOutcome::rejected(ErrorCode::RequestTimedOut))
                }
                None => self.check_schema_ids(context, batch, needs_check),
                rejection => rejection,
            };
            if let Some(outcome) = outcome {
                if outcome.error == ErrorCode::RequestTimedOut {
                    context.expect_sequence_gaps(group);
                }
                self.complete_item(context, slice, index, outcome);
            }
            if let Some(waiting) = self.schema_id_queues.get_mut(&group) {
                return waiting.append(&mut queue);
            }
        }
    }
}
