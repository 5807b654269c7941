//! Where clients log in, the metadata hold what passwords could be guessed from: the directories are for the node's
//! own user. Runs once, on the main thread, before anything else makes them.

use std::fs::DirBuilder;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};

use crate::config::server::ServerConfig;

/// Makes the directories that are missing; gives a warning for each that is there and open to everybody.
pub(super) fn make_directories(config: &ServerConfig) -> Vec<String> {
    if !config.security.listeners.values().any(|listener| listener.protocol.has_sasl()) {
        return Vec::new();
    }
    let mut warnings = Vec::new();
    for directory in std::iter::once(&config.data_dir).chain(&config.wal_dir) {
        // Taking its lock tells why it cannot be made.
        let _ = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        if directory.metadata().is_ok_and(|about| about.mode() & 0o001 != 0) {
            let path = directory.display();
            warnings.push(format!(
                "every user of this machine can read the hashes of passwords: chmod 700 {path}"
            ));
        }
    }
    warnings
}
