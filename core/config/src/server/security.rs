//! The security configuration of a node: TLS, SASL and authorization for listeners, peer connections and the
//! admin endpoint.
//!
//! Reading order: the structs here, `values` (parsing of single values), `kafka` (Kafka's names for the
//! settings), `files` (certificates), `listener`, `bearer`, `node` (which build the structs), `warnings`,
//! `described`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use chronik_security::acl::AuthorizerConfig;
use chronik_security::client::Protocol;
use chronik_security::sasl::{Mechanism, bearer as tokens};
#[cfg(doc)]
use chronik_security::tls::MappingRules;
use chronik_security::tls::{Files, Passwords, TlsSettings};

mod bearer;
pub(super) mod described;
mod files;
pub(super) mod kafka;
mod listener;
mod node;
#[cfg(test)]
mod tests;
pub(super) mod values;
pub(super) mod warnings;

/// All security settings of a node. The default has no security.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SecurityConfig {
    /// The Kafka listeners that use TLS or SASL, by name.
    pub listeners: BTreeMap<String, ListenerSecurity>,
    /// The security settings of peer connections.
    pub links: LinksConfig,
    /// The TLS settings of the admin endpoint; `None` for plain HTTP.
    pub admin: Option<TlsSettings>,
    /// The TLS settings of the web console; `None` for plain HTTP.
    pub console: Option<TlsSettings>,
    /// The TLS settings of the schema registry; `None` for plain HTTP.
    pub registry: Option<TlsSettings>,
    /// The ACL settings; `None` if every client may do everything.
    pub authorization: Option<AuthorizationConfig>,
    /// The settings for verifying OAuth bearer tokens.
    pub bearer: Option<tokens::Settings>,
    /// File with the initial users of a new cluster, one per line in the format of
    /// `kafka-storage format --add-scram`.
    pub first_users: Option<PathBuf>,
    /// File with the secret that signs delegation tokens.
    pub token_secret: Option<PathBuf>,
    /// Whether passwords may be set over a network without TLS.
    pub sets_users_without_tls: bool,
    /// Connection limits of the listeners that have their own, by name.
    pub limits: BTreeMap<String, ListenerLimits>,
    /// File with the CA certificates that this node trusts, for any purpose.
    pub trusted: Option<PathBuf>,
    /// The passwords of the key stores, trust stores and private keys.
    pub passwords: Passwords,
    /// Warnings about valid but probably unintended settings. One line each, logged at startup.
    pub warnings: Vec<String>,
}

/// The security settings of a Kafka listener.
#[derive(Clone, Debug, PartialEq)]
pub struct ListenerSecurity {
    /// `security_protocol`.
    pub protocol: Protocol,
    /// `sasl_mechanisms`.
    pub mechanisms: Vec<Mechanism>,
    /// The listener's certificate and client certificate policy; `Some` exactly if the protocol uses TLS.
    pub tls: Option<TlsSettings>,
    /// `ssl.principal.mapping.rules`, in the format of [`MappingRules::parse`].
    pub mapping: String,
    /// `connections.max.reauth.ms`; 0 for no limit.
    pub reauthenticate_ms: u64,
}

/// Connection limits of one listener. The node-wide limits also apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListenerLimits {
    /// `listener.name.NAME.max.connections`.
    pub connections: Option<u32>,
    /// `listener.name.NAME.max.connection.creation.rate`.
    pub rate: Option<u32>,
}

/// The security settings of peer connections.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LinksConfig {
    /// `[tls] links`.
    pub mode: LinksMode,
    /// The certificate that this node presents to peers; always `Some` unless the mode is plain.
    pub files: Option<Files>,
    /// `[tls] joining`.
    pub joining: Vec<String>,
}

/// The steps of a migration from plaintext to TLS peer connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinksMode {
    /// Plaintext only.
    #[default]
    Plain,
    /// Connects with plaintext; accepts both.
    Accept,
    /// Connects with TLS; accepts both.
    Dial,
    /// TLS only.
    Require,
}

/// The ACL settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorizationConfig {
    /// `super_users` and `allow_everyone_if_no_acl_found`.
    pub rules: AuthorizerConfig,
    /// Whether denied operations are rejected. Otherwise they are only logged.
    pub enforce: bool,
}
