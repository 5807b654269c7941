//! Members of a consumer group that uses the new protocol. They join, leave, pause and send wrong member
//! epochs.
//!
//! A member reads its assigned partitions until it revokes them, or until its lease expires. The lease is
//! shorter than the session timeout, and each accepted heartbeat renews it.
//!
//! The module checks that:
//!
//! - no two members read the same partition
//! - no coordinator forgets state that a member has seen
//! - each member has its share of the partitions at the end

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_core_coordinator::modern::FastHeartbeat;
use chronik_core_coordinator::{GroupResponse, RequestKind};
use chronik_core_shard::message::{Reply, Request};
use chronik_core_shard::{Event, Shard};
use chronik_net_codec::modern::{
    ConsumerHeartbeat, GroupHeartbeatResponse, ModernRequest, ModernResponse, Partitions,
};
use chronik_tests::groups::{describe_request, join_heartbeat};
use rand::Rng;

use super::PendingRequest;
use super::classic_members::{self, ClassicMember, ResponseEffect};
use super::requests::group_request;
use super::share_consumers::{PARTITIONS, REQUEST_TIMEOUT_MS, TOPIC};
use crate::checks::replicas::STALE_LEADER_US_MAX;
use crate::world::{Phase, World};

pub const GROUP: &str = "consumers";
/// Duration of a member's lease: the time for which it keeps reading after sending a heartbeat that was
/// accepted.
const LEASE_US: u64 = 2_000_000;
/// Session timeout. It exceeds the lease because a deposed coordinator may briefly accept heartbeats.
pub const SESSION_TIMEOUT_US: u64 = LEASE_US + STALE_LEADER_US_MAX;
/// Time within which the consumer group must be stable after the faults end. It allows for the sessions of
/// crashed members to expire, and for a few more heartbeats.
const STABLE_US_MAX: u64 = SESSION_TIMEOUT_US + 3_000_000;
/// Extra time for a group with classic members. A classic rebalance may wait one session timeout for a
/// crashed member to rejoin, and another for a SyncGroup from a member whose JoinGroup was left over.
const CLASSIC_REBALANCE_EXTRA_US: u64 = 2 * SESSION_TIMEOUT_US;
/// Length of the periods without membership changes. They alternate with periods of changes that are twice as
/// long, so that some faults happen while the consumer group is stable.
const IDLE_US: u64 = 200_000;

/// The members.
#[derive(Debug, Default)]
pub struct Consumers {
    all: [Consumer; 3],
    /// Highest member epoch that any member has received.
    max_member_epoch: i32,
    pub(crate) last_disruption_us: u64,
    was_stable: bool,
}

#[derive(Debug, Default)]
struct Consumer {
    /// Restart count, which is part of the member ID.
    restarts: u32,
    epoch: i32,
    assigned: BTreeSet<i32>,
    owned_partitions: BTreeSet<i32>,
    lease_ends_us: u64,
    paused_until_us: u64,
    has_request: bool,
    /// Whether the last heartbeat was accepted. If so, the next one omits unchanged fields.
    was_accepted: bool,
    /// Classic protocol state, if the member uses that protocol.
    classic: Option<ClassicMember>,
}

impl Consumer {
    /// Handles the acceptance of the heartbeat sent at `requested_us`.
    fn on_accepted(&mut self, assigned: Option<BTreeSet<i32>>, requested_us: u64, now_us: u64) {
        self.owned_partitions.retain(|_| now_us < self.lease_ends_us);
        if let Some(assigned) = assigned {
            self.assigned = assigned;
        }
        self.owned_partitions.extend(&self.assigned);
        self.lease_ends_us = requested_us + LEASE_US;
    }
}

/// A request to the consumer group's coordinator.
#[derive(Clone, Copy, Debug)]
pub enum ConsumerRequest {
    /// The heartbeat of this member.
    Heartbeat(usize),
    /// A heartbeat with an epoch that no member has.
    InvalidEpoch,
    /// A member leaves. The response is ignored.
    Leave,
    /// Describe the consumer group, which is known to have reached this epoch.
    Describe(i32),
}

