//! Tests of peer connections over real sockets: two nodes with one shard each, and ordinary threads that
//! simulate a broken or hostile node.

mod secured;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use uuid::Uuid;

use super::backoff::BackoffConfig;
use super::frame::{Decoder, Encoder};
use super::handshake::{
    HandshakeMessage, KIND_HANDSHAKE_REQUEST, KIND_HANDSHAKE_RESPONSE, KIND_KEEPALIVE, KIND_PROBE,
    KIND_REJECTION,
};
use super::listener::IncomingStats;
use super::liveness::LivenessConfig;
use super::*;
use crate::acceptor::Acceptor;
use crate::rt::clock;
use crate::rt::executor::{Shards, ShardsConfig, run_shards, sleep, spawn, yield_now};
use crate::rt::mailbox::{Sender, mailbox};

const TIMEOUT: Duration = Duration::from_secs(30);

fn config() -> PeerConfig {
    PeerConfig {
        backoff: BackoffConfig { min_ms: 5, max_ms: 50 },
        liveness: LivenessConfig { keepalive_ms: 60, timeout_ms: 600 },
        connect_ms: 1_000,
        handshake_ms: 1_000,
        ..PeerConfig::default()
    }
}

/// Uses a long liveness timeout, so that the timeout is not triggered by a stalled machine or by a fake node
/// that sends no keepalives.
fn long_timeout_config() -> PeerConfig {
    PeerConfig { liveness: LivenessConfig { keepalive_ms: 60, timeout_ms: 5_000 }, ..config() }
}

type FrameHandler = Box<dyn FnMut(&Frame)>;

#[derive(Default)]
struct TestSink {
    is_full: Cell<bool>,
    frames: RefCell<Vec<Frame>>,
    /// Optional callback that handles each frame instead of storing it.
    frame_handler: RefCell<Option<FrameHandler>>,
    disconnects: RefCell<Vec<(i32, DownReason)>>,
}

impl FrameSink for TestSink {
    fn deliver(&self, _from: &PeerInfo, frame: Frame) -> Result<(), Frame> {
        if self.is_full.get() {
            return Err(frame);
        }
        match &mut *self.frame_handler.borrow_mut() {
            Some(handler) => handler(&frame),
            None => self.frames.borrow_mut().push(frame),
        }
        Ok(())
    }

    fn link_down(&self, from: &PeerInfo, reason: &DownReason) {
        self.disconnects.borrow_mut().push((from.node, reason.clone()));
    }
}

struct ShardState {
    registry: Arc<Registry>,
    config: PeerConfig,
    incoming: Rc<IncomingLinks<TestSink>>,
    sink: Rc<TestSink>,
    link: Option<Link>,
}

type Command = Option<Box<dyn FnOnce(&mut ShardState) + Send>>;

struct Node {
    address: SocketAddr,
    registry: Arc<Registry>,
    acceptor: Acceptor,
    commands: Sender<Command>,
    shards: Option<Shards>,
}

fn identity(node: i32) -> Identity {
    Identity {
        node,
        directory: Uuid::from_u128(node as u128),
        incarnation: clock::monotonic_ns(),
        shard_count: 1,
        cluster: ClusterId::new("test-cluster"),
        address: None,
    }
}

fn open_membership() -> Members {
    Members { admits_strangers: true, ..Members::default() }
}

impl Node {
    fn start(identity: &Identity, config: PeerConfig) -> Self {
        Self::start_at(identity, config, ([127, 0, 0, 1], 0).into())
    }

    fn start_at(identity: &Identity, config: PeerConfig, address: SocketAddr) -> Self {
        Self::serve(Registry::new(identity, open_membership()), config, address)
    }

