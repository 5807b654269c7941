//! `mirror verify`: has each node compare the partitions that it leads, and adds up the results.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_cli::cluster::{Failure, Outcome, table};
use chronik_net_client::brokers::RETRY_BACKOFF;
use serde_json::json;

use super::args::Topics;
use super::cluster::{ClusterClient, progress_bar};
use super::pluralize;
use crate::jobs::{Comparison, JobKind, JobRequest, JobState};

pub(super) fn run(cluster: &mut ClusterClient, topics: &Topics) -> Result<Outcome, Failure> {
    let view = cluster.view()?;
    let selected = view.select(&topics.topics)?;
    if selected.is_empty() {
        return Err(Failure::Refused("there are no mirror topics, so nothing was compared".to_owned()));
    }
    let mut results: BTreeMap<(String, i32), Comparison> = BTreeMap::new();
    for source in selected.values().map(|topic| &topic.mirror.source).collect::<BTreeSet<_>>() {
        let work = JobKind::Verify(selected.keys().map(|name| (*name).to_owned()).collect());
        let job = JobRequest { id: rand::random(), source: source.clone(), work };
        for comparison in run_on_all_nodes(cluster, view.nodes.keys().copied().collect(), &job)? {
            let key = (comparison.topic.clone(), comparison.partition);
            // A replaced leader may report the partition too.
            if results.get(&key).is_none_or(|known| known.error.is_some()) {
                results.insert(key, comparison);
            }
        }
    }
    let (mut rows, mut problems) = (Vec::new(), Vec::new());
    for (name, topic) in &selected {
        let mut sums = [0; 4];
        for index in (0..).take(topic.partition_count) {
            let Some(comparison) = results.get(&((*name).to_owned(), index)) else {
                problems.push(format!(
                    "{name}-{index} was not compared: it has no leader; run the command again"
                ));
                continue;
            };
            let counts = [
                comparison.equal,
                comparison.compacted,
                comparison.differences,
                comparison.not_copied.unsigned_abs(),
            ];
            sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
            problems.extend(comparison.first_difference.iter().map(|what| format!("{name}-{index}: {what}")));
            problems.extend(
                comparison
                    .error
                    .iter()
                    .map(|reason| format!("{name}-{index} was not compared in full: {reason}")),
            );
        }
        rows.push([(*name).to_owned()].into_iter().chain(sums.map(|sum| sum.to_string())).collect());
    }
    for (_, report) in view.links.keys().filter(|_| topics.all).flat_map(|source| view.reports(source)) {
        problems.extend(
            report.skipped.iter().map(|(topic, reason)| format!("topic {topic} is not mirrored: {reason}")),
        );
    }
    let mut text =
        table(&["TOPIC", "EQUAL", "COMPACTED ON ONE SIDE", "DIFFERENT", "OFFSETS NOT COPIED"], &rows);
    text.extend(problems.iter().map(|problem| format!("problem: {problem}\n")));
    let from_latest = selected.iter().filter(|(_, topic)| topic.mirror.starts.iter().any(|start| *start > 0));
    text.extend(from_latest.map(|(name, _)| {
        format!("{name} began with --from latest, so its older records were not compared\n")
    }));
    let equal: u64 = results.values().map(|comparison| comparison.equal).sum();
    text.extend(problems.is_empty().then(|| format!("no difference in {}\n", pluralize(equal, "record"))));
    let json =
        json!({ "equal": equal, "problems": problems, "partitions": results.values().collect::<Vec<_>>() });
    Ok(Outcome::new(text, json, problems.is_empty()))
}

/// Runs a job on all nodes at once. It has no timeout, because its duration depends on the size of the topics.
fn run_on_all_nodes(
    cluster: &mut ClusterClient,
    mut running_nodes: Vec<i32>,
    job: &JobRequest,
) -> Result<Vec<Comparison>, Failure> {
    let (bar, mut progress, mut results) = (progress_bar("comparing"), BTreeMap::new(), Vec::new());
    while !running_nodes.is_empty() {
        for node in std::mem::take(&mut running_nodes) {
            match cluster.poll_job(node, job)? {
                JobState::Running { done, total } => {
                    progress.insert(node, (done, total));
                    running_nodes.push(node);
                }
                JobState::Verified(node_results) => {
                    progress.entry(node).and_modify(|(done, total)| *done = *total);
                    results.extend(node_results);
                }
                JobState::Checked(_) | JobState::Consumers(_) | JobState::Failed(_) => {}
            }
        }
        bar.set_length(progress.values().map(|(_, total)| *total).fold(0, u64::saturating_add));
        bar.set_position(progress.values().map(|(done, _)| *done).fold(0, u64::saturating_add));
        std::thread::sleep(RETRY_BACKOFF);
    }
    bar.finish_and_clear();
    Ok(results)
}
