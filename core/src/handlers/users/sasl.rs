//! SaslHandshake and SaslAuthenticate: client authentication.
//!
//! Runs on the connection's shard, before any other decoding. `security::authentication` decides how each frame is
//! treated.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use chronik_net::codec::messages::{SaslAuthenticateResponse, SaslHandshakeResponse};
use chronik_net::codec::{
    ErrorCode, Request, RequestHeader, Response, ResponseFrame, decode_request, encode_response,
};
use chronik_net::rt::clock;
use chronik_net::rt::executor::sleep;
use chronik_security::sasl::{AuthenticationError, Mechanism, PasswordCheck};
use kafka_protocol::protocol::StrBytes;

use crate::handlers::context::{Connection, HandlerContext};
use crate::handlers::dispatch::{DispatchResult, Outcome, frame};
use crate::metadata::security::SecurityState;
use crate::security::authentication::{FrameAction, Pending, SaslProgress};
use crate::security::verifiers::CredentialSource;

/// `connection.failed.authentication.delay.ms`: the time from receiving an invalid token to sending the error
/// response.
const FAILURE_DELAY_MS: u64 = 100;

/// Reason for closing a connection whose client would be authorized with ACLs that may be stale.
pub(crate) const STALE_ACLS_REASON: &str = "this node may have missed changes to the client's permissions";

/// First SaslAuthenticate version that returns the session lifetime.
const SESSION_LIFETIME_MIN_VERSION: i16 = 1;

/// Handles a frame that is part of authentication, or a request that is not allowed before authentication.
///
/// # Errors
/// Returns the frame unchanged if it is a regular request to be served.
pub(crate) fn handle_frame(
    context: &Rc<HandlerContext>,
    connection: &mut Connection,
    request_frame: BytesMut,
) -> Result<DispatchResult, BytesMut> {
    let snapshot = context.router.snapshot();
    let key = request_frame.first_chunk::<2>().map(|key| i16::from_be_bytes(*key));
    match connection.client.classify_frame(key, &snapshot.security, wall_ms()) {
        FrameAction::Serve if has_stale_acls(context, connection) => {
            return Ok(DispatchResult::Ended(Outcome::Reject(STALE_ACLS_REASON)));
        }
        FrameAction::Serve | FrameAction::Versions => return Err(request_frame),
        FrameAction::Close(reason) => return Ok(reject(context, connection, &reason)),
        FrameAction::Token => {
            return Ok(authenticate(context, connection, &snapshot.security, &request_frame, None));
        }
        FrameAction::Handshake | FrameAction::Authenticate => {}
    }
    let (header, request) = match decode_request(request_frame) {
        Ok(decoded) => decoded,
        Err(error) => return Ok(reject(context, connection, &error)),
    };
    Ok(match request {
        Request::SaslHandshake(request) => handshake(connection, &header, &request.mechanism),
        Request::SaslAuthenticate(request) => {
            authenticate(context, connection, &snapshot.security, &request.auth_bytes, Some(header))
        }
        _ => DispatchResult::Ended(Outcome::Close),
    })
}

/// Handles a SaslHandshake request.
fn handshake(connection: &mut Connection, header: &RequestHeader, mechanism: &str) -> DispatchResult {
    let is_authenticated = !connection.client.is_unauthenticated();
    let (error, mechanisms) =
        connection.client.handle_sasl_handshake(mechanism, header.api_version, wall_ms());
    let response = SaslHandshakeResponse::default()
        .with_error_code(error.code())
        .with_mechanisms(mechanisms.into_iter().map(StrBytes::from_static_str).collect());
    let outcome = frame(encode_response(header, Response::SaslHandshake(response)));
    DispatchResult::Ended(if error == ErrorCode::None || is_authenticated {
        outcome
    } else {
        outcome.then_close("unsupported SASL mechanism")
    })
}

/// Processes a SASL token. The token comes from a SaslAuthenticate request if `header` is set, and is a raw
/// frame without a request header otherwise.
fn authenticate(
    context: &Rc<HandlerContext>,
    connection: &mut Connection,
    state: &SecurityState,
    token: &[u8],
    header: Option<RequestHeader>,
) -> DispatchResult {
    let responder = SaslResponder {
        context: context.clone(),
        header,
        mechanism: connection.client.mechanism(),
        peer: connection.peer.ip(),
        listener: connection.listener.clone(),
        received_at_ms: clock::monotonic_ms(),
    };
    let credential_source = CredentialSource { security: &context.security, state };
    let progress = connection.client.handle_sasl_token(token, &credential_source, state, wall_ms());
    match progress {
        None => {
            DispatchResult::Ended(responder.build_outcome(ErrorCode::IllegalSaslState, None, Vec::new(), 0))
        }
        Some(SaslProgress::More(response)) => {
            DispatchResult::Ended(responder.build_outcome(ErrorCode::None, None, response, 0))
        }
        Some(SaslProgress::Known(response, lifetime_ms)) => {
            DispatchResult::Ended(responder.succeed(response, lifetime_ms))
        }
        Some(SaslProgress::Refused(reason)) => DispatchResult::Later(Box::pin(responder.reject(reason))),
        Some(SaslProgress::Check(check, pending)) => {
            DispatchResult::Later(Box::pin(async move { responder.check_password(check, pending).await }))
        }
    }
}

