//! Builds Produce requests from batches. After a request is encoded, its batches are extracted again without
//! copying, so that they can be retried.

use bytes::BytesMut;
use chronik_net::codec::{ProducePartition, ProduceRequest, ProduceTopic, ResponseFrame, StrBytes, TopicRef};

use super::batch::{Batch, PendingMessage};
use crate::cli::Options;

/// Wire value of `acks=all`.
pub const ACKS_ALL: i16 = -1;

/// A batch in flight.
pub struct InFlightBatch {
    /// Its partition.
    pub partition: usize,
    /// The batch.
    pub batch: Batch,
}

/// Returns the wire value of `--acks`.
pub fn acks(options: &Options) -> i16 {
    match options.acks.as_str() {
        "0" => 0,
        "1" => 1,
        _ => ACKS_ALL,
    }
}

/// The bookkeeping of batches whose bytes have been moved into a request that is not encoded yet.
pub struct BatchMetadata(Vec<(usize, Vec<PendingMessage>, u64)>);

impl BatchMetadata {
    /// Recovers the batches' bytes from the encoded frame, so that they can be retried.
    pub fn into_in_flight_batches(self, frame: &ResponseFrame) -> Vec<InFlightBatch> {
        // The frame's slices alternate: request fields, a batch, more request fields, the next batch, and so
        // on.
        let slices = frame.slices().iter().skip(1).step_by(2);
        assert_eq!(frame.slices().len(), 2 * self.0.len() + 1, "each batch is one slice between two others");
        let sent = |((partition, messages, created_ns), bytes): (_, &bytes::Bytes)| InFlightBatch {
            partition,
            batch: Batch { bytes: bytes.clone(), messages, created_ns },
        };
        self.0.into_iter().zip(slices).map(sent).collect()
    }
}

/// Builds a Produce request from batches that belong to different partitions.
pub fn produce_request(
    options: &Options,
    acks: i16,
    batches: Vec<(usize, Batch)>,
) -> (ProduceRequest, BatchMetadata) {
    let mut partitions = Vec::with_capacity(batches.len());
    let mut batch_metadata = Vec::with_capacity(batches.len());
    for (partition, batch) in batches {
        // This does not copy, because nothing else references the bytes.
        let records = Some(BytesMut::from(batch.bytes));
        partitions.push(ProducePartition { index: partition as i32, records });
        batch_metadata.push((partition, batch.messages, batch.created_ns));
    }
    let topic = TopicRef::Name(StrBytes::from_string(options.topic.clone()));
    let request = ProduceRequest {
        transactional_id: None,
        acks,
        timeout_ms: i32::try_from(options.request_timeout_ms).unwrap_or(i32::MAX),
        topics: vec![ProduceTopic { topic, partitions }],
    };
    (request, BatchMetadata(batch_metadata))
}

#[cfg(test)]
mod tests {
    use chronik_net::codec::{ApiKey, RequestHeader};
    use clap::Parser;

    use super::*;
    use crate::message::Message;
    use crate::native::PRODUCE_VERSION;
    use crate::native::batch::OpenBatch;

    fn batch(sequence: u64, size: usize) -> Batch {
        let mut open = OpenBatch::new(3);
        open.push(&Message { sequence, key: None, value: &vec![1; size] }, 4, 5);
        open.close(None).unwrap()
    }

    #[test]
    fn batches_are_recovered_from_a_request_without_copying() {
        let options = Options::parse_from(["chronik-bench", "-t", "topic"]);
        let batches: Vec<(usize, Batch)> =
            [(4, 10), (0, 70_000), (9, 0)].map(|(at, size)| (at, batch(at as u64, size))).into();
        let addresses: Vec<*const u8> = batches.iter().map(|(_, batch)| batch.bytes.as_ptr()).collect();
        let contents: Vec<Vec<u8>> = batches.iter().map(|(_, batch)| batch.bytes.to_vec()).collect();
        let (request, batch_metadata) = produce_request(&options, -1, batches);
        let client_id = Some(StrBytes::from_static_str("x"));
        let header = RequestHeader {
            api: ApiKey::Produce,
            api_version: PRODUCE_VERSION,
            correlation_id: 1,
            client_id,
        };
        let frame = request.encode(&header).unwrap();
        let sent = batch_metadata.into_in_flight_batches(&frame);
        assert_eq!(sent.iter().map(|sent| sent.partition).collect::<Vec<_>>(), [4, 0, 9]);
        for (at, sent) in sent.iter().enumerate() {
            assert_eq!(sent.batch.bytes, contents[at]);
            assert_eq!(sent.batch.bytes.as_ptr(), addresses[at]);
            assert_eq!(
                (sent.batch.created_ns, sent.batch.first_sequence()),
                (3, Some(sent.partition as u64))
            );
        }
    }
}
