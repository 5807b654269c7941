//! The credentials that authentication is checked against, for both the Kafka protocol and HTTP.

use chronik_core_metadata::security::SecurityState;
use chronik_security::sasl::{Credential, CredentialProvider, Decoy, Mechanism, TokenCredential, bearer};

use super::NodeSecurity;

/// This node's settings and the users of the cluster.
pub struct CredentialSource<'a> {
    /// The settings.
    pub security: &'a NodeSecurity,
    /// The users, from the latest known security state.
    pub state: &'a SecurityState,
}

impl CredentialProvider for CredentialSource<'_> {
    fn credential(&self, mechanism: Mechanism, user: &str) -> Option<Credential> {
        self.state.credential(user, mechanism).cloned()
    }

    fn delegation_token(&self, id: &str, mechanism: Mechanism) -> Option<TokenCredential> {
        self.security.token_secret.as_ref()?.credential(self.state.tokens.get(id)?, mechanism)
    }

    fn bearer(&self) -> Option<&bearer::TokenValidator> {
        self.security.bearer.as_ref()
    }

    fn decoy(&self) -> Decoy<'_> {
        self.state.decoy()
    }
}

#[doc(hidden)]
pub use crate::former::verifiers::*;
