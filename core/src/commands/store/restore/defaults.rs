//! Keeps a restored topic's records from expiring because the new cluster has other defaults than the lost one. Pure.
//!
//! Invariant: a topic without an override of its own gets the lost cluster's default as an override, wherever the new
//! cluster's default differs.

use super::source::Source;
use crate::config::layers::{ConfigMap, Source as ValueSource, topic_chain};
use crate::config::tables::topic_config;
use crate::config::tiering::expiry_defaults;

/// Returns whether a cluster-wide dynamic config sets the default of a topic config.
fn is_dynamic(cluster: &Source, name: &str) -> bool {
    let chain =
        topic_config(name).map(|definition| topic_chain(definition, &ConfigMap::new(), &cluster.layers()));
    chain.unwrap_or_default().first().is_some_and(|value| value.source == ValueSource::DynamicDefault)
}

/// Returns the lost cluster's defaults. An older release did not save those of the node files, so retention then
/// counts as unlimited unless a dynamic config has set it.
pub(super) fn lost_cluster_defaults(lost: &Source) -> ConfigMap {
    let mut defaults = lost.defaults.clone();
    if defaults.is_empty() {
        defaults.extend(["retention.ms", "retention.bytes"].map(|name| (name.to_owned(), "-1".to_owned())));
        defaults
            .extend(expiry_defaults(&lost.layers()).into_iter().filter(|(name, _)| is_dynamic(lost, name)));
    }
    defaults.retain(|name, _| topic_config(name).is_ok());
    defaults
}

/// Returns the lost cluster's defaults that the new cluster will not have, even once the dynamic configs are restored.
pub(super) fn differing(lost: &Source, new: &Source) -> ConfigMap {
    let is_restored = |name: &str| is_dynamic(lost, name) && !is_dynamic(new, name);
    lost_cluster_defaults(lost)
        .into_iter()
        .filter(|(name, value)| new.defaults.get(name) != Some(value) && !is_restored(name))
        .collect()
}
