//! One shard: a set of partitions with their Raft groups and one WAL, as a pure state machine.
//!
//! `(event, now) → outputs`. A [`Shard`] reads no clock and uses no files or sockets: the runtime feeds
//! it events and executes its [`Outputs`]. The simulator under `tests/` runs the same struct.
//!
//! # Components
//! | component | responsibility |
//! |---|---|
//! | `clients/` | pending requests: produce, fetch, offsets |
//! | `replication/` | Raft messages, membership, ISRs, leadership transfers |
//! | `fitness/` | detecting disks and connections that make a node unfit to lead |
//! | `storage/` | partition files, retention, WAL recycling |
//! | `tiering/` | uploads to the object store, retention of tiered partitions, backups |
//! | `coordinators/` | consumer groups and transactions on the partitions that this shard leads |
//! | `shares/` | records acquired by share group members on the partitions that this shard leads |
//! | `creation.rs` | creating new partitions, a few at a time |
//! | `metadata_guard.rs` | holding back writes and deletions while the metadata may be outdated |
//! | `recovery.rs` | continuing a partition that has lost its majority from the local replica |
//! | `watermarks.rs` | shard 0 only: high watermark requests to leaders on other nodes, for group lag |
//! | `controller/` | shard 0 only: the metadata quorum |
//!
//! 1. The fields of a component are private to its folder.
//! 2. A component never calls another. It returns the work that others must do, or records what they need to
//!    know in the shared [`context`](context::ShardContext).
//! 3. Only [`Shard`] calls components: in this file for each event, in `step.rs` in the fixed order of a
//!    shard step, in `topics.rs` when partitions are created or deleted, and in `caching.rs` and `shutdown.rs`.
//!
//! The crate [`partition`] holds the state of one replica, between Raft and the partition's files. `remote/` reads from
//! the object store. `open/` recovers a shard at startup. `message.rs` defines the messages between shards,
//! `report.rs` the reports for the admin endpoint, and `conditions.rs` the shard's health.
//!
//! # Invariants
//! A partition changes only on the shard that owns it. No batch is acknowledged before the WAL write that
//! holds it is durable, except on topics with `write.caching` (rule 33). Every pending request has a
//! deadline.

#![warn(unreachable_pub)]

mod caching;
pub mod clients;
mod conditions;
mod context;
pub mod controller;
pub(crate) mod coordinators;
pub(crate) mod creation;
mod disk_space;
mod events;
mod fetch_parts;
mod fitness;
#[allow(missing_docs)]
mod former;
pub(crate) mod memory;
pub mod message;
pub use chronik_core_shard_metrics as metrics;
pub mod open;
pub use chronik_core_shard_partition as partition;
mod metadata_guard;
mod recovery;
mod remote;
pub mod replication;
pub mod report;
pub mod shares;
mod shutdown;
pub(crate) mod step;
pub(crate) mod storage;
mod tiering;
mod to_controller;
pub mod topics;
mod watermarks;

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_net_codec::modern::ModernResponse;
use chronik_raft::driver::Driver;
use chronik_raft::eraftpb::Message;
use chronik_wal::partition::FileCache;
use chronik_wal::types::{NodeId, RaftGroupId};

use self::caching::Caching;
use self::clients::{ClientRequests, MarkerRequester};
use self::context::ShardContext;
use self::controller::ControllerHost;
use self::coordinators::{AllCoordinators, MetadataWait, Requester};
use self::creation::PartitionCreation;
pub use self::events::{Event, Job, JobDone, JobId, Outputs, ShardLimits};
pub(crate) use self::events::{JobOwner, Timer};
#[doc(hidden)]
pub use self::former::*;
use self::message::{Call, PeerMessage, Reply, Request, TransactionMessage};
pub use self::partition::Partition;
pub use self::partition::request::Now;
use self::remote::StoreRequester;
pub use self::remote::{StoreCounters, TieringLimits};
use self::tiering::Tiering;
pub use self::tiering::{PartitionObjects, TieringStats};
use chronik_core_config::io::IoConfig;
use chronik_core_coordinator::GroupRequest;
use chronik_core_coordinator::modern::FastHeartbeat;
use chronik_core_coordinator::share::{Operation, ShareMessage, ShareState};
use chronik_core_metadata::membership::ReplicaMessage;
use chronik_wal::shard_wal::commit_pacing::CommitPacing;

