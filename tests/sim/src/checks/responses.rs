//! Checks responses against the model.

use chronik_core_coordinator::GroupResponse;
use chronik_core_shard::message::{FetchOutcome, OffsetOutcome, ProduceOutcome, Reply};
use chronik_net_codec::ErrorCode;
use chronik_net_codec::modern::ModernResponse;
use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::model::Bounds;
use super::replicas::STALE_LEADER_US_MAX;
use crate::LastingFault;
use crate::clients::records::{TopicPartition, check_no_empty_batch, decode_records, end_offset_of};
use crate::clients::{InFlightRequest, PendingRequest, RequestBatch};
use crate::setup::PlantedBug;
use crate::world::World;

/// Error code that OffsetCommit and OffsetFetch return for a topic that does not exist.
const UNKNOWN_TOPIC_ID: i16 = 100;

impl World {
    /// Checks a response and updates the model from it.
    ///
    /// `stale_groups` lists the Raft groups that already had a newer leader on another node when `node` responded.
    /// For a short time, a response for such a group may show an older state than the new leader has
    /// reported.
    pub(crate) fn check_response(
        &mut self,
        node: usize,
        requested_us: u64,
        pending_request: PendingRequest,
        reply: Reply,
        stale_groups: &[(RaftGroupId, u64)],
    ) -> Result<(), String> {
        match (pending_request, reply) {
            (PendingRequest::ProduceUntracked(items, _), Reply::Produce(outcomes)) => {
                items.iter().zip(&outcomes).try_for_each(|(item, outcome)| match outcome.error {
                    ErrorCode::None if outcome.base_offset.0 < 0 => {
                        Err(format!("acknowledged without an offset: {item:?}"))
                    }
                    ErrorCode::None => Ok(()),
                    code => self.check_expected_error(item.batch.topic_partition, code),
                })
            }
            (PendingRequest::Produce(items), Reply::Produce(outcomes)) => {
                if items.len() != outcomes.len() {
                    return Err(format!("{} outcomes for {} batches", outcomes.len(), items.len()));
                }
                items.iter().zip(&outcomes).try_for_each(|(item, outcome)| self.check_produce(item, outcome))
            }
            (PendingRequest::Fetch(items), Reply::Fetch(outcomes)) => {
                let is_single_partition = items.len() == 1;
                for ((topic_partition, offset, known_before_request), outcome) in
                    items.into_iter().zip(outcomes)
                {
                    let known_before_request =
                        self.known_bounds_for(topic_partition, known_before_request, stale_groups);
                    self.check_fetch(
                        topic_partition,
                        offset,
                        known_before_request,
                        outcome,
                        is_single_partition,
                    )?;
                }
                Ok(())
            }
            (PendingRequest::FollowerFetch(topic_partition, offset), Reply::Fetch(mut outcomes)) => {
                let outcome = outcomes.pop().ok_or("a fetch without an outcome")?;
                self.check_follower_fetch(topic_partition, offset, outcome)
            }
            (
                PendingRequest::EpochEnd(topic_partition, query, known_before_request),
                Reply::EpochEnds(responses),
            ) => {
                self.check_epoch_end(topic_partition, query, known_before_request, responses[0], stale_groups)
            }
            (
                PendingRequest::ListOffsets(topic_partition, timestamp, known_before_request),
                Reply::Offsets(responses),
            ) => {
                let known_before_request =
                    self.known_bounds_for(topic_partition, known_before_request, stale_groups);
                self.check_list_offsets(topic_partition, timestamp, known_before_request, responses[0])
            }
            (
                PendingRequest::DeleteRecords(topic_partition, target, known_before_request),
                Reply::Deleted(outcomes),
            ) => match outcomes[0] {
                Ok(KafkaOffset(low_watermark)) if low_watermark < target => Err(format!(
                    "{topic_partition:?}: deleted up to {target}, but the response has log start offset {low_watermark}"
                )),
                Ok(KafkaOffset(low_watermark)) => {
                    let high_watermark = known_before_request.high_watermark.max(low_watermark);
                    self.model.check_and_record_bounds(
                        topic_partition,
                        known_before_request,
                        Bounds { high_watermark, log_start: low_watermark, ..known_before_request },
                    )
                }
                Err(ErrorCode::OffsetOutOfRange) => {
                    Err(format!("{topic_partition:?}: {target} is out of range"))
                }
                Err(code) => self.check_expected_error(topic_partition, code),
            },
            (PendingRequest::Admin(operation), Reply::Controller(reply)) => {
                self.check_admin_response(node, requested_us, &operation, &reply)
            }
            (PendingRequest::Permissions(setting), Reply::Controller(reply)) => {
                self.check_acl_response(setting, &reply)
            }
            (PendingRequest::ProducerId(producer_index), Reply::ProducerId(result)) => {
                self.clients.producers[producer_index].has_request = false;
                let Ok(id) = result else { return Ok(()) };
                if !self.model.producer_ids.insert(id) {
                    return Err(format!("producer id {id} was allocated twice"));
                }
                self.clients.producers[producer_index].id = Some(id);
                Ok(())
            }
            (PendingRequest::OffsetCommit(group, topic_partition, offset), Reply::Group(response)) => {
                self.check_offset_commit(group, topic_partition, offset, &response)
            }
            (
                PendingRequest::OffsetFetch(group, topic_partition, known_before_request),
                Reply::Group(response),
            ) => {
                let known_before_request = known_before_request.filter(|_| stale_groups.is_empty());
                self.check_offset_fetch(&group, topic_partition, known_before_request, &response)
            }
            (PendingRequest::Member(operation), Reply::Group(response)) => {
                self.check_member_response(operation, &response)
            }
            (PendingRequest::Consumer(operation), reply) => self
                .check_consumer_response(operation, requested_us, reply, !stale_groups.is_empty())
                .map(|()| self.maybe_run_extra_consumer_step()),
            (PendingRequest::ShareConsumer(operation), reply) => {
                self.check_share_response(operation, requested_us, reply)
            }
            (PendingRequest::TxnProducer(operation), reply) => self.check_txn_response(operation, reply),
            (PendingRequest::Balancer(request), reply) => {
                self.on_balancer_response(request, reply);
                Ok(())
            }
            (PendingRequest::Registry(request), reply) => self.check_registry_response(request, reply),
            (PendingRequest::Mirror(operation), reply) => {
                self.check_mirror_response(operation, reply, !stale_groups.is_empty())
            }
            (PendingRequest::TxnFetch(partition, last_stable_offset), Reply::Fetch(outcomes)) => {
                self.check_committed_fetch(partition, last_stable_offset, outcomes, stale_groups)
            }
            (PendingRequest::Liveness, reply) => {
                self.on_probe_response(&reply);
                Ok(())
            }
            (PendingRequest::TxnOffsetFetch(producer), reply) => {
                self.on_txn_offset_response(producer, Some(reply));
                Ok(())
            }
            (pending_request, reply) => self.check_final_response(pending_request, reply),
        }
    }