impl World {
    /// Runs one action of a random member.
    pub(crate) fn consumer_step(&mut self) {
        let Some(topic_id) = self.share_topic_id() else { return };
        let (index, now_us) = (self.rng.random_range(0..self.consumers.all.len()), self.now_us());
        let may_change_membership = self.phase == Phase::Work && now_us / IDLE_US % 3 < 2;
        let action_roll = if may_change_membership { self.rng.random_range(0..30) } else { u32::MAX };
        let member = &mut self.consumers.all[index];
        if member.has_request || (now_us < member.paused_until_us && self.phase == Phase::Work) {
            return;
        }
        let mut heartbeat = ConsumerHeartbeat {
            member_epoch: member.epoch,
            ..join_heartbeat(GROUP, &format!("{index}-{}", member.restarts), TOPIC)
        };
        let classic = (self.plan.has_classic_members && self.rng.random_ratio(2, 3))
            .then(|| ClassicMember::new(self.rng.random()));
        let restarted_member = Consumer { restarts: member.restarts + 1, classic, ..Consumer::default() };
        let operation = match action_roll {
            // Keep this case rare, because a crashed or paused member blocks a classic rebalance for a whole
            // session timeout.
            0 if self.plan.has_classic_members && self.rng.random_ratio(29, 30) => return,
            0 if self.rng.random() => return *member = restarted_member,
            0 => return member.paused_until_us = now_us + self.rng.random_range(0..2 * SESSION_TIMEOUT_US),
            1..5 => {
                if let Some(classic) = std::mem::replace(member, restarted_member).classic {
                    return self.send_classic(ConsumerRequest::Leave, classic.leave_request());
                }
                heartbeat.member_epoch = -1;
                ConsumerRequest::Leave
            }
            5 => {
                heartbeat.member_epoch += 1_000;
                ConsumerRequest::InvalidEpoch
            }
            // Skip this check in runs with migrations, because a group that converts to the classic protocol
            // legitimately loses its epoch.
            6..10 if !self.plan.has_classic_members => {
                let operation =
                    PendingRequest::Consumer(ConsumerRequest::Describe(self.consumers.max_member_epoch));
                return self.send_modern_request(
                    operation,
                    ModernRequest::ConsumerGroupDescribe(describe_request(GROUP)),
                );
            }
            _ => {
                // The member may be slow to revoke a partition.
                member.owned_partitions.retain(|partition| {
                    now_us < member.lease_ends_us && (action_roll < 16 || member.assigned.contains(partition))
                });
                member.has_request = true;
                if let Some(classic) = &mut member.classic {
                    let request = classic.request(&mut member.owned_partitions);
                    return self.send_classic(ConsumerRequest::Heartbeat(index), request);
                }
                if member.was_accepted {
                    (heartbeat.rebalance_timeout_ms, heartbeat.topic_names) = (-1, None);
                }
                let row = Partitions {
                    of: topic_id,
                    partitions: member.owned_partitions.iter().copied().collect(),
                    epochs: None,
                };
                heartbeat.owned = Some(Vec::from_iter((member.epoch > 0).then_some(row)));
                ConsumerRequest::Heartbeat(index)
            }
        };
        self.send_modern_request(
            PendingRequest::Consumer(operation),
            ModernRequest::ConsumerGroupHeartbeat(heartbeat),
        );
    }

    /// Sends a request to the coordinator of the group that the request names.
    pub(crate) fn send_modern_request(&mut self, pending_request: PendingRequest, request: ModernRequest) {
        let request =
            if self.plan.has_streams_group { super::streams::to_streams_request(request) } else { request };
        let group = request.groups().remove(0);
        self.send_to_coordinator_of(&group, pending_request, RequestKind::Modern(Arc::new(request), None), 1);
    }

    fn send_classic(&mut self, operation: ConsumerRequest, kind: RequestKind) {
        self.send_to_coordinator_of(
            GROUP,
            PendingRequest::Consumer(operation),
            kind,
            classic_members::VERSION,
        );
    }

    pub(crate) fn send_to_coordinator_of(
        &mut self,
        group: &str,
        pending_request: PendingRequest,
        kind: RequestKind,
        version: i16,
    ) {
        match self.random_snapshot().and_then(|snapshot| self.coordinator(group, &snapshot)) {
            Some(target) => self.send_request(
                target,
                vec![target.group],
                13,
                pending_request,
                REQUEST_TIMEOUT_MS,
                group_request(target.group, kind, version),
            ),
            None => self.on_outcome_unknown(pending_request),
        }
    }

    pub(crate) fn on_consumer_outcome_unknown(&mut self, operation: ConsumerRequest) {
        if let ConsumerRequest::Heartbeat(index) = operation {
            let member = &mut self.consumers.all[index];
            (member.has_request, member.was_accepted) = (false, false);
        }
    }

