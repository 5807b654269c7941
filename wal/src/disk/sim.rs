//! An in-memory disk that fails the way real disks do, deterministically from one seed.
//!
//! Used by tests and the simulator, never by a running server. It tracks the state that a process sees
//! separately from the state that survives a power failure:
//! - A written sector (512 bytes) is durable only after `fdatasync`. In a crash, each unsynced sector
//!   survives or is lost independently, so a write may be torn anywhere. The same applies to a file's length.
//! - Directory entries are durable only after `sync_dir`. In a crash, a prefix of the unsynced changes
//!   survives, as with a journal.
//! - [`SimDisk::crash_after`] stops the machine at a chosen step, so that a test can crash at every write
//!   boundary.
//!
//! Lock order: lock the disk's state before the contents of a file.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::sim_file::{Inode, SimFile};
use super::sim_names::{Namespace, NamespaceChange};
use super::{DirEntry, Disk, DiskFile, OpenMode};

/// The random faults to inject, in addition to those that a test triggers explicitly. Probabilities are per
/// call.
#[derive(Clone, Copy, Debug, Default)]
pub struct SimFaults {
    /// A read fails with EIO.
    pub read_error: f64,
    /// A write, or an allocation, fails with EIO.
    pub write_error: f64,
    /// An `fdatasync` or `sync_dir` fails with EIO, and nothing becomes durable.
    pub sync_error: f64,
    /// A call that needs a file descriptor fails with EMFILE.
    pub no_descriptor: f64,
    /// A read returns one flipped bit.
    pub bit_flip: f64,
    /// Total capacity for all files in bytes; `None` means unlimited.
    pub capacity: Option<u64>,
    /// Whether overwrites also consume space, as on btrfs. On a full disk, an overwrite then stores either
    /// nothing or only its first sectors.
    pub copy_on_write: bool,
    /// The longest virtual delay of one call, in microseconds; see [`SimDisk::take_latency_us`].
    pub latency_us_max: u64,
}

/// Number of times each fault was injected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SimCounts {
    /// Reads that failed with EIO.
    pub read_errors: u64,
    /// Writes that failed with EIO.
    pub write_errors: u64,
    /// Syncs that failed with EIO.
    pub sync_errors: u64,
    /// Calls that failed with EMFILE.
    pub no_descriptors: u64,
    /// Reads with a bit flipped.
    pub bit_flips: u64,
    /// Calls that failed because the disk was full.
    pub full: u64,
    /// Sectors lost in crashes.
    pub sectors_lost: u64,
    /// Directory changes lost in crashes.
    pub names_lost: u64,
}

/// Which unsynced writes and directory changes survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashPolicy {
    /// Nothing that was not synced.
    SyncedOnly,
    /// A random subset of the sectors and a random prefix of the directory changes, determined by the seed.
    Random,
    /// Everything: the process died, the machine did not.
    All,
}

pub(super) enum Step {
    Read,
    Write,
    Sync,
}

pub(super) struct State {
    pub(super) rng: SmallRng,
    pub(super) faults: SimFaults,
    pub(super) counts: SimCounts,
    namespace: Namespace,
    durable_namespace: Namespace,
    unsynced_changes: Vec<NamespaceChange>,
    /// Number of write steps so far: writes, syncs and directory changes.
    steps: u64,
    /// The step during which the machine crashes.
    crash_at: Option<u64>,
    crashed: bool,
    latency_us: u64,
}

