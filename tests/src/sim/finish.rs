//! The final phases of a run, after the faults have stopped. Every request must get a response, and every
//! partition must accept a record. Every acknowledged record is then read, before and after a final power
//! cut.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_core::metadata::snapshot::PartitionView;
use chronik_core::shard::message::{
    Acks, FetchSlice, HeaderTrust, Isolation, ProduceItem, ProduceSlice, Reply, Request,
};
use chronik_net::codec::ErrorCode;
use chronik_raft::leadership::Leadership;
use chronik_wal::entry::LogEntry;
use chronik_wal::partition::{FileDone, FilesError};
use chronik_wal::types::RaftGroupId;

use super::asks::{fetch_item, offset_query};
use super::clients::{Asked, InRequest};
use super::faults::WALL_OFF_MS_MAX;
use super::model::Bounds;
use super::node::Host;
use super::records::{Place, Seen, end_of, read};
use super::setup::{WALL_START_MS, node_number};
use super::world::{Phase, World};

/// Virtual time within which the cluster must settle once faults have stopped.
const SETTLE_US_MAX: u64 = 120_000_000;

/// Virtual time within which every partition must accept records once faults have stopped.
const LIVE_US_MAX: u64 = 10_000_000;

/// Bytes of a replica's files that are compared at a time.
const COMPARE_BYTES: usize = 1 << 20;

/// Time without requests after which every Raft group must be quiescent.
const CALM_US: u64 = 3_000_000;

/// Length of the period after `CALM_US` in which no Raft group may send a message.
const QUIET_US: u64 = 3_000_000;

/// Progress of the final read.
#[derive(Debug, Default)]
pub struct Reading {
    since_us: u64,
    /// Remaining tasks. The first is in progress.
    tasks: VecDeque<Asked>,
    under_way: bool,
    planned: bool,
    sent_by_raft: u64,
    /// Time at which a Raft log last grew, and the sum of the last indexes of all Raft logs.
    still: (u64, u64),
    /// The bounds and records read from each partition.
    read: BTreeMap<Place, (Bounds, Vec<Seen>)>,
}

/// Maximum number of probe batches that a node may reject because its disk was recently full. A probe tests
/// whether a partition accepts writes. The number corresponds to one or two seconds of virtual time.
const PROBES_REFUSED_MAX: u64 = 100_000;

impl World {
    /// Runs one step of the final phases.
    pub(super) fn finish_step(&mut self) -> Result<(), String> {
        if self.clients.reading.since_us == 0 {
            self.clients.reading.since_us = self.now_us();
        }
        if self.now_us() > self.clients.reading.since_us + SETTLE_US_MAX {
            let waiting: Vec<_> = self.pending.values().take(3).collect();
            self.tells_all = true;
            let unsettled = self.unsettled();
            return Err(format!(
                "the cluster did not settle: {unsettled:?}, {} requests in flight: {waiting:?}",
                self.pending.len()
            ));
        }
        match self.phase {
            Phase::Settle => self.settle(),
            Phase::Probe | Phase::Read(_) => self.next_task(),
            Phase::Quiet => self.keep_quiet(),
            Phase::Work | Phase::Done => Ok(()),
        }
    }

