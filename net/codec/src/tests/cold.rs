//! Tests shape validation against `kafka_protocol`, with random bodies generated from the shapes for every
//! supported version.

use bytes::BufMut;

use super::super::kafka_4_4::kafka_protocol_version;
use super::super::shape::{Field, Kind, request_shape};
use super::super::*;
use super::*;

/// A small seeded random number generator (SplitMix64), so that a failure can be reproduced.
pub(super) struct SeededRng(pub u64);

impl SeededRng {
    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(super) fn below(&mut self, bound: u64) -> usize {
        usize::try_from(self.next() % bound).unwrap()
    }
}

struct Generator {
    rng: SeededRng,
    version: i16,
    flexible: bool,
    out: BytesMut,
}

impl Generator {
    fn write_struct(&mut self, fields: &[Field]) {
        let version = self.version;
        for field in fields.iter().filter(|field| field.is_present_in(version)) {
            self.write_value(&field.kind, field.is_nullable_in(version));
        }
        if !self.flexible {
            return;
        }
        let tags = self.rng.below(3) as u8;
        self.out.put_u8(tags);
        for tag in 0..tags {
            let size = self.rng.below(4) as u8;
            self.out.put_u8(100 + tag);
            self.out.put_u8(size);
            self.out.put_bytes(0xee, usize::from(size));
        }
    }

    fn write_value(&mut self, kind: &Kind, nullable: bool) {
        let is_null = nullable && self.rng.below(4) == 0;
        match kind {
            // One-byte fields include booleans, so use only 0 and 1. Any other value would be re-encoded as
            // 1.
            Kind::Fixed(1) => self.out.put_u8(self.rng.below(2) as u8),
            Kind::Fixed(bytes) => {
                for _ in 0..*bytes {
                    let byte = self.rng.below(256) as u8;
                    self.out.put_u8(byte);
                }
            }
            Kind::Struct(_) if is_null => self.out.put_i8(-1),
            Kind::Struct(fields) => {
                if nullable {
                    self.out.put_i8(1);
                }
                self.write_struct(fields);
            }
            Kind::String => self.write_string_or_bytes(is_null, true),
            Kind::Bytes => self.write_string_or_bytes(is_null, false),
            Kind::Array(element) => {
                let count = self.rng.below(4);
                self.write_length(if is_null { None } else { Some(count) }, false);
                for _ in 0..(if is_null { 0 } else { count }) {
                    self.write_value(element, false);
                }
            }
        }
    }

    fn write_string_or_bytes(&mut self, is_null: bool, is_i16_length: bool) {
        let count = self.rng.below(9);
        self.write_length(if is_null { None } else { Some(count) }, is_i16_length);
        if !is_null {
            self.out.put_bytes(b'x', count);
        }
    }

    fn write_length(&mut self, length: Option<usize>, is_i16_length: bool) {
        let signed = length.map_or(-1, |length| length as i32);
        match (self.flexible, is_i16_length) {
            (true, _) => self.out.put_u8((signed + 1) as u8),
            (false, true) => self.out.put_i16(signed as i16),
            (false, false) => self.out.put_i32(signed),
        }
    }
}

/// Generates a random request body from the API's shape.
pub(super) fn random_body(api: ApiKey, version: i16, seed: u64) -> BytesMut {
    let flexible = api.flexible(version);
    let mut generator = Generator { rng: SeededRng(seed), version, flexible, out: BytesMut::new() };
    generator.write_struct(request_shape(api).unwrap());
    generator.out
}

/// Wraps `body` in a frame with a header but no length prefix.
pub(super) fn frame_of(header: &RequestHeader, body: &[u8]) -> BytesMut {
    let mut writer = Writer::new(false, 0);
    header.encode(&mut writer);
    let mut frame = payload(&writer.finish().unwrap());
    frame.put_slice(body);
    frame
}

