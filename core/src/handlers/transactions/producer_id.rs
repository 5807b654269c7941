//! InitProducerId: assigns a producer its id and epoch.
//!
//! Runs on the connection's shard. An idempotent producer gets a previously unused id. Shard 0 allocates
//! these ids from blocks that it reserves through the metadata quorum. A transactional producer gets its id
//! from its transaction coordinator.

use std::rc::Rc;

use chronik_net::codec::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};
use chronik_net::codec::{ErrorCode, Response};
use chronik_wal::types::ShardId;

use crate::coordinator::transaction::{ProducerIdAndEpoch, TransactionOperation, TransactionResponse};
use crate::handlers::context::HandlerContext;
use crate::handlers::transactions;
use crate::shard::message::{Reply, Request as ShardRequest};

/// First version whose clients know PRODUCER_FENCED.
const PRODUCER_FENCED_MIN_VERSION: i16 = 4;

/// Handles an InitProducerId request.
pub async fn init(context: Rc<HandlerContext>, version: i16, request: InitProducerIdRequest) -> Response {
    let outcome = match (previous_producer(&request), &request.transactional_id) {
        (Err(error), _) => Err(error),
        // KIP-360: a producer may send its previous id. Without transactions, a new id works just as well.
        (Ok(_), None) => allocate_producer_id(&context).await.map(|id| ProducerIdAndEpoch { id, epoch: 0 }),
        (Ok(previous), Some(id)) => {
            let timeout_ms = request.transaction_timeout_ms;
            let operation = |new_producer_id| TransactionOperation::Init {
                timeout_ms,
                former: previous,
                spare: new_producer_id,
            };
            match transactions::send_allocating_producer_id(&context, id, operation).await {
                TransactionResponse::Producer(producer) => Ok(producer),
                TransactionResponse::Refused(error) => {
                    Err(transactions::downgrade_fenced_error(version >= PRODUCER_FENCED_MIN_VERSION, error))
                }
                _ => Err(ErrorCode::UnknownServerError),
            }
        }
    };
    let (error, producer) = match outcome {
        Ok(producer) => (ErrorCode::None, producer),
        Err(error) => (error, ProducerIdAndEpoch { id: -1, epoch: -1 }),
    };
    Response::InitProducerId(
        InitProducerIdResponse::default()
            .with_error_code(error.code())
            .with_producer_id(ProducerId(producer.id))
            .with_producer_epoch(producer.epoch),
    )
}

/// Allocates a previously unused producer id.
pub(crate) async fn allocate_producer_id(context: &HandlerContext) -> Result<i64, ErrorCode> {
    let (_, response) = context.router.request(ShardId(0), ShardRequest::ProducerId);
    match response.await {
        Some(Reply::ProducerId(id)) => id,
        _ => Err(ErrorCode::CoordinatorNotAvailable),
    }
}

/// Returns the previous id and epoch that the producer sent. Sending only one of the two is INVALID_REQUEST,
/// which clients do not retry.
fn previous_producer(request: &InitProducerIdRequest) -> Result<Option<ProducerIdAndEpoch>, ErrorCode> {
    let (id, epoch) = (request.producer_id.0, request.producer_epoch);
    match (id < 0, epoch < 0) {
        (true, true) => Ok(None),
        (false, false) => Ok(Some(ProducerIdAndEpoch { id, epoch })),
        _ => Err(ErrorCode::InvalidRequest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_request_with_only_producer_id_or_only_epoch() {
        let request = |id, epoch| {
            InitProducerIdRequest::default().with_producer_id(ProducerId(id)).with_producer_epoch(epoch)
        };
        assert_eq!(previous_producer(&request(-1, -1)), Ok(None));
        assert_eq!(previous_producer(&request(7, 3)), Ok(Some(ProducerIdAndEpoch { id: 7, epoch: 3 })));
        assert_eq!(previous_producer(&request(7, -1)), Err(ErrorCode::InvalidRequest));
        assert_eq!(previous_producer(&request(-1, 3)), Err(ErrorCode::InvalidRequest));
    }
}
