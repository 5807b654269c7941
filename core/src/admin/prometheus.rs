//! `/metrics`: all series of the node, collected on each scrape.
//!
//! Names have the prefix `chronik_`, use base units, and end in `_total` for counters. Process metrics use
//! the standard names of the Prometheus client libraries (`process_…`). The usual metrics of Kafka dashboards
//! have counterparts: under-replicated and offline partitions, active controller, bytes in and out, request
//! latency, log end offsets, group lag.
//!
//! The number of series per partition, per group and per committed offset is limited. A gauge reports how
//! many were omitted.

use std::sync::atomic::Ordering;

use chronik_net::codec::{ApiKey, SUPPORTED};

use super::collector::{Families, Labels};
use super::inspect::{Replies, inspect};
use super::lag::Watermarks;
use super::process::ProcessStats;
use super::request::Response;
use super::{NodeView, State, raft_metrics, security_metrics, transactions};
use crate::coordinator::report::GroupReport;
use crate::metrics::pauses::{Cause, Pause};
use crate::metrics::{Counter, ShardMetrics};
use crate::runtime::file_system::FileSystemSpace;
use crate::shard::report::{GroupPage, PartitionPage, PartitionReport, ReportScope, Totals};

/// Maximum number of partitions with their own series. Each takes five lines, so a scrape stays within a few
/// megabytes.
const PARTITIONS_MAX: usize = 5_000;

/// Maximum number of groups with their own series.
const GROUPS_MAX: usize = 2_000;

/// Maximum number of committed offsets with their own series.
const OFFSETS_MAX: usize = 10_000;

/// The consumer group states. Each state has a series, even if no group is in that state.
const GROUP_STATES: [&str; 8] = [
    "Empty",
    "PreparingRebalance",
    "CompletingRebalance",
    "Stable",
    "Dead",
    "Assigning",
    "Reconciling",
    "NotReady",
];

/// APIs whose latency series is always exported.
const APIS_ALWAYS_EXPORTED: [ApiKey; 2] = [ApiKey::Produce, ApiKey::Fetch];

/// A metric family: name, help text, and the function that reads its value.
pub(super) type Family<Read> = (&'static str, &'static str, Read);
type CounterGetter = fn(&ShardMetrics) -> &Counter;
type TotalGetter = fn(&Totals) -> usize;
type PartitionValue = fn(&PartitionReport) -> i64;

/// `/metrics`.
pub(super) fn metrics(state: &State, view: &NodeView) -> Response {
    let scope = ReportScope {
        partitions: Some(PartitionPage { after: None, limit: PARTITIONS_MAX }),
        groups: Some(GroupPage { after: None, limit: GROUPS_MAX, offsets_max: OFFSETS_MAX }),
        transactions: None,
    };
    let replies = inspect(view, &scope);
    let mut families = Families::default();
    node(&mut families, state, view);
    shards(&mut families, view, &replies);
    wal(&mut families, view, &replies);
    compaction(&mut families, view);
    integrity(&mut families, view);
    super::health::metrics(&mut families, state, view, &replies);
    transactions::metrics(&mut families, &replies);
    super::shares::metrics(&mut families, &replies);
    super::tiering::metrics(&mut families, &super::tiering::stats(&replies));
    super::services::metrics(&mut families, view);
    super::mirrors::metrics(&mut families, &view.mirrors.status(&view.snapshot.load()));
    super::client_metrics::metrics(&mut families, view);
    requests(&mut families, view);
    traffic(&mut families, view);
    cluster(&mut families, view, &replies);
    raft_metrics::raft(&mut families, view, &replies);
    raft_metrics::peer_connections(&mut families, &replies);
    security_metrics::security(&mut families, &state.endpoint_security, view);
    let omitted_partitions = partitions(&mut families, &replies);
    let (omitted_groups, omitted_offsets) = groups(&mut families, view, &replies);
    families
        .gauge(
            "chronik_metrics_left_out",
            "Partitions, groups and committed offsets omitted from the metrics because there are too many, \
             by kind.",
        )
        .set(label("kind", "partition"), omitted_partitions)
        .set(label("kind", "group"), omitted_groups)
        .set(label("kind", "committed_offset"), omitted_offsets);
    match families.encode() {
        Ok(text) => Response::prometheus(text),
        Err(_) => Response::error(503, "the metrics cannot be encoded"),
    }
}

