//! The tabs of a topic, its list of partitions, and its deletion.

use chronik_net_client::requests::topic_name;
use chronik_net_codec::ApiKey;
use chronik_net_codec::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_net_codec::messages::delete_topics_request::DeleteTopicState;
use chronik_net_codec::messages::metadata_response::MetadataResponsePartition;
use chronik_net_codec::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
};
use maud::{Markup, html};

use super::topics::wait_for_leaders;
use crate::format::{count, list, or_unknown, size};
use crate::layout::{BadgeStyle, Page, badge, paginate, stat_row, success_notice, table, tabs};
use crate::page_request::{CHANGE_TIMEOUT_MS, PageError, PageRequest};
use crate::params::topic_link;
use crate::queries::{EARLIEST, LATEST, PartitionValues, Topic, sum_over_partitions};

const TABS: [(&str, &str); 5] = [
    ("", "Records"),
    ("/partitions", "Partitions"),
    ("/configs", "Configs"),
    ("/groups", "Groups"),
    ("/delete", "Delete"),
];

/// Returns a page with the topic's heading and tabs. The form that sends a record has no tab.
pub(super) fn topic_page(page_request: &PageRequest<'_>, tab: &str, body: Markup) -> Page {
    let visible_tabs = TABS.into_iter().filter(|(_, name)| !page_request.is_read_only || *name != "Delete");
    let links: Vec<_> =
        visible_tabs.map(|(path, name)| (topic_link(page_request.topic, path), name)).collect();
    let send_button = html! { @if !page_request.is_read_only && !tab.is_empty() { a.button.primary href=(topic_link(page_request.topic, "/send")) { "Send a record" } } };
    Page::new(page_request.topic, &send_button, &tabs(&links, tab), body)
}

/// Returns the worst state of these partitions.
pub(super) fn state_badge(partitions: &[MetadataResponsePartition]) -> Markup {
    if partitions.iter().any(|row| row.leader_id.0 < 0) {
        badge(BadgeStyle::Bad, "No leader")
    } else if partitions.iter().any(|row| row.isr_nodes.len() < row.replica_nodes.len()) {
        badge(BadgeStyle::Warn, "Under-replicated")
    } else {
        badge(BadgeStyle::Good, "In sync")
    }
}

pub(super) fn replication_factor(topic: &Topic) -> usize {
    topic.partitions.iter().map(|row| row.replica_nodes.len()).min().unwrap_or(0)
}

/// Returns the number of offsets in a topic. Compaction and transactions leave some of them without a record.
pub(super) fn offset_count_text(topic: &Topic, starts: &PartitionValues, ends: &PartitionValues) -> String {
    or_unknown(sum_over_partitions(topic, ends).zip(sum_over_partitions(topic, starts)), |(end, start)| {
        count(end.saturating_sub(start).max(0))
    })
}

pub(super) fn partitions(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let (nodes, mut topic) = (page_request.nodes()?, page_request.current_topic()?);
    let topics = std::slice::from_ref(&topic);
    let [starts, ends] =
        [EARLIEST, LATEST].map(|timestamp| page_request.list_offsets(topics, timestamp, false));
    let (sizes, partition_count) = (page_request.partition_sizes(&nodes, topics), topic.partitions.len());
    let summary = stat_row(&[
        ("State", &state_badge(&topic.partitions)),
        ("Partitions", &count(partition_count)),
        ("Replicas", &replication_factor(&topic)),
        ("Records", &offset_count_text(&topic, &starts, &ends)),
        ("On disk", &or_unknown(sum_over_partitions(&topic, &sizes), size)),
    ]);
    let pager = paginate(&mut topic.partitions, &page_request.params, &[]);
    let rows = html! {
        @for row in &topic.partitions {
            @let key = (page_request.topic.to_owned(), row.partition_index);
            tr {
                td { a href=(topic_link(page_request.topic, &format!("?partition={}", key.1))) { (key.1) } }
                td { (state_badge(std::slice::from_ref(row))) }
                td { (or_unknown(Some(row.leader_id.0).filter(|id| *id >= 0), count)) }
                td { (list(row.replica_nodes.iter().map(|node| node.0))) }
                td { (list(row.isr_nodes.iter().map(|node| node.0))) }
                td.num { (or_unknown(starts.get(&key), i64::to_string)) }
                td.num { (or_unknown(ends.get(&key), i64::to_string)) }
                td.num { (or_unknown(sizes.get(&key).copied(), size)) }
            }
        }
    };
    let columns =
        ["Partition", "State", "Leader", "Replicas", "ISR", "#Start offset", "#End offset", "#On disk"];
    let fields = html! {
        p.muted { "Partitions cannot be removed. After the change, most keys belong to another partition than before." }
        label { "New number of partitions" input type="number" name="partitions" min=(partition_count + 1) value=(page_request.params.get("partitions")) required; }
        button { "Add partitions" }
    };
    let body = html! {
        @if page_request.params.has("added") { (success_notice("The partitions were added.")) }
        (summary) (table("Partitions", &columns, &rows)) (pager)
        section.card.narrow { h2 { "Add partitions" } (page_request.form(&topic_link(page_request.topic, "/partitions"), &fields)) }
    };
    Ok(topic_page(page_request, "Partitions", body))
}

pub(super) fn add_partitions(page_request: &mut PageRequest<'_>) -> Result<String, PageError> {
    let partition_count = page_request.params.number("partitions", 1, i32::MAX)?.unwrap_or(1);
    let topic = CreatePartitionsTopic::default()
        .with_name(topic_name(page_request.topic))
        .with_count(partition_count)
        .with_assignments(None);
    let request =
        CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(CHANGE_TIMEOUT_MS);
    let response: CreatePartitionsResponse = page_request.send(ApiKey::CreatePartitions, &request)?;
    response
        .results
        .iter()
        .try_for_each(|row| PageError::check(row.error_code, row.error_message.as_ref()))?;
    wait_for_leaders(page_request, page_request.topic, partition_count.unsigned_abs() as usize);
    Ok(topic_link(page_request.topic, "/partitions?added=1"))
}

pub(super) fn delete_page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    page_request.current_topic()?;
    let fields = html! {
        p { "This permanently deletes the topic and all its records, including those in tiered storage." }
        label { "Type the topic's name to confirm" input name="confirm" required autocomplete="off" spellcheck="false"; }
        button.danger { "Delete topic" }
    };
    Ok(topic_page(page_request, "Delete", html! { section.card.narrow { (page_request.form("", &fields)) } }))
}

pub(super) fn delete(page_request: &mut PageRequest<'_>) -> Result<String, PageError> {
    page_request.check_confirmation(page_request.topic)?;
    let topic = DeleteTopicState::default().with_name(Some(topic_name(page_request.topic)));
    let request = DeleteTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(CHANGE_TIMEOUT_MS);
    let response: DeleteTopicsResponse = page_request.send(ApiKey::DeleteTopics, &request)?;
    response
        .responses
        .iter()
        .try_for_each(|row| PageError::check(row.error_code, row.error_message.as_ref()))?;
    let has_warning =
        response.responses.iter().any(|row| row.error_message.as_ref().is_some_and(|text| !text.is_empty()));
    Ok(format!("/topics?deleted=1{}", if has_warning { "&unreachable=1" } else { "" }))
}
