//! The stand-in for the thread of a node's shared WAL, and for the shards' access to it. The file, the shards' deferred writes
//! and the recovery are the real ones. The seed decides which writes are shared, in place of the server's timing.
//!
//! Invariant: as in the server, a write that the file cannot take goes back to its shard.

use chronik_wal::disk::Disk;
use chronik_wal::shard_wal::{WalConfig, WalError, WalWrite};
use chronik_wal::shared_wal::{DeferredWrites, SharedOutcome, SharedWalWriter, remove_shared_wal};
use chronik_wal::types::{ShardId, WalWriteNumber};
use rand::Rng;
use rand::rngs::SmallRng;

/// The shared WAL of one run of a node's process.
pub struct SharedWal {
    shards: Vec<WalConfig>,
    writer: Option<SharedWalWriter>,
    has_failed: bool,
    deferred: Vec<DeferredWrites>,
    own_writes: Vec<WalWriteNumber>,
    queue: Vec<(usize, WalWrite)>,
}

/// What has become of a shard's write.
pub enum Returned {
    Durable(WalWriteNumber),
    /// The shard must perform this write.
    Refused(WalWrite),
}

impl SharedWal {
    pub fn new(shards: Vec<WalConfig>) -> Self {
        let deferred = shards.iter().map(|_| DeferredWrites::default()).collect();
        let own_writes = vec![WalWriteNumber(0); shards.len()];
        Self { shards, writer: None, has_failed: false, deferred, own_writes, queue: Vec::new() }
    }

    /// Queues a write, and returns whether it is the first of its group. Otherwise returns what the shard must write itself.
    pub fn try_queue(
        &mut self,
        shard: usize,
        write: WalWrite,
        rng: &mut SmallRng,
    ) -> Result<bool, Box<WalWrite>> {
        if self.has_failed || !self.deferred[shard].may_share(&write) || rng.random_bool(0.05) {
            return Err(Box::new(self.deferred[shard].prepend_to(write)));
        }
        self.queue.push((shard, write));
        Ok(self.queue.len() == 1)
    }

    pub fn on_own_write(&mut self, shard: usize, number: WalWriteNumber) {
        self.own_writes[shard] = number;
    }

    /// Writes the queued writes. The first ones create the file, so that faults hit that too.
    ///
    /// # Errors
    /// If the process must exit.
    pub fn write_queued(
        &mut self,
        disk: &dyn Disk,
        rng: &mut SmallRng,
    ) -> Result<Vec<(usize, Returned)>, WalError> {
        if self.writer.is_none() && !self.has_failed {
            // So small that the ring wraps and fills all the time.
            let file_bytes = 4_096 * rng.random_range(3..24);
            self.writer = SharedWalWriter::create(disk, disk, &self.shards, file_bytes, rng.random()).ok();
            self.has_failed = self.writer.is_none();
        }
        let (shards, writes): (Vec<_>, Vec<_>) = self.queue.drain(..).unzip();
        self.release();
        let is_durable =
            match self.writer.as_mut().filter(|_| !self.has_failed).map(|writer| writer.write(&writes)) {
                Some(Err(error)) if !error.is_transient() => return Err(error),
                outcome => {
                    self.has_failed |= matches!(outcome, Some(Err(_)));
                    matches!(outcome, Some(Ok(SharedOutcome::Durable(_))))
                }
            };
        let returned = shards.into_iter().zip(writes).map(|(shard, write)| {
            let Some(writer) = self.writer.as_ref().filter(|_| is_durable) else {
                return (shard, Returned::Refused(self.deferred[shard].prepend_to(write)));
            };
            let number = write.turn;
            self.deferred[shard].push(write, writer.is_overdue(ShardId(shard as u16)));
            (shard, Returned::Durable(number))
        });
        Ok(returned.collect())
    }

    /// Removes the file after a clean shutdown.
    pub fn remove(mut self, disk: &dyn Disk) {
        self.release();
        if !self.writer.is_some_and(|writer| writer.is_needed()) {
            // The next start removes what an error leaves.
            let _ = remove_shared_wal(disk, &self.shards);
        }
    }

    fn release(&mut self) {
        self.writer
            .iter_mut()
            .for_each(|writer| writer.release(|shard| self.own_writes[usize::from(shard.0)]));
    }
}
