//! The APIs that chronik serves: keys, names, version ranges, and the header versions derived from them.
//!
//! This is the only version table. It defines the versions that ApiVersions advertises, the versions that are
//! served, and the first flexible version. Every maximum version equals that of Kafka 4.4.0
//! (`tests/versions.rs`), because some clients infer the broker's release from the advertised versions. Two
//! minimum versions differ from what Kafka serves. Produce is advertised from version 0, because librdkafka
//! before 2.11.1 otherwise assumes that compression is unsupported (KAFKA-18659). CreateTopics is advertised
//! and served from version 0.

/// The versions of one API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApiVersionRange {
    /// The API.
    pub api: ApiKey,
    /// Lowest version that ApiVersions advertises.
    pub advertised_min: i16,
    /// Lowest version that is served. A request with a lower version closes the connection, even if that
    /// version is advertised.
    pub served_min: i16,
    /// Highest version, advertised and served.
    pub max: i16,
    /// First version of the flexible encoding (KIP-482); `i16::MAX` where there is none.
    pub flexible_from: i16,
}

/// Stands for "never flexible" in [`ApiVersionRange::flexible_from`].
const NEVER_FLEXIBLE: i16 = i16::MAX;

macro_rules! apis {
    ($($name:ident = $key:literal: advertised $advertised:literal, served $served:literal to $max:literal, flexible $flexible:expr;)*) => {
        /// An API of Kafka's protocol that chronik serves.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(i16)]
        pub enum ApiKey {
            $(
                #[doc = concat!("`", stringify!($name), "`, key ", stringify!($key), ".")]
                $name = $key,
            )*
        }

        /// Every supported API, ordered by key. ApiVersions returns this list.
        pub const SUPPORTED: &[ApiVersionRange] = &[$(
            ApiVersionRange {
                api: ApiKey::$name,
                advertised_min: $advertised,
                served_min: $served,
                max: $max,
                flexible_from: $flexible,
            },
        )*];

        impl ApiKey {
            /// Returns the API with this key, or `None` if it is not supported.
            #[must_use]
            pub fn from_key(key: i16) -> Option<Self> {
                match key {
                    $($key => Some(ApiKey::$name),)*
                    _ => None,
                }
            }

            /// Kafka's name of the API.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(ApiKey::$name => stringify!($name),)*
                }
            }

            /// The versions of this API.
            #[must_use]
            pub const fn versions(self) -> ApiVersionRange {
                match self {
                    $(ApiKey::$name => ApiVersionRange {
                        api: ApiKey::$name,
                        advertised_min: $advertised,
                        served_min: $served,
                        max: $max,
                        flexible_from: $flexible,
                    },)*
                }
            }
        }
    };
}

