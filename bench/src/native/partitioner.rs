//! Sticky partitioner for messages without a key. It uses one partition until a batch for that partition is
//! closed, and then moves to the next.

/// Chooses the partition for messages without a key.
#[derive(Debug)]
pub struct StickyPartitioner {
    current: usize,
    partition_count: usize,
}

impl StickyPartitioner {
    /// Creates a partitioner whose first partition depends on the client, so that clients start on different
    /// partitions.
    pub fn new(client: u32, partition_count: usize) -> Self {
        Self { current: client as usize % partition_count, partition_count }
    }

    /// Returns the current partition.
    pub fn current(&self) -> usize {
        self.current
    }

    /// Handles the closing of a batch for `partition`. If that is the current partition, moves to the next
    /// partition for which `has_leader` is true. If no partition has a leader, the current partition does not
    /// change.
    pub fn on_batch_closed(&mut self, partition: usize, has_leader: impl Fn(usize) -> bool) {
        if partition == self.current {
            let others = (1..=self.partition_count).map(|step| (self.current + step) % self.partition_count);
            self.current = others.into_iter().find(|other| has_leader(*other)).unwrap_or(self.current);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_kept_until_its_batch_is_closed() {
        let mut partitioner = StickyPartitioner::new(4, 3);
        assert_eq!(partitioner.current(), 1);
        partitioner.on_batch_closed(0, |_| true);
        assert_eq!(partitioner.current(), 1, "a batch of another partition changes nothing");
        partitioner.on_batch_closed(1, |_| true);
        assert_eq!(partitioner.current(), 2);
        partitioner.on_batch_closed(2, |partition| partition != 0);
        assert_eq!(partitioner.current(), 1, "a partition without a leader is skipped");
        partitioner.on_batch_closed(1, |_| false);
        assert_eq!(partitioner.current(), 1);
    }
}
