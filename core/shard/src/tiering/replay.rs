//! Fills a partition's log from its objects: a restored compacted one, or one that a recovery or a repair has left shorter
//! than its object list. Runs on the leader's shard.
//!
//! A compacted log must be on disk as a whole, so the leader appends the records of the objects again, at
//! their old offsets. It always continues at the end of its log, so a new leader needs no other state.
//!
//! Invariant: clients get KAFKA_STORAGE_ERROR until all records are committed. They never see part of the
//! keys, and nothing else takes an offset meanwhile.

use std::collections::BTreeSet;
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
    ObjectList, StoreError, StoreRequest, batches_to_continue, batches_to_replay, layout,
};
use chronik_wal::types::{KafkaOffset, RaftGroupId, Term};

use super::Task;
use crate::context::ShardContext;
use crate::remote::{RemoteReadError, StoreRequester};

/// Returns a partition's object list if the copy may leave out records. Only a recovery or a repair accepts that loss. A
/// partition that has uploaded objects itself copies records for no other reason.
pub(super) fn list_with_possible_gaps(
    context: &ShardContext,
    group: RaftGroupId,
    term: Term,
) -> Option<&ObjectList> {
    let partition = context.partitions.get(&group)?;
    let restored_term = context.snapshot.store.restored_term(&partition.name.topic_id);
    partition.objects().filter(|list| {
        restored_term
            .is_none_or(|restored| list.last().term > restored || term.0 >= restored.0 + TERM_INCREASE)
    })
}

/// Continues after a block or an object that is missing or corrupt, or after all objects of a restored partition that a
/// recovery starts empty. Returns `None` if there is nothing to leave out.
///
/// A directory that is not mounted lacks all objects, so the read must fail again after the store was seen at the log end
/// `store_seen_at`.
pub(super) fn skip_lost_records(
    context: &mut ShardContext,
    group: RaftGroupId,
    term: Term,
    store_seen_at: Option<KafkaOffset>,
) -> Option<()> {
    let is_missing = context.remote.missing_backups.remove(&group);
    let partition = context.partitions.get(&group)?;
    let (last, replay_end) = partition.objects().map(|list| (list.last(), list.replay_end()))?;
    let from = context.driver.log_end_offset(group).filter(|from| *from < replay_end)?;
    let recovery = context.snapshot.recovery(PartitionKey(partition.name.topic_id, partition.name.index));
    if recovery.is_some_and(|recovery| recovery.source.is_none() && last.term < recovery.term) {
        propose_gap(context, group, term, from..replay_end, Some(&BTreeSet::new()));
        return Some(());
    }
    // The failure may be that of a read-ahead.
    let end = is_missing.then(|| context.unreadable_until(group, from)).flatten()?;
    if store_seen_at != Some(from) {
        let request = StoreRequest::Head(context.cluster_path(layout::IDENTITY));
        context.send_to_store(StoreRequester::Task(group, Task::HeadStore(from)), request);
        return None;
    }
    match committing_producers(context, group, from) {
        Some(committing) => propose_gap(context, group, term, from..end.min(replay_end), Some(&committing)),
        None => _ = context.remote.missing_backups.insert(group),
    }
    Some(())
}

/// Returns the producers whose open transactions are known to commit, or `None` while a footer is loading.
///
/// Only ended transactions are uploaded, and a footer lists the aborted ones that overlap its object. The footer is that of the
/// object at the log end `from`, or else of the one before it. A backup may lack what compaction has removed.
fn committing_producers(
    context: &mut ShardContext,
    group: RaftGroupId,
    from: KafkaOffset,
) -> Option<BTreeSet<i64>> {
    let partition = &context.partitions[&group];
    if partition.producers.open_transaction_count() == 0 || partition.is_compacted() {
        return Some(BTreeSet::new());
    }
    let footer = match context.footer_at(group, from) {
        Err(RemoteReadError::Failed) => match context.row_at(group, from) {
            Ok(Some(row)) if row.from > context.partitions[&group].log_start => {
                context.footer_at(group, KafkaOffset(row.from.0 - 1))
            }
            _ => Err(RemoteReadError::Failed),
        },
        footer => footer,
    };
    let footer = match footer {
        Ok(footer) => footer,
        Err(error) => return (error == RemoteReadError::Failed).then(BTreeSet::new),
    };
    let is_aborted = |producer_id, start: KafkaOffset| {
        footer
            .aborted
            .iter()
            .any(|one| one.producer_id == producer_id && one.first_offset < from && one.last_offset >= start)
    };
    let committing = context.partitions[&group].producers.active_producers().filter(|producer| {
        producer
            .transaction_start
            .is_some_and(|start| start < footer.row.next() && !is_aborted(producer.producer_id, start))
    });
    Some(committing.map(|producer| producer.producer_id).collect())
}

/// Proposes [`gap_batches`]. `committing` is `None` for offsets below the log start, where no outcome matters.
fn propose_gap(
    context: &mut ShardContext,
    group: RaftGroupId,
    term: Term,
    offsets: Range<KafkaOffset>,
    committing: Option<&BTreeSet<i64>>,
) {
    let partition = &context.partitions[&group];
    let commits = |producer_id| committing.is_some_and(|committing| committing.contains(&producer_id));
    let batches = gap_batches(&partition.producers, commits, offsets.clone(), term, context.now.wall_ms);
    let end =
        batches.last().and_then(|data| batch::peek(data).ok()).map_or(offsets.end, |info| info.next_offset());
    if committing.is_some() || end > offsets.end {
        tracing::warn!(
            topic = &*partition.name.topic,
            partition = partition.name.index,
            from = offsets.start.0,
            end = end.0,
            "this recovered or repaired partition continues without the records at these offsets, which could not be \
             copied from the object store; a transaction whose outcome is lost with them is aborted"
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
        return propose_gap(context, group, term, deleted, None);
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

/// Returns the batches that cover offsets whose records cannot be read. They end the open transactions, whose markers may
/// have been among them. A later marker of the same producer would otherwise commit records that were aborted. If
/// the markers outnumber the offsets, they take the next ones too.
fn gap_batches(
    producers: &ProducerTable,
    commits: impl Fn(i64) -> bool,
    offsets: Range<KafkaOffset>,
    term: Term,
    wall_ms: i64,
) -> Vec<Bytes> {
    let open = producers.active_producers().filter(|producer| producer.transaction_start.is_some());
    let markers = open.zip(offsets.start.0..).map(|(producer, offset)| {
        let marker = Marker {
            commits: commits(producer.producer_id),
            coordinator_epoch: producer.coordinator_epoch.max(0),
        };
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
    fn a_gap_ends_the_transactions_whose_markers_it_may_have_had() {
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
        assert_eq!(gap_batches(&producers, |_| false, KafkaOffset(2)..KafkaOffset(3), Term(3), 0).len(), 2);
        let batches = gap_batches(&producers, |id| id == 1, KafkaOffset(2)..KafkaOffset(9), Term(3), 0);
        assert_eq!(
            Vec::from_iter(batches.iter().map(|data| apply(&mut producers, data))),
            [2..3, 3..4, 4..9]
        );
        assert_eq!((producers.open_transaction_count(), producers.aborted_count()), (0, 1));
    }
}
