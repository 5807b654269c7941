//! Fetch on the shard that owns the partitions: reads records, and waits for more if there are too few.
//!
//! A waiting fetch is registered with each of its partitions. When a high watermark moves, only that
//! partition is read again. The decision to wait and the registration happen in one step on the owning shard,
//! so no wake-up is lost. Records below the tail are read by a helper thread, and the fetch is evaluated when
//! its last read completes. Batches that compaction has emptied are skipped (`skipping.rs`). A backlog is
//! read ahead (`read_ahead.rs`). Tiered records come from a cache, and a fetch waits for them as it does for new
//! records (`remote.rs`). Partitions that have not changed are not read at all (`watch.rs`, `waking.rs`), nor are those whose new
//! batches a consumer was handed (`appended.rs`). Shards share
//! the size limit of a response (`deferral.rs`, `grants.rs`). No partition keeps another from its records (`displaced.rs`).

mod appended;
mod available_bytes;
mod deferral;
mod displaced;
mod grants;
mod read_ahead;
mod remote;
mod skipping;
mod traffic;
mod waking;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use chronik_net_codec::ErrorCode;
use chronik_raft::leadership::Leadership;
use chronik_wal::partition::{FileDone, FilesError, ReadBatches};
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId};

use self::available_bytes::SegmentRemainder;
use self::deferral::{DeferredRead, ReadPosition};
pub use self::grants::{Demand, Grant, grant, take_excess, trim};
pub(super) use self::read_ahead::ReadAheads;
use self::remote::read_remote;
use self::skipping::{MARKER_BYTES, gap_batch, needs_gap_marker, remove_empty_batches, skip_to};
pub(super) use self::traffic::FetchTraffic;
pub use self::watch::{FetchWatch, Handover};
use crate::clients::ClientRequests;
use crate::context::ShardContext;
use crate::message::{Call, FetchItem, FetchOutcome, FetchSlice, LeaderHint, Reply, Request};
use crate::partition::Partition;
use crate::partition::read::{LeaderLog, ReadParams, Source};
use crate::{Job, JobOwner, Timer};

/// Maximum size of one file read, so that little data is loaded for a slow client.
const FILE_READ_BYTES_MAX: usize = 1 << 20;

/// A read from files for one item of a fetch.
#[derive(Clone, Copy, Debug)]
struct FileRead {
    fetch: u64,
    item: usize,
    group: RaftGroupId,
    from: KafkaOffset,
    below: KafkaOffset,
    max_bytes: usize,
    at_least_one: bool,
}

/// A fetch that is being read, or waits for records.
#[derive(Debug)]
pub struct PendingFetch {
    call: Call,
    slice: FetchSlice,
    /// The client's rack, which may be empty. `None` for a Fetch version without racks.
    rack: Option<Arc<str>>,
    outcomes: Vec<FetchOutcome>,
    /// Bytes that count towards `min_bytes`, per item.
    available_bytes: Vec<u64>,
    /// The sum of `available_bytes` as last published to the other shards.
    published_bytes: u64,
    reads_in_flight: usize,
    /// This fetch's contribution to the shard's `fetch_bytes`.
    held_bytes: u64,
    deadline_ms: u64,
    is_registered: bool,
    is_expedited: bool,
    /// Items to read again, because their segment was deleted or had no visible records.
    items_to_reread: Vec<usize>,
    /// Items whose offset has been advanced past empty batches.
    advanced_items: BTreeSet<usize>,
    /// The size and the next offset of each item's last read from a file.
    file_reads: BTreeMap<usize, (usize, KafkaOffset)>,
    /// The items whose present outcome takes its records from a file.
    file_items: BTreeSet<usize>,
    deferred_reads: BTreeMap<usize, DeferredRead>,
    /// The items after the first file read that have not been considered for another read.
    displaced_items: Range<usize>,
}

impl PendingFetch {
    fn bytes(&self) -> usize {
        self.outcomes.iter().map(FetchOutcome::bytes).sum()
    }

