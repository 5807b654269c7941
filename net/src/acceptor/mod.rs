//! Accepts connections on the listeners' ports and distributes the sockets to the shards round-robin.
//! `port.rs` binds and opens the ports.
//!
//! One OS thread named `acceptor` serves all listeners, so that a connection storm never delays a shard. A
//! socket is sent as a plain file descriptor through the shard's mailbox, and the shard turns it into a
//! glommio stream. Connection rate limits are in `rate_limit.rs`.
//!
//! Invariants:
//! - Every accepted socket holds a [`Permit`]. Dropping the permit, on any thread, releases its connection
//!   slot.
//! - The rate limit of one listener never delays another listener.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, thread};

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use socket2::{SockRef, Socket, TcpKeepalive};

use self::rate_limit::ThrottledConnections;
use crate::rt::clock;
use crate::rt::mailbox::{Full, Sender};
use crate::rt::rate_limit::LogRateLimit;

mod port;
mod rate_limit;

pub use port::{BindError, BoundListener, ListenerConfig, ReservedPort, bind, reserve};
pub use rate_limit::{ConnectionRateLimiter, Unlimited};

/// Time to pause when the process is out of file descriptors, or when every shard's mailbox is full.
const BACK_OFF: Duration = Duration::from_millis(50);
/// Maximum number of connections accepted from each listener before the thread checks whether it should stop.
const ACCEPTS_PER_ROUND: usize = 64;
/// Minimum and maximum poll timeout while a listener or a connection is throttled.
const POLL_TIMEOUT_MIN: Duration = Duration::from_millis(1);
const POLL_TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// Idle time after which TCP keepalive probes are sent to a client.
const KEEPALIVE: Duration = Duration::from_secs(120);

/// Limits on the number of open connections.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// `max.connections`.
    pub total: usize,
    /// `max.connections.per.ip`.
    pub per_ip: usize,
    /// Number of connections that the open file limit allows.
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
struct ConnectionLimiter {
    limits: ConnectionLimits,
    open_count: AtomicUsize,
    per_ip: Mutex<HashMap<IpAddr, usize>>,
}

impl ConnectionLimiter {
    /// Returns a permit for one more connection, or the limit that has been reached.
    fn try_acquire(
        self: &Arc<Self>,
        ip: IpAddr,
        listener_limit: &Arc<usize>,
        limits: ConnectionLimits,
    ) -> Result<Permit, Limit> {
        if Arc::strong_count(listener_limit) > **listener_limit {
            return Err(Limit::Listener);
        }
        let open = self.open_count.load(Ordering::Relaxed);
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
        self.open_count.fetch_add(1, Ordering::Relaxed);
        Ok(Permit { limiter: self.clone(), ip, _listener: listener_limit.clone() })
    }
}

/// The limit that caused a connection to be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum Limit {
    #[error("the node has reached max.connections: raise the setting")]
    Total,
    #[error("the client's address has reached max.connections.per.ip: raise the setting")]
    PerIp,
    #[error("the listener has reached listener.name.NAME.max.connections: raise the setting")]
    Listener,
    #[error(
        "the open file limit allows no more connections: raise `ulimit -n`, or LimitNOFILE= in the unit \
         file, and restart"
    )]
    OpenFiles,
    #[error("the memory budget allows no more connections: raise the memory setting and restart")]
    Memory,
}

/// One connection's slot under the connection limits, released on drop.
#[derive(Debug)]
pub struct Permit {
    limiter: Arc<ConnectionLimiter>,
    ip: IpAddr,
    _listener: Arc<usize>,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.limiter.open_count.fetch_sub(1, Ordering::Relaxed);
        let mut per_ip = self.limiter.per_ip.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        if let Some(count) = per_ip.get_mut(&self.ip) {
            *count -= 1;
            if *count == 0 {
                per_ip.remove(&self.ip);
            }
        }
    }
}

/// An accepted socket that is being passed to a shard.
#[derive(Debug)]
pub struct Accepted {
    /// Connection id, unique in this process and starting at 1.
    pub id: u64,
    /// The connected socket, with TCP_NODELAY set.
    pub socket: OwnedFd,
    /// The client's address.
    pub peer: SocketAddr,
    /// The local address of the socket.
    pub local: SocketAddr,
    /// Name of the listener that accepted the connection.
    pub listener: Arc<str>,
    /// The connection's slot under the connection limits.
    pub permit: Permit,
}

/// Acceptor counters, readable from any thread.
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
    stop: Arc<StopSignal>,
    thread: Option<thread::JoinHandle<()>>,
    limiter: Arc<ConnectionLimiter>,
    stats: Arc<AcceptorStats>,
}

