//! Compares chronik with Apache Kafka on this machine. The two systems, called *sides*, take turns running
//! the same scenarios (Kafka, chronik, chronik, Kafka). The result is a table of medians and ratios. Only
//! `bench/compare` (`src/bin/compare.rs`) runs the comparison.
//!
//! Suggested reading order:
//!
//! - [`side`]: the nodes of one side
//! - [`secured`]: TLS and ACLs for those nodes
//! - [`loads`]: loads that are measured on warmed-up nodes
//! - [`produce`]: the produce loads
//! - `fixed_rate`: end-to-end latency at fixed rates, with Kafka's Java clients
//! - [`one`] and [`three_nodes`]: the other scenarios, for one node and for three nodes
//! - `tiered`: the scenarios of tiered storage
//! - `mirror`: mirror topics and MirrorMaker 2
//! - [`cost`]: what chronik alone spends on a load, as its shards grow in number
//! - `disk`: the performance of the raw disk, without a broker
//! - [`table`]: medians, ratios and targets; `chart` and [`page`] publish them
//!
//! By default chronik acknowledges a record only after fdatasync (on a majority of the replicas, if there are
//! three nodes), whereas Kafka does not sync at all. The produce loads therefore compare configurations with
//! equal durability guarantees ([`Pairing`]). All other scenarios compare the default configurations. Kafka
//! runs with the settings of its own start scripts.

mod chart;
mod compaction;
pub mod cost;
mod disk;
mod fixed_rate;
mod groups;
mod java;
pub mod loads;
mod mirror;
pub mod one;
pub mod page;
pub mod produce;
pub mod secured;
pub mod side;
pub mod table;
pub mod three_nodes;
mod tiered;
mod warm_up;

use std::path::PathBuf;
use std::time::Duration;

pub use self::side::cpu_seconds;
use secured::Security;
use side::{Side, SystemKind};

/// The settings of a comparison.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// Number of nodes per side: 1 or 3.
    pub nodes: usize,
    /// Number of times each scenario group runs on each side.
    pub rounds: usize,
    /// Duration of each load.
    pub load_duration: Duration,
    /// Duration of each idle measurement.
    pub idle_duration: Duration,
    /// The only scenario group to run, if set.
    pub only_group: Option<String>,
    /// Names of the produce loads to run instead of the scenario groups. Each load runs on the number of
    /// nodes that it is defined for. If the list is empty, `nodes` and `only_group` select the scenarios.
    pub loads: Vec<String>,
    /// Number of times to kill a partition leader in chronik, summed over all rounds. Kafka's leader is
    /// killed a fifth as often.
    pub kills: usize,
    /// Bytes of data to write for the restart, compaction and backlog scenarios.
    pub restart_bytes: u64,
    /// Another `chronik-server` that takes the place of Kafka in the `loads`.
    pub baseline: Option<PathBuf>,
}

/// A pair of configurations to compare: one for chronik and one for Kafka. They are set through topic
/// configs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pairing {
    /// Both sides use their default configuration.
    Defaults,
    /// Both sides sync before they acknowledge.
    Durable,
    /// Neither side waits for a sync.
    Cached,
}

impl Pairing {
    fn topic_configs(self, kind: SystemKind) -> &'static [(&'static str, &'static str)] {
        match (self, kind) {
            (Self::Durable, SystemKind::Kafka) => &[("flush.messages", "1")],
            (Self::Cached, SystemKind::Chronik | SystemKind::Baseline) => &[("write.caching", "true")],
            _ => &[],
        }
    }

    /// Returns the heading of the table column that shows this configuration of the side `kind`.
    fn column_heading(self, kind: SystemKind) -> &'static str {
        match (self, kind) {
            (Self::Defaults, SystemKind::Chronik) => "chronik",
            (Self::Defaults, SystemKind::Kafka) => "Apache Kafka",
            (Self::Durable, SystemKind::Chronik) => "chronik, durable",
            (Self::Durable, SystemKind::Kafka) => "Kafka, `flush.messages=1`",
            (Self::Cached, SystemKind::Chronik) => "chronik, `write.caching=true`",
            (Self::Cached, SystemKind::Kafka) => "Kafka, defaults",
            (Self::Defaults, SystemKind::Baseline) => "baseline",
            (Self::Durable, SystemKind::Baseline) => "baseline, durable",
            (Self::Cached, SystemKind::Baseline) => "baseline, `write.caching=true`",
        }
    }
}

