//! `mirror status`: the state and the lag of each topic, and the warnings of all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use chronik_core_cli::cluster::{Failure, Outcome, table};
use chronik_core_metadata::mirror::Phase;
use serde_json::{Value, json};

use super::args::StatusArgs;
use super::cluster::{ClusterClient, View, progress_bar};
use super::pluralize;
use crate::status::{PartitionStatus, TopicStatus};

/// A mirror has caught up if it has all that the source had this long ago.
const CAUGHT_UP_MS: u64 = 2_000;

/// Time over which the rate of catching up is measured.
const SAMPLE_TIME: Duration = Duration::from_secs(1);

/// Number of characters of the bar in the table.
const BAR_WIDTH: i64 = 10;

/// Returns the number of offsets that remain to be copied, if every partition's leader knows that.
pub(super) fn lag(topic: &TopicStatus) -> Option<i64> {
    let lags: Option<Vec<i64>> = topic.partitions.iter().map(PartitionStatus::lag).collect();
    lags.filter(|lags| lags.len() == topic.partition_count)
        .map(|lags| lags.into_iter().fold(0, i64::saturating_add))
}

fn lag_ms(topic: &TopicStatus) -> u64 {
    topic.partitions.iter().map(|partition| partition.lag_ms).max().unwrap_or(0)
}

/// Returns the number of offsets that the source has.
fn source_offset_count(topic: &TopicStatus) -> i64 {
    let sources = topic.partitions.iter().filter_map(|partition| partition.source);
    sources
        .map(|source| source.high_watermark.saturating_sub(source.log_start).max(0))
        .fold(0, i64::saturating_add)
}

fn is_catching_up(topic: &TopicStatus) -> bool {
    topic.mirror.phase.is_copying() && lag(topic).is_none_or(|lag| lag > 0)
}

/// Returns the number of offsets that the source has got since a topic's promotion.
fn source_growth(topic: &TopicStatus) -> i64 {
    let grown = |one: &PartitionStatus| {
        let end = topic.mirror.ends.get(one.partition as usize).filter(|end| **end >= 0)?;
        Some(one.source?.high_watermark.saturating_sub(*end).max(0))
    };
    topic.partitions.iter().filter_map(grown).fold(0, i64::saturating_add)
}

/// Returns the partition in which the source of a paused or failed topic ends before the mirror. While a topic is being
/// copied, the fetcher checks that.
fn lost_records_reason(topic: &TopicStatus) -> Option<String> {
    if !matches!(topic.mirror.phase, Phase::Paused | Phase::Failed) {
        return None;
    }
    topic.partitions.iter().find_map(|one| {
        let (index, end, source_end) = (one.partition, one.end?, one.source?.high_watermark);
        (source_end < end).then(|| {
            format!("partition {index}: the source ends at offset {source_end}, but the mirror at {end}")
        })
    })
}

/// Returns a topic's failure, or else the first error of a partition.
pub(super) fn error(topic: &TopicStatus) -> Option<String> {
    let partition_error =
        |one: &PartitionStatus| Some(format!("partition {}: {}", one.partition, one.error.as_ref()?));
    let first_partition_error =
        || topic.partitions.iter().find_map(partition_error).filter(|_| topic.mirror.phase.is_copying());
    topic.mirror.failure.clone().or_else(first_partition_error).or_else(|| lost_records_reason(topic))
}

/// Returns why a partition waits although its source has further records.
pub(super) fn open_transaction_reason(topic: &TopicStatus) -> Option<String> {
    topic.partitions.iter().find_map(|one| {
        let source = one.source.filter(|source| {
            source.last_stable < source.high_watermark && one.end >= Some(source.last_stable)
        })?;
        Some(format!(
            "partition {}: a transaction is open at the source at offset {}",
            one.partition, source.last_stable
        ))
    })
}

