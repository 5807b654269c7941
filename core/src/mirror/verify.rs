//! The job of `mirror verify`: reads the partitions that this node leads and their sources, and compares every
//! record's offset, timestamp, key, value and headers.
//!
//! Only the offsets that both sides have when the job begins are compared. Both sides compact on their own, so
//! a compacted partition may lack a record on one side if a later record has the same key.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use bytes::Bytes;
use chronik_net::codec::ErrorCode;
use chronik_wal::batch::batches;
use chronik_wal::batch::mirrored::Cursor;
use chronik_wal::compress::DecompressCaps;
use chronik_wal::records::Records;
use chronik_wal::types::KafkaOffset;
use serde::{Deserialize, Serialize};

use super::assigner::{Target, replacement, targets};
use super::jobs::Job;
use super::source::{Bound, SourceClient, Wanted, fetched};
use super::{Source, topics};
use crate::shard::message::MirrorQuery;

/// Size of one read on either side.
const READ_BYTES: u32 = 1 << 20;

/// Maximum number of keys, of records on one side only, that wait for a later record. They take 16 MiB.
const UNEXPLAINED_MAX: usize = 900_000;

/// Number of empty responses after which a side counts as having no further records.
const EMPTY_READS_MAX: u32 = 5;

/// The result for one partition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Comparison {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    /// The compared offsets.
    pub(crate) offsets: Range<i64>,
    /// Number of records that both sides have alike.
    pub(crate) equal: u64,
    /// Number of records that compaction has removed on one side.
    pub(crate) compacted: u64,
    pub(crate) differences: u64,
    /// The first difference that was found.
    pub(crate) first_difference: Option<String>,
    /// Number of offsets of the source beyond the compared ones.
    pub(crate) not_copied: i64,
    /// Why the comparison is incomplete.
    pub(crate) error: Option<String>,
}

/// A record, reduced to hashes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Digest {
    offset: i64,
    key: u64,
    content: u64,
    is_tombstone: bool,
}

pub(super) fn run(source: &Source, names: &BTreeSet<String>, job: &Job) -> Result<Vec<Comparison>, String> {
    let (snapshot, client) = (source.local.snapshot(), &mut SourceClient::new(&source.access));
    let link = snapshot.mirrors.links.get(&source.name).ok_or("nothing is mirrored from it")?;
    let mut targets = targets(&snapshot, &source.name);
    targets.retain(|target| names.contains(&*target.topic));
    let listing = topics::list(client, link, Some(&targets.iter().map(|target| &*target.topic).collect()))?;
    let positions = source
        .local
        .positions(targets.iter().map(|one| MirrorQuery { group: one.group, source_start: None }));
    let name = |target: &Target| (target.topic.to_string(), target.partition);
    let [starts, ends] = [Bound::LogStart, Bound::LastStable]
        .map(|bound| client.offsets(&listing, targets.iter().map(name), bound));
    let mut results = Vec::new();
    for target in &targets {
        let mut result = Comparison {
            topic: target.topic.to_string(),
            partition: target.partition,
            ..Comparison::default()
        };
        result.error = replacement(&listing, &link.cluster_id, target);
        match (positions.get(&target.group), starts.get(&name(target)).zip(ends.get(&name(target)))) {
            (Some(here), Some((start, end))) => {
                let promoted_at =
                    target.mirror.ends.get(target.partition as usize).copied().filter(|end| *end >= 0);
                let copied = promoted_at.unwrap_or(here.high_watermark.0);
                let from = here.log_start.0.max(*start).max(target.start());
                (result.offsets, result.not_copied) =
                    (from..copied.max(from), (end - copied.max(from)).max(0));
            }
            (None, _) => result.error = Some("its leader has changed; run the command again".to_owned()),
            (_, None) => result.error = Some("the source does not report its offsets".to_owned()),
        }
        results.push(result);
    }
    let span = |offsets: &Range<i64>| offsets.end.abs_diff(offsets.start);
    let (mut done, total) = (0u64, results.iter().map(|one| span(&one.offsets)).fold(0, u64::saturating_add));
    for (target, result) in targets.iter().zip(&mut results).filter(|(_, result)| result.error.is_none()) {
        let (leader, start) = (listing.leader(&target.topic, target.partition), result.offsets.start);
        let advance = |offset: i64| job.advance(done.saturating_add(offset.abs_diff(start)), total);
        result.error =
            compare(source, client, leader.map_or("", String::as_str), target, result, &advance).err();
        done = done.saturating_add(span(&result.offsets));
    }
    Ok(results)
}

/// One side of a comparison.
struct Side<'a> {
    /// Reads batches from an offset on, and returns them with the offset that follows.
    read: &'a mut dyn FnMut(i64) -> Result<(Vec<Bytes>, i64), String>,
    hasher: &'a RandomState,
    unread: Range<i64>,
    batches: VecDeque<Bytes>,
    records: VecDeque<Digest>,
}

