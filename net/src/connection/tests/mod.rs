//! Tests of connections over real sockets on a real shard. The first byte of each request selects how the
//! test service handles it.

mod abandoned;
mod fairness;
mod moving;
mod plaintext;
mod secured;

use std::cell::RefCell;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::BufMut;
use futures_lite::future::or;
use socket2::SockRef;

use super::*;
use crate::acceptor::{Accepted, Acceptor, ConnectionLimits, ListenerConfig, bind};
use crate::rt::executor::{ShardContext, Shards, ShardsConfig, run_shards, sleep};
use crate::rt::mailbox::{Sender, Unbound, mailbox};

/// The first byte of a request selects its handling. The second byte is a numeric argument, N.
pub(super) mod kind {
    /// Echo at once, not pipelined.
    pub(crate) const ECHO: u8 = b'e';
    /// Echo after N milliseconds, pipelined.
    pub(crate) const DELAYED: u8 = b'l';
    /// Echo after N milliseconds, not pipelined.
    pub(crate) const DELAYED_EXCLUSIVE: u8 = b'a';
    /// Pipelined. The next `RELEASE` request completes all such requests, newest first.
    pub(crate) const DEFER: u8 = b'd';
    pub(crate) const RELEASE: u8 = b'r';
    /// Echo once the test releases it, whether or not the server still accepts requests; pipelined.
    pub(crate) const HELD: u8 = b'o';
    /// Echo, but admitted only once the test releases it. It is read-only if N is 0.
    pub(crate) const WIDE: u8 = b'W';
    /// Like [`HELD`], but cancelled when its connection closes.
    pub(crate) const CANCELLABLE: u8 = b'C';
    pub(crate) const NO_REPLY: u8 = b'n';
    pub(crate) const CLOSE: u8 = b'c';
    /// Echo, then close.
    pub(crate) const ECHO_THEN_CLOSE: u8 = b'w';
    pub(crate) const ABANDON: u8 = b'x';
    /// Respond with N slices of 64 KiB.
    pub(crate) const BIG: u8 = b'b';
    /// Echo, then mute for ten times N milliseconds.
    pub(crate) const MUTE: u8 = b'm';
    /// Respond with the number of requests in flight when this one started.
    pub(crate) const COUNT: u8 = b'?';
    /// Respond with the number of requests that wait for the test to release them.
    pub(crate) const COUNT_HELD: u8 = b'#';
    /// Pipelined. Moves the connection to shard N. The third byte selects the response, which is an echo by
    /// default.
    pub(crate) const MOVE: u8 = b'>';
    /// Values for the third byte of [`MOVE`]: no response, or a response that mutes for 100 ms.
    pub(crate) const MOVE_SILENT: u8 = b'n';
    pub(crate) const MOVE_MUTE: u8 = b'm';
    /// Respond with the shard and the connection's counts of requests, arrivals and cancelled moves.
    pub(crate) const DESCRIBE: u8 = b'h';
    /// Respond with the shard's response step at the monotonic time in the remaining bytes.
    pub(crate) const STEP: u8 = b's';
}

/// The test service's per-connection state.
#[derive(Debug, Default)]
pub(super) struct TestConnection {
    requests: u8,
    move_count: u8,
    cancelled_moves: u8,
    /// Set between leaving one shard and arriving on another.
    is_in_transit: bool,
    /// Whether the TLS handshake has completed, on a TLS listener.
    is_handshake_complete: bool,
}

#[derive(Default)]
struct TestService {
    shard: u8,
    deferred: RefCell<Vec<(Responder, BytesMut)>>,
    in_progress: Rc<RefCell<u32>>,
    /// Each held request has a reference.
    held: Rc<()>,
    close_reason_sender: RefCell<Option<mpsc::Sender<String>>>,
    is_released: Arc<AtomicBool>,
    tls_config: Option<Arc<ServerConfig>>,
}

pub(super) fn framed(payload: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(4 + payload.len());
    frame.put_i32(i32::try_from(payload.len()).unwrap());
    frame.put_slice(payload);
    frame.freeze()
}

fn reply(payload: &[u8]) -> Outcome {
    Outcome::Reply(framed(payload).into())
}

impl TestService {
    fn echo_when_released(&self, frame: BytesMut) -> Pin<Box<dyn Future<Output = Outcome>>> {
        let (is_released, held) = (self.is_released.clone(), self.held.clone());
        Box::pin(async move {
            while !is_released.load(Ordering::Acquire) {
                sleep(Duration::from_millis(2)).await;
            }
            drop(held);
            reply(&frame)
        })
    }