    fn known_bounds_for(
        &mut self,
        topic_partition: TopicPartition,
        known_bounds: Bounds,
        stale_groups: &[(RaftGroupId, u64)],
    ) -> Bounds {
        let group = self.model.partition(topic_partition).map(|partition| partition.group);
        let is_stale = group.is_some_and(|group| stale_groups.iter().any(|(other, _)| *other == group));
        if is_stale { Bounds::default() } else { known_bounds }
    }

    /// Checks that a deposed leader soon stops serving requests (core/docs/safety.md, rules 12 and 22).
    pub(crate) fn check_stale_leader(
        &mut self,
        pending: &InFlightRequest,
        reply: &Reply,
        stale_groups: &[(RaftGroupId, u64)],
    ) -> Result<(), String> {
        for (group, since_us) in stale_groups {
            self.count("answers of older leaders");
            let Some(group_position) = pending.groups.iter().position(|other| other == group) else {
                continue;
            };
            let is_served = match reply {
                Reply::Fetch(_) if matches!(pending.request, PendingRequest::FollowerFetch(..)) => false,
                Reply::Fetch(outcomes) => outcomes[group_position].error == ErrorCode::None,
                Reply::EpochEnds(is_served) => is_served[group_position].error == ErrorCode::None,
                Reply::Offsets(is_served) => is_served[group_position].error == ErrorCode::None,
                Reply::Group(response) => match &**response {
                    GroupResponse::OffsetFetch(response) => response.groups[0].error_code == 0,
                    GroupResponse::Modern(ModernResponse::ConsumerGroupHeartbeat(result)) => {
                        result.fault.is_none()
                    }
                    _ => false,
                },
                _ => false,
            };
            // A quiescent leader cannot detect that its process was paused. Until its peer connections time
            // out, it keeps serving fetches from its own data, all of which is committed. For all other
            // requests, it first confirms its leadership with a quorum.
            let known_since_us = match reply {
                Reply::Fetch(_) => self.nodes[pending.node].resumed_us.max(*since_us),
                _ => *since_us,
            };
            // The news of another leader may wait in a congested network.
            let known_since_us = known_since_us.max(self.congestion.reported_until_us);
            // A request that was sent before the deadline may be served from the state at the time of
            // sending, so only later requests count as violations.
            if is_served && known_since_us + STALE_LEADER_US_MAX < pending.requested_us {
                self.lists_all_replicas = true;
                return Err(format!(
                    "node {} responds as the leader of Raft group {group}, but another node has led it \
                     since {} ms: {:?}, {}",
                    pending.node,
                    since_us / 1_000,
                    pending.request,
                    self.describe_replicas(*group)
                ));
            }
        }
        Ok(())
    }

