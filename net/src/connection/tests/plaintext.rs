//! Tests of plaintext connections to a real server: the order of responses, limits and closing.

use super::*;

#[test]
fn frames_split_at_every_byte_get_responses() {
    let server = Server::start(ConnectionConfig::default());
    let mut client = server.client();
    let mut wire = framed(b"e1").to_vec();
    wire.extend_from_slice(&framed(b"l1 in the middle"));
    wire.extend_from_slice(&framed(b"e3"));
    for split in 1..wire.len() {
        client.write_all(&wire[..split]).unwrap();
        if split % 5 == 0 {
            std::thread::sleep(Duration::from_millis(1));
        }
        client.write_all(&wire[split..]).unwrap();
        let responses: Vec<_> = (0..3).map(|_| receive(&mut client)).collect();
        assert_eq!(responses, [&b"e1"[..], b"l1 in the middle", b"e3"], "split at {split}");
    }
}

#[test]
fn large_frames_come_through_whole() {
    let server = Server::start(ConnectionConfig::default());
    let mut client = server.client();
    for length in [16 << 10, (64 << 10) + 1, 1 << 20, (5 << 20) + 77] {
        let mut payload: Vec<u8> = (0..length).map(|index| (index % 251) as u8).collect();
        payload[0] = kind::ECHO;
        let mut writer = client.try_clone().unwrap();
        let sent = payload.clone();
        let sending = std::thread::spawn(move || {
            send(&mut writer, &sent);
            send(&mut writer, b"e after it");
        });
        assert!(receive(&mut client) == payload, "a frame of {length} bytes came back changed");
        assert_eq!(receive(&mut client), b"e after it");
        sending.join().unwrap();
    }
    assert_eq!(server.stats().request_bytes, 0);
}

#[test]
fn pipelined_requests_run_concurrently_and_get_responses_in_order() {
    let server = Server::start(ConnectionConfig::default());
    let mut client = server.client();
    // Later requests complete sooner.
    let requests: Vec<Vec<u8>> =
        (0..10u8).map(|number| vec![kind::DELAYED, 100 - 10 * number, number]).collect();
    let wire: Vec<u8> = requests.iter().flat_map(|request| framed(request).to_vec()).collect();
    client.write_all(&wire).unwrap();
    for request in &requests {
        assert_eq!(&receive(&mut client), request);
    }

    // Only the last request completes the earlier ones, so they must all be in flight at once.
    for number in 0..50 {
        send(&mut client, &[kind::DEFER, number]);
    }
    send(&mut client, &[kind::RELEASE]);
    for number in 0..50 {
        assert_eq!(receive(&mut client), [kind::DEFER, number]);
    }
    assert_eq!(receive(&mut client), [kind::RELEASE]);
}

#[test]
fn non_pipelined_request_runs_alone() {
    let server = Server::start(ConnectionConfig::default());
    let mut client = server.client();
    let sequence: [&[u8]; 5] = [
        &[kind::DELAYED, 30],
        &[kind::COUNT, 0],
        &[kind::DELAYED_EXCLUSIVE, 30],
        &[kind::DELAYED, 1],
        &[kind::COUNT, 0],
    ];
    let wire: Vec<u8> = sequence.iter().flat_map(|request| framed(request).to_vec()).collect();
    client.write_all(&wire).unwrap();
    let responses: Vec<_> = (0..5).map(|_| receive(&mut client)).collect();
    assert_eq!(
        responses,
        [
            vec![kind::DELAYED, 30],
            vec![0],
            vec![kind::DELAYED_EXCLUSIVE, 30],
            vec![kind::DELAYED, 1],
            vec![0]
        ]
    );
}

#[test]
fn request_without_response_does_not_block_later_responses() {
    let server = Server::start(ConnectionConfig::default());
    let mut client = server.client();
    for payload in [&b"n"[..], b"e1", b"n", b"n", b"e2"] {
        send(&mut client, payload);
    }
    assert_eq!((receive(&mut client), receive(&mut client)), (b"e1".to_vec(), b"e2".to_vec()));
}

