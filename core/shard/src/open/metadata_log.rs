//! Reads the metadata log at startup, and builds the cluster metadata from the entries that this node knows
//! to be committed.

use chronik_core_metadata::image;
use chronik_core_metadata::state::MetadataState;
use chronik_wal::disk::Disk;
use chronik_wal::entry::EntryKind;
use chronik_wal::partition::{FileLimits, RollPolicy};
use chronik_wal::recovery::Recovered;
use chronik_wal::types::{RaftGroupId, RaftIndex};

use super::files::{OpenedGroup, is_sole_voter, open_group};
use super::{OpenError, ShardParams};
use crate::controller::apply_commands;
use crate::partition::replay_files;
use crate::topics::metadata_identity;

/// The cluster metadata recovered from shard 0's disk.
pub struct MetadataLog {
    /// The state as of [`MetadataLog::applied`].
    pub state: MetadataState,
    /// The last entry of Raft group 0 that `state` includes.
    pub applied: RaftIndex,
    pub(super) opened: Option<OpenedGroup>,
}

impl MetadataLog {
    /// Returns whether the WAL has no metadata Raft group at all.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        self.opened.is_none()
    }

    /// Reads the metadata log. An empty directory gives an empty state.
    ///
    /// # Errors
    /// If the log is corrupt. This is fatal because a node must not guess which topics it has.
    pub fn open(disk: &dyn Disk, params: &ShardParams, recovered: &mut Recovered) -> Result<Self, OpenError> {
        if let Some(reason) = recovered.damage.reason(RaftGroupId::METADATA) {
            return Err(OpenError::Metadata(format!(
                "it is corrupt ({reason}); replace this node, or, if the cluster has no other, restore the data \
                 directory from a backup or run `chronik-server log repair`, which shows what would be lost"
            )));
        }
        let Some(group) = recovered.groups.remove(&RaftGroupId::METADATA) else {
            return Ok(Self { state: MetadataState::default(), applied: RaftIndex(0), opened: None });
        };
        let store = params.store();
        let mut budget = usize::MAX;
        let opened = open_group(
            disk,
            params,
            &store,
            metadata_identity(),
            FileLimits::default(),
            RaftGroupId::METADATA,
            group,
            &metadata_policy(),
            &mut budget,
        )
        .map_err(|failure| failure.into_error(RaftGroupId::METADATA))?;
        let mut state = match opened.state.snapshot_data.is_empty() {
            true => MetadataState::default(),
            false => image::decode(&opened.state.snapshot_data)
                .map_err(|error| OpenError::Metadata(format!("cannot decode its image: {error}")))?,
        };
        let mut decode_error = None;
        replay_files(disk, &opened.files, opened.files.start().base_offset, &mut |_, batch| {
            decode_error = decode_error.take().or_else(|| apply_commands(&mut state, batch, drop).err());
        })
        .map_err(|error| OpenError::Metadata(error.to_string()))?;
        if let Some(cause) = decode_error {
            return Err(OpenError::Metadata(cause));
        }
        let mut applied = opened.files.written().index.max(opened.state.log_start.index);
        let has_one_voter = is_sole_voter(&opened.state);
        for entry in &opened.entries {
            if !has_one_voter && entry.index > opened.state.hard.commit {
                break;
            }
            if entry.kind == EntryKind::Batch {
                apply_commands(&mut state, &entry.data, drop).map_err(OpenError::Metadata)?;
            }
            applied = entry.index;
        }
        Ok(Self { state, applied, opened: Some(opened) })
    }
}

fn metadata_policy() -> RollPolicy {
    RollPolicy { segment_bytes: 64 << 20, segment_ms: i64::MAX, jitter_ms: 0, is_compacted: false }
}
