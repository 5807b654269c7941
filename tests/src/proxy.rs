//! A proxy in front of a node's Raft port that can block, delay and release traffic between nodes.
//!
//! Every node advertises its proxy's address. A peer connection carries frames in one direction, from the
//! node that opened it, and its first frame identifies that node. Each direction between two nodes can
//! therefore be blocked independently. Such a block is called a *cut*.
//!
//! A cut causes no errors, like an unplugged cable. No bytes pass in either direction of an affected
//! connection, existing connections stay open, and new ones are accepted but receive nothing. When the cut is
//! healed, the blocked bytes arrive late, as they would with TCP. A connection that was opened and closed during the cut
//! never arrives.
//!
//! A dead node refuses connections, and its peers rely on that (core/docs/safety.md, rule 17). The proxy
//! therefore listens only while its node does, and it stops listening before it closes a dead node's
//! connections.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// First bytes of every frame between nodes.
const MAGIC: &[u8] = b"CHRK";
/// Offset of the connecting node's id in its first frame. The id follows a 64-byte header, a length field,
/// the versions and the shard count.
const NODE_ID_OFFSET: usize = 64 + 4 + 8;
const HANDSHAKE_BYTES: usize = NODE_ID_OFFSET + 4;
/// Polling interval for new connections, and for noticing that the proxy is stopping.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Polling interval for the end of a cut. A cut among five nodes blocks about a hundred threads.
const BLOCKED_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between attempts to connect to a dead node's port.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of bytes forwarded at once.
const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of bytes forwarded at once while the rate is limited.
const PACKET_BYTES: usize = 4 << 10;
/// Maximum number of delayed chunks queued in one direction.
const DELAYED_CHUNKS_MAX: usize = 256;

/// The fault applied to traffic from one node to another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NetworkFault {
    /// Whether all traffic is blocked.
    pub is_blocked: bool,
    /// The delay added to all traffic.
    pub delay: Duration,
}

/// The network faults between all nodes, keyed by direction: (from, to).
#[derive(Debug, Default)]
pub struct NetworkFaults {
    table: Mutex<BTreeMap<(i32, i32), NetworkFault>>,
    /// The rate of each connection, or 0 for no limit.
    bytes_per_second: AtomicU32,
}

impl NetworkFaults {
    /// Returns the fault applied to frames from one node to another.
    #[must_use]
    pub fn fault_between(&self, from: i32, to: i32) -> NetworkFault {
        let table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        table.get(&(from, to)).copied().unwrap_or_default()
    }

    fn set(&self, from: i32, to: i32, fault: NetworkFault) {
        self.table.lock().unwrap_or_else(PoisonError::into_inner).insert((from, to), fault);
    }

    /// Blocks frames from `from` to `to`. The opposite direction is unaffected.
    pub fn block_one_way(&self, from: i32, to: i32) {
        self.set(from, to, NetworkFault { is_blocked: true, ..NetworkFault::default() });
    }

    /// Blocks frames between two nodes in both directions.
    pub fn block_between(&self, one: i32, other: i32) {
        self.block_one_way(one, other);
        self.block_one_way(other, one);
    }

    /// Blocks frames between `node` and each of `others`.
    pub fn isolate(&self, node: i32, others: &[i32]) {
        others.iter().filter(|other| **other != node).for_each(|other| self.block_between(node, *other));
    }

    /// Delays frames between two nodes in both directions.
    pub fn delay_between(&self, one: i32, other: i32, delay: Duration) {
        self.set(one, other, NetworkFault { is_blocked: false, delay });
        self.set(other, one, NetworkFault { is_blocked: false, delay });
    }

    /// Limits the rate of every connection. Internal.
    #[doc(hidden)]
    pub fn limit_rate(&self, bytes_per_second: u32) {
        self.bytes_per_second.store(bytes_per_second, Ordering::Relaxed);
    }

    /// Writes a chunk at the rate of a connection.
    fn write_paced(&self, mut output: &TcpStream, chunk: &[u8]) -> std::io::Result<()> {
        let rate = self.bytes_per_second.load(Ordering::Relaxed);
        if rate == 0 {
            return output.write_all(chunk);
        }
        chunk.chunks(PACKET_BYTES).try_for_each(|packet| {
            std::thread::sleep(Duration::from_secs(packet.len() as u64) / rate);
            output.write_all(packet)
        })
    }

