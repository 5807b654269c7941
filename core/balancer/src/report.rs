//! A node's load report. Pure.
//!
//! ```text
//! build [12], uptime in ms u64, disk size u64, free bytes u64, shards u16, then each shard's report   (all big-endian)
//! ```

use bytes::{Buf, Bytes};
use chronik_core_shard::partition::load::ShardLoad;

/// The relayed request for a report. The schema registry uses the lower numbers.
pub const REPORT_REQUEST: &[u8] = &[0x80];

/// A decoded report.
#[derive(Clone, Debug, Default)]
pub struct NodeReport {
    /// The start of the commit that the node was built from.
    pub(crate) build: Vec<u8>,
    pub(crate) uptime_ms: u64,
    /// The size of the disk without its reserve.
    pub(crate) capacity_bytes: f64,
    pub(crate) used_bytes: f64,
    pub(crate) shards: Vec<ShardLoad>,
}

impl NodeReport {
    /// Returns the parts of a report, given the disk's size and free bytes, and the shards' replies.
    #[must_use]
    pub fn encode(
        build: &str,
        uptime_ms: u64,
        [disk_bytes, free_bytes]: [u64; 2],
        shards: Vec<Bytes>,
    ) -> Vec<Bytes> {
        let numbers = [uptime_ms, disk_bytes, free_bytes].map(u64::to_be_bytes);
        let head = [
            format!("{build:12.12}").as_bytes(),
            numbers.as_flattened(),
            &(shards.len() as u16).to_be_bytes(),
        ]
        .concat();
        [head.into()].into_iter().chain(shards).collect()
    }

    /// Reads the joined parts.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let (build, mut head) = (bytes.split_off(..12)?.to_vec(), bytes.split_off(..26)?);
        let (uptime_ms, disk_bytes, free_bytes) = (head.get_u64(), head.get_u64(), head.get_u64());
        let shards: Vec<_> =
            (0..head.get_u16()).map(|_| ShardLoad::decode(&mut bytes)).collect::<Option<_>>()?;
        // Some file systems report no size.
        let capacity_bytes = if disk_bytes == 0 { u64::MAX } else { disk_bytes }
            .saturating_sub(shards.first()?.reserve_bytes) as f64;
        Some(Self {
            build,
            uptime_ms,
            capacity_bytes,
            used_bytes: disk_bytes.saturating_sub(free_bytes) as f64,
            shards,
        })
    }
}
