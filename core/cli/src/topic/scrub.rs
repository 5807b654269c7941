//! `topic scrub`: has every node verify its replicas of a topic, one part per request.
//!
//! Invariant: the command succeeds only if every replica was verified and found intact.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use chronik_core_health::scrub::ScrubProgress;
use chronik_net_client::brokers::Brokers;
use chronik_net_client::error::error_text;
use chronik_net_client::requests::{all_topics, topic_name};
use chronik_net_codec::{ApiKey, tags};
use chronik_text::size::human_size;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse, MetadataResponse};
use serde_json::json;

use crate::cluster::checked_view::{CheckedView, OUTDATED_MESSAGE};
use crate::cluster::{Failure, Outcome};

const BAR_WIDTH: usize = 30;
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// The state that the threads of all nodes share.
struct Scrub<'a> {
    topic: &'a str,
    total_bytes: AtomicU64,
    verified_bytes: AtomicU64,
}

pub(crate) fn run(brokers: &mut Brokers, topic: &str) -> Result<Outcome, Failure> {
    // An outdated node may not know all partitions and replicas.
    let is_current = CheckedView::read(&mut brokers.client)?.is_current;
    brokers.leaders(topic)?;
    let request = all_topics()
        .with_topics(Some(vec![MetadataRequestTopic::default().with_name(Some(topic_name(topic)))]));
    let metadata: MetadataResponse = brokers.client.send(ApiKey::Metadata, &request)?;
    let mut by_node = BTreeMap::<i32, Vec<i32>>::new();
    let mut warnings = Vec::new();
    for row in metadata.topics.iter().flat_map(|topic| &topic.partitions) {
        for node in &row.replica_nodes {
            by_node.entry(node.0).or_default().push(row.partition_index);
            if !row.isr_nodes.contains(node) {
                warnings.push(format!(
                    "node {}, {topic}-{}: the replica is not in sync, so it may lack the newest records",
                    node.0, row.partition_index
                ));
            }
        }
    }
    let scrub = &Scrub { topic, total_bytes: AtomicU64::new(0), verified_bytes: AtomicU64::new(0) };
    let access = brokers.client.access();
    let mut problems: Vec<String> = thread::scope(|scope| {
        let threads: Vec<_> = by_node
            .iter()
            .map(|(&node, partitions)| {
                scope.spawn(move || {
                    let mut problems = Vec::new();
                    if let Err(failure) =
                        scrub.verify_node(&mut Brokers::new(access.clone()), node, partitions, &mut problems)
                    {
                        problems.push(format!("node {node} was not verified: {failure}"));
                    }
                    problems
                })
            })
            .collect();
        // The progress bar is not essential, so errors of standard error are ignored.
        while io::stderr().is_terminal() && !threads.iter().all(thread::ScopedJoinHandle::is_finished) {
            let _ = write!(io::stderr(), "{}", scrub.progress_bar());
            thread::sleep(REDRAW_INTERVAL);
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
        threads.into_iter().flat_map(|thread| thread.join().expect("a panic ends the process")).collect()
    });
    problems.extend(
        (!is_current).then(|| format!("some replicas may not have been verified: {OUTDATED_MESSAGE}")),
    );
    let (bytes, replicas) =
        (scrub.verified_bytes.load(Ordering::Relaxed), by_node.values().map(Vec::len).sum::<usize>());
    let mut text = match problems.len() {
        0 => format!("topic '{topic}' is intact: verified {} in {replicas} replica(s)\n", human_size(bytes)),
        count => format!(
            "{}\ntopic '{topic}' has {count} problem(s); corrupt segments are repaired from other replicas, and `cluster health` lists those that remain\n",
            problems.join("\n")
        ),
    };
    warnings.iter().for_each(|warning| text.push_str(&format!("warning: {warning}\n")));
    Ok(Outcome::new(
        text,
        json!({ "topic": topic, "replicas": replicas, "verified_bytes": bytes, "problems": problems, "warnings": warnings }),
        problems.is_empty(),
    ))
}

impl Scrub<'_> {
    fn verify_node(
        &self,
        brokers: &mut Brokers,
        node: i32,
        partitions: &[i32],
        problems: &mut Vec<String>,
    ) -> Result<(), Failure> {
        if !brokers.nodes()?.contains(&node) {
            return Err(Failure::Refused("it is down".to_owned()));
        }
        let mut query = |request: DescribeLogDirsRequest| {
            let response: DescribeLogDirsResponse = brokers
                .send(node, ApiKey::DescribeLogDirs, &request)
                .map_err(|error| Failure::Refused(error.to_string()))?;
            if response.error_code == 0 {
                Ok(response)
            } else {
                Err(Failure::Refused(error_text(response.error_code, None)))
            }
        };
        let selected = DescribableLogDirTopic::default()
            .with_topic(topic_name(self.topic))
            .with_partitions(partitions.to_vec());
        let sizes = query(DescribeLogDirsRequest::default().with_topics(Some(vec![selected])))?;
        let rows =
            sizes.results.iter().flat_map(|directory| &directory.topics).flat_map(|topic| &topic.partitions);
        self.total_bytes
            .fetch_add(rows.map(|row| row.partition_size.unsigned_abs()).sum(), Ordering::Relaxed);
        for partition in partitions {
            // Records that arrive meanwhile are left out, so that the command ends.
            let (mut from, mut end) = (0, i64::MAX);
            while from < end {
                let field = json!([self.topic, partition, from]).to_string().into();
                let response = query(
                    DescribeLogDirsRequest::default()
                        .with_topics(Some(Vec::new()))
                        .with_unknown_tagged_field(tags::SCRUB, field),
                )?;
                let progress = response
                    .unknown_tagged_fields
                    .get(&tags::SCRUB)
                    .and_then(|json| serde_json::from_slice(json).ok());
                let progress: ScrubProgress = progress.ok_or_else(|| {
                    Failure::Refused("it does not support `topic scrub`; upgrade it".to_owned())
                })?;
                self.verified_bytes.fetch_add(progress.bytes, Ordering::Relaxed);
                problems.extend(
                    progress
                        .errors
                        .iter()
                        .map(|error| format!("node {node}, {}-{partition}: {error}", self.topic)),
                );
                (from, end) = (progress.next_offset, end.min(progress.end_offset));
            }
        }
        Ok(())
    }

    fn progress_bar(&self) -> String {
        let verified = self.verified_bytes.load(Ordering::Relaxed);
        let total = self.total_bytes.load(Ordering::Relaxed).max(verified);
        let filled = "#".repeat((verified * BAR_WIDTH as u64 / total.max(1)) as usize);
        format!("[{filled:BAR_WIDTH$}] {} of {}", human_size(verified), human_size(total))
    }
}
