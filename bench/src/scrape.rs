//! Serves `GET /metrics` to Prometheus, one connection and one request at a time. Runs on its own thread.
//!
//! Invariant: a client can delay other clients by at most twice [`TIMEOUT`].

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Time for the whole request, and again for the response.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of the request line and headers.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// Maximum number of request headers.
const HEADERS_MAX: usize = 64;
/// Pause after a failed accept, such as when no file descriptor is left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Serves the text that `metrics` returns until the process exits.
pub fn serve(listener: &TcpListener, metrics: impl Fn() -> String) {
    for stream in listener.incoming() {
        match stream {
            // A client that disconnects or stalls does not affect the run.
            Ok(stream) => drop(respond(stream, &metrics)),
            Err(_) => std::thread::sleep(ACCEPT_BACKOFF),
        }
    }
}

fn respond(mut stream: TcpStream, metrics: &impl Fn() -> String) -> io::Result<()> {
    let (status, content_type, body) = match is_metrics_request(&mut stream)? {
        Some(true) => ("200 OK", CONTENT_TYPE, metrics()),
        Some(false) => ("404 Not Found", "text/plain", "the metrics are at /metrics\n".to_owned()),
        None => ("400 Bad Request", "text/plain", "the request is malformed or too long\n".to_owned()),
    };
    let headers =
        format!("Content-Type: {content_type}\r\nContent-Length: {}\r\nConnection: close", body.len());
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").as_bytes())
}

/// Reads a request. Returns whether it is `GET /metrics`, or `None` if it is invalid.
fn is_metrics_request(stream: &mut TcpStream) -> io::Result<Option<bool>> {
    let deadline = Instant::now() + TIMEOUT;
    let (mut head, mut filled) = (vec![0; HEAD_BYTES_MAX], 0);
    while filled < head.len() {
        // Fails once the remaining time is zero.
        stream.set_read_timeout(Some(deadline.saturating_duration_since(Instant::now())))?;
        match stream.read(&mut head[filled..])? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => filled += count,
        }
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        match request.parse(&head[..filled]) {
            Ok(httparse::Status::Partial) => {}
            Ok(_) => return Ok(Some((request.method, request.path) == (Some("GET"), Some("/metrics")))),
            Err(_) => break,
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_and_silent_clients_do_not_stop_the_server() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || serve(&listener, || "up 1\n".to_owned()));
        let send = |pieces: &[&str]| {
            let mut stream = TcpStream::connect(address).unwrap();
            pieces.iter().for_each(|piece| stream.write_all(piece.as_bytes()).unwrap());
            io::read_to_string(stream).unwrap()
        };
        let _silent = TcpStream::connect(address).unwrap();
        assert!(send(&["\x16\x03\x01"]).starts_with("HTTP/1.1 400 "));
        assert!(send(&["GET /", &"a".repeat(HEAD_BYTES_MAX - 5)]).starts_with("HTTP/1.1 400 "));
        assert!(send(&["POST /metrics HTTP/1.1\r\n\r\n"]).starts_with("HTTP/1.1 404 "));
        let response = send(&["GET /metr", "ics HTTP/1.1\r\nHost: a\r\n", "\r\n"]);
        assert!(response.starts_with("HTTP/1.1 200 ") && response.ends_with("\r\n\r\nup 1\n"), "{response}");
    }
}
