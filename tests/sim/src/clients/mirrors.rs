//! Mirror topics that are copied, paused and promoted while a client tries to write to them. Owned by the
//! `World`. It plays the mirror threads of every node, with the real `Cursor` and the real requests.
//!
//! The checks are those of core/docs/safety.md, rule 36. `mirrored_groups` has those of the group offsets.
//!
//! - A mirror has exactly the source's committed records, at their offsets.
//! - No mirrored record follows a client's, and no client's write is accepted before the promotion.
//! - A producer whose id the source has used too loses no record.

use std::collections::BTreeMap;

use chronik_core_metadata::controller::mirrors::{MirrorRequest, SourceTopic};
use chronik_core_metadata::mirror::{Phase as MirrorPhase, SourceSettings, TopicId};
use chronik_core_metadata::requests::{ControllerReply, ControllerRequest};
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_shard::message::{
    Acks, FetchOutcome, HeaderTrust, MirrorPosition, MirrorQuery, ProduceItem, ProduceOutcome, ProduceSlice,
    Reply, Request,
};
use chronik_net_codec::messages::UpdateFeaturesRequest;
use chronik_net_codec::{ErrorCode, tags};
use chronik_wal::compress::DecompressCaps;
use chronik_wal::records::{BatchBuilder, Records};
use chronik_wal::types::{KafkaOffset, RaftGroupId, Term};
use chronik_wal_format::batch::batches;
use chronik_wal_format::batch::mirrored::{Cursor, Fetched};
use rand::Rng;

use super::mirrored_groups::MirroredGroup;
use super::records::end_offset_of;
use super::requests::fetch_item;
use super::source_log::{SourceLog, source_value};
use super::txn_producers::REQUEST_TIMEOUT_MS;
use super::{PendingRequest, Target};
use crate::checks::finish::full_fetch;
use crate::setup::WALL_START_MS;
use crate::world::{Phase, World};

/// The mirror topics, each with one partition. The last one is never promoted.
pub(crate) const TOPICS: [&str; 3] = ["mirror-0", "mirror-1", "mirror-2"];

const SOURCE: &str = "source";

/// An append is misplaced only if an earlier one took effect late, so this many in a row are a violation.
const OFFSET_MISMATCHES_MAX: u32 = 50;

/// An in-flight request. The first number is the topic's index, and the second the node's.
#[derive(Clone, Debug)]
pub enum MirrorOperation {
    /// A change to the metadata. Its effect is read from the snapshots.
    MetadataChange,
    /// The position at which a fetcher begins.
    Position(usize, usize),
    /// A fetcher waits until its node has applied all committed metadata.
    AwaitMetadata(usize, usize, MirrorPosition),
    /// A fetcher's batches.
    Append(usize, usize),
    /// The client's next record.
    Write(usize),
    /// The final read, from an offset.
    Read(usize, i64),
    /// A commit of the offset at the source, or of the group's own.
    Commit { is_own: bool },
    /// OffsetFetch, with whether the group's own commit had been acknowledged before.
    FetchOffset { has_own_commit: bool },
}

/// The state of one node's fetcher thread for one partition.
#[derive(Default)]
struct Fetcher {
    term_and_cursor: Option<(Term, Cursor)>,
    has_request: bool,
    saw_stale_high_watermark: bool,
    /// The process that it belongs to: the number of times that its node had started.
    node_start_count: u64,
}

#[derive(Default)]
struct Mirror {
    source: SourceLog,
    fetchers: BTreeMap<usize, Fetcher>,
    /// Number of consecutive appends that did not begin at the log end.
    offset_mismatches: u32,
    is_promotion_requested: bool,
    is_writing: bool,
    /// The offsets of the client's acknowledged records, in the order of their sequence numbers.
    acknowledged_offsets: Vec<i64>,
    /// The values that the final read has found so far, and its next offset.
    final_read: (BTreeMap<i64, Vec<u8>>, i64),
    is_checked: bool,
}

/// All mirrors of a run.
#[derive(Default)]
pub struct Mirrors {
    topics: [Mirror; TOPICS.len()],
    is_change_in_flight: bool,
    pub(crate) group: MirroredGroup,
}

fn client_value(sequence: usize) -> Vec<u8> {
    format!("client {sequence}").into_bytes()
}

fn phase_of(snapshot: &Snapshot, topic: usize) -> Option<(TopicId, MirrorPhase)> {
    let id = snapshot.topic(TOPICS[topic])?.id;
    Some((TopicId(id), snapshot.mirrors.topics.get(&id)?.phase))
}

