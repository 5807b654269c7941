//! ListGroups. Runs on the connection's shard, and collects the groups of the node's coordinators in pages, so that
//! neither their shards nor this one work for long without yielding.
//!
//! Every coordinator returns its first page. A page that is not the last one names the group with which the next one
//! begins, and that group's id also routes the next request to the same coordinator.
//!
//! Invariant: the response has every group that a coordinator had throughout the listing, or it has an error code.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use chronik_net::codec::messages::{ListGroupsRequest, ListGroupsResponse};
use chronik_net::codec::{ErrorCode, Response, StrBytes, tags};
use chronik_net::rt::executor::yield_now;

use super::{Caller, call_coordinator};
use crate::coordinator::{GroupResponse, RequestKind};
use crate::handlers::context::HandlerContext;
use crate::handlers::pacer::Pacer;
use crate::shard::message::{Reply, Request as ShardRequest};

pub(super) async fn list(
    context: &Rc<HandlerContext>,
    caller: &Caller,
    request: ListGroupsRequest,
) -> Response {
    let mut pacer = Pacer::new(yield_now);
    // The filters are applied here, because a long one would be copied and parsed for every page.
    let states = parse_filter(request.states_filter, &mut pacer).await;
    let types = parse_filter(request.types_filter, &mut pacer).await;
    let first = caller.request(page_request(Bytes::new()));
    let send = |shard| context.router.request(shard, ShardRequest::GroupAll(Box::new(first.clone()))).1;
    let replies: Vec<_> = context.router.shards().map(send).collect();
    let mut response = ListGroupsResponse::default();
    let mut pages: Vec<GroupResponse> = Vec::new();
    for reply in replies {
        match reply.await {
            Some(Reply::GroupAll(parts)) => pages.extend(parts),
            _ => response.error_code = ErrorCode::CoordinatorNotAvailable.code(),
        }
    }
    // Unlike a sort, insertion can be interrupted.
    let mut sorted = BTreeMap::new();
    while let Some(page) = pages.pop() {
        let GroupResponse::ListGroups(mut page) = page else { continue };
        if page.error_code == ErrorCode::NotCoordinator.code() {
            // The coordinator has moved since its first page. Clients do not retry ListGroups after NOT_COORDINATOR.
            response.error_code = ErrorCode::CoordinatorNotAvailable.code();
        } else if page.error_code != 0 {
            response.error_code = page.error_code;
        }
        let next_start = page.unknown_tagged_fields.remove(&tags::GROUP_PAGE);
        for group in page.groups {
            if passes(&states, &group.group_state) && passes(&types, &group.group_type) {
                sorted.insert(group.group_id.clone(), group);
            }
            pacer.count_row().await;
        }
        if let Some(start) = next_start {
            let group = String::from_utf8_lossy(&start).into_owned();
            pages.push(call_coordinator(context, caller, &group, page_request(start)).await);
        }
    }
    response.groups.reserve_exact(sorted.len());
    for group in sorted.into_values() {
        response.groups.push(group);
        pacer.count_row().await;
    }
    Response::ListGroups(response)
}

fn page_request(start: Bytes) -> RequestKind {
    RequestKind::ListGroups(ListGroupsRequest::default().with_unknown_tagged_field(tags::GROUP_PAGE, start))
}

async fn parse_filter(names: Vec<StrBytes>, pacer: &mut Pacer<impl AsyncFn()>) -> BTreeSet<String> {
    let mut filter = BTreeSet::new();
    for name in names {
        filter.insert(name.trim().to_lowercase());
        pacer.count_row().await;
    }
    filter
}

fn passes(filter: &BTreeSet<String>, name: &str) -> bool {
    filter.is_empty() || filter.contains(&name.to_lowercase())
}
