//! The TLS state of one connection. Converts between the caller's plaintext and the socket's ciphertext.
//!
//! TLS records are decrypted in the receive buffer and copied once, into the caller's buffer. Invariant:
//! ciphertext is sent in the order in which it was produced, and unsent ciphertext is sent before more data
//! is encrypted.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use chronik_net::rt::writev::OutQueue;
use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::ServerName;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus};
use rustls::{AlertDescription, CertificateError, Error};

use crate::access::{Access, HandshakeCounters};

/// Maximum ciphertext bytes per read. This also limits the size of a handshake message.
const RECEIVE_BYTES: usize = 64 << 10;
/// Maximum bytes encrypted at once, chosen so that a socket can accept them quickly.
const ENCRYPT_BYTES_MAX: usize = 256 << 10;
/// Maximum payload of one TLS record.
const RECORD_BYTES: usize = 16 << 10;
/// Maximum overhead of one TLS record.
const RECORD_OVERHEAD_BYTES: usize = 64;

/// The client side of a TLS connection.
pub struct Tls {
    engine: Box<UnbufferedClientConnection>,
    handshake_counters: Arc<HandshakeCounters>,
    /// Receive buffer. Its first `received_bytes` bytes belong to an incomplete record or handshake message.
    receive_buffer: Box<[u8]>,
    received_bytes: usize,
    /// Plaintext that did not fit into the caller's buffer. The bytes before `overflow_start` have been consumed.
    plaintext_overflow: Vec<u8>,
    overflow_start: usize,
    ciphertext: Ciphertext,
    /// Number of plaintext bytes whose ciphertext is in `ciphertext`.
    encrypted_payload_bytes: usize,
    is_handshake_complete: bool,
    is_peer_closed: bool,
}

/// Outgoing ciphertext. The bytes between `start` and `end` are unsent.
#[derive(Default)]
struct Ciphertext {
    buffer: Vec<u8>,
    start: usize,
    end: usize,
}

impl Tls {
    /// Starts a handshake with `host`. Returns `None` if TLS is not configured.
    pub fn begin(access: &Access, host: &str) -> io::Result<Option<Self>> {
        let Some(config) = access.tls() else { return Ok(None) };
        let name = ServerName::try_from(host.to_owned()).map_err(|_| {
            io::Error::new(ErrorKind::InvalidInput, "the broker's host name is not a valid TLS server name")
        })?;
        let engine = UnbufferedClientConnection::new(Arc::clone(config), name).map_err(to_io_error)?;
        let mut tls = Self {
            engine: Box::new(engine),
            handshake_counters: Arc::clone(access.handshake_counters()),
            receive_buffer: vec![0; RECEIVE_BYTES].into_boxed_slice(),
            received_bytes: 0,
            plaintext_overflow: Vec::new(),
            overflow_start: 0,
            ciphertext: Ciphertext::default(),
            encrypted_payload_bytes: 0,
            is_handshake_complete: false,
            is_peer_closed: false,
        };
        // Produces the ClientHello.
        tls.decrypt(&mut [])?;
        Ok(Some(tls))
    }

    /// Returns whether the handshake is complete, so that payload can be sent.
    pub fn is_handshake_complete(&self) -> bool {
        self.is_handshake_complete
    }

    /// Returns the size of the payload that is encrypted but not yet completely written to the socket.
    pub fn unsent_payload_bytes(&self) -> usize {
        self.encrypted_payload_bytes
    }

