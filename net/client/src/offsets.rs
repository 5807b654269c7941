//! ListOffsets for a whole topic: start and end offsets, and offsets by timestamp.

use std::collections::BTreeMap;
use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_net_codec::ApiKey;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest, ListOffsetsResponse};

use crate::Error;
use crate::brokers::{Brokers, RETRY_BACKOFF};
use crate::coordinator::TopicPartition;
use crate::error::error_text;
use crate::position::OffsetSpec;
use crate::requests::topic_name;
use crate::transport::is_permission_denied;

/// The timestamp that requests the end offset.
const LATEST: i64 = -1;
/// The timestamp that requests the start offset.
const EARLIEST: i64 = -2;
/// Maximum time to wait for a partition to have a leader.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The offset range of a partition: `start` inclusive, `end` exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetRange {
    /// The log start offset.
    pub start: i64,
    /// The offset after the last record.
    pub end: i64,
}

/// Returns the offset ranges of these partitions.
pub fn offset_ranges(
    brokers: &mut Brokers,
    topic: &str,
    partitions: &[i32],
) -> Result<BTreeMap<i32, OffsetRange>, Error> {
    let extents = offset_ranges_with_timeout(brokers, topic, partitions, TIMEOUT)?;
    match partitions.iter().find(|index| !extents.contains_key(index)) {
        None => Ok(extents),
        Some(missing_partition) => {
            Err(Error::NotInTime(format!("{topic}-{missing_partition} has no reachable leader")))
        }
    }
}

/// Returns the offset ranges of the partitions whose leaders respond within `timeout`.
pub fn offset_ranges_with_timeout(
    brokers: &mut Brokers,
    topic: &str,
    partitions: &[i32],
    timeout: Duration,
) -> Result<BTreeMap<i32, OffsetRange>, Error> {
    let starts = query_leaders(brokers, topic, partitions, EARLIEST, timeout)?;
    let responded_partitions: Vec<i32> = starts.keys().copied().collect();
    let ends = query_leaders(brokers, topic, &responded_partitions, LATEST, timeout)?;
    let to_range = |(index, end): (&i32, &i64)| {
        let start = starts.get(index).copied().unwrap_or(0);
        (*index, OffsetRange { start, end: (*end).max(start) })
    };
    Ok(ends.iter().map(to_range).collect())
}

/// Resolves `position` to an offset in each partition, clamped to the partition's range. Fails if a partition cannot be
/// searched by time.
pub fn resolve(
    brokers: &mut Brokers,
    topic: &str,
    ranges: &BTreeMap<i32, OffsetRange>,
    position: OffsetSpec,
) -> Result<BTreeMap<i32, i64>, Error> {
    let offsets_for_time = match position {
        OffsetSpec::Time(time) => {
            let partitions: Vec<i32> = ranges.keys().copied().collect();
            let offsets = query_leaders(brokers, topic, &partitions, time, TIMEOUT)?;
            // Falling back to the end offset would skip the partition's records.
            if let Some(index) = partitions.iter().find(|index| !offsets.contains_key(index)) {
                return Err(Error::NotInTime(format!(
                    "{topic}-{index} cannot be searched by time: its leader is unreachable, or cannot read a segment or \
                     the object store"
                )));
            }
            offsets
        }
        _ => BTreeMap::new(),
    };
    let offset = |index: &i32, range: &OffsetRange| match position {
        OffsetSpec::Beginning => range.start,
        OffsetSpec::End => range.end,
        OffsetSpec::Offset(offset) => offset.clamp(range.start, range.end),
        OffsetSpec::Last(count) => range.end.saturating_sub(count).max(range.start),
        // If no record is that recent, use the end offset.
        OffsetSpec::Time(_) => {
            offsets_for_time.get(index).copied().filter(|offset| *offset >= 0).unwrap_or(range.end)
        }
    };
    Ok(ranges.iter().map(|(index, range)| (*index, offset(index, range))).collect())
}

/// Resolves `position` to an offset in these topics. As in Kafka's tools, `TOPIC:0,2` selects partitions.
pub fn resolve_topics<'a>(
    brokers: &mut Brokers,
    topics: impl IntoIterator<Item = &'a str>,
    position: OffsetSpec,
) -> Result<Vec<(TopicPartition, i64)>, Error> {
    let mut offsets = BTreeMap::new();
    for topic in topics {
        let (topic, selection) =
            topic.split_once(':').map_or((topic, None), |(topic, list)| (topic, Some(list)));
        let all = 0..i32::try_from(brokers.leaders(topic)?.len()).unwrap_or(i32::MAX);
        let parse = |text: &str| {
            text.trim().parse().ok().filter(|index| all.contains(index)).ok_or_else(|| {
                Error::Refused(format!(
                    "topic '{topic}' has no partition '{text}'; its partitions are 0 to {}",
                    all.end - 1
                ))
            })
        };
        let mut partitions: Vec<i32> = match selection {
            Some(list) => list.split(',').map(parse).collect::<Result<_, _>>()?,
            None => all.clone().collect(),
        };
        partitions.sort_unstable();
        partitions.dedup();
        let extents = offset_ranges(brokers, topic, &partitions)?;
        let positions = resolve(brokers, topic, &extents, position)?;
        offsets.extend(positions.into_iter().map(|(index, offset)| ((topic.to_owned(), index), offset)));
    }
    Ok(offsets.into_iter().collect())
}

/// Queries the leader of each partition, until all have responded or `timeout` has elapsed.
fn query_leaders(
    brokers: &mut Brokers,
    topic: &str,
    partitions: &[i32],
    timestamp: i64,
    timeout: Duration,
) -> Result<BTreeMap<i32, i64>, Error> {
    let started_at = Instant::now();
    let mut offsets = BTreeMap::new();
    loop {
        let leaders = brokers.leaders(topic)?;
        let leader = |index: i32| usize::try_from(index).ok().and_then(|index| *leaders.get(index)?);
        let mut by_leader: BTreeMap<i32, Vec<ListOffsetsPartition>> = BTreeMap::new();
        for index in partitions.iter().copied().filter(|index| !offsets.contains_key(index)) {
            let requested =
                ListOffsetsPartition::default().with_partition_index(index).with_timestamp(timestamp);
            if let Some(leader) = leader(index) {
                by_leader.entry(leader).or_default().push(requested);
            }
        }
        for (leader, requested) in by_leader {
            let topics = ListOffsetsTopic::default().with_name(topic_name(topic)).with_partitions(requested);
            let request =
                ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topics]);
            // If a leader does not respond, retry with the same or the new leader.
            let response: io::Result<ListOffsetsResponse> =
                brokers.send(leader, ApiKey::ListOffsets, &request);
            let response = match response {
                Ok(response) => response,
                Err(error) if is_permission_denied(&error) => return Err(Error::Refused(error.to_string())),
                Err(_) => continue,
            };
            for row in response.topics.iter().flat_map(|topic| &topic.partitions) {
                match ResponseError::try_from_code(row.error_code) {
                    None => {
                        offsets.insert(row.partition_index, row.offset);
                    }
                    Some(error) if error.is_retriable() => {}
                    Some(_) => {
                        let reason = error_text(row.error_code, None);
                        return Err(Error::Refused(format!("{topic}-{}: {reason}", row.partition_index)));
                    }
                }
            }
        }
        if offsets.len() == partitions.len() || started_at.elapsed() >= timeout {
            return Ok(offsets);
        }
        sleep(RETRY_BACKOFF);
    }
}

#[doc(hidden)]
pub use crate::former::offsets::*;
