//! A small blocking Kafka client for the commands that look at a running cluster: one request at a time, to
//! whichever node answers.
//!
//! The client remembers every address that it has learnt: when its node goes away, the next request finds
//! another one. Every node answers for the cluster, and passes changes on to the metadata leader by itself.

use std::collections::BTreeSet;
use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_net::codec::ApiKey;
use kafka_protocol::protocol::{Decodable, Encodable, Message};

use super::Failure;
use super::access::Access;
use super::connection::Connection;
use super::transport::{is_denied, is_denied_by_all};

/// Pause before all known nodes are tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How often all known nodes are tried for one request.
const ROUNDS_MAX: usize = 25;

/// The way to a cluster, through whichever of its nodes answers.
pub struct Client {
    /// Where to look, the ones given first.
    addresses: Vec<String>,
    known: BTreeSet<String>,
    connection: Option<(String, Connection)>,
    access: Access,
    /// Some node has answered before.
    has_met: bool,
}

impl Client {
    /// A client that gets in this way.
    #[must_use]
    pub(crate) fn new(access: &Access) -> Self {
        let mut client = Self {
            addresses: Vec::new(),
            known: BTreeSet::new(),
            connection: None,
            access: access.clone(),
            has_met: false,
        };
        let addresses = access.bootstrap.split(',').map(str::trim).filter(|one| !one.is_empty());
        addresses.for_each(|one| client.learn(one));
        client
    }

    /// How the client connects and authenticates.
    pub(super) fn access(&self) -> &Access {
        &self.access
    }

    /// Whether the cluster is reached by TLS.
    #[must_use]
    pub fn is_secured(&self) -> bool {
        self.access.tls.is_some()
    }

    /// Another address at which the cluster can be found.
    pub fn learn(&mut self, address: &str) {
        if self.known.insert(address.to_owned()) {
            self.addresses.push(address.to_owned());
        }
    }

    /// Asks some node; one that goes away before it has answered is followed by the next one.
    ///
    /// # Errors
    /// When no node can be reached or lets this program in, or none knows the API.
    pub fn ask<A: Encodable + Message, B: Decodable>(
        &mut self,
        api: ApiKey,
        request: &A,
    ) -> Result<B, Failure> {
        let mut last = String::new();
        for round in 0..ROUNDS_MAX {
            if round > 0 {
                sleep(RETRY_PAUSE);
            }
            let mut denied = None;
            for address in self.in_order() {
                match self.ask_at(&address, api, request) {
                    Ok(Some(answer)) => {
                        self.has_met = true;
                        return Ok(answer);
                    }
                    Ok(None) => {
                        return Err(Failure::Refused(format!("{address} does not serve {}", api.name())));
                    }
                    Err(error) if is_denied_by_all(&error) => {
                        return Err(Failure::Refused(format!("{address}: {error}")));
                    }
                    Err(error) => {
                        last = format!("{address}: {error}");
                        denied = denied.or_else(|| is_denied(&error).then(|| last.clone()));
                    }
                }
            }
            if let Some(why) = denied {
                return Err(Failure::Refused(why));
            }
            // A client that has never reached the cluster fails at once.
            if !self.has_met {
                break;
            }
        }
        Err(Failure::Unreachable(last))
    }

    /// Asks this very node, once.
    ///
    /// # Errors
    /// When it cannot be reached.
    pub(crate) fn ask_only<A: Encodable + Message, B: Decodable>(
        address: &str,
        access: &Access,
        api: ApiKey,
        request: &A,
    ) -> io::Result<Option<B>> {
        Connection::open(address, access)?.ask(api, request)
    }

    fn in_order(&self) -> Vec<String> {
        let current = self.connection.iter().map(|(address, _)| address.clone());
        let others = self
            .addresses
            .iter()
            .filter(|address| self.connection.as_ref().is_none_or(|(current, _)| current != *address));
        current.chain(others.cloned()).collect()
    }

    fn ask_at<A: Encodable + Message, B: Decodable>(
        &mut self,
        address: &str,
        api: ApiKey,
        request: &A,
    ) -> io::Result<Option<B>> {
        if self.connection.as_ref().is_none_or(|(current, _)| current != address) {
            self.connection = None;
            self.connection = Some((address.to_owned(), Connection::open(address, &self.access)?));
        }
        let Some((_, connection)) = &mut self.connection else { return Ok(None) };
        let answer = connection.ask(api, request);
        if answer.is_err() {
            self.connection = None;
        }
        answer
    }
}

/// A time by which something has to be done.
#[derive(Clone, Copy, Debug)]
pub struct Deadline(Instant);

impl Deadline {
    /// So long from now.
    #[must_use]
    pub fn after(time: Duration) -> Self {
        Self(Instant::now() + time)
    }

    /// Waits a moment; false when the time is up.
    #[must_use]
    pub fn pause(self) -> bool {
        let left = self.0.saturating_duration_since(Instant::now());
        sleep(left.min(POLL_PAUSE));
        !left.is_zero()
    }
}

/// Between two looks at how far something has come.
const POLL_PAUSE: Duration = Duration::from_millis(250);
