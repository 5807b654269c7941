//! Tests the TLS state against rustls's own buffered connections, in memory and over sockets of a shard.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::poll_fn;
use proptest::prelude::*;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConnection, Connection, ServerConnection, StreamOwned, SupportedCipherSuite, Tls13CipherSuite,
};

use super::authority::{TestCa, VERSIONS, provider};
use super::*;
use crate::rt::executor::{Shards, ShardsConfig, run_shards, yield_now};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Our TLS state and a rustls peer, exchanging bytes in chunks of a fixed length.
struct TlsPair {
    ours: Tls,
    theirs: Connection,
    /// The plaintext that the peer has received.
    peer_received: Vec<u8>,
    chunk_bytes: usize,
}

impl TlsPair {
    /// Delivers our unsent ciphertext to the peer.
    fn send(&mut self) {
        let sent = self.ours.unsent().to_vec();
        self.ours.advance_sent(sent.len());
        self.deliver_to_peer(&sent);
    }

    fn deliver_to_peer(&mut self, ciphertext: &[u8]) {
        for mut piece in ciphertext.chunks(self.chunk_bytes) {
            while !piece.is_empty() {
                self.theirs.read_tls(&mut piece).unwrap();
                let readable_bytes = self.theirs.process_new_packets().unwrap().plaintext_bytes_to_read();
                let mut got = vec![0; readable_bytes];
                self.theirs.reader().read_exact(&mut got).unwrap();
                self.peer_received.append(&mut got);
            }
        }
    }

    /// Like [`Self::send`], but ignores errors from the peer.
    fn send_ignoring_peer_errors(&mut self) {
        let sent = self.ours.unsent().to_vec();
        self.ours.advance_sent(sent.len());
        let _ = self.theirs.read_tls(&mut &sent[..]);
        let _ = self.theirs.process_new_packets();
    }

    /// Delivers the peer's ciphertext to our side and returns the plaintext.
    fn receive(&mut self) -> Result<Vec<u8>, TlsFailure> {
        let ciphertext = self.peer_ciphertext();
        self.feed(&ciphertext)
    }

    fn peer_ciphertext(&mut self) -> Vec<u8> {
        let mut ciphertext = Vec::new();
        while self.theirs.wants_write() {
            self.theirs.write_tls(&mut ciphertext).unwrap();
        }
        ciphertext
    }

    fn feed(&mut self, ciphertext: &[u8]) -> Result<Vec<u8>, TlsFailure> {
        let mut got = Vec::new();
        for piece in ciphertext.chunks(self.chunk_bytes) {
            let mut input = [&self.ours.tail, piece].concat();
            let mut plain = vec![0; input.len()];
            let count = self.ours.receive(&mut input, &mut plain)?;
            got.extend_from_slice(&plain[..count]);
        }
        Ok(got)
    }

    fn handshake(&mut self) {
        while !self.ours.is_open() || self.theirs.is_handshaking() {
            self.send();
            assert!(self.receive().unwrap().is_empty());
        }
        assert!(self.ours.take_handshake_completed() && !self.ours.take_handshake_completed());
    }

    fn encrypt_and_queue(&mut self, payload: &[u8]) {
        let mut encrypted = CiphertextBuffer::default();
        self.ours.encrypt_payload(payload, &mut encrypted).unwrap();
        self.ours.append_unsent(encrypted.bytes());
    }

    /// Sends `payload` and asserts that the peer receives it.
    fn send_and_check(&mut self, payload: &[u8]) {
        self.encrypt_and_queue(payload);
        self.send();
        assert!(std::mem::take(&mut self.peer_received) == payload);
    }
}

/// Creates pairs with our side as server and as client, for each TLS version.
fn pairs(chunk_bytes: usize) -> Vec<TlsPair> {
    pairs_with(chunk_bytes, None)
}