    fn serve(registry: Arc<Registry>, config: PeerConfig, address: SocketAddr) -> Self {
        let (sockets, inbox) = mailbox(1_024).unwrap();
        let (commands, command_inbox) = mailbox::<Command>(64).unwrap();
        let shard_params = vec![(inbox, command_inbox, registry.clone())];
        let body = move |_,
                         (inbox, command_inbox, registry): (
            _,
            crate::rt::mailbox::Unbound<Command>,
            Arc<Registry>,
        )| async move {
            let inbox: crate::rt::mailbox::Unbound<_> = inbox;
            let sink = Rc::new(TestSink::default());
            let incoming = IncomingLinks::new(registry.clone(), config, sink.clone());
            spawn(incoming.clone().serve(inbox.bind().unwrap()));
            let mut shard = ShardState { registry, config, incoming, sink, link: None };
            let mut command_inbox = command_inbox.bind().unwrap();
            while let Some(command) = command_inbox.recv().await {
                command(&mut shard);
            }
            shard.incoming.stop();
            if let Some(link) = shard.link {
                link.stop();
            }
            sleep(Duration::from_millis(20)).await;
        };
        let shards = run_shards(&ShardsConfig::new(1), shard_params, body).unwrap();
        let (acceptor, address) = listen(address, vec![sockets]).unwrap();
        Self { address, registry, acceptor, commands, shards: Some(shards) }
    }

    fn run<R: Send + 'static>(&self, action: impl FnOnce(&mut ShardState) -> R + Send + 'static) -> R {
        let (sender, receiver) = mpsc::channel();
        let command: Command = Some(Box::new(move |shard| sender.send(action(shard)).unwrap()));
        self.commands.try_send(command).ok().unwrap();
        receiver.recv_timeout(TIMEOUT).unwrap()
    }

    fn dial(&self, node: i32, address: &str) -> mpsc::Receiver<LinkEvent> {
        let (events, receiver) = mpsc::channel();
        let address = address.to_owned();
        self.run(move |shard| {
            let mut state = 7u64;
            let random = move || {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                state >> 33
            };
            let report = move |event| {
                let _ = events.send(event);
            };
            let registry = shard.registry.clone();
            shard.link = Some(Link::start(registry, shard.config, 0, node, &address, random, report));
        });
        receiver
    }

    fn stats(&self) -> IncomingStats {
        self.run(|shard| shard.incoming.stats())
    }

    fn wait_for(&self, what: &str, condition: impl Fn(&mut ShardState) -> bool + Clone + Send + 'static) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.run(condition.clone()) {
            assert!(Instant::now() < deadline, "timed out waiting for this condition: {what}");
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Close the port first, so that no connection is accepted and then left without a handshake.
        self.acceptor.stop();
        let _ = self.commands.try_send(None);
        if let Some(shards) = self.shards.take() {
            shards.join();
        }
    }
}

fn next_event(events: &mpsc::Receiver<LinkEvent>) -> LinkEvent {
    events.recv_timeout(TIMEOUT).expect("an event of the peer connection")
}

fn wait_for_up(events: &mpsc::Receiver<LinkEvent>) -> PeerInfo {
    loop {
        if let LinkEvent::Up(peer) = next_event(events) {
            return peer;
        }
    }
}

fn wait_for_down(events: &mpsc::Receiver<LinkEvent>) -> DownReason {
    loop {
        if let LinkEvent::Down { reason, .. } = next_event(events) {
            return reason;
        }
    }
}

/// A fake node, driven by the test thread.
struct FakePeer {
    stream: TcpStream,
    decoder: Decoder,
}

impl FakePeer {
    fn new(stream: TcpStream) -> Self {
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { stream, decoder: Decoder::default() }
    }

    fn dial(address: SocketAddr) -> Self {
        Self::new(TcpStream::connect(address).unwrap())
    }

    fn send(&mut self, frame: Frame, version: u16) {
        let bytes = encode_frame(frame, version);
        self.stream.write_all(&bytes).unwrap();
    }

