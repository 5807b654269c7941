//! The per-shard Kafka service: the state that a shard's connections share, and the path from request frames
//! to responses.
//!
//! It connects `chronik_net::connection`, which knows nothing about Kafka messages, with the handlers, which
//! know nothing about sockets.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use bytes::BytesMut;
use chronik_net::codec::{ErrorCode, StrBytes, TopicRef};
use chronik_net::connection::{self, Call, CloseReason, ConnectionInfo, ResponseBudget, Service, Slot};
use chronik_net::rt::clock;
use chronik_security::tls::{expires_at_s, principal};
use chronik_wal::types::{RaftGroupId, ShardId};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;

use super::affinity::{self, Affinity};
use super::dispatch::{self, Done, Outcome, Started};
use super::fetch_session::{PartitionKey, SessionCache, SessionParcel, TopicKey};
use super::modern::delivery;
use super::modern::sessions::{ShareSessions, UsedSessions};
use super::topic_rights::TopicRights;
use crate::metadata::names::is_internal;
use crate::metadata::snapshot::{Snapshot, TopicView};
use crate::metrics::ShardMetrics;
use crate::metrics::limits::Limit;
use crate::metrics::security::Visit;
use crate::runtime::links::NodeProbe;
use crate::runtime::router::Router;
use crate::security::NodeSecurity;
use crate::security::access::Access;
use crate::security::identity::Identity;
use crate::security::login::Client;
use crate::security::passwords::PasswordThread;
use crate::security::quotas::ClientQuotas;
use crate::shard::Shard;
use crate::shard::message::HeaderTrust;

/// The state that the handlers of one shard share.
pub struct HandlerContext {
    /// Routes requests to the shards.
    pub router: Rc<Router>,
    /// This thread's shard. Used only for [`Shard::renew`], which handles a group heartbeat directly. All
    /// other requests go through the router.
    pub own_shard: Weak<RefCell<Shard>>,
    /// Checks whether other nodes are reachable.
    pub node_probe: Box<dyn NodeProbe>,
    /// This shard's metrics.
    pub metrics: Arc<ShardMetrics>,
    /// The metrics of all shards of the node, indexed by shard.
    pub of_all: Vec<Arc<ShardMetrics>>,
    /// The fetch sessions of the connections that are on this shard.
    pub sessions: RefCell<SessionCache>,
    /// Memory budget for the unsent responses of this shard's connections.
    pub responses: Rc<ResponseBudget>,
    /// The share sessions of the node.
    pub share_sessions: Arc<ShareSessions>,
    /// The node's authentication and authorization state.
    pub security: Arc<NodeSecurity>,
    /// Thread that hashes passwords. Present if a listener accepts plaintext passwords or delegation tokens
    /// are enabled.
    pub password_thread: Option<Rc<PasswordThread>>,
    /// The data directory, for DescribeLogDirs.
    pub data_dir: PathBuf,
}

/// Maximum load, in thousandths of a core, at which a shard still accepts connections from other shards.
/// Above it, a connection stays where it is, because any shard can read requests, validate them and send
/// responses.
const JOIN_LOAD_MAX_PERMILLE: u64 = 700;

impl HandlerContext {
    /// Returns whether the load of `shard` is low enough for one more connection.
    fn may_join(&self, shard: ShardId) -> bool {
        let metrics = self.of_all.get(usize::from(shard.0));
        metrics.is_some_and(|metrics| metrics.load_permille.get() <= JOIN_LOAD_MAX_PERMILLE)
    }

    /// Returns how many record bytes the memory budget currently allows in a response. With 0, the response
    /// must contain no records.
    #[must_use]
    pub fn response_allowance(&self) -> u32 {
        u32::try_from(self.responses.allowance()).unwrap_or(u32::MAX)
    }

    /// Updates the fetch session metrics.
    pub fn count_sessions(&self) {
        let mut sessions = self.sessions.borrow_mut();
        self.metrics.fetch_sessions.set(sessions.sizes().0 as u64);
        let lost = sessions.take_lost();
        if lost > 0 {
            self.metrics.limits.hit(Limit::FetchSessions, lost, clock::monotonic_ms());
        }
    }
}

