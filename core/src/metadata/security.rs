//! What the cluster knows of its clients: access control lists, the passwords' verifiers, tokens, quotas.
//!
//! Part of the metadata state, and read by every shard in the snapshot. Cheap to clone.
//!
//! Invariant: `changes` grows with each change and is kept with the state, so that two of the same number are
//! equal: caches go by it.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_security::acl::{AclSet, Binding};
use chronik_security::quota::{Entity, QuotaSet};
use chronik_security::sasl::credential::ITERATIONS;
use chronik_security::sasl::delegation::Token;
use chronik_security::sasl::{Credential, Decoy, Mechanism};
use serde::{Deserialize, Serialize};

/// Most passwords of a cluster, one for each user and mechanism: all of them are in memory on every node.
pub const CREDENTIALS_MAX: usize = 100_000;

/// The state of a cluster's security.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SecurityState {
    /// Who may do what.
    pub acls: AclSet,
    /// What is stored of the users' passwords.
    pub credentials: BTreeMap<UserKey, Credential>,
    /// Delegation tokens by their ids.
    pub tokens: BTreeMap<String, Arc<Token>>,
    /// How much they may ask for in a second.
    pub quotas: QuotaSet,
    /// How often this has changed.
    pub changes: u64,
}

/// One password to be stored or forgotten.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordChange {
    /// Whose.
    #[serde(flatten)]
    pub key: UserKey,
    /// What to store; none forgets.
    pub credential: Option<Credential>,
}

/// What a client wants done about a delegation token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum TokenChange {
    /// It is to be stored.
    Issue {
        /// The new one.
        token: Box<Token>,
    },
    /// It is to end sooner or later than it would.
    End {
        /// Which one.
        fingerprint: String,
        /// Who asks.
        user: String,
        /// When, in Unix milliseconds.
        now_ms: u64,
        /// How long it is to be good from then on; none removes it.
        after_ms: Option<u64>,
    },
}

/// What became of a user's changes: all of them are made, or none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserResult {
    /// The user.
    pub user: String,
    /// Kafka's error; 0 for none.
    pub code: i16,
    /// What was wrong.
    pub message: Option<String>,
}

/// One password: a user may have one for each SCRAM mechanism.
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

    /// What is stored of a password.
    #[must_use]
    pub fn credential(&self, user: &str, mechanism: Mechanism) -> Option<&Credential> {
        self.credentials.get(&UserKey { user: user.to_owned(), mechanism })
    }

    /// What strangers' names are answered with, so that they cannot tell who exists: a secret that is the same
    /// on every node and after each restart.
    #[must_use]
    pub fn decoy(&self) -> Decoy<'_> {
        match self.credentials.values().next() {
            Some(credential) => credential.as_decoy(),
            None => Decoy { secret: &[], iterations: *ITERATIONS.start() },
        }
    }

    /// Removes bindings, then adds others. What is there already, or not, is no contradiction.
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
    pub fn token_by(&self, fingerprint: &str) -> Option<&Token> {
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

    /// Stores what is left of a password, or forgets it.
    pub fn set_credential(&mut self, key: &UserKey, credential: Option<&Credential>) {
        match credential {
            Some(credential) => self.credentials.insert(key.clone(), credential.clone()),
            None => self.credentials.remove(key),
        };
        self.changes += 1;
    }
}

/// A mechanism as its name.
mod mechanism_name {
    use chronik_security::sasl::Mechanism;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(mechanism: &Mechanism, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(mechanism.name())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Mechanism, D::Error> {
        let name = std::borrow::Cow::<'de, str>::deserialize(from)?;
        let unknown = || serde::de::Error::custom(format!("there is no mechanism {name}"));
        Mechanism::from_name(&name).ok_or_else(unknown)
    }
}
