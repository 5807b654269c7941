//! Reads what nodes have spent, from their metrics and from the kernel.

use std::fs;

use super::nodes::{Node, Nodes};
use crate::compare::cpu_seconds;
use crate::process::status_kib;

/// One measure of cost.
pub(super) struct Counter {
    pub(super) title: &'static str,
    read: fn(&Node) -> f64,
}

/// The values of [`COUNTERS`], summed over the nodes.
pub(super) type Counters = [f64; COUNTERS.len()];

/// The first [`ADDED_COUNT`] count what a load has added. Then come a peak since startup, and what a load may fill in.
pub(super) const COUNTERS: [Counter; 12] = [
    Counter { title: "records received, MB", read: |node| node.metric(BYTES_IN) / 1e6 },
    Counter { title: "records sent, MB", read: |node| node.metric(BYTES_OUT) / 1e6 },
    Counter { title: "CPU time, s", read: |node| cpu_seconds(node.process.id()) },
    Counter { title: "synced WAL writes", read: wal_syncs },
    Counter { title: "written to disk, MB", read: |node| field(node, "io", "write_bytes:", 0) / 1e6 },
    Counter { title: "read from disk, MB", read: |node| field(node, "io", "read_bytes:", 0) / 1e6 },
    Counter { title: "thread wake-ups", read: wake_ups },
    Counter { title: "message batches between shards", read: |node| node.metric("chronik_shard_mail_total") },
    // The interface's eight figures for what it has received come first, and then its sent bytes.
    Counter { title: "packets between nodes", read: |node| field(node, "net/dev", "peers:", 9) },
    Counter {
        title: "peak memory, MiB",
        read: |node| status_kib(node.process.id(), "VmHWM:") as f64 / 1024.0,
    },
    Counter { title: "end-to-end p50, ms", read: |_| 0.0 },
    Counter { title: "end-to-end p99, ms", read: |_| 0.0 },
];

const ADDED_COUNT: usize = 9;
pub(super) const CPU_TIME: usize = 2;

pub(super) const BYTES_IN: &str = "chronik_record_bytes_in_total";
pub(super) const BYTES_OUT: &str = "chronik_record_bytes_out_total";

/// Returns what the nodes spend while `load` runs.
pub(super) fn cost_of(nodes: &Nodes, load: impl FnOnce()) -> Counters {
    let before = read(nodes);
    load();
    cost_between([before, read(nodes)], [0.0; 2])
}

pub(super) fn read(nodes: &Nodes) -> Counters {
    COUNTERS.map(|counter| nodes.iter().map(counter.read).sum::<f64>())
}

/// Returns the cost between two readings, with the median and the p99 of the load's latency.
pub(super) fn cost_between([before, mut after]: [Counters; 2], latencies_ms: [f64; 2]) -> Counters {
    after.iter_mut().zip(before).take(ADDED_COUNT).for_each(|(after, before)| *after -= before);
    after[ADDED_COUNT + 1..].copy_from_slice(&latencies_ms);
    after
}

fn wal_syncs(node: &Node) -> f64 {
    let [writes, shared_writes, shared_syncs] = node.metrics([
        "chronik_wal_write_seconds_count",
        "chronik_shared_wal_writes_total",
        "chronik_shared_wal_syncs_total",
    ]);
    writes - shared_writes + shared_syncs
}

/// Returns a number that follows `label` in one of a node's files in `/proc`.
fn field(node: &Node, file: &str, label: &str, position: usize) -> f64 {
    let path = format!("/proc/{}/{file}", node.process.id());
    number_after(&path, label, position).unwrap_or_else(|| panic!("{path} has no line {label}"))
}

fn number_after(path: &str, label: &str, position: usize) -> Option<f64> {
    let text = fs::read_to_string(path).ok()?;
    let numbers = text.lines().find_map(|line| line.trim_start().strip_prefix(label))?;
    numbers.split_whitespace().nth(position)?.parse().ok()
}

/// Returns how often the node's threads have slept. One that has ended counts as it was last seen.
fn wake_ups(node: &Node) -> f64 {
    let threads = fs::read_dir(format!("/proc/{}/task", node.process.id())).expect("the node is running");
    let count_of = |thread: fs::DirEntry| {
        let status = format!("{}/status", thread.path().display());
        Some((thread.file_name(), number_after(&status, "voluntary_ctxt_switches:", 0)?))
    };
    let mut counts = node.wake_ups_by_thread.borrow_mut();
    counts.extend(threads.flatten().filter_map(count_of));
    counts.values().sum()
}
