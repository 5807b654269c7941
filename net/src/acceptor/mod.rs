//! Listeners: accepts on the ports (`port.rs` takes and opens them) and hands sockets to the shards in turn.
//!
//! One plain thread named `acceptor` serves all listeners, so that a storm of connections never delays a
//! shard. A socket travels as a plain descriptor through the shard's mailbox and becomes a glommio stream
//! there. How fast connections may come is in `arrivals.rs`. Invariants: every socket that is let in holds a
//! [`Permit`], whose drop gives its place back, wherever that happens; no listener waits for another's rate.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use socket2::{SockRef, Socket, TcpKeepalive};

use self::arrivals::Held;
use crate::rt::clock;
use crate::rt::mailbox::{Full, Sender};
use crate::rt::seldom::Seldom;

mod arrivals;
mod port;

pub use arrivals::{Arrivals, Unlimited};
pub use port::{BindError, BoundListener, ListenerConfig, ReservedPort, bind, reserve};

/// Pause when the process has no descriptor left, or every shard's mailbox is full.
const BACK_OFF: Duration = Duration::from_millis(50);
/// Accepted in a row from each listener before the thread looks whether it is to end.
const ACCEPTS_PER_ROUND: usize = 64;
/// How long the thread waits at least and at most while something is held back.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A client silent for this long is asked whether it is still there.
const KEEPALIVE: Duration = Duration::from_secs(120);

/// How many connections are let in.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// `max.connections`.
    pub total: usize,
    /// `max.connections.per.ip`.
    pub per_ip: usize,
    /// What the limit of open files leaves for connections.
    pub by_open_files: usize,
    /// Number of connections that the node's memory budget allows.
    pub by_memory: usize,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self { total: usize::MAX, per_ip: usize::MAX, by_open_files: usize::MAX, by_memory: usize::MAX }
    }
}

/// Counts the connections of the process against its limits.
#[derive(Debug)]
struct Gate {
    limits: ConnectionLimits,
    open: AtomicUsize,
    per_ip: Mutex<HashMap<IpAddr, usize>>,
}

impl Gate {
    /// A place for one more connection, or which limit is in the way.
    fn enter(
        self: &Arc<Self>,
        ip: IpAddr,
        listener: &Arc<usize>,
        limits: ConnectionLimits,
    ) -> Result<Permit, Limit> {
        if Arc::strong_count(listener) > **listener {
            return Err(Limit::Listener);
        }
        let open = self.open.load(Ordering::Relaxed);
        if open >= limits.total {
            return Err(Limit::Total);
        }
        if open >= limits.by_open_files {
            return Err(Limit::OpenFiles);
        }
        if open >= limits.by_memory {
            return Err(Limit::Memory);
        }
        let mut per_ip = self.per_ip.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let count = per_ip.entry(ip).or_insert(0);
        if *count >= limits.per_ip {
            return Err(Limit::PerIp);
        }
        *count += 1;
        self.open.fetch_add(1, Ordering::Relaxed);
        Ok(Permit { gate: self.clone(), ip, _listener: listener.clone() })
    }
}

/// Why a connection is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum Limit {
    #[error("as many are open as max.connections allows: raise it")]
    Total,
    #[error("its address has as many open as max.connections.per.ip allows: raise it")]
    PerIp,
    #[error("its listener has as many open as listener.name.NAME.max.connections allows: raise it")]
    Listener,
    #[error(
        "as many are open as the limit of open files allows: raise `ulimit -n`, or LimitNOFILE= in the unit file, and restart"
    )]
    OpenFiles,
    #[error("as many are open as the memory budget allows: raise the memory setting, and restart")]
    Memory,
}

/// The right of one connection to be open.
#[derive(Debug)]
pub struct Permit {
    gate: Arc<Gate>,
    ip: IpAddr,
    _listener: Arc<usize>,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.gate.open.fetch_sub(1, Ordering::Relaxed);
        let mut per_ip = self.gate.per_ip.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        if let Some(count) = per_ip.get_mut(&self.ip) {
            *count -= 1;
            if *count == 0 {
                per_ip.remove(&self.ip);
            }
        }
    }
}

/// A socket on its way to a shard.
#[derive(Debug)]
pub struct Accepted {
    /// Number of the connection, unique in this process, from 1.
    pub id: u64,
    /// The connected socket, with TCP_NODELAY set.
    pub socket: OwnedFd,
    /// The client's address.
    pub peer: SocketAddr,
    /// Our side of it.
    pub local: SocketAddr,
    /// Name of the listener it came by.
    pub listener: Arc<str>,
    /// Its place under the limits.
    pub permit: Permit,
}