pub(super) fn label(name: &'static str, value: impl ToString) -> Labels {
    vec![(name, value.to_string())]
}

fn sum(view: &NodeView, counter: impl Fn(&ShardMetrics) -> &Counter) -> u64 {
    view.metrics.iter().map(|metrics| counter(metrics).get()).sum()
}

fn node(families: &mut Families, state: &State, view: &NodeView) {
    let build = vec![("version", env!("CARGO_PKG_VERSION").to_owned()), ("node", view.node.0.to_string())];
    families
        .gauge("chronik_build_info", "Always 1. The labels give the version and the node id.")
        .set(build, 1);
    families
        .gauge("chronik_uptime_seconds", "Time since this node was started.")
        .set_float(vec![], state.uptime_ms() as f64 / 1e3);
    let process = ProcessStats::read();
    if let Some(bytes) = process.resident_bytes {
        families
            .gauge("process_resident_memory_bytes", "Resident memory size of the process.")
            .set(vec![], bytes);
    }
    if let Some(seconds) = process.cpu_seconds {
        families
            .counter("process_cpu_seconds_total", "CPU time of all threads of the process.")
            .set_float(vec![], seconds);
    }
    if let Some(files) = process.open_files {
        families.gauge("process_open_fds", "Open file descriptors of the process.").set(vec![], files);
    }
    if let Some(files) = process.open_files_max {
        families.gauge("process_max_fds", "Maximum number of open file descriptors.").set(vec![], files);
    }
    if let Some(threads) = process.threads {
        families.gauge("process_threads", "Threads of the process.").set(vec![], threads);
    }
    if let Some(space) = FileSystemSpace::read(&view.data_dir) {
        families
            .gauge("chronik_disk_total_bytes", "Size of the data directory's disk.")
            .set(vec![], space.total_bytes);
        families
            .gauge(
                "chronik_disk_free_bytes",
                "Free space available to this node on the data directory's disk.",
            )
            .set(vec![], space.free_bytes);
    }
    if let Some(space) = view.wal_dir.as_deref().and_then(FileSystemSpace::read) {
        families
            .gauge("chronik_wal_disk_free_bytes", "Free space on the disk of wal_dir, if wal_dir is set.")
            .set(vec![], space.free_bytes);
    }
}

/// Adds one sample per shard from a counter.
pub(super) fn add_per_shard(
    families: &mut Families,
    view: &NodeView,
    counter: impl Fn(&ShardMetrics) -> &Counter,
) {
    for (number, metrics) in view.metrics.iter().enumerate() {
        families.set(label("shard", number), counter(metrics).get());
    }
}

/// Adds one sample per shard, in seconds, from a counter of microseconds.
fn add_seconds_per_shard(
    families: &mut Families,
    view: &NodeView,
    counter: impl Fn(&ShardMetrics) -> &Counter,
) {
    for (number, metrics) in view.metrics.iter().enumerate() {
        families.set_float(label("shard", number), counter(metrics).get() as f64 / 1e6);
    }
}

/// Adds one sample per shard and pause cause.
fn add_per_pause_cause(
    families: &mut Families,
    view: &NodeView,
    set: impl Fn(&mut Families, Labels, &Pause),
) {
    for (number, metrics) in view.metrics.iter().enumerate() {
        for cause in Cause::ALL {
            let labels = [label("shard", number), label("cause", cause.name())].concat();
            set(families, labels, metrics.pauses.of(cause));
        }
    }
}

