//! The commands of the metadata log: each is one JSON record of a Kafka batch, and one batch is applied
//! whole.
//!
//! The controller on the leader's shard 0 makes them; they are applied by `MetadataState` on every node.
//! Rules of evolution: a field may be added with a default that means what its absence meant; anything else
//! raises [`FORMAT_VERSION`], and a record of a newer version is refused (core/docs/safety.md, rule 25),
//! because skipping it would make this node's state differ from the others'. A record is written in the
//! oldest version that has its command, so that nodes of both versions work together until the first new
//! command.
//!
//! ```text
//! {"version":1,"command":{"type":"delete_topic","id":"6f3c…"}}
//! ```

use std::collections::BTreeMap;

use chronik_security::acl::Binding;
use chronik_security::quota::Entity;
use chronik_security::sasl::Credential;
use chronik_security::sasl::delegation::Token;
use chronik_wal::types::{NodeId, PeerId, RaftGroupId, RaftIndex, Term};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use uuid::Uuid;

use super::security::UserKey;
use crate::config::endpoint::Endpoint;

/// The newest version of a record that this build reads.
pub const FORMAT_VERSION: u32 = 4;

/// A record of the metadata log that cannot be applied.
#[derive(Debug, Error)]
pub enum DecodeError {
    /// Written by a newer chronik.
    #[error(
        "the metadata log holds a record of version {0}, this chronik reads up to {FORMAT_VERSION}: upgrade this node"
    )]
    Newer(u32),
    /// Not a command.
    #[error("the metadata log holds a record that is no command: {0}")]
    Malformed(#[from] serde_json::Error),
}

/// One replica of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The broker that holds it.
    pub node: NodeId,
    /// What Raft knows this incarnation of it by.
    pub peer: PeerId,
}

/// One member of the metadata group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataReplica {
    /// The node.
    pub node: NodeId,
    /// What Raft knows this incarnation of it by.
    pub peer: PeerId,
    /// Its data directory: another one is another incarnation (core/docs/safety.md, rule 8).
    #[serde(with = "uuid_text")]
    pub directory: Uuid,
}

/// One partition to be made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionPlacement {
    /// Its Raft group.
    pub group: RaftGroupId,
    /// Its replicas; the first is the one preferred as leader, once the cluster is at rest.
    pub replicas: Vec<Replica>,
    /// The node that campaigns first; the first replica when left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_leader: Option<NodeId>,
}

/// What configs belong to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConfigScope {
    /// One topic.
    Topic(#[serde(with = "uuid_text")] Uuid),
    /// One broker.
    Broker(NodeId),
    /// All brokers.
    Cluster,
    /// One group, whether it exists or not. Since version 4.
    Group(String),
}

/// Identifies a forwarded admin request by its sender and its number there, so that a retry is recognised
/// (core/docs/safety.md, rule 21).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestId {
    /// The node that forwarded it.
    pub node: NodeId,
    /// That node's incarnation: drawn anew at each start.
    pub incarnation: u64,
    /// Counted up by that incarnation.
    pub sequence: u64,
}

