//! Finds the count that the connections of an entity share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use super::{Entity, QuotaKey, Rate};

/// Clients choose their ids: without a limit they would choose how much memory a node needs.
const RATES_MAX: usize = 100_000;

/// Below this it is not worth looking for unused ones.
const RATES_FEW: usize = 1000;

/// So that a flood of new names costs little more than its own look-ups.
const SWEEP_EVERY_MS: u64 = 1000;

/// All counts of a node. Ask once for each connection and client id, and again when the quotas change; keep the answer
/// with the connection.
#[derive(Debug, Default)]
pub struct Counters {
    rates: Mutex<Rates>,
}

#[derive(Debug, Default)]
struct Rates {
    by_entity: BTreeMap<(QuotaKey, Entity), Arc<Rate>>,
    swept_at_ms: u64,
    /// For the entities that found the table full.
    overflow: BTreeMap<QuotaKey, Arc<Rate>>,
}

impl Counters {
    /// The count of this entity for this key; a new one, if it has none.
    ///
    /// When there are too many, further entities share one: stricter than their quota, never weaker.
    #[must_use]
    pub fn rate(&self, key: QuotaKey, entity: Entity, now_ms: u64) -> Arc<Rate> {
        self.own_rate(key, entity, now_ms).unwrap_or_else(|shared| shared)
    }

    /// As [`Self::rate`].
    ///
    /// # Errors
    /// The shared count, when the entity gets none of its own.
    pub fn own_rate(&self, key: QuotaKey, entity: Entity, now_ms: u64) -> Result<Arc<Rate>, Arc<Rate>> {
        // A thread that died here left whole entries behind.
        let mut rates = self.rates.lock().unwrap_or_else(PoisonError::into_inner);
        let wanted = (key, entity);
        if let Some(rate) = rates.by_entity.get(&wanted) {
            return Ok(Arc::clone(rate));
        }
        if rates.by_entity.len() >= RATES_FEW && now_ms >= rates.swept_at_ms.saturating_add(SWEEP_EVERY_MS) {
            rates.swept_at_ms = now_ms;
            // Who owes something keeps its count, or coming back would be a way out of waiting.
            rates.by_entity.retain(|_, rate| Arc::strong_count(rate) > 1 || !rate.owes_nothing(now_ms));
        }
        let new = || Arc::new(Rate::new(key));
        match rates.by_entity.len() < RATES_MAX {
            true => Ok(Arc::clone(rates.by_entity.entry(wanted).or_insert_with(new))),
            false => Err(Arc::clone(rates.overflow.entry(key).or_insert_with(new))),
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
    fn the_same_entity_has_one_count_a_key() {
        let counters = Counters::default();
        let rate = counters.rate(KEY, client(1), 0);
        assert!(Arc::ptr_eq(&rate, &counters.rate(KEY, client(1), 0)));
        assert!(!Arc::ptr_eq(&rate, &counters.rate(KEY, client(2), 0)));
        assert!(!Arc::ptr_eq(&rate, &counters.rate(QuotaKey::ConsumerByteRate, client(1), 0)));
    }

    #[test]
    fn unused_ones_go_and_debtors_stay() {
        let counters = Counters::default();
        let held = counters.rate(KEY, client(0), 0);
        let debtor = counters.rate(KEY, client(1), 0);
        debtor.record(100, 0);
        assert_eq!(debtor.throttle_ms(1.0, 0), 99_000);
        drop(debtor);
        for name in 2..RATES_FEW {
            let _ = counters.rate(KEY, client(name), 0);
        }
        let _ = counters.rate(KEY, client(RATES_FEW), 2000);
        assert_eq!(count(&counters), 3);
        assert!(Arc::ptr_eq(&held, &counters.rate(KEY, client(0), 2000)));
        assert_eq!(counters.rate(KEY, client(1), 2000).throttle_ms(1.0, 2000), 97_000);
    }

    #[test]
    fn their_number_is_limited() {
        let counters = Counters::default();
        let held: Vec<_> = (0..RATES_MAX + 10).map(|name| counters.rate(KEY, client(name), 0)).collect();
        assert_eq!(count(&counters), RATES_MAX);
        assert!(Arc::ptr_eq(&held[RATES_MAX], &held[RATES_MAX + 9]), "beyond the limit they share a count");
        drop(held);
        let _ = counters.rate(KEY, client(RATES_MAX + 10), 5000);
        assert_eq!(count(&counters), 1);
    }
}