/// Adds one sample per shard from the shard's report.
pub(super) fn add_per_shard_report(
    families: &mut Families,
    replies: &Replies,
    value: impl Fn(&Totals) -> u64,
) {
    for report in &replies.reports {
        families.set(label("shard", report.shard.0), value(&report.totals));
    }
}

fn shards(families: &mut Families, view: &NodeView, replies: &Replies) {
    families
        .gauge("chronik_shard_up", "1 if the shard responded to this scrape within a second, otherwise 0.");
    for report in &replies.reports {
        families.set(label("shard", report.shard.0), 1);
    }
    for shard in &replies.unresponsive {
        families.set(label("shard", shard.0), 0);
    }
    families.counter(
        "chronik_shard_busy_seconds_total",
        "CPU time of the shard's thread. A rate of 1 per second is a fully used core.",
    );
    add_seconds_per_shard(families, view, |metrics| &metrics.busy_us);
    families.counter(
        "chronik_wal_spaced_writes_total",
        "WAL writes that were spaced apart because a busy or throttled CPU or disk repeatedly stalled the shard.",
    );
    add_per_shard(families, view, |metrics| &metrics.wal_writes_spaced);
    families.counter(
        "chronik_shared_wal_writes_total",
        "WAL writes that needed no sync of their own, because the node's shared WAL made them durable.",
    );
    add_per_shard(families, view, |metrics| &metrics.shared_wal_writes);
    families
        .counter(
            "chronik_shared_wal_syncs_total",
            "Syncs of the shared WAL, each for the WAL writes of several shards.",
        )
        .set(vec![], sum(view, |metrics| &metrics.shared_wal_syncs));
    families
        .counter("chronik_shared_wal_bytes_total", "Bytes written to the shared WAL.")
        .set(vec![], sum(view, |metrics| &metrics.shared_wal_bytes));
    families
        .counter(
            "chronik_background_io_wait_seconds_total",
            "Time that background I/O has waited so that WAL writes stay fast, summed over all threads.",
        )
        .set_float(vec![], sum(view, |metrics| &metrics.background_wait_us) as f64 / 1e6);
    families
        .gauge(
            "chronik_background_io_window_bytes",
            "Bytes of background I/O that were last allowed in flight beside the WAL writes. 8 MiB means no limit.",
        )
        .set(vec![], sum(view, |metrics| &metrics.background_window_bytes));
    families.counter("chronik_produce_coalescing_pauses_total", "Pauses in which a connection's Produce requests to many shards have accumulated, to be dispatched together.");
    add_per_shard(families, view, |metrics| &metrics.coalescing_pauses);
    families.gauge("chronik_shard_leaders", "Partitions that the shard leads.");
    add_per_shard_report(families, replies, |totals| totals.leaders as u64);
    families.gauge("chronik_shard_partitions", "Partition replicas on the shard.");
    add_per_shard_report(families, replies, |totals| totals.partitions as u64);
    families.gauge("chronik_shard_size_bytes", "Size of the partition logs of all replicas on the shard.");
    add_per_shard_report(families, replies, |totals| totals.log_bytes);
    if let Some(report) = replies.reports.first() {
        families
            .gauge(
                "chronik_disk_reserve_bytes",
                "Free space on the data directory's disk at which Produce requests are rejected (disk_reserve).",
            )
            .set(vec![], report.totals.disk_reserve_bytes);
    }
    families.counter(
        "chronik_shard_mail_total",
        "Message batches sent to other shards of this node. A request that arrives on the shard that owns \
         its partitions sends no such message.",
    );
    add_per_shard(families, view, |metrics| &metrics.mail_out);
    families.counter(
        "chronik_shard_safety_wakes_total",
        "Shard wake-ups caused only by the periodic timer that guards against lost wake-ups. These should \
         be rare.",
    );
    add_per_shard(families, view, |metrics| &metrics.safety_wakes);
    families.gauge(
        "chronik_shard_timer_late_seconds_max",
        "Longest time by which the shard's periodic timer has fired late since startup.",
    );
    add_seconds_per_shard(families, view, |metrics| &metrics.safety_late_us);
    families.counter(
        "chronik_shard_pauses_total",
        "Pauses of more than 10 ms that delayed the shard's responses, by cause.",
    );
    add_per_pause_cause(families, view, |families, labels, pause| {
        families.set(labels, pause.count.get());
    });
    families.counter(
        "chronik_shard_pause_seconds_total",
        "Total duration of pauses of more than 10 ms that delayed the shard's responses, by cause.",
    );
    add_per_pause_cause(families, view, |families, labels, pause| {
        families.set_float(labels, pause.took_us.get() as f64 / 1e6);
    });
    families.gauge(
        "chronik_tail_bytes",
        "Bytes of partition log entries in memory: not yet written to files, or cached for consumers.",
    );
    add_per_shard_report(families, replies, |totals| totals.tail_bytes);
    families.gauge(
        "chronik_produce_waiting",
        "Produce requests (counted per shard) waiting for their batches to become durable.",
    );
    add_per_shard_report(families, replies, |totals| totals.produces as u64);
    families.gauge(
        "chronik_produce_stalled",
        "Produce requests (counted per shard) waiting for free memory or WAL space.",
    );
    add_per_shard_report(families, replies, |totals| totals.stalled as u64);
    families.gauge("chronik_fetch_waiting", "Fetch requests waiting for records or for a file read.");
    add_per_shard_report(families, replies, |totals| totals.fetches as u64);
    families.gauge(
        "chronik_file_jobs",
        "File operations that are queued for helper threads or are running on them.",
    );
    add_per_shard_report(families, replies, |totals| totals.jobs as u64);
}

