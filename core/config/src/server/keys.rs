//! Rejects unknown keys. An unknown key is probably a typo, and the node would otherwise start without the
//! intended setting.

use super::settings::{Settings, reject};
use super::{ServerConfigError, mirrors};
use crate::cli::SETTINGS;
use crate::suggest::nearest;

/// The valid keys of `[listeners.NAME]`.
const LISTENER_KEYS: [&str; 11] = [
    "bind",
    "advertise",
    "security_protocol",
    "sasl_mechanisms",
    "allow_plain_without_tls",
    "ssl_client_auth",
    "ssl_principal_mapping_rules",
    "certificate",
    "key",
    "trusted",
    "revoked",
];

impl Settings {
    /// Rejects a key that is unknown, suggesting the most similar known key.
    pub(super) fn check_key(&self, key: &str) -> Result<(), ServerConfigError> {
        let (value, origin) = &self.values[key];
        let is_known = match key.split('.').collect::<Vec<_>>()[..] {
            ["kafka", ..] => true,
            ["listeners", _, listener_key] => LISTENER_KEYS.contains(&listener_key),
            ["mirrors", _, source_key] => mirrors::KEYS.contains(&source_key),
            ["peers", _, "kafka" | "raft"] => true,
            // This key records that the `[authorization]` table exists. The table enables ACLs even when
            // it is empty.
            ["authorization"] if value.is_empty() => true,
            ["authorization"] => {
                let problem = "authorization is a table: write [authorization] on a line of its own";
                return reject(origin.clone(), problem.to_owned());
            }
            _ => SETTINGS.iter().any(|setting| setting.key == key),
        };
        if !is_known {
            return reject(origin.clone(), format!("unknown key {key}{}", hint(key)));
        }
        Ok(())
    }
}

/// Returns a hint with the most similar key, or else with all valid keys of the table.
fn hint(key: &str) -> String {
    if key.starts_with("mirrors.") {
        return format!("; a source is a table [mirrors.NAME] with the keys {}", mirrors::KEYS.join(" and "));
    }
    let listener = key.strip_prefix("listeners.").and_then(|rest| rest.split_once('.'));
    let (table, key_name) = match listener {
        Some((name, key_name)) => (format!("listeners.{name}"), key_name),
        None => {
            key.split_once('.').map_or((String::new(), key), |(table, key_name)| (table.to_owned(), key_name))
        }
    };
    let table_keys: Vec<&str> = match listener {
        Some(_) => LISTENER_KEYS.to_vec(),
        None => SETTINGS
            .iter()
            .filter_map(|setting| setting.key.strip_prefix(&table)?.strip_prefix('.'))
            .collect(),
    };
    if !table_keys.is_empty() {
        return match nearest(key_name, table_keys.iter().copied()) {
            Some(suggestion) => format!("; did you mean {table}.{suggestion}?"),
            None => format!("; valid keys of [{table}] are {}", table_keys.join(", ")),
        };
    }
    let others = [
        "kafka",
        "listeners.NAME.bind",
        "listeners.NAME.advertise",
        "peers",
        "authorization",
        "mirrors.NAME.bootstrap",
    ];
    let known = SETTINGS.iter().map(|setting| setting.key).chain(others);
    nearest(key, known).map(|suggestion| format!("; did you mean {suggestion}?")).unwrap_or_default()
}