    fn exchange_handshakes(&mut self, handshake: HandshakeMessage) -> Frame {
        self.send(handshake.to_frame(KIND_HANDSHAKE_REQUEST), 0);
        self.receive().expect("a response to the handshake")
    }

    /// Returns the next frame other than a keepalive, or `None` when the connection closes.
    fn receive(&mut self) -> Option<Frame> {
        loop {
            let mut byte = [0];
            if !matches!(self.stream.read(&mut byte), Ok(1)) {
                return None;
            }
            if let Some(frame) = self.decoder.feed(&mut &byte[..]).unwrap()
                && frame.kind != KIND_KEEPALIVE
            {
                return Some(frame);
            }
        }
    }
}

fn encode_frame(frame: Frame, version: u16) -> Vec<u8> {
    let mut bytes = Vec::new();
    Encoder::default().encode(frame, version, |slice| bytes.extend_from_slice(&slice));
    bytes
}

fn handshake(node: i32) -> HandshakeMessage {
    HandshakeMessage {
        versions: (1, 1),
        node,
        directory: Uuid::from_u128(node as u128),
        incarnation: 5,
        shard_count: 2,
        cluster: ClusterId::new("test-cluster"),
        address: None,
        source_shard: 1,
        dialled_node: 1,
    }
}

/// Sends `count` frames with payloads sliced from `pattern`. Yields after every hundred frames, and waits
/// while the send queue is full.
async fn send_many(link: Link, pattern: Bytes, count: u64, length: impl Fn(u64) -> usize) {
    for number in 0..count {
        let bytes = length(number);
        let start = (number as usize * 7) % 1_000;
        let payload = pattern.slice(start..start + bytes);
        let mut frame = Frame::new(2, 0, number);
        frame.parts = vec![payload.slice(..bytes / 3), payload.slice(bytes / 3..)];
        while let Err(not_sent) = link.try_send(frame) {
            assert_eq!(not_sent.reason, NotSentReason::Full);
            frame = not_sent.frame;
            sleep(Duration::from_millis(1)).await;
        }
        if number % 100 == 99 {
            yield_now().await;
        }
    }
}

fn pattern(bytes: usize) -> Bytes {
    Bytes::from((0..bytes as u64 + 1_000).map(|index| ((index * index) >> 3) as u8).collect::<Vec<_>>())
}

/// The number of the only frame that is sent in pieces.
const LARGE_FRAME_NUMBER: u64 = 50_000;

/// Returns the payload length of a frame. Most frames are small, a few hundred are up to 1 MiB, and one is 32
/// MiB.
fn mixed_length(number: u64) -> usize {
    let random = number.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 20;
    match number {
        LARGE_FRAME_NUMBER => 32 << 20,
        _ if number % 256 == 3 => (random % (1 << (10 + random % 11))) as usize,
        _ => (random % 1_500) as usize,
    }
}

