//! Serves the console under `console.path`. Pages are built for the root, and this file converts requests and
//! responses. Pure.

use hyper::header::{CONTENT_TYPE, HeaderValue, LOCATION, SET_COOKIE};

use crate::http::{Request, Response};

/// Returns the request without the prefix. A proxy may have removed it already.
pub(super) fn remove(prefix: &str, request: &Request) -> Request {
    let mut request = request.clone();
    let target = request.uri().path_and_query().and_then(|target| target.as_str().strip_prefix(prefix));
    let target = target.filter(|rest| rest.is_empty() || rest.starts_with(['/', '?']));
    if let Some(Ok(uri)) = target.map(|rest| format!("/{}", rest.strip_prefix('/').unwrap_or(rest)).parse()) {
        *request.uri_mut() = uri;
    }
    request
}

/// Adds the prefix to the links of a page, to a redirect and to the session cookie.
pub(super) fn add(prefix: &str, mut response: Response) -> Response {
    if prefix.is_empty() {
        return response;
    }
    for (name, old, new) in
        [(LOCATION, "/", format!("{prefix}/")), (SET_COOKIE, "Path=/", format!("Path={prefix}"))]
    {
        let value = response.headers().get(&name).and_then(|value| value.to_str().ok());
        let value = value.and_then(|value| HeaderValue::from_str(&value.replacen(old, &new, 1)).ok());
        response.headers_mut().extend(value.map(|value| (Some(name), value)));
    }
    if !response.headers().get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"text/html")) {
        return response;
    }
    // Text from outside has its quotes escaped, so these patterns match only the console's own attributes.
    let add = |page: String, name| page.replace(&format!(" {name}=\"/"), &format!(" {name}=\"{prefix}/"));
    response.map(|body| {
        ["href", "src", "action"].into_iter().fold(String::from_utf8_lossy(&body).into_owned(), add).into()
    })
}
