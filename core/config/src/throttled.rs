//! The topic configs `leader.replication.throttled.replicas` and `follower.replication.throttled.replicas`,
//! which select the replicas whose catch-up traffic is throttled.

use chronik_wal_format::types::NodeId;

use super::definition::split_list;

/// The replicas that one of these configs selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ThrottledReplicas {
    /// `*`: all replicas of the topic.
    All,
    /// `partition:broker,…`, sorted; empty by default.
    Listed(Box<[(i32, NodeId)]>),
}

impl ThrottledReplicas {
    /// Parses a validated value ([`super::definition::Validator::ThrottledReplicas`]).
    #[must_use]
    pub fn read(value: &str) -> Self {
        if value == "*" {
            return Self::All;
        }
        let replica = |item: &str| {
            let (partition, broker) = item.split_once(':')?;
            Some((partition.parse().ok()?, NodeId(broker.parse().ok()?)))
        };
        let mut listed: Vec<(i32, NodeId)> = split_list(value).into_iter().filter_map(replica).collect();
        listed.sort_unstable();
        Self::Listed(listed.into())
    }

    /// Whether a partition's replica on this broker is selected.
    #[must_use]
    pub fn contains(&self, partition: i32, broker: NodeId) -> bool {
        match self {
            Self::All => true,
            Self::Listed(listed) => listed.binary_search(&(partition, broker)).is_ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_selects_named_replicas_and_star_selects_all() {
        let listed = ThrottledReplicas::read("10:2, 0:101,0:102");
        assert!(
            listed.contains(0, NodeId(101))
                && listed.contains(0, NodeId(102))
                && listed.contains(10, NodeId(2))
        );
        assert!(!listed.contains(0, NodeId(2)) && !listed.contains(10, NodeId(101)));
        assert!(!ThrottledReplicas::read("").contains(0, NodeId(1)));
        assert!(ThrottledReplicas::read("*").contains(7, NodeId(1)));
    }
}
