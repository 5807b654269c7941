//! A shard's load report for the balancer. Pure. It has a row for each replica that leads, moves or has served clients.
//!
//! ```text
//! head   is healthy u8, CPU use in permille u16, the node's disk reserve u64, rows u32
//! row    Raft group u64, is leader u8, local bytes f32, weighted bytes written f32 and read f32       (all big-endian)
//! ```

use bytes::{Buf, BufMut, Bytes};
use chronik_core_metadata::balancer::PartitionKey;
use chronik_wal::types::RaftGroupId;

use crate::Partition;

const HEAD_BYTES: usize = 15;
const ROW_BYTES: usize = 21;

/// A decoded report.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ShardLoad {
    /// Whether the node may get more work.
    pub is_healthy: bool,
    /// The shard's recent share of a core.
    pub cpu: f64,
    /// The node's disk reserve.
    pub reserve_bytes: u64,
    /// The replicas.
    pub replicas: Vec<ReplicaLoad>,
}

/// A row of a report.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct ReplicaLoad {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// Whether this replica is the leader.
    pub is_leader: bool,
    /// Its size on this node.
    pub bytes: f32,
    /// The weighted bytes that clients have written and read since the last report.
    pub traffic: [f32; 2],
}

impl ShardLoad {
    /// Reads one report from the start of `bytes`.
    pub fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut head = bytes.split_off(..HEAD_BYTES)?;
        let (is_healthy, cpu, reserve_bytes) =
            (head.get_u8() == 1, f64::from(head.get_u16()) / 1_000.0, head.get_u64());
        let row = |mut row: &[u8]| {
            let (group, is_leader) = (RaftGroupId(row.get_u64()), row.get_u8() == 1);
            let [bytes, written, read] =
                [(); 3].map(|()| Some(row.get_f32()).filter(|number| (0.0..1e17).contains(number)));
            Some(ReplicaLoad { group, is_leader, bytes: bytes?, traffic: [written?, read?] })
        };
        let rows = bytes.split_off(..head.get_u32() as usize * ROW_BYTES)?;
        Some(Self {
            is_healthy,
            cpu,
            reserve_bytes,
            replicas: rows.chunks(ROW_BYTES).map(row).collect::<Option<_>>()?,
        })
    }
}

/// Encodes a report.
#[derive(Debug)]
pub struct LoadWriter(Vec<u8>);

impl LoadWriter {
    /// Writes the head.
    #[must_use]
    pub fn new(is_healthy: bool, cpu_permille: u64, reserve_bytes: u64) -> Self {
        Self(
            [
                &[is_healthy.into()][..],
                &(cpu_permille as u16).to_be_bytes(),
                &reserve_bytes.to_be_bytes(),
                &[0; 4],
            ]
            .concat(),
        )
    }

    /// Adds a replica if it needs a row, and resets its counters.
    pub fn add(&mut self, partition: &mut Partition, is_leader: bool, is_moving: bool) {
        let [written, read] =
            [&mut partition.traffic_in.unreported, &mut partition.traffic_out.unreported].map(std::mem::take);
        if is_leader || is_moving || written + read > 0 {
            self.0.put_u64(partition.group.0);
            self.0.put_u8(is_leader.into());
            [partition.files.bytes() + partition.unwritten_bytes, written, read]
                .into_iter()
                .for_each(|number| self.0.put_f32(number as f32));
        }
    }

    /// Returns the report.
    #[must_use]
    pub fn finish(mut self) -> Bytes {
        let rows = ((self.0.len() - HEAD_BYTES) / ROW_BYTES) as u32;
        self.0[HEAD_BYTES - 4..HEAD_BYTES].copy_from_slice(&rows.to_be_bytes());
        self.0.into()
    }
}

impl Partition {
    /// Returns the topic id and the partition index.
    #[must_use]
    pub fn key(&self) -> PartitionKey {
        PartitionKey(self.name.topic_id, self.name.index)
    }
}