/// Both sides send records of at most `record_bytes`, including handshake messages.
fn pairs_with(chunk_bytes: usize, record_bytes: Option<usize>) -> Vec<TlsPair> {
    let authority = TestCa::new();
    let identity = authority.issue_identity(&["localhost"]);
    let mut pairs = Vec::new();
    for version in VERSIONS {
        let server = authority.server_config(&identity, true, &[version]);
        let client = authority.client_config(Some(&identity), &[version]);
        let (mut server, mut client) = (ServerConfig::clone(&server), ClientConfig::clone(&client));
        (server.max_fragment_size, client.max_fragment_size) = (record_bytes, record_bytes);
        let (server, client) = (Arc::new(server), Arc::new(client));
        let name = || ServerName::try_from("localhost").unwrap();
        let theirs = ClientConnection::new(client.clone(), name()).unwrap().into();
        pairs.push(TlsPair {
            ours: Tls::server(server.clone()).unwrap(),
            theirs,
            peer_received: Vec::new(),
            chunk_bytes,
        });
        let theirs = ServerConnection::new(server).unwrap().into();
        pairs.push(TlsPair {
            ours: Tls::client(client, name()).unwrap(),
            theirs,
            peer_received: Vec::new(),
            chunk_bytes,
        });
    }
    pairs
}

fn pattern(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|index| (index * index / 7) as u8).collect()
}

#[test]
fn records_may_be_split_at_any_byte() {
    // More than two records.
    let payload = pattern(33_000);
    for chunk_bytes in [1, 2, 3, 5, 1_000, 16_401, 60_000] {
        for mut pair in pairs(chunk_bytes).into_iter().chain(pairs_with(chunk_bytes, Some(100))) {
            pair.handshake();
            assert_eq!(pair.ours.peer_certificates().map(|chain| chain.len()), Some(1));
            for _ in 0..2 {
                pair.theirs.writer().write_all(&payload).unwrap();
                assert!(pair.receive().unwrap() == payload);
                assert!(pair.ours.tail.is_empty());
                pair.send_and_check(&payload);
            }
        }
    }
}

#[test]
fn keys_change_in_mid_stream() {
    let payload = pattern(20_000);
    for mut pair in pairs(777) {
        pair.handshake();
        if pair.theirs.protocol_version() != Some(rustls::ProtocolVersion::TLSv1_3) {
            continue;
        }
        for _ in 0..20 {
            pair.theirs.writer().write_all(&payload[..9_000]).unwrap();
            pair.theirs.refresh_traffic_keys().unwrap();
            pair.theirs.writer().write_all(&payload[9_000..]).unwrap();
            assert!(pair.receive().unwrap() == payload);
            // Our keys change too, because the peer requests it.
            pair.send_and_check(&payload);
        }
    }
}

#[test]
fn close_notify_ends_receiving_but_not_sending() {
    for mut pair in pairs(50_000) {
        pair.handshake();
        pair.theirs.writer().write_all(b"the last").unwrap();
        pair.theirs.send_close_notify();
        assert_eq!(pair.receive().unwrap(), b"the last");
        assert!(pair.ours.is_ended);
        // Bytes that a peer sends after close_notify are neither delivered nor buffered.
        let mut trailing = vec![0x17; 50_000];
        assert_eq!(pair.ours.receive(&mut trailing, &mut [0; 50_000]), Ok(0));
        assert!(pair.ours.tail.is_empty());
        pair.send_and_check(b"an answer");
        let mut encrypted = CiphertextBuffer::default();
        pair.ours.encrypt_close_notify(&mut encrypted).unwrap();
        pair.ours.append_unsent(encrypted.bytes());
        pair.send();
        // An orderly close, not a truncation.
        assert_eq!(pair.theirs.reader().read(&mut [0]).unwrap(), 0);
    }
}

