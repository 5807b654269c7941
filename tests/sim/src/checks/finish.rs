//! The final phases of a run, after the faults have stopped. Every request must get a response, and every
//! partition must accept a record. Every acknowledged record is then read, before and after a final power
//! cut.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_core_metadata::snapshot::PartitionView;
use chronik_core_shard::message::{
    Acks, FetchSlice, HeaderTrust, Isolation, ProduceItem, ProduceSlice, Reply, Request,
};
use chronik_net_codec::ErrorCode;
use chronik_raft::leadership::Leadership;
use chronik_wal::entry::LogEntry;
use chronik_wal::partition::{FileDone, FilesError};
use chronik_wal::types::RaftGroupId;

use super::model::Bounds;
use crate::clients::records::{FetchedRecord, TopicPartition, decode_records, end_offset_of};
use crate::clients::requests::{fetch_item, offset_query};
use crate::clients::{PendingRequest, RequestBatch};
use crate::faults::CLOCK_SKEW_MS_MAX;
use crate::node::SimShard;
use crate::setup::{WALL_START_MS, node_number};
use crate::world::{Phase, World};

/// Virtual time within which the cluster must settle once faults have stopped.
const CONVERGENCE_US_MAX: u64 = 120_000_000;

/// Virtual time within which every partition must accept records once faults have stopped.
const AVAILABILITY_US_MAX: u64 = 10_000_000;

/// Bytes of a replica's files that are compared at a time.
const COMPARE_CHUNK_BYTES: usize = 1 << 20;

/// Time without requests after which every Raft group must be quiescent.
const IDLE_US: u64 = 3_000_000;

/// Length of the period after `IDLE_US` in which no Raft group may send a message.
const QUIESCENCE_US: u64 = 3_000_000;

/// Time from the request with which retention confirms its settings to the entry that advances the log start offset.
const RETENTION_DELAY_US_MAX: u64 = 2_500_000;

/// Progress of the final read.
#[derive(Debug, Default)]
pub struct FinalRead {
    phase_start_us: u64,
    /// Remaining tasks. The first is in progress.
    tasks: VecDeque<PendingRequest>,
    in_progress: bool,
    has_planned_tasks: bool,
    raft_messages_sent: u64,
    /// Time at which a Raft log last grew, and the sum of the last indexes of all Raft logs.
    last_log_growth: (u64, u64),
    /// Time at which the metadata quorum alone woke up, if no log has grown since.
    metadata_woke_us: Option<u64>,
    /// The bounds and records read from each partition.
    partition_reads: BTreeMap<TopicPartition, (Bounds, Vec<FetchedRecord>)>,
}

/// Maximum number of probe batches that a node may reject because its disk was recently full. A probe tests
/// whether a partition accepts writes. The number corresponds to one or two seconds of virtual time.
const PROBES_REJECTED_MAX: u64 = 100_000;

impl World {
    /// Runs one step of the final phases.
    pub(crate) fn step_final_phases(&mut self) -> Result<(), String> {
        if self.clients.final_read.phase_start_us == 0 {
            self.clients.final_read.phase_start_us = self.now_us();
        }
        if self.now_us() > self.clients.final_read.phase_start_us + CONVERGENCE_US_MAX {
            let waiting: Vec<_> = self.pending_requests.values().take(3).collect();
            self.lists_all_replicas = true;
            let unconverged_reason = self.unconverged_reason();
            return Err(format!(
                "the cluster did not settle: {unconverged_reason:?}, {} requests in flight: {waiting:?}",
                self.pending_requests.len()
            ));
        }
        match self.phase {
            Phase::Converge => self.step_convergence(),
            Phase::Probe | Phase::Read(_) => self.next_task(),
            Phase::Quiesce => self.check_quiescence(),
            Phase::Work | Phase::Done => Ok(()),
        }
    }

