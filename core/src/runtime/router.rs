//! Routes each request from a shard's connections to the shard that owns the partition or consumer group, and
//! delivers the reply exactly once.
//!
//! There is one router per shard, shared by the shard's connections and its pump (`Rc`, one thread).
//! [`Router::request`] queues the request immediately, so requests reach the owning shard in the order in which
//! they were made. The returned future only waits for the reply.
//!
//! Messages to the same shard are batched per loop iteration, and sent after the iteration's tasks have run.
//! [`flush_outgoing`] sends the messages of the connections, and [`Router::flush`] those of the pump. A reply from
//! another shard goes directly to its caller, bypassing the pump.
//!
//! Invariant: every request gets a reply or is dropped with the router. A shard that cannot serve a request
//! replies [`Reply::Unavailable`].

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::BytesMut;
use chronik_net::rt::event::{Event as Wake, OneShotReceiver, oneshot};
use chronik_net::rt::mailbox::{Outbox, Sender};
use chronik_wal::identity::shard_of;
use chronik_wal::types::{NodeId, RaftGroupId, ShardId};

use super::pump::MailboxItem;
use crate::metadata::snapshot::Snapshot;
use crate::shard::Event;
use crate::shard::message::{Call, Message, PeerMessage, Reply, Request};
use crate::shard::report::ReportRequest;

/// Input from other nodes is paused when this many messages are queued for a shard's pump. The queue then
/// holds enough work for several steps.
const INBOX_MAX: usize = 8_192;

/// Maximum number of messages in one batch to another shard.
const MESSAGES_PER_BATCH: usize = 32;

/// A produced batch below this size is copied by the shard that owns its partition, and not by that of its connection.
const OWNER_COPY_BYTES_MAX: usize = 4 << 10;

/// An item in the queue of a shard's pump.
#[derive(Debug)]
pub(crate) enum Inbound {
    /// An event for the shard itself.
    Event(Event),
    /// The admin endpoint requests a shard report.
    Inspect(ReportRequest),
}

impl Inbound {
    /// Returns the number of messages that this item holds.
    pub(crate) fn message_count(&self) -> usize {
        match self {
            Self::Event(Event::Peer { message: PeerMessage::Heartbeats(list), .. }) => list.len().max(1),
            Self::Event(Event::Peer { message: PeerMessage::Leaders(list), .. }) => list.len().max(1),
            _ => 1,
        }
    }
}

/// A callback that receives a reply.
pub type ReplyCallback = Box<dyn FnOnce(Reply)>;

/// The callers that wait for a reply. A reused slot gets a new id, so a late reply finds no caller.
#[derive(Default)]
struct PendingReplies {
    slots: Vec<(u32, Option<ReplyCallback>)>,
    free: Vec<u32>,
    count: usize,
}

impl PendingReplies {
    /// Stores `callback` and returns its id, which is never 0.
    fn put(&mut self, callback: ReplyCallback) -> u64 {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push((0, None));
            // The cast is lossless: `u32::MAX` pending requests would not fit in memory.
            (self.slots.len() - 1) as u32
        });
        let (generation, slot_callback) = &mut self.slots[index as usize];
        *generation = generation.wrapping_add(1).max(1);
        *slot_callback = Some(callback);
        self.count += 1;
        u64::from(*generation) << 32 | u64::from(index)
    }

    fn take(&mut self, id: u64) -> Option<ReplyCallback> {
        let index = (id & u64::from(u32::MAX)) as u32;
        let (generation, slot_callback) = self.slots.get_mut(index as usize)?;
        if u64::from(*generation) != id >> 32 {
            return None;
        }
        let callback = slot_callback.take()?;
        self.free.push(index);
        self.count -= 1;
        Some(callback)
    }
}

/// The outgoing channel to one shard.
struct ShardChannel {
    outbox: Outbox<MailboxItem>,
    /// Messages for the next batch.
    pending_batch: Vec<Message>,
    /// Number of batches sent so far.
    sent_batch_count: u64,
}

impl ShardChannel {
    fn new(mailbox: Sender<MailboxItem>) -> Self {
        Self { outbox: Outbox::new(mailbox), pending_batch: Vec::new(), sent_batch_count: 0 }
    }

    fn send_pending_batch(&mut self) {
        let items = match self.pending_batch.len() {
            0..=1 => self.pending_batch.pop().map(MailboxItem::Message),
            _ => Some(MailboxItem::Messages(std::mem::take(&mut self.pending_batch))),
        };
        if let Some(items) = items {
            self.send_item(items);
        }
    }

    fn send_item(&mut self, items: MailboxItem) {
        self.sent_batch_count += 1;
        self.outbox.send(items);
    }
}

