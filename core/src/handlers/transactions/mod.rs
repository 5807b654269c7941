//! AddPartitionsToTxn, AddOffsetsToTxn and EndTxn: requests to transaction coordinators. Producers send them,
//! and Kafka's protocol also has versions that brokers send.
//!
//! Runs on the connection's shard. The hash of a transactional id selects its partition of
//! `__transaction_state`, and its coordinator runs on the shard that owns that partition.

pub(crate) mod producer_id;
pub(crate) mod transaction_admin;

use std::rc::Rc;

use chronik_net::codec::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use chronik_net::codec::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use chronik_net::codec::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    EndTxnRequest, EndTxnResponse, ProducerId,
};
use chronik_net::codec::{ErrorCode, Response};

use self::producer_id::allocate_producer_id;
use super::cluster::metadata_changes::{self, AUTO_CREATE_TIMEOUT_MS};
use super::context::{HandlerContext, resolve_name};
use crate::coordinator::Name;
use crate::coordinator::transaction::{
    ProducerIdAndEpoch, TransactionOperation, TransactionRequest, TransactionResponse,
};
use crate::metadata::names::{CONSUMER_OFFSETS, TRANSACTION_STATE, is_internal};
use crate::metadata::snapshot::Snapshot;
use crate::shard::controller::ControllerRequest;
use crate::shard::message::{Reply, Request as ShardRequest};

/// First version of AddPartitionsToTxn that carries several transactions. It is meant for brokers.
pub(super) const BATCHED_MIN_VERSION: i16 = 4;
/// First version of AddPartitionsToTxn whose senders know TRANSACTION_ABORTABLE.
const TRANSACTION_ABORTABLE_MIN_VERSION: i16 = 5;
/// First version of these three APIs whose clients know PRODUCER_FENCED.
const PRODUCER_FENCED_MIN_VERSION: i16 = 2;
/// First version of EndTxn that returns a new epoch (KIP-890).
const EPOCH_BUMP_MIN_VERSION: i16 = 5;

/// Sends a request to the coordinator of a transactional id, which must be on this node.
pub(super) async fn send(
    context: &HandlerContext,
    id: &str,
    query: TransactionOperation,
) -> TransactionResponse {
    let snapshot = context.router.snapshot();
    let Some((_, view)) = snapshot.coordinator_partition(TRANSACTION_STATE, id) else {
        return TransactionResponse::Refused(ErrorCode::NotCoordinator);
    };
    let group = view.group;
    let request = Box::new(TransactionRequest { id: id.into(), question: query });
    let query = ShardRequest::Transaction { partition: group, request };
    match context.router.request(context.router.owner(group), query).1.await {
        Some(Reply::Transaction(response)) => *response,
        _ => TransactionResponse::Refused(ErrorCode::CoordinatorNotAvailable),
    }
}

/// Like [`send`], but repeats the request with a new producer id if the coordinator needs one.
pub(super) async fn send_allocating_producer_id(
    context: &HandlerContext,
    id: &str,
    request: impl Fn(Option<i64>) -> TransactionOperation,
) -> TransactionResponse {
    match send(context, id, request(None)).await {
        TransactionResponse::NeedsProducerId => match allocate_producer_id(context).await {
            Ok(new_producer_id) => send(context, id, request(Some(new_producer_id))).await,
            Err(error) => TransactionResponse::Refused(error),
        },
        response => response,
    }
}

/// Maps PRODUCER_FENCED to INVALID_PRODUCER_EPOCH for clients that do not know PRODUCER_FENCED.
pub(super) fn downgrade_fenced_error(supports_producer_fenced: bool, error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::ProducerFenced if !supports_producer_fenced => ErrorCode::InvalidProducerEpoch,
        error => error,
    }
}

/// Handles an AddPartitionsToTxn request: one transaction from a client up to version 3, and several from
/// version 4.
pub(crate) async fn add_partitions(
    context: Rc<HandlerContext>,
    version: i16,
    request: AddPartitionsToTxnRequest,
) -> Response {
    let mut response = AddPartitionsToTxnResponse::default();
    if version >= BATCHED_MIN_VERSION {
        for transaction in request.transactions {
            let result = AddPartitionsToTxnResult::default()
                .with_transactional_id(transaction.transactional_id.clone())
                .with_topic_results(add_partitions_to_transaction(&context, version, &transaction).await);
            response.results_by_transaction.push(result);
        }
    } else {
        let transaction = AddPartitionsToTxnTransaction::default()
            .with_transactional_id(request.v3_and_below_transactional_id)
            .with_producer_id(request.v3_and_below_producer_id)
            .with_producer_epoch(request.v3_and_below_producer_epoch)
            .with_topics(request.v3_and_below_topics);
        response.results_by_topic_v3_and_below =
            add_partitions_to_transaction(&context, version, &transaction).await;
    }
    Response::AddPartitionsToTxn(response)
}

