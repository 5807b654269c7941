//! DescribeLogDirs and AlterReplicaLogDirs. The first reports this node's disk space and the size of each of
//! its partitions. The second moves a replica to a log directory of this node.
//!
//! Runs on the connection's shard; each shard reports the sizes of its own partitions. A node has one log
//! directory, so a replica can only be moved to the directory that it is already in.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use chronik_net::codec::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use chronik_net::codec::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use chronik_net::codec::messages::{
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
    TopicName,
};
use chronik_net::codec::{ErrorCode, Response, StrBytes, tags};

use crate::handlers::context::HandlerContext;
use crate::metadata::snapshot::Snapshot;
use crate::runtime::file_system::FileSystemSpace;
use crate::security::access::Access;
use crate::shard::message::{Reply, Request as ShardRequest};

/// First version that reports total and usable disk space.
const DISK_SPACE_MIN_VERSION: i16 = 4;

/// Handles a DescribeLogDirs request.
pub async fn describe(
    context: Rc<HandlerContext>,
    access: &Access,
    version: i16,
    request: DescribeLogDirsRequest,
) -> Response {
    // `None` selects every partition.
    let selected: Option<BTreeMap<&str, BTreeSet<i32>>> = request.topics.as_ref().map(|topics| {
        let mut selected = BTreeMap::<_, BTreeSet<_>>::new();
        topics
            .iter()
            .for_each(|topic| selected.entry(topic.topic.as_str()).or_default().extend(&topic.partitions));
        selected
    });
    let wants_sizes = selected.as_ref().is_none_or(|selected| !selected.is_empty());
    let pending: Vec<_> = context
        .router
        .shards()
        .filter(|_| wants_sizes)
        .map(|shard| context.router.request(shard, ShardRequest::Sizes).1)
        .collect();
    let mut sizes = BTreeMap::new();
    for reply in pending {
        if let Some(Reply::Sizes(parts)) = reply.await {
            sizes.extend(parts.into_iter().map(|size| (size.group, size.bytes)));
        }
    }
    let snapshot = context.router.snapshot();
    let wants_shards = request.unknown_tagged_fields.contains_key(&tags::SHARDS);
    let shard_tagged_fields = |value: &[u8]| {
        BTreeMap::from_iter(wants_shards.then(|| (tags::SHARDS, bytes::Bytes::copy_from_slice(value))))
    };
    let mut topics = Vec::new();
    let views: Vec<_> = match &selected {
        Some(selected) => selected.keys().filter_map(|name| snapshot.topic(name)).collect(),
        None => snapshot.topics.values().collect(),
    };
    for view in views {
        let is_selected =
            |index: i32| selected.as_ref().is_none_or(|selected| selected[&*view.name].contains(&index));
        let partition = |(number, partition): (usize, &crate::metadata::snapshot::PartitionView)| {
            let index = number as i32;
            let bytes = sizes.get(&partition.group).filter(|_| is_selected(index))?;
            Some(
                DescribeLogDirsPartition::default()
                    .with_unknown_tagged_fields(shard_tagged_fields(&partition.group.0.to_be_bytes()))
                    .with_partition_index(index)
                    .with_partition_size(i64::try_from(*bytes).unwrap_or(i64::MAX)),
            )
        };
        let partitions: Vec<_> = view.partitions.iter().enumerate().filter_map(partition).collect();
        if !partitions.is_empty() {
            let name = TopicName(StrBytes::from_string(view.name.to_string()));
            topics.push(DescribeLogDirsTopic::default().with_name(name).with_partitions(partitions));
        }
    }
    let (total, usable) =
        if version >= DISK_SPACE_MIN_VERSION { total_and_usable_bytes(&context) } else { (-1, -1) };
    let mut result = DescribeLogDirsResult::default()
        .with_log_dir(StrBytes::from_string(directory(&context)))
        .with_unknown_tagged_fields(shard_tagged_fields(&snapshot.shard_count.to_be_bytes()))
        .with_topics(topics)
        .with_total_bytes(total)
        .with_usable_bytes(usable);
    if wants_shards {
        result.unknown_tagged_fields.extend(disk_use(&context).map(|field| (tags::DISK_USE, field)));
    }
    if request.unknown_tagged_fields.contains_key(&tags::STORE) {
        super::store_report::add_store_fields(&context, &snapshot, &mut result).await;
    }
    let mut response = DescribeLogDirsResponse::default().with_results(vec![result]);
    if request.unknown_tagged_fields.contains_key(&tags::MIRROR) {
        let json = serde_json::to_vec(&context.mirrors.status(&snapshot));
        response.unknown_tagged_fields.extend(json.map(|json| (tags::MIRROR, json.into())));
    }
    if request.unknown_tagged_fields.contains_key(&tags::ACTIVITY) {
        super::activity_report::add(&context, access, &mut response).await;
    }
    if let Some(field) = request.unknown_tagged_fields.get(&tags::SCRUB) {
        super::scrub::add_scrub_result(&context, access, field, &mut response).await;
    }
    if let Some(field) = request.unknown_tagged_fields.get(&tags::BALANCER) {
        super::balancer::add_status(&context, access, field, &mut response);
    }
    Response::DescribeLogDirs(response)
}

