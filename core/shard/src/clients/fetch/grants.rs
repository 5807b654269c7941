//! Divides the size limit of a Fetch response among partitions of several shards, in request order (KIP-74). Pure.
//!
//! ```text
//! each shard reads what is small and in memory, and defers the rest (deferral.rs)
//!    ─▶ grant: a limit for each deferred read that fits ─▶ only those are read ─▶ trim: what an estimate has missed
//! ```
//! Invariant: only the response's first batch may exceed the limit.

use bytes::Bytes;

use crate::message::FetchOutcome;

/// What one partition of a fetch needs of the response. Internal.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub enum Demand {
    /// The bytes that have been read.
    Read(usize),
    /// A deferred read, with its estimated size and the client's limit for the partition.
    Deferred { bytes: u32, max_bytes: u32 },
}

/// The permission to read a deferred partition. Internal.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The partition's position among the demands.
    pub index: usize,
    /// The size limit of the read.
    pub max_bytes: u32,
    /// Whether no earlier partition has records, so that the first batch may exceed the limits.
    pub is_first: bool,
}

/// Returns the deferred reads that fit into a response of `max_bytes`. Internal.
#[doc(hidden)]
pub fn grant(demands: impl Iterator<Item = Demand>, max_bytes: u32) -> Vec<Grant> {
    let (mut grants, mut budget, mut is_first) = (Vec::new(), max_bytes, true);
    for (index, demand) in demands.enumerate() {
        let bytes = match demand {
            Demand::Read(bytes) if bytes <= budget as usize || is_first => {
                u32::try_from(bytes).unwrap_or(u32::MAX)
            }
            Demand::Deferred { bytes, max_bytes } if max_bytes.min(budget) > 0 || is_first => {
                grants.push(Grant { index, max_bytes: max_bytes.min(budget), is_first });
                bytes.max(1)
            }
            _ => 0,
        };
        budget = budget.saturating_sub(bytes);
        is_first &= bytes == 0;
    }
    grants
}

/// Trims the outcomes of several shards to the size limit of one response, in request order. The first batch
/// of the first partition with records is always kept (KIP-74).
pub fn trim(outcomes: &mut [FetchOutcome], max_bytes: usize) {
    take_excess(outcomes, max_bytes);
}

/// Like [`trim`], and returns the removed records with the position of their outcome. Internal.
#[doc(hidden)]
pub fn take_excess(outcomes: &mut [FetchOutcome], max_bytes: usize) -> Vec<(usize, Vec<Bytes>)> {
    let (mut excess, mut budget, mut is_response_empty) = (Vec::new(), max_bytes, true);
    for (index, outcome) in outcomes.iter_mut().enumerate() {
        let mut bytes = outcome.bytes();
        if bytes > budget {
            excess.push((index, outcome.records.split_off(usize::from(is_response_empty))));
            bytes = outcome.bytes();
        }
        budget = budget.saturating_sub(bytes);
        is_response_empty &= outcome.records.is_empty();
    }
    excess
}

#[cfg(test)]
mod tests {
    use super::Demand::{Deferred, Read};
    use super::*;

    fn granted(demands: &[Demand], max_bytes: u32) -> Vec<(usize, u32, bool)> {
        let grants = grant(demands.iter().copied(), max_bytes);
        grants.iter().map(|grant| (grant.index, grant.max_bytes, grant.is_first)).collect()
    }

    #[test]
    fn backlogs_get_the_limit_in_request_order() {
        let backlog = Deferred { bytes: 100, max_bytes: 100 };
        assert_eq!(granted(&[backlog; 9], 250), [(0, 100, true), (1, 100, false), (2, 50, false)]);
        assert_eq!(granted(&[Read(0), backlog, Read(120), backlog], 250), [(1, 100, true), (3, 30, false)]);
        // Records that will be trimmed take nothing from the next partition.
        assert_eq!(granted(&[Read(10), Read(500), backlog], 250), [(2, 100, false)]);
        assert_eq!(granted(&[Read(500), backlog], 250), []);
    }

    #[test]
    fn a_short_backlog_leaves_the_rest_of_its_limit_to_others() {
        let short = Deferred { bytes: 10, max_bytes: 100 };
        assert_eq!(granted(&[short; 20], 150).len(), 15);
    }

    #[test]
    fn the_first_partition_with_records_is_granted_whatever_the_limits() {
        for (partition_bytes, response_bytes) in [(0, 0), (0, 100), (100, 0)] {
            let backlog = Deferred { bytes: 1, max_bytes: partition_bytes };
            assert_eq!(granted(&[Read(0), backlog, backlog], response_bytes), [(1, 0, true)]);
        }
    }
}
