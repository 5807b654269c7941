//! Incremental fetch sessions (KIP-227): a client lists its partitions once, and afterwards sends only
//! changes.
//!
//! Pure. Each shard has one cache for its connections. When a connection moves to another shard, its session
//! moves with it ([`SessionCache::take`], [`SessionCache::put`]). A client that reconnects to a different
//! shard gets FETCH_SESSION_ID_NOT_FOUND and starts a new session, which all clients do silently.
//!
//! Invariants:
//! - Only the user who opened a session can continue it, because its responses reveal topic names and session
//!   ids can be guessed.
//! - The number of sessions and the number of partitions in them are bounded.
//! - Each session epoch is accepted only once.
//! - A session id encodes the shard that created it (`id % shard_count`), so no two shards assign the same
//!   id.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_net::codec::ErrorCode;
use chronik_security::principal::Principal;
use chronik_wal::types::{KafkaOffset, LeaderEpoch};
use uuid::Uuid;

use crate::metadata::names::NAME_LENGTH_MAX;

/// A session unused for this long may be evicted for a new one, as in Kafka.
const EVICTABLE_AFTER_MS: u64 = 120_000;

/// Maximum total number of partitions in the sessions of a shard. This bounds memory use, at about 100 bytes
/// per partition.
pub(super) const PARTITIONS_MAX: usize = 500_000;

/// A topic identifier: the name up to Fetch v12, the id from v13.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicKey {
    /// By name.
    Name(Bytes),
    /// By id.
    Id(Uuid),
}

/// A partition in a session.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionKey {
    /// The topic.
    pub topic: TopicKey,
    /// Partition index.
    pub partition: i32,
}

/// The client's fetch parameters for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionFetchParams {
    /// Fetch offset.
    pub offset: KafkaOffset,
    /// Maximum number of bytes to return.
    pub max_bytes: u32,
    /// Current leader epoch as known to the client; −1 for none.
    pub current_epoch: LeaderEpoch,
    /// The epoch of the client's last record; −1 for none.
    pub last_fetched_epoch: LeaderEpoch,
}

/// The state of a partition as last reported to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReportedState {
    /// The high watermark.
    pub high_watermark: KafkaOffset,
    /// The log start offset.
    pub log_start_offset: KafkaOffset,
    /// Whether the last response had an error for this partition.
    pub error: bool,
}

impl ReportedState {
    const UNREPORTED: ReportedState =
        ReportedState { high_watermark: KafkaOffset(-1), log_start_offset: KafkaOffset(-1), error: false };
}

#[derive(Debug)]
struct Slot {
    key: PartitionKey,
    params: PartitionFetchParams,
    reported: ReportedState,
}

/// One client's session.
#[derive(Debug)]
struct Session {
    principal: Option<Principal>,
    epoch: i32,
    uses_topic_ids: bool,
    last_used_ms: u64,
    /// Partitions in the order in which they are served. A partition that returned records moves to the end.
    slots: BTreeMap<u64, Slot>,
    positions: BTreeMap<PartitionKey, u64>,
    next_position: u64,
}

impl Session {
    fn new(principal: Option<&Principal>, by_id: bool, now_ms: u64) -> Self {
        Self {
            principal: principal.cloned(),
            epoch: 1,
            uses_topic_ids: by_id,
            last_used_ms: now_ms,
            slots: BTreeMap::new(),
            positions: BTreeMap::new(),
            next_position: 0,
        }
    }

    /// Adds or changes a partition, and returns its slot.
    fn put(&mut self, key: PartitionKey, params: PartitionFetchParams) -> u64 {
        if let Some(&position) = self.positions.get(&key) {
            self.slots.entry(position).and_modify(|slot| slot.params = params);
            return position;
        }
        self.positions.insert(key.clone(), self.next_position);
        self.slots.insert(self.next_position, Slot { key, params, reported: ReportedState::UNREPORTED });
        self.next_position += 1;
        self.next_position - 1
    }

    fn remove(&mut self, key: &PartitionKey) {
        if let Some(position) = self.positions.remove(key) {
            self.slots.remove(&position);
        }
    }
}