impl World {
    /// Changes a source, and lets a fetcher, the operator, the client or the group act.
    pub(crate) fn mirror_step(&mut self) -> Result<(), String> {
        let (topic, wall_ms) = (self.rng.random_range(0..TOPICS.len()), self.true_wall_ms());
        let Some(producer) = self.clients.producers[0].id else { return Ok(()) };
        for _ in 0..self.rng.random_range(0..4) {
            self.mirrors.topics[topic].source.apply_random_change(&mut self.rng, producer, wall_ms);
        }
        match self.rng.random_range(0..10) {
            0..2 => self.send_operator_command(topic),
            2..4 => self.step_mirrored_group(),
            _ => self.write_to_mirror(topic, producer),
        }
        (0..self.nodes.len()).try_for_each(|node| self.step_fetcher(topic, node))
    }

    fn true_wall_ms(&self) -> i64 {
        WALL_START_MS + (self.now_us() / 1_000) as i64
    }

    /// Sends the operator's next command for a topic.
    fn send_operator_command(&mut self, topic: usize) {
        let Some(snapshot) = self.random_snapshot().filter(|_| !self.mirrors.is_change_in_flight) else {
            return;
        };
        let (source, is_work_phase) = (SOURCE.to_owned(), self.phase == Phase::Work);
        let is_promotion_due = self.clients.operations * 4 > self.plan.operations * (topic as u64 + 2);
        let set_phase = |id, phase| MirrorRequest::Enter { topics: vec![id], phase };
        let request = match (snapshot.mirrors.links.get(SOURCE), phase_of(&snapshot, topic)) {
            (None, _) => MirrorRequest::Start {
                source,
                link: SourceSettings { cluster_id: "other".into(), ..SourceSettings::default() },
            },
            (Some(link), None) => {
                let topics = TOPICS.map(|name| self.source_topic(name)).into();
                MirrorRequest::Follow { source, revision: link.revision, topics, is_last: true }
            }
            (_, Some((_, MirrorPhase::Promoted))) => return,
            (_, Some((id, _))) if is_promotion_due && is_work_phase => {
                self.mirrors.topics[topic].is_promotion_requested = true;
                MirrorRequest::Promote { topics: vec![(id, vec![-1])], is_forced: true }
            }
            (_, Some((id, MirrorPhase::Paused))) => set_phase(id, MirrorPhase::Following),
            (_, Some((id, _))) if is_work_phase && self.rng.random_bool(0.1) => {
                set_phase(id, MirrorPhase::Paused)
            }
            _ => return,
        };
        let json = serde_json::to_vec(&request).expect("plain data");
        let request = UpdateFeaturesRequest::default().with_unknown_tagged_field(tags::MIRROR, json.into());
        let Some(target) = self.random_metadata_target() else { return };
        self.mirrors.is_change_in_flight = true;
        self.send_mirror_change(
            target,
            MirrorOperation::MetadataChange,
            ControllerRequest::UpdateFeatures(request, 1),
        );
    }

    fn source_topic(&self, name: &str) -> SourceTopic {
        let mut configs = vec![("segment.ms", "500"), ("retention.ms", "-1")];
        configs.extend(self.tiering_configs());
        let configs = configs.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        SourceTopic { name: name.to_owned(), partitions: 1, configs, ..SourceTopic::default() }
    }

    fn send_mirror_change(&mut self, target: Target, operation: MirrorOperation, request: ControllerRequest) {
        let request =
            Request::Controller { request: Box::new(request), timeout_ms: REQUEST_TIMEOUT_MS as u32 };
        self.send_request(
            target,
            Vec::new(),
            30,
            PendingRequest::Mirror(operation),
            REQUEST_TIMEOUT_MS,
            request,
        );
    }

    fn produce_to_mirror(
        &mut self,
        target: Target,
        connection: u64,
        operation: MirrorOperation,
        items: Vec<ProduceItem>,
    ) {
        let groups = vec![target.group; items.len()];
        let request =
            Request::Produce(ProduceSlice { acks: Acks::All, timeout_ms: REQUEST_TIMEOUT_MS as u32, items });
        self.send_request(
            target,
            groups,
            connection,
            PendingRequest::Mirror(operation),
            REQUEST_TIMEOUT_MS,
            request,
        );
    }

