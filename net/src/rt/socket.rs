//! A connected socket on its shard, for a client connection or a peer connection. All parts of the owning
//! task share it.
//!
//! The socket is closed when that task ends, even if in-flight requests keep the connection's other state
//! alive. A cell is borrowed only for the duration of one call, never across an await.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::future::{or, poll_fn};
use futures_lite::io::{AsyncRead, AsyncWrite};
use glommio::net::TcpStream;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, Shutdown, SocketFlags, SocketType, recv, send, shutdown, sockopt,
};

use super::event_loop::ready::{Direction, Readiness};
use super::executor::{Runtime, sleep};

/// Maximum number of reads that discard unread input on close. Together they read 1 MiB, which is more than a
/// socket usually holds. The limit prevents a client from delaying the close.
const DISCARD_READS_MAX: usize = 64;
const DISCARD_READ_BYTES: usize = 16 << 10;

pub(crate) enum Socket {
    /// On the event loop: uses ordinary non-blocking system calls when the loop reports readiness.
    EventLoop(EventLoopSocket),
    /// On glommio.
    Glommio(RefCell<TcpStream>),
}

/// A socket and its readiness registrations with the event loop.
pub(crate) struct EventLoopSocket {
    // Declared before the descriptor, so that the registrations are dropped first.
    readable: Readiness,
    writable: Readiness,
    /// Whether the last read drained the socket, in which case the next read first waits for readiness.
    is_drained: Cell<bool>,
    is_full: Cell<bool>,
    descriptor: OwnedFd,
}

impl EventLoopSocket {
    fn new(descriptor: OwnedFd) -> Self {
        Self {
            readable: Readiness::new(Direction::Read),
            writable: Readiness::new(Direction::Write),
            is_drained: Cell::new(false),
            is_full: Cell::new(false),
            descriptor,
        }
    }