pub(super) fn run(cluster: &mut ClusterClient, args: &StatusArgs) -> Result<Outcome, Failure> {
    if args.wait {
        wait(cluster, &args.topics)?;
    }
    let (mut view, started_at, mut previous_lag) = (cluster.view()?, Instant::now(), BTreeMap::new());
    if view.select(&args.topics)?.values().any(|topic| is_catching_up(topic)) {
        previous_lag.extend(view.topics.iter().filter_map(|(name, topic)| Some((name.clone(), lag(topic)?))));
        std::thread::sleep(SAMPLE_TIME);
        view = cluster.view()?;
    }
    let selected = view.select(&args.topics)?;
    let seconds_left = |name: &str, topic: &TopicStatus| {
        let (lag, previous_lag) = (
            lag(topic).filter(|_| is_catching_up(topic) && lag_ms(topic) > CAUGHT_UP_MS)?,
            *previous_lag.get(name)?,
        );
        (previous_lag > lag).then(|| {
            (lag as f64 / (previous_lag - lag) as f64 * started_at.elapsed().as_secs_f64()).ceil() as u64
        })
    };
    let rows: Vec<_> =
        selected.iter().map(|(name, topic)| row(name, topic, seconds_left(name, topic))).collect();
    let mut text = match rows.is_empty() {
        true => "there are no mirror topics\n".to_owned(),
        false => table(&["TOPIC", "SOURCE", "STATE", "LAG", "SECONDS", "COPIED", "NOTE"], &rows),
    };
    let sources: Vec<Value> = view.links.keys().map(|source| source_json(&view, source)).collect();
    text.extend(view.links.keys().filter_map(|source| groups_line(&view, source)));
    text.extend(view.links.keys().filter_map(|source| acls_line(&view, source)));
    let warnings = warnings(&view, &selected);
    text.extend(warnings.iter().map(|warning| format!("warning: {warning}\n")));
    let topics: Vec<Value> =
        selected.iter().map(|(name, topic)| topic_json(name, topic, seconds_left(name, topic))).collect();
    let is_ok = selected.values().all(|topic| topic.mirror.phase != Phase::Failed);
    Ok(Outcome::new(text, json!({ "topics": topics, "sources": sources, "warnings": warnings }), is_ok))
}

/// Waits until every topic has all that the source had when the command began, and is at most
/// [`CAUGHT_UP_MS`] behind.
fn wait(cluster: &mut ClusterClient, names: &[String]) -> Result<(), Failure> {
    let (bar, started_at) = (progress_bar("catching up"), Instant::now());
    loop {
        let (limit_ms, view) = (CAUGHT_UP_MS.min(started_at.elapsed().as_millis() as u64), cluster.view()?);
        let mut topics = view.select(names)?;
        topics.retain(|_, topic| topic.mirror.phase.is_copying());
        let is_caught_up = |one: &PartitionStatus| one.has_been_level && one.lag_ms < limit_ms;
        let is_behind =
            |topic: &TopicStatus| lag(topic).is_none() || !topic.partitions.iter().all(is_caught_up);
        let Some((name, topic)) = topics.iter().find(|(_, topic)| is_behind(topic)) else { break };
        update_progress_bar(&bar, topics.values().copied());
        if !cluster.deadline.wait_for_next_poll() {
            let reason = error(topic)
                .or_else(|| open_transaction_reason(topic))
                .map(|reason| format!(": {reason}"))
                .unwrap_or_default();
            return Err(Failure::NotInTime(format!("topic {name} has not caught up{reason}")));
        }
    }
    bar.finish_and_clear();
    Ok(())
}

/// Sets a progress bar to the offsets that have been copied.
pub(super) fn update_progress_bar<'a>(
    bar: &indicatif::ProgressBar,
    topics: impl Iterator<Item = &'a TopicStatus> + Clone,
) {
    let total = topics.clone().map(source_offset_count).fold(0, i64::saturating_add);
    let left =
        topics.map(|topic| lag(topic).unwrap_or(source_offset_count(topic))).fold(0, i64::saturating_add);
    bar.set_length(total.unsigned_abs());
    bar.set_position((total - left).max(0).unsigned_abs());
}

fn row(name: &str, topic: &TopicStatus, seconds_left: Option<u64>) -> Vec<String> {
    let mut row = vec![name.to_owned(), topic.mirror.source.clone(), topic.mirror.phase.name().to_owned()];
    if topic.mirror.phase == Phase::Promoted {
        return row;
    }
    let copied = lag(topic).filter(|_| lost_records_reason(topic).is_none()).map(|lag| {
        let percent = if lag == 0 {
            100
        } else {
            ((1.0 - lag as f64 / source_offset_count(topic).max(lag) as f64) * 100.0).min(99.0) as i64
        };
        let filled = (percent * BAR_WIDTH / 100) as usize;
        format!("[{:width$}] {percent}%", "=".repeat(filled), width = BAR_WIDTH as usize)
    });
    let estimate = seconds_left
        .map(|seconds| format!("about {} left", indicatif::HumanDuration(Duration::from_secs(seconds))));
    let wait_reason = || open_transaction_reason(topic).filter(|_| lag_ms(topic) > CAUGHT_UP_MS);
    row.push(lag(topic).map_or("-".to_owned(), |lag| lag.to_string()));
    row.push(format!("{:.1}", lag_ms(topic) as f64 / 1e3));
    row.extend([copied, error(topic).or_else(wait_reason).or(estimate)].map(Option::unwrap_or_default));
    row
}

