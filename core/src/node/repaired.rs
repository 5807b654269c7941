//! The marker files of the internal partitions that `log repair` has shortened. Their users must learn of that before the
//! node serves clients, or they would give out producer ids, epochs and schema ids again (core/docs/safety.md, rule 27).
//! Blocking.
//!
//! A marker is an empty file named `repaired.TOPIC-PARTITION`, so it needs no format version. Older versions ignore it.
//!
//! Invariant: a marker is durable before the repair, and stays until the metadata has recorded the loss.

use std::io;
use std::path::Path;

use chronik_wal::disk::{Disk, OpenMode};

const PREFIX: &str = "repaired.";

/// Durably marks a partition, given by the name of its directory.
pub(super) fn mark(disk: &dyn Disk, data_dir: &Path, partition: &str) -> io::Result<()> {
    disk.open(&data_dir.join(format!("{PREFIX}{partition}")), OpenMode::ReadWrite)?;
    disk.sync_dir(data_dir)
}

/// Returns the marked partitions.
pub(super) fn list(disk: &dyn Disk, data_dir: &Path) -> io::Result<Vec<(String, i32)>> {
    let parse = |name: &str| {
        let (topic, index) = name.strip_prefix(PREFIX)?.rsplit_once('-')?;
        Some((topic.to_owned(), index.parse().ok()?))
    };
    Ok(disk.list_dir(data_dir)?.iter().filter_map(|entry| parse(&entry.name)).collect())
}

/// Removes the markers. Called once the node has registered, which it does only after it has announced them.
pub(super) fn clear(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    for (topic, index) in list(disk, data_dir)? {
        disk.remove_file(&data_dir.join(format!("{PREFIX}{topic}-{index}")))?;
        disk.sync_dir(data_dir)?;
    }
    Ok(())
}
