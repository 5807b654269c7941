//! An operator's mistakes on real data directories (core/docs/safety.md, rule 37). After a start, no record has lost
//! its last copy and no wrong record is served. Once the mistake is undone, every acknowledged record is served.

mod remedies;
mod site;
mod table;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use chronik_tests::{env_number, lock, report};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{Rng as _, SeedableRng as _};

use self::site::{Fixture, RECORDS};
use self::table::{FAULTS, Fault, TARGETS, copy, read_prefix, resolve};

/// Time for which nodes run with a mistake that keeps records from being served. A replica is replaced sooner.
const OBSERVATION_TIME: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug)]
struct Case {
    target: &'static str,
    fault: Fault,
    /// The mistake is made on the nodes up to this id.
    affected_nodes: i32,
    seed: u64,
}

/// Returns the cases for a cluster of this size, in the order that the seed selects.
fn cases(nodes: i32) -> Vec<Case> {
    let (mut rng, mut cases) = (SmallRng::seed_from_u64(env_number("CHRONIK_SEED").unwrap_or(1)), Vec::new());
    for target in TARGETS {
        for fault in FAULTS {
            cases.extend((1..=nodes).map(|affected_nodes| Case {
                target,
                fault,
                affected_nodes,
                seed: rng.random(),
            }));
        }
    }
    cases.shuffle(&mut rng);
    cases
}

/// Runs one case. `other_data_dirs` has the original data directory of another node for each node.
fn run(fixture: &mut Fixture, other_data_dirs: &[std::path::PathBuf], case: Case) {
    let Case { target, fault, affected_nodes, seed } = case;
    fixture.reset();
    let paths: Vec<_> = (1..=affected_nodes)
        .map(|id| (id, fixture.path(id, target), fixture.cluster.log(id).len()))
        .collect();
    for (id, path, _) in &paths {
        let older_counterpart =
            fixture.saved_dir("older", *id).join(path.strip_prefix(fixture.cluster.data_dir(*id)).unwrap());
        let older = if older_counterpart.exists() {
            older_counterpart
        } else {
            resolve(&fixture.saved_dir("older", *id), target)
        };
        fault.apply(path, &older, &resolve(&other_data_dirs[*id as usize - 1], target), seed);
    }
    let faulty_contents: Vec<_> = paths.iter().map(|(_, path, _)| read_prefix(path).ok()).collect();
    // Older records in the WAL are leftovers in recycled segments.
    let mut before = fixture.offsets_on_disk("log");
    before.extend(fixture.offsets_on_disk("wal").into_iter().filter(|(_, offset)| *offset >= RECORDS - 2));

    fixture.spawn();
    let end_offsets = fixture.wait_served(OBSERVATION_TIME);
    // Older data directories on a majority are a restored backup, which is indistinguishable from an earlier time.
    let is_restore =
        target.is_empty() && fault == Fault::OlderCopy && 2 * affected_nodes as usize > other_data_dirs.len();
    assert!(
        is_restore || end_offsets.iter().flatten().all(|end| *end == RECORDS),
        "a shortened partition is served: {end_offsets:?}"
    );
    let running = fixture.running();
    fixture.kill();
    let after = &fixture.offsets_on_disk("log") | &fixture.offsets_on_disk("wal");
    assert!(before.is_subset(&after), "the last copies of {:?} were destroyed", &before - &after);

    for ((id, path, log_bytes), faulty_contents) in paths.into_iter().zip(faulty_contents) {
        // A node that did not need a file may have written a new one, and replacing that would be a second mistake.
        let log = fixture.cluster.log(id).split_off(log_bytes);
        let was_not_needed =
            end_offsets == [Some(RECORDS); 2] || (target.ends_with(".wal") && !log.contains("corrupt"));
        let is_unchanged = faulty_contents.is_some() && read_prefix(&path).ok() == faulty_contents;
        if !running.contains(&id) || !was_not_needed || is_unchanged {
            copy(&resolve(&fixture.saved_dir("original", id), target), &path);
        }
    }
    fixture.spawn();
    fixture.assert_all_served();
    fixture.cluster.check_logs();
}

/// Runs every `stride`-th case from `first` on, and returns those that fail.
fn run_part(nodes: i32, first: usize, stride: usize) -> Vec<Case> {
    let mut fixture = Fixture::new(nodes as usize);
    let mut cases: Vec<_> = cases(nodes).into_iter().skip(first).step_by(stride).collect();
    let wanted = std::env::var("CHRONIK_TEST_CASES").unwrap_or_default();
    cases.retain(|case| wanted.split('|').any(|part| format!("{case:?}").contains(part)));
    // For a single node, the other node is that of another cluster.
    let second =
        (nodes == 1 && cases.iter().any(|case| case.fault == Fault::OtherNodeCopy)).then(|| Fixture::new(1));
    let other_data_dirs: Vec<_> = (1..=nodes)
        .map(|id| second.as_ref().unwrap_or(&fixture).saved_dir("original", id % nodes + 1))
        .collect();
    cases.retain(|case| {
        let has_failed =
            catch_unwind(AssertUnwindSafe(|| run(&mut fixture, &other_data_dirs, *case))).is_err();
        report(&format!("{} on {nodes} nodes: {case:?}", if has_failed { "FAILED" } else { "passed" }));
        has_failed
    });
    fixture.reset();
    cases
}

fn run_parts(parts: &[(i32, usize, usize)]) {
    let _machine = lock::machine_shared();
    let failed: Vec<Case> = std::thread::scope(|scope| {
        let threads: Vec<_> = parts
            .iter()
            .map(|&(nodes, first, stride)| scope.spawn(move || run_part(nodes, first, stride)))
            .collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_sample_of_mistakes_destroys_no_last_copy() {
    run_parts(&[(1, 0, 14), (3, 0, 54)]);
}

#[test]
#[ignore = "takes a quarter of an hour"]
fn on_demand_no_mistake_in_the_table_destroys_a_last_copy() {
    run_parts(&[(1, 0, 1), (3, 0, 4), (3, 1, 4), (3, 2, 4), (3, 3, 4)]);
}
