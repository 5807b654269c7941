//! The setting `cores`, with two nodes on one machine.

use chronik_net::rt::executor::available_cpus;
use chronik_tests::broker::{Broker, Options};

#[test]
fn nodes_that_list_the_same_core_both_start_and_one_warns() {
    let flag = format!("--cores={}", available_cpus()[0]);
    let nodes = ["cores-first", "cores-second"]
        .map(|name| Broker::start_with(name, Options::default().shards(1).argument(&flag)));
    // The node of another test may hold the core, so the warning can come from either.
    let logs = nodes.each_ref().map(Broker::log).concat();
    assert!(logs.contains("another node on this machine has pinned its shards to these cores"), "{logs}");
}
