//! One shard step. A step handles the effects of all pending events together, and results in one
//! round of Raft ready handling, one WAL write and one batch of replies.
//!
//! ```text
//! timers, stalled produce ─▶ Raft ready ─▶ apply committed ─▶ coordinators, fetches ─▶ write-behind, recycling ─▶ WAL write
//!                               ▲────────────── new proposals ───────────────┘
//! ```
//! Group commit needs no timer: while one WAL write is in flight, the data for the next one accumulates. Only
//! write caching and throttling (`CommitPacing`) delay a write.

use chronik_core_config::io::IoConfig;
use chronik_core_metadata::image;
use chronik_net_codec::peer_protocol::RECOVERY_FROM;
use chronik_raft::driver::{DriverOutput, Installed, Outgoing};
use chronik_raft::leadership::Leadership;
use chronik_wal::entry::{EntryKind, LogEntry};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::producer_state::ProducerTable;
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId, RaftIndex};

use super::{Job, JobOwner, Now, Shard, Timer};
use crate::partition::apply::Applied;
use crate::partition::early_acks::EarlyAcks;
use crate::partition::{Waiter, WaiterKind, producer_limits};
use crate::storage::fill_snapshot_producer_state;

/// Maximum number of Raft ready passes per step. Remaining work waits for the next step, so that no step
/// blocks the executor for long.
const READY_PASSES_MAX: usize = 8;

/// Interval of the periodic tasks. A renamed file is unlinked at most this long after its deletion delay
/// expires.
pub(crate) const PERIODIC_TASKS_EVERY_MS: u64 = 1_000;

/// Minimum interval between WAL writes that hold only cached batches. Each write costs as much CPU as a
/// hundred small records.
const CACHED_WRITE_EVERY_MS: u64 = 1;

/// A WAL write of this size is not delayed for throttling, because cloud volumes count a larger one as several.
const PACED_BYTES_MAX: usize = 256 << 10;

/// Size of the backups after which a step encodes no further one. The others are still due a second later.
const BACKUP_BYTES_PER_STEP: usize = 256 << 10;

