//! ApiVersions, versions 0 to 5: the first request of every connection.
//!
//! The response header is always version 0. A request with an unsupported version gets a version 0 response
//! with UNSUPPORTED_VERSION. That response lists only the version range of ApiVersions itself, which the
//! client needs in order to retry (KIP-511). Below version 4, features with a minimum level of 0 are omitted,
//! because older clients cannot read them (KAFKA-17011). The caller decides which features are finalised
//! (core/docs/safety.md, rule 26).

use kafka_protocol::protocol::StrBytes;

use super::api::{ApiKey, ApiVersionRange, SUPPORTED};
use super::error::ErrorCode;
use super::header::RequestHeader;
use super::wire::{FrameReader, WireError};
use super::writer::{EncodeError, ResponseFrame, Writer};

const THROTTLE_FROM: i16 = 1;
const FLEXIBLE_FROM: i16 = 3;
const ZERO_MIN_VERSION_FROM: i16 = 4;
const CLUSTER_AND_NODE_ID_FROM: i16 = 5;
const TAG_SUPPORTED_FEATURES: u32 = 0;
const TAG_FINALIZED_EPOCH: u32 = 1;
const TAG_FINALIZED_FEATURES: u32 = 2;
/// Minimum encoded size of a feature: an empty name, two levels and no tagged fields.
const FEATURE_BYTES_MIN: usize = 1 + 2 + 2 + 1;

/// An ApiVersions request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ApiVersionsRequest {
    /// Name of the client's library; from version 3.
    pub client_software_name: StrBytes,
    /// Version of the client's library; from version 3.
    pub client_software_version: StrBytes,
    /// The cluster that the client expects to reach; from version 5 (KIP-1242).
    pub cluster_id: Option<StrBytes>,
    /// The node that the client expects to reach; from version 5.
    pub node_id: Option<i32>,
}

impl ApiVersionsRequest {
    /// Reads the body of a request of `version`.
    pub fn decode(frame: &mut FrameReader, version: i16) -> Result<Self, WireError> {
        if version < FLEXIBLE_FROM {
            return Ok(Self::default());
        }
        let client_software_name = frame.string()?;
        let client_software_version = frame.string()?;
        let (cluster_id, node_id) = match version >= CLUSTER_AND_NODE_ID_FROM {
            true => {
                (frame.nullable_string()?, Some(frame.read(|reader| reader.i32())?).filter(|id| *id != -1))
            }
            false => (None, None),
        };
        frame.end_struct()?;
        Ok(Self { client_software_name, client_software_version, cluster_id, node_id })
    }

    /// Reads a body from plain bytes; an entry point for fuzzing and tools.
    pub fn decode_slice(bytes: &[u8], version: i16) -> Result<Self, WireError> {
        Self::decode(&mut FrameReader::new(bytes.into(), ApiKey::ApiVersions.flexible(version)), version)
    }

    /// Whether the software name and version are well formed, and the request has either both ids or neither.
    /// Otherwise the broker returns INVALID_REQUEST, encoded in the API version of the request.
    #[must_use]
    pub fn is_valid(&self, version: i16) -> bool {
        version < FLEXIBLE_FROM
            || (is_valid_software_field(&self.client_software_name)
                && is_valid_software_field(&self.client_software_version)
                && self.cluster_id.is_some() == self.node_id.is_some())
    }

    /// Whether the client expects another cluster or node. The broker then returns REBOOTSTRAP_REQUIRED.
    #[must_use]
    pub fn is_misrouted(&self, cluster_id: Option<&str>, node_id: i32) -> bool {
        self.cluster_id.as_deref().zip(cluster_id).is_some_and(|(expected, actual)| expected != actual)
            || self.node_id.is_some_and(|expected| expected != node_id)
    }

