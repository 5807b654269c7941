//! Finds out which nodes are fit to lead (core/docs/health.md). `replication/balance.rs` acts on the result.
//!
//! ```text
//! each shard: disk.rs ─▶ shard 0: compares with the statuses of the other nodes ─▶ ClusterFitness on each shard
//! ```
//! Invariants: nothing here waits for the disk. A fault that all nodes share moves no leadership. A node that runs
//! an older version sends no status, and counts as fit.

mod disk;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_net_codec::peer_protocol::SELF_REPAIR_FROM;
use chronik_wal::types::{NodeId, RaftGroupId, ShardId};

use self::disk::{DiskMonitor, DiskSample};
use self::status::NodeStatus;
pub(crate) use self::status::{Impairment, NodeHealth};
use crate::Event;
use crate::context::ShardContext;
use crate::message::PeerMessage;
use crate::partition::Partition;
use crate::step::PERIODIC_TASKS_EVERY_MS as CHECK_MS;

/// Time without a message after which a node, or another shard of this node, counts as silent.
const SILENT_MS: u64 = 4_000;

/// Time for which a connection must last before other nodes rely on it. Those of a starved node keep breaking.
const STABLE_CONNECTION_MS: u64 = 5_000;

/// Time for which a fault of the network, or a full disk, must last.
const FAULT_DURATION_MIN_MS: u64 = 4_000;

/// A disk is slow if, for `SLOW_DURATION_MIN_MS` of activity, its WAL writes take at least `SLOW_WRITE_MS`, and
/// `SLOW_FACTOR` times as long as those of a majority.
const SLOW_DURATION_MIN_MS: u64 = 6_000;
const SLOW_WRITE_MS: u64 = 50;
const SLOW_FACTOR: u64 = 10;

/// Time without a WAL write after which slow writes are forgotten.
const WAL_IDLE_RESET_MS: u64 = 60_000;

/// Time without an impairment after which leadership returns. It doubles if the impairment returns soon after that.
const RECOVERY_MS: u64 = 15_000;
const RECOVERY_MS_MAX: u64 = 480_000;

/// The fitness of all nodes, as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterHealth {
    pub(crate) nodes: BTreeMap<NodeId, NodeHealth>,
    /// Nodes to which this node has a connection, but from which it receives nothing.
    pub(crate) silent_nodes: BTreeSet<NodeId>,
}

impl ClusterHealth {
    /// Returns whether a node's disk hangs while those of a majority do not.
    pub(crate) fn is_minority_disk_hung(&self, node: NodeId) -> bool {
        self.nodes
            .get(&node)
            .is_some_and(|health| health.is_self_fenced && health.impairment == Some(Impairment::DiskStalled))
    }

    pub(crate) fn has_hung_node(&self) -> bool {
        self.nodes.keys().any(|node| self.is_minority_disk_hung(*node))
    }

    pub(crate) fn of(&self, node: NodeId) -> NodeHealth {
        self.nodes.get(&node).copied().unwrap_or_default()
    }
}

impl ShardContext {
    /// Returns whether a partition needs the object store, and a node does not find it.
    pub(crate) fn lacks_store_for(&self, group: RaftGroupId, node: NodeId) -> bool {
        self.health.of(node).lacks_store && self.partitions.get(&group).is_some_and(Partition::uses_store)
    }

    /// Returns whether this node can serve a partition's tiered records, and another `node` could not.
    pub(crate) fn would_lose_store(&self, group: RaftGroupId, node: NodeId) -> bool {
        self.lacks_store_for(group, node) && !self.health.of(self.node).lacks_store
    }

    /// Returns whether some of the nodes that are up lack the object store, but not all.
    pub(crate) fn do_some_nodes_lack_store(&self) -> bool {
        let lacking =
            || self.nodes_up.iter().chain([&self.node]).map(|node| self.health.of(*node).lacks_store);
        lacking().any(|lacks| lacks) && lacking().any(|lacks| !lacks)
    }

