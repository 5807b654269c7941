//! Copies the committed offsets of the source's groups. Runs on the sync thread of every node, for the groups
//! that the node coordinates.
//!
//! An offset is copied without its leader epoch, because the source's epochs mean nothing here. It is lowered
//! to the mirror's high watermark, and raised again by a later round.
//!
//! Invariant: a group that has run here is never changed. The coordinator enforces that
//! (core/docs/safety.md, rule 36).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use chronik_core_coordinator::{GroupRequest, GroupResponse, RequestKind};
use chronik_core_metadata::mirror::{Phase, SourceSettings, compile};
use chronik_core_metadata::names::CONSUMER_OFFSETS;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_shard::controller::ControllerRequest;
use chronik_core_shard::message::{MirrorQuery, Reply, Request};
use chronik_net_client::coordinator::group_id;
use chronik_net_client::requests::topic_name;
use chronik_net_codec::ErrorCode;
use chronik_net_codec::messages::OffsetCommitRequest;
use chronik_net_codec::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_wal::types::{LeaderEpoch, RaftGroupId, ShardId};

use super::groups::{self, GroupList, SourceGroup};
use super::source::{PartitionName, SourceClient};
use super::status::OffsetsRound;
use super::{Source, shares, topics};

/// The version of the commits.
const COMMIT_VERSION: i16 = 8;

/// Maximum number of offsets in one commit.
const COMMIT_OFFSETS_MAX: usize = 2_000;

/// Maximum number of partitions in one query for high watermarks, which has half a second.
const WATERMARKS_MAX: usize = 512;

/// Interval at which unchanged offsets are committed again, so that they do not expire here.
const RENEW_INTERVAL: Duration = Duration::from_secs(60);

/// A group's offsets with their metadata.
pub(super) type Offsets = BTreeMap<PartitionName, (i64, String)>;

/// The offsets that this node has committed, so that an idle group costs no writes.
#[derive(Default)]
pub(super) struct OffsetCopier {
    committed: BTreeMap<String, (LeaderEpoch, Instant, Offsets)>,
    share_start_offsets: shares::CopiedStartOffsets,
}

impl OffsetCopier {
    /// Copies the offsets of all groups that this node coordinates. A failure of one group does not stop the
    /// others, but the round is then not reported as complete.
    pub(super) fn run_round(
        &mut self,
        source: &Source,
        client: &mut SourceClient,
        settings: &SourceSettings,
    ) -> Result<(), String> {
        let started_at = Instant::now();
        let (GroupList { cluster_id, mut groups, incomplete_reason }, patterns) =
            (groups::list(client)?, compile(&settings.groups)?);
        topics::check_cluster_id(settings, &cluster_id)?;
        let is_promoting = new_round(&source.local.snapshot(), &source.name).draining > 0;
        groups.retain(|group| patterns.is_match(&group.id) && (!group.is_share_group || is_promoting));
        if !groups.is_empty() && source.local.snapshot().topic(CONSUMER_OFFSETS).is_none() {
            source.local.send_to_controller(ControllerRequest::AutoCreate(vec![CONSUMER_OFFSETS.to_owned()]));
            source.local.snapshot().topic(CONSUMER_OFFSETS).ok_or("__consumer_offsets cannot be created")?;
        }
        let (snapshot, mut failure, mut fetched) = (source.local.snapshot(), incomplete_reason, Vec::new());
        for group in &groups {
            let Some(coordinator) = local_coordinator(&snapshot, &group.id) else { continue };
            let fetch = if group.is_share_group { shares::fetch } else { fetch };
            match fetch(client, group, &snapshot, &source.name) {
                Ok(offsets) if offsets.is_empty() => {}
                Ok(offsets) => fetched.push((group, coordinator, offsets)),
                Err(reason) => failure = Some(format!("group {}: {reason}", group.id)),
            }
        }
        // ORDER: the coordinators are confirmed after the start offsets were read. A promotion waits for a complete round.
        failure = failure.or_else(|| moved_share_group_reason(client, &snapshot, &groups));
        // ORDER: the topic ids are read after the offsets, which name their topics only by name.
        let names = fetched.iter().flat_map(|(.., offsets)| offsets.keys()).map(|name| name.0.as_str());
        let recreated = recreated_topics(client, settings, &snapshot, &names.collect())?;
        fetched.retain_mut(|(.., offsets)| {
            offsets.retain(|name, _| !recreated.contains(&name.0));
            !offsets.is_empty()
        });
        let mirror_high_watermarks = high_watermarks(
            source,
            &snapshot,
            fetched.iter().flat_map(|(.., offsets)| offsets.keys()).collect(),
        );
        let (mut round, mut previous_commits) =
            (new_round(&snapshot, &source.name), std::mem::take(&mut self.committed));
        // A round that began before the promotion has no share groups, so it must not count as its last one.
        round.draining *= usize::from(is_promoting);
        for (group, (partition, epoch), mut offsets) in fetched {
            if let Some((topic, index)) =
                offsets.keys().find(|name| !mirror_high_watermarks.contains_key(name))
            {
                failure = Some(format!("{topic}-{index} has no leader in this cluster"));
                continue;
            }
            offsets
                .iter_mut()
                .for_each(|(name, (offset, _))| *offset = mirror_high_watermarks[name].min(*offset));
            // The group may have been deleted here since, and a promotion is the last chance to copy it.
            let cached_commit = previous_commits.remove(&group.id).filter(|_| round.draining == 0);
            let cached_commit = cached_commit.filter(|(cached_epoch, at, cached_offsets)| {
                *cached_epoch == epoch && at.elapsed() < RENEW_INTERVAL && *cached_offsets == offsets
            });
            let commit_result = match cached_commit {
                Some(_) => Ok(()),
                None if group.is_share_group => {
                    shares::store(source, partition, &group.id, &offsets, &mut self.share_start_offsets)
                }
                None => commit(source, partition, &group.id, &offsets),
            };
            match commit_result {
                Ok(()) => drop(
                    self.committed
                        .insert(group.id.clone(), cached_commit.unwrap_or((epoch, started_at, offsets))),
                ),
                Err(ErrorCode::UnknownMemberId) => drop(round.running_here.insert(group.id.clone())),
                Err(error) => {
                    failure = Some(format!("group {}: this cluster responds with {}", group.id, error.name()))
                }
            }
        }
        failure.map_or(Ok(()), Err)?;
        let mut status = source.shared_status();
        (status.offsets_copied_at, status.report.offsets) =
            (Some(started_at), Some(OffsetsRound { copied: self.committed.len(), ..round }));
        Ok(())
    }
}

