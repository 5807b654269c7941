//! Produce mode with the native client. Each client is one thread with an event loop. The loop handles
//! responses, queues the next message of each idle task (or the messages that are due on the schedule), and
//! sends the due batches in one request per leader.
//!
//! Up to five requests are in flight per connection. A retried batch may therefore be stored after a newer
//! one, or stored twice, as with any non-idempotent producer. Because `--validate` checks the order of
//! records, it limits each partition to one batch in flight. With acks=all, `--validate` also makes the
//! producer idempotent.

mod outcome;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::{Context, Result};
use chronik_net::codec::ApiKey;
use chronik_wal::records::partition_of_key;

use super::batch::{Batch, record_bytes};
use super::cluster::Cluster;
use super::partitioner::StickyPartitioner;
use super::producer_id::{ProducerId, request_producer_id};
use super::queue::Queue;
use super::request::{ACKS_ALL, InFlightBatch, acks, produce_request};
use super::{NANOS_PER_MILLISECOND, PRODUCE_VERSION, SLEEP_NS_MAX};
use crate::cli::Options;
use crate::message::MessageGenerator;
use crate::produce::{Outcome, client_task_count};
use crate::run::{Event, Run, spawn};
use crate::schedule::{Pacing, Window};
use crate::stats::{Part, Recorder};
use crate::validation::SequenceSet;

/// Maximum number of in-flight requests per connection, as in the Java client.
const IN_FLIGHT_MAX: usize = 5;
/// Limit on the batch bytes in one request. Kafka accepts 100 MiB by default.
const REQUEST_BYTES_MAX: usize = 16 << 20;

/// The event that completes a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion {
    /// The broker acknowledges the message. The measurement is recorded under the given part of the run.
    Acknowledgement(Part),
    /// The consumer receives the message. The measurement is recorded under [`Part::Main`].
    Receipt,
}

/// The batches of the next request to one leader, at most one per partition.
#[derive(Default)]
struct OutgoingRequest {
    batches: Vec<(usize, Batch)>,
    byte_count: usize,
}

/// One client.
pub struct Producer {
    completion: Completion,
    /// Sequence numbers of the messages that the consumer has not received yet.
    awaiting_receipt: BTreeSet<u64>,
    options: Options,
    run: Arc<Run>,
    window: Window,
    recorder: Recorder,
    cluster: Cluster<Vec<InFlightBatch>>,
    messages: MessageGenerator,
    /// The size of the last message in a batch.
    last_record_bytes: usize,
    pacing: Pacing,
    idle_task_count: u32,
    task_count: u32,
    partitioner: StickyPartitioner,
    queues: Vec<Queue>,
    /// Partitions with something to send.
    pending_partitions: Vec<usize>,
    /// The request being assembled for each channel.
    outgoing: Vec<OutgoingRequest>,
    next_expiry_ns: u64,
    acknowledged: Option<SequenceSet>,
    errors: BTreeSet<String>,
    last_retry_reason: Option<String>,
}

/// A client's connections, and its producer id if it is idempotent.
pub type ProducerConnections = (Cluster<Vec<InFlightBatch>>, Option<ProducerId>);

/// Starts the producer threads. Each thread records its measurements under `part`, and sends `Event::Done`
/// when it finishes.
pub fn start(
    options: &Options,
    run: &Arc<Run>,
    partitions: i32,
    part: Part,
) -> Result<Vec<JoinHandle<Outcome>>> {
    let clients: Vec<_> = (0..options.clients)
        .map(|client| Ok((client, connect(options, run, partitions)?)))
        .collect::<Result<_>>()?;
    run.register_producers(options.clients);
    let window = run.begin();
    let spawn_client = |(client, connections)| {
        let (options, run) = (options.clone(), Arc::clone(run));
        let work = move || {
            let completion = Completion::Acknowledgement(part);
            let mut producer = Producer::new(options, &run, client, connections, (window, completion));
            let result = producer.produce();
            let outcome = producer.finish();
            run.mark_producer_finished();
            run.notify(Event::Done(result));
            outcome
        };
        spawn(format!("produce-{client}"), work)
    };
    clients.into_iter().map(spawn_client).collect()
}

/// Connects a client to the leaders of all partitions.
pub fn connect(options: &Options, run: &Run, partitions: i32) -> Result<ProducerConnections> {
    let mut cluster = Cluster::connect(options, vec![Some(0); partitions as usize], &run.clock)?;
    let is_idempotent = options.validate && acks(options) == ACKS_ALL;
    let producer_id = is_idempotent.then(|| request_producer_id(&mut cluster, run)).transpose()?;
    Ok((cluster, producer_id))
}

