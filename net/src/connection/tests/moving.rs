//! Tests of connections that move between the shards of a real server. Nothing may be lost, reordered,
//! counted twice or left open.

use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bytes::Bytes;
use socket2::SockRef;

use super::super::ConnectionConfig;
use super::{Server, assert_closed, framed, kind, receive, send};

/// Default limit on connections in transit to a shard, for tests that do not depend on it.
const IN_TRANSIT_MAX: usize = 64;

fn two_shards() -> Server {
    Server::start_with_shards(2, IN_TRANSIT_MAX, ConnectionConfig::default())
}

/// Sends a request and returns its response.
fn call(client: &mut TcpStream, payload: &[u8]) -> Vec<u8> {
    send(client, payload);
    receive(client)
}

/// The shard that a connection is on.
fn shard_of(client: &mut TcpStream) -> u8 {
    call(client, &[kind::DESCRIBE])[0]
}

fn wire(requests: &[&[u8]]) -> Vec<u8> {
    requests.iter().flat_map(|request| framed(request)).collect()
}

/// Asserts that the server has no connections left and has released all permits.
fn assert_no_open_connections(server: &Server) {
    server.wait_for_shard_stats(0, "gone", |stats| stats.open == 0 && stats.request_bytes == 0);
    server.wait_for_shard_stats(1, "gone", |stats| stats.open == 0 && stats.request_bytes == 0);
    server.wait_until("the permits are released", || server.acceptor.open_connections() == 0);
}

#[test]
fn buffered_bytes_move_with_the_connection_and_responses_stay_in_order() {
    let server = two_shards();
    let mut client = server.client();
    let long: Bytes = [b"e".repeat(40_000), vec![1]].concat().into();
    let requests: [&[u8]; 9] = [
        &[kind::DESCRIBE],
        &[kind::DELAYED, 40],
        &[kind::DELAYED, 10],
        &[kind::MOVE, 1],
        &[kind::DESCRIBE],
        b"e after it",
        &[kind::DELAYED, 5],
        &[kind::DESCRIBE],
        &long,
    ];
    let wire = wire(&requests);
    let move_end_offset = 4 * 4 + 1 + 2 + 2 + 2;
    // Split before, within and after the length prefix that follows the move, between frames, and within the
    // long frame.
    let splits = [0, 1, 4, 5, 6, 9, 20, 30, 32, 35, 60, 10_000, 39_000].map(|after| move_end_offset + after);
    for (round, split) in splits.into_iter().enumerate() {
        client.write_all(&wire[..split]).unwrap();
        // Timing decides which shard has the socket when the rest arrives. All bytes must get through either
        // way.
        std::thread::sleep(Duration::from_millis(round as u64 * 7 % 60));
        client.write_all(&wire[split..]).unwrap();
        let responses: Vec<_> = (0..requests.len()).map(|_| receive(&mut client)).collect();
        let state = |shard: u8, requests: u8, move_count: u8| {
            vec![shard, (round as u8).wrapping_mul(10).wrapping_add(requests), move_count, 0]
        };
        let move_count = 2 * round as u8;
        assert_eq!(responses[0], state(0, 1, move_count), "split at {split}");
        assert_eq!(responses[4], state(1, 5, move_count + 1), "split at {split}");
        assert_eq!(responses[7], state(1, 8, move_count + 1), "split at {split}");
        for index in [1, 2, 3, 5, 6, 8] {
            assert!(responses[index] == requests[index], "request {index}, split at {split}");
        }
        assert_eq!(call(&mut client, &[kind::MOVE, 0]), [kind::MOVE, 0]);
        assert_eq!(server.acceptor.open_connections(), 1);
    }
    assert_eq!(shard_of(&mut client), 0);
    let rounds = splits.len() as u64;
    assert_eq!((server.stats_of(0).arrivals, server.stats_of(1).arrivals), (rounds, rounds));
    assert_eq!((server.stats_of(0).open, server.stats_of(1).open), (1, 0));
    drop(client);
    assert_eq!(server.next_close_reason(), "closed by the client");
    assert_no_open_connections(&server);
}

#[test]
fn move_waits_for_in_flight_requests_and_starts_no_new_ones() {
    let server = two_shards();
    let (mut client, mut other) = (server.client(), server.client());
    let requests: [&[u8]; 4] = [&[kind::DEFER, 1], &[kind::DEFER, 2], &[kind::MOVE, 1], &[kind::DEFER, 3]];
    client.write_all(&wire(&requests)).unwrap();
    server.wait_for_stats("three requests have started", |stats| stats.requests == 3);
    assert_eq!(call(&mut other, b"e others go on"), b"e others go on");
    assert_eq!((server.stats_of(0).requests, server.stats_of(0).open, server.stats_of(1).open), (4, 2, 0));
    call(&mut other, &[kind::RELEASE]);
    assert_eq!(receive(&mut client), [kind::DEFER, 1]);
    assert_eq!(receive(&mut client), [kind::DEFER, 2]);
    assert_eq!(receive(&mut client), [kind::MOVE, 1]);
    server.wait_for_shard_stats(1, "the fourth request has started on the target shard", |stats| {
        stats.requests == 1
    });
    assert_eq!(call(&mut client, &[kind::RELEASE]), [kind::DEFER, 3]);
    assert_eq!(receive(&mut client), [kind::RELEASE]);
    assert_eq!((shard_of(&mut client), shard_of(&mut other)), (1, 0));
}

