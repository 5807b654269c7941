//! Security of a node's peer connections: plaintext or TLS, and which certificate authenticates which node.
//!
//! Each node has one [`LinkSecurity`] in its [`super::Registry`], shared by all shards. Its lock is taken
//! once per connection. A cluster migrates from plaintext to TLS one node at a time, through all
//! [`LinkMode`]s in order. Nodes in adjacent modes can connect to each other.
//!
//! Invariants:
//! - The dialling side never falls back to plaintext.
//! - A certificate from the trusted CA is not enough, because clients and other nodes also have such
//!   certificates. The certificate must also be valid for the host of the node that the peer claims to be
//!   ([`LinkSecurity::verify_certificate`]).
//! - A new node must be on the host of a known node, or on a host that is allowed to join
//!   ([`LinkSecurity::check_new_node_host`]).

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::{fmt, io};

use futures_lite::future::poll_fn;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ServerConfig};

use super::DownReason;
use super::handshake::{HandshakeMessage, Rejection, RejectionCode};
use super::session::{FrameReceiver, Session, to_down_reason};
use crate::rt::rate_limit::LogRateLimit;
use crate::rt::socket::Socket;
use crate::rt::transport::{HANDSHAKE_RECORD, TlsFailure, Transport};

/// Whether a node uses plaintext or TLS on its peer connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkMode {
    /// Plaintext only.
    #[default]
    Plain,
    /// Dials in plaintext, and accepts both plaintext and TLS.
    Accept,
    /// Dials with TLS, and accepts both plaintext and TLS.
    Dial,
    /// TLS only.
    Require,
}

/// The TLS configurations of a node's peer connections. In both directions, the node presents its certificate
/// and requires the peer's.
#[derive(Clone)]
pub struct LinkTls {
    /// For the listening side. Must require a client certificate.
    pub server: Arc<ServerConfig>,
    /// For the dialling side. Must have a client certificate.
    pub client: Arc<ClientConfig>,
}

/// Checks whether a certificate is valid for a node at this host (a name or an IP address). The chain has
/// already been verified.
pub type HostnameVerifier = fn(&CertificateDer<'_>, &str) -> bool;

/// The security settings of a node's peer connections. The default is plaintext.
#[derive(Default)]
pub struct LinkSecurity {
    tls_settings: Option<TlsSettings>,
    /// Rate limit for logging peers that are rejected before they have identified themselves.
    unauthenticated_log: LogRateLimit,
    /// Hosts from which new nodes may join.
    allowed_join_hosts: Vec<String>,
}

struct TlsSettings {
    mode: LinkMode,
    tls: Mutex<LinkTls>,
    verify_hostname: HostnameVerifier,
}

impl fmt::Debug for LinkSecurity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LinkSecurity({:?})", self.mode())
    }
}

impl LinkSecurity {
    /// Creates security settings for `mode`.
    #[must_use]
    pub fn new(mode: LinkMode, tls: LinkTls, is_for_host: HostnameVerifier) -> Self {
        let tls_settings = Some(TlsSettings { mode, tls: Mutex::new(tls), verify_hostname: is_for_host });
        Self { tls_settings, ..Self::default() }
    }

    /// Allows new nodes to join from these hosts. A leading `*` matches any prefix.
    #[must_use]
    pub fn with_allowed_join_hosts(self, hosts: &[String]) -> Self {
        Self { allowed_join_hosts: hosts.iter().map(|host| host.to_ascii_lowercase()).collect(), ..self }
    }

    /// Returns the mode.
    #[must_use]
    pub fn mode(&self) -> LinkMode {
        self.tls_settings.as_ref().map_or(LinkMode::Plain, |tls_settings| tls_settings.mode)
    }

    /// Replaces the certificates. New connections use them, and existing connections are unaffected. Has no
    /// effect on a node that was started without certificates.
    pub fn replace(&self, tls: LinkTls) {
        if let Some(tls_settings) = &self.tls_settings {
            *tls_settings.tls.lock().unwrap_or_else(PoisonError::into_inner) = tls;
        }
    }

