//! Serves ShareFetch and ShareAcknowledge on the shard that leads the partitions. A pending request has one
//! *row* per partition.
//!
//! ```text
//! acknowledge ─▶ acquire, or wait for records ─▶ result is final ─▶ wait until the window state is committed ─▶ reply
//! ```
//! Invariant: every request is answered at most `share.coordinator.write.timeout.ms` after its result is
//! final.

use chronik_core_coordinator::Name;
use chronik_core_coordinator::share::window::{Acquisition, Holder, Window, not_acquired};
use chronik_net_codec::modern::{Delivery, PartitionLeader};
use chronik_net_codec::{ApiError, ErrorCode};
use chronik_wal::planted::{Bug, is_planted};

use super::reading::ResponseBatches;
use super::state::SharePartition;
use super::{ShareFetchParams, ShareItem, ShareLeaders, ShareRequest, ShareSlice};
use crate::Timer;
use crate::context::ShardContext;
use crate::message::{Call, Reply};

/// If a request has nothing to return and some of its windows are still being loaded from their coordinators,
/// it waits this much longer than its maximum wait.
const WINDOW_LOAD_WAIT_MS: u64 = 500;
/// Retry delay when another shard briefly holds a fetch's budget.
const BUDGET_RETRY_MS: u64 = 5;

/// A request that is not answered yet.
pub(super) struct PendingShareRequest {
    call: Call,
    holder: Holder,
    partitions: Vec<ShareRequestPartition>,
    /// The fetch parameters; `None` once the request acquires no more records.
    fetch_params: Option<ShareFetchParams>,
    wait_ends_ms: u64,
    deadline_ms: u64,
    retry_at_ms: u64,
    timer_ms: u64,
}

struct ShareRequestPartition {
    item: ShareItem,
    /// The number of the row's window; 0 if it has none.
    window_number: u64,
    /// The window version that must be committed before the reply.
    required_version: u64,
    delivery: Delivery,
}

impl ShareRequestPartition {
    /// Fails the row, discarding its results.
    fn fail(&mut self, context: &ShardContext, error: ErrorCode) {
        (self.window_number, self.required_version) = (0, 0);
        self.delivery = Delivery::rejected(error, self.item.is_fetched, !self.item.acknowledged.is_empty());
        if let Some(hint) = context.leader_hint(self.item.partition) {
            self.delivery.leader = PartitionLeader { node_id: hint.node.0, epoch: hint.epoch.0 };
        }
    }
}

impl ShareLeaders {
    /// Handles a request from a connection's shard.
    pub(crate) fn request(&mut self, context: &mut ShardContext, call: Call, request: ShareRequest) {
        match request {
            ShareRequest::Serve(_) if self.pending.len() >= context.limits.pending_max => {
                context.reply(call, Reply::Unavailable)
            }
            ShareRequest::Serve(slice) => self.serve(context, call, slice),
            ShareRequest::Now(call) => {
                if let Some((&number, pending)) =
                    self.pending.iter_mut().rev().find(|(_, pending)| pending.call == call)
                {
                    pending.fetch_params = None;
                    self.advance(context, number, false);
                }
            }
            ShareRequest::Release(group, holder) => self.release(&group, &holder),
        }
    }

    fn serve(&mut self, context: &mut ShardContext, call: Call, slice: ShareSlice) {
        let ShareSlice { group, holder, items, wish: fetch_params } = slice;
        let (number, mut request_partitions) = (context.allocate_number(), Vec::with_capacity(items.len()));
        for item in items {
            let mut request_partition = ShareRequestPartition {
                item,
                window_number: 0,
                required_version: 0,
                delivery: Delivery::empty(),
            };
            match self.open(context, request_partition.item.partition, &group) {
                Ok(window) => {
                    request_partition.window_number = window;
                    self.acknowledge(context, number, &holder, &mut request_partition);
                }
                Err(error) => request_partition.fail(context, error),
            }
            request_partitions.push(request_partition);
        }
        let wait_ends_ms =
            context.now.mono_ms + fetch_params.as_ref().map_or(0, |fetch_params| fetch_params.max_wait_ms);
        let deadline_ms = wait_ends_ms + write_timeout_ms(context);
        // A request that has windows is processed when those windows run, so that older requests come first.
        // A request without any window is processed immediately.
        let has_no_windows =
            request_partitions.iter().all(|request_partition| request_partition.window_number == 0);
        self.pending.insert(
            number,
            PendingShareRequest {
                call,
                holder,
                partitions: request_partitions,
                fetch_params,
                wait_ends_ms,
                deadline_ms,
                retry_at_ms: 0,
                timer_ms: 0,
            },
        );
        if has_no_windows {
            self.advance(context, number, false);
        }
    }

