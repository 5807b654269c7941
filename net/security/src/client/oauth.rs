//! Obtains OAuth bearer tokens with the client credentials grant (RFC 6749, section 4.4). Blocks the calling
//! thread, for at most the timeout of one HTTP request.
//!
//! Invariants: the client secret goes only to the configured URL, never to the target of a redirect. No error
//! contains the secret or a token.

use std::fmt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ureq::Proxy;
use ureq::http::Uri;

use super::jaas::LoginModule;
use super::settings::{Settings, to_unencrypted_pem};
use super::{PemSource, PropertiesError, SaslCredentials};
use crate::sasl::fetch::{certificates, http_agent, with_system_cas};
use crate::tls::stores::{FilePasswords, Usage};

const RESPONSE_BYTES_MAX: u64 = 256 << 10;

/// The lifetime of a token whose provider states none, and the longest one that is believed.
const TOKEN_LIFETIME_DEFAULT_AND_MAX_S: (u64, u64) = (60, 86_400);

/// Part of its lifetime after which a token is replaced. Less than the part after which a client re-authenticates.
const RENEW_LIFETIME_FRACTION: f64 = 0.8;

/// Minimum time between two requests, because many connections may need a token while the provider is down.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// An identity provider, and its last token.
pub struct TokenSource {
    url: Uri,
    authorization: String,
    scope: Option<String>,
    audience: Option<String>,
    /// CAs that are trusted besides the system's.
    trust_store: Option<PemSource>,
    /// SASL extensions (KIP-342), in the form in which they follow the token.
    extensions: String,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The token, when it was requested, and its lifetime.
    token: Option<(String, Instant, Duration)>,
    failure: Option<(String, Instant)>,
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenSource").field("host", &self.url.host()).finish_non_exhaustive()
    }
}

impl TokenSource {
    /// Reads the settings under the names of Kafka's client, librdkafka and Strimzi. Returns `None` if they have no
    /// HTTP URL.
    pub(super) fn from_settings(
        settings: &Settings,
        module: Option<&LoginModule>,
    ) -> Result<Option<Self>, PropertiesError> {
        let find = |keys: &[&str], options: &[&str]| {
            let option = || options.iter().find_map(|name| module?.option(name));
            settings.get_any(keys).map(|property| &*property.value).or_else(option).map(str::to_owned)
        };
        let url = find(&["sasl.oauthbearer.token.endpoint.url"], &["oauth.token.endpoint.uri"]);
        let url = url.and_then(|url| url.parse::<Uri>().ok());
        let Some(url) = url.filter(|url| matches!(url.scheme_str(), Some("http" | "https"))) else {
            return Ok(None);
        };
        let credential = |part: &str, option: &str| {
            let key = format!("sasl.oauthbearer.client.credentials.client.{part}");
            find(
                &[&key, &format!("sasl.oauthbearer.client.{part}")],
                &[option, &format!("oauth.client.{part}")],
            )
            .ok_or_else(|| {
                PropertiesError::new(None, format!("OAUTHBEARER has no client {part}"), format!("add {key}"))
            })
        };
        let credentials =
            format!("{}:{}", credential("id", "clientId")?, credential("secret", "clientSecret")?);
        let trust_store = match find(&[], &["ssl.truststore.location", "oauth.ssl.truststore.location"]) {
            Some(file) => {
                let store_password = find(&[], &["ssl.truststore.password", "oauth.ssl.truststore.password"]);
                Some(to_unencrypted_pem(
                    PemSource::File(file.into()),
                    Usage::Trust,
                    &FilePasswords { store: store_password, key: None },
                )?)
            }
            None => match find(&["https.ca.location"], &[]) {
                Some(file) => Some(PemSource::File(file.into())),
                None => settings.trust_store()?,
            },
        };
        let options = module.iter().flat_map(|module| &module.options);
        let module_extensions =
            options.filter_map(|(name, value)| Some(format!("{}={value}", name.strip_prefix("extension_")?)));
        let property_extensions = find(&["sasl.oauthbearer.extensions"], &[]).unwrap_or_default();
        let property_extensions =
            property_extensions.split(',').map(|pair| pair.trim().to_owned()).filter(|pair| !pair.is_empty());
        Ok(Some(Self {
            url,
            authorization: format!("Basic {}", STANDARD.encode(credentials)),
            scope: find(&["sasl.oauthbearer.scope"], &["scope", "oauth.scope"]),
            audience: find(&[], &["oauth.audience"]),
            trust_store,
            extensions: module_extensions
                .chain(property_extensions)
                .map(|pair| format!("\x01{pair}"))
                .collect(),
            state: Mutex::default(),
        }))
    }

