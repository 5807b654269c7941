//! The stand-in for the WAL task of each of a node's shards.
//!
//! Invariant: a write is reported as durable only after its sync, unless a planted bug says otherwise.

use chronik_core_shard::Event;
use chronik_wal::disk::{Disk, OpenMode, SimDisk};
use chronik_wal::shard_wal::{WalError, WalWrite, perform_write_blocking};
use chronik_wal::types::WalWriteNumber;
use rand::Rng;
use rand::rngs::SmallRng;

use super::shared_wal::Returned;
use super::{Node, NodeEvent, NodeOutput};
use crate::setup::PlantedBug;

/// Delay before retrying a WAL write that the disk rejected, as in the pump.
const WRITE_RETRY_US: u64 = 50_000;

impl Node {
    pub(super) fn share_or_write_wal(
        &mut self,
        shard: usize,
        wal_write: WalWrite,
        rng: &mut SmallRng,
        node_outputs: &mut Vec<NodeOutput>,
    ) {
        let Some(shared_wal) = &mut self.shared_wal else {
            return self.write_wal(shard, wal_write, rng, node_outputs);
        };
        match shared_wal.try_queue(shard, wal_write, rng) {
            Ok(true) => _ = self.queue.schedule_after(self.random_delay_us(rng), NodeEvent::SharedWalWrite),
            Ok(false) => {}
            Err(own_write) => self.write_wal(shard, *own_write, rng, node_outputs),
        }
    }

    pub(super) fn write_shared_wal(&mut self, rng: &mut SmallRng, node_outputs: &mut Vec<NodeOutput>) {
        let disk = self.node_disk();
        let written = self.shared_wal.as_mut().expect("a write was queued").write_queued(&disk, rng);
        let returned = match written {
            _ if self.disk.has_crashed() => {
                return node_outputs
                    .push(NodeOutput::Exited("the machine crashed during a WAL write".to_owned()));
            }
            Err(error) => return node_outputs.push(NodeOutput::Exited(error.to_string())),
            Ok(returned) => returned,
        };
        for (shard, returned) in returned {
            match returned {
                Returned::Durable(number) => {
                    self.shared_wal_writes += 1;
                    self.on_wal_durable(shard, number, rng);
                }
                // An exit ends all writes.
                Returned::Refused(_) if matches!(node_outputs.last(), Some(NodeOutput::Exited(_))) => {}
                Returned::Refused(wal_write) => self.write_wal(shard, wal_write, rng, node_outputs),
            }
        }
    }

    fn write_wal(
        &mut self,
        shard: usize,
        wal_write: WalWrite,
        rng: &mut SmallRng,
        node_outputs: &mut Vec<NodeOutput>,
    ) {
        self.direct_writes += wal_write.placed.len() as u64;
        let written = match self.planted_bug {
            Some(PlantedBug::WalWriteTruncated) => write_truncated(&self.disk, &wal_write),
            _ => {
                let disk = self.node_disk();
                perform_write_blocking(&disk, &wal_write)
            }
        };
        if self.disk.has_crashed() {
            return node_outputs
                .push(NodeOutput::Exited("the machine crashed during a WAL write".to_owned()));
        }
        match written {
            Err(error)
                if error.is_transient() && self.planted_bug != Some(PlantedBug::RejectedWalWriteIgnored) =>
            {
                self.queue.schedule_after(
                    rng.random_range(1..80),
                    NodeEvent::DeliverToShard(shard, Event::TurnRefused),
                );
                self.queue.schedule_after(WRITE_RETRY_US, NodeEvent::WalWrite(shard, wal_write));
            }
            // The planted bug treats the rejected write as durable.
            Err(error) if error.is_transient() => self.on_wal_durable(shard, wal_write.turn, rng),
            Err(error) if self.planted_bug != Some(PlantedBug::WriteErrorIgnored) => {
                node_outputs.push(NodeOutput::Exited(error.to_string()));
            }
            _ if self.planted_bug == Some(PlantedBug::DurableBeforeWrite) => {}
            _ => {
                self.shared_wal
                    .iter_mut()
                    .for_each(|shared_wal| shared_wal.on_own_write(shard, wal_write.turn));
                self.on_wal_durable(shard, wal_write.turn, rng);
            }
        }
    }

    fn on_wal_durable(&mut self, shard: usize, wal_write: WalWriteNumber, rng: &mut SmallRng) {
        self.queue.schedule_after(
            rng.random_range(1..80),
            NodeEvent::DeliverToShard(shard, Event::TurnDurable(wal_write)),
        );
    }
}

/// Performs a WAL write without its last sector, for [`PlantedBug::WalWriteTruncated`].
fn write_truncated(disk: &SimDisk, wal_write: &WalWrite) -> Result<(), WalError> {
    let bytes = wal_write.encode();
    let written_len = (128 + wal_write.body_len()).saturating_sub(512).next_multiple_of(512).min(bytes.len());
    let written = disk.open(&wal_write.path, OpenMode::ReadWrite).and_then(|file| {
        file.write_all_at(&bytes[..written_len], wal_write.position).and_then(|()| file.fdatasync())
    });
    written.map_err(|source| WalError::Io { what: "write", path: wal_write.path.clone(), source })
}