impl Producer {
    /// Creates a client that has sent nothing yet.
    pub fn new(
        options: Options,
        run: &Arc<Run>,
        client: u32,
        (cluster, producer_id): ProducerConnections,
        (window, completion): (Window, Completion),
    ) -> Self {
        let partition_count = cluster.partition_count();
        let tasks = client_task_count(&options, client);
        let part = match completion {
            Completion::Acknowledgement(part) => part,
            Completion::Receipt => Part::Main,
        };
        Self {
            window,
            completion,
            awaiting_receipt: BTreeSet::new(),
            recorder: run.recorder(part, window),
            messages: MessageGenerator::new(&options, run, client),
            pacing: Pacing::new(&options, window, client, options.clients),
            last_record_bytes: usize::MAX,
            idle_task_count: tasks,
            task_count: tasks,
            partitioner: StickyPartitioner::new(client, partition_count),
            queues: (0..partition_count).map(|_| Queue::new(producer_id)).collect(),
            pending_partitions: Vec::new(),
            outgoing: Vec::new(),
            next_expiry_ns: 0,
            acknowledged: options.validate.then(SequenceSet::default),
            errors: BTreeSet::new(),
            last_retry_reason: None,
            run: Arc::clone(run),
            cluster,
            options,
        }
    }

    /// Runs the event loop until the window is over and every message has completed or failed.
    fn produce(&mut self) -> Result<()> {
        loop {
            self.step()?;
            if self.is_done() {
                return Ok(());
            }
            self.wait()?;
        }
    }

    /// Runs one loop iteration: handles responses and sends the batches that are due.
    pub fn step(&mut self) -> Result<()> {
        let now_ns = self.run.clock.now_ns();
        self.recorder.advance(now_ns);
        self.cluster.step(now_ns)?;
        while let Some(event) = self.cluster.next_event(now_ns) {
            self.handle(event);
        }
        self.expire(now_ns);
        self.enqueue_for_idle_tasks();
        while self.send_due_batches()? {}
        Ok(())
    }

    /// Sleeps until there is something to do.
    pub fn wait(&mut self) -> Result<()> {
        self.cluster.wait(self.sleep_ns())
    }

    /// Returns whether sending has ended and no message is outstanding.
    pub fn is_done(&self) -> bool {
        self.idle_task_count == self.task_count && self.has_ended()
    }

    /// Submits the measurements and returns the outcome.
    pub fn finish(self) -> Outcome {
        self.recorder.finish();
        Outcome { acknowledged: self.acknowledged, checker: None, errors: self.errors }
    }

    /// Returns whether sending has ended.
    pub fn has_ended(&self) -> bool {
        let is_over = self.pacing.is_over(self.run.clock.now_ns());
        is_over || self.run.is_stopped() || self.run.is_message_count_reached()
    }

    /// Queues the next message of each idle task.
    fn enqueue_for_idle_tasks(&mut self) {
        let now_ns = self.run.clock.now_ns();
        let now_wall_ms = (self.run.clock.wall_ns(now_ns) / NANOS_PER_MILLISECOND) as i64;
        while self.idle_task_count > 0 {
            let Some(intended_ns) = self.pacing.take_due(now_ns) else { break };
            if !self.run.try_admit_message(self.window, intended_ns) {
                break;
            }
            // The loop sleeps while messages would only wait in a batch, so that time counts as their linger.
            let queued_ns = intended_ns.max(now_ns.saturating_sub(self.linger_ns()));
            self.enqueue(intended_ns, (queued_ns, now_wall_ms));
            self.idle_task_count -= 1;
        }
    }

    fn enqueue(&mut self, intended_ns: u64, now: (u64, i64)) {
        let message = self.messages.peek(self.run.clock.wall_ns(intended_ns));
        if self.completion == Completion::Receipt {
            self.awaiting_receipt.insert(message.sequence);
        }
        let partition = match message.key {
            Some(key) => partition_of_key(key, self.queues.len()),
            None => self.partitioner.current(),
        };
        self.last_record_bytes = record_bytes(&message);
        let queue = &mut self.queues[partition];
        let is_batch_full = queue.push(&message, intended_ns, now, self.options.batch_size as usize);
        if !std::mem::replace(&mut queue.is_in_pending_list, true) {
            self.pending_partitions.push(partition);
        }
        self.messages.advance();
        if is_batch_full {
            self.partitioner.on_batch_closed(partition, |other| self.cluster.leader_channel(other).is_some());
        }
    }

