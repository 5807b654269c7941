//! ConsumerGroupHeartbeat: joining, heartbeating and leaving, for dynamic and static members.

use chronik_net_codec::modern::{Assignment, ConsumerHeartbeat, GroupHeartbeatResponse};
use chronik_net_codec::{ApiError, ErrorCode};

use super::group::ModernGroup;
use super::member::{
    CurrentAssignment, LEAVE_GROUP_MEMBER_EPOCH, LEAVE_GROUP_STATIC_MEMBER_EPOCH, Member, UnitSource, Units,
    group_units_by_source, to_units,
};
use super::{Kind, Sender, check_metadata_size, is_blank, patterns, require};
use crate::{GroupCoordinator, Name};

impl GroupCoordinator {
    pub(super) fn consumer_heartbeat(
        &mut self,
        sender: &Sender<'_>,
        heartbeat: &ConsumerHeartbeat,
    ) -> Result<GroupHeartbeatResponse, ApiError> {
        validate_heartbeat(heartbeat, sender.waiter.version)?;
        self.check_assignor_and_regex(heartbeat)?;
        let id: Name = if heartbeat.member_id.is_empty() {
            self.random_id().to_string().into()
        } else {
            heartbeat.member_id.clone()
        };
        self.with_modern_group(
            Kind::Consumer,
            &heartbeat.group_id,
            heartbeat.member_epoch == 0,
            |this, group| match heartbeat.member_epoch {
                ..0 => this.leave(group, &id, heartbeat.instance_id.as_deref(), heartbeat.member_epoch),
                _ => this.apply_consumer_heartbeat(group, &id, sender, heartbeat),
            },
        )
    }

    fn check_assignor_and_regex(&self, heartbeat: &ConsumerHeartbeat) -> Result<(), ApiError> {
        if let Some(name) = &heartbeat.assignor {
            let supported_assignors: Vec<&str> = self
                .topics
                .settings(&heartbeat.group_id)
                .assignors
                .iter()
                .map(|assignor| assignor.name())
                .collect();
            if !supported_assignors.contains(&&**name) {
                let reason = format!(
                    "ServerAssignor {name} is not supported. Supported assignors: {}.",
                    supported_assignors.join(", ")
                );
                return Err(ApiError::new(ErrorCode::UnsupportedAssignor, reason));
            }
        }
        let is_known = |text: &Name| {
            self.modern.groups.get(&heartbeat.group_id).is_some_and(|group| group.patterns.contains_key(text))
        };
        let new_regex = heartbeat.topic_regex.as_ref().filter(|text| !text.is_empty() && !is_known(text));
        new_regex.map_or(Ok(()), |text| patterns::compile(text).map(drop))
    }

    fn apply_consumer_heartbeat(
        &mut self,
        group: &mut ModernGroup,
        id: &Name,
        sender: &Sender<'_>,
        heartbeat: &ConsumerHeartbeat,
    ) -> Result<GroupHeartbeatResponse, ApiError> {
        let owned: Option<Units> =
            heartbeat.owned.as_ref().map(|list| to_units(list, UnitSource::Topic).collect());
        self.claim_or_check_instance_id(group, id, heartbeat.instance_id.as_deref(), heartbeat.member_epoch)?;
        group.add_member_or_check_epoch(id, heartbeat.member_epoch, owned.as_ref())?;
        let mut metadata = group.updated_member_metadata(
            id,
            sender,
            heartbeat.rack_id.as_ref(),
            heartbeat.rebalance_timeout_ms,
        );
        metadata.classic = None;
        metadata.instance_id = heartbeat.instance_id.clone().or(metadata.instance_id);
        metadata.assignor = heartbeat.assignor.clone().or(metadata.assignor);
        metadata.topic_regex =
            heartbeat.topic_regex.clone().or(metadata.topic_regex).filter(|text| !text.is_empty());
        if let Some(names) = &heartbeat.topic_names {
            metadata.subscribe(names);
        }
        group.resubscribe(id, metadata);
        self.match_topics(group, id, sender.visible_topics.as_deref());
        let has_changes = self.reconcile_member(group, id, owned.as_ref());
        // A client sends all fields again when it may have missed a response.
        let has_subscription = heartbeat.topic_names.is_some() || heartbeat.topic_regex.is_some();
        let is_full = heartbeat.rebalance_timeout_ms != -1 && has_subscription && owned.is_some();
        Ok(self.heartbeat_response(group, id, has_changes || is_full, heartbeat.member_epoch))
    }

    /// Lets a joining static member take over its instance id, and checks that any other one holds it.
    pub(super) fn claim_or_check_instance_id(
        &mut self,
        group: &mut ModernGroup,
        id: &Name,
        instance_id: Option<&str>,
        epoch: i32,
    ) -> Result<(), ApiError> {
        match instance_id {
            Some(instance_id) if epoch == 0 => self.replace_static_member(group, instance_id, id, false),
            Some(_) => Ok(group.find_member(id, instance_id).map(drop)?),
            None => Ok(()),
        }
    }

