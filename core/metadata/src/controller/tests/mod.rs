//! Tests of the controller: each of Kafka's errors, pipelined requests that see each other's effects, and
//! retries.

mod alter_configs;
mod racks;
mod recovery;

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
pub(super) struct ControllerFixture {
    pub(super) state: MetadataState,
    pub(super) builder: SnapshotBuilder,
    pub(super) controller: Controller,
    random_counter: u128,
}

impl ControllerFixture {
    pub(super) fn with_brokers(brokers: i32, static_configs: &[(&str, &str)]) -> Self {
        // The same value as in the configuration of a single node.
        let static_configs = [("offsets.topic.replication.factor", "1")].iter().chain(static_configs);
        let static_configs: ConfigMap =
            static_configs.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let mut state = MetadataState::default();
        let mut builder = SnapshotBuilder::new(NodeId(1), 1, static_configs);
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
        Self::with_brokers(1, &[])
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
            self.controller.on_plan_committed(&self.state);
        }
        plan.response
    }

    pub(super) fn create_topics(&mut self, topics: Vec<CreatableTopic>) -> CreateTopicsResponse {
        let request = CreateTopicsRequest::default().with_topics(topics);
        let plan = self.plan(|controller, context| controller.plan_create_topics(&request, context));
        self.commit(plan)
    }

    fn incremental_alter_configs(
        &mut self,
        resources: Vec<incremental::AlterConfigsResource>,
    ) -> Vec<(i16, String)> {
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

pub(super) fn topic_with_assignments(topic_name: &str, assignments: &[(i32, &[i32])]) -> CreatableTopic {
    let assignment = |(index, brokers): &(i32, &[i32])| {
        CreatableReplicaAssignment::default()
            .with_partition_index(*index)
            .with_broker_ids(brokers.iter().map(|id| BrokerId(*id)).collect())
    };
    topic(topic_name, -1, -1).with_assignments(assignments.iter().map(assignment).collect())
}

fn config_resource(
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

#[test]
fn topics_are_created_with_defaults_configs_and_ids() {
    let mut fixture =
        ControllerFixture::with_brokers(3, &[("num.partitions", "4"), ("default.replication.factor", "2")]);
    let response = fixture.create_topics(vec![with_config(topic("a", -1, -1), "retention.ms", Some("5"))]);
    let row = &response.topics[0];
    assert_eq!((row.error_code, row.num_partitions, row.replication_factor), (0, 4, 2));
    assert_eq!(row.topic_id, fixture.state.topic("a").unwrap().id);
    let configs = row.configs.as_ref().unwrap();
    assert_eq!(configs.len(), 46);
    let config = |key: &str| configs.iter().find(|config| &*config.name == key).unwrap();
    assert_eq!(
        (config("retention.ms").value.as_deref(), config("retention.ms").config_source),
        (Some("5"), 1)
    );
    assert_eq!(
        (config("segment.ms").value.as_deref(), config("segment.ms").config_source),
        (Some("604800000"), 5)
    );
    let partitions = &fixture.state.topic("a").unwrap().partitions;
    let preferred_leaders: BTreeSet<NodeId> =
        partitions.iter().map(|partition| partition.replicas[0].node).collect();
    assert_eq!(preferred_leaders.len(), 3, "leaders are spread");
    assert!(partitions.iter().all(|partition| partition.first_leader == partition.replicas[0].node));
}

#[test]
fn the_default_replication_factor_follows_the_cluster_unless_it_is_set() {
    let factor = |fixture: &mut ControllerFixture| {
        fixture.create_topics(vec![topic("t", 1, -1)]).topics[0].replication_factor
    };
    assert_eq!(
        [1, 2, 3, 5].map(|brokers| factor(&mut ControllerFixture::with_brokers(brokers, &[]))),
        [1, 2, 3, 3]
    );
    let in_file = [("default.replication.factor", "1")];
    assert_eq!(factor(&mut ControllerFixture::with_brokers(5, &in_file)), 1);
    let mut fixture = ControllerFixture::with_brokers(5, &in_file);
    assert_eq!(
        fixture.incremental_alter_configs(vec![config_resource(
            4,
            "",
            &[("default.replication.factor", 0, Some("4"))]
        )])[0]
            .0,
        0
    );
    assert_eq!(factor(&mut fixture), 4);
}

#[test]
fn deleting_a_topic_lowers_its_brokers_load() {
    let mut fixture = ControllerFixture::with_brokers(3, &[]);
    let broker_of = |fixture: &mut ControllerFixture, name: &str| {
        fixture.create_topics(vec![topic(name, 1, 1)]);
        fixture.state.topic(name).unwrap().partitions[0].replicas[0].node.0
    };
    assert_eq!(["a", "b", "c"].map(|name| broker_of(&mut fixture, name)), [1, 2, 3]);
    let request =
        DeleteTopicsRequest::default().with_topic_names(vec![TopicName(StrBytes::from_static_str("b"))]);
    let plan = fixture.plan(|controller, context| controller.plan_delete_topics(&request, 3, context));
    fixture.commit(plan);
    assert_eq!(broker_of(&mut fixture, "d"), 2);
}

/// During a rolling restart, topics with three replicas can still be created. A topic is rejected only if its
/// partitions would lack a quorum.
#[test]
fn unreachable_brokers_get_replicas_only_if_too_few_others_are_live() {
    let mut fixture = ControllerFixture::with_brokers(3, &[]);
    fixture.builder.set_broker_reachable(NodeId(3), false);
    let response = fixture.create_topics(vec![topic("two", 6, 2), topic("three", 6, 3)]);
    assert!(response.topics.iter().all(|row| row.error_code == 0), "{response:?}");
    let nodes = |topic: &str| -> Vec<Vec<i32>> {
        let partitions = &fixture.state.topic(topic).unwrap().partitions;
        partitions.iter().map(|at| at.replicas.iter().map(|replica| replica.node.0).collect()).collect()
    };
    assert!(nodes("two").iter().all(|replicas| !replicas.contains(&3)), "{:?}", nodes("two"));
    assert!(
        nodes("three").iter().all(|replicas| replicas[2] == 3),
        "the unreachable broker must be the last replica, not the preferred leader"
    );
    let mut fixture = ControllerFixture::with_brokers(3, &[]);
    fixture.builder.set_broker_reachable(NodeId(2), false);
    fixture.builder.set_broker_reachable(NodeId(3), false);
    let response = fixture.create_topics(vec![topic("three", 1, 3), topic("one", 3, 1)]);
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
        (
            topic_with_assignments("t", &[(0, &[1])]).with_num_partitions(1),
            42,
            "numPartitions was not set to -1",
        ),
        (
            topic_with_assignments("t", &[(0, &[1])]).with_replication_factor(1),
            42,
            "replication factor was not set to -1",
        ),
        (topic_with_assignments("t", &[(0, &[])]), 39, "empty replica list"),
        (topic_with_assignments("t", &[(0, &[1, 1])]), 39, "the broker 1 more than once"),
        (topic_with_assignments("t", &[(0, &[9])]), 39, "broker 9, but no such broker is registered"),
        (
            topic_with_assignments("t", &[(0, &[1]), (1, &[1, 2])]),
            39,
            "not consistent with previous partitions",
        ),
        (topic_with_assignments("t", &[(0, &[1]), (2, &[2])]), 39, "consecutive 0-based integer sequence"),
        (
            topic_with_assignments("t", &[(0, &[1]), (0, &[2])]),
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
        let mut fixture = ControllerFixture::with_brokers(3, &[]);
        fixture.create_topics(vec![topic("exists", 1, 1), topic("dot.ted", 1, 1)]);
        let before = fixture.state.clone();
        let described = format!("{request:?}");
        let row = fixture.create_topics(vec![request]).topics.remove(0);
        assert_eq!(row.error_code, code, "{described}");
        let found = row.error_message.unwrap().to_string();
        assert!(found.contains(message), "{described}: {found}");
        assert_eq!(fixture.state, before);
        assert_eq!(fixture.controller.speculative_state(), &before, "nothing is left in flight");
    }
}

#[test]
fn valid_topics_are_created_despite_invalid_ones_and_duplicates_are_reported_once() {
    let mut fixture = ControllerFixture::new();
    let topics = vec![topic("a", 1, 1), topic("twice", 1, 1), topic("b", 0, 1), topic("twice", 2, 1)];
    let response = fixture.create_topics(topics);
    let rows: BTreeMap<String, i16> =
        response.topics.iter().map(|row| (row.name.to_string(), row.error_code)).collect();
    assert_eq!(response.topics.len(), 3);
    assert_eq!(rows, BTreeMap::from([("a".into(), 0), ("twice".into(), 42), ("b".into(), 37)]));
    assert_eq!(fixture.state.topics().len(), 1);
    // If two names in one request collide, the second is rejected.
    let response = fixture.create_topics(vec![topic("x.y", 1, 1), topic("x_y", 1, 1)]);
    assert_eq!(response.topics.iter().map(|row| row.error_code).collect::<Vec<_>>(), [0, 17]);
}

#[test]
fn validate_only_creates_nothing() {
    let mut fixture = ControllerFixture::new();
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic("a", 2, 1), topic("b", 0, 1)])
        .with_validate_only(true);
    let plan = fixture.plan(|controller, context| controller.plan_create_topics(&request, context));
    assert!(plan.commands.is_empty() && plan.awaited.is_empty());
    let codes: Vec<i16> = plan.response.topics.iter().map(|row| row.error_code).collect();
    assert_eq!(codes, [0, 37]);
    assert_eq!(plan.response.topics[0].num_partitions, 2);
    assert!(plan.response.topics[0].topic_id.is_nil());
    assert!(fixture.controller.speculative_state().topics().is_empty());
}

