//! The contents of a partition's directory, as a LIST request returns them. Pure.

use std::collections::BTreeMap;

use super::footer::Footer;
use super::key::{ObjectKey, parse_start_marker};
use crate::types::KafkaOffset;

/// Reads the footer of the object with this key and size. Returns `None` if the object is missing or its
/// footer is corrupt, and an error if the store cannot be reached.
pub type ReadFooter<'a, E> = &'a mut dyn FnMut(&ObjectKey, u64) -> Result<Option<Footer>, E>;

/// The objects and start markers of one partition.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// The size of each object.
    pub objects: BTreeMap<ObjectKey, u64>,
    /// The highest offset of any start marker.
    pub start: KafkaOffset,
}

impl Listing {
    /// Adds a name from the directory. Unknown names are ignored.
    pub fn add(&mut self, name: &str, bytes: u64) {
        self.objects.extend(ObjectKey::parse(name).map(|key| (key, bytes)));
        self.start = self.start.max(parse_start_marker(name).unwrap_or_default());
    }

    /// Reads an object's footer, if the object is in the listing.
    pub(super) fn footer<E>(&self, key: &ObjectKey, read: ReadFooter<'_, E>) -> Result<Option<Footer>, E> {
        self.objects.get(key).map_or(Ok(None), |bytes| read(key, *bytes))
    }
}
