//! What our own clients are set up with: the command line, the benchmark, fetches of keys over HTTPS.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::WebPkiServerVerifier;
use rustls_pki_types::UnixTime;

use super::error::TlsError;
use super::identity::Identity;
use super::pem;
use super::trust::{self, AnyHost};
use crate::client::{ClientSecurity, PemSource};

/// How to recognise a server, and how to be recognised by it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSettings {
    /// The authorities that sign servers' certificates. Needed: the system's own list is never used.
    pub trusted: Option<PathBuf>,
    /// Certificate and key to show when the server asks for them.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Whether the server's certificate must be for the host that was dialled.
    pub verify_host: bool,
}

impl Default for ClientSettings {
    fn default() -> Self {
        Self { trusted: None, identity: None, verify_host: true }
    }
}

/// Reads the files and builds the configuration.
pub fn client(settings: &ClientSettings) -> Result<Arc<ClientConfig>, TlsError> {
    let file = |path: &PathBuf| Ok::<_, TlsError>(Pem { bytes: pem::read(path)?, place: path.clone() });
    let key_file =
        |path: &PathBuf| Ok::<_, TlsError>(Pem { bytes: pem::read_key(path)?, place: path.clone() });
    let trusted = settings.trusted.as_ref().map(file).transpose()?;
    let identity = match &settings.identity {
        Some((certificate, key)) => Some((file(certificate)?, key_file(key)?)),
        None => None,
    };
    configuration(trusted, identity, settings.verify_host)
}

/// The same from the settings of Kafka's tools, in which certificates and keys may stand themselves.
pub fn client_of(security: &ClientSecurity) -> Result<Arc<ClientConfig>, TlsError> {
    let read = |source: &PemSource, property: &str, read: fn(&Path) -> Result<Vec<u8>, TlsError>| match source
    {
        PemSource::File(path) => Ok::<_, TlsError>(Pem { bytes: read(path)?, place: path.clone() }),
        PemSource::Text(text) => Ok(Pem { bytes: text.clone().into_bytes(), place: property.into() }),
    };
    let trusted = security.trusted.as_ref();
    let trusted = trusted.map(|pem| read(pem, "ssl.truststore.certificates", pem::read)).transpose()?;
    let identity = match &security.identity {
        Some((certificate, key)) => Some((
            read(certificate, "ssl.keystore.certificate.chain", pem::read)?,
            read(key, "ssl.keystore.key", pem::read_key)?,
        )),
        None => None,
    };
    configuration(trusted, identity, security.verify_host)
}

/// PEM, and where it stands: a file, or a property. It has no `Debug`: it may be a key.
struct Pem {
    place: PathBuf,
    bytes: Vec<u8>,
}

fn configuration(
    trusted: Option<Pem>,
    identity: Option<(Pem, Pem)>,
    verify_host: bool,
) -> Result<Arc<ClientConfig>, TlsError> {
    let Some(trusted) = trusted else {
        return Err(TlsError::new(
            "ssl.truststore.location",
            "is not set, and the system's list of authorities is not used",
            "name a PEM file with the certificate of the authority that signed the server's",
        ));
    };
    let provider = Arc::new(super::cryptography::fastest());
    let authorities = pem::certificates(&trusted.place, &trusted.bytes)?;
    let roots = Arc::new(trust::roots(&trusted.place, &authorities)?);
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider))
        .build()
        .map_err(|error| TlsError::new(trusted.place.display(), error, "have it issued again"))?;
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::new("TLS", error, "this is a fault of the program: report it"))?;
    let builder = if verify_host {
        builder.with_webpki_verifier(verifier)
    } else {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyHost(verifier)))
    };
    let Some((certificate, key)) = &identity else {
        return Ok(Arc::new(builder.with_no_client_auth()));
    };
    let identity = Identity::load(
        (&certificate.place, &certificate.bytes),
        (&key.place, &key.bytes),
        &provider,
        UnixTime::now(),
    )?;
    Ok(Arc::new(builder.with_client_cert_resolver(identity.resolver)))
}