    /// Runs one step of a node's fetcher. An open one ignores the metadata, as a slow thread would.
    fn step_fetcher(&mut self, topic: usize, node: usize) -> Result<(), String> {
        let Some(snapshot) = self.nodes[node].snapshot.clone().filter(|_| !self.nodes[node].is_paused) else {
            return Ok(());
        };
        let Some(view) = snapshot.topic(TOPICS[topic]).and_then(|view| view.partition(0)) else {
            return Ok(());
        };
        let Some(target) = self.target(node, view.group) else { return Ok(()) };
        let (Mirror { source, fetchers, .. }, start_count) =
            (&mut self.mirrors.topics[topic], self.nodes[node].start_count);
        let fetcher = fetchers.entry(node).or_default();
        if fetcher.node_start_count != start_count {
            *fetcher = Fetcher { node_start_count: start_count, ..Fetcher::default() };
        }
        let (group, start) = (view.group, KafkaOffset(source.start));
        let mut converted = Vec::new();
        let term = match &mut fetcher.term_and_cursor {
            _ if fetcher.has_request => return Ok(()),
            None if view.leader.is_none_or(|leader| leader.node != snapshot.node) => return Ok(()),
            None if phase_of(&snapshot, topic).is_none_or(|(_, phase)| !phase.is_copying()) => return Ok(()),
            None => None,
            Some((term, cursor)) => {
                cursor.skip_to(start);
                let response = source.fetch(cursor.next_fetch().0.0, self.rng.random_range(1..9));
                // Kafka's high watermark may be older than the batches of the response, but never twice in a row.
                fetcher.saw_stale_high_watermark =
                    !fetcher.saw_stale_high_watermark && self.rng.random_bool(0.2);
                let high_watermark = KafkaOffset(
                    (source.end - 2 * i64::from(fetcher.saw_stale_high_watermark))
                        .max(source.start + 1)
                        .min(source.end),
                );
                let fetched =
                    Fetched { records: &response.records, aborted: response.aborted, high_watermark };
                cursor
                    .convert(fetched, &mut converted)
                    .map_err(|reason| format!("{}: {reason}", TOPICS[topic]))?;
                Some(*term)
            }
        };
        fetcher.has_request = true;
        match term.filter(|_| !converted.is_empty()) {
            Some(term) => {
                let header = HeaderTrust::Mirrored(term);
                let item = |records| ProduceItem { group, records, header, transaction: None };
                let items = converted.into_iter().map(item).collect();
                self.produce_to_mirror(target, 31, MirrorOperation::Append(topic, node), items);
            }
            None => {
                let query = MirrorQuery { group, source_start: term.map(|term| (term, start)) };
                let operation = PendingRequest::Mirror(MirrorOperation::Position(topic, node));
                self.send_request(
                    target,
                    Vec::new(),
                    31,
                    operation,
                    REQUEST_TIMEOUT_MS,
                    Request::MirrorPositions(vec![query]),
                );
            }
        }
        Ok(())
    }

    /// Sends the client's next record, or repeats the one that is not acknowledged yet.
    fn write_to_mirror(&mut self, topic: usize, producer: i64) {
        let (Some(target), wall_ms) = (self.partition_target(TOPICS[topic], 0), self.true_wall_ms()) else {
            return;
        };
        let mirror = &mut self.mirrors.topics[topic];
        if std::mem::replace(&mut mirror.is_writing, true) {
            return;
        }
        let mut builder = BatchBuilder::new().producer(producer, 0, mirror.acknowledged_offsets.len() as i32);
        builder.push(wall_ms, Some(b"key"), Some(&client_value(mirror.acknowledged_offsets.len())));
        let (records, header) = (builder.build().expect("a small batch"), HeaderTrust::Claimed);
        let item = ProduceItem { group: target.group, records, header, transaction: None };
        self.produce_to_mirror(target, 32, MirrorOperation::Write(topic), vec![item]);
    }

    fn fetcher(&mut self, topic: usize, node: usize) -> &mut Fetcher {
        self.mirrors.topics[topic].fetchers.entry(node).or_default()
    }

