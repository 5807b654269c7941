//! The job of `mirror check`: finds out what a mirror would copy and what it cannot, and changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use chronik_net::codec::messages::{
    DescribeClientQuotasRequest, DescribeClientQuotasResponse, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
};
use chronik_net::codec::{ApiKey, ErrorCode};
use chronik_net_client::error::said;
use chronik_wal::batch::mirrored::{Cursor, GAP_END_MAX};
use chronik_wal::types::KafkaOffset;
use serde::{Deserialize, Serialize};

use super::source::{Bound, Listing, SourceClient, Wanted, fetched};
use super::topics::{COPIED_CONFIGS, Found};
use super::{Source, offsets, topics};
use crate::metadata::controller::mirrors::SourceTopic;
use crate::metadata::mirror::Link;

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

pub(super) fn run(source: &Source, link: &Link) -> Result<CheckReport, String> {
    let (client, snapshot) = (&mut SourceClient::new(&source.access), source.local.snapshot());
    let listing = client.list(None)?;
    if snapshot.cluster_id.as_deref() == Some(&listing.cluster_id) {
        return Err("it is this cluster itself".to_owned());
    }
    let Found { topics, skipped } = topics::search(&source.name, client, &listing, &snapshot, &link.topics)?;
    let (cluster_id, brokers) = (listing.cluster_id.clone(), listing.brokers.len());
    let mut report = CheckReport { cluster_id, brokers, skipped, ..CheckReport::default() };
    let all = || {
        topics
            .iter()
            .flat_map(|(topic, _)| (0..).take(topic.partitions).map(|index| (topic.name.clone(), index)))
    };
    let [starts, ends] =
        [Bound::LogStart, Bound::HighWatermark].map(|bound| client.offsets(&listing, all(), bound));
    for (topic, configs) in &topics {
        let of_topic = (topic.name.clone(), 0)..=(topic.name.clone(), i32::MAX);
        let ranges: Vec<_> = starts
            .range(of_topic)
            .filter_map(|(name, start)| Some((name.1, *start, *ends.get(name)?)))
            .collect();
        if let Err(why) = probe(client, &listing, topic, &ranges) {
            report.skipped.insert(topic.name.clone(), why);
            continue;
        }
        let left_out =
            configs.iter().filter(|(name, (_, is_own))| *is_own && !COPIED_CONFIGS.contains(&name.as_str()));
        let checked = CheckedTopic {
            partitions: topic.partitions,
            offsets: ranges.iter().map(|(_, start, end)| end - start).fold(0, i64::saturating_add),
            configs_left_out: left_out.map(|(name, (value, _))| format!("{name}={value}")).collect(),
        };
        report.topics.insert(topic.name.clone(), checked);
    }
    add_groups(client, &listing, &link.groups, &mut report);
    add_security(client, link, &mut report);
    Ok(report)
}

/// Fetches the oldest batch of a topic, which shows a missing READ permission or an old record format.
fn probe(
    client: &mut SourceClient,
    listing: &Listing,
    topic: &SourceTopic,
    ranges: &[(i32, i64, i64)],
) -> Result<(), String> {
    if ranges.iter().any(|(_, start, _)| *start > GAP_END_MAX) {
        return Err("its log start offset is above 2^42".to_owned());
    }
    let fullest = ranges.iter().max_by_key(|(_, start, end)| end - start);
    let Some((&(partition, start, _), leader)) =
        fullest.and_then(|one| Some((one, listing.leader(&topic.name, one.0)?)))
    else {
        return Ok(());
    };
    let mut cursor = Cursor::new(KafkaOffset(0), None);
    cursor.skip_to(KafkaOffset(start));
    let wanted = Wanted { topic: &topic.name, topic_id: topic.id.0, partition, cursor: &cursor };
    match client.fetch(leader, &[wanted], 1, 0)?.get(&0) {
        Some(row) if row.error == ErrorCode::TopicAuthorizationFailed => {
            Err("the source's ACLs do not allow READ".to_owned())
        }
        Some(row) if row.error == ErrorCode::None => {
            cursor.convert(fetched(row), &mut Vec::new()).map_err(|error| error.to_string())
        }
        _ => Ok(()),
    }
}

fn add_groups(
    client: &mut SourceClient,
    listing: &Listing,
    patterns: &BTreeSet<String>,
    report: &mut CheckReport,
) {
    match offsets::list_groups(client, listing, patterns) {
        Ok(groups) => {
            report.groups = groups
                .into_iter()
                .filter(|group| group.has_offsets || group.is_share_group)
                .map(|group| group.id)
                .collect();
            report.groups.sort();
        }
        Err(why) => report.problems.extend((!patterns.is_empty()).then(|| format!("groups: {why}"))),
    }
}

fn add_security(client: &mut SourceClient, link: &Link, report: &mut CheckReport) {
    match topics::read_acls(client) {
        Ok(acls) => {
            report.acls = acls.bindings.len();
            report.left_out.extend(acls.left_out);
        }
        Err(why) if link.copies_acls => report.problems.push(format!("ACLs: {why}")),
        Err(why) => report.left_out.push(format!("ACLs ({why})")),
    }
    let request = DescribeUserScramCredentialsRequest::default().with_users(None);
    match client
        .ask_any::<_, DescribeUserScramCredentialsResponse>(ApiKey::DescribeUserScramCredentials, &request)
    {
        Ok(users) if users.error_code != 0 => {
            report.left_out.push(format!("users ({})", said(users.error_code, None)))
        }
        Ok(users) => {
            report.left_out.extend(users.results.iter().map(|one| format!("user {}", one.user.as_str())))
        }
        Err(why) => report.left_out.push(format!("users ({why})")),
    }
    let request = DescribeClientQuotasRequest::default();
    match client.ask_any::<_, DescribeClientQuotasResponse>(ApiKey::DescribeClientQuotas, &request) {
        Ok(quotas) if quotas.error_code != 0 => {
            report.left_out.push(format!("quotas ({})", said(quotas.error_code, None)))
        }
        Ok(quotas) => report.left_out.extend(quotas.entries.iter().flatten().map(|entry| {
            let entity = entry.entity.iter();
            let entity = entity.map(|one| {
                format!(" {} {}", &*one.entity_type, one.entity_name.as_deref().unwrap_or("<default>"))
            });
            let values = entry.values.iter().map(|one| format!(" {}={}", &*one.key, one.value));
            format!("quota of{}:{}", entity.collect::<String>(), values.collect::<String>())
        })),
        Err(why) => report.left_out.push(format!("quotas ({why})")),
    }
}