apis! {
    Produce = 0: advertised 0, served 3 to 13, flexible 9;
    Fetch = 1: advertised 4, served 4 to 18, flexible 12;
    ListOffsets = 2: advertised 1, served 1 to 11, flexible 6;
    Metadata = 3: advertised 0, served 0 to 13, flexible 9;
    OffsetCommit = 8: advertised 2, served 2 to 10, flexible 8;
    OffsetFetch = 9: advertised 1, served 1 to 10, flexible 6;
    FindCoordinator = 10: advertised 0, served 0 to 6, flexible 3;
    JoinGroup = 11: advertised 0, served 0 to 9, flexible 6;
    Heartbeat = 12: advertised 0, served 0 to 4, flexible 4;
    LeaveGroup = 13: advertised 0, served 0 to 5, flexible 4;
    SyncGroup = 14: advertised 0, served 0 to 5, flexible 4;
    DescribeGroups = 15: advertised 0, served 0 to 6, flexible 5;
    ListGroups = 16: advertised 0, served 0 to 5, flexible 3;
    SaslHandshake = 17: advertised 0, served 0 to 1, flexible NEVER_FLEXIBLE;
    ApiVersions = 18: advertised 0, served 0 to 5, flexible 3;
    CreateTopics = 19: advertised 0, served 0 to 7, flexible 5;
    DeleteTopics = 20: advertised 1, served 1 to 6, flexible 4;
    DeleteRecords = 21: advertised 0, served 0 to 2, flexible 2;
    InitProducerId = 22: advertised 0, served 0 to 5, flexible 2;
    OffsetForLeaderEpoch = 23: advertised 2, served 2 to 4, flexible 4;
    AddPartitionsToTxn = 24: advertised 0, served 0 to 5, flexible 3;
    AddOffsetsToTxn = 25: advertised 0, served 0 to 4, flexible 3;
    EndTxn = 26: advertised 0, served 0 to 5, flexible 3;
    WriteTxnMarkers = 27: advertised 1, served 1 to 2, flexible 1;
    TxnOffsetCommit = 28: advertised 0, served 0 to 6, flexible 3;
    DescribeAcls = 29: advertised 1, served 1 to 3, flexible 2;
    CreateAcls = 30: advertised 1, served 1 to 3, flexible 2;
    DeleteAcls = 31: advertised 1, served 1 to 3, flexible 2;
    DescribeConfigs = 32: advertised 1, served 1 to 4, flexible 4;
    AlterConfigs = 33: advertised 0, served 0 to 2, flexible 2;
    AlterReplicaLogDirs = 34: advertised 1, served 1 to 2, flexible 2;
    DescribeLogDirs = 35: advertised 1, served 1 to 5, flexible 2;
    SaslAuthenticate = 36: advertised 0, served 0 to 2, flexible 2;
    CreatePartitions = 37: advertised 0, served 0 to 3, flexible 2;
    CreateDelegationToken = 38: advertised 1, served 1 to 3, flexible 2;
    RenewDelegationToken = 39: advertised 1, served 1 to 2, flexible 2;
    ExpireDelegationToken = 40: advertised 1, served 1 to 2, flexible 2;
    DescribeDelegationToken = 41: advertised 1, served 1 to 3, flexible 2;
    DeleteGroups = 42: advertised 0, served 0 to 3, flexible 2;
    ElectLeaders = 43: advertised 0, served 0 to 2, flexible 2;
    IncrementalAlterConfigs = 44: advertised 0, served 0 to 1, flexible 1;
    AlterPartitionReassignments = 45: advertised 0, served 0 to 1, flexible 0;
    ListPartitionReassignments = 46: advertised 0, served 0 to 0, flexible 0;
    OffsetDelete = 47: advertised 0, served 0 to 0, flexible NEVER_FLEXIBLE;
    DescribeClientQuotas = 48: advertised 0, served 0 to 1, flexible 1;
    AlterClientQuotas = 49: advertised 0, served 0 to 1, flexible 1;
    DescribeUserScramCredentials = 50: advertised 0, served 0 to 0, flexible 0;
    AlterUserScramCredentials = 51: advertised 0, served 0 to 0, flexible 0;
    DescribeQuorum = 55: advertised 0, served 0 to 2, flexible 0;
    UpdateFeatures = 57: advertised 0, served 0 to 2, flexible 0;
    DescribeCluster = 60: advertised 0, served 0 to 2, flexible 0;
    DescribeProducers = 61: advertised 0, served 0 to 0, flexible 0;
    UnregisterBroker = 64: advertised 0, served 0 to 0, flexible 0;
    DescribeTransactions = 65: advertised 0, served 0 to 0, flexible 0;
    ListTransactions = 66: advertised 0, served 0 to 2, flexible 0;
    ConsumerGroupHeartbeat = 68: advertised 0, served 0 to 1, flexible 0;
    ConsumerGroupDescribe = 69: advertised 0, served 0 to 1, flexible 0;
    GetTelemetrySubscriptions = 71: advertised 0, served 0 to 0, flexible 0;
    PushTelemetry = 72: advertised 0, served 0 to 0, flexible 0;
    ListConfigResources = 74: advertised 0, served 0 to 1, flexible 0;
    DescribeTopicPartitions = 75: advertised 0, served 0 to 0, flexible 0;
    ShareGroupHeartbeat = 76: advertised 1, served 1 to 1, flexible 0;
    ShareGroupDescribe = 77: advertised 1, served 1 to 1, flexible 0;
    ShareFetch = 78: advertised 1, served 1 to 2, flexible 0;
    ShareAcknowledge = 79: advertised 1, served 1 to 2, flexible 0;
    AddRaftVoter = 80: advertised 0, served 0 to 1, flexible 0;
    RemoveRaftVoter = 81: advertised 0, served 0 to 0, flexible 0;
    StreamsGroupHeartbeat = 88: advertised 0, served 0 to 1, flexible 0;
    StreamsGroupDescribe = 89: advertised 0, served 0 to 1, flexible 0;
    DescribeShareGroupOffsets = 90: advertised 0, served 0 to 1, flexible 0;
    AlterShareGroupOffsets = 91: advertised 0, served 0 to 0, flexible 0;
    DeleteShareGroupOffsets = 92: advertised 0, served 0 to 0, flexible 0;
    StreamsGroupTopologyDescriptionUpdate = 93: advertised 0, served 0 to 0, flexible 0;
    UnregisterController = 94: advertised 0, served 0 to 0, flexible 0;
}

