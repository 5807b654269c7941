//! A consumer at the end of every partition of one shard, which skips unchanged partitions as a connection does.
//!
//! After every shard step, each outcome that it would take from a summary is compared with a full scan, and it
//! must have been woken if a partition was marked. So are the batches that marks hand to it. It draws no random numbers.

use std::collections::BTreeMap;

use chronik_core_shard::clients::FetchWatch;
use chronik_core_shard::message::{Call, FetchItem, FetchOutcome, FetchSlice, Isolation, Reply, Request};
use chronik_core_shard::partition::read::{LeaderLog, ReadParams, Source};
use chronik_core_shard::{Event, Now, Outputs, Shard};
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{RaftGroupId, ShardId};

use super::requests::fetch_item;

/// The ids of its two requests, above those of all other clients.
const READ_CALL_ID: u64 = u64::MAX;
const WAIT_CALL_ID: u64 = u64::MAX - 1;

const FETCH_INTERVAL_MS: u64 = 20;
const ISOLATION: Isolation = Isolation::ReadCommitted;

/// The consumer's state.
#[derive(Default)]
pub(crate) struct IdleConsumer {
    watch: FetchWatch,
    /// Whether it has a rack, so that followers serve it.
    has_rack: bool,
    /// The partitions that a fetch would skip, with their summaries.
    idle_partitions: BTreeMap<RaftGroupId, (FetchItem, FetchOutcome)>,
    in_flight_items: Vec<FetchItem>,
    is_waiting: bool,
    next_fetch_ms: u64,
    /// The number of outcomes that it has taken from marks.
    pub(crate) handover_count: u64,
}

impl IdleConsumer {
    pub(crate) fn new(has_rack: bool, wants_batches: bool) -> Self {
        let watch = FetchWatch::default();
        watch.set_wants_batches(wants_batches);
        Self { watch, has_rack, ..Self::default() }
    }

    /// Reads the partitions that have no summary, and waits for marks.
    pub(crate) fn fetch(&mut self, shard: &mut Shard, origin: ShardId, now: Now) {
        if now.mono_ms < self.next_fetch_ms || !self.in_flight_items.is_empty() {
            return;
        }
        self.next_fetch_ms = now.mono_ms + FETCH_INTERVAL_MS;
        let changed = shard
            .partitions()
            .values()
            .filter(|partition| !self.idle_partitions.contains_key(&partition.group));
        self.in_flight_items =
            changed.map(|partition| fetch_item(partition.group, partition.high_watermark.0)).collect();
        self.in_flight_items.iter().for_each(|item| self.watch.begin_read(item.group));
        let read =
            (!self.in_flight_items.is_empty()).then(|| (READ_CALL_ID, self.in_flight_items.clone(), 0));
        let wait =
            (!std::mem::replace(&mut self.is_waiting, true)).then(|| (WAIT_CALL_ID, Vec::new(), u32::MAX));
        for (id, items, max_wait_ms) in read.into_iter().chain(wait) {
            let shared_fetch = Some(self.watch.new_shared_fetch());
            let slice = FetchSlice {
                min_bytes: 1,
                max_bytes: 1,
                max_wait_ms,
                isolation: ISOLATION,
                items,
                elsewhere: shared_fetch,
            };
            let request = match self.has_rack {
                true => Request::FetchFrom { slice, rack: "nearby".into() },
                false => Request::Fetch(slice),
            };
            shard.handle(Event::Request { call: Call { origin, id }, request }, now);
        }
    }

    /// Takes its replies out of a step's outputs, and checks the summaries. Returns how many it compared.
    pub(crate) fn check(&mut self, shard: &Shard, outputs: &mut Outputs) -> u64 {
        for (call, reply) in outputs.replies.extract_if(.., |(call, _)| call.id >= WAIT_CALL_ID) {
            match (call.id, reply) {
                (WAIT_CALL_ID, _) => self.is_waiting = false,
                (_, Reply::Fetch(outcomes)) => self.cache_empty_outcomes(&outcomes),
                _ => self.in_flight_items.clear(),
            }
        }
        let compared_fields = |outcome: &FetchOutcome| {
            (outcome.error, outcome.high_watermark, outcome.last_stable_offset, outcome.log_start_offset)
        };
        let mut handed_over = Vec::new();
        for tag in self.watch.take_changed() {
            assert!(!self.is_waiting, "Raft group {tag} was marked, but the waiting fetch was not woken");
            let Some((item, _)) = self.idle_partitions.remove(&RaftGroupId(tag)) else { continue };
            let item = FetchItem { max_bytes: u32::MAX, ..item };
            if let Some((outcome, _)) = self.watch.take_handed_over(&item) {
                handed_over.push((item, outcome));
            }
        }
        self.watch.drop_unread();
        for (item, outcome) in handed_over {
            let read = self.read(shard, &item).filter(|_| !shard.driver().has_work());
            let is_same = |read: Source| matches!(read, Source::Memory(read) if compared_fields(&read) == compared_fields(&outcome) && read.records == outcome.records && read.aborted.is_empty());
            assert!(
                read.is_none_or(is_same),
                "a read would not return the batches that were handed over: {item:?}"
            );
            self.cache_empty_outcome(item, &outcome);
            self.handover_count += 1;
        }
        // Raft reports a change of leadership only when it has visited the Raft group.
        if shard.driver().has_work() {
            return 0;
        }
        for (item, cached_outcome) in self.idle_partitions.values() {
            let scanned = self.scan(shard, item).as_ref().map(compared_fields);
            assert_eq!(
                Some(compared_fields(cached_outcome)),
                scanned,
                "a fetch would skip a changed partition: {item:?}, {:?}",
                shard.driver().leadership(item.group)
            );
        }
        self.idle_partitions.len() as u64
    }

    fn cache_empty_outcomes(&mut self, outcomes: &[FetchOutcome]) {
        for (item, outcome) in std::mem::take(&mut self.in_flight_items).into_iter().zip(outcomes) {
            self.watch.end_read(item, outcome);
            self.cache_empty_outcome(item, outcome);
        }
    }

    fn cache_empty_outcome(&mut self, item: FetchItem, outcome: &FetchOutcome) {
        let next = FetchItem { offset: outcome.last_stable_offset, ..item };
        let idle = self.watch.cached_empty_outcome(&next, ISOLATION, item.group.0);
        self.idle_partitions.extend(idle.map(|idle| (item.group, (next, idle))));
    }

    /// Reads a partition. Returns `None` if it has records for the item, or cannot respond at once.
    fn scan(&self, shard: &Shard, item: &FetchItem) -> Option<FetchOutcome> {
        if let Source::Done(outcome) = self.read(shard, item)? { Some(outcome) } else { None }
    }

    fn read(&self, shard: &Shard, item: &FetchItem) -> Option<Source> {
        let (partition, driver) = (shard.partitions().get(&item.group)?, shard.driver());
        let leadership = driver.leadership(item.group)?;
        let log = LeaderLog {
            term: leadership.term(),
            tail: driver.tail(item.group)?,
            end: driver.log_end_offset(item.group)?,
        };
        let read_params =
            ReadParams { isolation: ISOLATION, max_bytes: item.max_bytes as usize, at_least_one: true };
        match leadership {
            _ if partition.has_uncommitted_acks() => None,
            Leadership::Leader { .. } => Some(partition.read(item, &read_params, &log)),
            Leadership::Follower { .. } if self.has_rack => {
                Some(partition.read_follower(item, &read_params, &log))
            }
            _ => None,
        }
    }
}
