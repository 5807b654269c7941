//! Collects the outcomes of one fetch, on the connection's shard. Idle partitions are answered from their
//! summaries, and so are those whose new batches came with their marks. The others are read by their shards, as are those that
//! change while the fetch waits.
//!
//! The parts of a fetch share a count of the available bytes. As soon as one part replies, the others stop
//! waiting, so a fetch from many shards waits no longer than a fetch from one.
//!
//! If the shards could together exceed the response's size limit, they defer their large reads. Only the reads that fit
//! are then requested, in a second round.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use chronik_net::codec::ErrorCode;
use chronik_net::rt::clock;
use chronik_net::rt::event::OneShotReceiver;
use chronik_net::rt::executor::sleep;
use chronik_wal::batch;
use chronik_wal::types::{RaftGroupId, ShardId};

use super::watches::{ConnectionWatch, SessionPosition};
use crate::handlers::context::{HandlerContext, resolve_key};
use crate::handlers::data::fetch_session::{PartitionFetchParams, PartitionKey};
use crate::handlers::gather::slice_for;
use crate::metadata::snapshot::Snapshot;
use crate::metrics::ShardMetrics;
use crate::runtime::router::Router;
use crate::shard::clients::{Demand, Grant, Handover, grant};
use crate::shard::message::{Call, DeferredReads, FetchItem, FetchOutcome, FetchSlice, Reply, Request};

/// A fetch that waits for many bytes gets a part for each change. Beyond this number of parts, it has all its
/// partitions read and waits on their shards.
const SLICES_MAX: usize = 64;

/// The wait for marks while other parts keep the fetch's deadline, which tiered storage may extend.
const OPEN_ENDED_WAIT_MS: u32 = 60_000;

/// A fetch waits for further marks for `produce.coalescing.ms` divided by this number.
const COALESCING_DIVISOR: u32 = 8;

/// A partition that the response may report.
pub(super) struct Entry {
    /// The partition's slot in the session, or its index in a full request.
    pub(super) slot: u64,
    pub(super) key: PartitionKey,
    /// `None` if the partition is unknown or not authorized.
    pub(super) item: Option<FetchItem>,
    is_idle: bool,
    /// Set if the records came with marks. The partition's shard has then not counted them.
    handover: Option<Handover>,
}

/// A request to one shard.
struct PendingSlice {
    shard: ShardId,
    call: Call,
    entries: Vec<usize>,
    deferred: Option<DeferredReads>,
    reply: OneShotReceiver<Reply>,
}

/// The replies that have arrived together.
#[derive(Default)]
struct ReceivedReplies {
    has_outcomes: bool,
    has_changes: bool,
}

/// A fetch whose outcomes are being collected.
pub(super) struct PendingFetch {
    pub(super) watch: Box<ConnectionWatch>,
    pub(super) entries: Vec<Entry>,
    /// In the order of `entries`.
    pub(super) outcomes: Vec<FetchOutcome>,
    /// Whether the shard has refused to wait for marks, because it is overloaded or stopping.
    pub(super) is_rejected: bool,
    /// Whether the client's version gets no batch without records.
    pub(super) hides_empty_batches: bool,
    /// The limits of each part, without items.
    limits: FetchSlice,
    deadline_ms: u64,
    /// Whether some records came with marks, so that the response is due.
    has_handover: bool,
    /// Number of the fetch's partitions that no shard is reading.
    idle_count: usize,
    /// The slots that were added while waiting. The entries before theirs are sorted by slot.
    slots_added_while_waiting: BTreeSet<u64>,
    /// The sum of the size limits of the partitions that are read.
    requested_bytes: u64,
    /// The estimated bytes of the entries whose shards have deferred the read.
    deferred: BTreeMap<usize, u32>,
    unsent: Vec<(ShardId, Vec<usize>)>,
    pending_slices: Vec<PendingSlice>,
    change_wait: Option<PendingSlice>,
}

impl PendingFetch {
    /// Begins a fetch of `partition_count` partitions, of which `entry_count` will be added.
    pub(super) fn new(
        watch: Box<ConnectionWatch>,
        limits: FetchSlice,
        partition_count: usize,
        entry_count: usize,
    ) -> Self {
        let wait_ms = if limits.min_bytes == 0 { 0 } else { limits.max_wait_ms };
        Self {
            limits: FetchSlice {
                max_wait_ms: wait_ms,
                elsewhere: Some(watch.partitions.new_shared_fetch()),
                ..limits
            },
            watch,
            entries: Vec::with_capacity(entry_count),
            outcomes: Vec::with_capacity(entry_count),
            is_rejected: false,
            hides_empty_batches: false,
            deadline_ms: clock::monotonic_ms() + u64::from(wait_ms),
            has_handover: false,
            idle_count: partition_count,
            slots_added_while_waiting: BTreeSet::new(),
            requested_bytes: 0,
            deferred: BTreeMap::new(),
            unsent: Vec::new(),
            pending_slices: Vec::new(),
            change_wait: None,
        }
    }

