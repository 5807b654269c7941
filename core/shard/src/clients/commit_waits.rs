//! Delays requests whose response depends on the end of a partition log (core/docs/safety.md, rule 33). With
//! write caching, a batch may be acknowledged *early*, that is, before it is committed. A later request must
//! see that batch, so it waits for the commit. Runs on the shard of the partition's leader.
//!
//! Invariant: a request waits only for the batches that were acknowledged before it arrived. It fails with a
//! retriable error if their commit takes too long.

use std::collections::BTreeMap;

use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{RaftGroupId, RaftIndex};

use crate::Timer;
use crate::clients::ClientRequests;
use crate::context::ShardContext;
use crate::message::{Call, Reply, Request};

/// Maximum wait for a commit, which normally takes milliseconds. A longer wait means that a disk has stalled,
/// and the client should retry.
const WAIT_MS_MAX: u64 = 1_000;

#[derive(Debug)]
struct DelayedRequest {
    request: Request,
    since_ms: u64,
    /// The entries that must be applied first.
    unapplied_entries: Vec<(RaftGroupId, RaftIndex)>,
}

/// The requests that wait for a commit.
#[derive(Debug, Default)]
pub(super) struct CommitWaits {
    /// Whether this shard has acknowledged any batch early since startup.
    pub(super) has_early_acks: bool,
    requests: BTreeMap<Call, DelayedRequest>,
}

impl CommitWaits {
    pub(super) fn count(&self) -> usize {
        self.requests.len()
    }

    /// Makes a delayed fetch return the available data as soon as it is served.
    pub(super) fn expedite(&mut self, call: Call) {
        if let Some(Request::Fetch(slice) | Request::FetchFrom { slice, .. }) =
            self.requests.get_mut(&call).map(|delayed| &mut delayed.request)
        {
            slice.max_wait_ms = 0;
        }
    }
}

impl ClientRequests {
    /// Delays a request until its response would include all acknowledged batches. Returns the request if it
    /// need not wait.
    pub(crate) fn delay_until_committed(
        &mut self,
        context: &mut ShardContext,
        call: Call,
        request: Request,
    ) -> Option<Request> {
        if !self.commit_waits.has_early_acks || is_planted(Bug::LatestBehindAcknowledged) {
            return Some(request);
        }
        let unapplied_entries = uncommitted_for(context, &request);
        if unapplied_entries.is_empty() {
            return Some(request);
        }
        if self.is_full(context) {
            context.reply(call, Reply::Unavailable);
            return None;
        }
        let since_ms = context.now.mono_ms;
        context.set_timer(since_ms + WAIT_MS_MAX, Timer::CommitWait(call));
        self.commit_waits.requests.insert(call, DelayedRequest { request, since_ms, unapplied_entries });
        None
    }

    /// Takes the requests whose entries are applied, or whose partitions are no longer led here.
    pub(crate) fn take_committed(&mut self, context: &mut ShardContext) -> Vec<(Call, Request)> {
        let is_applied = |(group, index): &mut (RaftGroupId, RaftIndex)| {
            let partition = context.partitions.get(group);
            partition.is_none_or(|partition| {
                partition.applied >= partition.early_acks.acks_all_index().min(*index)
            })
        };
        let mut calls = Vec::new();
        for (call, delayed) in &mut self.commit_waits.requests {
            while delayed.unapplied_entries.pop_if(is_applied).is_some() {}
            calls.extend(delayed.unapplied_entries.is_empty().then_some(*call));
        }
        let mut due = Vec::new();
        for call in calls {
            let Some(DelayedRequest { mut request, since_ms, .. }) = self.commit_waits.requests.remove(&call)
            else {
                continue;
            };
            context.timers.remove(&(since_ms + WAIT_MS_MAX, Timer::CommitWait(call)));
            if let Request::Fetch(slice) | Request::FetchFrom { slice, .. } = &mut request {
                let waited_ms = u32::try_from(context.now.mono_ms - since_ms).unwrap_or(u32::MAX);
                slice.max_wait_ms = slice.max_wait_ms.saturating_sub(waited_ms);
            }
            due.push((call, request));
        }
        due
    }

    pub(crate) fn commit_timed_out(&mut self, context: &mut ShardContext, call: Call) {
        if self.commit_waits.requests.remove(&call).is_some() {
            context.reply(call, Reply::Unavailable);
        }
    }
}

/// Returns the acknowledged but unapplied entries that the response to a request must include.
fn uncommitted_for(context: &ShardContext, request: &Request) -> Vec<(RaftGroupId, RaftIndex)> {
    let unapplied_entry = |group: RaftGroupId| {
        let partition = context.partitions.get(&group)?;
        let acked_index = partition.early_acks.acks_all_index();
        (acked_index > partition.applied).then_some((group, acked_index))
    };
    match request {
        Request::ListOffsets(queries) => {
            queries.iter().filter_map(|query| unapplied_entry(query.group)).collect()
        }
        Request::DeleteRecords { items, .. } => {
            items.iter().filter_map(|item| unapplied_entry(item.group)).collect()
        }
        Request::Producers(groups) => groups.iter().copied().filter_map(unapplied_entry).collect(),
        // Some clients stop reading when they reach the high watermark in a Fetch response, so that watermark
        // must cover all acknowledged batches.
        Request::Fetch(slice) | Request::FetchFrom { slice, .. } => {
            slice.items.iter().filter_map(|item| unapplied_entry(item.group)).collect()
        }
        _ => Vec::new(),
    }
}
