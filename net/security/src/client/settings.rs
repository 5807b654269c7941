//! Converts keys and values to [`ClientSecurity`].
//!
//! Only the keys that the protocol needs are examined, so a file that was switched back to `PLAINTEXT` may
//! keep its old key store and trust store settings. As in Kafka, whitespace around values is ignored.

use std::path::{Path, PathBuf};

use chronik_text::file::{self, Latin1};

use super::jaas::{self, LoginModule};
use super::oauth::TokenSource;
use super::pem::{self, Content};
use super::properties::Property;
use super::{ClientSecurity, PemSource, PropertiesError, Protocol, SaslCredentials, keys};
use crate::sasl::Mechanism;
use crate::tls::stores::{self, FilePasswords, Usage};

/// Maximum token size. A server accepts no larger token in one message before authentication.
const TOKEN_BYTES_MAX: u64 = 256 * 1024;

const JAAS_REMEDY: &str = "write sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
                           username=\"NAME\" password=\"PASSWORD\"; in one line, or with a \\ at the end of each \
                           line but the last";

/// The properties of a file, all with known keys.
pub(super) struct Settings {
    properties: Vec<Property>,
}

impl Settings {
    pub(super) fn new(mut properties: Vec<Property>) -> Result<Self, PropertiesError> {
        for property in &mut properties {
            property.value = property.value.trim().to_owned();
            keys::check(property)?;
        }
        Ok(Self { properties })
    }

    /// Returns the settings. If there is a token source, their bearer token is empty.
    pub(super) fn security(&self) -> Result<(ClientSecurity, Option<TokenSource>), PropertiesError> {
        let mut security = ClientSecurity { protocol: self.protocol()?, ..ClientSecurity::default() };
        if let Some(providers) = self.get("config.providers") {
            return Err(property_error(
                providers,
                "fetching values from elsewhere is not supported",
                "write the values into the file",
            ));
        }
        if security.protocol.has_tls() {
            self.reject_unsupported_tls_settings()?;
            security.trusted = self.trust_store()?;
            security.identity = self.identity()?;
            security.verify_host = self.verify_host()?;
        }
        let mut source = None;
        if security.protocol.has_sasl() {
            let (login, token_source) = self.login()?;
            (security.login, source) = (Some(login), token_source);
        }
        Ok((security, source))
    }

    /// Returns the property with this key unless its value is empty. As in Java, the last occurrence wins.
    pub(super) fn get(&self, key: &str) -> Option<&Property> {
        self.properties
            .iter()
            .rev()
            .find(|property| property.key == key)
            .filter(|property| !property.value.is_empty())
    }

    pub(super) fn get_any(&self, keys: &[&str]) -> Option<&Property> {
        keys.iter().find_map(|key| self.get(key))
    }

    fn protocol(&self) -> Result<Protocol, PropertiesError> {
        if let Some(protocol_property) = self.get("security.protocol") {
            return Protocol::from_name(&protocol_property.value).ok_or_else(|| {
                property_error(
                    protocol_property,
                    "is not a Kafka security protocol",
                    "write PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL",
                )
            });
        }
        // Reject security settings without `security.protocol`. Kafka's tools would use plaintext, and the
        // server would close the connection without explanation.
        let login = self.get_any(&["sasl.jaas.config", "sasl.username", "sasl.mechanism", "sasl.mechanisms"]);
        let tls = self.get_any(&[
            "ssl.truststore.location",
            "ssl.truststore.certificates",
            "ssl.ca.location",
            "ssl.ca.pem",
            "ssl.keystore.location",
            "ssl.keystore.key",
            "ssl.certificate.location",
            "ssl.certificate.pem",
        ]);
        let (property, suggested_protocol) = match (login, tls) {
            (None, None) => return Ok(Protocol::Plaintext),
            (Some(login), _) => (login, Protocol::SaslSsl),
            (None, Some(tls)) => (tls, Protocol::Ssl),
        };
        let remedy = format!(
            "add security.protocol={}, or the protocol that the listener uses",
            suggested_protocol.name()
        );
        Err(property_error(property, "has no effect without security.protocol", remedy))
    }

