//! Divides the process's file descriptor limit among its uses. Pure; computed once at startup.
//!
//! ```text
//! limit = internal use (rings, mailboxes, WAL, jobs) + peer connections + partition files + client connections
//! ```
//! Open partition files are kept in a cache ([`chronik_wal::partition::FileCache`]), so a few descriptors are
//! enough for any number of partitions. Once client connections have used up their descriptors, further
//! connections are rejected, so that disk I/O never waits for a descriptor.

use chronik_core_web::http;

use crate::runtime::peer_connections_max;

/// Descriptors that a node needs apart from its shards: standard streams, lock, listeners, signals, and the
/// admin endpoint with its least number of connections.
const NODE_DESCRIPTORS: usize = 64;
/// Descriptors per shard: three rings with their wake-up descriptors, mailboxes, the WAL, and the files that
/// its helper threads usually have open at one time. A job that gets no descriptor is retried.
const DESCRIPTORS_PER_SHARD: usize = 24;
/// Minimum and maximum number of partition files that a node keeps open. More than the maximum brings no
/// benefit.
const FILES_MIN: usize = 32;
const FILES_MAX: usize = 8_192;
/// Minimum number of client connections that the limit must allow for the node to start.
const CONNECTIONS_MIN: usize = 64;

/// The number of descriptors assigned to each use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DescriptorBudget {
    /// The process's open file limit.
    pub(super) limit: usize,
    /// Client connections.
    pub(super) connections: usize,
    /// Open partition files.
    pub(super) files: usize,
    /// Inbound peer connections.
    pub(super) peer_connections: usize,
}

/// The limit is too low for the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the open file limit is {limit}, but this node with {shards} shard(s) needs at least {needed}: run \
     `ulimit -n 65536`, or set LimitNOFILE=65536 in the unit file"
)]
pub struct TooFewDescriptors {
    limit: usize,
    shards: u16,
    needed: usize,
}

impl DescriptorBudget {
    /// Takes the descriptors for the object store's requests from those of client connections, as far as
    /// those can be spared.
    pub(super) fn with_store(self) -> Self {
        let connections =
            self.connections.saturating_sub(chronik_wal_remote::CONNECTIONS_MAX).max(CONNECTIONS_MIN);
        Self { connections, ..self }
    }

    /// Takes the descriptors for further HTTP connections from those of client connections, as far as those can be
    /// spared.
    pub(super) fn with_http(self, has_console: bool, has_registry: bool) -> Self {
        let shares = 1
            + usize::from(has_console)
            + usize::from(has_registry) * chronik_core_registry::CONNECTIONS_FACTOR;
        let wanted = http::connections_max(self.limit as u64) * shares - http::CONNECTIONS_MIN;
        Self { connections: self.connections.saturating_sub(wanted).max(CONNECTIONS_MIN), ..self }
    }

    /// Divides `limit` among the uses. On a node with peers, up to a quarter of the limit goes to peer
    /// connections. Half of that quarter is for inbound connections.
    ///
    /// # Errors
    /// If the limit is too low.
    pub(super) fn divide(limit: u64, shards: u16, has_peers: bool) -> Result<Self, TooFewDescriptors> {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let internal_count = NODE_DESCRIPTORS + DESCRIPTORS_PER_SHARD * usize::from(shards);
        let peer_connections = if has_peers { peer_connections_max(limit) } else { 0 };
        let minimum = internal_count + FILES_MIN + CONNECTIONS_MIN;
        let Some(rest) = limit.checked_sub(minimum + 2 * peer_connections) else {
            let needed = if has_peers { (minimum * 4).div_ceil(3) } else { minimum };
            return Err(TooFewDescriptors { limit, shards, needed });
        };
        let files = (FILES_MIN + rest / 3).min(FILES_MAX);
        let connections = CONNECTIONS_MIN + FILES_MIN + rest - files;
        Ok(Self { limit, connections, files, peer_connections })
    }

    /// Logs how many connections and open partition files the limit allows.
    pub(super) fn log(&self) {
        let Self { limit, connections, files, .. } = *self;
        tracing::info!(
            "open files: the limit of {limit} allows {connections} connections and {files} open partition \
             files (the number of partitions is not limited by this); raise it with `ulimit -n` or \
             LimitNOFILE="
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_shares_together_stay_below_the_limit() {
        for limit in [256, 300, 1_024, 4_096, 65_536, 1 << 20] {
            for (shards, has_peers) in [(1, false), (2, false), (2, true), (16, true), (64, false)] {
                let internal_count = NODE_DESCRIPTORS + DESCRIPTORS_PER_SHARD * usize::from(shards);
                match DescriptorBudget::divide(limit, shards, has_peers) {
                    Ok(budget) => {
                        let DescriptorBudget { connections, files, peer_connections, .. } = budget;
                        assert_eq!(
                            internal_count + connections + files + 2 * peer_connections,
                            budget.limit,
                            "{budget:?}"
                        );
                        assert!(connections >= CONNECTIONS_MIN && (FILES_MIN..=FILES_MAX).contains(&files));
                    }
                    Err(error) => {
                        assert!(error.needed > error.limit, "{error}");
                        let enough = DescriptorBudget::divide(error.needed as u64, shards, has_peers);
                        assert!(enough.is_ok(), "{error}");
                    }
                }
            }
        }
    }

    #[test]
    fn low_limit_suits_a_small_node_and_gives_a_large_node_a_helpful_error() {
        let budget = DescriptorBudget::divide(1_024, 2, false).unwrap();
        assert!(budget.connections > 500 && budget.files > 200, "{budget:?}");
        assert!(DescriptorBudget::divide(256, 2, false).is_ok());
        let error = DescriptorBudget::divide(1_024, 64, false).unwrap_err().to_string();
        assert!(
            error.contains("1024") && error.contains("64 shard(s)") && error.contains("LimitNOFILE"),
            "{error}"
        );
        assert!(!error.contains('\n'));
    }

    #[test]
    fn only_the_limit_bounds_the_number_of_nodes() {
        let nodes = |limit| DescriptorBudget::divide(limit, 96, true).unwrap().peer_connections / 96 + 1;
        assert_eq!([65_536, 524_288, 1 << 20].map(nodes), [43, 342, 683]);
        assert_eq!(DescriptorBudget::divide(u64::MAX, 4, true).unwrap().files, FILES_MAX);
    }
}
