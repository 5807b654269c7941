//! Request and response headers.
//!
//! A request header holds the api key `i16`, api version `i16` and correlation id `i32`. Header version 1
//! adds a client id (nullable, with a 16-bit length in every version), and header version 2 adds tagged
//! fields. A response header holds the correlation id, and header version 1 adds tagged fields. No supported
//! API uses request header version 0.

use kafka_protocol::protocol::{Encodable, StrBytes};

use super::api::ApiKey;
use super::wire::{FrameReader, WireError};
use super::writer::{EncodeError, ResponseFrame, Writer};

/// A request header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestHeader {
    /// The requested API.
    pub api: ApiKey,
    /// The API version of the request and of its response.
    pub api_version: i16,
    /// Chosen by the client and echoed in the response.
    pub correlation_id: i32,
    /// The client id, if any. It shares the request frame's memory, so copy it before storing it.
    pub client_id: Option<StrBytes>,
}

/// The first eight bytes of every request, which identify its API, version and correlation id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestPrefix {
    /// The API key as sent, which may be unknown.
    pub api_key: i16,
    /// Version as sent.
    pub api_version: i16,
    /// Chosen by the client and echoed in the response.
    pub correlation_id: i32,
}

impl RequestPrefix {
    /// Reads the prefix. The layout of the rest of the header depends on the header version.
    pub fn decode(frame: &mut FrameReader) -> Result<Self, WireError> {
        frame.read(|reader| {
            Ok(Self { api_key: reader.i16()?, api_version: reader.i16()?, correlation_id: reader.i32()? })
        })
    }
}

/// Reads the client id and the tagged fields of a request header of `header_version` (0, 1 or 2), after its
/// prefix.
pub fn decode_header_rest(
    frame: &mut FrameReader,
    header_version: i16,
) -> Result<Option<StrBytes>, WireError> {
    if header_version == 0 {
        return Ok(None);
    }
    frame.set_flexible(false);
    let client_id = frame.nullable_string()?;
    frame.set_flexible(header_version >= 2);
    frame.end_struct()?;
    Ok(client_id)
}

impl RequestHeader {
    /// Writes the header as a client does, and switches `writer` to the encoding of the body (flexible or
    /// not).
    pub fn encode(&self, writer: &mut Writer) {
        writer.set_flexible(false);
        writer.i16(self.api.key());
        writer.i16(self.api_version);
        writer.i32(self.correlation_id);
        writer.nullable_string(self.client_id.as_deref());
        writer.set_flexible(self.api.flexible(self.api_version));
        writer.end_struct();
    }

    /// Encodes a complete request frame, as a client does: this header, then a `kafka_protocol` message.
    pub fn encode_request(&self, body: &impl Encodable) -> Result<ResponseFrame, EncodeError> {
        let (api, version) = (self.api.name(), self.api_version);
        let encode_error = |reason: String| EncodeError::Refused { api, version, reason };
        let mut writer = Writer::new(false, 128);
        self.encode(&mut writer);
        body.encode(writer.buffer_mut(), version).map_err(|error| encode_error(error.to_string()))?;
        writer.finish()
    }

    /// Creates a writer for the response to this request, with the response header already written.
    #[must_use]
    pub fn response_writer(&self, capacity: usize) -> Writer {
        let mut writer = Writer::new(false, capacity + 8);
        writer.i32(self.correlation_id);
        writer.set_flexible(self.api.response_header_version(self.api_version) >= 1);
        writer.end_struct();
        writer.set_flexible(self.api.flexible(self.api_version));
        writer
    }

    /// Reads the header of the response to this request, as a client does, and leaves `frame` positioned at
    /// the body. Returns the correlation id.
    pub fn decode_response_header(&self, frame: &mut FrameReader) -> Result<i32, WireError> {
        frame.set_flexible(self.api.response_header_version(self.api_version) >= 1);
        let correlation_id = frame.read(|reader| {
            let correlation_id = reader.i32()?;
            reader.end_struct()?;
            Ok(correlation_id)
        })?;
        frame.set_flexible(self.api.flexible(self.api_version));
        Ok(correlation_id)
    }
}
