//! The quota on topic creation and deletion (KIP-599): a token bucket that refills at the quota's rate, where
//! each partition costs one token. Only the controller has buckets, so nothing is shared between shards.

use std::collections::BTreeMap;

use super::Entity;

/// Bucket capacity in seconds' worth of quota, matching Kafka's eleven one-second windows.
const BURST_S: f64 = 11.0;

/// Maximum number of buckets. A full bucket is the same as a new one and need not be kept, so this limits
/// only the partly drained buckets.
const BUCKETS_MAX: usize = 10_000;

/// One entity's token bucket. It starts full and may go negative, because a request is admitted either
/// entirely or not at all.
#[derive(Clone, Debug, Default)]
pub struct Bucket {
    /// Number of tokens below capacity. Storing the deficit makes a new bucket full at any rate.
    used_tokens: f64,
    refilled_at_ms: u64,
    tokens_per_second: f64,
}

impl Bucket {
    /// Takes one token per partition of a topic, unless the balance is negative. Used for request versions
    /// that support THROTTLING_QUOTA_EXCEEDED.
    ///
    /// # Errors
    /// The time until a retry can succeed, to be returned with THROTTLING_QUOTA_EXCEEDED.
    pub fn take(&mut self, partitions: u32, tokens_per_second: f64, now_ms: u64) -> Result<(), u64> {
        match self.throttle_time_ms(tokens_per_second, now_ms) {
            0 => {
                self.used_tokens += f64::from(partitions);
                Ok(())
            }
            wait_ms => Err(wait_ms),
        }
    }

    /// Takes tokens unconditionally and returns the throttle time. Used for older request versions, which
    /// cannot be rejected.
    pub fn take_permissive(&mut self, partitions: u32, tokens_per_second: f64, now_ms: u64) -> u64 {
        self.refill(tokens_per_second, now_ms);
        self.used_tokens += f64::from(partitions);
        self.throttle_time_ms(tokens_per_second, now_ms)
    }

    /// Returns the time until the balance is no longer negative.
    fn throttle_time_ms(&mut self, tokens_per_second: f64, now_ms: u64) -> u64 {
        self.refill(tokens_per_second, now_ms);
        let deficit = self.used_tokens - BURST_S * tokens_per_second;
        // Round up, so that a client that retries after this time succeeds.
        if deficit > 0.0 {
            (deficit / tokens_per_second * 1000.0).ceil().min(f64::from(i32::MAX)) as u64
        } else {
            0
        }
    }

    fn refill(&mut self, tokens_per_second: f64, now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(self.refilled_at_ms) as f64;
        self.tokens_per_second = tokens_per_second;
        self.used_tokens = (self.used_tokens - elapsed_ms * tokens_per_second / 1000.0).max(0.0);
        self.refilled_at_ms = self.refilled_at_ms.max(now_ms);
    }

    fn full_at_ms(&self) -> f64 {
        self.refilled_at_ms as f64 + self.used_tokens / self.tokens_per_second * 1000.0
    }
}

/// The buckets of all entities.
#[derive(Clone, Debug, Default)]
pub struct Buckets {
    by_entity: BTreeMap<Entity, Bucket>,
    evicted_count: usize,
}

impl Buckets {
    /// Returns the bucket of an entity, creating it if needed. The entity comes from
    /// [`QuotaSet::limit`](super::QuotaSet::limit).
    pub fn bucket(&mut self, entity: Entity, now_ms: u64) -> &mut Bucket {
        if self.by_entity.len() >= BUCKETS_MAX && !self.by_entity.contains_key(&entity) {
            self.by_entity.retain(|_, bucket| bucket.full_at_ms() > now_ms as f64);
            let fullest =
                self.by_entity.iter().min_by(|(_, a), (_, b)| a.full_at_ms().total_cmp(&b.full_at_ms()));
            if let Some(fullest) = fullest.map(|(entity, _)| entity.clone())
                && self.by_entity.len() >= BUCKETS_MAX
            {
                self.by_entity.remove(&fullest);
                self.evicted_count += 1;
            }
        }
        self.by_entity.entry(entity).or_default()
    }

    /// Returns the number of buckets evicted before they had refilled, since the last call.
    pub fn take_evicted(&mut self) -> usize {
        std::mem::take(&mut self.evicted_count)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Name;
    use super::*;

    #[test]
    fn allows_an_eleven_second_burst_and_then_the_rate() {
        let mut bucket = Bucket::default();
        let start = 1_000_000;
        let count_admitted = |bucket: &mut Bucket, from: u64, until: u64| {
            (from..until).filter(|now| bucket.take(1, 5.0, start + now).is_ok()).count()
        };
        // As in Kafka, a request is rejected only when the balance is already negative, so one more request
        // than the burst size succeeds.
        assert_eq!(count_admitted(&mut bucket, 0, 100), 56);
        assert_eq!(count_admitted(&mut bucket, 100, 20_100), 100);
        assert_eq!(bucket.take(1, 5.0, start + 60_000), Ok(()));
        assert_eq!(count_admitted(&mut bucket, 60_000, 60_100), 55);
    }

    #[test]
    fn oversized_request_is_admitted_and_the_next_is_throttled() {
        let mut bucket = Bucket::default();
        assert_eq!(bucket.take(100, 2.0, 0), Ok(()));
        assert_eq!(bucket.take(1, 2.0, 0), Err(39_000));
        assert_eq!(bucket.take(1, 2.0, 38_999), Err(1));
        assert_eq!(bucket.take(1, 2.0, 39_000), Ok(()));
    }

    #[test]
    fn older_versions_are_admitted_and_throttled() {
        let mut bucket = Bucket::default();
        assert_eq!(bucket.take_permissive(22, 2.0, 0), 0);
        assert_eq!(bucket.take_permissive(1, 2.0, 0), 500);
        assert_eq!(bucket.take_permissive(1, 2.0, 0), 1000);
    }

    #[test]
    fn evicts_only_the_fullest_buckets() {
        let mut buckets = Buckets::default();
        let user = |name: usize| Entity { user: Some(Name::Of(name.to_string())), ..Entity::default() };
        for name in 0..BUCKETS_MAX + 1 {
            assert!(buckets.bucket(user(name), 0).take(100 + name as u32, 1.0, 0).is_ok());
        }
        assert_eq!(buckets.by_entity.len(), BUCKETS_MAX);
        assert!(!buckets.by_entity.contains_key(&user(0)));
        assert!(buckets.bucket(user(1), 0).take(1, 1.0, 0).is_err());
        let _ = buckets.bucket(user(0), 1_000_000_000);
        assert_eq!(buckets.by_entity.len(), 1);
    }
}