    /// Returns the bytes that this shard and the other shards have found for the request.
    fn publish_available_bytes(&mut self) -> u64 {
        let found = self.available_bytes.iter().fold(0, |sum: u64, bytes| sum.saturating_add(*bytes));
        let before = std::mem::replace(&mut self.published_bytes, found);
        self.slice.elsewhere.as_ref().map_or(found, |shared| shared.update_found_bytes(before, found))
    }

    /// Returns the items that have found only empty batches, each with whether it gets a transaction marker.
    fn gap_items<'a>(
        &'a self,
        context: &'a ShardContext,
    ) -> impl Iterator<Item = (usize, &'a Partition, bool)> {
        self.advanced_items.iter().filter_map(|&index| {
            let (item, outcome) = (&self.slice.items[index], &self.outcomes[index]);
            let is_gap = outcome.error == ErrorCode::None
                && outcome.bytes() == 0
                && !self.deferred_reads.contains_key(&index);
            let partition = context.partitions.get(&item.group).filter(|_| is_gap)?;
            Some((
                index,
                partition,
                needs_gap_marker(partition, item.offset, self.slice.isolation, self.rack.is_some()),
            ))
        })
    }

    fn can_complete(&mut self, context: &ShardContext) -> bool {
        let marker_bytes =
            self.gap_items(context).filter(|(.., is_marker)| *is_marker).count() as u64 * MARKER_BYTES;
        self.is_expedited
            || context.now.mono_ms >= self.deadline_ms
            || self.outcomes.iter().any(FetchOutcome::must_complete_now)
            || self.publish_available_bytes().saturating_add(marker_bytes) >= u64::from(self.slice.min_bytes)
    }
}

impl ClientRequests {
    pub(crate) fn fetch(
        &mut self,
        context: &mut ShardContext,
        call: Call,
        mut slice: FetchSlice,
        rack: Option<Arc<str>>,
    ) {
        if let Some(undelivered) = slice.undelivered() {
            return self.fetch_traffic.refund(context, undelivered);
        }
        if self.is_full(context) {
            return context.reply(call, Reply::Unavailable);
        }
        if !context.is_serving() {
            return self.reject_fetch(context, call, &slice);
        }
        // A fetch may use half of the remaining fetch memory, so that some is always left for the next fetch.
        // The first batch is returned regardless of this limit.
        let allowance = context.limits.fetch_bytes_max.saturating_sub(self.fetch_bytes) / 2;
        slice.max_bytes = slice.max_bytes.min(u32::try_from(allowance.max(1)).unwrap_or(u32::MAX));
        if !slice.items.is_empty() {
            slice.min_bytes = slice.min_bytes.min(slice.max_bytes);
        }
        let number = context.allocate_number();
        let (mut used_bytes, mut is_empty) = (0, true);
        let mut reads = Vec::new();
        let mut outcomes = Vec::with_capacity(slice.items.len());
        let (mut advanced_items, mut deferred_reads) = (BTreeSet::new(), BTreeMap::new());
        for index in 0..slice.items.len() {
            let mut item = slice.items[index];
            let position = ReadPosition {
                slice: &slice,
                rack: rack.as_deref(),
                used_bytes,
                is_empty,
                is_only_read: false,
            };
            let (source, deferred) = self.read_or_defer(context, &mut item, position);
            let outcome = match source {
                Source::Done(outcome) | Source::Memory(outcome) | Source::Remote(outcome, _) => outcome,
                Source::Files { outcome, from, below } => {
                    let read = position.file_read((number, index), &item, from..below);
                    used_bytes += read.max_bytes.min(FILE_READ_BYTES_MAX);
                    is_empty = false;
                    reads.push(read);
                    outcome
                }
            };
            if std::mem::replace(&mut slice.items[index], item).offset != item.offset {
                advanced_items.insert(index);
            }
            if let Some(deferred) = deferred {
                deferred_reads.insert(index, deferred);
            }
            used_bytes += outcome.bytes();
            is_empty &= outcome.records.is_empty();
            outcomes.push(outcome);
        }
        let unconfirmed_groups = self.groups_needing_quorum_check(context, &slice, &outcomes);
        if !unconfirmed_groups.is_empty() {
            let request = match rack {
                Some(rack) => Request::FetchFrom { slice, rack },
                None => Request::Fetch(slice),
            };
            return self.wait_for_quorum_contact(context, call, request, unconfirmed_groups);
        }
        self.register_watcher(context, &slice);
        let has_changed_partitions =
            slice.awaited_notifications().is_some_and(|notifications| !notifications.wait(call));
        let deadline_ms = context.now.mono_ms + remote::effective_max_wait_ms(context, &slice);
        let displaced_items = reads.first().map_or(0..0, |read: &FileRead| read.item + 1..outcomes.len());
        let mut pending = PendingFetch {
            call,
            slice,
            rack,
            outcomes,
            available_bytes: Vec::new(),
            published_bytes: 0,
            reads_in_flight: 0,
            held_bytes: 0,
            deadline_ms,
            is_registered: false,
            is_expedited: has_changed_partitions,
            items_to_reread: Vec::new(),
            advanced_items,
            file_reads: BTreeMap::new(),
            file_items: BTreeSet::new(),
            deferred_reads,
            displaced_items,
        };
        let indexes = 0..pending.outcomes.len();
        pending.available_bytes =
            indexes.map(|index| self.found_bytes(context, &pending, index, None)).collect();
        self.fetches.insert(number, pending);
        self.fetch_calls.insert(call, number);
        reads.into_iter().for_each(|read| self.start_read(context, read));
        self.try_complete_fetch(context, number);
    }

