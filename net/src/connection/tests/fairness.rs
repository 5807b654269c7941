//! A connection regularly yields to the other tasks of its shard, however much its client sends or receives.

use super::*;
use crate::connection::send_limit::{LARGE_STEP_BYTES, SMALL_STEP_BYTES};
use crate::rt::executor::yield_now;
use crate::rt::transport::BYTES_PER_YIELD;

const TOTAL_BYTES: usize = 64 << 20;

/// Waits until all bytes have arrived. Returns the largest number of bytes that the shard received between
/// two runs of this task.
pub(super) async fn max_bytes_between_yields(stats: impl Fn() -> ConnectionStats) -> usize {
    let (mut received, mut longest) = (0, 0);
    while received < TOTAL_BYTES {
        yield_now().await;
        let total_received = stats().received_bytes as usize;
        (received, longest) = (total_received, longest.max(total_received - received));
    }
    longest
}

#[test]
fn other_tasks_run_while_frames_of_any_length_keep_arriving() {
    for length in [4 << 10, 1 << 20, TOTAL_BYTES] {
        let server = Server::start(ConnectionConfig::default());
        let (reply, longest) = mpsc::channel();
        server.commands[0].try_send(Command::MaxBytesBetweenYields(reply)).ok().unwrap();
        server.wait_until("the shard has started measuring", || server.has_received_commands(0));
        let mut client = server.client();
        client.write_all(&framed(&vec![kind::NO_REPLY; length]).repeat(TOTAL_BYTES / length)).unwrap();
        let longest = longest.recv_timeout(Duration::from_secs(60)).unwrap();
        // A task yields only after the receive that reaches its limit, and the order of the two tasks may
        // change.
        assert!(
            longest < 4 * BYTES_PER_YIELD,
            "{longest} bytes were received without yielding, in frames of {length} bytes"
        );
    }
}

#[test]
fn only_a_pipelined_request_makes_other_connections_send_in_small_steps() {
    let server = Server::start(ConnectionConfig::default());
    let call = |request: &[u8], response: &[u8]| {
        let (mut client, mut received) = (server.client(), vec![0; 4 + response.len()]);
        client.write_all(&framed(request)).unwrap();
        client.read_exact(&mut received).unwrap();
        assert_eq!(received, framed(response));
    };
    let query = [&[kind::STEP][..], &crate::rt::clock::monotonic_ms().to_be_bytes()].concat();
    for (request, step_bytes) in [(kind::ECHO, LARGE_STEP_BYTES), (kind::RELEASE, SMALL_STEP_BYTES)] {
        call(&[request], &[request]);
        call(&query, &step_bytes.to_be_bytes());
    }
}
