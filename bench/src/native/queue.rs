//! The send queue of one partition: batches to retry, full batches in order, and the open batch that still
//! accepts messages. Pure.
//!
//! With a producer id, a batch gets its base sequence when it is first taken from the queue, and keeps that
//! sequence across retries. In that case only one batch may be in flight at a time.

use std::collections::VecDeque;

use chronik_wal::batch::{BatchError, increment_sequence};

use super::batch::{Batch, OpenBatch, PendingMessage};
use super::producer_id::ProducerId;
use crate::message::Message;

/// The messages of one partition that are not in flight.
#[derive(Default)]
pub struct Queue {
    /// Batches to retry. They are older than all other batches.
    retries: VecDeque<Batch>,
    full_batches: VecDeque<OpenBatch>,
    open_batch: Option<OpenBatch>,
    /// Producer id for assigning sequence numbers. It becomes `None` when the client loses track of which
    /// batches the broker has stored.
    producer_id: Option<ProducerId>,
    next_producer_sequence: i32,
    /// Number of in-flight requests that contain a batch of this partition.
    pub in_flight_count: u32,
    /// End of the retry backoff. Nothing is sent before this time.
    pub retry_at_ns: u64,
    /// Whether the partition is in the producer's list of partitions with pending batches.
    pub is_in_pending_list: bool,
}

impl Queue {
    /// Creates an empty queue. `producer_id` is set for an idempotent producer.
    pub fn new(producer: Option<ProducerId>) -> Self {
        Self { producer_id: producer, ..Self::default() }
    }

    /// Appends a message. Returns true if this filled a batch.
    pub fn push(
        &mut self,
        message: &Message<'_>,
        intended_ns: u64,
        (now_ns, now_wall_ms): (u64, i64),
        batch_bytes_max: usize,
    ) -> bool {
        let open = self.open_batch.get_or_insert_with(|| OpenBatch::new(now_ns));
        open.push(message, intended_ns, now_wall_ms);
        let is_full = open.is_full(batch_bytes_max);
        if is_full {
            self.full_batches.extend(self.open_batch.take());
        }
        is_full
    }

