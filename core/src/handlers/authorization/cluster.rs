//! Authorization of requests that need one permission on the cluster and are denied as a whole.

use chronik_net::codec::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use chronik_net::codec::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use chronik_net::codec::messages::describe_user_scram_credentials_response::DescribeUserScramCredentialsResult;
use chronik_net::codec::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use chronik_net::codec::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use chronik_net::codec::messages::{
    AddPartitionsToTxnResponse, AddRaftVoterResponse, AlterPartitionReassignmentsResponse,
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, DescribeLogDirsResponse, DescribeQuorumResponse,
    DescribeUserScramCredentialsResponse, ElectLeadersRequest, ElectLeadersResponse,
    ListConfigResourcesResponse, ListPartitionReassignmentsResponse, ProducerId, RemoveRaftVoterResponse,
    TopicName, UnregisterBrokerResponse, UpdateFeaturesResponse, WriteTxnMarkersResponse,
};
use chronik_net::codec::{Request, Response, WriteTxnMarkersRequest};
use chronik_security::acl::Operation;
use kafka_protocol::ResponseError;

use super::{AuthorizationResult, RequestAuthorizer, error_text, message};
use crate::handlers::users;
use crate::handlers::users::{acls, client_quotas};

const DENIED: ResponseError = ResponseError::ClusterAuthorizationFailed;

/// First ElectLeaders version whose response has a top-level error.
const TOP_LEVEL_ERROR_MIN_VERSION: i16 = 1;

impl RequestAuthorizer<'_> {
    /// Authorizes a request that needs `operation` on the cluster.
    pub(super) fn authorize_on_cluster(&self, operation: Operation, request: Request) -> AuthorizationResult {
        match self.access.is_authorized_on_cluster(operation) {
            true => AuthorizationResult::Allowed(request),
            false => AuthorizationResult::Denied(denied_response(&request, self.version)),
        }
    }
}

/// Builds the CLUSTER_AUTHORIZATION_FAILED response. Returns `None` for APIs that are not authorized here.
fn denied_response(request: &Request, version: i16) -> Option<Response> {
    use Response as R;
    /// Builds a response or row with the error code and message set.
    macro_rules! denied_with_message {
        ($response:ty) => {
            <$response>::default().with_error_code(DENIED.code()).with_error_message(message(DENIED))
        };
    }
    let reason = error_text(DENIED);
    Some(match request {
        Request::DescribeAcls(_) => R::DescribeAcls(acls::describe_error(DENIED, reason)),
        Request::CreateAcls(request) => R::CreateAcls(acls::create_error(request, DENIED, reason)),
        Request::DeleteAcls(request) => R::DeleteAcls(acls::delete_error(request, DENIED, reason)),
        Request::DescribeUserScramCredentials(request) => {
            let rows = request.users.iter().flatten().map(|user| {
                denied_with_message!(DescribeUserScramCredentialsResult).with_user(user.name.clone())
            });
            R::DescribeUserScramCredentials(
                denied_with_message!(DescribeUserScramCredentialsResponse).with_results(rows.collect()),
            )
        }
        Request::AlterUserScramCredentials(request) => {
            R::AlterUserScramCredentials(users::rejected(request, DENIED, reason))
        }
        Request::DescribeClientQuotas(_) => {
            R::DescribeClientQuotas(client_quotas::describe_error(DENIED, reason))
        }
        Request::AlterClientQuotas(request) => {
            R::AlterClientQuotas(client_quotas::alter_error(request, DENIED, reason))
        }
        Request::DescribeLogDirs(_) => {
            R::DescribeLogDirs(DescribeLogDirsResponse::default().with_error_code(DENIED.code()))
        }
        Request::AlterReplicaLogDirs(request) => R::AlterReplicaLogDirs(denied_log_dir_moves(request)),
        Request::DescribeQuorum(_) => R::DescribeQuorum(denied_with_message!(DescribeQuorumResponse)),
        Request::ElectLeaders(request) => R::ElectLeaders(denied_elections(request, version)),
        Request::AlterPartitionReassignments(request) => {
            let topics = request.topics.iter().map(|topic| {
                let rows = topic.partitions.iter().map(|row| {
                    denied_with_message!(ReassignablePartitionResponse)
                        .with_partition_index(row.partition_index)
                });
                ReassignableTopicResponse::default()
                    .with_name(topic.name.clone())
                    .with_partitions(rows.collect())
            });
            R::AlterPartitionReassignments(
                denied_with_message!(AlterPartitionReassignmentsResponse).with_responses(topics.collect()),
            )
        }
        Request::ListPartitionReassignments(_) => {
            R::ListPartitionReassignments(denied_with_message!(ListPartitionReassignmentsResponse))
        }
        Request::ListConfigResources(_) => {
            R::ListConfigResources(ListConfigResourcesResponse::default().with_error_code(DENIED.code()))
        }
        Request::UpdateFeatures(_) => R::UpdateFeatures(denied_with_message!(UpdateFeaturesResponse)),
        Request::UnregisterBroker(_) => R::UnregisterBroker(denied_with_message!(UnregisterBrokerResponse)),
        Request::UnregisterController(_) => {
            R::UnregisterController(denied_with_message!(UnregisterBrokerResponse))
        }
        Request::AddRaftVoter(_) => R::AddRaftVoter(denied_with_message!(AddRaftVoterResponse)),
        Request::RemoveRaftVoter(_) => R::RemoveRaftVoter(denied_with_message!(RemoveRaftVoterResponse)),
        Request::WriteTxnMarkers(request) => R::WriteTxnMarkers(denied_markers(request)),
        Request::AddPartitionsToTxn(_) => {
            R::AddPartitionsToTxn(AddPartitionsToTxnResponse::default().with_error_code(DENIED.code()))
        }
        _ => return None,
    })
}