    /// Checks that quiescent Raft groups send no messages (core/docs/safety.md, rule 16).
    fn check_quiescence(&mut self) -> Result<(), String> {
        // No client writes, but retention may still advance a log start offset.
        let shards = self.nodes.iter().flat_map(|node| &node.shards).map(|host| &host.shard);
        let ends = shards.flat_map(|shard| {
            shard.partitions().keys().filter_map(|group| shard.driver().last_index(*group)).map(|end| end.0)
        });
        let ends = ends.sum();
        if self.clients.final_read.last_log_growth.1 != ends || self.has_non_preferred_leader() {
            self.clients.final_read.last_log_growth = (self.now_us(), ends);
            self.clients.final_read.metadata_woke_us = None;
        }
        let idle_us = self.now_us() - self.clients.final_read.last_log_growth.0;
        let sent = self.network.raft_messages_sent;
        if idle_us < IDLE_US {
            self.clients.final_read.raft_messages_sent = sent;
        } else if let Some(woke_us) = self.clients.final_read.metadata_woke_us {
            if self.now_us() > woke_us + RETENTION_DELAY_US_MAX {
                return Err(format!(
                    "the metadata quorum woke up at {woke_us} us although the cluster is idle"
                ));
            }
        } else if idle_us > IDLE_US + QUIESCENCE_US {
            if self.poll_permissions_check()? {
                self.phase = Phase::Done;
            }
        } else if sent > self.clients.final_read.raft_messages_sent {
            let non_quiescent = self.nodes.iter().flat_map(|node| &node.shards).flat_map(|host| {
                let non_quiescent = |group: &&RaftGroupId| !host.shard.driver().is_quiescent(**group);
                host.shard.partitions().keys().filter(non_quiescent)
            });
            let non_quiescent: BTreeSet<RaftGroupId> = non_quiescent.copied().collect();
            // Retention has its settings confirmed before it appends. The run fails unless that entry follows.
            if non_quiescent.iter().eq([&RaftGroupId::METADATA]) {
                self.clients.final_read.metadata_woke_us = Some(self.now_us());
                return Ok(());
            }
            self.lists_all_replicas = true;
            let reported: Vec<String> =
                non_quiescent.into_iter().take(2).map(|group| self.describe_replicas(group)).collect();
            return Err(format!("Raft sends messages although the cluster is idle: {reported:?}"));
        }
        Ok(())
    }

    /// Whether leadership has yet to return to a preferred replica.
    fn has_non_preferred_leader(&self) -> bool {
        let Some(snapshot) = self.nodes[0].snapshot.as_ref().filter(|_| self.plan.has_leader_rebalance)
        else {
            return false;
        };
        let mut views = snapshot.topics.values().flat_map(|topic| &topic.partitions);
        views.any(|view| view.leader.map(|leader| leader.node) != Some(view.replicas[0].node))
    }

    fn step_convergence(&mut self) -> Result<(), String> {
        let mut waiting = !self.pending_requests.is_empty() || self.unconverged_reason().is_some();
        waiting |= !self.poll_txn_producers_done();
        if self.plan.groups {
            if self.unconverged_reason().is_some() {
                self.consumers.last_disruption_us = self.now_us();
            }
            waiting |= !(self.poll_consumers_stable()? && self.poll_share_consumers_done());
        }
        for (topic_partition, target) in self.topic_partitions() {
            for producer_index in 0..self.clients.producers.len() {
                let partition_state = self.clients.producers[producer_index].partitions.get(&topic_partition);
                if partition_state.is_some_and(|partition_state| partition_state.needs_resend()) {
                    self.resend(producer_index, topic_partition, target);
                    waiting = true;
                }
            }
        }
        if waiting
            || !self.poll_txn_records_check()?
            || !self.poll_permissions_check()?
            || !self.poll_mirrors_check()?
            || !self.poll_dead_letters_check()?
            || !self.poll_registry_check()?
        {
            return Ok(());
        }
        self.model.merge_follower_bounds();
        if let Some(snapshot) = self.controller_snapshot() {
            self.check_metadata(&snapshot)?;
        }
        for producer in &self.clients.producers {
            for (topic_partition, partition_state) in &producer.partitions {
                let is_deleted = self.model.topics.get(&topic_partition.0).is_some_and(|topic| topic.deleted);
                if !partition_state.is_abandoned && !is_deleted && !partition_state.unacknowledged.is_empty()
                {
                    return Err(format!(
                        "{topic_partition:?}: never acknowledged: {:?}",
                        partition_state.unacknowledged
                    ));
                }
            }
        }
        self.enter_phase(Phase::Probe);
        Ok(())
    }

