//! `topic list` and `topic describe`, as tables or JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_net_client::brokers::Brokers;
use chronik_net_client::error::error_text;
use chronik_net_client::offsets::{OffsetRange, offset_ranges_with_timeout};
use chronik_net_codec::ApiKey;
use chronik_text::size::human_size;
use chronik_text::terminal::printable;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use kafka_protocol::protocol::StrBytes;
use serde_json::{Value, json};

use crate::cluster::change::print_progress;
use crate::cluster::view::{Partition, View};
use crate::cluster::{Failure, Outcome, table, without_responding_former_leaders};
use crate::store_view::StoreView;

/// DescribeConfigs and IncrementalAlterConfigs: the resource is a topic.
pub(crate) const TOPIC_RESOURCE: i8 = 2;
/// DescribeConfigs: the value was set on the topic itself.
const CONFIG_SOURCE_TOPIC: i8 = 1;

/// Reads the partitions that `is_shown` selects, without the leaders that have stepped down.
fn read_view(brokers: &mut Brokers, is_shown: impl Fn(&Partition) -> bool) -> Result<View, Failure> {
    let mut view = View::read(&mut brokers.client)?;
    view.partitions.retain(is_shown);
    // Without a controller, nodes that do not respond count as up.
    if view.quorum_error.is_some() {
        return Ok(view);
    }
    Ok(without_responding_former_leaders(view, &brokers.access))
}

/// `topic list`.
pub(crate) fn list(brokers: &mut Brokers, internal: bool, flags: &str) -> Result<Outcome, Failure> {
    let view = read_view(brokers, |partition| internal || !partition.is_internal)?;
    let outcome = format_list(&view, internal);
    if outcome.text.is_empty() {
        print_progress(&format!(
            "there is no topic yet; create one with: chronik-server topic create NAME{flags}"
        ));
    }
    Ok(outcome)
}

fn format_list(view: &View, internal: bool) -> Outcome {
    let mut topics: BTreeMap<&str, Vec<&Partition>> = BTreeMap::new();
    let partitions = view.partitions.iter().filter(|partition| internal || !partition.is_internal);
    partitions.for_each(|partition| topics.entry(&partition.topic).or_default().push(partition));
    let mut rows = Vec::new();
    let mut json = Vec::new();
    for (topic, partitions) in topics {
        let replicas: BTreeSet<usize> = partitions.iter().map(|partition| partition.target().len()).collect();
        let replicas: Vec<String> = replicas.iter().map(ToString::to_string).collect();
        let offline = partitions.iter().filter(|partition| partition.leader.is_none()).count();
        let is_under_replicated =
            |partition: &&&Partition| partition.leader.is_some() && partition.is_under_replicated();
        let under_replicated_count = partitions.iter().filter(is_under_replicated).count();
        let state = match (offline, under_replicated_count) {
            (0, 0) => "ok".to_owned(),
            (0, under_replicated_count) => format!("{under_replicated_count} under-replicated"),
            (offline, _) => format!("{offline} without a leader"),
        };
        rows.push(vec![topic.to_owned(), partitions.len().to_string(), replicas.join(" to "), state]);
        json.push(json!({
            "topic": topic, "partitions": partitions.len(),
            "replicas": partitions.iter().map(|partition| partition.target().len()).min(),
            "without_leader": offline, "under_replicated": under_replicated_count
        }));
    }
    let text = match rows.is_empty() {
        true => String::new(),
        false => table(&["TOPIC", "PARTITIONS", "REPLICAS", "STATE"], &rows),
    };
    Outcome::success(text, json!({ "topics": json }))
}

/// `topic describe`.
pub(crate) fn describe(brokers: &mut Brokers, topics: &[String]) -> Result<Outcome, Failure> {
    let view = read_view(brokers, |partition| topics.contains(&partition.topic))?;
    let mut text = String::new();
    let mut json = Vec::new();
    for topic in topics {
        let partitions: Vec<&Partition> =
            view.partitions.iter().filter(|partition| partition.topic == *topic).collect();
        if partitions.is_empty() {
            // The list of all topics omits those that the user may not describe. A request by name returns
            // the authorization error.
            brokers.leaders(topic)?;
            return Err(brokers.unknown_topic_error(topic)?.into());
        }
        let configs = configs(brokers, topic)?;
        // The offsets of a partition without a leader cannot be queried.
        let online_partitions: Vec<i32> =
            partitions.iter().filter(|one| one.leader.is_some()).map(|one| one.index).collect();
        let extents = offset_ranges_with_timeout(brokers, topic, &online_partitions, Duration::ZERO)?;
        if !text.is_empty() {
            text.push('\n');
        }
        // Sizes need DESCRIBE permission on the cluster, which the rest of this command does not.
        let stores = StoreView::read(brokers, Some(&[(topic, online_partitions)])).unwrap_or_default();
        let (output, value) = format_description(topic, &partitions, &configs, &extents, &stores);
        text.push_str(&output);
        json.push(value);
    }
    Ok(Outcome::success(text, json!({ "topics": json })))
}