    /// Removes all cuts, delays and limits.
    pub fn heal(&self) {
        self.limit_rate(0);
        self.table.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

/// The proxy in front of one node.
#[derive(Debug)]
pub struct Proxy {
    stopping: Arc<AtomicBool>,
    acceptor: Option<JoinHandle<()>>,
}

/// State shared by the threads of a proxy.
#[derive(Debug)]
struct Shared {
    node: i32,
    listen_address: SocketAddr,
    node_address: SocketAddr,
    network_faults: Arc<NetworkFaults>,
    stopping: Arc<AtomicBool>,
    /// Set when the node is found to be dead. The accepting thread then closes its socket, and clears this
    /// flag before it listens again.
    is_node_dead: AtomicBool,
    /// Whether the listening socket may be open. `is_node_dead` is cleared before the socket is opened.
    is_listening: AtomicBool,
}

impl Proxy {
    /// Starts a proxy for `node` that listens on port `listen_address` and forwards to the node's port `node_address`.
    #[must_use]
    pub fn start(node: i32, listen_port: u16, node_port: u16, network_faults: Arc<NetworkFaults>) -> Self {
        let stopping = Arc::new(AtomicBool::new(false));
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let shared = Arc::new(Shared {
            node,
            listen_address: address(listen_port),
            node_address: address(node_port),
            network_faults,
            stopping: Arc::clone(&stopping),
            is_node_dead: AtomicBool::new(false),
            is_listening: AtomicBool::new(false),
        });
        let acceptor = std::thread::spawn(move || shared.accept_until_stopped());
        Self { stopping, acceptor: Some(acceptor) }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::SeqCst);
        if let Some(acceptor) = self.acceptor.take() {
            let _ = acceptor.join();
        }
    }
}

impl Shared {
    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    fn accept_until_stopped(self: &Arc<Self>) {
        while !self.is_stopping() {
            if TcpStream::connect(self.node_address).is_err() {
                std::thread::sleep(PROBE_INTERVAL);
                continue;
            }
            self.is_node_dead.store(false, Ordering::SeqCst);
            self.is_listening.store(true, Ordering::SeqCst);
            let bound = TcpListener::bind(self.listen_address).map(|listener| self.accept(&listener));
            self.is_listening.store(false, Ordering::SeqCst);
            if bound.is_err() {
                // Earlier connections may still hold the port briefly.
                std::thread::sleep(PROBE_INTERVAL);
            }
        }
    }