/// A shard's handle to the metadata snapshot, with a shard-local reference count. A count that all shards
/// update on every request would bounce between cores.
#[derive(Debug)]
pub struct LocalSnapshot(Arc<Snapshot>);

impl Deref for LocalSnapshot {
    type Target = Arc<Snapshot>;

    fn deref(&self) -> &Arc<Snapshot> {
        &self.0
    }
}

/// Routes messages from the connections of one shard to every shard of the node.
pub struct Router {
    shard: ShardId,
    shard_count: u16,
    snapshot: Arc<ArcSwap<Snapshot>>,
    /// The value of `snapshot` when it was last read.
    cached_snapshot: RefCell<Rc<LocalSnapshot>>,
    inbox: RefCell<VecDeque<Inbound>>,
    /// Items that overtake the inbox.
    urgent: RefCell<VecDeque<Inbound>>,
    wake: Wake,
    /// Signalled when the inbox is no longer full.
    capacity_signal: Wake,
    channels: RefCell<Vec<ShardChannel>>,
    /// Signalled when a message is queued for another shard.
    flush_signal: Wake,
    pending_replies: RefCell<PendingReplies>,
}

impl Router {
    /// Creates the router of `shard`. `senders` holds the mailbox of every shard, in order.
    #[must_use]
    pub fn new(shard: ShardId, senders: &[Sender<MailboxItem>], snapshot: Arc<ArcSwap<Snapshot>>) -> Self {
        Self {
            shard,
            shard_count: senders.len() as u16,
            cached_snapshot: RefCell::new(Rc::new(LocalSnapshot(snapshot.load_full()))),
            snapshot,
            inbox: RefCell::default(),
            urgent: RefCell::default(),
            wake: Wake::new(),
            capacity_signal: Wake::new(),
            channels: RefCell::new(senders.iter().cloned().map(ShardChannel::new).collect()),
            flush_signal: Wake::new(),
            pending_replies: RefCell::default(),
        }
    }

    /// Returns the latest metadata snapshot.
    #[must_use]
    pub fn snapshot(&self) -> Rc<LocalSnapshot> {
        let (newest, mut latest) = (self.snapshot.load(), self.cached_snapshot.borrow_mut());
        if !Arc::ptr_eq(&newest, &latest) {
            *latest = Rc::new(LocalSnapshot(Arc::clone(&newest)));
        }
        latest.clone()
    }

