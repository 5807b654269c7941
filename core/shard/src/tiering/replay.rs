//! Fills a partition's log from its objects: a restored compacted one, or one that a recovery or a repair has left shorter
//! than its object list. Runs on the leader's shard.
//!
//! A compacted log must be on disk as a whole, so the leader appends the records of the objects again, at
//! their old offsets. It always continues at the end of its log, so a new leader needs no other state.
//!
//! Invariant: clients get KAFKA_STORAGE_ERROR until all records are committed. They never see part of the
//! keys, and nothing else takes an offset meanwhile.

use std::ops::Range;

use bytes::Bytes;
use chronik_core_metadata::balancer::PartitionKey;
use chronik_core_metadata::membership::TERM_INCREASE;
use chronik_raft::driver::Proposal;
use chronik_wal::batch;
use chronik_wal::entry::EntryKind;
use chronik_wal::producer_state::ProducerTable;
use chronik_wal::records::Marker;
use chronik_wal::tiered::{
    ObjectId, StoreError, StoreRequest, batches_to_continue, batches_to_replay, layout,
};
use chronik_wal::types::{KafkaOffset, RaftGroupId, Term};

use super::Task;
use crate::context::ShardContext;
use crate::remote::StoreRequester;

/// Continues after a block or an object that is missing or corrupt, and returns the newest object if it did. A restored
/// partition does so only after a recovery or a repair. It leaves out all its objects if a recovery starts it empty.
///
/// A directory that is not mounted lacks all objects, so the read must fail again after the store was seen at the log end
/// `store_seen_at`.
pub(super) fn skip_missing_backup(
    context: &mut ShardContext,
    group: RaftGroupId,
    term: Term,
    store_seen_at: Option<KafkaOffset>,
) -> Option<ObjectId> {
    let is_missing = context.remote.missing_backups.remove(&group);
    let partition = context.partitions.get(&group)?;
    let (list, from) = (partition.objects()?, context.driver.log_end_offset(group)?);
    let (last, replay_end, name) = (list.last(), list.replay_end(), &partition.name);
    let restored = context.snapshot.store.restored.get(&name.topic_id);
    let restored_term = restored.and_then(|topic| topic.origins.last()).map(|origin| origin.below_term);
    // Only a recovery or a repair accepts that loss. A partition that has uploaded objects itself replays for no other reason.
    let restored_term = restored_term.filter(|restored| last.term <= *restored);
    if from >= replay_end || restored_term.is_some_and(|restored| term.0 < restored.0 + TERM_INCREASE) {
        return None;
    }
    let recovery = context.snapshot.recovery(PartitionKey(name.topic_id, name.index));
    if restored_term.is_some() && recovery.is_some_and(|recovery| recovery.source.is_none()) {
        propose_gap(context, group, term, from..replay_end, true);
        return Some(last);
    }
    // The failure may be that of a read-ahead.
    let end = is_missing.then(|| context.unreadable_until(group, from)).flatten()?;
    if store_seen_at != Some(from) {
        let request = StoreRequest::Head(context.cluster_path(layout::IDENTITY));
        context.send_to_store(StoreRequester::Task(group, Task::HeadStore(from)), request);
        return None;
    }
    propose_gap(context, group, term, from..end.min(replay_end), true);
    Some(last)
}

/// Proposes [`gap_batches`]. `is_loss` is false for offsets below the log start.
fn propose_gap(
    context: &mut ShardContext,
    group: RaftGroupId,
    term: Term,
    offsets: Range<KafkaOffset>,
    is_loss: bool,
) {
    let partition = &context.partitions[&group];
    let batches = gap_batches(&partition.producers, offsets.clone(), term, context.now.wall_ms);
    let end =
        batches.last().and_then(|data| batch::peek(data).ok()).map_or(offsets.end, |info| info.next_offset());
    if is_loss || end > offsets.end {
        tracing::warn!(
            topic = &*partition.name.topic,
            partition = partition.name.index,
            from = offsets.start.0,
            end = end.0,
            "this recovered or repaired partition continues without the records at these offsets, which could not be \
             copied from the object store; the transactions that were open there are aborted"
        );
    }
    propose_all(context, group, batches);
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
    let deleted = from..context.partitions[&group].log_start.min(end);
    if !deleted.is_empty() {
        return propose_gap(context, group, term, deleted, false);
    }
    let Ok(read) = context.read_remote(group, from, end, usize::MAX, true) else { return };
    let bytes = read.data.len();
    let has_capacity = context.has_capacity(bytes as u64)
        || (context.wal.request_space_for(bytes) && context.has_capacity(bytes as u64));
    if !has_capacity || !context.has_space_to_produce() || context.lacks_space_for(group) {
        return;
    }
    let is_open = |producer_id| context.partitions[&group].producers.is_in_transaction(producer_id);
    let batches =
        match batches_to_continue(&read.data, from..read.next, &read.aborted, term.leader_epoch(), is_open) {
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

/// Returns the batches that cover offsets whose records cannot be read. They abort the open transactions, whose markers may
/// have been among them. A later marker of the same producer would otherwise commit records that were aborted. If
/// the markers outnumber the offsets, they take the next ones too.
fn gap_batches(
    producers: &ProducerTable,
    offsets: Range<KafkaOffset>,
    term: Term,
    wall_ms: i64,
) -> Vec<Bytes> {
    let open = producers.active_producers().filter(|producer| producer.transaction_start.is_some());
    let markers = open.zip(offsets.start.0..).map(|(producer, offset)| {
        let marker = Marker { commits: false, coordinator_epoch: producer.coordinator_epoch.max(0) };
        let mut data = marker.batch(producer.producer_id, producer.epoch, wall_ms);
        batch::assign(&mut data, KafkaOffset(offset), term.leader_epoch());
        data.freeze()
    });
    let mut batches = Vec::from_iter(markers);
    let rest = offsets.start.plus(batches.len() as i64)..offsets.end;
    batches.extend(batches_to_replay(&[], rest, &[], term.leader_epoch()).unwrap_or_default());
    batches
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

#[cfg(test)]
mod tests {
    use chronik_wal::producer_state::ProducerLimits;
    use chronik_wal::records::BatchBuilder;
    use chronik_wal::types::RaftIndex;

    use super::*;

    #[test]
    fn a_gap_aborts_the_transactions_whose_markers_it_may_have_had() {
        let mut producers = ProducerTable::new(ProducerLimits::default());
        let apply = |producers: &mut ProducerTable, data: &[u8]| {
            let info = batch::peek(data).unwrap();
            producers.apply_batch_or_marker(&info, data, RaftIndex(0), 0);
            info.base_offset.0..info.next_offset().0
        };
        for id in 0..2 {
            let mut builder =
                BatchBuilder::new().base_offset(KafkaOffset(id)).producer(id, 0, 0).transactional();
            builder.push(0, None, Some(b"value"));
            apply(&mut producers, &builder.build().unwrap());
        }
        assert_eq!(gap_batches(&producers, KafkaOffset(2)..KafkaOffset(3), Term(3), 0).len(), 2);
        let batches = gap_batches(&producers, KafkaOffset(2)..KafkaOffset(9), Term(3), 0);
        assert_eq!(
            Vec::from_iter(batches.iter().map(|data| apply(&mut producers, data))),
            [2..3, 3..4, 4..9]
        );
        assert_eq!((producers.open_transaction_count(), producers.aborted_count()), (0, 2));
    }
}