impl ApiKey {
    /// Returns the numeric API key.
    #[must_use]
    pub fn key(self) -> i16 {
        self as i16
    }

    /// Whether this version is supported.
    #[must_use]
    pub fn supports_version(self, version: i16) -> bool {
        let versions = self.versions();
        (versions.served_min..=versions.max).contains(&version)
    }

    /// Whether the body of this version has the flexible encoding.
    #[must_use]
    pub fn flexible(self, version: i16) -> bool {
        version >= self.versions().flexible_from
    }

    /// Version of the header that precedes a request.
    #[must_use]
    pub fn request_header_version(self, version: i16) -> i16 {
        if self.flexible(version) { 2 } else { 1 }
    }

    /// Returns the response header version. ApiVersions always uses 0, so that a client that does not yet
    /// know the broker's versions can read the response, whichever version it requested (KIP-511).
    #[must_use]
    pub fn response_header_version(self, version: i16) -> i16 {
        i16::from(self.flexible(version) && self != ApiKey::ApiVersions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_versions_match_the_kafka_protocol_crate() {
        // `kafka_protocol` does not support the streams group APIs and UnregisterController.
        let is_known =
            |api: ApiKey| !api.name().starts_with("Streams") && api != ApiKey::UnregisterController;
        for range in SUPPORTED.iter().filter(|range| is_known(range.api)) {
            let oracle = kafka_protocol::messages::ApiKey::try_from(range.api.key()).unwrap();
            for version in range.advertised_min..=range.max {
                let case = (range.api, version);
                assert_eq!(
                    range.api.request_header_version(version),
                    oracle.request_header_version(version),
                    "{case:?}"
                );
                assert_eq!(
                    range.api.response_header_version(version),
                    oracle.response_header_version(version),
                    "{case:?}"
                );
            }
        }
    }

    #[test]
    fn the_table_is_sorted_and_consistent() {
        assert!(SUPPORTED.is_sorted_by_key(|range| range.api.key()));
        for range in SUPPORTED {
            assert_eq!(ApiKey::from_key(range.api.key()), Some(range.api));
            assert_eq!(range.api.versions(), *range);
            assert!(range.advertised_min <= range.served_min && range.served_min <= range.max);
            assert!(
                !range.api.supports_version(range.served_min - 1)
                    && !range.api.supports_version(range.max + 1)
            );
        }
        assert!(!ApiKey::Produce.supports_version(2), "advertised for librdkafka, but not served");
        assert_eq!(ApiKey::from_key(999), None);
    }
}
