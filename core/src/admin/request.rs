//! The requests and responses of the admin endpoint, which accepts only GET and HEAD. Pure.

use chronik_core_web::credentials::Credentials;
use chronik_core_web::http;
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use hyper::{Method, StatusCode};
use serde_json::{Value, json};

/// The Prometheus text format, version 0.0.4, which every scraper reads.
pub(super) const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A GET or HEAD request. They differ only in whether the response body is sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GetRequest {
    path: String,
    query: Vec<(String, String)>,
    credentials: Option<Credentials>,
}

impl GetRequest {
    /// Decodes a request.
    ///
    /// # Errors
    /// The error response, if the request is not a GET or HEAD with a valid target.
    pub(super) fn from_http(request: &http::Request) -> Result<Self, Response> {
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return Err(Response::error(
                405,
                "only GET and HEAD are allowed: the admin endpoint is read-only",
            ));
        }
        let invalid_encoding =
            || Response::error(400, "the path or the query has an invalid percent encoding");
        let parameter = |item: &str| {
            let (key, value) = item.split_once('=').unwrap_or((item, ""));
            Some((percent_decode(key)?, percent_decode(value)?))
        };
        let items = request.uri().query().unwrap_or_default().split('&').filter(|item| !item.is_empty());
        let query = items.map(parameter).collect::<Option<Vec<_>>>().ok_or_else(invalid_encoding)?;
        let path = percent_decode(request.uri().path()).ok_or_else(invalid_encoding)?;
        Ok(Self { path, query, credentials: Credentials::from_headers(request.headers()) })
    }

    /// The path, without the query.
    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// Returns the credentials of the `Authorization` header.
    pub(super) fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    /// A parameter of the query, decoded.
    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }
}

/// Decodes the text of a request head.
#[cfg(test)]
pub(super) fn parse(head: &[u8]) -> Result<GetRequest, Response> {
    let (line, headers) = std::str::from_utf8(head).unwrap().split_once("\r\n").unwrap();
    let words: Vec<&str> = line.split(' ').collect();
    let request = hyper::Request::builder().method(words[0]).uri(words[1]);
    let headers = headers.lines().filter_map(|line| line.split_once(": "));
    GetRequest::from_http(
        &headers.fold(request, |request, (name, value)| request.header(name, value)).body("".into()).unwrap(),
    )
}

/// Decodes percent encoding. Returns `None` if the encoding is malformed or the result is not UTF-8.
fn percent_decode(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, others)) = rest.split_first() {
        rest = others;
        match first {
            b'+' => bytes.push(b' '),
            b'%' => {
                let digits = std::str::from_utf8(rest.get(..2)?).ok()?;
                bytes.push(u8::from_str_radix(digits, 16).ok()?);
                rest = &rest[2..];
            }
            byte => bytes.push(*byte),
        }
    }
    String::from_utf8(bytes).ok()
}

/// An HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Response {
    pub(super) status: u16,
    content_type: &'static str,
    pub(super) body: String,
}

impl Response {
    /// Creates a JSON response.
    pub(super) fn json(status: u16, body: &Value) -> Self {
        Self { status, content_type: "application/json", body: format!("{body:#}\n") }
    }

    /// Creates a JSON error response.
    pub(super) fn error(status: u16, reason: &str) -> Self {
        Self::json(status, &json!({ "error": reason }))
    }

    /// Creates a response in the Prometheus text format.
    pub(super) fn prometheus(body: String) -> Self {
        Self { status: 200, content_type: PROMETHEUS_TEXT, body }
    }
}

impl From<Response> for http::Response {
    fn from(Response { status, content_type, body }: Response) -> Self {
        let mut response = Self::new(body.into());
        *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let extra_header = match status {
            401 => Some((WWW_AUTHENTICATE, "Basic realm=\"chronik\", charset=\"UTF-8\"")),
            405 => Some((ALLOW, "GET, HEAD")),
            _ => None,
        };
        let headers =
            [(CONTENT_TYPE, content_type), (CACHE_CONTROL, "no-store")].into_iter().chain(extra_header);
        response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_a_get_with_its_parameters() {
        let get = parse(b"GET /v1/groups?after=a%20b+c&limit=7 HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        assert_eq!(get.path(), "/v1/groups");
        assert_eq!(get.parameter("after"), Some("a b c"));
        assert_eq!(get.parameter("limit"), Some("7"));
        assert_eq!(get.parameter("none"), None);
    }

    #[test]
    fn unsupported_requests_get_a_specific_status() {
        let status = |head: &[u8]| parse(head).unwrap_err().status;
        assert_eq!(status(b"POST / HTTP/1.1\r\n\r\n"), 405);
        assert_eq!(status(b"HEADER / HTTP/1.1\r\n\r\n"), 405);
        assert_eq!(status(b"GET /%zz HTTP/1.1\r\n\r\n"), 400);
        assert_eq!(status(b"GET /?a=%ff HTTP/1.1\r\n\r\n"), 400);
        assert_eq!(http::Response::from(Response::error(405, "no")).headers()[ALLOW], "GET, HEAD");
    }
}
