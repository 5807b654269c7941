//! The list of topics, and the form that creates one.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use chronik_net_client::requests::topic_name;
use chronik_net_codec::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_net_codec::messages::{CreateTopicsRequest, CreateTopicsResponse};
use chronik_net_codec::{ApiKey, tags};
use maud::html;

use super::topic::{offset_count_text, replication_factor, state_badge};
use crate::activity::NodeActivity;
use crate::format::{byte_rate, count, count_with_noun, or_unknown, size};
use crate::layout::{
    BadgeStyle, Page, badge, empty, filter_form, name_matcher, paginate, sort_menu, success_notice, table,
};
use crate::page_request::{CHANGE_TIMEOUT_MS, PageError, PageRequest};
use crate::params::topic_link;
use crate::queries::{EARLIEST, LATEST, Nodes, Topic, name_of, sum_over_partitions};

/// How often, and at which interval, a change checks whether the new partitions have leaders.
const LEADER_CHECKS_MAX: usize = 60;
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(super) fn list(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let (nodes, mut topics) = (page_request.nodes()?, page_request.topics(None)?);
    let (matches, shows_internal) = (name_matcher(&page_request.params), page_request.params.has("internal"));
    topics.retain(|topic| (shows_internal || !topic.is_internal) && matches(name_of(topic)));
    let topic_count = topics.len();
    let traffic = traffic(page_request, &nodes);
    let traffic_of =
        |topic: &Topic| traffic.as_ref().map(|all| all.get(name_of(topic)).copied().unwrap_or(0));
    let all_sizes =
        (page_request.params.get("sort") == "size").then(|| page_request.partition_sizes(&nodes, &topics));
    match &all_sizes {
        Some(sizes) => topics.sort_by_cached_key(|topic| Reverse(sum_over_partitions(topic, sizes))),
        None if page_request.params.get("sort") == "traffic" => {
            topics.sort_by_cached_key(|topic| Reverse(traffic_of(topic)))
        }
        None => {}
    }
    let pager = paginate(&mut topics, &page_request.params, &["q", "internal", "sort"]);
    let [starts, ends] =
        [EARLIEST, LATEST].map(|timestamp| page_request.list_offsets(&topics, timestamp, false));
    let sizes = all_sizes.unwrap_or_else(|| page_request.partition_sizes(&nodes, &topics));
    let rows = html! {
        @for topic in &topics { tr {
            td.name {
                a href=(topic_link(name_of(topic), "")) { (name_of(topic)) }
                @if topic.is_internal { " " (badge(BadgeStyle::Plain, "Internal")) }
            }
            td { (state_badge(&topic.partitions)) }
            td.num { (count(topic.partitions.len())) }
            td.num { (replication_factor(topic)) }
            td.num { (offset_count_text(topic, &starts, &ends)) }
            td.num { (or_unknown(sum_over_partitions(topic, &sizes), size)) }
            td.num { (or_unknown(traffic_of(topic), |bytes| byte_rate(bytes as f64))) }
        } }
    };
    let options = html! {
        (sort_menu(&page_request.params, &[("", "By name"), ("size", "Largest first"), ("traffic", "Busiest first")]))
        label.check { input type="checkbox" name="internal" checked[shows_internal]; "Internal topics" }
    };
    let body = html! {
        @if page_request.params.has("deleted") { (success_notice("The topic was deleted.")) }
        @if page_request.params.has("unreachable") {
            p.banner.warn role="status" {
                "A node of that topic is unreachable. If it runs but is cut off, it still accepts records for the topic, and "
                "discards them later: stop it before you create a topic with the same name."
            }
        }
        (filter_form(&page_request.params, "Topic name", &options))
        @if topic_count > 0 {
            (table("Topics", &["Name", "State", "#Partitions", "#Replicas", "#Records", "#On disk", "#Traffic"], &rows))
            (pager)
        } @else if page_request.params.has("q") {
            (empty("No topic matches the filter", &html! { "The filter matches any part of a name, in any case." }))
        } @else {
            (empty("No topics yet", &html! { "A topic holds the records that producers send. Create the first one, or run " code { "chronik-server topic create NAME" } "." }))
        }
    };
    let actions = html! {
        span.muted { (count_with_noun(topic_count, "topic")) }
        @if !page_request.is_read_only { a.button.primary href="/new-topic" { "Create topic" } }
    };
    Ok(Page::new("Topics", &actions, &html! {}, body))
}

