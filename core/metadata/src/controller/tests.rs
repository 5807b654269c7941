//! Tests of the controller: each of Kafka's errors, pipelined requests that see each other's effects, and
//! retries.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_config::endpoint::Endpoint;
use chronik_core_config::layers::ConfigMap;
use chronik_wal_format::types::{PeerId, RaftGroupId, Term};
use kafka_protocol::messages::alter_configs_request as legacy;
use kafka_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use kafka_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use kafka_protocol::messages::incremental_alter_configs_request as incremental;
use kafka_protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use kafka_protocol::messages::{AlterConfigsRequest, BrokerId, IncrementalAlterConfigsRequest, TopicName};
use proptest::prelude::*;

use super::*;
use crate::names::CONSUMER_OFFSETS;
use crate::snapshot::SnapshotBuilder;

fn endpoint(host: &str, port: u16) -> Endpoint {
    Endpoint { host: host.to_owned(), port }
}

/// An active controller with brokers 1 to `brokers`. The test decides when plans are committed.
pub(super) struct World {
    pub(super) state: MetadataState,
    pub(super) builder: SnapshotBuilder,
    pub(super) controller: Controller,
    random_counter: u128,
}

impl World {
    pub(super) fn with(brokers: i32, fixed: &[(&str, &str)]) -> Self {
        // The same value as in the configuration of a single node.
        let fixed = fixed.iter().chain(&[("offsets.topic.replication.factor", "1")]);
        let fixed: ConfigMap = fixed.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let mut state = MetadataState::default();
        let mut builder = SnapshotBuilder::new(NodeId(1), 1, fixed);
        for node in 1..=brokers {
            let command = Command::RegisterBroker {
                node: NodeId(node),
                directory: Uuid::nil(),
                incarnation: Uuid::nil(),
                rack: None,
                listeners: BTreeMap::from([("PLAINTEXT".to_owned(), endpoint("h", 9092))]),
                raft: None,
            };
            let change = state.apply(&command).unwrap();
            builder.apply(&change, &state);
        }
        let controller = Controller::new(&state);
        Self { state, builder, controller, random_counter: 0 }
    }

    fn new() -> Self {
        Self::with(1, &[])
    }

