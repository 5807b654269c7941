//! The state of one share group in one partition that this shard leads: its window, and the reads and writes
//! that persist the window through its share coordinator.
//!
//! Invariants: at most one coordinator request is in flight, and it is repeated unchanged until it gets a
//! final response. The window is discarded at the end of the Raft term in which it was loaded.

use std::collections::BTreeSet;

use chronik_core_coordinator::Name;
use chronik_core_coordinator::modern::{DEAD_LETTERS_LEVEL, Kind, ShareSettings};
use chronik_core_coordinator::share::window::Window;
use chronik_core_coordinator::share::{Operation, ShareKey, ShareMessage, ShareState};
use chronik_net_codec::ErrorCode;
use chronik_wal::types::{KafkaOffset, RaftGroupId, Term};

use super::dead_letters::DeadLetterOutbox;
use super::reading::{Chunk, PendingRead};
use crate::Timer;
use crate::context::ShardContext;

/// The back-off grows by this much after each rejected request, up to ten times this value. A request that
/// gets no response is also repeated after ten times this value.
const RETRY_BACKOFF_MS: u64 = 50;
/// Time after which an unused window is evicted from memory.
const IDLE_MS: u64 = 60_000;
/// Time after which an unused window is evicted if its state has not been loaded from the coordinator yet.
const UNLOADED_IDLE_MS: u64 = 2_000;

pub(super) struct SharePartition {
    pub number: u64,
    pub partition: RaftGroupId,
    pub key: ShareKey,
    term: Term,
    /// The state stored at the coordinator, without the per-record delivery states; `None` until it has been
    /// read.
    stored_state: Option<ShareState>,
    /// The window; `None` until its start offset is known.
    pub window: Option<Window>,
    /// The newest version of the window that is committed.
    pub durable_version: u64,
    pending: Option<CoordinatorRequest>,
    /// The pending requests for this window, oldest first.
    pub waiting_requests: BTreeSet<u64>,
    pub last_used_ms: u64,
    timer_ms: u64,
    pub chunk: Option<Chunk>,
    /// The file job that a helper thread is running for this window.
    pub pending_read: Option<PendingRead>,
    /// The offset that the search for the start offset has reached in the object store.
    pub remote_search_offset: KafkaOffset,
    /// Whether the last read from the object store has failed, and no request has got that error yet.
    pub has_remote_read_failed: bool,
    pub outbox: DeadLetterOutbox,
}

struct CoordinatorRequest {
    message: ShareMessage,
    /// The window version that the request writes.
    version: u64,
    retry_at_ms: u64,
    rejections: u64,
}

impl SharePartition {
    pub(crate) fn open(
        context: &ShardContext,
        number: u64,
        partition: RaftGroupId,
        group: &Name,
    ) -> Result<Self, ErrorCode> {
        let (leader_partition, term) =
            context.leader_partition(partition).map_err(|_| ErrorCode::NotLeaderOrFollower)?;
        let key = ShareKey {
            group: group.clone(),
            topic_id: leader_partition.name.topic_id,
            partition: leader_partition.name.index,
        };
        Ok(Self {
            number,
            partition,
            key,
            term,
            stored_state: None,
            window: None,
            durable_version: 0,
            pending: None,
            waiting_requests: BTreeSet::new(),
            last_used_ms: context.now.mono_ms,
            timer_ms: 0,
            chunk: None,
            pending_read: None,
            remote_search_offset: KafkaOffset(0),
            has_remote_read_failed: false,
            outbox: DeadLetterOutbox::default(),
        })
    }

    pub(crate) fn is_leader(&self, context: &ShardContext) -> bool {
        context.is_serving()
            && context.leader_partition(self.partition).is_ok_and(|(_, term)| term == self.term)
    }

    pub(crate) fn is_idle(&self, context: &ShardContext) -> bool {
        let is_window_idle = |window: &Window| {
            window.version() == self.durable_version
                && window.locks().next().is_none()
                && window.dead_letter_ranges().next().is_none()
        };
        self.last_used_ms + if self.stored_state.is_some() { IDLE_MS } else { UNLOADED_IDLE_MS }
            <= context.now.mono_ms
            && self.waiting_requests.is_empty()
            && self.window.as_ref().is_none_or(is_window_idle)
    }

    pub(crate) fn settings(&self, context: &ShardContext) -> ShareSettings {
        let settings = context.snapshot.groups.settings(&self.key.group).share;
        let is_allowed = context.snapshot.features.group_versions[Kind::Share as usize] >= DEAD_LETTERS_LEVEL;
        ShareSettings { has_dead_letters: settings.has_dead_letters && is_allowed, ..settings }
    }

