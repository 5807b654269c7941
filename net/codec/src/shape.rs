//! Validates a request before `kafka_protocol` decodes it: walks the request according to its shape (its
//! field layout) and rejects it unless every length fits in the frame.
//!
//! `kafka_protocol` allocates memory for as many array elements as a frame declares, so an eight-byte request
//! could abort the process. The walk allocates nothing. It checks that each array would fit in the frame if
//! all its elements had their minimum size. In addition, [`Reader`] limits the number of elements and tagged
//! fields, which bounds the memory of the decoded structs. The shapes are defined in `shapes`.

use super::api::ApiKey;
use super::modern::modern_api;
use super::shapes;
use super::wire::{Reader, WireError};

/// Stands for "all later versions".
pub(super) const LATEST: i16 = i16::MAX;

/// One field of a message, with the versions that have it.
#[derive(Debug)]
pub(super) struct Field {
    /// Kafka's name of the field.
    pub name: &'static str,
    /// The field's type.
    pub kind: Kind,
    min_version: i16,
    max_version: i16,
    nullable_from: i16,
    nullable_to: i16,
}

/// The type of a field.
#[derive(Debug)]
pub(super) enum Kind {
    /// A number, boolean or uuid with the given size in bytes.
    Fixed(usize),
    /// A string.
    String,
    /// A byte field.
    Bytes,
    /// A sequence of fields, followed by tagged fields in a flexible version.
    Struct(&'static [Field]),
    /// An array of the given element type.
    Array(&'static Kind),
}

impl Field {
    /// Creates a non-nullable field that exists in versions `min_version` to `max_version`.
    pub(super) const fn new(name: &'static str, from: i16, to: i16, kind: Kind) -> Self {
        Self { name, kind, min_version: from, max_version: to, nullable_from: 1, nullable_to: 0 }
    }

    /// Makes the field nullable in versions `from` to `to`.
    pub(super) const fn nullable(mut self, from: i16, to: i16) -> Self {
        self.nullable_from = from;
        self.nullable_to = to;
        self
    }

    /// Whether `version` has this field.
    pub(super) fn is_present_in(&self, version: i16) -> bool {
        (self.min_version..=self.max_version).contains(&version)
    }

    /// Whether the field may be null in `version`.
    pub(super) fn is_nullable_in(&self, version: i16) -> bool {
        (self.nullable_from..=self.nullable_to).contains(&version)
    }
}

/// Returns the shape of a request body, or `None` for APIs with a hand-written codec.
pub(super) fn request_shape(api: ApiKey) -> Option<&'static [Field]> {
    let shape = match api {
        ApiKey::Produce
        | ApiKey::Fetch
        | ApiKey::Metadata
        | ApiKey::ApiVersions
        | ApiKey::WriteTxnMarkers
        | modern_api!() => return None,
        ApiKey::ListOffsets => shapes::LIST_OFFSETS,
        ApiKey::OffsetCommit => shapes::OFFSET_COMMIT,
        ApiKey::OffsetFetch => shapes::OFFSET_FETCH,
        ApiKey::FindCoordinator => shapes::FIND_COORDINATOR,
        ApiKey::JoinGroup => shapes::JOIN_GROUP,
        ApiKey::Heartbeat => shapes::HEARTBEAT,
        ApiKey::LeaveGroup => shapes::LEAVE_GROUP,
        ApiKey::SyncGroup => shapes::SYNC_GROUP,
        ApiKey::DescribeGroups => shapes::DESCRIBE_GROUPS,
        ApiKey::ListGroups => shapes::LIST_GROUPS,
        ApiKey::CreateTopics => shapes::CREATE_TOPICS,
        ApiKey::DeleteTopics => shapes::DELETE_TOPICS,
        ApiKey::DeleteRecords => shapes::DELETE_RECORDS,
        ApiKey::InitProducerId => shapes::INIT_PRODUCER_ID,
        ApiKey::OffsetForLeaderEpoch => shapes::OFFSET_FOR_LEADER_EPOCH,
        ApiKey::DescribeConfigs => shapes::DESCRIBE_CONFIGS,
        ApiKey::AlterConfigs => shapes::ALTER_CONFIGS,
        ApiKey::DescribeLogDirs => shapes::DESCRIBE_LOG_DIRS,
        ApiKey::CreatePartitions => shapes::CREATE_PARTITIONS,
        ApiKey::DeleteGroups => shapes::DELETE_GROUPS,
        ApiKey::IncrementalAlterConfigs => shapes::INCREMENTAL_ALTER_CONFIGS,
        ApiKey::OffsetDelete => shapes::OFFSET_DELETE,
        ApiKey::DescribeCluster => shapes::DESCRIBE_CLUSTER,
        ApiKey::DescribeTopicPartitions => shapes::DESCRIBE_TOPIC_PARTITIONS,
        ApiKey::ElectLeaders => shapes::ELECT_LEADERS,
        ApiKey::AlterPartitionReassignments => shapes::ALTER_PARTITION_REASSIGNMENTS,
        ApiKey::ListPartitionReassignments => shapes::LIST_PARTITION_REASSIGNMENTS,
        ApiKey::DescribeQuorum => shapes::DESCRIBE_QUORUM,
        ApiKey::DescribeProducers => shapes::DESCRIBE_PRODUCERS,
        ApiKey::UnregisterBroker | ApiKey::UnregisterController => shapes::UNREGISTER_BROKER,
        ApiKey::AddRaftVoter => shapes::ADD_RAFT_VOTER,
        ApiKey::RemoveRaftVoter => shapes::REMOVE_RAFT_VOTER,
        ApiKey::AlterReplicaLogDirs => shapes::ALTER_REPLICA_LOG_DIRS,
        ApiKey::ListConfigResources => shapes::LIST_CONFIG_RESOURCES,
        ApiKey::AddPartitionsToTxn => shapes::ADD_PARTITIONS_TO_TXN,
        ApiKey::AddOffsetsToTxn => shapes::ADD_OFFSETS_TO_TXN,
        ApiKey::EndTxn => shapes::END_TXN,
        ApiKey::TxnOffsetCommit => shapes::TXN_OFFSET_COMMIT,
        ApiKey::UpdateFeatures => shapes::UPDATE_FEATURES,
        ApiKey::DescribeTransactions => shapes::DESCRIBE_TRANSACTIONS,
        ApiKey::ListTransactions => shapes::LIST_TRANSACTIONS,
        ApiKey::SaslHandshake => shapes::SASL_HANDSHAKE,
        ApiKey::DescribeAcls => shapes::DESCRIBE_ACLS,
        ApiKey::CreateAcls => shapes::CREATE_ACLS,
        ApiKey::DeleteAcls => shapes::DELETE_ACLS,
        ApiKey::SaslAuthenticate => shapes::SASL_AUTHENTICATE,
        ApiKey::DescribeClientQuotas => shapes::DESCRIBE_CLIENT_QUOTAS,
        ApiKey::AlterClientQuotas => shapes::ALTER_CLIENT_QUOTAS,
        ApiKey::DescribeUserScramCredentials => shapes::DESCRIBE_USER_SCRAM_CREDENTIALS,
        ApiKey::AlterUserScramCredentials => shapes::ALTER_USER_SCRAM_CREDENTIALS,
        ApiKey::CreateDelegationToken => shapes::CREATE_DELEGATION_TOKEN,
        ApiKey::RenewDelegationToken => shapes::RENEW_DELEGATION_TOKEN,
        ApiKey::ExpireDelegationToken => shapes::EXPIRE_DELEGATION_TOKEN,
        ApiKey::DescribeDelegationToken => shapes::DESCRIBE_DELEGATION_TOKEN,
        ApiKey::GetTelemetrySubscriptions => shapes::GET_TELEMETRY_SUBSCRIPTIONS,
        ApiKey::PushTelemetry => shapes::PUSH_TELEMETRY,
    };
    Some(shape)
}

/// The field at which shape validation failed, and the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("field {field}: {cause}")]
pub struct ShapeError {
    /// Kafka's name of the innermost field that could not be read.
    pub field: &'static str,
    /// The underlying error.
    #[source]
    pub cause: WireError,
}

/// Validates a request body against its shape and returns its length in bytes. Also an entry point for
/// fuzzing.
///
/// Bytes after the body are ignored, as in Kafka's parser.
pub fn check_request(api: ApiKey, version: i16, body: &[u8]) -> Result<usize, ShapeError> {
    let Some(fields) = request_shape(api) else { return Ok(body.len()) };
    let flexible = api.flexible(version);
    let mut reader = Reader::new(body, flexible);
    ShapeValidator { version, flexible }.check_struct(api.name(), fields, &mut reader)?;
    Ok(body.len() - reader.remaining())
}

/// Returns the number of array elements that a request body has, up to the first field that does not fit its shape.
pub(super) fn count_elements(
    api: ApiKey,
    version: i16,
    shape: &'static [Field],
    body: &mut Reader<'_>,
) -> usize {
    let before = body.elements_left();
    _ = ShapeValidator { version, flexible: api.flexible(version) }.check_struct(api.name(), shape, body);
    before - body.elements_left()
}

/// Validates a response body like [`check_request`], if it is of an API that a broker requests from another
/// cluster. `version` must be 0 for ApiVersions.
pub fn check_response(api: ApiKey, version: i16, body: &[u8]) -> Result<(), ShapeError> {
    let fields = match api {
        ApiKey::ApiVersions => shapes::API_VERSIONS_RESPONSE,
        ApiKey::Metadata => shapes::METADATA_RESPONSE,
        ApiKey::ListOffsets => shapes::LIST_OFFSETS_RESPONSE,
        ApiKey::ListGroups => shapes::LIST_GROUPS_RESPONSE,
        ApiKey::OffsetFetch => shapes::OFFSET_FETCH_RESPONSE,
        ApiKey::DescribeConfigs => shapes::DESCRIBE_CONFIGS_RESPONSE,
        ApiKey::DescribeAcls => shapes::DESCRIBE_ACLS_RESPONSE,
        ApiKey::DescribeClientQuotas => shapes::DESCRIBE_CLIENT_QUOTAS_RESPONSE,
        ApiKey::DescribeUserScramCredentials => shapes::DESCRIBE_USER_SCRAM_CREDENTIALS_RESPONSE,
        ApiKey::SaslHandshake => shapes::SASL_HANDSHAKE_RESPONSE,
        ApiKey::SaslAuthenticate => shapes::SASL_AUTHENTICATE_RESPONSE,
        _ => return Ok(()),
    };
    let flexible = api.flexible(version);
    ShapeValidator { version, flexible }.check_struct(
        api.name(),
        fields,
        &mut Reader::for_response(body, flexible),
    )
}

struct ShapeValidator {
    version: i16,
    flexible: bool,
}

impl ShapeValidator {
    fn check_struct(
        &self,
        name: &'static str,
        fields: &'static [Field],
        reader: &mut Reader<'_>,
    ) -> Result<(), ShapeError> {
        for field in fields.iter().filter(|field| field.is_present_in(self.version)) {
            let nullable = field.is_nullable_in(self.version);
            self.check_value(field.name, &field.kind, nullable, reader)?;
        }
        reader.end_struct().map_err(|cause| ShapeError { field: name, cause })
    }