    /// Returns the nodes that should get no new replicas.
    pub(crate) fn unfit_nodes(&self) -> impl Iterator<Item = NodeId> {
        let lacks_store = |node: NodeId| self.health.of(node).lacks_store;
        let prefers_store =
            self.do_some_nodes_lack_store() && self.snapshot.topic_needing_object_store().is_some();
        let brokers = self.snapshot.brokers.keys().copied();
        brokers.filter(move |node| self.has_disk_fault(*node) || prefers_store && lacks_store(*node))
    }
}

/// A message between the shards of a node about the fitness of nodes.
#[derive(Debug)]
pub struct HealthUpdate(Update);

#[derive(Debug)]
enum Update {
    FromShard(ShardId, ShardStatus),
    ToShards(Arc<ClusterHealth>),
}

#[derive(Debug)]
struct ShardStatus {
    disk: DiskSample,
    nodes_up: BTreeSet<NodeId>,
    age_ms: u64,
}

#[derive(Debug, Default)]
struct Peer {
    status: Option<NodeStatus>,
    silent_ms: u64,
    connected_ms: u64,
}

/// The state of the checks. Only shard 0 uses the fields after `disk`.
#[derive(Debug, Default)]
pub(crate) struct HealthMonitor {
    /// The last result from shard 0.
    cluster_health: Arc<ClusterHealth>,
    pub(crate) disk: DiskMonitor,
    shards: BTreeMap<ShardId, ShardStatus>,
    peers: BTreeMap<NodeId, Peer>,
    local_status: NodeStatus,
    disk_slow_ms: u64,
    wal_idle_ms: u64,
    disk_full_ms: u64,
    partial_network_ms: u64,
    impaired_at_ms: u64,
    recovery_ms: u64,
}

/// Extends or resets the time for which something has been true, and returns it.
fn update_duration(duration_ms: &mut u64, is_active: bool) -> u64 {
    *duration_ms = if is_active { *duration_ms + CHECK_MS } else { 0 };
    *duration_ms
}

impl HealthMonitor {
    /// Runs the check that is due every second. `is_starting` says whether this process has yet to register.
    pub(crate) fn check(&mut self, context: &mut ShardContext, is_starting: bool) {
        self.local_status.health.is_starting = is_starting;
        let was_stalled = self.disk.last_sample.is_stalled;
        let disk = self.disk.check(context);
        match (was_stalled, disk.is_stalled) {
            (false, true) => tracing::error!(
                shard = context.id.0,
                pending_ms = disk.pending_ms,
                "a disk operation does not complete; check the disk and the kernel log"
            ),
            (true, false) => tracing::info!(shard = context.id.0, "disk operations complete again"),
            _ => {}
        }
        let status = ShardStatus { disk, nodes_up: context.nodes_up.clone(), age_ms: 0 };
        let is_clustered = context.snapshot.brokers.len() > 1;
        if context.id != ShardId(0) {
            self.apply_received(context);
            let update = HealthUpdate(Update::FromShard(context.id, status));
            return context
                .outputs
                .messages
                .extend(is_clustered.then_some((ShardId(0), Event::Fitness(update))));
        }
        self.shards.insert(context.id, status);
        self.shards.retain(|_, _| is_clustered);
        self.check_peers(context);
        let statuses = self.peers.values().filter_map(|peer| peer.status.as_ref());
        context.nodes_reached_by_peers = statuses.flat_map(|status| &status.connected).copied().collect();
        self.update_local_health(context);
        for node in context.nodes_up.clone() {
            if !context.has_protocol_version_below(node, SELF_REPAIR_FROM) {
                context.send_to_node(node, PeerMessage::Status(self.local_status.encode()));
            }
        }
        self.publish(context);
    }

    /// Lets this node's shards keep their leaderships from now on, instead of from the next check.
    pub(crate) fn on_registered(&mut self, context: &mut ShardContext) {
        if std::mem::take(&mut self.local_status.health.is_starting) {
            self.publish(context);
        }
    }

    pub(crate) fn on_update(&mut self, context: &mut ShardContext, update: HealthUpdate) {
        match update.0 {
            Update::FromShard(shard, status) => drop(self.shards.insert(shard, status)),
            Update::ToShards(health) => {
                self.cluster_health = health;
                self.apply_received(context);
            }
        }
    }

