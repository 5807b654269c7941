//! The job of `mirror verify`: reads the partitions that this node leads and their sources, for `compare.rs`.
//!
//! Invariant: every record that the source serves when the job begins is either compared or reported.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core_metadata::mirror::Phase;
use chronik_core_shard::message::MirrorQuery;
use chronik_net_codec::ErrorCode;
use chronik_wal::batch::batches;
use chronik_wal::batch::mirrored::Cursor;
use chronik_wal::types::KafkaOffset;

use super::assigner::{MirrorPartition, led_partitions, no_leader_reason, source_replaced_reason};
use super::compare::{Comparison, Log, Scope, compare};
use super::jobs::Job;
use super::local::records_in;
use super::source::{OffsetSpec, PartitionFetch, SourceClient, to_cursor_input};
use super::{Source, TICK, topics};

/// Size of one read on either side.
const READ_BYTES: u32 = 1 << 20;

/// Time for which the job waits until the mirror has what the source had at the start.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);

/// Time for which a side may return nothing below its end, and for which the source may throttle a fetch.
const EMPTY_READ_TIMEOUT: Duration = Duration::from_secs(30);
const THROTTLED_READ_TIMEOUT: Duration = Duration::from_secs(300);

/// Reports the offset that the comparison has reached. Fails if no caller waits for the result.
type ProgressCallback<'a> = &'a dyn Fn(i64) -> Result<(), String>;

pub(super) fn run(source: &Source, names: &BTreeSet<String>, job: &Job) -> Result<Vec<Comparison>, String> {
    let (snapshot, client) = (source.local.snapshot(), &mut SourceClient::new(&source.access));
    let settings = snapshot.mirrors.links.get(&source.name).ok_or("nothing is mirrored from it")?;
    let mut targets = led_partitions(&snapshot, &source.name);
    targets.retain(|target| names.contains(&*target.topic));
    let source_metadata = topics::fetch_verified_metadata(
        client,
        settings,
        Some(&targets.iter().map(|target| &*target.topic).collect()),
    )?;
    // ORDER: the mirror's ends are taken first, so that they exceed the source's only if that has lost records.
    let positions = source
        .local
        .positions(targets.iter().map(|one| MirrorQuery { group: one.group, source_start: None }));
    let name = |target: &MirrorPartition| (target.topic.to_string(), target.partition);
    let ends = client.list_offsets(&source_metadata, targets.iter().map(name), OffsetSpec::LastStable);
    let start = |target: &MirrorPartition| {
        positions.get(&target.group).map_or(0, |local_position| local_position.log_start.0)
    };
    let span = |target: &MirrorPartition| {
        ends.get(&name(target)).map_or(0, |end| end.saturating_sub(start(target)).max(0).unsigned_abs())
    };
    let (mut done, total) = (0u64, targets.iter().map(span).fold(0, u64::saturating_add));
    let (deadline, mut results) = (Instant::now() + CATCH_UP_TIMEOUT, Vec::new());
    for target in &targets {
        let mut result = Comparison {
            topic: target.topic.to_string(),
            partition: target.partition,
            ..Comparison::default()
        };
        let report_progress = |offset: i64| {
            job.record_progress(done.saturating_add(offset.abs_diff(start(target)).min(span(target))), total)
        };
        let partition_count = snapshot.topic(&target.topic).map_or(0, |view| view.partitions.len());
        let outcome = (|| {
            source_replaced_reason(&source_metadata, &settings.cluster_id, target).map_or(Ok(()), Err)?;
            let leader = source_metadata
                .leader(&target.topic, target.partition)
                .ok_or_else(|| no_leader_reason(&source_metadata, target))?;
            let mirror_end = positions.get(&target.group).ok_or(LEADER_CHANGED)?.high_watermark.0;
            let source_end = *ends.get(&name(target)).ok_or(NO_OFFSETS)?;
            let cursor = Cursor::new(KafkaOffset(0), None);
            let source_log =
                &mut SourceLog { client, leader, target, cursor, report_progress: &report_progress };
            verify(
                source_log,
                &mut MirrorLog { source, target, report_progress: &report_progress },
                (source_end, mirror_end),
                deadline,
                &mut result,
            )?;
            match source_metadata
                .topic(&target.topic)
                .is_some_and(|topic| topic.leaders.len() > partition_count)
            {
                true if target.partition == 0 => {
                    Err("the source has more partitions than this cluster".to_owned())
                }
                _ => Ok(()),
            }
        })();
        done = done.saturating_add(span(target));
        results.push(Comparison { error: outcome.err(), ..result });
    }
    Ok(results)
}

const LEADER_CHANGED: &str = "its leader has changed; run the command again";
const NO_OFFSETS: &str = "the source does not report its offsets";

