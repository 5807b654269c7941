//! A workload of real librdkafka clients that record every send and every read, for the checks in
//! [`crate::history`].
//!
//! - [`producer`]: idempotent, rate-limited producers with acks=all and many requests in flight. Values are
//!   unique across the whole load.
//! - [`consumer`]: readers that consume everything from the start and occasionally seek back, and the members
//!   of one consumer group.
//!
//! The clients use their default settings, except for timeouts that make them notice a dead or paused node in
//! seconds rather than a minute.

pub mod consumer;
pub mod producer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rdkafka::ClientConfig;

use crate::cluster::view::View;
use crate::history::check::{Findings, check};
use crate::history::{History, Outcome, Recorder, TopicPartition};
use crate::records;
use crate::wire::Connection;
use consumer::{Member, MemberReport, Reader};
use producer::Producer;

/// Time without a rebalance after which the consumer group counts as stable.
const GROUP_STABLE_TIME: Duration = Duration::from_secs(2);

/// Maximum time that the final read of a partition may spend finding its leader.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The clients of a load, and the cluster and topics that they use.
#[derive(Debug, Clone)]
pub struct Options {
    /// The clients' `bootstrap.servers`.
    pub bootstrap: String,
    /// The topics and their partition counts. The topics must already exist.
    pub topics: Vec<(String, i32)>,
    /// Number of producers.
    pub producers: u32,
    /// Number of readers.
    pub readers: u32,
    /// Number of consumer group members, or 0 for no group.
    pub members: u32,
    /// Records per second per producer.
    pub records_per_second: u32,
    /// Size of a record's value in bytes.
    pub value_bytes: usize,
    /// Additional client configs for the producers.
    pub producer_configs: Vec<(String, String)>,
}

impl Options {
    /// Returns the options for three producers, two readers and three consumer group members on one topic.
    #[must_use]
    pub fn standard(bootstrap: &str, topic: &str, partitions: i32) -> Self {
        Self {
            bootstrap: bootstrap.to_string(),
            topics: vec![(topic.to_string(), partitions)],
            producers: 3,
            readers: 2,
            members: 3,
            records_per_second: 200,
            value_bytes: 100,
            producer_configs: Vec::new(),
        }
    }

    /// All partitions of all topics.
    fn topic_partitions(&self) -> Vec<TopicPartition> {
        let partitions_of_topic = |(topic, count): &(String, i32)| {
            let topic = topic.clone();
            (0..*count).map(move |partition| (topic.clone(), partition)).collect::<Vec<TopicPartition>>()
        };
        self.topics.iter().flat_map(partitions_of_topic).collect()
    }
}

/// State shared by all clients of a load.
#[derive(Debug, Default)]
struct Shared {
    stopping: AtomicBool,
    recorder: Recorder,
    acknowledged: AtomicU64,
    consumed: AtomicU64,
}

/// A running load.
#[derive(Debug)]
pub struct Load {
    shared: Arc<Shared>,
    topic_partitions: Vec<TopicPartition>,
    group_id: String,
    producers: Vec<Producer>,
    readers: Vec<Reader>,
    members: Vec<Member>,
}

/// The result of a load.
#[derive(Debug)]
pub struct Report {
    /// All sends and reads, and the final read of each partition.
    pub history: History,
    /// Delivery errors that the producers received.
    pub producer_errors: Vec<String>,
    /// Errors that the consumers received instead of records.
    pub consumer_errors: Vec<String>,
    /// The reports of the consumer group members.
    pub member_reports: Vec<MemberReport>,
    /// The group's committed offsets, fetched by a new client at the end.
    pub committed_offsets: BTreeMap<TopicPartition, i64>,
}

impl Load {
    /// Starts the load.
    #[must_use]
    pub fn start(options: &Options) -> Self {
        let shared = Arc::new(Shared::default());
        let topic_partitions = options.topic_partitions();
        let group_id = format!("load-{}", uuid::Uuid::new_v4());
        let producers =
            (1..=options.producers).map(|id| Producer::start(id, options, &topic_partitions, &shared));
        let producers = producers.collect();
        let readers =
            (1..=options.readers).map(|id| Reader::start(id, options, &topic_partitions, &shared)).collect();
        let first_member = options.readers + 1;
        let members = (first_member..first_member + options.members)
            .map(|id| Member::start(id, &group_id, options, &shared))
            .collect();
        Self { shared, topic_partitions, group_id, producers, readers, members }
    }

