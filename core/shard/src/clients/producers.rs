//! Serves DescribeProducers for this shard's partitions, and enforces the limits on the number of producers
//! and aborted transactions.

use chronik_net_codec::ErrorCode;
use chronik_raft::leadership::Leadership;
use chronik_wal::batch::BatchInfo;
use chronik_wal::types::RaftGroupId;

use super::ClientRequests;
use crate::context::ShardContext;
use crate::message::{Call, ProduceOutcome, Reply};
use crate::metrics::limits::Limit;

impl ClientRequests {
    pub(crate) fn describe_producers(&self, context: &mut ShardContext, call: Call, groups: &[RaftGroupId]) {
        // A follower responds too, because `find-hanging --broker-id` requests every replica of that broker.
        let producers = |group: &RaftGroupId| {
            let is_follower = matches!(context.driver.leadership(*group), Some(Leadership::Follower { .. }));
            let partition = match context
                .partitions
                .get(group)
                .filter(|one| is_follower && !one.is_being_restored() && !context.is_frozen(*group))
            {
                Some(partition) => partition,
                None => context.leader_partition(*group)?.0,
            };
            Ok(partition.producers.active_producers().collect())
        };
        let responses = groups.iter().map(producers).collect();
        context.reply(call, Reply::Producers(responses));
    }
}

/// Returns the rejection for a batch that would grow the producer state beyond a limit. Existing state is
/// never evicted for a new producer, so retries stay deduplicated.
pub(super) fn rejection_at_limit(
    context: &mut ShardContext,
    group: RaftGroupId,
    info: &BatchInfo,
) -> Option<ProduceOutcome> {
    if !info.has_producer_id() {
        return None;
    }
    let partition = context.partitions.get(&group)?;
    let (table, id) = (&partition.producers, info.producer_id);
    let limit = if (table.is_full() || context.is_at_producer_limit()) && !table.contains(id) {
        Limit::Producers
    } else if info.is_transactional()
        && table.aborted_count() >= context.limits.aborted_max
        && !table.is_in_transaction(id)
    {
        Limit::AbortedTransactions
    } else {
        return None;
    };
    tracing::info_span!("partition", topic = &*partition.name.topic, index = partition.name.index)
        .in_scope(|| context.record_limit_hit(limit, 1));
    context.expect_sequence_gaps(group);
    let message = Some(limit.warning().to_owned());
    Some(ProduceOutcome { message, ..ProduceOutcome::rejected(ErrorCode::ThrottlingQuotaExceeded) })
}
