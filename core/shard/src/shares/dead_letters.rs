//! Writes a window's rejected and exhausted records to the share group's dead-letter topic. Runs on the shard
//! that leads the window's partition.
//!
//! ```text
//! choose the records ─▶ their state is committed ─▶ build a batch ─▶ send it to its leader ─▶ archive them
//! ```
//! Invariant: a record is written only after its state is committed, so it is never delivered again, and it is
//! archived only after the write. A write is repeated until it succeeds or the topic rejects it permanently. After
//! a failure, a record may be written twice (core/docs/safety.md, rule 32).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use chronik_core_coordinator::modern::DeadLetterSettings;
use chronik_core_coordinator::share::dead_letters::{DeadLetterBatch, DeadLetterJob, DeadLetterRange};
use chronik_core_coordinator::share::{Operation, ShareMessage};
use chronik_core_metadata::snapshot::TopicView;
use chronik_net_codec::messages::CreateTopicsRequest;
use chronik_net_codec::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_net_codec::{ErrorCode, StrBytes};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{KafkaOffset, ShardId};

use super::ShareStats;
use super::state::SharePartition;
use crate::context::ShardContext;
use crate::controller::ControllerRequest;
use crate::message::{Call, PeerMessage, Request};
use crate::{Event, Job, JobOwner};

/// Maximum number of windows per shard that hold a batch for a dead-letter topic.
const WRITERS_MAX: usize = 16;
/// Maximum number of offset ranges in one batch.
const RANGES_MAX: usize = 2_000;
/// Pause before a failed write is repeated.
const RETRY_MS: u64 = 500;
/// Pause of a window that waits for other windows or for a read.
const PAUSE_MS: u64 = 20;
/// Timeout of a write at the dead-letter topic's leader.
pub(crate) const WRITE_TIMEOUT_MS: u32 = 5_000;
/// Number of failed file reads after which records are written without their keys and values.
const FAILED_READS_MAX: u32 = 20;
/// Time for which writes must have failed before a warning.
const WARN_AFTER_MS: u64 = 10_000;
/// Minimum time between two warnings of one window.
const WARN_EVERY_MS: u64 = 60_000;

/// The progress of one window's dead letters.
#[derive(Default)]
pub(super) struct DeadLetterOutbox {
    /// The records to write next, and the window version that must be committed before.
    selected_ranges: Option<(Vec<DeadLetterRange>, u64)>,
    stage: Stage,
    /// The time of the next attempt, or the deadline of the write in flight.
    pub due_ms: u64,
    /// Whether the window's file read is for the dead letters.
    is_reading: bool,
    /// Number of consecutive such reads that have failed.
    failed_reads: u32,
    failing_since_ms: Option<u64>,
    next_warning_at_ms: u64,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Stage {
    #[default]
    Idle,
    Building,
    /// The request with this number has the chosen records below `end`.
    Sent {
        number: i64,
        end: i64,
    },
}

/// The state that the windows of a shard share.
#[derive(Default)]
pub(super) struct DeadLetterWriters {
    /// The windows that hold a batch.
    pub active: BTreeSet<u64>,
    /// The earliest time for the next request to create a topic.
    next_create_at_ms: u64,
}

impl DeadLetterOutbox {
    /// Called when a file job of the window has ended.
    pub(crate) fn on_read_done(&mut self, is_ok: bool, now_ms: u64) {
        if std::mem::take(&mut self.is_reading) {
            (self.failed_reads, self.due_ms) =
                if is_ok { (0, 0) } else { (self.failed_reads + 1, now_ms + RETRY_MS) };
        }
    }
}

impl SharePartition {
    /// Takes the next step for the records that wait for the dead-letter topic.
    pub(crate) fn advance_dead_letters(
        &mut self,
        context: &mut ShardContext,
        writers: &mut DeadLetterWriters,
        stats: &mut ShareStats,
    ) {
        let now_ms = context.now.mono_ms;
        if matches!(self.outbox.stage, Stage::Sent { .. }) && self.outbox.due_ms <= now_ms {
            self.retry_later(context, "its leader does not respond");
        }
        if self.outbox.stage != Stage::Idle {
            return;
        }
        writers.active.remove(&self.number);
        if now_ms < self.outbox.due_ms || self.outbox.is_reading {
            return;
        }
        let has_topic = context.snapshot.groups.settings(&self.key.group).dead_letters.is_some();
        let window =
            self.window.as_ref().filter(|window| has_topic && window.dead_letter_ranges().next().is_some());
        let Some(window) = window else {
            (self.outbox.selected_ranges, self.outbox.failing_since_ms) = (None, None);
            return;
        };
        let choose = || (window.dead_letter_ranges().take(RANGES_MAX).collect(), window.version());
        if self.durable_version < self.outbox.selected_ranges.get_or_insert_with(choose).1
            && !is_planted(Bug::DeadLetterEarly)
        {
            return;
        }
        let snapshot = context.snapshot.clone();
        let Some(settings) = &snapshot.groups.settings(&self.key.group).dead_letters else { return };
        let topic = snapshot.topic(&settings.topic);
        if let Some(reason) = blocked_reason(settings, topic.map(|topic| &**topic)) {
            if !context.try_confirm_settings() {
                return self.retry_later(context, "the active controller has not confirmed its settings");
            }
            return self.archive_without_dead_letters(context, i64::MAX, &reason, stats);
        }
        self.outbox.due_ms = now_ms + PAUSE_MS;
        let Some(topic) = topic else {
            self.retry_later(context, "it cannot be created; create it with `chronik-server topic create`");
            return writers.create_topic(context, &settings.topic);
        };
        if writers.active.len() < WRITERS_MAX
            && let Some(job) = self.dead_letter_job(context, settings.copies_records, topic)
        {
            writers.active.insert(self.number);
            self.outbox.stage = Stage::Building;
            context.start_job(JobOwner::Share(self.number), Job::Letters(job));
        }
    }

