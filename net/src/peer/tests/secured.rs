//! Tests of peer connections with TLS: every pair of modes that occurs in a rolling migration, certificates
//! that do not authenticate the node, and certificate replacement.

use rustls::pki_types::ServerName;
use rustls::version::TLS13;
use rustls::{ClientConnection, StreamOwned};

use super::super::security::host_of;
use super::*;
use crate::rt::transport::authority::{self, TestCa, is_for_host};

/// The host names that the cluster has recorded for the nodes of these tests. All nodes are reached at
/// 127.0.0.1.
const HOSTS: [&str; 4] = ["", "one.example", "two.example", "three.example"];

fn members() -> Members {
    let hosts = (1..).zip(&HOSTS[1..]).map(|(node, host)| (node, (*host).into()));
    Members { hosts: hosts.collect(), ..open_membership() }
}

fn link_tls(authority: &TestCa, identity: &authority::Identity) -> LinkTls {
    LinkTls {
        server: authority.server_config(identity, true, &[&TLS13]),
        client: authority.client_config(Some(identity), &[&TLS13]),
    }
}

/// Creates the TLS configurations of the node at this index of [`HOSTS`].
fn tls_of(authority: &TestCa, node: usize) -> LinkTls {
    link_tls(authority, &authority.issue_identity(&["127.0.0.1", HOSTS[node]]))
}

fn start(node: i32, mode: LinkMode, tls: LinkTls) -> Node {
    let security = LinkSecurity::new(mode, tls, is_for_host);
    let registry = Registry::with_security(&identity(node), members(), security);
    Node::serve(registry, long_timeout_config(), ([127, 0, 0, 1], 0).into())
}

fn start_with_valid_certificate(authority: &TestCa, node: i32, mode: LinkMode) -> Node {
    start(node, mode, tls_of(authority, node as usize))
}

/// Dials, sends a frame, and waits for it.
fn assert_connects(from: &Node, to: &Node, to_node: i32) {
    let events = from.dial(to_node, &to.address.to_string());
    wait_for_up(&events);
    assert_frame_delivered(from, to);
}

fn assert_frame_delivered(from: &Node, to: &Node) {
    to.run(|shard| shard.sink.frames.borrow_mut().clear());
    from.run(|shard| shard.link.as_ref().unwrap().try_send(Frame::new(1, 0, 7)).unwrap());
    to.wait_for("the frame arrives", |shard| shard.sink.frames.borrow().len() == 1);
}

#[test]
fn adjacent_modes_of_a_rolling_migration_are_compatible() {
    use LinkMode::{Accept, Dial, Plain, Require};
    let authority = TestCa::new();
    let pairs = [(Plain, Plain), (Plain, Accept), (Accept, Accept), (Accept, Dial), (Dial, Dial)];
    for (mode, next) in pairs.into_iter().chain([(Dial, Require), (Require, Require)]) {
        let (one, two) = (
            start_with_valid_certificate(&authority, 1, mode),
            start_with_valid_certificate(&authority, 2, next),
        );
        assert_connects(&one, &two, 2);
        assert_connects(&two, &one, 1);
        let plain = |mode| usize::from(mode < Dial);
        assert_eq!((one.stats().plain, two.stats().plain), (plain(next), plain(mode)), "{mode:?}, {next:?}");
    }
}

#[test]
fn skipped_migration_steps_are_reported_and_do_no_harm() {
    let authority = TestCa::new();
    let (plain, secured) = (
        Node::serve(
            Registry::new(&identity(1), members()),
            long_timeout_config(),
            ([127, 0, 0, 1], 0).into(),
        ),
        start_with_valid_certificate(&authority, 2, LinkMode::Require),
    );
    let DownReason::RefusedByPeer(rejection) = wait_for_down(&plain.dial(2, &secured.address.to_string()))
    else {
        panic!()
    };
    assert_eq!(rejection.code, RejectionCode::Untrusted);
    assert!(rejection.text.contains("accepts only TLS: set links"), "{rejection}");
    let DownReason::Security(reason) = wait_for_down(&secured.dial(1, &plain.address.to_string())) else {
        panic!()
    };
    assert!(reason.contains("if its peer connections use plaintext, set links"), "{reason}");
    for node in [&plain, &secured] {
        node.wait_for("the refusal is counted", |shard| shard.incoming.stats().refused >= 1);
        node.run(|shard| shard.link.take().unwrap().stop());
    }
    let third = start_with_valid_certificate(&authority, 3, LinkMode::Dial);
    assert_connects(&third, &secured, 2);
    third.run(|shard| shard.link.take().unwrap().stop());
    assert_connects(&plain, &third, 3);
}

