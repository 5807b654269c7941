//! Keeps a node's copy of the registry's state current. One thread waits for new records, and any other thread may
//! catch up.
//!
//! Invariant: a state is published only once it has reached an end offset that the leader has confirmed with its
//! quorum.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use chronik_core_metadata::snapshot::TopicView;
use chronik_core_registry_state::{ApiError, Code, State};
use chronik_core_shard::clients::special::{EARLIEST, LATEST};
use chronik_net_codec::ErrorCode;
use uuid::Uuid;

use crate::lock;
use crate::log::Log;
use crate::relayed::LogRequest;

/// Time for which a read waits for new records.
const WAIT_MS: u32 = 5_000;
/// Pause after a failure, and between two looks for a topic that does not exist.
const PAUSE: Duration = Duration::from_millis(250);
/// Time after which a catch-up reports that it is still loading.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(1);

/// A complete state.
pub(crate) struct Published {
    pub(crate) state: Arc<State>,
    pub(crate) topic: Option<Uuid>,
    /// Cleared when a later state lacks a version of this one.
    pub(crate) has_no_removals: Arc<AtomicBool>,
}

/// The state that records are applied to.
#[derive(Default)]
struct Working {
    topic: Option<Uuid>,
    state: State,
    /// The last time at which the state was at the end of the log; `None` while it is loading.
    at_end_at: Option<Instant>,
}

pub(crate) struct Follower {
    pub(crate) log: Log,
    is_served: bool,
    pub(crate) bytes_max: usize,
    working: Mutex<Working>,
    pub(crate) published: ArcSwapOption<Published>,
    /// The start and the result of the last catch-up. Held during a catch-up.
    last_catch_up: Mutex<Option<(Instant, Result<(), ApiError>)>>,
    /// The time since which every catch-up has failed, and the last error.
    failure: ArcSwapOption<(Instant, ApiError)>,
    pub(crate) warnings: ArcSwap<Vec<String>>,
}

impl Follower {
    pub(crate) fn new(log: Log, is_served: bool, bytes_max: usize) -> Self {
        let (working, published, last_catch_up, failure, warnings) = Default::default();
        Self { log, is_served, bytes_max, working, published, last_catch_up, failure, warnings }
    }

    pub(crate) fn is_needed(&self) -> bool {
        self.is_served || self.log.snapshot.load().registry.is_on()
    }

    pub(crate) fn state(&self) -> Option<Arc<State>> {
        self.published.load().as_ref().map(|published| published.state.clone())
    }

    /// Returns the last error, if every catch-up has failed for at least `time`.
    pub(crate) fn failure_lasting(&self, time: Duration) -> Option<ApiError> {
        self.failure
            .load()
            .as_deref()
            .filter(|(since, _)| since.elapsed() >= time)
            .map(|(_, error)| error.clone())
    }

    /// Follows the log until the registry is turned off.
    pub(crate) fn run(&self) {
        let (mut is_current, mut is_reported) = (false, false);
        while self.is_needed() {
            let snapshot = self.log.snapshot.load_full();
            let topic = crate::log::schemas(&snapshot);
            let topic = topic.as_deref();
            let is_following = is_current
                && self.failure.load().is_none()
                && snapshot.registry.is_served_by(snapshot.node) == self.is_served
                && lock(&self.working).topic == topic.map(|topic| topic.id);
            let result = match topic {
                _ if !is_following => self.catch_up(),
                Some(topic) => self.read(topic, WAIT_MS),
                None => Ok(()),
            };
            is_current = result.is_ok();
            let failure = self.failure_lasting(crate::requests::STALE_AFTER);
            if let Some(error) = failure.as_ref().filter(|_| !is_reported) {
                tracing::warn!(reason = error.message, "the schema registry is unavailable");
            }
            is_reported = failure.is_some();
            if topic.is_none() || result.is_err_and(|error| error != loading()) {
                sleep(PAUSE);
            }
        }
        self.restart(&mut lock(&self.working), None);
        self.failure.store(None);
    }

    /// Fails at once during an outage that has lasted for `time`. The follower's thread notices its end.
    pub(crate) fn catch_up_unless_failing(&self, time: Duration) -> Result<(), ApiError> {
        self.failure_lasting(time).map_or_else(|| self.catch_up(), Err)
    }

    /// Publishes a state with every change that was committed before this call. Concurrent callers share the work.
    fn catch_up(&self) -> Result<(), ApiError> {
        let (called_at, mut last) = (Instant::now(), lock(&self.last_catch_up));
        if let Some((_, result)) = last.as_ref().filter(|(started_at, _)| *started_at > called_at) {
            return result.clone();
        }
        let (started_at, result) = (Instant::now(), self.read_to_end());
        let since = self.failure.load().as_ref().map_or(started_at, |failure| failure.0);
        self.failure.store(result.clone().err().map(|error| Arc::new((since, error))));
        *last = Some((started_at, result.clone()));
        result
    }

