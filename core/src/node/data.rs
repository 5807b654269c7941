//! Prepares the shards from the files of the previous run. It adjusts the shard count, recovers the WALs and
//! the metadata log, checks the node's identity, and cleans up the data directory.
//!
//! Blocking. All I/O goes through [`Disk`], and the clock, randomness and sizes come from [`DataSetup`]
//! rather than from the machine. This lets the simulator in `tests/` start nodes with the same code.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use chronik_wal::disk::{Disk, RetryOnEmfile};
use chronik_wal::identity::Identity;
use chronik_wal::partition::{FileCache, FileStore, PartitionIdentity, sweep_except};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::recovery::{Recovered, recover_with};
use chronik_wal::reshard::{finish_switch, reshard};
use chronik_wal::shard_wal::{PARTITIONS, WalConfig, WalError};
use chronik_wal::shared_wal::{SharedWalContent, remove_shared_wal, shared_wal_path};
use chronik_wal::types::{NodeId, RaftGroupId, ShardId};
use chronik_wal::write_cache::restore_cache;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use uuid::Uuid;

use super::completeness::{self, IncompleteWal};
use super::start::StartError;
use crate::config::server::Peer;
use crate::metadata::controller::reassign::replica_count;
use crate::metadata::freshness::Freshness;
use crate::metadata::security::CredentialChange;
use crate::metadata::snapshot::{Snapshot, SnapshotBuilder};
use crate::metadata::state::Broker;
use crate::metrics::ShardMetrics;
use crate::shard::controller::ControllerHost;
use crate::shard::open::{ControllerStartupState, MetadataLog, OpenError, ShardParams};
use crate::shard::replication::Budgets;
use crate::shard::topics::{identity as partition_identity, metadata_identity, replaced_directory_error};
use crate::shard::{Shard, ShardLimits};

/// Parameters for opening a node's data.
#[derive(Clone, Debug)]
pub struct DataSetup {
    /// The node's id.
    pub node: NodeId,
    /// The nodes that form the cluster, including this one; empty for a standalone node.
    pub peers: BTreeMap<NodeId, Peer>,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The desired number of shards.
    pub shards: u16,
    /// WAL sizes. The directory and identity are filled in per shard.
    pub wal: WalConfig,
    /// Per-shard limits.
    pub limits: ShardLimits,
    /// The broker configs that the node was started with, by Kafka's names.
    pub configs: BTreeMap<String, String>,
    /// Initial users of a new cluster.
    pub first_users: Vec<CredentialChange>,
    /// Tracks how recently this node confirmed that its metadata is current, which limits how long it may
    /// authorize clients with stale ACLs. Shard 0 updates it.
    pub recency: Arc<Freshness>,
    /// Cache of open partition files.
    pub files: Arc<FileCache>,
    /// Number of WALs to recover in parallel.
    pub recovery_threads: usize,
    /// Random seed for election timeouts, ids and member names. Differs on each start.
    pub seed: u64,
    /// Unix time at startup.
    pub wall_ms: i64,
}

/// A shard that is about to start: its startup parameters and its recovered state.
pub struct ShardStart {
    /// The shard's startup parameters.
    pub seed: ShardParams,
    /// The state recovered from the shard's WAL.
    pub recovered: Recovered,
    /// The initial metadata snapshot.
    pub snapshot: Arc<Snapshot>,
    /// The metadata log and controller; present only on shard 0.
    pub metadata: Option<ControllerStartupState>,
    /// The nodes that form the cluster.
    peers: Vec<NodeId>,
}

impl ShardStart {
    /// Opens the shard. If shard 0 has no metadata yet, it starts to form or join a cluster.
    ///
    /// # Errors
    /// If the disk fails or the state of a Raft group is inconsistent.
    pub fn open(self, disk: &dyn Disk) -> Result<Shard, OpenError> {
        self.open_with_formation_delay(disk, 0)
    }

    /// Like [`Self::open`], but waits for the members of an existing cluster before it forms a new one.
    pub(super) fn open_with_formation_delay(
        self,
        disk: &dyn Disk,
        delay_ms: u64,
    ) -> Result<Shard, OpenError> {
        // Running out of file descriptors must not be mistaken for corruption.
        let disk = &RetryOnEmfile(disk);
        let mut shard = Shard::open(disk, &self.seed, self.recovered, self.snapshot, self.metadata)?;
        shard.delay_formation(delay_ms);
        shard.form_or_join_cluster(&self.peers)?;
        Ok(shard)
    }
}

/// Reshards the WALs of a data directory to the shard count in `setup`.
///
/// # Errors
/// On corruption or an I/O error. No data is lost, and the next start retries.
pub fn reshard_if_needed(
    disk: &dyn Disk,
    setup: &DataSetup,
    identity: Identity,
) -> Result<Identity, StartError> {
    let disk = &RetryOnEmfile(disk);
    let identity = finish_switch(disk, &setup.data_dir, identity)?;
    if identity.shards != setup.shards {
        // The new WALs would no longer show that an old one was incomplete.
        recover_and_verify(disk, setup, &identity, &shard_params(setup, &identity))?;
    }
    Ok(reshard(disk, &setup.data_dir, identity, setup.shards, &setup.wal)?)
}

