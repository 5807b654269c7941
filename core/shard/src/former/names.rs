//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

pub(crate) mod controller {
    pub use crate::controller::{ControllerReply as AdminReply, ControllerRequest as AdminRequest};
}

pub(crate) mod message {
    pub use crate::message::{SharedFetch as FoundElsewhere, SharedFetch as SharedFetchBytes};
}

pub(crate) mod open {
    pub use crate::open::ShardParams as ShardSeed;
}
