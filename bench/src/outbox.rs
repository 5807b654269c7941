//! Sends messages with librdkafka. An [`MessageSender`] combines a producer with the message generator of one
//! client. With `--rate-limit`, a thread called the pacer sends the messages on an open-loop schedule.
//!
//! A message's intended time is passed to librdkafka as the opaque value of its delivery report, so no table
//! of outstanding messages is needed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::{self, Thread};
use std::time::Duration;

use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{BaseProducer, BaseRecord};

use crate::cli::Options;
use crate::client::DeliveryContext;
use crate::message::MessageGenerator;
use crate::run::Run;
use crate::schedule::{LATE_SEND_GRACE_NS, Schedule, Window};

/// Maximum time that the pacer sleeps before it checks whether the run was stopped.
const PACER_SLEEP_MAX: Duration = Duration::from_millis(20);
/// Time to wait before retrying when the client's queue is full.
const QUEUE_FULL_BACKOFF: Duration = Duration::from_millis(1);

/// One client's sending side.
pub struct MessageSender {
    producer: Arc<BaseProducer<DeliveryContext>>,
    run: Arc<Run>,
    topic: String,
    messages: MessageGenerator,
}

/// Result of an attempt to send a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendOutcome {
    /// The client has queued the message and will report its delivery.
    Queued,
    /// The client's queue is full: try again later.
    QueueFull,
    /// The client rejected the message permanently.
    Rejected,
}

impl MessageSender {
    /// Creates the sending side of client `client`.
    pub fn new(
        producer: Arc<BaseProducer<DeliveryContext>>,
        run: Arc<Run>,
        options: &Options,
        client: u32,
    ) -> Self {
        Self {
            producer,
            topic: options.topic.clone(),
            messages: MessageGenerator::new(options, &run, client),
            run,
        }
    }

    /// Sends the next message, whose intended time is `intended_ns`.
    pub fn send(&mut self, intended_ns: u64) -> SendOutcome {
        let message = self.messages.peek(self.run.clock.wall_ns(intended_ns));
        let mut record = BaseRecord::with_opaque_to(&self.topic, intended_ns as usize).payload(message.value);
        if let Some(key) = message.key {
            record = record.key(key);
        }
        match self.producer.send(record) {
            Ok(()) => {
                self.messages.advance();
                SendOutcome::Queued
            }
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), _)) => SendOutcome::QueueFull,
            Err(_) => SendOutcome::Rejected,
        }
    }
}

/// Limits the number of outstanding messages of a client. Shared by the pacer and the delivery callbacks.
pub struct Permits {
    free: AtomicU32,
    total: u32,
    is_pacer_waiting: AtomicBool,
    pacer: std::sync::OnceLock<Thread>,
}

impl Permits {
    /// Creates `total` permits, all free.
    pub fn new(total: u32) -> Arc<Self> {
        Arc::new(Self {
            free: AtomicU32::new(total),
            total,
            is_pacer_waiting: AtomicBool::new(false),
            pacer: std::sync::OnceLock::new(),
        })
    }

    /// Takes a permit if one is free. Only the pacer calls this.
    pub fn try_acquire(&self) -> bool {
        let free = self.free.load(Ordering::Acquire);
        if free > 0 {
            self.free.fetch_sub(1, Ordering::AcqRel);
        }
        free > 0
    }

    /// Returns a permit and wakes the pacer if it is waiting.
    pub fn release(&self) {
        self.free.fetch_add(1, Ordering::AcqRel);
        if self.is_pacer_waiting.swap(false, Ordering::AcqRel)
            && let Some(pacer) = self.pacer.get()
        {
            pacer.unpark();
        }
    }

    /// Returns the number of permits in use.
    pub fn acquired_count(&self) -> u32 {
        self.total - self.free.load(Ordering::Acquire)
    }

    fn wait(&self) {
        self.pacer.get_or_init(thread::current);
        self.is_pacer_waiting.store(true, Ordering::Release);
        // A permit returned before `is_pacer_waiting` was set is seen here. A permit returned later unparks this
        // thread. The timeout is needed only to notice a stopped run.
        if self.free.load(Ordering::Acquire) == 0 {
            thread::park_timeout(PACER_SLEEP_MAX);
        }
        self.is_pacer_waiting.store(false, Ordering::Release);
    }
}

/// Sends messages on the schedule until the window ends. A message that has to wait for a permit is sent late
/// but keeps its intended time.
pub fn pace(
    message_sender: &mut MessageSender,
    schedule: &mut Schedule,
    window: Window,
    permits: &Permits,
) -> u64 {
    let run = Arc::clone(&message_sender.run);
    let mut rejected_count = 0;
    while !run.is_stopped() && schedule.next_ns() < window.end_ns {
        let now_ns = run.clock.now_ns();
        if now_ns >= window.end_ns + LATE_SEND_GRACE_NS {
            break;
        }
        let next_ns = schedule.next_ns();
        if next_ns > now_ns {
            thread::sleep(Duration::from_nanos(next_ns - now_ns).min(PACER_SLEEP_MAX));
            continue;
        }
        if !permits.try_acquire() {
            permits.wait();
            continue;
        }
        let Some(intended_ns) = schedule.take_due(now_ns) else { continue };
        if !run.try_admit_message(window, intended_ns) {
            permits.release();
            break;
        }
        rejected_count += u64::from(send_blocking(message_sender, &run, intended_ns, permits));
    }
    rejected_count
}

/// Sends one message, waiting while the client's queue is full. Returns true if the message was rejected.
fn send_blocking(message_sender: &mut MessageSender, run: &Run, intended_ns: u64, permits: &Permits) -> bool {
    loop {
        match message_sender.send(intended_ns) {
            SendOutcome::Queued => return false,
            SendOutcome::QueueFull if !run.is_stopped() => thread::sleep(QUEUE_FULL_BACKOFF),
            SendOutcome::QueueFull | SendOutcome::Rejected => {
                permits.release();
                return true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_limit_outstanding_messages_and_wake_the_pacer() {
        let permits = Permits::new(2);
        assert!(permits.try_acquire() && permits.try_acquire() && !permits.try_acquire());
        let shared_permits = Arc::clone(&permits);
        let helper = thread::spawn(move || shared_permits.release());
        while !permits.try_acquire() {
            permits.wait();
        }
        helper.join().unwrap();
        assert_eq!(permits.acquired_count(), 2);
        permits.release();
        permits.release();
        assert_eq!(permits.acquired_count(), 0);
    }
}
