//! Groups as tables and JSON. Pure.

use std::collections::BTreeMap;

use chronik_net_client::coordinator::TopicPartition;
use chronik_net_client::group::Group;
use chronik_text::terminal::printable;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use serde_json::{Value, json};

use crate::cluster::{Outcome, table};

/// `group list`.
pub(crate) fn format_list(groups: &[ListedGroup]) -> Outcome {
    let row = |group: &ListedGroup| {
        vec![group.group_id.to_string(), group.group_state.to_string(), group.group_type.to_string()]
    };
    let rows: Vec<Vec<String>> = groups.iter().map(row).collect();
    let json = groups.iter().map(|group| {
        json!({
            "group": group.group_id.as_str(), "state": group.group_state.as_str(), "type": group.group_type.as_str()
        })
    });
    let json = json!({ "groups": json.collect::<Vec<_>>() });
    let text = if rows.is_empty() { String::new() } else { table(&["GROUP", "STATE", "TYPE"], &rows) };
    Outcome::success(text, json)
}

/// Formats one group for `group describe`: the committed offset, lag and assigned member of each partition.
pub(crate) fn format_description(
    name: &str,
    group: &Group,
    ends: &BTreeMap<TopicPartition, i64>,
) -> (String, Value) {
    let (owners, committed, group) = (group.members_by_partition(), &group.offsets, &group.description);
    let mut partitions: BTreeMap<&TopicPartition, Option<i64>> =
        owners.keys().map(|key| (key, None)).collect();
    partitions.extend(committed.iter().map(|(partition, offset)| (partition, Some(*offset))));
    let number_or_dash =
        |number: Option<i64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
    let (mut rows, mut json) = (Vec::new(), Vec::new());
    for (partition, offset) in partitions {
        let end = ends.get(partition).copied();
        let lag = end.zip(offset).map(|(end, offset)| (end - offset).max(0));
        let owner = owners.get(partition);
        let (topic, index) = partition;
        let consumer_name =
            owner.map(|member| format!("{}{}", member.client_id.as_str(), member.client_host.as_str()));
        rows.push(vec![
            topic.clone(),
            index.to_string(),
            number_or_dash(offset),
            number_or_dash(end),
            number_or_dash(lag),
            consumer_name.unwrap_or_else(|| "-".to_owned()),
        ]);
        json.push(json!({
            "topic": topic, "partition": index, "committed": offset, "end": end, "lag": lag,
            "member": owner.map(|member| member.member_id.as_str())
        }));
    }
    let members = group.members.iter().map(|member| {
        json!({
            "member": member.member_id.as_str(), "client": member.client_id.as_str(),
            "host": member.client_host.as_str(),
            "instance": member.group_instance_id.as_ref().map(|id| id.as_str())
        })
    });
    let state = group.group_state.as_str();
    let value = json!({
        "group": name, "state": state, "members": members.collect::<Vec<_>>(), "partitions": json
    });
    let mut text =
        format!("group {}: {}, {} member(s)\n", printable(name), printable(state), group.members.len());
    if !rows.is_empty() {
        text.push_str(&table(&["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "CONSUMER"], &rows));
    }
    (text, value)
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};
    use chronik_net_client::requests::topic_name;
    use kafka_protocol::messages::ConsumerProtocolAssignment;
    use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition as Assigned;
    use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
    use kafka_protocol::protocol::{Encodable, StrBytes};

    use super::*;

    #[test]
    fn description_shows_lag_and_assigned_members() {
        let assigned = Assigned::default().with_topic(topic_name("t")).with_partitions(vec![0, 2]);
        let mut assignment = BytesMut::new();
        assignment.put_i16(1);
        ConsumerProtocolAssignment::default()
            .with_assigned_partitions(vec![assigned])
            .encode(&mut assignment, 1)
            .unwrap();
        let text = |text| StrBytes::from_static_str(text);
        let member = DescribedGroupMember::default()
            .with_client_id(text("reader"))
            .with_client_host(text("/127.0.0.1"))
            .with_member_assignment(assignment.freeze());
        let group = DescribedGroup::default().with_group_state(text("Stable")).with_members(vec![member]);
        let at = |index| ("t".to_owned(), index);
        let ends = BTreeMap::from([(at(0), 9)]);
        let group = Group { description: group, offsets: vec![(at(0), 4), (at(1), 5)], ..Group::default() };
        let (text, json) = format_description("g", &group, &ends);
        let formatted = "\
            group g: Stable, 1 member(s)\n\
            TOPIC  PARTITION  COMMITTED  END  LAG  CONSUMER\n\
            t      0          4          9    5    reader/127.0.0.1\n\
            t      1          5          -    -    -\n\
            t      2          -          -    -    reader/127.0.0.1\n";
        assert_eq!(text, formatted);
        assert_eq!(json["partitions"][0]["lag"], 5);
    }
}
