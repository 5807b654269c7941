//! WriteTxnMarkers, versions 1 and 2: writes a commit or abort marker to the partitions of a transaction.
//!
//! Admin tools send this request to abort a hanging transaction. The codec is hand-written because
//! `kafka_protocol` lacks version 2. That version adds the transaction version, which determines how the
//! producer epoch is validated.

use kafka_protocol::protocol::StrBytes;

use super::wire::{FrameReader, WireError};

/// First version that includes a marker's transaction version.
const FIRST_VERSION_WITH_TRANSACTION_VERSION: i16 = 2;
/// Minimum encoded size of a marker: two numbers, a boolean, no topics, an epoch and no tagged fields.
const MARKER_BYTES_MIN: usize = 8 + 2 + 1 + 1 + 4 + 1;
/// Minimum encoded size of a topic: an empty name, no partitions and no tagged fields.
const TOPIC_BYTES_MIN: usize = 3;

/// A WriteTxnMarkers request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WriteTxnMarkersRequest {
    /// The markers to write.
    pub markers: Vec<TxnMarker>,
}

/// The marker that ends one producer's transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnMarker {
    /// Id of the transaction's producer.
    pub producer_id: i64,
    /// The epoch that the marker carries.
    pub producer_epoch: i16,
    /// Whether the transaction is committed.
    pub commits: bool,
    /// Topics and partitions to write the marker to.
    pub topics: Vec<(StrBytes, Vec<i32>)>,
    /// Epoch of the coordinator that ends the transaction.
    pub coordinator_epoch: i32,
    /// The transaction version; 0 if the request version is below 2.
    pub transaction_version: i8,
}

impl WriteTxnMarkersRequest {
    /// Reads the body of a request of `version`.
    pub fn decode(frame: &mut FrameReader, version: i16) -> Result<Self, WireError> {
        let markers = frame.array(MARKER_BYTES_MIN, |frame| {
            let (producer_id, producer_epoch, commits) =
                frame.read(|reader| Ok((reader.i64()?, reader.i16()?, reader.bool()?)))?;
            let topics = frame.array(TOPIC_BYTES_MIN, |frame| {
                let name = frame.string()?;
                let partitions = frame.array(4, |frame| frame.read(|reader| reader.i32()))?;
                frame.end_struct()?;
                Ok((name, partitions))
            })?;
            let coordinator_epoch = frame.read(|reader| reader.i32())?;
            let transaction_version = if version >= FIRST_VERSION_WITH_TRANSACTION_VERSION {
                frame.read(|reader| reader.i8())?
            } else {
                0
            };
            frame.end_struct()?;
            Ok(TxnMarker {
                producer_id,
                producer_epoch,
                commits,
                topics,
                coordinator_epoch,
                transaction_version,
            })
        })?;
        frame.end_struct()?;
        Ok(Self { markers })
    }
}
