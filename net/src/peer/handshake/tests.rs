//! Tests of which nodes are accepted or refused, and of the handshake's encoding.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;

fn handshake(node: i32) -> HandshakeMessage {
    HandshakeMessage {
        versions: (1, 1),
        node,
        directory: Uuid::from_u128(node as u128),
        incarnation: node as u64 * 10,
        shard_count: 4,
        cluster: ClusterId::new("4L6g3nShT-eMCtK--X86sw"),
        source_shard: 3,
        dialled_node: 1,
        address: Some("host2.example:5001".into()),
    }
}

fn members() -> Members {
    let nodes = BTreeMap::from([(1, None), (2, Some(Uuid::from_u128(2))), (4, None)]);
    Members { nodes, removed: BTreeSet::from([Uuid::from_u128(4)]), ..Members::default() }
}

fn rejection_code(dialled: Option<i32>, theirs: &HandshakeMessage) -> Option<RejectionCode> {
    let rejection = validate_handshake(&handshake(1), &members(), dialled, theirs).err()?;
    assert!(!rejection.text.is_empty() && !rejection.text.contains('\n'));
    assert!(rejection.text.len() <= REJECTION_TEXT_BYTES_MAX);
    Some(rejection.code)
}

#[test]
fn each_invalid_handshake_gets_its_rejection_code() {
    let two = handshake(2);
    assert_eq!(rejection_code(None, &two), None);
    assert_eq!(rejection_code(Some(2), &two), None);
    let code_with_change = |change: fn(&mut HandshakeMessage)| {
        let mut theirs = handshake(2);
        change(&mut theirs);
        rejection_code(None, &theirs)
    };
    assert_eq!(code_with_change(|theirs| theirs.versions = (2, 3)), Some(RejectionCode::Version));
    assert_eq!(code_with_change(|theirs| theirs.versions = (0, 0)), Some(RejectionCode::Version));
    assert_eq!(code_with_change(|theirs| theirs.versions = (0, 9)), None);
    assert_eq!(
        code_with_change(|theirs| theirs.cluster = ClusterId::new("other")),
        Some(RejectionCode::Cluster)
    );
    assert_eq!(code_with_change(|theirs| theirs.cluster = None), None, "a fresh node is accepted");
    assert_eq!(code_with_change(|theirs| theirs.dialled_node = 3), Some(RejectionCode::WrongNode));
    assert_eq!(rejection_code(Some(3), &two), Some(RejectionCode::WrongNode));
    assert_eq!(code_with_change(|theirs| theirs.node = 1), Some(RejectionCode::DuplicateNode));
    assert_eq!(rejection_code(Some(2), &handshake(1)), Some(RejectionCode::Itself));
    assert_eq!(
        code_with_change(|theirs| theirs.directory = Uuid::from_u128(9)),
        Some(RejectionCode::Directory)
    );
    assert_eq!(
        code_with_change(|theirs| theirs.directory = Uuid::from_u128(1)),
        Some(RejectionCode::Directory)
    );
    assert_eq!(rejection_code(None, &handshake(7)), Some(RejectionCode::Stranger));
    let fresh =
        |node: i32| HandshakeMessage { cluster: None, directory: Uuid::from_u128(50), ..handshake(node) };
    assert_eq!(rejection_code(None, &fresh(7)), None, "a new node that wants to join is accepted");
    assert_eq!(rejection_code(None, &fresh(2)), None, "a known node with an empty disk may join again");
    let removed = handshake(4);
    for theirs in [removed.clone(), HandshakeMessage { cluster: None, ..removed.clone() }] {
        assert_eq!(
            rejection_code(None, &theirs),
            Some(RejectionCode::Removed),
            "a removed directory is refused even if its node is listed"
        );
        assert_eq!(rejection_code(Some(4), &theirs), Some(RejectionCode::Removed));
    }
    assert_eq!(rejection_code(None, &fresh(4)), None, "a removed node with an empty disk may join again");
    let open_membership = Members { admits_strangers: true, ..members() };
    assert_eq!(validate_handshake(&handshake(1), &open_membership, None, &handshake(7)), Ok(1));
}

#[test]
fn a_node_with_outdated_metadata_accepts_new_nodes_and_new_disks_of_its_cluster() {
    let outdated = Members { is_outdated: true, ..members() };
    let code = |theirs: HandshakeMessage| {
        validate_handshake(&handshake(1), &outdated, None, &theirs).err().map(|rejection| rejection.code)
    };
    assert_eq!(code(handshake(7)), None);
    assert_eq!(code(HandshakeMessage { directory: Uuid::from_u128(9), ..handshake(2) }), None);
    assert_eq!(code(handshake(4)), Some(RejectionCode::Removed));
    assert_eq!(
        code(HandshakeMessage { cluster: ClusterId::new("other"), ..handshake(2) }),
        Some(RejectionCode::Cluster)
    );
}

