//! chronik's tagged field for `topic scrub` in a DescribeLogDirs request ([`tags::SCRUB`]).
//!
//! Runs on the connection's shard. The request can keep the disk busy, so it needs ALTER permission on the cluster.

use chronik_net::codec::messages::DescribeLogDirsResponse;
use chronik_net::codec::{ErrorCode, tags};
use chronik_security::acl::Operation;
use chronik_wal::types::KafkaOffset;

use crate::handlers::context::HandlerContext;
use crate::security::access::Access;
use crate::shard::message::{Reply, Request};

/// Verifies the part of a replica that `field` names, and adds the result to the response.
pub(super) async fn add_scrub_result(
    context: &HandlerContext,
    access: &Access,
    field: &[u8],
    response: &mut DescribeLogDirsResponse,
) {
    match verify(context, access, field).await {
        Ok(json) => drop(response.unknown_tagged_fields.insert(tags::SCRUB, json.into())),
        Err(error) => response.error_code = error.code(),
    }
}

async fn verify(context: &HandlerContext, access: &Access, field: &[u8]) -> Result<Vec<u8>, ErrorCode> {
    if !access.is_authorized_on_cluster(Operation::Alter) {
        return Err(ErrorCode::ClusterAuthorizationFailed);
    }
    let (topic, index, from): (String, i32, i64) =
        serde_json::from_slice(field).map_err(|_| ErrorCode::InvalidRequest)?;
    let snapshot = context.router.snapshot();
    let group = snapshot
        .topic(&topic)
        .and_then(|topic| topic.partition(index))
        .ok_or(ErrorCode::UnknownTopicOrPartition)?
        .group;
    match context
        .router
        .request(snapshot.shard_of(group), Request::Scrub { group, from: KafkaOffset(from) })
        .1
        .await
    {
        Some(Reply::Scrubbed(progress)) => {
            serde_json::to_vec(&progress).map_err(|_| ErrorCode::UnknownServerError)
        }
        _ => Err(ErrorCode::RequestTimedOut),
    }
}
