//! Compacted topics: what may be missing from them, and what may not.
//!
//! Their records have few keys, and two of three of a key delete it. Whatever was removed meanwhile, of
//! each key the newest value is there, and none whose tombstone has gone; so it is for clients, and in each
//! replica's files.

use std::collections::BTreeMap;

use chronik_wal::entry::{EntryKind, LogEntry};

use super::model::Model;
use super::records::{Place, Seen, is_tombstone, key_of, read};
use super::world::World;

impl World {
    /// Whether the topic of this place is compacted.
    pub(super) fn is_compacted(&self, place: Place) -> bool {
        let name = self.model.topics.get(&place.0).map_or("", |topic| &*topic.name);
        self.plan.compacts && (name == "c" || name.starts_with("c-"))
    }

    /// Compares what a replica's files hold below `end` with what is known.
    pub(super) fn check_replica(&self, place: Place, entries: &[LogEntry], end: i64) -> Result<(), String> {
        let batches = entries.iter().filter(|entry| entry.kind == EntryKind::Batch);
        let mut left = Vec::new();
        for batch in batches {
            left.extend(read(std::slice::from_ref(&batch.data), place, true)?);
        }
        self.model.check_compacted(place, end, &left)
    }
}

impl Model {
    /// What is left of a compacted log below `end`, in order.
    ///
    /// # Errors
    /// The newest value of a key is gone, or an older one is there whose tombstone is not.
    pub(super) fn check_compacted(&self, place: Place, end: i64, left: &[Seen]) -> Result<(), String> {
        let Some(partition) = self.topics.get(&place.0).and_then(|topic| topic.partitions.get(&place.1))
        else {
            return Ok(());
        };
        let mut newest = BTreeMap::new();
        for seen in partition.log.range(..end).map(|(_, seen)| seen) {
            newest.insert(key_of(seen.record), *seen);
        }
        let last: BTreeMap<u8, &Seen> = left.iter().map(|seen| (key_of(seen.record), seen)).collect();
        for (key, known) in newest {
            let is_deleted = is_tombstone(known.record);
            match last.get(&key) {
                Some(found) if found.offset >= known.offset => {}
                Some(found) if is_deleted => {
                    return Err(format!("{place:?}: {found:?} is back, {known:?} had deleted its key {key}"));
                }
                // A tombstone that no client was told of may have come after it, and may be gone as well.
                _ if is_deleted || self.may_be_deleted(place, key) => {}
                found => {
                    return Err(format!("{place:?}: {known:?} of key {key} is gone, there is {found:?}"));
                }
            }
        }
        Ok(())
    }

    fn may_be_deleted(&self, place: Place, key: u8) -> bool {
        let sent = self.tombstones.get(&(place, key));
        sent.is_some_and(|sent| sent.iter().any(|record| !self.found.contains_key(record)))
    }
}
