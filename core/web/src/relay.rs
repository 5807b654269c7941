//! The requests that the console and the schema registry pass to a shard, and their responses. Plain data,
//! which moves between threads.

use std::net::IpAddr;
use std::sync::mpsc;

use bytes::Bytes;
use chronik_wal::types::NodeId;

/// Passes the console's requests to a shard of its node.
pub trait Relay: Send + Sync {
    /// Queues a request without blocking. Returns false if the node is overloaded or stopping.
    fn try_send(&self, call: RelayCall) -> bool;
}

/// A Kafka request on behalf of an authenticated user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayRequest {
    /// The name of the principal.
    pub user: String,
    /// The address of the user's browser.
    pub from: IpAddr,
    /// The listener whose addresses the response should contain.
    pub listener: String,
    /// Size at which the response is cut off.
    pub bytes_max: u32,
    /// The request, without its length prefix.
    pub frame: Bytes,
    /// Whether the frame is instead a request of the schema registry or the balancer, which has no user.
    pub is_internal: bool,
}

impl RelayRequest {
    /// Creates a request of the schema registry or the balancer.
    #[must_use]
    pub fn internal(frame: Bytes) -> Self {
        Self {
            user: String::new(),
            from: [0; 4].into(),
            listener: String::new(),
            bytes_max: u32::MAX,
            frame,
            is_internal: true,
        }
    }
}

/// The response to a [`RelayRequest`] request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayResponse {
    /// The response with its length prefix, possibly cut off.
    pub slices: Vec<Bytes>,
    /// Time for which a quota forbids further requests.
    pub mute_ms: u32,
}

/// A response, or the reason why there is none.
pub type RelayResult = Result<RelayResponse, String>;

/// A request of the console to a shard of its own node.
#[derive(Debug)]
pub struct RelayCall {
    /// The node that must serve the request.
    pub node: NodeId,
    /// The request.
    pub request: RelayRequest,
    /// The channel for the result. Sending never blocks.
    pub reply: mpsc::Sender<RelayResult>,
}
