//! Measures the cost of a connection: round-trip time and CPU time per request, through the acceptor, the
//! connection and an echo service on one shard.
//!
//! ```text
//! cargo run --release -p chronik-net --example echo
//! ```
#![allow(clippy::print_stdout)]

use std::io::{Read, Write};
use std::net::TcpStream;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use chronik_net::acceptor::{Acceptor, ConnectionLimits, ListenerConfig, bind};
use chronik_net::connection::{
    Call, CloseReason, ConnectionConfig, ConnectionInfo, Connections, Outcome, Service, Slot,
};
use chronik_net::rt::clock;
use chronik_net::rt::executor::{ShardsConfig, run_shards};
use chronik_net::rt::mailbox::mailbox;
use futures_lite::future::or;

/// Responds to each request with its first bytes, preceded by their length.
struct Echo;

impl Service for Echo {
    type Connection = ();

    fn connected(&self, _: &ConnectionInfo) {}

    fn pipelines(&self, _connection: &Self::Connection, frame: &[u8]) -> bool {
        frame[0] == 1
    }

    fn call(&self, (): &mut (), frame: BytesMut, _: &Slot) -> Call {
        let mut response = Vec::with_capacity(36);
        let body = &frame[..frame.len().min(32)];
        response.extend_from_slice(&(body.len() as u32).to_be_bytes());
        response.extend_from_slice(body);
        Call::Done(Outcome::Reply(bytes::Bytes::from(response).into()))
    }

    fn closed(&self, (): (), _: &CloseReason) {}
}

/// Runs one measurement: `requests` requests of `bytes` bytes each, with `in_flight` requests in flight.
fn measure(
    client: &mut TcpStream,
    cpu_ns: &dyn Fn() -> u64,
    requests: usize,
    bytes: usize,
    in_flight: usize,
) {
    let mut request = (bytes as u32).to_be_bytes().to_vec();
    request.resize(4 + bytes, 1);
    let mut burst = request.repeat(in_flight);
    let mut responses = vec![0; in_flight * (4 + bytes.min(32))];
    let rounds = requests / in_flight;
    let before_ns = cpu_ns();
    let start = Instant::now();
    for _ in 0..rounds {
        client.write_all(&burst).expect("the server reads");
        client.read_exact(&mut responses).expect("the server answers");
    }
    let elapsed = start.elapsed();
    let request_count = (rounds * in_flight) as f64;
    let cpu_us = (cpu_ns() - before_ns) as f64 / 1e3;
    burst.clear();
    println!(
        "{bytes:>8} bytes, {in_flight:>4} in flight: {:>8.2} us per round, {:>8.3} us of shard CPU per \
         request, {:>8.1} MB/s, {:.3} s of CPU per GB",
        elapsed.as_secs_f64() * 1e6 / rounds as f64,
        cpu_us / request_count,
        request_count * bytes as f64 / elapsed.as_secs_f64() / 1e6,
        cpu_us / 1e6 / (request_count * bytes as f64 / 1e9)
    );
}

fn main() {
    let address = ([127, 0, 0, 1], 0).into();
    let listener = bind(&ListenerConfig { name: "ECHO".to_owned(), address }).expect("a free port");
    let address = listener.address();
    let (accepted_sender, inbox) = mailbox(64).expect("an eventfd");
    let (cpu_queries, cpu_query_inbox) = mailbox::<std::sync::mpsc::Sender<u64>>(4).expect("an eventfd");
    let shard_params = vec![(inbox, cpu_query_inbox)];
    let _shards = run_shards(&ShardsConfig::new(1), shard_params, |_, (inbox, cpu_queries)| async move {
        let connections = Connections::new(Rc::new(Echo), ConnectionConfig::default());
        let mut cpu_queries = cpu_queries.bind().expect("a descriptor");
        let responding = async {
            loop {
                let reply = cpu_queries.recv().await;
                let _ = reply.send(clock::thread_cpu_ns());
            }
        };
        or(connections.serve(inbox.bind().expect("a descriptor")), responding).await
    })
    .expect("a shard");
    let _acceptor = Acceptor::start(vec![listener], vec![accepted_sender], ConnectionLimits::default())
        .expect("a thread");
    let cpu_ns = || {
        let (sender, receiver) = std::sync::mpsc::channel();
        cpu_queries.try_send(sender).expect("room");
        receiver.recv_timeout(Duration::from_secs(5)).expect("the shard answers")
    };
    let mut client = TcpStream::connect(address).expect("a connection");
    client.set_nodelay(true).expect("a socket option");
    measure(&mut client, &cpu_ns, 2_000, 256, 1);
    for (requests, bytes, in_flight) in [
        (100_000, 128, 1),
        (2_000_000, 256, 128),
        (100_000, 16 << 10, 1),
        (4_000, 1 << 20, 1),
        (100, 50 << 20, 1),
    ] {
        measure(&mut client, &cpu_ns, requests, bytes, in_flight);
    }
    std::process::exit(0);
}