    /// Rejects settings that would protect the connection in other clients but are not supported here.
    fn reject_unsupported_tls_settings(&self) -> Result<(), PropertiesError> {
        let rejected = [
            ("ssl.crl.location", "checking for revoked certificates is not supported"),
            ("ssl.engine.factory.class", "loading a Java class is not supported"),
            ("ssl.engine.location", "loading an OpenSSL module is not supported"),
        ];
        for (key, problem) in rejected {
            if let Some(property) = self.get(key) {
                return Err(property_error(
                    property,
                    problem,
                    "remove it, and provide certificates and keys as files",
                ));
            }
        }
        match self.get("enable.ssl.certificate.verification") {
            Some(property) if property.value.eq_ignore_ascii_case("false") => {
                let remedy = "remove it, and set ssl.truststore.location to the CA that signed the server's \
                     certificate";
                Err(property_error(property, "would let anybody impersonate the server", remedy))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn trust_store(&self) -> Result<Option<PemSource>, PropertiesError> {
        if let Some(text) = self.get_any(&["ssl.truststore.certificates", "ssl.ca.pem"]) {
            return pem_text(text, Content::Certificates).map(Some);
        }
        if let Some(store) = self.get("ssl.truststore.location") {
            let passwords = FilePasswords { store: self.value("ssl.truststore.password"), key: None };
            return to_unencrypted_pem(pem_file(store), Usage::Trust, &passwords).map(Some);
        }
        // "probe" is librdkafka's value for the system's trusted CAs.
        let file = self.get("ssl.ca.location").filter(|property| property.value != "probe");
        Ok(file.map(pem_file))
    }

    fn identity(&self) -> Result<Option<(PemSource, PemSource)>, PropertiesError> {
        let source = |inline_keys: &[&str], file_key: &str, content| match self.get_any(inline_keys) {
            Some(text) => pem_text(text, content).map(Some),
            None => Ok(self.get(file_key).map(pem_file)),
        };
        let inline_chain_keys = ["ssl.keystore.certificate.chain", "ssl.certificate.pem"];
        let chain = source(&inline_chain_keys, "ssl.certificate.location", Content::Certificates)?;
        let key = source(&["ssl.keystore.key", "ssl.key.pem"], "ssl.key.location", Content::Key)?;
        let identity = match (chain, key, self.get("ssl.keystore.location")) {
            (Some(chain), Some(key), _) => (chain, key),
            (None, None, Some(store)) => (pem_file(store), pem_file(store)),
            (None, None, None) => return Ok(None),
            (Some(_), None, _) => {
                let problem = "the client's certificate has no key";
                return Err(PropertiesError::new(None, problem, "add ssl.keystore.key or ssl.key.location"));
            }
            (None, Some(_), _) => {
                let remedy = "add ssl.keystore.certificate.chain or ssl.certificate.location";
                return Err(PropertiesError::new(None, "the client's key has no certificate", remedy));
            }
        };
        let passwords =
            FilePasswords { store: self.value("ssl.keystore.password"), key: self.value("ssl.key.password") };
        let [chain, key] =
            [identity.0, identity.1].map(|source| to_unencrypted_pem(source, Usage::Identity, &passwords));
        Ok(Some((chain?, key?)))
    }

    fn value(&self, key: &str) -> Option<String> {
        self.get(key).map(|property| property.value.clone())
    }

    fn verify_host(&self) -> Result<bool, PropertiesError> {
        let key = "ssl.endpoint.identification.algorithm";
        // Do not use `get`, because an empty value is meaningful here.
        let Some(property) = self.properties.iter().rev().find(|property| property.key == key) else {
            return Ok(true);
        };
        match property.value.to_ascii_lowercase().as_str() {
            "https" => Ok(true),
            "" | "none" => Ok(false),
            _ => Err(property_error(
                property,
                "is not known",
                "write https, or leave it empty to disable host name verification",
            )),
        }
    }

    fn login(&self) -> Result<(SaslCredentials, Option<TokenSource>), PropertiesError> {
        let jaas = self.get("sasl.jaas.config");
        let module = jaas
            .map(|property| {
                jaas::parse(&property.value).map_err(|problem| property_error(property, problem, JAAS_REMEDY))
            })
            .transpose()?;
        let mechanism_property = self.get_any(&["sasl.mechanism", "sasl.mechanisms"]);
        self.reject_unsupported_login(mechanism_property, module.as_ref())?;
        let mechanism = match (mechanism_property, module.as_ref().map(|module| module.class.as_str())) {
            (Some(mechanism_property), _) => mechanism_property.value.to_ascii_uppercase(),
            (None, Some("PlainLoginModule")) => "PLAIN".to_owned(),
            (None, Some("OAuthBearerLoginModule")) => "OAUTHBEARER".to_owned(),
            (None, _) => {
                let remedy = "add the mechanism that the user was created with, for example \
                     sasl.mechanism=SCRAM-SHA-512";
                return Err(PropertiesError::new(None, "sasl.mechanism is missing", remedy));
            }
        };
        match mechanism.as_str() {
            "PLAIN" | "SCRAM-SHA-256" | "SCRAM-SHA-512" => {
                Ok((self.password_login(mechanism, jaas, module.as_ref())?, None))
            }
            "OAUTHBEARER" => Ok(match TokenSource::from_settings(self, module.as_ref())? {
                Some(source) => (SaslCredentials::Bearer { token: String::new() }, Some(source)),
                None => (self.bearer_login_from_file()?, None),
            }),
            _ => {
                let remedy = "write PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER";
                Err(PropertiesError::new(
                    mechanism_property.and_then(|s| s.line),
                    "sasl.mechanism is not a supported mechanism",
                    remedy,
                ))
            }
        }
    }

    fn reject_unsupported_login(
        &self,
        mechanism: Option<&Property>,
        module: Option<&LoginModule>,
    ) -> Result<(), PropertiesError> {
        let handler = self.get("sasl.login.callback.handler.class").map_or("", |handler| &handler.value);
        let name = mechanism.map(|mechanism| mechanism.value.to_ascii_uppercase());
        let unsupported_mechanism = match (name.as_deref(), module.map(|module| module.class.as_str())) {
            (Some("GSSAPI"), _) | (None, Some("Krb5LoginModule")) => "Kerberos",
            (Some("AWS_MSK_IAM"), _) | (None, Some("IAMLoginModule")) => "AWS IAM",
            _ if handler.contains(".msk.auth.iam.") => "AWS IAM",
            _ => return Ok(()),
        };
        Err(PropertiesError::new(
            mechanism.and_then(|mechanism| mechanism.line),
            format!("sasl.mechanism: {unsupported_mechanism} is not supported"),
            "use a listener with SCRAM, PLAIN, OAuth or client certificates",
        ))
    }

    fn password_login(
        &self,
        mechanism: String,
        jaas: Option<&Property>,
        module: Option<&LoginModule>,
    ) -> Result<SaslCredentials, PropertiesError> {
        let value = |option: &str, key: &str| {
            let value = match module {
                Some(module) => module.option(option),
                None => self.get(key).map(|property| property.value.as_str()),
            };
            value.filter(|value| !value.is_empty()).map(str::to_owned).ok_or_else(|| {
                let line = jaas.and_then(|property| property.line);
                PropertiesError::new(line, format!("the SASL configuration has no {option}"), JAAS_REMEDY)
            })
        };
        let user = value("username", "sasl.username")?;
        let password = value("password", "sasl.password")?;
        let is_token_auth = module
            .and_then(|module| module.option("tokenauth"))
            .is_some_and(|word| word.eq_ignore_ascii_case("true"));
        match (jaas.filter(|_| is_token_auth), Mechanism::from_name(&mechanism)) {
            (None, _) => Ok(SaslCredentials::Password { mechanism, user, password }),
            (Some(property), Some(Mechanism::Plain) | None) => Err(property_error(
                property,
                "has a delegation token, which requires SCRAM",
                "write sasl.mechanism=SCRAM-SHA-512",
            )),
            (_, Some(mechanism)) => Ok(SaslCredentials::Delegated { mechanism, id: user, hmac: password }),
        }
    }

    /// Reads the OAuth bearer token from a file.
    fn bearer_login_from_file(&self) -> Result<SaslCredentials, PropertiesError> {
        let key = "sasl.oauthbearer.token.endpoint.url";
        let remedy = format!("set {key} to the provider's https URL, or to file:///PATH of a token");
        let Some(url) = self.get(key) else {
            return Err(PropertiesError::new(None, "OAUTHBEARER has no token", remedy));
        };
        let Some(path) = url.value.strip_prefix("file:") else {
            return Err(property_error(url, "is not an https, http or file URL", remedy));
        };
        let path = path.strip_prefix("//").unwrap_or(path);
        let token = file::read(path, Latin1::Nowhere)
            .map_err(|error| property_error(url, format!("cannot be read ({error})"), &remedy))?;
        let token = token.trim();
        if token.is_empty()
            || token.len() as u64 > TOKEN_BYTES_MAX
            || !token.chars().all(|c| c.is_ascii_graphic())
        {
            return Err(property_error(url, "the file does not contain exactly one token", remedy));
        }
        Ok(SaslCredentials::Bearer { token: token.to_owned() })
    }
}

const PEM_REMEDY: &str =
    "write the PEM from -----BEGIN to END-----, with a \\ at the end of each line but the last";

/// Converts a store or an encrypted key to PEM text. A file that cannot be read is reported when it is used.
pub(super) fn to_unencrypted_pem(
    source: PemSource,
    usage: Usage,
    passwords: &FilePasswords,
) -> Result<PemSource, PropertiesError> {
    let (origin, bytes) = match &source {
        PemSource::File(path) => (path.as_path(), crate::tls::pem::read(path).unwrap_or_default()),
        PemSource::Text(text) => (Path::new("ssl.keystore.key"), text.clone().into_bytes()),
    };
    let converted = stores::to_pem(origin, &bytes, usage, passwords).map_err(|error| {
        let (problem, remedy) = error.into_parts();
        PropertiesError::new(None, problem, remedy)
    })?;
    Ok(converted.map_or(source, PemSource::Text))
}

/// Builds an error for a property. It shows the key but never the value, which may be secret.
fn property_error(
    property: &Property,
    problem: impl AsRef<str>,
    remedy: impl Into<String>,
) -> PropertiesError {
    PropertiesError::new(property.line, format!("{}: {}", property.key, problem.as_ref()), remedy)
}

fn pem_file(property: &Property) -> PemSource {
    PemSource::File(PathBuf::from(&property.value))
}

fn pem_text(property: &Property, content: Content) -> Result<PemSource, PropertiesError> {
    pem::normalize(&property.value, content)
        .map(PemSource::Text)
        .map_err(|problem| property_error(property, problem, PEM_REMEDY))
}