/// All frames belong to different groups, so the others are interleaved with the large frame.
#[test]
fn a_hundred_thousand_frames_in_order() {
    const COUNT: u64 = 100_000;
    // A debug build on a shared machine is slow to checksum 32 MiB.
    let long_timeout = long_timeout_config();
    let (one, two) = (Node::start(&identity(1), long_timeout), Node::start(&identity(2), long_timeout));
    let pattern = pattern(32 << 20);
    let (done, all_received) = mpsc::channel();
    let expected = pattern.clone();
    two.run(move |shard| {
        let (mut next, mut has_large_frame) = (0, false);
        *shard.sink.frame_handler.borrow_mut() = Some(Box::new(move |frame| {
            let number = frame.group;
            if number == LARGE_FRAME_NUMBER {
                has_large_frame = true;
            } else {
                next += u64::from(next == LARGE_FRAME_NUMBER);
                assert_eq!((number, frame.kind, frame.source_shard), (next, 2, 0));
                next += 1;
            }
            let (start, bytes) = ((number as usize * 7) % 1_000, mixed_length(number));
            let payload = &expected[start..start + bytes];
            assert!(frame.parts[0] == payload[..bytes / 3] && frame.parts[1] == payload[bytes / 3..]);
            if next == COUNT && has_large_frame {
                done.send(()).unwrap();
            }
        }));
    });
    let events = one.dial(2, &two.address.to_string());
    let peer = wait_for_up(&events);
    assert_eq!((peer.node, peer.directory, peer.shard_count), (2, Uuid::from_u128(2), 1));
    one.run(move |shard| spawn(send_many(shard.link.clone().unwrap(), pattern, COUNT, mixed_length)));
    let result = all_received.recv_timeout(TIMEOUT * 2);
    let event = events.try_recv();
    let stats = one.run(|shard| shard.link.as_ref().unwrap().stats());
    assert!(
        result.is_ok() && event.is_err(),
        "frames are missing or the connection went down: event {event:?}, sender {stats:?}, receiver {:?}",
        two.stats()
    );
    let stats = one.run(|shard| shard.link.as_ref().unwrap().stats());
    assert_eq!((stats.sent_frames, stats.lost_frames, stats.connections), (COUNT, 0, 1));
    assert_eq!(two.stats().received_frames, COUNT);
}

#[test]
fn stopped_node_is_detected_immediately_and_reconnected() {
    if !crate::test_process::in_child() {
        return;
    }
    let one = Node::start(&identity(1), config());
    let two = Node::start(&identity(2), config());
    let address = two.address;
    // Dial by name, to test the lookup as well.
    let events = one.dial(2, &format!("localhost:{}", address.port()));
    wait_for_up(&events);
    one.run(|shard| shard.link.as_ref().unwrap().try_send(Frame::new(1, 0, 1)).unwrap());
    two.wait_for("the frame arrives", |shard| shard.sink.frames.borrow().len() == 1);
    drop(two);
    // Detected by the closed socket. The liveness timeout would report `Silent`.
    assert_eq!(wait_for_down(&events), DownReason::Closed);
    assert_eq!(wait_for_down(&events), DownReason::ConnectionRefused);
    let rejected = one.run(|shard| shard.link.as_ref().unwrap().try_send(Frame::new(1, 0, 1)).unwrap_err());
    assert_eq!(rejected.reason, NotSentReason::Down);
    std::thread::sleep(Duration::from_millis(300));
    assert!(events.try_recv().is_err(), "repeated failed attempts were each reported");
    let two = Node::start_at(&identity(2), config(), address);
    wait_for_up(&events);
    one.run(|shard| shard.link.as_ref().unwrap().try_send(Frame::new(1, 0, 2)).unwrap());
    two.wait_for("a frame arrives again", |shard| shard.sink.frames.borrow().len() == 1);
    one.run(|shard| shard.link.as_ref().unwrap().stop());
    assert_eq!(wait_for_down(&events), DownReason::Stopped);
    two.wait_for("the closed connection is reported", |shard| {
        *shard.sink.disconnects.borrow() == [(1, DownReason::Closed)] && shard.incoming.stats().open == 0
    });
}

#[test]
fn every_address_of_a_name_and_the_alternative_address_are_tried() {
    let [one, two, three] = [1, 2, 3].map(|node| Node::start(&identity(node), long_timeout_config()));
    let events = one.dial(2, &format!("two-addresses.test:{}", two.address.port()));
    assert_eq!((wait_for_down(&events), wait_for_up(&events).node), (DownReason::ConnectionRefused, 2));

    // Node 1's previous address belongs to another node.
    let events = three.dial(1, &two.address.to_string());
    assert!(matches!(wait_for_down(&events), DownReason::RefusedByPeer(_) | DownReason::RefusedByUs(_)));
    let new_address = one.address.to_string();
    three.run(move |shard| shard.link.as_ref().unwrap().set_fallback_address(&new_address));
    assert_eq!(wait_for_up(&events).node, 1);
}

