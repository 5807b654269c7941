//! The transport of a connection: a socket and, if the connection uses TLS, its TLS state.
//!
//! Used by both client connections and peer connections, from one task of one shard. TLS support costs a
//! plaintext connection only one branch. Reading and writing share the TLS state in a cell that is borrowed
//! for the duration of one call.
//!
//! Invariant: ciphertext is sent in the order in which it was produced. Ciphertext that the socket has not
//! accepted is sent before anything else is encrypted.

use std::cell::{Cell, RefCell};
use std::io;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ServerConfig};

use super::socket::Socket;
use super::writev::{OutQueue, send_up_to};
pub(crate) use tls::HANDSHAKE_RECORD;
use tls::{CiphertextBuffer, HANDSHAKE_BYTES_MAX, RECORD_BYTES};
pub use tls::{Tls, TlsFailure, describe};

#[cfg(test)]
pub(crate) mod authority;
#[cfg(test)]
mod tests;
mod tls;

/// Number of bytes to receive, to encrypt, or to send to another node, before yielding to the shard's other tasks.
/// Processing this many bytes takes a quarter of a millisecond, but many times longer with newly allocated memory on a
/// busy machine.
pub(crate) const BYTES_PER_YIELD: usize = 1 << 20;
/// Maximum number of bytes to encrypt per system call. It is small enough that the kernel is likely to accept
/// all of them soon.
const ENCRYPT_BYTES_PER_CALL: usize = 256 << 10;
/// Number of consecutive receives without payload after which the task yields. A peer could otherwise
/// monopolise the shard with endless key updates.
const EMPTY_READS_MAX: usize = 16;

thread_local! {
    /// Per-shard buffers for incoming and outgoing ciphertext, so that no connection owns a buffer.
    static INCOMING: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    static OUTGOING: Cell<CiphertextBuffer> = Cell::default();
}

/// The outcome of [`Transport::send`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendOutcome {
    /// Everything was sent.
    All,
    /// The socket is full.
    Full,
    /// More remains to be sent, but the task must first yield to other tasks.
    Yield,
}

/// A connection's socket and its TLS state.
pub(crate) struct Transport {
    socket: Socket,
    tls: Option<RefCell<Box<Tls>>>,
}

/// The TLS state of a connection that is moving to another shard.
#[derive(Debug)]
pub(crate) struct MovedTls(Option<Box<Tls>>);

impl Transport {
    /// Creates a plaintext transport.
    pub(crate) fn plain(socket: Socket) -> Self {
        Self { socket, tls: None }
    }

    /// Creates the server side of a TLS transport.
    pub(crate) fn server(socket: Socket, config: Arc<ServerConfig>) -> Result<Self, TlsFailure> {
        Ok(Self { socket, tls: Some(RefCell::new(Box::new(Tls::server(config)?))) })
    }

    /// Switches the server side of a plaintext transport to TLS. `received` holds the bytes that were already
    /// read.
    pub(crate) fn upgrade_to_tls(
        &mut self,
        config: Arc<ServerConfig>,
        received: &[u8],
    ) -> Result<(), TlsFailure> {
        let mut tls = Tls::server(config)?;
        tls.tail = received.to_vec();
        self.tls = Some(RefCell::new(Box::new(tls)));
        Ok(())
    }

    /// Creates the client side of a TLS transport. `name` is the host that the server's certificate must be
    /// valid for.
    pub(crate) fn client(
        socket: Socket,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> Result<Self, TlsFailure> {
        Ok(Self { socket, tls: Some(RefCell::new(Box::new(Tls::client(config, name)?))) })
    }

    /// Recreates the transport of a connection that arrived from another shard.
    pub(crate) fn from_moved(socket: Socket, moved_tls: MovedTls) -> Self {
        Self { socket, tls: moved_tls.0.map(RefCell::new) }
    }

    /// Whether the connection uses TLS.
    pub(crate) fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the number of bytes that were received but cannot be decrypted yet. Unsent bytes are not
    /// included. Callers check this value only after a receive, so those bytes would stay counted long after
    /// they were sent.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.tls.as_ref().map_or(0, |tls| tls.borrow().tail.len())
    }