    /// Updates the window: applies the current settings, drops records below the log start, and releases
    /// expired locks.
    ///
    /// ORDER: call before each use of the window, so that no record is acknowledged under an expired lock,
    /// even if the process was suspended.
    pub(crate) fn refresh_window(&mut self, context: &mut ShardContext) {
        if self.window.is_none()
            && self.stored_state.is_some()
            && self.pending_read.is_none()
            && !self.waiting_requests.is_empty()
        {
            self.resolve_start_offset(context);
        }
        let settings = self.settings(context);
        let (Some(window), Some(partition)) = (&mut self.window, context.partitions.get(&self.partition))
        else {
            return;
        };
        window.settings = settings;
        window.advance_log_start(partition.log_start.0);
        window.release(|_, until_ms| until_ms <= context.now.mono_ms);
    }

    /// Sends the next read or write to the coordinator if one is due, and sets the timer.
    pub(crate) fn sync_with_coordinator(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        if self.pending.is_none() {
            self.pending = self.next_coordinator_request(context);
        }
        if let Some(pending) = self.pending.as_mut().filter(|pending| pending.retry_at_ms <= now_ms) {
            pending.retry_at_ms = now_ms + 10 * RETRY_BACKOFF_MS;
            context.send_share_request(self.partition, pending.message.clone());
        }
        let lock_ends = self.window.iter().flat_map(Window::locks).map(|(_, until_ms)| until_ms);
        let due_ms = lock_ends
            .chain(self.pending.as_ref().map(|pending| pending.retry_at_ms))
            .chain(Some(self.outbox.due_ms).filter(|at_ms| *at_ms > now_ms))
            .min()
            .unwrap_or(now_ms + IDLE_MS);
        if due_ms < self.timer_ms || self.timer_ms <= now_ms {
            context
                .timers
                .remove(&(std::mem::replace(&mut self.timer_ms, due_ms), Timer::Share(self.number)));
            context.set_timer(due_ms, Timer::Share(self.number));
        }
    }

    fn next_coordinator_request(&self, context: &mut ShardContext) -> Option<CoordinatorRequest> {
        let (operation, state, version) = match &self.stored_state {
            None => (
                Operation::Read,
                ShareState { leader_epoch: self.term.leader_epoch().0, ..ShareState::default() },
                0,
            ),
            Some(stored) => {
                let window = self.window.as_ref().filter(|window| window.version() > self.durable_version)?;
                (Operation::Write, window.to_share_state(stored, context.now.wall_ms), window.version())
            }
        };
        let number = self.allocate_request_number(context);
        let message =
            ShareMessage { number, operation, key: self.key.clone(), state, ..ShareMessage::default() };
        Some(CoordinatorRequest { message, version, retry_at_ms: 0, rejections: 0 })
    }

    /// Returns a new request number. It includes the term, because a shard's numbers restart with its node.
    pub(crate) fn allocate_request_number(&self, context: &mut ShardContext) -> i64 {
        ((self.term.0 << 44) ^ context.allocate_number()).cast_signed()
    }

    /// Handles the coordinator's response. On an error, the caller must close the window and return the error
    /// to clients.
    pub(crate) fn on_response(
        &mut self,
        context: &ShardContext,
        response: ShareMessage,
    ) -> Result<(), ErrorCode> {
        let Some(pending) = self.pending.as_mut().filter(|pending| pending.message.number == response.number)
        else {
            return Ok(());
        };
        match response.code() {
            ErrorCode::None => {}
            ErrorCode::UnknownTopicOrPartition => return Err(ErrorCode::UnknownTopicOrPartition),
            _ if response.is_final() => return Err(ErrorCode::NotLeaderOrFollower),
            _ => {
                pending.rejections += 1;
                pending.retry_at_ms = context.now.mono_ms + RETRY_BACKOFF_MS * pending.rejections.min(10);
                return Ok(());
            }
        }
        // The window would skip the records that only another replica has.
        let log_start = context.partitions.get(&self.partition).map_or(0, |partition| partition.log_start.0);
        if response.operation == Operation::Read
            && response.state.start_offset < log_start
            && context.is_log_start_uncertain(self.partition)
        {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        (self.durable_version, self.pending, self.stored_state) =
            (pending.version, None, Some(response.state.summary()));
        if response.operation == Operation::Read && response.state.start_offset >= 0 {
            // A recovery may have shortened the log, and the records that take those offsets must be delivered.
            let partition =
                context.partitions.get(&self.partition).filter(|_| !context.is_mirror(self.partition));
            let (end, mut runs) =
                (partition.map_or(i64::MAX, |own| own.high_watermark.0), response.state.runs);
            runs.retain(|run| run.first_offset < end);
            runs.iter_mut().for_each(|run| run.last_offset = run.last_offset.min(end - 1));
            self.window =
                Some(Window::new(self.settings(context), response.state.start_offset.min(end), &runs));
        }
        Ok(())
    }
}
