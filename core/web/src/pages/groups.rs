//! The list of groups of all types, and the groups of one topic.
//!
//! The list is filtered and cut into pages first. Offsets and lag are requested only for the rows that are shown,
//! unless it is sorted by lag.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_metadata::names::check_topic_name;
use chronik_net_client::error::error_text;
use chronik_net_client::modern_group::{SHARE, Versioned};
use chronik_net_codec::ApiKey;
use chronik_net_codec::messages::list_groups_response::ListedGroup;
use chronik_net_codec::messages::offset_fetch_request::OffsetFetchRequestGroup;
use chronik_net_codec::messages::{
    ListGroupsRequest, ListGroupsResponse, OffsetFetchRequest, OffsetFetchResponse,
};
use chronik_net_codec::modern::{DescribeShareOffsets, DescribeShareOffsetsGroup, Described, GroupStarts};
use maud::{Markup, html};

use super::topic::topic_page;
use crate::format::{UNKNOWN, count, count_with_noun, or_unknown};
use crate::layout::{
    BadgeStyle, Page, badge, empty, filter_form, name_matcher, paginate, select_menu, sort_menu,
    success_notice, table,
};
use crate::page_request::{PageError, PageRequest};
use crate::params::{group_link, topic_link};
use crate::queries::{LATEST, PartitionValues};

/// Number of groups whose offsets are requested at once.
const GROUPS_PER_REQUEST: usize = 200;
/// Number of a group's topics that its row names.
const TOPICS_NAMED_MAX: usize = 3;

const GROUP_TYPES: [(&str, &str); 5] = [
    ("", "All types"),
    ("classic", "Classic"),
    ("consumer", "Consumer"),
    ("share", "Share"),
    ("streams", "Streams"),
];

/// A group and its coordinator.
struct ListedGroupEntry {
    node: i32,
    group: ListedGroup,
}

/// The committed offsets, or a share group's start offsets, by group.
type Offsets = BTreeMap<String, PartitionValues>;

pub(super) fn list(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let mut groups = list_groups(page_request)?;
    let (matches, kind) = (name_matcher(&page_request.params), page_request.params.get("type"));
    groups.retain(|entry| {
        matches(&entry.group.group_id) && (kind.is_empty() || entry.group.group_type.as_str() == kind)
    });
    let (group_count, is_filtered) = (groups.len(), page_request.params.has("q") || !kind.is_empty());
    if page_request.params.get("sort") == "lag" {
        sort_by_lag(page_request, &mut groups)?;
    }
    let pager = paginate(&mut groups, &page_request.params, &["q", "type", "sort"]);
    let offsets = fetch_group_offsets(page_request, &groups);
    let rows = rows(page_request, &groups, &offsets)?;
    let types = html! {
        label { span.hidden { "Type" } (select_menu(&page_request.params, "type", &GROUP_TYPES)) }
        (sort_menu(&page_request.params, &[("", "By id"), ("lag", "Highest lag first")]))
    };
    let body = html! {
        @if page_request.params.has("deleted") { (success_notice("The group was deleted.")) }
        (filter_form(&page_request.params, "Group id", &types))
        @if group_count > 0 {
            (rows) (pager)
        } @else if is_filtered {
            (empty("No group matches the filter", &html! { "The filter matches any part of an id, in any case." }))
        } @else {
            (empty("No groups yet", &html! { "A group appears when a consumer joins it, for example with " code { "chronik-server consume TOPIC --group NAME" } "." }))
        }
    };
    Ok(Page::new(
        "Groups",
        &html! { span.muted { (count_with_noun(group_count, "group")) } },
        &html! {},
        body,
    ))
}

