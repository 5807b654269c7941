//! Requests a report from every shard under one deadline, and queries other nodes through shard 0.
//!
//! Called on the endpoint's threads. A shard that does not reply in time is missing from the result.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use chronik_net::codec::Uuid;
use chronik_net::rt::mailbox::{Full, Sender};
use chronik_wal::types::{KafkaOffset, RaftGroupId, ShardId};

use super::NodeView;
use crate::metadata::snapshot::Snapshot;
use crate::runtime::pump::MailboxItem;
use crate::shard::message::{Reply, Request};
use crate::shard::report::{ReportRequest, ReportScope, ShardReport};

/// Time after which a shard that has not replied is considered not live.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause before a full mailbox is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(2);

/// The replies of the shards.
#[derive(Debug)]
pub(super) struct Replies {
    /// The reports, in shard order.
    pub(super) reports: Vec<ShardReport>,
    /// The shards that did not reply.
    pub(super) unresponsive: Vec<ShardId>,
}

/// Requests a report from every shard.
pub(super) fn inspect(view: &NodeView, scope: &ReportScope) -> Replies {
    let deadline = Instant::now() + REPLY_TIMEOUT;
    let (sender, receiver) = mpsc::channel();
    for shard in &view.shards {
        send_until_deadline(
            shard,
            MailboxItem::Inspect(ReportRequest { scope: scope.clone(), answer: sender.clone() }),
            deadline,
        );
    }
    drop(sender);
    let mut reports = BTreeMap::new();
    while reports.len() < view.shards.len() {
        let left = deadline.saturating_duration_since(Instant::now());
        // Returns early when every shard has replied or exited.
        let Ok(report) = receiver.recv_timeout(left) else { break };
        reports.insert(report.shard, report);
    }
    let all = (0..view.shards.len()).map(|number| ShardId(number as u16));
    let unresponsive = all.filter(|shard| !reports.contains_key(shard)).collect();
    Replies { reports: reports.into_values().collect(), unresponsive }
}

/// Returns the high watermarks of partitions that other nodes lead, in the order given. Empty if shard 0 does
/// not reply.
pub(super) fn remote_watermarks(
    view: &NodeView,
    replies: &Replies,
    partitions: Vec<(Uuid, i32)>,
) -> Vec<Option<KafkaOffset>> {
    let should_query = !partitions.is_empty() && !replies.unresponsive.contains(&ShardId(0));
    let Some(shard) = view.shards.first().filter(|_| should_query) else { return Vec::new() };
    let deadline = Instant::now() + REPLY_TIMEOUT;
    let (sender, receiver) = mpsc::channel();
    send_until_deadline(shard, MailboxItem::Request(Request::Watermarks(partitions), sender), deadline);
    match receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
        Ok(Reply::Watermarks(watermarks)) => watermarks,
        _ => Vec::new(),
    }
}

fn send_until_deadline(shard: &Sender<MailboxItem>, mut item: MailboxItem, deadline: Instant) {
    while let Err(Full(returned)) = shard.try_send(item) {
        if Instant::now() >= deadline || shard.is_closed() {
            return;
        }
        item = returned;
        thread::sleep(RETRY_PAUSE);
    }
}

/// Returns the name of a Raft group's partition, as `topic-partition`. Scans all topics, so use it only for
/// the few corrupt partitions.
pub(super) fn partition_name(snapshot: &Snapshot, group: RaftGroupId) -> String {
    for (name, topic) in snapshot.topics.iter() {
        if let Some(index) = topic.partitions.iter().position(|partition| partition.group == group) {
            return format!("{name}-{index}");
        }
    }
    format!("group {}", group.0)
}
