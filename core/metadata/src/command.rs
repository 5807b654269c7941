//! The commands of the metadata log. Each is one JSON record in a Kafka batch, and a batch is applied
//! atomically.
//!
//! The active controller creates the commands on its shard 0, and `MetadataState` applies them on every node.
//!
//! Compatibility rules: a field may be added if records without the field keep their meaning when it takes
//! its default. Any other change raises [`FORMAT_VERSION`]. A record of a newer version is rejected
//! (core/docs/safety.md, rule 25), because skipping it would make this node's state differ from that of the
//! other nodes. Each record is written in the oldest version that supports its command, so that old and new
//! nodes work together until the first new command is used.
//!
//! ```text
//! {"version":1,"command":{"type":"delete_topic","id":"6f3c…"}}
//! ```

use std::collections::BTreeMap;

#[doc(hidden)]
pub use chronik_core_config::endpoint::Endpoint;
use chronik_security::acl::Binding;
use chronik_security::quota::Entity;
use chronik_security::sasl::Credential;
use chronik_security::sasl::delegation::Token;
use chronik_wal_format::types::{NodeId, PeerId, RaftGroupId, RaftIndex, Term};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use uuid::Uuid;

use super::mirror::MirrorChange;
use super::security::UserKey;
use super::store::StoreChange;

/// The newest version of a record that this build reads.
pub const FORMAT_VERSION: u32 = 8;

/// A record of the metadata log that cannot be applied.
#[derive(Debug, Error)]
pub enum DecodeError {
    /// Written by a newer chronik.
    #[error(
        "the metadata log holds a record of version {0}, but this chronik reads only versions up to \
         {FORMAT_VERSION}: upgrade this node"
    )]
    Newer(u32),
    /// The record is not a valid command.
    #[error("the metadata log holds a record that is not a valid command: {0}")]
    Malformed(#[from] serde_json::Error),
}

/// One replica of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The broker that hosts the replica.
    pub node: NodeId,
    /// The Raft id of this incarnation of the replica.
    pub peer: PeerId,
}

/// One member of the metadata quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataReplica {
    /// The node.
    pub node: NodeId,
    /// The Raft id of this incarnation of the member.
    pub peer: PeerId,
    /// The id of the node's data directory. A different directory is a different incarnation
    /// (core/docs/safety.md, rule 8).
    #[serde(with = "uuid_text")]
    pub directory: Uuid,
}

/// The replica assignment of a new partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionAssignment {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The replicas. The first is the preferred leader once the cluster is stable.
    pub replicas: Vec<Replica>,
    /// The node that campaigns first; defaults to the first replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_leader: Option<NodeId>,
}

/// The resource that configs belong to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConfigScope {
    /// One topic.
    Topic(#[serde(with = "uuid_text")] Uuid),
    /// One broker.
    Broker(NodeId),
    /// All brokers.
    Cluster,
    /// One consumer, share or streams group, which need not exist. Since version 4.
    Group(String),
    /// One client metrics subscription, which exists while it has configs. Since version 8.
    ClientMetrics(String),
}

/// Identifies a forwarded admin request by its sender and sequence number, so that a retry is recognised
/// (core/docs/safety.md, rule 21).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestId {
    /// The node that forwarded the request.
    pub node: NodeId,
    /// The sender's incarnation, which is generated at each start.
    pub incarnation: u64,
    /// The sequence number within that incarnation.
    pub sequence: u64,
}