    /// Returns the time since the load started. All times in the load's history use this clock.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.shared.recorder.now()
    }

    /// Records acknowledged so far.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// Records consumed so far.
    #[must_use]
    pub fn consumed(&self) -> u64 {
        self.shared.consumed.load(Ordering::Relaxed)
    }

    /// The id of the group.
    #[must_use]
    pub fn group_id(&self) -> &str {
        &self.group_id
    }

    /// Returns the total number of assignment changes of the group's members.
    #[must_use]
    pub fn rebalances(&self) -> u64 {
        self.members.iter().map(Member::rebalances).sum()
    }

    /// Waits until all group members have an assignment and no assignment has changed for two seconds.
    ///
    /// Call this before stopping a node. A member that joins while its coordinator shuts down gets
    /// NOT_COORDINATOR, as it does with Kafka, and librdkafka passes that error to the application.
    pub fn wait_group_stable(&self, timeout: Duration) {
        let started = Instant::now();
        let mut last_change = (0, Instant::now());
        while self.members.iter().any(|member| member.rebalances() == 0)
            || last_change.1.elapsed() < GROUP_STABLE_TIME
        {
            assert!(
                started.elapsed() < timeout,
                "the consumer group did not become stable within {timeout:?}"
            );
            std::thread::sleep(Duration::from_millis(20));
            let rebalance_count = self.rebalances();
            if rebalance_count != last_change.0 {
                last_change = (rebalance_count, Instant::now());
            }
        }
    }

    /// Waits until `count` more records have been acknowledged, and returns the time taken. `what` describes
    /// the wait in the timeout message.
    pub fn wait_progress(&self, what: &str, count: u64, timeout: Duration) -> Duration {
        let (started, wanted) = (Instant::now(), self.acknowledged() + count);
        while self.acknowledged() < wanted {
            assert!(started.elapsed() < timeout, "no progress within {timeout:?}: {what}");
            std::thread::sleep(Duration::from_millis(2));
        }
        started.elapsed()
    }

    /// Stops the producers, lets the consumers run briefly, and reads every partition to its end through the
    /// nodes at `addresses`.
    pub fn finish(self, addresses: &[String]) -> Report {
        let Self { shared, topic_partitions, group_id, producers, readers, members } = self;
        shared.stopping.store(true, Ordering::SeqCst);
        let producer_errors = producers.into_iter().flat_map(Producer::join).collect();
        let mut consumer_errors: Vec<String> = readers.into_iter().flat_map(Reader::join).collect();
        let group: Vec<MemberReport> = members.into_iter().map(Member::join).collect();
        consumer_errors.extend(group.iter().flat_map(|report| report.errors.clone()));
        let committed = match group.is_empty() {
            true => BTreeMap::new(),
            false => consumer::fetch_committed_offsets(&addresses.join(","), &group_id, &topic_partitions),
        };
        for topic_partition in topic_partitions {
            let records = read_partition(addresses, &topic_partition);
            shared.recorder.record_final_read(topic_partition, records);
        }
        let shared = Arc::try_unwrap(shared).expect("all client threads have finished");
        Report {
            history: shared.recorder.finish(),
            producer_errors,
            consumer_errors,
            member_reports: group,
            committed_offsets: committed,
        }
    }
}

impl Report {
    /// Fails the test if the history has an anomaly. Client errors are ignored.
    pub fn assert_no_anomaly(&self) {
        check(&self.history).assert_clean(0);
    }

    /// Fails the test if the history has an anomaly, a client received an error, or an offset commit was
    /// lost. At least `min_count` records must have been acknowledged and read.
    pub fn assert_clean(&self, min_count: usize) -> Findings {
        let findings = check(&self.history);
        findings.assert_clean(min_count);
        assert_eq!(self.producer_errors, Vec::<String>::new(), "no record may fail");
        assert_eq!(self.consumer_errors, Vec::<String>::new(), "no consumer may receive an error");
        for (topic_partition, offset) in self.member_reports.iter().flat_map(|member| &member.commits) {
            let committed_offset = self.committed_offsets.get(topic_partition).copied().unwrap_or(-1);
            assert!(
                committed_offset >= *offset,
                "{topic_partition:?}: offset {offset} was committed, but the group's offset is {committed_offset}"
            );
        }
        findings
    }
}

