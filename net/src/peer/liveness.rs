//! Decides when to send a keepalive, and when to consider the peer dead. Pure.
//!
//! Each side of a connection sends something at least every two keepalive intervals, regardless of what the
//! other side does. Each side closes the connection if nothing arrives within the timeout. A side that stops
//! reading because its shard is busy still sends keepalives, so backpressure is never mistaken for a failure.
//! During congestion, data on the node's other connections extends the timeout (`congestion.rs`).
//!
//! All connections of a shard tick at the same times, at multiples of the interval, so together the idle
//! connections cause only one wake-up per interval.

/// Keepalive interval and timeout of a peer connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LivenessConfig {
    /// Interval between checks of whether anything has been sent since the previous check.
    pub keepalive_ms: u64,
    /// Time without receiving anything after which the peer is considered dead.
    pub timeout_ms: u64,
}

impl Default for LivenessConfig {
    fn default() -> Self {
        // The timeout is twice the election timeout of 300 ms. A killed process is detected immediately,
        // because its sockets close. The timeout therefore only has to detect a frozen process or a network
        // partition. It must not expire just because a busy machine stalls a shard.
        Self { keepalive_ms: 100, timeout_ms: 600 }
    }
}

/// The action required at a tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LivenessAction {
    /// Nothing.
    Nothing,
    /// Send a keepalive.
    Keepalive,
    /// The peer has been silent for too long: close the connection.
    Silent,
}

/// The liveness of one connection.
#[derive(Clone, Debug)]
pub struct Liveness {
    config: LivenessConfig,
    last_received_ms: u64,
    last_sent_ms: u64,
    last_tick_ms: u64,
    next_tick_ms: u64,
    /// The connection counts as idle from this time on.
    idle_from_ms: u64,
}

impl Liveness {
    /// Creates the state for a connection that received data at `now_ms`.
    #[must_use]
    pub fn new(config: LivenessConfig, now_ms: u64) -> Self {
        Self {
            config,
            last_received_ms: now_ms,
            last_sent_ms: now_ms,
            last_tick_ms: now_ms,
            next_tick_ms: now_ms,
            idle_from_ms: now_ms + config.timeout_ms,
        }
    }

    /// Restarts the timeout, because data was received or this side was not reading until now.
    pub fn on_receive(&mut self, now_ms: u64) {
        self.last_received_ms = self.last_received_ms.max(now_ms);
    }

    /// Records that more than keepalives was received. The peer needs frequent keepalives then, to notice congestion.
    pub(super) fn on_traffic(&mut self, now_ms: u64) {
        self.idle_from_ms = now_ms + self.config.timeout_ms;
    }

    /// Records that data was sent.
    pub fn on_send(&mut self, now_ms: u64) {
        self.last_sent_ms = now_ms;
    }

    /// Returns how long to wait before [`Liveness::tick`]: until the next multiple of the interval, or until
    /// the timeout expires if that is sooner.
    pub fn schedule_next_tick_ms(&mut self, now_ms: u64) -> u64 {
        let interval_ms = self.config.keepalive_ms.max(1);
        let until_timeout_ms = (self.last_received_ms + self.config.timeout_ms).saturating_sub(now_ms);
        let pause_ms = (interval_ms - now_ms % interval_ms).min(until_timeout_ms.max(1));
        self.next_tick_ms = now_ms + pause_ms;
        pause_ms
    }

    /// Returns the action that is due. A very late tick means that this process was stalled. Data that the
    /// peer sent in the meantime may still be unread, so the timeout restarts.
    pub fn tick(&mut self, now_ms: u64) -> LivenessAction {
        let tick_delay_ms = now_ms.saturating_sub(self.next_tick_ms);
        let previous_tick_ms = std::mem::replace(&mut self.last_tick_ms, now_ms);
        if tick_delay_ms >= self.config.timeout_ms / 2 {
            self.last_received_ms = now_ms;
        }
        if now_ms.saturating_sub(self.last_received_ms) >= self.config.timeout_ms {
            return LivenessAction::Silent;
        }
        // If nothing was sent since the last tick, waiting for the next tick would leave a gap of two
        // intervals, which only an idle connection may do.
        let interval_ms = self.config.keepalive_ms.max(1);
        let may_wait =
            now_ms >= self.idle_from_ms && now_ms - now_ms % interval_ms <= self.last_sent_ms + interval_ms;
        if self.last_sent_ms <= previous_tick_ms && !may_wait {
            LivenessAction::Keepalive
        } else {
            LivenessAction::Nothing
        }
    }
}

