//! Changes the number of shards at startup (core/docs/safety.md, rule 20). Before the node serves any
//! request, all WALs are replayed and rewritten, distributed over the new shards. The functions block. They
//! run only at startup, while the data directory is locked.
//!
//! The following order makes the change crash-safe. After a crash at any step, the next startup sees either
//! the complete old WALs or the complete new ones:
//!
//! ```text
//! 1. write and sync all of wal.new/<shard>/…         discarded after a crash: meta.properties has the old count
//! 2. meta.properties: new count, wal.switch=1        from here on the new WALs are authoritative
//! 3. wal → wal.old, wal.new → wal, remove wal.old    finish_switch, at this startup or the next one
//! 4. meta.properties: wal.switch=0
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use crate::disk::destroy::{self, Reason};
use crate::disk::{Disk, create_dirs_durably};
use crate::entry::{FlushPoint, GroupState, LogSink};
use crate::identity::{Identity, IdentityError, shard_of};
use crate::recovery::{EntryLocation, EntryReader, Recovered, RecoveredGroup, mark};
use crate::shard_wal::{PARTITIONS, ShardWal, WalConfig, WalError};
use crate::types::{RaftGroupId, ShardId};
use crate::write_cache::recover_with_cache;

/// Why the WALs cannot be redistributed. Either the old WALs are untouched or the new ones are in place.
#[derive(Debug, thiserror::Error)]
pub enum ReshardError {
    /// A WAL cannot be read or written.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// `meta.properties` cannot be read or written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A directory operation failed.
    #[error("cannot put the new WALs in place: {0}")]
    Switch(#[from] io::Error),
    /// A WAL is corrupt. The replicas that the corruption affects must be identified before the number of
    /// shards changes.
    #[error(
        "the WAL of shard {0} is corrupt; run `chronik-server log repair` before changing the number of \
         shards"
    )]
    Damaged(ShardId),
}

/// Redistributes the WALs of a data directory over `shards` shards, after completing any interrupted earlier
/// attempt. Call this at every startup, after loading the identity and before recovery. `template` provides
/// the sizes; its directory and identity are ignored.
///
/// # Errors
/// See [`ReshardError`]. No data is lost, and the next startup retries.
pub fn reshard(
    disk: &dyn Disk,
    data_directory: &Path,
    identity: Identity,
    shards: u16,
    template: &WalConfig,
) -> Result<Identity, ReshardError> {
    let identity = finish_switch(disk, data_directory, identity)?;
    if identity.shards == shards {
        return Ok(identity);
    }
    tracing::info!(
        from = identity.shards,
        to = shards,
        "redistributing the WALs because the number of shards changed"
    );
    rewrite_wals(disk, data_directory, identity, shards, template, None)
}

/// Removes the new WALs of a change that never took effect. The stored identity must record no switch.
fn remove_new_wals(disk: &dyn Disk, root: &Path) -> io::Result<()> {
    let new = root.join("wal.new");
    if disk.exists(&new)? {
        destroy::remove_directory(disk, &new, Reason::NeverCommitted)?;
        disk.sync_dir(root)?;
    }
    Ok(())
}

/// The valid remainder of a corrupt Raft group. Replaces the group that recovery found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepairedGroup {
    /// The group's state.
    pub state: GroupState,
    /// The point up to which the group's partition files are valid. They must be synced up to this point.
    pub flushed: Option<FlushPoint>,
    /// The entries after `flushed`, or after the log start if there is no flush point.
    pub entries: Vec<EntryLocation>,
}

/// Rewrites all WALs of a data directory for `log repair`, replacing the corrupt Raft groups with `repaired`.
/// Like a change of the number of shards, this is atomic: the old WALs, including their corruption, stay
/// authoritative until the final switch. A corrupt group that is not in `repaired` is dropped.
///
/// # Errors
/// See [`ReshardError`].
pub fn repair_wals(
    disk: &dyn Disk,
    data_directory: &Path,
    identity: Identity,
    template: &WalConfig,
    repaired: &BTreeMap<RaftGroupId, RepairedGroup>,
) -> Result<Identity, ReshardError> {
    let identity = finish_switch(disk, data_directory, identity)?;
    let shards = identity.shards;
    rewrite_wals(disk, data_directory, identity, shards, template, Some(repaired))
}

