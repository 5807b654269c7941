//! The memory budget for the unsent responses of one shard. Shared by the shard's connections and its
//! service.
//!
//! A response counts against the budget from its completion until it has been written to the socket. Before
//! it builds a response, the service asks the budget how large the response may be. When the budget runs low,
//! connections whose clients do not read are closed.
//!
//! A large response without records cannot be shortened. It counts against a [`ListingBytes`] of the node, by which the
//! service admits such requests, and leaves the shard's allowance for records as it is.
//!
//! Invariant: the rest stays below one and a half times the limit plus one response, provided that no
//! response exceeds [`ResponseBudget::next_response_bytes_max`] by more than one record batch.

use std::cell::Cell;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Counts a kind of large unsent responses on all shards. Internal.
#[doc(hidden)]
pub type ListingBytes = &'static AtomicUsize;

/// Number of a connection's unsent bytes from which they count as a listing, so that small responses share no counter.
const LISTING_BYTES_MIN: usize = 64 << 10;

/// What one connection has charged.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Charge {
    pub(super) bytes: usize,
    pub(super) listing: Option<ListingBytes>,
}

impl Charge {
    /// Returns the charge once the next request has started. Unsent records never become a listing.
    pub(super) fn followed_by(self, listing: Option<ListingBytes>) -> Self {
        let has_records = self.listing.is_none() && self.bytes >= LISTING_BYTES_MIN;
        Self { listing: listing.filter(|_| !has_records), ..self }
    }

    /// Returns how long a listing may stay unread, whatever its shard has left.
    pub(super) fn unread_timeout_ms(self) -> Option<u64> {
        self.as_listing().map(|_| UNREAD_TIMEOUTS_MS.0)
    }

    fn as_listing(self) -> Option<(ListingBytes, usize)> {
        self.listing.filter(|_| self.bytes >= LISTING_BYTES_MIN).map(|counter| (counter, self.bytes))
    }
}

/// Minimum allowance per response. It also applies once the limit is reached, so that clients that do read
/// their responses still make progress.
const RESPONSE_LIMIT_BYTES_MIN: usize = 64 << 10;

/// Time for which a client may leave a response unread. The first value applies once three quarters of the
/// budget are used, and the second once the whole budget is used.
const UNREAD_TIMEOUTS_MS: (u64, u64) = (30_000, 5_000);

/// With a budget of at least this size, the kernel's send queue for a socket is not capped.
const UNCAPPED_SOCKET_BUDGET_BYTES_MIN: usize = 128 << 20;

/// Counts the unsent responses of a shard.
#[derive(Debug)]
pub struct ResponseBudget {
    limit_bytes: usize,
    used_bytes: Cell<usize>,
    /// The part of `used_bytes` that is in listings.
    listing_bytes: Cell<usize>,
}

