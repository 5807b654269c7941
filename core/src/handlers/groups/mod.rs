//! Consumer group APIs. A request for one group goes to that group's coordinator; a request for several
//! groups is split, and the results are merged.
//!
//! Runs on the connection's shard. The hash of a group's name selects its partition of `__consumer_offsets`,
//! and its coordinator runs on the shard that owns that partition.

pub(crate) mod find_coordinator;
mod listing;
pub(crate) mod modern;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use chronik_net::codec::messages::describe_groups_response::DescribedGroup;
use chronik_net::codec::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse, GroupId,
    OffsetFetchRequest, OffsetFetchResponse,
};
use chronik_net::codec::{ErrorCode, Request, RequestHeader, Response, StrBytes};
use chronik_security::acl::ResourceType;
use kafka_protocol::ResponseError;
use uuid::Uuid;

use super::context::{Connection, HandlerContext};
use crate::coordinator::{GroupRequest, GroupResponse, RequestKind};
use crate::metadata::names::CONSUMER_OFFSETS;
use crate::security::access::Access;
use crate::security::identity::Identity;
use crate::shard::message::{Reply, Request as ShardRequest};

/// First OffsetFetch version that supports several groups in one request.
pub(super) const BATCHED_OFFSET_FETCH_MIN_VERSION: i16 = 8;

/// Number of repeated partitions to which an OffsetFetch responds again, as Kafka does to all. Four bytes of the request
/// can put 4 KiB of offset metadata into the response.
const REPEATED_PARTITIONS_MAX: usize = 100;

/// First DescribeGroups version that returns the authorized operations for each group.
const AUTHORIZED_OPERATIONS_MIN_VERSION: i16 = 3;

/// Handles a group request that has already been authorized. `access` supplies the client's authorized
/// operations.
pub async fn handle(
    context: Rc<HandlerContext>,
    caller: Caller,
    access: &Access,
    mut request: Request,
) -> Option<Response> {
    if let Request::OffsetFetch(request) = &mut request {
        limit_repeated_partitions(request);
    }
    Some(match request {
        Request::JoinGroup(request) => {
            handle_one(&context, &caller, &request.group_id.clone(), RequestKind::JoinGroup(request)).await
        }
        Request::SyncGroup(request) => {
            handle_one(&context, &caller, &request.group_id.clone(), RequestKind::SyncGroup(request)).await
        }
        Request::Heartbeat(request) => {
            handle_one(&context, &caller, &request.group_id.clone(), RequestKind::Heartbeat(request)).await
        }
        Request::LeaveGroup(request) => {
            handle_one(&context, &caller, &request.group_id.clone(), RequestKind::LeaveGroup(request)).await
        }
        Request::OffsetCommit(request) => {
            handle_one(&context, &caller, &request.group_id.clone(), RequestKind::OffsetCommit(request)).await
        }
        Request::TxnOffsetCommit(request) => {
            handle_one(&context, &caller, &request.group_id.clone(), RequestKind::TxnOffsetCommit(request))
                .await
        }
        Request::OffsetDelete(request) => {
            handle_one(&context, &caller, &request.group_id.clone(), RequestKind::OffsetDelete(request)).await
        }
        Request::OffsetFetch(request) if caller.version < BATCHED_OFFSET_FETCH_MIN_VERSION => {
            handle_one(&context, &caller, &request.group_id.clone(), RequestKind::OffsetFetch(request)).await
        }
        Request::OffsetFetch(request) => fetch_offsets_of_groups(&context, &caller, request).await,
        Request::DescribeGroups(request) => describe(&context, &caller, access, request).await,
        Request::DeleteGroups(request) => delete(&context, &caller, request).await,
        Request::ListGroups(request) => listing::list(&context, &caller, request).await,
        _ => return None,
    })
}

/// The client details that are passed to a coordinator.
pub struct Caller {
    /// The request's version.
    pub version: i16,
    client_id: String,
    host: StrBytes,
    /// The client's identity.
    pub identity: Arc<Identity>,
    /// The client's IP address.
    pub from: IpAddr,
}