    fn check_produce(&mut self, item: &RequestBatch, outcome: &ProduceOutcome) -> Result<(), String> {
        self.trace(outcome.base_offset.0 as u64 ^ (u64::from(outcome.error != ErrorCode::None) << 60));
        self.decrement_batch_in_flight(item);
        let topic_partition = item.batch.topic_partition;
        match outcome.error {
            ErrorCode::None => {}
            ErrorCode::OutOfOrderSequenceNumber
                if item.duplicate_of.is_none() && self.has_earlier_unacknowledged_batch(item) =>
            {
                self.count("out of order");
                return Ok(());
            }
            ErrorCode::OutOfOrderSequenceNumber if self.abandon_partition_if_timed_out(item) => {
                self.count("producer gave up");
                return Ok(());
            }
            // At the producer limit, only a producer that is new to the partition may be rejected. That
            // producer then stops sending.
            ErrorCode::ThrottlingQuotaExceeded if self.plan.small_limits => {
                self.count("refused at a limit");
                let Some(partition_state) =
                    self.producer_partition(item).filter(|_| item.duplicate_of.is_none())
                else {
                    return Err(format!("a known producer was rejected at the producer limit: {item:?}"));
                };
                (partition_state.is_abandoned, partition_state.timed_out) = (true, true);
                return Ok(());
            }
            code => {
                if let Some(partition_state) = self.producer_partition(item) {
                    partition_state.timed_out |=
                        matches!(code, ErrorCode::RequestTimedOut | ErrorCode::KafkaStorageError);
                }
                return self
                    .check_expected_error(topic_partition, code)
                    .map_err(|reason| format!("{reason}: {item:?}"));
            }
        }
        let base = outcome.base_offset.0;
        if item.duplicate_of.is_some_and(|original_offset| original_offset != base) {
            let known = self.model.known_bounds(topic_partition);
            return Err(format!(
                "a retry was acknowledged at a different offset {base}, {known:?}: {item:?}"
            ));
        }
        self.model.acknowledged(&item.batch, base)?;
        if let Some(producer) = item.producer {
            self.model.check_and_record_batch_order(producer, &item.batch, base)?;
        }
        self.count("acknowledged");
        let Some(partition_state) = self.producer_partition(item) else { return Ok(()) };
        let before = partition_state.unacknowledged.len();
        partition_state.unacknowledged.retain(|unacknowledged| {
            unacknowledged.batch.first_record_number != item.batch.first_record_number
        });
        let newer = partition_state
            .last_acknowledged
            .as_ref()
            .is_none_or(|(last, _)| last.first_record_number < item.batch.first_record_number);
        if partition_state.unacknowledged.len() < before && newer {
            partition_state.last_acknowledged = Some((item.batch.clone(), base));
        }
        Ok(())
    }