async fn add_partitions_to_transaction(
    context: &HandlerContext,
    version: i16,
    transaction: &AddPartitionsToTxnTransaction,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let snapshot = context.router.snapshot();
    let rejection = |topic: &str, partition| partition_error(&snapshot, version, topic, partition);
    let requested_partitions = transaction.topics.iter().flat_map(|topic| {
        let name = Name::from(topic.name.as_str());
        topic.partitions.iter().map(move |partition| (name.clone(), *partition))
    });
    let partitions: Vec<(Name, i32)> = requested_partitions.collect();
    if partitions.iter().any(|(topic, partition)| rejection(topic, *partition).is_some()) {
        // The request is atomic: the valid partitions get OPERATION_NOT_ATTEMPTED.
        return results(&transaction.topics, |_, topic, partition| {
            rejection(topic, partition).unwrap_or(ErrorCode::OperationNotAttempted)
        });
    }
    let producer = ProducerIdAndEpoch { id: transaction.producer_id.0, epoch: transaction.producer_epoch };
    let request = match transaction.verify_only {
        true => TransactionOperation::Verify { producer, partitions },
        false => TransactionOperation::Add { producer, partitions, version: 1 },
    };
    let not_in_transaction_error = match version >= TRANSACTION_ABORTABLE_MIN_VERSION {
        true => ErrorCode::TransactionAbortable,
        false => ErrorCode::InvalidTxnState,
    };
    match send(context, &transaction.transactional_id, request).await {
        TransactionResponse::Added => results(&transaction.topics, |_, _, _| ErrorCode::None),
        TransactionResponse::Verified(verified) => results(&transaction.topics, |index, _, _| {
            if verified.get(index) == Some(&true) { ErrorCode::None } else { not_in_transaction_error }
        }),
        TransactionResponse::Refused(error) => {
            let error = downgrade_fenced_error(version >= PRODUCER_FENCED_MIN_VERSION, error);
            results(&transaction.topics, |_, _, _| error)
        }
        _ => results(&transaction.topics, |_, _, _| ErrorCode::UnknownServerError),
    }
}

/// Returns the error if a partition cannot join a transaction, regardless of ACLs. Internal topics are
/// rejected in the request versions that clients use. Only coordinators may write to internal topics, and
/// they use the newer versions.
pub(super) fn partition_error(
    snapshot: &Snapshot,
    version: i16,
    topic: &str,
    partition: i32,
) -> Option<ErrorCode> {
    match resolve_name(snapshot, topic, partition) {
        _ if version < BATCHED_MIN_VERSION && is_internal(topic) => Some(ErrorCode::TopicAuthorizationFailed),
        found => found.err(),
    }
}

/// Builds a result row for each partition. `error` receives the partition's position in the whole request,
/// its topic and its index.
pub(super) fn results(
    topics: &[AddPartitionsToTxnTopic],
    error: impl Fn(usize, &str, i32) -> ErrorCode,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let mut index = 0;
    let mut row = |topic: &str, partition: i32| {
        let error = error(index, topic, partition);
        index += 1;
        AddPartitionsToTxnPartitionResult::default()
            .with_partition_index(partition)
            .with_partition_error_code(error.code())
    };
    let topic = |topic: &AddPartitionsToTxnTopic| {
        let rows = topic.partitions.iter().map(|partition| row(&topic.name, *partition));
        AddPartitionsToTxnTopicResult::default()
            .with_name(topic.name.clone())
            .with_results_by_partition(rows.collect())
    };
    topics.iter().map(topic).collect()
}

/// Handles an AddOffsetsToTxn request by adding the group's `__consumer_offsets` partition to the
/// transaction.
pub(crate) async fn add_offsets(
    context: Rc<HandlerContext>,
    version: i16,
    request: AddOffsetsToTxnRequest,
) -> Response {
    let partition = || {
        let snapshot = context.router.snapshot();
        snapshot.coordinator_partition(CONSUMER_OFFSETS, &request.group_id).map(|(number, _)| number)
    };
    if partition().is_none() {
        let create = ControllerRequest::AutoCreate(vec![CONSUMER_OFFSETS.to_owned()]);
        metadata_changes::send_to_controller(&context, create, AUTO_CREATE_TIMEOUT_MS).await;
    }
    let error = match partition() {
        None => ErrorCode::CoordinatorNotAvailable,
        Some(partition) => {
            let producer = ProducerIdAndEpoch { id: request.producer_id.0, epoch: request.producer_epoch };
            let partitions = vec![(CONSUMER_OFFSETS.into(), partition)];
            let operation = TransactionOperation::Add { producer, partitions, version: 1 };
            match send(&context, &request.transactional_id, operation).await {
                TransactionResponse::Added => ErrorCode::None,
                TransactionResponse::Refused(error) => {
                    downgrade_fenced_error(version >= PRODUCER_FENCED_MIN_VERSION, error)
                }
                _ => ErrorCode::UnknownServerError,
            }
        }
    };
    Response::AddOffsetsToTxn(AddOffsetsToTxnResponse::default().with_error_code(error.code()))
}

/// Handles an EndTxn request, which commits or aborts the transaction.
pub(crate) async fn end(context: Rc<HandlerContext>, version: i16, request: EndTxnRequest) -> Response {
    let producer = ProducerIdAndEpoch { id: request.producer_id.0, epoch: request.producer_epoch };
    let bumps_epoch = version >= EPOCH_BUMP_MIN_VERSION;
    let operation = |new_producer_id| TransactionOperation::End {
        producer,
        commits: request.committed,
        version: if bumps_epoch { 2 } else { 1 },
        spare: new_producer_id,
    };
    let response = match send_allocating_producer_id(&context, &request.transactional_id, operation).await {
        TransactionResponse::Producer(next) if bumps_epoch => {
            EndTxnResponse::default().with_producer_id(ProducerId(next.id)).with_producer_epoch(next.epoch)
        }
        TransactionResponse::Producer(_) => EndTxnResponse::default(),
        TransactionResponse::Refused(error) => EndTxnResponse::default()
            .with_error_code(downgrade_fenced_error(version >= PRODUCER_FENCED_MIN_VERSION, error).code()),
        _ => EndTxnResponse::default().with_error_code(ErrorCode::UnknownServerError.code()),
    };
    Response::EndTxn(response)
}
