//! Access control of the admin endpoint. `/health` is always open. Access to other paths depends on the
//! node's configuration:
//!
//! ```text
//! plain HTTP, no [authorization]  open
//! plain HTTP, [authorization]     needs DESCRIBE on the cluster; unauthenticated clients are User:ANONYMOUS
//! HTTPS                           needs a certificate, password or bearer token, and DESCRIBE if ACLs are on
//! ```
//! Runs on the endpoint's threads. Passwords and ACLs are those of the Kafka listeners (`crate::security`), taken
//! from this node's latest metadata. The console and the schema registry each have an instance of their own.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use chronik_core_web::Authenticator;
use chronik_core_web::credentials::Credentials;
use chronik_core_web::http::ClientInfo;
use chronik_net::rt::clock;
use chronik_security::acl::Operation;
use chronik_security::sasl::{AuthenticationError, Exchange, Login, Mechanism, PasswordCheck, Step};
use chronik_security::tls::{MappingRules, PeerIdentity, ServerIdentity, expires_at_s, principal};

use super::request::{GetRequest, Response};
use crate::conditions::STALE_ACLS;
use crate::metadata::security::SecurityState;
use crate::security::NodeSecurity;
use crate::security::access::Access;
use crate::security::identity::Identity;
use crate::security::verifiers::CredentialSource;

/// The endpoint's name in the audit log.
const AUDIT_LOG_NAME: &str = "admin endpoint";

/// Minimum delay before the response to a failed authentication, measured from the request. The delay slows
/// down password guessing, and keeps the response time from revealing why authentication failed.
const FAILURE_DELAY: Duration = Duration::from_millis(100);

/// The security settings of the endpoint. The default is plain HTTP without authentication.
#[derive(Default)]
pub struct EndpointSecurity {
    /// The node's authentication and authorization settings.
    pub(super) security: Arc<NodeSecurity>,
    /// The endpoint's TLS certificate and key, or `None` for plain HTTP.
    pub(super) identity: Option<Arc<ArcSwap<ServerIdentity>>>,
    /// The TLS identity that the node presents on peer connections.
    pub(super) peer_identity: Option<Arc<ArcSwap<PeerIdentity>>>,
    /// The certificates of the other HTTP ports, whose expiry the admin endpoint reports.
    pub(super) other_identities: Vec<(&'static str, Arc<ArcSwap<ServerIdentity>>)>,
    /// The name of the port in the audit log; `None` for the admin endpoint.
    name: Option<&'static str>,
    /// Lock that allows only one password verification at a time. A verification takes milliseconds of CPU
    /// time away from the shards.
    password_check_lock: Mutex<()>,
}

impl std::fmt::Debug for EndpointSecurity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Protection({})", if self.identity.is_some() { "HTTPS" } else { "HTTP" })
    }
}

impl EndpointSecurity {
    /// Creates the settings. The endpoint uses HTTPS if `identity` is set. `peer_identity` is used only to report
    /// certificate expiry.
    #[must_use]
    pub fn new(
        security: Arc<NodeSecurity>,
        identity: Option<Arc<ArcSwap<ServerIdentity>>>,
        peer_identity: Option<Arc<ArcSwap<PeerIdentity>>>,
    ) -> Self {
        Self { security, identity, peer_identity, ..Self::default() }
    }

    /// Returns the settings of another HTTP port, which uses HTTPS if `identity` is set.
    pub(crate) fn add_port(
        &mut self,
        name: &'static str,
        identity: Option<Arc<ArcSwap<ServerIdentity>>>,
    ) -> Self {
        self.other_identities.extend(identity.clone().map(|identity| (name, identity)));
        Self { name: Some(name), ..Self::new(self.security.clone(), identity, None) }
    }

    /// Whether authentication is on.
    pub(super) fn is_enabled(&self) -> bool {
        self.identity.is_some() || self.security.authorization.is_some()
    }

    /// Whether passwords are accepted over plain HTTP.
    pub(super) fn accepts_plaintext_passwords(&self) -> bool {
        self.is_enabled() && self.identity.is_none()
    }

