//! Bodies of the fuzz targets: the functions that the fuzzer calls. They cover each of chronik's decoders and
//! the code that reads files back from disk.
//!
//! A body accepts arbitrary bytes. It must not panic or hang, and its memory use must stay in proportion to
//! its input. Any value that it decodes must be consistent.
//!
//! `tests/fuzz` runs the bodies under libFuzzer. In addition, the regular test suite runs every body on
//! mutations of valid inputs, in `tests/tests/together/decoders.rs`.

use std::path::Path;

use chronik_core::coordinator::records::{GroupValue, OffsetAndMetadata, RecordKey};
use chronik_core::metadata::{command, image};
use chronik_net::codec::{
    ApiKey, FetchResponse, MetadataResponse, ProduceResponse, check_request, decode_request_slice,
};
use chronik_raft::frames;
use chronik_wal::batch::{self, ProduceLimits};
use chronik_wal::compress::{Compression, DecompressCaps, decompress};
use chronik_wal::direct_write::PendingDirectBatches;
use chronik_wal::disk::{Disk, SimDisk};
use chronik_wal::entry::{FlushPoint, LogStart};
use chronik_wal::epochs::EpochTable;
use chronik_wal::frame::WalIdentity;
use chronik_wal::identity::{Identity, identity_path};
use chronik_wal::partition::{FileCache, FileLimits, FileStore, PartitionIdentity, PartitionLog, dump_log};
use chronik_wal::producer_state::{ProducerLimits, ProducerTable};
use chronik_wal::records::{Detail, Records};
use chronik_wal::recovery::recover_image;
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId, RaftIndex, ShardId, Term};

use crate::{fuzz_registry, fuzz_security, fuzz_tiered};

/// Decompression limits, kept low because fuzzers run on small machines.
const DECOMPRESS_LIMITS: DecompressCaps = DecompressCaps { bytes_max: 1 << 20, ratio_max: 1 << 10 };

/// A target: its name and its body.
pub type Target = (&'static str, fn(&[u8]));

/// All targets. The names are those of the binaries in `tests/fuzz`.
pub const TARGETS: [Target; 24] = [
    ("request", request),
    ("shape", request_structure),
    ("produce_response", produce_response),
    ("fetch_response", fetch_response),
    ("metadata_response", metadata_response),
    ("batch", produced_batch),
    ("decompress", decompression),
    ("producer_snapshot", producer_snapshot),
    ("epochs", epoch_checkpoint),
    ("group_records", group_records),
    ("metadata_command", metadata_command),
    ("metadata_image", metadata_image),
    ("wal", wal_image),
    ("partition", partition_files),
    ("identity", node_identity),
    ("raft_frame", raft_frame),
    ("tiered", fuzz_tiered::formats),
    ("schema", fuzz_registry::schema),
    ("serialized", fuzz_registry::serialized),
    ("registry", fuzz_registry::registry),
    ("tls", fuzz_security::tls),
    ("login", fuzz_security::login),
    ("certificate", fuzz_security::certificate),
    ("client_properties", fuzz_security::client_properties),
];

/// Runs the body of the target `name`.
///
/// # Panics
/// If there is no such target, or the body finds a bug.
pub fn run(name: &str, data: &[u8]) {
    let target = TARGETS.iter().find(|target| target.0 == name).expect("a known target");
    (target.1)(data);
}

/// Fuzzes the decoding of a whole request frame: header and body.
pub fn request(data: &[u8]) {
    if let Ok((header, request)) = decode_request_slice(data) {
        assert_eq!(header.api, request.api());
    }
}

/// Fuzzes the structural check that a request must pass before the general codec decodes it. Input: API key,
/// version, body.
pub fn request_structure(data: &[u8]) {
    let Some((head, body)) = data.split_at_checked(2) else { return };
    let Some(api) = ApiKey::from_key(i16::from(head[0])) else { return };
    let version = i16::from(head[1]);
    if api.supports_version(version)
        && let Ok(consumed_bytes) = check_request(api, version, body)
    {
        assert!(consumed_bytes <= body.len());
    }
}

/// Fuzzes the Produce response decoder of chronik's own clients. Input: version, body.
pub fn produce_response(data: &[u8]) {
    if let Some((version, body)) = split_version(data, ApiKey::Produce) {
        let _ = ProduceResponse::decode_slice(body, version);
    }
}

/// Fuzzes the Fetch response decoder. Input: version, body.
pub fn fetch_response(data: &[u8]) {
    if let Some((version, body)) = split_version(data, ApiKey::Fetch) {
        let _ = FetchResponse::decode_slice(body, version);
    }
}

/// Fuzzes the Metadata response decoder. Input: version, body.
pub fn metadata_response(data: &[u8]) {
    if let Some((version, body)) = split_version(data, ApiKey::Metadata) {
        let _ = MetadataResponse::decode_slice(body, version);
    }
}

fn split_version(data: &[u8], api: ApiKey) -> Option<(i16, &[u8])> {
    let (version, body) = data.split_first()?;
    let version = i16::from(*version);
    api.supports_version(version).then_some((version, body))
}

/// Whatever a source sends, the converted batches are valid and continue the log.
fn mirrored_batches(records: &[u8]) {
    use chronik_wal::batch::mirrored::{Cursor, Fetched};
    use chronik_wal::types::KafkaOffset;
    let (mut end, mut converted) = (KafkaOffset(0), Vec::new());
    let fetched = Fetched { records, aborted: vec![(end, 0)], high_watermark: KafkaOffset(i64::MAX) };
    let _ = Cursor::new(end, None).convert(fetched, &mut converted);
    for data in converted {
        let info = batch::peek(&data).expect("a valid header");
        assert!(batch::check_crc(&data).is_ok() && !info.has_producer_id() && !info.is_control());
        assert_eq!(std::mem::replace(&mut end, info.next_offset()), info.base_offset);
    }
}

/// Fuzzes the validation of a produced batch, and its conversion by a mirror. The batch's CRC is corrected
/// first, because otherwise no fuzzed input would pass the CRC check.
pub fn produced_batch(data: &[u8]) {
    let mut bytes = data.to_vec();
    if bytes.len() > 21 {
        let crc = crc32c_of(&bytes[21..]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    }
    mirrored_batches(&bytes);
    let limits = ProduceLimits::default();
    let accepted = batch::validate_produced(&bytes, &limits);
    for item in batch::batches(&bytes) {
        let Ok((info, batch_bytes)) = item else { break };
        assert_eq!(info.size_bytes, batch_bytes.len());
    }
    let Ok(records) = Records::open(&bytes, &DECOMPRESS_LIMITS) else { return };
    let count = records.iter().take_while(Result::is_ok).count();
    if let Ok(info) = accepted
        && info.compression() == Ok(Compression::None)
    {
        assert_eq!(
            count as i32, info.record_count,
            "all records of an uncompressed batch must be validated before it is accepted"
        );
    }
}

fn crc32c_of(bytes: &[u8]) -> u32 {
    // A bitwise CRC-32C, since this crate needs the checksum nowhere else.
    let step = |crc: u32, byte: &u8| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| (crc >> 1) ^ (0x82f6_3b78 & (crc & 1).wrapping_neg()))
    };
    !bytes.iter().fold(!0, step)
}