/// Reads the WALs and the metadata log, and checks that they are complete. Changes no topic's files, and a WAL only by
/// completing it from the shared WAL.
fn recover_and_verify(
    disk: &dyn Disk,
    setup: &DataSetup,
    identity: &Identity,
    params: &[ShardParams],
) -> Result<(Vec<Recovered>, MetadataLog, SnapshotBuilder), StartError> {
    let require_complete = |wals: &[Recovered]| {
        let incomplete =
            wals.iter().zip(params).find_map(|(wal, shard)| Some((wal.incomplete()?, &shard.wal.directory)));
        incomplete.map_or(Ok(()), |(reason, directory)| {
            Err(IncompleteWal { directory: directory.clone(), evidence: reason.to_owned() })
        })
    };
    let store = FileStore { data_dir: setup.data_dir.join(PARTITIONS), cache: setup.files.clone() };
    let is_check_enabled = !is_planted(Bug::MissingWalIsEmpty);
    completeness::check_shard_count(disk, &setup.data_dir, identity)?;
    let shared = SharedWalContent::read(disk, &params[0].wal).map_err(OpenError::from)?;
    let mut wals =
        in_parallel(params.iter(), setup.recovery_threads, |shard| recover_with(disk, &shard.wal, &shared))?;
    drop(shared);
    if is_check_enabled {
        completeness::check_wals(disk, &store, identity, &mut wals)?;
    }
    require_complete(&wals)?;
    completeness::check_partitions_are_mounted(disk, &store, &wals, &[RaftGroupId::METADATA])?;
    let log = MetadataLog::open(disk, &params[0], &mut wals[0])?;
    check_identity(identity, &log, &wals)?;
    let mut builder = SnapshotBuilder::new(setup.node, identity.shards, setup.configs.clone());
    builder.reset(&log.state);
    builder.set_applied_index(log.applied);
    let kept_groups =
        Vec::from_iter(completeness::kept_partitions(builder.current()).map(|(.., view)| view.group));
    completeness::check_partitions_are_mounted(disk, &store, &wals, &kept_groups)?;
    if let Some(group) = completeness::groups_newer_than_metadata(&log.state, &wals).first() {
        wals[0].mark_incomplete(format!("the replica of Raft group {group} is newer than the metadata log"));
    }
    if is_check_enabled {
        completeness::check_partitions(disk, &store, identity, builder.current(), &mut wals)?;
    }
    require_complete(&wals)?;
    Ok((wals, log, builder))
}

/// Checks `meta.properties` against the metadata log.
fn check_identity(identity: &Identity, log: &MetadataLog, wals: &[Recovered]) -> Result<(), StartError> {
    if let (Some(logged_id), Some(id)) = (log.state.cluster_id(), &identity.cluster_id)
        && **logged_id != **id
    {
        return Err(StartError::Cluster(format!("{logged_id} and {id}")));
    }
    if log.is_missing()
        && let Some(id) = &identity.cluster_id
    {
        // The node may have voted. Having lost its Raft log, it must not vote again as the same replica
        // (core/docs/safety.md, rule 8).
        return Err(OpenError::Metadata(format!(
            "it is missing, although meta.properties names the cluster {id}: restore the data directory, or \
             empty it completely so that the node replicates from the other nodes again"
        ))
        .into());
    }
    let is_replaced = log
        .state
        .brokers()
        .get(&identity.node)
        .is_some_and(|registration| *registration.directory.as_bytes() != identity.directory);
    if is_replaced && wals.iter().any(|wal| !wal.groups.is_empty()) {
        return Err(StartError::Replaced(replaced_directory_error(identity.node)));
    }
    // A start would drop those replicas from the WALs.
    if log.state.is_unregistered(&Uuid::from_bytes(identity.directory))
        && replica_count(&log.state, identity.node) > 0
    {
        return Err(StartError::Replaced(format!(
            "node {} was removed from the cluster while it had replicas: start it on an empty data directory to let it join \
             again. Keep this directory until `cluster health` prints healthy, because it may have the only copy of a \
             partition, which `log dump --records` reads",
            identity.node
        )));
    }
    Ok(())
}

/// Recovers the WALs and the metadata log, and cleans up the data directory. `own_registration` is this node's broker
/// registration.
///
/// # Errors
/// The first problem found. Nothing is being served yet, so failing loses no data.
pub fn open_shards(
    disk: &dyn Disk,
    setup: &DataSetup,
    identity: &Identity,
    own_registration: Broker,
) -> Result<Vec<ShardStart>, StartError> {
    open_shards_with(disk, setup, identity, |_| own_registration)
}

