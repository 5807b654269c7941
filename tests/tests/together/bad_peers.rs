//! Tests with nodes that do not belong to the cluster and with garbage on the Raft port. Each case must
//! result in one clear log line or a closed connection, and must not affect the cluster.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use chronik_tests::broker::{Broker, Options};
use chronik_tests::cluster::Cluster;
use chronik_tests::cluster::view::View;
use chronik_tests::lock;
use chronik_tests::process::{eventually, free_port};
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};

/// Time limit for a rejection to be logged on a busy machine. Rejections are logged immediately, except that
/// a duplicate node id is logged only after the conflict has lasted five seconds.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The magic number of a peer frame, followed by a plausible partial header.
const PARTIAL_FRAME: &[u8] = b"CHRK\x00\x01\x02\x03";

/// Prepares a node outside the cluster, with its own ports and the given id and peer list.
fn prepare_non_member(name: &str, id: i32, peers: &[(i32, String, String)]) -> Broker {
    Broker::prepare(name, non_member_options(id, free_port(), peers))
}

fn non_member_options(id: i32, raft_port: u16, peers: &[(i32, String, String)]) -> Options {
    let raft = format!("127.0.0.1:{raft_port}");
    let mut options = Options::default().argument("--node-id").argument(&id.to_string());
    options = options.argument("--raft").argument(&raft);
    for (peer, kafka, raft) in peers {
        options = options.argument("--peer").argument(&format!("{peer}={kafka},{raft}"));
    }
    if !peers.is_empty() {
        options = options.argument("--peer").argument(&format!("{id}=127.0.0.1:{},{raft}", free_port()));
    }
    options
}

/// Returns the peer list entries for the nodes `ids` of a cluster.
fn peer_entries(cluster: &Cluster, ids: &[i32]) -> Vec<(i32, String, String)> {
    ids.iter().map(|id| (*id, cluster.address(*id), cluster.raft_address(*id))).collect()
}

fn wait_for_line(broker: &Broker, text: &str) -> String {
    eventually(&format!("a line with '{text}'"), TIMEOUT, || broker.log().contains(text));
    let log = broker.log();
    log.lines().find(|line| line.contains(text)).expect("the line is in the server log").to_owned()
}

#[test]
fn nodes_that_do_not_belong_are_rejected_with_one_line_each() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start("bad-peers");
    for expected in ["belongs to cluster", "conflicts with an open connection", "was dialled"] {
        cluster.allow_in_log(expected);
    }

    // A node that belongs to another cluster, in which it is the only member.
    let raft_port = free_port();
    let mut foreign = Broker::prepare("foreign", non_member_options(4, raft_port, &[]));
    foreign.restart();
    let current_cluster_id = || View::fetch(&foreign.address()).ok().and_then(|view| view.cluster_id);
    eventually("the foreign node forms its own cluster", TIMEOUT, || current_cluster_id().is_some());
    let id = current_cluster_id().expect("the foreign node has a cluster id");
    foreign.stop_cleanly();
    let data = foreign.data_dir();
    let options = non_member_options(4, raft_port, &peer_entries(&cluster, &[1, 2, 3])).data_dir(&data);
    let mut foreign_again = Broker::prepare("foreign-again", options);
    foreign_again.spawn();
    let line = wait_for_line(&foreign_again, "belongs to cluster");
    assert!(line.contains(&id) && line.contains("correct the peer list"), "{line}");
    for member in cluster.ids() {
        eventually("each member rejects the foreign node", TIMEOUT, || {
            cluster.log(member).contains("belongs to cluster")
        });
    }
    foreign_again.kill();

    // A second node with id 2 and its own data directory.
    let mut duplicate_id_node = prepare_non_member("double", 2, &peer_entries(&cluster, &[1, 3]));
    duplicate_id_node.spawn();
    let line = wait_for_line(&duplicate_id_node, "conflicts with an open connection");
    assert!(line.contains("give each node its own id"), "{line}");
    duplicate_id_node.kill();

    // A node whose peer list has two addresses swapped.
    let mut swapped = peer_entries(&cluster, &[1, 2, 3]);
    let (one, two) = (swapped[0].2.clone(), swapped[1].2.clone());
    (swapped[0].2, swapped[1].2) = (two, one);
    let mut swapped_peers_node = prepare_non_member("confused", 4, &swapped);
    swapped_peers_node.spawn();
    let line = wait_for_line(&swapped_peers_node, "node 1 was dialled, but node 2 responded");
    assert!(line.contains("correct the address in the peer list"), "{line}");
    swapped_peers_node.kill();

    for rejected_node in [&foreign_again, &duplicate_id_node, &swapped_peers_node] {
        let count =
            rejected_node.log().lines().filter(|line| line.contains("peer connection refused")).count();
        // The bad node may log up to two lines for each of the three members: the member's reason for
        // rejecting the connection, and its own.
        assert!(
            (1..=6).contains(&count),
            "rejections must not be logged repeatedly:\n{}",
            rejected_node.log_tail()
        );
    }
    for id in cluster.ids() {
        let view = cluster.view(id).expect("a response");
        assert!([1, 2, 3].iter().all(|id| view.brokers.contains_key(id)), "{view:?}");
        assert_ne!(cluster.log(id).lines().filter(|line| line.contains("ERROR")).count(), 0);
    }
}

