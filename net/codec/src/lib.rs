//! Kafka's wire format: decodes a frame into a request, and encodes a response as a list of byte slices that
//! together form a frame.
//!
//! Pure and stateless: every function runs on the shard of the connection (or client) that calls it.
//!
//! Reading order:
//! - `wire` and `writer` (checked primitives, outgoing frames), `api` (keys and versions), `frame`, `header`,
//!   `error`.
//! - `request` and `response`: the entry points for decoding and encoding.
//! - The hand-written messages: `produce`, `fetch`, `fetch_response`, `metadata`, `metadata_response`,
//!   `api_versions`, `create_topics` (versions 0 and 1), `kafka_4_4` and `offsets_by_id` (versions newer than
//!   `kafka_protocol` supports), `modern` (declared with `flexible`).
//! - `shape` and its tables in `shapes`: all other messages are handled by the `kafka_protocol` crate. These
//!   modules validate a message's layout before that crate decodes it.
//!
//! Invariants:
//! - No length read from the network is trusted: memory is allocated only after the length is known to fit in
//!   the frame. A frame holds at most [`ELEMENTS_MAX`] array elements and [`UNKNOWN_TAGS_MAX`] unknown tagged
//!   fields.
//! - Record bytes are never copied: they are split off an incoming frame, and become slices of an outgoing
//!   frame.
//! - A request either decodes completely or the connection is closed. ApiVersions is the only API for which a
//!   request with an unsupported version gets a response.

#![warn(unreachable_pub)]

mod api;
mod api_versions;
mod create_topics;
mod elements;
mod error;
mod fetch;
mod fetch_response;
mod flexible;
mod former;
mod frame;
mod header;
mod kafka_4_4;
mod metadata;
mod metadata_response;
pub mod modern;
mod offsets_by_id;
pub mod peer_protocol;
mod produce;
mod request;
mod response;
mod shape;
mod shapes;
mod shared;
pub mod tags;
mod txn_markers;
pub mod txn_offsets_by_id;
mod wire;
mod writer;

#[cfg(test)]
mod tests;

// Only for the features that it enables in other dependencies.
use chronik_features as _;

pub use api::{ApiKey, ApiVersionRange, SUPPORTED};
pub use api_versions::{
    AdvertisedRange, ApiVersionsRequest, ApiVersionsResponse, FinalizedFeature, SupportedFeature,
};
#[doc(hidden)]
pub use elements::request_elements;
pub use error::ErrorCode;
pub use fetch::{FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, HIGH_WATERMARK_UNSUPPORTED};
pub use fetch_response::{
    AbortedTransaction, EpochEndOffset, FetchPartitionResponse, FetchResponse, FetchTopicResponse,
};
pub use flexible::{ApiError, Batches, NotEncoded, Wire, truncate_message};
pub use frame::{FRAME_BYTES_MAX_DEFAULT, FrameLengthError, frame_length};
pub use header::{RequestHeader, RequestPrefix, decode_header_rest};
pub use metadata::{
    AUTHORIZED_OPERATIONS_OMITTED, MetadataBroker, MetadataHead, MetadataPartition, MetadataRequest,
    MetadataRequestTopic, MetadataTopic, MetadataWriter,
};
pub use metadata_response::{BrokerListing, MetadataResponse, PartitionListing, TopicListing};
pub use produce::{
    ProducePartition, ProducePartitionResponse, ProduceRequest, ProduceResponse, ProduceTopic,
    ProduceTopicResponse, RecordError,
};
pub use request::{DecodeError, Request, decode_request, decode_request_slice};
pub use response::{Response, encode_configs_in_steps, encode_response, encode_response_in_steps};
pub use shape::{ShapeError, check_request, check_response};
pub use shared::{CurrentLeader, NodeEndpoint, TopicRef};
pub use txn_markers::{TxnMarker, WriteTxnMarkersRequest};
pub use wire::{ELEMENTS_MAX, FrameReader, Reader, STRING_BYTES_MAX, UNKNOWN_TAGS_MAX, WireError};
pub use writer::{EncodeError, ResponseFrame, Writer};

/// The message types that `kafka_protocol` provides for the APIs off the hot path.
pub use kafka_protocol::messages;
/// A string that shares the memory of its frame.
pub use kafka_protocol::protocol::StrBytes;
/// A topic id or directory id.
pub use uuid::Uuid;

/// The metadata log's own directory; never a topic.
pub const CLUSTER_METADATA: &str = "__cluster_metadata";

/// The topic of committed offsets, whose partition leaders coordinate the groups. Internal.
#[doc(hidden)]
pub const CONSUMER_OFFSETS: &str = "__consumer_offsets";

#[doc(hidden)]
pub use crate::former::root::*;
