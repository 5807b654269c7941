//! End-to-end tests of the codecs: against a reference codec (`kafka_protocol`, the oracle), against bytes
//! from Kafka's own classes, and against hostile input.

mod cold;
mod frames;
mod golden;
mod golden_cluster;
mod golden_newer;
mod hostile;
mod oracle_fetch;
mod oracle_metadata;
mod oracle_produce;
mod speed;
mod versions;
mod wire;

use bytes::{Buf, BytesMut};
use kafka_protocol::messages::{self, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable};
use proptest::prelude::*;

use super::{ApiKey, FrameReader, RequestHeader, ResponseFrame, StrBytes, Uuid};

/// The header that test requests carry.
pub(super) fn header(api: ApiKey, api_version: i16) -> RequestHeader {
    RequestHeader { api, api_version, correlation_id: 7, client_id: Some(text("tester")) }
}

pub(super) fn text(value: &str) -> StrBytes {
    StrBytes::from_string(value.to_owned())
}

/// Encodes a request frame with `kafka_protocol`.
pub(super) fn oracle_request<M: Encodable>(header: &RequestHeader, body: &M) -> Vec<u8> {
    let oracle_header = messages::RequestHeader::default()
        .with_request_api_key(header.api.key())
        .with_request_api_version(header.api_version)
        .with_correlation_id(header.correlation_id)
        .with_client_id(header.client_id.clone());
    let header_version = header.api.request_header_version(header.api_version);
    let mut frame = BytesMut::new();
    oracle_header.encode(&mut frame, header_version).unwrap();
    body.encode(&mut frame, header.api_version).unwrap();
    with_length_prefix(&frame)
}

/// Encodes a response frame with `kafka_protocol`.
pub(super) fn oracle_response<M: Encodable>(header: &RequestHeader, body: &M) -> Vec<u8> {
    let oracle_header = ResponseHeader::default().with_correlation_id(header.correlation_id);
    let header_version = header.api.response_header_version(header.api_version);
    let mut frame = BytesMut::new();
    oracle_header.encode(&mut frame, header_version).unwrap();
    body.encode(&mut frame, header.api_version).unwrap();
    with_length_prefix(&frame)
}

fn with_length_prefix(frame: &[u8]) -> Vec<u8> {
    let length = u32::try_from(frame.len()).unwrap();
    [&length.to_be_bytes()[..], frame].concat()
}

/// Checks a frame's length prefix and returns the bytes that follow it.
pub(super) fn payload(frame: &ResponseFrame) -> BytesMut {
    let mut bytes = BytesMut::from(&frame.to_contiguous()[..]);
    assert_eq!(bytes.len(), frame.length());
    let length = bytes.get_i32();
    assert_eq!(usize::try_from(length).unwrap(), bytes.len());
    assert!(frame.slices().iter().all(|slice| !slice.is_empty()));
    bytes
}

/// Reads the header of a response frame as a client does, and returns a reader for the body.
pub(super) fn response_body(header: &RequestHeader, frame: &ResponseFrame) -> FrameReader {
    let mut reader = FrameReader::new(payload(frame), false);
    assert_eq!(header.decode_response_header(&mut reader), Ok(header.correlation_id));
    reader
}

/// Decodes `frame` with `kafka_protocol`, and checks that no bytes are left.
pub(super) fn decode_with_oracle<M: Decodable>(header: &RequestHeader, frame: &ResponseFrame) -> M {
    let mut bytes = payload(frame).freeze();
    let header_version = header.api.response_header_version(header.api_version);
    let oracle_header = ResponseHeader::decode(&mut bytes, header_version).unwrap();
    assert_eq!(oracle_header.correlation_id, header.correlation_id);
    let body = M::decode(&mut bytes, header.api_version).unwrap();
    assert!(bytes.is_empty(), "kafka_protocol left {} bytes unread", bytes.len());
    body
}

/// Generates a short string.
pub(super) fn any_text() -> impl Strategy<Value = StrBytes> {
    prop::collection::vec(prop::char::range('a', 'ż'), 0..12)
        .prop_map(|letters| text(&letters.into_iter().collect::<String>()))
}

pub(super) fn any_uuid() -> impl Strategy<Value = Uuid> {
    any::<u128>().prop_map(Uuid::from_u128)
}
