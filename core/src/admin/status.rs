//! JSON responses for operators and scripts: a summary of the node, its partitions and its groups.

use std::sync::atomic::Ordering;

use chronik_net::rt::clock;
use chronik_wal::types::{NodeId, RaftGroupId};
use serde_json::{Value, json};

use super::inspect::{Replies, inspect};
use super::lag::Watermarks;
use super::process::ProcessStats;
use super::request::{GetRequest, Response};
use super::{NodeView, State, certificates, health};
use crate::coordinator::report::GroupReport;
use crate::metrics::ShardMetrics;
use crate::runtime::file_system::FileSystemSpace;
use crate::shard::report::{GroupPage, PartitionPage, PartitionReport, ReportScope, ShardReport};

/// Default number of rows per page.
const PAGE_ROWS_DEFAULT: usize = 100;

/// Maximum number of rows per page.
const PAGE_ROWS_MAX: usize = 1_000;

/// Maximum number of committed offsets examined to compute the lags of one page. If some of a group's offsets
/// are beyond the limit, its total lag is not reported.
const PAGE_OFFSETS_MAX: usize = 50_000;

/// `/`: the list of available paths.
pub(super) fn index() -> Value {
    json!({
        "server": "chronik",
        "version": env!("CARGO_PKG_VERSION"),
        "paths": ["/metrics", "/metrics/clients", "/health", "/health/live", "/health/ready", "/health/safe-to-stop", "/v1/status", "/v1/cluster", "/v1/partitions", "/v1/groups", "/v1/transactions"],
    })
}

/// `/v1/status`.
pub(super) fn status(state: &State, view: &NodeView) -> Response {
    let replies = inspect(view, &ReportScope::default());
    let snapshot = view.snapshot.load();
    let partition_count: usize = snapshot.topics.iter().map(|(_, topic)| topic.partitions.len()).sum();
    let listener = |(name, address): &(String, std::net::SocketAddr)| json!({ "name": name, "address": address.to_string() });
    let corrupt = health::corrupt_partitions(&snapshot, &replies).into_iter();
    let corrupt = corrupt.map(|(partition, reason)| json!({ "partition": partition, "reason": reason }));
    let mut body = json!({
        "version": env!("CARGO_PKG_VERSION"),
        "node": view.node.0,
        "cluster_id": snapshot.cluster_id.as_deref(),
        "uptime_ms": state.uptime_ms(),
        "state": match state.accepts_clients() {
            _ if state.is_stopping() => "stopping",
            true => "serving",
            false => "starting",
        },
        "controller": snapshot.controller.map(|node| node.0),
        "brokers": snapshot.brokers.keys().map(|node| node.0).collect::<Vec<_>>(),
        "listeners": view.listeners.iter().map(listener).collect::<Vec<_>>(),
        "topics": snapshot.topics.len(),
        "partitions": partition_count,
        "damaged": corrupt.collect::<Vec<_>>(),
        "connections": connections(view),
        "shards": view.metrics.iter().enumerate().map(|(number, m)| shard(number, m, &replies)).collect::<Vec<_>>(),
        "process": process(),
        "disk": FileSystemSpace::read(&view.data_dir).map(|space| json!({
            "path": view.data_dir, "total_bytes": space.total_bytes, "free_bytes": space.free_bytes,
        })),
    });
    let certificates = certificates::in_use(&state.endpoint_security);
    if !certificates.is_empty() {
        let now_s = clock::wall_ms() / 1_000;
        body["certificates"] = certificates::json(&certificates, now_s);
        body["warnings"] = json!(certificates::warnings(&certificates, now_s));
    }
    Response::json(200, &body)
}

fn connections(view: &NodeView) -> Value {
    let open: u64 = view.metrics.iter().map(|metrics| metrics.connections.get()).sum();
    json!({
        "open": open,
        "accepted": view.acceptor.accepted.load(Ordering::Relaxed),
        "refused": view.acceptor.refused.load(Ordering::Relaxed),
    })
}

fn process() -> Value {
    let process = ProcessStats::read();
    json!({
        "pid": std::process::id(),
        "resident_bytes": process.resident_bytes,
        "cpu_seconds": process.cpu_seconds,
        "open_files": process.open_files,
        "threads": process.threads,
    })
}

fn shard(number: usize, metrics: &ShardMetrics, replies: &Replies) -> Value {
    let found = replies.reports.iter().find(|report| usize::from(report.shard.0) == number);
    let Some(ShardReport { totals, .. }) = found else {
        return json!({ "shard": number, "answers": false });
    };
    json!({
        "shard": number,
        "answers": true,
        "partitions": totals.partitions,
        "leaders": totals.leaders,
        "size_bytes": totals.log_bytes,
        "offline": totals.offline,
        "under_replicated": totals.under_replicated,
        "connections": metrics.connections.get(),
        "busy_seconds": metrics.busy_us.get() as f64 / 1e6,
        "wal_used_bytes": totals.wal_used_bytes,
        "wal_pending_bytes": totals.wal_pending_bytes,
        "tail_bytes": totals.tail_bytes,
        "in_flight": {
            "produce": totals.produces,
            "produce_stalled": totals.stalled,
            "fetch": totals.fetches,
            "jobs": totals.jobs,
        },
    })
}

