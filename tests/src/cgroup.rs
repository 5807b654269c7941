//! A cgroup with a memory limit, for the processes of one test. It is a child of the test's own cgroup, and is
//! removed when dropped.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A cgroup that limits memory.
#[derive(Debug)]
pub struct MemoryLimit {
    directory: PathBuf,
}

impl MemoryLimit {
    /// Creates the cgroup. Returns `None` if permission is denied or the memory controller is not delegated.
    #[must_use]
    pub fn create(bytes: u64) -> Option<Self> {
        let own_cgroups = fs::read_to_string("/proc/self/cgroup").ok()?;
        let path_of =
            |controller: &str| own_cgroups.lines().find_map(|line| Some(line.split_once(controller)?.1));
        let (parent, file) = match path_of(":memory:/") {
            Some(path) => (Path::new("/sys/fs/cgroup/memory").join(path), "memory.limit_in_bytes"),
            None => (Path::new("/sys/fs/cgroup").join(path_of("0::/")?), "memory.max"),
        };
        let directory = parent.join(format!("chronik-test-{}", std::process::id()));
        fs::create_dir(&directory).ok()?;
        let limit = Self { directory };
        let mut file = File::options().write(true).open(limit.directory.join(file)).ok()?;
        file.write_all(bytes.to_string().as_bytes()).ok()?;
        Some(limit)
    }

    /// Makes the command's process start in this cgroup.
    pub fn apply(&self, command: &mut Command) {
        let members = self.directory.join("cgroup.procs");
        let mut members = File::options().write(true).open(members).expect("a cgroup lists its processes");
        // SAFETY: between fork and exec only write is called, on a descriptor that is already open.
        unsafe {
            command.pre_exec(move || members.write_all(b"0"));
        }
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        // This fails only if the cgroup still contains a process.
        let _ = fs::remove_dir(&self.directory);
    }
}