/// The session-related fields of a fetch request.
#[derive(Debug)]
pub struct SessionRequest<'a> {
    /// The user who sent the request.
    pub principal: Option<&'a Principal>,
    /// Session id; 0 for none.
    pub id: i32,
    /// Session epoch: 0 opens a session, −1 closes it.
    pub epoch: i32,
    /// Whether the request identifies topics by id.
    pub by_id: bool,
    /// The requested partitions, in order.
    pub partitions: Vec<(PartitionKey, PartitionFetchParams)>,
    /// The partitions to remove from the session.
    pub forgotten: Vec<PartitionKey>,
}

/// The partitions that a fetch reads, and the form of its response.
#[derive(Debug, PartialEq, Eq)]
pub struct Plan {
    /// Session id for the response; 0 for none.
    pub session_id: i32,
    /// Whether the response contains only partitions that have changed.
    pub incremental: bool,
    /// The partitions to read, in order.
    pub partitions: Vec<(PartitionKey, PartitionFetchParams)>,
}

/// A session that is being moved to another shard.
#[derive(Debug)]
pub struct MovedSession {
    id: i32,
    session: Box<Session>,
}

/// The fetch sessions of one shard.
#[derive(Debug)]
pub struct SessionCache {
    sessions: BTreeMap<i32, Session>,
    partition_count: usize,
    /// The limit for the sessions of all shards, and the number that the other shards have.
    session_count_max: usize,
    other_session_count: usize,
    shard: i32,
    shard_count: i32,
    next_id: i32,
    /// Number of sessions evicted or denied for lack of capacity since the last [`Self::take_evicted_or_denied_count`].
    evicted_or_denied_count: usize,
}

impl SessionCache {
    /// Creates a cache of at most `session_count_max` sessions. `seed` makes session ids differ between
    /// restarts.
    #[must_use]
    pub fn new(session_count_max: usize, shard: u16, shard_count: u16, seed: u32) -> Self {
        let shard_count = i32::from(shard_count).max(1);
        let next_id = (seed >> 2) as i32 / shard_count;
        Self {
            sessions: BTreeMap::new(),
            partition_count: 0,
            session_count_max,
            other_session_count: 0,
            shard: i32::from(shard),
            shard_count,
            next_id,
            evicted_or_denied_count: 0,
        }
    }

    /// Sets the number of sessions on the node's other shards, which count against the limit.
    pub(crate) fn set_other_session_count(&mut self, count: usize) {
        self.other_session_count = count;
    }

    /// Returns how many sessions this shard may have. It can evict only its own, so it always gets an equal part, however
    /// many sessions were abandoned on other shards.
    fn own_session_count_max(&self) -> usize {
        let equal_part = self.session_count_max.div_ceil(self.shard_count as usize);
        self.session_count_max.saturating_sub(self.other_session_count).max(equal_part)
    }

    /// Returns the number of sessions evicted or denied for lack of capacity since the last call.
    pub fn take_evicted_or_denied_count(&mut self) -> usize {
        std::mem::take(&mut self.evicted_or_denied_count)
    }

    /// Returns the number of sessions and the total number of partitions in them.
    #[must_use]
    pub fn sizes(&self) -> (usize, usize) {
        (self.sessions.len(), self.partition_count)
    }

    /// Determines which partitions a request reads.
    ///
    /// # Errors
    /// FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH or FETCH_SESSION_TOPIC_ID_ERROR; the client
    /// then starts a new session.
    pub fn plan(&mut self, request: SessionRequest<'_>, now_ms: u64) -> Result<Plan, ErrorCode> {
        let (mut plan, _) = self.accept(request, now_ms)?;
        if plan.incremental {
            let slots = self.slots(plan.session_id).into_iter();
            plan.partitions = slots.filter_map(|slot| self.partition(plan.session_id, slot)).collect();
        }
        Ok(plan)
    }

    /// Like [`Self::plan`], but an incremental plan lists no partitions. Returns the slots that such a request
    /// has added or changed instead.
    pub(super) fn accept(
        &mut self,
        request: SessionRequest<'_>,
        now_ms: u64,
    ) -> Result<(Plan, Vec<u64>), ErrorCode> {
        if request.epoch == -1 || (request.id == 0 && request.epoch != 0) {
            self.close(&request);
            return Ok((
                Plan { session_id: 0, incremental: false, partitions: request.partitions },
                Vec::new(),
            ));
        }
        if request.epoch == 0 {
            self.close(&request);
            return Ok((self.open(request, now_ms), Vec::new()));
        }
        self.continue_session(request, now_ms)
    }

