//! Checks core/docs/safety.md, rule 37, whenever a node unlinks, retires or truncates a segment: each destroyed
//! batch must be below a log start, in a deleted or compacted topic, or still on some disk. Part of the [`World`];
//! `tiered` checks the deletions in the object store.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use chronik_tests::find_bytes;
use chronik_wal::disk::SimDisk;
use chronik_wal::types::RaftGroupId;
use chronik_wal_format::batch::{HEADER_BYTES, batches, check_crc};

use crate::world::World;

/// The last batch that one operation has destroyed in a file.
struct DestroyedBatch {
    path: PathBuf,
    group: RaftGroupId,
    next_offset: i64,
    header: Vec<u8>,
}

/// The batches that a node has destroyed.
#[derive(Clone, Default)]
pub struct DestroyedBatches(Arc<Mutex<Vec<DestroyedBatch>>>);

/// Returns whether a node has renamed a path, or its directory, in order to remove it.
pub(crate) fn is_marked_for_deletion(path: &Path) -> bool {
    path.to_str().is_some_and(|path| path.ends_with(".deleted") || path.contains("-delete"))
}

pub(crate) fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "log") && !is_marked_for_deletion(path)
}

impl DestroyedBatches {
    /// Records that a segment, or each one in a directory, is about to lose its bytes from `position` on.
    pub(crate) fn record_deletion(&self, disk: &SimDisk, path: &Path, position: u64) {
        let is_directory = path.parent().is_some_and(|parent| parent.ends_with("data/data"));
        let paths = if is_directory { disk.files() } else { vec![path.to_owned()] };
        let segments = paths.into_iter().filter(|file| file.starts_with(path) && is_segment(file));
        self.0
            .lock()
            .expect("one thread")
            .extend(segments.filter_map(|path| last_batch(disk, path, position)));
    }
}

fn last_batch(disk: &SimDisk, path: PathBuf, position: u64) -> Option<DestroyedBatch> {
    let partition_metadata =
        String::from_utf8(disk.contents(&path.with_file_name("partition.metadata"))?).ok()?;
    let group = RaftGroupId(partition_metadata.split_once("group_id: ")?.1.strip_suffix('\n')?.parse().ok()?);
    let (contents, mut end, mut last) = (disk.contents(&path)?, 0, None);
    let mut next_offset: i64 = path.file_stem()?.to_str()?.parse().ok()?;
    for (info, batch) in batches(&contents).map_while(Result::ok) {
        if info.base_offset.0 != next_offset {
            break;
        }
        (end, next_offset, last) = (end + batch.len() as u64, info.next_offset().0, Some(batch));
    }
    // A power cut may tear the leader epoch, so only the part from the checksum on identifies the batch.
    let header = last.filter(|batch| end > position && check_crc(batch).is_ok())?[17..HEADER_BYTES].to_vec();
    Some(DestroyedBatch { path, group, next_offset, header })
}

impl World {
    pub(crate) fn check_destroyed_batches(&mut self, node: usize) -> Result<(), String> {
        let destroyed =
            std::mem::take(&mut *self.nodes[node].destroyed_batches.0.lock().expect("one thread"));
        // In the large mode, the other copies may be on disks that are lost or not mounted.
        if self.plan.is_large {
            return Ok(());
        }
        for batch in destroyed {
            self.count("deletions checked");
            let mut topics = self.nodes[node].snapshot.iter().flat_map(|snapshot| snapshot.topics.values());
            let topic = topics.find(|topic| topic.partitions.iter().any(|view| view.group == batch.group));
            let is_deletion_expected = topic.is_none_or(|topic| {
                (topic.config.cleanup_compact && !topic.is_internal())
                    || self.is_deleted_in_newest_metadata(batch.group)
            });
            if !is_deletion_expected
                && batch.next_offset > self.observer.local_start(batch.group)
                && !self.is_on_any_disk(&batch.header)
            {
                return Err(format!(
                    "node {node} has destroyed the last copy of offset {} in {}",
                    batch.next_offset - 1,
                    batch.path.display()
                ));
            }
        }
        Ok(())
    }

    /// Returns whether the newest metadata of any node no longer has a Raft group.
    fn is_deleted_in_newest_metadata(&self, group: RaftGroupId) -> bool {
        let newest =
            self.nodes.iter().filter_map(|node| node.snapshot.as_ref()).max_by_key(|snapshot| snapshot.index);
        newest.is_some_and(|snapshot| {
            snapshot.topics.values().flat_map(|topic| &topic.partitions).all(|view| view.group != group)
        })
    }

    fn is_on_any_disk(&self, header: &[u8]) -> bool {
        let is_segment_or_wal = |path: &&PathBuf| {
            is_segment(path)
                || path.extension().is_some_and(|extension| extension == "wal")
                || path.ends_with("wal/shared")
        };
        self.nodes.iter().any(|node| {
            node.disk
                .files()
                .iter()
                .rev()
                .filter(is_segment_or_wal)
                .filter_map(|path| node.disk.contents(path))
                .any(|contents| find_bytes(&contents, header).is_some())
        })
    }
}
