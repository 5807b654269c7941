//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod root {
    pub use crate::{
        ListenerSecurityContext as Gate, authentication as login, connection_rate as arrivals,
        reloaders as keepers,
    };
}

pub(crate) mod authentication {
    pub use crate::authentication::{FrameAction as Admission, SaslProgress as Progress};
}

pub(crate) mod connection_rate {
    pub use crate::connection_rate::ConnectionRates as ArrivalRates;
}

pub(crate) mod reloaders {
    pub use crate::reloaders::CertificateReloaders as Keepers;
}

pub(crate) mod verifiers {
    pub use crate::verifiers::CredentialSource as Known;
}

mod methods {
    use crate::ListenerSecurityContext;
    use crate::NodeSecurity;
    use crate::access::Access;
    use crate::audit::Audit;
    use crate::authentication::Client;
    use crate::authentication::FrameAction;
    use crate::authentication::Pending;
    use crate::authentication::SaslProgress;
    use crate::identity::Identity;
    use crate::quotas::Limits;
    use crate::reloaders::CertificateReloaders;
    use chronik_core_metadata::requests::MutationQuotaClient;
    use chronik_core_metadata::security::SecurityState;
    use chronik_net_codec::ErrorCode;
    use chronik_security::acl::Operation;
    use chronik_security::acl::Reason;
    use chronik_security::acl::ResourceType;
    use chronik_security::principal::Principal;
    use chronik_security::sasl::AuthenticationError;
    use chronik_security::sasl::CredentialProvider;
    use chronik_security::sasl::Login;
    use chronik_security::tls::PeerIdentity;
    use std::net::IpAddr;
    use std::sync::Arc;

    #[doc(hidden)]
    impl Access {
        pub fn at(
            now_ms: impl FnOnce() -> u64,
            security: &NodeSecurity,
            state: &SecurityState,
            identity: &Identity,
            client_address: IpAddr,
            api: &'static str,
        ) -> Self {
            Self::with_clock(now_ms, security, state, identity, client_address, api)
        }

        pub fn may_here_or_everywhere(
            &self,
            operation: Operation,
            resource: ResourceType,
            name: &str,
        ) -> bool {
            self.is_authorized_on_resource_or_cluster(operation, resource, name)
        }
    }

    #[doc(hidden)]
    impl Audit {
        pub fn refused(
            &self,
            who: &Principal,
            client_address: IpAddr,
            api: &str,
            argument_4: (Operation, ResourceType, &str),
            reason: &Reason,
            is_enforced: bool,
        ) {
            self.log_denied(who, client_address, api, argument_4, reason, is_enforced);
        }

        pub fn turned_away(&self, who: &Principal, client_address: IpAddr) {
            self.log_rejected_client(who, client_address);
        }

        pub fn failed_login(&self, peer: IpAddr, listener: &str, reason: &dyn std::fmt::Display) {
            self.log_failed_authentication(peer, listener, reason);
        }
    }

    #[doc(hidden)]
    impl CertificateReloaders {
        pub fn look(&mut self, is_forced: bool) {
            self.reload_if_changed(is_forced);
        }
    }

    #[doc(hidden)]
    impl Client {
        pub fn is_stranger(&self) -> bool {
            self.is_unauthenticated()
        }

        pub fn certified(&mut self, identity: Arc<Identity>) {
            self.set_tls_identity(identity);
        }

        pub fn told_versions(&mut self) {
            self.on_api_versions();
        }

        pub fn choose(
            &mut self,
            mechanism: &str,
            version: i16,
            now_ms: u64,
        ) -> (ErrorCode, Vec<&'static str>) {
            self.handle_sasl_handshake(mechanism, version, now_ms)
        }

        pub fn take_token(
            &mut self,
            token: &[u8],
            verifiers: &dyn CredentialProvider,
            state: &SecurityState,
            now_ms: u64,
        ) -> Option<SaslProgress> {
            self.handle_sasl_token(token, verifiers, state, now_ms)
        }
    }

    #[doc(hidden)]
    impl Limits {
        pub fn worked(&self, nanoseconds: u64, now_ms: u64) -> u64 {
            self.record_request_time(nanoseconds, now_ms)
        }

        pub fn counts_work(&self) -> bool {
            self.has_request_time_quota()
        }
    }

    #[doc(hidden)]
    impl NodeSecurity {
        pub fn gate(&self, listener: &str) -> Option<&Arc<ListenerSecurityContext>> {
            self.listener_security(listener)
        }

        pub fn is_behind(&self, now_ms: impl FnOnce() -> u64) -> bool {
            self.has_stale_acls(now_ms)
        }
    }

    #[doc(hidden)]
    impl Pending {
        pub fn settle(
            &self,
            login: &Login,
            state: &SecurityState,
            now_ms: u64,
        ) -> Result<u64, AuthenticationError> {
            self.complete(login, state, now_ms)
        }
    }

    #[doc(hidden)]
    impl Access {
        pub fn is_limited(&self) -> bool {
            self.is_acl_enabled()
        }
    }

    #[doc(hidden)]
    impl Audit {
        pub fn changed(&self, who: &Principal, client_address: IpAddr, what: &dyn std::fmt::Display) {
            self.log_change(who, client_address, what);
        }
    }

    #[doc(hidden)]
    impl Client {
        pub fn admit(&mut self, key: Option<i16>, state: &SecurityState, now_ms: u64) -> FrameAction {
            self.classify_frame(key, state, now_ms)
        }
    }

    #[doc(hidden)]
    impl Limits {
        pub fn produced(&self, bytes: u64, now_ms: u64) -> u64 {
            self.record_produce(bytes, now_ms)
        }

        pub fn fetched(&self, bytes: u64, now_ms: u64) -> u64 {
            self.try_record_fetch(bytes, now_ms)
        }

        pub fn delivered(&self, bytes: u64, now_ms: u64) -> u64 {
            self.record_unthrottled_fetch(bytes, now_ms)
        }
    }

    #[doc(hidden)]
    impl Access {
        pub fn may(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
            self.is_authorized(operation, resource, name)
        }

        pub fn may_on_cluster(&self, operation: Operation) -> bool {
            self.is_authorized_on_cluster(operation)
        }

        pub fn has(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
            self.has_permission(operation, resource, name)
        }

        pub fn has_on_cluster(&self, operation: Operation) -> bool {
            self.has_cluster_permission(operation)
        }

        pub fn may_any(&self, operation: Operation, resource: ResourceType) -> bool {
            self.is_authorized_by_resource_type(operation, resource)
        }

        pub fn operations(&self, resource: ResourceType, name: &str) -> i32 {
            self.authorized_operations(resource, name)
        }
    }

    #[doc(hidden)]
    impl Audit {
        pub fn may_log(&self, who: &Principal) -> bool {
            self.try_acquire_log_permit(who)
        }
    }

    #[doc(hidden)]
    impl CertificateReloaders {
        pub fn links_identity(&self) -> Option<Arc<arc_swap::ArcSwap<PeerIdentity>>> {
            self.peer_identity()
        }
    }

    #[doc(hidden)]
    impl Identity {
        pub fn is_current(&self, state: &SecurityState) -> bool {
            self.is_credential_valid(state)
        }
    }

    #[doc(hidden)]
    impl Limits {
        pub fn mutator(&self) -> Option<&MutationQuotaClient> {
            self.mutation_quota_client()
        }
    }
}
