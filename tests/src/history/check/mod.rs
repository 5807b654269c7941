//! The checks of Jepsen's Kafka workload over a [`History`]. Pure.
//!
//! | anomaly | meaning |
//! |---|---|
//! | `Lost` | an acknowledged record is not in the partition's final read |
//! | `Inconsistent` | an offset held two values, in two reads or in a read and an acknowledgement |
//! | `DirtyRead` | a record that a consumer received is not in the final read, so it was served before it was committed |
//! | `Duplicate` | a value is stored at two offsets |
//! | `Reordered` | a producer's records are not in the order in which it sent them |
//! | `RealTime` | a record was acknowledged before another was sent, but has the higher offset |
//! | `Rejected` | a record that was definitely rejected was read |
//! | `NeverSent` | a value was read that no producer sent |
//! | `Backward`, `Skipped` | a consumer's position moved back or skipped ahead, within a poll or across polls |
//!
//! Offsets have no gaps, because these workloads use no control batches, compaction or deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{History, Outcome, Poll, Send, TopicPartition};

/// Maximum number of examples listed per kind of anomaly. The count still includes every occurrence.
const EXAMPLES_MAX: usize = 5;

/// A kind of anomaly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the table in the module documentation describes each variant")]
pub enum AnomalyKind {
    Lost,
    Inconsistent,
    DirtyRead,
    Duplicate,
    Reordered,
    RealTime,
    Rejected,
    NeverSent,
    Backward,
    Skipped,
}

/// The anomalies found, and the amount of data checked.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    /// Number of occurrences of each kind, with descriptions of the first few.
    pub anomalies: BTreeMap<AnomalyKind, (usize, Vec<String>)>,
    /// Number of acknowledged records.
    pub acknowledged: usize,
    /// Number of sends with an unknown outcome, and how many of those are in the partition log.
    pub unknown_outcomes: (usize, usize),
    /// Number of records read by consumers, excluding the final reads.
    pub records_read: usize,
    /// Number of partitions.
    pub partitions: usize,
}

impl Findings {
    fn add(&mut self, kind: AnomalyKind, text: impl FnOnce() -> String) {
        let (count, examples) = self.anomalies.entry(kind).or_default();
        *count += 1;
        if examples.len() < EXAMPLES_MAX {
            examples.push(text());
        }
    }

    /// Fails the test if there is any anomaly, or if fewer than `min_count` records were acknowledged or read.
    pub fn assert_clean(&self, min_count: usize) {
        assert!(self.anomalies.is_empty(), "{self:#?}");
        let enough = self.acknowledged >= min_count && self.records_read >= min_count;
        assert!(enough, "too few records were acknowledged or read for the check to be meaningful: {self:?}");
    }
}

/// Checks a complete history. Its final reads must cover every partition that was written to.
#[must_use]
pub fn check(history: &History) -> Findings {
    let mut findings = Findings::default();
    let topic_partitions: BTreeSet<&TopicPartition> =
        history.sends.iter().map(|send| &send.topic_partition).collect();
    findings.partitions = topic_partitions.len();
    findings.records_read = history.polls.iter().map(|poll| poll.records.len()).sum();
    for topic_partition in topic_partitions {
        let last = history.final_reads.iter().rfind(|(read_partition, _)| read_partition == topic_partition);
        let (_, last) = last.unwrap_or_else(|| panic!("there is no final read of {topic_partition:?}"));
        let sends: Vec<&Send> =
            history.sends.iter().filter(|send| send.topic_partition == *topic_partition).collect();
        let polls: Vec<&Poll> =
            history.polls.iter().filter(|poll| poll.topic_partition == *topic_partition).collect();
        Partition { topic_partition, sends, polls, final_read: last }.check(&mut findings);
    }
    check_positions(history, &mut findings);
    findings
}

/// One partition of a history.
struct Partition<'a> {
    topic_partition: &'a TopicPartition,
    sends: Vec<&'a Send>,
    polls: Vec<&'a Poll>,
    final_read: &'a [(i64, u64)],
}

