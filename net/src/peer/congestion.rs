//! Notices that the network between two nodes is congested, so that late heartbeats do not count as a failure
//! (core/docs/safety.md, rule 17). Pure, except for the atomic values that all connections of two nodes share.
//!
//! Heartbeats wait behind records in the send queues and in the kernel's buffers, which can take seconds to drain. Each end
//! notices that by itself, so the other node may run any version:
//!
//! - The receiver gets bytes, but never catches up with the sender, so that every read ends within a frame.
//! - The sender gets keepalives, but no reply to a probe that it has sent after its records.
//!
//! Invariant: only bytes from the other node are evidence, so a node that is silent never counts as congested.

use std::sync::atomic::{AtomicU64, Ordering};

use super::liveness::LivenessConfig;

/// A delay is congestion from 1/N of the liveness timeout, where N is this constant. That is a third of the election timeout.
const DELAY_FRACTION: u64 = 6;

/// Number of liveness timeouts for which congestion lasts after its latest evidence. A connection may be silent for as long,
/// while TCP waits to retransmit, if the node's other connections are not.
const LASTING_TIMEOUTS: u64 = 5;

/// Bytes that a connection sends between two probes at least. Fewer cannot fill a queue.
const PROBE_EVERY_BYTES: u64 = 64 << 10;

/// The congestion of all connections to and from one node.
#[derive(Debug, Default)]
pub(super) struct NodeCongestion {
    until_ms: AtomicU64,
    /// The latest time at which any of the connections received data. It is kept only during congestion.
    received_ms: AtomicU64,
}

impl NodeCongestion {
    pub(super) fn until_ms(&self) -> u64 {
        self.until_ms.load(Ordering::Relaxed)
    }
}

/// The measurements of one connection.
#[derive(Debug)]
pub(super) struct CongestionMonitor {
    timeout_ms: u64,
    received_ms: u64,
    /// The time since which every read has ended within a frame.
    behind_since_ms: Option<u64>,
    unprobed_bytes: u64,
    probed_ms: u64,
    /// The number of the probe that awaits its reply.
    pending_probe: Option<u64>,
    /// The latest time at which data arrived late.
    evidence_ms: Option<u64>,
}

impl CongestionMonitor {
    pub(super) fn new(config: LivenessConfig, now_ms: u64) -> Self {
        Self {
            timeout_ms: config.timeout_ms,
            received_ms: now_ms,
            behind_since_ms: None,
            unprobed_bytes: 0,
            probed_ms: 0,
            pending_probe: None,
            evidence_ms: None,
        }
    }

    fn delay_ms(&self) -> u64 {
        self.timeout_ms / DELAY_FRACTION
    }

    pub(super) fn on_receive(&mut self, now_ms: u64, is_within_frame: bool) {
        self.received_ms = now_ms;
        if self.behind_since_ms.is_some_and(|since_ms| now_ms >= since_ms + self.delay_ms()) {
            self.evidence_ms = Some(now_ms);
        }
        self.behind_since_ms = is_within_frame.then(|| self.behind_since_ms.unwrap_or(now_ms));
    }

    pub(super) fn on_data_queued(&mut self, bytes: usize) {
        self.unprobed_bytes += bytes as u64;
    }

    /// Returns whether enough data has been queued for a probe, and none awaits its reply.
    pub(super) fn needs_probe(&self) -> bool {
        self.pending_probe.is_none() && self.unprobed_bytes >= PROBE_EVERY_BYTES
    }

    /// Returns whether to send the probe with this number now.
    pub(super) fn start_probe(&mut self, number: u64, now_ms: u64) -> bool {
        let is_due = self.needs_probe() && now_ms >= self.probed_ms + self.delay_ms() / 2;
        if is_due {
            (self.pending_probe, self.probed_ms, self.unprobed_bytes) = (Some(number), now_ms, 0);
        }
        is_due
    }

    pub(super) fn on_probe_reply(&mut self, number: u64) {
        self.pending_probe.take_if(|pending| *pending <= number);
    }