    /// Returns whether the producer stops sending to the partition because an earlier request failed.
    ///
    /// As in Kafka, a partition accepts any first sequence number from a new producer. The producer's first
    /// request may time out, or be rejected by a shard that is out of space or shutting down, before it is
    /// appended. If the second request is then appended, the first can never be appended, and the producer
    /// has to start over.
    fn abandon_partition_if_timed_out(&mut self, item: &RequestBatch) -> bool {
        let Some(partition_state) = self.producer_partition(item) else { return false };
        partition_state.is_abandoned |= partition_state.timed_out;
        partition_state.timed_out
    }

    fn has_earlier_unacknowledged_batch(&mut self, item: &RequestBatch) -> bool {
        let first = item.batch.first_record_number;
        self.producer_partition(item).is_some_and(|partition_state| {
            partition_state.unacknowledged.iter().any(|other| other.batch.first_record_number < first)
        })
    }

    /// Checks that an error is one that clients must expect and retry.
    pub(crate) fn check_expected_error(
        &mut self,
        topic_partition: TopicPartition,
        code: ErrorCode,
    ) -> Result<(), String> {
        let topic = self.model.topics.get(&topic_partition.0);
        let is_being_deleted = topic.is_some_and(|topic| topic.delete_requested);
        match code {
            ErrorCode::RequestTimedOut => {
                self.count("timed out");
                Ok(())
            }
            ErrorCode::NotLeaderOrFollower => {
                self.count("not leader");
                Ok(())
            }
            ErrorCode::NotEnoughReplicas | ErrorCode::NotEnoughReplicasAfterAppend if self.plan.nodes > 1 => {
                self.count("not enough replicas");
                Ok(())
            }
            // The node may not know about the partition yet.
            ErrorCode::UnknownTopicOrPartition if self.plan.nodes > 1 && !is_being_deleted => {
                self.count("not known yet");
                Ok(())
            }
            // A node with a full disk rejects produce requests immediately, and keeps doing so for a while
            // after space is freed.
            ErrorCode::KafkaStorageError if self.report.counts.contains_key("full disk") => {
                self.count("no space");
                Ok(())
            }
            // So does a node whose disk hangs, for the partitions that it still leads.
            ErrorCode::KafkaStorageError if self.report.counts.contains_key("hung disk") => Ok(()),
            ErrorCode::KafkaStorageError if self.may_reject_beside_pinned_memory() => {
                self.count("rejected beside pinned memory");
                Ok(())
            }
            // A replica that has lost part of its partition log returns this error until it is rebuilt.
            ErrorCode::KafkaStorageError if self.report.counts.contains_key("bit rot") => {
                self.count("damaged");
                Ok(())
            }
            // An object may also be missing because a sweep is ahead of this replica's log start.
            ErrorCode::KafkaStorageError
                if self.plan.has_tiered_storage && (self.plan.store_faults || self.plan.nodes > 1) =>
            {
                self.count("object not readable");
                Ok(())
            }
            ErrorCode::UnknownTopicOrPartition if is_being_deleted => {
                let producers = self.clients.producers.iter_mut();
                for partition_state in
                    producers.filter_map(|producer| producer.partitions.get_mut(&topic_partition))
                {
                    partition_state.is_abandoned = true;
                }
                Ok(())
            }
            code => Err(format!("{topic_partition:?}: {code:?}")),
        }
    }

