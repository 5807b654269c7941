//! `mirror promote` and `mirror failover`.
//!
//! ORDER: a promotion sets the topics to draining, waits until the source's producers and consumers have stopped and
//! all records are here, waits for a copy of the configs and a round of group offsets that began after that, and only
//! then opens the topics. An interrupted promotion leaves them draining, and can be run again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use chronik_core_cli::cluster::{Failure, Outcome, print_progress, table};
use chronik_core_metadata::controller::mirrors::MirrorRequest;
use chronik_core_metadata::mirror::Phase;
use chronik_net_client::client::Deadline;
use serde_json::json;

use super::args::Topics;
use super::cluster::{ClusterClient, View, progress_bar};
use super::consumers::ConsumerWatch;
use super::{pluralize, status};
use crate::status::{COPY_ACLS, PartitionStatus, TopicStatus};

/// Time for which the source's end must have stood still.
const SOURCE_IDLE_MS: u64 = 3_000;

/// Interval at which the reason for waiting is printed.
const WAIT_MESSAGE_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum time to wait until all nodes know of a promotion.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

type SelectedTopics<'a> = BTreeMap<&'a str, &'a TopicStatus>;

fn select_unpromoted_topics<'a>(view: &'a View, topics: &Topics) -> Result<SelectedTopics<'a>, Failure> {
    let mut selected = view.select(&topics.topics)?;
    if view.links.is_empty() {
        return Err(Failure::Refused("this cluster mirrors nothing; check --bootstrap".to_owned()));
    }
    selected.retain(|_, topic| topic.mirror.phase != Phase::Promoted);
    Ok(selected)
}

pub(super) fn promote(cluster: &mut ClusterClient, topics: &Topics) -> Result<Outcome, Failure> {
    let (bar, started_at, mut last_message_at) =
        (progress_bar("copying the last records"), Instant::now(), Instant::now());
    let (mut draining_topics, mut caught_up_since) = (BTreeSet::new(), None);
    let (mut is_discovery_done, mut consumers) = (!topics.all, ConsumerWatch::default());
    loop {
        let (requested_at, view) = (Instant::now(), cluster.view()?);
        let selected = select_unpromoted_topics(&view, topics)?;
        if let Some((name, topic)) = selected.iter().find(|(_, topic)| topic.mirror.phase == Phase::Failed) {
            let reason = status::error(topic).unwrap_or_default();
            return Err(Failure::Refused(format!(
                "topic {name} has failed ({reason}); `mirror failover {name}` opens it as it is"
            )));
        }
        let new: Vec<_> =
            selected.values().map(|topic| topic.id).filter(|id| draining_topics.insert(*id)).collect();
        if !new.is_empty() {
            cluster.send_change(&MirrorRequest::Enter { topics: new, phase: Phase::Draining })?;
            caught_up_since = None;
        }
        // A report of the source counts only if it was requested after this command began.
        let waited_ms = (requested_at - started_at).as_millis() as u64;
        let wait_reason = selected
            .iter()
            .find_map(|(name, topic)| Some(format!("topic {name}: {}", blocked_reason(topic, waited_ms)?)));
        // The topics that a search creates may be missing from the view that first reports the search.
        let wait_reason =
            wait_reason.or_else(|| (!is_discovery_done).then(|| unfinished_discovery_reason(&view)));
        is_discovery_done = !topics.all || has_recent_topic_discovery(&view, waited_ms)?;
        let consumers_reason = consumers.blocked_reason(cluster, &view, &selected);
        let wait_reason = wait_reason.or(consumers_reason).or_else(|| uncopied_acls_reason(&view, &selected));
        caught_up_since = caught_up_since.or(Some(Instant::now())).filter(|_| wait_reason.is_none());
        let Some(reason) = wait_reason.or_else(|| {
            let caught_up_for = requested_at.saturating_duration_since(caught_up_since?);
            uncopied_offsets_reason(&view, &selected, caught_up_for)
                .or_else(|| uncopied_configs_reason(&view, &selected, caught_up_for))
        }) else {
            bar.finish_and_clear();
            return open_for_writes(cluster, &view, &selected, topics.all, Some(&consumers));
        };
        status::update_progress_bar(&bar, selected.values().copied());
        if last_message_at.elapsed() >= WAIT_MESSAGE_INTERVAL {
            last_message_at = Instant::now();
            bar.suspend(|| print_progress(&format!("waiting: {reason}")));
        }
        if !cluster.deadline.wait_for_next_poll() {
            return Err(Failure::NotInTime(format!(
                "nothing was promoted: {reason}; the topics are still being copied"
            )));
        }
    }
}

/// Returns whether every source has been searched for new topics within the last `waited_ms`.
///
/// # Errors
/// If such a search has found a matching topic that cannot be mirrored.
fn has_recent_topic_discovery(view: &View, waited_ms: u64) -> Result<bool, Failure> {
    for (source, _) in view.links.iter().filter(|(_, settings)| !settings.topics.is_empty()) {
        let mut reports = view.reports(source).map(|(_, report)| report);
        let Some(report) = reports.find(|report| report.search_age_ms.is_some_and(|age| age < waited_ms))
        else {
            return Ok(false);
        };
        if let Some((topic, reason)) = report.skipped.first_key_value() {
            return Err(Failure::Refused(format!(
                "nothing was promoted: topic {topic} of {source} is not mirrored ({reason}); correct that, or name \
                 the topics to promote instead of --all"
            )));
        }
    }
    Ok(true)
}

