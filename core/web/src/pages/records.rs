//! The records of a topic, and the page of one record.
//!
//! The position of a search is part of its address. `rest` has the offsets that remain to be searched, and `since`
//! has the ends that a following browser has already seen.

use std::time::Instant;

use chronik_net_client::position::OffsetSpec;
use maud::{Markup, html};

use super::topic::topic_page;
use crate::format::{count_with_noun, size};
use crate::layout::{Page, empty, select_menu, success_notice};
use crate::page_request::{PageError, PageRequest};
use crate::params::{Params, topic_link};
use crate::queries::{EARLIEST, LATEST, Topic};
use crate::records::fetch::TopicLog;
use crate::records::scan::{DisplayLimits, Filter, Scanner};
use crate::records::search::{Ranges, Search, SearchResult, TIME_MAX};
use crate::records::view;
use crate::records::view::Encoding;
use crate::schemas::RecordDecoder;

/// Number of records on a page.
const RECORDS_PER_PAGE: usize = 50;
/// Maximum number of records in a download.
const DOWNLOADED_RECORDS_MAX: usize = 10_000;
/// Maximum number of partitions in one search, whose position must fit into an address.
const PARTITIONS_MAX: usize = 1_000;
/// The parameters that describe a search.
const SEARCH_PARAMS: [&str; 7] = ["from", "at", "partition", "q", "regex", "committed", "as"];
const START_OPTIONS: [(&str, &str); 5] = [
    ("", "Newest"),
    ("each", "Newest of each partition"),
    ("oldest", "Oldest"),
    ("offset", "From offset"),
    ("time", "From time"),
];

pub(super) fn list(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let topic = page_request.current_topic()?;
    let results = search_results(page_request, topic).unwrap_or_else(|error| {
        page_request.failure = Some(error);
        html! {}
    });
    let params = &page_request.params;
    let sent_position = params
        .get("sent")
        .split_once(':')
        .and_then(|(index, offset)| Some((index.parse::<i32>().ok()?, offset.parse::<i64>().ok()?)));
    let body = html! {
        @if params.has("created") { (success_notice("The topic was created.")) }
        @if let Some((index, offset)) = sent_position { (success_notice(&format!("The record was stored in partition {index} at offset {offset}."))) }
        (search_form(params))
        (results)
    };
    Ok(topic_page(page_request, "Records", body))
}

fn search_form(params: &Params) -> Markup {
    let check = |name, text| html! { label.check { input type="checkbox" name=(name) checked[params.has(name)]; (text) } };
    html! {
        form.card.search role="search" {
            div.toolbar {
                label { "Start" (select_menu(params, "from", &START_OPTIONS)) }
                label.at { "Offset, time (UTC) or age" input name="at" value=(params.get("at")) placeholder="120, 2026-01-31T12:00 or 15m"; }
                label.short { "Partition" input name="partition" value=(params.get("partition")) inputmode="numeric" placeholder="All"; }
                label { "Show as" (select_menu(params, "as", &Encoding::OPTIONS)) }
                label.grow { "Filter" input type="search" name="q" value=(params.get("q")) placeholder="Text in the key, value or headers"; }
                button { "Search" }
            }
            div.toolbar { (check("regex", "Regular expression")) (check("committed", "Only committed transactions")) }
        }
    }
}