    /// The shard of this router.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Every shard of the node.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.shard_count).map(ShardId)
    }

    pub(crate) fn shard_count(&self) -> u16 {
        self.shard_count
    }

    /// Returns whether the node has more than one shard.
    #[must_use]
    pub fn has_other_shards(&self) -> bool {
        self.shard_count > 1
    }

    /// Returns the shard that owns a Raft group.
    #[must_use]
    pub fn owner(&self, group: RaftGroupId) -> ShardId {
        shard_of(group, self.shard_count)
    }

    /// Sends a request to `shard`. The request is already queued when this returns.
    pub fn request(&self, shard: ShardId, request: Request) -> (Call, OneShotReceiver<Reply>) {
        let (sender, receiver) = oneshot();
        (self.request_with_callback(shard, request, Box::new(move |reply| sender.send(reply))), receiver)
    }

    /// Like [`Router::request`], but passes the reply to a callback. No task has to wait, which makes Produce
    /// cheaper.
    pub fn request_with_callback(&self, shard: ShardId, request: Request, callback: ReplyCallback) -> Call {
        let id = self.pending_replies.borrow_mut().put(callback);
        let call = Call { origin: self.shard, id };
        self.send(shard, Message::Event(Event::Request { call, request }));
        call
    }

    /// Sends a request without waiting for a reply.
    pub fn notify(&self, shard: ShardId, request: Request) {
        let call = Call { origin: self.shard, id: 0 };
        self.send(shard, Message::Event(Event::Request { call, request }));
    }

    /// Queues a message for a shard.
    pub(crate) fn send(&self, shard: ShardId, message: Message) {
        if shard == self.shard {
            return self.deliver(message);
        }
        let mut channels = self.channels.borrow_mut();
        let Some(channel) = channels.get_mut(usize::from(shard.0)) else { return };
        channel.pending_batch.push(message);
        if channel.pending_batch.len() == MESSAGES_PER_BATCH {
            channel.send_pending_batch();
        }
        // Notify even if the batch was just posted, because the mailbox may have been full.
        self.flush_signal.notify();
    }

    /// Delivers a message addressed to this shard.
    pub(crate) fn deliver(&self, message: Message) {
        match message {
            Message::Event(mut event) => {
                if let Event::Request { request: Request::Produce(slice), .. } = &mut event {
                    for item in slice.items.iter_mut().filter(|item| self.owner_copies(item.records.len())) {
                        item.records = BytesMut::from(&item.records[..]);
                    }
                }
                self.push_inbound(Inbound::Event(event));
            }
            Message::Reply { id, reply } => self.deliver_reply(id, reply),
        }
    }

    /// Returns whether a produced batch of this size gets its own memory when it is delivered. One thread then allocates and
    /// frees that memory, and needs no lock of another thread's heap.
    pub(crate) fn owner_copies(&self, batch_bytes: usize) -> bool {
        self.has_other_shards() && batch_bytes < OWNER_COPY_BYTES_MAX
    }

    /// Returns whether `shard` can accept more messages from other nodes. Messages between shards of this
    /// node are always accepted.
    pub(crate) fn has_capacity(&self, shard: ShardId) -> bool {
        if shard == self.shard {
            return !self.is_full();
        }
        self.channels.borrow().get(usize::from(shard.0)).is_some_and(|channel| channel.outbox.has_capacity())
    }

    /// Notifies the other shards that `node` has connected to this node.
    pub(crate) fn broadcast_connected(&self, node: NodeId, address: Option<&Arc<str>>) {
        let own_index = usize::from(self.shard.0);
        let mut channels = self.channels.borrow_mut();
        for (_, channel) in channels.iter_mut().enumerate().filter(|(shard, _)| *shard != own_index) {
            channel.send_item(MailboxItem::Heard(node, address.cloned()));
        }
        self.flush_signal.notify();
    }

    /// Adds an item to the pump's queue and wakes the pump.
    pub(crate) fn push_inbound(&self, mut inbound: Inbound) {
        if let Inbound::Event(Event::Peer { from, message: PeerMessage::Heartbeats(list) }) = &mut inbound {
            for (group, message) in list.extract_if(.., |(group, _)| *group == RaftGroupId::METADATA) {
                let message = PeerMessage::Raft { group, message };
                self.urgent.borrow_mut().push_back(Inbound::Event(Event::Peer { from: *from, message }));
            }
        }
        let is_urgent = matches!(&inbound, Inbound::Event(event) if event.is_urgent());
        let queue = if is_urgent { &self.urgent } else { &self.inbox };
        queue.borrow_mut().push_back(inbound);
        self.wake.notify();
    }

    /// Delivers a reply to its caller.
    pub(crate) fn deliver_reply(&self, id: u64, reply: Reply) {
        let pending_callback = self.pending_replies.borrow_mut().take(id);
        if let Some(callback) = pending_callback {
            callback(reply);
        }
    }

    /// Removes and returns the oldest item in the pump's queue.
    pub(crate) fn pop_inbound(&self) -> Option<Inbound> {
        self.inbox.borrow_mut().pop_front()
    }

    /// Removes and returns the oldest of the items that overtake that queue.
    pub(crate) fn pop_urgent(&self) -> Option<Inbound> {
        self.urgent.borrow_mut().pop_front()
    }

    /// Returns the length of the pump's queue.
    pub(crate) fn inbox_len(&self) -> usize {
        self.inbox.borrow().len()
    }

    fn is_full(&self) -> bool {
        self.inbox_len() + self.urgent.borrow().len() >= INBOX_MAX
    }

    /// Returns whether the pump's queue has any items.
    pub(crate) fn has_inbound(&self) -> bool {
        self.inbox_len() > 0 || !self.urgent.borrow().is_empty()
    }

    /// Waits while the pump's queue is full. Incoming messages stay in the mailbox meanwhile.
    pub(crate) async fn wait_for_capacity(&self) {
        while self.is_full() {
            self.capacity_signal.wait().await;
        }
    }

    /// Called after the pump has dequeued the messages for a step. Resumes reading from the mailbox if the
    /// pump's queue is no longer full.
    pub(crate) fn notify_if_not_full(&self) {
        if !self.is_full() {
            self.capacity_signal.notify();
        }
    }

    /// Returns the signal that wakes the pump.
    pub(crate) fn wake(&self) -> &Wake {
        &self.wake
    }

    /// Sends the messages queued for other shards, after any earlier batches that found a mailbox full.
    /// Returns false if some are still unsent.
    pub(crate) fn flush(&self) -> bool {
        let mut channels = self.channels.borrow_mut();
        let mut flushed = true;
        for channel in channels.iter_mut() {
            channel.send_pending_batch();
            flushed &= channel.outbox.flush();
        }
        flushed
    }

    /// Returns the number of message batches sent to other shards.
    #[must_use]
    pub fn sent_batch_count(&self) -> u64 {
        self.channels.borrow().iter().map(|channel| channel.sent_batch_count).sum()
    }
}

