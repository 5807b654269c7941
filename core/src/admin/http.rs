//! The HTTP server: one accepting thread, one short-lived thread per connection, one request per connection.
//!
//! Every resource has a limit: a bounded number of threads, a
//! bounded request head, and one deadline each for all reading (including the TLS handshake) and all writing.
//! A slow or hostile client therefore cannot hold resources for long or block other clients.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use chronik_net::acceptor::BoundListener;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use rustix::net::{SocketFlags, accept_with};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;

use super::channel::{Channel, TlsHandshakeError};
use super::request::{Get, Response, head_end, parse, wants_body};

/// Maximum number of connections served concurrently. Enough for a few scrapers, probes and people.
const CONNECTIONS_MAX: usize = 32;

/// Number of overflow slots: connections beyond `CONNECTIONS_MAX` that are accepted only to send them a 503.
const REFUSALS_MAX: usize = 8;

/// Time within which a request must arrive. After that the client gets 408.
const READ_DEADLINE: Duration = Duration::from_secs(5);

/// Time within which the client must read the response. After that the connection is closed.
const WRITE_DEADLINE: Duration = Duration::from_secs(10);

/// Pause when the process is out of file descriptors.
const BACK_OFF: Duration = Duration::from_millis(50);

/// The client, as identified by its connection.
#[derive(Debug)]
pub(super) struct Visitor {
    /// The client's IP address.
    pub(super) address: IpAddr,
    /// The certificate chain presented in the TLS handshake, leaf first.
    pub(super) certificates: Option<Vec<CertificateDer<'static>>>,
}

/// The application that the server serves.
pub(super) trait Site: Send + Sync {
    /// Returns the TLS configuration for a new connection, or `None` for plain HTTP.
    fn tls(&self) -> Option<Arc<ServerConfig>>;

    /// Called when a TLS handshake has finished.
    fn handshake_finished(&self, succeeded: bool);

    /// Returns the maximum size of a request head, in bytes. A longer head gets 431.
    fn head_bytes_max(&self) -> usize;

    /// Handles a request.
    fn answer(&self, get: &Get, visitor: &Visitor) -> Response;
}

/// The running server. Dropping it closes the port; connections in progress finish on their own.
#[derive(Debug)]
pub(super) struct Server {
    stop: Arc<Stop>,
    thread: Option<thread::JoinHandle<()>>,
}

#[derive(Debug)]
struct Stop {
    asked: AtomicBool,
    bell: OwnedFd,
}