    fn echo_after(&self, frame: BytesMut) -> Call {
        let in_progress = self.in_progress.clone();
        *in_progress.borrow_mut() += 1;
        Call::Later(Box::pin(async move {
            sleep(Duration::from_millis(frame[1].into())).await;
            *in_progress.borrow_mut() -= 1;
            reply(&frame)
        }))
    }
}

impl Service for TestService {
    type Connection = TestConnection;

    fn connected(&self, _: &ConnectionInfo) -> TestConnection {
        TestConnection::default()
    }

    fn security(&self, _: &ConnectionInfo) -> Option<Arc<ServerConfig>> {
        self.tls_config.clone()
    }

    fn secured(
        &self,
        client: &mut TestConnection,
        _: Option<Vec<CertificateDer<'static>>>,
    ) -> Result<(), CloseReason> {
        assert!(!std::mem::replace(&mut client.is_handshake_complete, true), "secured was called twice");
        Ok(())
    }

    fn is_stranger(&self, client: &TestConnection) -> bool {
        self.tls_config.is_some() && !client.is_handshake_complete
    }

    fn pipelines(&self, _connection: &Self::Connection, frame: &[u8]) -> bool {
        matches!(frame[0], kind::DELAYED | kind::DEFER | kind::RELEASE | kind::HELD | kind::MOVE)
    }

    fn try_admit(&self, _: &mut TestConnection, frame: &[u8]) -> bool {
        frame[0] != kind::WIDE || self.is_released.load(Ordering::Acquire)
    }

    fn is_read_only(&self, frame: &[u8]) -> bool {
        frame == [kind::WIDE, 0]
    }

    fn call(&self, client: &mut TestConnection, frame: BytesMut, slot: &Slot) -> Call {
        assert!(!client.is_in_transit, "a request was started on a shard that the connection has left");
        client.requests = client.requests.wrapping_add(1);
        match frame[0] {
            kind::MOVE => {
                slot.move_to(frame[1].into());
                Call::Done(match frame.get(2) {
                    Some(&kind::MOVE_SILENT) => Outcome::NoReply,
                    Some(&kind::MOVE_MUTE) => {
                        Outcome::ReplyThenMute { frame: framed(&frame).into(), mute_ms: 100 }
                    }
                    _ => reply(&frame),
                })
            }
            kind::DESCRIBE => {
                let TestConnection { requests, move_count, cancelled_moves, .. } = *client;
                Call::Done(reply(&[self.shard, requests, move_count, cancelled_moves]))
            }
            kind::DELAYED | kind::DELAYED_EXCLUSIVE => self.echo_after(frame),
            kind::DEFER => {
                self.deferred.borrow_mut().push((slot.responder(), frame));
                Call::Deferred
            }
            kind::RELEASE => {
                let deferred = std::mem::take(&mut *self.deferred.borrow_mut());
                for (responder, frame) in deferred.into_iter().rev() {
                    responder.complete(reply(&frame));
                }
                Call::Done(reply(&frame))
            }
            kind::HELD => Call::Later(self.echo_when_released(frame)),
            kind::CANCELLABLE => Call::Later(slot.cancel_on_close(self.echo_when_released(frame))),
            kind::COUNT_HELD => Call::Done(reply(&[u8::try_from(Rc::strong_count(&self.held) - 1).unwrap()])),
            kind::NO_REPLY => Call::Done(Outcome::NoReply),
            kind::CLOSE => Call::Done(Outcome::Close(CloseReason::Service("asked to"))),
            kind::ABANDON => {
                drop(slot.responder());
                Call::Deferred
            }
            kind::BIG => {
                let slice = Bytes::from(vec![7; 64 << 10]);
                let count = usize::from(frame[1]);
                let length = i32::try_from(count * slice.len()).unwrap();
                let mut slices = vec![Bytes::copy_from_slice(&length.to_be_bytes())];
                slices.extend(std::iter::repeat_n(slice, count));
                Call::Done(Outcome::Reply(slices.into()))
            }
            kind::MUTE => {
                let mute_ms = u64::from(frame[1]) * 10;
                Call::Done(Outcome::ReplyThenMute { frame: framed(&frame).into(), mute_ms })
            }
            kind::ECHO_THEN_CLOSE => {
                let (frame, reason) = (framed(&frame).into(), CloseReason::Service("gone elsewhere"));
                Call::Done(Outcome::ReplyThenClose { frame, reason })
            }
            kind::STEP => {
                let at_ms = u64::from_be_bytes(frame[1..].try_into().unwrap());
                Call::Done(reply(&super::send_limit::step_bytes(at_ms).to_be_bytes()))
            }
            kind::COUNT => Call::Done(reply(&[u8::try_from(*self.in_progress.borrow()).unwrap()])),
            _ => Call::Done(reply(&frame)),
        }
    }

    fn leaves(&self, client: &mut TestConnection) {
        assert!(!std::mem::replace(&mut client.is_in_transit, true));
    }

