//! Helper threads, which run blocking work for a shard.
//!
//! Each shard owns a pool whose threads may run on any core. Jobs are submitted through a bounded queue, and
//! results return through the shard's mailbox. With one thread, jobs run in submission order. With more
//! threads, they start in that order but may finish in any order. A job that panics aborts the process, as a
//! panic on a shard does.

use std::time::Duration;
use std::{fmt, io, thread};

use crossbeam::channel;

use super::executor::reset_cpu_affinity;
use super::mailbox::{Full, Sender};
use super::panics::AbortOnPanic;

/// A job for a helper thread. Its return value is sent back to the shard.
pub type Job<R> = Box<dyn FnOnce() -> R + Send>;

/// Delay before a helper thread retries sending a result to a full mailbox. A shard with a full mailbox is so
/// busy that this delay does not matter.
const RESULT_RETRY: Duration = Duration::from_millis(1);

/// The helper threads of one shard.
pub struct HelperPool<R> {
    jobs: channel::Sender<Job<R>>,
    threads: Vec<thread::JoinHandle<()>>,
}

impl<R> fmt::Debug for HelperPool<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HelperPool({} threads, {} jobs queued)", self.threads.len(), self.jobs.len())
    }
}

impl<R: Send + 'static> HelperPool<R> {
    /// Starts `thread_count` threads named `NAME-0`, `NAME-1`, … whose results go to `results`. At most
    /// `queue_capacity` jobs can be queued.
    ///
    /// # Errors
    /// If a thread cannot be started.
    pub fn start(
        name: &str,
        thread_count: usize,
        queue_capacity: usize,
        results: &Sender<R>,
    ) -> io::Result<Self> {
        let (jobs, queue) = channel::bounded::<Job<R>>(queue_capacity);
        let mut threads = Vec::with_capacity(thread_count);
        for number in 0..thread_count.max(1) {
            let queue = queue.clone();
            let results = results.clone();
            let thread = thread::Builder::new()
                .name(format!("{name}-{number}"))
                .spawn(move || run_jobs(&queue, &results))?;
            threads.push(thread);
        }
        Ok(Self { jobs, threads })
    }

    /// Queues a job. Never blocks.
    ///
    /// # Errors
    /// Returns the job if the queue is full. Keep it and try again after the next result.
    pub fn try_submit(&self, job: Job<R>) -> Result<(), Job<R>> {
        self.jobs.try_send(job).map_err(channel::TrySendError::into_inner)
    }

    /// Number of jobs that wait for a thread.
    #[must_use]
    pub fn queued_job_count(&self) -> usize {
        self.jobs.len()
    }

    /// Runs every queued job, then stops the threads. This blocks, so use it only in tests, or at process
    /// exit once the shard's executor has stopped. If the results exceed the mailbox's capacity, the mailbox
    /// must be drained in the meantime.
    pub fn join(self) {
        drop(self.jobs);
        for thread in self.threads {
            if let Err(panic) = thread.join() {
                std::panic::resume_unwind(panic);
            }
        }
    }
}

fn run_jobs<R: Send>(queue: &channel::Receiver<Job<R>>, results: &Sender<R>) {
    let _guard = AbortOnPanic;
    reset_cpu_affinity();
    // Unlike `recv`, this does not yield the core four times before it sleeps.
    let mut select = channel::Select::new();
    select.recv(queue);
    while let Ok(job) = select.select().recv(queue) {
        let mut result = job();
        while let Err(Full(returned)) = results.try_send(result) {
            if results.is_closed() {
                return;
            }
            result = returned;
            thread::sleep(RESULT_RETRY);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::executor::{ShardsConfig, run_shards};
    use crate::rt::mailbox::mailbox;

    #[test]
    fn results_come_back_to_the_shard() {
        let config = ShardsConfig::new(1);
        let shards = run_shards(&config, vec![()], |_, ()| async {
            let (sender, unbound) = mailbox::<(u32, String)>(4).unwrap();
            let mut results = unbound.bind().unwrap();
            let pool = HelperPool::start("helper", 1, 4, &sender).unwrap();
            let mut next = 0u32;
            let mut got = Vec::new();
            while got.len() < 100 {
                while next < 100 {
                    let number = next;
                    let job: Job<(u32, String)> =
                        Box::new(move || (number, thread::current().name().unwrap_or_default().to_owned()));
                    if pool.try_submit(job).is_err() {
                        break;
                    }
                    next += 1;
                }
                got.push(results.recv().await);
            }
            for (index, (number, name)) in got.iter().enumerate() {
                assert_eq!((*number as usize, name.as_str()), (index, "helper-0"));
            }
            pool.join();
        })
        .unwrap();
        shards.join();
    }

    #[test]
    fn a_full_queue_gives_the_job_back() {
        let (sender, _unbound) = mailbox::<()>(4).unwrap();
        let (release, gate) = channel::bounded::<()>(0);
        let pool = HelperPool::start("slow", 1, 1, &sender).unwrap();
        let mut rejected = false;
        for _ in 0..3 {
            let gate = gate.clone();
            rejected |= pool
                .try_submit(Box::new(move || {
                    let _ = gate.recv();
                }))
                .is_err();
        }
        assert!(rejected, "one thread with a queue of one job must not accept three jobs");
        drop(release);
        pool.join();
    }
}
