//! `mirror check`, `start` and `alter`. They have every node check the source, so that a node which cannot reach
//! it is found before it leads a partition.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use chronik_core_cli::cluster::{Failure, Outcome, table};
use chronik_core_metadata::controller::mirrors::MirrorRequest;
use chronik_core_metadata::mirror::{SourceSettings, compile};
use serde_json::json;

use super::args::{AlterMirrorArgs, Selection, StartMirrorArgs, StartPosition};
use super::cluster::ClusterClient;
use super::pluralize;
use crate::jobs::{CheckReport, CheckedTopic, JobKind, JobState};

fn settings_from_selection(selection: &Selection) -> Result<SourceSettings, Failure> {
    let (topics, groups) =
        (selection.topics.iter().cloned().collect(), selection.groups.iter().cloned().collect());
    let settings =
        SourceSettings { topics, groups, copies_acls: selection.acls, ..SourceSettings::default() };
    compile(&settings.topics).and(compile(&settings.groups)).map_err(Failure::Refused)?;
    Ok(settings)
}

/// Runs the check on one node, and makes sure that the other nodes reach the same cluster.
fn run_check(
    cluster: &mut ClusterClient,
    source: &str,
    settings: &SourceSettings,
) -> Result<CheckReport, Failure> {
    let view = cluster.view()?;
    view.source_config_error(source).map_or(Ok(()), |reason| Err(Failure::Refused(reason)))?;
    let mut first_report: Option<CheckReport> = None;
    for node in view.nodes.keys() {
        let settings = if first_report.is_none() { settings.clone() } else { SourceSettings::default() };
        let JobState::Checked(report) = cluster.run_job(*node, source, JobKind::Check(settings))? else {
            continue;
        };
        if first_report.as_ref().is_some_and(|first_report| first_report.cluster_id != report.cluster_id) {
            return Err(Failure::Refused(format!(
                "on node {node}, [mirrors.{source}] names another cluster than on the other nodes"
            )));
        }
        first_report.get_or_insert(*report);
    }
    Ok(first_report.unwrap_or_default())
}

pub(super) fn check(cluster: &mut ClusterClient, selection: &Selection) -> Result<Outcome, Failure> {
    let mut settings = settings_from_selection(selection)?;
    if settings.topics.is_empty() {
        settings.topics.insert(".*".to_owned());
        settings.groups.extend(selection.groups.is_empty().then(|| ".*".to_owned()));
    }
    let report = run_check(cluster, &selection.source, &settings)?;
    let (source, brokers) = (&selection.source, pluralize(report.brokers, "broker"));
    let mut text = format!("source {source} is the cluster {} with {brokers}\n\n", report.cluster_id);
    let row = |(name, topic): (&String, &CheckedTopic)| {
        vec![
            name.clone(),
            topic.partitions.to_string(),
            topic.offsets.to_string(),
            topic.configs_left_out.join(" "),
        ]
    };
    let rows: Vec<_> = report.topics.iter().map(row).collect();
    text += &match rows.is_empty() {
        true => "no topic would be mirrored\n".to_owned(),
        false => table(&["TOPIC", "PARTITIONS", "OFFSETS", "CONFIGS NOT COPIED"], &rows),
    };
    let groups = if report.groups.is_empty() { "none".to_owned() } else { report.groups.join(", ") };
    let acls = if settings.copies_acls || report.acls == 0 { "" } else { " (copied only with --acls)" };
    let _ = writeln!(text, "\ngroups: {groups}\nACLs: {}{acls}", report.acls);
    text += &format_skipped(&report.left_out);
    text += &format_problems(&report.skipped, &report.problems);
    let is_ok = report.skipped.is_empty() && report.problems.is_empty();
    Ok(Outcome::new(text, json!(report), is_ok))
}

fn format_skipped(items: &[String]) -> String {
    items.iter().map(|what| format!("not copied: {what}\n")).collect()
}

fn format_problems(skipped: &BTreeMap<String, String>, others: &[String]) -> String {
    let topics = skipped
        .iter()
        .map(|(topic, reason)| format!("problem: topic {topic} cannot be mirrored: {reason}\n"));
    topics.chain(others.iter().map(|problem| format!("problem: {problem}\n"))).collect()
}

