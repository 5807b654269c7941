//! Requests a report from every shard, with one deadline; and through shard 0 what only other nodes know.
//!
//! Called on the endpoint's threads. A shard that does not answer in time is missing from the answers.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use chronik_net::codec::Uuid;
use chronik_net::rt::mailbox::{Full, Sender};
use chronik_wal::types::{KafkaOffset, RaftGroupId, ShardId};

use super::NodeView;
use crate::metadata::snapshot::Snapshot;
use crate::runtime::pump::Mail;
use crate::shard::message::{Reply, Request};
use crate::shard::report::{Inquiry, ReportScope, ShardReport};

/// A shard that has not answered after this long does not live.
const ANSWER_DEADLINE: Duration = Duration::from_secs(1);

/// Pause before a full mailbox is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(2);

/// The answers of the shards, in order, without those that did not answer.
#[derive(Debug)]
pub(super) struct Answers {
    /// In the order of the shards.
    pub(super) reports: Vec<ShardReport>,
    /// The shards that did not answer.
    pub(super) silent: Vec<ShardId>,
}

/// Asks every shard.
pub(super) fn inspect(view: &NodeView, scope: &ReportScope) -> Answers {
    let deadline = Instant::now() + ANSWER_DEADLINE;
    let (answer, answers) = mpsc::channel();
    for shard in &view.shards {
        post(shard, Mail::Inspect(Inquiry { scope: scope.clone(), answer: answer.clone() }), deadline);
    }
    drop(answer);
    let mut reports = BTreeMap::new();
    while reports.len() < view.shards.len() {
        let left = deadline.saturating_duration_since(Instant::now());
        // Ends early when every shard has answered or is gone.
        let Ok(report) = answers.recv_timeout(left) else { break };
        reports.insert(report.shard, report);
    }
    let all = (0..view.shards.len()).map(|number| ShardId(number as u16));
    let silent = all.filter(|shard| !reports.contains_key(shard)).collect();
    Answers { reports: reports.into_values().collect(), silent }
}

/// The high watermarks of partitions that other nodes lead, in their order; empty where shard 0 does not answer.
pub(super) fn watermarks_elsewhere(
    view: &NodeView,
    answers: &Answers,
    partitions: Vec<(Uuid, i32)>,
) -> Vec<Option<KafkaOffset>> {
    let is_worth_it = !partitions.is_empty() && !answers.silent.contains(&ShardId(0));
    let Some(shard) = view.shards.first().filter(|_| is_worth_it) else { return Vec::new() };
    let deadline = Instant::now() + ANSWER_DEADLINE;
    let (answer, reply) = mpsc::channel();
    post(shard, Mail::Ask(Request::Watermarks(partitions), answer), deadline);
    match reply.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
        Ok(Reply::Watermarks(found)) => found,
        _ => Vec::new(),
    }
}

fn post(shard: &Sender<Mail>, mut mail: Mail, deadline: Instant) {
    while let Err(Full(back)) = shard.try_send(mail) {
        if Instant::now() >= deadline || shard.is_closed() {
            return;
        }
        mail = back;
        thread::sleep(RETRY_PAUSE);
    }
}

/// The name of a partition by its Raft group, as `topic-partition`. Walks all topics: for the few damaged
/// ones only.
pub(super) fn name_of(snapshot: &Snapshot, group: RaftGroupId) -> String {
    for (name, topic) in snapshot.topics.iter() {
        if let Some(index) = topic.partitions.iter().position(|partition| partition.group == group) {
            return format!("{name}-{index}");
        }
    }
    format!("group {}", group.0)
}