    pub(super) fn with_context<R>(
        &mut self,
        request: Option<RequestId>,
        plan: impl FnOnce(&mut Controller, &mut PlanContext<'_>) -> Plan<R>,
    ) -> Plan<R> {
        let mut random = || {
            self.random_counter += 1;
            Uuid::from_u128(self.random_counter)
        };
        let snapshot = self.builder.current();
        let mut context = PlanContext { snapshot, random: &mut random, request, quota: None };
        plan(&mut self.controller, &mut context)
    }

    pub(super) fn plan<R>(
        &mut self,
        plan: impl FnOnce(&mut Controller, &mut PlanContext<'_>) -> Plan<R>,
    ) -> Plan<R> {
        self.with_context(None, plan)
    }

    pub(super) fn commit<R>(&mut self, plan: Plan<R>) -> R {
        for command in &plan.commands {
            let change = self.state.apply(command).unwrap();
            self.builder.apply(&change, &self.state);
        }
        if !plan.commands.is_empty() {
            self.controller.committed(&self.state);
        }
        plan.response
    }

    pub(super) fn create(&mut self, topics: Vec<CreatableTopic>) -> CreateTopicsResponse {
        let request = CreateTopicsRequest::default().with_topics(topics);
        let plan = self.plan(|controller, context| controller.plan_create_topics(&request, context));
        self.commit(plan)
    }

    fn incremental(&mut self, resources: Vec<incremental::AlterConfigsResource>) -> Vec<(i16, String)> {
        let request = IncrementalAlterConfigsRequest::default().with_resources(resources);
        let plan =
            self.plan(|controller, context| controller.plan_incremental_alter_configs(&request, context));
        let rows = self.commit(plan).responses;
        rows.into_iter().map(|r| (r.error_code, r.error_message.unwrap_or_default().to_string())).collect()
    }

    fn topic_configs(&self, name: &str) -> BTreeMap<&str, &str> {
        let configs = &self.state.topic(name).unwrap().configs;
        configs.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
    }
}

pub(super) fn name(name: &str) -> TopicName {
    TopicName(StrBytes::from_string(name.to_owned()))
}

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn topic(topic: &str, partitions: i32, replication_factor: i16) -> CreatableTopic {
    CreatableTopic::default()
        .with_name(name(topic))
        .with_num_partitions(partitions)
        .with_replication_factor(replication_factor)
}

fn with_config(topic: CreatableTopic, key: &str, value: Option<&str>) -> CreatableTopic {
    topic.with_configs(vec![CreatableTopicConfig::default().with_name(text(key)).with_value(value.map(text))])
}

pub(super) fn assigned(topic_name: &str, assignments: &[(i32, &[i32])]) -> CreatableTopic {
    let assignment = |(index, brokers): &(i32, &[i32])| {
        CreatableReplicaAssignment::default()
            .with_partition_index(*index)
            .with_broker_ids(brokers.iter().map(|id| BrokerId(*id)).collect())
    };
    topic(topic_name, -1, -1).with_assignments(assignments.iter().map(assignment).collect())
}

#[test]
fn topics_are_created_with_defaults_configs_and_ids() {
    let mut world = World::with(3, &[("num.partitions", "4"), ("default.replication.factor", "2")]);
    let response = world.create(vec![with_config(topic("a", -1, -1), "retention.ms", Some("5"))]);
    let row = &response.topics[0];
    assert_eq!((row.error_code, row.num_partitions, row.replication_factor), (0, 4, 2));
    assert_eq!(row.topic_id, world.state.topic("a").unwrap().id);
    let configs = row.configs.as_ref().unwrap();
    assert_eq!(configs.len(), 38);
    let config = |key: &str| configs.iter().find(|config| &*config.name == key).unwrap();
    assert_eq!(
        (config("retention.ms").value.as_deref(), config("retention.ms").config_source),
        (Some("5"), 1)
    );
    assert_eq!(
        (config("segment.ms").value.as_deref(), config("segment.ms").config_source),
        (Some("604800000"), 5)
    );
    let partitions = &world.state.topic("a").unwrap().partitions;
    let firsts: BTreeSet<NodeId> = partitions.iter().map(|partition| partition.replicas[0].node).collect();
    assert_eq!(firsts.len(), 3, "leaders are spread");
    assert!(partitions.iter().all(|partition| partition.first_leader == partition.replicas[0].node));
}

#[test]
fn the_default_replication_factor_follows_the_cluster_unless_it_is_set() {
    let factor = |world: &mut World| world.create(vec![topic("t", 1, -1)]).topics[0].replication_factor;
    assert_eq!([1, 2, 3, 5].map(|brokers| factor(&mut World::with(brokers, &[]))), [1, 2, 3, 3]);
    let in_file = [("default.replication.factor", "1")];
    assert_eq!(factor(&mut World::with(5, &in_file)), 1);
    let mut world = World::with(5, &in_file);
    assert_eq!(
        world.incremental(vec![alter(4, "", &[("default.replication.factor", 0, Some("4"))])])[0].0,
        0
    );
    assert_eq!(factor(&mut world), 4);
}

#[test]
fn a_deleted_topic_frees_its_broker_for_the_next() {
    let mut world = World::with(3, &[]);
    let broker_of = |world: &mut World, name: &str| {
        world.create(vec![topic(name, 1, 1)]);
        world.state.topic(name).unwrap().partitions[0].replicas[0].node.0
    };
    assert_eq!(["a", "b", "c"].map(|name| broker_of(&mut world, name)), [1, 2, 3]);
    let request =
        DeleteTopicsRequest::default().with_topic_names(vec![TopicName(StrBytes::from_static_str("b"))]);
    let plan = world.plan(|controller, context| controller.plan_delete_topics(&request, 3, context));
    world.commit(plan);
    assert_eq!(broker_of(&mut world, "d"), 2);
}

/// During a rolling restart, topics with three replicas can still be created. A topic is rejected only if its
/// partitions would lack a quorum.
#[test]
fn unreachable_brokers_get_replicas_only_if_too_few_others_are_live() {
    let mut world = World::with(3, &[]);
    world.builder.broker_reachable(NodeId(3), false);
    let response = world.create(vec![topic("two", 6, 2), topic("three", 6, 3)]);
    assert!(response.topics.iter().all(|row| row.error_code == 0), "{response:?}");
    let nodes = |topic: &str| -> Vec<Vec<i32>> {
        let partitions = &world.state.topic(topic).unwrap().partitions;
        partitions.iter().map(|at| at.replicas.iter().map(|replica| replica.node.0).collect()).collect()
    };
    assert!(nodes("two").iter().all(|replicas| !replicas.contains(&3)), "{:?}", nodes("two"));
    assert!(
        nodes("three").iter().all(|replicas| replicas[2] == 3),
        "the unreachable broker must be the last replica, not the preferred leader"
    );
    let mut world = World::with(3, &[]);
    world.builder.broker_reachable(NodeId(2), false);
    world.builder.broker_reachable(NodeId(3), false);
    let response = world.create(vec![topic("three", 1, 3), topic("one", 3, 1)]);
    assert_eq!((response.topics[0].error_code, response.topics[1].error_code), (38, 0));
}

#[test]
fn every_error_of_create_topics() {
    let long = "x".repeat(250);
    let rows: Vec<(CreatableTopic, i16, &str)> = vec![
        (topic("", 1, 1), 17, "the empty string is not allowed"),
        (topic("..", 1, 1), 17, "'.' and '..' are not allowed"),
        (topic("a/b", 1, 1), 17, "contains one or more characters other than"),
        (topic(&long, 1, 1), 17, "longer than the max allowed length 249"),
        (topic("exists", 1, 1), 36, "Topic 'exists' already exists."),
        (topic("dot_ted", 1, 1), 17, "Topic 'dot_ted' collides with existing topic: dot.ted"),
        (
            topic("__cluster_metadata", 1, 1),
            42,
            "Creation of internal topic __cluster_metadata is prohibited.",
        ),
        (topic("__transaction_state", 1, 1), 17, "once every node of the cluster has been upgraded"),
        (topic("t", 0, 1), 37, "Number of partitions was set to an invalid non-positive value."),
        (topic("t", -2, 1), 37, "non-positive"),
        (topic("t", 1, 0), 38, "Replication factor must be larger than 0"),
        (topic("t", 1, -2), 38, "Replication factor must be larger than 0"),
        (topic("t", 1, 4), 38, "cannot be reached because only 3 broker(s) are registered."),
        (topic("t", 1, i16::MAX), 38, "cannot be reached"),
        (assigned("t", &[(0, &[1])]).with_num_partitions(1), 42, "numPartitions was not set to -1"),
        (assigned("t", &[(0, &[1])]).with_replication_factor(1), 42, "replication factor was not set to -1"),
        (assigned("t", &[(0, &[])]), 39, "empty replica list"),
        (assigned("t", &[(0, &[1, 1])]), 39, "the broker 1 more than once"),
        (assigned("t", &[(0, &[9])]), 39, "broker 9, but no such broker is registered"),
        (assigned("t", &[(0, &[1]), (1, &[1, 2])]), 39, "not consistent with previous partitions"),
        (assigned("t", &[(0, &[1]), (2, &[2])]), 39, "consecutive 0-based integer sequence"),
        (
            assigned("t", &[(0, &[1]), (0, &[2])]),
            39,
            "Found multiple manual partition assignments for partition 0",
        ),
        (with_config(topic("t", 1, 1), "no.such", Some("1")), 40, "Unknown topic config name: no.such"),
        (with_config(topic("t", 1, 1), "retention.ms", Some("x")), 40, "Not a number of type LONG"),
        (
            with_config(topic("t", 1, 1), "retention.ms", None),
            40,
            "Null value not supported for topic configs",
        ),
        (with_config(topic("t", 1, 1), "cleanup.policy", Some("compact")), 40, "once every node"),
        (
            with_config(topic("t", 1, 1), "remote.storage.enable", Some("true")),
            40,
            "Set store.url on every node",
        ),
        (with_config(topic("t", 1, 1), "max.message.bytes", Some("33554433")), 40, "no more than 33554432"),
        (topic("t", 10_001, 1), 44, "Excessively large number of partitions per request."),
        (topic("t", i32::MAX, 1), 44, "Excessively large number of partitions per request."),
    ];
    for (request, code, message) in rows {
        let mut world = World::with(3, &[]);
        world.create(vec![topic("exists", 1, 1), topic("dot.ted", 1, 1)]);
        let before = world.state.clone();
        let described = format!("{request:?}");
        let row = world.create(vec![request]).topics.remove(0);
        assert_eq!(row.error_code, code, "{described}");
        let found = row.error_message.unwrap().to_string();
        assert!(found.contains(message), "{described}: {found}");
        assert_eq!(world.state, before);
        assert_eq!(world.controller.planned(), &before, "nothing is left in flight");
    }
}

#[test]
fn valid_topics_are_created_despite_invalid_ones_and_duplicates_are_reported_once() {
    let mut world = World::new();
    let topics = vec![topic("a", 1, 1), topic("twice", 1, 1), topic("b", 0, 1), topic("twice", 2, 1)];
    let response = world.create(topics);
    let rows: BTreeMap<String, i16> =
        response.topics.iter().map(|row| (row.name.to_string(), row.error_code)).collect();
    assert_eq!(response.topics.len(), 3);
    assert_eq!(rows, BTreeMap::from([("a".into(), 0), ("twice".into(), 42), ("b".into(), 37)]));
    assert_eq!(world.state.topics().len(), 1);
    // If two names in one request collide, the second is rejected.
    let response = world.create(vec![topic("x.y", 1, 1), topic("x_y", 1, 1)]);
    assert_eq!(response.topics.iter().map(|row| row.error_code).collect::<Vec<_>>(), [0, 17]);
}

#[test]
fn validate_only_creates_nothing() {
    let mut world = World::new();
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic("a", 2, 1), topic("b", 0, 1)])
        .with_validate_only(true);
    let plan = world.plan(|controller, context| controller.plan_create_topics(&request, context));
    assert!(plan.commands.is_empty() && plan.awaited.is_empty());
    let codes: Vec<i16> = plan.response.topics.iter().map(|row| row.error_code).collect();
    assert_eq!(codes, [0, 37]);
    assert_eq!(plan.response.topics[0].num_partitions, 2);
    assert!(plan.response.topics[0].topic_id.is_nil());
    assert!(world.controller.planned().topics().is_empty());
}

