//! `bench/compare --cost` runs each of its loads, and its counters see what the loads do.

use std::time::Duration;

use chronik_tests::compare::cost::{CostPlan, execute, load_names};
use chronik_tests::{container, lock, report};

fn plan(nodes: usize, only_load: &str) -> CostPlan {
    CostPlan {
        nodes,
        shard_counts: vec![4],
        rounds: 1,
        load_duration: Duration::from_secs(1),
        backlog_bytes: 32 << 20,
        only_loads: vec![only_load.to_owned()],
        baseline: None,
    }
}

/// Returns the figure in a row of a table that has one column of results, or 0 if there is no such row.
fn figure(table: &str, title: &str) -> f64 {
    let cell = table.lines().find_map(|line| line.split_once(&format!("| {title} |")));
    cell.map_or(0.0, |(_, cell)| cell.replace([' ', '|', ','], "").parse().unwrap())
}

#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn each_load_of_the_cost_benchmark_moves_its_records() {
    if !container::is_permitted() {
        return;
    }
    let _machine = lock::machine_shared();
    for (nodes, load) in load_names().into_iter().map(|load| (1, load)).chain([(3, "tls")]) {
        let table = execute(&plan(nodes, load), report).markdown();
        let [received, sent] =
            ["records received, MB", "records sent, MB"].map(|title| figure(&table, title));
        let is_plausible = match load {
            "java" => received > 5.0 && sent > 5.0 && figure(&table, "end-to-end p99, ms") > 0.0,
            "small" => received > 2.5 && sent == 0.0,
            "tail-10" => received > 2.5 && (9.9..10.1).contains(&(sent / received)),
            "idle" => received == 0.0 && sent == 0.0,
            "lag" | "backlog" | "cached" => received == 0.0 && (33.0..35.0).contains(&sent),
            "compaction" => received == 0.0 && figure(&table, "written to disk, MB") > 1.0,
            _ => received > 2.5 && (0.99..1.01).contains(&(sent / received)),
        };
        assert!(is_plausible && figure(&table, "thread wake-ups") > 0.0, "{load}:\n{table}");
        assert!(nodes == 1 || figure(&table, "packets between nodes") > 100.0, "{table}");
    }
}
