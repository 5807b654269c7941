//! The state that all peer connections of a node share: the node's identity, the cluster members, the open
//! connections, and the refusals that have been logged.
//!
//! There is one registry per node. Its mutex is taken during handshakes (a few times per second at most),
//! never per frame. [`Claims`] is pure, and [`Registry`] wraps it in the mutex.
//!
//! Invariant: for each peer connection (node, source shard, direction), at most one TCP connection delivers
//! frames. A newer TCP connection is admitted only after the previous one has closed, so that frames stay in
//! order across a reconnect.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use chronik_net_codec::peer_protocol::RECOVERY_FROM;
use uuid::Uuid;

use super::congestion::NodeCongestion;
use super::handshake::{
    ClusterId, HandshakeMessage, Members, Rejection, RejectionCode, VERSION_MAX, VERSION_MIN,
    validate_handshake,
};
use super::security::LinkSecurity;
use super::start_id::StartId;
use crate::rt::transport::Transport;

/// Maximum number of logged refusals to remember, which limits the memory that unknown nodes can consume.
/// When the limit is reached, all of them are forgotten and may be logged again.
const LOGGED_REJECTIONS_MAX: usize = 256;

/// A duplicate node id is logged only if it persists for this long. Right after a restart, the apparent
/// duplicate is the node's previous process, whose connections have not closed yet.
const LOG_DUPLICATE_AFTER_MS: u64 = 5_000;

/// A connection counts as established once it has received data for this long. After such a connection,
/// earlier refusals for the node may be logged again.
const ESTABLISHED_AFTER_MS: u64 = 1_000;

/// A node of another cluster counts as gone this long after its last attempt to connect. It dials twice a second, but
/// may try other addresses in between.
const OTHER_CLUSTER_GONE_AFTER_MS: u64 = 10_000;

/// Which side dialled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// This node dialled.
    Out,
    /// The peer dialled.
    In,
}

/// Marks a TCP connection as the only active one for its node, direction and source shard, until it is
/// released.
#[derive(Clone, Debug)]
pub struct Claim {
    key: (i32, Direction, u16),
    id: u64,
    directory: Uuid,
    incarnation: u64,
    /// Whether the peer's handshake had no cluster id. Such a node may not have registered with the cluster
    /// yet.
    had_no_cluster_id: bool,
    admitted_ms: u64,
    received_ms: Arc<AtomicU64>,
    superseded: Arc<AtomicBool>,
    /// Shared by all claims for the node.
    pub(super) congestion: Arc<NodeCongestion>,
}

