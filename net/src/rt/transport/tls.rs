//! The TLS state of one connection, which decrypts and encrypts records. Pure: it does not use a socket.
//!
//! Owned by the connection's [`super::Transport`], and moved with the transport to another shard. Between
//! calls, the state holds the ciphertext that the socket has not accepted yet. It also holds at most one
//! incomplete record, or one incomplete handshake message of up to [`HANDSHAKE_BYTES_MAX`].

use std::ops::Range;
use std::sync::Arc;

use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic,
};
use rustls::{ClientConfig, ServerConfig};

/// Maximum size of an incomplete handshake message. Enough for a chain of ten large certificates.
pub(super) const HANDSHAKE_BYTES_MAX: usize = 32 << 10;
/// Maximum overhead of a record beyond its payload.
const RECORD_OVERHEAD_BYTES: usize = 64;
/// The type of the first record of every connection.
pub(crate) const HANDSHAKE_RECORD: u8 = 0x16;
/// Maximum payload of one record.
pub(super) const RECORD_BYTES: usize = 16 << 10;

/// The reason why a TLS connection failed. The message is one line and contains no secrets.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum TlsFailure {
    /// The first byte does not start a TLS handshake.
    #[error("the client uses plaintext, but this listener requires TLS: set security.protocol in the client")]
    Plain,
    /// A handshake message exceeds the size limit.
    #[error("a TLS handshake message exceeds {HANDSHAKE_BYTES_MAX} bytes")]
    TooLong,
    /// An error from rustls.
    #[error("TLS: {}", describe(.0))]
    Protocol(#[from] rustls::Error),
    /// rustls reached a state that chronik's configuration should never produce.
    #[error("TLS: unexpected state")]
    Unexpected,
}

/// Formats a rustls error. Needed because rustls prints the errors of chronik's own verifier in their `Debug`
/// form.
#[must_use]
pub fn describe(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(rustls::CertificateError::Other(reason)) => reason.to_string(),
        error => error.to_string(),
    }
}

/// The TLS state of a connection. The items that the fuzzer uses are public.
pub struct Tls {
    side: Side,
    /// Received bytes that are not yet processed: part of a record or of a handshake message.
    pub tail: Vec<u8>,
    /// Ciphertext that must be sent before anything else, starting at offset `sent_bytes`.
    outgoing_ciphertext: Vec<u8>,
    sent_bytes: usize,
    /// Whether application data can be sent: the handshake has completed and nothing has failed.
    is_open: bool,
    /// Whether the handshake has completed and the peer's certificates have not been taken yet.
    is_handshake_unreported: bool,
    /// Whether the peer has sent close_notify or the connection has failed.
    pub is_ended: bool,
    has_started: bool,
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
        write!(f, "Tls({} bytes held)", self.buffered_bytes())
    }
}

impl Tls {
    /// Creates the server side.
    pub fn server(config: Arc<ServerConfig>) -> Result<Self, TlsFailure> {
        Ok(Self::new(Side::Server(Box::new(UnbufferedServerConnection::new(config)?))))
    }

    /// Creates the client side, with its first message queued in `outgoing_ciphertext`.
    pub fn client(config: Arc<ClientConfig>, name: ServerName<'static>) -> Result<Self, TlsFailure> {
        let mut tls = Self::new(Side::Client(Box::new(UnbufferedClientConnection::new(config, name)?)));
        tls.receive(&mut [], &mut [])?;
        Ok(tls)
    }

    fn new(side: Side) -> Self {
        Self {
            has_started: matches!(side, Side::Client(_)),
            side,
            tail: Vec::new(),
            outgoing_ciphertext: Vec::new(),
            sent_bytes: 0,
            is_open: false,
            is_handshake_unreported: false,
            is_ended: false,
        }
    }

    /// Returns the bytes held in addition to rustls's own state.
    pub(super) fn buffered_bytes(&self) -> usize {
        self.tail.len() + self.outgoing_ciphertext.len()
    }

    /// Returns the unsent ciphertext.
    pub fn unsent(&self) -> &[u8] {
        &self.outgoing_ciphertext[self.sent_bytes..]
    }

    /// Records that the socket accepted `count` bytes of the unsent ciphertext.
    pub(super) fn advance_sent(&mut self, count: usize) {
        self.sent_bytes += count;
        if self.sent_bytes == self.outgoing_ciphertext.len() {
            self.discard_unsent();
        }
    }

    /// Discards the unsent ciphertext.
    pub fn discard_unsent(&mut self) {
        (self.outgoing_ciphertext, self.sent_bytes) = (Vec::new(), 0);
    }

