//! The reasons for rejecting a certificate, and a command that issues an acceptable one. Pure.

use std::fmt;
use std::sync::Arc;

use rustls::{CertificateError, OtherError};

/// An example command that issues a certificate which listeners and other nodes accept.
pub(super) const ISSUE_COMMAND: &str = "openssl req -x509 -newkey rsa:2048 -nodes -sha256 -days 365 -CA ca.pem -CAkey ca.key \
    -subj /CN=NAME -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:HOST -keyout new.key -out new.pem";

/// A problem with a certificate or its chain. The strings are certificate subjects.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Problem {
    #[error("it cannot be parsed, or its chain is too long")]
    Malformed,
    #[error("its issuer '{0}' is not trusted, or an intermediate certificate is missing")]
    UnknownIssuer(String),
    #[error("its signature was not made by the trusted CA of that name")]
    BadSignature,
    #[error(
        "its issuer '{0}' is not a CA: that needs basicConstraints CA:TRUE, and keyCertSign among its key usages"
    )]
    IssuerIsNoCa(String),
    #[error("'{0}' has expired")]
    Expired(String),
    #[error("'{0}' is not valid yet; compare the clocks")]
    NotValidYet(String),
    #[error("'{0}' is revoked")]
    Revoked(String),
    #[error("the key usage or extended key usage of '{0}' does not allow this use")]
    Purpose(String),
    #[error("'{0}' is signed with SHA-1, MD5 or an unknown algorithm")]
    WeakSignature(String),
    #[error(
        "the key of '{0}' is weak or of an unknown kind: use RSA with 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519"
    )]
    WeakKey(String),
    #[error("its chain is invalid: {0}")]
    Path(String),
}

/// A rejected certificate. Its text is one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rejection {
    pub subject: String,
    pub problem: Problem,
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Truncate the names, because the peer controls their length.
        let text =
            format!("certificate '{:.300}' is rejected: {:.600}", self.subject, self.problem.to_string());
        write!(
            f,
            "{}. To issue a valid one with a trusted CA: {ISSUE_COMMAND}",
            chronik_text::terminal::printable(&text)
        )
    }
}

impl std::error::Error for Rejection {}

impl From<Rejection> for rustls::Error {
    /// If TLS has a specific alert for the problem, the peer receives that alert.
    fn from(rejection: Rejection) -> Self {
        Self::InvalidCertificate(match rejection.problem {
            Problem::Malformed => CertificateError::BadEncoding,
            Problem::UnknownIssuer(_) => CertificateError::UnknownIssuer,
            Problem::BadSignature => CertificateError::BadSignature,
            Problem::Expired(_) => CertificateError::Expired,
            Problem::NotValidYet(_) => CertificateError::NotValidYet,
            Problem::Revoked(_) => CertificateError::Revoked,
            Problem::Purpose(_) => CertificateError::InvalidPurpose,
            _ => CertificateError::Other(OtherError(Arc::new(rejection))),
        })
    }
}
