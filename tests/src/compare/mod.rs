//! chronik against Apache Kafka on this machine: the same scenarios in turn, A B A B, and one table of
//! medians and ratios. `bench/compare` runs it (`src/bin/compare.rs`); nothing else does.
//!
//! Reading order: [`side`] (the nodes of one side), [`secured`] (their TLS and access control lists),
//! [`loads`] (what is measured on warm nodes), [`produce`] (the produce loads), [`one`] and
//! [`three`] (all else on one node and on three), `disk` (what it takes without a broker), [`table`]
//! (medians, ratios, targets).
//!
//! By default chronik acknowledges what is on disk (fdatasync; of three nodes on a majority), and Kafka does not
//! flush at all. The produce loads therefore compare equal promises ([`Pairing`]); all other scenarios compare
//! the defaults. Kafka is started as its own scripts start it.

mod compaction;
mod disk;
mod groups;
mod java;
pub mod loads;
pub mod one;
pub mod produce;
pub mod secured;
pub mod side;
pub mod table;
pub mod three;
mod warm_up;

use secured::Security;
use side::{Kind, Side};
use std::time::Duration;

/// What is compared.
#[derive(Debug, Clone)]
pub struct Plan {
    /// One node or three.
    pub nodes: usize,
    /// How often each group of scenarios is run on each side.
    pub rounds: usize,
    /// How long each load lasts.
    pub load: Duration,
    /// How long idle nodes are watched.
    pub idle: Duration,
    /// Only the group of this name.
    pub only: Option<String>,
    /// Only the produce loads of these names, each on its own number of nodes. Empty selects by `nodes` and `only`.
    pub loads: Vec<String>,
    /// How many leaders of chronik are killed in all rounds together; of Kafka's a fifth.
    pub kills: usize,
    /// Bytes in the log that is restarted on.
    pub restart_bytes: u64,
}

/// The topic configs with which the two sides are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pairing {
    /// Each side has its defaults.
    Defaults,
    /// Both sides sync before they acknowledge.
    Durable,
    /// Neither side waits for a sync.
    Cached,
}

impl Pairing {
    fn topic_configs(self, kind: Kind) -> &'static [(&'static str, &'static str)] {
        match (self, kind) {
            (Self::Durable, Kind::Kafka) => &[("flush.messages", "1")],
            (Self::Cached, Kind::Chronik) => &[("write.caching", "true")],
            _ => &[],
        }
    }

    /// Heading of a side's column.
    fn column(self, kind: Kind) -> &'static str {
        match (self, kind) {
            (Self::Defaults, Kind::Chronik) => "chronik",
            (Self::Defaults, Kind::Kafka) => "Apache Kafka",
            (Self::Durable, Kind::Chronik) => "chronik, durable",
            (Self::Durable, Kind::Kafka) => "Kafka, `flush.messages=1`",
            (Self::Cached, Kind::Chronik) => "chronik, `write.caching=true`",
            (Self::Cached, Kind::Kafka) => "Kafka, defaults",
        }
    }
}

/// One measured figure.
#[derive(Debug, Clone)]
pub struct Figure {
    /// What was done.
    pub scenario: &'static str,
    /// What was measured.
    pub measure: &'static str,
    /// Unit of the value.
    pub unit: &'static str,
    /// The value.
    pub value: f64,
    /// What the ratio of chronik's median to Kafka's is meant to be.
    pub target: Option<Target>,
}

/// What is aimed at.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Target {
    /// At least so many times Kafka's.
    AtLeast(f64),
    /// At most so many times Kafka's.
    AtMost(f64),
    /// At most this much, whatever Kafka has.
    AtMostAbsolute(f64),
    /// At least this much, whatever Kafka has.
    AtLeastAbsolute(f64),
}

/// A group of scenarios that share a start of the nodes.
pub struct Group {
    /// Its name, for `--only`.
    pub name: &'static str,
    run: Run,
}

