//! Reserves ports when the process starts, and starts listening on them when the process is ready for
//! clients.
//!
//! ```text
//! reserve ─▶ [`ReservedPort`]: the port is bound, connections are refused ─▶ listen ─▶ [`BoundListener`]
//! ```
//! If another process already listens on a port, the conflict is therefore reported immediately, however long
//! start-up takes. Ports are bound here rather than by glommio, which sets SO_REUSEPORT and would let two
//! servers silently share a port.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;

use socket2::{Domain, Protocol, Socket, Type};

/// Size of the listen backlog. Kafka's `socket.listen.backlog.size` is 50, which is too small when a thousand
/// clients reconnect at once.
const BACKLOG: i32 = 1_024;

/// A listener to bind.
#[derive(Clone, Debug)]
pub struct ListenerConfig {
    /// The Kafka listener name, such as `PLAINTEXT`.
    pub name: String,
    /// The address to listen on. Port 0 selects any free port.
    pub address: SocketAddr,
}

/// An error opening a listener. Each message is one line and includes the fix.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum BindError {
    #[error(
        "listener {name}: {address} is in use by another process: stop that process (`ss -ltnp` shows it), \
         or use another port"
    )]
    InUse { name: String, address: SocketAddr },
    #[error("listener {name}: {address} is not an address of this machine: use a local address, or 0.0.0.0")]
    NotHere { name: String, address: SocketAddr },
    #[error(
        "listener {name}: not allowed to bind {address}: use a port above 1023, or grant CAP_NET_BIND_SERVICE"
    )]
    Forbidden { name: String, address: SocketAddr },
    #[error("listener {name}: cannot listen on {address}: {source}")]
    Other { name: String, address: SocketAddr, source: io::Error },
}

impl BindError {
    fn new(name: &str, address: SocketAddr, source: io::Error) -> Self {
        let name = name.to_owned();
        match source.kind() {
            io::ErrorKind::AddrInUse => Self::InUse { name, address },
            io::ErrorKind::AddrNotAvailable => Self::NotHere { name, address },
            io::ErrorKind::PermissionDenied => Self::Forbidden { name, address },
            _ => Self::Other { name, address, source },
        }
    }
}

/// A port that is bound and does not listen yet: connections are refused.
#[derive(Debug)]
pub struct ReservedPort {
    name: Arc<str>,
    address: SocketAddr,
    socket: Socket,
}

impl ReservedPort {
    /// Returns the listener name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the bound address, including the port that the system chose.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Starts listening. Connections wait in the backlog until they are accepted.
    ///
    /// # Errors
    /// [`BindError`] if another process has started listening on the port despite the reservation.
    pub fn listen(self) -> Result<BoundListener, BindError> {
        let Self { name, address, socket } = self;
        // Accepted sockets inherit SO_REUSEADDR, so if they linger (in TIME_WAIT) they do not prevent a
        // restarted process from binding the port.
        let listening = socket.set_reuse_address(true).and_then(|()| socket.listen(BACKLOG));
        match listening.and_then(|()| socket.set_nonblocking(true)) {
            Ok(()) => Ok(BoundListener { name, address, socket }),
            Err(source) => Err(BindError::new(&name, address, source)),
        }
    }
}

/// A port that is bound and listens.
#[derive(Debug)]
pub struct BoundListener {
    pub(super) name: Arc<str>,
    pub(super) address: SocketAddr,
    pub(super) socket: Socket,
}

impl BoundListener {
    /// Returns the listener name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the bound address, including the port that the system chose.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl AsFd for BoundListener {
    fn as_fd(&self) -> std::os::fd::BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Binds a port without listening on it. A restarted process can bind its previous port immediately. Fails if
/// another process listens on the port or has reserved it.
pub fn reserve(config: &ListenerConfig) -> Result<ReservedPort, BindError> {
    let address = config.address;
    let reserved = match bind_socket(address, false) {
        // Sockets that linger from the previous run block a bind only if SO_REUSEADDR is off, so retry with
        // it on.
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => bind_socket(address, true),
        bound => bound,
    };
    reserved
        .and_then(|socket| {
            // While the socket is not listening, another process that sets SO_REUSEADDR could bind the same
            // port. Clearing the option on this socket prevents that.
            socket.set_reuse_address(false)?;
            let bound = socket.local_addr()?.as_socket().unwrap_or(address);
            Ok(ReservedPort { name: config.name.as_str().into(), address: bound, socket })
        })
        .map_err(|source| BindError::new(&config.name, address, source))
}

/// Binds a port and listens on it.
///
/// # Errors
/// [`BindError`], which includes the fix.
pub fn bind(config: &ListenerConfig) -> Result<BoundListener, BindError> {
    reserve(config)?.listen()
}

fn bind_socket(address: SocketAddr, reuse_address: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(reuse_address)?;
    if address.is_ipv6() {
        // `[::]` also accepts IPv4 clients, as in Java servers.
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}
