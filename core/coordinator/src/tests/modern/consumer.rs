//! Heartbeats of consumer groups.

use super::*;

#[test]
fn a_partition_moves_only_after_its_owner_revokes_it_across_failovers() {
    let mut harness = Harness::modern();
    let steps: [(&str, &[i32], &[i32], &str); 13] = [
        ("a", &[], &ALL_PARTITIONS, "Stable"),
        ("b", &[], &[], "Reconciling"),
        ("a", &ALL_PARTITIONS, &[0, 1, 2], "Reconciling"),
        ("a", &[0, 1, 2, 3], &[0, 1, 2], "Reconciling"),
        ("b", &[], &[], "Reconciling"),
        ("a", &[0, 1, 2], &[0, 1, 2], "Reconciling"),
        ("b", &[], &[3, 4, 5], "Stable"),
        ("c", &[], &[], "Reconciling"),
        ("a", &[0, 1], &[0, 1], "Reconciling"),
        ("b", &[3, 4, 5], &[3, 4], "Reconciling"),
        ("c", &[], &[2], "Reconciling"),
        ("b", &[3, 4], &[3, 4], "Reconciling"),
        ("c", &[2], &[2, 5], "Stable"),
    ];
    for (member, owned, assigned, state) in steps {
        assert_eq!(
            (&harness.heartbeat_owning(member, owned)[..], &*harness.describe_group().state),
            (assigned, state),
            "after {member} reported that it owns {owned:?}"
        );
        harness.fail_over_with_rewritten_log();
    }
    harness.assert_survives_corruption();
    assert_eq!(harness.consumer_heartbeat(heartbeat("c", -1, &[])), Ok((-1, Vec::new())));
    assert_eq!(
        [harness.heartbeat_owning("a", &[0, 1]), harness.heartbeat_owning("b", &[3, 4])],
        [[0, 1, 2], [3, 4, 5]]
    );
    let written = harness.log.len();
    harness.heartbeat_owning("a", &[0, 1, 2]);
    assert_eq!(harness.log.len(), written, "a steady-state heartbeat writes nothing");
}

#[test]
fn created_expanded_and_recreated_topics_are_assigned() {
    let mut harness = Harness::modern();
    harness.topics.0.clear();
    harness.configure(|_| {});
    assert!(harness.heartbeat_owning("a", &[]).is_empty());
    for (id, count) in [(1, 3), (1, 6), (7, 2)] {
        harness.set_topic("t", id, count);
        assert_eq!(harness.heartbeat_owning("a", &[]), ALL_PARTITIONS[..count]);
        assert_eq!(harness.describe_group().members[0].assignment.topics[0].topic_id.as_u128(), id);
    }
}

#[test]
fn only_the_current_epoch_the_previous_epoch_and_zero_are_accepted() {
    let mut harness = Harness::modern();
    let (old, _) = harness.consumer_heartbeat(heartbeat("a", 0, &[])).unwrap();
    harness.heartbeat_owning("b", &[]);
    let lost_response = harness.consumer_heartbeat(heartbeat("a", old, &[0, 1, 2]));
    assert_eq!(harness.consumer_heartbeat(heartbeat("a", old, &[0, 1, 2])), lost_response);
    for invalid_heartbeat in [
        heartbeat("a", old, &ALL_PARTITIONS),
        ConsumerHeartbeat { owned: None, ..heartbeat("a", old, &[]) },
        heartbeat("a", old + 2, &[]),
        heartbeat("a", old - 1, &[]),
    ] {
        assert_eq!(harness.consumer_heartbeat(invalid_heartbeat), Err(110));
    }
    assert_eq!(harness.consumer_heartbeat(heartbeat("a", 0, &[])), lost_response);
    assert_eq!(harness.consumer_heartbeat(heartbeat("nobody", old, &[])), Err(25));
}

#[test]
fn members_that_time_out_or_do_not_revoke_are_removed() {
    let mut harness = Harness::modern();
    let (epoch, _) = harness.consumer_heartbeat(heartbeat("a", 0, &[])).unwrap();
    for _ in 0..4 {
        assert!(harness.heartbeat_owning("b", &[]).is_empty());
        harness.consumer_heartbeat(ConsumerHeartbeat { owned: None, ..heartbeat("a", epoch, &[]) }).unwrap();
        harness.advance(5_001);
    }
    assert_eq!(harness.heartbeat_owning("b", &[]), ALL_PARTITIONS);
    harness.advance(44_000);
    harness.fail_over();
    harness.advance(44_999);
    assert_eq!(&*harness.describe_group().state, "Stable");
    harness.advance(2);
    assert_eq!(&*harness.describe_group().state, "Empty");
}

