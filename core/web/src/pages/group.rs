//! One group of any type: its lag, its members, the reset of its offsets, and its deletion.

use std::collections::{BTreeMap, BTreeSet};

use chronik_net_client::coordinator::{Coordinator, TopicPartition};
use chronik_net_client::group::{Group, assignment};
use chronik_net_client::modern_group::SHARE;
use chronik_net_client::offsets::resolve_topics;
use chronik_net_client::position::OffsetSpec;
use maud::{Markup, html};

use super::groups::{end_offsets, state_badge, total_lag, type_name};
use crate::format::{UNKNOWN, count, count_with_noun, list, or_unknown};
use crate::layout::{Page, empty, paginate, stat_row, success_notice, table, tabs};
use crate::page_request::{PageError, PageRequest};
use crate::params::{group_link, link, topic_link};
use crate::queries::PartitionValues;

fn describe(page_request: &mut PageRequest<'_>) -> Result<(Coordinator, Group), PageError> {
    let id = page_request.params.get("id");
    if id.len() > chronik_net_codec::STRING_BYTES_MAX {
        return Err(PageError::new(400, "The group id is too long."));
    }
    let mut coordinator = Coordinator::new(id);
    let group = coordinator.describe(&mut page_request.brokers)?;
    if !group.exists() {
        return Err(PageError::new(404, format!("There is no group '{id}'.")));
    }
    Ok((coordinator, group))
}

/// Returns a page with the group's heading and tabs.
fn group_page(page_request: &PageRequest<'_>, tab: &str, body: Markup) -> Page {
    let id = page_request.params.get("id");
    let mut links =
        vec![(group_link(id), "Offsets"), (link("/group", &[("id", id), ("members", "1")]), "Members")];
    if !page_request.is_read_only {
        links.extend(
            [("/group/reset", "Reset offsets"), ("/group/delete", "Delete")]
                .map(|(path, name)| (link(path, &[("id", id)]), name)),
        );
    }
    Page::new(if id.is_empty() { "Group with an empty id" } else { id }, &html! {}, &tabs(&links, tab), body)
}

pub(super) fn page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let (_, group) = describe(page_request)?;
    let offsets: PartitionValues = group.offsets.iter().cloned().collect();
    let ends = end_offsets(page_request, offsets.keys().chain(group.members_by_partition().keys()))?;
    let shows_members = page_request.params.has("members");
    let body = html! {
        @if page_request.params.has("reset") { (success_notice("The offsets were reset.")) }
        (stat_row(&[
            ("State", &state_badge(&group.description.group_state)),
            ("Type", &type_name(&group.kind)),
            ("Members", &count(group.description.members.len())),
            ("Total lag", &or_unknown(total_lag(&offsets, &ends), count)),
        ]))
        @if shows_members { (member_table(page_request, &group)) } @else { (lag_table(page_request, &group, &offsets, &ends)) }
    };
    Ok(group_page(page_request, if shows_members { "Members" } else { "Offsets" }, body))
}

fn lag_table(
    page_request: &PageRequest<'_>,
    group: &Group,
    offsets: &PartitionValues,
    ends: &PartitionValues,
) -> Markup {
    let assignees = group.members_by_partition();
    let mut partitions: Vec<_> =
        offsets.keys().chain(assignees.keys()).collect::<BTreeSet<_>>().into_iter().collect();
    if partitions.is_empty() {
        return empty(
            "No offsets",
            &html! { "The group has committed no offset, and no partition is assigned to a member." },
        );
    }
    let lag = |key: &TopicPartition| Some(ends.get(key)?.saturating_sub(*offsets.get(key)?).max(0));
    let lag_max = partitions.iter().filter_map(|key| lag(key)).max().unwrap_or(0).max(1);
    let params = &page_request.params;
    if params.has("sort") {
        partitions.sort_by_cached_key(|key| std::cmp::Reverse(lag(key)));
    }
    let pager = paginate(&mut partitions, params, &["id", "sort"]);
    let rows = html! {
        @for key in partitions { tr {
            td.name { a href=(topic_link(&key.0, "")) { (key.0) } }
            td.num { (key.1) }
            td.num { b { (or_unknown(lag(key), count)) } }
            td { progress max=(lag_max) value=(lag(key).unwrap_or(0)) aria-label="Relative to the highest lag" {} }
            td.num { (or_unknown(offsets.get(key), i64::to_string)) }
            td.num { (or_unknown(ends.get(key), i64::to_string)) }
            td.wrap { @if let Some(member) = assignees.get(key) { bdi { (member.client_id.as_str()) } } @else { (UNKNOWN) } }
        } }
    };
    let offset = if group.kind == SHARE { "#Start offset" } else { "#Committed offset" };
    let (order, text) = if params.has("sort") { ("", "Sort by partition") } else { ("lag", "Sort by lag") };
    html! {
        p { a href=(params.link(&["id"], &[("sort", order)])) { (text) } }
        (table("Offsets", &["Topic", "#Partition", "#Lag", "Relative lag", offset, "#End offset", "Client"], &rows)) (pager)
    }
}

fn member_table(page_request: &PageRequest<'_>, group: &Group) -> Markup {
    let mut members: Vec<_> = group.description.members.iter().collect();
    if members.is_empty() {
        return empty("No members", &html! { "No consumer of this group is running." });
    }
    let pager = paginate(&mut members, &page_request.params, &["id", "members"]);
    let rows = html! {
        @for member in members { tr {
            td.wrap { bdi { (member.client_id.as_str()) } }
            td { (member.client_host.trim_start_matches('/')) }
            td.wrap { code { bdi { (member.member_id.as_str()) } } }
            td.wrap { bdi { (member.group_instance_id.as_deref().unwrap_or(UNKNOWN)) } }
            td.wrap { @for (topic, partitions) in assignment(member) { div { bdi { (topic) } ": " (list(partitions)) } } }
        } }
    };
    html! { (table("Members", &["Client", "Host", "Member id", "Instance id", "Partitions"], &rows)) (pager) }
}