    fn stays(&self, client: &mut TestConnection) {
        assert!(std::mem::take(&mut client.is_in_transit));
        client.cancelled_moves += 1;
    }

    fn arrives(&self, client: &mut TestConnection) {
        assert!(std::mem::take(&mut client.is_in_transit));
        client.move_count = client.move_count.wrapping_add(1);
    }

    fn closed(&self, client: TestConnection, reason: &CloseReason) {
        assert!(!client.is_in_transit);
        if let Some(sender) = &*self.close_reason_sender.borrow() {
            let _ = sender.send(reason.to_string());
        }
    }
}

enum Command {
    Drain(Duration, mpsc::Sender<bool>),
    Stats(mpsc::Sender<ConnectionStats>),
    MaxBytesBetweenYields(mpsc::Sender<usize>),
    /// Signals that the command is running, then blocks the shard until the other end of the channel is
    /// dropped.
    Block(mpsc::Sender<()>, mpsc::Receiver<()>),
}

/// The initial state of one shard of a test server.
struct ShardParams {
    accepted: Unbound<Accepted>,
    moved: Unbound<MovedConnection<TestConnection>>,
    commands: Unbound<Command>,
    close_reason_sender: mpsc::Sender<String>,
    channels: ShardChannels<TestConnection>,
    config: ConnectionConfig,
    is_released: Arc<AtomicBool>,
    tls_config: Option<Arc<ServerConfig>>,
}

impl ShardParams {
    async fn run(self, shard: u8) {
        let close_reason_sender = RefCell::new(Some(self.close_reason_sender));
        let (is_released, tls_config) = (self.is_released, self.tls_config);
        let service =
            TestService { shard, close_reason_sender, is_released, tls_config, ..TestService::default() };
        let connections = Connections::with_channels(Rc::new(service), self.config, self.channels);
        let serving = connections.clone().serve(self.accepted.bind().unwrap());
        let serving_moved = connections.clone().serve_moved(self.moved.bind().unwrap());
        let mut commands = self.commands.bind().unwrap();
        let handling_commands = async {
            loop {
                match commands.recv().await {
                    Command::Stats(reply) => reply.send(connections.stats()).unwrap(),
                    Command::MaxBytesBetweenYields(reply) => {
                        reply.send(fairness::max_bytes_between_yields(|| connections.stats()).await).unwrap();
                    }
                    Command::Drain(grace, reply) => {
                        reply.send(connections.drain(grace).await).unwrap();
                        return;
                    }
                    Command::Block(blocked_sender, unblock_receiver) => {
                        blocked_sender.send(()).unwrap();
                        let _ = unblock_receiver.recv();
                    }
                }
            }
        };
        or(or(serving, serving_moved), handling_commands).await;
    }
}

pub(super) struct Server {
    address: SocketAddr,
    pub(super) acceptor: Acceptor,
    commands: Vec<Sender<Command>>,
    pub(super) channels: ShardChannels<TestConnection>,
    close_reasons: mpsc::Receiver<String>,
    release_held: Arc<AtomicBool>,
    shards: Option<Shards>,
}

impl Server {
    pub(super) fn start(config: ConnectionConfig) -> Self {
        Self::start_with_shards(1, 1, config)
    }

    /// Starts several shards. Every client connects to the first. At most `in_transit_max` connections may be in
    /// transit to a shard.
    pub(super) fn start_with_shards(
        shard_count: usize,
        in_transit_max: usize,
        config: ConnectionConfig,
    ) -> Self {
        Self::start_with_tls(shard_count, in_transit_max, config, None)
    }

    pub(super) fn start_with_tls(
        shard_count: usize,
        in_transit_max: usize,
        config: ConnectionConfig,
        tls_config: Option<Arc<ServerConfig>>,
    ) -> Self {
        let listener =
            bind(&ListenerConfig { name: "TEST".to_owned(), address: ([127, 0, 0, 1], 0).into() }).unwrap();
        let address = listener.address();
        let (close_reason_sender, reasons) = mpsc::channel();
        let (accepted, accepted_inboxes): (Vec<_>, Vec<_>) =
            (0..shard_count).map(|_| mailbox(4_096).unwrap()).unzip();
        let (commands, command_inboxes): (Vec<_>, Vec<_>) =
            (0..shard_count).map(|_| mailbox(16).unwrap()).unzip();
        let (channels, moved_inboxes): (ShardChannels<TestConnection>, Vec<_>) =
            (0..shard_count).map(|_| mailbox(in_transit_max).unwrap()).unzip();
        let is_released = Arc::new(AtomicBool::new(false));
        let inboxes = accepted_inboxes.into_iter().zip(moved_inboxes).zip(command_inboxes);
        let shard_params = inboxes.map(|((accepted, moved), commands)| ShardParams {
            accepted,
            moved,
            commands,
            close_reason_sender: close_reason_sender.clone(),
            channels: channels.clone(),
            config,
            is_released: is_released.clone(),
            tls_config: tls_config.clone(),
        });
        let run =
            |context: ShardContext, params: ShardParams| params.run(u8::try_from(context.shard).unwrap());
        let shards = run_shards(&ShardsConfig::new(shard_count), shard_params.collect(), run).unwrap();
        let accepted = vec![accepted[0].clone()];
        let acceptor = Acceptor::start(vec![listener], accepted, ConnectionLimits::default()).unwrap();
        Self {
            address,
            acceptor,
            commands,
            channels,
            close_reasons: reasons,
            release_held: is_released,
            shards: Some(shards),
        }
    }

