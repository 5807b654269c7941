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
    pub use crate::cluster::{print_outcome as tell, print_progress as progress};
}

pub(crate) mod cluster_access {
    pub use crate::cluster::access::from_args as of;
}

pub(crate) mod cluster_plan {
    pub use crate::cluster::plan::{
        raise_internal_replication_factor as grow_internal, set_preferred_leader as preferred_first,
        set_replication_factor as replicate,
    };
}

mod methods {
    use crate::cluster::Outcome;
    use crate::cluster::view::Partition;
    use crate::cluster::view::View;
    use serde_json::Value;
    use std::collections::BTreeSet;

    #[doc(hidden)]
    impl Outcome {
        pub fn done(text: String, json: Value) -> Self {
            Self::success(text, json)
        }
    }

    #[doc(hidden)]
    impl Partition {
        pub fn is_moving(&self) -> bool {
            self.is_reassigning()
        }
    }

    #[doc(hidden)]
    impl View {
        pub fn up(&self) -> BTreeSet<i32> {
            self.live_nodes()
        }

        pub fn moving(&self) -> impl Iterator<Item = &Partition> {
            self.reassigning()
        }

        pub fn counts(&self, node: i32) -> (usize, usize) {
            self.leader_and_replica_counts(node)
        }
    }
}
