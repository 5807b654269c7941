//! Fetches from replicas that may be followers (KIP-392), and queries for the end offsets of leader epochs
//! (KIP-320).
//!
//! A follower must serve only committed records, with the same leader epoch at each offset as its leader. The
//! end offset of an epoch must be the same under every leader, because the records in the partition log
//! determine it.

use chronik_core_shard::message::{
    EpochOutcome, EpochQuery, FetchItem, FetchOutcome, FetchSlice, Isolation, Request,
};
use chronik_net_codec::ErrorCode;
use chronik_wal::types::{LeaderEpoch, RaftGroupId};
use rand::Rng;

use super::PendingRequest;
use super::records::TopicPartition;
use super::requests::fetch_item;
use crate::checks::model::{Bounds, Model};
use crate::world::World;

impl World {
    /// Fetches from a nearby replica, which may be a follower.
    pub(crate) fn fetch_from_follower(&mut self) {
        let Some((topic_partition, leader)) = self.random_partition() else { return };
        let node = self.rng.random_range(0..self.plan.nodes);
        let Some(target) = self.target(node, leader.group) else { return };
        let known_bounds = self.model.known_bounds(topic_partition);
        let offset = match self.rng.random_range(0..3) {
            0 => known_bounds.high_watermark,
            1 => known_bounds.log_start,
            _ => self.rng.random_range(
                known_bounds.log_start..=known_bounds.high_watermark.max(known_bounds.log_start),
            ),
        };
        self.count("fetch nearby");
        let max_wait_ms = self.rng.random_range(0..500);
        let item = FetchItem { max_bytes: 8_000, ..fetch_item(target.group, offset) };
        let isolation = Isolation::ReadUncommitted;
        let slice = FetchSlice {
            min_bytes: 1,
            max_bytes: 1 << 20,
            max_wait_ms,
            isolation,
            items: vec![item],
            elsewhere: None,
        };
        let request = Request::FetchFrom { slice, rack: "nearby".into() };
        let pending_request = PendingRequest::FollowerFetch(topic_partition, offset);
        self.send_request(target, vec![target.group], 12, pending_request, u64::from(max_wait_ms), request);
    }

    /// Checks a fetch response from a replica that may be a follower. The checks are those for a leader,
    /// except that the replica may lag.
    pub(crate) fn check_follower_fetch(
        &mut self,
        topic_partition: TopicPartition,
        offset: i64,
        outcome: FetchOutcome,
    ) -> Result<(), String> {
        let group = self.model.partition(topic_partition).map(|partition| partition.group);
        // Nothing is known about a partition whose creation has not been acknowledged yet.
        let committed = group.map_or(i64::MAX, |group| self.observer.committed_offset(group));
        let log_start = outcome.log_start_offset.0;
        match outcome.error {
            // The replica does not know yet that this offset is committed.
            ErrorCode::OffsetNotAvailable => {
                self.count("not available nearby");
                Ok(())
            }
            // A follower returns this error only for an offset below its log start offset. A deposed leader
            // may also return it, if its log ends before the requested offset.
            ErrorCode::OffsetOutOfRange => {
                self.count("out of range nearby");
                Ok(())
            }
            ErrorCode::None if outcome.high_watermark.0 > committed => Err(format!(
                "{topic_partition:?}: the response has high watermark {}, but only {committed} is committed",
                outcome.high_watermark
            )),
            ErrorCode::None => {
                self.count(if log_start <= offset { "read nearby" } else { "read below the start" });
                let known = self.model.known_bounds(topic_partition);
                let reported =
                    Bounds { high_watermark: outcome.high_watermark.0, log_start, ..Bounds::default() };
                self.check_fetch(topic_partition, offset, Bounds::default(), outcome, true)?;
                self.model.record_follower_bounds(topic_partition, reported);
                if let Some(partition) = self.model.partition(topic_partition) {
                    (partition.high_watermark, partition.log_start) = (known.high_watermark, known.log_start);
                }
                Ok(())
            }
            code => self.check_expected_error(topic_partition, code),
        }
    }

