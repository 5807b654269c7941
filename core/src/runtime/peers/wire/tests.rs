//! Tests of the encoding of messages between nodes.

use std::sync::Arc;

use chronik_raft::eraftpb::{Entry, MessageType};
use chronik_wal::records::BatchBuilder;

use super::*;

fn frames(message: PeerMessage, shard_count: u16) -> Vec<Frame> {
    let mut frames = Vec::new();
    encode(message, shard_count, |frame| frames.push(frame));
    frames
}

fn leader(partition: i32, isr: Option<&[i32]>) -> LeaderEvent {
    let isr = isr.map(|nodes| nodes.iter().copied().map(NodeId).collect::<Arc<[NodeId]>>());
    let topic_id = Uuid::from_u128(7 + partition as u128);
    LeaderEvent { topic_id, partition, term: Term(u64::MAX - 3), leader: NodeId(i32::MAX), in_sync: isr }
}

#[test]
fn leaders_round_trip_and_long_lists_are_split() {
    let few = vec![leader(0, None), leader(1, Some(&[])), leader(2, Some(&[1, 2, 3]))];
    let [frame] = <[Frame; 1]>::try_from(frames(PeerMessage::Leaders(few.clone()), 4)).unwrap();
    assert_eq!(frame.target_shard, 0);
    let PeerMessage::Leaders(decoded) = decode(frame).unwrap() else { panic!() };
    assert_eq!(decoded, few);
    let many: Vec<LeaderEvent> = (0..10_000).map(|partition| leader(partition, Some(&[1, 2]))).collect();
    let split_frames = frames(PeerMessage::Leaders(many.clone()), 1);
    assert_eq!(split_frames.len(), 3);
    let decoded = split_frames.into_iter().flat_map(|frame| match decode(frame).unwrap() {
        PeerMessage::Leaders(events) => events,
        other => panic!("{other:?}"),
    });
    assert!(decoded.eq(many));
    let [empty] = <[Frame; 1]>::try_from(frames(PeerMessage::Leaders(Vec::new()), 1)).unwrap();
    assert!(matches!(decode(empty), Ok(PeerMessage::Leaders(events)) if events.is_empty()));
}

#[test]
fn corrupt_leader_lists_are_rejected_at_any_length_and_byte() {
    let events = vec![leader(0, Some(&[1, 2, 3])), leader(1, None)];
    let [good] = <[Frame; 1]>::try_from(frames(PeerMessage::Leaders(events), 1)).unwrap();
    let body = good.parts[0].clone();
    for length in 0..body.len() {
        let truncated = Frame { parts: vec![body.slice(..length)], ..good.clone() };
        assert!(decode(truncated).is_err(), "cut at {length}");
    }
    let mut longer = body.to_vec();
    longer.push(0);
    assert!(decode(Frame { parts: vec![longer.into()], ..good.clone() }).is_err());
    for at in 0..body.len() {
        let mut flipped = body.to_vec();
        flipped[at] ^= 0x80;
        // Whatever the result, decoding must neither panic nor allocate more than the body's size.
        let _ = decode(Frame { parts: vec![flipped.into()], ..good.clone() });
    }
    for small in [[2, 0, 0, 0, 2, 0, 0, 0], [1, 0, 0, 0, 255, 255, 255, 255], [1, 0, 0, 0, 1, 0, 0, 0]] {
        let mut frame = good.clone();
        frame.small[..8].copy_from_slice(&small);
        assert!(decode(frame).is_err(), "{small:?}");
    }
    assert!(decode(Frame { parts: Vec::new(), ..good.clone() }).is_err());
    assert!(decode(Frame { kind: 200, ..good }).is_err());
}

#[test]
fn requests_and_responses_keep_id_and_body() {
    let body = Bytes::from_static(b"who leads?");
    for message in [
        PeerMessage::Ask { id: u64::MAX, body: body.clone() },
        PeerMessage::Answer { id: 3, body: body.clone() },
    ] {
        let output = format!("{message:?}");
        let [frame] = <[Frame; 1]>::try_from(frames(message, 8)).unwrap();
        assert_eq!(frame.target_shard, 0);
        let two = Frame { parts: vec![body.clone(), body.clone()], ..frame.clone() };
        assert!(decode(two).is_err());
        assert_eq!(format!("{:?}", decode(frame).unwrap()), output);
    }
}

#[test]
fn raft_message_targets_the_owning_shard_of_the_receiver() {
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgAppend);
    (message.from, message.to, message.term, message.index) = (1, 2, 3, 4);
    let raft = PeerMessage::Raft { group: RaftGroupId(7), message: message.clone() };
    let [frame] = <[Frame; 1]>::try_from(frames(raft, 3)).unwrap();
    assert_eq!((frame.target_shard, frame.group), (1, 7));
    let PeerMessage::Raft { group, message: decoded } = decode(frame).unwrap() else { panic!() };
    assert_eq!((group, decoded), (RaftGroupId(7), message));
}