fn unfinished_discovery_reason(view: &View) -> String {
    let mut reports = view.links.keys().flat_map(|source| view.reports(source));
    let error = reports.find_map(|(_, report)| report.errors.values().next());
    format!(
        "the search for new topics has not finished{}",
        error.map(|reason| format!(" ({reason})")).unwrap_or_default()
    )
}

fn uncopied_acls_reason(view: &View, selected: &SelectedTopics<'_>) -> Option<String> {
    let sources = selected.values().map(|topic| &topic.mirror.source);
    let sources =
        sources.filter(|source| view.links.get(*source).is_some_and(|settings| settings.copies_acls));
    let reason = sources
        .flat_map(|source| view.reports(source))
        .find_map(|(_, report)| report.errors.get(COPY_ACLS))?;
    Some(format!("the ACLs cannot be copied ({reason})"))
}

fn is_deleted_at_source(topic: &TopicStatus) -> bool {
    topic.partitions.len() == topic.partition_count
        && topic
            .partitions
            .iter()
            .all(|partition| partition.absent_ms.is_some_and(|absent_ms| absent_ms >= SOURCE_IDLE_MS))
}

/// Returns why a topic cannot be promoted yet.
fn blocked_reason(topic: &TopicStatus, waited_ms: u64) -> Option<String> {
    if topic.mirror.phase == Phase::Draining && is_deleted_at_source(topic) {
        return None;
    }
    let partition_wait_reason = |partition: &PartitionStatus| match partition
        .source
        .filter(|source| source.age_ms < waited_ms.min(SOURCE_IDLE_MS))
    {
        None => Some("the source has not reported its end"),
        Some(source) if source.partitions > topic.partition_count => Some("the source has new partitions"),
        Some(source) if partition.end != Some(source.high_watermark) => Some("records remain to be copied"),
        Some(source) if source.unchanged_ms < SOURCE_IDLE_MS => {
            Some("the source is still being written to; stop its producers")
        }
        Some(_) => None,
    };
    let wait_reason = match topic.mirror.phase {
        Phase::Draining if topic.partitions.len() < topic.partition_count => {
            Some("a partition has no leader here")
        }
        Phase::Draining => topic.partitions.iter().find_map(partition_wait_reason),
        _ => Some("it is not draining"),
    };
    status::error(topic).or_else(|| status::open_transaction_reason(topic)).or(wait_reason.map(str::to_owned))
}

/// Returns why the configs of a topic may be older than `caught_up_for`.
fn uncopied_configs_reason(
    view: &View,
    selected: &SelectedTopics<'_>,
    caught_up_for: Duration,
) -> Option<String> {
    selected.iter().filter(|(_, topic)| !is_deleted_at_source(topic)).find_map(|(name, topic)| {
        let reports = || view.reports(&topic.mirror.source).map(|(_, report)| report);
        let recent = reports().find(|report| {
            report.search_age_ms.is_some_and(|age| Duration::from_millis(age) < caught_up_for)
        });
        if recent.is_some_and(|report| !report.skipped.contains_key(*name)) {
            return None;
        }
        let error = reports()
            .find_map(|report| report.skipped.get(*name))
            .or_else(|| reports().find_map(|report| report.errors.values().next()));
        Some(format!(
            "the configs of topic {name} are not copied yet{}",
            error.map(|reason| format!(" ({reason})")).unwrap_or_default()
        ))
    })
}

/// Returns why the offsets of groups may be older than `caught_up_for`.
fn uncopied_offsets_reason(
    view: &View,
    selected: &SelectedTopics<'_>,
    caught_up_for: Duration,
) -> Option<String> {
    let sources: BTreeSet<&str> = selected.values().map(|topic| &*topic.mirror.source).collect();
    sources
        .into_iter()
        .filter(|source| view.links.get(*source).is_some_and(|settings| !settings.groups.is_empty()))
        .find_map(|source| {
            let rounds = view.reports(source).filter_map(|(_, report)| report.offsets.as_ref());
            // A node that did not know of the promotion yet has not waited for offsets in open transactions.
            let draining = selected.values().filter(|topic| topic.mirror.source == source).count();
            let rounds: Vec<_> = rounds
                .filter(|round| {
                    Duration::from_millis(round.age_ms) < caught_up_for && round.draining >= draining
                })
                .collect();
            let covered: BTreeSet<i32> = rounds.iter().flat_map(|round| &round.partitions).copied().collect();
            let is_complete = rounds.iter().map(|round| round.partition_count).max() == Some(covered.len());
            let error = view.reports(source).find_map(|(_, report)| report.errors.values().next());
            (!is_complete).then(|| {
                format!(
                    "the offsets of groups are not copied yet{}",
                    error.map(|reason| format!(" ({reason})")).unwrap_or_default()
                )
            })
        })
}

