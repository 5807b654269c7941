//! Tiered topics: their configs, and the checks of core/docs/safety.md, rule 35.
//!
//! After each shard step, the object list of every replica is compared with the other replicas and with the
//! real contents of the store. Every deletion is checked when the store executes it. The ordinary clients
//! check what is read from tiered topics.

use std::collections::BTreeMap;
use std::ops::Range;

use chronik_core_shard::{Partition, TieringLimits};
use chronik_wal::tiered::{Directory, Footer, Garbage, ObjectKey, ObjectList, Row};
use chronik_wal::types::{KafkaOffset, RaftIndex};
use rand::Rng;
use rand::rngs::SmallRng;
use uuid::Uuid;

use crate::store::Store;
use crate::world::{Phase, World};

/// Returns limits with which a run builds deep lists and fills the cache.
pub(crate) fn small_tiering_limits(rng: &mut SmallRng) -> TieringLimits {
    TieringLimits {
        object_bytes: 1 << rng.random_range(10..14),
        block_bytes: 1 << rng.random_range(9..12),
        run_length: rng.random_range(2..5),
        upload_interval_ms: rng.random_range(100..1_500),
        upload_bytes_max: 32 << 10,
        cache_bytes_max: 1 << rng.random_range(14..18),
        get_bytes_max: 4 << 10,
        failure_ms: 2_000,
        sweep_interval_ms: 4_000,
    }
}

/// What any replica has shown about one partition.
#[derive(Debug, Default)]
pub(crate) struct TieredHistory {
    /// The list after each entry that was observed to change it.
    lists: BTreeMap<RaftIndex, ObjectList>,
    /// The highest log start, and the highest cleared id.
    garbage: Garbage,
    /// The listed objects that are not garbage, by the offset at which they end.
    live_objects: BTreeMap<KafkaOffset, Row>,
    /// The highest tiered end of any list, even of one that was cleared since.
    highest_end: KafkaOffset,
}

impl TieredHistory {
    fn check(
        &mut self,
        partition: &Partition,
        store: &Store,
        checks_hidden_objects: bool,
    ) -> Result<(), String> {
        let index = partition.tiered.as_ref().map_or(RaftIndex(0), |tiered| tiered.index);
        if let Some((missed, _)) =
            self.lists.range(index.next()..).next().filter(|(at, _)| **at <= partition.applied)
        {
            return Err(format!("its object list lacks entry {missed}, which it has applied"));
        }
        let Some(list) = partition.objects() else { return Ok(()) };
        let known = self.lists.entry(index).or_insert_with(|| list.clone());
        if known != list {
            return Err(format!("its object list at index {index} is {list:?}, but another was {known:?}"));
        }
        self.highest_end = self.highest_end.max(list.end());
        let before = self.garbage;
        self.garbage = Garbage {
            log_start: before.log_start.max(partition.log_start),
            cleared: before.cleared.max(list.cleared()),
        };
        let Garbage { log_start, cleared } = self.garbage;
        if self.garbage != before {
            self.live_objects.retain(|next, row| *next > log_start && row.key.id > cleared);
        }
        let directory = partition.directory();
        while list.cleared() == cleared && self.end() < list.end() {
            let row = object_at(list, self.end(), store, directory)?;
            self.live_objects.insert(row.next(), row);
        }
        let local_start = partition.local_start();
        if local_start > self.end() {
            return Err(format!(
                "its disk begins at offset {local_start}, but the objects end at {}",
                self.end()
            ));
        }
        let needed_objects =
            || self.live_objects.values().take_while(|row| row.from.max(log_start) < local_start);
        // A replica that began with a Raft snapshot has not deleted anything itself, but then its leader has.
        match store.hidden_paths.iter().find(|path| {
            checks_hidden_objects && needed_objects().any(|row| directory.object(&row.key) == **path)
        }) {
            Some(path) => {
                Err(format!("it has deleted the records of {path}, which no node has seen in the store"))
            }
            None => Ok(()),
        }
    }