fn sort_by_lag(page_request: &mut PageRequest<'_>, groups: &mut [ListedGroupEntry]) -> Result<(), PageError> {
    let (mut lags, mut ends) = (BTreeMap::new(), PartitionValues::new());
    for chunk in groups.chunks(GROUPS_PER_REQUEST) {
        let offsets = fetch_group_offsets(page_request, chunk);
        let unknown = offsets.values().flat_map(BTreeMap::keys).filter(|key| !ends.contains_key(key));
        let new_ends = end_offsets(page_request, unknown)?;
        ends.extend(new_ends);
        lags.extend(
            offsets.into_iter().filter_map(|(group, offsets)| Some((group, total_lag(&offsets, &ends)?))),
        );
    }
    groups.sort_by_key(|entry| std::cmp::Reverse(lags.get(entry.group.group_id.as_str())));
    Ok(())
}

pub(super) fn topic_groups_page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    page_request.current_topic()?;
    let (mut groups, mut consuming_groups) = (list_groups(page_request)?, BTreeSet::new());
    for chunk in groups.chunks(GROUPS_PER_REQUEST) {
        let consumers = fetch_group_offsets(page_request, chunk)
            .into_iter()
            .filter(|(_, offsets)| offsets.keys().any(|key| key.0 == page_request.topic));
        consuming_groups.extend(consumers.map(|(group, _)| group));
    }
    groups.retain(|entry| consuming_groups.contains(entry.group.group_id.as_str()));
    let pager = paginate(&mut groups, &page_request.params, &[]);
    let mut offsets = fetch_group_offsets(page_request, &groups);
    offsets.values_mut().for_each(|offsets| offsets.retain(|key, _| key.0 == page_request.topic));
    let body = match groups.is_empty() {
        true => empty(
            "No group reads this topic",
            &html! { "A group appears here once it has committed an offset for the topic." },
        ),
        false => html! { (rows(page_request, &groups, &offsets)?) (pager) },
    };
    Ok(topic_page(page_request, "Groups", body))
}

/// Returns the groups that the user may describe, sorted by id.
fn list_groups(page_request: &mut PageRequest<'_>) -> Result<Vec<ListedGroupEntry>, PageError> {
    let mut groups = Vec::new();
    for node in page_request.nodes()?.live_ids() {
        let response: Option<ListGroupsResponse> =
            page_request.send_to_node(node, ApiKey::ListGroups, &ListGroupsRequest::default());
        let Some(response) = response else { continue };
        if response.error_code != 0 {
            page_request.warn_incomplete(&format!("node {node}: {}", error_text(response.error_code, None)));
        }
        groups.extend(response.groups.into_iter().map(|group| ListedGroupEntry { node, group }));
    }
    groups.sort_by(|entry, other| entry.group.group_id.cmp(&other.group.group_id));
    groups.dedup_by(|entry, other| entry.group.group_id == other.group.group_id);
    Ok(groups)
}

/// Returns the offsets of these groups, as far as their coordinators provide them.
fn fetch_group_offsets(page_request: &mut PageRequest<'_>, groups: &[ListedGroupEntry]) -> Offsets {
    let mut groups_by_coordinator: BTreeMap<(i32, bool), Vec<&ListedGroup>> = BTreeMap::new();
    for ListedGroupEntry { node, group } in groups {
        groups_by_coordinator.entry((*node, group.group_type.as_str() == SHARE)).or_default().push(group);
    }
    let mut offsets = Offsets::new();
    let mut add = |group: &str, topic: &str, partition: i32, offset: i64| {
        if offset >= 0 {
            offsets.entry(group.to_owned()).or_default().insert((topic.to_owned(), partition), offset);
        }
    };
    for ((node, is_share), groups) in groups_by_coordinator {
        if is_share {
            let request_group = groups.iter().map(|listed_group| DescribeShareOffsetsGroup {
                group_id: listed_group.group_id.as_str().into(),
                topics: None,
            });
            let request = Versioned::<_, 0>(DescribeShareOffsets { groups: request_group.collect() });
            let response: Option<Versioned<Described<GroupStarts>, 0>> =
                page_request.send_to_node(node, ApiKey::DescribeShareGroupOffsets, &request);
            for group in response.iter().flat_map(|response| &response.0.groups) {
                for topic in &group.topics {
                    topic.partitions.iter().for_each(|row| {
                        add(&group.group_id, &topic.topic_name, row.partition, row.start_offset)
                    });
                }
            }
            continue;
        }
        let request_group = |listed_group: &&ListedGroup| {
            OffsetFetchRequestGroup::default().with_group_id(listed_group.group_id.clone()).with_topics(None)
        };
        let request = OffsetFetchRequest::default().with_groups(groups.iter().map(request_group).collect());
        let response: Option<OffsetFetchResponse> =
            page_request.send_to_node(node, ApiKey::OffsetFetch, &request);
        for group in response.iter().flat_map(|response| &response.groups) {
            for topic in &group.topics {
                topic.partitions.iter().for_each(|row| {
                    add(&group.group_id, &topic.name, row.partition_index, row.committed_offset)
                });
            }
        }
    }
    offsets
}

