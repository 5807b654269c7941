//! Decides whether a certificate chain is trusted, for listeners, peer connections and clients. Immutable,
//! and shared by the shards.
//!
//! As in Kafka, a certificate is trusted if it is itself in the trust store, or if it has a valid path to a
//! CA in the trust store (the trust anchor).
//!
//! Invariants:
//! - A trusted certificate that is not a CA is trusted only for itself, not as an issuer.
//! - A self-signed version 1 certificate has no CA flag. A node treats such a certificate as a CA only if it
//!   issued the node's own certificate, because otherwise it could just as well be a client's certificate.
//! - As in Kafka, the key usage and extended key usage are not checked on a certificate that is itself in the
//!   trust store.
//! - Every certificate below the trust anchor is currently valid, has a strong signature, and allows the
//!   intended use. As in Kafka, the anchor's own dates and signature are not checked (RFC 5280, section
//!   6.1.1).
//! - Every key on the path is strong and no certificate on it is revoked, including the anchor.

use std::collections::BTreeSet;
use std::path::Path;

use rustls_pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

use super::algorithms::{is_strong_key, is_strong_signature};
use super::error::TlsError;
use super::files::Files;
use super::path::{Parsed, PathError};
use super::pem::{self, Contents};
use super::rejection::{Problem, Rejection};
use super::revocation::Revocations;

/// Maximum number of certificates that a peer may send in addition to its own.
const INTERMEDIATES_MAX: usize = 10;

/// The role in which a certificate is presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// A client of a listener.
    Client,
    /// A node that connects to another one.
    Node,
    /// A listener, or a node that accepts another one.
    Server,
}

/// The trusted certificates from the `trusted` file, with the revocation lists from the `revoked` file.
#[derive(Debug, Default)]
pub(super) struct Trust {
    anchors: Vec<(CertificateDer<'static>, Parsed)>,
    /// Version 1 anchors that are trusted only for themselves, not as issuers.
    non_ca_certificates: Vec<CertificateDer<'static>>,
    revoked: Revocations,
    /// Warnings about settings that may not behave as expected.
    pub warnings: Vec<String>,
}

/// A certificate as parsed by both `x509_parser` and AWS-LC.
struct Presented<'a> {
    fields: X509Certificate<'a>,
    parsed: Parsed,
}

impl Trust {
    /// Loads the trust store and revocation lists. Returns `None` if no trust store is configured.
    pub(crate) fn load(files: &Files, contents: &Contents, now: UnixTime) -> Result<Option<Self>, TlsError> {
        let (Some(path), Some(bytes)) = (&files.trusted, &contents.trusted) else {
            return match &files.revoked {
                None => Ok(None),
                Some(revoked) => Err(TlsError::new(
                    revoked.display(),
                    "is a revocation list, but no trusted CA is configured",
                    "also set the CA certificates: trusted = FILE",
                )),
            };
        };
        let mut trust = Self::of(path, pem::certificates(path, bytes)?)?;
        let (now_s, mut warnings) = (seconds(now), Vec::new());
        if let (Some(path), Some(bytes)) = (&files.revoked, &contents.revoked) {
            trust.revoked = Revocations::new(path, &pem::revocations(path, bytes)?, now_s, &mut warnings)?;
        }
        let own = pem::certificates(&files.certificate, &contents.certificate).unwrap_or_default();
        let own: Vec<_> = own.iter().filter_map(|der| Some((der, Parsed::new(der)?))).collect();
        for (der, anchor) in trust.anchors.iter().filter(|(_, anchor)| anchor.is_ca()) {
            let Some(ca) = fields(der) else { continue };
            if ca.version() == X509Version::V1
                && !own.iter().any(|(own_der, own)| *own_der != der && own.is_signed_by(anchor))
            {
                trust.non_ca_certificates.push(der.clone());
                continue;
            }
            if ca.subject_alternative_name().is_ok_and(|names| names.is_some()) && ca.key_usage() == Ok(None)
            {
                warnings.push(format!(
                    "{}: '{}' looks like a host's certificate but has CA:TRUE: its owner can issue certificates \
                     with any name",
                    path.display(),
                    ca.subject()
                ));
            }
            if let Some(revoked) = files.revoked.as_ref().filter(|_| !trust.revoked.has_list_of(ca.subject()))
            {
                let (location, subject) = (revoked.display(), ca.subject());
                warnings.push(format!(
                    "{location}: has no revocation list for '{subject}', so none of its certificates are \
                     treated as revoked"
                ));
            }
        }
        Ok(Some(Self { warnings, ..trust }))
    }

