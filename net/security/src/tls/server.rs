//! The TLS configuration of a listener. Each configuration belongs to one listener and one version of its
//! files.

use std::fmt;
use std::sync::Arc;

use rustls::client::ClientConfig;
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    NoServerSessionStorage, ServerSessionMemoryCache, StoresServerSessions, WebPkiClientVerifier,
};
use rustls::{ServerConfig, SupportedCipherSuite, SupportedProtocolVersion, version};
use rustls_pki_types::{ServerName, UnixTime};

use super::certificate::SubjectAltName;
use super::error::TlsError;
use super::files::{ClientAuth, TlsSettings, TlsVersion};
use super::identity::{Identity, handshake_in_memory};
use super::pem::FileContents;
use super::sni::{SniResolver, matches_host};
use super::trust::{Role, TrustStore};
use super::verifier::Verifier;

/// A listener's TLS identity, ready to serve.
pub struct ServerIdentity {
    /// Configuration for new connections. It has its own session store.
    pub config: Arc<ServerConfig>,
    /// Earliest expiry time of the listener's certificates, in seconds since 1970.
    pub expires_at_s: i64,
    /// The hosts that its certificates are for (SAN).
    pub names: Vec<String>,
    /// The certificate's subject, as Java writes it.
    pub subject: String,
    /// Warnings about settings that work but may be unintended. Log them once.
    pub warnings: Vec<String>,
}

impl fmt::Debug for ServerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerIdentity")
            .field("subject", &self.subject)
            .field("names", &self.names)
            .field("expires_at_s", &self.expires_at_s)
            .finish_non_exhaustive()
    }
}

impl ServerIdentity {
    /// Returns whether a certificate covers `host`. Clients that do not verify host names connect either way.
    #[must_use]
    pub fn covers_host(&self, host: &str) -> bool {
        matches_host(&self.names, host)
    }
}

/// Reads the files and builds the configuration. Rejects certificates that clients would reject.
pub fn server(settings: &TlsSettings) -> Result<ServerIdentity, TlsError> {
    from_contents(
        settings,
        &FileContents::read(&settings.files, &super::Passwords::default())?,
        UnixTime::now(),
    )
}

pub(super) fn from_contents(
    settings: &TlsSettings,
    contents: &FileContents,
    now: UnixTime,
) -> Result<ServerIdentity, TlsError> {
    let files = &settings.files;
    let provider = Arc::new(crypto_provider(&settings.ciphers)?);
    let versions = enabled_versions(&settings.versions, &provider)?;
    let identity = Identity::load(
        (&files.certificate, &contents.certificate),
        (&files.key, &contents.key),
        &provider,
        now,
    )?;
    let trust = TrustStore::load(files, contents, now)?.map(Arc::new);
    let roots = trust.as_deref();

    let mut warnings = contents.warnings.clone();
    warnings.extend(identity.check_chain(&files.certificate, roots, now)?);
    if identity.fields.names.is_empty() {
        warnings.push(format!(
            "{}: names no host (subject alternative name); most clients refuse it",
            files.certificate.display()
        ));
    }
    warnings.extend(self_test(&identity, &provider, &versions)?);
    let mut identities = vec![identity];
    for (path, bytes) in files.by_name.iter().zip(&contents.sni_pems) {
        let sni_identity = Identity::load((path, bytes), (path, bytes), &provider, now)?;
        warnings.extend(sni_identity.check_chain(path, roots, now)?);
        warnings.extend(self_test(&sni_identity, &provider, &versions)?);
        identities.push(sni_identity);
    }
    let verifier = verifier(settings.client_auth, trust.as_ref(), &provider)?;
    warnings.extend(roots.into_iter().flat_map(|trust| trust.warnings.clone()));

    let mut config = build(&provider, &versions, verifier, &identities[0])?;
    if identities.len() > 1 {
        config.cert_resolver = Arc::new(SniResolver::new(&identities));
    }
    config.session_storage = session_store(settings.sessions);
    // Each ticket takes a slot in the session store. One is enough, because every handshake issues a new one.
    config.send_tls13_tickets = 1;
    Ok(ServerIdentity {
        config: Arc::new(config),
        expires_at_s: identities.iter().map(|one| one.fields.expires_at_s).min().unwrap_or_default(),
        names: identities.iter().flat_map(|one| &one.fields.names).map(SubjectAltName::to_string).collect(),
        subject: super::names::subject_name(&identities[0].chain[0])?,
        warnings,
    })
}

