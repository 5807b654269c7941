//! Tells apart the histories that share a directory after a cluster's disks were taken back to a backup. Pure.
//!
//! A cluster begins a new *generation* whenever all its nodes have restarted. The generation is the high part of
//! every object's number. Before its first upload, and whenever the log start moves, a leader stores an empty marker:
//!
//! ```text
//! <topic id>/<partition>/history.<generation>.<log start>.<tiered end>.<term>.<number>
//! ```
//! The term and number are those of the last listed object.
//!
//! Invariant: an object of an earlier generation that is beyond the newest generation's markers was abandoned.
//! Objects of releases without generations are never treated so, because such a node may lead during an upgrade.

use std::fmt;

use super::key::{ObjectId, ObjectKey};
use super::list::ObjectList;
use super::listing::Listing;
use super::store::{StoreRequest, StoreResponse};
use crate::planted::{Bug, is_planted};
use crate::types::{KafkaOffset, Term};

const PREFIX: &str = "history.";

/// The low bits of an object's number. A count that exceeds them only makes the object look a little later.
const COUNT_BITS: u32 = 21;

/// The range of generations, which are about the Unix time in milliseconds. No plain count reaches it.
const GENERATION_RANGE: (u64, u64) = (1 << 36, (1 << 43) - (1 << 32));

impl ObjectId {
    /// Returns the id of a leader's `count`-th object. Generation 0 means none.
    #[must_use]
    pub fn in_generation(term: Term, generation: u64, count: u64) -> Self {
        Self { term, number: (generation.min(GENERATION_RANGE.1) << COUNT_BITS) + count }
    }

    /// Returns the object's generation, or 0 if it has none.
    #[must_use]
    pub fn generation(&self) -> u64 {
        Some(self.number >> COUNT_BITS).filter(|generation| *generation >= GENERATION_RANGE.0).unwrap_or(0)
    }
}

/// Returns the key by which the backup `id` sorts among `all`, oldest first. A backup without a generation belongs to
/// the newest generation that began in an earlier term.
#[must_use]
pub fn backup_order(id: ObjectId, all: impl Iterator<Item = ObjectId>) -> (u64, ObjectId) {
    let inherited =
        || all.filter(|other| other.term < id.term).map(|other| other.generation()).max().unwrap_or(0);
    (if id.generation() > 0 { id.generation() } else { inherited() }, id)
}

/// What a partition's markers say about its current history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct History {
    generation: u64,
    pub(super) log_start: KafkaOffset,
    end: KafkaOffset,
    last_object_id: ObjectId,
}

impl History {
    /// Returns the generation that follows `previous`. It also follows the clock, in case `previous` is outdated.
    #[must_use]
    pub fn next_generation(previous: u64, wall_ms: i64) -> u64 {
        previous
            .saturating_add(1_000)
            .max(wall_ms.max(0).cast_unsigned())
            .clamp(GENERATION_RANGE.0, GENERATION_RANGE.1)
    }

    /// Returns the marker for a committed list.
    #[must_use]
    pub fn of(generation: u64, log_start: KafkaOffset, list: &ObjectList) -> Self {
        Self { generation, log_start, end: list.highest_end(), last_object_id: list.last() }
    }

    /// Returns the offset up to which the objects had been uploaded when the newest marker was stored.
    #[must_use]
    pub fn end(&self) -> KafkaOffset {
        self.end
    }

    /// Returns the request for the history of a partition's directory. It is a `Get` of the markers' common prefix, which
    /// names no object. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn request(directory: &str) -> StoreRequest {
        StoreRequest::Get(format!("{directory}/{PREFIX}"), 0..0)
    }

    /// Returns the directory to list, if `path` is that of [`Self::request`]. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn requested_directory(path: &str) -> Option<&str> {
        path.strip_suffix(PREFIX)?.strip_suffix('/')
    }

    /// Returns the response to [`Self::request`] for a directory with these names. Internal.
    ///
    /// The end of tiered storage leaves only a start marker. It may be that of an abandoned history, so it counts only up
    /// to the first object that exists.
    #[doc(hidden)]
    pub fn response<'a>(names: impl Iterator<Item = &'a str>) -> StoreResponse {
        let (mut history, mut listing) = (Self::default(), Listing::default());
        for name in names {
            history.add(name);
            listing.add(name, 0);
        }
        if history.generation == 0 {
            let first_object = listing.objects.keys().next();
            history.log_start = first_object.map_or(listing.start, |key| key.from.min(listing.start));
        }
        StoreResponse::Data(history.to_string().into())
    }

    /// Returns the log start in such a response. One from a start marker does not pass `kept_from`. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn log_start_of(response: &StoreResponse, kept_from: KafkaOffset) -> Option<KafkaOffset> {
        let StoreResponse::Data(name) = response else { return None };
        let Self { generation, log_start, .. } = Self::parse(str::from_utf8(name).ok()?)?;
        Some(if generation == 0 { log_start.min(kept_from) } else { log_start })
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        let numbers: Option<Vec<u64>> =
            name.strip_prefix(PREFIX)?.split('.').map(|part| part.parse().ok()).collect();
        let [generation, log_start, end, term, number] = numbers?.try_into().ok()?;
        let offset = |number| i64::try_from(number).ok().map(KafkaOffset);
        Some(Self {
            generation,
            log_start: offset(log_start)?,
            end: offset(end)?,
            last_object_id: ObjectId { term: Term(term), number },
        })
    }

    /// Adds a name from the directory. Other names than markers are ignored.
    pub fn add(&mut self, name: &str) {
        match Self::parse(name) {
            Some(marker) if marker.generation > self.generation => *self = marker,
            Some(marker) if marker.generation == self.generation => {
                self.log_start = self.log_start.max(marker.log_start);
                (self.end, self.last_object_id) =
                    (self.end.max(marker.end), self.last_object_id.max(marker.last_object_id));
            }
            _ => {}
        }
    }

    /// Removes the objects and the log start of abandoned histories from a listing.
    pub fn remove_abandoned(&self, listing: &mut Listing) {
        if self.generation == 0 || is_planted(Bug::AbandonedHistoryRestored) {
            return;
        }
        let is_beyond = |key: &ObjectKey| key.id > self.last_object_id || key.next > self.end;
        listing
            .objects
            .retain(|key, _| !(is_beyond(key) && (1..self.generation).contains(&key.id.generation())));
        // An older release has led since, and it writes only start markers.
        let has_legacy_leader =
            listing.objects.keys().any(|key| key.id.generation() == 0 && key.id > self.last_object_id);
        listing.start = if has_legacy_leader { listing.start.max(self.log_start) } else { self.log_start };
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { generation, log_start, end, last_object_id: last } = self;
        write!(f, "{PREFIX}{generation}.{log_start}.{end}.{}.{}", last.term, last.number)
    }
}
