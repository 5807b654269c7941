//! The way to a peer: a socket and, where the connection is secured, its TLS state beside it.
//!
//! Used by clients' connections and by links between nodes alike, from one task of one shard. Plain
//! connections pay a branch. Reading and writing share the TLS state in a cell that is borrowed for the
//! length of one call.
//!
//! Invariant: ciphertext leaves in the order in which it was made; what the socket has not taken is sent
//! before anything else is encrypted.

use std::cell::{Cell, RefCell};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ServerConfig};

use super::socket::Socket;
use super::writev::{OutQueue, send_some};
use tls::{HANDSHAKE_BYTES_MAX, RECORD_BYTES, Sealed};

pub(crate) use tls::HANDSHAKE_RECORD;
pub use tls::{Tls, TlsFailure, describe};

#[cfg(test)]
pub(crate) mod authority;
#[cfg(test)]
mod tests;
mod tls;

/// Received or encrypted in a row before the other tasks of the shard get their turn: a quarter of a millisecond, but
/// many times that where the memory is fresh and the machine busy.
pub(crate) const BYTES_PER_TURN: usize = 1 << 20;
/// Encrypted for one call to the kernel: no more than it takes soon.
const SEAL_BYTES_PER_CALL: usize = 256 << 10;
/// Receives in a row that bring no payload. A peer can change its keys for ever: others get their turn.
const EMPTY_READS_MAX: usize = 16;

thread_local! {
    /// Ciphertext as it comes and goes, on each shard: no connection owns a buffer.
    static INCOMING: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    static OUTGOING: Cell<Sealed> = Cell::default();
}

/// How far a call of [`Transport::send`] has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sent {
    /// All is sent.
    All,
    /// The socket takes no more now.
    Full,
    /// There is more, and it is the turn of others.
    Turn,
}

/// A connection's socket and its security.
pub(crate) struct Transport {
    socket: Socket,
    tls: Option<RefCell<Box<Tls>>>,
}

/// What of a secured connection travels to another shard.
#[derive(Debug)]
pub(crate) struct TlsParcel(Option<Box<Tls>>);

impl Transport {
    /// Plain text.
    pub(crate) fn plain(socket: Socket) -> Self {
        Self { socket, tls: None }
    }

    /// The listening side, secured.
    pub(crate) fn server(socket: Socket, config: Arc<ServerConfig>) -> Result<Self, TlsFailure> {
        Ok(Self { socket, tls: Some(RefCell::new(Box::new(Tls::server(config)?))) })
    }

    /// Secures the listening side of a plain connection of which `received` has been read.
    pub(crate) fn secure(&mut self, config: Arc<ServerConfig>, received: &[u8]) -> Result<(), TlsFailure> {
        let mut tls = Tls::server(config)?;
        tls.tail = received.to_vec();
        self.tls = Some(RefCell::new(Box::new(tls)));
        Ok(())
    }

    /// The dialling side, secured; `name` is the host that the certificate must be for.
    pub(crate) fn client(
        socket: Socket,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> Result<Self, TlsFailure> {
        Ok(Self { socket, tls: Some(RefCell::new(Box::new(Tls::client(config, name)?))) })
    }

    /// A connection that comes from another shard.
    pub(crate) fn resume(socket: Socket, parcel: TlsParcel) -> Self {
        Self { socket, tls: parcel.0.map(RefCell::new) }
    }

    /// Whether it is encrypted.
    pub(crate) fn is_secured(&self) -> bool {
        self.tls.is_some()
    }

    /// Memory for what was received and cannot be decrypted yet. Changes by receiving alone, after which it is
    /// asked for; what waits to be sent would be counted long after it has left.
    pub(crate) fn held_bytes(&self) -> usize {
        self.tls.as_ref().map_or(0, |tls| tls.borrow().tail.len())
    }

    /// Once, when the handshake has ended: the certificates that the peer has shown, its own first.
    pub(crate) fn take_peer(&self) -> Option<Option<Vec<CertificateDer<'static>>>> {
        let mut tls = self.tls.as_ref()?.borrow_mut();
        tls.take_news().then(|| tls.certificates())
    }

