//! Sizes the disk reserve and the WAL segments for the node's file systems. Runs on the main thread at
//! startup; the shards and the directory checks also read the free space here.
//!
//! Invariant: the default reserve takes at most an eighth of its file system. So do the WALs of all shards
//! together, counted at their usual four segments each. With very many shards for their disk they take up to a
//! third, unless the segments are already at their minimum size.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use chronik_wal::shard_wal::WalConfig;

use crate::runtime::file_system::FileSystemSpace;

/// The default disk reserve per shard. A node with fewer than `RESERVE_SHARDS_MIN` shards gets the reserve
/// for that many shards.
const RESERVE_SHARD_BYTES: u64 = 64 << 20;
const RESERVE_SHARDS_MIN: u16 = 4;

/// The smallest WAL segment that costs no throughput. Each release of a segment syncs partition files.
const EFFICIENT_SEGMENT_BYTES_MIN: u64 = 16 << 20;

/// Lower limit to which the WAL segment size is reduced on a small disk. It holds a batch of the default maximum size.
const SEGMENT_BYTES_MIN: u64 = 2 << 20;

/// Maximum disk space that the WALs of an idle node use for segments prepared in advance.
const IDLE_BYTES_MAX: u64 = 288 << 20;

/// Size of the first WAL segment in the case where a full-size segment is prepared at startup.
const FIRST_SEGMENT_BYTES: u64 = 8 << 20;

/// Space that a shard usually takes in order to start: one short segment.
pub(super) const RESTART_SHARD_BYTES: u64 = 4 << 20;

/// Lower limit to which short segments are reduced on a nearly full disk.
const SHORT_SEGMENT_BYTES_MIN: u64 = 64 << 10;

/// Returns the size of the file system that holds `path`, or `u64::MAX` if the file system does not report a
/// size.
pub(super) fn file_system_bytes(path: &Path) -> u64 {
    let size = FileSystemSpace::read(path).map_or(0, |space| space.total_bytes);
    if size == 0 { u64::MAX } else { size }
}

/// Returns the free space of the file system that holds `path`, or `u64::MAX` if the file system does not report a
/// size.
pub(super) fn free_bytes(path: &Path) -> u64 {
    match FileSystemSpace::read(path) {
        Some(space) if space.total_bytes > 0 => space.free_bytes,
        _ => u64::MAX,
    }
}

/// Returns the default `disk_reserve`, which is 0 on a file system that does not report its size.
pub(super) fn default_reserve(disk_bytes: u64, shards: u16) -> u64 {
    match disk_bytes {
        u64::MAX => 0,
        _ => (RESERVE_SHARD_BYTES * u64::from(shards.max(RESERVE_SHARDS_MIN))).min(disk_bytes / 8),
    }
}

/// Returns the free space that growing WALs always leave on their disk: as much as the records of coordinators leave. A separate WAL disk
/// may be much smaller than the disk for which the reserve was chosen.
pub(super) fn wal_floor(reserve_bytes: u64, wal_disk_bytes: u64) -> u64 {
    (reserve_bytes / 4).min(wal_disk_bytes / 16)
}

/// Returns the free space that partition files leave. It is below the other limits, so that accepted records still fit.
pub(super) fn partition_floor(reserve_bytes: u64) -> u64 {
    reserve_bytes / 8
}

/// Returns whether two paths are known to be on different file systems.
pub(super) fn are_on_separate_disks(one: &Path, other: &Path) -> bool {
    matches!([one, other].map(Path::metadata), [Ok(one), Ok(other)] if one.dev() != other.dev())
}

/// Returns the space that the WALs of all shards usually take under load.
fn usual_wal_bytes(wal: &WalConfig, shards: u16) -> u64 {
    4 * wal.segment_bytes * u64::from(shards)
}

/// Reduces the WAL segment size on a small disk. With few shards, full-size segments are prepared at startup,
/// provided that they fit in `usable_bytes`, because zero-filling them later would slow down the first traffic.
pub(super) fn fit_wal(wal: &mut WalConfig, disk_bytes: u64, usable_bytes: u64, shards: u16) {
    // Deleting records does not shrink a WAL, so WALs that filled the disk would stop producers permanently.
    for (bytes_min, disk_fraction) in [(EFFICIENT_SEGMENT_BYTES_MIN, 8), (SEGMENT_BYTES_MIN, 3)] {
        while wal.segment_bytes > bytes_min && usual_wal_bytes(wal, shards) > disk_bytes / disk_fraction {
            wal.segment_bytes /= 2;
        }
    }
    wal.first_segment_bytes = wal.first_segment_bytes.min(wal.segment_bytes / 4);
    wal.reserve_bytes = wal.reserve_bytes.min(wal.segment_bytes / 4);
    if wal.segment_bytes < EFFICIENT_SEGMENT_BYTES_MIN {
        tracing::warn!(
            shards,
            disk_bytes,
            wal_bytes = usual_wal_bytes(wal, shards),
            "the WAL's disk is small for this many shards, which lowers the throughput; lower `shards`, or add space"
        );
        return;
    }
    if (FIRST_SEGMENT_BYTES + wal.segment_bytes) * u64::from(shards) <= IDLE_BYTES_MAX.min(usable_bytes) {
        (wal.first_segment_bytes, wal.busy_bytes) = (FIRST_SEGMENT_BYTES, 0);
    }
}

