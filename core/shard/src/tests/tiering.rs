//! Tests of tiered storage on one node, with an object store in memory that can be stalled.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use chronik_core_coordinator::share::window::Holder;
use chronik_core_coordinator::share::{Operation, ShareKey, ShareMessage, ShareState};
use chronik_core_metadata::names::SHARE_STATE;
use chronik_net_codec::ErrorCode;
use chronik_net_codec::messages::IncrementalAlterConfigsRequest;
use chronik_net_codec::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use chronik_wal::compress::{Compression, CompressionLevels};
use chronik_wal::records::BatchBuilder;
use chronik_wal::tiered::claim::Claim;
use chronik_wal::tiered::{
    Backup, History, Listing, ObjectKey, Selector, StoreError, StoreRequest, StoreResponse, layout,
};
use chronik_wal::types::{LeaderEpoch, NodeId, RaftGroupId};

use super::*;
use crate::controller::ControllerRequest;
use crate::message::*;
use crate::shares::{Budget, ShareFetchParams, ShareItem, ShareRequest, ShareSlice};
use crate::{Event, JobId, TieringLimits};

/// Number of records that [`tiered_rig`] produces, one batch each, ten milliseconds apart.
const RECORDS: i64 = 100;
const RECORD_BYTES: usize = 30_000;

/// The rig's object store.
#[derive(Default)]
pub(crate) struct MemoryStore {
    objects: BTreeMap<String, Bytes>,
    /// While set, requests stay in `waiting`.
    pub(super) is_stalled: bool,
    pub(super) waiting: VecDeque<(JobId, StoreRequest)>,
    /// While set, the upload of records fails.
    rejects_records: bool,
    /// The paths of all uploads, oldest first.
    uploaded: Vec<String>,
    request_count: usize,
    loaded_bytes: usize,
}

impl MemoryStore {
    /// Executes the oldest waiting request.
    pub(super) fn respond(&mut self) -> Option<Event> {
        let (id, request) = if self.is_stalled { None } else { self.waiting.pop_front() }?;
        self.request_count += 1;
        Some(Event::StoreDone(id, self.execute(request)))
    }

    /// Returns the objects that hold records.
    fn record_objects(&self) -> impl Iterator<Item = (&String, &Bytes)> {
        self.objects.iter().filter(|(path, _)| holds_records(path))
    }

    fn execute(&mut self, request: StoreRequest) -> Result<StoreResponse, StoreError> {
        let object = |path: &str| self.objects.get(path).ok_or(StoreError::NotFound);
        match request {
            StoreRequest::Head(path) => return Ok(StoreResponse::Size(object(&path)?.len() as u64)),
            StoreRequest::Get(path, range) => {
                let object = object(&path)?;
                let data = object.slice(range.start as usize..object.len().min(range.end as usize));
                self.loaded_bytes += data.len();
                return Ok(StoreResponse::Data(data));
            }
            StoreRequest::Put(path, _) if self.rejects_records && holds_records(&path) => {
                return Err(StoreError::Failed("rejected".to_owned()));
            }
            StoreRequest::Put(path, body) => {
                self.uploaded.push(path.clone());
                self.objects.insert(path, body.concat().into());
            }
            StoreRequest::Delete(path) => drop(self.objects.remove(&path)),
            StoreRequest::Sweep(directory, selection) => {
                let (prefix, mut selector) = (format!("{directory}/"), Selector::new(selection));
                let names = self.objects.keys().filter_map(|path| selector.next(path.strip_prefix(&prefix)?));
                for name in names.collect::<Vec<_>>() {
                    self.objects.remove(&format!("{prefix}{name}"));
                }
            }
        }
        Ok(StoreResponse::Done)
    }
}

fn holds_records(path: &str) -> bool {
    ObjectKey::parse(name_of(path)).is_some()
}

fn name_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

pub(super) fn tiered_setup() -> Setup {
    let mut setup = Setup::default();
    setup.limits.tiering = Some(TieringLimits {
        object_bytes: 256 << 10,
        block_bytes: 64 << 10,
        get_bytes_max: 256 << 10,
        run_length: 3,
        upload_interval_ms: 2_000,
        ..TieringLimits::default()
    });
    setup.configs.insert("remote.log.storage.system.enable".into(), "true".into());
    setup.configs.insert("log.retention.check.interval.ms".into(), "1000".into());
    setup.configs.insert("share.coordinator.state.topic.num.partitions".into(), "1".into());
    setup
}

