//! Which files and choices make up the identity of a listener. Plain values: nothing is read here.

use std::path::PathBuf;
use std::str::FromStr;

/// Where certificates and keys lie. All files are PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// The certificate: leaf first, then the intermediates.
    pub certificate: PathBuf,
    /// The certificate's private key, without a password.
    pub key: PathBuf,
    /// Who may sign the certificates of peers.
    pub trusted: Option<PathBuf>,
    /// Lists of revoked certificates (CRLs). Each concerns what its own issuer has signed.
    pub revoked: Option<PathBuf>,
    /// More certificates, each with its key in the same file, for clients that ask for their hosts (SNI).
    pub by_name: Vec<PathBuf>,
}

/// Kafka's `ssl.client.auth`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// Clients are not asked for a certificate.
    #[default]
    None,
    /// Clients may come without a certificate. One that they do show must be good.
    Requested,
    /// Clients without a good certificate are turned away.
    Required,
}

impl ClientAuth {
    /// From Kafka's words, in any case; `None` for others.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        match word.trim().to_ascii_lowercase().as_str() {
            "none" => Some(Self::None),
            "requested" => Some(Self::Requested),
            "required" => Some(Self::Required),
            _ => None,
        }
    }
}

impl FromStr for ClientAuth {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        Self::parse(word).ok_or_else(|| format!("'{word}' is not one of none, requested, required"))
    }
}

/// A version of TLS. Older ones than these are broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsVersion {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl TlsVersion {
    /// From the words of Kafka's `ssl.enabled.protocols`; `None` for others.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        match word.trim() {
            "TLSv1.2" => Some(Self::Tls12),
            "TLSv1.3" => Some(Self::Tls13),
            _ => None,
        }
    }
}

impl FromStr for TlsVersion {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        Self::parse(word).ok_or_else(|| format!("'{word}' is not one of TLSv1.2, TLSv1.3"))
    }
}

/// How many clients come back without a full handshake, unless said otherwise. A session takes one to two KiB.
const SESSIONS: usize = 10_000;

/// All that makes up the identity of one listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// Certificate, key, and whom to trust.
    pub files: Files,
    /// Whether clients need a certificate.
    pub client_auth: ClientAuth,
    /// Versions to speak; none named means both.
    pub versions: Vec<TlsVersion>,
    /// Names as in `ssl.cipher.suites`, best first; none named means rustls's own choice.
    pub ciphers: Vec<String>,
    /// How many sessions are remembered, so that clients can come back cheaply. 0 turns this off.
    pub sessions: usize,
    /// Kafka's `ssl.allow.dn.changes`: whether a reload may bring a certificate with another subject.
    pub allow_dn_changes: bool,
    /// Kafka's `ssl.allow.san.changes`: whether a reload may bring a certificate that lacks a name of the old one.
    pub allow_san_changes: bool,
}

impl Default for TlsSettings {
    fn default() -> Self {
        Self {
            files: Files::default(),
            client_auth: ClientAuth::None,
            versions: vec![TlsVersion::Tls12, TlsVersion::Tls13],
            ciphers: Vec::new(),
            sessions: SESSIONS,
            allow_dn_changes: false,
            allow_san_changes: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafkas_words_are_understood_and_no_others() {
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
