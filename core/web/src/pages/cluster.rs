//! The cluster page: health, the charts of the last minutes, the busiest partitions and the nodes. The script
//! reloads its content every two seconds.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use chronik_core_health::Severity;
use chronik_core_shard::report::BUSIEST_MAX;
use chronik_net_codec::tags;
use maud::{Markup, html};

use crate::activity::{NodeActivity, Sample};
use crate::charts;
use crate::charts::Series;
use crate::format::{UNKNOWN, byte_rate, count, latency, or_unknown, record_rate, size};
use crate::layout::{BadgeStyle, Page, badge, stat_row, table};
use crate::page_request::{PageError, PageRequest};
use crate::params::topic_link;
use crate::queries::Nodes;

/// What one node has reported.
struct Report {
    activity: NodeActivity,
    /// The total and the free bytes of its disk.
    disk: (i64, i64),
}

type Reports = BTreeMap<i32, Report>;

pub(super) fn page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let nodes = page_request.nodes()?;
    let mut reports = Reports::new();
    if nodes.can_describe_cluster {
        for (node, response) in page_request.fetch_reports(&nodes, tags::ACTIVITY, &[])? {
            let json = response.unknown_tagged_fields.get(&tags::ACTIVITY);
            let disk =
                response.results.first().map_or((-1, -1), |disk| (disk.total_bytes, disk.usable_bytes));
            let activity = json.and_then(|json| serde_json::from_slice(json).ok());
            reports.extend(activity.map(|activity| (node, Report { activity, disk })));
        }
    }
    let body = html! {
        div #live {
            @if nodes.can_describe_cluster {
                (summary(&nodes, &reports, page_request.is_outdated))
                (super::balancer::banner(page_request, &nodes))
                (activity_charts(&reports))
                h2 { "Busiest partitions" }
                (busiest_partitions_table(&reports))
            } @else {
                p.banner.plain { "The charts and the state of the nodes need DESCRIBE permission on the cluster." }
            }
            h2 { "Nodes" }
            (node_table(&nodes, &reports))
        }
    };
    Ok(Page::new(
        "Cluster",
        &html! { span.muted { "Cluster id " code { (nodes.cluster_id) } } },
        &html! {},
        body,
    ))
}

fn summary(nodes: &Nodes, reports: &Reports, is_outdated: bool) -> Markup {
    let conditions = || {
        reports.iter().flat_map(|(node, report)| {
            report.activity.conditions.iter().map(move |condition| (node, condition))
        })
    };
    // A node that runs an older version reports these counts, but no conditions.
    let lacks_replicas =
        reports.values().any(|report| report.activity.under_replicated + report.activity.under_min_isr > 0);
    let health = match conditions().map(|(_, condition)| condition.severity).max() {
        Some(Severity::Critical) => badge(BadgeStyle::Bad, "Failing"),
        _ if is_outdated => badge(BadgeStyle::Warn, "Unknown"),
        None | Some(Severity::Warning) if reports.len() == nodes.all.len() && !lacks_replicas => {
            badge(BadgeStyle::Good, "Healthy")
        }
        _ => badge(BadgeStyle::Warn, "Degraded"),
    };
    let any_activity = reports.values().next().map(|report| &report.activity);
    html! {
        @for (node, condition) in conditions() { p.banner.warn { "Node " (node) " reports: " (condition) "." } }
        (stat_row(&[
            ("Health", &health),
            ("Nodes up", &format!("{} of {}", reports.len(), nodes.all.len())),
            ("Topics", &or_unknown(any_activity, |report| count(report.topics))),
            ("Partitions", &or_unknown(any_activity, |report| count(report.partitions))),
            ("Stored, with replicas", &size(reports.values().map(|report| report.activity.log_bytes).sum::<u64>())),
            ("Connections", &count(reports.values().map(|report| report.activity.connections).sum::<u64>())),
        ]))
    }
}