impl Caller {
    /// Collects the client details from a request header and its connection.
    #[must_use]
    pub fn new(header: &RequestHeader, connection: &Connection) -> Self {
        Self {
            version: header.api_version,
            client_id: header.client_id.as_deref().unwrap_or_default().to_owned(),
            identity: connection.client.identity().cloned().unwrap_or_else(Identity::anonymous),
            host: connection.host.clone(),
            from: connection.peer.ip(),
        }
    }

    pub(super) fn request(&self, kind: RequestKind) -> GroupRequest {
        GroupRequest {
            version: self.version,
            client_id: self.client_id.clone().into(),
            client_host: self.host.clone(),
            kind,
        }
    }
}

async fn call_coordinator(
    context: &Rc<HandlerContext>,
    caller: &Caller,
    group: &str,
    kind: RequestKind,
) -> GroupResponse {
    let request = caller.request(kind);
    send(context, group, request.clone())
        .await
        .unwrap_or_else(|| request.rejected(ResponseError::NotCoordinator))
}

/// Sends a request to the shard of the group's coordinator, without waiting for the future to be polled. The
/// future resolves to `None` if there is no coordinator.
pub(super) fn send(
    context: &HandlerContext,
    group: &str,
    request: GroupRequest,
) -> impl Future<Output = Option<GroupResponse>> + use<> {
    let router = &context.router;
    let partition =
        router.snapshot().coordinator_partition(CONSUMER_OFFSETS, group).map(|(_, view)| view.group);
    let reply = partition.map(|partition| {
        router
            .request(router.owner(partition), ShardRequest::Group { partition, request: Box::new(request) })
            .1
    });
    async move {
        match reply?.await? {
            Reply::Group(response) => Some(*response),
            _ => None,
        }
    }
}

async fn handle_one(
    context: &Rc<HandlerContext>,
    caller: &Caller,
    group: &GroupId,
    kind: RequestKind,
) -> Response {
    response(call_coordinator(context, caller, group, kind).await)
}

/// Builds the response to a request that fails as a whole.
pub(super) fn rejected(version: i16, kind: RequestKind, error: ResponseError) -> Response {
    response(GroupRequest::without_client(version, kind).rejected(error))
}

fn response(reply: GroupResponse) -> Response {
    match reply {
        GroupResponse::Modern(response) => Response::Modern(response),
        GroupResponse::JoinGroup(response) => Response::JoinGroup(response),
        GroupResponse::SyncGroup(response) => Response::SyncGroup(response),
        GroupResponse::Heartbeat(response) => Response::Heartbeat(response),
        GroupResponse::LeaveGroup(response) => Response::LeaveGroup(response),
        GroupResponse::OffsetCommit(response) => Response::OffsetCommit(response),
        GroupResponse::OffsetFetch(response) => Response::OffsetFetch(response),
        GroupResponse::OffsetDelete(response) => Response::OffsetDelete(response),
        GroupResponse::TxnOffsetCommit(response) => Response::TxnOffsetCommit(response),
        GroupResponse::ListGroups(response) => Response::ListGroups(response),
        GroupResponse::DescribeGroups(response) => Response::DescribeGroups(response),
        GroupResponse::DeleteGroups(response) => Response::DeleteGroups(response),
    }
}

/// Removes the repetitions of a group's partition beyond [`REPEATED_PARTITIONS_MAX`].
fn limit_repeated_partitions(request: &mut OffsetFetchRequest) {
    let single = request.topics.iter_mut().flatten();
    let single =
        single.map(|topic| ((&request.group_id, &topic.name, Uuid::nil()), &mut topic.partition_indexes));
    let batched = request.groups.iter_mut().flat_map(|group| {
        let (id, topics) = (&group.group_id, group.topics.iter_mut().flatten());
        topics.map(move |topic| ((id, &topic.name, topic.topic_id), &mut topic.partition_indexes))
    });
    let (mut requested, mut repeated_count) = (BTreeMap::<_, BTreeSet<i32>>::new(), 0);
    for (topic, partitions) in single.chain(batched) {
        let requested = requested.entry(topic).or_default();
        partitions.retain(|partition| {
            let is_new = requested.insert(*partition);
            repeated_count += usize::from(!is_new);
            is_new || repeated_count <= REPEATED_PARTITIONS_MAX
        });
    }
}

