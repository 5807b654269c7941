//! Serves one plaintext or TLS connection, on the thread of its port.
//!
//! Invariant: whenever the connection waits for its client, it has a deadline.

use std::cell::Cell;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::header::TRANSFER_ENCODING;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, SemaphorePermit};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;

use super::{ClientInfo, ConnectionActivity, Port, Request, Response, Workload};

/// The admin endpoint uses this server too, so a `--log` filter for the console must not select its lines.
const LOG_TARGET: &str = "chronik_core::http::connection";

/// Time within which the TLS handshake and the head of the first request must arrive.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Time within which a client must send a request body, or read a response and send its next request.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Size up to which a request body does not count against the port's budget, so that large uploads cannot delay a
/// login.
const SMALL_BODY_BYTES: usize = 8 << 10;

/// After the last response, remaining client input is read and discarded, up to these limits of time and size.
/// Closing with unread input would reset the connection, and the client's kernel could then discard the response
/// (RFC 9112, section 9.6).
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);
const LINGER_BYTES_MAX: u64 = 4 << 20;

/// The type of the first record of every TLS connection.
const HANDSHAKE_RECORD: u8 = 0x16;

/// Maximum number of headers in a request.
const HEADERS_MAX: usize = 256;

/// A status and its reason.
type Rejection = (u16, &'static str);

const STOPPING: Rejection = (503, "the server is stopping");
const TOO_LARGE: Rejection = (413, "the request body is too large");

/// Serves a connection until it ends. An error closes only this connection.
pub(super) async fn serve(port: &Port, socket: TcpStream, client: SocketAddr, activity: &ConnectionActivity) {
    let _ = socket.set_nodelay(true);
    let deadline = Instant::now() + FIRST_REQUEST_TIMEOUT;
    let peer = ClientInfo { address: client.ip(), certificates: None };
    let mut connection =
        Connection { port, client: peer, activity, has_request: Cell::new(false), rejection_reason: None };
    let Some(config) = port.site.tls() else { return connection.run(socket, deadline).await };
    let mut first_byte = [0];
    let Ok(Ok(1)) = timeout_at(deadline, socket.peek(&mut first_byte)).await else { return };
    if first_byte != [HANDSHAKE_RECORD] {
        port.site.handshake_finished(false);
        connection.rejection_reason = Some("this port requires HTTPS: use https://");
        return connection.run(socket, deadline).await;
    }
    match timeout_at(deadline, TlsAcceptor::from(config).accept(socket).into_fallible()).await {
        Ok(Ok(stream)) => {
            port.site.handshake_finished(true);
            connection.client.certificates = stream.get_ref().1.peer_certificates().map(<[_]>::to_vec);
            connection.run(Box::new(stream), deadline).await;
        }
        Ok(Err((error, socket))) => {
            tracing::debug!(target: LOG_TARGET, %client, %error, "TLS handshake of an HTTP connection failed");
            if error.kind() == std::io::ErrorKind::InvalidData {
                port.site.handshake_finished(false);
                close(socket, b"").await;
            }
        }
        Err(_) => {}
    }
}

struct Connection<'a> {
    port: &'a Port,
    client: ClientInfo,
    activity: &'a ConnectionActivity,
    has_request: Cell<bool>,
    /// The reason with which every request gets 400.
    rejection_reason: Option<&'static str>,
}

