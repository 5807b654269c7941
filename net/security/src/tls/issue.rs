//! Issues certificates for clusters that have no other CA. All keys are ECDSA P-256, whose signatures cost a
//! tenth as much as RSA's and which every client supports.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use super::certificate::{CertificateFields, SubjectAltName};
use super::error::TlsError;

const DAY_S: u64 = 24 * 60 * 60;
/// Maximum validity in days. It is longer than anyone needs, and keeps dates below the X.509 limit of the
/// year 9999.
const DAYS_MAX: u32 = 36_500;
/// Time by which certificates are backdated, to allow for clock differences among nodes and clients.
const BACKDATED_S: u64 = 60 * 60;
/// The longest common name that X.520 allows.
const COMMON_NAME_CHARS_MAX: usize = 64;

/// A CA that signs certificates for nodes and clients.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    certificate_pem: String,
    expires_at_s: u64,
    /// Whether this is a root CA. Otherwise, clients need its certificate to build a chain to the root.
    is_root: bool,
}

/// A certificate with its key, both PEM.
pub struct IssuedCertificate {
    /// The certificate chain, leaf first.
    pub certificate_pem: String,
    /// The private key in PKCS#8, the only format that Java reads. Secret.
    pub key_pem: String,
}

impl fmt::Debug for IssuedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued").field("certificate_pem", &self.certificate_pem).finish_non_exhaustive()
    }
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("certificate_pem", &self.certificate_pem).finish_non_exhaustive()
    }
}

impl CertificateAuthority {
    /// Creates a self-signed root CA.
    pub fn new(common_name: &str, days: u32) -> Result<Self, TlsError> {
        let (mut params, expires_at_s) = params(common_name, days, u64::MAX)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = new_key()?;
        let certificate_pem = params.self_signed(&key).map_err(|error| issue_error(&error))?.pem();
        Ok(Self { issuer: Issuer::new(params, key), certificate_pem, expires_at_s, is_root: true })
    }

    /// Loads an existing CA. `certificate_pem` has the CA's certificate first, followed by its issuers, if
    /// any.
    pub fn load(certificate_pem: &str, key_pem: &str) -> Result<Self, TlsError> {
        let ca_certificate_error = |problem: &str| {
            TlsError::new("CA certificate", problem, "specify the PEM file of the CA certificate")
        };
        let certificate = CertificateDer::from_pem_slice(certificate_pem.as_bytes())
            .map_err(|_| ca_certificate_error("holds no PEM certificate"))?;
        let fields =
            CertificateFields::parse(&certificate).ok_or_else(|| ca_certificate_error("cannot be parsed"))?;
        if !fields.is_ca {
            return Err(ca_certificate_error("is not a CA and cannot sign certificates"));
        }
        // Omit the reason, because it could reveal something about the key.
        let key = KeyPair::from_pem(key_pem).map_err(|_| {
            TlsError::new(
                "CA key",
                "is not a PKCS#8 key in PEM format",
                "specify the PEM file of the CA's key",
            )
        })?;
        if fields.public_key != key.subject_public_key_info() {
            return Err(TlsError::new(
                "CA key",
                "does not match the CA certificate",
                "specify the PEM file of the CA's key",
            ));
        }
        let issuer = Issuer::from_ca_cert_der(&certificate, key).map_err(|error| issue_error(&error))?;
        Ok(Self {
            issuer,
            certificate_pem: certificate_pem.to_owned(),
            expires_at_s: u64::try_from(fields.expires_at_s).unwrap_or(0),
            is_root: fields.is_self_issued,
        })
    }

    /// Returns the CA certificate, which clients and nodes must trust.
    #[must_use]
    pub fn certificate_pem(&self) -> String {
        self.certificate_pem.clone()
    }

    /// Returns the CA's private key. Anyone who has it can impersonate any node.
    #[must_use]
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a node certificate, for serving clients and for peer connections in both directions. `hosts`
    /// are the names and addresses at which the node is reached.
    pub fn issue_node_certificate(&self, hosts: &[String], days: u32) -> Result<IssuedCertificate, TlsError> {
        let Some(first) = hosts.first() else {
            return Err(TlsError::new(
                "hosts",
                "no host is given",
                "list the names and addresses at which the node is reached",
            ));
        };
        let common_name: String = first.chars().take(COMMON_NAME_CHARS_MAX).collect();
        let (mut params, _) = params(&common_name, days, self.expires_at_s)?;
        let names: Vec<String> =
            hosts.iter().map(|host| SubjectAltName::from_host(host).to_string()).collect();
        if let Some(host) = names.iter().find(|name| !is_host(name)) {
            let problem = format!("'{host}' is neither a host name nor an IP address");
            return Err(TlsError::new("hosts", problem, "write it as in DNS, without a port"));
        }
        params.subject_alt_names =
            CertificateParams::new(names).map_err(|error| issue_error(&error))?.subject_alt_names;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(params)
    }