    fn read_to_end(&self) -> Result<(), ApiError> {
        self.log.announce(self.is_served)?;
        let topic = self.log.topic().inspect_err(|error| {
            if error.code == Code::Storage {
                self.restart(&mut lock(&self.working), None);
            }
        })?;
        let topic_id = topic.as_ref().map(|topic| topic.id);
        if let working = &mut lock(&self.working)
            && working.topic != topic_id
        {
            self.restart(working, topic_id);
        }
        let end = topic_id
            .map_or(Ok(0), |id| self.log.call(id, LogRequest::Offset(LATEST)).map(|end| end.offset))?;
        let deadline = Instant::now() + CATCH_UP_TIME_MAX;
        loop {
            let mut working = lock(&self.working);
            let Some(topic) = topic.as_ref().filter(|_| working.state.offset() < end) else {
                if working.at_end_at.replace(Instant::now()).is_none() {
                    let (schemas, skipped_records) =
                        (working.state.schema_count(), working.state.skipped_count());
                    tracing::info!(schemas, skipped_records, "the schema registry is loaded");
                    self.publish(&working);
                }
                return Ok(());
            };
            drop(working);
            if Instant::now() >= deadline {
                return Err(loading());
            }
            self.read(topic, 100)?;
        }
    }

    /// Reads and applies the next batches.
    fn read(&self, topic: &TopicView, wait_ms: u32) -> Result<(), ApiError> {
        let position = |working: &Working| (working.topic, working.state.offset());
        let (_, offset) = position(&lock(&self.working));
        let mut response = self.log.call(topic.id, LogRequest::Read { offset, wait_ms })?;
        if response.error == ErrorCode::OffsetOutOfRange {
            let start = self.log.call(topic.id, LogRequest::Offset(EARLIEST))?.offset;
            // Retention or a repair has removed records. The state keeps their ids from being assigned again.
            if start <= offset {
                return Err(Code::Storage.error(
                    "The topic _schemas has lost its newest records. Export the registry from this node",
                ));
            }
            response.offset = start;
        }
        let working = &mut *lock(&self.working);
        if position(working) != (Some(topic.id), offset) {
            return Ok(());
        }
        if response.error == ErrorCode::OffsetOutOfRange {
            working.state.skip_to(response.offset);
        }
        // Other nodes may have more memory, and a mirror's source has no limit.
        if working.state.bytes() / 2 > self.bytes_max {
            return Err(Code::Storage
                .error("The schemas do not fit into this node's budget. Raise the setting memory"));
        }
        let applied = working.state.apply_batches(&response.batches);
        let count = applied
            .map_err(|error| Code::Storage.error(format!("A batch of _schemas is unreadable: {error}")))?;
        let advance = working.state.offset() - offset;
        let Some(at_end_at) = &mut working.at_end_at else { return Ok(()) };
        // Compaction may have removed a tombstone that this node has not seen.
        if count < advance && at_end_at.elapsed() > Duration::from_millis(topic.config.delete_retention_ms) {
            self.restart(working, Some(topic.id));
            return Err(loading());
        }
        if working.state.offset() >= response.offset {
            *at_end_at = Instant::now();
        }
        if advance > 0 {
            self.publish(working);
        }
        Ok(())
    }

    fn restart(&self, working: &mut Working, topic: Option<Uuid>) {
        *working = Working { topic, ..Working::default() };
        self.warnings.store(Arc::default());
        if let Some(before) = self.published.swap(None) {
            before.has_no_removals.store(false, Ordering::Release);
        }
    }

    fn publish(&self, Working { state, topic, .. }: &Working) {
        let mut has_no_removals = Arc::new(AtomicBool::new(true));
        match self.published.load().as_deref() {
            Some(before) if before.state.removal_count() == state.removal_count() => {
                has_no_removals = before.has_no_removals.clone()
            }
            Some(before) => before.has_no_removals.store(false, Ordering::Release),
            None => {}
        }
        self.published.store(Some(Arc::new(Published {
            state: Arc::new(state.clone()),
            topic: *topic,
            has_no_removals,
        })));
        let mut warnings = state.warnings();
        warnings.extend(
            (state.bytes() > self.bytes_max / 10 * 9)
                .then(|| "the schema registry is nearly full".to_owned()),
        );
        let before = self.warnings.swap(Arc::new(warnings.clone()));
        warnings
            .iter()
            .filter(|warning| !before.contains(warning))
            .for_each(|warning| tracing::warn!("{warning}"));
    }
}

fn loading() -> ApiError {
    Code::Unavailable.error("The schemas are being loaded")
}
