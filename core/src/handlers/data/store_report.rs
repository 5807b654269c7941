//! chronik's tagged fields about tiered storage in a DescribeLogDirs response ([`tags::STORE`]).
//!
//! Runs on the connection's shard; each shard reports the partitions that it leads.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_core_cli::store_view::{NodeStore, TopicStore};
use chronik_net::codec::messages::describe_log_dirs_response::DescribeLogDirsResult;
use chronik_net::codec::tags;
use chronik_wal::tiered::{ObjectList, layout};

use crate::config::topic::is_compacting;
use crate::handlers::context::HandlerContext;
use crate::metadata::command::TIERING_IDENTIFIED;
use crate::metadata::snapshot::Snapshot;
use crate::shard::message::{Reply, Request};
use crate::shard::{PartitionObjects, TieringStats};

/// Adds the fields to a log directory, its topics and its partitions, if the node has a store.
pub(super) async fn add_store_fields(
    context: &HandlerContext,
    snapshot: &Snapshot,
    directory: &mut DescribeLogDirsResult,
) {
    let Some(settings) = &context.store else { return };
    let pending: Vec<_> =
        context.router.shards().map(|shard| context.router.request(shard, Request::Objects).1).collect();
    let (mut objects_by_group, mut stats) = (BTreeMap::new(), Vec::new());
    for response in pending {
        if let Some(Reply::Objects(partitions, shard_stats)) = response.await {
            objects_by_group.extend(partitions.into_iter().map(|partition| (partition.group, partition)));
            stats.extend(shard_stats);
        }
    }
    let url = settings.url.to_string();
    let store = NodeStore {
        warnings: TieringStats::warnings(&url, &stats.iter().map(Box::as_ref).collect::<Vec<_>>(), true),
        url,
        endpoint: settings.endpoint.clone(),
        region: settings.region.clone(),
        cluster_id: snapshot.cluster_id.as_deref().unwrap_or_default().to_owned(),
        is_identified: snapshot.tiering_level >= TIERING_IDENTIFIED,
        compacts_by_default: snapshot
            .layers
            .effective("log.cleanup.policy")
            .is_some_and(|policy| is_compacting(&policy)),
        deleted: snapshot.store.deleted.iter().map(|(id, _)| layout::topic(*id.as_bytes())).collect(),
    };
    directory.unknown_tagged_fields.extend(serde_json::to_vec(&store).map(|json| (tags::STORE, json.into())));
    for topic in &mut directory.topics {
        let Some(view) = snapshot.topic(&topic.name) else { continue };
        let origins =
            snapshot.store.restored.get(&view.id).into_iter().flat_map(|restored| &restored.origins);
        let topic_store =
            TopicStore { id: *view.id.as_bytes(), origins: origins.flat_map(serde_json::to_value).collect() };
        topic
            .unknown_tagged_fields
            .extend(serde_json::to_vec(&topic_store).map(|json| (tags::STORE, json.into())));
        for row in &mut topic.partitions {
            let objects = view
                .partition(row.partition_index)
                .and_then(|partition| objects_by_group.get(&partition.group));
            row.unknown_tagged_fields.extend(objects.map(|objects| (tags::STORE, encode(objects))));
        }
    }
}

fn encode(objects: &PartitionObjects) -> Bytes {
    let list = objects.list.as_ref().map(ObjectList::to_bytes).unwrap_or_default();
    [&objects.bytes.to_be_bytes()[..], &objects.log_start.0.to_be_bytes(), &list].concat().into()
}
