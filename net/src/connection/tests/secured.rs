//! Tests of connections on a TLS listener. They must behave like plaintext connections, and non-TLS input
//! must not affect other clients.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::pki_types::ServerName;
use rustls::version::TLS13;
use rustls::{ClientConfig, ClientConnection, ServerConfig, StreamOwned, SupportedProtocolVersion};

use super::super::ConnectionConfig;
use super::{Server, assert_closed, framed, kind, receive, send};
use crate::rt::transport::authority::{TestCa, VERSIONS};

type Client = StreamOwned<ClientConnection, TcpStream>;

/// Creates server and client configurations for one TLS version.
fn tls_configs(version: &'static SupportedProtocolVersion) -> (Arc<ServerConfig>, Arc<ClientConfig>) {
    let authority = TestCa::new();
    let identity = authority.issue_identity(&["localhost"]);
    (authority.server_config(&identity, false, &[version]), authority.client_config(None, &[version]))
}

fn start(config: ConnectionConfig, server_config: Arc<ServerConfig>) -> Server {
    Server::start_with_tls(1, 1, config, Some(server_config))
}

fn session(config: &Arc<ClientConfig>) -> ClientConnection {
    ClientConnection::new(config.clone(), ServerName::try_from("localhost").unwrap()).unwrap()
}

fn connect(server: &Server, config: &Arc<ClientConfig>) -> Client {
    StreamOwned::new(session(config), server.client())
}

/// Encrypts a request and returns its TLS records.
fn encrypt_request(client: &mut Client, request: &[u8]) -> Vec<u8> {
    let mut ciphertext = Vec::new();
    client.conn.writer().write_all(&framed(request)).unwrap();
    while client.conn.wants_write() {
        client.conn.write_tls(&mut ciphertext).unwrap();
    }
    ciphertext
}

#[test]
fn records_split_at_every_byte_get_responses() {
    for version in VERSIONS {
        let (server_config, config) = tls_configs(version);
        let server = start(ConnectionConfig::default(), server_config);
        let mut client = connect(&server, &config);
        send(&mut client, b"e0");
        assert_eq!(receive(&mut client), b"e0");
        let length =
            encrypt_request(&mut client, b"e1").len() + encrypt_request(&mut client, b"l\x01 two").len();
        // Those records were never sent, so this connection is unusable.
        drop(client);
        let mut client = connect(&server, &config);
        send(&mut client, b"e0");
        receive(&mut client);
        for split in 1..length {
            let wire =
                [encrypt_request(&mut client, b"e1"), encrypt_request(&mut client, b"l\x01 two")].concat();
            client.sock.write_all(&wire[..split]).unwrap();
            if split % 3 == 0 {
                std::thread::sleep(Duration::from_millis(1));
            }
            client.sock.write_all(&wire[split..]).unwrap();
            assert_eq!((receive(&mut client), receive(&mut client)), (b"e1".to_vec(), b"l\x01 two".to_vec()));
        }
    }
}

#[test]
fn large_frames_and_responses_arrive_intact_while_keys_change() {
    for version in VERSIONS {
        let (server_config, config) = tls_configs(version);
        let server = start(ConnectionConfig::default(), server_config);
        let mut client = connect(&server, &config);
        for length in [16 << 10, (64 << 10) + 1, (5 << 20) + 77] {
            let mut payload: Vec<u8> = (0..length).map(|index| (index % 251) as u8).collect();
            payload[0] = kind::ECHO;
            let wire = framed(&payload);
            let (half, rest) = wire.split_at(length / 2);
            client.write_all(half).unwrap();
            if version.version == TLS13.version {
                client.conn.refresh_traffic_keys().unwrap();
            }
            client.write_all(rest).unwrap();
            assert!(receive(&mut client) == payload, "a frame of {length} bytes came back changed");
        }
        // A slow client receives responses of 16 MiB each. Other clients must be served in the meantime.
        let mut other = connect(&server, &config);
        for _ in 0..3 {
            send(&mut client, &[kind::BIG, 255]);
        }
        for _ in 0..3 {
            std::thread::sleep(Duration::from_millis(50));
            send(&mut other, b"e others go on");
            assert_eq!(receive(&mut other), b"e others go on");
            let reply = receive(&mut client);
            assert!(reply.len() == 255 * (64 << 10) && reply.iter().all(|byte| *byte == 7));
        }
        assert_eq!(server.stats().request_bytes, 0);
    }
}

#[test]
fn plaintext_on_a_tls_port_is_closed_without_affecting_other_clients() {
    let (server_config, config) = tls_configs(&TLS13);
    let server = start(ConnectionConfig::default(), server_config);
    let mut healthy_client = connect(&server, &config);
    send(&mut healthy_client, b"e");
    receive(&mut healthy_client);
    for garbage in [&framed(b"e plain")[..], b"GET / HTTP/1.1\r\n\r\n", &[0xFF; 70_000]] {
        let mut plain = server.client();
        // The connection may be closed while the client is still writing.
        let _ = plain.write_all(garbage);
        assert_closed(&mut plain);
        assert!(server.next_close_reason().contains("uses plaintext"));
    }
    send(&mut healthy_client, b"e goes on");
    assert_eq!(receive(&mut healthy_client), b"e goes on");
}

#[test]
fn a_client_that_speaks_tls_to_a_plain_port_is_closed() {
    let (_, config) = tls_configs(&TLS13);
    let server = Server::start(ConnectionConfig::default());
    let mut healthy_client = server.client();
    let mut client = connect(&server, &config);
    assert!(client.write_all(b"!").is_err());
    assert!(server.next_close_reason().contains("socket.request.max.bytes"));
    send(&mut healthy_client, b"e goes on");
    assert_eq!(receive(&mut healthy_client), b"e goes on");
}

