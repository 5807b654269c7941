//! Tests of the steps of a restore, and of the tombstones of restored topics.

use chronik_wal_format::types::Term;

use super::*;
use crate::controller::tests::ControllerFixture;
use crate::image;
use crate::store::{Origin, PartitionStart};

const ID: Uuid = Uuid::from_u128(77);

fn new_fixture() -> ControllerFixture {
    let mut fixture = ControllerFixture::with_brokers(3, &[]);
    let plan = fixture.controller.plan_tiering(1);
    fixture.commit(plan);
    fixture
}

fn topic(change: impl FnOnce(&mut TopicToRestore)) -> RestoreItem {
    let origin = Origin { cluster: "old".to_owned(), partitions: 2, below_term: Term(1_000), is_owned: true };
    let state = RestoredTopic { origins: vec![origin], partitions: vec![PartitionStart::default(); 2] };
    let mut topic =
        TopicToRestore { id: ID, name: "t".to_owned(), configs: ConfigMap::new(), replicas: 3, state };
    change(&mut topic);
    RestoreItem::Topic(topic)
}

fn restore(fixture: &mut ControllerFixture, items: &[RestoreItem]) -> Result<(), String> {
    let plan = fixture.plan(|controller, context| controller.plan_restore(items, context.snapshot));
    fixture.commit(plan)
}

#[test]
fn a_repeated_step_changes_nothing() {
    let (mut fixture, items) = (new_fixture(), [RestoreItem::ProducerIds(5), topic(|_| ())]);
    restore(&mut fixture, &items).unwrap();
    let state_after_first_restore = fixture.state.clone();
    assert!(
        state_after_first_restore.topic_by_id(&ID).is_some()
            && state_after_first_restore.next_producer_id() > PRODUCER_IDS_SKIPPED
    );
    restore(&mut fixture, &items).unwrap();
    assert_eq!(fixture.state, state_after_first_restore);
}

#[test]
fn a_subscription_is_restored_once_every_node_supports_it() {
    let scope = || ConfigScope::ClientMetrics("s".to_owned());
    let item = |name: &str, value: &str| RestoreItem::Configs(scope(), [(name.into(), value.into())].into());
    let mut fixture = new_fixture();
    assert!(restore(&mut fixture, &[item("metrics", "*")]).unwrap_err().contains("upgraded"));
    let plan = fixture.controller.plan_features(u16::MAX, false);
    fixture.commit(plan);
    assert!(restore(&mut fixture, &[item("match", "nobody")]).unwrap_err().contains("Illegal"));
    restore(&mut fixture, &[item("metrics", "*"), item("interval.ms", "100")]).unwrap();
    assert_eq!(RestoreItem::settings_of(&fixture.state)[0], item("metrics", "*"));
    assert!(fixture.builder.current().has_client_metrics);
}

#[test]
fn a_step_with_an_invalid_item_changes_nothing() {
    assert!(
        restore(&mut ControllerFixture::with_brokers(3, &[]), &[topic(|_| ())])
            .unwrap_err()
            .contains("store.url")
    );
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
        let mut fixture = new_fixture();
        let before = fixture.state.clone();
        assert!(restore(&mut fixture, &[RestoreItem::ProducerIds(5), item.clone()]).is_err(), "{item:?}");
        assert_eq!((&fixture.state, fixture.controller.speculative_state()), (&before, &before));
    }
}

#[test]
fn a_deleted_topic_leaves_a_tombstone_that_names_its_old_cluster_and_prevents_a_second_restore() {
    let mut fixture = new_fixture();
    restore(&mut fixture, &[topic(|_| ())]).unwrap();
    let plan = fixture.controller.finish(vec![Command::DeleteTopic { id: ID }], (), Vec::new());
    fixture.commit(plan);
    assert_eq!(fixture.state.store().deleted.get(&ID).unwrap().clusters, ["old"]);
    assert_eq!(image::decode(&image::encode(&fixture.state)).unwrap(), fixture.state);
    assert!(restore(&mut fixture, &[topic(|_| ())]).unwrap_err().contains("deleted"));
}
