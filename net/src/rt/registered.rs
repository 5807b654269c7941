//! Decides how much memory each executor registers with its io_uring rings.
//!
//! The kernel pins the pages of an unregistered buffer again for each O_DIRECT write. For WAL writes, that
//! took a twentieth of a busy node's CPU time. Registered memory counts against the locked memory limit, so
//! less memory is registered if that limit is low.

use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};

/// Enough memory for the WAL writes of a busy shard. Larger writes allocate their own buffers.
const REGISTERED_BYTES: usize = 4 << 20;
/// Size to use if the locked memory limit is too low for `REGISTERED_BYTES`. This is glommio's minimum.
const REGISTERED_BYTES_MIN: usize = 64 << 10;
/// Number of rings per executor. The registered buffers count against the limit once per ring.
const RINGS_PER_EXECUTOR: u64 = 3;

/// Returns how many bytes each of `executors` executors may register.
pub(super) fn memory_bytes(executors: usize) -> usize {
    let memlock_limit_bytes =
        if is_exempt_from_memlock_limit() { None } else { getrlimit(Resource::Memlock).current };
    memory_bytes_for_limit(executors, memlock_limit_bytes)
}

/// Like `memory_bytes`, for a locked memory limit of `memlock_limit_bytes` (`None` for unlimited).
fn memory_bytes_for_limit(executors: usize, memlock_limit_bytes: Option<u64>) -> usize {
    // Use at most half of the limit, because the rings themselves also count against it, and other processes
    // of the same user may too.
    let required_limit_bytes = 2 * RINGS_PER_EXECUTOR * executors as u64 * REGISTERED_BYTES as u64;
    if memlock_limit_bytes.is_none_or(|bytes| bytes >= required_limit_bytes) {
        REGISTERED_BYTES
    } else {
        REGISTERED_BYTES_MIN
    }
}

/// Whether the process is exempt from the locked memory limit because it has CAP_IPC_LOCK. Inside a user
/// namespace (a rootless container), that capability has no effect.
fn is_exempt_from_memlock_limit() -> bool {
    let has_ipc_lock = capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK));
    let map = std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    has_ipc_lock && map.split_whitespace().eq(["0", "0", "4294967295"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registered_buffers_stay_within_the_limit_of_locked_memory() {
        assert_eq!(memory_bytes_for_limit(64, None), REGISTERED_BYTES);
        assert_eq!(memory_bytes_for_limit(2, Some(48 << 20)), REGISTERED_BYTES);
        assert_eq!(memory_bytes_for_limit(3, Some(48 << 20)), REGISTERED_BYTES_MIN);
        assert_eq!(
            memory_bytes_for_limit(1, Some(8 << 20)),
            REGISTERED_BYTES_MIN,
            "the default limit on most systems"
        );
    }
}
