//! Round-trip mode. A task's message is complete when a consumer has received it. Only then can the task send
//! its next message: immediately without `--rate-limit`, and on the schedule with it.
//!
//! Each client has two threads. One polls the producer, only to detect failures. The other consumes all
//! partitions, records the measurements and sends the messages. A client also receives the other clients'
//! messages and ignores them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use rdkafka::producer::{BaseProducer, DeliveryResult};

use crate::cli::Options;
use crate::client::DeliveryContext;
use crate::outbox::{MessageSender, Permits, SendOutcome};
use crate::payload::{Header, read_header};
use crate::produce::{Outcome, client_task_count, connected_producer, spawn_pacer};
use crate::run::{Event, Run, spawn};
use crate::schedule::{Schedule, Window};
use crate::source::{ReceivedRecord, RecordSource};
use crate::stats::{Part, Recorder};
use crate::topic::query_end_offsets;
use crate::validation::Checker;

const POLL_TIMEOUT: Duration = Duration::from_millis(20);

enum SendMode {
    ClosedLoop { outbox: MessageSender, idle: u32 },
    OpenLoop { permits: Arc<Permits>, pacer: Option<JoinHandle<u64>> },
}

struct Client {
    run: Arc<Run>,
    id: u32,
    window: Window,
    recorder: Recorder,
    send_mode: SendMode,
    outstanding_max: u32,
    checker: Option<Checker>,
    /// One error message per failed delivery.
    failures: Receiver<String>,
    errors: BTreeSet<String>,
}

/// Starts the clients. Each client sends `Event::Done` when it finishes.
pub fn start(options: &Options, run: &Arc<Run>, partitions: i32) -> Result<Vec<JoinHandle<Outcome>>> {
    let start_offsets = query_end_offsets(options, partitions)?;
    let mut clients = Vec::new();
    for id in 0..options.clients {
        let (failure_sender, failures) = mpsc::channel();
        let on_delivery = move |result: &DeliveryResult<'_>, _intended_ns| {
            if let Err((error, _)) = result {
                // The receiver is dropped when the client finishes.
                let _ = failure_sender.send(error.to_string());
            }
        };
        let producer = connected_producer(options, DeliveryContext::new(on_delivery))?;
        clients.push((
            id,
            failures,
            producer,
            RecordSource::for_all_partitions(options, run.clock, &start_offsets)?,
        ));
    }
    let window = run.begin();
    let spawn_client = |(id, failures, producer, mut source)| {
        let (options, run) = (options.clone(), Arc::clone(run));
        let work = move || {
            let client = Client::new(&options, &run, (id, window), failures, &producer);
            let stop_polling = poll_in_background(&producer);
            let (result, outcome) = client.receive(&options, &mut source);
            stop_polling.store(true, Ordering::Release);
            run.notify(Event::Done(result));
            outcome
        };
        spawn(format!("round-trip-{id}"), work)
    };
    clients.into_iter().map(spawn_client).collect()
}

/// Returns the error to report when a client does not consume its own messages in time.
pub fn round_trip_timeout(timeout: Duration) -> anyhow::Error {
    anyhow!("some messages were sent but were not consumed within {timeout:?}")
}

fn poll_in_background(producer: &Arc<BaseProducer<DeliveryContext>>) -> Arc<AtomicBool> {
    let stop = Arc::new(AtomicBool::new(false));
    let (stopped, producer) = (Arc::clone(&stop), Arc::clone(producer));
    thread::spawn(move || {
        while !stopped.load(Ordering::Acquire) {
            producer.poll(POLL_TIMEOUT);
        }
    });
    stop
}

