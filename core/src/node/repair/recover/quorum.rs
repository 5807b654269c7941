//! `chronik-server cluster recover-quorum --unsafe`: makes one stopped node the only voter of the metadata quorum, and all
//! other members its observers. It is used after a majority of the voters is lost (core/docs/safety.md, rule 41).
//!
//! Invariants: no partition changes. The metadata log continues at an index that no node has reached, so every other node
//! gets an image with the new Raft configuration. The image marks where the old log has ended, so a node that has
//! applied later changes rejects it.

use std::path::Path;

use chronik_core_metadata::membership::LogEnd;
use chronik_wal::disk::Disk;
use chronik_wal::entry::LogStart;
use chronik_wal::identity::Identity;
use chronik_wal::reshard::{RepairedGroup, finish_switch};
use chronik_wal::shard_wal::WalConfig;
use chronik_wal::types::{NodeId, RaftGroupId, RaftIndex, ShardId, Term};

use super::super::prefix::TERM_INCREASE;
use super::super::{Repair, RepairError, load_identity, restore_write_caches};
use super::apply;
use crate::metadata::image;

/// The reason why the quorum cannot be recovered on a data directory.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PlanError {
    #[error(transparent)]
    Unreadable(#[from] RepairError),
    #[error("{0}, so nothing was changed: use another node")]
    Unusable(&'static str),
}

/// A planned recovery of the metadata quorum.
pub(crate) struct QuorumRecovery<'a> {
    repair: Repair<'a>,
    data_dir: &'a Path,
    identity: Identity,
    template: WalConfig,
    /// The term and the index of the metadata log's last entry.
    pub(crate) metadata_end: (Term, RaftIndex),
    /// The nodes that voted until now, as far as this one knows.
    pub(crate) voters: Vec<NodeId>,
    /// The other nodes that last ran version 0.1.0, which cannot tell that a recovery has given up their changes.
    pub(crate) older_nodes: Vec<NodeId>,
}

impl<'a> QuorumRecovery<'a> {
    /// Reads a data directory. Changes no record.
    pub(crate) fn plan(disk: &'a dyn Disk, data_dir: &'a Path) -> Result<Self, PlanError> {
        let identity = load_identity(disk, data_dir, None)?;
        let template = WalConfig::new(identity.wal_root(data_dir), identity.wal(ShardId(0)));
        let identity = finish_switch(disk, data_dir, identity).map_err(RepairError::from)?;
        restore_write_caches(disk, data_dir, &identity, &template).map_err(RepairError::from)?;
        let mut repair = Repair::read(disk, data_dir, &identity, &template)?;
        let Some((prefix, mut state)) = repair.metadata_prefix(&identity)? else {
            return Err(RepairError::NoData(data_dir.to_owned()).into());
        };
        // A new WAL would hide the corruption of an old one, and its replicas would vote again.
        let has_corrupt_wal = repair.wals.iter().any(|wal| !wal.damage.is_empty());
        if prefix.corruption.is_some() || has_corrupt_wal {
            return Err(PlanError::Unusable("this node's WAL or metadata log is corrupt"));
        }
        if crate::node::outdated::check(disk, data_dir).is_err() {
            return Err(PlanError::Unusable("this data directory is marked as outdated"));
        }
        let (members, peer) = (state.metadata_replicas().clone(), prefix.state.peer);
        if members.of_node(identity.node).is_none_or(|own| own.peer != peer) {
            return Err(PlanError::Unusable("this node is not a member of its cluster"));
        }
        let voters = chronik_raft::voters(&prefix.state.configuration).unwrap_or_default();
        let mut voters = Vec::from_iter(voters.into_iter().filter_map(|voter| members.node_of(voter)));
        voters.sort_unstable();
        let older = state
            .brokers()
            .iter()
            .filter(|(node, broker)| **node != identity.node && broker.runs_older_version());
        let older_nodes = older.map(|(node, _)| *node).collect();
        let end = LogEnd { index: prefix.last_index, term: prefix.last_term(), offset: prefix.next_offset };
        let skip = state.skip_producer_ids();
        apply(&mut state, &skip);
        state.recover_quorum(end, peer);

        let (metadata_end, index) = ((end.term, end.index), end.recovered_index(peer));
        let (term, offset) = (Term(prefix.highest_term.0 + TERM_INCREASE), prefix.next_offset);
        let observers = members.replicas.iter().map(|member| member.peer).filter(|other| *other != peer);
        let mut group = prefix.state;
        (group.hard.term, group.hard.commit) = (term, index);
        (group.configuration, group.configuration_index) =
            (chronik_raft::with_learners(peer, observers), index);
        group.log_start = LogStart { index, term, offset, base_offset: offset };
        group.snapshot_data = image::encode(&state).into();
        let repaired = RepairedGroup { state: group, flushed: None, entries: Vec::new() };
        repair.repaired_groups.insert(RaftGroupId::METADATA, repaired);
        Ok(Self { repair, data_dir, identity, template, metadata_end, voters, older_nodes })
    }

    pub(crate) fn node(&self) -> NodeId {
        self.identity.node
    }

    /// Writes new WALs, and switches to them atomically.
    pub(crate) fn execute(self) -> Result<(), RepairError> {
        let Self { repair, data_dir, identity, template, .. } = self;
        chronik_wal::reshard::repair_wals(
            repair.disk,
            data_dir,
            identity,
            &template,
            &repair.repaired_groups,
        )?;
        Ok(())
    }
}