impl Shard {
    /// Runs one shard step, which does the work that earlier events have triggered. Returns true if more work
    /// is ready immediately.
    pub fn step(&mut self, now: Now) -> bool {
        self.context.now = now;
        // ORDER: replay missed ticks before anything is answered or expires, so that a leader that was
        // suspended steps down (core/docs/safety.md, rule 22).
        self.context.driver.tick(now.mono_ms);
        self.detect_pause();
        self.clients.acknowledge_local(&mut self.context);
        self.fire_timers();
        self.context.resume_leaders();
        self.clients.retry_held(&mut self.context);
        self.clients.start_next_validation(&mut self.context);
        self.clients.retry_stalled(&mut self.context);
        self.coordinators.retry_appends();
        let waits_for_commits = self.clients.waits_for_capacity() && !self.context.has_space_to_produce();
        let has_more_to_create = self.create_partitions();
        let mut has_more_work = true;
        let visits_before = self.context.driver.counters().visits;
        for _ in 0..READY_PASSES_MAX {
            let mut output = DriverOutput::default();
            has_more_work = self.context.driver.run_ready(&mut self.context.wal, &mut output);
            self.context.memory.proposed_bytes = 0;
            self.handle_output(output);
            self.run_coordinators();
            if self.controller.is_some() {
                self.report_leaders();
            }
            let is_image_in_progress = self.storage.is_being_reset(RaftGroupId::METADATA);
            self.with_controller(|controller, context| controller.run(context, is_image_in_progress));
            // New proposals from coordinators and the controller must be handled in this step, because
            // nothing else would wake the shard for them.
            has_more_work |= self.context.driver.has_work() || self.coordinators.has_work();
            let is_visit_limit_reached = self.context.driver.counters().visits - visits_before
                >= self.context.driver.visits_max() as u64;
            if !has_more_work || is_visit_limit_reached {
                break;
            }
        }
        if !has_more_work {
            self.context.memory.proposed_bytes = 0;
        }
        self.clients.recheck_min_isr_waiters(&mut self.context);
        self.fill_cache();
        self.wake_changed_partitions();
        has_more_work |= self.run_tiering();
        if self.context.is_file_work_enabled() {
            // Run compaction before write-behind. Otherwise compaction would have to wait for the append that
            // write-behind starts on the same partition.
            self.storage.advance_compaction(&mut self.context);
            self.storage.advance_repairs(&mut self.context);
            if self.should_write_files() {
                let is_low_on_capacity = self.waits_for_capacity();
                self.storage.write_files(&mut self.context, is_low_on_capacity);
            }
            self.storage.recycle(&mut self.context);
            self.storage.bound_recovery_time(&mut self.context);
        }
        self.advance_shutdown();
        self.report_leaders();
        self.with_controller(|controller, context| controller.announce_changes(context));
        self.context.maybe_measure_disk_space();
        self.context.wal.idle_tick(now.mono_ms);
        while let Some(job) = self.context.wal.next_job(now.mono_ms) {
            self.context.start_job(JobOwner::Wal, Job::Wal(job));
        }
        if self.write_delayed_until_ms().is_none()
            && let Some(wal_write) = self.context.wal.start_write()
        {
            self.pacing.write_started_ms = now.mono_ms;
            self.health.disk.write_started(wal_write.written_len());
            self.context.metrics.wal_bytes.add(wal_write.padded_len as u64);
            self.context.metrics.file_bytes.add(wal_write.direct_len() as u64);
            self.storage.count_direct_bytes(wal_write.direct_len());
            self.context.outputs.turn = Some(wal_write);
        }
        has_more_work |=
            self.clients.end_step() || has_more_to_create || self.clients.has_deliverable_read_ahead();
        has_more_work || (waits_for_commits && self.context.has_space_to_produce())
    }