    /// Returns credentials with a valid token. While the provider fails, the last token is used until it expires.
    ///
    /// # Errors
    /// If there is no valid token.
    pub fn login(&self) -> Result<SaslCredentials, String> {
        let state = &mut *self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let is_fresh = state
            .token
            .as_ref()
            .is_some_and(|(_, at, lifetime)| at.elapsed() < lifetime.mul_f64(RENEW_LIFETIME_FRACTION));
        if !is_fresh && state.failure.as_ref().is_none_or(|(_, at)| at.elapsed() >= RETRY_BACKOFF) {
            let requested_at = Instant::now();
            match self.request_token() {
                Ok((token, lifetime)) => {
                    *state = State { token: Some((token, requested_at, lifetime)), failure: None }
                }
                Err(reason) => state.failure = Some((reason, Instant::now())),
            }
        }
        match &state.token {
            Some((token, at, lifetime)) if at.elapsed() < *lifetime => {
                Ok(SaslCredentials::Bearer { token: format!("{token}{}", self.extensions) })
            }
            _ => {
                let reason =
                    state.failure.as_ref().map_or("its token has expired already", |(reason, _)| reason);
                Err(format!(
                    "cannot get an OAuth token from {}: {reason}",
                    self.url.host().unwrap_or_default()
                ))
            }
        }
    }

