//! Tests of the metadata state: conflicts are rejected, ids are never reused, and the image contains the
//! whole state.

use proptest::prelude::*;

use super::*;
use crate::command::{MetadataReplica, PartitionAssignment};
use crate::{command, image};

fn partition_assignment(group: u64, replicas: &[(i32, u64)]) -> PartitionAssignment {
    let replica = |(node, peer): &(i32, u64)| Replica { node: NodeId(*node), peer: PeerId(*peer) };
    let replicas = replicas.iter().map(replica).collect();
    PartitionAssignment { group: RaftGroupId(group), replicas, first_leader: None }
}

fn create(id: u128, name: &str, group: u64, peer: u64) -> Command {
    Command::CreateTopic {
        id: Uuid::from_u128(id),
        name: name.to_owned(),
        configs: ConfigMap::new(),
        partitions: vec![partition_assignment(group, &[(1, peer)])],
    }
}

#[test]
fn ids_are_never_used_twice_even_after_a_delete() {
    let mut state = MetadataState::default();
    state.apply(&create(1, "a", 1, 1)).unwrap();
    state.apply(&Command::DeleteTopic { id: Uuid::from_u128(1) }).unwrap();
    assert!(state.apply(&create(2, "a", 1, 2)).is_err(), "a Raft group id must not be reused");
    assert!(state.apply(&create(2, "a", 2, 1)).is_err(), "a peer id must not be reused");
    state.apply(&create(2, "a", 2, 2)).unwrap();
    assert_eq!(state.next_ids(), (RaftGroupId(3), PeerId(3)));
    assert_eq!(state.topic("a").unwrap().id, Uuid::from_u128(2));
    assert!(state.topic_by_id(&Uuid::from_u128(1)).is_none());
}

#[test]
fn a_conflict_changes_nothing() {
    let mut state = MetadataState::default();
    state.apply(&create(1, "a.b", 1, 1)).unwrap();
    state.apply(&Command::MintClusterId { cluster_id: "x".to_owned() }).unwrap();
    let id = Uuid::from_u128(1);
    let missing = Uuid::from_u128(9);
    let recorded =
        Command::RecordLeader { id, partition: 0, term: Term(5), leader: NodeId(1), in_sync: vec![] };
    state.apply(&recorded).unwrap();
    let older = Command::RecordLeader { id, partition: 0, term: Term(4), leader: NodeId(2), in_sync: vec![] };
    let before = state.clone();
    let rejected = [
        create(2, "a.b", 2, 2),
        create(1, "c", 2, 2),
        Command::CreateTopic { id: missing, name: "d".into(), configs: ConfigMap::new(), partitions: vec![] },
        Command::CreateTopic {
            id: missing,
            name: "d".into(),
            configs: ConfigMap::new(),
            partitions: vec![partition_assignment(2, &[(1, 2), (1, 3)])],
        },
        Command::DeleteTopic { id: missing },
        Command::AddPartitions { id, first: 2, partitions: vec![partition_assignment(2, &[(1, 2)])] },
        Command::AddPartitions {
            id: missing,
            first: 0,
            partitions: vec![partition_assignment(2, &[(1, 2)])],
        },
        Command::ChangeConfigs { scope: ConfigScope::Topic(missing), changes: BTreeMap::new() },
        Command::MintClusterId { cluster_id: "y".to_owned() },
        Command::UnregisterBroker { node: NodeId(7) },
        Command::AllocateProducerIds { node: NodeId(1), first: -1, count: 1000 },
        Command::AllocateProducerIds { node: NodeId(1), first: i64::MAX, count: 1000 },
        Command::PlaceReplicas { id, partition: 1, replicas: vec![] },
        Command::PlaceReplicas {
            id,
            partition: 0,
            replicas: vec![Replica { node: NodeId(2), peer: PeerId(1) }],
        },
        older,
    ];
    for command in rejected {
        assert!(state.apply(&command).is_err(), "{command:?}");
        assert_eq!(state, before, "{command:?}");
    }
}

#[test]
fn replicas_move_with_fresh_peers_only() {
    let mut state = MetadataState::default();
    state.apply(&create(1, "a", 1, 1)).unwrap();
    let kept = Replica { node: NodeId(1), peer: PeerId(1) };
    let fresh = Replica { node: NodeId(2), peer: PeerId(2) };
    let id = Uuid::from_u128(1);
    state.apply(&Command::PlaceReplicas { id, partition: 0, replicas: vec![kept, fresh] }).unwrap();
    assert_eq!(&*state.topic("a").unwrap().partitions[0].replicas, &[kept, fresh]);
    assert_eq!(state.next_ids().1, PeerId(3));
}

