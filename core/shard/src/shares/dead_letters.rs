//! Writes a window's rejected and exhausted records to the share group's dead-letter topic. Runs on the shard
//! that leads the window's partition.
//!
//! ```text
//! choose the records ─▶ their state is committed ─▶ build a batch ─▶ send it to its leader ─▶ archive them
//! ```
//! Invariant: a record is written only after its state is committed, so it is never delivered again, and it is
//! archived only after the write. A write is repeated until it succeeds or the topic refuses it for good. After
//! a failure, a record may be written twice (core/docs/safety.md, rule 32).

use std::collections::BTreeSet;

use chronik_core_coordinator::modern::DeadLetterSettings;
use chronik_core_coordinator::share::dead_letters::{DeadRun, LetterJob, Letters};
use chronik_core_coordinator::share::{Operation, ShareMessage};
use chronik_core_metadata::snapshot::TopicView;
use chronik_net_codec::messages::CreateTopicsRequest;
use chronik_net_codec::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_net_codec::{ErrorCode, StrBytes};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{KafkaOffset, ShardId};

use super::ShareFigures;
use super::state::SharedPartition;
use crate::context::ShardContext;
use crate::controller::ControllerRequest;
use crate::message::{Call, PeerMessage, Request};
use crate::{Event, Job, JobOwner};

/// Maximum number of windows per shard that hold a batch for a dead-letter topic.
const WRITERS_MAX: usize = 16;
/// Maximum number of offset ranges in one batch.
const RUNS_MAX: usize = 2_000;
/// Pause before a failed write is repeated.
const AGAIN_MS: u64 = 500;
/// Pause of a window that waits for other windows or for a read.
const TURN_MS: u64 = 20;
/// Timeout of a write at the dead-letter topic's leader.
pub(crate) const WRITE_MS: u32 = 5_000;
/// Minimum time between two warnings of one window.
const WARN_EVERY_MS: u64 = 60_000;

/// The progress of one window's dead letters.
#[derive(Default)]
pub(super) struct Outbox {
    /// The records to write next, and the window version that must be committed before.
    chosen: Option<(Vec<DeadRun>, u64)>,
    stage: Stage,
    /// The time of the next attempt, or the deadline of the write in flight.
    pub again_ms: u64,
    /// Whether a file read has failed, so that the next batch has no keys and values.
    pub is_unreadable: bool,
    warns_from_ms: u64,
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
pub(super) struct Writers {
    /// The windows that hold a batch.
    pub active: BTreeSet<u64>,
    /// The earliest time for the next request to create a topic.
    creates_from_ms: u64,
}

impl Outbox {
    /// Whether records have been chosen, and are not written yet.
    pub fn is_waiting(&self) -> bool {
        self.chosen.is_some()
    }
}

impl SharedPartition {
    /// Ends the pause of the dead letters, because they may be waiting for this file read.
    pub fn read_has_ended(&mut self) {
        if self.outbox.stage == Stage::Idle {
            self.outbox.again_ms = 0;
        }
    }

    /// Takes the next step for the records that wait for the dead-letter topic.
    pub fn post_letters(
        &mut self,
        context: &mut ShardContext,
        writers: &mut Writers,
        figures: &mut ShareFigures,
    ) {
        let now_ms = context.now.mono_ms;
        if self.outbox.stage == Stage::Building || now_ms < self.outbox.again_ms {
            return;
        }
        self.outbox.stage = Stage::Idle;
        writers.active.remove(&self.number);
        let Some(window) = self.window.as_ref().filter(|window| window.dead_runs().next().is_some()) else {
            self.outbox.chosen = None;
            return;
        };
        let choose = || (window.dead_runs().take(RUNS_MAX).collect(), window.version());
        if self.durable < self.outbox.chosen.get_or_insert_with(choose).1 && !is_planted(Bug::DeadLetterEarly)
        {
            return;
        }
        let snapshot = context.snapshot.clone();
        let Some(settings) = &snapshot.groups.settings(&self.key.group).dead_letters else { return };
        let topic = snapshot.topic(&settings.topic);
        if let Some(why) = obstacle(settings, topic.map(|topic| &**topic)) {
            return self.give_up(context, i64::MAX, &why, figures);
        }
        self.outbox.again_ms = now_ms + TURN_MS;
        let Some(topic) = topic else {
            self.outbox.again_ms = now_ms + AGAIN_MS;
            return writers.create_topic(context, &settings.topic);
        };
        if writers.active.len() < WRITERS_MAX
            && let Some(job) = self.letter_job(context, settings.copies_records, topic)
        {
            writers.active.insert(self.number);
            self.outbox.stage = Stage::Building;
            context.start_job(JobOwner::Share(self.number), Job::Letters(job));
        }
    }

