//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

pub(crate) mod root {
    pub use crate::commands::{
        cluster, cluster as cluster_command, config as config_command, store as store_command,
    };
    pub use crate::former::partition;
    pub use chronik_core_cli::{console, security as security_command};
    pub use chronik_core_mirror::command as mirror_command;
}

pub(crate) mod handlers_affinity {
    pub use crate::handlers::affinity::single_owner as sole;
}

pub(crate) mod handlers_cluster {
    pub use crate::shard::controller::quorum::{
        QuorumMember, QuorumView, describe as describe_quorum, for_version as quorum_for_version,
    };
}

pub(crate) mod handlers_dispatch {
    pub use crate::handlers::dispatch::{
        CompletionCallback as Done, DispatchResult as Started, OutcomeFuture as Later,
        frame_or_close as frame_or_leave, is_pipelinable as pipelines,
    };
}

pub(crate) mod handlers_gather {
    pub use crate::handlers::gather::FirstCompleted as First;
}

pub(crate) mod handlers_groups {
    pub use crate::handlers::groups::handle as answer;
}

pub(crate) mod handlers_service {
    pub use crate::handlers::context::{HandlerContext as Broker, resolve, resolve_key, resolve_name};
}

pub(crate) mod node_data {
    pub use crate::node::data::reshard_if_needed as fit_shards;
}

pub(crate) mod node_repair {
    pub use crate::node::repair::CorruptPartition as Damage;
}

pub(crate) mod node_repair_recover {
    pub use crate::node::repair::recover::{RecoverySummary as Survey, plan as survey};
}

pub(crate) mod node_start {
    pub use crate::node::start::OpenedNode as Opened;
}

mod methods {
    use crate::admin::AdminEndpoint;
    use crate::cli::Cli;
    use crate::handlers::affinity::Affinity;
    use crate::handlers::cluster::leader_check::LeaderCheck;
    use crate::handlers::context::HandlerContext;
    use crate::handlers::data::fetch_session::PartitionKey;
    use crate::handlers::data::fetch_session::ReportedState;
    use crate::handlers::data::fetch_session::SessionCache;
    use crate::handlers::service::Connection;
    use crate::metadata::snapshot::Snapshot;
    use crate::node::repair::RepairError;
    use crate::node::repair::Report;
    use crate::node::repair::recover::Recovery;
    use crate::node::repair::recover::RecoverySummary;
    use crate::runtime::peers::Peers;
    use crate::runtime::router::Router;
    use crate::runtime::step_budget::StepBudget;
    use chronik_wal::types::NodeId;
    use chronik_wal::types::ShardId;
    use std::collections::BTreeSet;
    use std::ffi::OsString;
    use std::sync::Arc;

    #[doc(hidden)]
    impl AdminEndpoint {
        pub fn stops(&self) {
            self.set_stopping();
        }
    }

    #[doc(hidden)]
    impl Affinity {
        pub fn note(
            &mut self,
            own: ShardId,
            owner: Option<ShardId>,
            now_ms: impl FnOnce() -> u64,
        ) -> Option<ShardId> {
            self.record_request(own, owner, now_ms)
        }
    }

    #[doc(hidden)]
    impl Connection {
        pub fn note_owners(&mut self, router: &Router, owners: impl Iterator<Item = ShardId>) {
            self.record_owners(router, owners);
        }
    }

    #[doc(hidden)]
    impl Peers {
        pub fn heard(&self, node: NodeId, address: Option<Arc<str>>) {
            self.on_peer_connected(node, address);
        }
    }

    #[doc(hidden)]
    impl Recovery<'_> {
        pub fn survey(&self) -> &RecoverySummary {
            self.summary()
        }

        pub fn carry_out(self) -> Result<RecoverySummary, RepairError> {
            self.execute()
        }
    }

    #[doc(hidden)]
    impl Report {
        pub fn is_sound(&self) -> bool {
            self.is_valid()
        }
    }

    #[doc(hidden)]
    impl SessionCache {
        pub fn tell(
            &mut self,
            session_id: i32,
            key: &PartitionKey,
            reported: ReportedState,
            has_records: bool,
        ) -> bool {
            self.record_reported(session_id, key, reported, has_records)
        }
    }

    #[doc(hidden)]
    impl Peers {
        pub fn metadata(&self, snapshot: &Arc<Snapshot>) {
            self.apply_metadata(snapshot);
        }
    }

    #[doc(hidden)]
    impl StepBudget {
        pub fn after(&mut self, visits: usize, took_ms: u64) -> usize {
            self.adjust(visits, took_ms)
        }
    }

    #[doc(hidden)]
    impl Affinity {
        pub fn moved(&mut self, now_ms: u64) {
            self.on_moved(now_ms);
        }
    }

    #[doc(hidden)]
    impl Cli {
        pub fn read(args: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
            Self::parse_with_default_command(args)
        }
    }

    #[doc(hidden)]
    impl HandlerContext {
        pub fn count_sessions(&self) {
            self.update_fetch_session_metrics();
        }
    }

    #[doc(hidden)]
    impl LeaderCheck {
        pub fn into_lost(self) -> BTreeSet<NodeId> {
            self.into_unreachable_nodes()
        }
    }
}