    /// Adds a partition, given its Raft group or the reason to reject it.
    pub(super) fn add(
        &mut self,
        router: &Router,
        slot: u64,
        (key, params): (PartitionKey, PartitionFetchParams),
        group: Result<RaftGroupId, ErrorCode>,
    ) {
        let PartitionFetchParams { offset, max_bytes, current_epoch, last_fetched_epoch } = params;
        let item =
            group.map(|group| FetchItem { group, offset, max_bytes, current_epoch, last_fetched_epoch });
        self.entries.push(Entry { slot, key, item: item.ok(), is_idle: item.is_ok(), handover: None });
        let item = match item {
            Ok(item) => item,
            Err(error) => {
                // Report errors to the client immediately.
                (self.limits.max_wait_ms, self.deadline_ms) = (0, 0);
                return self.outcomes.push(FetchOutcome::rejected(error));
            }
        };
        if self.watch.owner_shards.len() < 2 && !self.watch.owner_shards.contains(&router.owner(item.group)) {
            self.watch.owner_shards.push(router.owner(item.group));
        }
        match self.watch.partitions.cached_empty_outcome(&item, self.limits.isolation, slot) {
            Some(outcome) => self.outcomes.push(outcome),
            None => {
                self.outcomes.push(unavailable());
                self.queue_read(router, self.entries.len() - 1);
            }
        }
    }

    /// Gives an idle entry the records that came with its marks, or else queues it for its shard.
    fn queue_read(&mut self, router: &Router, index: usize) {
        let entry = &mut self.entries[index];
        let Some(item) = entry.item.filter(|_| entry.is_idle) else { return };
        entry.is_idle = false;
        self.idle_count = self.idle_count.saturating_sub(1);
        // A fetch that goes on waiting would miss this partition's next change.
        if self.limits.min_bytes <= 1
            && let Some((outcome, handover)) = self.watch.partitions.take_handed_over(&item)
        {
            self.requested_bytes += outcome.bytes() as u64;
            (self.outcomes[index], entry.handover) = (outcome, Some(handover));
            self.has_handover = true;
            return;
        }
        self.outcomes[index] = unavailable();
        self.requested_bytes += u64::from(item.max_bytes);
        self.watch.partitions.begin_read(item.group);
        slice_for(&mut self.unsent, router.owner(item.group), Vec::new).push(index);
    }

    /// Sends the queued entries to their shards. Unless `is_last`, also waits for the other partitions' marks.
    pub(super) fn send(&mut self, router: &Router, is_last: bool) {
        self.watch.partitions.drop_unread();
        // On one shard, a read wakes no other thread.
        self.watch.partitions.set_wants_batches(
            self.limits.min_bytes <= 1
                && self.watch.owner_shards.iter().any(|owner| *owner != router.shard()),
        );
        for (shard, entries) in std::mem::take(&mut self.unsent) {
            self.pending_slices.push(self.send_slice(router, shard, entries, self.limits.max_wait_ms));
        }
        let wait_ms =
            if self.pending_slices.is_empty() { self.limits.max_wait_ms } else { OPEN_ENDED_WAIT_MS };
        if !is_last && self.idle_count > 0 && wait_ms > 0 && !self.has_handover {
            self.change_wait = Some(self.send_slice(router, router.shard(), Vec::new(), wait_ms));
        }
    }

    fn send_slice(
        &self,
        router: &Router,
        shard: ShardId,
        entries: Vec<usize>,
        max_wait_ms: u32,
    ) -> PendingSlice {
        let items = entries.iter().filter_map(|index| self.entries[*index].item).collect();
        let mut slice = FetchSlice { items, max_wait_ms, ..self.limits.clone() };
        let may_exceed_limit =
            self.watch.owner_shards.len() > 1 && self.requested_bytes > u64::from(slice.max_bytes);
        let deferred = (may_exceed_limit && !entries.is_empty())
            .then(|| slice.defer_large_reads(self.limits.max_bytes / u32::from(router.shard_count())));
        PendingSlice { deferred, ..self.request(router, shard, entries, slice) }
    }

    fn request(
        &self,
        router: &Router,
        shard: ShardId,
        entries: Vec<usize>,
        slice: FetchSlice,
    ) -> PendingSlice {
        let request = match self.watch.rack.clone() {
            Some(rack) => Request::FetchFrom { slice, rack },
            None => Request::Fetch(slice),
        };
        let (call, reply) = router.request(shard, request);
        PendingSlice { shard, call, entries, deferred: None, reply }
    }