#[test]
fn completed_requests_are_remembered_up_to_a_bound() {
    let mut state = MetadataState::default();
    let request = |sequence| RequestId { node: NodeId(1), incarnation: 1, sequence };
    for sequence in 0..=REQUESTS_KEPT_MAX as u64 {
        state.apply(&Command::CompleteRequest { request: request(sequence) }).unwrap();
    }
    assert!(!state.is_request_completed(&request(0)), "the oldest request id was evicted");
    assert!(state.is_request_completed(&request(1)));
    assert!(state.apply(&Command::CompleteRequest { request: request(1) }).is_err());
}

#[test]
fn images_of_other_versions_and_garbage_are_rejected() {
    let mut bytes = image::encode(&MetadataState::default());
    assert!(image::decode(&bytes).is_ok());
    let newer = image::IMAGE_VERSION + 1;
    bytes[8..12].copy_from_slice(&newer.to_le_bytes());
    assert!(matches!(image::decode(&bytes), Err(image::ImageError::Newer(found)) if found == newer));
    assert!(matches!(image::decode(b"CHRNKMDI\x01"), Err(image::ImageError::NoImage)));
    assert!(matches!(image::decode(b""), Err(image::ImageError::NoImage)));
    assert!(matches!(image::decode(b"CHRNKMDI\x01\0\0\0{}"), Err(image::ImageError::Malformed(_))));
}