/// Figures of the acceptor; any thread may read them.
#[derive(Debug, Default)]
pub struct AcceptorStats {
    /// Connections handed to a shard.
    pub accepted: AtomicUsize,
    /// Connections closed because a limit was reached.
    pub refused: AtomicUsize,
}

/// The running acceptor. Dropping it stops accepting and closes the ports.
#[derive(Debug)]
pub struct Acceptor {
    stop: Arc<Stop>,
    thread: Option<thread::JoinHandle<()>>,
    gate: Arc<Gate>,
    stats: Arc<AcceptorStats>,
}

#[derive(Debug)]
struct Stop {
    asked: AtomicBool,
    bell: OwnedFd,
}

impl Acceptor {
    /// Starts to accept; sockets go to `shards` in turn.
    ///
    /// # Errors
    /// When the thread or its eventfd cannot be had.
    ///
    /// # Panics
    /// When there is no shard.
    pub fn start(
        listeners: Vec<BoundListener>,
        shards: Vec<Sender<Accepted>>,
        limits: ConnectionLimits,
    ) -> io::Result<Self> {
        Self::start_limited(listeners, shards, limits, Box::new(Unlimited), Arc::default())
    }

    /// As [`Self::start`], as fast as `arrivals` says, with counters that the caller has already shared.
    ///
    /// # Errors
    /// As [`Self::start`].
    ///
    /// # Panics
    /// As [`Self::start`].
    pub fn start_limited(
        listeners: Vec<BoundListener>,
        shards: Vec<Sender<Accepted>>,
        limits: ConnectionLimits,
        arrivals: Box<dyn Arrivals>,
        stats: Arc<AcceptorStats>,
    ) -> io::Result<Self> {
        assert!(!shards.is_empty(), "an acceptor needs a shard");
        let bell = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let stop = Arc::new(Stop { asked: AtomicBool::new(false), bell });
        let gate = Arc::new(Gate { limits, open: AtomicUsize::new(0), per_ip: Mutex::default() });
        let accept_loop = AcceptLoop {
            places: listeners.iter().map(|one| Arc::new(arrivals.connections_max(&one.name))).collect(),
            listeners,
            shards,
            arrivals,
            held: Held::default(),
            next_listener: 0,
            next_shard: 0,
            next_id: 1,
            refusal: Seldom::default(),
            shortage: Seldom::default(),
            stop: stop.clone(),
            gate: gate.clone(),
            stats: stats.clone(),
        };
        let thread = thread::Builder::new().name("acceptor".to_owned()).spawn(move || accept_loop.run())?;
        Ok(Self { stop, thread: Some(thread), gate, stats })
    }

    /// Connections that are open now.
    #[must_use]
    pub fn open_connections(&self) -> usize {
        self.gate.open.load(Ordering::Relaxed)
    }

    /// Counters.
    #[must_use]
    pub fn stats(&self) -> &AcceptorStats {
        &self.stats
    }

    /// Stops accepting and closes the ports; returns when that is done.
    pub fn stop(&mut self) {
        self.stop.asked.store(true, Ordering::Release);
        // The counter of an eventfd is never near its limit here.
        let _ = rustix::io::write(&self.stop.bell, &1u64.to_ne_bytes());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        self.stop();
    }
}

struct AcceptLoop {
    /// How many connections each listener may have. Each of its permits holds a reference, and so they are counted.
    places: Vec<Arc<usize>>,
    listeners: Vec<BoundListener>,
    shards: Vec<Sender<Accepted>>,
    arrivals: Box<dyn Arrivals>,
    held: Held,
    /// Whose turn it is where only few may come in.
    next_listener: usize,
    next_shard: usize,
    next_id: u64,
    /// For warnings of refused connections, and of those that get no descriptor.
    refusal: Seldom,
    shortage: Seldom,
    stop: Arc<Stop>,
    gate: Arc<Gate>,
    stats: Arc<AcceptorStats>,
}

impl AcceptLoop {
    fn run(mut self) {
        while !self.stop.asked.load(Ordering::Acquire) {
            let mut ready = self.wait();
            for _ in 0..ACCEPTS_PER_ROUND {
                ready.retain(|index| self.rest_ms(*index) == 0 && self.accept_from(*index));
            }
        }
        // Closing the port resets the connections that wait in its backlog, so they are accepted first.
        let mut left: Vec<usize> = (0..self.listeners.len()).collect();
        for _ in 0..ACCEPTS_PER_ROUND {
            left.retain(|index| self.accept_from(*index));
        }
    }

    fn rest_ms(&mut self, index: usize) -> u64 {
        self.arrivals.rest_ms(&self.listeners[index].name, clock::monotonic_ms())
    }

