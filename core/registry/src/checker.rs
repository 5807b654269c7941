//! The thread that checks the schema ids of batches for the shards. A shard sends a batch only if it has an id that
//! the partition has not accepted before.
//!
//! Invariant: every check gets a result. A partition has one check at a time, which bounds the queue.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak, mpsc};
use std::thread;

use chronik_core_registry_state::validation::{self, Rejection};
use chronik_core_shard::Event;
use chronik_core_shard::message::ProduceOutcome;
use chronik_core_shard::partition::schema_ids::{AcceptedIds, SchemaCheck};
use chronik_net_codec::ErrorCode;
use chronik_wal::types::ShardId;

use crate::follower::Follower;
use crate::requests::STALE_AFTER;
use crate::{Registry, lock};

pub(crate) type Job = (ShardId, SchemaCheck);

/// The newest accepted ids of each topic, which its partitions share.
type AcceptedByTopic = BTreeMap<Arc<str>, Weak<AcceptedIds>>;

/// Returns an error that producers retry.
fn unavailable() -> ProduceOutcome {
    let message = "The schema ids cannot be checked, because the schema registry is unavailable.";
    ProduceOutcome::with_message(ErrorCode::RequestTimedOut, message)
}

impl Registry {
    /// Queues a shard's check. Returns the result at once if it cannot be queued.
    pub fn check(self: &Arc<Self>, shard: ShardId, check: SchemaCheck) -> Option<Event> {
        let mut checks = lock(&self.checks);
        if checks.is_none() && self.follower.get().is_some() {
            let ((sender, jobs), registry) = (mpsc::channel(), self.clone());
            let started =
                thread::Builder::new().name("registry-ids".into()).spawn(move || registry.run_checks(&jobs));
            *checks = started.ok().map(|_| sender);
        }
        let (_, check) = match &*checks {
            Some(sender) => sender.send((shard, check)).err()?.0,
            None => (shard, check),
        };
        Some(Event::SchemaIdsChecked(check.finish(Err(unavailable()))))
    }

    fn run_checks(&self, jobs: &mpsc::Receiver<Job>) {
        let Some(follower) = self.follower.get() else { return };
        let mut by_topic = AcceptedByTopic::new();
        let finish = |(shard, check): Job, result: Option<Result<_, Rejection>>| {
            self.rejected_batches.fetch_add(matches!(result, Some(Err(_))).into(), Ordering::Relaxed);
            let result =
                result.map_or_else(|| Err(unavailable()), |result| result.map_err(|one| one.outcome));
            follower.log.shards.deliver(shard, Event::SchemaIdsChecked(check.finish(result)));
        };
        while let Ok(first) = jobs.recv() {
            let mut undecided = Vec::new();
            for job in [first].into_iter().chain(jobs.try_iter().collect::<Vec<_>>()) {
                match decide(follower, &job.1, &mut by_topic) {
                    None | Some(Err(Rejection { depends_on_state: true, .. })) => undecided.push(job),
                    result => finish(job, result),
                }
            }
            let is_current = !undecided.is_empty() && follower.catch_up_unless_failing(STALE_AFTER).is_ok();
            for job in undecided {
                let result = is_current.then(|| decide(follower, &job.1, &mut by_topic)).flatten();
                finish(job, result);
            }
            by_topic.retain(|_, accepted| accepted.strong_count() > 0);
        }
    }
}

/// Returns `None` if the state is not loaded.
fn decide(
    follower: &Follower,
    check: &SchemaCheck,
    by_topic: &mut AcceptedByTopic,
) -> Option<Result<Arc<AcceptedIds>, Rejection>> {
    let published = follower.published.load_full()?;
    let known =
        by_topic.get(&check.topic).and_then(Weak::upgrade).filter(|known| known.applies_to(check.rules));
    let known =
        known.unwrap_or_else(|| Arc::new(AcceptedIds::new(check.rules, published.has_no_removals.clone())));
    let mut extended = AcceptedIds::clone(&known);
    Some(validation::check(&published.state, check, &mut extended).map(|()| {
        let accepted = if extended.has_same_ids(&known) { known } else { Arc::new(extended) };
        by_topic.insert(check.topic.clone(), Arc::downgrade(&accepted));
        accepted
    }))
}
