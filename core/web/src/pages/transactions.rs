//! The open transactions, oldest first within a page.

use std::collections::BTreeMap;

use chronik_net::rt::clock;
use chronik_net_client::error::error_text;
use chronik_net_codec::ApiKey;
use chronik_net_codec::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, ListTransactionsRequest,
    ListTransactionsResponse,
};
use maud::html;

use crate::format::{count_with_noun, duration, list};
use crate::layout::{BadgeStyle, Page, badge, empty, filter_form, name_matcher, paginate, table};
use crate::page_request::{PageError, PageRequest};
use crate::params::topic_link;

/// The states in which a transaction holds back `read_committed` consumers.
const OPEN_STATES: [&str; 4] = ["Ongoing", "PrepareCommit", "PrepareAbort", "PrepareEpochFence"];

pub(super) fn page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let (request, matches) = (
        ListTransactionsRequest::default().with_state_filters(OPEN_STATES.map(Into::into).into()),
        name_matcher(&page_request.params),
    );
    let mut open_transactions = Vec::new();
    for node in page_request.nodes()?.live_ids() {
        let Some(response) = page_request.send_to_node::<_, ListTransactionsResponse>(
            node,
            ApiKey::ListTransactions,
            &request,
        ) else {
            continue;
        };
        if response.error_code != 0 {
            page_request.warn_incomplete(&format!("node {node}: {}", error_text(response.error_code, None)));
        }
        open_transactions.extend(
            response
                .transaction_states
                .into_iter()
                .map(|row| (row.transactional_id, node))
                .filter(|(id, _)| matches(id)),
        );
    }
    open_transactions.sort();
    let transaction_count = open_transactions.len();
    let pager = paginate(&mut open_transactions, &page_request.params, &["q"]);
    let mut by_node: BTreeMap<i32, Vec<_>> = BTreeMap::new();
    open_transactions.into_iter().for_each(|(id, node)| by_node.entry(node).or_default().push(id));
    let mut descriptions = Vec::new();
    for (node, ids) in by_node {
        let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
        let response: Option<DescribeTransactionsResponse> =
            page_request.send_to_node(node, ApiKey::DescribeTransactions, &request);
        descriptions.extend(
            response
                .into_iter()
                .flat_map(|response| response.transaction_states)
                .filter(|row| row.error_code == 0),
        );
    }
    descriptions.sort_by_key(|row| row.transaction_start_time_ms);
    let rows = html! {
        @for row in &descriptions { tr {
            td.name { bdi { (row.transactional_id.as_str()) } }
            td { (badge(if row.transaction_state.as_str() == OPEN_STATES[0] { BadgeStyle::Good } else { BadgeStyle::Warn }, row.transaction_state.as_str())) }
            td.num { (duration(clock::wall_ms().saturating_sub(row.transaction_start_time_ms).max(0).unsigned_abs())) }
            td.num { (duration(row.transaction_timeout_ms.unsigned_abs().into())) }
            td.num { (row.producer_id.0) } td.num { (row.producer_epoch) }
            td.wrap { @for topic in &row.topics {
                div { a href=(topic_link(&topic.topic, "")) { (topic.topic.as_str()) } ": " (list(&topic.partitions)) }
            } }
        } }
    };
    let columns =
        ["Transactional id", "State", "#Open for", "#Timeout", "#Producer id", "#Epoch", "Partitions"];
    let body = html! {
        (filter_form(&page_request.params, "Transactional id", &html! {}))
        @if transaction_count > 0 {
            (table("Open transactions", &columns, &rows)) (pager)
        } @else {
            (empty("No open transactions", &html! { "Until a transaction ends, " code { "read_committed" } " consumers cannot read beyond its first record." }))
        }
    };
    Ok(Page::new(
        "Transactions",
        &html! { span.muted { (count_with_noun(transaction_count, "open transaction")) } },
        &html! {},
        body,
    ))
}
