//! Keeps a restored topic's records from expiring because the new cluster has other defaults than the lost one. Pure.
//!
//! Invariant: a topic without an override of its own gets the lost cluster's default as an override, wherever the new
//! cluster's default differs.

use super::source::ClusterBackup;
use crate::config::layers::{ConfigMap, Source as ValueSource, topic_values_by_precedence};
use crate::config::tables::topic_config;
use crate::config::tiering::retention_defaults;

/// Returns whether a cluster-wide dynamic config sets the default of a topic config.
fn is_dynamic(cluster: &ClusterBackup, name: &str) -> bool {
    let chain = topic_config(name)
        .map(|definition| topic_values_by_precedence(definition, &ConfigMap::new(), &cluster.layers()));
    chain.unwrap_or_default().first().is_some_and(|value| value.source == ValueSource::DynamicDefault)
}

/// Returns the lost cluster's defaults. An older release did not save those of the node files, so retention then
/// counts as unlimited unless a dynamic config has set it.
pub(super) fn lost_cluster_defaults(lost_cluster: &ClusterBackup) -> ConfigMap {
    let mut defaults = lost_cluster.defaults.clone();
    if defaults.is_empty() {
        defaults.extend(["retention.ms", "retention.bytes"].map(|name| (name.to_owned(), "-1".to_owned())));
        defaults.extend(
            retention_defaults(&lost_cluster.layers())
                .into_iter()
                .filter(|(name, _)| is_dynamic(lost_cluster, name)),
        );
    }
    defaults.retain(|name, _| topic_config(name).is_ok());
    defaults
}

/// Returns the lost cluster's defaults that the new cluster will not have, even once the dynamic configs are restored.
pub(super) fn differing_defaults(lost_cluster: &ClusterBackup, new_cluster: &ClusterBackup) -> ConfigMap {
    let is_restored = |name: &str| is_dynamic(lost_cluster, name) && !is_dynamic(new_cluster, name);
    lost_cluster_defaults(lost_cluster)
        .into_iter()
        .filter(|(name, value)| new_cluster.defaults.get(name) != Some(value) && !is_restored(name))
        .collect()
}