use self::replication::Replication;
use self::shares::ShareLeaders;
use self::storage::{Storage, on_files_deleted};
use self::watermarks::WatermarkQueries;
use crate::metrics::ShardMetrics;

/// One shard of a node. See the module's documentation.
pub struct Shard {
    context: ShardContext,
    clients: ClientRequests,
    replication: Replication,
    storage: Storage,
    tiering: Tiering,
    coordinators: AllCoordinators,
    shares: ShareLeaders,
    watermarks: WatermarkQueries,
    creation: PartitionCreation,
    caching: Caching,
    pacing: CommitPacing,
    /// Empty between calls. Kept, so that applying a batch allocates nothing.
    completed_waiters: Vec<(partition::Waiter, bool)>,
    io_config: IoConfig,
    health: fitness::HealthMonitor,
    /// The controller, which runs the metadata quorum. Shard 0 only.
    controller: Option<ControllerHost>,
    /// Seed for member ids. Different at each startup.
    start_seed: u64,
    /// Number of closing marks (WAL frames that record a clean shutdown) written during this shutdown.
    closing_mark_count: u32,
}

impl Shard {
    /// Handles one event. Its effects are available from [`Shard::take_outputs`] after the next
    /// [`Shard::step`].
    pub fn handle(&mut self, event: Event, now: Now) {
        self.context.now = now;
        // Tick before serving anything, so that a leader that was suspended steps down first
        // (core/docs/safety.md, rule 22).
        self.context.driver.tick(now.mono_ms);
        self.detect_pause();
        match event {
            Event::Request { call, request } => self.on_request(call, request),
            Event::TurnDurable(write_number) => {
                self.context.wal.on_write_done(write_number);
                self.health.disk.write_done(now.mono_ms - self.pacing.write_started_ms);
                self.pacing.write_done(now.mono_ms);
                self.context.metrics.wal_writes_spaced.add(u64::from(self.is_spacing_wal_writes()));
                self.context.driver.on_durable(write_number);
                self.clients.on_wal_durable();
                self.storage.on_wal_durable(&mut self.context, write_number);
            }
            Event::TurnRefused => {
                self.health.disk.is_write_rejected = true;
                self.context.wal.on_transient_write_error();
            }
            Event::JobDone(id, done) => self.job_done(id, done),
            Event::SchemaIdsChecked(checked) => {
                self.clients.on_schema_ids_checked(&mut self.context, *checked)
            }
            Event::StoreDone(id, result) => match self.context.remote.finish(id, &result) {
                Some(StoreRequester::Load(load)) => self.context.on_load_done(load, result),
                Some(StoreRequester::Task(group, task)) => {
                    self.tiering.task_done(&mut self.context, group, task, result)
                }
                None => {}
            },
            Event::Metadata(snapshot, changes) => self.apply_metadata(snapshot, &changes),
            Event::AskMetadata(wait) => {
                self.with_controller(|controller, context| controller.request_metadata(context, wait))
            }
            Event::MetadataKnown(wait, is_metadata_current) => {
                self.on_metadata_request_done(wait, is_metadata_current);
                self.coordinators.on_metadata_available(&mut self.context, wait, is_metadata_current);
            }
            Event::Leaders(events) => {
                self.with_controller(|controller, context| controller.on_leaders_reported(context, events))
            }
            Event::Peer { from, message } => self.on_peer_message(from, message),
            Event::OlderNode(node, version) => {
                self.context.older_protocol_versions.insert(node, version);
            }
            Event::NodeShards(node, count) => {
                self.with_controller(|controller, _| controller.on_shard_count(node, count));
            }
            Event::NodeUp(node) => self.node_up(node),
            Event::NodeDown { node, refused: is_process_down } => self.node_down(node, is_process_down),
            Event::IncomingDown { node, source, shard_count } => {
                self.replication.on_incoming_link_down(&mut self.context, node, source, shard_count)
            }
            Event::Fitness(update) => self.health.on_update(&mut self.context, update),
            Event::Expelled { by } => {
                self.with_controller(|controller, context| controller.on_removal_reported(context, by))
            }
            Event::Unsent { group, to, kind } => self.context.on_send_failed(group, to, kind),
            Event::Stop => self.stop(),
        }
    }

