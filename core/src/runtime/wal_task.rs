//! The task that performs a shard's WAL writes.
//!
//! The task runs on the shard's thread, and the pump gives it one write at a time. On glommio the I/O is done
//! by [`UringWalWriter`], whose documentation compares the write methods. On other runtimes it is done by
//! [`WalWriter`].

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use chronik_net::connection::prioritize_writes;
use chronik_net::rt::clock;
use chronik_net::rt::event::LocalQueue;
use chronik_net::rt::executor::{Runtime, Task, sleep, spawn_task, yield_now};
use chronik_net::rt::rate_limit::LogRateLimit;
use chronik_wal::disk::WalDevice;
use chronik_wal::disk::uring::UringWalWriter;
use chronik_wal::partition::FileCache;
use chronik_wal::shard_wal::WalWrite;
use chronik_wal_scheduler::SharedLoad;

use super::router::{Inbound, Router};
use super::wal_writer::WalWriter;
use crate::metrics::ShardMetrics;
use crate::metrics::pauses::Cause;
use crate::runtime::DESCRIPTORS_REMEDY;
use crate::shard::Event;

/// Delay before a WAL write that failed with a transient error is retried.
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Starts the task on the calling shard.
pub(crate) fn start(
    wal_writes: Rc<LocalQueue<WalWrite>>,
    router: Rc<Router>,
    metrics: Arc<ShardMetrics>,
    load: SharedLoad,
    files: Arc<FileCache>,
    uses_dsync: bool,
) -> Task {
    match Runtime::current() {
        Runtime::Glommio => spawn_task(run_wal_writes(
            UringWalWriter::new(yield_now),
            wal_writes,
            router,
            metrics,
            load,
            files,
        )),
        _ => spawn_task(run_wal_writes(WalWriter::new(uses_dsync), wal_writes, router, metrics, load, files)),
    }
}

/// Performs the shard's WAL writes in order. Never cancelled while a write is in flight.
async fn run_wal_writes(
    mut device: impl WalDevice,
    wal_writes: Rc<LocalQueue<WalWrite>>,
    router: Rc<Router>,
    metrics: Arc<ShardMetrics>,
    load: SharedLoad,
    files: Arc<FileCache>,
) {
    let warning_rate_limit = LogRateLimit::default();
    let mut write_to_retry = None;
    loop {
        let wal_write = match write_to_retry.take() {
            Some(wal_write) => wal_write,
            None => wal_writes.pop().await,
        };
        let started_ns = clock::monotonic_ns();
        prioritize_writes(started_ns / 1_000_000);
        match device.write_turn(&wal_write).await {
            Ok(number) => {
                let took_us = (clock::monotonic_ns() - started_ns) / 1_000;
                load.record_wal_write(wal_write.written_len(), took_us, wal_write.is_cached);
                metrics.wal_sync.record(took_us);
                metrics.pauses.record(Cause::Disk, took_us / 1_000);
                router.push_inbound(Inbound::Event(Event::TurnDurable(number)));
            }
            Err(error) if error.is_transient() => {
                let is_full = error.is_full_disk();
                if warning_rate_limit.is_due() {
                    let remedy = if is_full { "free some space" } else { DESCRIPTORS_REMEDY };
                    tracing::warn!(%error, "cannot write the WAL; nothing is acknowledged until a retry succeeds: {remedy}");
                }
                router.push_inbound(Inbound::Event(Event::TurnRefused));
                if !is_full {
                    files.evict_half();
                }
                sleep(WRITE_RETRY_DELAY).await;
                write_to_retry = Some(wal_write);
            }
            Err(error) => {
                // The contents of the disk are unknown now, and a second fsync could falsely report success.
                tracing::error!(%error, "writing the WAL failed: this node stops");
                std::process::abort();
            }
        }
    }
}
