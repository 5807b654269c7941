//! A channel to one broker. It holds the broker's address, the current connection (if any), and the
//! outstanding requests. The caller attaches a context value to each request, and gets it back when the
//! request completes or is lost. If the cluster requires SASL, the channel authenticates before any other
//! request.
//!
//! Invariant: responses are matched in request order, and each correlation id is checked.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs};

use chronik_net::codec::{ApiKey, EncodeError, FrameReader, RequestHeader, ResponseFrame, StrBytes};

use super::connection::Connection;
use super::poller::Poller;
use super::sasl::SaslAuthenticator;
use super::tls::Tls;
use crate::access::Access;

/// Time to wait before reconnecting to a broker.
const RECONNECT_BACKOFF_NS: u64 = 100_000_000;
/// Timeout for establishing a connection.
const CONNECT_TIMEOUT_NS: u64 = 10_000_000_000;

/// A connection to a broker and its outstanding requests. `T` is the caller's context for each request.
pub struct Channel<T> {
    token: u64,
    address: String,
    /// The resolved addresses, which are tried in rotation.
    socket_addresses: Vec<SocketAddr>,
    attempt_count: usize,
    access: Access,
    connection: Option<Connection>,
    /// The SASL exchange in progress. `None` once authentication is complete.
    sasl: Option<SaslAuthenticator>,
    has_started_sasl: bool,
    connect_deadline_ns: u64,
    reconnect_at_ns: u64,
    in_flight: VecDeque<InFlightRequest<T>>,
    next_correlation_id: i32,
    response_timeout_ns: u64,
    /// Whether the poller has reported an event that is not handled yet.
    has_pending_event: bool,
}

struct InFlightRequest<T> {
    header: RequestHeader,
    context: T,
    completes_on: CompletesOn,
    response_deadline_ns: u64,
}

/// The condition that completes a request.
enum CompletesOn {
    /// The response has arrived.
    Response,
    /// The total number of bytes written to the socket has reached this value. Used for acks=0, which has no
    /// response.
    Written(u64),
}

/// A completed request.
pub struct CompletedRequest<T> {
    /// The caller's context for the request.
    pub context: T,
    /// The response body, or `None` for a request that has no response.
    pub response: Option<FrameReader>,
}

impl<T> Channel<T> {
    /// Creates an unconnected channel to the broker at `address` (host:port), with a response timeout of
    /// `response_timeout_ns`.
    pub fn new(token: u64, address: &str, access: &Access, response_timeout_ns: u64) -> io::Result<Self> {
        Ok(Self {
            token,
            address: address.to_owned(),
            socket_addresses: resolve(address)?,
            attempt_count: 0,
            access: access.clone(),
            connection: None,
            sasl: None,
            has_started_sasl: false,
            connect_deadline_ns: 0,
            reconnect_at_ns: 0,
            in_flight: VecDeque::new(),
            next_correlation_id: 0,
            response_timeout_ns,
            has_pending_event: false,
        })
    }

    /// Returns the broker's address as host:port.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the number of socket addresses that the broker's address resolves to.
    pub fn socket_address_count(&self) -> usize {
        self.socket_addresses.len()
    }

    /// Returns whether requests can be sent.
    pub fn is_up(&self) -> bool {
        self.sasl.is_none() && self.connection.as_ref().is_some_and(Connection::is_established)
    }

    /// Returns the number of outstanding requests.
    pub fn in_flight_count(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns the contexts of the outstanding requests, oldest first.
    pub fn in_flight_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.in_flight.iter_mut().map(|request| &mut request.context)
    }

    /// Returns whether the channel is disconnected and the reconnect backoff has passed.
    pub fn can_connect(&self, now_ns: u64) -> bool {
        self.connection.is_none() && now_ns >= self.reconnect_at_ns
    }

    /// Starts connecting to the next of the broker's addresses.
    pub fn connect(&mut self, poller: &Poller, now_ns: u64) -> io::Result<()> {
        self.reconnect_at_ns = now_ns + RECONNECT_BACKOFF_NS;
        self.connect_deadline_ns = now_ns + CONNECT_TIMEOUT_NS;
        let socket_address = self.socket_addresses[self.attempt_count % self.socket_addresses.len()];
        self.attempt_count += 1;
        let tls = Tls::begin(&self.access, host_of(&self.address))?;
        self.sasl = self.access.credentials().map(SaslAuthenticator::new).transpose()?;
        self.has_started_sasl = false;
        self.connection = Some(Connection::open(socket_address, tls, poller, self.token)?);
        Ok(())
    }

