//! The TLS state of one connection: payload in and out, ciphertext to and from its socket.
//!
//! Records are decrypted where they were received and copied once, to where the caller wants them. Invariant:
//! ciphertext leaves in the order in which it was made; what the socket has not taken is sent before more is encrypted.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use chronik_net::rt::writev::OutQueue;
use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::ServerName;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus};
use rustls::{AlertDescription, CertificateError, Error};

use crate::access::{Access, Sessions};

/// Ciphertext that one read takes at most. A handshake message may be no longer.
const RECEIVE_BYTES: usize = 64 << 10;
/// Encrypted at once: no more than a socket takes soon.
const SEAL_BYTES_MAX: usize = 256 << 10;
/// The most payload of one record.
const RECORD_BYTES: usize = 16 << 10;
/// What a record is longer than its payload, at most.
const RECORD_OVERHEAD_BYTES: usize = 64;

/// TLS as the side that has dialled.
pub struct Tls {
    engine: Box<UnbufferedClientConnection>,
    sessions: Arc<Sessions>,
    /// Received; of it, so many bytes are part of a record or message that is not whole.
    received: Box<[u8]>,
    held: usize,
    /// Payload that the caller had no room for, given out up to `rest_start`.
    rest: Vec<u8>,
    rest_start: usize,
    sealed: Sealed,
    /// Payload bytes in `sealed`.
    sealed_payload_bytes: usize,
    is_open: bool,
    is_ended: bool,
}

/// Ciphertext on its way out: that between `start` and `end`.
#[derive(Default)]
struct Sealed {
    buffer: Vec<u8>,
    start: usize,
    end: usize,
}

impl Tls {
    /// Begins a handshake with `host`; none where the cluster is not to speak TLS.
    pub fn begin(access: &Access, host: &str) -> io::Result<Option<Self>> {
        let Some(config) = access.tls() else { return Ok(None) };
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| io::Error::new(ErrorKind::InvalidInput, "a host that no certificate can name"))?;
        let engine = UnbufferedClientConnection::new(Arc::clone(config), name).map_err(told)?;
        let mut tls = Self {
            engine: Box::new(engine),
            sessions: Arc::clone(access.sessions()),
            received: vec![0; RECEIVE_BYTES].into_boxed_slice(),
            held: 0,
            rest: Vec::new(),
            rest_start: 0,
            sealed: Sealed::default(),
            sealed_payload_bytes: 0,
            is_open: false,
            is_ended: false,
        };
        // Makes the first message.
        tls.decrypt(&mut [])?;
        Ok(Some(tls))
    }

    /// Whether the handshake has ended: payload can be sent.
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Payload that is encrypted and of which the socket has not taken all.
    pub fn unsent_payload_bytes(&self) -> usize {
        self.sealed_payload_bytes
    }

    /// Reads as [`Read::read`] does from a socket that does not block.
    pub fn read(&mut self, mut socket: &TcpStream, room: &mut [u8]) -> io::Result<usize> {
        loop {
            let rest = &self.rest[self.rest_start..];
            if !rest.is_empty() {
                let count = rest.len().min(room.len());
                room[..count].copy_from_slice(&rest[..count]);
                self.rest_start += count;
                return Ok(count);
            }
            self.rest.clear();
            self.rest_start = 0;
            if self.is_ended {
                return Ok(0);
            }
            let space = &mut self.received[self.held..];
            if space.is_empty() {
                return Err(io::Error::new(ErrorKind::InvalidData, "a TLS message that is too long"));
            }
            match socket.read(space)? {
                0 => return Ok(0),
                count => self.held += count,
            }
            match self.decrypt(room)? {
                0 => {}
                count => return Ok(count),
            }
        }
    }

    /// Takes what was received as far as it is whole. Payload goes to `room`, and to `rest` what does not fit.
    fn decrypt(&mut self, room: &mut [u8]) -> io::Result<usize> {
        let (mut used, mut written) = (0, 0);
        loop {
            let input = &mut self.received[used..self.held];
            let UnbufferedStatus { mut discard, state } = self.engine.process_tls_records(input);
            let is_waiting = match state.map_err(told)? {
                ConnectionState::ReadTraffic(mut traffic) => {
                    while let Some(record) = traffic.next_record() {
                        let record = record.map_err(told)?;
                        discard += record.discard;
                        let (now, later) =
                            record.payload.split_at(record.payload.len().min(room.len() - written));
                        room[written..][..now.len()].copy_from_slice(now);
                        written += now.len();
                        self.rest.extend_from_slice(later);
                    }
                    false
                }
                ConnectionState::EncodeTlsData(mut data) => {
                    self.sealed.encode(&mut data)?;
                    false
                }
                // It leaves with `sealed`, in order.
                ConnectionState::TransmitTlsData(data) => {
                    data.done();
                    false
                }
                ConnectionState::PeerClosed => {
                    self.is_ended = true;
                    false
                }
                ConnectionState::WriteTraffic(_)
                | ConnectionState::BlockedHandshake
                | ConnectionState::Closed => true,
                _ => return Err(unexpected()),
            };
            used += discard;
            if is_waiting {
                break;
            }
        }
        self.received.copy_within(used..self.held, 0);
        self.held -= used;
        if !self.is_open && !self.engine.is_handshaking() {
            self.is_open = true;
            self.sessions.count(&self.engine);
        }
        Ok(written)
    }

    /// Sends what the socket takes, and of the queue what can be encrypted.
    pub fn flush(&mut self, socket: &TcpStream, queue: &mut OutQueue) -> io::Result<()> {
        let mut joined = Vec::new();
        while self.sealed.send(socket)? {
            self.sealed_payload_bytes = 0;
            if !self.is_open || queue.is_empty() {
                break;
            }
            while self.sealed_payload_bytes < SEAL_BYTES_MAX && !queue.is_empty() {
                let first = queue.first();
                let count = if first.len() >= RECORD_BYTES {
                    let count = first.len().min(SEAL_BYTES_MAX);
                    seal(
                        &mut self.engine,
                        &mut self.received[..self.held],
                        &mut self.sealed,
                        &first[..count],
                    )?;
                    queue.advance(count);
                    count
                } else {
                    join(queue, &mut joined);
                    seal(&mut self.engine, &mut self.received[..self.held], &mut self.sealed, &joined)?;
                    joined.len()
                };
                self.sealed_payload_bytes += count;
            }
        }
        Ok(())
    }

    /// Tells the broker that nothing more will come: a bare end looks like an attack. Whether it hears that does not
    /// matter.
    pub fn end(&mut self, socket: &TcpStream) {
        if !self.is_open || self.is_ended {
            return;
        }
        let input = &mut self.received[..self.held];
        if let Ok(ConnectionState::WriteTraffic(mut traffic)) = self.engine.process_tls_records(input).state {
            let space = self.sealed.room(RECORD_OVERHEAD_BYTES);
            if let Ok(count) = traffic.queue_close_notify(space) {
                self.sealed.end += count;
                let _ = self.sealed.send(socket);
            }
        }
    }
}