fn wal(families: &mut Families, view: &NodeView, replies: &Replies) {
    families.histogram("chronik_wal_write_seconds", "Duration of one WAL write, including its fdatasync.");
    for (number, metrics) in view.metrics.iter().enumerate() {
        families.set_latency(label("shard", number), [&metrics.wal_sync]);
    }
    families.counter("chronik_wal_written_bytes_total", "Bytes written to the WAL, padding included.");
    add_per_shard(families, view, |metrics| &metrics.wal_bytes);
    families.counter(
        "chronik_file_written_bytes_total",
        "Record bytes written to partition files, by write-behind and by direct writes of large batches.",
    );
    add_per_shard(families, view, |metrics| &metrics.file_bytes);
    families.gauge("chronik_wal_used_bytes", "Bytes of the WAL that a restart would read.");
    add_per_shard_report(families, replies, |totals| totals.wal_used_bytes);
    families.gauge("chronik_wal_pending_bytes", "Bytes waiting for the next WAL write.");
    add_per_shard_report(families, replies, |totals| totals.wal_pending_bytes);
}

fn integrity(families: &mut Families, view: &NodeView) {
    families.counter(
        "chronik_corrupt_segments_total",
        "Log segments that a reader or the scrubber found corrupt.",
    );
    add_per_shard(families, view, |metrics| &metrics.corrupt_segments);
    families.counter(
        "chronik_repaired_segments_total",
        "Corrupt log segments that were repaired from other replicas.",
    );
    add_per_shard(families, view, |metrics| &metrics.repaired_segments);
    families.counter("chronik_scrub_bytes_total", "Bytes of log segments that the scrubber has verified.");
    add_per_shard(families, view, |metrics| &metrics.scrubbed_bytes);
    families.gauge(
        "chronik_scrub_remaining_bytes",
        "Size of the closed segments that the scrubber's current pass has yet to finish.",
    );
    add_per_shard(families, view, |metrics| &metrics.scrub_remaining_bytes);
    families.gauge(
        "chronik_scrub_completed_timestamp_seconds",
        "Unix time at which the scrubber last completed a pass, or 0.",
    );
    add_per_shard(families, view, |metrics| &metrics.scrub_completed_s);
}

