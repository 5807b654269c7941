//! Encodes messages between partition leaders and transaction coordinators as one part of a frame. Does no
//! I/O.
//!
//! ```text
//! 1  MayBegin  group u64, number u64, producer, partition i32, adds u8, transactional id, topic
//! 2  Begin     producer id i64, number u64, error i16
//! 3  End       coordinator's group u64, token u64, group u64, producer, commits u8, coordinator epoch i32, version i16
//! 4  Ended     token u64, error i16
//! ```
//! The fields follow the message type (1 byte) and are little-endian. A producer is its id (i64) and epoch
//! (i16). A string is its length (u16) and its bytes.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use chronik_net::codec::ErrorCode;
use chronik_wal::records::Marker;
use chronik_wal::types::RaftGroupId;

use crate::coordinator::transaction::ProducerIdAndEpoch;
use crate::shard::message::{MarkerItem, TransactionMessage, VerificationRequest};

const VERIFY_REQUEST: u8 = 1;
const VERIFY_RESPONSE: u8 = 2;
const WRITE_MARKER_REQUEST: u8 = 3;
const WRITE_MARKER_RESPONSE: u8 = 4;

pub(super) fn encode(message: &TransactionMessage) -> Bytes {
    let mut body = BytesMut::with_capacity(96);
    match message {
        TransactionMessage::MayBegin(request) => {
            body.put_u8(VERIFY_REQUEST);
            body.put_u64_le(request.group.0);
            body.put_u64_le(request.number);
            put_producer(&mut body, request.producer);
            body.put_i32_le(request.partition);
            body.put_u8(u8::from(request.adds));
            put_string(&mut body, &request.id);
            put_string(&mut body, &request.topic);
        }
        TransactionMessage::Begin { producer_id, number, error } => {
            body.put_u8(VERIFY_RESPONSE);
            body.put_i64_le(*producer_id);
            body.put_u64_le(*number);
            body.put_i16_le(error.code());
        }
        TransactionMessage::End { coordinator, order: marker_item, token } => {
            body.put_u8(WRITE_MARKER_REQUEST);
            body.put_u64_le(coordinator.0);
            body.put_u64_le(*token);
            body.put_u64_le(marker_item.group.0);
            put_producer(&mut body, marker_item.producer);
            body.put_u8(u8::from(marker_item.marker.commits));
            body.put_i32_le(marker_item.marker.coordinator_epoch);
            body.put_i16_le(marker_item.version);
        }
        TransactionMessage::Ended { token, error } => {
            body.put_u8(WRITE_MARKER_RESPONSE);
            body.put_u64_le(*token);
            body.put_i16_le(error.code());
        }
    }
    body.freeze()
}

/// Decodes a message. Returns `None` if the body is invalid or has trailing bytes.
pub(super) fn decode(mut body: Bytes) -> Option<TransactionMessage> {
    let message = match body.try_get_u8().ok()? {
        VERIFY_REQUEST => {
            let group = read_group(&mut body)?;
            let number = body.try_get_u64_le().ok()?;
            let producer = read_producer(&mut body)?;
            let partition = body.try_get_i32_le().ok()?;
            let adds_partition = read_bool(&mut body)?;
            let (id, topic) = (read_string(&mut body)?, read_string(&mut body)?);
            TransactionMessage::MayBegin(VerificationRequest {
                group,
                number,
                id,
                producer,
                topic,
                partition,
                adds: adds_partition,
            })
        }
        VERIFY_RESPONSE => {
            let producer_id = body.try_get_i64_le().ok()?;
            let number = body.try_get_u64_le().ok()?;
            TransactionMessage::Begin { producer_id, number, error: read_error_code(&mut body)? }
        }
        WRITE_MARKER_REQUEST => {
            let coordinator = read_group(&mut body)?;
            let token = body.try_get_u64_le().ok()?;
            let (group, producer) = (read_group(&mut body)?, read_producer(&mut body)?);
            let commits = read_bool(&mut body)?;
            let marker = Marker { commits, coordinator_epoch: body.try_get_i32_le().ok()? };
            let version = body.try_get_i16_le().ok()?;
            let marker_item = MarkerItem { group, producer, marker, version };
            TransactionMessage::End { coordinator, order: marker_item, token }
        }
        WRITE_MARKER_RESPONSE => {
            let token = body.try_get_u64_le().ok()?;
            TransactionMessage::Ended { token, error: read_error_code(&mut body)? }
        }
        _ => return None,
    };
    (!body.has_remaining()).then_some(message)
}

fn put_producer(body: &mut BytesMut, producer: ProducerIdAndEpoch) {
    body.put_i64_le(producer.id);
    body.put_i16_le(producer.epoch);
}

/// Writes a string. Both strings of a message arrived as Kafka protocol strings, so their length fits.
fn put_string(body: &mut BytesMut, text: &str) {
    let length = u16::try_from(text.len()).unwrap_or(u16::MAX);
    body.put_u16_le(length);
    body.put_slice(&text.as_bytes()[..usize::from(length)]);
}

fn read_group(body: &mut Bytes) -> Option<RaftGroupId> {
    body.try_get_u64_le().ok().map(RaftGroupId)
}

fn read_producer(body: &mut Bytes) -> Option<ProducerIdAndEpoch> {
    Some(ProducerIdAndEpoch { id: body.try_get_i64_le().ok()?, epoch: body.try_get_i16_le().ok()? })
}

fn read_error_code(body: &mut Bytes) -> Option<ErrorCode> {
    body.try_get_i16_le().ok().map(ErrorCode::from_wire)
}

fn read_bool(body: &mut Bytes) -> Option<bool> {
    match body.try_get_u8().ok()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

fn read_string(body: &mut Bytes) -> Option<Arc<str>> {
    let length = usize::from(body.try_get_u16_le().ok()?);
    let bytes = (length <= body.remaining()).then(|| body.split_to(length))?;
    std::str::from_utf8(&bytes).ok().map(Arc::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages() -> Vec<TransactionMessage> {
        let producer = ProducerIdAndEpoch { id: 4_000, epoch: 3 };
        let marker = Marker { commits: true, coordinator_epoch: 9 };
        let marker_item = MarkerItem { group: RaftGroupId(5), producer, marker, version: 2 };
        let request = VerificationRequest {
            group: RaftGroupId(5),
            number: 77,
            id: "payments-ü".into(),
            producer,
            topic: "orders".into(),
            partition: 2,
            adds: true,
        };
        vec![
            TransactionMessage::MayBegin(request),
            TransactionMessage::Begin { producer_id: 4_000, number: 77, error: ErrorCode::ProducerFenced },
            TransactionMessage::End { coordinator: RaftGroupId(8), order: marker_item, token: 12 },
            TransactionMessage::Ended { token: 12, error: ErrorCode::None },
        ]
    }

    #[test]
    fn messages_round_trip_and_other_lengths_are_rejected() {
        for message in messages() {
            let body = encode(&message);
            assert_eq!(decode(body.clone()), Some(message.clone()));
            for length in 0..body.len() {
                assert_eq!(decode(body.slice(..length)), None, "{message:?} cut at {length}");
            }
            let longer: Bytes = [&body[..], &[0]].concat().into();
            assert_eq!(decode(longer), None, "{message:?} with a trailing byte");
        }
    }
}
