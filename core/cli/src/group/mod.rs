//! `group`: lists, describes and deletes consumer groups, and resets their offsets.

pub(crate) mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use chronik_net_client::brokers::Brokers;
use chronik_net_client::coordinator::{Coordinator, TopicPartition};
use chronik_net_client::error::error_text;
use chronik_net_client::offsets::{offset_ranges_with_timeout, resolve_topics};
use chronik_net_client::position::OffsetSpec;
use chronik_net_client::requests::{all_topics, topic_name};
use chronik_net_codec::{ApiKey, CONSUMER_OFFSETS};
use chronik_text::terminal::printable;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ListGroupsRequest, ListGroupsResponse, MetadataResponse};
use serde_json::{Value, json};

use self::view::{format_description, format_list};
use crate::args::{GroupArgs, GroupCommand};
use crate::cluster::change::print_progress;
use crate::cluster::{Failure, Outcome, access, print_outcome, table};

/// Runs one command.
pub fn run(args: &GroupArgs) -> ExitCode {
    print_outcome(args.client.json, execute(args))
}

fn execute(args: &GroupArgs) -> Result<Outcome, Failure> {
    let mut brokers = access::connect(&args.client)?;
    match &args.command {
        GroupCommand::List => list(&mut brokers),
        GroupCommand::Describe { group } => describe(&mut brokers, group),
        GroupCommand::Reset { group, topic, to, dry_run } => reset(&mut brokers, group, topic, *to, *dry_run),
        GroupCommand::Delete { group } => delete(&mut brokers, group),
    }
}

/// Lists the groups. Each node reports the groups that it coordinates.
fn list(brokers: &mut Brokers) -> Result<Outcome, Failure> {
    let mut groups = BTreeMap::new();
    let mut node_errors = Vec::new();
    for node in brokers.nodes()? {
        let response =
            brokers.send::<_, ListGroupsResponse>(node, ApiKey::ListGroups, &ListGroupsRequest::default());
        match response {
            Ok(response) if response.error_code == 0 => {
                groups.extend(response.groups.into_iter().map(|group| (group.group_id.to_string(), group)));
            }
            Ok(response) => {
                node_errors.push(format!("node {node}: {}", error_text(response.error_code, None)))
            }
            Err(error) => node_errors.push(format!("node {node}: {error}")),
        }
    }
    node_errors.iter().for_each(|reason| print_progress(&format!("groups may be missing; {reason}")));
    // A node that is down is not listed, and so gives no error.
    let metadata: MetadataResponse = brokers.client.send(ApiKey::Metadata, &all_topics())?;
    let offsets = metadata.topics.iter().filter(|topic| topic.name == Some(topic_name(CONSUMER_OFFSETS)));
    let offline_count = offsets.flat_map(|topic| &topic.partitions).filter(|row| row.leader_id.0 < 0).count();
    if offline_count > 0 {
        print_progress(&format!(
            "groups may be missing; {offline_count} partition(s) of {CONSUMER_OFFSETS} have no leader"
        ));
    }
    let groups: Vec<_> = groups.into_values().collect();
    if groups.is_empty() && node_errors.is_empty() && offline_count == 0 {
        print_progress("there is no group yet; consumers create them");
    }
    Ok(Outcome { is_ok: node_errors.is_empty() && offline_count == 0, ..format_list(&groups) })
}

fn describe(brokers: &mut Brokers, groups: &[String]) -> Result<Outcome, Failure> {
    let mut text = String::new();
    let mut json = Vec::new();
    for name in groups {
        let group = Coordinator::new(name).describe(brokers)?;
        if !group.exists() {
            return Err(unknown_group(name));
        }
        let mut ends = BTreeMap::new();
        for (topic, partitions) in by_topic(&group.offsets) {
            // The end offsets are unknown if the topic has been deleted in the meantime, or if its partitions
            // have no leader.
            let extents = match offset_ranges_with_timeout(brokers, &topic, &partitions, Duration::ZERO) {
                Err(chronik_net_client::Error::Refused(_)) => continue,
                other => other?,
            };
            ends.extend(extents.into_iter().map(|(index, extent)| ((topic.clone(), index), extent.end)));
        }
        if !text.is_empty() {
            text.push('\n');
        }
        let (output, value) = format_description(name, &group, &ends);
        text.push_str(&output);
        json.push(value);
    }
    Ok(Outcome::success(text, json!({ "groups": json })))
}

