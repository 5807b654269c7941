//! The record value schemas of Kafka's group coordinator. Target assignments and topologies reuse the
//! protocol message types. The type numbers below are Kafka's record types.

use bytes::Bytes;
use chronik_net_codec::modern::{KeyValue, Partitions, TaskIds, TopicPartitions, UserEndpoint};
use chronik_net_codec::{Reader, Wire, WireError, Writer, flexible};
use uuid::Uuid;

use crate::Name;

flexible! {
    /// An epoch record. In type 3, `hash_or_timestamp` is the topics hash. In types 6, 12 and 20, it is a timestamp.
    struct Epoch {
        epoch: i32,
        0 => hash_or_timestamp: i64,
    }

    /// The epoch of a share group (type 11) or streams group (type 17). Only type 17 has the tagged fields.
    struct HashedEpoch {
        epoch: i32,
        hash: i64,
        0 => validated_topology_epoch: i32,
        1 => configs: Option<Vec<KeyValue>>,
    }

    /// The metadata of a consumer group member (type 5).
    struct ConsumerProfile {
        instance_id: Option<Name>,
        rack_id: Option<Name>,
        client_id: Name,
        client_host: Name,
        topic_names: Vec<Name>,
        topic_regex: Option<Name>,
        rebalance_timeout_ms: i32,
        assignor: Option<Name>,
        0 => classic: OptionalClassicMetadata,
    }

    /// Metadata of a member that uses the classic protocol.
    struct Classic {
        session_timeout_ms: i32,
        /// The supported protocols in order of preference. Never empty.
        protocols: Vec<Protocol>,
    }

    /// A client-side assignor, with the member's subscription for it.
    struct Protocol {
        name: Name,
        metadata: Bytes,
    }

    /// The current assignment of a consumer group member (type 8).
    struct ConsumerCurrent {
        epoch: i32,
        previous_epoch: i32,
        state: i8,
        assigned: Vec<Partitions<Uuid>>,
        revoking: Vec<Partitions<Uuid>>,
    }

    /// The metadata of a share group member (type 10).
    struct ShareProfile {
        rack_id: Option<Name>,
        client_id: Name,
        client_host: Name,
        topic_names: Vec<Name>,
    }

    /// The current assignment of a share group member (type 14).
    struct ShareCurrent {
        epoch: i32,
        previous_epoch: i32,
        state: i8,
        assigned: Vec<Partitions<Uuid>>,
    }

    /// The topics whose share-partition states are being initialized, are ready or are being deleted (type
    /// 15).
    struct SharedTopics {
        coming: Vec<TopicPartitions>,
        ready: Vec<TopicPartitions>,
        going: Vec<DeletingTopic>,
    }

    /// A topic whose states are being deleted.
    struct DeletingTopic {
        id: Uuid,
        name: Name,
    }

    /// The topics that a regular expression matches (type 16).
    struct Matches {
        topics: Vec<Name>,
        version: i64,
        wall_ms: i64,
    }

    /// The metadata of a streams group member (type 19).
    struct StreamsProfile {
        instance_id: Option<Name>,
        rack_id: Option<Name>,
        client_id: Name,
        client_host: Name,
        rebalance_timeout_ms: i32,
        topology_epoch: i32,
        process_id: Name,
        endpoint: Option<UserEndpoint>,
        client_tags: Vec<KeyValue>,
    }

    /// The current assignment of a streams group member (type 22).
    struct StreamsCurrent {
        epoch: i32,
        previous_epoch: i32,
        state: i8,
        active: TaskIds,
        standby: TaskIds,
        warmup: TaskIds,
        revoking_active: TaskIds,
        revoking_standby: TaskIds,
        revoking_warmup: TaskIds,
    }
}

impl Epoch {
    pub(crate) fn new(epoch: i32, hash_or_timestamp: i64) -> Self {
        Self { epoch, hash_or_timestamp: Some(hash_or_timestamp).filter(|number| *number != 0) }
    }

    pub(crate) fn parts(&self) -> (i32, i64) {
        (self.epoch, self.hash_or_timestamp.unwrap_or(0))
    }
}

impl Classic {
    pub(crate) fn new(session_timeout_ms: i32, protocols: &[(Name, Bytes)]) -> Self {
        Self {
            session_timeout_ms,
            protocols: protocols
                .iter()
                .cloned()
                .map(|(name, metadata)| Protocol { name, metadata })
                .collect(),
        }
    }
}

/// An optional [`Classic`] in a tagged field, where null is encoded as 0 rather than −1. The field is always
/// written, because Kafka treats a member without it as a classic member.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OptionalClassicMetadata(pub Option<Classic>);

impl Wire for OptionalClassicMetadata {
    fn read(reader: &mut Reader<'_>, version: i16) -> Result<Self, WireError> {
        Wire::read(reader, version).map(Self)
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        writer.bool(self.0.is_some());
        self.0.iter().for_each(|classic| classic.write(writer, version));
    }
}