impl Claim {
    /// Records that data was received from the peer.
    pub fn on_receive(&self, now_ms: u64) {
        self.received_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Whether the connection must close, because the remote node has a newer connection or is no longer a
    /// member.
    #[must_use]
    pub fn is_superseded(&self) -> bool {
        self.superseded.load(Ordering::Relaxed)
    }
}

/// The open connections of a node. Pure, except for the atomic values that it shares with those connections.
#[derive(Debug, Default)]
pub struct Claims {
    active: BTreeMap<(i32, Direction, u16), Claim>,
    last_id: u64,
}

/// The admission decision for a new connection.
#[derive(Debug)]
pub enum ClaimOutcome {
    /// The connection is the active one for its node, direction and source shard.
    Admitted(Claim),
    /// The previous connection has been signalled to close but is still open. The caller should try again.
    Wait,
    /// Another node claims the same id.
    Refused(Rejection),
}

impl Claims {
    /// Decides whether to admit a connection from source shard `shard`, given the peer's handshake `theirs`.
    pub fn admit(
        &mut self,
        direction: Direction,
        shard: u16,
        theirs: &HandshakeMessage,
        now_ms: u64,
        timeout_ms: u64,
    ) -> ClaimOutcome {
        let conflicting = self.active.values().find(|claim| {
            let is_alive = now_ms.saturating_sub(claim.received_ms.load(Ordering::Relaxed)) < timeout_ms;
            let same_node = claim.key.0 == theirs.node;
            let same_directory = claim.directory == theirs.directory;
            is_alive && (same_node || same_directory) && claim.incarnation != theirs.incarnation
        });
        if let Some(conflicting) = conflicting {
            let text = format!(
                "node {} with data directory {} conflicts with an open connection from node {} with \
                 directory {}: give each node its own id and directory (right after a restart, this \
                 resolves itself)",
                theirs.node, theirs.directory, conflicting.key.0, conflicting.directory
            );
            return ClaimOutcome::Refused(Rejection::new(RejectionCode::DuplicateNode, text));
        }
        let key = (theirs.node, direction, shard);
        if let Some(previous_claim) = self.active.get(&key) {
            previous_claim.superseded.store(true, Ordering::Relaxed);
            return ClaimOutcome::Wait;
        }
        self.last_id += 1;
        let of_same_node = self.active.values().find(|claim| claim.key.0 == theirs.node);
        let claim = Claim {
            key,
            id: self.last_id,
            directory: theirs.directory,
            incarnation: theirs.incarnation,
            had_no_cluster_id: theirs.cluster.is_none(),
            admitted_ms: now_ms,
            received_ms: Arc::new(AtomicU64::new(now_ms)),
            superseded: Arc::default(),
            congestion: of_same_node.map(|claim| claim.congestion.clone()).unwrap_or_default(),
        };
        self.active.insert(key, claim.clone());
        ClaimOutcome::Admitted(claim)
    }

    /// Releases the claim of a connection that has closed.
    pub fn release(&mut self, claim: &Claim) {
        if self.active.get(&claim.key).is_some_and(|live| live.id == claim.id) {
            self.active.remove(&claim.key);
        }
    }

    /// Signals a connection to close if the new member list does not allow its node.
    fn close_non_members(&self, previous_members: &Members, members: &Members) {
        for claim in self.active.values() {
            let node = claim.key.0;
            let is_allowed = match members.nodes.get(&node) {
                None => {
                    members.admits_strangers
                        || (claim.had_no_cluster_id && !previous_members.nodes.contains_key(&node))
                }
                Some(registered) => {
                    claim.had_no_cluster_id
                        || registered.is_none_or(|registered| registered == claim.directory)
                }
            };
            if !(is_allowed || members.is_outdated) || members.removed.contains(&claim.directory) {
                claim.superseded.store(true, Ordering::Relaxed);
            }
        }
    }
}

/// A node's identity at start-up.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Its node id.
    pub node: i32,
    /// Its data directory id.
    pub directory: Uuid,
    /// A random number, chosen at each start of the process.
    pub incarnation: u64,
    /// Its number of shards.
    pub shard_count: u16,
    /// Its cluster id, or `None` if it has not joined a cluster yet.
    pub cluster: Option<ClusterId>,
    /// The address at which other nodes reach it, `host:port`.
    pub address: Option<Arc<str>>,
}

#[derive(Debug)]
struct State {
    local_handshake: HandshakeMessage,
    members: Members,
    /// The registered start of each data directory.
    starts: BTreeMap<Uuid, StartId>,
    claims: Claims,
    logged_rejections: BTreeMap<(i32, Direction, RejectionCode), LoggedRejection>,
    /// When a node of another cluster, whose id is not registered in this one, last tried to connect.
    other_cluster_seen_ms: Option<u64>,
    /// Whether a node of this cluster has been refused because `members` does not list it.
    has_refused_unknown_node: bool,
}

/// When a refusal first occurred, and whether it has been logged.
#[derive(Clone, Copy, Debug)]
struct LoggedRejection {
    first_seen_ms: u64,
    is_logged: bool,
}

/// The registry of a node, shared by its shards.
#[derive(Debug)]
pub struct Registry {
    state: Mutex<State>,
    security: LinkSecurity,
}

impl Registry {
    /// Creates the registry of a node whose peer connections use plaintext.
    #[must_use]
    pub fn new(identity: &Identity, members: Members) -> Arc<Self> {
        Self::with_security(identity, members, LinkSecurity::default())
    }