    /// Creates a trust store from these certificates. `path` is their source, for error messages.
    pub(crate) fn of(path: &Path, certificates: Vec<CertificateDer<'static>>) -> Result<Self, TlsError> {
        let anchor = |(index, der): (usize, CertificateDer<'static>)| {
            let description = || format!("certificate {} in it cannot be parsed", index + 1);
            let parsed = Parsed::new(&der)
                .ok_or_else(|| TlsError::new(path.display(), description(), "remove it from the file"))?;
            Ok((der, parsed))
        };
        let anchors = certificates.into_iter().enumerate().map(anchor).collect::<Result<_, _>>()?;
        Ok(Self { anchors, ..Self::default() })
    }

    /// The trusted certificates.
    pub(crate) fn certificates(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.anchors.iter().map(|(der, _)| der)
    }

    /// Whether a CA that could be on the path has name constraints. `others` are the peer's intermediates.
    pub(crate) fn may_constrain_names(&self, others: &[CertificateDer<'_>]) -> bool {
        let has = |der: &[u8]| fields(der).is_some_and(|ca| ca.name_constraints() != Ok(None));
        self.certificates().any(|der| has(der)) || others.iter().any(|der| has(der))
    }

    /// Returns the encoded CA names that are sent to a client so that it can select its certificate. The
    /// issuers of the trusted certificates are included, because a Java client looks for its certificate's
    /// issuer in this list even if its certificate is itself trusted.
    pub(crate) fn issuer_names(&self) -> Vec<Vec<u8>> {
        let names = |certificate: X509Certificate<'_>| {
            [certificate.subject(), certificate.issuer()].map(|name| name.as_raw().to_vec())
        };
        let mut names: Vec<Vec<u8>> =
            self.certificates().filter_map(|der| fields(der)).flat_map(names).collect();
        names.sort();
        names.dedup();
        names
    }

