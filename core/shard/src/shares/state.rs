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

use super::dead_letters::Outbox;
use super::reading::{Chunk, Reading};
use crate::Timer;
use crate::context::ShardContext;

/// The back-off grows by this much after each rejected request, up to ten times this value. A request that
/// gets no response is also repeated after ten times this value.
const RETRY_BACKOFF_MS: u64 = 50;
/// Time after which an unused window is evicted from memory.
const IDLE_MS: u64 = 60_000;
/// Time after which an unused window is evicted if its state has not been loaded from the coordinator yet.
const UNREAD_IDLE_MS: u64 = 2_000;

pub(super) struct SharePartition {
    pub number: u64,
    pub partition: RaftGroupId,
    pub key: ShareKey,
    term: Term,
    /// The state stored at the coordinator, without the per-record delivery states; `None` until it has been
    /// read.
    stored: Option<ShareState>,
    /// The window; `None` until its start offset is known.
    pub window: Option<Window>,
    /// The newest version of the window that is committed.
    pub durable: u64,
    pending: Option<PendingQuery>,
    /// The pending requests for this window, oldest first.
    pub waiting: BTreeSet<u64>,
    pub used_ms: u64,
    timer_ms: u64,
    pub chunk: Option<Chunk>,
    /// The file job that a helper thread is running for this window.
    pub reading: Option<Reading>,
    /// The offset that the search for the start offset has reached in the object store.
    pub searched_to: KafkaOffset,
    /// Whether the last read from the object store has failed, and no request has got that error yet.
    pub is_unreadable: bool,
    pub outbox: Outbox,
}

struct PendingQuery {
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
        let (led, term) = context.leader_partition(partition).map_err(|_| ErrorCode::NotLeaderOrFollower)?;
        let key = ShareKey { group: group.clone(), topic_id: led.name.topic_id, partition: led.name.index };
        Ok(Self {
            number,
            partition,
            key,
            term,
            stored: None,
            window: None,
            durable: 0,
            pending: None,
            waiting: BTreeSet::new(),
            used_ms: context.now.mono_ms,
            timer_ms: 0,
            chunk: None,
            reading: None,
            searched_to: KafkaOffset(0),
            is_unreadable: false,
            outbox: Outbox::default(),
        })
    }

    pub(crate) fn is_led(&self, context: &ShardContext) -> bool {
        context.serves() && context.leader_partition(self.partition).is_ok_and(|(_, term)| term == self.term)
    }

    pub(crate) fn is_idle(&self, context: &ShardContext) -> bool {
        let is_quiescent = |window: &Window| {
            window.version() == self.durable
                && window.locks().next().is_none()
                && window.dead_runs().next().is_none()
        };
        self.used_ms + if self.stored.is_some() { IDLE_MS } else { UNREAD_IDLE_MS } <= context.now.mono_ms
            && self.waiting.is_empty()
            && self.window.as_ref().is_none_or(is_quiescent)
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
    pub(crate) fn catch_up(&mut self, context: &mut ShardContext) {
        if self.window.is_none()
            && self.stored.is_some()
            && self.reading.is_none()
            && !self.waiting.is_empty()
        {
            self.find_start(context);
        }
        let settings = self.settings(context);
        let (Some(window), Some(partition)) = (&mut self.window, context.partitions.get(&self.partition))
        else {
            return;
        };
        window.settings = settings;
        window.follow_log_start(partition.log_start.0);
        window.release(|_, until_ms| until_ms <= context.now.mono_ms);
    }

    /// Sends the next read or write to the coordinator if one is due, and sets the timer.
    pub(crate) fn store(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        if self.pending.is_none() {
            self.pending = self.next_query(context);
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

    fn next_query(&self, context: &mut ShardContext) -> Option<PendingQuery> {
        let (operation, state, version) = match &self.stored {
            None => (
                Operation::Read,
                ShareState { leader_epoch: self.term.leader_epoch().0, ..ShareState::default() },
                0,
            ),
            Some(stored) => {
                let window = self.window.as_ref().filter(|window| window.version() > self.durable)?;
                (Operation::Write, window.stored(stored, context.now.wall_ms), window.version())
            }
        };
        let number = self.request_number(context);
        let message =
            ShareMessage { number, operation, key: self.key.clone(), state, ..ShareMessage::default() };
        Some(PendingQuery { message, version, retry_at_ms: 0, rejections: 0 })
    }

    /// Returns a new request number. It includes the term, because a shard's numbers restart with its node.
    pub(crate) fn request_number(&self, context: &mut ShardContext) -> i64 {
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
        (self.durable, self.pending, self.stored) = (pending.version, None, Some(response.state.summary()));
        if response.operation == Operation::Read && response.state.start_offset >= 0 {
            self.window =
                Some(Window::new(self.settings(context), response.state.start_offset, &response.state.runs));
        }
        Ok(())
    }
}