#[test]
fn pipelined_requests_see_each_other_and_abandoned_ones_are_forgotten() {
    let mut world = World::new();
    let request = CreateTopicsRequest::default().with_topics(vec![topic("a", 1, 1)]);
    let first = world.plan(|controller, context| controller.plan_create_topics(&request, context));
    let second = world.plan(|controller, context| controller.plan_create_topics(&request, context));
    assert_eq!((first.response.topics[0].error_code, second.response.topics[0].error_code), (0, 36));
    assert!(second.commands.is_empty());
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![name("a")]);
    let third = world.plan(|controller, context| controller.plan_delete_topics(&delete, 1, context));
    let fourth = world.plan(|controller, context| controller.plan_create_topics(&request, context));
    assert_eq!(
        fourth.response.topics[0].error_code, 0,
        "the topic was deleted in between, so it can be created again"
    );
    let id = first.response.topics[0].topic_id;
    assert_ne!(fourth.response.topics[0].topic_id, id, "a re-created topic has a new id");
    world.commit(first);
    world.commit(third);
    // Leadership is lost before the fourth plan is committed.
    world.controller = Controller::new(&world.state);
    assert!(world.state.topics().is_empty());
    let again = world.plan(|controller, context| controller.plan_create_topics(&request, context));
    assert_eq!(again.response.topics[0].error_code, 0);
    world.commit(again);
    assert_eq!(world.controller.planned(), &world.state);
}