#[test]
fn last_response_is_sent_before_the_connection_closes() {
    let server = Server::start(ConnectionConfig::default());
    let mut client = server.client();
    for payload in [&b"w1"[..], b"e2"] {
        send(&mut client, payload);
    }
    assert_eq!(receive(&mut client), b"w1");
    assert_closed(&mut client);
    assert_eq!(server.next_close_reason(), "gone elsewhere");
}

#[test]
fn close_responds_to_earlier_requests_only() {
    let server = Server::start(ConnectionConfig::default());
    let mut client = server.client();
    for payload in [&[kind::DELAYED, 50][..], b"c", b"e2"] {
        send(&mut client, payload);
    }
    assert_eq!(receive(&mut client), [kind::DELAYED, 50]);
    assert_closed(&mut client);
    assert_eq!(server.next_close_reason(), "asked to");
    let mut client = server.client();
    send(&mut client, b"x");
    assert_closed(&mut client);
    assert!(server.next_close_reason().contains("without a response"));
}

#[test]
fn garbage_and_frames_over_the_limit_close_the_connection() {
    let config = ConnectionConfig { frame_bytes_max: 1_000, ..ConnectionConfig::default() };
    let server = Server::start(config);
    for garbage in
        [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0, 0, 3, 0xe9], &[0xff; 4], &[0, 0, 0, 0], &[0x16, 3, 1, 2, 0]]
    {
        let mut client = server.client();
        send(&mut client, b"e before");
        client.write_all(garbage).unwrap();
        assert_eq!(receive(&mut client), b"e before");
        assert_closed(&mut client);
        assert!(server.next_close_reason().contains("socket.request.max.bytes"));
    }
    let mut client = server.client();
    send(&mut client, b"e the others go on");
    receive(&mut client);
    let mut exact = vec![kind::ECHO; 1_000];
    exact[999] = 1;
    send(&mut client, &exact);
    assert_eq!(receive(&mut client), exact);
}

#[test]
fn a_client_that_does_not_read_is_not_read_from() {
    let server = Server::start(ConnectionConfig::default());
    let mut client = server.client();
    // Each request asks for a 4 MiB response, so a thousand responses would need 4 GiB.
    for _ in 0..1_000 {
        send(&mut client, &[kind::BIG, 64]);
    }
    std::thread::sleep(Duration::from_millis(200));
    let stats = server.stats();
    assert!(
        stats.requests < 10,
        "{} requests started although the client reads no responses",
        stats.requests
    );
    let mut other = server.client();
    send(&mut other, b"e others go on");
    receive(&mut other);
    for _ in 0..20 {
        assert_eq!(receive(&mut client).len(), 64 * (64 << 10));
    }
}

#[test]
fn requests_of_a_connection_are_bounded_in_number_and_bytes() {
    let config =
        ConnectionConfig { requests_max: 4, request_bytes_max: 10_000, ..ConnectionConfig::default() };
    let server = Server::start(config);
    let mut client = server.client();
    for number in 0..20 {
        send(&mut client, &[kind::DEFER, number]);
    }
    server.wait_for_stats("four requests", |stats| stats.requests == 4);
    std::thread::sleep(Duration::from_millis(50));
    assert_eq!(server.stats().requests, 4);
    let mut second = server.client();
    let mut large = vec![kind::DEFER; 4_000];
    large[1] = 0;
    for _ in 0..5 {
        send(&mut second, &large);
    }
    server.wait_for_stats("two large requests", |stats| stats.requests == 4 + 2);
    std::thread::sleep(Duration::from_millis(50));
    assert_eq!(server.stats().requests, 4 + 2);
}

