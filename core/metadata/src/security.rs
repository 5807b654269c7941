//! The cluster's security metadata: ACLs, SCRAM credentials, delegation tokens and quotas.
//!
//! Part of the metadata state; every shard reads it from the snapshot. Cheap to clone.
//!
//! Invariant: `changes` increases with each change and is persisted with the state, so two states with the
//! same count are equal. Caches rely on this.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_security::acl::{AclSet, Binding};
use chronik_security::quota::{Entity, QuotaSet};
use chronik_security::sasl::credential::ITERATIONS;
use chronik_security::sasl::delegation::Token;
use chronik_security::sasl::{Credential, Decoy, Mechanism};
use serde::{Deserialize, Serialize};

/// Maximum number of credentials in a cluster, counting one per user and mechanism. Every node keeps all of
/// them in memory.
pub const CREDENTIALS_MAX: usize = 100_000;

/// The security metadata of a cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SecurityState {
    /// The ACLs.
    pub acls: AclSet,
    /// The users' SCRAM credentials.
    pub credentials: BTreeMap<UserKey, Credential>,
    /// Delegation tokens by their ids.
    pub tokens: BTreeMap<String, Arc<Token>>,
    /// The client quotas.
    pub quotas: QuotaSet,
    /// Number of changes applied to this state.
    pub changes: u64,
}

/// A credential to store or delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialChange {
    /// The user and mechanism.
    #[serde(flatten)]
    pub key: UserKey,
    /// The credential to store; `None` deletes it.
    pub credential: Option<Credential>,
}

/// A requested change to a delegation token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum TokenChange {
    /// Stores a new token.
    Issue {
        /// The new token.
        token: Box<Token>,
    },
    /// Changes a token's expiry time.
    End {
        /// The token's fingerprint.
        fingerprint: String,
        /// The requesting user.
        user: String,
        /// Time of the request in Unix milliseconds.
        now_ms: u64,
        /// The token's lifetime from `now_ms`; `None` removes the token.
        after_ms: Option<u64>,
    },
}

/// The result of one user's credential changes, which are applied atomically.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserResult {
    /// The user.
    pub user: String,
    /// The Kafka error code; 0 for success.
    pub code: i16,
    /// The error message.
    pub message: Option<String>,
}

/// Identifies a credential. A user may have one per SCRAM mechanism.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UserKey {
    /// The user's name.
    pub user: String,
    /// The mechanism.
    #[serde(with = "mechanism_name")]
    pub mechanism: Mechanism,
}

impl SecurityState {
    /// Whether nothing has ever been stored here.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.changes == 0
    }

    /// Whether the user has a credential for any mechanism.
    #[must_use]
    pub fn has_user(&self, user: &str) -> bool {
        Mechanism::ALL.into_iter().any(|mechanism| self.credential(user, mechanism).is_some())
    }

    /// Returns a user's credential for a mechanism.
    #[must_use]
    pub fn credential(&self, user: &str, mechanism: Mechanism) -> Option<&Credential> {
        self.credentials.get(&UserKey { user: user.to_owned(), mechanism })
    }

    /// Returns the decoy: the parameters of a fake credential that is used for unknown user names, so that
    /// clients cannot find out which users exist. The decoy's secret is the same on every node and across
    /// restarts.
    #[must_use]
    pub fn decoy(&self) -> Decoy<'_> {
        match self.credentials.values().next() {
            Some(credential) => credential.as_decoy(),
            None => Decoy { secret: &[], iterations: *ITERATIONS.start() },
        }
    }

    /// Removes bindings, then adds others. Removing a missing binding or adding an existing one is not an
    /// error.
    pub fn change_acls(&mut self, removed: &[Binding], added: &[Binding]) {
        for binding in removed {
            self.acls.remove(binding);
        }
        for binding in added {
            self.acls.insert(binding.clone());
        }
        self.changes += 1;
    }

    /// The delegation token with this fingerprint.
    #[must_use]
    pub fn token_by_fingerprint(&self, fingerprint: &str) -> Option<&Token> {
        self.tokens.values().map(Arc::as_ref).find(|token| token.fingerprint == fingerprint)
    }

    /// Removes delegation tokens, then stores one.
    pub fn change_tokens(&mut self, removed: &[String], stored: Option<&Token>) {
        for id in removed {
            self.tokens.remove(id);
        }
        self.tokens.extend(stored.map(|token| (token.id.clone(), Arc::new(token.clone()))));
        self.changes += 1;
    }

    /// Sets and removes quotas.
    pub fn change_quotas(&mut self, entity: &Entity, changes: &[(String, Option<f64>)]) {
        self.quotas.alter(entity, changes);
        self.changes += 1;
    }

    /// Stores or deletes a credential.
    pub fn set_credential(&mut self, key: &UserKey, credential: Option<&Credential>) {
        match credential {
            Some(credential) => self.credentials.insert(key.clone(), credential.clone()),
            None => self.credentials.remove(key),
        };
        self.changes += 1;
    }
}

/// Serializes a mechanism as its name.
mod mechanism_name {
    use chronik_security::sasl::Mechanism;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(mechanism: &Mechanism, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(mechanism.name())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Mechanism, D::Error> {
        let name = std::borrow::Cow::<'de, str>::deserialize(from)?;
        let unknown = || serde::de::Error::custom(format!("unknown mechanism {name}"));
        Mechanism::from_name(&name).ok_or_else(unknown)
    }
}

#[doc(hidden)]
pub use crate::former::security::*;