    /// Answers a heartbeat of a stable consumer group between two shard steps, without running a step. If
    /// this returns `None`, nothing has changed and the caller must submit the heartbeat as an event.
    pub fn try_fast_heartbeat(
        &mut self,
        partition: RaftGroupId,
        heartbeat: &FastHeartbeat<'_>,
        now_ms: u64,
    ) -> Option<ModernResponse> {
        // This path skips the tick that makes a suspended leader step down. That is safe, because a leader
        // that was suspended has no recent quorum contact (core/docs/safety.md, rule 22).
        let has_quorum_contact = self.context.driver.has_quorum_contact(partition, now_ms);
        if !self.context.is_serving() || !has_quorum_contact {
            return None;
        }
        let response = self.coordinators.groups.try_fast_heartbeat(partition, heartbeat, now_ms)?;
        self.context.metrics.heartbeats_at_rest.add(1);
        Some(response)
    }

    fn on_request(&mut self, call: Call, request: Request) {
        if let Some(request) = self.clients.delay_until_committed(&mut self.context, call, request) {
            self.serve_after_quorum_check(call, request);
        }
    }

    fn serve_after_quorum_check(&mut self, call: Call, request: Request) {
        if let Some(request) = self.clients.delay_until_quorum_contact(&mut self.context, call, request) {
            self.serve(call, request);
        }
    }

    fn serve(&mut self, call: Call, request: Request) {
        if request.is_for_controller() && self.controller.is_none() {
            return self.context.reply(call, Reply::Unavailable);
        }
        match request {
            Request::Group { partition, .. } | Request::Transaction { partition, .. }
                if self.context.metadata_guard.is_metadata_stale()
                    && self.context.leader_term(partition).is_ok() =>
            {
                self.context.reply(call, Reply::Unavailable)
            }
            Request::Produce(slice) => self.clients.produce(&mut self.context, call, slice),
            Request::Fetch(slice) => self.clients.fetch(&mut self.context, call, slice, None),
            Request::FetchFrom { slice, rack } => {
                self.clients.fetch(&mut self.context, call, slice, Some(rack))
            }
            Request::FetchNow { fetch } => self.clients.expedite_fetch(&mut self.context, fetch),
            Request::ListOffsets(queries) => self.clients.list_offsets(&mut self.context, call, &queries),
            Request::EpochEnd(queries) => self.clients.epoch_ends(&mut self.context, call, &queries),
            Request::Producers(groups) => self.clients.describe_producers(&mut self.context, call, &groups),
            Request::DeleteRecords { items, timeout_ms } => {
                self.clients.delete_records(&mut self.context, call, &items, timeout_ms)
            }
            Request::Elect { elections, timeout_ms } => {
                let elect = |controller: &mut ControllerHost, context: &mut _| {
                    controller.elect(context, call, elections, timeout_ms)
                };
                let transfers = self.with_controller(elect);
                self.forward_leader_transfers(&transfers);
            }
            Request::TransferLeader { group, to } => {
                let is_full = self.clients.is_full(&self.context);
                self.replication.request_transfer(&mut self.context, call, group, to, is_full);
            }
            Request::Objects => {
                let stats = self.tiering.stats(&self.context).map(Box::new);
                self.context.reply(call, Reply::Objects(self.tiering.objects(&self.context), stats));
            }
            Request::MirrorPositions(queries) => {
                self.clients.mirror_positions(&mut self.context, call, &queries)
            }
            Request::Activity => {
                let reply = Reply::Activity(Box::new(self.totals()), self.busy_partitions());
                self.context.reply(call, reply);
            }
            Request::Load => self.report_load(call),
            Request::Scrub { group, from } => {
                self.storage.scrub_requested(&mut self.context, call, group, from)
            }
            Request::Sizes => self.clients.report_partition_sizes(&mut self.context, call),
            Request::Group { partition, request } => {
                self.on_group_request(call, partition, request);
            }
            Request::GroupAll(request) => {
                self.coordinators.groups.broadcast(&mut self.context, call, &request)
            }
            Request::Transaction { partition, request } => {
                let transactions = &mut self.coordinators.transactions;
                let wait =
                    transactions.request(&mut self.context, Requester::Client(call), partition, *request);
                self.request_metadata_for(wait);
            }
            Request::TransactionAll(request) => {
                self.coordinators.transactions.broadcast(&mut self.context, call, &request);
            }
            Request::Share(request) => self.shares.request(&mut self.context, call, *request),
            Request::Markers(items) => self.clients.write_markers(&mut self.context, call, &items),
            Request::Controller { request, timeout_ms } => self.with_controller(|controller, context| {
                controller.admin_request(context, call, *request, timeout_ms);
            }),
            Request::ProducerId => {
                self.with_controller(|controller, context| controller.request_producer_id(context, call))
            }
            Request::Watermarks(partitions) => {
                self.watermarks.start_query(&mut self.context, call, &partitions)
            }
        }
    }