fn compaction(families: &mut Families, view: &NodeView) {
    families.counter("chronik_compactions_total", "Completed compactions of partition logs.");
    add_per_shard(families, view, |metrics| &metrics.compactions);
    families.counter("chronik_compaction_bytes_total", "Partition log bytes read by compaction.");
    add_per_shard(families, view, |metrics| &metrics.compacted_bytes);
    families.gauge(
        "chronik_uncompactable_partitions",
        "Partitions that cannot be compacted, for example because of an unreadable batch. The server log has the reason.",
    );
    add_per_shard(families, view, |metrics| &metrics.uncompactable_partitions);
    families.gauge("chronik_uncompactable_bytes", "Size of the partition logs that cannot be compacted.");
    add_per_shard(families, view, |metrics| &metrics.uncompactable_bytes);
    families.gauge("chronik_producers", "Producers with idempotence state, counted once for each partition.");
    add_per_shard(families, view, |metrics| &metrics.producers);
    families.gauge("chronik_aborted_transactions", "Aborted transactions in the retained partition logs.");
    add_per_shard(families, view, |metrics| &metrics.aborted_transactions);
}

fn requests(families: &mut Families, view: &NodeView) {
    let api_metrics = |api: ApiKey| {
        view.metrics.iter().filter_map(move |metrics| metrics.apis.get(usize::try_from(api.key()).ok()?))
    };
    let count = |api: ApiKey| api_metrics(api).flat_map(|metrics| metrics.latency.counts()).sum::<u64>();
    let apis = || SUPPORTED.iter().map(|range| range.api);
    families.histogram(
        "chronik_request_seconds",
        "Time from receiving a complete request until its response is ready, by API.",
    );
    for api in apis().filter(|api| APIS_ALWAYS_EXPORTED.contains(api) || count(*api) > 0) {
        families.set_latency(label("api", api.name()), api_metrics(api).map(|metrics| &metrics.latency));
    }
    families.counter("chronik_requests_total", "Requests completed, by API.");
    for api in apis() {
        families.set(label("api", api.name()), count(api));
    }
    families.counter("chronik_request_bytes_total", "Bytes of requests, by API.");
    for api in apis() {
        let bytes: u64 = api_metrics(api).map(|metrics| metrics.request_bytes.get()).sum();
        families.set(label("api", api.name()), bytes);
    }
}

fn traffic(families: &mut Families, view: &NodeView) {
    let counters: [Family<CounterGetter>; 5] = [
        ("chronik_record_bytes_in_total", "Bytes of record batches received.", |m| &m.bytes_in),
        ("chronik_records_in_total", "Records received.", |m| &m.records_in),
        ("chronik_record_bytes_out_total", "Bytes of record batches sent.", |m| &m.bytes_out),
        ("chronik_produce_failed_total", "Partition-level errors in produce responses.", |m| {
            &m.produce_failed
        }),
        ("chronik_fetch_failed_total", "Partition-level errors in fetch responses.", |m| &m.fetch_failed),
    ];
    for (name, help, counter) in counters {
        families.counter(name, help).set(vec![], sum(view, counter));
    }
    families
        .gauge("chronik_connections", "Open Kafka connections.")
        .set(vec![], sum(view, |metrics| &metrics.connections));
    families
        .counter("chronik_connections_accepted_total", "Kafka connections accepted.")
        .set(vec![], sum(view, |metrics| &metrics.connections_accepted));
    families.counter(
        "chronik_connections_moved_total",
        "Kafka connections moved to this shard from another shard because their requests target this shard.",
    );
    add_per_shard(families, view, |metrics| &metrics.connections_moved);
    families.counter(
        "chronik_group_heartbeats_at_rest_total",
        "Consumer and share group heartbeats that changed nothing and got an immediate response.",
    );
    add_per_shard(families, view, |metrics| &metrics.heartbeats_at_rest);
    families.counter(
        "chronik_write_cache_acks_total",
        "Batches of topics with write.caching that were acknowledged before they were synced and committed.",
    );
    add_per_shard(families, view, |metrics| &metrics.early_acks);
    families.counter(
        "chronik_write_cache_lost_replicas_total",
        "Replicas on this node that lost their write cache because the machine failed before the node last \
         started.",
    );
    add_per_shard(families, view, |metrics| &metrics.cache_losses);
    families.counter(
        "chronik_read_ahead_bytes_total",
        "Bytes of fetched records that were read ahead from files before the fetch arrived.",
    );
    add_per_shard(families, view, |metrics| &metrics.read_ahead_bytes);
    families
        .gauge(
            "chronik_read_cache_bytes",
            "Memory that holds the newest records for consumers that fall behind.",
        )
        .set(vec![], sum(view, |metrics| &metrics.read_cache_bytes));
    families
        .counter(
            "chronik_read_cache_hit_bytes_total",
            "Bytes of records that were read from the read cache instead of a file.",
        )
        .set(vec![], sum(view, |metrics| &metrics.read_cache_hit_bytes));
    families
        .counter("chronik_segments_reused_total", "Log segments that reused the file of a deleted segment.");
    add_per_shard(families, view, |metrics| &metrics.segments_reused);
    families
        .counter("chronik_connections_refused_total", "Kafka connections closed because a limit was reached.")
        .set(vec![], view.acceptor.refused.load(Ordering::Relaxed));
    families
        .gauge("chronik_fetch_sessions", "Incremental fetch sessions in the cache.")
        .set(vec![], sum(view, |metrics| &metrics.fetch_sessions));
    families
        .counter(
            "chronik_leadership_changes_total",
            "Leader changes of partitions that have a replica on this node.",
        )
        .set(vec![], sum(view, |metrics| &metrics.leadership_changes));
}