    /// Waits until a listener has a connection or the end is asked for; the listeners that are ready, first the
    /// one after that which has accepted last.
    fn wait(&mut self) -> Vec<usize> {
        let now_ms = clock::monotonic_ms();
        let mut wake_ms = self.held.close_due(now_ms);
        let mut open = Vec::with_capacity(self.listeners.len());
        for place in 0..self.listeners.len() {
            let index = (self.next_listener + place) % self.listeners.len();
            match self.rest_ms(index) {
                0 => open.push(index),
                rest_ms => wake_ms = Some(wake_ms.unwrap_or(u64::MAX).min(now_ms.saturating_add(rest_ms))),
            }
        }
        let mut polled: Vec<PollFd<'_>> = Vec::with_capacity(open.len() + 1);
        polled.push(PollFd::new(&self.stop.bell, PollFlags::IN));
        polled.extend(open.iter().map(|index| PollFd::new(&self.listeners[*index].socket, PollFlags::IN)));
        // The limits may change meanwhile: it looks again now and then.
        let pause =
            wake_ms.map(|wake_ms| Duration::from_millis(wake_ms - now_ms).clamp(PAUSE_MIN, PAUSE_MAX));
        let pause = pause.and_then(|pause| Timespec::try_from(pause).ok());
        if let Err(error) = poll(&mut polled, pause.as_ref())
            && error != rustix::io::Errno::INTR
        {
            tracing::error!(%error, "cannot wait for connections");
            thread::sleep(BACK_OFF);
        }
        let ready = polled[1..].iter().enumerate().filter(|(_, poll)| !poll.revents().is_empty());
        ready.map(|(place, _)| open[place]).collect()
    }

    /// Takes one connection; whether there may be more.
    fn accept_from(&mut self, index: usize) -> bool {
        match self.listeners[index].socket.accept() {
            Ok((socket, peer)) => {
                self.next_listener = index + 1;
                if let Some(peer) = peer.as_socket() {
                    self.admit(index, socket, peer);
                }
                true
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => false,
            Err(error) if is_shortage(&error) => {
                self.held.close_all();
                if self.shortage.is_due() {
                    tracing::warn!(%error, "cannot accept connections: raise `ulimit -n`; trying again until it works");
                }
                thread::sleep(BACK_OFF);
                false
            }
            // The client gave up while it waited in the backlog: there is no client left to answer.
            Err(_) => true,
        }
    }

    fn admit(&mut self, index: usize, socket: Socket, peer: SocketAddr) {
        let now_ms = clock::monotonic_ms();
        let hold_ms = self.arrivals.hold_ms(&self.listeners[index].name, peer.ip(), now_ms);
        if hold_ms > 0 {
            self.stats.refused.fetch_add(1, Ordering::Relaxed);
            if self.refusal.is_due() {
                tracing::warn!(%peer, "connection refused: its address opens more than its connection_creation_rate");
            }
            return self.held.hold(OwnedFd::from(socket), now_ms.saturating_add(hold_ms));
        }
        let limits = self.arrivals.limits(self.gate.limits);
        let permit = match self.gate.enter(peer.ip(), &self.places[index], limits) {
            Ok(permit) => permit,
            Err(limit) => {
                self.stats.refused.fetch_add(1, Ordering::Relaxed);
                if self.refusal.is_due() {
                    tracing::warn!(%peer, "connection refused: {limit}");
                }
                return;
            }
        };
        let reference = SockRef::from(&socket);
        // A socket that its client has already reset refuses options; its first read will tell.
        let _ = reference.set_tcp_nodelay(true);
        let _ = reference.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE));
        let listener = &self.listeners[index];
        let local = socket.local_addr().ok().and_then(|address| address.as_socket());
        let accepted = Accepted {
            id: self.next_id,
            local: local.unwrap_or(listener.address),
            socket: OwnedFd::from(socket),
            peer,
            listener: listener.name.clone(),
            permit,
        };
        self.next_id += 1;
        self.hand_over(accepted);
    }

    /// Gives the socket to the next shard whose mailbox has room. While none has, accepting waits: the
    /// backlog fills and clients feel it.
    fn hand_over(&mut self, mut accepted: Accepted) {
        loop {
            for _ in 0..self.shards.len() {
                let shard = self.next_shard;
                self.next_shard = (shard + 1) % self.shards.len();
                match self.shards[shard].try_send(accepted) {
                    Ok(()) => {
                        self.stats.accepted.fetch_add(1, Ordering::Relaxed);
                        return;
                    }
                    Err(Full(back)) => accepted = back,
                }
            }
            if self.stop.asked.load(Ordering::Acquire) {
                return;
            }
            thread::sleep(BACK_OFF);
        }
    }
}

fn is_shortage(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM))
}

#[cfg(test)]
mod tests;
