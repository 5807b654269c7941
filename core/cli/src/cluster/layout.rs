//! The disk and the shards of each node, and the partitions on them, from DescribeLogDirs with chronik's tagged fields.
//!
//! A node that is down, runs an older version or denies the request is left out.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes};
use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::client::Client;
use chronik_net_codec::{ApiKey, tags};
use chronik_wal_format::layout::shard_of;
use chronik_wal_format::types::RaftGroupId;
use kafka_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};

use super::status::query_in_parallel;
use super::view::{Node, Partition, View};

/// The distribution of partitions over the shards of each node.
#[derive(Clone, Debug, Default)]
pub(super) struct ShardLayout {
    pub(super) shard_counts: BTreeMap<i32, u16>,
    /// Raft groups by topic and partition.
    pub(super) groups: BTreeMap<String, BTreeMap<i32, u64>>,
    /// Size of the replicas by node and shard.
    bytes: BTreeMap<(i32, u16), u64>,
    /// Size of each replica by Raft group and node.
    pub(super) sizes: BTreeMap<(u64, i32), u64>,
    pub(super) disks: BTreeMap<i32, Disk>,
    /// The nodes that report a full disk. A plan's view has them as down.
    pub(super) full_nodes: BTreeSet<i32>,
}

/// A command may use the free space divided by this, however full a disk is. Other files may fill most of a large one.
const ALLOWANCE_DIVISOR: u64 = 10;

/// The disk of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Disk {
    /// Its size, without the reserve if the node reports that.
    pub(super) capacity_bytes: u64,
    pub(super) used_bytes: u64,
    /// The use up to which a command may fill it in any case.
    pub(super) allowance_bytes: u64,
}

impl Disk {
    pub(super) fn new(capacity_bytes: u64, used_bytes: u64) -> Self {
        let allowance_bytes = used_bytes + capacity_bytes.saturating_sub(used_bytes) / ALLOWANCE_DIVISOR;
        Self { capacity_bytes, used_bytes, allowance_bytes }
    }

    fn of(directory: &DescribeLogDirsResult) -> Option<Self> {
        if let Some(mut field) = directory.unknown_tagged_fields.get(&tags::DISK_USE).cloned() {
            return Some(Self::new(field.try_get_u64().ok()?, field.try_get_u64().ok()?));
        }
        let total_bytes = u64::try_from(directory.total_bytes).ok().filter(|bytes| *bytes > 0)?;
        Some(Self::new(total_bytes, total_bytes.saturating_sub(directory.usable_bytes.try_into().ok()?)))
    }
}

/// The partitions of one shard.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ShardUsage {
    pub(super) leaders: usize,
    pub(super) replicas: usize,
    pub(super) bytes: u64,
}

impl ShardLayout {
    /// Queries every node that is up.
    pub(super) fn read(view: &View, access: &ConnectionSettings) -> Self {
        let request = DescribeLogDirsRequest::default()
            .with_topics(None)
            .with_unknown_tagged_field(tags::SHARDS, Bytes::new());
        let mut layout = Self::default();
        let query = |node: &Node| {
            Client::send_to_node(&node.address, access, ApiKey::DescribeLogDirs, &request).ok().flatten()
        };
        for (id, response) in query_in_parallel(view, None, query) {
            response.into_iter().for_each(|response| layout.add(id, &response));
        }
        layout
    }

    fn add(&mut self, node: i32, response: &DescribeLogDirsResponse) {
        for directory in &response.results {
            let Some(count) = tagged_field(&directory.unknown_tagged_fields).map(u16::from_be_bytes) else {
                continue;
            };
            self.shard_counts.insert(node, count);
            self.disks.extend(Disk::of(directory).map(|disk| (node, disk)));
            for topic in &directory.topics {
                let groups = self.groups.entry(topic.name.to_string()).or_default();
                for row in &topic.partitions {
                    let Some(group) = tagged_field(&row.unknown_tagged_fields).map(u64::from_be_bytes) else {
                        continue;
                    };
                    groups.insert(row.partition_index, group);
                    let bytes = self.bytes.entry((node, shard_of(RaftGroupId(group), count).0)).or_default();
                    let size = u64::try_from(row.partition_size).unwrap_or(0);
                    *bytes = bytes.saturating_add(size);
                    self.sizes.insert((group, node), size);
                }
            }
        }
    }

    /// The number of shards of a node; 0 if it is unknown.
    pub(super) fn shard_count(&self, node: i32) -> u16 {
        self.shard_counts.get(&node).copied().unwrap_or(0)
    }

    pub(super) fn group(&self, partition: &Partition) -> Option<u64> {
        self.groups.get(&partition.topic)?.get(&partition.index).copied()
    }

    /// Returns the nodes that are up and have not responded, unless none has.
    pub(super) fn silent_nodes(&self, view: &View) -> impl Iterator<Item = i32> {
        view.live_nodes()
            .into_iter()
            .filter(|id| !self.shard_counts.is_empty() && !self.shard_counts.contains_key(id))
    }

    /// The size of a node's replica; 0 if it is unknown.
    pub(super) fn size(&self, partition: &Partition, node: i32) -> u64 {
        self.group(partition).and_then(|group| self.sizes.get(&(group, node)).copied()).unwrap_or(0)
    }

    /// Returns the shard that hosts, or would host, a Raft group on a node.
    pub(super) fn shard(&self, node: i32, group: u64) -> Option<u16> {
        self.shard_counts.get(&node).map(|count| shard_of(RaftGroupId(group), *count).0)
    }

    /// Returns the usage of each shard of a node.
    pub(super) fn shards_of(&self, view: &View, node: i32) -> Vec<ShardUsage> {
        let bytes = |shard| self.bytes.get(&(node, shard)).copied().unwrap_or(0);
        let mut shards: Vec<_> = (0..self.shard_count(node))
            .map(|shard| ShardUsage { bytes: bytes(shard), ..ShardUsage::default() })
            .collect();
        for partition in view.partitions.iter().filter(|partition| partition.replicas.contains(&node)) {
            let shard = self.group(partition).and_then(|group| self.shard(node, group));
            if let Some(shard) = shard.and_then(|shard| shards.get_mut(usize::from(shard))) {
                shard.replicas += 1;
                shard.leaders += usize::from(partition.leader == Some(node));
            }
        }
        shards
    }
}

fn tagged_field<const N: usize>(fields: &BTreeMap<i32, Bytes>) -> Option<[u8; N]> {
    fields.get(&tags::SHARDS)?[..].try_into().ok()
}
