//! Share groups on the shard that leads their partitions: tracks which member has acquired which records, and
//! the requests that wait for records.
//!
//! A *window* is the delivery state of one share group in one partition. A request modifies its windows
//! immediately. Its response waits until the share coordinators have committed the resulting state
//! (core/docs/safety.md, rule 32). Each window has at most one write in flight, and that write includes all
//! earlier changes. A fetch and the acknowledgements in the same request therefore cost one write. A failed
//! write is retried, never rolled back.
//!
//! `message` defines the requests from connections, `requests` serves them, `state` persists a window through
//! its coordinator, `reading` reads records from the partition log, and `dead_letters` writes the failed ones to
//! a dead-letter topic.

mod dead_letters;
mod message;
mod reading;
mod requests;
mod state;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_core_coordinator::Name;
use chronik_core_coordinator::share::dead_letters::DeadLetterBatch;
use chronik_core_coordinator::share::{Operation, ShareMessage};
use chronik_core_metadata::names::SHARE_STATE;
use chronik_core_metadata::snapshot::PartitionView;
use chronik_net_codec::ErrorCode;
use chronik_wal::partition::FileDone;
use chronik_wal::types::{NodeId, RaftGroupId};

use self::dead_letters::DeadLetterWriters;
pub(crate) use self::dead_letters::WRITE_TIMEOUT_MS as DEAD_LETTER_WRITE_TIMEOUT_MS;
pub use self::message::{Budget, ShareFetchParams, ShareItem, ShareRequest, ShareSlice, ShareStats};
use self::requests::PendingShareRequest;
use self::state::SharePartition;
use super::context::ShardContext;
use super::message::PeerMessage;

/// Maximum number of windows per shard. An idle window takes a few hundred bytes.
const WINDOWS_MAX: usize = 100_000;
/// Maximum number of windows that cache a chunk of a partition's files for their next fetches.
const CACHED_CHUNKS_MAX: usize = 64;

/// The share groups of one shard.
#[derive(Default)]
pub(super) struct ShareLeaders {
    /// The windows, by a number that is never reused. Timers, jobs and requests refer to a window by this
    /// number.
    partitions: BTreeMap<u64, SharePartition>,
    window_numbers: BTreeMap<(RaftGroupId, Name), u64>,
    pending: BTreeMap<u64, PendingShareRequest>,
    /// Windows that have pending work in this step.
    dirty_windows: BTreeSet<u64>,
    /// Windows that cache a chunk read from files, most recent last.
    windows_with_chunk: VecDeque<u64>,
    writers: DeadLetterWriters,
    stats: ShareStats,
}

