//! Charges a request to its client's quotas and computes the throttle time.
//!
//! A meter is created on the connection's shard when a request starts. The handler records bytes and reports
//! the throttle time to the client, and the connection starts no further request until that time has passed.
//! If the client has no quotas, the meter is empty and costs only a comparison.
//!
//! The request time quota counts the time that this shard spends on decoding the request, planning it and
//! encoding the response. It excludes work on the shards that own the partitions.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use chronik_net::codec::{RequestHeader, Response};
use chronik_net::rt::clock;
use chronik_security::quota::QuotaKey;

use super::context::{Connection, HandlerContext};
use super::dispatch::OutcomeFuture;
use crate::metadata::requests::{ControllerRequest, MutationQuotaClient};
use crate::metrics::ShardMetrics;
use crate::security::quotas::Limits;

/// The quota meter of one request. Clones share their state.
#[derive(Clone, Default)]
pub struct QuotaMeter(Option<Rc<MeterState>>);

struct MeterState {
    limits: Arc<Limits>,
    metrics: Arc<ShardMetrics>,
    /// Nanoseconds of work that have not been charged yet.
    uncharged_ns: Cell<u64>,
    /// Start of the current period of work; `None` while the request is waiting.
    work_started_at: Cell<Option<Instant>>,
    /// The quota with the longest throttle time, and that time in milliseconds.
    longest_throttle: Cell<Option<(QuotaKey, u64)>>,
}

impl QuotaMeter {
    /// Starts metering a request whose processing began at `started`.
    pub fn start(
        context: &HandlerContext,
        connection: &mut Connection,
        header: &RequestHeader,
        started: Instant,
    ) -> Self {
        let Some(identity) = connection.client.identity() else { return Self(None) };
        let snapshot = context.router.snapshot();
        let client_id = header.client_id.as_deref().unwrap_or("");
        let (security, now_ms) = (&context.security, clock::monotonic_ms);
        let limits = connection.quotas.look_up(security, &snapshot.security, identity, client_id, now_ms);
        Self(limits.map(|limits| {
            Rc::new(MeterState {
                limits: limits.clone(),
                metrics: context.metrics.clone(),
                uncharged_ns: Cell::new(0),
                work_started_at: Cell::new(limits.has_request_time_quota().then_some(started)),
                longest_throttle: Cell::new(None),
            })
        }))
    }

    /// Charges a Produce request of `bytes` bytes.
    pub fn charge_produce(&self, bytes: usize) {
        if let Some(state) = &self.0 {
            let throttle_time_ms = state.limits.record_produce(bytes as u64, clock::monotonic_ms());
            state.record_throttle(QuotaKey::ProducerByteRate, throttle_time_ms);
        }
    }

    /// Returns the maximum number of bytes that a fetch may request.
    #[must_use]
    pub fn fetch_bytes_max(&self) -> u32 {
        let bytes = self.0.as_ref().map_or(u64::MAX, |state| state.limits.fetch_bytes_max());
        u32::try_from(bytes).unwrap_or(u32::MAX)
    }

    /// Charges the record bytes of a fetch and returns true. If the client must be throttled instead, charges
    /// nothing and returns false, and the records must not be sent.
    #[must_use]
    pub fn try_charge_fetch(&self, bytes: impl FnOnce() -> usize) -> bool {
        let Some(state) = &self.0 else { return true };
        let throttle_time_ms = state.limits.try_record_fetch(bytes() as u64, clock::monotonic_ms());
        state.record_throttle(QuotaKey::ConsumerByteRate, throttle_time_ms);
        throttle_time_ms == 0
    }

    /// Charges the record bytes of a share fetch. The records are sent even if they exceed the quota, because
    /// they are already locked for this client.
    pub fn charge_share_fetch(&self, bytes: usize) {
        if let Some(state) = &self.0 {
            let throttle_time_ms = state.limits.record_unthrottled_fetch(bytes as u64, clock::monotonic_ms());
            state.record_throttle(QuotaKey::ConsumerByteRate, throttle_time_ms);
        }
    }

