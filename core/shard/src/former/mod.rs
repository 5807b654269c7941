//! Modules and methods that earlier releases exported, kept for existing callers. Only re-exports and wrappers, which
//! chronik's own code does not use.

pub(crate) mod names;

pub use crate::controller::{elections, formation, forward, registration};

pub mod contact {
    pub use crate::clients::quorum_check::QuorumWaits as Contacts;
}

pub mod dissemination {
    pub use crate::controller::leaders::KnownLeaders as Dissemination;
}

pub mod fetch {
    pub use crate::clients::fetch::{PendingFetch, trim};
}

pub mod handover {
    pub use crate::replication::leader_transfer::LeaderTransfers as Handover;
}

pub mod hold {
    pub use crate::clients::waiting_batches::{HeldBatches as Held, WaitingBatch as HeldItem};
}

pub mod housekeeping {
    pub use crate::shutdown::Stopping;
}

pub mod in_sync {
    pub use crate::{partition::in_sync::IsrState as InSync, replication::in_sync::IsrChecks as Watch};
}

pub mod making {
    pub use crate::creation::PartitionCreation as Making;
}

pub mod membership {
    pub use crate::replication::membership::Membership;
}

pub mod offsets {
    pub use crate::clients::offsets::{PendingDelete, PendingOffsets};
}

pub mod peers {
    pub use crate::replication::catch_up::CatchUp;
}

pub mod produce {
    pub use crate::clients::produce::{PendingProduce, StalledProduce as Stalled};
}

pub mod recycle {
    pub use crate::storage::wal_recycling::Recycling;
}

pub mod write_behind {
    pub use crate::storage::write_behind::WriteBehind;
}

#[doc(hidden)]
impl crate::Shard {
    pub fn turn(&mut self, now: crate::Now) -> bool {
        self.step(now)
    }
}
