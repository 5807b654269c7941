//! The thread that copies the partitions which one source broker leads and this node leads too.
//!
//! ```text
//! open:  term and log end ─▶ confirm the metadata ─▶ read the last batch, to compare it with the source
//! copy:  fetch ─▶ convert ─▶ wait for the previous append ─▶ append       (so a fetch overlaps a commit)
//! ```
//! After any failed append, the partition is opened again at the end that its shard reports.
//!
//! ORDER: the metadata is confirmed after the term is known. A client's batch from an earlier term was accepted
//! after the promotion was committed, so the confirmed metadata has that promotion (core/docs/safety.md,
//! rule 36).

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use chronik_core_shard::message::MirrorQuery;
use chronik_net_client::error::error_text;
use chronik_net_codec::{ErrorCode, FetchPartitionResponse};
use chronik_wal::batch::mirrored::Cursor;
use chronik_wal::batch::peek;
use chronik_wal::types::{KafkaOffset, RaftGroupId, Term};

use super::appends::{AppendResult, Appends};
use super::assigner::MirrorPartition;
use super::resume::{ResumeSearch, SearchProgress};
use super::source::{OffsetSpec, PartitionFetch, SourceClient, to_cursor_input};
use super::status::PartitionProgress;
use super::{Source, TICK, compaction, lock, wall_ms};

/// Time for which the source may hold a fetch that finds no records.
const MAX_WAIT_MS: i32 = 400;

/// Minimum duration of a fetch that makes no progress, in case the source responds without waiting.
const IDLE_FETCH_INTERVAL: Duration = Duration::from_millis(100);

/// Pause of a partition after an error, and of the thread after a failed request.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Interval at which the log starts follow those of the source.
const LOG_START_SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of partitions whose last batch is being read.
const RESUME_SEARCHES_MAX: usize = 32;

/// Time that a step spends on those reads at most, and without a result.
const RESUME_SEARCH_TIME: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(20));

struct Partition {
    target: MirrorPartition,
    /// The term in which this node leads the partition, and the position in the source.
    term_and_cursor: Option<(Term, Cursor)>,
    source_start: KafkaOffset,
    retry_at: Instant,
    /// The number of the last fetch that had records for this partition. The others are requested first.
    last_nonempty_fetch: u64,
    /// The timestamp of the last record that the mirror had when this fetcher first opened the partition.
    resumed_after_ms: Option<i64>,
}

struct Fetcher<'a> {
    source: &'a Source,
    address: &'a str,
    client: SourceClient,
    partitions: BTreeMap<RaftGroupId, Partition>,
    /// The partitions that are being opened.
    resume_searches: BTreeMap<RaftGroupId, ResumeSearch>,
    appends: Appends,
    fetch_count: u64,
}

pub(super) fn run(source: &Source, address: &str, assignments: &Receiver<Vec<MirrorPartition>>) {
    let client = SourceClient::new(&source.access);
    let mut fetcher = Fetcher {
        source,
        address,
        client,
        partitions: BTreeMap::new(),
        resume_searches: BTreeMap::new(),
        appends: Appends::default(),
        fetch_count: 0,
    };
    let mut log_starts_synced_at = Instant::now();
    source.local.budget.fetchers.fetch_add(1, Ordering::Relaxed);
    while !source.is_stopped() {
        match assignments.try_recv() {
            Ok(targets) => fetcher.set_targets(targets),
            Err(TryRecvError::Disconnected) => break,
            Err(TryRecvError::Empty) => fetcher.step(),
        }
        if log_starts_synced_at.elapsed() >= LOG_START_SYNC_INTERVAL {
            fetcher.sync_log_starts();
            log_starts_synced_at = Instant::now();
        }
    }
    fetcher.wait_for_all_appends();
    source.local.budget.fetchers.fetch_sub(1, Ordering::Relaxed);
}

