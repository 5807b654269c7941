//! `[oauth]`: the accepted issuer, audiences and signing keys of OAuth bearer tokens. The settings apply to
//! all listeners of a node.

use chronik_security::sasl::bearer;

use super::kafka::keys_in_any_scope;
use crate::server::ServerConfigError;
use crate::server::settings::{Settings, display_key};

/// Default clock skew, in seconds, as in Kafka.
const CLOCK_SKEW_S_DEFAULT: u64 = 30;
/// Maximum clock skew, in seconds. A larger skew indicates a wrong clock, and allowing it would extend every
/// token's lifetime by the same amount.
const CLOCK_SKEW_S_MAX: u64 = 3600;

/// Keys of `[oauth]` and Kafka's names for them.
const JWKS: [&str; 2] = ["oauth.jwks", "sasl.oauthbearer.jwks.endpoint.url"];
const ISSUER: [&str; 2] = ["oauth.issuer", "sasl.oauthbearer.expected.issuer"];
const AUDIENCE: [&str; 2] = ["oauth.audience", "sasl.oauthbearer.expected.audience"];
const SUBJECT_CLAIM: [&str; 2] = ["oauth.subject_claim", "sasl.oauthbearer.sub.claim.name"];
const CLOCK_SKEW_S: [&str; 2] = ["oauth.clock_skew_s", "sasl.oauthbearer.clock.skew.seconds"];

impl Settings {
    /// Returns the token verification settings. `listener` is a listener that enables OAUTHBEARER, named in
    /// errors.
    pub(super) fn bearer(&self, listener: &str) -> Result<bearer::Settings, ServerConfigError> {
        let text =
            |key: &str| Ok(self.text(key).map(|text| text.trim().to_owned()).filter(|text| !text.is_empty()));
        let jwks = self.oauth_setting(JWKS, |key| self.jwks(key))?;
        let issuer = self.oauth_setting(ISSUER, text)?;
        let audience =
            self.oauth_setting(AUDIENCE, |key| Ok(self.list(key).filter(|list| !list.is_empty())))?;
        let missing = [(JWKS, jwks.is_none()), (ISSUER, issuer.is_none())];
        let missing: Vec<&str> =
            missing.into_iter().filter(|(_, is_missing)| *is_missing).map(|(keys, _)| keys[0]).collect();
        let (Some(jwks), Some(issuer)) = (jwks, issuer) else {
            let existing_key = self.values.keys().find(|key| key.starts_with("oauth."));
            let mechanisms_key =
                [&format!("listeners.{listener}.sasl_mechanisms"), "kafka.sasl.enabled.mechanisms"];
            let mechanisms_key =
                mechanisms_key.into_iter().find(|key| self.text(key).is_some()).unwrap_or_default();
            let problem = format!(
                "listener {listener} enables OAUTHBEARER, but token verification is not configured: add {}",
                missing.join(", ")
            );
            return Err(self.error(existing_key.map_or(mechanisms_key, String::as_str), problem));
        };
        Ok(bearer::Settings {
            jwks,
            issuer,
            audience: audience.unwrap_or_default(),
            subject_claim: self.oauth_setting(SUBJECT_CLAIM, text)?.unwrap_or_else(|| "sub".to_owned()),
            clock_skew_s: self
                .oauth_setting(CLOCK_SKEW_S, |key| self.number(key, 0, CLOCK_SKEW_S_MAX))?
                .unwrap_or(CLOCK_SKEW_S_DEFAULT),
        })
    }

    /// Returns the value of a setting that can be given as an `[oauth]` key or as a Kafka config. All
    /// occurrences must have the same value.
    fn oauth_setting<T: PartialEq>(
        &self,
        [oauth_key, config]: [&str; 2],
        read: impl Fn(&str) -> Result<Option<T>, ServerConfigError>,
    ) -> Result<Option<T>, ServerConfigError> {
        let mut keys = vec![oauth_key.to_owned()];
        keys.extend(keys_in_any_scope(self.values.keys(), config));
        Ok(self.consistent_value(&keys, read)?.map(|(_, value)| value))
    }

    /// Returns the JWKS location, which must be an https URL or a file. With any other scheme, an attacker on
    /// the network could inject keys.
    fn jwks(&self, key: &str) -> Result<Option<String>, ServerConfigError> {
        let Some(path) = self.path(key) else { return Ok(None) };
        let text = self.text(key).unwrap_or_default().trim();
        if let Some(path) = text.strip_prefix("file:") {
            return Ok(Some(path.strip_prefix("//").unwrap_or(path).to_owned()));
        }
        let Some((scheme, rest)) = text.split_once("://") else {
            return Ok(Some(path.display().to_string()));
        };
        let host = rest.split('/').next().unwrap_or_default();
        if scheme.eq_ignore_ascii_case("https") && !host.contains('@') {
            return Ok(Some(text.to_owned()));
        }
        // Omit the value from the error: it may contain a password.
        Err(self
            .error(key, format!("{}: must be an https URL without a password, or a file", display_key(key))))
    }
}
