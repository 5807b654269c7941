//! The configs of a topic with their sources, and the form that sets or resets one.

use chronik_net_codec::ApiKey;
use chronik_net_codec::messages::describe_configs_request::DescribeConfigsResource;
use chronik_net_codec::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use chronik_net_codec::messages::{
    DescribeConfigsRequest, DescribeConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};
use maud::{Markup, html};

use super::topic::topic_page;
use crate::format::{duration, size};
use crate::layout::{BadgeStyle, Page, badge, success_notice, table};
use crate::page_request::{PageError, PageRequest};
use crate::params::{link, topic_link};

/// Kafka's resource type for a topic.
const RESOURCE_TYPE_TOPIC: i8 = 2;
/// Kafka's config source for a value that is set on the topic.
const CONFIG_SOURCE_TOPIC: i8 = 1;
/// The operations of IncrementalAlterConfigs.
const OPERATION_SET: i8 = 0;
const OPERATION_DELETE: i8 = 1;

pub(super) fn page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(RESOURCE_TYPE_TOPIC)
        .with_resource_name(page_request.topic.to_owned().into())
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let mut response: DescribeConfigsResponse = page_request.send(ApiKey::DescribeConfigs, &request)?;
    let mut result = response.results.pop().unwrap_or_default();
    PageError::check(result.error_code, result.error_message.as_ref())?;
    result.configs.sort_by_key(|config| (config.config_source != CONFIG_SOURCE_TOPIC, config.name.clone()));
    let path = topic_link(page_request.topic, "/configs");
    let rows = html! {
        @for config in &result.configs {
            @let (name, value) = (config.name.as_str(), config.value.as_deref().unwrap_or_default());
            tr {
                td { code { (name) } }
                td.wrap { code { (value) } " " span.muted { (human_readable_value(name, value).unwrap_or_default()) } }
                td { (source_badge(config.config_source)) }
                @if !page_request.is_read_only {
                    td { a href=(link(&path, &[("name", name), ("value", value)])) aria-label={ "Edit " (name) } { "Edit" } }
                }
            }
        }
    };
    let name = page_request.params.get("name");
    let fields = html! {
        input type="hidden" name="name" value=(name);
        label { code { (name) } input name="value" value=(page_request.params.get("value")) autofocus spellcheck="false"; }
        div.actions {
            button.primary { "Save" } button name="reset" value="1" { "Reset to default" } a.button href=(path) { "Cancel" }
        }
    };
    let columns = ["Name", "Value", "Source", "Change"];
    let body = html! {
        @if page_request.params.has("saved") { (success_notice("The config was changed.")) }
        @if result.configs.iter().any(|config| config.name.as_str() == name) { section.card.narrow { (page_request.form(&path, &fields)) } }
        (table("Configs", &columns[..columns.len() - usize::from(page_request.is_read_only)], &rows))
    };
    Ok(topic_page(page_request, "Configs", body))
}

/// Returns a long duration or a large size in a more readable unit.
fn human_readable_value(name: &str, value: &str) -> Option<String> {
    match (name.rsplit('.').next()?, value.parse::<i64>().ok()?) {
        ("ms" | "bytes", -1 | i64::MAX) => Some("no limit".to_owned()),
        ("ms", ms @ 1_000..) => Some(duration(ms.unsigned_abs())),
        ("bytes", bytes @ 1_024..) => Some(size(bytes)),
        _ => None,
    }
}

fn source_badge(code: i8) -> Markup {
    match code {
        CONFIG_SOURCE_TOPIC => badge(BadgeStyle::Good, "Topic"),
        2 => badge(BadgeStyle::Plain, "Broker config"),
        3 => badge(BadgeStyle::Plain, "Cluster config"),
        4 => badge(BadgeStyle::Plain, "Node file"),
        _ => html! { span.muted { "Default" } },
    }
}

pub(super) fn alter_config(page_request: &mut PageRequest<'_>) -> Result<String, PageError> {
    let (text, is_reset) =
        (|name| page_request.params.get(name).trim().to_owned().into(), page_request.params.has("reset"));
    let config = AlterableConfig::default()
        .with_name(text("name"))
        .with_value((!is_reset).then(|| text("value")))
        .with_config_operation(if is_reset { OPERATION_DELETE } else { OPERATION_SET });
    let resource = AlterConfigsResource::default()
        .with_resource_type(RESOURCE_TYPE_TOPIC)
        .with_resource_name(page_request.topic.to_owned().into())
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response: IncrementalAlterConfigsResponse =
        page_request.send(ApiKey::IncrementalAlterConfigs, &request)?;
    response
        .responses
        .iter()
        .try_for_each(|row| PageError::check(row.error_code, row.error_message.as_ref()))?;
    Ok(topic_link(page_request.topic, "/configs?saved=1"))
}