    /// Like [`Self::new`], with the given security settings for peer connections.
    #[must_use]
    pub fn with_security(identity: &Identity, members: Members, security: LinkSecurity) -> Arc<Self> {
        let ours = HandshakeMessage {
            versions: (VERSION_MIN, VERSION_MAX),
            node: identity.node,
            directory: identity.directory,
            incarnation: identity.incarnation,
            shard_count: identity.shard_count,
            cluster: identity.cluster,
            source_shard: 0,
            dialled_node: identity.node,
            address: identity.address.clone(),
        };
        let state = State {
            local_handshake: ours,
            members,
            starts: BTreeMap::new(),
            claims: Claims::default(),
            logged_rejections: BTreeMap::new(),
            other_cluster_seen_ms: None,
            has_refused_unknown_node: false,
        };
        Arc::new(Self { state: Mutex::new(state), security })
    }

    /// Returns the security settings of the peer connections.
    #[must_use]
    pub fn security(&self) -> &LinkSecurity {
        &self.security
    }

    /// Sets the cluster id that later handshakes include.
    pub fn set_cluster(&self, cluster: ClusterId) {
        self.lock().local_handshake.cluster = Some(cluster);
    }

    /// Raises the minimum protocol version to `version`. Older nodes are then refused, because they could not
    /// read the cluster's data.
    pub fn raise_min_version(&self, version: u16) {
        self.lock().local_handshake.versions.0 = version;
    }

    /// Updates the cluster members. A connection is closed if its node is no longer a member, or is
    /// registered with a different data directory.
    pub fn set_members(&self, members: Members) {
        let mut state = self.lock();
        state.claims.close_non_members(&state.members, &members);
        state.members = members;
    }

