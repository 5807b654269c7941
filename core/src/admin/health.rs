//! Liveness, readiness and health conditions.
//!
//! A node is *live* if every shard replies within a second. A node that is not live should be restarted.
//!
//! A node is *ready* if the metadata quorum has a leader, the listeners accept connections, no partition is
//! corrupt, ACLs are current, and the node's replicas have caught up since startup. A ready node can serve
//! clients, and a rolling restart may continue.
//!
//! The health paths need no authentication. If the other paths require authentication, health responses omit
//! topic names.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use chronik_core_health::{Condition, Conditions, Kind};
use chronik_net::rt::clock;
use chronik_wal::types::NodeId;
use serde_json::{Value, json};

use super::catch_up::{PARTIAL_NETWORK_DETECTION_MS, local_replicas};
use super::collector::Families;
use super::inspect::{Replies, inspect, partition_name};
use super::request::Response;
use super::{NodeView, State, certificates};
use crate::conditions::{NodeState, STALE_ACLS};
use crate::metadata::snapshot::Snapshot;
use crate::runtime::directory_watch::DirectoryWatch;
use crate::shard::report::{MetadataReport, ReportScope};

/// Maximum number of corrupt partitions named in a response. The reported count always includes all of them.
const CORRUPT_PARTITIONS_LISTED_MAX: usize = 100;

/// The result of a health check: the reasons why the node is not live or not ready, and its other faults.
#[derive(Clone, Debug, Default)]
struct Health {
    reasons: Vec<String>,
    /// Faults that do not affect readiness.
    warnings: Vec<String>,
    conditions: Conditions,
    /// Corrupt partitions: name and reason.
    corrupt_partitions: Vec<(String, String)>,
}

impl Health {
    fn is_ok(&self) -> bool {
        self.reasons.is_empty()
    }

    fn json(&self, check_name: &str) -> Value {
        let degraded = self.corrupt_partitions.iter().take(CORRUPT_PARTITIONS_LISTED_MAX);
        let degraded =
            degraded.map(|(partition, reason)| json!({ "partition": partition, "reason": reason }));
        json!({
            "status": if self.is_ok() { "ok" } else { "failing" },
            check_name: self.is_ok(),
            "reasons": self.reasons,
            "warnings": self.warnings,
            "conditions": self.conditions,
            "degraded": degraded.collect::<Vec<_>>(),
        })
    }
}

/// `/health/live`.
pub(super) fn live(state: &State) -> Response {
    respond(&liveness(inspect_shards(state).as_ref()), "live")
}

/// `/health/ready`.
pub(super) fn ready(state: &State) -> Response {
    respond(&readiness(state, inspect_shards(state).as_ref()), "ready")
}

/// `/health`.
pub(super) fn live_and_ready(state: &State) -> Response {
    let replies = inspect_shards(state);
    let (live, ready) = (liveness(replies.as_ref()), readiness(state, replies.as_ref()));
    let is_healthy = live.is_ok() && ready.is_ok();
    let mut body = ready.json("ready");
    body["status"] = json!(if is_healthy { "ok" } else { "failing" });
    body["live"] = json!(live.is_ok());
    Response::json(if is_healthy { 200 } else { 503 }, &body)
}

fn respond(health: &Health, check_name: &str) -> Response {
    Response::json(if health.is_ok() { 200 } else { 503 }, &health.json(check_name))
}

fn inspect_shards(state: &State) -> Option<Replies> {
    // A shard that has shut down does not reply, which is not a fault.
    state.view.get().filter(|_| !state.is_stopping()).map(|view| inspect(view, &ReportScope::default()))
}

fn unresponsive_shards(replies: &Replies) -> impl Iterator<Item = String> {
    replies.unresponsive.iter().map(|shard| format!("shard {} did not respond within a second", shard.0))
}

fn liveness(replies: Option<&Replies>) -> Health {
    let reasons = replies.into_iter().flat_map(unresponsive_shards).collect();
    Health { reasons, ..Health::default() }
}