#[test]
fn pipelined_requests_see_each_other_and_abandoned_ones_are_forgotten() {
    let mut fixture = ControllerFixture::new();
    let request = CreateTopicsRequest::default().with_topics(vec![topic("a", 1, 1)]);
    let first = fixture.plan(|controller, context| controller.plan_create_topics(&request, context));
    let second = fixture.plan(|controller, context| controller.plan_create_topics(&request, context));
    assert_eq!((first.response.topics[0].error_code, second.response.topics[0].error_code), (0, 36));
    assert!(second.commands.is_empty());
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![name("a")]);
    let third = fixture.plan(|controller, context| controller.plan_delete_topics(&delete, 1, context));
    let fourth = fixture.plan(|controller, context| controller.plan_create_topics(&request, context));
    assert_eq!(
        fourth.response.topics[0].error_code, 0,
        "the topic was deleted in between, so it can be created again"
    );
    let id = first.response.topics[0].topic_id;
    assert_ne!(fourth.response.topics[0].topic_id, id, "a re-created topic has a new id");
    fixture.commit(first);
    fixture.commit(third);
    // Leadership is lost before the fourth plan is committed.
    fixture.controller = Controller::new(&fixture.state);
    assert!(fixture.state.topics().is_empty());
    let again = fixture.plan(|controller, context| controller.plan_create_topics(&request, context));
    assert_eq!(again.response.topics[0].error_code, 0);
    fixture.commit(again);
    assert_eq!(fixture.controller.speculative_state(), &fixture.state);
}

