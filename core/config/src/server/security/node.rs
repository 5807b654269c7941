//! Node-wide security settings: peer connections, the admin endpoint, ACLs and initial users.

use std::collections::BTreeMap;

use chronik_security::acl::AuthorizerConfig;
use chronik_security::client::Protocol;
use chronik_security::sasl::Mechanism;
use chronik_security::tls::{ClientAuth, Passwords, TlsSettings};

use super::files::{ConfiguredTlsFiles, TlsScope};
use super::kafka::{ALLOW_EVERYONE_IF_NO_ACL, SUPER_USERS};
use super::values::{BOOLEANS, CLIENT_AUTH, MECHANISMS, PEER_TLS_MODES, PROTOCOLS};
use super::{AuthorizationConfig, LinksConfig, LinksMode, ListenerLimits, SecurityConfig};
use crate::server::settings::{Settings, display_key};
use crate::server::{DEFAULT_LISTENER, ServerConfigError};

/// Prefix of every principal.
const USER_PREFIX: &str = "User:";

impl Settings {
    /// Builds the node's security configuration, without the warnings. `protocols` has each listener's
    /// security protocol.
    pub(in crate::server) fn security(
        &self,
        protocols: &BTreeMap<String, Protocol>,
    ) -> Result<SecurityConfig, ServerConfigError> {
        let mut listeners = BTreeMap::new();
        for (name, protocol) in protocols {
            // Check plaintext listeners too: their settings may show that they were meant to be secured.
            listeners.insert(name.clone(), self.listener_security(name, *protocol)?);
        }
        listeners.retain(|_, listener| listener.protocol != Protocol::Plaintext);
        let oauth_listener = listeners.iter().find(|(_, of)| of.mechanisms.contains(&Mechanism::OauthBearer));
        let bearer = oauth_listener.map(|(name, _)| self.bearer(name)).transpose()?;
        let configured_files = self.configured_tls_files(&[TlsScope::for_node()])?;
        let mut passwords = Passwords::default();
        self.add_passwords(&[TlsScope::for_node()], &mut passwords)?;
        for name in listeners.keys() {
            self.add_passwords(&[TlsScope::for_listener(name), TlsScope::for_node()], &mut passwords)?;
        }
        Ok(SecurityConfig {
            passwords,
            links: self.peer_security(&configured_files)?,
            admin: self.http_tls("tls.admin", &configured_files)?,
            console: self.http_tls("tls.console", &configured_files)?,
            registry: self.http_tls("tls.registry", &configured_files)?,
            authorization: self.authorization()?,
            bearer,
            first_users: self.path("users.first"),
            token_secret: self.path("users.token_secret"),
            sets_users_without_tls: self.keyword("users.set_without_tls", BOOLEANS)?.unwrap_or(false),
            limits: protocols
                .keys()
                .map(String::as_str)
                .chain([DEFAULT_LISTENER])
                .filter_map(|name| self.limits(name))
                .collect(),
            trusted: configured_files.trusted,
            listeners,
            warnings: Vec::new(),
        })
    }

    /// Returns a listener's own connection limits. Non-numeric values are rejected when the `[kafka]` configs
    /// are validated.
    fn limits(&self, listener: &str) -> Option<(String, ListenerLimits)> {
        let prefix = TlsScope::for_listener(listener).kafka;
        let number = |config: &str| self.text(&format!("{prefix}{config}"))?.trim().parse().ok();
        let limits = ListenerLimits {
            connections: number("max.connections"),
            rate: number("max.connection.creation.rate"),
        };
        (limits != ListenerLimits::default()).then(|| (listener.to_owned(), limits))
    }

    fn peer_security(&self, configured_files: &ConfiguredTlsFiles) -> Result<LinksConfig, ServerConfigError> {
        let mode = self.keyword("tls.links", PEER_TLS_MODES)?.unwrap_or_default();
        let files = configured_files.files();
        let missing = match (&files, &configured_files.trusted) {
            (None, _) => "a certificate: add tls.certificate and tls.key",
            (_, None) => "the CA that signs the other nodes' certificates: add tls.trusted",
            _ => "",
        };
        if mode != LinksMode::Plain && !missing.is_empty() {
            let text = self.text("tls.links").unwrap_or_default();
            return Err(self.error("tls.links", format!("tls.links = {text} needs {missing}")));
        }
        Ok(LinksConfig { mode, files, joining: self.list("tls.joining").unwrap_or_default() })
    }

