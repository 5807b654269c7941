//! Keeps the cluster metadata small enough for one WAL frame and one Raft snapshot. Runs on shard 0.
//!
//! Every node writes the metadata image as one frame, so an oversized image would stop all nodes. The active
//! controller therefore rejects changes that would grow the metadata beyond its limit. Deletions and the
//! cluster's own bookkeeping are accepted at any metadata size.

use std::collections::VecDeque;

use chronik_core_metadata::command::{self, Command};
use chronik_core_metadata::mirror::MirrorChange;
use chronik_core_metadata::names::is_internal;
use chronik_core_metadata::state::{Change, REQUESTS_KEPT_MAX, UNREGISTERED_BROKERS_MAX};
use chronik_wal::types::RaftGroupId;

use super::ControllerHost;
use crate::context::ShardContext;
use crate::metrics::limits::Limit;

/// Maximum size of one change, which is one batch. All later changes wait until the WAL has space for it.
const CHANGE_BYTES_MAX: u64 = 16 << 20;

/// Time within which a node may resend a request. It resends after 2 s without a response, or when the active
/// controller changes.
const RESEND_WINDOW_MS: u64 = 5_000;

/// When the remembered admin requests were applied, oldest first (monotonic ms).
#[derive(Debug, Default)]
pub(super) struct RequestTimes(VecDeque<u64>);

impl ControllerHost {
    /// The limit that these commands would exceed, if any.
    pub(super) fn exceeded_limit(&mut self, context: &ShardContext, commands: &[Command]) -> Option<Limit> {
        let bytes = encoded_bytes(commands);
        if bytes > change_bytes_max(context, commands) {
            return Some(Limit::MetadataChange);
        }
        if !commands.iter().any(grows_metadata) {
            return None;
        }
        // The estimate is the size of the last image plus all log entries since, even those that delete
        // something. Writing a new image makes the estimate exact.
        let image = context.driver.state(RaftGroupId::METADATA).map_or(0, |state| state.snapshot_data.len());
        let pending: u64 = self.plans.values().filter(|plan| !plan.is_applied).map(|plan| plan.bytes).sum();
        if image as u64 + self.bytes_since_image + pending + bytes <= context.limits.metadata_bytes_max {
            return None;
        }
        self.is_image_requested = self.bytes_since_image > 0;
        Some(Limit::MetadataSize)
    }

    /// Counts a limit hit if the change that was just applied evicted an entry from the metadata.
    pub(super) fn record_evictions(&mut self, context: &ShardContext, change: &Change) {
        match change {
            Change::BrokerUnregistered(_)
                if self.state.unregistered_broker_count() == UNREGISTERED_BROKERS_MAX =>
            {
                context.record_limit_hit(Limit::RemovedBrokers, 1);
            }
            Change::RequestCompleted(_) if self.is_active_controller() => {
                let (times, now_ms) = (&mut self.request_times.0, context.now.mono_ms);
                times.push_back(now_ms);
                let evicted = if times.len() > REQUESTS_KEPT_MAX { times.pop_front() } else { None };
                // Only other nodes resend requests, so the eviction is harmless if none is connected.
                if evicted.is_some_and(|at_ms| now_ms < at_ms + RESEND_WINDOW_MS)
                    && !context.nodes_up.is_empty()
                {
                    context.record_limit_hit(Limit::AdminRequestIds, 1);
                }
            }
            _ => {}
        }
    }
}

/// Every node writes up to four copies of a change, and no follower can reject it. So it must be small beside the reserve of
/// a full disk, or the deletions that follow it would find no space. The deletion of a single topic cannot be split.
fn change_bytes_max(context: &ShardContext, commands: &[Command]) -> u64 {
    let deletions = commands.iter().filter(|command| matches!(command, Command::DeleteTopic { .. }));
    match context.is_any_disk_low() && deletions.count() != 1 {
        true => (context.limits.disk_reserve_bytes / 128).clamp(1 << 20, CHANGE_BYTES_MAX),
        false => CHANGE_BYTES_MAX,
    }
}

/// The size of the commands in the metadata log.
pub(super) fn encoded_bytes(commands: &[Command]) -> u64 {
    command::encode(commands).into_iter().map(|value| value.len() as u64).sum()
}

/// Returns whether a command adds something that users can create in unbounded numbers.
fn grows_metadata(command: &Command) -> bool {
    match command {
        Command::CreateTopic { name, .. } => !is_internal(name),
        Command::AddPartitions { .. } => true,
        Command::ChangeMirrors { change: MirrorChange::Link { link, .. } } => {
            link.as_ref().is_some_and(|link| !link.topics.is_empty())
        }
        Command::ChangeConfigs { changes, .. } => changes.values().any(Option::is_some),
        Command::SetCredential { credential, .. } => credential.is_some(),
        Command::ChangeAcls { added, .. } => !added.is_empty(),
        Command::ChangeQuotas { changes, .. } => changes.iter().any(|(_, value)| value.is_some()),
        Command::ChangeTokens { stored, .. } => stored.is_some(),
        _ => false,
    }
}
