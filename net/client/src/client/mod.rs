//! A small blocking Kafka client for the cluster commands. Sends one request at a time, to any reachable
//! node.
//!
//! The client remembers every address it has learned, so the next request fails over when its node becomes
//! unavailable. Any node can serve any request, and forwards changes to the active controller.

mod attempts;
#[doc(hidden)]
pub mod current_node;

use std::collections::BTreeSet;
use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_net_codec::ApiKey;
use kafka_protocol::protocol::{Decodable, Encodable, Message};

use self::attempts::Attempts;
use crate::Error;
use crate::access::ConnectionSettings;
use crate::connection::Connection;
use crate::transport::{is_authentication_failure, is_permission_denied};

/// Pause before all known nodes are tried again.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// Maximum number of rounds over all known nodes for one request.
const ROUNDS_MAX: usize = 25;
/// Shortest timeout of a request, so that one which is sent at the deadline can still succeed.
const REQUEST_TIMEOUT_MIN_MS: i32 = 2_000;

/// A client that connects to any reachable node of a cluster.
pub struct Client {
    /// Known addresses, bootstrap addresses first.
    addresses: Vec<String>,
    discovered_addresses: BTreeSet<String>,
    connection: Option<(String, Connection)>,
    access: ConnectionSettings,
    /// Whether any node has responded so far.
    has_connected: bool,
    /// Whether a search has found only brokers that cannot check their metadata.
    has_only_unchecked_nodes: bool,
}

impl Client {
    /// Creates a client with these connection settings.
    #[must_use]
    pub fn new(access: &ConnectionSettings) -> Self {
        let mut client = Self {
            addresses: Vec::new(),
            discovered_addresses: BTreeSet::new(),
            connection: None,
            access: access.clone(),
            has_connected: false,
            has_only_unchecked_nodes: false,
        };
        let addresses = access.bootstrap.split(',').map(str::trim).filter(|address| !address.is_empty());
        addresses.for_each(|address| client.add_address(address));
        client
    }

    /// Returns the client's connection settings.
    pub fn access(&self) -> &ConnectionSettings {
        &self.access
    }

    /// Whether the client uses TLS.
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        self.access.tls.is_some()
    }

    /// Adds the address of another node of the cluster.
    pub fn add_address(&mut self, address: &str) {
        if self.discovered_addresses.insert(address.to_owned()) {
            self.addresses.push(address.to_owned());
        }
    }

    /// Sends a request to any node. If a node disconnects before responding, the next node is tried.
    ///
    /// # Errors
    /// If no node is reachable, the client is rejected, or the node does not support the API.
    pub fn send<A: Encodable + Message, B: Decodable>(
        &mut self,
        api: ApiKey,
        request: &A,
    ) -> Result<B, Error> {
        self.send_if_supported(api, request)?
            .map_err(|address| Error::Refused(format!("{address} does not support {}", api.name())))
    }

    /// Like [`Self::send`]. The inner error is the address of a node that does not support the API.
    fn send_if_supported<A: Encodable + Message, B: Decodable>(
        &mut self,
        api: ApiKey,
        request: &A,
    ) -> Result<Result<B, String>, Error> {
        if self.has_connected && self.access.is_overdue() {
            return Err(Error::NotInTime("timed out (--timeout), run the command again".to_owned()));
        }
        let mut last_error = String::new();
        for round in 0..ROUNDS_MAX {
            if round > 0 {
                sleep(RETRY_BACKOFF);
            }
            let mut denial_reason = None;
            for (address, connection) in self.connections() {
                let response = connection.and_then(|mut connection| {
                    let response = connection.send(api, request)?;
                    self.connection = Some((address.clone(), connection));
                    Ok(response)
                });
                match response {
                    Ok(Some(response)) => {
                        self.has_connected = true;
                        return Ok(Ok(response));
                    }
                    Ok(None) => return Ok(Err(address)),
                    Err(error) if is_authentication_failure(&error) => {
                        return Err(Error::Refused(format!("{address}: {error}")));
                    }
                    Err(_) if self.has_connected && self.access.is_overdue() => {
                        return Err(Error::NotInTime(format!(
                            "{address} has not responded; timed out (--timeout), run the command again"
                        )));
                    }
                    Err(error) => {
                        last_error = format!("{address}: {error}");
                        denial_reason = denial_reason
                            .or_else(|| is_permission_denied(&error).then(|| last_error.clone()));
                    }
                }
            }
            if let Some(reason) = denial_reason {
                return Err(Error::Refused(reason));
            }
            // A client that has never reached the cluster fails at once.
            if !self.has_connected {
                break;
            }
        }
        Err(Error::Unreachable(last_error))
    }

    /// Sends a request to one specific node, without retries.
    ///
    /// # Errors
    /// If the node cannot be reached.
    pub fn send_to_node<A: Encodable + Message, B: Decodable>(
        address: &str,
        access: &ConnectionSettings,
        api: ApiKey,
        request: &A,
    ) -> io::Result<Option<B>> {
        Connection::open(address, access)?.send(api, request)
    }

    /// Takes the open connection, and follows it with new ones to the other nodes.
    fn connections(&mut self) -> impl Iterator<Item = (String, io::Result<Connection>)> + use<> {
        let current = self.connection.take();
        let others = self
            .addresses
            .iter()
            .filter(|other| current.as_ref().is_none_or(|(address, _)| address != *other));
        let attempts = Attempts::new(others.cloned().collect(), self.access.clone());
        current.map(|(address, connection)| (address, Ok(connection))).into_iter().chain(attempts)
    }
}

/// The time by which an operation must complete.
#[derive(Clone, Copy, Debug)]
pub struct Deadline(Instant);

impl Deadline {
    /// Creates a deadline `timeout` from now.
    #[must_use]
    pub fn after(timeout: Duration) -> Self {
        // A longer timeout might overflow.
        Self(Instant::now() + timeout.min(Duration::from_secs(u32::MAX.into())))
    }

    /// Returns the earlier of this deadline and `timeout` from now. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn at_most(self, timeout: Duration) -> Self {
        Self(self.0.min(Self::after(timeout).0))
    }

    /// Returns the timeout for a request that must end at about this deadline. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn request_timeout_ms(self, max_ms: i32) -> i32 {
        i32::try_from(self.time_left().as_millis()).unwrap_or(max_ms).max(REQUEST_TIMEOUT_MIN_MS).min(max_ms)
    }

    pub(crate) fn time_left(self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }

    /// Sleeps for one poll interval. Returns `false` if the deadline has passed.
    #[must_use]
    pub fn wait_for_next_poll(self) -> bool {
        let time_left = self.time_left();
        sleep(time_left.min(POLL_INTERVAL));
        !time_left.is_zero()
    }
}

/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
