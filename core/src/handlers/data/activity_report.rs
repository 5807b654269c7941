//! chronik's tagged field about a node's recent activity in a DescribeLogDirs response ([`tags::ACTIVITY`]).
//!
//! Runs on the connection's shard; each shard reports its own partitions.

use chronik_core_web::activity::{BusyPartition, NodeActivity};
use chronik_net::codec::messages::DescribeLogDirsResponse;
use chronik_net::codec::tags;
use chronik_net::rt::clock;
use chronik_security::acl::{Operation, ResourceType};

use crate::conditions::NodeState;
use crate::handlers::context::HandlerContext;
use crate::security::access::Access;
use crate::shard::message::{Reply, Request};
use crate::shard::report::BUSIEST_MAX;

/// A report with its sender, by which `cluster health` finds an advertised address that leads to another node.
#[derive(serde::Serialize)]
struct Signed {
    node: i32,
    #[serde(flatten)]
    report: NodeActivity,
}

/// Adds the field to a response.
pub(super) async fn add(context: &HandlerContext, access: &Access, response: &mut DescribeLogDirsResponse) {
    let is_visible = |topic: &str| access.sees(Operation::Describe, ResourceType::Topic, topic);
    let pending: Vec<_> = context
        .router
        .shards()
        .map(|shard| (shard, context.router.request(shard, Request::Activity).1))
        .collect();
    let mut report =
        NodeActivity { version: env!("CARGO_PKG_VERSION").to_owned(), ..NodeActivity::default() };
    let mut shards = Vec::new();
    for (shard, reply) in pending {
        let Some(Reply::Activity(totals, busiest)) = reply.await else { continue };
        report.replicas += totals.partitions;
        report.leaders += totals.leaders;
        report.log_bytes += totals.log_bytes;
        report.offline += totals.offline;
        report.under_replicated += totals.under_replicated;
        report.under_min_isr += totals.under_min_isr;
        let visible = busiest.into_iter().filter(|(name, _)| is_visible(&name.topic));
        report.busiest.extend(visible.map(|(name, [bytes_in, bytes_out])| BusyPartition {
            topic: name.topic.to_string(),
            partition: name.index,
            shard: shard.0,
            bytes_in,
            bytes_out,
        }));
        shards.push(*totals);
    }
    let is_directory_hidden = context.directories.is_hidden().await;
    let (snapshot, store_url) =
        (context.router.snapshot(), context.store.as_ref().map(|store| store.url.to_string()));
    let state = NodeState {
        snapshot: &snapshot,
        shards: shards.iter().collect(),
        registry: &context.registry,
        balancer: &context.balancer,
        mirrors: context.mirrors.status(&snapshot),
        store_url: store_url.as_deref(),
        shows_store_details: !access.is_acl_enabled(),
        has_stale_acls: context.security.has_stale_acls(clock::boottime_ms),
        is_directory_hidden,
        is_wal_disk_full: context.directories.is_wal_disk_full(),
    };
    report.conditions = state.conditions();
    context.node_probe.add_conditions(&mut report.conditions);
    report.conditions.retain_topics(is_visible);
    report.keep_busiest(BUSIEST_MAX);
    for topic in snapshot.topics.values() {
        if !topic.is_internal() && is_visible(&topic.name) {
            report.topics += 1;
            report.partitions += topic.partitions.len();
        }
    }
    report.connections = context.of_all.iter().map(|shard| shard.connections.get()).sum();
    report.samples = context.history.samples();
    let json = serde_json::to_vec(&Signed { node: snapshot.node.0, report });
    response.unknown_tagged_fields.extend(json.map(|json| (tags::ACTIVITY, json.into())));
}