#[test]
fn the_memory_of_the_shard_is_bounded_and_reading_resumes() {
    let config = ConnectionConfig { shard_request_bytes_max: 3 << 20, ..ConnectionConfig::default() };
    let server = Server::start(config);
    // The partial frames of eight clients would hold 16 MiB.
    let frame_bytes = 2 << 20;
    let mut payload = vec![kind::ECHO; frame_bytes];
    payload[1] = 1;
    let clients: Vec<_> = (0..8)
        .map(|_| {
            let mut client = server.client();
            let payload = payload.clone();
            std::thread::spawn(move || {
                let wire = framed(&payload);
                let (half, rest) = wire.split_at(wire.len() / 2 + 1);
                client.write_all(half).unwrap();
                std::thread::sleep(Duration::from_millis(100));
                let mut writer = client.try_clone().unwrap();
                let rest = rest.to_vec();
                let sending = std::thread::spawn(move || writer.write_all(&rest).unwrap());
                assert!(receive(&mut client) == payload);
                sending.join().unwrap();
            })
        })
        .collect();
    let mut peak_bytes = 0;
    while clients.iter().any(|client| !client.is_finished()) {
        peak_bytes = peak_bytes.max(server.stats().request_bytes);
        std::thread::sleep(Duration::from_millis(1));
    }
    for client in clients {
        client.join().unwrap();
    }
    let bound = config.shard_request_bytes_max + 2 * frame_bytes + (1 << 20);
    assert!(peak_bytes > 0 && peak_bytes <= bound, "{peak_bytes} bytes held, {bound} allowed");
    assert_eq!(server.stats().request_bytes, 0);
}

#[test]
fn idle_connections_that_begin_large_frames_together_stay_within_the_budget() {
    let config = ConnectionConfig { shard_request_bytes_max: 3 << 20, ..ConnectionConfig::default() };
    let server = Server::start(config);
    let payload = vec![kind::ECHO; 1 << 20];
    let wire = framed(&payload);
    let mut clients: Vec<_> = (0..32).map(|_| server.client()).collect();
    // After a response, the connection waits for its client, not for memory.
    for client in &mut clients {
        send(client, b"e");
        receive(client);
    }
    for client in &mut clients {
        client.write_all(&wire[..100]).unwrap();
    }
    server.wait_for_stats("the budget is exhausted", |stats| {
        stats.request_bytes >= config.shard_request_bytes_max
    });
    std::thread::sleep(Duration::from_millis(100));
    let held_bytes = server.stats().request_bytes;
    assert!(held_bytes <= config.shard_request_bytes_max + 2 * payload.len(), "{held_bytes} bytes held");
    std::thread::scope(|scope| {
        for mut client in clients {
            let (rest, payload) = (&wire[100..], &payload);
            scope.spawn(move || {
                client.write_all(rest).unwrap();
                assert!(receive(&mut client) == *payload);
            });
        }
    });
}

#[test]
fn idle_connections_and_half_frames_are_closed_and_busy_ones_are_not() {
    let config = ConnectionConfig { idle_ms: 2_000, ..ConnectionConfig::default() };
    let server = Server::start(config);
    let mut idle = server.client();
    let mut half = server.client();
    half.write_all(&[0, 0, 0, 10, 1]).unwrap();
    let mut busy = server.client();
    send(&mut busy, &[kind::DEFER, 1]);
    assert_closed(&mut idle);
    assert_closed(&mut half);
    let mut other = server.client();
    send(&mut other, &[kind::RELEASE]);
    receive(&mut other);
    assert_eq!(receive(&mut busy), [kind::DEFER, 1]);
    assert_eq!(server.next_close_reason(), "idle for too long");
}

#[test]
fn mute_delays_the_next_request() {
    let server = Server::start(ConnectionConfig::default());
    let mut client = server.client();
    // Measure from before the first request, because this thread may see its response late. The server counts
    // whole milliseconds.
    let requested_at = Instant::now();
    send(&mut client, &[kind::MUTE, 10]);
    send(&mut client, b"e next");
    receive(&mut client);
    assert_eq!(receive(&mut client), b"e next");
    let waited = requested_at.elapsed();
    assert!(waited >= Duration::from_millis(99) && waited < Duration::from_secs(10), "{waited:?}");
}

#[test]
fn serves_a_client_alongside_a_thousand_idle_connections() {
    let server = Server::start(ConnectionConfig::default());
    crate::rt::preflight::raise_open_files();
    let clients: Vec<_> = (0..1_000).map(|_| server.client()).collect();
    server.wait_for_stats("all connections are open", |stats| stats.open == 1_000);
    let mut next = server.client();
    for _ in 0..100 {
        send(&mut next, b"e");
        receive(&mut next);
    }
    let mut last = &clients[999];
    last.write_all(&framed(b"e awake")).unwrap();
    receive(&mut last.try_clone().unwrap());
    drop(clients);
    server.wait_for_stats("all idle connections are closed", |stats| stats.open == 1);
}

