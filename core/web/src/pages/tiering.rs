//! The object store, and how much of each topic is on the disks and in the store.

use chronik_core_cli::store_view::{PartitionStore, StoreView};
use chronik_net_codec::tags;
use maud::html;

use crate::format::{UNKNOWN, count, size};
use crate::layout::{BadgeStyle, Page, badge, empty, filter_form, name_matcher, paginate, stat_row, table};
use crate::page_request::{PageError, PageRequest};
use crate::params::topic_link;
use crate::queries::name_of;

const TITLE: &str = "Tiered storage";

pub(super) fn page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let (nodes, mut topics, matches) =
        (page_request.nodes()?, page_request.topics(None)?, name_matcher(&page_request.params));
    topics.retain(|topic| !topic.is_internal && matches(name_of(topic)));
    let pager = paginate(&mut topics, &page_request.params, &["q"]);
    let mut view = StoreView::default();
    page_request
        .fetch_reports(&nodes, tags::STORE, &topics)?
        .iter()
        .for_each(|(node, response)| view.add(*node, response));
    let Some(store) = view.store() else {
        let hint = html! { "Tiered storage keeps old records in a bucket instead of on the nodes' disks. Set " code { "store.url" } " on every node to use it." };
        return Ok(Page::with_title(TITLE, empty("No object store", &hint)));
    };
    let rows = html! {
        @for topic in &topics {
            @let name = name_of(topic);
            @let partitions: Vec<&PartitionStore> = view.partitions.range((name.to_owned(), 0)..=(name.to_owned(), i32::MAX)).map(|(_, partition_store)| partition_store).collect();
            @let (local, remote) = partitions.iter().fold((0, 0), |(local, remote), partition_store| (local + partition_store.local_bytes, remote + partition_store.remote_bytes));
            tr {
                td.name { a href=(topic_link(name, "/configs")) { (name) } }
                td { @if remote > 0 { (badge(BadgeStyle::Good, "In the store")) } @else { (badge(BadgeStyle::Plain, "Only local")) } }
                td.num { (count(topic.partitions.len())) }
                td.num { (size(local)) } td.num { (size(remote)) }
            }
        }
    };
    let warnings = view.warnings();
    let state = if warnings.is_empty() {
        badge(BadgeStyle::Good, "Working")
    } else {
        badge(BadgeStyle::Warn, "Has problems")
    };
    let body = html! {
        @for warning in &warnings { p.banner.warn { (warning) } }
        (stat_row(&[
            ("State", &state),
            ("Store", &html! { code { (store.url) } }),
            ("Endpoint", &html! { code { (store.endpoint.as_deref().unwrap_or(UNKNOWN)) } }),
        ]))
        (filter_form(&page_request.params, "Topic name", &html! {}))
        @if topics.is_empty() {
            (empty("No topics found", &html! { "A topic uses the store if it has " code { "remote.storage.enable=true" } "." }))
        } @else {
            (table("Topics", &["Topic", "Records", "#Partitions", "#On the leaders' disks", "#In the store"], &rows)) (pager)
        }
    };
    Ok(Page::with_title(TITLE, body))
}