    /// Returns the offsets that a restore must bring back, if there are any.
    pub(crate) fn restorable_offsets(&self, is_compacted: bool) -> Option<Range<KafkaOffset>> {
        let end = if is_compacted { self.highest_end } else { self.end() };
        Some(self.garbage.log_start..end).filter(|offsets| !offsets.is_empty())
    }

    /// Returns the offset up to which every record is deleted or in a live object.
    fn end(&self) -> KafkaOffset {
        self.live_objects.last_key_value().map_or(self.garbage.log_start, |(next, _)| *next)
    }
}

/// Finds the object that contains an offset, and checks that it is in the store.
fn object_at(
    list: &ObjectList,
    offset: KafkaOffset,
    store: &Store,
    directory: Directory,
) -> Result<Row, String> {
    let mut rows = list.rows().to_vec();
    loop {
        let row = Row::containing(&rows, offset).ok_or(format!("no object has offset {offset}: {rows:?}"))?;
        let path = directory.object(&row.key);
        let object = store.objects.get(&path).ok_or(format!("{path} is listed, but is not in the store"))?;
        let footer = Footer::decode(&object[row.body_bytes as usize..], &row.key)
            .map_err(|reason| format!("{path}: {reason}"))?;
        if offset >= row.key.from {
            return Ok(footer.row);
        }
        rows = footer.earlier;
    }
}

impl World {
    /// Returns the configs that make a topic tiered, or none if the run has no store.
    pub(crate) fn tiering_configs(&self) -> Vec<(&'static str, &'static str)> {
        let local = [
            ("local.retention.bytes", "0"),
            ("local.retention.bytes", "3000"),
            ("local.retention.ms", "600"),
        ];
        let configs = [("remote.storage.enable", "true"), local[(self.plan.seed / 2 % 3) as usize]];
        configs.into_iter().filter(|_| self.plan.has_tiered_storage).collect()
    }

    /// Checks the tiered partitions and the cache of a shard.
    pub(crate) fn check_tiered(&mut self, node: usize, shard: usize) -> Result<(), String> {
        if let Some(snapshot) = self.nodes[node].snapshot.clone().filter(|_| self.plan.has_tiered_storage) {
            self.record_deleted_topics(&snapshot);
        }
        let Some((host, limits)) = self.nodes[node].shards.get(shard).zip(self.tiering_limits) else {
            return Ok(());
        };
        let (bytes, slots) = host.shard.remote_cache_usage();
        if bytes > limits.cache_bytes_max && slots > 1 {
            return Err(format!(
                "node {node} caches {bytes} bytes of objects, but the limit is {}",
                limits.cache_bytes_max
            ));
        }
        for partition in host.shard.partitions().values() {
            let directory = partition.directory();
            let is_deleted = self.deleted_topics.contains_key(&directory.topic_id);
            if !is_deleted && (partition.tiered.is_some() || self.tiered_histories.contains_key(&directory)) {
                let history = self.tiered_histories.entry(directory).or_default();
                history.check(partition, &self.store, self.phase == Phase::Work).map_err(|reason| {
                    format!("{}-{} on node {node}: {reason}", partition.name.topic, partition.name.index)
                })?;
            }
        }
        Ok(())
    }

