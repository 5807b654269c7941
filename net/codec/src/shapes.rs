//! The shapes of the cold requests and of the responses that a mirror reads, printed by `generate_shapes.py`
//! from the schemas of Kafka 4.4.0. Do not edit.

use super::shape::Kind::{Array, Bytes, Fixed, String, Struct};
use super::shape::{Field, LATEST};

/// ListOffsets, key 2.
pub(super) static LIST_OFFSETS: &[Field] = &[
    Field::new("ReplicaId", 0, LATEST, Fixed(4)),
    Field::new("IsolationLevel", 2, LATEST, Fixed(1)),
    Field::new(
        "Topics",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Name", 0, LATEST, String),
            Field::new(
                "Partitions",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("PartitionIndex", 0, LATEST, Fixed(4)),
                    Field::new("CurrentLeaderEpoch", 4, LATEST, Fixed(4)),
                    Field::new("Timestamp", 0, LATEST, Fixed(8)),
                ])),
            ),
        ])),
    ),
    Field::new("TimeoutMs", 10, LATEST, Fixed(4)),
];

/// OffsetCommit, key 8.
pub(super) static OFFSET_COMMIT: &[Field] = &[
    Field::new("GroupId", 0, LATEST, String),
    Field::new("GenerationIdOrMemberEpoch", 1, LATEST, Fixed(4)),
    Field::new("MemberId", 1, LATEST, String),
    Field::new("GroupInstanceId", 7, LATEST, String).nullable(7, LATEST),
    Field::new("RetentionTimeMs", 2, 4, Fixed(8)),
    Field::new(
        "Topics",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Name", 0, 9, String),
            Field::new("TopicId", 10, LATEST, Fixed(16)),
            Field::new(
                "Partitions",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("PartitionIndex", 0, LATEST, Fixed(4)),
                    Field::new("CommittedOffset", 0, LATEST, Fixed(8)),
                    Field::new("CommittedLeaderEpoch", 6, LATEST, Fixed(4)),
                    Field::new("CommittedMetadata", 0, LATEST, String).nullable(0, LATEST),
                ])),
            ),
        ])),
    ),
];

/// OffsetFetch, key 9.
pub(super) static OFFSET_FETCH: &[Field] = &[
    Field::new("GroupId", 0, 7, String),
    Field::new(
        "Topics",
        0,
        7,
        Array(&Struct(&[
            Field::new("Name", 0, 7, String),
            Field::new("PartitionIndexes", 0, 7, Array(&Fixed(4))),
        ])),
    )
    .nullable(2, 7),
    Field::new(
        "Groups",
        8,
        LATEST,
        Array(&Struct(&[
            Field::new("GroupId", 8, LATEST, String),
            Field::new("MemberId", 9, LATEST, String).nullable(9, LATEST),
            Field::new("MemberEpoch", 9, LATEST, Fixed(4)),
            Field::new(
                "Topics",
                8,
                LATEST,
                Array(&Struct(&[
                    Field::new("Name", 8, 9, String),
                    Field::new("TopicId", 10, LATEST, Fixed(16)),
                    Field::new("PartitionIndexes", 8, LATEST, Array(&Fixed(4))),
                ])),
            )
            .nullable(8, LATEST),
        ])),
    ),
    Field::new("RequireStable", 7, LATEST, Fixed(1)),
];

/// FindCoordinator, key 10.
pub(super) static FIND_COORDINATOR: &[Field] = &[
    Field::new("Key", 0, 3, String),
    Field::new("KeyType", 1, LATEST, Fixed(1)),
    Field::new("CoordinatorKeys", 4, LATEST, Array(&String)),
];

/// JoinGroup, key 11.
pub(super) static JOIN_GROUP: &[Field] = &[
    Field::new("GroupId", 0, LATEST, String),
    Field::new("SessionTimeoutMs", 0, LATEST, Fixed(4)),
    Field::new("RebalanceTimeoutMs", 1, LATEST, Fixed(4)),
    Field::new("MemberId", 0, LATEST, String),
    Field::new("GroupInstanceId", 5, LATEST, String).nullable(5, LATEST),
    Field::new("ProtocolType", 0, LATEST, String),
    Field::new(
        "Protocols",
        0,
        LATEST,
        Array(&Struct(&[Field::new("Name", 0, LATEST, String), Field::new("Metadata", 0, LATEST, Bytes)])),
    ),
    Field::new("Reason", 8, LATEST, String).nullable(8, LATEST),
];

/// Heartbeat, key 12.
pub(super) static HEARTBEAT: &[Field] = &[
    Field::new("GroupId", 0, LATEST, String),
    Field::new("GenerationId", 0, LATEST, Fixed(4)),
    Field::new("MemberId", 0, LATEST, String),
    Field::new("GroupInstanceId", 3, LATEST, String).nullable(3, LATEST),
];

