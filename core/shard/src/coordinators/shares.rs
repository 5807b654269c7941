//! Hosts the share coordinators: one for each partition of `__share_group_state`. They serve only nodes, not
//! clients.

use std::sync::Arc;

use chronik_core_coordinator::records::{Record, RecordError};
use chronik_core_coordinator::share::{ShareCoordinator, ShareMessage};
use chronik_core_coordinator::transaction::ProducerIdAndEpoch;
use chronik_core_coordinator::{Action, AppendError, AppendToken, CallId};
use chronik_core_metadata::snapshot::Snapshot;
use chronik_net_codec::ErrorCode;
use chronik_wal::types::{NodeId, Term};
use kafka_protocol::ResponseError;
use uuid::Uuid;

use super::Coordinator;
use crate::Now;
use crate::context::ShardContext;
use crate::message::Reply;

impl Coordinator for ShareCoordinator {
    type Request = ShareMessage;
    type Response = ShareMessage;

    fn load(
        &mut self,
        _: Option<ProducerIdAndEpoch>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError> {
        self.load(key, value)
    }

    fn activate(&mut self, _: Term, now: Now) {
        self.activate(now.wall_ms);
    }

    fn deactivate(&mut self) {
        self.deactivate();
    }

    fn needs_reload(&self) -> bool {
        !self.is_active()
    }

    fn handle(&mut self, call: CallId, request: ShareMessage, now: Now) {
        self.handle(call, &request, now.wall_ms);
    }

    fn appended(&mut self, token: AppendToken, result: Result<(), AppendError>, _: Now) {
        self.appended(token, result.is_ok());
    }

    fn tick(&mut self, _: Now) {}

    fn next_deadline_ms(&self) -> Option<u64> {
        None
    }

    fn take_actions(&mut self) -> Vec<Action<ShareMessage>> {
        self.take_actions()
    }

    fn live_records(&self) -> Vec<Record> {
        self.live_records()
    }

    fn unreadable_count(&self) -> u64 {
        self.unreadable_count()
    }

    fn set_topics(&mut self, snapshot: Arc<Snapshot>) {
        self.set_topics(snapshot);
    }

    fn topic_deleted(&mut self, _: &str, id: Uuid, now: Now) {
        self.topic_deleted(id, now.wall_ms);
    }

    fn has_unknown_topics(&self) -> bool {
        !self.has_all_topics()
    }

    fn names_unknown_topics(&self, request: &ShareMessage) -> bool {
        self.is_active() && !self.has_topic(&request.key)
    }

    fn reject(request: &ShareMessage, error: ResponseError) -> ShareMessage {
        request.reply(ErrorCode::from_wire(error.code()))
    }

    fn reply(_: ShareMessage) -> Reply {
        Reply::Unavailable
    }

    fn reply_of_all(_: Vec<ShareMessage>) -> Reply {
        Reply::Unavailable
    }

    fn send_to_node(context: &mut ShardContext, node: NodeId, response: ShareMessage) {
        context.send_share_response(node, response);
    }
}
