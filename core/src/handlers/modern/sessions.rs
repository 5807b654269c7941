//! Share sessions: the partitions that one member of a share group fetches from this node, and the count of its
//! requests.
//!
//! A session ends with the connection that opened it, but a client may acknowledge over another one, on another
//! shard. So the node has one table of them. A connection keeps those that it uses: the table's lock is taken when
//! a session opens or ends, and a session's own only ever by its one client.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chronik_net::codec::modern::Name;
use chronik_net::codec::{ErrorCode, Uuid};
use chronik_security::principal::Principal;

use crate::coordinator::share::window::Holder;

/// The epoch that opens a session.
pub const OPENS: i32 = 0;
/// The epoch that ends it.
pub const CLOSES: i32 = -1;

/// Group, member, and whose it is: a member's id is no secret.
pub type SessionKey = (Name, Name, Principal);

/// The share sessions of a node, and how many it has ever opened.
#[derive(Debug, Default)]
pub struct ShareSessions(Mutex<(BTreeMap<SessionKey, Arc<Session>>, u64)>);

/// One of them.
#[derive(Debug)]
pub struct Session {
    key: SessionKey,
    holder: Holder,
    connection: u64,
    state: Mutex<State>,
}

/// What changes in a session.
#[derive(Debug)]
pub struct State {
    /// Of the next request; none once it has ended.
    epoch: Option<i32>,
    /// What it fetches.
    pub partitions: BTreeSet<(Uuid, i32)>,
    /// How often it has fetched.
    pub turn: usize,
}

/// The sessions that one connection has used.
#[derive(Debug, Default)]
pub struct UsedSessions(Vec<Arc<Session>>);

impl State {
    /// A partition cannot be served. It may be that this node has yet to hear of it, so it stays; but a client cannot
    /// fill the memory with such.
    pub fn forget_if_crowded(&mut self, place: &(Uuid, i32)) {
        const CROWDED: usize = 10_000;
        if self.partitions.len() > CROWDED {
            self.partitions.remove(place);
        }
    }
}

impl Session {
    /// Its state, for the moment of one request.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether it was closed, replaced, or left by its connection.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.state().epoch.is_none()
    }

    /// Its group, and who holds what it acquires.
    #[must_use]
    pub fn holder(&self) -> (Name, Holder) {
        (self.key.0.clone(), self.holder.clone())
    }
}

impl ShareSessions {
    /// The session of a request with this epoch on this connection; the request is counted. The node has `most`.
    ///
    /// # Errors
    /// What the client is told.
    pub fn enter(
        &self,
        (connection, used): (u64, &mut UsedSessions),
        key: SessionKey,
        epoch: i32,
        most: usize,
    ) -> Result<Arc<Session>, ErrorCode> {
        used.0.retain(|session| !session.has_ended());
        let session = match used.0.iter().find(|session| epoch != OPENS && session.key == key) {
            Some(session) => session.clone(),
            None => {
                let found = match epoch {
                    OPENS => self.open(connection, key, most)?,
                    _ => self.table().0.get(&key).cloned().ok_or(ErrorCode::ShareSessionNotFound)?,
                };
                used.0.push(found.clone());
                found
            }
        };
        if epoch == CLOSES {
            self.end(&session);
            return Ok(session);
        }
        match &mut session.state().epoch {
            Some(expected) if *expected == epoch => *expected = epoch.checked_add(1).unwrap_or(1),
            _ => return Err(ErrorCode::InvalidShareSessionEpoch),
        }
        Ok(session)
    }

    /// A connection has ended. Gives the sessions that end with it: not those that were opened again elsewhere.
    pub fn leave(&self, connection: u64, used: UsedSessions) -> impl Iterator<Item = Arc<Session>> {
        used.0.into_iter().filter(move |session| session.connection == connection && self.end(session))
    }

    fn open(&self, connection: u64, key: SessionKey, most: usize) -> Result<Arc<Session>, ErrorCode> {
        let (sessions, opened) = &mut *self.table();
        if let Some(older) = sessions.remove(&key) {
            older.state().epoch = None;
        }
        if sessions.len() >= most {
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        *opened += 1;
        let state = Mutex::new(State { epoch: Some(OPENS), partitions: BTreeSet::new(), turn: 0 });
        let holder = Holder { member: format!("{:?} of {}", key.1, key.2).into(), session: *opened };
        let session = Arc::new(Session { key: key.clone(), holder, connection, state });
        sessions.insert(key, session.clone());
        Ok(session)
    }

    /// Gives whether it was open until now.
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
    fn requests_count_one_epoch_on_whichever_connection() {
        let (sessions, mut used) = (ShareSessions::default(), <[UsedSessions; 2]>::default());
        let mut enter =
            |at: usize, key, epoch| sessions.enter((at as u64, &mut used[at]), key, epoch, 1).err();
        assert_eq!(enter(0, key("a", "u"), 1), Some(ErrorCode::ShareSessionNotFound));
        assert_eq!(
            [(0, 0), (0, 1), (1, 2), (0, 3)].map(|(at, epoch)| enter(at, key("a", "u"), epoch)),
            [None; 4]
        );
        assert_eq!(enter(0, key("a", "u"), 5), Some(ErrorCode::InvalidShareSessionEpoch));
        assert_eq!(enter(1, key("a", "other"), 4), Some(ErrorCode::ShareSessionNotFound));
        assert_eq!(enter(1, key("b", "u"), OPENS), Some(ErrorCode::ShareSessionLimitReached));
        assert_eq!(enter(1, key("a", "u"), CLOSES), None);
        assert_eq!(enter(0, key("a", "u"), 4), Some(ErrorCode::ShareSessionNotFound));
        assert_eq!(enter(1, key("b", "u"), OPENS), None);
    }

    #[test]
    fn another_user_holds_nothing_by_a_members_id() {
        let (sessions, mut used) = (ShareSessions::default(), UsedSessions::default());
        let [one, again, other] = ["u", "u", "other"]
            .map(|user| sessions.enter((1, &mut used), key("a", user), OPENS, 2).unwrap().holder().1.member);
        assert!(one == again && one != other);
    }

    #[test]
    fn the_end_of_an_old_connection_leaves_the_new_session_alone() {
        let (sessions, [mut old, mut new]) = (ShareSessions::default(), <[UsedSessions; 2]>::default());
        sessions.enter((1, &mut old), key("a", "u"), OPENS, 1).unwrap();
        sessions.enter((2, &mut new), key("a", "u"), OPENS, 1).unwrap();
        assert_eq!(sessions.leave(1, old).count(), 0);
        sessions.enter((2, &mut new), key("a", "u"), 1, 1).unwrap();
        assert_eq!(sessions.leave(2, new).count(), 1);
    }
}