    /// Passes a request to its group coordinator. If the request is part of a transaction, the transaction is
    /// verified first.
    fn on_group_request(&mut self, call: Call, partition: RaftGroupId, request: Box<GroupRequest>) {
        let verified = self.clients.verify_offset_commit(&mut self.context, call, partition, request);
        if let Some(request) = verified {
            self.serve_group(call, partition, *request);
        }
    }

    fn serve_group(&mut self, call: Call, partition: RaftGroupId, request: GroupRequest) {
        let groups = &mut self.coordinators.groups;
        let wait = groups.request(&mut self.context, Requester::Client(call), partition, request);
        self.request_metadata_for(wait);
    }

    /// Requests newer metadata if a coordinator is waiting for it.
    fn request_metadata_for(&mut self, wait: Option<MetadataWait>) {
        if let Some(wait) = wait {
            self.request_metadata(wait);
        }
    }

    /// Handles a message between a partition leader and a transaction coordinator.
    fn on_transaction_message(&mut self, from: NodeId, group: RaftGroupId, message: TransactionMessage) {
        match message {
            TransactionMessage::MayBegin(candidate) => {
                let transactions = &mut self.coordinators.transactions;
                let wait = transactions.verify_transaction(&mut self.context, from, group, candidate);
                self.request_metadata_for(wait);
            }
            TransactionMessage::Begin { producer_id, number, error } => {
                let context = &mut self.context;
                let verified =
                    self.clients.on_verification_response(context, group, producer_id, number, error);
                for (call, partition, request) in verified {
                    self.serve_group(call, partition, *request);
                }
            }
            TransactionMessage::End { coordinator, order: marker_item, token } => {
                let requester = MarkerRequester::Coordinator { node: from, group: coordinator, token };
                self.clients.write_marker(&mut self.context, marker_item, requester);
            }
            TransactionMessage::Ended { token, error } => {
                self.coordinators.transactions.marker_written(&self.context, group, token, error);
            }
        }
    }

