//! The registry's requests to the leader of `_schemas`. Pure; the leader's node converts them on a shard.
//!
//! ```text
//! request   kind u8, topic id [16], then for 0 (offset):     ListOffsets' timestamp i64
//!                                            1 (read):       offset i64, maximum wait in ms u32
//!                                            2 (append):     a batch with the offset at which it must be appended
//! response  Kafka error code i16, offset i64, batches                                        (all big-endian)
//! ```
//! Invariant: these requests pass no ACL check, so they can reach only `_schemas`.

use bytes::{Buf, Bytes};
use chronik_core_metadata::names::SCHEMAS;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_shard::message::{
    Acks, FetchItem, FetchSlice, HeaderTrust, Isolation, OffsetQuery, ProduceItem, ProduceSlice, Reply,
    Request,
};
use chronik_core_web::relay::RelayResponse;
use chronik_net_codec::ErrorCode;
use chronik_wal::types::{KafkaOffset, LeaderEpoch, RaftGroupId};
use uuid::Uuid;

const READ_BYTES: u32 = 1 << 20;
pub(crate) const APPEND_TIMEOUT_MS: u32 = 5_000;

#[derive(Clone, Copy)]
pub(crate) enum LogRequest<'a> {
    /// The log start offset or the high watermark.
    Offset(i64),
    Read {
        offset: i64,
        wait_ms: u32,
    },
    Append(&'a [u8]),
}

pub(crate) struct LogResponse {
    pub(crate) error: ErrorCode,
    pub(crate) offset: i64,
    pub(crate) batches: Bytes,
}

impl LogRequest<'_> {
    pub(crate) fn encode(self, topic: Uuid) -> Bytes {
        let topic = &topic.as_bytes()[..];
        Bytes::from(match self {
            Self::Offset(timestamp) => [&[0], topic, &timestamp.to_be_bytes()].concat(),
            Self::Read { offset, wait_ms } => {
                [&[1], topic, &offset.to_be_bytes(), &wait_ms.to_be_bytes()].concat()
            }
            Self::Append(batch) => [&[2], topic, batch].concat(),
        })
    }
}

impl LogResponse {
    pub(crate) fn decode(response: &RelayResponse) -> Option<Self> {
        let mut bytes = Bytes::from(response.slices.concat());
        let (error, offset) = (ErrorCode::from_code(bytes.try_get_i16().ok()?)?, bytes.try_get_i64().ok()?);
        Some(Self { error, offset, batches: bytes })
    }
}

/// Returns the request for the shard of `_schemas`, or `None` if the frame is not for that topic.
#[must_use]
pub fn to_shard_request(mut frame: Bytes, snapshot: &Snapshot) -> Option<(RaftGroupId, Request)> {
    let (kind, topic_id) = (frame.try_get_u8().ok()?, Uuid::from_u128(frame.try_get_u128().ok()?));
    let group = snapshot
        .topic(SCHEMAS)
        .filter(|topic| snapshot.registry.log_id(topic.id) == topic_id)?
        .partition(0)?
        .group;
    let (current_epoch, isolation) = (LeaderEpoch::UNKNOWN, Isolation::ReadUncommitted);
    let request = match kind {
        0 => {
            let timestamp = frame.try_get_i64().ok()?;
            Request::ListOffsets(vec![OffsetQuery { group, timestamp, current_epoch, isolation }])
        }
        1 => {
            let (offset, max_wait_ms) = (KafkaOffset(frame.try_get_i64().ok()?), frame.try_get_u32().ok()?);
            let items = vec![FetchItem {
                group,
                offset,
                max_bytes: READ_BYTES,
                current_epoch,
                last_fetched_epoch: current_epoch,
            }];
            let slice = FetchSlice {
                min_bytes: 1,
                max_bytes: READ_BYTES,
                max_wait_ms,
                isolation,
                items,
                elsewhere: None,
            };
            // This form of the request never waits at a gap at the end of the log.
            Request::FetchFrom { slice, rack: "".into() }
        }
        2 => {
            let items = vec![ProduceItem {
                group,
                records: frame.into(),
                header: HeaderTrust::Registry,
                transaction: None,
            }];
            Request::Produce(ProduceSlice { acks: Acks::All, timeout_ms: APPEND_TIMEOUT_MS, items })
        }
        _ => return None,
    };
    Some((group, request))
}

/// Encodes the shard's reply.
#[must_use]
pub fn to_response(reply: Option<Reply>) -> RelayResponse {
    let outcome = match reply {
        Some(Reply::Offsets(mut all)) => all.pop().map(|one| (one.error, one.offset, Vec::new())),
        Some(Reply::Fetch(mut all)) => all.pop().map(|one| (one.error, one.high_watermark, one.records)),
        Some(Reply::Produce(mut all)) => all.pop().map(|one| (one.error, one.base_offset, Vec::new())),
        _ => None,
    };
    let (error, offset, mut slices) =
        outcome.unwrap_or((ErrorCode::NotLeaderOrFollower, KafkaOffset(-1), Vec::new()));
    slices.insert(0, [&error.code().to_be_bytes()[..], &offset.0.to_be_bytes()].concat().into());
    RelayResponse { slices, mute_ms: 0 }
}