#[test]
fn non_tls_input_and_oversized_handshakes_are_rejected() {
    for mut pair in pairs(1_000) {
        if matches!(pair.theirs, Connection::Server(_)) {
            continue;
        }
        let mut plain = *b"\0\0\0\x20\0\x12\0\x03";
        assert_eq!(pair.ours.receive(&mut plain, &mut [0; 8]), Err(TlsFailure::Plain));
    }
    for mut pair in pairs(1_000) {
        if matches!(pair.theirs, Connection::Server(_)) {
            continue;
        }
        // A first message that claims to be 16 MiB long, in whole records.
        let record = [&[0x16, 3, 1, 0x40, 0, 1, 0xFF, 0xFF, 0xFF][..], &[0; 0x4000 - 4]].concat();
        let mut input = Vec::new();
        let failure = (0..1_000).find_map(|_| {
            input.extend_from_slice(&record);
            let outcome = pair.ours.receive(&mut input, &mut [0; 100_000]);
            input.clone_from(&pair.ours.tail);
            assert!(pair.ours.buffered_bytes() <= HANDSHAKE_BYTES_MAX);
            outcome.err()
        });
        assert!(failure.is_some());
    }
}

proptest! {
    /// A panic would abort the node.
    #[test]
    fn corrupt_records_fail_the_connection_without_panicking(
        piece_bytes in 1usize..3_000,
        record_bytes in prop::option::of(32usize..500),
        after_bytes in 0usize..6_000,
        damage in prop::collection::vec(any::<u8>(), 1..40),
    ) {
        for mut pair in pairs_with(piece_bytes, record_bytes) {
            let mut passed = 0;
            for round in 0..20 {
                pair.send_ignoring_peer_errors();
                let mut cipher = pair.peer_ciphertext();
                if round > 3 && cipher.is_empty() {
                    cipher.clone_from(&damage);
                }
                if let Some(at) = after_bytes.checked_sub(passed).filter(|at| *at < cipher.len()) {
                    cipher.iter_mut().skip(at).zip(&damage).for_each(|(byte, other)| *byte ^= other);
                }
                passed += cipher.len();
                if pair.feed(&cipher).is_err() {
                    prop_assert!(pair.ours.tail.is_empty() && !pair.ours.is_open() && pair.ours.is_ended);
                    break;
                }
            }
        }
    }
}