fn build(
    provider: &Arc<CryptoProvider>,
    versions: &[&'static SupportedProtocolVersion],
    verifier: Arc<dyn ClientCertVerifier>,
    identity: &Identity,
) -> Result<ServerConfig, TlsError> {
    Ok(ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(versions)
        .map_err(|error| TlsError::new("ssl.cipher.suites", error, "remove this setting"))?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::clone(&identity.resolver) as _))
}

/// Creates the session store. Sessions are kept in server memory rather than in tickets, so that they are
/// dropped with their configuration.
fn session_store(count: usize) -> Arc<dyn StoresServerSessions> {
    match count {
        0 => Arc::new(NoServerSessionStorage {}),
        count => ServerSessionMemoryCache::new(count),
    }
}

fn verifier(
    client_auth: ClientAuth,
    trust: Option<&Arc<TrustStore>>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    if client_auth == ClientAuth::None {
        return Ok(WebPkiClientVerifier::no_client_auth());
    }
    let Some(trust) = trust else {
        return Err(TlsError::new(
            "ssl_client_auth",
            "asks clients for certificates, but no trusted CA is configured",
            "set the CA's certificate: trusted = FILE",
        ));
    };
    Ok(Verifier::for_clients(trust, provider, Role::Client, client_auth == ClientAuth::Required))
}

/// Performs a test handshake in each TLS version. Returns a warning for each version in which the key matches
/// no cipher suite, or an error if no version works.
fn self_test(
    identity: &Identity,
    provider: &Arc<CryptoProvider>,
    versions: &[&'static SupportedProtocolVersion],
) -> Result<Vec<String>, TlsError> {
    let mut failures = Vec::new();
    let server = Arc::new(build(provider, versions, WebPkiClientVerifier::no_client_auth(), identity)?);
    for &version in versions {
        let client = ClientConfig::builder_with_provider(Arc::clone(provider))
            .with_protocol_versions(&[version])
            .map_err(|error| TlsError::new("ssl.cipher.suites", error, "remove this setting"))?
            .dangerous()
            .with_custom_certificate_verifier(Verifier::for_self_test(provider))
            .with_no_client_auth();
        let host = ServerName::IpAddress(std::net::Ipv4Addr::LOCALHOST.into());
        if let Err(error) = handshake_in_memory(Arc::new(client), Arc::clone(&server), host) {
            failures.push(format!("no handshake succeeds with {:?} and this key: {error}", version.version));
        }
    }
    if failures.len() == versions.len() {
        return Err(TlsError::new(
            "ssl.cipher.suites",
            failures.join(", "),
            "add suites for the key's type (ECDSA or RSA), or remove this setting",
        ));
    }
    Ok(failures)
}

/// Returns the requested TLS versions that have at least one cipher suite.
fn enabled_versions(
    wanted: &[TlsVersion],
    provider: &CryptoProvider,
) -> Result<Vec<&'static SupportedProtocolVersion>, TlsError> {
    let is_wanted = |version| wanted.is_empty() || wanted.contains(&version);
    let has_suite = |version: &SupportedProtocolVersion| {
        provider.cipher_suites.iter().any(|suite| suite.version().version == version.version)
    };
    let versions: Vec<_> = [(TlsVersion::Tls13, &version::TLS13), (TlsVersion::Tls12, &version::TLS12)]
        .into_iter()
        .filter(|(name, version)| is_wanted(*name) && has_suite(version))
        .map(|(_, version)| version)
        .collect();
    if versions.is_empty() {
        return Err(TlsError::new(
            "ssl.cipher.suites",
            "has no suite for the versions in ssl.enabled.protocols",
            "add one, or remove this setting",
        ));
    }
    Ok(versions)
}