    /// Returns the number of partitions of a request that was just accepted.
    pub(super) fn plan_partition_count(&self, plan: &Plan) -> usize {
        let session = self.sessions.get(&plan.session_id).filter(|_| plan.incremental);
        session.map_or(plan.partitions.len(), |session| session.slots.len())
    }

    /// Returns the slots of all partitions of a session. Lower slots are served first.
    pub(super) fn slots(&self, id: i32) -> Vec<u64> {
        self.sessions.get(&id).into_iter().flat_map(|session| session.slots.keys().copied()).collect()
    }

    /// Returns the partition in a slot.
    pub(super) fn partition(&self, id: i32, slot: u64) -> Option<(PartitionKey, PartitionFetchParams)> {
        self.sessions.get(&id)?.slots.get(&slot).map(|slot| (slot.key.clone(), slot.params))
    }

    /// Returns whether `epoch` is the next one of a session.
    pub(super) fn is_next_epoch(&self, id: i32, epoch: i32) -> bool {
        self.sessions.get(&id).is_some_and(|session| session.epoch == epoch)
    }

    /// Removes a session so that it can move to another shard.
    pub fn take(&mut self, id: i32) -> Option<MovedSession> {
        let session = self.sessions.remove(&id)?;
        self.partition_count -= session.slots.len();
        Some(MovedSession { id, session: Box::new(session) })
    }

    /// Inserts a session that comes from another shard. The session is dropped, as if evicted, if the cache
    /// is full or already has a session with the same id. Ids can collide only after a shard's id counter has
    /// wrapped around.
    pub fn put(&mut self, moved: MovedSession, now_ms: u64) {
        let MovedSession { id, session } = moved;
        let partition_count = session.slots.len();
        if !self.sessions.contains_key(&id) && self.evict_idle(partition_count, now_ms) {
            self.partition_count += partition_count;
            self.sessions.insert(id, *session);
        }
    }

    fn open(&mut self, request: SessionRequest<'_>, now_ms: u64) -> Plan {
        let partition_count = request.partitions.len();
        if partition_count == 0 || has_invalid_name(&request) || !self.evict_idle(partition_count, now_ms) {
            return Plan { session_id: 0, incremental: false, partitions: request.partitions };
        }
        let mut session = Session::new(request.principal, request.by_id, now_ms);
        for (key, params) in &request.partitions {
            session.put(key.clone(), *params);
        }
        self.partition_count += session.slots.len();
        let id = self.unused_id();
        self.sessions.insert(id, session);
        Plan { session_id: id, incremental: false, partitions: request.partitions }
    }