#[test]
fn a_response_waits_for_leaders_and_fails_as_kafkas_does() {
    let mut world = World::new();
    let request = CreateTopicsRequest::default().with_topics(vec![topic("a", 2, 1), topic("b", 0, 1)]);
    let plan = world.plan(|controller, context| controller.plan_create_topics(&request, context));
    let awaited = plan.awaited.clone();
    let mut response = world.commit(plan);
    assert!(!is_ready(world.builder.current(), &awaited[0]));
    world.builder.leader_changed(&awaited[0], 0, Term(1), NodeId(1));
    assert!(!is_ready(world.builder.current(), &awaited[0]), "only one of the two partitions has a leader");
    world.builder.leader_changed(&awaited[0], 1, Term(1), NodeId(1));
    assert!(is_ready(world.builder.current(), &awaited[0]));
    assert!(is_ready(world.builder.current(), &Uuid::from_u128(77)), "a deleted topic counts as ready");
    response.fail(ResponseError::RequestTimedOut);
    assert_eq!(response.topics.iter().map(|row| row.error_code).collect::<Vec<_>>(), [7, 37]);
    assert!(world.state.topic("a").is_some(), "the topic exists despite the timeout");
}

#[test]
fn a_forwarded_retry_does_not_fail_with_topic_already_exists() {
    let mut world = World::new();
    let id = Some(RequestId { node: NodeId(2), incarnation: 1, sequence: 1 });
    let request = CreateTopicsRequest::default().with_topics(vec![topic("a", 1, 1)]);
    let plan = world.with_context(id, |controller, context| controller.plan_create_topics(&request, context));
    let created = world.commit(plan);
    let plan = world.with_context(id, |controller, context| controller.plan_create_topics(&request, context));
    assert!(plan.commands.is_empty());
    assert_eq!(plan.response, created);
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![name("a")]);
    let id = Some(RequestId { node: NodeId(2), incarnation: 1, sequence: 2 });
    for expected in [1, 0] {
        let plan =
            world.with_context(id, |controller, context| controller.plan_delete_topics(&delete, 1, context));
        assert_eq!(plan.commands.len() / 2, expected);
        assert_eq!(world.commit(plan).responses[0].error_code, 0);
    }
}

#[test]
fn every_error_of_delete_topics() {
    let state = |topic: Option<&str>, id: u128| {
        DeleteTopicState::default().with_name(topic.map(name)).with_topic_id(Uuid::from_u128(id))
    };
    let rows = [
        (vec![state(Some("a"), 0)], vec![0]),
        (vec![state(None, 1)], vec![0]),
        (vec![state(Some("no"), 0)], vec![3]),
        (vec![state(None, 9)], vec![100]),
        (vec![state(None, 0)], vec![42]),
        (vec![state(Some("a"), 1)], vec![42]),
        (vec![state(Some("a"), 0), state(Some("a"), 0)], vec![42]),
        (vec![state(None, 1), state(None, 1)], vec![42]),
        (vec![state(None, 1), state(Some("a"), 0)], vec![0, 42]),
    ];
    for (topics, codes) in rows {
        let mut world = World::new();
        world.create(vec![topic("a", 1, 1)]);
        let request = DeleteTopicsRequest::default().with_topics(topics.clone());
        let plan = world.plan(|controller, context| controller.plan_delete_topics(&request, 6, context));
        let response = world.commit(plan);
        let found: Vec<i16> = response.responses.iter().map(|row| row.error_code).collect();
        assert_eq!(found, codes, "{topics:?}");
        if found == [0] {
            let row = &response.responses[0];
            assert_eq!((row.name.as_ref(), row.topic_id), (Some(&name("a")), Uuid::from_u128(1)));
            assert!(world.state.topics().is_empty());
        }
    }
    for (version, code) in [(1, 42), (3, 73), (6, 73)] {
        let mut world = World::with(1, &[("delete.topic.enable", "false")]);
        let request = DeleteTopicsRequest::default()
            .with_topic_names(vec![name("a")])
            .with_topics(vec![state(Some("a"), 0)]);
        let plan =
            world.plan(|controller, context| controller.plan_delete_topics(&request, version, context));
        assert_eq!(plan.response.responses[0].error_code, code);
    }
}

