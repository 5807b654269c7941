//! Builds a request of each API for the resources (`parts`) that a test names.

use chronik_net::codec::messages::{
    add_partitions_to_txn_request as add_partitions, alter_configs_request as alter_configs,
    alter_replica_log_dirs_request as log_dirs, alter_user_scram_credentials_request as scram,
    create_partitions_request as partitions, create_topics_request as create,
    delete_records_request as records, delete_topics_request as delete, describe_configs_request as configs,
    describe_producers_request as producers, elect_leaders_request as elect,
    incremental_alter_configs_request as incremental, list_offsets_request as list_offsets_types,
    offset_commit_request as commit, offset_delete_request as offset_delete, offset_fetch_request as fetch,
    offset_for_leader_epoch_request as epochs, txn_offset_commit_request as txn_commit, *,
};
use chronik_net::codec::{Request, StrBytes, TxnMarker, Uuid, WriteTxnMarkersRequest};

/// The fixed group id and transactional id in requests where `parts` names other resources, such as topics.
pub(super) const FIXED_ID: &str = "owner";

/// Names of topics, groups, transactional ids or other things.
type ResourceNames<'a> = &'a [&'a str];

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Returns the id of a test topic.
pub(super) fn id(name: &str) -> Uuid {
    Uuid::from_u128(if name == "mine" { 7 } else { 8 })
}

fn topic(name: &str) -> TopicName {
    TopicName(text(name))
}

fn group(name: &str) -> GroupId {
    GroupId(text(name))
}

fn transactional_id(name: &str) -> TransactionalId {
    TransactionalId(text(name))
}

fn each<T>(resource_names: ResourceNames<'_>, create: impl Fn(&str) -> T) -> Vec<T> {
    resource_names.iter().map(|name| create(name)).collect()
}

/// Returns the name and id fields that identify a topic: the name before version 10, and the id from version
/// 10 on.
fn topic_name_and_id(version: i16, name: &str) -> (TopicName, Uuid) {
    if version >= 10 { (TopicName::default(), id(name)) } else { (topic(name), Uuid::nil()) }
}

pub(super) fn list_offsets(_: i16, resource_names: ResourceNames<'_>) -> Request {
    let template = list_offsets_types::ListOffsetsTopic::default().with_partitions(vec![Default::default()]);
    let topics = each(resource_names, |name| template.clone().with_name(topic(name)));
    Request::ListOffsets(ListOffsetsRequest::default().with_topics(topics))
}

pub(super) fn offset_for_leader_epoch(_: i16, resource_names: ResourceNames<'_>) -> Request {
    let template = epochs::OffsetForLeaderTopic::default().with_partitions(vec![Default::default()]);
    let topics = each(resource_names, |name| template.clone().with_topic(topic(name)));
    Request::OffsetForLeaderEpoch(OffsetForLeaderEpochRequest::default().with_topics(topics))
}

pub(super) fn delete_records(_: i16, resource_names: ResourceNames<'_>) -> Request {
    let template = records::DeleteRecordsTopic::default().with_partitions(vec![Default::default()]);
    let topics = each(resource_names, |name| template.clone().with_name(topic(name)));
    Request::DeleteRecords(DeleteRecordsRequest::default().with_topics(topics))
}

pub(super) fn describe_producers(_: i16, resource_names: ResourceNames<'_>) -> Request {
    let template = producers::TopicRequest::default().with_partition_indexes(vec![0]);
    let topics = each(resource_names, |name| template.clone().with_name(topic(name)));
    Request::DescribeProducers(DescribeProducersRequest::default().with_topics(topics))
}

pub(super) fn create_topics(_: i16, resource_names: ResourceNames<'_>) -> Request {
    let topics = each(resource_names, |name| create::CreatableTopic::default().with_name(topic(name)));
    Request::CreateTopics(CreateTopicsRequest::default().with_topics(topics))
}

pub(super) fn create_partitions(_: i16, resource_names: ResourceNames<'_>) -> Request {
    let topics =
        each(resource_names, |name| partitions::CreatePartitionsTopic::default().with_name(topic(name)));
    Request::CreatePartitions(CreatePartitionsRequest::default().with_topics(topics))
}

pub(super) fn delete_topics(version: i16, resource_names: ResourceNames<'_>) -> Request {
    let state = |name: &str| delete::DeleteTopicState::default().with_name(Some(topic(name)));
    Request::DeleteTopics(match version {
        6.. => DeleteTopicsRequest::default().with_topics(each(resource_names, state)),
        _ => DeleteTopicsRequest::default().with_topic_names(each(resource_names, topic)),
    })
}

pub(super) fn delete_topics_by_id(_: i16, resource_names: ResourceNames<'_>) -> Request {
    let state = |name: &str| delete::DeleteTopicState::default().with_name(None).with_topic_id(id(name));
    Request::DeleteTopics(DeleteTopicsRequest::default().with_topics(each(resource_names, state)))
}

pub(super) fn describe_configs<const KIND: i8>(_: i16, resource_names: ResourceNames<'_>) -> Request {
    let template = configs::DescribeConfigsResource::default().with_resource_type(KIND);
    let resources = each(resource_names, |name| template.clone().with_resource_name(text(name)));
    Request::DescribeConfigs(DescribeConfigsRequest::default().with_resources(resources))
}

pub(super) fn legacy_alter_configs<const KIND: i8>(_: i16, resource_names: ResourceNames<'_>) -> Request {
    let template = alter_configs::AlterConfigsResource::default().with_resource_type(KIND);
    let resources = each(resource_names, |name| template.clone().with_resource_name(text(name)));
    Request::AlterConfigs(AlterConfigsRequest::default().with_resources(resources))
}

pub(super) fn incremental_alter_configs<const KIND: i8>(
    _: i16,
    resource_names: ResourceNames<'_>,
) -> Request {
    let template = incremental::AlterConfigsResource::default().with_resource_type(KIND);
    let resources = each(resource_names, |name| template.clone().with_resource_name(text(name)));
    Request::IncrementalAlterConfigs(IncrementalAlterConfigsRequest::default().with_resources(resources))
}

pub(super) fn find_coordinator<const KIND: i8>(version: i16, resource_names: ResourceNames<'_>) -> Request {
    let request = FindCoordinatorRequest::default().with_key_type(KIND);
    Request::FindCoordinator(match version {
        4.. => request.with_coordinator_keys(each(resource_names, text)),
        _ => request.with_key(text(resource_names[0])),
    })
}

pub(super) fn join(_: i16, _: ResourceNames<'_>) -> Request {
    Request::JoinGroup(JoinGroupRequest::default().with_group_id(group(FIXED_ID)))
}

pub(super) fn sync(_: i16, _: ResourceNames<'_>) -> Request {
    Request::SyncGroup(SyncGroupRequest::default().with_group_id(group(FIXED_ID)))
}

pub(super) fn heartbeat(_: i16, _: ResourceNames<'_>) -> Request {
    Request::Heartbeat(HeartbeatRequest::default().with_group_id(group(FIXED_ID)))
}

pub(super) fn leave(_: i16, _: ResourceNames<'_>) -> Request {
    Request::LeaveGroup(LeaveGroupRequest::default().with_group_id(group(FIXED_ID)))
}

pub(super) fn describe_groups(_: i16, resource_names: ResourceNames<'_>) -> Request {
    Request::DescribeGroups(DescribeGroupsRequest::default().with_groups(each(resource_names, group)))
}

pub(super) fn delete_groups(_: i16, resource_names: ResourceNames<'_>) -> Request {
    Request::DeleteGroups(DeleteGroupsRequest::default().with_groups_names(each(resource_names, group)))
}

pub(super) fn commit_offsets(version: i16, resource_names: ResourceNames<'_>) -> Request {
    let template = commit::OffsetCommitRequestTopic::default().with_partitions(vec![Default::default()]);
    let topics = each(resource_names, |name| {
        let (name, id) = topic_name_and_id(version, name);
        template.clone().with_name(name).with_topic_id(id)
    });
    Request::OffsetCommit(OffsetCommitRequest::default().with_group_id(group(FIXED_ID)).with_topics(topics))
}

pub(super) fn fetch_offsets(version: i16, resource_names: ResourceNames<'_>) -> Request {
    let request = OffsetFetchRequest::default();
    if version < 8 {
        let template = fetch::OffsetFetchRequestTopic::default().with_partition_indexes(vec![0]);
        let topics = each(resource_names, |name| template.clone().with_name(topic(name)));
        return Request::OffsetFetch(request.with_group_id(group(FIXED_ID)).with_topics(Some(topics)));
    }
    let template = fetch::OffsetFetchRequestTopics::default().with_partition_indexes(vec![0]);
    let topics = each(resource_names, |name| {
        let (name, id) = topic_name_and_id(version, name);
        template.clone().with_name(name).with_topic_id(id)
    });
    let group = fetch::OffsetFetchRequestGroup::default().with_group_id(group(FIXED_ID));
    Request::OffsetFetch(request.with_groups(vec![group.with_topics(Some(topics))]))
}

pub(super) fn delete_offsets(_: i16, resource_names: ResourceNames<'_>) -> Request {
    let template =
        offset_delete::OffsetDeleteRequestTopic::default().with_partitions(vec![Default::default()]);
    let topics = each(resource_names, |name| template.clone().with_name(topic(name)));
    Request::OffsetDelete(OffsetDeleteRequest::default().with_group_id(group(FIXED_ID)).with_topics(topics))
}

pub(super) fn init_producer(_: i16, _: ResourceNames<'_>) -> Request {
    Request::InitProducerId(InitProducerIdRequest::default().with_transactional_id(None))
}

pub(super) fn init_transactions<const TWO_PHASES: bool>(_: i16, _: ResourceNames<'_>) -> Request {
    let request = InitProducerIdRequest::default().with_transactional_id(Some(transactional_id(FIXED_ID)));
    Request::InitProducerId(request.with_enable_2_pc(TWO_PHASES))
}

pub(super) fn add_partitions(version: i16, resource_names: ResourceNames<'_>) -> Request {
    let template = add_partitions::AddPartitionsToTxnTopic::default().with_partitions(vec![0]);
    let topics = each(resource_names, |name| template.clone().with_name(topic(name)));
    let request = AddPartitionsToTxnRequest::default();
    Request::AddPartitionsToTxn(match version {
        4.. => request.with_transactions(vec![
            add_partitions::AddPartitionsToTxnTransaction::default().with_topics(topics),
        ]),
        _ => request
            .with_v3_and_below_transactional_id(transactional_id(FIXED_ID))
            .with_v3_and_below_topics(topics),
    })
}

pub(super) fn add_offsets(_: i16, _: ResourceNames<'_>) -> Request {
    let request = AddOffsetsToTxnRequest::default().with_transactional_id(transactional_id(FIXED_ID));
    Request::AddOffsetsToTxn(request.with_group_id(group(FIXED_ID)))
}

pub(super) fn end_transaction(_: i16, _: ResourceNames<'_>) -> Request {
    Request::EndTxn(EndTxnRequest::default().with_transactional_id(transactional_id(FIXED_ID)))
}

pub(super) fn commit_in_transaction(version: i16, resource_names: ResourceNames<'_>) -> Request {
    let template =
        txn_commit::TxnOffsetCommitRequestTopic::default().with_partitions(vec![Default::default()]);
    let named = |name: &str| if version >= 6 { topic(&id(name).to_string()) } else { topic(name) };
    let topics = each(resource_names, |name| template.clone().with_name(named(name)));
    let request = TxnOffsetCommitRequest::default().with_transactional_id(transactional_id(FIXED_ID));
    Request::TxnOffsetCommit(request.with_group_id(group(FIXED_ID)).with_topics(topics))
}

pub(super) fn write_markers(_: i16, resource_names: ResourceNames<'_>) -> Request {
    let marker = TxnMarker {
        producer_id: 1,
        producer_epoch: 0,
        commits: false,
        topics: each(resource_names, |name| (text(name), vec![0])),
        coordinator_epoch: 0,
        transaction_version: 0,
    };
    Request::WriteTxnMarkers(WriteTxnMarkersRequest { markers: vec![marker] })
}

pub(super) fn describe_transactions(_: i16, resource_names: ResourceNames<'_>) -> Request {
    let request = DescribeTransactionsRequest::default();
    Request::DescribeTransactions(request.with_transactional_ids(each(resource_names, transactional_id)))
}

pub(super) fn create_acls(_: i16, resource_names: ResourceNames<'_>) -> Request {
    let creations = each(resource_names, |_| Default::default());
    Request::CreateAcls(CreateAclsRequest::default().with_creations(creations))
}

pub(super) fn delete_acls(_: i16, resource_names: ResourceNames<'_>) -> Request {
    Request::DeleteAcls(
        DeleteAclsRequest::default().with_filters(each(resource_names, |_| Default::default())),
    )
}

pub(super) fn alter_user_scram_credentials(_: i16, resource_names: ResourceNames<'_>) -> Request {
    let template = |name: &str| scram::ScramCredentialDeletion::default().with_name(text(name));
    let request = AlterUserScramCredentialsRequest::default();
    Request::AlterUserScramCredentials(request.with_deletions(each(resource_names, template)))
}

pub(super) fn alter_quotas(_: i16, resource_names: ResourceNames<'_>) -> Request {
    let entries = each(resource_names, |_| Default::default());
    Request::AlterClientQuotas(AlterClientQuotasRequest::default().with_entries(entries))
}

pub(super) fn elect_leaders(_: i16, _: ResourceNames<'_>) -> Request {
    let topic = elect::TopicPartitions::default().with_partitions(vec![0]);
    Request::ElectLeaders(ElectLeadersRequest::default().with_topic_partitions(Some(vec![topic])))
}

pub(super) fn alter_replica_log_dirs(_: i16, _: ResourceNames<'_>) -> Request {
    let topic = log_dirs::AlterReplicaLogDirTopic::default().with_partitions(vec![0]);
    let directory = log_dirs::AlterReplicaLogDir::default().with_topics(vec![topic]);
    Request::AlterReplicaLogDirs(AlterReplicaLogDirsRequest::default().with_dirs(vec![directory]))
}