    fn continue_session(
        &mut self,
        request: SessionRequest<'_>,
        now_ms: u64,
    ) -> Result<(Plan, Vec<u64>), ErrorCode> {
        let session = self
            .sessions
            .get_mut(&request.id)
            .filter(|session| session.principal.as_ref() == request.principal);
        let session = session.ok_or(ErrorCode::FetchSessionIdNotFound)?;
        if session.epoch != request.epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if session.uses_topic_ids != request.by_id {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        let (before, has_invalid_name) = (session.slots.len(), has_invalid_name(&request));
        let changed = request.partitions.into_iter().map(|(key, params)| session.put(key, params)).collect();
        for key in &request.forgotten {
            session.remove(key);
        }
        session.last_used_ms = now_ms;
        session.epoch = next_epoch(session.epoch);
        self.partition_count = self.partition_count + session.slots.len() - before;
        if self.partition_count > PARTITIONS_MAX || has_invalid_name {
            self.drop_session(request.id);
            self.evicted_or_denied_count += 1;
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
        let incremental = !session.slots.is_empty();
        if !incremental {
            self.drop_session(request.id);
        }
        let session_id = if incremental { request.id } else { 0 };
        Ok((Plan { session_id, incremental, partitions: Vec::new() }, changed))
    }

    /// Records the partition state that is being reported, and returns whether an incremental response must
    /// include the partition. A partition that returned records moves to the end of the serving order.
    pub fn record_reported(
        &mut self,
        session_id: i32,
        key: &PartitionKey,
        reported: ReportedState,
        has_records: bool,
    ) -> bool {
        self.update_slot(session_id, key, reported, has_records).is_none_or(|(_, must_include)| must_include)
    }

    /// Like [`Self::record_reported`], but also returns the partition's slot, or `None` if the session has none for it.
    pub(super) fn update_slot(
        &mut self,
        id: i32,
        key: &PartitionKey,
        reported: ReportedState,
        has_records: bool,
    ) -> Option<(u64, bool)> {
        let session = self.sessions.get_mut(&id)?;
        let position = session.positions.get_mut(key)?;
        if !has_records {
            let before = std::mem::replace(&mut session.slots.get_mut(position)?.reported, reported);
            return Some((*position, reported.error || before != reported));
        }
        let slot = session.slots.remove(position)?;
        *position = session.next_position;
        session.slots.insert(*position, Slot { reported, ..slot });
        session.next_position += 1;
        Some((*position, true))
    }

    fn close(&mut self, request: &SessionRequest<'_>) {
        if self
            .sessions
            .get(&request.id)
            .is_some_and(|session| session.principal.as_ref() == request.principal)
        {
            self.drop_session(request.id);
        }
    }

    fn drop_session(&mut self, id: i32) {
        if let Some(session) = self.sessions.remove(&id) {
            self.partition_count -= session.slots.len();
        }
    }

    /// Evicts idle sessions, oldest first, until one more session fits. Returns whether it fits.
    fn evict_idle(&mut self, partition_count: usize, now_ms: u64) -> bool {
        loop {
            let fits = self.sessions.len() < self.own_session_count_max()
                && self.partition_count + partition_count <= PARTITIONS_MAX;
            if fits {
                return true;
            }
            self.evicted_or_denied_count += 1;
            let oldest = self.sessions.iter().min_by_key(|(_, session)| session.last_used_ms);
            let Some((id, used_ms)) = oldest.map(|(id, session)| (*id, session.last_used_ms)) else {
                return false;
            };
            if now_ms.saturating_sub(used_ms) < EVICTABLE_AFTER_MS {
                return false;
            }
            self.drop_session(id);
        }
    }

    fn unused_id(&mut self) -> i32 {
        loop {
            self.next_id = if self.next_id >= i32::MAX / self.shard_count - 1 { 1 } else { self.next_id + 1 };
            let id = self.next_id * self.shard_count + self.shard;
            if id > 0 && !self.sessions.contains_key(&id) {
                return id;
            }
        }
    }
}

/// Returns the epoch of the request that follows one with `epoch`.
pub(super) fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

/// Returns whether the request contains a name that is too long for a topic. Sessions never store such a
/// name, because it can be up to 32 KiB long.
fn has_invalid_name(request: &SessionRequest<'_>) -> bool {
    let is_too_long =
        |topic: &TopicKey| matches!(topic, TopicKey::Name(name) if name.len() > NAME_LENGTH_MAX);
    request.partitions.iter().any(|(key, _)| is_too_long(&key.topic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incremental_fetches_cannot_grow_a_session_beyond_the_limit() {
        let mut cache = SessionCache::new(10, 0, 1, 0);
        let request_with = |id, epoch, partitions: Vec<PartitionKey>| SessionRequest {
            principal: None,
            id,
            epoch,
            by_id: false,
            partitions: partitions.into_iter().map(|key| (key, params_at(0))).collect(),
            forgotten: Vec::new(),
        };
        let long = PartitionKey { topic: TopicKey::Name(vec![b'x'; 250].into()), partition: 0 };
        for added in [(1..=PARTITIONS_MAX as i32).map(key).collect(), vec![long]] {
            let id = cache.plan(request_with(0, 0, vec![key(0)]), 0).unwrap().session_id;
            assert_eq!(cache.plan(request_with(id, 1, added), 0), Err(ErrorCode::FetchSessionIdNotFound));
            assert_eq!((cache.sizes(), cache.take_evicted_or_denied_count()), ((0, 0), 1));
        }
    }

    fn key(partition: i32) -> PartitionKey {
        PartitionKey { topic: TopicKey::Name(Bytes::from_static(b"t")), partition }
    }

    fn params_at(offset: i64) -> PartitionFetchParams {
        PartitionFetchParams {
            offset: KafkaOffset(offset),
            max_bytes: 100,
            current_epoch: LeaderEpoch(-1),
            last_fetched_epoch: LeaderEpoch(-1),
        }
    }

    fn request(id: i32, epoch: i32, partitions: &[(i32, i64)], forgotten: &[i32]) -> SessionRequest<'static> {
        SessionRequest {
            principal: None,
            id,
            epoch,
            by_id: false,
            partitions: partitions.iter().map(|(p, o)| (key(*p), params_at(*o))).collect(),
            forgotten: forgotten.iter().map(|p| key(*p)).collect(),
        }
    }

    fn reported(high_watermark: i64) -> ReportedState {
        ReportedState {
            high_watermark: KafkaOffset(high_watermark),
            log_start_offset: KafkaOffset(0),
            error: false,
        }
    }

    #[test]
    fn session_remembers_partitions_and_reports_only_changes() {
        let mut cache = SessionCache::new(10, 1, 2, 77);
        let opened = cache.plan(request(0, 0, &[(0, 5), (1, 6)], &[]), 0).unwrap();
        assert!(opened.session_id > 0 && opened.session_id % 2 == 1 && !opened.incremental);
        let id = opened.session_id;
        assert!(
            cache.record_reported(id, &key(0), reported(9), false),
            "a partition that has never been reported must be included"
        );
        assert!(cache.record_reported(id, &key(1), reported(9), true));

        let next = cache.plan(request(id, 1, &[(1, 7)], &[]), 1).unwrap();
        assert!(next.incremental);
        assert_eq!(next.partitions, [(key(0), params_at(5)), (key(1), params_at(7))]);
        assert!(
            !cache.record_reported(id, &key(0), reported(9), false),
            "an unchanged partition must be omitted"
        );
        assert!(
            cache.record_reported(id, &key(0), reported(10), false),
            "a partition whose high watermark changed must be included"
        );

        let dropped = cache.plan(request(id, 2, &[], &[0]), 1).unwrap();
        assert_eq!(dropped.partitions, [(key(1), params_at(7))]);
        assert_eq!(cache.sizes(), (1, 1));
    }

    #[test]
    fn partition_that_returned_records_moves_to_the_end_of_the_order() {
        let mut cache = SessionCache::new(10, 0, 1, 1);
        let id = cache.plan(request(0, 0, &[(0, 0), (1, 0)], &[]), 0).unwrap().session_id;
        cache.record_reported(id, &key(0), reported(1), true);
        let next = cache.plan(request(id, 1, &[], &[]), 0).unwrap();
        assert_eq!(next.partitions[0].0, key(1));
    }

    #[test]
    fn wrong_epochs_and_unknown_sessions_are_rejected() {
        let mut cache = SessionCache::new(10, 0, 1, 1);
        let id = cache.plan(request(0, 0, &[(0, 0)], &[]), 0).unwrap().session_id;
        assert_eq!(cache.plan(request(id, 5, &[], &[]), 0), Err(ErrorCode::InvalidFetchSessionEpoch));
        assert_eq!(cache.plan(request(id + 1, 1, &[], &[]), 0), Err(ErrorCode::FetchSessionIdNotFound));
        let mut by_id = request(id, 1, &[], &[]);
        by_id.by_id = true;
        assert_eq!(cache.plan(by_id, 0), Err(ErrorCode::FetchSessionTopicIdError));
        assert_eq!(cache.plan(request(id, -1, &[(0, 0)], &[]), 0).unwrap().session_id, 0);
        assert_eq!(cache.sizes(), (0, 0), "epoch -1 must close the session");
    }

    #[test]
    fn only_the_user_who_opened_a_session_can_continue_it() {
        let (alice, bob) = (Principal::user("alice"), Principal::user("bob"));
        let mut cache = SessionCache::new(10, 0, 1, 1);
        let request_from = |principal, id, epoch| SessionRequest {
            principal: Some(principal),
            ..request(id, epoch, &[], &[])
        };
        let opening = SessionRequest { principal: Some(&alice), ..request(0, 0, &[(0, 5)], &[]) };
        let id = cache.plan(opening, 0).unwrap().session_id;
        assert_eq!(cache.plan(request_from(&bob, id, 1), 0), Err(ErrorCode::FetchSessionIdNotFound));
        for epoch in [0, -1] {
            assert_eq!(cache.plan(request_from(&bob, id, epoch), 0).unwrap().partitions, []);
        }
        assert_eq!(cache.plan(request_from(&alice, id, 1), 0).unwrap().partitions, [(key(0), params_at(5))]);
        cache.plan(request_from(&alice, id, -1), 0).unwrap();
        assert_eq!(cache.sizes(), (0, 0));
    }

    #[test]
    fn session_keeps_its_state_when_moved_to_another_shard() {
        let (mut source_cache, mut target_cache) =
            (SessionCache::new(1, 0, 2, 1), SessionCache::new(1, 1, 2, 1));
        let id = source_cache.plan(request(0, 0, &[(0, 5), (1, 6)], &[]), 0).unwrap().session_id;
        source_cache.record_reported(id, &key(0), reported(9), true);
        let moved = source_cache.take(id).expect("the session exists");
        assert!(source_cache.take(id).is_none() && source_cache.take(0).is_none());
        assert_eq!(source_cache.sizes(), (0, 0));
        assert_eq!(source_cache.plan(request(id, 1, &[], &[]), 1), Err(ErrorCode::FetchSessionIdNotFound));

        target_cache.put(moved, 1);
        assert_eq!(target_cache.sizes(), (1, 2));
        let next = target_cache.plan(request(id, 1, &[(0, 9)], &[]), 2).unwrap();
        assert!(next.incremental);
        assert_eq!(next.session_id, id);
        assert_eq!(next.partitions, [(key(1), params_at(6)), (key(0), params_at(9))]);
        assert!(
            !target_cache.record_reported(id, &key(0), reported(9), false),
            "the reported state moved with the session"
        );
    }

    #[test]
    fn moved_session_is_dropped_if_the_cache_is_full_or_its_id_is_in_use() {
        let (mut source_cache, mut target_cache) =
            (SessionCache::new(9, 0, 2, 1), SessionCache::new(1, 1, 2, 1));
        let id = source_cache.plan(request(0, 0, &[(0, 5)], &[]), 0).unwrap().session_id;
        let own = target_cache.plan(request(0, 0, &[(0, 5)], &[]), 0).unwrap().session_id;
        target_cache.put(source_cache.take(id).unwrap(), 1);
        assert_eq!(target_cache.plan(request(id, 1, &[], &[]), 1), Err(ErrorCode::FetchSessionIdNotFound));
        assert_eq!(target_cache.sizes(), (1, 1));
        assert!(target_cache.plan(request(own, 1, &[], &[]), 1).is_ok());

        let id = source_cache.plan(request(0, 0, &[(0, 5)], &[]), 0).unwrap().session_id;
        let mut other_cache = SessionCache::new(9, 0, 2, 1);
        while other_cache.plan(request(0, 0, &[(0, 7), (1, 7)], &[]), 0).unwrap().session_id != id {}
        let before = source_cache.sizes();
        source_cache.put(other_cache.take(id).unwrap(), 1);
        assert_eq!(source_cache.sizes(), before);
        assert_eq!(
            source_cache.plan(request(id, 1, &[], &[]), 1).unwrap().partitions,
            [(key(0), params_at(5))]
        );
    }

    #[test]
    fn a_full_cache_evicts_only_stale_sessions() {
        let mut cache = SessionCache::new(1, 0, 1, 1);
        let first = cache.plan(request(0, 0, &[(0, 0)], &[]), 0).unwrap().session_id;
        let second = cache.plan(request(0, 0, &[(0, 0)], &[]), 10).unwrap();
        assert_eq!(second.session_id, 0, "the cache is full, so the client continues without a session");
        let third = cache.plan(request(0, 0, &[(0, 0)], &[]), EVICTABLE_AFTER_MS).unwrap();
        assert!(third.session_id > 0 && third.session_id != first);
    }
}