/// Creates a connected socket pair. One end runs `body` on a shard, and the other end is returned.
fn on_shard<F: Future<Output = ()> + 'static>(
    body: impl Fn(Socket) -> F + Clone + Send + 'static,
) -> (TcpStream, Shards) {
    let port = TcpListener::bind("127.0.0.1:0").unwrap();
    let stream = TcpStream::connect(port.local_addr().unwrap()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let ours: OwnedFd = port.accept().unwrap().0.into();
    let shards =
        run_shards(&ShardsConfig::new(1), vec![ours], move |_, ours| body(Socket::adopt(ours))).unwrap();
    (stream, shards)
}

/// Creates a cipher suite whose keys expire after so few records that our side initiates key updates.
fn provider_with_short_lived_keys() -> Arc<CryptoProvider> {
    let SupportedCipherSuite::Tls13(suite) = TLS13_AES_128_GCM_SHA256 else { panic!() };
    let Tls13CipherSuite { common, hkdf_provider, aead_alg, quic } = suite;
    let common = rustls::crypto::CipherSuiteCommon { confidentiality_limit: 100, ..*common };
    let (hkdf_provider, aead_alg, quic) = (*hkdf_provider, *aead_alg, *quic);
    let suite = Box::leak(Box::new(Tls13CipherSuite { common, hkdf_provider, aead_alg, quic }));
    Arc::new(CryptoProvider {
        cipher_suites: vec![SupportedCipherSuite::Tls13(suite)],
        ..CryptoProvider::clone(&provider())
    })
}

#[test]
fn a_slow_reader_of_50_mib_costs_little_memory() {
    const SLICE_BYTES: usize = 100_000;
    const BYTES: usize = 50 << 20;
    let authority = TestCa::new();
    let identity = authority.issue_identity(&["localhost"]);
    for (provider, version) in
        [(provider(), &TLS12), (provider(), &TLS13), (provider_with_short_lived_keys(), &TLS13)]
    {
        let server = authority.server_config_with_provider(provider, &identity, false, &[version]);
        let (report, peak_receiver) = mpsc::channel();
        let (stream, shards) = on_shard(move |socket| {
            let (server, report) = (server.clone(), report.clone());
            async move {
                let transport = Transport::server(socket, server).unwrap();
                let mut buffer = vec![0; 64 << 10];
                assert_eq!(poll_fn(|context| transport.poll_read(context, &mut buffer)).await.unwrap(), 1);
                let mut queue = OutQueue::new();
                let slice = Bytes::from(pattern(SLICE_BYTES));
                for at in (0..BYTES).step_by(SLICE_BYTES) {
                    queue.push(slice.slice(..SLICE_BYTES.min(BYTES - at)));
                }
                let mut peak_bytes = 0;
                while !queue.is_empty() || transport.has_unsent() {
                    let (_, outcome) = transport.send(&mut queue, BYTES_PER_YIELD).unwrap();
                    peak_bytes = peak_bytes.max(transport.tls.as_ref().unwrap().borrow().buffered_bytes());
                    match outcome {
                        SendOutcome::All => {}
                        SendOutcome::Yield => yield_now().await,
                        SendOutcome::Full => {
                            poll_fn(|context| transport.poll_send(context, &mut queue)).await.unwrap();
                        }
                    }
                }
                transport.close_gracefully();
                report.send(peak_bytes).unwrap();
            }
        });
        let name = ServerName::try_from("localhost").unwrap();
        let client = ClientConnection::new(authority.client_config(None, &[version]), name).unwrap();
        let mut client = StreamOwned::new(client, stream);
        client.write_all(b"!").unwrap();
        let (mut buffer, expected) = (vec![0; SLICE_BYTES], pattern(SLICE_BYTES));
        for at in (0..BYTES).step_by(SLICE_BYTES) {
            let bytes = SLICE_BYTES.min(BYTES - at);
            client.read_exact(&mut buffer[..bytes]).unwrap();
            assert!(buffer[..bytes] == expected[..bytes], "wrong data at byte {at}");
            std::thread::sleep(Duration::from_millis(1));
        }
        assert_eq!(client.read(&mut buffer).unwrap(), 0, "the client must receive close_notify");
        let peak_bytes = peak_receiver.recv_timeout(TIMEOUT).unwrap();
        assert!(
            peak_bytes > 0 && peak_bytes <= ENCRYPT_BYTES_PER_CALL + (32 << 10),
            "{peak_bytes} bytes were held"
        );
        shards.join();
    }
}

#[test]
fn close_notify_is_detected_while_the_socket_stays_open() {
    let authority = TestCa::new();
    let identity = authority.issue_identity(&["localhost"]);
    let server = authority.server_config(&identity, false, &VERSIONS);
    let (stream, shards) = on_shard(move |socket| {
        let server = server.clone();
        async move {
            let transport = Transport::server(socket, server).unwrap();
            let mut buffer = vec![0; 64 << 10];
            for expected in [1, 0, 0] {
                let count = poll_fn(|context| transport.poll_read(context, &mut buffer)).await.unwrap();
                assert_eq!(count, expected);
            }
            transport.close_gracefully();
        }
    });
    let name = ServerName::try_from("localhost").unwrap();
    let client = ClientConnection::new(authority.client_config(None, &VERSIONS), name).unwrap();
    let mut client = StreamOwned::new(client, stream);
    client.write_all(b"!").unwrap();
    client.conn.send_close_notify();
    client.flush().unwrap();
    assert_eq!(client.read(&mut [0]).map_err(|error| error.kind()), Ok::<_, ErrorKind>(0));
    shards.join();
}

#[test]
fn the_reason_for_a_rejected_certificate_is_plain_text() {
    let reason = rustls::OtherError(std::sync::Arc::new(std::io::Error::other("its issuer is not a CA")));
    let error = rustls::Error::InvalidCertificate(rustls::CertificateError::Other(reason));
    assert_eq!(super::TlsFailure::Protocol(error).to_string(), "TLS: its issuer is not a CA");
}
