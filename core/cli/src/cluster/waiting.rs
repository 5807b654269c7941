//! Finds out why a local node rejects clients, so that `cluster` commands can report the reason instead of
//! only "no node can be reached".
//!
//! A node opens its Kafka port once it is registered in a formed cluster. Until then, the reason is available
//! from its admin endpoint, which `local_admin::admin_address_of` locates.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::local_admin::admin_address_of;
use chronik_net_client::transport::{Transport, host_of};
use chronik_security::client::SaslCredentials;
use serde_json::Value;

/// Timeout for the admin endpoint, which responds within about a second even if a shard does not reply.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum response size. A typical response has a few hundred bytes.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// Returns the reasons that the bootstrap nodes give for not serving clients yet. Nodes that are not running,
/// or run on another machine, contribute none.
pub(super) fn reasons(access: &ConnectionSettings) -> Vec<String> {
    let mut reasons = Vec::new();
    for kafka in access.bootstrap.split(',').map(str::trim) {
        let addresses = kafka.to_socket_addrs().into_iter().flatten();
        for admin in addresses.filter_map(admin_address_of) {
            for reason in query(admin, host_of(kafka), access).unwrap_or_default() {
                let reason = match reason.contains("did not respond") {
                    true => format!(
                        "{kafka}: {reason}; check that node's disk and CPU, and ask another node with -b"
                    ),
                    false => reason,
                };
                if !reasons.contains(&reason) {
                    reasons.push(reason);
                }
            }
        }
    }
    reasons
}

/// Queries the admin endpoint. The command line does not say whether the endpoint uses HTTP or HTTPS. A
/// command that uses TLS therefore tries HTTPS first and falls back to HTTP; other commands try only HTTP.
/// With HTTPS, the endpoint presents the node's certificate, which is valid for the host of the Kafka
/// address.
fn query(admin: SocketAddr, host: &str, access: &ConnectionSettings) -> io::Result<Vec<String>> {
    let https_response = access.tls.as_ref().map(|tls| {
        let transport = Transport::open(connect(admin)?, host, Some(tls))?;
        get(transport, "ready", host, &authorization(access))
    });
    match https_response {
        Some(Ok(response)) => Ok(parse_reasons(&response)),
        _ => Ok(parse_reasons(&get(Transport::Plain(connect(admin)?), "ready", host, "")?)),
    }
}

/// Returns why a node is not live. An admin endpoint that uses HTTPS gives no reason.
pub(crate) fn liveness_failure(admin: SocketAddr) -> Option<String> {
    match connect(admin).and_then(|stream| get(Transport::Plain(stream), "live", "localhost", "")) {
        Ok(response) => parse_reasons(&response).pop(),
        Err(error) if error.kind() == io::ErrorKind::ConnectionReset => None,
        Err(error) => Some(format!("the admin endpoint {admin} does not respond: {error}")),
    }
}

fn connect(admin: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&admin, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

fn get(mut stream: Transport, check: &str, host: &str, authorization: &str) -> io::Result<String> {
    let request = format!("GET /health/{check} HTTP/1.1\r\nHost: {host}\r\n{authorization}\r\n");
    stream.write_all(request.as_bytes())?;
    stream.flush()?;
    let mut response = Vec::new();
    match stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response) {
        // Keep the response even if the connection ended without a TLS close_notify.
        Err(error) if response.is_empty() => Err(error),
        _ => Ok(String::from_utf8_lossy(&response).into_owned()),
    }
}

/// Returns the `Authorization` header. It must be sent only over TLS.
fn authorization(access: &ConnectionSettings) -> String {
    match access.login() {
        Some(SaslCredentials::Password { user, password, .. }) => {
            format!("Authorization: Basic {}\r\n", STANDARD.encode(format!("{user}:{password}")))
        }
        _ => String::new(),
    }
}

fn parse_reasons(response: &str) -> Vec<String> {
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    let body: Value = serde_json::from_str(body).unwrap_or_default();
    let reasons = body["reasons"].as_array().into_iter().flatten();
    reasons.filter_map(Value::as_str).map(str::to_owned).collect()
}