    /// Returns the Raft groups for which the fetch offset is beyond the log end while this leader lacks
    /// quorum contact. The client may have read higher offsets from a newer leader, and OFFSET_OUT_OF_RANGE
    /// would make it reset its position (core/docs/safety.md, rule 23).
    fn groups_needing_quorum_check(
        &self,
        context: &ShardContext,
        slice: &FetchSlice,
        outcomes: &[FetchOutcome],
    ) -> BTreeSet<RaftGroupId> {
        let rejected =
            slice.items.iter().zip(outcomes).filter(|(_, out)| out.error == ErrorCode::OffsetOutOfRange);
        let items_beyond_log_end = rejected.map(|(item, _)| item).filter(|item| {
            context.driver.log_end_offset(item.group).is_some_and(|end| item.offset > end)
                && context.lacks_quorum_contact(item.group)
        });
        items_beyond_log_end.map(|item| item.group).collect()
    }

    /// Rejects a fetch because this node is shutting down, and reports the new leaders.
    fn reject_fetch(&mut self, context: &mut ShardContext, call: Call, slice: &FetchSlice) {
        let outcomes: Vec<_> =
            slice.items.iter().map(|item| self.not_leader_fetch_outcome(context, item.group)).collect();
        let has_leader_hint = outcomes.iter().any(|outcome| outcome.leader.is_some());
        context.reply(call, if has_leader_hint { Reply::Fetch(outcomes) } else { Reply::Unavailable });
    }

    fn not_leader_fetch_outcome(&self, context: &ShardContext, group: RaftGroupId) -> FetchOutcome {
        let mut rejected = FetchOutcome::rejected(ErrorCode::NotLeaderOrFollower);
        (rejected.leader, rejected.is_orphaned) = context.leader_hint_and_orphaned(group);
        rejected
    }

    /// Reads an item, advancing its offset as long as memory has only empty batches at that offset.
    fn read_visible(
        &self,
        context: &mut ShardContext,
        item: &mut FetchItem,
        params: &ReadParams,
        rack: Option<&str>,
    ) -> Source {
        loop {
            let mut source = self.read_item(context, item, params, rack);
            // A mirror would delete its copies of the records that only another replica has.
            if context.may_lack_records(item.group) {
                let (Source::Done(outcome)
                | Source::Memory(outcome)
                | Source::Files { outcome, .. }
                | Source::Remote(outcome, _)) = &mut source;
                outcome.log_start_offset = KafkaOffset(-1);
            }
            let skipped_to = match &mut source {
                Source::Memory(outcome) => remove_empty_batches(&mut outcome.records, item.offset),
                Source::Remote(outcome, below) => read_remote(context, item, params, *below, outcome),
                Source::Done(_) | Source::Files { .. } => None,
            };
            match skipped_to {
                Some(next) => skip_to(item, next),
                None => return source,
            }
        }
    }

