//! Transactional producing: each client sends `--transaction-size` messages, commits, and starts the next
//! transaction. A message is complete when its transaction commits, and its latency includes the commit.
//!
//! Each client has two threads. One sends the messages, waits for their delivery reports and commits. The
//! other polls for the delivery reports. librdkafka's commit would also wait for the deliveries, but it
//! checks for their completion only ten times per second.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rdkafka::error::KafkaError;
use rdkafka::producer::{BaseProducer, DeliveryResult, Producer};

use crate::cli::Options;
use crate::client::{DeliveryContext, producer_config};
use crate::outbox::{MessageSender, SendOutcome};
use crate::produce::{Outcome, connected_producer_with_config};
use crate::run::{Event, Run, spawn};
use crate::schedule::{Pacing, Window};
use crate::stats::{Part, Recorder};
use crate::validation::SequenceSet;

/// Timeout for finding the transaction coordinator.
const INIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of one attempt to end a transaction. A commit is retried for up to `--message-timeout-ms`.
const END_TXN_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of one poll for deliveries. Deliveries are reported immediately, so this only limits how late the
/// end of the run is noticed.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);

/// One client.
struct Client {
    run: Arc<Run>,
    window: Window,
    recorder: Recorder,
    producer: Arc<BaseProducer<DeliveryContext>>,
    message_sender: MessageSender,
    pacing: Pacing,
    options: Options,
    delivery_tracker: Arc<DeliveryTracker>,
    sent_count: u64,
    outcome: Outcome,
}

/// Delivery progress of a client.
#[derive(Default)]
struct DeliveryTracker {
    progress: Mutex<Progress>,
    all_delivered: Condvar,
}

#[derive(Default)]
struct Progress {
    count: u64,
    /// Number of deliveries that the client is waiting for.
    awaited_count: u64,
    failures: BTreeSet<String>,
}

impl DeliveryTracker {
    fn record_delivery(&self, failure: Option<String>) {
        let mut progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        progress.count += 1;
        progress.failures.extend(failure);
        if progress.count == progress.awaited_count {
            self.all_delivered.notify_one();
        }
    }

    /// Waits until the total number of deliveries reaches `awaited_count`. Returns the errors of failed deliveries.
    fn wait_for(&self, awaited_count: u64, timeout: Duration) -> BTreeSet<String> {
        let mut progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        progress.awaited_count = awaited_count;
        let is_incomplete = |progress: &mut Progress| progress.count < awaited_count;
        let wait_result = self.all_delivered.wait_timeout_while(progress, timeout, is_incomplete);
        let (mut progress, _) = wait_result.unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut progress.failures)
    }
}

/// A client's number, producer and delivery progress.
type PreparedClient = (u32, Arc<BaseProducer<DeliveryContext>>, Arc<DeliveryTracker>);

fn prepare(options: &Options, run: &Run, client: u32) -> Result<PreparedClient> {
    let delivery_tracker = Arc::new(DeliveryTracker::default());
    let shared = Arc::clone(&delivery_tracker);
    let on_delivery = move |result: &DeliveryResult<'_>, _intended_ns| {
        shared.record_delivery(result.as_ref().err().map(|(error, _)| error.to_string()));
    };
    let mut config = producer_config(options);
    config.set("transactional.id", format!("chronik-bench-{:x}-{client}", run.id));
    let producer = connected_producer_with_config(&config, options, DeliveryContext::new(on_delivery))?;
    producer.init_transactions(INIT_TIMEOUT).context("cannot initialize transactions")?;
    Ok((client, producer, delivery_tracker))
}

/// Starts the run's producers, as [`crate::produce::start`] does.
pub fn start(
    options: &Options,
    run: &Arc<Run>,
    transaction_size: usize,
    part: Part,
) -> Result<Vec<JoinHandle<Outcome>>> {
    // Prepare the producers in parallel, because each takes half a second to find its coordinator.
    let producers: Vec<_> = thread::scope(|scope| {
        let prepare = |client| scope.spawn(move || prepare(options, run, client));
        let preparing: Vec<_> = (0..options.clients).map(prepare).collect();
        preparing
            .into_iter()
            .map(|thread| {
                thread.join().unwrap_or_else(|_| unreachable!("a panic in any thread aborts the process"))
            })
            .collect()
    });
    let producers: Vec<PreparedClient> = producers.into_iter().collect::<Result<_>>()?;
    run.register_producers(options.clients);
    let window = run.begin();
    let spawn_client = |(number, producer, delivery_tracker): PreparedClient| {
        let client = Client {
            message_sender: MessageSender::new(Arc::clone(&producer), Arc::clone(run), options, number),
            pacing: Pacing::new(options, window, number, options.clients),
            run: Arc::clone(run),
            window,
            producer,
            options: options.clone(),
            delivery_tracker,
            sent_count: 0,
            outcome: Outcome {
                acknowledged: options.validate.then(SequenceSet::default),
                checker: None,
                errors: BTreeSet::new(),
            },
            recorder: run.recorder(part, window),
        };
        spawn(format!("transact-{number}"), move || client.run_transactions(transaction_size))
    };
    producers.into_iter().map(spawn_client).collect()
}

