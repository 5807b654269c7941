//! Counts the array elements of a request before it is decoded, because they decide how much memory it needs. Pure and
//! internal.
//!
//! Invariant: the count allocates nothing. It is 0 for a request whose header cannot be decoded.

use super::api::ApiKey;
use super::shape::{Field, Kind, LATEST, count_elements, request_shape};
use super::wire::{ELEMENTS_MAX, Reader};

/// Size of a partition in the oldest version of Fetch.
const FETCH_PARTITION_BYTES_MIN: usize = 16;
/// Size of a partition index, which is the smallest element of the other requests that have no shape.
const INDEX_BYTES: usize = 4;

const PRODUCE_PARTITION: Kind = Kind::Struct(&[
    Field::new("Index", 0, LATEST, Kind::Fixed(4)),
    Field::new("Records", 0, LATEST, Kind::Bytes).nullable(0, LATEST),
]);
const PRODUCE_TOPIC: Kind = Kind::Struct(&[
    Field::new("Name", 0, 12, Kind::String),
    Field::new("TopicId", 13, LATEST, Kind::Fixed(16)),
    Field::new("PartitionData", 0, LATEST, Kind::Array(&PRODUCE_PARTITION)),
]);
const PRODUCE: &[Field] = &[
    Field::new("TransactionalId", 3, LATEST, Kind::String).nullable(3, LATEST),
    Field::new("AcksAndTimeoutMs", 0, LATEST, Kind::Fixed(6)),
    Field::new("TopicData", 0, LATEST, Kind::Array(&PRODUCE_TOPIC)),
];

/// Returns the number of array elements in a frame without its length prefix. For a request that consists of little but
/// elements, that is estimated from its size.
#[must_use]
pub fn request_elements(frame: &[u8]) -> usize {
    count(&mut Reader::new(frame, false)).unwrap_or(0).min(ELEMENTS_MAX)
}

fn count(reader: &mut Reader<'_>) -> Option<usize> {
    let (api, version) = (ApiKey::from_key(reader.i16().ok()?)?, reader.i16().ok()?);
    let header_version = api.supports_version(version).then(|| api.request_header_version(version))?;
    let _correlation_id = reader.i32().ok()?;
    if header_version > 0 {
        let client_id_bytes = reader.string_length().ok()?;
        reader.take(client_id_bytes.unwrap_or(0)).ok()?;
        reader.set_flexible(header_version >= 2);
        reader.end_struct().ok()?;
    }
    reader.set_flexible(api.flexible(version));
    Some(match (api, request_shape(api)) {
        (ApiKey::Produce, _) => count_elements(api, version, PRODUCE, reader),
        (_, Some(shape)) => count_elements(api, version, shape, reader),
        (ApiKey::Metadata, _) => reader.nullable_array_length(1).ok()??,
        (ApiKey::Fetch, _) => reader.remaining() / FETCH_PARTITION_BYTES_MIN,
        _ => reader.remaining() / INDEX_BYTES,
    })
}
