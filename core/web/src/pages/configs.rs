//! The configs of a topic or a node with their sources, and the form that sets or resets one.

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
use crate::layout::{BadgeStyle, Page, badge, filter_form, name_matcher, success_notice, table};
use crate::page_request::{PageError, PageRequest};
use crate::params::{link, topic_link};

/// Kafka's resource types for a topic and a broker.
const RESOURCE_TYPE_TOPIC: i8 = 2;
const RESOURCE_TYPE_BROKER: i8 = 4;
/// Kafka's config source for a value that is set on the topic.
const CONFIG_SOURCE_TOPIC: i8 = 1;
/// The operations of IncrementalAlterConfigs.
const OPERATION_SET: i8 = 0;
const OPERATION_DELETE: i8 = 1;

/// The topic or the node whose configs a page shows.
struct Owner {
    resource_type: i8,
    name: String,
    /// The node that must describe the configs.
    node: Option<i32>,
}

impl Owner {
    fn of(page_request: &PageRequest<'_>) -> Result<Self, PageError> {
        if !page_request.topic.is_empty() {
            return Ok(Self {
                resource_type: RESOURCE_TYPE_TOPIC,
                name: page_request.topic.to_owned(),
                node: None,
            });
        }
        let snapshot = page_request.tunnel.node.snapshot.load();
        let node = page_request.params.number("id", 0, i32::MAX)?.unwrap_or(snapshot.node.0);
        if snapshot.brokers.keys().all(|known| known.0 != node) {
            return Err(PageError::new(404, format!("There is no node {node}.")));
        }
        Ok(Self { resource_type: RESOURCE_TYPE_BROKER, name: node.to_string(), node: Some(node) })
    }

    fn link(&self, parameters: &[(&str, &str)]) -> String {
        match self.node {
            Some(_) => link("/node", &[&[("id", self.name.as_str())], parameters].concat()),
            None => link(&topic_link(&self.name, "/configs"), parameters).trim_end_matches('?').to_owned(),
        }
    }
}

pub(super) fn page(page_request: &mut PageRequest<'_>) -> Result<Page, PageError> {
    let owner = Owner::of(page_request)?;
    let resource = DescribeConfigsResource::default()
        .with_resource_type(owner.resource_type)
        .with_resource_name(owner.name.clone().into())
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let mut response: DescribeConfigsResponse = match owner.node {
        Some(node) => page_request.send_to_node(node, ApiKey::DescribeConfigs, &request).unwrap_or_default(),
        None => page_request.send(ApiKey::DescribeConfigs, &request)?,
    };
    let mut result = response.results.pop().unwrap_or_default();
    PageError::check(result.error_code, result.error_message.as_ref())?;
    let matches = name_matcher(&page_request.params);
    result.configs.retain(|config| matches(&config.name));
    result.configs.sort_by_key(|config| (config.config_source, config.name.clone()));
    let path = owner.link(&[]);
    let rows = html! {
        @for config in &result.configs {
            @let (name, value) = (config.name.as_str(), config.value.as_deref().unwrap_or_default());
            tr {
                td { code { (name) } }
                td.wrap { code { (value) } " " span.muted { (human_readable_value(name, value).unwrap_or_default()) } }
                td { (source_badge(config.config_source)) }
                @if !page_request.is_read_only {
                    td { @if !config.read_only { a href=(owner.link(&[("name", name), ("value", value)])) aria-label={ "Edit " (name) } { "Edit" } } }
                }
            }
        }
    };
    let name = page_request.params.get("name");
    let fields = html! {
        input type="hidden" name="name" value=(name);
        label { code { (name) } input name="value" value=(page_request.params.get("value")) autofocus spellcheck="false"; }
        @if owner.node.is_some() { label.check { input type="checkbox" name="all"; "Change the default of all nodes" } }
        div.actions {
            button.primary { "Save" } button name="reset" value="1" { "Reset to default" } a.button href=(path) { "Cancel" }
        }
    };
    let columns = ["Name", "Value", "Source", "Change"];
    let body = html! {
        @if page_request.params.has("saved") { (success_notice("The config was changed.")) }
        @if result.configs.iter().any(|config| config.name.as_str() == name) { section.card.narrow { (page_request.form(&path, &fields)) } }
        @if let Some(node) = owner.node { (filter_form(&page_request.params, "Config name", &html! { input type="hidden" name="id" value=(node); })) }
        (table("Configs", &columns[..columns.len() - usize::from(page_request.is_read_only)], &rows))
    };
    Ok(match owner.node {
        Some(node) => Page::with_title(&format!("Configs of node {node}"), body),
        None => topic_page(page_request, "Configs", body),
    })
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
    let owner = Owner::of(page_request)?;
    let name = if owner.node.is_some() && page_request.params.has("all") {
        String::new()
    } else {
        owner.name.clone()
    };
    let resource = AlterConfigsResource::default()
        .with_resource_type(owner.resource_type)
        .with_resource_name(name.into())
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response: IncrementalAlterConfigsResponse =
        page_request.send(ApiKey::IncrementalAlterConfigs, &request)?;
    response
        .responses
        .iter()
        .try_for_each(|row| PageError::check(row.error_code, row.error_message.as_ref()))?;
    Ok(owner.link(&[("saved", "1")]))
}
