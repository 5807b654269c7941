//! The job with which `mirror promote` finds out whether consumers still read topics at the source. What they commit
//! after the promotion is not copied, so their group would read those records again.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use chronik_core_metadata::mirror::compile;
use chronik_net_client::brokers::Brokers;
use chronik_net_client::coordinator::Coordinator;
use serde::{Deserialize, Serialize};

use super::groups::{self, GroupList, SourceGroup};
use super::source::SourceClient;
use super::{Source, check};

/// The groups that use the topics.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ConsumerReport {
    /// The selected groups that have a member on one of the topics.
    pub(crate) running: BTreeSet<String>,
    /// A hash of each selected group's offsets in the topics. It reveals consumers that commit without joining.
    pub(crate) offsets: BTreeMap<String, u64>,
    /// The groups that use the topics, but match no pattern.
    pub(crate) unselected: BTreeSet<String>,
    /// The selected groups that also have offsets in another mirror topic, each with one such topic.
    pub(crate) split: BTreeMap<String, String>,
    /// What the source may be hiding from the mirror.
    pub(crate) hidden: Vec<String>,
}

/// How one group uses the topics.
#[derive(Default)]
struct GroupUsage {
    is_running: bool,
    /// The topic, partition and offset of each commit in the topics.
    offsets: BTreeSet<(String, i32, i64)>,
    other_topics: BTreeSet<String>,
}

pub(super) fn run(
    source: &Source,
    topics: &BTreeSet<String>,
    lists_unselected: bool,
) -> Result<ConsumerReport, String> {
    let snapshot = source.local.snapshot();
    let settings = snapshot.mirrors.links.get(&source.name).ok_or("nothing is mirrored from it")?;
    let (client, brokers) =
        (&mut SourceClient::new(&source.access), &mut Brokers::new(source.access.clone()));
    let (patterns, mut report) = (compile(&settings.groups)?, ConsumerReport::default());
    let groups = match groups::list(client) {
        Ok(GroupList { groups, incomplete_reason: None, .. }) => groups,
        listed if settings.groups.is_empty() => listed.map(|list| list.groups).unwrap_or_default(),
        Ok(GroupList { incomplete_reason: Some(reason), .. }) | Err(reason) => return Err(reason),
    };
    if lists_unselected {
        report.hidden = check::visibility_warnings(client, settings).unwrap_or_default();
    }
    let is_mirror =
        |topic: &String| snapshot.topic(topic).is_some_and(|view| snapshot.mirrors.is_mirror(&view.id));
    for group in groups {
        if !patterns.is_match(&group.id) {
            let uses_topics = lists_unselected
                && usage(client, brokers, &group, topics)
                    .is_ok_and(|usage| usage.is_running || !usage.offsets.is_empty());
            report.unselected.extend(uses_topics.then_some(group.id));
            continue;
        }
        let GroupUsage { is_running, offsets, other_topics } = usage(client, brokers, &group, topics)
            .map_err(|reason| format!("group {}: {reason}", group.id))?;
        report.running.extend(is_running.then(|| group.id.clone()));
        if !offsets.is_empty() {
            report
                .split
                .extend(other_topics.into_iter().find(is_mirror).map(|topic| (group.id.clone(), topic)));
            let mut hasher = DefaultHasher::new();
            offsets.hash(&mut hasher);
            report.offsets.insert(group.id, hasher.finish());
        }
    }
    Ok(report)
}

fn usage(
    client: &mut SourceClient,
    brokers: &mut Brokers,
    group: &SourceGroup,
    topics: &BTreeSet<String>,
) -> Result<GroupUsage, String> {
    let mut usage = GroupUsage::default();
    let committed = if group.is_share_group {
        Vec::new()
    } else {
        groups::fetch_committed_offsets(client, group)?.topics
    };
    for topic in committed {
        let name = topic.name.to_string();
        for row in topic.partitions.iter().filter(|row| row.committed_offset >= 0) {
            match topics.contains(&name) {
                true => usage.offsets.insert((name.clone(), row.partition_index, row.committed_offset)),
                false => usage.other_topics.insert(name.clone()),
            };
        }
    }
    if !group.is_empty {
        let described = Coordinator::new(&group.id).describe(brokers).map_err(|error| error.to_string())?;
        let readers = described.members_by_partition();
        // During a rebalance, the members have no assignment.
        let may_read = readers.is_empty() && described.is_active() && !usage.offsets.is_empty();
        usage.is_running = may_read || readers.keys().any(|(topic, _)| topics.contains(topic));
    }
    Ok(usage)
}