impl Client {
    fn new(
        options: &Options,
        run: &Arc<Run>,
        (id, window): (u32, Window),
        failures: Receiver<String>,
        producer: &Arc<BaseProducer<DeliveryContext>>,
    ) -> Self {
        let message_sender = MessageSender::new(Arc::clone(producer), Arc::clone(run), options, id);
        let tasks = client_task_count(options, id);
        let send_mode = match Schedule::from_options(options, window, id, options.clients) {
            None => SendMode::ClosedLoop { outbox: message_sender, idle: tasks },
            Some(schedule) => {
                let permits = Permits::new(tasks);
                let pacer = Some(spawn_pacer(message_sender, schedule, window, &permits));
                SendMode::OpenLoop { permits, pacer }
            }
        };
        Self {
            run: Arc::clone(run),
            id,
            window,
            recorder: run.recorder(Part::Main, window),
            send_mode,
            outstanding_max: tasks,
            checker: options.validate.then(|| Checker::for_client(run.id, id)),
            failures,
            errors: BTreeSet::new(),
        }
    }

    fn receive(mut self, options: &Options, source: &mut RecordSource) -> (Result<()>, Outcome) {
        let timeout = Duration::from_millis(options.message_timeout_ms.into());
        let mut drain_deadline = None;
        self.send_for_idle_tasks();
        let result = loop {
            let polled = source.poll(|record| {
                self.on_record(&record);
                true
            });
            if let Err(error) = polled {
                break Err(error);
            }
            self.record_failures();
            self.recorder.advance(self.run.clock.now_ns());
            if !self.poll_has_ended() {
                continue;
            }
            let deadline = *drain_deadline.get_or_insert_with(|| Instant::now() + timeout);
            if !self.has_outstanding() {
                break Ok(());
            }
            if Instant::now() > deadline {
                break Err(round_trip_timeout(timeout));
            }
        };
        if result.is_err() {
            // Stop this client's pacer.
            self.run.stop();
        }
        self.recorder.finish();
        (result, Outcome { acknowledged: None, checker: self.checker, errors: self.errors })
    }

    fn on_record(&mut self, record: &ReceivedRecord<'_>) {
        let header = match &mut self.checker {
            Some(checker) => checker.check_record(record.partition, record.value),
            None => read_header(record.value).ok(),
        };
        let Some(Header { run, client, intended_wall_ns, .. }) = header else { return };
        if run != self.run.id || client != self.id {
            return;
        }
        let intended_ns = self.run.clock.run_time_of_wall_ns(intended_wall_ns);
        self.recorder.complete(record.received_ns, intended_ns, record.value.len());
        self.release_task();
    }

    fn record_failures(&mut self) {
        while let Ok(error) = self.failures.try_recv() {
            self.recorder.fail(self.run.clock.now_ns());
            self.errors.insert(error);
            self.release_task();
        }
        self.send_for_idle_tasks();
    }

    fn release_task(&mut self) {
        match &mut self.send_mode {
            SendMode::OpenLoop { permits, .. } => permits.release(),
            SendMode::ClosedLoop { idle, .. } => {
                *idle += 1;
                self.send_for_idle_tasks();
            }
        }
    }

    fn send_for_idle_tasks(&mut self) {
        let SendMode::ClosedLoop { outbox: message_sender, idle } = &mut self.send_mode else { return };
        while *idle > 0 {
            let now_ns = self.run.clock.now_ns();
            if !self.run.try_admit_message(self.window, now_ns) {
                return;
            }
            match message_sender.send(now_ns) {
                SendOutcome::Queued => *idle -= 1,
                SendOutcome::QueueFull => return,
                SendOutcome::Rejected => {
                    self.recorder.fail(now_ns);
                    return;
                }
            }
        }
    }

    fn poll_has_ended(&mut self) -> bool {
        let is_over = self.run.has_ended(self.window);
        let SendMode::OpenLoop { pacer, .. } = &mut self.send_mode else { return is_over };
        if let Some(handle) = pacer.take_if(|handle| handle.is_finished()) {
            let rejected = handle.join().unwrap_or(0);
            (0..rejected).for_each(|_| self.recorder.fail(self.run.clock.now_ns()));
        }
        is_over && pacer.is_none()
    }

    fn has_outstanding(&self) -> bool {
        match &self.send_mode {
            SendMode::ClosedLoop { idle, .. } => *idle < self.outstanding_max,
            SendMode::OpenLoop { permits, .. } => permits.acquired_count() > 0,
        }
    }
}
