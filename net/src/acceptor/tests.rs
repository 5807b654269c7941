//! Tests of ports, connection limits, round-robin distribution, and running out of file descriptors (in a
//! child process with a lowered limit).

use std::io::Read;
use std::net::TcpStream;
use std::time::Instant;

use socket2::{Domain, Type};

use super::*;
use crate::rt::mailbox::{Unbound, mailbox};
use crate::test_process::in_child;

fn loopback_config(port: u16) -> ListenerConfig {
    ListenerConfig { name: "PLAINTEXT".to_owned(), address: SocketAddr::from(([127, 0, 0, 1], port)) }
}

/// Returns one of a hundred ports below Linux's ephemeral port range. The kernel cannot assign it to another test while this
/// one leaves it unbound between two steps.
fn rebindable_port(first: u16) -> u16 {
    (first..first + 100).find(|port| bind(&loopback_config(*port)).is_ok()).expect("a free port")
}

fn mailboxes(count: usize) -> (Vec<Sender<Accepted>>, Vec<Unbound<Accepted>>) {
    (0..count).map(|_| mailbox(1_024).unwrap()).unzip()
}

fn recv_accepted(inbox: &Unbound<Accepted>) -> Accepted {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        if let Some(accepted) = inbox.try_recv() {
            return accepted;
        }
        assert!(Instant::now() < deadline, "no connection was handed over");
        thread::sleep(Duration::from_millis(1));
    }
}

fn is_closed(mut client: TcpStream) -> bool {
    client.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    matches!(client.read(&mut [0; 1]), Ok(0))
}

#[test]
fn distributes_sockets_round_robin_with_their_listener_name() {
    if !in_child() {
        return;
    }
    let first = bind(&loopback_config(rebindable_port(30_000))).unwrap();
    let second = bind(&ListenerConfig { name: "INTERNAL".to_owned(), ..loopback_config(0) }).unwrap();
    let (addresses, (senders, shards)) = ([first.address(), second.address()], mailboxes(2));
    let mut acceptor = Acceptor::start(vec![first, second], senders, ConnectionLimits::default()).unwrap();
    let mut clients = Vec::new();
    for round in 0..4 {
        clients.push(TcpStream::connect(addresses[round % 2]).unwrap());
        let accepted = recv_accepted(&shards[round % 2]);
        assert_eq!(accepted.id, round as u64 + 1);
        assert_eq!(&*accepted.listener, ["PLAINTEXT", "INTERNAL"][round % 2]);
        assert_eq!(accepted.local, addresses[round % 2]);
        assert_eq!(accepted.peer, clients[round].local_addr().unwrap());
        assert!(SockRef::from(&accepted.socket).tcp_nodelay().unwrap());
        assert_eq!(acceptor.open_connections(), 1);
    }
    acceptor.stop();
    assert!(TcpStream::connect(addresses[0]).is_err(), "the port is still open after stop");
    bind(&loopback_config(addresses[0].port())).unwrap();
}

#[test]
fn limits_close_excess_connections_and_release_slots() {
    for limits in [
        ConnectionLimits { total: 2, ..ConnectionLimits::default() },
        ConnectionLimits { per_ip: 2, ..ConnectionLimits::default() },
        ConnectionLimits { by_open_files: 2, ..ConnectionLimits::default() },
        ConnectionLimits { by_memory: 2, ..ConnectionLimits::default() },
    ] {
        let listener = bind(&loopback_config(0)).unwrap();
        let (address, (senders, shards)) = (listener.address(), mailboxes(1));
        let acceptor = Acceptor::start(vec![listener], senders, limits).unwrap();
        let _clients = [TcpStream::connect(address).unwrap(), TcpStream::connect(address).unwrap()];
        let first = recv_accepted(&shards[0]);
        let _second = recv_accepted(&shards[0]);
        assert!(is_closed(TcpStream::connect(address).unwrap()));
        assert_eq!(acceptor.stats().refused.load(Ordering::Relaxed), 1);
        drop(first);
        let _third = TcpStream::connect(address).unwrap();
        recv_accepted(&shards[0]);
    }
}

/// Pauses the `PLAINTEXT` listener, and throttles the first client that reaches another listener.
struct TestRateLimiter {
    has_seen_client: bool,
}

impl ConnectionRateLimiter for TestRateLimiter {
    fn rest_ms(&mut self, listener: &str, _: u64) -> u64 {
        if listener == "PLAINTEXT" { 3_600_000 } else { 0 }
    }

    fn hold_ms(&mut self, _: &str, _: IpAddr, _: u64) -> u64 {
        if std::mem::replace(&mut self.has_seen_client, true) { 0 } else { 50 }
    }
}

