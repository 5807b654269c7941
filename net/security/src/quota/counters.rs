//! Looks up the usage counter that the connections of a quota entity share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use super::{Entity, QuotaKey, Rate};

/// Maximum number of counters. Clients choose their ids, so without a limit they would control the node's
/// memory use.
const RATES_MAX: usize = 100_000;

/// Unused counters are not removed while there are fewer than this many counters.
const SWEEP_THRESHOLD: usize = 1000;

/// Minimum interval between sweeps for unused counters, so that a flood of new names does not cause a sweep
/// per lookup.
const SWEEP_INTERVAL_MS: u64 = 1000;

/// All usage counters of a node. Look up a counter once per connection and client id, and again when the
/// quotas change, and cache it in the connection.
#[derive(Debug, Default)]
pub struct Counters {
    rates: Mutex<Rates>,
}

#[derive(Debug, Default)]
struct Rates {
    by_entity: BTreeMap<(QuotaKey, Entity), Arc<Rate>>,
    swept_at_ms: u64,
    /// Shared counters for entities that did not fit in the table.
    overflow: BTreeMap<QuotaKey, Arc<Rate>>,
}

impl Counters {
    /// Returns the counter for this entity and key, creating it if needed.
    ///
    /// If the table is full, further entities share one counter, which can only make their quotas stricter.
    #[must_use]
    pub fn rate(&self, key: QuotaKey, entity: Entity, now_ms: u64) -> Arc<Rate> {
        self.try_dedicated_rate(key, entity, now_ms).unwrap_or_else(|shared| shared)
    }

    /// Like [`Self::rate`], but reports whether the entity got its own counter.
    ///
    /// # Errors
    /// The shared counter, if the table is full.
    pub fn try_dedicated_rate(
        &self,
        key: QuotaKey,
        entity: Entity,
        now_ms: u64,
    ) -> Result<Arc<Rate>, Arc<Rate>> {
        // A poisoned lock is harmless, because a thread that panicked while holding it left only complete
        // entries.
        let mut rates = self.rates.lock().unwrap_or_else(PoisonError::into_inner);
        let map_key = (key, entity);
        if let Some(rate) = rates.by_entity.get(&map_key) {
            return Ok(Arc::clone(rate));
        }
        if rates.by_entity.len() >= SWEEP_THRESHOLD
            && now_ms >= rates.swept_at_ms.saturating_add(SWEEP_INTERVAL_MS)
        {
            rates.swept_at_ms = now_ms;
            // Keep counters with outstanding usage, or a client could avoid throttling by reconnecting.
            rates.by_entity.retain(|_, rate| Arc::strong_count(rate) > 1 || !rate.has_zero_balance(now_ms));
        }
        let new_rate = || Arc::new(Rate::new(key));
        match rates.by_entity.len() < RATES_MAX {
            true => Ok(Arc::clone(rates.by_entity.entry(map_key).or_insert_with(new_rate))),
            false => Err(Arc::clone(rates.overflow.entry(key).or_insert_with(new_rate))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Name;
    use super::*;

    const KEY: QuotaKey = QuotaKey::ProducerByteRate;

    fn client(name: usize) -> Entity {
        Entity { client_id: Some(Name::Of(name.to_string())), ..Entity::default() }
    }

    fn count(counters: &Counters) -> usize {
        counters.rates.lock().map_or(0, |rates| rates.by_entity.len())
    }

    #[test]
    fn same_entity_and_key_share_one_counter() {
        let counters = Counters::default();
        let rate = counters.rate(KEY, client(1), 0);
        assert!(Arc::ptr_eq(&rate, &counters.rate(KEY, client(1), 0)));
        assert!(!Arc::ptr_eq(&rate, &counters.rate(KEY, client(2), 0)));
        assert!(!Arc::ptr_eq(&rate, &counters.rate(QuotaKey::ConsumerByteRate, client(1), 0)));
    }

    #[test]
    fn sweep_removes_unused_counters_but_keeps_throttled_ones() {
        let counters = Counters::default();
        let held = counters.rate(KEY, client(0), 0);
        let throttled = counters.rate(KEY, client(1), 0);
        throttled.record(100, 0);
        assert_eq!(throttled.throttle_ms(1.0, 0), 99_000);
        drop(throttled);
        for name in 2..SWEEP_THRESHOLD {
            let _ = counters.rate(KEY, client(name), 0);
        }
        let _ = counters.rate(KEY, client(SWEEP_THRESHOLD), 2000);
        assert_eq!(count(&counters), 3);
        assert!(Arc::ptr_eq(&held, &counters.rate(KEY, client(0), 2000)));
        assert_eq!(counters.rate(KEY, client(1), 2000).throttle_ms(1.0, 2000), 97_000);
    }

    #[test]
    fn number_of_counters_is_limited() {
        let counters = Counters::default();
        let held: Vec<_> = (0..RATES_MAX + 10).map(|name| counters.rate(KEY, client(name), 0)).collect();
        assert_eq!(count(&counters), RATES_MAX);
        assert!(
            Arc::ptr_eq(&held[RATES_MAX], &held[RATES_MAX + 9]),
            "entities beyond the limit must share one counter"
        );
        drop(held);
        let _ = counters.rate(KEY, client(RATES_MAX + 10), 5000);
        assert_eq!(count(&counters), 1);
    }
}
