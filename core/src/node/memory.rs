//! Divides the node's memory budget (the `memory` setting) among its shards and their uses. Runs on the main
//! thread. `core/docs/resources.md` lists the individual limits.
//!
//! Each shard gets a fixed part of the budget, so that no counter is shared on the hot path.
//!
//! Invariant: unless the budget is so small that the minimum limits apply, the limits add up to at most
//! [`PLANNED_PERCENT`] of the budget. The rest is for metadata, partitions, groups and the allocator. The read cache gets only
//! what the process leaves unused of that percentage.

use std::path::{Path, PathBuf};

use chronik_wal::partition::ReadCache;

use crate::handlers::wide_requests::WideRequestBudget;
use crate::shard::{ShardLimits, TieringLimits};

/// Approximate memory use of one connection, including its kernel buffers, and of one idempotent producer.
const CONNECTION_BYTES: u64 = 6 << 10;
const PRODUCER_BYTES: u64 = 300;

/// Minimum memory budget of a shard. If a shard's part of the node's budget is smaller, its limits are
/// computed from this value.
const SHARD_BYTES_MIN: u64 = 32 << 20;

/// The part of the budget that the node plans to use.
const PLANNED_PERCENT: u64 = 85;

/// The memory that a node may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    /// The `memory` setting.
    node_bytes: u64,
    /// That without the part for tiered storage.
    total_bytes: u64,
    /// The part of one shard, without `store_bytes`.
    shard_bytes: u64,
    /// The part of one shard for tiered storage: half for uploads, and half for its cache.
    store_bytes: u64,
}

impl MemoryBudget {
    /// Creates and logs the budget for the configured `memory` setting.
    pub(super) fn choose(configured: Option<u64>, shards: u16) -> Self {
        let available = available_bytes();
        let budget = Self::new(configured.unwrap_or(available), shards);
        let (mib, needed_mib) = (budget.total_bytes >> 20, (SHARD_BYTES_MIN * u64::from(shards)) >> 20);
        tracing::info!(memory_mib = mib, "memory budget");
        if budget.total_bytes > available {
            let available_mib = available >> 20;
            tracing::warn!(
                "memory is set to {mib} MiB, but the cgroup or the machine has only {available_mib} MiB"
            );
        }
        if mib < needed_mib {
            tracing::warn!(
                "{shards} shards can use {needed_mib} MiB under load, but the memory budget is {mib} MiB; raise \
                 memory or lower shards"
            );
        }
        budget
    }

    fn new(total_bytes: u64, shards: u16) -> Self {
        Self {
            node_bytes: total_bytes,
            total_bytes,
            shard_bytes: (total_bytes / u64::from(shards)).max(SHARD_BYTES_MIN),
            store_bytes: 0,
        }
    }

    /// Sets an eighth of the budget aside for tiered storage.
    pub(super) fn with_store(self) -> Self {
        let store_bytes = self.shard_bytes / 8;
        Self {
            total_bytes: self.total_bytes / 8 * 7,
            shard_bytes: self.shard_bytes - store_bytes,
            store_bytes,
            ..self
        }
    }

    /// Returns `limits`, lowered to fit the budget of one shard.
    pub(super) fn fit_limits(&self, limits: ShardLimits) -> ShardLimits {
        ShardLimits {
            tail_bytes_max: limits.tail_bytes_max.min(self.shard_bytes / 5),
            fetch_bytes_max: self.response_bytes() as u64,
            compaction_bytes_max: self.shard_bytes / 16,
            // During recovery nothing else uses memory yet.
            recovery_bytes_max: self.shard_bytes / 4,
            producers_max: limits.producers_max.min(self.shard_bytes / 8 / PRODUCER_BYTES),
            tiering: limits.tiering.map(|tiering| {
                let upload_bytes_max = tiering.upload_bytes_max.min(self.store_bytes / 2);
                TieringLimits {
                    upload_bytes_max,
                    // One object is built while another one is uploaded.
                    object_bytes: tiering.object_bytes.min(upload_bytes_max / 2),
                    cache_bytes_max: tiering.cache_bytes_max.min(self.store_bytes / 2),
                    ..tiering
                }
            }),
            ..limits
        }
    }

    /// Limits the read cache by what the rest of the process uses now. Call this regularly.
    pub(super) fn fit_read_cache(&self, cache: &ReadCache) {
        cache.set_bytes_max(self.read_cache_bytes(anonymous_bytes().saturating_sub(cache.bytes())));
    }

    fn read_cache_bytes(&self, other_bytes: u64) -> u64 {
        (self.node_bytes / 8).min((self.node_bytes / 100 * PLANNED_PERCENT).saturating_sub(other_bytes))
    }

    /// Returns the per-shard budget for requests.
    pub(super) fn request_bytes(&self) -> usize {
        (self.shard_bytes / 10).min(256 << 20) as usize
    }

    /// Returns the node's budget for the decoded form of requests with very many elements.
    pub(super) fn wide_requests(&self) -> WideRequestBudget {
        WideRequestBudget { limit_bytes: (self.total_bytes / 16) as usize }
    }

