//! Finds, from a partition's directory alone, the records that a lost cluster has uploaded. Pure.
//!
//! Every object holds only committed records, and its footer lists all objects before it. The newest object
//! therefore describes the partition, even if its entry was never committed. But uploads run in parallel, so
//! an object counts only if the objects that could have been in flight with it have arrived too.
//!
//! Invariant: an object that is missing further back does not discard the records after it. Its offsets are
//! reported instead.

use std::ops::Range;

use super::IN_FLIGHT_MAX;
use super::footer::Footer;
use super::key::ObjectKey;
use super::list::ObjectList;
use super::listing::{Listing, ReadFooter};
use crate::planted::{Bug, is_planted};
use crate::types::KafkaOffset;

/// The state with which a partition is restored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestorePoint {
    /// The log start offset.
    pub log_start: KafkaOffset,
    /// The objects; `None` if the partition has no records.
    pub list: Option<ObjectList>,
    /// Offsets below the end whose objects are missing.
    pub missing: Vec<Range<KafkaOffset>>,
    /// Offsets beyond the end that are in the directory, but behind a missing or corrupt object.
    pub skipped: Option<Range<KafkaOffset>>,
}

impl RestorePoint {
    /// Chooses the restore point of a tiered partition, or of a compacted one.
    ///
    /// # Errors
    /// If `read` fails.
    pub fn find<E>(listing: &Listing, is_compacted: bool, read: ReadFooter<'_, E>) -> Result<Self, E> {
        let mut keys: Vec<&ObjectKey> =
            listing.objects.keys().filter(|key| key.next > listing.start).collect();
        // A compacted partition begins its backup again from time to time, so its newest object may be far
        // behind an older one. Otherwise the newest is right even if it is behind: a log repair has cut the
        // log, and the later offsets have been reused.
        keys.sort_unstable_by_key(|key| (is_compacted.then_some(key.next), key.id));
        let mut point = Self { log_start: listing.start, ..Self::default() };
        let mut skipped_to = KafkaOffset(0);
        for key in keys.into_iter().rev() {
            if let Some(footer) = complete_footer(listing, key, read)? {
                point = Self::ending_with(listing, &footer, is_compacted);
                break;
            }
            skipped_to = skipped_to.max(key.next);
        }
        point.skipped = Some(point.end()..skipped_to).filter(|offsets| !offsets.is_empty());
        Ok(point)
    }

    /// Returns the offset of the first record that is produced after the restore.
    #[must_use]
    pub fn end(&self) -> KafkaOffset {
        self.list.as_ref().map_or(self.log_start, ObjectList::end)
    }

    fn ending_with(listing: &Listing, footer: &Footer, is_compacted: bool) -> Self {
        let row = footer.row.with_earlier(&footer.earlier);
        let mut log_start = listing.start.max(footer.log_start).max(row.from);
        let (mut missing, mut covered_end, mut bytes) = (Vec::new(), log_start, 0);
        for (key, size) in
            listing.objects.iter().filter(|(key, _)| key.id <= row.key.id && key.from < row.next())
        {
            missing.extend((key.from > covered_end).then_some(covered_end..key.from));
            bytes += if key.next > covered_end { *size } else { 0 };
            covered_end = covered_end.max(key.next);
        }
        // A compacted log must be copied as a whole, and a missing tombstone would bring an older value back.
        let gap =
            if is_compacted { missing.last() } else { missing.first().filter(|gap| gap.start == log_start) };
        log_start = gap.map_or(log_start, |gap| gap.end);
        let list =
            (log_start < row.next()).then(|| ObjectList::restored(row, bytes, log_start, is_compacted));
        Self { log_start, list, missing, skipped: None }
    }
}

/// Returns an object's footer, if it is valid and the objects just before it exist.
fn complete_footer<E>(
    listing: &Listing,
    key: &ObjectKey,
    read: ReadFooter<'_, E>,
) -> Result<Option<Footer>, E> {
    let Some(newest) = listing.footer(key, read)? else { return Ok(None) };
    let start = listing.start.max(newest.log_start);
    let mut previous = newest.earlier.last().copied();
    for _ in 1..IN_FLIGHT_MAX {
        let Some(row) = previous.filter(|row| row.next() > start && !is_planted(Bug::RestoreTrustsNewest))
        else {
            break;
        };
        let Some(footer) = listing.footer(&row.key, read)? else { return Ok(None) };
        previous = footer.earlier.last().copied();
    }
    Ok(Some(newest))
}
