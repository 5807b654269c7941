//! CreateTopics, versions 0 and 1. Older clients send these versions (kafka-python, field report 004), but
//! `kafka_protocol` does not support them.
//!
//! A version 1 request has the same layout as version 2. Version 0 lacks the trailing "validate only" flag. A
//! version 0 response lists names and error codes, version 1 adds error messages, and version 2 adds the
//! throttle time.

use bytes::{BufMut, BytesMut};
use kafka_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse};
use kafka_protocol::protocol::Decodable;

use super::header::RequestHeader;
use super::writer::{EncodeError, ResponseFrame};

/// First version that `kafka_protocol` supports.
pub(super) const KAFKA_PROTOCOL_FROM: i16 = 2;

/// Reads a body of version 0 or 1. The body must have passed shape validation and have no trailing bytes.
pub(super) fn decode_v0_v1(mut body: BytesMut, version: i16) -> Result<CreateTopicsRequest, String> {
    if version == 0 {
        body.put_u8(u8::from(false));
    }
    CreateTopicsRequest::decode(&mut body.freeze(), KAFKA_PROTOCOL_FROM).map_err(|error| error.to_string())
}

/// Writes a frame of version 0 or 1.
pub(super) fn encode_v0_v1(
    header: &RequestHeader,
    response: &CreateTopicsResponse,
) -> Result<ResponseFrame, EncodeError> {
    let mut writer = header.response_writer(response.topics.len() * 32);
    writer.length(response.topics.len());
    for topic in &response.topics {
        writer.string(&topic.name);
        writer.i16(topic.error_code);
        if header.api_version >= 1 {
            writer.nullable_string(topic.error_message.as_deref());
        }
    }
    writer.finish()
}
