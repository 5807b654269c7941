//! Members of a share group that accept, release and abandon the records of a dedicated topic.
//!
//! The module checks that:
//!
//! - No record is delivered twice with the same delivery count, more often than the delivery limit, or after
//!   it was accepted.
//! - The share group's start offset passes a record only if a member has accepted or rejected the record, or its
//!   delivery attempts are used up. Attempts whose responses were lost count too.
//! - At the end, the start offset has passed all records. The share group is then deleted.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_coordinator::share::window::Holder;
use chronik_core_coordinator::{GroupResponse, RequestKind};
use chronik_core_metadata::names::{CONSUMER_OFFSETS, SHARE_STATE};
use chronik_core_metadata::requests::ControllerRequest;
use chronik_core_shard::message::{Acks, HeaderTrust, ProduceItem, ProduceSlice, Reply, Request};
use chronik_core_shard::shares::{Budget, ShareFetchParams, ShareItem, ShareRequest, ShareSlice};
use chronik_net_codec::modern::{
    Acknowledgement, Delivery, DescribeShareOffsets, DescribeShareOffsetsGroup, ModernRequest,
    ModernResponse, ShareHeartbeat, Start,
};
use chronik_net_codec::{ErrorCode, Uuid};
use chronik_tests::groups::{ACCEPT, REJECT, RELEASE, SHARE_RESET_EARLIEST};
use chronik_tests::topics::{GROUP_RESOURCE, alter_request, str_bytes};
use chronik_wal::records::BatchBuilder;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{CreateTopicsRequest, DeleteGroupsRequest};
use rand::Rng;

use super::consumers::SESSION_TIMEOUT_US;
use super::dead_letters::{self, DeadLetters};
use super::{PendingRequest, Target};
use crate::setup::{WALL_START_MS, node_number};
use crate::world::{Phase, World};

/// Name of both the topic and the share group.
pub const TOPIC: &str = "queue";
pub const PARTITIONS: usize = 4;
pub const REQUEST_TIMEOUT_MS: u64 = 10_000;
/// Number of partitions that receive records, starting from partition 0.
pub(crate) const USED_PARTITIONS: usize = 2;
/// The value of every record.
pub(crate) const VALUE: &[u8] = &[b'j'; 100];
const BATCH_RECORDS: i64 = 3;
const WRITE_TIMEOUT_US: u64 = 1_000_000;

/// Returns the broker configs of a run with consumer and share groups.
pub fn configs() -> impl Iterator<Item = (String, String)> {
    let session_ms = SESSION_TIMEOUT_US / 1_000;
    let numeric_configs = [
        ("group.min.session.timeout.ms", session_ms),
        // Use short intervals, so that groups rebalance and stabilize many times per run.
        ("group.consumer.min.heartbeat.interval.ms", 5),
        ("group.consumer.heartbeat.interval.ms", 5),
        ("group.consumer.assignment.interval.ms", 5),
        ("group.consumer.min.session.timeout.ms", session_ms),
        ("group.consumer.session.timeout.ms", session_ms),
        ("group.streams.min.session.timeout.ms", session_ms),
        ("group.streams.session.timeout.ms", session_ms),
        ("group.share.min.session.timeout.ms", 1_000),
        ("group.share.session.timeout.ms", 1_000),
        ("group.share.record.lock.duration.ms", 1_000),
        ("share.coordinator.state.topic.num.partitions", 2),
        ("share.coordinator.write.timeout.ms", WRITE_TIMEOUT_US / 1_000),
    ];
    let short_interval_configs = chronik_tests::groups::SHORT_GROUP_INTERVALS
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let auto_create_config =
        ("errors.deadletterqueue.auto.create.topics.enable".to_owned(), "true".to_owned());
    short_interval_configs
        .chain(numeric_configs.map(|(name, value)| (name.to_owned(), value.to_string())))
        .chain([auto_create_config])
}

