//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

pub(crate) mod root {
    pub use crate::TieringStats as TieringFigures;
}

pub(crate) mod clients {
    pub use crate::clients::ValidatedBatch as Opened;
}

pub(crate) mod controller {
    pub use crate::controller::{ControllerReply as AdminReply, ControllerRequest as AdminRequest};
}

pub(crate) mod message {
    pub use crate::message::{
        EpochOutcome as EpochAnswer, OffsetOutcome as OffsetAnswer, SharedFetch as FoundElsewhere,
        SharedFetch as SharedFetchBytes, VerificationRequest as Candidate,
    };
}

pub(crate) mod open {
    pub use crate::open::{ControllerStartupState as MetadataPart, ShardParams as ShardSeed};
}

pub(crate) mod report {
    pub use crate::report::ReportRequest as Inquiry;
}

pub(crate) mod shares {
    pub use crate::shares::{ShareFetchParams as Wish, ShareStats as ShareFigures};
}

mod methods {
    use crate::Shard;
    use crate::controller::ControllerHost;
    use crate::open::OpenError;
    use chronik_core_coordinator::modern::FastHeartbeat;
    use chronik_core_metadata::freshness::Freshness;
    use chronik_core_metadata::security::CredentialChange;
    use chronik_net_codec::modern::ModernResponse;
    use chronik_wal::types::NodeId;
    use chronik_wal::types::RaftGroupId;
    use std::sync::Arc;

    #[doc(hidden)]
    impl ControllerHost {
        pub fn keep(&mut self, freshness: Arc<Freshness>) {
            self.set_freshness(freshness);
        }

        pub fn greet_first(&mut self, users: Vec<CredentialChange>) {
            self.set_initial_users(users);
        }
    }

    #[doc(hidden)]
    impl Shard {
        pub fn renew(
            &mut self,
            partition: RaftGroupId,
            renewal: &FastHeartbeat<'_>,
            now_ms: u64,
        ) -> Option<ModernResponse> {
            self.try_fast_heartbeat(partition, renewal, now_ms)
        }

        pub fn groups_known(&mut self, newest: RaftGroupId) {
            self.on_groups_known(newest);
        }

        pub fn serves(&self) -> bool {
            self.is_serving()
        }
    }

    #[doc(hidden)]
    impl Shard {
        pub fn begin_cluster(&mut self, peers: &[NodeId]) -> Result<(), OpenError> {
            self.form_or_join_cluster(peers)
        }
    }
}