/// LeaveGroup, key 13.
pub(super) static LEAVE_GROUP: &[Field] = &[
    Field::new("GroupId", 0, LATEST, String),
    Field::new("MemberId", 0, 2, String),
    Field::new(
        "Members",
        3,
        LATEST,
        Array(&Struct(&[
            Field::new("MemberId", 3, LATEST, String),
            Field::new("GroupInstanceId", 3, LATEST, String).nullable(3, LATEST),
            Field::new("Reason", 5, LATEST, String).nullable(5, LATEST),
        ])),
    ),
];

/// SyncGroup, key 14.
pub(super) static SYNC_GROUP: &[Field] = &[
    Field::new("GroupId", 0, LATEST, String),
    Field::new("GenerationId", 0, LATEST, Fixed(4)),
    Field::new("MemberId", 0, LATEST, String),
    Field::new("GroupInstanceId", 3, LATEST, String).nullable(3, LATEST),
    Field::new("ProtocolType", 5, LATEST, String).nullable(5, LATEST),
    Field::new("ProtocolName", 5, LATEST, String).nullable(5, LATEST),
    Field::new(
        "Assignments",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("MemberId", 0, LATEST, String),
            Field::new("Assignment", 0, LATEST, Bytes),
        ])),
    ),
];

/// DescribeGroups, key 15.
pub(super) static DESCRIBE_GROUPS: &[Field] = &[
    Field::new("Groups", 0, LATEST, Array(&String)),
    Field::new("IncludeAuthorizedOperations", 3, LATEST, Fixed(1)),
];

/// ListGroups, key 16.
pub(super) static LIST_GROUPS: &[Field] = &[
    Field::new("StatesFilter", 4, LATEST, Array(&String)),
    Field::new("TypesFilter", 5, LATEST, Array(&String)),
];

/// CreateTopics, key 19.
pub(super) static CREATE_TOPICS: &[Field] = &[
    Field::new(
        "Topics",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Name", 0, LATEST, String),
            Field::new("NumPartitions", 0, LATEST, Fixed(4)),
            Field::new("ReplicationFactor", 0, LATEST, Fixed(2)),
            Field::new(
                "Assignments",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("PartitionIndex", 0, LATEST, Fixed(4)),
                    Field::new("BrokerIds", 0, LATEST, Array(&Fixed(4))),
                ])),
            ),
            Field::new(
                "Configs",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("Name", 0, LATEST, String),
                    Field::new("Value", 0, LATEST, String).nullable(0, LATEST),
                ])),
            ),
        ])),
    ),
    Field::new("timeoutMs", 0, LATEST, Fixed(4)),
    Field::new("validateOnly", 1, LATEST, Fixed(1)),
];

/// DeleteTopics, key 20.
pub(super) static DELETE_TOPICS: &[Field] = &[
    Field::new(
        "Topics",
        6,
        LATEST,
        Array(&Struct(&[
            Field::new("Name", 6, LATEST, String).nullable(6, LATEST),
            Field::new("TopicId", 6, LATEST, Fixed(16)),
        ])),
    ),
    Field::new("TopicNames", 0, 5, Array(&String)),
    Field::new("TimeoutMs", 0, LATEST, Fixed(4)),
];

/// DeleteRecords, key 21.
pub(super) static DELETE_RECORDS: &[Field] = &[
    Field::new(
        "Topics",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Name", 0, LATEST, String),
            Field::new(
                "Partitions",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("PartitionIndex", 0, LATEST, Fixed(4)),
                    Field::new("Offset", 0, LATEST, Fixed(8)),
                ])),
            ),
        ])),
    ),
    Field::new("TimeoutMs", 0, LATEST, Fixed(4)),
];

/// InitProducerId, key 22.
pub(super) static INIT_PRODUCER_ID: &[Field] = &[
    Field::new("TransactionalId", 0, LATEST, String).nullable(0, LATEST),
    Field::new("TransactionTimeoutMs", 0, LATEST, Fixed(4)),
    Field::new("ProducerId", 3, LATEST, Fixed(8)),
    Field::new("ProducerEpoch", 3, LATEST, Fixed(2)),
    Field::new("Enable2Pc", 6, LATEST, Fixed(1)),
    Field::new("KeepPreparedTxn", 6, LATEST, Fixed(1)),
];

/// OffsetForLeaderEpoch, key 23.
pub(super) static OFFSET_FOR_LEADER_EPOCH: &[Field] = &[
    Field::new("ReplicaId", 3, LATEST, Fixed(4)),
    Field::new(
        "Topics",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Topic", 0, LATEST, String),
            Field::new(
                "Partitions",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("Partition", 0, LATEST, Fixed(4)),
                    Field::new("CurrentLeaderEpoch", 2, LATEST, Fixed(4)),
                    Field::new("LeaderEpoch", 0, LATEST, Fixed(4)),
                ])),
            ),
        ])),
    ),
];

/// DescribeConfigs, key 32.
pub(super) static DESCRIBE_CONFIGS: &[Field] = &[
    Field::new(
        "Resources",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("ResourceType", 0, LATEST, Fixed(1)),
            Field::new("ResourceName", 0, LATEST, String),
            Field::new("ConfigurationKeys", 0, LATEST, Array(&String)).nullable(0, LATEST),
        ])),
    ),
    Field::new("IncludeSynonyms", 1, LATEST, Fixed(1)),
    Field::new("IncludeDocumentation", 3, LATEST, Fixed(1)),
];

