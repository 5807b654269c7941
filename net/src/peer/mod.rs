//! Peer connections (called links in the code). Each shard has one peer connection to every other node. A
//! peer connection carries frames in one direction, and reconnects when its TCP connection breaks.
//!
//! This module does not depend on Raft. A frame has a kind, a target shard, a Raft group id, a small
//! fixed-size area and payload slices, none of which are interpreted here. The other node sends its replies
//! over its own peer connections. When a peer connection breaks, the frames in flight are lost and the loss
//! is reported. Frames are never duplicated or corrupted.
//!
//! # Files, in reading order
//! - Pure, and also used by the simulator: [`frame`] (wire format), [`handshake`] (which nodes may connect),
//!   [`registry`] (one TCP connection per peer connection, no two nodes with the same id), [`queue`] (send
//!   queue limits), [`backoff`], [`liveness`], `congestion`.
//! - [`security`]: plaintext or TLS, and which certificate authenticates which node.
//! - I/O: [`link`] (the dialling side), [`listener`] (the listening side), `session` (shared by both),
//!   `rt::socket`.
//!
//! # Usage
//! Each node has one [`Registry`]. Each shard has one [`link::Link`] per other node, and one
//! [`listener::IncomingLinks`], fed by [`listener::listen`]. The shard's pump calls [`link::Link::try_send`]
//! for each message of a shard step, and the messages are sent in one vectored write when the pump yields.
//! [`link::LinkEvent`] reports when a connection goes up or down. The Raft groups, including the quiescent
//! ones, rely on these events.
//!
//! # Measurements
//! Cost per frame, from `tests::throughput` (release build, both shards on one core of a machine with a load
//! average of 6):
//! - A frame without payload: 0.65 µs.
//! - 256 bytes: 1.0 µs (CPU time: 0.47 µs on the sending shard and 0.49 µs on the receiving shard).
//! - 64 KiB: 45 µs, which is 1.45 GB/s.
//!
//! # Invariants
//! - A peer connection delivers frames in the order they were sent, also across reconnects. The only
//!   exception is a large frame that is sent in pieces: small frames of other Raft groups may overtake it
//!   (`fragments.rs`). If a frame is lost, all frames in flight at that moment are lost too, and
//!   [`link::LinkEvent::Down`] reports the loss.
//! - Data from the network is trusted only after its checksum is verified, and a length only after it is
//!   checked against its limit. Memory is bounded by the limits on queue size, frame size and number of
//!   connections.
//! - No borrow is held across an await, and sending never blocks the pump.

pub mod backoff;
mod congestion;
mod crc_combine;
mod fragments;
pub mod frame;
pub mod handshake;
pub mod link;
pub mod listener;
pub mod liveness;
pub mod queue;
pub mod registry;
mod resolve;
pub mod security;
mod session;
#[doc(hidden)]
pub mod start_id;
mod targets;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;

use uuid::Uuid;

pub use frame::{Frame, KnownChecksum};
pub use handshake::{ClusterId, Members, Rejection, RejectionCode};
pub use link::{Link, LinkEvent, LinkStats};
pub use listener::{FrameSink, IncomingLinks, listen};
pub use queue::{NotSent, NotSentReason};
pub use registry::{Identity, Registry};
pub use security::{HostnameVerifier, LinkMode, LinkSecurity, LinkTls};

/// The remote node, as described by its handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    /// Its node id.
    pub node: i32,
    /// Its data directory id.
    pub directory: Uuid,
    /// Its number of shards. The target shard of a frame sent to it must be below this.
    pub shard_count: u16,
    /// Its cluster id, or `None` if it has not joined a cluster yet.
    pub cluster: Option<ClusterId>,
    /// The shard that opened this peer connection: a local shard if this node dialled, otherwise a remote
    /// shard.
    pub source_shard: u16,
    /// The negotiated protocol version.
    pub version: u16,
    /// Its advertised address, `host:port`, if it sent one.
    pub address: Option<Arc<str>>,
}

impl PeerInfo {
    /// Whether the peer runs an older version of chronik, and therefore does not understand everything that
    /// this node may send.
    #[must_use]
    pub fn is_older(&self) -> bool {
        self.version < handshake::VERSION_MAX
    }
}

/// Limits and timeouts of peer connections. Use the same values on every node of a cluster, or at least keep
/// each node's keepalive interval below the other nodes' timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerConfig {
    /// Maximum number of frames queued on one peer connection.
    pub queue_frames_max: usize,
    /// Maximum bytes queued on one peer connection. A larger frame is queued alone. Beyond this limit, Raft's
    /// flow control must pace the traffic to a slow node.
    pub queue_bytes_max: usize,
    /// Backoff between connection attempts.
    pub backoff: backoff::BackoffConfig,
    /// Keepalive interval and liveness timeout.
    pub liveness: liveness::LivenessConfig,
    /// Timeout for establishing the TCP connection.
    pub connect_ms: u64,
    /// Timeout for the handshake after connecting, including the TLS handshake.
    pub handshake_ms: u64,
    /// Timeout for receiving the rest of a frame after its first bytes have arrived. Time during which this
    /// node does not read is excluded. The default is long enough to receive 34 MiB at 1 MiB/s.
    pub frame_ms: u64,
}

impl Default for PeerConfig {
    fn default() -> Self {
        Self {
            queue_frames_max: 16_384,
            queue_bytes_max: 64 << 20,
            backoff: backoff::BackoffConfig::default(),
            liveness: liveness::LivenessConfig::default(),
            connect_ms: 1_000,
            handshake_ms: 2_000,
            frame_ms: 34_000,
        }
    }
}

/// The reason why a peer connection is down.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DownReason {
    /// No process listens at the address, so the node is down.
    #[error("connection refused: no process is listening at the address")]
    ConnectionRefused,
    /// The name cannot be resolved.
    #[error("the node's address cannot be resolved")]
    Unresolved,
    /// Connecting or the handshake timed out.
    #[error("connection attempt timed out")]
    ConnectTimeout,
    /// The socket failed.
    #[error("socket error: {0}")]
    Socket(io::ErrorKind),
    /// The other side closed the connection.
    #[error("closed by the other side")]
    Closed,
    /// Nothing was received within the liveness timeout.
    #[error("nothing received within the liveness timeout")]
    Silent,
    /// A partially received frame was not completed in time.
    #[error("timed out receiving the rest of a frame")]
    Stalled,
    /// The other side sent an invalid frame.
    #[error(transparent)]
    Frame(#[from] frame::FrameError),
    /// A frame arrived that is not allowed at this point.
    #[error("protocol violation: {0}")]
    Protocol(&'static str),
    /// TLS could not be established.
    #[error("{0}")]
    Security(String),
    /// The other side refused us.
    #[error("refused by the other side: {0}")]
    RefusedByPeer(Rejection),
    /// We refused the other side.
    #[error("refused: {0}")]
    RefusedByUs(Rejection),
    /// The node has a newer connection, or is no longer a cluster member.
    #[error("replaced by a newer connection, or the node is no longer a cluster member")]
    Superseded,
    /// This side was stopped.
    #[error("stopped")]
    Stopped,
}

#[doc(hidden)]
pub use crate::former::peer::*;
