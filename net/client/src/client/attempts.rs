//! Connects to one node after another, without waiting for a silent one. The kernel accepts connections for a process that is
//! paused, so such a node would hold a command for a whole response timeout.
//!
//! Invariant: no attempt is given up for a later one, so a slow node is still reached if no other responds.

use std::collections::VecDeque;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;
use std::{io, thread};

use crate::access::ConnectionSettings;
use crate::connection::Connection;

/// Time after which the next node is tried too.
const HEAD_START: Duration = Duration::from_millis(500);

/// An address, and the result of connecting to it.
type Outcome = (String, io::Result<Connection>);

/// Yields one outcome for each address, in the order in which they become known.
pub(super) struct Attempts {
    waiting: VecDeque<String>,
    running_count: usize,
    access: ConnectionSettings,
    sender: Sender<Outcome>,
    receiver: Receiver<Outcome>,
}

impl Attempts {
    pub(super) fn new(addresses: VecDeque<String>, access: ConnectionSettings) -> Self {
        let (sender, receiver) = mpsc::channel();
        Self { waiting: addresses, running_count: 0, access, sender, receiver }
    }

    /// The thread is not joined. It ends with the connection's timeout.
    fn start(&mut self, address: String) -> io::Result<()> {
        let (sender, access) = (self.sender.clone(), self.access.clone());
        thread::Builder::new().spawn(move || {
            let connection = Connection::open(&address, &access);
            _ = sender.send((address, connection));
        })?;
        self.running_count += 1;
        Ok(())
    }
}

impl Iterator for Attempts {
    type Item = Outcome;

    fn next(&mut self) -> Option<Outcome> {
        let mut outcome = None;
        while outcome.is_none()
            && let Some(address) = self.waiting.pop_front()
        {
            let is_alone = self.waiting.is_empty() && self.running_count == 0;
            if is_alone || self.start(address.clone()).is_err() {
                let connection = Connection::open(&address, &self.access);
                return Some((address, connection));
            }
            outcome = self.receiver.recv_timeout(HEAD_START).ok();
        }
        self.running_count = self.running_count.checked_sub(1)?;
        outcome.or_else(|| self.receiver.recv().ok())
    }
}
