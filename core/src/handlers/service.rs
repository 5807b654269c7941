//! The per-shard Kafka service: the path from request frames to responses.
//!
//! It connects `chronik_net::connection`, which knows nothing about Kafka messages, with the handlers, which
//! know nothing about sockets.

use std::rc::Rc;
use std::sync::Arc;

use bytes::BytesMut;
use chronik_net::codec::ApiKey;
use chronik_net::connection::{self, Call, CloseReason, ConnectionInfo, Service, Slot};
use chronik_net::rt::clock;
use chronik_net::rt::rate_limit::LogRateLimit;
use chronik_security::tls::{expires_at_s, principal};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;

#[doc(hidden)]
pub use super::context::Connection;
use super::context::HandlerContext;
use super::dispatch::{self, CompletionCallback, DispatchResult, Outcome};
use super::groups::modern::share_fetch;
use crate::metrics::limits::Limit;
use crate::security::identity::Identity;

thread_local! {
    static NOT_READING_LOG: LogRateLimit = LogRateLimit::default();
}

/// The service of one shard.
pub struct BrokerService(pub Rc<HandlerContext>);

impl Service for BrokerService {
    type Connection = Connection;

    fn connected(&self, info: &ConnectionInfo) -> Connection {
        tracing::debug!(connection = info.id, peer = %info.peer, listener = &*info.listener, "connection accepted");
        self.0.metrics.connections.add(1);
        self.0.metrics.connections_accepted.add(1);
        Connection::new(info, &self.0.security)
    }

    fn security(&self, info: &ConnectionInfo) -> Option<Arc<ServerConfig>> {
        let identity = self.0.security.listener_security(&info.listener)?.identity.as_ref()?;
        Some(identity.load().config.clone())
    }

    fn secured(
        &self,
        connection: &mut Connection,
        certificates: Option<Vec<CertificateDer<'static>>>,
    ) -> Result<(), CloseReason> {
        connection.listener_stats_entry.record_handshake_success();
        let listener_security = self.0.security.listener_security(&connection.listener);
        if listener_security.is_some_and(|listener_security| listener_security.protocol.has_sasl()) {
            return Ok(());
        }
        let expires_at_ms = certificates
            .as_deref()
            .and_then(|chain| expires_at_s(chain.first()?))
            .map(|expiry_s| expiry_s.unsigned_abs() * 1_000);
        let principal = listener_security
            .and_then(|listener_security| principal(certificates.as_deref(), &listener_security.mapping));
        let Some(principal) = principal else {
            let reason = "no principal mapping rule matches the name in the client's certificate";
            self.0.security.audit.log_failed_authentication(
                connection.peer.ip(),
                &connection.listener,
                &reason,
            );
            return Err(CloseReason::Service(reason));
        };
        connection.client.set_tls_identity(Identity::of_certificate(principal, expires_at_ms));
        Ok(())
    }

    fn is_stranger(&self, connection: &Connection) -> bool {
        connection.client.is_unauthenticated()
    }

    fn pipelines(&self, connection: &Connection, frame: &[u8]) -> bool {
        connection.client.may_pipeline() && dispatch::is_pipelinable(frame)
    }

    fn try_admit(&self, connection: &mut Connection, frame: &[u8]) -> bool {
        self.0.wide_requests.admit(frame).map(|permit| connection.wide_request = permit).is_ok()
    }

    fn is_read_only(&self, frame: &[u8]) -> bool {
        super::wide_requests::is_read_only(frame)
    }

    fn call(&self, connection: &mut Connection, frame: BytesMut, slot: &Slot) -> Call {
        let done = || -> CompletionCallback {
            let responder = slot.responder();
            Box::new(move |outcome| responder.complete(outcome.into()))
        };
        slot.count_response_in(super::wide_requests::response_counter(&frame));
        if dispatch::waits_for_other_members(&frame) {
            slot.release_budget();
        }
        let is_metadata = frame.starts_with(&ApiKey::Metadata.key().to_be_bytes());
        let started = dispatch::dispatch(&self.0, connection, frame, done);
        let mute_ms = std::mem::take(&mut connection.mute_ms);
        if mute_ms > 0 {
            slot.mute(mute_ms);
        }
        if slot.coalesce_next_requests(std::mem::take(&mut connection.coalescing_ms)) {
            self.0.metrics.coalescing_pauses.add(1);
        }
        if let Some(shard) = connection.destination.take()
            && self.0.can_accept_connection(shard)
        {
            slot.move_to(usize::from(shard.0));
        }
        match started {
            DispatchResult::Ended(outcome) => Call::Done(outcome.into()),
            DispatchResult::Later(response) => {
                let response = Box::pin(async move { response.await.into() });
                // Large Metadata responses are built one at a time, and none for a client that has left.
                Call::Later(if is_metadata { slot.cancel_on_close(response) } else { response })
            }
            DispatchResult::Deferred => Call::Deferred,
        }
    }