#[test]
fn full_sink_causes_backpressure_but_no_liveness_timeout() {
    let small_queue_config =
        PeerConfig { queue_frames_max: 1_000, queue_bytes_max: 4 << 20, ..long_timeout_config() };
    let (one, two) =
        (Node::start(&identity(1), small_queue_config), Node::start(&identity(2), small_queue_config));
    two.run(|shard| shard.sink.is_full.set(true));
    let events = one.dial(2, &two.address.to_string());
    wait_for_up(&events);
    let payload = Bytes::from(vec![1; 100_000]);
    let (mut sent, mut full_since) = (0u64, None::<Instant>);
    // Continue until the queue has been full for longer than the liveness timeout.
    while full_since.is_none_or(|since| since.elapsed() < Duration::from_millis(6_000)) {
        let payload = payload.clone();
        let frame = Frame { parts: vec![payload], ..Frame::new(1, 0, sent) };
        let result = one.run(move |shard| {
            let link = shard.link.as_ref().unwrap();
            assert!(link.queued_frames_and_bytes().1 <= 4 << 20);
            link.try_send(frame).map_err(|rejected| rejected.reason)
        });
        match result {
            Ok(()) => (sent, full_since) = (sent + 1, None),
            Err(reason) => {
                assert_eq!(reason, NotSentReason::Full);
                full_since.get_or_insert_with(Instant::now);
                std::thread::sleep(Duration::from_millis(5));
            }
        }
        assert!(sent < 2_000, "the send queue is unbounded: {sent} frames");
    }
    assert!(events.try_recv().is_err(), "backpressure triggered the liveness timeout");
    assert_eq!(two.run(|shard| shard.sink.frames.borrow().len()), 0);
    two.run(|shard| {
        shard.sink.is_full.set(false);
        shard.incoming.resume();
    });
    two.wait_for("all frames arrive", move |shard| shard.sink.frames.borrow().len() as u64 == sent);
    let groups: Vec<u64> = two.run(|shard| shard.sink.frames.borrow().iter().map(|f| f.group).collect());
    assert!(groups.iter().copied().eq(0..sent));
    assert!(two.stats().paused >= 1);
}

#[test]
fn rejections_are_reported_on_both_sides() {
    let one = identity(1);
    let cases: [(i32, Identity, RejectionCode); 5] = [
        (2, Identity { cluster: ClusterId::new("another"), ..identity(2) }, RejectionCode::Cluster),
        (2, identity(3), RejectionCode::WrongNode),
        (2, identity(1), RejectionCode::DuplicateNode),
        (2, Identity { directory: one.directory, ..identity(2) }, RejectionCode::Directory),
        (1, one.clone(), RejectionCode::Itself),
    ];
    for (dialled, other, code) in cases {
        let dialling = Node::start(&one, config());
        let listening = Node::start(&other, config());
        let events = dialling.dial(dialled, &listening.address.to_string());
        let DownReason::RefusedByPeer(rejection) = wait_for_down(&events) else { panic!("{code:?}") };
        assert_eq!(rejection.code, code, "{rejection}");
        listening.wait_for("the refusal is counted", |shard| shard.incoming.stats().refused >= 1);
    }
}

#[test]
fn dialling_side_can_reject_and_sends_the_reason() {
    let [one, two] = [1, 2].map(|node| Node::start(&identity(node), long_timeout_config()));
    let registered =
        Members { nodes: BTreeMap::from([(2, Some(Uuid::from_u128(99)))]), ..Members::default() };
    one.registry.set_members(registered);
    let events = one.dial(2, &two.address.to_string());
    let DownReason::RefusedByUs(rejection) = wait_for_down(&events) else { panic!() };
    assert_eq!(rejection.code, RejectionCode::Directory);
    two.wait_for("the other side receives the refusal", |shard| {
        let disconnects = shard.sink.disconnects.borrow();
        matches!(disconnects.first(), Some((1, DownReason::RefusedByPeer(r))) if r.code == RejectionCode::Directory)
    });
    // Once the members are corrected, the connection comes up by itself. A node that is no longer a member is
    // disconnected.
    one.registry.set_members(open_membership());
    wait_for_up(&events);
    one.registry.set_members(Members::default());
    assert_eq!(wait_for_down(&events), DownReason::Superseded);
}

