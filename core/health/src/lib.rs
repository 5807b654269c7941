//! The health conditions of a node (core/docs/health.md). Shards and the node detect them. `/health`, the metrics,
//! the console and `cluster health` present them. Pure.
//!
//! Invariant: only [`Condition::partitions`] has names of topics, so the rest may be shown without authentication.

#[doc(hidden)]
pub mod recovery;
pub mod scrub;

// Only for the features that it enables in other dependencies.
use chronik_features as _;

use std::fmt;

use serde::{Deserialize, Serialize};

/// Maximum number of partitions that a condition names. Its count includes all of them.
const LISTED_PARTITIONS_MAX: usize = 10;

/// How much a condition affects clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Severity {
    /// The cluster counts as healthy, but needs attention.
    Warning,
    /// Clients are served, but with less redundancy or speed.
    Degraded,
    /// Some requests fail or wait.
    Critical,
}

impl Severity {
    /// Returns the word for metrics and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Degraded => "degraded",
            Self::Critical => "critical",
        }
    }
}

macro_rules! kinds {
    ($($(#[$attribute:meta])* $kind:ident $name:literal $severity:ident $remedy:literal,)*) => {
        /// A kind of condition. core/docs/health.md describes each.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Kind {
            $(#[doc = concat!("`", $name, "`.")] $(#[$attribute])* $kind,)*
        }

        impl Kind {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// Returns the name for metrics and JSON.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)* }
            }

            /// Returns the severity.
            #[must_use]
            pub fn severity(self) -> Severity {
                match self { $(Self::$kind => Severity::$severity,)* }
            }

            fn remedy(self) -> &'static str {
                match self { $(Self::$kind => $remedy,)* }
            }
        }
    };
}

kinds! {
    NoController "no_controller" Critical "start or reconnect a majority of the voters of the metadata quorum; `cluster health` names the missing nodes",
    ShardUnresponsive "shard_unresponsive" Critical "check the node's CPU and disk, and restart it if this lasts",
    DiskStalled "disk_stalled" Critical "check the disk and the kernel log",
    DiskFull "disk_full" Critical "delete records or topics, lower their retention, or add space",
    PartitionsOffline "partitions_offline" Critical "start or reconnect the nodes that have the replicas; if they are permanently lost, run `cluster recover-partitions`",
    #[doc(hidden)]
    DirectoryWaiting "directory_waiting" Critical "mount the node's disk and restart the node, or start the other replicas; if the disk is permanently lost, run `cluster recover-partitions`",
    #[doc(hidden)]
    OtherCluster "other_cluster" Critical "if this cluster's nodes have started without their disks, stop them, mount the disks and start them; otherwise correct the peer list of the nodes that the server log names",
    #[doc(hidden)]
    DirectoryReplaced "directory_replaced" Critical "restart that node on its registered directory, which a late mount may have hidden; do not run `cluster recover` while that directory exists",
    UnderMinIsr "under_min_isr" Critical "start or reconnect the nodes whose replicas are not in sync",
    ReplicaCorrupt "replica_corrupt" Critical "start the other replicas, or see the server log for how to repair this one",
    SegmentUnrepairable "segment_unrepairable" Critical "start the other replicas and check the free space; without an intact replica, restore the file that the server log names",
    CoordinatorLoading "coordinator_loading" Critical "see the server log for errors of the coordinator's partition",
    AclsStale "acls_stale" Critical "start or reconnect a majority of the voters of the metadata quorum",
    MirrorFailed "mirror_failed" Critical "correct the error that `mirror status` shows",
    RegistryUnavailable "registry_unavailable" Critical "check bind.registry, and the replicas and configs of _schemas",
    NodeUnreachable "node_unreachable" Degraded "start the node, or allow connections between the raft ports in both directions",
    PartialNetwork "partial_network" Degraded "allow connections between the raft ports of all nodes in both directions",
    DiskSlow "disk_slow" Degraded "check the node's disk, and its limits on I/O and CPU",
    UnderReplicated "under_replicated" Degraded "start the missing nodes, or wait until their replicas have caught up",
    #[doc(hidden)]
    ReplicasDiffer "replicas_differ" Degraded "start the nodes that have the replicas, and wait for the refill; if one is permanently lost, run `cluster recover-partitions --dead-nodes`",
    #[doc(hidden)]
    DirectoryHidden "directory_hidden" Degraded "restart no other node; stop this one and put the hidden directory at its path, or replace the node",
    #[doc(hidden)]
    StoreMissing "store_missing" Degraded "mount the store's directory, or give the node the store.url of the others; then run `store check`",
    SegmentCorrupt "segment_corrupt" Degraded "wait for the repair, and check the disk",
    #[doc(hidden)]
    WalDiskFull "wal_disk_full" Degraded "remove other files from the disk of wal_dir, or enlarge it",
    MirrorStalled "mirror_stalled" Degraded "check the source cluster and the connection to it",
    StoreProblem "store_problem" Warning "run `store check`",
    BalancerProblem "balancer_problem" Warning "run `cluster balancer`",
    RegistryProblem "registry_problem" Warning "see the page on the schema registry in the manual",
    CertificateExpiring "certificate_expiring" Warning "renew the certificate",
    #[doc(hidden)]
    QuorumAtRisk "quorum_at_risk" Warning "start or replace the nodes that are down, or add nodes",
    #[doc(hidden)]
    MoveStalled "move_stalled" Warning "run `cluster status`, which lists the moves",
    #[doc(hidden)]
    CatchUpThrottled "catch_up_throttled" Warning "raise the throttle's rate, or remove leader.replication.throttled.replicas and follower.replication.throttled.replicas from the topic",
    #[doc(hidden)]
    PeerConnectionsLow "peer_connections_low" Warning "raise the open file limit of this node, and restart it",
    Reassigning "reassigning" Warning "wait until the reassignment is complete",
    #[doc(hidden)]
    AddedReplicaBehind "added_replica_behind" Degraded "stop no other node until they have caught up",
}