    /// Returns the peer's certificate chain, starting with the peer's own certificate. The outer `Option` is
    /// `Some` exactly once, after the handshake has completed.
    pub(crate) fn take_peer_certificates(&self) -> Option<Option<Vec<CertificateDer<'static>>>> {
        let mut tls = self.tls.as_ref()?.borrow_mut();
        tls.take_handshake_completed().then(|| tls.peer_certificates())
    }

    /// On the client side, waits until the handshake has completed and data can be sent. The server side does
    /// not need this, because it reads before it sends.
    pub(crate) fn poll_handshake(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(tls) = &self.tls else { return Poll::Ready(Ok(())) };
        loop {
            let _ = self.poll_flush_ciphertext(context);
            if tls.borrow().is_open() {
                return Poll::Ready(Ok(()));
            }
            // Only handshake messages arrive before this side has sent data.
            if ready!(self.poll_receive(tls, context, &mut []))?.is_none() {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    /// Reads the available bytes. Waits first if the last read drained the socket. Returns 0 at end-of-file.
    pub(crate) fn poll_read(&self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let Some(tls) = &self.tls else { return self.socket.poll_read(context, buffer) };
        for _ in 0..EMPTY_READS_MAX {
            // Ignore a send error: a peer that has stopped reading may have sent an alert that explains why.
            let _ = self.poll_flush_ciphertext(context);
            match ready!(self.poll_receive(tls, context, buffer))? {
                Some(0) => {}
                Some(count) => return Poll::Ready(Ok(count)),
                None => return Poll::Ready(Ok(0)),
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Receives the available bytes directly into `space`, at most `BYTES_PER_YIELD`. Returns `None` if
    /// the caller must use [`Self::poll_read`] instead, and 0 at end-of-file.
    pub(crate) fn receive_direct(&self, space: &mut [MaybeUninit<u8>]) -> io::Result<Option<usize>> {
        if let Some(tls) = &self.tls {
            return self.decrypt_direct(&mut tls.borrow_mut(), space);
        }
        let length = space.len().min(BYTES_PER_YIELD);
        let space = &mut space[..length];
        match self.socket.with_descriptor(|descriptor| recv(descriptor, space, RecvFlags::DONTWAIT)) {
            Ok((_, count)) => Ok(Some(count)),
            Err(Errno::AGAIN | Errno::INTR) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Receives no more ciphertext than `space` holds, so that all its plaintext fits.
    fn decrypt_direct(&self, tls: &mut Tls, space: &mut [MaybeUninit<u8>]) -> io::Result<Option<usize>> {
        with_shard_buffer(&INCOMING, |ciphertext: &mut Vec<u8>| {
            let (buffered_length, length) = (tls.tail.len(), space.len().min(ciphertext.len()));
            if !tls.is_open() || tls.is_ended || length < buffered_length + 2 * RECORD_BYTES {
                return Ok(None);
            }
            let free = &mut ciphertext[buffered_length..length];
            let count =
                match self.socket.with_descriptor(|descriptor| recv(descriptor, free, RecvFlags::DONTWAIT)) {
                    Ok((_, 0)) => return Ok(Some(0)),
                    Ok((_, count)) => count,
                    Err(Errno::AGAIN | Errno::INTR) => return Ok(None),
                    Err(error) => return Err(error.into()),
                };
            ciphertext[..buffered_length].copy_from_slice(&tls.tail);
            let store = |at: Range<usize>, payload: &[u8]| {
                space.get_mut(at)?.iter_mut().zip(payload).for_each(|(space, byte)| _ = space.write(*byte));
                Some(())
            };
            let received = tls.receive_with(&mut ciphertext[..buffered_length + count], store);
            received
                .map(|count| (count > 0).then_some(count))
                .map_err(|failure| self.send_alert(tls, failure))
        })
    }

    /// Sends the alert after a failure, on a best-effort basis.
    fn send_alert(&self, tls: &mut Tls, failure: TlsFailure) -> io::Error {
        let _ = self.try_write(tls.unsent());
        tls.discard_unsent();
        io::Error::new(io::ErrorKind::InvalidData, failure)
    }

    /// Receives once and decrypts the complete records. Returns `None` at end-of-file.
    fn poll_receive(
        &self,
        tls: &RefCell<Box<Tls>>,
        context: &mut Context<'_>,
        plaintext: &mut [u8],
    ) -> Poll<io::Result<Option<usize>>> {
        with_shard_buffer(&INCOMING, |ciphertext: &mut Vec<u8>| {
            let mut tls = tls.borrow_mut();
            if tls.is_ended {
                // The peer may leave the socket open to receive this side's close_notify.
                return Poll::Ready(Ok(None));
            }
            // Limit the read so that the decrypted data fits in `plaintext`.
            ciphertext.resize(plaintext.len().max(2 * HANDSHAKE_BYTES_MAX), 0);
            let buffered_length = tls.tail.len();
            ciphertext[..buffered_length].copy_from_slice(&tls.tail);
            let count = ready!(self.socket.poll_read(context, &mut ciphertext[buffered_length..]))?;
            if count == 0 {
                return Poll::Ready(Ok(None));
            }
            match tls.receive(&mut ciphertext[..buffered_length + count], plaintext) {
                Ok(0) if tls.is_ended => Poll::Ready(Ok(None)),
                Ok(count) => Poll::Ready(Ok(Some(count))),
                Err(failure) => Poll::Ready(Err(self.send_alert(&mut tls, failure))),
            }
        })
    }

    /// Sends as much pending ciphertext as the socket accepts. If some remains, the task is woken when the
    /// socket is writable again.
    fn poll_flush_ciphertext(&self, context: &mut Context<'_>) -> io::Result<()> {
        let Some(tls) = &self.tls else { return Ok(()) };
        let mut tls = tls.borrow_mut();
        while !tls.unsent().is_empty() {
            match self.socket.poll_write(context, tls.unsent()) {
                Poll::Ready(sent) => tls.advance_sent(sent?),
                Poll::Pending => break,
            }
        }
        Ok(())
    }

    /// Sends `bytes` without blocking. Returns how many the socket accepted.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
            match self.socket.with_descriptor(|descriptor| send(descriptor, bytes, flags)) {
                Ok(count) => return Ok(count),
                Err(Errno::AGAIN) => return Ok(0),
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Whether ciphertext is waiting to be sent.
    pub(crate) fn has_unsent(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| !tls.borrow().unsent().is_empty())
    }

    /// Sends as much of the queue as the socket accepts, up to about `bytes_max`. Returns the number of bytes
    /// removed from the queue.
    pub(crate) fn send(&self, queue: &mut OutQueue, bytes_max: usize) -> io::Result<(usize, SendOutcome)> {
        let Some(tls) = &self.tls else {
            let sent = self.socket.with_descriptor(|descriptor| send_up_to(descriptor, queue, bytes_max))?;
            let partial_outcome = if sent >= bytes_max { SendOutcome::Yield } else { SendOutcome::Full };
            return Ok((sent, if queue.is_empty() { SendOutcome::All } else { partial_outcome }));
        };
        let mut tls = tls.borrow_mut();
        let mut consumed_bytes = 0;
        loop {
            if !tls.unsent().is_empty() {
                let sent = self.try_write(tls.unsent())?;
                tls.advance_sent(sent);
            }
            if !tls.unsent().is_empty() {
                return Ok((consumed_bytes, SendOutcome::Full));
            }
            if queue.is_empty() {
                return Ok((consumed_bytes, SendOutcome::All));
            }
            if !tls.is_open() {
                // Both sides complete the handshake before they send data, so the connection must have
                // failed.
                return Err(io::ErrorKind::NotConnected.into());
            }
            if consumed_bytes >= bytes_max.min(BYTES_PER_YIELD) {
                return Ok((consumed_bytes, SendOutcome::Yield));
            }
            consumed_bytes += self.encrypt_and_send(&mut tls, queue)?;
        }
    }

    /// Encrypts the next part of the queue and sends it. Ciphertext that the socket does not accept is kept.
    fn encrypt_and_send(&self, tls: &mut Tls, queue: &mut OutQueue) -> io::Result<usize> {
        with_shard_buffer(&OUTGOING, |ciphertext: &mut CiphertextBuffer| {
            ciphertext.clear();
            let mut consumed_bytes = 0;
            while consumed_bytes < ENCRYPT_BYTES_PER_CALL && !queue.is_empty() {
                let count =
                    queue.with_next_chunk(RECORD_BYTES, ENCRYPT_BYTES_PER_CALL - consumed_bytes, |payload| {
                        tls.encrypt_payload(payload, ciphertext).map(|()| payload.len())
                    });
                let count = count.map_err(|failure| io::Error::new(io::ErrorKind::InvalidData, failure))?;
                queue.advance(count);
                consumed_bytes += count;
            }
            let sent = self.try_write(ciphertext.bytes())?;
            tls.append_unsent(&ciphertext.bytes()[sent..]);
            Ok(consumed_bytes)
        })
    }

    /// Waits until the socket is writable and sends the next bytes. Returns the number of bytes removed from
    /// the queue.
    pub(crate) fn poll_send(
        &self,
        context: &mut Context<'_>,
        queue: &mut OutQueue,
    ) -> Poll<io::Result<usize>> {
        if self.tls.is_none() {
            // Wait for writability by writing, because glommio offers no other way.
            let sent = ready!(self.socket.poll_write(context, queue.writability_probe()))?;
            queue.advance(sent);
            return Poll::Ready(Ok(sent));
        }
        self.poll_flush_ciphertext(context)?;
        if self.has_unsent() { Poll::Pending } else { Poll::Ready(Ok(0)) }
    }

    /// Whether there is currently nothing to read, not even end-of-file.
    pub(crate) fn has_nothing_to_read(&self) -> bool {
        self.socket.has_nothing_to_read()
    }

    /// Returns the number of bytes that have arrived and were not read yet.
    pub(crate) fn unread_bytes(&self) -> u64 {
        self.socket.with_descriptor(|descriptor| rustix::io::ioctl_fionread(descriptor)).unwrap_or(0)
    }

    /// Whether the peer has closed or reset the connection, even if input is still unread.
    pub(crate) fn is_closed_by_peer(&self) -> bool {
        self.socket.is_closed_by_peer()
    }

    /// A descriptor of the same socket, for another shard.
    pub(crate) fn duplicate(&self) -> io::Result<OwnedFd> {
        self.socket.duplicate()
    }

    /// Takes the TLS state, to move it together with the duplicated descriptor.
    pub(crate) fn take_tls_state(&mut self) -> MovedTls {
        MovedTls(self.tls.take().map(RefCell::into_inner))
    }

    /// Restores the TLS state if the other shard did not accept the connection.
    pub(crate) fn restore_tls_state(&mut self, moved_tls: MovedTls) {
        self.tls = moved_tls.0.map(RefCell::new);
    }

    /// Closes gracefully, so that sent data arrives and a TLS peer receives close_notify.
    pub(crate) fn close_gracefully(self) {
        if let Some(tls) = &self.tls {
            let mut tls = tls.borrow_mut();
            if tls.is_open() && tls.unsent().is_empty() {
                with_shard_buffer(&OUTGOING, |ciphertext: &mut CiphertextBuffer| {
                    ciphertext.clear();
                    // A failed connection cannot send close_notify, and does not need to.
                    if tls.encrypt_close_notify(ciphertext).is_ok() {
                        let _ = self.try_write(ciphertext.bytes());
                    }
                });
            }
        }
        self.socket.close_gracefully();
    }
}

/// Runs `action` on the shard's buffer.
fn with_shard_buffer<T: Default, R>(
    buffer: &'static std::thread::LocalKey<Cell<T>>,
    action: impl FnOnce(&mut T) -> R,
) -> R {
    let mut taken = buffer.take();
    let result = action(&mut taken);
    buffer.set(taken);
    result
}