    /// Writes the whole frame of a request, as a client does.
    pub fn encode(&self, header: &RequestHeader) -> Result<ResponseFrame, EncodeError> {
        let mut writer = Writer::new(false, 64);
        header.encode(&mut writer);
        if header.api_version >= FLEXIBLE_FROM {
            writer.string(&self.client_software_name);
            writer.string(&self.client_software_version);
            if header.api_version >= CLUSTER_AND_NODE_ID_FROM {
                writer.nullable_string(self.cluster_id.as_deref());
                writer.i32(self.node_id.unwrap_or(-1));
            }
            writer.end_struct();
        }
        writer.finish()
    }
}

/// Whether `word` matches Kafka's pattern, `[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?`.
fn is_valid_software_field(word: &str) -> bool {
    let bytes = word.as_bytes();
    let (Some(first), Some(last)) = (bytes.first(), bytes.last()) else { return false };
    let inner_is_valid = bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.'));
    first.is_ascii_alphanumeric() && last.is_ascii_alphanumeric() && inner_is_valid
}

/// An ApiVersions response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiVersionsResponse {
    /// The error, or none.
    pub error: ErrorCode,
    /// API keys and version ranges, in response order.
    pub apis: Vec<AdvertisedRange>,
    /// How long the client should wait before its next request, in milliseconds; from version 1.
    pub throttle_time_ms: i32,
    /// Feature levels that this node supports; from version 3.
    pub supported_features: Vec<SupportedFeature>,
    /// The cluster's finalized feature levels; from version 3.
    pub finalized_features: Vec<FinalizedFeature>,
    /// Increases whenever the finalized features change. Clients use the response with the highest epoch.
    pub finalized_epoch: Option<i64>,
}

/// An API key and its version range, as encoded in the response. The key may be unknown to chronik.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AdvertisedRange {
    /// Key of the API.
    pub api_key: i16,
    /// Lowest version.
    pub min_version: i16,
    /// Highest version.
    pub max_version: i16,
}

/// A feature and the range of levels that this node supports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SupportedFeature {
    /// Kafka's name of the feature, such as `group.version`.
    pub name: StrBytes,
    /// Lowest level.
    pub min_version: i16,
    /// Highest level.
    pub max_version: i16,
}

/// A feature and its finalized level in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinalizedFeature {
    /// Kafka's name of the feature.
    pub name: StrBytes,
    /// The finalized level.
    pub level: i16,
}

impl From<&ApiVersionRange> for AdvertisedRange {
    fn from(range: &ApiVersionRange) -> Self {
        Self { api_key: range.api.key(), min_version: range.advertised_min, max_version: range.max }
    }
}

impl ApiVersionsResponse {
    /// Creates a response that lists every supported API.
    #[must_use]
    pub fn supported(supported_features: Vec<SupportedFeature>) -> Self {
        let apis = SUPPORTED.iter().map(AdvertisedRange::from).collect();
        Self { apis, supported_features, ..Self::rejected(ErrorCode::None) }
    }

    /// Creates an error response with an empty API list.
    #[must_use]
    pub fn rejected(error: ErrorCode) -> Self {
        Self {
            error,
            apis: Vec::new(),
            throttle_time_ms: 0,
            supported_features: Vec::new(),
            finalized_features: Vec::new(),
            finalized_epoch: None,
        }
    }

    /// Encodes the response to a request with an unsupported version. It uses version 0 and lists only the
    /// range of ApiVersions.
    pub fn unsupported_version(correlation_id: i32) -> Result<ResponseFrame, EncodeError> {
        let versions = ApiKey::ApiVersions.versions();
        let response = Self {
            apis: vec![AdvertisedRange::from(&versions)],
            ..Self::rejected(ErrorCode::UnsupportedVersion)
        };
        let header =
            RequestHeader { api: ApiKey::ApiVersions, api_version: 0, correlation_id, client_id: None };
        response.encode(&header)
    }