    /// Appends to the unsent ciphertext.
    pub(super) fn append_unsent(&mut self, bytes: &[u8]) {
        self.outgoing_ciphertext.extend_from_slice(bytes);
    }

    /// Whether application data can be sent.
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Returns true exactly once, after the handshake has completed.
    pub(super) fn take_handshake_completed(&mut self) -> bool {
        std::mem::take(&mut self.is_handshake_unreported)
    }

    /// Returns the peer's certificate chain, starting with its own certificate.
    pub(super) fn peer_certificates(&self) -> Option<Vec<CertificateDer<'static>>> {
        let peer_chain = with_engine!(&self.side, engine => engine.peer_certificates());
        peer_chain.map(|chain| chain.iter().map(|certificate| certificate.clone().into_owned()).collect())
    }

    /// Decrypts `input`, which holds the contents of `tail` followed by the newly received bytes. Writes the
    /// payload to the front of `plaintext` and returns the payload's length. `plaintext` must be as long as `input`.
    /// Bytes that cannot be processed yet are stored in `tail`.
    ///
    /// # Errors
    /// If the peer violates the protocol or is rejected. The alert for the peer is then queued in `outgoing_ciphertext`.
    pub fn receive(&mut self, input: &mut [u8], plaintext: &mut [u8]) -> Result<usize, TlsFailure> {
        self.receive_with(input, |at: Range<usize>, payload: &[u8]| {
            plaintext.get_mut(at).map(|space| space.copy_from_slice(payload))
        })
    }

    /// Like [`Self::receive`]. `store` puts a payload at a range of the plaintext, unless there is no space.
    pub(super) fn receive_with(&mut self, input: &mut [u8], store: impl Store) -> Result<usize, TlsFailure> {
        if !self.has_started && !input.is_empty() {
            self.has_started = true;
            if input[0] != HANDSHAKE_RECORD {
                return Err(self.fail(TlsFailure::Plain));
            }
        }
        let mut step = ReceivePass::new(&mut self.outgoing_ciphertext);
        let outcome = with_engine!(&mut self.side, engine => step.run(&mut **engine, input, store));
        if let Err(failure) = outcome {
            with_engine!(&mut self.side, engine => step.queue_alert(&mut **engine, input));
            return Err(self.fail(failure));
        }
        let ReceivePass { consumed_bytes: used, plaintext_bytes: written, is_ended, .. } = step;
        self.is_ended |= is_ended;
        let is_handshaking = with_engine!(&self.side, engine => engine.is_handshaking());
        if !is_handshaking && !self.is_open {
            (self.is_open, self.is_handshake_unreported) = (true, true);
        }
        // Bytes after the peer's close_notify are ignored.
        let rest = if self.is_ended { &[] } else { &input[used..] };
        if rest.len() > HANDSHAKE_BYTES_MAX {
            return Err(self.fail(TlsFailure::TooLong));
        }
        // Replacing the buffer frees it when no bytes are left. This matters because most connections are
        // idle most of the time.
        self.tail = rest.to_vec();
        Ok(written)
    }

    /// Closes both directions. rustls must not be called again.
    fn fail(&mut self, failure: TlsFailure) -> TlsFailure {
        (self.is_open, self.is_ended, self.tail) = (false, true, Vec::new());
        failure
    }

    /// Encrypts `payload` and appends the ciphertext to `out`.
    ///
    /// # Errors
    /// If the connection accepts no more data.
    pub(super) fn encrypt_payload(
        &mut self,
        payload: &[u8],
        out: &mut CiphertextBuffer,
    ) -> Result<(), TlsFailure> {
        let records = payload.len().div_ceil(RECORD_BYTES);
        out.reserve(payload.len() + records * RECORD_OVERHEAD_BYTES);
        with_engine!(&mut self.side, engine => {
            encrypt(&mut **engine, &mut self.tail, out, |traffic, space| traffic.encrypt(payload, space))
        })
    }

    /// Appends a close_notify alert to `out`.
    ///
    /// # Errors
    /// See [`Self::encrypt_payload`].
    pub(super) fn encrypt_close_notify(&mut self, out: &mut CiphertextBuffer) -> Result<(), TlsFailure> {
        with_engine!(&mut self.side, engine => {
            encrypt(&mut **engine, &mut self.tail, out, |traffic, space| traffic.queue_close_notify(space))
        })
    }
}

/// The destination of decrypted payloads.
pub(super) trait Store: FnMut(Range<usize>, &[u8]) -> Option<()> {}

impl<F: FnMut(Range<usize>, &[u8]) -> Option<()>> Store for F {}

/// The common interface of rustls's client and server connections.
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