pub(super) fn failover(cluster: &mut ClusterClient, topics: &Topics) -> Result<Outcome, Failure> {
    let view = cluster.view()?;
    open_for_writes(cluster, &view, &select_unpromoted_topics(&view, topics)?, topics.all, None)
}

/// Opens topics for writes, and reports what they lack. A failover has no `consumers`.
fn open_for_writes(
    cluster: &mut ClusterClient,
    view: &View,
    selected: &SelectedTopics<'_>,
    is_all: bool,
    consumers: Option<&ConsumerWatch>,
) -> Result<Outcome, Failure> {
    let is_forced = consumers.is_none();
    let ends = |topic: &TopicStatus| {
        let mut ends = vec![-1; topic.partition_count];
        for partition in &topic.partitions {
            ends.get_mut(partition.partition as usize)
                .into_iter()
                .for_each(|end| *end = partition.end.unwrap_or(-1));
        }
        ends
    };
    let topics = selected.values().map(|topic| (topic.id, ends(topic))).collect();
    cluster.send_change(&MirrorRequest::Promote { topics, is_forced })?;
    for source in view.links.keys().filter(|_| is_all) {
        cluster.send_change(&MirrorRequest::Close { source: source.clone() })?;
    }
    // A node that does not know of the promotion yet would reject a producer with an error that is not retried.
    let propagation_deadline = Deadline::after(PROPAGATION_TIMEOUT);
    let is_stale =
        |(name, phase): &(String, Phase)| selected.contains_key(name.as_str()) && *phase != Phase::Promoted;
    while cluster.view().is_ok_and(|view| view.phases.iter().any(is_stale))
        && propagation_deadline.wait_for_next_poll()
    {}
    let lag_seconds = |topic: &TopicStatus| {
        topic.partitions.iter().map(|partition| partition.lag_ms).max().unwrap_or(0) as f64 / 1e3
    };
    let mut text = format!("promoted {}; writes are accepted now\n", pluralize(selected.len(), "topic"));
    if is_forced && !selected.is_empty() {
        let row = |(name, topic): (&&str, &&TopicStatus)| {
            let missing = status::lag(topic).map_or("unknown".to_owned(), |lag| lag.to_string());
            vec![(*name).to_owned(), missing, format!("{:.1}", lag_seconds(topic))]
        };
        let rows: Vec<_> = selected.iter().map(row).collect();
        text += &table(&["TOPIC", "OFFSETS KNOWN TO BE MISSING", "SECONDS SINCE IT WAS COMPLETE"], &rows);
        text += "share groups have no start offsets here, so share.auto.offset.reset applies to them\n";
    }
    let reports = selected.values().map(|topic| &topic.mirror.source).collect::<BTreeSet<_>>().into_iter();
    let rounds =
        reports.flat_map(|source| view.reports(source)).filter_map(|(_, report)| report.offsets.as_ref());
    let skipped_groups: BTreeSet<&String> = rounds.flat_map(|round| &round.running_here).collect();
    for group in &skipped_groups {
        text += &format!("group {group:?} has already run here, so its offsets were not copied\n");
    }
    let unselected: Vec<&String> =
        consumers.iter().flat_map(|consumers| &consumers.unselected_groups).collect();
    text.extend(unselected.iter().map(|group| {
        format!("group {group:?} matches no --group pattern, so its offsets were not copied\n")
    }));
    let deleted: Vec<&str> =
        selected.iter().filter(|(_, topic)| is_deleted_at_source(topic)).map(|(name, _)| *name).collect();
    text.extend(deleted.iter().map(|name| {
        format!("topic {name} was deleted at the source, and keeps the records that were copied\n")
    }));
    let mut warnings = status::data_loss_warnings(view, selected);
    warnings.extend(selected.iter().filter_map(|(name, topic)| {
        let reason = topic.mirror.failure.as_ref()?;
        Some(format!("topic {name} had failed ({reason}), so it may lack more than is known"))
    }));
    warnings.extend(consumers.iter().flat_map(|consumers| &consumers.partly_promoted_groups).map(
        |(group, topic)| {
            format!("group {group:?} also reads topic {topic}: promote that too before the group runs here")
        },
    ));
    let hidden = consumers.iter().filter(|_| is_all).flat_map(|consumers| &consumers.visibility_warnings);
    warnings.extend(hidden.map(|what| format!("not copied: {what}")));
    text.extend(view.links.keys().filter_map(|source| status::acls_line(view, source)));
    text.extend(warnings.iter().map(|warning| format!("warning: {warning}\n")));
    let topic = |(name, topic): (&&str, &&TopicStatus)| json!({ "topic": name, "ends": ends(topic), "missing": status::lag(topic), "lag_seconds": lag_seconds(topic) });
    Ok(Outcome::success(
        text,
        json!({
            "topics": selected.iter().map(topic).collect::<Vec<_>>(),
            "groups_not_copied": skipped_groups,
            "groups_not_selected": unselected,
            "deleted_at_source": deleted,
        "warnings": warnings,
        }),
    ))
}