fn rewrite_wals(
    disk: &dyn Disk,
    data_directory: &Path,
    identity: Identity,
    shards: u16,
    template: &WalConfig,
    repaired: Option<&BTreeMap<RaftGroupId, RepairedGroup>>,
) -> Result<Identity, ReshardError> {
    let template = &WalConfig { partitions: data_directory.join(PARTITIONS), ..template.clone() };
    let root = identity.wal_root(data_directory).to_owned();
    // A finished switch leaves no such directory, so this one is an operator's copy.
    let old = root.join("wal.old");
    if disk.exists(&old)? {
        return Err(io::Error::other(format!(
            "{} is in the way; rename it, or move it elsewhere",
            old.display()
        ))
        .into());
    }
    remove_new_wals(disk, &root)?;
    create_dirs_durably(disk, &root.join("wal.new"))?;
    let written = write_new_wals(disk, &root, &identity, shards, template, repaired);
    if matches!(&written, Err(ReshardError::Wal(error)) if error.is_full_disk()) {
        tracing::warn!(
            shards = identity.shards,
            "the new WALs do not fit on the disk; free some space, or keep the previous number of shards"
        );
        remove_new_wals(disk, &root)?;
    }
    written?;
    // ORDER: every new WAL is durable, including its directory entries, before the identity file makes the
    // new WALs authoritative.
    let identity = Identity { shards, wal_switch: true, ..identity };
    identity.store(disk, data_directory)?;
    finish_switch(disk, data_directory, identity)
}

/// Replaces `wal` with `wal.new` if the identity records a pending switch.
///
/// # Errors
/// See [`ReshardError`]. The next call resumes the switch.
pub fn finish_switch(
    disk: &dyn Disk,
    data_directory: &Path,
    identity: Identity,
) -> Result<Identity, ReshardError> {
    if !identity.wal_switch {
        return Ok(identity);
    }
    mark::remove_all(disk, &WalConfig::new(data_directory, identity.wal(ShardId(0))))?;
    let root = identity.wal_root(data_directory);
    let [wal, new, old] = ["wal", "wal.new", "wal.old"].map(|name| root.join(name));
    // ORDER: `wal` is moved away only while `wal.new` exists. Once `wal.new` has been renamed, `wal` holds
    // the new WALs.
    if disk.exists(&new)? {
        if disk.exists(&wal)? {
            if disk.exists(&old)? {
                destroy::remove_directory(disk, &old, Reason::WalSuperseded)?;
            }
            disk.rename(&wal, &old)?;
        }
        disk.rename(&new, &wal)?;
        disk.sync_dir(root)?;
    }
    if disk.exists(&old)? {
        destroy::remove_directory(disk, &old, Reason::WalSuperseded)?;
    }
    disk.sync_dir(root)?;
    let identity = Identity { wal_switch: false, ..identity };
    identity.store(disk, data_directory)?;
    Ok(identity)
}

fn shard_config(template: &WalConfig, root: &Path, identity: &Identity, shard: ShardId) -> WalConfig {
    WalConfig { directory: root.join(shard.to_string()), identity: identity.wal(shard), ..template.clone() }
}