    /// Returns the job for the first chosen records, or `None` while their batches are being read.
    fn dead_letter_job(
        &mut self,
        context: &mut ShardContext,
        copies_records: bool,
        topic: &TopicView,
    ) -> Option<DeadLetterJob> {
        let mut ranges = self.outbox.selected_ranges.as_ref()?.0.clone();
        let partition = context.partitions.get(&self.partition)?;
        let (name, log_start, end) = (partition.name.clone(), partition.log_start, partition.high_watermark);
        let first = KafkaOffset(ranges.first()?.first);
        let (originals, end_offset) = match copies_records && self.outbox.failed_reads < FAILED_READS_MAX {
            false => (Vec::new(), end),
            true if first < log_start => (Vec::new(), log_start),
            true => self.source_batches(context, first, end)?,
        };
        self.outbox.failed_reads = 0;
        let end_offset = end_offset.0.max(first.0 + 1);
        ranges.retain(|range| range.first < end_offset);
        ranges.iter_mut().for_each(|range| range.end = range.end.min(end_offset));
        Some(DeadLetterJob {
            group: self.key.group.clone(),
            source: (name.topic, name.index),
            runs: ranges,
            originals,
            bytes_max: topic.config.max_message_bytes as usize,
            wall_ms: context.now.wall_ms,
        })
    }

    /// Returns the batches from `first` on and the offset after them, or starts to read them.
    fn source_batches(
        &mut self,
        context: &mut ShardContext,
        first: KafkaOffset,
        end: KafkaOffset,
    ) -> Option<(Vec<Bytes>, KafkaOffset)> {
        if self.pending_read.is_some() {
            return None;
        }
        // The flag is for fetches, which must not fail because of this read.
        let was_unreadable = std::mem::take(&mut self.has_remote_read_failed);
        let found = self.batches_in_memory(context, first, end, true);
        self.outbox.is_reading = self.pending_read.is_some();
        if std::mem::replace(&mut self.has_remote_read_failed, was_unreadable) {
            self.retry_later(context, "they cannot be read from the object store");
        }
        found.map(|(batches, next_offset, _)| (batches, next_offset))
    }

    /// Sends a finished batch to the leader of the dead-letter partition.
    pub(crate) fn on_dead_letters_built(
        &mut self,
        context: &mut ShardContext,
        dead_letters: DeadLetterBatch,
    ) {
        (self.outbox.stage, self.outbox.due_ms) = (Stage::Idle, 0);
        let snapshot = context.snapshot.clone();
        // The group's configs may have changed while the batch was built.
        let Some(settings) = &snapshot.groups.settings(&self.key.group).dead_letters else { return };
        let is_allowed = |topic: &&Arc<TopicView>| blocked_reason(settings, Some(topic)).is_none();
        let Some(topic) = snapshot.topic(&settings.topic).filter(is_allowed) else { return };
        let view = &topic.partitions[self.key.partition.unsigned_abs() as usize % topic.partitions.len()];
        let Some(node) = context.reachable_leader(view) else {
            return self.retry_later(context, "its partition has no leader");
        };
        let message = ShareMessage {
            asker: self.partition.0.cast_signed(),
            number: self.allocate_request_number(context),
            operation: Operation::DeadLetters,
            key: self.key.clone(),
            records: Some(dead_letters.batch),
            ..ShareMessage::default()
        };
        self.outbox.stage = Stage::Sent { number: message.number, end: dead_letters.end };
        self.outbox.due_ms = context.now.mono_ms + u64::from(WRITE_TIMEOUT_MS) + RETRY_MS;
        context.send_to_node(node, PeerMessage::Share { group: view.group, message });
    }

