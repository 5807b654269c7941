//! Advisory locks between test processes and threads. The locks ensure that only one test builds a toolchain,
//! and that no other test runs during a performance measurement. The time for which a test holds the machine's lock is its
//! duration without the wait for other tests.

use std::fs::File;
use std::time::Instant;

use crate::{admission, paths, summary};

/// A lock that is held until dropped.
#[derive(Debug)]
pub struct Guard {
    // Closing the file releases the lock.
    _file: File,
    _permit: Option<admission::Permit>,
    _timer: Option<TestTimer>,
}

#[derive(Debug)]
struct TestTimer(Instant);

impl Drop for TestTimer {
    fn drop(&mut self) {
        summary::record_time(self.0.elapsed());
    }
}

/// Waits for the lock `name`. Each call opens the file separately, so the lock excludes other threads as well
/// as other processes.
#[must_use]
pub fn acquire(name: &str) -> Guard {
    lock_file(name, File::lock)
}

/// Takes the machine-wide lock exclusively. Use it in a test that puts the broker under load or that needs
/// responses within seconds. On two cores, two such tests running at once would make each other time out.
#[must_use]
pub fn machine_exclusive() -> Guard {
    let guard = lock_file("machine", File::lock);
    Guard { _timer: Some(TestTimer(Instant::now())), ..guard }
}

/// Takes the machine-wide lock in shared mode. Use it in a test whose programs are mostly idle. Such tests
/// run concurrently as far as the CPU time allows, but not with a test that holds [`machine_exclusive`].
#[must_use]
pub fn machine_shared() -> Guard {
    let (permit, guard) = (admission::wait(), lock_file("machine", File::lock_shared));
    Guard { _permit: Some(permit), _timer: Some(TestTimer(Instant::now())), ..guard }
}

fn lock_file(name: &str, lock: impl FnOnce(&File) -> std::io::Result<()>) -> Guard {
    let path = paths::clients_directory().join(format!("{name}.lock"));
    let file =
        File::create(&path).unwrap_or_else(|error| panic!("cannot create {}: {error}", path.display()));
    lock(&file).unwrap_or_else(|error| panic!("cannot lock {}: {error}", path.display()));
    Guard { _file: file, _permit: None, _timer: None }
}