/// Returns the request's `limit` parameter, or the default.
pub(super) fn limit(request: &GetRequest) -> Result<usize, Response> {
    let Some(text) = request.parameter("limit") else { return Ok(PAGE_ROWS_DEFAULT) };
    let limit = text.parse().ok().filter(|limit| (1..=PAGE_ROWS_MAX).contains(limit));
    limit.ok_or_else(|| Response::error(400, &format!("limit must be a number from 1 to {PAGE_ROWS_MAX}")))
}

/// Returns one page of rows, sorted by key. The caller must request `limit + 1` rows: the extra row shows
/// whether there is a next page.
pub(super) fn page_response<'a, T, K: Ord + ToString>(
    name: &str,
    mut rows: Vec<&'a T>,
    limit: usize,
    key: impl Fn(&'a T) -> K,
    to_json: impl FnOnce(Vec<&'a T>) -> Value,
    replies: &Replies,
) -> Response {
    rows.sort_unstable_by_key(|row| key(row));
    let has_next_page = rows.len() > limit;
    rows.truncate(limit);
    let next = rows.last().filter(|_| has_next_page).map(|row| key(row).to_string());
    Response::json(
        200,
        &json!({ name: to_json(rows), "next": next, "silent_shards": unresponsive_shards(replies) }),
    )
}

/// `/v1/partitions`: paginated by Raft group id; `after` is a Raft group id.
pub(super) fn partitions(view: &NodeView, request: &GetRequest) -> Response {
    let after = request.parameter("after").map(|text| text.parse::<u64>().map(RaftGroupId));
    let (limit, after) = match (limit(request), after.transpose()) {
        (Ok(limit), Ok(after)) => (limit, after),
        (Err(rejection), _) => return rejection,
        (_, Err(_)) => {
            return Response::error(
                400,
                "after must be the Raft group id of the last row of the previous page",
            );
        }
    };
    let page = PartitionPage { after, limit: limit + 1 };
    let replies = inspect(view, &ReportScope { partitions: Some(page), ..ReportScope::default() });
    let rows = replies.reports.iter().flat_map(|report| &report.partitions).collect();
    let to_json = |rows: Vec<_>| rows.into_iter().map(partition).collect();
    page_response("partitions", rows, limit, |row: &PartitionReport| row.group.0, to_json, &replies)
}

fn partition(row: &PartitionReport) -> Value {
    json!({
        "topic": &*row.name.topic,
        "topic_id": row.name.topic_id.to_string(),
        "partition": row.name.index,
        "group": row.group.0,
        "shard": row.shard.0,
        "leader": row.raft.leader.map(|node| node.0),
        "term": row.raft.term.0,
        "raft": super::cluster::raft_json(&row.raft),
        "log_start_offset": row.log_start.0,
        "high_watermark": row.high_watermark.0,
        "log_end_offset": row.log_end.0,
        "size_bytes": row.bytes,
        "segments": row.segment_count,
        "replicas": row.replica_count,
        "in_sync": row.in_sync.iter().map(|NodeId(node)| *node).collect::<Vec<_>>(),
    })
}

fn unresponsive_shards(replies: &Replies) -> Vec<u16> {
    replies.unresponsive.iter().map(|shard| shard.0).collect()
}

/// `/v1/groups`: paginated by group id; `after` is a group id.
pub(super) fn groups(view: &NodeView, request: &GetRequest) -> Response {
    let limit = match limit(request) {
        Ok(limit) => limit,
        Err(rejection) => return rejection,
    };
    let after = request.parameter("after").map(str::to_owned);
    let page = GroupPage { after, limit: limit + 1, offsets_max: PAGE_OFFSETS_MAX };
    let replies = inspect(view, &ReportScope { groups: Some(page), ..ReportScope::default() });
    let rows = replies.reports.iter().flat_map(|report| &report.groups).collect();
    let to_json = |rows: Vec<&GroupReport>| {
        let watermarks = Watermarks::find(view, &replies, rows.iter().flat_map(|row| &row.offsets));
        rows.into_iter().map(|row| group(row, &watermarks)).collect()
    };
    page_response("groups", rows, limit, |row: &GroupReport| &row.id, to_json, &replies)
}

fn group(row: &GroupReport, watermarks: &Watermarks) -> Value {
    json!({
        "group": &*row.id,
        "type": row.kind,
        "state": row.state,
        "protocol_type": row.protocol_type.as_deref(),
        "members": row.member_count,
        "committed_partitions": row.offsets.len() + row.offsets_left_out,
        "lag": watermarks.total_lag(row),
    })
}
