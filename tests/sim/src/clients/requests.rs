//! The requests that clients send to partitions and group coordinators during the workload phase.

use chronik_core_coordinator::{GroupRequest, RequestKind};
use chronik_core_metadata::names::CONSUMER_OFFSETS;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_shard::message::{
    Acks, DeleteItem, FetchItem, FetchSlice, HeaderTrust, Isolation, OffsetQuery, ProduceItem, ProduceSlice,
    Request,
};
use chronik_net_codec::StrBytes;
use chronik_net_codec::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_net_codec::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use chronik_wal::compress::Compression;
use chronik_wal::types::{KafkaOffset, LeaderEpoch, RaftGroupId};
use rand::Rng;

use super::records::{SentBatch, TopicPartition, is_tombstone, key_of};
use super::{PendingRequest, RequestBatch, Target, UnacknowledgedBatch};
use crate::checks::caching::Caching;
use crate::setup::{WALL_START_MS, node_number};
use crate::world::World;

impl World {
    /// Creates a new batch for a partition.
    pub(crate) fn new_batch(
        &mut self,
        topic_partition: TopicPartition,
        producer: Option<(i64, i32)>,
    ) -> SentBatch {
        let is_large = self.plan.direct_writes && self.rng.random_bool(0.4);
        let count = if is_large { self.rng.random_range(40..100) } else { self.rng.random_range(1..5) };
        let first = self.clients.next_record;
        self.clients.next_record += count;
        let codecs = [Compression::None, Compression::None, Compression::Lz4, Compression::Snappy];
        let codec = codecs[self.rng.random_range(0..codecs.len())];
        let timestamp = WALL_START_MS + (self.now_us() / 1_000) as i64;
        let compacted = self.is_compacted(topic_partition);
        if compacted {
            for record in (first..first + count).filter(|record| is_tombstone(*record)) {
                self.model.tombstones.entry((topic_partition, key_of(record))).or_default().push(record);
            }
        }
        SentBatch {
            first_record_number: first,
            count,
            topic_partition,
            timestamp,
            producer,
            codec,
            compacted,
        }
    }

    /// Has an idempotent producer send its next batch, or resend its unacknowledged batches.
    pub(crate) fn produce_idempotent(&mut self) {
        let producer_index = self.rng.random_range(0..self.clients.producers.len());
        let Some(id) = self.clients.producers[producer_index].id else {
            return self.request_producer_id(producer_index);
        };
        let Some((topic_partition, target)) = self.random_partition() else { return };
        let partition_state =
            self.clients.producers[producer_index].partitions.entry(topic_partition).or_default();
        if partition_state.needs_resend() {
            return self.resend(producer_index, topic_partition, target);
        }
        let destination = (target.node, self.nodes[target.node].start_count);
        if !partition_state.can_send((self.plan.nodes > 1).then_some(destination)) {
            return;
        }
        partition_state.destination = destination;
        let sequence = partition_state.next_sequence;
        let sent = self.new_batch(topic_partition, Some((id, sequence)));
        if let Some(partition_state) =
            self.clients.producers[producer_index].partitions.get_mut(&topic_partition)
        {
            partition_state.next_sequence += sent.count as i32;
            let batches_before = partition_state.batches_sent;
            partition_state.batches_sent += 1;
            partition_state.unacknowledged.push_back(UnacknowledgedBatch {
                batch: sent.clone(),
                batches_before,
                in_flight: 1,
            });
        }
        let mut items = vec![(
            target.group,
            RequestBatch { batch: sent, producer: Some(producer_index), duplicate_of: None },
        )];
        if self.rng.random_bool(0.3) {
            self.add_non_idempotent_batch(&mut items, target);
        }
        self.produce(producer_index as u64, target, items);
    }

