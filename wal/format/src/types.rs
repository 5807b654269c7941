//! Newtypes for ids, indexes and offsets, so that the compiler rejects mixing them up.
//!
//! Shared by all dependent crates. The only logic here is checked arithmetic and conversion. These types are
//! never converted with `as`: each meaningful conversion is a named method.

use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasherDefault, Hasher};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash,
            serde::Serialize, serde::Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// A Kafka broker id (`node.id`), zero or more.
    NodeId(i32)
}
number! {
    /// The index of a shard (executor thread) of this node, counted from zero. Shard 0 also runs the metadata
    /// quorum.
    ShardId(u16)
}
number! {
    /// The id of a Raft group. Allocated by the metadata quorum and never reused; 0 is the metadata quorum
    /// itself.
    RaftGroupId(u64)
}
number! {
    /// The Raft id of a replica within its Raft group. Each incarnation of a replica has its own id
    /// (core/docs/safety.md, rule 8).
    PeerId(u64)
}
number! {
    /// Position of an entry in a group's Raft log. Starts at 1; 0 means "before the first".
    RaftIndex(u64)
}
number! {
    /// Raft term. Also the Kafka leader epoch of the batches appended in it.
    Term(u64)
}
number! {
    /// Offset of a record as Kafka clients see it.
    KafkaOffset(i64)
}
number! {
    /// Kafka's leader epoch; −1 where it is not known.
    LeaderEpoch(i32)
}
number! {
    /// Sequence number of a WAL segment. Seeds the checksums of its frames, and is never reused on a shard.
    WalSeq(u64)
}
number! {
    /// Sequence number of a WAL write: the data that one fdatasync makes durable. Starts at 1 on
    /// each shard.
    WalWriteNumber(u64)
}

impl RaftGroupId {
    /// The Raft group of the metadata log, on shard 0.
    pub const METADATA: RaftGroupId = RaftGroupId(0);
}

/// A hash map by Raft group, for lookups on the hot path. Its order is arbitrary.
pub type RaftGroupMap<V> = HashMap<RaftGroupId, V, BuildHasherDefault<GroupIdHasher>>;

/// Hashes a Raft group id with one multiplication. The ids are consecutive numbers from the controller, so
/// they need no protection against chosen collisions.
#[derive(Debug, Default)]
pub struct GroupIdHasher(u64);

impl Hasher for GroupIdHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a Raft group id is one u64");
    }

    fn write_u64(&mut self, id: u64) {
        // The table uses both ends of the hash, and the ids of one shard may share their low bits.
        let product = id as u128 * 0x9e37_79b9_7f4a_7c15;
        self.0 = product as u64 ^ (product >> 64) as u64;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl RaftIndex {
    /// The index after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl KafkaOffset {
    /// The offset `count` records further on.
    #[must_use]
    pub fn plus(self, count: i64) -> Self {
        Self(self.0 + count)
    }
}

impl Term {
    /// Returns the Kafka leader epoch of this term.
    ///
    /// # Panics
    /// If the term does not fit in 31 bits, which takes two billion elections for one partition.
    #[must_use]
    pub fn leader_epoch(self) -> LeaderEpoch {
        LeaderEpoch(i32::try_from(self.0).expect("a term fits a Kafka leader epoch"))
    }
}

impl LeaderEpoch {
    /// The value that Kafka writes when the epoch is unknown.
    pub const UNKNOWN: LeaderEpoch = LeaderEpoch(-1);

    /// Returns the Raft term of this epoch, or `None` for −1.
    #[must_use]
    pub fn term(self) -> Option<Term> {
        u64::try_from(self.0).ok().map(Term)
    }
}

#[doc(hidden)]
pub use crate::former::types::*;
