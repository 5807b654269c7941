//! The files and settings that make up a listener's TLS identity. These are plain values; nothing is read
//! here.

use std::path::PathBuf;
use std::str::FromStr;

/// The paths of certificates and keys: PEM files, or JKS or PKCS12 stores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// The certificate: leaf first, then the intermediates.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The CAs that may sign the certificates of peers.
    pub trusted: Option<PathBuf>,
    /// Certificate revocation lists (CRLs). Each one applies to the certificates of its own issuer.
    pub revoked: Option<PathBuf>,
    /// Additional certificates, each with its key in the same file, selected by the host name that the client
    /// requests (SNI).
    pub by_name: Vec<PathBuf>,
}

/// Kafka's `ssl.client.auth`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// Clients are not asked for a certificate.
    #[default]
    None,
    /// A client certificate is optional, but must be valid if it is presented.
    Requested,
    /// Clients without a valid certificate are rejected.
    Required,
}

impl ClientAuth {
    /// Parses Kafka's values, case-insensitively. Returns `None` for anything else.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.trim().to_ascii_lowercase().as_str() {
            "none" => Some(Self::None),
            "requested" => Some(Self::Requested),
            "required" => Some(Self::Required),
            _ => None,
        }
    }
}

impl FromStr for ClientAuth {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text).ok_or_else(|| format!("'{text}' is not one of none, requested, required"))
    }
}

/// A supported TLS version. Older versions are insecure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsVersion {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl TlsVersion {
    /// Parses a value of Kafka's `ssl.enabled.protocols`. Returns `None` for anything else.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.trim() {
            "TLSv1.2" => Some(Self::Tls12),
            "TLSv1.3" => Some(Self::Tls13),
            _ => None,
        }
    }
}

impl FromStr for TlsVersion {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text).ok_or_else(|| format!("'{text}' is not one of TLSv1.2, TLSv1.3"))
    }
}

/// Default number of cached sessions, which let clients reconnect without a full handshake. A session takes
/// one to two KiB.
const SESSION_CACHE_SIZE_DEFAULT: usize = 10_000;

/// The TLS settings of one listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// Certificate, key and trusted CAs.
    pub files: Files,
    /// Whether clients need a certificate.
    pub client_auth: ClientAuth,
    /// Enabled TLS versions; empty enables both.
    pub versions: Vec<TlsVersion>,
    /// Cipher suite names as in `ssl.cipher.suites`, most preferred first; empty selects rustls's defaults.
    pub ciphers: Vec<String>,
    /// Number of sessions cached for resumption. 0 disables resumption.
    pub sessions: usize,
    /// Kafka's `ssl.allow.dn.changes`: whether a reloaded certificate may have a different subject than the
    /// old one.
    pub allow_dn_changes: bool,
    /// Kafka's `ssl.allow.san.changes`: whether a reloaded certificate may lack a subject alternative name
    /// that the old one had.
    pub allow_san_changes: bool,
}

impl Default for TlsSettings {
    fn default() -> Self {
        Self {
            files: Files::default(),
            client_auth: ClientAuth::None,
            versions: vec![TlsVersion::Tls12, TlsVersion::Tls13],
            ciphers: Vec::new(),
            sessions: SESSION_CACHE_SIZE_DEFAULT,
            allow_dn_changes: false,
            allow_san_changes: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_kafkas_values() {
        assert_eq!(ClientAuth::parse("required"), Some(ClientAuth::Required));
        assert_eq!(ClientAuth::parse(" Requested"), Some(ClientAuth::Requested));
        assert_eq!(ClientAuth::parse("optional"), None);
        assert_eq!(TlsVersion::parse("TLSv1.3"), Some(TlsVersion::Tls13));
        assert_eq!(
            "TLSv1.1".parse::<TlsVersion>(),
            Err("'TLSv1.1' is not one of TLSv1.2, TLSv1.3".to_owned())
        );
    }
}