#[test]
fn a_static_member_rejoins_without_a_rebalance_and_duplicates_are_fenced() {
    let mut harness = Harness::modern();
    let static_heartbeat = |member, epoch| ConsumerHeartbeat {
        instance_id: Some("one".into()),
        ..heartbeat(member, epoch, &[])
    };
    let (epoch, _) = harness.consumer_heartbeat(static_heartbeat("a", 0)).unwrap();
    assert_eq!(harness.consumer_heartbeat(static_heartbeat("b", 0)), Err(111));
    harness.consumer_heartbeat(static_heartbeat("a", -2)).unwrap();
    harness.fail_over_with_rewritten_log();
    assert_eq!(harness.consumer_heartbeat(static_heartbeat("b", 0)), Ok((epoch, ALL_PARTITIONS.to_vec())));
    assert_eq!(harness.consumer_heartbeat(static_heartbeat("a", epoch)), Err(82));
    assert_eq!(
        leave_response(Some(harness.call(5, leave_request("g", &[("", Some("one"))])))).members[0].error_code,
        0
    );
    assert_eq!(harness.consumer_heartbeat(static_heartbeat("b", epoch)), Err(25));
}

#[test]
fn a_regex_matches_whole_names_of_topics_that_the_member_may_describe() {
    #[derive(Debug)]
    struct RestrictedVisibility;
    impl crate::group::modern::TopicVisibility for RestrictedVisibility {
        fn sees(&self, topic: &str) -> bool {
            topic != "topic-1"
        }
    }
    let regex_heartbeat = |text: &str| ConsumerHeartbeat {
        topic_names: None,
        topic_regex: Some(text.into()),
        ..heartbeat("a", 0, &[])
    };
    let mut harness = Harness::modern();
    harness.set_topic("topic-1", 3, 1);
    for (text, count) in [
        ("topic", Ok(0)),
        ("t|topic", Ok(6)),
        (r"(?i)\QTOPIC-\E\p{N}", Ok(1)),
        ("(", Err(128)),
        ("a)(b", Err(128)),
        (r"(?iu)\p{Any}", Err(128)),
        ("(a{1000}){1000}", Err(128)),
        ("topic-.*", Ok(1)),
    ] {
        assert_eq!(
            harness.consumer_heartbeat(regex_heartbeat(text)).map(|(_, assigned)| assigned.len()),
            count,
            "{text}"
        );
    }
    harness.fail_over_with_rewritten_log();
    harness.set_topic("topic-2", 4, 2);
    assert_eq!(harness.consumer_heartbeat(regex_heartbeat("topic-.*")).unwrap().1, [0, 0, 1]);
    harness.call(
        1,
        RequestKind::Modern(
            Arc::new(ModernRequest::ConsumerGroupHeartbeat(regex_heartbeat("topic-.*"))),
            Some(Arc::new(RestrictedVisibility)),
        ),
    );
    assert!(
        harness.describe_group().members[0]
            .assignment
            .topics
            .iter()
            .map(|row| &*row.topic_name)
            .eq(["topic-2"])
    );
}

#[test]
fn a_large_regex_is_matched_in_steps_and_takes_effect_as_a_whole() {
    let mut harness = Harness::modern();
    (10..110).for_each(|id| harness.set_topic(&format!("{}.{id}.events", "x".repeat(80)), id, 1));
    let text = Vec::from_iter((100..400).map(|id| format!(r".*\.{id}\..*"))).join("|");
    let join = || ConsumerHeartbeat {
        topic_names: None,
        topic_regex: Some(text.as_str().into()),
        ..heartbeat("a", 0, &[])
    };
    for (wait_ms, count) in [(0, 0), (10, 0), (1_000, 10)] {
        harness.advance(wait_ms);
        assert_eq!(harness.consumer_heartbeat(join()).unwrap().1.len(), count, "after {wait_ms} ms");
    }
    // A new coordinator keeps the stored result until it has its own.
    harness.fail_over_with_rewritten_log();
    harness.set_topic("new.200.events", 200, 1);
    for (wait_ms, count) in [(0, 10), (1_000, 11)] {
        harness.advance(wait_ms);
        assert_eq!(harness.consumer_heartbeat(join()).unwrap().1.len(), count, "after {wait_ms} ms");
    }
}

#[test]
fn an_invalid_heartbeat_writes_no_records() {
    let (mut harness, valid_heartbeat) = (Harness::modern(), || heartbeat("a", 0, &[]));
    for (invalid_heartbeat, code) in [
        (heartbeat(" ", 0, &[]), 42),
        (heartbeat("a", 0, &[1]), 42),
        (heartbeat("a", -2, &[]), 42),
        (heartbeat("a", -3, &[]), 42),
        (heartbeat("a", 1, &[]), 69),
        (ConsumerHeartbeat { topic_names: None, ..valid_heartbeat() }, 42),
        (
            ConsumerHeartbeat { topic_names: Some(vec!["t".repeat(30_000).into(); 40]), ..valid_heartbeat() },
            42,
        ),
        (ConsumerHeartbeat { rebalance_timeout_ms: -1, ..valid_heartbeat() }, 42),
        (ConsumerHeartbeat { assignor: Some("fair".into()), ..valid_heartbeat() }, 112),
    ] {
        assert_eq!((harness.consumer_heartbeat(invalid_heartbeat), harness.log.len()), (Err(code), 0));
    }
    harness.configure(|settings| settings.limits[0].members_max = 1);
    harness.heartbeat_owning("b", &[]);
    assert_eq!(harness.consumer_heartbeat(valid_heartbeat()), Err(81));
}

