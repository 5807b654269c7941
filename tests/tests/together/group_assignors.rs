//! Runs chronik's assignors and the Kafka broker's assignor classes on the same groups, as members join and
//! leave and topics grow. `range` must produce identical assignments. Kafka's other assignors break ties by
//! hash map order, so for those the test compares only how balanced the assignments are and how many
//! partitions move.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::coordinator::modern::assignors::{Assignor, Slot, Subscriber, Worker, sticky};
use chronik_tests::program::{java, run};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::{paths, report};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde_json::json;

type Assignments = Vec<BTreeSet<Slot>>;

#[derive(Clone, Debug)]
struct Case {
    /// The assignor, or `None` for the streams group assignor.
    assignor: Option<Assignor>,
    has_mixed_subscriptions: bool,
    partition_counts: Vec<usize>,
    members: Vec<Subscriber>,
}

impl Case {
    fn name(&self) -> &'static str {
        self.assignor.map_or("sticky", Assignor::name)
    }

    fn assign(&self) -> Assignments {
        let tasks = || {
            let workers = self.members.iter().zip(0..).map(|(member, process)| Worker {
                process,
                active: member.had.clone(),
                standby: Vec::new(),
            });
            let subtopologies: Vec<_> = self.partition_counts.iter().map(|count| (*count, true)).collect();
            sticky(&subtopologies, 0, &workers.collect::<Vec<_>>())
                .into_iter()
                .map(|worker| worker.active)
                .collect()
        };
        let assigned = self
            .assignor
            .map_or_else(tasks, |assignor| assignor.assign(&self.partition_counts, &self.members));
        assigned.into_iter().map(BTreeSet::from_iter).collect()
    }

    fn mutate(&mut self, rng: &mut SmallRng) {
        for (assigned, member) in self.assign().into_iter().zip(&mut self.members) {
            member.had = assigned.into_iter().collect();
        }
        self.members.retain(|_| rng.random_bool(0.8));
        self.partition_counts[0] += rng.random_range(0..3);
        for _ in 0..rng.random_range(usize::from(self.members.is_empty())..5) {
            let required_topic = rng.random_range(0..self.partition_counts.len());
            let topics = (0..self.partition_counts.len())
                .filter(|topic| !self.has_mixed_subscriptions || *topic == required_topic || rng.random())
                .collect();
            self.members
                .insert(rng.random_range(0..=self.members.len()), Subscriber { topics, had: Vec::new() });
        }
    }

    /// Returns the imbalance (the sum of the squares of the members' partition counts) and the number of
    /// partitions revoked from members.
    fn costs(&self, assigned: &Assignments) -> [usize; 2] {
        let revoked_counts =
            self.members.iter().zip(assigned).map(|(member, assignment)| {
                member.had.iter().filter(|slot| !assignment.contains(slot)).count()
            });
        [assigned.iter().map(|member_assignment| member_assignment.len().pow(2)).sum(), revoked_counts.sum()]
    }

    fn check(&self, chronik_result: &Assignments, kafka_result: &Assignments) {
        let all = |assigned: &Assignments| assigned.iter().flatten().copied().collect::<BTreeSet<Slot>>();
        assert_eq!(all(chronik_result), all(kafka_result), "{self:?}");
        assert!(
            self.members.iter().zip(chronik_result).all(|(member, member_assignment)| member_assignment
                .iter()
                .all(|(topic, _)| member.topics.contains(topic))),
            "{self:?}"
        );
        match self.assignor {
            Some(Assignor::Range) => assert_eq!(chronik_result, kafka_result, "{self:?}"),
            Some(Assignor::Simple) => {
                assert!(
                    chronik_result.iter().all(|member_assignment| !member_assignment.is_empty()),
                    "{self:?}"
                )
            }
            _ => {
                assert_eq!(chronik_result.iter().flatten().count(), all(chronik_result).len(), "{self:?}");
                assert!(
                    self.has_mixed_subscriptions || self.costs(chronik_result) <= self.costs(kafka_result),
                    "{self:?}: {chronik_result:?}, Kafka {kafka_result:?}"
                );
            }
        }
    }
}

fn cases() -> Vec<Case> {
    let (mut rng, mut cases) = (SmallRng::seed_from_u64(848), Vec::new());
    for assignor in [Some(Assignor::Range), Some(Assignor::Uniform), Some(Assignor::Simple), None].repeat(100)
    {
        let partition_counts = (0..rng.random_range(1..5)).map(|_| rng.random_range(1..14)).collect();
        let mut case = Case {
            assignor,
            has_mixed_subscriptions: assignor.is_some() && rng.random(),
            partition_counts,
            members: Vec::new(),
        };
        for _ in 0..10 {
            case.mutate(&mut rng);
            cases.push(case.clone());
        }
    }
    cases
}

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn assignors_match_kafkas_assignors() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let (cases, directory) = (cases(), paths::scratch("assignors"));
    let file = directory.path().join("cases.json");
    let written = cases.iter().map(|case| {
        let members: Vec<_> =
            case.members.iter().map(|one| json!({ "topics": *one.topics, "had": one.had })).collect();
        json!({ "assignor": case.name(), "counts": case.partition_counts, "members": members })
    });
    std::fs::write(&file, serde_json::Value::from_iter(written).to_string()).expect("a file can be written");
    run("assignors", java().arg("assignors").arg(&file));
    let results: Vec<Assignments> =
        serde_json::from_slice(&std::fs::read(&file).expect("results")).expect("JSON");
    assert_eq!(results.len(), cases.len());
    let mut sums: BTreeMap<_, (usize, usize)> = BTreeMap::new();
    for (case, kafka_result) in cases.iter().zip(results) {
        let chronik_result = case.assign();
        case.check(&chronik_result, &kafka_result);
        for (index, what) in ["imbalance", "moves"].into_iter().enumerate() {
            let sum = sums.entry((case.name(), case.has_mixed_subscriptions, what)).or_default();
            *sum = (sum.0 + case.costs(&chronik_result)[index], sum.1 + case.costs(&kafka_result)[index]);
        }
    }
    report(&format!("{} groups; totals as (chronik, Kafka): {sums:?}", cases.len()));
    assert!(
        sums.values()
            .all(|(chronik_result, kafka_result)| *chronik_result <= kafka_result + kafka_result / 20),
        "our totals must be within 5% of Kafka's: {sums:?}"
    );
}