    /// Replaces the member that holds an instance id with a new member, which inherits the old member's
    /// current and target assignments. The old member must have left first. This is not required if either
    /// member uses the classic protocol, in which a member cannot leave temporarily.
    pub(super) fn replace_static_member(
        &mut self,
        group: &mut ModernGroup,
        instance_id: &str,
        id: &Name,
        is_classic: bool,
    ) -> Result<(), ApiError> {
        let Some(holder) = group.static_member_of(instance_id).filter(|holder| *holder != id).cloned() else {
            return Ok(());
        };
        let old_member = &group.members[&holder];
        if old_member.current.epoch != LEAVE_GROUP_STATIC_MEMBER_EPOCH
            && old_member.metadata.classic.is_none()
            && !is_classic
        {
            let reason =
                format!("Member {holder} has instance id {instance_id}, and has not left the group.");
            return Err(ApiError::new(ErrorCode::UnreleasedInstanceId, reason));
        }
        self.remove_member(group, id);
        if let Some(Member { metadata, target, current, unauthorized_topics, .. }) = group.remove(&holder) {
            group.insert(
                id,
                Member {
                    metadata,
                    target,
                    current: reserved_assignment(&current, 0),
                    unauthorized_topics,
                    ..Member::default()
                },
            );
        }
        Ok(())
    }

    /// Removes a member, or marks a static member as temporarily away.
    pub(super) fn leave(
        &mut self,
        group: &mut ModernGroup,
        id: &Name,
        instance_id: Option<&str>,
        epoch: i32,
    ) -> Result<GroupHeartbeatResponse, ApiError> {
        let member = group.find_member(id, instance_id)?;
        if epoch == LEAVE_GROUP_STATIC_MEMBER_EPOCH {
            let current = reserved_assignment(&member.current, LEAVE_GROUP_STATIC_MEMBER_EPOCH);
            group.set_current_assignment(id, current);
            self.set_rebalance_deadline(group, id, false);
        } else {
            self.remove_member(group, id);
        }
        Ok(GroupHeartbeatResponse {
            member_id: Some(id.clone()),
            member_epoch: epoch,
            ..GroupHeartbeatResponse::default()
        })
    }

    /// Builds a heartbeat response. The assignment is included only if the client may not have it yet.
    pub(super) fn heartbeat_response(
        &self,
        group: &ModernGroup,
        id: &Name,
        has_changes: bool,
        request_epoch: i32,
    ) -> GroupHeartbeatResponse {
        let current = &group.members[id].current;
        let includes_assignment = has_changes || request_epoch != current.epoch;
        GroupHeartbeatResponse {
            member_id: Some(id.clone()),
            member_epoch: current.epoch,
            heartbeat_interval_ms: self.heartbeat_interval_ms(group, id),
            assignment: includes_assignment.then(|| Assignment {
                topics: group_units_by_source(current.assigned.keys(), UnitSource::topic),
            }),
            ..GroupHeartbeatResponse::default()
        }
    }
}

/// Returns the assignment that is reserved for a static member's instance id while the member is away.
/// Partitions pending revocation are released.
fn reserved_assignment(current: &CurrentAssignment, epoch: i32) -> CurrentAssignment {
    CurrentAssignment {
        epoch,
        assigned: current.assigned.keys().map(|unit| (unit.clone(), 0)).collect(),
        ..CurrentAssignment::default()
    }
}

fn validate_heartbeat(heartbeat: &ConsumerHeartbeat, version: i16) -> Result<(), ApiError> {
    // In version 0 the coordinator generates the id of a new member.
    let needs_id = version > 0 || heartbeat.member_epoch != 0;
    require(!(needs_id && is_blank(Some(&heartbeat.member_id))), "MemberId can't be empty.")?;
    require(!is_blank(Some(&heartbeat.group_id)), "GroupId can't be empty.")?;
    require(!is_blank(heartbeat.instance_id.as_ref()), "InstanceId can't be empty.")?;
    require(!is_blank(heartbeat.rack_id.as_ref()), "RackId can't be empty.")?;
    check_metadata_size(heartbeat.topic_names.as_ref())?;
    match heartbeat.member_epoch {
        0 => {
            require(
                heartbeat.rebalance_timeout_ms != -1,
                "RebalanceTimeoutMs must be provided in first request.",
            )?;
            require(
                heartbeat.owned.as_ref().is_some_and(Vec::is_empty),
                "TopicPartitions must be empty when (re-)joining.",
            )?;
            let has_subscription = heartbeat.topic_names.is_some() || heartbeat.topic_regex.is_some();
            require(has_subscription, "A joining member must provide topic names or a regular expression.")
        }
        LEAVE_GROUP_STATIC_MEMBER_EPOCH => {
            require(heartbeat.instance_id.is_some(), "InstanceId can't be null.")
        }
        epoch => require(epoch >= LEAVE_GROUP_MEMBER_EPOCH, "MemberEpoch is invalid."),
    }
}
