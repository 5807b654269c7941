//! Counts the array elements of a request before it is decoded, because they decide how much memory it needs. Pure and
//! internal.
//!
//! Invariant: the count allocates nothing. It is 0 for a request whose header cannot be decoded.

use super::api::ApiKey;
use super::shape::{count_elements, request_shape};
use super::wire::{ELEMENTS_MAX, Reader, WireError};

/// Size of a partition in the oldest version of Fetch.
const FETCH_PARTITION_BYTES_MIN: usize = 16;
/// Size of a partition index, which is the smallest element of the other requests that have no shape.
const INDEX_BYTES: usize = 4;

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
        (ApiKey::Produce, _) => {
            let mut count = 0;
            _ = count_produce_elements(version, reader, &mut count);
            count
        }
        (_, Some(shape)) => count_elements(api, version, shape, reader),
        (ApiKey::Metadata, _) => reader.nullable_array_length(1).ok()??,
        (ApiKey::Fetch, _) => reader.remaining() / FETCH_PARTITION_BYTES_MIN,
        _ => reader.remaining() / INDEX_BYTES,
    })
}

/// Adds the topics and partitions of a Produce request to `count`, up to the first field that cannot be read. This takes a
/// fraction of the time of a walk along a shape.
fn count_produce_elements(version: i16, reader: &mut Reader<'_>, count: &mut usize) -> Result<(), WireError> {
    if version >= 3 {
        let transactional_id_bytes = reader.string_length()?;
        reader.take(transactional_id_bytes.unwrap_or(0))?;
    }
    let (_acks, _timeout_ms) = (reader.i16()?, reader.i32()?);
    let topic_count = reader.array_length(1)?;
    *count += topic_count;
    for _ in 0..topic_count {
        let name_or_id_bytes = if version >= 13 { 16 } else { reader.string_length()?.unwrap_or(0) };
        reader.take(name_or_id_bytes)?;
        let partition_count = reader.array_length(INDEX_BYTES)?;
        *count += partition_count;
        for _ in 0..partition_count {
            reader.take(INDEX_BYTES)?;
            let records_bytes = reader.bytes_length()?;
            reader.take(records_bytes.unwrap_or(0))?;
            reader.end_struct()?;
        }
        reader.end_struct()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
    use kafka_protocol::messages::{ProduceRequest, RequestHeader};
    use kafka_protocol::protocol::Encodable;

    use super::*;

    #[test]
    fn the_topics_and_partitions_of_a_produce_request_are_counted() {
        let partition = |bytes: usize| {
            PartitionProduceData::default().with_records((bytes > 0).then(|| vec![0xff; bytes].into()))
        };
        let topic = TopicProduceData::default().with_partition_data([0, 7, 300].map(partition).into());
        let request = ProduceRequest::default().with_topic_data(vec![topic; 5]);
        for version in 3..=13 {
            let mut frame = Vec::new();
            let header = RequestHeader::default().with_request_api_version(version);
            header.encode(&mut frame, ApiKey::Produce.request_header_version(version)).unwrap();
            request.encode(&mut frame, version).unwrap();
            assert_eq!(request_elements(&frame), 20, "version {version}");
            assert!((0..frame.len()).all(|len| request_elements(&frame[..len]) <= 20));
        }
    }
}
