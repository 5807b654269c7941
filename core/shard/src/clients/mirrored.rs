//! The shard's part in mirror topics: appends the batches that a mirror thread has fetched, and keeps clients'
//! writes out. Runs on the leader's shard.
//!
//! Mirrored batches pass through the queues of `produce.rs`, so they wait for memory and disk space and are
//! acknowledged like any batch with acks=all.
//!
//! Invariant: no mirrored batch follows a client's (core/docs/safety.md, rule 36). Within a term, this holds
//! because the shard's metadata only moves forward. A mirrored batch is accepted only in the term for which its
//! sender has checked that the metadata is current.

use bytes::BytesMut;
use chronik_net_codec::ErrorCode;
use chronik_wal::batch;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{RaftGroupId, Term};

use crate::clients::ClientRequests;
use crate::context::ShardContext;
use crate::message::{Call, MirrorPosition, MirrorQuery, ProduceOutcome, Reply};
use crate::partition::append::{AcceptedBatch, AppendCheck, rejection};

impl ShardContext {
    /// Returns whether a partition belongs to a mirror topic, and is therefore closed to clients' writes.
    pub(crate) fn is_mirror(&self, group: RaftGroupId) -> bool {
        let mirrors = &self.snapshot.mirrors;
        !mirrors.topics.is_empty()
            && !is_planted(Bug::MirrorOpenToClients)
            && self
                .partitions
                .get(&group)
                .is_some_and(|partition| mirrors.is_mirror(&partition.name.topic_id))
    }

    fn is_mirroring_in_term(&self, group: RaftGroupId, term: Term) -> bool {
        self.leader_partition(group).is_ok_and(|(partition, current)| {
            let is_copying = self.snapshot.mirrors.is_copying(&partition.name.topic_id);
            current == term && (is_copying || is_planted(Bug::MirroredAfterPromotion))
        })
    }
}

/// Returns the outcome of a client's batch for a mirror topic.
pub(super) fn read_only_rejection() -> ProduceOutcome {
    let message =
        "The topic is a mirror of another cluster. Open it for writes with `chronik-server mirror promote`.";
    ProduceOutcome::with_message(ErrorCode::PolicyViolation, message)
}

/// Checks that a batch which was fetched for `term` continues the log.
pub(super) fn check_mirrored_batch(
    context: &ShardContext,
    group: RaftGroupId,
    mut records: BytesMut,
    term: Term,
) -> AppendCheck {
    if !context.is_mirroring_in_term(group, term) {
        return AppendCheck::Refused(ProduceOutcome::rejected(ErrorCode::FencedLeaderEpoch));
    }
    let mut info = match batch::peek(&records) {
        Ok(info) => info,
        Err(error) => return AppendCheck::Refused(rejection(&error)),
    };
    if context.driver.log_end_offset(group) != Some(info.base_offset) {
        return AppendCheck::Refused(ProduceOutcome::rejected(ErrorCode::OffsetOutOfRange));
    }
    info.leader_epoch = term.leader_epoch();
    batch::assign(&mut records, info.base_offset, info.leader_epoch);
    AppendCheck::Append(AcceptedBatch { data: records.freeze(), info, log_append_time_ms: -1 })
}

impl ClientRequests {
    /// Reports the positions of partitions, and moves their log starts towards those of their sources.
    pub(crate) fn mirror_positions(&self, context: &mut ShardContext, call: Call, queries: &[MirrorQuery]) {
        if !context.is_serving() {
            return context.reply(call, Reply::Unavailable);
        }
        let positions = queries.iter().map(|query| position(context, query)).collect();
        context.reply(call, Reply::MirrorPositions(positions));
    }
}

fn position(context: &mut ShardContext, query: &MirrorQuery) -> Option<MirrorPosition> {
    let (partition, term) = context.leader_partition(query.group).ok()?;
    let position = MirrorPosition {
        term,
        log_start: partition.log_start,
        high_watermark: partition.high_watermark,
        log_end: context.driver.log_end_offset(query.group)?,
    };
    if let Some((term, start)) = query.source_start
        && let start = start.min(position.high_watermark)
        && start > position.log_start
        && !partition.trimming
        && context.is_mirroring_in_term(query.group, term)
    {
        // The next query repeats a start that has to wait.
        _ = context.try_trim_by_settings(query.group, start);
    }
    Some(position)
}
