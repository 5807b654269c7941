//! How the links of a node are secured: what is spoken on them, and whose certificate proves which node.
//!
//! One [`LinkSecurity`] a node, in its [`super::Registry`], shared by all shards. Its lock is taken once a
//! connection. A cluster goes from plain links to secured ones node by node, through all [`LinkMode`]s in
//! their order: neighbours in that order understand each other.
//!
//! Invariants: a dialling side never falls back to plain text; a certificate of the right authority is not
//! enough, as clients and other nodes have one too: it must be for the host of the node that its owner says to
//! be ([`LinkSecurity::judge`]), and a new node must be where nodes are expected
//! ([`LinkSecurity::judge_newcomer`]).

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use futures_lite::future::poll_fn;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ServerConfig};

use super::DownReason;
use super::handshake::{Greeting, Refusal, RefusalCode};
use super::session::{FrameReceiver, Session, down};
use crate::rt::seldom::Seldom;
use crate::rt::socket::Socket;
use crate::rt::transport::{HANDSHAKE_RECORD, TlsFailure, Transport};

/// What a node speaks on its links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkMode {
    /// Plain text alone.
    #[default]
    Plain,
    /// It dials in plain text and takes both.
    Accept,
    /// It dials with TLS and takes both.
    Dial,
    /// TLS alone.
    Require,
}

/// What a node's connections with others are secured with. Both directions show its certificate, and ask for
/// the other's.
#[derive(Clone)]
pub struct LinkTls {
    /// For the listening side. Must demand a certificate.
    pub server: Arc<ServerConfig>,
    /// For the dialling side. Must have a certificate to show.
    pub client: Arc<ClientConfig>,
}

/// Whether a certificate is that of a node at this host, a name or an IP address. Its chain has been verified.
pub type IsForHost = fn(&CertificateDer<'_>, &str) -> bool;

/// How the links of a node are secured. By default they are not.
#[derive(Default)]
pub struct LinkSecurity {
    secured: Option<Secured>,
    /// Peers that are turned away before they have said who they are.
    strangers: Seldom,
    /// Hosts from which new nodes may come.
    joining: Vec<String>,
}

struct Secured {
    mode: LinkMode,
    tls: Mutex<LinkTls>,
    is_for_host: IsForHost,
}

impl fmt::Debug for LinkSecurity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LinkSecurity({:?})", self.mode())
    }
}

impl LinkSecurity {
    /// Links that are secured as `mode` says.
    #[must_use]
    pub fn new(mode: LinkMode, tls: LinkTls, is_for_host: IsForHost) -> Self {
        let secured = Some(Secured { mode, tls: Mutex::new(tls), is_for_host });
        Self { secured, ..Self::default() }
    }

    /// The same, and new nodes may come from these hosts. A `*` at the front stands for any beginning.
    #[must_use]
    pub fn with_joining(self, hosts: &[String]) -> Self {
        Self { joining: hosts.iter().map(|host| host.to_ascii_lowercase()).collect(), ..self }
    }

    /// What is spoken.
    #[must_use]
    pub fn mode(&self) -> LinkMode {
        self.secured.as_ref().map_or(LinkMode::Plain, |secured| secured.mode)
    }

    /// New certificates: connections that are made from now on use them, the others go on. Without effect on
    /// a node that was started without any.
    pub fn replace(&self, tls: LinkTls) {
        if let Some(secured) = &self.secured {
            *secured.tls.lock().unwrap_or_else(PoisonError::into_inner) = tls;
        }
    }

