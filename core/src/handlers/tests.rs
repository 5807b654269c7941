//! Tests of the handlers that respond from the metadata snapshot: metadata, leaders and configs. They include
//! the response-related cases of field reports 000, 001 and 004.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use chronik_wal::types::{PeerId, RaftGroupId, Term};
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::describe_topic_partitions_request::{Cursor, TopicRequest};
use kafka_protocol::messages::{
    DescribeClusterRequest, DescribeConfigsRequest, DescribeTopicPartitionsRequest, FindCoordinatorRequest,
    TopicName,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::cluster::configs::describe_configs;
use super::cluster::describe_cluster;
use super::cluster::metadata::{MetadataQuery, MetadataReply, TopicKey, TopicSelection, metadata};
use super::cluster::topic_partitions::describe_topic_partitions;
use super::groups::find_coordinator::find_coordinator;
use super::*;
use crate::config::endpoint::Endpoint;
use crate::config::layers::ConfigMap;
use crate::coordinator::partition_for_group;
use crate::metadata::command::{Command, ConfigScope, PartitionAssignment, Replica};
use crate::metadata::snapshot::SnapshotBuilder;
use crate::metadata::state::MetadataState;

mod access;
mod large_metadata;
mod listeners;
mod quotas;
mod rig;

/// A client that may do everything.
static ACCESS: LazyLock<Access> = LazyLock::new(Access::default);

pub(super) const LISTENER: &str = "PLAINTEXT";

/// A cluster of three brokers, of which broker 3 has no INTERNAL listener. `create_topic` creates topics.
pub(super) struct MetadataFixture {
    pub(super) state: MetadataState,
    pub(super) builder: SnapshotBuilder,
}

impl MetadataFixture {
    pub(super) fn new() -> Self {
        let static_configs = ConfigMap::from([("num.partitions".to_owned(), "4".to_owned())]);
        let mut fixture = Self {
            state: MetadataState::default(),
            builder: SnapshotBuilder::new(NodeId(1), 2, static_configs),
        };
        fixture.apply(&Command::MintClusterId { cluster_id: "the-cluster".to_owned() });
        for node in 1..=3 {
            let endpoint = |port| Endpoint { host: format!("host{node}"), port };
            let mut listeners = BTreeMap::from([(LISTENER.to_owned(), endpoint(9092))]);
            if node != 3 {
                listeners.insert("INTERNAL".to_owned(), endpoint(9094));
            }
            fixture.apply(&Command::RegisterBroker {
                node: NodeId(node),
                directory: Uuid::nil(),
                incarnation: Uuid::nil(),
                rack: Some(format!("rack{node}")),
                listeners,
                raft: None,
            });
        }
        fixture
    }

    pub(super) fn apply(&mut self, command: &Command) {
        let change = self.state.apply(command).unwrap();
        self.builder.apply(&change, &self.state);
    }

    pub(super) fn create_topic(&mut self, id: u128, name: &str, partitions: u64) {
        let (group, peer) = self.state.next_ids();
        let replica = |number: u64, node: i32| Replica {
            node: NodeId(node),
            peer: PeerId(peer.0 + number * 3 + u64::try_from(node).unwrap()),
        };
        let assignment = |number| PartitionAssignment {
            group: RaftGroupId(group.0 + number),
            replicas: (1..=3).map(|node| replica(number, node)).collect(),
            first_leader: None,
        };
        self.apply(&Command::CreateTopic {
            id: Uuid::from_u128(id),
            name: name.to_owned(),
            configs: ConfigMap::new(),
            partitions: (0..partitions).map(assignment).collect(),
        });
    }

    fn set_leader(&mut self, id: u128, partition: i32, term: u64, node: i32) {
        self.builder.leader_changed(&Uuid::from_u128(id), partition, Term(term), NodeId(node));
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        Arc::new(self.builder.current().clone())
    }

    fn metadata_reply(&self, version: i16, topics: Option<Vec<TopicKey<'_>>>) -> MetadataReply {
        metadata(&self.snapshot(), &query(version, topics))
    }
}

fn query(version: i16, topics: Option<Vec<TopicKey<'_>>>) -> MetadataQuery<'_> {
    MetadataQuery {
        version,
        listener: LISTENER,
        topics: TopicSelection::new(version, topics),
        allow_auto_topic_creation: false,
        include_cluster_authorized_operations: false,
        include_topic_authorized_operations: false,
        access: &ACCESS,
    }
}

fn by_name(name: &str) -> TopicKey<'_> {
    TopicKey { name: Some(name), id: Uuid::nil() }
}

fn by_id(id: u128) -> TopicKey<'static> {
    TopicKey { name: None, id: Uuid::from_u128(id) }
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn rows(response: &MetadataReply) -> Vec<(i16, Option<&str>)> {
    response.topics.iter().map(|row| (row.error_code, row.name.as_deref())).collect()
}

fn partitions(response: &MetadataReply) -> Vec<PartitionRow> {
    response.topics[0].partitions(response).collect()
}

#[test]
fn behaviour_12_all_none_and_some_topics_by_version() {
    let mut fixture = MetadataFixture::new();
    fixture.create_topic(1, "a", 1);
    fixture.create_topic(2, "b", 1);
    assert_eq!(fixture.metadata_reply(0, Some(vec![])).topics.len(), 2, "v0: empty means all");
    assert_eq!(fixture.metadata_reply(1, Some(vec![])).topics.len(), 0, "v1: empty means none");
    assert_eq!(fixture.metadata_reply(1, None).topics.len(), 2, "v1: null means all");
    assert_eq!(
        rows(&fixture.metadata_reply(13, Some(vec![by_name("b"), by_name("no")]))),
        [(0, Some("b")), (3, Some("no"))]
    );
    for version in [10, 11] {
        let both = TopicKey { name: Some("a"), id: Uuid::from_u128(1) };
        assert_eq!(
            rows(&fixture.metadata_reply(version, Some(vec![by_id(1), both]))),
            [(42, Some("")), (42, Some("a"))]
        );
    }
    assert_eq!(
        rows(&fixture.metadata_reply(12, Some(vec![by_id(2), by_id(9)]))),
        [(0, Some("b")), (100, None)]
    );
    assert_eq!(fixture.metadata_reply(12, Some(vec![by_name("a")])).topics[0].id, Uuid::from_u128(1));
}

#[test]
fn behaviour_13_and_14_leaders_and_epochs_come_from_raft() {
    let mut fixture = MetadataFixture::new();
    fixture.create_topic(1, "a", 1);
    let leaderless = partitions(&fixture.metadata_reply(13, None)).remove(0);
    assert_eq!((leaderless.error_code, leaderless.leader_id, leaderless.leader_epoch), (5, -1, -1));
    assert_eq!(leaderless.replicas.as_slice(), [1, 2, 3], "replicas are listed even without a leader");
    assert!(leaderless.in_sync.is_empty(), "only a leader knows the ISR");
    // Field report 001: the first replica in the assignment must not be reported as the leader.
    fixture.set_leader(1, 0, 7, 2);
    let with_leader = partitions(&fixture.metadata_reply(13, None)).remove(0);
    assert_eq!((with_leader.error_code, with_leader.leader_id, with_leader.leader_epoch), (0, 2, 7));
    fixture.set_leader(1, 0, 6, 3);
    assert_eq!(
        partitions(&fixture.metadata_reply(13, None)).remove(0),
        with_leader,
        "the leader epoch must never decrease"
    );
    // The leader's node is down, so there is no leader until the next election.
    fixture.builder.set_broker_reachable(NodeId(2), false);
    let leader_down = partitions(&fixture.metadata_reply(13, None)).remove(0);
    assert_eq!((leader_down.error_code, leader_down.leader_id, leader_down.leader_epoch), (5, -1, 7));
    assert_eq!(leader_down.offline.as_slice(), [2]);
    fixture.set_leader(1, 0, 8, 3);
    assert_eq!(partitions(&fixture.metadata_reply(13, None)).remove(0).leader_id, 3);
    // The new leader's process has just exited, and the metadata does not reflect that yet.
    let mut reply_with_lost_leader = fixture.metadata_reply(13, None);
    reply_with_lost_leader.lost.insert(NodeId(3));
    let lost = partitions(&reply_with_lost_leader).remove(0);
    assert_eq!((lost.error_code, lost.leader_id, lost.leader_epoch), (5, -1, 8));
    let response = fixture.metadata_reply(13, None);
    let listed: Vec<i32> = response.brokers().map(|broker| broker.node_id).collect();
    assert_eq!(listed, [1, 3]);
}

#[test]
fn behaviour_14_endpoints_are_those_of_the_listener_that_was_used() {
    let mut fixture = MetadataFixture::new();
    fixture.create_topic(1, "a", 1);
    fixture.set_leader(1, 0, 1, 3);
    let response = fixture.metadata_reply(13, None);
    let brokers: Vec<_> = response.brokers().map(|broker| (broker.host, broker.port, broker.rack)).collect();
    assert_eq!(brokers[2], ("host3", 9092, Some("rack3")));
    let internal = |version| {
        metadata(&fixture.snapshot(), &MetadataQuery { listener: "INTERNAL", ..query(version, None) })
    };
    let response = internal(13);
    let ports: Vec<i32> = response.brokers().map(|broker| broker.port).collect();
    assert_eq!(ports, [9094, 9094], "broker 3 has no such listener");
    assert_eq!(partitions(&response).remove(0).error_code, 72);
    assert_eq!(partitions(&internal(5)).remove(0).error_code, 5, "older clients do not know error 72");
}

#[test]
fn behaviour_15_the_controller_is_any_broker_that_can_be_reached() {
    let mut fixture = MetadataFixture::new();
    let controller = |fixture: &MetadataFixture| fixture.metadata_reply(13, None).controller_id();
    assert_eq!(
        controller(&fixture),
        1,
        "this node must be reported while no active controller is known (field report 000)"
    );
    fixture.builder.controller_changed(NodeId(3));
    assert_eq!(controller(&fixture), 3);
    fixture.builder.set_broker_reachable(NodeId(3), false);
    assert_eq!(controller(&fixture), 1);
    fixture.builder.set_broker_reachable(NodeId(1), false);
    assert_eq!(controller(&fixture), 2);
    assert_eq!(fixture.metadata_reply(13, None).cluster_id(), Some("the-cluster"));
    // Field report 000: a node responds even before it has any metadata.
    let fresh = SnapshotBuilder::new(NodeId(1), 1, ConfigMap::new());
    let response = metadata(&Arc::new(fresh.current().clone()), &query(13, None));
    assert_eq!((response.controller_id(), response.brokers().count(), response.cluster_id()), (-1, 0, None));
}

#[test]
fn behaviour_17_recreated_topic_has_a_new_id() {
    let mut fixture = MetadataFixture::new();
    fixture.create_topic(1, "a", 1);
    fixture.apply(&Command::DeleteTopic { id: Uuid::from_u128(1) });
    fixture.create_topic(2, "a", 1);
    assert_eq!(
        rows(&fixture.metadata_reply(12, Some(vec![by_id(1), by_id(2)]))),
        [(100, None), (0, Some("a"))]
    );
}

#[test]
fn behaviour_18_names_are_validated_before_auto_creation() {
    let fixture = MetadataFixture::new();
    let send = |allow, names: &[&'static str]| {
        let keys = names.iter().map(|name| by_name(name)).collect();
        let query = MetadataQuery { allow_auto_topic_creation: allow, ..query(13, Some(keys)) };
        metadata(&fixture.snapshot(), &query)
    };
    let mut response = send(true, &["a", "..", "b", "a", ""]);
    assert_eq!(response.to_create, ["a", "b"]);
    assert_eq!(response.topics.iter().map(|row| row.error_code).collect::<Vec<_>>(), [3, 17, 3, 17]);
    response.creation_failed(&[("b".to_owned(), ResponseError::InvalidReplicationFactor)]);
    assert_eq!(response.topics.iter().map(|row| row.error_code).collect::<Vec<_>>(), [3, 17, 38, 17]);
    assert!(send(false, &["a"]).to_create.is_empty());
    let mut static_configs = ConfigMap::new();
    static_configs.insert("auto.create.topics.enable".to_owned(), "false".to_owned());
    let builder = SnapshotBuilder::new(NodeId(1), 1, static_configs);
    let query = MetadataQuery { allow_auto_topic_creation: true, ..query(13, Some(vec![by_name("a")])) };
    assert!(metadata(&Arc::new(builder.current().clone()), &query).to_create.is_empty());
}

#[test]
fn authorized_operations_are_returned_when_requested() {
    let mut fixture = MetadataFixture::new();
    fixture.create_topic(1, "a", 1);
    let send = |version| {
        let requested = MetadataQuery {
            include_cluster_authorized_operations: true,
            include_topic_authorized_operations: true,
            ..query(version, None)
        };
        metadata(&fixture.snapshot(), &requested)
    };
    assert_eq!(send(10).cluster_authorized_operations, 8096);
    assert_eq!(send(11).cluster_authorized_operations, i32::MIN, "the field does not exist in v11 and later");
    assert_eq!(send(11).topics[0].authorized_operations, 3576);
    assert_eq!(fixture.metadata_reply(11, None).topics[0].authorized_operations, i32::MIN);
}

/// A page of results: each topic with its error code and partition indexes, and the cursor for the next page.
type Page = (Vec<(String, i16, Vec<i32>)>, Option<(String, i32)>);

fn page(fixture: &MetadataFixture, topics: &[&str], limit: i32, cursor: Option<(&str, i32)>) -> Page {
    let request = DescribeTopicPartitionsRequest::default()
        .with_topics(
            topics.iter().map(|name| TopicRequest::default().with_name(TopicName(text(name)))).collect(),
        )
        .with_response_partition_limit(limit)
        .with_cursor(cursor.map(|(topic, partition)| {
            Cursor::default().with_topic_name(TopicName(text(topic))).with_partition_index(partition)
        }));
    let response = describe_topic_partitions(&fixture.snapshot(), &request, LISTENER, &ACCESS).unwrap();
    let topics = response.topics.iter().map(|topic| {
        let numbers = topic.partitions.iter().map(|partition| partition.partition_index).collect();
        (topic.name.as_ref().unwrap().to_string(), topic.error_code, numbers)
    });
    let next = response.next_cursor.map(|next| (next.topic_name.to_string(), next.partition_index));
    (topics.collect(), next)
}

#[test]
fn behaviour_19_partitions_are_paged_by_cursor() {
    let mut fixture = MetadataFixture::new();
    fixture.create_topic(1, "b", 3);
    fixture.create_topic(2, "a", 2);
    fixture.create_topic(3, "c", 1);
    let row = |name: &str, code: i16, numbers: &[i32]| (name.to_owned(), code, numbers.to_vec());
    let (topics, next) = page(&fixture, &[], 3, None);
    assert_eq!(topics, [row("a", 0, &[0, 1]), row("b", 0, &[0])]);
    assert_eq!(next, Some(("b".to_owned(), 1)));
    let (topics, next) = page(&fixture, &[], 2, Some(("b", 1)));
    assert_eq!(topics, [row("b", 0, &[1, 2])]);
    assert_eq!(next, Some(("c".to_owned(), 0)));
    let (topics, next) = page(&fixture, &[], 2, Some(("c", 0)));
    assert_eq!((topics, next), (vec![row("c", 0, &[0])], None));
    let (topics, next) = page(&fixture, &["c", "no", "a", "..", "a"], 2000, None);
    assert_eq!(topics, [row("..", 17, &[]), row("a", 0, &[0, 1]), row("c", 0, &[0]), row("no", 3, &[])]);
    assert_eq!(next, None);
    let (topics, _) = page(&fixture, &["a"], -5, None);
    assert_eq!(topics, [row("a", 0, &[0])], "a page must have at least one partition");
    let bad = Cursor::default().with_topic_name(TopicName(text("a"))).with_partition_index(-1);
    let request = DescribeTopicPartitionsRequest::default().with_cursor(Some(bad));
    assert!(describe_topic_partitions(&fixture.snapshot(), &request, LISTENER, &ACCESS).is_err());
}

#[test]
fn describe_cluster_lists_brokers_of_the_listener() {
    let mut fixture = MetadataFixture::new();
    fixture.builder.controller_changed(NodeId(2));
    fixture.builder.set_broker_reachable(NodeId(3), false);
    let send = |fixture: &MetadataFixture, fenced| {
        let request =
            DescribeClusterRequest::default().with_endpoint_type(1).with_include_fenced_brokers(fenced);
        describe_cluster(&fixture.snapshot(), &request, LISTENER, &ACCESS)
    };
    let response = send(&fixture, false);
    assert_eq!((response.error_code, response.controller_id.0, &*response.cluster_id), (0, 2, "the-cluster"));
    assert_eq!(response.brokers.iter().map(|broker| broker.broker_id.0).collect::<Vec<_>>(), [1, 2]);
    let fenced: Vec<bool> = send(&fixture, true).brokers.iter().map(|broker| broker.is_fenced).collect();
    assert_eq!(fenced, [false, false, true]);
    let is_marked = |broker: &DescribeClusterBroker| {
        broker.unknown_tagged_fields.contains_key(&chronik_net::codec::tags::DRAINING)
    };
    assert!(!send(&fixture, true).brokers.iter().any(is_marked));
    fixture.apply(&Command::MarkDraining { node: NodeId(2), draining: true });
    assert_eq!(send(&fixture, true).brokers.iter().map(is_marked).collect::<Vec<_>>(), [false, true, false]);
    for (kind, code) in [(2, 114), (9, 115)] {
        let request = DescribeClusterRequest::default().with_endpoint_type(kind);
        assert_eq!(describe_cluster(&fixture.snapshot(), &request, LISTENER, &ACCESS).error_code, code);
    }
}

#[test]
fn group_ids_hash_to_the_same_partitions_as_in_kafka() {
    // Java: "group".hashCode() = 98629247, "".hashCode() = 0, "polygenelubricants".hashCode() =
    // Integer.MIN_VALUE.
    assert_eq!(partition_for_group("group", 50), 98_629_247 % 50);
    assert_eq!(partition_for_group("", 50), 0);
    assert_eq!(partition_for_group("polygenelubricants", 50), 0);
    // Outside the Basic Multilingual Plane, Java hashes two UTF-16 units: "\uD83D\uDE00".hashCode() =
    // 1772899.
    assert_eq!(partition_for_group("😀", 50), 1_772_899 % 50);
}

#[test]
fn coordinators_are_the_leaders_of_the_offsets_topic() {
    let mut fixture = MetadataFixture::new();
    let send = |fixture: &MetadataFixture, version: i16, kind: i8, keys: &[&str]| {
        let mut request = FindCoordinatorRequest::default().with_key_type(kind);
        match version {
            0..=3 => request.key = text(keys[0]),
            _ => request.coordinator_keys = keys.iter().map(|key| text(key)).collect(),
        }
        find_coordinator(&fixture.snapshot(), &request, version, LISTENER, &BTreeSet::new())
    };
    let missing = send(&fixture, 3, 0, &["g"]);
    assert_eq!(missing.needs_topic, Some("__consumer_offsets"));
    assert_eq!(
        (missing.response.error_code, missing.response.node_id.0, missing.response.port),
        (15, -1, -1)
    );
    fixture.create_topic(1, "__consumer_offsets", 5);
    let leaderless = send(&fixture, 4, 0, &["g"]);
    assert_eq!(leaderless.needs_topic, None);
    assert_eq!(leaderless.response.coordinators[0].error_code, 15);
    for partition in 0..5 {
        fixture.set_leader(1, partition, 1, partition % 3 + 1);
    }
    // "a" and "b" hash to 97 and 98: partitions 2 and 3, led by brokers 3 and 1.
    let found = send(&fixture, 6, 0, &["a", "b"]).response.coordinators;
    let found: Vec<_> =
        found.iter().map(|row| (&*row.key, row.error_code, row.node_id.0, &*row.host, row.port)).collect();
    assert_eq!(found, [("a", 0, 3, "host3", 9092), ("b", 0, 1, "host1", 9092)]);
    let request = FindCoordinatorRequest::default().with_coordinator_keys(vec![text("a"), text("b")]);
    let lost = BTreeSet::from([NodeId(3)]);
    let found = find_coordinator(&fixture.snapshot(), &request, 4, LISTENER, &lost).response.coordinators;
    assert_eq!(
        found.iter().map(|row| (row.error_code, row.node_id.0)).collect::<Vec<_>>(),
        [(15, -1), (0, 1)]
    );
    let coordinators = super::groups::find_coordinator::leaders(&fixture.snapshot(), &request, 4);
    assert_eq!(coordinators.iter().map(|leader| leader.node.0).collect::<Vec<_>>(), [3, 1]);
    let old = send(&fixture, 0, 1, &["a"]).response;
    assert_eq!((old.error_code, old.node_id.0), (0, 3), "v0 must treat every key as a group id");
    // The coordinator of a transactional id is found the same way, through `__transaction_state`.
    let missing = send(&fixture, 6, 1, &["a"]);
    assert_eq!(missing.needs_topic, Some("__transaction_state"));
    assert_eq!(missing.response.coordinators[0].error_code, 15);
    fixture.create_topic(2, "__transaction_state", 5);
    fixture.set_leader(2, 2, 1, 2);
    let found = send(&fixture, 6, 1, &["a"]);
    assert_eq!((found.needs_topic, found.response.coordinators[0].node_id.0), (None, 2));
    for kind in [2, 7] {
        assert_eq!(send(&fixture, 2, kind, &["a"]).response.error_code, 42);
        assert_eq!(send(&fixture, 6, kind, &["a"]).response.coordinators[0].error_code, 42);
    }
}

fn describe(
    fixture: &MetadataFixture,
    kind: i8,
    name: &str,
    keys: Option<&[&str]>,
) -> Result<Vec<DescribeConfigsResourceResult>, i16> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configuration_keys(keys.map(|keys| keys.iter().map(|key| text(key)).collect()));
    let request = DescribeConfigsRequest::default()
        .with_resources(vec![resource.clone(), resource])
        .with_include_synonyms(true)
        .with_include_documentation(true);
    let mut results = describe_configs(&fixture.snapshot(), &request).results;
    assert_eq!(results.len(), 1, "a resource that is requested twice must be described once");
    let result = results.remove(0);
    if result.error_code == 0 { Ok(result.configs) } else { Err(result.error_code) }
}