    /// Handles a message between a share group's coordinator, its share state coordinator and the partition
    /// leader.
    fn on_share_message(&mut self, from: NodeId, group: RaftGroupId, message: ShareMessage) {
        let context = &mut self.context;
        match (message.is_answer, message.operation) {
            (true, Operation::Read | Operation::Write | Operation::DeadLetters) => {
                self.shares.on_response(context, group, message)
            }
            (true, _) if group == RaftGroupId::METADATA => {
                self.watermarks.on_response(context, from, &message)
            }
            (true, _) => self.coordinators.groups.on_share_response(context, group, &message),
            (false, Operation::DeadLetters) => {
                self.clients.produce_dead_letters(context, from, group, message)
            }
            (false, Operation::End) => ShareLeaders::report_high_watermark(context, from, group, &message),
            (false, operation) => {
                if operation == Operation::Read && context.snapshot.may_lack_share_state() {
                    // The group's coordinator creates the state only once.
                    let state = ShareState { start_offset: -1, ..ShareState::default() };
                    let ensure =
                        ShareMessage { operation: Operation::Ensure, number: 0, state, ..message.clone() };
                    let wait =
                        self.coordinators.shares.request(context, Requester::Node(from), group, ensure);
                    self.request_metadata_for(wait);
                }
                let context = &mut self.context;
                let wait = self.coordinators.shares.request(context, Requester::Node(from), group, message);
                self.request_metadata_for(wait);
            }
        }
    }

    /// Handles a message from a shard of another node.
    fn on_peer_message(&mut self, from: NodeId, message: PeerMessage) {
        self.health.on_message(from);
        match message {
            PeerMessage::Status(body) => self.health.status_received(&mut self.context, from, &body),
            PeerMessage::Repair { group, body } => match ReplicaMessage::decode(&body) {
                Some(message) => self.on_replica_message(from, group, message),
                None => self.storage.on_repair_message(&mut self.context, from, group, body),
            },
            PeerMessage::Raft { group, message } => self.on_raft_message(from, group, message),
            PeerMessage::Heartbeats(list) => {
                for (group, message) in list {
                    self.on_raft_message(from, group, message);
                }
            }
            PeerMessage::Leaders(events) => {
                self.with_controller(|controller, context| {
                    controller.on_leaders_announced(context, from, events)
                });
            }
            PeerMessage::Compacted { group, peer, up_to } => {
                self.storage.on_follower_compacted(&mut self.context, from, group, peer, up_to);
            }
            PeerMessage::Cached(reports) => self.on_cache_reports(from, &reports),
            PeerMessage::DiskLow => self.context.on_disk_low_reported(from),
            PeerMessage::LogStart { group, offset } => {
                if let Some(offset) = self.context.apply_leader_log_start(from, group, offset) {
                    self.storage.log_start_moved(&mut self.context, group, offset);
                    self.context.step_changes.fetch_wakeups.insert(group);
                }
            }
            PeerMessage::Transaction { group, message } => self.on_transaction_message(from, group, message),
            PeerMessage::Share { group, message } => self.on_share_message(from, group, message),
            PeerMessage::Ask { id, body } => {
                let transfers = self.with_controller(|controller, context| {
                    controller.on_peer_request(context, from, id, &body)
                });
                self.forward_leader_transfers(&transfers);
            }
            PeerMessage::Answer { id, body } => {
                self.with_controller(|controller, context| controller.on_response(context, from, id, &body));
            }
        }
    }

    fn on_raft_message(&mut self, from: NodeId, group: RaftGroupId, message: Message) {
        if group == RaftGroupId::METADATA {
            self.with_controller(|host, context| host.check_peer_ids(context.node, from, &message));
        }
        if self.context.driver.is_expired(group, &message) || self.context.metadata_guard.ignores(from, group)
        {
            return;
        }
        if self.replication.is_not_known_yet(&self.context, group) {
            return self.replication.buffer_early_message(&mut self.context, from, group, message);
        }
        if self.creation.is_waiting(group) {
            self.create_partition(group);
        }
        self.replication.step(&mut self.context, from, group, message);
    }

