//! Checks responses against the model.

use chronik_core::coordinator::GroupResponse;
use chronik_core::shard::message::{FetchOutcome, OffsetAnswer, ProduceOutcome, Reply};
use chronik_net::codec::ErrorCode;
use chronik_net::codec::modern::ModernResponse;
use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::clients::{Asked, InRequest, Pending};
use super::model::Bounds;
use super::records::{Place, check_no_empty_batch, end_of, read};
use super::setup::Planted;
use super::watch::STALE_US_MAX;
use super::world::World;

/// Error code that OffsetCommit and OffsetFetch return for a topic that does not exist.
const UNKNOWN_TOPIC_ID: i16 = 100;

impl World {
    /// Checks a response and updates the model from it.
    ///
    /// `stale` lists the Raft groups that already had a newer leader on another node when `node` responded.
    /// For a short time, a response for such a group may show an older state than the new leader has
    /// reported.
    pub(super) fn check_response(
        &mut self,
        node: usize,
        asked_us: u64,
        asked: Asked,
        reply: Reply,
        stale: &[(RaftGroupId, u64)],
    ) -> Result<(), String> {
        match (asked, reply) {
            (Asked::ProduceUntracked(items, _), Reply::Produce(outcomes)) => {
                items.iter().zip(&outcomes).try_for_each(|(item, outcome)| match outcome.error {
                    ErrorCode::None if outcome.base_offset.0 < 0 => {
                        Err(format!("acknowledged without an offset: {item:?}"))
                    }
                    ErrorCode::None => Ok(()),
                    code => self.may_fail(item.sent.place, code),
                })
            }
            (Asked::Produce(items), Reply::Produce(outcomes)) => {
                if items.len() != outcomes.len() {
                    return Err(format!("{} outcomes for {} batches", outcomes.len(), items.len()));
                }
                items.iter().zip(&outcomes).try_for_each(|(item, outcome)| self.produced(item, outcome))
            }
            (Asked::Fetch(items), Reply::Fetch(outcomes)) => {
                let single = items.len() == 1;
                for ((place, offset, floor), outcome) in items.into_iter().zip(outcomes) {
                    let floor = self.floor_for(place, floor, stale);
                    self.fetched(place, offset, floor, outcome, single)?;
                }
                Ok(())
            }
            (Asked::FetchNearby(place, offset), Reply::Fetch(mut outcomes)) => {
                let outcome = outcomes.pop().ok_or("a fetch without an outcome")?;
                self.fetched_nearby(place, offset, outcome)
            }
            (Asked::EpochEnd(place, query, floor), Reply::EpochEnds(answers)) => {
                self.check_epoch_end(place, query, floor, answers[0], stale)
            }
            (Asked::Offsets(place, timestamp, floor), Reply::Offsets(answers)) => {
                let floor = self.floor_for(place, floor, stale);
                self.check_list_offsets(place, timestamp, floor, answers[0])
            }
            (Asked::DeleteRecords(place, target, floor), Reply::Deleted(outcomes)) => match outcomes[0] {
                Ok(KafkaOffset(low)) if low < target => Err(format!(
                    "{place:?}: deleted up to {target}, but the response has log start offset {low}"
                )),
                Ok(KafkaOffset(low)) => {
                    let high_watermark = floor.high_watermark.max(low);
                    self.model.bounds(place, floor, Bounds { high_watermark, log_start: low, ..floor })
                }
                Err(ErrorCode::OffsetOutOfRange) => Err(format!("{place:?}: {target} is out of range")),
                Err(code) => self.may_fail(place, code),
            },
            (Asked::Admin(ask), Reply::Controller(reply)) => {
                self.check_admin_response(node, asked_us, &ask, &reply)
            }
            (Asked::Rights(fact), Reply::Controller(reply)) => self.check_acl_response(fact, &reply),
            (Asked::ProducerId(number), Reply::ProducerId(given)) => {
                self.clients.producers[number].asking = false;
                let Ok(id) = given else { return Ok(()) };
                if !self.model.producer_ids.insert(id) {
                    return Err(format!("producer id {id} was allocated twice"));
                }
                self.clients.producers[number].id = Some(id);
                Ok(())
            }
            (Asked::Commit(group, place, offset), Reply::Group(response)) => {
                self.committed(group, place, offset, &response)
            }
            (Asked::Committed(group, place, floor), Reply::Group(response)) => {
                let floor = floor.filter(|_| stale.is_empty());
                self.check_offset_fetch(&group, place, floor, &response)
            }
            (Asked::Member(ask), Reply::Group(response)) => self.check_member_response(ask, &response),
            (Asked::Consumer(ask), reply) => self
                .check_consumer_response(ask, asked_us, reply, !stale.is_empty())
                .map(|()| self.consumers_follow_up()),
            (Asked::ShareTestMember(ask), reply) => self.check_share_response(ask, asked_us, reply),
            (Asked::Mover(ask), reply) => self.check_txn_response(ask, reply),
            (Asked::Mirror(ask), reply) => self.check_mirror_response(ask, reply, !stale.is_empty()),
            (Asked::Moved(partition, stable), Reply::Fetch(outcomes)) => {
                self.check_committed_fetch(partition, stable, outcomes, stale)
            }
            (Asked::Liveness, reply) => {
                self.probe_answered(&reply);
                Ok(())
            }
            (Asked::MovedOffset(mover), reply) => {
                self.moved_offset_told(mover, Some(reply));
                Ok(())
            }
            (asked, reply) => self.finish_answer(asked, reply),
        }
    }