/// Like [`open_shards`], for a registration that depends on the recovered metadata.
pub(super) fn open_shards_with(
    disk: &dyn Disk,
    setup: &DataSetup,
    identity: &Identity,
    own_registration: impl FnOnce(&Snapshot) -> Broker,
) -> Result<Vec<ShardStart>, StartError> {
    let disk = &RetryOnEmfile(disk);
    super::outdated::check(disk, &setup.data_dir)?;
    let params = shard_params(setup, identity);
    let (wals, log, builder) = recover_and_verify(disk, setup, identity, &params)?;
    let configs = Vec::from_iter(params.iter().map(|shard| shard.wal.clone()));
    remove_shared_wal(disk, &configs).map_err(|error| {
        OpenError::from(WalError::io("removal", &shared_wal_path(&configs[0].directory))(error))
    })?;
    let mut recovered = in_parallel(params.iter().zip(wals), setup.recovery_threads, |(seed, wal)| {
        restore_cache(disk, &seed.wal, wal)
    })?;
    // Restoring a write cache reads the WAL again, but the metadata log is never cached and is already open.
    recovered[0].groups.remove(&RaftGroupId::METADATA);
    let snapshot = Arc::new(builder.current().clone());
    clean_up(disk, setup, &snapshot, &recovered)?;
    tracing::info!("recovered the WAL; opening the partitions, which takes longer after a crash");
    let (random, own_registration) = (SmallRng::seed_from_u64(params[0].seed), own_registration(&snapshot));
    let mut host = ControllerHost::new(log.state.clone(), log.applied, builder, own_registration, random);
    host.set_initial_users(setup.first_users.clone());
    host.set_freshness(setup.recency.clone());
    let mut metadata = Some(ControllerStartupState { log, host });
    let starts = params.into_iter().zip(recovered).map(|(seed, recovered)| ShardStart {
        seed,
        recovered,
        snapshot: snapshot.clone(),
        metadata: metadata.take(),
        peers: setup.peers.keys().copied().collect(),
    });
    Ok(starts.collect())
}

/// Runs a step of recovery for all shards, `threads` at a time, and returns the results in shard order.
fn in_parallel<T: Send>(
    mut shards: impl ExactSizeIterator<Item = T>,
    threads: usize,
    step: impl Fn(T) -> Result<Recovered, WalError> + Sync,
) -> Result<Vec<Recovered>, OpenError> {
    if threads <= 1 || shards.len() == 1 {
        return Ok(shards.map(step).collect::<Result<_, _>>()?);
    }
    let (mut recovered, step) = (Vec::with_capacity(shards.len()), &step);
    while shards.len() > 0 {
        std::thread::scope(|scope| {
            let handles: Vec<_> =
                shards.by_ref().take(threads).map(|shard| scope.spawn(move || step(shard))).collect();
            for thread in handles {
                recovered.push(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
            }
            Ok::<_, OpenError>(())
        })?;
    }
    Ok(recovered)
}

fn shard_params(setup: &DataSetup, identity: &Identity) -> Vec<ShardParams> {
    let budgets = Arc::new(Budgets::default());
    let params_for_shard = |number: u16| {
        let shard = ShardId(number);
        ShardParams {
            node: setup.node,
            shard,
            shard_count: identity.shards,
            limits: setup.limits.clone(),
            data_dir: setup.data_dir.clone(),
            wal: setup.wal.of_shard(&setup.data_dir, identity, shard),
            files: setup.files.clone(),
            budgets: budgets.clone(),
            // Derive a different seed for each shard from the node's seed.
            seed: setup.seed.wrapping_add(u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15)),
            wall_ms: setup.wall_ms,
            metrics: Arc::new(ShardMetrics::default()),
        }
    };
    (0..identity.shards).map(params_for_shard).collect()
}

/// Completes pending deletions, and moves aside any partition directory that is not a replica of this node
/// according to the local metadata. The local metadata may be behind the cluster's, but it covers every
/// directory that this node has created. That is because the node acts on a metadata entry only after its
/// disk records the entry as committed.
fn clean_up(
    disk: &dyn Disk,
    setup: &DataSetup,
    snapshot: &Snapshot,
    wals: &[Recovered],
) -> Result<(), StartError> {
    let mut local_partitions = BTreeSet::from([metadata_identity()]);
    let kept = completeness::kept_partitions(snapshot);
    local_partitions.extend(kept.map(|(topic, index, view)| partition_identity(topic, index, view.group)));
    // If a checkpoint refers to a directory, another topic id in it is corruption, and not a deleted topic's.
    let has_checkpoint = |partition: &&PartitionIdentity| {
        wals.iter()
            .find_map(|wal| wal.groups.get(&partition.group))
            .is_some_and(completeness::has_checkpointed_files)
    };
    let checkpointed_directories =
        local_partitions.iter().filter(has_checkpoint).map(PartitionIdentity::directory_name).collect();
    let report =
        sweep_except(disk, &setup.data_dir.join(PARTITIONS), &local_partitions, &checkpointed_directories)?;
    for path in &report.stray {
        tracing::warn!(path = %path.display(),
            "a directory that belongs to no replica of this node was renamed, and is never deleted"
        );
    }
    tracing::debug!(?report, "data directory tidied");
    Ok(())
}

#[doc(hidden)]
pub use crate::former::names::node_data::*;
