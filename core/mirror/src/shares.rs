//! Copies the start offsets of the source's share groups while their topics are being promoted. Runs on the sync
//! thread, as part of a round of `offsets`.
//!
//! Records above the start offset are delivered again, even if they were finished at the source.
//!
//! Invariant: a start offset is replaced only if this node has set it, so a group that has run here is never
//! rewound (core/docs/safety.md, rule 36).

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_core_coordinator::{GroupRequest, GroupResponse, RequestKind};
use chronik_core_metadata::mirror::Phase;
use chronik_core_metadata::names::SHARE_STATE;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_shard::controller::ControllerRequest;
use chronik_core_shard::message::{Reply, Request};
use chronik_net_client::error::error_text;
use chronik_net_client::modern_group::Versioned;
use chronik_net_codec::modern::{
    AlterShareOffsets, DescribeShareOffsets, DescribeShareOffsetsGroup, Described, GroupStarts,
    ModernRequest, ModernResponse, NewStart, NewStarts,
};
use chronik_net_codec::{ApiError, ApiKey, ErrorCode};
use chronik_wal::types::RaftGroupId;

use super::Source;
use super::groups::SourceGroup;
use super::offsets::Offsets;
use super::source::{PartitionName, SourceClient};

/// The start offsets that this node has set, by group and partition.
pub(super) type CopiedStartOffsets = BTreeMap<(String, PartitionName), i64>;

fn describe_request(group: &str) -> DescribeShareOffsets {
    DescribeShareOffsets { groups: vec![DescribeShareOffsetsGroup { group_id: group.into(), topics: None }] }
}

fn error_to_result(api_error: &ApiError) -> Result<(), ErrorCode> {
    if api_error.is_none() { Ok(()) } else { Err(ErrorCode::from_wire(api_error.code)) }
}

/// Returns the wanted topics' start offsets in a response. A group that does not exist has none.
fn start_offsets_in(
    response: &Described<GroupStarts>,
    is_wanted: impl Fn(&str, i32) -> bool,
) -> Result<Offsets, ErrorCode> {
    let mut starts = Offsets::new();
    for group in response.groups.iter().filter(|group| group.fault.code != ErrorCode::GroupIdNotFound.code())
    {
        error_to_result(&group.fault)?;
        for (topic, row) in
            group.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |row| (topic, row)))
        {
            if !is_wanted(&topic.topic_name, row.partition) {
                continue;
            }
            error_to_result(&row.fault)?;
            if row.start_offset >= 0 {
                starts
                    .insert((topic.topic_name.to_string(), row.partition), (row.start_offset, String::new()));
            }
        }
    }
    Ok(starts)
}

/// Returns a share group's start offsets in the partitions that are being promoted.
pub(super) fn fetch(
    client: &mut SourceClient,
    group: &SourceGroup,
    snapshot: &Snapshot,
    source: &str,
) -> Result<Offsets, String> {
    let response: Versioned<Described<GroupStarts>, 0> =
        client.with_connection(&group.coordinator, |connection| {
            connection.reauthenticate_if_due()?;
            connection.call(
                ApiKey::DescribeShareGroupOffsets,
                0,
                &Versioned::<_, 0>(describe_request(&group.id)),
            )
        })?;
    let is_draining = |topic: &str, index| {
        let view = snapshot.topic(topic).filter(|view| view.partition(index).is_some());
        let mirror = view.and_then(|view| snapshot.mirrors.topics.get(&view.id));
        mirror.is_some_and(|mirror| mirror.source == source && mirror.phase == Phase::Draining)
    };
    start_offsets_in(&response.0, is_draining)
        .map_err(|error| format!("DescribeShareGroupOffsets fails with {}", error_text(error.code(), None)))
}

/// Sets start offsets. Fails with UNKNOWN_MEMBER_ID if the group has run here.
pub(super) fn store(
    source: &Source,
    partition: RaftGroupId,
    group: &str,
    starts: &Offsets,
    copied: &mut CopiedStartOffsets,
) -> Result<(), ErrorCode> {
    if source.local.snapshot().topic(SHARE_STATE).is_none() {
        source.local.send_to_controller(ControllerRequest::AutoCreate(vec![SHARE_STATE.to_owned()]));
    }
    let send = |request| {
        let request = Box::new(GroupRequest::without_client(0, RequestKind::Modern(Arc::new(request), None)));
        match source
            .local
            .send(source.local.owning_shard(partition), Request::Group { partition, request })
            .wait()
        {
            Reply::Group(response) => Some(*response),
            _ => None,
        }
    };
    let Some(GroupResponse::Modern(ModernResponse::DescribeShareGroupOffsets(local_starts))) =
        send(ModernRequest::DescribeShareGroupOffsets(describe_request(group)))
    else {
        return Err(ErrorCode::NotCoordinator);
    };
    let (local_starts, key) = (
        start_offsets_in(&local_starts, |topic, index| starts.contains_key(&(topic.to_owned(), index)))?,
        |name: &PartitionName| (group.to_owned(), name.clone()),
    );
    let changed: Vec<_> =
        starts.iter().filter(|(name, start)| local_starts.get(name) != Some(start)).collect();
    if changed.iter().any(|(name, _)| {
        local_starts.get(name).is_some_and(|(local_offset, _)| copied.get(&key(name)) != Some(local_offset))
    }) {
        return Err(ErrorCode::UnknownMemberId);
    }
    if changed.is_empty() {
        return Ok(());
    }
    let topics = changed.chunk_by(|one, next| one.0.0 == next.0.0).map(|rows| NewStarts {
        topic_name: rows[0].0.0.as_str().into(),
        partitions: rows
            .iter()
            .map(|(name, start)| NewStart { partition: name.1, start_offset: start.0 })
            .collect(),
    });
    let alter = AlterShareOffsets { group_id: group.into(), topics: topics.collect() };
    let Some(GroupResponse::Modern(ModernResponse::AlterShareGroupOffsets(response))) =
        send(ModernRequest::AlterShareGroupOffsets(alter))
    else {
        return Err(ErrorCode::NotCoordinator);
    };
    let mut rows = response.topics.iter().flat_map(|topic| &topic.partitions);
    match error_to_result(&response.fault).and_then(|()| rows.try_for_each(|row| error_to_result(&row.fault)))
    {
        // The group has members here, or is of another type.
        Err(ErrorCode::NonEmptyGroup | ErrorCode::GroupIdNotFound) => Err(ErrorCode::UnknownMemberId),
        outcome => outcome.map(|()| copied.extend(changed.iter().map(|(name, start)| (key(name), start.0)))),
    }
}