    /// Called when the metadata contains all Raft groups up to `newest`. Delivers the messages that arrived
    /// before those Raft groups were known.
    pub fn on_groups_known(&mut self, newest: RaftGroupId) {
        for (from, group, message) in self.replication.take_early_messages(&mut self.context, newest) {
            self.on_raft_message(from, group, message);
        }
    }

    /// Handles a node becoming reachable.
    fn node_up(&mut self, node: NodeId) {
        if self.context.limits.tiering.is_some() && self.context.is_cut_off() {
            self.context.metadata_guard.suspect_missed_recovery();
        }
        self.replication.node_up(&mut self.context, node);
        self.health.connection_changed(&mut self.context, node);
        self.storage.clear_reported_compacted_offsets();
        self.with_controller(|controller, context| {
            controller.on_reachability_changed(context, node, true, false)
        });
    }

    /// Handles a node becoming unreachable. `is_process_down` means that its process is known to be down.
    fn node_down(&mut self, node: NodeId, is_process_down: bool) {
        self.replication.node_down(&mut self.context, node, is_process_down);
        self.health.connection_changed(&mut self.context, node);
        self.with_controller(|controller, context| {
            controller.on_reachability_changed(context, node, false, is_process_down)
        });
    }

    fn job_done(&mut self, id: JobId, done: JobDone) {
        let Some(owner) = self.context.jobs.remove(&id) else { return };
        let corrupt =
            done.read_error().and_then(|error| self.storage.record_read_error(&mut self.context, id, error));
        // Leadership moves only for a reader that is waiting, because the repair itself does not need that.
        if let Some(group) =
            corrupt.filter(|_| !matches!(owner, JobOwner::ScrubRead(_) | JobOwner::RepairSource { .. }))
        {
            self.replication.transfer_from_corrupt(&mut self.context, group, |node| {
                self.storage.repairs.may_be_intact(group, node)
            });
        }
        match (owner, done) {
            (JobOwner::ScrubRead(verification), JobDone::File(done)) => {
                self.storage.on_verification_read(&mut self.context, verification, done)
            }
            (JobOwner::RepairSource { group, node, id }, JobDone::File(done)) => {
                self.storage.on_repair_source_read(&mut self.context, node, group, id, done)
            }
            (JobOwner::Integrity, JobDone::Integrity(done)) => {
                self.storage.integrity_job_done(&mut self.context, done)
            }
            (JobOwner::Wal, JobDone::Wal(done)) => self.wal_job_done(done),
            (JobOwner::Wal, JobDone::Cache(file)) => self.on_cache_file_created(file),
            (JobOwner::FreeSpace, JobDone::FreeSpace(free_bytes)) => {
                self.context.on_disk_space_measured(free_bytes)
            }
            (JobOwner::WalFreeSpace, JobDone::FreeSpace(free_bytes)) => {
                self.context.on_wal_disk_measured(free_bytes)
            }
            (JobOwner::Validation, JobDone::Opened(batches)) => {
                self.clients.on_validated(&mut self.context, batches)
            }
            (JobOwner::Files(group), JobDone::File(done)) => {
                self.storage.files_done(&mut self.context, group, done)
            }
            (JobOwner::Fetch { fetch, item }, JobDone::File(done)) => {
                self.clients.on_fetch_read(&mut self.context, fetch, item, done)
            }
            (JobOwner::ReadAhead(number), JobDone::File(done)) => self.clients.read_ahead_done(number, done),
            (JobOwner::Offsets { request, item }, JobDone::File(done)) => {
                self.clients.on_timestamp_search_done(&mut self.context, request, item, done);
            }
            (JobOwner::CatchUp { group, low, high }, JobDone::File(done)) => {
                self.replication.read_for_follower_done(&mut self.context, group, low, high, done);
            }
            (JobOwner::CoordinatorLoad(group, from), JobDone::File(done)) => {
                self.coordinators.on_log_read(&self.context, group, from, done);
            }
            (JobOwner::Share(number), JobDone::File(done)) => {
                self.shares.job_done(&mut self.context, number, done)
            }
            (JobOwner::Share(number), JobDone::Letters(dead_letters)) => {
                self.shares.on_dead_letters_built(&mut self.context, number, dead_letters)
            }
            (JobOwner::Upload, JobDone::Block(read)) => {
                if let Some(group) = self.tiering.on_block_read(&mut self.context, read) {
                    // Id 0 means that no caller waits for the reply.
                    self.serve(
                        Call { origin: self.context.id, id: 0 },
                        Request::TransferLeader { group, to: None },
                    );
                }
            }
            (JobOwner::UploadLag(group), JobDone::Block(read)) => {
                self.tiering.on_inherited_batch_read(group, read)
            }
            (JobOwner::LostObjectRead, JobDone::Block(read)) => {
                self.tiering.scrub_block_read(&mut self.context, read)
            }
            (JobOwner::SegmentDeletion | JobOwner::ReplacedFilesDeletion, JobDone::File(done)) => {
                on_files_deleted(&mut self.context, done)
            }
            (JobOwner::Compaction(group), JobDone::File(done)) => {
                self.storage.on_compaction_step(&mut self.context, group, done);
            }
            (JobOwner::ReplicaFilesDeletion(group), JobDone::File(done)) => {
                self.on_removal_job_done(group, done)
            }
            (owner, done) => unreachable!("a job of {owner:?} returned the mismatched result {done:?}"),
        }
    }

