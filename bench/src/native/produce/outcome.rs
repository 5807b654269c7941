//! Handles the outcome of sent messages: acknowledgement, receipt, retry, failure or timeout.

use chronik_net::codec::{ErrorCode, ProducePartitionResponse, ProduceResponse};

use super::{Completion, Producer};
use crate::native::batch::Stamp;
use crate::native::channel::Finished;
use crate::native::cluster::Event as ClusterEvent;
use crate::native::request::Sent;
use crate::native::{NANOS_PER_MILLISECOND, PRODUCE_VERSION};

/// Backoff before a partition's batch is retried.
const RETRY_NS: u64 = 100 * NANOS_PER_MILLISECOND;
/// Interval between checks for timed-out messages.
const EXPIRY_INTERVAL_NS: u64 = 20 * NANOS_PER_MILLISECOND;

impl Producer {
    /// Records the receipt of one of this client's messages, whose intended time was `intended_ns`. A message
    /// that is received twice counts once.
    pub fn received(&mut self, sequence: u64, intended_ns: u64, now_ns: u64) {
        if self.awaiting_receipt.remove(&sequence) {
            self.recorder.complete(now_ns, intended_ns, self.options.message_size);
            self.free_tasks += 1;
        }
    }

    pub(super) fn handle(&mut self, event: ClusterEvent<Vec<Sent>>) {
        let now_ns = self.run.clock.now_ns();
        match event {
            ClusterEvent::Finished(Finished { context: kept, response: None }) => {
                kept.into_iter().for_each(|sent| self.acknowledge(sent, now_ns));
            }
            ClusterEvent::Finished(Finished { context: kept, response: Some(mut reply) }) => {
                match ProduceResponse::decode(&mut reply, PRODUCE_VERSION) {
                    Ok(response) => self.on_response(kept, &response, now_ns),
                    Err(error) => {
                        let reason = format!("cannot decode the Produce response: {error}");
                        kept.into_iter().for_each(|sent| self.retry(sent, &reason, now_ns));
                    }
                }
            }
            ClusterEvent::Lost { context: kept, reason } => {
                kept.into_iter().flatten().for_each(|sent| self.retry(sent, &reason, now_ns));
            }
        }
    }

    fn on_response(&mut self, batches: Vec<Sent>, response: &ProduceResponse, now_ns: u64) {
        let responses: Vec<_> = response.topics.iter().flat_map(|topic| &topic.partitions).collect();
        for (at, sent) in batches.into_iter().enumerate() {
            let is_same_partition =
                |reply: &&&ProducePartitionResponse| reply.index as usize == sent.partition;
            // Brokers normally list partitions in request order. Search the list only if the partition is not
            // at its expected position.
            let in_order = responses.get(at).filter(is_same_partition);
            let Some(reply) = in_order.or_else(|| responses.iter().find(is_same_partition)) else {
                self.retry(sent, "the Produce response does not include the partition", now_ns);
                continue;
            };
            match reply.error {
                // A duplicate sequence number means that the retried batch is already stored.
                ErrorCode::None | ErrorCode::DuplicateSequenceNumber => self.acknowledge(sent, now_ns),
                error if error.retriable() => {
                    self.cluster.refresh(now_ns);
                    self.retry(sent, &error.to_string(), now_ns);
                }
                error => {
                    let reason =
                        reply.error_message.as_deref().map_or(String::new(), |text| format!(": {text}"));
                    self.finish_in_flight(&sent);
                    self.queues[sent.partition].disable_idempotence();
                    self.fail(&sent.batch.stamps, format!("{error}{reason}"), now_ns);
                }
            }
        }
    }

    fn finish_in_flight(&mut self, sent: &Sent) {
        self.queues[sent.partition].in_flight_count -= 1;
    }

    fn acknowledge(&mut self, sent: Sent, now_ns: u64) {
        self.finish_in_flight(&sent);
        self.queues[sent.partition].stored(sent.batch.stamps.len() as i32);
        if self.completion == Completion::Receipt {
            return;
        }
        for stamp in &sent.batch.stamps {
            self.recorder.complete(now_ns, stamp.intended_ns, self.options.message_size);
            if let Some(acknowledged) = &mut self.acknowledged {
                acknowledged.insert(stamp.sequence);
            }
        }
        self.free_tasks += sent.batch.stamps.len() as u32;
    }

    /// Requeues a batch for a retry, unless its messages have timed out.
    fn retry(&mut self, sent: Sent, reason: &str, now_ns: u64) {
        self.finish_in_flight(&sent);
        self.last_retry_reason = Some(reason.to_owned());
        if sent.batch.stamps.is_empty() {
            return;
        }
        let queue = &mut self.queues[sent.partition];
        queue.retry_at_ns = now_ns + RETRY_NS;
        queue.requeue(sent.batch);
        if !std::mem::replace(&mut queue.is_listed, true) {
            self.listed.push(sent.partition);
        }
    }

    fn fail(&mut self, stamps: &[Stamp], reason: String, now_ns: u64) {
        let failed_count = match self.completion {
            Completion::Acknowledgement(_) => stamps.len(),
            // A message that was already received cannot fail.
            Completion::Receipt => {
                stamps.iter().filter(|stamp| self.awaiting_receipt.remove(&stamp.sequence)).count()
            }
        };
        if failed_count > 0 {
            (0..failed_count).for_each(|_| self.recorder.fail(now_ns));
            self.free_tasks += failed_count as u32;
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
        for partition in &self.listed {
            expired.extend(self.queues[*partition].expire(oldest_ns));
        }
        for channel in 0..self.cluster.channel_count() {
            let on_the_wire = self.cluster.channel_mut(channel).in_flight_mut().flatten();
            for sent in on_the_wire.filter(|sent| sent.batch.first_ns < oldest_ns) {
                self.queues[sent.partition].disable_idempotence();
                expired.append(&mut sent.batch.stamps);
            }
        }
        let retry_reason = self.last_retry_reason.as_deref().unwrap_or("no response");
        self.fail(&expired, format!("not acknowledged within {timeout_ms} ms ({retry_reason})"), now_ns);
    }
}
