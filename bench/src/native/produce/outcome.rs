//! Handles the outcome of sent messages: acknowledgement, receipt, retry, failure or timeout.

use chronik_net::codec::{ErrorCode, ProducePartitionResponse, ProduceResponse};

use super::{Completion, Producer};
use crate::native::batch::PendingMessage;
use crate::native::channel::CompletedRequest;
use crate::native::cluster::Event as ClusterEvent;
use crate::native::request::InFlightBatch;
use crate::native::{NANOS_PER_MILLISECOND, PRODUCE_VERSION};

/// Backoff before a partition's batch is retried.
const RETRY_BACKOFF_NS: u64 = 100 * NANOS_PER_MILLISECOND;
/// Interval between checks for timed-out messages.
const EXPIRY_INTERVAL_NS: u64 = 20 * NANOS_PER_MILLISECOND;

impl Producer {
    /// Records the receipt of one of this client's messages, whose intended time was `intended_ns`. A message
    /// that is received twice counts once.
    pub fn on_receipt(&mut self, sequence: u64, intended_ns: u64, now_ns: u64) {
        if self.awaiting_receipt.remove(&sequence) {
            self.recorder.complete(now_ns, intended_ns, self.options.message_size);
            self.idle_task_count += 1;
        }
    }

    pub(super) fn handle(&mut self, event: ClusterEvent<Vec<InFlightBatch>>) {
        let now_ns = self.run.clock.now_ns();
        match event {
            ClusterEvent::Completed(CompletedRequest { context: batches, response: None }) => {
                batches.into_iter().for_each(|in_flight_batch| self.acknowledge(in_flight_batch, now_ns));
            }
            ClusterEvent::Completed(CompletedRequest { context: batches, response: Some(mut reply) }) => {
                match ProduceResponse::decode(&mut reply, PRODUCE_VERSION) {
                    Ok(response) => self.on_response(batches, &response, now_ns),
                    Err(error) => {
                        let reason = format!("cannot decode the Produce response: {error}");
                        batches
                            .into_iter()
                            .for_each(|in_flight_batch| self.retry(in_flight_batch, &reason, now_ns));
                    }
                }
            }
            ClusterEvent::Disconnected { context: batches, reason } => {
                batches
                    .into_iter()
                    .flatten()
                    .for_each(|in_flight_batch| self.retry(in_flight_batch, &reason, now_ns));
            }
        }
    }

    fn on_response(&mut self, batches: Vec<InFlightBatch>, response: &ProduceResponse, now_ns: u64) {
        let responses: Vec<_> = response.topics.iter().flat_map(|topic| &topic.partitions).collect();
        for (at, in_flight_batch) in batches.into_iter().enumerate() {
            let is_same_partition =
                |reply: &&&ProducePartitionResponse| reply.index as usize == in_flight_batch.partition;
            // Brokers normally list partitions in request order. Search the list only if the partition is not
            // at its expected position.
            let expected_reply = responses.get(at).filter(is_same_partition);
            let Some(reply) = expected_reply.or_else(|| responses.iter().find(is_same_partition)) else {
                self.retry(in_flight_batch, "the Produce response does not include the partition", now_ns);
                continue;
            };
            match reply.error {
                // A duplicate sequence number means that the retried batch is already stored.
                ErrorCode::None | ErrorCode::DuplicateSequenceNumber => {
                    self.acknowledge(in_flight_batch, now_ns)
                }
                error if error.retriable() => {
                    self.cluster.schedule_metadata_refresh(now_ns);
                    self.retry(in_flight_batch, &error.to_string(), now_ns);
                }
                error => {
                    let reason =
                        reply.error_message.as_deref().map_or(String::new(), |text| format!(": {text}"));
                    self.finish_in_flight(&in_flight_batch);
                    self.queues[in_flight_batch.partition].disable_idempotence();
                    self.fail(&in_flight_batch.batch.messages, format!("{error}{reason}"), now_ns);
                }
            }
        }
    }

    fn finish_in_flight(&mut self, in_flight_batch: &InFlightBatch) {
        self.queues[in_flight_batch.partition].in_flight_count -= 1;
    }

    fn acknowledge(&mut self, in_flight_batch: InFlightBatch, now_ns: u64) {
        self.finish_in_flight(&in_flight_batch);
        self.queues[in_flight_batch.partition].advance_sequence(in_flight_batch.batch.messages.len() as i32);
        if self.completion == Completion::Receipt {
            return;
        }
        for pending_message in &in_flight_batch.batch.messages {
            self.recorder.complete(now_ns, pending_message.intended_ns, self.options.message_size);
            if let Some(acknowledged) = &mut self.acknowledged {
                acknowledged.insert(pending_message.sequence);
            }
        }
        self.idle_task_count += in_flight_batch.batch.messages.len() as u32;
    }

    /// Requeues a batch for a retry, unless its messages have timed out.
    fn retry(&mut self, in_flight_batch: InFlightBatch, reason: &str, now_ns: u64) {
        self.finish_in_flight(&in_flight_batch);
        self.last_retry_reason = Some(reason.to_owned());
        if in_flight_batch.batch.messages.is_empty() {
            return;
        }
        let queue = &mut self.queues[in_flight_batch.partition];
        queue.retry_at_ns = now_ns + RETRY_BACKOFF_NS;
        queue.requeue(in_flight_batch.batch);
        if !std::mem::replace(&mut queue.is_in_pending_list, true) {
            self.pending_partitions.push(in_flight_batch.partition);
        }
    }

    fn fail(&mut self, messages: &[PendingMessage], reason: String, now_ns: u64) {
        let failed_count = match self.completion {
            Completion::Acknowledgement(_) => messages.len(),
            // A message that was already received cannot fail.
            Completion::Receipt => messages
                .iter()
                .filter(|pending_message| self.awaiting_receipt.remove(&pending_message.sequence))
                .count(),
        };
        if failed_count > 0 {
            (0..failed_count).for_each(|_| self.recorder.fail(now_ns));
            self.idle_task_count += failed_count as u32;
            self.errors.insert(reason);
        }
    }

    /// Fails the messages that were not acknowledged in time, whether they are queued or in flight.
    pub(super) fn expire(&mut self, now_ns: u64) {
        if now_ns < self.next_expiry_ns {
            return;
        }
        self.next_expiry_ns = now_ns + EXPIRY_INTERVAL_NS;
        let timeout_ms = self.options.message_timeout_ms;
        let Some(oldest_ns) = now_ns.checked_sub(u64::from(timeout_ms) * NANOS_PER_MILLISECOND) else {
            return;
        };
        let mut expired = Vec::new();
        for partition in &self.pending_partitions {
            expired.extend(self.queues[*partition].expire(oldest_ns));
        }
        for channel in 0..self.cluster.channel_count() {
            let in_flight_batches = self.cluster.channel_mut(channel).in_flight_mut().flatten();
            for in_flight_batch in
                in_flight_batches.filter(|in_flight_batch| in_flight_batch.batch.created_ns < oldest_ns)
            {
                self.queues[in_flight_batch.partition].disable_idempotence();
                expired.append(&mut in_flight_batch.batch.messages);
            }
        }
        let retry_reason = self.last_retry_reason.as_deref().unwrap_or("no response");
        self.fail(&expired, format!("not acknowledged within {timeout_ms} ms ({retry_reason})"), now_ns);
    }
}
