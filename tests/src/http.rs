//! A minimal HTTP client for services with short text responses: admin endpoints, Kafka Connect and a schema
//! registry.

use anyhow::{Context, Result, ensure};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Timeout of a GET. A node serves these requests from memory, so it responds immediately unless it is
/// paused.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a GET and returns the status and body.
///
/// # Errors
/// If the request times out or the response is not HTTP.
pub fn get(address: &str, path: &str) -> Result<(u16, String)> {
    send(address, "GET", path, "", RESPONSE_TIMEOUT)
}

/// Sends a request with a JSON body, or with none if `body` is empty. Returns the status and body of the
/// response.
///
/// # Errors
/// See [`get`].
pub fn send(address: &str, method: &str, path: &str, body: &str, timeout: Duration) -> Result<(u16, String)> {
    let address: SocketAddr = address.parse().context("the address must be IP:PORT")?;
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    // An HTTP/1.0 response is not chunked, and ends when the connection closes.
    let mut request = format!("{method} {path} HTTP/1.0\r\nHost: localhost\r\nConnection: close\r\n");
    if !body.is_empty() {
        request += &format!("Content-Type: application/json\r\nContent-Length: {}\r\n", body.len());
    }
    stream.write_all((request + "\r\n" + body).as_bytes())?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let (head, body) =
        text.split_once("\r\n\r\n").context("the HTTP response has no blank line after its headers")?;
    let status = head.split_whitespace().nth(1).and_then(|code| code.parse().ok());
    let status = status.with_context(|| format!("no status code in the HTTP response {head}"))?;
    ensure!(!head.to_lowercase().contains("chunked"), "chunked HTTP responses are not supported");
    Ok((status, body.to_string()))
}

/// Reads the metrics of an admin endpoint and returns the sum of the series that begin with `prefix`.
#[must_use]
pub fn metric(admin: &str, prefix: &str) -> f64 {
    let (_, text) = get(admin, "/metrics").expect("the metrics can be read");
    series(&text, prefix).iter().sum()
}

/// Returns the values of the series that begin with `prefix`. `text` is the body of a `/metrics` response.
#[must_use]
pub fn series(text: &str, prefix: &str) -> Vec<f64> {
    text.lines()
        .filter(|line| line.starts_with(prefix))
        .filter_map(|line| line.rsplit(' ').next()?.parse().ok())
        .collect()
}