    /// Returns the current TLS configurations if the mode is `min_mode` or a later one.
    fn tls_if_mode_at_least(&self, min_mode: LinkMode) -> Option<LinkTls> {
        let tls_settings = self.tls_settings.as_ref().filter(|tls_settings| tls_settings.mode >= min_mode)?;
        Some(tls_settings.tls.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }

    /// Whether the rate limit allows logging the rejection of an unidentified peer.
    pub(super) fn should_log_unidentified_peer(&self) -> bool {
        self.unauthenticated_log.is_due()
    }

    /// Selects the listening side's TLS configuration based on the connection's first byte, or `None` for
    /// plaintext.
    fn select_server_config(&self, first_byte: u8) -> Result<Option<Arc<ServerConfig>>, DownReason> {
        if first_byte == HANDSHAKE_RECORD {
            let tls = self
                .tls_if_mode_at_least(LinkMode::Accept)
                .ok_or_else(|| DownReason::Security(TLS_NOT_ACCEPTED_MESSAGE.to_owned()));
            return tls.map(|tls| Some(tls.server));
        }
        if self.mode() == LinkMode::Require {
            let rejection = Rejection::new(RejectionCode::Untrusted, TLS_REQUIRED_MESSAGE.to_owned());
            return Err(DownReason::RefusedByUs(rejection));
        }
        Ok(None)
    }

    /// Verifies that the peer's certificate belongs to the node named in its handshake. The certificate is
    /// checked against the first of these hosts that is available: `known_host` (the host that the cluster has
    /// recorded for the node), the host in the handshake, and the dialled host.
    pub(super) fn verify_certificate(
        &self,
        peer_certificate: Option<&CertificateDer<'_>>,
        theirs: &HandshakeMessage,
        known_host: Option<&str>,
        dialled_host: Option<&str>,
    ) -> Result<(), Rejection> {
        let Some(tls_settings) = &self.tls_settings else { return Ok(()) };
        let node = theirs.node;
        let reject = |text| Err(Rejection::new(RejectionCode::Untrusted, text));
        let Some(certificate) = peer_certificate else {
            return reject(format!("node {node} presented no certificate: configure one on that node"));
        };
        let Some(host) = known_host.or_else(|| theirs.address.as_deref().map(host_of)).or(dialled_host)
        else {
            return reject(format!(
                "node {node} is unknown and sent no address to verify its certificate against"
            ));
        };
        if (tls_settings.verify_hostname)(certificate, host) {
            return Ok(());
        }
        reject(format!(
            "a peer claiming to be node {node} presented a certificate that is not for {host}, the host of \
             that node: issue its certificate with -addext subjectAltName=DNS:{host}, or IP:{host}"
        ))
    }

    /// Checks that an unknown node may join from its host. A valid certificate for that host is not enough,
    /// because the CA may also issue host certificates to applications, and a node has unrestricted access.
    pub(super) fn check_new_node_host<'a>(
        &self,
        theirs: &HandshakeMessage,
        mut hosts_of_nodes: impl Iterator<Item = &'a str>,
    ) -> Result<(), Rejection> {
        let host = theirs.address.as_deref().map_or("", host_of).to_ascii_lowercase();
        let matches_host =
            |pattern: &String| pattern.strip_prefix('*').map_or(*pattern == host, |end| host.ends_with(end));
        if self.allowed_join_hosts.iter().any(matches_host)
            || hosts_of_nodes.any(|known_host| known_host.eq_ignore_ascii_case(&host))
        {
            return Ok(());
        }
        let text = format!(
            "node {} is new, and new nodes are not allowed from {host}: add that host to tls.joining on the \
             other nodes",
            theirs.node
        );
        Err(Rejection::new(RejectionCode::Untrusted, text))
    }

    /// On the listening side, reads the first byte to detect whether the peer uses TLS.
    pub(super) async fn accept(
        &self,
        session: &mut Session,
        receiver: &mut FrameReceiver,
        peer: SocketAddr,
    ) -> Result<(), DownReason> {
        let mut first_byte = [0];
        let count = poll_fn(|context| session.socket.poll_read(context, &mut first_byte)).await;
        if count.map_err(|error| to_down_reason(&error))? == 0 {
            return Err(DownReason::Closed);
        }
        match self.select_server_config(first_byte[0]) {
            Ok(Some(config)) => session
                .socket
                .upgrade_to_tls(config, &first_byte)
                .map_err(|failure| tls_down_reason(&failure)),
            Ok(None) => {
                receiver.decoder.feed(&mut &first_byte[..])?;
                Ok(())
            }
            Err(reason) => {
                if matches!(reason, DownReason::RefusedByUs(_)) && self.should_log_unidentified_peer() {
                    tracing::error!(%peer, %reason, "peer connection refused");
                }
                Err(reason)
            }
        }
    }

    /// On the dialling side, performs the TLS handshake with `host` if the mode requires it.
    pub(super) async fn dial(&self, socket: Socket, host: &str) -> Result<Transport, DownReason> {
        let Some(tls) = self.tls_if_mode_at_least(LinkMode::Dial) else {
            return Ok(Transport::plain(socket));
        };
        let Ok(name) = ServerName::try_from(host.to_owned()) else {
            return Err(DownReason::Security(format!("{host:?} is not a valid host name for a certificate")));
        };
        let transport =
            Transport::client(socket, tls.client, name).map_err(|failure| tls_down_reason(&failure))?;
        match poll_fn(|context| transport.poll_handshake(context)).await {
            Ok(()) => Ok(transport),
            Err(error) => Err(match error.kind() {
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
                    DownReason::Security(TLS_HANDSHAKE_ABORTED.to_owned())
                }
                _ => to_down_reason(&error),
            }),
        }
    }
}

const TLS_NOT_ACCEPTED_MESSAGE: &str = "the dialling node uses TLS, but this node accepts only plaintext peer connections: set links = \
     \"accept\" on this node before any node dials with TLS";
const TLS_REQUIRED_MESSAGE: &str = "the dialling node uses plaintext, but the listening node accepts only TLS: set links = \"dial\" on \
     both until every node uses TLS";
pub(super) const TLS_HANDSHAKE_ABORTED: &str = "the other node aborted the TLS handshake: if its peer connections use plaintext, set links = \
     \"accept\" on that node first";

pub(super) fn tls_down_reason(failure: &TlsFailure) -> DownReason {
    DownReason::Security(failure.to_string())
}

/// Returns the host of `host:port`. An IPv6 address is returned without brackets, as it appears in
/// certificates.
#[must_use]
pub fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

#[doc(hidden)]
pub use crate::former::peer_security::*;
