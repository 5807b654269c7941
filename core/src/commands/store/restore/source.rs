//! Finds the lost cluster's directory, and reads its backups of metadata and committed offsets.
//!
//! A corrupt backup is replaced by the one before it. A backup of a newer format is an error, because the
//! one before it may be much older.

use std::collections::BTreeMap;

use chronik_core_cli::cluster::Failure;
use chronik_net::rt::clock;
use chronik_wal::tiered::{Backup, FormatError, backup_order, layout};
use chronik_wal_remote::StoreUrl;

use super::report::age;
use crate::commands::store::bucket::Bucket;
use crate::commands::store::workers;
use crate::config::layers::{BrokerLayers, ConfigMap};
use crate::config::tiering::RESTORE_GRACE;
use crate::coordinator::records::{OffsetAndMetadata, RecordKey};
use crate::metadata::image;
use crate::metadata::names::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use crate::metadata::state::MetadataState;

/// Maximum size of a backup. The metadata is limited to much less.
const BACKUP_BYTES_MAX: u64 = 1 << 30;

/// Maximum size of a cluster id.
const CLUSTER_ID_BYTES_MAX: u64 = 64;

/// The lost cluster.
pub(super) struct ClusterBackup {
    pub(super) cluster_id: String,
    pub(super) state: MetadataState,
    /// The time of the metadata backup.
    pub(super) wall_ms: i64,
    /// A line for each backup that could not be used.
    pub(super) backup_errors: Vec<String>,
    /// The cluster's defaults of the topic configs that decide when records expire. Empty in an older release's backup.
    pub(super) defaults: ConfigMap,
    /// The clusters of earlier restores that have taken this one over, one after the other.
    pub(super) successors: Vec<String>,
}

/// The committed offsets of the lost cluster.
#[derive(Default)]
pub(super) struct Offsets {
    /// Each offset, and whether it may have been committed in a transaction.
    pub(super) records: Vec<(RecordKey, OffsetAndMetadata, bool)>,
    /// The time of the newest backup.
    pub(super) wall_ms: Option<i64>,
}

impl ClusterBackup {
    /// Finds the cluster that `--from` names.
    pub(super) fn find(bucket: &Bucket, from: &str) -> Result<Self, Failure> {
        let (url, own_cluster_id) = (&bucket.node_store.url, &bucket.node_store.cluster_id);
        let from = StoreUrl::parse(&chronik_text::path::expand_home(from).to_string_lossy())
            .map_err(|reason| Failure::Refused(format!("--from {reason}")))?
            .to_string();
        if from == *url {
            return Self::find_sole_cluster(bucket);
        }
        let Some(cluster) =
            from.strip_prefix(url).and_then(|rest| rest.strip_prefix('/')).filter(|id| !id.contains('/'))
        else {
            return Err(Failure::Refused(format!(
                "--from is {from}, but this cluster's store is {url}; the objects stay where they are, so start the new \
                 cluster with the store.url of the lost one"
            )));
        };
        if cluster == own_cluster_id {
            return Err(bucket.store_error(&format!(
                "{cluster} is this cluster; restore into a new cluster with empty data directories"
            )));
        }
        let mut source = Self::read(bucket, cluster)?.ok_or_else(|| {
            bucket.store_error(&format!("it has no metadata backup of a cluster {cluster}"))
        })?;
        while let Some(successor) =
            successor(bucket, source.successors.last().map_or(cluster, String::as_str))?
                .filter(|successor| successor != cluster && !source.successors.contains(successor))
        {
            if !is_in_grace_period(bucket, &successor)? {
                return Err(bucket.store_error(&format!(
                    "cluster {cluster} was taken over by cluster {successor}, which may have deleted its objects \
                     since; restore from {url}/{successor}"
                )));
            }
            source.successors.push(successor);
        }
        Ok(source)
    }

