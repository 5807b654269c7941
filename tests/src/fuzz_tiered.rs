//! The fuzz body for the formats of tiered storage, and its valid inputs.

use bytes::Bytes;
use chronik_wal::tiered::{Backup, Checkpoint, Footer, ObjectId, ObjectKey, TieredEntry};
use chronik_wal::types::{KafkaOffset, Term};

const GOLDEN: &str = include_str!("../../wal/src/tiered/tests/golden.txt");

/// The key of the object whose footer is in `GOLDEN`.
const KEY: ObjectKey =
    ObjectKey { from: KafkaOffset(40), next: KafkaOffset(50), id: ObjectId { term: Term(3), number: 5 } };

/// Fuzzes the decoders of footers, backups, entries and checkpoints. The trailing checksum is corrected
/// first, so that the decoders see the changed fields.
pub(crate) fn formats(data: &[u8]) {
    let mut checksummed = data[..data.len().saturating_sub(4)].to_vec();
    checksummed.extend(crc32c::crc32c(&checksummed).to_le_bytes());
    if let Ok(footer) = Footer::decode(&checksummed, &KEY) {
        assert!(footer.offsets_of(footer.block_at(KEY.from)).contains(&KEY.from));
    }
    let checksummed = Bytes::from(checksummed);
    if let Ok(backup) = Backup::decode(&checksummed) {
        assert_eq!(backup.encode(), checksummed);
    }
    if let Ok(entry) = TieredEntry::decode(data) {
        assert_eq!(TieredEntry::decode(&entry.encode()), Ok(entry));
    }
    if let Ok((Some(checkpoint), _)) = Checkpoint::split(data) {
        assert!(checkpoint.list.local_start() <= checkpoint.list.end());
    }
}

/// Returns one valid input of each format.
pub(crate) fn inputs() -> Vec<Vec<u8>> {
    let bytes = |hex: &str| {
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal digits");
        (0..hex.len()).step_by(2).map(byte).collect()
    };
    GOLDEN.lines().filter_map(|line| line.split_once(' ')).map(|(_, hex)| bytes(hex)).collect()
}
