//! Tests ACLs over raw connections. After an ACL is created through one node, DescribeAcls on every other
//! node must show it immediately. A regex subscription must match only the topics that the member is
//! permitted to describe.

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_net::codec::ApiKey;
use chronik_net::codec::modern::{ConsumerHeartbeat, ModernRequest, ModernResponse};
use chronik_security::acl::{Operation, Permission, ResourceType};
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::groups::{join_heartbeat, next_heartbeat, topic_id};
use chronik_tests::process::eventually;
use chronik_tests::topics::create;
use chronik_tests::transactions::find_coordinator;
use chronik_tests::wire::Connection;
use chronik_tests::{acls, lock};
use kafka_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};

/// Kafka's ACL filter value that matches anything.
const ANY: i8 = 1;

fn options() -> Options {
    acls::ALLOW_IF_NO_ACL_CONFIGS
        .iter()
        .fold(Options::default(), |options, (name, value)| options.kafka(name, value))
}

/// Creates an ACL that allows or denies `user` the Describe operation on `topic`.
fn create_acl(connection: &mut Connection, topic: &str, user: &str, permission: Permission) {
    let bindings = [acls::binding(ResourceType::Topic, topic, user, Operation::Describe, permission)];
    eventually("the ACL is created", FORMATION_TIMEOUT, || acls::create(connection, &bindings).is_ok());
}

fn acl_resource_count(connection: &mut Connection) -> usize {
    let all = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let response: DescribeAclsResponse =
        connection.request(ApiKey::DescribeAcls, 3, &all).expect("a response");
    response.resources.len()
}

#[test]
fn acl_change_is_listed_and_enforced_on_a_node_that_was_behind() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("rights-everywhere", options());
    cluster.wait_healthy(FORMATION_TIMEOUT);
    let leader = cluster.connect(1).metadata_all().expect("a response").controller_id;
    let (admin_node, lagging_node) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let (mut admin_connection, mut lagging_connection) =
        (cluster.connect(admin_node), cluster.connect(lagging_node));
    for count in 1..=5 {
        let topic = format!("secret-{count}");
        cluster.pause(lagging_node);
        create_acl(&mut admin_connection, &topic, "other", Permission::Allow);
        std::thread::scope(|scope| {
            let response = scope.spawn(|| acl_resource_count(&mut lagging_connection));
            // Let the request arrive before the node resumes.
            std::thread::sleep(Duration::from_millis(20));
            cluster.resume(lagging_node);
            assert_eq!(response.join().expect("a response"), count);
        });
        assert_eq!(
            lagging_connection.metadata(&topic, false).expect("a response").topics[0].error.code(),
            29
        );
    }
    cluster.kill(leader);
    cluster.kill(admin_node);
    assert_eq!(
        acl_resource_count(&mut lagging_connection),
        5,
        "without an active controller, the node lists the ACLs that it knows"
    );
}

#[test]
fn regex_subscription_matches_only_topics_authorized_for_describe() {
    let _machine = lock::machine_shared();
    let options = Options { settings: Vec::new(), ..options().with_short_group_intervals().shards(&[2]) };
    let mut cluster = Cluster::start_with("rights-patterns", options);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.log(1).matches("there are no super users").count(), 1);
    let (mut admin, mut member) = (cluster.connect(1), cluster.connect(1));
    let [open, secret] = ["logs-open", "logs-secret"].map(|topic| {
        create(&mut admin, topic, 1, &[]);
        topic_id(&mut admin, topic)
    });
    find_coordinator(&mut member, 0, "readers");
    let mut heartbeat = ConsumerHeartbeat {
        topic_names: None,
        topic_regex: Some("logs-.*".into()),
        ..join_heartbeat("readers", "one", "")
    };
    for (topic, user, permission, expected_topics) in [
        ("logs-secret", "other", Permission::Allow, &[open][..]),
        ("logs-secret", "ANONYMOUS", Permission::Allow, &[open, secret]),
        ("logs-open", "ANONYMOUS", Permission::Deny, &[secret]),
    ] {
        create_acl(&mut admin, topic, user, permission);
        eventually("the member receives a new assignment", FORMATION_TIMEOUT, || {
            match member.call_group_api(&ModernRequest::ConsumerGroupHeartbeat(heartbeat.clone())) {
                ModernResponse::ConsumerGroupHeartbeat(response) if response.fault.is_none() => {
                    heartbeat =
                        ConsumerHeartbeat { topic_regex: None, ..next_heartbeat(&heartbeat, &response) };
                    response.assignment.is_some_and(|assigned| !assigned.topics.is_empty())
                }
                _ => false,
            }
        });
        let assigned: BTreeSet<_> =
            heartbeat.owned.iter().flatten().map(|topic_partitions| &topic_partitions.of).collect();
        assert_eq!(
            assigned,
            expected_topics.iter().collect(),
            "after creating the ACL for {user} on {topic}"
        );
    }
}