    /// Returns when the next timer is due, in monotonic ms.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let timer = self.context.timers.first().map(|(at, _)| *at);
        let raft = self.context.driver.next_wake_ms();
        let files = self.storage.write_behind_due_ms(&self.context);
        let recycling = self.storage.recycle_due_ms(&self.context);
        let compaction = self.storage.compaction_due_ms(&self.context);
        let wal_and_space_deadlines = [self.closing_mark_due_ms(), self.context.measurement_due_ms()];
        [
            timer,
            raft,
            self.write_delayed_until_ms(),
            files,
            recycling,
            compaction,
            self.creation.due_ms(self.context.now.mono_ms),
        ]
        .into_iter()
        .chain(wal_and_space_deadlines)
        .flatten()
        .min()
    }

    /// Returns whether WAL writes are spaced, because the machine throttles the shard.
    #[must_use]
    pub fn is_spacing_wal_writes(&self) -> bool {
        self.wal_spacing_ms() > 0
    }

    fn wal_spacing_ms(&self) -> u64 {
        self.pacing.interval_ms().min(self.io_config.wal_spacing_ms_max)
    }

    /// Returns the broker configs of disk scheduling.
    #[doc(hidden)]
    #[must_use]
    pub fn io_config(&self) -> IoConfig {
        self.io_config
    }

    /// Returns whether WAL writes may go to the shared WAL, which the build of an older member could not recover.
    #[doc(hidden)]
    #[must_use]
    pub fn may_share_wal_writes(&self) -> bool {
        self.io_config.shares_wal_writes
            && self.context.is_serving()
            && self.context.older_protocol_versions.values().all(|version| *version >= RECOVERY_FROM)
    }

    /// Returns when the next WAL write may start, if it is delayed.
    fn write_delayed_until_ms(&self) -> Option<u64> {
        let wal = &self.context.wal;
        if wal.in_flight().is_some() || !wal.has_pending() {
            return None;
        }
        let paced_ms = if wal.pending_bytes() < PACED_BYTES_MAX { self.wal_spacing_ms() } else { 0 };
        let cached_ms = if wal.can_delay_write() { CACHED_WRITE_EVERY_MS } else { 0 };
        Some(self.pacing.write_started_ms + paced_ms.max(cached_ms))
            .filter(|until_ms| self.context.now.mono_ms < *until_ms)
    }

    /// Returns when the WAL may need its next closing mark, or `None` if nothing was written since the last
    /// one.
    fn closing_mark_due_ms(&self) -> Option<u64> {
        const RECHECK_MS: u64 = 100;
        (!self.context.wal.is_closed()).then_some(self.context.now.mono_ms + RECHECK_MS)
    }

    fn fire_timers(&mut self) {
        while let Some((at_ms, timer)) = self.context.timers.first().copied() {
            if at_ms > self.context.now.mono_ms {
                return;
            }
            self.context.timers.pop_first();
            match timer {
                Timer::Produce(slice) => self.clients.produce_timed_out(&mut self.context, slice),
                Timer::Verification(group, producer_id) => {
                    self.clients.on_verification_timer(&mut self.context, group, producer_id);
                }
                Timer::Fetch(fetch) => self.clients.force_complete_fetch(&mut self.context, fetch),
                Timer::Offsets(request) => self.clients.searches_timed_out(&mut self.context, Some(request)),
                Timer::CommitWait(call) => self.clients.commit_timed_out(&mut self.context, call),
                Timer::Delete(request) => self.clients.try_complete_delete(&mut self.context, request, true),
                Timer::Plan(plan) => {
                    self.with_controller(|controller, context| controller.plan_timed_out(context, plan))
                }
                Timer::Election(number) => {
                    let transfers = self
                        .with_controller(|controller, context| controller.advance_election(context, number));
                    self.forward_leader_transfers(&transfers);
                }
                Timer::Forward(sequence) => {
                    self.with_controller(|controller, context| {
                        controller.forward_timed_out(context, sequence)
                    });
                }
                Timer::Controller => {
                    let is_image_in_progress = self.storage.is_being_reset(RaftGroupId::METADATA);
                    self.with_controller(|controller, context| {
                        controller.run_periodic_tasks(context, is_image_in_progress);
                    });
                }
                Timer::Coordinator(group) => self.coordinators.timer_due(&self.context, group),
                Timer::Share(number) => self.shares.timer_due(&mut self.context, number),
                Timer::Watermarks(number) => self.watermarks.finish(&mut self.context, number),
                Timer::LeaderBalance => self.replication.balance(&mut self.context),
                // Only replies to transfer requests that have timed out. The transfers of a shutdown are
                // checked later in this step.
                Timer::Transfers => self.replication.expire_transfer_requests(&mut self.context),
                Timer::Membership => {
                    let mut round = self.replication.begin_round(&self.context);
                    while let Some((request, timeout_ms)) =
                        self.replication.advance_round(&mut self.context, &mut round)
                    {
                        self.send_to_controller(request, timeout_ms);
                    }
                    if self.context.metadata_guard.needs_assignments() {
                        self.refresh_outdated_metadata();
                    }
                }
                Timer::CatchUp => self.replication.start_queued_catch_ups(&mut self.context),
                Timer::InSync => self.replication.run_isr_checks(&mut self.context),
                Timer::Throttle => self.replication.throttle_due(&mut self.context),
                Timer::StoreRate => self.context.remote.cache.wake_blocked(),
                Timer::Scrub => self.storage.scrub_due(&mut self.context),
                Timer::Recovery => self.continue_recovered_replicas(),
                Timer::Periodic => self.run_periodic_tasks(),
            }
        }
    }

    fn handle_output(&mut self, output: DriverOutput) {
        for installed in &output.installed {
            self.snapshot_installed(installed);
        }
        for committed in output.committed {
            self.apply(committed.group, &committed.entries);
        }
        // ORDER: a replica acts as leader only after it has applied the first entry of its term
        // (core/docs/safety.md, rule 11).
        for (group, leadership) in output.leadership {
            self.leadership_changed(group, leadership);
        }
        for group in output.contacts {
            self.on_quorum_contact(group);
            self.clients.on_quorum_contact(group);
        }
        self.clients.acknowledge_local(&mut self.context);
        let mut messages = output.messages;
        for Outgoing { to, group, message } in messages.iter_mut().filter(|out| out.message.has_snapshot()) {
            if let Some(node) = self.context.reachable_node(*group, *to) {
                fill_snapshot_producer_state(&self.context, *group, node, message);
            }
        }
        self.replication.send_messages(&mut self.context, messages, output.heartbeats);
        for fetch in output.fetches {
            self.replication.read_for_follower(&mut self.context, fetch);
        }
        for compacted in output.compacted {
            if let Some(partition) = self.context.partitions.get_mut(&compacted.group) {
                partition.logged_start = (compacted.log_start.offset, compacted.turn);
            }
            self.storage.log_start_written(&compacted);
        }
    }

    /// Runs the coordinators that have pending work.
    pub(super) fn run_coordinators(&mut self) {
        let waits = self.coordinators.run(&mut self.context);
        waits.into_iter().for_each(|wait| self.request_metadata(wait));
    }

    /// Finds the partitions that cannot commit, and keeps them from holding up clients and the other partitions.
    fn check_offline_partitions(&mut self) {
        let (mut leaderless, mut stalled, mut followed) = (Vec::new(), Vec::new(), Vec::new());
        self.context.check_full_followers();
        for partition in self.context.partitions.values() {
            if self.is_leaderless(partition) {
                leaderless.push(partition.group);
            } else if self.context.is_quorum_stalled(partition)
                || self.context.is_blocked_by_full_disk(partition.group)
            {
                stalled.push(partition.group);
            } else if self.context.follows_stalled_leader(partition) {
                followed.push(partition.group);
            }
        }
        self.report_resignations(&leaderless);
        self.clients.fail_waiters_of(&mut self.context, &stalled);
        self.context.count_pinned_memory(&[leaderless, stalled, followed].concat());
    }

    /// Runs the tasks that are due every second, regardless of activity.
    fn run_periodic_tasks(&mut self) {
        let now_ms = self.context.now.mono_ms;
        self.context.set_timer(now_ms + PERIODIC_TASKS_EVERY_MS, Timer::Periodic);
        // Leadership transfers get some time first, because their responses name the new leader.
        if self.health.disk.is_long_stalled() {
            self.clients.fail_produces_if_disk_hung(&mut self.context);
        }
        let is_starting = self.controller.as_ref().is_some_and(|host| host.is_starting(self.context.node));
        self.health.check(&mut self.context, is_starting);
        self.advance_lost_files();
        self.check_offline_partitions();
        self.storage.announce_corruption(&mut self.context);
        self.continue_recovered_replicas();
        self.replication.compare_log_starts(&mut self.context);
        let requests = self.replication.request_new_peer_ids(&self.context);
        requests.into_iter().for_each(|(request, timeout_ms)| self.send_to_controller(request, timeout_ms));
        self.coordinators.retry_loading();
        let waits = self.coordinators.restart_metadata_waits(&mut self.context);
        waits.into_iter().for_each(|wait| self.request_metadata(wait));
        self.storage.check_retention(&mut self.context);
        self.context.shrink_wal();
        self.refresh_outdated_metadata();
        self.storage.scrub_due(&mut self.context);
        if self.context.limits.tiering.is_some() {
            self.context.remote.cache.expire(now_ms);
            self.tiering.tick(&mut self.context);
            let mut encoded_bytes = 0;
            for group in self.tiering.backups_due(&self.context) {
                if encoded_bytes >= BACKUP_BYTES_PER_STEP {
                    break;
                }
                let parts = match &self.controller {
                    Some(host) if group == RaftGroupId::METADATA => {
                        Some(vec![image::encode(host.state()).into()])
                    }
                    _ => self.coordinators.groups.offset_records(group),
                };
                encoded_bytes += parts.iter().flatten().map(bytes::Bytes::len).sum::<usize>();
                parts.into_iter().for_each(|parts| self.tiering.back_up(&mut self.context, group, parts));
            }
        }
    }

    /// Does the background work of tiered storage. Returns true if that needs another step.
    fn run_tiering(&mut self) -> bool {
        if self.context.limits.tiering.is_none() {
            return false;
        }
        if let Some(controller) = &self.controller {
            self.context.publish_recorded_generation(controller.store_generation());
        }
        for group in self.tiering.run(&mut self.context) {
            self.storage.delete_closed_segments(&mut self.context, group);
        }
        self.clients.try_complete_deletes(&mut self.context);
        if let Some((has_identity_object, changes)) = self.tiering.take_progress(&self.context) {
            self.with_controller(|controller, context| {
                controller.record_store_progress(context, has_identity_object, changes)
            });
        }
        self.context.driver.has_work() || !self.context.remote.cache.woken_partitions.is_empty()
    }

    /// Handles a Raft snapshot that replaced a replica's entire log.
    fn snapshot_installed(&mut self, installed: &Installed) {
        let Installed { group, log_start, data, .. } = installed;
        let mut completed = Vec::new();
        let limits = producer_limits(&self.context.config);
        let wall_ms = self.context.now.wall_ms;
        let Some(partition) = self.context.partitions.get_mut(group) else { return };
        tracing::info!(
            group = group.0,
            topic = &*partition.name.topic,
            partition = partition.name.index,
            start = log_start.offset.0,
            "installed a Raft snapshot, which replaces this replica's log"
        );
        partition.fail_waiters(&mut completed);
        partition.install(*log_start, data, limits, wall_ms);
        partition.logged_start = (log_start.offset, installed.turn);
        self.context.log_starts.check(partition);
        if *group == RaftGroupId::METADATA {
            self.with_controller(|controller, context| {
                controller.install_metadata_image(context, log_start.index, data);
            });
        }
        self.storage.snapshot_installed(installed);
        self.context.step_changes.fetch_wakeups.insert(*group);
        self.complete_waiters(*group, completed);
    }

    /// Moves the start of the metadata log to `offset`. A metadata image replaces everything before the entry
    /// at `image_index`.
    fn replace_metadata_log(&mut self, offset: KafkaOffset, image_index: RaftIndex) {
        if self.controller.as_ref().is_some_and(|host| host.is_ahead_of(image_index)) {
            // During startup, the metadata state may already include entries after this one, so an image of
            // that state would not match this entry.
            return;
        }
        let image = self.with_controller(|controller, _| controller.create_metadata_image());
        self.storage.on_metadata_image(&mut self.context, image, offset, image_index);
    }

    fn apply(&mut self, group: RaftGroupId, entries: &[LogEntry]) {
        let mut completed = std::mem::take(&mut self.completed_waiters);
        let mut is_only_replica = false;
        for entry in entries {
            let Some(partition) = self.context.partitions.get_mut(&group) else { return };
            is_only_replica = partition.members.len() <= 1 && group != RaftGroupId::METADATA;
            let applied = partition.apply(entry, self.context.now.mono_ms, self.context.now.wall_ms);
            partition.take_waiters(entry.index, entry.term, &mut completed);
            if let Applied::Batch(info) = &applied {
                // A batch of a mirror topic may skip a vast number of offsets.
                self.pacing.record_committed(
                    info.next_offset().0.abs_diff(info.base_offset.0).min(entry.data.len() as u64),
                );
            }
            if let Applied::Marker { producer_id, commits } = applied {
                // ORDER: a coordinator must see appends and markers in log order.
                self.complete_waiters(group, completed.drain(..));
                self.coordinators.groups.marker_applied(group, producer_id, commits);
            }
            if let Applied::LogStart(offset) = applied {
                match group {
                    RaftGroupId::METADATA => self.replace_metadata_log(offset, entry.index),
                    _ => self.storage.log_start_moved(&mut self.context, group, offset),
                }
                if entry.kind == EntryKind::Tiered {
                    self.context.on_object_list_cleared(group);
                }
            }
            if group == RaftGroupId::METADATA {
                self.with_controller(|controller, context| controller.apply_metadata(context, entry));
            }
        }
        if group == RaftGroupId::METADATA {
            self.with_controller(|controller, context| controller.persist_metadata_commit(context, entries));
        }
        let is_conf_change =
            |entry: &LogEntry| matches!(entry.kind, EntryKind::ConfChange | EntryKind::ConfChangeV2);
        match entries.iter().any(is_conf_change) {
            true => {
                self.replication.refresh_isr(&mut self.context, group);
                self.context.driver.resume_backpressured_voters(group);
            }
            false if is_only_replica => {}
            false => self.replication.schedule_isr_check(&mut self.context, group),
        }
        self.context.step_changes.fetch_wakeups.insert(group);
        self.storage.schedule_write(&mut self.context, group);
        self.complete_waiters(group, completed.drain(..));
        self.completed_waiters = completed;
    }

    /// Resumes everything that waited for quorum contact. Called when the Raft group's quorum has responded
    /// or this replica has lost leadership.
    pub(super) fn on_quorum_contact(&mut self, group: RaftGroupId) {
        self.clients.retry_out_of_sequence(&mut self.context, group);
        if group == RaftGroupId::METADATA
            && matches!(self.context.driver.leadership(group), Some(Leadership::Leader { .. }))
        {
            self.with_controller(|controller, context| controller.on_leadership_confirmed(context));
        }
        for number in self.clients.take_quorum_waiters(group) {
            if let Some((call, request)) = self.clients.take_confirmed(number, group) {
                self.serve(call, request);
            }
        }
    }

    fn leadership_changed(&mut self, group: RaftGroupId, leadership: Leadership) {
        tracing::debug!(group = group.0, ?leadership, "leadership");
        if matches!(leadership, Leadership::Leader { .. } | Leadership::Follower { .. }) {
            self.context.metrics.leadership_changes.add(1);
        }
        let is_leader = matches!(leadership, Leadership::Leader { .. });
        if let Some(partition) = self.context.partitions.get_mut(&group) {
            // An elected replica serves no client until a majority has its whole log.
            let is_leaderless = matches!(leadership, Leadership::Unknown { .. })
                || matches!(leadership, Leadership::Elected { .. }) && group != RaftGroupId::METADATA;
            let since_ms = partition.leaderless_since_ms.or(Some(self.context.now.mono_ms));
            partition.leaderless_since_ms = since_ms.filter(|_| is_leaderless);
        }
        if !is_leader {
            let mut completed = Vec::new();
            if let Some(partition) = self.context.partitions.get_mut(&group) {
                partition.fail_waiters(&mut completed);
                if !partition.in_sync.nodes().is_empty() {
                    partition.successor_until_ms =
                        self.context.now.mono_ms + self.context.limits.timing.election_timeout_ms;
                }
                partition.producers.abandon_in_flight();
                partition.gaps.clear();
                partition.early_acks = EarlyAcks::default();
                partition.has_been_led |= matches!(leadership, Leadership::Follower { .. });
                partition.trimming = false;
            }
            self.complete_waiters(group, completed);
            self.clients.reject_verifications(&mut self.context, group);
        } else {
            self.became_leader(group);
            self.replication.compare_log_start(&mut self.context, group);
        }
        if is_leader && is_planted(Bug::ProducersForgotten) {
            let limits = producer_limits(&self.context.config);
            if let Some(partition) = self.context.partitions.get_mut(&group) {
                partition.producers = ProducerTable::new(limits);
            }
        }
        self.clients.retry_held_for_group(&mut self.context, group);
        self.context.step_changes.fetch_wakeups.insert(group);
        match is_leader {
            true => self.replication.init_isr(&mut self.context, group),
            false => self.replication.clear_isr(&mut self.context, group),
        }
        self.replication.leadership_changed(&mut self.context, group, leadership);
        self.replication.drive_membership(&mut self.context, group);
        match is_leader {
            true => self.coordinators.on_election(&self.context, group),
            false => self.coordinators.on_resignation(&mut self.context, group),
        }
        if !is_leader {
            self.on_quorum_contact(group);
        }
        if group == RaftGroupId::METADATA {
            let is_image_in_progress = self.storage.is_being_reset(group);
            self.with_controller(|controller, context| match is_leader {
                true => controller.become_active(context, is_image_in_progress),
                false => controller.resign(context),
            });
        }
        self.report_leader(group, leadership);
    }

    /// Called when this replica becomes leader. Batches that were sent to the previous leader may still be in
    /// transit.
    fn became_leader(&mut self, group: RaftGroupId) {
        let is_empty = self.context.driver.log_end_offset(group).unwrap_or_default().0 == 0;
        let Some(partition) = self.context.partitions.get_mut(&group) else { return };
        if partition.has_been_led || !is_empty {
            partition.gaps.start_tolerance_window(self.context.now.mono_ms);
        }
        partition.has_been_led = true;
    }

    /// Reports the leader to shard 0, so that this node's metadata snapshots show the current Raft leader.
    fn report_leader(&mut self, group: RaftGroupId, leadership: Leadership) {
        let (term, leader) = match leadership {
            Leadership::Leader { term } => (term, Some(self.context.node)),
            Leadership::Follower { leader, term } => (term, self.context.node_of(group, leader)),
            // A Raft group without a leader keeps its last leader as a hint.
            Leadership::Elected { .. } | Leadership::Unknown { .. } => return,
        };
        let Some(leader) = leader else { return };
        self.record_leader(group, term, leader);
    }

    /// Tells each waiting request whether the entry that it waited for was applied.
    pub(crate) fn complete_waiters(
        &mut self,
        group: RaftGroupId,
        completed: impl IntoIterator<Item = (Waiter, bool)>,
    ) {
        for (waiter, applied) in completed {
            match waiter.who {
                WaiterKind::Produce { .. } => {
                    self.clients.on_produce_applied(&mut self.context, group, waiter, applied)
                }
                WaiterKind::Delete { .. } => {
                    self.clients.on_delete_completed(&mut self.context, waiter.who, applied)
                }
                WaiterKind::Coordinator { token } => {
                    self.coordinators.on_batch_completed(&self.context, group, token, applied);
                }
                WaiterKind::Marker { producer_id, number } => {
                    let marker = (group, producer_id, number);
                    self.clients.on_marker_completed(&mut self.context, marker, applied);
                }
                WaiterKind::Metadata { plan } => {
                    self.with_controller(|controller, context| {
                        controller.on_plan_entry_completed(context, plan, applied)
                    });
                }
            }
        }
    }

    fn wake_changed_partitions(&mut self) {
        let mut changed_groups = std::mem::take(&mut self.context.step_changes.fetch_wakeups);
        if self.context.limits.tiering.is_some() {
            changed_groups.append(&mut self.context.remote.cache.woken_partitions);
            changed_groups.iter().for_each(|group| self.tiering.on_partition_changed(&self.context, *group));
            self.clients.wake_searches(&mut self.context, &changed_groups);
        }
        if !changed_groups.is_empty() {
            self.clients.wake_fetches(&mut self.context, &changed_groups);
            for (call, request) in self.clients.take_committed(&mut self.context) {
                self.serve_after_quorum_check(call, request);
            }
        }
        self.clients.deliver_read_aheads(&mut self.context);
        changed_groups.into_iter().for_each(|group| self.shares.on_partition_changed(group));
        self.shares.run(&mut self.context);
    }

    /// This node's id.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.context.node
    }
}