    /// Issues a client certificate for the principal `User:CN=common_name`. It names no host, so it cannot be
    /// used to impersonate a node.
    pub fn issue_client_certificate(
        &self,
        common_name: &str,
        days: u32,
    ) -> Result<IssuedCertificate, TlsError> {
        let (mut params, _) = params(common_name, days, self.expires_at_s)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(params)
    }

    fn issue(&self, mut params: CertificateParams) -> Result<IssuedCertificate, TlsError> {
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let key = new_key()?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(|error| issue_error(&error))?;
        let mut certificate_pem = certificate.pem();
        if !self.is_root {
            certificate_pem.push_str(&self.certificate_pem);
        }
        Ok(IssuedCertificate { certificate_pem, key_pem: key.serialize_pem() })
    }
}

/// Builds the subject and the validity period. The certificate expires `days` days from now, but no later
/// than `ca_expires_at_s`, the CA's expiry time.
fn params(common_name: &str, days: u32, ca_expires_at_s: u64) -> Result<(CertificateParams, u64), TlsError> {
    let chars = common_name.chars().count();
    if common_name.trim().is_empty() || chars > COMMON_NAME_CHARS_MAX {
        let problem = format!("has {chars} characters");
        return Err(TlsError::new(
            "common name",
            problem,
            format!("use 1 to {COMMON_NAME_CHARS_MAX} characters"),
        ));
    }
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    if days == 0 || ca_expires_at_s <= now_s {
        return Err(TlsError::new(
            "days",
            "the certificate would expire immediately",
            "specify at least one day, with a CA that has not expired",
        ));
    }
    let expires_at_s = (now_s + u64::from(days.min(DAYS_MAX)) * DAY_S).min(ca_expires_at_s);
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    let mut params = CertificateParams::default();
    params.distinguished_name = name;
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + Duration::from_secs(now_s.saturating_sub(BACKDATED_S));
    params.not_after = epoch + Duration::from_secs(expires_at_s);
    Ok((params, expires_at_s))
}

/// Returns whether `name` is an IP address or a DNS name. Underscores, as in container names, and `*` as the
/// first label are allowed.
fn is_host(name: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.len() <= 63
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
    };
    name.parse::<std::net::IpAddr>().is_ok()
        || (name.len() <= 253 && name.strip_prefix("*.").unwrap_or(name).split('.').all(is_label))
}

fn new_key() -> Result<KeyPair, TlsError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|error| issue_error(&error))
}

fn issue_error(error: &rcgen::Error) -> TlsError {
    TlsError::new("new certificate", error, "check the names that it is issued for")
}

#[doc(hidden)]
pub use crate::former::tls_issue::*;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authority_is_the_same_after_loading() {
        let created = CertificateAuthority::new("Test CA", 10).unwrap();
        let loaded = CertificateAuthority::load(&created.certificate_pem(), &created.key_pem()).unwrap();
        assert_eq!(
            (loaded.certificate_pem(), loaded.key_pem()),
            (created.certificate_pem(), created.key_pem())
        );
        assert_eq!(loaded.expires_at_s, created.expires_at_s);
        assert!(created.key_pem().starts_with("-----BEGIN PRIVATE KEY-----"), "PKCS#8");
    }

    #[test]
    fn certificate_expires_no_later_than_its_ca() {
        let authority = CertificateAuthority::new("Test CA", 10).unwrap();
        let issued = authority.issue_client_certificate("alice", 10_000).unwrap();
        let leaf = CertificateDer::from_pem_slice(issued.certificate_pem.as_bytes()).unwrap();
        assert_eq!(
            CertificateFields::parse(&leaf).unwrap().expires_at_s,
            i64::try_from(authority.expires_at_s).unwrap()
        );
    }

    #[test]
    fn rejects_invalid_names() {
        let authority = CertificateAuthority::new("Test CA", 10).unwrap();
        let node = |host: &str| authority.issue_node_certificate(&[host.to_owned()], 1);
        for host in ["", "node1:9092", "nöde", "a..b", "a b", "*.*.example"] {
            assert!(node(host).is_err(), "{host}");
        }
        for host in ["node_1", "*.example", "[::1]", "10.0.0.1", "Node1.Example."] {
            assert!(node(host).is_ok(), "{host}");
        }
        assert!(authority.issue_node_certificate(&[], 1).is_err());
        assert!(authority.issue_client_certificate(" ", 1).is_err());
        assert!(authority.issue_client_certificate("alice", 0).is_err());
    }

    #[test]
    fn only_an_authority_with_its_own_key_is_loaded() {
        let (one, other) =
            (CertificateAuthority::new("One", 10).unwrap(), CertificateAuthority::new("Other", 10).unwrap());
        let error =
            CertificateAuthority::load(&one.certificate_pem(), &other.key_pem()).unwrap_err().to_string();
        assert!(error.contains("does not match the CA certificate"), "{error}");
        let leaf = one.issue_client_certificate("alice", 1).unwrap();
        let error = CertificateAuthority::load(&leaf.certificate_pem, &leaf.key_pem).unwrap_err().to_string();
        assert!(error.contains("is not a CA and cannot sign certificates"), "{error}");
        assert!(CertificateAuthority::load("", "").is_err());
    }
}