/// Returns the field [`tags::DISK_USE`]. The capacity excludes the blocks that the file system reserves.
fn disk_use(context: &HandlerContext) -> Option<bytes::Bytes> {
    let space = FileSystemSpace::read(&context.data_dir).filter(|space| space.total_bytes > 0)?;
    let reserve_bytes = context.own_shard.upgrade()?.borrow().disk_reserve_bytes();
    let capacity_bytes = space.used_bytes.saturating_add(space.free_bytes).saturating_sub(reserve_bytes);
    Some([capacity_bytes, space.used_bytes].map(u64::to_be_bytes).concat().into())
}

/// Returns the absolute path of the node's log directory, which is the name that Kafka clients expect.
#[must_use]
pub(crate) fn directory(context: &HandlerContext) -> String {
    let path = std::path::absolute(&context.data_dir);
    path.as_ref().unwrap_or(&context.data_dir).display().to_string()
}

/// Handles an AlterReplicaLogDirs request on the node whose log directory is `directory`. If a partition is
/// listed twice, the last entry wins, as in Kafka.
#[must_use]
pub(crate) fn alter_replica_log_dirs(
    snapshot: &Snapshot,
    directory: &str,
    request: &AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let mut outcomes: BTreeMap<&TopicName, BTreeMap<i32, ErrorCode>> = BTreeMap::new();
    for requested_dir in &request.dirs {
        for topic in &requested_dir.topics {
            for partition in &topic.partitions {
                let outcome = match *requested_dir.path == *directory {
                    true => check_local_replica(snapshot, &topic.name, *partition),
                    false => ErrorCode::LogDirNotFound,
                };
                outcomes.entry(&topic.name).or_default().insert(*partition, outcome);
            }
        }
    }
    let results = outcomes.into_iter().map(|(name, partitions)| {
        let row = |(index, outcome): (i32, ErrorCode)| {
            AlterReplicaLogDirPartitionResult::default()
                .with_partition_index(index)
                .with_error_code(outcome.code())
        };
        AlterReplicaLogDirTopicResult::default()
            .with_topic_name(name.clone())
            .with_partitions(partitions.into_iter().map(row).collect())
    });
    AlterReplicaLogDirsResponse::default().with_results(results.collect())
}

/// Returns `ErrorCode::None` if this node holds a replica of the partition, and otherwise the error for the
/// client.
fn check_local_replica(snapshot: &Snapshot, topic: &str, partition: i32) -> ErrorCode {
    match snapshot.topic(topic).and_then(|view| view.partition(partition)) {
        None => ErrorCode::UnknownTopicOrPartition,
        Some(partition) if partition.replica_on(snapshot.node).is_none() => ErrorCode::ReplicaNotAvailable,
        Some(_) => ErrorCode::None,
    }
}

