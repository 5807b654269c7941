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
use super::path::{AwsLcCertificate, PathError};
use super::pem::{self, FileContents};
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
pub(super) struct TrustStore {
    anchors: Vec<(CertificateDer<'static>, AwsLcCertificate)>,
    /// Version 1 anchors that are trusted only for themselves, not as issuers.
    non_ca_certificates: Vec<CertificateDer<'static>>,
    revocations: Revocations,
    /// Warnings about settings that may not behave as expected.
    pub warnings: Vec<String>,
}

/// A certificate as parsed by both `x509_parser` and AWS-LC.
struct PeerCertificate<'a> {
    fields: X509Certificate<'a>,
    parsed: AwsLcCertificate,
}

impl TrustStore {
    /// Loads the trust store and revocation lists. Returns `None` if no trust store is configured.
    pub(crate) fn load(
        files: &Files,
        contents: &FileContents,
        now: UnixTime,
    ) -> Result<Option<Self>, TlsError> {
        let (Some(path), Some(bytes)) = (&files.trusted, &contents.trusted_pem) else {
            return match &files.revoked {
                None => Ok(None),
                Some(revoked) => Err(TlsError::new(
                    revoked.display(),
                    "is a revocation list, but no trusted CA is configured",
                    "also set the CA certificates: trusted = FILE",
                )),
            };
        };
        let mut trust = Self::from_certificates(path, pem::certificates(path, bytes)?)?;
        let (now_s, mut warnings) = (unix_seconds(now), Vec::new());
        if let (Some(path), Some(bytes)) = (&files.revoked, &contents.crl_pem) {
            trust.revocations = Revocations::new(path, &pem::parse_crls(path, bytes)?, now_s, &mut warnings)?;
        }
        let own = pem::certificates(&files.certificate, &contents.certificate).unwrap_or_default();
        let own: Vec<_> = own.iter().filter_map(|der| Some((der, AwsLcCertificate::new(der)?))).collect();
        for (der, anchor) in trust.anchors.iter().filter(|(_, anchor)| anchor.is_ca()) {
            let Some(ca) = parse_x509(der) else { continue };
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
            if let Some(revoked) =
                files.revoked.as_ref().filter(|_| !trust.revocations.has_crl_from(ca.subject()))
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
    pub(crate) fn from_certificates(
        path: &Path,
        certificates: Vec<CertificateDer<'static>>,
    ) -> Result<Self, TlsError> {
        let anchor = |(index, der): (usize, CertificateDer<'static>)| {
            let description = || format!("certificate {} in it cannot be parsed", index + 1);
            let parsed = AwsLcCertificate::new(&der)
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

    /// Whether a CA that could be on the path has name constraints. `intermediates` are the peer's intermediates.
    pub(crate) fn may_constrain_names(&self, intermediates: &[CertificateDer<'_>]) -> bool {
        let has_name_constraints =
            |der: &[u8]| parse_x509(der).is_some_and(|ca| ca.name_constraints() != Ok(None));
        self.certificates().any(|der| has_name_constraints(der))
            || intermediates.iter().any(|der| has_name_constraints(der))
    }

    /// Returns the encoded CA names that are sent to a client so that it can select its certificate. The
    /// issuers of the trusted certificates are included, because a Java client looks for its certificate's
    /// issuer in this list even if its certificate is itself trusted.
    pub(crate) fn issuer_names(&self) -> Vec<Vec<u8>> {
        let names = |certificate: X509Certificate<'_>| {
            [certificate.subject(), certificate.issuer()].map(|name| name.as_raw().to_vec())
        };
        let mut names: Vec<Vec<u8>> =
            self.certificates().filter_map(|der| parse_x509(der)).flat_map(names).collect();
        names.sort();
        names.dedup();
        names
    }

    /// Verifies a peer's certificate. `intermediates` are the intermediate certificates that the peer has sent. Host
    /// names are not checked here.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Result<(), Rejection> {
        self.check(leaf, intermediates, role, unix_seconds(now)).map_err(|problem| Rejection {
            subject: parse_x509(leaf).map(|leaf| leaf.subject().to_string()).unwrap_or_default(),
            problem,
        })
    }

    fn check(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        role: Role,
        now_s: i64,
    ) -> Result<(), Problem> {
        let leaf = PeerCertificate::new(der).ok_or(Problem::Malformed)?;
        self.check_non_anchor(&leaf.fields, now_s)?;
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
        if intermediates.len() > INTERMEDIATES_MAX {
            return Err(Problem::Path(format!("it has more than {INTERMEDIATES_MAX} certificates")));
        }
        let intermediates: Vec<_> = intermediates.iter().filter_map(PeerCertificate::new).collect();
        // Skip an unacceptable intermediate, so that a path without it can be found. Chains often end with an
        // expired or SHA-1 root.
        let (mut usable, mut problem) = (Vec::new(), None);
        for other in &intermediates {
            let subject = || other.fields.subject().to_string();
            let checked =
                self.check_non_anchor(&other.fields, now_s).and_then(|()| check_purpose(&other.fields, role));
            match checked.and_then(|()| {
                if other.parsed.is_ca() { Ok(()) } else { Err(Problem::IssuerIsNoCa(subject())) }
            }) {
                Ok(()) => usable.push(other),
                Err(issuer_problem) if !other.parsed.issuer_name_matches(&other.parsed) => {
                    problem = problem.or(Some(issuer_problem))
                }
                Err(_) => {}
            }
        }
        // AWS-LC tries only one issuer per name. The path to each anchor is therefore validated separately,
        // and cross-signed intermediates are rotated so that each of them is tried first in one attempt.
        let subjects: BTreeSet<_> = usable.iter().map(|one| one.fields.subject().as_raw()).collect();
        let rotation_count = if subjects.len() < usable.len() { usable.len() } else { 1 };
        for (der, anchor) in &self.anchors {
            if !std::iter::once(&leaf)
                .chain(usable.iter().copied())
                .any(|one| one.parsed.issuer_name_matches(anchor))
            {
                continue;
            }
            for _ in 0..rotation_count {
                match self.check_path(&leaf, &usable, der, anchor) {
                    Ok(()) => return Ok(()),
                    Err(Problem::UnknownIssuer(_)) => {}
                    // An anchor that merely shares the issuer's name must not hide the real reason.
                    Err(Problem::BadSignature) if problem.is_some() => {}
                    Err(other) => problem = Some(other),
                }
                usable.rotate_left(usize::from(rotation_count > 1));
            }
        }
        Err(problem.unwrap_or_else(|| Problem::UnknownIssuer(leaf.fields.issuer().to_string())))
    }

    fn check_path(
        &self,
        leaf: &PeerCertificate<'_>,
        intermediates: &[&PeerCertificate<'_>],
        anchor_der: &CertificateDer<'_>,
        anchor: &AwsLcCertificate,
    ) -> Result<(), Problem> {
        let ca = parse_x509(anchor_der).ok_or(Problem::Malformed)?;
        if !anchor.is_ca() || self.non_ca_certificates.iter().any(|der| der == anchor_der) {
            return Err(Problem::IssuerIsNoCa(ca.subject().to_string()));
        }
        self.check_key_and_revocation(&ca)?;
        let parsed: Vec<&AwsLcCertificate> = intermediates.iter().map(|one| &one.parsed).collect();
        let path = leaf.parsed.path_to(anchor, &parsed).or_else(|error| {
            // AWS-LC finds no issuer in two cases where the path is valid. In the first, the leaf has the
            // same subject as its CA and no key identifier. This results from running `openssl req` twice
            // with the same answers. In the second, the leaf names its CA certificate by serial number, and
            // that certificate has since been renewed.
            let is_direct = error.is_unknown_issuer() && leaf.parsed.issuer_name_matches(anchor);
            let has_no_constraints = ca.name_constraints() == Ok(None)
                && anchor.has_valid_extensions()
                && leaf.parsed.has_valid_extensions();
            if is_direct && has_no_constraints && leaf.parsed.is_signed_by(anchor) {
                Ok(Vec::new())
            } else {
                Err(error)
            }
        });
        let path = path.map_err(|error| path_problem(error, leaf, anchor))?;
        // Check path length constraints here, because AWS-LC ignores the constraint of a self-issued CA.
        let mut intermediates_below = 0;
        for issuer in path.iter().map(|index| &intermediates[*index].fields).chain([&ca]) {
            let path_length_max =
                issuer.basic_constraints().ok().flatten().and_then(|basic| basic.value.path_len_constraint);
            if path_length_max.is_some_and(|path_length_max| intermediates_below > path_length_max) {
                return Err(Problem::Path("path length constraint exceeded".to_owned()));
            }
            intermediates_below += u32::from(issuer.subject().as_raw() != issuer.issuer().as_raw());
        }
        Ok(())
    }

    /// Runs the checks for every certificate below the anchor.
    fn check_non_anchor(&self, certificate: &X509Certificate<'_>, now_s: i64) -> Result<(), Problem> {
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
        self.check_key_and_revocation(certificate)
    }

    /// Runs the checks that also apply to the anchor.
    fn check_key_and_revocation(&self, certificate: &X509Certificate<'_>) -> Result<(), Problem> {
        if !is_strong_key(certificate.public_key()) {
            return Err(Problem::WeakKey(certificate.subject().to_string()));
        }
        if self.revocations.is_revoked(certificate) {
            Err(Problem::Revoked(certificate.subject().to_string()))
        } else {
            Ok(())
        }
    }
}

impl<'a> PeerCertificate<'a> {
    fn new(der: &'a CertificateDer<'_>) -> Option<Self> {
        Some(Self { fields: parse_x509(der)?, parsed: AwsLcCertificate::new(der)? })
    }
}

fn parse_x509(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, fields)| fields)
}

fn unix_seconds(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// Checks the extended key usage. If the certificate has one, it must allow either this role or any purpose.
fn check_purpose(certificate: &X509Certificate<'_>, role: Role) -> Result<(), Problem> {
    let is_allowed = certificate.extended_key_usage().is_ok_and(|usage| {
        usage.is_none_or(|usage| {
            usage.value.any
                || if role == Role::Server { usage.value.server_auth } else { usage.value.client_auth }
        })
    });
    if is_allowed { Ok(()) } else { Err(Problem::Purpose(certificate.subject().to_string())) }
}

fn path_problem(error: PathError, leaf: &PeerCertificate<'_>, anchor: &AwsLcCertificate) -> Problem {
    // If the leaf's authority key identifier differs from the anchor's key, AWS-LC reports an unknown issuer
    // without checking any signature. If the names match, report a bad signature instead.
    let is_signed_by_other_key =
        || leaf.parsed.issuer_name_matches(anchor) && !leaf.parsed.is_signed_by(anchor);
    match error.is_unknown_issuer() {
        true if is_signed_by_other_key() => Problem::BadSignature,
        true => Problem::UnknownIssuer(leaf.fields.issuer().to_string()),
        false if error.is_bad_signature() => Problem::BadSignature,
        false => Problem::Path(error.text()),
    }
}