/// Fuzzes decompression. Input: codec id, compressed bytes.
pub fn decompression(data: &[u8]) {
    let Some((codec, input)) = data.split_first() else { return };
    let Some(codec) = Compression::from_code(codec % 5) else { return };
    if let Ok(output) = decompress(codec, input, &DECOMPRESS_LIMITS) {
        assert!(output.len() <= DECOMPRESS_LIMITS.bytes_max.max(input.len()));
    }
}

/// Fuzzes the decoder of producer snapshots, which are in Kafka's format.
pub fn producer_snapshot(data: &[u8]) {
    let limits = ProducerLimits::default();
    let mut bytes = data.to_vec();
    if bytes.len() > 6 {
        let crc = crc32c_of(&bytes[6..]);
        bytes[2..6].copy_from_slice(&crc.to_be_bytes());
    }
    if let Ok(table) = ProducerTable::decode_snapshot(&bytes, limits, 0) {
        let round_tripped = ProducerTable::decode_snapshot(&table.encode_snapshot(), limits, 0);
        assert_eq!(round_tripped.map(|round_tripped| round_tripped.len()).ok(), Some(table.len()));
    }
}

/// Fuzzes the decoder of `leader-epoch-checkpoint`.
pub fn epoch_checkpoint(data: &[u8]) {
    if let Ok(table) = EpochTable::decode(data) {
        let round_tripped = EpochTable::decode(table.encode().as_bytes());
        assert_eq!(round_tripped.ok().as_ref().map(EpochTable::entries), Some(table.entries()));
    }
}

/// Fuzzes the decoders of the keys and values in `__consumer_offsets`.
pub fn group_records(data: &[u8]) {
    if let Ok(key) = RecordKey::decode(data) {
        let _ = RecordKey::decode(&key.encode()).expect("a decoded value survives a round trip");
    }
    if let Ok(value) = OffsetAndMetadata::decode(data) {
        OffsetAndMetadata::decode(&value.encode()).expect("a decoded value survives a round trip");
    }
    if let Ok(value) = GroupValue::decode(data) {
        GroupValue::decode(&value.encode()).expect("a decoded value survives a round trip");
    }
}

/// Fuzzes the decoder of metadata log records.
pub fn metadata_command(data: &[u8]) {
    if let Ok(command) = command::decode(data) {
        let encoded = command::encode(std::slice::from_ref(&command));
        assert!(command::decode(&encoded[0]).is_ok());
        let mut state = chronik_core::metadata::state::MetadataState::default();
        let _ = state.apply(&command);
    }
}

