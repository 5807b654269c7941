//! Finds all errors of a node's configuration, so that one run shows them together. Pure.
//!
//! Each key is first checked on its own. The checks that relate keys to each other then run without the invalid
//! keys.
//!
//! Invariant: no error is reported that merely follows from another one.

use super::settings::Settings;
use super::{Origin, ServerConfig, ServerConfigError};

/// The keys whose absence causes no error elsewhere.
const INDEPENDENT_KEYS: [&str; 15] = [
    "shards",
    "cores",
    "memory",
    "disk_reserve",
    "segment_pool",
    "runtime",
    "wal_dir",
    "log",
    "log_format",
    "bind.admin",
    "bind.console",
    "bind.registry",
    "console.read_only",
    "tls.links",
    "heartbeat_interval_ms",
];

/// Keys that [`Settings::build`] checks against others, and without which it can go on. An error in one key of a group
/// removes it with the later ones, whose limits depend on it.
const REMOVABLE_GROUPS: [&[&str]; 3] = [
    &["election_timeout_ms", "heartbeat_interval_ms"],
    &["replication_factor", "min_insync_replicas"],
    &["tls.links"],
];

/// Parts of the names of Kafka's configs that the security settings are built from.
const SECURITY_KEY_PARTS: [&str; 6] =
    ["ssl.", "sasl.", "listener.name.", "authoriz", "super.users", "allow.everyone"];

/// Returns whether other keys may be wrong only because this one is invalid.
fn has_dependents(key: &str) -> bool {
    match key.split_once('.') {
        _ if INDEPENDENT_KEYS.contains(&key) => false,
        Some(("kafka", name)) => SECURITY_KEY_PARTS.iter().any(|part| name.contains(part)),
        Some(("mirrors" | "store", _)) => false,
        // An unknown key outside any table is a typo of a key such as `node_id`.
        _ => true,
    }
}

impl Settings {
    /// Builds the configuration, or returns all its errors in the order of their lines.
    pub(super) fn build_or_collect_errors(mut self) -> Result<ServerConfig, Vec<ServerConfigError>> {
        let invalid: Vec<(String, ServerConfigError)> = self
            .values
            .keys()
            .filter_map(|key| Some((key.clone(), self.check_single_key(key).err()?)))
            .collect();
        let (keys, mut errors): (Vec<String>, Vec<ServerConfigError>) = invalid.into_iter().unzip();
        for table in ["store.", "mirrors."] {
            let checked = if table == "store." {
                self.object_store().map(drop)
            } else {
                self.mirror_sources().map(drop)
            };
            let has_invalid_key = keys.iter().any(|key| key.starts_with(table));
            if has_invalid_key || checked.is_err() {
                errors.extend(checked.err().filter(|_| !has_invalid_key));
                self.values.retain(|key, _| {
                    !key.starts_with(table)
                        && !key.ends_with(crate::tiering::REMOTE_LOG_STORAGE_SYSTEM_ENABLE)
                });
            }
        }
        keys.iter().for_each(|key| drop(self.values.remove(key)));
        if let Err(error) = self.timing() {
            self.remove_cause(&error);
            errors.push(error);
        }
        let mut can_build = !keys.iter().any(|key| has_dependents(key));
        while can_build {
            match self.build() {
                Ok(config) if errors.is_empty() => return Ok(config),
                Ok(_) => break,
                Err(error) => {
                    can_build = self.remove_cause(&error);
                    errors.push(error);
                }
            }
        }
        errors.dedup();
        errors.sort_by_key(|error| if let Origin::File(_, line) = error.origin { line } else { usize::MAX });
        Err(errors)
    }

    /// Removes the keys of [`REMOVABLE_GROUPS`] that an error invalidates. Returns whether there are any.
    fn remove_cause(&mut self, error: &ServerConfigError) -> bool {
        let is_cause = |key: &&str| self.values.get(*key).is_some_and(|(_, origin)| *origin == error.origin);
        let removed =
            REMOVABLE_GROUPS.iter().find_map(|group| Some(&group[group.iter().position(is_cause)?..]));
        removed.unwrap_or_default().iter().for_each(|key| drop(self.values.remove(*key)));
        removed.is_some()
    }
}