/// Returns a node with a topic whose records are all in the store, and whose last segment is also on disk.
fn tiered_rig() -> (Rig, RaftGroupId) {
    let mut rig = Rig::with_setup(tiered_setup());
    rig.advance(2_000);
    let configs = [
        ("remote.storage.enable", "true"),
        ("local.retention.bytes", "1"),
        ("segment.bytes", "1048576"),
        ("file.delete.delay.ms", "0"),
    ];
    let group = rig.create_topic(TOPIC, 1, &configs);
    assert_eq!(tiering_offsets(&mut rig, group), [0, 0, -1, -1]);
    for number in 0..RECORDS {
        rig.produce(group, batch_of_values(&[&[7; RECORD_BYTES]], WALL_MS + 10 * number));
    }
    rig.advance(8_000);
    assert_eq!(rig.files(TOPIC, 0, ".log").len(), 1);
    (rig, group)
}

/// Returns the log start, the local start, the last tiered offset and the first offset to be uploaded.
fn tiering_offsets(rig: &mut Rig, group: RaftGroupId) -> [i64; 4] {
    [-2, -4, -5, -6].map(|timestamp| rig.list_offset(group, timestamp).offset.0)
}

/// Reads the whole partition as a consumer that waits for records.
fn consume(rig: &mut Rig, group: RaftGroupId) -> Vec<i64> {
    let mut all = vec![];
    while all.len() < RECORDS as usize {
        let outcome = rig.fetch_slice(fetch_slice_of(&[(group, all.len() as i64)], 500)).remove(0);
        assert!(!outcome.records.is_empty(), "{outcome:?}");
        all.extend(offsets_in(&outcome.records));
    }
    all
}

#[test]
fn tiered_records_are_found_by_offset_and_by_time_also_after_a_crash() {
    let (mut rig, group) = tiered_rig();
    for _ in 0..2 {
        assert_eq!(tiering_offsets(&mut rig, group), [0, 68, RECORDS - 1, RECORDS]);
        for number in [0, 33, 67, 68, 99] {
            let response = rig.list_offset(group, WALL_MS + 10 * number - 5);
            assert_eq!((response.offset.0, response.timestamp), (number, WALL_MS + 10 * number));
            assert_ne!(response.epoch, LeaderEpoch::UNKNOWN);
        }
        assert_eq!(consume(&mut rig, group), Vec::from_iter(0..RECORDS));
        let store = std::mem::take(&mut rig.store);
        rig = rig.crash();
        rig.store.objects = store.objects;
        rig.advance(2_000);
    }
}

#[test]
fn a_cold_read_loads_each_byte_once_and_an_idle_partition_costs_nothing() {
    let (mut rig, group) = tiered_rig();
    rig.advance(60_000);
    (rig.store.request_count, rig.store.loaded_bytes) = (0, 0);
    rig.advance(60_000);
    assert_eq!(
        (rig.store.request_count, rig.shard.remote_cache_usage()),
        (41, (0, 0)),
        "only three requests every five seconds for the owner, and one search for lost objects"
    );
    rig.store.request_count = 0;
    consume(&mut rig, group);
    let (requests, loaded) = (rig.store.request_count, rig.store.loaded_bytes);
    assert!(loaded <= 68 * RECORD_BYTES * 11 / 10, "{loaded} bytes");
    assert!(requests < 34, "{requests} requests: 34 blocks must need fewer, including the footers");
}

#[test]
fn a_stalled_store_delays_neither_producers_nor_local_reads_nor_a_shutdown() {
    let (mut rig, group) = tiered_rig();
    let local = rig.create_topic("local", 1, &[]);
    rig.store.is_stalled = true;
    rig.produce_batches(local, 1, 10);
    rig.produce_batches(group, 70, RECORD_BYTES);
    let outcomes = rig.fetch_slice(fetch_slice_of(&[(group, 0), (local, 0)], 500));
    assert_eq!([0, 1].map(|item| offsets_in(&outcomes[item].records).len()), [0, 1]);
    let query = OffsetQuery {
        group,
        timestamp: WALL_MS,
        current_epoch: LeaderEpoch::UNKNOWN,
        isolation: Isolation::ReadUncommitted,
    };
    let (lookup, fetch) = (
        rig.send(Request::ListOffsets(vec![query])),
        rig.send(Request::Fetch(fetch_slice_of(&[(group, 0)], 500))),
    );
    rig.advance(500);
    assert!(
        matches!(rig.take_reply(fetch), Some(Reply::Fetch(outcomes)) if outcomes[0].error == ErrorCode::None)
    );
    rig.advance(60_000);
    assert!(
        matches!(rig.take_reply(lookup), Some(Reply::Offsets(outcomes)) if outcomes[0].error == ErrorCode::RequestTimedOut)
    );
    assert_eq!(
        tiering_offsets(&mut rig, group),
        [0, 68, RECORDS - 1, RECORDS],
        "nothing more has left the disk"
    );
    assert_eq!(rig.read_all(group, 68).len(), 102);
    rig.stop();
    assert!(rig.shard.has_stopped() && !rig.store.waiting.is_empty());
}