#[test]
fn every_error_of_create_partitions() {
    let to = |count| {
        CreatePartitionsTopic::default().with_name(name("a")).with_count(count).with_assignments(None)
    };
    let assign = |brokers: &[&[i32]]| {
        let row = |ids: &&[i32]| {
            CreatePartitionsAssignment::default()
                .with_broker_ids(ids.iter().map(|id| BrokerId(*id)).collect())
        };
        Some(brokers.iter().map(row).collect::<Vec<_>>())
    };
    let rows = [
        (vec![to(3)], vec![0], 3),
        (vec![to(3).with_assignments(assign(&[&[2]]))], vec![0], 3),
        (vec![to(2)], vec![37], 2),
        (vec![to(1)], vec![37], 2),
        (vec![to(i32::MIN)], vec![37], 2),
        (vec![to(i32::MAX)], vec![44], 2),
        (vec![to(3).with_name(name("no"))], vec![3], 2),
        (vec![to(3), to(4)], vec![42], 2),
        (vec![to(4).with_assignments(assign(&[&[1]]))], vec![39], 2),
        (vec![to(3).with_assignments(assign(&[&[1, 2]]))], vec![39], 2),
        (vec![to(3).with_assignments(assign(&[&[8]]))], vec![39], 2),
        (vec![to(3).with_assignments(assign(&[]))], vec![39], 2),
    ];
    for (topics, codes, partitions) in rows {
        let mut world = World::with(2, &[]);
        world.create(vec![topic("a", 2, 1)]);
        for validate_only in [true, false] {
            let request = CreatePartitionsRequest::default()
                .with_topics(topics.clone())
                .with_validate_only(validate_only);
            let plan = world.plan(|controller, context| controller.plan_create_partitions(&request, context));
            assert!(!validate_only || plan.commands.is_empty());
            let found: Vec<i16> = world.commit(plan).results.iter().map(|row| row.error_code).collect();
            assert_eq!(found, codes, "{topics:?}");
        }
        assert_eq!(world.state.topic("a").unwrap().partitions.len(), partitions);
    }
}

fn alter(
    kind: i8,
    resource: &str,
    configs: &[(&str, i8, Option<&str>)],
) -> incremental::AlterConfigsResource {
    let config = |(key, operation, value): &(&str, i8, Option<&str>)| {
        incremental::AlterableConfig::default()
            .with_name(text(key))
            .with_config_operation(*operation)
            .with_value(value.map(text))
    };
    incremental::AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(resource))
        .with_configs(configs.iter().map(config).collect())
}

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

#[test]
fn incremental_changes_of_a_topic() {
    let mut world = World::new();
    world.create(vec![with_config(topic("a", 1, 1), "retention.ms", Some("5"))]);
    let list = "leader.replication.throttled.replicas";
    let set = world.incremental(vec![alter(
        2,
        "a",
        &[("segment.ms", SET, Some("7")), ("retention.ms", DELETE, None)],
    )]);
    assert_eq!(set[0].0, 0);
    assert_eq!(world.topic_configs("a"), BTreeMap::from([("segment.ms", "7")]));
    world.incremental(vec![alter(
        2,
        "a",
        &[(list, APPEND, Some("0:1")), ("cleanup.policy", APPEND, Some("delete"))],
    )]);
    world.incremental(vec![alter(2, "a", &[(list, APPEND, Some("0:1,1:1"))])]);
    assert_eq!(world.topic_configs("a")[list], "0:1,1:1");
    world.incremental(vec![alter(2, "a", &[(list, SUBTRACT, Some("0:1"))])]);
    assert_eq!(world.topic_configs("a")[list], "1:1");
    assert_eq!(world.topic_configs("a")["cleanup.policy"], "delete", "the value is appended to the default");
    let nothing =
        world.incremental(vec![alter(2, "a", &[("retention.ms", DELETE, None), ("no.such", DELETE, None)])]);
    assert_eq!(nothing[0].0, 0);
}

#[test]
fn every_error_of_alter_configs() {
    let rows = [
        (alter(2, "no", &[("retention.ms", SET, Some("1"))]), 3, "The topic 'no' does not exist."),
        (alter(2, "a", &[("no.such", SET, Some("1"))]), 40, "Unknown topic config name"),
        (alter(2, "a", &[("retention.ms", SET, Some("x"))]), 40, "Not a number"),
        (alter(2, "a", &[("retention.ms", SET, None)]), 42, "Null value not supported for : retention.ms"),
        (alter(2, "a", &[("retention.ms", 9, Some("1"))]), 42, "Unknown operation type id 9"),
        (alter(2, "a", &[("retention.ms", APPEND, Some("1"))]), 40, "Can't APPEND to key retention.ms"),
        (alter(2, "a", &[("cleanup.policy", APPEND, Some("compact"))]), 40, "once every node"),
        (
            alter(2, "a", &[("retention.ms", SET, Some("1")), ("retention.ms", SET, Some("2"))]),
            42,
            "duplicate config keys : retention.ms",
        ),
        (alter(2, "__consumer_offsets", &[("cleanup.policy", SET, Some("delete"))]), 40, "set by the broker"),
        (alter(4, "1", &[("num.partitions", SET, Some("2"))]), 42, "Cannot update these configs dynamically"),
        (alter(4, "", &[("listeners", SET, Some("x"))]), 42, "broker id must be specified: [listeners]"),
        (alter(4, "1", &[("no.such", SET, Some("2"))]), 40, "Unknown broker config name"),
        (alter(4, "1", &[("log.retention.ms", SET, Some("x"))]), 42, "Not a number"),
        (alter(4, "9", &[("log.retention.ms", SET, Some("1"))]), 102, "No broker with id 9 found."),
        (alter(4, "one", &[("log.retention.ms", SET, Some("1"))]), 42, "Node id must be an integer"),
        (alter(8, "1", &[]), 42, "Resource type 8 is not supported"),
        (alter(64, "m", &[]), 42, "Resource type 64 is not supported"),
        (alter(32, "g", &[]), 42, "once every node of the cluster has been upgraded"),
    ];
    for (resource, code, message) in rows {
        let mut world = World::new();
        world.create(vec![topic("a", 1, 1)]);
        let offsets =
            world.plan(|controller, context| controller.plan_auto_creation(&[CONSUMER_OFFSETS], context));
        world.commit(offsets);
        let before = world.state.clone();
        let row = world.incremental(vec![resource.clone()]).remove(0);
        assert_eq!(row.0, code, "{resource:?}: {}", row.1);
        assert!(row.1.contains(message), "{resource:?}: {}", row.1);
        assert_eq!(world.state, before);
    }
    let mut world = World::new();
    let twice = vec![alter(4, "", &[]), alter(4, "", &[])];
    assert_eq!(world.incremental(twice)[1], (42, "Each resource must appear at most once.".to_owned()));
}

