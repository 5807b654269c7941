//! The object store, and how much of each topic is on the disks and in the store.

use chronik_core_cli::store_view::{PartitionStore, StoreView};
use chronik_net_codec::tags;
use maud::html;

use crate::format::{UNKNOWN, count, size};
use crate::layout::{Page, Tone, badge, empty, filter, matcher, paginate, stat_row, table};
use crate::page_request::{PageRequest, Problem};
use crate::params::topic_link;
use crate::queries::name_of;

const TITLE: &str = "Tiered storage";

pub(super) fn page(page_request: &mut PageRequest<'_>) -> Result<Page, Problem> {
    let (nodes, mut topics, matches) =
        (page_request.nodes()?, page_request.topics(None)?, matcher(&page_request.params));
    topics.retain(|topic| !topic.is_internal && matches(name_of(topic)));
    let pager = paginate(&mut topics, &page_request.params, &["q"]);
    let mut view = StoreView::default();
    page_request
        .reports(&nodes, tags::STORE, &topics)?
        .iter()
        .for_each(|(node, response)| view.add(*node, response));
    let Some(store) = view.store() else {
        let hint = html! { "Tiered storage keeps old records in a bucket instead of on the nodes' disks. Set " code { "store.url" } " on every node to use it." };
        return Ok(Page::titled(TITLE, empty("No object store", &hint)));
    };
    let rows = html! {
        @for topic in &topics {
            @let name = name_of(topic);
            @let partitions: Vec<&PartitionStore> = view.partitions.range((name.to_owned(), 0)..=(name.to_owned(), i32::MAX)).map(|(_, one)| one).collect();
            @let (local, remote) = partitions.iter().fold((0, 0), |(local, remote), one| (local + one.local_bytes, remote + one.remote_bytes));
            tr {
                td.name { a href=(topic_link(name, "/configs")) { (name) } }
                td { @if remote > 0 { (badge(Tone::Good, "In the store")) } @else { (badge(Tone::Plain, "Only local")) } }
                td.num { (count(topic.partitions.len())) }
                td.num { (size(local)) } td.num { (size(remote)) }
            }
        }
    };
    let warnings = view.warnings();
    let state =
        if warnings.is_empty() { badge(Tone::Good, "Working") } else { badge(Tone::Warn, "Has problems") };
    let body = html! {
        @for warning in &warnings { p.banner.warn { (warning) } }
        (stat_row(&[
            ("State", &state),
            ("Store", &html! { code { (store.url) } }),
            ("Endpoint", &html! { code { (store.endpoint.as_deref().unwrap_or(UNKNOWN)) } }),
        ]))
        (filter(&page_request.params, "Topic name", &html! {}))
        @if topics.is_empty() {
            (empty("No topics found", &html! { "A topic uses the store if it has " code { "remote.storage.enable=true" } "." }))
        } @else {
            (table("Topics", &["Topic", "Records", "#Partitions", "#On the leaders' disks", "#In the store"], &rows)) (pager)
        }
    };
    Ok(Page::titled(TITLE, body))
}