    /// Takes the outputs produced since the last call.
    pub fn take_outputs(&mut self) -> Outputs {
        std::mem::take(&mut self.context.outputs)
    }

    fn wal_job_done(&mut self, done: std::io::Result<()>) {
        if done.is_ok() && self.context.wal.in_flight().is_none() {
            self.health.disk.segment_progressed();
        }
        if let Err(error) = self.context.wal.job_done(done, self.context.now.mono_ms) {
            self.context.fail(format!("preparing a WAL segment: {error}"));
        }
    }

    /// The partition files that the node keeps open.
    #[must_use]
    pub fn files(&self) -> Arc<FileCache> {
        self.context.store.cache.clone()
    }

    /// Returns the bytes of entries in memory, which [`ShardLimits::tail_bytes_max`] limits.
    #[must_use]
    pub fn tail_bytes(&self) -> usize {
        self.context.driver.tail_bytes()
    }

    /// Returns the bytes and the number of the blocks and footers that are cached or being loaded.
    /// [`TieringLimits::cache_bytes_max`] limits the bytes, unless there is only one.
    #[must_use]
    pub fn remote_cache_usage(&self) -> (u64, usize) {
        self.context.remote.cache.usage()
    }

    /// Returns the Raft driver, for inspection by the simulator.
    #[must_use]
    pub fn driver(&self) -> &Driver {
        &self.context.driver
    }

    /// Returns the shard's metrics.
    #[must_use]
    pub fn metrics(&self) -> &Arc<ShardMetrics> {
        &self.context.metrics
    }

    /// Returns whether requests are served normally. False once a shutdown has transferred this shard's
    /// leaderships.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.context.is_serving()
    }

    /// Sets the maximum number of Raft groups that a step may visit.
    pub fn set_visits_max(&mut self, visits_max: usize) {
        self.context.driver.set_visits_max(visits_max);
    }

    /// Records that a step has taken `handled` events from the inbox, in which `queued` remain.
    pub fn report_inbox(&mut self, handled: usize, queued: usize) {
        self.health.disk.record_backlog(self.context.driver.backlog_ms());
        self.context.driver.report_inbox(handled, queued);
    }

    /// Returns the shard's replicas, for inspection by the simulator.
    #[must_use]
    pub fn partitions(&self) -> &BTreeMap<RaftGroupId, Partition> {
        &self.context.partitions
    }
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::names::root::*;