#[test]
fn certificate_authenticates_only_the_node_it_was_issued_for() {
    let authority = TestCa::new();
    let one = start_with_valid_certificate(&authority, 1, LinkMode::Require);
    let client = authority.issue_identity(&[]);
    let impostors = [
        ("another node's", tls_of(&authority, 3)),
        ("a client's", LinkTls { client: link_tls(&authority, &client).client, ..tls_of(&authority, 2) }),
    ];
    for (case_name, tls) in impostors {
        let two = start(2, LinkMode::Require, tls);
        let DownReason::RefusedByPeer(rejection) = wait_for_down(&two.dial(1, &one.address.to_string()))
        else {
            panic!("{case_name}")
        };
        assert_eq!(rejection.code, RejectionCode::Untrusted, "{case_name}");
        assert!(rejection.text.contains("node 2") && rejection.text.contains("two.example"), "{rejection}");
    }
    // The impostor responds at the address of node 2, and its certificate is valid for the dialled name.
    let two = start(2, LinkMode::Require, tls_of(&authority, 3));
    let DownReason::RefusedByUs(rejection) = wait_for_down(&one.dial(2, &two.address.to_string())) else {
        panic!()
    };
    assert_eq!(rejection.code, RejectionCode::Untrusted);
    one.run(|shard| shard.link.take().unwrap().stop());

    let other_authority = TestCa::new();
    let no_certificate =
        LinkTls { client: authority.client_config(None, &[&TLS13]), ..tls_of(&authority, 2) };
    let other_host = link_tls(&authority, &authority.issue_identity(&["two.example"]));
    for (tls, expected) in
        [(no_certificate, "CertificateRequired"), (tls_of(&other_authority, 2), "invalid peer certificate")]
    {
        let two = start(2, LinkMode::Require, tls);
        let reason = wait_for_down(&two.dial(1, &one.address.to_string()));
        let DownReason::Security(reason) = reason else { panic!("{reason:?}") };
        assert!(reason.contains(expected), "{reason}");
    }
    let two = start(2, LinkMode::Require, other_host);
    let DownReason::Security(reason) = wait_for_down(&one.dial(2, &two.address.to_string())) else {
        panic!()
    };
    assert!(reason.contains("not valid for name"), "{reason}");

    let mut plain = FakePeer::dial(one.address);
    let response = plain.exchange_handshakes(handshake(2));
    assert_eq!(Rejection::from_frame(&response).code, RejectionCode::Untrusted);
    assert!(plain.receive().is_none());
    assert_eq!(one.run(|shard| shard.sink.frames.borrow().len()), 0);
}

#[test]
fn moved_node_may_use_a_certificate_for_its_host_in_the_node_file() {
    let mut members = members();
    members.nodes.insert(2, Some(identity(2).directory));
    members.configured.insert(2, "new.example:1".into());
    let expected = |directory, address: &str| {
        members
            .expected_host(&HandshakeMessage { directory, address: Some(address.into()), ..handshake(2) })
            .unwrap()
    };
    assert_eq!(&*expected(identity(2).directory, "new.example:1"), "new.example");
    assert_eq!(&*expected(identity(2).directory, "other.example:1"), "two.example");
    assert_eq!(&*expected(identity(3).directory, "new.example:1"), "two.example");
}

#[test]
fn incomplete_tls_handshake_times_out() {
    let authority = TestCa::new();
    let one = start_with_valid_certificate(&authority, 1, LinkMode::Accept);
    let config = authority.client_config(None, &[&TLS13]);
    let mut session = ClientConnection::new(config, ServerName::try_from("one.example").unwrap()).unwrap();
    let mut hello = Vec::new();
    session.write_tls(&mut hello).unwrap();
    let lengths = [0, 1, hello.len() / 2, hello.len()];
    let fakes = lengths.map(|length| {
        let mut fake = FakePeer::dial(one.address);
        fake.stream.write_all(&hello[..length]).unwrap();
        fake
    });
    for mut fake in fakes {
        let _ = fake.stream.read_to_end(&mut Vec::new());
    }
    one.wait_for("all connections are closed", |shard| shard.incoming.stats().open == 0);
    assert_eq!(one.stats().refused, 4);
}

#[test]
fn replaced_certificates_apply_only_to_new_connections() {
    let (old_authority, new_authority) = (TestCa::new(), TestCa::new());
    let (one, two) = (
        start_with_valid_certificate(&old_authority, 1, LinkMode::Require),
        start_with_valid_certificate(&old_authority, 2, LinkMode::Require),
    );
    assert_connects(&one, &two, 2);
    one.registry.security().replace(tls_of(&new_authority, 1));
    two.registry.security().replace(tls_of(&new_authority, 2));
    assert_frame_delivered(&one, &two);
    assert_connects(&two, &one, 1);
    assert_frame_delivered(&one, &two);
    assert_eq!(one.run(|shard| shard.link.as_ref().unwrap().stats().connections), 1);
    for (authority, is_trusted) in [(&old_authority, false), (&new_authority, true)] {
        let config = authority.client_config(Some(&authority.issue_identity(&["two.example"])), &[&TLS13]);
        let session = ClientConnection::new(config, ServerName::try_from("one.example").unwrap()).unwrap();
        let mut client = StreamOwned::new(session, TcpStream::connect(one.address).unwrap());
        assert_eq!(client.write_all(b"CHRK").is_ok(), is_trusted);
    }
}