impl Client {
    fn run_transactions(mut self, transaction_size: usize) -> Outcome {
        let (producer, has_ended) = (Arc::clone(&self.producer), AtomicBool::new(false));
        let result = thread::scope(|scope| {
            scope.spawn(|| {
                while !has_ended.load(Ordering::Relaxed) {
                    producer.poll(POLL_TIMEOUT);
                }
            });
            let mut result = Ok(true);
            while let Ok(true) = result {
                result = self.run_transaction(transaction_size);
            }
            has_ended.store(true, Ordering::Relaxed);
            result
        });
        if result.is_err() {
            self.run.stop();
        }
        self.recorder.finish();
        self.run.mark_producer_finished();
        self.run.notify(Event::Done(result.map(drop)));
        self.outcome
    }

    /// Runs one transaction. Returns false when the run is over.
    fn run_transaction(&mut self, transaction_size: usize) -> Result<bool> {
        self.producer.begin_transaction().context("cannot begin a transaction")?;
        let first = self.sent_count;
        let mut intended_times_ns = Vec::with_capacity(transaction_size);
        while intended_times_ns.len() < transaction_size
            && let Some(intended_ns) =
                self.run.wait_for_next_send(self.window, &mut self.pacing, &mut self.recorder)
        {
            match self.send(intended_ns) {
                SendOutcome::Queued => intended_times_ns.push(intended_ns),
                SendOutcome::QueueFull | SendOutcome::Rejected => self.recorder.fail(self.run.clock.now_ns()),
            }
        }
        let is_over = intended_times_ns.len() < transaction_size;
        if intended_times_ns.is_empty() {
            self.abort()?;
            return Ok(false);
        }
        let commit_result = self.commit();
        let now_ns = self.run.clock.now_ns();
        if let Err(error) = commit_result {
            self.outcome.errors.insert(error.to_string());
            intended_times_ns.iter().for_each(|_| self.recorder.fail(now_ns));
            self.abort()?;
            return Ok(!is_over);
        }
        for intended_ns in intended_times_ns {
            self.recorder.complete(now_ns, intended_ns, self.options.message_size);
        }
        if let Some(acknowledged) = &mut self.outcome.acknowledged {
            for sequence in first..self.sent_count {
                acknowledged.insert(sequence);
            }
        }
        self.recorder.advance(now_ns);
        Ok(!is_over)
    }

    /// Sends one message, waiting while the client's queue is full.
    fn send(&mut self, intended_ns: u64) -> SendOutcome {
        loop {
            match self.message_sender.send(intended_ns) {
                SendOutcome::QueueFull if !self.run.is_stopped() => thread::sleep(Duration::from_millis(1)),
                sent => {
                    self.sent_count += u64::from(sent == SendOutcome::Queued);
                    return sent;
                }
            }
        }
    }

    fn commit(&mut self) -> Result<(), KafkaError> {
        let timeout = Duration::from_millis(self.options.message_timeout_ms.into());
        let deadline = Instant::now() + timeout;
        self.outcome.errors.extend(self.delivery_tracker.wait_for(self.sent_count, timeout));
        // librdkafka counts the last message as in flight until just after its delivery callback. A commit
        // that starts before then waits a long time.
        while self.producer.in_flight_count() > 0 && Instant::now() < deadline {
            thread::sleep(Duration::from_micros(1));
        }
        loop {
            match self.producer.commit_transaction(END_TXN_TIMEOUT) {
                Err(KafkaError::Transaction(error)) if error.is_retriable() && Instant::now() < deadline => {}
                result => return result,
            }
        }
    }

    fn abort(&self) -> Result<()> {
        match self.producer.abort_transaction(END_TXN_TIMEOUT) {
            Err(KafkaError::Transaction(error)) if error.is_fatal() => {
                bail!("fatal error in a transactional producer: {error}")
            }
            result => result.context("cannot abort a transaction"),
        }
    }
}
