//! The state of tiered storage on one shard, for metrics, health checks and `topic describe`. Read-only.

use chronik_wal::tiered::ObjectList;
use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::Tiering;
use crate::context::ShardContext;
use crate::partition::PartitionName;
use crate::remote::StoreCounters;

/// Time for which a failure is reported.
const FAILURE_REPORTED_MS: u64 = 15_000;

/// Time after which a request without a response is reported.
const SLOW_REQUEST_MS: u64 = 10_000;

/// Time beyond the upload interval after which an upload or a backup counts as late.
const LATE_AFTER_MS: u64 = 60_000;

/// The statistics of a shard with an object store.
#[derive(Clone, Debug, Default)]
pub struct TieringStats {
    /// The counters since startup.
    pub counters: StoreCounters,
    /// Bytes of footers and blocks that are cached or being loaded.
    pub cache_bytes: u64,
    /// Bytes of records in the store, of the partitions that this shard leads.
    pub remote_bytes: u64,
    /// Bytes of these partitions that are not uploaded yet.
    pub lag_bytes: u64,
    /// The longest time that records have been waiting for their upload, in milliseconds, and their partition.
    pub longest_lag: Option<(u64, PartitionName)>,
    /// The longest time that metadata or committed offsets have been waiting for their backup, in milliseconds.
    pub backup_lag_ms: u64,
    /// The configured upload interval in milliseconds.
    pub upload_interval_ms: u64,
    /// Number of restored partitions that this shard is still filling.
    pub restoring: usize,
    /// What is wrong with the store, if anything.
    pub problem: Option<String>,
}

impl TieringStats {
    /// Returns what is wrong with the store at `url`, and what is behind. Unless `shows_details` is set, the
    /// warnings have no names and no text from the store.
    pub fn warnings(url: &str, shards: &[&TieringStats], shows_details: bool) -> Vec<String> {
        let mut warnings = Vec::new();
        let problem = shards.iter().find_map(|shard| shard.problem.as_deref());
        warnings.extend(problem.map(|problem| match shows_details {
            true => format!("object store {url}: {problem}"),
            false => "the object store is failing; `cluster health` says why".to_owned(),
        }));
        let lag_threshold_ms = if problem.is_some() {
            1_000
        } else {
            shards.first().map_or(0, |shard_stats| shard_stats.upload_interval_ms) + LATE_AFTER_MS
        };
        let longest =
            shards.iter().filter_map(|shard| shard.longest_lag.as_ref()).max_by_key(|(lag_ms, _)| *lag_ms);
        if let Some((lag_ms, name)) = longest.filter(|(lag_ms, _)| *lag_ms >= lag_threshold_ms) {
            let bytes: u64 = shards.iter().map(|shard| shard.lag_bytes).sum();
            let partition_text =
                if shows_details { format!(", in {}-{},", name.topic, name.index) } else { String::new() };
            warnings.push(format!(
                "{bytes} bytes are not uploaded to the object store yet; the oldest{partition_text} have waited {} s",
                lag_ms / 1_000
            ));
        }
        let backup_lag_ms = shards.iter().map(|shard| shard.backup_lag_ms).max().unwrap_or(0);
        if backup_lag_ms >= 2 * LATE_AFTER_MS {
            warnings.push(format!(
                "the backup of metadata or committed offsets is {} s behind",
                backup_lag_ms / 1_000
            ));
        }
        let restoring: usize = shards.iter().map(|shard| shard.restoring).sum();
        warnings.extend(
            (restoring > 0)
                .then(|| format!("{restoring} partitions are still being restored from the object store")),
        );
        warnings
    }
}

/// The objects of a partition that this shard leads.
#[derive(Clone, Debug)]
pub struct PartitionObjects {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The log start offset.
    pub log_start: KafkaOffset,
    /// Bytes of records in the store.
    pub bytes: u64,
    /// The committed list, if the partition has one.
    pub list: Option<ObjectList>,
}

impl Tiering {
    /// Returns the statistics, or `None` without a store.
    pub(crate) fn stats(&self, context: &ShardContext) -> Option<TieringStats> {
        let (remote, now_ms) = (&context.remote, context.now.mono_ms);
        let failure = remote.last_failure.as_ref().filter(|(at_ms, _)| now_ms < at_ms + FAILURE_REPORTED_MS);
        let waited_ms = remote.requests.values().next().map_or(0, |request| now_ms - request.sent_at_ms);
        let slow = || format!("a request has had no response for {} s", waited_ms / 1_000);
        let problem = self
            .ownership_check
            .blocked_reason
            .map(str::to_owned)
            .or_else(|| failure.map(|(_, reason)| reason.clone()));
        let mut stats = TieringStats {
            upload_interval_ms: context.limits.tiering?.upload_interval_ms,
            counters: StoreCounters { unused_bytes: remote.cache.evicted_unread_bytes(), ..remote.counters },
            cache_bytes: remote.cache.usage().0,
            backup_lag_ms: self.backups.behind_since_ms().map_or(0, |since_ms| now_ms - since_ms),
            problem: problem.or_else(|| (waited_ms >= SLOW_REQUEST_MS).then(slow)),
            ..TieringStats::default()
        };
        for (group, leader_state) in &self.leader_states {
            let Some(partition) = context.partitions.get(group) else { continue };
            stats.remote_bytes += leader_state.retention.remote_bytes(partition);
            stats.restoring += usize::from(partition.is_being_restored());
            let Some((bytes, waited_ms)) = leader_state.uploads.lag(context, partition) else { continue };
            stats.lag_bytes += bytes;
            if stats.longest_lag.as_ref().is_none_or(|(lag_ms, _)| *lag_ms < waited_ms) {
                stats.longest_lag = Some((waited_ms, partition.name.clone()));
            }
        }
        Some(stats)
    }

    /// Returns the objects of each partition that this shard leads and serves.
    pub(crate) fn objects(&self, context: &ShardContext) -> Vec<PartitionObjects> {
        let led = context.partitions.keys().filter_map(|group| context.leader_partition(*group).ok());
        led.map(|(partition, _)| PartitionObjects {
            group: partition.group,
            log_start: partition.log_start,
            bytes: match self.leader_states.get(&partition.group) {
                Some(led) => led.retention.remote_bytes(partition),
                None => partition.objects().map_or(0, ObjectList::listed_bytes),
            },
            list: partition.objects().cloned(),
        })
        .collect()
    }
}