#[test]
fn a_reset_ends_only_its_own_connection() {
    let server = Server::start(ConnectionConfig::default());
    let mut other = server.client();
    for _ in 0..20 {
        let mut client = server.client();
        send(&mut client, &[kind::BIG, 100]);
        send(&mut client, &[kind::DELAYED, 20]);
        SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
        drop(client);
        send(&mut other, b"e");
        receive(&mut other);
    }
    server.wait_for_stats("the reset connections are closed", |stats| {
        stats.open == 1 && stats.request_bytes == 0
    });
}

#[test]
fn half_closed_client_still_gets_its_responses() {
    let server = Server::start(ConnectionConfig::default());
    let mut client = server.client();
    send(&mut client, &[kind::DELAYED, 50]);
    client.shutdown(Shutdown::Write).unwrap();
    assert_eq!(receive(&mut client), [kind::DELAYED, 50]);
    assert_closed(&mut client);
    assert_eq!(server.next_close_reason(), "closed by the client");
}

#[test]
fn shutdown_responds_to_in_flight_requests() {
    let server = Server::start(ConnectionConfig::default());
    let (mut busy, mut idle) = (server.client(), server.client());
    for number in 0..5 {
        send(&mut busy, &[kind::DELAYED, 100 + number]);
    }
    server.wait_for_stats("the requests are in flight", |stats| stats.requests == 5 && stats.open == 2);
    let drained = server.start_drain(Duration::from_secs(10));
    for number in 0..5 {
        assert_eq!(receive(&mut busy), [kind::DELAYED, 100 + number]);
    }
    assert_closed(&mut busy);
    assert_closed(&mut idle);
    assert!(drained.recv_timeout(Duration::from_secs(20)).unwrap());
}

/// Covers requests that the server has not yet read when shutdown begins, and a request that waits behind an
/// earlier one.
#[test]
fn shutdown_responds_to_requests_that_have_already_arrived() {
    let server = Server::start(ConnectionConfig::default());
    let (mut client, mut second) = (server.client(), server.client());
    let requests = [[kind::ECHO, 1], [kind::DELAYED, 50], [kind::ECHO, 2]];
    for client in [&mut client, &mut second] {
        send(client, &[kind::ECHO, 0]);
        assert_eq!(receive(client), [kind::ECHO, 0]);
    }
    let unblock = server.block(0);
    requests.iter().for_each(|request| send(&mut client, request));
    let drained = server.start_drain(Duration::from_secs(10));
    drop(unblock);
    for request in requests {
        assert_eq!(receive(&mut client), request);
    }
    assert_closed(&mut client);
    assert_closed(&mut second);
    assert!(drained.recv_timeout(Duration::from_secs(20)).unwrap());
    assert_eq!(server.next_close_reason(), "the server is shutting down");
}

/// A client that is never idle does not block shutdown. It gets its responses, and its connection is then
/// closed.
#[test]
fn shutdown_does_not_wait_for_a_client_that_is_never_idle() {
    let server = Server::start(ConnectionConfig::default());
    let mut client = server.client();
    let drained = server.start_drain(Duration::from_secs(30));
    // A request written while the server closes is lost, which cannot be avoided.
    let request = framed(&[kind::ECHO, 7]);
    while client.write_all(&request).is_ok() && client.read_exact(&mut [0; 6]).is_ok() {}
    assert!(drained.recv_timeout(Duration::from_secs(20)).unwrap(), "no connection should have been aborted");
}

#[test]
fn shutdown_aborts_connections_after_the_grace_period() {
    let server = Server::start(ConnectionConfig::default());
    let (mut stuck, mut non_reading) = (server.client(), server.client());
    send(&mut stuck, &[kind::DEFER, 1]);
    // This client never reads, so the server waits on its full socket.
    send(&mut non_reading, &[kind::BIG, 255]);
    server.wait_for_stats("the requests are in flight", |stats| stats.requests == 2);
    let drained = server.start_drain(Duration::from_millis(100));
    assert!(!drained.recv_timeout(Duration::from_secs(20)).unwrap());
    assert_closed(&mut stuck);
}
