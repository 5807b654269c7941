//! The delivery state of share groups (KIP-932): which records are finished (acknowledged or archived), and
//! how often each other record has been delivered.
//!
//! ```text
//! group coordinator ──Ensure, Reset, Delete, Summary──▶ share coordinator: `service`, on `__share_group_state`
//!         └──End──▶ leader of the partition: `window` ──Read, Write──▲
//! ```
//! The three components may be on different nodes. This module defines the messages between them and the
//! stored state. A [`ShareState`] is only a few offset ranges, so it is always written in full, as Kafka's
//! record type 0. This makes writes safe to repeat.

pub mod dead_letters;
mod service;
#[cfg(test)]
mod tests;
pub mod window;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use chronik_net_codec::{ErrorCode, Reader, Wire, WireError, Writer, flexible};
use uuid::Uuid;

pub use self::service::ShareCoordinator;
use super::Name;

/// Kafka's limit on the length of a share group member id.
pub const MEMBER_ID_BYTES_MAX: usize = 36;

flexible! {
    /// Identifies a share-partition: one share group in one partition.
    struct ShareKey {
        group: Name,
        topic_id: Uuid,
        partition: i32,
    }

    /// The stored state of a share-partition.
    struct ShareState {
        /// Incremented, with wrap-around, on each write by a partition leader.
        snapshot_epoch: i32,
        /// The group epoch at which the state was initialized or reset.
        state_epoch: i32,
        /// The epoch of the newest partition leader that has read the state.
        leader_epoch: i32,
        /// All records below this offset are finished. −1 means that `share.auto.offset.reset` applies.
        start_offset: i64,
        created_ms: i64,
        written_ms: i64,
        runs: Vec<StoredRun>,
        0 => done_count: i32,
    }

    /// A range of offsets in the same state: 0 available, 2 acknowledged, 3 waiting for the dead-letter
    /// topic, 4 archived.
    struct StoredRun {
        first_offset: i64,
        last_offset: i64,
        state: i8,
        delivery_count: i16,
    }

    /// A request or reply about a share-partition. Also used as the wire format between nodes.
    struct ShareMessage {
        is_answer: bool,
        /// The Raft group of the partition that sent the request.
        asker: i64,
        /// The request number, chosen by the sender.
        number: i64,
        operation: Operation,
        key: ShareKey,
        error: i16,
        state: ShareState,
        /// The result of [`Operation::End`].
        end_offset: i64,
        0 => records: Bytes,
    }
}

/// An operation on a share-partition's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Return the state without its offset ranges.
    #[default]
    Summary,
    /// Create the state if it does not exist.
    Ensure,
    /// Reinitialize the state, unless that was already done at this epoch.
    Reset,
    /// Delete the state, unless it has a newer epoch.
    Delete,
    /// Return the state and fence writes from older partition leaders.
    Read,
    /// Replace the state.
    Write,
    /// Return the partition's end offset. Sent to the partition leader and used to compute the lag of any
    /// kind of group.
    End,
    /// Append the batch in `records`. Sent to the leader of a partition of a dead-letter topic.
    DeadLetters,
}

impl Wire for Operation {
    fn read(reader: &mut Reader<'_>, _: i16) -> Result<Self, WireError> {
        let all = [
            Self::Summary,
            Self::Ensure,
            Self::Reset,
            Self::Delete,
            Self::Read,
            Self::Write,
            Self::End,
            Self::DeadLetters,
        ];
        let number = reader.i8()?;
        all.into_iter().find(|one| *one as i8 == number).ok_or(WireError::UnexpectedNull)
    }

    fn write(&self, writer: &mut Writer, _: i16) {
        writer.i8(*self as i8);
    }
}

impl ShareKey {
    /// Returns the string whose hash selects the partition of `__share_group_state`, as in Kafka.
    #[must_use]
    pub fn coordinator_key(&self) -> String {
        format!("{}:{}:{}", self.group, URL_SAFE_NO_PAD.encode(self.topic_id), self.partition)
    }
}

impl ShareState {
    /// Returns a copy without the offset ranges.
    #[must_use]
    pub fn summary(&self) -> Self {
        Self { runs: Vec::new(), ..*self }
    }
}

impl ShareMessage {
    /// Creates the reply to this request with the given error code.
    #[must_use]
    pub fn reply(&self, error: ErrorCode) -> Self {
        Self {
            is_answer: true,
            error: error.code(),
            key: self.key.clone(),
            state: self.state.summary(),
            records: None,
            ..*self
        }
    }

    /// Returns the error code of a reply.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        ErrorCode::from_wire(self.error)
    }

    /// Whether the reply is final, meaning that a retry would get the same result.
    #[must_use]
    pub fn is_final(&self) -> bool {
        use ErrorCode::{FencedLeaderEpoch, FencedStateEpoch, None, UnknownTopicOrPartition};
        matches!(self.code(), None | FencedLeaderEpoch | FencedStateEpoch | UnknownTopicOrPartition)
    }

    /// Returns the position in a reply: the start offset plus the number of finished records above it, or
    /// `None` if unknown.
    #[must_use]
    pub fn position(&self) -> Option<i64> {
        let ShareState { start_offset, done_count, .. } = self.state;
        (self.error == 0 && start_offset >= 0)
            .then(|| start_offset.saturating_add(done_count.unwrap_or(0).into()))
    }
}