    fn read_item(
        &self,
        context: &ShardContext,
        item: &FetchItem,
        params: &ReadParams,
        rack: Option<&str>,
    ) -> Source {
        let Some(partition) = context.partitions.get(&item.group) else {
            return Source::Done(FetchOutcome::rejected(context.missing_partition_error(item.group)));
        };
        if item.offset < partition.log_start && context.is_log_start_uncertain(item.group) {
            return Source::Done(FetchOutcome::rejected(ErrorCode::NotLeaderOrFollower));
        }
        if let (Some(Leadership::Follower { term, .. }), Some(tail), Some(rack)) =
            (context.driver.leadership(item.group), context.driver.tail(item.group), rack)
        {
            let log = LeaderLog { term, tail, end: partition.high_watermark };
            let source = partition.read_follower(item, params, &log);
            return match rack.is_empty() {
                true => self.check_rackless_follower_read(context, item.group, source),
                false => self.add_leader_hint(context, item.group, source),
            };
        }
        let (Some(Leadership::Leader { term }), Some(tail)) =
            (context.driver.leadership(item.group), context.driver.tail(item.group))
        else {
            return Source::Done(self.not_leader_fetch_outcome(context, item.group));
        };
        if let Some(preferred) = rack
            .filter(|rack| !rack.is_empty())
            .and_then(|rack| self.preferred_read_replica(context, partition, rack, item.offset))
        {
            let redirect = Source::Done(partition.redirect_to_replica(item, term, preferred));
            return self.add_leader_hint(context, item.group, redirect);
        }
        let end = context.driver.log_end_offset(item.group).unwrap_or_default();
        let source = partition.read(item, params, &LeaderLog { term, tail, end });
        self.add_leader_hint(context, item.group, source)
    }

    /// Checks a follower's read for a client without a rack, which takes this node for the leader. Some clients fail
    /// unless a former leader serves them, as Kafka's does. They are sent away if this replica may be falling behind.
    fn check_rackless_follower_read(
        &self,
        context: &ShardContext,
        group: RaftGroupId,
        mut source: Source,
    ) -> Source {
        let is_in_sync =
            context.partition_view(group).is_some_and(|view| view.in_sync.contains(&context.node));
        let (Source::Done(outcome)
        | Source::Memory(outcome)
        | Source::Remote(outcome, _)
        | Source::Files { outcome, .. }) = &mut source;
        if outcome.must_complete_now() || !is_in_sync || context.health.of(context.node).impairment.is_some()
        {
            return Source::Done(self.not_leader_fetch_outcome(context, group));
        }
        outcome.leader = context.leader_hint(group);
        source
    }

    /// Adds the current leader to the outcome if the client's leader epoch is stale.
    fn add_leader_hint(&self, context: &ShardContext, group: RaftGroupId, mut source: Source) -> Source {
        if let Source::Done(outcome) = &mut source
            && matches!(outcome.error, ErrorCode::FencedLeaderEpoch)
        {
            outcome.leader = match context.driver.leadership(group) {
                Some(Leadership::Leader { term }) => {
                    Some(LeaderHint { node: context.node, epoch: term.leader_epoch() })
                }
                _ => context.leader_hint(group),
            };
        }
        source
    }