    /// Returns the bytes that a shard may queue for one node. That is more than its uncommitted records.
    pub(super) fn peer_queue_bytes(&self) -> usize {
        (self.shard_bytes / 4) as usize
    }

    /// Returns how many batches the node may convert at once, and how many it may compact. A large one needs tens of MiB.
    pub(super) fn decompressed_batches_max(&self) -> usize {
        (self.total_bytes / (256 << 20)).max(2) as usize
    }

    /// Returns the per-shard size of the write cache, rounded down to whole MiB.
    pub(super) fn write_cache_bytes(&self) -> usize {
        ((self.shard_bytes / 32) >> 20 << 20) as usize
    }

    /// Returns the per-shard budget for unsent responses.
    pub(super) fn response_bytes(&self) -> usize {
        (self.shard_bytes / 12).min(128 << 20) as usize
    }

    /// Returns the node's budget for the fetches of mirror topics.
    pub(super) fn mirror_bytes(&self) -> usize {
        (self.total_bytes / 16).min(256 << 20) as usize
    }

    /// Returns the node's budget for the schemas of the registry.
    pub(super) fn registry_bytes(&self) -> usize {
        (self.total_bytes / 16).min(1 << 30) as usize
    }

    /// Returns the maximum number of connections to the node.
    pub(super) fn connections_max(&self) -> usize {
        usize::try_from(self.total_bytes / 8 / CONNECTION_BYTES).unwrap_or(usize::MAX)
    }
}

/// Returns the resident memory of this process that no file backs, or 0 if that is unknown.
fn anonymous_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = |field| text.split(' ').nth(field).and_then(|count| count.parse::<u64>().ok()).unwrap_or(0);
    pages(1).saturating_sub(pages(2)) * rustix::param::page_size() as u64
}

/// Returns the lowest memory limit of this process's cgroups, or the machine's memory if that is lower.
fn available_bytes() -> u64 {
    let info = rustix::system::sysinfo();
    let machine = (info.totalram as usize as u64).saturating_mul(info.mem_unit.into());
    let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    // "max" means no limit and does not parse as a number.
    let read = |path| std::fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
    limit_files(&cgroups).into_iter().filter_map(read).fold(machine, u64::min)
}

/// Returns the memory limit files of the cgroups in `/proc/self/cgroup` and of all their ancestors. In a
/// container without a cgroup namespace, only the topmost one exists.
fn limit_files(cgroups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in cgroups.lines() {
        let Some((controllers, path)) = line.split_once(':').and_then(|(_, rest)| rest.split_once(':'))
        else {
            continue;
        };
        let (root, names): (_, &[&str]) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        for directory in Path::new(path.trim_start_matches('/')).ancestors() {
            files.extend(names.iter().map(|name| Path::new(root).join(directory).join(name)));
        }
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_of_all_shards_fit_the_budget() {
        let sizes = [(128, 1), (512, 1), (512, 16), (4_096, 4), (24_000, 1), (65_536, 96)];
        for ((mib, shards), has_store) in sizes.into_iter().flat_map(|size| [(size, false), (size, true)]) {
            let budget = MemoryBudget::new(mib << 20, shards);
            let budget = if has_store { budget.with_store() } else { budget };
            let limits = budget.fit_limits(ShardLimits {
                tiering: has_store.then(TieringLimits::default),
                ..ShardLimits::default()
            });
            let shard_total_bytes = limits.tail_bytes_max
                + limits.tiering.map_or(0, |tiering| tiering.upload_bytes_max + tiering.cache_bytes_max)
                + limits.fetch_bytes_max
                + limits.compaction_bytes_max
                + limits.producers_max * PRODUCER_BYTES
                + (budget.request_bytes() + budget.response_bytes() * 3 / 2) as u64;
            let node_total_bytes =
                shard_total_bytes * u64::from(shards) + budget.connections_max() as u64 * CONNECTION_BYTES;
            assert!(
                node_total_bytes <= (mib << 20) / 100 * PLANNED_PERCENT,
                "the limits add up to {node_total_bytes} bytes, too much for a budget of {mib} MiB with {shards} shards"
            );
        }
    }

    #[test]
    fn the_read_cache_yields_to_other_uses_and_ignores_the_number_of_shards() {
        for budget in [MemoryBudget::new(800 << 20, 1), MemoryBudget::new(800 << 20, 16).with_store()] {
            let cache_mib =
                [0, 580, 640, 700].map(|other_mib| budget.read_cache_bytes(other_mib << 20) >> 20);
            assert_eq!(cache_mib, [100, 100, 40, 0]);
        }
        assert!(anonymous_bytes() > 0);
    }

    #[test]
    fn limits_are_read_from_every_level_of_both_cgroup_versions() {
        let files = limit_files("5:cpu,cpuacct:/other\n4:memory:/docker/a\n0::/pod\n");
        let expected = [
            "memory/docker/a/memory.limit_in_bytes",
            "memory/docker/memory.limit_in_bytes",
            "memory/memory.limit_in_bytes",
            "pod/memory.max",
            "pod/memory.high",
            "memory.max",
            "memory.high",
        ];
        assert_eq!(files, expected.map(|name| Path::new("/sys/fs/cgroup").join(name)));
    }
}