/// Returns the Raft group and the epoch of a group's coordinator, if that is on this node.
fn local_coordinator(snapshot: &Snapshot, group: &str) -> Option<(RaftGroupId, LeaderEpoch)> {
    let (_, partition) = snapshot.coordinator_partition(CONSUMER_OFFSETS, group)?;
    partition
        .leader
        .filter(|leader| leader.node == snapshot.node)
        .map(|leader| (partition.group, leader.epoch))
}

/// Lists the groups again, and returns why the start offsets of a share group that this node copies may be outdated.
fn moved_share_group_reason(
    client: &mut SourceClient,
    snapshot: &Snapshot,
    selected: &[SourceGroup],
) -> Option<String> {
    let mut copied = selected
        .iter()
        .filter(|group| group.is_share_group && local_coordinator(snapshot, &group.id).is_some())
        .peekable();
    copied.peek()?;
    match groups::list(client) {
        Ok(GroupList { groups: listed, incomplete_reason: None, .. }) => {
            copied.find_map(|group| groups::moved_coordinator_reason(group, &listed))
        }
        Ok(GroupList { incomplete_reason: Some(reason), .. }) | Err(reason) => Some(reason),
    }
}

fn new_round(snapshot: &Snapshot, source: &str) -> OffsetsRound {
    let all = snapshot.topic(CONSUMER_OFFSETS).map_or(&[][..], |topic| &topic.partitions);
    let led =
        (0..).zip(all).filter(|(_, partition)| partition.leader.is_some_and(|one| one.node == snapshot.node));
    OffsetsRound {
        partitions: led.map(|(index, _)| index).collect(),
        partition_count: all.len(),
        draining: snapshot.mirrors.topics_of(source).filter(|(_, one)| one.phase == Phase::Draining).count(),
        ..OffsetsRound::default()
    }
}