/// Returns the total and free bytes of the data directory's file system, or −1 if they are unavailable.
fn total_and_usable_bytes(context: &HandlerContext) -> (i64, i64) {
    let Some(space) = FileSystemSpace::read(&context.data_dir) else { return (-1, -1) };
    let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    (signed(space.total_bytes), signed(space.free_bytes))
}

#[cfg(test)]
mod tests {
    use chronik_net::codec::messages::alter_replica_log_dirs_request::{
        AlterReplicaLogDir, AlterReplicaLogDirTopic,
    };
    use chronik_wal::types::{NodeId, PeerId, RaftGroupId};

    use super::*;
    use crate::config::layers::ConfigMap;
    use crate::handlers::tests::MetadataFixture;
    use crate::metadata::command::{Command, PartitionAssignment, Replica};

    const LOG_DIR: &str = "/var/lib/chronik";

    /// Creates topic "t" with two partitions on this node, and topic "elsewhere" with one partition on node 2
    /// only.
    fn fixture_with_topics() -> MetadataFixture {
        let mut fixture = MetadataFixture::new();
        fixture.create_topic(7, "t", 2);
        let (group, peer) = fixture.state.next_ids();
        let replicas = vec![Replica { node: NodeId(2), peer: PeerId(peer.0) }];
        fixture.apply(&Command::CreateTopic {
            id: uuid::Uuid::from_u128(8),
            name: "elsewhere".to_owned(),
            configs: ConfigMap::new(),
            partitions: vec![PartitionAssignment {
                group: RaftGroupId(group.0),
                replicas,
                first_leader: None,
            }],
        });
        fixture
    }

    fn alter(moves: &[(&str, &str, &[i32])]) -> Vec<(String, i32, ErrorCode)> {
        let dirs = moves.iter().map(|(path, topic, partitions)| {
            let topic = AlterReplicaLogDirTopic::default()
                .with_name(TopicName(StrBytes::from_string((*topic).to_owned())))
                .with_partitions(partitions.to_vec());
            AlterReplicaLogDir::default()
                .with_path(StrBytes::from_string((*path).to_owned()))
                .with_topics(vec![topic])
        });
        let request = AlterReplicaLogDirsRequest::default().with_dirs(dirs.collect());
        let response = alter_replica_log_dirs(fixture_with_topics().builder.current(), LOG_DIR, &request);
        let rows = response.results.iter().flat_map(|topic| {
            topic.partitions.iter().map(|row| {
                let outcome = ErrorCode::from_code(row.error_code).unwrap();
                (topic.topic_name.to_string(), row.partition_index, outcome)
            })
        });
        rows.collect()
    }

    /// Each expected result is that of Kafka 4.3.1 with one log directory.
    #[test]
    fn replica_can_only_move_to_its_current_directory() {
        let t = |partition, outcome| ("t".to_owned(), partition, outcome);
        let unknown = ErrorCode::UnknownTopicOrPartition;
        let not_found = ErrorCode::LogDirNotFound;
        assert_eq!(alter(&[(LOG_DIR, "t", &[0, 1])]), [t(0, ErrorCode::None), t(1, ErrorCode::None)]);
        for path in ["/elsewhere", "/var/lib/chronik/", "chronik", ""] {
            assert_eq!(alter(&[(path, "t", &[0, 7])]), [t(0, not_found), t(7, not_found)]);
        }
        assert_eq!(alter(&[(LOG_DIR, "t", &[2, -1])]), [t(-1, unknown), t(2, unknown)]);
        assert_eq!(alter(&[(LOG_DIR, "nope", &[0])]), [("nope".to_owned(), 0, unknown)]);
        let absent = ErrorCode::ReplicaNotAvailable;
        assert_eq!(alter(&[(LOG_DIR, "elsewhere", &[0])]), [("elsewhere".to_owned(), 0, absent)]);
        assert_eq!(alter(&[(LOG_DIR, "t", &[0]), ("/x", "t", &[0])]), [t(0, not_found)]);
        assert_eq!(alter(&[("/x", "t", &[0]), (LOG_DIR, "t", &[0])]), [t(0, ErrorCode::None)]);
        assert_eq!(alter(&[]), []);
    }
}
