//! The election timeout and heartbeat interval of a node's Raft groups, and the timeouts derived from them.
//! Pure.

/// The timing of Raft. It should be the same on all nodes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTiming {
    /// Election timeout. A follower starts an election if it receives no message from its leader for between
    /// one and two times this duration.
    pub election_timeout_ms: u64,
    /// Time between two heartbeats of a leader whose partition is active.
    pub heartbeat_interval_ms: u64,
}

impl Default for RaftTiming {
    fn default() -> Self {
        Self { election_timeout_ms: 300, heartbeat_interval_ms: 60 }
    }
}

impl RaftTiming {
    /// Maximum election timeout. With a longer timeout, a failover could exceed the ten seconds for which a
    /// node uses its ACLs without confirming that they are current.
    pub const ELECTION_TIMEOUT_MS_MAX: u64 = 3_000;

    /// Scales a duration that was chosen for the default election timeout to the configured one.
    #[must_use]
    pub fn scaled(self, ms: u64) -> u64 {
        ms * self.election_timeout_ms / Self::default().election_timeout_ms
    }
}
