//! One plaintext or TLS connection of the admin endpoint. I/O blocks the thread, but never past the
//! connection's deadline. The TLS handshake and the following request share one deadline.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::pki_types::CertificateDer;
use rustls::{ServerConfig, ServerConnection, Stream};

/// The type of the first record of every TLS connection.
const HANDSHAKE_RECORD: u8 = 0x16;

/// After a response, remaining client input is read and discarded, up to these limits of time and size.
/// Closing with unread input would reset the connection, and the client's kernel could then discard the
/// response (RFC 9112, section 9.6).
const LINGER: Duration = Duration::from_millis(500);
const LINGER_BYTES_MAX: usize = 64 << 10;

/// A socket whose reads and writes all time out at one deadline.
struct Timed {
    socket: TcpStream,
    deadline: Instant,
}

impl Timed {
    fn left(&self) -> io::Result<Duration> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
    }
}

/// Maps `WouldBlock` to `TimedOut`. The kernel reports a timeout as `WouldBlock`, which rustls would retry.
fn timed_out(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock => io::ErrorKind::TimedOut.into(),
        _ => error,
    }
}

impl Read for Timed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.socket.set_read_timeout(Some(self.left()?))?;
        self.socket.read(buffer).map_err(timed_out)
    }
}

impl Write for Timed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.set_write_timeout(Some(self.left()?))?;
        self.socket.write(bytes).map_err(timed_out)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The reason why a TLS handshake failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TlsHandshakeError {
    /// The client sent plaintext. The server can still send it an error in plaintext.
    #[error("the client sent plaintext")]
    Plain,
    /// Negotiation failed, or the client certificate is invalid.
    #[error("TLS: {0}")]
    Refused(io::Error),
    /// The client disconnected or timed out.
    #[error("{0}")]
    Gone(#[from] io::Error),
}

/// A connection.
pub(super) struct Channel {
    socket: Timed,
    tls: Option<Box<ServerConnection>>,
}

impl Channel {
    /// Creates a plaintext channel. All further I/O must finish within `time`.
    pub(super) fn new(socket: TcpStream, time: Duration) -> Self {
        Self { socket: Timed { socket, deadline: Instant::now() + time }, tls: None }
    }

    /// Resets the deadline: all further I/O must finish within `time`.
    pub(super) fn allow(&mut self, time: Duration) {
        self.socket.deadline = Instant::now() + time;
    }

    /// Performs the TLS handshake.
    ///
    /// # Errors
    /// If the handshake fails; the connection then remains plaintext. A TLS alert has been sent if the client
    /// understands alerts.
    pub(super) fn secure(&mut self, config: Arc<ServerConfig>) -> Result<(), TlsHandshakeError> {
        self.socket.socket.set_read_timeout(Some(self.socket.left()?))?;
        let mut first = [0];
        match self.socket.socket.peek(&mut first).map_err(timed_out)? {
            0 => return Err(TlsHandshakeError::Gone(io::ErrorKind::UnexpectedEof.into())),
            _ if first != [HANDSHAKE_RECORD] => return Err(TlsHandshakeError::Plain),
            _ => {}
        }
        let mut tls = ServerConnection::new(config)
            .map_err(|error| TlsHandshakeError::Refused(io::Error::other(error)))?;
        while tls.is_handshaking() {
            tls.complete_io(&mut self.socket).map_err(|error| match error.kind() {
                io::ErrorKind::InvalidData => TlsHandshakeError::Refused(error),
                _ => TlsHandshakeError::Gone(error),
            })?;
        }
        self.tls = Some(Box::new(tls));
        Ok(())
    }

    /// Returns the client's certificate chain, leaf first, or `None` if the client presented none.
    pub(super) fn certificates(&self) -> Option<Vec<CertificateDer<'static>>> {
        self.tls.as_ref()?.peer_certificates().map(<[_]>::to_vec)
    }

    /// Shuts down the write side and waits briefly for the client to close.
    pub(super) fn close(mut self) {
        if let Some(tls) = &mut self.tls {
            // Without close_notify, the client could not distinguish the end of the stream from a truncation
            // attack.
            tls.send_close_notify();
            while tls.wants_write() && tls.write_tls(&mut self.socket).is_ok() {}
        }
        if self.socket.socket.shutdown(Shutdown::Write).is_err() {
            return;
        }
        self.allow(LINGER);
        let mut buffer = [0; 4096];
        let mut taken = 0;
        while taken < LINGER_BYTES_MAX {
            match self.socket.read(&mut buffer) {
                Ok(0) | Err(_) => return,
                Ok(count) => taken += count,
            }
        }
    }
}

impl Read for Channel {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.socket.read(buffer),
            Some(tls) => Stream::new(&mut **tls, &mut self.socket).read(buffer),
        }
    }
}

impl Write for Channel {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.socket.write(bytes),
            Some(tls) => Stream::new(&mut **tls, &mut self.socket).write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.tls {
            None => Ok(()),
            Some(tls) => Stream::new(&mut **tls, &mut self.socket).flush(),
        }
    }
}
