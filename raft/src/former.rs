//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod driver {
    pub use crate::driver::MemoryCapacity as Room;
}

mod methods {
    use crate::Driver;
    use chronik_wal::types::PeerId;
    use chronik_wal::types::RaftGroupId;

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
            self.needs_paced_append(group, peer)
        }

        pub fn feed(&mut self, group: RaftGroupId, peer: PeerId) {
            self.send_paced_append(group, peer);
        }

        pub fn hurry_voters(&mut self, group: RaftGroupId) {
            self.resume_backpressured_voters(group);
        }

        pub fn hold_leader(&mut self, group: RaftGroupId, is_throttled: bool) {
            self.throttle_leader(group, is_throttled);
        }
    }
}