/// Returns a group's offsets in the partitions that are being copied from `source`.
fn fetch(
    client: &mut SourceClient,
    group: &SourceGroup,
    snapshot: &Snapshot,
    source: &str,
) -> Result<Offsets, String> {
    let response = groups::fetch_committed_offsets(client, group)?;
    let mut offsets = Offsets::new();
    for topic in &response.topics {
        let Some(view) = snapshot.topic(&topic.name) else { continue };
        let mirror = snapshot.mirrors.topics.get(&view.id);
        let Some(mirror) = mirror.filter(|mirror| mirror.source == source && mirror.phase.is_copying())
        else {
            continue;
        };
        for row in topic.partitions.iter().filter(|row| view.partition(row.partition_index).is_some()) {
            match ErrorCode::from_wire(row.error_code) {
                ErrorCode::None if row.committed_offset < 0 => {}
                ErrorCode::None => {
                    let value =
                        (row.committed_offset, row.metadata.as_deref().unwrap_or_default().to_owned());
                    offsets.insert((topic.name.to_string(), row.partition_index), value);
                }
                // An application with transactions has one open most of the time. Only a promotion must wait.
                ErrorCode::UnstableOffsetCommit if mirror.phase == Phase::Following => {}
                error => return Err(format!("OffsetFetch fails with {}", error.name())),
            }
        }
    }
    Ok(offsets)
}

/// Returns those of the mirror topics whose names now belong to other topics at the source.
fn recreated_topics(
    client: &mut SourceClient,
    settings: &SourceSettings,
    snapshot: &Snapshot,
    names: &BTreeSet<&str>,
) -> Result<BTreeSet<String>, String> {
    if names.is_empty() {
        return Ok(BTreeSet::new());
    }
    let source_metadata = topics::fetch_verified_metadata(client, settings, Some(names))?;
    let name_if_recreated = |name: &str| {
        let recorded_id = snapshot.mirrors.topics.get(&snapshot.topic(name)?.id)?.source_topic_id.0;
        source_metadata.is_topic_recreated(name, recorded_id).then(|| name.to_owned())
    };
    Ok(names.iter().copied().filter_map(name_if_recreated).collect())
}

/// Returns the high watermarks of those partitions whose leaders respond.
fn high_watermarks(
    source: &Source,
    snapshot: &Snapshot,
    names: BTreeSet<&PartitionName>,
) -> BTreeMap<PartitionName, i64> {
    let locate = |name: &PartitionName| {
        let topic = snapshot.topic(&name.0)?;
        Some((name.clone(), topic.id, topic.partition(name.1)?.group))
    };
    let all: Vec<_> = names.into_iter().filter_map(locate).collect();
    let local_positions = source
        .local
        .positions(all.iter().map(|(_, _, group)| MirrorQuery { group: *group, source_start: None }));
    let (local_partitions, remote_partitions): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|(_, _, group)| local_positions.contains_key(group));
    let mut found: BTreeMap<_, _> = local_partitions
        .into_iter()
        .map(|(name, _, group)| (name, local_positions[&group].high_watermark.0))
        .collect();
    for chunk in remote_partitions.chunks(WATERMARKS_MAX) {
        let request = Request::Watermarks(chunk.iter().map(|(name, id, _)| (*id, name.1)).collect());
        if let Reply::Watermarks(ends) = source.local.send(ShardId(0), request).wait() {
            found.extend(chunk.iter().zip(ends).filter_map(|((name, ..), end)| Some((name.clone(), end?.0))));
        }
    }
    found
}

/// Commits offsets. Fails with UNKNOWN_MEMBER_ID if the group has run here.
fn commit(source: &Source, partition: RaftGroupId, group: &str, offsets: &Offsets) -> Result<(), ErrorCode> {
    let row = |((_, index), (offset, metadata)): &(&PartitionName, &(i64, String))| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(*index)
            .with_committed_offset(*offset)
            .with_committed_metadata(Some(metadata.clone().into()))
    };
    for chunk in offsets.iter().collect::<Vec<_>>().chunks(COMMIT_OFFSETS_MAX) {
        let topics = chunk.chunk_by(|one, next| one.0.0 == next.0.0).map(|run| {
            OffsetCommitRequestTopic::default()
                .with_name(topic_name(&run[0].0.0))
                .with_partitions(run.iter().map(row).collect())
        });
        let commit =
            OffsetCommitRequest::default().with_group_id(group_id(group)).with_topics(topics.collect());
        let request =
            Box::new(GroupRequest::without_client(COMMIT_VERSION, RequestKind::MirroredCommit(commit)));
        let reply = source
            .local
            .send(source.local.owning_shard(partition), Request::Group { partition, request })
            .wait();
        let Reply::Group(response) = reply else { return Err(ErrorCode::NotCoordinator) };
        let GroupResponse::OffsetCommit(response) = *response else { return Err(ErrorCode::NotCoordinator) };
        let mut codes = response.topics.iter().flat_map(|topic| &topic.partitions).map(|row| row.error_code);
        codes.find(|code| *code != 0).map_or(Ok(()), |code| Err(ErrorCode::from_wire(code)))?;
    }
    Ok(())
}
