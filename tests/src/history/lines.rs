//! Parses the histories that programs in other languages print, one event per line.
//!
//! The program produces the values 0, 1, 2… to one partition and prints `acked VALUE OFFSET` and
//! `sent COUNT`, as `chaos` in `tests/clients` does.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Outcome, Send, TopicPartition};

/// Returns the sends that a producer printed as `lines`. The output has no times, so all sends count as
/// concurrent and always pass the real-time order check.
#[must_use]
pub fn parse_sends(producer: u32, topic_partition: &TopicPartition, lines: &[String]) -> Vec<Send> {
    let acknowledged: BTreeMap<u64, i64> = lines.iter().filter_map(|line| parse_ack(line)).collect();
    let sent_count = lines.iter().find_map(|line| line.strip_prefix("sent ")?.parse().ok());
    let acknowledged_end = acknowledged.keys().next_back().map_or(0, |value| value + 1);
    let send = |value| Send {
        producer,
        topic_partition: topic_partition.clone(),
        value,
        invoked_at: Duration::ZERO,
        completed_at: Duration::MAX,
        outcome: acknowledged
            .get(&value)
            .map_or(Outcome::Unknown, |offset| Outcome::Acknowledged(Some(*offset))),
    };
    (0..sent_count.unwrap_or(acknowledged_end)).map(send).collect()
}

fn parse_ack(line: &str) -> Option<(u64, i64)> {
    let (value, offset) = line.strip_prefix("acked ")?.split_once(' ')?;
    Some((value.parse().ok()?, offset.parse().ok()?))
}