    /// Handles a request whose outcome is unknown.
    pub(crate) fn on_mirror_outcome_unknown(&mut self, operation: &MirrorOperation) {
        match *operation {
            MirrorOperation::MetadataChange => self.mirrors.is_change_in_flight = false,
            MirrorOperation::Position(topic, node)
            | MirrorOperation::AwaitMetadata(topic, node, _)
            | MirrorOperation::Append(topic, node) => {
                let fetcher = self.fetcher(topic, node);
                (fetcher.term_and_cursor, fetcher.has_request) = (None, false);
            }
            MirrorOperation::Write(topic) => self.mirrors.topics[topic].is_writing = false,
            MirrorOperation::Commit { .. } | MirrorOperation::FetchOffset { .. } => {
                self.mirrors.group.has_request = false
            }
            MirrorOperation::Read(..) => {}
        }
    }

    pub(crate) fn check_mirror_response(
        &mut self,
        operation: MirrorOperation,
        reply: Reply,
        is_stale: bool,
    ) -> Result<(), String> {
        match (operation, reply) {
            (MirrorOperation::Position(topic, node), Reply::MirrorPositions(found)) => {
                self.on_mirror_position(topic, node, found[0]);
            }
            (MirrorOperation::AwaitMetadata(topic, node, start_position), Reply::Controller(reply)) => {
                let phase = self.nodes[node]
                    .snapshot
                    .as_ref()
                    .and_then(|node_snapshot| phase_of(node_snapshot, topic));
                let may_copy = matches!(*reply, ControllerReply::AutoCreate(_))
                    && phase.is_some_and(|(_, phase)| phase.is_copying());
                let fetcher = self.fetcher(topic, node);
                fetcher.term_and_cursor =
                    may_copy.then(|| (start_position.term, Cursor::new(start_position.log_end, None)));
                fetcher.has_request = false;
            }
            (MirrorOperation::Append(topic, node), Reply::Produce(outcomes))
                if outcomes.iter().all(|outcome| outcome.error == ErrorCode::None) =>
            {
                self.count("mirrored appends");
                self.mirrors.topics[topic].offset_mismatches = 0;
                self.fetcher(topic, node).has_request = false;
            }
            (MirrorOperation::Append(topic, node), Reply::Produce(outcomes))
                if outcomes[0].error == ErrorCode::OffsetOutOfRange =>
            {
                self.on_mirror_outcome_unknown(&MirrorOperation::Append(topic, node));
                self.mirrors.topics[topic].offset_mismatches += 1;
                if self.mirrors.topics[topic].offset_mismatches > OFFSET_MISMATCHES_MAX {
                    return Err(format!(
                        "{}: the mirrored batches never begin at the log end",
                        TOPICS[topic]
                    ));
                }
            }
            (MirrorOperation::Write(topic), Reply::Produce(outcomes)) => {
                return self.on_mirror_written(topic, &outcomes[0]);
            }
            (MirrorOperation::Read(topic, offset), Reply::Fetch(outcomes)) => {
                return self.on_mirror_read(topic, offset, &outcomes[0]);
            }
            (
                operation @ (MirrorOperation::Commit { .. } | MirrorOperation::FetchOffset { .. }),
                Reply::Group(response),
            ) => {
                return self.check_mirrored_group(&operation, &response, is_stale);
            }
            (operation, _) => self.on_mirror_outcome_unknown(&operation),
        }
        Ok(())
    }

    fn on_mirror_position(&mut self, topic: usize, node: usize, position: Option<MirrorPosition>) {
        let shard_0 = self.target(node, RaftGroupId::METADATA);
        let fetcher = self.fetcher(topic, node);
        let had_cursor = fetcher.term_and_cursor.is_some();
        fetcher.term_and_cursor.take_if(|(term, _)| position.is_none_or(|position| position.term != *term));
        match position
            .filter(|start_position| !had_cursor && start_position.high_watermark == start_position.log_end)
            .zip(shard_0)
        {
            Some((start_position, shard_0)) => {
                let operation = MirrorOperation::AwaitMetadata(topic, node, start_position);
                self.send_mirror_change(shard_0, operation, ControllerRequest::READ_BARRIER);
            }
            None => fetcher.has_request = false,
        }
    }

    fn on_mirror_written(&mut self, topic: usize, outcome: &ProduceOutcome) -> Result<(), String> {
        let mirror = &mut self.mirrors.topics[topic];
        mirror.is_writing = false;
        match outcome.error {
            ErrorCode::None if !mirror.is_promotion_requested => {
                return Err(format!("{} accepts a client's record before its promotion", TOPICS[topic]));
            }
            ErrorCode::None => mirror.acknowledged_offsets.push(outcome.base_offset.0),
            ErrorCode::OutOfOrderSequenceNumber if mirror.acknowledged_offsets.is_empty() => {
                return Err(format!("{} takes a new producer for one of the source", TOPICS[topic]));
            }
            _ => return Ok(()),
        }
        self.count("writes after a promotion");
        Ok(())
    }

