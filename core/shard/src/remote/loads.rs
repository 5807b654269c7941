//! Loads footers and blocks from the object store into the cache, and verifies them. Runs on the shard.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chronik_wal::producer_state::AbortedTransaction;
use chronik_wal::tiered::cache::{CachedBlock, Content, Key, Kind};
use chronik_wal::tiered::{Footer, FormatError, ObjectKey, Row, StoreError, StoreRequest, StoreResponse};
use chronik_wal::types::RaftGroupId;

use super::{RemoteReadError, StoreRequester};
use crate::context::ShardContext;

/// A GET in flight.
#[derive(Debug)]
pub(crate) struct Load(LoadRequest);

#[derive(Debug)]
enum LoadRequest {
    Footer(Key, ObjectKey),
    /// Consecutive blocks. The key is that of the first.
    Blocks {
        first: Key,
        footer: Arc<Footer>,
        blocks: Range<usize>,
        is_read_ahead: bool,
    },
}

impl ShardContext {
    /// Starts loading the footer of a row's newest object, which `key` identifies. Returns why the caller
    /// must wait.
    pub(super) fn load_footer(&mut self, key: Key, row: &Row) -> RemoteReadError {
        let range = u64::from(row.body_bytes)..row.object_bytes();
        if self.try_reserve_load(key.group, range.end - range.start, false) {
            self.remote.cache.begin_load(key, row.key.from, range.end - range.start);
            self.send_get_request(key.group, &row.key, range, LoadRequest::Footer(key, row.key));
        }
        RemoteReadError::Loading
    }

    /// Starts loading consecutive blocks, none of which is in the cache. `base_key` is any key of the partition.
    /// Returns false if there is no memory for them, or the rate limit is reached.
    pub(super) fn load_blocks(
        &mut self,
        base_key: Key,
        footer: Arc<Footer>,
        blocks: Range<usize>,
        is_read_ahead: bool,
    ) -> bool {
        let range = footer.positions_of(blocks.clone());
        if !self.try_reserve_load(base_key.group, range.end - range.start, is_read_ahead) {
            return false;
        }
        let key_of =
            |block: usize| Key { kind: Kind::Block, end_offset: footer.blocks[block].next, ..base_key };
        for block in blocks.clone() {
            let bytes = u64::from(footer.blocks[block].bytes);
            self.remote.cache.begin_load(key_of(block), footer.offsets_of(block).start, bytes);
        }
        let (first, object) = (key_of(blocks.start), footer.row.key);
        self.send_get_request(
            base_key.group,
            &object,
            range,
            LoadRequest::Blocks { first, footer, blocks, is_read_ahead },
        );
        true
    }

    fn try_reserve_load(&mut self, group: RaftGroupId, bytes: u64, is_read_ahead: bool) -> bool {
        let bytes_max = self.limits.tiering.map_or(0, |limits| limits.cache_bytes_max);
        let has_capacity = self.is_within_rate_limit(|budgets| &budgets.downloaded)
            && self.remote.cache.evict_for(bytes, bytes_max, self.now.mono_ms);
        if let Some(rate) = self.config.remote_log_manager_fetch_max_bytes_per_second.filter(|_| has_capacity)
        {
            self.remote.budgets.downloaded.charge(bytes, rate, self.now.mono_ms);
        }
        if !has_capacity && !is_read_ahead {
            self.remote.cache.wait_for_memory(group);
        }
        has_capacity
    }

    fn send_get_request(
        &mut self,
        group: RaftGroupId,
        object: &ObjectKey,
        range: Range<u64>,
        request: LoadRequest,
    ) {
        let path = self.object_path(group, object);
        // A block that covers only a gap in the offsets is empty, but stores reject an empty range.
        let range = range.start..range.end.max(range.start + 1);
        self.send_to_store(StoreRequester::Load(Load(request)), StoreRequest::Get(path, range));
    }