    fn check_value(
        &self,
        name: &'static str,
        kind: &'static Kind,
        nullable: bool,
        reader: &mut Reader<'_>,
    ) -> Result<(), ShapeError> {
        let field_error = |cause| ShapeError { field: name, cause };
        let length = match kind {
            Kind::Fixed(bytes) => return reader.take(*bytes).map(|_| ()).map_err(field_error),
            Kind::Struct(fields) => {
                // A nullable struct is preceded by a signed byte, below zero for null.
                if nullable && reader.i8().map_err(field_error)? < 0 {
                    return Ok(());
                }
                return self.check_struct(name, fields, reader);
            }
            Kind::String => reader.string_length(),
            Kind::Bytes => reader.bytes_length(),
            Kind::Array(element) => reader.nullable_array_length(self.bytes_min(element)),
        };
        let Some(length) = length.map_err(field_error)? else {
            return if nullable { Ok(()) } else { Err(field_error(WireError::UnexpectedNull)) };
        };
        let Kind::Array(element) = kind else {
            return reader.take(length).map(|_| ()).map_err(field_error);
        };
        for _ in 0..length {
            self.check_value(name, element, false, reader)?;
        }
        Ok(())
    }

    /// Returns the minimum encoded size of a value of this kind.
    fn bytes_min(&self, kind: &Kind) -> usize {
        match kind {
            Kind::Fixed(bytes) => *bytes,
            Kind::String => {
                if self.flexible {
                    1
                } else {
                    2
                }
            }
            Kind::Bytes | Kind::Array(_) => {
                if self.flexible {
                    1
                } else {
                    4
                }
            }
            Kind::Struct(fields) => {
                let field_bytes: usize = fields
                    .iter()
                    .filter(|field| field.is_present_in(self.version))
                    .map(|field| match &field.kind {
                        Kind::Struct(_) if field.is_nullable_in(self.version) => 1,
                        kind => self.bytes_min(kind),
                    })
                    .sum();
                field_bytes + usize::from(self.flexible)
            }
        }
    }
}
