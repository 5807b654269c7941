//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod root {
    pub use crate::{cluster as cluster_command, security as security_command};

    pub mod console {
        pub use crate::args;
        pub use crate::consume::run as consume;
        pub use crate::group::run as group;
        pub use crate::produce::run as produce;
        pub use crate::topic::run as topic;
    }
}

pub(crate) mod cluster {
    pub use crate::cluster::print_outcome as tell;
}