    /// Sends a request. `context` builds the request's context, which is stored until the request completes. The
    /// channel must be connected and authenticated.
    pub fn send(
        &mut self,
        (api, api_version): (ApiKey, i16),
        encode: impl FnOnce(&RequestHeader) -> Result<ResponseFrame, EncodeError>,
        context: impl FnOnce(&ResponseFrame) -> T,
        has_response: bool,
        now_ns: u64,
    ) -> io::Result<()> {
        let Some(connection) = &mut self.connection else {
            return Err(io::Error::new(ErrorKind::NotConnected, "not connected"));
        };
        self.next_correlation_id = self.next_correlation_id.wrapping_add(1);
        let client_id = Some(StrBytes::from_static_str("chronik-bench"));
        let header = RequestHeader { api, api_version, correlation_id: self.next_correlation_id, client_id };
        let frame = encode(&header).map_err(io::Error::other)?;
        let context = context(&frame);
        let end_position = connection.queued_bytes() + frame.length() as u64;
        let completes_on =
            if has_response { CompletesOn::Response } else { CompletesOn::Written(end_position) };
        let response_deadline_ns = now_ns + self.response_timeout_ns;
        self.in_flight.push_back(InFlightRequest { header, context, completes_on, response_deadline_ns });
        connection.send(frame)
    }

    /// Notes that the poller reported an event on this connection.
    pub fn mark_ready(&mut self) {
        self.has_pending_event = true;
    }

    /// Handles a pending poller event: completes the connection setup and resumes queued writes.
    pub fn handle_pending_event(&mut self) -> io::Result<()> {
        match &mut self.connection {
            Some(connection) if std::mem::take(&mut self.has_pending_event) => connection.on_ready()?,
            _ => return Ok(()),
        }
        self.authenticate()
    }

    /// Advances the SASL exchange with the responses received so far.
    fn authenticate(&mut self) -> io::Result<()> {
        let (Some(connection), Some(sasl)) = (&mut self.connection, &mut self.sasl) else { return Ok(()) };
        if !connection.is_established() {
            return Ok(());
        }
        if !std::mem::replace(&mut self.has_started_sasl, true) {
            connection.send(sasl.handshake_request()?)?;
        }
        while let Some(frame) = connection.next_frame()? {
            match sasl.on_response(frame)? {
                Some(next) => connection.send(next)?,
                None => {
                    self.sasl = None;
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Returns whether the connection setup or the oldest request has timed out.
    pub fn has_timed_out(&self, now_ns: u64) -> bool {
        if self.connection.is_none() {
            return false;
        }
        match self.in_flight.front() {
            _ if !self.is_up() => now_ns >= self.connect_deadline_ns,
            Some(oldest) => now_ns >= oldest.response_deadline_ns,
            None => false,
        }
    }

    /// Returns the next completed request, if any. After an error the caller must close the connection.
    pub fn next_completed(&mut self) -> io::Result<Option<CompletedRequest<T>>> {
        self.handle_pending_event()?;
        if self.sasl.is_some() {
            return Ok(None);
        }
        let Some(connection) = &mut self.connection else { return Ok(None) };
        if let Some(InFlightRequest { completes_on: CompletesOn::Written(at), .. }) = self.in_flight.front() {
            if connection.written_bytes() < *at {
                // No response is expected, but reading detects whether the broker has closed the connection.
                return reject_unexpected_response(connection.next_frame()?.is_some()).map(|()| None);
            }
            let oldest = self.in_flight.pop_front();
            return Ok(oldest.map(|request| CompletedRequest { context: request.context, response: None }));
        }
        let Some(frame) = connection.next_frame()? else { return Ok(None) };
        let Some(request) = self.in_flight.pop_front() else {
            return reject_unexpected_response(true).map(|()| None);
        };
        let mut response = FrameReader::new(frame, false);
        match request.header.decode_response_header(&mut response) {
            Ok(id) if id == request.header.correlation_id => {
                Ok(Some(CompletedRequest { context: request.context, response: Some(response) }))
            }
            // Put the request back, so that its context is reported to the caller as lost.
            Ok(_) | Err(_) => {
                self.in_flight.push_front(request);
                Err(io::Error::new(
                    ErrorKind::InvalidData,
                    "received a response that does not match the oldest outstanding request",
                ))
            }
        }
    }

    /// Closes a connection that is no longer needed. The next connection may be opened without a backoff, and
    /// uses the same socket address.
    pub fn disconnect(&mut self) {
        self.attempt_count -= 1;
        (self.connection, self.has_pending_event) = (None, false);
        self.reconnect_at_ns = 0;
    }

    /// Closes the connection and returns the contexts of the outstanding requests.
    pub fn close(&mut self, now_ns: u64) -> Vec<T> {
        (self.connection, self.has_pending_event) = (None, false);
        self.reconnect_at_ns = now_ns + RECONNECT_BACKOFF_NS;
        self.in_flight.drain(..).map(|request| request.context).collect()
    }
}

fn reject_unexpected_response(is_response: bool) -> io::Result<()> {
    match is_response {
        true => Err(io::Error::new(ErrorKind::InvalidData, "received a response while none was expected")),
        false => Ok(()),
    }
}

/// Returns the host part of `HOST:PORT`, without the brackets of an IPv6 address.
fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// Resolves `address` to all its socket addresses. Fails if there are none.
fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let resolve_error =
        |kind, reason: &str| io::Error::new(kind, format!("cannot resolve {address}: {reason}"));
    let found = address.to_socket_addrs().map_err(|error| resolve_error(error.kind(), &error.to_string()))?;
    let found: Vec<SocketAddr> = found.collect();
    match found.is_empty() {
        true => Err(resolve_error(ErrorKind::NotFound, "no address found")),
        false => Ok(found),
    }
}
