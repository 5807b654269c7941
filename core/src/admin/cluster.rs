//! `/v1/cluster`: this node's view of the cluster and its peer connections, as JSON.

use chronik_wal::types::NodeId;
use serde_json::{Value, json};

use super::NodeView;
use super::inspect::{Replies, inspect};
use super::request::Response;
use crate::metadata::snapshot::Snapshot;
use crate::shard::report::{LinkReport, MemberReport, MetadataReport, RaftReport, ReportScope};

/// `/v1/cluster`.
pub(super) fn cluster(view: &NodeView) -> Response {
    let replies = inspect(view, &ReportScope::default());
    let snapshot = view.snapshot.load();
    let metadata = metadata_report(&replies);
    let blocked_reasons: Vec<&str> =
        replies.reports.iter().filter_map(|report| report.obstacle.as_deref()).collect();
    let nodes: Vec<Value> = snapshot.brokers.keys().map(|id| node_json(&snapshot, view.node, *id)).collect();
    let body = json!({
        "cluster_id": snapshot.cluster_id.as_deref(),
        "node": view.node.0,
        "metadata_leader": snapshot.controller.map(|node| node.0),
        "not_formed_because": blocked_reasons,
        "nodes": nodes,
        "metadata_group": metadata.map(|metadata| raft_json(&metadata.raft)),
        "links": peer_connections_json(&replies),
        "silent_shards": replies.unresponsive.iter().map(|shard| shard.0).collect::<Vec<_>>(),
    });
    Response::json(200, &body)
}

/// Returns shard 0's report on the metadata quorum.
pub(super) fn metadata_report(replies: &Replies) -> Option<&MetadataReport> {
    replies.reports.iter().find_map(|report| report.metadata.as_ref())
}

fn node_json(snapshot: &Snapshot, own_node: NodeId, id: NodeId) -> Value {
    let broker = &snapshot.brokers[&id];
    let text = |endpoint: &crate::config::endpoint::Endpoint| format!("{}:{}", endpoint.host, endpoint.port);
    let listeners = broker.listeners.iter().map(|(name, endpoint)| (name.clone(), json!(text(endpoint))));
    json!({
        "node": id.0,
        "this": id == own_node,
        "up": !snapshot.fenced.contains(&id),
        "rack": broker.rack,
        "directory": broker.directory.to_string(),
        "listeners": listeners.collect::<serde_json::Map<_, _>>(),
        "raft": broker.raft.as_ref().map(text),
    })
}

/// Returns the state of a Raft group on this node as JSON.
pub(super) fn raft_json(report: &RaftReport) -> Value {
    let member = |member: &MemberReport| {
        json!({
            "node": member.node.map(|node| node.0),
            "peer": member.peer.0,
            "voter": member.is_voter,
            "lag_entries": member.lag,
        })
    };
    json!({
        "role": report.role,
        "leader": report.leader.map(|node| node.0),
        "term": report.term.0,
        "commit": report.commit.0,
        "applied": report.applied.0,
        "last": report.last.0,
        "resting": report.is_resting,
        "members": report.members.iter().map(member).collect::<Vec<_>>(),
    })
}

fn peer_connections_json(replies: &Replies) -> Vec<Value> {
    let all =
        replies.reports.iter().flat_map(|report| report.links.iter().map(move |link| (report.shard, link)));
    let to_json = |(shard, link): (chronik_wal::types::ShardId, &LinkReport)| {
        json!({
            "shard": shard.0,
            "node": link.node.0,
            "up": link.is_up,
            "waiting_frames": link.waiting.0,
            "waiting_bytes": link.waiting.1,
            "sent_frames": link.sent_frames,
            "dropped_frames": link.dropped_frames,
            "connections": link.connections,
        })
    };
    all.map(to_json).collect()
}