impl Side<'_> {
    /// Returns the next record within `offsets` without taking it. Decompresses one batch at a time.
    fn peek(&mut self, offsets: &Range<i64>) -> Result<Option<Digest>, String> {
        let mut empty_reads = 0;
        while self.records.is_empty() {
            if let Some(batch) = self.batches.pop_front() {
                self.digest(&batch, offsets).map_err(|error| error.to_string())?;
                continue;
            }
            if self.unread.is_empty() || empty_reads == EMPTY_READS_MAX {
                self.unread.start = self.unread.end;
                break;
            }
            let (read, next) = (self.read)(self.unread.start)?;
            empty_reads = if next > self.unread.start { 0 } else { empty_reads + 1 };
            (self.batches, self.unread.start) = (read.into(), next);
        }
        Ok(self.records.front().copied())
    }

    fn take_at(&mut self, offset: i64) -> Option<Digest> {
        self.records.front().filter(|record| record.offset == offset)?;
        self.records.pop_front()
    }

    fn digest(&mut self, batch: &[u8], offsets: &Range<i64>) -> Result<(), chronik_wal::batch::BatchError> {
        for record in &Records::open(batch, &DecompressCaps::default())? {
            let record = record?;
            let (offset, key, is_tombstone) =
                (record.offset.0, self.hasher.hash_one(record.key), record.value.is_none());
            let content =
                self.hasher.hash_one((record.timestamp, record.value, record.headers.collect::<Vec<_>>()));
            self.records.extend(offsets.contains(&offset).then_some(Digest {
                offset,
                key,
                content,
                is_tombstone,
            }));
        }
        Ok(())
    }
}

fn compare(
    source: &Source,
    client: &mut SourceClient,
    leader: &str,
    target: &Target,
    result: &mut Comparison,
    advance: &dyn Fn(i64) -> Result<(), String>,
) -> Result<(), String> {
    let (offsets, hasher, mut cursor) =
        (result.offsets.clone(), &RandomState::new(), Cursor::new(KafkaOffset(0), None));
    cursor.skip_to(KafkaOffset(offsets.start));
    let read_there = &mut |_| {
        let wanted = Wanted {
            topic: &target.topic,
            topic_id: target.mirror.source_topic_id.0,
            partition: target.partition,
            cursor: &cursor,
        };
        let row = client
            .fetch(leader, &[wanted], READ_BYTES as usize, 200)?
            .remove(&0)
            .ok_or("the source sends nothing")?;
        let mut converted = Vec::new();
        match row.error {
            ErrorCode::None => {
                cursor.convert(fetched(&row), &mut converted).map_err(|error| error.to_string())?
            }
            error => return Err(format!("the source responds with {}", error.name())),
        }
        Ok((converted.into_iter().map(Into::into).collect(), cursor.next_fetch().0.0))
    };
    let read_here = &mut |offset| {
        advance(offset)?;
        let read = source.local.read(target.group, KafkaOffset(offset), READ_BYTES);
        let (mut found, mut next) = (Vec::new(), offset);
        for data in read.map_err(|error| format!("this cluster responds with {}", error.name()))? {
            for (info, batch) in batches(&data).flatten() {
                found.push(data.slice_ref(batch));
                next = info.next_offset().0;
            }
        }
        Ok((found, next))
    };
    let side = |read| Side {
        read,
        hasher,
        unread: offsets.clone(),
        batches: VecDeque::new(),
        records: VecDeque::new(),
    };
    let is_compacted = target.tombstones_kept_ms.is_some();
    merge([side(read_there), side(read_here)], is_compacted, result)
}

/// Compares the records of the source and of the mirror, in offset order.
fn merge(
    [mut there, mut here]: [Side<'_>; 2],
    is_compacted: bool,
    result: &mut Comparison,
) -> Result<(), String> {
    let offsets = result.offsets.clone();
    let differ = |result: &mut Comparison, offset: i64, what: &str| {
        result.differences += 1;
        result.first_difference.get_or_insert_with(|| format!("the record at offset {offset} {what}"));
    };
    let mut unexplained: HashMap<u64, i64> = HashMap::new();
    loop {
        let (theirs, ours) = (there.peek(&offsets)?, here.peek(&offsets)?);
        let Some(next) = theirs.into_iter().chain(ours).min_by_key(|record| record.offset) else { break };
        let [theirs, ours] = [&mut there, &mut here].map(|side| side.take_at(next.offset));
        result.compacted += u64::from(unexplained.remove(&next.key).is_some());
        match (theirs, ours) {
            (Some(theirs), Some(ours)) if theirs == ours => result.equal += 1,
            (Some(_), Some(_)) => differ(result, next.offset, "differs"),
            _ if is_compacted && (next.is_tombstone || unexplained.len() >= UNEXPLAINED_MAX) => {
                result.compacted += 1
            }
            _ if is_compacted => drop(unexplained.insert(next.key, next.offset)),
            (Some(_), None) => differ(result, next.offset, "is missing here"),
            (None, _) => differ(result, next.offset, "is missing at the source"),
        }
    }
    // A record beyond the compared offsets may have replaced these.
    if result.not_copied > 0 {
        result.compacted += unexplained.drain().count() as u64;
    }
    let mut left: Vec<i64> = unexplained.into_values().collect();
    left.sort_unstable();
    left.into_iter()
        .for_each(|offset| differ(result, offset, "is the last of its key, but only one side has it"));
    Ok(())
}