#[test]
fn tls_rejection_reports_the_reason() {
    let (server_config, _) = tls_configs(&TLS13);
    let server = start(ConnectionConfig::default(), server_config);
    // The client trusts a different CA, and sends an alert.
    let (_, config) = tls_configs(&TLS13);
    assert!(connect(&server, &config).write_all(b"!").is_err());
    assert!(server.next_close_reason().starts_with("TLS: received fatal alert"));

    let authority = TestCa::new();
    let identity = authority.issue_identity(&["localhost"]);
    let server = start(ConnectionConfig::default(), authority.server_config(&identity, true, &[&TLS13]));
    let mut client = connect(&server, &authority.client_config(None, &[&TLS13]));
    let failure = client.write_all(b"!").and_then(|()| client.read_exact(&mut [0])).unwrap_err();
    assert!(failure.to_string().contains("CertificateRequired"), "{failure}");
    assert!(server.next_close_reason().contains("peer sent no certificates"));
}

#[test]
fn incomplete_handshake_times_out_and_authenticated_client_stays_open() {
    let (server_config, config) = tls_configs(&TLS13);
    let server = start(ConnectionConfig { stranger_ms: 1_500, ..ConnectionConfig::default() }, server_config);
    let mut healthy_client = connect(&server, &config);
    send(&mut healthy_client, b"e");
    receive(&mut healthy_client);
    let started_at = Instant::now();
    let mut hello = Vec::new();
    session(&config).write_tls(&mut hello).unwrap();
    let mut partial_clients: Vec<_> = [0, 1, hello.len() / 2, hello.len()]
        .into_iter()
        .map(|length| {
            let mut partial_client = server.client();
            partial_client.write_all(&hello[..length]).unwrap();
            partial_client
        })
        .collect();
    for partial_client in &mut partial_clients {
        let _ = partial_client.read_to_end(&mut Vec::new());
        assert!(server.next_close_reason().contains("did not authenticate in time"));
    }
    assert!(started_at.elapsed() >= Duration::from_millis(1_400));
    send(&mut healthy_client, b"e goes on");
    assert_eq!(receive(&mut healthy_client), b"e goes on");
}

#[test]
fn close_notify_works_in_both_directions() {
    for version in VERSIONS {
        let (server_config, config) = tls_configs(version);
        let server = start(ConnectionConfig::default(), server_config);
        let mut client = connect(&server, &config);
        for payload in [&b"w1"[..], b"e2"] {
            send(&mut client, payload);
        }
        assert_eq!(receive(&mut client), b"w1");
        // Without the server's close_notify, this would be an error.
        assert_eq!(client.read(&mut [0]).map_err(|error| error.kind()), Ok::<_, ErrorKind>(0));
        assert_eq!(server.next_close_reason(), "gone elsewhere");

        // The client sends close_notify and leaves the socket open. It still gets its response.
        let mut client = connect(&server, &config);
        send(&mut client, &[kind::DELAYED, 50]);
        client.conn.send_close_notify();
        client.flush().unwrap();
        assert_eq!(receive(&mut client), [kind::DELAYED, 50]);
        assert_eq!(client.read(&mut [0]).map_err(|error| error.kind()), Ok::<_, ErrorKind>(0));
        assert_eq!(server.next_close_reason(), "closed by the client");

        // The client disconnects without close_notify.
        let mut client = connect(&server, &config);
        send(&mut client, b"e");
        receive(&mut client);
        client.sock.shutdown(Shutdown::Both).unwrap();
        assert_eq!(server.next_close_reason(), "closed by the client");
    }
}

/// Sends the requests in groups of 20, because this client does not read while it writes.
#[test]
fn connections_move_between_shards_under_load_and_nothing_is_lost() {
    for version in VERSIONS {
        let (server_config, config) = tls_configs(version);
        let server = Server::start_with_tls(2, 64, ConnectionConfig::default(), Some(server_config));
        let clients: Vec<_> = (0..6u8)
            .map(|number| {
                let mut client = connect(&server, &config);
                std::thread::spawn(move || {
                    for window in 0..60u32 {
                        let requests: Vec<Vec<u8>> = (0..20u32)
                            .map(|index| {
                                let request = window * 20 + index;
                                let kind = if request % 5 == 4 { kind::MOVE } else { kind::ECHO };
                                let shard = (request / 5 % 2) as u8;
                                let rest = vec![number; (request * 37 % 3_000) as usize];
                                [vec![kind, shard, number], request.to_be_bytes().to_vec(), rest].concat()
                            })
                            .collect();
                        if version.version == TLS13.version && window % 7 == 6 {
                            client.conn.refresh_traffic_keys().unwrap();
                        }
                        let bytes: Vec<u8> = requests.iter().flat_map(|request| framed(request)).collect();
                        // Chunks that do not align with frame boundaries.
                        bytes.chunks(997).for_each(|piece| client.write_all(piece).unwrap());
                        for request in requests {
                            assert!(receive(&mut client) == request);
                        }
                    }
                })
            })
            .collect();
        for client in clients {
            client.join().unwrap();
        }
        let move_count = server.stats_of(0).arrivals + server.stats_of(1).arrivals;
        assert!(move_count >= 6 * 60, "only {move_count} moves succeeded");
        for shard in 0..2 {
            server.wait_for_shard_stats(shard, "gone", |stats| stats.open == 0 && stats.request_bytes == 0);
        }
    }
}
