//! The node's memory budget for *wide* requests, which name very many partitions, topics or groups. Once decoded, such a
//! request needs up to a hundred times its size on the wire, which is all that a shard's budget for requests counts.
//!
//! Shared by all shards. Other requests touch it only while a large response without records is being sent.
//!
//! Invariant: a wide request starts only while its budget is not exhausted, so each is exceeded by one request at most.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use chronik_net::codec::{ApiKey, request_elements};
use chronik_net::connection::ListingBytes;
use chronik_net::rt::executor::sleep;

/// Number of array elements from which a request is wide. For DescribeConfigs, it is as many as need the same memory.
const ELEMENTS_MIN: usize = 512;

/// Memory for one element: its decoded form, its part of the messages between shards, and its response.
const ELEMENT_BYTES: usize = 300;

/// Memory for one resource of DescribeConfigs, whose response has about 50 configs for it.
const CONFIG_RESOURCE_BYTES: usize = 20_000;

/// Memory that is assumed for an OffsetFetch for all offsets of a group.
const ALL_OFFSETS_BYTES: usize = 2 << 20;

/// The longest that a Fetch waits for records while wide fetches use more than half of their budget.
const SCARCE_WAIT_MS_MAX: i32 = 500;

/// Fetches and the listings of tools have budgets of their own, because idle consumers and tools would otherwise delay producers.
static FETCH_BYTES: AtomicUsize = AtomicUsize::new(0);
static LISTING_BYTES: AtomicUsize = AtomicUsize::new(0);
static OTHER_BYTES: AtomicUsize = AtomicUsize::new(0);
/// Unsent Metadata responses count apart from listings, so that a slow tool delays no consumer with a pattern.
static METADATA_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Interval at which a large Metadata request checks its budget, which other shards free without a notification.
const METADATA_RETRY: Duration = Duration::from_millis(20);

fn api_of(frame: &[u8]) -> Option<ApiKey> {
    ApiKey::from_key(i16::from_be_bytes(*frame.first_chunk()?))
}

/// Returns whether a request that can be wide is of no use to anyone but the client that reads its response.
pub(super) fn is_read_only(frame: &[u8]) -> bool {
    matches!(
        api_of(frame),
        Some(
            ApiKey::Fetch
                | ApiKey::ListOffsets
                | ApiKey::Metadata
                | ApiKey::OffsetFetch
                | ApiKey::OffsetForLeaderEpoch
                | ApiKey::FindCoordinator
                | ApiKey::ListPartitionReassignments
                | ApiKey::ConsumerGroupDescribe
                | ApiKey::ShareGroupDescribe
                | ApiKey::StreamsGroupDescribe
                | ApiKey::DescribeConfigs
                | ApiKey::DescribeGroups
                | ApiKey::DescribeLogDirs
                | ApiKey::DescribeProducers
                | ApiKey::DescribeShareGroupOffsets
                | ApiKey::DescribeTopicPartitions
                | ApiKey::DescribeTransactions
        )
    )
}

/// Returns the budget that has the response to `frame` until that is sent, if it is large.
pub(super) fn response_counter(frame: &[u8]) -> Option<ListingBytes> {
    match api_of(frame)? {
        ApiKey::Fetch | ApiKey::ShareFetch | ApiKey::Produce => None,
        ApiKey::Metadata => Some(&METADATA_BYTES),
        _ => Some(&LISTING_BYTES),
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct WideRequestBudget {
    pub(crate) limit_bytes: usize,
}

/// The memory of one wide request, until it is dropped.
#[derive(Debug)]
pub(crate) struct WideRequestPermit {
    budget: WideRequestBudget,
    used_bytes: &'static AtomicUsize,
    bytes: usize,
}

/// The request must wait until another wide request has completed.
#[derive(Debug)]
pub(crate) struct BudgetExhausted;

impl WideRequestBudget {
    /// Admits the request in `frame`. Only a wide one gets a permit.
    pub(crate) fn admit(self, frame: &[u8]) -> Result<Option<WideRequestPermit>, BudgetExhausted> {
        let is = |api: ApiKey| frame.starts_with(&api.key().to_be_bytes());
        let (used_bytes, element_bytes) = if is(ApiKey::Fetch) || is(ApiKey::ShareFetch) {
            (&FETCH_BYTES, ELEMENT_BYTES)
        } else if is(ApiKey::DescribeConfigs) {
            (&LISTING_BYTES, CONFIG_RESOURCE_BYTES)
        } else {
            (&OTHER_BYTES, ELEMENT_BYTES)
        };
        // Such a request names no partition, and at most its group.
        if is(ApiKey::OffsetFetch) && frame.len() < ELEMENTS_MIN && request_elements(frame) <= 1 {
            return self.charge(&LISTING_BYTES, ALL_OFFSETS_BYTES).map(Some);
        }
        let is_wide = |elements: usize| elements * element_bytes >= ELEMENTS_MIN * ELEMENT_BYTES;
        // An element has at least one byte.
        let elements = if is_wide(frame.len()) { request_elements(frame) } else { 0 };
        if !is_wide(elements) {
            return Ok(None);
        }
        self.charge(used_bytes, elements * element_bytes).map(Some)
    }

    /// Waits until unsent Metadata responses leave memory for another large one.
    pub(super) async fn wait_for_metadata_memory(self) {
        while METADATA_BYTES.load(Ordering::Relaxed) >= self.limit_bytes {
            sleep(METADATA_RETRY).await;
        }
    }

    fn charge(
        self,
        used_bytes: &'static AtomicUsize,
        bytes: usize,
    ) -> Result<WideRequestPermit, BudgetExhausted> {
        let charge = |before| (before < self.limit_bytes).then_some(before + bytes);
        // ORDER: relaxed is sufficient, because the counter guards no data.
        match used_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, charge) {
            Ok(_) => Ok(WideRequestPermit { budget: self, used_bytes, bytes }),
            Err(_) => Err(BudgetExhausted),
        }
    }
}

impl WideRequestPermit {
    /// Shortens the wait of a Fetch that might otherwise keep other wide requests from starting.
    pub(crate) fn limit_wait_ms(&self, wait_ms: i32) -> i32 {
        let is_scarce = self.used_bytes.load(Ordering::Relaxed) > self.budget.limit_bytes / 2;
        if is_scarce { wait_ms.min(SCARCE_WAIT_MS_MAX) } else { wait_ms }
    }
}

impl Drop for WideRequestPermit {
    fn drop(&mut self) {
        self.used_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