pub(super) fn reset_page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let (_, group) = describe(page_request)?;
    let plan = match page_request.params.has("to") {
        true => reset_preview(page_request, &group)
            .map_err(|error| page_request.failure = Some(error))
            .unwrap_or_default(),
        false => html! {},
    };
    let value = |name| page_request.params.get(name);
    let topics: BTreeSet<&String> = group.offsets.iter().map(|((topic, _), _)| topic).collect();
    let body = html! {
        @if group.is_active() {
            p.banner.warn { "The group has " (count_with_noun(group.description.members.len(), "member")) ". Stop them before you reset its offsets." }
        }
        form.card.toolbar {
            input type="hidden" name="id" value=(value("id"));
            label { "Topic" input name="topic" value=(value("topic")) list="topics" placeholder="All its topics"; }
            datalist #topics { @for topic in topics { option value=(topic) {} } }
            label.short { "Partitions" input name="partition" value=(value("partition")) placeholder="All"; }
            label.grow {
                "Reset to"
                input name="to" value=(value("to")) list="places" required placeholder="beginning, end, an offset, 2026-01-31T12:00 (UTC) or an age such as 15m";
            }
            datalist #places { option value="beginning" {} option value="end" {} }
            button { "Preview" }
        }
        (plan)
    };
    Ok(group_page(page_request, "Reset offsets", body))
}

/// Shows the offsets that a reset would set. The form carries exactly these, because the ends may move meanwhile.
fn reset_preview(page_request: &mut PageRequest<'_>, group: &Group) -> Result<Markup, PageError> {
    let position = OffsetSpec::parse_in_utc(page_request.params.get("to"))
        .map_err(|reason| PageError::new(400, format!("The position {reason}.")))?;
    let current_offsets: BTreeMap<_, _> = group.offsets.iter().cloned().collect();
    let topics: BTreeSet<&str> = match page_request.params.get("topic").trim() {
        "" => current_offsets.keys().map(|(topic, _)| topic.as_str()).collect(),
        topic => BTreeSet::from([topic]),
    };
    if topics.is_empty() {
        return Err(PageError::new(400, "The group has no committed offsets, so name a topic."));
    }
    let selections: Vec<String> = match page_request.params.get("partition").trim() {
        "" => topics.into_iter().map(str::to_owned).collect(),
        list if topics.len() == 1 => topics.into_iter().map(|topic| format!("{topic}:{list}")).collect(),
        _ => {
            return Err(PageError::new(
                400,
                "The group has several topics, so name the topic of these partitions.",
            ));
        }
    };
    let offsets = resolve_topics(&mut page_request.brokers, selections.iter().map(String::as_str), position)
        .map_err(chronik_core_cli::cluster::Failure::from)?;
    let rows = html! {
        @for (key, offset) in &offsets { tr {
            td.name { (key.0) } td.num { (key.1) } td.num { (or_unknown(current_offsets.get(key), i64::to_string)) } td.num { b { (offset) } }
            td.num { (or_unknown(current_offsets.get(key), |old_offset| format!("{:+}", offset.saturating_sub(*old_offset)))) }
        } }
    };
    let encoded: Vec<String> =
        offsets.iter().map(|((topic, index), offset)| format!("{topic}:{index}:{offset}")).collect();
    let fields = html! {
        input type="hidden" name="offsets" value=(encoded.join(" "));
        button.danger { "Reset " (count_with_noun(offsets.len(), "offset")) }
    };
    Ok(
        html! { (table("Preview", &["Topic", "#Partition", "#Now", "#After the reset", "#Change"], &rows)) (page_request.form("", &fields)) },
    )
}

pub(super) fn reset(page_request: &mut PageRequest<'_>) -> Result<String, PageError> {
    let offset = |text: &str| {
        let mut parts = text.split(':');
        Some((
            (parts.next()?.to_owned(), parts.next()?.parse().ok()?),
            parts.next()?.parse().ok().filter(|offset| *offset >= 0)?,
        ))
    };
    let offsets: Option<Vec<(TopicPartition, i64)>> =
        page_request.params.get("offsets").split(' ').map(offset).collect();
    let offsets = offsets
        .ok_or_else(|| PageError::new(400, "The form has no valid offsets. Preview the reset again."))?;
    let (mut coordinator, group) = describe(page_request)?;
    if group.is_active() {
        return Err(PageError::new(409, "The offsets were not reset, because the group has members."));
    }
    coordinator.reset(&mut page_request.brokers, &group, &offsets)?;
    Ok(link("/group", &[("id", page_request.params.get("id")), ("reset", "1")]))
}

pub(super) fn delete_page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    describe(page_request)?;
    let fields = html! {
        p { "This permanently deletes the group and its offsets. Its members must be stopped first." }
        label { "Type the group's id to confirm" input name="confirm" autocomplete="off" spellcheck="false"; }
        button.danger { "Delete group" }
    };
    Ok(group_page(page_request, "Delete", html! { section.card.narrow { (page_request.form("", &fields)) } }))
}

pub(super) fn delete(page_request: &mut PageRequest<'_>) -> Result<String, PageError> {
    let id = page_request.params.get("id");
    page_request.check_confirmation(id)?;
    PageError::check(Coordinator::new(id).delete(&mut page_request.brokers)?, None)?;
    Ok("/groups?deleted=1".to_owned())
}