#[test]
fn the_assignor_is_chosen_by_majority() {
    let mut harness = Harness::modern();
    for (member, requested_assignor, chosen) in
        [("a", "range", "range"), ("b", "uniform", "uniform"), ("c", "range", "range")]
    {
        harness
            .consumer_heartbeat(ConsumerHeartbeat {
                assignor: Some(requested_assignor.into()),
                ..heartbeat(member, 0, &[])
            })
            .unwrap();
        assert_eq!(&*harness.describe_group().assignor, chosen);
    }
}

#[test]
fn responses_wait_for_their_records_and_requests_can_be_retried() {
    for was_committed in [false, true] {
        let mut harness = Harness::modern();
        let (epoch, _) = harness.consumer_heartbeat(heartbeat("a", 0, &[])).unwrap();
        harness.set_topic("t", 1, 7);
        harness.is_stalled = true;
        let calls = [(); 2].map(|()| {
            harness.send(
                1,
                modern_request(ModernRequest::ConsumerGroupHeartbeat(heartbeat("a", epoch, &ALL_PARTITIONS))),
            )
        });
        assert_eq!(
            (harness.replies.len(), harness.in_flight.len()),
            (0, 1),
            "the second heartbeat appends nothing, but must also wait for the commit"
        );
        harness.log.extend(harness.in_flight[0].1.iter().filter(|_| was_committed).cloned());
        harness.fail_over();
        for call in calls {
            let Some(GroupResponse::Modern(ModernResponse::ConsumerGroupHeartbeat(response))) =
                harness.response_to(call)
            else {
                panic!("no ConsumerGroupHeartbeat response")
            };
            assert_eq!(assignment_of(response), Err(16));
        }
        harness.is_stalled = false;
        assert_eq!(
            harness.consumer_heartbeat(heartbeat("a", epoch, &ALL_PARTITIONS)),
            Ok((epoch + 1, (0..7).collect()))
        );
    }
}

#[test]
fn a_hundred_members_joining_together_need_two_target_assignments_and_three_heartbeats() {
    let mut harness = Harness::new();
    harness.set_topic("t", 1, 300);
    let mut members = vec![(0, Vec::new()); 100];
    for _ in 0..3 {
        for (number, epoch_and_partitions) in members.iter_mut().enumerate() {
            *epoch_and_partitions = harness
                .consumer_heartbeat(heartbeat(
                    &number.to_string(),
                    epoch_and_partitions.0,
                    &epoch_and_partitions.1,
                ))
                .unwrap();
        }
        harness.advance(1_000);
    }
    assert!(members.iter().all(|(_, partitions)| partitions.len() == 3));
    assert_eq!(harness.log.iter().filter(|record| record.key[..2] == [0, 6]).count(), 2);
    for interval_ms in [500, 5_000] {
        assert_eq!(
            request!(harness, ConsumerGroupHeartbeat, heartbeat("0", members[0].0, &members[0].1))
                .heartbeat_interval_ms,
            interval_ms
        );
        harness.advance(10_000);
    }
}

/// The regular path is forced by repeating the rebalance timeout in each heartbeat. That does not change the
/// heartbeat's meaning, but rules out the fast path.
#[test]
fn fast_path_heartbeats_give_the_same_responses_and_records_as_the_regular_path() {
    use rand::{Rng, SeedableRng};
    let run = |seed, rebalance_timeout_ms| {
        let (mut harness, mut rng) = (Harness::modern(), rand::rngs::SmallRng::seed_from_u64(seed));
        let (mut members, mut responses) = ([("a", 0, Vec::new()), ("b", 0, Vec::new())], Vec::new());
        for _ in 0..500 {
            harness.advance(rng.random_range(0..5_000));
            let (id, epoch, owned) = &mut members[rng.random_range(0..2)];
            let mut heartbeat = match *epoch {
                0 => heartbeat(id, 0, &[]),
                _ => ConsumerHeartbeat {
                    rebalance_timeout_ms,
                    topic_names: None,
                    ..heartbeat(id, *epoch, owned)
                },
            };
            match rng.random_range(0..120) {
                0 => harness.set_topic("t", 1, rng.random_range(1..9)),
                1 => harness.configure(|settings| {
                    settings.limits[0].session_timeout_ms = rng.random_range(8_000..60_000)
                }),
                2 => harness.fail_over(),
                3 => heartbeat.rack_id = Some(rng.random_range(0..2).to_string().into()),
                4 => heartbeat.instance_id = Some("other".into()),
                5 => heartbeat.member_epoch += rng.random_range(-1..2),
                6 => heartbeat.member_epoch = -1,
                _ => {}
            }
            let response = request!(harness, ConsumerGroupHeartbeat, heartbeat);
            *epoch = response.member_epoch.max(0);
            if response.assignment.is_some() {
                *owned = assignment_of(response.clone()).unwrap().1;
            }
            responses.push(response);
        }
        (responses, harness.log.clone())
    };
    for seed in 0..20 {
        assert!(run(seed, -1) == run(seed, 20_000), "seed {seed}");
    }
}
