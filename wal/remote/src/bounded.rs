//! An HTTP client that limits the size of each response body.
//!
//! `object_store` collects listings and error messages in memory. Without a limit, a response that never ends
//! would fill the node's memory before its timeout expires.

use async_trait::async_trait;
use http_body_util::{BodyExt as _, Limited};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService, ReqwestConnector,
};

/// Maximum size of a successful response that is not a requested range. A page of a listing has about 0.5 MB.
const BODY_BYTES_MAX: usize = 8 << 20;

/// Maximum size of an error response.
const ERROR_BYTES_MAX: usize = 64 << 10;

#[derive(Debug)]
pub(crate) struct BoundedConnector;

impl HttpConnector for BoundedConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(BoundedClient(ReqwestConnector::default().connect(options)?)))
    }
}

#[derive(Debug)]
struct BoundedClient(HttpClient);

#[async_trait]
impl HttpService for BoundedClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let range_bytes = request.headers().get("range").and_then(|range| range_bytes(range.to_str().ok()?));
        let response = self.0.execute(request).await?;
        let limit = if response.status().is_success() {
            range_bytes.unwrap_or(BODY_BYTES_MAX)
        } else {
            ERROR_BYTES_MAX
        };
        let to_http_error = |error| HttpError::new_boxed(HttpErrorKind::Decode, error);
        Ok(response.map(|body| HttpResponseBody::new(Limited::new(body, limit).map_err(to_http_error))))
    }
}

/// Returns the length of a range such as `bytes=0-99`.
fn range_bytes(header: &str) -> Option<usize> {
    let (first, last) = header.strip_prefix("bytes=")?.split_once('-')?;
    last.parse::<usize>().ok()?.checked_add(1)?.checked_sub(first.parse().ok()?)
}