/// One change of the metadata.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Command {
    /// Sets the permanent cluster id. The first command of every metadata log.
    MintClusterId {
        /// The cluster id: 22 characters of URL-safe base64, as in Kafka.
        cluster_id: String,
    },
    /// Registers a broker that has started or changed its addresses. A new broker joins the metadata quorum.
    /// If the broker's data directory has changed, the broker gets a new peer id in each of its Raft groups
    /// (core/docs/safety.md, rule 8).
    RegisterBroker {
        /// The broker.
        node: NodeId,
        /// The id of the broker's data directory (rule 8).
        #[serde(with = "uuid_text")]
        directory: Uuid,
        /// An id that the broker generates at each start.
        #[serde(with = "uuid_text")]
        incarnation: Uuid,
        /// Its rack.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rack: Option<String>,
        /// Its Kafka listeners by name.
        listeners: BTreeMap<String, Endpoint>,
        /// The address for peer connections.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        raft: Option<Endpoint>,
    },
    /// Permanently removes a broker from the cluster and from the metadata quorum.
    UnregisterBroker {
        /// The broker.
        node: NodeId,
    },
    /// Creates a topic and its partitions, which are numbered from 0 in list order.
    CreateTopic {
        /// The topic id, which must never have been used.
        #[serde(with = "uuid_text")]
        id: Uuid,
        /// The topic name.
        name: String,
        /// The topic's config overrides.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        configs: BTreeMap<String, String>,
        /// Its partitions.
        partitions: Vec<PartitionAssignment>,
    },
    /// Deletes a topic and its partitions.
    DeleteTopic {
        /// The topic.
        #[serde(with = "uuid_text")]
        id: Uuid,
    },
    /// Adds partitions at the end of a topic.
    AddPartitions {
        /// The topic.
        #[serde(with = "uuid_text")]
        id: Uuid,
        /// Index of the first new partition, which is the current partition count.
        first: i32,
        /// The partitions.
        partitions: Vec<PartitionAssignment>,
    },
    /// Sets and removes configs.
    ChangeConfigs {
        /// The resource that the configs belong to.
        scope: ConfigScope,
        /// The new values; `None` removes a config.
        changes: BTreeMap<String, Option<String>>,
    },
    /// Allocates a block of producer ids to a node.
    AllocateProducerIds {
        /// The node that gets the block.
        node: NodeId,
        /// The first id.
        first: i64,
        /// Number of ids.
        count: i64,
    },
    /// Records a partition's leader and ISR. A node uses them as a hint until it receives its first
    /// leadership event for the partition (rule 14).
    RecordLeader {
        /// The topic.
        #[serde(with = "uuid_text")]
        id: Uuid,
        /// The partition.
        partition: i32,
        /// The leader's term.
        term: Term,
        /// The leader.
        leader: NodeId,
        /// The ISR.
        in_sync: Vec<NodeId>,
    },
    /// Sets a partition's target replicas. The partition's leader then changes the Raft membership to match
    /// (rule 9).
    PlaceReplicas {
        /// The topic.
        #[serde(with = "uuid_text")]
        id: Uuid,
        /// The partition.
        partition: i32,
        /// The replicas. An existing replica keeps its peer id, and a new replica gets an id that has never
        /// been used.
        replicas: Vec<Replica>,
    },
    /// Records that the partition's Raft membership has reached the target of [`Command::PlaceReplicas`],
    /// including the removal of the old replicas.
    CompletePlacement {
        /// The topic.
        #[serde(with = "uuid_text")]
        id: Uuid,
        /// The partition.
        partition: i32,
        /// The membership that was reached, in any order. It must still equal the target.
        replicas: Vec<Replica>,
        /// Index of the entry in the partition's Raft log that established this membership; 0 if the leader
        /// did not report it.
        #[serde(default)]
        index: RaftIndex,
    },
    /// Sets the target members of the metadata quorum, as [`Command::PlaceReplicas`] does for a partition.
    /// The first such command lists the cluster's founding nodes and completes immediately.
    PlaceMetadataReplicas {
        /// The members. An existing member keeps its peer id, and a new member gets an id that has never been
        /// used.
        replicas: Vec<MetadataReplica>,
    },
    /// Records that the Raft membership of the metadata quorum has reached its target.
    CompleteMetadataPlacement {
        /// The membership that was reached, in any order. It must still equal the target.
        replicas: Vec<MetadataReplica>,
    },
    /// Marks or unmarks a broker as draining. A draining broker gets no additional replicas of internal
    /// topics. Once it has no replicas left, it gets no new partitions either. Since version 2.
    MarkDraining {
        /// The broker.
        node: NodeId,
        /// Whether the broker is being drained.
        draining: bool,
    },
    /// Sets the level of a feature of the cluster.
    SetFeature {
        /// The feature.
        name: String,
        /// The feature level; 0 removes the feature.
        level: i16,
    },
    /// Removes and adds access control lists. Since version 3.
    ChangeAcls {
        /// The ACLs to remove.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        removed: Vec<Binding>,
        /// The ACLs to add.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        added: Vec<Binding>,
    },
    /// Stores or deletes a user's SCRAM credential. Since version 3.
    SetCredential {
        /// The user and the mechanism.
        #[serde(flatten)]
        key: UserKey,
        /// `None` deletes the credential.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        credential: Option<Credential>,
    },
    /// Sets and removes quotas. Since version 3.
    ChangeQuotas {
        /// The entity that the quotas apply to.
        entity: Entity,
        /// The new values by Kafka quota name; `None` removes a quota.
        changes: Vec<(String, Option<f64>)>,
    },
    /// Removes delegation tokens, and optionally stores one. Since version 3.
    ChangeTokens {
        /// The ids of the tokens to remove.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        removed: Vec<String>,
        /// A new token, or an existing one with a new expiry time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stored: Option<Box<Token>>,
    },
    /// Changes the restored topics or the tombstones of tiered storage. Since version 5.
    ChangeStore {
        /// The change.
        change: StoreChange,
    },
    /// Changes a source or a mirror topic. Since version 6.
    ChangeMirrors {
        /// The change.
        change: MirrorChange,
    },
    /// Records that the commands in this batch complete a forwarded request.
    CompleteRequest {
        /// The request.
        request: RequestId,
    },
}

