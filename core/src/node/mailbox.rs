//! A shard's mailbox as the mirror threads and the console use it. Runs on their threads, never on a shard.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use chronik_core_mirror::local::ShardSender;
use chronik_core_web::relay::{Relay, RelayCall};
use chronik_net::rt::mailbox::{Full, Sender};

use crate::runtime::pump::MailboxItem;
use crate::shard::message::{Reply, Request};

/// Pause before a full mailbox is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(2);

/// The sending side of one shard's mailbox.
pub(super) struct ShardMailbox(pub(super) Sender<MailboxItem>);

impl ShardSender for ShardMailbox {
    fn send(&self, request: Request, reply: mpsc::Sender<Reply>, timeout: Duration) {
        let started_at = Instant::now();
        let mut item = MailboxItem::Request(request, reply);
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
