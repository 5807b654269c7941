//! A small loop-mounted file system (usually ext4) that one test can safely fill or make read-only. Mounting
//! requires root.

use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::{paths, toolchain};

/// The smallest unit of allocation, in KiB.
const FILE_SYSTEM_BLOCK_KIB: u64 = 4;

/// A mounted file system; unmounted when dropped.
#[derive(Debug)]
pub struct LoopDisk {
    directory: TempDir,
}

impl LoopDisk {
    /// Creates and mounts an ext4 file system with a size of `mebibytes` MiB. Prints a note and returns
    /// `None` if the process is not root.
    #[must_use]
    pub fn mount(mebibytes: u64) -> Option<Self> {
        Self::mount_with(mebibytes, Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]))
    }

    /// Like `mount`, with space for only about this many files.
    #[must_use]
    pub fn mount_with_inodes(mebibytes: u64, count: u32) -> Option<Self> {
        Self::mount_with(
            mebibytes,
            Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0", "-N", &count.to_string()]),
        )
    }

    /// Like `mount`, but with btrfs. Prints a note and returns `None` if btrfs is not available.
    #[must_use]
    pub fn mount_btrfs(mebibytes: u64) -> Option<Self> {
        let has_tools = Command::new("mkfs.btrfs").arg("--version").output().is_ok();
        let file_systems = std::fs::read_to_string("/proc/filesystems").unwrap_or_default();
        if !has_tools || !file_systems.contains("btrfs") {
            crate::summary::record_skip("no btrfs on this machine");
            return None;
        }
        Self::mount_with(mebibytes, Command::new("mkfs.btrfs").args(["-q", "-f"]))
    }

    fn mount_with(mebibytes: u64, mkfs: &mut Command) -> Option<Self> {
        toolchain::assert_test_is_ignored("root");
        // SAFETY: geteuid has no preconditions and only reads this process's user id.
        if unsafe { libc::geteuid() } != 0 {
            crate::summary::record_skip("only root can mount a small file system to fill");
            return None;
        }
        let directory = paths::scratch("loopdisk");
        let image = directory.path().join("image");
        std::fs::create_dir(directory.path().join("mount")).expect("the mount point can be created");
        let file = std::fs::File::create(&image).expect("the image can be created");
        file.set_len(mebibytes << 20).expect("the image can be sized");
        run(mkfs.arg(&image));
        let disk = Self { directory };
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(disk.path()));
        Some(disk)
    }

    /// Returns the mount point.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.directory.path().join("mount")
    }

    /// Remounts the file system read-only or writable.
    pub fn set_read_only(&self, read_only: bool) {
        let mode = if read_only { "remount,ro" } else { "remount,rw" };
        run(Command::new("mount").args(["-o", mode]).arg(self.path()));
    }

    /// Makes every write hang until the result is dropped. A process that waits for it cannot be killed.
    #[must_use]
    pub fn freeze(&self) -> impl Sized {
        run(Command::new("fsfreeze").arg("--freeze").arg(self.path()));
        FreezeGuard(self.path())
    }

    /// Fills the file system with one file, leaving `free_kib_target` free. Returns the file's path; deleting the
    /// file frees the space.
    ///
    /// A broker may allocate space concurrently, so the free space is read again before each allocation, and
    /// an allocation that does not fit is retried with a smaller size.
    #[must_use]
    pub fn fill(&self, free_kib_target: u64) -> PathBuf {
        let path = self.path().join("filler");
        let filler = std::fs::File::create(&path).expect("the filler file can be created");
        let (mut length, mut chunk_kib_max) = (0, u64::MAX);
        loop {
            let chunk_kib = free_kib(&self.path()).saturating_sub(free_kib_target).min(chunk_kib_max);
            if chunk_kib < FILE_SYSTEM_BLOCK_KIB {
                return path;
            }
            match allocate(&filler, length, chunk_kib << 10) {
                Ok(()) => length += chunk_kib << 10,
                Err(error) if error.raw_os_error() == Some(libc::ENOSPC) => chunk_kib_max = chunk_kib / 2,
                Err(error) => panic!("{}: {error}", path.display()),
            }
        }
    }
}

struct FreezeGuard(PathBuf);

impl Drop for FreezeGuard {
    fn drop(&mut self) {
        let _ = Command::new("fsfreeze").arg("--unfreeze").arg(&self.0).status();
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // A lazy unmount succeeds even if a broker that is being killed still has files open.
        let _ = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}

/// Allocates `bytes` for the file starting at `offset`. On failure, the blocks already allocated stay with
/// the file.
fn allocate(file: &std::fs::File, offset: u64, bytes: u64) -> std::io::Result<()> {
    let off_t = |value: u64| libc::off_t::try_from(value).expect("an offset within a small disk");
    // SAFETY: the descriptor is open for the duration of the call, and the call accesses no memory of this
    // process.
    let result = unsafe { libc::fallocate(file.as_raw_fd(), 0, off_t(offset), off_t(bytes)) };
    if result == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
}

/// Returns the free space of the file system that holds `path`.
#[must_use]
pub fn free_kib(path: &Path) -> u64 {
    let output = Command::new("df").args(["--output=avail", "-k"]).arg(path).output().expect("df starts");
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines()
        .nth(1)
        .and_then(|line| line.trim().parse().ok())
        .unwrap_or_else(|| panic!("unexpected output from df: {text}"))
}

fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
