//! A shard's mailbox as the node's other threads use it. Never runs on a shard.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use chronik_core_mirror::local::ShardSender;
use chronik_core_web::relay::{Relay, RelayCall, RelayRequest};
use chronik_net::rt::mailbox::{Full, Sender};
use chronik_wal::types::{NodeId, ShardId};

use crate::runtime::pump::MailboxItem;
use crate::shard::Event;
use crate::shard::message::{Message, Reply, Request};

/// Pause before a full mailbox is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(2);

/// The sending side of one shard's mailbox.
pub(super) struct ShardMailbox(pub(super) Sender<MailboxItem>);

impl ShardSender for ShardMailbox {
    fn send(&self, request: Request, reply: mpsc::Sender<Reply>, timeout: Duration) {
        self.send_item(MailboxItem::Request(request, reply), timeout);
    }
}

impl ShardMailbox {
    fn send_item(&self, mut item: MailboxItem, timeout: Duration) {
        let started_at = Instant::now();
        while let Err(Full(rejected)) = self.0.try_send(item) {
            if self.0.is_closed() || started_at.elapsed() > timeout {
                break;
            }
            item = rejected;
            std::thread::sleep(RETRY_PAUSE);
        }
    }
}

impl Relay for ShardMailbox {
    fn try_send(&self, call: RelayCall) -> bool {
        self.0.try_send(MailboxItem::Relay(Box::new(call))).is_ok()
    }
}

/// The mailboxes of all shards, in order.
pub(super) struct NodeMailboxes(pub(super) Vec<ShardMailbox>);

impl chronik_core_registry::Shards for NodeMailboxes {
    fn relay(&self, call: RelayCall) {
        self.0[self.0.len() - 1].try_send(call);
    }

    fn send_to_first(&self, request: Request, reply: mpsc::Sender<Reply>, timeout: Duration) {
        self.0[0].send(request, reply, timeout);
    }

    fn deliver(&self, shard: ShardId, event: Event) {
        self.0[usize::from(shard.0)].send_item(MailboxItem::Message(Message::Event(event)), Duration::MAX);
    }
}

impl chronik_core_balancer::Link for NodeMailboxes {
    fn request_report(&self, node: NodeId) -> chronik_core_balancer::PendingReport {
        let (request, (reply, results)) =
            (RelayRequest::internal(chronik_core_balancer::REPORT_REQUEST.into()), mpsc::channel());
        self.0[self.0.len() - 1].try_send(RelayCall { node, request, reply });
        Box::new(move |timeout| {
            Ok(results.recv_timeout(timeout).map_err(|_| "it does not respond")??.slices.concat())
        })
    }

    fn call(&self, request: Request, timeout: Duration) {
        let (reply, replies) = mpsc::channel();
        self.0[0].send(request, reply, timeout);
        // The balancer reads the outcome from the metadata.
        let _ = replies.recv_timeout(timeout);
    }
}
