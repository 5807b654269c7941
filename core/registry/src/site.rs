//! The registry's HTTP port: authentication, media types, the audit log and error responses.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_core_registry_state::{ApiError, Code, Unrestricted, api};
use chronik_core_security::access::Access;
use chronik_core_security::identity::Identity;
use chronik_core_web::credentials::Credentials;
use chronik_core_web::http::{ClientInfo, Limits, Request, Response, Server, Site, Workload};
use chronik_core_web::{Authenticator, SubjectAcls};
use chronik_net::acceptor::BoundListener;
use chronik_net::rt::clock;
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderValue, ORIGIN, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS};
use serde_json::json;

use crate::requests::Call;
use crate::{Registry, starting};

/// The port serves this many times the connections of the console, because every producer and consumer may open one.
pub const CONNECTIONS_FACTOR: usize = 4;

/// The head has room for a bearer token.
const LIMITS: Limits = Limits {
    head_bytes: 32 << 10,
    body_bytes: 2 << 20,
    workers: 16,
    keeps_alive: true,
    niceness: 0,
    connections_factor: CONNECTIONS_FACTOR,
    accepts_chunks: true,
};

/// The media types of requests. The first is that of responses.
const MEDIA_TYPES: [&str; 4] = [
    "application/vnd.schemaregistry.v1+json",
    "application/vnd.schemaregistry+json",
    "application/json",
    "application/octet-stream",
];

/// Size up to which a schema is served on the port's own thread.
const INLINE_BYTES_MAX: usize = 16 << 10;

struct RegistrySite {
    registry: Arc<Registry>,
    authenticator: Box<dyn Authenticator>,
    requires_login: bool,
}

/// Starts serving on a bound port. Until the registry is attached to its node, every request gets 503.
///
/// # Errors
/// If the thread or its event loop cannot be created.
pub fn serve(
    listener: BoundListener,
    registry: Arc<Registry>,
    authenticator: Box<dyn Authenticator>,
    requires_login: bool,
) -> io::Result<Server> {
    let has_tls = authenticator.tls().is_some();
    tracing::info!(
        "the schema registry is at {}://{}",
        if has_tls { "https" } else { "http" },
        listener.address()
    );
    if requires_login && !has_tls && !listener.address().ip().is_loopback() {
        tracing::warn!("the schema registry accepts passwords without encryption; set tls.registry = true");
    }
    Server::start(listener, Arc::new(RegistrySite { registry, authenticator, requires_login }))
}

fn parse(request: &Request) -> Result<api::Request<'_>, ApiError> {
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
    api::Request::new(request.method().as_str(), target, request.body())
}

fn check_media_type(request: &Request) -> Result<(), ApiError> {
    let Some(value) = request.headers().get(CONTENT_TYPE).filter(|_| !request.body().is_empty()) else {
        return Ok(());
    };
    let media_type = value.to_str().unwrap_or_default().split([';', ',']).next().unwrap_or_default().trim();
    match MEDIA_TYPES.iter().any(|known| known.eq_ignore_ascii_case(media_type)) {
        true => Ok(()),
        false => Err(Code::UnsupportedMediaType.error("Send the header Content-Type: application/json")),
    }
}

impl RegistrySite {
    fn handle(&self, request: &Request, client: &ClientInfo) -> Result<String, ApiError> {
        let follower = self.registry.follower.get().ok_or_else(starting)?;
        let (security, users) =
            (self.authenticator.security(), follower.log.snapshot.load().security.clone());
        let identity = match Credentials::from_headers(request.headers()) {
            _ if !self.requires_login => Some(Identity::anonymous()),
            Some(credentials) => self.authenticator.authenticate(&credentials, client.address, &users),
            None => self.authenticator.certificate_identity(client),
        };
        let identity = identity.ok_or_else(|| {
            Code::Unauthenticated.error(
                "Authenticate as a user of the cluster, with a password, a token or a client certificate",
            )
        })?;
        // Clients retry this status on another node, but not 403 (core/docs/safety.md, rule 30).
        if security.rejects(&identity, client.address, clock::boottime_ms) {
            return Err(
                Code::Unavailable.error("This node may have missed changes to the user's permissions")
            );
        }
        check_media_type(request)?;
        let permissions =
            &SubjectAcls::new(Access::new(security, &users, &identity, client.address, "schema registry"));
        let is_from_browser = request.headers().contains_key(ORIGIN);
        let plan = self.registry.execute(&Call {
            follower,
            request: &parse(request)?,
            permissions,
            is_from_browser,
        })?;
        if let Some(change) = &plan.change {
            security.audit.log_change(&identity.principal, client.address, &change.summary);
        }
        Ok(plan.body)
    }

    fn response(&self, status: u16, body: String) -> Response {
        self.registry.responses[usize::from(status >= 400) + usize::from(status >= 500)]
            .fetch_add(1, Ordering::Relaxed);
        let mut response = Response::new(body.into());
        *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPES[0]));
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        if status == 401 {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"chronik\""));
        }
        response
    }

    fn error_response(&self, status: u16, code: u16, message: &str) -> Response {
        self.response(status, json!({ "error_code": code, "message": message }).to_string())
    }

    /// Returns `None` if the request may have to wait for another node.
    fn workload_without_waiting(&self, request: &Request) -> Option<Workload> {
        let (follower, request) = (self.registry.follower.get()?, &parse(request).ok()?);
        let state = follower.sufficient_state(request)?;
        let is_small = |id| state.schemas(id).iter().all(|schema| schema.content.bytes() <= INLINE_BYTES_MAX);
        if self.requires_login || request.has_format() || !request.immutable_id().is_some_and(is_small) {
            return Some(Workload::Ordinary);
        }
        let plan = Call { follower, request, permissions: &Unrestricted, is_from_browser: false }
            .plan(&state)
            .ok()?;
        Some(Workload::Done(self.response(200, plan.body)))
    }
}

impl Site for RegistrySite {
    fn limits(&self) -> Limits {
        LIMITS
    }

    fn tls(&self) -> Option<Arc<rustls::ServerConfig>> {
        self.authenticator.tls()
    }

    fn workload(&self, request: &Request) -> Workload {
        self.workload_without_waiting(request).unwrap_or(Workload::Slow)
    }

    fn respond(&self, request: &Request, client: &ClientInfo) -> Response {
        match self.handle(request, client) {
            Ok(body) => self.response(200, body),
            Err(error) => self.error_response(error.code.status(), error.code as u16, &error.message),
        }
    }

    fn reject(&self, status: u16, reason: &str) -> Response {
        self.error_response(status, status, reason)
    }
}