    /// Returns an in-sync replica in the client's rack from which the client should fetch this offset.
    /// Returns `None` if this node is in the client's rack itself, or the rack-aware replica selector is
    /// disabled.
    fn preferred_read_replica(
        &self,
        context: &ShardContext,
        partition: &Partition,
        rack: &str,
        offset: KafkaOffset,
    ) -> Option<NodeId> {
        let brokers = &context.snapshot.brokers;
        let is_in_client_rack =
            |node: &NodeId| brokers.get(node).and_then(|broker| broker.rack.as_deref()) == Some(rack);
        if !context.config.rack_aware_replica_selector
            || is_in_client_rack(&context.node)
            // librdkafka asks the leader again after a follower's OFFSET_OUT_OF_RANGE, and needs that error from it.
            || !(partition.log_start..=partition.high_watermark).contains(&offset)
        {
            return None;
        }
        let in_sync = partition.in_sync.nodes().iter();
        let has_store = |node: &NodeId| !context.would_lose_store(partition.group, *node);
        in_sync
            .copied()
            .find(|node| is_in_client_rack(node) && context.nodes_up.contains(node) && has_store(node))
    }

    fn start_read(&mut self, context: &mut ShardContext, read: FileRead) {
        let FileRead { fetch, item, group, from, below, max_bytes, at_least_one } = read;
        let Some(partition) = context.partitions.get_mut(&group) else { return };
        partition.files_read_at_ms = Some(context.now.mono_ms);
        let Some(job) = partition.files.read_for_consumer(from, below, max_bytes, at_least_one) else {
            return;
        };
        if let Some(pending) = self.fetches.get_mut(&fetch) {
            pending.reads_in_flight += 1;
            pending.file_items.insert(item);
        }
        if !self.read_aheads.claim(read) {
            context.start_job(JobOwner::Fetch { fetch, item }, Job::File(job));
        }
    }

    /// Handles a completed file read.
    pub(crate) fn on_fetch_read(
        &mut self,
        context: &mut ShardContext,
        fetch: u64,
        index: usize,
        done: FileDone,
    ) {
        let FileDone::Read(result) = done else { return };
        self.on_item_read(context, fetch, index, Some(result));
    }

    /// Applies the result of a read. If `result` is `None`, the item is read again.
    fn on_item_read(
        &mut self,
        context: &mut ShardContext,
        fetch: u64,
        index: usize,
        result: Option<Result<ReadBatches, FilesError>>,
    ) {
        let Some(pending) = self.fetches.get_mut(&fetch) else { return };
        pending.reads_in_flight -= 1;
        // The item was read again meanwhile, and its new outcome lacks the aborted transactions of these batches.
        if !pending.file_items.contains(&index) {
            return self.try_complete_fetch(context, fetch);
        }
        // If tiered storage has replaced the segment meanwhile, the item may have been read again. Its list
        // of aborted transactions then does not match these batches.
        let is_remote =
            |item: &FetchItem| context.partitions.get(&item.group).is_some_and(|p| p.is_remote(item.offset));
        let result = result.filter(|_| !pending.slice.items.get(index).is_some_and(is_remote));
        let mut remainder = None;
        if let Some(outcome) = pending.outcomes.get_mut(index) {
            match result {
                Some(Ok(read))
                    if read.data.is_empty() && read.next_offset > pending.slice.items[index].offset =>
                {
                    skip_to(&mut pending.slice.items[index], read.next_offset);
                    pending.advanced_items.insert(index);
                    pending.items_to_reread.push(index);
                }
                Some(Ok(read)) => {
                    self.read_aheads.start_next(context, &pending.slice.items[index], &read);
                    remainder = Some(SegmentRemainder::of(&read));
                    pending.file_reads.insert(index, (read.data.len(), read.next_offset));
                    // A partition whose batch did not fit must not count as served, or it would never become the first.
                    outcome.records = Vec::from_iter(Some(read.data).filter(|data| !data.is_empty()));
                }
                // The segment was deleted meanwhile. Read the item again; its offset is then below the log
                // start.
                Some(Err(FilesError::Gone { .. })) | None => pending.items_to_reread.push(index),
                Some(Err(error)) => {
                    // The disk layer logs a lack of file descriptors itself, and the repair logs corruption.
                    if !error.is_out_of_descriptors() && !error.is_corruption() {
                        tracing::error!(%error, "reading a segment failed");
                    }
                    *outcome = FetchOutcome::rejected(ErrorCode::KafkaStorageError);
                }
            }
        }
        self.update_available_bytes(context, fetch, index, remainder);
        self.reread_items(context, fetch);
        self.try_complete_fetch(context, fetch);
    }

