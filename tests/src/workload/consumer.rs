//! Readers and consumer group members that record everything they consume.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext, Rebalance};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::{ClientContext, Offset, TopicPartitionList};

use super::{Options, Shared, client_config, value_of};
use crate::history::{Poll, TopicPartition};

/// Timeout of one poll.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);
/// Interval at which a reader seeks back to an earlier offset.
const SEEK_INTERVAL: Duration = Duration::from_secs(5);
/// How often a member commits.
const COMMIT_INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for finding the coordinator and for the coordinator to load its groups.
const OFFSET_FETCH_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which the consumers keep running after the producers are told to stop.
const DRAIN_TIME: Duration = Duration::from_millis(500);

/// A client context that counts assignment changes and ignores all other events.
#[derive(Debug, Default)]
pub(super) struct RebalanceCounter {
    rebalances: Arc<AtomicU64>,
}

impl ClientContext for RebalanceCounter {
    fn log(&self, _: RDKafkaLogLevel, _: &str, _: &str) {}

    fn error(&self, _: KafkaError, _: &str) {}
}

impl ConsumerContext for RebalanceCounter {
    fn pre_rebalance(&self, _: &BaseConsumer<Self>, _: &Rebalance<'_>) {
        self.rebalances.fetch_add(1, Ordering::SeqCst);
    }
}

/// The records and errors that a consumer has received.
#[derive(Debug, Default)]
struct Received {
    polls: Vec<Poll>,
    errors: Vec<String>,
    /// The next offset of each partition.
    next_offsets: BTreeMap<TopicPartition, i64>,
}

impl Received {
    /// Records the result of one poll.
    fn record_poll(
        &mut self,
        shared: &Shared,
        consumer: u32,
        assignment: u64,
        polled: Result<rdkafka::message::BorrowedMessage<'_>, KafkaError>,
    ) {
        let message = match polled {
            Ok(message) => message,
            Err(error) => return self.record_error(&error),
        };
        shared.consumed.fetch_add(1, Ordering::Relaxed);
        let topic_partition = (message.topic().to_string(), message.partition());
        let value = message.payload().map(value_of);
        let Some(Ok(value)) = value else {
            self.errors
                .push(format!("{topic_partition:?} at {}: not a record of this load", message.offset()));
            return;
        };
        self.next_offsets.insert(topic_partition.clone(), message.offset() + 1);
        let record = (message.offset(), value);
        match self.polls.last_mut() {
            Some(poll) if poll.topic_partition == topic_partition && poll.assignment_number == assignment => {
                poll.records.push(record)
            }
            _ => self.polls.push(Poll {
                consumer,
                assignment_number: assignment,
                topic_partition,
                records: vec![record],
            }),
        }
    }

    /// Records an error from a broker. Lost connections and timeouts are ignored, because the client handles
    /// them.
    fn record_error(&mut self, error: &KafkaError) {
        let ignored_codes = [
            RDKafkaErrorCode::BrokerTransportFailure,
            RDKafkaErrorCode::AllBrokersDown,
            RDKafkaErrorCode::OperationTimedOut,
            RDKafkaErrorCode::Resolve,
        ];
        if !error.rdkafka_error_code().is_some_and(|code| ignored_codes.contains(&code)) {
            self.errors.push(error.to_string());
        }
    }
}

/// A consumer that reads all partitions from the start and occasionally seeks back.
#[derive(Debug)]
pub(super) struct Reader {
    thread: JoinHandle<Vec<String>>,
}

impl Reader {
    pub(super) fn start(
        id: u32,
        options: &Options,
        topic_partitions: &[TopicPartition],
        shared: &Arc<Shared>,
    ) -> Self {
        let mut config = client_config(&options.bootstrap, &format!("reader-{id}"));
        config
            .set("group.id", format!("reader-{id}"))
            .set("enable.auto.commit", "false")
            // An offset that has disappeared must be reported as an error, not cause a silent reset.
            .set("auto.offset.reset", "error")
            .set("fetch.wait.max.ms", "100");
        let client: BaseConsumer<RebalanceCounter> =
            config.create_with_context(RebalanceCounter::default()).expect("a consumer can be created");
        let (topic_partitions, shared) = (topic_partitions.to_vec(), Arc::clone(shared));
        Self { thread: std::thread::spawn(move || read_and_seek(id, &client, &topic_partitions, &shared)) }
    }

