//! Checks segment files as an external tool would read them (core/docs/safety.md, rule 34), and collects the
//! counts of reused files and read-ahead bytes. Part of the [`World`].

use chronik_wal_format::batch::LENGTH_PREFIX_BYTES;

use crate::world::World;

impl World {
    /// Checks that only zeros follow the batches in each `.log` file. Called once per process, when it exits.
    pub(crate) fn check_segments(&mut self, node: usize) -> Result<(), String> {
        let node = &self.nodes[node];
        for metrics in node.shards.iter().map(|host| host.shard.metrics()) {
            let counts = [
                ("segments reused", &metrics.segments_reused),
                ("bytes read ahead", &metrics.read_ahead_bytes),
            ];
            for (name, counter) in counts.into_iter().filter(|(_, counter)| counter.get() > 0) {
                *self.report.counts.entry(name).or_default() += counter.get();
            }
        }
        // Skip clusters, because there a file's batches may be followed by leftover blocks of a batch that a
        // new leader has replaced.
        if !self.plan.has_segment_pool || self.plan.nodes > 1 || !node.is_up() {
            return Ok(());
        }
        for path in node
            .disk
            .files()
            .iter()
            .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
        {
            let file = node.disk.contents(path).unwrap_or_default();
            let (mut position, mut previous_offset) = (0, -1);
            while let Some(start) = file.get(position..).and_then(<[u8]>::first_chunk::<LENGTH_PREFIX_BYTES>)
            {
                let [offset @ .., a, b, c, d] = *start;
                let (offset, len) = (i64::from_be_bytes(offset), u32::from_be_bytes([a, b, c, d]) as usize);
                if len == 0 {
                    break;
                }
                if offset <= previous_offset || len > 1 << 20 {
                    return Err(format!("{}: stale bytes follow the batches at {position}", path.display()));
                }
                (position, previous_offset) = (position + LENGTH_PREFIX_BYTES + len, offset);
            }
        }
        Ok(())
    }
}
