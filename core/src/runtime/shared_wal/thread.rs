//! The thread that writes the shared WAL: it gathers the shards' writes, syncs them together, and returns them.
//!
//! Invariant: every write is returned. If the file cannot take it, its shard performs it, so no fault of the file stops
//! producers. Only a failed sync ends the process, as for any WAL.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use chronik_net::rt::mailbox::Sender;
use chronik_wal::disk::{Disk, OsDisk};
use chronik_wal::shard_wal::{OPENING, WalConfig, WalError, WalWrite};
use chronik_wal::shared_wal::{SharedOutcome, SharedWalWriter, remove_shared_wal};
use chronik_wal::types::{ShardId, WalWriteNumber};
use chronik_wal_scheduler::SharedLoad;

use super::{Completion, State};
use crate::metrics::ShardMetrics;

/// The size of the file follows the number of shards, within these bounds.
const FILE_BYTES_PER_SHARD: usize = 512 << 10;
const FILE_BYTES: (usize, usize) = (8 << 20, 32 << 20);

/// The file is created only if it takes at most the free space divided by this number.
const FREE_SPACE_DIVISOR: u64 = 16;

/// Longest time for which the first write of a group waits for others.
const GATHER_TIME_MAX: Duration = Duration::from_millis(1);

/// Interval at which the thread decides whether sharing is on.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// Time after an error before a new file is created.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Time without sharing after which the file is removed, so that a later crash does not depend on it.
const UNUSED_TIME_MAX: Duration = Duration::from_secs(60);

pub(super) struct Writer {
    state: Arc<State>,
    shards: Vec<WalConfig>,
    mailboxes: Vec<Sender<Completion>>,
    background_disk: Arc<dyn Disk>,
    load: SharedLoad,
    metrics: Arc<ShardMetrics>,
    file: Option<SharedWalWriter>,
    failed_at: Option<Instant>,
    demanded_at: Instant,
    last_write_time: Duration,
}

impl Writer {
    pub(super) fn new(
        state: Arc<State>,
        shards: Vec<WalConfig>,
        mailboxes: Vec<Sender<Completion>>,
        background_disk: Arc<dyn Disk>,
        load: SharedLoad,
        metrics: Arc<ShardMetrics>,
    ) -> Self {
        let last_write_time = Duration::ZERO;
        Self {
            state,
            shards,
            mailboxes,
            background_disk,
            load,
            metrics,
            file: None,
            failed_at: None,
            demanded_at: Instant::now(),
            last_write_time,
        }
    }

    pub(super) fn run(mut self) {
        self.state.thread.get_or_init(std::thread::current);
        self.review(true);
        let (mut reviewed_at, mut previous_start) = (Instant::now(), Instant::now());
        while !self.state.is_stopping.load(Ordering::SeqCst) {
            // ORDER: a shard that queues a write after the check below finds this flag, and wakes the thread.
            self.state.is_thread_idle.swap(true, Ordering::SeqCst);
            if self.state.queue.is_empty() {
                std::thread::park_timeout(REVIEW_INTERVAL);
                previous_start = Instant::now();
            }
            self.state.is_thread_idle.swap(false, Ordering::SeqCst);
            if !self.state.queue.is_empty() {
                self.gather(previous_start + GATHER_TIME_MAX);
                previous_start = Instant::now();
                self.write_queued();
            }
            if reviewed_at.elapsed() >= REVIEW_INTERVAL {
                self.review(self.state.take_demand());
                reviewed_at = Instant::now();
            }
        }
        self.remove_if_unneeded();
    }

    /// Waits while more writes keep arriving. The shards of one request arrive within a fraction of a write's duration.
    fn gather(&self, deadline: Instant) {
        let mut count = 0;
        while self.state.queue.len() > count && self.state.queue.len() < self.shards.len() {
            count = self.state.queue.len();
            let Some(left) = deadline.checked_duration_since(Instant::now()) else { return };
            std::thread::sleep(left.min(self.last_write_time / 2));
        }
    }