impl Server {
    /// Starts accepting connections.
    ///
    /// # Errors
    /// If the thread or its eventfd cannot be created.
    pub(super) fn start(listener: BoundListener, site: Arc<dyn Site>) -> io::Result<Self> {
        let bell = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let stop = Arc::new(Stop { asked: AtomicBool::new(false), bell });
        let accepting = stop.clone();
        let run = move || accept_all(&listener, &accepting, &site);
        let thread = thread::Builder::new().name("admin".to_owned()).spawn(run)?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.asked.store(true, Ordering::Release);
        // The write fails only if the eventfd's counter would overflow, which cannot happen here.
        let _ = rustix::io::write(&self.stop.bell, &1u64.to_ne_bytes());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// A slot under the connection limit, released on drop.
struct Place(Arc<AtomicUsize>);

impl Place {
    /// Takes a slot. The flag is true for an overflow slot, whose connection only gets a 503.
    fn take(open: &Arc<AtomicUsize>) -> Option<(Self, bool)> {
        // Only one thread takes slots, so the count cannot grow between the load and the add.
        let taken = open.load(Ordering::Acquire);
        (taken < CONNECTIONS_MAX + REFUSALS_MAX).then(|| {
            open.fetch_add(1, Ordering::AcqRel);
            (Self(open.clone()), taken >= CONNECTIONS_MAX)
        })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

fn accept_all(listener: &BoundListener, stop: &Stop, site: &Arc<dyn Site>) {
    let open = Arc::new(AtomicUsize::new(0));
    while !stop.asked.load(Ordering::Acquire) {
        let mut polled = [
            PollFd::new(&stop.bell, PollFlags::IN),
            PollFd::from_borrowed_fd(listener.as_fd(), PollFlags::IN),
        ];
        if poll(&mut polled, None).is_err() || polled[1].revents().is_empty() {
            continue;
        }
        match accept_with(listener, SocketFlags::CLOEXEC) {
            Ok(socket) => begin(TcpStream::from(socket), &open, site),
            Err(rustix::io::Errno::MFILE | rustix::io::Errno::NFILE | rustix::io::Errno::NOMEM) => {
                thread::sleep(BACK_OFF);
            }
            // The client disconnected while it was in the backlog.
            Err(_) => {}
        }
    }
}

fn begin(socket: TcpStream, open: &Arc<AtomicUsize>, site: &Arc<dyn Site>) {
    // When the overflow slots are full too, the connection is closed without a response.
    let Some((place, is_refused)) = Place::take(open) else { return };
    let site = site.clone();
    let serve = move || {
        serve(socket, &*site, is_refused);
        drop(place);
    };
    // Without a thread no response can be sent, so the connection is closed.
    if let Err(error) = thread::Builder::new().name("admin-connection".to_owned()).spawn(serve) {
        tracing::warn!(%error, "cannot spawn a thread for an admin connection");
    }
}

/// Serves one connection. An error closes only this connection.
fn serve(socket: TcpStream, site: &dyn Site, is_refused: bool) {
    let Ok(address) = socket.peer_addr() else { return };
    let mut channel = Channel::new(socket, READ_DEADLINE);
    if let Some(config) = site.tls() {
        match channel.secure(config) {
            Ok(()) => site.handshake_finished(true),
            Err(failure) => return turn_away(channel, site, address, &failure),
        }
    }
    if is_refused {
        return respond(channel, &Response::error(503, "too many connections; try again"), true);
    }
    let (response, with_body) = match read_head(&mut channel, site.head_bytes_max()) {
        Ok(Some(head)) => {
            let visitor = Visitor { address: address.ip(), certificates: channel.certificates() };
            (answer(&head, site, &visitor), wants_body(&head))
        }
        Ok(None) => (Response::error(431, "the request headers are too long"), true),
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            (Response::error(408, "the request did not arrive in time"), true)
        }
        Err(_) => return,
    };
    respond(channel, &response, with_body);
}

fn turn_away(channel: Channel, site: &dyn Site, client: SocketAddr, failure: &TlsHandshakeError) {
    tracing::debug!(%client, %failure, "TLS handshake of an admin connection failed");
    if let TlsHandshakeError::Gone(_) = failure {
        return;
    }
    site.handshake_finished(false);
    match failure {
        TlsHandshakeError::Plain => {
            respond(channel, &Response::error(400, "this port requires HTTPS: use https://"), true);
        }
        _ => channel.close(),
    }
}

fn answer(head: &[u8], site: &dyn Site, visitor: &Visitor) -> Response {
    let begun = Instant::now();
    let get = match parse(head) {
        Ok(get) => get,
        Err(refusal) => return refusal,
    };
    let response = site.answer(&get, visitor);
    let (path, status) = (get.path(), response.status);
    tracing::debug!(path, status, millis = begun.elapsed().as_millis() as u64, "admin request");
    response
}

fn respond(mut channel: Channel, response: &Response, with_body: bool) {
    channel.allow(WRITE_DEADLINE);
    if channel.write_all(&response.encode(with_body)).and_then(|()| channel.flush()).is_ok() {
        channel.close();
    }
}

/// Reads the request head. Returns `None` if it is too long.
fn read_head(channel: &mut Channel, bytes_max: usize) -> io::Result<Option<Vec<u8>>> {
    let mut head = Vec::with_capacity(1024);
    let mut buffer = [0; 1024];
    loop {
        let count = match channel.read(&mut buffer) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        head.extend_from_slice(&buffer[..count]);
        if let Some(end) = head_end(&head) {
            head.truncate(end);
            return Ok(Some(head));
        }
        // Stop reading early if the first byte cannot begin an HTTP method.
        if !head[0].is_ascii_uppercase() {
            return Ok(Some(head));
        }
        if head.len() > bytes_max {
            return Ok(None);
        }
    }
}