    /// Resends the unacknowledged batches in order on the producer's connection. In a cluster, where leaders
    /// change, it resends one batch at a time, as Kafka's producers do.
    pub(crate) fn resend(&mut self, producer_index: usize, topic_partition: TopicPartition, target: Target) {
        self.count("batches sent again");
        let destination = (target.node, self.nodes[target.node].start_count);
        let Some(partition_state) =
            self.clients.producers[producer_index].partitions.get_mut(&topic_partition)
        else {
            return;
        };
        partition_state.destination = destination;
        let count = if self.plan.nodes > 1 { 1 } else { partition_state.unacknowledged.len() };
        partition_state
            .unacknowledged
            .iter_mut()
            .take(count)
            .for_each(|unacknowledged| unacknowledged.in_flight += 1);
        let to_resend: Vec<SentBatch> = partition_state
            .unacknowledged
            .iter()
            .take(count)
            .map(|unacknowledged| unacknowledged.batch.clone())
            .collect();
        for sent in to_resend {
            let item = RequestBatch { batch: sent, producer: Some(producer_index), duplicate_of: None };
            self.produce(producer_index as u64, target, vec![(target.group, item)]);
        }
    }

    /// Deliberately sends a duplicate of an in-flight batch or of the last acknowledged batch.
    pub(crate) fn send_duplicate(&mut self) {
        let producer_index = self.rng.random_range(0..self.clients.producers.len());
        let Some((topic_partition, target)) = self.random_partition() else { return };
        let Some(partition_state) =
            self.clients.producers[producer_index].partitions.get_mut(&topic_partition)
        else {
            return;
        };
        let newest = partition_state.unacknowledged.back_mut();
        let duplicate = match newest {
            Some(unacknowledged) if unacknowledged.in_flight > 0 => {
                unacknowledged.in_flight += 1;
                (unacknowledged.batch.clone(), None)
            }
            Some(_) => return,
            None => match partition_state.last_acknowledged.clone() {
                Some((sent, base)) if self.model.is_retained(topic_partition, base) => (sent, Some(base)),
                _ => return,
            },
        };
        self.count("batches repeated on purpose");
        let item =
            RequestBatch { batch: duplicate.0, producer: Some(producer_index), duplicate_of: duplicate.1 };
        self.produce(producer_index as u64, target, vec![(target.group, item)]);
    }

    /// Produces batches without a producer ID. They are never retried.
    pub(crate) fn produce_non_idempotent(&mut self) {
        let Some((_, target)) = self.random_partition() else { return };
        let mut items = Vec::new();
        self.add_non_idempotent_batch(&mut items, target);
        self.add_non_idempotent_batch(&mut items, target);
        if !items.is_empty() {
            self.produce(7, target, items);
        }
    }

    fn add_non_idempotent_batch(
        &mut self,
        items: &mut Vec<(RaftGroupId, RequestBatch)>,
        request_target: Target,
    ) {
        let Some((topic_partition, target)) = self.random_partition() else { return };
        let is_same_shard = target.node == request_target.node && target.shard == request_target.shard;
        if is_same_shard && items.iter().all(|(group, _)| *group != target.group) {
            let sent = self.new_batch(topic_partition, None);
            items.push((target.group, RequestBatch { batch: sent, producer: None, duplicate_of: None }));
        }
    }