/// Cluster feature: all nodes accept batches above 32 MiB. Once set, it is never cleared.
pub const LARGE_BATCHES: &str = "large.batches";

/// Cluster feature: all nodes can read the logs of compacted topics. Level 1 allows such topics and is
/// revoked if an older node joins. From level [`COMPACTION_USED`], compacted topics may exist and older nodes
/// are rejected.
pub const COMPACTION: &str = "compaction";

/// The level of [`COMPACTION`] once the first compacted topic exists.
pub const COMPACTION_USED: i16 = 2;

/// Cluster feature: all nodes can read logs that contain transactions. Level 1 allows transactions and is
/// revoked if an older node joins.
pub const TRANSACTIONS: &str = "transactions";

/// The level of [`TRANSACTIONS`] once the transaction state topic exists.
pub const TRANSACTIONS_USED: i16 = 2;

/// Cluster feature: all nodes support users and ACLs. Level 1 allows them and is revoked if an older node
/// joins.
pub const SECURITY: &str = "security";

/// The level of [`SECURITY`] once users or ACLs exist.
pub const SECURITY_USED: i16 = 2;

/// Cluster feature: all nodes support consumer, share and streams groups. Level 1 allows them and is revoked
/// if an older node joins.
pub const GROUPS: &str = "groups";

/// The level of [`GROUPS`] once such a group, or a group config, may exist.
pub const GROUPS_USED: i16 = 2;

/// Cluster feature: all nodes support `write.caching`. Level 1 allows it and is revoked if an older node
/// joins.
pub const WRITE_CACHING: &str = "write.caching";

/// The level of [`WRITE_CACHING`] once the config has been set for a topic or a broker.
pub const WRITE_CACHING_USED: i16 = 2;

/// Cluster feature: the cluster uses an object store. From level 1 on, topics may enable tiered storage, and
/// older nodes are rejected. It is never revoked.
pub const TIERING: &str = "tiering";

/// The level of [`TIERING`] once the cluster's identity object is in the store.
pub const TIERING_IDENTIFIED: i16 = 2;

/// Cluster feature: a mirror has been started, so older nodes are rejected. It is never revoked.
pub const MIRRORS: &str = "mirrors";

/// Cluster feature: all nodes support dead-letter topics, address ranges in ACLs, and the configs of Kafka 4.4.
/// Level 1 allows them and is revoked if an older node joins.
pub const KAFKA_4_4: &str = "kafka.4.4";

/// The level of [`KAFKA_4_4`] once one of them has been used.
pub const KAFKA_4_4_USED: i16 = 2;

/// Cluster feature: all nodes support client metrics subscriptions. Level 1 allows them and is revoked if an older
/// node joins.
pub const CLIENT_METRICS: &str = "client.metrics";

/// The level of [`CLIENT_METRICS`] once a subscription has been created.
pub const CLIENT_METRICS_USED: i16 = 2;

/// Kafka's transaction feature. At level 2 and above, partition leaders add partitions to a transaction on
/// the client's behalf, and the client gets a new epoch for each transaction (KIP-890).
pub const TRANSACTION_VERSION: &str = "transaction.version";

/// The highest level of [`TRANSACTION_VERSION`].
pub const TRANSACTION_VERSION_MAX: i16 = 2;

/// A counter of the changes to Kafka's own features. The counter is itself stored as a feature, so that every
/// chronik version preserves it.
pub const FEATURES_EPOCH: &str = "features.epoch";

