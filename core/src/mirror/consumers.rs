//! The job with which `mirror promote` finds out whether consumers still read topics at the source. What they commit
//! after the promotion is not copied, so their group would read those records again.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use chronik_net_client::brokers::Brokers;
use chronik_net_client::coordinator::Coordinator;
use serde::{Deserialize, Serialize};

use super::Source;
use super::groups::{self, GroupList, SourceGroup};
use super::source::SourceClient;
use crate::metadata::mirror::compile;

/// The groups that use the topics.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Consumers {
    /// The selected groups that have a member on one of the topics.
    pub(crate) running: BTreeSet<String>,
    /// A hash of each selected group's offsets in the topics. It reveals consumers that commit without joining.
    pub(crate) offsets: BTreeMap<String, u64>,
    /// The groups that have offsets in the topics, but match no pattern.
    pub(crate) unselected: BTreeSet<String>,
}

pub(super) fn run(
    source: &Source,
    topics: &BTreeSet<String>,
    lists_unselected: bool,
) -> Result<Consumers, String> {
    let snapshot = source.local.snapshot();
    let link = snapshot.mirrors.links.get(&source.name).ok_or("nothing is mirrored from it")?;
    let (client, brokers) =
        (&mut SourceClient::new(&source.access), &mut Brokers::new(source.access.clone()));
    let (patterns, mut found) = (compile(&link.groups)?, Consumers::default());
    let groups = match groups::list(client) {
        Ok(GroupList { groups, gap: None, .. }) => groups,
        listed if link.groups.is_empty() => listed.map(|list| list.groups).unwrap_or_default(),
        Ok(GroupList { gap: Some(why), .. }) | Err(why) => return Err(why),
    };
    for group in groups {
        if !patterns.is_match(&group.id) {
            let has_offsets =
                lists_unselected && offsets_hash(client, &group, topics).is_ok_and(|hash| hash.is_some());
            found.unselected.extend(has_offsets.then_some(group.id));
            continue;
        }
        let failed = |why: String| format!("group {}: {why}", group.id);
        let hash = offsets_hash(client, &group, topics).map_err(failed)?;
        if !group.is_empty {
            let described =
                Coordinator::new(&group.id).describe(brokers).map_err(|error| failed(error.to_string()))?;
            let readers = described.readers();
            // During a rebalance, the members have no assignment.
            let may_read = readers.is_empty() && described.is_active() && hash.is_some();
            if may_read || readers.keys().any(|(topic, _)| topics.contains(topic)) {
                found.running.insert(group.id.clone());
            }
        }
        found.offsets.extend(hash.map(|hash| (group.id, hash)));
    }
    Ok(found)
}

/// Returns a hash of a group's offsets in the topics, if it has any.
fn offsets_hash(
    client: &mut SourceClient,
    group: &SourceGroup,
    topics: &BTreeSet<String>,
) -> Result<Option<u64>, String> {
    if group.is_share_group {
        return Ok(None);
    }
    let (response, mut offsets) = (groups::committed(client, group)?, BTreeSet::new());
    for topic in response.topics.iter().filter(|topic| topics.contains(topic.name.as_str())) {
        let rows = topic.partitions.iter().filter(|row| row.committed_offset >= 0);
        offsets.extend(rows.map(|row| (topic.name.as_str(), row.partition_index, row.committed_offset)));
    }
    let mut hasher = DefaultHasher::new();
    offsets.hash(&mut hasher);
    Ok((!offsets.is_empty()).then(|| hasher.finish()))
}