/// Reduces short segments, so that one for each shard takes at most a sixteenth of `free_bytes`. Every start adds a
/// segment to each WAL, also on a full disk, and old ones are removed only later.
/// A node that cannot start cannot delete records either.
pub(super) fn fit_short_segments(wal: &mut WalConfig, free_bytes: u64, shards: u16) {
    while wal.busy_bytes > 0
        && wal.first_segment_bytes > SHORT_SEGMENT_BYTES_MIN
        && wal.first_segment_bytes * u64::from(shards) > free_bytes / 16
    {
        wal.first_segment_bytes /= 2;
    }
}

#[cfg(test)]
mod tests {
    use chronik_wal::identity::Identity;
    use chronik_wal::types::{NodeId, ShardId};

    use super::*;

    #[test]
    fn restart_near_the_reserve_uses_short_segments() {
        let mut wal = WalConfig::new(Path::new("/"), Identity::new(NodeId(1), [1; 16], 1).wal(ShardId(0)));
        fit_wal(&mut wal, 1 << 40, 100 << 20, 4);
        assert_eq!((wal.first_segment_bytes, wal.busy_bytes > 0), (RESTART_SHARD_BYTES, true));
    }

    /// As in a crash loop, no segment is ever removed.
    #[test]
    fn twenty_restarts_fit_into_the_part_of_the_reserve_that_followers_leave() {
        for (disk_mib, shards) in [(1_024, 16), (2_048, 32), (10_240, 96), (1 << 20, 96)] {
            let mut free_bytes = default_reserve(disk_mib << 20, shards) / 4;
            for restart in 0..20 {
                let mut wal =
                    WalConfig::new(Path::new("/"), Identity::new(NodeId(1), [1; 16], 1).wal(ShardId(0)));
                fit_wal(&mut wal, disk_mib << 20, 0, shards);
                fit_short_segments(&mut wal, free_bytes, shards);
                let needed_bytes = wal.first_segment_bytes * u64::from(shards);
                assert!(needed_bytes < free_bytes, "{disk_mib} MiB, {shards} shards, restart {restart}");
                free_bytes -= needed_bytes;
            }
        }
    }

    #[test]
    fn the_wals_of_many_shards_leave_most_of_a_small_disk_for_records() {
        for (disk_mib, shards) in [(200, 1), (1_500, 32), (2_400, 96), (8_192, 96), (20_480, 96)] {
            let mut wal =
                WalConfig::new(Path::new("/"), Identity::new(NodeId(1), [1; 16], 1).wal(ShardId(0)));
            fit_wal(&mut wal, disk_mib << 20, u64::MAX, shards);
            assert!(usual_wal_bytes(&wal, shards) <= (disk_mib << 20) / 3, "{disk_mib} MiB, {shards} shards");
            assert!(2 * wal.reserve_bytes.max(wal.first_segment_bytes) <= wal.segment_bytes);
        }
    }

    #[test]
    fn small_disks_get_a_smaller_reserve_and_shorter_segments_and_many_shards_grow_on_demand() {
        let sizes_mib = |(disk_mib, shards): (u64, u16)| {
            let mut wal =
                WalConfig::new(Path::new("/"), Identity::new(NodeId(1), [1; 16], 1).wal(ShardId(0)));
            fit_wal(&mut wal, disk_mib << 20, u64::MAX, shards);
            (default_reserve(disk_mib << 20, shards) >> 20, wal.segment_bytes >> 20, wal.busy_bytes > 0)
        };
        let nodes = [(600, 1), (3_072, 1), (1 << 20, 4), (20_480, 16), (1 << 20, 32)];
        assert_eq!(
            nodes.map(sizes_mib),
            [(75, 16, false), (256, 64, false), (256, 64, false), (1_024, 32, true), (2_048, 64, true)]
        );
    }
}