/// Compares one partition, given both ends at the start of the job.
fn verify(
    source_log: &mut SourceLog<'_>,
    mirror_log: &mut MirrorLog<'_>,
    (source_end, mirror_end): (i64, i64),
    deadline: Instant,
    result: &mut Comparison,
) -> Result<(), String> {
    let (target, mut bounds) = (mirror_log.target, mirror_log.bounds()?);
    while target.mirror.phase.is_copying() && bounds.end < source_end && Instant::now() < deadline {
        std::thread::sleep(TICK);
        bounds = mirror_log.bounds()?;
    }
    // ORDER: the source's log start is taken last, because the mirror's follows it.
    let start_offset = source_log.bounds()?.start;
    let is_promoted = target.mirror.phase == Phase::Promoted;
    let promotion_end = target.mirror.ends.get(target.partition as usize).copied().filter(|end| *end >= 0);
    let copied_end = promotion_end.unwrap_or(bounds.end.min(source_end).max(mirror_end)).max(start_offset);
    // The rest of a promoted topic's source is read, because it may hold only transaction markers.
    let compared_end = if is_promoted { source_end } else { source_end.min(copied_end) };
    (result.offsets, result.not_copied) = (start_offset..copied_end, (source_end - copied_end).max(0));
    let is_compacted = target.delete_retention_ms.is_some();
    compare(
        source_log,
        mirror_log,
        &Scope {
            source: start_offset..compared_end,
            mirror: start_offset.max(bounds.start)..copied_end,
            is_compacted,
        },
        result,
    )?;
    match result.not_copied {
        count if count > 0 && !is_promoted => {
            Err(format!("the mirror is {} and lacks the last {count} offsets", target.mirror.phase.name()))
        }
        _ => Ok(()),
    }
}

struct SourceLog<'a> {
    client: &'a mut SourceClient,
    leader: &'a str,
    target: &'a MirrorPartition,
    cursor: Cursor,
    report_progress: ProgressCallback<'a>,
}

impl Log for SourceLog<'_> {
    fn bounds(&mut self) -> Result<Range<i64>, String> {
        let name = [(self.target.topic.to_string(), self.target.partition)];
        let [start, end] = [OffsetSpec::LogStart, OffsetSpec::LastStable].map(|bound| {
            self.client
                .list_offsets_on_broker(self.leader, &name, bound)?
                .into_values()
                .next()
                .ok_or(NO_OFFSETS.to_owned())
        });
        Ok(start?.max(self.target.start_offset())..end?)
    }

    fn read(&mut self, offset: i64) -> Result<(Vec<Bytes>, i64), String> {
        if self.cursor.next_fetch().0.0 != offset {
            self.cursor = Cursor::new(KafkaOffset(0), None);
            self.cursor.skip_to(KafkaOffset(offset));
        }
        let (started_at, mut converted, target) = (Instant::now(), Vec::new(), self.target);
        loop {
            (self.report_progress)(offset)?;
            let (topic_id, cursor) = (target.mirror.source_topic_id.0, &self.cursor);
            let partition_fetch =
                PartitionFetch { topic: &target.topic, topic_id, partition: target.partition, cursor };
            // A source that throttles the mirror responds without the partition.
            let row =
                self.client.fetch(self.leader, &[partition_fetch], READ_BYTES as usize, 200)?.remove(&0);
            match &row {
                Some(row) if row.error == ErrorCode::None => {
                    self.cursor
                        .convert(to_cursor_input(row), &mut converted)
                        .map_err(|error| error.to_string())?;
                }
                Some(row) => return Err(format!("the source responds with {}", row.error.name())),
                None => {}
            }
            let next = self.cursor.next_fetch().0.0;
            if next > offset {
                return Ok((converted.into_iter().map(Into::into).collect(), next));
            }
            if started_at.elapsed() > if row.is_some() { EMPTY_READ_TIMEOUT } else { THROTTLED_READ_TIMEOUT }
            {
                return Err(format!("the source sends nothing from offset {offset} on"));
            }
            std::thread::sleep(TICK);
        }
    }
}

struct MirrorLog<'a> {
    source: &'a Source,
    target: &'a MirrorPartition,
    report_progress: ProgressCallback<'a>,
}

impl Log for MirrorLog<'_> {
    fn bounds(&mut self) -> Result<Range<i64>, String> {
        let query = MirrorQuery { group: self.target.group, source_start: None };
        let position =
            self.source.local.positions([query].into_iter()).into_values().next().ok_or(LEADER_CHANGED)?;
        Ok(position.log_start.0..position.high_watermark.0)
    }

    fn read(&mut self, offset: i64) -> Result<(Vec<Bytes>, i64), String> {
        let started_at = Instant::now();
        while started_at.elapsed() < EMPTY_READ_TIMEOUT {
            (self.report_progress)(offset)?;
            let read = records_in(
                self.source.local.start_read(self.target.group, KafkaOffset(offset), READ_BYTES).wait(),
            );
            let (mut found, mut next) = (Vec::new(), offset);
            for data in read.map_err(|error| format!("this cluster responds with {}", error.name()))? {
                for (info, batch) in batches(&data).flatten() {
                    found.extend((!info.is_control()).then(|| data.slice_ref(batch)));
                    next = info.next_offset().0;
                }
            }
            if next > offset {
                return Ok((found, next));
            }
        }
        Err(format!("this cluster sends nothing from offset {offset} on"))
    }
}