    /// Waits until the response is due and every part has replied. `next_position` is set for an incremental fetch.
    pub(super) async fn complete(
        &mut self,
        context: &HandlerContext,
        snapshot: &Snapshot,
        next_position: Option<SessionPosition>,
    ) {
        let mut is_response_due = self.has_handover;
        if is_response_due {
            self.end_waits(&context.router);
        }
        while !self.pending_slices.is_empty() || self.change_wait.is_some() {
            let replies = std::future::poll_fn(|task_context| self.poll_replies(task_context)).await;
            if is_response_due {
                continue;
            }
            is_response_due = replies.has_outcomes || self.is_rejected || self.limits.has_min_bytes();
            if replies.has_changes {
                if !is_response_due && self.limits.min_bytes <= 1 {
                    self.let_marks_accumulate(context).await;
                }
                let left_ms = self.deadline_ms.saturating_sub(clock::monotonic_ms());
                self.limits.max_wait_ms = u32::try_from(left_ms).unwrap_or(u32::MAX);
                self.queue_changed(context, snapshot, next_position);
                is_response_due |= self.has_handover;
                self.send(&context.router, is_response_due);
            }
            if is_response_due {
                self.end_waits(&context.router);
            }
        }
        self.read_deferred(&context.router).await;
    }

    /// Waits a moment after the first mark, unless that has proved useless. The shards of one Produce request commit almost
    /// together, and the later ones would otherwise cost another fetch.
    async fn let_marks_accumulate(&mut self, context: &HandlerContext) {
        let (watch, wait) =
            (&mut self.watch, Duration::from_millis(context.coalescing_ms()) / COALESCING_DIVISOR);
        let count = watch.partitions.mark_count();
        if count > 0 && watch.owner_shards.len() > 1 && !wait.is_zero() && watch.skips.should_try() {
            sleep(wait).await;
            watch.skips.record(watch.partitions.mark_count() > count);
        }
    }

    /// Makes every part reply with what it has.
    fn end_waits(&mut self, router: &Router) {
        for pending_slice in self.pending_slices.iter().chain(&self.change_wait.take()) {
            router.notify(pending_slice.shard, Request::FetchNow { fetch: pending_slice.call });
        }
    }

    /// Has the deferred reads done that fit into the response. Others follow while the response is empty or a read has
    /// failed, so that such a partition holds up no other.
    async fn read_deferred(&mut self, router: &Router) {
        while !self.deferred.is_empty() {
            self.send_grants(router);
            let granted = Vec::from_iter(self.pending_slices.iter().flat_map(|part| &part.entries).copied());
            while !self.pending_slices.is_empty() {
                std::future::poll_fn(|task_context| self.poll_replies(task_context)).await;
            }
            let outcomes = &self.outcomes;
            let has_failed = granted.iter().any(|index| outcomes[*index].must_complete_now());
            if !has_failed && outcomes.iter().any(|outcome| !outcome.records.is_empty()) {
                return;
            }
            self.deferred.retain(|index, _| {
                !outcomes[*index].must_complete_now() && outcomes[*index].records.is_empty()
            });
        }
    }

    fn send_grants(&mut self, router: &Router) {
        let demands = self.entries.iter().zip(&self.outcomes).enumerate().map(|(index, (entry, outcome))| {
            match self.deferred.get(&index).zip(entry.item) {
                Some((bytes, item)) => Demand::Deferred { bytes: *bytes, max_bytes: item.max_bytes },
                None => Demand::Read(outcome.bytes()),
            }
        });
        let mut parts: Vec<(ShardId, Vec<(Grant, FetchItem)>)> = Vec::new();
        for grant in grant(demands, self.limits.max_bytes) {
            let Some(item) = self.entries[grant.index].item else { continue };
            let item = FetchItem { max_bytes: grant.max_bytes, ..item };
            slice_for(&mut parts, router.owner(item.group), Vec::new).push((grant, item));
            self.outcomes[grant.index] = unavailable();
            // Any other read may find a batch that exceeds its limit, and succeed as the first of a later round.
            if grant.is_first {
                self.deferred.remove(&grant.index);
            }
        }
        for (shard, part) in parts {
            let is_first = part.iter().any(|(grant, _)| grant.is_first);
            let (entries, items) = part.into_iter().map(|(grant, item)| (grant.index, item)).unzip();
            let slice = self.limits.granted(items, is_first);
            self.pending_slices.push(self.request(router, shard, entries, slice));
        }
    }

