//! Queries the partition leaders for the start and end offsets of a topic's partitions. The ListOffsets v1
//! response is decoded by hand, because `kafka_protocol` trusts array lengths.

use anyhow::{Context, Result, bail};
use chronik_net::codec::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_net::codec::messages::{BrokerId, ListOffsetsRequest, TopicName};
use chronik_net::codec::{
    ApiKey, EncodeError, ErrorCode, FrameReader, RequestHeader, ResponseFrame, WireError,
};

use super::channel::CompletedRequest;
use super::cluster::{Cluster, Event};
use super::{NANOS_PER_MILLISECOND, SLEEP_NS_MAX};
use crate::cli::Options;
use crate::run::Clock;

const LIST_OFFSETS_VERSION: i16 = 1;
/// Timeout of one offset query, including retries.
const TIMEOUT_NS: u64 = 10_000 * NANOS_PER_MILLISECOND;
/// Minimum size of a topic's entry in a response: the lengths of its name and of its partition array.
const TOPIC_BYTES_MIN: usize = 6;
/// Size of a partition's entry in a response: index, error code, timestamp and offset.
const PARTITION_BYTES: usize = 22;

/// The offset to query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The log start offset, which is the offset of the first available record.
    Earliest,
    /// The end offset, which is the offset of the next record to be written.
    Latest,
}

/// Connections to the leaders of a topic.
pub struct OffsetsClient {
    topic: String,
    clock: Clock,
    /// The context of each request is its number, so that a late response is not mistaken for the response to
    /// a later request.
    cluster: Cluster<u64>,
    request_count: u64,
}

impl OffsetsClient {
    /// Connects to the leaders of all partitions.
    pub fn connect(options: &Options, partitions: i32) -> Result<Self> {
        let clock = Clock::start();
        let cluster = Cluster::connect(options, vec![Some(0); partitions as usize], &clock)?;
        Ok(Self { topic: options.topic.clone(), clock, cluster, request_count: 0 })
    }

    /// Queries one offset, retrying until a leader returns it.
    pub fn query(&mut self, partition: i32, offset_spec: OffsetSpec) -> Result<i64> {
        let deadline_ns = self.clock.now_ns() + TIMEOUT_NS;
        let (mut is_requested, mut reason) = (false, "no response".to_owned());
        loop {
            let now_ns = self.clock.now_ns();
            if now_ns > deadline_ns {
                bail!("cannot read the offsets of {}-{partition}: {reason}", self.topic);
            }
            self.cluster.step(now_ns)?;
            let mut lost = None;
            if !is_requested && let Some(channel) = self.cluster.leader_channel(partition as usize) {
                is_requested = true;
                self.request_count += 1;
                let (topic, request) = (&self.topic, self.request_count);
                let encode = |header: &RequestHeader| encode(header, topic, partition, offset_spec);
                let api = (ApiKey::ListOffsets, LIST_OFFSETS_VERSION);
                lost = self.cluster.send(channel, api, encode, |_| request, true, now_ns);
            }
            let current_request = self.request_count;
            match lost.or_else(|| self.cluster.next_event(now_ns)) {
                None => self.cluster.wait(SLEEP_NS_MAX)?,
                Some(Event::Disconnected { context: request_context, reason: lost }) => {
                    is_requested &= !request_context.contains(&current_request);
                    reason = lost;
                }
                Some(Event::Completed(CompletedRequest {
                    context: request_context,
                    response: Some(mut response),
                })) if request_context == current_request => {
                    match decode(&mut response, partition)
                        .context("cannot decode the ListOffsets response")?
                    {
                        Some((ErrorCode::None, offset)) => return Ok(offset),
                        Some((error, _)) if error.retriable() => {
                            (is_requested, reason) = (false, error.to_string());
                            self.cluster.schedule_metadata_refresh(now_ns);
                            self.cluster.wait(SLEEP_NS_MAX)?;
                        }
                        Some((error, _)) => {
                            bail!("cannot read the offsets of {}-{partition}: {error}", self.topic)
                        }
                        None => bail!("the ListOffsets response does not include {}-{partition}", self.topic),
                    }
                }
                Some(Event::Completed(_)) => {}
            }
        }
    }
}

fn encode(
    header: &RequestHeader,
    topic: &str,
    partition: i32,
    offset_spec: OffsetSpec,
) -> Result<ResponseFrame, EncodeError> {
    let timestamp = match offset_spec {
        OffsetSpec::Earliest => -2,
        OffsetSpec::Latest => -1,
    };
    let partition = ListOffsetsPartition::default().with_partition_index(partition).with_timestamp(timestamp);
    let name = TopicName(topic.to_owned().into());
    let topics = vec![ListOffsetsTopic::default().with_name(name).with_partitions(vec![partition])];
    let no_replica = BrokerId(-1);
    header.encode_request(&ListOffsetsRequest::default().with_replica_id(no_replica).with_topics(topics))
}

/// Returns the error code and offset of the partition in a response.
fn decode(response: &mut FrameReader, partition: i32) -> Result<Option<(ErrorCode, i64)>, WireError> {
    response.read(|reader| {
        let mut found = None;
        for _ in 0..reader.array_length(TOPIC_BYTES_MIN)? {
            let _topic = reader.string()?;
            for _ in 0..reader.array_length(PARTITION_BYTES)? {
                let (index, error) = (reader.i32()?, ErrorCode::from_wire(reader.i16()?));
                let (_timestamp, offset) = (reader.i64()?, reader.i64()?);
                if index == partition {
                    found = Some((error, offset));
                }
            }
        }
        Ok(found)
    })
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use chronik_net::codec::StrBytes;
    use kafka_protocol::messages::ListOffsetsResponse;
    use kafka_protocol::messages::list_offsets_response::{
        ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
    };
    use kafka_protocol::protocol::{Decodable, Encodable};

    use super::*;

    #[test]
    fn list_offsets_encoding_matches_the_reference_codec() {
        let (api, api_version) = (ApiKey::ListOffsets, LIST_OFFSETS_VERSION);
        let client_id = Some(StrBytes::from_static_str("c"));
        let header = RequestHeader { api, api_version, correlation_id: 7, client_id };
        let frame = encode(&header, "t", 3, OffsetSpec::Earliest).unwrap().to_contiguous();
        // Skip the request header: length, API key, version, correlation id, and a client id of one byte.
        let mut body = frame.slice(4 + 2 + 2 + 4 + 2 + 1..);
        let request = ListOffsetsRequest::decode(&mut body, LIST_OFFSETS_VERSION).unwrap();
        let requested = &request.topics[0].partitions[0];
        assert_eq!((&**request.topics[0].name, requested.partition_index, requested.timestamp), ("t", 3, -2));
        assert!(body.is_empty());

        let partition = |index| ListOffsetsPartitionResponse::default().with_partition_index(index);
        let partitions = vec![partition(2), partition(3).with_offset(1 << 40)];
        let topic = ListOffsetsTopicResponse::default().with_partitions(partitions);
        let mut bytes = BytesMut::new();
        let response = ListOffsetsResponse::default().with_topics(vec![topic]);
        response.encode(&mut bytes, LIST_OFFSETS_VERSION).unwrap();
        let found = |partition| decode(&mut FrameReader::new(bytes.clone(), false), partition).unwrap();
        assert_eq!(found(3), Some((ErrorCode::None, 1 << 40)));
        assert_eq!(found(4), None);
    }
}
