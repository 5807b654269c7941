//! Decides when a reassignment keeps a leaving voter, because producers still depend on it (core/docs/safety.md, rule 9).
//! Owned by the shard of the partition's leader.
//!
//! Invariant: these checks only postpone a removal. The quorum and the records are protected in `membership.rs`.

use chronik_core_metadata::command::Replica;
use chronik_raft::driver::MemberChange;
use chronik_wal::types::{NodeId, RaftGroupId};

use crate::context::ShardContext;

/// Returns whether a removal, with the change that is paired with it, must wait for the replicas in `target`.
pub(super) fn must_postpone_removal(
    context: &ShardContext,
    group: RaftGroupId,
    target: &[Replica],
    (change, paired_change): (MemberChange, Option<MemberChange>),
    is_refill_pending: bool,
) -> bool {
    let (Some(view), Some(partition)) = (context.partition_view(group), context.partitions.get(&group))
    else {
        return false;
    };
    if matches!(paired_change, Some(MemberChange::Promote(_))) {
        return false;
    }
    let leaving = [change].into_iter().chain(paired_change).filter_map(|change| match change {
        MemberChange::Remove(peer) => context.node_of(group, peer),
        _ => None,
    });
    let staying = || target.iter().map(|replica| replica.node);
    let is_in_sync = |node: &NodeId| partition.in_sync.nodes().contains(node);
    let required_count = target.len().min(partition.config.min_insync_replicas as usize);
    let (is_shrink, in_sync_count) = (target.len() < view.base.len(), staying().filter(is_in_sync).count());

    // As in Kafka, a shrink gives up no in-sync replica while one that stays is out of sync. A move does, down to the minimum.
    let removed_count = leaving.clone().filter(is_in_sync).count();
    if removed_count > 0
        && in_sync_count < target.len()
        && (is_shrink || partition.in_sync.count() < required_count + removed_count)
    {
        return true;
    }
    // A refill waits for every voter, so one that is down must be able to leave.
    if !is_shrink || is_refill_pending {
        return false;
    }
    // A replica that is down may only be restarting.
    let mut may_return = leaving.filter(|node| context.snapshot.brokers.contains_key(node));
    if in_sync_count < required_count {
        return may_return.next().is_some();
    }
    // An idle replica stays in the ISR although its disk is full. One that leaves a full disk frees space, and is of no use.
    staying().filter(|node| context.has_working_disk(*node)).count()
        < required_count.max(target.len() / 2 + 1)
        && may_return.any(|node| !context.has_disk_fault(node))
}