impl State {
    /// Counts a call, advances virtual time and decides whether the call fails.
    pub(super) fn step(&mut self, step: &Step) -> io::Result<()> {
        if self.crashed {
            return Err(io::Error::other("the simulated machine has crashed"));
        }
        if self.faults.latency_us_max > 0 {
            self.latency_us += self.rng.random_range(0..=self.faults.latency_us_max);
        }
        let probability = match step {
            Step::Read => self.faults.read_error,
            Step::Write => self.faults.write_error,
            Step::Sync => self.faults.sync_error,
        };
        if !matches!(step, Step::Read) {
            self.steps += 1;
            self.crashed = self.crash_at.is_some_and(|at| self.steps >= at);
        }
        if probability > 0.0 && self.rng.random_bool(probability) {
            match step {
                Step::Read => self.counts.read_errors += 1,
                Step::Write => self.counts.write_errors += 1,
                Step::Sync => self.counts.sync_errors += 1,
            }
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        Ok(())
    }

    /// Returns an error if the machine crashed during this step. Called after the step's effects are recorded
    /// as unsynced.
    pub(super) fn check_not_crashed(&self) -> io::Result<()> {
        if self.crashed { Err(io::Error::other("the simulated machine has crashed")) } else { Ok(()) }
    }

    /// Simulates allocating a file descriptor, for calls that open a file or a directory.
    fn maybe_inject_emfile(&mut self) -> io::Result<()> {
        let probability = self.faults.no_descriptor;
        if probability > 0.0 && self.rng.random_bool(probability) {
            self.counts.no_descriptors += 1;
            return Err(io::Error::from_raw_os_error(libc::EMFILE));
        }
        Ok(())
    }

    /// Refuses growth beyond the capacity.
    pub(super) fn check_space(&mut self, growth: u64) -> io::Result<()> {
        let Some(capacity) = self.faults.capacity else { return Ok(()) };
        if growth == 0 || self.used_bytes() + growth <= capacity {
            return Ok(());
        }
        self.counts.full += 1;
        Err(io::Error::from_raw_os_error(libc::ENOSPC))
    }

    fn used_bytes(&self) -> u64 {
        self.namespace.files.values().map(|inode| inode.lock().allocated_bytes() as u64).sum()
    }

    fn apply_namespace_change(&mut self, change: NamespaceChange) -> io::Result<()> {
        self.step(&Step::Write)?;
        self.namespace.apply(&change);
        self.unsynced_changes.push(change);
        self.check_not_crashed()
    }
}

/// The simulated disk. Clones share it.
#[derive(Clone)]
pub struct SimDisk {
    pub(super) state: Arc<Mutex<State>>,
}

impl SimDisk {
    /// An empty disk without faults.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self::with_namespace(SmallRng::seed_from_u64(seed), Namespace::default())
    }

    fn with_namespace(rng: SmallRng, names: Namespace) -> Self {
        let state = State {
            rng,
            faults: SimFaults::default(),
            counts: SimCounts::default(),
            durable_namespace: names.clone(),
            namespace: names,
            unsynced_changes: Vec::new(),
            steps: 0,
            crash_at: None,
            crashed: false,
            latency_us: 0,
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Sets the faults to inject in subsequent calls.
    pub fn set_faults(&self, faults: SimFaults) {
        self.lock().faults = faults;
    }

    /// Returns how often each fault was injected, including the faults before earlier crashes of this disk.
    #[must_use]
    pub fn counts(&self) -> SimCounts {
        self.lock().counts
    }

    /// Returns the number of write steps so far: writes, syncs, allocations and directory changes.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.lock().steps
    }

    /// Crashes the machine during the `count`-th write step from now (1 is the next one). That step counts as
    /// started but not synced, and every later call fails. [`SimDisk::crash`] then returns the surviving
    /// disk.
    pub fn crash_after(&self, count: u64) {
        let mut state = self.lock();
        state.crash_at = Some(state.steps + count);
    }

    /// Whether the step set by [`SimDisk::crash_after`] was reached.
    #[must_use]
    pub fn has_crashed(&self) -> bool {
        self.lock().crashed
    }

    /// Returns the disk as the next startup would find it. `self` is unchanged, but its open handles must not
    /// be used afterwards.
    #[must_use]
    pub fn crash(&self, crash_policy: CrashPolicy) -> SimDisk {
        let mut state = self.lock();
        let surviving_changes = match crash_policy {
            CrashPolicy::SyncedOnly => 0,
            CrashPolicy::All => state.unsynced_changes.len(),
            CrashPolicy::Random => {
                let count = state.unsynced_changes.len();
                state.rng.random_range(0..=count)
            }
        };
        let mut names = state.durable_namespace.clone();
        for change in &state.unsynced_changes[..surviving_changes] {
            names.apply(change);
        }
        let mut counts = state.counts;
        counts.names_lost += (state.unsynced_changes.len() - surviving_changes) as u64;
        let mut files = BTreeMap::new();
        for (path, inode) in &names.files {
            let (survivor, lost) = inode.crash(crash_policy, &mut state.rng);
            counts.sectors_lost += lost;
            files.insert(path.clone(), Arc::new(survivor));
        }
        let seed = state.rng.random();
        let disk = Self::with_namespace(
            SmallRng::seed_from_u64(seed),
            Namespace { files, directories: names.directories },
        );
        disk.lock().counts = counts;
        disk
    }

    /// Makes the disk usable again after a crash triggered by [`SimDisk::crash_after`]. All writes are kept,
    /// but none is synced. This simulates a process crash: a later power failure still loses whatever was
    /// never synced.
    pub fn restart_process(&self) {
        let mut state = self.lock();
        state.crashed = false;
        state.crash_at = None;
    }

    /// The names of all files, sorted.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        self.lock().namespace.files.keys().cloned().collect()
    }

