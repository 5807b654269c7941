//! The warnings of `cluster health`: topics with too few replicas or racks, and nodes that disagree on settings which
//! should be the same everywhere.

use std::collections::BTreeMap;

use chronik_core_config::tables::{broker_synonyms, topic_configs};
use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::client::Client;
use chronik_net_codec::ApiKey;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use kafka_protocol::protocol::StrBytes;

use super::format_names;
use crate::cluster::plan::exposed_to_a_rack;
use crate::cluster::view::{Partition, View};

/// Kafka's resource type of a broker.
const BROKER_RESOURCE: i8 = 4;

/// Settings that should be the same on all nodes, because otherwise the behaviour depends on which node is
/// the active controller or a partition's leader. The broker defaults of topic configs are also compared, but
/// are not listed here.
const CLUSTER_WIDE_CONFIGS: [&str; 11] = [
    "auto.create.topics.enable",
    "auto.leader.rebalance.enable",
    "default.replication.factor",
    "delete.topic.enable",
    "num.partitions",
    "offsets.retention.minutes",
    "offsets.topic.num.partitions",
    "offsets.topic.replication.factor",
    "share.coordinator.state.topic.replication.factor",
    "transaction.state.log.min.isr",
    "transaction.state.log.replication.factor",
];

/// For each setting, the values in use and the nodes that use each value.
pub(in crate::cluster) type NodesByConfigValue = BTreeMap<String, BTreeMap<String, Vec<i32>>>;

/// Queries every node that is up for its effective settings. Nodes that do not respond are omitted.
pub(in crate::cluster) fn read(view: &View, access: &ConnectionSettings) -> NodesByConfigValue {
    let defaults = topic_configs().iter().filter_map(|config| config.server_default);
    let names = defaults.flat_map(broker_synonyms).map(|(name, _)| name).chain(CLUSTER_WIDE_CONFIGS);
    let names: Vec<StrBytes> = names.map(StrBytes::from_static_str).collect();
    let mut values = NodesByConfigValue::new();
    for (id, node) in view.nodes.iter().filter(|(_, node)| node.is_up) {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(BROKER_RESOURCE)
            .with_resource_name(StrBytes::from_string(id.to_string()))
            .with_configuration_keys(Some(names.clone()));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let response: Option<DescribeConfigsResponse> =
            Client::send_to_node(&node.address, access, ApiKey::DescribeConfigs, &request).ok().flatten();
        for config in response.into_iter().flat_map(|response| response.results).flat_map(|row| row.configs) {
            let value = config.value.map_or("no value".to_owned(), |value| value.to_string());
            values.entry(config.name.to_string()).or_default().entry(value).or_default().push(*id);
        }
    }
    values
}

/// Returns the warnings for this cluster.
pub(in crate::cluster) fn warnings(view: &View, values: &NodesByConfigValue) -> Vec<String> {
    let mut warnings = Vec::new();
    let nodes = view.nodes.len();
    // Internal topics are skipped, because their replication factor is raised automatically.
    let topics_with = |replicas: usize| {
        let partitions = view.partitions.iter().filter(|topic_partition| {
            !topic_partition.is_internal && topic_partition.target().len() == replicas
        });
        let mut names: Vec<String> = partitions.map(|partition| partition.topic.clone()).collect();
        names.dedup();
        Some(names).filter(|names| !names.is_empty())
    };
    let remedy = match nodes {
        ..3 => "add nodes until there are 3, then run: topic alter NAME --replicas 3",
        _ => "run: topic alter NAME --replicas 3",
    };
    if let Some(names) = topics_with(1).filter(|_| nodes > 1) {
        let (count, names) = (names.len(), format_names(&names));
        warnings.push(format!(
            "{count} topic(s) have one replica and lose records if its disk fails: {names}; {remedy}"
        ));
    }
    if let Some(names) = topics_with(2) {
        let (count, names) = (names.len(), format_names(&names));
        warnings.push(format!(
            "{count} topic(s) have two replicas and are unavailable while either is down: {names}; {remedy}"
        ));
    }
    let exposed: Vec<String> = exposed_to_a_rack(view).map(Partition::name).collect();
    if !exposed.is_empty() {
        let (count, names) = (exposed.len(), format_names(&exposed));
        warnings.push(format!(
            "{count} partition(s) have at least half of their replicas in one rack and are unavailable while it is down: \
             {names}; run: cluster rebalance"
        ));
    }
    for (name, by_value) in values.iter().filter(|(_, by_value)| by_value.len() > 1) {
        let value_descriptions = by_value.iter().map(|(value, nodes)| {
            format!("{value} on node {}", nodes.iter().map(i32::to_string).collect::<Vec<_>>().join(" and "))
        });
        let value_descriptions = value_descriptions.collect::<Vec<_>>().join(", ");
        warnings.push(format!(
            "the nodes disagree on {name}: {value_descriptions}; set the same value on all of them"
        ));
    }
    warnings
}
