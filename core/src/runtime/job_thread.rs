//! A thread that runs CPU-heavy jobs for the handlers of one shard, so that the jobs do not stall the shard.
//!
//! Invariant: the number of queued jobs is bounded, in total and for each client address.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;

use chronik_net::rt::event::{OneShotSender, oneshot};
use chronik_net::rt::executor::spawn;
use chronik_net::rt::helper::HelperPool;
use chronik_net::rt::mailbox::{Receiver, mailbox};

/// A job's id and its result.
type JobResult = (u64, Box<dyn Any + Send>);

/// The address of a job's client, and the sender for its result.
type Waiter = (IpAddr, OneShotSender<Box<dyn Any + Send>>);

/// The thread and its queue.
pub(crate) struct JobThread {
    pool: HelperPool<JobResult>,
    waiters: RefCell<BTreeMap<u64, Waiter>>,
    jobs_per_address_max: usize,
    last_job_id: Cell<u64>,
}

impl JobThread {
    /// Starts a thread for the calling shard.
    ///
    /// # Errors
    /// If a file descriptor or thread cannot be created.
    pub(crate) fn start(name: &str, jobs_max: usize, jobs_per_address_max: usize) -> io::Result<Rc<Self>> {
        let (sender, inbox) = mailbox::<JobResult>(jobs_max)?;
        let inbox = inbox.bind()?;
        let pool = HelperPool::start(name, 1, jobs_max, &sender)?;
        let thread = Rc::new(Self {
            pool,
            waiters: RefCell::default(),
            jobs_per_address_max,
            last_job_id: Cell::new(0),
        });
        spawn(thread.clone().dispatch_results(inbox));
        Ok(thread)
    }

    /// Runs a job for the client at `client_ip`. Returns `None` if too many jobs are queued.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        client_ip: IpAddr,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        if self.waiters.borrow().values().filter(|(address, _)| *address == client_ip).count()
            >= self.jobs_per_address_max
        {
            return None;
        }
        let job_id = self.last_job_id.get() + 1;
        self.last_job_id.set(job_id);
        let job = Box::new(move || -> JobResult { (job_id, Box::new(job())) });
        if self.pool.try_submit(job).is_err() {
            return None;
        }
        let (sender, receiver) = oneshot();
        self.waiters.borrow_mut().insert(job_id, (client_ip, sender));
        receiver.await?.downcast().ok().map(|outcome| *outcome)
    }

    async fn dispatch_results(self: Rc<Self>, mut inbox: Receiver<JobResult>) {
        loop {
            let (job_id, result) = inbox.recv().await;
            let sender = self.waiters.borrow_mut().remove(&job_id);
            if let Some((_, sender)) = sender {
                sender.send(result);
            }
        }
    }
}
