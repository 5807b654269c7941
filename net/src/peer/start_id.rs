//! Distinguishes a data directory from an older copy of it, which has the same directory id (core/docs/safety.md, rule 8).
//! Pure. Internal.
//!
//! A directory numbers its starts, and draws a random token for each number. It goes on to the next number only after the
//! cluster has registered the current one. A copy that has missed a registration therefore has a lower number than the
//! registered start, or the same number with another token.
//!
//! ```text
//! incarnation in a handshake (u64)     number: 24 bits | token: 20 bits | random: 20 bits
//! incarnation in the metadata (UUID)   random, with version 8: 64 bits | the incarnation of the handshake
//! ```
//! Older releases register UUIDs of version 4, and the number 0 stands for an unknown start. Neither is checked.

use uuid::Uuid;

use super::handshake::{Rejection, RejectionCode};

const RANDOM_BITS: u32 = 20;
const TOKEN_BITS: u32 = 20;
const NUMBER_MAX: u32 = (1 << 24) - 1;
const UUID_VERSION: u64 = 8;

/// The words by which a node recognises that it was refused as an older copy.
const REFUSAL_TEXT: &str = "runs on an outdated copy of its data directory";

/// One start of a data directory. A start that has not been registered is repeated with the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StartId {
    number: u32,
    token: u32,
}

impl StartId {
    /// Returns `None` if a value is out of range.
    #[must_use]
    pub fn new(number: u32, token: u32) -> Option<Self> {
        ((1..=NUMBER_MAX).contains(&number) && token >> TOKEN_BITS == 0).then_some(Self { number, token })
    }

    /// Returns the number and the token.
    #[must_use]
    pub fn parts(self) -> (u32, u32) {
        (self.number, self.token)
    }

    /// Returns the start after `previous`, or the first one. The last number is repeated for ever.
    #[must_use]
    pub fn after(previous: Option<Self>, random: u32) -> Self {
        match previous {
            Some(last) if last.number == NUMBER_MAX => last,
            _ => Self { number: previous.map_or(1, |id| id.number + 1), token: random >> (32 - TOKEN_BITS) },
        }
    }

    /// Returns the incarnation id of a process. Its low half is the incarnation of the process's handshakes.
    #[must_use]
    pub fn incarnation(start: Option<Self>, random: u128) -> Uuid {
        let (high, low) = Uuid::from_u128(random).as_u64_pair();
        let low = match start {
            Some(Self { number, token }) => {
                let id = (u64::from(number) << TOKEN_BITS) | u64::from(token);
                (id << RANDOM_BITS) | (low >> (64 - RANDOM_BITS))
            }
            None => low >> (64 - TOKEN_BITS - RANDOM_BITS),
        };
        Uuid::from_u64_pair((high & !0xF000) | (UUID_VERSION << 12), low)
    }

    /// Returns the start that an incarnation id in the metadata names.
    #[must_use]
    pub fn of_registration(incarnation: Uuid) -> Option<Self> {
        let (high, low) = incarnation.as_u64_pair();
        Self::of_handshake(low).filter(|_| (high >> 12) & 0xF == UUID_VERSION)
    }

    fn of_handshake(incarnation: u64) -> Option<Self> {
        let id = incarnation >> RANDOM_BITS;
        Self::new((id >> TOKEN_BITS) as u32, id as u32 & ((1 << TOKEN_BITS) - 1))
    }

    /// Refuses a handshake of `node` unless its directory has made this registered start.
    pub(super) fn check_handshake(self, node: i32, incarnation: u64) -> Result<(), Rejection> {
        match Self::of_handshake(incarnation) {
            Some(theirs) if theirs != self && theirs.number <= self.number => Err(Rejection::new(
                RejectionCode::Directory,
                format!("node {node} {REFUSAL_TEXT}: mount its disk, or start it on an empty data directory"),
            )),
            _ => Ok(()),
        }
    }
}

/// Returns whether a peer has refused this node because its directory is an older copy.
#[must_use]
pub fn is_outdated_copy(rejection: &Rejection) -> bool {
    rejection.code == RejectionCode::Directory && rejection.text.contains(REFUSAL_TEXT)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused(registered: StartId, start: Option<StartId>) -> bool {
        let incarnation = StartId::incarnation(start, u128::MAX);
        assert_eq!(StartId::of_registration(incarnation), start);
        registered.check_handshake(1, incarnation.as_u64_pair().1).is_err_and(|one| is_outdated_copy(&one))
    }

    #[test]
    fn only_a_copy_that_has_missed_a_registered_start_is_refused() {
        let first = StartId::after(None, 0);
        let [second, twin] = [u32::MAX, 1 << 20].map(|random| StartId::after(Some(first), random));
        assert!(is_refused(second, Some(first)) && is_refused(second, Some(twin)));
        for accepted in [Some(second), Some(StartId::after(Some(second), 0)), None] {
            assert!(!is_refused(second, accepted), "{accepted:?}");
        }
        assert!(!is_refused(first, Some(second)), "the peer's metadata may be behind");
    }

    #[test]
    fn older_releases_name_no_start_and_the_number_does_not_wrap() {
        let version_4 = Uuid::from_u128(0x0123_4567_89ab_4def_8123_4567_89ab_cdef);
        assert_eq!([version_4, Uuid::nil()].map(StartId::of_registration), [None, None]);
        let last = StartId::new(NUMBER_MAX, 5);
        assert_eq!(Some(StartId::after(last, 0)), last);
    }
}