impl Command {
    /// Returns the oldest record version that supports this command.
    fn version(&self) -> u32 {
        match self {
            Self::MarkDraining { .. } => 2,
            Self::ChangeAcls { .. }
            | Self::SetCredential { .. }
            | Self::ChangeQuotas { .. }
            | Self::ChangeTokens { .. } => 3,
            Self::ChangeConfigs { scope: ConfigScope::Group(_), .. } => 4,
            Self::ChangeStore { .. } => 5,
            Self::ChangeMirrors { .. } => 6,
            // An older node would ignore a DENY for a range of addresses.
            Self::SetFeature { name, level: KAFKA_4_4_USED.. } if name == KAFKA_4_4 => 7,
            Self::ChangeConfigs { scope: ConfigScope::ClientMetrics(_), .. } => 8,
            _ => 1,
        }
    }
}

/// A UUID as text in JSON.
pub(super) mod uuid_text {
    use serde::{Deserialize, Deserializer, Serializer};
    use uuid::Uuid;

    pub(crate) fn serialize<S: Serializer>(id: &Uuid, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Uuid, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        Uuid::parse_str(&text).map_err(serde::de::Error::custom)
    }
}

#[derive(Serialize)]
struct SerializedRecord<'a> {
    version: u32,
    command: &'a Command,
}

#[derive(Deserialize)]
struct RecordVersion {
    version: u32,
}

#[derive(Deserialize)]
struct DeserializedRecord {
    command: Command,
}

/// Encodes commands as the records of one batch, in the order in which they are applied.
///
/// # Panics
/// Never. JSON encoding can fail only on a map with non-string keys, and no command contains one.
#[must_use]
pub fn encode(commands: &[Command]) -> Vec<Vec<u8>> {
    let record =
        |command: &Command| serde_json::to_vec(&SerializedRecord { version: command.version(), command });
    commands.iter().map(|command| record(command).expect("a command is plain data")).collect()
}

/// Decodes the command in one record.
///
/// # Errors
/// If the record has a newer version or is not a valid command.
pub fn decode(record: &[u8]) -> Result<Command, DecodeError> {
    let RecordVersion { version } = serde_json::from_slice(record)?;
    if version > FORMAT_VERSION {
        return Err(DecodeError::Newer(version));
    }
    let record: DeserializedRecord = serde_json::from_slice(record)?;
    Ok(record.command)
}

#[doc(hidden)]
pub use crate::former::command::*;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_encoding_is_stable() {
        let command = Command::CreateTopic {
            id: Uuid::from_u128(7),
            name: "t".to_owned(),
            configs: BTreeMap::from([("retention.ms".to_owned(), "1".to_owned())]),
            partitions: vec![PartitionAssignment {
                group: RaftGroupId(3),
                replicas: vec![Replica { node: NodeId(1), peer: PeerId(9) }],
                first_leader: None,
            }],
        };
        let records = encode(std::slice::from_ref(&command));
        let expected = concat!(
            r#"{"version":1,"command":{"type":"create_topic","id":"00000000-0000-0000-0000-000000000007","#,
            r#""name":"t","configs":{"retention.ms":"1"},"partitions":[{"group":3,"replicas":[{"node":1,"peer":9}]}]}}"#
        );
        assert_eq!(std::str::from_utf8(&records[0]).unwrap(), expected);
        assert_eq!(decode(&records[0]).unwrap(), command);
    }

    /// A chronik that knows only version 1 rejects the commands that it cannot apply and accepts all others.
    #[test]
    fn records_use_the_oldest_version_that_supports_their_command() {
        let mark = Command::MarkDraining { node: NodeId(3), draining: true };
        let records = encode(&[mark.clone(), Command::UnregisterBroker { node: NodeId(3) }]);
        let expected = r#"{"version":2,"command":{"type":"mark_draining","node":3,"draining":true}}"#;
        assert_eq!(std::str::from_utf8(&records[0]).unwrap(), expected);
        assert_eq!(decode(&records[0]).unwrap(), mark);
        let expected = r#"{"version":1,"command":{"type":"unregister_broker","node":3}}"#;
        assert_eq!(std::str::from_utf8(&records[1]).unwrap(), expected);
    }

    #[test]
    fn newer_and_malformed_records_are_rejected() {
        let newer = br#"{"version":99,"command":{"type":"something_new"}}"#;
        assert!(matches!(decode(newer), Err(DecodeError::Newer(99))));
        assert!(matches!(decode(b"{}"), Err(DecodeError::Malformed(_))));
        let unknown = br#"{"version":1,"command":{"type":"something_new"}}"#;
        assert!(matches!(decode(unknown), Err(DecodeError::Malformed(_))));
    }
}