    /// Returns whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.open_batch.is_none() && self.full_batches.is_empty() && self.retries.is_empty()
    }

    /// Returns the size of the open batch, or 0 if there is none.
    pub fn open_bytes(&self) -> usize {
        self.open_batch.as_ref().map_or(0, OpenBatch::size_bytes)
    }

    /// Returns whether the next batch to send is the open one.
    pub fn next_is_open(&self) -> bool {
        self.retries.is_empty() && self.full_batches.is_empty() && self.open_batch.is_some()
    }

    /// Returns the time at which the next batch may be sent, or `None` if the queue is empty.
    pub fn due_ns(&self, linger_ns: u64) -> Option<u64> {
        let is_closed = !self.retries.is_empty() || !self.full_batches.is_empty();
        let due_ns = match &self.open_batch {
            _ if is_closed => 0,
            Some(open) => open.created_ns() + linger_ns,
            None => return None,
        };
        Some(due_ns.max(self.retry_at_ns))
    }

    /// Takes the oldest batch, whether or not it is due.
    pub fn take(&mut self) -> Result<Option<Batch>, BatchError> {
        if let Some(batch) = self.retries.pop_front() {
            return Ok(Some(batch));
        }
        let producer_and_base_sequence =
            self.producer_id.map(|producer| (producer, self.next_producer_sequence));
        let open = self.full_batches.pop_front().or_else(|| self.open_batch.take());
        open.map(|open| open.close(producer_and_base_sequence)).transpose()
    }

    /// Requeues a batch for a retry, ahead of all newer batches.
    pub fn requeue(&mut self, batch: Batch) {
        let index = self.retries.partition_point(|other| other.first_sequence() < batch.first_sequence());
        self.retries.insert(index, batch);
    }

    /// Advances the sequence number after the broker has stored a batch.
    pub fn advance_sequence(&mut self, record_count: i32) {
        self.next_producer_sequence = increment_sequence(self.next_producer_sequence, record_count);
    }

    /// Stops assigning sequence numbers. Called when the broker rejects a batch or its outcome is unknown,
    /// because later sequence numbers would then have a gap.
    pub fn disable_idempotence(&mut self) {
        self.producer_id = None;
    }

    /// Removes the batches whose first message was added before `oldest_ns`, and returns their messages.
    pub fn expire(&mut self, oldest_ns: u64) -> Vec<PendingMessage> {
        let mut expired = Vec::new();
        while self.retries.front().is_some_and(|batch| batch.created_ns < oldest_ns) {
            self.disable_idempotence();
            expired.extend(self.retries.pop_front().into_iter().flat_map(|batch| batch.messages));
        }
        while self.full_batches.front().is_some_and(|batch| batch.created_ns() < oldest_ns) {
            expired.extend(self.full_batches.pop_front().into_iter().flat_map(OpenBatch::into_messages));
        }
        if self.open_batch.as_ref().is_some_and(|open| open.created_ns() < oldest_ns) {
            expired.extend(self.open_batch.take().into_iter().flat_map(OpenBatch::into_messages));
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use chronik_wal::batch::peek;

    use super::*;

    const LINGER_NS: u64 = 50;

    fn push(queue: &mut Queue, sequence: u64, now_ns: u64, bytes_max: usize) -> bool {
        let message = Message { sequence, key: None, value: &[0; 100] };
        queue.push(&message, now_ns, (now_ns, 1), bytes_max)
    }

    fn sequences(batch: &Batch) -> Vec<u64> {
        batch.messages.iter().map(|pending_message| pending_message.sequence).collect()
    }

    #[test]
    fn a_batch_waits_for_its_linger_unless_it_is_full() {
        let mut queue = Queue::default();
        assert_eq!(queue.due_ns(LINGER_NS), None);
        assert!(!push(&mut queue, 0, 1_000, 400));
        assert!(!push(&mut queue, 1, 1_010, 500));
        assert_eq!(queue.due_ns(LINGER_NS), Some(1_050), "the linger counts from the first message");
        assert!(push(&mut queue, 2, 1_020, 400));
        assert_eq!(queue.due_ns(LINGER_NS), Some(0));
        assert!(!push(&mut queue, 3, 1_030, 400));
        assert_eq!(sequences(&queue.take().unwrap().unwrap()), [0, 1, 2]);
        assert!(queue.next_is_open());
        assert_eq!(queue.due_ns(LINGER_NS), Some(1_080));
        assert_eq!(sequences(&queue.take().unwrap().unwrap()), [3]);
        assert!(queue.is_empty());
    }

    #[test]
    fn retried_batches_keep_their_order_and_backoff() {
        let mut queue = Queue::default();
        (0..4).for_each(|sequence| assert!(push(&mut queue, sequence, sequence, 1)));
        let first = queue.take().unwrap().unwrap();
        let second = queue.take().unwrap().unwrap();
        queue.retry_at_ns = 900;
        queue.requeue(second);
        queue.requeue(first);
        assert_eq!(queue.due_ns(0), Some(900));
        let order: Vec<u64> =
            std::iter::from_fn(|| queue.take().unwrap()).flat_map(|batch| sequences(&batch)).collect();
        assert_eq!(order, [0, 1, 2, 3]);
    }

    #[test]
    fn old_batches_expire() {
        let mut queue = Queue::default();
        push(&mut queue, 0, 100, 1);
        push(&mut queue, 1, 200, 1);
        push(&mut queue, 2, 300, 10_000);
        let first = queue.take().unwrap().unwrap();
        queue.requeue(first);
        assert_eq!(queue.expire(100), []);
        let expired: Vec<u64> =
            queue.expire(201).iter().map(|pending_message| pending_message.sequence).collect();
        assert_eq!(expired, [0, 1]);
        assert!(!queue.is_empty());
        assert_eq!(queue.expire(301).len(), 1);
        assert!(queue.is_empty());
    }

    #[test]
    fn retried_batch_keeps_its_sequence_and_next_batch_follows_the_stored_one() {
        let mut queue = Queue::new(Some(ProducerId { id: 9, epoch: 2 }));
        (0..3).for_each(|sequence| assert!(!push(&mut queue, sequence, 100, 10_000)));
        let producer_and_sequence = |batch: &Batch| {
            let info = peek(&batch.bytes).unwrap();
            (info.producer_id, info.producer_epoch, info.base_sequence)
        };
        let first = queue.take().unwrap().unwrap();
        assert_eq!(producer_and_sequence(&first), (9, 2, 0));
        push(&mut queue, 3, 100, 10_000);
        queue.requeue(first);
        assert_eq!(
            producer_and_sequence(&queue.take().unwrap().unwrap()),
            (9, 2, 0),
            "a retry has the same base sequence"
        );
        queue.advance_sequence(3);
        let second = queue.take().unwrap().unwrap();
        assert_eq!(producer_and_sequence(&second), (9, 2, 3));
        // The batch expires with an unknown outcome, so later batches cannot get sequence numbers.
        queue.requeue(second);
        assert_eq!(queue.expire(101).len(), 1);
        push(&mut queue, 4, 200, 10_000);
        assert_eq!(producer_and_sequence(&queue.take().unwrap().unwrap()), (-1, -1, -1));
    }
}
