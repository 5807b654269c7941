//! The permissions that each API requires, with their error codes, as in Kafka 4.3.1.

use chronik_net::codec::{ApiKey as Api, Request};
use chronik_security::acl::CLUSTER_NAME as CLUSTER;
use chronik_security::acl::Operation::{self, *};
use chronik_security::acl::ResourceType::{self, Cluster, Group, Topic, TransactionalId as Transaction};

use super::requests::{self, FIXED_ID};

/// Placeholder for each resource name in a request's `parts`.
pub(super) const EACH_RESOURCE: &str = "";

/// An operation, its resource type and name, and the error code if the permission is missing.
pub(super) type RequiredPermission = (Operation, ResourceType, &'static str, i16);

/// A set of permissions that together authorize a request. An API has one rule for each sufficient set.
pub(super) struct Rule {
    pub(super) api: Api,
    /// The first and last version that the rule covers.
    pub(super) versions: (i16, i16),
    pub(super) required: &'static [RequiredPermission],
    /// Builds a request for a version and resource names.
    pub(super) build: fn(i16, &[&str]) -> Request,
}

fn rule(api: Api, required: &'static [RequiredPermission], build: fn(i16, &[&str]) -> Request) -> Rule {
    Rule { api, versions: (0, i16::MAX), required, build }
}

impl Rule {
    fn in_versions(self, first: i16, last: i16) -> Self {
        Self { versions: (first, last), ..self }
    }
}

const DESCRIBE_CLUSTER: &[RequiredPermission] = &[(Describe, Cluster, CLUSTER, 31)];
const ALTER_CLUSTER: &[RequiredPermission] = &[(Alter, Cluster, CLUSTER, 31)];
const CLUSTER_ACTION: &[RequiredPermission] = &[(ClusterAction, Cluster, CLUSTER, 31)];
const DESCRIBE_CONFIGS: &[RequiredPermission] = &[(DescribeConfigs, Cluster, CLUSTER, 31)];
const ALTER_CONFIGS: &[RequiredPermission] = &[(AlterConfigs, Cluster, CLUSTER, 31)];
const READ_GROUP: RequiredPermission = (Read, Group, FIXED_ID, 30);
const WRITE_TRANSACTIONAL_ID: RequiredPermission = (Write, Transaction, FIXED_ID, 53);

/// Every rule.
pub(super) fn rules() -> Vec<Rule> {
    [topic_rules(), group_rules(), transaction_rules(), cluster_rules()].into_iter().flatten().collect()
}

fn topic_rules() -> Vec<Rule> {
    vec![
        rule(Api::ListOffsets, &[(Describe, Topic, EACH_RESOURCE, 29)], requests::list_offsets),
        rule(
            Api::OffsetForLeaderEpoch,
            &[(Describe, Topic, EACH_RESOURCE, 29)],
            requests::offset_for_leader_epoch,
        ),
        rule(
            Api::OffsetForLeaderEpoch,
            &[(ClusterAction, Cluster, CLUSTER, 29)],
            requests::offset_for_leader_epoch,
        ),
        rule(Api::DeleteRecords, &[(Delete, Topic, EACH_RESOURCE, 29)], requests::delete_records),
        rule(Api::DescribeProducers, &[(Read, Topic, EACH_RESOURCE, 29)], requests::describe_producers),
        rule(Api::CreateTopics, &[(Create, Topic, EACH_RESOURCE, 29)], requests::create_topics),
        rule(Api::CreateTopics, &[(Create, Cluster, CLUSTER, 29)], requests::create_topics),
        rule(Api::CreatePartitions, &[(Alter, Topic, EACH_RESOURCE, 29)], requests::create_partitions),
        rule(Api::DeleteTopics, &[(Delete, Topic, EACH_RESOURCE, 29)], requests::delete_topics),
        rule(Api::DeleteTopics, &[(Delete, Cluster, CLUSTER, 29)], requests::delete_topics),
        rule(Api::DeleteTopics, &[(Delete, Topic, EACH_RESOURCE, 29)], requests::delete_topics_by_id)
            .in_versions(6, 6),
        rule(
            Api::DescribeConfigs,
            &[(DescribeConfigs, Topic, EACH_RESOURCE, 29)],
            requests::describe_configs::<2>,
        ),
        rule(
            Api::DescribeConfigs,
            &[(DescribeConfigs, Group, EACH_RESOURCE, 30)],
            requests::describe_configs::<32>,
        ),
        rule(Api::DescribeConfigs, DESCRIBE_CONFIGS, requests::describe_configs::<4>),
        rule(Api::DescribeConfigs, DESCRIBE_CONFIGS, requests::describe_configs::<8>),
        rule(Api::DescribeConfigs, DESCRIBE_CONFIGS, requests::describe_configs::<16>),
        rule(
            Api::AlterConfigs,
            &[(AlterConfigs, Topic, EACH_RESOURCE, 29)],
            requests::legacy_alter_configs::<2>,
        ),
        rule(
            Api::AlterConfigs,
            &[(AlterConfigs, Group, EACH_RESOURCE, 30)],
            requests::legacy_alter_configs::<32>,
        ),
        rule(Api::AlterConfigs, ALTER_CONFIGS, requests::legacy_alter_configs::<4>),
        rule(
            Api::IncrementalAlterConfigs,
            &[(AlterConfigs, Topic, EACH_RESOURCE, 29)],
            requests::incremental_alter_configs::<2>,
        ),
        rule(
            Api::IncrementalAlterConfigs,
            &[(AlterConfigs, Group, EACH_RESOURCE, 30)],
            requests::incremental_alter_configs::<32>,
        ),
        rule(Api::IncrementalAlterConfigs, ALTER_CONFIGS, requests::incremental_alter_configs::<16>),
    ]
}

fn group_rules() -> Vec<Rule> {
    vec![
        rule(Api::FindCoordinator, &[(Describe, Group, EACH_RESOURCE, 30)], requests::find_coordinator::<0>),
        // Version 0 has no key type, so every key is a group id.
        rule(
            Api::FindCoordinator,
            &[(Describe, Transaction, EACH_RESOURCE, 53)],
            requests::find_coordinator::<1>,
        )
        .in_versions(1, 6),
        rule(Api::FindCoordinator, CLUSTER_ACTION, requests::find_coordinator::<2>).in_versions(1, 6),
        rule(Api::JoinGroup, &[READ_GROUP], requests::join),
        rule(Api::SyncGroup, &[READ_GROUP], requests::sync),
        rule(Api::Heartbeat, &[READ_GROUP], requests::heartbeat),
        rule(Api::LeaveGroup, &[READ_GROUP], requests::leave),
        rule(Api::DescribeGroups, &[(Describe, Group, EACH_RESOURCE, 30)], requests::describe_groups),
        rule(Api::DeleteGroups, &[(Delete, Group, EACH_RESOURCE, 30)], requests::delete_groups),
        rule(Api::OffsetCommit, &[READ_GROUP, (Read, Topic, EACH_RESOURCE, 29)], requests::commit_offsets),
        rule(
            Api::OffsetFetch,
            &[(Describe, Group, FIXED_ID, 30), (Describe, Topic, EACH_RESOURCE, 29)],
            requests::fetch_offsets,
        ),
        rule(
            Api::OffsetDelete,
            &[(Delete, Group, FIXED_ID, 30), (Read, Topic, EACH_RESOURCE, 29)],
            requests::delete_offsets,
        ),
    ]
}

fn transaction_rules() -> Vec<Rule> {
    const TWO_PHASE_COMMIT: RequiredPermission = (TwoPhaseCommit, Transaction, FIXED_ID, 53);
    vec![
        rule(Api::InitProducerId, &[(IdempotentWrite, Cluster, CLUSTER, 31)], requests::init_producer),
        rule(Api::InitProducerId, &[WRITE_TRANSACTIONAL_ID], requests::init_transactions::<false>),
        rule(
            Api::InitProducerId,
            &[WRITE_TRANSACTIONAL_ID, TWO_PHASE_COMMIT],
            requests::init_transactions::<true>,
        ),
        rule(
            Api::AddPartitionsToTxn,
            &[WRITE_TRANSACTIONAL_ID, (Write, Topic, EACH_RESOURCE, 29)],
            requests::add_partitions,
        )
        .in_versions(0, 3),
        rule(Api::AddPartitionsToTxn, CLUSTER_ACTION, requests::add_partitions).in_versions(4, 5),
        rule(Api::AddOffsetsToTxn, &[WRITE_TRANSACTIONAL_ID, READ_GROUP], requests::add_offsets),
        rule(Api::EndTxn, &[WRITE_TRANSACTIONAL_ID], requests::end_transaction),
        rule(
            Api::TxnOffsetCommit,
            &[WRITE_TRANSACTIONAL_ID, READ_GROUP, (Read, Topic, EACH_RESOURCE, 29)],
            requests::commit_in_transaction,
        ),
        rule(Api::WriteTxnMarkers, ALTER_CLUSTER, requests::write_markers),
        rule(Api::WriteTxnMarkers, CLUSTER_ACTION, requests::write_markers),
        rule(
            Api::DescribeTransactions,
            &[(Describe, Transaction, EACH_RESOURCE, 53)],
            requests::describe_transactions,
        ),
    ]
}

fn cluster_rules() -> Vec<Rule> {
    vec![
        rule(Api::DescribeAcls, DESCRIBE_CLUSTER, |_, _| Request::DescribeAcls(Default::default())),
        rule(Api::CreateAcls, ALTER_CLUSTER, requests::create_acls),
        rule(Api::DeleteAcls, ALTER_CLUSTER, requests::delete_acls),
        rule(Api::AlterReplicaLogDirs, ALTER_CLUSTER, requests::alter_replica_log_dirs),
        rule(Api::DescribeLogDirs, DESCRIBE_CLUSTER, |_, _| Request::DescribeLogDirs(Default::default())),
        rule(Api::ElectLeaders, ALTER_CLUSTER, requests::elect_leaders),
        rule(Api::AlterPartitionReassignments, ALTER_CLUSTER, |_, _| {
            Request::AlterPartitionReassignments(Default::default())
        }),
        rule(Api::ListPartitionReassignments, DESCRIBE_CLUSTER, |_, _| {
            Request::ListPartitionReassignments(Default::default())
        }),
        rule(Api::DescribeClientQuotas, DESCRIBE_CONFIGS, |_, _| {
            Request::DescribeClientQuotas(Default::default())
        }),
        rule(Api::AlterClientQuotas, ALTER_CONFIGS, requests::alter_quotas),
        rule(Api::DescribeUserScramCredentials, DESCRIBE_CLUSTER, |_, _| {
            Request::DescribeUserScramCredentials(Default::default())
        }),
        rule(Api::AlterUserScramCredentials, ALTER_CLUSTER, requests::alter_user_scram_credentials),
        rule(Api::DescribeQuorum, DESCRIBE_CLUSTER, |_, _| Request::DescribeQuorum(Default::default())),
        rule(Api::UpdateFeatures, ALTER_CLUSTER, |_, _| Request::UpdateFeatures(Default::default())),
        rule(Api::UnregisterBroker, ALTER_CLUSTER, |_, _| Request::UnregisterBroker(Default::default())),
        rule(Api::ListConfigResources, DESCRIBE_CONFIGS, |_, _| {
            Request::ListConfigResources(Default::default())
        }),
        rule(Api::AddRaftVoter, ALTER_CLUSTER, |_, _| Request::AddRaftVoter(Default::default())),
        rule(Api::UnregisterController, ALTER_CLUSTER, |_, _| {
            Request::UnregisterController(Default::default())
        }),
        rule(Api::RemoveRaftVoter, ALTER_CLUSTER, |_, _| Request::RemoveRaftVoter(Default::default())),
    ]
}

/// APIs that `authorize_request` never denies: they are open to everyone, authorized by their handlers, or filtered
/// afterwards.
pub(super) const APIS_WITHOUT_RULE: [Api; 28] = [
    Api::GetTelemetrySubscriptions,
    Api::PushTelemetry,
    Api::ConsumerGroupHeartbeat,
    Api::ConsumerGroupDescribe,
    Api::ShareGroupHeartbeat,
    Api::ShareGroupDescribe,
    Api::ShareFetch,
    Api::ShareAcknowledge,
    Api::StreamsGroupHeartbeat,
    Api::StreamsGroupDescribe,
    Api::StreamsGroupTopologyDescriptionUpdate,
    Api::DescribeShareGroupOffsets,
    Api::AlterShareGroupOffsets,
    Api::DeleteShareGroupOffsets,
    Api::CreateDelegationToken,
    Api::RenewDelegationToken,
    Api::ExpireDelegationToken,
    Api::DescribeDelegationToken,
    Api::ApiVersions,
    Api::SaslHandshake,
    Api::SaslAuthenticate,
    Api::Produce,
    Api::Fetch,
    Api::Metadata,
    Api::DescribeTopicPartitions,
    Api::DescribeCluster,
    Api::ListGroups,
    Api::ListTransactions,
];