    /// Returns the number of bytes that all files occupy.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.lock().used_bytes()
    }

    /// Returns the virtual time spent in disk calls since the previous call to this method, in microseconds.
    #[must_use]
    pub fn take_latency_us(&self) -> u64 {
        std::mem::take(&mut self.lock().latency_us)
    }

    /// Durably flips one stored bit of a file.
    ///
    /// # Panics
    /// If the byte does not exist.
    pub fn flip_bit(&self, path: &Path, position: u64, bit: u8) {
        let inode = Arc::clone(&self.lock().namespace.files[path]);
        let mut content = inode.lock();
        let position = usize::try_from(position).expect("a position in memory");
        content.data[position] ^= 1 << bit;
    }

    /// The contents of a file as the process sees them.
    #[must_use]
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        let inode = Arc::clone(self.lock().namespace.files.get(path)?);
        let content = inode.lock();
        Some(content.data.clone())
    }

    /// Durably creates a file with these contents, bypassing fault injection.
    pub fn put_file(&self, path: &Path, contents: Vec<u8>) {
        let mut state = self.lock();
        let inode = Arc::new(Inode::of(contents));
        for directory in path.ancestors().skip(1).filter(|name| !name.as_os_str().is_empty()) {
            state.namespace.directories.insert(directory.to_path_buf());
            state.durable_namespace.directories.insert(directory.to_path_buf());
        }
        state.namespace.files.insert(path.to_path_buf(), Arc::clone(&inode));
        state.durable_namespace.files.insert(path.to_path_buf(), inode);
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.lock();
        state.maybe_inject_emfile()?;
        let existing_inode = state.namespace.files.get(path).cloned();
        let inode = match (existing_inode, mode) {
            (Some(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Some(inode), _) => {
                state.step(&Step::Read)?;
                inode
            }
            (None, OpenMode::Read) => return Err(io::ErrorKind::NotFound.into()),
            (None, OpenMode::ReadWrite | OpenMode::CreateNew) => {
                let parent = path.parent().unwrap_or(Path::new(""));
                if !parent.as_os_str().is_empty() && !state.namespace.directories.contains(parent) {
                    return Err(io::ErrorKind::NotFound.into());
                }
                let inode = Arc::new(Inode::of(Vec::new()));
                state.apply_namespace_change(NamespaceChange::Put(path.to_path_buf(), Arc::clone(&inode)))?;
                inode
            }
        };
        Ok(Arc::new(SimFile { disk: self.clone(), inode, writable: mode != OpenMode::Read }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        let missing: Vec<PathBuf> = path
            .ancestors()
            .filter(|name| !name.as_os_str().is_empty() && !state.namespace.directories.contains(*name))
            .map(Path::to_path_buf)
            .collect();
        for directory in missing.into_iter().rev() {
            state.apply_namespace_change(NamespaceChange::MakeDir(directory))?;
        }
        Ok(())
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut state = self.lock();
        state.maybe_inject_emfile()?;
        state.step(&Step::Read)?;
        if !state.namespace.directories.contains(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let entry = |name: &PathBuf, is_dir| {
            let is_child = name.parent() == Some(path);
            is_child.then(|| DirEntry {
                name: name.file_name().unwrap_or_default().to_string_lossy().into_owned(),
                is_dir,
            })
        };
        let files = state.namespace.files.keys().filter_map(|name| entry(name, false));
        let directories = state.namespace.directories.iter().filter_map(|name| entry(name, true));
        let mut entries: Vec<_> = files.chain(directories).collect();
        entries.sort();
        Ok(entries)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock();
        if !state.namespace.contains(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        if state.namespace.directories.contains(to) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        state.apply_namespace_change(NamespaceChange::Rename(from.to_path_buf(), to.to_path_buf()))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        if !state.namespace.files.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.apply_namespace_change(NamespaceChange::Remove(path.to_path_buf()))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.maybe_inject_emfile()?;
        if !state.namespace.directories.contains(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.apply_namespace_change(NamespaceChange::Remove(path.to_path_buf()))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.maybe_inject_emfile()?;
        state.step(&Step::Sync)?;
        state.check_not_crashed()?;
        let synced_count =
            state.unsynced_changes.iter().rposition(|change| change.touches(path)).map_or(0, |last| last + 1);
        let changes: Vec<NamespaceChange> = state.unsynced_changes.drain(..synced_count).collect();
        for change in &changes {
            state.durable_namespace.apply(change);
        }
        Ok(())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let mut state = self.lock();
        state.step(&Step::Read)?;
        Ok(state.namespace.contains(path))
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        let mut state = self.lock();
        state.step(&Step::Read)?;
        let inode = state.namespace.files.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(inode.lock().data.len() as u64)
    }

    fn free_space(&self, _path: &Path) -> io::Result<u64> {
        let mut state = self.lock();
        state.step(&Step::Read)?;
        let used = state.used_bytes();
        Ok(state.faults.capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(used)))
    }
}

#[doc(hidden)]
pub use crate::former::disk_sim::*;
