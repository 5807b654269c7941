//! The helper threads of one shard, with a queue for each [`JobClass`]. Owned by the shard's pump.
//!
//! A job may wait for the I/O scheduler, and must not hold up other kinds of work meanwhile. The threads of a
//! class start with its first job.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use chronik_net::rt::helper::{self, HelperPool};
use chronik_net::rt::mailbox::Sender;
use chronik_wal::disk::Disk;
use chronik_wal::partition::JobClass;
use chronik_wal::types::ShardId;

use super::pump::MailboxItem;
use crate::shard::{Job, JobId};

/// Maximum number of jobs in the queue of a class's threads. The rest are held back.
const QUEUE_MAX: usize = 256;

struct Queue {
    /// `None` if the class uses the threads for requests.
    threads: Option<HelperPool<MailboxItem>>,
    pending_jobs: VecDeque<helper::Job<MailboxItem>>,
}

/// The jobs of a shard on their way to its helper threads.
#[derive(Default)]
pub(crate) struct JobQueues {
    /// The shard and its mailbox for results. Without them, all jobs use the threads for requests.
    owner: Option<(ShardId, Sender<MailboxItem>)>,
    queues: BTreeMap<JobClass, Queue>,
}

impl JobQueues {
    pub(crate) fn new(shard: ShardId, results: Sender<MailboxItem>) -> Self {
        Self { owner: Some((shard, results)), queues: BTreeMap::new() }
    }

    /// Queues these jobs after the ones that were held back.
    pub(crate) fn submit(
        &mut self,
        jobs: Vec<(JobId, Job)>,
        disk: &Arc<dyn Disk>,
        request_pool: &HelperPool<MailboxItem>,
    ) {
        for (id, job) in jobs {
            let queue = self.queues.entry(job.class()).or_insert_with_key(|&class| {
                let owner = self.owner.as_ref().filter(|_| class != JobClass::Request);
                let threads = owner.and_then(|(shard, results)| {
                    start_threads(*shard, class, results).inspect_err(warn_start_failed).ok()
                });
                Queue { threads, pending_jobs: VecDeque::new() }
            });
            let disk = disk.clone();
            queue.pending_jobs.push_back(Box::new(move || MailboxItem::Done(id, job.run(&*disk))));
        }
        for Queue { threads, pending_jobs } in self.queues.values_mut() {
            while let Some(job) = pending_jobs.pop_front() {
                if let Err(job) = threads.as_ref().unwrap_or(request_pool).try_submit(job) {
                    pending_jobs.push_front(job);
                    break;
                }
            }
        }
    }

    pub(crate) fn has_pending_jobs(&self) -> bool {
        self.queues.values().any(|queue| !queue.pending_jobs.is_empty())
    }
}

fn warn_start_failed(error: &io::Error) {
    tracing::warn!(
        %error,
        "cannot start more helper threads, so background work may delay requests; raise the limit on \
         processes (ulimit -u, or TasksMax in the unit file)"
    );
}

/// Starts a shard's threads for one class.
pub(crate) fn start_threads(
    shard: ShardId,
    class: JobClass,
    results: &Sender<MailboxItem>,
) -> io::Result<HelperPool<MailboxItem>> {
    HelperPool::start(&format!("{}-{shard}", class.thread_name()), class.thread_count(), QUEUE_MAX, results)
}
