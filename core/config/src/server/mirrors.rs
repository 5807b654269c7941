//! The `[mirrors.NAME]` tables of the node file: the clusters from which topics may be mirrored. Pure.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::settings::Settings;
use super::{ServerConfigError, file, parse_endpoint};

/// The valid keys of `[mirrors.NAME]`.
pub(super) const KEYS: [&str; 2] = ["bootstrap", "command_config"];

/// How to reach a source cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceConfig {
    /// Comma-separated addresses of some of its brokers.
    pub bootstrap: String,
    /// A client properties file with the TLS and SASL settings.
    pub command_config: Option<PathBuf>,
}

/// Reads only the sources from a node file, for a running node.
///
/// # Errors
/// If the file has a syntax error, an unknown key or an invalid source.
pub fn parse_mirror_sources(
    path: &str,
    text: &str,
) -> Result<BTreeMap<String, SourceConfig>, ServerConfigError> {
    let mut settings = Settings::default();
    file::read(path, text, &mut settings)?.into_iter().next().map_or(Ok(()), Err)?;
    settings.values.keys().try_for_each(|key| settings.check_key(key))?;
    settings.mirror_sources()
}

impl Settings {
    pub(super) fn mirror_sources(&self) -> Result<BTreeMap<String, SourceConfig>, ServerConfigError> {
        let mut sources = BTreeMap::new();
        for name in self.subtable_names("mirrors") {
            let [key, file_key] = KEYS.map(|key| format!("mirrors.{name}.{key}"));
            let invalid = |problem: String| Err(self.error(self.first_set_key(&key, &file_key), problem));
            let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            if !(1..=64).contains(&name.len()) || !name.bytes().all(is_name_byte) {
                return invalid(format!("[mirrors.{name}]: a name has 1 to 64 letters, digits, '-' and '_'"));
            }
            let Some(bootstrap) = self.text(&key) else {
                return invalid(format!("[mirrors.{name}] needs bootstrap = \"HOST:PORT\""));
            };
            if let Some(invalid_address) =
                bootstrap.split(',').find(|address| parse_endpoint(address).is_none())
            {
                // A URL may contain a password.
                let invalid_address = invalid_address.rsplit('@').next().unwrap_or_default().trim();
                return invalid(format!("{key}: '{invalid_address}' must be HOST:PORT, such as kafka1:9092"));
            }
            sources.insert(
                name,
                SourceConfig { bootstrap: bootstrap.to_owned(), command_config: self.path(&file_key) },
            );
        }
        Ok(sources)
    }
}

#[doc(hidden)]
pub use crate::former::server_mirrors::*;
