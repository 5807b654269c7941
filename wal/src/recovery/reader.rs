//! Reads recovered entries from the WAL, one at a time. Used at startup to flush entries to the partition
//! files and to refill the tail.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::EntryLocation;
use super::direct_writes::{DirectBatchRead, read_direct_batch};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::entry::LogEntry;
use crate::frame::{DirectBatchPayload, FRAME_HEADER_BYTES, FrameHeader, FrameInfo, WalIdentity};
use crate::shard_wal::{WalConfig, WalError, slot_path};
use crate::types::{RaftGroupId, RaftIndex};

/// An entry's frame as stored in the WAL.
#[derive(Clone, Debug)]
pub struct EntryFrame {
    pub(crate) info: FrameInfo,
    pub(crate) payload: Bytes,
}

impl EntryFrame {
    /// Returns the entry's Raft index.
    #[must_use]
    pub fn index(&self) -> RaftIndex {
        self.info.index
    }
}

/// Reads entries at the locations that recovery found. A location is valid until its segment is released.
pub struct EntryReader<'a> {
    disk: &'a dyn Disk,
    directory: PathBuf,
    partitions_dir: PathBuf,
    identity: WalIdentity,
    files: BTreeMap<u32, Arc<dyn DiskFile>>,
}

impl<'a> EntryReader<'a> {
    /// Creates a reader of a shard's WAL. It keeps one open file for each slot that it reads.
    #[must_use]
    pub fn new(disk: &'a dyn Disk, config: &WalConfig) -> Self {
        Self {
            disk,
            directory: config.directory.clone(),
            partitions_dir: config.partitions.clone(),
            identity: config.identity,
            files: BTreeMap::new(),
        }
    }

    /// Reads the entry at `location` and verifies it again.
    ///
    /// # Errors
    /// If the disk fails, if the frame differs from the one that recovery found, or if a directly written
    /// batch is missing from its file.
    pub fn read(&mut self, group: RaftGroupId, location: &EntryLocation) -> Result<LogEntry, WalError> {
        let EntryFrame { info, payload } = self.frame(group, location)?;
        let data = match location.place {
            None => payload,
            Some(_) => {
                self.read_direct_payload(&payload).map_err(|reason| self.error(group, location, reason))?
            }
        };
        Ok(LogEntry {
            index: info.index,
            term: info.term,
            kind: info.entry_kind,
            base_offset: info.base_offset,
            data,
        })
    }

    fn error(&self, group: RaftGroupId, location: &EntryLocation, reason: String) -> WalError {
        let path = slot_path(&self.directory, location.slot);
        WalError::Entry { group: group.0, index: location.index.0, path, why: reason }
    }

    /// Reads the frame of the entry at `location`. For a directly written batch, the payload holds only the
    /// batch's location and its first and last bytes.
    ///
    /// # Errors
    /// If the disk fails, or if the frame differs from the one that recovery found.
    pub fn frame(&mut self, group: RaftGroupId, location: &EntryLocation) -> Result<EntryFrame, WalError> {
        let file = match self.files.get(&location.slot) {
            Some(file) => Arc::clone(file),
            None => {
                let path = slot_path(&self.directory, location.slot);
                let opened = self.disk.open(&path, OpenMode::Read);
                let file = opened.map_err(|error| self.error(group, location, error.to_string()))?;
                self.files.insert(location.slot, Arc::clone(&file));
                file
            }
        };
        let fail = |reason: String| self.error(group, location, reason);
        let mut frame = vec![0; FRAME_HEADER_BYTES + location.len as usize];
        file.read_exact_at(&mut frame, u64::from(location.position))
            .map_err(|error| fail(error.to_string()))?;
        let (header, info) = FrameHeader::read(&frame)
            .ok_or_else(|| fail("there is no frame at the entry's position".to_owned()))?;
        let seed = self.identity.seed(location.sequence);
        let is_expected_entry =
            info.group == group && info.index == location.index && info.term == location.term;
        if !is_expected_entry || !header.is_valid(seed, &info, &frame[FRAME_HEADER_BYTES..]) {
            return Err(fail("the frame does not verify".to_owned()));
        }
        Ok(EntryFrame { info, payload: Bytes::from(frame).slice(FRAME_HEADER_BYTES..) })
    }

    fn read_direct_payload(&self, payload: &[u8]) -> Result<Bytes, String> {
        let batch = DirectBatchPayload::decode(payload).map_err(|error| error.to_string())?;
        let describe_file =
            || format!("the file of segment {} in {}", batch.place.segment_base, batch.directory);
        match read_direct_batch(self.disk, &self.partitions_dir, &batch, false) {
            Ok(DirectBatchRead::Valid(data)) => Ok(data.into()),
            Ok(DirectBatchRead::Missing) => Err(format!("{} does not contain the batch", describe_file())),
            Ok(DirectBatchRead::NoFile) => Err(format!("{} is missing", describe_file())),
            Err(error) => Err(format!("{}: {error}", describe_file())),
        }
    }
}