    /// Sets the directory id and the incarnation id of each registered node, so that older copies of these directories are
    /// refused. Internal.
    #[doc(hidden)]
    pub fn set_registrations(&self, registrations: impl Iterator<Item = (Uuid, Uuid)>) {
        let start_of = |(directory, incarnation)| Some((directory, StartId::of_registration(incarnation)?));
        let mut state = self.lock();
        state.starts = registrations.filter_map(start_of).collect();
        // This node may have accepted a copy while its own metadata was behind.
        for claim in state.claims.active.values() {
            let start = state.starts.get(&claim.directory);
            if start.is_some_and(|start| start.check_handshake(claim.key.0, claim.incarnation).is_err()) {
                claim.superseded.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Returns the incarnation in the handshake of the process to which a shard is connected. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn connected_incarnation(&self, node: i32, shard: u16) -> Option<u64> {
        self.lock().claims.active.get(&(node, Direction::Out, shard)).map(|claim| claim.incarnation)
    }

    /// Records that a node of another cluster has tried to connect. One with the id of a registered node is left out,
    /// because that node already counts as unreachable.
    pub(super) fn record_other_cluster(&self, node: i32, now_ms: u64) {
        let mut state = self.lock();
        if !matches!(state.members.nodes.get(&node), Some(Some(_))) {
            state.other_cluster_seen_ms = Some(now_ms);
        }
    }

    /// Returns whether a node of another cluster takes this node for one of its own. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn is_dialled_by_other_cluster(&self, now_ms: u64) -> bool {
        let seen_ms = self.lock().other_cluster_seen_ms;
        seen_ms.is_some_and(|seen_ms| now_ms < seen_ms + OTHER_CLUSTER_GONE_AFTER_MS)
    }

    /// Returns whether a node of this cluster that is not a known member has been refused since the last call. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn take_unknown_node_refusal(&self) -> bool {
        std::mem::take(&mut self.lock().has_refused_unknown_node)
    }

    /// Returns this node's handshake, as the listening side sends it.
    #[must_use]
    pub fn local_handshake(&self) -> HandshakeMessage {
        self.lock().local_handshake.clone()
    }

    /// Verifies that the peer of a TLS connection is the node that it claims to be. `dialled` is the host
    /// that this node dialled, or `None` on the listening side.
    pub(super) fn verify_identity(
        &self,
        transport: &Transport,
        theirs: &HandshakeMessage,
        dialled: Option<&str>,
    ) -> Result<(), Rejection> {
        if !transport.is_tls() {
            return Ok(());
        }
        let peer_certificates = transport.take_peer_certificates().flatten().unwrap_or_default();
        let known_host = self.lock().members.expected_host(theirs);
        self.security.verify_certificate(
            peer_certificates.first(),
            theirs,
            known_host.as_deref(),
            dialled,
        )?;
        if known_host.is_some() || dialled.is_some() {
            return Ok(());
        }
        self.security.check_new_node_host(theirs, self.lock().members.hosts.values().map(|host| &**host))
    }

    pub(super) fn verify_handshake(
        &self,
        dialled: Option<i32>,
        theirs: &HandshakeMessage,
    ) -> Result<u16, Rejection> {
        let mut state = self.lock();
        let result = validate_handshake(&state.local_handshake, &state.members, dialled, theirs);
        state.has_refused_unknown_node |=
            result.as_ref().is_err_and(|one| one.code == RejectionCode::Stranger);
        let version = result?;
        // This holds even if the local metadata is outdated, because a directory's starts only go forward.
        if let Some(start) = state.starts.get(&theirs.directory).filter(|_| version >= RECOVERY_FROM) {
            start.check_handshake(theirs.node, theirs.incarnation)?;
        }
        Ok(version)
    }

    pub(super) fn admit(
        &self,
        direction: Direction,
        shard: u16,
        theirs: &HandshakeMessage,
        now_ms: u64,
        timeout_ms: u64,
    ) -> ClaimOutcome {
        self.lock().claims.admit(direction, shard, theirs, now_ms, timeout_ms)
    }

    pub(super) fn release(&self, claim: &Claim) {
        let mut state = self.lock();
        state.claims.release(claim);
        // A connection that was refused right after its handshake does not count as established, so its
        // refusal is not logged again.
        let active_duration_ms = claim.received_ms.load(Ordering::Relaxed).saturating_sub(claim.admitted_ms);
        if active_duration_ms >= ESTABLISHED_AFTER_MS {
            let (node, direction, _) = claim.key;
            state.logged_rejections.retain(|key, _| (key.0, key.1) != (node, direction));
        }
    }

    /// Whether to log this refusal. Returns true if it has not been logged since the last established
    /// connection with the node. Each refusal is therefore logged once, rather than by every shard at every
    /// attempt.
    pub(super) fn should_log_rejection(
        &self,
        node: i32,
        direction: Direction,
        code: RejectionCode,
        now_ms: u64,
    ) -> bool {
        let wait_ms = if code == RejectionCode::DuplicateNode { LOG_DUPLICATE_AFTER_MS } else { 0 };
        self.should_log_rejection_after(wait_ms, node, direction, code, now_ms)
    }

    /// Like `should_log_rejection`, for a refusal that is logged only after it has persisted for `wait_ms`.
    pub(super) fn should_log_rejection_after(
        &self,
        wait_ms: u64,
        node: i32,
        direction: Direction,
        code: RejectionCode,
        now_ms: u64,
    ) -> bool {
        let mut state = self.lock();
        if state.logged_rejections.len() >= LOGGED_REJECTIONS_MAX {
            state.logged_rejections.clear();
        }
        let logged = state
            .logged_rejections
            .entry((node, direction, code))
            .or_insert(LoggedRejection { first_seen_ms: now_ms, is_logged: false });
        let should_log = !logged.is_logged && now_ms.saturating_sub(logged.first_seen_ms) >= wait_ms;
        logged.is_logged |= should_log;
        should_log
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

#[doc(hidden)]
pub use crate::former::peer_registry::*;

#[cfg(test)]
mod tests {
    use super::*;

    fn handshake(node: i32, directory: u128, incarnation: u64) -> HandshakeMessage {
        HandshakeMessage {
            versions: (1, 1),
            node,
            directory: Uuid::from_u128(directory),
            incarnation,
            shard_count: 4,
            cluster: ClusterId::new("c"),
            source_shard: 0,
            dialled_node: 1,
            address: None,
        }
    }

    /// The registry of node 1, which admits every node.
    fn open_registry() -> Arc<Registry> {
        let identity = Identity {
            node: 1,
            directory: Uuid::from_u128(1),
            incarnation: 1,
            shard_count: 1,
            cluster: None,
            address: None,
        };
        Registry::new(&identity, Members { admits_strangers: true, ..Members::default() })
    }

    fn admit(claims: &mut Claims, shard: u16, theirs: &HandshakeMessage, now_ms: u64) -> ClaimOutcome {
        claims.admit(Direction::In, shard, theirs, now_ms, 500)
    }

    #[test]
    fn the_refusal_of_an_unknown_node_is_reported_once() {
        let registry = open_registry();
        let added = HandshakeMessage { versions: (VERSION_MIN, VERSION_MAX), ..handshake(6, 60, 2) };
        registry.set_members(Members::default());
        assert!(registry.verify_handshake(None, &added).is_err());
        assert!(registry.take_unknown_node_refusal());
        registry.set_members(Members { is_outdated: true, ..Members::default() });
        assert!(registry.verify_handshake(None, &added).is_ok());
        assert!(!registry.take_unknown_node_refusal());
    }

    #[test]
    fn another_cluster_is_reported_while_a_node_that_is_not_registered_dials() {
        let registry = open_registry();
        let nodes = [(2, Some(Uuid::from_u128(2))), (3, None)].into();
        registry.set_members(Members { nodes, ..Members::default() });
        registry.record_other_cluster(2, 0);
        assert!(!registry.is_dialled_by_other_cluster(0));
        for (node, now_ms) in [(3, 1), (4, 60_000)] {
            registry.record_other_cluster(node, now_ms);
            assert!(registry.is_dialled_by_other_cluster(now_ms + OTHER_CLUSTER_GONE_AFTER_MS - 1));
            assert!(!registry.is_dialled_by_other_cluster(now_ms + OTHER_CLUSTER_GONE_AFTER_MS));
        }
    }

    #[test]
    fn older_node_is_rejected_after_the_minimum_version_is_raised() {
        let registry = open_registry();
        let older = HandshakeMessage { versions: (VERSION_MIN, VERSION_MAX - 1), ..handshake(2, 20, 7) };
        assert_eq!(registry.verify_handshake(None, &older), Ok(VERSION_MAX - 1));
        registry.raise_min_version(VERSION_MAX);
        let rejection = registry.verify_handshake(None, &older).unwrap_err();
        assert!(rejection.code == RejectionCode::Version && rejection.text.contains("upgrade the older one"));
        let newer = HandshakeMessage { versions: (VERSION_MIN, VERSION_MAX + 1), ..older };
        assert_eq!(registry.verify_handshake(None, &newer), Ok(VERSION_MAX));
    }

    #[test]
    fn a_newer_connection_waits_until_the_older_has_ended() {
        let mut claims = Claims::default();
        let node = handshake(2, 20, 7);
        let ClaimOutcome::Admitted(first) = admit(&mut claims, 0, &node, 0) else { panic!() };
        assert!(
            matches!(admit(&mut claims, 1, &node, 0), ClaimOutcome::Admitted(_)),
            "a connection from another shard must be admitted too"
        );
        assert!(!first.is_superseded());
        assert!(matches!(admit(&mut claims, 0, &node, 10), ClaimOutcome::Wait));
        assert!(first.is_superseded());
        claims.release(&first);
        let ClaimOutcome::Admitted(second) = admit(&mut claims, 0, &node, 11) else { panic!() };
        claims.release(&first);
        assert!(
            matches!(admit(&mut claims, 0, &node, 12), ClaimOutcome::Wait),
            "a late release freed another connection's claim"
        );
        assert!(second.is_superseded());
    }

    #[test]
    fn a_second_node_with_the_same_id_or_directory_is_rejected_while_the_first_is_active() {
        let mut claims = Claims::default();
        let ClaimOutcome::Admitted(first) = admit(&mut claims, 0, &handshake(2, 20, 7), 0) else { panic!() };
        for conflicting in [handshake(2, 21, 8), handshake(2, 20, 8), handshake(3, 20, 8)] {
            let ClaimOutcome::Refused(rejection) = admit(&mut claims, 1, &conflicting, 499) else {
                panic!("{conflicting:?}")
            };
            assert_eq!(rejection.code, RejectionCode::DuplicateNode);
        }
        assert!(matches!(admit(&mut claims, 0, &handshake(3, 30, 9), 499), ClaimOutcome::Admitted(_)));
        first.on_receive(499);
        assert!(matches!(admit(&mut claims, 0, &handshake(2, 20, 8), 998), ClaimOutcome::Refused(_)));
        assert!(
            matches!(admit(&mut claims, 0, &handshake(2, 20, 8), 999), ClaimOutcome::Wait),
            "the silent connection is replaced"
        );
    }

    #[test]
    fn a_former_member_is_disconnected() {
        let registry = open_registry();
        let claims: Vec<Claim> = [handshake(2, 20, 1), handshake(3, 30, 1), handshake(4, 40, 1)]
            .iter()
            .map(|theirs| match registry.admit(Direction::In, 0, theirs, 0, 500) {
                ClaimOutcome::Admitted(claim) => claim,
                other => panic!("{other:?}"),
            })
            .collect();
        let nodes = BTreeMap::from([(2, None), (3, Some(Uuid::from_u128(31)))]);
        registry.set_members(Members { nodes: nodes.clone(), ..Members::default() });
        let superseded_flags = || claims.iter().map(Claim::is_superseded).collect::<Vec<bool>>();
        assert_eq!(superseded_flags(), [false, true, true]);
        let removed = [Uuid::from_u128(20)].into();
        registry.set_members(Members { nodes, removed, ..Members::default() });
        assert_eq!(
            superseded_flags(),
            [true, true, true],
            "a removed directory is cut off even if its node is listed"
        );
    }

    #[test]
    fn rejection_is_logged_once_until_a_connection_is_established() {
        let registry = open_registry();
        let should_log = |code| registry.should_log_rejection(2, Direction::Out, code, 0);
        assert!(should_log(RejectionCode::Cluster));
        assert!(!should_log(RejectionCode::Cluster));
        assert!(should_log(RejectionCode::Version));
        for (now_ms, should_log) in [(0, false), (4_999, false), (5_000, true), (5_001, false)] {
            let duplicate =
                registry.should_log_rejection(2, Direction::In, RejectionCode::DuplicateNode, now_ms);
            assert_eq!(duplicate, should_log, "at {now_ms} ms");
        }
        for (now_ms, should_log) in [(0, false), (99, false), (100, true), (101, false)] {
            let code = RejectionCode::Untrusted;
            assert_eq!(
                registry.should_log_rejection_after(100, 2, Direction::Out, code, now_ms),
                should_log,
                "at {now_ms} ms"
            );
        }
        for (received_ms, should_log_again) in
            [(ESTABLISHED_AFTER_MS - 1, false), (ESTABLISHED_AFTER_MS, true)]
        {
            let outcome = registry.admit(Direction::Out, 0, &handshake(2, 20, 1), 0, 500);
            let ClaimOutcome::Admitted(claim) = outcome else { panic!() };
            claim.on_receive(received_ms);
            registry.release(&claim);
            assert_eq!(should_log(RejectionCode::Cluster), should_log_again);
        }
        for node in 0..10_000 {
            registry.should_log_rejection(node, Direction::In, RejectionCode::Stranger, 0);
        }
        assert!(registry.lock().logged_rejections.len() <= LOGGED_REJECTIONS_MAX);
    }
}