fn readiness(state: &State, replies: Option<&Replies>) -> Health {
    let mut health = Health { warnings: expiring_certificates(state), ..Health::default() };
    let reasons = &mut health.reasons;
    if state.is_stopping() {
        reasons.push("stopping: no new connections are accepted".to_owned());
    }
    let Some(view) = state.view.get() else {
        reasons.push(
            "starting: recovery is in progress, the listeners do not accept connections yet".to_owned(),
        );
        return health;
    };
    // ORDER: read `accepts_clients` before loading the snapshot. Once the node accepts clients, the snapshot contains
    // the node's registration. If the node has a new disk, the snapshot then also contains the replicas
    // assigned to that disk.
    let accepts_clients = state.accepts_clients();
    let snapshot = view.snapshot.load();
    let Some(replies) = replies else {
        if snapshot.controller.is_none() {
            reasons.push("the metadata quorum has no leader".to_owned());
        }
        return health;
    };
    reasons.extend(unresponsive_shards(replies));
    health.conditions = conditions(state, view, replies);
    let replaced = Vec::from_iter(health.conditions.iter().filter(|one| one.is(Kind::DirectoryReplaced)));
    // The general reason may advise a recovery, which would give up intact records.
    reasons.extend(no_leader_reason(state, &snapshot, replies).filter(|_| replaced.is_empty()));
    reasons.extend(replaced.into_iter().map(Condition::to_string));
    if state.is_reserve_too_large.load(Ordering::Acquire)
        && health.conditions.iter().any(|one| one.is(Kind::DiskFull))
    {
        reasons.push(
            "disk_reserve exceeds the size of the disk, so this node can store no records: lower it"
                .to_owned(),
        );
    }
    health.conditions.retain_topics(|_| !state.endpoint_security.is_enabled());
    // These kinds are among the reasons instead.
    let is_reason = |condition: &Condition| {
        [
            Kind::NoController,
            Kind::DirectoryReplaced,
            Kind::ShardUnresponsive,
            Kind::ReplicaCorrupt,
            Kind::AclsStale,
        ]
        .into_iter()
        .any(|kind| condition.is(kind))
    };
    health.warnings =
        health.conditions.iter().filter(|condition| !is_reason(condition)).map(Condition::summary).collect();
    reasons.extend(replies.reports.iter().filter_map(|report| report.obstacle.clone()));
    health.corrupt_partitions = corrupt_partitions(&snapshot, replies);
    let count = health.corrupt_partitions.len();
    if count > 0 {
        health.reasons.push(format!(
            "{count} corrupt partitions are offline; the server log explains how to repair each"
        ));
    }
    if state.endpoint_security.is_enabled() {
        // Authorized users can get the names from `/v1/status`.
        health.corrupt_partitions.clear();
    }
    if health.is_ok() && !accepts_clients {
        let reason = "starting: clients are accepted once this node is registered in its cluster";
        health.reasons.push(reason.to_owned());
    }
    if health.is_ok() {
        health.reasons.extend(catching_up_reason(state, &snapshot, replies, &health.conditions));
    }
    if health.is_ok() && state.endpoint_security.security.has_stale_acls(clock::boottime_ms) {
        health.reasons.push(STALE_ACLS.to_owned());
    }
    health
}

/// Returns a reason if this node is still catching up, in which case a rolling restart must not continue.
fn catching_up_reason(
    state: &State,
    snapshot: &Snapshot,
    replies: &Replies,
    conditions: &Conditions,
) -> Option<String> {
    let mut catch_up = state.catch_up.lock().unwrap_or_else(PoisonError::into_inner);
    if catch_up.is_complete() {
        return None;
    }
    if super::cluster::metadata_report(replies).is_some_and(|metadata| metadata.is_joining) {
        return Some("catching up: this node has not yet joined the metadata quorum".to_owned());
    }
    let is_settled = |since_ms: &u64| since_ms + PARTIAL_NETWORK_DETECTION_MS <= clock::boottime_ms();
    let are_peers_down = state.accepting_since_ms.get().is_none_or(is_settled)
        && !conditions.iter().any(|one| one.is(Kind::PartialNetwork));
    let leaderless_count = replies.reports.iter().map(|report| report.totals.offline).sum();
    let count = match conditions.iter().find(|one| one.is(Kind::AddedReplicaBehind)) {
        Some(added) => added.count,
        None => catch_up.update(&local_replicas(snapshot), leaderless_count, are_peers_down),
    };
    (count > 0).then(|| {
        format!("catching up: {count} replicas on this node are not yet in sync; `cluster health` lists them")
    })
}

