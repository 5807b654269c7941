//! Share sessions. A session holds the partitions that one share group member fetches from this node, and an
//! epoch that counts the member's requests.
//!
//! A session ends with the connection that opened it, but a client may send acknowledgements over another
//! connection on another shard. The node therefore has one shared session table. Each connection caches the
//! sessions that it uses, so the table is locked only when a session opens or ends. Each session also has its
//! own lock, which only the requests of that session's client take.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chronik_net::codec::modern::Name;
use chronik_net::codec::{ErrorCode, Uuid};
use chronik_security::principal::Principal;

use crate::coordinator::share::window::Holder;

/// The epoch that opens a session.
pub(crate) const INITIAL_EPOCH: i32 = 0;
/// The epoch that closes a session.
pub(crate) const FINAL_EPOCH: i32 = -1;

/// Group id, member id and principal. The principal is part of the key because member ids are not secret.
pub(crate) type SessionKey = (Name, Name, Principal);

/// The share sessions of a node, and the total number of sessions opened so far.
#[derive(Debug, Default)]
pub struct ShareSessions(Mutex<(BTreeMap<SessionKey, Arc<Session>>, u64)>);

/// A share session.
#[derive(Debug)]
pub struct Session {
    key: SessionKey,
    holder: Holder,
    connection: u64,
    state: Mutex<State>,
}

/// The mutable state of a session.
#[derive(Debug)]
pub struct State {
    /// Expected epoch of the next request; `None` once the session has ended.
    epoch: Option<i32>,
    /// The partitions that the session fetches.
    pub partitions: BTreeSet<(Uuid, i32)>,
    /// Number of fetches so far.
    pub fetch_count: usize,
}

/// The sessions that one connection has used.
#[derive(Debug, Default)]
pub struct UsedSessions(Vec<Arc<Session>>);

impl State {
    /// Handles a partition that cannot be served. The partition normally stays in the session, because this
    /// node may not know about the partition yet. If the session is very large, the partition is removed, so
    /// that a client cannot fill memory with such partitions.
    pub fn evict_if_over_threshold(&mut self, key: &(Uuid, i32)) {
        const EVICTION_THRESHOLD: usize = 10_000;
        if self.partitions.len() > EVICTION_THRESHOLD {
            self.partitions.remove(key);
        }
    }
}

impl Session {
    /// Locks the session's state. Hold the guard only briefly, for one request.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the session was closed or replaced, or its connection has closed.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.state().epoch.is_none()
    }

    /// Returns the session's group, and the `Holder` in whose name the session acquires records.
    #[must_use]
    pub fn holder(&self) -> (Name, Holder) {
        (self.key.0.clone(), self.holder.clone())
    }
}

impl ShareSessions {
    /// Finds, opens or closes the session for a request, depending on `epoch`, and advances the session's
    /// epoch. `sessions_max` is the maximum number of sessions on the node.
    ///
    /// # Errors
    /// The error code for the client.
    pub fn resolve(
        &self,
        (connection, used): (u64, &mut UsedSessions),
        key: SessionKey,
        epoch: i32,
        sessions_max: usize,
    ) -> Result<Arc<Session>, ErrorCode> {
        used.0.retain(|session| !session.has_ended());
        let session = match used.0.iter().find(|session| epoch != INITIAL_EPOCH && session.key == key) {
            Some(session) => session.clone(),
            None => {
                let found = match epoch {
                    INITIAL_EPOCH => self.open(connection, key, sessions_max)?,
                    _ => self.table().0.get(&key).cloned().ok_or(ErrorCode::ShareSessionNotFound)?,
                };
                used.0.push(found.clone());
                found
            }
        };
        if epoch == FINAL_EPOCH {
            self.end(&session);
            return Ok(session);
        }
        match &mut session.state().epoch {
            Some(expected) if *expected == epoch => *expected = epoch.checked_add(1).unwrap_or(1),
            _ => return Err(ErrorCode::InvalidShareSessionEpoch),
        }
        Ok(session)
    }