impl ShareLeaders {
    /// Returns the number of a share group's window in a partition that this shard leads. Opens the window if
    /// needed, which requests its state from the coordinator.
    fn open(
        &mut self,
        context: &mut ShardContext,
        partition: RaftGroupId,
        group: &Name,
    ) -> Result<u64, ErrorCode> {
        let key = (partition, group.clone());
        if let Some(number) = self.window_numbers.get(&key).copied() {
            if self.partitions[&number].is_leader(context) {
                return Ok(number);
            }
            self.close(context, number, ErrorCode::NotLeaderOrFollower);
        }
        if !context.is_serving() || self.partitions.len() >= WINDOWS_MAX {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let number = context.allocate_number();
        self.partitions.insert(number, SharePartition::open(context, number, partition, group)?);
        self.window_numbers.insert(key, number);
        Ok(number)
    }

    /// Closes a window, and fails the requests that wait for it with `error`.
    fn close(&mut self, context: &mut ShardContext, number: u64, error: ErrorCode) {
        let Some(share_partition) = self.partitions.remove(&number) else { return };
        self.writers.active.remove(&number);
        self.window_numbers.remove(&(share_partition.partition, share_partition.key.group.clone()));
        share_partition
            .waiting_requests
            .iter()
            .for_each(|request| self.on_window_closed(context, *request, &share_partition, error));
    }

    /// Called when a partition has new records, a new log start or a new leader, or was removed.
    pub(super) fn on_partition_changed(&mut self, partition: RaftGroupId) {
        if !self.window_numbers.is_empty() {
            let windows = self.window_numbers.range((partition, Name::default())..);
            self.dirty_windows.extend(
                windows
                    .take_while(|((window_partition, _), _)| *window_partition == partition)
                    .map(|(_, number)| *number),
            );
        }
    }

    /// Closes all windows, because the shard is shutting down.
    pub(super) fn stop(&mut self, context: &mut ShardContext) {
        self.dirty_windows.extend(self.partitions.keys());
        self.run(context);
    }

    /// Handles the expired timer of a window or a request.
    pub(super) fn timer_due(&mut self, context: &mut ShardContext, number: u64) {
        self.dirty_windows.insert(number);
        self.advance(context, number, true);
    }

    /// Serves the requests that wait on changed windows, and persists those windows. Called once per step.
    pub(super) fn run(&mut self, context: &mut ShardContext) {
        while !self.dirty_windows.is_empty() {
            let windows = std::mem::take(&mut self.dirty_windows);
            self.run_windows(context, &windows);
        }
    }

    /// Advances each waiting request once, because that visits all its rows.
    fn run_windows(&mut self, context: &mut ShardContext, windows: &BTreeSet<u64>) {
        let mut windows_by_request = BTreeMap::<u64, Vec<u64>>::new();
        for &number in windows {
            let Some(share_partition) = self.partitions.get_mut(&number) else { continue };
            if !share_partition.is_leader(context) || share_partition.is_idle(context) {
                self.close(context, number, ErrorCode::NotLeaderOrFollower);
                continue;
            }
            share_partition.refresh_window(context);
            // ORDER: before the fetches, which would discard a chunk that was read for the dead letters.
            share_partition.advance_dead_letters(context, &mut self.writers, &mut self.stats);
            for request in &share_partition.waiting_requests {
                windows_by_request.entry(*request).or_default().push(number);
            }
        }
        for (request, numbers) in windows_by_request {
            let mut changed = numbers.iter().filter_map(|number| self.partitions.get(number));
            let has_records = changed.any(|one| one.deliverable_range(context).is_some());
            self.advance(context, request, has_records);
        }
        for number in windows {
            let Some(share_partition) = self.partitions.get_mut(number) else { continue };
            self.stats.exhausted += share_partition
                .window
                .as_mut()
                .map_or(0, |window| std::mem::take(&mut window.exhausted_count));
            share_partition.sync_with_coordinator(context);
        }
    }

    /// Handles a share coordinator's response to a read or a write.
    pub(super) fn on_response(
        &mut self,
        context: &mut ShardContext,
        partition: RaftGroupId,
        response: ShareMessage,
    ) {
        let Some(number) = self.window_numbers.get(&(partition, response.key.group.clone())).copied() else {
            return;
        };
        let Some(share_partition) = self.partitions.get_mut(&number) else { return };
        self.dirty_windows.insert(number);
        if response.operation == Operation::DeadLetters {
            share_partition.on_dead_letters_response(context, &response, &mut self.stats);
        } else if let Err(error) = share_partition.on_response(context, response) {
            self.close(context, number, error);
        }
    }

    /// Handles a batch that a helper thread has built for a dead-letter topic.
    pub(super) fn on_dead_letters_built(
        &mut self,
        context: &mut ShardContext,
        number: u64,
        dead_letters: DeadLetterBatch,
    ) {
        let Some(share_partition) = self.partitions.get_mut(&number) else { return };
        self.dirty_windows.insert(number);
        share_partition.on_dead_letters_built(context, dead_letters);
    }

    /// Handles a completed file read or file search.
    pub(super) fn job_done(&mut self, context: &mut ShardContext, number: u64, done: FileDone) {
        let Some(share_partition) = self.partitions.get_mut(&number) else { return };
        self.dirty_windows.insert(number);
        let outcome = share_partition.job_done(context, done);
        share_partition.outbox.on_read_done(outcome.is_ok(), context.now.mono_ms);
        if let Err(error) = outcome {
            let waiting = share_partition.waiting_requests.clone();
            return waiting.into_iter().for_each(|request| self.on_read_failed(request, number, error));
        }
        self.windows_with_chunk.retain(|other| *other != number);
        self.windows_with_chunk.push_back(number);
        if self.windows_with_chunk.len() > CACHED_CHUNKS_MAX
            && let Some(oldest) =
                self.windows_with_chunk.pop_front().and_then(|oldest| self.partitions.get_mut(&oldest))
        {
            oldest.chunk = None;
        }
    }

    /// Responds to a group coordinator's request for a partition's high watermark.
    pub(super) fn report_high_watermark(
        context: &mut ShardContext,
        to: NodeId,
        partition: RaftGroupId,
        request: &ShareMessage,
    ) {
        let response = match context.leader_partition(partition) {
            Ok((partition, _)) => {
                ShareMessage { end_offset: partition.high_watermark.0, ..request.reply(ErrorCode::None) }
            }
            Err(error) => request.reply(error),
        };
        context.send_share_response(to, response);
    }

    /// Returns the statistics for the admin endpoint.
    pub(super) fn stats(&self) -> ShareStats {
        let locks = self
            .partitions
            .values()
            .flat_map(|share_partition| &share_partition.window)
            .flat_map(|window| window.locks());
        ShareStats {
            windows: self.partitions.len() as u64,
            locked: locks.map(|(count, _)| count.unsigned_abs()).sum(),
            ..self.stats
        }
    }
}

impl ShardContext {
    /// Sends a request about a share group's state to the node that can serve it. The response is addressed
    /// to the partition `requester`. If no such node is reachable, `requester` gets an error response.
    pub(super) fn send_share_request(&mut self, requester: RaftGroupId, mut message: ShareMessage) {
        message.asker = requester.0.cast_signed();
        let key = &message.key;
        let view = match message.operation {
            Operation::End => self.snapshot.partition(&key.topic_id, key.partition),
            _ => {
                self.snapshot.coordinator_partition(SHARE_STATE, &key.coordinator_key()).map(|(_, view)| view)
            }
        };
        match view.and_then(|view| Some((view.group, self.reachable_leader(view)?))) {
            Some((group, node)) => self.send_to_node(node, PeerMessage::Share { group, message }),
            None => self.send_share_response(self.node, message.reply(ErrorCode::CoordinatorNotAvailable)),
        }
    }

    /// Returns the leader of a partition if it is this node or a node that is up.
    fn reachable_leader(&self, view: &PartitionView) -> Option<NodeId> {
        Some(view.leader?.node).filter(|node| *node == self.node || self.nodes_up.contains(node))
    }

    pub(super) fn send_share_response(&mut self, to: NodeId, message: ShareMessage) {
        self.send_to_node(
            to,
            PeerMessage::Share { group: RaftGroupId(message.asker.cast_unsigned()), message },
        );
    }
}

#[doc(hidden)]
pub use crate::former::names::shares::*;
