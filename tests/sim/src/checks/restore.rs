//! Checks what `cluster restore` and `store check` would make of the simulated store, at random moments and at
//! the end of a run, and checks the deletion of deleted topics' objects.
//!
//! The orphans that an audit finds are really deleted, so the checks of `tiered` notice a wrong one.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use chronik_core_metadata::image;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_shard::Partition;
use chronik_wal::tiered::{
    Audit, Backup, Directory, Footer, History, Listing, ObjectKey, ObjectList, RestorePoint,
    batches_to_replay, layout,
};
use chronik_wal::types::{KafkaOffset, LeaderEpoch};
use rand::Rng;
use uuid::Uuid;

use crate::clients::records::decode_records;
use crate::store::Store;
use crate::world::World;

/// For each deleted topic, the objects that it had when a node first saw its deletion.
pub(crate) type DeletedTopics = BTreeMap<[u8; 16], BTreeSet<String>>;

impl Store {
    fn listing(&self, directory: Directory) -> Listing {
        let mut listing = Listing::default();
        self.objects_under(&directory.to_string())
            .for_each(|(name, object)| listing.add(name, object.len() as u64));
        listing
    }

    fn footer(&self, directory: Directory, key: &ObjectKey) -> Option<Footer> {
        let object = self.objects.get(&directory.object(key))?;
        Footer::decode(&object[object.len() - Footer::size_at_end(object)? as usize..], key).ok()
    }

    /// Audits a list. The footer of the object `unreadable` counts as corrupt.
    fn audit(
        &self,
        directory: Directory,
        list: &ObjectList,
        start: KafkaOffset,
        unreadable: Option<ObjectKey>,
    ) -> Audit {
        let mut read = |key: &ObjectKey, _| {
            Ok::<_, Infallible>(self.footer(directory, key).filter(|_| Some(*key) != unreadable))
        };
        let Ok(audit) = Audit::of(list, start, &self.listing(directory), &mut read);
        audit
    }

    /// Returns the restore point, and the audit of its list.
    fn restore_point(&self, directory: Directory, is_compacted: bool) -> (RestorePoint, Audit) {
        let mut read = |key: &ObjectKey, _| Ok::<_, Infallible>(self.footer(directory, key));
        let (mut listing, mut history) = (self.listing(directory), History::default());
        self.objects_under(&directory.to_string()).for_each(|(name, _)| history.add(name));
        history.remove_abandoned(&mut listing);
        let Ok(point) = RestorePoint::find(&listing, is_compacted, &mut read);
        let audit = point.list.as_ref().map(|list| self.audit(directory, list, point.log_start, None));
        (point, audit.unwrap_or_default())
    }

    /// Returns whether the newest backup of the metadata has a topic.
    pub(crate) fn backup_has_topic(&self, id: [u8; 16]) -> Result<bool, String> {
        let Some((_, newest)) = self.objects_under(layout::METADATA).last() else { return Ok(false) };
        let backup = Backup::decode(newest).map_err(|error| error.to_string())?;
        let state = image::decode(&backup.parts[0]).map_err(|error| error.to_string())?;
        Ok(state.topic_by_id(&Uuid::from_bytes(id)).is_some())
    }
}

impl World {
    /// Records the topics that a node knows to be deleted.
    pub(crate) fn record_deleted_topics(&mut self, snapshot: &Snapshot) {
        for (id, _) in snapshot.store.deleted.iter() {
            self.deleted_topics.entry(*id.as_bytes()).or_insert_with(|| {
                let topic_prefix = layout::topic(*id.as_bytes());
                self.store
                    .objects_under(&topic_prefix)
                    .map(|(name, _)| format!("{topic_prefix}/{name}"))
                    .collect()
            });
        }
    }

    fn tiered_replicas(&self) -> impl Iterator<Item = &Partition> {
        let all =
            self.nodes.iter().flat_map(|node| &node.shards).flat_map(|host| host.shard.partitions().values());
        all.filter(|replica| {
            replica.tiered.is_some() && !self.deleted_topics.contains_key(replica.name.topic_id.as_bytes())
        })
    }