    pub(crate) fn produce(
        &mut self,
        connection: u64,
        request_target: Target,
        items: Vec<(RaftGroupId, RequestBatch)>,
    ) {
        self.count("produce");
        // With `acks=1`, a batch may be lost with its leader. Idempotent producers never use `acks=1` in a
        // cluster.
        let allows_leader_acks =
            self.plan.nodes == 1 || items.iter().all(|(_, item)| item.producer.is_none());
        let acks = if self.rng.random_bool(0.25) && allows_leader_acks { Acks::Leader } else { Acks::All };
        let timeout_ms = if self.rng.random_bool(0.1) { 30 } else { 5_000 };
        let slice = ProduceSlice {
            acks,
            timeout_ms,
            items: items
                .iter()
                .map(|(group, item)| ProduceItem {
                    group: *group,
                    records: item.batch.encode(),
                    header: HeaderTrust::Claimed,
                    transaction: None,
                })
                .collect(),
        };
        let groups = items.iter().map(|(group, _)| *group).collect();
        let items = items.into_iter().map(|(_, item)| item).collect();
        let pending_request = match acks {
            _ if self.plan.caching == Some(Caching::Lossy) => PendingRequest::ProduceUntracked(items, acks),
            Acks::Leader if self.plan.nodes > 1 => PendingRequest::ProduceUntracked(items, acks),
            _ => PendingRequest::Produce(items),
        };
        self.send_request(
            request_target,
            groups,
            connection,
            pending_request,
            u64::from(timeout_ms),
            Request::Produce(slice),
        );
    }

    fn request_producer_id(&mut self, producer_index: usize) {
        let Some(target) = self.random_metadata_target() else { return };
        if std::mem::replace(&mut self.clients.producers[producer_index].has_request, true) {
            return;
        }
        let pending_request = PendingRequest::ProducerId(producer_index);
        self.send_request(
            target,
            Vec::new(),
            producer_index as u64,
            pending_request,
            u64::MAX,
            Request::ProducerId,
        );
    }

    /// Fetches one or two partitions from random offsets. At the end of a partition log, the fetch waits for
    /// more data.
    pub(crate) fn fetch_random(&mut self) {
        let Some((_, request_target)) = self.random_partition() else { return };
        let mut requested_partitions = Vec::new();
        let mut items = Vec::new();
        for _ in 0..self.rng.random_range(1..=2) {
            let Some((topic_partition, target)) = self.random_partition() else { return };
            let is_same_shard = target.node == request_target.node && target.shard == request_target.shard;
            if !is_same_shard || items.iter().any(|item: &FetchItem| item.group == target.group) {
                continue;
            }
            let known_bounds = self.model.known_bounds(topic_partition);
            let offset = match self.rng.random_range(0..4) {
                0 => known_bounds.max_reported_high_watermark,
                1 => known_bounds.log_start,
                2 => 0,
                _ => self.rng.random_range(
                    known_bounds.log_start..=known_bounds.high_watermark.max(known_bounds.log_start),
                ),
            };
            let max_bytes = [1, 600, 8_000, 1 << 20][self.rng.random_range(0..4)];
            // Read-ahead only serves a consumer that continues where its last fetch ended.
            let next = self
                .next_fetch_offsets
                .get(&topic_partition)
                .filter(|next| **next < known_bounds.high_watermark);
            let (offset, max_bytes) = match self.plan.has_read_ahead && max_bytes != 600 {
                true => next.map_or((offset, max_bytes.min(3_000)), |next| (*next, 3_000)),
                false => (offset, max_bytes),
            };
            requested_partitions.push((topic_partition, offset, known_bounds));
            items.push(FetchItem { max_bytes, ..fetch_item(target.group, offset) });
        }
        if items.is_empty() {
            return;
        }
        self.count("fetch");
        let max_wait_ms = self.rng.random_range(0..500);
        let min_bytes = [0, 1, 5_000][self.rng.random_range(0..3)];
        let slice = FetchSlice {
            min_bytes,
            max_bytes: 1 << 20,
            max_wait_ms,
            isolation: Isolation::ReadUncommitted,
            items,
            elsewhere: None,
        };
        let groups = slice.items.iter().map(|item| item.group).collect();
        self.send_request(
            request_target,
            groups,
            11,
            PendingRequest::Fetch(requested_partitions),
            u64::from(max_wait_ms),
            Request::Fetch(slice),
        );
    }

