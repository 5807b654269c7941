//! The clients of the large mode: producers, and the checks that end a round. Part of the [`World`].
//!
//! A request may stay without a response, because its node may be killed. A check is repeated until it succeeds.

use std::collections::{BTreeMap, VecDeque};

use chronik_core_coordinator::{GroupResponse, RequestKind};
use chronik_core_metadata::balancer::PartitionKey;
use chronik_core_metadata::names::CONSUMER_OFFSETS;
use chronik_core_metadata::snapshot::{PartitionView, Snapshot};
use chronik_core_shard::message::{
    Acks, DeleteItem, FetchOutcome, FetchSlice, HeaderTrust, Isolation, ProduceItem, ProduceSlice, Reply,
    Request,
};
use chronik_net_codec::ErrorCode;
use chronik_net_codec::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_tests::topics::str_bytes;
use chronik_wal::types::{KafkaOffset, PeerId, RaftGroupId};
use rand::seq::IndexedRandom;

use super::ledger::Acknowledged;
use super::{Stage, Theme, partitions};
use crate::clients::records::{SentBatch, TopicPartition, decode_records};
use crate::clients::requests::{fetch_item, group_request};
use crate::node::incarnation;
use crate::setup::{node_id, node_number};
use crate::world::World;

/// Time after which the request of a check is sent again.
const CHECK_TIMEOUT_US: u64 = 2_000_000;

/// A request in flight whose response matters.
#[derive(Debug)]
pub(super) enum Call {
    /// A batch, the replica to which it was sent, and when.
    Produce(RaftGroupId, SentBatch, PeerId, u64),
    /// The request of the first check, and when it was sent.
    Check(u64),
}

/// What a healthy cluster must do.
#[derive(Debug)]
pub(super) enum Check {
    /// The partition acknowledges a record.
    Write(TopicPartition, RaftGroupId),
    /// The replica on this node serves all records. It has served these so far.
    Read(TopicPartition, usize, BTreeMap<i64, u64>),
    /// The group has a coordinator.
    Commit(&'static str),
}

pub(super) fn checks(snapshot: &Snapshot) -> VecDeque<Check> {
    let all = partitions(snapshot).into_iter().filter(|(topic, ..)| !topic.is_internal());
    let all: Vec<_> = all.map(|(topic, index, view)| ((topic.id, index), view)).collect();
    let writes = all.iter().map(|(partition, view)| Check::Write(*partition, view.group));
    let reads = all.iter().flat_map(|(partition, view)| {
        view.nodes().map(|node| Check::Read(*partition, node_number(node), BTreeMap::new()))
    });
    // These groups belong to different partitions.
    writes.chain(reads).chain(["a", "b"].map(Check::Commit)).collect()
}

impl World {
    /// Sends a request to the shard of a Raft group, if the node is up.
    pub(super) fn call(&mut self, node: usize, group: RaftGroupId, request: Request, call: Option<Call>) {
        let Some(target) = self.target(node, group) else { return };
        let id = self.clients.next_call_id;
        self.clients.next_call_id += 1;
        self.large.calls.extend(call.map(|call| (id, call)));
        self.nodes[node].send_request(id, target.shard, id, request, &mut self.rng);
    }

    pub(super) fn produce_to_random_partition(&mut self) {
        let Some(snapshot) = self.random_snapshot() else { return };
        let all = partitions(&snapshot);
        if let Some((topic, index, view)) =
            all.choose(&mut self.rng).filter(|(topic, ..)| !topic.is_internal())
        {
            self.produce_to((topic.id, *index), view);
        }
    }

    fn produce_to(&mut self, partition: TopicPartition, view: &PartitionView) -> Option<()> {
        let (node, group) = (node_number(view.leader?.node), view.group);
        let leader = self.shard_on(node, group)?.driver().state(group)?.peer;
        // A real node refuses connections until it has registered, which is what stops a given-up replica after a restart.
        let (process, snapshot) =
            (incarnation(self.nodes[node].start_count), self.nodes[node].snapshot.as_ref());
        let is_registered = snapshot
            .and_then(|one| one.brokers.get(&node_id(node)))
            .is_some_and(|own| own.incarnation == process);
        if !is_registered && self.large.ledgers.get(&group).is_some_and(|one| one.forbids_writes(leader)) {
            return None;
        }
        let batch = self.new_batch(partition, None);
        let item =
            ProduceItem { group, records: batch.encode(), header: HeaderTrust::Claimed, transaction: None };
        let request =
            Request::Produce(ProduceSlice { acks: Acks::All, timeout_ms: 1_500, items: vec![item] });
        self.call(node, group, request, Some(Call::Produce(group, batch, leader, self.now_us())));
        Some(())
    }