#[test]
fn another_version_is_rejected_in_a_frame_that_any_version_reads() {
    let one = Node::start(&identity(1), config());
    let mut fake = FakePeer::dial(one.address);
    let response = fake.exchange_handshakes(HandshakeMessage { versions: (90, 91), ..handshake(2) });
    assert_eq!(response.kind, KIND_REJECTION);
    assert_eq!(Rejection::from_frame(&response).code, RejectionCode::Version);
    assert!(fake.receive().is_none());
}

#[test]
fn a_second_node_with_an_id_in_use_is_rejected_and_a_second_connection_replaces_the_first() {
    let one = Node::start(&identity(1), long_timeout_config());
    let mut first = FakePeer::dial(one.address);
    assert_eq!(first.exchange_handshakes(handshake(2)).kind, KIND_HANDSHAKE_RESPONSE);
    let mut duplicate_node = FakePeer::dial(one.address);
    let response = duplicate_node.exchange_handshakes(HandshakeMessage {
        incarnation: 6,
        directory: Uuid::from_u128(77),
        ..handshake(2)
    });
    assert_eq!(Rejection::from_frame(&response).code, RejectionCode::DuplicateNode);
    let mut second = FakePeer::dial(one.address);
    assert_eq!(second.exchange_handshakes(handshake(2)).kind, KIND_HANDSHAKE_RESPONSE);
    assert!(first.receive().is_none(), "the first connection is still open");
    second.send(Frame { source_shard: 1, ..Frame::new(1, 0, 42) }, 1);
    one.wait_for("the second connection's frame arrives", |shard| shard.sink.frames.borrow().len() == 1);
    assert_eq!(one.run(|shard| shard.sink.disconnects.borrow().clone()), [(2, DownReason::Superseded)]);
}

#[test]
fn protocol_violation_closes_only_that_connection() {
    let one = Node::start(&identity(1), long_timeout_config());
    let good = Frame { source_shard: 1, parts: vec![Bytes::from_static(b"payload")], ..Frame::new(1, 0, 1) };
    let mut corrupt = encode_frame(good.clone(), 1);
    *corrupt.last_mut().unwrap() ^= 1;
    let violations: [(Vec<u8>, &str); 4] = [
        (corrupt, "fails its checksum"),
        (encode_frame(Frame { source_shard: 0, ..good.clone() }, 1), "source shard differs"),
        (encode_frame(good.clone(), 2), "version 2"),
        (encode_frame(handshake(2).to_frame(KIND_HANDSHAKE_REQUEST), 0), "second handshake"),
    ];
    for (bytes, expected) in violations {
        let mut fake = FakePeer::dial(one.address);
        assert_eq!(fake.exchange_handshakes(handshake(2)).kind, KIND_HANDSHAKE_RESPONSE);
        fake.stream.write_all(&bytes).unwrap();
        assert!(fake.receive().is_none());
        let (node, reason) = one.run(|shard| shard.sink.disconnects.borrow_mut().pop().unwrap());
        assert!(node == 2 && reason.to_string().contains(expected), "{reason}");
    }
    let mut fake = FakePeer::dial(one.address);
    fake.exchange_handshakes(handshake(2));
    fake.send(Frame { target_shard: 1, ..good.clone() }, 1);
    fake.send(good, 1);
    one.wait_for("the good frame arrives", |shard| shard.sink.frames.borrow().len() == 1);
    assert_eq!(one.stats().dropped_no_shard, 1);
}

