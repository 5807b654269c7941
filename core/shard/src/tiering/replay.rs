//! Fills a restored compacted partition from its backup. Runs on the leader's shard.
//!
//! A compacted log must be on disk as a whole, so the leader appends the records of the objects again, at
//! their old offsets. It always continues at the end of its log, so a new leader needs no other state.
//!
//! Invariant: clients get KAFKA_STORAGE_ERROR until all records are committed. They never see part of the
//! keys, and nothing else takes an offset meanwhile.

use bytes::Bytes;
use chronik_core_metadata::membership::TERM_INCREASE;
use chronik_raft::driver::Proposal;
use chronik_wal::entry::EntryKind;
use chronik_wal::tiered::{ObjectId, StoreError, batches_to_replay};
use chronik_wal::types::{RaftGroupId, Term};

use crate::context::ShardContext;

/// Ends the restore of a recovered partition that starts empty or whose backup is gone, by covering the rest with empty
/// batches. A new replica starts from the restored objects, however outdated they are. Returns the newest of them.
pub(super) fn skip_missing_backup(
    context: &mut ShardContext,
    group: RaftGroupId,
    term: Term,
) -> Option<ObjectId> {
    let is_missing = context.remote.missing_backups.remove(&group);
    let partition = context.partitions.get(&group)?;
    let (list, from) = (partition.objects()?, context.driver.log_end_offset(group)?);
    let restored_term =
        context.snapshot.store.restored.get(&partition.name.topic_id)?.origins.last()?.below_term;
    // Only a recovery accepts that loss.
    let is_recovered = term.0 >= restored_term.0 + TERM_INCREASE;
    if !is_recovered || !is_missing && from > partition.log_start {
        return None;
    }
    let (last, batches) =
        (list.last(), batches_to_replay(&[], from..list.replay_end(), &[], term.leader_epoch()).ok()?);
    tracing::warn!(
        topic = &*partition.name.topic,
        partition = partition.name.index,
        "this recovered partition continues without the objects from which it was once restored"
    );
    propose_all(context, group, batches);
    Some(last)
}

/// Appends the next block, if it is loaded and there is memory for it. Each commit and each load causes the
/// next call.
pub(super) fn append_next_block(context: &mut ShardContext, group: RaftGroupId, term: Term) {
    let (Some(list), Some(from)) =
        (context.partitions[&group].objects(), context.driver.log_end_offset(group))
    else {
        return;
    };
    let end = list.replay_end();
    if from >= end {
        return;
    }
    let Ok(read) = context.read_remote(group, from, end, usize::MAX, true) else { return };
    let bytes = read.data.len();
    let has_capacity = context.has_capacity(bytes as u64)
        || (context.wal.request_space_for(bytes) && context.has_capacity(bytes as u64));
    if !has_capacity || !context.has_space_to_produce() || context.lacks_space_for(group) {
        return;
    }
    let batches = match batches_to_replay(&read.data, from..read.next, &read.aborted, term.leader_epoch()) {
        Ok(batches) => batches,
        Err(error) => {
            return context.record_store_failure(
                group,
                "restore a batch",
                &StoreError::Failed(error.to_string()),
            );
        }
    };
    propose_all(context, group, batches);
}

fn propose_all(context: &mut ShardContext, group: RaftGroupId, batches: Vec<Bytes>) {
    for data in batches {
        let bytes = data.len() as u64;
        if context.driver.propose(group, Proposal { kind: EntryKind::Batch, data }).is_err() {
            return;
        }
        context.memory.proposed_bytes += bytes;
    }
}