impl Connection<'_> {
    async fn run(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin, first_deadline: Instant) {
        let limits = self.port.limits;
        let service = service_fn(|request| {
            Box::pin(async move { Ok::<_, Infallible>(self.handle(request).await.map(Full::new)) })
        });
        let serve_future = http1::Builder::new()
            .max_buf_size(limits.head_bytes)
            .max_headers(HEADERS_MAX)
            .keep_alive(limits.keeps_alive && self.rejection_reason.is_none())
            .half_close(true)
            .title_case_headers(true)
            .serve_connection(TokioIo::new(&mut stream), service)
            .without_shutdown();
        // hyper has already responded to a malformed request, so its error needs no handling.
        let completion = async {
            let _ = serve_future.await;
            false
        };
        let is_timed_out = or(completion, self.wait_for_timeout(first_deadline)).await;
        let final_bytes =
            if is_timed_out && !self.has_request.get() { self.timeout_response() } else { Vec::new() };
        close(stream, &final_bytes).await;
    }

    /// Returns the bytes of a 408 response, because hyper cannot respond without a request.
    fn timeout_response(&self) -> Vec<u8> {
        let (head, body) = self.port.site.reject(408, "the request did not arrive in time").into_parts();
        let mut bytes =
            format!("HTTP/1.1 408 Request Timeout\r\nContent-Length: {}\r\n", body.len()).into_bytes();
        for (name, value) in &head.headers {
            bytes.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
        }
        [&bytes[..], b"Connection: close\r\n\r\n", &body].concat()
    }

    /// Resolves to true once the client has missed its deadline.
    async fn wait_for_timeout(&self, mut deadline: Instant) -> bool {
        loop {
            sleep_until(deadline).await;
            deadline = self.activity.waiting_since.get().unwrap_or_else(Instant::now) + CLIENT_TIMEOUT;
            if !self.has_request.get() || deadline <= Instant::now() {
                return true;
            }
        }
    }

    async fn handle(&self, request: hyper::Request<Incoming>) -> Response {
        self.has_request.set(true);
        self.activity.waiting_since.set(Some(Instant::now()));
        let result = self.try_handle(request).await;
        self.activity.waiting_since.set(Some(Instant::now()));
        result.unwrap_or_else(|(status, reason)| self.port.site.reject(status, reason))
    }

    async fn try_handle(&self, request: hyper::Request<Incoming>) -> Result<Response, Rejection> {
        let (port, (head, body)) = (self.port, request.into_parts());
        if let Some(reason) = self.rejection_reason {
            return Err((400, reason));
        }
        // hyper applies its limit only to a head that is still incomplete.
        let header_bytes: usize =
            head.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
        if header_bytes + head.uri.path_and_query().map_or(0, |target| target.as_str().len())
            > port.limits.head_bytes
        {
            return Err((431, "the request headers are too long"));
        }
        let (body, _body_permits) =
            self.read_body(body, head.headers.contains_key(TRANSFER_ENCODING)).await?;
        let request = Request::from_parts(head, body);
        self.activity.waiting_since.set(None);
        let slow_permit = match port.site.workload(&request) {
            Workload::Done(response) => return Ok(response),
            Workload::Ordinary => None,
            Workload::Slow => Some(port.slow_permits.clone().acquire_owned().await.map_err(|_| STOPPING)?),
        };
        let worker_permit =
            Arc::new(port.worker_permits.clone().acquire_owned().await.map_err(|_| STOPPING)?);
        self.activity.response_permit.replace(Arc::downgrade(&worker_permit));
        let (site, client) = (port.site.clone(), self.client.clone());
        let respond = move || {
            let (started_at, response) = (Instant::now(), site.respond(&request, &client));
            drop(slow_permit);
            let (path, status) = (request.uri().path(), response.status().as_u16());
            let millis = started_at.elapsed().as_millis() as u64;
            tracing::debug!(target: LOG_TARGET, path, status, millis, "HTTP request");
            response.map(|body| Bytes::from_owner(PendingBody { body, _worker_permit: worker_permit }))
        };
        spawn_blocking(respond).await.map_err(|_| STOPPING)
    }

    /// Returns a request's body, and its share of the port's budget.
    async fn read_body(
        &self,
        mut body: Incoming,
        is_chunked: bool,
    ) -> Result<(Bytes, Option<SemaphorePermit<'_>>), Rejection> {
        let (limits, mut bytes, mut permits) = (self.port.limits, Vec::new(), None);
        let bytes_max = match body.size_hint().exact().filter(|_| !is_chunked) {
            _ if limits.body_bytes == 0 => return Ok((Bytes::new(), None)),
            Some(length) if length > limits.body_bytes as u64 => return Err(TOO_LARGE),
            Some(length) => length as usize,
            None if limits.accepts_chunks => limits.body_bytes,
            None => return Err((411, "a request body needs Content-Length and no Transfer-Encoding")),
        };
        while let Some(frame) = body.frame().await {
            let data =
                frame.map_err(|_| (400, "the request body is incomplete"))?.into_data().unwrap_or_default();
            let length = bytes.len() + data.len();
            if length > bytes_max {
                return Err(TOO_LARGE);
            }
            if length > SMALL_BODY_BYTES && permits.is_none() {
                permits =
                    Some(self.port.body_budget.acquire_many(bytes_max as u32).await.map_err(|_| STOPPING)?);
                bytes.reserve_exact(bytes_max - bytes.len());
            }
            bytes.extend_from_slice(&data);
        }
        Ok((bytes.into(), permits))
    }
}

/// A response body that occupies its worker slot until it has been sent, which limits the memory of responses.
struct PendingBody {
    body: Bytes,
    _worker_permit: Arc<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for PendingBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// Sends `final_bytes`, shuts down the write side, and waits briefly for the client to close.
async fn close(mut stream: impl AsyncRead + AsyncWrite + Unpin, final_bytes: &[u8]) {
    let close_future = async {
        stream.write_all(final_bytes).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(LINGER_BYTES_MAX), &mut tokio::io::sink()).await
    };
    let _ = timeout(LINGER_TIMEOUT, close_future).await;
}
