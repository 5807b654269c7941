//! A node's pool of producer ids. It obtains blocks from the metadata quorum and allocates ids one at a time.
//!
//! Owned by shard 0 of each node. The unused ids of a block are lost when the node stops. After a power loss,
//! a node may replay the allocation of blocks that it has already used. Ids are still never reused, because a
//! block belongs to one incarnation of the node: the one that was registered when the block was written to
//! the metadata log.

/// Number of ids per block (Kafka's `ProducerIdsBlock.PRODUCER_ID_BLOCK_SIZE`): one metadata entry per
/// thousand producers.
pub const PRODUCER_ID_BLOCK_SIZE: i64 = 1000;

/// The result of requesting an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProducerIdAllocation {
    /// The allocated id.
    Id(i64),
    /// No ids are left. The caller must request a block and retry when it arrives.
    RequestBlock,
    /// No ids are left, and a block has already been requested or cannot be requested yet.
    Wait,
}

/// The ids that this node may allocate.
#[derive(Clone, Debug, Default)]
pub struct ProducerIds {
    next: i64,
    end: i64,
    is_block_requested: bool,
}

impl ProducerIds {
    /// Allocates the next id. `is_registered` is whether this incarnation of the node is registered and may
    /// therefore request blocks.
    pub fn take(&mut self, is_registered: bool) -> ProducerIdAllocation {
        if self.next < self.end {
            self.next += 1;
            return ProducerIdAllocation::Id(self.next - 1);
        }
        if self.is_block_requested || !is_registered {
            return ProducerIdAllocation::Wait;
        }
        self.is_block_requested = true;
        ProducerIdAllocation::RequestBlock
    }

    /// Gives up the ids below `first`. Internal.
    #[doc(hidden)]
    pub fn skip_to(&mut self, first: i64) {
        self.next = self.next.max(first);
    }

    /// Installs a committed block that was allocated to this incarnation of the node.
    pub fn block_granted(&mut self, first: i64, count: i64) {
        self.next = first;
        self.end = first + count;
        self.is_block_requested = false;
    }

    /// Records that the block request failed, so that the next [`Self::take`] requests a block again.
    pub fn block_failed(&mut self) {
        self.is_block_requested = false;
    }
}

#[doc(hidden)]
pub use crate::former::producer_ids::*;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_a_block_once_and_allocates_each_id_once() {
        let mut ids = ProducerIds::default();
        assert_eq!(ids.take(false), ProducerIdAllocation::Wait);
        assert_eq!(ids.take(true), ProducerIdAllocation::RequestBlock);
        assert_eq!(ids.take(true), ProducerIdAllocation::Wait);
        ids.block_granted(2000, 2);
        assert_eq!(
            [ids.take(true), ids.take(false), ids.take(true)],
            [
                ProducerIdAllocation::Id(2000),
                ProducerIdAllocation::Id(2001),
                ProducerIdAllocation::RequestBlock
            ]
        );
        ids.block_failed();
        assert_eq!(ids.take(true), ProducerIdAllocation::RequestBlock);
    }
}