/// AlterConfigs, key 33.
pub(super) static ALTER_CONFIGS: &[Field] = &[
    Field::new(
        "Resources",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("ResourceType", 0, LATEST, Fixed(1)),
            Field::new("ResourceName", 0, LATEST, String),
            Field::new(
                "Configs",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("Name", 0, LATEST, String),
                    Field::new("Value", 0, LATEST, String).nullable(0, LATEST),
                ])),
            ),
        ])),
    ),
    Field::new("ValidateOnly", 0, LATEST, Fixed(1)),
];

/// DescribeLogDirs, key 35.
pub(super) static DESCRIBE_LOG_DIRS: &[Field] = &[Field::new(
    "Topics",
    0,
    LATEST,
    Array(&Struct(&[
        Field::new("Topic", 0, LATEST, String),
        Field::new("Partitions", 0, LATEST, Array(&Fixed(4))),
    ])),
)
.nullable(0, LATEST)];

/// CreatePartitions, key 37.
pub(super) static CREATE_PARTITIONS: &[Field] = &[
    Field::new(
        "Topics",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Name", 0, LATEST, String),
            Field::new("Count", 0, LATEST, Fixed(4)),
            Field::new(
                "Assignments",
                0,
                LATEST,
                Array(&Struct(&[Field::new("BrokerIds", 0, LATEST, Array(&Fixed(4)))])),
            )
            .nullable(0, LATEST),
        ])),
    ),
    Field::new("TimeoutMs", 0, LATEST, Fixed(4)),
    Field::new("ValidateOnly", 0, LATEST, Fixed(1)),
];

/// DeleteGroups, key 42.
pub(super) static DELETE_GROUPS: &[Field] = &[Field::new("GroupsNames", 0, LATEST, Array(&String))];

/// IncrementalAlterConfigs, key 44.
pub(super) static INCREMENTAL_ALTER_CONFIGS: &[Field] = &[
    Field::new(
        "Resources",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("ResourceType", 0, LATEST, Fixed(1)),
            Field::new("ResourceName", 0, LATEST, String),
            Field::new(
                "Configs",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("Name", 0, LATEST, String),
                    Field::new("ConfigOperation", 0, LATEST, Fixed(1)),
                    Field::new("Value", 0, LATEST, String).nullable(0, LATEST),
                ])),
            ),
        ])),
    ),
    Field::new("ValidateOnly", 0, LATEST, Fixed(1)),
];

/// OffsetDelete, key 47.
pub(super) static OFFSET_DELETE: &[Field] = &[
    Field::new("GroupId", 0, LATEST, String),
    Field::new(
        "Topics",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Name", 0, LATEST, String),
            Field::new(
                "Partitions",
                0,
                LATEST,
                Array(&Struct(&[Field::new("PartitionIndex", 0, LATEST, Fixed(4))])),
            ),
        ])),
    ),
];

/// DescribeCluster, key 60.
pub(super) static DESCRIBE_CLUSTER: &[Field] = &[
    Field::new("IncludeClusterAuthorizedOperations", 0, LATEST, Fixed(1)),
    Field::new("EndpointType", 1, LATEST, Fixed(1)),
    Field::new("IncludeFencedBrokers", 2, LATEST, Fixed(1)),
];

/// DescribeTopicPartitions, key 75.
pub(super) static DESCRIBE_TOPIC_PARTITIONS: &[Field] = &[
    Field::new("Topics", 0, LATEST, Array(&Struct(&[Field::new("Name", 0, LATEST, String)]))),
    Field::new("ResponsePartitionLimit", 0, LATEST, Fixed(4)),
    Field::new(
        "Cursor",
        0,
        LATEST,
        Struct(&[
            Field::new("TopicName", 0, LATEST, String),
            Field::new("PartitionIndex", 0, LATEST, Fixed(4)),
        ]),
    )
    .nullable(0, LATEST),
];

/// ElectLeaders, key 43.
pub(super) static ELECT_LEADERS: &[Field] = &[
    Field::new("ElectionType", 1, LATEST, Fixed(1)),
    Field::new(
        "TopicPartitions",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Topic", 0, LATEST, String),
            Field::new("Partitions", 0, LATEST, Array(&Fixed(4))),
        ])),
    )
    .nullable(0, LATEST),
    Field::new("TimeoutMs", 0, LATEST, Fixed(4)),
];

/// AlterPartitionReassignments, key 45.
pub(super) static ALTER_PARTITION_REASSIGNMENTS: &[Field] = &[
    Field::new("TimeoutMs", 0, LATEST, Fixed(4)),
    Field::new("AllowReplicationFactorChange", 1, LATEST, Fixed(1)),
    Field::new(
        "Topics",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Name", 0, LATEST, String),
            Field::new(
                "Partitions",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("PartitionIndex", 0, LATEST, Fixed(4)),
                    Field::new("Replicas", 0, LATEST, Array(&Fixed(4))).nullable(0, LATEST),
                ])),
            ),
        ])),
    ),
];

