//! Keeps a mirror from compacting records by configs that the source had changed before it received them. A fetcher
//! holds such records back, and the sync thread of its node copies the configs.
//!
//! ORDER: the configs are read after the fetch, from the same broker, so they are at least as new as the records.
//! A cached result would let the first records after a change through, and no later fetch might reveal that.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_config::topic::is_compacting;
use chronik_core_metadata::controller::mirrors::{MirrorRequest, SourceTopic};
use chronik_core_metadata::mirror::SourceSettings;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_wal::types::RaftGroupId;

use super::Source;
use super::assigner::MirrorPartition;
use super::source::{Configs, SourceClient};
use super::topics::{discover_topics, fetch_verified_metadata};

const POLICY: &str = "cleanup.policy";
const MIN_LAG: &str = "min.compaction.lag.ms";
const DELETE_RETENTION: &str = "delete.retention.ms";

/// Takes the partitions for which the broker at `address` has just returned records. Returns those whose records
/// must not be appended yet, each with the reason. Sends no request unless a topic is compacted here.
pub(super) fn held_partitions(
    source: &Source,
    client: &mut SourceClient,
    address: &str,
    fetched: &[&MirrorPartition],
) -> BTreeMap<RaftGroupId, String> {
    let snapshot = source.local.snapshot();
    let compacted: BTreeMap<&str, _> = fetched
        .iter()
        .filter_map(|target| Some((&*target.topic, &snapshot.topic_by_id(&target.topic_id.0)?.config)))
        .filter(|(_, config)| config.cleanup_compact)
        .collect();
    let names: Vec<&str> = compacted.keys().copied().collect();
    let keys = [POLICY, MIN_LAG, DELETE_RETENTION];
    let described = client.describe_selected_configs(Some(address), &names, Some(keys.as_slice()));
    let mut reasons = BTreeMap::new();
    for (name, local) in compacted {
        let reason = match described.as_ref().and_then(|all| all.get(name).map(Result::as_ref).transpose()) {
            Ok(Some(configs)) => {
                let outdated =
                    outdated_config(configs, local.min_compaction_lag_ms, local.delete_retention_ms);
                let Some(config) = outdated else { continue };
                source.shared_status().outdated_topics.insert(name.to_owned());
                format!("the records wait until the source's new {config} is copied")
            }
            Err(error) => format!("the source's configs cannot be read: {error}"),
            Ok(None) => "the source sends no configs".to_owned(),
        };
        reasons.insert(name, reason);
    }
    fetched.iter().filter_map(|target| Some((target.group, reasons.get(&*target.topic)?.clone()))).collect()
}

/// Copies the configs of the topics whose records this node's fetchers hold back.
pub(super) fn copy_outdated_configs(
    source: &Source,
    client: &mut SourceClient,
    snapshot: &Snapshot,
    settings: &SourceSettings,
) -> Result<(), String> {
    let outdated = std::mem::take(&mut source.shared_status().outdated_topics);
    if outdated.is_empty() {
        return Ok(());
    }
    let names: BTreeSet<&str> = outdated.iter().map(String::as_str).collect();
    let source_metadata = fetch_verified_metadata(client, settings, Some(&names))?;
    let found = discover_topics(&source.name, client, &source_metadata, snapshot, &BTreeSet::new())?;
    let mut result = Ok(());
    for (topic, _) in found.topics {
        let request = MirrorRequest::Follow {
            source: source.name.clone(),
            revision: settings.revision,
            // Without partitions, the request cannot create a topic that has just been deleted here.
            topics: vec![SourceTopic { partitions: 0, ..topic }],
            is_last: false,
        };
        result = result.and(source.local.change_mirrors(&request));
    }
    result
}

/// Returns a config by which the source keeps more than a compacted topic with these values. A config that the
/// source does not report is never copied, so it is not compared.
fn outdated_config(configs: &Configs, min_lag_ms: i64, delete_retention_ms: u64) -> Option<&'static str> {
    if configs.get(POLICY).is_some_and(|(policy, _)| !is_compacting(policy)) {
        return Some(POLICY);
    }
    let source_ms = |name: &str| configs.get(name).and_then(|(value, _)| value.parse::<i128>().ok());
    [(MIN_LAG, i128::from(min_lag_ms)), (DELETE_RETENTION, i128::from(delete_retention_ms))]
        .into_iter()
        .find_map(|(name, local_ms)| (source_ms(name) > Some(local_ms)).then_some(name))
}
