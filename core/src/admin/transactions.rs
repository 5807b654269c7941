//! JSON listing and Prometheus metrics of the transactions that this node coordinates.

use serde_json::{Value, json};

use super::collector::Families;
use super::inspect::{Replies, inspect};
use super::prometheus::label;
use super::request::{GetRequest, Response};
use super::{NodeView, status};
use crate::coordinator::transaction::{TopicPartition, TransactionStats, TransactionView};
use crate::shard::report::{ReportScope, TransactionPage};

/// `/v1/transactions`: paginated by transactional id; `after` is a transactional id.
pub(super) fn transactions(view: &NodeView, request: &GetRequest) -> Response {
    let limit = match status::limit(request) {
        Ok(limit) => limit,
        Err(rejection) => return rejection,
    };
    let after = request.parameter("after").map(str::to_owned);
    let page = TransactionPage { after, limit: limit + 1 };
    let replies = inspect(view, &ReportScope { transactions: Some(page), ..ReportScope::default() });
    let rows = replies.reports.iter().flat_map(|report| &report.transactions).collect();
    let to_json = |rows: Vec<_>| rows.into_iter().map(transaction).collect();
    status::page_response("transactions", rows, limit, |row: &TransactionView| &row.id, to_json, &replies)
}

fn transaction(row: &TransactionView) -> Value {
    let partition = |topic_partition: &TopicPartition| json!({ "topic": &*topic_partition.topic, "partition": topic_partition.partition });
    json!({
        "transactional_id": &*row.id,
        "state": row.state.name(),
        "producer_id": row.producer.id,
        "producer_epoch": row.producer.epoch,
        "timeout_ms": row.timeout_ms,
        "started_ms": (row.started_ms >= 0).then_some(row.started_ms),
        "partitions": row.partitions.iter().map(partition).collect::<Vec<_>>(),
    })
}

/// Adds the transaction series.
pub(super) fn metrics(families: &mut Families, replies: &Replies) {
    let totals = || replies.reports.iter().map(|report| &report.totals);
    let all = totals().fold(TransactionStats::default(), |all, totals| all.merge(totals.transactions));
    families
        .gauge("chronik_transactions_open", "Open transactions that this node coordinates.")
        .set(vec![], all.open);
    families
        .gauge(
            "chronik_transaction_oldest_seconds",
            "Age of the oldest open transaction that this node coordinates.",
        )
        .set_float(vec![], all.oldest_ms as f64 / 1e3);
    families
        .counter(
            "chronik_transactions_total",
            "Completed transactions that this node coordinated, by outcome.",
        )
        .set(label("outcome", "committed"), all.committed)
        .set(label("outcome", "aborted"), all.aborted);
    let open: usize = totals().map(|totals| totals.open_in_partitions).sum();
    families
        .gauge(
            "chronik_partition_transactions_open",
            "Open transactions, summed over the partitions that this node leads. read_committed consumers \
             wait until they complete.",
        )
        .set(vec![], open);
}