#[derive(Debug)]
struct StopSignal {
    is_requested: AtomicBool,
    eventfd: OwnedFd,
}

impl Acceptor {
    /// Starts accepting connections and distributes the sockets to `shards` round-robin.
    ///
    /// # Errors
    /// If the thread or its eventfd cannot be created.
    ///
    /// # Panics
    /// If `shards` is empty.
    pub fn start(
        listeners: Vec<BoundListener>,
        shards: Vec<Sender<Accepted>>,
        limits: ConnectionLimits,
    ) -> io::Result<Self> {
        Self::start_with_rate_limiter(listeners, shards, limits, Box::new(Unlimited), Arc::default())
    }

    /// Like [`Self::start`], but applies the rate limits of `rate_limiter` and updates the caller's shared
    /// counters.
    ///
    /// # Errors
    /// See [`Self::start`].
    ///
    /// # Panics
    /// See [`Self::start`].
    pub fn start_with_rate_limiter(
        listeners: Vec<BoundListener>,
        shards: Vec<Sender<Accepted>>,
        limits: ConnectionLimits,
        rate_limiter: Box<dyn ConnectionRateLimiter>,
        stats: Arc<AcceptorStats>,
    ) -> io::Result<Self> {
        assert!(!shards.is_empty(), "an acceptor needs a shard");
        let wakeup = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let stop = Arc::new(StopSignal { is_requested: AtomicBool::new(false), eventfd: wakeup });
        let limiter =
            Arc::new(ConnectionLimiter { limits, open_count: AtomicUsize::new(0), per_ip: Mutex::default() });
        let accept_loop = AcceptLoop {
            listener_limits: listeners
                .iter()
                .map(|listener| Arc::new(rate_limiter.connections_max(&listener.name)))
                .collect(),
            listeners,
            shards,
            rate_limiter,
            throttled: ThrottledConnections::default(),
            next_listener: 0,
            next_shard: 0,
            next_id: 1,
            rejection_warning: LogRateLimit::default(),
            exhaustion_warning: LogRateLimit::default(),
            stop: stop.clone(),
            limiter: limiter.clone(),
            stats: stats.clone(),
        };
        let thread = thread::Builder::new().name("acceptor".to_owned()).spawn(move || accept_loop.run())?;
        Ok(Self { stop, thread: Some(thread), limiter, stats })
    }

    /// Returns the number of open connections.
    #[must_use]
    pub fn open_connections(&self) -> usize {
        self.limiter.open_count.load(Ordering::Relaxed)
    }

    /// Returns the acceptor's counters.
    #[must_use]
    pub fn stats(&self) -> &AcceptorStats {
        &self.stats
    }

    /// Stops accepting and closes the ports. Blocks until they are closed.
    pub fn stop(&mut self) {
        self.stop.is_requested.store(true, Ordering::Release);
        // The write cannot fail, because the eventfd counter is never near its maximum here.
        let _ = rustix::io::write(&self.stop.eventfd, &1u64.to_ne_bytes());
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
    /// Connection limit of each listener. Every permit holds a clone of the `Arc`, so the reference count
    /// tracks the listener's open connections.
    listener_limits: Vec<Arc<usize>>,
    listeners: Vec<BoundListener>,
    shards: Vec<Sender<Accepted>>,
    rate_limiter: Box<dyn ConnectionRateLimiter>,
    throttled: ThrottledConnections,
    /// The listener to serve first, so that listeners share a limited connection rate fairly.
    next_listener: usize,
    next_shard: usize,
    next_id: u64,
    /// Rate limits for the warnings about refused connections and about running out of file descriptors.
    rejection_warning: LogRateLimit,
    exhaustion_warning: LogRateLimit,
    stop: Arc<StopSignal>,
    limiter: Arc<ConnectionLimiter>,
    stats: Arc<AcceptorStats>,
}

impl AcceptLoop {
    fn run(mut self) {
        while !self.stop.is_requested.load(Ordering::Acquire) {
            let mut ready = self.poll_listeners();
            for _ in 0..ACCEPTS_PER_ROUND {
                ready.retain(|index| self.pause_ms(*index) == 0 && self.accept_from(*index));
            }
        }
        // Closing a port resets the connections that wait in its backlog, so accept them before closing it.
        let mut pending_listeners: Vec<usize> = (0..self.listeners.len()).collect();
        for _ in 0..ACCEPTS_PER_ROUND {
            pending_listeners.retain(|index| self.accept_from(*index));
        }
    }

    fn pause_ms(&mut self, index: usize) -> u64 {
        self.rate_limiter.rest_ms(&self.listeners[index].name, clock::monotonic_ms())
    }

