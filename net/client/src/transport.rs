//! A blocking byte stream to a node, plaintext or TLS.
//!
//! TLS failures are converted to a [`permission_denied_error`] error whose message says what to change.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use bytes::Bytes;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig, ClientConnection, Error, StreamOwned};

/// A way to the nodes of a cluster that needs no socket, for a client inside a node.
pub trait Tunnel: Send + Sync {
    /// Sends a request frame to a node, or to any node for `None`. Returns the response without its length prefix.
    /// The client does not retry after an error of the kind `PermissionDenied`.
    fn exchange(&self, node: Option<i32>, frame: &[u8]) -> io::Result<Bytes>;
}

/// A connection to a node.
pub enum Transport {
    /// A plaintext connection.
    Plain(TcpStream),
    /// A TLS connection.
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Transport {
    /// Performs the TLS handshake if `tls` is set. The certificate must be valid for `host`.
    pub fn open(stream: TcpStream, host: &str, tls: Option<&Arc<ClientConfig>>) -> io::Result<Self> {
        let Some(config) = tls else { return Ok(Self::Plain(stream)) };
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| permission_denied_error(format!("'{host}' is not a valid TLS server name")))?;
        let client = ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
        let mut stream = StreamOwned::new(client, stream);
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock).map_err(explain_tls_error)?;
        }
        Ok(Self::Tls(Box::new(stream)))
    }
}

impl Read for Transport {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.read(buffer),
            // A server reports a rejected client certificate only on the first read.
            Self::Tls(stream) => stream.read(buffer).map_err(explain_tls_error),
        }
    }
}

impl Write for Transport {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.write(bytes),
            Self::Tls(stream) => stream.write(bytes).map_err(explain_tls_error),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.flush(),
            Self::Tls(stream) => stream.flush().map_err(explain_tls_error),
        }
    }
}

impl Drop for Transport {
    /// Sends close_notify, without which the peer could suspect a truncation attack. Errors are ignored.
    fn drop(&mut self) {
        if let Self::Tls(stream) = self {
            stream.conn.send_close_notify();
            let _ = stream.conn.write_tls(&mut stream.sock);
        }
    }
}

/// Returns the host of `HOST:PORT`, without the brackets of an IPv6 address.
pub fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// Creates an error that retrying on this node cannot fix. [`is_permission_denied`] recognizes it.
pub(crate) fn permission_denied_error(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, reason.into())
}

/// An authentication failure that would occur on every node. Other nodes are not tried, because further
/// attempts would look like password guessing.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct AuthenticationFailure(pub(crate) String);

impl From<AuthenticationFailure> for io::Error {
    fn from(cause: AuthenticationFailure) -> Self {
        Self::new(io::ErrorKind::PermissionDenied, cause)
    }
}

/// Whether every node would return the same error.
pub(crate) fn is_authentication_failure(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<AuthenticationFailure>())
}

/// Whether retrying on this node is pointless.
pub(crate) fn is_permission_denied(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied
}

/// Whether the peer closed the connection.
pub(crate) fn is_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe)
}

/// Converts a rustls error to a message that says what to change.
fn explain_tls_error(error: io::Error) -> io::Error {
    let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) else { return error };
    match cause {
        Error::InvalidCertificate(certificate) => {
            permission_denied_error(certificate_error_text(certificate))
        }
        Error::InvalidMessage(_) => {
            permission_denied_error("the listener does not use TLS, but security.protocol requires it")
        }
        Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateRequired => permission_denied_error(
                "the listener requires a client certificate: set ssl.keystore.location, or \
                 ssl.keystore.certificate.chain and ssl.keystore.key",
            ),
            AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::AccessDenied => permission_denied_error(format!(
                "the node rejected the client certificate ({alert:?}): ssl.keystore.* must name a \
                 certificate signed by a CA that the cluster trusts"
            )),
            _ => error,
        },
        _ => error,
    }
}

fn certificate_error_text(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the node's certificate is not trusted: ssl.truststore.* must name the CA that signed it"
                .to_owned()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the node's certificate has expired and must be replaced".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the node's certificate is not valid yet: compare the clocks of the two machines".to_owned()
        }
        CertificateError::NotValidForNameContext { presented, .. } => format!(
            "the node's certificate is for another host ({}): connect using one of these names",
            presented.join(", ")
        ),
        CertificateError::NotValidForName => "the node's certificate is for another host".to_owned(),
        CertificateError::Other(reason) => reason.to_string(),
        other => format!("the node's certificate is not trusted: {other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_of_strips_the_port_and_brackets() {
        for (address, host) in
            [("a.b:1", "a.b"), ("[::1]:9092", "::1"), ("10.0.0.1:1", "10.0.0.1"), ("a", "a")]
        {
            assert_eq!(host_of(address), host);
        }
    }
}