    fn is_past_availability_deadline(&self) -> bool {
        self.now_us() > self.clients.final_read.phase_start_us + AVAILABILITY_US_MAX
    }

    /// Returns the reason why the cluster has not settled, if any. In a settled cluster, every node is
    /// running and its metadata names the actual Raft leaders.
    fn unconverged_reason(&self) -> Option<String> {
        if let Some(node) = self.nodes.iter().find(|node| !node.is_up()) {
            return Some(format!("node {} is down", node.number));
        }
        for node in &self.nodes {
            let Some(snapshot) = &node.snapshot else { return Some("no metadata".into()) };
            let topics = snapshot.topics.values();
            let mut partitions =
                topics.flat_map(|topic| topic.partitions.iter().map(move |view| (topic, view)));
            let wrong = partitions.find(|(_, view)| !self.has_reported_leader(view));
            if let Some((topic, view)) = wrong {
                let actual_leader = self.observer.leader(view.group);
                return Some(format!(
                    "node {} has a wrong leader for {}: {:?}, the actual leader is {actual_leader:?}: {}",
                    node.number,
                    topic.name,
                    view.leader,
                    self.describe_replicas(view.group)
                ));
            }
            let lagging_replica = |host: &SimShard| self.observer.lagging_replica(node.number, &host.shard);
            if let Some((group, reason)) = node.shards.iter().find_map(lagging_replica) {
                return Some(format!("{reason}: {}", self.describe_replicas(group)));
            }
        }
        self.incomplete_membership()
    }

    /// Describes every replica of a Raft group, for the message of a failed run.
    pub(crate) fn describe_replicas(&self, group: RaftGroupId) -> String {
        let mut text = String::new();
        if !self.lists_all_replicas {
            return text;
        }
        for node in &self.nodes {
            for host in node.shards.iter().filter(|host| host.shard.driver().contains(group)) {
                let driver = host.shard.driver();
                let (last, commit) = (driver.last_index(group), driver.commit(group));
                let (applied, configuration) = (driver.applied(group), driver.configuration(group));
                let members = host.shard.partitions().get(&group).map(|partition| &partition.members);
                text += &format!(
                    "node {}: {:?}, quiescent {}, last {last:?}, commit {commit:?}, applied {applied:?}, \
                     {configuration:?}, {members:?}, progress {:?}; ",
                    node.number,
                    driver.leadership(group),
                    driver.is_quiescent(group),
                    driver.progress(group)
                );
            }
        }
        text
    }

    fn has_reported_leader(&self, view: &PartitionView) -> bool {
        let (Some(reported), Some(actual_leader)) = (view.leader, self.observer.leader(view.group)) else {
            return false;
        };
        let is_same_leader = node_number(reported.node) == actual_leader.node
            && reported.epoch == actual_leader.term.leader_epoch();
        let is_serving = self.nodes[actual_leader.node].shards.iter().any(|host| {
            host.shard.driver().leadership(view.group)
                == Some(Leadership::Leader { term: actual_leader.term })
        });
        is_same_leader && is_serving
    }

    fn enter_phase(&mut self, phase: Phase) {
        self.phase = phase;
        self.clients.final_read = FinalRead { phase_start_us: self.now_us(), ..FinalRead::default() };
    }

    /// Starts the next task of the phase, or the next phase.
    fn next_task(&mut self) -> Result<(), String> {
        if self.clients.final_read.in_progress || self.unconverged_reason().is_some() {
            return Ok(());
        }
        if !std::mem::replace(&mut self.clients.final_read.has_planned_tasks, true) {
            return self.plan_tasks();
        }
        let Some(task) = self.clients.final_read.tasks.front().cloned() else { return self.finish_phase() };
        self.clients.final_read.in_progress = true;
        self.start_task(task)
    }