    /// Updates the bytes found for a fetch item after it was read again.
    fn update_available_bytes(
        &mut self,
        context: &mut ShardContext,
        fetch: u64,
        index: usize,
        remainder: Option<SegmentRemainder>,
    ) {
        let Some(pending) = self.fetches.get(&fetch) else { return };
        let found = self.found_bytes(context, pending, index, remainder);
        if let Some(pending) = self.fetches.get_mut(&fetch) {
            pending.available_bytes[index] = found;
        }
    }

    /// Returns the bytes of an item that count towards `min_bytes`. A deferred read counts like one that has returned a byte.
    fn found_bytes(
        &self,
        context: &ShardContext,
        pending: &PendingFetch,
        index: usize,
        remainder: Option<SegmentRemainder>,
    ) -> u64 {
        let (read_bytes, remainder) = match pending.deferred_reads.get(&index) {
            Some(deferred) => (1, deferred.remainder),
            None => (pending.outcomes[index].bytes(), remainder),
        };
        self.available_bytes(context, &pending.slice, &pending.slice.items[index], read_bytes, remainder)
    }

    fn reread_items(&mut self, context: &mut ShardContext, fetch: u64) {
        let Some(pending) = self.fetches.get_mut(&fetch) else { return };
        for index in std::mem::take(&mut pending.items_to_reread) {
            let group =
                self.fetches.get(&fetch).and_then(|pending| pending.slice.items.get(index)).map(|i| i.group);
            if let Some(group) = group {
                self.reread_partitions(context, fetch, &[group]);
            }
        }
    }

    pub(crate) fn try_complete_fetch(&mut self, context: &mut ShardContext, fetch: u64) {
        self.read_displaced(context, fetch);
        let Some(pending) = self.fetches.get_mut(&fetch) else { return };
        let reading_bytes =
            (pending.reads_in_flight * FILE_READ_BYTES_MAX).min(pending.slice.max_bytes as usize);
        let held_bytes = (pending.bytes() + reading_bytes) as u64;
        self.fetch_bytes =
            self.fetch_bytes + held_bytes - std::mem::replace(&mut pending.held_bytes, held_bytes);
        if pending.reads_in_flight > 0 {
            return;
        }
        if pending.can_complete(context) {
            return self.finish_fetch(context, fetch);
        }
        self.register_fetch(context, fetch);
    }

    fn register_fetch(&mut self, context: &mut ShardContext, fetch: u64) {
        let Some(pending) = self.fetches.get_mut(&fetch) else { return };
        if std::mem::replace(&mut pending.is_registered, true) {
            return;
        }
        let deadline_ms = pending.deadline_ms;
        for item in &pending.slice.items {
            if let Some(partition) = context.partitions.get_mut(&item.group) {
                partition.fetch_waiters.insert(fetch);
            }
        }
        context.set_timer(deadline_ms, Timer::Fetch(fetch));
    }

    fn finish_fetch(&mut self, context: &mut ShardContext, fetch: u64) {
        let Some(mut pending) = self.fetches.remove(&fetch) else { return };
        self.fetch_calls.remove(&pending.call);
        self.fetch_bytes -= pending.held_bytes;
        if let Some(notifications) = pending.slice.awaited_notifications() {
            notifications.stop_waiting();
        }
        // ORDER: filter the list of aborted transactions only when all reads have completed. A read in flight
        // could still return records that belong to those transactions.
        pending.outcomes.iter_mut().for_each(FetchOutcome::remove_later_aborted);
        let batches = pending.gap_items(context).filter_map(|(index, partition, is_marker)| {
            Some((index, gap_batch(partition, pending.slice.items[index].offset, is_marker)?))
        });
        for (index, batch) in batches.collect::<Vec<_>>() {
            pending.outcomes[index].records = vec![batch];
        }
        if pending.is_registered {
            context.timers.remove(&(pending.deadline_ms, Timer::Fetch(fetch)));
            for item in &pending.slice.items {
                if let Some(partition) = context.partitions.get_mut(&item.group) {
                    partition.fetch_waiters.remove(&fetch);
                }
            }
        }
        self.fetch_traffic.record(context, &pending);
        pending
            .slice
            .publish_deferred(pending.deferred_reads.iter().map(|(index, read)| (*index, read.bytes)));
        context.reply(pending.call, Reply::Fetch(pending.outcomes));
    }