async fn fetch_offsets_of_groups(
    context: &Rc<HandlerContext>,
    caller: &Caller,
    request: OffsetFetchRequest,
) -> Response {
    let mut merged = OffsetFetchResponse::default();
    // A repeated request for all of a group's offsets gets one entry, so that it cannot produce a huge response.
    let mut listed = BTreeSet::new();
    for group in
        request.groups.into_iter().filter(|one| one.topics.is_some() || listed.insert(one.group_id.clone()))
    {
        let id = group.group_id.clone();
        let part = OffsetFetchRequest::default()
            .with_require_stable(request.require_stable)
            .with_groups(vec![group]);
        if let GroupResponse::OffsetFetch(response) =
            call_coordinator(context, caller, &id, RequestKind::OffsetFetch(part)).await
        {
            merged.groups.extend(response.groups);
        }
    }
    Response::OffsetFetch(merged)
}

async fn describe(
    context: &Rc<HandlerContext>,
    caller: &Caller,
    access: &Access,
    request: DescribeGroupsRequest,
) -> Response {
    let includes_operations =
        request.include_authorized_operations && caller.version >= AUTHORIZED_OPERATIONS_MIN_VERSION;
    let mut merged = DescribeGroupsResponse::default();
    let mut described = BTreeSet::new();
    for group in request.groups.into_iter().filter(|group| described.insert(group.clone())) {
        let part = DescribeGroupsRequest::default()
            .with_include_authorized_operations(request.include_authorized_operations)
            .with_groups(vec![group.clone()]);
        match call_coordinator(context, caller, &group, RequestKind::DescribeGroups(part)).await {
            GroupResponse::DescribeGroups(response) => merged.groups.extend(response.groups),
            _ => merged.groups.push(
                DescribedGroup::default()
                    .with_group_id(group)
                    .with_error_code(ErrorCode::CoordinatorNotAvailable.code()),
            ),
        }
    }
    for group in merged.groups.iter_mut().filter(|group| includes_operations && group.error_code == 0) {
        group.authorized_operations = access.authorized_operations(ResourceType::Group, &group.group_id);
    }
    Response::DescribeGroups(merged)
}

async fn delete(context: &Rc<HandlerContext>, caller: &Caller, request: DeleteGroupsRequest) -> Response {
    let mut merged = DeleteGroupsResponse::default();
    for group in request.groups_names {
        let part = DeleteGroupsRequest::default().with_groups_names(vec![group.clone()]);
        if let GroupResponse::DeleteGroups(response) =
            call_coordinator(context, caller, &group, RequestKind::DeleteGroups(part)).await
        {
            merged.results.extend(response.results);
        }
    }
    Response::DeleteGroups(merged)
}

#[doc(hidden)]
pub use crate::former::names::handlers_groups::*;

#[cfg(test)]
mod tests {
    use chronik_net::codec::messages::offset_fetch_request::{
        OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
    };

    use super::*;

    #[test]
    fn an_offset_fetch_keeps_every_partition_and_few_repetitions() {
        let topic =
            OffsetFetchRequestTopic::default().with_partition_indexes([vec![0; 500], vec![1]].concat());
        let mut request = OffsetFetchRequest::default().with_topics(Some(vec![topic.clone(), topic]));
        limit_repeated_partitions(&mut request);
        let kept =
            Vec::from_iter(request.topics.into_iter().flatten().flat_map(|topic| topic.partition_indexes));
        assert_eq!(kept, [vec![0; 1 + REPEATED_PARTITIONS_MAX], vec![1]].concat());

        let group = |id| {
            let topic = OffsetFetchRequestTopics::default().with_partition_indexes(vec![0]);
            let id = GroupId(StrBytes::from_static_str(id));
            OffsetFetchRequestGroup::default().with_group_id(id).with_topics(Some(vec![topic]))
        };
        let mut request =
            OffsetFetchRequest::default().with_groups([vec![group("a"); 500], vec![group("b")]].concat());
        limit_repeated_partitions(&mut request);
        let counts = request.groups.into_iter().map(|group| group.topics.unwrap()[0].partition_indexes.len());
        let counts = Vec::from_iter(counts);
        assert_eq!((counts.iter().sum::<usize>(), counts[500]), (2 + REPEATED_PARTITIONS_MAX, 1));
    }
}
