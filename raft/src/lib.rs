//! chronik's multi-Raft layer: runs all Raft groups of a shard on raft-rs, one for each partition replica. In
//! this crate, "group" always means a Raft group, and "log" means its Raft log.
//!
//! The crate deals with entries, terms and peers. It has no access to Kafka requests, files, clocks or
//! sockets. A group's Raft log *is* the partition log: an entry is a record batch, and consumers read exactly
//! what Raft stores.
//!
//! Reading order:
//! 1. [`leadership`]: the single representation of which replica leads.
//! 2. [`driver`]: the API that a shard calls in each shard step. `driver/ready.rs` is the core, and
//!    `driver/durable.rs` continues its work when a WAL write is durable. `driver/rest.rs` covers quiescence
//!    and why it cannot stall a group. `driver/elections.rs` covers elections after a peer connection fails.
//!    `driver/memory.rs` covers followers that lack the memory for their leader's entries. `driver/pace.rs`
//!    covers throttled replication.
//! 3. `group/`: the state of one group. `storage/`: the storage interface that raft-rs reads. `term_runs.rs`:
//!    the terms of the whole log.
//! 4. `convert.rs`: conversion of entries to and from raft-rs. `snapshot.rs`: the snapshot format.
//! 5. [`membership`]: planning of membership changes. `guard/`: validation of messages before raft-rs sees
//!    them. [`frames`]: the wire format of messages between nodes.
//!
//! Invariants (the numbers in brackets are rules in core/docs/safety.md):
//! - Only a leader that has applied an entry of its own term proposes [11]. A proposal keeps its index and
//!   term [12].
//! - Offsets have no gaps: a batch is only ever appended at the end of the log, including uncommitted
//!   entries.
//! - A vote or acknowledgement is sent only after the WAL write that backs it is durable. Committed entries
//!   are returned to the shard only when they are also durable on the local disk [10].
//! - Configuration changes count as applied once they are durable [10].
//! - After a restart, all committed entries are applied before the first tick [10].
//! - The same calls with the same seed give the same outputs [15]. Nothing depends on a clock, a thread-local
//!   random generator or the iteration order of a hash map.
//! - No message from a peer can crash the process.
//! - An idle group neither ticks nor sends messages [16]. A failed peer connection wakes it, and followers
//!   that lost their leader elect a new one immediately [17]. Both require the shard to notify the driver
//!   whenever a peer connection fails or is established.
//!
//! Performance, measured with `examples/proposals.rs` (wall clock on a 2-core machine that was also
//! compiling, 331-byte batches, from `propose` to committed, range over three runs): one group takes 0.20 to
//! 0.61 µs per proposal with 16 to 1,024 proposals per shard step, and 1.1 to 2.2 µs with one per step.
//! Spread over 1,000 groups, a proposal takes 1.4 to 3.5 µs. An idle single-replica group uses about 1.6 KB.

// Messages and entries are protobuf structs with extra generated fields, so they are created with `default()`
// and then filled in.
#![allow(clippy::field_reassign_with_default)]

pub mod driver;
pub mod error;
pub mod frames;
pub mod leadership;

mod convert;
mod group;
mod guard;
mod log;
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
pub use snapshot::replace_snapshot_data;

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

/// Returns the encoded configuration of a group with these voters.
#[must_use]
pub fn configuration_of(voters: &[chronik_wal::types::PeerId]) -> bytes::Bytes {
    let mut configuration = raft::eraftpb::ConfState::default();
    configuration.voters.extend(voters.iter().map(|voter| voter.0));
    storage::encode_configuration(&configuration)
}