/// How a group is measured.
enum Run {
    /// On nodes that are started for it, in each round anew.
    Fresh(fn(&mut Side, &Plan) -> Vec<Figure>),
    /// On warm nodes of both sides that stay for all rounds.
    Warm(&'static [loads::Load]),
    /// The same on secured nodes.
    Secured(Security, &'static [loads::Load]),
}

impl Plan {
    fn selects(&self, load: &loads::Load) -> bool {
        self.loads.is_empty() || self.loads.iter().any(|name| name == load.name())
    }
}

/// The groups of a plan, each with its number of nodes.
#[must_use]
pub fn groups(plan: &Plan) -> Vec<(usize, Group)> {
    let of_one = one::groups().into_iter().map(|group| (1, group));
    let of_three = three::groups().into_iter().map(|group| (3, group));
    let wanted = |(nodes, group): &(usize, Group)| {
        if plan.loads.is_empty() {
            return *nodes == plan.nodes && plan.only.as_ref().is_none_or(|only| group.name == only);
        }
        matches!(group.run, Run::Warm(loads) if loads.iter().any(|load| plan.selects(load)))
    };
    of_one.chain(of_three).filter(wanted).collect()
}

/// Carries out a plan; `say` is told of each figure as it comes.
#[must_use]
pub fn carry_out(plan: &Plan, mut say: impl FnMut(&str)) -> table::Table {
    let mut table = table::Table::default();
    for (nodes, group) in groups(plan) {
        let (security, loads) = match group.run {
            Run::Warm(loads) => (Security::None, loads),
            Run::Secured(security, loads) => (security, loads),
            Run::Fresh(run) => {
                for round in 1..=plan.rounds {
                    for kind in [Kind::Kafka, Kind::Chronik] {
                        // Nodes of its own, so that none starts with what another group has left.
                        let mut side = Side::start(kind, nodes);
                        record(&mut table, round, (Pairing::Defaults, kind), run(&mut side, plan), &mut say);
                    }
                }
                continue;
            }
        };
        let mut sides = [Kind::Kafka, Kind::Chronik].map(|kind| Side::start_secured(kind, nodes, security));
        for load in loads.iter().filter(|load| plan.selects(load)) {
            measure(load, &mut sides, plan, &mut table, &mut say);
        }
    }
    table
}

/// Warms both sides with a load, then measures each of its columns once a round.
fn measure(
    load: &loads::Load,
    sides: &mut [Side; 2],
    plan: &Plan,
    table: &mut table::Table,
    say: &mut impl FnMut(&str),
) {
    // chronik first: if it rejects a topic config, the run fails before Kafka's long warm-up.
    for side in sides.iter_mut().rev() {
        if !load.warm(side, plan, &mut *say) {
            table.note(format!(
                "{}: {} was still getting faster at the limit of warm-up runs.",
                load.scenario,
                side.kind()
            ));
        }
    }
    for round in 1..=plan.rounds {
        for &pairing in load.pairings() {
            for side in sides.iter_mut() {
                record(table, round, (pairing, side.kind()), load.run(side, pairing, plan), say);
            }
        }
    }
}

fn record(
    table: &mut table::Table,
    round: usize,
    (pairing, kind): (Pairing, Kind),
    figures: Vec<Figure>,
    say: &mut impl FnMut(&str),
) {
    for figure in figures {
        let Figure { scenario, measure, unit, value, .. } = &figure;
        let column = pairing.column(kind);
        say(&format!("round {round}: {column}: {scenario}, {measure}: {} {unit}", table::number(*value)));
        table.add(pairing, kind, figure);
    }
}

impl Figure {
    /// A figure without a target.
    #[must_use]
    pub fn new(scenario: &'static str, measure: &'static str, unit: &'static str, value: f64) -> Self {
        Self { scenario, measure, unit, value, target: None }
    }

    /// With this target.
    #[must_use]
    pub fn aims(mut self, target: Target) -> Self {
        self.target = Some(target);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_loads_select_their_groups_on_one_node_and_on_three() {
        let selected = |loads: &[&str]| {
            let (load, idle) = (Duration::ZERO, Duration::ZERO);
            let loads = loads.iter().map(ToString::to_string).collect();
            let plan =
                Plan { nodes: 1, rounds: 1, load, idle, only: None, loads, kills: 1, restart_bytes: 1 };
            groups(&plan).iter().map(|(nodes, group)| (*nodes, group.name)).collect::<Vec<_>>()
        };
        assert_eq!(selected(&["A", "F", "G"]), [(1, "loads"), (3, "loads")]);
        assert_eq!(selected(&["H60"]), [(3, "long")]);
        for name in produce::names() {
            assert_eq!(selected(&[name]).len(), 1, "{name}");
        }
    }
}