/// ListPartitionReassignments, key 46.
pub(super) static LIST_PARTITION_REASSIGNMENTS: &[Field] = &[
    Field::new("TimeoutMs", 0, LATEST, Fixed(4)),
    Field::new(
        "Topics",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Name", 0, LATEST, String),
            Field::new("PartitionIndexes", 0, LATEST, Array(&Fixed(4))),
        ])),
    )
    .nullable(0, LATEST),
];

/// DescribeQuorum, key 55.
pub(super) static DESCRIBE_QUORUM: &[Field] = &[Field::new(
    "Topics",
    0,
    LATEST,
    Array(&Struct(&[
        Field::new("TopicName", 0, LATEST, String),
        Field::new(
            "Partitions",
            0,
            LATEST,
            Array(&Struct(&[Field::new("PartitionIndex", 0, LATEST, Fixed(4))])),
        ),
    ])),
)];

/// DescribeProducers, key 61.
pub(super) static DESCRIBE_PRODUCERS: &[Field] = &[Field::new(
    "Topics",
    0,
    LATEST,
    Array(&Struct(&[
        Field::new("Name", 0, LATEST, String),
        Field::new("PartitionIndexes", 0, LATEST, Array(&Fixed(4))),
    ])),
)];

/// UnregisterBroker, key 64.
pub(super) static UNREGISTER_BROKER: &[Field] = &[Field::new("BrokerId", 0, LATEST, Fixed(4))];

/// AddRaftVoter, key 80.
pub(super) static ADD_RAFT_VOTER: &[Field] = &[
    Field::new("ClusterId", 0, LATEST, String).nullable(0, LATEST),
    Field::new("TimeoutMs", 0, LATEST, Fixed(4)),
    Field::new("VoterId", 0, LATEST, Fixed(4)),
    Field::new("VoterDirectoryId", 0, LATEST, Fixed(16)),
    Field::new(
        "Listeners",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Name", 0, LATEST, String),
            Field::new("Host", 0, LATEST, String),
            Field::new("Port", 0, LATEST, Fixed(2)),
        ])),
    ),
    Field::new("AckWhenCommitted", 1, LATEST, Fixed(1)),
];

/// RemoveRaftVoter, key 81.
pub(super) static REMOVE_RAFT_VOTER: &[Field] = &[
    Field::new("ClusterId", 0, LATEST, String).nullable(0, LATEST),
    Field::new("VoterId", 0, LATEST, Fixed(4)),
    Field::new("VoterDirectoryId", 0, LATEST, Fixed(16)),
];

/// AlterReplicaLogDirs, key 34.
pub(super) static ALTER_REPLICA_LOG_DIRS: &[Field] = &[Field::new(
    "Dirs",
    0,
    LATEST,
    Array(&Struct(&[
        Field::new("Path", 0, LATEST, String),
        Field::new(
            "Topics",
            0,
            LATEST,
            Array(&Struct(&[
                Field::new("Name", 0, LATEST, String),
                Field::new("Partitions", 0, LATEST, Array(&Fixed(4))),
            ])),
        ),
    ])),
)];

/// ListConfigResources, key 74.
pub(super) static LIST_CONFIG_RESOURCES: &[Field] =
    &[Field::new("ResourceTypes", 1, LATEST, Array(&Fixed(1)))];

/// AddPartitionsToTxn, key 24.
pub(super) static ADD_PARTITIONS_TO_TXN: &[Field] = &[
    Field::new(
        "Transactions",
        4,
        LATEST,
        Array(&Struct(&[
            Field::new("TransactionalId", 4, LATEST, String),
            Field::new("ProducerId", 4, LATEST, Fixed(8)),
            Field::new("ProducerEpoch", 4, LATEST, Fixed(2)),
            Field::new("VerifyOnly", 4, LATEST, Fixed(1)),
            Field::new(
                "Topics",
                4,
                LATEST,
                Array(&Struct(&[
                    Field::new("Name", 0, LATEST, String),
                    Field::new("Partitions", 0, LATEST, Array(&Fixed(4))),
                ])),
            ),
        ])),
    ),
    Field::new("V3AndBelowTransactionalId", 0, 3, String),
    Field::new("V3AndBelowProducerId", 0, 3, Fixed(8)),
    Field::new("V3AndBelowProducerEpoch", 0, 3, Fixed(2)),
    Field::new(
        "V3AndBelowTopics",
        0,
        3,
        Array(&Struct(&[
            Field::new("Name", 0, LATEST, String),
            Field::new("Partitions", 0, LATEST, Array(&Fixed(4))),
        ])),
    ),
];

/// AddOffsetsToTxn, key 25.
pub(super) static ADD_OFFSETS_TO_TXN: &[Field] = &[
    Field::new("TransactionalId", 0, LATEST, String),
    Field::new("ProducerId", 0, LATEST, Fixed(8)),
    Field::new("ProducerEpoch", 0, LATEST, Fixed(2)),
    Field::new("GroupId", 0, LATEST, String),
];