    fn acknowledge(
        &mut self,
        context: &mut ShardContext,
        request: u64,
        holder: &Holder,
        request_partition: &mut ShareRequestPartition,
    ) {
        let Some(share_partition) = self.partitions.get_mut(&request_partition.window_number) else { return };
        self.dirty_windows.insert(request_partition.window_number);
        share_partition.waiting_requests.insert(request);
        share_partition.last_used_ms = context.now.mono_ms;
        // The reply waits at least for version 1 of the window, which stores the start offset.
        request_partition.required_version = 1;
        if request_partition.item.is_new {
            // Force a write. The coordinator's response shows whether an administrator moved the start offset
            // while the share group was empty.
            share_partition.window.iter_mut().for_each(Window::mark_dirty);
            // Stop the fetches of the member's older sessions, because the client may never read their
            // responses.
            for other in &share_partition.waiting_requests {
                if let Some(older) =
                    self.pending.get_mut(other).filter(|older| older.holder.member == holder.member)
                {
                    older.fetch_params = None;
                }
            }
        }
        let batches = &request_partition.item.acknowledged;
        if batches.is_empty() {
            return;
        }
        share_partition.refresh_window(context);
        let window = share_partition.window.as_mut().ok_or_else(not_acquired);
        match window.and_then(|window| {
            window.acknowledge(&holder.member, batches, context.now.mono_ms).map(|()| window.version())
        }) {
            Ok(version) => request_partition.required_version = version,
            Err(error) => return request_partition.delivery.acknowledge_fault = error,
        }
        for batch in batches {
            let records_per_type =
                if batch.types.len() == 1 { batch.last_offset.abs_diff(batch.first_offset) + 1 } else { 1 };
            batch.types.iter().for_each(|kind| self.stats.acknowledged[*kind as usize] += records_per_type);
        }
    }

    fn release(&mut self, group: &Name, ended_holder: &Holder) {
        let is_ended =
            |holder: &Holder| holder.member == ended_holder.member && holder.session <= ended_holder.session;
        for share_partition in
            self.partitions.values_mut().filter(|share_partition| share_partition.key.group == *group)
        {
            for request in &share_partition.waiting_requests {
                let Some(pending) = self.pending.get_mut(request).filter(|pending| is_ended(&pending.holder))
                else {
                    continue;
                };
                pending.fetch_params = None;
                let request_partitions = pending
                    .partitions
                    .iter_mut()
                    .filter(|request_partition| request_partition.window_number == share_partition.number);
                request_partitions.for_each(|request_partition| {
                    release_acquired(&mut share_partition.window, &pending.holder, request_partition)
                });
            }
            share_partition.window.iter_mut().for_each(|window| window.release(|holder, _| is_ended(holder)));
            self.dirty_windows.insert(share_partition.number);
        }
    }