/// One change of the metadata.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Command {
    /// Names the cluster, once and for all. The first command of every log.
    MintClusterId {
        /// 22 characters of URL-safe base64, as Kafka's.
        cluster_id: String,
    },
    /// A broker has come up, or changed its addresses. A new one becomes a member of the metadata group; one
    /// with another directory than before is a new peer in every group that it is in (core/docs/safety.md,
    /// rule 8).
    RegisterBroker {
        /// The broker.
        node: NodeId,
        /// Its data directory (rule 8).
        #[serde(with = "uuid_text")]
        directory: Uuid,
        /// Drawn anew at each start.
        #[serde(with = "uuid_text")]
        incarnation: Uuid,
        /// Its rack.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rack: Option<String>,
        /// Its Kafka listeners by name.
        listeners: BTreeMap<String, Endpoint>,
        /// Where its peers reach it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        raft: Option<Endpoint>,
    },
    /// A broker has left for good, and with it the metadata group.
    UnregisterBroker {
        /// The broker.
        node: NodeId,
    },
    /// Makes a topic and its partitions, which are numbered from 0 in this order.
    CreateTopic {
        /// Never used before.
        #[serde(with = "uuid_text")]
        id: Uuid,
        /// Its name.
        name: String,
        /// Its own configs.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        configs: BTreeMap<String, String>,
        /// Its partitions.
        partitions: Vec<PartitionPlacement>,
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
        /// Number of the first one added: how many there are now.
        first: i32,
        /// The partitions.
        partitions: Vec<PartitionPlacement>,
    },
    /// Sets and removes configs.
    ChangeConfigs {
        /// The topic, the broker or all brokers that they belong to.
        scope: ConfigScope,
        /// `None` removes.
        changes: BTreeMap<String, Option<String>>,
    },
    /// Gives a block of producer ids to a node.
    AllocateProducerIds {
        /// The node that gets the block.
        node: NodeId,
        /// The first id.
        first: i64,
        /// How many.
        count: i64,
    },
    /// Notes the leader of a partition and the replicas in sync: a hint for the time before the first event
    /// (rule 14).
    RecordLeader {
        /// The topic.
        #[serde(with = "uuid_text")]
        id: Uuid,
        /// The partition.
        partition: i32,
        /// The term it leads in.
        term: Term,
        /// The leader.
        leader: NodeId,
        /// The replicas in sync.
        in_sync: Vec<NodeId>,
    },
    /// Replaces the replicas of a partition: the target that its leader drives towards (rule 9).
    PlaceReplicas {
        /// The topic.
        #[serde(with = "uuid_text")]
        id: Uuid,
        /// The partition.
        partition: i32,
        /// The replicas, each with a peer id never used before or that it has already.
        replicas: Vec<Replica>,
    },
    /// The partition's leader has brought Raft to the target of [`Command::PlaceReplicas`]: the replicas to
    /// be removed are gone.
    CompletePlacement {
        /// The topic.
        #[serde(with = "uuid_text")]
        id: Uuid,
        /// The partition.
        partition: i32,
        /// What it has reached, in any order: must be the target still.
        replicas: Vec<Replica>,
        /// The entry of the partition's log that made these the members; 0 if the leader did not name it.
        #[serde(default)]
        index: RaftIndex,
    },
    /// Sets the members of the metadata group, as [`Command::PlaceReplicas`] does for a partition. The first
    /// one of all is complete at once: it names the founders of the cluster.
    PlaceMetadataReplicas {
        /// The members, each with a peer id never used before or that it has already.
        replicas: Vec<MetadataReplica>,
    },
    /// The metadata leader has brought Raft to these members.
    CompleteMetadataPlacement {
        /// What it has reached, in any order: must be the target still.
        replicas: Vec<MetadataReplica>,
    },
    /// Marks a broker as being drained, or lifts the mark. Internal topics do not grow onto a marked broker, and
    /// once it is empty it gets no new partitions. Since version 2.
    MarkDraining {
        /// The broker.
        node: NodeId,
        /// Whether it is.
        draining: bool,
    },
    /// Sets the level of a feature of the cluster.
    SetFeature {
        /// The feature.
        name: String,
        /// Its level; 0 removes it.
        level: i16,
    },
    /// Removes and adds access control lists. Since version 3.
    ChangeAcls {
        /// Those that go.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        removed: Vec<Binding>,
        /// Those that come.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        added: Vec<Binding>,
    },
    /// Stores what is left of a user's password. Since version 3.
    SetCredential {
        /// The user and the mechanism.
        #[serde(flatten)]
        key: UserKey,
        /// None where the password is to go.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        credential: Option<Credential>,
    },
    /// Sets and removes quotas. Since version 3.
    ChangeQuotas {
        /// Whose.
        entity: Entity,
        /// By Kafka's names; none removes.
        changes: Vec<(String, Option<f64>)>,
    },
    /// Removes delegation tokens, and stores one. Since version 3.
    ChangeTokens {
        /// The ids of those that go.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        removed: Vec<String>,
        /// A new one, or one with another end.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stored: Option<Box<Token>>,
    },
    /// The commands of this batch answer this request.
    CompleteRequest {
        /// The request.
        request: RequestId,
    },
}

/// The feature of a cluster whose nodes all take batches above 32 MiB. Once set it stays.
pub const LARGE_BATCHES: &str = "large.batches";

/// The feature of a cluster whose nodes all read the logs of compacted topics. Level 1 allows such topics,
/// and is taken back should an older node come. From [`COMPACTION_USED`] on there may be some: then no older
/// node is let in.
pub const COMPACTION: &str = "compaction";

/// The level of [`COMPACTION`] from the first compacted topic on.
pub const COMPACTION_USED: i16 = 2;

/// The feature of a cluster whose nodes all read the logs of transactions: 1 allows them, and is taken back
/// should an older node come.
pub const TRANSACTIONS: &str = "transactions";

/// The level of [`TRANSACTIONS`] once there is a topic for their state.
pub const TRANSACTIONS_USED: i16 = 2;

/// The feature of a cluster whose nodes all know users and access control lists: 1 allows them, and is taken
/// back should an older node come.
pub const SECURITY: &str = "security";

/// The level of [`SECURITY`] once there are some.
pub const SECURITY_USED: i16 = 2;

