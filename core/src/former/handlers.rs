//! The former modules of `handlers`. Only re-exports and wrappers.

pub use crate::handlers::AUTHORIZED_OPERATIONS_OMITTED as OPERATIONS_NOT_ASKED;

pub mod admin {
    pub use crate::handlers::cluster::metadata_changes::handle as answer;
}

pub mod configs {
    pub use crate::handlers::cluster::configs::describe_configs;
}

pub mod elections {
    pub use crate::handlers::cluster::elections::elect;
}

pub mod fetch {
    pub use crate::handlers::data::fetch::start;
}

pub mod fetch_session {
    pub use crate::handlers::data::fetch_session::{
        PartitionFetchParams as Wanted, PartitionKey, Plan, ReportedState as Told, SessionCache,
        SessionRequest, TopicKey,
    };
}

pub mod find_coordinator {
    pub use crate::handlers::groups::find_coordinator::{
        FindCoordinatorReply as FindCoordinatorAnswer, find_coordinator, leaders,
    };
}

pub mod log_dirs {
    pub use crate::handlers::data::log_dirs::describe;
}

pub mod metadata {
    pub use crate::handlers::cluster::metadata::{
        BrokerRow, MetadataQuery, MetadataReply as MetadataAnswer, TopicKey, TopicRow, TopicSelection,
        metadata,
    };
}

pub mod offsets {
    pub use crate::handlers::data::offsets::{delete_records, list, offset_for_leader_epoch as epoch_ends};
}

pub mod produce {
    pub use crate::handlers::data::produce::{endpoints, start};
}

pub mod producer_id {
    pub use crate::handlers::transactions::producer_id::init;
}

pub mod settle {
    pub use crate::handlers::cluster::leader_check::{
        LEADERS_MAX, LeaderCheck as Look, Step, wait_for_live_leaders as settle,
    };
}

pub mod topic_partitions {
    pub use crate::handlers::cluster::topic_partitions::{describe_topic_partitions, rejected as refused};
}

#[doc(hidden)]
impl settle::Look {
    pub fn heard(&mut self, node: chronik_wal::types::NodeId, is_there: bool) {
        self.on_response(node, is_there);
    }
}
