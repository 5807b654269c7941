//! `bench/compare --cost`: what the same load costs on nodes with more and more shards. A machine with few cores cannot time
//! many shards, but it can count their work.
//!
//! [`nodes`] starts the nodes, [`loads`] has the loads, and [`counters`] reads what they have cost.

mod counters;
mod loads;
mod nodes;

use std::path::{Path, PathBuf};
use std::time::Duration;

use self::counters::{COUNTERS, Counters};
use self::loads::{JAVA, LOADS, Load};
use self::nodes::Nodes;
use super::table::{format_number, median};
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
    /// The only load to run, if set.
    pub only_load: Option<String>,
    /// Another `chronik-server` to measure too.
    pub baseline: Option<PathBuf>,
}

/// Returns the names of the loads.
#[must_use]
pub fn load_names() -> Vec<&'static str> {
    LOADS.iter().map(|load| load.name).collect()
}

/// Runs a plan, and returns its results as a Markdown table. Needs root.
pub fn execute(plan: &CostPlan, mut log_progress: impl FnMut(&str)) -> String {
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
    for load in LOADS.iter().filter(|load| plan.only_load.as_ref().is_none_or(|only| only == load.name)) {
        if load.name == JAVA {
            let _installed = toolchain::java_classes();
        }
        let mut runs = vec![Vec::new(); columns.len()];
        for round in 1..=plan.rounds {
            for (((label, server), shards), runs) in columns.iter().zip(&mut runs) {
                log_progress(&format!("round {round}: {}, shards: {shards}{label}", load.name));
                runs.push(measure(plan, load, server, *shards));
            }
        }
        text += &rows(load.title, &runs);
    }
    text
}

/// Runs a load on new nodes. It gets a thread of its own, because that thread moves into the clients' network namespace.
fn measure(plan: &CostPlan, load: &Load, server: &Path, shards: u16) -> Counters {
    let run = || (load.run)(&Nodes::start(server, plan.nodes, shards, load.uses_tls), plan);
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns a row with the medians of each counter that is not zero throughout.
fn rows(mut title: &str, runs_by_column: &[Vec<Counters>]) -> String {
    let mut text = String::new();
    for (index, counter) in COUNTERS.iter().enumerate() {
        let median_of =
            |runs: &Vec<Counters>| median(&Vec::from_iter(runs.iter().map(|run| run[index]))).unwrap_or(0.0);
        let medians = Vec::from_iter(runs_by_column.iter().map(median_of));
        if medians.iter().any(|value| *value > 0.0) {
            let cells =
                String::from_iter(medians.into_iter().map(|value| format!(" {} |", format_number(value))));
            text += &format!("| {} | {} |{cells}\n", std::mem::take(&mut title), counter.title);
        }
    }
    text
}
