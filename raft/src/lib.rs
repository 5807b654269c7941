//! chronik's multi-Raft layer: runs all Raft groups of a shard on raft-rs, one for each partition replica.
//!
//! The crate deals with entries, terms and peers. It has no access to Kafka requests, files, clocks or
//! sockets. A group's Raft log *is* the partition log: an entry is a record batch, and consumers read exactly
//! what Raft stores.
//!
//! Terms used in this crate:
//! - A *group* is always a Raft group, and its *log* is its Raft log.
//! - The *tail* is the newest part of a log, which is held in memory. Older entries are only in the partition
//!   files.
//! - The *driver* owns all groups of a shard. A *shard step* is one round in which the shard passes events to
//!   the driver and processes the driver's output.
//! - A *quiescent* group is an idle group that has stopped its timers and heartbeats.
//!
//! Reading order:
//! 1. [`leadership`]: the type that describes which replica leads.
//! 2. [`driver`]: the API that a shard calls in each shard step. `driver/ready.rs` is the core, and
//!    `driver/durable.rs` continues its work when a WAL write is durable. `driver/quiescence.rs` covers quiescence
//!    and why it cannot stall a group. `driver/elections.rs` covers elections after a peer connection fails.
//!    `driver/memory.rs` covers followers that lack the memory for their leader's entries. `driver/throttle.rs`
//!    covers throttled replication.
//! 3. `group/`: the state of one group. `storage/`: the storage interface that raft-rs reads. `term_runs.rs`:
//!    the Raft term of every entry in the log.
//! 4. `convert.rs`: conversion of entries to and from raft-rs. `snapshot.rs`: the snapshot format.
//! 5. [`membership`]: planning of membership changes. `guard/`: validation of messages before raft-rs sees
//!    them. [`frames`]: the wire format of messages between nodes.
//!
//! Invariants (the rules are those of core/docs/safety.md):
//! - A leader proposes entries only after it has applied an entry of its own term (rule 11). The index and term of
//!   a proposal never change (rule 12).
//! - Offsets have no gaps, because a batch is always appended at the end of the log, after any uncommitted
//!   entries.
//! - A vote or acknowledgement is sent only after the WAL write that records it is durable. Committed entries
//!   are returned to the shard only when they are also durable on the local disk (rule 10).
//! - Configuration changes count as applied once they are durable (rule 10).
//! - After a restart, all committed entries are applied before the first tick (rule 10).
//! - The same calls with the same seed give the same outputs (rule 15). Nothing depends on a clock, a thread-local
//!   random generator or the iteration order of a hash map.
//! - No message from a peer can crash the process.
//! - An idle group neither ticks nor sends messages (rule 16). The group wakes when a peer connection fails, and
//!   followers that lost their leader elect a new one immediately (rule 17). For this to work, the shard must
//!   notify the driver whenever a peer connection fails or is established.
//!
//! `examples/proposals.rs` measures the wall-clock time from `propose` until the entry is committed. The
//! table shows the range over three runs with 331-byte batches, on a 2-core machine that was also compiling.
//!
//! | workload | time per proposal |
//! |---|---|
//! | one group, 16 to 1,024 proposals per shard step | 0.20 to 0.61 µs |
//! | one group, one proposal per shard step | 1.1 to 2.2 µs |
//! | proposals spread over 1,000 groups | 1.4 to 3.5 µs |
//!
//! An idle single-replica group uses about 1.6 KB of memory.

#![warn(unreachable_pub)]
// Messages and entries are protobuf structs with extra generated fields, so they are created with `default()`
// and then filled in.
#![allow(clippy::field_reassign_with_default)]

pub mod driver;
pub mod error;
mod former;
pub mod frames;
pub mod leadership;

mod convert;
mod group;
mod guard;
mod logger;
pub mod membership;
mod snapshot;
mod storage;
mod term_runs;

#[cfg(test)]
mod test_replica;
#[cfg(test)]
mod test_support;
#[cfg(test)]
mod tests;

pub use driver::{Driver, DriverConfig, DriverOutput, GroupInit, MemberChange, NewGroup, Proposal};
pub use error::{LoadError, ProposeError, StepError};
pub use leadership::Leadership;
/// Re-export of the crate that defines the messages between peers, so that users do not need their own
/// dependency on the same version.
pub use raft::eraftpb;
pub use snapshot::{replace_snapshot_data, snapshot_data};

/// Returns the voters of an encoded configuration
/// ([`chronik_wal::entry::GroupState::configuration`]), or `None` if it cannot be decoded.
#[must_use]
pub fn voters(configuration: &[u8]) -> Option<Vec<chronik_wal::types::PeerId>> {
    let configuration =
        <raft::eraftpb::ConfState as protobuf::Message>::parse_from_bytes(configuration).ok()?;
    Some(configuration.voters.into_iter().map(chronik_wal::types::PeerId).collect())
}

/// Returns the encoded configuration of a group with one voter. `log repair` writes this if a group's
/// configuration was lost.
#[must_use]
pub fn sole_voter_configuration(peer: chronik_wal::types::PeerId) -> bytes::Bytes {
    configuration_of(&[peer])
}

/// Returns the encoded configuration of a group with one voter and these learners. Internal.
#[doc(hidden)]
pub fn with_learners(
    voter: chronik_wal::types::PeerId,
    learners: impl Iterator<Item = chronik_wal::types::PeerId>,
) -> bytes::Bytes {
    storage::encode_configuration(&raft::eraftpb::ConfState::from((
        [voter.0],
        learners.map(|learner| learner.0),
    )))
}

/// Returns the encoded configuration of a group with these voters.
#[must_use]
pub fn configuration_of(voters: &[chronik_wal::types::PeerId]) -> bytes::Bytes {
    let mut configuration = raft::eraftpb::ConfState::default();
    configuration.voters.extend(voters.iter().map(|voter| voter.0));
    storage::encode_configuration(&configuration)
}