pub(super) fn start(cluster: &mut ClusterClient, args: &StartMirrorArgs) -> Result<Outcome, Failure> {
    let source = &args.selection.source;
    let settings = SourceSettings {
        from_latest: args.from == StartPosition::Latest,
        ..settings_from_selection(&args.selection)?
    };
    if settings.topics.is_empty() && !cluster.view()?.links.contains_key(source) {
        return Err(Failure::Refused("name the topics to mirror with --topic; '.*' matches all".to_owned()));
    }
    let report = run_check(cluster, source, &settings)?;
    if !report.problems.is_empty() || (report.topics.is_empty() && !report.skipped.is_empty()) {
        let problems = format_problems(&report.skipped, &report.problems).replace("problem: ", "");
        return Err(Failure::Refused(format!(
            "nothing was started: {}",
            problems.trim_end().replace('\n', "; ")
        )));
    }
    let settings = SourceSettings { cluster_id: report.cluster_id, rate: args.rate, ..settings };
    let previous_revision = cluster.view()?.links.get(source).map_or(0, |settings| settings.revision);
    cluster.send_change(&MirrorRequest::Start { source: source.clone(), link: settings })?;
    loop {
        let view = cluster.view()?;
        if let Some((_, search_report)) =
            view.reports(source).find(|(_, report)| report.searched > previous_revision)
        {
            let mut skipped = report.skipped;
            skipped.extend(search_report.skipped.clone());
            let is_mirrored =
                |name: &&String| view.topics.contains_key(*name) && !skipped.contains_key(*name);
            let topics: Vec<&String> = report.topics.keys().filter(is_mirrored).collect();
            let (count, groups) = (pluralize(topics.len(), "topic"), pluralize(report.groups.len(), "group"));
            let text = format!(
                "mirroring {count} and the offsets of {groups} from {source}; `mirror status` shows the lag\n"
            );
            let json = json!({ "topics": topics, "groups": report.groups, "skipped": skipped, "left_out": report.left_out });
            let text = text + &format_skipped(&report.left_out) + &format_problems(&skipped, &[]);
            return Ok(Outcome::new(text, json, skipped.is_empty()));
        }
        if !cluster.deadline.wait_for_next_poll() {
            return Err(Failure::NotInTime(
                "the mirror is started, but its topics do not exist yet; see `mirror status`".to_owned(),
            ));
        }
    }
}

pub(super) fn alter(cluster: &mut ClusterClient, args: &AlterMirrorArgs) -> Result<Outcome, Failure> {
    let source = &args.source;
    let Some(previous_settings) = cluster.view()?.links.remove(source) else {
        return Err(Failure::Refused(format!(
            "nothing is mirrored from a source named {source}; see `mirror status`"
        )));
    };
    let patterns = |new: &[String], old: &BTreeSet<String>| match new.is_empty() {
        true => old.clone(),
        false => new.iter().filter(|pattern| !pattern.is_empty()).cloned().collect(),
    };
    let settings = SourceSettings {
        topics: patterns(&args.topics, &previous_settings.topics),
        groups: patterns(&args.groups, &previous_settings.groups),
        copies_acls: args.acls.unwrap_or(previous_settings.copies_acls),
        rate: args.rate.or(previous_settings.rate).filter(|rate| *rate > 0),
        ..previous_settings.clone()
    };
    // Only what is added is checked, so that a selection can be reduced while the source is down.
    let added = SourceSettings {
        topics: &settings.topics - &previous_settings.topics,
        groups: &settings.groups - &previous_settings.groups,
        copies_acls: settings.copies_acls && !previous_settings.copies_acls,
        ..SourceSettings::default()
    };
    compile(&added.topics).and(compile(&added.groups)).map_err(Failure::Refused)?;
    let report = if added == SourceSettings::default() {
        CheckReport::default()
    } else {
        run_check(cluster, source, &added)?
    };
    if !report.problems.is_empty() {
        return Err(Failure::Refused(format!("nothing was changed: {}", report.problems.join("; "))));
    }
    cluster.send_change(&MirrorRequest::Alter { source: source.clone(), link: settings.clone() })?;
    let format_patterns = |patterns: &BTreeSet<String>| match patterns.is_empty() {
        true => "none".to_owned(),
        false => patterns.iter().map(|pattern| format!("'{pattern}'")).collect::<Vec<_>>().join(", "),
    };
    let text = format!(
        "source {source}\ntopics: {}\ngroups: {}\nACLs: {}\nrate: {}\n{}",
        format_patterns(&settings.topics),
        format_patterns(&settings.groups),
        if settings.copies_acls { "copied" } else { "not copied" },
        settings.rate.map_or("unlimited".to_owned(), |rate| format!("{rate} bytes per second")),
        format_problems(&report.skipped, &[])
    );
    let json = json!({
        "source": source,
        "topic_patterns": settings.topics,
        "group_patterns": settings.groups,
        "acls": settings.copies_acls,
        "rate": settings.rate,
        "skipped": report.skipped,
    });
    Ok(Outcome::new(text, json, report.skipped.is_empty()))
}