    /// Waits for the reader to finish and returns the errors that it received.
    pub(super) fn join(self) -> Vec<String> {
        self.thread.join().expect("the reader thread does not panic")
    }
}

fn read_and_seek(
    id: u32,
    client: &BaseConsumer<RebalanceCounter>,
    topic_partitions: &[TopicPartition],
    shared: &Shared,
) -> Vec<String> {
    let mut rng = SmallRng::seed_from_u64(u64::from(id));
    let mut received = Received::default();
    let mut assignment = 0;
    client.assign(&offsets(topic_partitions, |_| 0)).expect("partitions can be assigned");
    let mut seek_at = Instant::now() + SEEK_INTERVAL;
    let mut end = None;
    while end.is_none_or(|end| Instant::now() < end) {
        if end.is_none() && shared.stopping.load(Ordering::SeqCst) {
            end = Some(Instant::now() + DRAIN_TIME);
        }
        if let Some(polled) = client.poll(POLL_TIMEOUT) {
            received.record_poll(shared, id, assignment, polled);
        }
        if Instant::now() > seek_at {
            seek_at = Instant::now() + SEEK_INTERVAL;
            assignment += 1;
            // Seek back only a little. Otherwise a reader would never reach the end of a long history again.
            let rewind_records = rng.random_range(0..500);
            let targets = offsets(topic_partitions, |topic_partition| {
                (received.next_offsets.get(topic_partition).copied().unwrap_or(0) - rewind_records).max(0)
            });
            // Seek instead of reassigning the partitions. Reassigning stops the partitions, and if the client
            // is closed at that moment, librdkafka stops them twice and aborts
            // (`rd_kafka_assignment_partition_stopped`, as of 2.12.1). After this call returns, records that
            // were fetched earlier are not delivered.
            client.seek_partitions(targets, Duration::ZERO).expect("seeking in assigned partitions succeeds");
        }
    }
    shared.recorder.record_polls(received.polls);
    received.errors
}

fn offsets(
    topic_partitions: &[TopicPartition],
    offset: impl Fn(&TopicPartition) -> i64,
) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    for topic_partition in topic_partitions {
        let position = Offset::Offset(offset(topic_partition));
        list.add_partition_offset(&topic_partition.0, topic_partition.1, position)
            .expect("a valid partition");
    }
    list
}

/// The report of one consumer group member.
#[derive(Debug, Clone, Default)]
pub struct MemberReport {
    /// Number of times the member's assignment changed.
    pub rebalances: u64,
    /// The highest acknowledged offset commit for each partition.
    pub commits: BTreeMap<TopicPartition, i64>,
    /// Errors that the member received instead of records.
    pub errors: Vec<String>,
}

/// A member of the group that reads all topics.
#[derive(Debug)]
pub(super) struct Member {
    rebalances: Arc<AtomicU64>,
    thread: JoinHandle<MemberReport>,
}

impl Member {
    pub(super) fn start(id: u32, group: &str, options: &Options, shared: &Arc<Shared>) -> Self {
        let mut config = client_config(&options.bootstrap, &format!("member-{id}"));
        config
            .set("group.id", group)
            .set("enable.auto.commit", "false")
            .set("auto.offset.reset", "earliest")
            .set("session.timeout.ms", "30000")
            .set("heartbeat.interval.ms", "500")
            .set("fetch.wait.max.ms", "100");
        let rebalances = Arc::new(AtomicU64::new(0));
        let context = RebalanceCounter { rebalances: Arc::clone(&rebalances) };
        let client: BaseConsumer<RebalanceCounter> =
            config.create_with_context(context).expect("a consumer can be created");
        let topics: Vec<String> = options.topics.iter().map(|(topic, _)| topic.clone()).collect();
        let (shared, counter) = (Arc::clone(shared), Arc::clone(&rebalances));
        let thread = std::thread::spawn(move || read_as_member(id, &client, &topics, &shared, &counter));
        Self { rebalances, thread }
    }