/// The progress of one pass through rustls's state machine.
struct ReceivePass<'a> {
    consumed_bytes: usize,
    plaintext_bytes: usize,
    outgoing_ciphertext: &'a mut Vec<u8>,
    is_ended: bool,
}

impl<'a> ReceivePass<'a> {
    fn new(outgoing_ciphertext: &'a mut Vec<u8>) -> Self {
        Self { consumed_bytes: 0, plaintext_bytes: 0, outgoing_ciphertext, is_ended: false }
    }

    /// Runs until more input is needed.
    fn run<E: Engine>(
        &mut self,
        engine: &mut E,
        input: &mut [u8],
        mut store: impl Store,
    ) -> Result<(), TlsFailure> {
        loop {
            let UnbufferedStatus { mut discard, state } = engine.process(&mut input[self.consumed_bytes..]);
            if state.is_err() {
                self.consumed_bytes += discard;
            }
            match state? {
                ConnectionState::ReadTraffic(mut traffic) => {
                    while let Some(record) = traffic.next_record() {
                        let record = record?;
                        discard += record.discard;
                        let end = self.plaintext_bytes + record.payload.len();
                        store(self.plaintext_bytes..end, record.payload).ok_or(TlsFailure::Unexpected)?;
                        self.plaintext_bytes = end;
                    }
                }
                ConnectionState::EncodeTlsData(mut data) => encode(&mut data, self.outgoing_ciphertext)?,
                // The data is sent from `outgoing_ciphertext`, in order.
                ConnectionState::TransmitTlsData(data) => data.done(),
                ConnectionState::PeerClosed => self.is_ended = true,
                ConnectionState::WriteTraffic(_)
                | ConnectionState::BlockedHandshake
                | ConnectionState::Closed => {
                    self.consumed_bytes += discard;
                    return Ok(());
                }
                _ => return Err(TlsFailure::Unexpected),
            }
            self.consumed_bytes += discard;
        }
    }

    /// Queues the alert for the peer after a failure.
    ///
    /// To get the alert, rustls must be called exactly once more, with the same input. rustls keeps positions
    /// into that input, and a further call would continue to process it. rustls therefore panics if it is
    /// called twice, or without the input.
    fn queue_alert<E: Engine>(&mut self, engine: &mut E, input: &mut [u8]) {
        if let Ok(ConnectionState::EncodeTlsData(mut alert)) =
            engine.process(&mut input[self.consumed_bytes..]).state
        {
            // If the alert cannot be encoded, the peer still sees the connection close.
            let _ = encode(&mut alert, self.outgoing_ciphertext);
        }
    }
}

fn encode<Data>(
    data: &mut EncodeTlsData<'_, Data>,
    outgoing_ciphertext: &mut Vec<u8>,
) -> Result<(), TlsFailure> {
    let at = outgoing_ciphertext.len();
    let Err(EncodeError::InsufficientSize(insufficient)) = data.encode(&mut []) else {
        return Err(TlsFailure::Unexpected);
    };
    outgoing_ciphertext.resize(at + insufficient.required_size, 0);
    data.encode(&mut outgoing_ciphertext[at..]).map(|_| ()).map_err(|_| TlsFailure::Unexpected)
}

fn encrypt<E: Engine>(
    engine: &mut E,
    tail: &mut [u8],
    out: &mut CiphertextBuffer,
    write: impl Fn(&mut WriteTraffic<'_, E::Data>, &mut [u8]) -> Result<usize, EncryptError>,
) -> Result<(), TlsFailure> {
    // `tail` holds no complete record, so this call decrypts nothing.
    let ConnectionState::WriteTraffic(mut traffic) = engine.process(tail).state? else {
        return Err(TlsFailure::Unexpected);
    };
    loop {
        match write(&mut traffic, &mut out.buffer[out.used..]) {
            Ok(count) => {
                out.used += count;
                return Ok(());
            }
            Err(EncryptError::InsufficientSize(insufficient)) => out.reserve(insufficient.required_size),
            Err(EncryptError::EncryptExhausted) => return Err(TlsFailure::Unexpected),
        }
    }
}

/// Buffer for outgoing ciphertext. It is reused, so that it is zeroed only once.
#[derive(Default)]
pub(super) struct CiphertextBuffer {
    buffer: Vec<u8>,
    used: usize,
}

impl CiphertextBuffer {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.buffer[..self.used]
    }

    pub(super) fn clear(&mut self) {
        self.used = 0;
    }

    fn reserve(&mut self, additional: usize) {
        if self.buffer.len() - self.used < additional {
            self.buffer.resize(self.used + additional, 0);
        }
    }
}
