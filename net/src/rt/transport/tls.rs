//! The TLS state of one connection: ciphertext in, records out. Pure: it sees no socket.
//!
//! Owned by the [`super::Transport`] of the connection and sent along when that moves to another shard.
//! Between two calls it holds at most one record that is not complete, or a handshake message of
//! [`HANDSHAKE_BYTES_MAX`], and what the socket has not taken yet.

use std::sync::Arc;

use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic,
};
use rustls::{ClientConfig, ServerConfig};

/// A handshake message that is not complete may be no longer: a chain of ten large certificates.
pub(super) const HANDSHAKE_BYTES_MAX: usize = 32 << 10;
/// What a record is longer than its payload, at most.
const RECORD_OVERHEAD_BYTES: usize = 64;
/// The type of the first record of every connection.
pub(crate) const HANDSHAKE_RECORD: u8 = 0x16;
/// The most payload of one record.
pub(super) const RECORD_BYTES: usize = 16 << 10;

/// Why a secured connection ended. One line, without anything that is secret.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum TlsFailure {
    /// The first byte is none of a TLS handshake.
    #[error("the client speaks plain text, and this listener takes TLS: set security.protocol in the client")]
    Plain,
    /// A handshake message beyond any sane length.
    #[error("a handshake message of more than {HANDSHAKE_BYTES_MAX} bytes")]
    TooLong,
    /// What rustls says.
    #[error("TLS: {}", describe(.0))]
    Protocol(#[from] rustls::Error),
    /// A state that this build never asks for.
    #[error("TLS: unexpected state")]
    Unexpected,
}

/// The text of a rustls error. rustls prints the reasons that our own verifier gives in their `Debug` form.
#[must_use]
pub fn describe(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(rustls::CertificateError::Other(reason)) => reason.to_string(),
        error => error.to_string(),
    }
}

/// The state of a connection. Public as far as the fuzzer drives it.
pub struct Tls {
    side: Side,
    /// Received and not used: part of a record or of a handshake message.
    pub tail: Vec<u8>,
    /// To be sent before anything else, from `sent` on.
    sealed: Vec<u8>,
    sent: usize,
    /// Application data can be sent: the handshake has ended, and nothing has failed.
    is_open: bool,
    /// The handshake has just ended, and nobody has asked who the peer is.
    is_news: bool,
    /// The peer has said that nothing more will come, or has failed.
    pub is_ended: bool,
    has_begun: bool,
}

enum Side {
    Server(Box<UnbufferedServerConnection>),
    Client(Box<UnbufferedClientConnection>),
}

/// Runs `$act` with the engine of either side.
macro_rules! with_engine {
    ($side:expr, $engine:ident => $act:expr) => {
        match $side {
            Side::Server($engine) => $act,
            Side::Client($engine) => $act,
        }
    };
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Tls({} bytes held)", self.held_bytes())
    }
}

impl Tls {
    /// The listening side.
    pub fn server(config: Arc<ServerConfig>) -> Result<Self, TlsFailure> {
        Ok(Self::new(Side::Server(Box::new(UnbufferedServerConnection::new(config)?))))
    }

    /// The dialling side. Its first message waits in `sealed`.
    pub fn client(config: Arc<ClientConfig>, name: ServerName<'static>) -> Result<Self, TlsFailure> {
        let mut tls = Self::new(Side::Client(Box::new(UnbufferedClientConnection::new(config, name)?)));
        tls.receive(&mut [], &mut [])?;
        Ok(tls)
    }

    fn new(side: Side) -> Self {
        Self {
            has_begun: matches!(side, Side::Client(_)),
            side,
            tail: Vec::new(),
            sealed: Vec::new(),
            sent: 0,
            is_open: false,
            is_news: false,
            is_ended: false,
        }
    }

    /// Memory that it holds beside rustls's own state.
    pub(super) fn held_bytes(&self) -> usize {
        self.tail.len() + self.sealed.len()
    }

    /// What is encrypted and not sent.
    pub fn unsent(&self) -> &[u8] {
        &self.sealed[self.sent..]
    }

