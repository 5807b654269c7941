//! What a certificate says of itself: for whom it is, by whom, how long. Proves nothing: that is the work of `trust.rs`.

use std::net::IpAddr;

use rustls_pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The parts of a certificate that decide here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Facts {
    /// Seconds since 1970.
    pub starts_at_s: i64,
    /// Seconds since 1970.
    pub expires_at_s: i64,
    pub names: Vec<Name>,
    /// The most specific common name of the subject.
    pub common_name: Option<String>,
    pub is_ca: bool,
    pub is_self_issued: bool,
    /// With its algorithm, as in the certificate.
    pub public_key: Vec<u8>,
    /// For people only: rights are given by `names::subject_name`.
    pub issuer: String,
}

/// A host that a certificate is for (SAN).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Name {
    /// In lower case, without the dot at the end; may begin with `*.`.
    Dns(String),
    Ip(IpAddr),
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Dns(name) => f.write_str(name),
            Self::Ip(address) => write!(f, "{address}"),
        }
    }
}

impl Name {
    /// What people write for a host: a name or an address, the latter also in brackets.
    pub fn of_host(host: &str) -> Self {
        let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        match bare.parse::<IpAddr>() {
            Ok(address) => Self::Ip(address.to_canonical()),
            Err(_) => Self::Dns(host.trim_end_matches('.').to_ascii_lowercase()),
        }
    }

    fn of_san(name: &GeneralName<'_>) -> Option<Self> {
        match name {
            // Nothing is normalized beyond what name constraints are checked on, and a DNS name is no address.
            GeneralName::DNSName(name) => {
                let name = name.strip_suffix('.').unwrap_or(name);
                let is_host = !name.ends_with('.') && matches!(Self::of_host(name), Self::Dns(_));
                is_host.then(|| Self::Dns(name.to_ascii_lowercase()))
            }
            GeneralName::IPAddress(bytes) => {
                let address = <[u8; 4]>::try_from(*bytes)
                    .map(IpAddr::from)
                    .or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from))
                    .ok()?;
                Some(Self::Ip(address)).filter(|_| address == address.to_canonical())
            }
            _ => None,
        }
    }
}

impl Facts {
    /// `None` for what is no certificate.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let sans = parsed.subject_alternative_name().ok()?;
        Some(Self {
            starts_at_s: parsed.validity().not_before.timestamp(),
            expires_at_s: parsed.validity().not_after.timestamp(),
            names: sans.iter().flat_map(|san| &san.value.general_names).filter_map(Name::of_san).collect(),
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
    fn hosts_are_compared_as_people_write_them() {
        assert_eq!(Name::of_host("Node1.Example."), Name::Dns("node1.example".to_owned()));
        assert_eq!(Name::of_host("[::1]"), Name::of_host("::1"));
        assert_eq!(Name::of_host("::ffff:10.0.0.1"), Name::of_host("10.0.0.1"));
        assert_eq!(Name::of_host("10.0.0.1").to_string(), "10.0.0.1");
    }
}
