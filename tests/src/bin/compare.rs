//! `bench/compare`: compares chronik with Apache Kafka on this machine. See [`chronik_tests::compare`].

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use chronik_tests::compare::cost::{self, CostPlan};
use chronik_tests::compare::table::Table;
use chronik_tests::compare::{Plan, execute, groups, load_names, page};
use chronik_tests::{lock, panic_text, paths, report};
use clap::Parser;
use clap::builder::PossibleValuesParser;

/// Runs the same scenarios alternately on chronik and on Apache Kafka (from its Maven artifacts), and prints
/// their medians and ratios.
#[derive(Debug, Parser)]
#[command(name = "bench/compare", max_term_width = 100)]
struct Arguments {
    /// Number of nodes per system: 1, or 3 with replication factor 3 and min.insync.replicas 2.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=3))]
    nodes: u8,
    /// Number of times each scenario runs on each system, alternating between them. The table shows medians.
    #[arg(long, visible_alias = "runs", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=20))]
    rounds: u8,
    /// Duration of each load in seconds. Does not affect the loads that always run for 60 s.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Run only this scenario group (one node: fixed, loads, long, transactions, tls, rebalance, heartbeats, queue,
    /// steady, partitions, start, topics, restart, compaction, tiered, mirror, s3; three nodes: loads, long,
    /// transactions, large, faults, topics, tiered).
    #[arg(long)]
    only: Option<String>,
    /// Run only these loads, separated by commas. G, H, G60 and H60 run on three nodes, the transactions on one
    /// and on three, and the others on one.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', conflicts_with_all = ["only", "nodes"], group = "compared",
        value_parser = PossibleValuesParser::new(load_names()))]
    loads: Vec<String>,
    /// Instead of comparing with Kafka, count what fixed loads cost chronik with each number of --shards. Needs root.
    /// --only selects loads, separated by commas: java, small, tail-1, tail-10, large, tls, lag, backlog, cached, idle,
    /// compaction.
    #[arg(long, group = "compared")]
    cost: bool,
    /// Numbers of shards for --cost, separated by commas.
    #[arg(long, value_name = "COUNTS", value_delimiter = ',', default_value = "1,4,16,32", requires = "cost",
        value_parser = clap::value_parser!(u16).range(1..=128))]
    shards: Vec<u16>,
    /// Number of times to kill a partition leader in chronik, summed over all rounds. Kafka's leader is
    /// killed a fifth as often.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    kills: u16,
    /// GiB of data to write for the restart, compaction and backlog scenarios.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=1000))]
    restart_gib: u64,
    /// Compare the --loads with this chronik-server instead of Apache Kafka, or measure its --cost too.
    #[arg(long, value_name = "PATH", requires = "compared")]
    baseline: Option<PathBuf>,
    /// Also write the results into this section of bench/docs/results.md.
    #[arg(long, value_name = "SECTION")]
    publish: Option<String>,
}

/// Duration of idle measurements, long enough to include work that runs every ten seconds.
const IDLE_DURATION: Duration = Duration::from_secs(15);

fn main() {
    let arguments = Arguments::parse();
    if cfg!(debug_assertions) {
        exit_with_usage_error(
            "a debug build is too slow to measure; run bench/compare, which uses an optimised build",
        );
    }
    if arguments.nodes == 2 {
        exit_with_usage_error("--nodes must be 1 or 3; two nodes tolerate no more failures than one");
    }
    if let Some(path) = arguments.baseline.as_ref().filter(|path| !path.is_file()) {
        exit_with_usage_error(&format!(
            "--baseline: {} is not a file; give the path of a chronik-server",
            path.display()
        ));
    }
    if let Some(section) = &arguments.publish {
        page::check(section).unwrap_or_else(|error| exit_with_usage_error(&error));
    }
    let plan = Plan {
        nodes: arguments.nodes.into(),
        rounds: arguments.rounds.into(),
        load_duration: Duration::from_secs(arguments.seconds),
        idle_duration: IDLE_DURATION,
        only_group: arguments.only,
        loads: arguments.loads,
        kills: arguments.kills.into(),
        restart_bytes: arguments.restart_gib << 30,
        baseline: arguments.baseline.and_then(|path| path.canonicalize().ok()),
    };
    let is_known = match arguments.cost {
        true => plan
            .only_group
            .as_deref()
            .is_none_or(|only| only.split(',').all(|name| cost::load_names().contains(&name))),
        false => !groups(&plan).is_empty(),
    };
    if !is_known {
        exit_with_usage_error("no scenario group has this name; see --help");
    }
    let _machine = lock::machine_exclusive();
    clean_up_on_exit();
    let table = if arguments.cost { measure_cost(plan, arguments.shards) } else { execute(&plan, report) };
    // If standard output is closed, nobody is reading the table, so the error is ignored.
    let _ = std::io::stdout().write_all(format!("\n{}", table.markdown()).as_bytes());
    if let Some(section) = &arguments.publish {
        let command_line: Vec<String> = std::env::args().skip(1).collect();
        page::publish(section, &command_line, &table).unwrap_or_else(|error| exit_with_usage_error(&error));
    }
}

fn measure_cost(plan: Plan, shard_counts: Vec<u16>) -> Table {
    let Plan { nodes, rounds, load_duration, restart_bytes: backlog_bytes, only_group, baseline, .. } = plan;
    let only_loads = only_group.iter().flat_map(|only| only.split(',')).map(str::to_owned).collect();
    let plan = CostPlan { nodes, shard_counts, rounds, load_duration, backlog_bytes, only_loads, baseline };
    cost::execute(&plan, report)
}

/// Arranges for the brokers' data, which can be gigabytes, to be deleted even if the run fails.
///
/// A failure ends the run with a panic, and a release build does not unwind, so no destructors run. Instead,
/// a panic hook deletes the data, and the kernel kills the brokers when this process exits. The data of an
/// interrupted run is deleted at the next start.
fn clean_up_on_exit() {
    let scratch = paths::set_process_scratch("compare");
    let clear = move || drop(std::fs::remove_dir_all(scratch));
    clear();
    std::panic::set_hook(Box::new(move |failure| {
        report(&format!("bench/compare: {}", panic_text(failure.payload())));
        clear();
        std::process::exit(1);
    }));
}

fn exit_with_usage_error(text: &str) -> ! {
    report(&format!("bench/compare: {text}"));
    std::process::exit(2);
}
