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
use crate::clients::records::{FetchedRecord, TopicPartition, end_of, read};
use crate::clients::requests::{fetch_item, offset_query};
use crate::clients::{PendingRequest, RequestBatch};
use crate::faults::CLOCK_SKEW_MS_MAX;
use crate::node::Host;
use crate::setup::{WALL_START_MS, node_number};
use crate::world::{Phase, World};

/// Virtual time within which the cluster must settle once faults have stopped.
const CONVERGENCE_US_MAX: u64 = 120_000_000;

/// Virtual time within which every partition must accept records once faults have stopped.
const AVAILABILITY_US_MAX: u64 = 10_000_000;

/// Bytes of a replica's files that are compared at a time.
const COMPARE_BYTES: usize = 1 << 20;

/// Time without requests after which every Raft group must be quiescent.
const IDLE_US: u64 = 3_000_000;

/// Length of the period after `IDLE_US` in which no Raft group may send a message.
const QUIESCENCE_US: u64 = 3_000_000;

/// Progress of the final read.
#[derive(Debug, Default)]
pub struct FinalRead {
    since_us: u64,
    /// Remaining tasks. The first is in progress.
    tasks: VecDeque<PendingRequest>,
    in_progress: bool,
    planned: bool,
    raft_messages_sent: u64,
    /// Time at which a Raft log last grew, and the sum of the last indexes of all Raft logs.
    last_log_growth: (u64, u64),
    /// The bounds and records read from each partition.
    read: BTreeMap<TopicPartition, (Bounds, Vec<FetchedRecord>)>,
}

/// Maximum number of probe batches that a node may reject because its disk was recently full. A probe tests
/// whether a partition accepts writes. The number corresponds to one or two seconds of virtual time.
const PROBES_REJECTED_MAX: u64 = 100_000;

