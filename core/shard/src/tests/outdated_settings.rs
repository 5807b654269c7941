//! Tests that a node deletes no record by a setting that was changed while it could not hear of that.

use chronik_core_config::layers::ConfigMap;
use chronik_wal::types::RaftGroupId;

use super::compaction::{COMPACTED_CONFIGS, ROUND_MS};
use super::membership::reassign;
use super::*;
use crate::controller::ControllerRequest;
use crate::message::Acks;

/// Changes a config of a topic whose only replica cannot reach the active controller, and writes five records with one key.
/// They must all stay, until the node has learned that the config is back at its `old` value.
fn assert_change_is_awaited(
    configs: &[(&str, &str)],
    name: &'static str,
    old: &'static str,
    new: &'static str,
) {
    let interval = ("log.retention.check.interval.ms".to_owned(), "3000".to_owned());
    let mut cluster =
        Cluster::with_setup(&Setup { configs: ConfigMap::from([interval]), ..Setup::default() });
    let group = cluster.create_topic(TOPIC, 1, configs);
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let node = cluster.other_running_nodes(controller)[0];
    reassign(&mut cluster, &[node]);
    cluster.advance(10_000);

    cluster.cut(controller, node);
    cluster.admin(set_config_request(name, new));
    (0..5).for_each(|_| cluster.produce_keyed(group, &[("key", Some("value"))]));
    cluster.advance(ROUND_MS);
    cluster.heal();
    cluster.advance(ROUND_MS);
    assert_eq!(cluster.replica_records(node, group).len(), 5);

    cluster.admin(set_config_request(name, old));
    cluster.advance(2 * ROUND_MS);
    let has_new_start = cluster[node].shard.context.partitions[&group].log_start.0 > 0;
    assert!(has_new_start || cluster.replica_records(node, group).len() < 5);
}

#[test]
fn records_do_not_expire_by_a_retention_time_that_was_lifted() {
    assert_change_is_awaited(
        &[("segment.ms", "900"), ("retention.ms", "1000")],
        "retention.ms",
        "1000",
        "-1",
    );
}

#[test]
fn records_do_not_expire_by_a_retention_size_that_was_lifted() {
    assert_change_is_awaited(
        &[("segment.ms", "900"), ("retention.bytes", "1")],
        "retention.bytes",
        "1",
        "-1",
    );
}

#[test]
fn a_producer_does_not_expire_by_a_time_that_was_raised() {
    let set_expiration = |value| {
        let mut request = set_config_request("producer.id.expiration.ms", value);
        if let ControllerRequest::IncrementalAlterConfigs(alter) = &mut request {
            // The defaults of all brokers.
            alter.resources[0].resource_type = 4;
            alter.resources[0].resource_name = "".into();
        }
        request
    };
    let interval = ("log.retention.check.interval.ms".to_owned(), "3000".to_owned());
    let mut cluster =
        Cluster::with_setup(&Setup { configs: ConfigMap::from([interval]), ..Setup::default() });
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let node = cluster.other_running_nodes(controller)[0];
    reassign(&mut cluster, &[node]);
    cluster.admin(set_expiration("1000"));
    cluster.advance(10_000);

    cluster.cut(controller, node);
    cluster.admin(set_expiration("86400000"));
    let first = cluster.produce(node, group, idempotent_batch(7, 0, 0, 1), Acks::All);
    cluster.advance(ROUND_MS);
    cluster.heal();
    cluster.advance(ROUND_MS);
    let retry = cluster.produce(node, group, idempotent_batch(7, 0, 0, 1), Acks::All);
    assert_eq!((first.base_offset.0, retry.base_offset.0), (0, 0));

    cluster.admin(set_expiration("1000"));
    cluster.advance(2 * ROUND_MS);
    assert_eq!(cluster[node].shard.context.partitions[&group].producers.len(), 0);
}

#[test]
fn a_topic_is_not_compacted_after_its_policy_was_changed() {
    assert_change_is_awaited(&COMPACTED_CONFIGS, "cleanup.policy", "compact", "delete");
}
