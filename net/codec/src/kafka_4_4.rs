//! Kafka 4.4 API versions that `kafka_protocol` lacks. Each is handled as the last version that the crate
//! supports, plus the added fields.
//!
//! - ListOffsets 11 has the layout of version 10. The only change is that it allows one more special
//!   timestamp.
//! - The DescribeLogDirs 5 request is the same as version 4. The response reports whether each directory is
//!   cordoned. chronik never cordons its directory.
//! - The WriteTxnMarkers 2 response is the same as version 1. The request is in `txn_markers`.
//! - The AddRaftVoter 1 request specifies whether the response may be sent before the new voter set is
//!   committed. The response is the same as version 0.
//! - The DeleteGroups 3 request is the same as version 2. Each result of the response has an error message.
//! - UnregisterController has the layout of UnregisterBroker, and uses its structs.

use bytes::BytesMut;
use kafka_protocol::messages::add_raft_voter_request::Listener;
use kafka_protocol::messages::{AddRaftVoterRequest, DeleteGroupsResponse, DescribeLogDirsResponse};

use super::api::ApiKey;
use super::header::RequestHeader;
use super::wire::{FrameReader, WireError};
use super::writer::{EncodeError, ResponseFrame};

/// First version of AddRaftVoter whose request [`decode_add_raft_voter`] reads.
pub(super) const ADD_RAFT_VOTER_FROM: i16 = 1;
/// First version of DescribeLogDirs whose response [`encode_describe_log_dirs`] writes.
pub(super) const DESCRIBE_LOG_DIRS_FROM: i16 = 5;
/// First version of DeleteGroups whose response [`encode_delete_groups`] writes.
pub(super) const DELETE_GROUPS_FROM: i16 = 3;

/// Minimum encoded size of a listener: two empty strings, a port and no tagged fields.
const LISTENER_BYTES_MIN: usize = 5;

/// Returns the `kafka_protocol` version that has the same layout as `version`.
pub(super) fn kafka_protocol_version(api: ApiKey, version: i16) -> i16 {
    match api {
        ApiKey::ListOffsets => version.min(10),
        ApiKey::DescribeLogDirs => version.min(4),
        ApiKey::AddRaftVoter => version.min(0),
        ApiKey::DeleteGroups => version.min(2),
        ApiKey::WriteTxnMarkers => version.min(1),
        _ => version,
    }
}

/// Reads a body of version 1. The flag that allows an early response is ignored. chronik always responds once
/// the requested change is in the metadata log, and that write never waits for the new voter.
pub(super) fn decode_add_raft_voter(body: BytesMut) -> Result<AddRaftVoterRequest, WireError> {
    let mut frame = FrameReader::new(body, true);
    let cluster_id = frame.nullable_string()?;
    let (timeout_ms, voter_id, directory_id) =
        frame.read(|reader| Ok((reader.i32()?, reader.i32()?, reader.uuid()?)))?;
    let listeners = frame.array(LISTENER_BYTES_MIN, |frame| {
        let (name, host) = (frame.string()?, frame.string()?);
        let port = frame.read(|reader| reader.i16())?.cast_unsigned();
        frame.end_struct()?;
        Ok(Listener::default().with_name(name).with_host(host).with_port(port))
    })?;
    frame.read(|reader| reader.bool())?;
    frame.end_struct()?;
    Ok(AddRaftVoterRequest::default()
        .with_cluster_id(cluster_id)
        .with_timeout_ms(timeout_ms)
        .with_voter_id(voter_id)
        .with_voter_directory_id(directory_id)
        .with_listeners(listeners))
}

/// Writes a frame of version 5.
pub(super) fn encode_describe_log_dirs(
    header: &RequestHeader,
    response: &DescribeLogDirsResponse,
) -> Result<ResponseFrame, EncodeError> {
    let mut writer = header.response_writer(256);
    writer.i32(response.throttle_time_ms);
    writer.i16(response.error_code);
    writer.length(response.results.len());
    for directory in &response.results {
        writer.i16(directory.error_code);
        writer.string(&directory.log_dir);
        writer.length(directory.topics.len());
        for topic in &directory.topics {
            writer.string(&topic.name);
            writer.length(topic.partitions.len());
            for partition in &topic.partitions {
                writer.i32(partition.partition_index);
                writer.i64(partition.partition_size);
                writer.i64(partition.offset_lag);
                writer.bool(partition.is_future_key);
                writer.end_struct();
            }
            writer.end_struct();
        }
        writer.i64(directory.total_bytes);
        writer.i64(directory.usable_bytes);
        let is_cordoned = false;
        writer.bool(is_cordoned);
        writer.end_struct();
    }
    writer.end_struct();
    writer.finish()
}

/// Writes a frame of version 3. Kafka sets the message only for errors of a topology description plugin.
pub(super) fn encode_delete_groups(
    header: &RequestHeader,
    response: &DeleteGroupsResponse,
) -> Result<ResponseFrame, EncodeError> {
    let mut writer = header.response_writer(128);
    writer.i32(response.throttle_time_ms);
    writer.length(response.results.len());
    for result in &response.results {
        writer.string(&result.group_id);
        writer.i16(result.error_code);
        writer.nullable_string(None);
        writer.end_struct();
    }
    writer.end_struct();
    writer.finish()
}
