//! Versions and frame size limits of the protocol between nodes.
//!
//! They are here, below the network code, because the controller and the shards depend on them.

/// Oldest inter-node protocol version that this build supports.
pub const VERSION_MIN: u16 = 1;
/// Newest inter-node protocol version that this build supports. Version 2 added longer frames, sent in fragments
/// ([`FRAGMENTS_FROM`]).
pub const VERSION_MAX: u16 = RECOVERY_FROM;
/// First protocol version that supports sending frames in fragments.
pub const FRAGMENTS_FROM: u16 = 2;
/// First version whose nodes can read the logs of compacted topics.
pub const COMPACTION_FROM: u16 = 3;
/// First version whose nodes can read logs that contain transactions.
pub const TRANSACTIONS_FROM: u16 = 4;
/// First version whose nodes support users, ACLs and quotas.
pub const SECURITY_FROM: u16 = 5;
/// First version whose nodes support consumer, share and streams groups.
pub const GROUPS_FROM: u16 = 6;
/// First version whose nodes report low disk space to each other.
pub const DISK_SPACE_FROM: u16 = 7;
/// First version whose nodes support `write.caching` and report their write caches.
pub const WRITE_CACHING_FROM: u16 = 8;
/// First version whose nodes support tiered storage.
pub const TIERING_FROM: u16 = 9;
/// First version whose nodes support mirror topics.
pub const MIRRORS_FROM: u16 = 10;
/// First version whose nodes support dead-letter topics, address ranges in ACLs, and the configs of Kafka 4.4.
pub const KAFKA_4_4_FROM: u16 = 11;
/// First version whose nodes support client metrics subscriptions.
pub const CLIENT_METRICS_FROM: u16 = 12;
/// First version whose nodes serve the requests of another node's console.
pub const CONSOLE_FROM: u16 = 13;
/// First version whose nodes report their fitness to lead, and supply batches for the repair of a segment.
pub const SELF_REPAIR_FROM: u16 = 14;
/// First version whose nodes verify a replica for its leader, before the number of replicas is reduced.
pub const REPLICA_VERIFICATION_FROM: u16 = 15;
/// First version whose nodes support the schema registry, schema id validation and load reports.
pub const REGISTRY_FROM: u16 = 16;
/// First version whose nodes describe their replicas to each other, and recover partitions. Internal.
#[doc(hidden)]
pub const RECOVERY_FROM: u16 = 17;

/// Maximum size of a frame's table and parts. A topic may permit record batches as large as a client request
/// (core/docs/safety.md, rule 24), so the limit allows for one such batch plus 2 MiB of metadata. Raft
/// combines several entries in one message only up to 1 MiB. Large frames are sent in fragments.
pub const BODY_BYTES_MAX: usize = 102 << 20;
/// Maximum body size of a frame that is not split into fragments. This limit applies to every frame sent to a
/// node that uses protocol version 1.
pub const UNFRAGMENTED_BODY_BYTES_MAX: usize = 34 << 20;

#[doc(hidden)]
pub use crate::former::peer_protocol::*;