    /// The socket has taken so much of it.
    pub(super) fn forget_sent(&mut self, count: usize) {
        self.sent += count;
        if self.sent == self.sealed.len() {
            self.forget_unsent();
        }
    }

    /// Nothing more can be sent.
    pub fn forget_unsent(&mut self) {
        (self.sealed, self.sent) = (Vec::new(), 0);
    }

    /// More to be sent, behind the rest.
    pub(super) fn keep_unsent(&mut self, bytes: &[u8]) {
        self.sealed.extend_from_slice(bytes);
    }

    /// Whether application data can be sent.
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// True once, when the handshake has ended.
    pub(super) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.is_news)
    }

    /// The certificates that the peer has shown, its own first.
    pub(super) fn certificates(&self) -> Option<Vec<CertificateDer<'static>>> {
        let shown = with_engine!(&self.side, engine => engine.peer_certificates());
        shown.map(|chain| chain.iter().map(|certificate| certificate.clone().into_owned()).collect())
    }

    /// Takes ciphertext in: what `tail` held, followed by what has just come. The payload goes to the front
    /// of `plain`, which must be as long as `input`; its length is given back. What cannot be used yet is in
    /// `tail` afterwards.
    ///
    /// # Errors
    /// When the peer breaks the protocol or is refused; what tells it so waits in `sealed`.
    pub fn receive(&mut self, input: &mut [u8], plain: &mut [u8]) -> Result<usize, TlsFailure> {
        if !self.has_begun && !input.is_empty() {
            self.has_begun = true;
            if input[0] != HANDSHAKE_RECORD {
                return Err(self.fail(TlsFailure::Plain));
            }
        }
        let mut step = Step::new(&mut self.sealed);
        let outcome = with_engine!(&mut self.side, engine => step.run(&mut **engine, input, plain));
        if let Err(failure) = outcome {
            with_engine!(&mut self.side, engine => step.take_alert(&mut **engine, input));
            return Err(self.fail(failure));
        }
        let Step { used, written, is_ended, .. } = step;
        self.is_ended |= is_ended;
        let is_handshaking = with_engine!(&self.side, engine => engine.is_handshaking());
        if !is_handshaking && !self.is_open {
            (self.is_open, self.is_news) = (true, true);
        }
        // What follows the peer's farewell is none of its data.
        let rest = if self.is_ended { &[] } else { &input[used..] };
        if rest.len() > HANDSHAKE_BYTES_MAX {
            return Err(self.fail(TlsFailure::TooLong));
        }
        // Its memory goes when nothing is left: most connections are idle most of the time.
        self.tail = rest.to_vec();
        Ok(written)
    }

    /// Ends both directions: rustls is not to be asked again.
    fn fail(&mut self, failure: TlsFailure) -> TlsFailure {
        (self.is_open, self.is_ended, self.tail) = (false, true, Vec::new());
        failure
    }

    /// Encrypts `payload` to the end of `out`.
    ///
    /// # Errors
    /// When the connection takes no more data.
    pub(super) fn seal(&mut self, payload: &[u8], out: &mut Sealed) -> Result<(), TlsFailure> {
        let records = payload.len().div_ceil(RECORD_BYTES);
        out.make_room(payload.len() + records * RECORD_OVERHEAD_BYTES);
        with_engine!(&mut self.side, engine => {
            encrypt(&mut **engine, &mut self.tail, out, |traffic, space| traffic.encrypt(payload, space))
        })
    }

    /// Tells the peer that nothing more will come.
    ///
    /// # Errors
    /// As [`Self::seal`].
    pub(super) fn seal_end(&mut self, out: &mut Sealed) -> Result<(), TlsFailure> {
        with_engine!(&mut self.side, engine => {
            encrypt(&mut **engine, &mut self.tail, out, |traffic, space| traffic.queue_close_notify(space))
        })
    }
}

/// What rustls's two sides have in common.
trait Engine {
    type Data;

    fn process<'c, 'i>(&'c mut self, input: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data>;
}

impl Engine for UnbufferedServerConnection {
    type Data = ServerConnectionData;

    fn process<'c, 'i>(&'c mut self, input: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(input)
    }
}

impl Engine for UnbufferedClientConnection {
    type Data = ClientConnectionData;