#[test]
fn heartbeats_are_split_by_owning_shard() {
    let heartbeat = |group: u64| {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgHeartbeat);
        (message.from, message.to, message.term, message.commit) = (1, 2, 3, group);
        (RaftGroupId(group), message)
    };
    let mut all: Vec<_> = (1..=7).map(heartbeat).collect();
    let mut decoded = Vec::new();
    let sent = frames(PeerMessage::Heartbeats(all.clone()), 3);
    assert_eq!(sent.len(), 3);
    for frame in sent {
        let target = ShardId(frame.target_shard);
        let PeerMessage::Heartbeats(list) = decode(frame).unwrap() else { panic!() };
        assert!(list.iter().all(|(group, _)| shard_of(*group, 3) == target));
        decoded.extend(list);
    }
    decoded.sort_by_key(|(group, _)| *group);
    assert_eq!(decoded, all);
    assert_eq!(frames(PeerMessage::Heartbeats(all.clone()), 1).len(), 1);
    all[2].1.context = Bytes::from_static(b"read");
    let sent = frames(PeerMessage::Heartbeats(all.clone()), 1);
    assert_eq!(sent.len(), 2);
    let PeerMessage::Raft { group, message } = decode(sent[0].clone()).unwrap() else { panic!() };
    assert_eq!((group, message), all[2]);
}

/// The checksum of a batch is computed once when the batch is received, not again for each follower.
#[test]
fn append_reuses_the_checksums_of_its_large_batches() {
    let batch = |value: usize| {
        let mut builder = BatchBuilder::new();
        builder.push(1, None, Some(&vec![7; value]));
        builder.build().unwrap().freeze()
    };
    let payloads = [batch(20_000), batch(10), vec![9; 30_000].into(), batch(9_000)];
    let entry = |data: &Bytes| Entry { data: data.clone(), ..Entry::default() };
    let message = |kind| {
        let entries: Vec<Entry> = payloads.iter().map(entry).collect();
        Message { msg_type: kind, entries: entries.into(), ..Message::default() }
    };
    let append = PeerMessage::Raft { group: RaftGroupId(1), message: message(MessageType::MsgAppend) };
    let [frame] = <[Frame; 1]>::try_from(frames(append, 1)).unwrap();
    let reported: Vec<usize> = frame.sums.iter().map(|checksum| checksum.part).collect();
    assert_eq!(reported, [1, 4], "the small batch and the non-batch payload have no checksum");
    for checksum in &frame.sums {
        let part = &frame.parts[checksum.part];
        batch::check_crc(part).unwrap();
        assert_eq!((checksum.from, checksum.crc), (batch::CRC_START, batch::peek(part).unwrap().crc));
    }
}

#[test]
fn low_disk_space_reaches_every_shard_and_a_log_start_its_owner() {
    let reports = frames(PeerMessage::DiskLow, 3);
    assert_eq!(reports.iter().map(|frame| frame.target_shard).collect::<Vec<_>>(), [0, 1, 2]);
    assert!(reports.into_iter().all(|frame| matches!(decode(frame), Ok(PeerMessage::DiskLow))));
    let message = PeerMessage::LogStart { group: RaftGroupId(5), offset: KafkaOffset(77) };
    let [frame] = <[Frame; 1]>::try_from(frames(message, 3)).unwrap();
    assert_eq!(frame.target_shard, shard_of(RaftGroupId(5), 3).0);
    assert!(decode(Frame { parts: vec![frame.parts[0].slice(1..)], ..frame.clone() }).is_err());
    assert!(matches!(
        decode(frame),
        Ok(PeerMessage::LogStart { group: RaftGroupId(5), offset: KafkaOffset(77) })
    ));
}

#[test]
fn cache_reports_go_to_the_owners_of_their_groups() {
    let report = |group| CacheReport {
        group: RaftGroupId(group),
        peer: PeerId(2),
        index: RaftIndex(3),
        term: Term(4),
    };
    let sent = frames(PeerMessage::Cached([1, 2, 4].map(report).into()), 3);
    assert_eq!(sent.iter().map(|frame| frame.target_shard).collect::<Vec<_>>(), [1, 2]);
    assert!(matches!(decode(sent[0].clone()), Ok(PeerMessage::Cached(got)) if got == [1, 4].map(report)));
    assert!(decode(Frame { parts: vec![sent[0].parts[0].slice(1..)], ..sent[0].clone() }).is_err());
}
