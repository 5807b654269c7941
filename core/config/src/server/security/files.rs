//! Resolves the paths of certificates, keys and CAs from `[tls]`, from a listener's overrides, or from
//! Kafka's key store configs.

use std::path::{Path, PathBuf};

use chronik_security::tls::{Files, TlsSettings};

use super::words::{SWITCH, VERSIONS};
use crate::server::ServerConfigError;
use crate::server::settings::{Settings, shown};

/// File extensions that imply PEM when no store type is set.
const PEM_ENDINGS: [&str; 3] = ["pem", "crt", "cer"];

/// A scope in which files can be configured: the node, or one listener.
pub(super) struct Level {
    /// The table of the node file.
    pub table: String,
    /// The prefix of Kafka's config names in this scope.
    pub kafka: String,
}

/// The configured files.
#[derive(Clone, Debug, Default)]
pub(super) struct Named {
    /// Certificate and key.
    pub identity: Option<(PathBuf, PathBuf)>,
    pub trusted: Option<PathBuf>,
    pub revoked: Option<PathBuf>,
    pub by_name: Vec<PathBuf>,
}

impl Level {
    pub(super) fn of_node() -> Self {
        Self { table: "tls".to_owned(), kafka: "kafka.".to_owned() }
    }

    pub(super) fn of_listener(name: &str) -> Self {
        let lower = name.to_ascii_lowercase();
        Self { table: format!("listeners.{name}"), kafka: format!("kafka.listener.name.{lower}.") }
    }

    fn own(&self, key: &str) -> String {
        format!("{}.{key}", self.table)
    }

    fn kafka(&self, config: &str) -> String {
        format!("{}{config}", self.kafka)
    }
}

impl Named {
    /// Returns the files for TLS, or `None` if there is no certificate.
    pub(super) fn files(&self) -> Option<Files> {
        let Self { identity, trusted, revoked, by_name } = self.clone();
        identity.map(|(certificate, key)| Files { certificate, key, trusted, revoked, by_name })
    }
}

impl Settings {
    /// Resolves the files from `levels`, most specific first. For each file, the first level that sets it
    /// wins.
    pub(super) fn named_files(&self, levels: &[Level]) -> Result<Named, ServerConfigError> {
        let mut named = Named { by_name: self.paths("tls.by_name"), ..Named::default() };
        for (at, level) in levels.iter().enumerate() {
            if named.identity.is_none() {
                named.identity = self.identity(level, &levels[at..])?;
            }
            if named.trusted.is_none() {
                let (own, store) = (level.own("trusted"), level.kafka("ssl.truststore.location"));
                let read = |key: &str| match *key == *store {
                    true => self.store(key, "ssl.truststore.type", &levels[at..]),
                    false => Ok(self.path(key)),
                };
                named.trusted = self.agreed(&[own, store.clone()], read)?.map(|(_, path)| path);
            }
            named.revoked = named.revoked.or_else(|| self.path(&level.own("revoked")));
        }
        if named.revoked.is_some() && named.trusted.is_none() {
            let keys: Vec<String> = levels.iter().map(|level| level.own("revoked")).collect();
            let key = keys.iter().find(|key| self.path(key).is_some()).map_or("tls.revoked", String::as_str);
            let problem =
                format!("{key} lists revoked certificates, but no CA is trusted: add tls.trusted = FILE");
            return Err(self.error(key, problem));
        }
        Ok(named)
    }

    /// Resolves from `levels` the TLS settings that exist only under Kafka's names.
    pub(super) fn tls_choices(&self, levels: &[Level]) -> Result<TlsSettings, ServerConfigError> {
        let key = |config: &str| {
            let keys = levels.iter().map(|level| level.kafka(config));
            keys.into_iter().find(|key| self.text(key).is_some()).unwrap_or_default()
        };
        let usual = TlsSettings::default();
        Ok(TlsSettings {
            versions: self.words(&key("ssl.enabled.protocols"), VERSIONS)?.unwrap_or(usual.versions),
            ciphers: self.list(&key("ssl.cipher.suites")).unwrap_or_default(),
            allow_dn_changes: self.word(&key("ssl.allow.dn.changes"), SWITCH)?.unwrap_or(false),
            allow_san_changes: self.word(&key("ssl.allow.san.changes"), SWITCH)?.unwrap_or(false),
            ..TlsSettings::default()
        })
    }

    /// The certificate and the key of one level.
    fn identity(
        &self,
        level: &Level,
        types: &[Level],
    ) -> Result<Option<(PathBuf, PathBuf)>, ServerConfigError> {
        let names = [level.own("certificate"), level.own("key")];
        let pair = match [self.path(&names[0]), self.path(&names[1])] {
            [Some(certificate), Some(key)] => Some((certificate, key)),
            [None, None] => None,
            [certificate, _] => {
                let [there, missing] = match certificate {
                    Some(_) => [&names[0], &names[1]],
                    None => [&names[1], &names[0]],
                };
                let problem =
                    format!("{there} cannot be used alone: add {missing} = FILE, which may be the same file");
                return Err(self.error(there, problem));
            }
        };
        let store_key = level.kafka("ssl.keystore.location");
        let store = self.store(&store_key, "ssl.keystore.type", types)?.map(|store| (store.clone(), store));
        match (pair, store) {
            (Some(pair), Some(store)) if pair != store => {
                let problem = format!("{} contradicts {}: remove one of them", shown(&store_key), names[0]);
                Err(self.error(&store_key, problem))
            }
            (pair, store) => Ok(pair.or(store)),
        }
    }

    /// Returns the path of a key store, which must be PEM. If no store type is set, the file is assumed to be
    /// a Java key store, unless its extension indicates PEM.
    fn store(
        &self,
        key: &str,
        type_config: &str,
        types: &[Level],
    ) -> Result<Option<PathBuf>, ServerConfigError> {
        let Some(path) = self.path(key) else { return Ok(None) };
        let stated = types.iter().find_map(|level| self.text(&level.kafka(type_config)));
        let is_pem = match stated {
            Some(stated) => stated.trim().eq_ignore_ascii_case("PEM"),
            None => is_named_pem(&path),
        };
        if is_pem {
            return Ok(Some(path));
        }
        let convert = match type_config {
            "ssl.truststore.type" => "keytool -list -rfc -keystore FILE > store.pem",
            _ => {
                "keytool -importkeystore -srckeystore FILE -destkeystore store.p12 -deststoretype PKCS12, then \
                 openssl pkcs12 -in store.p12 -nodes -out store.pem"
            }
        };
        let problem = format!(
            "{} = {}: this is a Java key store, but only PEM is supported; convert it with {convert}, and \
             set {type_config} = PEM",
            shown(key),
            path.display()
        );
        Err(self.error(key, problem))
    }
}

fn is_named_pem(path: &Path) -> bool {
    let ending = path.extension().and_then(|ending| ending.to_str()).unwrap_or_default();
    PEM_ENDINGS.iter().any(|known| known.eq_ignore_ascii_case(ending))
}
