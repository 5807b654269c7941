//! Assembles the response for a client with limited permissions. Entries that the client may not see are
//! removed from the handler's response, and errors for the denied parts are added.

use chronik_net::codec::Response;

use super::{groups, offsets, topics, transactions};
use crate::security::access::Access;

/// Completes a handler's response. `rejected` is the response to the denied part of the request.
pub(crate) fn merge_response(
    access: &Access,
    mut response: Response,
    rejected: Option<Response>,
) -> Response {
    if access.is_acl_enabled() {
        remove_unauthorized(access, &mut response);
    }
    if let Some(rejected) = rejected {
        append_denied_rows(&mut response, rejected);
    }
    response
}

/// Removes entries that the client did not request by name and may not see.
fn remove_unauthorized(access: &Access, response: &mut Response) {
    match response {
        Response::ListGroups(response) => groups::remove_unauthorized_groups(access, response),
        Response::OffsetFetch(response) => offsets::remove_unauthorized_topics(access, response),
        Response::ListTransactions(response) => {
            transactions::remove_unauthorized_transactions(access, response)
        }
        Response::DescribeTransactions(response) => {
            transactions::remove_unauthorized_topics(access, response)
        }
        Response::CreateTopics(response) => topics::remove_unauthorized_configs(access, response),
        _ => {}
    }
}

/// Appends the denied rows after the others, so that their position reveals nothing.
fn append_denied_rows(response: &mut Response, rejected: Response) {
    match (response, rejected) {
        (Response::ListOffsets(response), Response::ListOffsets(rejected)) => {
            response.topics.extend(rejected.topics)
        }
        (Response::OffsetForLeaderEpoch(response), Response::OffsetForLeaderEpoch(rejected)) => {
            response.topics.extend(rejected.topics);
        }
        (Response::DeleteRecords(response), Response::DeleteRecords(rejected)) => {
            response.topics.extend(rejected.topics);
        }
        (Response::DescribeProducers(response), Response::DescribeProducers(rejected)) => {
            response.topics.extend(rejected.topics);
        }
        (Response::CreateTopics(response), Response::CreateTopics(rejected)) => {
            response.topics.extend(rejected.topics);
        }
        (Response::CreatePartitions(response), Response::CreatePartitions(rejected)) => {
            response.results.extend(rejected.results);
        }
        (Response::DeleteTopics(response), Response::DeleteTopics(rejected)) => {
            response.responses.extend(rejected.responses);
        }
        (Response::DescribeConfigs(response), Response::DescribeConfigs(rejected)) => {
            response.results.extend(rejected.results);
        }
        (Response::AlterConfigs(response), Response::AlterConfigs(rejected)) => {
            response.responses.extend(rejected.responses);
        }
        (Response::IncrementalAlterConfigs(response), Response::IncrementalAlterConfigs(rejected)) => {
            response.responses.extend(rejected.responses);
        }
        (Response::FindCoordinator(response), Response::FindCoordinator(rejected)) => {
            response.coordinators.extend(rejected.coordinators);
        }
        (Response::DescribeGroups(response), Response::DescribeGroups(rejected)) => {
            response.groups.extend(rejected.groups);
        }
        (Response::DeleteGroups(response), Response::DeleteGroups(rejected)) => {
            response.results.extend(rejected.results);
        }
        (Response::OffsetCommit(response), Response::OffsetCommit(rejected)) => {
            response.topics.extend(rejected.topics);
        }
        (Response::TxnOffsetCommit(response), Response::TxnOffsetCommit(rejected)) => {
            response.topics.extend(rejected.topics);
        }
        (Response::OffsetFetch(response), Response::OffsetFetch(rejected)) => {
            offsets::append_denied_rows(response, rejected)
        }
        // A response with a group-level error has no topic rows.
        (Response::OffsetDelete(response), Response::OffsetDelete(rejected)) if response.error_code == 0 => {
            response.topics.extend(rejected.topics);
        }
        (Response::OffsetDelete(_), Response::OffsetDelete(_)) => {}
        (Response::DescribeTransactions(response), Response::DescribeTransactions(rejected)) => {
            response.transaction_states.extend(rejected.transaction_states);
        }
        (response, rejected) => {
            let (response, rejected) = (response.api().name(), rejected.api().name());
            tracing::error!(
                answer = response,
                refused = rejected,
                "cannot merge authorization errors into the response"
            );
            debug_assert!(false, "cannot merge {rejected} into {response}");
        }
    }
}