    /// Sends the due batches, in at most one request per leader. Returns true if more may be ready to send.
    fn send_due_batches(&mut self) -> Result<bool> {
        let now_ns = self.run.clock.now_ns();
        let linger_ns = self.linger_ns();
        self.outgoing.resize_with(self.cluster.channel_count(), OutgoingRequest::default);
        let mut at = 0;
        while let Some(&partition) = self.pending_partitions.get(at) {
            if let Some(channel) = self.ready_channel(partition, linger_ns, now_ns) {
                self.take_batch(partition, channel)?;
            }
            match self.queues[partition].is_empty() {
                true => {
                    self.queues[partition].is_in_pending_list = false;
                    self.pending_partitions.swap_remove(at);
                }
                false => at += 1,
            }
        }
        let mut has_sent = false;
        for channel in 0..self.outgoing.len() {
            if !self.outgoing[channel].batches.is_empty() {
                let outgoing = std::mem::take(&mut self.outgoing[channel]);
                self.send(channel, outgoing.batches, now_ns);
                has_sent = true;
            }
        }
        Ok(has_sent && !self.pending_partitions.is_empty())
    }

    /// Returns the leader's channel if the partition's next batch can be sent now.
    fn ready_channel(&self, partition: usize, linger_ns: u64, now_ns: u64) -> Option<usize> {
        let queue = &self.queues[partition];
        let channel = self.cluster.leader_channel(partition)?;
        let is_due = queue.due_ns(linger_ns)? <= now_ns;
        let keeps_order = !self.options.validate || queue.in_flight_count == 0;
        let has_capacity = self.cluster.in_flight_count(channel) < IN_FLIGHT_MAX
            && self.outgoing[channel].byte_count < REQUEST_BYTES_MAX;
        (is_due && keeps_order && has_capacity).then_some(channel)
    }

    fn take_batch(&mut self, partition: usize, channel: usize) -> Result<()> {
        let was_open = self.queues[partition].next_is_open();
        let batch = self.queues[partition].take().context("cannot build a batch")?;
        if let Some(batch) = batch {
            self.outgoing[channel].byte_count += batch.bytes.len();
            self.outgoing[channel].batches.push((partition, batch));
            self.queues[partition].in_flight_count += 1;
        }
        if was_open {
            self.partitioner.on_batch_closed(partition, |other| self.cluster.leader_channel(other).is_some());
        }
        Ok(())
    }

    fn send(&mut self, channel: usize, batches: Vec<(usize, Batch)>, now_ns: u64) {
        let acks = acks(&self.options);
        let (request, batch_metadata) = produce_request(&self.options, acks, batches);
        let event = self.cluster.send(
            channel,
            (ApiKey::Produce, PRODUCE_VERSION),
            |header| request.encode(header),
            |frame| batch_metadata.into_in_flight_batches(frame),
            acks != 0,
            now_ns,
        );
        if let Some(event) = event {
            self.handle(event);
        }
    }

    fn linger_ns(&self) -> u64 {
        u64::from(self.options.linger_ms) * NANOS_PER_MILLISECOND
    }

    /// Returns how long the loop can sleep if no socket becomes ready.
    fn sleep_ns(&self) -> u64 {
        let now_ns = self.run.clock.now_ns();
        let linger_ns = self.linger_ns();
        let mut wake_ns = now_ns + SLEEP_NS_MAX;
        let open_bytes =
            self.pending_partitions.iter().map(|partition| self.queues[*partition].open_bytes()).max();
        let capacity = (self.options.batch_size as usize).saturating_sub(open_bytes.unwrap_or(0))
            / self.last_record_bytes;
        if let Some(next_ns) = self.pacing.batch_due_ns(capacity as u64, linger_ns)
            && self.idle_task_count > 0
            && !self.has_ended()
        {
            wake_ns = wake_ns.min(next_ns);
        }
        for partition in &self.pending_partitions {
            // A batch that is due but still queued is waiting for a response or a connection.
            let due_ns = self.queues[*partition].due_ns(linger_ns).unwrap_or(u64::MAX);
            if due_ns > now_ns {
                wake_ns = wake_ns.min(due_ns);
            }
        }
        if now_ns < self.window.end_ns {
            wake_ns = wake_ns.min(self.window.end_ns);
        }
        wake_ns.saturating_sub(now_ns)
    }
}
