//! The records of share groups (KIP-932): which are done, and which have been delivered how often.
//!
//! ```text
//! group coordinator ──Ensure, Reset, Delete, Summary──▶ share coordinator: `service`, on `__share_group_state`
//!         └──End──▶ leader of the partition: `window` ──Read, Write──▲
//! ```
//! The three may be on three nodes. Here is what they say to each other, and the record of a state. A [`ShareState`]
//! is always written whole, as Kafka's record type 0: it is a few runs of offsets, and so a write may be repeated.

mod service;
#[cfg(test)]
mod tests;
pub mod window;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chronik_net::codec::{ErrorCode, Reader, Wire, WireError, Writer};
use chronik_net::flexible;
use uuid::Uuid;

pub use self::service::ShareCoordinator;
use super::Name;

/// Kafka's bound of the id of a share group's member.
pub const MEMBER_ID_BYTES_MAX: usize = 36;

flexible! {
    /// One group in one partition.
    struct ShareKey {
        group: Name,
        topic_id: Uuid,
        partition: i32,
    }

    /// What is stored of it.
    struct ShareState {
        /// Counts the writes of leaders, and wraps.
        snapshot_epoch: i32,
        /// The group's epoch when it was made or reset.
        state_epoch: i32,
        /// Of the newest leader that has read it.
        leader_epoch: i32,
        /// All below it is done. −1 leaves it to `share.auto.offset.reset`.
        start_offset: i64,
        created_ms: i64,
        written_ms: i64,
        runs: Vec<StoredRun>,
        0 => done_count: i32,
    }

    /// Offsets of one state: 0 available, 2 acknowledged, 4 archived.
    struct StoredRun {
        first_offset: i64,
        last_offset: i64,
        state: i8,
        delivery_count: i16,
    }

    /// A question, or the same with its answer. Between nodes it has this form too.
    struct ShareMessage {
        is_answer: bool,
        /// The Raft group of the partition that asks.
        asker: i64,
        /// Chosen by the asker.
        number: i64,
        operation: Operation,
        key: ShareKey,
        error: i16,
        state: ShareState,
        /// The answer to [`Operation::End`].
        end_offset: i64,
    }
}

/// What is asked about a state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Tell it, without its runs.
    #[default]
    Summary,
    /// Make it, unless it is there.
    Ensure,
    /// Make it anew, unless that was done at this epoch.
    Reset,
    /// Delete it, unless it is newer.
    Delete,
    /// Tell it, and take no more writes from older leaders.
    Read,
    /// Replace it.
    Write,
    /// Of the partition's leader: where does the partition end? The lag of any group rests on it.
    End,
}

impl Wire for Operation {
    fn read(reader: &mut Reader<'_>, _: i16) -> Result<Self, WireError> {
        let all =
            [Self::Summary, Self::Ensure, Self::Reset, Self::Delete, Self::Read, Self::Write, Self::End];
        let number = reader.i8()?;
        all.into_iter().find(|one| *one as i8 == number).ok_or(WireError::UnexpectedNull)
    }

    fn write(&self, writer: &mut Writer, _: i16) {
        writer.i8(*self as i8);
    }
}

impl ShareKey {
    /// The text whose hash picks its partition of `__share_group_state`, as in Kafka.
    #[must_use]
    pub fn coordinator_key(&self) -> String {
        format!("{}:{}:{}", self.group, URL_SAFE_NO_PAD.encode(self.topic_id), self.partition)
    }
}

impl ShareState {
    /// The same without its runs.
    #[must_use]
    pub fn summary(&self) -> Self {
        Self { runs: Vec::new(), ..*self }
    }
}

impl ShareMessage {
    /// The answer to it with this outcome.
    #[must_use]
    pub fn answer(&self, error: ErrorCode) -> Self {
        Self {
            is_answer: true,
            error: error.code(),
            key: self.key.clone(),
            state: self.state.summary(),
            ..*self
        }
    }

    /// The outcome of an answer.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        ErrorCode::from_wire(self.error)
    }

    /// Whether asking again would bring the same answer.
    #[must_use]
    pub fn is_final(&self) -> bool {
        use ErrorCode::{FencedLeaderEpoch, FencedStateEpoch, None, UnknownTopicOrPartition};
        matches!(self.code(), None | FencedLeaderEpoch | FencedStateEpoch | UnknownTopicOrPartition)
    }

    /// Of an answer: the start offset plus the records above it that are done; none where that is not known.
    #[must_use]
    pub fn position(&self) -> Option<i64> {
        let ShareState { start_offset, done_count, .. } = self.state;
        (self.error == 0 && start_offset >= 0)
            .then(|| start_offset.saturating_add(done_count.unwrap_or(0).into()))
    }
}