    /// Returns the TLS settings of the HTTP port that `key` secures. Client certificates are optional, and requested only
    /// if a CA is trusted.
    fn http_tls(
        &self,
        key: &str,
        configured_files: &ConfiguredTlsFiles,
    ) -> Result<Option<TlsSettings>, ServerConfigError> {
        if self.keyword(key, BOOLEANS)? != Some(true) {
            return Ok(None);
        }
        let Some(files) = configured_files.files() else {
            let problem = format!("{key} = true needs a certificate: add tls.certificate and tls.key");
            return Err(self.error(key, problem));
        };
        let client_auth = if files.trusted.is_some() { ClientAuth::Requested } else { ClientAuth::None };
        Ok(Some(TlsSettings { files, client_auth, ..self.tls_options(&[TlsScope::for_node()])? }))
    }

    /// Rejects a value that is invalid whatever the other settings are.
    pub(in crate::server) fn check_security_value(&self, key: &str) -> Result<(), ServerConfigError> {
        match key.split('.').collect::<Vec<_>>()[..] {
            ["listeners", _, "security_protocol"] => self.keyword(key, PROTOCOLS).map(drop),
            ["listeners", _, "ssl_client_auth"] => self.keyword(key, CLIENT_AUTH).map(drop),
            ["listeners", _, "sasl_mechanisms"] => self.keywords(key, MECHANISMS).map(drop),
            ["tls", "links"] => self.keyword(key, PEER_TLS_MODES).map(drop),
            ["authorization", "super_users"] => self.super_users(key).map(drop),
            ["authorization", "enforce" | "allow_everyone_if_no_acl_found"] => {
                self.keyword(key, BOOLEANS).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Returns the ACL settings. Any key of `[authorization]`, or the authorizer class, enables ACLs.
    fn authorization(&self) -> Result<Option<AuthorizationConfig>, ServerConfigError> {
        let class_key = "kafka.authorizer.class.name";
        let (super_users, allow_everyone_key) =
            (format!("kafka.{SUPER_USERS}"), format!("kafka.{ALLOW_EVERYONE_IF_NO_ACL}"));
        let is_authorization_key =
            |key: &&String| *key == "authorization" || key.starts_with("authorization.");
        let has_authorization_keys = self.values.keys().any(|key| is_authorization_key(&key));
        match self.text(class_key).map(str::trim) {
            Some("") if has_authorization_keys => {
                let problem =
                    format!("{} is empty, which contradicts [authorization]", display_key(class_key));
                return Err(self.error(class_key, problem));
            }
            None | Some("") if !has_authorization_keys => {
                let ineffective_key =
                    [&super_users, &allow_everyone_key].into_iter().find(|key| self.text(key).is_some());
                return match ineffective_key {
                    None => Ok(None),
                    Some(key) => {
                        let problem = format!(
                            "{} has no effect because ACLs are not enabled: add [authorization]",
                            display_key(key)
                        );
                        Err(self.error(key, problem))
                    }
                };
            }
            _ => {}
        }
        let allow_everyone_keys =
            ["authorization.allow_everyone_if_no_acl_found".to_owned(), allow_everyone_key];
        let allow_everyone =
            self.consistent_value(&allow_everyone_keys, |key| self.keyword(key, BOOLEANS))?;
        let super_user_keys = ["authorization.super_users".to_owned(), super_users];
        let super_users = self.consistent_value(&super_user_keys, |key| self.super_users(key))?;
        let rules = AuthorizerConfig {
            super_users: super_users.map_or_else(Vec::new, |(_, users)| users),
            allow_everyone_if_no_acl_found: allow_everyone.is_some_and(|(_, allow_everyone)| allow_everyone),
        };
        let enforce = self.keyword("authorization.enforce", BOOLEANS)?.unwrap_or(true);
        Ok(Some(AuthorizationConfig { rules, enforce }))
    }

    /// Parses the super users. They are separated by semicolons, because certificate subjects contain commas.
    fn super_users(&self, key: &str) -> Result<Option<Vec<String>>, ServerConfigError> {
        let Some(text) = self.text(key) else { return Ok(None) };
        let users = split_at_semicolons(text);
        for user in &users {
            let problem = match user.strip_prefix(USER_PREFIX) {
                Some(name) if name.trim().is_empty() => "the name after User: is missing".to_owned(),
                Some(name) if name.contains(",User:") => {
                    "separate users with ';', because certificate subjects contain commas".to_owned()
                }
                Some(_) => continue,
                None => {
                    let name = user.split_once(':').map_or(user.as_str(), |(_, name)| name);
                    format!("write {USER_PREFIX}{}", name.trim())
                }
            };
            return Err(self.error(key, format!("{} = {user}: {problem}", display_key(key))));
        }
        Ok(Some(users))
    }
}

/// Splits at semicolons, trims the parts and drops empty ones. `\;` is a literal semicolon in a certificate
/// subject.
fn split_at_semicolons(text: &str) -> Vec<String> {
    let mut is_escaped = false;
    let parts = text.split(|c: char| {
        let is_end = c == ';' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    });
    parts.map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
}