/// EndTxn, key 26.
pub(super) static END_TXN: &[Field] = &[
    Field::new("TransactionalId", 0, LATEST, String),
    Field::new("ProducerId", 0, LATEST, Fixed(8)),
    Field::new("ProducerEpoch", 0, LATEST, Fixed(2)),
    Field::new("Committed", 0, LATEST, Fixed(1)),
];

/// TxnOffsetCommit, key 28.
pub(super) static TXN_OFFSET_COMMIT: &[Field] = &[
    Field::new("TransactionalId", 0, LATEST, String),
    Field::new("GroupId", 0, LATEST, String),
    Field::new("ProducerId", 0, LATEST, Fixed(8)),
    Field::new("ProducerEpoch", 0, LATEST, Fixed(2)),
    Field::new("GenerationIdOrMemberEpoch", 3, LATEST, Fixed(4)),
    Field::new("MemberId", 3, LATEST, String),
    Field::new("GroupInstanceId", 3, LATEST, String).nullable(3, LATEST),
    Field::new(
        "Topics",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Name", 0, 5, String),
            Field::new("TopicId", 6, LATEST, Fixed(16)),
            Field::new(
                "Partitions",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("PartitionIndex", 0, LATEST, Fixed(4)),
                    Field::new("CommittedOffset", 0, LATEST, Fixed(8)),
                    Field::new("CommittedLeaderEpoch", 2, LATEST, Fixed(4)),
                    Field::new("CommittedMetadata", 0, LATEST, String).nullable(0, LATEST),
                ])),
            ),
        ])),
    ),
];

/// UpdateFeatures, key 57.
pub(super) static UPDATE_FEATURES: &[Field] = &[
    Field::new("timeoutMs", 0, LATEST, Fixed(4)),
    Field::new(
        "FeatureUpdates",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Feature", 0, LATEST, String),
            Field::new("MaxVersionLevel", 0, LATEST, Fixed(2)),
            Field::new("AllowDowngrade", 0, 0, Fixed(1)),
            Field::new("UpgradeType", 1, LATEST, Fixed(1)),
        ])),
    ),
    Field::new("ValidateOnly", 1, LATEST, Fixed(1)),
];

/// DescribeTransactions, key 65.
pub(super) static DESCRIBE_TRANSACTIONS: &[Field] =
    &[Field::new("TransactionalIds", 0, LATEST, Array(&String))];

/// ListTransactions, key 66.
pub(super) static LIST_TRANSACTIONS: &[Field] = &[
    Field::new("StateFilters", 0, LATEST, Array(&String)),
    Field::new("ProducerIdFilters", 0, LATEST, Array(&Fixed(8))),
    Field::new("DurationFilter", 1, LATEST, Fixed(8)),
    Field::new("TransactionalIdPattern", 2, LATEST, String).nullable(2, LATEST),
];

/// SaslHandshake, key 17.
pub(super) static SASL_HANDSHAKE: &[Field] = &[Field::new("Mechanism", 0, LATEST, String)];

/// DescribeAcls, key 29.
pub(super) static DESCRIBE_ACLS: &[Field] = &[
    Field::new("ResourceTypeFilter", 0, LATEST, Fixed(1)),
    Field::new("ResourceNameFilter", 0, LATEST, String).nullable(0, LATEST),
    Field::new("PatternTypeFilter", 1, LATEST, Fixed(1)),
    Field::new("PrincipalFilter", 0, LATEST, String).nullable(0, LATEST),
    Field::new("HostFilter", 0, LATEST, String).nullable(0, LATEST),
    Field::new("Operation", 0, LATEST, Fixed(1)),
    Field::new("PermissionType", 0, LATEST, Fixed(1)),
];

/// CreateAcls, key 30.
pub(super) static CREATE_ACLS: &[Field] = &[Field::new(
    "Creations",
    0,
    LATEST,
    Array(&Struct(&[
        Field::new("ResourceType", 0, LATEST, Fixed(1)),
        Field::new("ResourceName", 0, LATEST, String),
        Field::new("ResourcePatternType", 1, LATEST, Fixed(1)),
        Field::new("Principal", 0, LATEST, String),
        Field::new("Host", 0, LATEST, String),
        Field::new("Operation", 0, LATEST, Fixed(1)),
        Field::new("PermissionType", 0, LATEST, Fixed(1)),
    ])),
)];

/// DeleteAcls, key 31.
pub(super) static DELETE_ACLS: &[Field] = &[Field::new(
    "Filters",
    0,
    LATEST,
    Array(&Struct(&[
        Field::new("ResourceTypeFilter", 0, LATEST, Fixed(1)),
        Field::new("ResourceNameFilter", 0, LATEST, String).nullable(0, LATEST),
        Field::new("PatternTypeFilter", 1, LATEST, Fixed(1)),
        Field::new("PrincipalFilter", 0, LATEST, String).nullable(0, LATEST),
        Field::new("HostFilter", 0, LATEST, String).nullable(0, LATEST),
        Field::new("Operation", 0, LATEST, Fixed(1)),
        Field::new("PermissionType", 0, LATEST, Fixed(1)),
    ])),
)];

