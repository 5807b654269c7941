//! The dead-letter topic of the share group in `share_consumers`. Owned by the `World`.
//!
//! At the end of a run, the topic has every record that was not accepted, with its value. Each of its records
//! was rejected or has reached the delivery limit, and was not delivered again afterwards.

use std::collections::BTreeMap;

use chronik_core_shard::message::{FetchOutcome, Request};
use chronik_net_codec::ErrorCode;
use chronik_wal::compress::DecompressCaps;
use chronik_wal::records::Records;
use chronik_wal_format::batch::batches;

use super::PendingRequest;
use super::records::end_offset_of;
use super::requests::fetch_item;
use super::share_consumers::{ShareConsumerRequest, USED_PARTITIONS, VALUE};
use crate::checks::finish::full_fetch;
use crate::world::World;

/// The name of the topic, which the broker creates with one partition.
pub(crate) const TOPIC: &str = "dlq.queue";

/// The result of the final read.
#[derive(Debug, Default)]
pub(crate) struct DeadLetters {
    /// The lowest delivery count of each partition and offset.
    min_delivery_counts: BTreeMap<(usize, i64), i16>,
    next_offset: i64,
    is_fully_read: bool,
}

impl World {
    /// Reads the dead-letter topic. Returns whether it has been read and checked.
    pub(crate) fn poll_dead_letters_check(&mut self) -> Result<bool, String> {
        if !self.plan.groups || !self.plan.dead_letters {
            return Ok(true);
        }
        let exists = self.controller_snapshot().is_some_and(|snapshot| snapshot.topic(TOPIC).is_some());
        if exists && !self.share_consumers.dead_letters.is_fully_read {
            if let Some(target) = self.partition_target(TOPIC, 0) {
                let request = Request::Fetch(full_fetch(fetch_item(
                    target.group,
                    self.share_consumers.dead_letters.next_offset,
                )));
                let pending_request = PendingRequest::ShareConsumer(ShareConsumerRequest::DeadLetters);
                self.send_request(target, vec![target.group], 14, pending_request, 1_000, request);
            }
            return Ok(false);
        }
        for partition in 0..USED_PARTITIONS {
            for (offset, record) in &self.share_consumers.partitions[partition].records {
                let reason =
                    match self.share_consumers.dead_letters.min_delivery_counts.get(&(partition, *offset)) {
                        None if !record.may_be_accepted && !record.may_skip_dead_letter => "is missing from",
                        Some(count) if !record.may_be_rejected && *count < self.delivery_count_limit() => {
                            "has no cause to be in"
                        }
                        Some(count) if record.delivery_counts.last() > Some(count) => {
                            "was delivered after it reached"
                        }
                        _ => continue,
                    };
                return Err(format!(
                    "offset {offset} of partition {partition} {reason} the dead-letter topic"
                ));
            }
        }
        Ok(true)
    }

    pub(crate) fn on_dead_letters_read(&mut self, outcome: &FetchOutcome) -> Result<(), String> {
        for (_, data) in outcome.records.iter().flat_map(|chunk| batches(chunk)).flatten() {
            let records =
                Records::open(data, &DecompressCaps::default()).map_err(|reason| reason.to_string())?;
            for record in records.iter().flatten() {
                let numbers = record.headers.filter_map(|(_, text)| str::from_utf8(text?).ok()?.parse().ok());
                let [partition, offset, count] = numbers.collect::<Vec<i64>>()[..] else {
                    return Err("a dead letter lacks a header".to_owned());
                };
                // A full disk or a failing store may make the original unreadable.
                if record.value.is_some_and(|value| value != VALUE) {
                    return Err(format!("the dead letter of offset {offset} has a wrong value"));
                }
                self.count(if record.value.is_some() {
                    "dead letters"
                } else {
                    "dead letters without a value"
                });
                let min_count = self
                    .share_consumers
                    .dead_letters
                    .min_delivery_counts
                    .entry((partition as usize, offset))
                    .or_insert(i16::MAX);
                *min_count = (*min_count).min(count as i16);
            }
        }
        let dead_letters = &mut self.share_consumers.dead_letters;
        dead_letters.next_offset = end_offset_of(&outcome.records).unwrap_or(dead_letters.next_offset);
        dead_letters.is_fully_read =
            outcome.error == ErrorCode::None && dead_letters.next_offset >= outcome.high_watermark.0;
        Ok(())
    }
}