    /// Advances a request as far as possible. `has_records` means that records may be available for it.
    pub(super) fn advance(&mut self, context: &mut ShardContext, number: u64, has_records: bool) {
        let Some(mut pending) = self.pending.remove(&number) else { return };
        let now_ms = context.now.mono_ms;
        if let Some(fetch_params) = pending.fetch_params.take() {
            let is_wait_over = now_ms >= pending.wait_ends_ms || fetch_params.min_bytes == 0;
            let is_due =
                is_wait_over || (has_records && self.has_min_bytes(context, &pending, &fetch_params));
            let should_retry =
                is_due && !fetch_params.only_waits && self.acquire(context, &mut pending, &fetch_params);
            let is_wait_over = is_wait_over || (is_due && fetch_params.only_waits);
            let has_changes = pending
                .partitions
                .iter()
                .any(|request_partition| request_partition.delivery.has_records_or_error());
            pending.fetch_params = (!has_changes && (!is_wait_over || should_retry)).then_some(fetch_params);
        }
        if pending.fetch_params.is_none() {
            pending.deadline_ms = pending.deadline_ms.min(now_ms + write_timeout_ms(context));
        }
        // A partition whose coordinator is unavailable must not delay the others.
        let load_deadline_ms = pending.wait_ends_ms + WINDOW_LOAD_WAIT_MS;
        let waits_for_all = now_ms < load_deadline_ms
            && !pending
                .partitions
                .iter()
                .any(|request_partition| request_partition.delivery.has_records_or_error());
        let mut awaited = pending.partitions.iter().filter(|request_partition| {
            waits_for_all
                || !(request_partition.item.acknowledged.is_empty()
                    && request_partition.delivery.acquired.is_empty())
        });
        if now_ms >= pending.deadline_ms
            || (pending.fetch_params.is_none()
                && awaited.all(|request_partition| self.is_durable(request_partition)))
        {
            return self.finish(context, number, pending);
        }
        let deadlines_ms = [pending.retry_at_ms, pending.wait_ends_ms, load_deadline_ms];
        let due_ms =
            deadlines_ms.into_iter().filter(|at_ms| *at_ms > now_ms).fold(pending.deadline_ms, u64::min);
        if pending.timer_ms != due_ms {
            context.timers.remove(&(std::mem::replace(&mut pending.timer_ms, due_ms), Timer::Share(number)));
            context.set_timer(due_ms, Timer::Share(number));
        }
        self.pending.insert(number, pending);
    }

    fn has_min_bytes(
        &self,
        context: &ShardContext,
        pending: &PendingShareRequest,
        fetch_params: &ShareFetchParams,
    ) -> bool {
        let fetched = pending.partitions.iter().filter(|request_partition| request_partition.item.is_fetched);
        let ready = fetched.filter_map(|request_partition| {
            Some(
                self.partitions
                    .get(&request_partition.window_number)?
                    .bytes_ready(context, fetch_params.min_bytes),
            )
        });
        fetch_params.min_bytes <= 1 || ready.sum::<usize>() >= fetch_params.min_bytes
    }

    /// Acquires records for a request. Returns true if the request should try again later, because a file
    /// read is running, a window is still loading, or another shard holds the budget.
    fn acquire(
        &mut self,
        context: &mut ShardContext,
        pending: &mut PendingShareRequest,
        fetch_params: &ShareFetchParams,
    ) -> bool {
        let Some((mut records_left, mut bytes_left)) = fetch_params.budget.take() else {
            pending.retry_at_ms = context.now.mono_ms + BUDGET_RETRY_MS;
            return true;
        };
        let mut is_response_empty = true;
        let (mut is_reading, mut is_loading) = (false, false);
        for request_partition in pending.partitions.iter_mut().filter(|request_partition| {
            request_partition.item.is_fetched && request_partition.delivery.fault.is_none()
        }) {
            let Some(share_partition) = self
                .partitions
                .get_mut(&request_partition.window_number)
                .filter(|share_partition| records_left > 0 && share_partition.is_leader(context))
            else {
                continue;
            };
            let version = |share_partition: &SharePartition| {
                share_partition.window.as_ref().map(|window| window.version())
            };
            let before = version(share_partition);
            share_partition.refresh_window(context);
            let (holder, until_ms) =
                (&pending.holder, context.now.mono_ms + share_partition.settings(context).lock_ms);
            let mut acquisition = Acquisition {
                holder,
                until_ms,
                left: records_left,
                is_exact: fetch_params.is_exact,
                range_records: fetch_params.range_records,
                acquired: Vec::new(),
            };
            let mut response_batches = ResponseBatches {
                batches: &mut request_partition.delivery.records.0,
                bytes_left: &mut bytes_left,
                is_response_empty,
            };
            share_partition.acquire(context, &mut acquisition, &mut response_batches, !is_reading);
            (records_left, is_response_empty) = (acquisition.left, response_batches.is_response_empty);
            is_reading |= share_partition.pending_read.is_some();
            is_loading |= share_partition.window.is_none();
            if version(share_partition) != before {
                self.dirty_windows.insert(request_partition.window_number);
            }
            if std::mem::take(&mut share_partition.has_remote_read_failed) && acquisition.acquired.is_empty()
            {
                request_partition.delivery.fault = ErrorCode::KafkaStorageError.into();
            }
            if !acquisition.acquired.is_empty() {
                (request_partition.delivery.acquired, request_partition.required_version) =
                    (acquisition.acquired, version(share_partition).unwrap_or(0));
            }
        }
        fetch_params.budget.put_back(records_left, bytes_left);
        is_reading || (is_loading && context.now.mono_ms < pending.wait_ends_ms + WINDOW_LOAD_WAIT_MS)
    }

