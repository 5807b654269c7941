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
//!
//! A proxy has one thread. Five nodes with five shards have a hundred connections, and a thread for each would take the CPU time
//! that the nodes need.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// First bytes of every frame between nodes.
const MAGIC: &[u8] = b"CHRK";
/// Offset of the connecting node's id in its first frame. The id follows a 64-byte header, a length field,
/// the versions and the shard count.
const NODE_ID_OFFSET: usize = 64 + 4 + 8;
const HANDSHAKE_BYTES: usize = NODE_ID_OFFSET + 4;
/// Number of connections that may wait to be accepted. All shards of the other nodes connect at once.
const BACKLOG: u32 = 1024;
/// Polling interval for the end of a cut.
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
    async fn write_paced(&self, output: &mut OwnedWriteHalf, chunk: &[u8]) -> io::Result<()> {
        let rate = self.bytes_per_second.load(Ordering::Relaxed);
        if rate == 0 {
            return output.write_all(chunk).await;
        }
        for packet in chunk.chunks(PACKET_BYTES) {
            sleep(Duration::from_secs(packet.len() as u64) / rate).await;
            output.write_all(packet).await?;
        }
        Ok(())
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
    /// The thread, which ends and closes all sockets when the sender is dropped.
    running: Option<(oneshot::Sender<()>, std::thread::JoinHandle<()>)>,
}

/// State shared by the tasks of a proxy.
#[derive(Debug)]
struct Shared {
    node: i32,
    listen_address: SocketAddr,
    node_address: SocketAddr,
    network_faults: Arc<NetworkFaults>,
    /// The task that owns the listening socket, while the node is alive.
    acceptor: tokio::sync::Mutex<Option<JoinHandle<()>>>,
    node_died: Notify,
}

impl Proxy {
    /// Starts a proxy for `node` that listens on port `listen_port` and forwards to the node's port `node_port`.
    #[must_use]
    pub fn start(node: i32, listen_port: u16, node_port: u16, network_faults: Arc<NetworkFaults>) -> Self {
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let shared = Arc::new(Shared {
            node,
            listen_address: address(listen_port),
            node_address: address(node_port),
            network_faults,
            acceptor: tokio::sync::Mutex::default(),
            node_died: Notify::new(),
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let (runtime, (stop, stopped)) = (runtime.expect("a runtime can be created"), oneshot::channel());
        runtime.spawn(shared.listen_while_node_is_alive());
        Self { running: Some((stop, std::thread::spawn(move || _ = runtime.block_on(stopped)))) }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

impl Shared {
    async fn is_node_alive(&self) -> bool {
        TcpStream::connect(self.node_address).await.is_ok()
    }

    async fn listen_while_node_is_alive(self: Arc<Self>) {
        loop {
            // Earlier connections may still hold the port briefly.
            match self.is_node_alive().await.then(|| self.listen()) {
                Some(Ok(listener)) => {
                    let mut acceptor = self.acceptor.lock().await;
                    *acceptor = Some(tokio::spawn(Arc::clone(&self).accept(listener)));
                    drop(acceptor);
                    self.node_died.notified().await;
                }
                _ => sleep(PROBE_INTERVAL).await,
            }
        }
    }

    fn listen(&self) -> io::Result<TcpListener> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(self.listen_address)?;
        socket.listen(BACKLOG)
    }

    async fn accept(self: Arc<Self>, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((peer_stream, _)) => drop(tokio::spawn(Arc::clone(&self).serve(peer_stream))),
                Err(_) => sleep(PROBE_INTERVAL).await,
            }
        }
    }

    /// Returns once the proxy refuses connections.
    async fn mark_node_dead(&self) {
        let mut acceptor = self.acceptor.lock().await;
        if let Some(task) = acceptor.take() {
            task.abort();
            let _ = task.await;
            self.node_died.notify_one();
        }
    }

    /// Serves one connection. Any failure closes both sides.
    async fn serve(self: Arc<Self>, mut peer_stream: TcpStream) -> io::Result<()> {
        let mut received = vec![0; HANDSHAKE_BYTES];
        peer_stream.read_exact(&mut received).await?;
        // Bytes that are not a frame are forwarded unchanged, for the node to handle.
        let from = match received.starts_with(MAGIC) {
            true => i32::from_le_bytes(received[NODE_ID_OFFSET..].try_into().expect("four bytes")),
            false => -1,
        };
        // Every shard of a node that is cut off keeps connecting, so abandoned attempts must not keep their sockets.
        while self.is_blocked(from) {
            if let Ok(Ok(0) | Err(_)) =
                timeout(BLOCKED_POLL_INTERVAL, peer_stream.read_buf(&mut received)).await
            {
                return Ok(());
            }
        }
        let Ok(mut node_stream) = TcpStream::connect(self.node_address).await else {
            self.mark_node_dead().await;
            return Ok(());
        };
        node_stream.set_nodelay(true)?;
        peer_stream.set_nodelay(true)?;
        node_stream.write_all(&received).await?;
        let ((from_peer, mut to_peer), (from_node, mut to_node)) =
            (peer_stream.into_split(), node_stream.into_split());
        let (mut requests, shared) = (JoinSet::new(), Arc::clone(&self));
        requests.spawn(async move { shared.forward(from, from_peer, &mut to_node).await });
        let result = self.forward(from, from_node, &mut to_peer).await;
        if !self.is_node_alive().await {
            // ORDER: the proxy refuses connections before it closes those of the dead node.
            self.mark_node_dead().await;
        }
        result
    }

    fn is_blocked(&self, from: i32) -> bool {
        self.network_faults.fault_between(from, self.node).is_blocked
    }

    async fn wait_while_blocked(&self, from: i32) {
        while self.is_blocked(from) {
            sleep(BLOCKED_POLL_INTERVAL).await;
        }
    }

    /// Forwards bytes in one direction until one side closes.
    async fn forward(
        self: &Arc<Self>,
        from: i32,
        input: OwnedReadHalf,
        output: &mut OwnedWriteHalf,
    ) -> io::Result<()> {
        let ((sender, mut receiver), mut reader) = (mpsc::channel(DELAYED_CHUNKS_MAX), JoinSet::new());
        reader.spawn(Arc::clone(self).read_chunks(from, input, sender));
        while let Some((due, chunk)) = receiver.recv().await {
            // A timer would round the wait up to a millisecond.
            if due > Instant::now() {
                sleep_until(due).await;
            }
            self.wait_while_blocked(from).await;
            self.network_faults.write_paced(output, &chunk).await?;
        }
        // The end of a connection does not pass a cut either.
        self.wait_while_blocked(from).await;
        Ok(())
    }

    async fn read_chunks(
        self: Arc<Self>,
        from: i32,
        mut input: OwnedReadHalf,
        sender: mpsc::Sender<(Instant, Vec<u8>)>,
    ) {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = input.read(&mut buffer).await {
            let due = Instant::now() + self.network_faults.fault_between(from, self.node).delay;
            if sender.send((due, buffer[..count].to_vec())).await.is_err() {
                return;
            }
            self.wait_while_blocked(from).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener, TcpStream};
    use std::time::Instant;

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
            std::thread::sleep(PROBE_INTERVAL);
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