    fn process<'c, 'i>(&'c mut self, input: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(input)
    }
}

/// One run through rustls's states.
struct Step<'a> {
    used: usize,
    written: usize,
    sealed: &'a mut Vec<u8>,
    is_ended: bool,
}

impl<'a> Step<'a> {
    fn new(sealed: &'a mut Vec<u8>) -> Self {
        Self { used: 0, written: 0, sealed, is_ended: false }
    }

    /// Until more input is needed.
    fn run<E: Engine>(
        &mut self,
        engine: &mut E,
        input: &mut [u8],
        plain: &mut [u8],
    ) -> Result<(), TlsFailure> {
        loop {
            let UnbufferedStatus { mut discard, state } = engine.process(&mut input[self.used..]);
            if state.is_err() {
                self.used += discard;
            }
            match state? {
                ConnectionState::ReadTraffic(mut traffic) => {
                    while let Some(record) = traffic.next_record() {
                        let record = record?;
                        discard += record.discard;
                        let end = self.written + record.payload.len();
                        let space = plain.get_mut(self.written..end).ok_or(TlsFailure::Unexpected)?;
                        space.copy_from_slice(record.payload);
                        self.written = end;
                    }
                }
                ConnectionState::EncodeTlsData(mut data) => encode(&mut data, self.sealed)?,
                // It leaves with `sealed`, in order.
                ConnectionState::TransmitTlsData(data) => data.done(),
                ConnectionState::PeerClosed => self.is_ended = true,
                ConnectionState::WriteTraffic(_)
                | ConnectionState::BlockedHandshake
                | ConnectionState::Closed => {
                    self.used += discard;
                    return Ok(());
                }
                _ => return Err(TlsFailure::Unexpected),
            }
            self.used += discard;
        }
    }

    /// After a failure: what tells the peer so. rustls must not be asked a second time, as it would go on with
    /// the input, nor without that input, in which it remembers places: it panics in both cases.
    fn take_alert<E: Engine>(&mut self, engine: &mut E, input: &mut [u8]) {
        if let Ok(ConnectionState::EncodeTlsData(mut alert)) = engine.process(&mut input[self.used..]).state {
            // A peer that is told nothing hears the connection end.
            let _ = encode(&mut alert, self.sealed);
        }
    }
}

fn encode<Data>(data: &mut EncodeTlsData<'_, Data>, sealed: &mut Vec<u8>) -> Result<(), TlsFailure> {
    let at = sealed.len();
    let Err(EncodeError::InsufficientSize(needs)) = data.encode(&mut []) else {
        return Err(TlsFailure::Unexpected);
    };
    sealed.resize(at + needs.required_size, 0);
    data.encode(&mut sealed[at..]).map(|_| ()).map_err(|_| TlsFailure::Unexpected)
}

fn encrypt<E: Engine>(
    engine: &mut E,
    tail: &mut [u8],
    out: &mut Sealed,
    write: impl Fn(&mut WriteTraffic<'_, E::Data>, &mut [u8]) -> Result<usize, EncryptError>,
) -> Result<(), TlsFailure> {
    // What waits in `tail` is no whole record, so nothing comes out of it here.
    let ConnectionState::WriteTraffic(mut traffic) = engine.process(tail).state? else {
        return Err(TlsFailure::Unexpected);
    };
    loop {
        match write(&mut traffic, &mut out.buffer[out.used..]) {
            Ok(count) => {
                out.used += count;
                return Ok(());
            }
            Err(EncryptError::InsufficientSize(needs)) => out.make_room(needs.required_size),
            Err(EncryptError::EncryptExhausted) => return Err(TlsFailure::Unexpected),
        }
    }
}

/// Memory for ciphertext on its way out; used again and again, so that it is cleared only once.
#[derive(Default)]
pub(super) struct Sealed {
    buffer: Vec<u8>,
    used: usize,
}

impl Sealed {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.buffer[..self.used]
    }

    pub(super) fn clear(&mut self) {
        self.used = 0;
    }

    fn make_room(&mut self, more: usize) {
        if self.buffer.len() - self.used < more {
            self.buffer.resize(self.used + more, 0);
        }
    }
}
