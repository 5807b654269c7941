//! Hashes passwords off the shard: one takes milliseconds of CPU, and a shard has none to spare.
//!
//! One [`PasswordThread`] a shard. Invariant: so many checks wait, and no more; a client beyond that is told
//! that it failed, and tries again.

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

/// Checks that wait for the thread: at some 3 ms each, a client gets its answer within the time in which it
/// must have authenticated.
const WAITING_MAX: usize = 1_024;
/// Of one address: who guesses passwords does not keep the others out.
const WAITING_OF_ADDRESS_MAX: usize = 64;

/// The number of a job, and what has come of it.
type Checked = (u64, Box<dyn Any + Send>);

/// Where the client of a job is, and where the outcome goes.
type Waiter = (IpAddr, OneShotSender<Box<dyn Any + Send>>);

/// The thread that checks the passwords of a shard's clients.
pub struct PasswordThread {
    security: Arc<NodeSecurity>,
    pool: HelperPool<Checked>,
    waiting: RefCell<BTreeMap<u64, Waiter>>,
    last: Cell<u64>,
}

impl PasswordThread {
    /// Starts the thread of the calling shard, whose number is in its name.
    ///
    /// # Errors
    /// When there is no descriptor or thread to be had.
    pub fn start(security: Arc<NodeSecurity>, shard: u16) -> io::Result<Rc<Self>> {
        let (sender, inbox) = mailbox::<Checked>(WAITING_MAX)?;
        let inbox = inbox.bind()?;
        let pool = HelperPool::start(&format!("logins-{shard}"), 1, WAITING_MAX, &sender)?;
        let thread = Rc::new(Self { security, pool, waiting: RefCell::default(), last: Cell::new(0) });
        spawn(thread.clone().hand_out(inbox));
        Ok(thread)
    }

    /// Checks a password; none when too many wait already.
    pub async fn check(&self, from: IpAddr, check: PasswordCheck) -> Option<Result<Login, Refusal>> {
        if let Some(login) = check.remembered(&self.security.passwords) {
            return Some(Ok(login));
        }
        let security = self.security.clone();
        self.run(from, move || check.run(&security.passwords)).await
    }

    /// Runs a job on the thread; none when too many wait already.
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
