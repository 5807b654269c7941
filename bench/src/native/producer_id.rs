//! Producer ids for idempotent producing. The broker assigns the id, and the client numbers the records of
//! each partition, so that the broker does not store a retried batch twice. InitProducerId v1 is encoded by
//! hand, because it has only two fields.

use anyhow::{Context, Result, bail};
use chronik_net::codec::{
    ApiKey, EncodeError, ErrorCode, FrameReader, RequestHeader, ResponseFrame, WireError, Writer,
};

use super::channel::CompletedRequest;
use super::cluster::{Cluster, Event};
use super::{NANOS_PER_MILLISECOND, SLEEP_NS_MAX};
use crate::run::Run;

/// Timeout for obtaining a producer id. A newly started broker has to find its controller first.
const PRODUCER_ID_TIMEOUT_NS: u64 = 30_000 * NANOS_PER_MILLISECOND;
/// The last non-flexible version.
const INIT_PRODUCER_ID_VERSION: i16 = 1;

/// The identity of an idempotent producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerId {
    /// Producer id.
    pub id: i64,
    /// Producer epoch.
    pub epoch: i16,
}

/// Encodes an InitProducerId request without a transactional id.
fn encode_request(header: &RequestHeader) -> Result<ResponseFrame, EncodeError> {
    // The broker reads this only if there is a transactional id.
    const TRANSACTION_TIMEOUT_MS: i32 = 60_000;
    let mut writer = Writer::new(false, 64);
    header.encode(&mut writer);
    writer.nullable_string(None);
    writer.i32(TRANSACTION_TIMEOUT_MS);
    writer.finish()
}

/// Decodes an InitProducerId response.
fn decode_response(response: &mut FrameReader) -> Result<(ErrorCode, ProducerId), WireError> {
    response.read(|reader| {
        let _throttle_time_ms = reader.i32()?;
        let error = ErrorCode::from_wire(reader.i16()?);
        Ok((error, ProducerId { id: reader.i64()?, epoch: reader.i16()? }))
    })
}

/// Requests a producer id, retrying until a broker returns one.
pub fn request_producer_id<T: Default>(cluster: &mut Cluster<T>, run: &Run) -> Result<ProducerId> {
    let deadline_ns = run.clock.now_ns() + PRODUCER_ID_TIMEOUT_NS;
    let (mut is_requested, mut reason) = (false, "no response".to_owned());
    loop {
        let now_ns = run.clock.now_ns();
        if now_ns > deadline_ns {
            bail!("cannot obtain a producer id, which --validate needs: {reason}");
        }
        cluster.step(now_ns)?;
        let leader_channel =
            (0..cluster.partition_count()).find_map(|partition| cluster.leader_channel(partition));
        let lost = match leader_channel {
            Some(channel) if !is_requested => {
                is_requested = true;
                let api = (ApiKey::InitProducerId, INIT_PRODUCER_ID_VERSION);
                cluster.send(channel, api, encode_request, |_| T::default(), true, now_ns)
            }
            _ => None,
        };
        if let Some(event) = lost.or_else(|| cluster.next_event(now_ns)) {
            is_requested = false;
            match event {
                Event::Disconnected { reason: lost, .. } => reason = lost,
                Event::Completed(CompletedRequest { response: None, .. }) => {}
                Event::Completed(CompletedRequest { response: Some(mut response), .. }) => {
                    match decode_response(&mut response)
                        .context("cannot decode the InitProducerId response")?
                    {
                        (ErrorCode::None, producer_id) => return Ok(producer_id),
                        (error, _) if error.retriable() => reason = error.to_string(),
                        (error, _) => bail!("cannot obtain a producer id: {error}"),
                    }
                }
            }
        }
        cluster.wait(SLEEP_NS_MAX)?;
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use chronik_net::codec::StrBytes;
    use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId as OracleId};
    use kafka_protocol::protocol::{Decodable, Encodable};

    use super::*;

    #[test]
    fn init_producer_id_encoding_matches_the_reference_codec() {
        let client_id = Some(StrBytes::from_static_str("c"));
        let api = ApiKey::InitProducerId;
        let header =
            RequestHeader { api, api_version: INIT_PRODUCER_ID_VERSION, correlation_id: 7, client_id };
        let frame = encode_request(&header).unwrap().to_contiguous();
        // Skip the request header: length, API key, version, correlation id, and a client id of one byte.
        let mut body = frame.slice(4 + 2 + 2 + 4 + 2 + 1..);
        let request = InitProducerIdRequest::decode(&mut body, INIT_PRODUCER_ID_VERSION).unwrap();
        assert!(request.transactional_id.is_none() && body.is_empty());

        let response = InitProducerIdResponse::default()
            .with_producer_id(OracleId(1 << 40))
            .with_producer_epoch(3)
            .with_error_code(ErrorCode::CoordinatorNotAvailable.code());
        let mut bytes = BytesMut::new();
        response.encode(&mut bytes, INIT_PRODUCER_ID_VERSION).unwrap();
        let decoded = decode_response(&mut FrameReader::new(bytes, false)).unwrap();
        assert_eq!(decoded, (ErrorCode::CoordinatorNotAvailable, ProducerId { id: 1 << 40, epoch: 3 }));
    }
}