/// A described config: its value, source, type, read-only flag, and synonyms with their sources.
type DescribedConfig = (Option<String>, i8, i8, bool, Vec<(String, i8)>);

fn described_config(configs: &[DescribeConfigsResourceResult], name: &str) -> DescribedConfig {
    let config = configs.iter().find(|config| &*config.name == name).unwrap();
    let synonyms = config.synonyms.iter().map(|synonym| (synonym.name.to_string(), synonym.source)).collect();
    (
        config.value.as_ref().map(ToString::to_string),
        config.config_source,
        config.config_type,
        config.read_only,
        synonyms,
    )
}

#[test]
fn behaviour_42_every_config_is_described_with_its_source() {
    let mut fixture = MetadataFixture::new();
    fixture.create_topic(1, "a", 1);
    let set = |name: &str, value: &str| BTreeMap::from([(name.to_owned(), Some(value.to_owned()))]);
    fixture.apply(&Command::ChangeConfigs {
        scope: ConfigScope::Topic(Uuid::from_u128(1)),
        changes: set("retention.ms", "5"),
    });
    fixture.apply(&Command::ChangeConfigs {
        scope: ConfigScope::Topic(Uuid::from_u128(1)),
        changes: set("unclean.leader.election.enable", "true"),
    });
    fixture.apply(&Command::ChangeConfigs {
        scope: ConfigScope::Cluster,
        changes: set("log.retention.ms", "6"),
    });
    let some_value = |value: &str| Some(value.to_owned());
    let synonym = |name: &str, source: i8| (name.to_owned(), source);
    let topic = describe(&fixture, 2, "a", None).unwrap();
    assert_eq!(topic.len(), 46);
    let synonyms =
        vec![synonym("retention.ms", 1), synonym("log.retention.ms", 3), synonym("log.retention.hours", 5)];
    assert_eq!(described_config(&topic, "retention.ms"), (some_value("5"), 1, 5, false, synonyms));
    assert_eq!(described_config(&topic, "cleanup.policy").0, some_value("delete"));
    assert_eq!(described_config(&topic, "cleanup.policy").2, 7);
    assert_eq!(
        described_config(&topic, "unclean.leader.election.enable").0,
        some_value("false"),
        "an unclean election happens only on request"
    );
    assert!(topic.iter().find(|config| &*config.name == "retention.ms").unwrap().documentation.is_some());
    let broker = describe(&fixture, 4, "1", None).unwrap();
    assert_eq!(broker.len(), 369);
    assert_eq!(
        described_config(&broker, "num.partitions"),
        (some_value("4"), 4, 3, true, vec![synonym("num.partitions", 4), synonym("num.partitions", 5)])
    );
    let (value, source, ..) = described_config(&broker, "log.retention.ms");
    assert_eq!((value, source), (some_value("6"), 3));
    assert_eq!(described_config(&broker, "ssl.key.password").0, None);
    assert!(broker.iter().find(|config| &*config.name == "ssl.key.password").unwrap().is_sensitive);
    let all = describe(&fixture, 4, "", None).unwrap();
    assert_eq!(all.len(), 1, "only the configs that are set cluster-wide must be listed");
    assert_eq!(
        described_config(&all, "log.retention.ms"),
        (some_value("6"), 3, 5, false, vec![synonym("log.retention.ms", 3)])
    );
    assert_eq!(describe(&fixture, 2, "a", Some(&["retention.ms", "no.such"])).unwrap().len(), 1);
    let loggers = describe(&fixture, 8, "1", None).unwrap();
    assert_eq!(loggers.iter().map(|row| &*row.name).collect::<Vec<_>>(), ["root"]);
    for (kind, name, code) in
        [(2, "no", 3), (2, "..", 17), (4, "2", 42), (4, "x", 42), (8, "2", 42), (16, "", 42), (32, "", 42)]
    {
        assert_eq!(describe(&fixture, kind, name, None), Err(code), "resource type {kind}, name {name}");
    }
}