    /// Handles the response of the dead-letter partition's leader.
    pub(crate) fn on_dead_letters_response(
        &mut self,
        context: &ShardContext,
        response: &ShareMessage,
        stats: &mut ShareStats,
    ) {
        let Stage::Sent { number, end } = self.outbox.stage else { return };
        if number != response.number {
            return;
        }
        (self.outbox.stage, self.outbox.due_ms) = (Stage::Idle, 0);
        match response.code() {
            ErrorCode::None => stats.dead_letters += self.archive_selected_ranges(end),
            error if error.retriable() && !is_planted(Bug::DeadLetterNotRepeated) => {
                self.retry_later(context, error.name());
            }
            error => self.archive_without_dead_letters(
                context,
                end,
                &format!("the topic responds with {}", error.name()),
                stats,
            ),
        }
    }

    /// Archives the chosen records below `end` without dead letters, as Kafka does.
    fn archive_without_dead_letters(
        &mut self,
        context: &ShardContext,
        end: i64,
        reason: &str,
        stats: &mut ShareStats,
    ) {
        let records = self.archive_selected_ranges(end);
        stats.dead_letters_dropped += records;
        self.outbox.due_ms = context.now.mono_ms + 1;
        if self.try_acquire_warning_permit(context) {
            let group = &*self.key.group;
            tracing::warn!(
                group,
                records,
                "records were archived without reaching the dead-letter topic: {reason}"
            );
        }
    }

    /// Pauses after a temporary failure, and warns if the failures persist.
    fn retry_later(&mut self, context: &ShardContext, reason: &str) {
        let now_ms = context.now.mono_ms;
        (self.outbox.stage, self.outbox.due_ms) = (Stage::Idle, now_ms + RETRY_MS);
        if *self.outbox.failing_since_ms.get_or_insert(now_ms) + WARN_AFTER_MS <= now_ms
            && self.try_acquire_warning_permit(context)
        {
            tracing::warn!(
                group = &*self.key.group,
                "records are waiting for the dead-letter topic: {reason}"
            );
        }
    }

    fn try_acquire_warning_permit(&mut self, context: &ShardContext) -> bool {
        let is_due = self.outbox.next_warning_at_ms <= context.now.mono_ms;
        if is_due {
            self.outbox.next_warning_at_ms = context.now.mono_ms + WARN_EVERY_MS;
        }
        is_due
    }

    /// Archives the chosen records below `end`, and returns their number.
    fn archive_selected_ranges(&mut self, end: i64) -> u64 {
        let Some(((ranges, _), window)) = self.outbox.selected_ranges.as_mut().zip(self.window.as_mut())
        else {
            return 0;
        };
        self.outbox.failing_since_ms = None;
        let mut count = 0;
        for range in ranges.iter_mut().take_while(|range| range.first < end) {
            let first = std::mem::replace(&mut range.first, range.end.min(end));
            window.archive(first, range.first);
            count += range.first.abs_diff(first);
        }
        ranges.retain(|range| range.first < range.end);
        self.outbox.selected_ranges.take_if(|(ranges, _)| ranges.is_empty());
        count
    }
}

/// Returns the reason why the group may not write to its dead-letter topic. Users of a group need no ACL on
/// that topic, so the topic itself must allow it.
fn blocked_reason(settings: &DeadLetterSettings, topic: Option<&TopicView>) -> Option<String> {
    let DeadLetterSettings { topic: name, prefix, .. } = settings;
    match topic {
        _ if !name.starts_with(prefix) => {
            Some(format!("{name} does not begin with errors.deadletterqueue.topic.name.prefix, '{prefix}'"))
        }
        Some(topic) if !topic.config.takes_dead_letters => {
            Some(format!("set errors.deadletterqueue.group.enable=true on the topic {name}"))
        }
        None if !settings.creates_topic => Some(format!(
            "create the topic {name}, or set errors.deadletterqueue.auto.create.topics.enable=true"
        )),
        _ => None,
    }
}

impl DeadLetterWriters {
    /// Requests a dead-letter topic from the controller. The result shows in the metadata.
    fn create_topic(&mut self, context: &mut ShardContext, name: &str) {
        if context.now.mono_ms < self.next_create_at_ms {
            return;
        }
        self.next_create_at_ms = context.now.mono_ms + PAUSE_MS;
        let configs =
            [("errors.deadletterqueue.group.enable", "true"), ("message.timestamp.type", "CreateTime")];
        let configs = configs.map(|(name, value)| {
            CreatableTopicConfig::default()
                .with_name(StrBytes::from_static_str(name))
                .with_value(Some(StrBytes::from_static_str(value)))
        });
        let topic = CreatableTopic::default()
            .with_name(StrBytes::from_string(name.to_owned()).into())
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_configs(configs.into());
        let request =
            ControllerRequest::CreateTopics(CreateTopicsRequest::default().with_topics(vec![topic]));
        let request = Request::Controller { request: Box::new(request), timeout_ms: WRITE_TIMEOUT_MS };
        // Id 0 means that no caller waits for the reply.
        let call = Call { origin: context.id, id: 0 };
        context.outputs.messages.push((ShardId(0), Event::Request { call, request }));
    }
}