fn unknown_group(group: &str) -> Failure {
    Failure::Refused(format!("there is no group '{group}'; list the groups with: chronik-server group list"))
}

fn by_topic(offsets: &[(TopicPartition, i64)]) -> BTreeMap<String, Vec<i32>> {
    let mut topics: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for ((topic, index), _) in offsets {
        topics.entry(topic.clone()).or_default().push(*index);
    }
    topics
}

fn reset(
    brokers: &mut Brokers,
    name: &str,
    topics: &[String],
    to: OffsetSpec,
    dry_run: bool,
) -> Result<Outcome, Failure> {
    let mut coordinator = Coordinator::new(name);
    let group = coordinator.describe(brokers)?;
    if group.is_active() {
        return Err(Failure::Refused(format!(
            "group '{name}' has {} active member(s): stop them before resetting its offsets",
            group.description.members.len()
        )));
    }
    let committed_partitions = by_topic(&group.offsets);
    let topics: BTreeSet<&String> =
        if topics.is_empty() { committed_partitions.keys().collect() } else { topics.iter().collect() };
    if topics.is_empty() {
        return Err(match group.exists() {
            false => unknown_group(name),
            true => Failure::Refused(format!(
                "group '{name}' has no committed offsets: specify a topic with --topic"
            )),
        });
    }
    let committed: BTreeMap<TopicPartition, i64> = group.offsets.iter().cloned().collect();
    let offsets = resolve_topics(brokers, topics.into_iter().map(String::as_str), to)?;
    let mut rows = Vec::new();
    let mut json = Vec::new();
    for (partition @ (topic, index), offset) in &offsets {
        let before = committed.get(partition);
        let previous_offset_text = before.map_or_else(|| "-".to_owned(), ToString::to_string);
        rows.push(vec![topic.clone(), index.to_string(), previous_offset_text, offset.to_string()]);
        json.push(json!({ "topic": topic, "partition": index, "from": before, "to": offset }));
    }
    if !dry_run {
        coordinator.reset(brokers, &group, &offsets)?;
    }
    let verb = if dry_run { "would be reset" } else { "was reset" };
    let text = format!(
        "{}group {} {verb} to these offsets\n",
        table(&["TOPIC", "PARTITION", "FROM", "TO"], &rows),
        printable(name)
    );
    Ok(Outcome::success(text, json!({ "group": name, "offsets": json, "done": !dry_run })))
}

fn delete(brokers: &mut Brokers, groups: &[String]) -> Result<Outcome, Failure> {
    let (mut deleted, mut rejected) = (Vec::new(), Vec::<Value>::new());
    for name in groups {
        let reason = match ResponseError::try_from_code(Coordinator::new(name).delete(brokers)?) {
            None => {
                deleted.push(name);
                continue;
            }
            Some(ResponseError::GroupIdNotFound) => "there is no such group".to_owned(),
            Some(ResponseError::NonEmptyGroup) => "it has members: stop them first".to_owned(),
            Some(error) => error_text(error.code(), None),
        };
        print_progress(&format!("cannot delete group '{name}': {reason}"));
        rejected.push(json!({ "group": name, "reason": reason }));
    }
    let text = deleted.iter().map(|name| format!("group {} is deleted\n", printable(name))).collect();
    let is_ok = rejected.is_empty();
    Ok(Outcome { text, json: json!({ "deleted": deleted, "refused": rejected }), is_ok })
}
