//! The handshake that identifies the peer and decides whether to accept it. Pure: encoding, decoding and
//! validation.
//!
//! ```text
//! dialling side                    listening side
//!   hello  ─────────────────────▶  validate; refusal, or:
//!   validate; refusal, or: ◀─────  welcome (its own handshake)
//!   frames ═════════════════════▶  (keepalives both ways, a refusal at any time)
//! ```
//!
//! Handshake messages (`HandshakeMessage`) are sent in control frames, whose layout never changes. A later version
//! may only append fields to a handshake message.
//!
//! Layout of a handshake, little-endian: versions min u16, max u16; shard count u16; source shard u16; node
//! i32; dialled node i32; incarnation u64; directory, 16 bytes; cluster, 32 bytes, zero-padded, all zero for none;
//! address length u16 (0 for none), address. Layout of a refusal: code u16, then UTF-8 text.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem::size_of;
use std::sync::Arc;

use bytes::BytesMut;
pub use chronik_net_codec::peer_protocol::{
    CLIENT_METRICS_FROM, COMPACTION_FROM, DISK_SPACE_FROM, GROUPS_FROM, KAFKA_4_4_FROM, MIRRORS_FROM,
    SECURITY_FROM, TIERING_FROM, TRANSACTIONS_FROM, VERSION_MAX, VERSION_MIN, WRITE_CACHING_FROM,
};
use uuid::Uuid;
use zerocopy::byteorder::little_endian::{I32, U16, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::frame::{CONTROL_BODY_BYTES_MAX, FRAGMENTS_FROM, Frame};
use crate::rt::executor::SHARDS_MAX;

/// Longest cluster id; Kafka's have 22 characters.
pub const CLUSTER_ID_BYTES_MAX: usize = 32;
/// Longest `host:port`: a host name has 253 characters at most.
pub const ADDRESS_BYTES_MAX: usize = 264;
/// Longest text of a refusal.
pub const REJECTION_TEXT_BYTES_MAX: usize = 400;

pub(super) const KIND_HANDSHAKE_REQUEST: u8 = 240;
pub(super) const KIND_HANDSHAKE_RESPONSE: u8 = 241;
pub(super) const KIND_REJECTION: u8 = 242;
pub(super) const KIND_KEEPALIVE: u8 = 243;
/// A liveness probe, which the peer echoes unchanged. The group field holds the sender's probe number.
pub(super) const KIND_PROBE: u8 = 244;

#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct HandshakeBytes {
    version_min: U16,
    version_max: U16,
    shard_count: U16,
    source_shard: U16,
    node: I32,
    dialled_node: I32,
    incarnation: U64,
    directory: [u8; 16],
    cluster: [u8; CLUSTER_ID_BYTES_MAX],
}

const _: () = assert!(size_of::<HandshakeBytes>() == 72);
const _: () = assert!(FRAGMENTS_FROM <= VERSION_MAX);
const _: () = assert!(2 + REJECTION_TEXT_BYTES_MAX + 4 <= CONTROL_BODY_BYTES_MAX);
const _: () = assert!(size_of::<HandshakeBytes>() + 2 + ADDRESS_BYTES_MAX + 4 <= CONTROL_BODY_BYTES_MAX);

/// The id of a cluster: 1 to 32 printable ASCII characters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterId([u8; CLUSTER_ID_BYTES_MAX]);

impl ClusterId {
    /// Parses a cluster id. Returns `None` if the text is empty, too long or not printable ASCII.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let is_printable = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_printable || text.len() > CLUSTER_ID_BYTES_MAX {
            return None;
        }
        let mut bytes = [0; CLUSTER_ID_BYTES_MAX];
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        Some(Self(bytes))
    }

    /// Returns the id as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        let end = self.0.iter().position(|byte| *byte == 0).unwrap_or(CLUSTER_ID_BYTES_MAX);
        std::str::from_utf8(&self.0[..end]).unwrap_or("")
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// The handshake message in which a node describes itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandshakeMessage {
    /// Oldest and newest protocol version that it supports.
    pub versions: (u16, u16),
    /// Its node id.
    pub node: i32,
    /// Its data directory id (core/docs/safety.md, rule 8).
    pub directory: Uuid,
    /// A random number, chosen at each start of the process. If a peer has this node's id, the number shows
    /// whether the node has connected to itself or another node uses the same id.
    pub incarnation: u64,
    /// Its number of shards.
    pub shard_count: u16,
    /// Its cluster id, or `None` if it has not joined a cluster yet.
    pub cluster: Option<ClusterId>,
    /// In a hello, the shard that opened the connection; otherwise 0.
    pub source_shard: u16,
    /// In a hello, the id of the node that the sender meant to dial; otherwise the sender's own id.
    pub dialled_node: i32,
    /// Its advertised address, `host:port`, which lets nodes that do not know it yet dial back.
    pub address: Option<Arc<str>>,
}