#[test]
fn a_response_waits_for_leaders_and_fails_as_kafkas_does() {
    let mut fixture = ControllerFixture::new();
    let request = CreateTopicsRequest::default().with_topics(vec![topic("a", 2, 1), topic("b", 0, 1)]);
    let plan = fixture.plan(|controller, context| controller.plan_create_topics(&request, context));
    let awaited = plan.awaited.clone();
    let mut response = fixture.commit(plan);
    assert!(!is_ready(fixture.builder.current(), &awaited[0]));
    fixture.builder.leader_changed(&awaited[0], 0, Term(1), NodeId(1));
    assert!(!is_ready(fixture.builder.current(), &awaited[0]), "only one of the two partitions has a leader");
    fixture.builder.leader_changed(&awaited[0], 1, Term(1), NodeId(1));
    assert!(is_ready(fixture.builder.current(), &awaited[0]));
    assert!(is_ready(fixture.builder.current(), &Uuid::from_u128(77)), "a deleted topic counts as ready");
    response.fail(ResponseError::RequestTimedOut);
    assert_eq!(response.topics.iter().map(|row| row.error_code).collect::<Vec<_>>(), [7, 37]);
    assert!(fixture.state.topic("a").is_some(), "the topic exists despite the timeout");
}

#[test]
fn a_forwarded_retry_does_not_fail_with_topic_already_exists() {
    let mut fixture = ControllerFixture::new();
    let id = Some(RequestId { node: NodeId(2), incarnation: 1, sequence: 1 });
    let request = CreateTopicsRequest::default().with_topics(vec![topic("a", 1, 1)]);
    let plan =
        fixture.with_context(id, |controller, context| controller.plan_create_topics(&request, context));
    let created = fixture.commit(plan);
    let plan =
        fixture.with_context(id, |controller, context| controller.plan_create_topics(&request, context));
    assert!(plan.commands.is_empty());
    assert_eq!(plan.response, created);
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![name("a")]);
    let id = Some(RequestId { node: NodeId(2), incarnation: 1, sequence: 2 });
    for expected in [1, 0] {
        let plan = fixture
            .with_context(id, |controller, context| controller.plan_delete_topics(&delete, 1, context));
        assert_eq!(plan.commands.len() / 2, expected);
        assert_eq!(fixture.commit(plan).responses[0].error_code, 0);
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
        let mut fixture = ControllerFixture::new();
        fixture.create_topics(vec![topic("a", 1, 1)]);
        let request = DeleteTopicsRequest::default().with_topics(topics.clone());
        let plan = fixture.plan(|controller, context| controller.plan_delete_topics(&request, 6, context));
        let response = fixture.commit(plan);
        let found: Vec<i16> = response.responses.iter().map(|row| row.error_code).collect();
        assert_eq!(found, codes, "{topics:?}");
        if found == [0] {
            let row = &response.responses[0];
            assert_eq!((row.name.as_ref(), row.topic_id), (Some(&name("a")), Uuid::from_u128(1)));
            assert!(fixture.state.topics().is_empty());
        }
    }
    for (version, code) in [(1, 42), (3, 73), (6, 73)] {
        let mut fixture = ControllerFixture::with_brokers(1, &[("delete.topic.enable", "false")]);
        let request = DeleteTopicsRequest::default()
            .with_topic_names(vec![name("a")])
            .with_topics(vec![state(Some("a"), 0)]);
        let plan =
            fixture.plan(|controller, context| controller.plan_delete_topics(&request, version, context));
        assert_eq!(plan.response.responses[0].error_code, code);
    }
}

