//! Delays requests whose responses must not be stale until the leader has quorum contact
//! (core/docs/safety.md, rule 22).
//!
//! Latest offsets, epoch end offsets and all group coordinator responses are correct only if this replica is
//! still the leader. Another replica may have taken over since the quorum last responded. A request of these
//! kinds is therefore served immediately only if a quorum has responded within the last election timeout.
//! Otherwise the leader sends a heartbeat, and serves the request after a quorum has responded to that
//! heartbeat. As a result, a node that was suspended never answers from its old state, and a quiescent leader
//! contacts its quorum first.
//!
//! No request waits indefinitely: Raft reports either quorum contact or the loss of leadership within two
//! election timeouts. Requests for the same Raft group stay in order.

use std::collections::{BTreeMap, BTreeSet};

use chronik_wal::types::RaftGroupId;

use crate::clients::ClientRequests;
use crate::context::ShardContext;
use crate::message::{Call, Reply, Request};

/// A waiting request, and the Raft groups whose quorum contact it still needs.
#[derive(Debug)]
struct WaitingRequest {
    call: Call,
    request: Request,
    unconfirmed_groups: BTreeSet<RaftGroupId>,
}

/// The requests that wait for quorum contact.
#[derive(Debug, Default)]
pub struct QuorumWaits {
    waiting: BTreeMap<u64, WaitingRequest>,
    by_group: BTreeMap<RaftGroupId, BTreeSet<u64>>,
}

impl QuorumWaits {
    /// Returns the number of waiting requests.
    pub(crate) fn count(&self) -> usize {
        self.waiting.len()
    }
}

impl ClientRequests {
    /// Delays a request until all its Raft groups have quorum contact. Returns the request if it need not
    /// wait.
    pub(crate) fn delay_until_quorum_contact(
        &mut self,
        context: &mut ShardContext,
        call: Call,
        request: Request,
    ) -> Option<Request> {
        let unconfirmed_groups = self.groups_without_contact(context, &request);
        if unconfirmed_groups.is_empty() {
            return Some(request);
        }
        match self.is_full(context) {
            true => context.reply(call, Reply::Unavailable),
            false => self.wait_for_quorum_contact(context, call, request, unconfirmed_groups),
        }
        None
    }

    /// Queues the request until each of these Raft groups has quorum contact or has lost leadership.
    pub(crate) fn wait_for_quorum_contact(
        &mut self,
        context: &mut ShardContext,
        call: Call,
        request: Request,
        unconfirmed_groups: BTreeSet<RaftGroupId>,
    ) {
        let number = context.allocate_number();
        for group in &unconfirmed_groups {
            self.quorum_waits.by_group.entry(*group).or_default().insert(number);
            context.driver.request_quorum_check(*group);
        }
        self.quorum_waits.waiting.insert(number, WaitingRequest { call, request, unconfirmed_groups });
    }

    fn groups_without_contact(&self, context: &ShardContext, request: &Request) -> BTreeSet<RaftGroupId> {
        let lacks_contact = |group: &RaftGroupId| {
            self.quorum_waits.by_group.contains_key(group) || context.lacks_quorum_contact(*group)
        };
        match request {
            Request::ListOffsets(queries) => {
                queries.iter().map(|query| query.group).filter(lacks_contact).collect()
            }
            // A stale leader would return OFFSET_OUT_OF_RANGE for records that only a newer leader has, and
            // clients do not retry that error.
            Request::DeleteRecords { items, .. } => {
                items.iter().map(|item| item.group).filter(lacks_contact).collect()
            }
            Request::EpochEnd(queries) => {
                queries.iter().map(|query| query.group).filter(lacks_contact).collect()
            }
            Request::Producers(groups) => groups.iter().copied().filter(lacks_contact).collect(),
            Request::Group { partition, .. } => [*partition].into_iter().filter(lacks_contact).collect(),
            _ => BTreeSet::new(),
        }
    }

    /// Takes the numbers of the requests that wait for this Raft group's quorum.
    pub(crate) fn take_quorum_waiters(&mut self, group: RaftGroupId) -> BTreeSet<u64> {
        self.quorum_waits.by_group.remove(&group).unwrap_or_default()
    }

    /// Records that a request no longer waits for this Raft group. Removes and returns the request if it
    /// waits for no other Raft group.
    pub(crate) fn take_confirmed(&mut self, number: u64, group: RaftGroupId) -> Option<(Call, Request)> {
        let waiting = self.quorum_waits.waiting.get_mut(&number)?;
        waiting.unconfirmed_groups.remove(&group);
        if !waiting.unconfirmed_groups.is_empty() {
            return None;
        }
        let WaitingRequest { call, request, .. } = self.quorum_waits.waiting.remove(&number)?;
        Some((call, request))
    }
}