/// Returns every supported version of every API that has a shape.
pub(super) fn versions_with_shape() -> impl Iterator<Item = (ApiKey, i16)> {
    let ranges_with_shape = SUPPORTED.iter().filter(|range| request_shape(range.api).is_some());
    ranges_with_shape.flat_map(|range| (range.served_min..=range.max).map(|version| (range.api, version)))
}

macro_rules! reencode {
    ($request:expr, $version:expr, $($name:ident)*) => {{
        let mut out = BytesMut::new();
        match $request {
            $(Request::$name(message) => message.encode(&mut out, $version).unwrap(),)*
            other => panic!("{:?} is not decoded by kafka_protocol", other.api()),
        }
        out
    }};
}

fn reencode_request(request: &Request, version: i16) -> BytesMut {
    reencode!(request, version,
        ListOffsets OffsetCommit OffsetFetch FindCoordinator JoinGroup Heartbeat LeaveGroup SyncGroup DescribeGroups
        ListGroups CreateTopics DeleteTopics DeleteRecords InitProducerId OffsetForLeaderEpoch DescribeConfigs
        AlterConfigs DescribeLogDirs CreatePartitions DeleteGroups IncrementalAlterConfigs OffsetDelete
        DescribeCluster DescribeTopicPartitions ElectLeaders AlterPartitionReassignments ListPartitionReassignments
        DescribeQuorum DescribeProducers UnregisterBroker UnregisterController
        AddRaftVoter RemoveRaftVoter AlterReplicaLogDirs
        ListConfigResources AddPartitionsToTxn AddOffsetsToTxn EndTxn TxnOffsetCommit UpdateFeatures
        DescribeTransactions ListTransactions SaslHandshake DescribeAcls CreateAcls DeleteAcls SaslAuthenticate
        DescribeClientQuotas AlterClientQuotas DescribeUserScramCredentials AlterUserScramCredentials
        CreateDelegationToken RenewDelegationToken ExpireDelegationToken DescribeDelegationToken
        GetTelemetrySubscriptions PushTelemetry)
}

/// Whether `kafka_protocol` cannot encode this request.
fn lacks_encoder(api: ApiKey, version: i16) -> bool {
    match api {
        ApiKey::CreateTopics => version < 2,
        ApiKey::AddRaftVoter => version >= 1,
        ApiKey::TxnOffsetCommit => version >= 6,
        ApiKey::OffsetCommit | ApiKey::OffsetFetch => version >= 10,
        _ => false,
    }
}

#[test]
fn shape_validation_agrees_with_kafka_protocol_on_every_version() {
    for (api, version) in versions_with_shape() {
        let header = header(api, version);
        for seed in 0..60 {
            let body = random_body(api, version, seed);
            let context = format!("{} v{version}, seed {seed}, body {body:x?}", api.name());
            assert_eq!(check_request(api, version, &body), Ok(body.len()), "{context}");

            let (decoded_header, request) = decode_request(frame_of(&header, &body)).expect(&context);
            assert_eq!(decoded_header, header);
            assert_eq!(request.api(), api);
            if lacks_encoder(api, version) {
                continue;
            }
            assert_eq!(reencode_request(&request, kafka_protocol_version(api, version)), body, "{context}");
        }
    }
}

#[test]
fn bytes_after_the_body_are_ignored() {
    for (api, version) in versions_with_shape() {
        let header = header(api, version);
        let body = random_body(api, version, 3);
        let expected = decode_request(frame_of(&header, &body)).unwrap();
        let mut padded_body = body.clone();
        padded_body.put_slice(&[0xff; 9]);
        assert_eq!(check_request(api, version, &padded_body), Ok(body.len()));
        assert_eq!(
            decode_request(frame_of(&header, &padded_body)),
            Ok(expected),
            "{} v{version}",
            api.name()
        );
    }
}

#[test]
fn a_body_cut_anywhere_is_rejected() {
    for (api, version) in versions_with_shape() {
        let body = random_body(api, version, 5);
        for length in 0..body.len() {
            let result = check_request(api, version, &body[..length]);
            assert!(result.is_err(), "{} v{version} cut at {length} of {}", api.name(), body.len());
        }
    }
}
