//! Produce mode. Each client consists of one librdkafka producer and one thread that receives its delivery
//! reports. Without a rate, the thread sends a task's next message as soon as the previous one is delivered.
//! With a rate, a pacer thread sends messages on the schedule.
//!
//! The thread's state is in a thread-local, where the delivery callback accesses it. librdkafka runs the
//! callback on the polling thread, so no lock is needed and nothing is shared.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rdkafka::ClientConfig;
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, DeliveryResult, Producer};

use crate::cli::Options;
use crate::client::{DeliveryContext, metadata, producer_config};
use crate::outbox::{MessageSender, Permits, SendOutcome, pace};
use crate::payload::read_header;
use crate::run::{Event, Run, spawn};
use crate::schedule::{Schedule, Window};
use crate::stats::{Part, Recorder};
use crate::validation::{Checker, SequenceSet};

/// Timeout of one poll for deliveries. Callbacks run immediately, so this only limits how late the end of the
/// run is noticed.
const POLL_TIMEOUT: Duration = Duration::from_millis(20);

/// Result of one client, collected from its delivery reports or, in round-trip mode, from the messages that
/// it consumed.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Acknowledged sequence numbers. Set only with `--validate`.
    pub acknowledged: Option<SequenceSet>,
    /// Validation state of the messages that the client consumed in round-trip mode. Set only with
    /// `--validate`.
    pub checker: Option<Checker>,
    /// Distinct error messages.
    pub errors: BTreeSet<String>,
}

thread_local! {
    static CLIENT: RefCell<Option<Client>> = const { RefCell::new(None) };
}

/// The trigger for a client's next message.
enum SendMode {
    /// Closed loop: send as soon as a task is idle.
    ClosedLoop { outbox: MessageSender, idle: u32, outstanding: u32 },
    /// Open loop: the pacer sends on the schedule.
    OpenLoop(Arc<Permits>),
}

struct Client {
    run: Arc<Run>,
    window: Window,
    recorder: Recorder,
    send_mode: SendMode,
    acknowledged: Option<SequenceSet>,
    errors: BTreeSet<String>,
}

impl Client {
    fn on_delivery(&mut self, result: &DeliveryResult<'_>, intended_ns: u64) {
        let now_ns = self.run.clock.now_ns();
        match result {
            Ok(message) => {
                self.recorder.complete(now_ns, intended_ns, message.payload().map_or(0, <[u8]>::len));
                self.record_acknowledged(message.payload());
            }
            Err((error, _)) => {
                self.recorder.fail(now_ns);
                self.errors.insert(error.to_string());
            }
        }
        match &mut self.send_mode {
            SendMode::OpenLoop(permits) => permits.release(),
            SendMode::ClosedLoop { idle, outstanding, .. } => {
                *outstanding -= 1;
                *idle += 1;
                self.send_for_idle_tasks();
            }
        }
    }

    fn record_acknowledged(&mut self, value: Option<&[u8]>) {
        if let Some(acknowledged) = &mut self.acknowledged
            && let Ok(header) = read_header(value.unwrap_or(&[]))
        {
            acknowledged.insert(header.sequence);
        }
    }

    /// Gives each idle task its next message.
    fn send_for_idle_tasks(&mut self) {
        let SendMode::ClosedLoop { outbox: message_sender, idle, outstanding } = &mut self.send_mode else {
            return;
        };
        while *idle > 0 {
            let now_ns = self.run.clock.now_ns();
            if !self.run.try_admit_message(self.window, now_ns) {
                return;
            }
            match message_sender.send(now_ns) {
                SendOutcome::Queued => {
                    *idle -= 1;
                    *outstanding += 1;
                }
                SendOutcome::QueueFull => return,
                SendOutcome::Rejected => {
                    self.recorder.fail(now_ns);
                    return;
                }
            }
        }
    }

    fn outstanding_count(&self) -> u32 {
        match &self.send_mode {
            SendMode::ClosedLoop { outstanding, .. } => *outstanding,
            SendMode::OpenLoop(permits) => permits.acquired_count(),
        }
    }

    /// Counts all outstanding messages as failed. Called when librdkafka has not reported on them within
    /// `timeout` after the last send.
    fn fail_outstanding(&mut self, timeout: Duration) {
        let (count, now_ns) = (self.outstanding_count(), self.run.clock.now_ns());
        (0..count).for_each(|_| self.recorder.fail(now_ns));
        self.errors
            .insert(format!("some messages were neither acknowledged nor rejected within {timeout:?}"));
    }

    /// Returns whether sending has ended.
    fn has_ended(&self) -> bool {
        self.run.has_ended(self.window)
    }
}

/// Passes a delivery report to the client of this thread.
fn on_delivery(result: &DeliveryResult<'_>, intended_ns: u64) {
    CLIENT.with_borrow_mut(|client| {
        if let Some(client) = client {
            client.on_delivery(result, intended_ns);
        }
    });
}

/// Creates a producer and fetches its metadata, so that connecting is not part of the measurement.
pub fn connected_producer(
    options: &Options,
    context: DeliveryContext,
) -> Result<Arc<BaseProducer<DeliveryContext>>> {
    connected_producer_with_config(&producer_config(options), options, context)
}

/// Like [`connected_producer`], with the given configuration.
pub fn connected_producer_with_config(
    config: &ClientConfig,
    options: &Options,
    context: DeliveryContext,
) -> Result<Arc<BaseProducer<DeliveryContext>>> {
    let producer: BaseProducer<DeliveryContext> =
        config.create_with_context(context).context("cannot create a producer")?;
    metadata(producer.client(), options, Some(&options.topic))?;
    Ok(Arc::new(producer))
}