    fn floor_for(&mut self, place: Place, floor: Bounds, stale: &[(RaftGroupId, u64)]) -> Bounds {
        let group = self.model.partition(place).map(|partition| partition.group);
        let is_stale = group.is_some_and(|group| stale.iter().any(|(other, _)| *other == group));
        if is_stale { Bounds::default() } else { floor }
    }

    /// Checks that a deposed leader soon stops serving requests (core/docs/safety.md, rules 12 and 22).
    pub(super) fn check_stale(
        &mut self,
        pending: &Pending,
        reply: &Reply,
        stale: &[(RaftGroupId, u64)],
    ) -> Result<(), String> {
        for (group, since_us) in stale {
            self.count("answers of older leaders");
            let Some(place) = pending.groups.iter().position(|other| other == group) else { continue };
            let answers = match reply {
                Reply::Fetch(_) if matches!(pending.asked, Asked::FetchNearby(..)) => false,
                Reply::Fetch(outcomes) => outcomes[place].error == ErrorCode::None,
                Reply::EpochEnds(answers) => answers[place].error == ErrorCode::None,
                Reply::Offsets(answers) => answers[place].error == ErrorCode::None,
                Reply::Group(response) => match &**response {
                    GroupResponse::OffsetFetch(response) => response.groups[0].error_code == 0,
                    GroupResponse::Modern(ModernResponse::ConsumerGroupHeartbeat(answer)) => {
                        answer.fault.is_none()
                    }
                    _ => false,
                },
                _ => false,
            };
            // A quiescent leader cannot detect that its process was paused. Until its peer connections time
            // out, it keeps serving fetches from its own data, all of which is committed. For all other
            // requests, it first confirms its leadership with a quorum.
            let knows_us = match reply {
                Reply::Fetch(_) => self.nodes[pending.node].resumed_us.max(*since_us),
                _ => *since_us,
            };
            // A request that was sent before the deadline may be served from the state at the time of
            // sending, so only later requests count as violations.
            if answers && knows_us + STALE_US_MAX < pending.asked_us {
                self.tells_all = true;
                return Err(format!(
                    "node {} responds as the leader of Raft group {group}, but another node has led it \
                     since {} ms: {:?}, {}",
                    pending.node,
                    since_us / 1_000,
                    pending.asked,
                    self.replicas_of(*group)
                ));
            }
        }
        Ok(())
    }

    fn produced(&mut self, item: &InRequest, outcome: &ProduceOutcome) -> Result<(), String> {
        self.trace(outcome.base_offset.0 as u64 ^ (u64::from(outcome.error != ErrorCode::None) << 60));
        self.batch_not_decided(item);
        let place = item.sent.place;
        match outcome.error {
            ErrorCode::None => {}
            ErrorCode::OutOfOrderSequenceNumber if item.again.is_none() && self.earlier_is_missing(item) => {
                self.count("out of order");
                return Ok(());
            }
            ErrorCode::OutOfOrderSequenceNumber if self.gives_up(item) => {
                self.count("producer gave up");
                return Ok(());
            }
            // At the producer limit, only a producer that is new to the partition may be rejected. That
            // producer then stops sending.
            ErrorCode::ThrottlingQuotaExceeded if self.plan.small_limits => {
                self.count("refused at a limit");
                let Some(lane) = self.lane(item).filter(|_| item.again.is_none()) else {
                    return Err(format!("a known producer was rejected at the producer limit: {item:?}"));
                };
                (lane.dead, lane.timed_out) = (true, true);
                return Ok(());
            }
            code => {
                if let Some(lane) = self.lane(item) {
                    lane.timed_out |=
                        matches!(code, ErrorCode::RequestTimedOut | ErrorCode::KafkaStorageError);
                }
                return self.may_fail(place, code).map_err(|why| format!("{why}: {item:?}"));
            }
        }
        let base = outcome.base_offset.0;
        if item.again.is_some_and(|again| again != base) {
            let known = self.model.floor(place);
            return Err(format!(
                "a retry was acknowledged at a different offset {base}, {known:?}: {item:?}"
            ));
        }
        self.model.acknowledged(&item.sent, base)?;
        if let Some(producer) = item.producer {
            self.model.in_order(producer, &item.sent, base)?;
        }
        self.count("acknowledged");
        let Some(lane) = self.lane(item) else { return Ok(()) };
        let before = lane.unacknowledged.len();
        lane.unacknowledged.retain(|waiting| waiting.sent.first != item.sent.first);
        let newer = lane.last.as_ref().is_none_or(|(last, _)| last.first < item.sent.first);
        if lane.unacknowledged.len() < before && newer {
            lane.last = Some((item.sent.clone(), base));
        }
        Ok(())
    }