    /// A firewall or overlapping faults can take a quorum for long. Batches that do not fit beside that partition's records
    /// are then rejected, until the node's next check.
    pub(crate) fn may_reject_beside_pinned_memory(&self) -> bool {
        let mut pinned_at_us = self.nodes.iter().filter_map(|node| node.pinned_memory_at_us);
        matches!(self.plan.lasting_fault, None | Some(LastingFault::Firewall(_)))
            && self.plan.nodes > 1
            && pinned_at_us.any(|at_us| self.now_us() < at_us + 1_000_000)
    }

    pub(crate) fn check_fetch(
        &mut self,
        topic_partition: TopicPartition,
        offset: i64,
        known_bounds: Bounds,
        mut outcome: FetchOutcome,
        is_single_partition: bool,
    ) -> Result<(), String> {
        if self.plan.planted_bug == Some(PlantedBug::WatermarkAhead) && outcome.high_watermark.0 > 3 {
            outcome.high_watermark.0 += 1;
        }
        let (high_watermark, log_start) = (outcome.high_watermark.0, outcome.log_start_offset.0);
        let reported = Bounds { high_watermark, log_start, ..Bounds::default() };
        match outcome.error {
            ErrorCode::None => {}
            ErrorCode::OffsetOutOfRange => {
                let reported = Bounds {
                    high_watermark: known_bounds.high_watermark.max(reported.log_start),
                    ..reported
                };
                self.model.check_and_record_bounds(topic_partition, known_bounds, reported)?;
                let is_in_range = reported.log_start <= offset
                    && offset <= known_bounds.max_reported_high_watermark.max(known_bounds.high_watermark);
                return if is_in_range {
                    Err(format!(
                        "{topic_partition:?}: OFFSET_OUT_OF_RANGE for offset {offset}, which is in range"
                    ))
                } else {
                    Ok(())
                };
            }
            code => return self.check_expected_error(topic_partition, code),
        }
        self.trace(outcome.high_watermark.0 as u64);
        self.model.check_and_record_bounds(topic_partition, known_bounds, reported)?;
        if offset < reported.log_start {
            return Err(format!(
                "{topic_partition:?}: a fetch at offset {offset} succeeded, but the log start offset is {}",
                reported.log_start
            ));
        }
        self.next_fetch_offsets.extend(end_offset_of(&outcome.records).map(|end| (topic_partition, end)));
        let fetched = decode_records(&outcome.records, topic_partition, self.is_compacted(topic_partition))
            .map_err(|reason| format!("{topic_partition:?} from {offset}: {reason}"))?;
        if self.is_compacted(topic_partition) {
            check_no_empty_batch(&outcome.records)
                .map_err(|reason| format!("{topic_partition:?} from {offset}: {reason}"))?;
            let end = end_offset_of(&outcome.records);
            if end.is_some_and(|end| end <= offset || end > reported.high_watermark)
                || end.is_none() && offset < reported.high_watermark && is_single_partition
            {
                return Err(format!(
                    "{topic_partition:?}: fetched from {offset} with {reported:?}, got records up to {end:?}"
                ));
            }
            return fetched
                .into_iter()
                .try_for_each(|fetched| self.model.check_and_insert_record(topic_partition, fetched));
        }
        let Some((first, last)) = fetched.first().zip(fetched.last()) else {
            // If the fetch has a second partition, that partition may have used up the size limit. Tiered
            // records may still be loading.
            let is_wrongly_empty =
                offset < reported.high_watermark && is_single_partition && !self.plan.has_tiered_storage;
            return if is_wrongly_empty {
                Err(format!(
                    "{topic_partition:?}: a fetch at offset {offset} returned no records, although the bounds are {reported:?}"
                ))
            } else {
                Ok(())
            };
        };
        if first.offset > offset || last.offset < offset || last.offset >= reported.high_watermark {
            return Err(format!(
                "{topic_partition:?}: fetched from {offset}, got offsets {} to {}",
                first.offset, last.offset
            ));
        }
        for fetched in fetched {
            self.model.check_and_insert_record(topic_partition, fetched)?;
        }
        Ok(())
    }

