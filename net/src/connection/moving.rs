//! Moves a connection from one shard of the node to another. Defines the state that is transferred, and how
//! the target shard takes over the connection.
//!
//! ```text
//! service requests a move ─▶ receiving stops ─▶ all responses are sent ─▶ mailbox ─▶ target shard resumes reading
//!                                └─ timeout ─▶ no move                      └─ full ─▶ no move
//! ```
//! The state is packed on the source shard and unpacked on the target shard. In between, no shard reads from
//! the socket, so bytes that the client sends wait in the kernel.
//!
//! Invariants:
//! - A request that has started is never transferred, so no request is lost or answered out of order.
//! - The unprocessed bytes that move with the connection come from at most one socket read (64 KiB). This
//!   holds because the service requests the move while it handles a request, and nothing is read after that.
//! - On arrival, the target shard charges the memory of those bytes to its budget, even if the budget is
//!   exhausted. For each connection, the charge is at most one growth step of a frame buffer.

use std::os::fd::OwnedFd;
use std::rc::Rc;

use bytes::BytesMut;

use super::set::Connections;
use super::shared::Shared;
use super::{CloseReason, ConnectionInfo, Service};
use crate::acceptor::Permit;
use crate::frame_reader::FrameReader;
use crate::rt::mailbox::{Full, Receiver, Sender};
use crate::rt::socket::Socket;
use crate::rt::transport::{MovedTls, Transport};

/// Bytes that have been received but not yet dispatched as a request.
#[derive(Debug)]
pub(super) struct BufferedInput {
    /// The frame that is being received.
    pub(super) frame_reader: FrameReader,
    /// A complete frame that may not start yet, and whether it is pipelined.
    pub(super) pending_frame: Option<(BytesMut, bool)>,
    /// The bytes received after the held frame.
    pub(super) rest: BytesMut,
}

impl BufferedInput {
    pub(super) fn new(frame_bytes_max: usize) -> Self {
        Self { frame_reader: FrameReader::new(frame_bytes_max), pending_frame: None, rest: BytesMut::new() }
    }

    /// Returns the memory held, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let pending_frame_bytes = self.pending_frame.as_ref().map_or(0, |(frame, _)| frame.len());
        self.frame_reader.allocated_bytes() + pending_frame_bytes + self.rest.len()
    }
}

/// A connection in transit between two shards.
#[derive(Debug)]
pub struct MovedConnection<C> {
    pub(super) info: ConnectionInfo,
    pub(super) socket: OwnedFd,
    pub(super) tls_state: MovedTls,
    pub(super) permit: Permit,
    pub(super) buffered_input: BufferedInput,
    /// The service's per-connection state.
    pub(super) connection: C,
    pub(super) muted_until_ms: u64,
    pub(super) last_activity_ms: u64,
}

/// Mailbox senders for every shard of the node, in shard order. Empty if connections never move.
pub type ShardChannels<C> = Vec<Sender<MovedConnection<C>>>;

impl<S: Service> Connections<S> {
    /// Adopts connections that arrive from other shards, until [`Connections::drain`].
    pub async fn serve_moved(self: Rc<Self>, mut inbox: Receiver<MovedConnection<S::Connection>>) {
        loop {
            let moved = inbox.recv().await;
            self.adopt_moved(moved);
        }
    }

    /// Serves a connection that arrived from another shard, or closes it if this shard has finished draining.
    pub(super) fn adopt_moved(self: &Rc<Self>, moved: MovedConnection<S::Connection>) {
        let MovedConnection {
            info,
            socket,
            tls_state,
            permit,
            buffered_input,
            mut connection,
            muted_until_ms,
            last_activity_ms,
        } = moved;
        self.service().arrives(&mut connection);
        let socket = Transport::from_moved(Socket::adopt(socket), tls_state);
        if self.is_drained() {
            socket.close_gracefully();
            return self.service().closed(connection, &CloseReason::Shutdown);
        }
        tracing::debug!(connection = info.id, peer = %info.peer, "connection came from another shard");
        self.counters().count_moved_in();
        let shared = self.new_shared_state(info);
        shared.muted_until_ms.set(muted_until_ms);
        shared.last_activity_ms.set(last_activity_ms);
        self.clone().serve_in_task(shared, socket, permit, connection, buffered_input);
    }

    /// Sends a connection to its target shard. Returns the connection as the error if that shard cannot
    /// accept it.
    pub(super) fn move_to_shard(
        &self,
        shared: &Shared,
        mut moved: MovedConnection<S::Connection>,
    ) -> Result<(), Box<MovedConnection<S::Connection>>> {
        let channel = shared.move_target().and_then(|shard| self.channels().get(shard));
        let Some(channel) = channel.filter(|channel| !channel.is_closed() && !self.is_shutting_down()) else {
            return Err(Box::new(moved));
        };
        tracing::debug!(connection = shared.info.id, peer = %shared.info.peer, to = ?shared.move_target(), "moving connection to another shard");
        self.service().leaves(&mut moved.connection);
        channel.try_send(moved).map_err(|Full(mut moved)| {
            self.service().stays(&mut moved.connection);
            Box::new(moved)
        })
    }
}

/// Packs the transferable state of `shared` together with the state that the connection's task owns.
pub(super) fn pack_for_move<C>(
    shared: &Shared,
    (socket, tls_state): (OwnedFd, MovedTls),
    permit: Permit,
    connection: C,
    buffered_input: BufferedInput,
) -> MovedConnection<C> {
    MovedConnection {
        info: shared.info.clone(),
        socket,
        tls_state,
        permit,
        buffered_input,
        connection,
        muted_until_ms: shared.muted_until_ms.get(),
        last_activity_ms: shared.last_activity_ms.get(),
    }
}
