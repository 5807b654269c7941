//! The stand-in for a node's scheduler of background I/O: the real gate delays the helper threads' jobs.
//!
//! Invariant: a job waits for one permit, which it holds for its whole duration.

use chronik_core_shard::{Job, JobId};
use chronik_wal::partition::JobClass;
use chronik_wal_scheduler::{Access, Gate, Grant, ShardLoad, WalActivity};
use rand::rngs::SmallRng;

use super::{Node, NodeEvent};

/// The gate of a running node.
pub(super) struct Scheduler {
    gate: Gate<(usize, JobId, Job)>,
    pub(super) load: ShardLoad,
    /// When the first in line looks at the gate again.
    wakes_at_us: u64,
}

impl Scheduler {
    pub(super) fn new(now_us: u64) -> Self {
        Self { gate: Gate::new(now_us), load: ShardLoad::default(), wakes_at_us: 0 }
    }
}

impl Node {
    /// Starts a job that has a thread, or lets it wait for the disk.
    pub(super) fn start_job(&mut self, shard: usize, id: JobId, job: Job, rng: &mut SmallRng) {
        let access = match job.class() {
            JobClass::Request => None,
            JobClass::Read | JobClass::Backlog => Some(Access::Read),
            _ => Some(Access::Write),
        };
        if let Some((scheduler, access)) = self.scheduler.as_mut().zip(access) {
            scheduler.gate.push(access, (shard, id, job));
            return self.admit_jobs(None, rng);
        }
        self.queue.schedule_after(self.random_delay_us(rng), NodeEvent::RunJob(shard, id, job));
    }

    /// Returns a permit, if any, and starts the jobs that may use the disk now.
    pub(super) fn admit_jobs(&mut self, completed: Option<Grant>, rng: &mut SmallRng) {
        let Some(mut scheduler) = self.scheduler.take() else { return };
        let (now_us, Scheduler { gate, load, wakes_at_us }) = (self.queue.now_us(), &mut scheduler);
        gate.adjust(now_us, || {
            let shards = || self.shards.iter().map(|sim_shard| &sim_shard.shard);
            let backlog_percent = shards().map(|shard| shard.backlog_percent()).max().unwrap_or(0);
            load.set_pressure(backlog_percent, shards().any(|shard| shard.is_spacing_wal_writes()));
            let mut activity = WalActivity::default();
            load.drain_into(&mut activity);
            activity
        });
        completed.into_iter().for_each(|grant| gate.complete(grant, now_us));
        while let Some(((shard, id, job), grant)) = gate.grant(now_us) {
            let delay_us = self.random_delay_us(rng);
            self.queue.schedule_after(delay_us, NodeEvent::RunJob(shard, id, job));
            self.queue.schedule_after(delay_us, NodeEvent::AdmitJobs(Some(grant)));
        }
        if let Some(wait_us) =
            gate.wait_us(now_us).filter(|wait_us| !(now_us + 1..=now_us + wait_us).contains(wakes_at_us))
        {
            *wakes_at_us = now_us + wait_us;
            self.scheduler_waits += 1;
            self.queue.schedule_after(wait_us, NodeEvent::AdmitJobs(None));
        }
        self.scheduler = Some(scheduler);
    }
}
