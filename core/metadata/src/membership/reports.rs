//! The messages in which a replica describes itself to the controller and to the other replicas. Pure.
//!
//! They travel like the messages of a segment repair, and are told from those by their first byte. JSON follows it.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_wal_format::types::{KafkaOffset, NodeId, PeerId, RaftGroupId, RaftIndex, Term};
use serde::{Deserialize, Serialize};

const FIRST_BYTE: u8 = 6;

/// The state of an intact replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// The replica.
    pub peer: PeerId,
    /// Its current term.
    pub term: Term,
    /// The term and the index of its last entry, which order replicas by their completeness.
    pub last_entry: (Term, RaftIndex),
    /// Its log start offset.
    pub start_offset: KafkaOffset,
    /// Its log end offset.
    pub end_offset: KafkaOffset,
    /// Its high watermark. Another leader may have acknowledged other records from there on.
    #[serde(default)]
    pub committed_offset: KafkaOffset,
    /// The voters of its applied configuration.
    pub voters: Vec<PeerId>,
    /// The earlier voters if that is a joint configuration, which needs their majority too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outgoing_voters: Vec<PeerId>,
    /// Whether it leads, and has a quorum and all records without the node that the request names.
    pub leads: bool,
    /// The nodes that have, or may have, records before its log start offset.
    #[serde(default)]
    pub awaited_nodes: Vec<NodeId>,
    /// Whether its node has set aside the files of the replica that it replaces.
    #[serde(default)]
    pub has_earlier_files: bool,
    /// Whether a recovery has chosen it, a segment of it cannot be repaired, and another copy survives.
    #[serde(default)]
    pub is_unrepairable_choice: bool,
    /// Whether it may have been compacted, here or on the replica that it was copied from.
    #[serde(default)]
    pub is_compacted: bool,
    /// Whether it differs from an earlier report of the same inspection. The controller sets this.
    #[serde(skip)]
    pub has_changed: bool,
}

/// What a node has of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaStatus {
    /// No replica.
    Absent,
    /// A replica that cannot be used.
    Corrupt,
    /// An intact replica.
    Intact(ReplicaReport),
}

/// The responses to an inspection.
pub type ReplicaReports = BTreeMap<(RaftGroupId, NodeId), ReplicaStatus>;

/// A message about one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaMessage {
    /// The controller requests the status of the receiver's replica.
    Describe {
        /// The id of the controller's inspection.
        inspection: u64,
        /// A node whose replica must not be counted on.
        without: Option<NodeId>,
        /// The nodes that a recovery may give up. The receiver ignores their replicas until it knows the outcome.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        absent: Vec<NodeId>,
    },
    /// The response, which is addressed to the metadata Raft group.
    Description {
        /// The id from the request.
        inspection: u64,
        /// The partition's Raft group.
        group: RaftGroupId,
        /// The replica's status.
        status: ReplicaStatus,
    },
    /// The offsets that the sender has.
    Offsets {
        /// The sender.
        peer: PeerId,
        /// Its log start offset.
        start: KafkaOffset,
        /// Its high watermark.
        end: KafkaOffset,
        /// Whether the receiver should send its own offsets.
        is_request: bool,
    },
    /// The leader of a tiered partition requests that the receiver, which needs no replica, looks for an object in its store.
    FindObject {
        /// The object's path.
        path: String,
    },
    /// The response.
    ObjectStatus {
        /// The path from the request.
        path: String,
        /// Whether the sender's store has the object.
        is_found: bool,
    },
}

impl ReplicaMessage {
    /// Encodes the message.
    ///
    /// # Panics
    /// Never: the message is plain data.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut body = vec![FIRST_BYTE];
        serde_json::to_writer(&mut body, self).expect("the message is plain data");
        body.into()
    }

    /// Decodes a message. Returns `None` for any other body.
    #[must_use]
    pub fn decode(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body.strip_prefix(&[FIRST_BYTE])?).ok()
    }
}