    /// Ends and returns the sessions of a closed connection, except those that were reopened on another
    /// connection.
    pub fn end_for_connection(
        &self,
        connection: u64,
        used: UsedSessions,
    ) -> impl Iterator<Item = Arc<Session>> {
        used.0.into_iter().filter(move |session| session.connection == connection && self.end(session))
    }

    fn open(&self, connection: u64, key: SessionKey, sessions_max: usize) -> Result<Arc<Session>, ErrorCode> {
        let (sessions, opened_count) = &mut *self.table();
        if let Some(older) = sessions.remove(&key) {
            older.state().epoch = None;
        }
        if sessions.len() >= sessions_max {
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        *opened_count += 1;
        let state =
            Mutex::new(State { epoch: Some(INITIAL_EPOCH), partitions: BTreeSet::new(), fetch_count: 0 });
        let holder = Holder { member: format!("{:?} of {}", key.1, key.2).into(), session: *opened_count };
        let session = Arc::new(Session { key: key.clone(), holder, connection, state });
        sessions.insert(key, session.clone());
        Ok(session)
    }

    /// Ends a session. Returns whether it was still open.
    fn end(&self, session: &Session) -> bool {
        let mut table = self.table();
        session.state().epoch.take().is_some() && table.0.remove(&session.key).is_some()
    }

    fn table(&self) -> MutexGuard<'_, (BTreeMap<SessionKey, Arc<Session>>, u64)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(member: &str, user: &str) -> SessionKey {
        ("g".into(), member.into(), Principal::user(user))
    }

    #[test]
    fn session_epoch_is_shared_across_connections() {
        let (sessions, mut used) = (ShareSessions::default(), <[UsedSessions; 2]>::default());
        let mut resolve_error = |connection_index: usize, key, epoch| {
            sessions.resolve((connection_index as u64, &mut used[connection_index]), key, epoch, 1).err()
        };
        assert_eq!(resolve_error(0, key("a", "u"), 1), Some(ErrorCode::ShareSessionNotFound));
        assert_eq!(
            [(0, 0), (0, 1), (1, 2), (0, 3)].map(|(connection_index, epoch)| resolve_error(
                connection_index,
                key("a", "u"),
                epoch
            )),
            [None; 4]
        );
        assert_eq!(resolve_error(0, key("a", "u"), 5), Some(ErrorCode::InvalidShareSessionEpoch));
        assert_eq!(resolve_error(1, key("a", "other"), 4), Some(ErrorCode::ShareSessionNotFound));
        assert_eq!(resolve_error(1, key("b", "u"), INITIAL_EPOCH), Some(ErrorCode::ShareSessionLimitReached));
        assert_eq!(resolve_error(1, key("a", "u"), FINAL_EPOCH), None);
        assert_eq!(resolve_error(0, key("a", "u"), 4), Some(ErrorCode::ShareSessionNotFound));
        assert_eq!(resolve_error(1, key("b", "u"), INITIAL_EPOCH), None);
    }

    #[test]
    fn same_member_id_of_another_user_is_a_different_holder() {
        let (sessions, mut used) = (ShareSessions::default(), UsedSessions::default());
        let [one, again, other] = ["u", "u", "other"].map(|user| {
            sessions.resolve((1, &mut used), key("a", user), INITIAL_EPOCH, 2).unwrap().holder().1.member
        });
        assert!(one == again && one != other);
    }

    #[test]
    fn closing_an_old_connection_does_not_end_the_new_session() {
        let (sessions, [mut old, mut new]) = (ShareSessions::default(), <[UsedSessions; 2]>::default());
        sessions.resolve((1, &mut old), key("a", "u"), INITIAL_EPOCH, 1).unwrap();
        sessions.resolve((2, &mut new), key("a", "u"), INITIAL_EPOCH, 1).unwrap();
        assert_eq!(sessions.end_for_connection(1, old).count(), 0);
        sessions.resolve((2, &mut new), key("a", "u"), 1, 1).unwrap();
        assert_eq!(sessions.end_for_connection(2, new).count(), 1);
    }
}