    /// Drops the token, because a broker has rejected it.
    pub fn discard(&self) {
        let state = &mut *self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, requested_at, _)) = state.token.take() {
            state.failure = Some(("the broker has rejected its token".to_owned(), requested_at));
        }
    }

    fn trusted_certificates(&self) -> Result<Vec<ureq::tls::Certificate<'static>>, String> {
        let configured_cas = match &self.trust_store {
            Some(PemSource::File(path)) => {
                certificates(path, &crate::tls::pem::read(path).map_err(|error| error.to_string())?)
            }
            Some(PemSource::Text(text)) => certificates(Path::new("the trust store"), text.as_bytes()),
            None => Ok(Vec::new()),
        };
        configured_cas.and_then(with_system_cas).map_err(|error| error.to_string())
    }

    fn request_token(&self) -> Result<(String, Duration), String> {
        let is_https = self.url.scheme_str() == Some("https");
        let ca_certificates = if is_https { self.trusted_certificates()? } else { Vec::new() };
        let request = http_agent(&ca_certificates, Proxy::try_from_env(), is_https).post(&self.url);
        let request = request.config().http_status_as_error(false).build();
        let request =
            request.header("Authorization", &self.authorization).header("Accept", "application/json");
        let optional = [("scope", &self.scope), ("audience", &self.audience)];
        let optional = optional.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?)));
        let form = [("grant_type", "client_credentials")].into_iter().chain(optional);
        let mut response = request.send_form(form).map_err(|error| error.to_string())?;
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
        let json: serde_json::Value =
            serde_json::from_slice(&body.map_err(|error| error.to_string())?).unwrap_or_default();
        if !response.status().is_success() {
            // Only the error code is shown, because a description may repeat the request.
            let is_code = |code: &&str| {
                code.len() <= 40 && code.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')
            };
            let code = json["error"].as_str().filter(is_code).map(|code| format!(" ({code})"));
            return Err(format!("it responds with {}{}", response.status(), code.unwrap_or_default()));
        }
        let is_token = |token: &&str| !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
        let token =
            json["access_token"].as_str().filter(is_token).ok_or("its response has no access_token")?;
        // Some providers send the number as a string.
        let seconds = json["expires_in"].as_u64().or_else(|| json["expires_in"].as_str()?.parse().ok());
        Ok((
            token.to_owned(),
            Duration::from_secs(
                seconds.unwrap_or(TOKEN_LIFETIME_DEFAULT_AND_MAX_S.0).min(TOKEN_LIFETIME_DEFAULT_AND_MAX_S.1),
            ),
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::net::TcpListener;
    use std::sync::mpsc;

    use super::*;
    use crate::client::ClientSecurity;

    /// Returns a source whose provider sends these responses, and the requests that the provider receives.
    fn start_provider(
        settings: &str,
        responses: &'static [(u16, &str)],
    ) -> (TokenSource, mpsc::Receiver<String>) {
        let (listener, (sender, requests)) = (TcpListener::bind("127.0.0.1:0").unwrap(), mpsc::channel());
        let text = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n\
             sasl.oauthbearer.token.endpoint.url=http://{}/token\n{settings}",
            listener.local_addr().unwrap()
        );
        std::thread::spawn(move || {
            for ((status, body), socket) in responses.iter().zip(listener.incoming()) {
                let (mut reader, mut request) = (BufReader::new(socket.unwrap()), String::new());
                while reader.read_line(&mut request).unwrap() > 2 {}
                let length =
                    request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                reader.by_ref().take(length.unwrap()).read_to_string(&mut request).unwrap();
                drop(sender.send(request));
                write!(
                    reader.get_mut(),
                    "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}",
                    body.len()
                )
                .unwrap();
            }
        });
        (ClientSecurity::with_token_source(&text).unwrap().1.unwrap(), requests)
    }

    fn token(source: &TokenSource) -> Result<String, String> {
        source
            .login()
            .map(|login| if let SaslCredentials::Bearer { token } = login { token } else { unreachable!() })
    }

    fn advance_time(source: &TokenSource, seconds: u64) {
        let mut state = source.state.lock().unwrap();
        state.failure = None;
        state.token.iter_mut().for_each(|(_, at, _)| *at -= Duration::from_secs(seconds));
    }

    #[test]
    fn the_settings_of_each_client_library_obtain_a_token() {
        for settings in [
            "sasl.jaas.config=a.OAuthBearerLoginModule required clientId=id clientSecret=hunter2 scope=\"a b\" extension_pool=p;",
            "sasl.oauthbearer.client.credentials.client.id=id\nsasl.oauthbearer.client.credentials.client.secret=hunter2\n\
             sasl.oauthbearer.scope=a b\nsasl.oauthbearer.extensions=pool=p",
            "sasl.oauthbearer.client.id=id\nsasl.oauthbearer.client.secret=hunter2\nsasl.oauthbearer.scope=a b\n\
             sasl.oauthbearer.extensions=pool=p",
        ] {
            let (source, requests) = start_provider(settings, &[(200, r#"{"access_token":"t"}"#)]);
            assert_eq!(token(&source).unwrap(), "t\x01pool=p");
            let request = requests.recv().unwrap();
            assert!(
                request.contains("Basic aWQ6aHVudGVyMg==")
                    && request.ends_with("=client_credentials&scope=a+b"),
                "{request}"
            );
        }
    }

    #[test]
    fn token_is_renewed_early_and_reused_while_the_provider_fails() {
        let (source, _) = start_provider(
            "sasl.oauthbearer.client.id=id\nsasl.oauthbearer.client.secret=hunter2",
            &[
                (200, r#"{"access_token":"first","expires_in":100}"#),
                (503, ""),
                (200, r#"{"access_token":"second","expires_in":"100"}"#),
                (200, r#"{"access_token":"third","expires_in":100}"#),
                (401, r#"{"error":"invalid_client","error_description":"hunter2"}"#),
            ],
        );
        for (seconds, expected) in [(0, "first"), (50, "first"), (31, "first"), (0, "second")] {
            advance_time(&source, seconds);
            assert_eq!(token(&source).unwrap(), expected);
        }
        advance_time(&source, 2);
        source.discard();
        assert_eq!(token(&source).unwrap(), "third");
        advance_time(&source, 100);
        let error = token(&source).unwrap_err();
        assert!(error.ends_with("401 Unauthorized (invalid_client)"), "{error}");
        assert!(!format!("{error} {source:?}").contains("hunter2"));
    }
}
