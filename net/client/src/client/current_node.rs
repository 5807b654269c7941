//! Finds a node whose metadata is current. A node that is cut off from the active controller still responds, with the
//! state from before the cut.
//!
//! Invariant: the client changes nodes only for one that has just caught up with the active controller of the same cluster.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use chronik_net_codec::{ApiKey, tags};
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};

use super::Client;
use crate::Error;
use crate::connection::Connection;

/// Time that the connected node has to catch up before the others are tried.
const FIRST_TIMEOUT_MS: u16 = 500;
/// Time that each node then has to catch up.
const SEARCH_TIMEOUT_MS: u16 = 1_500;
/// Time after which the search ends, because the remaining nodes do not respond.
const SEARCH_TIME: Duration = Duration::from_millis(2_500);

/// Returns whether the node has checked its metadata. Kafka and older versions do not.
#[must_use]
pub fn has_checked(response: &DescribeClusterResponse) -> bool {
    response.unknown_tagged_fields.contains_key(&tags::CURRENT_METADATA)
}

/// Returns whether the node had caught up when it responded. One that does not check counts as current.
#[must_use]
pub fn is_current(response: &DescribeClusterResponse) -> bool {
    response.unknown_tagged_fields.get(&tags::CURRENT_METADATA).is_none_or(|field| field[..] == [1])
}

/// Returns the request with the field that gives the node this time to catch up.
#[must_use]
pub fn with_timeout(request: &DescribeClusterRequest, timeout_ms: u16) -> DescribeClusterRequest {
    request
        .clone()
        .with_unknown_tagged_field(tags::CURRENT_METADATA, timeout_ms.to_be_bytes().to_vec().into())
}

impl Client {
    /// Connects to a node whose metadata is current. Returns `false` if there is none.
    ///
    /// # Errors
    /// If no node is reachable, or the client is rejected.
    #[doc(hidden)]
    pub fn prefer_current_node(&mut self) -> Result<bool, Error> {
        Ok(self.describe_on_current_node(&DescribeClusterRequest::default())?.as_ref().is_none_or(is_current))
    }

    /// Sends the request to a node whose metadata is current, if there is one, and stays connected to it. After a change
    /// of nodes, [`Self::access`] begins with the new one. Returns `None` if the broker does not support the API.
    ///
    /// # Errors
    /// If no node is reachable, or the client is rejected.
    #[doc(hidden)]
    pub fn describe_on_current_node(
        &mut self,
        request: &DescribeClusterRequest,
    ) -> Result<Option<DescribeClusterResponse>, Error> {
        let first_request = with_timeout(request, FIRST_TIMEOUT_MS);
        let Ok(first) = self.send_if_supported(ApiKey::DescribeCluster, &first_request)? else {
            return Ok(None);
        };
        if is_current(&first) && (has_checked(&first) || self.has_only_unchecked_nodes) {
            return Ok(Some(first));
        }
        let mut candidates = self.discovered_addresses.clone();
        candidates.extend(first.brokers.iter().map(|broker| format!("{}:{}", broker.host, broker.port)));
        if !has_checked(&first) {
            candidates.retain(|address| Some(address.as_str()) != self.connected_address());
        }
        self.has_only_unchecked_nodes = !has_checked(&first);
        let (sender, receiver) = mpsc::channel();
        for address in candidates {
            let (sender, access) = (sender.clone(), self.access.clone());
            let request = with_timeout(request, SEARCH_TIMEOUT_MS);
            // The thread is not joined, because a paused node holds it until the connection times out.
            thread::spawn(move || {
                let mut connection = Connection::open(&address, &access).ok()?;
                let response: DescribeClusterResponse =
                    connection.send(ApiKey::DescribeCluster, &request).ok()??;
                sender.send((address, connection, response)).ok()
            });
        }
        drop(sender);
        let deadline = Instant::now() + SEARCH_TIME;
        while let Ok((address, connection, response)) =
            receiver.recv_timeout(deadline.saturating_duration_since(Instant::now()))
        {
            if !has_checked(&response) || response.cluster_id != first.cluster_id {
                continue;
            }
            self.has_only_unchecked_nodes = false;
            if is_current(&response) {
                let others = self.access.bootstrap.split(',').filter(|other| other.trim() != address);
                self.access.bootstrap =
                    Vec::from_iter([address.as_str()].into_iter().chain(others)).join(",");
                self.add_address(&address);
                self.connection = Some((address, connection));
                return Ok(Some(response));
            }
        }
        Ok(Some(first))
    }

    /// Returns the address of the node that served the last request.
    #[doc(hidden)]
    #[must_use]
    pub fn connected_address(&self) -> Option<&str> {
        self.connection.as_ref().map(|(address, _)| address.as_str())
    }
}