/// The members, and what they have seen.
#[derive(Debug, Default)]
pub struct ShareConsumers {
    /// The offsets that each member has acquired in its partition. `None` while its request is in flight.
    acquired: BTreeMap<usize, Option<Vec<i64>>>,
    pub(crate) partitions: [Partition; USED_PARTITIONS],
    pub(crate) dead_letters: DeadLetters,
    is_create_in_flight: bool,
    is_assigned: bool,
    is_deleted: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Partition {
    pub(crate) records: BTreeMap<i64, Record>,
    start_offset: i64,
    /// Number of fetches whose outcome is unknown. Each may have acquired records that no member received.
    unknown_fetch_count: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Record {
    pub(crate) delivery_counts: BTreeSet<i16>,
    /// The value of the partition's `unknown_fetch_count` when this record was produced or last delivered.
    unknown_fetches_before: usize,
    pub(crate) may_be_accepted: bool,
    pub(crate) may_be_rejected: bool,
    /// Whether it was rejected on a leader that had not yet learned of the dead-letter topic.
    pub(crate) may_skip_dead_letter: bool,
    accepted_us: Option<u64>,
}

/// A request from a share group member.
#[derive(Clone, Debug)]
pub enum ShareConsumerRequest {
    /// A metadata change that the members need.
    Create,
    /// A batch for a partition, with the partition's `unknown_fetch_count`.
    Produce(usize, usize),
    /// A fetch in which a member also accepts these offsets, with the partition's `unknown_fetch_count`.
    Fetch(usize, Vec<i64>, usize),
    /// A request to the group coordinator.
    Group,
    /// The final read of the dead-letter topic.
    DeadLetters,
}

impl World {
    pub(crate) fn delivery_count_limit(&self) -> i16 {
        if self.plan.seed.is_multiple_of(3) { 3 } else { 10 }
    }

    /// Returns the topic's ID once all topics and configs that the groups need exist. Until then, requests
    /// the next missing one.
    pub(crate) fn share_topic_id(&mut self) -> Option<Uuid> {
        let snapshot = self.random_snapshot()?;
        let request = match [CONSUMER_OFFSETS, SHARE_STATE, TOPIC]
            .into_iter()
            .find(|name| snapshot.topic(name).is_none())
        {
            None if snapshot.groups.configs.contains_key(TOPIC) => {
                return snapshot.topic(TOPIC).map(|topic| topic.id);
            }
            None => {
                let limit = self.delivery_count_limit().to_string();
                let mut configs = vec![SHARE_RESET_EARLIEST, ("share.delivery.count.limit", &limit)];
                if self.plan.dead_letters {
                    configs.push(("errors.deadletterqueue.topic.name", dead_letters::TOPIC));
                    configs.push(("errors.deadletterqueue.copy.record.enable", "true"));
                }
                ControllerRequest::IncrementalAlterConfigs(alter_request(GROUP_RESOURCE, TOPIC, &configs))
            }
            Some(TOPIC) => {
                let short_segments = self.plan.has_tiered_storage.then_some(("segment.ms", "300"));
                let configs =
                    self.tiering_configs().into_iter().chain(short_segments).map(|(name, value)| {
                        CreatableTopicConfig::default()
                            .with_name(str_bytes(name))
                            .with_value(Some(str_bytes(value)))
                    });
                let topic = CreatableTopic::default()
                    .with_configs(configs.collect())
                    .with_name(str_bytes(TOPIC).into())
                    .with_num_partitions(PARTITIONS as i32)
                    .with_replication_factor(self.plan.replication_factor() as i16);
                ControllerRequest::CreateTopics(CreateTopicsRequest::default().with_topics(vec![topic]))
            }
            Some(name) => ControllerRequest::AutoCreate(vec![name.to_owned()]),
        };
        self.consumers.last_disruption_us = self.now_us();
        let target = self
            .random_metadata_target()
            .filter(|_| !std::mem::replace(&mut self.share_consumers.is_create_in_flight, true))?;
        let request =
            Request::Controller { request: Box::new(request), timeout_ms: REQUEST_TIMEOUT_MS as u32 };
        self.send_request(
            target,
            Vec::new(),
            14,
            PendingRequest::ShareConsumer(ShareConsumerRequest::Create),
            REQUEST_TIMEOUT_MS,
            request,
        );
        None
    }

    /// Runs one action of a random member.
    pub(crate) fn share_consumer_step(&mut self) {
        let Some(topic_id) = self.share_topic_id() else { return };
        let pending_request = PendingRequest::ShareConsumer(ShareConsumerRequest::Group);
        if !self.share_consumers.is_assigned {
            let heartbeat = ShareHeartbeat {
                group_id: TOPIC.into(),
                member_id: "first".into(),
                topic_names: Some(vec![TOPIC.into()]),
                ..Default::default()
            };
            return self.send_modern_request(pending_request, ModernRequest::ShareGroupHeartbeat(heartbeat));
        }
        let member = self.rng.random_range(0..2 * USED_PARTITIONS);
        let leader = self.random_snapshot().and_then(|snapshot| {
            let view = snapshot.partition(&topic_id, (member % USED_PARTITIONS) as i32)?;
            self.target(node_number(view.leader?.node), view.group)
        });
        match (self.rng.random_range(0..10), leader) {
            (0..2, Some(leader)) if self.phase == Phase::Work => {
                self.produce_to_share_topic(member % USED_PARTITIONS, leader)
            }
            (0..9, Some(leader)) => self.send_share_fetch(member, leader),
            _ => {
                let groups = vec![DescribeShareOffsetsGroup { group_id: TOPIC.into(), topics: None }];
                self.send_modern_request(
                    pending_request,
                    ModernRequest::DescribeShareGroupOffsets(DescribeShareOffsets { groups }),
                );
            }
        }
    }

    fn produce_to_share_topic(&mut self, partition: usize, target: Target) {
        let mut batch = BatchBuilder::new();
        for _ in 0..BATCH_RECORDS {
            batch.push(WALL_START_MS, None, Some(VALUE));
        }
        let item = ProduceItem {
            group: target.group,
            records: batch.build().expect("a batch"),
            header: HeaderTrust::Claimed,
            transaction: None,
        };
        let request =
            Request::Produce(ProduceSlice { acks: Acks::All, timeout_ms: 5_000, items: vec![item] });
        let operation = ShareConsumerRequest::Produce(
            partition,
            self.share_consumers.partitions[partition].unknown_fetch_count,
        );
        self.send_request(
            target,
            vec![target.group],
            14,
            PendingRequest::ShareConsumer(operation),
            REQUEST_TIMEOUT_MS,
            request,
        );
    }

    fn send_share_fetch(&mut self, member: usize, target: Target) {
        let Some(acquired_offsets) =
            self.share_consumers.acquired.entry(member).or_insert(Some(Vec::new())).take()
        else {
            return;
        };
        let snapshot = self.nodes[target.node].snapshot.as_ref();
        let lacks_configs = snapshot.is_some_and(|snapshot| !snapshot.groups.configs.contains_key(TOPIC));
        let partition = &mut self.share_consumers.partitions[member % USED_PARTITIONS];
        let (mut acknowledged, mut accepted) = (Vec::new(), Vec::new());
        for offset in acquired_offsets {
            let kind = match self.rng.random_range(0..10) {
                _ if offset % 16 == 5 => RELEASE,
                0..2 if self.phase == Phase::Work => continue,
                2..4 => RELEASE,
                4..6 if self.plan.dead_letters => REJECT,
                _ => ACCEPT,
            };
            accepted.extend((kind == ACCEPT).then_some(offset));
            let record = partition.records.entry(offset).or_default();
            record.may_be_accepted |= kind == ACCEPT;
            record.may_be_rejected |= kind == REJECT;
            record.may_skip_dead_letter |= kind == REJECT && lacks_configs;
            acknowledged.push(Acknowledgement {
                first_offset: offset,
                last_offset: offset,
                types: vec![kind],
            });
        }
        let budget = Budget::new(self.rng.random_range(1..8), 1 << 20);
        let fetch_params = ShareFetchParams {
            only_waits: false,
            min_bytes: 1,
            max_wait_ms: self.rng.random_range(0..100),
            is_exact: self.rng.random(),
            range_records: 4,
            budget,
        };
        let items =
            vec![ShareItem { partition: target.group, acknowledged, is_fetched: true, is_new: false }];
        let slice = ShareSlice {
            group: TOPIC.into(),
            holder: Holder { member: member.to_string().into(), session: 1 },
            items,
            wish: Some(fetch_params),
        };
        let pending_request = PendingRequest::ShareConsumer(ShareConsumerRequest::Fetch(
            member,
            accepted,
            partition.unknown_fetch_count,
        ));
        self.send_request(
            target,
            vec![target.group],
            member as u64,
            pending_request,
            REQUEST_TIMEOUT_MS,
            Request::Share(Box::new(ShareRequest::Serve(slice))),
        );
    }

    pub(crate) fn on_share_consumer_outcome_unknown(&mut self, operation: &ShareConsumerRequest) {
        match operation {
            ShareConsumerRequest::Create => self.share_consumers.is_create_in_flight = false,
            ShareConsumerRequest::Fetch(member, ..) => {
                self.share_consumers.acquired.remove(member);
                self.share_consumers.partitions[member % USED_PARTITIONS].unknown_fetch_count += 1;
            }
            ShareConsumerRequest::Produce(..)
            | ShareConsumerRequest::Group
            | ShareConsumerRequest::DeadLetters => {}
        }
    }

    /// Checks a response to a member.
    pub(crate) fn check_share_response(
        &mut self,
        operation: ShareConsumerRequest,
        requested_us: u64,
        reply: Reply,
    ) -> Result<(), String> {
        match (operation, reply) {
            (ShareConsumerRequest::Produce(partition, unknown_fetches_before), Reply::Produce(outcomes))
                if outcomes[0].error == ErrorCode::None =>
            {
                let (first, records) =
                    (outcomes[0].base_offset.0, &mut self.share_consumers.partitions[partition].records);
                for offset in first..first + BATCH_RECORDS {
                    records.entry(offset).or_insert(Record { unknown_fetches_before, ..Record::default() });
                }
            }
            (ShareConsumerRequest::Fetch(member, accepted, unknown_fetches_before), Reply::Share(rows)) => {
                let now_us = self.now_us();
                let partition = &mut self.share_consumers.partitions[member % USED_PARTITIONS];
                partition.unknown_fetch_count += usize::from(
                    !rows[0].fault.is_none() || now_us + 1_000 >= requested_us + WRITE_TIMEOUT_US,
                );
                for offset in accepted.into_iter().filter(|_| rows[0].acknowledge_fault.is_none()) {
                    partition.records.entry(offset).or_default().accepted_us.get_or_insert(now_us);
                }
                self.check_delivery(member, requested_us, unknown_fetches_before, &rows[0])?;
            }
            (ShareConsumerRequest::DeadLetters, Reply::Fetch(outcomes)) => {
                self.on_dead_letters_read(&outcomes[0])?
            }
            (_, Reply::Group(response)) => match *response {
                GroupResponse::Modern(ModernResponse::ShareGroupHeartbeat(result)) => {
                    self.share_consumers.is_assigned |=
                        result.assignment.is_some_and(|assignment| !assignment.topics.is_empty())
                }
                GroupResponse::Modern(ModernResponse::DescribeShareGroupOffsets(all)) => {
                    all.groups[0]
                        .topics
                        .iter()
                        .flat_map(|topic| &topic.partitions)
                        .take(USED_PARTITIONS)
                        .try_for_each(|row| self.check_start_offset(row))?;
                }
                GroupResponse::DeleteGroups(result) => {
                    self.share_consumers.is_deleted |= [0, 69].contains(&result.results[0].error_code)
                }
                other => return Err(format!("{other:?}")),
            },
            (operation, _) => self.on_share_consumer_outcome_unknown(&operation),
        }
        Ok(())
    }

    fn check_delivery(
        &mut self,
        member: usize,
        requested_us: u64,
        unknown_fetches_before: usize,
        delivery: &Delivery,
    ) -> Result<(), String> {
        let (bytes, limit, mut acquired_offsets) =
            (delivery.records.0.concat(), self.delivery_count_limit(), Vec::new());
        let returned_offsets: Vec<i64> = chronik_wal_format::batch::batches(&bytes)
            .flatten()
            .flat_map(|(info, _)| info.base_offset.0..info.next_offset().0)
            .collect();
        for (offset, count) in delivery.acquired.iter().flat_map(|range| {
            (range.first_offset..=range.last_offset).map(|offset| (offset, range.delivery_count))
        }) {
            self.count(if count == limit { "delivered for the last time" } else { "delivered" });
            let record =
                self.share_consumers.partitions[member % USED_PARTITIONS].records.entry(offset).or_default();
            if count > limit
                || !returned_offsets.contains(&offset)
                || record.accepted_us.is_some_and(|at_us| at_us < requested_us)
                || !record.delivery_counts.insert(count)
            {
                return Err(format!(
                    "invalid delivery of offset {offset} with delivery count {count}; the response has \
                     offsets {returned_offsets:?}: {record:?}"
                ));
            }
            record.unknown_fetches_before = unknown_fetches_before;
            acquired_offsets.push(offset);
        }
        self.share_consumers.acquired.insert(member, Some(acquired_offsets));
        Ok(())
    }

    fn check_start_offset(&mut self, row: &Start) -> Result<(), String> {
        let (limit, number) = (self.delivery_count_limit() as usize, row.partition as usize);
        let in_progress = self
            .share_consumers
            .acquired
            .iter()
            .filter(|(member, acquired_offsets)| {
                *member % USED_PARTITIONS == number && acquired_offsets.is_none()
            })
            .count();
        let partition = &mut self.share_consumers.partitions[number];
        partition.start_offset = partition.start_offset.max(row.start_offset);
        let is_lost = |record: &Record| {
            let last_delivery_count = record.delivery_counts.last().map_or(0, |count| *count as usize);
            !record.may_be_accepted
                && !record.may_be_rejected
                && last_delivery_count + in_progress + partition.unknown_fetch_count
                    - record.unknown_fetches_before
                    < limit
        };
        let lost = partition.records.range(..partition.start_offset).find(|(_, record)| is_lost(record));
        lost.map_or(Ok(()), |lost| {
            Err(format!("the start offset {row:?} has passed an unprocessed record: {lost:?}"))
        })
    }

    /// Returns whether all records have been processed and the share group has been deleted. Called after the
    /// faults have ended.
    pub(crate) fn poll_share_consumers_done(&mut self) -> bool {
        let has_more = self
            .share_consumers
            .partitions
            .iter()
            .any(|partition| partition.records.range(partition.start_offset..).next().is_some());
        if has_more {
            self.share_consumer_step();
        } else if !self.share_consumers.is_deleted && self.pending_requests.is_empty() {
            let request = DeleteGroupsRequest::default().with_groups_names(vec![str_bytes(TOPIC).into()]);
            self.send_to_coordinator_of(
                TOPIC,
                PendingRequest::ShareConsumer(ShareConsumerRequest::Group),
                RequestKind::DeleteGroups(request),
                1,
            );
        }
        self.share_consumers.is_deleted
    }
}