    pub(crate) fn request_offsets(&mut self) {
        let Some((topic_partition, target)) = self.random_partition() else { return };
        let now_ms = WALL_START_MS + (self.now_us() / 1_000) as i64;
        let timestamp = match self.rng.random_range(0..5) {
            0 => -2,
            1 => -3,
            2 => now_ms - self.rng.random_range(0..5_000),
            _ => -1,
        };
        let known_bounds = self.model.known_bounds(topic_partition);
        let query = offset_query(target.group, timestamp);
        let pending_request = PendingRequest::ListOffsets(topic_partition, timestamp, known_bounds);
        self.send_request(
            target,
            vec![target.group],
            3,
            pending_request,
            1_000,
            Request::ListOffsets(vec![query]),
        );
    }

    pub(crate) fn delete_records(&mut self) {
        let Some((topic_partition, target)) = self.random_partition() else { return };
        let known_bounds = self.model.known_bounds(topic_partition);
        if known_bounds.high_watermark == 0 || self.rng.random_bool(0.5) || self.is_compacted(topic_partition)
        {
            return;
        }
        let before = self
            .rng
            .random_range(known_bounds.log_start..=known_bounds.high_watermark.max(known_bounds.log_start));
        self.delete_before(topic_partition, target, before);
    }

    pub(crate) fn delete_before(&mut self, topic_partition: TopicPartition, target: Target, before: i64) {
        let known_bounds = self.model.known_bounds(topic_partition);
        if let Some(partition) = self.model.partition(topic_partition) {
            partition.requested_delete_offset = partition.requested_delete_offset.max(before);
        }
        self.count("delete records");
        let items = vec![DeleteItem { group: target.group, before: KafkaOffset(before) }];
        let request = Request::DeleteRecords { items, timeout_ms: 5_000 };
        let pending_request = PendingRequest::DeleteRecords(topic_partition, before, known_bounds);
        self.send_request(target, vec![target.group], 3, pending_request, 5_000, request);
    }

    /// Commits or fetches an offset for a random consumer group.
    pub(crate) fn commit_or_read_offset(&mut self) {
        let group = format!("group-{}", self.rng.random_range(0..3));
        if self.rng.random_bool(0.4) {
            return self.fetch_random_offset(group);
        }
        self.commit_offset(group);
    }

    /// Returns a partition to commit an offset for, and the consumer group's coordinator. The topic may be
    /// deleted concurrently.
    fn partition_to_commit(&mut self, group: &str) -> Option<(TopicPartition, Target)> {
        let snapshot = self.random_snapshot()?;
        // Runs with several nodes and no reassignments are used to detect planted bugs with known seeds. They
        // therefore always use the topic that is never deleted.
        let topic = match self.plan.has_reassignments || self.plan.nodes == 1 {
            true => {
                let topics = snapshot.topics.values().filter(|topic| &*topic.name != CONSUMER_OFFSETS);
                let topics: Vec<_> = topics.collect();
                topics.get(self.clients.next_call_id as usize % topics.len().max(1)).copied()
            }
            false => snapshot.topic("kept"),
        }?;
        let topic_partition = (topic.id, self.rng.random_range(0..topic.partitions.len() as i32));
        let known = self.model.topics.contains_key(&topic.id);
        known.then(|| self.coordinator(group, &snapshot)).flatten().map(|target| (topic_partition, target))
    }

    fn fetch_random_offset(&mut self, group: String) {
        if let Some((topic_partition, target)) = self.partition_to_commit(&group) {
            self.fetch_committed_offset(group, topic_partition, target);
        }
    }