    fn plan_tasks(&mut self) -> Result<(), String> {
        let topic_partitions: Vec<TopicPartition> =
            self.topic_partitions().into_iter().map(|(topic_partition, ..)| topic_partition).collect();
        let mut tasks = VecDeque::new();
        for topic_partition in topic_partitions {
            match self.phase {
                Phase::Probe => tasks.push_back(PendingRequest::Probe(self.new_batch(topic_partition, None))),
                _ => tasks.push_back(PendingRequest::LogBounds(topic_partition)),
            }
        }
        // Committed offsets are deleted with their topics.
        let is_topic_retained = |topic_partition: &TopicPartition| {
            self.model.topics.get(&topic_partition.0).is_some_and(|topic| !topic.delete_requested)
        };
        let commits = self
            .model
            .committed_offsets
            .keys()
            .filter(|(_, topic_partition)| is_topic_retained(topic_partition));
        let commits: Vec<(String, TopicPartition)> = commits.cloned().collect();
        if self.phase != Phase::Probe {
            self.resend_last_batches();
            tasks.extend(
                commits.into_iter().map(|(group, topic_partition)| {
                    PendingRequest::OffsetFetch(group, topic_partition, None)
                }),
            );
        }
        self.clients.final_read.tasks = tasks;
        Ok(())
    }

    /// Resends each producer's last batch. The broker must return the original offset as long as the batch is
    /// in the partition log. As in Kafka, a restart may make the broker forget a batch that has been deleted.
    fn resend_last_batches(&mut self) {
        for (topic_partition, target) in self.topic_partitions() {
            for producer_index in 0..self.clients.producers.len() {
                let partition_state = self.clients.producers[producer_index].partitions.get(&topic_partition);
                if let Some((sent, base)) = partition_state
                    .filter(|partition_state| !partition_state.is_abandoned)
                    .and_then(|partition_state| partition_state.last_acknowledged.clone())
                {
                    let item = RequestBatch {
                        batch: sent,
                        producer: Some(producer_index),
                        duplicate_of: Some(base),
                    };
                    self.produce(producer_index as u64, target, vec![(target.group, item)]);
                }
            }
        }
    }

    fn start_task(&mut self, task: PendingRequest) -> Result<(), String> {
        let topic_partition = match &task {
            PendingRequest::Probe(sent) => sent.topic_partition,
            PendingRequest::LogBounds(topic_partition)
            | PendingRequest::Read(topic_partition, _)
            | PendingRequest::TimestampLookup(topic_partition, _) => *topic_partition,
            PendingRequest::OffsetFetch(group, topic_partition, _) => {
                self.clients.final_read.tasks.pop_front();
                self.clients.final_read.in_progress = false;
                return self.read_offset(group.clone(), *topic_partition);
            }
            task => return Err(format!("{task:?} is not a task of the final phases")),
        };
        let Some((_, target)) =
            self.topic_partitions().into_iter().find(|(other, _)| *other == topic_partition)
        else {
            return Err(format!("{topic_partition:?} no longer exists"));
        };
        let (timeout_ms, request) = match &task {
            PendingRequest::Probe(sent) => {
                let items = vec![ProduceItem {
                    group: target.group,
                    records: sent.encode(),
                    header: HeaderTrust::Claimed,
                    transaction: None,
                }];
                (30_000, Request::Produce(ProduceSlice { acks: Acks::All, timeout_ms: 30_000, items }))
            }
            PendingRequest::LogBounds(_) => {
                let queries = vec![offset_query(target.group, -2), offset_query(target.group, -1)];
                (1_000, Request::ListOffsets(queries))
            }
            PendingRequest::TimestampLookup(_, timestamp) => {
                (1_000, Request::ListOffsets(vec![offset_query(target.group, *timestamp)]))
            }
            PendingRequest::Read(_, offset) => {
                (1_000, Request::Fetch(full_fetch(fetch_item(target.group, *offset))))
            }
            task => return Err(format!("{task:?} is not a task of the final phases")),
        };
        self.send_request(target, vec![target.group], 1, task, timeout_ms, request);
        Ok(())
    }

    fn read_offset(&mut self, group: String, topic_partition: TopicPartition) -> Result<(), String> {
        let Some(snapshot) = self.random_snapshot() else { return Ok(()) };
        match self.coordinator(&group, &snapshot) {
            Some(target) => self.fetch_committed_offset(group, topic_partition, target),
            None => self.retry_offset_fetch(&group, topic_partition),
        }
        Ok(())
    }

    /// Retries an offset fetch during the final read, in which every committed offset must eventually be
    /// returned.
    pub(crate) fn retry_offset_fetch(&mut self, group: &str, topic_partition: TopicPartition) {
        if let Phase::Read(_) = self.phase {
            self.clients.final_read.tasks.push_back(PendingRequest::OffsetFetch(
                group.to_owned(),
                topic_partition,
                None,
            ));
        }
    }