#[test]
fn brokers_and_the_cluster_have_configs_of_their_own() {
    let mut world = World::with(2, &[]);
    let set = |value| [("log.retention.ms", SET, Some(value))];
    let rows =
        world.incremental(vec![alter(4, "", &set("9")), alter(4, "1", &set("8")), alter(4, "2", &set("7"))]);
    assert!(rows.iter().all(|row| row.0 == 0), "{rows:?}");
    let snapshot = world.builder.publish().unwrap();
    assert_eq!(snapshot.layers.effective("log.retention.ms").as_deref(), Some("8"));
    world.incremental(vec![alter(4, "1", &[("log.retention.ms", DELETE, None)])]);
    let snapshot = world.builder.publish().unwrap();
    assert_eq!(snapshot.layers.effective("log.retention.ms").as_deref(), Some("9"));
}

#[test]
fn legacy_alter_configs_removes_unlisted_configs() {
    let mut world = World::new();
    world.create(vec![with_config(topic("a", 1, 1), "retention.ms", Some("5"))]);
    let offsets =
        world.plan(|controller, context| controller.plan_auto_creation(&[CONSUMER_OFFSETS], context));
    world.commit(offsets);
    let config = legacy::AlterableConfig::default().with_name(text("segment.ms")).with_value(Some(text("7")));
    let resource = |topic: &str| {
        legacy::AlterConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(text(topic))
            .with_configs(vec![config.clone()])
    };
    let request =
        AlterConfigsRequest::default().with_resources(vec![resource("a"), resource("__consumer_offsets")]);
    let only = request.clone().with_validate_only(true);
    let plan = world.plan(|controller, context| controller.plan_alter_configs(&only, context));
    assert!(plan.commands.is_empty());
    let plan = world.plan(|controller, context| controller.plan_alter_configs(&request, context));
    let response = world.commit(plan);
    assert!(response.responses.iter().all(|row| row.error_code == 0), "{response:?}");
    assert_eq!(world.topic_configs("a"), BTreeMap::from([("segment.ms", "7")]));
    let internal = world.topic_configs("__consumer_offsets");
    assert_eq!(internal, BTreeMap::from([("cleanup.policy", "compact"), ("segment.ms", "7")]));
}

#[test]
fn topics_are_auto_created() {
    let mut world = World::with(1, &[("num.partitions", "2"), ("offsets.topic.num.partitions", "5")]);
    let names = ["a", "b", "__consumer_offsets", "__transaction_state"];
    let plan = world.plan(|controller, context| controller.plan_auto_creation(&names, context));
    assert_eq!(plan.awaited.len(), 3);
    let failed = world.commit(plan);
    assert_eq!(failed, [("__transaction_state".to_owned(), ResponseError::InvalidTopicException)]);
    assert_eq!(world.state.topic("b").unwrap().partitions.len(), 2);
    assert_eq!(world.state.topic("__consumer_offsets").unwrap().partitions.len(), 5);
    assert_eq!(world.topic_configs("__consumer_offsets")["cleanup.policy"], "compact");
    let config = &world.builder.current().topic("__consumer_offsets").unwrap().config;
    assert!(config.cleanup_compact && !config.cleanup_delete);
    assert_eq!(config.segment_bytes, 104_857_600);
    let again = world.plan(|controller, context| controller.plan_auto_creation(&["a"], context));
    assert!(again.commands.is_empty() && again.response.is_empty());
    assert_eq!(again.awaited.len(), 1, "an existing topic is still awaited");
}

/// Returns the level of `transaction.version` and the features epoch, as reported to clients.
fn reported(world: &World) -> (i16, i16) {
    let features = world.builder.current().features;
    (features.transaction_version, features.epoch)
}