    pub(super) fn delete_older_records(&mut self, view: &PartitionView) -> Option<()> {
        let (node, group) = (node_number(view.leader?.node), view.group);
        let before = KafkaOffset(self.large.ledgers.get_mut(&group)?.delete_older_half()?);
        self.count("delete records");
        self.call(
            node,
            group,
            Request::DeleteRecords { items: vec![DeleteItem { group, before }], timeout_ms: 1_500 },
            None,
        );
        Some(())
    }

    /// Sends the request of the first check, unless one is in flight.
    pub(super) fn continue_checks(&mut self, snapshot: &Snapshot) {
        let now_us = self.now_us();
        self.large
            .calls
            .retain(|_, call| !matches!(call, Call::Check(sent_us) if *sent_us + CHECK_TIMEOUT_US < now_us));
        if !self.large.calls.values().any(|call| matches!(call, Call::Check(_))) {
            self.send_check(snapshot);
        }
    }

    fn send_check(&mut self, snapshot: &Snapshot) -> Option<()> {
        let Stage::Verify(checks) = &self.large.stage else { return None };
        let (node, group, request) = match checks.front()? {
            &Check::Write(partition, _) => {
                return self.produce_to(partition, snapshot.partition(&partition.0, partition.1)?);
            }
            Check::Read(partition, node, served) => {
                let group = snapshot.partition(&partition.0, partition.1)?.group;
                let start = self.shard_on(*node, group)?.partitions().get(&group)?.log_start.0;
                let offset = served.last_key_value().map_or(start, |(offset, _)| start.max(offset + 1));
                let (isolation, items) = (Isolation::ReadUncommitted, vec![fetch_item(group, offset)]);
                let slice = FetchSlice {
                    min_bytes: 0,
                    max_bytes: 1 << 20,
                    max_wait_ms: 0,
                    isolation,
                    items,
                    elsewhere: None,
                };
                (*node, group, Request::FetchFrom { slice, rack: "nearby".into() })
            }
            Check::Commit(name) => {
                let (_, view) = snapshot.coordinator_partition(CONSUMER_OFFSETS, name)?;
                let topic = OffsetCommitRequestTopic::default()
                    .with_topic_id(snapshot.topics.values().last()?.id)
                    .with_partitions(vec![OffsetCommitRequestPartition::default()]);
                let commit = OffsetCommitRequest::default()
                    .with_group_id(str_bytes(name).into())
                    .with_topics(vec![topic]);
                (
                    node_number(view.leader?.node),
                    view.group,
                    group_request(view.group, RequestKind::OffsetCommit(commit), 10),
                )
            }
        };
        self.call(node, group, request, Some(Call::Check(self.now_us())));
        Some(())
    }

    /// Handles a response in the large mode.
    pub(crate) fn on_large_response(&mut self, id: u64, reply: &Reply) -> Result<(), String> {
        let (call, at_us) = (self.large.calls.remove(&id), self.now_us());
        let check = if let Stage::Verify(checks) = &mut self.large.stage { checks.front_mut() } else { None };
        let is_passed = match (call, reply, check) {
            (Some(Call::Produce(group, batch, leader, sent_us)), Reply::Produce(outcomes), check)
                if outcomes[0].error == ErrorCode::None =>
            {
                self.model.acknowledged += batch.count;
                let ledger = self.large.ledgers.entry(group).or_default();
                for (offset, record) in
                    (outcomes[0].base_offset.0..).zip(batch.first_record_number..).take(batch.count as usize)
                {
                    let acknowledged = Acknowledged { record, leader, sent_us, at_us };
                    ledger
                        .acknowledge(offset, acknowledged)
                        .map_err(|reason| format!("group {group}: {reason}"))?;
                }
                matches!(check, Some(Check::Write(_, written)) if *written == group)
            }
            (Some(Call::Check(_)), Reply::Fetch(outcomes), Some(Check::Read(..))) => {
                self.on_check_read(&outcomes[0])?
            }
            (Some(Call::Check(_)), Reply::Group(response), Some(Check::Commit(_))) => {
                matches!(&**response, GroupResponse::OffsetCommit(response) if response.topics[0].partitions[0].error_code == 0)
            }
            _ => false,
        };
        let Stage::Verify(checks) = &mut self.large.stage else { return Ok(()) };
        if is_passed {
            checks.pop_front();
            self.newest_snapshot().inspect(|snapshot| self.continue_checks(snapshot));
        } else if !matches!(reply, Reply::Fetch(outcomes) if !outcomes[0].records.is_empty()) {
            self.large.obstacle =
                format!("{:.200} got {:.300}", format!("{:?}", checks.front()), format!("{reply:?}"));
        }
        Ok(())
    }