    /// Reads like [`Read::read`] on a nonblocking socket.
    pub fn read(&mut self, mut socket: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let rest = &self.plaintext_overflow[self.overflow_start..];
            if !rest.is_empty() {
                let count = rest.len().min(buffer.len());
                buffer[..count].copy_from_slice(&rest[..count]);
                self.overflow_start += count;
                return Ok(count);
            }
            self.plaintext_overflow.clear();
            self.overflow_start = 0;
            if self.is_peer_closed {
                return Ok(0);
            }
            let space = &mut self.receive_buffer[self.received_bytes..];
            if space.is_empty() {
                return Err(io::Error::new(
                    ErrorKind::InvalidData,
                    "received a TLS message that is too long",
                ));
            }
            match socket.read(space)? {
                0 => return Ok(0),
                count => self.received_bytes += count,
            }
            match self.decrypt(buffer)? {
                0 => {}
                count => return Ok(count),
            }
        }
    }

    /// Processes all complete records received so far. Plaintext goes to `buffer`, and any overflow to `plaintext_overflow`.
    fn decrypt(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (mut consumed_bytes, mut written) = (0, 0);
        loop {
            let input = &mut self.receive_buffer[consumed_bytes..self.received_bytes];
            let UnbufferedStatus { mut discard, state } = self.engine.process_tls_records(input);
            let is_waiting = match state.map_err(to_io_error)? {
                ConnectionState::ReadTraffic(mut traffic) => {
                    while let Some(record) = traffic.next_record() {
                        let record = record.map_err(to_io_error)?;
                        discard += record.discard;
                        let (fitting, overflow) =
                            record.payload.split_at(record.payload.len().min(buffer.len() - written));
                        buffer[written..][..fitting.len()].copy_from_slice(fitting);
                        written += fitting.len();
                        self.plaintext_overflow.extend_from_slice(overflow);
                    }
                    false
                }
                ConnectionState::EncodeTlsData(mut data) => {
                    self.ciphertext.encode(&mut data)?;
                    false
                }
                // The data is already in `ciphertext`, which is sent in order.
                ConnectionState::TransmitTlsData(data) => {
                    data.done();
                    false
                }
                ConnectionState::PeerClosed => {
                    self.is_peer_closed = true;
                    false
                }
                ConnectionState::WriteTraffic(_)
                | ConnectionState::BlockedHandshake
                | ConnectionState::Closed => true,
                _ => return Err(unexpected_state_error()),
            };
            consumed_bytes += discard;
            if is_waiting {
                break;
            }
        }
        self.receive_buffer.copy_within(consumed_bytes..self.received_bytes, 0);
        self.received_bytes -= consumed_bytes;
        if !self.is_handshake_complete && !self.engine.is_handshaking() {
            self.is_handshake_complete = true;
            self.handshake_counters.record_handshake(&self.engine);
        }
        Ok(written)
    }

    /// Encrypts and sends data from the queue until the queue is empty or the socket would block.
    pub fn flush(&mut self, socket: &TcpStream, queue: &mut OutQueue) -> io::Result<()> {
        let mut coalesced = Vec::new();
        while self.ciphertext.send(socket)? {
            self.encrypted_payload_bytes = 0;
            if !self.is_handshake_complete || queue.is_empty() {
                break;
            }
            while self.encrypted_payload_bytes < ENCRYPT_BYTES_MAX && !queue.is_empty() {
                let first = queue.first();
                let count = if first.len() >= RECORD_BYTES {
                    let count = first.len().min(ENCRYPT_BYTES_MAX);
                    encrypt_payload(
                        &mut self.engine,
                        &mut self.receive_buffer[..self.received_bytes],
                        &mut self.ciphertext,
                        &first[..count],
                    )?;
                    queue.advance(count);
                    count
                } else {
                    coalesce_slices(queue, &mut coalesced);
                    encrypt_payload(
                        &mut self.engine,
                        &mut self.receive_buffer[..self.received_bytes],
                        &mut self.ciphertext,
                        &coalesced,
                    )?;
                    coalesced.len()
                };
                self.encrypted_payload_bytes += count;
            }
        }
        Ok(())
    }

    /// Sends `close_notify`, because closing without it looks like a truncation attack. Delivery is best
    /// effort.
    pub fn send_close_notify(&mut self, socket: &TcpStream) {
        if !self.is_handshake_complete || self.is_peer_closed {
            return;
        }
        let input = &mut self.receive_buffer[..self.received_bytes];
        if let Ok(ConnectionState::WriteTraffic(mut traffic)) = self.engine.process_tls_records(input).state {
            let space = self.ciphertext.free_space(RECORD_OVERHEAD_BYTES);
            if let Ok(count) = traffic.queue_close_notify(space) {
                self.ciphertext.end += count;
                let _ = self.ciphertext.send(socket);
            }
        }
    }
}

/// Copies small slices from the queue into `coalesced` until they fill a TLS record.
fn coalesce_slices(queue: &mut OutQueue, coalesced: &mut Vec<u8>) {
    coalesced.clear();
    while coalesced.len() < RECORD_BYTES && !queue.is_empty() {
        let first = queue.first();
        let count = first.len().min(RECORD_BYTES - coalesced.len());
        coalesced.extend_from_slice(&first[..count]);
        queue.advance(count);
    }
}

/// Encrypts `payload` and appends it to `ciphertext`. `received` holds no complete record, so this call decrypts
/// nothing.
fn encrypt_payload(
    engine: &mut UnbufferedClientConnection,
    received: &mut [u8],
    ciphertext: &mut Ciphertext,
    payload: &[u8],
) -> io::Result<()> {
    let state = engine.process_tls_records(received).state;
    let ConnectionState::WriteTraffic(mut traffic) = state.map_err(to_io_error)? else {
        return Err(unexpected_state_error());
    };
    let mut needed = payload.len() + payload.len().div_ceil(RECORD_BYTES) * RECORD_OVERHEAD_BYTES;
    loop {
        match traffic.encrypt(payload, ciphertext.free_space(needed)) {
            Ok(count) => {
                ciphertext.end += count;
                return Ok(());
            }
            Err(EncryptError::InsufficientSize(more)) if more.required_size > needed => {
                needed = more.required_size;
            }
            Err(error) => return Err(io::Error::other(error)),
        }
    }
}

impl Ciphertext {
    /// Returns free space of at least `byte_count` bytes after the unsent data.
    fn free_space(&mut self, byte_count: usize) -> &mut [u8] {
        if self.buffer.len() - self.end < byte_count {
            self.buffer.resize(self.end + byte_count, 0);
        }
        &mut self.buffer[self.end..]
    }

    fn encode<Data>(&mut self, data: &mut EncodeTlsData<'_, Data>) -> io::Result<()> {
        let Err(EncodeError::InsufficientSize(needed)) = data.encode(&mut []) else {
            return Err(unexpected_state_error());
        };
        self.end += data.encode(self.free_space(needed.required_size)).map_err(io::Error::other)?;
        Ok(())
    }

    /// Writes the unsent ciphertext. Returns true if the socket accepted all of it.
    fn send(&mut self, mut socket: &TcpStream) -> io::Result<bool> {
        while self.start < self.end {
            match socket.write(&self.buffer[self.start..self.end]) {
                Ok(count) => self.start += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        (self.start, self.end) = (0, 0);
        Ok(true)
    }
}

fn unexpected_state_error() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "TLS: unexpected state")
}

/// Converts a rustls error, and adds advice on how to fix it where the cause is known.
fn to_io_error(error: Error) -> io::Error {
    let remedy = match &error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            ": set ssl.ca.location to the CA that signed the broker's certificate"
        }
        Error::InvalidMessage(_) => ": security.protocol enables TLS; check that this listener uses TLS",
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            ": the broker requires a client certificate: set ssl.certificate.location and ssl.key.location"
        }
        _ => "",
    };
    io::Error::new(
        ErrorKind::InvalidData,
        format!("TLS: {}{remedy}", chronik_net::rt::transport::describe(&error)),
    )
}
