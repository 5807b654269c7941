//! Transaction admin APIs: ListTransactions, DescribeTransactions, and WriteTxnMarkers for ending a hanging
//! transaction. Runs on the connection's shard.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use chronik_net::codec::messages::describe_transactions_response::{TopicData, TransactionState};
use chronik_net::codec::messages::list_transactions_response::TransactionState as ListedState;
use chronik_net::codec::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use chronik_net::codec::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, ListTransactionsRequest,
    ListTransactionsResponse, ProducerId, TopicName, TransactionalId, WriteTxnMarkersResponse,
};
use chronik_net::codec::{ErrorCode, Response, StrBytes, WriteTxnMarkersRequest};
use chronik_net::rt::executor::yield_now;
use chronik_wal::records::Marker;
use regex::RegexBuilder;

use super::send;
use crate::coordinator::transaction::{
    ListFilter, ProducerIdAndEpoch, State, TransactionOperation, TransactionRequest, TransactionResponse,
    TransactionView,
};
use crate::handlers::context::{HandlerContext, resolve_name};
use crate::handlers::data::offsets::scatter;
use crate::shard::message::{MarkerItem, Reply, Request as ShardRequest};

/// Kafka transaction states that are never visible in chronik. They are valid in a state filter, but match
/// nothing.
const TRANSIENT_STATES: [&str; 2] = ["Dead", "PrepareEpochFence"];

/// Maximum size of a compiled pattern. A larger one would take the shard milliseconds to compile.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// Time after which matching lets the shard's other tasks run.
const MATCHING_STEP: Duration = Duration::from_millis(1);

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Handles a DescribeTransactions request.
pub(crate) async fn describe(context: Rc<HandlerContext>, request: DescribeTransactionsRequest) -> Response {
    let mut response = DescribeTransactionsResponse::default();
    let mut described = BTreeSet::new();
    for id in request.transactional_ids.into_iter().filter(|id| described.insert(id.clone())) {
        let state = match send(&context, &id, TransactionOperation::Describe).await {
            TransactionResponse::Described(view) => to_transaction_state(&view),
            TransactionResponse::Refused(error) => TransactionState::default().with_error_code(error.code()),
            _ => TransactionState::default().with_error_code(ErrorCode::UnknownServerError.code()),
        };
        response.transaction_states.push(state.with_transactional_id(id));
    }
    Response::DescribeTransactions(response)
}

fn to_transaction_state(view: &TransactionView) -> TransactionState {
    let mut topics: Vec<TopicData> = Vec::new();
    // The partitions are sorted by topic name.
    for partition in &view.partitions {
        match topics.last_mut().filter(|last| **last.topic == *partition.topic) {
            Some(last) => last.partitions.push(partition.partition),
            None => topics.push(
                TopicData::default()
                    .with_topic(TopicName(text(&partition.topic)))
                    .with_partitions(vec![partition.partition]),
            ),
        }
    }
    TransactionState::default()
        .with_transaction_state(text(view.state.name()))
        .with_transaction_timeout_ms(view.timeout_ms)
        .with_transaction_start_time_ms(view.started_ms)
        .with_producer_id(ProducerId(view.producer.id))
        .with_producer_epoch(view.producer.epoch)
        .with_topics(topics)
}