    /// Returns the cluster-wide dynamic configs.
    pub(super) fn layers(&self) -> BrokerLayers {
        BrokerLayers { cluster: self.state.cluster_configs().clone(), ..BrokerLayers::default() }
    }

    /// Returns a broker config as the cluster had it, including the value in its node files if the backup has that.
    pub(super) fn numeric_config(&self, name: &'static str) -> i64 {
        self.defaults
            .get(name)
            .cloned()
            .or_else(|| self.layers().effective(name))
            .and_then(|value| value.parse().ok())
            .unwrap_or(i64::MAX)
    }

    pub(super) fn has_transactions(&self) -> bool {
        self.state.topic(TRANSACTION_STATE).is_some()
    }

    /// Finds the only other cluster in the store that has topics and was not taken over.
    fn find_sole_cluster(bucket: &Bucket) -> Result<Self, Failure> {
        let mut found = Vec::new();
        for cluster in bucket.directories("")?.iter().filter(|id| **id != bucket.node_store.cluster_id) {
            if successor(bucket, cluster)?.is_none() {
                found.extend(Self::read(bucket, cluster)?);
            }
        }
        let topics =
            |source: &Self| source.state.topics().values().filter(|topic| !topic.is_internal()).count();
        if found.iter().any(|source| topics(source) > 0) {
            found.retain(|source| topics(source) > 0);
        }
        if found.len() <= 1 {
            return found
                .pop()
                .ok_or_else(|| bucket.store_error("it has no metadata backup of another cluster"));
        }
        let line = |source: &Self| {
            let (url, changed) = (&bucket.node_store.url, age(clock::wall_ms(), source.wall_ms));
            format!("{url}/{} ({} topics, changed {changed})", source.cluster_id, topics(source))
        };
        let choices: Vec<String> = found.iter().map(line).collect();
        Err(Failure::Refused(format!(
            "the store has several clusters; pass one of these as --from: {}",
            choices.join(", ")
        )))
    }

