//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod broker {
    pub use crate::broker::check_consistency as check_together;
}

pub(crate) mod group {
    pub use crate::group::{check_consistency as check_together, parse_by_duration_ms as age_ms};
}

pub(crate) mod layers {
    pub use crate::layers::topic_values_by_precedence as topic_chain;
}

pub(crate) mod server_mirrors {
    pub use crate::server::mirrors::parse_mirror_sources as reread;
}

pub(crate) mod tables {
    pub use crate::tables::is_new_in_kafka_4_4 as is_of_kafka_4_4;
}

pub(crate) mod tiering {
    pub use crate::tiering::REMOTE_LOG_STORAGE_SYSTEM_ENABLE as SYSTEM_ENABLE;
}

pub(crate) mod topic {
    pub use crate::topic::{
        LEGACY_MESSAGE_BYTES_MAX as MESSAGE_BYTES_MAX_FIRST, check_consistency as check_together,
    };
}

mod methods {
    use crate::definition::Kind;
    use crate::layers::BrokerLayers;
    use crate::layers::SourcedValue;
    use crate::throttled::ThrottledReplicas;
    use chronik_wal_format::types::NodeId;

    #[doc(hidden)]
    impl SourcedValue {
        pub fn in_unit_asked_for(self) -> String {
            self.in_requested_unit()
        }
    }

    #[doc(hidden)]
    impl BrokerLayers {
        pub fn chain(&self, name: &'static str) -> Vec<SourcedValue> {
            self.values_by_precedence(name)
        }

        pub fn own(&self, name: &'static str) -> Option<String> {
            self.value_without_synonyms(name)
        }
    }

    #[doc(hidden)]
    impl Kind {
        pub fn wire_number(self) -> i8 {
            self.config_type_id()
        }
    }

    #[doc(hidden)]
    impl ThrottledReplicas {
        pub fn covers(&self, partition: i32, broker: NodeId) -> bool {
            self.contains(partition, broker)
        }
    }
}
