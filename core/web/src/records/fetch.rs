//! Fetches batches of one partition from its leader.
//!
//! A broker returns the first batch whole, however large it is. The serving node therefore cuts the response off,
//! and this file decodes it by hand, because the header of a batch that was cut off says where the next one begins.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes, TryGetError};
use chronik_net_client::connection::TUNNEL_CLIENT_ID;
use chronik_net_client::requests::topic_name;
use chronik_net_codec::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_net_codec::messages::{BrokerId, FetchRequest};
use chronik_net_codec::{ApiKey, RequestHeader};

use crate::page_request::PageError;
use crate::tunnel::NodeTunnel;

/// Maximum size of a batch that the console reads, as stored.
pub(super) const BATCH_BYTES_MAX: u32 = 4 << 20;

/// The last Fetch version without tagged fields.
const FETCH_VERSION: i16 = 11;
/// Time for which a leader may wait for records, which it has to read from the object store, for example.
const FETCH_MAX_WAIT_MS: i32 = 500;

/// The batches at an offset.
#[derive(Debug, Default)]
pub(crate) struct FetchedBatches {
    /// The producer id and first offset of each aborted transaction, if only committed records are wanted.
    pub(super) aborted_transactions: Vec<(i64, i64)>,
    /// The batches. The last one may be cut off.
    pub(super) batches: Bytes,
}

/// The partitions of a topic.
pub(crate) trait Log {
    /// Returns about `max_bytes` of batches, starting with the one that has `offset`.
    fn fetch(&mut self, partition: i32, offset: i64, max_bytes: u32) -> Result<FetchedBatches, PageError>;
}

/// A topic of the cluster.
pub(crate) struct TopicLog<'a> {
    pub(crate) tunnel: &'a NodeTunnel,
    pub(crate) topic: &'a str,
    pub(crate) leaders: BTreeMap<i32, i32>,
    pub(crate) is_read_committed: bool,
}

impl Log for TopicLog<'_> {
    fn fetch(&mut self, partition: i32, offset: i64, max_bytes: u32) -> Result<FetchedBatches, PageError> {
        let to_page_error = |error: &dyn std::fmt::Display| PageError::new(503, error.to_string());
        let request_partition = FetchPartition::default()
            .with_partition(partition)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(max_bytes.cast_signed());
        let request = FetchRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_max_wait_ms(FETCH_MAX_WAIT_MS)
            .with_min_bytes(1)
            .with_max_bytes(max_bytes.cast_signed())
            .with_isolation_level(self.is_read_committed.into())
            .with_session_epoch(-1)
            .with_topics(vec![
                FetchTopic::default()
                    .with_topic(topic_name(self.topic))
                    .with_partitions(vec![request_partition]),
            ]);
        let client_id = Some(TUNNEL_CLIENT_ID.into());
        let header =
            RequestHeader { api: ApiKey::Fetch, api_version: FETCH_VERSION, correlation_id: 0, client_id };
        let frame = header.encode_request(&request).map_err(|error| to_page_error(&error))?.to_contiguous();
        let leader = self.leaders.get(&partition).copied();
        let (response, _) =
            self.tunnel.call(leader, &frame, BATCH_BYTES_MAX).map_err(|error| to_page_error(&error))?;
        let (code, fetched) = decode(response).map_err(|error| to_page_error(&error))?;
        PageError::check(code, None).map(|()| fetched)
    }
}

/// Decodes a response for one partition, and returns its error code and batches.
fn decode(mut response: Bytes) -> Result<(i16, FetchedBatches), TryGetError> {
    let skip = |response: &mut Bytes, bytes: usize| response.advance(bytes.min(response.len()));
    // The correlation id and the throttle time.
    skip(&mut response, 8);
    let (code, _session, topics) =
        (response.try_get_i16()?, response.try_get_i32()?, response.try_get_i32()?);
    // A throttled client gets no topic.
    if code != 0 || topics == 0 {
        return Ok((code, FetchedBatches::default()));
    }
    // The topic's name, the number of partitions and the partition's index.
    let name_bytes = usize::from(response.try_get_u16()?);
    skip(&mut response, name_bytes + 8);
    let code = response.try_get_i16()?;
    // The high watermark, the last stable offset and the log start offset.
    skip(&mut response, 24);
    let mut aborted = Vec::new();
    for _ in 0..response.try_get_i32()? {
        aborted.push((response.try_get_i64()?, response.try_get_i64()?));
    }
    // The preferred replica and the length of the batches.
    skip(&mut response, 8);
    Ok((code, FetchedBatches { aborted_transactions: aborted, batches: response }))
}