fn search_results(page_request: &mut PageRequest<'_>, mut topic: Topic) -> Result<Markup, PageError> {
    let params = page_request.params.clone();
    let filter = Filter::new(params.get("q"), params.has("regex"))?;
    select_partition(&params, &mut topic)?;
    let is_backward = !START_OPTIONS[2..].iter().any(|(value, _)| *value == params.get("from"));
    let mut ranges = requested_ranges(page_request, &topic)?;
    let lacks_response = |index: &i32| {
        topic.partitions.iter().any(|row| row.partition_index == *index) && !ranges.contains_key(index)
    };
    // A partition whose leader has not responded stays to be searched on the next page.
    let postponed_ranges: Ranges =
        parse_position(params.get("rest"))?.into_iter().filter(|(index, _)| lacks_response(index)).collect();
    let is_empty = is_backward && ranges.values().all(std::ops::Range::is_empty);
    let ends: Ranges = ranges
        .iter()
        .filter(|(_, range)| !range.is_empty())
        .map(|(index, range)| (*index, range.end..range.end))
        .collect();
    if params.has("rest") {
        let rest = parse_position(params.get("rest"))?;
        ranges.retain(|index, range| {
            let Some(rest) = rest.get(index) else { return false };
            *range = range.start.max(rest.start)..range.end.min(rest.end);
            true
        });
    }
    for (index, seen_offsets) in parse_position(params.get("since"))? {
        ranges.entry(index).and_modify(|range| range.start = range.start.max(seen_offsets.end));
    }
    let mut scanner = scanner(page_request, filter, DisplayLimits::ROW);
    if scanner.exported_topic.is_some() {
        let found = search(page_request, &topic, ranges, &mut scanner, is_backward, DOWNLOADED_RECORDS_MAX)?;
        download_records(page_request, "", found);
        return Ok(html! {});
    }
    let mut search_result =
        search(page_request, &topic, ranges, &mut scanner, is_backward, RECORDS_PER_PAGE)?;
    search_result.remaining_ranges.extend(postponed_ranges);
    let has_failed = |index: &i32| search_result.failures.iter().any(|(failed, _)| failed == index);
    let ends = ends.into_iter().filter(|(index, _)| !has_failed(index));
    // A partition that could not be read this time keeps the end that the browser has seen.
    let seen_offsets: Ranges = parse_position(params.get("since"))?.into_iter().chain(ends).collect();
    let follow = (is_backward && !params.has("rest"))
        .then(|| params.link(&SEARCH_PARAMS, &[("since", &encode_position(&seen_offsets))]));
    let paused_partition_text = search_result.paused_partition.unwrap_or(0).to_string();
    let next_page_link = (!search_result.remaining_ranges.is_empty()).then(|| {
        params.link(
            &SEARCH_PARAMS,
            &[("rest", &encode_position(&search_result.remaining_ranges)), ("turn", &paused_partition_text)],
        )
    });
    Ok(html! {
        div.status {
            span.muted #count {
                (count_with_noun(search_result.hits.len(), "record"))
                @if params.has("q") { " among the " (count_with_noun(scanner.records, "record")) " examined (" (size(scanner.scanned_bytes)) ")" }
            }
            div.actions {
                @if !search_result.hits.is_empty() { a.button href=(params.link(&SEARCH_PARAMS, &[("rest", params.get("rest")), ("download", "json")])) { "Download" } }
                @if follow.is_some() { button #follow type="button" aria-pressed="false" hidden { "Follow" } }
            }
        }
        div.records {
            div.columns aria-hidden="true" { span { "Time (UTC)" } span { "Partition" } span { "Offset" } span { "Key" } span { "Value" } }
            div #rows data-follow=[follow] data-skipped[!search_result.remaining_ranges.keys().all(has_failed)] { (view::rows(page_request.topic, &search_result.hits, Encoding::parse(params.get("as")))) }
            @if search_result.hits.is_empty() {
                div #nothing {
                    @if is_empty { (empty("No records yet", &html! { "Send a record, or follow the topic while a producer starts." })) }
                    @else { (empty("No records found", &html! { "No record of the examined offsets matches the search." })) }
                }
            }
        }
        @if let Some(next_page_link) = next_page_link {
            div.pager {
                @if search_result.paused_partition.is_some() { span { "The search has paused at its limit of 64 MiB or 5 s. Further records may be out of time order." } }
                a.button href=(next_page_link) rel="next" {
                    @if search_result.paused_partition.is_some() { "Continue the search" } @else if is_backward { "Older records" } @else { "Newer records" }
                }
            }
        }
    })
}

fn scanner(page_request: &PageRequest<'_>, filter: Filter, limits: DisplayLimits) -> Scanner {
    let (params, topic) = (&page_request.params, page_request.topic);
    let decodes = Encoding::parse(params.get("as")) == Encoding::Auto;
    let decoder =
        || RecordDecoder::new(&page_request.tunnel.node.schemas, page_request.subject_acls.clone(), topic);
    Scanner {
        decoder: decodes.then(decoder).flatten(),
        has_integer_keys: params.get("as") == "integer",
        exported_topic: (params.get("download") == "json").then(|| topic.to_owned()),
        ..Scanner::new(filter, limits, Instant::now() + TIME_MAX)
    }
}

