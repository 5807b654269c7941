//! TLS configuration for chronik's own clients: the command line, the benchmark, and key fetches over HTTPS.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls_pki_types::UnixTime;

use super::error::TlsError;
use super::identity::Identity;
use super::pem;
use super::trust::TrustStore;
use super::verifier::{HostCheck, Verifier};
use crate::client::{ClientSecurity, PemSource};

/// Settings for verifying a server and authenticating to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSettings {
    /// The CAs that sign server certificates. Required, because the system's CA list is never used.
    pub trusted: Option<PathBuf>,
    /// Certificate and key to present when the server requests them.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Whether the server's certificate must name the host that the client connected to.
    pub verify_host: bool,
}

impl Default for ClientSettings {
    fn default() -> Self {
        Self { trusted: None, identity: None, verify_host: true }
    }
}

/// Reads the files and builds the configuration.
pub fn client(settings: &ClientSettings) -> Result<Arc<ClientConfig>, TlsError> {
    let file = |path: &PathBuf| Ok::<_, TlsError>(Pem { bytes: pem::read(path)?, path: path.clone() });
    let trusted = settings.trusted.as_ref().map(file).transpose()?;
    let identity = match &settings.identity {
        Some((certificate, key)) => Some((file(certificate)?, file(key)?)),
        None => None,
    };
    build_client_config(trusted, identity, settings.verify_host)
}

/// Builds the configuration from the settings of Kafka's tools, which may contain certificates and keys
/// inline.
pub fn client_config_from_security(security: &ClientSecurity) -> Result<Arc<ClientConfig>, TlsError> {
    let read = |source: &PemSource, property: &str| match source {
        PemSource::File(path) => Ok::<_, TlsError>(Pem { bytes: pem::read(path)?, path: path.clone() }),
        PemSource::Text(text) => Ok(Pem { bytes: text.clone().into_bytes(), path: property.into() }),
    };
    let trusted =
        security.trusted.as_ref().map(|pem| read(pem, "ssl.truststore.certificates")).transpose()?;
    let identity = match &security.identity {
        Some((certificate, key)) => {
            Some((read(certificate, "ssl.keystore.certificate.chain")?, read(key, "ssl.keystore.key")?))
        }
        None => None,
    };
    build_client_config(trusted, identity, security.verify_host)
}

/// PEM data and its origin, a file or a property. It has no `Debug`, because it may be a key.
struct Pem {
    path: PathBuf,
    bytes: Vec<u8>,
}

fn build_client_config(
    trusted: Option<Pem>,
    identity: Option<(Pem, Pem)>,
    verify_host: bool,
) -> Result<Arc<ClientConfig>, TlsError> {
    let Some(trusted) = trusted else {
        return Err(TlsError::new(
            "ssl.truststore.location",
            "is not set, and the system's list of CAs is not used",
            "set it to a PEM file or a trust store with the CA that signed the server's certificate",
        ));
    };
    let provider = Arc::new(super::cryptography::fastest_provider());
    let trust = Arc::new(TrustStore::from_certificates(
        &trusted.path,
        pem::certificates(&trusted.path, &trusted.bytes)?,
    )?);
    let host_check = if verify_host { HostCheck::AlternativeNamesOrCommonName } else { HostCheck::Off };
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::new("TLS", error, "this is a bug: please report it"))?;
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Verifier::for_servers(&trust, &provider, host_check));
    let Some((certificate, key)) = &identity else {
        return Ok(Arc::new(builder.with_no_client_auth()));
    };
    let identity = Identity::load(
        (&certificate.path, &certificate.bytes),
        (&key.path, &key.bytes),
        &provider,
        UnixTime::now(),
    )?;
    Ok(Arc::new(builder.with_client_cert_resolver(identity.resolver)))
}

#[doc(hidden)]
pub use crate::former::tls_client::*;
