//! Assignor tests that are small enough to check by hand. `tests/tests/together/group_assignors.rs` compares
//! thousands more cases with Kafka's own classes.

use super::*;
use crate::group::modern::assignors::{Assignor, Slot, Subscriber};

/// Runs an assignor for members given as (subscribed topics, previous partitions).
fn assign(assignor: Assignor, counts: &[usize], members: &[(&[usize], &[Slot])]) -> Vec<Vec<Slot>> {
    let member = |(topics, previous): &(&[usize], &[Slot])| Subscriber {
        topics: (*topics).into(),
        had: previous.to_vec(),
    };
    assignor.assign(counts, &members.iter().map(member).collect::<Vec<_>>())
}

/// Runs an assignor for a single topic, with partitions given by number.
fn assign_one_topic(assignor: Assignor, count: usize, previous: &[&[usize]]) -> Vec<Vec<usize>> {
    let previous: Vec<Vec<Slot>> =
        previous.iter().map(|numbers| numbers.iter().map(|number| (0, *number)).collect()).collect();
    let members: Vec<_> = previous.iter().map(|slots| (&[0][..], &slots[..])).collect();
    let assigned = assign(assignor, &[count], &members).into_iter();
    assigned.map(|slots| slots.into_iter().map(|(_, number)| number).collect()).collect()
}

#[test]
fn range_assigns_contiguous_ranges_of_each_topic() {
    assert_eq!(assign_one_topic(Assignor::Range, 4, &[&[3], &[], &[0]]), [vec![0, 1], vec![2], vec![3]]);
    let first = vec![(0, 0), (0, 1), (1, 0), (1, 1)];
    assert_eq!(
        assign(Assignor::Range, &[3, 3], &[(&[0, 1], &[]), (&[0, 1], &[])]),
        [first.clone(), vec![(0, 2), (1, 2)]]
    );
    assert_eq!(
        assign(Assignor::Range, &[3, 3], &[(&[0, 1], &[]), (&[0], &[]), (&[1], &[])]),
        [first, vec![(0, 2)], vec![(1, 2)]]
    );
}

#[test]
fn range_orders_static_members_first_by_instance_id() {
    let mut harness = Harness::modern();
    for (member, instance) in [("a", None), ("b", Some("second")), ("c", Some("first"))] {
        let (instance_id, assignor) = (instance.map(Into::into), Some("range".into()));
        harness
            .consumer_heartbeat(ConsumerHeartbeat { instance_id, assignor, ..heartbeat(member, 0, &[]) })
            .unwrap();
    }
    let members = harness.describe_group().members;
    assert!(members.iter().map(|member| &member.target.topics[0].partitions).eq(&[[4, 5], [2, 3], [0, 1]]));
}

#[test]
fn uniform_moves_no_more_than_it_must() {
    let uniform = |count, previous| assign_one_topic(Assignor::Uniform, count, previous);
    assert_eq!(uniform(6, &[&[], &[]]), [[0, 1, 2], [3, 4, 5]]);
    assert_eq!(uniform(6, &[&[0, 1, 2], &[3, 4, 5], &[]]), [[0, 1], [3, 4], [2, 5]]);
    assert_eq!(uniform(6, &[&[0, 1], &[3, 4]]), [[0, 1, 2], [3, 4, 5]]);
    assert_eq!(uniform(5, &[&[0, 1], &[2, 3, 4]]), [vec![0, 1], vec![2, 3, 4]]);
    let assigned = assign(Assignor::Uniform, &[3, 3], &[(&[0, 1], &[]), (&[0, 1], &[])]);
    assert!(assigned.iter().map(Vec::len).eq([3, 3]), "{assigned:?}");
}

#[test]
fn simple_leaves_no_member_without_a_partition() {
    for (member_count, partition_count, sizes) in
        [(3, 1, &[1, 1, 1][..]), (2, 4, &[2, 2]), (3, 2, &[2, 1, 1])]
    {
        let assigned = assign_one_topic(Assignor::Simple, partition_count, &vec![&[][..]; member_count]);
        assert!(assigned.iter().map(Vec::len).eq(sizes.iter().copied()), "{assigned:?}");
        assert!((0..partition_count).all(|number| assigned.concat().contains(&number)), "{assigned:?}");
    }
}
