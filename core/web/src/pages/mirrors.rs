//! The sources of mirror topics, and the state and lag of each topic.

use chronik_core_metadata::mirror::Phase;
use chronik_core_mirror::status::{PartitionStatus, TopicStatus};
use chronik_core_mirror::view::View;
use chronik_net_codec::tags;
use maud::{Markup, html};

use crate::format::{UNKNOWN, count, count_with_noun, duration, list, or_unknown, size};
use crate::layout::{BadgeStyle, Page, badge, empty, filter_form, name_matcher, paginate, table};
use crate::page_request::{PageError, PageRequest};
use crate::params::topic_link;

pub(super) fn page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let nodes = page_request.nodes()?;
    let statuses =
        page_request.fetch_reports(&nodes, tags::MIRROR, &[])?.into_iter().filter_map(|(node, response)| {
            Some((node, serde_json::from_slice(response.unknown_tagged_fields.get(&tags::MIRROR)?).ok()?))
        });
    let (view, matches) = (View::merge(statuses.collect()), name_matcher(&page_request.params));
    if view.links.is_empty() && view.topics.is_empty() {
        let hint = html! { "A mirror topic copies a topic of another cluster, with the same offsets. Start one with " code { "chronik-server mirror start" } "." };
        return Ok(Page::with_title("Mirrors", empty("No mirror topics", &hint)));
    }
    let mut topics: Vec<_> = view.topics.iter().filter(|(name, _)| matches(name)).collect();
    let count_label = count_with_noun(topics.len(), "mirror topic");
    let pager = paginate(&mut topics, &page_request.params, &["q"]);
    let rows = html! { @for (name, topic) in topics { (topic_row(name, topic)) } };
    let body = html! {
        (source_table(&view))
        h2 { "Topics" }
        (filter_form(&page_request.params, "Topic name", &html! {}))
        (table("Mirror topics", &["Topic", "Source", "State", "#Partitions", "#Lag in offsets", "#Lag in time", "Problem"], &rows))
        (pager)
    };
    Ok(Page::new("Mirrors", &html! { span.muted { (count_label) } }, &html! {}, body))
}

fn source_table(view: &View) -> Markup {
    let rows = html! {
        @for (name, link) in &view.links { tr {
            td.name { (name) }
            td { code { (link.cluster_id) } }
            td.wrap { code { (list(&link.topics)) } }
            td.wrap { @if link.groups.is_empty() { (UNKNOWN) } @else { code { (list(&link.groups)) } } }
            td { @if link.copies_acls { "Copied" } @else { "Not copied" } }
            td.num { (size(view.reports(name).map(|(_, report)| report.fetched_bytes).sum::<u64>())) }
        } }
    };
    html! {
        @for name in view.links.keys() { @for (node, report) in view.reports(name) { @for (activity, error) in &report.errors {
            p.banner.warn { "Source " (name) ": node " (node) " cannot " (activity) ": " (error) }
        } } }
        h2 { "Sources" }
        (table("Sources", &["Source", "Cluster id", "Topics", "Groups", "ACLs", "#Fetched since startup"], &rows))
    }
}

fn topic_row(name: &str, topic: &TopicStatus) -> Markup {
    let (phase, partitions) = (topic.mirror.phase, &topic.partitions);
    let style = match phase {
        Phase::Following => BadgeStyle::Good,
        Phase::Paused | Phase::Draining => BadgeStyle::Warn,
        Phase::Failed => BadgeStyle::Bad,
        Phase::Promoted => BadgeStyle::Plain,
    };
    let is_lag_known = phase != Phase::Promoted && partitions.len() == topic.partition_count;
    let lag = partitions
        .iter()
        .map(PartitionStatus::lag)
        .try_fold(0, |sum: i64, lag| Some(sum.saturating_add(lag?)));
    let problem =
        topic.mirror.failure.as_ref().or_else(|| partitions.iter().find_map(|status| status.error.as_ref()));
    html! { tr {
        td.name { a href=(topic_link(name, "")) { (name) } }
        td { (topic.mirror.source) }
        td { (badge(style, phase.name())) }
        td.num { (count(topic.partition_count)) }
        td.num { (or_unknown(lag.filter(|_| is_lag_known), count)) }
        td.num { (or_unknown(partitions.iter().map(|status| status.lag_ms).max().filter(|_| is_lag_known), duration)) }
        td.wrap { (problem.map_or(UNKNOWN, String::as_str)) }
    } }
}