    /// Completes a fetch with the available data, because it has timed out or another shard has found enough.
    pub(crate) fn force_complete_fetch(&mut self, context: &mut ShardContext, fetch: u64) {
        let Some(pending) = self.fetches.get_mut(&fetch) else { return };
        pending.is_expedited = true;
        self.try_complete_fetch(context, fetch);
    }

    /// Completes every fetch with the available data, because the node is shutting down.
    pub(crate) fn complete_fetches(&mut self, context: &mut ShardContext) {
        let fetches: Vec<u64> = self.fetches.keys().copied().collect();
        fetches.into_iter().for_each(|fetch| self.force_complete_fetch(context, fetch));
    }

    pub(crate) fn expedite_fetch(&mut self, context: &mut ShardContext, call: Call) {
        match self.fetch_calls.get(&call) {
            Some(number) => self.force_complete_fetch(context, *number),
            None => self.commit_waits.expedite(call),
        }
    }

    /// Reads the items of these Raft groups again, in request order. `groups` is sorted.
    fn reread_partitions(&mut self, context: &mut ShardContext, fetch: u64, groups: &[RaftGroupId]) {
        let Some(pending) = self.fetches.get(&fetch) else { return };
        let items = pending.slice.items.iter().enumerate();
        let indexes = items.filter(|(_, item)| groups.binary_search(&item.group).is_ok());
        let indexes: Vec<usize> = indexes.map(|(index, _)| index).collect();
        let mut bytes = pending.bytes();
        for index in indexes {
            bytes = self.read_item_again(context, fetch, index, bytes, false);
        }
    }

    /// Reads one item again. `bytes` is the total that the whole fetch holds or is reading. Returns the
    /// updated total.
    fn read_item_again(
        &mut self,
        context: &mut ShardContext,
        fetch: u64,
        index: usize,
        bytes: usize,
        is_only_read: bool,
    ) -> usize {
        let Some(pending) = self.fetches.get(&fetch) else { return bytes };
        let used_bytes = bytes - pending.outcomes[index].bytes();
        let (mut item, rack) = (pending.slice.items[index], pending.rack.as_deref());
        // An item that continues behind a gap does not lose its rank to the later ones.
        let is_empty = used_bytes == 0
            || pending.advanced_items.contains(&index)
                && pending.file_items.range(..index).next().is_none()
                && pending.outcomes[..index].iter().all(|outcome| outcome.records.is_empty());
        let position = ReadPosition { slice: &pending.slice, rack, used_bytes, is_empty, is_only_read };
        let (source, deferred) = self.read_or_defer(context, &mut item, position);
        let (outcome, read) = match source {
            Source::Done(outcome) | Source::Memory(outcome) | Source::Remote(outcome, _) => (outcome, None),
            Source::Files { outcome, from, below } => {
                (outcome, Some(position.file_read((fetch, index), &item, from..below)))
            }
        };
        let item_bytes = read.map_or(outcome.bytes(), |read| read.max_bytes.min(FILE_READ_BYTES_MAX));
        let Some(pending) = self.fetches.get_mut(&fetch) else { return bytes };
        if std::mem::replace(&mut pending.slice.items[index], item).offset != item.offset {
            pending.advanced_items.insert(index);
        }
        pending.outcomes[index] = outcome;
        pending.file_items.remove(&index);
        match deferred {
            Some(deferred) => pending.deferred_reads.insert(index, deferred),
            None => pending.deferred_reads.remove(&index),
        };
        match read {
            Some(read) => self.start_read(context, read),
            None => self.update_available_bytes(context, fetch, index, None),
        }
        used_bytes + item_bytes
    }
}