/// Takes small slices off the queue until they make a record.
fn join(queue: &mut OutQueue, joined: &mut Vec<u8>) {
    joined.clear();
    while joined.len() < RECORD_BYTES && !queue.is_empty() {
        let first = queue.first();
        let count = first.len().min(RECORD_BYTES - joined.len());
        joined.extend_from_slice(&first[..count]);
        queue.advance(count);
    }
}

/// Encrypts `payload` to the end of `sealed`. What is in `received` is no whole record, so nothing comes out of it here.
fn seal(
    engine: &mut UnbufferedClientConnection,
    received: &mut [u8],
    sealed: &mut Sealed,
    payload: &[u8],
) -> io::Result<()> {
    let state = engine.process_tls_records(received).state;
    let ConnectionState::WriteTraffic(mut traffic) = state.map_err(told)? else { return Err(unexpected()) };
    let mut needed = payload.len() + payload.len().div_ceil(RECORD_BYTES) * RECORD_OVERHEAD_BYTES;
    loop {
        match traffic.encrypt(payload, sealed.room(needed)) {
            Ok(count) => {
                sealed.end += count;
                return Ok(());
            }
            Err(EncryptError::InsufficientSize(more)) if more.required_size > needed => {
                needed = more.required_size;
            }
            Err(error) => return Err(io::Error::other(error)),
        }
    }
}

impl Sealed {
    /// Space behind what waits, of so many bytes at least.
    fn room(&mut self, byte_count: usize) -> &mut [u8] {
        if self.buffer.len() - self.end < byte_count {
            self.buffer.resize(self.end + byte_count, 0);
        }
        &mut self.buffer[self.end..]
    }

    fn encode<Data>(&mut self, data: &mut EncodeTlsData<'_, Data>) -> io::Result<()> {
        let Err(EncodeError::InsufficientSize(needed)) = data.encode(&mut []) else {
            return Err(unexpected());
        };
        self.end += data.encode(self.room(needed.required_size)).map_err(io::Error::other)?;
        Ok(())
    }

    /// Whether the socket has taken all.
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

fn unexpected() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "TLS: unexpected state")
}

/// What rustls says, with what to change where that is known.
fn told(error: Error) -> io::Error {
    let remedy = match &error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            ": ssl.ca.location must name the authority that signed it"
        }
        Error::InvalidMessage(_) => ": does this listener speak TLS? security.protocol says so",
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            ": it wants a certificate of its clients: set ssl.certificate.location and ssl.key.location"
        }
        _ => "",
    };
    io::Error::new(
        ErrorKind::InvalidData,
        format!("TLS: {}{remedy}", chronik_net::rt::transport::describe(&error)),
    )
}