    /// Commits an offset for a consumer group. If the group has a member, the request uses that member's ID
    /// and generation.
    pub(crate) fn commit_offset(&mut self, group: String) {
        let Some((topic_partition, target)) = self.partition_to_commit(&group) else { return };
        if !self.clients.commits_in_flight.insert((group.clone(), topic_partition)) {
            return;
        }
        self.count("commit");
        let offset = self.clients.next_call_id as i64;
        self.model.committed_offsets.entry((group.clone(), topic_partition)).or_default().1.insert(offset);
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(topic_partition.1)
            .with_committed_offset(offset)
            .with_committed_metadata(Some(StrBytes::from_static_str("by the simulator")));
        let topic = OffsetCommitRequestTopic::default()
            .with_topic_id(topic_partition.0)
            .with_partitions(vec![partition]);
        let member = &self.clients.member;
        let identity = if member.group() == group { member.identity() } else { None };
        let (id, generation) = identity.unwrap_or((StrBytes::default(), -1));
        let commit_request = OffsetCommitRequest::default()
            .with_group_id(StrBytes::from_string(group.clone()).into())
            .with_member_id(id)
            .with_generation_id_or_member_epoch(generation)
            .with_topics(vec![topic]);
        let request = group_request(target.group, RequestKind::OffsetCommit(commit_request), 10);
        self.send_request(
            target,
            vec![target.group],
            5,
            PendingRequest::OffsetCommit(group, topic_partition, offset),
            6_000,
            request,
        );
    }

    /// Returns the coordinator of a consumer group according to `snapshot`.
    pub(crate) fn coordinator(&self, group: &str, snapshot: &Snapshot) -> Option<Target> {
        let (_, view) = snapshot.coordinator_partition(CONSUMER_OFFSETS, group)?;
        self.target(node_number(view.leader?.node), view.group)
    }

    /// Returns shard 0 of a random responsive node. Any node accepts metadata requests.
    pub(crate) fn random_metadata_target(&mut self) -> Option<Target> {
        let snapshot = self.random_snapshot()?;
        self.target(node_number(snapshot.node), RaftGroupId::METADATA)
    }

    /// Fetches a committed offset.
    pub(crate) fn fetch_committed_offset(
        &mut self,
        group: String,
        topic_partition: TopicPartition,
        request_target: Target,
    ) {
        let topic = OffsetFetchRequestTopics::default()
            .with_topic_id(topic_partition.0)
            .with_partition_indexes(vec![topic_partition.1]);
        let request_group = OffsetFetchRequestGroup::default()
            .with_group_id(StrBytes::from_string(group.clone()).into())
            .with_topics(Some(vec![topic]));
        let fetch_request =
            OffsetFetchRequest::default().with_groups(vec![request_group]).with_require_stable(true);
        let request = group_request(request_target.group, RequestKind::OffsetFetch(fetch_request), 10);
        let min_offset =
            self.model.committed_offsets.get(&(group.clone(), topic_partition)).and_then(|known| known.0);
        self.send_request(
            request_target,
            vec![request_target.group],
            5,
            PendingRequest::OffsetFetch(group, topic_partition, min_offset),
            10_000,
            request,
        );
    }
}

/// Returns a fetch of one partition, without leader epoch fencing.
#[must_use]
pub fn fetch_item(group: RaftGroupId, offset: i64) -> FetchItem {
    FetchItem {
        group,
        offset: KafkaOffset(offset),
        max_bytes: 1 << 20,
        current_epoch: LeaderEpoch::UNKNOWN,
        last_fetched_epoch: LeaderEpoch::UNKNOWN,
    }
}

/// Returns a ListOffsets query without leader epoch fencing.
#[must_use]
pub fn offset_query(group: RaftGroupId, timestamp: i64) -> OffsetQuery {
    let current_epoch = LeaderEpoch::UNKNOWN;
    OffsetQuery { group, timestamp, current_epoch, isolation: Isolation::ReadUncommitted }
}

/// Wraps `kind` in a request to a group coordinator.
#[must_use]
pub fn group_request(partition: RaftGroupId, kind: RequestKind, version: i16) -> Request {
    let request = GroupRequest {
        version,
        client_id: StrBytes::from_static_str("simulator"),
        client_host: StrBytes::from_static_str("/127.0.0.1"),
        kind,
    };
    Request::Group { partition, request: Box::new(request) }
}