    /// The present certificates, when the mode is `from` or a later one.
    fn tls(&self, from: LinkMode) -> Option<LinkTls> {
        let secured = self.secured.as_ref().filter(|secured| secured.mode >= from)?;
        Some(secured.tls.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }

    /// Whether to log now that a peer was turned away that has not said who it is.
    pub(super) fn tells_of_strangers(&self) -> bool {
        self.strangers.is_due()
    }

    /// What the listening side goes on with, when this is the first byte: none for plain text.
    fn choose(&self, first: u8) -> Result<Option<Arc<ServerConfig>>, DownReason> {
        if first == HANDSHAKE_RECORD {
            let tls = self.tls(LinkMode::Accept).ok_or_else(|| DownReason::Security(TLS_TO_PLAIN.to_owned()));
            return tls.map(|tls| Some(tls.server));
        }
        if self.mode() == LinkMode::Require {
            let refusal = Refusal::new(RefusalCode::Untrusted, PLAIN_TO_TLS.to_owned());
            return Err(DownReason::RefusedByUs(refusal));
        }
        Ok(None)
    }

    /// Whether the node that greets us is the one whose certificate we were shown. `known` is the host under
    /// which the cluster knows it; where it does not, the one that it gives counts, and then the one that we
    /// have dialled.
    pub(super) fn judge(
        &self,
        shown: Option<&CertificateDer<'_>>,
        theirs: &Greeting,
        known: Option<&str>,
        dialled: Option<&str>,
    ) -> Result<(), Refusal> {
        let Some(secured) = &self.secured else { return Ok(()) };
        let node = theirs.node;
        let refuse = |text| Err(Refusal::new(RefusalCode::Untrusted, text));
        let Some(certificate) = shown else {
            return refuse(format!("node {node} has shown no certificate: configure one there"));
        };
        let Some(host) = known.or_else(|| theirs.address.as_deref().map(host_of)).or(dialled) else {
            return refuse(format!(
                "node {node} is unknown and gives no address to check its certificate by"
            ));
        };
        if (secured.is_for_host)(certificate, host) {
            return Ok(());
        }
        refuse(format!(
            "whoever says to be node {node} has shown a certificate that is not for {host}, where that node is: \
             have one issued with -addext subjectAltName=DNS:{host}, or IP:{host}"
        ))
    }

    /// Whether a node that nobody knows, and that has proven its host, may come from there. An authority may give
    /// applications certificates for their hosts as well, and a node may do everything.
    pub(super) fn judge_newcomer<'a>(
        &self,
        theirs: &Greeting,
        mut hosts_of_nodes: impl Iterator<Item = &'a str>,
    ) -> Result<(), Refusal> {
        let host = theirs.address.as_deref().map_or("", host_of).to_ascii_lowercase();
        let fits =
            |pattern: &String| pattern.strip_prefix('*').map_or(*pattern == host, |end| host.ends_with(end));
        if self.joining.iter().any(fits) || hosts_of_nodes.any(|known| known.eq_ignore_ascii_case(&host)) {
            return Ok(());
        }
        let text = format!(
            "node {} is new, and none is expected at {host}: add that host to tls.joining of the other nodes",
            theirs.node
        );
        Err(Refusal::new(RefusalCode::Untrusted, text))
    }

    /// The listening side: looks at the first byte, which tells whether the other side speaks TLS.
    pub(super) async fn accept(
        &self,
        session: &mut Session,
        receiver: &mut FrameReceiver,
        peer: SocketAddr,
    ) -> Result<(), DownReason> {
        let mut first = [0];
        let count = poll_fn(|context| session.socket.poll_read(context, &mut first)).await;
        if count.map_err(|error| down(&error))? == 0 {
            return Err(DownReason::Closed);
        }
        match self.choose(first[0]) {
            Ok(Some(config)) => session.socket.secure(config, &first).map_err(|failure| failed(&failure)),
            Ok(None) => {
                receiver.decoder.feed(&mut &first[..])?;
                Ok(())
            }
            Err(reason) => {
                if matches!(reason, DownReason::RefusedByUs(_)) && self.tells_of_strangers() {
                    tracing::error!(%peer, %reason, "link between nodes refused");
                }
                Err(reason)
            }
        }
    }

    /// The dialling side: shakes hands with whoever is at `host`, where the mode wants it.
    pub(super) async fn dial(&self, socket: Socket, host: &str) -> Result<Transport, DownReason> {
        let Some(tls) = self.tls(LinkMode::Dial) else { return Ok(Transport::plain(socket)) };
        let Ok(name) = ServerName::try_from(host.to_owned()) else {
            return Err(DownReason::Security(format!("{host:?} is no host that a certificate can be for")));
        };
        let transport = Transport::client(socket, tls.client, name).map_err(|failure| failed(&failure))?;
        match poll_fn(|context| transport.poll_open(context)).await {
            Ok(()) => Ok(transport),
            Err(error) => Err(match error.kind() {
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
                    DownReason::Security(BROKEN_OFF.to_owned())
                }
                _ => down(&error),
            }),
        }
    }
}

const TLS_TO_PLAIN: &str = "the dialling node speaks TLS, and the links of this one are plain: \
    set links = \"accept\" here before any node dials with TLS";
const PLAIN_TO_TLS: &str = "the dialling node speaks plain text, and the listening node takes TLS alone: \
    set links = \"dial\" on both until every node speaks TLS";
pub(super) const BROKEN_OFF: &str = "the other node broke off the TLS handshake: \
    if its links are plain, set links = \"accept\" there first";

pub(super) fn failed(failure: &TlsFailure) -> DownReason {
    DownReason::Security(failure.to_string())
}

/// The host of `host:port`, an IPv6 address without its brackets: as certificates have it.
#[must_use]
pub fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}
