//! The fast path for steady-state heartbeats, in which the member reports nothing new and its group has not
//! changed. The vast majority of heartbeats are of this kind.
//!
//! Invariant: such a heartbeat extends one session and changes nothing else. It produces no record and no
//! action, and does not move any timer earlier, so it needs no shard step. Its response is identical to the
//! one that the regular path would send.

use std::sync::Arc;

use chronik_net_codec::modern::{
    ConsumerHeartbeat, GroupHeartbeatResponse, ModernRequest, ModernResponse, ShareHeartbeat,
};

use super::Kind;
use super::member::{Member, ReconciliationState};
use crate::{GroupCoordinator, Name};

/// A consumer or share group heartbeat that contains no subscription and no settings.
#[derive(Debug)]
pub struct FastHeartbeat<'a> {
    /// The group id.
    pub group_id: &'a Name,
    kind: Kind,
    member_id: &'a Name,
    epoch: i32,
    instance_id: &'a Option<Name>,
    rack_id: &'a Option<Name>,
    client_id: &'a str,
    client_host: &'a str,
}

impl<'a> FastHeartbeat<'a> {
    /// Returns the request as a renewal, or `None` if it does not qualify.
    #[must_use]
    pub fn of(request: &'a ModernRequest, client_id: &'a str, client_host: &'a str) -> Option<Self> {
        let (kind, group_id, member_id, &epoch, instance_id, rack_id) = match request {
            ModernRequest::ConsumerGroupHeartbeat(ConsumerHeartbeat {
                group_id,
                member_id,
                member_epoch: epoch @ 1..,
                instance_id,
                rack_id,
                rebalance_timeout_ms: -1,
                topic_names: None,
                topic_regex: None,
                assignor: None,
                owned: _,
            }) => (Kind::Consumer, group_id, member_id, epoch, instance_id, rack_id),
            ModernRequest::ShareGroupHeartbeat(ShareHeartbeat {
                group_id,
                member_id,
                member_epoch: epoch @ 1..,
                rack_id,
                topic_names: None,
            }) => (Kind::Share, group_id, member_id, epoch, &None, rack_id),
            _ => return None,
        };
        Some(Self { group_id, kind, member_id, epoch, instance_id, rack_id, client_id, client_host })
    }

    /// Whether the heartbeat matches the member's stored state and the member has no pending changes.
    fn matches_member(&self, Member { metadata, current, .. }: &Member) -> bool {
        (current.epoch, current.state) == (self.epoch, ReconciliationState::Stable)
            && metadata.classic.is_none()
            // The topics that an expression matches depend on the member's permissions.
            && metadata.topic_regex.is_none()
            && (self.instance_id.is_none() || *self.instance_id == metadata.instance_id)
            && (self.rack_id.is_none() || *self.rack_id == metadata.rack_id)
            && (&*metadata.client_id, &*metadata.client_host) == (self.client_id, self.client_host)
    }
}

impl GroupCoordinator {
    /// Renews a session and returns the response, which may be sent immediately. Returns `None` without
    /// changing anything if the heartbeat needs the regular path.
    pub fn try_fast_heartbeat(
        &mut self,
        heartbeat: &FastHeartbeat<'_>,
        now_ms: u64,
    ) -> Option<ModernResponse> {
        let &FastHeartbeat { group_id, kind, member_id, epoch, .. } = heartbeat;
        if self.modern.last_append.is_some_and(|token| self.in_flight.contains_key(&token)) {
            return None;
        }
        let group = self.modern.groups.get_mut(group_id).filter(|group| {
            (group.kind, group.epoch, group.target_epoch) == (kind, epoch, epoch)
                && group.checked_topics_version == Some(self.modern.topics_version)
                && group.fast_heartbeats_until_ms <= now_ms
                && !group.share_topics.values().any(|topic| topic.is_changing())
                && Arc::ptr_eq(&group.settings, &self.topics.settings(group_id))
        })?;
        let session_deadline_ms = now_ms + group.limits().session_timeout_ms;
        let heartbeat_interval_ms = group.limits().heartbeat_interval_ms.try_into().ok()?;
        let member = group.members.get_mut(member_id).filter(|member| {
            heartbeat.matches_member(member)
                && member.timer_ms.is_some_and(|timer_ms| timer_ms <= session_deadline_ms)
        })?;
        member.session_deadline_ms = session_deadline_ms;
        let response = GroupHeartbeatResponse {
            member_id: Some(member_id.clone()),
            member_epoch: epoch,
            heartbeat_interval_ms,
            ..GroupHeartbeatResponse::default()
        };
        Some(match kind {
            Kind::Share => ModernResponse::ShareGroupHeartbeat(response),
            _ => ModernResponse::ConsumerGroupHeartbeat(response),
        })
    }
}
