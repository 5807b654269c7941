//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod driver {
    pub use crate::driver::MemoryCapacity as Room;
}

pub(crate) mod frames {
    pub use crate::frames::FrameDecodeError as FrameFault;
}

mod methods {
    use crate::Driver;
    use crate::driver::memory::MemoryCapacity;
    use crate::error::ProposeError;
    use crate::error::StepError;
    use chronik_wal::types::PeerId;
    use chronik_wal::types::RaftGroupId;
    use chronik_wal::types::RaftIndex;
    use chronik_wal::types::Term;
    use raft::eraftpb::Message;

    #[doc(hidden)]
    impl Driver {
        pub fn is_short(&self) -> bool {
            self.has_backpressure()
        }

        pub fn room_again(&mut self) {
            self.clear_backpressure();
        }

        pub fn awaits_turn(&self) -> bool {
            self.awaits_wal_write()
        }

        pub fn is_resting(&self, group: RaftGroupId) -> bool {
            self.is_quiescent(group)
        }

        pub fn resting_count(&self) -> usize {
            self.quiescent_count()
        }

        pub fn ask_quorum(&mut self, group: RaftGroupId) -> bool {
            self.request_quorum_check(group)
        }

        pub fn is_hungry(&self, group: RaftGroupId, peer: PeerId) -> bool {
            self.needs_throttled_append(group, peer)
        }

        pub fn feed(&mut self, group: RaftGroupId, peer: PeerId) {
            self.send_throttled_append(group, peer, u64::MAX);
        }

        pub fn hurry_voters(&mut self, group: RaftGroupId) {
            self.resume_backpressured_voters(group);
        }

        pub fn hold_leader(&mut self, group: RaftGroupId, is_throttled: bool) {
            self.throttle_leader(group, is_throttled);
        }
    }

    #[doc(hidden)]
    impl Driver {
        pub fn note_cached(&mut self, from: PeerId, group: RaftGroupId, index: RaftIndex, term: Term) {
            self.on_write_cache_report(from, group, index, term);
        }

        pub fn held_by_all(&self, group: RaftGroupId, own_cached_index: RaftIndex) -> Option<RaftIndex> {
            self.min_durable_or_cached_index(group, own_cached_index)
        }

        pub fn peer_lost(&mut self, group: RaftGroupId, peer: PeerId, rank: usize, is_process_dead: bool) {
            self.on_peer_disconnected(group, peer, rank, is_process_dead);
        }

        pub fn peer_found(&mut self, group: RaftGroupId, peer: PeerId) {
            self.on_peer_connected(group, peer);
        }

        pub fn step_within(
            &mut self,
            from: PeerId,
            group: RaftGroupId,
            message: Message,
            capacity: MemoryCapacity,
        ) -> Result<(), StepError> {
            self.step_with_memory_limit(from, group, message, capacity)
        }

        pub fn led_bytes(&self) -> usize {
            self.leader_tail_bytes()
        }

        pub fn taken_bytes(&self) -> usize {
            self.received_entry_bytes()
        }

        pub fn may_propose(&self, group: RaftGroupId, bytes: usize) -> Result<Term, ProposeError> {
            self.check_proposable(group, bytes)
        }

        pub fn set_announces_commits(&mut self, group: RaftGroupId, should_broadcast: bool) {
            self.set_broadcast_commit(group, should_broadcast);
        }

        pub fn set_paced(&mut self, group: RaftGroupId, peer: PeerId, is_throttled: bool) {
            self.set_member_throttled(group, peer, is_throttled);
        }
    }
}