/// The known members of the cluster. The value is replaced as the metadata Raft group (group 0) commits
/// changes.
///
/// A node that has no cluster id yet is called fresh. A fresh node is always accepted, with any data
/// directory, so that it can register.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Whether to also accept unlisted nodes that have a cluster id. True while this node is not a member of
    /// the cluster.
    pub admits_strangers: bool,
    /// Whether this node has not yet caught up with the metadata since it started. While it was down, the
    /// active controller may have moved to a node that was added or that got a new disk. So until this node
    /// has caught up, it also accepts cluster nodes that are not listed or that have a different directory.
    pub is_outdated: bool,
    /// The nodes, each with its registered directory where that is known.
    pub nodes: BTreeMap<i32, Option<Uuid>>,
    /// The host of each node's address, if known. The node's certificate must be valid for that host.
    pub hosts: BTreeMap<i32, Arc<str>>,
    /// The address of each node according to the local node file. If a node has moved to that address and
    /// kept its data directory, it may present a certificate for the new host instead of the host in `hosts`.
    pub configured: BTreeMap<i32, Arc<str>>,
    /// Data directories of removed nodes. They are refused regardless of their handshake and the member list.
    pub removed: BTreeSet<Uuid>,
}

impl Members {
    /// Returns the host that the peer's certificate must be valid for, if the node is known.
    pub(super) fn expected_host(&self, theirs: &HandshakeMessage) -> Option<Arc<str>> {
        let is_registered = self.nodes.get(&theirs.node) == Some(&Some(theirs.directory));
        let configured_address =
            self.configured.get(&theirs.node).filter(|address| theirs.address.as_ref() == Some(address));
        match configured_address.filter(|_| is_registered) {
            Some(address) => Some(super::security::host_of(address).into()),
            None => self.hosts.get(&theirs.node).cloned(),
        }
    }
}

/// The reason why a peer connection is refused. The numeric values are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u16)]
pub enum RejectionCode {
    /// The nodes have no protocol version in common.
    Version = 1,
    /// The nodes belong to different clusters.
    Cluster = 2,
    /// The dialled address belongs to another node.
    WrongNode = 3,
    /// Both sides claim the same node id, or another connected node already claims the peer's id.
    DuplicateNode = 4,
    /// A node has connected to itself.
    Itself = 5,
    /// The node's data directory differs from the registered one, or two nodes have the same directory id.
    Directory = 6,
    /// The node is no longer a member of the cluster.
    Stranger = 7,
    /// The handshake is malformed.
    Malformed = 8,
    /// The metadata records that the node with this directory was removed from the cluster.
    Removed = 9,
    /// The peer has not proven its identity: its certificate is for another host, or it uses plaintext where
    /// TLS is required.
    Untrusted = 10,
    /// A code defined by a newer version.
    Unknown = 0xFFFF,
}

/// A refusal, with a one-line log message that describes the problem and the fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Rejection {
    /// The reason code.
    pub code: RejectionCode,
    /// The log message.
    pub text: String,
}

impl Rejection {
    pub(super) fn new(code: RejectionCode, text: String) -> Self {
        Self { code, text }
    }

    pub(super) fn to_frame(&self) -> Frame {
        let mut body = (self.code as u16).to_le_bytes().to_vec();
        let mut end = self.text.len().min(REJECTION_TEXT_BYTES_MAX);
        while !self.text.is_char_boundary(end) {
            end -= 1;
        }
        body.extend_from_slice(&self.text.as_bytes()[..end]);
        Frame { parts: vec![body.into()], ..Frame::new(KIND_REJECTION, 0, 0) }
    }

