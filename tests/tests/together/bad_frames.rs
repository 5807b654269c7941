//! Sends bytes that no client would send. Each input must result in a response or a closed connection. The
//! broker must stay up with bounded memory, and other connections must keep working.

use std::io::Read;
use std::net::Shutdown;
use std::time::{Duration, Instant};

use chronik_net::codec::{ApiKey, SUPPORTED};
use chronik_tests::subject::BrokerUnderTest;
use chronik_tests::wire::{Connection, encode};
use chronik_tests::{lock, report};
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};

/// Maximum memory growth of one broker from all the malformed input that it receives.
const MEMORY_GROWTH_MAX: u64 = 96 << 20;
/// Maximum time to wait for the broker's reaction to malformed input.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A broker, a connection that must keep working throughout, and the broker's initial memory use.
struct Fixture {
    broker: BrokerUnderTest,
    healthy_connection: Connection,
    resident_before: u64,
}

impl Fixture {
    fn start(name: &str) -> Self {
        let mut subject = BrokerUnderTest::start(name);
        let mut healthy_connection = Connection::open(&subject.address());
        healthy_connection.metadata_all().expect("the broker responds");
        let resident_before = subject.process().resident_bytes();
        Self { broker: subject, healthy_connection, resident_before }
    }

    fn connect(&self) -> Connection {
        Connection::open(&self.broker.address())
    }

    /// Asserts that the broker is running, that it still serves the original connection, and that its memory
    /// use is within the limit.
    fn assert_healthy(&mut self) {
        assert!(self.broker.process().exit_status().is_none(), "the broker is up");
        self.healthy_connection.metadata_all().expect("the other connection still works");
        let growth = self.broker.process().resident_bytes().saturating_sub(self.resident_before);
        assert!(growth < MEMORY_GROWTH_MAX, "memory grew by {} MiB", growth >> 20);
    }
}

#[test]
fn garbage_closes_the_connection() {
    let mut fixture = Fixture::start("garbage");
    let mut random = SmallRng::seed_from_u64(3);
    let mut random_bytes = vec![0; 4096];
    let hello = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03 a TLS client asks for a handshake".to_vec();
    let mut inputs =
        vec![b"GET / HTTP/1.1\r\nHost: here\r\n\r\n".to_vec(), hello, vec![0xff; 64], vec![0; 4]];
    for _ in 0..200 {
        random.fill_bytes(&mut random_bytes);
        inputs.push(random_bytes.clone());
    }
    for input in &inputs {
        let mut connection = fixture.connect();
        // The broker may close the connection before everything is sent.
        let _ = connection.send_raw(input);
        let _ = connection.stream().shutdown(Shutdown::Write);
        assert!(
            connection.closes_within(TIMEOUT),
            "garbage must close the connection without a response: {:?}",
            &input[..input.len().min(16)]
        );
    }
    fixture.assert_healthy();
}

#[test]
fn partial_frame_does_not_affect_other_connections() {
    let mut fixture = Fixture::start("half-frame");
    let mut partial_connections = Vec::new();
    for n in 0..100 {
        let mut connection = fixture.connect();
        connection.send_raw(&1000_i32.to_be_bytes()[..1 + n % 4]).expect("a few bytes can be sent");
        if n % 4 == 3 {
            connection.send_raw(&[0; 10]).expect("a few more bytes can be sent");
        }
        partial_connections.push(connection);
    }
    fixture.assert_healthy();
    drop(partial_connections);
    fixture.assert_healthy();
}

#[test]
fn frames_beyond_the_limit_close_the_connection() {
    let mut fixture = Fixture::start("over-limit");
    for length in [104_857_601, i32::MAX, -1, i32::MIN] {
        let mut connection = fixture.connect();
        connection.send_raw(&length.to_be_bytes()).expect("a length can be sent");
        assert!(connection.closes_within(TIMEOUT), "a frame of {length} bytes must be rejected immediately");
    }
    fixture.assert_healthy();
}

/// CVE-2022-34917: the broker must not allocate memory for a frame's declared length before the bytes have
/// arrived.
#[test]
fn announced_frame_length_allocates_no_memory() {
    let mut fixture = Fixture::start("announced");
    let mut announced = Vec::new();
    for _ in 0..100 {
        let mut connection = fixture.connect();
        connection.send_raw(&100_000_000_i32.to_be_bytes()).expect("a length can be sent");
        connection.send_raw(&[0, 3, 0, 1]).expect("the first bytes can be sent");
        announced.push(connection);
    }
    std::thread::sleep(Duration::from_millis(300));
    fixture.assert_healthy();
}

