//! The form that sends one record to a topic, with `acks=all` and without retries.

use chronik_net::rt::clock;
use chronik_net_client::requests::topic_name;
use chronik_net_codec::ApiKey;
use chronik_net_codec::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_net_codec::messages::{ProduceRequest, ProduceResponse};
use chronik_wal::records::{BatchBuilder, partition_of_key};
use maud::html;

use super::topic::topic_page;
use crate::layout::Page;
use crate::page_request::{CHANGE_TIMEOUT_MS, PageError, PageRequest};
use crate::params::{Params, topic_link};

pub(super) fn page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    page_request.current_topic()?;
    let value = |name| page_request.params.get(name);
    let fields = html! {
        div.pair {
            label { "Key" input name="key" value=(value("key")) placeholder="No key" spellcheck="false"; }
            label { "Partition" input name="partition" value=(value("partition")) inputmode="numeric" placeholder="By key, or any"; }
        }
        // HTML drops a line break that directly follows the tag.
        label { "Value" textarea name="value" rows="8" autofocus spellcheck="false" { "\n" (value("value")) } }
        label.check { input type="checkbox" name="tombstone" checked[page_request.params.has("tombstone")]; "Send a null value (a tombstone)" }
        label {
            span { "Headers " small { "one name=value per line" } }
            textarea name="headers" rows="2" spellcheck="false" { (value("headers")) }
        }
        button.primary { "Send" }
    };
    Ok(topic_page(
        page_request,
        "",
        html! { section.card.narrow { h2 { "Send a record" } (page_request.form("", &fields)) } },
    ))
}

pub(super) fn send(page_request: &mut PageRequest<'_>) -> Result<String, PageError> {
    let partitions = page_request.current_topic()?.partitions;
    let last_partition = partitions.last().map_or(0, |row| row.partition_index);
    let index =
        match (page_request.params.number("partition", 0, last_partition)?, page_request.params.get("key")) {
            (Some(index), _) => index.unsigned_abs() as usize,
            (None, "") => rand::random_range(0..partitions.len().max(1)),
            (None, key) => partition_of_key(key.as_bytes(), partitions.len().max(1)),
        };
    let Some(partition) = partitions.get(index).filter(|row| row.leader_id.0 >= 0) else {
        return Err(PageError::new(
            503,
            format!("The record was not sent, because partition {index} has no leader."),
        ));
    };
    let data = PartitionProduceData::default()
        .with_index(partition.partition_index)
        .with_records(Some(batch(&page_request.params)?));
    let topic =
        TopicProduceData::default().with_name(topic_name(page_request.topic)).with_partition_data(vec![data]);
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(CHANGE_TIMEOUT_MS)
        .with_topic_data(vec![topic]);
    let response: ProduceResponse = page_request.brokers.send(partition.leader_id.0, ApiKey::Produce, &request).map_err(|error| {
        PageError::new(503, format!("The record may or may not have been stored ({error}). Look for it before you send it again."))
    })?;
    let row =
        response.responses.into_iter().flat_map(|topic| topic.partition_responses).next().unwrap_or_default();
    PageError::check(row.error_code, row.error_message.as_ref())?;
    Ok(topic_link(page_request.topic, &format!("?sent={index}:{}", row.base_offset)))
}

fn batch(params: &Params) -> Result<bytes::Bytes, PageError> {
    // Browsers send every line break of a form as CR LF.
    let value = params.get("value").replace("\r\n", "\n");
    let key = params.has("key").then(|| params.get("key").as_bytes());
    let headers: Vec<_> = params
        .pairs("headers")?
        .into_iter()
        .map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())))
        .collect();
    let mut builder = BatchBuilder::new();
    builder.push_with_headers(
        clock::wall_ms(),
        key,
        (!params.has("tombstone")).then_some(value.as_bytes()),
        &headers,
    );
    builder.try_into().map_err(|error| PageError::new(400, format!("The record cannot be encoded: {error}")))
}