#[test]
fn update_features_changes_feature_levels() {
    let mut world = World::new();
    let update = |world: &mut World, feature: &str, level, upgrade_type, validate_only| {
        let update = FeatureUpdateKey::default()
            .with_feature(text(feature))
            .with_max_version_level(level)
            .with_upgrade_type(upgrade_type);
        let request = UpdateFeaturesRequest::default()
            .with_feature_updates(vec![update])
            .with_validate_only(validate_only);
        let plan = world.plan(|controller, context| controller.plan_feature_updates(&request, 2, context));
        let response = world.commit(plan);
        (response.error_code, response.error_message.map(|reason| reason.to_string()).unwrap_or_default())
    };
    const NAME: &str = "transaction.version";
    let (code, reason) = update(&mut world, NAME, 2, 1, false);
    assert!(code == 95 && reason.contains("once every node of the cluster has been upgraded"), "{reason}");
    let newer = |world: &mut World| {
        let plan = world.plan(|controller, _| controller.plan_features(u16::MAX, false));
        world.commit(plan);
    };
    newer(&mut world);
    assert_eq!(reported(&world), (2, 1));
    for (feature, level, upgrade_type, expected) in [
        (NAME, 3, 1, "only supports versions 0-2"),
        (NAME, -1, 1, "cannot be less than 0"),
        (NAME, 1, 1, "Can't downgrade the version"),
        (NAME, 2, 9, "does not support the given upgrade type"),
        ("group.version", 2, 1, "only supports versions 0-1"),
        ("no.such.version", 1, 1, "does not support this feature"),
    ] {
        let (code, reason) = update(&mut world, feature, level, upgrade_type, false);
        assert!(code == 95 && reason.contains(expected), "{feature} {level}: {reason}");
    }
    assert_eq!(update(&mut world, NAME, 1, 2, true).0, 0);
    assert_eq!(reported(&world), (2, 1), "validate_only changes nothing");
    assert_eq!(update(&mut world, NAME, 0, 2, false).0, 0);
    newer(&mut world);
    assert_eq!(reported(&world), (0, 2), "the administrator's level is kept");
    assert!(update(&mut world, NAME, 1, 2, false).1.contains("Can't downgrade to a newer version"));
    assert_eq!(update(&mut world, NAME, 2, 1, false).0, 0);
    assert_eq!(reported(&world), (2, 3), "the features epoch never decreases");
    // An older node joins before any transaction has been used.
    let older = world.plan(|controller, _| controller.plan_feature_revocation(1));
    world.commit(older);
    assert_eq!(reported(&world), (0, 4));
    newer(&mut world);
    let names = ["__transaction_state"];
    let plan = world.plan(|controller, context| controller.plan_auto_creation(&names, context));
    assert!(world.commit(plan).is_empty());
    let configs = world.topic_configs(names[0]);
    assert_eq!((configs["cleanup.policy"], configs["min.insync.replicas"]), ("compact", "2"));
    assert_eq!(configs["compression.type"], "uncompressed");
    assert_eq!(world.state.topic(names[0]).unwrap().partitions.len(), 50);
    assert!(world.builder.current().has_transactions);
    let older = world.plan(|controller, _| controller.plan_feature_revocation(1));
    assert!(
        older.commands.iter().all(|command| !format!("{command:?}").contains("transaction")),
        "{older:?}"
    );
}

#[test]
fn subscriptions_wait_for_every_node_raise_the_formats_and_are_limited() {
    use chronik_net_codec::peer_protocol::{CLIENT_METRICS_FROM, KAFKA_4_4_FROM};
    const SET: i8 = 0;
    const DELETE: i8 = 1;
    const APPEND: i8 = 2;
    let resource = |name: &str, operation, key: &str, value: &str| {
        let config =
            incremental::AlterableConfig::default().with_name(text(key)).with_value(Some(text(value)));
        incremental::AlterConfigsResource::default()
            .with_resource_type(configs::RESOURCE_CLIENT_METRICS)
            .with_resource_name(text(name))
            .with_configs(vec![config.with_config_operation(operation)])
    };
    let code = |world: &mut World, resource| world.incremental(vec![resource])[0].0;
    let oldest_node = |world: &mut World, version| {
        for plan in [
            world.controller.plan_feature_revocation(version),
            world.controller.plan_features(version, false),
        ] {
            world.commit(plan);
        }
    };
    let image_version = |world: &World| crate::image::encode(&world.state)[8];
    let mut world = World::new();
    for version in [KAFKA_4_4_FROM, CLIENT_METRICS_FROM, KAFKA_4_4_FROM] {
        oldest_node(&mut world, version);
        assert_eq!(image_version(&world), 1);
    }
    assert!(world.incremental(vec![resource("s", SET, "metrics", "a")])[0].1.contains("upgraded"));
    oldest_node(&mut world, CLIENT_METRICS_FROM);
    assert_eq!(code(&mut world, resource("", SET, "metrics", "a")), 42);
    assert_eq!(code(&mut world, resource("s", SET, "metric", "a")), 42);
    assert_eq!(code(&mut world, resource("s", DELETE, "metrics", "")), 0);
    assert!(!world.builder.current().has_client_metrics, "nothing has been created");

    assert_eq!(["a", "b"].map(|prefix| code(&mut world, resource("s", APPEND, "metrics", prefix))), [0, 0]);
    assert_eq!(world.builder.current().subscriptions.configs["s"]["metrics"], "a,b");
    let stored = crate::image::decode(&crate::image::encode(&world.state)).unwrap();
    let mut restarted = SnapshotBuilder::new(NodeId(1), 1, ConfigMap::new());
    restarted.reset(&stored);
    assert!(restarted.current().subscriptions.select(&Default::default()).includes("b"));
    assert_eq!(code(&mut world, resource("s", DELETE, "metrics", "")), 0);
    oldest_node(&mut world, KAFKA_4_4_FROM);
    let snapshot = world.builder.current();
    assert!(snapshot.subscriptions.configs.is_empty() && snapshot.has_client_metrics);
    assert_eq!(image_version(&world), 9);

    let most = crate::client_metrics::SUBSCRIPTIONS_MAX;
    let rows = world.incremental((0..=most).map(|n| resource(&n.to_string(), SET, "metrics", "*")).collect());
    assert_eq!((world.state.subscriptions.len(), rows[most].0), (most, 44));
    assert_eq!(code(&mut world, resource("0", SET, "metrics", "a")), 0);
}