#[test]
fn garbage_on_the_raft_port_does_not_affect_the_cluster() {
    let _machine = lock::machine_shared();
    let cluster = Cluster::start("bad-raft-bytes");
    let address = cluster.raft_address(1);
    let mut random = SmallRng::seed_from_u64(11);
    let mut random_bytes = vec![0; 4096];
    let mut inputs = vec![b"GET / HTTP/1.1\r\n\r\n".to_vec(), vec![0; 64], vec![0xff; 100_000]];
    for length in [1, 63, 64, 65, 4096] {
        random.fill_bytes(&mut random_bytes);
        let mut partial = PARTIAL_FRAME.to_vec();
        partial.extend_from_slice(&random_bytes[..length]);
        inputs.push(partial);
        inputs.push(random_bytes[..length].to_vec());
    }
    let mut streams: Vec<TcpStream> = Vec::new();
    for input in &inputs {
        let mut stream = TcpStream::connect(&address).expect("the port is open");
        // The node may close the connection before everything is sent.
        let _ = stream.write_all(input);
        streams.push(stream);
    }
    for mut stream in streams {
        // Connections that stall halfway are closed after a timeout.
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut rest = Vec::new();
        if stream.read_to_end(&mut rest).is_ok() {
            assert!(rest.is_empty(), "the node sends nothing to an unidentified peer");
        }
    }
    for id in cluster.ids() {
        assert_eq!(cluster.view(id).expect("a response").brokers.len(), 3);
    }
    let warnings =
        cluster.log(1).lines().filter(|line| line.contains("is a client using the raft port?")).count();
    assert_eq!(warnings, 1, "unidentified peers are logged once");
}

#[test]
fn nodes_with_different_peer_lists_log_it_and_form_no_cluster() {
    let _machine = lock::machine_shared();
    let ports = [free_port(), free_port()];
    let raft = |node: usize| format!("127.0.0.1:{}", ports[node - 1]);
    let unused_address = || format!("127.0.0.1:{}", free_port());
    let mut first =
        Broker::prepare("lists-1", non_member_options(1, ports[0], &[(2, unused_address(), raft(2))]));
    let others = [(1, unused_address(), raft(1)), (3, unused_address(), unused_address())];
    let mut second = Broker::prepare("lists-2", non_member_options(2, ports[1], &others));
    first.spawn();
    second.spawn();
    for broker in [&first, &second] {
        let line = wait_for_line(broker, "the peer lists differ");
        assert!(line.contains("give all nodes the same [[peers]]"), "{line}");
        assert!(
            std::net::TcpStream::connect(broker.address()).is_err(),
            "no cluster formed, so clients cannot connect"
        );
    }
}

#[test]
fn node_does_not_start_with_another_nodes_data_or_port() {
    let _machine = lock::machine_shared();
    let raft_port = free_port();
    let mut first = Broker::prepare("owner", non_member_options(1, raft_port, &[]));
    first.restart();
    let mut same_port = Broker::prepare("same-port", non_member_options(2, raft_port, &[]));
    same_port.spawn();
    let (status, output) = same_port.wait_for_failed_start(TIMEOUT);
    assert!(!status.success());
    let line = format!("listener raft: 127.0.0.1:{raft_port} is in use by another process");
    assert_eq!(output.lines().filter(|output| output.contains(&line)).count(), 1, "{output}");
    first.stop_cleanly();
    let options = non_member_options(2, free_port(), &[]).data_dir(&first.data_dir());
    let mut conflicting_node = Broker::prepare("thief", options);
    conflicting_node.spawn();
    let (status, output) = conflicting_node.wait_for_failed_start(TIMEOUT);
    assert!(!status.success());
    let line = "belongs to node 1, this is node 2";
    assert_eq!(output.lines().filter(|output| output.contains(line)).count(), 1, "{output}");
    first.restart();
}
