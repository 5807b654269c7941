//! The state that handlers work with: per shard ([`HandlerContext`]) and per connection ([`Connection`]).
//! Also resolves the partitions that requests name to Raft groups.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use chronik_core_mirror::Mirrors;
use chronik_core_registry::Registry;
use chronik_core_web::activity::History;
use chronik_net::codec::{ErrorCode, StrBytes, TopicRef};
use chronik_net::connection::{ConnectionInfo, ResponseBudget};
use chronik_net::rt::clock;
use chronik_wal::types::{RaftGroupId, ShardId};

use super::affinity::{self, Affinity};
use super::authorization::topic_authorizer::TopicPermissionCache;
use super::data::fetch::FetchWatches;
use super::data::fetch_session::{MovedSession, PartitionKey, SessionCache, TopicKey};
use super::groups::modern::sessions::{ShareSessions, UsedSessions};
use super::telemetry::Telemetry;
use super::wide_requests::{WideRequestBudget, WideRequestPermit};
use crate::client_metrics::instance::Instance;
use crate::metadata::names::is_internal;
use crate::metadata::snapshot::{Snapshot, TopicView};
use crate::metrics::ShardMetrics;
use crate::metrics::limits::Limit;
use crate::metrics::security::ConnectionGuard;
use crate::runtime::directory_watch::DirectoryWatch;
use crate::runtime::password_thread::PasswordThread;
use crate::runtime::peers::NodeProbe;
use crate::runtime::router::Router;
use crate::security::NodeSecurity;
use crate::security::access::Access;
use crate::security::authentication::Client;
use crate::security::identity::Identity;
use crate::security::quotas::ClientQuotas;
use crate::shard::Shard;
use crate::shard::message::HeaderTrust;

/// The state that the handlers of one shard share.
pub struct HandlerContext {
    /// Routes requests to the shards.
    pub router: Rc<Router>,
    /// This thread's shard. Used only for [`Shard::try_fast_heartbeat`], which handles a group heartbeat directly. All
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
    /// The summaries of the partitions that those connections have fetched.
    pub(crate) watches: RefCell<FetchWatches>,
    /// Memory budget for the unsent responses of this shard's connections.
    pub responses: Rc<ResponseBudget>,
    /// The node's memory budget for requests with very many elements.
    pub(crate) wide_requests: WideRequestBudget,
    /// Ends with this shard's latest Metadata request for all topics or many partitions. These run one at a time.
    pub(crate) last_large_metadata: RefCell<Option<chronik_net::rt::event::OneShotReceiver<()>>>,
    /// The share sessions of the node.
    pub share_sessions: Arc<ShareSessions>,
    /// The node's authentication and authorization state.
    pub security: Arc<NodeSecurity>,
    /// Thread that hashes passwords. Present if a listener accepts plaintext passwords or delegation tokens
    /// are enabled.
    pub password_thread: Option<Rc<PasswordThread>>,
    /// The data directory, for DescribeLogDirs.
    pub data_dir: PathBuf,
    /// Checks the node's directories for health reports.
    pub(crate) directories: DirectoryWatch,
    /// The settings of the object store.
    pub store: Option<chronik_wal_remote::StoreSettings>,
    /// The node's mirror threads.
    pub mirrors: Arc<Mirrors>,
    /// The node's schema registry.
    pub registry: Arc<Registry>,
    /// The node's load balancer.
    pub balancer: Arc<chronik_core_balancer::Service>,
    /// The node's recent activity.
    pub history: Arc<History>,
    /// The node's client metrics.
    pub telemetry: Telemetry,
}

/// Maximum load, in thousandths of a core, at which a shard still accepts connections from other shards.
/// Above it, a connection stays where it is, because any shard can read requests, validate them and send
/// responses.
const MOVE_TARGET_LOAD_MAX_PERMILLE: u64 = 700;

impl HandlerContext {
    /// Returns the broker config `produce.coalescing.ms`.
    pub(super) fn coalescing_ms(&self) -> u64 {
        self.own_shard.upgrade().map_or(0, |shard| shard.borrow().io_config().coalescing_ms)
    }

    /// Returns whether the load of `shard` is low enough for one more connection.
    pub(super) fn can_accept_connection(&self, shard: ShardId) -> bool {
        let metrics = self.of_all.get(usize::from(shard.0));
        metrics.is_some_and(|metrics| metrics.load_permille.get() <= MOVE_TARGET_LOAD_MAX_PERMILLE)
    }

    /// Returns how many record bytes the memory budget currently allows in a response. With 0, the response
    /// must contain no records.
    #[must_use]
    pub fn response_bytes_available(&self) -> u32 {
        u32::try_from(self.responses.next_response_bytes_max()).unwrap_or(u32::MAX)
    }

    /// Tells this shard's cache how many fetch sessions the other shards have. Called before a session is added.
    pub(super) fn count_other_fetch_sessions(&self) {
        let others = self.of_all.iter().filter(|metrics| !Arc::ptr_eq(metrics, &self.metrics));
        let count: u64 = others.map(|metrics| metrics.fetch_sessions.get()).sum();
        self.sessions.borrow_mut().set_other_session_count(count as usize);
    }