#[test]
fn producer_id_blocks_never_overlap() {
    let mut world = World::new();
    let first = world.plan(|controller, _| controller.plan_producer_ids(NodeId(1)));
    let second = world.plan(|controller, _| controller.plan_producer_ids(NodeId(1)));
    assert_eq!((first.response, second.response), ((0, 1000), (1000, 1000)));
    world.commit(first);
    world.commit(second);
    assert_eq!(world.state.next_producer_id(), 2000);
}

#[test]
fn the_cluster_id_is_assigned_once_and_brokers_register_only_on_change() {
    let mut world = World::with(0, &[]);
    let plan = world.plan(|controller, context| controller.plan_cluster_id(&[], context.random));
    world.commit(plan);
    let id = world.state.cluster_id().unwrap().to_string();
    assert_eq!(id.len(), 22);
    let again = world.plan(|controller, context| controller.plan_cluster_id(&[], context.random));
    assert!(again.commands.is_empty());
    let broker = Broker {
        directory: Uuid::nil(),
        incarnation: Uuid::from_u128(1),
        rack: None,
        listeners: BTreeMap::from([("PLAINTEXT".to_owned(), endpoint("h", 1))]),
        raft: None,
    };
    let plan = world.plan(|controller, _| controller.plan_registration(NodeId(1), &broker));
    world.commit(plan);
    let again = world.plan(|controller, _| controller.plan_registration(NodeId(1), &broker));
    assert!(again.commands.is_empty());
}

#[test]
fn ids_are_written_as_kafka_writes_them() {
    // From Kafka's Uuid.toString of (0x0123456789abcdef, 0xfedcba9876543210).
    let id = Uuid::from_u128(0x0123_4567_89ab_cdef_fedc_ba98_7654_3210);
    assert_eq!(uuid_base64(&id), "ASNFZ4mrze_-3LqYdlQyEA");
    assert_eq!(uuid_base64(&Uuid::nil()), "AAAAAAAAAAAAAAAAAAAAAA");
}

#[test]
fn three_thousand_topics_in_one_request() {
    let mut world = World::new();
    let topics = (0..3000).map(|number| topic(&format!("topic-{number}"), 1, 1)).collect();
    let response = world.create(topics);
    assert!(response.topics.iter().all(|row| row.error_code == 0));
    assert_eq!(world.state.topics().len(), 3000);
    let groups: BTreeSet<RaftGroupId> =
        world.state.topics().values().map(|topic| topic.partitions[0].group).collect();
    assert_eq!(groups.len(), 3000);
    assert_eq!(world.state.next_ids(), (RaftGroupId(3001), PeerId(3002)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// For any sequence of requests, with commits lagging behind, every command applies without a conflict.
    #[test]
    fn plans_never_conflict(steps in prop::collection::vec((0u8..6, 0usize..4, 1i32..4), 0..60)) {
        let names = ["a", "b.c", "b_c", "__consumer_offsets"];
        let mut world = World::with(2, &[("offsets.topic.num.partitions", "2")]);
        let mut in_flight: std::collections::VecDeque<Plan<()>> = std::collections::VecDeque::new();
        for (kind, which, count) in steps {
            let plan = match kind {
                0 | 1 => {
                    let request = CreateTopicsRequest::default().with_topics(vec![topic(names[which], count, 1)]);
                    strip(world.plan(|controller, context| controller.plan_create_topics(&request, context)))
                }
                2 => {
                    let request = DeleteTopicsRequest::default().with_topic_names(vec![name(names[which])]);
                    strip(world.plan(|controller, context| controller.plan_delete_topics(&request, 3, context)))
                }
                3 => {
                    let grown = CreatePartitionsTopic::default().with_name(name(names[which])).with_count(count);
                    let request = CreatePartitionsRequest::default().with_topics(vec![grown.with_assignments(None)]);
                    strip(world.plan(|controller, context| controller.plan_create_partitions(&request, context)))
                }
                4 => strip(world.plan(|controller, context| controller.plan_auto_creation(&names[which..], context))),
                _ => {
                    if let Some(plan) = in_flight.pop_front() {
                        world.commit(plan);
                    }
                    continue;
                }
            };
            if !plan.commands.is_empty() {
                in_flight.push_back(plan);
            }
        }
        while let Some(plan) = in_flight.pop_front() {
            world.commit(plan);
        }
        prop_assert_eq!(world.controller.planned(), &world.state);
        prop_assert_eq!(world.builder.current().topics.len(), world.state.topics().len());
    }
}

fn strip<R>(plan: Plan<R>) -> Plan<()> {
    Plan { commands: plan.commands, response: (), awaited: plan.awaited }
}
