//! The `owner` object, which says which copy of a cluster may change its directory in the store. Pure.
//!
//! A backup of the disks has the cluster's id, but every process has an incarnation id of its own. The active
//! controller keeps those of the running nodes in the object, so a rolling restart never leaves it without a known one.
//!
//! | the controller finds | meaning | it writes |
//! |---|---|---|
//! | one of its nodes | the same history | the current nodes |
//! | none, and has never owned the directory | all nodes have restarted, perhaps from a backup | a new generation |
//! | none, and has owned the directory | a copy was started beside this cluster | a new generation that evicts the copy |
//! | one of its nodes among the evicted | this cluster is that copy | nothing |
//!
//! The object is a [`Backup`] whose time is that of the last rollback, or -1. Its parts are the generation and the
//! metadata index (u64 each), the members (u128 each) and the evicted processes.

use bytes::{Buf as _, Bytes};
use chronik_wal::tiered::{Backup, FormatError, History};
use chronik_wal::types::RaftIndex;

/// The content of the object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) generation: u64,
    /// When an older copy of the cluster was last found, in Unix milliseconds.
    pub(super) rolled_back_ms: Option<i64>,
    metadata_index: RaftIndex,
    members: Vec<u128>,
    evicted: Vec<u128>,
}

/// What a shard knows about its cluster.
pub(super) struct Claimant {
    /// The incarnation ids of all registered nodes, and of those that are up.
    pub(super) registered: Vec<u128>,
    pub(super) up: Vec<u128>,
    pub(super) metadata_index: RaftIndex,
    /// The last index of the metadata log when this process started.
    pub(super) startup_index: RaftIndex,
    /// The newest generation that this process has owned, or 0.
    pub(super) generation: u64,
    pub(super) wall_ms: i64,
}

impl Claim {
    pub(super) fn encode(&self) -> Bytes {
        let ids = |ids: &[u128]| ids.iter().flat_map(|id| id.to_le_bytes()).collect();
        let numbers =
            [self.generation, self.metadata_index.0].into_iter().flat_map(u64::to_le_bytes).collect();
        Backup {
            wall_ms: self.rolled_back_ms.unwrap_or(-1),
            parts: vec![numbers, ids(&self.members), ids(&self.evicted)],
        }
        .encode()
    }

    pub(super) fn decode(data: &Bytes) -> Result<Self, FormatError> {
        let Backup { wall_ms, mut parts } = Backup::decode(data)?;
        let [numbers, members, evicted, ..] = &mut parts[..] else { return Err(FormatError::Truncated) };
        let ids = |bytes: &[u8]| bytes.as_chunks().0.iter().copied().map(u128::from_le_bytes).collect();
        Ok(Self {
            generation: numbers.try_get_u64_le()?,
            metadata_index: RaftIndex(numbers.try_get_u64_le()?),
            rolled_back_ms: Some(wall_ms).filter(|ms| *ms >= 0),
            members: ids(members),
            evicted: ids(evicted),
        })
    }

    pub(super) fn belongs_to(&self, cluster: &Claimant) -> bool {
        self.members.iter().any(|member| cluster.registered.contains(member))
    }

    /// Returns the claim that the active controller should store, or `None` if its cluster was evicted.
    pub(super) fn renewed(&self, cluster: &Claimant) -> Option<Self> {
        let mut next =
            Self { members: cluster.up.clone(), metadata_index: cluster.metadata_index, ..self.clone() };
        next.evicted.retain(|process| !cluster.registered.contains(process));
        // An older claim than the known one comes from a delayed write, or the object was lost.
        if self.belongs_to(cluster) || (cluster.generation > 0 && self.generation <= cluster.generation) {
            return Some(Self { generation: self.generation.max(cluster.generation), ..next });
        }
        if next.evicted.len() < self.evicted.len() {
            return None;
        }
        if cluster.generation > 0 {
            next.evicted.clone_from(&self.members);
        } else if self.metadata_index > cluster.startup_index {
            next.rolled_back_ms = Some(cluster.wall_ms);
        }
        Some(Self { generation: History::next_generation(self.generation, cluster.wall_ms), ..next })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(nodes: &[u128], startup_index: u64, generation: u64) -> Claimant {
        let (metadata_index, startup_index) = (RaftIndex(startup_index + 3), RaftIndex(startup_index));
        Claimant {
            registered: nodes.to_vec(),
            up: nodes.to_vec(),
            metadata_index,
            startup_index,
            generation,
            wall_ms: 7,
        }
    }

    #[test]
    fn only_a_restart_of_all_nodes_begins_a_generation_and_only_older_disks_a_grace_period() {
        let first = Claim::default().renewed(&cluster(&[1, 2, 3], 0, 0)).unwrap();
        let rolling = first.renewed(&cluster(&[4, 2, 3], 3, 0)).unwrap();
        assert_eq!((rolling.generation, rolling.rolled_back_ms), (first.generation, None));
        for (startup_index, rolled_back_ms) in [(6, None), (3, Some(7))] {
            let restarted = rolling.renewed(&cluster(&[5, 6, 7], startup_index, 0)).unwrap();
            assert!(restarted.generation > first.generation);
            assert_eq!(restarted.rolled_back_ms, rolled_back_ms);
            assert_eq!(Claim::decode(&restarted.encode()), Ok(restarted));
        }
    }

    #[test]
    fn the_running_cluster_evicts_its_copy_even_if_it_restarts_later() {
        let original = Claim::default().renewed(&cluster(&[1], 9, 0)).unwrap();
        let copy = original.renewed(&cluster(&[2], 5, 0)).unwrap();
        let reclaimed = copy.renewed(&cluster(&[1], 9, original.generation)).unwrap();
        let restarted = reclaimed.renewed(&cluster(&[3], 12, 0)).unwrap();
        for claim in [reclaimed, restarted] {
            assert!(claim.generation > copy.generation);
            assert_eq!(claim.renewed(&cluster(&[2], 5, copy.generation)), None);
        }
    }
}