#[test]
fn every_error_of_create_partitions() {
    let grow_to = |count| {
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
        (vec![grow_to(3)], vec![0], 3),
        (vec![grow_to(3).with_assignments(assign(&[&[2]]))], vec![0], 3),
        (vec![grow_to(2)], vec![37], 2),
        (vec![grow_to(1)], vec![37], 2),
        (vec![grow_to(i32::MIN)], vec![37], 2),
        (vec![grow_to(i32::MAX)], vec![44], 2),
        (vec![grow_to(3).with_name(name("no"))], vec![3], 2),
        (vec![grow_to(3), grow_to(4)], vec![42], 2),
        (vec![grow_to(4).with_assignments(assign(&[&[1]]))], vec![39], 2),
        (vec![grow_to(3).with_assignments(assign(&[&[1, 2]]))], vec![39], 2),
        (vec![grow_to(3).with_assignments(assign(&[&[8]]))], vec![39], 2),
        (vec![grow_to(3).with_assignments(assign(&[]))], vec![39], 2),
    ];
    for (topics, codes, partitions) in rows {
        let mut fixture = ControllerFixture::with_brokers(2, &[]);
        fixture.create_topics(vec![topic("a", 2, 1)]);
        for validate_only in [true, false] {
            let request = CreatePartitionsRequest::default()
                .with_topics(topics.clone())
                .with_validate_only(validate_only);
            let plan =
                fixture.plan(|controller, context| controller.plan_create_partitions(&request, context));
            assert!(!validate_only || plan.commands.is_empty());
            let found: Vec<i16> = fixture.commit(plan).results.iter().map(|row| row.error_code).collect();
            assert_eq!(found, codes, "{topics:?}");
        }
        assert_eq!(fixture.state.topic("a").unwrap().partitions.len(), partitions);
    }
}