/// Returns the crypto provider, restricted to the named cipher suites in the given order.
fn crypto_provider(ciphers: &[String]) -> Result<CryptoProvider, TlsError> {
    let mut provider = super::cryptography::fastest_provider();
    if ciphers.is_empty() {
        return Ok(provider);
    }
    provider.cipher_suites = ciphers
        .iter()
        .map(|name| {
            let known = &provider.cipher_suites;
            known.iter().find(|suite| iana_name(suite) == name.trim()).copied().ok_or_else(|| {
                let names: Vec<String> = known.iter().map(iana_name).collect();
                TlsError::new(
                    "ssl.cipher.suites",
                    format!("'{name}' is not supported"),
                    format!("choose from {}", names.join(", ")),
                )
            })
        })
        .collect::<Result<_, _>>()?;
    Ok(provider)
}

/// Returns the IANA name of a suite. For TLS 1.3 suites, rustls uses the prefix `TLS13_` where IANA uses
/// `TLS_`.
fn iana_name(suite: &SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replacen("TLS13_", "TLS_", 1)
}

#[cfg(test)]
mod tests {
    use super::super::peer_configs;
    use super::super::tests::{Fixture, connect};
    use super::*;

    #[test]
    fn chain_that_depends_on_client_trust_gives_a_warning() {
        let fixture = Fixture::new();
        let mut settings = fixture.settings(ClientAuth::None);
        settings.files.trusted = None;
        let identity = server(&settings).unwrap();
        assert_eq!(identity.warnings.len(), 1);
        assert!(
            identity.warnings[0].ends_with("clients must trust 'CN=Test CA' itself"),
            "{:?}",
            identity.warnings
        );
        settings.client_auth = ClientAuth::Requested;
        assert!(
            server(&settings)
                .unwrap_err()
                .to_string()
                .starts_with("ssl_client_auth: asks clients for certificates")
        );
    }

    #[test]
    fn self_signed_certificate_is_accepted_with_a_warning() {
        let fixture = Fixture::new();
        fixture.write("node.pem", &fixture.authority.certificate_pem());
        fixture.write("node.key", &fixture.authority.key_pem());
        let identity = server(&fixture.settings(ClientAuth::None)).unwrap();
        assert!(identity.warnings[0].contains("is self-signed"), "{:?}", identity.warnings);
        assert!(identity.warnings[1].contains("names no host"), "{:?}", identity.warnings);
        assert!(peer_configs(&fixture.files()).unwrap_err().to_string().contains("names no host"));
    }

    #[test]
    fn cipher_suites_have_the_names_that_kafka_uses() {
        let fixture = Fixture::new();
        let server_with_ciphers = |names: &[&str]| {
            let ciphers = names.iter().map(ToString::to_string).collect();
            server(&TlsSettings { ciphers, ..fixture.settings(ClientAuth::None) })
        };
        let identity = server_with_ciphers(&["TLS_AES_128_GCM_SHA256"]).unwrap();
        let (client, _) = connect(&fixture.client(None), &identity.config).unwrap();
        assert_eq!(
            client.negotiated_cipher_suite().unwrap().suite(),
            rustls::CipherSuite::TLS13_AES_128_GCM_SHA256
        );
        assert!(
            server_with_ciphers(&["TLS_RSA_WITH_AES_128_CBC_SHA"])
                .unwrap_err()
                .to_string()
                .contains("is not supported")
        );
        let only_rsa = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
        assert!(
            server_with_ciphers(&[only_rsa])
                .unwrap_err()
                .to_string()
                .contains("add suites for the key's type")
        );
        assert_eq!(server_with_ciphers(&["TLS_AES_128_GCM_SHA256", only_rsa]).unwrap().warnings.len(), 1);
    }
}