    /// Returns the job for the first chosen records, or `None` while their batches are being read.
    fn letter_job(
        &mut self,
        context: &mut ShardContext,
        copies: bool,
        topic: &TopicView,
    ) -> Option<LetterJob> {
        let mut runs = self.outbox.chosen.as_ref()?.0.clone();
        let partition = context.partitions.get(&self.partition)?;
        let (name, log_start, end) = (partition.name.clone(), partition.log_start, partition.high_watermark);
        let first = KafkaOffset(runs.first()?.first);
        let (originals, below) = match copies && !std::mem::take(&mut self.outbox.is_unreadable) {
            false => (Vec::new(), end),
            true if first < log_start => (Vec::new(), log_start),
            true => self.at_hand(context, first, end, true).map(|(found, reached, _)| (found, reached))?,
        };
        let below = below.0.max(first.0 + 1);
        runs.retain(|run| run.first < below);
        runs.iter_mut().for_each(|run| run.end = run.end.min(below));
        Some(LetterJob {
            group: self.key.group.clone(),
            source: (name.topic, name.index),
            runs,
            originals,
            bytes_max: topic.config.max_message_bytes as usize,
            wall_ms: context.now.wall_ms,
        })
    }

    /// Sends a finished batch to the leader of the dead-letter partition.
    pub fn letters_built(&mut self, context: &mut ShardContext, letters: Letters) {
        (self.outbox.stage, self.outbox.again_ms) = (Stage::Idle, context.now.mono_ms + AGAIN_MS);
        let snapshot = context.snapshot.clone();
        let settings = snapshot.groups.settings(&self.key.group).dead_letters.as_ref();
        let Some(topic) = settings.and_then(|settings| snapshot.topic(&settings.topic)) else { return };
        let view = &topic.partitions[self.key.partition.unsigned_abs() as usize % topic.partitions.len()];
        let is_up = |node: &_| *node == context.node || context.nodes_up.contains(node);
        let Some(node) = view.leader.map(|leader| leader.node).filter(is_up) else { return };
        let message = ShareMessage {
            asker: self.partition.0.cast_signed(),
            number: self.request_number(context),
            operation: Operation::DeadLetters,
            key: self.key.clone(),
            records: Some(letters.batch),
            ..ShareMessage::default()
        };
        self.outbox.stage = Stage::Sent { number: message.number, end: letters.end };
        self.outbox.again_ms += u64::from(WRITE_MS);
        context.tell(node, PeerMessage::Share { group: view.group, message });
    }

    /// Handles the response of the dead-letter partition's leader.
    pub fn letters_answered(
        &mut self,
        context: &ShardContext,
        answer: &ShareMessage,
        figures: &mut ShareFigures,
    ) {
        let Stage::Sent { number, end } = self.outbox.stage else { return };
        if number != answer.number {
            return;
        }
        (self.outbox.stage, self.outbox.again_ms) = (Stage::Idle, 0);
        match answer.code() {
            ErrorCode::None => figures.dead_letters += self.archive_chosen(end),
            error if error.retriable() && !is_planted(Bug::DeadLetterNotRepeated) => {
                self.outbox.again_ms = context.now.mono_ms + AGAIN_MS;
            }
            error => {
                self.give_up(context, end, &format!("the topic responds with {}", error.name()), figures)
            }
        }
    }

    /// Archives the chosen records below `end` without dead letters, as Kafka does.
    fn give_up(&mut self, context: &ShardContext, end: i64, why: &str, figures: &mut ShareFigures) {
        let records = self.archive_chosen(end);
        figures.dead_letters_dropped += records;
        self.outbox.again_ms = context.now.mono_ms + 1;
        if self.outbox.warns_from_ms <= context.now.mono_ms {
            self.outbox.warns_from_ms = context.now.mono_ms + WARN_EVERY_MS;
            let group = &*self.key.group;
            tracing::warn!(
                group,
                records,
                "records were archived without reaching the dead-letter topic: {why}"
            );
        }
    }

    /// Archives the chosen records below `end`, and returns their number.
    fn archive_chosen(&mut self, end: i64) -> u64 {
        let Some(((runs, _), window)) = self.outbox.chosen.as_mut().zip(self.window.as_mut()) else {
            return 0;
        };
        let mut count = 0;
        for run in runs.iter_mut().take_while(|run| run.first < end) {
            let first = std::mem::replace(&mut run.first, run.end.min(end));
            window.archive(first, run.first);
            count += run.first.abs_diff(first);
        }
        runs.retain(|run| run.first < run.end);
        self.outbox.chosen.take_if(|(runs, _)| runs.is_empty());
        count
    }
}

/// Returns the reason why the group may not write to its dead-letter topic. Users of a group need no ACL on
/// that topic, so the topic itself must allow it.
fn obstacle(settings: &DeadLetterSettings, topic: Option<&TopicView>) -> Option<String> {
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

impl Writers {
    /// Requests a dead-letter topic from the controller. The result shows in the metadata.
    fn create_topic(&mut self, context: &mut ShardContext, name: &str) {
        if context.now.mono_ms < self.creates_from_ms {
            return;
        }
        self.creates_from_ms = context.now.mono_ms + TURN_MS;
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
        let request = Request::Controller { request: Box::new(request), timeout_ms: WRITE_MS };
        // Id 0 means that no caller waits for the reply.
        let call = Call { origin: context.id, id: 0 };
        context.out.messages.push((ShardId(0), Event::Request { call, request }));
    }
}