#[test]
fn topics_are_auto_created() {
    let mut fixture =
        ControllerFixture::with_brokers(1, &[("num.partitions", "2"), ("offsets.topic.num.partitions", "5")]);
    let names = ["a", "b", "__consumer_offsets", "__transaction_state"];
    let plan = fixture.plan(|controller, context| controller.plan_auto_creation(&names, context));
    assert_eq!(plan.awaited.len(), 3);
    let failed = fixture.commit(plan);
    assert_eq!(failed, [("__transaction_state".to_owned(), ResponseError::InvalidTopicException)]);
    assert_eq!(fixture.state.topic("b").unwrap().partitions.len(), 2);
    assert_eq!(fixture.state.topic("__consumer_offsets").unwrap().partitions.len(), 5);
    assert_eq!(fixture.topic_configs("__consumer_offsets")["cleanup.policy"], "compact");
    let config = &fixture.builder.current().topic("__consumer_offsets").unwrap().config;
    assert!(config.cleanup_compact && !config.cleanup_delete);
    assert_eq!(config.segment_bytes, 104_857_600);
    let again = fixture.plan(|controller, context| controller.plan_auto_creation(&["a"], context));
    assert!(again.commands.is_empty() && again.response.is_empty());
    assert_eq!(again.awaited.len(), 1, "an existing topic is still awaited");
}

/// Returns the level of `transaction.version` and the features epoch, as reported to clients.
fn reported_features(fixture: &ControllerFixture) -> (i16, i16) {
    let features = fixture.builder.current().features;
    (features.transaction_version, features.epoch)
}

#[test]
fn update_features_changes_feature_levels() {
    let mut fixture = ControllerFixture::new();
    let update = |fixture: &mut ControllerFixture, feature: &str, level, upgrade_type, validate_only| {
        let update = FeatureUpdateKey::default()
            .with_feature(text(feature))
            .with_max_version_level(level)
            .with_upgrade_type(upgrade_type);
        let request = UpdateFeaturesRequest::default()
            .with_feature_updates(vec![update])
            .with_validate_only(validate_only);
        let plan = fixture.plan(|controller, context| controller.plan_feature_updates(&request, 2, context));
        let response = fixture.commit(plan);
        (response.error_code, response.error_message.map(|reason| reason.to_string()).unwrap_or_default())
    };
    const NAME: &str = "transaction.version";
    let (code, reason) = update(&mut fixture, NAME, 2, 1, false);
    assert!(code == 95 && reason.contains("once every node of the cluster has been upgraded"), "{reason}");
    let enable_all_features = |fixture: &mut ControllerFixture| {
        let plan = fixture.plan(|controller, _| controller.plan_features(u16::MAX, false));
        fixture.commit(plan);
    };
    enable_all_features(&mut fixture);
    assert_eq!(reported_features(&fixture), (2, 1));
    for (feature, level, upgrade_type, expected) in [
        (NAME, 3, 1, "only supports versions 0-2"),
        (NAME, -1, 1, "cannot be less than 0"),
        (NAME, 1, 1, "Can't downgrade the version"),
        (NAME, 2, 9, "does not support the given upgrade type"),
        ("group.version", 2, 1, "only supports versions 0-1"),
        ("no.such.version", 1, 1, "does not support this feature"),
    ] {
        let (code, reason) = update(&mut fixture, feature, level, upgrade_type, false);
        assert!(code == 95 && reason.contains(expected), "{feature} {level}: {reason}");
    }
    assert_eq!(update(&mut fixture, NAME, 1, 2, true).0, 0);
    assert_eq!(reported_features(&fixture), (2, 1), "validate_only changes nothing");
    assert_eq!(update(&mut fixture, NAME, 0, 2, false).0, 0);
    enable_all_features(&mut fixture);
    assert_eq!(reported_features(&fixture), (0, 2), "the administrator's level is kept");
    assert!(update(&mut fixture, NAME, 1, 2, false).1.contains("Can't downgrade to a newer version"));
    assert_eq!(update(&mut fixture, NAME, 2, 1, false).0, 0);
    assert_eq!(reported_features(&fixture), (2, 3), "the features epoch never decreases");
    // An older node joins before any transaction has been used.
    let revocation = fixture.plan(|controller, _| controller.plan_feature_revocation(1));
    fixture.commit(revocation);
    assert_eq!(reported_features(&fixture), (0, 4));
    enable_all_features(&mut fixture);
    let names = ["__transaction_state"];
    let plan = fixture.plan(|controller, context| controller.plan_auto_creation(&names, context));
    assert!(fixture.commit(plan).is_empty());
    let configs = fixture.topic_configs(names[0]);
    assert_eq!((configs["cleanup.policy"], configs["min.insync.replicas"]), ("compact", "2"));
    assert_eq!(configs["compression.type"], "uncompressed");
    assert_eq!(fixture.state.topic(names[0]).unwrap().partitions.len(), 50);
    assert!(fixture.builder.current().has_transactions);
    let revocation = fixture.plan(|controller, _| controller.plan_feature_revocation(1));
    assert!(
        revocation.commands.iter().all(|command| !format!("{command:?}").contains("transaction")),
        "{revocation:?}"
    );
}