    fn check_list_offsets(
        &mut self,
        topic_partition: TopicPartition,
        timestamp: i64,
        known_bounds: Bounds,
        response: OffsetOutcome,
    ) -> Result<(), String> {
        if response.error != ErrorCode::None {
            return self.check_expected_error(topic_partition, response.error);
        }
        let offset = response.offset.0;
        let reported = match timestamp {
            -1 => Bounds { high_watermark: offset, ..known_bounds },
            -2 => Bounds {
                high_watermark: known_bounds.high_watermark.max(offset),
                log_start: offset,
                ..known_bounds
            },
            _ => return Ok(()),
        };
        self.model.check_and_record_bounds(topic_partition, known_bounds, reported)
    }

    fn check_offset_commit(
        &mut self,
        group: String,
        topic_partition: TopicPartition,
        offset: i64,
        response: &GroupResponse,
    ) -> Result<(), String> {
        let GroupResponse::OffsetCommit(response) = response else {
            return Err(format!("unexpected response to OffsetCommit: {response:?}"));
        };
        let code = response.topics[0].partitions[0].error_code;
        self.clients.commits_in_flight.remove(&(group.clone(), topic_partition));
        let is_member_group = group == self.clients.member.group();
        if code == 0 {
            self.count("committed");
            let known = self.model.committed_offsets.entry((group, topic_partition)).or_default();
            known.0 = known.0.max(Some(offset));
        } else if code == UNKNOWN_TOPIC_ID {
            return self.check_unknown_topic_error(topic_partition);
        } else if is_member_group {
            return self.check_rejected_member_commit(code);
        }
        Ok(())
    }

    /// Checks an unknown-topic error for an offset commit or fetch. The error is valid only if the topic may
    /// have been deleted.
    fn check_unknown_topic_error(&mut self, topic_partition: TopicPartition) -> Result<(), String> {
        self.count("offset of a deleted topic");
        match self.model.topics.get(&topic_partition.0) {
            Some(topic) if !topic.delete_requested => Err(format!(
                "{topic_partition:?} exists, but an offset request for it failed with UNKNOWN_TOPIC_ID"
            )),
            _ => Ok(()),
        }
    }

    fn check_offset_fetch(
        &mut self,
        group: &str,
        topic_partition: TopicPartition,
        min_offset: Option<i64>,
        response: &GroupResponse,
    ) -> Result<(), String> {
        let GroupResponse::OffsetFetch(response) = response else {
            return Err(format!("unexpected response to OffsetFetch: {response:?}"));
        };
        let reported = &response.groups[0];
        if reported.error_code == 0 && reported.topics[0].partitions[0].error_code == UNKNOWN_TOPIC_ID {
            return self.check_unknown_topic_error(topic_partition);
        }
        if reported.error_code != 0 || reported.topics[0].partitions[0].error_code != 0 {
            // The coordinator is loading or a commit is in flight. Retry later.
            self.count("offset not told");
            self.retry_offset_fetch(group, topic_partition);
            return Ok(());
        }
        let offset = reported.topics[0].partitions[0].committed_offset;
        let known = self.model.committed_offsets.entry((group.to_owned(), topic_partition)).or_default();
        let is_requested_offset = offset == -1 || known.1.contains(&offset);
        if !is_requested_offset || offset < min_offset.unwrap_or(-1) {
            return Err(format!(
                "{group} fetched offset {offset} for {topic_partition:?}, but {min_offset:?} was committed"
            ));
        }
        Ok(())
    }
}