/// Sends the messages that connections have queued for other shards. Runs once per loop iteration, after all
/// ready tasks have run.
pub(crate) async fn flush_outgoing(router: Rc<Router>) {
    loop {
        router.flush_signal.wait().await;
        if !router.flush() {
            // A mailbox was full. The pump retries the unsent batches.
            router.wake.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_net::rt::mailbox::mailbox;

    use super::*;
    use crate::config::layers::ConfigMap;
    use crate::metadata::snapshot::SnapshotBuilder;

    /// The number of batches sent to another shard grows with the number of loop iterations, not with the
    /// number of requests.
    #[test]
    fn messages_of_one_loop_iteration_are_sent_as_one_batch() {
        let (senders, mailboxes): (Vec<_>, Vec<_>) =
            (0..3).map(|_| mailbox::<MailboxItem>(64).unwrap()).unzip();
        let snapshot = SnapshotBuilder::new(NodeId(1), 3, ConfigMap::new()).current().clone();
        let router = Router::new(ShardId(0), &senders, Arc::new(ArcSwap::from_pointee(snapshot)));
        let send = |shard, ids: std::ops::Range<u64>| {
            ids.for_each(|id| router.send(ShardId(shard), Message::Reply { id, reply: Reply::Unavailable }));
        };
        let received = |shard: usize| -> Vec<Vec<u64>> {
            let id = |message: Message| match message {
                Message::Reply { id, .. } => id,
                Message::Event(event) => panic!("{event:?}"),
            };
            let items = std::iter::from_fn(|| mailboxes[shard].try_recv());
            items
                .map(|items| match items {
                    MailboxItem::Message(message) => vec![id(message)],
                    MailboxItem::Messages(messages) => messages.into_iter().map(id).collect(),
                    other => panic!("{other:?}"),
                })
                .collect()
        };
        send(1, 0..20);
        send(2, 20..21);
        assert!(received(1).is_empty(), "messages wait for the end of the loop iteration");
        assert!(router.flush_signal.take() && router.flush());
        assert_eq!(received(1), [(0..20).collect::<Vec<u64>>()]);
        assert_eq!(received(2), [[20]]);
        let batch_max = MESSAGES_PER_BATCH as u64;
        send(1, 0..batch_max + 1);
        assert!(router.flush());
        assert_eq!(
            received(1),
            [(0..batch_max).collect(), vec![batch_max]],
            "batches are limited in size and keep their order"
        );
        assert!(received(0).is_empty());
    }

    #[test]
    fn disk_completions_and_the_metadata_quorum_overtake_the_queue() {
        let snapshot = SnapshotBuilder::new(NodeId(1), 1, ConfigMap::new()).current().clone();
        let router = Router::new(ShardId(0), &[], Arc::new(ArcSwap::from_pointee(snapshot)));
        let groups = [RaftGroupId(1), RaftGroupId::METADATA, RaftGroupId(2)];
        let heartbeats = PeerMessage::Heartbeats(groups.map(|group| (group, Default::default())).into());
        let others = groups.map(|group| PeerMessage::Raft { group, message: Default::default() });
        for message in [heartbeats].into_iter().chain(others) {
            router.push_inbound(Inbound::Event(Event::Peer { from: NodeId(2), message }));
        }
        router.push_inbound(Inbound::Event(Event::TurnDurable(chronik_wal::types::WalWriteNumber(1))));
        let queued: Vec<usize> = std::iter::from_fn(|| Some(router.pop_inbound()?.message_count())).collect();
        assert_eq!(queued, [2, 1, 1]);
        assert!(router.has_inbound());
        assert_eq!(std::iter::from_fn(|| router.pop_urgent()).count(), 3);
    }

    #[test]
    fn reply_reaches_its_caller_once_and_a_late_reply_is_dropped() {
        let mut pending_replies = PendingReplies::default();
        let received = Rc::new(RefCell::new(Vec::new()));
        let callback = |name: &'static str| -> ReplyCallback {
            let received = received.clone();
            Box::new(move |_| received.borrow_mut().push(name))
        };
        let first = pending_replies.put(callback("first"));
        let second = pending_replies.put(callback("second"));
        assert!(first != 0 && first != second);
        pending_replies.take(first).expect("the caller is waiting")(Reply::Unavailable);
        assert!(pending_replies.take(first).is_none(), "a caller gets only one reply");
        let third = pending_replies.put(callback("third"));
        assert_ne!(third, first, "a reused slot gets a new id");
        assert!(pending_replies.take(first).is_none());
        assert_eq!(pending_replies.count, 2);
        pending_replies.take(third).expect("the caller is waiting")(Reply::Unavailable);
        pending_replies.take(second).expect("the caller is waiting")(Reply::Unavailable);
        assert_eq!(*received.borrow(), ["first", "third", "second"]);
        assert_eq!(pending_replies.count, 0);
    }
}
