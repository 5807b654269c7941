//! Filters out messages that would make raft-rs crash the process or corrupt its log.
//!
//! raft-rs trusts its peers. On input that its own algorithm never produces, it calls `fatal!` or panics. A
//! peer that lost its disk, runs another version, or is not a chronik node at all must not be able to crash a
//! node. These messages are rejected:
//!
//! | message | rejected when | behaviour of raft-rs without this check |
//! |---------|---------------|-----------------------------------------|
//! | any type except the ten that `check` accepts | always | forwards `MsgPropose` and `MsgReadIndex`; panics with "term should not be set" on `MsgTransferLeader`; panics on an empty `MsgPropose` |
//! | any | the term is 0 or exceeds 31 bits (a leader epoch must fit an i32), or an index exceeds 2^62 | treats a message with term 0 as a local message; overflows in its arithmetic |
//! | append | indexes are not contiguous, terms decrease, or an entry's term exceeds the message's term | panics with "conflict with committed entry" or "slice out of bound" |
//! | append | the log term is 0 and the index is above 0 | accepts an index past the end of the log, whose term reads as 0, and leaves a gap |
//! | append | an entry cannot be decoded, or a batch with records goes backwards in offset | stores the entry, and chronik's own assertions then crash the process |
//! | heartbeat | the commit index is past the last index | panics with "to_commit is out of range" |
//! | append response | the index or hint is past the leader's last index, or a snapshot is requested | commits and probes past the end of the log; panics with "need non-empty snapshot" |
//! | snapshot | the index is 0, the data cannot be decoded, the configuration is invalid, or the offset is below the committed offset | panics with "unable to restore config" or "invalid restore" |
//! | timeout-now | a snapshot is being installed, or this replica is the sole voter and has unsynced entries | panics with "error getting unapplied entries", or fails an assertion in `become_leader` |
//!
//! `RawNode::step` itself rejects responses from peers that are not members.

use chronik_wal::types::{PeerId, RaftIndex};
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use crate::error::StepError;
use crate::group::Group;
use crate::{convert, snapshot};

/// Maximum term. Terms are used as leader epochs, which have 31 bits in Kafka.
const TERM_MAX: u64 = i32::MAX as u64;

/// Maximum index. No real log reaches it, and adding entry counts to it cannot overflow.
const INDEX_MAX: u64 = 1 << 62;

/// Checks whether this message may be passed to raft-rs.
pub(crate) fn check(group: &Group, from: PeerId, message: &Message) -> Result<(), StepError> {
    use MessageType::{
        MsgAppend, MsgAppendResponse, MsgHeartbeat, MsgHeartbeatResponse, MsgRequestPreVote,
        MsgRequestPreVoteResponse, MsgRequestVote, MsgRequestVoteResponse, MsgSnapshot, MsgTimeoutNow,
    };
    if message.from != from.0
        || message.from == 0
        || message.from == group.peer.0
        || message.to != group.peer.0
    {
        return Err(StepError::Address);
    }
    check_ranges(message)?;
    match message.get_msg_type() {
        MsgAppend => check_append(group, message),
        MsgAppendResponse => check_append_response(group, message),
        MsgHeartbeat => check_heartbeat(group, message),
        MsgSnapshot => check_snapshot(group, message),
        MsgTimeoutNow => check_timeout_now(group),
        MsgHeartbeatResponse
        | MsgRequestVote
        | MsgRequestVoteResponse
        | MsgRequestPreVote
        | MsgRequestPreVoteResponse => Ok(()),
        _ => Err(StepError::Kind),
    }
}

fn check_ranges(message: &Message) -> Result<(), StepError> {
    let terms = [message.log_term, message.commit_term];
    let indexes = [message.index, message.commit, message.reject_hint];
    let in_range = (1..=TERM_MAX).contains(&message.term)
        && terms.iter().all(|term| *term <= TERM_MAX)
        && indexes.iter().all(|index| *index <= INDEX_MAX);
    if in_range { Ok(()) } else { Err(StepError::Range) }
}

fn check_append(group: &Group, message: &Message) -> Result<(), StepError> {
    if message.log_term == 0 && message.index != 0 {
        return Err(StepError::Range);
    }
    let mut term = message.log_term;
    for (entry, index) in message.entries.iter().zip(message.index + 1..) {
        if entry.index != index || entry.term < term || entry.term > message.term || entry.term == 0 {
            return Err(StepError::Entries);
        }
        if !convert::is_well_formed(entry) {
            return Err(StepError::Entries);
        }
        term = entry.term;
    }
    check_offsets(group, message)
}

/// Checks that the offsets of the message's entries never go backwards, starting from the offset at which
/// they would be appended to the local log. Skips the check if raft-rs will not append the entries.
fn check_offsets(group: &Group, message: &Message) -> Result<(), StepError> {
    let log = &group.node.raft.raft_log;
    let will_append = message.term >= group.node.raft.term
        && message.index >= log.committed
        && message.index <= log.last_index()
        && log.match_term(message.index, message.log_term);
    if !will_append {
        return Ok(());
    }
    let mut end = group.offset_after(RaftIndex(message.index));
    for entry in &message.entries {
        let Some(next_offset) = convert::offset_after(entry) else { continue };
        let is_offset_regression = convert::batch_base_offset(&entry.data) < end;
        if is_offset_regression && !convert::is_overlapping_empty_batch(&entry.data, end) {
            return Err(StepError::Entries);
        }
        end = next_offset;
    }
    Ok(())
}

fn check_append_response(group: &Group, message: &Message) -> Result<(), StepError> {
    if message.request_snapshot != 0 {
        return Err(StepError::Kind);
    }
    let raft = &group.node.raft;
    let is_hint_invalid = message.reject && message.reject_hint > message.index;
    // Only a leader processes this response, so only a leader checks it. A former leader may have lost its
    // unsynced entries in a crash, and may still receive valid responses about those entries.
    let is_processed = message.term == raft.term && raft.state == StateRole::Leader;
    if is_processed && (message.index > group.last_index().0 || is_hint_invalid) {
        return Err(StepError::PastEnd);
    }
    Ok(())
}

fn check_heartbeat(group: &Group, message: &Message) -> Result<(), StepError> {
    if message.commit > group.node.raft.raft_log.last_index() {
        return Err(StepError::PastEnd);
    }
    Ok(())
}

fn check_snapshot(group: &Group, message: &Message) -> Result<(), StepError> {
    let meta = message.get_snapshot().get_metadata();
    if meta.index > INDEX_MAX || meta.term > message.term {
        return Err(StepError::Snapshot);
    }
    if group.unpersisted_snapshot_write.is_some() {
        return Err(StepError::NotNow);
    }
    let content = snapshot::read(message.get_snapshot()).ok_or(StepError::Snapshot)?;
    let log = &group.node.raft.raft_log;
    // The locally committed entries are a prefix of the leader's log. A snapshot at or above the commit index
    // therefore cannot have a lower offset than the end of those entries.
    let is_offset_regression = meta.index >= log.committed
        && content.log_start.base_offset < group.offset_after(RaftIndex(log.committed));
    if is_offset_regression { Err(StepError::Snapshot) } else { Ok(()) }
}

fn check_timeout_now(group: &Group) -> Result<(), StepError> {
    let is_unready_sole_voter = group.is_sole_voter() && !group.is_fully_persisted();
    if !group.is_recovered() || is_unready_sole_voter { Err(StepError::NotNow) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