    /// Checks that quiescent Raft groups send no messages (core/docs/safety.md, rule 16).
    fn keep_quiet(&mut self) -> Result<(), String> {
        // No client writes, but retention may still advance a log start offset.
        let shards = self.nodes.iter().flat_map(|node| &node.hosts).map(|host| &host.shard);
        let ends = shards.flat_map(|shard| {
            shard.partitions().keys().filter_map(|group| shard.driver().last_index(*group)).map(|end| end.0)
        });
        let ends = ends.sum();
        if self.clients.reading.still.1 != ends || self.is_unbalanced() {
            self.clients.reading.still = (self.now_us(), ends);
        }
        let quiet_us = self.now_us() - self.clients.reading.still.0;
        let sent = self.network.sent_by_raft;
        if quiet_us < CALM_US {
            self.clients.reading.sent_by_raft = sent;
        } else if quiet_us > CALM_US + QUIET_US {
            if self.rights_are_known()? {
                self.phase = Phase::Done;
            }
        } else if sent > self.clients.reading.sent_by_raft {
            let awake = self.nodes.iter().flat_map(|node| &node.hosts).flat_map(|host| {
                let awake = |group: &&RaftGroupId| !host.shard.driver().is_resting(**group);
                host.shard.partitions().keys().filter(awake)
            });
            let awake: BTreeSet<RaftGroupId> = awake.copied().collect();
            self.tells_all = true;
            let told: Vec<String> = awake.into_iter().take(2).map(|group| self.replicas_of(group)).collect();
            return Err(format!("Raft sends messages although the cluster is idle: {told:?}"));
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

    fn settle(&mut self) -> Result<(), String> {
        let mut waiting = !self.pending.is_empty() || self.unsettled().is_some();
        waiting |= !self.movers_are_done();
        if self.plan.groups {
            if self.unsettled().is_some() {
                self.consumers.troubled_us = self.now_us();
            }
            waiting |= !(self.consumers_are_stable()? && self.sharers_are_done());
        }
        for (place, target) in self.places() {
            for number in 0..self.clients.producers.len() {
                let lane = self.clients.producers[number].lanes.get(&place);
                if lane.is_some_and(|lane| lane.wants_resend()) {
                    self.resend(number, place, target);
                    waiting = true;
                }
            }
        }
        if waiting
            || !self.moved_is_checked()?
            || !self.rights_are_known()?
            || !self.mirrors_are_checked()?
            || !self.dead_letters_are_checked()?
        {
            return Ok(());
        }
        self.model.settled();
        if let Some(snapshot) = self.newest_snapshot() {
            self.check_metadata(&snapshot)?;
        }
        for producer in &self.clients.producers {
            for (place, lane) in &producer.lanes {
                let gone = self.model.topics.get(&place.0).is_some_and(|topic| topic.deleted);
                if !lane.dead && !gone && !lane.unacknowledged.is_empty() {
                    return Err(format!("{place:?}: never acknowledged: {:?}", lane.unacknowledged));
                }
            }
        }
        self.enter(Phase::Probe);
        Ok(())
    }

    fn is_late(&self) -> bool {
        self.now_us() > self.clients.reading.since_us + LIVE_US_MAX
    }

    /// Returns the reason why the cluster has not settled, if any. In a settled cluster, every node is
    /// running and its metadata names the actual Raft leaders.
    fn unsettled(&self) -> Option<String> {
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
                let leads = self.watch.leader(view.group);
                return Some(format!(
                    "node {} has a wrong leader for {}: {:?}, the actual leader is {leads:?}: {}",
                    node.number,
                    topic.name,
                    view.leader,
                    self.replicas_of(view.group)
                ));
            }
            let lags = |host: &Host| self.watch.lags(node.number, &host.shard);
            if let Some((group, why)) = node.hosts.iter().find_map(lags) {
                return Some(format!("{why}: {}", self.replicas_of(group)));
            }
        }
        self.incomplete_membership()
    }

