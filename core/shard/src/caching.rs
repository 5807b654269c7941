//! Write caching on one shard (core/docs/safety.md, rule 33). Creates the cache file, fills the cache,
//! and reports cached entries to leaders. Part of the [`Shard`].
//!
//! Invariant: a batch is in the cache before its report or its acknowledgement is added to the outputs.

use std::collections::BTreeMap;
use std::io;

use chronik_net_codec::peer_protocol::WRITE_CACHING_FROM;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{NodeId, RaftGroupId};
use chronik_wal::write_cache::CacheFile;

use super::message::{CacheReport, PeerMessage};
use super::{Job, JobOwner, Shard};

/// Delay before a failed creation of the cache file is retried.
const RETRY_MS: u64 = 10_000;

/// Maximum number of partitions per shard that are listed in the warnings after a power failure.
const LOGGED_PARTITIONS_MAX: usize = 100;

/// The shard's write caching state.
#[derive(Debug, Default)]
pub(super) struct Caching {
    /// The cache file is not created before this time (monotonic ms).
    create_after_ms: u64,
    /// Raft groups for which this or another node has cached more entries in this step.
    advanced_groups: Vec<RaftGroupId>,
}

impl Shard {
    /// Copies the batches of this step into the write cache. A leader then acknowledges them to the
    /// producers, and a follower reports them to its leader.
    pub(super) fn fill_cache(&mut self) {
        self.create_cache_file();
        let mut advanced = std::mem::take(&mut self.caching.advanced_groups);
        self.context.wal.fill_cache(&mut advanced);
        advanced.sort_unstable();
        advanced.dedup();
        let mut reports: BTreeMap<NodeId, Vec<CacheReport>> = BTreeMap::new();
        for group in advanced.drain(..) {
            match self.cache_report(group) {
                Some((node, report)) => reports.entry(node).or_default().push(report),
                None => self.clients.acknowledge_early(&mut self.context, group),
            }
        }
        self.caching.advanced_groups = advanced;
        for (node, reports) in reports {
            self.context.send_to_node(node, PeerMessage::Cached(reports));
        }
    }

    /// Returns the leader's node and this follower's cache report for a Raft group.
    fn cache_report(&self, group: RaftGroupId) -> Option<(NodeId, CacheReport)> {
        let context = &self.context;
        let Leadership::Follower { leader, term } = context.driver.leadership(group)? else { return None };
        let node = context
            .reachable_node(group, leader)
            .filter(|node| !context.has_protocol_version_below(*node, WRITE_CACHING_FROM))?;
        let (peer, index) = (context.driver.state(group)?.peer, context.wal.last_cached_index(group, term)?);
        Some((node, CacheReport { group, peer, index, term }))
    }

    /// Handles cache reports from followers on another node.
    pub(super) fn on_cache_reports(&mut self, from: NodeId, reports: &[CacheReport]) {
        for &CacheReport { group, peer, index, term } in reports {
            if matches!(self.context.driver.leadership(group), Some(Leadership::Leader { .. }))
                && self.context.reachable_node(group, peer) == Some(from)
            {
                self.context.driver.on_write_cache_report(peer, group, index, term);
                self.caching.advanced_groups.push(group);
            }
        }
    }

    fn create_cache_file(&mut self) {
        let context = &mut self.context;
        if context.now.mono_ms < self.caching.create_after_ms
            || context.disk_space.is_low()
            || context.usable_space_bytes() < context.wal.cache_file_bytes()
            || !context.is_serving()
        {
            return;
        }
        if let Some(job) = context.wal.cache_job((self.start_seed >> 32) as u32) {
            self.caching.create_after_ms = u64::MAX;
            context.start_job(JobOwner::Wal, Job::Cache(job));
        }
    }

    pub(super) fn on_cache_file_created(&mut self, file: io::Result<CacheFile>) {
        match file {
            Ok(file) => self.context.wal.set_cache_file(file),
            Err(error) => {
                tracing::warn!(
                    shard = self.context.id.0,
                    %error,
                    "cannot create the write cache; until a retry succeeds, records of topics with \
                     write.caching=true are acknowledged only after they are synced to disk"
                );
                self.caching.create_after_ms = self.context.now.mono_ms + RETRY_MS;
            }
        }
    }

    /// Logs the partitions that may be missing records. Called when startup finds that the machine went down
    /// while the write cache was in use.
    pub(super) fn warn_of_lost_cache(&self) {
        let cached =
            self.context.partitions.values().filter(|partition| partition.write_caching_ms().is_some());
        self.context.metrics.cache_losses.add(cached.clone().count() as u64);
        for partition in cached.take(LOGGED_PARTITIONS_MAX) {
            tracing::warn!(
                topic = &*partition.name.topic,
                partition = partition.name.index,
                end_offset = self.context.driver.log_end_offset(partition.group).unwrap_or_default().0,
                "this machine went down while the write cache was in use; acknowledged records from \
                 end_offset on are lost if a majority of the replicas lost power too"
            );
        }
    }
}
