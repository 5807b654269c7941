//! `bench/compare --cost`: what the same load costs on nodes with more and more shards. A machine with few cores cannot time
//! many shards, but it can count their work.
//!
//! [`nodes`] starts the nodes, [`loads`] has the loads, and [`counters`] reads what they have cost.

mod counters;
mod loads;
mod nodes;

use std::path::PathBuf;
use std::time::Duration;

use self::counters::{COUNTERS, CPU_TIME, Counters};
use self::loads::{IDLE, JAVA, LOADS, Run};
use self::nodes::{Network, Nodes};
use super::chart::{COST, Chart};
use super::side::SystemKind;
use super::table::{Table, format_number, median};
use crate::broker::{bench_binary, server_binary};
use crate::toolchain;

/// The settings of a measurement of cost.
#[derive(Debug, Clone)]
pub struct CostPlan {
    /// Number of nodes, each of which has a replica of every partition.
    pub nodes: usize,
    /// The numbers of shards to measure.
    pub shard_counts: Vec<u16>,
    /// Number of runs of each load with each number of shards.
    pub rounds: usize,
    /// Duration of the loads that have a fixed rate.
    pub load_duration: Duration,
    /// Size of the backlog, and eight times that of the compacted topic.
    pub backlog_bytes: u64,
    /// The loads to run, or all if there is none.
    pub only_loads: Vec<String>,
    /// Another `chronik-server` to measure too.
    pub baseline: Option<PathBuf>,
}

/// Returns the names of the loads.
#[must_use]
pub fn load_names() -> Vec<&'static str> {
    LOADS.iter().map(|load| load.name).collect()
}

/// Runs a plan, and returns its results. Needs root.
pub fn execute(plan: &CostPlan, mut log_progress: impl FnMut(&str)) -> Table {
    let mut table = Table::new(SystemKind::Baseline);
    table.chart = Chart::new(&COST);
    // The nodes' network namespaces could not reach a registry, so the programs are built first.
    let (server, _) = (server_binary(), bench_binary());
    let servers = Vec::from_iter(
        [("", &server)].into_iter().chain(plan.baseline.iter().map(|path| (", baseline", path))),
    );
    let columns = Vec::from_iter(
        servers.iter().flat_map(|server| plan.shard_counts.iter().map(move |shards| (server, *shards))),
    );
    let headings = columns.iter().map(|((label, _), shards)| format!(" shards: {shards}{label} |"));
    let mut text = format!(
        "| load | sum of all nodes |{}\n|---|---|{}\n",
        String::from_iter(headings),
        "---|".repeat(columns.len())
    );
    let is_selected = |name| plan.only_loads.is_empty() || plan.only_loads.iter().any(|only| only == name);
    for load in LOADS.iter().filter(|load| is_selected(load.name)) {
        if load.name == JAVA {
            let _installed = toolchain::java_classes();
        }
        let start = |network: &mut Network, column: usize| {
            let ((_, server), shards) = columns[column];
            Nodes::start(network, server, plan.nodes, shards, load.uses_tls)
        };
        let mut runs = vec![Vec::new(); columns.len()];
        match load.run {
            Run::Single(run) => {
                for round in 1..=plan.rounds {
                    for (column, ((label, _), shards)) in columns.iter().enumerate() {
                        log_progress(&format!("round {round}: {}, shards: {shards}{label}", load.name));
                        runs[column].push(Network::run(|network| run(&start(network, column), plan)));
                    }
                }
            }
            Run::Alternating(run) => {
                log_progress(&format!("all rounds: {}", load.name));
                runs = Network::run(|network| {
                    run(&Vec::from_iter((0..columns.len()).map(|column| start(network, column))), plan)
                });
            }
        }
        text += &rows(load.title, &runs);
        if load.name != IDLE {
            add_line(&mut table.chart, load.name, &plan.shard_counts, &runs);
        }
    }
    table.add_note(text);
    table
}

/// Adds the CPU times of the first columns, which are not the baseline's.
fn add_line(chart: &mut Chart, name: &str, shard_counts: &[u16], runs_by_column: &[Vec<Counters>]) {
    let columns =
        || shard_counts.iter().zip(runs_by_column).map(|(shards, runs)| (*shards, median_of(runs, CPU_TIME)));
    let Some((_, base)) = columns().min_by_key(|(shards, _)| *shards).filter(|(_, base)| *base > 0.0) else {
        return;
    };
    columns()
        .filter(|(_, time)| *time > 0.0)
        .for_each(|(shards, time)| chart.add(name, shards.into(), time / base));
}

fn median_of(runs: &[Counters], counter: usize) -> f64 {
    median(&Vec::from_iter(runs.iter().map(|run| run[counter]))).unwrap_or(0.0)
}

/// Returns a row with the medians of each counter that is not zero throughout.
fn rows(mut title: &str, runs_by_column: &[Vec<Counters>]) -> String {
    let mut text = String::new();
    for (index, counter) in COUNTERS.iter().enumerate() {
        let medians = Vec::from_iter(runs_by_column.iter().map(|runs| median_of(runs, index)));
        if medians.iter().any(|value| *value > 0.0) {
            let cells =
                String::from_iter(medians.into_iter().map(|value| format!(" {} |", format_number(value))));
            text += &format!("| {} | {} |{cells}\n", std::mem::take(&mut title), counter.title);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chart_relates_the_cpu_time_to_that_with_the_fewest_shards() {
        assert!(COUNTERS[CPU_TIME].title.starts_with("CPU time"));
        let (mut chart, runs) =
            (Chart::new(&COST), [12.0, 3.0, 6.0, 99.0].map(|time| vec![[time; COUNTERS.len()]]));
        add_line(&mut chart, "small", &[16, 1, 4], &runs);
        let svg = chart.svg().unwrap();
        assert!(svg.contains(r#"points="70,310 375,175 680,40""#) && svg.contains(">small<"), "{svg}");
    }
}