    /// Adds a stall that shard 0 has failed to confirm, because its own thread waits for the disk.
    fn apply_received(&self, context: &mut ShardContext) {
        context.health = self.cluster_health.clone();
        if self.disk.last_sample.is_stalled
            && self.disk.is_long_stalled()
            && self.cluster_health.of(context.node).impairment != Some(Impairment::DiskStalled)
        {
            Arc::make_mut(&mut context.health).nodes.entry(context.node).or_default().impairment =
                Some(Impairment::DiskStalled);
        }
    }

    /// Records any message from a node, because its status may be queued behind records.
    pub(crate) fn on_message(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.silent_ms = 0;
        }
    }

    pub(crate) fn status_received(&mut self, context: &mut ShardContext, node: NodeId, body: &[u8]) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.status = NodeStatus::decode(body);
            self.publish(context);
        }
    }

    /// Forgets what is known of a node whose connection has come up or gone down.
    pub(crate) fn connection_changed(&mut self, context: &mut ShardContext, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            *peer = Peer::default();
            self.publish(context);
        }
    }

    fn check_peers(&mut self, context: &ShardContext) {
        let (brokers, silent_ms) = (&context.snapshot.brokers, context.limits.timing.scaled(SILENT_MS));
        self.peers.retain(|node, _| brokers.contains_key(node));
        for node in brokers.keys().filter(|node| **node != context.node) {
            let peer = self.peers.entry(*node).or_default();
            let is_silent = update_duration(
                &mut peer.silent_ms,
                !context.has_protocol_version_below(*node, SELF_REPAIR_FROM),
            ) >= silent_ms;
            peer.status.take_if(|_| is_silent);
            let is_connected = self.shards.values().all(|shard| shard.nodes_up.contains(node));
            update_duration(&mut peer.connected_ms, is_connected && !is_silent);
        }
        let stable = self.peers.iter().filter(|(_, peer)| peer.connected_ms >= STABLE_CONNECTION_MS);
        // A fenced node serves no client, so it is no fault to be cut off from it.
        let serving = stable.map(|(node, _)| *node).filter(|node| !context.snapshot.fenced.contains(node));
        self.local_status.connected = serving.collect();
    }

    /// Returns whether the other nodes whose status satisfies `predicate` are a majority of the cluster, or of its voters.
    fn is_majority(&self, context: &ShardContext, predicate: impl Fn(&NodeStatus) -> bool) -> bool {
        let agrees =
            |node| self.peers.get(&node).and_then(|peer| peer.status.as_ref()).is_some_and(&predicate);
        2 * self.peers.keys().filter(|node| agrees(**node)).count() > self.peers.len() + 1
            || context.snapshot.is_majority_of_voters(agrees)
    }

    fn find_impairment(&mut self, context: &ShardContext) -> Option<Impairment> {
        let timing = context.limits.timing;
        self.shards.values_mut().for_each(|shard| shard.age_ms += CHECK_MS);
        let latency_ms = self.shards.values_mut().filter_map(|shard| shard.disk.latency_ms.take()).max();
        let backlog_ms = self.shards.values().map(|shard| shard.disk.backlog_ms).max().unwrap_or(0);
        // A short queue is no fault. The other nodes still learn of it, so that they do not add their partitions.
        let latency_ms = latency_ms.max((backlog_ms >= timing.election_timeout_ms).then_some(backlog_ms));
        if let Some(latency_ms) = latency_ms {
            let is_slow = latency_ms >= SLOW_WRITE_MS
                && self.is_majority(context, |peer| peer.latency_ms <= latency_ms / SLOW_FACTOR);
            // One fast write does not end the condition.
            self.disk_slow_ms = if is_slow {
                (self.disk_slow_ms + CHECK_MS).min(2 * SLOW_DURATION_MIN_MS)
            } else {
                self.disk_slow_ms.saturating_sub(CHECK_MS)
            };
            self.local_status.latency_ms = latency_ms.max(backlog_ms);
        }
        // A stall says nothing about the disk's speed after it.
        if update_duration(&mut self.wal_idle_ms, latency_ms.is_none()) >= WAL_IDLE_RESET_MS
            || self.shards.values().any(|shard| shard.disk.is_stalled)
        {
            self.disk_slow_ms = 0;
        }
        let is_partial = (context.nodes_reached_by_peers.iter())
            .any(|node| self.peers.get(node).is_some_and(|peer| peer.connected_ms == 0));
        // A shard's thread itself waits for the disk when a page of its write cache faults.
        let is_stalled =
            |shard: &ShardStatus| shard.disk.is_stalled || shard.age_ms > timing.scaled(SILENT_MS);
        let is_full = self.shards.values().any(|shard| shard.disk.is_full);
        let found = [
            (Impairment::DiskStalled, self.shards.values().any(is_stalled)),
            (Impairment::DiskFull, update_duration(&mut self.disk_full_ms, is_full) >= FAULT_DURATION_MIN_MS),
            (Impairment::DiskSlow, self.disk_slow_ms >= SLOW_DURATION_MIN_MS),
            (
                Impairment::PartialNetwork,
                update_duration(&mut self.partial_network_ms, is_partial)
                    >= timing.scaled(FAULT_DURATION_MIN_MS),
            ),
        ];
        found.into_iter().find_map(|(impairment, is_present)| is_present.then_some(impairment))
    }

    fn update_local_health(&mut self, context: &ShardContext) {
        let (now_ms, before) = (context.now.mono_ms, self.local_status.health);
        let impairment = self.find_impairment(context);
        if let Some(impairment) = impairment {
            if before.impairment.is_none() && !before.is_recovering {
                let is_relapse = now_ms < self.impaired_at_ms + 4 * self.recovery_ms;
                self.recovery_ms =
                    if is_relapse { (2 * self.recovery_ms).min(RECOVERY_MS_MAX) } else { RECOVERY_MS };
            }
            if before.impairment != Some(impairment) {
                tracing::warn!(
                    "{}; leadership moves to healthier replicas where there are any",
                    impairment.describe()
                );
            }
            self.impaired_at_ms = now_ms;
        }
        let is_recovering = now_ms < self.impaired_at_ms + self.recovery_ms;
        if before.is_recovering && !is_recovering {
            tracing::info!("this node has recovered, and may lead its partitions again");
        }
        let is_isolated = impairment.is_some() && self.peers.values().all(|peer| peer.connected_ms == 0);
        self.local_status.health = NodeHealth {
            impairment,
            has_overdue_io: self.shards.values().any(|shard| shard.disk.pending_ms > 0),
            is_recovering,
            is_self_fenced: (is_isolated || impairment == Some(Impairment::DiskStalled))
                && self.is_majority(context, |peer| !peer.health.has_overdue_io),
            is_starting: before.is_starting,
            lacks_store: match context.limits.tiering {
                Some(_) => {
                    context.remote.ownership.is_unreachable
                        || context.remote.budgets.lacks_identity.load(Ordering::Relaxed)
                }
                None => {
                    context.snapshot.tiering_level > 0
                        && context.snapshot.topic_needing_object_store().is_some()
                }
            },
        };
    }

    /// Sends the result to the other shards, if it has changed.
    fn publish(&self, context: &mut ShardContext) {
        let silent_ms = context.limits.timing.scaled(SILENT_MS);
        let peer_health =
            self.peers.iter().filter_map(|(node, peer)| Some((*node, peer.status.as_ref()?.health)));
        let silent = self
            .peers
            .iter()
            .filter(|(node, peer)| peer.silent_ms >= silent_ms && context.nodes_up.contains(node));
        let health = ClusterHealth {
            nodes: peer_health
                .chain([(context.node, self.local_status.health)])
                .filter(|(_, health)| *health != NodeHealth::default())
                .collect(),
            silent_nodes: silent.map(|(node, _)| *node).collect(),
        };
        if *context.health == health {
            return;
        }
        for node in health.silent_nodes.difference(&context.health.silent_nodes) {
            tracing::warn!(
                node = node.0,
                "a node accepts connections from this node but sends nothing; check that it can connect to this node's raft port"
            );
        }
        context.health = Arc::new(health);
        for shard in (1..context.shard_count).map(ShardId) {
            context
                .outputs
                .messages
                .push((shard, Event::Fitness(HealthUpdate(Update::ToShards(context.health.clone())))));
        }
    }
}
