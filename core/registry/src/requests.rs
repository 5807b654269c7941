//! Carries out a request on an HTTP worker thread: catches up, plans, and appends any change.
//!
//! ```text
//! catch up ─▶ plan at offset X ─▶ append if the log still ends at X ─▶ catch up ─▶ respond
//!     ▲                                     │ it does not, or the outcome is unknown
//!     └─────────────────────────────────────┘
//! ```
//! Any node does this, so there is no election and no forwarding of HTTP requests.

use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_core_registry_state::api::{self, Cluster, Plan, Request};
use chronik_core_registry_state::{ApiError, Code, Permissions, State};
use chronik_net::rt::clock;
use chronik_net_codec::ErrorCode;

use crate::follower::Follower;
use crate::relayed::LogRequest;
use crate::{Registry, lock, starting};

/// Duration of an outage after which known schemas are served without a catch-up. An election takes less.
pub(crate) const STALE_AFTER: Duration = Duration::from_secs(3);
/// Time for which a request is retried. In a longer outage, requests fail at once.
const RETRY_TIME: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A request with its user's permissions.
pub(crate) struct Call<'a> {
    pub(crate) follower: &'a Follower,
    pub(crate) request: &'a Request<'a>,
    pub(crate) permissions: &'a dyn Permissions,
    pub(crate) is_from_browser: bool,
}

impl Call<'_> {
    pub(crate) fn plan(&self, state: &State) -> Result<Plan, ApiError> {
        let cluster =
            Cluster::of(&self.follower.log.snapshot.load(), clock::wall_ms(), self.follower.bytes_max);
        let plan = api::plan(state, self.request, self.permissions, &cluster)?;
        if plan.change.is_some() && self.is_from_browser {
            return Err(Code::Forbidden.error("A request with an Origin header cannot change the registry"));
        }
        Ok(plan)
    }

    /// Returns a response from the last known state, unless a newer state could turn its error into a success.
    fn plan_during_outage(&self) -> Option<Result<Plan, ApiError>> {
        self.follower.failure_lasting(STALE_AFTER).filter(|_| self.request.accepts_stale_state())?;
        match self.plan(&*self.follower.state()?) {
            Ok(plan) if plan.change.is_none() => Some(Ok(plan)),
            // Some serializers read the subject's config before they look up their schema.
            Err(error) if matches!(error.code, Code::Forbidden | Code::NoSubjectConfig) => Some(Err(error)),
            _ => None,
        }
    }
}

impl Follower {
    /// Returns the current state if it can serve a request without a catch-up.
    pub(crate) fn sufficient_state(&self, request: &Request<'_>) -> Option<std::sync::Arc<State>> {
        self.state().filter(|state| {
            !request.reads_state() || request.immutable_id().is_some_and(|id| !state.schemas(id).is_empty())
        })
    }
}

impl Registry {
    /// Returns the plan once its change is committed.
    pub(crate) fn execute(&self, call: &Call<'_>) -> Result<Plan, ApiError> {
        let (follower, deadline) = (call.follower, Instant::now() + RETRY_TIME);
        // A user's permission for an id may come from a subject that was added a moment ago.
        match follower.sufficient_state(call.request).map(|state| call.plan(&state)) {
            Some(Err(error)) if error.code == Code::Forbidden => {}
            Some(result) => return result,
            None => {}
        }
        let mut attempt = Attempt { call, write_guard: None, unconfirmed: None };
        loop {
            if let Some(result) = call.plan_during_outage() {
                return result;
            }
            let error = match attempt.run(self) {
                Ok(Some(plan)) => return Ok(plan),
                Ok(None) if Instant::now() < deadline => continue,
                Ok(None) => Code::Timeout.error("The registry is busy with other changes"),
                Err(error) if error.code.status() < 500 => return Err(error),
                Err(error) => error,
            };
            attempt.write_guard = None;
            let is_loaded = follower.state().is_some();
            if Instant::now() >= deadline
                || follower.failure_lasting(if is_loaded { RETRY_TIME } else { STALE_AFTER }).is_some()
            {
                return Err(if is_loaded { error } else { Code::Unavailable.error(error.message) });
            }
            sleep(RETRY_PAUSE);
        }
    }
}

/// The state of a request between its attempts.
struct Attempt<'a> {
    call: &'a Call<'a>,
    write_guard: Option<std::sync::MutexGuard<'a, ()>>,
    /// A plan whose append has failed, but may still have been committed.
    unconfirmed: Option<Plan>,
}

impl<'a> Attempt<'a> {
    /// Returns `None` if the request must be planned again.
    fn run(&mut self, registry: &'a Registry) -> Result<Option<Plan>, ApiError> {
        let follower = self.call.follower;
        follower.catch_up_unless_failing(STALE_AFTER)?;
        let published = follower.published.load_full().ok_or_else(starting)?;
        let plan = match (self.call.plan(&published.state), self.unconfirmed.take()) {
            (Ok(plan), Some(earlier)) if plan.change.is_none() && plan.body == earlier.body => {
                return Ok(Some(earlier));
            }
            // The earlier attempt of a delete has taken effect.
            (Err(error), Some(earlier)) if error.code.status() == 404 => return Ok(Some(earlier)),
            // `latest` now names another version, which must not be deleted as well.
            (Ok(plan), Some(earlier)) if self.call.request.is_delete() && plan.body != earlier.body => {
                self.unconfirmed = Some(earlier);
                return Err(Code::Timeout.error("The outcome of the request is unknown"));
            }
            (result, earlier) => {
                self.unconfirmed = earlier;
                result?
            }
        };
        let Some(change) = &plan.change else { return Ok(Some(plan)) };
        self.write_guard.get_or_insert_with(|| lock(&registry.write_lock));
        let Some(topic) = published.topic else { return follower.log.create_topic().map(|()| None) };
        if follower.state().is_none_or(|state| state.offset() != published.state.offset()) {
            return Ok(None);
        }
        match follower.log.call(topic, LogRequest::Append(&change.batch)) {
            Ok(response) if response.error == ErrorCode::None => {
                // If this fails, the next request catches up by itself.
                let _ = follower.catch_up_unless_failing(STALE_AFTER);
                Ok(Some(plan))
            }
            Ok(_) => {
                // The other batch may still be waiting for its commit.
                sleep(Duration::from_millis(1));
                Ok(None)
            }
            Err(error) => {
                self.unconfirmed = Some(plan);
                Err(error)
            }
        }
    }
}