/// SaslAuthenticate, key 36.
pub(super) static SASL_AUTHENTICATE: &[Field] = &[Field::new("AuthBytes", 0, LATEST, Bytes)];

/// DescribeClientQuotas, key 48.
pub(super) static DESCRIBE_CLIENT_QUOTAS: &[Field] = &[
    Field::new(
        "Components",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("EntityType", 0, LATEST, String),
            Field::new("MatchType", 0, LATEST, Fixed(1)),
            Field::new("Match", 0, LATEST, String).nullable(0, LATEST),
        ])),
    ),
    Field::new("Strict", 0, LATEST, Fixed(1)),
];

/// AlterClientQuotas, key 49.
pub(super) static ALTER_CLIENT_QUOTAS: &[Field] = &[
    Field::new(
        "Entries",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new(
                "Entity",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("EntityType", 0, LATEST, String),
                    Field::new("EntityName", 0, LATEST, String).nullable(0, LATEST),
                ])),
            ),
            Field::new(
                "Ops",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("Key", 0, LATEST, String),
                    Field::new("Value", 0, LATEST, Fixed(8)),
                    Field::new("Remove", 0, LATEST, Fixed(1)),
                ])),
            ),
        ])),
    ),
    Field::new("ValidateOnly", 0, LATEST, Fixed(1)),
];

/// DescribeUserScramCredentials, key 50.
pub(super) static DESCRIBE_USER_SCRAM_CREDENTIALS: &[Field] =
    &[Field::new("Users", 0, LATEST, Array(&Struct(&[Field::new("Name", 0, LATEST, String)])))
        .nullable(0, LATEST)];

/// AlterUserScramCredentials, key 51.
pub(super) static ALTER_USER_SCRAM_CREDENTIALS: &[Field] = &[
    Field::new(
        "Deletions",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Name", 0, LATEST, String),
            Field::new("Mechanism", 0, LATEST, Fixed(1)),
        ])),
    ),
    Field::new(
        "Upsertions",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Name", 0, LATEST, String),
            Field::new("Mechanism", 0, LATEST, Fixed(1)),
            Field::new("Iterations", 0, LATEST, Fixed(4)),
            Field::new("Salt", 0, LATEST, Bytes),
            Field::new("SaltedPassword", 0, LATEST, Bytes),
        ])),
    ),
];

/// CreateDelegationToken, key 38.
pub(super) static CREATE_DELEGATION_TOKEN: &[Field] = &[
    Field::new("OwnerPrincipalType", 3, LATEST, String).nullable(3, LATEST),
    Field::new("OwnerPrincipalName", 3, LATEST, String).nullable(3, LATEST),
    Field::new(
        "Renewers",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("PrincipalType", 0, LATEST, String),
            Field::new("PrincipalName", 0, LATEST, String),
        ])),
    ),
    Field::new("MaxLifetimeMs", 0, LATEST, Fixed(8)),
];

/// RenewDelegationToken, key 39.
pub(super) static RENEW_DELEGATION_TOKEN: &[Field] =
    &[Field::new("Hmac", 0, LATEST, Bytes), Field::new("RenewPeriodMs", 0, LATEST, Fixed(8))];

/// ExpireDelegationToken, key 40.
pub(super) static EXPIRE_DELEGATION_TOKEN: &[Field] =
    &[Field::new("Hmac", 0, LATEST, Bytes), Field::new("ExpiryTimePeriodMs", 0, LATEST, Fixed(8))];

/// DescribeDelegationToken, key 41.
pub(super) static DESCRIBE_DELEGATION_TOKEN: &[Field] = &[Field::new(
    "Owners",
    0,
    LATEST,
    Array(&Struct(&[
        Field::new("PrincipalType", 0, LATEST, String),
        Field::new("PrincipalName", 0, LATEST, String),
    ])),
)
.nullable(0, LATEST)];

/// GetTelemetrySubscriptions, key 71.
pub(super) static GET_TELEMETRY_SUBSCRIPTIONS: &[Field] =
    &[Field::new("ClientInstanceId", 0, LATEST, Fixed(16))];

/// PushTelemetry, key 72.
pub(super) static PUSH_TELEMETRY: &[Field] = &[
    Field::new("ClientInstanceId", 0, LATEST, Fixed(16)),
    Field::new("SubscriptionId", 0, LATEST, Fixed(4)),
    Field::new("Terminating", 0, LATEST, Fixed(1)),
    Field::new("CompressionType", 0, LATEST, Fixed(1)),
    Field::new("Metrics", 0, LATEST, Bytes),
];

/// ApiVersionsResponse, key 18.
pub(super) static API_VERSIONS_RESPONSE: &[Field] = &[
    Field::new("ErrorCode", 0, LATEST, Fixed(2)),
    Field::new(
        "ApiKeys",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("ApiKey", 0, LATEST, Fixed(2)),
            Field::new("MinVersion", 0, LATEST, Fixed(2)),
            Field::new("MaxVersion", 0, LATEST, Fixed(2)),
        ])),
    ),
    Field::new("ThrottleTimeMs", 1, LATEST, Fixed(4)),
];