/// One measured value, with the labels of its table row.
#[derive(Debug, Clone)]
pub struct Metric {
    /// The scenario's name.
    pub scenario: &'static str,
    /// The measured quantity.
    pub name: &'static str,
    /// Unit of the value.
    pub unit: &'static str,
    /// The value.
    pub value: f64,
    /// The target for chronik's median, usually as a ratio to Kafka's.
    pub target: Option<Target>,
    /// Whether the machine was saturated, so that the value includes waiting for a core.
    pub is_saturated: bool,
}

/// A performance target for chronik.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Target {
    /// At least this multiple of Kafka's value.
    AtLeast(f64),
    /// At most this multiple of Kafka's value.
    AtMost(f64),
    /// At most this value, regardless of Kafka's.
    AtMostAbsolute(f64),
    /// At least this value, regardless of Kafka's.
    AtLeastAbsolute(f64),
}

/// A group of scenarios that run one after another on the same nodes.
pub struct ScenarioGroup {
    /// The group's name for `--only`.
    pub name: &'static str,
    run: RunMode,
}

/// The kind of nodes on which a scenario group runs.
enum RunMode {
    /// Nodes that are newly started in each round.
    FreshNodes(fn(&mut Side, &Plan) -> Vec<Metric>),
    /// Like `FreshNodes`, for scenarios that start their own nodes.
    StartsOwnNodes(fn(SystemKind, &Plan) -> Vec<Metric>),
    /// Warmed-up nodes of both sides, which keep running for all rounds.
    WarmNodes(&'static [loads::Load]),
    /// Like `WarmNodes`, with security enabled.
    Secured(Security, &'static [loads::Load]),
    /// Like `Secured`, for fixed-rate scenarios.
    FixedRate(Security, &'static [fixed_rate::Scenario]),
}

impl Plan {
    fn selects(&self, load: &str) -> bool {
        self.loads.is_empty() || self.loads.iter().any(|name| name == load)
    }

    /// Returns the system that chronik is compared with.
    fn reference_system(&self) -> SystemKind {
        if self.baseline.is_some() { SystemKind::Baseline } else { SystemKind::Kafka }
    }

    fn start_sides(&self, nodes: usize, security: Security) -> [Side; 2] {
        [(self.reference_system(), self.baseline.clone()), (SystemKind::Chronik, None)]
            .map(|(kind, server)| Side::start_with(kind, nodes, security, server))
    }
}

impl ScenarioGroup {
    fn load_names(&self) -> Vec<&'static str> {
        match self.run {
            RunMode::WarmNodes(loads) | RunMode::Secured(_, loads) => {
                loads.iter().map(loads::Load::name).collect()
            }
            RunMode::FixedRate(_, scenarios) => scenarios.iter().map(|scenario| scenario.name).collect(),
            RunMode::FreshNodes(_) | RunMode::StartsOwnNodes(_) => Vec::new(),
        }
    }
}

/// Returns the names that `--loads` accepts, each once.
#[must_use]
pub fn load_names() -> Vec<&'static str> {
    let mut names: Vec<_> =
        one::groups().iter().chain(&three_nodes::groups()).flat_map(ScenarioGroup::load_names).collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// Returns the scenario groups that a plan selects, each with its number of nodes.
#[must_use]
pub fn groups(plan: &Plan) -> Vec<(usize, ScenarioGroup)> {
    let single_node_groups = one::groups().into_iter().map(|group| (1, group));
    let three_node_groups = three_nodes::groups().into_iter().map(|group| (3, group));
    let is_selected = |(nodes, group): &(usize, ScenarioGroup)| {
        if plan.loads.is_empty() {
            return *nodes == plan.nodes && plan.only_group.as_ref().is_none_or(|only| group.name == only);
        }
        group.load_names().into_iter().any(|name| plan.selects(name))
    };
    single_node_groups.chain(three_node_groups).filter(is_selected).collect()
}

/// Runs a plan. `log_progress` is called with a progress line for each value that is measured.
#[must_use]
pub fn execute(plan: &Plan, mut log_progress: impl FnMut(&str)) -> table::Table {
    let mut table = table::Table::new(plan.reference_system());
    for (nodes, group) in groups(plan) {
        let (security, loads) = match group.run {
            RunMode::WarmNodes(loads) => (Security::None, loads),
            RunMode::Secured(security, loads) => (security, loads),
            RunMode::FreshNodes(run) => {
                // Start new nodes, so that no scenario group inherits state from another.
                run_alternately(plan, &mut table, &mut log_progress, |kind| {
                    run(&mut Side::start(kind, nodes), plan)
                });
                continue;
            }
            RunMode::FixedRate(security, scenarios) => {
                fixed_rate::compare(security, scenarios, plan, &mut table, &mut log_progress);
                continue;
            }
            RunMode::StartsOwnNodes(run) => {
                run_alternately(plan, &mut table, &mut log_progress, |kind| run(kind, plan));
                continue;
            }
        };
        let mut sides = plan.start_sides(nodes, security);
        for load in loads.iter().filter(|load| plan.selects(load.name())) {
            measure(load, &mut sides, plan, &mut table, &mut log_progress);
        }
    }
    table
}

/// Returns the two sides in the order in which they run in `round`, counted from 1. The order changes with each
/// round, because a disk can stay slow for a while after the first side has written and deleted gigabytes.
fn in_round_order<T>(round: usize, [first, second]: [T; 2]) -> [T; 2] {
    if round.is_multiple_of(2) { [second, first] } else { [first, second] }
}

/// Runs a scenario group for each side in turn, once per round.
fn run_alternately(
    plan: &Plan,
    table: &mut table::Table,
    log_progress: &mut impl FnMut(&str),
    run: impl Fn(SystemKind) -> Vec<Metric>,
) {
    for round in 1..=plan.rounds {
        for kind in in_round_order(round, [SystemKind::Kafka, SystemKind::Chronik]) {
            record_metrics(table, round, (Pairing::Defaults, kind), run(kind), log_progress);
        }
    }
}

/// Warms up both sides with a load, then measures each of the load's configurations once per round.
fn measure(
    load: &loads::Load,
    sides: &mut [Side; 2],
    plan: &Plan,
    table: &mut table::Table,
    log_progress: &mut impl FnMut(&str),
) {
    // Warm up chronik first. If it rejects a topic config, the run then fails before Kafka's long warm-up.
    for side in sides.iter_mut().rev() {
        if !load.warm_up(side, plan, &mut *log_progress) {
            table.add_note(format!(
                "{}: {} was still getting faster after the maximum number of warm-up runs.",
                load.scenario,
                side.kind()
            ));
        }
    }
    for round in 1..=plan.rounds {
        for &pairing in load.pairings() {
            for side in in_round_order(round, sides.each_mut()) {
                record_metrics(
                    table,
                    round,
                    (pairing, side.kind()),
                    load.run(side, pairing, plan),
                    log_progress,
                );
            }
        }
    }
}

fn record_metrics(
    table: &mut table::Table,
    round: usize,
    (pairing, kind): (Pairing, SystemKind),
    metrics: Vec<Metric>,
    log_progress: &mut impl FnMut(&str),
) {
    for metric in metrics {
        let Metric { scenario, name: metric_name, unit, value, .. } = &metric;
        let column = pairing.column_heading(kind);
        log_progress(&format!(
            "round {round}: {column}: {scenario}, {metric_name}: {} {unit}",
            table::format_number(*value)
        ));
        table.add(pairing, kind, metric);
    }
}

impl Metric {
    /// Creates a metric without a target.
    #[must_use]
    pub fn new(scenario: &'static str, metric_name: &'static str, unit: &'static str, value: f64) -> Self {
        Self { scenario, name: metric_name, unit, value, target: None, is_saturated: false }
    }

    /// Sets the target.
    #[must_use]
    pub fn with_target(mut self, target: Target) -> Self {
        self.target = Some(target);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_side_runs_first_in_every_other_round() {
        use SystemKind::{Chronik, Kafka};
        let order = std::cell::RefCell::new(Vec::new());
        let plan = Plan { rounds: 3, ..Plan::default() };
        run_alternately(&plan, &mut table::Table::new(Kafka), &mut |_| {}, |kind| {
            order.borrow_mut().push(kind);
            Vec::new()
        });
        assert_eq!(order.into_inner(), [Kafka, Chronik, Chronik, Kafka, Kafka, Chronik]);
    }

    #[test]
    fn named_loads_select_their_groups_on_one_node_and_on_three() {
        let selected = |loads: &[&str]| {
            let loads = loads.iter().map(ToString::to_string).collect();
            let plan = Plan { loads, ..Plan::default() };
            groups(&plan).iter().map(|(nodes, group)| (*nodes, group.name)).collect::<Vec<_>>()
        };
        assert_eq!(selected(&["A", "F", "G"]), [(1, "loads"), (3, "loads")]);
        assert_eq!(selected(&["H60"]), [(3, "long")]);
        for name in load_names() {
            // Transactions are measured on one node and on three.
            assert_eq!(selected(&[name]).len(), if name.starts_with("txn-") { 2 } else { 1 }, "{name}");
        }
    }
}
