//! The state of one request for a page: its parameters, its Kafka client, and the warnings that it collects.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chronik_core_cli::cluster::Failure;
use chronik_core_security::access::Access;
use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::brokers::Brokers;
use chronik_net_client::error::error_text;
use chronik_net_codec::{ErrorCode, StrBytes};
use maud::{Markup, html};

use super::login::User;
use super::params::Params;
use super::records::SearchLimiter;
use super::tunnel::NodeTunnel;
use super::{NodeHandle, State, SubjectAcls};

/// Time within which the requests of a page must complete.
pub(super) const PAGE_TIME_LIMIT: Duration = Duration::from_secs(8);
/// Time within which a change must complete.
const CHANGE_TIME_LIMIT: Duration = Duration::from_secs(20);
/// The timeout that a change's request carries, which ends first so that the broker's error is shown.
pub(super) const CHANGE_TIMEOUT_MS: i32 = 15_000;

/// The reason why a page or a change has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PageError {
    /// The HTTP status.
    pub(super) status: u16,
    pub(super) text: String,
}

impl PageError {
    pub(super) fn new(status: u16, text: impl Into<String>) -> Self {
        Self { status, text: text.into() }
    }

    /// Converts a Kafka error code other than 0.
    pub(super) fn check(code: i16, message: Option<&StrBytes>) -> Result<(), Self> {
        let status = match ErrorCode::from_code(code) {
            Some(ErrorCode::None) => return Ok(()),
            Some(ErrorCode::UnknownTopicOrPartition | ErrorCode::GroupIdNotFound) => 404,
            Some(error) if is_authorization_error(error.name()) => 403,
            Some(error) if error.retriable() => 503,
            _ => 400,
        };
        Err(Self::new(status, error_text(code, message)))
    }
}

fn is_authorization_error(error: &str) -> bool {
    error.contains("_AUTHORIZATION_FAILED")
}

impl From<chronik_net_client::Error> for PageError {
    fn from(error: chronik_net_client::Error) -> Self {
        let text = error.to_string();
        Self::new(if is_authorization_error(&text) { 403 } else { 503 }, text)
    }
}

impl From<Failure> for PageError {
    fn from(failure: Failure) -> Self {
        let text = failure.to_string();
        Self::new(if is_authorization_error(&text) { 403 } else { 400 }, text)
    }
}

/// A change. Returns the address of the page that shows its result.
pub(super) type Action = fn(&mut PageRequest<'_>) -> Result<String, PageError>;

/// One request for a page.
pub(super) struct PageRequest<'a> {
    pub(super) params: Params,
    /// The topic in the page's path, if any.
    pub(super) topic: &'a str,
    /// A Kafka client that acts as the user.
    pub(super) brokers: Brokers,
    pub(super) tunnel: Arc<NodeTunnel>,
    pub(super) searches: &'a SearchLimiter,
    /// The token for the page's forms.
    pub(super) token: String,
    pub(super) is_read_only: bool,
    /// Sentences that say what is missing from the page.
    pub(super) warnings: BTreeSet<String>,
    /// Whether the console's node has failed to catch up with the active controller.
    pub(super) is_outdated: bool,
    /// The reason why the page's form has failed. The rest of the page is still shown.
    pub(super) failure: Option<PageError>,
    /// The name and content of a file that is sent instead of the page.
    pub(super) download: Option<(String, Vec<u8>)>,
    pub(super) subject_acls: SubjectAcls,
    /// Whether a form may set a password, by the rule for Kafka clients.
    pub(super) accepts_passwords: bool,
}

impl<'a> PageRequest<'a> {
    pub(super) fn new(
        state: &'a State,
        node: &Arc<NodeHandle>,
        user: &User,
        client_ip: IpAddr,
        params: Params,
        topic: &'a str,
    ) -> Self {
        let tunnel = Arc::new(NodeTunnel {
            node: node.clone(),
            user: user.identity.principal.name().to_owned(),
            client_ip,
            throttles: state.throttles.clone(),
            deadline: Mutex::new(Instant::now() + PAGE_TIME_LIMIT),
            unresponsive_nodes: Mutex::default(),
        });
        let security = state.authenticator.security();
        let access =
            Access::new(security, &node.snapshot.load().security, &user.identity, client_ip, "console");
        Self {
            params,
            topic,
            brokers: Brokers::new(ConnectionSettings::tunnelled(tunnel.clone())),
            tunnel,
            searches: &state.searches,
            token: state.sessions.token(&user.token_subject()),
            is_read_only: state.config.is_read_only,
            warnings: BTreeSet::new(),
            is_outdated: false,
            failure: None,
            download: None,
            subject_acls: SubjectAcls::new(access),
            accepts_passwords: state.authenticator.tls().is_some()
                || client_ip.to_canonical().is_loopback()
                || security.sets_users_without_tls,
        }
    }

    /// Carries out a change, and leaves time to show a page afterwards.
    pub(super) fn run_action(&mut self, action: Action) -> Result<String, PageError> {
        self.tunnel.set_timeout(CHANGE_TIME_LIMIT);
        let result = action(self);
        self.tunnel.set_timeout(PAGE_TIME_LIMIT);
        result
    }

    /// Returns a form that posts its fields to `action`, or to the current page if that is empty. A read-only
    /// console shows no such form.
    pub(super) fn form(&self, action: &str, fields: &Markup) -> Markup {
        html! {
            @if self.is_read_only {
                p.muted { (super::layout::READ_ONLY_NOTICE) }
            } @else {
                form.fields method="post" action=[Some(action).filter(|action| !action.is_empty())] {
                    input type="hidden" name="token" value=(self.token);
                    (fields)
                }
            }
        }
    }

    /// Checks that the user has typed the name of the thing to delete.
    pub(super) fn check_confirmation(&self, name: &str) -> Result<(), PageError> {
        match self.params.get("confirm").trim() == name.trim() {
            true => Ok(()),
            false => Err(PageError::new(
                400,
                format!("Nothing was deleted. To confirm, type the name exactly: {name}"),
            )),
        }
    }
}