/// MetadataResponse, key 3.
pub(super) static METADATA_RESPONSE: &[Field] = &[
    Field::new("ThrottleTimeMs", 3, LATEST, Fixed(4)),
    Field::new(
        "Brokers",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("NodeId", 0, LATEST, Fixed(4)),
            Field::new("Host", 0, LATEST, String),
            Field::new("Port", 0, LATEST, Fixed(4)),
            Field::new("Rack", 1, LATEST, String).nullable(1, LATEST),
        ])),
    ),
    Field::new("ClusterId", 2, LATEST, String).nullable(2, LATEST),
    Field::new("ControllerId", 1, LATEST, Fixed(4)),
    Field::new(
        "Topics",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("ErrorCode", 0, LATEST, Fixed(2)),
            Field::new("Name", 0, LATEST, String).nullable(12, LATEST),
            Field::new("TopicId", 10, LATEST, Fixed(16)),
            Field::new("IsInternal", 1, LATEST, Fixed(1)),
            Field::new(
                "Partitions",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("ErrorCode", 0, LATEST, Fixed(2)),
                    Field::new("PartitionIndex", 0, LATEST, Fixed(4)),
                    Field::new("LeaderId", 0, LATEST, Fixed(4)),
                    Field::new("LeaderEpoch", 7, LATEST, Fixed(4)),
                    Field::new("ReplicaNodes", 0, LATEST, Array(&Fixed(4))),
                    Field::new("IsrNodes", 0, LATEST, Array(&Fixed(4))),
                    Field::new("OfflineReplicas", 5, LATEST, Array(&Fixed(4))),
                ])),
            ),
            Field::new("TopicAuthorizedOperations", 8, LATEST, Fixed(4)),
        ])),
    ),
    Field::new("ClusterAuthorizedOperations", 8, 10, Fixed(4)),
    Field::new("ErrorCode", 13, LATEST, Fixed(2)),
];

/// ListOffsetsResponse, key 2.
pub(super) static LIST_OFFSETS_RESPONSE: &[Field] = &[
    Field::new("ThrottleTimeMs", 2, LATEST, Fixed(4)),
    Field::new(
        "Topics",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("Name", 0, LATEST, String),
            Field::new(
                "Partitions",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("PartitionIndex", 0, LATEST, Fixed(4)),
                    Field::new("ErrorCode", 0, LATEST, Fixed(2)),
                    Field::new("Timestamp", 1, LATEST, Fixed(8)),
                    Field::new("Offset", 1, LATEST, Fixed(8)),
                    Field::new("LeaderEpoch", 4, LATEST, Fixed(4)),
                ])),
            ),
        ])),
    ),
];

/// ListGroupsResponse, key 16.
pub(super) static LIST_GROUPS_RESPONSE: &[Field] = &[
    Field::new("ThrottleTimeMs", 1, LATEST, Fixed(4)),
    Field::new("ErrorCode", 0, LATEST, Fixed(2)),
    Field::new(
        "Groups",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("GroupId", 0, LATEST, String),
            Field::new("ProtocolType", 0, LATEST, String),
            Field::new("GroupState", 4, LATEST, String),
            Field::new("GroupType", 5, LATEST, String),
        ])),
    ),
];

/// OffsetFetchResponse, key 9.
pub(super) static OFFSET_FETCH_RESPONSE: &[Field] = &[
    Field::new("ThrottleTimeMs", 3, LATEST, Fixed(4)),
    Field::new(
        "Topics",
        0,
        7,
        Array(&Struct(&[
            Field::new("Name", 0, 7, String),
            Field::new(
                "Partitions",
                0,
                7,
                Array(&Struct(&[
                    Field::new("PartitionIndex", 0, 7, Fixed(4)),
                    Field::new("CommittedOffset", 0, 7, Fixed(8)),
                    Field::new("CommittedLeaderEpoch", 5, 7, Fixed(4)),
                    Field::new("Metadata", 0, 7, String).nullable(0, 7),
                    Field::new("ErrorCode", 0, 7, Fixed(2)),
                ])),
            ),
        ])),
    ),
    Field::new("ErrorCode", 2, 7, Fixed(2)),
    Field::new(
        "Groups",
        8,
        LATEST,
        Array(&Struct(&[
            Field::new("GroupId", 8, LATEST, String),
            Field::new(
                "Topics",
                8,
                LATEST,
                Array(&Struct(&[
                    Field::new("Name", 8, 9, String),
                    Field::new("TopicId", 10, LATEST, Fixed(16)),
                    Field::new(
                        "Partitions",
                        8,
                        LATEST,
                        Array(&Struct(&[
                            Field::new("PartitionIndex", 8, LATEST, Fixed(4)),
                            Field::new("CommittedOffset", 8, LATEST, Fixed(8)),
                            Field::new("CommittedLeaderEpoch", 8, LATEST, Fixed(4)),
                            Field::new("Metadata", 8, LATEST, String).nullable(8, LATEST),
                            Field::new("ErrorCode", 8, LATEST, Fixed(2)),
                        ])),
                    ),
                ])),
            ),
            Field::new("ErrorCode", 8, LATEST, Fixed(2)),
        ])),
    ),
];