/// The state needed to respond to a SASL token.
struct SaslResponder {
    context: Rc<HandlerContext>,
    /// `None` for a raw token, whose response is raw as well.
    header: Option<RequestHeader>,
    mechanism: Option<Mechanism>,
    peer: IpAddr,
    listener: Arc<str>,
    received_at_ms: u64,
}

impl SaslResponder {
    fn build_outcome(
        &self,
        error: ErrorCode,
        text: Option<String>,
        token: Vec<u8>,
        lifetime_ms: u64,
    ) -> Outcome {
        let Some(header) = &self.header else {
            return match error {
                ErrorCode::None => Outcome::Reply(ResponseFrame::without_header(token)),
                _ => Outcome::Close,
            };
        };
        let mut response = SaslAuthenticateResponse::default()
            .with_error_code(error.code())
            .with_error_message(text.map(StrBytes::from_string))
            .with_auth_bytes(token.into());
        if header.api_version >= SESSION_LIFETIME_MIN_VERSION {
            response.session_lifetime_ms = i64::try_from(lifetime_ms).unwrap_or(i64::MAX);
        }
        frame(encode_response(header, Response::SaslAuthenticate(response)))
    }

    /// Counts a successful authentication and builds its response.
    fn succeed(&self, token: Vec<u8>, lifetime_ms: u64) -> Outcome {
        self.context.security.audit.counts.record_authentication(self.mechanism, true);
        self.build_outcome(ErrorCode::None, None, token, lifetime_ms)
    }

    /// Records a failure, then waits. The delay slows down guessing and keeps the response time from
    /// revealing what was wrong.
    async fn record_failure_and_delay(&self, reason: &dyn std::fmt::Display) {
        self.context.security.audit.counts.record_authentication(self.mechanism, false);
        self.context.security.audit.log_failed_authentication(self.peer, &self.listener, reason);
        let left_ms = (self.received_at_ms + FAILURE_DELAY_MS).saturating_sub(clock::monotonic_ms());
        sleep(Duration::from_millis(left_ms)).await;
    }

    /// Rejects the token with a message that reveals only the mechanism.
    async fn reject(self, reason: AuthenticationError) -> Outcome {
        self.record_failure_and_delay(&reason).await;
        let name = self.mechanism.map_or("", Mechanism::name);
        let text = format!(
            "Authentication failed during authentication due to invalid credentials with SASL mechanism {name}"
        );
        self.build_outcome(ErrorCode::SaslAuthenticationFailed, Some(text), Vec::new(), 0)
            .then_close("authentication failed")
    }

    async fn check_password(self, check: PasswordCheck, pending: Pending) -> Outcome {
        let checked = match &self.context.password_thread {
            Some(thread) => thread.check(self.peer, check).await,
            None => None,
        };
        let authenticated = match checked {
            // The client will retry later.
            None => {
                let reason = "too many concurrent authentication attempts";
                self.record_failure_and_delay(&reason).await;
                return Outcome::Reject(reason);
            }
            Some(Err(reason)) => Err(reason),
            Some(Ok(login)) => pending.complete(&login, &self.context.router.snapshot().security, wall_ms()),
        };
        match authenticated {
            Ok(lifetime_ms) => self.succeed(Vec::new(), lifetime_ms),
            Err(reason) => self.reject(reason).await,
        }
    }
}

/// Closes a connection whose client sent a request that is not allowed in its authentication state.
fn reject(
    context: &HandlerContext,
    connection: &Connection,
    reason: &dyn std::fmt::Display,
) -> DispatchResult {
    context.security.audit.counts.record_authentication(connection.client.mechanism(), false);
    context.security.audit.log_failed_authentication(connection.peer.ip(), &connection.listener, reason);
    DispatchResult::Ended(Outcome::Reject(
        "the request is not allowed in the connection's authentication state",
    ))
}

fn has_stale_acls(context: &HandlerContext, connection: &Connection) -> bool {
    let identity = connection.client.identity();
    identity
        .is_some_and(|identity| context.security.rejects(identity, connection.peer.ip(), clock::boottime_ms))
}

fn wall_ms() -> u64 {
    clock::wall_ms().unsigned_abs()
}
