//! The load balancer's state, its plan, and its running and recent moves. This page changes nothing.

use chronik_core_balancer_plan::status::{MoveProgress, PartitionMove, Status};
use chronik_net_codec::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use chronik_net_codec::{ApiKey, tags};
use maud::{Markup, html};

use crate::format::{byte_rate, count_with_noun, list, size, time};
use crate::layout::{Page, table};
use crate::page_request::{PageError, PageRequest};
use crate::params::topic_link;
use crate::queries::Nodes;

fn status(page_request: &mut PageRequest<'_>, nodes: &Nodes) -> Result<Status, PageError> {
    let request = DescribeLogDirsRequest::default()
        .with_topics(Some(Vec::new()))
        .with_unknown_tagged_field(tags::BALANCER, bytes::Bytes::new());
    let response: DescribeLogDirsResponse =
        page_request.send_to_node(nodes.controller, ApiKey::DescribeLogDirs, &request).unwrap_or_default();
    PageError::check(response.error_code, None)?;
    let status = response
        .unknown_tagged_fields
        .get(&tags::BALANCER)
        .and_then(|json| serde_json::from_slice(json).ok());
    status.ok_or_else(|| PageError::new(503, "The active controller has not started its balancer."))
}

/// Returns a line for the cluster page if the balancer has something to do.
pub(super) fn banner(page_request: &mut PageRequest<'_>, nodes: &Nodes) -> Markup {
    let status = status(page_request, nodes).unwrap_or_default();
    html! {
        @if status.plan.move_count + status.progress.remaining > 0 {
            p.banner.plain { "The " a href="/balancer" { u { "balancer" } } " is " (status.summary()) "." }
        }
        @if status.reassignment_count > 0 {
            p.banner.plain { a href="/balancer" { u { (count_with_noun(status.reassignment_count, "reassignment")) } } " in progress." }
        }
    }
}

pub(super) fn page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let nodes = page_request.nodes()?;
    let status = status(page_request, &nodes)?;
    let plan = &status.plan;
    let change =
        |[before, after]: [String; 2]| html! { td.num { (before) @if after != before { " → " (after) } } };
    let loads = html! { @for one in &plan.nodes { tr {
        td { (one.node) }
        @for loads in [one.average, one.busiest_shard] { (change(loads.map(|load| byte_rate(load as f64)))) }
        (change(one.disk_percent.map(|percent| format!("{percent} %"))))
    } } };
    let planned = plan.moves.iter().filter(|_| status.progress.plan != plan.number);
    let moves = html! {
        @for one in &status.running { (row(one, "running")) }
        @for one in planned { (row(one, "planned")) }
        @for (one, outcome, at_ms) in &status.recent { (row(one, &format!("{}: {outcome}", time(*at_ms)))) }
    };
    let body = html! { div #live {
        p.card {
            "The balancer is " (status.summary()) "."
            @if !status.enabled { " Turn it on with " code { "chronik-server cluster balancer on" } "." }
        }
        @for problem in &plan.problems { p.banner.warn { "Problem: " (problem) "." } }
        @for note in plan.notes.iter().chain(status.paused.iter().filter(|_| !status.enabled)) { p.banner.plain { "Note: " (note) "." } }
        @if !status.reassignments.is_empty() {
            h2 { (count_with_noun(status.reassignment_count, "running reassignment")) }
            (table("Reassignments", &["Topic", "#Partition", "From", "To", "#Copied", "#Rate", "#Age", "Waits for"], &html! {
                @for one in &status.reassignments { (progress_row(one)) }
            }))
        }
        @if !plan.nodes.is_empty() {
            h2 { "Load" @if plan.move_count > 0 { " before and after " (count_with_noun(plan.move_count, "move")) } }
            (table("Load", &["Node", "#Load per shard", "#Busiest shard", "#Disk"], &loads))
        }
        @if !moves.0.is_empty() {
            h2 { "Moves" }
            (table("Moves", &["Topic", "#Partition", "From", "To", "#Copies", "Reason", "State"], &moves))
        }
    } };
    Ok(Page::with_title("Balancer", body))
}

fn progress_row(one: &MoveProgress) -> Markup {
    html! { tr {
        td.name { a href=(topic_link(&one.topic, "")) { (one.topic) } }
        td.num { (one.partition) }
        td { (list(&one.from)) }
        td { (list(&one.to)) }
        td.num { (size(one.copied_bytes)) " of " (size(one.bytes)) }
        td.num { (byte_rate(one.bytes_per_second as f64)) }
        td.num { (one.age_ms / 1_000) " s" }
        td { (one.state()) }
    } }
}

fn row(one: &PartitionMove, state: &str) -> Markup {
    html! { tr {
        td.name { a href=(topic_link(&one.topic, "")) { (one.topic) } }
        td.num { (one.partition) }
        td { (list(&one.from)) }
        td { (list(&one.to)) }
        td.num { (size(one.bytes)) }
        td { (one.explanation()) }
        td { (state) }
    } }
}
