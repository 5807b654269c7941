//! Reads a JSON Web Key Set from a file, or from an identity provider over HTTPS.
//!
//! Blocks for at most [`TIMEOUT`], so only the key refresh thread calls it. It reads at most [`KEY_SET_BYTES_MAX`]
//! bytes and never follows a redirect to another host.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use chronik_text::file::{self, Latin1};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use ureq::http::{Uri, header};
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Proxy};

use crate::tls::Passwords;
use crate::tls::pem::read_unencrypted_pem;
use crate::tls::stores::Usage;

/// Maximum size of a key set. Real ones are a few kilobytes.
const KEY_SET_BYTES_MAX: u64 = 1024 * 1024;

const TIMEOUT: Duration = Duration::from_secs(10);

const REDIRECTS_MAX: usize = 3;

/// Locations of the system CA bundle on Debian and Alpine, Fedora, SUSE, and others.
const SYSTEM_CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The location of a key set.
#[derive(Debug)]
pub(crate) enum JwksSource {
    File(PathBuf),
    Provider {
        url: Uri,
        /// A file with additional trusted CAs.
        trusted: Option<(PathBuf, Passwords)>,
        proxy: Option<Proxy>,
    },
}

/// Why a key set cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file is missing or unreadable.
    #[error("{0:?}: {1}")]
    File(PathBuf, std::io::Error),
    /// The key set exceeds the size limit.
    #[error("it is too long")]
    TooLong,
    /// Neither the system nor the settings provide a CA.
    #[error("there are no trusted CAs to verify the provider's certificate")]
    NoAuthorities,
    /// A CA file is unreadable or not valid PEM.
    #[error("{0:?}: {1}")]
    Authorities(PathBuf, rustls_pki_types::pem::Error),
    /// The HTTP request to the provider failed.
    #[error("the request to the provider failed: {0}")]
    Http(#[from] ureq::Error),
    /// A redirect points to another host or has no valid location, or there are too many redirects.
    #[error("the provider redirects to another host or an invalid location, or too many times")]
    Redirect,
}

impl JwksSource {
    /// Parses a path or an `https` URL. Returns `None` for other URLs, and for URLs that contain a password.
    pub(crate) fn new(text: &str, trusted: Option<(PathBuf, Passwords)>) -> Option<Self> {
        if text.is_empty() {
            return None;
        }
        if !text.contains("://") {
            return Some(Self::File(text.into()));
        }
        let url: Uri = text.parse().ok()?;
        let is_safe = url.scheme_str() == Some("https") && !url.authority()?.as_str().contains('@');
        is_safe.then(|| Self::Provider { url, trusted, proxy: Proxy::try_from_env() })
    }

    pub(crate) fn is_file(&self) -> bool {
        matches!(self, Self::File(_))
    }

    /// Returns the refresh interval. A URL is fetched rarely, because providers publish a key long before
    /// they use it. A file is polled more often, to pick up changes.
    pub(crate) fn refresh_interval_ms(&self) -> u64 {
        match self {
            Self::File(_) => 60_000,
            Self::Provider { .. } => 3_600_000,
        }
    }

    pub(crate) fn read(&self) -> Result<Vec<u8>, ReadError> {
        match self {
            Self::File(path) => read_file(path),
            Self::Provider { url, trusted, proxy } => {
                let read = |(path, passwords): &(PathBuf, Passwords)| {
                    let pem = read_unencrypted_pem(path, Usage::Trust, passwords);
                    certificates(
                        path,
                        &pem.map_err(|error| ReadError::File(path.clone(), io::Error::other(error)))?,
                    )
                };
                let ca_certificates = trusted.as_ref().map(read).transpose()?.unwrap_or_default();
                read_url(&http_agent(&with_system_cas(ca_certificates)?, proxy.clone(), true), url.clone())
            }
        }
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>, ReadError> {
    match file::read(path, Latin1::Nowhere) {
        Ok(json) if json.len() as u64 > KEY_SET_BYTES_MAX => Err(ReadError::TooLong),
        Ok(json) => Ok(json.into_bytes()),
        Err(error) => Err(ReadError::File(path.into(), error)),
    }
}

fn read_url(agent: &Agent, mut url: Uri) -> Result<Vec<u8>, ReadError> {
    for _ in 0..=REDIRECTS_MAX {
        let mut response = agent.get(&url).call()?;
        if !response.status().is_redirection() {
            return match response.body_mut().with_config().limit(KEY_SET_BYTES_MAX).read_to_vec() {
                Err(ureq::Error::BodyExceedsLimit(_)) => Err(ReadError::TooLong),
                other => Ok(other?),
            };
        }
        let location = response.headers().get(header::LOCATION).and_then(|location| location.to_str().ok());
        url = location.and_then(|location| redirect_target(&url, location)).ok_or(ReadError::Redirect)?;
    }
    Err(ReadError::Redirect)
}

/// Returns the target of a redirect if it has the same host and port.
fn redirect_target(current_url: &Uri, location: &str) -> Option<Uri> {
    let authority = current_url.authority()?;
    let target: Uri = if location.starts_with('/') && !location.starts_with("//") {
        format!("https://{authority}{location}").parse().ok()?
    } else {
        location.parse().ok()?
    };
    (target.scheme_str() == Some("https") && target.authority() == Some(authority)).then_some(target)
}

/// Builds the HTTP agent. It is rebuilt for each fetch, so that new CAs take effect without a restart.
pub(crate) fn http_agent(
    ca_certificates: &[Certificate<'static>],
    proxy: Option<Proxy>,
    is_https: bool,
) -> Agent {
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(ca_certificates))
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .build();
    let config = Agent::config_builder()
        .tls_config(tls)
        .https_only(is_https)
        .max_redirects(0)
        .proxy(proxy)
        .timeout_global(Some(TIMEOUT))
        .build();
    config.new_agent()
}

/// Returns these CAs and the system's.
pub(crate) fn with_system_cas(
    mut ca_certificates: Vec<Certificate<'static>>,
) -> Result<Vec<Certificate<'static>>, ReadError> {
    let system_bundle = std::env::var_os("SSL_CERT_FILE")
        .map(PathBuf::from)
        .or_else(|| SYSTEM_CA_BUNDLES.into_iter().map(PathBuf::from).find(|path| path.exists()));
    if let Some(path) = system_bundle {
        let text = file::read(&path, Latin1::Everywhere)
            .map_err(|error| ReadError::Authorities(path.clone(), rustls_pki_types::pem::Error::Io(error)))?;
        ca_certificates.extend(certificates(&path, text.as_bytes())?);
    }
    if ca_certificates.is_empty() { Err(ReadError::NoAuthorities) } else { Ok(ca_certificates) }
}

pub(crate) fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<Certificate<'static>>, ReadError> {
    let all = CertificateDer::pem_slice_iter(pem).map(|der| Ok(Certificate::from_der(&der?).to_owned()));
    all.collect::<Result<_, _>>().map_err(|error| ReadError::Authorities(path.into(), error))
}

#[cfg(test)]
mod tests;