/// One fault of a node, or one that the node observes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Condition {
    /// The name of the kind. A newer node may report kinds that this version does not know.
    pub name: String,
    /// The severity of the kind.
    pub severity: Severity,
    /// The affected node.
    pub node: i32,
    /// What is wrong. If partitions are affected, this continues a sentence that begins with their number.
    pub cause: String,
    /// What the operator can do.
    pub remedy: String,
    /// Number of affected partitions, including internal ones.
    pub count: usize,
    /// Number of affected partitions of internal topics.
    pub internal_count: usize,
    /// Some of the affected partitions, as `topic-index`.
    pub partitions: Vec<String>,
}

impl Condition {
    /// Returns whether the condition is of this kind.
    #[must_use]
    pub fn is(&self, kind: Kind) -> bool {
        self.name == kind.name()
    }

    /// Returns the cause as a sentence, without names of topics.
    #[must_use]
    pub fn summary(&self) -> String {
        if self.count == 0 { self.cause.clone() } else { format!("{} {}", self.count, self.cause) }
    }

    /// Names the partitions of users' topics first.
    fn add_partition_names(&mut self, names: impl IntoIterator<Item = String>) {
        self.partitions.extend(names);
        self.partitions.sort_by_key(|name| is_internal(topic_of(name)));
        self.partitions.truncate(LISTED_PARTITIONS_MAX);
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary())?;
        if self.internal_count > 0 {
            write!(f, " ({} in internal topics)", self.internal_count)?;
        }
        if !self.partitions.is_empty() {
            write!(f, ": {}", self.partitions.join(", "))?;
            if self.count > self.partitions.len() {
                write!(f, " and {} more", self.count - self.partitions.len())?;
            }
        }
        write!(f, "; {}", self.remedy)
    }
}

fn is_internal(topic: &str) -> bool {
    ["__consumer_offsets", "__transaction_state", "__share_group_state", "__cluster_metadata"]
        .contains(&topic)
}

fn topic_of(partition: &str) -> &str {
    partition.rsplit_once('-').map_or(partition, |(topic, _)| topic)
}

/// The conditions that one shard or node reports, the most severe first. Equal causes are combined.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions(Vec<Condition>);