/// Generates commands that are mostly valid. Names and ids come from a small range, so that creations,
/// deletions and changes affect the same topics.
fn any_command() -> impl Strategy<Value = Command> {
    let id = (0u128..12).prop_map(Uuid::from_u128);
    let node = (0i32..3).prop_map(NodeId);
    let text = "[a-c._]{1,3}";
    prop_oneof![
        4 => (id.clone(), text, 1u64..400, 1u64..400).prop_map(|(id, name, group, peer)| Command::CreateTopic {
            id, name, configs: ConfigMap::new(), partitions: vec![partition_assignment(group, &[(1, peer), (2, peer + 1)])],
        }),
        2 => id.clone().prop_map(|id| Command::DeleteTopic { id }),
        2 => (id.clone(), 0i32..3, 1u64..400).prop_map(|(id, first, ids)| Command::AddPartitions {
            id, first, partitions: vec![partition_assignment(ids, &[(1, ids)])],
        }),
        2 => (id.clone(), text, proptest::option::of(text)).prop_map(|(id, key, value)| Command::ChangeConfigs {
            scope: ConfigScope::Topic(id), changes: BTreeMap::from([(key, value)]),
        }),
        1 => (node.clone(), text).prop_map(|(node, key)| Command::ChangeConfigs {
            scope: ConfigScope::Broker(node), changes: BTreeMap::from([(key, Some("1".to_owned()))]),
        }),
        1 => (node.clone(), 0i64..5000).prop_map(|(node, first)| Command::AllocateProducerIds { node, first, count: 10 }),
        1 => (id, 0i32..2, 0u64..9, node.clone()).prop_map(|(id, partition, term, leader)| Command::RecordLeader {
            id, partition, term: Term(term), leader, in_sync: vec![leader],
        }),
        1 => (node.clone(), any::<u128>()).prop_map(|(node, id)| Command::RegisterBroker {
            node, directory: Uuid::from_u128(id), incarnation: Uuid::from_u128(id), rack: None, raft: None,
            listeners: BTreeMap::from([("PLAINTEXT".to_owned(), Endpoint { host: "h".into(), port: 1 })]),
        }),
        1 => (node.clone(), any::<bool>()).prop_map(|(node, draining)| Command::MarkDraining { node, draining }),
        1 => node.clone().prop_map(|node| Command::UnregisterBroker { node }),
        1 => (node, 0u64..9).prop_map(|(node, sequence)| Command::CompleteRequest {
            request: RequestId { node, incarnation: 1, sequence },
        }),
        1 => (text, 0i16..3).prop_map(|(name, level)| Command::SetFeature { name, level }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn records_and_images_hold_everything(commands in prop::collection::vec(any_command(), 0..150)) {
        let mut state = MetadataState::default();
        let mut from_records = MetadataState::default();
        let mut groups = BTreeSet::new();
        for command in &commands {
            let bytes = command::encode(std::slice::from_ref(command)).remove(0);
            let read = command::decode(&bytes).unwrap();
            prop_assert_eq!(&read, command);
            let change = state.apply(command);
            prop_assert_eq!(&from_records.apply(&read), &change);
            if let Ok(Change::TopicCreated(topic)) = change {
                prop_assert!(topic.partitions.iter().all(|partition| groups.insert(partition.group)));
            }
        }
        prop_assert_eq!(state.topics().len(), state.names.len());
        let restored = image::decode(&image::encode(&state)).unwrap();
        prop_assert_eq!(&restored, &state);
        // Later commands apply identically to the original and the restored state.
        let next = create(99, "zz", state.last_group + 1, state.last_peer + 1);
        let (mut left, mut right) = (state, restored);
        prop_assert_eq!(left.apply(&next), right.apply(&next));
    }
}

fn register(node: i32, directory: u128) -> Command {
    Command::RegisterBroker {
        node: NodeId(node),
        directory: Uuid::from_u128(directory),
        incarnation: Uuid::from_u128(directory),
        rack: None,
        listeners: BTreeMap::new(),
        raft: None,
    }
}

fn replicas(node_peer_pairs: &[(i32, u64)]) -> Vec<Replica> {
    node_peer_pairs.iter().map(|(node, peer)| Replica { node: NodeId(*node), peer: PeerId(*peer) }).collect()
}

/// Creates one topic with one partition, whose replicas are peer 1 on node 1 and peer 2 on node 2.
fn state_with_two_replicas() -> (MetadataState, Uuid) {
    let mut state = MetadataState::default();
    let id = Uuid::from_u128(1);
    let partitions = vec![partition_assignment(1, &[(1, 1), (2, 2)])];
    let create = Command::CreateTopic { id, name: "a".to_owned(), configs: ConfigMap::new(), partitions };
    state.apply(&create).unwrap();
    (state, id)
}

fn partition(state: &MetadataState) -> &Partition {
    &state.topic("a").unwrap().partitions[0]
}

#[test]
fn adding_and_removing_replicas_are_listed_until_the_reassignment_completes() {
    let (mut state, id) = state_with_two_replicas();
    let target = replicas(&[(3, 3), (1, 1)]);
    state.apply(&Command::PlaceReplicas { id, partition: 0, replicas: target.clone() }).unwrap();
    let current = partition(&state);
    assert_eq!(&*current.replicas, replicas(&[(3, 3), (1, 1), (2, 2)]));
    assert_eq!((&*current.adding, &*current.removing), (&replicas(&[(3, 3)])[..], &replicas(&[(2, 2)])[..]));
    assert_eq!((current.base(), current.target()), (replicas(&[(1, 1), (2, 2)]), target.clone()));
    let stale = replicas(&[(1, 1), (2, 2)]);
    assert!(
        state
            .apply(&Command::CompletePlacement { id, partition: 0, replicas: stale, index: RaftIndex(7) })
            .is_err()
    );
    state
        .apply(&Command::CompletePlacement {
            id,
            partition: 0,
            replicas: target.clone(),
            index: RaftIndex(7),
        })
        .unwrap();
    let current = partition(&state);
    assert_eq!((&*current.replicas, current.is_reassigning()), (&target[..], false));
    assert_eq!(
        current.base_index,
        RaftIndex(7),
        "the base index is the index at which the target membership was reached"
    );
    assert_eq!(partition(&image::decode(&image::encode(&state)).unwrap()).base_index, RaftIndex(7));
    let legacy_record = br#"{"version":1,"command":{"type":"complete_placement","id":"00000000-0000-0000-0000-000000000001","partition":0,"replicas":[]}}"#;
    let legacy_record = command::decode(legacy_record).unwrap();
    assert!(
        matches!(legacy_record, Command::CompletePlacement { index: RaftIndex(0), .. }),
        "older records without an index still decode"
    );
    assert_eq!(&*current.in_sync, [NodeId(1)], "a removed replica leaves the ISR");
    let reused = replicas(&[(1, 1), (2, 2)]);
    assert!(state.apply(&Command::PlaceReplicas { id, partition: 0, replicas: reused }).is_err());
}

/// A replica loses its disk while it is being removed. The empty replica that replaces it has a new id and no
/// vote.
#[test]
fn a_replica_being_removed_gets_a_new_id_when_its_disk_is_replaced() {
    let (mut state, id) = state_with_two_replicas();
    let target = replicas(&[(1, 1)]);
    state.apply(&register(2, 22)).unwrap();
    state.apply(&Command::PlaceReplicas { id, partition: 0, replicas: target.clone() }).unwrap();
    let before = partition(&state).removing.to_vec();
    state.apply(&register(2, 23)).unwrap();
    let current = partition(&state);
    assert!(current.replicas.iter().all(|replica| !before.contains(replica)), "{current:?}");
    assert_eq!((current.removing.len(), current.target()), (1, target));
    assert_eq!(&*current.adding, &*current.removing, "the new replica is not a voter");
    assert_eq!(current.base(), replicas(&[(1, 1), (2, 2)]), "the base matches the Raft membership");
}

#[test]
fn a_cancelled_replica_stays_listed_until_raft_has_removed_it() {
    let (mut state, id) = state_with_two_replicas();
    let assign = |replicas| Command::PlaceReplicas { id, partition: 0, replicas };
    state.apply(&assign(replicas(&[(1, 1), (2, 2), (3, 3)]))).unwrap();
    let original = replicas(&[(1, 1), (2, 2)]);
    state.apply(&assign(original.clone())).unwrap();
    let current = partition(&state);
    assert_eq!((current.base(), current.target()), (original.clone(), original.clone()));
    assert_eq!((&*current.adding, &*current.removing), (&replicas(&[(3, 3)])[..], &replicas(&[(3, 3)])[..]));
    // A cancelled replica can be requested again.
    let mut requested_again = state.clone();
    requested_again.apply(&assign(replicas(&[(3, 3), (1, 1)]))).unwrap();
    assert_eq!(partition(&requested_again).base(), original);
    assert_eq!(&*partition(&requested_again).removing, replicas(&[(2, 2)]));
    state
        .apply(&Command::CompletePlacement {
            id,
            partition: 0,
            replicas: original.clone(),
            index: RaftIndex(7),
        })
        .unwrap();
    assert_eq!(&*partition(&state).replicas, original);
}

#[test]
fn every_broker_becomes_a_member_of_the_metadata_group() {
    let mut state = MetadataState::default();
    state.apply(&register(1, 11)).unwrap();
    let first = MetadataReplica { node: NodeId(1), peer: PeerId(1), directory: Uuid::from_u128(11) };
    assert_eq!(state.metadata_replicas().replicas, [first], "the first broker created the Raft group");
    assert!(state.metadata_replicas().is_complete());
    // In data written by a single node, partition peer ids start at 1.
    state.apply(&create(1, "a", 1, 1)).unwrap();
    state.apply(&register(2, 22)).unwrap();
    let second = MetadataReplica { node: NodeId(2), peer: PeerId(2), directory: Uuid::from_u128(22) };
    assert_eq!(
        (state.metadata_replicas().base(), state.metadata_replicas().target()),
        (vec![first], vec![first, second])
    );
    assert_eq!(state.next_ids().1, PeerId(3));
    let reached = vec![second, first];
    state.apply(&Command::CompleteMetadataPlacement { replicas: reached.clone() }).unwrap();
    assert!(state.apply(&Command::CompleteMetadataPlacement { replicas: vec![first] }).is_err());
    assert_eq!(state.metadata_replicas().base(), [first, second]);
    state.apply(&register(2, 22)).unwrap();
    assert!(
        state.metadata_replicas().is_complete(),
        "a restart of the same node must not change the membership"
    );
    state.apply(&Command::UnregisterBroker { node: NodeId(1) }).unwrap();
    assert_eq!(state.metadata_replicas().target(), [second]);
    assert!(
        state.apply(&Command::UnregisterBroker { node: NodeId(2) }).is_err(),
        "the last broker cannot be unregistered"
    );
}

#[test]
fn a_removed_node_is_known_by_its_directory_once_it_is_out_of_the_metadata_group() {
    let mut state = MetadataState::default();
    for (node, directory) in [(1, 11), (2, 22)] {
        state.apply(&register(node, directory)).unwrap();
    }
    let nodes =
        |list: Vec<&UnregisteredBroker>| list.iter().map(|departed| departed.node.0).collect::<Vec<_>>();
    let unregister = Command::UnregisterBroker { node: NodeId(2) };
    state.apply(&unregister).unwrap();
    assert!(state.is_unregistered(&Uuid::from_u128(22)));
    assert_eq!((nodes(state.leaving().collect()), nodes(state.removed().collect())), (vec![2], vec![]));
    let reached = state.metadata_replicas().target();
    state.apply(&Command::CompleteMetadataPlacement { replicas: reached }).unwrap();
    assert_eq!((nodes(state.leaving().collect()), nodes(state.removed().collect())), (vec![], vec![2]));
    let bytes = image::encode(&state);
    assert_eq!(bytes[8..12], 2u32.to_le_bytes());
    assert_eq!(image::decode(&bytes).unwrap(), state);
    // The node can rejoin with a new directory and be removed again, many times.
    for directory in 100..100 + UNREGISTERED_BROKERS_MAX as u128 {
        state.apply(&register(2, directory)).unwrap();
        state.apply(&unregister).unwrap();
    }
    assert_eq!(state.unregistered_brokers.len(), UNREGISTERED_BROKERS_MAX);
    assert!(!state.is_unregistered(&Uuid::from_u128(22)) && state.is_unregistered(&Uuid::from_u128(100)));
    state.apply(&register(2, 100)).unwrap();
    assert!(!state.is_unregistered(&Uuid::from_u128(100)), "a committed registration overrides the removal");
}

#[test]
fn a_new_directory_gives_a_node_new_peer_ids_in_every_raft_group() {
    let mut state = MetadataState::default();
    for (node, directory) in [(1, 11), (2, 22)] {
        state.apply(&register(node, directory)).unwrap();
    }
    let target = state.metadata_replicas().target();
    state.apply(&Command::CompleteMetadataPlacement { replicas: target }).unwrap();
    let id = Uuid::from_u128(1);
    let partitions = vec![
        partition_assignment(1, &[(1, 3), (2, 4)]),
        partition_assignment(2, &[(1, 5)]),
        partition_assignment(3, &[(2, 6), (1, 7)]),
    ];
    state
        .apply(&Command::CreateTopic { id, name: "a".to_owned(), configs: ConfigMap::new(), partitions })
        .unwrap();
    let Ok(Change::BrokerReturned(NodeId(2), renewed)) = state.apply(&register(2, 99)) else {
        panic!("expected BrokerReturned for a broker with a new directory")
    };
    let numbers: Vec<i32> = renewed.iter().map(|(_, number)| *number).collect();
    assert_eq!(numbers, [0, 2]);
    let members = state.metadata_replicas();
    assert_eq!(members.of_node(NodeId(2)).unwrap().peer, PeerId(7 + 1));
    assert_eq!((members.adding.len(), members.removing[0].peer), (1, PeerId(2)));
    let current = partition(&state);
    assert_eq!(current.target(), replicas(&[(1, 3), (2, 9)]));
    assert_eq!((&*current.adding, &*current.removing), (&replicas(&[(2, 9)])[..], &replicas(&[(2, 4)])[..]));
    assert!(!state.topic("a").unwrap().partitions[1].is_reassigning());
    assert_eq!(state.topic("a").unwrap().partitions[2].target(), replicas(&[(2, 10), (1, 7)]));
    // The disk is wiped again before the new replica has joined, so that replica is cancelled.
    state.apply(&register(2, 100)).unwrap();
    assert_eq!(partition(&state).removing.len(), 2);
    assert_eq!(partition(&state).base(), replicas(&[(1, 3), (2, 4)]));
    assert_eq!(image::decode(&image::encode(&state)).unwrap(), state);
}

/// A replica loses its log while it is being removed. It gets a new id, and the old id stays a member until
/// the Raft leader has removed it.
#[test]
fn the_base_membership_keeps_a_replica_that_lost_its_log_during_removal() {
    let mut state = MetadataState::default();
    for node in 1..=4 {
        state.apply(&register(node, node as u128)).unwrap();
    }
    let id = Uuid::from_u128(1);
    let partitions = vec![partition_assignment(1, &[(1, 5), (2, 6), (3, 7)])];
    state
        .apply(&Command::CreateTopic { id, name: "a".to_owned(), configs: ConfigMap::new(), partitions })
        .unwrap();
    let assign = |list: &[(i32, u64)]| Command::PlaceReplicas { id, partition: 0, replicas: replicas(list) };
    state.apply(&assign(&[(1, 5), (2, 6), (4, 8)])).unwrap();
    let original = replicas(&[(1, 5), (2, 6), (3, 7)]);
    let members = |state: &MetadataState| {
        let mut base = partition(state).base();
        base.sort_by_key(|replica| replica.peer);
        base
    };
    assert_eq!((members(&state), image::encode(&state)[8]), (original.clone(), 1));
    for directory in [33, 34] {
        state.apply(&register(3, directory)).unwrap();
        assert_eq!(members(&state), original);
        assert!(
            partition(&state).removing.iter().all(|replica| replica.peer.0 > 8),
            "the new replica must not use the old peer id"
        );
    }
    let bytes = image::encode(&state);
    assert_eq!((bytes[8], image::decode(&bytes).unwrap()), (3, state.clone()));
    let reached = partition(&state).target();
    let complete =
        Command::CompletePlacement { id, partition: 0, replicas: reached.clone(), index: RaftIndex(9) };
    state.apply(&complete).unwrap();
    assert_eq!((partition(&state).base(), image::encode(&state)[8]), (reached, 1));
}

/// The image stays at version 1, which an older chronik can read, unless it contains information that needs a
/// newer version.
#[test]
fn a_drain_mark_is_stored_in_the_image_and_removed_with_the_broker() {
    let mut state = MetadataState::default();
    for node in [1, 2] {
        state.apply(&register(node, node as u128)).unwrap();
    }
    let mark = |node, draining| Command::MarkDraining { node: NodeId(node), draining };
    assert!(state.apply(&mark(3, true)).is_err(), "broker 3 is not registered");
    let unmarked = image::encode(&state);
    assert_eq!(unmarked[8..12], 1u32.to_le_bytes());
    assert!(!String::from_utf8_lossy(&unmarked).contains("draining"));
    state.apply(&mark(2, true)).unwrap();
    let marked = image::encode(&state);
    assert_eq!(marked[8..12], 2u32.to_le_bytes());
    assert!(image::decode(&marked).unwrap().draining().contains(&NodeId(2)));
    let mut unregistered = state.clone();
    unregistered.apply(&Command::UnregisterBroker { node: NodeId(2) }).unwrap();
    assert!(unregistered.draining().is_empty());
    assert_eq!(image::decode(&image::encode(&unregistered)).unwrap(), unregistered);
    state.apply(&mark(2, false)).unwrap();
    assert_eq!(image::encode(&state), unmarked);
}

#[test]
fn an_image_without_metadata_replicas_can_be_read() {
    let json = br#"{"cluster_id":"x","brokers":[],"topics":[{"id":"00000000-0000-0000-0000-000000000001","name":"a","configs":{},"partitions":[{"group":1,"replicas":[{"node":1,"peer":1}],"first_leader":1,"leader":null,"in_sync":[1]}]}],"cluster_configs":{},"broker_configs":[],"features":{},"last_group":1,"last_peer":1,"next_producer_id":0,"requests":[]}"#;
    let state = image::decode(&[b"CHRNKMDI\x01\0\0\0", &json[..]].concat()).unwrap();
    assert!(state.metadata_replicas().replicas.is_empty());
    assert!(!partition(&state).is_reassigning());
}

#[test]
fn a_member_is_replaced_when_its_node_has_a_new_directory() {
    let member = |node, peer| MetadataReplica {
        node: NodeId(node),
        peer: PeerId(peer),
        directory: Uuid::from_u128(u128::from(peer)),
    };
    let replicas = MetadataReplicas {
        replicas: vec![member(1, 1), member(3, 4), member(3, 3), member(2, 2)],
        adding: vec![member(3, 4)],
        removing: vec![member(3, 3), member(2, 2)],
    };
    assert_eq!(replicas.lost_peers(), [PeerId(3)], "peer 2 is being removed but has not lost its log");
}

#[test]
fn changes_without_their_partitions_cause_no_copy_of_the_topic() {
    let (mut state, id) = (MetadataState::default(), Uuid::from_u128(1));
    state.apply(&create(1, "a", 1, 1)).unwrap();
    let address = |state: &MetadataState| state.topic("a").unwrap().partitions.as_ptr();
    let (before, mut changes) = (address(&state), Vec::new());
    for number in 2..5 {
        let replicas = partition_assignment(1, &[(2, number)]).replicas;
        let leader = Command::RecordLeader {
            id,
            partition: 0,
            term: Term(number),
            leader: NodeId(1),
            in_sync: vec![],
        };
        for command in [Command::PlaceReplicas { id, partition: 0, replicas }, leader] {
            changes.push(state.apply(&command).unwrap().without_partitions());
            assert_eq!(address(&state), before, "after {changes:?}");
        }
    }
}