    fn poll_read(&self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        loop {
            if self.is_drained.get() {
                ready!(self.readable.poll(self.descriptor.as_fd(), context));
                self.is_drained.set(false);
            }
            match recv(&self.descriptor, &mut *buffer, RecvFlags::DONTWAIT) {
                Ok((_, count)) => {
                    self.is_drained.set(count < buffer.len());
                    return Poll::Ready(Ok(count));
                }
                Err(Errno::AGAIN) => self.is_drained.set(true),
                Err(Errno::INTR) => {}
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
    }

    fn poll_write(&self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            if self.is_full.get() {
                ready!(self.writable.poll(self.descriptor.as_fd(), context));
                self.is_full.set(false);
            }
            match send(&self.descriptor, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
                Ok(count) => return Poll::Ready(Ok(count)),
                Err(Errno::AGAIN) => self.is_full.set(true),
                Err(Errno::INTR) => {}
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
    }

    async fn connect(address: SocketAddr) -> io::Result<Self> {
        let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let descriptor = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
        match rustix::net::connect(&descriptor, &address) {
            Ok(()) | Err(Errno::INPROGRESS) => {}
            Err(error) => return Err(error.into()),
        }
        let socket = Self::new(descriptor);
        poll_fn(|context| socket.writable.poll(socket.descriptor.as_fd(), context)).await;
        sockopt::socket_error(&socket.descriptor)??;
        Ok(socket)
    }
}

impl Socket {
    /// Adopts a connected socket on the calling shard.
    pub(crate) fn adopt(socket: OwnedFd) -> Self {
        match Runtime::current() {
            Runtime::Ring | Runtime::Epoll => Self::EventLoop(EventLoopSocket::new(socket)),
            Runtime::Glommio => {
                // SAFETY: this function owns the descriptor and transfers ownership to the stream.
                let stream = unsafe { TcpStream::from_raw_fd(socket.into_raw_fd()) };
                Self::Glommio(RefCell::new(stream))
            }
        }
    }

    /// Connects from the calling shard.
    pub(crate) async fn connect(address: SocketAddr, timeout_ms: u64) -> io::Result<Self> {
        let timeout = Duration::from_millis(timeout_ms.max(1));
        let socket = match Runtime::current() {
            Runtime::Ring | Runtime::Epoll => {
                let timeout_future = async {
                    sleep(timeout).await;
                    Err(io::ErrorKind::TimedOut.into())
                };
                Self::EventLoop(or(EventLoopSocket::connect(address), timeout_future).await?)
            }
            Runtime::Glommio => {
                let stream = TcpStream::connect_timeout(address, timeout).await.map_err(io::Error::from)?;
                Self::Glommio(RefCell::new(stream))
            }
        };
        socket.with_descriptor(|socket| sockopt::set_tcp_nodelay(socket, true))?;
        Ok(socket)
    }

    /// Reads the available bytes. Waits first if the last read drained the socket.
    pub(crate) fn poll_read(&self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::EventLoop(socket) => socket.poll_read(context, buffer),
            Self::Glommio(stream) => Pin::new(&mut *stream.borrow_mut()).poll_read(context, buffer),
        }
    }

    pub(crate) fn poll_write(&self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::EventLoop(socket) => socket.poll_write(context, bytes),
            Self::Glommio(stream) => Pin::new(&mut *stream.borrow_mut()).poll_write(context, bytes),
        }
    }

    /// Whether there is currently nothing to read, not even end-of-file.
    pub(crate) fn has_nothing_to_read(&self) -> bool {
        let mut byte = [0u8];
        let peeked =
            self.with_descriptor(|socket| recv(socket, &mut byte[..], RecvFlags::PEEK | RecvFlags::DONTWAIT));
        peeked.is_err_and(|error| error == Errno::AGAIN)
    }

    /// Whether the peer has closed or reset the connection, even if input is still unread.
    pub(crate) fn is_closed_by_peer(&self) -> bool {
        self.with_descriptor(|socket| {
            let mut descriptors = [PollFd::new(&socket, PollFlags::RDHUP)];
            poll(&mut descriptors, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
        })
    }

    /// Runs `action` on the descriptor.
    pub(crate) fn with_descriptor<R>(&self, action: impl FnOnce(BorrowedFd<'_>) -> R) -> R {
        match self {
            Self::EventLoop(socket) => action(socket.descriptor.as_fd()),
            Self::Glommio(stream) => {
                let stream = stream.borrow();
                // SAFETY: the stream owns the descriptor and is borrowed, hence open, for the length of the
                // call.
                action(unsafe { BorrowedFd::borrow_raw(stream.as_raw_fd()) })
            }
        }
    }

    /// Returns a duplicate of the descriptor, for another shard. The duplicate stays open after this socket
    /// is dropped.
    ///
    /// A duplicate is needed because glommio's stream cannot release its own descriptor. Dropping the stream
    /// cancels its polls on this shard's ring, but does not affect the connection. Do not call
    /// [`Self::close_gracefully`] on this socket afterwards, because both descriptors refer to the same connection.
    pub(crate) fn duplicate(&self) -> io::Result<OwnedFd> {
        self.with_descriptor(|socket| Ok(rustix::io::fcntl_dupfd_cloexec(socket, 3)?))
    }

    /// Closes gracefully, so that sent data arrives even if the client sent more than was read.
    pub(crate) fn close_gracefully(self) {
        // Closing with unread input makes the kernel send a reset, which can overtake the last responses.
        // Discard the input first.
        self.with_descriptor(|socket| {
            // The peer may be gone; an error then does no harm.
            let _ = shutdown(socket, Shutdown::Write);
            let mut sink = [0u8; DISCARD_READ_BYTES];
            for _ in 0..DISCARD_READS_MAX {
                match recv(socket, &mut sink[..], RecvFlags::DONTWAIT) {
                    Ok((_, count)) if count > 0 => {}
                    _ => break,
                }
            }
        });
    }
}