    pub(super) fn rebalances(&self) -> u64 {
        self.rebalances.load(Ordering::SeqCst)
    }

    pub(super) fn join(self) -> MemberReport {
        self.thread.join().expect("the member thread does not panic")
    }
}

fn read_as_member(
    id: u32,
    client: &BaseConsumer<RebalanceCounter>,
    topics: &[String],
    shared: &Shared,
    rebalances: &AtomicU64,
) -> MemberReport {
    let topics: Vec<&str> = topics.iter().map(String::as_str).collect();
    client.subscribe(&topics).expect("a group can be joined");
    let (mut received, mut report) = (Received::default(), MemberReport::default());
    let mut commit_at = Instant::now() + COMMIT_INTERVAL;
    let mut end = None;
    while end.is_none_or(|end| Instant::now() < end) {
        if end.is_none() && shared.stopping.load(Ordering::SeqCst) {
            end = Some(Instant::now() + DRAIN_TIME);
        }
        let polled = client.poll(POLL_TIMEOUT);
        // Rebalance callbacks run inside poll, before it returns a record.
        let assignment = rebalances.load(Ordering::SeqCst);
        if let Some(polled) = polled {
            received.record_poll(shared, id, assignment, polled);
        }
        if Instant::now() > commit_at {
            commit_at = Instant::now() + COMMIT_INTERVAL;
            commit(client, &mut report);
        }
    }
    commit(client, &mut report);
    report.rebalances = rebalances.load(Ordering::SeqCst);
    report.errors = received.errors;
    shared.recorder.record_polls(received.polls);
    report
}

/// Commits the current positions. A rejected commit is not an error, because a rebalance may have moved the
/// partitions to another member.
fn commit(client: &BaseConsumer<RebalanceCounter>, report: &mut MemberReport) {
    let Ok(positions) = client.position() else { return };
    let mut list = TopicPartitionList::new();
    for element in positions.elements() {
        if let Offset::Offset(offset) = element.offset() {
            let added =
                list.add_partition_offset(element.topic(), element.partition(), Offset::Offset(offset));
            added.expect("a valid partition");
        }
    }
    if list.count() == 0 || client.commit(&list, CommitMode::Sync).is_err() {
        return;
    }
    for element in list.elements() {
        if let Offset::Offset(offset) = element.offset() {
            let topic_partition = (element.topic().to_string(), element.partition());
            let highest = report.commits.entry(topic_partition).or_default();
            *highest = (*highest).max(offset);
        }
    }
}

/// Fetches a group's committed offsets with a client that was never a member.
pub(super) fn fetch_committed_offsets(
    bootstrap: &str,
    group: &str,
    topic_partitions: &[TopicPartition],
) -> BTreeMap<TopicPartition, i64> {
    let mut config = client_config(bootstrap, "committed");
    let client: BaseConsumer = config.set("group.id", group).create().expect("a consumer can be created");
    let mut list = TopicPartitionList::new();
    for (topic, partition) in topic_partitions {
        list.add_partition(topic, *partition);
    }
    let requested_at = Instant::now();
    let response = loop {
        match client.committed_offsets(list.clone(), OFFSET_FETCH_TIMEOUT) {
            Ok(response) => break response,
            // Retry while the coordinator moves or loads, because librdkafka leaves the retry to its caller.
            Err(_) if requested_at.elapsed() < OFFSET_FETCH_TIMEOUT => {}
            Err(error) => panic!("cannot fetch the committed offsets: {error}"),
        }
        std::thread::sleep(Duration::from_millis(50));
    };
    let offset = |element: &rdkafka::topic_partition_list::TopicPartitionListElem<'_>| match element.offset()
    {
        Offset::Offset(offset) => Some(((element.topic().to_string(), element.partition()), offset)),
        _ => None,
    };
    response.elements().iter().filter_map(offset).collect()
}