/// Writes a WAL for each new shard. The old shards are recovered one at a time, so peak memory use is that of
/// a single recovery.
fn write_new_wals(
    disk: &dyn Disk,
    wal_root: &Path,
    identity: &Identity,
    shards: u16,
    template: &WalConfig,
    repaired: Option<&BTreeMap<RaftGroupId, RepairedGroup>>,
) -> Result<(), ReshardError> {
    let mut writers = Vec::new();
    for shard in 0..shards {
        let mut config = shard_config(template, &wal_root.join("wal.new"), identity, ShardId(shard));
        // Several WALs may be merged into one, which then exceeds its size limit until its shard has recycled
        // segments.
        config.wal_max_bytes = u64::MAX / 4;
        let wal = ShardWal::open(disk, config, &mut Recovered::empty())?;
        writers.push((wal, Vec::new()));
    }
    for shard in 0..identity.shards {
        let config = shard_config(template, &wal_root.join("wal"), identity, ShardId(shard));
        let recovered = recover_with_cache(disk, &config)?;
        if !recovered.damage.is_empty() && repaired.is_none() {
            return Err(ReshardError::Damaged(ShardId(shard)));
        }
        let mut groups = recovered.groups;
        groups.retain(|&group, _| recovered.damage.reason(group).is_none());
        for (&group, repaired) in repaired.into_iter().flatten() {
            if shard_of(group, identity.shards) == ShardId(shard) {
                groups.insert(group, repaired.as_recovered());
            }
        }
        let mut reader = EntryReader::new(disk, &config);
        for (&group, recovered_group) in &groups {
            let (wal, points) = &mut writers[usize::from(shard_of(group, shards).0)];
            copy_group(disk, wal, &mut reader, group, recovered_group)?;
            points.extend(recovered_group.flushed.map(|point| (group, point)));
        }
    }
    for (wal, points) in &mut writers {
        checkpoint_and_close(disk, wal, points)?;
    }
    Ok(())
}

impl RepairedGroup {
    fn as_recovered(&self) -> RecoveredGroup {
        RecoveredGroup {
            state: Some(self.state.clone()),
            flushed: self.flushed,
            entries: self.entries.clone(),
            commit: self.state.hard.commit,
            ..RecoveredGroup::default()
        }
    }
}

fn copy_group(
    disk: &dyn Disk,
    wal: &mut ShardWal,
    reader: &mut EntryReader<'_>,
    group: RaftGroupId,
    recovered: &RecoveredGroup,
) -> Result<(), WalError> {
    if let Some(state) = &recovered.state {
        let mut state = state.clone();
        state.hard.commit = state.hard.commit.max(recovered.commit);
        wal.put_state(group, &state);
    }
    let segment = recovered.flushed.map(|point| point.segment_base);
    for location in &recovered.entries {
        // Directly written batches stay where they are, because the partition files keep the same checkpoint.
        match location.place {
            Some(direct_location) if Some(direct_location.segment_base) == segment => {
                wal.copy_direct_write(reader.frame(group, location)?);
            }
            _ => wal.put_entry(group, recovered.commit, &reader.read(group, location)?),
        }
        if wal.pending_bytes() > wal.write_bytes_max() {
            wal.write_pending(disk)?;
        }
    }
    Ok(())
}

fn checkpoint_and_close(
    disk: &dyn Disk,
    wal: &mut ShardWal,
    points: &[(RaftGroupId, FlushPoint)],
) -> Result<(), WalError> {
    wal.put_checkpoint(points);
    wal.close();
    wal.write_pending(disk)
}

