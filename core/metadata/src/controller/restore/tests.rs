//! Tests of the steps of a restore, and of the tombstones of restored topics.

use chronik_wal_format::types::Term;

use super::*;
use crate::controller::tests::World;
use crate::image;
use crate::store::{Origin, PartitionStart};

const ID: Uuid = Uuid::from_u128(77);

fn world() -> World {
    let mut world = World::with(3, &[]);
    let plan = world.controller.plan_tiering(1);
    world.commit(plan);
    world
}

fn topic(change: impl FnOnce(&mut TopicToRestore)) -> RestoreItem {
    let origin = Origin { cluster: "old".to_owned(), partitions: 2, below_term: Term(1_000), is_owned: true };
    let state = RestoredTopic { origins: vec![origin], partitions: vec![PartitionStart::default(); 2] };
    let mut topic =
        TopicToRestore { id: ID, name: "t".to_owned(), configs: ConfigMap::new(), replicas: 3, state };
    change(&mut topic);
    RestoreItem::Topic(topic)
}

fn restore(world: &mut World, items: &[RestoreItem]) -> Result<(), String> {
    let plan = world.plan(|controller, context| controller.plan_restore(items, context.snapshot));
    world.commit(plan)
}

#[test]
fn a_repeated_step_changes_nothing() {
    let (mut world, items) = (world(), [RestoreItem::ProducerIds(5), topic(|_| ())]);
    restore(&mut world, &items).unwrap();
    let once = world.state.clone();
    assert!(once.topic_by_id(&ID).is_some() && once.next_producer_id() > PRODUCER_IDS_SKIPPED);
    restore(&mut world, &items).unwrap();
    assert_eq!(world.state, once);
}

#[test]
fn a_subscription_is_restored_once_every_node_supports_it() {
    let scope = || ConfigScope::ClientMetrics("s".to_owned());
    let item = |name: &str, value: &str| RestoreItem::Configs(scope(), [(name.into(), value.into())].into());
    let mut world = world();
    assert!(restore(&mut world, &[item("metrics", "*")]).unwrap_err().contains("upgraded"));
    let plan = world.controller.plan_features(u16::MAX, false);
    world.commit(plan);
    assert!(restore(&mut world, &[item("match", "nobody")]).unwrap_err().contains("Illegal"));
    restore(&mut world, &[item("metrics", "*"), item("interval.ms", "100")]).unwrap();
    assert_eq!(RestoreItem::settings_of(&world.state)[0], item("metrics", "*"));
    assert!(world.builder.current().has_client_metrics);
}

#[test]
fn a_step_with_an_invalid_item_changes_nothing() {
    assert!(restore(&mut World::with(3, &[]), &[topic(|_| ())]).unwrap_err().contains("store.url"));
    for item in [
        topic(|topic| topic.state.origins[0].cluster = "../other".to_owned()),
        topic(|topic| topic.state.origins[0].below_term = Term(TERM_MAX)),
        topic(|topic| topic.state.origins.clear()),
        topic(|topic| topic.state.partitions.clear()),
        topic(|topic| topic.name = "__consumer_offsets".to_owned()),
        topic(|topic| topic.name = "a b".to_owned()),
        topic(|topic| topic.replicas = 4),
        topic(|topic| drop(topic.configs.insert("retention.ms".to_owned(), "soon".to_owned()))),
    ] {
        let mut world = world();
        let before = world.state.clone();
        assert!(restore(&mut world, &[RestoreItem::ProducerIds(5), item.clone()]).is_err(), "{item:?}");
        assert_eq!((&world.state, world.controller.planned()), (&before, &before));
    }
}

#[test]
fn a_deleted_topic_leaves_a_tombstone_that_names_its_old_cluster_and_prevents_a_second_restore() {
    let mut world = world();
    restore(&mut world, &[topic(|_| ())]).unwrap();
    let plan = world.controller.finish(vec![Command::DeleteTopic { id: ID }], (), Vec::new());
    world.commit(plan);
    assert_eq!(world.state.store().deleted.get(&ID).unwrap().clusters, ["old"]);
    assert_eq!(image::decode(&image::encode(&world.state)).unwrap(), world.state);
    assert!(restore(&mut world, &[topic(|_| ())]).unwrap_err().contains("deleted"));
}