#[test]
fn unknown_apis_and_versions_close_the_connection() {
    let mut fixture = Fixture::start("versions");
    for (key, version) in [(0, 2), (999, 0), (1, 3), (1, 99), (3, 99), (-1, 0), (19, -1), (24, 99), (68, 99)]
    {
        let mut connection = fixture.connect();
        let mut frame = i16::to_be_bytes(key).to_vec();
        frame.extend(i16::to_be_bytes(version));
        frame.extend([0, 0, 0, 7, 0xff, 0xff, 0, 0, 0, 0]);
        connection.send_frame(&frame).expect("a frame can be sent");
        assert!(
            connection.closes_within(TIMEOUT),
            "API {key} version {version} must close the connection without a response"
        );
    }
    fixture.assert_healthy();
}

/// A Java client that is newer than the broker first sends ApiVersions in a version that the broker does not
/// know. The response must use version 0 and list the supported range.
#[test]
fn apiversions_of_an_unknown_version_gets_a_version_0_response() {
    let mut fixture = Fixture::start("api-versions");
    for version in [6_i16, 127] {
        let mut connection = fixture.connect();
        let mut frame = vec![0, 18];
        frame.extend(version.to_be_bytes());
        frame.extend([0, 0, 0, 9, 0xff, 0xff, 0, 1, 1, 0]);
        connection.send_frame(&frame).expect("a frame can be sent");
        let response = connection.receive().expect("ApiVersions always gets a response");
        assert_eq!(response[..], [0, 0, 0, 9, 0, 35, 0, 0, 0, 1, 0, 18, 0, 0, 0, 5], "version {version}");
        connection.metadata_all().expect("the connection still works");
    }
    fixture.assert_healthy();
}

/// Sends every version of every API with lengths of −1, INT_MAX and similar values at every position where a
/// field may start.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn hostile_lengths_in_every_api() {
    let _machine = lock::machine_shared();
    let mut fixture = Fixture::start("lengths");
    let fills: [&[u8]; 5] = [
        &[0x7f, 0xff, 0xff, 0xff],                   // INT_MAX
        &[0xff, 0xff, 0xff, 0xff],                   // −1
        &[0x80, 0, 0, 0],                            // INT_MIN
        &[0xff, 0xff, 0xff, 0xff, 0x07],             // INT_MAX as a varint
        &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f], // an unterminated varint
    ];
    let (mut responded, mut closed) = (0, 0);
    let started = Instant::now();
    for range in SUPPORTED {
        for version in range.served_min..=range.max {
            for fill in fills {
                for zeros in [0, 1, 2, 3, 4, 6, 8, 12, 16, 21, 25] {
                    match send_malformed(&fixture, range.api, version, zeros, fill) {
                        true => responded += 1,
                        false => closed += 1,
                    }
                }
            }
        }
        fixture.assert_healthy();
    }
    report(&format!(
        "{responded} requests got a response and {closed} closed the connection, in {:?}",
        started.elapsed()
    ));
    assert!(closed > responded, "most of these requests are invalid");
}

/// Sends a header, `zeros` zero bytes, and then `fill` repeatedly. Returns whether the broker responded.
fn send_malformed(fixture: &Fixture, api: ApiKey, version: i16, zeros: usize, fill: &[u8]) -> bool {
    let mut connection = fixture.connect();
    let header = connection.next_header(api, version);
    // Encoding an empty body with the general codec yields only the header.
    let mut frame = encode(&header, &NoBody).expect("a header can be written").to_vec();
    frame.extend(std::iter::repeat_n(0, zeros));
    for _ in 0..8 {
        frame.extend(fill);
    }
    connection.send_frame(&frame).expect("a frame can be sent");
    connection.stream().shutdown(Shutdown::Write).expect("a socket can be shut");
    connection.stream().set_read_timeout(Some(TIMEOUT)).expect("a timeout can be set");
    let mut response = Vec::new();
    // A request that the broker holds, such as JoinGroup or Fetch, is abandoned by closing the connection.
    // Later connections verify that the broker still works.
    let _ = connection.stream().read_to_end(&mut response);
    !response.is_empty()
}

/// An empty request body.
struct NoBody;

impl kafka_protocol::protocol::Encodable for NoBody {
    fn encode<B: kafka_protocol::protocol::buf::ByteBufMut>(&self, _: &mut B, _: i16) -> anyhow::Result<()> {
        Ok(())
    }

    fn compute_size(&self, _: i16) -> anyhow::Result<usize> {
        Ok(0)
    }
}
