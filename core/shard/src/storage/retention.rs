//! Time-driven maintenance of partition files: expires segments and producers, unlinks renamed files, and
//! looks for logs to compact.

use chronik_raft::leadership::Leadership;
use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::Storage;
use super::direct_write_region::trim_pool;
use super::producers::{expire_producers, must_delay_expiry};
use crate::context::ShardContext;
use crate::{Job, JobOwner};

/// Retention is checked at least this often while the disk is low on space.
const LOW_SPACE_CHECK_MS: u64 = 5_000;

impl ShardContext {
    /// Returns the time between two retention checks.
    pub(crate) fn retention_interval_ms(&self) -> u64 {
        let every_ms = u64::try_from(self.config.log_retention_check_interval_ms).unwrap_or(u64::MAX);
        if self.is_any_disk_low() { every_ms.min(LOW_SPACE_CHECK_MS) } else { every_ms }
    }
}

impl Storage {
    /// Unlinks the renamed files whose deletion delay has passed, and checks retention when it is due.
    pub(crate) fn check_retention(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        // If the disk is low on space, unlink the files without waiting for `file.delete.delay.ms`.
        let needs_space = context.disk_space.is_low() || context.rejected_batch_bytes().is_some();
        let due_ms = if needs_space { u64::MAX } else { now_ms };
        // One pass, because thousands of idle partitions do not fit in the CPU's caches.
        let (mut unlinks, mut trimmed_groups, mut producers, mut aborted) = (Vec::new(), Vec::new(), 0, 0);
        for (group, partition) in &mut context.partitions {
            unlinks.extend(partition.files.tick(due_ms));
            // Only these have producer state below their log start.
            trimmed_groups.extend((partition.local_start().0 > 0).then_some(*group));
            producers += partition.producers.len() as u64;
            aborted += partition.producers.aborted_count() as u64;
        }
        context.metrics.producers.set(producers);
        context.metrics.aborted_transactions.set(aborted);
        for job in unlinks {
            let job = self.with_pool(context, job);
            context.start_job(JobOwner::SegmentDeletion, Job::File(job));
        }
        if context.is_serving() {
            trimmed_groups.into_iter().for_each(|group| self.spill_producers(context, group));
        }
        self.delete_unneeded_replaced_dirs(context);
        self.release_idle_regions(context);
        trim_pool(context);
        self.select_compaction(context);
        let can_resume = self.is_retention_waiting && context.try_confirm_settings();
        if !can_resume
            && now_ms < self.last_retention_check_ms.saturating_add(context.retention_interval_ms())
        {
            return;
        }
        (self.last_retention_check_ms, self.is_retention_waiting) = (now_ms, false);
        for group in Vec::from_iter(context.partitions.keys().copied()) {
            if must_delay_expiry(context, group) {
                self.is_retention_waiting = true;
            } else {
                expire_producers(context, group);
            }
            match retained_start(context, group) {
                Some(start) if context.try_trim_by_settings(group, start) => {
                    let name = &context.partitions[&group].name;
                    tracing::info!(
                        topic = &*name.topic,
                        partition = name.index,
                        log_start = start.0,
                        "deleting old segments because of retention"
                    );
                }
                Some(_) => self.is_retention_waiting = true,
                None => {}
            }
        }
    }
}

/// Returns the new log start that retention requires of a partition that this shard leads.
fn retained_start(context: &ShardContext, group: RaftGroupId) -> Option<KafkaOffset> {
    let wall_ms = context.now.wall_ms;
    let is_leader = matches!(context.driver.leadership(group), Some(Leadership::Leader { .. }));
    // A mirror's log start follows that of its source, whose segments expire at other times.
    let is_mirror = context.is_mirror(group);
    let partition = context.partitions.get(&group)?;
    if !is_leader
        || is_mirror
        || partition.trimming
        || partition.is_being_restored()
        || group == RaftGroupId::METADATA
        || !partition.config.cleanup_delete
    {
        return None;
    }
    // The objects are older than the segments, so `tiering/retention.rs` decides for both.
    if partition.objects().is_some_and(|list| !list.rows().is_empty()) && partition.is_retained_in_store() {
        return None;
    }
    let config = &partition.config;
    let limit = |value: Option<u64>| value.and_then(|value| i64::try_from(value).ok()).unwrap_or(-1);
    let candidate = partition.files.retention_candidate(
        limit(config.retention_bytes),
        config.retention_ms.unwrap_or(-1),
        wall_ms,
        partition.high_watermark,
    );
    candidate.filter(|start| *start > partition.log_start)
}
