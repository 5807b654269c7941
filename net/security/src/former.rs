//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod sasl {
    pub use crate::sasl::AuthenticationError as Refusal;
}

pub(crate) mod sasl_server {
    pub use crate::sasl::server::AuthenticationError as Refusal;
}

pub(crate) mod tls {
    pub use crate::tls::{
        PeerIdentity as LinkIdentity, Reloader as Keeper, issue as mint, peer_configs as links,
        reloader as keeper,
    };
}

pub(crate) mod tls_links {
    pub use crate::tls::links::{PeerIdentity as LinkIdentity, peer_configs as links};
}

pub(crate) mod tls_reloader {
    pub use crate::tls::reloader::Reloader as Keeper;
}

mod methods {
    use crate::acl::Authorizer;
    use crate::acl::AuthorizerRules;
    use crate::acl::Operation;
    use crate::acl::ResourceType;
    use crate::quota::Rate;
    use crate::sasl::Login;
    use crate::sasl::Mechanism;
    use crate::sasl::credential::Credential;
    use crate::sasl::delegation::Grant;
    use crate::sasl::plain::PasswordCache;
    use crate::sasl::plain::PasswordCheck;
    use crate::tls::TlsError;
    use crate::tls::reloader::Reloaded;
    use crate::tls::reloader::Reloader;

    #[doc(hidden)]
    impl Authorizer {
        pub fn without_lists(rules: &AuthorizerRules) -> Self {
            Self::without_acls(rules)
        }
    }

    #[doc(hidden)]
    impl Credential {
        pub fn is_password(&self, mechanism: Mechanism, password: &[u8]) -> bool {
            self.verify_password(mechanism, password)
        }
    }

    #[doc(hidden)]
    impl Grant {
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
}
