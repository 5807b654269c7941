//! Checks that objects exist before this replica deletes the segments that they replace. Runs on the shard.
//!
//! Every replica does this itself. That protects the records if a node uses another bucket than the leader,
//! if a directory is not shared between the nodes, or if the store has lost an object that it acknowledged.

use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::tiered::{Row, StoreError, StoreRequest, StoreResponse};
use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::{RETRY_MS, Task, Tiering};
use crate::context::ShardContext;
use crate::remote::StoreRequester;

impl Tiering {
    /// Checks the oldest object below the committed local start that this replica has not seen.
    pub(super) fn verify(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(partition) = context.partitions.get(&group) else { return };
        let mut from = partition.deletable_below();
        let Some(local_start) =
            partition.objects().map(|list| list.local_start()).filter(|local_start| from < *local_start)
        else {
            return;
        };
        if is_planted(Bug::DroppedUnseen) || is_planted(Bug::LocalStartAhead) {
            return mark_verified(context, group, local_start);
        }
        if !self.next_verify_at_ms.contains_key(&group)
            && let Ok(Some(row)) = context.first_object(group, &mut from, |_| false)
        {
            self.next_verify_at_ms.insert(group, u64::MAX);
            let request = StoreRequest::Head(context.object_path(group, &row.key));
            context.send_to_store(
                StoreRequester::Task(group, Task::Verify(row, local_start.min(row.next()))),
                request,
            );
        }
    }

    /// Handles the result of the check of an object, which covers the unverified offsets up to `below`.
    pub(super) fn on_verified(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        row: &Row,
        below: KafkaOffset,
        result: Result<StoreResponse, StoreError>,
    ) {
        let expected = row.object_bytes();
        let reason = match result {
            Ok(StoreResponse::Size(bytes)) if bytes == expected => {
                self.next_verify_at_ms.remove(&group);
                return mark_verified(context, group, below);
            }
            Ok(StoreResponse::Size(bytes)) => format!("it has {bytes} bytes instead of {expected}"),
            Ok(response) => unreachable!("a HEAD returned {response:?}"),
            Err(error) => error.to_string(),
        };
        if let Some(leader_state) = self.leader_states.get_mut(&group) {
            leader_state.expedite_scrub(context.now.mono_ms);
        }
        let error = StoreError::Failed(format!("{}: {reason}", row.key));
        context.record_store_failure(group, "verify an object before deleting its local segments", &error);
        self.next_verify_at_ms.insert(group, context.now.mono_ms + RETRY_MS);
    }
}

fn mark_verified(context: &mut ShardContext, group: RaftGroupId, below: KafkaOffset) {
    // The replica may have been replaced meanwhile, by one that has not applied this local start yet.
    if let Some(tiered) = context.partitions.get_mut(&group).and_then(|partition| partition.tiered.as_mut())
        && below <= tiered.list.local_start()
    {
        tiered.verified = tiered.verified.max(below);
    }
}
