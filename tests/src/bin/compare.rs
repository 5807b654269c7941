//! `bench/compare`: chronik against Apache Kafka on this machine. See [`chronik_tests::compare`].

use chronik_tests::compare::{Plan, carry_out, groups, produce};
use chronik_tests::{lock, panic_text, paths, report};
use clap::Parser;
use clap::builder::PossibleValuesParser;
use std::io::Write;
use std::time::Duration;

/// Starts chronik and Apache Kafka (from its Maven artifacts) in turn, runs the same scenarios on both, and
/// prints their medians and ratios.
#[derive(Debug, Parser)]
#[command(name = "bench/compare", max_term_width = 100)]
struct Arguments {
    /// Nodes on each side: 1, or 3 with replication 3 and min.insync.replicas 2.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=3))]
    nodes: u8,
    /// How often each scenario is run on each side, in turn; the table has medians.
    #[arg(long, visible_alias = "runs", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=20))]
    rounds: u8,
    /// Seconds that each load lasts, except the loads of 60 s.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Only this group of scenarios (one node: loads, long, transactions, tls, rebalance, heartbeats, queue,
    /// steady, partitions, start, topics, restart, compaction; three: loads, long, transactions, large, faults,
    /// topics).
    #[arg(long)]
    only: Option<String>,
    /// Only these produce loads, separated by commas. G, H, G60 and H60 run on three nodes, the others on one.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', conflicts_with_all = ["only", "nodes"],
        value_parser = PossibleValuesParser::new(produce::names()))]
    loads: Vec<String>,
    /// Leaders of chronik that are killed, in all rounds together; of Kafka's a fifth.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    kills: u16,
    /// GiB in the log of the restart and compaction scenarios.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=1000))]
    restart_gib: u64,
}

/// Long enough for what comes once in ten seconds.
const IDLE: Duration = Duration::from_secs(15);

fn main() {
    let arguments = Arguments::parse();
    if cfg!(debug_assertions) {
        refuse("a debug build says nothing about speed: start bench/compare");
    }
    if arguments.nodes == 2 {
        refuse("--nodes is 1 or 3: two nodes survive no more than one does");
    }
    let plan = Plan {
        nodes: arguments.nodes.into(),
        rounds: arguments.rounds.into(),
        load: Duration::from_secs(arguments.seconds),
        idle: IDLE,
        only: arguments.only,
        loads: arguments.loads,
        kills: arguments.kills.into(),
        restart_bytes: arguments.restart_gib << 30,
    };
    if groups(&plan).is_empty() {
        refuse("no group of scenarios has such a name: see --help");
    }
    let _machine = lock::alone();
    leave_nothing_behind();
    let table = carry_out(&plan, report);
    // If standard output is closed, no table is wanted.
    let _ = std::io::stdout().write_all(format!("\n{}", table.markdown()).as_bytes());
}

/// A side that fails ends the run by a panic, and a release build does not unwind. The brokers die with this process;
/// their data, gigabytes of it, go here, or at the next start if this one is interrupted.
fn leave_nothing_behind() {
    let scratch = paths::own_scratch("compare");
    let clear = move || drop(std::fs::remove_dir_all(scratch));
    clear();
    std::panic::set_hook(Box::new(move |failure| {
        report(&format!("bench/compare: {}", panic_text(failure.payload())));
        clear();
        std::process::exit(1);
    }));
}

fn refuse(text: &str) -> ! {
    report(&format!("bench/compare: {text}"));
    std::process::exit(2);
}
