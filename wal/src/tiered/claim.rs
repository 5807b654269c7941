//! The `owner` object, which says which copy of a cluster may change its directory in the store. Pure.
//!
//! A backup of the disks has the cluster's id, but every process has an incarnation id of its own. The active
//! controller keeps those of the running nodes in the object, so a rolling restart never leaves it without a known one.
//!
//! | the controller finds | meaning | it writes |
//! |---|---|---|
//! | one of its nodes among the evicted | this cluster is a copy | nothing |
//! | a process that it has never seen, and has owned the directory | a copy was started beside this cluster | a new generation that evicts the copy |
//! | one of its running nodes, or has owned the directory | the same history | the current nodes |
//! | none of these | all nodes have restarted, perhaps from a backup | a new generation |
//!
//! In the last case the previous owner may still be running, so deletions wait until it has had time to react.
//!
//! The object is a [`Backup`] whose time is that of the last rollback, or -1. Its parts are the generation, the
//! metadata index and the time of the last restart or -1 (8 bytes each), the members (u128 each) and the evicted
//! processes.

use bytes::{Buf as _, Bytes};

use crate::tiered::{Backup, FormatError, History};
use crate::types::RaftIndex;

/// The content of the object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    /// The generation of the cluster that owns the directory.
    pub generation: u64,
    /// When an older copy of the cluster was last found, in Unix milliseconds.
    pub rolled_back_ms: Option<i64>,
    /// When a cluster last took the directory from processes that it did not know to be gone.
    pub restarted_ms: Option<i64>,
    metadata_index: RaftIndex,
    members: Vec<u128>,
    evicted: Vec<u128>,
}

/// What a shard knows about its cluster.
pub struct Claimant {
    /// The incarnation id of this process.
    pub own_incarnation: u128,
    /// The incarnation ids of all registered nodes. A node that has just started is still registered with the id of
    /// its previous process, or that of the node that was copied.
    pub registered_incarnations: Vec<u128>,
    /// The incarnation ids of the nodes that are up.
    pub live_incarnations: Vec<u128>,
    /// The ids that were registered earlier, as far as this process has seen them.
    pub former_incarnations: Vec<u128>,
    /// The index of this node's metadata.
    pub metadata_index: RaftIndex,
    /// The last index of the metadata log when this process started.
    pub startup_index: RaftIndex,
    /// The newest generation that this process has owned, or 0.
    pub generation: u64,
    /// The newest generation in the metadata, or 0.
    pub recorded_generation: u64,
    /// The current Unix time in milliseconds.
    pub wall_ms: i64,
}

impl Claim {
    /// Returns the bytes of the object.
    pub fn encode(&self) -> Bytes {
        let ids = |ids: &[u128]| ids.iter().flat_map(|id| id.to_le_bytes()).collect();
        let header =
            [self.generation, self.metadata_index.0, self.restarted_ms.unwrap_or(-1).cast_unsigned()];
        let header = header.into_iter().flat_map(u64::to_le_bytes).collect();
        Backup {
            wall_ms: self.rolled_back_ms.unwrap_or(-1),
            parts: vec![header, ids(&self.members), ids(&self.evicted)],
        }
        .encode()
    }

    /// Decodes the object.
    ///
    /// # Errors
    /// If it is corrupt or truncated.
    pub fn decode(data: &Bytes) -> Result<Self, FormatError> {
        let Backup { wall_ms, mut parts } = Backup::decode(data)?;
        let [header, members, evicted, ..] = &mut parts[..] else { return Err(FormatError::Truncated) };
        let ids = |bytes: &[u8]| bytes.as_chunks().0.iter().copied().map(u128::from_le_bytes).collect();
        Ok(Self {
            generation: header.try_get_u64_le()?,
            metadata_index: RaftIndex(header.try_get_u64_le()?),
            restarted_ms: Some(header.try_get_i64_le()?).filter(|ms| *ms >= 0),
            rolled_back_ms: Some(wall_ms).filter(|ms| *ms >= 0),
            members: ids(members),
            evicted: ids(evicted),
        })
    }

    /// Returns whether the claim lists this process.
    pub fn has_member(&self, incarnation: u128) -> bool {
        self.members.contains(&incarnation)
    }

    /// Returns whether the claim lists one of the claimant's running nodes.
    pub fn belongs_to(&self, claimant: &Claimant) -> bool {
        claimant.live_incarnations.iter().any(|incarnation| self.has_member(*incarnation))
    }

