//! The web console: pages that are rendered on the server, on a port of their own (core/docs/console.md).
//!
//! ```text
//! request ─▶ guard.rs (Host, Origin) ─▶ login.rs (user) ─▶ pages/ ─▶ queries.rs ─▶ tunnel.rs ─▶ a shard's dispatch
//! ```
//! Runs on the worker threads of an HTTP [`Server`], at a lower priority than the shards. `layout.rs`,
//! `format.rs` and `charts.rs` build the HTML, `records/` reads records, and `sessions.rs` remembers logins.
//! [`http`] also serves the admin endpoint, and [`activity`] samples what the charts show. The node provides a
//! [`Relay`] and an [`Authenticator`].
//!
//! Invariants:
//! - A page learns about the cluster, and changes it, only through Kafka requests in the name of the user. The
//!   console has no authorization rules, and opens no network connection. Schemas come from the node's
//!   registry, with that registry's rules.
//! - Text from outside reaches a page only through `maud`, which escapes it.
//! - GET changes nothing. Every page has a deadline.

#![warn(unreachable_pub)]

pub mod activity;
mod charts;
pub mod credentials;
mod diff;
mod format;
mod guard;
pub mod http;
mod layout;
mod login;
mod page_request;
mod pages;
mod params;
mod queries;
mod records;
pub mod relay;
mod schemas;
mod sessions;
mod sub_path;
mod tunnel;

use std::io;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use chronik_core_config::server::console::ConsoleConfig;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_net::acceptor::BoundListener;
use hyper::Method;
use rustls::ServerConfig;

use self::layout::{Page, PageChrome};
pub use self::login::Authenticator;
use self::login::User;
use self::page_request::{PageError, PageRequest};
use self::params::Params;
use self::records::SearchLimiter;
use self::relay::Relay;
pub use self::schemas::{SchemaSource, SubjectAcls};
use self::sessions::Sessions;
use self::tunnel::Throttles;
use crate::http::{ClientInfo, Limits, Request, Response, Server, Site};

/// The head has room for a bearer token, or for the position of a search in a thousand partitions.
const LIMITS: Limits = Limits {
    head_bytes: 60 << 10,
    body_bytes: 1 << 20,
    workers: 16,
    keeps_alive: true,
    niceness: 10,
    connections_factor: 1,
    accepts_chunks: false,
};