    pub(super) fn client(&self) -> TcpStream {
        let client = TcpStream::connect(self.address).unwrap();
        client.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        client.set_nodelay(true).unwrap();
        client
    }

    pub(super) fn stats(&self) -> ConnectionStats {
        self.stats_of(0)
    }

    pub(super) fn stats_of(&self, shard: usize) -> ConnectionStats {
        let (sender, receiver) = mpsc::channel();
        self.commands[shard].try_send(Command::Stats(sender)).ok().unwrap();
        receiver.recv_timeout(Duration::from_secs(20)).unwrap()
    }

    pub(super) fn start_drain(&self, grace: Duration) -> mpsc::Receiver<bool> {
        self.start_drain_of(0, grace)
    }

    pub(super) fn start_drain_of(&self, shard: usize, grace: Duration) -> mpsc::Receiver<bool> {
        let (sender, receiver) = mpsc::channel();
        self.commands[shard].try_send(Command::Drain(grace, sender)).ok().unwrap();
        receiver
    }

    /// Whether a shard has received all commands.
    pub(super) fn has_received_commands(&self, shard: usize) -> bool {
        self.commands[shard].is_empty()
    }

    /// Releases all held requests, including future ones.
    pub(super) fn release_held(&self) {
        self.release_held.store(true, Ordering::Release);
    }

    /// Blocks a shard until the returned value is dropped.
    pub(super) fn block(&self, shard: usize) -> mpsc::Sender<()> {
        let ((blocked_sender, blocked_receiver), (unblock_sender, unblock_receiver)) =
            (mpsc::channel(), mpsc::channel());
        self.commands[shard].try_send(Command::Block(blocked_sender, unblock_receiver)).ok().unwrap();
        blocked_receiver.recv_timeout(Duration::from_secs(20)).unwrap();
        unblock_sender
    }

    pub(super) fn next_close_reason(&self) -> String {
        self.close_reasons.recv_timeout(Duration::from_secs(20)).unwrap()
    }

    pub(super) fn wait_for_stats(&self, description: &str, condition: impl Fn(ConnectionStats) -> bool) {
        self.wait_for_shard_stats(0, description, condition);
    }

    pub(super) fn wait_for_shard_stats(
        &self,
        shard: usize,
        description: &str,
        condition: impl Fn(ConnectionStats) -> bool,
    ) {
        let stats = || self.stats_of(shard);
        self.wait_until(&format!("{description}; {:?}", stats()), || condition(stats()));
    }

    pub(super) fn wait_until(&self, description: &str, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(20);
        while !condition() {
            assert!(Instant::now() < deadline, "timed out waiting for this condition: {description}");
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.acceptor.stop();
        for shard in 0..self.commands.len() {
            if !self.commands[shard].is_closed() {
                let drained = self.start_drain_of(shard, Duration::from_millis(100));
                // A shard that was already drained may be exiting and no longer receive commands.
                self.wait_until("the shard exits", || {
                    self.commands[shard].is_closed() || drained.try_recv().is_ok()
                });
            }
        }
        if let Some(shards) = self.shards.take() {
            shards.join();
        }
    }
}

pub(super) fn send(client: &mut impl Write, payload: &[u8]) {
    client.write_all(&framed(payload)).unwrap();
}

pub(super) fn receive(client: &mut impl Read) -> Vec<u8> {
    let mut prefix = [0; 4];
    client.read_exact(&mut prefix).unwrap();
    let mut payload = vec![0; usize::try_from(i32::from_be_bytes(prefix)).unwrap()];
    client.read_exact(&mut payload).unwrap();
    payload
}

/// Asserts that the next read reports a close, either orderly or as a reset.
pub(super) fn assert_closed(client: &mut TcpStream) {
    let mut byte = [0];
    match client.read(&mut byte) {
        Ok(0) => {}
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => {}
        other => panic!("the connection is not closed: {other:?}"),
    }
}
