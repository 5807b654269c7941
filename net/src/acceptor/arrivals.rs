//! How fast connections may come: which listeners rest for a while, and which clients are held and then closed.
//!
//! The rates themselves are the caller's ([`Arrivals`]). Nothing here waits: a listener that rests leaves its
//! connections in the backlog of its port, and the others are served meanwhile.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use super::ConnectionLimits;

/// Clients held at a time. Of more, the one that would be closed next is closed at once.
const HELD_MAX: usize = 100;

/// Says how fast connections may come. Asked on the acceptor's thread, for each connection.
pub trait Arrivals: Send {
    /// For how many milliseconds this listener is to accept nothing.
    fn rest_ms(&mut self, listener: &str, now_ms: u64) -> u64;

    /// A connection has come from this address. It is let in at once, or closed after so many milliseconds: a
    /// client that heard of it sooner would only come again sooner.
    fn hold_ms(&mut self, listener: &str, from: IpAddr, now_ms: u64) -> u64;

    /// How many connections this listener may have at a time.
    fn connections_max(&self, listener: &str) -> usize {
        let _ = listener;
        usize::MAX
    }

    /// The limits of all listeners together as they are now, given those of the start.
    fn limits(&self, at_start: ConnectionLimits) -> ConnectionLimits {
        at_start
    }
}

/// As fast as they like.
#[derive(Clone, Copy, Debug)]
pub struct Unlimited;

impl Arrivals for Unlimited {
    fn rest_ms(&mut self, _: &str, _: u64) -> u64 {
        0
    }

    fn hold_ms(&mut self, _: &str, _: IpAddr, _: u64) -> u64 {
        0
    }
}

/// The clients that are held, by the time of their end.
#[derive(Debug, Default)]
pub(super) struct Held {
    sockets: BTreeMap<(u64, u64), OwnedFd>,
    next: u64,
}

impl Held {
    pub(super) fn hold(&mut self, socket: OwnedFd, until_ms: u64) {
        if self.sockets.len() >= HELD_MAX {
            self.sockets.pop_first();
        }
        self.next += 1;
        self.sockets.insert((until_ms, self.next), socket);
    }

    /// Closes those whose time is up; when the next one's is.
    pub(super) fn close_due(&mut self, now_ms: u64) -> Option<u64> {
        self.sockets = self.sockets.split_off(&(now_ms + 1, 0));
        self.sockets.first_key_value().map(|((until_ms, _), _)| *until_ms)
    }

    /// Closes all: their descriptors are needed.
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
    fn they_are_closed_in_time_and_few_at_a_time() {
        let mut held = Held::default();
        assert_eq!(held.close_due(0), None);
        for until_ms in [30, 10, 20, 20] {
            held.hold(socket(), until_ms);
        }
        assert_eq!(held.close_due(9), Some(10));
        assert_eq!(held.close_due(10), Some(20));
        assert_eq!(held.close_due(20), Some(30));
        for until_ms in 100..200 {
            held.hold(socket(), until_ms);
        }
        assert_eq!(held.sockets.len(), HELD_MAX);
        assert_eq!(held.close_due(0), Some(100), "the next one to go went early");
    }
}
