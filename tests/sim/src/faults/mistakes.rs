//! An operator's mistakes, which hit all nodes alike and are undone a few seconds later. Part of the [`World`].
//!
//! Meanwhile nodes may refuse to start and partitions may be offline. Afterwards the usual checks require every
//! acknowledged record (core/docs/safety.md, rule 37).

use std::path::{Path, PathBuf};

use bytes::Bytes;
use chronik_wal::disk::Disk as _;
use chronik_wal::partition::log_path;
use chronik_wal::shard_wal::shard_directory;
use chronik_wal::tiered::{Block, ObjectBuilder, ObjectId, layout};
use chronik_wal::types::{ShardId, Term};

use super::incidents::Incident;
use crate::setup::DATA_DIR;
use crate::world::{World, WorldEvent};

/// Time until a mistake is undone, which is enough for corrupt replicas to be replaced.
const UNDO_DELAY_US: u64 = 7_000_000;
/// Time after a take-over by which every earlier check of the owner has ended.
const OWNERSHIP_CHECK_US_MAX: u64 = 100_000;

/// The mistake of a run.
#[derive(Default)]
pub(crate) struct OperatorMistake {
    pub(crate) is_active: bool,
    injected_us: u64,
    /// The files that were removed, with their node.
    removed_files: Vec<(usize, PathBuf, Vec<u8>)>,
}

impl World {
    pub(crate) fn inject_mistake(&mut self, incident: Incident) {
        self.count("mistakes");
        (self.mistake.is_active, self.mistake.injected_us) = (true, self.now_us());
        self.queue.schedule_after(UNDO_DELAY_US, WorldEvent::UndoMistake);
        match incident {
            Incident::TakeOver => {
                return drop(self.store.objects.insert(layout::TAKEN_OVER.to_owned(), Bytes::new()));
            }
            Incident::AbandonedHistory => self.add_abandoned_objects(),
            _ => (0..self.plan.nodes).for_each(|node| _ = self.apply_mistake_to_files(incident, node)),
        }
        self.restart_all();
    }

    fn apply_mistake_to_files(&mut self, incident: Incident, node_index: usize) -> Option<()> {
        let replicas =
            |node: usize| self.nodes[node].shards.iter().flat_map(|host| host.shard.partitions().values());
        let uncompacted_replicas =
            replicas(0).filter(|replica| !replica.config.cleanup_compact && replica.group.0 > 0);
        let group = uncompacted_replicas.max_by_key(|replica| replica.files.bytes())?.group;
        let files = &replicas(node_index).find(|replica| replica.group == group)?.files;
        let directory = Path::new(DATA_DIR).join("data").join(files.identity().directory_name());
        let (oldest, node) = (files.start().base_offset, &mut self.nodes[node_index]);
        let path_to_remove = match incident {
            Incident::SegmentMissing => log_path(&directory, oldest),
            Incident::WalMissing => {
                shard_directory(Path::new(DATA_DIR), ShardId(node.shards.len() as u16 - 1))
            }
            _ => return node.unwritable_directory.replace(directory).map(drop),
        };
        for path in node.disk.files().into_iter().filter(|path| path.starts_with(&path_to_remove)) {
            self.mistake.removed_files.push((node_index, path.clone(), node.disk.contents(&path)?));
            node.disk.remove_file(&path).ok()?;
        }
        Some(())
    }

    /// Continues each list in the store, as a later term did before the disks were taken back.
    fn add_abandoned_objects(&mut self) {
        for replica in self.nodes[0].shards.iter().flat_map(|host| host.shard.partitions().values()) {
            let Some(list) = replica.objects().filter(|list| list.is_in_use()) else { continue };
            let mut object = ObjectBuilder::new(list.end());
            object.push(Block::of(&[], list.end().plus(1 << 30)), Bytes::new());
            let id = ObjectId { term: Term(list.last().term.0 + 100), ..list.last() };
            let (row, body) = object.finish(id, list, replica.log_start, Vec::new(), 0);
            self.store.objects.insert(replica.directory().object(&row.key), body.concat().into());
        }
    }

    fn restart_all(&mut self) {
        for node in 0..self.plan.nodes {
            if self.nodes[node].is_up() {
                self.terminate_process(node, false);
            }
            self.queue.schedule_after(1_000, WorldEvent::Start(node));
        }
    }

    pub(crate) fn undo_mistake(&mut self) {
        if !std::mem::take(&mut self.mistake.is_active) {
            return;
        }
        self.store.objects.remove(layout::TAKEN_OVER);
        self.nodes.iter_mut().for_each(|node| node.unwritable_directory = None);
        for (node, path, contents) in std::mem::take(&mut self.mistake.removed_files) {
            // A running replica has rebuilt its files, from its WAL or its leader.
            let mut replicas =
                self.nodes[node].shards.iter().flat_map(|host| host.shard.partitions().values());
            if !replicas.any(|replica| {
                path.parent()
                    .is_some_and(|parent| parent.ends_with(replica.files.identity().directory_name()))
            }) {
                self.nodes[node].disk.put_file(&path, contents);
            }
        }
        self.restart_all();
    }

    /// Checks that the cluster owns an object that one of its nodes deletes.
    pub(crate) fn check_ownership(&self, path: &str) -> Result<(), String> {
        match self.store.objects.contains_key(layout::TAKEN_OVER)
            && self.now_us() > self.mistake.injected_us + OWNERSHIP_CHECK_US_MAX
        {
            true => Err(format!("{path} is swept after another cluster has taken it over")),
            false => Ok(()),
        }
    }
}