#[test]
fn subscriptions_need_upgraded_nodes_raise_the_image_version_and_are_limited() {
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
    let code =
        |fixture: &mut ControllerFixture, resource| fixture.incremental_alter_configs(vec![resource])[0].0;
    let set_oldest_node_version = |fixture: &mut ControllerFixture, version| {
        for plan in [
            fixture.controller.plan_feature_revocation(version),
            fixture.controller.plan_features(version, false),
        ] {
            fixture.commit(plan);
        }
    };
    let image_version = |fixture: &ControllerFixture| crate::image::encode(&fixture.state)[8];
    let mut fixture = ControllerFixture::new();
    for version in [KAFKA_4_4_FROM, CLIENT_METRICS_FROM, KAFKA_4_4_FROM] {
        set_oldest_node_version(&mut fixture, version);
        assert_eq!(image_version(&fixture), 1);
    }
    assert!(
        fixture.incremental_alter_configs(vec![resource("s", SET, "metrics", "a")])[0].1.contains("upgraded")
    );
    set_oldest_node_version(&mut fixture, CLIENT_METRICS_FROM);
    assert_eq!(code(&mut fixture, resource("", SET, "metrics", "a")), 42);
    assert_eq!(code(&mut fixture, resource("s", SET, "metric", "a")), 42);
    assert_eq!(code(&mut fixture, resource("s", DELETE, "metrics", "")), 0);
    assert!(!fixture.builder.current().has_client_metrics, "nothing has been created");

    assert_eq!(["a", "b"].map(|prefix| code(&mut fixture, resource("s", APPEND, "metrics", prefix))), [0, 0]);
    assert_eq!(fixture.builder.current().subscriptions.configs["s"]["metrics"], "a,b");
    let stored = crate::image::decode(&crate::image::encode(&fixture.state)).unwrap();
    let mut restarted = SnapshotBuilder::new(NodeId(1), 1, ConfigMap::new());
    restarted.reset(&stored);
    assert!(restarted.current().subscriptions.select(&Default::default()).includes("b"));
    assert_eq!(code(&mut fixture, resource("s", DELETE, "metrics", "")), 0);
    set_oldest_node_version(&mut fixture, KAFKA_4_4_FROM);
    let snapshot = fixture.builder.current();
    assert!(snapshot.subscriptions.configs.is_empty() && snapshot.has_client_metrics);
    assert_eq!(image_version(&fixture), 9);

    let subscriptions_max = crate::client_metrics::SUBSCRIPTIONS_MAX;
    let rows = fixture.incremental_alter_configs(
        (0..=subscriptions_max).map(|n| resource(&n.to_string(), SET, "metrics", "*")).collect(),
    );
    assert_eq!((fixture.state.subscriptions.len(), rows[subscriptions_max].0), (subscriptions_max, 44));
    assert_eq!(code(&mut fixture, resource("0", SET, "metrics", "a")), 0);
}