    /// Returns whether the producer stops sending to the partition because an earlier request failed.
    ///
    /// As in Kafka, a partition accepts any first sequence number from a new producer. The producer's first
    /// request may time out, or be rejected by a shard that is out of space or shutting down, before it is
    /// appended. If the second request is then appended, the first can never be appended, and the producer
    /// has to start over.
    fn gives_up(&mut self, item: &InRequest) -> bool {
        let Some(lane) = self.lane(item) else { return false };
        lane.dead |= lane.timed_out;
        lane.timed_out
    }

    fn earlier_is_missing(&mut self, item: &InRequest) -> bool {
        let first = item.sent.first;
        self.lane(item).is_some_and(|lane| lane.unacknowledged.iter().any(|other| other.sent.first < first))
    }

    /// Checks that an error is one that clients must expect and retry.
    pub(super) fn may_fail(&mut self, place: Place, code: ErrorCode) -> Result<(), String> {
        let topic = self.model.topics.get(&place.0);
        let deleting = topic.is_some_and(|topic| topic.delete_asked);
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
            ErrorCode::UnknownTopicOrPartition if self.plan.nodes > 1 && !deleting => {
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
            // A replica that has lost part of its partition log returns this error until it is rebuilt.
            ErrorCode::KafkaStorageError if self.report.counts.contains_key("bit rot") => {
                self.count("damaged");
                Ok(())
            }
            // An object may also be missing because a sweep is ahead of this replica's log start.
            ErrorCode::KafkaStorageError
                if self.plan.tiers && (self.plan.store_faults || self.plan.nodes > 1) =>
            {
                self.count("object not readable");
                Ok(())
            }
            ErrorCode::UnknownTopicOrPartition if deleting => {
                let lanes = self.clients.producers.iter_mut();
                for lane in lanes.filter_map(|producer| producer.lanes.get_mut(&place)) {
                    lane.dead = true;
                }
                Ok(())
            }
            code => Err(format!("{place:?}: {code:?}")),
        }
    }

