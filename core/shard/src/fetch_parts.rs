//! The state that the parts of one Fetch request share, and the role of each part. The connection's shard creates them,
//! and the shards that own the partitions read them.
//!
//! Invariant: a part publishes its deferred reads once, before it replies.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use chronik_wal::types::RaftGroupId;

use crate::message::{FetchItem, FetchSlice, Isolation};
use crate::partition::watchers::ChangeNotifications;

/// The state that the parts of one fetch request share. With the total of the bytes that they have found, a
/// request that spans several shards completes under the same condition as a request on one shard. The shard
/// whose update makes the total reach `min_bytes` replies.
#[derive(Clone, Debug, Default)]
pub struct SharedFetch {
    found_bytes: Arc<AtomicU64>,
    /// The consumer's marks, if it skips unchanged partitions.
    notifications: Option<Arc<ChangeNotifications>>,
    role: Role,
}

#[derive(Clone, Debug, Default)]
enum Role {
    /// The part may fill the whole response.
    #[default]
    Whole,
    /// The part reads about this many bytes from memory, and defers its other reads.
    Deferring(u32, DeferredReads),
    /// The part does granted reads, none of which begins the response.
    Following,
    /// The part names the bytes that the response has left out. It reads nothing, and gets no reply.
    Refund(Arc<[(RaftGroupId, u64)]>),
}

/// The items whose reads a part has deferred, each with its estimated bytes. Internal.
#[doc(hidden)]
pub type DeferredReads = Arc<OnceLock<Vec<(usize, u32)>>>;

impl SharedFetch {
    pub(crate) fn with_notifications(notifications: Arc<ChangeNotifications>) -> Self {
        Self { notifications: Some(notifications), ..Self::default() }
    }

    /// Changes one part's contribution from `before` to `after` bytes, and returns the new total.
    pub(crate) fn update_found_bytes(&self, before: u64, after: u64) -> u64 {
        let change = after.wrapping_sub(before);
        self.found_bytes.fetch_add(change, Ordering::AcqRel).wrapping_add(change)
    }
}

impl FetchSlice {
    /// Returns whether the parts of the request have found `min_bytes` together.
    #[must_use]
    pub fn has_min_bytes(&self) -> bool {
        let found_bytes =
            self.elsewhere.as_ref().map_or(0, |shared| shared.found_bytes.load(Ordering::Acquire));
        found_bytes >= u64::from(self.min_bytes)
    }

    /// Makes this part defer its reads from files, and those from memory beyond `allowance_bytes`. Internal.
    #[doc(hidden)]
    pub fn defer_large_reads(&mut self, allowance_bytes: u32) -> DeferredReads {
        let deferred = DeferredReads::default();
        self.elsewhere.get_or_insert_default().role = Role::Deferring(allowance_bytes, deferred.clone());
        deferred
    }

    /// Returns a part of this request that does granted reads without waiting. `is_first` says whether its first item
    /// begins the response. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn granted(&self, items: Vec<FetchItem>, is_first: bool) -> Self {
        let elsewhere = (!is_first).then(|| SharedFetch { role: Role::Following, ..SharedFetch::default() });
        Self { min_bytes: 0, max_wait_ms: 0, items, elsewhere, ..*self }
    }

    /// Returns a part that tells a shard of the bytes of its partitions which the response has left out. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn refund(undelivered: Vec<(RaftGroupId, u64)>) -> Self {
        let elsewhere =
            Some(SharedFetch { role: Role::Refund(undelivered.into()), ..SharedFetch::default() });
        let isolation = Isolation::ReadUncommitted;
        Self { min_bytes: 0, max_bytes: 0, max_wait_ms: 0, isolation, items: Vec::new(), elsewhere }
    }

    fn role(&self) -> Option<&Role> {
        self.elsewhere.as_ref().map(|shared| &shared.role)
    }

    /// Returns the bytes that this part may read from memory, if it defers large reads.
    pub(crate) fn allowance_bytes(&self) -> Option<u32> {
        if let Role::Deferring(bytes, _) = self.role()? { Some(*bytes) } else { None }
    }

    pub(crate) fn publish_deferred(&self, reads: impl Iterator<Item = (usize, u32)>) {
        if let Some(Role::Deferring(_, deferred)) = self.role() {
            deferred.get_or_init(|| reads.collect());
        }
    }

    /// Returns whether this part's first batch is returned even if it exceeds the limits (KIP-74).
    pub(crate) fn may_exceed_limits(&self) -> bool {
        !matches!(self.role(), Some(Role::Following))
    }

    pub(crate) fn undelivered(&self) -> Option<&[(RaftGroupId, u64)]> {
        if let Role::Refund(undelivered) = self.role()? { Some(undelivered) } else { None }
    }

    pub(crate) fn notifications(&self) -> Option<&Arc<ChangeNotifications>> {
        self.elsewhere.as_ref()?.notifications.as_ref()
    }

    /// Returns the marks that this part waits for, which it does if it has no partitions.
    pub(crate) fn awaited_notifications(&self) -> Option<&Arc<ChangeNotifications>> {
        self.notifications().filter(|_| self.items.is_empty())
    }
}
