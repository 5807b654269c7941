//! Answers that must not be stale wait until the quorum has been heard (core/docs/safety.md, rule 22).
//!
//! Latest offsets, ends of epochs and everything that a group coordinator says are true only where this
//! replica still leads. Between two words of its quorum it cannot know: another may lead since. So such a
//! question is served at once while a quorum has answered within an election timeout, and otherwise after the
//! answer to a heartbeat sent for it. A node that slept therefore answers nothing from before its sleep, and
//! a leader at rest asks first.
//!
//! Every question comes out again: Raft tells of the contact or of the loss of leadership, whichever comes
//! first, within two election timeouts. Questions about a group stay in order.

use std::collections::{BTreeMap, BTreeSet};

use chronik_wal::types::RaftGroupId;

use crate::shard::clients::ClientRequests;
use crate::shard::context::ShardContext;
use crate::shard::message::{Call, Reply, Request};

/// A question that waits, and for the quorums of which groups.
#[derive(Debug)]
struct Waiting {
    call: Call,
    request: Request,
    missing: BTreeSet<RaftGroupId>,
}

/// The questions that wait.
#[derive(Debug, Default)]
pub struct Contacts {
    waiting: BTreeMap<u64, Waiting>,
    by_group: BTreeMap<RaftGroupId, BTreeSet<u64>>,
}

impl Contacts {
    /// How many wait.
    pub(crate) fn count(&self) -> usize {
        self.waiting.len()
    }
}

impl ClientRequests {
    /// Keeps a question until its quorums are heard; gives it back when that is so already.
    pub(crate) fn until_contact(
        &mut self,
        context: &mut ShardContext,
        call: Call,
        request: Request,
    ) -> Option<Request> {
        let missing = self.without_contact(context, &request);
        if missing.is_empty() {
            return Some(request);
        }
        match self.is_full(context) {
            true => context.reply(call, Reply::Unavailable),
            false => self.wait_for_contact(context, call, request, missing),
        }
        None
    }

    /// Serves the request once the quorums of these groups are heard, or it is known that they will not be.
    pub(crate) fn wait_for_contact(
        &mut self,
        context: &mut ShardContext,
        call: Call,
        request: Request,
        missing: BTreeSet<RaftGroupId>,
    ) {
        let number = context.number();
        for group in &missing {
            self.contacts.by_group.entry(*group).or_default().insert(number);
            context.driver.ask_quorum(*group);
        }
        self.contacts.waiting.insert(number, Waiting { call, request, missing });
    }

    fn without_contact(&self, context: &ShardContext, request: &Request) -> BTreeSet<RaftGroupId> {
        let lacks =
            |group: &RaftGroupId| self.contacts.by_group.contains_key(group) || context.lacks_contact(*group);
        match request {
            Request::ListOffsets(queries) => queries.iter().map(|query| query.group).filter(lacks).collect(),
            // Another leader may have what is to be deleted: out of range is final.
            Request::DeleteRecords { items, .. } => {
                items.iter().map(|item| item.group).filter(lacks).collect()
            }
            Request::EpochEnd(queries) => queries.iter().map(|query| query.group).filter(lacks).collect(),
            Request::Producers(groups) => groups.iter().copied().filter(lacks).collect(),
            Request::Group { partition, .. } => [*partition].into_iter().filter(lacks).collect(),
            _ => BTreeSet::new(),
        }
    }

    /// The numbers of the questions that wait for this group's quorum.
    pub(crate) fn waiting_for(&mut self, group: RaftGroupId) -> BTreeSet<u64> {
        self.contacts.by_group.remove(&group).unwrap_or_default()
    }

    /// Gives a question back when it waits for no other quorum than this one.
    pub(crate) fn take_heard(&mut self, number: u64, group: RaftGroupId) -> Option<(Call, Request)> {
        let waiting = self.contacts.waiting.get_mut(&number)?;
        waiting.missing.remove(&group);
        if !waiting.missing.is_empty() {
            return None;
        }
        let Waiting { call, request, .. } = self.contacts.waiting.remove(&number)?;
        Some((call, request))
    }
}
