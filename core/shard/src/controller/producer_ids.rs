//! Assigns producer ids one by one from this node's block. The active controller allocates new blocks through
//! the metadata log.

use chronik_core_metadata::producer_ids::ProducerIdAllocation;
use chronik_net_codec::ErrorCode;

use super::{ControllerHost, ControllerRequest};
use crate::context::ShardContext;
use crate::controller::forward::Requester;
use crate::message::{Call, Reply};

/// Maximum number of producer id requests that may wait for the next block.
const ID_WAITERS_MAX: usize = 10_000;

/// Maximum time that a request waits for a block. Clients retry afterwards.
const ID_WAIT_MS: u64 = 5_000;

impl ControllerHost {
    pub(crate) fn request_producer_id(&mut self, context: &mut ShardContext, call: Call) {
        let deadline_ms = context.now.mono_ms + ID_WAIT_MS;
        if self.producer_id_waiters.len() >= ID_WAITERS_MAX {
            return context.reply(call, Reply::ProducerId(Err(ErrorCode::CoordinatorLoadInProgress)));
        }
        self.producer_id_waiters.push_back((call, deadline_ms));
        self.serve_producer_ids(context);
    }

    pub(super) fn serve_producer_ids(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        while let Some((call, deadline_ms)) = self.producer_id_waiters.front().copied() {
            self.producer_ids.skip_to(self.builder.current().first_id_after_recoveries());
            match self.producer_ids.take(self.is_registered(context.node)) {
                ProducerIdAllocation::Id(id) => {
                    self.producer_id_waiters.pop_front();
                    context.reply(call, Reply::ProducerId(Ok(id)));
                }
                ProducerIdAllocation::Wait if deadline_ms <= now_ms => {
                    self.producer_id_waiters.pop_front();
                    context.reply(call, Reply::ProducerId(Err(ErrorCode::CoordinatorNotAvailable)));
                }
                ProducerIdAllocation::Wait => return,
                ProducerIdAllocation::RequestBlock => {
                    let request = ControllerRequest::ProducerIds(context.node);
                    self.submit(context, Requester::ProducerIds, request, ID_WAIT_MS as u32);
                    return;
                }
            }
        }
    }

    /// Called when the request for a block has finished. If it was granted, the block has already arrived
    /// through the metadata log.
    pub(crate) fn on_producer_ids_response(&mut self, context: &mut ShardContext) {
        self.producer_ids.block_failed();
        self.serve_producer_ids(context);
    }
}
