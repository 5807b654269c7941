//! Identifies the user of a request, and serves the login form.
//!
//! On a node that authenticates no Kafka client, everyone is `User:ANONYMOUS`. Otherwise the user is identified by a
//! session cookie, an `Authorization` header or a client certificate, in this order. Passwords, tokens and
//! certificates are verified as for the admin endpoint.

use std::net::IpAddr;
use std::sync::Arc;

use chronik_core_metadata::security::SecurityState;
use chronik_core_security::NodeSecurity;
use chronik_core_security::identity::Identity;
use chronik_net::rt::clock;
use hyper::Method;
use hyper::header::{COOKIE, HeaderValue, ORIGIN, SET_COOKIE};
use maud::html;

use super::page_request::PageError;
use super::params::{Params, link};
use super::{NodeHandle, State, guard, layout};
use crate::credentials::Credentials;
use crate::http::{ClientInfo, Request, Response};

/// The path of the login form, which is also the subject of that form's token.
pub(super) const PATH: &str = "/login";

const INVALID_CREDENTIALS_TEXT: &str = "The user name, password or token is not valid.";

/// The node's TLS settings for an HTTP port, and its checks of credentials.
pub trait Authenticator: Send + Sync {
    /// Returns the TLS configuration for a new connection, or `None` for plain HTTP.
    fn tls(&self) -> Option<Arc<rustls::ServerConfig>>;

    /// Returns the node's authorization settings and audit log.
    fn security(&self) -> &NodeSecurity;

    /// Returns whether the node can verify OAuth bearer tokens.
    fn accepts_tokens(&self) -> bool;

    /// Returns the identity of the client certificate, unless a Kafka listener would give that certificate another
    /// name. The ACLs for that name would not apply to the certificate's subject.
    fn certificate_identity(&self, client: &ClientInfo) -> Option<Arc<Identity>>;

    /// Verifies credentials. A failure is logged and delayed.
    fn authenticate(
        &self,
        credentials: &Credentials,
        from: IpAddr,
        state: &SecurityState,
    ) -> Option<Arc<Identity>>;
}

/// The user of a request.
pub(super) struct User {
    pub(super) identity: Arc<Identity>,
    /// The id of the session, if the user has logged in with the form.
    pub(super) session: Option<String>,
}

impl User {
    /// Returns the text to which the user's form tokens are bound.
    pub(super) fn token_subject(&self) -> String {
        format!("form {} {}", self.session.as_deref().unwrap_or_default(), self.identity.principal)
    }
}

/// Redirects to the login form, which returns to the requested page afterwards.
pub(super) fn redirect_to_login(request: &Request) -> Response {
    let target = request.uri().path_and_query().filter(|target| target.path() != "/logout");
    guard::redirect(&link(PATH, &[("next", target.map_or("/", |target| target.as_str()))]))
}

impl State {
    /// Returns the user, or `None` if a login is required.
    pub(super) fn identify_user(
        &self,
        request: &Request,
        client: &ClientInfo,
        node: &NodeHandle,
    ) -> Result<Option<User>, PageError> {
        let without_session = |identity| User { identity, session: None };
        if !self.config.requires_login {
            return Ok(Some(without_session(Identity::anonymous())));
        }
        let (security, name) = (node.snapshot.load().security.clone(), cookie_name(node));
        let lines = request
            .headers()
            .get_all(COOKIE)
            .iter()
            .filter_map(|line| std::str::from_utf8(line.as_bytes()).ok());
        let cookies =
            lines.flat_map(|line| line.split(';')).filter_map(|cookie| cookie.trim().split_once('='));
        for (_, id) in cookies.filter(|(key, _)| *key == name) {
            if let Some(identity) = self.sessions.resume(id, &security, now_ms()) {
                return Ok(Some(User { identity, session: Some(id.to_owned()) }));
            }
        }
        let Some(credentials) = Credentials::from_headers(request.headers()) else {
            return Ok(self.authenticator.certificate_identity(client).map(without_session));
        };
        let identity = self.authenticator.authenticate(&credentials, client.address, &security);
        identity.map(without_session).map(Some).ok_or_else(|| PageError::new(403, INVALID_CREDENTIALS_TEXT))
    }

    /// Shows the login form, or starts a session for the credentials in it.
    pub(super) fn login_page(
        &self,
        request: &Request,
        client: &ClientInfo,
        node: &NodeHandle,
        params: &Params,
    ) -> Result<Response, PageError> {
        if !self.config.requires_login {
            return Ok(guard::redirect("/"));
        }
        let is_post = request.method() == Method::POST;
        if is_post {
            self.sessions.check_token(PATH, params.get("token"))?;
            let credentials = match params.get("bearer").trim() {
                "" => Credentials::password(params.get("user").as_bytes(), params.get("password").as_bytes()),
                token => Credentials::Token(token.to_owned()),
            };
            let security = node.snapshot.load().security.clone();
            if let Some(identity) = self.authenticator.authenticate(&credentials, client.address, &security) {
                let id = self.sessions.start(identity, now_ms());
                return Ok(with_cookie(guard::redirect(params.get("next")), request, node, &id));
            }
        }
        let form = html! {
            h1 { "Log in" }
            p.muted { "Use your account of the cluster. The console shows what your ACLs allow." }
            @if is_post { p.banner.bad role="alert" { (INVALID_CREDENTIALS_TEXT) } }
            form.fields method="post" action=(PATH) {
                input type="hidden" name="token" value=(self.sessions.token(PATH));
                input type="hidden" name="next" value=(params.get("next"));
                label { "User name" input name="user" value=(params.get("user")) autocomplete="username" autofocus; }
                label { "Password" input type="password" name="password" autocomplete="current-password"; }
                @if self.authenticator.accepts_tokens() {
                    label { "Or an OAuth bearer token" input type="password" name="bearer" autocomplete="off"; }
                }
                button.primary { "Log in" }
            }
        };
        Ok(guard::html(if is_post { 403 } else { 200 }, layout::bare_page("Log in", &form)))
    }

    pub(super) fn log_out(&self, request: &Request, user: &User, node: &NodeHandle) -> Response {
        user.session.iter().for_each(|id| self.sessions.end(id));
        with_cookie(guard::redirect(PATH), request, node, "; Max-Age=0")
    }
}

/// Sets the session cookie. The request's origin shows whether the browser uses HTTPS, also through a proxy. A
/// hidden origin is accepted only with `Sec-Fetch-Site`, which browsers send only to secure sites.
fn with_cookie(mut response: Response, request: &Request, node: &NodeHandle, value: &str) -> Response {
    let is_https =
        request.headers().get(ORIGIN).is_some_and(|origin| !origin.as_bytes().starts_with(b"http://"));
    let secure = if is_https { "; Secure" } else { "" };
    let cookie = format!("{}={value}; Path=/; HttpOnly; SameSite=Strict{secure}", cookie_name(node));
    response.headers_mut().extend(HeaderValue::from_str(&cookie).map(|cookie| (SET_COOKIE, cookie)));
    response
}

/// Browsers share cookies between the ports of a host, so each node has its own.
fn cookie_name(node: &NodeHandle) -> String {
    format!("chronik_session_{}", node.snapshot.load().node.0)
}

fn now_ms() -> u64 {
    clock::wall_ms().unsigned_abs()
}
