//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod acl {
    pub use crate::acl::{AuthorizerConfig as AuthorizerRules, WILDCARD as EVERY_NAME};
}

pub(crate) mod client {
    pub use crate::client::SaslCredentials as ClientLogin;
}

pub(crate) mod sasl {
    pub use crate::sasl::{AuthenticationError as Refusal, CredentialProvider as Verifiers};
}

pub(crate) mod sasl_bearer {
    pub use crate::sasl::bearer::TokenValidator as Keys;
}

pub(crate) mod sasl_delegation {
    pub use crate::sasl::delegation::TokenInformation as Grant;
}

pub(crate) mod sasl_server {
    pub use crate::sasl::server::{AuthenticationError as Refusal, CredentialProvider as Verifiers};
}

pub(crate) mod tls {
    pub use crate::tls::{
        CertificateAuthority as Authority, IssuedCertificate as Issued, PeerIdentity as LinkIdentity,
        Reloader as Keeper, client_config_from_security as client_of, issue as mint, peer_configs as links,
        reloader as keeper,
    };
}

pub(crate) mod tls_client {
    pub use crate::tls::client::client_config_from_security as client_of;
}

pub(crate) mod tls_issue {
    pub use crate::tls::issue::{CertificateAuthority as Authority, IssuedCertificate as Issued};
}

pub(crate) mod tls_links {
    pub use crate::tls::links::{PeerIdentity as LinkIdentity, peer_configs as links};
}

pub(crate) mod tls_reloader {
    pub use crate::tls::reloader::Reloader as Keeper;
}

mod methods {
    use crate::acl::Authorizer;
    use crate::acl::AuthorizerConfig;
    use crate::acl::Operation;
    use crate::acl::ResourceType;
    use crate::principal::Principal;
    use crate::quota::Bucket;
    use crate::quota::Counters;
    use crate::quota::Entity;
    use crate::quota::QuotaKey;
    use crate::quota::Rate;
    use crate::sasl::Login;
    use crate::sasl::Mechanism;
    use crate::sasl::client::ClientExchange;
    use crate::sasl::credential::Credential;
    use crate::sasl::credential::CredentialError;
    use crate::sasl::delegation::TokenInformation;
    use crate::sasl::plain::PasswordCache;
    use crate::sasl::plain::PasswordCheck;
    use crate::tls::TlsError;
    use crate::tls::issue::CertificateAuthority;
    use crate::tls::issue::IssuedCertificate;
    use crate::tls::reloader::Reloaded;
    use crate::tls::reloader::Reloader;
    use crate::tls::server::ServerIdentity;
    use std::net::IpAddr;
    use std::sync::Arc;

    #[doc(hidden)]
    impl Authorizer {
        pub fn without_lists(rules: &AuthorizerConfig) -> Self {
            Self::super_users_only(rules)
        }
    }

    #[doc(hidden)]
    impl Credential {
        pub fn is_password(&self, mechanism: Mechanism, password: &[u8]) -> bool {
            self.verify_password(mechanism, password)
        }
    }

    #[doc(hidden)]
    impl TokenInformation {
        pub fn is_kept_by(&self, user: &str) -> bool {
            self.is_renewable_by(user)
        }

        pub fn concerns(&self, user: &str) -> bool {
            self.is_visible_to(user)
        }
    }

    #[doc(hidden)]
    impl PasswordCheck {
        pub fn remembered(&self, cache: &PasswordCache) -> Option<Login> {
            self.cached(cache)
        }
    }

    #[doc(hidden)]
    impl Rate {
        pub fn take_back(&self, amount: u64) {
            self.unrecord(amount);
        }
    }

    #[doc(hidden)]
    impl ResourceType {
        pub fn takes(self, operation: Operation) -> bool {
            self.supports(operation)
        }
    }

    #[doc(hidden)]
    impl<T> Reloader<T> {
        pub fn look(&mut self) -> Option<Result<Reloaded, TlsError>> {
            self.reload_if_changed()
        }
    }

    #[doc(hidden)]
    impl Authorizer {
        pub fn allows_any(
            &self,
            principal: &Principal,
            client_ip: IpAddr,
            operation: Operation,
            resource: ResourceType,
        ) -> bool {
            self.allows_by_resource_type(principal, client_ip, operation, resource)
        }

        pub fn operations(
            &self,
            principal: &Principal,
            client_ip: IpAddr,
            resource: ResourceType,
            name: &str,
        ) -> i32 {
            self.authorized_operations(principal, client_ip, resource, name)
        }
    }

    #[doc(hidden)]
    impl Bucket {
        pub fn take_anyway(&mut self, partitions: u32, tokens_per_second: f64, now_ms: u64) -> u64 {
            self.take_permissive(partitions, tokens_per_second, now_ms)
        }
    }

    #[doc(hidden)]
    impl CertificateAuthority {
        pub fn node(&self, hosts: &[String], days: u32) -> Result<IssuedCertificate, TlsError> {
            self.issue_node_certificate(hosts, days)
        }

        pub fn client(&self, common_name: &str, days: u32) -> Result<IssuedCertificate, TlsError> {
            self.issue_client_certificate(common_name, days)
        }
    }

    #[doc(hidden)]
    impl ClientExchange {
        pub fn by_token(self) -> Self {
            self.with_token_auth()
        }

        pub fn first(&self) -> Vec<u8> {
            self.initial_response()
        }
    }

    #[doc(hidden)]
    impl Counters {
        pub fn own_rate(&self, key: QuotaKey, entity: Entity, now_ms: u64) -> Result<Arc<Rate>, Arc<Rate>> {
            self.try_dedicated_rate(key, entity, now_ms)
        }
    }

    #[doc(hidden)]
    impl Credential {
        pub fn of_password(mechanism: Mechanism, password: &str, iterations: u32) -> Self {
            Self::from_password(mechanism, password, iterations)
        }

        pub fn of_salted_password(
            mechanism: Mechanism,
            salt: Vec<u8>,
            iterations: u32,
            salted_password: &[u8],
        ) -> Result<Self, CredentialError> {
            Self::from_salted_password(mechanism, salt, iterations, salted_password)
        }
    }

    #[doc(hidden)]
    impl ServerIdentity {
        pub fn serves(&self, host: &str) -> bool {
            self.covers_host(host)
        }
    }
}
