//! Watches the source's consumers for `mirror promote`, through a job on one node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::cluster::{ClusterClient, View};
use crate::jobs::{ConsumerReport, JobKind, JobState};
use crate::status::TopicStatus;

/// Time for which offsets must stand still. Longer than the default `auto.commit.interval.ms`.
const OFFSETS_IDLE_TIME: Duration = Duration::from_millis(5_500);

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What is known of the consumers of the topics that are being promoted.
#[derive(Default)]
pub(super) struct ConsumerWatch {
    sources: BTreeMap<String, SourceWatch>,
    /// The groups that read these topics, but whose offsets the mirror does not copy.
    pub(super) unselected_groups: BTreeSet<String>,
    pub(super) partly_promoted_groups: BTreeMap<String, String>,
    pub(super) visibility_warnings: BTreeSet<String>,
}

#[derive(Default)]
struct SourceWatch {
    /// The topics of the last successful poll.
    topics: BTreeSet<String>,
    polled_at: Option<Instant>,
    /// The hash of each group's offsets, and since when it is unchanged.
    offset_hashes: BTreeMap<String, (u64, Instant)>,
    blocked_reason: Option<String>,
}

impl ConsumerWatch {
    /// Returns why the topics' consumers may still be running.
    pub(super) fn blocked_reason(
        &mut self,
        cluster: &mut ClusterClient,
        view: &View,
        topics: &BTreeMap<&str, &TopicStatus>,
    ) -> Option<String> {
        let mut by_source: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        topics.iter().for_each(|(name, topic)| {
            _ = by_source.entry(&topic.mirror.source).or_default().insert((*name).to_owned())
        });
        let mut blocked_reason = None;
        for (source, topics) in by_source {
            let watch = self.sources.entry(source.to_owned()).or_default();
            let (has_new_topics, has_groups) =
                (watch.topics != topics, view.links.get(source).is_some_and(|link| !link.groups.is_empty()));
            if watch.polled_at.is_none_or(|at| at.elapsed() >= POLL_INTERVAL)
                || (has_new_topics && watch.blocked_reason.is_none())
            {
                let (polled_at, work) = (
                    Instant::now(),
                    JobKind::Consumers { topics: topics.clone(), lists_unselected: has_new_topics },
                );
                let node = view.reports(source).next().map_or(-1, |(node, _)| node);
                watch.blocked_reason = match cluster.run_job(node, source, work) {
                    Ok(JobState::Consumers(mut consumers)) => {
                        self.unselected_groups.append(&mut consumers.unselected);
                        self.partly_promoted_groups.append(&mut consumers.split);
                        self.visibility_warnings.extend(consumers.hidden.drain(..));
                        watch.topics = topics;
                        watch.update(consumers, polled_at)
                    }
                    Ok(_) => None,
                    Err(failure) => Some(format!("the groups cannot be checked ({failure})")),
                };
                watch.polled_at = Some(polled_at);
            }
            blocked_reason = blocked_reason.or(watch.blocked_reason.clone().filter(|_| has_groups));
        }
        blocked_reason
    }
}

impl SourceWatch {
    fn update(&mut self, consumers: ConsumerReport, polled_at: Instant) -> Option<String> {
        let mut before = std::mem::take(&mut self.offset_hashes);
        for (group, hash) in consumers.offsets {
            let unchanged = before.remove(&group).filter(|(known, _)| *known == hash);
            self.offset_hashes.insert(group, unchanged.unwrap_or((hash, Instant::now())));
        }
        if let Some(group) = consumers.running.first() {
            return Some(format!(
                "group {group} still has consumers at the source; stop them, or deselect it with `mirror alter`"
            ));
        }
        let (group, (_, changed_at)) =
            self.offset_hashes.iter().max_by_key(|(_, (_, changed_at))| *changed_at)?;
        (polled_at < *changed_at + OFFSETS_IDLE_TIME)
            .then(|| format!("group {group} may still commit offsets at the source"))
    }
}