fn cluster(families: &mut Families, view: &NodeView, replies: &Replies) {
    let snapshot = view.snapshot.load();
    let is_controller = snapshot.controller == Some(view.node);
    families
        .gauge(
            "chronik_active_controller",
            "1 on the active controller, otherwise 0. The sum over the cluster must be 1.",
        )
        .set(vec![], i64::from(is_controller));
    families.gauge("chronik_brokers", "Registered brokers.").set(vec![], snapshot.brokers.len());
    families
        .gauge("chronik_topics", "Topics of the cluster, internal ones included.")
        .set(vec![], snapshot.topics.len());
    let sum_over_shards = |value_of: fn(&Totals) -> usize| {
        replies.reports.iter().map(|report| value_of(&report.totals)).sum::<usize>()
    };
    families
        .gauge(
            "chronik_fenced_brokers",
            "Registered brokers that are fenced as unreachable, according to this node's metadata.",
        )
        .set(vec![], snapshot.fenced.len());
    let gauges: [Family<TotalGetter>; 9] = [
        ("chronik_partitions", "Partition replicas on this node.", |t| t.partitions),
        ("chronik_leaders", "Partitions led by this node.", |t| t.leaders),
        (
            "chronik_offline_partitions",
            "Replicas on this node that are corrupt, have no leader, or lead a partition that rejects records because of a hung disk, a follower that is far behind or a lack of memory.",
            |t| t.offline,
        ),
        (
            "chronik_under_replicated_partitions",
            "Partitions led by this node that have a replica outside the ISR.",
            |t| t.under_replicated,
        ),
        (
            "chronik_under_min_isr_partitions",
            "Partitions led by this node with fewer in-sync replicas than acks=all requires. Such writes \
             are rejected.",
            |t| t.under_min_isr,
        ),
        (
            "chronik_at_min_isr_partitions",
            "Partitions led by this node with exactly as many in-sync replicas as acks=all requires.",
            |t| t.at_min_isr,
        ),
        ("chronik_reassigning_partitions", "Partitions led by this node that are being reassigned.", |t| {
            t.moving
        }),
        ("chronik_resting_groups", "Quiescent Raft groups on this node (no messages in flight).", |t| {
            t.resting
        }),
        ("chronik_coordinators_loading", "Group coordinators that are still loading their state.", |t| {
            t.coordinators_loading
        }),
    ];
    for (name, help, value_of) in gauges {
        families.gauge(name, help).set(vec![], sum_over_shards(value_of));
    }
    let corrupt: usize = replies.reports.iter().map(|report| report.damaged.len()).sum();
    families
        .gauge(
            "chronik_damaged_partitions",
            "Replicas on this node whose partition log is corrupt or has lost data. /health lists them.",
        )
        .set(vec![], corrupt);
}