#[test]
fn a_missing_or_corrupt_object_is_a_storage_error_until_it_is_back() {
    let (mut rig, group) = tiered_rig();
    rig.advance(60_000);
    let path = rig.store.record_objects().next().expect("the first object").0.clone();
    let object = rig.store.objects.remove(&path).expect("it exists");
    let mut flipped = object.to_vec();
    flipped[7] ^= 1;
    for replacement in [None, Some(flipped.into())] {
        rig.store.objects.extend(replacement.map(|bytes| (path.clone(), bytes)));
        let outcome = rig.fetch_slice(fetch_slice_of(&[(group, 0)], 500)).remove(0);
        assert_eq!((outcome.error, outcome.records.len()), (ErrorCode::KafkaStorageError, 0));
        rig.advance(2_000);
    }
    rig.store.objects.insert(path, object);
    assert_eq!(consume(&mut rig, group), Vec::from_iter(0..RECORDS));
}

#[test]
fn retention_and_disabling_delete_objects() {
    let (mut rig, group) = tiered_rig();
    let stored_bytes = |rig: &Rig| rig.store.record_objects().map(|(_, object)| object.len()).sum::<usize>();
    rig.set_config("retention.bytes", "2000000");
    rig.advance(5_000);
    let log_start = tiering_offsets(&mut rig, group)[0];
    assert!((24..=33).contains(&log_start), "the limit is exceeded by less than one object: {log_start}");
    assert_eq!(stored_bytes(&rig) / RECORD_BYTES, (RECORDS - log_start) as usize);
    rig.set_config("remote.log.delete.on.disable", "true");
    rig.set_config("remote.storage.enable", "false");
    rig.advance(5_000);
    assert_eq!((tiering_offsets(&mut rig, group), stored_bytes(&rig)), ([68, 68, -1, -1], 0));
    assert_eq!(rig.read_all(group, 68), Vec::from_iter(68..RECORDS));
}

#[test]
fn a_share_group_starts_at_a_tiered_record() {
    let (mut rig, partition) = tiered_rig();
    rig.admin(ControllerRequest::AutoCreate(vec![SHARE_STATE.to_owned()]));
    rig.advance(60_000 - (rig.now.wall_ms - WALL_MS).unsigned_abs());
    let topic_id = rig.shard.context.snapshot.topic(TOPIC).expect("the topic exists").id;
    for (group, reset, first_offsets) in
        [("all", "earliest", 0..1), ("recent", "by_duration:PT59.7S", 30..60)]
    {
        let config = AlterableConfig::default()
            .with_name("share.auto.offset.reset".into())
            .with_value(Some(reset.into()));
        let resource = AlterConfigsResource::default()
            .with_resource_type(32)
            .with_resource_name(group.into())
            .with_configs(vec![config]);
        rig.admin(ControllerRequest::IncrementalAlterConfigs(
            IncrementalAlterConfigsRequest::default().with_resources(vec![resource]),
        ));
        let key = ShareKey { group: group.into(), topic_id, partition: 0 };
        let state = ShareState { start_offset: -1, ..ShareState::default() };
        let message = ShareMessage { operation: Operation::Ensure, key, state, ..ShareMessage::default() };
        let message = PeerMessage::Share { group: rig.group(SHARE_STATE, 0), message };
        rig.handle(Event::Peer { from: NodeId(1), message });
        let fetch_params = ShareFetchParams {
            min_bytes: 1,
            max_wait_ms: 500,
            only_waits: false,
            is_exact: true,
            range_records: 1,
            budget: Budget::new(1, 1 << 20),
        };
        let slice = ShareSlice {
            group: group.into(),
            holder: Holder { member: "one".into(), session: 1 },
            items: vec![ShareItem { partition, acknowledged: Vec::new(), is_fetched: true, is_new: false }],
            wish: Some(fetch_params),
        };
        let Reply::Share(deliveries) = rig.call(Request::Share(Box::new(ShareRequest::Serve(slice)))) else {
            panic!("expected a reply to a share fetch")
        };
        let delivered = offsets_in(&deliveries[0].records.0);
        assert!(delivered.len() == 1 && first_offsets.contains(&delivered[0]), "{group}: {delivered:?}");
    }
}