    /// Accepts connections until the node dies or the proxy stops. The listening socket is closed after this
    /// returns.
    fn accept(self: &Arc<Self>, listener: &TcpListener) {
        listener.set_nonblocking(true).expect("a listener can be set not to block");
        while !self.is_stopping() && !self.is_node_dead.load(Ordering::SeqCst) {
            match listener.accept() {
                Ok((peer_stream, _)) => {
                    let shared = Arc::clone(self);
                    std::thread::spawn(move || shared.serve(peer_stream));
                }
                Err(_) => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// Marks the node as dead. Returns once the proxy refuses connections, or is already listening for the
    /// restarted node.
    fn mark_node_dead(&self) {
        self.is_node_dead.store(true, Ordering::SeqCst);
        while self.is_node_dead.load(Ordering::SeqCst)
            && self.is_listening.load(Ordering::SeqCst)
            && !self.is_stopping()
        {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Serves one connection. Any failure closes both sides.
    fn serve(self: &Arc<Self>, mut peer_stream: TcpStream) {
        let Some((from, mut handshake)) = self.read_handshake(&mut peer_stream) else { return };
        if self.hold_while_blocked(from, &mut peer_stream, &mut handshake).is_none() {
            return;
        }
        let Ok(mut node_stream) = TcpStream::connect(self.node_address) else {
            self.mark_node_dead();
            return;
        };
        let ready = node_stream
            .set_nodelay(true)
            .and(peer_stream.set_nodelay(true))
            .and(node_stream.write_all(&handshake));
        let (Ok(()), Ok(peer_stream_clone), Ok(node_stream_clone)) =
            (ready, peer_stream.try_clone(), node_stream.try_clone())
        else {
            return;
        };
        let shared = Arc::clone(self);
        let responses =
            std::thread::spawn(move || shared.forward(from, &node_stream_clone, &peer_stream_clone, true));
        self.forward(from, &peer_stream, &node_stream, false);
        let _ = responses.join();
    }

    /// Reads the handshake. Returns the connecting node's id and the bytes read.
    fn read_handshake(&self, peer_stream: &mut TcpStream) -> Option<(i32, Vec<u8>)> {
        peer_stream.set_nonblocking(false).ok()?;
        peer_stream.set_read_timeout(Some(POLL_INTERVAL)).ok()?;
        let mut handshake = vec![0; HANDSHAKE_BYTES];
        let mut length = 0;
        while length < HANDSHAKE_BYTES {
            match peer_stream.read(&mut handshake[length..]) {
                Ok(0) => return None,
                Ok(count) => length += count,
                Err(error) if is_retriable(&error) && !self.is_stopping() => {}
                Err(_) => return None,
            }
        }
        // Bytes that are not a frame are forwarded unchanged, for the node to handle.
        let from = if handshake.starts_with(MAGIC) {
            i32::from_le_bytes(handshake[NODE_ID_OFFSET..].try_into().expect("four bytes"))
        } else {
            -1
        };
        Some((from, handshake))
    }

    /// Holds a new connection until the cut is healed, and collects what it sends. Returns `None` if it is closed first.
    /// Every shard of a node that is cut off keeps connecting, so abandoned attempts must not keep their threads.
    fn hold_while_blocked(&self, from: i32, stream: &mut TcpStream, received: &mut Vec<u8>) -> Option<()> {
        stream.set_read_timeout(Some(BLOCKED_POLL_INTERVAL)).ok()?;
        let mut buffer = [0; 1024];
        while self.is_blocked(from) {
            match stream.read(&mut buffer) {
                Ok(count @ 1..) => received.extend_from_slice(&buffer[..count]),
                Err(error) if is_retriable(&error) => {}
                _ => return None,
            }
        }
        Some(())
    }

    fn is_blocked(&self, from: i32) -> bool {
        self.network_faults.fault_between(from, self.node).is_blocked && !self.is_stopping()
    }

    fn wait_while_blocked(&self, from: i32) {
        while self.is_blocked(from) {
            std::thread::sleep(BLOCKED_POLL_INTERVAL);
        }
    }

    /// Forwards bytes in one direction until one side closes. `is_from_node` is true for the direction from the
    /// proxied node to the connecting node.
    fn forward(self: &Arc<Self>, from: i32, input: &TcpStream, output: &TcpStream, is_from_node: bool) {
        let (sender, receiver) = mpsc::sync_channel::<(Instant, Vec<u8>)>(DELAYED_CHUNKS_MAX);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for (due, chunk) in receiver {
                    std::thread::sleep(due.saturating_duration_since(Instant::now()));
                    self.wait_while_blocked(from);
                    if self.network_faults.write_paced(output, &chunk).is_err() {
                        let _ = input.shutdown(Shutdown::Both);
                        return;
                    }
                }
                let _ = output.shutdown(Shutdown::Write);
            });
            self.read_chunks(from, input, &sender);
            if is_from_node && !self.is_stopping() && TcpStream::connect(self.node_address).is_err() {
                // ORDER: the proxy refuses connections before it closes those of the dead node.
                self.mark_node_dead();
            }
            drop(sender);
        });
        if is_from_node || self.is_stopping() {
            let _ = output.shutdown(Shutdown::Both);
            let _ = input.shutdown(Shutdown::Both);
        }
    }

    fn read_chunks(&self, from: i32, mut input: &TcpStream, sender: &mpsc::SyncSender<(Instant, Vec<u8>)>) {
        if input.set_read_timeout(Some(Duration::from_millis(100))).is_err() {
            return;
        }
        let mut buffer = vec![0; CHUNK_BYTES];
        while !self.is_stopping() {
            self.wait_while_blocked(from);
            match input.read(&mut buffer) {
                Ok(0) => return,
                Ok(count) => {
                    let due = Instant::now() + self.network_faults.fault_between(from, self.node).delay;
                    if sender.send((due, buffer[..count].to_vec())).is_err() {
                        return;
                    }
                }
                Err(error) if is_retriable(&error) => {}
                Err(_) => return,
            }
        }
    }
}

fn is_retriable(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::free_port;

    /// Returns the part of a handshake frame that the proxy reads, followed by `text`.
    fn handshake_prefix(node: i32, text: &str) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.resize(NODE_ID_OFFSET, 0);
        bytes.extend_from_slice(&node.to_le_bytes());
        bytes.extend_from_slice(text.as_bytes());
        bytes
    }