    /// Checks a response. `is_stale` is true if another coordinator had already taken over.
    pub(crate) fn check_consumer_response(
        &mut self,
        operation: ConsumerRequest,
        requested_us: u64,
        reply: Reply,
        is_stale: bool,
    ) -> Result<(), String> {
        let Reply::Group(response) = reply else { return Err(format!("{reply:?}")) };
        let response = match (operation, *response) {
            (_, GroupResponse::Modern(response)) => response,
            (ConsumerRequest::Heartbeat(index), response) => {
                return self.on_classic_response(index, requested_us, response);
            }
            (ConsumerRequest::Leave, GroupResponse::LeaveGroup(_)) => return Ok(()),
            (_, response) => return Err(format!("{response:?}")),
        };
        match (operation, super::streams::to_consumer_response(response)) {
            (ConsumerRequest::Heartbeat(index), ModernResponse::ConsumerGroupHeartbeat(result)) => {
                self.on_heartbeat_response(index, requested_us, result, is_stale)
            }
            (ConsumerRequest::InvalidEpoch, ModernResponse::ConsumerGroupHeartbeat(result))
                if result.fault.is_none() =>
            {
                Err("a heartbeat with a wrong member epoch was accepted".into())
            }
            (ConsumerRequest::Describe(reported), ModernResponse::ConsumerGroupDescribe(all)) => {
                match &all.groups[0] {
                    group
                        if !is_stale
                            && [0, 69].contains(&group.fault.code)
                            && group.group_epoch < reported =>
                    {
                        Err(format!("the coordinator has lost epoch {reported}: {group:?}"))
                    }
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    /// Usually runs an extra step after a response, because a protocol migration takes many steps.
    pub(crate) fn maybe_run_extra_consumer_step(&mut self) {
        if self.plan.has_classic_members && self.phase == Phase::Work && self.rng.random_ratio(9, 10) {
            self.consumer_step();
        }
    }

    fn on_heartbeat_response(
        &mut self,
        index: usize,
        requested_us: u64,
        response: GroupHeartbeatResponse,
        is_stale: bool,
    ) -> Result<(), String> {
        let now_us = self.now_us();
        self.count(if response.fault.is_none() { "consumer heard" } else { "consumer refused" });
        let Consumers { all, max_member_epoch: epoch, .. } = &mut self.consumers;
        let member = &mut all[index];
        member.has_request = false;
        let was_full_heartbeat = !std::mem::replace(&mut member.was_accepted, response.fault.is_none());
        match response.fault.code {
            0 if was_full_heartbeat && response.assignment.is_none() && !self.plan.has_streams_group => {
                return Err(format!(
                    "{member:?} may have missed a response, but its assignment was not sent again"
                ));
            }
            0 => {
                let assigned = response
                    .assignment
                    .map(|assigned| assigned.topics.into_iter().flat_map(|row| row.partitions).collect());
                member.on_accepted(assigned, requested_us, now_us);
                member.epoch = response.member_epoch;
                *epoch = member.epoch.max(*epoch);
            }
            14..=16 => {}
            25 | 69 if now_us < member.lease_ends_us && !is_stale => {
                return Err(format!(
                    "the coordinator has forgotten a member whose lease is still valid: {member:?}"
                ));
            }
            25 | 69 | 110 => *member = Consumer { restarts: member.restarts, ..Consumer::default() },
            _ => {
                return Err(format!(
                    "the heartbeat got an error that is fatal for a client: {:?}",
                    response.fault
                ));
            }
        }
        self.check_exclusive_ownership()
    }

    fn on_classic_response(
        &mut self,
        index: usize,
        requested_us: u64,
        response: GroupResponse,
    ) -> Result<(), String> {
        if let GroupResponse::JoinGroup(joined) = &response
            && joined.error_code == 0
        {
            self.count(if joined.leader.is_empty() { "classic among new" } else { "classic among classic" });
        }
        let now_us = self.now_us();
        let member = &mut self.consumers.all[index];
        member.has_request = false;
        let classic = member.classic.as_mut().ok_or("a member of the new protocol got a classic response")?;
        if let ResponseEffect::Accepted(assigned) =
            classic.on_response(response, &mut member.owned_partitions)?
        {
            member.on_accepted(assigned, requested_us, now_us);
        }
        self.check_exclusive_ownership()
    }

    fn check_exclusive_ownership(&self) -> Result<(), String> {
        let (all, now_us) = (&self.consumers.all, self.now_us());
        let owned_partitions: Vec<&i32> = all
            .iter()
            .filter(|consumer| now_us < consumer.lease_ends_us)
            .flat_map(|consumer| &consumer.owned_partitions)
            .collect();
        if BTreeSet::from_iter(&owned_partitions).len() < owned_partitions.len() {
            Err(format!("a partition has two owners: {all:?}"))
        } else {
            Ok(())
        }
    }

    /// Returns whether every partition has an owner. Called after the faults have ended.
    pub(crate) fn poll_consumers_stable(&mut self) -> Result<bool, String> {
        let now_us = self.now_us();
        let Consumers { all, was_stable, last_disruption_us, .. } = &mut self.consumers;
        let assigned_counts = all
            .each_ref()
            .map(|consumer| if now_us < consumer.lease_ends_us { consumer.assigned.len() } else { 0 });
        *was_stable |= assigned_counts.iter().sum::<usize>() == PARTITIONS && !assigned_counts.contains(&0);
        if *was_stable {
            return Ok(true);
        }
        if now_us
            > *last_disruption_us
                + STABLE_US_MAX
                + if self.plan.has_classic_members { CLASSIC_REBALANCE_EXTRA_US } else { 0 }
        {
            return Err(format!("the consumer group does not become stable: {all:?}"));
        }
        self.consumer_step();
        Ok(false)
    }
}

/// Serves a heartbeat of a stable group without a shard step, as a connection's handler does. Returns the
/// call ID and the reply.
pub(crate) fn try_heartbeat_fast_path(shard: &mut Shard, event: &Event, now_ms: u64) -> Option<(u64, Reply)> {
    let Event::Request { call, request: Request::Group { partition, request } } = event else { return None };
    let RequestKind::Modern(heartbeat, _) = &request.kind else { return None };
    let response = shard.try_fast_heartbeat(
        *partition,
        &FastHeartbeat::of(heartbeat, &request.client_id, &request.client_host)?,
        now_ms,
    )?;
    Some((call.id, Reply::Group(Box::new(GroupResponse::Modern(response)))))
}