/// The files that pages refer to: path, media type and content.
const ASSETS: [(&str, &str, &str); 3] = [
    ("/assets/console.css", "text/css; charset=utf-8", include_str!("assets/console.css")),
    ("/assets/console.js", "text/javascript; charset=utf-8", include_str!("assets/console.js")),
    ("/assets/icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
];

/// The parts of a running node that the console needs to send Kafka requests.
pub struct NodeHandle {
    /// The shard that takes the console's requests.
    pub shard: Box<dyn Relay>,
    /// The published metadata, from which passwords are verified.
    pub snapshot: Arc<ArcSwap<Snapshot>>,
    /// The name of the Kafka listener whose addresses the pages show.
    pub listener: String,
    /// The node's schema registry.
    pub schemas: Arc<dyn SchemaSource>,
}

/// The running console. Dropping it closes the port.
pub struct Console {
    state: Arc<State>,
    url: String,
    _server: Server,
}

impl Console {
    /// Starts serving on a bound port. Until [`Console::attach_node`] is called, every page says that the node is starting.
    ///
    /// # Errors
    /// If the thread or its event loop cannot be created.
    pub fn start(
        listener: BoundListener,
        config: ConsoleConfig,
        authenticator: Box<dyn Authenticator>,
    ) -> io::Result<Self> {
        let url = format!(
            "{}://{}{}",
            if authenticator.tls().is_some() { "https" } else { "http" },
            listener.address(),
            config.path
        );
        let state = Arc::new(State {
            config,
            authenticator,
            node: OnceLock::new(),
            sessions: Sessions::default(),
            searches: SearchLimiter::default(),
            throttles: Arc::default(),
        });
        Ok(Self { _server: Server::start(listener, state.clone())?, state, url })
    }

    /// Starts showing the cluster, and logs the console's address.
    pub fn attach_node(&self, node: NodeHandle) {
        self.state.node.get_or_init(|| Arc::new(node));
        tracing::info!("open the console at {}", self.url);
    }
}

/// The state that the console's threads share.
struct State {
    config: ConsoleConfig,
    authenticator: Box<dyn Authenticator>,
    /// Empty until the node accepts clients.
    node: OnceLock<Arc<NodeHandle>>,
    sessions: Sessions,
    searches: SearchLimiter,
    throttles: Arc<Throttles>,
}

impl Site for State {
    fn limits(&self) -> Limits {
        LIMITS
    }

    fn tls(&self) -> Option<Arc<ServerConfig>> {
        self.authenticator.tls()
    }

    fn respond(&self, request: &Request, client: &ClientInfo) -> Response {
        match self.try_respond(&sub_path::remove(&self.config.path, request), client) {
            Ok(response) => sub_path::add(&self.config.path, response),
            Err(error) => self.reject(error.status, &error.text),
        }
    }

    fn reject(&self, status: u16, reason: &str) -> Response {
        let page = layout::bare_page("Error", &layout::error_content(&PageError::new(status, reason)));
        sub_path::add(&self.config.path, guard::html(status, page))
    }
}

impl State {
    fn try_respond(&self, request: &Request, client: &ClientInfo) -> Result<Response, PageError> {
        guard::check(request, &self.config.hosts)?;
        let (path, is_post) = (request.uri().path(), request.method() == Method::POST);
        if let Some((_, media_type, content)) = ASSETS.iter().find(|asset| asset.0 == path && !is_post) {
            return Ok(guard::response(200, media_type, *content));
        }
        let node = self
            .node
            .get()
            .ok_or_else(|| PageError::new(503, "The node is starting. Reload in a moment."))?;
        let params = Params::from_request(request);
        if path == login::PATH {
            return self.login_page(request, client, node, &params);
        }
        let Some(user) = self.identify_user(request, client, node)? else {
            return Ok(login::redirect_to_login(request));
        };
        if is_post {
            self.sessions.check_token(&user.token_subject(), params.get("token"))?;
            if path == "/logout" {
                return Ok(self.log_out(request, &user, node));
            }
        }
        Ok(self.handle_page(request, client, node, &user, params))
    }

    /// Carries out the action of a POST, or renders a page. If an action fails, its page is shown again with the
    /// reason and with the values that the user has entered.
    fn handle_page(
        &self,
        request: &Request,
        client: &ClientInfo,
        node: &Arc<NodeHandle>,
        user: &User,
        params: Params,
    ) -> Response {
        let route = pages::route(request.uri().path());
        let mut page_request = PageRequest::new(self, node, user, client.address, params, route.topic);
        let mut failure = None;
        if request.method() == Method::POST {
            let action_result = match route.action {
                None => Err(PageError::new(405, "This page has no form.")),
                Some(_) if self.config.is_read_only => Err(PageError::new(403, layout::READ_ONLY_NOTICE)),
                Some(action) => page_request.run_action(action),
            };
            match action_result {
                Ok(location) => return guard::redirect(&location),
                Err(error) => failure = Some(error),
            }
        }
        page_request.check_metadata();
        let page = (route.page)(&mut page_request).unwrap_or_else(|error| {
            page_request.failure = Some(error);
            Page::failed()
        });
        if let Some((name, content)) = page_request.download {
            return guard::download(&name, content);
        }
        let failure = failure.or(page_request.failure);
        let chrome = PageChrome {
            section: route.section,
            user,
            token: &page_request.token,
            node: node.snapshot.load().node.0,
            is_read_only: self.config.is_read_only,
            warnings: &page_request.warnings,
            failure: failure.as_ref(),
        };
        guard::html(failure.as_ref().map_or(200, |error| error.status), chrome.render(&page))
    }
}