    /// Handles a task that got no response because the node went down.
    pub(crate) fn on_final_read_failed(&mut self) {
        self.clients.final_read.in_progress = false;
    }

    /// Checks the response to a request of the final phases.
    pub(crate) fn check_final_response(
        &mut self,
        pending_request: PendingRequest,
        reply: Reply,
    ) -> Result<(), String> {
        self.clients.final_read.in_progress = false;
        match (pending_request, reply) {
            (PendingRequest::Probe(sent), Reply::Produce(outcomes)) => {
                let code = outcomes[0].error;
                if code == ErrorCode::KafkaStorageError
                    && ["full disk", "hung disk"].iter().any(|fault| self.report.counts.contains_key(fault))
                {
                    // The fault has ended, but the node checks only once per second. Retry up to a limit.
                    self.count("probe refused");
                    let rejected = self.report.counts.get("probe refused").copied().unwrap_or(0);
                    return match rejected < PROBES_REJECTED_MAX {
                        true => Ok(()),
                        false => Err(format!(
                            "{:?} rejects records although the disk has free space",
                            sent.topic_partition
                        )),
                    };
                }
                let is_retriable = [ErrorCode::NotLeaderOrFollower, ErrorCode::NotEnoughReplicas]
                    .contains(&code)
                    || code == ErrorCode::KafkaStorageError && self.may_reject_beside_pinned_memory();
                if is_retriable && self.plan.nodes > 1 && !self.is_past_availability_deadline() {
                    self.count("probe refused");
                    return Ok(());
                }
                if code != ErrorCode::None {
                    return Err(format!("{:?} rejects records: {:?}", sent.topic_partition, outcomes[0]));
                }
                self.model.acknowledged(&sent, outcomes[0].base_offset.0)?;
                self.clients.final_read.tasks.pop_front();
                Ok(())
            }
            (PendingRequest::LogBounds(topic_partition), Reply::Offsets(responses)) => {
                if responses.iter().any(|response| response.error == ErrorCode::NotLeaderOrFollower)
                    && !self.is_past_availability_deadline()
                {
                    return Ok(());
                }
                let (log_start, high_watermark) = (responses[0].offset.0, responses[1].offset.0);
                let reported = Bounds { log_start, high_watermark, ..Bounds::default() };
                let known_bounds = self.model.known_bounds(topic_partition);
                self.model.check_and_record_bounds(topic_partition, known_bounds, reported)?;
                self.clients.final_read.partition_reads.insert(topic_partition, (reported, Vec::new()));
                self.clients.final_read.tasks.pop_front();
                if reported.log_start < reported.high_watermark {
                    self.clients
                        .final_read
                        .tasks
                        .push_front(PendingRequest::Read(topic_partition, reported.log_start));
                }
                Ok(())
            }
            (PendingRequest::Read(topic_partition, offset), Reply::Fetch(outcomes)) => {
                self.continue_read(topic_partition, offset, outcomes)
            }
            (PendingRequest::TimestampLookup(topic_partition, timestamp), Reply::Offsets(responses)) => {
                // Leadership may be returning to the preferred replica.
                if responses[0].error == ErrorCode::NotLeaderOrFollower && self.plan.has_leader_rebalance {
                    return Ok(());
                }
                // A request that failed just before the store's faults ended is remembered briefly.
                if responses[0].error != ErrorCode::None && self.plan.has_tiered_storage {
                    return self.check_expected_error(topic_partition, responses[0].error);
                }
                self.clients.final_read.tasks.pop_front();
                self.check_timestamp_lookup(topic_partition, timestamp, responses[0].offset.0)
            }
            (pending_request, reply) => Err(format!("unexpected response to {pending_request:?}: {reply:?}")),
        }
    }