impl World {
    /// Runs one step of the final phases.
    pub(crate) fn finish_step(&mut self) -> Result<(), String> {
        if self.clients.final_read.since_us == 0 {
            self.clients.final_read.since_us = self.now_us();
        }
        if self.now_us() > self.clients.final_read.since_us + CONVERGENCE_US_MAX {
            let waiting: Vec<_> = self.pending.values().take(3).collect();
            self.lists_all_replicas = true;
            let unconverged_reason = self.unconverged_reason();
            return Err(format!(
                "the cluster did not settle: {unconverged_reason:?}, {} requests in flight: {waiting:?}",
                self.pending.len()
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
        let shards = self.nodes.iter().flat_map(|node| &node.hosts).map(|host| &host.shard);
        let ends = shards.flat_map(|shard| {
            shard.partitions().keys().filter_map(|group| shard.driver().last_index(*group)).map(|end| end.0)
        });
        let ends = ends.sum();
        if self.clients.final_read.last_log_growth.1 != ends || self.is_unbalanced() {
            self.clients.final_read.last_log_growth = (self.now_us(), ends);
        }
        let quiet_us = self.now_us() - self.clients.final_read.last_log_growth.0;
        let sent = self.network.raft_messages_sent;
        if quiet_us < IDLE_US {
            self.clients.final_read.raft_messages_sent = sent;
        } else if quiet_us > IDLE_US + QUIESCENCE_US {
            if self.permissions_are_known()? {
                self.phase = Phase::Done;
            }
        } else if sent > self.clients.final_read.raft_messages_sent {
            let non_quiescent = self.nodes.iter().flat_map(|node| &node.hosts).flat_map(|host| {
                let non_quiescent = |group: &&RaftGroupId| !host.shard.driver().is_quiescent(**group);
                host.shard.partitions().keys().filter(non_quiescent)
            });
            let non_quiescent: BTreeSet<RaftGroupId> = non_quiescent.copied().collect();
            self.lists_all_replicas = true;
            let reported: Vec<String> =
                non_quiescent.into_iter().take(2).map(|group| self.describe_replicas(group)).collect();
            return Err(format!("Raft sends messages although the cluster is idle: {reported:?}"));
        }
        Ok(())
    }

    /// Whether leadership has yet to return to a preferred replica.
    fn is_unbalanced(&self) -> bool {
        let Some(snapshot) = self.nodes[0].snapshot.as_ref().filter(|_| self.plan.balances) else {
            return false;
        };
        let mut views = snapshot.topics.values().flat_map(|topic| &topic.partitions);
        views.any(|view| view.leader.map(|leader| leader.node) != Some(view.replicas[0].node))
    }

    fn step_convergence(&mut self) -> Result<(), String> {
        let mut waiting = !self.pending.is_empty() || self.unconverged_reason().is_some();
        waiting |= !self.txn_producers_are_done();
        if self.plan.groups {
            if self.unconverged_reason().is_some() {
                self.consumers.last_disruption_us = self.now_us();
            }
            waiting |= !(self.consumers_are_stable()? && self.share_consumers_are_done());
        }
        for (topic_partition, target) in self.topic_partitions() {
            for number in 0..self.clients.producers.len() {
                let partition_state = self.clients.producers[number].partitions.get(&topic_partition);
                if partition_state.is_some_and(|partition_state| partition_state.wants_resend()) {
                    self.resend(number, topic_partition, target);
                    waiting = true;
                }
            }
        }
        if waiting
            || !self.txn_records_are_checked()?
            || !self.permissions_are_known()?
            || !self.mirrors_are_checked()?
            || !self.dead_letters_are_checked()?
        {
            return Ok(());
        }
        self.model.note_converged();
        if let Some(snapshot) = self.newest_snapshot() {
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

    fn is_late(&self) -> bool {
        self.now_us() > self.clients.final_read.since_us + AVAILABILITY_US_MAX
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
                let leads = self.observer.leader(view.group);
                return Some(format!(
                    "node {} has a wrong leader for {}: {:?}, the actual leader is {leads:?}: {}",
                    node.number,
                    topic.name,
                    view.leader,
                    self.describe_replicas(view.group)
                ));
            }
            let lags = |host: &Host| self.observer.lagging_replica(node.number, &host.shard);
            if let Some((group, reason)) = node.hosts.iter().find_map(lags) {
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
            for host in node.hosts.iter().filter(|host| host.shard.driver().contains(group)) {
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
        let (Some(reported), Some(leads)) = (view.leader, self.observer.leader(view.group)) else {
            return false;
        };
        let same = node_number(reported.node) == leads.node && reported.epoch == leads.term.leader_epoch();
        let serves = self.nodes[leads.node].hosts.iter().any(|host| {
            host.shard.driver().leadership(view.group) == Some(Leadership::Leader { term: leads.term })
        });
        same && serves
    }

    fn enter_phase(&mut self, phase: Phase) {
        self.phase = phase;
        self.clients.final_read = FinalRead { since_us: self.now_us(), ..FinalRead::default() };
    }

    /// Starts the next task of the phase, or the next phase.
    fn next_task(&mut self) -> Result<(), String> {
        if self.clients.final_read.in_progress || self.unconverged_reason().is_some() {
            return Ok(());
        }
        if !std::mem::replace(&mut self.clients.final_read.planned, true) {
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
        let stays = |topic_partition: &TopicPartition| {
            self.model.topics.get(&topic_partition.0).is_some_and(|topic| !topic.delete_requested)
        };
        let commits = self.model.commits.keys().filter(|(_, topic_partition)| stays(topic_partition));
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
            for number in 0..self.clients.producers.len() {
                let partition_state = self.clients.producers[number].partitions.get(&topic_partition);
                if let Some((sent, base)) = partition_state
                    .filter(|partition_state| !partition_state.is_abandoned)
                    .and_then(|partition_state| partition_state.last.clone())
                {
                    let item = RequestBatch { sent, producer: Some(number), duplicate_of: Some(base) };
                    self.produce(number as u64, target, vec![(target.group, item)]);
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
                let moved = [ErrorCode::NotLeaderOrFollower, ErrorCode::NotEnoughReplicas].contains(&code);
                if moved && self.plan.nodes > 1 && !self.is_late() {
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
                    && !self.is_late()
                {
                    return Ok(());
                }
                let (log_start, high_watermark) = (responses[0].offset.0, responses[1].offset.0);
                let reported = Bounds { log_start, high_watermark, ..Bounds::default() };
                let floor = self.model.known_bounds(topic_partition);
                self.model.note_bounds(topic_partition, floor, reported)?;
                self.clients.final_read.read.insert(topic_partition, (reported, Vec::new()));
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
                if responses[0].error == ErrorCode::NotLeaderOrFollower && self.plan.balances {
                    return Ok(());
                }
                // A request that failed just before the store's faults ended is remembered briefly.
                if responses[0].error != ErrorCode::None && self.plan.tiers {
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
        let seen = read(&outcome.records, topic_partition, self.is_compacted(topic_partition))
            .map_err(|reason| format!("{topic_partition:?} from {offset}: {reason}"))?;
        let end = end_of(&outcome.records).filter(|_| self.is_compacted(topic_partition));
        let floor = self.model.known_bounds(topic_partition);
        self.check_fetch(topic_partition, offset, floor, outcome, true)?;
        let Some((bounds, read)) = self.clients.final_read.read.get_mut(&topic_partition) else {
            return Ok(());
        };
        let next = end.unwrap_or_else(|| seen.last().map_or(offset, |seen| seen.offset + 1));
        read.extend(seen.into_iter().filter(|seen| seen.offset >= offset));
        self.clients.final_read.tasks.pop_front();
        if next < bounds.high_watermark {
            self.clients.final_read.tasks.push_front(PendingRequest::Read(topic_partition, next));
        } else {
            let timestamps: Vec<i64> = read.iter().step_by(7).map(|seen| seen.timestamp).collect();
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
        let Some((_, read)) = self.clients.final_read.read.get(&topic_partition) else { return Ok(()) };
        let log_start = self.model.known_bounds(topic_partition).log_start;
        let mut matching = read.iter().filter(|seen| seen.timestamp >= timestamp);
        if matching.any(|seen| seen.offset == offset && seen.offset >= log_start) {
            let earlier = read.iter().find(|seen| seen.offset < offset && seen.timestamp >= timestamp);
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
        let first = read.iter().find(|seen| seen.timestamp >= timestamp && seen.offset >= log_start);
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
        let may_move = retention.ms != i64::MAX || retention.bytes != u64::MAX;
        if may_move { Ok(()) } else { Err(format!("{topic_partition:?}: {reason}")) }
    }

    fn finish_phase(&mut self) -> Result<(), String> {
        if !self.pending.is_empty() {
            return Ok(());
        }
        match self.phase {
            Phase::Probe => self.enter_phase(Phase::Read(1)),
            Phase::Read(number) => {
                self.check_acknowledged_records()?;
                self.compare_replicas()?;
                if number == 2 {
                    if self.txn_records_are_checked()? {
                        self.enter_phase(Phase::Quiesce);
                    }
                } else {
                    self.enter_phase(Phase::Read(number + 1));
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
            for host in &node.hosts {
                for (group, partition) in host.shard.partitions() {
                    let topic_partition = (partition.name.topic_id, partition.name.index);
                    let is_compacted = self.is_compacted(topic_partition);
                    let mut held = Vec::new();
                    let mut next = partition.files.start().index.next();
                    while let Some(job) = partition.files.read_entries(next, COMPARE_BYTES) {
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
                        self.observer.compare(node.number, *group, &read)?;
                        held.extend(read);
                    }
                    self.observer.check_producers(node.number, partition, &held)?;
                    if is_compacted {
                        let end = held.last().map_or(0, |entry: &LogEntry| entry.next_offset().0);
                        self.check_replica(topic_partition, &held, end)
                            .map_err(|reason| format!("group {group}, node {}: {reason}", node.number))?;
                    }
                }
            }
        }
        *self.report.counts.entry("entries compared").or_insert(0) += compared as u64;
        let shards = self.nodes.iter().flat_map(|node| &node.hosts).map(|host| &host.shard);
        let compactions: u64 = shards.map(|shard| shard.metrics().compactions.get()).sum();
        *self.report.counts.entry("compactions of the last processes").or_insert(0) += compactions;
        Ok(())
    }

    /// Checks that every acknowledged record that was not deleted has been read, with no gaps.
    fn check_acknowledged_records(&mut self) -> Result<(), String> {
        let skew_ms = if self.plan.clock_jumps { CLOCK_SKEW_MS_MAX } else { 0 };
        let wall_ms = WALL_START_MS + skew_ms + (self.now_us() / 1_000) as i64;
        for (topic_partition, (bounds, read)) in &self.clients.final_read.read {
            if self.is_compacted(*topic_partition) {
                self.model.check_compacted(*topic_partition, bounds.high_watermark, read)?;
                continue;
            }
            let offsets: Vec<i64> = read.iter().map(|seen| seen.offset).collect();
            let log_start = offsets.first().copied().unwrap_or(bounds.high_watermark);
            let dense = offsets.iter().copied().eq(log_start..bounds.high_watermark);
            if !dense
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
            if !self.clients.final_read.read.contains_key(&topic_partition) {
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
