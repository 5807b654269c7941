//! The console's Kafka connection without a socket: passes the requests of one page to a shard, which serves them
//! or sends them to another node (`core/src/runtime/peers/relay.rs`).
//!
//! Invariants:
//! - No request waits beyond the page's deadline. After it, every request fails with an error that the Kafka client
//!   does not retry.
//! - A node that has not responded in time is not tried again for this page.
//! - While a quota throttles a user, none of the user's pages sends a request.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use chronik_net_client::transport::Tunnel;
use chronik_net_codec::ApiKey;
use chronik_wal::types::NodeId;

use super::NodeHandle;
use super::relay::{RelayCall, RelayRequest};

/// Maximum size of a response other than Fetch. The metadata of 100,000 partitions has about 5 MiB.
const RESPONSE_BYTES_MAX: u32 = 16 << 20;

/// Time within which another node must respond to the first request of a page, which is always ApiVersions.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The time until which each throttled user must wait.
pub(super) type Throttles = Mutex<BTreeMap<String, Instant>>;

/// The connection of one page to all nodes.
pub(super) struct NodeTunnel {
    pub(super) node: Arc<NodeHandle>,
    pub(super) user: String,
    pub(super) client_ip: IpAddr,
    pub(super) throttles: Arc<Throttles>,
    pub(super) deadline: Mutex<Instant>,
    pub(super) unresponsive_nodes: Mutex<BTreeSet<i32>>,
}

impl NodeTunnel {
    /// Sets the deadline to `timeout` from now.
    pub(super) fn set_timeout(&self, timeout: Duration) {
        *lock(&self.deadline) = Instant::now() + timeout;
    }

    /// Returns the time until the deadline.
    pub(super) fn time_left(&self) -> Duration {
        lock(&self.deadline).saturating_duration_since(Instant::now())
    }

    /// Sends a request frame to a node, or to this node for `None`. Returns up to `bytes_max` bytes of the response,
    /// without its length prefix, and whether that is all of it.
    pub(super) fn call(&self, node: Option<i32>, frame: &[u8], bytes_max: u32) -> io::Result<(Bytes, bool)> {
        self.wait_for_quota()?;
        let local_node = self.node.snapshot.load().node.0;
        let node = node.unwrap_or(local_node);
        // Retrying helps only if another node can take over.
        let to_error = |reason: &str| {
            let is_final = node == local_node || self.time_left().is_zero();
            io::Error::new(if is_final { ErrorKind::PermissionDenied } else { ErrorKind::Other }, reason)
        };
        let timeout_error = || to_error("no response in time");
        let frame = Bytes::copy_from_slice(frame.get(size_of::<i32>()..).unwrap_or_default());
        let is_first_request =
            node != local_node && frame.starts_with(&ApiKey::ApiVersions.key().to_be_bytes());
        let timeout =
            self.time_left().min(if is_first_request { FIRST_RESPONSE_TIMEOUT } else { Duration::MAX });
        if timeout.is_zero() || lock(&self.unresponsive_nodes).contains(&node) {
            return Err(timeout_error());
        }
        let request = RelayRequest {
            user: self.user.clone(),
            from: self.client_ip,
            listener: self.node.listener.clone(),
            bytes_max,
            frame,
            is_internal: false,
        };
        let (reply, result) = mpsc::channel();
        if !self.node.shard.try_send(RelayCall { node: NodeId(node), request, reply }) {
            return Err(to_error("this node is overloaded or stopping"));
        }
        let result = result.recv_timeout(timeout).map_err(|_| {
            lock(&self.unresponsive_nodes).insert(node);
            timeout_error()
        })?;
        let response = result.map_err(|reason| to_error(&reason))?;
        if response.mute_ms > 0 {
            let until = Instant::now() + Duration::from_millis(response.mute_ms.into());
            lock(&self.throttles).insert(self.user.clone(), until);
        }
        let mut body = Bytes::from(response.slices.concat());
        let length = body.try_get_u32().map_err(|_| to_error("the response is empty"))?;
        let is_complete = length as usize == body.len();
        Ok((body, is_complete))
    }

    fn wait_for_quota(&self) -> io::Result<()> {
        let (now, mut throttles) = (Instant::now(), lock(&self.throttles));
        throttles.retain(|_, until| *until > now);
        let Some(wait) = throttles.get(&self.user).map(|until| *until - now) else { return Ok(()) };
        drop(throttles);
        if wait >= self.time_left() {
            let text = format!("you are over a quota of the cluster; try again in {} s", wait.as_secs() + 1);
            return Err(io::Error::new(ErrorKind::PermissionDenied, text));
        }
        std::thread::sleep(wait);
        Ok(())
    }
}

impl Tunnel for NodeTunnel {
    fn exchange(&self, node: Option<i32>, frame: &[u8]) -> io::Result<Bytes> {
        match self.call(node, frame, RESPONSE_BYTES_MAX)? {
            (response, true) => Ok(response),
            _ => {
                Err(io::Error::new(ErrorKind::PermissionDenied, "the response is too large for the console"))
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