#[test]
fn garbage_and_incomplete_handshakes_are_closed_in_time() {
    let one = Node::start(&identity(1), config());
    let hello = encode_frame(handshake(2).to_frame(KIND_HANDSHAKE_REQUEST), 0);
    let mut inputs: Vec<Vec<u8>> =
        (0..hello.len()).step_by(9).map(|length| hello[..length].to_vec()).collect();
    inputs.push(b"GET / HTTP/1.1\r\n\r\n".to_vec());
    inputs.push(vec![0xFF; 100_000]);
    inputs.push(encode_frame(Frame::new(1, 0, 0), 1));
    inputs.push(encode_frame(Frame::new(KIND_KEEPALIVE, 0, 0), 0));
    let mut fakes = Vec::new();
    for input in &inputs {
        let mut fake = FakePeer::dial(one.address);
        // The connection may be closed while the fake node is still writing.
        let _ = fake.stream.write_all(input);
        fakes.push(fake);
    }
    for mut fake in fakes {
        let mut rest = Vec::new();
        let _ = fake.stream.read_to_end(&mut rest);
        assert!(rest.is_empty());
    }
    one.wait_for("all connections are closed", |shard| shard.incoming.stats().open == 0);
    assert_eq!(one.stats().refused, inputs.len() as u64);
}

#[test]
fn connection_stalled_within_a_frame_hits_the_liveness_or_frame_timeout() {
    // A long liveness timeout, so that a stalled machine does not make the slow sender look silent.
    let liveness = LivenessConfig { keepalive_ms: 60, timeout_ms: 2_000 };
    let one = Node::start(&identity(1), PeerConfig { frame_ms: 3_000, liveness, ..config() });
    let frame = Frame { source_shard: 1, parts: vec![vec![0; 5_000].into()], ..Frame::new(1, 0, 1) };
    let bytes = encode_frame(frame, 1);
    let mut silent = FakePeer::dial(one.address);
    silent.exchange_handshakes(handshake(2));
    silent.stream.write_all(&bytes[..1_000]).unwrap();
    assert!(silent.receive().is_none());
    assert_eq!(one.run(|shard| shard.sink.disconnects.borrow_mut().pop().unwrap().1), DownReason::Silent);
    let mut slow = FakePeer::dial(one.address);
    slow.exchange_handshakes(handshake(2));
    let started_at = Instant::now();
    for byte in &bytes {
        if slow.stream.write_all(&[*byte]).is_err() {
            break;
        }
        std::thread::sleep(Duration::from_millis(20));
        assert!(started_at.elapsed() < TIMEOUT, "a slow sender is never timed out");
    }
    assert_eq!(one.run(|shard| shard.sink.disconnects.borrow_mut().pop().unwrap().1), DownReason::Stalled);
}

#[test]
fn dialled_node_that_stalls_or_falls_silent_times_out() {
    let one = Node::start(&identity(1), config());
    let port = TcpListener::bind("127.0.0.1:0").unwrap();
    let events = one.dial(2, &port.local_addr().unwrap().to_string());
    let _silent_connection = port.accept().unwrap();
    assert_eq!(wait_for_down(&events), DownReason::ConnectTimeout);
    // The next node completes the handshake, then freezes like a stopped process.
    let mut fake = FakePeer::new(port.accept().unwrap().0);
    let hello = fake.receive().unwrap();
    assert_eq!(HandshakeMessage::from_frame(&hello).unwrap().dialled_node, 2);
    // Measure from before the handshake, because this thread may learn late that the connection is up.
    let since = Instant::now();
    fake.send(
        HandshakeMessage { source_shard: 0, dialled_node: 2, ..handshake(2) }
            .to_frame(KIND_HANDSHAKE_RESPONSE),
        0,
    );
    let peer = wait_for_up(&events);
    assert_eq!((peer.node, peer.shard_count), (2, 2));
    assert_eq!(wait_for_down(&events), DownReason::Silent);
    assert!(since.elapsed() >= Duration::from_millis(500));
}

