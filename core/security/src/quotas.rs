//! Client quotas: the per-second limits of a client, and its throttle time when it exceeds them.
//!
//! The limits are cached in the connection and move with it. The usage counters are shared by all connections
//! on the node that have the same quota entity. The limits are looked up again when the client id or the
//! quotas change. If there are no quotas, a request costs two comparisons.

use std::sync::Arc;

use chronik_core_metadata::requests::MutationQuotaClient;
use chronik_core_metadata::security::SecurityState;
use chronik_core_shard_metrics::limits;
use chronik_security::quota::{Entity, QuotaKey, Rate, Reservation};

use super::NodeSecurity;
use super::identity::Identity;

/// Maximum size of one fetch, as a multiple of the client's per-second quota. As in Kafka, this is the total
/// length in seconds of the windows over which the rate is averaged.
const FETCH_SECONDS_MAX: f64 = 11.0;

/// A connection's cached quotas.
#[derive(Debug, Default)]
pub struct ClientQuotas {
    /// [`SecurityState::changes`] at the time of the lookup.
    security_version: Option<u64>,
    /// The client id at the time of the lookup; `None` if the cluster has no quotas.
    client_id: Option<Box<str>>,
    limits: Option<Arc<Limits>>,
}

impl ClientQuotas {
    /// Returns the quotas for the next request, or `None` if the client has none.
    pub fn look_up(
        &mut self,
        security: &NodeSecurity,
        state: &SecurityState,
        identity: &Identity,
        client_id: &str,
        now_ms: impl FnOnce() -> u64,
    ) -> Option<&Arc<Limits>> {
        let is_same_client = self.client_id.as_deref().is_none_or(|known| known == client_id);
        if self.security_version != Some(state.changes) || !is_same_client {
            self.security_version = Some(state.changes);
            let has_any = !state.quotas.is_empty();
            self.client_id = has_any.then(|| client_id.into());
            let find = || Limits::find(security, state, identity.principal.name(), client_id, now_ms());
            self.limits = has_any.then(find).flatten().map(Arc::new);
        }
        self.limits.as_ref()
    }
}

impl NodeSecurity {
    /// Returns the usage counter that the connections of an entity share.
    pub(super) fn rate(&self, key: QuotaKey, entity: Entity, now_ms: u64) -> Arc<Rate> {
        self.counters.try_dedicated_rate(key, entity, now_ms).unwrap_or_else(|shared| {
            self.audit.counts.limits.hit(limits::Limit::QuotaEntities, 1, now_ms);
            shared
        })
    }
}

/// The quotas of one client. At least one is set.
#[derive(Debug)]
pub struct Limits {
    produce: Option<Limit>,
    fetch: Option<Limit>,
    /// The part of the `fetch` quota that a throttled fetch has reserved.
    fetch_reservation: Reservation,
    request_time: Option<Limit>,
    /// The user and client id that are sent to the active controller, which enforces the controller mutation
    /// quota.
    mutation_quota_client: Option<MutationQuotaClient>,
}

#[derive(Debug)]
struct Limit {
    rate: Arc<Rate>,
    per_second: f64,
}

impl Limit {
    fn record(&self, amount: u64, now_ms: u64) -> u64 {
        self.rate.record(amount, now_ms);
        self.rate.throttle_ms(self.per_second, now_ms)
    }
}

impl Limits {
    fn find(
        security: &NodeSecurity,
        state: &SecurityState,
        user: &str,
        client_id: &str,
        now_ms: u64,
    ) -> Option<Self> {
        let find = |key| {
            let (entity, per_second) = state.quotas.limit(key, user, client_id)?;
            Some(Limit { rate: security.rate(key, entity, now_ms), per_second })
        };
        let mutations = state.quotas.limit(QuotaKey::ControllerMutationRate, user, client_id);
        let limits = Self {
            produce: find(QuotaKey::ProducerByteRate),
            fetch: find(QuotaKey::ConsumerByteRate),
            fetch_reservation: Reservation::default(),
            request_time: find(QuotaKey::RequestPercentage),
            mutation_quota_client: mutations.map(|_| MutationQuotaClient {
                user: user.to_owned(),
                client_id: client_id.to_owned(),
                knows_refusal: false,
            }),
        };
        let has_any = limits.produce.is_some()
            || limits.fetch.is_some()
            || limits.request_time.is_some()
            || limits.mutation_quota_client.is_some();
        has_any.then_some(limits)
    }

    /// Charges produced bytes on arrival. Returns the throttle time in milliseconds.
    #[must_use]
    pub fn record_produce(&self, bytes: u64, now_ms: u64) -> u64 {
        self.produce.as_ref().map_or(0, |limit| limit.record(bytes, now_ms))
    }

    /// Charges a fetch response that is about to be sent, and returns 0. If the client must wait first,
    /// returns the throttle time in milliseconds instead; the client then gets an empty response and retries
    /// after that time.
    #[must_use]
    pub fn try_record_fetch(&self, bytes: u64, now_ms: u64) -> u64 {
        let Some(limit) = self.fetch.as_ref().filter(|_| bytes > 0) else { return 0 };
        self.fetch_reservation.admit(&limit.rate, limit.per_second, bytes, now_ms)
    }

    /// Charges a response that is sent regardless of the quota. Returns the throttle time in milliseconds.
    #[must_use]
    pub fn record_unthrottled_fetch(&self, bytes: u64, now_ms: u64) -> u64 {
        self.fetch.as_ref().map_or(0, |limit| limit.record(bytes, now_ms))
    }

    /// Returns the maximum number of bytes for one fetch.
    #[must_use]
    pub fn fetch_bytes_max(&self) -> u64 {
        self.fetch.as_ref().map_or(u64::MAX, |limit| (limit.per_second * FETCH_SECONDS_MAX) as u64)
    }

    /// Charges the time that the shard has spent on a request. Returns the throttle time in milliseconds.
    #[must_use]
    pub fn record_request_time(&self, nanoseconds: u64, now_ms: u64) -> u64 {
        self.request_time.as_ref().map_or(0, |limit| limit.record(nanoseconds, now_ms))
    }

    /// Returns whether this client has a request time quota.
    #[must_use]
    pub fn has_request_time_quota(&self) -> bool {
        self.request_time.is_some()
    }

    /// Returns the user and client id for the controller mutation quota, or `None` if the client has no such
    /// quota.
    #[must_use]
    pub fn mutation_quota_client(&self) -> Option<&MutationQuotaClient> {
        self.mutation_quota_client.as_ref()
    }
}

impl Drop for Limits {
    fn drop(&mut self) {
        if let Some(limit) = &self.fetch {
            self.fetch_reservation.cancel(&limit.rate);
        }
    }
}