    /// Queries the end offset of a leader epoch. A client whose current leader epoch is too old or too new
    /// gets an error.
    pub(crate) fn request_epoch_end(&mut self) {
        let Some(snapshot) = self.random_snapshot() else { return };
        let Some((topic_partition, target)) = self.random_partition() else { return };
        let topic = snapshot.topics.values().find(|topic| topic.id == topic_partition.0);
        let view = topic.and_then(|topic| topic.partition(topic_partition.1));
        let Some(leader) = view.and_then(|view| view.leader) else { return };
        let epoch = self.rng.random_range(0..=leader.epoch.0);
        self.count("epoch asked");
        let known_bounds = self.model.known_bounds(topic_partition);
        let query =
            EpochQuery { group: target.group, current_epoch: leader.epoch, epoch: LeaderEpoch(epoch) };
        let pending_request = PendingRequest::EpochEnd(topic_partition, query, known_bounds);
        self.send_request(
            target,
            vec![target.group],
            3,
            pending_request,
            1_000,
            Request::EpochEnd(vec![query]),
        );
    }

    /// Checks the response to a query for the end offset of a leader epoch.
    pub(crate) fn check_epoch_end(
        &mut self,
        topic_partition: TopicPartition,
        query: EpochQuery,
        known_bounds: Bounds,
        response: EpochOutcome,
        stale_groups: &[(RaftGroupId, u64)],
    ) -> Result<(), String> {
        match response.error {
            ErrorCode::None => {}
            ErrorCode::FencedLeaderEpoch | ErrorCode::UnknownLeaderEpoch => {
                self.count("epoch fenced");
                return Ok(());
            }
            code => return self.check_expected_error(topic_partition, code),
        }
        self.count("epoch told");
        let known_bounds = if stale_groups.is_empty() { known_bounds } else { Bounds::default() };
        let result = self.model.check_epoch_end_offset(topic_partition, query, known_bounds, response);
        result.map_err(|reason| format!("{topic_partition:?}: {query:?} returned {response:?}: {reason}"))
    }
}

impl Model {
    /// Checks that an epoch ends at the first record of a later epoch, and that this end offset never
    /// changes.
    fn check_epoch_end_offset(
        &mut self,
        topic_partition: TopicPartition,
        query: EpochQuery,
        known_bounds: Bounds,
        response: EpochOutcome,
    ) -> Result<(), String> {
        let (requested_epoch, end) = (query.epoch.0, response.end_offset.0);
        let may_be_deleted = |offset: i64| !self.is_retained(topic_partition, offset);
        let Some(topic) = self.topics.get(&topic_partition.0) else { return Ok(()) };
        let Some(partition) = topic.partitions.get(&topic_partition.1) else { return Ok(()) };
        let known_epochs = || {
            let records = partition.log.values().filter(|fetched| !may_be_deleted(fetched.offset));
            records.filter_map(|fetched| Some((fetched.offset, fetched.epoch?)))
        };
        if response.epoch == LeaderEpoch::UNKNOWN {
            let newer = known_epochs()
                .find(|(offset, epoch)| *epoch >= requested_epoch && *offset < known_bounds.high_watermark);
            return newer.map_or(Ok(()), |newer| Err(format!("the partition log contains {newer:?}")));
        }
        if let Some(record_past_end) = known_epochs().find(|(offset, epoch)| {
            *epoch <= requested_epoch && *offset >= end && *offset < known_bounds.high_watermark
        }) {
            return Err(format!("{record_past_end:?} is at or after the end offset"));
        }
        // In its current epoch, a leader may have records that will never be committed.
        if query.epoch >= query.current_epoch {
            return Ok(());
        }
        if let Some(record_before_end) =
            known_epochs().find(|(offset, epoch)| *epoch > requested_epoch && *offset < end)
        {
            return Err(format!("{record_before_end:?} is before the end offset"));
        }
        if end == 0 || may_be_deleted(end - 1) {
            return Ok(());
        }
        let reported = (response.epoch.0, end);
        let before = *self.epoch_ends.entry((topic_partition, requested_epoch)).or_insert(reported);
        if before == reported { Ok(()) } else { Err(format!("an earlier response had {before:?}")) }
    }
}
