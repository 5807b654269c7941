//! The acknowledged records of one partition in the large mode, and which of them a recovery may lose. Pure.
//!
//! Invariant: an offset is acknowledged for two records only if a recovery has given up one of them.

use std::collections::BTreeMap;
use std::ops::Range;

use chronik_wal::types::PeerId;

#[derive(Clone, Copy, Debug)]
pub(super) struct Acknowledged {
    pub(super) record: u64,
    /// The replica to which it was sent.
    pub(super) leader: PeerId,
    pub(super) sent_us: u64,
    pub(super) at_us: u64,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The records that must be readable, by offset.
    records: BTreeMap<i64, Acknowledged>,
    /// The peer id of each recovery, and the offset from which the records of earlier peers may be lost.
    losses: BTreeMap<PeerId, i64>,
    /// The replicas that were given up without their knowledge, and the time from which they must accept no record.
    forbidden: BTreeMap<PeerId, u64>,
    /// The highest offset up to which a client has asked to delete records.
    deleted_before: i64,
}

impl Ledger {
    pub(super) fn acknowledge(&mut self, offset: i64, new: Acknowledged) -> Result<(), String> {
        if self.forbidden.get(&new.leader).is_some_and(|since_us| new.sent_us > *since_us) {
            return Err(format!("a replica that was given up has acknowledged {new:?}"));
        }
        if self.losses.iter().any(|(peer, from)| new.leader < *peer && offset >= *from) {
            return Ok(());
        }
        match self.records.insert(offset, new) {
            Some(old) => Err(format!("offset {offset} was acknowledged for both {old:?} and {new:?}")),
            None => Ok(()),
        }
    }

    pub(super) fn forbid_writes(&mut self, peer: PeerId, since_us: u64) {
        self.forbidden.insert(peer, since_us);
    }

    pub(super) fn forbids_writes(&self, peer: PeerId) -> bool {
        self.forbidden.contains_key(&peer)
    }

    pub(super) fn knows_recovery(&self, peer: PeerId) -> bool {
        self.losses.contains_key(&peer)
    }

    pub(super) fn accept_loss(&mut self, peer: PeerId, from: i64) {
        self.losses.insert(peer, from);
        self.records.retain(|offset, one| one.leader >= peer || *offset < from);
    }

    /// Allows the older half of the records to be deleted, and returns the new log start offset.
    pub(super) fn delete_older_half(&mut self) -> Option<i64> {
        let before = *self.required().nth(self.required().count() / 2)?.0;
        self.deleted_before = before;
        Some(before)
    }

    fn required(&self) -> impl Iterator<Item = (&i64, &Acknowledged)> {
        self.records.range(self.deleted_before..)
    }

    /// Returns the first offset outside `offsets` that was acknowledged before `until_us`.
    pub(super) fn first_missing(&self, offsets: &Range<i64>, until_us: u64) -> Option<i64> {
        self.required()
            .find(|(offset, one)| one.at_us < until_us && !offsets.contains(offset))
            .map(|(offset, _)| *offset)
    }

    /// Compares the records that a replica has served, by offset, with the acknowledged ones.
    pub(super) fn compare(&self, served: &BTreeMap<i64, u64>) -> Result<(), String> {
        match self.required().find(|(offset, one)| served.get(offset) != Some(&one.record)) {
            Some((offset, one)) => {
                Err(format!("offset {offset} has {:?} instead of {one:?}", served.get(offset)))
            }
            None => Ok(()),
        }
    }

    pub(super) fn end_offset(&self) -> i64 {
        self.records.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }
}
