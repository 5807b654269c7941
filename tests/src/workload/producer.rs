//! A rate-limited, idempotent producer that records every send and its outcome.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rdkafka::ClientContext;
use rdkafka::bindings::{rd_kafka_message_status, rd_kafka_msg_status_t};
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::message::{DeliveryResult, Message};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _, ProducerContext};

use super::{Options, Shared, client_config};
use crate::history::{Outcome, Send, TopicPartition};

/// Maximum number of unacknowledged records per producer. The limit bounds memory use, and ensures that the
/// records in flight during a fault were sent recently.
const OUTSTANDING_MAX: i32 = 500;
/// Time within which every outstanding record is acknowledged or times out in the client.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(130);
/// Delivery timeout of a record. No fault lasts this long.
const MESSAGE_TIMEOUT_MS: &str = "120000";
/// Size of each producer's value range. A producer's values start at its id times this number.
const VALUES_PER_PRODUCER: u64 = 1 << 40;

/// Environment variable that sets librdkafka's `debug` for the producers, such as `eos`. Their debug output
/// goes to stderr.
const DEBUG_VARIABLE: &str = "CHRONIK_CLIENT_DEBUG";

/// One producer.
#[derive(Debug)]
pub struct Producer {
    thread: JoinHandle<Vec<String>>,
}

/// A client context that records the outcomes from librdkafka's delivery callbacks.
struct DeliveryRecorder {
    id: u32,
    shared: Arc<Shared>,
    sends_and_errors: Mutex<(Vec<Send>, Vec<String>)>,
}

impl ClientContext for DeliveryRecorder {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        if std::env::var_os(DEBUG_VARIABLE).is_some() {
            eprintln!("producer {} at {:?}: {facility}: {message}", self.id, self.shared.recorder.now());
        }
    }

    fn error(&self, _: rdkafka::error::KafkaError, _: &str) {}
}

impl ProducerContext for DeliveryRecorder {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, index: usize) {
        let completed = self.shared.recorder.now();
        let mut sends = self.sends_and_errors.lock().unwrap_or_else(PoisonError::into_inner);
        let outcome = match result {
            Ok(message) => {
                self.shared.acknowledged.fetch_add(1, Ordering::Relaxed);
                Outcome::Acknowledged(Some(message.offset()).filter(|offset| *offset >= 0))
            }
            Err((error, message)) => {
                // SAFETY: librdkafka owns the message and keeps it alive for the duration of this callback.
                let status = unsafe { rd_kafka_message_status(message.ptr()) };
                let value = sends.0[index].value;
                sends.1.push(format!("record {value}: {error} ({status:?})"));
                match status {
                    rd_kafka_msg_status_t::RD_KAFKA_MSG_STATUS_NOT_PERSISTED => Outcome::Rejected,
                    _ => Outcome::Unknown,
                }
            }
        };
        let send = &mut sends.0[index];
        (send.completed_at, send.outcome) = (completed, outcome);
    }
}

impl Producer {
    pub(super) fn start(
        id: u32,
        options: &Options,
        topic_partitions: &[TopicPartition],
        shared: &Arc<Shared>,
    ) -> Self {
        let mut config = client_config(&options.bootstrap, &format!("producer-{id}"));
        config
            .set("enable.idempotence", "true")
            .set("acks", "all")
            .set("linger.ms", "1")
            .set("request.timeout.ms", "3000")
            .set("message.timeout.ms", MESSAGE_TIMEOUT_MS)
            .set("retry.backoff.ms", "50");
        if let Ok(debug) = std::env::var(DEBUG_VARIABLE) {
            config.set("debug", debug).set_log_level(RDKafkaLogLevel::Debug);
        }
        for (name, value) in &options.producer_configs {
            config.set(name, value);
        }
        let delivery_recorder =
            DeliveryRecorder { id, shared: Arc::clone(shared), sends_and_errors: Mutex::default() };
        let client: BaseProducer<DeliveryRecorder> =
            config.create_with_context(delivery_recorder).expect("a producer can be created");
        let worker = Worker {
            id,
            client,
            topic_partitions: topic_partitions.to_vec(),
            interval: Duration::from_secs(1) / options.records_per_second.max(1),
            value_bytes: options.value_bytes.max(8),
            shared: Arc::clone(shared),
        };
        Self { thread: std::thread::spawn(move || worker.run()) }
    }

    /// Waits for the producer to finish and returns the errors that it received.
    pub(super) fn join(self) -> Vec<String> {
        self.thread.join().expect("the producer thread does not panic")
    }
}

struct Worker {
    id: u32,
    client: BaseProducer<DeliveryRecorder>,
    topic_partitions: Vec<TopicPartition>,
    interval: Duration,
    value_bytes: usize,
    shared: Arc<Shared>,
}

impl Worker {
    fn run(self) -> Vec<String> {
        let mut next_at = Instant::now();
        let mut count: u64 = 0;
        while !self.shared.stopping.load(Ordering::SeqCst) {
            self.client.poll(next_at.saturating_duration_since(Instant::now()));
            if Instant::now() >= next_at && self.client.in_flight_count() < OUTSTANDING_MAX {
                self.send(count);
                count += 1;
                next_at += self.interval;
            } else if Instant::now() >= next_at {
                self.client.poll(Duration::from_millis(5));
                // Skip the sends that were missed instead of catching up.
                next_at = Instant::now();
            }
        }
        // Records that are still unacknowledged after the flush keep the outcome `Unknown`.
        let _ = self.client.flush(FLUSH_TIMEOUT);
        let (sends, errors) = {
            let mut sends =
                self.client.context().sends_and_errors.lock().unwrap_or_else(PoisonError::into_inner);
            std::mem::take(&mut *sends)
        };
        self.shared.recorder.record_sends(sends);
        errors
    }

    fn send(&self, count: u64) {
        let value = u64::from(self.id) * VALUES_PER_PRODUCER + count;
        let partition_index =
            usize::try_from(count % self.topic_partitions.len() as u64).expect("a small number");
        let topic_partition = &self.topic_partitions[partition_index];
        let index = {
            let mut sends =
                self.client.context().sends_and_errors.lock().unwrap_or_else(PoisonError::into_inner);
            sends.0.push(Send {
                producer: self.id,
                topic_partition: topic_partition.clone(),
                value,
                invoked_at: self.shared.recorder.now(),
                completed_at: Duration::MAX,
                outcome: Outcome::Unknown,
            });
            sends.0.len() - 1
        };
        let mut payload = value.to_be_bytes().to_vec();
        payload.resize(self.value_bytes, b'.');
        let record = BaseRecord::<(), [u8], usize>::with_opaque_to(&topic_partition.0, index)
            .partition(topic_partition.1)
            .payload(payload.as_slice());
        if let Err((error, _)) = self.client.send(record) {
            let mut sends =
                self.client.context().sends_and_errors.lock().unwrap_or_else(PoisonError::into_inner);
            sends.0[index].outcome = Outcome::Rejected;
            sends.1.push(format!("record {value}: {error}"));
        }
    }
}