    /// Counts the records that came with marks and are in the response.
    pub(super) fn count_handovers(&self, metrics: &ShardMetrics) {
        for (entry, outcome) in self.entries.iter().zip(&self.outcomes).filter(|_| self.has_handover) {
            entry.handover.iter().for_each(|handover| handover.count_delivered(outcome, metrics));
        }
    }

    /// Removes all records, and refunds them.
    pub(super) fn discard_records(&mut self, router: &Router) {
        let records = self
            .outcomes
            .iter_mut()
            .map(|outcome| std::mem::take(&mut outcome.records))
            .enumerate()
            .collect();
        self.refund(router, records);
    }

    /// Tells the shards of the records of these entries that the response leaves out, so that they do not count as traffic.
    pub(super) fn refund(&self, router: &Router, records: Vec<(usize, Vec<Bytes>)>) {
        let mut parts = Vec::new();
        for (index, chunks) in records.into_iter().filter(|(_, chunks)| !chunks.is_empty()) {
            let Entry { item: Some(FetchItem { group, .. }), handover: None, .. } = self.entries[index]
            else {
                continue;
            };
            let bytes = chunks.iter().map(|chunk| chunk.len() as u64).sum();
            slice_for(&mut parts, router.owner(group), Vec::new).push((group, bytes));
        }
        for (shard, undelivered) in parts {
            router.notify(shard, Request::Fetch(FetchSlice::refund(undelivered)));
        }
    }

    fn poll_replies(&mut self, task_context: &mut Context<'_>) -> Poll<ReceivedReplies> {
        let mut replies = ReceivedReplies::default();
        self.pending_slices.retain_mut(|pending_slice| {
            let Poll::Ready(reply) = Pin::new(&mut pending_slice.reply).poll(task_context) else {
                return true;
            };
            replies.has_outcomes = true;
            let Some(Reply::Fetch(outcomes)) = reply else { return false };
            for (index, mut outcome) in pending_slice.entries.iter().zip(outcomes) {
                if self.hides_empty_batches {
                    outcome
                        .records
                        .retain(|chunk| !batch::peek(chunk).is_ok_and(|info| info.is_without_records()));
                }
                if let Some(item) = self.entries[*index].item {
                    self.watch.partitions.end_read(item, &outcome);
                }
                self.outcomes[*index] = outcome;
            }
            let deferred = pending_slice.deferred.as_ref().and_then(|deferred| deferred.get());
            for (position, bytes) in deferred.into_iter().flatten() {
                self.deferred.insert(pending_slice.entries[*position], *bytes);
            }
            false
        });
        if let Some(Poll::Ready(reply)) = self
            .change_wait
            .as_mut()
            .map(|pending_slice| Pin::new(&mut pending_slice.reply).poll(task_context))
        {
            self.is_rejected = !matches!(reply, Some(Reply::Fetch(_)));
            (self.change_wait, replies.has_changes) = (None, true);
        }
        if replies.has_outcomes || replies.has_changes { Poll::Ready(replies) } else { Poll::Pending }
    }

    /// Queues the partitions that were marked while the fetch waited.
    fn queue_changed(
        &mut self,
        context: &HandlerContext,
        snapshot: &Snapshot,
        next_position: Option<SessionPosition>,
    ) {
        let sessions = context.sessions.borrow();
        // If another connection has continued the session, it may hold partitions that were never authorized.
        let session = next_position
            .filter(|next_position| sessions.is_next_epoch(next_position.id, next_position.epoch))
            .map(|next_position| next_position.id);
        let mut slots = self.watch.partitions.take_changed();
        if self.pending_slices.len() >= SLICES_MAX {
            slots = session.map_or_else(
                || self.entries.iter().map(|entry| entry.slot).collect(),
                |id| sessions.slots(id),
            );
        }
        slots.sort_unstable();
        for slot in slots {
            let sorted = &self.entries[..self.entries.len() - self.slots_added_while_waiting.len()];
            if let Ok(index) = sorted.binary_search_by_key(&slot, |entry| entry.slot) {
                self.queue_read(&context.router, index);
            } else if let Some(partition) = session.and_then(|id| sessions.partition(id, slot))
                && self.slots_added_while_waiting.insert(slot)
            {
                // An idle partition was authorized under the same ACLs as this request.
                let group = resolve_key(snapshot, &partition.0);
                self.add(&context.router, slot, partition, group);
                self.queue_read(&context.router, self.entries.len() - 1);
            }
        }
    }
}

/// Returns the outcome of a partition whose shard cannot serve the request.
fn unavailable() -> FetchOutcome {
    FetchOutcome::rejected(ErrorCode::NotLeaderOrFollower)
}
