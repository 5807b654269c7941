//! Decides which shard a connection should move to, based on the shards that its data requests target.
//!
//! New sockets are assigned to shards round-robin. A request for another shard costs two more cross-shard
//! messages and two more wake-ups than a local one, so a connection that uses only one shard moves to that
//! shard (`chronik_net::connection::moving`). This module is pure. Each connection has its own `Affinity`,
//! which moves with the connection. A node with one shard does not track affinity.
//!
//! Only Produce, Fetch and heartbeats of stable groups are counted, because other requests are rare or can be
//! handled on any shard. A request counts as targeting no shard if it targets several shards, or if all its
//! partitions are rejected immediately.

use chronik_wal::types::ShardId;

/// Number of consecutive requests (the window) on which one decision is based. A busy client fills a window
/// in a few milliseconds. A quiet client may take minutes, but its shard hardly matters.
const WINDOW_REQUESTS: u32 = 64;

/// Maximum number of requests per window that may target anything but the candidate shard. At least fifteen
/// of sixteen requests must target the shard that the connection moves to.
const OTHER_SHARD_REQUESTS_MAX: u32 = WINDOW_REQUESTS / 16;

/// Minimum time between attempts to move a connection, so that it does not flap when the client's access
/// pattern changes.
const MOVE_COOLDOWN_MS: u64 = 5_000;

/// Tracks which shards the data requests of one connection target.
#[derive(Debug, Default)]
pub struct Affinity {
    /// The shard that the first request in the window targeted.
    candidate: Option<ShardId>,
    /// Number of requests in the window.
    requests: u32,
    /// Number of requests in the window that did not target the candidate alone.
    other_shard_requests: u32,
    /// Time of the last move or attempted move.
    last_move_ms: Option<u64>,
}

impl Affinity {
    /// Records a request. `owner` is the only shard that the request targets, or `None` if it targets no
    /// shard or several. `current_shard` is the connection's current shard. Returns the shard to move to, if any.
    ///
    /// If the window can no longer lead to a move, it restarts with this request. A client's first requests
    /// (for example, the one that redirected it to the right partition) therefore delay the decision by only
    /// a few requests.
    pub fn record_request(
        &mut self,
        current_shard: ShardId,
        owner: Option<ShardId>,
        now_ms: impl FnOnce() -> u64,
    ) -> Option<ShardId> {
        self.requests += 1;
        if owner.is_none() || owner != self.candidate {
            self.other_shard_requests += 1;
            if self.candidate.is_none() || self.other_shard_requests > OTHER_SHARD_REQUESTS_MAX {
                self.start_window(owner);
            }
        }
        if self.requests < WINDOW_REQUESTS {
            return None;
        }
        let candidate = self.candidate;
        self.start_window(None);
        let shard = candidate.filter(|shard| *shard != current_shard)?;
        let now_ms = now_ms();
        let may_move =
            self.last_move_ms.is_none_or(|moved_ms| now_ms.saturating_sub(moved_ms) >= MOVE_COOLDOWN_MS);
        if may_move {
            self.last_move_ms = Some(now_ms);
        }
        may_move.then_some(shard)
    }

    /// Records that the connection has moved to another shard.
    pub fn on_moved(&mut self, now_ms: u64) {
        self.start_window(None);
        self.last_move_ms = Some(now_ms);
    }

    /// Starts a new window with one request for `owner`, or an empty window for `None`.
    fn start_window(&mut self, owner: Option<ShardId>) {
        self.candidate = owner;
        self.requests = u32::from(owner.is_some());
        self.other_shard_requests = 0;
    }
}

/// Returns the owner if there is exactly one.
pub fn single_owner(mut owners: impl Iterator<Item = ShardId>) -> Option<ShardId> {
    let first = owners.next()?;
    owners.next().is_none().then_some(first)
}

