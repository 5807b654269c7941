//! What concerns the node as a whole: links, the admin endpoint, access control lists, first users.

use std::collections::BTreeMap;

use chronik_security::acl::AuthorizerRules;
use chronik_security::client::Protocol;
use chronik_security::sasl::Mechanism;
use chronik_security::tls::{ClientAuth, TlsSettings};

use super::files::{Level, Named};
use super::kafka::{OPEN_WITHOUT_ACL, SUPER_USERS};
use super::words::{LINKS, SWITCH};
use super::{AuthorizationConfig, LinksConfig, LinksMode, ListenerLimits, SecurityConfig};
use crate::config::server::DEFAULT_LISTENER;
use crate::config::server::ServerConfigError;
use crate::config::server::settings::{Settings, shown};

/// What the name of every principal begins with.
const USER: &str = "User:";

impl Settings {
    /// How the node is secured; `protocols` is what its listeners speak. Without the warnings.
    pub(in crate::config::server) fn security(
        &self,
        protocols: &BTreeMap<String, Protocol>,
    ) -> Result<SecurityConfig, ServerConfigError> {
        let mut listeners = BTreeMap::new();
        for (name, protocol) in protocols {
            // Plain ones are looked at as well: their tables may say that they were meant otherwise.
            listeners.insert(name.clone(), self.listener_security(name, *protocol)?);
        }
        listeners.retain(|_, listener| listener.protocol != Protocol::Plaintext);
        let takes_tokens = listeners.iter().find(|(_, of)| of.mechanisms.contains(&Mechanism::OauthBearer));
        let bearer = takes_tokens.map(|(name, _)| self.bearer(name)).transpose()?;
        let named = self.named_files(&[Level::of_node()])?;
        Ok(SecurityConfig {
            links: self.links(&named)?,
            admin: self.admin_tls(&named)?,
            authorization: self.authorization()?,
            bearer,
            first_users: self.path("users.first"),
            token_secret: self.path("users.token_secret"),
            sets_users_without_tls: self.word("users.set_without_tls", SWITCH)?.unwrap_or(false),
            limits: protocols
                .keys()
                .map(String::as_str)
                .chain([DEFAULT_LISTENER])
                .filter_map(|name| self.limits(name))
                .collect(),
            trusted: named.trusted,
            listeners,
            warnings: Vec::new(),
        })
    }

    /// What is no number is refused with the other configs of Kafka's.
    fn limits(&self, listener: &str) -> Option<(String, ListenerLimits)> {
        let prefix = Level::of_listener(listener).kafka;
        let number = |config: &str| self.text(&format!("{prefix}{config}"))?.trim().parse().ok();
        let limits = ListenerLimits {
            connections: number("max.connections"),
            rate: number("max.connection.creation.rate"),
        };
        (limits != ListenerLimits::default()).then(|| (listener.to_owned(), limits))
    }

    fn links(&self, named: &Named) -> Result<LinksConfig, ServerConfigError> {
        let mode = self.word("tls.links", LINKS)?.unwrap_or_default();
        let files = named.files();
        let missing = match (&files, &named.trusted) {
            (None, _) => "a certificate: add tls.certificate and tls.key",
            (_, None) => "to know who signs those of other nodes: add tls.trusted",
            _ => "",
        };
        if mode != LinksMode::Plain && !missing.is_empty() {
            let text = self.text("tls.links").unwrap_or_default();
            return Err(self.error("tls.links", format!("tls.links = {text} needs {missing}")));
        }
        Ok(LinksConfig { mode, files, joining: self.list("tls.joining").unwrap_or_default() })
    }

    /// Clients of the admin endpoint may show a certificate, where anybody is trusted to sign one.
    fn admin_tls(&self, named: &Named) -> Result<Option<TlsSettings>, ServerConfigError> {
        if self.word("tls.admin", SWITCH)? != Some(true) {
            return Ok(None);
        }
        let Some(files) = named.files() else {
            let problem = "tls.admin = true needs a certificate: add tls.certificate and tls.key";
            return Err(self.error("tls.admin", problem.to_owned()));
        };
        let client_auth = if files.trusted.is_some() { ClientAuth::Requested } else { ClientAuth::None };
        Ok(Some(TlsSettings { files, client_auth, ..self.tls_choices(&[Level::of_node()])? }))
    }

    /// Whoever writes a word about access control lists wants them.
    fn authorization(&self) -> Result<Option<AuthorizationConfig>, ServerConfigError> {
        let class_key = "kafka.authorizer.class.name";
        let (super_users, open) = (format!("kafka.{SUPER_USERS}"), format!("kafka.{OPEN_WITHOUT_ACL}"));
        let is_of_table = |key: &&String| *key == "authorization" || key.starts_with("authorization.");
        let is_wanted = self.values.keys().any(|key| is_of_table(&key));
        match self.text(class_key).map(str::trim) {
            Some("") if is_wanted => {
                let problem = format!("{} is empty, which contradicts [authorization]", shown(class_key));
                return Err(self.error(class_key, problem));
            }
            None | Some("") if !is_wanted => {
                let without_effect = [&super_users, &open].into_iter().find(|key| self.text(key).is_some());
                return match without_effect {
                    None => Ok(None),
                    Some(key) => {
                        let problem = format!(
                            "{} has no effect as no access control lists are used: add [authorization]",
                            shown(key)
                        );
                        Err(self.error(key, problem))
                    }
                };
            }
            _ => {}
        }
        let switches = ["authorization.allow_everyone_if_no_acl_found".to_owned(), open];
        let is_open = self.agreed(&switches, |key| self.word(key, SWITCH))?;
        let names = ["authorization.super_users".to_owned(), super_users];
        let super_users = self.agreed(&names, |key| self.super_users(key))?;
        let rules = AuthorizerRules {
            super_users: super_users.map_or_else(Vec::new, |(_, users)| users),
            allow_everyone_if_no_acl_found: is_open.is_some_and(|(_, is_open)| is_open),
        };
        let enforce = self.word("authorization.enforce", SWITCH)?.unwrap_or(true);
        Ok(Some(AuthorizationConfig { rules, enforce }))
    }

    /// Users apart by semicolons: the names of certificates have commas.
    fn super_users(&self, key: &str) -> Result<Option<Vec<String>>, ServerConfigError> {
        let Some(text) = self.text(key) else { return Ok(None) };
        let users = split_at_semicolons(text);
        for user in &users {
            let problem = match user.strip_prefix(USER) {
                Some(name) if name.trim().is_empty() => "there is no name behind User:".to_owned(),
                Some(name) if name.contains(",User:") => {
                    "put ';' between users: the names of certificates have commas".to_owned()
                }
                Some(_) => continue,
                None => {
                    let name = user.split_once(':').map_or(user.as_str(), |(_, name)| name);
                    format!("write {USER}{}", name.trim())
                }
            };
            return Err(self.error(key, format!("{} = {user}: {problem}", shown(key))));
        }
        Ok(Some(users))
    }
}

/// The parts between semicolons, trimmed, without empty ones. Certificates' names have `\;` for one of their own.
fn split_at_semicolons(text: &str) -> Vec<String> {
    let mut is_escaped = false;
    let parts = text.split(|c: char| {
        let is_end = c == ';' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    });
    parts.map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
}
