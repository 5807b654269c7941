//! Tests that unauthenticated clients cannot use up a secured node's resources. A thousand connections send
//! either nothing or half a TLS handshake, and others send the wrong protocol for their port. The node must
//! close all of them without affecting other clients.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use chronik_net::codec::ApiKey;
use chronik_net::codec::messages::{SaslHandshakeRequest, SaslHandshakeResponse};
use chronik_tests::broker::{self, Broker};
use chronik_tests::lock;
use chronik_tests::process::{eventually, free_port};
use chronik_tests::secured::{Listener, Options, SecuredCluster};
use chronik_tests::wire::Connection;

/// Number of connections that stall.
const STALLED_CONNECTIONS: usize = 1_000;
/// Time limit for a stalled connection to be closed. The node allows ten seconds; the rest is margin for a
/// busy machine.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(90);

/// The first bytes of a TLS handshake: a record header that announces 512 bytes, followed by only a few of
/// them.
const PARTIAL_CLIENT_HELLO: &[u8] = &[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3, 1, 2, 3, 4, 5];
/// ApiVersions, version 0, without a client id.
const PLAINTEXT_REQUEST: &[u8] = &[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0xff, 0xff];

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).expect("the listener accepts connections");
    stream.set_read_timeout(Some(CLOSE_TIMEOUT)).expect("a time-out can be set");
    stream
}

/// Returns whether the node closes the connection, ignoring any bytes that it sends first.
fn is_closed(stream: &mut TcpStream) -> bool {
    let mut buffer = [0; 1_024];
    loop {
        match stream.read(&mut buffer) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) => return error.kind() == ErrorKind::ConnectionReset,
        }
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn stalled_and_wrong_protocol_connections_are_closed_without_affecting_others() {
    let _machine = lock::machine_shared();
    let cluster = SecuredCluster::start("secured-strangers", &Options::nodes(1));
    let client_address = cluster.address(1, Listener::SaslSsl);
    let mut stalled_streams: Vec<TcpStream> =
        (0..STALLED_CONNECTIONS).map(|_| connect(&client_address)).collect();
    for stream in stalled_streams.iter_mut().step_by(2) {
        stream.write_all(PARTIAL_CLIENT_HELLO).expect("the partial ClientHello can be sent");
    }

    // Plaintext on a TLS port, and TLS on a plaintext port, are detected from the first bytes and closed
    // immediately.
    for (listener, bytes) in
        [(Listener::SaslSsl, PLAINTEXT_REQUEST), (Listener::SaslPlaintext, PARTIAL_CLIENT_HELLO)]
    {
        let mut wrong_protocol_stream = connect(&cluster.address(1, listener));
        wrong_protocol_stream.write_all(bytes).expect("the bytes are sent");
        assert!(is_closed(&mut wrong_protocol_stream), "{bytes:?}");
    }

    eventually("the log names both causes", CLOSE_TIMEOUT, || {
        cluster.log(1).matches("login failed").count() >= 2
    });

    let started_at = Instant::now();
    cluster.run_ok("topic create while-others-are-silent");
    assert!(cluster.run_ok("topic list").contains("while-others-are-silent"));
    assert!(started_at.elapsed() < CLOSE_TIMEOUT, "unauthenticated connections delayed other clients");

    assert!(stalled_streams.iter_mut().all(is_closed), "a silent connection stayed open");
    cluster.run_ok("topic list");
}

/// Starts a single-shard node with a second listener that accepts PLAIN, and creates the user `alice`.
/// Returns the node and that listener's address.
fn start_with_sasl_plain(name: &str, options: broker::Options) -> (Broker, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let listener_settings =
        "security_protocol=SASL_PLAINTEXT,sasl_mechanisms=PLAIN,allow_plain_without_tls=true";
    let broker = Broker::start_with(
        name,
        options.shards(1).argument(&format!("--listener=IN={address},{listener_settings}")),
    );
    let mut add = std::process::Command::new(broker::server_binary());
    add.args(["user", "add", "alice", "--generate", "--bootstrap", &broker.address()]);
    chronik_tests::program::run("user add", &mut add);
    (broker, address)
}

/// Opens a connection and sends a wrong password for `user`.
fn send_wrong_password(address: &str, user: &str) -> Connection {
    let mut connection = Connection::open(address);
    let request = SaslHandshakeRequest::default().with_mechanism("PLAIN".into());
    let response: SaslHandshakeResponse = connection.request(ApiKey::SaslHandshake, 0, &request).unwrap();
    assert_eq!(response.error_code, 0);
    connection.send_frame(format!("\0{user}\0a-wrong-guess").as_bytes()).unwrap();
    connection
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn ten_thousand_wrong_passwords_are_delayed_and_log_few_lines() {
    let _machine = lock::machine_shared();
    let (broker, address) = start_with_sasl_plain("secured-guesses", broker::Options::default());
    for user in ["alice", "nobody"] {
        let started_at = Instant::now();
        assert!(send_wrong_password(&address, user).closes_within(CLOSE_TIMEOUT));
        assert!(started_at.elapsed() >= Duration::from_millis(99), "{user}");
    }
    let mut waiting = std::collections::VecDeque::new();
    let mut other = broker.connect();
    for number in 0..10_000 {
        waiting.push_back(send_wrong_password(&address, "alice"));
        if waiting.len() > 500 {
            waiting.pop_front();
        }
        if number % 500 == 0 {
            other.metadata_all().unwrap();
        }
    }
    assert!(waiting.iter_mut().all(|connection| connection.closes_within(CLOSE_TIMEOUT)));
    let log = broker.log();
    assert!((1..500).contains(&log.matches("login failed").count()) && !log.contains("a-wrong-guess"));
}

#[test]
fn unauthenticated_frames_are_limited_in_size_and_total_memory() {
    const FRAME_BYTES_MAX: i32 = 524_288;
    let _machine = lock::machine_shared();
    let (broker, address) = start_with_sasl_plain("secured-frames", broker::Options::default());
    let announce = |length: i32| {
        let mut stream = connect(&address);
        stream.write_all(&length.to_be_bytes()).unwrap();
        stream
    };
    assert!(is_closed(&mut announce(FRAME_BYTES_MAX + 1)));
    // Together, the declared lengths of these frames exceed a shard's memory budget for requests.
    let mut announced: Vec<TcpStream> = (0..600).map(|_| announce(FRAME_BYTES_MAX)).collect();
    assert!(is_closed(&mut announced[599]));
    broker.connect().metadata_all().unwrap();
    send_wrong_password(&address, "alice");
    let log = broker.log();
    assert!(
        log.contains("frame length of 524289 bytes") && log.contains("too many unauthenticated connections")
    );
}

#[test]
fn listener_connection_limit_does_not_affect_other_listeners() {
    let _machine = lock::machine_shared();
    let options = broker::Options::default().kafka("listener.name.in.max.connections", "2");
    let (broker, address) = start_with_sasl_plain("secured-limit", options);
    let has_response = |stream: &mut TcpStream| {
        stream.write_all(PLAINTEXT_REQUEST).and_then(|()| stream.read_exact(&mut [0])).is_ok()
    };
    let mut streams = [(); 3].map(|()| connect(&address));
    assert_eq!(streams.each_mut().map(has_response), [true, true, false]);
    broker.connect().metadata_all().unwrap();
    drop(streams);
    eventually("a new connection is accepted again", CLOSE_TIMEOUT, || has_response(&mut connect(&address)));
}