impl Conditions {
    /// Adds a condition of a node.
    pub fn add(&mut self, kind: Kind, node: i32, cause: &str) {
        self.entry(kind.name(), kind.severity(), node, cause, kind.remedy());
    }

    /// Like [`Self::add`], for a cause that has its own remedy. Internal.
    #[doc(hidden)]
    pub fn add_with_remedy(&mut self, kind: Kind, node: i32, (cause, remedy): (&str, &str)) {
        self.entry(kind.name(), kind.severity(), node, cause, remedy);
    }

    /// Adds a partition to a condition.
    pub fn add_partition(&mut self, kind: Kind, node: i32, cause: &str, (topic, index): (&str, i32)) {
        self.add_partition_with_remedy(kind, node, (cause, kind.remedy()), (topic, index));
    }

    /// Like [`Self::add_partition`], for a cause that has its own remedy. Internal.
    #[doc(hidden)]
    pub fn add_partition_with_remedy(
        &mut self,
        kind: Kind,
        node: i32,
        (cause, remedy): (&str, &str),
        (topic, index): (&str, i32),
    ) {
        let condition = self.entry(kind.name(), kind.severity(), node, cause, remedy);
        condition.count += 1;
        condition.internal_count += usize::from(is_internal(topic));
        if condition.count - condition.internal_count <= LISTED_PARTITIONS_MAX {
            condition.add_partition_names([format!("{topic}-{index}")]);
        }
    }

    /// Adds the conditions of another shard.
    pub fn merge(&mut self, other: &Self) {
        for one in other.iter() {
            let condition = self.entry(&one.name, one.severity, one.node, &one.cause, &one.remedy);
            condition.count += one.count;
            condition.internal_count += one.internal_count;
            condition.add_partition_names(one.partitions.iter().cloned());
        }
    }

    fn entry(
        &mut self,
        name: &str,
        severity: Severity,
        node: i32,
        cause: &str,
        remedy: &str,
    ) -> &mut Condition {
        let existing = self.iter().position(|one| one.node == node && one.name == name && one.cause == cause);
        let position = existing.unwrap_or_else(|| {
            let (name, cause, remedy) = (name.to_owned(), cause.to_owned(), remedy.to_owned());
            let position = self.0.partition_point(|one| one.severity >= severity);
            self.0.insert(
                position,
                Condition {
                    name,
                    severity,
                    node,
                    cause,
                    remedy,
                    count: 0,
                    internal_count: 0,
                    partitions: Vec::new(),
                },
            );
            position
        });
        &mut self.0[position]
    }

    /// Removes the names of the topics that the reader may not see.
    pub fn retain_topics(&mut self, is_visible: impl Fn(&str) -> bool) {
        for condition in &mut self.0 {
            condition.partitions.retain(|name| is_visible(topic_of(name)));
        }
    }

    /// Returns the conditions.
    pub fn iter(&self) -> impl Iterator<Item = &Condition> {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_add_up_and_internal_partitions_are_named_last() {
        let (mut node, mut shard) = (Conditions::default(), Conditions::default());
        (0..50).for_each(|index| {
            node.add_partition(Kind::UnderReplicated, 1, "lag", ("__consumer_offsets", index))
        });
        shard.add_partition(Kind::UnderReplicated, 1, "lag", ("a-b", 3));
        [&mut node, &mut shard].into_iter().for_each(|one| one.add(Kind::DiskFull, 1, "full"));
        node.merge(&shard);
        node.retain_topics(|topic| topic == "a-b");
        let lines: Vec<String> = node.iter().map(ToString::to_string).collect();
        assert!(lines.len() == 2 && lines[0].starts_with("full; delete"), "{lines:?}");
        assert!(lines[1].starts_with("51 lag (50 in internal topics): a-b-3 and 50 more; "), "{lines:?}");
    }

    #[test]
    fn the_manual_lists_every_kind_with_its_severity() {
        for kind in Kind::ALL {
            let row = format!("| `{}` | {} |", kind.name(), kind.severity().name());
            assert!(include_str!("../../docs/health.md").contains(&row), "{row}");
        }
    }
}
