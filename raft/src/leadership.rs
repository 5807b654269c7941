//! A replica's view of which replica leads its Raft group.

use chronik_wal::types::{PeerId, Term};

/// The leadership of a Raft group as one replica sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Leadership {
    /// This replica leads and has applied an entry of its own term. Its state is complete, so it may serve
    /// clients.
    Leader {
        /// The current term, which is the leader epoch of the batches that this replica appends.
        term: Term,
    },
    /// This replica won the election but has not yet applied an entry of its own term. It does not serve
    /// clients yet.
    Elected {
        /// The term that it won.
        term: Term,
    },
    /// Another replica leads.
    Follower {
        /// The leader.
        leader: PeerId,
        /// The leader's term.
        term: Term,
    },
    /// No leader is known in this term. An election is due or in progress.
    Unknown {
        /// The newest term seen.
        term: Term,
    },
}

impl Leadership {
    /// Returns the term of this state. A state with a higher term supersedes one with a lower term.
    #[must_use]
    pub fn term(self) -> Term {
        match self {
            Self::Leader { term }
            | Self::Elected { term }
            | Self::Follower { term, .. }
            | Self::Unknown { term } => term,
        }
    }
}