    /// Wraps a controller request so that the active controller charges it to the client's mutation quota, if
    /// there is one. `supports_rejection` is whether the client understands THROTTLING_QUOTA_EXCEEDED.
    #[must_use]
    pub fn with_mutation_quota(
        &self,
        request: ControllerRequest,
        supports_rejection: bool,
    ) -> ControllerRequest {
        match self.0.as_ref().and_then(|state| state.limits.mutation_quota_client()) {
            Some(mutator) => {
                let mutator = MutationQuotaClient { knows_refusal: supports_rejection, ..mutator.clone() };
                ControllerRequest::Limited(mutator, Box::new(request))
            }
            None => request,
        }
    }

    /// Sets the throttle time in the response. If the active controller has already set one, the longer of
    /// the two is used.
    pub fn set_throttle(&self, response: &mut Response) {
        let Some(state) = &self.0 else { return };
        let controller_throttle_ms = match response {
            Response::CreateTopics(response) => response.throttle_time_ms,
            Response::DeleteTopics(response) => response.throttle_time_ms,
            Response::CreatePartitions(response) => response.throttle_time_ms,
            _ => 0,
        };
        state.record_throttle(
            QuotaKey::ControllerMutationRate,
            u64::try_from(controller_throttle_ms).unwrap_or(0),
        );
        let throttle_time_ms = self.throttle_ms();
        if throttle_time_ms > 0 {
            response.set_throttle_ms(throttle_time_ms);
        }
    }

    /// Returns the `throttle_time_ms` for a response that is encoded now.
    #[must_use]
    pub fn throttle_ms(&self) -> i32 {
        let Some(state) = &self.0 else { return 0 };
        state.charge();
        i32::try_from(state.throttle_ms()).unwrap_or(i32::MAX)
    }

    /// Returns the time to mute the connection, in milliseconds. Called once per request: for Produce when it
    /// has been started, and for other requests when they have completed.
    #[must_use]
    pub fn end(&self) -> u64 {
        let Some(state) = &self.0 else { return 0 };
        state.charge();
        state.work_started_at.set(None);
        if let Some((quota, throttle_time_ms)) = state.longest_throttle.get() {
            state.metrics.record_throttle_time(quota, throttle_time_ms);
        }
        state.throttle_ms()
    }

    /// Wraps the future so that the time spent polling it is charged, and the connection is muted for the
    /// throttle time afterwards.
    pub fn measure(self, mut response: OutcomeFuture) -> OutcomeFuture {
        let Some(state) = self.0.clone() else { return response };
        state.pause();
        Box::pin(async move {
            let outcome = poll_fn(|context| {
                state.resume();
                let polled = response.as_mut().poll(context);
                state.pause();
                polled
            });
            outcome.await.then_mute(self.end())
        })
    }
}

impl MeterState {
    fn record_throttle(&self, quota: QuotaKey, throttle_time_ms: u64) {
        if throttle_time_ms > self.throttle_ms() {
            self.longest_throttle.set(Some((quota, throttle_time_ms)));
        }
    }

    fn throttle_ms(&self) -> u64 {
        self.longest_throttle.get().map_or(0, |(_, throttle_time_ms)| throttle_time_ms)
    }

    fn resume(&self) {
        self.work_started_at.set(self.limits.has_request_time_quota().then(Instant::now));
    }

    fn pause(&self) {
        if let Some(since) = self.work_started_at.take() {
            let worked_ns = u64::try_from(since.elapsed().as_nanos()).unwrap_or(u64::MAX);
            self.uncharged_ns.set(self.uncharged_ns.get().saturating_add(worked_ns));
        }
    }

    /// Charges the work done so far.
    fn charge(&self) {
        if self.work_started_at.get().is_some() {
            self.pause();
            self.resume();
        }
        let worked_ns = self.uncharged_ns.take();
        if worked_ns > 0 {
            let throttle_time_ms = self.limits.record_request_time(worked_ns, clock::monotonic_ms());
            self.record_throttle(QuotaKey::RequestPercentage, throttle_time_ms);
        }
    }
}
