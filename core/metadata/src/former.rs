//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod root {
    pub use crate::{freshness as recency, initial_users as first_users};

    pub mod admin {
        pub use crate::requests::{
            ControllerReply as AdminReply, ControllerRequest as AdminRequest, Reached,
        };
    }
}

pub(crate) mod bootstrap {
    pub use crate::bootstrap::BootstrapStatus as Standing;
}

pub(crate) mod command {
    pub use crate::command::PartitionAssignment as PartitionPlacement;
}

pub(crate) mod controller {
    pub use crate::controller::mutation_quota as mutations;
}

pub(crate) mod freshness {
    pub use crate::freshness::{Freshness as Recency, STALENESS_MAX_MS as RIGHTS_HOLD_MS};
}