    /// Starts a server that echoes what it receives.
    fn echo(port: u16) {
        let listener = TcpListener::bind(("127.0.0.1", port)).expect("a free port");
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                std::thread::spawn(move || {
                    let mut buffer = [0; 1024];
                    while let Ok(count @ 1..) = stream.read(&mut buffer) {
                        let _ = stream.write_all(&buffer[..count]);
                    }
                });
            }
        });
    }

    fn dial(listen_port: u16, node: i32) -> TcpStream {
        let deadline = Instant::now() + Duration::from_secs(10);
        let mut stream = loop {
            match TcpStream::connect(("127.0.0.1", listen_port)) {
                Ok(stream) => break stream,
                Err(error) => assert!(Instant::now() < deadline, "the proxy does not listen: {error}"),
            }
            std::thread::sleep(POLL_INTERVAL);
        };
        stream.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout can be set");
        stream.write_all(&handshake_prefix(node, "")).expect("a hello can be sent");
        stream
    }

    fn receives(stream: &mut TcpStream, bytes: usize) -> bool {
        stream.read_exact(&mut vec![0; bytes]).is_ok()
    }

    #[test]
    fn one_direction_is_blocked_and_healed_without_loss() {
        let (front, back) = (free_port(), free_port());
        echo(back);
        let network_faults = Arc::new(NetworkFaults::default());
        let _proxy = Proxy::start(2, front, back, Arc::clone(&network_faults));
        let (mut from_one, mut from_three) = (dial(front, 1), dial(front, 3));
        assert!(receives(&mut from_one, HANDSHAKE_BYTES) && receives(&mut from_three, HANDSHAKE_BYTES));
        network_faults.block_one_way(1, 2);
        std::thread::sleep(POLL_INTERVAL * 50);
        from_one.write_all(b"held up").expect("the connection stays open");
        from_three.write_all(b"passes").expect("the connection stays open");
        assert!(receives(&mut from_three, 6), "the other direction is open");
        from_one.set_read_timeout(Some(Duration::from_millis(200))).expect("a timeout can be set");
        assert!(!receives(&mut from_one, 7), "nothing passes a cut");
        network_faults.heal();
        from_one.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout can be set");
        assert!(receives(&mut from_one, 7), "the blocked bytes must arrive after the cut is healed");
    }

    #[test]
    fn a_connection_attempt_that_is_abandoned_during_a_cut_is_released() {
        let (front, back) = (free_port(), free_port());
        echo(back);
        let network_faults = Arc::new(NetworkFaults::default());
        network_faults.block_one_way(1, 2);
        let _proxy = Proxy::start(2, front, back, network_faults);
        let mut stream = dial(front, 1);
        stream.shutdown(Shutdown::Write).expect("the connection is open");
        assert!(matches!(stream.read(&mut [0; 1]), Ok(0)), "the proxy must close its side");
    }

    #[test]
    fn the_proxy_of_a_dead_node_refuses_connections() {
        let (front, back) = (free_port(), free_port());
        let listener = TcpListener::bind(("127.0.0.1", back)).expect("a free port");
        let _proxy = Proxy::start(2, front, back, Arc::default());
        let mut stream = dial(front, 1);
        // The first connections are the proxy's own probes.
        let (mut accepted, mut handshake) = (Vec::new(), vec![0; HANDSHAKE_BYTES]);
        while accepted
            .last_mut()
            .is_none_or(|stream: &mut TcpStream| stream.read_exact(&mut handshake).is_err())
        {
            accepted.push(listener.accept().expect("a connection").0);
        }
        drop((listener, accepted));
        assert!(matches!(stream.read(&mut [0; 1]), Ok(0)), "the connection must close when the node dies");
        assert!(
            TcpStream::connect(("127.0.0.1", front)).is_err(),
            "the proxy of a dead node must refuse connections"
        );
    }
}