    /// Waits until a listener has a pending connection or a stop is requested. Returns the ready listeners,
    /// starting with the one after the listener that accepted last.
    fn poll_listeners(&mut self) -> Vec<usize> {
        let now_ms = clock::monotonic_ms();
        let mut wake_ms = self.throttled.close_expired(now_ms);
        let mut active_listeners = Vec::with_capacity(self.listeners.len());
        for position in 0..self.listeners.len() {
            let index = (self.next_listener + position) % self.listeners.len();
            match self.pause_ms(index) {
                0 => active_listeners.push(index),
                pause_ms => wake_ms = Some(wake_ms.unwrap_or(u64::MAX).min(now_ms.saturating_add(pause_ms))),
            }
        }
        let mut poll_fds: Vec<PollFd<'_>> = Vec::with_capacity(active_listeners.len() + 1);
        poll_fds.push(PollFd::new(&self.stop.eventfd, PollFlags::IN));
        poll_fds.extend(
            active_listeners.iter().map(|index| PollFd::new(&self.listeners[*index].socket, PollFlags::IN)),
        );
        // The limits may change during the wait, so the timeout is capped to check them again periodically.
        let poll_timeout = wake_ms
            .map(|wake_ms| Duration::from_millis(wake_ms - now_ms).clamp(POLL_TIMEOUT_MIN, POLL_TIMEOUT_MAX));
        let poll_timeout = poll_timeout.and_then(|poll_timeout| Timespec::try_from(poll_timeout).ok());
        if let Err(error) = poll(&mut poll_fds, poll_timeout.as_ref())
            && error != rustix::io::Errno::INTR
        {
            tracing::error!(%error, "cannot wait for connections");
            thread::sleep(BACK_OFF);
        }
        let ready = poll_fds[1..].iter().enumerate().filter(|(_, poll)| !poll.revents().is_empty());
        ready.map(|(position, _)| active_listeners[position]).collect()
    }

    /// Accepts one connection. Returns whether more may be pending.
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
            Err(error) if is_resource_exhaustion(&error) => {
                self.throttled.close_all();
                if self.exhaustion_warning.is_due() {
                    tracing::warn!(%error, "cannot accept connections: raise `ulimit -n`; retrying");
                }
                thread::sleep(BACK_OFF);
                false
            }
            // The client disconnected while it was in the backlog, so there is nothing to do.
            Err(_) => true,
        }
    }

    fn admit(&mut self, index: usize, socket: Socket, peer: SocketAddr) {
        let now_ms = clock::monotonic_ms();
        let throttle_ms = self.rate_limiter.hold_ms(&self.listeners[index].name, peer.ip(), now_ms);
        if throttle_ms > 0 {
            self.stats.refused.fetch_add(1, Ordering::Relaxed);
            if self.rejection_warning.is_due() {
                tracing::warn!(%peer, "connection refused: the client's address exceeds its connection_creation_rate");
            }
            return self.throttled.hold(OwnedFd::from(socket), now_ms.saturating_add(throttle_ms));
        }
        let limits = self.rate_limiter.limits(self.limiter.limits);
        let permit = match self.limiter.try_acquire(peer.ip(), &self.listener_limits[index], limits) {
            Ok(permit) => permit,
            Err(limit) => {
                self.stats.refused.fetch_add(1, Ordering::Relaxed);
                if self.rejection_warning.is_due() {
                    tracing::warn!(%peer, "connection refused: {limit}");
                }
                return;
            }
        };
        let socket_ref = SockRef::from(&socket);
        // Setting options fails if the client has already reset the connection. The first read reports that.
        let _ = socket_ref.set_tcp_nodelay(true);
        let _ = socket_ref.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE));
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
        self.dispatch(accepted);
    }

    /// Sends the socket to the next shard whose mailbox is not full. While all mailboxes are full, accepting
    /// pauses, so the backlog fills and applies backpressure to clients.
    fn dispatch(&mut self, mut accepted: Accepted) {
        loop {
            for _ in 0..self.shards.len() {
                let shard = self.next_shard;
                self.next_shard = (shard + 1) % self.shards.len();
                match self.shards[shard].try_send(accepted) {
                    Ok(()) => {
                        self.stats.accepted.fetch_add(1, Ordering::Relaxed);
                        return;
                    }
                    Err(Full(returned)) => accepted = returned,
                }
            }
            if self.stop.is_requested.load(Ordering::Acquire) {
                return;
            }
            thread::sleep(BACK_OFF);
        }
    }
}

fn is_resource_exhaustion(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM))
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::acceptor::*;
