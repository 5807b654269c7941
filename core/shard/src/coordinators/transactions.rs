//! Hosts the transaction coordinators: one for each partition of `__transaction_state`.

use std::sync::Arc;

use chronik_core_config::broker::BrokerConfig;
use chronik_core_coordinator::records::{Record, RecordError};
use chronik_core_coordinator::transaction::{
    ProducerIdAndEpoch, TransactionConfig, TransactionOperation, TransactionRequest, TransactionResponse,
    TransactionStats, TransactionView,
};
use chronik_core_coordinator::{Action, AppendError, AppendToken, CallId, TransactionCoordinator};
use chronik_core_metadata::snapshot::Snapshot;
use chronik_net_codec::ErrorCode;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{NodeId, RaftGroupId, Term};
use kafka_protocol::ResponseError;
use uuid::Uuid;

use super::{Coordinator, Coordinators, MetadataWait, Requester};
use crate::Now;
use crate::context::ShardContext;
use crate::message::{Reply, VerificationRequest};
use crate::report::TransactionPage;

impl Coordinator for TransactionCoordinator {
    type Request = TransactionRequest;
    type Response = TransactionResponse;

    fn load(
        &mut self,
        _producer: Option<ProducerIdAndEpoch>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError> {
        self.load(key, value)
    }

    fn activate(&mut self, term: Term, now: Now) {
        self.activate(term.leader_epoch().0, now.mono_ms, now.wall_ms);
    }

    fn deactivate(&mut self) {
        self.deactivate();
    }

    fn handle(&mut self, call: CallId, request: TransactionRequest, now: Now) {
        self.handle(call, request, now.mono_ms, now.wall_ms);
    }

    fn appended(&mut self, token: AppendToken, result: Result<(), AppendError>, now: Now) {
        self.appended(token, result, now.mono_ms, now.wall_ms);
    }

    fn tick(&mut self, now: Now) {
        self.tick(now.mono_ms, now.wall_ms);
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        self.next_deadline_ms()
    }

    fn take_actions(&mut self) -> Vec<Action<TransactionResponse>> {
        self.take_actions()
    }

    fn live_records(&self) -> Vec<Record> {
        self.live_records().collect()
    }

    fn unreadable_count(&self) -> u64 {
        self.unreadable_count()
    }

    fn set_topics(&mut self, snapshot: Arc<Snapshot>) {
        self.set_topics(snapshot);
    }

    fn topic_deleted(&mut self, _topic: &str, id: Uuid, now: Now) {
        self.topic_deleted(id, now.mono_ms, now.wall_ms);
    }

    fn has_unknown_topics(&self) -> bool {
        self.has_unknown_topics()
    }

    fn names_unknown_topics(&self, request: &TransactionRequest) -> bool {
        self.references_unknown_topics(request)
    }

    fn reject(_request: &TransactionRequest, error: ResponseError) -> TransactionResponse {
        TransactionResponse::Refused(ErrorCode::from_wire(error.code()))
    }

    fn reply(response: TransactionResponse) -> Reply {
        Reply::Transaction(Box::new(response))
    }

    fn reply_of_all(responses: Vec<TransactionResponse>) -> Reply {
        Reply::TransactionAll(responses)
    }

    fn verification_error_code(response: &TransactionResponse) -> ErrorCode {
        match response {
            TransactionResponse::Added => ErrorCode::None,
            TransactionResponse::Verified(parts)
                if parts.iter().all(|is_in_transaction| *is_in_transaction) =>
            {
                ErrorCode::None
            }
            TransactionResponse::Verified(_) => ErrorCode::TransactionAbortable,
            TransactionResponse::Refused(error) => *error,
            _ => ErrorCode::UnknownServerError,
        }
    }
}

impl Coordinators<TransactionCoordinator> {
    /// Hosts the coordinator of a partition of `__transaction_state`.
    pub(crate) fn add_transaction_coordinator(&mut self, context: &ShardContext, group: RaftGroupId) {
        let config = transaction_config(&context.config);
        self.add(context, group, TransactionCoordinator::new(config, context.snapshot.clone()));
    }

    /// Applies changed broker configs.
    pub(crate) fn configure(&mut self, broker: &BrokerConfig) {
        let config = transaction_config(broker);
        self.hosts.values_mut().for_each(|host| host.coordinator.configure(config.clone()));
    }

    /// Handles a partition leader's request to verify a producer's transaction.
    pub(crate) fn verify_transaction(
        &mut self,
        context: &mut ShardContext,
        node: NodeId,
        coordinator: RaftGroupId,
        verification_request: VerificationRequest,
    ) -> Option<MetadataWait> {
        let VerificationRequest { group, number, id, producer, topic, partition, adds } =
            verification_request;
        let requester = Requester::PartitionLeader { node, group, producer_id: producer.id, number };
        // The coordinator looks up the topic name in this node's metadata, where the name may refer to a
        // deleted or recreated topic. Raft group ids are never reused, so comparing them shows whether both
        // nodes mean the same topic. If they do not, one node's metadata is outdated, and the client retries.
        let known = context.snapshot.topic(&topic).and_then(|topic| topic.partition(partition));
        if known.is_none_or(|known| known.group != group) && !is_planted(Bug::VerifiedByName) {
            self.deliver(
                context,
                requester,
                TransactionResponse::Refused(ErrorCode::CoordinatorNotAvailable),
            );
            return None;
        }
        let partitions = vec![(topic, partition)];
        let request = match adds {
            true => TransactionOperation::Add { producer, partitions, version: 2 },
            false => TransactionOperation::Verify { producer, partitions },
        };
        self.request(context, requester, coordinator, TransactionRequest { id, question: request })
    }

    /// Handles a partition leader's response to a request to write a marker.
    pub(crate) fn marker_written(
        &mut self,
        context: &ShardContext,
        coordinator: RaftGroupId,
        token: u64,
        error: ErrorCode,
    ) {
        let Some(host) = self.hosts.get_mut(&coordinator) else { return };
        host.coordinator.marker_written(token, error, context.now.mono_ms, context.now.wall_ms);
        self.runnable.insert(coordinator);
    }

    /// Returns a page of the transactional ids of every active coordinator, not sorted across coordinators.
    pub(crate) fn reports(&self, page: &TransactionPage) -> Vec<TransactionView> {
        let active = self.hosts.values().filter(|host| host.coordinator.is_active());
        active.flat_map(|host| host.coordinator.views(page.after.as_deref(), page.limit)).collect()
    }

    /// Returns the statistics of all transactions that this shard coordinates.
    pub(crate) fn stats(&self, wall_ms: i64) -> TransactionStats {
        let stats = self.hosts.values().map(|host| host.coordinator.stats(wall_ms));
        stats.fold(TransactionStats::default(), TransactionStats::merge)
    }
}

fn transaction_config(broker: &BrokerConfig) -> TransactionConfig {
    let interval_ms = broker.transaction_remove_expired_transaction_cleanup_interval_ms;
    TransactionConfig {
        max_timeout_ms: broker.transaction_max_timeout_ms,
        id_expiration_ms: i64::from(broker.transactional_id_expiration_ms),
        expiration_check_interval_ms: u64::from(interval_ms.unsigned_abs()),
    }
}
