//! Hostile input must cause no panic, and no allocation out of proportion to the frame's size.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use super::super::*;
use super::cold::{SeededRng, frame_of, random_body, versions_with_shape};
use super::*;

/// Counts each thread's current and peak allocation since the last reset, so that other tests' threads do not
/// interfere.
struct CountingAllocator;

thread_local! {
    static HELD: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

fn record_allocation(delta_bytes: isize) {
    // The thread-local is unavailable while a thread exits, so allocations at that point are not counted.
    let _ = HELD.try_with(|live_bytes| {
        live_bytes.set(live_bytes.get() + delta_bytes);
        let _ = PEAK.try_with(|peak| peak.set(peak.get().max(live_bytes.get())));
    });
}

// SAFETY: forwards every call unchanged to the system allocator, and only adds counting.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_allocation(layout.size() as isize);
        // SAFETY: the caller's contract is the system allocator's.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        record_allocation(-(layout.size() as isize));
        // SAFETY: the caller's contract is the system allocator's.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Returns the peak number of bytes allocated while `work` ran, not counting what was allocated before.
fn peak_bytes<T>(work: impl FnOnce() -> T) -> usize {
    let before = HELD.get();
    PEAK.set(before);
    let result = work();
    let peak = PEAK.get() - before;
    drop(result);
    usize::try_from(peak).unwrap()
}

/// Returns the allowed allocation for a frame. A few encoded bytes can become a struct of up to about 200
/// bytes, and the frame itself is copied.
fn allowed_bytes(frame_bytes: usize) -> usize {
    64 * 1024 + 128 * frame_bytes
}

fn decode_within_bounds(frame: &[u8]) {
    let peak = peak_bytes(|| decode_request_slice(frame));
    assert!(
        peak <= allowed_bytes(frame.len()),
        "{peak} bytes were allocated for a frame of {} bytes: {frame:x?}",
        frame.len()
    );
}

fn hot_path_frames() -> Vec<(ApiKey, i16, BytesMut)> {
    let mut bodies = Vec::new();
    for version in 3..=13 {
        let topic =
            if version >= 13 { TopicRef::Id(Uuid::from_u128(9)) } else { TopicRef::Name(text("topic")) };
        let records = Some(BytesMut::from(&[1u8; 20][..]));
        let partitions = vec![ProducePartition { index: 1, records }];
        let topics = vec![ProduceTopic { topic, partitions }];
        let request = ProduceRequest { transactional_id: Some(text("tx")), acks: -1, timeout_ms: 9, topics };
        bodies.push((
            ApiKey::Produce,
            version,
            payload(&request.encode(&header(ApiKey::Produce, version)).unwrap()),
        ));
    }
    for version in 4..=18 {
        let topic =
            if version >= 13 { TopicRef::Id(Uuid::from_u128(9)) } else { TopicRef::Name(text("topic")) };
        let partition = FetchPartition { high_watermark: 3, ..FetchPartition::from_offset(0, 1, 2) };
        let request = FetchRequest {
            cluster_id: Some(text("id")),
            topics: vec![FetchTopic { topic: topic.clone(), partitions: vec![partition] }],
            forgotten_topics: vec![ForgottenTopic { topic, partitions: vec![1, 2] }],
            ..FetchRequest::default()
        };
        bodies.push((
            ApiKey::Fetch,
            version,
            payload(&request.encode(&header(ApiKey::Fetch, version)).unwrap()),
        ));
    }
    for version in 0..=13 {
        let topic = MetadataRequestTopic { topic_id: Uuid::nil(), name: Some(text("topic")) };
        let request = MetadataRequest { topics: Some(vec![topic]), ..MetadataRequest::default() };
        bodies.push((
            ApiKey::Metadata,
            version,
            payload(&request.encode(&header(ApiKey::Metadata, version)).unwrap()),
        ));
    }
    for version in 0..=4 {
        let request = ApiVersionsRequest {
            client_software_name: text("a"),
            client_software_version: text("1"),
            ..Default::default()
        };
        let frame = request.encode(&header(ApiKey::ApiVersions, version)).unwrap();
        bodies.push((ApiKey::ApiVersions, version, payload(&frame)));
    }
    bodies
}

/// One valid frame of every API and version.
fn valid_frames() -> Vec<BytesMut> {
    let generated_frames = versions_with_shape()
        .map(|(api, version)| frame_of(&header(api, version), &random_body(api, version, 11)));
    hot_path_frames().into_iter().map(|(_, _, frame)| frame).chain(generated_frames).collect()
}

#[test]
fn frames_cut_at_every_byte() {
    for frame in valid_frames() {
        assert!(decode_request(frame.clone()).is_ok());
        for length in 0..frame.len() {
            decode_within_bounds(&frame[..length]);
        }
    }
    for (api, version, frame) in hot_path_frames() {
        for length in 0..frame.len() {
            assert!(
                decode_request_slice(&frame[..length]).is_err(),
                "{} v{version} cut at {length}",
                api.name()
            );
        }
    }
}

/// At every position that could hold a length, tries the values that broke other brokers: −1, −2, INT_MIN,
/// INT_MAX, and varints of 2^31, 2^32−1 and more than five bytes.
#[test]
fn bad_lengths_at_every_byte() {
    let bad_lengths: [&[u8]; 10] = [
        &[0xff, 0xff, 0xff, 0xff],
        &[0xff, 0xff, 0xff, 0xfe],
        &[0x80, 0, 0, 0],
        &[0x7f, 0xff, 0xff, 0xff],
        &[0x7f, 0xff],
        &[0xff, 0xff],
        &[0x80, 0x80, 0x80, 0x80, 0x08],
        &[0xff, 0xff, 0xff, 0xff, 0x0f],
        &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
        &[0x00, 0xff, 0xff, 0xff],
    ];
    for frame in valid_frames() {
        for position in 8..frame.len() {
            for length in bad_lengths {
                let mut mutated_frame = frame.to_vec();
                let end = (position + length.len()).min(mutated_frame.len());
                mutated_frame.splice(position..end, length.iter().copied());
                decode_within_bounds(&mutated_frame);
            }
        }
    }
}

#[test]
fn random_bodies_of_every_version() {
    let mut rng = SeededRng(42);
    for range in SUPPORTED {
        for version in range.served_min..=range.max {
            for _ in 0..200 {
                // Small byte values form plausible lengths, so that decoding gets deep into the message.
                let byte_bound = if rng.below(2) == 0 { 4 } else { 256 };
                let body: Vec<u8> = (0..rng.below(80)).map(|_| rng.below(byte_bound) as u8).collect();
                decode_within_bounds(&frame_of(&header(range.api, version), &body));
            }
        }
    }
}

/// The same rules apply to responses, which chronik's own clients decode.
#[test]
fn random_responses() {
    let mut rng = SeededRng(43);
    for _ in 0..20_000 {
        let byte_bound = if rng.below(2) == 0 { 4 } else { 256 };
        let body: Vec<u8> = (0..rng.below(80)).map(|_| rng.below(byte_bound) as u8).collect();
        let version = rng.below(19) as i16;
        let peak = peak_bytes(|| {
            let produce = ProduceResponse::decode_slice(&body, version).is_ok();
            let fetch = FetchResponse::decode_slice(&body, version).is_ok();
            let metadata = MetadataResponse::decode_slice(&body, version).is_ok();
            let api_versions = ApiVersionsResponse::decode_slice(&body, version).is_ok();
            [produce, fetch, metadata, api_versions]
        });
        assert!(peak <= allowed_bytes(body.len()), "{peak} bytes held for {body:x?}");
    }
}

/// Uses the densest possible frames: as many of the smallest elements as fit.
#[test]
fn elements_and_tags_are_limited_over_the_whole_frame() {
    // ListGroups version 5: one array of empty strings, one byte each, with more elements than a frame may
    // hold.
    let elements = ELEMENTS_MAX + 1;
    let mut body = BytesMut::new();
    let mut writer = Writer::new(true, 0);
    writer.length(elements);
    body.extend_from_slice(&payload(&writer.finish().unwrap()));
    body.extend_from_slice(&vec![1; elements]);
    body.extend_from_slice(&[1, 0]);
    let result = check_request(ApiKey::ListGroups, 5, &body);
    assert_eq!(result, Err(ShapeError { field: "StatesFilter", cause: WireError::TooManyElements }));

    // Heartbeat 4: more unknown tagged fields than a frame may hold, each empty.
    let tags = UNKNOWN_TAGS_MAX + 1;
    let mut writer = Writer::new(true, 0);
    writer.string("g");
    writer.i32(1);
    writer.string("m");
    writer.nullable_string(None);
    writer.unsigned_varint(tags as u32);
    for _ in 0..tags {
        writer.unsigned_varint(9);
        writer.unsigned_varint(0);
    }
    let body = payload(&writer.finish().unwrap());
    let result = check_request(ApiKey::Heartbeat, 4, &body);
    assert_eq!(result, Err(ShapeError { field: "Heartbeat", cause: WireError::TooManyElements }));
}

/// CreateTopics produces the largest structs from the fewest bytes. Even a request with the maximum number of
/// topics must use bounded memory.
#[test]
fn worst_case_valid_request_stays_within_the_memory_bound() {
    let mut writer = Writer::new(true, 1 << 22);
    writer.length(ELEMENTS_MAX);
    for _ in 0..ELEMENTS_MAX {
        writer.string("");
        writer.i32(1);
        writer.i16(1);
        writer.length(0);
        writer.length(0);
        writer.end_struct();
    }
    writer.i32(1000);
    writer.bool(false);
    writer.end_struct();
    let body = payload(&writer.finish().unwrap());
    let frame = frame_of(&header(ApiKey::CreateTopics, 7), &body);
    let peak = peak_bytes(|| decode_request_slice(&frame).unwrap());
    assert!(peak < 48 << 20, "decoding allocated {peak} bytes");
}