    /// Handles the result of a load.
    pub(crate) fn on_load_done(&mut self, load: Load, result: Result<StoreResponse, StoreError>) {
        let now_ms = self.now.mono_ms;
        let group = match &load.0 {
            LoadRequest::Footer(key, _) | LoadRequest::Blocks { first: key, .. } => key.group,
        };
        let data = self.process_get_result(group, result);
        match load.0 {
            LoadRequest::Footer(key, object) => {
                let content =
                    data.map_or_else(Content::Failed, |data| match Footer::decode(&data, &object) {
                        Ok(footer) => Content::Footer(Arc::new(footer)),
                        Err(error) => self.report_corrupt_object(group, &object, error),
                    });
                self.remote.cache.end_load(key, content, now_ms);
            }
            LoadRequest::Blocks { first, footer, blocks, is_read_ahead } => {
                let (mut rest, is_single) = (data, blocks.len() == 1);
                for number in blocks {
                    let block = &footer.blocks[number];
                    let content = match &mut rest {
                        Err(is_final) => Content::Failed(*is_final),
                        Ok(rest) => {
                            let data = rest.split_to(rest.len().min(block.bytes as usize));
                            // A slice would keep the whole response in memory until its last block is
                            // evicted.
                            let data = if is_single { data } else { Bytes::copy_from_slice(&data) };
                            let aborted = self.aborted_in(group, &footer, number);
                            match block.verify(&data) {
                                Ok(()) => {
                                    Content::Block(Arc::new(CachedBlock { data, aborted, is_read_ahead }))
                                }
                                Err(error) => self.report_corrupt_object(group, &footer.row.key, error),
                            }
                        }
                    };
                    self.remote.cache.end_load(Key { end_offset: block.next, ..first }, content, now_ms);
                }
            }
        }
    }

    /// Returns the aborted transactions that overlap a block, including those that a restore has cut.
    fn aborted_in(&self, group: RaftGroupId, footer: &Footer, block: usize) -> Vec<AbortedTransaction> {
        let offsets = footer.offsets_of(block);
        let mut aborted = footer.aborted_in(&offsets);
        let start = self.restored_start(group);
        for &(producer_id, first_offset, last_offset) in
            start.iter().flat_map(|start| start.cut_transactions())
        {
            if first_offset < offsets.end && offsets.start < last_offset {
                aborted.push(AbortedTransaction { producer_id, first_offset, last_offset });
            }
        }
        aborted.sort_by_key(|aborted| aborted.first_offset);
        aborted
    }

    /// Returns the bytes of a GET, or else whether clients must get an error.
    fn process_get_result(
        &mut self,
        group: RaftGroupId,
        result: Result<StoreResponse, StoreError>,
    ) -> Result<Bytes, bool> {
        let error = match result {
            Ok(StoreResponse::Data(data)) => {
                self.remote.outage_span_ms = None;
                return Ok(data);
            }
            Ok(response) => unreachable!("a GET returned {response:?}"),
            Err(error) => error,
        };
        self.record_store_failure(group, "read an object", &error);
        if error == StoreError::NotFound {
            self.record_lost_object(group);
            return Err(true);
        }
        let (now_ms, failure_ms) =
            (self.now.mono_ms, self.limits.tiering.map_or(0, |limits| limits.failure_ms));
        // A load may take as long as `failure_ms` to fail. After a much longer gap, this is a new outage.
        let recent = self.remote.outage_span_ms.filter(|(_, last_ms)| now_ms <= last_ms + 2 * failure_ms);
        let since_ms = recent.map_or(now_ms, |(since_ms, _)| since_ms);
        self.remote.outage_span_ms = Some((since_ms, now_ms));
        Err(since_ms + failure_ms <= now_ms)
    }

    fn report_corrupt_object(
        &mut self,
        group: RaftGroupId,
        object: &ObjectKey,
        error: FormatError,
    ) -> Content {
        self.record_store_failure(
            group,
            "read an object",
            &StoreError::Failed(format!("{object} is corrupt: {error}")),
        );
        self.record_lost_object(group);
        Content::Failed(true)
    }

    fn record_lost_object(&mut self, group: RaftGroupId) {
        if self.partitions.get(&group).is_some_and(|partition| partition.is_being_restored()) {
            self.remote.missing_backups.insert(group);
        }
    }
}
