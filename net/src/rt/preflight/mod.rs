//! Start-up checks. Each failure is reported in one line that states the problem and the fix.
//!
//! The checks run once on the main thread, before any shard exists. Each is a separate function, so that it
//! can be tested on its own.

use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::executor::Runtime;

/// The oldest upstream kernel that has all required features.
pub const KERNEL_MIN: (u32, u32) = (5, 14);
/// Minimum locked memory limit, in bytes. glommio refuses to start with a lower limit.
pub const MEMLOCK_MIN_BYTES: u64 = 512 << 10;
/// Alignment and size of the O_DIRECT probe, matching WAL writes.
const PROBE_BYTES: usize = 4_096;

/// The reason why this machine cannot run the server. Each message includes the fix.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum PreflightError {
    #[error("kernel {found} is too old: chronik needs MADV_POPULATE_READ, as in Linux {}.{} or newer", KERNEL_MIN.0, KERNEL_MIN.1)]
    Kernel { found: String },
    #[error(
        "io_uring is switched off on this machine (kernel.io_uring_disabled = {value}): run `sysctl kernel.io_uring_disabled=0`"
    )]
    UringDisabled { value: String },
    #[error(
        "io_uring is forbidden to this process ({source}): allow io_uring_setup, io_uring_enter and io_uring_register in the seccomp profile (docker: --security-opt seccomp=unconfined)"
    )]
    UringForbidden { source: io::Error },
    #[error(
        "this kernel has no io_uring ({source}): use a kernel built with CONFIG_IO_URING, or allow \
         io_uring_setup in the seccomp profile"
    )]
    UringMissing { source: io::Error },
    #[error(
        "an io_uring cannot be set up ({source}): raise the memlock limit with `ulimit -l unlimited`, or LimitMEMLOCK=infinity in the unit file"
    )]
    UringSetup { source: io::Error },
    #[error(
        "the memlock limit is {limit_bytes} bytes, but {MEMLOCK_MIN_BYTES} are needed: raise it with \
         `ulimit -l unlimited`, or LimitMEMLOCK=infinity in the unit file"
    )]
    Memlock { limit_bytes: u64 },
    #[error("cannot create the directory {}: {source}", path.display())]
    DataDirectory { path: PathBuf, source: io::Error },
    #[error("the directory {} cannot be written: {source}", path.display())]
    NotWritable { path: PathBuf, source: io::Error },
    #[error("the directory {} is on {file_system}, which does not support O_DIRECT writes ({source}): put \
         it on ext4 or xfs", path.display())]
    NoDirectIo { path: PathBuf, file_system: String, source: io::Error },
}

/// Runs all machine checks for shards on `runtime`, in the order in which problems should be fixed.
///
/// # Errors
/// The first check that fails.
pub fn check_machine(runtime: Runtime) -> Result<(), PreflightError> {
    check_madvise_populate()?;
    match runtime {
        Runtime::Epoll => Ok(()),
        // Unlike glommio, this runtime needs no locked memory, so that limit is not checked.
        Runtime::Ring => check_io_uring(),
        Runtime::Glommio => check_io_uring().and_then(|()| check_memlock()),
    }
}

/// Selects the runtime for a node that has no runtime configured. If io_uring is unavailable, returns epoll
/// together with the io_uring error.
///
/// # Errors
/// If a check other than the io_uring check fails.
pub fn choose_runtime() -> Result<(Runtime, Option<PreflightError>), PreflightError> {
    check_machine(Runtime::Epoll)?;
    Ok(match check_io_uring() {
        Ok(()) => (Runtime::Ring, None),
        Err(reason) => (Runtime::Epoll, Some(reason)),
    })
}

/// Probes for the newest kernel feature that chronik needs. The version number says little, because
/// distributions backport features.
fn check_madvise_populate() -> Result<(), PreflightError> {
    // SAFETY: the range is empty, so the kernel only checks whether it knows the advice.
    match unsafe { rustix::mm::madvise(std::ptr::null_mut(), 0, rustix::mm::Advice::LinuxPopulateRead) } {
        Err(rustix::io::Errno::INVAL) => Err(PreflightError::Kernel {
            found: rustix::system::uname().release().to_string_lossy().into_owned(),
        }),
        _ => Ok(()),
    }
}

/// Kept for existing callers. Compares a kernel release such as `6.1.0-18-amd64` with [`KERNEL_MIN`].
///
/// # Errors
/// If it is older.
#[doc(hidden)]
pub fn check_kernel(release: &str) -> Result<(), PreflightError> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse::<u32>);
    let (Some(Ok(major)), Some(Ok(minor))) = (numbers.next(), numbers.next()) else {
        return Ok(());
    };
    if (major, minor) < KERNEL_MIN {
        return Err(PreflightError::Kernel { found: release.to_owned() });
    }
    Ok(())
}