    /// The dialling side waits until data can be sent; the other side only reads, and is open by then.
    pub(crate) fn poll_open(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(tls) = &self.tls else { return Poll::Ready(Ok(())) };
        loop {
            let _ = self.push(context);
            if tls.borrow().is_open() {
                return Poll::Ready(Ok(()));
            }
            // Nothing but the handshake comes before we have sent something.
            if ready!(self.poll_receive(tls, context, &mut []))?.is_none() {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    /// Reads what is there; waits when the last read had taken everything. 0 at the end.
    pub(crate) fn poll_read(&self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let Some(tls) = &self.tls else { return self.socket.poll_read(context, buffer) };
        for _ in 0..EMPTY_READS_MAX {
            // A peer that takes nothing more may have said why.
            let _ = self.push(context);
            match ready!(self.poll_receive(tls, context, buffer))? {
                Some(0) => {}
                Some(count) => return Poll::Ready(Ok(count)),
                None => return Poll::Ready(Ok(0)),
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Receives straight into `space` what is there now, a turn's worth at most; none when that is nothing, or where
    /// it must be decrypted first. 0 at the end.
    pub(crate) fn receive_direct(&self, space: &mut [MaybeUninit<u8>]) -> io::Result<Option<usize>> {
        if self.tls.is_some() {
            return Ok(None);
        }
        let length = space.len().min(BYTES_PER_TURN);
        let space = &mut space[..length];
        match self.socket.with_descriptor(|descriptor| recv(descriptor, space, RecvFlags::DONTWAIT)) {
            Ok((_, count)) => Ok(Some(count)),
            Err(Errno::AGAIN | Errno::INTR) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Receives once and decrypts what is whole. None at the end.
    fn poll_receive(
        &self,
        tls: &RefCell<Box<Tls>>,
        context: &mut Context<'_>,
        plain: &mut [u8],
    ) -> Poll<io::Result<Option<usize>>> {
        with(&INCOMING, |cipher: &mut Vec<u8>| {
            let mut tls = tls.borrow_mut();
            if tls.is_ended {
                // The peer may leave the socket open, to hear our farewell.
                return Poll::Ready(Ok(None));
            }
            // No more than `plain` has room for, once decrypted.
            cipher.resize(plain.len().max(2 * HANDSHAKE_BYTES_MAX), 0);
            let held = tls.tail.len();
            cipher[..held].copy_from_slice(&tls.tail);
            let count = ready!(self.socket.poll_read(context, &mut cipher[held..]))?;
            if count == 0 {
                return Poll::Ready(Ok(None));
            }
            match tls.receive(&mut cipher[..held + count], plain) {
                Ok(0) if tls.is_ended => Poll::Ready(Ok(None)),
                Ok(count) => Poll::Ready(Ok(Some(count))),
                Err(failure) => {
                    // The alert: a peer that does not take it learns nothing.
                    let _ = self.offer(tls.unsent());
                    tls.forget_unsent();
                    Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, failure)))
                }
            }
        })
    }

    /// Sends what the socket takes of what is encrypted; the task is woken when it takes more.
    fn push(&self, context: &mut Context<'_>) -> io::Result<()> {
        let Some(tls) = &self.tls else { return Ok(()) };
        let mut tls = tls.borrow_mut();
        while !tls.unsent().is_empty() {
            match self.socket.poll_write(context, tls.unsent()) {
                Poll::Ready(sent) => tls.forget_sent(sent?),
                Poll::Pending => break,
            }
        }
        Ok(())
    }

    /// What the socket takes of `bytes` at once.
    fn offer(&self, bytes: &[u8]) -> io::Result<usize> {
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

    /// Whether something encrypted waits for the socket.
    pub(crate) fn has_unsent(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| !tls.borrow().unsent().is_empty())
    }

    /// Sends what the socket takes of the queue, and forgets it; the bytes taken off the queue.
    pub(crate) fn send(&self, queue: &mut OutQueue) -> io::Result<(usize, Sent)> {
        let Some(tls) = &self.tls else {
            let sent = self.socket.with_descriptor(|descriptor| send_some(descriptor, queue))?;
            return Ok((sent, if queue.is_empty() { Sent::All } else { Sent::Full }));
        };
        let mut tls = tls.borrow_mut();
        let mut taken = 0;
        loop {
            if !tls.unsent().is_empty() {
                let sent = self.offer(tls.unsent())?;
                tls.forget_sent(sent);
            }
            if !tls.unsent().is_empty() {
                return Ok((taken, Sent::Full));
            }
            if queue.is_empty() {
                return Ok((taken, Sent::All));
            }
            if !tls.is_open() {
                // Both sides know the peer before they say something: it has failed.
                return Err(io::ErrorKind::NotConnected.into());
            }
            if taken >= BYTES_PER_TURN {
                return Ok((taken, Sent::Turn));
            }
            taken += self.seal_and_send(&mut tls, queue)?;
        }
    }

    /// Encrypts the next part of the queue and offers it to the socket; what that does not take is kept.
    fn seal_and_send(&self, tls: &mut Tls, queue: &mut OutQueue) -> io::Result<usize> {
        with(&OUTGOING, |sealed: &mut Sealed| {
            sealed.clear();
            let mut taken = 0;
            while taken < SEAL_BYTES_PER_CALL && !queue.is_empty() {
                let count = queue.with_next(RECORD_BYTES, SEAL_BYTES_PER_CALL - taken, |payload| {
                    tls.seal(payload, sealed).map(|()| payload.len())
                });
                let count = count.map_err(|failure| io::Error::new(io::ErrorKind::InvalidData, failure))?;
                queue.advance(count);
                taken += count;
            }
            let sent = self.offer(sealed.bytes())?;
            tls.keep_unsent(&sealed.bytes()[sent..]);
            Ok(taken)
        })
    }

    /// Waits until the socket takes more, and gives it the next bytes; how many came off the queue.
    pub(crate) fn poll_send(
        &self,
        context: &mut Context<'_>,
        queue: &mut OutQueue,
    ) -> Poll<io::Result<usize>> {
        if self.tls.is_none() {
            // Room is waited for by writing: glommio knows no other way.
            let sent = ready!(self.socket.poll_write(context, queue.probe()))?;
            queue.advance(sent);
            return Poll::Ready(Ok(sent));
        }
        self.push(context)?;
        if self.has_unsent() { Poll::Pending } else { Poll::Ready(Ok(0)) }
    }

    /// Whether nothing is there to be read now, not even the end.
    pub(crate) fn is_dry(&self) -> bool {
        self.socket.is_dry()
    }

    /// A descriptor of the same socket, for another shard.
    pub(crate) fn duplicate(&self) -> io::Result<OwnedFd> {
        self.socket.duplicate()
    }

    /// Takes its security out, to go along with that descriptor.
    pub(crate) fn take_security(&mut self) -> TlsParcel {
        TlsParcel(self.tls.take().map(RefCell::into_inner))
    }

    /// Gives it back: the other shard took nothing.
    pub(crate) fn keep_security(&mut self, parcel: TlsParcel) {
        self.tls = parcel.0.map(RefCell::new);
    }

    /// Closes in an orderly way: what was sent arrives, and a secured peer is told that it was all.
    pub(crate) fn finish(self) {
        if let Some(tls) = &self.tls {
            let mut tls = tls.borrow_mut();
            if tls.is_open() && tls.unsent().is_empty() {
                with(&OUTGOING, |sealed: &mut Sealed| {
                    sealed.clear();
                    // A connection that has failed takes no farewell, and none is needed.
                    if tls.seal_end(sealed).is_ok() {
                        let _ = self.offer(sealed.bytes());
                    }
                });
            }
        }
        self.socket.finish();
    }
}

/// Runs `act` on the shard's buffer.
fn with<T: Default, R>(buffer: &'static std::thread::LocalKey<Cell<T>>, act: impl FnOnce(&mut T) -> R) -> R {
    let mut taken = buffer.take();
    let result = act(&mut taken);
    buffer.set(taken);
    result
}
