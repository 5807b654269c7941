//! Advisory locks between test processes and threads. They ensure that only one test builds a toolchain, and
//! that tests that measure performance have the machine to themselves.

use crate::paths;
use std::fs::File;

/// A lock that is held until dropped.
#[derive(Debug)]
pub struct Guard {
    // Closing the file releases the lock.
    _file: File,
}

/// Waits for the lock `name`. Each call opens the file separately, so the lock excludes other threads as well
/// as other processes.
#[must_use]
pub fn acquire(name: &str) -> Guard {
    hold(name, File::lock)
}

/// Takes the machine lock exclusively, for a test that loads the broker or relies on a response within
/// seconds. On two cores, two such tests running at once would make each other time out.
#[must_use]
pub fn alone() -> Guard {
    hold("machine", File::lock)
}

/// Takes the machine lock in shared mode, for a test whose programs mostly wait. Such tests run concurrently
/// with each other, but not with a test that holds [`alone`].
#[must_use]
pub fn beside_others() -> Guard {
    hold("machine", File::lock_shared)
}

fn hold(name: &str, lock: impl FnOnce(&File) -> std::io::Result<()>) -> Guard {
    let path = paths::clients().join(format!("{name}.lock"));
    let file =
        File::create(&path).unwrap_or_else(|error| panic!("cannot create {}: {error}", path.display()));
    lock(&file).unwrap_or_else(|error| panic!("cannot lock {}: {error}", path.display()));
    Guard { _file: file }
}