    /// Updates the fetch session metrics.
    pub fn update_fetch_session_metrics(&self) {
        let mut sessions = self.sessions.borrow_mut();
        self.metrics.fetch_sessions.set(sessions.sizes().0 as u64);
        let evicted_count = sessions.take_evicted_or_denied_count();
        if evicted_count > 0 {
            self.metrics.limits.hit(Limit::FetchSessions, evicted_count, clock::monotonic_ms());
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
    pub(super) listener_stats_entry: ConnectionGuard,
    /// The client's authentication state.
    pub client: Client,
    /// Client software name and version (ApiVersions v3 and later).
    pub software: String,
    /// Cached topic permissions.
    pub permissions: TopicPermissionCache,
    /// Whether the client is known to write correct batch headers.
    pub trust: HeaderTrust,
    /// Id of the client's fetch session; 0 for none.
    pub session_id: i32,
    /// Holds the fetch session while the connection moves to another shard.
    pub(super) moving_fetch_session: Option<MovedSession>,
    /// The client's share sessions.
    pub share_sessions: UsedSessions,
    /// The client's telemetry state, from its first telemetry request on.
    pub(super) telemetry: Option<Box<Instance>>,
    /// The client's quotas.
    pub quotas: ClientQuotas,
    /// Time to mute the connection. Set while a request is dispatched and consumed immediately afterwards.
    pub mute_ms: u64,
    /// Time for which further requests may accumulate. Set while a request is dispatched and consumed immediately afterwards.
    pub(super) coalescing_ms: u64,
    pub(super) affinity: Affinity,
    /// The shard that the connection should move to. Set while a request is dispatched and consumed
    /// immediately afterwards.
    pub(super) destination: Option<ShardId>,
    /// The memory of a wide request that has been admitted, until that request is dispatched.
    pub(super) wide_request: Option<WideRequestPermit>,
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
            listener_stats_entry: security.audit.counts.track_connection(&info.listener),
            client: Client::new(security.listener_security(&info.listener).cloned()),
            software: String::new(),
            permissions: TopicPermissionCache::default(),
            trust: HeaderTrust::Claimed,
            session_id: 0,
            moving_fetch_session: None,
            share_sessions: UsedSessions::default(),
            telemetry: None,
            quotas: ClientQuotas::default(),
            mute_ms: 0,
            coalescing_ms: 0,
            affinity: Affinity::default(),
            destination: None,
            wide_request: None,
        }
    }

    /// Returns the client's current permissions for a request of `api`. An unauthenticated client is treated
    /// as the anonymous principal.
    #[must_use]
    pub fn access(&self, context: &HandlerContext, api: &'static str) -> Access {
        let anonymous;
        let identity = match self.client.identity() {
            Some(identity) => identity,
            None => {
                anonymous = Identity::anonymous();
                &anonymous
            }
        };
        let snapshot = context.router.snapshot();
        Access::new(&context.security, &snapshot.security, identity, self.peer.ip(), api)
    }

    /// Records which shards a Produce, a Fetch or a stable group's heartbeat targets.
    pub fn record_owners(&mut self, router: &Router, owners: impl Iterator<Item = ShardId>) {
        if router.has_other_shards() {
            let owner = affinity::single_owner(owners);
            self.destination = self.affinity.record_request(router.shard(), owner, clock::monotonic_ms);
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
    raft_group_of(resolve_requested_topic(snapshot, topic, internal_allowed)?, partition)
}

/// As [`resolve`], for all partitions of a topic.
pub(super) fn resolve_requested_topic<'a>(
    snapshot: &'a Snapshot,
    topic: &TopicRef,
    internal_allowed: bool,
) -> Result<&'a TopicView, ErrorCode> {
    let (view, unknown_topic_error) = match topic {
        TopicRef::Name(name) => (snapshot.topic(name), ErrorCode::UnknownTopicOrPartition),
        TopicRef::Id(id) => (snapshot.topic_by_id(id), ErrorCode::UnknownTopicId),
    };
    let view = view.ok_or(unknown_topic_error)?;
    if !internal_allowed && is_internal(&view.name) {
        return Err(ErrorCode::InvalidTopicException);
    }
    Ok(view)
}

/// As [`resolve`], for a partition of a fetch session.
///
/// # Errors
/// UNKNOWN_TOPIC_OR_PARTITION or UNKNOWN_TOPIC_ID.
pub fn resolve_key(snapshot: &Snapshot, key: &PartitionKey) -> Result<RaftGroupId, ErrorCode> {
    raft_group_of(resolve_topic(snapshot, &key.topic)?, key.partition)
}

/// Returns a topic of a fetch session, or the error for its partitions.
pub(super) fn resolve_topic<'a>(
    snapshot: &'a Snapshot,
    key: &TopicKey,
) -> Result<&'a Arc<TopicView>, ErrorCode> {
    match key {
        TopicKey::Name(name) => std::str::from_utf8(name)
            .ok()
            .and_then(|name| snapshot.topic(name))
            .ok_or(ErrorCode::UnknownTopicOrPartition),
        TopicKey::Id(id) => snapshot.topic_by_id(id).ok_or(ErrorCode::UnknownTopicId),
    }
}

/// Returns the Raft group of a partition, given its topic's name.
///
/// # Errors
/// UNKNOWN_TOPIC_OR_PARTITION.
pub fn resolve_name(snapshot: &Snapshot, topic: &str, partition: i32) -> Result<RaftGroupId, ErrorCode> {
    let view = snapshot.topic(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    raft_group_of(view, partition)
}

pub(super) fn raft_group_of(view: &TopicView, partition: i32) -> Result<RaftGroupId, ErrorCode> {
    view.partition(partition).map(|partition| partition.group).ok_or(ErrorCode::UnknownTopicOrPartition)
}