#[test]
fn request_without_response_can_move_the_connection() {
    let server = two_shards();
    let mut client = server.client();
    for shard in [1, 0, 1] {
        send(&mut client, &[kind::NO_REPLY]);
        send(&mut client, &[kind::MOVE, shard, kind::MOVE_SILENT]);
        assert_eq!(shard_of(&mut client), shard);
    }
}

#[test]
fn move_is_cancelled_after_a_timeout() {
    let server = two_shards();
    let (mut client, mut other) = (server.client(), server.client());
    let requests: [&[u8]; 3] = [&[kind::DEFER, 1], &[kind::MOVE, 1], &[kind::DEFER, 2]];
    client.write_all(&wire(&requests)).unwrap();
    server.wait_for_stats("the move is cancelled and the connection continues", |stats| stats.requests == 3);
    call(&mut other, &[kind::RELEASE]);
    for request in requests {
        assert_eq!(receive(&mut client), request);
    }
    assert_eq!(call(&mut client, &[kind::DESCRIBE]), [0, 4, 0, 0]);
    call(&mut client, &[kind::MOVE, 1]);
    assert_eq!(shard_of(&mut client), 1, "the second move must succeed");
}

#[test]
fn a_full_mailbox_leaves_a_connection_where_it_is() {
    let server = Server::start_with_shards(2, 1, ConnectionConfig::default());
    let (mut first, mut second) = (server.client(), server.client());
    let unblock = server.block(1);
    call(&mut first, &[kind::MOVE, 1]);
    server.wait_for_stats("the first connection has left the shard", |stats| stats.open == 1);
    let long = [vec![kind::ECHO, 1], vec![7; 30_000]].concat();
    let requests: [&[u8]; 4] = [&[kind::MOVE, 1], b"e next", &long, &[kind::DESCRIBE]];
    let bytes = wire(&requests);
    let split = bytes.len() - 10_000;
    second.write_all(&bytes[..split]).unwrap();
    assert_eq!(receive(&mut second), requests[0]);
    assert_eq!(receive(&mut second), requests[1]);
    second.write_all(&bytes[split..]).unwrap();
    assert!(receive(&mut second) == requests[2]);
    assert_eq!(
        receive(&mut second),
        [0, 4, 0, 1],
        "the move failed, and the connection continues with its buffered bytes"
    );
    drop(unblock);
    assert_eq!(call(&mut first, &[kind::DESCRIBE]), [1, 2, 1, 0]);
    call(&mut second, &[kind::MOVE, 1]);
    assert_eq!(call(&mut second, &[kind::DESCRIBE]), [1, 6, 1, 1]);
}

#[test]
fn move_to_a_missing_or_stopped_shard_is_cancelled() {
    let server = two_shards();
    let mut client = server.client();
    call(&mut client, &[kind::MOVE, 9]);
    assert_eq!(shard_of(&mut client), 0);
    assert!(server.start_drain_of(1, Duration::from_secs(1)).recv().unwrap());
    server.wait_until("the other shard has exited", || server.channels[1].is_closed());
    call(&mut client, &[kind::MOVE, 1]);
    assert_eq!(shard_of(&mut client), 0);
    assert_eq!(server.acceptor.open_connections(), 1);
}

#[test]
fn shutdown_during_a_pending_move_responds_to_all_received_requests() {
    let server = two_shards();
    let mut client = server.client();
    let requests: [&[u8]; 3] = [&[kind::HELD, 1], &[kind::MOVE, 1], b"e has come"];
    client.write_all(&wire(&requests)).unwrap();
    server.wait_for_stats("the requests are in flight", |stats| stats.requests == 2);
    let drained = server.start_drain(Duration::from_secs(10));
    server.wait_until("the shard is draining", || server.has_received_commands(0));
    server.release_held();
    assert_eq!(receive(&mut client), requests[0]);
    assert_eq!(receive(&mut client), requests[1]);
    assert_eq!(receive(&mut client), requests[2]);
    assert_closed(&mut client);
    assert!(drained.recv_timeout(Duration::from_secs(20)).unwrap());
    assert_eq!(server.next_close_reason(), "the server is shutting down");
    server.wait_until("the permit is released", || server.acceptor.open_connections() == 0);
    assert_eq!(server.stats_of(1).arrivals, 0);
}