/// The configs that were set on the topic itself.
fn configs(brokers: &mut Brokers, topic: &str) -> Result<BTreeMap<String, String>, Failure> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(StrBytes::from_string(topic.to_owned()))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let response: DescribeConfigsResponse = brokers.client.send(ApiKey::DescribeConfigs, &request)?;
    let rows = response.results.iter();
    if let Some(row) = rows.clone().find(|row| row.error_code != 0) {
        let reason = error_text(row.error_code, row.error_message.as_ref());
        return Err(Failure::Refused(format!("topic '{topic}': {reason}")));
    }
    let overrides =
        rows.flat_map(|row| &row.configs).filter(|config| config.config_source == CONFIG_SOURCE_TOPIC);
    let value = |value: &Option<StrBytes>| value.as_ref().map(ToString::to_string).unwrap_or_default();
    Ok(overrides.map(|config| (config.name.to_string(), value(&config.value))).collect())
}

fn format_description(
    topic: &str,
    partitions: &[&Partition],
    configs: &BTreeMap<String, String>,
    extents: &BTreeMap<i32, OffsetRange>,
    stores: &StoreView,
) -> (String, Value) {
    let mut text = format!("topic {topic}: {} partition(s)\n", partitions.len());
    configs.iter().for_each(|(name, value)| text.push_str(&format!("config {name}={}\n", printable(value))));
    let ids = |ids: &[i32]| ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let mut rows = Vec::new();
    let mut json = Vec::new();
    for partition in partitions {
        let extent = extents.get(&partition.index);
        let offset = |get_offset: fn(&OffsetRange) -> i64| {
            extent.map_or_else(|| "-".to_owned(), |one| get_offset(one).to_string())
        };
        rows.push(vec![
            partition.index.to_string(),
            partition.leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string()),
            ids(&partition.replicas),
            ids(&partition.in_sync),
            offset(|extent| extent.start),
            offset(|extent| extent.end),
        ]);
        json.push(json!({
            "partition": partition.index, "leader": partition.leader, "replicas": partition.replicas,
            "in_sync": partition.in_sync, "first_offset": extent.map(|extent| extent.start),
            "end_offset": extent.map(|extent| extent.end)
        }));
        if let (Some(_), Some(row), Some(value)) = (stores.store(), rows.last_mut(), json.last_mut()) {
            let sizes = stores.partitions.get(&(topic.to_owned(), partition.index));
            let (local, remote) = sizes.map(|sizes| (sizes.local_bytes, sizes.remote_bytes)).unzip();
            row.extend([local, remote].map(|bytes| bytes.map_or_else(|| "-".to_owned(), human_size)));
            (value["local_bytes"], value["remote_bytes"]) = (json!(local), json!(remote));
        }
    }
    let mut header = vec!["PARTITION", "LEADER", "REPLICAS", "ISR", "FIRST", "END"];
    header.extend(stores.store().into_iter().flat_map(|_| ["LOCAL", "REMOTE"]));
    text.push_str(&table(&header, &rows));
    (text, json!({ "topic": topic, "configs": configs, "partitions": json }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(topic: &str, index: i32, leader: Option<i32>, in_sync: &[i32]) -> Partition {
        let (topic, in_sync) = (topic.to_owned(), in_sync.to_vec());
        Partition { topic, index, leader, in_sync, replicas: vec![1, 2], ..Partition::default() }
    }

    #[test]
    fn list_shows_unhealthy_partitions() {
        let mut view = View::default();
        assert_eq!(format_list(&view, true).text, "");
        view.partitions = vec![
            partition("a", 0, Some(1), &[1, 2]),
            partition("b", 0, Some(1), &[1]),
            partition("b", 1, None, &[]),
            partition("c", 0, Some(2), &[2]),
            Partition { is_internal: true, ..partition("d", 0, Some(1), &[1, 2]) },
        ];
        let text = "TOPIC  PARTITIONS  REPLICAS  STATE\n\
                    a      1           2         ok\n\
                    b      2           2         1 without a leader\n\
                    c      1           2         1 under-replicated\n";
        assert_eq!(format_list(&view, false).text, text);
        let all = format_list(&view, true).json;
        assert_eq!(all["topics"].as_array().unwrap().len(), 4);
        assert_eq!(all["topics"][1]["under_replicated"], 1);
    }

    #[test]
    fn describe_shows_configs_and_offsets() {
        let (online, offline) = (partition("a", 0, Some(1), &[1, 2]), partition("a", 1, None, &[]));
        let configs = BTreeMap::from([("retention.ms".to_owned(), "5".to_owned())]);
        let extents = BTreeMap::from([(0, OffsetRange { start: 3, end: 9 })]);
        let (text, json) =
            format_description("a", &[&online, &offline], &configs, &extents, &StoreView::default());
        let output = "\
            topic a: 2 partition(s)\n\
            config retention.ms=5\n\
            PARTITION  LEADER  REPLICAS  ISR  FIRST  END\n\
            0          1       1,2       1,2  3      9\n\
            1          none    1,2            -      -\n";
        assert_eq!(text, output);
        assert_eq!(json["partitions"][0]["end_offset"], 9);
        assert_eq!(json["partitions"][1]["end_offset"], Value::Null);
    }
}