    /// Lets the mirrors catch up with their sources, and reads them. Returns whether all have been checked.
    pub(crate) fn poll_mirrors_check(&mut self) -> Result<bool, String> {
        let Some(snapshot) = self.controller_snapshot().filter(|_| self.plan.has_mirror_topics) else {
            return Ok(true);
        };
        let is_unchecked = |topic: &usize| !self.mirrors.topics[*topic].is_checked;
        let Some(topic) = (0..TOPICS.len()).find(is_unchecked) else { return Ok(true) };
        let Some((_, phase)) = phase_of(&snapshot, topic) else { return Ok(true) };
        let (Some(target), wall_ms) = (self.partition_target(TOPICS[topic], 0), self.true_wall_ms()) else {
            return Ok(false);
        };
        let mirror = &mut self.mirrors.topics[topic];
        mirror.source.commit_open_transactions(wall_ms);
        if phase != MirrorPhase::Promoted && self.observer.committed_offset(target.group) < mirror.source.end
        {
            self.send_operator_command(topic);
            (0..self.nodes.len()).try_for_each(|node| self.step_fetcher(topic, node))?;
        } else {
            let offset = mirror.final_read.1;
            let request = Request::Fetch(full_fetch(fetch_item(target.group, offset)));
            self.send_request(
                target,
                vec![target.group],
                33,
                PendingRequest::Mirror(MirrorOperation::Read(topic, offset)),
                1_000,
                request,
            );
        }
        Ok(false)
    }

    fn on_mirror_read(&mut self, topic: usize, offset: i64, outcome: &FetchOutcome) -> Result<(), String> {
        let (name, mirror) = (TOPICS[topic], &mut self.mirrors.topics[topic]);
        let (found, next) = &mut mirror.final_read;
        match outcome.error {
            ErrorCode::OffsetOutOfRange => *next = offset.max(outcome.log_start_offset.0),
            ErrorCode::None => *next = end_offset_of(&outcome.records).unwrap_or(offset),
            _ => {}
        }
        for (info, data) in outcome.records.iter().flat_map(|chunk| batches(chunk)).flatten() {
            if info.is_control() && !info.has_producer_id() && info.next_offset() == outcome.high_watermark {
                continue;
            }
            let records =
                Records::open(data, &DecompressCaps::default()).map_err(|reason| reason.to_string())?;
            let values = records
                .iter()
                .flatten()
                .map(|record| (record.offset.0, record.value.unwrap_or_default().to_vec()));
            found.extend(values);
        }
        mirror.is_checked = outcome.error == ErrorCode::None && *next >= outcome.high_watermark.0;
        match mirror.is_checked {
            true => mirror.check().map_err(|reason| format!("{name}: {reason}")),
            false => Ok(()),
        }
    }
}

impl Mirror {
    /// Compares the result of the final read with the source and with the client's acknowledgements.
    fn check(&self) -> Result<(), String> {
        let (found, end) = &self.final_read;
        let first_client_offset =
            found.iter().find(|(_, value)| value.starts_with(b"client")).map(|(offset, _)| *offset);
        for (offset, value) in found.iter().filter(|(_, value)| !value.starts_with(b"client")) {
            if *value != source_value(*offset) || !self.source.committed.contains_key(offset) {
                return Err(format!("the source has committed no such record at offset {offset}"));
            }
            if let Some(client_offset) = first_client_offset.filter(|client_offset| client_offset < offset) {
                return Err(format!(
                    "the mirrored record at offset {offset} follows a client's at {client_offset}"
                ));
            }
        }
        let copied = self.source.committed.range(..first_client_offset.unwrap_or(*end));
        let mut expected_offsets =
            copied.filter(|(offset, is_kept)| **is_kept && **offset >= self.source.start);
        if let Some((offset, _)) = expected_offsets.find(|(offset, _)| !found.contains_key(offset)) {
            return Err(format!("the source's record at offset {offset} is missing"));
        }
        let is_lost =
            |(sequence, offset): &(usize, &i64)| found.get(offset) != Some(&client_value(*sequence));
        match self.acknowledged_offsets.iter().enumerate().find(is_lost) {
            Some((_, offset)) => {
                Err(format!("the client's record that was acknowledged at {offset} is lost"))
            }
            None => Ok(()),
        }
    }
}
