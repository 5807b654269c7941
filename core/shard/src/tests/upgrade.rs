//! Tests that during a rolling upgrade, nothing is written that an older node of the cluster could not read.

use chronik_core_metadata::security::TokenChange;
use chronik_wal::types::{NodeId, RaftGroupId};
use kafka_protocol::ResponseError;

use super::*;
use crate::Event;
use crate::controller::{ControllerReply, ControllerRequest};
use crate::message::*;

const LARGE: [(&str, &str); 1] = [("max.message.bytes", "50000000")];
const COMPACT: [(&str, &str); 1] = [("cleanup.policy", "compact")];

/// Tries to create a topic that allows batches above 32 MiB, and returns the error code.
fn try_create_large_batch_topic(cluster: &mut Cluster, name: &str) -> i16 {
    try_create_topic(cluster, name, &LARGE)
}

fn try_create_topic(cluster: &mut Cluster, name: &str, configs: &[(&str, &str)]) -> i16 {
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let Reply::Controller(reply) =
        cluster.call(controller, create_topic_request_with_replicas(name, 1, 3, configs))
    else {
        panic!("expected a controller reply")
    };
    let ControllerReply::CreateTopics(created) = *reply else { panic!("expected a reply to CreateTopics") };
    created.topics[0].error_code
}

/// Asks this node to expire a delegation token that does not exist, and returns the error.
fn try_expire_token(cluster: &mut Cluster, node: i32) -> ResponseError {
    let change =
        TokenChange::End { fingerprint: String::new(), user: String::new(), now_ms: 0, after_ms: None };
    let request = Box::new(ControllerRequest::AlterToken(change));
    let Reply::Controller(reply) = cluster.call(node, Request::Controller { request, timeout_ms: 10_000 })
    else {
        panic!("expected a controller reply")
    };
    let ControllerReply::Refused(code, _) = *reply else { panic!("{reply:?}") };
    code
}

#[test]
fn new_features_are_enabled_once_every_node_supports_them() {
    const INVALID_CONFIG: i16 = 40;
    const INVALID_TOPIC: i16 = 17;
    let mut cluster = Cluster::start(&Setup::default());
    for (node, older) in [(1, 3), (2, 3), (3, 1)] {
        cluster[node].handle(Event::OlderNode(NodeId(older), 1));
    }
    cluster.advance(1_000);
    assert_eq!(try_create_large_batch_topic(&mut cluster, "early"), INVALID_CONFIG);
    assert_eq!(
        try_create_topic(&mut cluster, "__transaction_state", &[]),
        INVALID_TOPIC,
        "transactions are disabled while a node is older"
    );
    assert_eq!(cluster[2].shard.context.snapshot.features.transaction_version, 0);
    assert_eq!(
        try_create_topic(&mut cluster, "early", &COMPACT),
        INVALID_CONFIG,
        "an older node could not read a compacted log"
    );
    for node in 1..=3 {
        assert_eq!(try_expire_token(&mut cluster, node), ResponseError::UnsupportedVersion);
    }
    cluster.kill(3, true);
    cluster.advance(1_000);
    assert_eq!(
        try_create_large_batch_topic(&mut cluster, "early"),
        INVALID_CONFIG,
        "the node may return with the older version"
    );
    cluster.restart(3);
    cluster.advance(1_000);
    assert_eq!(try_create_large_batch_topic(&mut cluster, "large"), 0);
    for node in 1..=3 {
        assert_eq!(try_expire_token(&mut cluster, node), ResponseError::DelegationTokenNotFound);
    }
    // The node is downgraded. Features that have not been used yet are disabled until it is upgraded again.
    for node in [1, 2] {
        cluster[node].handle(Event::OlderNode(NodeId(3), 1));
    }
    cluster.advance(1_000);
    assert_eq!(try_create_topic(&mut cluster, "early", &COMPACT), INVALID_CONFIG);
    cluster.kill(3, true);
    cluster.restart(3);
    cluster.advance(1_000);
    assert!(
        !cluster[1].shard.context.snapshot.has_compacted,
        "compaction is unused, so an older node may still join"
    );
    assert_eq!(cluster[2].shard.context.snapshot.features.transaction_version, 2);
    assert!(!cluster[2].shard.context.snapshot.has_transactions);
    assert_eq!(try_create_topic(&mut cluster, "__transaction_state", &[]), 0);
    assert_eq!(try_create_topic(&mut cluster, "compacted", &COMPACT), 0);
    cluster.advance(1_000);
    for node in 1..=3 {
        assert!(
            cluster[node].shard.context.snapshot.has_compacted,
            "an older node could not read the compacted topic"
        );
        assert!(
            cluster[node].shard.context.snapshot.has_transactions,
            "an older node could not read the transaction state topic"
        );
    }
    let group = cluster[1].group("large", 0);
    let leader = cluster.wait_for_leader(group);
    assert_eq!(cluster[leader].shard.context.partitions[&group].config.max_message_bytes, 50_000_000);
    cluster.kill(3, true);
    cluster.advance(1_000);
    assert_eq!(try_create_large_batch_topic(&mut cluster, "later"), 0, "an enabled feature stays enabled");
}

