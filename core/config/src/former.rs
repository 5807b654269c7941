//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod broker {
    pub use crate::broker::check_consistency as check_together;
}

pub(crate) mod group {
    pub use crate::group::check_consistency as check_together;
}

pub(crate) mod tables {
    pub use crate::tables::is_new_in_kafka_4_4 as is_of_kafka_4_4;
}

pub(crate) mod topic {
    pub use crate::topic::{
        LEGACY_MESSAGE_BYTES_MAX as MESSAGE_BYTES_MAX_FIRST, check_consistency as check_together,
    };
}

mod methods {
    use crate::layers::SourcedValue;

    #[doc(hidden)]
    impl SourcedValue {
        pub fn in_unit_asked_for(self) -> String {
            self.in_requested_unit()
        }
    }
}