/// Reads a partition from its leader, found through one of the nodes at `addresses`. Returns the offset and
/// value of each record.
#[must_use]
pub fn read_partition(addresses: &[String], topic_partition: &TopicPartition) -> Vec<(i64, u64)> {
    let deadline = Instant::now() + FINAL_READ_TIMEOUT;
    for address in addresses.iter().cycle() {
        match try_read_partition(address, topic_partition) {
            Ok(records) => return records,
            Err(error) => assert!(Instant::now() < deadline, "{topic_partition:?} cannot be read: {error:#}"),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    panic!("no node to read from");
}

fn try_read_partition(address: &str, (topic, partition): &TopicPartition) -> Result<Vec<(i64, u64)>> {
    let view = View::fetch(address)?;
    let leaders = view.leaders(topic).context("the topic has no leaders")?;
    let leader = leaders.get(partition).context("the metadata does not list the partition")?;
    let leader = view.brokers.get(leader).context("the metadata does not list the leader as a broker")?;
    let mut connection = Connection::try_open(leader)?;
    let records = records::read_all(&mut connection, topic, *partition)?;
    records.iter().map(|record| Ok((record.offset, value_of(&record.value)?))).collect()
}

/// Returns the number that identifies a record of the load, which is stored in the first eight bytes of its
/// payload.
fn value_of(payload: &[u8]) -> Result<u64> {
    let first = payload.first_chunk().context("the record is shorter than eight bytes")?;
    Ok(u64::from_be_bytes(*first))
}

/// Returns the client config common to producers and consumers. With it, a dead or paused node is noticed in
/// seconds.
fn client_config(bootstrap: &str, name: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", bootstrap)
        .set("client.id", name)
        .set("socket.timeout.ms", "4000")
        .set("reconnect.backoff.ms", "50")
        .set("reconnect.backoff.max.ms", "500")
        .set("log_level", "0");
    config
}

/// An interval without an acknowledgement.
#[derive(Debug, Clone, Copy, Default)]
pub struct Gap {
    /// Time of the last acknowledgement before the gap, on the history's clock.
    pub begin: Duration,
    /// Duration of the gap.
    pub length: Duration,
}

/// Returns the longest interval without an acknowledgement that begins before `until` and ends after `from`.
/// If a fault was injected at `from`, this is the outage that the partition's producers experienced.
#[must_use]
pub fn longest_gap(
    history: &History,
    topic_partition: &TopicPartition,
    from: Duration,
    until: Duration,
) -> Gap {
    let acknowledged = history.sends.iter().filter(|send| {
        send.topic_partition == *topic_partition && matches!(send.outcome, Outcome::Acknowledged(_))
    });
    let mut times: Vec<Duration> = acknowledged.map(|send| send.completed_at).collect();
    times.sort_unstable();
    let overlapping = times.windows(2).filter(|pair| pair[1] > from && pair[0] < until);
    let gaps = overlapping.map(|pair| Gap { begin: pair[0], length: pair[1] - pair[0] });
    gaps.max_by_key(|gap| gap.length).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Send;

    #[test]
    fn longest_gap_considers_only_the_given_interval_and_partition() {
        let send = |partition, completed, outcome| Send {
            producer: 1,
            topic_partition: ("t".to_string(), partition),
            value: completed,
            invoked_at: Duration::ZERO,
            completed_at: Duration::from_secs(completed),
            outcome,
        };
        let done = Outcome::Acknowledged(None);
        let history = History {
            sends: vec![
                send(0, 1, done),
                send(0, 20, done),
                send(0, 21, done),
                send(0, 23, Outcome::Unknown),
                send(0, 25, done),
                send(1, 22, done),
                send(0, 60, done),
            ],
            ..History::default()
        };
        let seconds = Duration::from_secs;
        let gap = longest_gap(&history, &("t".to_string(), 0), seconds(21), seconds(25));
        assert_eq!((gap.begin, gap.length), (seconds(21), seconds(4)));
    }
}
