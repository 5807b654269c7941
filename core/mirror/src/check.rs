//! The job of `mirror check`: finds out what a mirror would copy and what it cannot, and changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use chronik_core_metadata::controller::mirrors::SourceTopic;
use chronik_core_metadata::mirror::{SourceSettings, compile, is_reserved};
use chronik_core_metadata::names::{CLUSTER_METADATA, CONSUMER_OFFSETS, is_internal};
use chronik_core_metadata::snapshot::Snapshot;
use chronik_net_client::error::error_text;
use chronik_net_codec::messages::{
    DescribeClientQuotasRequest, DescribeClientQuotasResponse, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
};
use chronik_net_codec::{ApiKey, ErrorCode};
use chronik_wal::batch::mirrored::{Cursor, GAP_END_MAX};
use chronik_wal::types::KafkaOffset;
use serde::{Deserialize, Serialize};

use super::source::{Configs, OffsetSpec, PartitionFetch, SourceClient, SourceMetadata, to_cursor_input};
use super::topics::DiscoveredTopics;
use super::{Source, acls, groups, topics};

/// Time for which a source may respond without records, as it does when it throttles the mirror.
const PROBE_TIMEOUT: Duration = Duration::from_secs(60);

/// A name that no topic has. The error for it shows whether the source hides topics from the mirror.
const ABSENT_TOPIC: &str = "chronik-mirror-check-of-permissions";

/// A topic that can be mirrored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CheckedTopic {
    pub(crate) partitions: usize,
    /// Number of offsets between the log starts and the high watermarks.
    pub(crate) offsets: i64,
    /// The configs that are set on the topic at the source, but are not copied.
    pub(crate) configs_left_out: Vec<String>,
}

/// The result of a check.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CheckReport {
    pub(crate) cluster_id: String,
    pub(crate) brokers: usize,
    pub(crate) topics: BTreeMap<String, CheckedTopic>,
    /// The matching topics that cannot be mirrored, each with the reason.
    pub(crate) skipped: BTreeMap<String, String>,
    /// The groups whose offsets are copied.
    pub(crate) groups: Vec<String>,
    /// Number of ACLs that can be copied.
    pub(crate) acls: usize,
    /// What else would fail.
    pub(crate) problems: Vec<String>,
    /// What the source has but a mirror does not copy.
    pub(crate) left_out: Vec<String>,
}

pub(super) fn run(source: &Source, settings: &SourceSettings) -> Result<CheckReport, String> {
    let (client, snapshot) = (&mut SourceClient::new(&source.access), source.local.snapshot());
    let source_metadata = client.fetch_metadata(None)?;
    if snapshot.cluster_id.as_deref() == Some(&source_metadata.cluster_id) {
        return Err("it is this cluster itself".to_owned());
    }
    let DiscoveredTopics { topics, skipped } =
        topics::discover_topics(&source.name, client, &source_metadata, &snapshot, &settings.topics)?;
    let (cluster_id, brokers) = (source_metadata.cluster_id.clone(), source_metadata.brokers.len());
    let mut report = CheckReport { cluster_id, brokers, skipped, ..CheckReport::default() };
    let all_partitions = || {
        topics
            .iter()
            .flat_map(|(topic, _)| (0..).take(topic.partitions).map(|index| (topic.name.clone(), index)))
    };
    let [starts, ends] = [OffsetSpec::LogStart, OffsetSpec::HighWatermark]
        .map(|bound| client.list_offsets(&source_metadata, all_partitions(), bound));
    let collision_key = |name: &str| name.replace('.', "_");
    let existing: BTreeMap<String, &str> =
        snapshot.topics.iter().map(|(name, _)| (collision_key(name), &**name)).collect();
    for (topic, configs) in &topics {
        let topic_range = (topic.name.clone(), 0)..=(topic.name.clone(), i32::MAX);
        let ranges: Vec<_> = starts
            .range(topic_range)
            .filter_map(|(name, start)| Some((name.1, *start, *ends.get(name)?)))
            .map(|(index, start, end)| (index, if settings.from_latest { end } else { start }, end))
            .collect();
        let check_result = match existing.get(&collision_key(&topic.name)) {
            Some(other) if *other != topic.name => {
                Err(format!("its name collides with the topic {other} of this cluster"))
            }
            // The records that a mirror has already passed cannot stop it.
            Some(_) => probe(
                client,
                &source_metadata,
                topic,
                &ranges.iter().map(|one| (one.0, one.2, one.2)).collect::<Vec<_>>(),
            ),
            _ => check_format(configs).and_then(|()| probe(client, &source_metadata, topic, &ranges)),
        };
        if let Err(reason) = check_result {
            report.skipped.insert(topic.name.clone(), reason);
            continue;
        }
        if ranges.len() < topic.partitions {
            report.left_out.push(format!(
                "partitions of {} without a leader at the source, until they have one",
                topic.name
            ));
        }
        let local_topic = snapshot.topic(&topic.name);
        let is_copied = |name: &String| {
            topic.configs.contains_key(name)
                || local_topic.is_some_and(|view| view.overrides.contains_key(name))
        };
        let left_out =
            configs.iter().filter(|(name, (_, is_topic_override))| *is_topic_override && !is_copied(name));
        let checked = CheckedTopic {
            partitions: topic.partitions,
            offsets: ranges.iter().map(|(_, start, end)| end - start).fold(0, i64::saturating_add),
            configs_left_out: left_out.map(|(name, (value, _))| format!("{name}={value}")).collect(),
        };
        report.topics.insert(topic.name.clone(), checked);
    }
    add_vendor_internal_topics(client, &source_metadata, settings, &mut report)?;
    add_groups(client, settings, &mut report)?;
    add_acls(client, settings, &snapshot, &mut report);
    add_users_and_quotas(client, &mut report);
    Ok(report)
}