impl ResponseBudget {
    /// Creates a budget of `limit_bytes`.
    #[must_use]
    pub fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes, used_bytes: Cell::new(0), listing_bytes: Cell::new(0) }
    }

    /// Returns how many bytes of records the next response may contain. If the result is 0, the response must
    /// contain no records.
    #[must_use]
    pub fn next_response_bytes_max(&self) -> usize {
        match self.used_bytes.get() - self.listing_bytes.get() {
            used if used / 3 >= self.limit_bytes / 2 => 0,
            used => (self.limit_bytes.saturating_sub(used) / 2).max(RESPONSE_LIMIT_BYTES_MIN),
        }
    }

    /// Bytes of the responses that are not sent yet.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.used_bytes.get()
    }

    /// If the budget is small, limits the unsent bytes that the kernel queues for a socket. Without this
    /// limit, the kernel queues megabytes for each client that does not read, and that memory counts against
    /// the cgroup's memory limit.
    pub(super) fn cap_socket(&self, socket: &impl AsFd) {
        if self.limit_bytes >= UNCAPPED_SOCKET_BUDGET_BYTES_MIN {
            return;
        }
        let bytes = (self.limit_bytes / 128).max(RESPONSE_LIMIT_BYTES_MIN) as libc::c_int;
        let (descriptor, len) = (socket.as_fd().as_raw_fd(), size_of_val(&bytes) as libc::socklen_t);
        // SAFETY: the descriptor is open, and the value is an int of the given length that outlives the call.
        // A failure leaves the kernel's default.
        unsafe {
            libc::setsockopt(
                descriptor,
                libc::IPPROTO_TCP,
                libc::TCP_NOTSENT_LOWAT,
                (&raw const bytes).cast(),
                len,
            );
        }
    }

    pub(super) fn has_listings(&self) -> bool {
        self.listing_bytes.get() > 0
    }

    /// Records that a connection's unsent responses have changed.
    pub(super) fn replace(&self, old: Charge, new: Charge) {
        self.used_bytes.set(self.used_bytes.get() - old.bytes + new.bytes);
        // ORDER: relaxed is sufficient, because the counters guard no data. Adding first admits no request in between.
        if let Some((counter, bytes)) = new.as_listing() {
            counter.fetch_add(bytes, Ordering::Relaxed);
            self.listing_bytes.set(self.listing_bytes.get() + bytes);
        }
        if let Some((counter, bytes)) = old.as_listing() {
            counter.fetch_sub(bytes, Ordering::Relaxed);
            self.listing_bytes.set(self.listing_bytes.get() - bytes);
        }
    }

    /// Returns how long a client may leave a response unread while `used_bytes` are in use, or `None` for no
    /// limit.
    pub(super) fn unread_timeout_ms(&self, used_bytes: usize) -> Option<u64> {
        let (low_budget_timeout_ms, exhausted_timeout_ms) = UNREAD_TIMEOUTS_MS;
        (used_bytes >= self.limit_bytes / 4 * 3).then_some(if used_bytes < self.limit_bytes {
            low_budget_timeout_ms
        } else {
            exhausted_timeout_ms
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_counts_for_the_node_and_leaves_the_allowance_for_records() {
        static NODE_BYTES: AtomicUsize = AtomicUsize::new(0);
        let (budget, mut charged) = (ResponseBudget::new(1 << 20), Charge::default());
        for (bytes, listed_bytes) in [(8 << 20, 8 << 20), (2 << 20, 2 << 20), (100, 0), (0, 0)] {
            let charge = Charge { bytes, listing: Some(&NODE_BYTES) };
            budget.replace(std::mem::replace(&mut charged, charge), charge);
            assert_eq!((budget.used_bytes(), NODE_BYTES.load(Ordering::Relaxed)), (bytes, listed_bytes));
            assert_eq!(budget.next_response_bytes_max(), ((1 << 20) - (bytes - listed_bytes)) / 2);
            assert_eq!(charge.unread_timeout_ms().is_some(), listed_bytes > 0);
            let after_fetch = Charge { bytes, listing: None }.followed_by(charge.listing);
            assert_eq!(after_fetch.listing.is_some(), listed_bytes == 0);
        }
    }

    #[test]
    fn responses_that_are_never_read_stay_within_one_and_a_half_limits() {
        let records = |bytes| Charge { bytes, listing: None };
        let budget = ResponseBudget::new(8 << 20);
        assert_eq!((budget.next_response_bytes_max(), budget.unread_timeout_ms(0)), (4 << 20, None));
        (0..10_000).for_each(|_| budget.replace(records(0), records(budget.next_response_bytes_max())));
        let used = budget.used_bytes();
        assert!((12 << 20..(12 << 20) + RESPONSE_LIMIT_BYTES_MIN).contains(&used), "{used}");
        assert_eq!(
            (budget.next_response_bytes_max(), budget.unread_timeout_ms(used)),
            (0, Some(UNREAD_TIMEOUTS_MS.1))
        );
        budget.replace(records(used), records(7 << 20));
        assert_eq!(
            (budget.next_response_bytes_max(), budget.unread_timeout_ms(7 << 20)),
            (512 << 10, Some(UNREAD_TIMEOUTS_MS.0))
        );
    }
}