#[test]
fn producer_id_blocks_never_overlap() {
    let mut fixture = ControllerFixture::new();
    let first = fixture.plan(|controller, _| controller.plan_producer_ids(NodeId(1)));
    let second = fixture.plan(|controller, _| controller.plan_producer_ids(NodeId(1)));
    assert_eq!((first.response, second.response), ((0, 1000), (1000, 1000)));
    fixture.commit(first);
    fixture.commit(second);
    assert_eq!(fixture.state.next_producer_id(), 2000);
}

#[test]
fn the_cluster_id_is_assigned_once_and_brokers_register_only_on_change() {
    let mut fixture = ControllerFixture::with_brokers(0, &[]);
    let plan = fixture.plan(|controller, context| controller.plan_cluster_id(&[], context.random));
    fixture.commit(plan);
    let id = fixture.state.cluster_id().unwrap().to_string();
    assert_eq!(id.len(), 22);
    let again = fixture.plan(|controller, context| controller.plan_cluster_id(&[], context.random));
    assert!(again.commands.is_empty());
    let broker = Broker {
        directory: Uuid::nil(),
        incarnation: Uuid::from_u128(1),
        rack: None,
        listeners: BTreeMap::from([("PLAINTEXT".to_owned(), endpoint("h", 1))]),
        raft: None,
    };
    let plan = fixture.plan(|controller, _| controller.plan_registration(NodeId(1), &broker));
    fixture.commit(plan);
    let again = fixture.plan(|controller, _| controller.plan_registration(NodeId(1), &broker));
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
    let mut fixture = ControllerFixture::new();
    let topics = (0..3000).map(|number| topic(&format!("topic-{number}"), 1, 1)).collect();
    let response = fixture.create_topics(topics);
    assert!(response.topics.iter().all(|row| row.error_code == 0));
    assert_eq!(fixture.state.topics().len(), 3000);
    let groups: BTreeSet<RaftGroupId> =
        fixture.state.topics().values().map(|topic| topic.partitions[0].group).collect();
    assert_eq!(groups.len(), 3000);
    assert_eq!(fixture.state.next_ids(), (RaftGroupId(3001), PeerId(3002)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// For any sequence of requests, with commits lagging behind, every command applies without a conflict.
    #[test]
    fn plans_never_conflict(steps in prop::collection::vec((0u8..6, 0usize..4, 1i32..4), 0..60)) {
        let names = ["a", "b.c", "b_c", "__consumer_offsets"];
        let mut world = ControllerFixture::with_brokers(2, &[("offsets.topic.num.partitions", "2")]);
        let mut in_flight: std::collections::VecDeque<Plan<()>> = std::collections::VecDeque::new();
        for (kind, which, count) in steps {
            let plan = match kind {
                0 | 1 => {
                    let request = CreateTopicsRequest::default().with_topics(vec![topic(names[which], count, 1)]);
                    without_response(world.plan(|controller, context| controller.plan_create_topics(&request, context)))
                }
                2 => {
                    let request = DeleteTopicsRequest::default().with_topic_names(vec![name(names[which])]);
                    without_response(world.plan(|controller, context| controller.plan_delete_topics(&request, 3, context)))
                }
                3 => {
                    let grown = CreatePartitionsTopic::default().with_name(name(names[which])).with_count(count);
                    let request = CreatePartitionsRequest::default().with_topics(vec![grown.with_assignments(None)]);
                    without_response(world.plan(|controller, context| controller.plan_create_partitions(&request, context)))
                }
                4 => without_response(world.plan(|controller, context| controller.plan_auto_creation(&names[which..], context))),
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
        prop_assert_eq!(world.controller.speculative_state(), &world.state);
        prop_assert_eq!(world.builder.current().topics.len(), world.state.topics().len());
    }
}

fn without_response<R>(plan: Plan<R>) -> Plan<()> {
    Plan { commands: plan.commands, response: (), awaited: plan.awaited }
}