impl Partition<'_> {
    fn check(&self, findings: &mut Findings) {
        let log: BTreeMap<i64, u64> = self.final_read.iter().copied().collect();
        let by_value: BTreeMap<u64, &Send> = self.sends.iter().map(|send| (send.value, *send)).collect();
        assert_eq!(by_value.len(), self.sends.len(), "values are unique");
        self.check_acknowledgements(&log, findings);
        self.check_reads(&log, &by_value, findings);
        self.check_duplicates(&by_value, findings);
        let offset_by_value = log.iter().rev().map(|(offset, value)| (*value, *offset)).collect();
        self.check_producer_order(&offset_by_value, findings);
        self.check_real_time_order(&offset_by_value, findings);
    }

    fn check_acknowledgements(&self, log: &BTreeMap<i64, u64>, findings: &mut Findings) {
        let present: BTreeSet<u64> = log.values().copied().collect();
        for send in &self.sends {
            match send.outcome {
                Outcome::Acknowledged(offset) => {
                    findings.acknowledged += 1;
                    if !present.contains(&send.value) {
                        findings.add(AnomalyKind::Lost, || format!("{send:?}"));
                    } else if let Some(offset) = offset
                        && log.get(&offset) != Some(&send.value)
                    {
                        let stored = log.get(&offset);
                        findings.add(AnomalyKind::Inconsistent, || {
                            format!("{send:?}, but that offset holds {stored:?}")
                        });
                    }
                }
                Outcome::Rejected if present.contains(&send.value) => {
                    findings.add(AnomalyKind::Rejected, || format!("{send:?}"));
                }
                Outcome::Rejected => {}
                Outcome::Unknown => {
                    findings.unknown_outcomes.0 += 1;
                    findings.unknown_outcomes.1 += usize::from(present.contains(&send.value));
                }
            }
        }
    }

    /// Compares every poll with the final read.
    fn check_reads(
        &self,
        log: &BTreeMap<i64, u64>,
        by_value: &BTreeMap<u64, &Send>,
        findings: &mut Findings,
    ) {
        let topic_partition = self.topic_partition;
        for poll in &self.polls {
            for (offset, value) in &poll.records {
                match log.get(offset) {
                    Some(stored) if stored == value => {}
                    Some(stored) => findings.add(AnomalyKind::Inconsistent, || {
                        format!(
                            "{topic_partition:?} at {offset}: consumer {} got {value}, the final read has {stored}",
                            poll.consumer
                        )
                    }),
                    None => findings.add(AnomalyKind::DirtyRead, || {
                        format!(
                            "{topic_partition:?} at {offset}: consumer {} got {value}, the final read has nothing",
                            poll.consumer
                        )
                    }),
                }
                match by_value.get(value) {
                    None => findings.add(AnomalyKind::NeverSent, || {
                        format!(
                            "{topic_partition:?} at {offset}: a consumer read {value}, which no producer sent"
                        )
                    }),
                    Some(send) if send.outcome == Outcome::Rejected && !log.values().any(|v| v == value) => {
                        findings.add(AnomalyKind::Rejected, || format!("{send:?} was read at {offset}"));
                    }
                    Some(_) => {}
                }
            }
        }
    }

    /// Checks the final read for duplicate values and for values that no producer sent.
    fn check_duplicates(&self, by_value: &BTreeMap<u64, &Send>, findings: &mut Findings) {
        let mut first_offset_by_value: BTreeMap<u64, i64> = BTreeMap::new();
        for (offset, value) in self.final_read {
            if let Some(first) = first_offset_by_value.insert(*value, *offset) {
                findings.add(AnomalyKind::Duplicate, || {
                    format!("{:?}: {value} at {first} and {offset}", self.topic_partition)
                });
            }
            if !by_value.contains_key(value) {
                findings.add(AnomalyKind::NeverSent, || {
                    format!("{:?} at {offset}: {value}", self.topic_partition)
                });
            }
        }
        for (index, (offset, _)) in self.final_read.iter().enumerate() {
            if i64::try_from(index).ok() != Some(*offset) {
                findings.add(AnomalyKind::Skipped, || {
                    format!(
                        "{:?}: the final read has offset {offset} at position {index}",
                        self.topic_partition
                    )
                });
                return;
            }
        }
    }

    /// Checks that each producer's records appear in the partition log in the order in which they were sent.
    fn check_producer_order(&self, offset_by_value: &BTreeMap<u64, i64>, findings: &mut Findings) {
        let mut last_by_producer: BTreeMap<u32, (i64, u64)> = BTreeMap::new();
        for send in &self.sends {
            let Some(offset) = offset_by_value.get(&send.value) else { continue };
            if let Some((before, value)) = last_by_producer.insert(send.producer, (*offset, send.value))
                && before > *offset
            {
                findings.add(AnomalyKind::Reordered, || {
                    format!(
                        "{:?}: {value} at {before} was sent before {} at {offset}",
                        self.topic_partition, send.value
                    )
                });
            }
        }
    }

    /// Checks real-time order: a record that was sent after another record was acknowledged must have the
    /// higher offset. Walks the records from the highest offset down.
    fn check_real_time_order(&self, offset_by_value: &BTreeMap<u64, i64>, findings: &mut Findings) {
        let acknowledged = self.sends.iter().filter_map(|send| match send.outcome {
            Outcome::Acknowledged(_) => Some((*offset_by_value.get(&send.value)?, *send)),
            _ => None,
        });
        let by_offset: BTreeMap<i64, &Send> = acknowledged.collect();
        let mut earliest: Option<(Duration, &Send)> = None;
        for (_, send) in by_offset.into_iter().rev() {
            if let Some((completed, higher_send)) = earliest
                && completed < send.invoked_at
            {
                findings.add(AnomalyKind::RealTime, || {
                    format!("{send:?} has a lower offset than {higher_send:?}")
                });
            }
            if earliest.is_none_or(|(completed, _)| send.completed_at < completed) {
                earliest = Some((send.completed_at, send));
            }
        }
    }
}

/// Checks that each consumer reads consecutive offsets within an assignment.
fn check_positions(history: &History, findings: &mut Findings) {
    let mut next: BTreeMap<(u32, &TopicPartition), (u64, i64)> = BTreeMap::new();
    for poll in &history.polls {
        let key = (poll.consumer, &poll.topic_partition);
        let known = next.get(&key).filter(|(assignment, _)| *assignment == poll.assignment_number);
        let mut expected = known.map(|(_, offset)| *offset);
        for (offset, _) in &poll.records {
            match expected {
                Some(wanted) if *offset < wanted => findings.add(AnomalyKind::Backward, || {
                    format!(
                        "consumer {} of {:?}: went back to {offset}, expected {wanted}",
                        poll.consumer, poll.topic_partition
                    )
                }),
                Some(wanted) if *offset > wanted => findings.add(AnomalyKind::Skipped, || {
                    format!(
                        "consumer {} of {:?}: skipped to {offset}, expected {wanted}",
                        poll.consumer, poll.topic_partition
                    )
                }),
                _ => {}
            }
            expected = Some(offset + 1);
        }
        if let Some(offset) = expected {
            next.insert(key, (poll.assignment_number, offset));
        }
    }
}

#[cfg(test)]
mod tests;
