//! The I/O layer of a running shard: feeds it events and executes its outputs.
//!
//! `pump.rs` runs the shard's steps, `wal_task.rs` performs its WAL writes, `router.rs` routes requests
//! between connections and shards, and `peers/` holds the peer connections to other nodes. All of this runs
//! on the shard's own thread and makes no decisions. `job_thread.rs` runs slow work of the handlers on another
//! thread. `helpers.rs` runs the shard's jobs, whose disk I/O [`chronik_wal_scheduler`] paces.

pub(crate) mod directory_watch;
pub(crate) mod file_system;
pub(crate) mod helpers;
pub(crate) mod job_thread;
pub mod password_thread;
pub(crate) mod peers;
pub(crate) mod pump;
pub(crate) mod router;
pub(crate) mod shared_wal;
pub(crate) mod step_budget;
mod wal_task;
mod wal_writer;

/// Advice for the operator when the process runs out of file descriptors.
pub(crate) const DESCRIPTORS_REMEDY: &str = "raise the open file limit (`ulimit -n`, LimitNOFILE= in the unit file; fs.file-max is the system-wide \
     limit)";

/// Number of inbound peer connections from which they get a sixteenth of the limit, instead of an eighth.
const PEER_CONNECTIONS_AMPLE: usize = 4_096;

/// Returns the number of inbound peer connections that an open file limit allows. Each shard of each other node opens one.
pub(crate) fn peer_connections_max(limit: usize) -> usize {
    (limit / 8).min(PEER_CONNECTIONS_AMPLE).max(limit / 16)
}
