//! The task that performs a shard's WAL writes.
//!
//! The task runs on the shard's thread, and the pump gives it one write at a time. On glommio the I/O is done
//! by [`UringWalWriter`], whose documentation compares the write methods. On other runtimes it is done by
//! [`WalWriter`]. Small writes may go to the node's shared WAL instead ([`ShardSide`]).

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
use super::shared_wal::ShardSide;
use super::wal_writer::WalWriter;
use crate::metrics::ShardMetrics;
use crate::metrics::pauses::Cause;
use crate::runtime::DESCRIPTORS_REMEDY;
use crate::shard::Event;

/// Delay before a WAL write that failed with a transient error is retried.
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(50);

/// A WAL write, and whether the shard allows it to go to the shared WAL.
pub(crate) type QueuedWrite = (WalWrite, bool);

/// The task's connections to the rest of the shard.
pub(crate) struct WalTask {
    pub(crate) wal_writes: Rc<LocalQueue<QueuedWrite>>,
    pub(crate) router: Rc<Router>,
    pub(crate) metrics: Arc<ShardMetrics>,
    pub(crate) load: SharedLoad,
    pub(crate) files: Arc<FileCache>,
    pub(crate) shared_wal: Option<ShardSide>,
}

impl WalTask {
    /// Starts the task on the calling shard.
    pub(crate) fn start(self, uses_dsync: bool) -> Task {
        match Runtime::current() {
            Runtime::Glommio => spawn_task(self.run(UringWalWriter::new(yield_now))),
            _ => spawn_task(self.run(WalWriter::new(uses_dsync))),
        }
    }

    /// Performs the shard's WAL writes in order. Never cancelled while a write is in flight.
    async fn run(mut self, mut device: impl WalDevice) {
        let warning_rate_limit = LogRateLimit::default();
        loop {
            let (wal_write, may_share) = self.wal_writes.pop().await;
            let started_us = now_us();
            prioritize_writes(started_us / 1_000);
            let shared = match &mut self.shared_wal {
                Some(shared_wal) => shared_wal.try_share(wal_write, may_share, &device, started_us).await,
                None => Err(wal_write),
            };
            let (number, took_us) = match shared {
                Ok(number) => {
                    self.metrics.shared_wal_writes.add(1);
                    (number, now_us() - started_us)
                }
                Err(wal_write) => {
                    let took_us = self.write(&mut device, &wal_write, started_us, &warning_rate_limit).await;
                    self.load.record_wal_write(wal_write.written_len(), took_us, wal_write.is_cached);
                    self.shared_wal.iter_mut().for_each(|shared_wal| shared_wal.on_own_write(wal_write.turn));
                    (wal_write.turn, took_us)
                }
            };
            self.metrics.wal_sync.record(took_us);
            self.metrics.pauses.record(Cause::Disk, took_us / 1_000);
            self.router.push_inbound(Inbound::Event(Event::TurnDurable(number)));
        }
    }

    /// Writes to the shard's own segment until that succeeds. Returns the duration of the last attempt.
    async fn write(
        &self,
        device: &mut impl WalDevice,
        wal_write: &WalWrite,
        mut started_us: u64,
        warning_rate_limit: &LogRateLimit,
    ) -> u64 {
        while let Err(error) = device.write_turn(wal_write).await {
            if !error.is_transient() {
                // The contents of the disk are unknown now, and a second fsync could falsely report success.
                tracing::error!(%error, "writing the WAL failed: this node stops");
                std::process::abort();
            }
            let is_full = error.is_full_disk();
            if warning_rate_limit.is_due() {
                let remedy = if is_full { "free some space" } else { DESCRIPTORS_REMEDY };
                tracing::warn!(%error, "cannot write the WAL; nothing is acknowledged until a retry succeeds: {remedy}");
            }
            self.router.push_inbound(Inbound::Event(Event::TurnRefused));
            if !is_full {
                self.files.evict_half();
            }
            sleep(WRITE_RETRY_DELAY).await;
            started_us = now_us();
            prioritize_writes(started_us / 1_000);
        }
        now_us() - started_us
    }
}

fn now_us() -> u64 {
    clock::monotonic_ns() / 1_000
}