    fn continue_read(
        &mut self,
        topic_partition: TopicPartition,
        offset: i64,
        mut outcomes: Vec<chronik_core_shard::message::FetchOutcome>,
    ) -> Result<(), String> {
        let outcome = outcomes.pop().ok_or("a fetch without an outcome")?;
        let log_start = outcome.log_start_offset.0;
        if outcome.error == ErrorCode::OffsetOutOfRange && log_start > offset {
            // Retention keeps running during the read.
            self.clients.final_read.tasks[0] = PendingRequest::LogBounds(topic_partition);
            return Ok(());
        }
        let fetched = decode_records(&outcome.records, topic_partition, self.is_compacted(topic_partition))
            .map_err(|reason| format!("{topic_partition:?} from {offset}: {reason}"))?;
        let end = end_offset_of(&outcome.records).filter(|_| self.is_compacted(topic_partition));
        let known_bounds = self.model.known_bounds(topic_partition);
        self.check_fetch(topic_partition, offset, known_bounds, outcome, true)?;
        let Some((bounds, read)) = self.clients.final_read.partition_reads.get_mut(&topic_partition) else {
            return Ok(());
        };
        let next = end.unwrap_or_else(|| fetched.last().map_or(offset, |fetched| fetched.offset + 1));
        read.extend(fetched.into_iter().filter(|fetched| fetched.offset >= offset));
        self.clients.final_read.tasks.pop_front();
        if next < bounds.high_watermark {
            self.clients.final_read.tasks.push_front(PendingRequest::Read(topic_partition, next));
        } else {
            let timestamps: Vec<i64> = read.iter().step_by(7).map(|fetched| fetched.timestamp).collect();
            for timestamp in timestamps {
                self.clients
                    .final_read
                    .tasks
                    .push_front(PendingRequest::TimestampLookup(topic_partition, timestamp));
            }
        }
        Ok(())
    }

    /// Checks that a lookup by timestamp returned the first record at or after `timestamp`. A record below
    /// the current log start offset may have been the correct result a moment ago.
    fn check_timestamp_lookup(
        &mut self,
        topic_partition: TopicPartition,
        timestamp: i64,
        offset: i64,
    ) -> Result<(), String> {
        if self.is_compacted(topic_partition) {
            // The records that were read may have been compacted away since.
            return Ok(());
        }
        let Some((_, read)) = self.clients.final_read.partition_reads.get(&topic_partition) else {
            return Ok(());
        };
        let log_start = self.model.known_bounds(topic_partition).log_start;
        let mut matching = read.iter().filter(|fetched| fetched.timestamp >= timestamp);
        if matching.any(|fetched| fetched.offset == offset && fetched.offset >= log_start) {
            let earlier =
                read.iter().find(|fetched| fetched.offset < offset && fetched.timestamp >= timestamp);
            return match earlier {
                Some(earlier) if earlier.offset >= log_start => {
                    // The log start offset may have advanced since, so the result is certain only for a
                    // partition without retention.
                    self.fail_unless_retention(topic_partition, format!("the lookup of timestamp {timestamp} returned offset {offset}, but {earlier:?} is \
                         an earlier match"))
                }
                _ => Ok(()),
            };
        }
        let first = read.iter().find(|fetched| fetched.timestamp >= timestamp && fetched.offset >= log_start);
        let reason = format!(
            "the lookup of timestamp {timestamp} returned offset {offset} instead of {first:?}; the log \
             start offset is {log_start}"
        );
        self.fail_unless_retention(topic_partition, reason)
    }

    /// Reports the violation `reason`, unless retention could explain it.
    fn fail_unless_retention(
        &mut self,
        topic_partition: TopicPartition,
        reason: String,
    ) -> Result<(), String> {
        let name =
            self.model.topics.get(&topic_partition.0).map(|topic| topic.name.clone()).unwrap_or_default();
        let retention = self.model.retention.get(&name).copied().unwrap_or_default();
        let has_retention = retention.ms != i64::MAX || retention.bytes != u64::MAX;
        if has_retention { Ok(()) } else { Err(format!("{topic_partition:?}: {reason}")) }
    }

    fn finish_phase(&mut self) -> Result<(), String> {
        if !self.pending_requests.is_empty() {
            return Ok(());
        }
        match self.phase {
            Phase::Probe => self.enter_phase(Phase::Read(1)),
            Phase::Read(read_pass) => {
                self.check_acknowledged_records()?;
                self.compare_replicas()?;
                if read_pass == 2 {
                    if self.poll_txn_records_check()? {
                        self.enter_phase(Phase::Quiesce);
                    }
                } else {
                    self.enter_phase(Phase::Read(read_pass + 1));
                    self.reread_txn_records();
                    self.power_cut();
                }
            }
            Phase::Work | Phase::Converge | Phase::Quiesce | Phase::Done => {}
        }
        Ok(())
    }