#[doc(hidden)]
pub use crate::former::names::handlers_affinity::*;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const CURRENT_SHARD: ShardId = ShardId(0);
    const TARGET_SHARD: Option<ShardId> = Some(ShardId(1));
    const OTHER_SHARD: Option<ShardId> = Some(ShardId(2));

    /// Records the requests in order, all at `now_ms`. Returns each proposed move as (1-based request number,
    /// shard).
    fn moves(affinity: &mut Affinity, now_ms: u64, owners: &[Option<ShardId>]) -> Vec<(usize, u16)> {
        let destinations =
            owners.iter().map(|owner| affinity.record_request(CURRENT_SHARD, *owner, || now_ms));
        destinations
            .enumerate()
            .filter_map(|(index, destination)| Some((index + 1, destination?.0)))
            .collect()
    }

    #[test]
    fn a_window_of_requests_for_another_shard_moves_the_connection_there() {
        assert_eq!(moves(&mut Affinity::default(), 0, &[TARGET_SHARD; 63]), []);
        assert_eq!(moves(&mut Affinity::default(), 0, &[TARGET_SHARD; 64]), [(64, 1)]);
    }

    #[test]
    fn local_and_multi_shard_requests_do_not_move_the_connection() {
        assert_eq!(moves(&mut Affinity::default(), 0, &[Some(CURRENT_SHARD); 1_000]), []);
        assert_eq!(moves(&mut Affinity::default(), 0, &[None; 1_000]), []);
        let round_robin: Vec<_> = (0..1_000).map(|request| Some(ShardId(request % 3))).collect();
        assert_eq!(moves(&mut Affinity::default(), 0, &round_robin), []);
    }

    #[test]
    fn tolerates_at_most_one_request_in_sixteen_for_other_shards() {
        let with_others = |others: &[usize]| {
            let mut owners = [TARGET_SHARD; 64];
            others.iter().enumerate().for_each(|(count, index)| {
                owners[*index] = [Some(CURRENT_SHARD), None, OTHER_SHARD][count % 3];
            });
            moves(&mut Affinity::default(), 0, &owners)
        };
        assert_eq!(with_others(&[1, 20, 40, 63]), [(64, 1)]);
        assert_eq!(with_others(&[1, 20, 40, 62, 63]), []);
    }

    #[test]
    fn early_requests_for_other_shards_delay_the_move_only_slightly() {
        for first in [OTHER_SHARD, Some(CURRENT_SHARD)] {
            let mut owners = vec![first];
            owners.extend([TARGET_SHARD; 100]);
            // Four requests count against the first candidate; the fifth restarts the window.
            assert_eq!(moves(&mut Affinity::default(), 0, &owners), [(1 + 4 + 64, 1)]);
        }
        let mut owners = vec![None; 10];
        owners.extend([TARGET_SHARD; 64]);
        assert_eq!(moves(&mut Affinity::default(), 0, &owners), [(74, 1)]);
    }

    #[test]
    fn a_connection_that_has_moved_or_tried_to_stays_for_a_while() {
        let mut affinity = Affinity::default();
        assert_eq!(moves(&mut affinity, 1_000, &[TARGET_SHARD; 64]), [(64, 1)]);
        // The move failed.
        assert_eq!(moves(&mut affinity, 5_999, &[TARGET_SHARD; 640]), []);
        assert_eq!(moves(&mut affinity, 6_000, &[TARGET_SHARD; 640]), [(64, 1)]);
        affinity.on_moved(6_500);
        assert_eq!(moves(&mut affinity, 11_499, &[TARGET_SHARD; 640]), []);
        assert_eq!(moves(&mut affinity, 11_500, &[TARGET_SHARD; 640]), [(64, 1)]);
        affinity.on_moved(11_600);
        assert_eq!(
            moves(&mut affinity, 11_500, &[TARGET_SHARD; 640]),
            [],
            "a clock that goes backwards must not cause a move"
        );
    }

    #[test]
    fn sole_requires_exactly_one_owner() {
        let sole_owner = |owners: &[u16]| single_owner(owners.iter().copied().map(ShardId));
        assert_eq!((sole_owner(&[]), sole_owner(&[3]), sole_owner(&[3, 4])), (None, Some(ShardId(3)), None));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]
        /// For any request sequence, the last 64 requests justify each move, and moves are at least `MOVE_COOLDOWN_MS`
        /// apart.
        #[test]
        fn every_move_is_justified_by_the_last_window(
            owners in prop::collection::vec(prop::option::weighted(0.97, prop_oneof![20 => Just(1u16), 1 => 0u16..3]), 0..2_000),
            pause_ms in 0u64..40,
        ) {
            let mut affinity = Affinity::default();
            let owners: Vec<_> = owners.into_iter().map(|owner| owner.map(ShardId)).collect();
            let mut last_ms = None;
            for (index, owner) in owners.iter().enumerate() {
                let now_ms = index as u64 * pause_ms;
                let Some(shard) = affinity.record_request(CURRENT_SHARD, *owner, || now_ms) else { continue };
                prop_assert!(shard != CURRENT_SHARD && index + 1 >= 64);
                let window = &owners[index + 1 - 64..=index];
                prop_assert!(window.iter().filter(|owner| **owner == Some(shard)).count() >= 60);
                prop_assert!(last_ms.is_none_or(|last_ms| now_ms - last_ms >= MOVE_COOLDOWN_MS));
                last_ms = Some(now_ms);
            }
        }
    }
}