/// Fails if the source writes a topic's new records in a format older than Kafka 0.11.
fn check_format(configs: &Configs) -> Result<(), String> {
    match configs.get("message.format.version") {
        Some((version, _)) if ["0.8", "0.9", "0.10"].iter().any(|old| version.starts_with(old)) => {
            Err(format!("its message.format.version is {version}, but a mirror needs 0.11 or newer"))
        }
        _ => Ok(()),
    }
}

/// Fetches the first wanted batch of each partition, which shows a missing READ permission or an old record format.
fn probe(
    client: &mut SourceClient,
    source_metadata: &SourceMetadata,
    topic: &SourceTopic,
    ranges: &[(i32, i64, i64)],
) -> Result<(), String> {
    if ranges.iter().any(|(_, start, _)| *start > GAP_END_MAX) {
        return Err("its log start offset is above 2^42".to_owned());
    }
    for (number, &(partition, start, end)) in ranges.iter().enumerate() {
        let leader = source_metadata.leader(&topic.name, partition).filter(|_| number == 0 || start < end);
        let Some(leader) = leader else { continue };
        let (mut cursor, started_at) = (Cursor::new(KafkaOffset(0), None), Instant::now());
        cursor.skip_to(KafkaOffset(start));
        let row = loop {
            let partition_fetch =
                PartitionFetch { topic: &topic.name, topic_id: topic.id.0, partition, cursor: &cursor };
            match client.fetch(leader, &[partition_fetch], 1, 0)?.remove(&0) {
                Some(row) => break row,
                None if started_at.elapsed() > PROBE_TIMEOUT => {
                    return Err("the source sends nothing for it".to_owned());
                }
                None => std::thread::sleep(super::TICK),
            }
        };
        match row.error {
            ErrorCode::TopicAuthorizationFailed => {
                return Err("the source's ACLs do not allow READ".to_owned());
            }
            ErrorCode::None => {
                cursor
                    .convert(to_cursor_input(&row), &mut Vec::new())
                    .map_err(|reason| format!("partition {partition}: {reason}"))?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Reports the matching topics that a search passes over.
fn add_vendor_internal_topics(
    client: &mut SourceClient,
    source_metadata: &SourceMetadata,
    settings: &SourceSettings,
    report: &mut CheckReport,
) -> Result<(), String> {
    let patterns = compile(&settings.topics)?;
    let is_vendor_internal =
        |name: &&String| is_reserved(name) && !is_internal(name) && *name != CLUSTER_METADATA;
    let vendor_topics =
        source_metadata.topics.keys().filter(is_vendor_internal).filter(|name| patterns.is_match(name));
    report.left_out.extend(
        vendor_topics.map(|name| format!("topic {name} (it holds the state of the source's brokers)")),
    );
    report.left_out.extend(visibility_warnings(client, settings)?);
    Ok(())
}

/// Returns what the source may be hiding from the mirror's user.
pub(super) fn visibility_warnings(
    client: &mut SourceClient,
    settings: &SourceSettings,
) -> Result<Vec<String>, String> {
    let (probed, mut hidden) =
        (client.fetch_metadata(Some(&BTreeSet::from([ABSENT_TOPIC, CONSUMER_OFFSETS])))?, Vec::new());
    let is_hidden = |name| matches!(probed.topics.get(name), Some(Err(ErrorCode::TopicAuthorizationFailed)));
    if is_hidden(ABSENT_TOPIC) && !settings.topics.is_empty() {
        hidden.push("any topic on which the source's ACLs do not allow DESCRIBE".to_owned());
    }
    if settings.groups.is_empty() {
        return Ok(hidden);
    }
    if is_hidden(CONSUMER_OFFSETS) {
        let reason = format!("to notice that, the mirror needs DESCRIBE on {CONSUMER_OFFSETS}");
        hidden.push(format!("any group whose coordinator is offline during the promotion ({reason})"));
    }
    if acls::read(client).is_err_and(|reason| reason == acls::DESCRIBE_DENIED_ERROR) {
        hidden.push(format!("any group that the source hides, because {}", acls::DESCRIBE_DENIED_ERROR));
    }
    Ok(hidden)
}

fn add_groups(
    client: &mut SourceClient,
    settings: &SourceSettings,
    report: &mut CheckReport,
) -> Result<(), String> {
    if settings.groups.is_empty() {
        return Ok(());
    }
    let patterns = compile(&settings.groups)?;
    match groups::list(client) {
        Ok(list) => {
            report.left_out.extend(
                list.incomplete_reason.map(|reason| format!("some groups for now, because {reason}")),
            );
            for group in list.groups.into_iter().filter(|group| patterns.is_match(&group.id)) {
                match groups::fetch_committed_offsets(client, &group) {
                    Ok(_) => report.groups.push(group.id),
                    Err(reason) => report.problems.push(format!("group {}: {reason}", group.id)),
                }
            }
            report.groups.sort();
        }
        Err(reason) => report.problems.push(format!("groups: {reason}")),
    }
    Ok(())
}

fn add_acls(
    client: &mut SourceClient,
    settings: &SourceSettings,
    snapshot: &Snapshot,
    report: &mut CheckReport,
) {
    match acls::read(client) {
        Ok(acls) => {
            report.acls = acls.bindings.len();
            report.left_out.extend(acls.skipped);
        }
        Err(reason) => match settings.copies_acls {
            true => report.problems.push(format!("ACLs: {reason}")),
            false => report.left_out.push(format!("ACLs ({reason})")),
        },
    }
    let authorizes =
        snapshot.layers.fixed.get("authorizer.class.name").is_some_and(|class| !class.is_empty());
    if settings.copies_acls && report.acls > 0 && !authorizes {
        let reason = "ACLs: this cluster would not enforce them; add [authorization] to the node files, or omit --acls";
        report.problems.push(reason.to_owned());
    }
}

fn add_users_and_quotas(client: &mut SourceClient, report: &mut CheckReport) {
    // Kafka never responds if it denies a request whose list is null.
    let request = DescribeUserScramCredentialsRequest::default().with_users(Some(Vec::new()));
    match client.send_to_any::<_, DescribeUserScramCredentialsResponse>(
        ApiKey::DescribeUserScramCredentials,
        &request,
    ) {
        Ok(users) if users.error_code != 0 => {
            report.left_out.push(format!("users ({})", error_text(users.error_code, None)))
        }
        Ok(users) => {
            report.left_out.extend(users.results.iter().map(|one| format!("user {}", one.user.as_str())))
        }
        Err(reason) => report.left_out.push(format!("users ({reason})")),
    }
    let request = DescribeClientQuotasRequest::default();
    match client.send_to_any::<_, DescribeClientQuotasResponse>(ApiKey::DescribeClientQuotas, &request) {
        Ok(quotas) if quotas.error_code == ErrorCode::ClusterAuthorizationFailed.code() => report
            .left_out
            .push("quotas (to list them, the mirror needs DESCRIBE_CONFIGS on the cluster)".to_owned()),
        Ok(quotas) if quotas.error_code != 0 => {
            report.left_out.push(format!("quotas ({})", error_text(quotas.error_code, None)))
        }
        Ok(quotas) => report.left_out.extend(quotas.entries.iter().flatten().map(|entry| {
            let entity = entry.entity.iter();
            let entity = entity.map(|one| {
                format!(" {} {}", &*one.entity_type, one.entity_name.as_deref().unwrap_or("<default>"))
            });
            let values = entry.values.iter().map(|one| format!(" {}={}", &*one.key, one.value));
            format!("quota of{}:{}", entity.collect::<String>(), values.collect::<String>())
        })),
        Err(reason) => report.left_out.push(format!("quotas ({reason})")),
    }
}
