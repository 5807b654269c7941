//! Tells the shard which nodes are behind a congested network, as the peer connections measure it. Runs on the shard.
//!
//! Invariant: the shard learns of congestion before the step in which its Raft timers could expire.

use std::sync::atomic::Ordering;

use chronik_net::rt::clock;

use super::Peers;
use crate::shard::Shard;

/// Interval at which the shard is reminded of congestion that lasts. Each time, it visits all its partitions.
const REPORT_EVERY_MS: u64 = 1_000;

/// Interval of the node's warnings about congestion.
const LOG_EVERY_MS: u64 = 60_000;

/// Congestion is logged once it has lasted this long, because any burst causes some.
const LOG_AFTER_MS: u64 = 5_000;

/// The congestion of one node, as last reported to the shard. Times are on the clock of the peer connections.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReportedCongestion {
    since_ms: u64,
    until_ms: u64,
}

impl Peers {
    /// Called before each step, which begins at `step_ms` on the shard's clock.
    pub(crate) fn report_congestion(&self, shard: &mut Shard, step_ms: u64) {
        let Some(network) = &self.network else { return };
        for (node, outgoing) in self.outgoing.borrow().iter() {
            let (until_ms, reported) = (outgoing.link.congested_until_ms(), outgoing.congestion.get());
            if until_ms < reported.until_ms + REPORT_EVERY_MS {
                continue;
            }
            let now_ms = clock::monotonic_ms();
            let since_ms = if now_ms < reported.until_ms { reported.since_ms } else { now_ms };
            outgoing.congestion.set(ReportedCongestion { since_ms, until_ms });
            shard.on_node_congested(*node, step_ms + until_ms.saturating_sub(now_ms));
            let defer = |next_ms| (now_ms >= next_ms).then_some(now_ms + LOG_EVERY_MS);
            if now_ms >= since_ms + LOG_AFTER_MS
                && network
                    .next_congestion_log_ms
                    .try_update(Ordering::Relaxed, Ordering::Relaxed, defer)
                    .is_ok()
            {
                tracing::warn!(
                    node = node.0,
                    "messages between this node and another wait behind records, which delays acknowledgements; \
                     the network or a shard is saturated"
                );
            }
        }
    }
}
