//! Handles the completion of a WAL write.

use chronik_wal::types::{PeerId, RaftGroupId, WalWriteNumber};

use super::{Driver, Outgoing};

impl Driver {
    /// Records that every WAL write up to `write_number` is durable. The next [`Driver::run_ready`] returns the
    /// messages that waited for these writes and the entries that are committed as a result.
    pub fn on_durable(&mut self, write_number: WalWriteNumber) {
        while let Some((awaited_write, group)) = self.awaited_wal_writes.front().copied() {
            if awaited_write > write_number {
                return;
            }
            self.awaited_wal_writes.pop_front();
            if let Some(slot) = self.slot_of(group) {
                self.on_group_durable(slot, group, write_number);
            }
        }
    }

    fn on_group_durable(&mut self, slot: usize, id: RaftGroupId, write_number: WalWriteNumber) {
        let group = self.slots[slot].as_mut().expect("a referenced slot holds a group");
        group.flush_proposals();
        while let Some(front) = group.unpersisted.front() {
            if front.write_number > write_number {
                break;
            }
            let persisted_ready = group.unpersisted.pop_front().expect("the queue is not empty");
            group.durable_term = group.durable_term.max(persisted_ready.term);
            group.node.on_persist_ready(persisted_ready.ready_number);
            self.sendable_messages.extend(persisted_ready.held_messages.into_iter().map(|mut message| {
                group.mark_backpressure(&mut message);
                Outgoing { to: PeerId(message.to), group: id, message }
            }));
        }
        if group.unpersisted_snapshot_write.is_some_and(|snapshot_write| snapshot_write <= write_number) {
            group.unpersisted_snapshot_write = None;
        }
        if group
            .unpersisted_conf_change
            .is_some_and(|(conf_change_write, _)| conf_change_write <= write_number)
        {
            group.unpersisted_conf_change = None;
        }
        group.advance_applied();
        self.mark_dirty(slot);
    }
}
