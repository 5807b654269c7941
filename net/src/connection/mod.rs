//! Client connections: read frames from a socket, pass them to a [`Service`], and send the responses in
//! order.
//!
//! Each connection lives on one shard at a time, as a single task that both reads and writes. That task
//! dispatches the requests from one read, and then sends all responses that are already complete in one
//! vectored write. No second task is involved. Between two requests, the service may move a connection to
//! another shard ([`Slot::move_to`]).
//!
//! Measured with `examples/echo.rs` on 2 cores shared with a blocking client:
//! - A single 128-byte request: 61 µs round trip and 17 µs of shard CPU.
//! - 256-byte requests, 128 in flight: 0.25 µs of CPU each.
//! - Frames of 1 MiB: 3.8 GB/s and 0.09 s of CPU per GB.
//!
//! Reading order: this file (the interface for services), `pipeline` (ordering), `budget`, `window` and `responses`
//! (memory), `shared` (state and request completion), `rt::socket`, `reader`, `writer`, `send_limit`, `set` (all
//! connections of a shard: new sockets, idle clients, shutdown), `moving` (moves between shards).
//!
//! A listener may use TLS. The bytes then pass through the TLS state kept next to the socket ([`Transport`]),
//! and the service receives the client's certificates before the first frame. Until a client has
//! authenticated, it has a smaller frame size limit and a short timeout.
//!
//! Invariants:
//! - Requests start in arrival order. Pipelined requests ([`Service::pipelines`]) may run concurrently. Any
//!   other request runs only while no other request of its connection is in flight.
//! - Responses are sent in request order.
//! - Each connection has limits on the number of requests, on request bytes and on unsent response bytes.
//!   Request bytes are also limited per shard. The shard stops reading from a connection that exceeds a
//!   limit.

use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;

use crate::rt::transport::TlsFailure;
#[cfg(doc)]
use crate::rt::transport::Transport;

mod budget;
mod coalescing;
mod moving;
mod pipeline;
mod reader;
mod responses;
mod send_limit;
mod set;
mod shared;
#[cfg(test)]
mod tests;
mod window;
mod writer;

pub use moving::{MovedConnection, ShardChannels};
pub use responses::{ListingBytes, ResponseBudget};
pub use send_limit::prioritize_writes;
pub use set::{ConnectionStats, Connections};
pub use shared::{Responder, Slot};

/// Connection details that are available to a service.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    /// Connection id, unique in this process.
    pub id: u64,
    /// The client's address.
    pub peer: SocketAddr,
    /// The local address that the client connected to.
    pub local: SocketAddr,
    /// Name of the listener that accepted the connection.
    pub listener: Arc<str>,
}

/// A complete response, including its length prefix: one or more slices that are sent without copying.
#[derive(Clone, Debug)]
pub enum ResponseFrame {
    /// One slice.
    One(Bytes),
    /// Several slices, in order.
    Many(Vec<Bytes>),
}

impl ResponseFrame {
    /// Length of the whole response.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        match self {
            Self::One(slice) => slice.len(),
            Self::Many(slices) => slices.iter().map(Bytes::len).sum(),
        }
    }

    /// Calls `take` with each slice in order.
    pub fn for_each(self, mut take: impl FnMut(Bytes)) {
        match self {
            Self::One(slice) => take(slice),
            Self::Many(slices) => slices.into_iter().for_each(take),
        }
    }
}

impl From<Bytes> for ResponseFrame {
    fn from(slice: Bytes) -> Self {
        Self::One(slice)
    }
}

impl From<Vec<Bytes>> for ResponseFrame {
    fn from(slices: Vec<Bytes>) -> Self {
        Self::Many(slices)
    }
}

/// The result of a completed request.
#[derive(Debug)]
pub enum Outcome {
    /// Send this response.
    Reply(ResponseFrame),
    /// Send the response, then start no request of this connection for `mute_ms` (Kafka's throttling).
    ReplyThenMute {
        /// The response.
        frame: ResponseFrame,
        /// Throttle time in milliseconds.
        mute_ms: u64,
    },
    /// Send the response, then close the connection.
    ReplyThenClose {
        /// The response.
        frame: ResponseFrame,
        /// The reason for closing.
        reason: CloseReason,
    },
    /// Send no response (produce with acks=0). Later responses are not held up.
    NoReply,
    /// Send no response, and close the connection after all earlier responses have been sent.
    Close(CloseReason),
}

/// The result of [`Service::call`]: how the request completes.
pub enum Call {
    /// The request has already completed.
    Done(Outcome),
    /// The request completes with this future. The future runs as its own task and is not cancelled when the
    /// client disconnects.
    Later(Pin<Box<dyn Future<Output = Outcome>>>),
    /// The request completes when the service takes a [`Responder`] from the slot and calls it. No task is
    /// spawned.
    Deferred,
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done(outcome) => write!(f, "Done({outcome:?})"),
            Self::Later(_) => f.write_str("Later"),
            Self::Deferred => f.write_str("Deferred"),
        }
    }
}

