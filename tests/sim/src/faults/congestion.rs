//! A saturated network: peer connections stay up and keep their order, but deliver their messages in bursts. The shards at
//! both ends are told of it, as the runtime does (core/docs/safety.md, rule 17). Part of the [`World`].
//!
//! Invariant: a run without congestion draws no random number and schedules no event here, so known seeds stay valid.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::setup::node_id;
use crate::world::{Phase, World, WorldEvent};

/// Maximum time between two bursts. A round trip waits for two, and a leader waits 6 s for a congested follower.
const GAP_US_MAX: u64 = 2_800_000;

/// Maximum time until the first burst. Queues take time to fill, so the limit grows with the age of the congestion.
const FIRST_GAP_US_MAX: u64 = 1_000_000;

/// Time after which the peer connections notice congestion.
const DETECTION_US: u64 = 100_000;

/// Interval of the reports to the shards, and the time for which each is valid.
const REPORT_EVERY_US: u64 = 1_000_000;
const REPORT_VALID_US: u64 = 3_000_000;

/// The latest congestion.
pub(crate) struct Congestion {
    rng: SmallRng,
    /// The congested directions, each with the time of its latest or next burst.
    bursts_us: BTreeMap<(usize, usize), u64>,
    since_us: u64,
    /// Time after which no further gap begins.
    until_us: u64,
    /// Time until which a shard may slow down its timers.
    pub(crate) reported_until_us: u64,
}

impl Congestion {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            rng: SmallRng::seed_from_u64(!seed.rotate_left(32)),
            bursts_us: BTreeMap::new(),
            since_us: 0,
            until_us: 0,
            reported_until_us: 0,
        }
    }

    /// Returns whether messages are late, or a shard still expects that.
    pub(crate) fn is_active(&self, now_us: u64) -> bool {
        !self.bursts_us.is_empty() || now_us < self.reported_until_us
    }

    /// Returns how long a message that is sent now waits for its burst.
    pub(crate) fn wait_us(&mut self, from: usize, to: usize, now_us: u64) -> u64 {
        let Some(burst_us) = self.bursts_us.get_mut(&(from, to)) else { return 0 };
        if *burst_us <= now_us && now_us < self.until_us {
            let gap_us_max = (FIRST_GAP_US_MAX + now_us - self.since_us).min(GAP_US_MAX);
            *burst_us = now_us + self.rng.random_range(1_000..gap_us_max);
        }
        burst_us.saturating_sub(now_us)
    }

    /// Ends the congestion with the bursts that are already due.
    pub(crate) fn end(&mut self) {
        self.until_us = 0;
    }
}

impl World {
    /// May begin a congestion, whatever other faults are active.
    pub(super) fn maybe_congest(&mut self) {
        let may_begin =
            self.plan.has_congestion && self.phase == Phase::Work && self.congestion.bursts_us.is_empty();
        if may_begin && self.congestion.rng.random_bool(0.3) {
            let duration_us = self.congestion.rng.random_range(200_000..6_000_000);
            self.congest(duration_us);
        }
    }

    /// Congests the connections from one node, or those between all nodes.
    pub(super) fn congest(&mut self, duration_us: u64) {
        self.count("congestion");
        let (now_us, node_count) = (self.now_us(), self.nodes.len());
        let congestion = &mut self.congestion;
        let node = congestion.rng.random_range(0..node_count);
        let senders = if congestion.rng.random_bool(0.5) { node..node + 1 } else { 0..node_count };
        for from in senders {
            let directions = (0..node_count).filter(|to| *to != from).map(|to| ((from, to), now_us));
            congestion.bursts_us.extend(directions);
        }
        (congestion.since_us, congestion.until_us) = (now_us, now_us + duration_us);
        self.queue.schedule_after(DETECTION_US, WorldEvent::ReportCongestion);
    }

    /// Tells the shards at both ends of each congested direction, until the last burst has arrived.
    pub(crate) fn report_congestion(&mut self) {
        let now_us = self.now_us();
        let congestion = &mut self.congestion;
        if congestion.bursts_us.values().all(|at_us| *at_us <= now_us) && congestion.until_us <= now_us {
            return congestion.bursts_us.clear();
        }
        congestion.reported_until_us = now_us + REPORT_VALID_US;
        let ends: BTreeSet<(usize, usize)> =
            congestion.bursts_us.keys().flat_map(|&(from, to)| [(from, to), (to, from)]).collect();
        for (node, other) in ends {
            // Only bytes from the other node are evidence.
            let is_running = |one: usize| self.nodes[one].is_up() && !self.nodes[one].is_paused;
            if !is_running(node) || !is_running(other) || self.network.is_cut(other, node) {
                continue;
            }
            let until_ms = self.nodes[node].now(now_us + REPORT_VALID_US).mono_ms;
            for host in &mut self.nodes[node].shards {
                host.shard.on_node_congested(node_id(other), until_ms);
            }
        }
        self.queue.schedule_after(REPORT_EVERY_US, WorldEvent::ReportCongestion);
    }
}