/// DescribeConfigsResponse, key 32.
pub(super) static DESCRIBE_CONFIGS_RESPONSE: &[Field] = &[
    Field::new("ThrottleTimeMs", 0, LATEST, Fixed(4)),
    Field::new(
        "Results",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("ErrorCode", 0, LATEST, Fixed(2)),
            Field::new("ErrorMessage", 0, LATEST, String).nullable(0, LATEST),
            Field::new("ResourceType", 0, LATEST, Fixed(1)),
            Field::new("ResourceName", 0, LATEST, String),
            Field::new(
                "Configs",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("Name", 0, LATEST, String),
                    Field::new("Value", 0, LATEST, String).nullable(0, LATEST),
                    Field::new("ReadOnly", 0, LATEST, Fixed(1)),
                    Field::new("ConfigSource", 1, LATEST, Fixed(1)),
                    Field::new("IsSensitive", 0, LATEST, Fixed(1)),
                    Field::new(
                        "Synonyms",
                        1,
                        LATEST,
                        Array(&Struct(&[
                            Field::new("Name", 1, LATEST, String),
                            Field::new("Value", 1, LATEST, String).nullable(0, LATEST),
                            Field::new("Source", 1, LATEST, Fixed(1)),
                        ])),
                    ),
                    Field::new("ConfigType", 3, LATEST, Fixed(1)),
                    Field::new("Documentation", 3, LATEST, String).nullable(0, LATEST),
                ])),
            ),
        ])),
    ),
];

/// DescribeAclsResponse, key 29.
pub(super) static DESCRIBE_ACLS_RESPONSE: &[Field] = &[
    Field::new("ThrottleTimeMs", 0, LATEST, Fixed(4)),
    Field::new("ErrorCode", 0, LATEST, Fixed(2)),
    Field::new("ErrorMessage", 0, LATEST, String).nullable(0, LATEST),
    Field::new(
        "Resources",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("ResourceType", 0, LATEST, Fixed(1)),
            Field::new("ResourceName", 0, LATEST, String),
            Field::new("PatternType", 1, LATEST, Fixed(1)),
            Field::new(
                "Acls",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("Principal", 0, LATEST, String),
                    Field::new("Host", 0, LATEST, String),
                    Field::new("Operation", 0, LATEST, Fixed(1)),
                    Field::new("PermissionType", 0, LATEST, Fixed(1)),
                ])),
            ),
        ])),
    ),
];

/// DescribeClientQuotasResponse, key 48.
pub(super) static DESCRIBE_CLIENT_QUOTAS_RESPONSE: &[Field] = &[
    Field::new("ThrottleTimeMs", 0, LATEST, Fixed(4)),
    Field::new("ErrorCode", 0, LATEST, Fixed(2)),
    Field::new("ErrorMessage", 0, LATEST, String).nullable(0, LATEST),
    Field::new(
        "Entries",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new(
                "Entity",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("EntityType", 0, LATEST, String),
                    Field::new("EntityName", 0, LATEST, String).nullable(0, LATEST),
                ])),
            ),
            Field::new(
                "Values",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("Key", 0, LATEST, String),
                    Field::new("Value", 0, LATEST, Fixed(8)),
                ])),
            ),
        ])),
    )
    .nullable(0, LATEST),
];

/// DescribeUserScramCredentialsResponse, key 50.
pub(super) static DESCRIBE_USER_SCRAM_CREDENTIALS_RESPONSE: &[Field] = &[
    Field::new("ThrottleTimeMs", 0, LATEST, Fixed(4)),
    Field::new("ErrorCode", 0, LATEST, Fixed(2)),
    Field::new("ErrorMessage", 0, LATEST, String).nullable(0, LATEST),
    Field::new(
        "Results",
        0,
        LATEST,
        Array(&Struct(&[
            Field::new("User", 0, LATEST, String),
            Field::new("ErrorCode", 0, LATEST, Fixed(2)),
            Field::new("ErrorMessage", 0, LATEST, String).nullable(0, LATEST),
            Field::new(
                "CredentialInfos",
                0,
                LATEST,
                Array(&Struct(&[
                    Field::new("Mechanism", 0, LATEST, Fixed(1)),
                    Field::new("Iterations", 0, LATEST, Fixed(4)),
                ])),
            ),
        ])),
    ),
];

/// SaslHandshakeResponse, key 17.
pub(super) static SASL_HANDSHAKE_RESPONSE: &[Field] =
    &[Field::new("ErrorCode", 0, LATEST, Fixed(2)), Field::new("Mechanisms", 0, LATEST, Array(&String))];

/// SaslAuthenticateResponse, key 36.
pub(super) static SASL_AUTHENTICATE_RESPONSE: &[Field] = &[
    Field::new("ErrorCode", 0, LATEST, Fixed(2)),
    Field::new("ErrorMessage", 0, LATEST, String).nullable(0, LATEST),
    Field::new("AuthBytes", 0, LATEST, Bytes),
    Field::new("SessionLifetimeMs", 1, LATEST, Fixed(8)),
];