/// An operator may wait for a lag of zero before giving up the disks.
#[test]
fn upload_lag_is_above_zero_from_the_acknowledgement_until_the_upload() {
    let (mut rig, group) = tiered_rig();
    let lag = |rig: &Rig| rig.shard.tiering.stats(&rig.shard.context).expect("a store").lag_bytes;
    assert_eq!(lag(&rig), 0);
    rig.produce(group, batch_of_values(&[b"small"], WALL_MS));
    for _ in 0..100 {
        assert_eq!(lag(&rig) > 0, tiering_offsets(&mut rig, group)[3] == RECORDS);
        rig.advance(100);
    }
    assert_eq!(lag(&rig), 0);
}

/// A faulty proxy may report that every object exists.
#[test]
fn uploads_resume_soon_after_a_false_report_of_a_take_over() {
    for (bytes, is_plausible) in [(0, true), (22, true), (5_000, false)] {
        let (mut rig, group) = tiered_rig();
        let path = rig.shard.context.cluster_path(layout::TAKEN_OVER);
        rig.store.objects.insert(path.clone(), vec![b' '; bytes].into());
        rig.advance(6_000);
        rig.produce_batches(group, 1, 10);
        rig.advance(10_000);
        let problem = rig.shard.tiering.stats(&rig.shard.context).unwrap().problem.unwrap();
        assert_eq!(problem.contains("stop this cluster"), is_plausible, "{problem}");
        assert_eq!(tiering_offsets(&mut rig, group)[3], RECORDS, "nothing is uploaded while in doubt");
        rig.store.objects.remove(&path);
        rig.advance(7_000);
        assert_eq!(tiering_offsets(&mut rig, group)[3], RECORDS + 1, "{bytes} bytes");
    }
}

#[test]
fn a_restore_includes_an_object_that_was_in_flight_when_a_generation_began() {
    let (mut rig, group) = tiered_rig();
    let generation = rig.shard.context.generation_of(group);
    rig.store.rejects_records = true;
    rig.produce_batches(group, 1, 10);
    rig.advance(8_000);
    // A copy of the cluster claims the store, and is evicted.
    let owner = rig.store.objects.get_mut(&rig.shard.context.cluster_path(layout::OWNER)).unwrap();
    let mut claim = Backup::decode(owner).unwrap();
    claim.parts[1] = vec![9; 16].into();
    *owner = claim.encode();
    rig.advance(12_000);
    assert!(rig.shard.context.generation_of(group) > generation);
    rig.store.rejects_records = false;
    rig.produce_batches(group, 1, 10);
    rig.advance(8_000);
    assert_eq!(tiering_offsets(&mut rig, group)[3], RECORDS + 2);

    let (mut listing, mut history) = (Listing::default(), History::default());
    for (path, object) in &rig.store.objects {
        listing.add(name_of(path), object.len() as u64);
        history.add(name_of(path));
    }
    history.remove_abandoned(&mut listing);
    assert_eq!(listing.objects.len(), rig.store.record_objects().count());
}

#[test]
fn the_marker_of_a_new_generation_precedes_its_objects() {
    for is_being_built in [false, true] {
        let (mut rig, group) = tiered_rig();
        rig.produce_batches(group, 1, 10);
        if is_being_built {
            rig.advance(rig.shard.context.limits.write_behind_age_ms + 100);
            rig.hold_jobs = true;
            rig.advance(4_000);
        }
        let context = &rig.shard.context;
        let directory = context.partitions[&group].directory().to_string();
        context
            .remote
            .budgets
            .recorded_generation
            .store(context.generation_of(group) + 1, std::sync::atomic::Ordering::Relaxed);
        rig.store.uploaded.clear();
        rig.hold_jobs = false;
        rig.advance(8_000);
        assert_eq!(tiering_offsets(&mut rig, group)[3], RECORDS + 1);
        let first = rig.store.uploaded.iter().find(|path| path.contains(&directory)).unwrap();
        assert!(!holds_records(first), "{is_being_built}: {first}");
    }
}