    fn closed(&self, connection: Connection, reason: &CloseReason) {
        self.0.metrics.connections.sub(1);
        self.0.watches.borrow_mut().remove(connection.id);
        for session in self.0.share_sessions.end_for_connection(connection.id, connection.share_sessions) {
            share_fetch::release(&self.0, &session);
        }
        if let Some(instance) = &connection.telemetry {
            instance.mark_terminated(clock::monotonic_ms());
        }
        if let CloseReason::Stalled = reason {
            self.0.metrics.limits.hit(Limit::RequestMemory, 1, clock::monotonic_ms());
        }
        if let CloseReason::NotReading = reason {
            if NOT_READING_LOG.with(LogRateLimit::is_due) {
                tracing::info!(peer = %connection.peer, "closed a connection that did not read its responses");
            }
            self.0.metrics.limits.hit(Limit::ResponseMemory, 1, clock::monotonic_ms());
        }
        if let CloseReason::Security(_) = reason {
            connection.listener_stats_entry.record_tls_failure();
        }
        let is_rejected = matches!(
            reason,
            CloseReason::Security(_) | CloseReason::Frame(_) | CloseReason::Stranger | CloseReason::Crowded
        );
        if is_rejected && connection.client.is_unauthenticated() {
            self.0.security.audit.log_failed_authentication(
                connection.peer.ip(),
                &connection.listener,
                reason,
            );
        }
        tracing::debug!(
            connection = connection.id,
            peer = %connection.peer,
            software = connection.software,
            %reason,
            "connection closed"
        );
    }

    fn leaves(&self, connection: &mut Connection) {
        self.0.metrics.connections.sub(1);
        self.0.watches.borrow_mut().remove(connection.id);
        connection.moving_fetch_session = self.0.sessions.borrow_mut().take(connection.session_id);
        self.0.update_fetch_session_metrics();
    }

    fn stays(&self, connection: &mut Connection) {
        self.0.metrics.connections.add(1);
        self.restore_fetch_session(connection);
    }

    fn arrives(&self, connection: &mut Connection) {
        self.0.metrics.connections.add(1);
        self.0.metrics.connections_moved.add(1);
        connection.affinity.on_moved(clock::monotonic_ms());
        self.restore_fetch_session(connection);
    }
}

impl BrokerService {
    /// Caches the fetch session that moved with a connection. If the cache is full, the client's next fetch
    /// gets FETCH_SESSION_ID_NOT_FOUND.
    fn restore_fetch_session(&self, connection: &mut Connection) {
        if let Some(session) = connection.moving_fetch_session.take() {
            self.0.count_other_fetch_sessions();
            self.0.sessions.borrow_mut().put(session, clock::monotonic_ms());
            self.0.update_fetch_session_metrics();
        }
    }
}

impl From<Outcome> for connection::Outcome {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Reply(frame) => Self::Reply(connection::ResponseFrame::Many(frame.into_slices())),
            Outcome::ReplyThenMute(frame, mute_ms) => {
                Self::ReplyThenMute { frame: connection::ResponseFrame::Many(frame.into_slices()), mute_ms }
            }
            Outcome::ReplyThenClose(frame, reason) => Self::ReplyThenClose {
                frame: connection::ResponseFrame::Many(frame.into_slices()),
                reason: CloseReason::Service(reason),
            },
            Outcome::Reject(reason) => Self::Close(CloseReason::Service(reason)),
            Outcome::NoReply => Self::NoReply,
            Outcome::Close => {
                Self::Close(CloseReason::Service("the protocol has no response for this request"))
            }
        }
    }
}

#[doc(hidden)]
pub use crate::former::names::handlers_service::*;
