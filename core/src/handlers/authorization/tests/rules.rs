//! The permissions that each API requires, with their error codes, as in Kafka 4.3.1.

use chronik_net::codec::{ApiKey as Api, Request};
use chronik_security::acl::CLUSTER_NAME as IT;
use chronik_security::acl::Operation::{self, *};
use chronik_security::acl::ResourceType::{self, Cluster, Group, Topic, TransactionalId as Transaction};

use super::requests::{self, OWNER};

/// Placeholder for each resource name in a request's `parts`.
pub(super) const PARTS: &str = "";

/// An operation, its resource type and name, and the error code if the permission is missing.
pub(super) type Need = (Operation, ResourceType, &'static str, i16);

/// A set of permissions that together authorize a request. An API has one rule for each sufficient set.
pub(super) struct Rule {
    pub(super) api: Api,
    /// The first and last version that the rule covers.
    pub(super) versions: (i16, i16),
    pub(super) needs: &'static [Need],
    /// Builds a request for a version and resource names.
    pub(super) build: fn(i16, &[&str]) -> Request,
}

fn rule(api: Api, needs: &'static [Need], send: fn(i16, &[&str]) -> Request) -> Rule {
    Rule { api, versions: (0, i16::MAX), needs, build: send }
}

impl Rule {
    fn in_versions(self, first: i16, last: i16) -> Self {
        Self { versions: (first, last), ..self }
    }
}

const SEES_ALL: &[Need] = &[(Describe, Cluster, IT, 31)];
const CHANGES_ALL: &[Need] = &[(Alter, Cluster, IT, 31)];
const IS_BROKER: &[Need] = &[(ClusterAction, Cluster, IT, 31)];
const SEES_CONFIGS: &[Need] = &[(DescribeConfigs, Cluster, IT, 31)];
const CHANGES_CONFIGS: &[Need] = &[(AlterConfigs, Cluster, IT, 31)];
const READS_GROUP: Need = (Read, Group, OWNER, 30);
const WRITES_TRANSACTION: Need = (Write, Transaction, OWNER, 53);

/// Every rule.
pub(super) fn rules() -> Vec<Rule> {
    [about_topics(), about_groups(), about_transactions(), about_the_cluster()]
        .into_iter()
        .flatten()
        .collect()
}

fn about_topics() -> Vec<Rule> {
    vec![
        rule(Api::ListOffsets, &[(Describe, Topic, PARTS, 29)], requests::list_offsets),
        rule(Api::OffsetForLeaderEpoch, &[(Describe, Topic, PARTS, 29)], requests::epoch_ends),
        rule(Api::OffsetForLeaderEpoch, &[(ClusterAction, Cluster, IT, 29)], requests::epoch_ends),
        rule(Api::DeleteRecords, &[(Delete, Topic, PARTS, 29)], requests::delete_records),
        rule(Api::DescribeProducers, &[(Read, Topic, PARTS, 29)], requests::describe_producers),
        rule(Api::CreateTopics, &[(Create, Topic, PARTS, 29)], requests::create_topics),
        rule(Api::CreateTopics, &[(Create, Cluster, IT, 29)], requests::create_topics),
        rule(Api::CreatePartitions, &[(Alter, Topic, PARTS, 29)], requests::create_partitions),
        rule(Api::DeleteTopics, &[(Delete, Topic, PARTS, 29)], requests::delete_topics),
        rule(Api::DeleteTopics, &[(Delete, Cluster, IT, 29)], requests::delete_topics),
        rule(Api::DeleteTopics, &[(Delete, Topic, PARTS, 29)], requests::delete_topics_by_id)
            .in_versions(6, 6),
        rule(Api::DescribeConfigs, &[(DescribeConfigs, Topic, PARTS, 29)], requests::describe_configs::<2>),
        rule(Api::DescribeConfigs, &[(DescribeConfigs, Group, PARTS, 30)], requests::describe_configs::<32>),
        rule(Api::DescribeConfigs, SEES_CONFIGS, requests::describe_configs::<4>),
        rule(Api::DescribeConfigs, SEES_CONFIGS, requests::describe_configs::<8>),
        rule(Api::DescribeConfigs, SEES_CONFIGS, requests::describe_configs::<16>),
        rule(Api::AlterConfigs, &[(AlterConfigs, Topic, PARTS, 29)], requests::replace_configs::<2>),
        rule(Api::AlterConfigs, &[(AlterConfigs, Group, PARTS, 30)], requests::replace_configs::<32>),
        rule(Api::AlterConfigs, CHANGES_CONFIGS, requests::replace_configs::<4>),
        rule(
            Api::IncrementalAlterConfigs,
            &[(AlterConfigs, Topic, PARTS, 29)],
            requests::change_configs::<2>,
        ),
        rule(
            Api::IncrementalAlterConfigs,
            &[(AlterConfigs, Group, PARTS, 30)],
            requests::change_configs::<32>,
        ),
        rule(Api::IncrementalAlterConfigs, CHANGES_CONFIGS, requests::change_configs::<16>),
    ]
}

fn about_groups() -> Vec<Rule> {
    vec![
        rule(Api::FindCoordinator, &[(Describe, Group, PARTS, 30)], requests::find_coordinator::<0>),
        // Version 0 has no key type, so every key is a group id.
        rule(Api::FindCoordinator, &[(Describe, Transaction, PARTS, 53)], requests::find_coordinator::<1>)
            .in_versions(1, 6),
        rule(Api::FindCoordinator, IS_BROKER, requests::find_coordinator::<2>).in_versions(1, 6),
        rule(Api::JoinGroup, &[READS_GROUP], requests::join),
        rule(Api::SyncGroup, &[READS_GROUP], requests::sync),
        rule(Api::Heartbeat, &[READS_GROUP], requests::heartbeat),
        rule(Api::LeaveGroup, &[READS_GROUP], requests::leave),
        rule(Api::DescribeGroups, &[(Describe, Group, PARTS, 30)], requests::describe_groups),
        rule(Api::DeleteGroups, &[(Delete, Group, PARTS, 30)], requests::delete_groups),
        rule(Api::OffsetCommit, &[READS_GROUP, (Read, Topic, PARTS, 29)], requests::commit_offsets),
        rule(
            Api::OffsetFetch,
            &[(Describe, Group, OWNER, 30), (Describe, Topic, PARTS, 29)],
            requests::fetch_offsets,
        ),
        rule(
            Api::OffsetDelete,
            &[(Delete, Group, OWNER, 30), (Read, Topic, PARTS, 29)],
            requests::delete_offsets,
        ),
    ]
}

fn about_transactions() -> Vec<Rule> {
    const PREPARES: Need = (TwoPhaseCommit, Transaction, OWNER, 53);
    vec![
        rule(Api::InitProducerId, &[(IdempotentWrite, Cluster, IT, 31)], requests::init_producer),
        rule(Api::InitProducerId, &[WRITES_TRANSACTION], requests::init_transactions::<false>),
        rule(Api::InitProducerId, &[WRITES_TRANSACTION, PREPARES], requests::init_transactions::<true>),
        rule(
            Api::AddPartitionsToTxn,
            &[WRITES_TRANSACTION, (Write, Topic, PARTS, 29)],
            requests::add_partitions,
        )
        .in_versions(0, 3),
        rule(Api::AddPartitionsToTxn, IS_BROKER, requests::add_partitions).in_versions(4, 5),
        rule(Api::AddOffsetsToTxn, &[WRITES_TRANSACTION, READS_GROUP], requests::add_offsets),
        rule(Api::EndTxn, &[WRITES_TRANSACTION], requests::end_transaction),
        rule(
            Api::TxnOffsetCommit,
            &[WRITES_TRANSACTION, READS_GROUP, (Read, Topic, PARTS, 29)],
            requests::commit_in_transaction,
        ),
        rule(Api::WriteTxnMarkers, CHANGES_ALL, requests::write_markers),
        rule(Api::WriteTxnMarkers, IS_BROKER, requests::write_markers),
        rule(
            Api::DescribeTransactions,
            &[(Describe, Transaction, PARTS, 53)],
            requests::describe_transactions,
        ),
    ]
}

fn about_the_cluster() -> Vec<Rule> {
    vec![
        rule(Api::DescribeAcls, SEES_ALL, |_, _| Request::DescribeAcls(Default::default())),
        rule(Api::CreateAcls, CHANGES_ALL, requests::create_acls),
        rule(Api::DeleteAcls, CHANGES_ALL, requests::delete_acls),
        rule(Api::AlterReplicaLogDirs, CHANGES_ALL, requests::move_logs),
        rule(Api::DescribeLogDirs, SEES_ALL, |_, _| Request::DescribeLogDirs(Default::default())),
        rule(Api::ElectLeaders, CHANGES_ALL, requests::elect_leaders),
        rule(Api::AlterPartitionReassignments, CHANGES_ALL, |_, _| {
            Request::AlterPartitionReassignments(Default::default())
        }),
        rule(Api::ListPartitionReassignments, SEES_ALL, |_, _| {
            Request::ListPartitionReassignments(Default::default())
        }),
        rule(Api::DescribeClientQuotas, SEES_CONFIGS, |_, _| {
            Request::DescribeClientQuotas(Default::default())
        }),
        rule(Api::AlterClientQuotas, CHANGES_CONFIGS, requests::alter_quotas),
        rule(Api::DescribeUserScramCredentials, SEES_ALL, |_, _| {
            Request::DescribeUserScramCredentials(Default::default())
        }),
        rule(Api::AlterUserScramCredentials, CHANGES_ALL, requests::alter_users),
        rule(Api::DescribeQuorum, SEES_ALL, |_, _| Request::DescribeQuorum(Default::default())),
        rule(Api::UpdateFeatures, CHANGES_ALL, |_, _| Request::UpdateFeatures(Default::default())),
        rule(Api::UnregisterBroker, CHANGES_ALL, |_, _| Request::UnregisterBroker(Default::default())),
        rule(Api::ListConfigResources, SEES_CONFIGS, |_, _| Request::ListConfigResources(Default::default())),
        rule(Api::AddRaftVoter, CHANGES_ALL, |_, _| Request::AddRaftVoter(Default::default())),
        rule(
            Api::UnregisterController,
            CHANGES_ALL,
            |_, _| Request::UnregisterController(Default::default()),
        ),
        rule(Api::RemoveRaftVoter, CHANGES_ALL, |_, _| Request::RemoveRaftVoter(Default::default())),
    ]
}

/// APIs that `judge` never denies: they are open to everyone, authorized by their handlers, or filtered
/// afterwards.
pub(super) const OTHERS: [Api; 28] = [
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
