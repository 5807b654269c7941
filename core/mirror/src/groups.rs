//! Lists a source's groups and reads their committed offsets, for all mirror threads.
//!
//! Invariant: a list that may lack a group says so.

use std::collections::BTreeSet;

use chronik_core_metadata::names::CONSUMER_OFFSETS;
use chronik_net_client::coordinator::group_id;
use chronik_net_client::error::error_text;
use chronik_net_codec::messages::{
    ListGroupsRequest, ListGroupsResponse, OffsetFetchRequest, OffsetFetchResponse,
};
use chronik_net_codec::{ApiKey, ErrorCode};

use super::source::{SourceClient, SourceMetadata};

/// The last OffsetFetch version for a single group, and the first with `require_stable`.
const FETCH_VERSION: i16 = 7;

/// A group of the source that reads topics.
pub(super) struct SourceGroup {
    pub(super) id: String,
    pub(super) is_share_group: bool,
    /// Whether the group is known to have no members.
    pub(super) is_empty: bool,
    pub(super) coordinator: String,
}

pub(super) struct GroupList {
    pub(super) cluster_id: String,
    pub(super) groups: Vec<SourceGroup>,
    /// Why groups may be missing.
    pub(super) incomplete_reason: Option<String>,
}

/// Returns the groups of all brokers. No broker lists a group whose coordinator is offline or is moving.
pub(super) fn list(client: &mut SourceClient) -> Result<GroupList, String> {
    let offsets_topic = BTreeSet::from([CONSUMER_OFFSETS]);
    let (before, mut groups) = (client.fetch_metadata(Some(&offsets_topic))?, Vec::new());
    for address in before.brokers.values() {
        let response: ListGroupsResponse =
            client.send(address, ApiKey::ListGroups, &ListGroupsRequest::default())?;
        if response.error_code != 0 {
            return Err(format!(
                "{address}: ListGroups fails with {}",
                error_text(response.error_code, None)
            ));
        }
        // The groups of Kafka Connect's workers and of schema registries commit no offsets.
        let consuming_groups =
            response.groups.iter().filter(|group| !matches!(&*group.protocol_type, "connect" | "sr"));
        groups.extend(consuming_groups.map(|group| SourceGroup {
            id: group.group_id.to_string(),
            is_share_group: &*group.protocol_type == "share",
            is_empty: &*group.group_state == "Empty",
            coordinator: address.clone(),
        }));
    }
    let incomplete_reason = incomplete_list_reason(&before, &client.fetch_metadata(Some(&offsets_topic))?);
    Ok(GroupList { cluster_id: before.cluster_id, groups, incomplete_reason })
}

fn incomplete_list_reason(before: &SourceMetadata, after: &SourceMetadata) -> Option<String> {
    let mut partitions = before.topic(CONSUMER_OFFSETS)?.leaders.keys();
    let [before, after] =
        [before, after].map(|metadata| move |index| metadata.leader(CONSUMER_OFFSETS, index));
    let index = partitions.find(|index| before(**index).is_none() || before(**index) != after(**index))?;
    Some(format!("the groups in {CONSUMER_OFFSETS}-{index} have no coordinator at the source"))
}

/// Returns why the offsets that were read from a group's coordinator may be outdated. `listed` is a later list. A former
/// coordinator may respond with old offsets or with none, and lists the group until it learns of the move.
pub(super) fn moved_coordinator_reason(group: &SourceGroup, listed: &[SourceGroup]) -> Option<String> {
    let coordinators = listed.iter().filter(|one| one.id == group.id).map(|one| &one.coordinator);
    let is_unchanged = coordinators.eq([&group.coordinator]);
    (!is_unchanged).then(|| format!("group {}: its coordinator at the source is moving", group.id))
}

/// Returns a group's offsets. A group that does not exist has none.
pub(super) fn fetch_committed_offsets(
    client: &mut SourceClient,
    group: &SourceGroup,
) -> Result<OffsetFetchResponse, String> {
    let response: OffsetFetchResponse = client.with_connection(&group.coordinator, |connection| {
        let version = connection.version(ApiKey::OffsetFetch, FETCH_VERSION).unwrap_or(FETCH_VERSION);
        let request = OffsetFetchRequest::default()
            .with_group_id(group_id(&group.id))
            .with_topics(None)
            .with_require_stable(version == FETCH_VERSION);
        connection.reauthenticate_if_due()?;
        connection.call(ApiKey::OffsetFetch, version, &request)
    })?;
    match ErrorCode::from_wire(response.error_code) {
        ErrorCode::None | ErrorCode::GroupIdNotFound => Ok(response),
        ErrorCode::GroupAuthorizationFailed => {
            Err("the source's ACLs do not allow DESCRIBE on it; allow that, or select other groups"
                .to_owned())
        }
        _ => Err(format!("OffsetFetch fails with {}", error_text(response.error_code, None))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::SourceTopicMetadata;

    #[test]
    fn start_offsets_count_only_if_the_same_broker_alone_still_lists_the_group() {
        let group = |id: &str, coordinator: &str| SourceGroup {
            id: id.to_owned(),
            is_share_group: true,
            is_empty: true,
            coordinator: coordinator.to_owned(),
        };
        let has_moved = |listed: &[SourceGroup]| moved_coordinator_reason(&group("g", "a"), listed).is_some();
        assert!(!has_moved(&[group("g", "a"), group("other", "b")]));
        assert!(has_moved(&[group("g", "b")]));
        assert!(has_moved(&[group("g", "a"), group("g", "b")]));
        assert!(has_moved(&[group("other", "a")]));
    }

    #[test]
    fn an_offline_or_moved_coordinator_makes_the_group_list_incomplete() {
        let metadata = |leader| {
            let topic = SourceTopicMetadata {
                id: Default::default(),
                is_internal: true,
                leaders: [(0, 1), (1, leader)].into(),
            };
            SourceMetadata {
                brokers: [(1, "a:1".to_owned()), (2, "b:1".to_owned())].into(),
                topics: [(CONSUMER_OFFSETS.to_owned(), Ok(topic))].into(),
                ..SourceMetadata::default()
            }
        };
        for (before, after, is_incomplete) in
            [(2, 2, false), (-1, -1, true), (3, 3, true), (1, 2, true), (-1, 2, true)]
        {
            assert_eq!(
                incomplete_list_reason(&metadata(before), &metadata(after)).is_some(),
                is_incomplete,
                "{before}, {after}"
            );
        }
    }
}