    /// Describes every replica of a Raft group, for the message of a failed run.
    pub(super) fn replicas_of(&self, group: RaftGroupId) -> String {
        let mut text = String::new();
        if !self.tells_all {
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
                    driver.is_resting(group),
                    driver.progress(group)
                );
            }
        }
        text
    }

    fn has_reported_leader(&self, view: &PartitionView) -> bool {
        let (Some(told), Some(leads)) = (view.leader, self.watch.leader(view.group)) else { return false };
        let same = node_number(told.node) == leads.node && told.epoch == leads.term.leader_epoch();
        let serves = self.nodes[leads.node].hosts.iter().any(|host| {
            host.shard.driver().leadership(view.group) == Some(Leadership::Leader { term: leads.term })
        });
        same && serves
    }

    fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.clients.reading = Reading { since_us: self.now_us(), ..Reading::default() };
    }

    /// Starts the next task of the phase, or the next phase.
    fn next_task(&mut self) -> Result<(), String> {
        if self.clients.reading.under_way || self.unsettled().is_some() {
            return Ok(());
        }
        if !std::mem::replace(&mut self.clients.reading.planned, true) {
            return self.plan_tasks();
        }
        let Some(task) = self.clients.reading.tasks.front().cloned() else { return self.phase_done() };
        self.clients.reading.under_way = true;
        self.start_task(task)
    }

    fn plan_tasks(&mut self) -> Result<(), String> {
        let places: Vec<Place> = self.places().into_iter().map(|(place, ..)| place).collect();
        let mut tasks = VecDeque::new();
        for place in places {
            match self.phase {
                Phase::Probe => tasks.push_back(Asked::Probe(self.new_batch(place, None))),
                _ => tasks.push_back(Asked::Ends(place)),
            }
        }
        // Committed offsets are deleted with their topics.
        let stays = |place: &Place| self.model.topics.get(&place.0).is_some_and(|topic| !topic.delete_asked);
        let commits = self.model.commits.keys().filter(|(_, place)| stays(place));
        let commits: Vec<(String, Place)> = commits.cloned().collect();
        if self.phase != Phase::Probe {
            self.repeat_newest();
            tasks.extend(commits.into_iter().map(|(group, place)| Asked::Committed(group, place, None)));
        }
        self.clients.reading.tasks = tasks;
        Ok(())
    }

    /// Resends each producer's last batch. The broker must return the original offset as long as the batch is
    /// in the partition log. As in Kafka, a restart may make the broker forget a batch that has been deleted.
    fn repeat_newest(&mut self) {
        for (place, target) in self.places() {
            for number in 0..self.clients.producers.len() {
                let lane = self.clients.producers[number].lanes.get(&place);
                if let Some((sent, base)) = lane.filter(|lane| !lane.dead).and_then(|lane| lane.last.clone())
                {
                    let item = InRequest { sent, producer: Some(number), again: Some(base) };
                    self.produce(number as u64, target, vec![(target.group, item)]);
                }
            }
        }
    }

    fn start_task(&mut self, task: Asked) -> Result<(), String> {
        let place = match &task {
            Asked::Probe(sent) => sent.place,
            Asked::Ends(place) | Asked::Read(place, _) | Asked::Time(place, _) => *place,
            Asked::Committed(group, place, _) => {
                self.clients.reading.tasks.pop_front();
                self.clients.reading.under_way = false;
                return self.read_offset(group.clone(), *place);
            }
            task => return Err(format!("{task:?} is not a task of the final phases")),
        };
        let Some((_, target)) = self.places().into_iter().find(|(other, _)| *other == place) else {
            return Err(format!("{place:?} no longer exists"));
        };
        let (timeout_ms, request) = match &task {
            Asked::Probe(sent) => {
                let items = vec![ProduceItem {
                    group: target.group,
                    records: sent.encode(),
                    header: HeaderTrust::Claimed,
                    transaction: None,
                }];
                (30_000, Request::Produce(ProduceSlice { acks: Acks::All, timeout_ms: 30_000, items }))
            }
            Asked::Ends(_) => {
                let queries = vec![offset_query(target.group, -2), offset_query(target.group, -1)];
                (1_000, Request::ListOffsets(queries))
            }
            Asked::Time(_, timestamp) => {
                (1_000, Request::ListOffsets(vec![offset_query(target.group, *timestamp)]))
            }
            Asked::Read(_, offset) => (1_000, Request::Fetch(whole(fetch_item(target.group, *offset)))),
            task => return Err(format!("{task:?} is not a task of the final phases")),
        };
        self.ask(target, vec![target.group], 1, task, timeout_ms, request);
        Ok(())
    }

    fn read_offset(&mut self, group: String, place: Place) -> Result<(), String> {
        let Some(snapshot) = self.random_snapshot() else { return Ok(()) };
        match self.coordinator(&group, &snapshot) {
            Some(target) => self.read_committed(group, place, target),
            None => self.read_offset_again(&group, place),
        }
        Ok(())
    }

    /// Retries an offset fetch during the final read, in which every committed offset must eventually be
    /// returned.
    pub(super) fn read_offset_again(&mut self, group: &str, place: Place) {
        if let Phase::Read(_) = self.phase {
            self.clients.reading.tasks.push_back(Asked::Committed(group.to_owned(), place, None));
        }
    }

    /// Handles a task that got no response because the node went down.
    pub(super) fn reading_failed(&mut self) {
        self.clients.reading.under_way = false;
    }

    /// Checks the response to a request of the final phases.
    pub(super) fn finish_answer(&mut self, asked: Asked, reply: Reply) -> Result<(), String> {
        self.clients.reading.under_way = false;
        match (asked, reply) {
            (Asked::Probe(sent), Reply::Produce(outcomes)) => {
                let code = outcomes[0].error;
                if code == ErrorCode::KafkaStorageError
                    && ["full disk", "hung disk"].iter().any(|fault| self.report.counts.contains_key(fault))
                {
                    // The fault has ended, but the node checks only once per second. Retry up to a limit.
                    self.count("probe refused");
                    let refused = self.report.counts.get("probe refused").copied().unwrap_or(0);
                    return match refused < PROBES_REFUSED_MAX {
                        true => Ok(()),
                        false => {
                            Err(format!("{:?} rejects records although the disk has free space", sent.place))
                        }
                    };
                }
                let moved = [ErrorCode::NotLeaderOrFollower, ErrorCode::NotEnoughReplicas].contains(&code);
                if moved && self.plan.nodes > 1 && !self.is_late() {
                    self.count("probe refused");
                    return Ok(());
                }
                if code != ErrorCode::None {
                    return Err(format!("{:?} rejects records: {:?}", sent.place, outcomes[0]));
                }
                self.model.acknowledged(&sent, outcomes[0].base_offset.0)?;
                self.clients.reading.tasks.pop_front();
                Ok(())
            }
            (Asked::Ends(place), Reply::Offsets(answers)) => {
                if answers.iter().any(|answer| answer.error == ErrorCode::NotLeaderOrFollower)
                    && !self.is_late()
                {
                    return Ok(());
                }
                let (log_start, high_watermark) = (answers[0].offset.0, answers[1].offset.0);
                let told = Bounds { log_start, high_watermark, ..Bounds::default() };
                let floor = self.model.floor(place);
                self.model.bounds(place, floor, told)?;
                self.clients.reading.read.insert(place, (told, Vec::new()));
                self.clients.reading.tasks.pop_front();
                if told.log_start < told.high_watermark {
                    self.clients.reading.tasks.push_front(Asked::Read(place, told.log_start));
                }
                Ok(())
            }
            (Asked::Read(place, offset), Reply::Fetch(outcomes)) => self.read_on(place, offset, outcomes),
            (Asked::Time(place, timestamp), Reply::Offsets(answers)) => {
                // Leadership may be returning to the preferred replica.
                if answers[0].error == ErrorCode::NotLeaderOrFollower && self.plan.balances {
                    return Ok(());
                }
                // A request that failed just before the store's faults ended is remembered briefly.
                if answers[0].error != ErrorCode::None && self.plan.tiers {
                    return self.may_fail(place, answers[0].error);
                }
                self.clients.reading.tasks.pop_front();
                self.check_time(place, timestamp, answers[0].offset.0)
            }
            (asked, reply) => Err(format!("unexpected response to {asked:?}: {reply:?}")),
        }
    }

    fn read_on(
        &mut self,
        place: Place,
        offset: i64,
        mut outcomes: Vec<chronik_core::shard::message::FetchOutcome>,
    ) -> Result<(), String> {
        let outcome = outcomes.pop().ok_or("a fetch without an outcome")?;
        let log_start = outcome.log_start_offset.0;
        if outcome.error == ErrorCode::OffsetOutOfRange && log_start > offset {
            // Retention keeps running during the read.
            self.clients.reading.tasks[0] = Asked::Ends(place);
            return Ok(());
        }
        let seen = read(&outcome.records, place, self.is_compacted(place))
            .map_err(|why| format!("{place:?} from {offset}: {why}"))?;
        let end = end_of(&outcome.records).filter(|_| self.is_compacted(place));
        let floor = self.model.floor(place);
        self.fetched(place, offset, floor, outcome, true)?;
        let Some((bounds, read)) = self.clients.reading.read.get_mut(&place) else { return Ok(()) };
        let next = end.unwrap_or_else(|| seen.last().map_or(offset, |seen| seen.offset + 1));
        read.extend(seen.into_iter().filter(|seen| seen.offset >= offset));
        self.clients.reading.tasks.pop_front();
        if next < bounds.high_watermark {
            self.clients.reading.tasks.push_front(Asked::Read(place, next));
        } else {
            let timestamps: Vec<i64> = read.iter().step_by(7).map(|seen| seen.timestamp).collect();
            for timestamp in timestamps {
                self.clients.reading.tasks.push_front(Asked::Time(place, timestamp));
            }
        }
        Ok(())
    }

    /// Checks that a lookup by timestamp returned the first record at or after `timestamp`. A record below
    /// the current log start offset may have been the correct result a moment ago.
    fn check_time(&mut self, place: Place, timestamp: i64, offset: i64) -> Result<(), String> {
        if self.is_compacted(place) {
            // The records that were read may have been compacted away since.
            return Ok(());
        }
        let Some((_, read)) = self.clients.reading.read.get(&place) else { return Ok(()) };
        let log_start = self.model.floor(place).log_start;
        let mut fitting = read.iter().filter(|seen| seen.timestamp >= timestamp);
        if fitting.any(|seen| seen.offset == offset && seen.offset >= log_start) {
            let earlier = read.iter().find(|seen| seen.offset < offset && seen.timestamp >= timestamp);
            return match earlier {
                Some(earlier) if earlier.offset >= log_start => {
                    // The log start offset may have advanced since, so the result is certain only for a
                    // partition without retention.
                    self.retained(place, format!("the lookup of timestamp {timestamp} returned offset {offset}, but {earlier:?} is \
                         an earlier match"))
                }
                _ => Ok(()),
            };
        }
        let first = read.iter().find(|seen| seen.timestamp >= timestamp && seen.offset >= log_start);
        let why = format!(
            "the lookup of timestamp {timestamp} returned offset {offset} instead of {first:?}; the log \
             start offset is {log_start}"
        );
        self.retained(place, why)
    }

    /// Reports the violation `why`, unless retention could explain it.
    fn retained(&mut self, place: Place, why: String) -> Result<(), String> {
        let name = self.model.topics.get(&place.0).map(|topic| topic.name.clone()).unwrap_or_default();
        let retention = self.model.retention.get(&name).copied().unwrap_or_default();
        let may_move = retention.ms != i64::MAX || retention.bytes != u64::MAX;
        if may_move { Ok(()) } else { Err(format!("{place:?}: {why}")) }
    }

    fn phase_done(&mut self) -> Result<(), String> {
        if !self.pending.is_empty() {
            return Ok(());
        }
        match self.phase {
            Phase::Probe => self.enter(Phase::Read(1)),
            Phase::Read(number) => {
                self.check_everything()?;
                self.compare_replicas()?;
                if number == 2 {
                    if self.moved_is_checked()? {
                        self.enter(Phase::Quiet);
                    }
                } else {
                    self.enter(Phase::Read(number + 1));
                    self.read_moved_again();
                    self.power_cut();
                }
            }
            Phase::Work | Phase::Settle | Phase::Quiet | Phase::Done => {}
        }
        Ok(())
    }

    /// Checks that every replica's log, as read from its files, matches the committed history.
    fn compare_replicas(&mut self) -> Result<(), String> {
        let mut compared = 0;
        for node in &self.nodes {
            for host in &node.hosts {
                for (group, partition) in host.shard.partitions() {
                    let place = (partition.name.topic_id, partition.name.index);
                    let is_compacted = self.is_compacted(place);
                    let mut held = Vec::new();
                    let mut next = partition.files.start().index.next();
                    while let Some(job) = partition.files.read_entries(next, COMPARE_BYTES) {
                        let FileDone::Entries(read) = job.run(&node.disk) else { break };
                        let read = match read {
                            // Retention is deleting these files. They have been renamed, but the shard does
                            // not know yet.
                            Err(FilesError::Gone { .. }) => break,
                            read => {
                                read.map_err(|why| format!("group {group}, node {}: {why}", node.number))?
                            }
                        };
                        let Some(last) = read.last() else { break };
                        next = last.index.next();
                        compared += read.len();
                        self.watch.compare(node.number, *group, &read)?;
                        held.extend(read);
                    }
                    self.watch.check_producers(node.number, partition, &held)?;
                    if is_compacted {
                        let end = held.last().map_or(0, |entry: &LogEntry| entry.next_offset().0);
                        self.check_replica(place, &held, end)
                            .map_err(|why| format!("group {group}, node {}: {why}", node.number))?;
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
    fn check_everything(&mut self) -> Result<(), String> {
        let off_ms = if self.plan.clock_jumps { WALL_OFF_MS_MAX } else { 0 };
        let wall_ms = WALL_START_MS + off_ms + (self.now_us() / 1_000) as i64;
        for (place, (bounds, read)) in &self.clients.reading.read {
            if self.is_compacted(*place) {
                self.model.check_compacted(*place, bounds.high_watermark, read)?;
                continue;
            }
            let offsets: Vec<i64> = read.iter().map(|seen| seen.offset).collect();
            let log_start = offsets.first().copied().unwrap_or(bounds.high_watermark);
            let dense = offsets.iter().copied().eq(log_start..bounds.high_watermark);
            if !dense || log_start > self.model.topics[&place.0].partitions[&place.1].log_start {
                return Err(format!("{place:?} has a gap within {bounds:?}"));
            }
            self.model.check_log_start(*place, wall_ms)?;
        }
        let live: Vec<Place> = self
            .model
            .topics
            .iter()
            .filter(|(_, topic)| !topic.deleted)
            .flat_map(|(id, topic)| topic.partitions.keys().map(|number| (*id, *number)))
            .collect();
        for place in live {
            if !self.clients.reading.read.contains_key(&place) {
                return Err(format!("{place:?} could not be read"));
            }
        }
        Ok(())
    }
}

/// Returns a fetch of one partition with generous limits.
pub(super) fn whole(item: chronik_core::shard::message::FetchItem) -> FetchSlice {
    FetchSlice {
        min_bytes: 1,
        max_bytes: 1 << 20,
        max_wait_ms: 500,
        isolation: Isolation::ReadUncommitted,
        items: vec![item],
        elsewhere: None,
    }
}