    pub(super) fn read(bucket: &Bucket, cluster: &str) -> Result<Option<Self>, Failure> {
        let (directory, mut backup_errors) = (format!("{cluster}/{}", layout::METADATA), Vec::new());
        let Some(backup) =
            read_newest_backup(bucket, &directory, bucket.list(&directory)?, &mut backup_errors)?
        else {
            return if backup_errors.is_empty() {
                Ok(None)
            } else {
                Err(bucket.store_error(&backup_errors.join("; ")))
            };
        };
        let state = image::decode(backup.parts.first().map_or(&[], |part| part))
            .map_err(|error| bucket.store_error(&format!("{directory}: {error}")))?;
        let lines = String::from_utf8_lossy(backup.parts.get(1).map_or(&[], |part| part));
        let defaults = lines
            .lines()
            .filter_map(|line| line.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        Ok(Some(Self {
            cluster_id: cluster.to_owned(),
            state,
            wall_ms: backup.wall_ms,
            backup_errors,
            defaults,
            successors: Vec::new(),
        }))
    }

    /// Reads the newest backup of each partition of `__consumer_offsets`.
    pub(super) fn read_offsets(&mut self, bucket: &Bucket) -> Result<Offsets, Failure> {
        let directory = format!("{}/{}", self.cluster_id, layout::OFFSETS);
        let mut partitions: BTreeMap<String, Vec<(String, u64)>> = BTreeMap::new();
        // Without the topic, the only backups of this history are those that are newer than the metadata's.
        let metadata = bucket.list(&format!("{}/{}", self.cluster_id, layout::METADATA))?;
        let generation = |name: &str| layout::parse_backup(name).map_or(0, |id| id.generation());
        let min_generation = metadata
            .iter()
            .map(|(name, _)| generation(name))
            .max()
            .filter(|_| self.state.topic(CONSUMER_OFFSETS).is_none());
        for (name, bytes) in
            bucket.list(&directory)?.into_iter().filter(|(name, _)| Some(generation(name)) >= min_generation)
        {
            partitions
                .entry(name.split('/').next().unwrap_or_default().to_owned())
                .or_default()
                .push((name, bytes));
        }
        let read = |(): &mut (), names: &Vec<(String, u64)>| {
            let mut backup_errors = Vec::new();
            Ok((read_newest_backup(bucket, &directory, names.clone(), &mut backup_errors)?, backup_errors))
        };
        let mut offsets = Offsets::default();
        for (backup, backup_errors) in workers::for_each(
            "reading backups of offsets",
            &Vec::from_iter(partitions.into_values()),
            || (),
            read,
        )? {
            self.backup_errors.extend(backup_errors);
            let Some(backup) = backup else { continue };
            offsets.wall_ms = offsets.wall_ms.max(Some(backup.wall_ms));
            let (records, flags) = backup.parts.as_chunks::<2>();
            for (number, record) in records.iter().enumerate() {
                let is_transactional =
                    flags.first().map_or(self.has_transactions(), |flags| flags.get(number) != Some(&0));
                let decoded = RecordKey::decode(&record[0])
                    .and_then(|key| Ok((key, OffsetAndMetadata::decode(&record[1])?, is_transactional)));
                offsets
                    .records
                    .push(decoded.map_err(|error| bucket.store_error(&format!("{directory}: {error}")))?);
            }
        }
        Ok(offsets)
    }
}

/// Returns the cluster that has taken over `cluster`, unless that is this one.
fn successor(bucket: &Bucket, cluster: &str) -> Result<Option<String>, Failure> {
    let path = format!("{cluster}/{}", layout::TAKEN_OVER);
    let Some(bytes) = bucket.size(&path)? else { return Ok(None) };
    let successor =
        String::from_utf8_lossy(&bucket.read(&path, 0..bytes.min(CLUSTER_ID_BYTES_MAX))?).into_owned();
    Ok(Some(successor).filter(|successor| *successor != bucket.node_store.cluster_id))
}

/// Returns whether a restored cluster has not begun to delete the objects that it has taken over.
fn is_in_grace_period(bucket: &Bucket, cluster: &str) -> Result<bool, Failure> {
    let path = format!("{cluster}/{}", layout::RESTORED);
    let Some(bytes) = bucket.size(&path)? else {
        // The operator may have removed the directory of a failed attempt.
        return Ok(bucket.size(&format!("{cluster}/{}", layout::IDENTITY))?.is_none());
    };
    let restored_ms = Backup::decode(&bucket.read(&path, 0..bytes.min(BACKUP_BYTES_MAX))?)
        .map_or(i64::MAX, |restore| restore.wall_ms);
    let grace_ms =
        ClusterBackup::read(bucket, cluster)?.map_or(i64::MAX, |source| source.numeric_config(RESTORE_GRACE));
    Ok(clock::wall_ms() < restored_ms.saturating_add(grace_ms))
}

/// Reads the newest valid backup among `names`, and adds a line to `backup_errors` for each newer one.
fn read_newest_backup(
    bucket: &Bucket,
    directory: &str,
    mut names: Vec<(String, u64)>,
    backup_errors: &mut Vec<String>,
) -> Result<Option<Backup>, Failure> {
    let ids: Vec<_> = names.iter().filter_map(|(name, _)| layout::parse_backup(name)).collect();
    names.sort_by_cached_key(|(name, _)| {
        layout::parse_backup(name).map(|id| backup_order(id, ids.iter().copied()))
    });
    for (name, bytes) in names.iter().rev() {
        let path = format!("{directory}/{name}");
        match Backup::decode(&bucket.read(&path, 0..BACKUP_BYTES_MAX.min(*bytes))?) {
            Ok(backup) => return Ok(Some(backup)),
            Err(error @ FormatError::Level(_)) => return Err(bucket.store_error(&format!("{path}: {error}"))),
            Err(error) => backup_errors.push(format!("the backup {path} cannot be used: {error}")),
        }
    }
    Ok(None)
}