#[test]
fn node_without_new_group_protocols_blocks_only_those_features() {
    let mut cluster = Cluster::start(&Setup::default());
    cluster.advance(1_000);
    let use_groups = |cluster: &mut Cluster| {
        cluster.advance(1_000);
        let (node, request) =
            (cluster.wait_for_leader(RaftGroupId::METADATA), Box::new(ControllerRequest::UseGroups));
        cluster.call(node, Request::Controller { request, timeout_ms: 10_000 });
        let snapshot = &cluster[node].shard.context.snapshot;
        (snapshot.has_groups, snapshot.features.group_versions, snapshot.features.transaction_version)
    };
    let leader = cluster.wait_for_leader(RaftGroupId::METADATA);
    let older = leader % 3 + 1;
    cluster[leader].handle(Event::OlderNode(NodeId(older), chronik_net_codec::peer_protocol::SECURITY_FROM));
    assert_eq!(use_groups(&mut cluster), (false, [0; 3], 2));
    assert_eq!(try_expire_token(&mut cluster, leader), ResponseError::DelegationTokenNotFound);
    assert_ne!(try_create_topic(&mut cluster, "__share_group_state", &[]), 0);
    cluster.kill(older, true);
    cluster.restart(older);
    assert_eq!(use_groups(&mut cluster), (true, [1, 2, 1], 2));
}

#[test]
fn write_caching_is_rejected_while_a_member_does_not_support_it() {
    const INVALID_CONFIG: i16 = 40;
    let mut cluster = Cluster::start(&Setup::default());
    cluster.advance(1_000);
    let leader = cluster.wait_for_leader(RaftGroupId::METADATA);
    let older = leader % 3 + 1;
    for version in
        [chronik_net_codec::peer_protocol::GROUPS_FROM, chronik_net_codec::peer_protocol::DISK_SPACE_FROM]
    {
        cluster[leader].handle(Event::OlderNode(NodeId(older), version));
        cluster.advance(1_000);
        assert_eq!(try_create_topic(&mut cluster, "cached", &[("write.caching", "true")]), INVALID_CONFIG);
    }
    cluster.kill(older, true);
    cluster.advance(1_000);
    assert_eq!(try_create_topic(&mut cluster, "cached", &[("write.caching", "true")]), INVALID_CONFIG);
    cluster.restart(older);
    cluster.advance(1_000);
    assert!(!cluster[leader].shard.context.snapshot.has_write_caching);
    assert_eq!(try_create_topic(&mut cluster, "cached", &[("write.caching", "true")]), 0);
    assert!(cluster[leader].shard.context.snapshot.has_write_caching, "older nodes are rejected from now on");
}

#[test]
fn features_of_kafka_4_4_wait_for_every_node() {
    const INVALID_CONFIG: i16 = 40;
    const ENABLE: &[(&str, &str)] = &[("errors.deadletterqueue.group.enable", "true")];
    let mut cluster = Cluster::start(&Setup::default());
    cluster.advance(1_000);
    let leader = cluster.wait_for_leader(RaftGroupId::METADATA);
    let (older, levels) = (leader % 3 + 1, |cluster: &Cluster| {
        let snapshot = &cluster[leader].shard.context.snapshot;
        (snapshot.features.group_versions, snapshot.kafka_4_4_level)
    });
    cluster[leader].handle(Event::OlderNode(NodeId(older), chronik_net_codec::peer_protocol::MIRRORS_FROM));
    cluster.advance(1_000);
    assert_eq!(levels(&cluster), ([1, 1, 1], 0));
    let request = Box::new(ControllerRequest::UseKafka44);
    cluster.call(leader, Request::Controller { request, timeout_ms: 10_000 });
    assert_eq!(levels(&cluster).1, 0, "a feature that is not available cannot be marked as used");
    assert_eq!(try_create_topic(&mut cluster, "dlq.jobs", ENABLE), INVALID_CONFIG);
    cluster.kill(older, true);
    cluster.advance(1_000);
    cluster.restart(older);
    cluster.advance(1_000);
    assert_eq!(levels(&cluster), ([1, 2, 1], 1));
    assert_eq!(try_create_topic(&mut cluster, "dlq.jobs", ENABLE), 0);
    assert_eq!(levels(&cluster), ([1, 2, 1], 2), "older nodes are rejected from now on");
}