    /// Checks that every replica's log, as read from its files, matches the committed history.
    fn compare_replicas(&mut self) -> Result<(), String> {
        let mut compared = 0;
        for node in &self.nodes {
            for host in &node.shards {
                for (group, partition) in host.shard.partitions() {
                    let topic_partition = (partition.name.topic_id, partition.name.index);
                    let is_compacted = self.is_compacted(topic_partition);
                    let mut replica_entries = Vec::new();
                    let mut next = partition.files.start().index.next();
                    while let Some(job) = partition.files.read_entries(next, COMPARE_CHUNK_BYTES) {
                        let FileDone::Entries(read) = job.run(&node.disk) else { break };
                        let read = match read {
                            // Retention is deleting these files. They have been renamed, but the shard does
                            // not know yet.
                            Err(FilesError::Gone { .. }) => break,
                            read => read
                                .map_err(|reason| format!("group {group}, node {}: {reason}", node.number))?,
                        };
                        let Some(last) = read.last() else { break };
                        next = last.index.next();
                        compared += read.len();
                        self.observer.compare_with_history(node.number, *group, &read)?;
                        replica_entries.extend(read);
                    }
                    self.observer.check_producers(node.number, partition, &replica_entries)?;
                    if is_compacted {
                        let end = replica_entries.last().map_or(0, |entry: &LogEntry| entry.next_offset().0);
                        self.check_compacted_replica(topic_partition, &replica_entries, end)
                            .map_err(|reason| format!("group {group}, node {}: {reason}", node.number))?;
                    }
                }
            }
        }
        *self.report.counts.entry("entries compared").or_insert(0) += compared as u64;
        let shards = self.nodes.iter().flat_map(|node| &node.shards).map(|host| &host.shard);
        let compactions: u64 = shards.map(|shard| shard.metrics().compactions.get()).sum();
        *self.report.counts.entry("compactions of the last processes").or_insert(0) += compactions;
        Ok(())
    }

    /// Checks that every acknowledged record that was not deleted has been read, with no gaps.
    fn check_acknowledged_records(&mut self) -> Result<(), String> {
        let skew_ms = if self.plan.clock_jumps { CLOCK_SKEW_MS_MAX } else { 0 };
        let wall_ms = WALL_START_MS + skew_ms + (self.now_us() / 1_000) as i64;
        for (topic_partition, (bounds, read)) in &self.clients.final_read.partition_reads {
            if self.is_compacted(*topic_partition) {
                self.model.check_compacted(*topic_partition, bounds.high_watermark, read)?;
                continue;
            }
            let offsets: Vec<i64> = read.iter().map(|fetched| fetched.offset).collect();
            let log_start = offsets.first().copied().unwrap_or(bounds.high_watermark);
            let is_contiguous = offsets.iter().copied().eq(log_start..bounds.high_watermark);
            if !is_contiguous
                || log_start > self.model.topics[&topic_partition.0].partitions[&topic_partition.1].log_start
            {
                return Err(format!("{topic_partition:?} has a gap within {bounds:?}"));
            }
            self.model.check_log_start(*topic_partition, wall_ms)?;
        }
        let live: Vec<TopicPartition> = self
            .model
            .topics
            .iter()
            .filter(|(_, topic)| !topic.deleted)
            .flat_map(|(id, topic)| topic.partitions.keys().map(|number| (*id, *number)))
            .collect();
        for topic_partition in live {
            if !self.clients.final_read.partition_reads.contains_key(&topic_partition) {
                return Err(format!("{topic_partition:?} could not be read"));
            }
        }
        Ok(())
    }
}

/// Returns a fetch of one partition with generous limits.
pub(crate) fn full_fetch(item: chronik_core_shard::message::FetchItem) -> FetchSlice {
    FetchSlice {
        min_bytes: 1,
        max_bytes: 1 << 20,
        max_wait_ms: 500,
        isolation: Isolation::ReadUncommitted,
        items: vec![item],
        elsewhere: None,
    }
}