    /// Checks the restore of a random partition, as if all disks were lost now. Then deletes its orphans, by
    /// the list of a random replica.
    pub(crate) fn check_restore_and_delete_orphans(&mut self) -> Result<(), String> {
        if self.mistake.is_active {
            return Ok(());
        }
        let count = self.tiered_replicas().count();
        let (chosen, is_footer_unreadable) =
            (self.rng.random_range(0..count.max(1)), self.rng.random_bool(0.3));
        let Some((replica, list)) =
            self.tiered_replicas().nth(chosen).and_then(|one| Some((one, one.objects()?)))
        else {
            return Ok(());
        };
        let directory = replica.directory();
        self.check_restore(replica).map_err(|reason| format!("a restore of {directory} {reason}"))?;
        let unreadable = list.rows().first().map(|row| row.key).filter(|_| is_footer_unreadable);
        for orphan in self.store.audit(directory, list, replica.log_start, unreadable).orphans {
            self.count("orphans deleted");
            self.delete_object(&directory.object(&orphan))?;
        }
        self.count("restores checked");
        Ok(())
    }

    fn check_restore(&self, replica: &Partition) -> Result<(), String> {
        let (directory, is_compacted) = (replica.directory(), replica.is_compacted());
        let Some(required_offsets) = self
            .tiered_histories
            .get(&directory)
            .and_then(|history| history.restorable_offsets(is_compacted))
        else {
            return Ok(());
        };
        let (point, audit) = self.store.restore_point(directory, is_compacted);
        if point.end() < required_offsets.end || point.log_start > required_offsets.start {
            return Err(format!("lacks some of the offsets {required_offsets:?}: {point:?}"));
        }
        if point.end().0 > self.observer.committed_offset(replica.group) {
            return Err(format!("has offsets that the partition has never had: {point:?}"));
        }
        if !(audit.lost.is_empty() && audit.unreadable.is_empty() && point.missing.is_empty()) {
            return Err(format!("lists objects that do not exist: {:?}, {point:?}", audit.lost));
        }
        Ok(())
    }

    /// Checks, once the cluster is idle, the restore of every partition and the objects of deleted topics.
    pub(crate) fn check_final_store(&self) -> Result<(), String> {
        if let Some(path) =
            self.deleted_topics.values().flatten().find(|path| self.store.objects.contains_key(*path))
        {
            return Err(format!("{path} belongs to a deleted topic, but was not deleted"));
        }
        for replica in self.tiered_replicas() {
            let describe_failure =
                |reason| format!("a restore of {}-{} {reason}", replica.name.topic, replica.name.index);
            self.check_restore(replica).map_err(describe_failure)?;
            if self.is_compacted((replica.name.topic_id, replica.name.index)) {
                self.check_replay(replica)
                    .map_err(|reason| describe_failure(format!("has wrong records: {reason}")))?;
            }
        }
        Ok(())
    }

    /// Checks that the log which a restore builds from a backup has the latest value of each key.
    fn check_replay(&self, replica: &Partition) -> Result<(), String> {
        let (directory, topic_partition) = (replica.directory(), (replica.name.topic_id, replica.name.index));
        let ((point, audit), mut log) = (self.store.restore_point(directory, true), Vec::new());
        for row in audit.present {
            let footer = self.store.footer(directory, &row.key).ok_or("a footer is corrupt")?;
            let body = &self.store.objects[&directory.object(&row.key)][..row.body_bytes as usize];
            let offsets = row.from.max(point.log_start)..row.next();
            log.extend(
                batches_to_replay(body, offsets, &footer.aborted, LeaderEpoch(0))
                    .map_err(|reason| reason.to_string())?,
            );
        }
        self.model.check_compacted(
            topic_partition,
            replica.last_stable_offset().0,
            &decode_records(&log, topic_partition, false)?,
        )
    }
}