#[test]
fn paused_listener_and_throttled_client_do_not_block_others() {
    let paused = bind(&loopback_config(0)).unwrap();
    let open = bind(&ListenerConfig { name: "INTERNAL".to_owned(), ..loopback_config(0) }).unwrap();
    let (addresses, (senders, shards)) = ([paused.address(), open.address()], mailboxes(1));
    let rate_limiter = Box::new(TestRateLimiter { has_seen_client: false });
    let limits = ConnectionLimits::default();
    let listeners = vec![paused, open];
    let acceptor =
        Acceptor::start_with_rate_limiter(listeners, senders, limits, rate_limiter, Arc::default()).unwrap();
    let _backlogged_clients: Vec<_> = (0..10).map(|_| TcpStream::connect(addresses[0]).unwrap()).collect();
    let started_at = Instant::now();
    let throttled_client = TcpStream::connect(addresses[1]).unwrap();
    let _accepted_client = TcpStream::connect(addresses[1]).unwrap();
    assert_eq!(&*recv_accepted(&shards[0]).listener, "INTERNAL");
    assert!(is_closed(throttled_client));
    // The acceptor's clock is rounded down to milliseconds.
    assert!(started_at.elapsed() >= Duration::from_millis(49));
    assert!(shards[0].try_recv().is_none());
    assert_eq!(acceptor.stats().refused.load(Ordering::Relaxed), 1);
}

#[test]
fn a_port_in_use_is_rejected_in_one_line() {
    let listener = bind(&loopback_config(0)).unwrap();
    let error = bind(&loopback_config(listener.address().port())).unwrap_err();
    assert!(matches!(error, BindError::InUse { .. }), "{error}");
    let message = error.to_string();
    assert!(message.contains(&listener.address().to_string()) && !message.contains('\n'), "{message}");
}

/// While the server is not ready, clients are refused and no other process can bind its port. This holds both
/// for an unused port and for one with lingering sockets from the previous run.
#[test]
fn a_reserved_port_refuses_clients_and_is_held_until_it_opens() {
    if !in_child() {
        return;
    }
    let port = rebindable_port(30_100);
    for _ in 0..2 {
        let reserved = reserve(&loopback_config(port)).unwrap();
        let address = reserved.address();
        let rejected = TcpStream::connect(address).unwrap_err();
        assert_eq!(rejected.kind(), io::ErrorKind::ConnectionRefused);
        assert!(matches!(reserve(&loopback_config(port)), Err(BindError::InUse { .. })));
        assert!(matches!(bind(&loopback_config(port)), Err(BindError::InUse { .. })));
        assert!(
            std::net::TcpListener::bind(address).is_err(),
            "the port cannot be bound with SO_REUSEADDR either"
        );
        let listener = reserved.listen().unwrap();
        let client = TcpStream::connect(address).unwrap();
        assert!(matches!(reserve(&loopback_config(port)), Err(BindError::InUse { .. })));
        // The side that closes first keeps the lingering socket.
        drop(listener.socket.accept().unwrap());
        assert!(is_closed(client));
    }
}

#[test]
fn an_address_of_another_machine_is_rejected() {
    let config = ListenerConfig { address: "192.0.2.1:0".parse().unwrap(), ..loopback_config(0) };
    assert!(matches!(bind(&config), Err(BindError::NotHere { .. })));
}

#[test]
fn ipv6_listens_for_both_families() {
    let config = ListenerConfig { address: "[::]:0".parse().unwrap(), ..loopback_config(0) };
    let listener = match bind(&config) {
        Ok(listener) => listener,
        // A machine without IPv6 has nothing to test.
        Err(BindError::Other { .. } | BindError::NotHere { .. }) => return,
        Err(error) => panic!("{error}"),
    };
    let port = listener.address().port();
    let (senders, shards) = mailboxes(1);
    let _acceptor = Acceptor::start(vec![listener], senders, ConnectionLimits::default()).unwrap();
    let _client = TcpStream::connect(("127.0.0.1", port)).unwrap();
    recv_accepted(&shards[0]);
}

/// Runs in a child process, because the file descriptor limit is per process.
#[test]
fn acceptor_recovers_from_file_descriptor_exhaustion() {
    if !in_child() {
        return;
    }
    let listener = bind(&loopback_config(0)).unwrap();
    let (address, (senders, shards)) = (listener.address(), mailboxes(1));
    let _acceptor = Acceptor::start(vec![listener], senders, ConnectionLimits::default()).unwrap();
    let client = TcpStream::connect(address).unwrap();
    let open = recv_accepted(&shards[0]);
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let before = getrlimit(Resource::Nofile);
    // Create the client's socket first, then lower the limit so that no descriptor is left for the accepted
    // socket.
    let waiting = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    let next = rustix::io::dup(&waiting).unwrap();
    let lowest_free = std::os::fd::AsRawFd::as_raw_fd(&next) as u64;
    drop(next);
    setrlimit(Resource::Nofile, Rlimit { current: Some(lowest_free), maximum: before.maximum }).unwrap();
    waiting.connect(&address.into()).unwrap();
    thread::sleep(BACK_OFF * 3);
    assert!(
        shards[0].try_recv().is_none(),
        "a connection was accepted although no file descriptor was available"
    );
    setrlimit(Resource::Nofile, before).unwrap();
    recv_accepted(&shards[0]);
    drop((client, open));
}
