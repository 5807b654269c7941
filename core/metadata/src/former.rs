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
    pub use crate::bootstrap::{
        BootstrapStatus as Standing, InitialVoter as Founder, NodeBootstrapStatus as Hello,
        POLL_INTERVAL_MS as ASK_EVERY_MS,
    };
}

pub(crate) mod command {
    pub use crate::command::PartitionAssignment as PartitionPlacement;
}

pub(crate) mod controller {
    pub use crate::controller::{EntryError as RowError, mutation_quota as mutations};
}

pub(crate) mod controller_acls {
    pub use crate::controller::acls::{
        SECURITY_UNSUPPORTED_MESSAGE as NOT_YET, parse_describe_filter as described,
    };
}

pub(crate) mod forward {
    pub use crate::forward::{
        ForwardReply as Answer, ForwardRequest as Ask, decode_reply as decode_answer,
        decode_request as decode_ask, encode_reply as encode_answer, encode_request as encode_ask,
    };
}

pub(crate) mod freshness {
    pub use crate::freshness::{
        FRESHNESS_CHECK_INTERVAL_MS as SURVEY_EVERY_MS, Freshness as Recency, FreshnessCheck as Survey,
        STALENESS_MAX_MS as RIGHTS_HOLD_MS,
    };
}

pub(crate) mod mirror {
    pub use crate::mirror::SourceSettings as Link;
}

pub(crate) mod placement {
    pub use crate::placement::interleave_racks as ring;
}

pub(crate) mod producer_ids {
    pub use crate::producer_ids::{PRODUCER_ID_BLOCK_SIZE as BLOCK_IDS, ProducerIdAllocation as Take};
}

pub(crate) mod requests {
    pub use crate::requests::{MutationQuotaClient as Mutator, ReassignmentReport as Reached};
}

pub(crate) mod security {
    pub use crate::security::CredentialChange as PasswordChange;
}

pub(crate) mod snapshot {
    pub use crate::snapshot::RemovedNodes as Departures;
}

pub(crate) mod state {
    pub use crate::state::{UNREGISTERED_BROKERS_MAX as DEPARTED_KEPT_MAX, UnregisteredBroker as Departed};
}

mod methods {
    use crate::bootstrap::Bootstrap;
    use crate::bootstrap::NodeBootstrapStatus;
    use crate::command::Replica;
    use crate::command::RequestId;
    use crate::controller::Controller;
    use crate::controller::Plan;
    use crate::controller::PlanContext;
    use crate::freshness::Freshness;
    use crate::freshness::FreshnessCheck;
    use crate::requests::ControllerRequest;
    use crate::requests::ReassignmentReport;
    use crate::security::CredentialChange;
    use crate::security::SecurityState;
    use crate::security::UserResult;
    use crate::snapshot::Snapshot;
    use crate::snapshot::SnapshotBuilder;
    use crate::snapshot::TopicView;
    use crate::state::MetadataReplicas;
    use crate::state::MetadataState;
    use chronik_core_config::endpoint::Endpoint;
    use chronik_core_config::layers::ConfigMap;
    use chronik_security::sasl::delegation::Token;
    use chronik_wal_format::types::NodeId;
    use chronik_wal_format::types::PeerId;
    use chronik_wal_format::types::RaftIndex;
    use chronik_wal_format::types::Term;
    use kafka_protocol::messages::AddRaftVoterRequest;
    use kafka_protocol::messages::AddRaftVoterResponse;
    use std::sync::Arc;
    use uuid::Uuid;

    #[doc(hidden)]
    impl Bootstrap {
        pub fn heard(&mut self, from: NodeId, hello: NodeBootstrapStatus, now_ms: u64) {
            self.on_status(from, hello, now_ms);
        }

        pub fn lost(&mut self, node: NodeId) {
            self.on_unreachable(node);
        }
    }

    #[doc(hidden)]
    impl Controller {
        pub fn plan_fewer_features(&mut self, version: u16) -> Plan<()> {
            self.plan_feature_revocation(version)
        }

        pub fn plan_renewal(&mut self, topic: &Uuid, number: i32, lost: Replica) -> Plan<()> {
            self.plan_replica_replacement(topic, number, lost)
        }

        pub fn plan_growth(&mut self, snapshot: &Snapshot) -> Plan<()> {
            self.plan_replication_increase(snapshot)
        }
    }

    #[doc(hidden)]
    impl ControllerRequest {
        pub fn is_of_security(&self) -> bool {
            self.is_security_request()
        }
    }

    #[doc(hidden)]
    impl Freshness {
        pub fn holds(&self, now_ms: u64) -> bool {
            self.is_fresh(now_ms)
        }
    }

    #[doc(hidden)]
    impl FreshnessCheck {
        pub fn asked_ms(&self) -> u64 {
            self.started_ms()
        }