fn topic_json(name: &str, topic: &TopicStatus, seconds_left: Option<u64>) -> Value {
    let is_mirror = topic.mirror.phase != Phase::Promoted;
    let partition = |one: &PartitionStatus| {
        let source_end = one.source.map(|source| source.high_watermark);
        json!({ "partition": one.partition, "end": one.end, "source_end": source_end, "error": one.error })
    };
    json!({
        "topic": name,
        "source": topic.mirror.source,
        "state": topic.mirror.phase,
        "lag": lag(topic).filter(|_| is_mirror),
        "lag_seconds": is_mirror.then(|| lag_ms(topic) as f64 / 1e3),
        "seconds_left": seconds_left,
        "error": error(topic),
        "may_lack_tombstones": topic.mirror.may_lack_tombstones,
        "partitions": topic.partitions.iter().map(partition).collect::<Vec<_>>(),
    })
}

/// Returns the number of groups whose offsets are copied, and the groups that have run here.
pub(super) fn group_summary<'a>(view: &'a View, source: &'a str) -> (usize, BTreeSet<&'a str>) {
    let rounds = || view.reports(source).filter_map(|(_, report)| report.offsets.as_ref());
    (
        rounds().map(|round| round.copied).sum(),
        rounds().flat_map(|round| &round.running_here).map(String::as_str).collect(),
    )
}

fn groups_line(view: &View, source: &str) -> Option<String> {
    let (copied, locally_active_groups) = group_summary(view, source);
    let locally_active_groups = Vec::from_iter(locally_active_groups).join(", ");
    let others = if locally_active_groups.is_empty() {
        locally_active_groups
    } else {
        format!("; left alone because they have run here: {locally_active_groups}")
    };
    (!view.links[source].groups.is_empty())
        .then(|| format!("source {source}: copying the offsets of {}{others}\n", pluralize(copied, "group")))
}

pub(super) fn acls_line(view: &View, source: &str) -> Option<String> {
    let count = view.reports(source).map(|(_, report)| report.acl_changes_ignored).max()?;
    (count > 0 && view.links[source].copies_acls).then(|| {
        format!(
            "source {source}: ignoring {} of applications whose topics are promoted\n",
            pluralize(count, "ACL change")
        )
    })
}

fn source_json(view: &View, source: &str) -> Value {
    let (settings, (copied, locally_active_groups)) = (&view.links[source], group_summary(view, source));
    json!({
        "source": source,
        "cluster_id": settings.cluster_id,
        "topic_patterns": settings.topics,
        "group_patterns": settings.groups,
        "acls": settings.copies_acls,
        "rate": settings.rate,
        "groups_copied": copied,
        "groups_running_here": locally_active_groups,
    })
}

fn warnings(view: &View, topics: &BTreeMap<&str, &TopicStatus>) -> Vec<String> {
    let mut warnings = Vec::new();
    for source in view.links.keys() {
        warnings.extend(view.source_config_error(source));
        for (node, report) in view.reports(source) {
            warnings.extend(
                report
                    .errors
                    .iter()
                    .map(|(what, reason)| format!("source {source}: node {node} cannot {what}: {reason}")),
            );
            warnings.extend(
                report
                    .skipped
                    .iter()
                    .map(|(topic, reason)| format!("topic {topic} cannot be mirrored: {reason}")),
            );
        }
    }
    warnings.extend(data_loss_warnings(view, topics));
    warnings
}

/// Returns warnings about records that the topics may lack.
pub(super) fn data_loss_warnings(view: &View, topics: &BTreeMap<&str, &TopicStatus>) -> Vec<String> {
    let mut warnings = Vec::new();
    for source in view.links.keys() {
        let lost: u64 = view.reports(source).map(|(_, report)| report.lost_offsets).sum();
        warnings.extend((lost > 0).then(|| {
            format!("source {source} deleted {} before they were copied", pluralize(lost, "offset"))
        }));
    }
    for (name, topic) in topics {
        if topic.mirror.may_lack_tombstones {
            warnings.push(format!(
                "topic {name} was behind for longer than delete.retention.ms, so it may keep deleted keys"
            ));
        }
        if source_growth(topic) > 0 {
            warnings.push(format!(
                "topic {name} is promoted, but its source has {} beyond the copied ones",
                pluralize(source_growth(topic), "offset")
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use chronik_core_metadata::mirror::{MirrorTopic, TopicId};

    use super::*;
    use crate::status::SourceOffsets;

    #[test]
    fn a_paused_mirror_whose_source_has_lost_records_shows_that_instead_of_a_percentage() {
        let paused_row = |high_watermark| {
            let source = Some(SourceOffsets { high_watermark, ..SourceOffsets::default() });
            let topic = TopicStatus {
                id: TopicId::default(),
                mirror: MirrorTopic { phase: Phase::Paused, ..MirrorTopic::default() },
                partition_count: 1,
                partitions: vec![PartitionStatus { end: Some(10), source, ..PartitionStatus::default() }],
            };
            row("t", &topic, None)[5..].join("|")
        };
        assert_eq!(paused_row(10), "[==========] 100%|");
        assert_eq!(paused_row(20), "[=====     ] 50%|");
        assert_eq!(paused_row(7), "|partition 0: the source ends at offset 7, but the mirror at 10");
    }
}