    /// Checks that an object may be deleted now.
    pub(crate) fn check_deletion(&self, path: &str) -> Result<(), String> {
        let (folder, name) = path.rsplit_once('/').ok_or("a path without a directory")?;
        let found = self.tiered_histories.iter().find(|(directory, _)| directory.to_string() == folder);
        let (Some((directory, history)), Some(key)) = (found, ObjectKey::parse(name)) else { return Ok(()) };
        if self.deleted_topics.contains_key(&directory.topic_id)
            && !self.store.backup_has_topic(directory.topic_id)?
        {
            return Ok(());
        }
        if history.live_objects.get(&key.next).is_some_and(|row| row.key == key) {
            return Err(format!("{path} is deleted although it is listed; {:?}", history.garbage));
        }
        let was_listed = history.lists.values().any(|list| list.last() == key.id);
        let is_backup = self.is_compacted((Uuid::from_bytes(directory.topic_id), directory.partition));
        let mut others = self.store.objects_under(folder).filter_map(|(name, _)| ObjectKey::parse(name));
        let is_needed = was_listed && is_backup && key.next > history.garbage.log_start;
        if is_needed && !others.any(|other| other.id > key.id && other.next >= key.next) {
            return Err(format!("{path} is deleted, but no newer backup has its offsets"));
        }
        let markers = directory.start_marker(key.next)..=directory.start_marker(KafkaOffset(i64::MAX));
        if was_listed
            && key.id > history.garbage.cleared
            && self.store.objects.range(markers).next().is_none()
        {
            return Err(format!("{path} is deleted, but no start marker covers it"));
        }
        Ok(())
    }

    /// Checks, once the cluster is idle, that all uploads, local deletions, expiries and sweeps are complete.
    pub(crate) fn check_tiering_is_complete(&mut self) -> Result<(), String> {
        let mut counts =
            [("tiered partitions shortened on disk", 0), ("runs of objects", 0), ("object lists cleared", 0)];
        for partition in
            self.nodes.iter().flat_map(|node| &node.shards).flat_map(|host| host.shard.partitions().values())
        {
            let checked = self.check_partition_is_complete(partition);
            checked.map_err(|reason| {
                format!("{}-{}: {reason}; {:?}", partition.name.topic, partition.name.index, partition.tiered)
            })?;
            let Some(list) = partition.objects() else { continue };
            counts[0].1 += u64::from(partition.local_start() > partition.log_start);
            counts[1].1 += list.rows().iter().filter(|row| row.level > 0).count() as u64;
            counts[2].1 += u64::from(list.cleared().number > 0);
        }
        self.report.counts.extend(counts.into_iter().filter(|(_, count)| *count > 0));
        Ok(())
    }

    fn check_partition_is_complete(&self, partition: &Partition) -> Result<(), String> {
        let (config, directory) = (&partition.config, partition.directory());
        let end = partition.objects().map(ObjectList::end).unwrap_or_default().max(partition.log_start);
        let is_uploading =
            config.tiering.is_enabled || (self.plan.has_tiered_storage && partition.is_compacted());
        if is_uploading && end < partition.last_stable_offset() {
            return Err(format!(
                "the records from offset {end} to {} were not uploaded",
                partition.last_stable_offset()
            ));
        }
        let (Some(list), Some(history)) = (partition.objects(), self.tiered_histories.get(&directory)) else {
            return Ok(());
        };
        if list.is_in_use() && !is_uploading {
            return Err("tiered storage is disabled, but the list was not cleared".to_owned());
        }
        // The entry for a local start at the end of the log closes the active segment on every replica.
        if list.local_start() == partition.high_watermark && partition.local_start() < list.local_start() {
            return Err(format!("the segments from offset {} were not deleted", partition.local_start()));
        }
        let later_bytes: u64 =
            history.live_objects.values().skip(1).map(|row| u64::from(row.body_bytes)).sum();
        if config.tiering.is_enabled && config.retention_bytes.is_some_and(|bytes| later_bytes >= bytes) {
            return Err(format!("the oldest object was kept although {later_bytes} bytes follow it"));
        }
        let prefix = format!("{directory}/");
        let mut names = self.store.objects.keys().filter_map(|path| path.strip_prefix(&prefix));
        match names.find(|name| ObjectKey::parse(name).is_some() && history.garbage.includes(name)) {
            Some(name)
                if config.tiering.is_enabled
                    || ObjectKey::parse(name).is_some_and(|key| key.id <= list.cleared()) =>
            {
                Err(format!("{name} is garbage, but was not deleted"))
            }
            _ => Ok(()),
        }
    }
}
