//! The frame of an append: one part with the headers of all entries, then one part per payload.

use bytes::{Bytes, BytesMut};
use protobuf::ProtobufEnum as _;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use zerocopy::{FromBytes, IntoBytes};

use super::layout::{
    CONTEXT_BYTES_MAX, ENTRIES_MAX, EntryHeader, LAYOUT_APPEND, MessageFields, MessageHeader,
    PAYLOAD_PARTS_MAX,
};
use super::{Encoded, FrameDecodeError, fields_of, header_of, kind_of, message_of};

pub(super) fn encode_append(message: &mut Message) -> Encoded {
    let mut entries = message.take_entries().into_vec();
    entries.truncate(ENTRIES_MAX);
    let headers_bytes = size_of::<MessageFields>() + entries.len() * size_of::<EntryHeader>();
    let mut entry_headers = BytesMut::with_capacity(headers_bytes);
    entry_headers.extend_from_slice(fields_of(message).as_bytes());
    let header = header_of(message, LAYOUT_APPEND, entries.len());
    let mut parts = Vec::with_capacity(1 + entries.len().min(PAYLOAD_PARTS_MAX));
    parts.push(Bytes::new());
    let mut overflow_payloads = BytesMut::new();
    for entry in entries {
        entry_headers.extend_from_slice(entry_header_of(&entry).as_bytes());
        if entry.data.is_empty() {
            continue;
        }
        if parts.len() < PAYLOAD_PARTS_MAX {
            parts.push(entry.data);
        } else {
            overflow_payloads.extend_from_slice(&entry.data);
        }
    }
    parts[0] = entry_headers.freeze();
    if !overflow_payloads.is_empty() {
        parts.push(overflow_payloads.freeze());
    }
    Encoded { small: header, parts }
}

fn entry_header_of(entry: &Entry) -> EntryHeader {
    let mut context = [0; CONTEXT_BYTES_MAX];
    context[..entry.context.len()].copy_from_slice(&entry.context);
    EntryHeader {
        index: entry.index.into(),
        term: entry.term.into(),
        payload_bytes: u32::try_from(entry.data.len()).expect("checked by fits_entry_header").into(),
        entry_type: u8::try_from(entry.get_entry_type().value()).expect("raft has three types of entry"),
        context_bytes: u8::try_from(entry.context.len()).expect("checked by fits_entry_header"),
        context,
    }
}

pub(super) fn decode_append(header: &MessageHeader, parts: Vec<Bytes>) -> Result<Message, FrameDecodeError> {
    if kind_of(header.kind)? != MessageType::MsgAppend {
        return Err(FrameDecodeError::Kind(header.kind));
    }
    let mut parts = parts.into_iter();
    let first = parts.next().ok_or(FrameDecodeError::Length)?;
    let (fields, entry_headers) =
        MessageFields::read_from_prefix(&first).map_err(|_| FrameDecodeError::Length)?;
    let entry_headers =
        <[EntryHeader]>::ref_from_bytes(entry_headers).map_err(|_| FrameDecodeError::Length)?;
    if entry_headers.len() > ENTRIES_MAX || entry_headers.len() != header.count.get() as usize {
        return Err(FrameDecodeError::Length);
    }
    let mut message = message_of(header, &fields)?;
    let mut payloads = Payloads { current: Bytes::new(), rest: parts };
    let entries: Result<Vec<Entry>, FrameDecodeError> =
        entry_headers.iter().map(|entry_header| entry_of(entry_header, &mut payloads)).collect();
    message.set_entries(entries?.into());
    if payloads.is_exhausted() { Ok(message) } else { Err(FrameDecodeError::Length) }
}

fn entry_of(entry_header: &EntryHeader, payloads: &mut Payloads) -> Result<Entry, FrameDecodeError> {
    let mut entry = Entry::default();
    let kind = EntryType::from_i32(i32::from(entry_header.entry_type))
        .ok_or(FrameDecodeError::Kind(entry_header.entry_type))?;
    entry.set_entry_type(kind);
    entry.index = entry_header.index.get();
    entry.term = entry_header.term.get();
    let context = entry_header
        .context
        .get(..usize::from(entry_header.context_bytes))
        .ok_or(FrameDecodeError::Length)?;
    if !context.is_empty() {
        entry.context = Bytes::copy_from_slice(context);
    }
    entry.data = payloads.take(entry_header.payload_bytes.get() as usize)?;
    Ok(entry)
}

/// Splits payloads off the parts of a frame. A payload never spans two parts.
struct Payloads {
    current: Bytes,
    rest: std::vec::IntoIter<Bytes>,
}

impl Payloads {
    fn take(&mut self, bytes: usize) -> Result<Bytes, FrameDecodeError> {
        if bytes == 0 {
            return Ok(Bytes::new());
        }
        if self.current.is_empty() {
            self.current = self.rest.next().ok_or(FrameDecodeError::Length)?;
        }
        if bytes > self.current.len() {
            Err(FrameDecodeError::Length)
        } else {
            Ok(self.current.split_to(bytes))
        }
    }

    fn is_exhausted(&mut self) -> bool {
        self.current.is_empty() && self.rest.next().is_none()
    }
}