    /// Authenticates and authorizes a request. `state` is the latest known security state.
    ///
    /// # Errors
    /// The error response to send.
    pub(super) fn authorize_request(
        &self,
        request: &GetRequest,
        client: &ClientInfo,
        state: &SecurityState,
    ) -> Result<(), Response> {
        if !self.is_enabled() {
            return Ok(());
        }
        let authenticated = match (request.credentials(), &client.certificates) {
            (Some(credentials), _) => {
                let rejected = || Response::error(401, "invalid password or token, or unknown user");
                Some(self.authenticate(credentials, client.address, state).ok_or_else(rejected)?)
            }
            (None, Some(_)) => Self::authenticate_certificate(client),
            (None, None) => None,
        };
        let is_anonymous = authenticated.is_none();
        if is_anonymous && self.identity.is_some() {
            return Err(Response::error(
                401,
                "present a client certificate, or authenticate as a user of the cluster",
            ));
        }
        let identity = authenticated.unwrap_or_else(Identity::anonymous);
        let access = Access::new(&self.security, state, &identity, client.address, AUDIT_LOG_NAME);
        match access.is_authorized_on_cluster(Operation::Describe) {
            true => Ok(()),
            false if self.security.has_stale_acls(clock::boottime_ms) => {
                Err(Response::error(403, STALE_ACLS))
            }
            false if is_anonymous => {
                Err(Response::error(401, "authenticate as a user with DESCRIBE permission on the cluster"))
            }
            false => {
                let reason =
                    format!("{} does not have DESCRIBE permission on the cluster", identity.principal);
                Err(Response::error(403, &reason))
            }
        }
    }

    /// Returns the identity of the client certificate, if it is unexpired and maps to a principal.
    fn authenticate_certificate(client: &ClientInfo) -> Option<Arc<Identity>> {
        let chain = client.certificates.as_deref()?;
        // Check the expiry again, because the certificate of a resumed TLS session was validated only when
        // the session began.
        let is_expired =
            expires_at_s(chain.first()?).is_none_or(|expiry_s| expiry_s <= clock::wall_ms() / 1_000);
        // The principal is the certificate's full subject. The mapping rules of the Kafka listeners are not
        // applied, because they are written for certificates from the listeners' CAs.
        let principal = principal(Some(chain), &MappingRules::default()).filter(|_| !is_expired)?;
        Some(Identity::of_certificate(principal, None))
    }

    fn authenticate_token(&self, token: &str) -> Result<Login, AuthenticationError> {
        let keys = self.security.bearer.as_ref().ok_or(AuthenticationError::NoTokens)?;
        Ok(keys.check(token, clock::wall_ms().unsigned_abs())?)
    }

    fn authenticate_password(
        &self,
        token: &[u8],
        state: &SecurityState,
    ) -> Result<Login, AuthenticationError> {
        let credential_source = CredentialSource { security: &self.security, state };
        match Exchange::new(Mechanism::Plain).step(token, &credential_source, 0) {
            Step::CheckPassword(check) => self.check_password(check),
            Step::Refused(reason) => Err(reason),
            Step::Done { .. } | Step::Continue(_) => Err(AuthenticationError::Over),
        }
    }

    fn check_password(&self, check: PasswordCheck) -> Result<Login, AuthenticationError> {
        let password_cache = &self.security.passwords;
        if let Some(login) = check.cached(password_cache) {
            return Ok(login);
        }
        // The number of waiters is bounded by the endpoint's thread limit.
        let _guard = self.password_check_lock.lock().unwrap_or_else(PoisonError::into_inner);
        check.run(password_cache)
    }
}

impl Authenticator for EndpointSecurity {
    fn tls(&self) -> Option<Arc<rustls::ServerConfig>> {
        self.identity.as_ref().map(|identity| identity.load().config.clone())
    }

    fn security(&self) -> &NodeSecurity {
        &self.security
    }

    fn accepts_tokens(&self) -> bool {
        self.security.bearer.is_some()
    }

    fn certificate_identity(&self, client: &ClientInfo) -> Option<Arc<Identity>> {
        let (identity, chain) = (Self::authenticate_certificate(client)?, client.certificates.as_deref());
        let mut listeners =
            self.security.gates.values().filter(|listener_security| !listener_security.protocol.has_sasl());
        listeners
            .all(|listener_security| {
                principal(chain, &listener_security.mapping).as_ref() == Some(&identity.principal)
            })
            .then_some(identity)
    }

    fn authenticate(
        &self,
        credentials: &Credentials,
        from: IpAddr,
        state: &SecurityState,
    ) -> Option<Arc<Identity>> {
        let received_at = Instant::now();
        let audit = &self.security.audit;
        let (mechanism, login_result) = match credentials {
            Credentials::Password(token) => (Mechanism::Plain, self.authenticate_password(token, state)),
            Credentials::Token(token) => (Mechanism::OauthBearer, self.authenticate_token(token)),
        };
        audit.counts.http_logins.count(login_result.is_ok());
        match login_result {
            Ok(login) => Some(Identity::of_login(&login, mechanism, login.expires_at_ms)),
            Err(reason) => {
                audit.log_failed_authentication(from, self.name.unwrap_or(AUDIT_LOG_NAME), &reason);
                thread::sleep(FAILURE_DELAY.saturating_sub(received_at.elapsed()));
                None
            }
        }
    }
}