    fn is_durable(&self, request_partition: &ShareRequestPartition) -> bool {
        self.partitions.get(&request_partition.window_number).is_none_or(|share_partition| {
            share_partition.durable_version >= request_partition.required_version
        }) || is_planted(Bug::ShareAnsweredEarly)
    }

    fn finish(&mut self, context: &mut ShardContext, number: u64, mut pending: PendingShareRequest) {
        context.timers.remove(&(pending.timer_ms, Timer::Share(number)));
        for request_partition in &mut pending.partitions {
            let is_durable = self.is_durable(request_partition);
            let Some(share_partition) = self.partitions.get_mut(&request_partition.window_number) else {
                continue;
            };
            share_partition.waiting_requests.remove(&number);
            if !is_durable {
                release_acquired(&mut share_partition.window, &pending.holder, request_partition);
                self.dirty_windows.insert(request_partition.window_number);
                if !request_partition.item.acknowledged.is_empty()
                    && request_partition.delivery.acknowledge_fault.is_none()
                {
                    let reason = "The share coordinator did not respond in time. The acknowledgement may or may not \
                         take effect.";
                    request_partition.delivery.acknowledge_fault =
                        ApiError::new(ErrorCode::RequestTimedOut, reason);
                }
            }
            let counts = request_partition
                .delivery
                .acquired
                .iter()
                .map(|range| range.last_offset.abs_diff(range.first_offset) + 1);
            self.stats.delivered += counts.sum::<u64>();
        }
        context.reply(
            pending.call,
            Reply::Share(
                pending.partitions.into_iter().map(|request_partition| request_partition.delivery).collect(),
            ),
        );
    }

    /// Fails a request's rows for a closed window. Acknowledgements that are already committed still succeed.
    pub(super) fn on_window_closed(
        &mut self,
        context: &mut ShardContext,
        request: u64,
        closed: &SharePartition,
        error: ErrorCode,
    ) {
        for request_partition in self.request_partitions_of(request, closed.number) {
            if request_partition.required_version <= closed.durable_version
                && request_partition.delivery.acknowledge_fault.is_none()
            {
                request_partition.item.acknowledged.clear();
            }
            request_partition.fail(context, error);
        }
        self.advance(context, request, false);
    }

    pub(super) fn on_read_failed(&mut self, request: u64, window: u64, error: ErrorCode) {
        let empty = self.request_partitions_of(request, window).filter(|request_partition| {
            request_partition.item.is_fetched && request_partition.delivery.acquired.is_empty()
        });
        empty.for_each(|request_partition| request_partition.delivery.fault = error.into());
    }

    fn request_partitions_of(
        &mut self,
        request: u64,
        window: u64,
    ) -> impl Iterator<Item = &mut ShareRequestPartition> {
        self.pending
            .get_mut(&request)
            .into_iter()
            .flat_map(|pending| &mut pending.partitions)
            .filter(move |request_partition| request_partition.window_number == window)
    }
}

/// Releases the records that were acquired for a row, because they will not be delivered.
fn release_acquired(
    window: &mut Option<Window>,
    holder: &Holder,
    request_partition: &mut ShareRequestPartition,
) {
    request_partition.delivery.records.0.clear();
    let acquired = std::mem::take(&mut request_partition.delivery.acquired);
    window.iter_mut().for_each(|window| window.release_undelivered(holder, &acquired));
}

fn write_timeout_ms(context: &ShardContext) -> u64 {
    context.config.share_coordinator_write_timeout_ms.unsigned_abs().into()
}