    fn write_queued(&mut self) {
        // No shard gets a write back during this, so none queues a second one.
        let (shards, writes): (Vec<_>, Vec<_>) = std::iter::from_fn(|| self.state.queue.pop()).unzip();
        let is_durable = self.write(&writes);
        for (shard, write) in shards.into_iter().zip(writes) {
            let is_overdue = self.file.as_ref().is_some_and(|file| file.is_overdue(shard));
            let sent =
                self.mailboxes[usize::from(shard.0)].try_send(Completion { write, is_durable, is_overdue });
            assert!(sent.is_ok(), "a shard has one WAL write in flight");
        }
    }

    /// Returns whether the writes are durable.
    fn write(&mut self, writes: &[WalWrite]) -> bool {
        self.release();
        let Some(file) = self.file.as_mut().filter(|_| self.failed_at.is_none()) else { return false };
        let started_at = Instant::now();
        match file.write(writes) {
            Ok(SharedOutcome::Durable(bytes)) => {
                self.last_write_time = started_at.elapsed();
                let is_cached = writes.iter().all(|write| write.is_cached);
                self.load.record_wal_write(bytes, self.last_write_time.as_micros() as u64, is_cached);
                self.metrics.shared_wal_syncs.add(1);
                self.metrics.shared_wal_bytes.add(bytes as u64);
                return true;
            }
            Ok(SharedOutcome::Full) => {}
            Err(error) if error.is_transient() || matches!(error, WalError::Io { what: OPENING, .. }) => {
                self.fail(&error)
            }
            Err(error) => {
                tracing::error!(%error, "writing the WAL failed: this node stops");
                std::process::abort();
            }
        }
        false
    }

    fn release(&mut self) {
        let own_write = |shard: ShardId| {
            WalWriteNumber(self.state.own_writes[usize::from(shard.0)].load(Ordering::Acquire))
        };
        self.file.iter_mut().for_each(|file| file.release(own_write));
    }

    fn fail(&mut self, error: &dyn std::fmt::Display) {
        tracing::warn!(%error, "cannot use the shared WAL; each shard syncs its own WAL for at least a minute");
        self.failed_at = Some(Instant::now());
        self.state.is_on.store(false, Ordering::Release);
    }

    /// Turns sharing on or off, and creates or replaces the file for that.
    fn review(&mut self, has_demand: bool) {
        if has_demand {
            self.demanded_at = Instant::now();
        }
        if self.file.is_some() && (self.failed_at.is_some() || self.demanded_at.elapsed() >= UNUSED_TIME_MAX)
        {
            self.remove_if_unneeded();
        }
        let may_create = self.file.is_none() && self.failed_at.is_none_or(|at| at.elapsed() >= RETRY_DELAY);
        if has_demand && may_create {
            match self.create() {
                Ok(file) => (self.file, self.failed_at) = (file, None),
                Err(error) => {
                    self.fail(&error);
                    self.remove_if_unneeded();
                }
            }
        }
        self.state
            .is_on
            .store(has_demand && self.file.is_some() && self.failed_at.is_none(), Ordering::Release);
    }

    /// Returns `None` if the disk has little space.
    fn create(&self) -> std::io::Result<Option<SharedWalWriter>> {
        let bytes = (self.shards.len() * FILE_BYTES_PER_SHARD).clamp(FILE_BYTES.0, FILE_BYTES.1);
        if self.background_disk.free_space(&self.shards[0].directory)? / FREE_SPACE_DIVISOR < bytes as u64 {
            return Ok(None);
        }
        // An earlier attempt may have left files.
        remove_shared_wal(&*self.background_disk, &self.shards)?;
        SharedWalWriter::create(&*self.background_disk, &OsDisk, &self.shards, bytes, rand::random())
            .map(Some)
    }

    fn remove_if_unneeded(&mut self) {
        self.release();
        if self.file.as_ref().is_some_and(SharedWalWriter::is_needed) {
            return;
        }
        self.file = None;
        if let Err(error) = remove_shared_wal(&*self.background_disk, &self.shards) {
            tracing::warn!(%error, "cannot remove the shared WAL; the next start does");
        }
    }
}