/// Sends the hits as lines of JSON. The name of the file says if any are missing.
fn download_records(page_request: &mut PageRequest<'_>, name_suffix: &str, found: SearchResult) {
    let is_complete = found.remaining_ranges.is_empty()
        && page_request.warnings.is_empty()
        && found.hits.iter().all(|hit| hit.exported.is_some());
    let name =
        format!("{}{name_suffix}{}.jsonl", page_request.topic, if is_complete { "" } else { "-incomplete" });
    let lines: String = found.hits.into_iter().filter_map(|hit| Some(hit.exported? + "\n")).collect();
    page_request.download = Some((name, lines.into()));
}

/// Removes all partitions but the requested one.
fn select_partition(params: &Params, topic: &mut Topic) -> Result<(), PageError> {
    let last_partition = topic.partitions.last().map_or(0, |row| row.partition_index);
    let selected_index = params.number("partition", 0, last_partition)?;
    topic
        .partitions
        .retain(|row| selected_index.is_none_or(|selected_index| row.partition_index == selected_index));
    Ok(())
}

/// Returns the offsets from the requested start to the end of each partition.
fn requested_ranges(page_request: &mut PageRequest<'_>, topic: &Topic) -> Result<Ranges, PageError> {
    let (mut timestamp, mut offset_min) = (EARLIEST, 0);
    match (page_request.params.get("from"), page_request.params.get("at").trim().parse()) {
        ("offset", Ok(OffsetSpec::Offset(offset))) => offset_min = offset,
        ("offset", _) => {
            return Err(PageError::new(
                400,
                format!("The offset must be a whole number from 0 to {}.", i64::MAX),
            ));
        }
        // A further page has its own offsets. An age would mean a later time by now.
        ("time", _) if !page_request.params.has("rest") => {
            match OffsetSpec::parse_in_utc(page_request.params.get("at")) {
                Ok(OffsetSpec::Time(ms) | OffsetSpec::Offset(ms)) => timestamp = ms.max(0),
                _ => {
                    return Err(PageError::new(
                        400,
                        "The time must look like 2026-01-31T12:00, or be an age such as 15m, 2h or 1d.",
                    ));
                }
            }
        }
        _ => {}
    }
    let is_read_committed = page_request.params.has("committed");
    let [starts, ends] = [timestamp, LATEST].map(|timestamp| {
        page_request.list_offsets(std::slice::from_ref(topic), timestamp, is_read_committed)
    });
    // The offset for a time is negative if no record is that recent.
    let range = |(key, end): (&(String, i32), &i64)| {
        let start = Some(*starts.get(key)?).filter(|start| *start >= 0).unwrap_or(*end);
        Some((key.1, offset_min.max(start)..*end))
    };
    let mut ranges: Ranges = ends.iter().filter_map(range).collect();
    if let Some((&first_omitted, _)) =
        ranges.iter().filter(|(_, range)| !range.is_empty()).nth(PARTITIONS_MAX)
    {
        ranges.split_off(&first_omitted);
        page_request.warn_incomplete(&format!(
            "a search covers {PARTITIONS_MAX} partitions; select those from {first_omitted} on one by one"
        ));
    }
    Ok(ranges)
}

fn search(
    page_request: &mut PageRequest<'_>,
    topic: &Topic,
    ranges: Ranges,
    scanner: &mut Scanner,
    is_backward: bool,
    count: usize,
) -> Result<SearchResult, PageError> {
    let _permit = page_request.searches.acquire_permit()?;
    let leaders = topic.partitions.iter().map(|row| (row.partition_index, row.leader_id.0)).collect();
    let log = &mut TopicLog {
        tunnel: &page_request.tunnel,
        topic: page_request.topic,
        leaders,
        is_read_committed: page_request.params.has("committed"),
    };
    let is_first_page = !["rest", "since", "download"].iter().any(|name| page_request.params.has(name));
    let share = match page_request.params.get("from") {
        "each" => count,
        // The other half of the page stays for the newest timestamps.
        _ => usize::from(
            is_backward
                && is_first_page
                && ranges.values().filter(|range| !range.is_empty()).count() <= count / 2,
        ),
    };
    let search_result = Search {
        share,
        log,
        scanner,
        is_backward,
        count,
        first_partition: page_request.params.get("turn").parse().unwrap_or(0),
    }
    .run(ranges);
    match search_result.failures.first() {
        Some((_, error)) if error.status == 403 => return Err(error.clone()),
        Some((index, error)) => page_request.warn_incomplete(&format!(
            "{} could not be read, among them partition {index} ({})",
            count_with_noun(search_result.failures.len(), "partition"),
            error.text
        )),
        None => {}
    }
    Ok(search_result)
}