/// Fuzzes the decoder of the metadata image.
pub fn metadata_image(data: &[u8]) {
    if let Ok(state) = image::decode(data) {
        assert!(image::decode(&image::encode(&state)).is_ok());
    }
}

/// Returns the identity of the WAL that [`wal_image`] reads.
#[must_use]
pub fn wal_identity() -> WalIdentity {
    WalIdentity { node: NodeId(1), directory: [7; 16], shard: ShardId(0) }
}

/// Fuzzes the recovery of a WAL that has one segment.
pub fn wal_image(data: &[u8]) {
    if let Ok(recovered) = recover_image(data, wal_identity()) {
        for (group, recovered_group) in &recovered.groups {
            let ordered =
                recovered_group.entries.windows(2).all(|pair| pair[0].index.next() == pair[1].index);
            assert!(ordered || recovered.damage.reason(*group).is_some(), "entries are consecutive");
        }
    }
}

/// Returns the identity of the partition that [`partition_files`] reads.
#[must_use]
pub fn partition_identity() -> PartitionIdentity {
    PartitionIdentity { topic: "t".to_owned(), partition: 0, topic_id: [9; 16], group: RaftGroupId(7) }
}

/// Fuzzes the code that opens a partition segment at startup. Input: the segment's three files, each preceded
/// by its length (u16, little-endian).
pub fn partition_files(data: &[u8]) {
    let disk = SimDisk::new(1);
    let dir = Path::new("/data/t-0");
    let mut rest = data;
    for extension in ["raft", "sidx", "log"] {
        let Some((length, after)) = rest.split_at_checked(2) else { return };
        let length = usize::from(u16::from_le_bytes([length[0], length[1]])).min(after.len());
        let (file, after) = after.split_at(length);
        disk.put_file(&dir.join(format!("{:020}.{extension}", 0)), file.to_vec());
        rest = after;
    }
    let topic_id = "CQkJCQkJCQkJCQkJCQkJCQ";
    let text = format!("version: 0\ntopic_id: {topic_id}\ngroup_id: 7\n");
    disk.put_file(&dir.join("partition.metadata"), text.into_bytes());
    let log_path = dir.join(format!("{:020}.log", 0));
    let mut dump = Vec::new();
    let _ = dump_log(&disk, &log_path, Detail::Records, &mut dump);

    let position = disk.file_len(&log_path).unwrap_or(0);
    let store = FileStore { data_dir: "/data".into(), cache: std::sync::Arc::new(FileCache::new(8)) };
    let checkpoint = FlushPoint {
        index: RaftIndex(1 + u64::from(rest.first().copied().unwrap_or(2))),
        term: Term(1),
        next_offset: KafkaOffset(i64::from(rest.get(1).copied().unwrap_or(3))),
        segment_base: KafkaOffset(0),
        position,
    };
    let identity = partition_identity();
    let limits = FileLimits::default();
    let opened = PartitionLog::open(
        &disk,
        &store,
        identity,
        Some(checkpoint),
        PendingDirectBatches::default(),
        LogStart::default(),
        limits,
    );
    let Ok(opened) = opened else { return };
    if let Some(job) = opened.log.read(KafkaOffset(0), checkpoint.next_offset, 1 << 16, true) {
        let _ = job.run(&disk);
    }
    if let Some(job) = opened.log.offset_for_timestamp(0, KafkaOffset(0), checkpoint.next_offset) {
        let _ = job.run(&disk);
    }
}

/// Fuzzes the parser of `meta.properties`.
pub fn node_identity(data: &[u8]) {
    let disk = SimDisk::new(1);
    disk.put_file(&identity_path(Path::new("/data")), data.to_vec());
    if let Ok(Some(identity)) = Identity::load(&disk, Path::new("/data"), NodeId(1)) {
        assert!(identity.shards > 0);
    }
}

/// Fuzzes the decoder of Raft frames from a peer connection. Input: the frame's fixed 24 bytes, then its
/// variable-length parts, each preceded by its length (two bytes).
pub fn raft_frame(data: &[u8]) {
    let Some((fixed_fields, mut rest)) = data.split_first_chunk::<24>() else { return };
    let mut parts = Vec::new();
    while let Some((length, after)) = rest.split_first_chunk::<2>() {
        let bytes = usize::from(u16::from_le_bytes(*length)).min(after.len());
        parts.push(bytes::Bytes::copy_from_slice(&after[..bytes]));
        rest = &after[bytes..];
    }
    if let Ok(heartbeats) = frames::decode_heartbeats(fixed_fields, &parts) {
        assert!(heartbeats.len() <= frames::HEARTBEATS_MAX);
    }
    if let Ok(message) = frames::decode(RaftGroupId(1), fixed_fields, parts) {
        let round_tripped = frames::encode(message.clone());
        assert_eq!(frames::decode(RaftGroupId(1), &round_tripped.small, round_tripped.parts), Ok(message));
    }
}