    pub(super) fn fetched(
        &mut self,
        place: Place,
        offset: i64,
        floor: Bounds,
        mut outcome: FetchOutcome,
        single: bool,
    ) -> Result<(), String> {
        if self.plan.planted == Some(Planted::WatermarkAhead) && outcome.high_watermark.0 > 3 {
            outcome.high_watermark.0 += 1;
        }
        let (high_watermark, log_start) = (outcome.high_watermark.0, outcome.log_start_offset.0);
        let told = Bounds { high_watermark, log_start, ..Bounds::default() };
        match outcome.error {
            ErrorCode::None => {}
            ErrorCode::OffsetOutOfRange => {
                let told = Bounds { high_watermark: floor.high_watermark.max(told.log_start), ..told };
                self.model.bounds(place, floor, told)?;
                let within = told.log_start <= offset && offset <= floor.shown.max(floor.high_watermark);
                return if within {
                    Err(format!("{place:?}: OFFSET_OUT_OF_RANGE for offset {offset}, which is in range"))
                } else {
                    Ok(())
                };
            }
            code => return self.may_fail(place, code),
        }
        self.trace(outcome.high_watermark.0 as u64);
        self.model.bounds(place, floor, told)?;
        if offset < told.log_start {
            return Err(format!(
                "{place:?}: a fetch at offset {offset} succeeded, but the log start offset is {}",
                told.log_start
            ));
        }
        self.fetched_to.extend(end_of(&outcome.records).map(|end| (place, end)));
        let seen = read(&outcome.records, place, self.is_compacted(place))
            .map_err(|why| format!("{place:?} from {offset}: {why}"))?;
        if self.is_compacted(place) {
            check_no_empty_batch(&outcome.records)
                .map_err(|why| format!("{place:?} from {offset}: {why}"))?;
            let end = end_of(&outcome.records);
            if end.is_some_and(|end| end <= offset || end > told.high_watermark)
                || end.is_none() && offset < told.high_watermark && single
            {
                return Err(format!(
                    "{place:?}: fetched from {offset} with {told:?}, got records up to {end:?}"
                ));
            }
            return seen.into_iter().try_for_each(|seen| self.model.record_at(place, seen));
        }
        let Some((first, last)) = seen.first().zip(seen.last()) else {
            // If the fetch has a second partition, that partition may have used up the size limit. Tiered
            // records may still be loading.
            let empty = offset < told.high_watermark && single && !self.plan.tiers;
            return if empty {
                Err(format!(
                    "{place:?}: a fetch at offset {offset} returned no records, although the bounds are {told:?}"
                ))
            } else {
                Ok(())
            };
        };
        if first.offset > offset || last.offset < offset || last.offset >= told.high_watermark {
            return Err(format!(
                "{place:?}: fetched from {offset}, got offsets {} to {}",
                first.offset, last.offset
            ));
        }
        for seen in seen {
            self.model.record_at(place, seen)?;
        }
        Ok(())
    }

    fn check_list_offsets(
        &mut self,
        place: Place,
        timestamp: i64,
        floor: Bounds,
        answer: OffsetAnswer,
    ) -> Result<(), String> {
        if answer.error != ErrorCode::None {
            return self.may_fail(place, answer.error);
        }
        let offset = answer.offset.0;
        let told = match timestamp {
            -1 => Bounds { high_watermark: offset, ..floor },
            -2 => Bounds { high_watermark: floor.high_watermark.max(offset), log_start: offset, ..floor },
            _ => return Ok(()),
        };
        self.model.bounds(place, floor, told)
    }

    fn committed(
        &mut self,
        group: String,
        place: Place,
        offset: i64,
        response: &GroupResponse,
    ) -> Result<(), String> {
        let GroupResponse::OffsetCommit(response) = response else {
            return Err(format!("unexpected response to OffsetCommit: {response:?}"));
        };
        let code = response.topics[0].partitions[0].error_code;
        self.clients.committing.remove(&(group.clone(), place));
        let is_members = group == self.clients.member.group();
        if code == 0 {
            self.count("committed");
            let known = self.model.commits.entry((group, place)).or_default();
            known.0 = known.0.max(Some(offset));
        } else if code == UNKNOWN_TOPIC_ID {
            return self.offset_without_topic(place);
        } else if is_members {
            return self.member_commit_refused(code);
        }
        Ok(())
    }

    /// Checks an unknown-topic error for an offset commit or fetch. The error is valid only if the topic may
    /// have been deleted.
    fn offset_without_topic(&mut self, place: Place) -> Result<(), String> {
        self.count("offset of a deleted topic");
        match self.model.topics.get(&place.0) {
            Some(topic) if !topic.delete_asked => {
                Err(format!("{place:?} exists, but an offset request for it failed with UNKNOWN_TOPIC_ID"))
            }
            _ => Ok(()),
        }
    }

    fn check_offset_fetch(
        &mut self,
        group: &str,
        place: Place,
        floor: Option<i64>,
        response: &GroupResponse,
    ) -> Result<(), String> {
        let GroupResponse::OffsetFetch(response) = response else {
            return Err(format!("unexpected response to OffsetFetch: {response:?}"));
        };
        let told = &response.groups[0];
        if told.error_code == 0 && told.topics[0].partitions[0].error_code == UNKNOWN_TOPIC_ID {
            return self.offset_without_topic(place);
        }
        if told.error_code != 0 || told.topics[0].partitions[0].error_code != 0 {
            // The coordinator is loading or a commit is in flight. Retry later.
            self.count("offset not told");
            self.read_offset_again(group, place);
            return Ok(());
        }
        let offset = told.topics[0].partitions[0].committed_offset;
        let known = self.model.commits.entry((group.to_owned(), place)).or_default();
        let asked = offset == -1 || known.1.contains(&offset);
        if !asked || offset < floor.unwrap_or(-1) {
            return Err(format!(
                "{group} fetched offset {offset} for {place:?}, but {floor:?} was committed"
            ));
        }
        Ok(())
    }
}