    /// Verifies a peer's certificate. `others` are the intermediate certificates that the peer has sent. Host
    /// names are not checked here.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Result<(), Rejection> {
        self.check(leaf, others, role, seconds(now)).map_err(|problem| Rejection {
            subject: fields(leaf).map(|leaf| leaf.subject().to_string()).unwrap_or_default(),
            problem,
        })
    }

    fn check(
        &self,
        der: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        role: Role,
        now_s: i64,
    ) -> Result<(), Problem> {
        let leaf = Presented::new(der).ok_or(Problem::Malformed)?;
        self.check_issued(&leaf.fields, now_s)?;
        if self.certificates().any(|trusted| trusted == der) {
            return Ok(());
        }
        check_purpose(&leaf.fields, role)?;
        if (role == Role::Client || leaf.parsed.is_ca())
            && leaf
                .fields
                .key_usage()
                .is_ok_and(|usage| usage.is_some_and(|usage| !usage.value.digital_signature()))
        {
            return Err(Problem::Purpose(leaf.fields.subject().to_string()));
        }
        if others.len() > INTERMEDIATES_MAX {
            return Err(Problem::Path(format!("it has more than {INTERMEDIATES_MAX} certificates")));
        }
        let others: Vec<_> = others.iter().filter_map(Presented::new).collect();
        // Skip an unacceptable intermediate, so that a path without it can be found. Chains often end with an
        // expired or SHA-1 root.
        let (mut usable, mut problem) = (Vec::new(), None);
        for other in &others {
            let subject = || other.fields.subject().to_string();
            let checked =
                self.check_issued(&other.fields, now_s).and_then(|()| check_purpose(&other.fields, role));
            match checked.and_then(|()| {
                if other.parsed.is_ca() { Ok(()) } else { Err(Problem::IssuerIsNoCa(subject())) }
            }) {
                Ok(()) => usable.push(other),
                Err(issuer_problem) if !other.parsed.names_issuer(&other.parsed) => {
                    problem = problem.or(Some(issuer_problem))
                }
                Err(_) => {}
            }
        }
        // AWS-LC tries only one issuer per name. The path to each anchor is therefore validated separately,
        // and cross-signed intermediates are rotated so that each of them is tried first in one attempt.
        let subjects: BTreeSet<_> = usable.iter().map(|one| one.fields.subject().as_raw()).collect();
        let orders = if subjects.len() < usable.len() { usable.len() } else { 1 };
        for (der, anchor) in &self.anchors {
            if !std::iter::once(&leaf)
                .chain(usable.iter().copied())
                .any(|one| one.parsed.names_issuer(anchor))
            {
                continue;
            }
            for _ in 0..orders {
                match self.check_path(&leaf, &usable, der, anchor) {
                    Ok(()) => return Ok(()),
                    Err(Problem::UnknownIssuer(_)) => {}
                    // An anchor that merely shares the issuer's name must not hide the real reason.
                    Err(Problem::BadSignature) if problem.is_some() => {}
                    Err(other) => problem = Some(other),
                }
                usable.rotate_left(usize::from(orders > 1));
            }
        }
        Err(problem.unwrap_or_else(|| Problem::UnknownIssuer(leaf.fields.issuer().to_string())))
    }

    fn check_path(
        &self,
        leaf: &Presented<'_>,
        intermediates: &[&Presented<'_>],
        anchor_der: &CertificateDer<'_>,
        anchor: &Parsed,
    ) -> Result<(), Problem> {
        let ca = fields(anchor_der).ok_or(Problem::Malformed)?;
        if !anchor.is_ca() || self.non_ca_certificates.iter().any(|der| der == anchor_der) {
            return Err(Problem::IssuerIsNoCa(ca.subject().to_string()));
        }
        self.check_key(&ca)?;
        let parsed: Vec<&Parsed> = intermediates.iter().map(|one| &one.parsed).collect();
        let path = leaf.parsed.path_to(anchor, &parsed).or_else(|error| {
            // AWS-LC finds no issuer in two cases where the path is valid. In the first, the leaf has the
            // same subject as its CA and no key identifier. This results from running `openssl req` twice
            // with the same answers. In the second, the leaf names its CA certificate by serial number, and
            // that certificate has since been renewed.
            let is_direct = error.is_unknown_issuer() && leaf.parsed.names_issuer(anchor);
            let is_plain = ca.name_constraints() == Ok(None)
                && anchor.has_valid_extensions()
                && leaf.parsed.has_valid_extensions();
            if is_direct && is_plain && leaf.parsed.is_signed_by(anchor) {
                Ok(Vec::new())
            } else {
                Err(error)
            }
        });
        let path = path.map_err(|error| path_problem(error, leaf, anchor))?;
        // Check path length constraints here, because AWS-LC ignores the constraint of a self-issued CA.
        let mut below = 0;
        for issuer in path.iter().map(|location| &intermediates[*location].fields).chain([&ca]) {
            let allowed =
                issuer.basic_constraints().ok().flatten().and_then(|basic| basic.value.path_len_constraint);
            if allowed.is_some_and(|allowed| below > allowed) {
                return Err(Problem::Path("path length constraint exceeded".to_owned()));
            }
            below += u32::from(issuer.subject().as_raw() != issuer.issuer().as_raw());
        }
        Ok(())
    }

    /// Runs the checks for every certificate below the anchor.
    fn check_issued(&self, certificate: &X509Certificate<'_>, now_s: i64) -> Result<(), Problem> {
        let subject = || certificate.subject().to_string();
        if now_s > certificate.validity().not_after.timestamp() {
            return Err(Problem::Expired(subject()));
        }
        if now_s < certificate.validity().not_before.timestamp() {
            return Err(Problem::NotValidYet(subject()));
        }
        if !is_strong_signature(&certificate.signature_algorithm) {
            return Err(Problem::WeakSignature(subject()));
        }
        self.check_key(certificate)
    }

    /// Runs the checks that also apply to the anchor.
    fn check_key(&self, certificate: &X509Certificate<'_>) -> Result<(), Problem> {
        if !is_strong_key(certificate.public_key()) {
            return Err(Problem::WeakKey(certificate.subject().to_string()));
        }
        if self.revoked.is_revoked(certificate) {
            Err(Problem::Revoked(certificate.subject().to_string()))
        } else {
            Ok(())
        }
    }
}

impl<'a> Presented<'a> {
    fn new(der: &'a CertificateDer<'_>) -> Option<Self> {
        Some(Self { fields: fields(der)?, parsed: Parsed::new(der)? })
    }
}

fn fields(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, fields)| fields)
}

fn seconds(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// Checks the extended key usage. If the certificate has one, it must allow either this role or any purpose.
fn check_purpose(certificate: &X509Certificate<'_>, role: Role) -> Result<(), Problem> {
    let allows = certificate.extended_key_usage().is_ok_and(|usage| {
        usage.is_none_or(|usage| {
            usage.value.any
                || if role == Role::Server { usage.value.server_auth } else { usage.value.client_auth }
        })
    });
    if allows { Ok(()) } else { Err(Problem::Purpose(certificate.subject().to_string())) }
}

fn path_problem(error: PathError, leaf: &Presented<'_>, anchor: &Parsed) -> Problem {
    // If the leaf's authority key identifier differs from the anchor's key, AWS-LC reports an unknown issuer
    // without checking any signature. If the names match, report a bad signature instead.
    let is_signed_by_other_key = || leaf.parsed.names_issuer(anchor) && !leaf.parsed.is_signed_by(anchor);
    match error.is_unknown_issuer() {
        true if is_signed_by_other_key() => Problem::BadSignature,
        true => Problem::UnknownIssuer(leaf.fields.issuer().to_string()),
        false if error.is_bad_signature() => Problem::BadSignature,
        false => Problem::Path(error.text()),
    }
}