#[test]
fn the_newest_common_version_is_chosen() {
    let ours = HandshakeMessage { versions: (2, 5), ..handshake(1) };
    for (theirs, expected_version) in [((1, 3), Some(3)), ((5, 9), Some(5)), ((1, 1), None), ((6, 9), None)] {
        let theirs = HandshakeMessage { versions: theirs, ..handshake(2) };
        assert_eq!(validate_handshake(&ours, &members(), None, &theirs).ok(), expected_version);
    }
}

#[test]
fn golden_handshake() {
    let frame = handshake(2).to_frame(KIND_HANDSHAKE_REQUEST);
    let hex: String = frame.parts[0].iter().map(|byte| format!("{byte:02x}")).collect();
    let expected = "0100010004000300".to_owned() // versions, shard count, source shard
        + "0200000001000000" // node, dialled
        + "1400000000000000" // incarnation
        + "00000000000000000000000000000002"
        + "344c3667336e5368542d654d43744b2d2d583836737700000000000000000000"
        + "1200686f7374322e6578616d706c653a35303031";
    assert_eq!((frame.kind, hex), (240, expected));
    assert_eq!(HandshakeMessage::from_frame(&frame), Ok(handshake(2)));
}

#[test]
fn truncated_or_invalid_handshakes_are_rejected_and_extended_ones_accepted() {
    let body = handshake(2).to_frame(KIND_HANDSHAKE_REQUEST).parts[0].to_vec();
    let parse = |body: &[u8]| {
        let parts = vec![Bytes::copy_from_slice(body)];
        HandshakeMessage::from_frame(&Frame { parts, ..Frame::new(KIND_HANDSHAKE_REQUEST, 0, 0) })
    };
    for length in 0..body.len() {
        assert_eq!(parse(&body[..length]).unwrap_err().code, RejectionCode::Malformed);
    }
    assert!(HandshakeMessage::from_frame(&Frame::new(KIND_HANDSHAKE_REQUEST, 0, 0)).is_err());
    let mut longer = body.clone();
    longer.extend_from_slice(b"of a later version");
    assert_eq!(parse(&longer), Ok(handshake(2)));
    let without_address = HandshakeMessage { address: None, ..handshake(2) };
    assert_eq!(parse(&without_address.to_frame(KIND_HANDSHAKE_REQUEST).parts[0]), Ok(without_address));
    for address in ["no port", "host:", ":5001", "host:70000", "ho st:1", "host\n:1"] {
        let mut body = body[..size_of::<HandshakeBytes>()].to_vec();
        body.extend_from_slice(&(address.len() as u16).to_le_bytes());
        body.extend_from_slice(address.as_bytes());
        assert_eq!(parse(&body).unwrap_err().code, RejectionCode::Malformed, "{address:?}");
    }
    // Cases: zero shards, 257 shards, a source shard beyond the count, a negative node id, a cluster id with
    // a gap, and a cluster id with a control character.
    for (position, bytes) in
        [(4, &[0, 0][..]), (4, &[1, 1]), (6, &[4, 0]), (11, &[0x80]), (45, &[0]), (45, &[7])]
    {
        let mut body = body.clone();
        body[position..position + bytes.len()].copy_from_slice(bytes);
        assert_eq!(parse(&body).unwrap_err().code, RejectionCode::Malformed, "at {position}");
    }
}

#[test]
fn rejections_round_trip_and_cannot_inject_log_lines() {
    let rejection = Rejection::new(RejectionCode::Cluster, "another cluster".to_owned());
    assert_eq!(Rejection::from_frame(&rejection.to_frame()), rejection);
    let removed = Rejection::new(RejectionCode::Removed, "it was removed".to_owned());
    assert_eq!(Rejection::from_frame(&removed.to_frame()), removed);
    let long = Rejection::new(RejectionCode::Version, "ü".repeat(1_000));
    assert_eq!(Rejection::from_frame(&long.to_frame()).text, "ü".repeat(REJECTION_TEXT_BYTES_MAX / 2));
    let hostile =
        Frame { parts: vec![Bytes::from_static(b"\x63\x00a\nERROR\x1b[0m\xFF")], ..Frame::new(242, 0, 0) };
    let read = Rejection::from_frame(&hostile);
    assert_eq!((read.code, read.text.as_str()), (RejectionCode::Unknown, "a?ERROR?[0m\u{FFFD}"));
    assert_eq!(Rejection::from_frame(&Frame::new(242, 0, 0)).code, RejectionCode::Unknown);
}

proptest! {
    #[test]
    fn any_body_decodes_to_a_handshake_or_a_rejection(body in prop::collection::vec(any::<u8>(), 0..200)) {
        let frame = Frame { parts: vec![body.into()], ..Frame::new(KIND_HANDSHAKE_REQUEST, 0, 0) };
        if let Ok(handshake) = HandshakeMessage::from_frame(&frame) {
            let _ = validate_handshake(&handshake, &Members::default(), None, &handshake);
            prop_assert_eq!(HandshakeMessage::from_frame(&handshake.to_frame(KIND_HANDSHAKE_REQUEST)), Ok(handshake));
        }
        let _ = Rejection::from_frame(&frame);
    }
}
