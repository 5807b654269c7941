//! Protects the console from other sites in the same browser: checks a request's `Host` and `Origin`, and adds the
//! security headers to every response. Pure.

use std::net::IpAddr;

use bytes::Bytes;
use hyper::header::{
    ALLOW, CONTENT_DISPOSITION, CONTENT_TYPE, HOST, HeaderName, HeaderValue, LOCATION, ORIGIN,
};
use hyper::http::uri::Authority;
use hyper::{Method, StatusCode};
use maud::Markup;

use super::page_request::PageError;
use crate::http::{Request, Response};

const SECURITY_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'self'; frame-ancestors 'none'; form-action 'self'; base-uri 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    // With `no-referrer`, browsers would send `Origin: null` with the console's own forms.
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// Checks that a request is addressed to the console, and that a POST comes from one of its pages.
///
/// A foreign site can point a name of its own at the console's address (DNS rebinding), so only known names are
/// accepted. It cannot do so with an IP address.
pub(super) fn check(request: &Request, allowed_hosts: &[String]) -> Result<(), PageError> {
    let host = single_header(request, HOST).unwrap_or_default().to_ascii_lowercase();
    let authority = host.parse::<Authority>().ok().filter(|_| !host.contains('@'));
    let name = authority.as_ref().map_or("", Authority::host);
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if !is_address && name != "localhost" && !allowed_hosts.iter().any(|known| known == name) {
        let text =
            format!("The console does not respond to the host name '{name}'. Add it to console.hosts.");
        return Err(PageError::new(421, text));
    }
    // The scheme is ignored, because a proxy may terminate TLS.
    let origin = single_header(request, ORIGIN).and_then(|origin| origin.split_once("://"));
    // A proxy may change the host, or make the browser hide the origin. No page can set this header.
    let is_same_origin =
        single_header(request, HeaderName::from_static("sec-fetch-site")) == Some("same-origin");
    match *request.method() {
        Method::GET | Method::HEAD => Ok(()),
        Method::POST
            if is_same_origin || origin.is_some_and(|(_, origin)| origin.eq_ignore_ascii_case(&host)) =>
        {
            Ok(())
        }
        Method::POST => Err(PageError::new(
            403,
            "The form was not sent from a page of this console. A proxy without HTTPS must pass on the Host header \
             with its port, and must not set Referrer-Policy: no-referrer.",
        )),
        _ => Err(PageError::new(405, "The console accepts only GET, HEAD and POST.")),
    }
}

/// Returns the value of a header that occurs exactly once.
fn single_header(request: &Request, name: HeaderName) -> Option<&str> {
    let mut values = request.headers().get_all(name).iter();
    values.next().filter(|_| values.next().is_none())?.to_str().ok()
}

/// Creates a response with the security headers.
pub(super) fn response(status: u16, media_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    headers.extend(
        SECURITY_HEADERS
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))),
    );
    if status == 405 {
        headers.insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
    }
    response
}

/// Creates the response for a page.
pub(super) fn html(status: u16, page: Markup) -> Response {
    response(status, "text/html; charset=utf-8", page.into_string())
}

/// Creates a response that the browser saves, and never shows.
pub(super) fn download(file_name: &str, content: Vec<u8>) -> Response {
    let mut response = response(200, "application/octet-stream", content);
    let disposition = HeaderValue::from_str(&format!("attachment; filename=\"{file_name}\""));
    response
        .headers_mut()
        .insert(CONTENT_DISPOSITION, disposition.unwrap_or(HeaderValue::from_static("attachment")));
    response
}

/// Redirects to a page of the console. Any other location is replaced by the first page.
pub(super) fn redirect(location: &str) -> Response {
    // Browsers read `//host` and `/\host` as other sites, and ignore tabs and line breaks.
    let is_plain = location.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    let is_local = is_plain && location.starts_with('/') && !location.starts_with("//");
    let location = HeaderValue::from_str(location).ok().filter(|_| is_local);
    let mut response = response(303, "text/plain", "");
    response.headers_mut().insert(LOCATION, location.unwrap_or(HeaderValue::from_static("/")));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(method: &str, headers: &[(&str, &str)]) -> u16 {
        let request = headers
            .iter()
            .fold(hyper::Request::builder(), |request, (name, value)| request.header(*name, *value));
        let request = request.method(method).body(Bytes::new()).unwrap();
        check(&request, &["console.example".to_owned()]).map_or_else(|error| error.status, |()| 200)
    }

    #[test]
    fn only_addresses_and_known_names_are_accepted() {
        for host in ["127.0.0.1:9680", "[::1]:9680", "10.0.0.1", "LOCALHOST:1", "Console.Example:443"] {
            assert_eq!(status("GET", &[("host", host)]), 200, "{host}");
        }
        for host in
            ["other.example", "127.0.0.1.other.example", "console.example.other", "other@localhost", ""]
        {
            assert_eq!(status("GET", &[("host", host)]), 421, "{host}");
        }
        assert_eq!(status("GET", &[]), 421);
        assert_eq!(status("GET", &[("host", "localhost"), ("host", "other.example")]), 421);
    }

    #[test]
    fn a_post_needs_the_consoles_own_origin() {
        let host = ("host", "localhost:9680");
        assert_eq!(status("POST", &[host, ("origin", "http://localhost:9680")]), 200);
        for origin in ["null", "http://localhost:9681", "http://localhost", "http://other.example", ""] {
            assert_eq!(status("POST", &[host, ("origin", origin)]), 403, "{origin}");
        }
        for (site, expected) in [("same-origin", 200), ("same-site", 403), ("cross-site", 403), ("none", 403)]
        {
            assert_eq!(
                status("POST", &[host, ("origin", "null"), ("sec-fetch-site", site)]),
                expected,
                "{site}"
            );
        }
        assert_eq!([status("POST", &[host]), status("DELETE", &[host])], [403, 405]);
    }

    #[test]
    fn a_redirect_stays_on_the_console() {
        assert_eq!(redirect("/topics?q=a%2F%2Fb").headers()[LOCATION], "/topics?q=a%2F%2Fb");
        for location in [
            "//other.example",
            "/\\other.example",
            "/\t/other.example",
            "https://other.example",
            "",
            "/\r\nA: b",
        ] {
            assert_eq!(redirect(location).headers()[LOCATION], "/", "{location:?}");
        }
    }
}