    /// Returns whether the replica has served all its records.
    fn on_check_read(&mut self, outcome: &FetchOutcome) -> Result<bool, String> {
        let snapshot = self.newest_snapshot().ok_or("no node is up")?;
        let Stage::Verify(checks) = &mut self.large.stage else { return Ok(false) };
        let Some(Check::Read(partition, node, served)) = checks.front_mut() else { return Ok(false) };
        let group = snapshot.partition(&partition.0, partition.1).ok_or("a partition is gone")?.group;
        let records = decode_records(&outcome.records, *partition, false)?;
        served.extend(records.iter().map(|record| (record.offset, record.record_number)));
        let ledger = self.large.ledgers.entry(group).or_default();
        if outcome.error != ErrorCode::None
            || !records.is_empty()
            || outcome.high_watermark.0 < ledger.end_offset()
        {
            return Ok(false);
        }
        ledger.compare(served).map_err(|reason| format!("group {group} on node {}: {reason}", *node + 1))?;
        self.count("replicas read");
        Ok(true)
    }

    /// Records the recoveries in a node's metadata, before any replica has acted on them.
    pub(crate) fn note_recoveries(&mut self, node: usize) -> Result<(), String> {
        let Some(snapshot) = self.nodes[node].snapshot.as_ref().filter(|one| one.has_recoveries()).cloned()
        else {
            return Ok(());
        };
        for (PartitionKey(topic, index), recovery) in snapshot.recoveries() {
            let view = snapshot.partition(&topic, index).ok_or("a partition is gone")?;
            if self.large.ledgers.entry(view.group).or_default().knows_recovery(recovery.peer) {
                continue;
            }
            self.observer.recovered_groups.insert(view.group);
            let Theme::LostDisks { is_unclean } = self.large.theme else {
                if self.large.corrupt.is_none_or(|(group, _)| group != view.group) {
                    return Err(format!("group {} is recovered, although no disk is lost", view.group));
                }
                // One corrupt replica costs the majority only if there are two, and the other has every record.
                self.large.ledgers.entry(view.group).or_default().accept_loss(recovery.peer, i64::MAX);
                continue;
            };
            if let Some((frozen, since_us)) = self.large.frozen
                && self.network.paused.get(&frozen) == Some(&since_us)
                && let Some(replica) = view.replica_on(node_id(frozen))
            {
                self.large.ledgers.entry(view.group).or_default().forbid_writes(replica.peer, since_us);
            }
            if self.plan.has_early_returns {
                self.return_early(node, view, recovery);
            }
            // With named nodes, the recovery waits for every other copy, and so must keep all that they have committed.
            // A node that was named and has resumed may have added to them since they described themselves.
            let has_resumed = self.large.frozen.is_some_and(|(frozen, since_us)| {
                self.network.paused.get(&frozen) != Some(&since_us)
                    && view.replica_on(node_id(frozen)).is_some()
            });
            let is_kept = |peer: PeerId| !is_unclean && !has_resumed || Some(peer) == recovery.source;
            let survivors = view
                .replicas
                .iter()
                .filter(|one| is_kept(one.peer) && !self.large.affected.contains(&node_number(one.node)));
            let committed = survivors.filter_map(|replica| {
                let shard = self.shard_on(node_number(replica.node), view.group)?;
                let is_durable = shard.driver().persisted(view.group) >= shard.driver().applied(view.group);
                // A new replica that has not reached its log start has only deleted records.
                let end = shard.driver().log_end_offset(view.group)?;
                let replica =
                    shard.partitions().get(&view.group).filter(|one| is_durable && one.log_start <= end);
                replica.map(|one| one.high_watermark.0)
            });
            let kept_before = committed.max().unwrap_or(0);
            self.large.ledgers.entry(view.group).or_default().accept_loss(recovery.peer, kept_before);
            self.count(if recovery.source.is_some() {
                "partitions recovered"
            } else {
                "partitions restarted empty"
            });
        }
        Ok(())
    }
}