/// Probes the peer and returns a channel that receives the result.
fn probe(node: &Node) -> mpsc::Receiver<Option<()>> {
    let (sender, receiver) = mpsc::channel();
    node.run(move |shard| {
        let response = shard.link.as_ref().unwrap().probe().expect("the peer connection is up");
        spawn(async move { sender.send(response.await).unwrap() });
    });
    receiver
}

#[test]
fn live_node_responds_to_a_probe_and_disconnect_fails_it() {
    let one = Node::start(&identity(1), long_timeout_config());
    let two = Node::start(&identity(2), long_timeout_config());
    let events = one.dial(2, &two.address.to_string());
    wait_for_up(&events);
    let probes: Vec<_> = (0..3).map(|_| probe(&one)).collect();
    for response in probes {
        assert_eq!(response.recv_timeout(TIMEOUT), Ok(Some(())));
    }

    // This node completes the handshake and then sends nothing.
    let port = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = port.local_addr().unwrap().to_string();
    one.run(|shard| shard.link.take().unwrap().stop());
    drop(two);
    let events = one.dial(3, &address);
    let mut fake = FakePeer::new(port.accept().unwrap().0);
    fake.receive().unwrap();
    assert!(
        one.run(|shard| shard.link.as_ref().unwrap().probe().is_none()),
        "the peer connection is not up yet"
    );
    fake.send(
        HandshakeMessage { source_shard: 0, dialled_node: 3, ..handshake(3) }
            .to_frame(KIND_HANDSHAKE_RESPONSE),
        0,
    );
    wait_for_up(&events);
    let response = probe(&one);
    let probe_frame = fake.receive().expect("the probe");
    assert_eq!((probe_frame.kind, probe_frame.group), (KIND_PROBE, 1));
    // A reply with the wrong probe number is ignored.
    fake.send(Frame::new(KIND_PROBE, 0, 0), 0);
    drop(fake);
    assert_eq!(response.recv_timeout(TIMEOUT), Ok(None));
}

/// `cargo test --release -p chronik-net peer::tests::throughput -- --ignored --nocapture`
#[test]
#[ignore = "a measurement"]
fn throughput() {
    for (bytes, count) in [(0usize, 2_000_000u64), (256, 2_000_000), (64 << 10, 60_000), (1 << 20, 8_000)] {
        let (one, two) = (Node::start(&identity(1), config()), Node::start(&identity(2), config()));
        let (done, all_received) = mpsc::channel();
        two.run(move |shard| {
            let mut remaining = count;
            *shard.sink.frame_handler.borrow_mut() = Some(Box::new(move |_| {
                remaining -= 1;
                if remaining == 0 {
                    done.send(()).unwrap();
                }
            }));
        });
        wait_for_up(&one.dial(2, &two.address.to_string()));
        let cpu = |node: &Node| node.run(|_| clock::thread_cpu_ns());
        let (started_at, cpu_before) = (Instant::now(), (cpu(&one), cpu(&two)));
        let pattern = pattern(bytes);
        one.run(move |shard| spawn(send_many(shard.link.clone().unwrap(), pattern, count, move |_| bytes)));
        all_received.recv_timeout(TIMEOUT * 4).unwrap();
        let seconds = started_at.elapsed().as_secs_f64();
        let cpu_us = |now: u64, before: u64| (now - before) as f64 / 1e3 / count as f64;
        let line = format!(
            "{bytes} B: {:.2} us per frame, {:.2} GB/s, CPU per frame: sender {:.2} us, receiver {:.2} us\n",
            seconds * 1e6 / count as f64,
            (bytes as u64 * count) as f64 / seconds / 1e9,
            cpu_us(cpu(&one), cpu_before.0),
            cpu_us(cpu(&two), cpu_before.1),
        );
        std::io::stderr().write_all(line.as_bytes()).unwrap();
    }
}