/// The state of a connection. It moves from shard to shard with the connection.
#[derive(Debug)]
pub struct Connection {
    /// Connection id.
    pub id: u64,
    /// The client's address.
    pub peer: SocketAddr,
    /// The client's host as shown in group descriptions.
    pub host: StrBytes,
    /// The listener that accepted the connection.
    pub listener: Arc<str>,
    /// The connection's entry in that listener's statistics.
    visit: Visit,
    /// The client's authentication state.
    pub client: Client,
    /// Client software name and version (ApiVersions v3 and later).
    pub software: String,
    /// Cached topic permissions.
    pub rights: TopicRights,
    /// Whether the client is known to write correct batch headers.
    pub trust: HeaderTrust,
    /// Id of the client's fetch session; 0 for none.
    pub session_id: i32,
    /// Holds the fetch session while the connection moves to another shard.
    session: Option<SessionParcel>,
    /// The client's share sessions.
    pub share_sessions: UsedSessions,
    /// The client's quotas.
    pub quotas: ClientQuotas,
    /// Time to mute the connection. Set while a request is dispatched and consumed immediately afterwards.
    pub mute_ms: u64,
    affinity: Affinity,
    /// The shard that the connection should move to. Set while a request is dispatched and consumed
    /// immediately afterwards.
    destination: Option<ShardId>,
}

impl Connection {
    /// Creates the state for a new connection.
    #[must_use]
    pub fn new(info: &ConnectionInfo, security: &NodeSecurity) -> Self {
        Self {
            id: info.id,
            peer: info.peer,
            host: format!("/{}", info.peer.ip()).into(),
            listener: info.listener.clone(),
            visit: security.audit.counts.visit(&info.listener),
            client: Client::new(security.gate(&info.listener).cloned()),
            software: String::new(),
            rights: TopicRights::default(),
            trust: HeaderTrust::Claimed,
            session_id: 0,
            session: None,
            share_sessions: UsedSessions::default(),
            quotas: ClientQuotas::default(),
            mute_ms: 0,
            affinity: Affinity::default(),
            destination: None,
        }
    }

    /// Returns the client's current permissions for a request of `api`. An unauthenticated client is treated
    /// as the anonymous principal.
    #[must_use]
    pub fn access(&self, context: &HandlerContext, api: &'static str) -> Access {
        let stranger;
        let identity = match self.client.identity() {
            Some(identity) => identity,
            None => {
                stranger = Identity::anonymous();
                &stranger
            }
        };
        let snapshot = context.router.snapshot();
        Access::new(&context.security, &snapshot.security, identity, self.peer.ip(), api)
    }

    /// Records which shards a Produce, a Fetch or a stable group's heartbeat targets.
    pub fn note_owners(&mut self, router: &Router, owners: impl Iterator<Item = ShardId>) {
        if router.has_other_shards() {
            let owner = affinity::sole(owners);
            self.destination = self.affinity.note(router.shard(), owner, clock::monotonic_ms);
        }
    }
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
        let identity = self.0.security.gate(&info.listener)?.identity.as_ref()?;
        Some(identity.load().config.clone())
    }

    fn secured(
        &self,
        connection: &mut Connection,
        certificates: Option<Vec<CertificateDer<'static>>>,
    ) -> Result<(), CloseReason> {
        connection.visit.secured();
        let gate = self.0.security.gate(&connection.listener);
        if gate.is_some_and(|gate| gate.protocol.has_sasl()) {
            return Ok(());
        }
        let ends_at_ms = certificates
            .as_deref()
            .and_then(|chain| expires_at_s(chain.first()?))
            .map(|end_s| end_s.unsigned_abs() * 1_000);
        let principal = gate.and_then(|gate| principal(certificates.as_deref(), &gate.mapping));
        let Some(principal) = principal else {
            let why = "no principal mapping rule matches the name in the client's certificate";
            self.0.security.audit.failed_login(connection.peer.ip(), &connection.listener, &why);
            return Err(CloseReason::Service(why));
        };
        connection.client.certified(Identity::of_certificate(principal, ends_at_ms));
        Ok(())
    }

    fn is_stranger(&self, connection: &Connection) -> bool {
        connection.client.is_stranger()
    }

    fn pipelines(&self, connection: &Connection, frame: &[u8]) -> bool {
        connection.client.may_pipeline() && dispatch::pipelines(frame)
    }

    fn call(&self, connection: &mut Connection, frame: BytesMut, slot: &Slot) -> Call {
        let done = || -> Done {
            let responder = slot.responder();
            Box::new(move |outcome| responder.complete(outcome.into()))
        };
        let started = dispatch::dispatch(&self.0, connection, frame, done);
        let mute_ms = std::mem::take(&mut connection.mute_ms);
        if mute_ms > 0 {
            slot.mute(mute_ms);
        }
        if let Some(shard) = connection.destination.take()
            && self.0.may_join(shard)
        {
            slot.move_to(usize::from(shard.0));
        }
        match started {
            Started::Ended(outcome) => Call::Done(outcome.into()),
            Started::Later(answer) => Call::Later(Box::pin(async move { answer.await.into() })),
            Started::Deferred => Call::Deferred,
        }
    }

    fn closed(&self, connection: Connection, reason: &CloseReason) {
        self.0.metrics.connections.sub(1);
        for session in self.0.share_sessions.leave(connection.id, connection.share_sessions) {
            delivery::release(&self.0, &session);
        }
        if let CloseReason::Stalled = reason {
            self.0.metrics.limits.hit(Limit::RequestMemory, 1, clock::monotonic_ms());
        }
        if let CloseReason::NotReading = reason {
            self.0.metrics.limits.hit(Limit::ResponseMemory, 1, clock::monotonic_ms());
        }
        if let CloseReason::Security(_) = reason {
            connection.visit.failed();
        }
        let is_refused = matches!(
            reason,
            CloseReason::Security(_) | CloseReason::Frame(_) | CloseReason::Stranger | CloseReason::Crowded
        );
        if is_refused && connection.client.is_stranger() {
            self.0.security.audit.failed_login(connection.peer.ip(), &connection.listener, reason);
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
        connection.session = self.0.sessions.borrow_mut().take(connection.session_id);
        self.0.count_sessions();
    }

    fn stays(&self, connection: &mut Connection) {
        self.0.metrics.connections.add(1);
        self.keep_session(connection);
    }

    fn arrives(&self, connection: &mut Connection) {
        self.0.metrics.connections.add(1);
        self.0.metrics.connections_moved.add(1);
        connection.affinity.moved(clock::monotonic_ms());
        self.keep_session(connection);
    }
}

