//! Tests of requests whose client leaves while they wait.

use super::*;

#[test]
fn a_waiting_request_is_skipped_only_if_it_is_read_only_and_its_client_has_left() {
    let server = Server::start(ConnectionConfig::default());
    let [mut reader, mut writer, mut patient] = [0, 1, 0].map(|argument| {
        let mut client = server.client();
        send(&mut client, &[kind::WIDE, argument]);
        client
    });
    [&mut reader, &mut writer].into_iter().for_each(|client| send(client, &[kind::NO_REPLY]));
    drop((reader, writer));
    server.wait_for_stats("only the request behind the skipped one has run", |stats| {
        (stats.open, stats.requests) == (2, 1)
    });
    server.release_held();
    assert_eq!(receive(&mut patient), [kind::WIDE, 0]);
    server.wait_for_stats("the other requests have run", |stats| (stats.open, stats.requests) == (1, 4));
    assert_eq!(server.stats().request_bytes, 0);
}

#[test]
fn a_half_closed_client_gets_no_response_in_place_of_a_skipped_one() {
    let server = Server::start(ConnectionConfig::default());
    let mut client = server.client();
    [&b"e1"[..], &[kind::WIDE, 0], &[kind::MOVE, 0], b"e2"]
        .iter()
        .for_each(|request| send(&mut client, request));
    client.shutdown(Shutdown::Write).unwrap();
    let mut received = Vec::new();
    client.read_to_end(&mut received).unwrap();
    assert_eq!((received, server.stats().requests), (framed(b"e1").to_vec(), 3));
}

#[test]
fn a_cancellable_request_ends_with_its_connection() {
    let server = Server::start(ConnectionConfig::default());
    let [cancelled, other, mut patient] = [kind::CANCELLABLE, kind::HELD, kind::CANCELLABLE].map(|kind| {
        let mut client = server.client();
        send(&mut client, &[kind]);
        client
    });
    server.wait_for_stats("the requests have started", |stats| stats.requests == 3);
    drop((cancelled, other));
    server.wait_for_stats("two connections have closed", |stats| stats.open == 1);
    server.wait_for_stats("one request is cancelled", |_| {
        let mut client = server.client();
        send(&mut client, &[kind::COUNT_HELD]);
        receive(&mut client) == [2]
    });
    server.release_held();
    assert_eq!(receive(&mut patient), [kind::CANCELLABLE]);
}
