//! Restricts the data directories to the node's own user if a listener uses SASL, because the metadata then
//! contains hashes from which passwords could be guessed. Runs once on the main thread, before anything else
//! creates the directories.

use std::fs::DirBuilder;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};

use crate::config::server::ServerConfig;

/// Creates missing directories with mode 700. Returns a warning for each existing directory that all users
/// can access.
pub(super) fn create_directories(config: &ServerConfig) -> Vec<String> {
    if !config.security.listeners.values().any(|listener| listener.protocol.has_sasl()) {
        return Vec::new();
    }
    let mut warnings = Vec::new();
    for directory in std::iter::once(&config.data_dir).chain(&config.wal_dir) {
        // If this fails, the later attempt to lock the directory reports the reason.
        let _ = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        if directory.metadata().is_ok_and(|metadata| metadata.mode() & 0o001 != 0) {
            let path = directory.display();
            warnings.push(format!(
                "every user of this machine can read the password hashes: run chmod 700 {path}"
            ));
        }
    }
    warnings
}
