//! Runs the work of `mirror check`, `promote` and `verify` on a node, because only nodes have a source's
//! credentials. Each job has a thread. The command polls its job by repeating the request.
//!
//! Invariant: a job ends soon after its command has stopped polling.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chronik_core_metadata::mirror::SourceSettings;
use serde::{Deserialize, Serialize};

pub(crate) use super::check::{CheckReport, CheckedTopic};
pub(crate) use super::compare::Comparison;
pub(crate) use super::consumers::ConsumerReport;
use super::{Mirrors, check, consumers, lock, spawn, verify};

/// Maximum number of running jobs on a node.
const JOBS_MAX: usize = 4;

/// Time without a poll after which a job is abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);

/// The work of a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum JobKind {
    /// Report what a mirror with these settings would copy.
    Check(SourceSettings),
    /// Compare the partitions of these topics that the node leads.
    Verify(BTreeSet<String>),
    /// Find the groups that use these topics at the source.
    Consumers { topics: BTreeSet<String>, lists_unselected: bool },
}

/// Starts a job, or polls the job with this id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct JobRequest {
    pub(crate) id: u64,
    pub(crate) source: String,
    pub(crate) work: JobKind,
}

/// The state of a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum JobState {
    /// The job has handled `done` of `total` offsets.
    Running {
        done: u64,
        total: u64,
    },
    Checked(Box<CheckReport>),
    Verified(Vec<Comparison>),
    Consumers(ConsumerReport),
    Failed(String),
}

/// A job, as its thread and its polls share it.
pub(super) struct Job(Mutex<(JobState, Instant)>);

impl Job {
    /// Records progress.
    ///
    /// # Errors
    /// If nobody waits for the result any more.
    pub(super) fn record_progress(&self, done: u64, total: u64) -> Result<(), String> {
        lock(&self.0).0 = JobState::Running { done, total };
        if self.is_abandoned() { Err("the command has stopped".to_owned()) } else { Ok(()) }
    }

    fn is_abandoned(&self) -> bool {
        lock(&self.0).1.elapsed() > ABANDONED_AFTER
    }
}

/// The jobs of a node, by id.
pub(super) type Jobs = Mutex<BTreeMap<u64, Arc<Job>>>;

impl Mirrors {
    /// Starts or polls the job that a `mirror` command describes in JSON, and returns the job's state as JSON.
    /// Returns `None` if the request is malformed.
    pub fn poll_job(&self, request: &[u8]) -> Option<Vec<u8>> {
        serde_json::to_vec(&self.poll(serde_json::from_slice(request).ok()?)).ok()
    }

    /// Starts or polls a job. Never blocks. A finished job is forgotten once its result has been returned.
    fn poll(&self, request: JobRequest) -> JobState {
        let JobRequest { id, source, work } = request;
        let mut jobs = lock(&self.jobs);
        if let Some(job) = jobs.get(&id).cloned() {
            let (state, polled_at) = &mut *lock(&job.0);
            *polled_at = Instant::now();
            jobs.retain(|other, _| *other != id || matches!(state, JobState::Running { .. }));
            return state.clone();
        }
        // A running job's thread holds a reference too.
        jobs.retain(|_, job| Arc::strong_count(job) > 1 || !job.is_abandoned());
        let Some(source) = lock(&self.sources).get(&source).cloned() else {
            return JobState::Failed(format!("its node file has no [mirrors.{source}]"));
        };
        if jobs.len() >= JOBS_MAX {
            return JobState::Failed(format!(
                "{JOBS_MAX} mirror commands are running already; try again in a minute"
            ));
        }
        let running = JobState::Running { done: 0, total: 0 };
        let job = Arc::new(Job(Mutex::new((running.clone(), Instant::now()))));
        jobs.insert(id, job.clone());
        let run = move || {
            let result = match work {
                JobKind::Check(link) => {
                    check::run(&source, &link).map(|report| JobState::Checked(Box::new(report)))
                }
                JobKind::Verify(topics) => verify::run(&source, &topics, &job).map(JobState::Verified),
                JobKind::Consumers { topics, lists_unselected } => {
                    consumers::run(&source, &topics, lists_unselected).map(JobState::Consumers)
                }
            };
            lock(&job.0).0 = result.unwrap_or_else(JobState::Failed);
        };
        if spawn("mirror-job", run) {
            running
        } else {
            JobState::Failed("it cannot start a thread".to_owned())
        }
    }
}