#[doc(hidden)]
pub use crate::former::peer_liveness::*;

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: LivenessConfig = LivenessConfig { keepalive_ms: 100, timeout_ms: 450 };

    /// Ticks from `now_ms` until the peer counts as silent, calling `on_tick` at each tick.
    fn tick_until_timeout(
        liveness: &mut Liveness,
        mut now_ms: u64,
        mut on_tick: impl FnMut(&mut Liveness, u64, LivenessAction),
    ) -> u64 {
        for _ in 0..1_000 {
            now_ms += liveness.schedule_next_tick_ms(now_ms);
            let action = liveness.tick(now_ms);
            on_tick(liveness, now_ms, action);
            if action == LivenessAction::Silent {
                return now_ms;
            }
        }
        0
    }

    #[test]
    fn idle_connection_sends_keepalives_and_silent_peer_times_out() {
        let mut liveness = Liveness::new(CONFIG, 1_030);
        let mut keepalives = Vec::new();
        let end_ms = tick_until_timeout(&mut liveness, 1_030, |liveness, now_ms, action| {
            if action == LivenessAction::Keepalive {
                keepalives.push(now_ms);
                liveness.on_send(now_ms);
            }
        });
        assert_eq!(end_ms, 1_480);
        assert_eq!(keepalives, [1_100, 1_200, 1_300, 1_400]);
    }

    #[test]
    fn traffic_replaces_keepalives_and_no_gap_exceeds_two_intervals() {
        let mut liveness = Liveness::new(CONFIG, 0);
        let mut last_ms = 0;
        let mut keepalives = 0;
        tick_until_timeout(&mut liveness, 0, |liveness, now_ms, action| {
            assert!(now_ms - last_ms <= 200, "silent from {last_ms} to {now_ms}");
            liveness.on_receive(now_ms);
            if action == LivenessAction::Keepalive {
                keepalives += 1;
            }
            if action == LivenessAction::Keepalive || now_ms % 300 != 0 {
                // Regular traffic between two ticks replaces a keepalive.
                last_ms = now_ms + 1;
                liveness.on_send(last_ms);
            }
        });
        assert!((1..=400).contains(&keepalives), "{keepalives}");
    }

    #[test]
    fn a_connection_that_receives_only_keepalives_sends_half_as_many() {
        for (has_traffic, gap_ms) in [(true, 100), (false, 200)] {
            let (mut liveness, mut sent_ms) = (Liveness::new(CONFIG, 0), Vec::new());
            tick_until_timeout(&mut liveness, 0, |liveness, now_ms, action| {
                liveness.on_receive(now_ms);
                if has_traffic {
                    liveness.on_traffic(now_ms);
                }
                if action == LivenessAction::Keepalive {
                    liveness.on_send(now_ms);
                    sent_ms.push(now_ms);
                }
            });
            assert!(sent_ms[5..].windows(2).all(|pair| pair[1] - pair[0] == gap_ms), "{sent_ms:?}");
        }
    }

    #[test]
    fn an_idle_connection_leaves_no_gap_of_over_two_intervals_after_its_last_data() {
        for sent_ms in 1_001..1_100 {
            let mut liveness = Liveness::new(CONFIG, 0);
            liveness.tick(1_000);
            liveness.on_send(sent_ms);
            liveness.on_receive(sent_ms);
            let actions = [1_100, 1_200].map(|now_ms| liveness.tick(now_ms));
            assert_eq!(actions, [LivenessAction::Nothing, LivenessAction::Keepalive], "{sent_ms}");
        }
    }

    #[test]
    fn any_received_data_prevents_the_timeout() {
        let mut liveness = Liveness::new(CONFIG, 0);
        let mut next_ms = 0;
        let end_ms = tick_until_timeout(&mut liveness, 0, |liveness, now_ms, _| {
            if now_ms >= next_ms {
                liveness.on_receive(now_ms);
                next_ms = now_ms + 350;
            }
        });
        assert_eq!(end_ms, 0);
    }

    #[test]
    fn timeout_restarts_after_this_process_was_stalled() {
        let mut liveness = Liveness::new(CONFIG, 0);
        assert_eq!(liveness.schedule_next_tick_ms(0), 100);
        assert_eq!(liveness.tick(100), LivenessAction::Keepalive);
        assert_eq!(liveness.schedule_next_tick_ms(100), 100);
        assert_ne!(liveness.tick(60_000), LivenessAction::Silent);
        assert_eq!(tick_until_timeout(&mut liveness, 60_000, |_, _, _| {}), 60_450);
    }
}
