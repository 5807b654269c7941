//! The node's load report for the balancer, and the balancer's field in DescribeLogDirs. Runs on any shard.

use bytes::Bytes;
use chronik_core_balancer::{NodeReport, Request as BalancerRequest};
use chronik_net::codec::ErrorCode;
use chronik_net::codec::messages::DescribeLogDirsResponse;
use chronik_security::acl::Operation;

use crate::handlers::context::HandlerContext;
use crate::runtime::file_system::FileSystemSpace;
use crate::security::access::Access;
use crate::shard::message::{Reply, Request};

pub(crate) async fn load_report(context: &HandlerContext) -> Result<Vec<Bytes>, &'static str> {
    let (router, mut shards) = (&context.router, Vec::new());
    for reply in Vec::from_iter(router.shards().map(|shard| router.request(shard, Request::Load).1)) {
        let Some(Reply::Load(report)) = reply.await else { return Err("a shard does not respond") };
        shards.push(report);
    }
    let space = FileSystemSpace::read(&context.data_dir).ok_or("its disk cannot be measured")?;
    // The size excludes the blocks that the file system reserves.
    let disk = [space.used_bytes.saturating_add(space.free_bytes), space.free_bytes];
    Ok(NodeReport::encode(env!("BUILD_COMMIT"), context.balancer.uptime_ms(), disk, shards))
}

/// Executing a plan needs ALTER permission on the cluster, as a reassignment does.
pub(super) fn add_status(
    context: &HandlerContext,
    access: &Access,
    field: &[u8],
    response: &mut DescribeLogDirsResponse,
) {
    let request = serde_json::from_slice(field).ok();
    match request {
        None | Some(BalancerRequest::PlanAfter(_)) => {}
        _ if !access.is_authorized_on_cluster(Operation::Alter) => {
            return response.error_code = ErrorCode::ClusterAuthorizationFailed.code();
        }
        Some(BalancerRequest::Execute(plan)) if context.balancer.is_first_execution(plan) => {
            access.log_change("rebalance by load started")
        }
        _ => {}
    }
    response.unknown_tagged_fields.extend(context.balancer.respond(request));
}