fn denied_log_dir_moves(request: &AlterReplicaLogDirsRequest) -> AlterReplicaLogDirsResponse {
    let row = |partition: &i32| {
        AlterReplicaLogDirPartitionResult::default()
            .with_partition_index(*partition)
            .with_error_code(DENIED.code())
    };
    let topics = request.dirs.iter().flat_map(|directory| &directory.topics).map(|topic| {
        AlterReplicaLogDirTopicResult::default()
            .with_topic_name(topic.name.clone())
            .with_partitions(topic.partitions.iter().map(row).collect())
    });
    AlterReplicaLogDirsResponse::default().with_results(topics.collect())
}

fn denied_elections(request: &ElectLeadersRequest, version: i16) -> ElectLeadersResponse {
    let row = |partition: &i32| {
        PartitionResult::default()
            .with_partition_id(*partition)
            .with_error_code(DENIED.code())
            .with_error_message(message(DENIED))
    };
    let topics = request.topic_partitions.iter().flatten().map(|topic| {
        ReplicaElectionResult::default()
            .with_topic(topic.topic.clone())
            .with_partition_result(topic.partitions.iter().map(row).collect())
    });
    let top_level_code = if version >= TOP_LEVEL_ERROR_MIN_VERSION { DENIED.code() } else { 0 };
    ElectLeadersResponse::default()
        .with_error_code(top_level_code)
        .with_replica_election_results(topics.collect())
}

fn denied_markers(request: &WriteTxnMarkersRequest) -> WriteTxnMarkersResponse {
    let row = |partition: &i32| {
        WritableTxnMarkerPartitionResult::default()
            .with_partition_index(*partition)
            .with_error_code(DENIED.code())
    };
    let markers = request.markers.iter().map(|marker| {
        let topics = marker.topics.iter().map(|(topic, partitions)| {
            WritableTxnMarkerTopicResult::default()
                .with_name(TopicName(topic.clone()))
                .with_partitions(partitions.iter().map(row).collect())
        });
        WritableTxnMarkerResult::default()
            .with_producer_id(ProducerId(marker.producer_id))
            .with_topics(topics.collect())
    });
    WriteTxnMarkersResponse::default().with_markers(markers.collect())
}