/// Handles a ListTransactions request, covering the coordinators on this node.
pub(crate) async fn list(context: Rc<HandlerContext>, request: ListTransactionsRequest) -> Response {
    let mut response = ListTransactionsResponse::default();
    let is_known =
        |name: &&StrBytes| State::from_name(name).is_some() || TRANSIENT_STATES.contains(&&***name);
    response.unknown_state_filters =
        request.state_filters.iter().filter(|name| !is_known(name)).cloned().collect();
    let names = BTreeSet::from_iter(&request.state_filters);
    let states: Vec<State> = names.into_iter().filter_map(|name| State::from_name(name)).collect();
    let compile =
        |pattern| RegexBuilder::new(&format!("^(?:{pattern})$")).size_limit(PATTERN_BYTES_MAX).build();
    let pattern = request.transactional_id_pattern.as_deref().filter(|pattern| !pattern.is_empty());
    let pattern = match pattern.map(compile).transpose() {
        Ok(pattern) => pattern,
        Err(error) => {
            tracing::debug!(%error, "the ListTransactions pattern is not a valid regular expression");
            response.error_code = ErrorCode::InvalidRegularExpression.code();
            return Response::ListTransactions(response);
        }
    };
    // The producers are filtered here, because a long list would be copied to every shard and searched for every id.
    let producers: BTreeSet<i64> = request.producer_id_filters.iter().map(|id| id.0).collect();
    let filter =
        ListFilter { states: states.clone(), producers: Vec::new(), duration_ms: request.duration_filter };
    let is_filter_unsatisfiable = states.is_empty() && !request.state_filters.is_empty();
    let request = TransactionRequest { id: "".into(), question: TransactionOperation::List(filter) };
    let send =
        |shard| context.router.request(shard, ShardRequest::TransactionAll(Box::new(request.clone()))).1;
    let responses: Vec<_> = context.router.shards().map(send).collect();
    let mut views = Vec::new();
    for reply in responses {
        let Some(Reply::TransactionAll(parts)) = reply.await else {
            response.error_code = ErrorCode::CoordinatorNotAvailable.code();
            continue;
        };
        for part in parts {
            match part {
                TransactionResponse::Listed(listed) => views.extend(listed),
                TransactionResponse::Refused(error) => response.error_code = error.code(),
                _ => {}
            }
        }
    }
    views.retain(|view| {
        !is_filter_unsatisfiable && (producers.is_empty() || producers.contains(&view.producer.id))
    });
    if let Some(pattern) = pattern {
        let mut yielded_at = Instant::now();
        for view in std::mem::take(&mut views) {
            views.extend(pattern.is_match(&view.id).then_some(view));
            if yielded_at.elapsed() > MATCHING_STEP {
                yield_now().await;
                yielded_at = Instant::now();
            }
        }
    }
    views.sort_by(|one, other| one.id.cmp(&other.id));
    let listed = |view: &TransactionView| {
        ListedState::default()
            .with_transactional_id(TransactionalId(text(&view.id)))
            .with_producer_id(ProducerId(view.producer.id))
            .with_transaction_state(text(view.state.name()))
    };
    if response.error_code == 0 {
        response.transaction_states = views.iter().map(listed).collect();
    }
    Response::ListTransactions(response)
}

/// Handles a WriteTxnMarkers request for partitions that this node leads.
pub(crate) async fn write_markers(context: Rc<HandlerContext>, request: WriteTxnMarkersRequest) -> Response {
    let snapshot = context.router.snapshot();
    let mut response = WriteTxnMarkersResponse::default();
    let mut items = Vec::new();
    for (marker_index, marker) in request.markers.iter().enumerate() {
        let mut topics = Vec::with_capacity(marker.topics.len());
        for (topic, partitions) in &marker.topics {
            let mut rows = Vec::with_capacity(partitions.len());
            for partition in partitions {
                let mut row = WritableTxnMarkerPartitionResult::default().with_partition_index(*partition);
                match resolve_name(&snapshot, topic, *partition) {
                    Ok(group) => {
                        let item = MarkerItem {
                            group,
                            producer: ProducerIdAndEpoch {
                                id: marker.producer_id,
                                epoch: marker.producer_epoch,
                            },
                            marker: Marker {
                                commits: marker.commits,
                                coordinator_epoch: marker.coordinator_epoch,
                            },
                            version: i16::from(marker.transaction_version),
                        };
                        items.push(((marker_index, topics.len(), rows.len()), group, item));
                    }
                    Err(error) => row.error_code = error.code(),
                }
                rows.push(row);
            }
            topics.push(
                WritableTxnMarkerTopicResult::default()
                    .with_name(TopicName(topic.clone()))
                    .with_partitions(rows),
            );
        }
        response.markers.push(
            WritableTxnMarkerResult::default()
                .with_producer_id(ProducerId(marker.producer_id))
                .with_topics(topics),
        );
    }
    let responses = scatter(&context, items, ShardRequest::Markers, |reply| match reply {
        Reply::Markers(errors) => errors,
        _ => Vec::new(),
    })
    .await;
    for ((marker, topic, partition), result) in responses {
        let error = result.unwrap_or(ErrorCode::NotLeaderOrFollower);
        response.markers[marker].topics[topic].partitions[partition].error_code = error.code();
    }
    Response::WriteTxnMarkers(response)
}