fn activity_charts(reports: &Reports) -> Markup {
    let nodes: Vec<(i32, &[Sample])> =
        reports.iter().map(|(node, report)| (*node, &report.activity.samples[..])).collect();
    let length = nodes.iter().map(|(_, samples)| samples.len()).max().unwrap_or(0);
    // The nodes' samples are aligned by their age, which needs no common clock.
    let samples_at_age =
        |age: usize| nodes.iter().filter_map(move |(_, samples)| samples.iter().rev().nth(age));
    let rate = |name, index: usize| Series {
        name,
        values: (0..length)
            .map(|age| Some(samples_at_age(age).map(|sample| sample.rates[index] as f64).sum()))
            .collect(),
    };
    let quantile = |name, quantile| Series {
        name,
        values: (0..length).map(|age| charts::quantile(samples_at_age(age), quantile)).collect(),
    };
    html! {
        div.charts {
            (charts::line_chart("Bytes", &[rate("In", 0), rate("Out", 1)], byte_rate, 1_000.0))
            (charts::line_chart("Records", &[rate("In", 2), rate("Out", 3)], record_rate, 10.0))
            (charts::line_chart("Produce latency", &[quantile("Median", 0.5), quantile("p99", 0.99)], latency, 1_000.0))
        }
        (charts::heat_map(&nodes))
    }
}

fn busiest_partitions_table(reports: &Reports) -> Markup {
    let mut rows: Vec<_> = reports
        .iter()
        .flat_map(|(node, report)| report.activity.busiest.iter().map(move |row| (node, row)))
        .collect();
    rows.sort_by_key(|(_, row)| Reverse(row.bytes_in + row.bytes_out));
    rows.truncate(BUSIEST_MAX);
    let Some(traffic_max) = rows.first().map(|(_, row)| row.bytes_in + row.bytes_out) else {
        return html! { p.card.muted { "No client has produced or consumed records in the last seconds." } };
    };
    table(
        "Busiest partitions",
        &["Topic", "#Partition", "#Node", "#Shard", "#In", "#Out", "Traffic"],
        &html! {
            @for (node, row) in rows { tr {
                td { a href=(topic_link(&row.topic, "/partitions")) { (row.topic) } }
                td.num { (row.partition) } td.num { (node) } td.num { (row.shard) }
                td.num { (byte_rate(row.bytes_in as f64)) } td.num { (byte_rate(row.bytes_out as f64)) }
                td { progress max=(traffic_max) value=(row.bytes_in + row.bytes_out) aria-label="Relative to the busiest partition" {} }
            } }
        },
    )
}

fn node_table(nodes: &Nodes, reports: &Reports) -> Markup {
    let columns = ["Node", "State", "Address", "Rack", "Version", "#Leaders", "#Replicas", "#Stored", "Disk"];
    table(
        "Nodes",
        &columns,
        &html! {
            @for node in &nodes.all {
                @let report = reports.get(&node.broker_id.0);
                @let activity = report.map(|report| &report.activity);
                tr {
                    td { b { (node.broker_id.0) } " " a href={ "/node?id=" (node.broker_id.0) } { "Configs" } }
                    td {
                        @if node.is_fenced { (badge(BadgeStyle::Bad, "Down")) }
                        @else if nodes.can_describe_cluster && report.is_none() { (badge(BadgeStyle::Warn, "No response")) }
                        @else { (badge(BadgeStyle::Good, "Up")) }
                        @if node.broker_id.0 == nodes.controller { " " (badge(BadgeStyle::Plain, "Controller")) }
                        @if node.unknown_tagged_fields.contains_key(&tags::DRAINING) { " " (badge(BadgeStyle::Warn, "Draining")) }
                    }
                    td { code { (node.host.as_str()) ":" (node.port) } }
                    td { (node.rack.as_deref().unwrap_or(UNKNOWN)) }
                    td { (or_unknown(activity, |node_activity| node_activity.version.clone())) }
                    td.num { (or_unknown(activity, |node_activity| count(node_activity.leaders))) }
                    td.num { (or_unknown(activity, |node_activity| count(node_activity.replicas))) }
                    td.num { (or_unknown(activity, |node_activity| size(node_activity.log_bytes))) }
                    td {
                        @if let Some((total, free)) = report.map(|report| report.disk).filter(|disk| disk.0 > 0) {
                            progress max=(total) value=(total - free) aria-label="Used disk space" {} " " (size(free)) " free"
                        } @else { (UNKNOWN) }
                    }
                }
            }
        },
    )
}