/// Returns the end offsets of all partitions of the topics in `partitions`.
pub(super) fn end_offsets<'a>(
    page_request: &mut PageRequest<'_>,
    partitions: impl Iterator<Item = &'a (String, i32)>,
) -> Result<PartitionValues, PageError> {
    // A member's assignment may name anything.
    let names = partitions.map(|(topic, _)| topic.as_str()).filter(|name| check_topic_name(name).is_ok());
    let names: Vec<&str> = names.collect::<BTreeSet<_>>().into_iter().collect();
    let topics = page_request.topics(Some(&names))?;
    Ok(page_request.list_offsets(&topics, LATEST, false))
}

/// Returns a group's total lag, if it has offsets and the ends of all its partitions are known.
pub(super) fn total_lag(offsets: &PartitionValues, ends: &PartitionValues) -> Option<i64> {
    let add = |sum: i64, (key, offset): (_, &i64)| {
        Some(sum.saturating_add(ends.get(key)?.saturating_sub(*offset).max(0)))
    };
    offsets.iter().try_fold(0, add).filter(|_| !offsets.is_empty())
}

pub(super) fn state_badge(state: &str) -> Markup {
    let style = match state {
        "Stable" => BadgeStyle::Good,
        "Empty" | "Dead" => BadgeStyle::Plain,
        _ => BadgeStyle::Warn,
    };
    badge(style, state)
}

pub(super) fn type_name(kind: &str) -> &str {
    GROUP_TYPES[1..].iter().find(|(value, _)| *value == kind).map_or(kind, |(_, name)| name)
}

fn rows(
    page_request: &mut PageRequest<'_>,
    groups: &[ListedGroupEntry],
    offsets: &Offsets,
) -> Result<Markup, PageError> {
    let (ends, no_offsets) =
        (end_offsets(page_request, offsets.values().flat_map(BTreeMap::keys))?, PartitionValues::new());
    Ok(table(
        "Groups",
        &["Group", "State", "Type", "Topics", "#Coordinator", "#Lag"],
        &html! {
            @for ListedGroupEntry { node, group } in groups {
                @let offsets = offsets.get(group.group_id.as_str()).unwrap_or(&no_offsets);
                @let topics: BTreeSet<&String> = offsets.keys().map(|(topic, _)| topic).collect();
                tr {
                    td.name { a href=(group_link(&group.group_id)) { bdi { (group.group_id.as_str()) } @if group.group_id.is_empty() { i { "empty id" } } } }
                    td { (state_badge(&group.group_state)) }
                    td { (type_name(&group.group_type)) }
                    td {
                        @for (index, topic) in topics.iter().take(TOPICS_NAMED_MAX).enumerate() {
                            @if index > 0 { ", " } a href=(topic_link(topic, "")) { (topic) }
                        }
                        @if topics.len() > TOPICS_NAMED_MAX { " and " (count(topics.len() - TOPICS_NAMED_MAX)) " more" }
                        @if topics.is_empty() { (UNKNOWN) }
                    }
                    td.num { (node) }
                    td.num { (or_unknown(total_lag(offsets, &ends), count)) }
                }
            }
        },
    ))
}