#[doc(hidden)]
pub use crate::former::reshard::*;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::disk::sim::{CrashPolicy, SimFaults};
    use crate::recovery::recover;
    use crate::shard_wal::rig::{Model, Rig, recovered_model, small_config};
    use crate::types::NodeId;

    const DATA: &str = "/data";

    fn identity() -> Identity {
        let wal = crate::shard_wal::rig::IDENTITY;
        Identity::new(wal.node, wal.directory, 1)
    }

    /// Returns a data directory with one shard and a non-empty WAL, and a model of the WAL's contents.
    fn disk_with_wal(seed: u64) -> (SimDisk, Model) {
        let mut rig = Rig::fresh(seed);
        rig.run_workload(25).unwrap();
        identity().store(&rig.disk, Path::new(DATA)).unwrap();
        let model = rig.model_at(rig.wal.durable_write());
        assert!(model.len() > 2);
        (rig.disk, model)
    }

    fn load_and_reshard(disk: &SimDisk, shards: u16) -> Result<Identity, ReshardError> {
        let identity = Identity::load(disk, Path::new(DATA), NodeId(1))?.unwrap();
        reshard(disk, Path::new(DATA), identity, shards, &small_config())
    }

    /// Returns the Raft groups of all shards, and checks that each is on the right shard.
    fn all_groups(disk: &SimDisk, shards: u16) -> Model {
        let identity = Identity::load(disk, Path::new(DATA), NodeId(1)).unwrap().unwrap();
        assert_eq!((identity.shards, identity.wal_switch), (shards, false));
        let mut model = Model::new();
        for shard in (0..shards).map(ShardId) {
            let config = shard_config(&small_config(), &Path::new(DATA).join("wal"), &identity, shard);
            let recovered = recover(disk, &config).unwrap();
            assert!(recovered.damage.is_empty());
            assert!(recovered.groups.keys().all(|&group| shard_of(group, shards) == shard));
            model.extend(recovered_model(disk, &config, &recovered));
        }
        without_commit(model)
    }

    /// Clears the commit index, which resharding moves from the entries into the state, so that everything
    /// else can be compared.
    fn without_commit(mut model: Model) -> Model {
        for state in model.values_mut().filter_map(|group| group.state.as_mut()) {
            state.hard.commit = crate::types::RaftIndex(0);
        }
        model
    }

    #[test]
    fn one_shard_to_four_to_two() {
        let (disk, model) = disk_with_wal(1);
        for shards in [1, 4, 2, 1] {
            load_and_reshard(&disk, shards).unwrap();
            assert_eq!(all_groups(&disk, shards), without_commit(model.clone()), "{shards} shards");
        }
        let names: Vec<String> =
            disk.list_dir(Path::new(DATA)).unwrap().into_iter().map(|entry| entry.name).collect();
        assert_eq!(names, ["meta.properties", "wal"], "no temporary directory remains");
    }

    /// Rule 20: crashes at every write of the change, and again at every write of the startup that completes
    /// it.
    #[test]
    fn a_crash_at_any_write_of_the_change_loses_nothing() {
        let (disk, model) = disk_with_wal(2);
        let model = without_commit(model);
        let mut crashes = BTreeMap::new();
        for (from, to) in [(1, 4), (4, 2)] {
            let before = disk.crash(CrashPolicy::SyncedOnly);
            load_and_reshard(&before, from).unwrap();
            for step in 1.. {
                let first = before.crash(CrashPolicy::SyncedOnly);
                first.crash_after(step);
                let done = load_and_reshard(&first, to).is_ok();
                let crash_policy =
                    [CrashPolicy::SyncedOnly, CrashPolicy::Random, CrashPolicy::All][(step % 3) as usize];
                let second = first.crash(crash_policy);
                second.crash_after(1 + step % 17);
                let _ = load_and_reshard(&second, to);
                let third = second.crash(crash_policy);
                load_and_reshard(&third, to).unwrap();
                assert_eq!(all_groups(&third, to), model, "{from} to {to}, step {step}");
                if done {
                    break;
                }
                *crashes.entry((from, to)).or_insert(0) += 1;
            }
        }
        assert!(crashes.values().all(|&count| count > 30), "{crashes:?}");
    }

    #[test]
    fn change_that_does_not_fit_on_the_disk_is_undone() {
        let (disk, model) = disk_with_wal(1);
        let template = WalConfig { busy_bytes: u64::MAX, ..small_config() };
        let used_bytes = disk.used_bytes();
        let capacity = Some(used_bytes + 2 * template.first_segment_bytes);
        disk.set_faults(SimFaults { capacity, ..SimFaults::default() });
        let result = reshard(&disk, Path::new(DATA), identity(), 4, &template);
        assert!(matches!(&result, Err(ReshardError::Wal(error)) if error.is_full_disk()), "{result:?}");
        assert_eq!(disk.used_bytes(), used_bytes);
        assert_eq!(all_groups(&disk, 1), without_commit(model));
    }

    #[test]
    fn corrupt_wal_is_not_resharded() {
        let (disk, _) = disk_with_wal(3);
        let slots = disk.list_dir(Path::new("/data/wal/0")).unwrap();
        for entry in slots {
            disk.flip_bit(&Path::new("/data/wal/0").join(entry.name), 17, 1);
        }
        assert!(matches!(load_and_reshard(&disk, 2), Err(ReshardError::Damaged(ShardId(0)))));
        assert_eq!(Identity::load(&disk, Path::new(DATA), NodeId(1)).unwrap().unwrap().shards, 1);
    }
}