/// Returns the number of tasks of client `client`, which is its share of `options.concurrency`.
pub fn client_task_count(options: &Options, client: u32) -> u32 {
    options.concurrency / options.clients + u32::from(client < options.concurrency % options.clients)
}

/// Starts the run's producer threads. Each thread records its measurements under `part`, and sends
/// `Event::Done` when it finishes.
pub fn start(options: &Options, run: &Arc<Run>, part: Part) -> Result<Vec<thread::JoinHandle<Outcome>>> {
    let producers: Vec<_> = (0..options.clients)
        .map(|client| Ok((client, connected_producer(options, DeliveryContext::new(on_delivery))?)))
        .collect::<Result<_>>()?;
    run.register_producers(options.clients);
    let window = run.begin();
    let spawn_client = |(client, producer)| {
        let (options, run) = (options.clone(), Arc::clone(run));
        spawn(format!("produce-{client}"), move || {
            let recorder = run.recorder(part, window);
            let outcome = produce(&options, &run, client, producer, window, recorder);
            run.mark_producer_finished();
            run.notify(Event::Done(Ok(())));
            outcome
        })
    };
    producers.into_iter().map(spawn_client).collect()
}

fn produce(
    options: &Options,
    run: &Arc<Run>,
    client: u32,
    producer: Arc<BaseProducer<DeliveryContext>>,
    window: Window,
    recorder: Recorder,
) -> Outcome {
    let message_sender = MessageSender::new(Arc::clone(&producer), Arc::clone(run), options, client);
    let tasks = client_task_count(options, client);
    let (send_mode, pacer) = match Schedule::from_options(options, window, client, options.clients) {
        None => (SendMode::ClosedLoop { outbox: message_sender, idle: tasks, outstanding: 0 }, None),
        Some(schedule) => {
            let permits = Permits::new(tasks);
            let pacer = spawn_pacer(message_sender, schedule, window, &permits);
            (SendMode::OpenLoop(permits), Some(pacer))
        }
    };
    let state = Client {
        run: Arc::clone(run),
        window,
        recorder,
        send_mode,
        acknowledged: options.validate.then(SequenceSet::default),
        errors: BTreeSet::new(),
    };
    CLIENT.set(Some(state));
    receive_deliveries(options, &producer, pacer);
    let state = CLIENT.take().expect("only this function removes the thread's client");
    state.recorder.finish();
    Outcome { acknowledged: state.acknowledged, checker: None, errors: state.errors }
}

/// Spawns a thread that sends on the schedule. The thread returns the number of messages that the client
/// rejected.
pub fn spawn_pacer(
    mut message_sender: MessageSender,
    mut schedule: Schedule,
    window: Window,
    permits: &Arc<Permits>,
) -> thread::JoinHandle<u64> {
    let permits = Arc::clone(permits);
    thread::spawn(move || pace(&mut message_sender, &mut schedule, window, &permits))
}

/// Polls until no message is outstanding or the message timeout has passed.
fn receive_deliveries(
    options: &Options,
    producer: &BaseProducer<DeliveryContext>,
    pacer: Option<thread::JoinHandle<u64>>,
) {
    let mut pacer = pacer;
    let mut drain_deadline = None;
    with_client(Client::send_for_idle_tasks);
    loop {
        producer.poll(POLL_TIMEOUT);
        let rejected_count = match pacer.take_if(|handle| handle.is_finished()) {
            Some(handle) => handle.join().unwrap_or(0),
            None => 0,
        };
        let (has_ended, outstanding_count) = with_client(|client| {
            let now_ns = client.run.clock.now_ns();
            client.recorder.advance(now_ns);
            (0..rejected_count).for_each(|_| client.recorder.fail(now_ns));
            client.send_for_idle_tasks();
            (client.has_ended(), client.outstanding_count())
        });
        if !has_ended || pacer.is_some() {
            continue;
        }
        let timeout = Duration::from_millis(options.message_timeout_ms.into());
        let deadline = *drain_deadline.get_or_insert_with(|| Instant::now() + timeout);
        if outstanding_count == 0 {
            return;
        }
        if Instant::now() > deadline {
            with_client(|client| client.fail_outstanding(timeout));
            return;
        }
    }
}

fn with_client<T>(action: impl FnOnce(&mut Client) -> T) -> T {
    CLIENT.with_borrow_mut(|client| {
        action(client.as_mut().expect("the client is set for the lifetime of the thread"))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use clap::Parser;

    #[test]
    fn messages_without_a_delivery_report_count_as_failed() {
        let options = Options::parse_from(["chronik-bench", "-w", "0", "--message-timeout-ms", "1"]);
        let (sender, events) = mpsc::channel();
        let run = Run::new(&options, sender);
        let window = run.begin();
        let permits = Permits::new(3);
        assert!(permits.try_acquire() && permits.try_acquire());
        let client = Client {
            run: Arc::clone(&run),
            window,
            recorder: run.recorder(Part::Main, window),
            send_mode: SendMode::OpenLoop(permits),
            acknowledged: None,
            errors: BTreeSet::new(),
        };
        CLIENT.set(Some(client));
        run.stop();
        // This producer has sent nothing, so the two outstanding messages never get a delivery report.
        let producer: BaseProducer<DeliveryContext> =
            ClientConfig::new().create_with_context(DeliveryContext::new(on_delivery)).unwrap();
        receive_deliveries(&options, &producer, None);
        let client = CLIENT.take().unwrap();
        client.recorder.finish();
        let failures = |event| match event {
            Event::Sample(sample) => sample.failure_count,
            _ => 0,
        };
        assert_eq!(events.try_iter().map(failures).sum::<u64>(), 2);
        let errors: Vec<_> = client.errors.into_iter().collect();
        assert_eq!(errors, ["some messages were neither acknowledged nor rejected within 1ms"]);
    }
}