    /// Decodes a refusal from a frame, sanitising the peer's text for logging.
    pub(super) fn from_frame(frame: &Frame) -> Self {
        let body = frame.parts.first().map_or(&[][..], |part| part);
        let (code, text) = body.split_at(body.len().min(2));
        let number = u16::from_le_bytes(code.try_into().unwrap_or([0xFF; 2]));
        let known_codes = [
            RejectionCode::Version,
            RejectionCode::Cluster,
            RejectionCode::WrongNode,
            RejectionCode::DuplicateNode,
            RejectionCode::Itself,
            RejectionCode::Directory,
            RejectionCode::Stranger,
            RejectionCode::Malformed,
            RejectionCode::Removed,
            RejectionCode::Untrusted,
        ];
        let code =
            known_codes.into_iter().find(|code| *code as u16 == number).unwrap_or(RejectionCode::Unknown);
        let line = String::from_utf8_lossy(&text[..text.len().min(REJECTION_TEXT_BYTES_MAX)]);
        Self { code, text: line.chars().map(|c| if c.is_control() { '?' } else { c }).collect() }
    }
}

impl HandshakeMessage {
    pub(super) fn to_frame(&self, kind: u8) -> Frame {
        let bytes = HandshakeBytes {
            version_min: self.versions.0.into(),
            version_max: self.versions.1.into(),
            shard_count: self.shard_count.into(),
            source_shard: self.source_shard.into(),
            node: self.node.into(),
            dialled_node: self.dialled_node.into(),
            incarnation: self.incarnation.into(),
            directory: *self.directory.as_bytes(),
            cluster: self.cluster.map_or([0; CLUSTER_ID_BYTES_MAX], |cluster| cluster.0),
        };
        let address = self.address.as_deref().unwrap_or_default().as_bytes();
        assert!(address.len() <= ADDRESS_BYTES_MAX, "an address is checked when the node starts");
        let mut body = BytesMut::with_capacity(size_of::<HandshakeBytes>() + 2 + address.len());
        body.extend_from_slice(bytes.as_bytes());
        // The length is at most ADDRESS_BYTES_MAX, so the cast is lossless.
        body.extend_from_slice(&(address.len() as u16).to_le_bytes());
        body.extend_from_slice(address);
        Frame { parts: vec![body.freeze()], ..Frame::new(kind, 0, 0) }
    }

    /// Decodes a handshake from a frame, ignoring fields that a newer version appended.
    pub(super) fn from_frame(frame: &Frame) -> Result<Self, Rejection> {
        let malformed =
            |what: &str| Rejection::new(RejectionCode::Malformed, format!("malformed handshake: {what}"));
        let body = frame.parts.first().map_or(&[][..], |part| part);
        let Ok((bytes, rest)) = HandshakeBytes::ref_from_prefix(body) else {
            return Err(malformed("too short"));
        };
        let cluster = if bytes.cluster == [0; CLUSTER_ID_BYTES_MAX] {
            None
        } else {
            let end = bytes.cluster.iter().position(|byte| *byte == 0).unwrap_or(CLUSTER_ID_BYTES_MAX);
            let text = std::str::from_utf8(&bytes.cluster[..end]).unwrap_or("");
            let is_zero_padded = bytes.cluster[end..].iter().all(|byte| *byte == 0);
            Some(ClusterId::new(text).filter(|_| is_zero_padded).ok_or_else(|| malformed("cluster id"))?)
        };
        let shard_count = bytes.shard_count.get();
        if shard_count == 0 || usize::from(shard_count) > SHARDS_MAX {
            return Err(malformed("shard count"));
        }
        if bytes.source_shard.get() >= shard_count || bytes.node.get() < 0 {
            return Err(malformed("source shard or node id"));
        }
        let address = read_address(rest).ok_or_else(|| malformed("address"))?;
        Ok(Self {
            versions: (bytes.version_min.get(), bytes.version_max.get()),
            node: bytes.node.get(),
            directory: Uuid::from_bytes(bytes.directory),
            incarnation: bytes.incarnation.get(),
            shard_count,
            cluster,
            source_shard: bytes.source_shard.get(),
            dialled_node: bytes.dialled_node.get(),
            address,
        })
    }
}