#[test]
fn a_node_that_may_have_missed_a_recovery_leaves_the_store_alone_until_its_metadata_is_current() {
    for was_cut_off in [true, false] {
        let mut cluster = Cluster::with_setup(&tiered_setup());
        let group = cluster.create_topic_with_replicas(TOPIC, 1, 1, &[("remote.storage.enable", "true")]);
        cluster.advance(8_000);
        let (leader, controller) =
            (cluster.wait_for_leader(group), cluster.wait_for_leader(RaftGroupId::METADATA));
        cluster[leader].store.objects = cluster[controller].store.objects.clone();
        let uploads_a_batch = |cluster: &mut Cluster| {
            let before = cluster[leader].store.record_objects().count();
            let batch = batch_of_values(&[b"value"], cluster.now.wall_ms);
            assert_eq!(cluster.produce(leader, group, batch, Acks::All).error, ErrorCode::None);
            cluster.advance(20_000);
            cluster[leader].store.record_objects().count() > before
        };
        assert!(uploads_a_batch(&mut cluster));

        cluster.isolate(leader);
        if was_cut_off {
            let others = cluster.other_running_nodes(leader).into_iter().map(NodeId);
            others.clone().for_each(|node| cluster[leader].handle(Event::NodeDown { node, refused: false }));
            assert!(!uploads_a_batch(&mut cluster));
            others.for_each(|node| cluster[leader].handle(Event::NodeUp(node)));
        } else {
            let path = cluster[leader].shard.context.cluster_path(layout::OWNER);
            let owner = cluster[leader].store.objects.get_mut(&path).unwrap();
            let mut claim = Claim::decode(owner).unwrap();
            claim.generation += 1;
            *owner = claim.encode();
            cluster.advance(6_000);
        }
        assert!(!uploads_a_batch(&mut cluster), "{was_cut_off}");
        cluster.heal();
        assert!(uploads_a_batch(&mut cluster), "{was_cut_off}");
    }
}

#[test]
fn compressed_batches_in_the_store_are_searched_by_time_on_helper_threads() {
    let (mut rig, group) = tiered_rig();
    let first_ms = WALL_MS + 10 * RECORDS;
    let mut builder = BatchBuilder::new().compression(Compression::Gzip, CompressionLevels::default());
    (0..20).for_each(|number| _ = builder.push(first_ms + number, None, Some(b"value")));
    rig.produce(group, builder.build().unwrap());
    rig.produce_batches(group, 80, RECORD_BYTES);
    rig.advance(8_000);
    assert!(tiering_offsets(&mut rig, group)[1] > RECORDS + 20);
    assert_eq!(rig.list_offset(group, first_ms + 7).offset.0, RECORDS + 7);

    rig.hold_jobs = true;
    let query = |number| OffsetQuery {
        group,
        timestamp: first_ms + number,
        isolation: Isolation::ReadUncommitted,
        current_epoch: LeaderEpoch::UNKNOWN,
    };
    let call = rig.send(Request::ListOffsets((0..20).map(query).collect()));
    rig.advance(100);
    assert!(rig.take_reply(call).is_none(), "the shard does not decompress");
    rig.hold_jobs = false;
    rig.advance(100);
    let Some(Reply::Offsets(outcomes)) = rig.take_reply(call) else { panic!("no offsets") };
    assert!(outcomes.iter().map(|outcome| outcome.offset.0).eq(RECORDS..RECORDS + 20), "{outcomes:?}");
}

#[test]
fn a_thousand_slow_partitions_upload_within_the_interval_plus_five_seconds() {
    let (mut rig, _) = tiered_rig();
    rig.create_topic("wide", 1_000, &[("remote.storage.enable", "true")]);
    rig.advance(2_000);
    let before = rig.store.record_objects().count();
    // One WAL write, so that no WAL recycling writes the files early.
    let batches = (0..1_000).map(|index| (rig.group("wide", index), batch_of_values(&[b"slow"], WALL_MS)));
    rig.call(Request::Produce(produce_slice(batches.collect(), Acks::All)));
    rig.advance(7_000);
    assert_eq!(rig.store.record_objects().count() - before, 1_000);
}

#[test]
fn a_corrupt_segment_without_another_replica_is_read_from_the_store() {
    let (mut rig, group) = tiered_rig();
    rig.checkpoint(group);
    let context = &mut rig.shard.context;
    context.driver.evict_to(group, context.partitions[&group].applied);
    // Local retention must not be the reason why the segment goes.
    std::sync::Arc::make_mut(&mut context.partitions.get_mut(&group).unwrap().config)
        .tiering
        .local_retention_bytes = i64::MAX;
    let path = rig.disk.files().into_iter().find(|path| path.ends_with(format!("{:020}.log", 68))).unwrap();
    rig.disk.flip_bit(&path, 100, 0);
    assert_eq!(rig.fetch_slice(fetch_slice_of(&[(group, 68)], 0))[0].error, ErrorCode::KafkaStorageError);
    rig.advance(15_000);
    assert_eq!(consume(&mut rig, group), Vec::from_iter(0..RECORDS));
    assert_eq!(rig.shard.conditions().iter().count(), 0);
}
