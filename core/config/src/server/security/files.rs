//! Resolves the paths of certificates, keys and CAs from `[tls]`, from a listener's overrides, or from
//! Kafka's key store configs.

use std::path::PathBuf;

use chronik_security::tls::{Files, Passwords, TlsSettings};

use super::kafka::PASSWORD_CONFIGS;
use super::values::{BOOLEANS, VERSIONS};
use crate::server::ServerConfigError;
use crate::server::settings::{Settings, display_key};

/// A scope in which files can be configured: the node, or one listener.
pub(super) struct TlsScope {
    /// The table of the node file.
    pub table: String,
    /// The prefix of Kafka's config names in this scope.
    pub kafka: String,
}

/// The configured files.
#[derive(Clone, Debug, Default)]
pub(super) struct ConfiguredTlsFiles {
    /// Certificate and key.
    pub identity: Option<(PathBuf, PathBuf)>,
    pub trusted: Option<PathBuf>,
    pub revoked: Option<PathBuf>,
    pub by_name: Vec<PathBuf>,
}

impl TlsScope {
    pub(super) fn for_node() -> Self {
        Self { table: "tls".to_owned(), kafka: "kafka.".to_owned() }
    }

    pub(super) fn for_listener(name: &str) -> Self {
        let lower = name.to_ascii_lowercase();
        Self { table: format!("listeners.{name}"), kafka: format!("kafka.listener.name.{lower}.") }
    }

    fn node_file_key(&self, key: &str) -> String {
        format!("{}.{key}", self.table)
    }

    fn kafka(&self, config: &str) -> String {
        format!("{}{config}", self.kafka)
    }
}

impl ConfiguredTlsFiles {
    /// Returns the files for TLS, or `None` if there is no certificate.
    pub(super) fn files(&self) -> Option<Files> {
        let Self { identity, trusted, revoked, by_name } = self.clone();
        identity.map(|(certificate, key)| Files { certificate, key, trusted, revoked, by_name })
    }
}

impl Settings {
    /// Resolves the files from `scopes`, most specific first. For each file, the first level that sets it
    /// wins.
    pub(super) fn configured_tls_files(
        &self,
        scopes: &[TlsScope],
    ) -> Result<ConfiguredTlsFiles, ServerConfigError> {
        let mut configured_files =
            ConfiguredTlsFiles { by_name: self.paths("tls.by_name"), ..ConfiguredTlsFiles::default() };
        for scope in scopes {
            if configured_files.identity.is_none() {
                configured_files.identity = self.identity(scope)?;
            }
            if configured_files.trusted.is_none() {
                let keys = [scope.node_file_key("trusted"), scope.kafka("ssl.truststore.location")];
                configured_files.trusted =
                    self.consistent_value(&keys, |key| Ok(self.path(key)))?.map(|(_, path)| path);
            }
            configured_files.revoked =
                configured_files.revoked.or_else(|| self.path(&scope.node_file_key("revoked")));
        }
        if configured_files.revoked.is_some() && configured_files.trusted.is_none() {
            let keys: Vec<String> = scopes.iter().map(|scope| scope.node_file_key("revoked")).collect();
            let key = keys.iter().find(|key| self.path(key).is_some()).map_or("tls.revoked", String::as_str);
            let problem =
                format!("{key} lists revoked certificates, but no CA is trusted: add tls.trusted = FILE");
            return Err(self.error(key, problem));
        }
        Ok(configured_files)
    }

    /// Adds the passwords of the files that `scopes` name. As in Kafka, each config is looked up on its own.
    pub(super) fn add_passwords(
        &self,
        scopes: &[TlsScope],
        passwords: &mut Passwords,
    ) -> Result<(), ServerConfigError> {
        let [store, key, trust] =
            PASSWORD_CONFIGS.map(|config| scopes.iter().find_map(|scope| self.text(&scope.kafka(config))));
        let ConfiguredTlsFiles { identity, trusted, by_name, .. } = self.configured_tls_files(scopes)?;
        let identities = identity.into_iter().flat_map(<[PathBuf; 2]>::from).chain(by_name);
        identities.for_each(|file| passwords.add(&file, store, key));
        trusted.iter().for_each(|file| passwords.add(file, trust, None));
        Ok(())
    }

    /// Resolves from `scopes` the TLS settings that exist only under Kafka's names.
    pub(super) fn tls_options(&self, scopes: &[TlsScope]) -> Result<TlsSettings, ServerConfigError> {
        let key = |config: &str| {
            let keys = scopes.iter().map(|scope| scope.kafka(config));
            keys.into_iter().find(|key| self.text(key).is_some()).unwrap_or_default()
        };
        let defaults = TlsSettings::default();
        Ok(TlsSettings {
            versions: self.keywords(&key("ssl.enabled.protocols"), VERSIONS)?.unwrap_or(defaults.versions),
            ciphers: self.list(&key("ssl.cipher.suites")).unwrap_or_default(),
            allow_dn_changes: self.keyword(&key("ssl.allow.dn.changes"), BOOLEANS)?.unwrap_or(false),
            allow_san_changes: self.keyword(&key("ssl.allow.san.changes"), BOOLEANS)?.unwrap_or(false),
            ..TlsSettings::default()
        })
    }

    /// The certificate and the key of one level.
    fn identity(&self, scope: &TlsScope) -> Result<Option<(PathBuf, PathBuf)>, ServerConfigError> {
        let names = [scope.node_file_key("certificate"), scope.node_file_key("key")];
        let pair = match [self.path(&names[0]), self.path(&names[1])] {
            [Some(certificate), Some(key)] => Some((certificate, key)),
            [None, None] => None,
            [certificate, _] => {
                let [present, missing] = match certificate {
                    Some(_) => [&names[0], &names[1]],
                    None => [&names[1], &names[0]],
                };
                let problem = format!(
                    "{present} cannot be used alone: add {missing} = FILE, which may be the same file"
                );
                return Err(self.error(present, problem));
            }
        };
        let store_key = scope.kafka("ssl.keystore.location");
        let store = self.path(&store_key).map(|store| (store.clone(), store));
        match (pair, store) {
            (Some(pair), Some(store)) if pair != store => {
                let problem =
                    format!("{} contradicts {}: remove one of them", display_key(&store_key), names[0]);
                Err(self.error(&store_key, problem))
            }
            (pair, store) => Ok(pair.or(store)),
        }
    }
}
