//! Hashes passwords on a separate thread, because one hash takes milliseconds of CPU and would stall the
//! shard.
//!
//! Each shard has one [`PasswordThread`]. Invariant: the number of queued checks is bounded. Beyond the
//! bound, authentication fails and the client retries.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use chronik_net::rt::event::{OneShotSender, oneshot};
use chronik_net::rt::executor::spawn;
use chronik_net::rt::helper::HelperPool;
use chronik_net::rt::mailbox::{Receiver, mailbox};
use chronik_security::sasl::{Login, PasswordCheck, Refusal};

use super::NodeSecurity;

/// Maximum number of queued checks. A check takes about 3 ms, so the last client in a full queue still gets
/// its response before the authentication timeout.
const WAITING_MAX: usize = 1_024;
/// Maximum number of queued checks per address, so that someone guessing passwords cannot lock out other
/// clients.
const WAITING_OF_ADDRESS_MAX: usize = 64;

/// A job's id and its result.
type Checked = (u64, Box<dyn Any + Send>);

/// The address of a job's client, and the sender for its result.
type Waiter = (IpAddr, OneShotSender<Box<dyn Any + Send>>);

/// The thread that checks the passwords of a shard's clients.
pub struct PasswordThread {
    security: Arc<NodeSecurity>,
    pool: HelperPool<Checked>,
    waiting: RefCell<BTreeMap<u64, Waiter>>,
    last: Cell<u64>,
}

impl PasswordThread {
    /// Starts the password thread for the calling shard. The thread's name includes `shard`.
    ///
    /// # Errors
    /// If a file descriptor or thread cannot be created.
    pub fn start(security: Arc<NodeSecurity>, shard: u16) -> io::Result<Rc<Self>> {
        let (sender, inbox) = mailbox::<Checked>(WAITING_MAX)?;
        let inbox = inbox.bind()?;
        let pool = HelperPool::start(&format!("logins-{shard}"), 1, WAITING_MAX, &sender)?;
        let thread = Rc::new(Self { security, pool, waiting: RefCell::default(), last: Cell::new(0) });
        spawn(thread.clone().hand_out(inbox));
        Ok(thread)
    }

    /// Checks a password. Returns `None` if too many checks are queued.
    pub async fn check(&self, from: IpAddr, check: PasswordCheck) -> Option<Result<Login, Refusal>> {
        if let Some(login) = check.remembered(&self.security.passwords) {
            return Some(Ok(login));
        }
        let security = self.security.clone();
        self.run(from, move || check.run(&security.passwords)).await
    }

    /// Runs a job on the thread. Returns `None` if too many jobs are queued.
    pub async fn run<T: Send + 'static>(
        &self,
        from: IpAddr,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        if self.waiting.borrow().values().filter(|(address, _)| *address == from).count()
            >= WAITING_OF_ADDRESS_MAX
        {
            return None;
        }
        let number = self.last.get() + 1;
        self.last.set(number);
        let job = Box::new(move || -> Checked { (number, Box::new(job())) });
        if self.pool.try_submit(job).is_err() {
            return None;
        }
        let (sender, receiver) = oneshot();
        self.waiting.borrow_mut().insert(number, (from, sender));
        receiver.await?.downcast().ok().map(|outcome| *outcome)
    }

    async fn hand_out(self: Rc<Self>, mut inbox: Receiver<Checked>) {
        loop {
            let (number, checked) = inbox.recv().await;
            let sender = self.waiting.borrow_mut().remove(&number);
            if let Some((_, sender)) = sender {
                sender.send(checked);
            }
        }
    }
}