    /// Encodes the complete response frame for the request with `header`.
    pub fn encode(&self, header: &RequestHeader) -> Result<ResponseFrame, EncodeError> {
        let version = header.api_version;
        let mut writer = header.response_writer(32 + self.apis.len() * 7);
        writer.i16(self.error.code());
        writer.length(self.apis.len());
        for range in &self.apis {
            writer.i16(range.api_key);
            writer.i16(range.min_version);
            writer.i16(range.max_version);
            writer.end_struct();
        }
        if version >= THROTTLE_FROM {
            writer.i32(self.throttle_time_ms);
        }
        if version >= FLEXIBLE_FROM {
            self.encode_features(&mut writer, version);
        }
        writer.finish()
    }

    fn encode_features(&self, writer: &mut Writer, version: i16) {
        let is_readable =
            |feature: &&SupportedFeature| version >= ZERO_MIN_VERSION_FROM || feature.min_version > 0;
        let supported_count = self.supported_features.iter().filter(is_readable).count();
        let finalized_count = self.finalized_features.len();
        let fields = [supported_count > 0, self.finalized_epoch.is_some(), finalized_count > 0];
        writer.unsigned_varint(fields.into_iter().map(u32::from).sum());
        if supported_count > 0 {
            writer.tagged_field(TAG_SUPPORTED_FEATURES, |field| {
                field.length(supported_count);
                for feature in self.supported_features.iter().filter(is_readable) {
                    field.string(&feature.name);
                    field.i16(feature.min_version);
                    field.i16(feature.max_version);
                    field.end_struct();
                }
            });
        }
        if let Some(epoch) = self.finalized_epoch {
            writer.tagged_field(TAG_FINALIZED_EPOCH, |field| field.i64(epoch));
        }
        if finalized_count > 0 {
            writer.tagged_field(TAG_FINALIZED_FEATURES, |field| {
                field.length(finalized_count);
                for feature in &self.finalized_features {
                    field.string(&feature.name);
                    // The maximum and minimum finalized level.
                    field.i16(feature.level);
                    field.i16(feature.level);
                    field.end_struct();
                }
            });
        }
    }

    /// Reads the body of a response of `version`, as a client does. If the broker does not support the
    /// requested version, it responds in version 0, and the caller must decode the response as version 0.
    pub fn decode(frame: &mut FrameReader, version: i16) -> Result<Self, WireError> {
        frame.read(|reader| {
            let mut response = Self::rejected(ErrorCode::from_wire(reader.i16()?));
            let count = reader.array_length(6)?;
            response.apis.reserve_exact(count);
            for _ in 0..count {
                response.apis.push(AdvertisedRange {
                    api_key: reader.i16()?,
                    min_version: reader.i16()?,
                    max_version: reader.i16()?,
                });
                reader.end_struct()?;
            }
            if version >= THROTTLE_FROM {
                response.throttle_time_ms = reader.i32()?;
            }
            reader.tagged_fields(|tag, field| {
                match tag {
                    TAG_SUPPORTED_FEATURES => {
                        for _ in 0..field.array_length(FEATURE_BYTES_MIN)? {
                            response.supported_features.push(SupportedFeature {
                                name: StrBytes::from_string(field.string()?.to_owned()),
                                min_version: field.i16()?,
                                max_version: field.i16()?,
                            });
                            field.end_struct()?;
                        }
                    }
                    TAG_FINALIZED_EPOCH => response.finalized_epoch = Some(field.i64()?),
                    TAG_FINALIZED_FEATURES => {
                        for _ in 0..field.array_length(FEATURE_BYTES_MIN)? {
                            let name = StrBytes::from_string(field.string()?.to_owned());
                            let level = field.i16()?;
                            field.i16()?;
                            field.end_struct()?;
                            response.finalized_features.push(FinalizedFeature { name, level });
                        }
                    }
                    _ => return Ok(false),
                }
                Ok(true)
            })?;
            Ok(response)
        })
    }

    /// Reads a body from plain bytes; an entry point for fuzzing and tools.
    pub fn decode_slice(bytes: &[u8], version: i16) -> Result<Self, WireError> {
        Self::decode(&mut FrameReader::new(bytes.into(), ApiKey::ApiVersions.flexible(version)), version)
    }
}