        pub fn is_over(&self, now_ms: u64) -> bool {
            self.is_next_due(now_ms)
        }

        pub fn lost(&mut self, node: NodeId) {
            self.on_disconnect(node);
        }

        pub fn told(&mut self, number: u64, peer: PeerId, end: RaftIndex) {
            self.on_last_index(number, peer, end);
        }

        pub fn ended_by(&self, peer: PeerId, index: RaftIndex) -> bool {
            self.has_last_index_at_most(peer, index)
        }
    }

    #[doc(hidden)]
    impl MetadataState {
        pub fn is_answered(&self, request: &RequestId) -> bool {
            self.is_request_completed(request)
        }
    }

    #[doc(hidden)]
    impl SnapshotBuilder {
        pub fn guest_known(&mut self, node: NodeId, raft: Endpoint) {
            self.set_joining_node(node, raft);
        }

        pub fn has_no_room_for_guest(&self, node: NodeId) -> bool {
            self.is_joining_node_over_limit(node)
        }

        pub fn shard_count_known(&mut self, node: NodeId, count: u16) {
            self.set_shard_count(node, count);
        }
    }

    #[doc(hidden)]
    impl Controller {
        pub fn committed(&mut self, state: &MetadataState) {
            self.on_plan_committed(state);
        }

        pub fn planned(&self) -> &MetadataState {
            self.speculative_state()
        }

        pub fn plan_voter(
            &mut self,
            request: &AddRaftVoterRequest,
            context: &PlanContext<'_>,
        ) -> Plan<AddRaftVoterResponse> {
            self.plan_voter_addition(request, context)
        }
    }

    #[doc(hidden)]
    impl MetadataReplicas {
        pub fn replaced(&self) -> Vec<PeerId> {
            self.lost_peers()
        }
    }

    #[doc(hidden)]
    impl MetadataState {
        pub fn set_for_broker(&self, node: NodeId) -> &ConfigMap {
            self.broker_configs_ref(node)
        }

        pub fn compacts(&self) -> bool {
            self.supports_compaction()
        }
    }

    #[doc(hidden)]
    impl SecurityState {
        pub fn token_by(&self, fingerprint: &str) -> Option<&Token> {
            self.token_by_fingerprint(fingerprint)
        }
    }

    #[doc(hidden)]
    impl Snapshot {
        pub fn topic_in_store(&self) -> Option<&Arc<TopicView>> {
            self.topic_needing_object_store()
        }
    }

    #[doc(hidden)]
    impl SnapshotBuilder {
        pub fn applied_to(&mut self, index: RaftIndex) {
            self.set_applied_index(index);
        }

        pub fn broker_reachable(&mut self, node: NodeId, reachable: bool) {
            self.set_broker_reachable(node, reachable);
        }
    }

    #[doc(hidden)]
    impl Bootstrap {
        pub fn hello(&self, now_ms: u64) -> NodeBootstrapStatus {
            self.own_status(now_ms)
        }
    }

    #[doc(hidden)]
    impl Controller {
        pub fn plan_completed_placement(
            &mut self,
            topic: &Uuid,
            partition_index: i32,
            report: &ReassignmentReport,
        ) -> Plan<()> {
            self.plan_reassignment_completion(topic, partition_index, report)
        }

        pub fn plan_completed_metadata_placement(&mut self, observed_members: &MetadataReplicas) -> Plan<()> {
            self.plan_quorum_change_completion(observed_members)
        }

        pub fn plan_passwords(
            &mut self,
            changes: &[CredentialChange],
            context: &PlanContext<'_>,
        ) -> Plan<Vec<UserResult>> {
            self.plan_scram_credentials(changes, context)
        }
    }

    #[doc(hidden)]
    impl ControllerRequest {
        pub const CATCH_UP: Self = Self::READ_BARRIER;

        pub fn is_catch_up(&self) -> bool {
            self.is_read_barrier()
        }
    }

    #[doc(hidden)]
    impl FreshnessCheck {
        pub fn repeat(&mut self, now_ms: u64) {
            self.allow_resend(now_ms);
        }
    }

    #[doc(hidden)]
    impl MetadataState {
        pub fn departed_count(&self) -> usize {
            self.unregistered_broker_count()
        }

        pub fn is_departed(&self, directory: &Uuid) -> bool {
            self.is_unregistered(directory)
        }

        pub fn has_compacted(&self) -> bool {
            self.has_used_compaction()
        }

        pub fn has_transactions(&self) -> bool {
            self.supports_transactions()
        }

        pub fn has_security(&self) -> bool {
            self.supports_security()
        }
    }

    #[doc(hidden)]
    impl SnapshotBuilder {
        pub fn in_sync_changed(
            &mut self,
            topic: &Uuid,
            partition_index: i32,
            term: Term,
            in_sync: &[NodeId],
        ) -> bool {
            self.isr_changed(topic, partition_index, term, in_sync)
        }
    }
}
