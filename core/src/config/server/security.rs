//! How a node is secured: what its listeners, its links and its clients need to get in.
//!
//! Reading order: the structs here, `words` (single values), `kafka` (the other names that settings have),
//! `files` (certificates), `listener`, `bearer`, `node` (how the structs are filled), `warnings`, `described`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use chronik_security::acl::AuthorizerRules;
use chronik_security::client::Protocol;
use chronik_security::sasl::{Mechanism, bearer as tokens};
#[cfg(doc)]
use chronik_security::tls::MappingRules;
use chronik_security::tls::{Files, TlsSettings};

mod bearer;
pub(super) mod described;
mod files;
pub(super) mod kafka;
mod listener;
mod node;
#[cfg(test)]
mod tests;
pub(super) mod warnings;
mod words;

/// Everything about the security of a node. The default is a node without any.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SecurityConfig {
    /// The Kafka listeners that are more than plain text, by name.
    pub listeners: BTreeMap<String, ListenerSecurity>,
    /// How the nodes of the cluster talk to each other.
    pub links: LinksConfig,
    /// The admin endpoint's own identity; none for plain HTTP.
    pub admin: Option<TlsSettings>,
    /// Access control lists are asked; none where every client may do everything.
    pub authorization: Option<AuthorizationConfig>,
    /// How bearers' tokens are checked.
    pub bearer: Option<tokens::Settings>,
    /// Users that a new cluster begins with, one a line as `kafka-storage format --add-scram` takes them.
    pub first_users: Option<PathBuf>,
    /// The file with the secret that delegation tokens are made with.
    pub token_secret: Option<PathBuf>,
    /// Whether new passwords may cross a network in plain text.
    pub sets_users_without_tls: bool,
    /// How many clients the listeners take that have limits of their own, by name.
    pub limits: BTreeMap<String, ListenerLimits>,
    /// Who signs certificates of those that this node trusts, whatever they are for.
    pub trusted: Option<PathBuf>,
    /// What works, but perhaps not as it is meant. One line each, to be logged at the start.
    pub warnings: Vec<String>,
}

/// What a Kafka listener asks of its clients.
#[derive(Clone, Debug, PartialEq)]
pub struct ListenerSecurity {
    /// `security_protocol`.
    pub protocol: Protocol,
    /// `sasl_mechanisms`.
    pub mechanisms: Vec<Mechanism>,
    /// Its identity and what it asks of clients' certificates; some exactly where the protocol has TLS.
    pub tls: Option<TlsSettings>,
    /// `ssl.principal.mapping.rules`, which [`MappingRules::parse`] takes.
    pub mapping: String,
    /// `connections.max.reauth.ms`; 0 for no limit.
    pub reauthenticate_ms: u64,
}

/// How many clients one listener takes, within what the node does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListenerLimits {
    /// `listener.name.NAME.max.connections`.
    pub connections: Option<u32>,
    /// `listener.name.NAME.max.connection.creation.rate`.
    pub rate: Option<u32>,
}

/// How links between nodes are secured.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LinksConfig {
    /// `[tls] links`.
    pub mode: LinksMode,
    /// The identity that this node shows to others; some unless the mode is plain.
    pub files: Option<Files>,
    /// `[tls] joining`.
    pub joining: Vec<String>,
}

/// The steps from plain links to secured ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinksMode {
    /// Plain text only.
    #[default]
    Plain,
    /// Speaks plain text, takes both.
    Accept,
    /// Speaks TLS, takes both.
    Dial,
    /// TLS only.
    Require,
}

/// How access control lists are used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorizationConfig {
    /// `super_users` and `allow_everyone_if_no_acl_found`.
    pub rules: AuthorizerRules,
    /// Whether what is not allowed is refused; else it is only logged.
    pub enforce: bool,
}
