//! Collects the health conditions of a node (core/docs/health.md): those of its shards, and those of the parts that
//! run outside the shards. Does no I/O; used by the admin endpoint and by the report for consoles and commands.

use chronik_core_health::{Conditions, Kind};
use chronik_core_mirror::status::NodeStatus;
use chronik_core_registry::Registry;

use crate::metadata::mirror::Phase;
use crate::metadata::snapshot::Snapshot;
use crate::runtime::peer_connections_max;
use crate::shard::TieringStats;
use crate::shard::report::Totals;

/// What a node knows about itself.
pub(crate) struct NodeState<'a> {
    pub(crate) snapshot: &'a Snapshot,
    /// The totals of the shards that have responded.
    pub(crate) shards: Vec<&'a Totals>,
    pub(crate) mirrors: NodeStatus,
    pub(crate) registry: &'a Registry,
    pub(crate) balancer: &'a chronik_core_balancer::Service,
    pub(crate) store_url: Option<&'a str>,
    /// Whether the store's address, its errors and the partitions that wait for it may be named.
    pub(crate) shows_store_details: bool,
    pub(crate) has_stale_acls: bool,
    /// Whether the path of one of the node's directories no longer leads to the directory that it uses.
    pub(crate) is_directory_hidden: bool,
    pub(crate) is_wal_disk_full: bool,
}

impl NodeState<'_> {
    pub(crate) fn conditions(&self) -> Conditions {
        let (mut found, node) = (Conditions::default(), self.snapshot.node.0);
        self.shards.iter().for_each(|shard| found.merge(&shard.conditions));
        if self.shards.len() < self.snapshot.shard_count.into() {
            found.add(Kind::ShardUnresponsive, node, &format!("a shard of node {node} does not respond"));
        }
        if self.has_stale_acls {
            found.add(Kind::AclsStale, node, STALE_ACLS);
        }
        if self.is_directory_hidden {
            let cause = format!(
                "node {node} would not find its data after a restart, because a mount or a move has hidden its directory"
            );
            found.add(Kind::DirectoryHidden, node, &cause);
        }
        if self.is_wal_disk_full {
            let cause = format!("the WAL disk of node {node} is full, so the node may be unable to restart");
            found.add(Kind::WalDiskFull, node, &cause);
        }
        self.add_peer_connection_warning(&mut found);
        let (topics, sources) = (&self.mirrors.topics, &self.mirrors.sources);
        let failed = topics.values().filter(|topic| topic.mirror.phase == Phase::Failed).count();
        if failed > 0 {
            found.add(
                Kind::MirrorFailed,
                node,
                &format!("failed mirror topics: {failed}; see `mirror status`"),
            );
        }
        let is_stalled = topics.values().filter(|topic| topic.mirror.phase.is_copying()).any(|topic| {
            sources.get(&topic.mirror.source).is_none_or(|source| !source.errors.is_empty())
                || topic.partitions.iter().any(|partition| partition.error.is_some())
        });
        if is_stalled {
            found.add(
                Kind::MirrorStalled,
                node,
                "this node cannot copy from a source of mirror topics; see `mirror status`",
            );
        }
        self.registry.add_conditions(node, &mut found);
        self.balancer.add_conditions(node, &mut found);
        let stats: Vec<_> = self.shards.iter().filter_map(|shard| shard.tiering.as_ref()).collect();
        let store_warnings = match self.store_url {
            Some(url) => TieringStats::warnings(url, &stats, self.shows_store_details),
            None => Vec::from_iter(
                self.snapshot
                    .topic_needing_object_store()
                    .map(|_| "a topic is tiered, but this node has no store.url".to_owned()),
            ),
        };
        store_warnings.iter().for_each(|warning| found.add(Kind::StoreProblem, node, warning));
        found
    }

    /// Warns before the connections of the other nodes reach their limit, while there is room for one more node.
    fn add_peer_connection_warning(&self, found: &mut Conditions) {
        let Snapshot { node, brokers, shard_counts, shard_count, .. } = self.snapshot;
        let others = brokers.keys().filter(|other| *other != node);
        let used: usize =
            others.map(|other| usize::from(*shard_counts.get(other).unwrap_or(shard_count))).sum();
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        let allowed =
            peer_connections_max(limit.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX));
        if used > 0 && used + usize::from(*shard_count).max(allowed / 8) > allowed {
            let cause = format!(
                "the other nodes need {used} connections to node {node}, whose open file limit allows {allowed}"
            );
            found.add(Kind::PeerConnectionsLow, node.0, &cause);
        }
    }
}

pub(crate) const STALE_ACLS: &str = "only super users are served until a majority confirms that this node's ACLs and credentials are up to date";