/// Reads the address that follows the fixed part of a handshake, ignoring any bytes that a newer version
/// appended. Returns `None` if the address is malformed, and `Some(None)` if there is no address.
fn read_address(rest: &[u8]) -> Option<Option<Arc<str>>> {
    let (length, rest) = rest.split_first_chunk::<2>()?;
    let text = std::str::from_utf8(rest.get(..usize::from(u16::from_le_bytes(*length)))?).ok()?;
    if text.is_empty() {
        return Some(None);
    }
    is_address(text).then(|| Some(text.into()))
}

/// Whether `text` is a `host:port` that is short enough for a handshake.
#[must_use]
pub fn is_address(text: &str) -> bool {
    let is_printable = text.bytes().all(|byte| byte.is_ascii_graphic());
    let parts = text.rsplit_once(':').filter(|(host, _)| !host.is_empty());
    is_printable
        && text.len() <= ADDRESS_BYTES_MAX
        && parts.is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// Decides whether to accept the node that sent `theirs`, and returns the protocol version to use. `dialled`
/// is the node that this node dialled, or `None` on the listening side. A connection is also allowed if one
/// or both nodes are fresh (have no cluster id yet). The permissions of a fresh node are decided elsewhere
/// (rule 18).
///
/// # Errors
/// The refusal to send and to log.
pub fn validate_handshake(
    ours: &HandshakeMessage,
    members: &Members,
    dialled: Option<i32>,
    theirs: &HandshakeMessage,
) -> Result<u16, Rejection> {
    let reject = |code, text| Err(Rejection::new(code, text));
    let (our_node, their_node) = (ours.node, theirs.node);
    let version = ours.versions.1.min(theirs.versions.1);
    if version < ours.versions.0.max(theirs.versions.0) {
        let (our_versions, their_versions) = (ours.versions, theirs.versions);
        let text = format!(
            "node {our_node} supports protocol versions {} to {}, but node {their_node} supports {} to {}: upgrade the \
             older one",
            our_versions.0, our_versions.1, their_versions.0, their_versions.1
        );
        return reject(RejectionCode::Version, text);
    }
    if theirs.incarnation == ours.incarnation && their_node == our_node {
        let text = format!("node {our_node} has dialled itself: an address in its peer list is its own");
        return reject(RejectionCode::Itself, text);
    }
    if their_node == our_node {
        let text = format!("two nodes claim node id {our_node}: give each its own node_id");
        return reject(RejectionCode::DuplicateNode, text);
    }
    let (expected_node, actual_node) =
        dialled.map_or((theirs.dialled_node, our_node), |dialled| (dialled, their_node));
    if expected_node != actual_node {
        let text = format!(
            "node {expected_node} was dialled, but node {actual_node} responded: correct the address in the peer list"
        );
        return reject(RejectionCode::WrongNode, text);
    }
    if let (Some(our_cluster), Some(their_cluster)) = (ours.cluster, theirs.cluster)
        && our_cluster != their_cluster
    {
        let text = format!(
            "node {our_node} belongs to cluster {our_cluster}, but node {their_node} belongs to cluster \
             {their_cluster}: correct the peer list, or start one of the nodes on its own data directory"
        );
        return reject(RejectionCode::Cluster, text);
    }
    if theirs.directory == ours.directory {
        let text = format!(
            "nodes {our_node} and {their_node} have the same data directory id: one runs on a copy of the other's \
             directory"
        );
        return reject(RejectionCode::Directory, text);
    }
    if members.removed.contains(&theirs.directory) {
        let text = format!(
            "node {their_node} was removed from the cluster: stop it, or start it on an empty data directory to let it join again"
        );
        return reject(RejectionCode::Removed, text);
    }
    match members.nodes.get(&their_node) {
        _ if theirs.cluster.is_none() || members.is_outdated => Ok(version),
        None if !members.admits_strangers => {
            let text = format!(
                "node {their_node} is no longer a member of the cluster: start it on an empty data directory to \
                 let it join again"
            );
            reject(RejectionCode::Stranger, text)
        }
        Some(Some(registered)) if *registered != theirs.directory => {
            let text = format!(
                "node {their_node} is registered with data directory {registered} but connected with {}: start it \
                 on the registered directory, or on an empty one to let it join again",
                theirs.directory
            );
            reject(RejectionCode::Directory, text)
        }
        _ => Ok(version),
    }
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::peer_handshake::*;