/// Adds the per-partition series. Returns the number of partitions omitted.
fn partitions(families: &mut Families, replies: &Replies) -> usize {
    let mut rows: Vec<&PartitionReport> =
        replies.reports.iter().flat_map(|report| &report.partitions).collect();
    let partition_count: usize = replies.reports.iter().map(|report| report.high_watermarks.len()).sum();
    rows.sort_unstable_by_key(|row| row.group);
    rows.truncate(PARTITIONS_MAX);
    rows.sort_unstable_by(|a, b| (&a.name.topic, a.name.index).cmp(&(&b.name.topic, b.name.index)));
    let gauges: [Family<PartitionValue>; 5] = [
        ("chronik_partition_size_bytes", "Bytes of the partition's log.", |row| row.bytes as i64),
        ("chronik_partition_log_start_offset", "First offset that can be read.", |row| row.log_start.0),
        ("chronik_partition_log_end_offset", "Offset of the next record.", |row| row.log_end.0),
        (
            "chronik_partition_high_watermark",
            "High watermark: the offset up to which consumers may read.",
            |row| row.high_watermark.0,
        ),
        ("chronik_partition_segments", "Segment files of the partition.", |row| row.segment_count as i64),
    ];
    for (name, help, value) in gauges {
        families.gauge(name, help);
        for row in &rows {
            let topic = ("topic", row.name.topic.to_string());
            families.set(vec![topic, ("partition", row.name.index.to_string())], value(row));
        }
    }
    partition_count.saturating_sub(rows.len())
}

/// Adds the per-group series. Returns the number of groups and of committed offsets omitted.
fn groups(families: &mut Families, view: &NodeView, replies: &Replies) -> (usize, usize) {
    let totals = || replies.reports.iter().map(|report| &report.totals);
    families.gauge("chronik_groups", "Groups of all types coordinated by this node, by state.");
    for state in GROUP_STATES {
        let count: usize = totals().filter_map(|totals| totals.group_states.get(state)).sum();
        families.set(label("state", state), count);
    }
    let group_count: usize = totals().flat_map(|totals| totals.group_states.values()).sum();
    let mut rows: Vec<&GroupReport> = replies.reports.iter().flat_map(|report| &report.groups).collect();
    rows.sort_unstable_by_key(|row| &row.id);
    rows.truncate(GROUPS_MAX);
    families.gauge("chronik_group_members", "Members of the group.");
    for row in &rows {
        families.set(label("group", &row.id), row.member_count);
    }
    let listed = || {
        rows.iter()
            .flat_map(|row| row.offsets.iter().map(move |committed| (row, committed)))
            .take(OFFSETS_MAX)
    };
    let labels = |group: &str, topic: &str, partition: i32| {
        let group = ("group", group.to_owned());
        vec![group, ("topic", topic.to_owned()), ("partition", partition.to_string())]
    };
    families.gauge("chronik_group_committed_offset", "The next offset that the group will read.");
    for (row, committed) in listed() {
        families.set(labels(&row.id, &committed.topic, committed.partition), committed.offset);
    }
    let watermarks = Watermarks::find(view, replies, listed().map(|(_, committed)| committed));
    families.gauge("chronik_group_lag", "Records between the committed offset and the high watermark.");
    for (row, committed) in listed() {
        if let Some(lag) = watermarks.lag(committed) {
            families.set(labels(&row.id, &committed.topic, committed.partition), lag);
        }
    }
    let offsets: usize = rows.iter().map(|row| row.offsets.len() + row.offsets_left_out).sum();
    (group_count.saturating_sub(rows.len()), offsets.saturating_sub(listed().count()))
}
