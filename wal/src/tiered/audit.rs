//! Compares a partition's object list with the contents of its directory. Pure.
//!
//! Invariant: an orphan can never become part of the list, whichever replica leads. A list accepts only ids
//! above its last one, so an unlisted object at or below that id is excluded by committed entries alone.

use std::collections::BTreeSet;
use std::ops::Range;

use super::key::ObjectKey;
use super::list::ObjectList;
use super::listing::{Listing, ReadFooter};
use super::row::Row;
use crate::planted::{Bug, is_planted};
use crate::types::KafkaOffset;

/// The differences between a list and a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Audit {
    /// The listed objects that are in the directory with the right size, oldest first.
    pub present: Vec<Row>,
    /// The listed objects that are missing or have a wrong size.
    pub lost: Vec<ObjectKey>,
    /// The offsets of the runs whose footer cannot be read. Their objects are unknown.
    pub unreadable: Vec<Range<KafkaOffset>>,
    /// Objects that the list does not have and never will.
    pub orphans: Vec<ObjectKey>,
    /// Objects that are newer than the list. They are uploads in progress, or else the last copy of records
    /// that the log has lost.
    pub newer: Vec<ObjectKey>,
}

impl Audit {
    /// Compares a committed list with a listing that was taken after it. Ignores garbage, which the leader's
    /// sweep deletes.
    ///
    /// # Errors
    /// If `read` fails.
    pub fn of<E>(
        list: &ObjectList,
        log_start: KafkaOffset,
        listing: &Listing,
        read: ReadFooter<'_, E>,
    ) -> Result<Self, E> {
        let (mut audit, mut listed) = (Self::default(), BTreeSet::new());
        let mut rows: Vec<Row> = list.rows().to_vec();
        while let Some(row) = rows.pop().filter(|row| row.next() > log_start) {
            listed.insert(row.key);
            let is_present = listing.objects.get(&row.key) == Some(&row.object_bytes());
            if !is_present {
                audit.lost.push(row.key);
            }
            if row.level == 0 {
                audit.present.extend(is_present.then_some(row));
                continue;
            }
            match if is_present { listing.footer(&row.key, read)? } else { None } {
                Some(footer) => {
                    audit.present.push(footer.row);
                    rows.extend(footer.earlier.into_iter().filter(|earlier| earlier.next() > row.from));
                }
                None => audit.unreadable.push(row.from.max(log_start)..row.next()),
            }
        }
        audit.present.reverse();
        audit.lost.reverse();
        let is_garbage = |key: &ObjectKey| key.next <= log_start || key.id <= list.cleared();
        for key in listing.objects.keys().filter(|key| !listed.contains(key) && !is_garbage(key)) {
            let may_be_listed = audit.unreadable.iter().any(|run| key.from < run.end && run.start < key.next);
            if (key.id > list.last() || key.next > list.end()) && !is_planted(Bug::OrphanAboveList) {
                audit.newer.push(*key);
            } else if !may_be_listed || is_planted(Bug::UnreadableIsOrphan) {
                audit.orphans.push(*key);
            }
        }
        Ok(audit)
    }
}