/// Probes whether this process may set up an io_uring.
///
/// # Errors
/// If io_uring is unavailable because of the sysctl, a seccomp filter, missing kernel support or too little
/// locked memory. The error includes the fix.
pub fn check_io_uring() -> Result<(), PreflightError> {
    // `struct io_uring_params` is 120 bytes. All zeros requests a ring with default settings.
    let mut parameters = [0u8; 120];
    // SAFETY: the kernel reads and writes 120 bytes at the pointer, which is valid for them.
    let result = unsafe { libc::syscall(libc::SYS_io_uring_setup, 2, parameters.as_mut_ptr()) };
    if result >= 0 {
        let descriptor = i32::try_from(result).unwrap_or(-1);
        // SAFETY: the descriptor was just returned to us and no other code has it.
        unsafe { libc::close(descriptor) };
        return Ok(());
    }
    let source = io::Error::last_os_error();
    let sysctl = fs::read_to_string("/proc/sys/kernel/io_uring_disabled").unwrap_or_default();
    let value = sysctl.trim();
    Err(match source.raw_os_error() {
        Some(libc::EPERM) if !value.is_empty() && value != "0" => {
            PreflightError::UringDisabled { value: value.to_owned() }
        }
        Some(libc::EPERM | libc::EACCES) => PreflightError::UringForbidden { source },
        Some(libc::ENOSYS) => PreflightError::UringMissing { source },
        _ => PreflightError::UringSetup { source },
    })
}

/// Raises the soft locked memory limit to the hard limit, and checks that it meets glommio's minimum.
///
/// # Errors
/// If even the hard limit is too low.
pub fn check_memlock() -> Result<(), PreflightError> {
    let limit = raise_soft_limit(Resource::Memlock);
    match limit {
        Some(limit_bytes) if limit_bytes < MEMLOCK_MIN_BYTES => Err(PreflightError::Memlock { limit_bytes }),
        _ => Ok(()),
    }
}

/// Raises the soft limit on open files to the hard limit. Returns the new limit, or `u64::MAX` if there is no
/// limit.
pub fn raise_open_files() -> u64 {
    raise_soft_limit(Resource::Nofile).unwrap_or(u64::MAX)
}

/// Raises a soft limit to the corresponding hard limit, and returns the new limit.
fn raise_soft_limit(resource: Resource) -> Option<u64> {
    let old_limit = getrlimit(resource);
    let new_limit = Rlimit { current: old_limit.maximum, maximum: old_limit.maximum };
    match setrlimit(resource, new_limit) {
        Ok(()) => new_limit.current,
        Err(_) => old_limit.current,
    }
}

/// Creates the data or WAL directory if necessary, and checks that it supports the WAL's aligned and synced
/// O_DIRECT writes. A full disk passes, because a node must start before it can delete records.
///
/// # Errors
/// If the directory cannot be created or written, or its file system rejects O_DIRECT (tmpfs before Linux
/// 6.6, some overlays, NFS).
pub fn check_data_directory(path: &Path) -> Result<(), PreflightError> {
    fs::create_dir_all(path)
        .map_err(|source| PreflightError::DataDirectory { path: path.to_owned(), source })?;
    let probe = path.join(format!(".probe-{}", std::process::id()));
    let result = probe_buffered_write(&probe)
        .map_err(|source| PreflightError::NotWritable { path: path.to_owned(), source })
        .and_then(|()| {
            probe_direct_io_write(&probe).map_err(|source| PreflightError::NoDirectIo {
                path: path.to_owned(),
                file_system: file_system_name(path),
                source,
            })
        });
    // Ignore errors, because the probe file may never have been created.
    let _ = fs::remove_file(&probe);
    let is_full = matches!(
        &result,
        Err(PreflightError::NotWritable { source, .. } | PreflightError::NoDirectIo { source, .. })
            if source.kind() == io::ErrorKind::StorageFull
    );
    if is_full { Ok(()) } else { result }
}

fn probe_buffered_write(probe: &Path) -> io::Result<()> {
    fs::write(probe, [0u8; PROBE_BYTES])
}

#[repr(align(4096))]
struct AlignedBlock([u8; PROBE_BYTES]);

fn probe_direct_io_write(probe: &Path) -> io::Result<()> {
    use std::os::unix::fs::FileExt;
    let file = fs::OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(probe)?;
    let block = Box::new(AlignedBlock([0x5a; PROBE_BYTES]));
    file.write_all_at(&block.0, 0)?;
    file.sync_data()
}

/// A name for the file system of `path`, for messages.
fn file_system_name(path: &Path) -> String {
    let Ok(status) = rustix::fs::statfs(path) else {
        return "an unknown file system".to_owned();
    };
    match status.f_type {
        0xEF53 => "ext4".to_owned(),
        0x5846_5342 => "xfs".to_owned(),
        0x0102_1994 => "tmpfs".to_owned(),
        0x794C_7630 => "overlayfs".to_owned(),
        0x6969 => "NFS".to_owned(),
        0x9123_683E => "btrfs".to_owned(),
        0x6573_5546 => "FUSE".to_owned(),
        other => format!("a file system of type {other:#x}"),
    }
}

#[cfg(test)]
mod tests;
