//! How much may come in: what clients produce here, and what leaders on other nodes send
//! (core/docs/safety.md, rules 4, 5 and 7).
//!
//! Both share one budget, [`super::ShardLimits::tail_bytes_max`], of which neither takes more than three
//! quarters: a node whose clients fill its memory still follows the leaders on other nodes, which wait for
//! its acknowledgements, and the other way round. What does not fit waits with the client (produce), or with
//! the leader (`chronik_raft::driver::Room`), which sends it again.
//!
//! A batch larger than half the budget may exceed it, one at a time (`passes_beyond`).
//!
//! Never refused: entries of the metadata group from its leader, heartbeats, votes, snapshots. All are small.
//! What coordinators and the controller write needs room like a produced batch, but see `has_room_for_plan`.
//!
//! **Nothing gets stuck.** What is in memory waits either for this node's disk, or for others to commit it.
//! As long as anything waits for the disk there is no more than the budget; when the disk has done its part,
//! memory is freed. When nothing does, memory is full of entries that lack a quorum, which may be lacking
//! just because other nodes are full likewise: then one entry is let in beyond the budget, whatever its
//! group; when that one is on disk, and no sooner, another.

use chronik_raft::driver::Room;

use super::context::ShardContext;

/// Leaders are told that there is room again when it is this part of the budget: not for every batch written.
const ROOM_AGAIN_PART: u64 = 8;

/// What the parts of the shard have in memory beside the logs' tails, and how the disk keeps up. Each part
/// notes its own.
#[derive(Debug, Default)]
pub(super) struct MemoryUse {
    /// Bytes proposed since Raft was last asked what is ready: neither the WAL nor the tails count them yet.
    pub(super) proposed_bytes: u64,
    /// Bytes of produced batches that wait before they are proposed (`clients/waiting_batches.rs`).
    pub(super) held_bytes: u64,
    /// Bytes of produced batches that a helper thread reads first, and of those behind them
    /// (`clients/opening.rs`).
    pub(super) opening_bytes: u64,
    /// Bytes of entries that came for groups still to be made (`replication/messages.rs`).
    pub(super) early_bytes: u64,
    /// Partition files are written, or are to be (`storage/write_behind.rs`).
    pub(super) files_are_busy: bool,
    /// The disk had no room for a partition's files.
    pub(super) files_are_full: bool,
}

impl ShardContext {
    /// Whether so many bytes may be proposed.
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        let (in_memory, budget) = (self.memory_bytes(), self.limits.tail_bytes_max);
        let led = self.driver.led_bytes() as u64 + self.unfollowed_bytes();
        let fits = in_memory + bytes <= budget && led + bytes <= share(budget);
        let has_wal_room = self.has_wal_room(bytes);
        if !has_wal_room {
            self.wal.hurry();
        }
        (fits || self.passes_beyond(bytes, in_memory)) && has_wal_room
    }

    /// Whether the controller may propose so many bytes. A WAL that is pinned by damage gets no room but by a plan of
    /// the controller, so none waits for that.
    pub(super) fn has_room_for_plan(&self, bytes: u64) -> bool {
        self.has_room(bytes) || (self.wal.is_pinned() && !self.wal.disk_is_full())
    }

    pub(super) fn disk_is_full(&self) -> bool {
        self.wal.disk_is_full() || self.memory.files_are_full
    }

    /// What may come in from leaders on other nodes, of so many bytes that do.
    pub(super) fn room_to_follow(&self, wanted: u64) -> Room {
        let (in_memory, budget) = (self.memory_bytes(), self.limits.tail_bytes_max);
        let followed = in_memory - self.driver.led_bytes() as u64 - self.unfollowed_bytes();
        let room = budget.saturating_sub(in_memory).min(share(budget).saturating_sub(followed));
        let space = self.space_to_follow();
        let allowed = room.min(space).min(wanted);
        let mut bytes = allowed;
        while bytes > 0 && !self.has_wal_room(bytes) {
            bytes /= 2;
        }
        // A quiet WAL that cut every append short would never see the load that makes it grow.
        if (bytes == 0 && wanted > 0 && space > 0) || (bytes < allowed && self.wal.is_quiet()) {
            self.wal.hurry();
        }
        // Whatever its size, one entry passes where there is room for a large one.
        let passes_beyond =
            !self.disk_is_full() && self.passes_beyond(budget, in_memory) && self.has_wal_room(1);
        let takes_one = passes_beyond || !(self.waits_for_disk() || self.wal.is_overdrawn());
        Room { bytes, takes_one: takes_one && space > 0 }
    }

    /// Whether so many bytes may exceed the budget. What is larger than half of it would hardly ever find the
    /// rest empty: files leave up to a quarter in memory as a cache. So it need not fit, as long as the
    /// others keep to their half.
    fn passes_beyond(&self, bytes: u64, in_memory: u64) -> bool {
        let half = self.limits.tail_bytes_max / 2;
        bytes > half && in_memory <= half
    }

    /// Tells the leaders that were told to send no more that they may, once there is room worth the while.
    pub(super) fn let_leaders_send(&mut self) {
        if self.driver.is_short() {
            let wanted = self.limits.tail_bytes_max / ROOM_AGAIN_PART;
            let room = self.room_to_follow(wanted);
            if room.takes_one || room.bytes >= wanted {
                self.driver.room_again();
            }
        }
    }

    /// Bytes of entries in memory, those on their way into the log and into groups still to come among them.
    fn memory_bytes(&self) -> u64 {
        self.driver.tail_bytes() as u64
            + self.driver.taken_bytes() as u64
            + self.memory.early_bytes
            + self.unfollowed_bytes()
    }

    /// Of these, what clients have sent and no tail counts yet.
    fn unfollowed_bytes(&self) -> u64 {
        let memory = &self.memory;
        memory.proposed_bytes + memory.held_bytes + memory.opening_bytes
    }

    fn has_wal_room(&self, bytes: u64) -> bool {
        let unseen =
            self.memory.proposed_bytes + self.driver.taken_bytes() as u64 + self.memory.opening_bytes;
        self.wal.has_room(usize::try_from(unseen + bytes).unwrap_or(usize::MAX))
    }

    /// Whether there is anything in memory that only this node's disk keeps there.
    fn waits_for_disk(&self) -> bool {
        self.driver.awaits_turn()
            || self.memory.proposed_bytes > 0
            || self.memory.files_are_busy
            || self.disk_is_full()
    }
}

/// What of the budget is for entries that this node leads, or for those that it follows.
fn share(budget: u64) -> u64 {
    budget - budget / 4
}