impl BrokerService {
    /// Caches the fetch session that moved with a connection. If the cache is full, the client's next fetch
    /// gets FETCH_SESSION_ID_NOT_FOUND.
    fn keep_session(&self, connection: &mut Connection) {
        if let Some(session) = connection.session.take() {
            self.0.sessions.borrow_mut().put(session, clock::monotonic_ms());
            self.0.count_sessions();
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
            Outcome::Refuse(reason) => Self::Close(CloseReason::Service(reason)),
            Outcome::NoReply => Self::NoReply,
            Outcome::Close => {
                Self::Close(CloseReason::Service("the protocol has no response for this request"))
            }
        }
    }
}

/// Returns the Raft group of a partition that a request names.
///
/// # Errors
/// UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID, or INVALID_TOPIC_EXCEPTION for an internal topic unless
/// `internal_allowed` is set.
pub fn resolve(
    snapshot: &Snapshot,
    topic: &TopicRef,
    partition: i32,
    internal_allowed: bool,
) -> Result<RaftGroupId, ErrorCode> {
    let (view, unknown) = match topic {
        TopicRef::Name(name) => (snapshot.topic(name), ErrorCode::UnknownTopicOrPartition),
        TopicRef::Id(id) => (snapshot.topic_by_id(id), ErrorCode::UnknownTopicId),
    };
    let view = view.ok_or(unknown)?;
    if !internal_allowed && is_internal(&view.name) {
        return Err(ErrorCode::InvalidTopicException);
    }
    group_of(view, partition)
}

/// As [`resolve`], for a partition of a fetch session.
///
/// # Errors
/// UNKNOWN_TOPIC_OR_PARTITION or UNKNOWN_TOPIC_ID.
pub fn resolve_key(snapshot: &Snapshot, key: &PartitionKey) -> Result<RaftGroupId, ErrorCode> {
    match &key.topic {
        TopicKey::Name(name) => {
            let name = std::str::from_utf8(name).map_err(|_| ErrorCode::UnknownTopicOrPartition)?;
            resolve_name(snapshot, name, key.partition)
        }
        TopicKey::Id(id) => {
            let view = snapshot.topic_by_id(id).ok_or(ErrorCode::UnknownTopicId)?;
            group_of(view, key.partition)
        }
    }
}

/// Returns the Raft group of a partition, given its topic's name.
///
/// # Errors
/// UNKNOWN_TOPIC_OR_PARTITION.
pub fn resolve_name(snapshot: &Snapshot, topic: &str, partition: i32) -> Result<RaftGroupId, ErrorCode> {
    let view = snapshot.topic(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    group_of(view, partition)
}

fn group_of(view: &TopicView, partition: i32) -> Result<RaftGroupId, ErrorCode> {
    view.partition(partition).map(|partition| partition.group).ok_or(ErrorCode::UnknownTopicOrPartition)
}