    /// Tells the node's other connections and the shards about this connection's evidence.
    pub(super) fn publish(&mut self, node: &NodeCongestion, now_ms: u64) {
        let is_probe_late = self.pending_probe.is_some()
            && now_ms >= self.probed_ms + self.delay_ms()
            && self.received_ms > self.probed_ms;
        let Some(at_ms) = self.evidence_ms.take().or(is_probe_late.then_some(self.received_ms)) else {
            return;
        };
        let until_ms = at_ms + LASTING_TIMEOUTS * self.timeout_ms;
        // All shards read this value in every step, so it is written rarely.
        if until_ms >= node.until_ms() + self.delay_ms() {
            node.until_ms.fetch_max(until_ms, Ordering::Relaxed);
        }
    }

    /// Returns the time from which this connection's silence counts, while the node is congested.
    pub(super) fn silent_since_ms(&self, node: &NodeCongestion, now_ms: u64) -> Option<u64> {
        (now_ms < node.until_ms()).then(|| {
            let by_node_ms = node.received_ms.fetch_max(self.received_ms, Ordering::Relaxed);
            by_node_ms.clamp(self.received_ms, self.received_ms + (LASTING_TIMEOUTS - 1) * self.timeout_ms)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn monitor() -> CongestionMonitor {
        CongestionMonitor::new(LivenessConfig::default(), 1_000)
    }

    /// Returns until when the node is congested after reads at these times, each of which ends within a frame or not.
    fn after_reads(reads: &[(u64, bool)]) -> u64 {
        let (mut monitor, node) = (monitor(), NodeCongestion::default());
        for &(now_ms, is_within_frame) in reads {
            monitor.on_receive(now_ms, is_within_frame);
            monitor.publish(&node, now_ms);
        }
        monitor.publish(&node, 9_000);
        node.until_ms()
    }

    #[test]
    fn a_receiver_is_congested_while_bytes_arrive_and_it_does_not_catch_up() {
        assert_eq!(after_reads(&[(1_000, true), (1_050, true), (1_100, true)]), 4_100);
        assert_eq!(after_reads(&[(1_000, true), (1_050, false), (1_100, true), (1_150, false)]), 0);
        assert_eq!(after_reads(&[(1_000, false), (2_000, false)]), 0, "an idle connection");
        assert_eq!(after_reads(&[(1_000, true), (1_001, true)]), 0, "a sender that fails within a frame");
    }

    #[test]
    fn a_sender_is_congested_while_keepalives_overtake_its_probe() {
        let (mut monitor, node) = (monitor(), NodeCongestion::default());
        monitor.on_data_queued(1_000);
        assert!(!monitor.start_probe(1, 1_000), "little traffic needs no probe");
        monitor.on_data_queued(100_000);
        assert!(monitor.start_probe(1, 1_000));
        monitor.on_data_queued(100_000);
        assert!(!monitor.start_probe(2, 1_200), "one probe at a time");
        monitor.publish(&node, 1_200);
        assert_eq!(node.until_ms(), 0, "the node may be down");
        monitor.on_receive(1_250, false);
        monitor.publish(&node, 1_250);
        monitor.publish(&node, 2_000);
        assert_eq!(node.until_ms(), 4_250);
        monitor.on_probe_reply(1);
        monitor.on_receive(3_000, false);
        monitor.publish(&node, 3_000);
        assert_eq!(node.until_ms(), 4_250);
        assert!(monitor.start_probe(2, 3_000));
    }

    #[test]
    fn a_connection_may_stall_for_a_while_as_long_as_another_one_of_the_congested_node_receives() {
        let (stalled, mut working, node) = (monitor(), monitor(), NodeCongestion::default());
        assert_eq!(stalled.silent_since_ms(&node, 1_100), None);
        for (now_ms, expected_ms) in [(1_000, None), (1_500, Some(1_500)), (4_000, Some(3_400))] {
            working.on_receive(now_ms, true);
            working.publish(&node, now_ms);
            let _ = working.silent_since_ms(&node, now_ms);
            assert_eq!(stalled.silent_since_ms(&node, now_ms), expected_ms);
        }
        assert_eq!(working.silent_since_ms(&node, 4_600), Some(4_000), "a dead node times out as usual");
    }
}