#[test]
fn connection_arriving_at_a_draining_shard_gets_its_responses_and_is_closed() {
    let server = two_shards();
    let (mut stuck, mut late) = (server.client(), server.client());
    call(&mut stuck, &[kind::MOVE, 1]);
    send(&mut stuck, &[kind::HELD, 1]);
    server.wait_for_shard_stats(1, "the request is in flight", |stats| stats.requests == 1);
    // The stuck request keeps the shard draining until it is released.
    let drained = server.start_drain_of(1, Duration::from_secs(15));
    server.wait_until("the shard is draining", || server.has_received_commands(1));
    late.write_all(&wire(&[&[kind::MOVE, 1], b"e after the move"])).unwrap();
    assert_eq!(receive(&mut late), [kind::MOVE, 1]);
    assert_eq!(receive(&mut late), b"e after the move");
    assert_closed(&mut late);
    server.release_held();
    assert_eq!(receive(&mut stuck), [kind::HELD, 1]);
    assert_closed(&mut stuck);
    assert!(drained.recv_timeout(Duration::from_secs(20)).unwrap());
    server.wait_until("the permits are released", || server.acceptor.open_connections() == 0);
    assert_eq!(
        (server.next_close_reason(), server.next_close_reason()),
        ("the server is shutting down".into(), "the server is shutting down".into())
    );
}

#[test]
fn idle_connections_and_partial_frames_are_closed_after_a_move() {
    let config = ConnectionConfig { idle_ms: 2_000, ..ConnectionConfig::default() };
    let server = Server::start_with_shards(2, IN_TRANSIT_MAX, config);
    let (mut idle, mut half) = (server.client(), server.client());
    let bytes = wire(&[&[kind::MOVE, 1], b"e the second half never comes"]);
    half.write_all(&bytes[..bytes.len() - 10]).unwrap();
    receive(&mut half);
    call(&mut idle, &[kind::MOVE, 1]);
    assert_closed(&mut idle);
    assert_closed(&mut half);
    assert_eq!(
        (server.next_close_reason(), server.next_close_reason()),
        ("idle for too long".into(), "idle for too long".into())
    );
    assert_eq!(server.stats_of(1).arrivals, 2);
    assert_no_open_connections(&server);
}

#[test]
fn muted_connection_stays_muted_after_a_move() {
    let server = two_shards();
    let mut client = server.client();
    // Measure from before the first request, because this thread may see its response late. The server counts
    // whole milliseconds.
    let requested_at = Instant::now();
    client.write_all(&wire(&[&[kind::MOVE, 1, kind::MOVE_MUTE], &[kind::DESCRIBE]])).unwrap();
    receive(&mut client);
    assert_eq!(receive(&mut client)[0], 1);
    assert!(requested_at.elapsed() >= Duration::from_millis(99));
}

#[test]
fn client_disconnect_during_a_move_leaks_nothing() {
    let server = two_shards();
    let mut other = server.client();
    for round in 0..20 {
        let mut client = server.client();
        client.write_all(&wire(&[&[kind::DEFER, 1], &[kind::MOVE, 1], b"e"])).unwrap();
        server.wait_for_stats("both requests have started", |stats| stats.requests == round * 3 + 2);
        SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
        drop(client);
        call(&mut other, &[kind::RELEASE]);
    }
    drop(other);
    assert_no_open_connections(&server);
}

#[test]
fn many_connections_move_between_shards_and_nothing_is_lost() {
    let server = two_shards();
    let clients: Vec<_> = (0..8u8)
        .map(|number| {
            let mut client = server.client();
            std::thread::spawn(move || {
                let mut reader = client.try_clone().unwrap();
                let requests: Vec<Vec<u8>> = (0..2_000u32)
                    .map(|request| {
                        let shard = (request / 5 % 2) as u8;
                        let kind = if request % 5 == 4 { kind::MOVE } else { kind::ECHO };
                        [vec![kind, shard, number], request.to_be_bytes().to_vec()].concat()
                    })
                    .collect();
                let bytes: Vec<u8> = requests.iter().flat_map(|request| framed(request)).collect();
                let writing = std::thread::spawn(move || {
                    // Chunks that do not align with frame boundaries.
                    bytes.chunks(997).for_each(|piece| client.write_all(piece).unwrap());
                });
                for request in requests {
                    assert_eq!(receive(&mut reader), request);
                }
                writing.join().unwrap();
            })
        })
        .collect();
    for client in clients {
        client.join().unwrap();
    }
    let move_count = server.stats_of(0).arrivals + server.stats_of(1).arrivals;
    assert!(move_count >= 8 * 100, "only {move_count} moves succeeded");
    assert_no_open_connections(&server);
}
