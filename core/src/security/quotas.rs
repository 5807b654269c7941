//! How much a client may ask for in a second, and how long it waits beyond that.
//!
//! Kept with the connection and moved along with it; the counts themselves are shared by all connections of
//! the node that have the same quota. Looked up again when the client calls itself otherwise, or when the
//! quotas have changed. Where there are none, a request costs two comparisons.

use std::sync::Arc;

use chronik_security::quota::{Entity, QuotaKey, Rate, Reservation};

use super::NodeSecurity;
use super::identity::Identity;
use crate::metadata::requests::Mutator;
use crate::metadata::security::SecurityState;
use crate::metrics::limits;

/// Seconds of its quota that a fetch may take at once, as in Kafka: the windows that it averages over.
const FETCH_SECONDS_MAX: f64 = 11.0;

/// What a connection knows of its quotas.
#[derive(Debug, Default)]
pub struct ClientQuotas {
    /// [`SecurityState::changes`] of the state that they were looked up in.
    found_in: Option<u64>,
    /// What the client called itself then; none where nobody has quotas.
    client_id: Option<Box<str>>,
    limits: Option<Arc<Limits>>,
}

impl ClientQuotas {
    /// The quotas for the next request; none where the client has none.
    pub fn look_up(
        &mut self,
        security: &NodeSecurity,
        state: &SecurityState,
        identity: &Identity,
        client_id: &str,
        now_ms: impl FnOnce() -> u64,
    ) -> Option<&Arc<Limits>> {
        let is_same_client = self.client_id.as_deref().is_none_or(|known| known == client_id);
        if self.found_in != Some(state.changes) || !is_same_client {
            self.found_in = Some(state.changes);
            let has_any = !state.quotas.is_empty();
            self.client_id = has_any.then(|| client_id.into());
            let find = || Limits::find(security, state, identity.principal.name(), client_id, now_ms());
            self.limits = has_any.then(find).flatten().map(Arc::new);
        }
        self.limits.as_ref()
    }
}

impl NodeSecurity {
    /// The count that the connections of an entity share.
    pub(super) fn rate(&self, key: QuotaKey, entity: Entity, now_ms: u64) -> Arc<Rate> {
        self.counters.own_rate(key, entity, now_ms).unwrap_or_else(|shared| {
            self.audit.counts.limits.hit(limits::Limit::QuotaEntities, 1, now_ms);
            shared
        })
    }
}

/// The quotas of one client: at least one.
#[derive(Debug)]
pub struct Limits {
    produce: Option<Limit>,
    fetch: Option<Limit>,
    /// What a fetch that came too early has reserved of `fetch`.
    reserved: Reservation,
    requests: Option<Limit>,
    /// Who it is to the metadata leader, which counts what is made and deleted.
    mutator: Option<Mutator>,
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
            reserved: Reservation::default(),
            requests: find(QuotaKey::RequestPercentage),
            mutator: mutations.map(|_| Mutator {
                user: user.to_owned(),
                client_id: client_id.to_owned(),
                knows_refusal: false,
            }),
        };
        let has_any = limits.produce.is_some()
            || limits.fetch.is_some()
            || limits.requests.is_some()
            || limits.mutator.is_some();
        has_any.then_some(limits)
    }

    /// Counts what a client produces, as soon as it has come; for how long it is to send nothing.
    #[must_use]
    pub fn produced(&self, bytes: u64, now_ms: u64) -> u64 {
        self.produce.as_ref().map_or(0, |limit| limit.record(bytes, now_ms))
    }

    /// Counts an answer that is about to be sent. When that is too soon the client gets an empty one instead,
    /// and asks again after so many milliseconds.
    #[must_use]
    pub fn fetched(&self, bytes: u64, now_ms: u64) -> u64 {
        let Some(limit) = self.fetch.as_ref().filter(|_| bytes > 0) else { return 0 };
        self.reserved.admit(&limit.rate, limit.per_second, bytes, now_ms)
    }

    /// Counts an answer that is sent however soon; the client then waits for so many milliseconds.
    #[must_use]
    pub fn delivered(&self, bytes: u64, now_ms: u64) -> u64 {
        self.fetch.as_ref().map_or(0, |limit| limit.record(bytes, now_ms))
    }

    /// The most that one fetch should ask for.
    #[must_use]
    pub fn fetch_bytes_max(&self) -> u64 {
        self.fetch.as_ref().map_or(u64::MAX, |limit| (limit.per_second * FETCH_SECONDS_MAX) as u64)
    }

    /// Counts the time that the shard has spent on a request.
    #[must_use]
    pub fn worked(&self, nanoseconds: u64, now_ms: u64) -> u64 {
        self.requests.as_ref().map_or(0, |limit| limit.record(nanoseconds, now_ms))
    }

    /// Whether the time of this client's requests is counted.
    #[must_use]
    pub fn counts_work(&self) -> bool {
        self.requests.is_some()
    }

    /// The client to the metadata leader; none where it may make and delete as much as it likes.
    #[must_use]
    pub fn mutator(&self) -> Option<&Mutator> {
        self.mutator.as_ref()
    }
}

impl Drop for Limits {
    fn drop(&mut self) {
        if let Some(limit) = &self.fetch {
            self.reserved.cancel(&limit.rate);
        }
    }
}
