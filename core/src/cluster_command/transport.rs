//! The bytes of a connection to a node, plain or through TLS, for one thread that waits for them.
//!
//! Why TLS does not come about is told in words that say what to change: a [`denied`] error.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig, ClientConnection, Error, StreamOwned};

/// A connection to a node.
pub(super) enum Transport {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Transport {
    /// Shakes hands, if there is a configuration for that. The certificate must be for `host`.
    pub(super) fn open(stream: TcpStream, host: &str, tls: Option<&Arc<ClientConfig>>) -> io::Result<Self> {
        let Some(config) = tls else { return Ok(Self::Plain(stream)) };
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| denied(format!("'{host}' is no name that a certificate can have")))?;
        let client = ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
        let mut stream = StreamOwned::new(client, stream);
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock).map_err(explain)?;
        }
        Ok(Self::Tls(Box::new(stream)))
    }
}

impl Read for Transport {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.read(into),
            // A server that does not like our certificate says so only now.
            Self::Tls(stream) => stream.read(into).map_err(explain),
        }
    }
}

impl Write for Transport {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.write(bytes),
            Self::Tls(stream) => stream.write(bytes).map_err(explain),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.flush(),
            Self::Tls(stream) => stream.flush().map_err(explain),
        }
    }
}

impl Drop for Transport {
    /// A bare end looks to the other side like an attack. Whether it gets the word does not matter to us.
    fn drop(&mut self) {
        if let Self::Tls(stream) = self {
            stream.conn.send_close_notify();
            let _ = stream.conn.write_tls(&mut stream.sock);
        }
    }
}

/// The host of `HOST:PORT`, an IPv6 address without its brackets.
pub(super) fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// An error of this node that is the same however often one tries. [`is_denied`] knows it again.
pub(super) fn denied(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why.into())
}

/// The user is not let in, here or by any other node. Each further try would look like somebody who guesses.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Stranger(pub(super) String);

impl From<Stranger> for io::Error {
    fn from(stranger: Stranger) -> Self {
        Self::new(io::ErrorKind::PermissionDenied, stranger)
    }
}

/// Whether all nodes would say the same.
pub(super) fn is_denied_by_all(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<Stranger>())
}

/// Whether it is useless to try again.
pub(crate) fn is_denied(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied
}

/// Whether the other side has hung up.
pub(super) fn is_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe)
}

/// What rustls says, in words that lead to what must be changed.
fn explain(error: io::Error) -> io::Error {
    let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) else { return error };
    match cause {
        Error::InvalidCertificate(certificate) => denied(distrust(certificate)),
        Error::InvalidMessage(_) => denied("it does not speak TLS: security.protocol says so"),
        Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateRequired => denied(
                "it wants a certificate of its clients: set ssl.keystore.location, or \
                 ssl.keystore.certificate.chain and ssl.keystore.key",
            ),
            AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::AccessDenied => denied(format!(
                "it does not take this client's certificate ({alert:?}): ssl.keystore.* must name one of an authority that \
                 the cluster trusts"
            )),
            _ => error,
        },
        _ => error,
    }
}

fn distrust(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "its certificate is not trusted: ssl.truststore.* must name the authority that signed it"
                .to_owned()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "its certificate has expired: the node needs a new one".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "its certificate is not valid yet: compare the clocks of the two machines".to_owned()
        }
        CertificateError::NotValidForNameContext { presented, .. } => format!(
            "its certificate is for another host ({}): give an address with one of these names",
            presented.join(", ")
        ),
        CertificateError::NotValidForName => "its certificate is for another host".to_owned(),
        CertificateError::Other(reason) => reason.to_string(),
        other => format!("its certificate is not trusted: {other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_taken_off_their_addresses() {
        for (address, host) in
            [("a.b:1", "a.b"), ("[::1]:9092", "::1"), ("10.0.0.1:1", "10.0.0.1"), ("a", "a")]
        {
            assert_eq!(host_of(address), host);
        }
    }
}
