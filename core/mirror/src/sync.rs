//! The thread that copies everything except records from one source: topics, configs and ACLs if this node
//! is the active controller, and the offsets of the groups that this node coordinates.

use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core_metadata::mirror::Phase;

use super::offsets::OffsetCopier;
use super::source::SourceClient;
use super::status::COPY_ACLS;
use super::{Source, acls, compaction, topics};

/// Intervals between two searches for topics, and between two rounds of offsets.
const TOPIC_SYNC_INTERVAL: Duration = Duration::from_secs(30);
const OFFSET_SYNC_INTERVAL: Duration = Duration::from_secs(5);

/// Interval of both while a user waits for a promotion, and of a search that has failed.
const DRAINING_SYNC_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn run(source: &Arc<Source>) {
    let (mut client, mut copier) = (SourceClient::new(&source.access), OffsetCopier::default());
    // The last search, with its revision and whether it succeeded, and the last round.
    let mut last_discovery: Option<(Instant, u64, bool)> = None;
    let mut offsets_copied_at: Option<Instant> = None;
    while source.sleep_and_continue() {
        let snapshot = source.local.snapshot();
        let phases = || snapshot.mirrors.topics_of(&source.name).map(|(_, topic)| topic.phase);
        let settings = snapshot.mirrors.links.get(&source.name);
        let settings =
            settings.filter(|settings| !settings.topics.is_empty() || phases().any(Phase::is_copying));
        let is_draining = phases().any(|phase| phase == Phase::Draining);
        let is_due = |at: Instant, interval| {
            at.elapsed() >= if is_draining { DRAINING_SYNC_INTERVAL } else { interval }
        };
        if let Some(settings) = settings {
            // After a failure, the fetchers name the topics again, and the next search reports the cause.
            drop(compaction::copy_outdated_configs(source, &mut client, &snapshot, settings));
        }
        match settings.filter(|_| snapshot.controller == Some(snapshot.node)) {
            Some(settings) => {
                let is_current = |(at, revision, is_ok): (Instant, u64, bool)| {
                    revision == settings.revision
                        && !is_due(at, if is_ok { TOPIC_SYNC_INTERVAL } else { DRAINING_SYNC_INTERVAL })
                };
                if !last_discovery.is_some_and(is_current) {
                    let started_at = Instant::now();
                    // ORDER: a promotion relies on the search to cover every topic that was draining at its start.
                    let error = match source.local.caught_up_snapshot() {
                        Some(current) => topics::sync_topics(source, &mut client, &current, settings).err(),
                        None => Some("the active controller of this cluster does not respond".to_owned()),
                    };
                    source.shared_status().topics_discovered_at = error.is_none().then_some(started_at);
                    last_discovery = Some((Instant::now(), settings.revision, error.is_none()));
                    source.shared_status().record_result(&source.name, "search for topics", error);
                    let error = settings
                        .copies_acls
                        .then(|| acls::copy(source, &mut client, settings).err())
                        .flatten();
                    source.shared_status().record_result(&source.name, COPY_ACLS, error);
                }
            }
            None if last_discovery.take().is_some() => {
                let mut status = source.shared_status();
                status.report.skipped.clear();
                status.topics_discovered_at = None;
                ["search for topics", COPY_ACLS]
                    .iter()
                    .for_each(|what| status.record_result(&source.name, what, None));
            }
            None => {}
        }
        match settings.filter(|settings| !settings.groups.is_empty()) {
            Some(settings) if offsets_copied_at.is_none_or(|at| is_due(at, OFFSET_SYNC_INTERVAL)) => {
                let error = copier.run_round(source, &mut client, settings).err();
                offsets_copied_at = Some(Instant::now());
                source.shared_status().record_result(&source.name, "copy group offsets", error);
            }
            Some(_) => {}
            None => source.shared_status().record_result(&source.name, "copy group offsets", None),
        }
        if settings.is_none() {
            client.disconnect();
        }
    }
}
