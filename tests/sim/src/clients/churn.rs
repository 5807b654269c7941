//! A topic that transactions write to while it is truncated, reassigned, deleted and re-created.
//!
//! Owned by the `World`. A consumer cannot predict the contents of such a topic, so the checks use the
//! committed history instead. Each record's transaction marker must match the outcome that was reported to
//! its producer, and no transaction may stay open. The `producers` module checks the state of the replicas.

use chronik_core_metadata::requests::ControllerRequest;
use chronik_core_shard::message::{DeleteItem, Request};
use chronik_net_codec::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use chronik_tests::topics::str_bytes;
use chronik_wal::types::KafkaOffset;
use rand::Rng;

use super::PendingRequest;
use super::txn_producers::{REQUEST_TIMEOUT_MS, TxnOutcome, TxnProducerRequest, decode_value};
use crate::world::World;

/// Name of the topic, which has one partition.
pub(crate) const CHURN_TOPIC: &str = "churn";

impl World {
    /// Deletes records of the topic, or the whole topic. The next producer that needs the topic creates it
    /// again.
    pub(crate) fn truncate_or_delete_churn_topic(&mut self) {
        let Some(target) = self.partition_target(CHURN_TOPIC, 0) else { return };
        let end = self.observer.committed_offset(target.group);
        let pending_request = PendingRequest::TxnProducer(TxnProducerRequest::Churn);
        if self.plan.has_topic_recreation && self.rng.random_bool(0.15) {
            let Some(target) = self.random_metadata_target() else { return };
            let topic = DeleteTopicState::default().with_name(Some(str_bytes(CHURN_TOPIC).into()));
            let request =
                ControllerRequest::DeleteTopics(DeleteTopicsRequest::default().with_topics(vec![topic]), 6);
            let request =
                Request::Controller { request: Box::new(request), timeout_ms: REQUEST_TIMEOUT_MS as u32 };
            self.send_request(target, Vec::new(), 14, pending_request, REQUEST_TIMEOUT_MS, request);
        } else if self.plan.deletes_records {
            let before = KafkaOffset(self.rng.random_range((end - 6).max(0)..=end));
            let items = vec![DeleteItem { group: target.group, before }];
            let request = Request::DeleteRecords { items, timeout_ms: REQUEST_TIMEOUT_MS as u32 };
            self.send_request(target, vec![target.group], 14, pending_request, REQUEST_TIMEOUT_MS, request);
        }
    }

    /// Whether a transaction is open on some replica of the topic.
    pub(crate) fn has_open_churn_transaction(&self) -> bool {
        let shards = self.nodes.iter().flat_map(|node| &node.shards).map(|host| &host.shard);
        let mut partitions = shards.flat_map(|shard| shard.partitions().values());
        partitions.any(|partition| {
            &*partition.name.topic == CHURN_TOPIC && partition.producers.open_transaction_count() > 0
        })
    }

    /// Checks that each record's transaction marker matches the outcome reported to its producer, in every
    /// topic that has had this name.
    pub(crate) fn check_churn_markers(&mut self) -> Result<(), String> {
        let records_per_topic = self.observer.completed_txn_records(CHURN_TOPIC);
        if records_per_topic.len() > 1 {
            self.count("topics re-created under transactions");
        }
        for (value, is_commit) in records_per_topic.into_iter().flatten() {
            let (producer, number, _) = decode_value(value);
            let transaction =
                self.txn_producers.all.get(producer).and_then(|producer| producer.transactions.get(&number));
            let outcome = transaction.map(|(_, outcome)| *outcome);
            if outcome.is_none_or(|outcome| {
                outcome == if is_commit { TxnOutcome::Aborted } else { TxnOutcome::Committed }
            }) {
                return Err(format!(
                    "{CHURN_TOPIC}: transaction {number} of producer {producer} was reported as {outcome:?}, but its \
                     marker has commit = {is_commit}"
                ));
            }
        }
        Ok(())
    }
}
