//! Extracts a certificate's subject, issuer and validity period. Nothing is verified here; `trust.rs` does
//! that.

use std::net::IpAddr;

use rustls_pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The certificate fields that this crate uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CertificateFields {
    /// Start of the validity period, in Unix seconds.
    pub not_before_s: i64,
    /// End of the validity period, in Unix seconds.
    pub expires_at_s: i64,
    pub names: Vec<SubjectAltName>,
    /// The most specific common name of the subject.
    pub common_name: Option<String>,
    pub is_ca: bool,
    pub is_self_issued: bool,
    /// The public key with its algorithm, as encoded in the certificate.
    pub public_key: Vec<u8>,
    /// The issuer, for messages only. Authorization uses `names::subject_name`.
    pub issuer: String,
}

/// A subject alternative name (SAN).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SubjectAltName {
    /// A DNS name in lower case, without a trailing dot. It may start with `*.`.
    Dns(String),
    Ip(IpAddr),
}

impl std::fmt::Display for SubjectAltName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Dns(name) => f.write_str(name),
            Self::Ip(address) => write!(f, "{address}"),
        }
    }
}

impl SubjectAltName {
    /// Parses a host: a DNS name, or an IP address with or without brackets.
    pub(crate) fn from_host(host: &str) -> Self {
        let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        match bare.parse::<IpAddr>() {
            Ok(address) => Self::Ip(address.to_canonical()),
            Err(_) => Self::Dns(host.trim_end_matches('.').to_ascii_lowercase()),
        }
    }

    fn from_san(name: &GeneralName<'_>) -> Option<Self> {
        match name {
            // Normalize the name only as far as the name constraint check does, so that it cannot evade a
            // constraint. Never treat a DNS name as an IP address.
            GeneralName::DNSName(name) => {
                let name = name.strip_suffix('.').unwrap_or(name);
                let is_host = !name.ends_with('.') && matches!(Self::from_host(name), Self::Dns(_));
                is_host.then(|| Self::Dns(name.to_ascii_lowercase()))
            }
            GeneralName::IPAddress(bytes) => {
                let address = <[u8; 4]>::try_from(*bytes)
                    .map(IpAddr::from)
                    .or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from))
                    .ok()?;
                (address == address.to_canonical()).then_some(Self::Ip(address))
            }
            _ => None,
        }
    }
}

impl CertificateFields {
    /// Parses a certificate. Returns `None` if it is malformed.
    pub(crate) fn parse(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let sans = parsed.subject_alternative_name().ok()?;
        Some(Self {
            not_before_s: parsed.validity().not_before.timestamp(),
            expires_at_s: parsed.validity().not_after.timestamp(),
            names: sans
                .iter()
                .flat_map(|san| &san.value.general_names)
                .filter_map(SubjectAltName::from_san)
                .collect(),
            common_name: parsed
                .subject()
                .iter_common_name()
                .last()
                .and_then(|name| name.as_str().ok())
                .map(str::to_owned),
            is_ca: parsed.is_ca(),
            is_self_issued: parsed.subject().as_raw() == parsed.issuer().as_raw(),
            public_key: parsed.public_key().raw.to_vec(),
            issuer: parsed.issuer().to_string(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_host_spellings_are_equal() {
        assert_eq!(
            SubjectAltName::from_host("Node1.Example."),
            SubjectAltName::Dns("node1.example".to_owned())
        );
        assert_eq!(SubjectAltName::from_host("[::1]"), SubjectAltName::from_host("::1"));
        assert_eq!(SubjectAltName::from_host("::ffff:10.0.0.1"), SubjectAltName::from_host("10.0.0.1"));
        assert_eq!(SubjectAltName::from_host("10.0.0.1").to_string(), "10.0.0.1");
    }
}