/// Some frames exceed the number of bytes that a task encrypts before it yields, and one frame is sent in
/// pieces.
#[test]
fn large_frames_are_delivered_in_order_in_both_directions() {
    const COUNT: u64 = 300;
    let length = |number: u64| match number {
        100 => 20 << 20,
        _ if number.is_multiple_of(10) => (1 << 20) + number as usize,
        _ => (number * 97 % 70_000) as usize,
    };
    let authority = TestCa::new();
    let nodes = [
        start_with_valid_certificate(&authority, 1, LinkMode::Require),
        start_with_valid_certificate(&authority, 2, LinkMode::Require),
    ];
    let pattern = pattern(20 << 20);
    let (done, all_received) = mpsc::channel();
    for node in &nodes {
        let (done, expected) = (done.clone(), pattern.clone());
        node.run(move |shard| {
            let (mut next, mut has_large_frame) = (0, false);
            *shard.sink.frame_handler.borrow_mut() = Some(Box::new(move |frame| {
                let number = frame.group;
                if number == 100 {
                    has_large_frame = true;
                } else {
                    next += u64::from(next == 100);
                    assert_eq!(number, next);
                    next += 1;
                }
                let start = (number as usize * 7) % 1_000;
                assert!(frame.parts.concat() == expected[start..start + length(number)], "frame {number}");
                if next == COUNT && has_large_frame {
                    done.send(()).unwrap();
                }
            }));
        });
    }
    let events =
        [nodes[0].dial(2, &nodes[1].address.to_string()), nodes[1].dial(1, &nodes[0].address.to_string())];
    events.iter().for_each(|events| drop(wait_for_up(events)));
    for node in &nodes {
        let pattern = pattern.clone();
        node.run(move |shard| spawn(send_many(shard.link.clone().unwrap(), pattern, COUNT, length)));
    }
    for _ in &nodes {
        all_received.recv_timeout(TIMEOUT * 2).unwrap();
    }
    assert!(events.iter().all(|events| events.try_recv().is_err()), "a peer connection went down");
}

#[test]
fn certificate_is_checked_against_the_known_then_advertised_then_dialled_host() {
    let authority = TestCa::new();
    let security = LinkSecurity::new(LinkMode::Require, tls_of(&authority, 1), is_for_host);
    let peer_certificate = authority.issue_identity(&["two.example", "::1"]).certificate;
    let handshake_with_address =
        |address: &str| HandshakeMessage { address: Some(address.into()), ..handshake(2) };
    let verify = |theirs: &HandshakeMessage, known, dialled| {
        security.verify_certificate(Some(&peer_certificate), theirs, known, dialled).is_ok()
    };
    assert!(verify(&handshake_with_address("elsewhere:1"), Some("two.example"), None));
    assert!(
        !verify(&handshake_with_address("two.example:1"), Some("elsewhere"), Some("two.example")),
        "the known host takes precedence over the advertised host"
    );
    assert!(
        verify(&handshake_with_address("two.example:1"), None, None)
            && verify(&handshake_with_address("[::1]:1"), None, None)
    );
    assert!(!verify(&handshake_with_address("elsewhere:1"), None, Some("two.example")));
    assert!(verify(&handshake(2), None, Some("two.example")) && !verify(&handshake(2), None, None));
    assert!(
        security
            .verify_certificate(None, &handshake_with_address("two.example:1"), Some("two.example"), None)
            .is_err()
    );
    for (address, host) in [("a.example:1", "a.example"), ("[::1]:1", "::1"), ("10.0.0.1:1", "10.0.0.1")] {
        assert_eq!(host_of(address), host);
    }
}

#[test]
fn new_nodes_may_join_only_from_allowed_hosts() {
    let may_join = |allowed_hosts: &[&str], address: &str| {
        let allowed_hosts: Vec<String> = allowed_hosts.iter().map(ToString::to_string).collect();
        let theirs = HandshakeMessage { address: Some(address.into()), ..handshake(99) };
        LinkSecurity::default()
            .with_allowed_join_hosts(&allowed_hosts)
            .check_new_node_host(&theirs, ["one.example"].into_iter())
            .is_ok()
    };
    assert!(may_join(&[], "one.example:2") && !may_join(&[], "app.example:1"));
    assert!(may_join(&["*"], "app.example:1") && may_join(&["::1"], "[::1]:1"));
    assert!(may_join(&["*.Nodes.example"], "four.nodes.example:1"));
    assert!(!may_join(&["*.nodes.example", "pp.example"], "app.example:1"));
}
