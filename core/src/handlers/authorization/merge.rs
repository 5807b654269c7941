//! Assembles the response for a client with limited permissions. Entries that the client may not see are
//! removed from the handler's response, and errors for the denied parts are added.

use chronik_net::codec::Response;

use super::{groups, offsets, topics, transactions};
use crate::security::access::Access;

/// Completes a handler's response. `refused` is the response to the denied part of the request.
pub(crate) fn finish(access: &Access, mut answer: Response, refused: Option<Response>) -> Response {
    if access.is_limited() {
        hide(access, &mut answer);
    }
    if let Some(refused) = refused {
        add(&mut answer, refused);
    }
    answer
}

/// Removes entries that the client did not request by name and may not see.
fn hide(access: &Access, answer: &mut Response) {
    match answer {
        Response::ListGroups(answer) => groups::hide_groups(access, answer),
        Response::OffsetFetch(answer) => offsets::hide_topics(access, answer),
        Response::ListTransactions(answer) => transactions::hide_transactions(access, answer),
        Response::DescribeTransactions(answer) => transactions::hide_topics(access, answer),
        Response::CreateTopics(answer) => topics::hide_configs(access, answer),
        _ => {}
    }
}

/// Appends the denied rows after the others, so that their position reveals nothing.
fn add(answer: &mut Response, refused: Response) {
    match (answer, refused) {
        (Response::ListOffsets(answer), Response::ListOffsets(refused)) => {
            answer.topics.extend(refused.topics)
        }
        (Response::OffsetForLeaderEpoch(answer), Response::OffsetForLeaderEpoch(refused)) => {
            answer.topics.extend(refused.topics);
        }
        (Response::DeleteRecords(answer), Response::DeleteRecords(refused)) => {
            answer.topics.extend(refused.topics);
        }
        (Response::DescribeProducers(answer), Response::DescribeProducers(refused)) => {
            answer.topics.extend(refused.topics);
        }
        (Response::CreateTopics(answer), Response::CreateTopics(refused)) => {
            answer.topics.extend(refused.topics);
        }
        (Response::CreatePartitions(answer), Response::CreatePartitions(refused)) => {
            answer.results.extend(refused.results);
        }
        (Response::DeleteTopics(answer), Response::DeleteTopics(refused)) => {
            answer.responses.extend(refused.responses);
        }
        (Response::DescribeConfigs(answer), Response::DescribeConfigs(refused)) => {
            answer.results.extend(refused.results);
        }
        (Response::AlterConfigs(answer), Response::AlterConfigs(refused)) => {
            answer.responses.extend(refused.responses);
        }
        (Response::IncrementalAlterConfigs(answer), Response::IncrementalAlterConfigs(refused)) => {
            answer.responses.extend(refused.responses);
        }
        (Response::FindCoordinator(answer), Response::FindCoordinator(refused)) => {
            answer.coordinators.extend(refused.coordinators);
        }
        (Response::DescribeGroups(answer), Response::DescribeGroups(refused)) => {
            answer.groups.extend(refused.groups);
        }
        (Response::DeleteGroups(answer), Response::DeleteGroups(refused)) => {
            answer.results.extend(refused.results);
        }
        (Response::OffsetCommit(answer), Response::OffsetCommit(refused)) => {
            answer.topics.extend(refused.topics);
        }
        (Response::TxnOffsetCommit(answer), Response::TxnOffsetCommit(refused)) => {
            answer.topics.extend(refused.topics);
        }
        (Response::OffsetFetch(answer), Response::OffsetFetch(refused)) => offsets::add(answer, refused),
        // A response with a group-level error has no topic rows.
        (Response::OffsetDelete(answer), Response::OffsetDelete(refused)) if answer.error_code == 0 => {
            answer.topics.extend(refused.topics);
        }
        (Response::OffsetDelete(_), Response::OffsetDelete(_)) => {}
        (Response::DescribeTransactions(answer), Response::DescribeTransactions(refused)) => {
            answer.transaction_states.extend(refused.transaction_states);
        }
        (answer, refused) => {
            let (answer, refused) = (answer.api().name(), refused.api().name());
            tracing::error!(answer, refused, "cannot merge authorization errors into the response");
            debug_assert!(false, "cannot merge {refused} into {answer}");
        }
    }
}