/// Handles requests. One instance per shard.
pub trait Service: 'static {
    /// The service's per-connection state (client id, session, credentials). It moves between shards with the
    /// connection.
    type Connection: Send + 'static;

    /// Called when a client connects. Returns the per-connection state.
    fn connected(&self, info: &ConnectionInfo) -> Self::Connection;

    /// Returns the TLS configuration of the connection's listener, or `None` for plaintext.
    fn security(&self, info: &ConnectionInfo) -> Option<Arc<ServerConfig>> {
        let _ = info;
        None
    }

    /// Called when a connection's TLS handshake has completed. `certificates` is the chain that the client
    /// presented, starting with its own certificate.
    ///
    /// # Errors
    /// The reason to close the connection.
    fn secured(
        &self,
        connection: &mut Self::Connection,
        certificates: Option<Vec<CertificateDer<'static>>>,
    ) -> Result<(), CloseReason> {
        let _ = (connection, certificates);
        Ok(())
    }

    /// Whether the client has yet to authenticate.
    fn is_stranger(&self, connection: &Self::Connection) -> bool {
        let _ = connection;
        false
    }

    /// Whether a request may run concurrently with other pipelined requests of its connection (in Kafka:
    /// Produce). Called with the whole frame before [`Service::call`]. The frame is untrusted input.
    fn pipelines(&self, connection: &Self::Connection, frame: &[u8]) -> bool;

    /// Whether the service has the memory for a request. If so, [`Service::call`] follows at once. If not, the connection
    /// asks again shortly, and reads nothing meanwhile. Internal.
    #[doc(hidden)]
    fn try_admit(&self, connection: &mut Self::Connection, frame: &[u8]) -> bool {
        let _ = (connection, frame);
        true
    }

    /// Whether a request is sent only for its response. It is then skipped if its client leaves while it waits for
    /// [`Service::try_admit`], so that clients that time out and retry do not lengthen the wait. Internal.
    #[doc(hidden)]
    fn is_read_only(&self, frame: &[u8]) -> bool {
        let _ = frame;
        false
    }

    /// Starts a request. `frame` excludes the length prefix. This method is not async and is called in
    /// arrival order, so requests are dispatched in arrival order.
    fn call(&self, connection: &mut Self::Connection, frame: BytesMut, slot: &Slot) -> Call;

    /// Called when the connection has closed. In-flight requests may still complete, with no effect.
    fn closed(&self, connection: Self::Connection, reason: &CloseReason);

    /// Called before the connection is sent to another shard. The service moves its shard-local state for the
    /// connection into `connection`.
    fn leaves(&self, connection: &mut Self::Connection) {
        let _ = connection;
    }

    /// Called after [`Service::leaves`] if the other shard cannot accept the connection, which then continues
    /// on this shard.
    fn stays(&self, connection: &mut Self::Connection) {
        let _ = connection;
    }

    /// Called when a connection arrives from another shard. [`Service::connected`] is not called again,
    /// because it ran on the connection's first shard.
    fn arrives(&self, connection: &mut Self::Connection) {
        let _ = connection;
    }
}

/// The reason why a connection was closed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CloseReason {
    /// The client closed it.
    #[error("closed by the client")]
    Client,
    /// The socket failed.
    #[error("socket error: {0}")]
    Socket(std::io::ErrorKind),
    /// The connection failed at the TLS layer.
    #[error(transparent)]
    Security(#[from] TlsFailure),
    /// The client did not authenticate in time.
    #[error("the client did not authenticate in time")]
    Stranger,
    /// The memory budget for unauthenticated clients is exhausted.
    #[error("too many unauthenticated connections")]
    Crowded,
    /// The client sent an invalid frame length.
    #[error(transparent)]
    Frame(#[from] crate::frame_reader::FrameError),
    /// The connection was idle for `connections.max.idle.ms`.
    #[error("idle for too long")]
    Idle,
    /// The client stalled partway through a frame, and other connections were waiting for the memory that the
    /// frame held.
    #[error("the client stalled partway through a request, and other connections need its memory")]
    Stalled,
    /// The client did not read its responses, and other clients needed the memory that those responses held.
    #[error("the client is not reading its responses, and other connections need the memory")]
    NotReading,
    /// The service closed the connection.
    #[error("{0}")]
    Service(&'static str),
    /// A request was dropped without a response.
    #[error("a request was dropped without a response")]
    Abandoned,
    /// The server is shutting down.
    #[error("the server is shutting down")]
    Shutdown,
}

/// Limits for the connections of one shard.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionConfig {
    /// Maximum frame size (`socket.request.max.bytes`).
    pub frame_bytes_max: usize,
    /// Maximum frame size before the client has authenticated (`sasl.server.max.receive.size`).
    pub stranger_frame_bytes_max: usize,
    /// Time allowed for authentication, including the TLS handshake.
    pub stranger_ms: u64,
    /// Maximum number of requests per connection that are in flight or whose response is unsent.
    pub requests_max: usize,
    /// Maximum bytes of in-flight requests per connection. A single larger request is allowed to run alone.
    pub request_bytes_max: usize,
    /// Maximum bytes of in-flight and partially received requests per shard.
    pub shard_request_bytes_max: usize,
    /// Bytes of unsent responses above which a connection starts no further requests.
    pub unsent_bytes_max: usize,
    /// `connections.max.idle.ms`.
    pub idle_ms: u64,
}

impl Default for ConnectionConfig {
    fn default() -> Self {
        Self {
            frame_bytes_max: crate::frame_reader::FRAME_BYTES_MAX,
            stranger_frame_bytes_max: 512 << 10,
            stranger_ms: 10_000,
            // Clients keep between 5 (Java) and a few hundred (librdkafka) requests in flight.
            requests_max: 1_024,
            request_bytes_max: 32 << 20,
            shard_request_bytes_max: 256 << 20,
            unsent_bytes_max: 1 << 20,
            idle_ms: 600_000,
        }
    }
}

#[doc(hidden)]
pub use crate::former::connection::*;
