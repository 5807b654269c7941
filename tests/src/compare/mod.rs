//! chronik against Apache Kafka on this machine: the same scenarios in turn, A B A B, and one table of
//! medians and ratios. `bench/compare` runs it (`src/bin/compare.rs`); nothing else does.
//!
//! Reading order: [`side`] (the nodes of one side), [`secured`] (their TLS and access control lists), [`loads`] (what is measured on warm nodes), [`one`] and
//! [`three`] (all else on one node and on three), `disk` (what it takes without a broker), [`table`]
//! (medians, ratios, targets).
//!
//! chronik acknowledges what is on disk (fdatasync; of three nodes on a majority). Kafka does by its defaults
//! not flush at all, and is measured so. It is started as its own scripts start it.

mod compaction;
mod disk;
mod groups;
pub mod loads;
pub mod one;
pub mod secured;
pub mod side;
pub mod table;
pub mod three;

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
    /// How many leaders of chronik are killed in all rounds together; of Kafka's a fifth.
    pub kills: usize,
    /// Bytes in the log that is restarted on.
    pub restart_bytes: u64,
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

/// The groups of a plan.
#[must_use]
pub fn groups(plan: &Plan) -> Vec<Group> {
    let all = if plan.nodes == 1 { one::groups() } else { three::groups() };
    let wanted = |group: &Group| plan.only.as_ref().is_none_or(|only| group.name == only);
    all.into_iter().filter(wanted).collect()
}

/// Carries out a plan; `say` is told of each figure as it comes.
#[must_use]
pub fn carry_out(plan: &Plan, mut say: impl FnMut(&str)) -> table::Table {
    let mut table = table::Table::default();
    let mut add = |round, kind, figures: Vec<Figure>, say: &mut dyn FnMut(&str)| {
        for figure in figures {
            let Figure { scenario, measure, unit, value, .. } = &figure;
            say(&format!("round {round}: {kind}: {scenario}, {measure}: {} {unit}", table::number(*value)));
            table.add(kind, figure);
        }
    };
    for group in groups(plan) {
        let (security, loads) = match group.run {
            Run::Warm(loads) => (Security::None, loads),
            Run::Secured(security, loads) => (security, loads),
            Run::Fresh(run) => {
                for round in 1..=plan.rounds {
                    for kind in [Kind::Kafka, Kind::Chronik] {
                        // Nodes of its own, so that none starts with what another group has left.
                        let mut side = Side::start(kind, plan.nodes);
                        add(round, kind, run(&mut side, plan), &mut say);
                    }
                }
                continue;
            }
        };
        let mut sides =
            [Kind::Kafka, Kind::Chronik].map(|kind| Side::start_secured(kind, plan.nodes, security));
        for load in loads {
            sides.iter_mut().for_each(|side| load.warm(side, plan, &mut say));
            for round in 1..=plan.rounds {
                for side in &mut sides {
                    add(round, side.kind(), load.run(side, plan), &mut say);
                }
            }
        }
    }
    table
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