impl Fetcher<'_> {
    fn set_targets(&mut self, targets: Vec<MirrorPartition>) {
        self.wait_for_appends();
        let mut before = std::mem::take(&mut self.partitions);
        for target in targets {
            let (group, source_start) = (target.group, KafkaOffset(target.start_offset()));
            let partition = match before.remove(&group) {
                Some(known) => Partition { target, ..known },
                None => Partition {
                    target,
                    term_and_cursor: None,
                    source_start,
                    retry_at: Instant::now(),
                    last_nonempty_fetch: 0,
                    resumed_after_ms: None,
                },
            };
            self.partitions.insert(group, partition);
        }
        self.resume_searches.retain(|group, _| self.partitions.contains_key(group));
    }

    fn step(&mut self) {
        self.start_resume_searches();
        self.poll_resume_searches();
        let (max_bytes, pause) = self.fetch_size_and_delay();
        let delayed = self.appends.overdue_partitions();
        let is_ready = |partition: &Partition| {
            partition.term_and_cursor.is_some()
                && partition.retry_at <= Instant::now()
                && !delayed.contains(&partition.target.group)
        };
        let mut ready: Vec<&Partition> =
            self.partitions.values().filter(|partition| is_ready(partition)).collect();
        if ready.is_empty() || !pause.is_zero() {
            self.wait_for_appends();
            return std::thread::sleep(if pause.is_zero() { TICK / 4 } else { pause.min(TICK) });
        }
        ready.sort_by_key(|partition| partition.last_nonempty_fetch);
        let groups: Vec<RaftGroupId> = ready.iter().map(|partition| partition.target.group).collect();
        let requested_at = Instant::now();
        match self.fetch(&groups, max_bytes) {
            Ok(rows) => {
                let previous_offsets = self.fetch_offsets(&groups);
                let held = self.held_partitions(&groups, &rows);
                let converted = rows.iter().map(|(index, row)| {
                    let group = groups[*index];
                    (group, self.handle_partition_response(group, row, requested_at, held.get(&group)))
                });
                let converted = converted.collect();
                self.record_fetched_bytes(rows.values().map(FetchPartitionResponse::record_bytes).sum());
                drop(rows);
                self.wait_for_appends();
                self.append(converted);
                if self.fetch_offsets(&groups) == previous_offsets {
                    std::thread::sleep(IDLE_FETCH_INTERVAL.saturating_sub(requested_at.elapsed()));
                }
                // A request after the fetch has lost the connection, so each last batch is compared again.
                if !self.client.is_connected(self.address) {
                    self.wait_for_appends();
                    groups.iter().for_each(|group| self.reset_partition(*group, None, Duration::ZERO));
                }
            }
            Err(error) => {
                self.wait_for_appends();
                // The broker may come back with other records, so each last batch is compared again.
                groups
                    .iter()
                    .for_each(|group| self.reset_partition(*group, Some(error.clone()), RETRY_BACKOFF));
                self.source.needs_metadata_refresh.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Returns the partitions of a response whose records must not be appended yet, each with the reason.
    fn held_partitions(
        &mut self,
        groups: &[RaftGroupId],
        rows: &BTreeMap<usize, FetchPartitionResponse>,
    ) -> BTreeMap<RaftGroupId, String> {
        let with_records = rows.iter().filter(|(_, row)| row.record_bytes() > 0);
        let fetched: Vec<&MirrorPartition> =
            with_records.map(|(index, _)| &self.partitions[&groups[*index]].target).collect();
        compaction::held_partitions(self.source, &mut self.client, self.address, &fetched)
    }

    fn fetch_offsets(&self, groups: &[RaftGroupId]) -> Vec<Option<KafkaOffset>> {
        let offset =
            |group| self.partitions[group].term_and_cursor.as_ref().map(|(_, cursor)| cursor.next_fetch().0);
        groups.iter().map(offset).collect()
    }

    /// Returns the size of the next fetch, and the time until the rate limit allows it.
    fn fetch_size_and_delay(&self) -> (usize, Duration) {
        let max_bytes = self.source.local.budget.fetch_bytes();
        let Some(rate) = self.rate() else { return (max_bytes, Duration::ZERO) };
        let pause = lock(&self.source.next_fetch_at).saturating_duration_since(Instant::now());
        (max_bytes.min(usize::try_from(rate / 4).unwrap_or(usize::MAX)).max(1), pause)
    }

    fn rate(&self) -> Option<u64> {
        self.source.local.snapshot.load().mirrors.links.get(&self.source.name)?.rate
    }

    fn record_fetched_bytes(&self, bytes: usize) {
        self.source.shared_status().report.fetched_bytes += bytes as u64;
        if let Some(rate) = self.rate() {
            let mut next = lock(&self.source.next_fetch_at);
            *next = Instant::now().max(*next) + Duration::from_secs_f64(bytes as f64 / rate as f64);
        }
    }

    /// Begins to open the partitions that are closed and whose appends have all been committed.
    fn start_resume_searches(&mut self) {
        let now = Instant::now();
        let closed =
            self.partitions.values_mut().filter(|one| one.term_and_cursor.is_none() && one.retry_at <= now);
        let queries: Vec<MirrorQuery> = closed
            .filter(|one| !self.resume_searches.contains_key(&one.target.group))
            .map(|partition| {
                partition.retry_at = now + TICK;
                MirrorQuery { group: partition.target.group, source_start: None }
            })
            .collect();
        let mut positions = self.source.local.positions(queries.into_iter());
        positions.retain(|_, position| position.high_watermark == position.log_end);
        if positions.is_empty() {
            return;
        }
        let snapshot = self.source.local.caught_up_snapshot();
        for (group, position) in positions {
            let target = &self.partitions[&group].target;
            match &snapshot {
                Some(snapshot) if !snapshot.mirrors.is_copying(&target.topic_id.0) => continue,
                Some(_) => {
                    let status = self.source.shared_status();
                    let progress = status.partitions.get(&group);
                    let before_ms =
                        progress.and_then(|one| one.formerly_compacted_before_ms(position.log_end.0));
                    self.resume_searches.insert(group, ResumeSearch::new(position, before_ms));
                }
                None => {
                    let reason = "the active controller of this cluster does not respond";
                    self.reset_partition(group, Some(reason.to_owned()), RETRY_BACKOFF);
                }
            }
            self.update_progress(group, |progress| progress.reset_high_watermark(position.high_watermark.0));
        }
    }

    /// Opens the partitions whose last batch can be read without much delay.
    fn poll_resume_searches(&mut self) {
        let (started_at, mut advanced_at) = (Instant::now(), Instant::now());
        while !self.resume_searches.is_empty()
            && started_at.elapsed() < RESUME_SEARCH_TIME.0
            && advanced_at.elapsed() < RESUME_SEARCH_TIME.1
        {
            let (mut done, mut has_advanced) = (Vec::new(), false);
            for (group, search) in self.resume_searches.iter_mut().take(RESUME_SEARCHES_MAX) {
                match search.poll(&self.source.local, &self.partitions[group].target) {
                    SearchProgress::Waiting => continue,
                    SearchProgress::Advanced => {}
                    SearchProgress::Done(cursor) => done.push((*group, search.position.term, cursor)),
                }
                has_advanced = true;
            }
            for (group, term, cursor) in done {
                let last_timestamp =
                    self.resume_searches.remove(&group).and_then(|search| search.last_timestamp());
                match (cursor, self.partitions.get_mut(&group)) {
                    (Ok(cursor), Some(partition)) => {
                        partition.resumed_after_ms = partition.resumed_after_ms.or(last_timestamp);
                        (partition.term_and_cursor, partition.retry_at) = (Some((term, cursor)), started_at)
                    }
                    (failure, _) => self.reset_partition(group, failure.err(), RETRY_BACKOFF),
                }
            }
            match has_advanced {
                true => advanced_at = Instant::now(),
                false => std::thread::sleep(Duration::from_micros(200)),
            }
        }
    }

    fn fetch(
        &mut self,
        groups: &[RaftGroupId],
        max_bytes: usize,
    ) -> Result<BTreeMap<usize, FetchPartitionResponse>, String> {
        if !self.client.is_connected(self.address) {
            let cluster_id = self.client.cluster_id_at(self.address)?;
            let snapshot = self.source.local.snapshot();
            if snapshot.mirrors.links.get(&self.source.name).is_none_or(|link| link.cluster_id != cluster_id)
            {
                self.client.disconnect();
                return Err(format!("{} belongs to another cluster, {cluster_id}", self.address));
            }
        }
        let partition_fetches = groups.iter().map(|group| {
            let Partition { target, term_and_cursor, .. } = &self.partitions[group];
            let (_, cursor) = term_and_cursor.as_ref().expect("only open partitions are fetched");
            PartitionFetch {
                topic: &target.topic,
                topic_id: target.mirror.source_topic_id.0,
                partition: target.partition,
                cursor,
            }
        });
        self.fetch_count += 1;
        let wait_ms = if self.resume_searches.is_empty() { MAX_WAIT_MS } else { 0 };
        self.client.fetch(self.address, &partition_fetches.collect::<Vec<_>>(), max_bytes, wait_ms)
    }

    /// Handles one partition of a response that was requested at `requested_at`. Returns the batches to append.
    fn handle_partition_response(
        &mut self,
        group: RaftGroupId,
        row: &FetchPartitionResponse,
        requested_at: Instant,
        hold_reason: Option<&String>,
    ) -> Vec<BytesMut> {
        let mut converted = Vec::new();
        let result = match row.error {
            ErrorCode::None => {
                self.handle_fetched_records(group, row, requested_at, hold_reason, &mut converted)
            }
            ErrorCode::OffsetOutOfRange => self.check_range(group),
            error => {
                self.source.needs_metadata_refresh.fetch_or(error.retriable(), Ordering::Relaxed);
                let pause = if error == ErrorCode::NotLeaderOrFollower { TICK } else { RETRY_BACKOFF };
                self.back_off(
                    group,
                    format!("the source responds with {}", error_text(error.code(), None)),
                    pause,
                );
                if error == ErrorCode::UnknownTopicOrPartition {
                    // Another topic may take its name, so the last batch is compared again.
                    self.reset_partition(group, None, pause);
                }
                Ok(())
            }
        };
        if let Err(reason) = result {
            // The batches before the defect are valid, and are committed while the topic still accepts them.
            self.wait_for_appends();
            self.append(vec![(group, std::mem::take(&mut converted))]);
            self.wait_for_all_appends();
            self.partitions[&group].target.fail(self.source, &reason);
            self.reset_partition(group, Some(reason), RETRY_BACKOFF);
        }
        converted
    }

    fn handle_fetched_records(
        &mut self,
        group: RaftGroupId,
        row: &FetchPartitionResponse,
        requested_at: Instant,
        hold_reason: Option<&String>,
        out: &mut Vec<BytesMut>,
    ) -> Result<(), String> {
        if let Some(diverging) = row.diverging_epoch {
            return Err(format!("the source has lost its records from offset {} on", diverging.end_offset));
        }
        // A new leader of the source may briefly report such a high watermark.
        if row.log_start_offset > row.high_watermark {
            let reason = format!("the source reports the log start {} beyond its end", row.log_start_offset);
            self.back_off(group, reason, RETRY_BACKOFF);
            return Ok(());
        }
        self.set_source_start(group, row.log_start_offset);
        let Some(Partition { term_and_cursor: Some((_, cursor)), last_nonempty_fetch, source_start, .. }) =
            self.partitions.get_mut(&group)
        else {
            return Ok(());
        };
        if row.record_bytes() > 0 {
            *last_nonempty_fetch = self.fetch_count;
        }
        if let Some(reason) = hold_reason {
            // The cursor has not passed these records, so they are fetched again.
            self.back_off(group, reason.clone(), RETRY_BACKOFF);
            self.update_progress(group, |progress| {
                progress.record_source_offsets(row.last_stable_offset, row.high_watermark, requested_at);
            });
            return Ok(());
        }
        cursor.convert(to_cursor_input(row), out).map_err(|error| error.to_string())?;
        let (is_ahead, source_start) = (cursor.end().0 > row.high_watermark, source_start.0);
        self.record_inherited_lag(group, out);
        self.update_progress(group, |progress| {
            (progress.error, progress.source_start) = (None, source_start);
            progress.record_source_offsets(row.last_stable_offset, row.high_watermark, requested_at);
        });
        if is_ahead { self.check_range(group) } else { Ok(()) }
    }

    /// A new leader does not know since when the mirror has been behind. A tombstone that it has missed left an offset without
    /// a record, and was written after the mirror's last record.
    fn record_inherited_lag(&self, group: RaftGroupId, converted: &[BytesMut]) {
        let Partition { target, resumed_after_ms, .. } = &self.partitions[&group];
        let Some((retention_ms, after_ms)) = target.delete_retention_ms.zip(*resumed_after_ms) else {
            return;
        };
        if !converted.iter().flat_map(|batch| peek(batch)).any(|info| info.lacks_records()) {
            return;
        }
        let lag_ms = u64::try_from(wall_ms().saturating_sub(after_ms)).unwrap_or(0);
        self.update_progress(group, |progress| {
            if !progress.has_caught_up {
                let before_ms = std::mem::replace(&mut progress.inherited_lag_ms, lag_ms);
                // The assigner must record this before a promotion ends.
                let is_new = (before_ms..lag_ms).contains(&retention_ms);
                self.source.needs_metadata_refresh.fetch_or(is_new, Ordering::Relaxed);
            }
        });
    }

    /// Asks the source for its log start and its end, because they may not enclose the mirror's end. A new
    /// leader refuses this request until its high watermark is up to date.
    fn check_range(&mut self, group: RaftGroupId) -> Result<(), String> {
        let Partition { target, term_and_cursor: Some((_, cursor)), .. } = &self.partitions[&group] else {
            return Ok(());
        };
        let (name, end, requested) =
            ([(target.topic.to_string(), target.partition)], cursor.end().0, cursor.next_fetch().0);
        let [start, source_end] = [OffsetSpec::LogStart, OffsetSpec::HighWatermark].map(|bound| {
            self.client.list_offsets_on_broker(self.address, &name, bound).ok()?.into_values().next()
        });
        match (start, source_end) {
            (_, Some(source_end)) if source_end < end => {
                return Err(format!(
                    "the source ends at offset {source_end}, but the mirror has records up to {end}"
                ));
            }
            (Some(start), _) if start > requested.0 => self.set_source_start(group, start),
            _ => self.back_off(
                group,
                format!("the source does not serve offset {requested} now"),
                RETRY_BACKOFF,
            ),
        }
        Ok(())
    }

    fn set_source_start(&mut self, group: RaftGroupId, start: i64) {
        let Some(Partition { target, term_and_cursor: Some((_, cursor)), source_start, .. }) =
            self.partitions.get_mut(&group)
        else {
            return;
        };
        *source_start = KafkaOffset(start).max(*source_start);
        let skipped = cursor.skip_to(KafkaOffset(start));
        // Records that were gone before the mirror began are not lost.
        let has_caught_up =
            || self.source.shared_status().partitions.get(&group).is_some_and(|one| one.has_caught_up);
        if skipped > 0 && (cursor.end().0 > 0 || has_caught_up()) {
            let (topic, partition) = (&*target.topic, target.partition);
            tracing::warn!(
                topic,
                partition,
                skipped,
                start,
                "the source deleted offsets before they were mirrored"
            );
            self.source.shared_status().report.lost_offsets += skipped.unsigned_abs();
        }
    }

    fn append(&mut self, converted: Vec<(RaftGroupId, Vec<BytesMut>)>) {
        let open = converted.into_iter().filter_map(|(group, batches)| {
            Some((group, self.partitions[&group].term_and_cursor.as_ref()?.0, batches))
        });
        self.appends.send(&self.source.local, open);
    }

    fn wait_for_appends(&mut self) {
        let results = self.appends.wait_until_overdue(&self.source.local);
        self.handle_append_results(results);
    }

    fn wait_for_all_appends(&mut self) {
        let results = self.appends.wait_for_all();
        self.handle_append_results(results);
    }

    fn handle_append_results(&mut self, results: Vec<AppendResult>) {
        use ErrorCode::{FencedLeaderEpoch, NotLeaderOrFollower, OffsetOutOfRange};
        for (group, result) in results {
            match result {
                Ok(end) => self.update_progress(group, |progress| progress.record_high_watermark(end.0)),
                Err(NotLeaderOrFollower | FencedLeaderEpoch | OffsetOutOfRange) => {
                    self.reset_partition(group, None, Duration::ZERO)
                }
                Err(error) => self.reset_partition(
                    group,
                    Some(format!("this cluster responds with {}", error.name())),
                    RETRY_BACKOFF,
                ),
            }
        }
    }

    /// Moves the log starts towards those of the source, and closes the partitions whose term has ended.
    fn sync_log_starts(&mut self) {
        let open = self
            .partitions
            .iter()
            .filter_map(|(group, one)| Some((*group, one.term_and_cursor.as_ref()?.0, one.source_start)));
        let open: Vec<_> = open.collect();
        let queries = open
            .iter()
            .map(|(group, term, start)| MirrorQuery { group: *group, source_start: Some((*term, *start)) });
        let positions = self.source.local.positions(queries);
        for (group, term, _) in open {
            if positions.get(&group).is_none_or(|position| position.term != term) {
                self.reset_partition(group, None, Duration::ZERO);
            }
        }
    }

    fn back_off(&mut self, group: RaftGroupId, error: String, pause: Duration) {
        self.partitions
            .get_mut(&group)
            .into_iter()
            .for_each(|partition| partition.retry_at = Instant::now() + pause);
        self.update_progress(group, |progress| progress.error = Some(error));
    }

    fn reset_partition(&mut self, group: RaftGroupId, error: Option<String>, pause: Duration) {
        self.partitions.get_mut(&group).into_iter().for_each(|partition| partition.term_and_cursor = None);
        error.into_iter().for_each(|error| self.back_off(group, error, pause));
    }

    fn update_progress(&self, group: RaftGroupId, change: impl FnOnce(&mut PartitionProgress)) {
        if let Some(progress) = self.source.shared_status().partitions.get_mut(&group) {
            change(progress);
        }
    }
}