/// Returns the bytes per second in and out of each busy topic, if the user may describe the cluster.
fn traffic(page_request: &mut PageRequest<'_>, nodes: &Nodes) -> Option<BTreeMap<String, u64>> {
    let responses =
        nodes.can_describe_cluster.then(|| page_request.fetch_reports(nodes, tags::ACTIVITY, &[]))?.ok()?;
    let mut traffic = BTreeMap::new();
    for json in responses.values().filter_map(|response| response.unknown_tagged_fields.get(&tags::ACTIVITY))
    {
        for (topic, bytes) in serde_json::from_slice::<NodeActivity>(json).ok()?.topic_traffic {
            *traffic.entry(topic).or_default() += bytes;
        }
    }
    Some(traffic)
}

pub(super) fn create_page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let value = |name| page_request.params.get(name);
    let fields = html! {
        label { "Name" input name="name" value=(value("name")) required autofocus maxlength="249" spellcheck="false"; }
        div.pair {
            label { "Partitions" input name="partitions" value=(value("partitions")) inputmode="numeric" placeholder="Cluster default"; }
            label { "Replicas" input name="replicas" value=(value("replicas")) inputmode="numeric" placeholder="Cluster default"; }
        }
        label {
            span { "Configs " small { "one name=value per line" } }
            textarea name="configs" rows="4" placeholder="retention.ms=86400000" spellcheck="false" { (value("configs")) }
        }
        button.primary { "Create topic" }
    };
    Ok(Page::with_title("Create a topic", html! { section.card.narrow { (page_request.form("", &fields)) } }))
}

pub(super) fn create(page_request: &mut PageRequest<'_>) -> Result<String, PageError> {
    let name = page_request.params.get("name").trim().to_owned();
    let config = |(name, value): (&str, &str)| {
        CreatableTopicConfig::default()
            .with_name(name.to_owned().into())
            .with_value(Some(value.trim().to_owned().into()))
    };
    let topic = CreatableTopic::default()
        .with_name(topic_name(&name))
        .with_num_partitions(page_request.params.number("partitions", 1, i32::MAX)?.unwrap_or(-1))
        .with_replication_factor(page_request.params.number("replicas", 1, i16::MAX)?.unwrap_or(-1))
        .with_configs(page_request.params.pairs("configs")?.into_iter().map(config).collect());
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(CHANGE_TIMEOUT_MS);
    let response: CreateTopicsResponse = page_request.send(ApiKey::CreateTopics, &request)?;
    response
        .topics
        .iter()
        .try_for_each(|row| PageError::check(row.error_code, row.error_message.as_ref()))?;
    wait_for_leaders(page_request, &name, 1);
    Ok(topic_link(&name, "?created=1"))
}

/// Waits briefly until a topic has at least `partitions_min` partitions and all have leaders, so that the next page shows
/// no transient warning.
pub(super) fn wait_for_leaders(page_request: &mut PageRequest<'_>, topic: &str, partitions_min: usize) {
    for _ in 0..LEADER_CHECKS_MAX {
        let Ok(topics) = page_request.topics(Some(&[topic])) else { return };
        let partitions = topics.first().map_or(&[][..], |topic| &topic.partitions);
        if partitions.len() >= partitions_min && partitions.iter().all(|row| row.leader_id.0 >= 0) {
            return;
        }
        sleep(LEADER_CHECK_INTERVAL);
    }
}
