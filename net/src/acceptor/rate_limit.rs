//! Connection rate limiting: pauses listeners, and holds throttled connections for a delay before closing
//! them.
//!
//! The caller supplies the rates ([`ConnectionRateLimiter`]). Nothing here blocks: a paused listener leaves its
//! connections in the listen backlog while the other listeners are served.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use super::ConnectionLimits;

/// Maximum number of throttled connections held at a time. Beyond this, the one with the earliest deadline is
/// closed immediately.
const THROTTLED_MAX: usize = 100;

/// Supplies the connection rate limits. Called on the acceptor thread for each connection.
pub trait ConnectionRateLimiter: Send {
    /// Returns how many milliseconds this listener must pause before it accepts a connection.
    fn rest_ms(&mut self, listener: &str, now_ms: u64) -> u64;

    /// Records a new connection from this address. Returns zero to accept the connection, or the number of
    /// milliseconds to hold it open before closing it. An immediate close would only cause the client to
    /// reconnect sooner.
    fn hold_ms(&mut self, listener: &str, from: IpAddr, now_ms: u64) -> u64;

    /// Returns the maximum number of open connections for this listener.
    fn connections_max(&self, listener: &str) -> usize {
        let _ = listener;
        usize::MAX
    }

    /// Returns the current limits across all listeners, given the limits configured at start-up.
    fn limits(&self, at_start: ConnectionLimits) -> ConnectionLimits {
        at_start
    }
}

/// No connection rate limits.
#[derive(Clone, Copy, Debug)]
pub struct Unlimited;

impl ConnectionRateLimiter for Unlimited {
    fn rest_ms(&mut self, _: &str, _: u64) -> u64 {
        0
    }

    fn hold_ms(&mut self, _: &str, _: IpAddr, _: u64) -> u64 {
        0
    }
}

/// Throttled connections, ordered by the time at which they are closed.
#[derive(Debug, Default)]
pub(super) struct ThrottledConnections {
    sockets: BTreeMap<(u64, u64), OwnedFd>,
    next_id: u64,
}

impl ThrottledConnections {
    pub(super) fn hold(&mut self, socket: OwnedFd, until_ms: u64) {
        if self.sockets.len() >= THROTTLED_MAX {
            self.sockets.pop_first();
        }
        self.next_id += 1;
        self.sockets.insert((until_ms, self.next_id), socket);
    }

    /// Closes the connections whose deadline has passed. Returns the next deadline.
    pub(super) fn close_expired(&mut self, now_ms: u64) -> Option<u64> {
        self.sockets = self.sockets.split_off(&(now_ms + 1, 0));
        self.sockets.first_key_value().map(|((until_ms, _), _)| *until_ms)
    }

    /// Closes all held connections to free their file descriptors.
    pub(super) fn close_all(&mut self) {
        self.sockets.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn socket() -> OwnedFd {
        rustix::event::eventfd(0, rustix::event::EventfdFlags::CLOEXEC).unwrap()
    }

    #[test]
    fn throttled_connections_close_on_time_and_their_number_is_bounded() {
        let mut throttled = ThrottledConnections::default();
        assert_eq!(throttled.close_expired(0), None);
        for until_ms in [30, 10, 20, 20] {
            throttled.hold(socket(), until_ms);
        }
        assert_eq!(throttled.close_expired(9), Some(10));
        assert_eq!(throttled.close_expired(10), Some(20));
        assert_eq!(throttled.close_expired(20), Some(30));
        for until_ms in 100..200 {
            throttled.hold(socket(), until_ms);
        }
        assert_eq!(throttled.sockets.len(), THROTTLED_MAX);
        assert_eq!(
            throttled.close_expired(0),
            Some(100),
            "the connection with the earliest deadline was closed early"
        );
    }
}