/// Returns a reason if the metadata quorum has no leader. Metadata cannot be changed in that state, although
/// clients that only produce and consume may not notice.
fn no_leader_reason(state: &State, snapshot: &Snapshot, replies: &Replies) -> Option<String> {
    let Some(metadata) = super::cluster::metadata_report(replies) else {
        return snapshot.controller.is_none().then(|| "the metadata quorum has no leader".to_owned());
    };
    match metadata.raft.role {
        "leader" | "follower" => None,
        // A cluster that has not formed yet reports its own reason.
        "absent" if replies.reports.iter().any(|report| report.obstacle.is_some()) => None,
        _ => {
            let unreachable = unreachable_brokers(snapshot, metadata);
            let unreachable_nodes: Vec<String> = snapshot
                .voters()
                .filter(|node| unreachable.contains(node))
                .map(|node| node.to_string())
                .collect();
            let members = snapshot.voters().count();
            let command =
                if unreachable.len() + 1 < snapshot.brokers.len() { "recover-quorum" } else { "recover" };
            Some(match unreachable_nodes.len() * 2 >= members.max(1) && members > 1 {
                true => format!(
                    "the metadata quorum has lost its majority: of {members} voters, these are unreachable \
                     from this node: {}; no metadata can be changed and no writes are acknowledged until \
                     one of them is back (if their disks are lost, run chronik-server cluster {command} \
                     --unsafe)",
                    unreachable_nodes.join(", ")
                ),
                false => pending_election_reason(state, snapshot),
            })
        }
    }
}

fn pending_election_reason(state: &State, snapshot: &Snapshot) -> String {
    let acceptances = state.acceptances.get().filter(|_| !state.accepts_clients());
    let awaited = acceptances.map(|all| all.awaited_nodes(snapshot)).unwrap_or_default();
    if awaited.is_empty() {
        return "the metadata quorum has no leader: an election is pending or in progress".to_owned();
    }
    format!(
        "the metadata quorum has no leader: restarted voters elect one only if all voters or most nodes are up, and these are \
         unreachable or lack their data directories: {}; start them (if their disks are lost, run chronik-server cluster \
         recover-quorum --unsafe)",
        Vec::from_iter(awaited.iter().map(NodeId::to_string)).join(", ")
    )
}

fn unreachable_brokers(snapshot: &Snapshot, metadata: &MetadataReport) -> Vec<NodeId> {
    let others = snapshot.brokers.keys().copied().filter(|node| *node != snapshot.node);
    others.filter(|node| !metadata.nodes_up.contains(node)).collect()
}

fn expiring_certificates(state: &State) -> Vec<String> {
    certificates::warnings(&certificates::in_use(&state.endpoint_security), clock::wall_ms() / 1_000)
}

/// Returns the node's health conditions.
fn conditions(state: &State, view: &NodeView, replies: &Replies) -> Conditions {
    let snapshot = view.snapshot.load();
    let node = NodeState {
        snapshot: &snapshot,
        shards: replies.reports.iter().map(|report| &report.totals).collect(),
        registry: &view.registry,
        balancer: &view.balancer,
        mirrors: view.mirrors.status(&snapshot),
        store_url: view.store_url.as_deref(),
        shows_store_details: !state.endpoint_security.is_enabled(),
        has_stale_acls: state.endpoint_security.security.has_stale_acls(clock::boottime_ms),
        is_directory_hidden: state.directories.get().is_some_and(DirectoryWatch::is_hidden_blocking),
        is_wal_disk_full: state.directories.get().is_some_and(DirectoryWatch::is_wal_disk_full),
    };
    let mut node_conditions = node.conditions();
    for warning in expiring_certificates(state) {
        node_conditions.add(Kind::CertificateExpiring, view.node.0, &warning);
    }
    node_conditions
}

/// Adds a series for each kind of condition.
pub(super) fn metrics(families: &mut Families, state: &State, view: &NodeView, replies: &Replies) {
    let node_conditions = conditions(state, view, replies);
    families.gauge("chronik_health_condition", "Partitions or nodes for which this node reports a health condition. /health has the cause and the remedy.");
    for kind in Kind::ALL {
        let labels =
            vec![("condition", kind.name().to_owned()), ("level", kind.severity().name().to_owned())];
        families.set(
            labels,
            node_conditions
                .iter()
                .filter(|condition| condition.is(*kind))
                .map(|condition| condition.count.max(1))
                .sum::<usize>(),
        );
    }
}

/// `/metrics` while no ACL can be trusted. It reveals no more than `/health`, which is open to everyone.
pub(super) fn condition_metrics_only(state: &State, view: &NodeView) -> Response {
    let mut families = Families::default();
    metrics(&mut families, state, view, &inspect(view, &ReportScope::default()));
    families.encode().map_or_else(|_| Response::error(503, STALE_ACLS), Response::prometheus)
}

/// Returns the name and reason of each corrupt partition, across all shards.
pub(super) fn corrupt_partitions(snapshot: &Snapshot, replies: &Replies) -> Vec<(String, String)> {
    let corrupt = replies.reports.iter().flat_map(|report| &report.damaged);
    corrupt.map(|(group, reason)| (partition_name(snapshot, *group), reason.clone())).collect()
}