/// Encodes offset ranges for an address, with characters that need no escaping.
fn encode_position(ranges: &Ranges) -> String {
    ranges
        .iter()
        .map(|(index, range)| format!("{index}.{}.{}", range.start, range.end))
        .collect::<Vec<_>>()
        .join("_")
}

fn parse_position(text: &str) -> Result<Ranges, PageError> {
    let range = |text: &str| {
        let mut numbers = text.split('.');
        Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?..numbers.next()?.parse().ok()?))
    };
    let ranges: Option<Ranges> = text.split_terminator('_').map(range).collect();
    ranges.ok_or_else(|| {
        PageError::new(400, "The position in this address is invalid. Start the search again.")
    })
}

pub(super) fn record_page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let topic = page_request.current_topic()?;
    let last_partition = topic.partitions.last().map_or(0, |row| row.partition_index);
    let index = page_request.params.number("partition", 0, last_partition)?.unwrap_or(0);
    let offset = page_request.params.number("offset", 0, i64::MAX - 1)?.unwrap_or(0);
    let mut selected_topic = topic.clone();
    selected_topic.partitions.retain(|row| row.partition_index == index);
    let is_stored = requested_ranges(page_request, &selected_topic)?
        .get(&index)
        .is_some_and(|range| range.contains(&offset));
    let record_range = Ranges::from_iter(is_stored.then_some((index, offset..offset + 1)));
    let (download, position) = (page_request.params.get("download").to_owned(), format!("-{index}-{offset}"));
    let mut scanner = match download.as_str() {
        "key" | "value" => Scanner::new(Filter::All, DisplayLimits::WHOLE, Instant::now() + TIME_MAX),
        _ => scanner(page_request, Filter::All, DisplayLimits::PAGE),
    };
    let search_result = search(page_request, &topic, record_range, &mut scanner, false, 1)?;
    let Some(hit) = search_result.hits.first() else {
        return Err(PageError::new(
            404,
            format!("Partition {index} of '{}' has no record at offset {offset}.", page_request.topic),
        ));
    };
    let parts = [("key", &hit.key), ("value", &hit.value)];
    if let Some((name, Some(field))) = parts.iter().find(|(name, _)| *name == download) {
        page_request.download =
            Some((format!("{}{position}.{name}", page_request.topic), field.bytes.clone()));
        return Ok(Page::with_title("Download", html! {}));
    }
    if download == "json" && hit.unreadable.is_none() {
        download_records(page_request, &position, search_result);
        return Ok(Page::with_title("Download", html! {}));
    }
    let download_link =
        |what| page_request.params.link(&["partition", "offset", "as"], &[("download", what)]);
    let body = html! {
        form.toolbar action=(topic_link(page_request.topic, "/record")) {
            label.short { "Partition" input name="partition" value=(index) inputmode="numeric"; }
            label { "Offset" input name="offset" value=(offset) inputmode="numeric"; }
            label { "Show as" (select_menu(&page_request.params, "as", &Encoding::OPTIONS)) }
            button { "Show" }
            @if hit.unreadable.is_none() { a.button href=(download_link("json")) { "Download as JSON" } }
            @for (name, _) in parts.iter().filter(|(_, field)| field.is_some()) { a.button href=(download_link(name)) { "Download the " (name) } }
        }
        section.card.detail { (view::details(hit, Encoding::parse(page_request.params.get("as")))) }
    };
    Ok(topic_page(page_request, "Records", body))
}