    /// Returns the claim that the active controller should store, or `None` if its cluster was evicted.
    pub fn next_claim(&self, claimant: &Claimant) -> Option<Self> {
        let mut next = Self {
            members: claimant.live_incarnations.clone(),
            metadata_index: claimant.metadata_index,
            ..self.clone()
        };
        next.evicted.retain(|incarnation| !claimant.registered_incarnations.contains(incarnation));
        if next.evicted.len() < self.evicted.len() && !self.has_member(claimant.own_incarnation) {
            return None;
        }
        let mut unknown_members = self.members.clone();
        unknown_members.retain(|incarnation| {
            !claimant.registered_incarnations.contains(incarnation)
                && !claimant.former_incarnations.contains(incarnation)
        });
        let has_owned = claimant.generation > 0;
        let newest_generation = self.generation.max(claimant.generation).max(claimant.recorded_generation);
        // An older claim than the known one comes from a delayed write, or the object was lost.
        if has_owned && !unknown_members.is_empty() && self.generation >= claimant.generation {
            next.evicted = unknown_members;
        } else if has_owned || self.belongs_to(claimant) {
            return Some(Self { generation: newest_generation, ..next });
        } else if !self.members.is_empty() {
            next.restarted_ms = Some(claimant.wall_ms);
            if self.metadata_index > claimant.startup_index {
                next.rolled_back_ms = Some(claimant.wall_ms);
            }
        }
        Some(Self { generation: History::next_generation(newest_generation, claimant.wall_ms), ..next })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(nodes: &[u128], startup_index: u64, generation: u64) -> Claimant {
        let (metadata_index, startup_index) = (RaftIndex(startup_index + 3), RaftIndex(startup_index));
        Claimant {
            own_incarnation: nodes[0],
            registered_incarnations: nodes.to_vec(),
            live_incarnations: nodes.to_vec(),
            former_incarnations: Vec::new(),
            metadata_index,
            startup_index,
            generation,
            recorded_generation: generation,
            wall_ms: 7,
        }
    }

    #[test]
    fn only_a_restart_of_all_nodes_begins_a_generation_and_only_older_disks_a_grace_period() {
        let first = Claim::default().next_claim(&cluster(&[1, 2, 3], 0, 0)).unwrap();
        for rolling in [
            cluster(&[4, 2, 3], 3, 0),
            Claimant { former_incarnations: vec![1], ..cluster(&[2, 3, 4], 0, first.generation) },
        ] {
            let claim = first.next_claim(&rolling).unwrap();
            assert_eq!(
                (claim.generation, claim.restarted_ms, claim.rolled_back_ms),
                (first.generation, None, None)
            );
        }
        for (startup_index, rolled_back_ms) in [(3, None), (2, Some(7))] {
            let restarted = first.next_claim(&cluster(&[5, 6, 7], startup_index, 0)).unwrap();
            assert!(restarted.generation > first.generation);
            assert_eq!((restarted.restarted_ms, restarted.rolled_back_ms), (Some(7), rolled_back_ms));
            assert_eq!(Claim::decode(&restarted.encode()), Ok(restarted));
        }
    }

    #[test]
    fn a_generation_is_above_the_last_even_without_the_object_and_with_an_earlier_clock() {
        let recorded_generation = History::next_generation(0, 1 << 41);
        let claim =
            Claim::default().next_claim(&Claimant { recorded_generation, ..cluster(&[1], 5, 0) }).unwrap();
        assert!(claim.generation > recorded_generation);
    }

    #[test]
    fn the_running_cluster_evicts_its_copy_even_if_it_restarts_later() {
        let original = Claim::default().next_claim(&cluster(&[1], 9, 0)).unwrap();
        let copy = original.next_claim(&cluster(&[2], 5, 0)).unwrap();
        let reclaimed = copy.next_claim(&cluster(&[1], 9, original.generation)).unwrap();
        let restarted = reclaimed.next_claim(&cluster(&[3], 12, 0)).unwrap();
        for claim in [reclaimed, restarted] {
            assert!(claim.generation > copy.generation);
            assert_eq!(claim.next_claim(&cluster(&[2], 5, copy.generation)), None);
        }
    }

    /// The copy's third node is still registered as the original's process, whether or not it runs.
    #[test]
    fn a_copy_of_running_nodes_is_evicted_although_it_knows_their_ids() {
        let original = Claim::default().next_claim(&cluster(&[1, 2, 3], 0, 0)).unwrap();
        for live_incarnations in [vec![4, 5], vec![4, 5, 3]] {
            let copy =
                Claimant { live_incarnations, former_incarnations: vec![1, 2], ..cluster(&[4, 5, 3], 3, 0) };
            let claim = original.next_claim(&copy).unwrap();
            let reclaimed = claim.next_claim(&cluster(&[1, 2, 3], 0, original.generation)).unwrap();
            assert!(reclaimed.generation > claim.generation);
            assert_eq!(reclaimed.next_claim(&Claimant { generation: claim.generation, ..copy }), None);
        }
    }
}