/// The feature of a cluster whose nodes all know consumer, share and streams groups: 1 allows them, and is taken
/// back should an older node come.
pub const GROUPS: &str = "groups";

/// The level of [`GROUPS`] once there may be one, or configs of one.
pub const GROUPS_USED: i16 = 2;

/// The feature of a cluster whose nodes all know `write.caching`: 1 allows it, and is taken back should an older
/// node come.
pub const WRITE_CACHING: &str = "write.caching";

/// The level of [`WRITE_CACHING`] once the config has been set for a topic or a broker.
pub const WRITE_CACHING_USED: i16 = 2;

/// Kafka's feature: from level 2 on clients leave it to the leaders to add partitions to a transaction, and
/// get a new epoch with each one (KIP-890).
pub const TRANSACTION_VERSION: &str = "transaction.version";

/// The highest level of [`TRANSACTION_VERSION`].
pub const TRANSACTION_VERSION_MAX: i16 = 2;

/// Counts the changes of Kafka's own features; a feature itself, so that every version keeps it.
pub const FEATURES_EPOCH: &str = "features.epoch";

impl Command {
    /// The oldest version of a record that has this command.
    fn version(&self) -> u32 {
        match self {
            Self::MarkDraining { .. } => 2,
            Self::ChangeAcls { .. }
            | Self::SetCredential { .. }
            | Self::ChangeQuotas { .. }
            | Self::ChangeTokens { .. } => 3,
            Self::ChangeConfigs { scope: ConfigScope::Group(_), .. } => 4,
            _ => 1,
        }
    }
}

/// A UUID as text in JSON.
pub(super) mod uuid_text {
    use serde::{Deserialize, Deserializer, Serializer};
    use uuid::Uuid;

    pub(in crate::metadata) fn serialize<S: Serializer>(id: &Uuid, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(id)
    }

    pub(in crate::metadata) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Uuid, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(from)?;
        Uuid::parse_str(&text).map_err(serde::de::Error::custom)
    }
}

#[derive(Serialize)]
struct RecordOut<'a> {
    version: u32,
    command: &'a Command,
}

#[derive(Deserialize)]
struct VersionIn {
    version: u32,
}

#[derive(Deserialize)]
struct RecordIn {
    command: Command,
}

/// The records of one batch, in the order in which they are applied.
///
/// # Panics
/// Never: no command holds a map whose keys are not strings, the one thing JSON could refuse.
#[must_use]
pub fn encode(commands: &[Command]) -> Vec<Vec<u8>> {
    let record = |command: &Command| serde_json::to_vec(&RecordOut { version: command.version(), command });
    commands.iter().map(|command| record(command).expect("a command is plain data")).collect()
}

/// The command of one record.
///
/// # Errors
/// When it is of a newer version, or no command.
pub fn decode(record: &[u8]) -> Result<Command, DecodeError> {
    let VersionIn { version } = serde_json::from_slice(record)?;
    if version > FORMAT_VERSION {
        return Err(DecodeError::Newer(version));
    }
    let record: RecordIn = serde_json::from_slice(record)?;
    Ok(record.command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_have_these_bytes() {
        let command = Command::CreateTopic {
            id: Uuid::from_u128(7),
            name: "t".to_owned(),
            configs: BTreeMap::from([("retention.ms".to_owned(), "1".to_owned())]),
            partitions: vec![PartitionPlacement {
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

    /// A chronik that knows only version 1 refuses the commands that it cannot apply, and takes all others.
    #[test]
    fn a_record_is_of_the_oldest_version_that_has_its_command() {
        let mark = Command::MarkDraining { node: NodeId(3), draining: true };
        let records = encode(&[mark.clone(), Command::UnregisterBroker { node: NodeId(3) }]);
        let expected = r#"{"version":2,"command":{"type":"mark_draining","node":3,"draining":true}}"#;
        assert_eq!(std::str::from_utf8(&records[0]).unwrap(), expected);
        assert_eq!(decode(&records[0]).unwrap(), mark);
        let expected = r#"{"version":1,"command":{"type":"unregister_broker","node":3}}"#;
        assert_eq!(std::str::from_utf8(&records[1]).unwrap(), expected);
    }

    #[test]
    fn newer_and_malformed_records_are_refused() {
        let newer = br#"{"version":5,"command":{"type":"something_new"}}"#;
        assert!(matches!(decode(newer), Err(DecodeError::Newer(5))));
        assert!(matches!(decode(b"{}"), Err(DecodeError::Malformed(_))));
        let unknown = br#"{"version":1,"command":{"type":"something_new"}}"#;
        assert!(matches!(decode(unknown), Err(DecodeError::Malformed(_))));
    }
}
