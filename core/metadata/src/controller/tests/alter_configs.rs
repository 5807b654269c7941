//! Tests of AlterConfigs and IncrementalAlterConfigs for topics, brokers and the cluster.

use super::*;

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

#[test]
fn incremental_changes_of_a_topic() {
    let mut fixture = ControllerFixture::new();
    fixture.create_topics(vec![with_config(topic("a", 1, 1), "retention.ms", Some("5"))]);
    let list = "leader.replication.throttled.replicas";
    let set = fixture.incremental_alter_configs(vec![config_resource(
        2,
        "a",
        &[("segment.ms", SET, Some("7")), ("retention.ms", DELETE, None)],
    )]);
    assert_eq!(set[0].0, 0);
    assert_eq!(fixture.topic_configs("a"), BTreeMap::from([("segment.ms", "7")]));
    fixture.incremental_alter_configs(vec![config_resource(
        2,
        "a",
        &[(list, APPEND, Some("0:1")), ("cleanup.policy", APPEND, Some("delete"))],
    )]);
    fixture.incremental_alter_configs(vec![config_resource(2, "a", &[(list, APPEND, Some("0:1,1:1"))])]);
    assert_eq!(fixture.topic_configs("a")[list], "0:1,1:1");
    fixture.incremental_alter_configs(vec![config_resource(2, "a", &[(list, SUBTRACT, Some("0:1"))])]);
    assert_eq!(fixture.topic_configs("a")[list], "1:1");
    assert_eq!(
        fixture.topic_configs("a")["cleanup.policy"],
        "delete",
        "the value is appended to the default"
    );
    let nothing = fixture.incremental_alter_configs(vec![config_resource(
        2,
        "a",
        &[("retention.ms", DELETE, None), ("no.such", DELETE, None)],
    )]);
    assert_eq!(nothing[0].0, 0);
}

#[test]
fn every_error_of_alter_configs() {
    let rows = [
        (config_resource(2, "no", &[("retention.ms", SET, Some("1"))]), 3, "The topic 'no' does not exist."),
        (config_resource(2, "a", &[("no.such", SET, Some("1"))]), 40, "Unknown topic config name"),
        (config_resource(2, "a", &[("retention.ms", SET, Some("x"))]), 40, "Not a number"),
        (
            config_resource(2, "a", &[("retention.ms", SET, None)]),
            42,
            "Null value not supported for : retention.ms",
        ),
        (config_resource(2, "a", &[("retention.ms", 9, Some("1"))]), 42, "Unknown operation type id 9"),
        (
            config_resource(2, "a", &[("retention.ms", APPEND, Some("1"))]),
            40,
            "Can't APPEND to key retention.ms",
        ),
        (config_resource(2, "a", &[("cleanup.policy", APPEND, Some("compact"))]), 40, "once every node"),
        (
            config_resource(2, "a", &[("retention.ms", SET, Some("1")), ("retention.ms", SET, Some("2"))]),
            42,
            "duplicate config keys : retention.ms",
        ),
        (
            config_resource(2, "__consumer_offsets", &[("cleanup.policy", SET, Some("delete"))]),
            40,
            "set by the broker",
        ),
        (
            config_resource(4, "1", &[("num.partitions", SET, Some("2"))]),
            42,
            "Cannot update these configs dynamically",
        ),
        (
            config_resource(4, "", &[("listeners", SET, Some("x"))]),
            42,
            "broker id must be specified: [listeners]",
        ),
        (config_resource(4, "1", &[("no.such", SET, Some("2"))]), 40, "Unknown broker config name"),
        (config_resource(4, "1", &[("log.retention.ms", SET, Some("x"))]), 42, "Not a number"),
        (config_resource(4, "9", &[("log.retention.ms", SET, Some("1"))]), 102, "No broker with id 9 found."),
        (
            config_resource(4, "one", &[("log.retention.ms", SET, Some("1"))]),
            42,
            "Node id must be an integer",
        ),
        (config_resource(8, "1", &[]), 42, "Resource type 8 is not supported"),
        (config_resource(64, "m", &[]), 42, "Resource type 64 is not supported"),
        (config_resource(32, "g", &[]), 42, "once every node of the cluster has been upgraded"),
    ];
    for (resource, code, message) in rows {
        let mut fixture = ControllerFixture::new();
        fixture.create_topics(vec![topic("a", 1, 1)]);
        let offsets =
            fixture.plan(|controller, context| controller.plan_auto_creation(&[CONSUMER_OFFSETS], context));
        fixture.commit(offsets);
        let before = fixture.state.clone();
        let row = fixture.incremental_alter_configs(vec![resource.clone()]).remove(0);
        assert_eq!(row.0, code, "{resource:?}: {}", row.1);
        assert!(row.1.contains(message), "{resource:?}: {}", row.1);
        assert_eq!(fixture.state, before);
    }
    let mut fixture = ControllerFixture::new();
    let twice = vec![config_resource(4, "", &[]), config_resource(4, "", &[])];
    assert_eq!(
        fixture.incremental_alter_configs(twice)[1],
        (42, "Each resource must appear at most once.".to_owned())
    );
}

#[test]
fn brokers_and_the_cluster_have_configs_of_their_own() {
    let mut fixture = ControllerFixture::with_brokers(2, &[]);
    let set = |value| [("log.retention.ms", SET, Some(value))];
    let rows = fixture.incremental_alter_configs(vec![
        config_resource(4, "", &set("9")),
        config_resource(4, "1", &set("8")),
        config_resource(4, "2", &set("7")),
    ]);
    assert!(rows.iter().all(|row| row.0 == 0), "{rows:?}");
    let snapshot = fixture.builder.publish().unwrap();
    assert_eq!(snapshot.layers.effective("log.retention.ms").as_deref(), Some("8"));
    fixture.incremental_alter_configs(vec![config_resource(4, "1", &[("log.retention.ms", DELETE, None)])]);
    let snapshot = fixture.builder.publish().unwrap();
    assert_eq!(snapshot.layers.effective("log.retention.ms").as_deref(), Some("9"));
}

#[test]
fn legacy_alter_configs_removes_unlisted_configs() {
    let mut fixture = ControllerFixture::new();
    fixture.create_topics(vec![with_config(topic("a", 1, 1), "retention.ms", Some("5"))]);
    let offsets =
        fixture.plan(|controller, context| controller.plan_auto_creation(&[CONSUMER_OFFSETS], context));
    fixture.commit(offsets);
    let config = legacy::AlterableConfig::default().with_name(text("segment.ms")).with_value(Some(text("7")));
    let resource = |topic: &str| {
        legacy::AlterConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(text(topic))
            .with_configs(vec![config.clone()])
    };
    let request =
        AlterConfigsRequest::default().with_resources(vec![resource("a"), resource("__consumer_offsets")]);
    let validate_only_request = request.clone().with_validate_only(true);
    let plan =
        fixture.plan(|controller, context| controller.plan_alter_configs(&validate_only_request, context));
    assert!(plan.commands.is_empty());
    let plan = fixture.plan(|controller, context| controller.plan_alter_configs(&request, context));
    let response = fixture.commit(plan);
    assert!(response.responses.iter().all(|row| row.error_code == 0), "{response:?}");
    assert_eq!(fixture.topic_configs("a"), BTreeMap::from([("segment.ms", "7")]));
    let internal = fixture.topic_configs("__consumer_offsets");
    assert_eq!(internal, BTreeMap::from([("cleanup.policy", "compact"), ("segment.ms", "7")]));
}
