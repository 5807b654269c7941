//! Parses single setting values: keywords, booleans, lists and paths. An invalid keyword is reported with the
//! most similar valid one.

use std::path::{Path, PathBuf};

use chronik_security::client::Protocol;
use chronik_security::sasl::Mechanism;
use chronik_security::tls::{ClientAuth, TlsVersion};
use chronik_text::path::expand_home;

use super::LinksMode;
use crate::definition::split_list;
use crate::server::settings::{Settings, display_key};
use crate::server::{Origin, ServerConfigError};
use crate::suggest::nearest;

/// A table of keywords and their values.
pub(super) type Keywords<T> = [(&'static str, T)];

pub(in crate::server) const BOOLEANS: &Keywords<bool> = &[("true", true), ("false", false)];
pub(super) const PEER_TLS_MODES: &Keywords<LinksMode> = &[
    ("plain", LinksMode::Plain),
    ("accept", LinksMode::Accept),
    ("dial", LinksMode::Dial),
    ("require", LinksMode::Require),
];
pub(super) const PROTOCOLS: &Keywords<Protocol> = &[
    ("PLAINTEXT", Protocol::Plaintext),
    ("SSL", Protocol::Ssl),
    ("SASL_PLAINTEXT", Protocol::SaslPlaintext),
    ("SASL_SSL", Protocol::SaslSsl),
];
pub(super) const CLIENT_AUTH: &Keywords<ClientAuth> =
    &[("none", ClientAuth::None), ("requested", ClientAuth::Requested), ("required", ClientAuth::Required)];
pub(super) const MECHANISMS: &Keywords<Mechanism> = &[
    ("SCRAM-SHA-512", Mechanism::ScramSha512),
    ("SCRAM-SHA-256", Mechanism::ScramSha256),
    ("PLAIN", Mechanism::Plain),
    ("OAUTHBEARER", Mechanism::OauthBearer),
];
pub(super) const VERSIONS: &Keywords<TlsVersion> =
    &[("TLSv1.2", TlsVersion::Tls12), ("TLSv1.3", TlsVersion::Tls13)];

/// Looks up a keyword, ignoring case.
///
/// # Errors
/// A message with the most similar keyword, or else with all valid ones.
pub(super) fn parse_keyword<T: Copy>(word: &str, words: &Keywords<T>) -> Result<T, String> {
    let names = || words.iter().map(|(name, _)| *name);
    if let Some((_, matched)) = words.iter().find(|(name, _)| name.eq_ignore_ascii_case(word.trim())) {
        return Ok(*matched);
    }
    let hint = match nearest(word, names()) {
        Some(matched) => format!("did you mean {matched}?"),
        None => format!("must be one of {}", names().collect::<Vec<_>>().join(", ")),
    };
    let word = if word.is_empty() { "''" } else { word };
    Err(format!("{word}: {hint}"))
}

impl Settings {
    /// Parses a setting as one of `words`.
    pub(in crate::server) fn keyword<T: Copy>(
        &self,
        key: &str,
        words: &Keywords<T>,
    ) -> Result<Option<T>, ServerConfigError> {
        let read = |text| parse_keyword(text, words).map_err(|problem| self.invalid_value(key, &problem));
        self.text(key).map(read).transpose()
    }

    /// Parses a setting as a list of `words`, without duplicates.
    pub(super) fn keywords<T: Copy + PartialEq>(
        &self,
        key: &str,
        words: &Keywords<T>,
    ) -> Result<Option<Vec<T>>, ServerConfigError> {
        let Some(text) = self.text(key) else { return Ok(None) };
        let mut parsed_values = Vec::new();
        for word in split_list(text) {
            let parsed_value =
                parse_keyword(word, words).map_err(|problem| self.invalid_value(key, &problem))?;
            if !parsed_values.contains(&parsed_value) {
                parsed_values.push(parsed_value);
            }
        }
        Ok(Some(parsed_values))
    }

    /// Parses a setting as a list of strings.
    pub(in crate::server) fn list(&self, key: &str) -> Option<Vec<String>> {
        self.text(key).map(|text| split_list(text).into_iter().map(str::to_owned).collect())
    }

    /// Parses a setting as a path; `None` if it is empty. A relative path in the node file is relative to
    /// that file, so that a directory with all the files can be moved. Any other relative path is relative to
    /// the working directory.
    pub(in crate::server) fn path(&self, key: &str) -> Option<PathBuf> {
        self.resolve_path(key, self.text(key)?.trim())
    }

    /// Parses a setting as a list of paths, resolved like a single path.
    pub(super) fn paths(&self, key: &str) -> Vec<PathBuf> {
        self.list(key).iter().flatten().filter_map(|text| self.resolve_path(key, text)).collect()
    }

    fn resolve_path(&self, key: &str, text: &str) -> Option<PathBuf> {
        let (_, origin) = self.values.get(key)?;
        let base_dir = match origin {
            Origin::File(file, _) => Path::new(file).parent(),
            _ => None,
        };
        (!text.is_empty()).then(|| base_dir.unwrap_or(Path::new("")).join(expand_home(text)))
    }

    /// Returns the value on which several equivalent keys agree, and the first key that sets it.
    ///
    /// # Errors
    /// If two keys contradict each other. Neither takes precedence, because the operator may rely on either.
    pub(super) fn consistent_value<T: PartialEq>(
        &self,
        keys: &[String],
        read: impl Fn(&str) -> Result<Option<T>, ServerConfigError>,
    ) -> Result<Option<(String, T)>, ServerConfigError> {
        let mut found: Option<(&String, T)> = None;
        for key in keys {
            let Some(value) = read(key)? else { continue };
            match &found {
                Some((other, known)) if *known != value => {
                    let problem = format!(
                        "{} contradicts {}: remove one of them",
                        display_key(key),
                        display_key(other)
                    );
                    return Err(self.error(key, problem));
                }
                Some(_) => {}
                None => found = Some((key, value)),
            }
        }
        Ok(found.map(|(key, value)| (key.clone(), value)))
    }

    fn invalid_value(&self, key: &str, problem: &str) -> ServerConfigError {
        self.error(key, format!("{} = {problem}", display_key(key)))
    }
}
