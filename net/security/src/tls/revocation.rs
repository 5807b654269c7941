//! The certificate revocation lists of `tls.revoked`. Pure.
//!
//! Every list is applied, even if an issuer has several or a list is past its next update. A missing or
//! outdated list must neither lock out all clients nor admit a revoked one. The file is operator
//! configuration, like the trusted certificates, so the lists' signatures are not checked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rustls_pki_types::CertificateRevocationListDer;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate, X509Name};

use super::error::TlsError;

/// The revoked serial numbers, by issuer name. A list applies to all certificates of its issuer, whatever its
/// key identifier. That is because, after a key rollover, the new key also signs the list for the
/// certificates of the old key (RFC 5280, section 6.3.3).
#[derive(Debug, Default)]
pub(super) struct Revocations(BTreeMap<String, BTreeSet<Vec<u8>>>);

impl Revocations {
    /// Parses the lists of the file at `path`; adds a warning for each that is out of date.
    pub(crate) fn new(
        path: &Path,
        lists: &[CertificateRevocationListDer<'_>],
        now_s: i64,
        warnings: &mut Vec<String>,
    ) -> Result<Self, TlsError> {
        let mut revocations = Self::default();
        for (index, list) in lists.iter().enumerate() {
            let crl_error = |problem: &str, remedy| {
                TlsError::new(path.display(), format!("list {} in it {problem}", index + 1), remedy)
            };
            let (_, list) = CertificateRevocationList::from_der(list)
                .map_err(|_| crl_error("cannot be parsed", "have it issued again"))?;
            // The only critical extension that a CRL entry can have is one that names another issuer, which
            // makes the list an indirect CRL.
            if list
                .iter_revoked_certificates()
                .flat_map(|entry| entry.extensions())
                .any(|extension| extension.critical)
            {
                return Err(crl_error(
                    "is an indirect CRL",
                    "use a list that the certificates' own CA has issued",
                ));
            }
            if list.next_update().is_some_and(|next_update| next_update.timestamp() < now_s) {
                warnings.push(format!("{}: the list of '{}' is out of date", path.display(), list.issuer()));
            }
            let serials = list.iter_revoked_certificates().map(|entry| entry.serial().to_bytes_be());
            revocations.0.entry(name_key(list.issuer())).or_default().extend(serials);
        }
        Ok(revocations)
    }

    /// Returns whether there is a revocation list from this issuer.
    pub(crate) fn has_crl_from(&self, issuer: &X509Name<'_>) -> bool {
        self.0.contains_key(&name_key(issuer))
    }

    /// Returns whether the certificate is on any revocation list of its issuer.
    pub(crate) fn is_revoked(&self, certificate: &X509Certificate<'_>) -> bool {
        let serials = self.0.get(&name_key(certificate.issuer()));
        serials.is_some_and(|serials| serials.contains(&certificate.serial.to_bytes_be()))
    }
}

/// Normalizes a name for comparison. Case, repeated spaces and string types are ignored (RFC 5280, section
/// 7.1).
fn name_key(name: &X509Name<'_>) -> String {
    let name = super::names::java_name(name).to_lowercase().replace("\\ ", " ");
    name.split_whitespace().collect::<Vec<_>>().join(" ")
}
