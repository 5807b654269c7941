//! Checks the expiry of the certificates that the nodes present, for `cluster health`.

use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::connection::connect;
use chronik_net_client::transport::{Transport, host_of};
use chronik_security::tls::expires_at_s;
use chronik_security::tls::expiry::warning;

use super::Responses;
use crate::cluster::view::View;

/// Returns a warning for each responding node whose certificate expires soon. Empty for plaintext listeners.
pub(in crate::cluster) fn expiry_warnings(
    view: &View,
    responses: &Responses,
    access: &ConnectionSettings,
) -> Vec<String> {
    let now_s = jiff::Timestamp::now().as_second();
    let responding = view.nodes.iter().filter(|(id, _)| responses.get(id).is_some_and(Result::is_ok));
    responding
        .filter_map(|(id, node)| warning(&format!("node {id}"), expiry_s(&node.address, access)?, now_s))
        .collect()
}

/// Performs a TLS handshake only to read the certificate's expiry time.
fn expiry_s(address: &str, access: &ConnectionSettings) -> Option<i64> {
    let tls = access.tls.as_ref()?;
    match &Transport::open(connect(address).ok()?, host_of(address), Some(tls)).ok()? {
        Transport::Tls(stream) => expires_at_s(stream.conn.peer_certificates()?.first()?),
        Transport::Plain(_) => None,
    }
}
