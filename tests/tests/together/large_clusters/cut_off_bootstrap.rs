//! Commands believe neither a bootstrap node that is cut off, nor Metadata that names a leader which has stepped down.

use super::*;

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn commands_switch_from_a_bootstrap_node_that_is_cut_off() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("cut-off-bootstrap", Options::five_nodes().with_proxies());
    cluster.create_on_nodes("t", &[&[2]], &[]);
    cluster.create_on_nodes("deleted", &[&[2]], &[]);
    cluster.network_faults().isolate(1, &[2, 3, 4, 5]);
    // On a busy machine, the other nodes may lose their controller for a moment. The command then says so.
    let run = |cluster: &Cluster, node: i32, line: &str| {
        let deadline = std::time::Instant::now() + FORMATION_TIMEOUT;
        loop {
            let mut command = Command::new(server_binary());
            command.args(line.split(' ')).args(["--bootstrap", &cluster.address(node)]);
            let output = command.output().unwrap();
            let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            let is_repeatable = !line.starts_with("topic create") && !line.starts_with("topic delete");
            if !is_repeatable || !text.contains("may be outdated") {
                assert!(output.status.success(), "{line}: {text}");
                return text;
            }
            assert!(
                std::time::Instant::now() < deadline,
                "timed out after {FORMATION_TIMEOUT:?}: {line}: {text}"
            );
        }
    };
    cluster.wait("node 1 is fenced", FORMATION_TIMEOUT, |cluster| {
        cluster.view(2).is_some_and(|view| view.brokers.len() == 4)
    });
    for line in ["topic alter t --replicas 4", "topic create added --replicas 4", "topic delete deleted"] {
        run(&cluster, 2, line);
    }
    run(&cluster, 1, "consume added --until-end");
    let topics = run(&cluster, 1, "topic list");
    assert!(topics.contains("added") && !topics.contains("deleted"), "{topics}");
    let scrub = run(&cluster, 1, "topic scrub t");
    assert!(scrub.contains("in 4 replica(s)"), "{scrub}");
    let status = run(&cluster, 1, "cluster status");
    assert!(status.contains("nodes 5 (4 up)"), "{status}");
    // Node 1 still believes that the topic has one replica.
    run(&cluster, 1, "topic alter t --replicas 1");
    let scrub = run(&cluster, 2, "topic scrub t");
    assert!(scrub.contains("in 1 replica(s)"), "{scrub}");
    cluster.network_faults().heal();
    cluster.wait_healthy(FORMATION_TIMEOUT);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn commands_do_not_name_a_leader_that_has_stepped_down() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("former-leader", Options::five_nodes().with_proxies());
    cluster.create_on_nodes("t", &[&[2, 3]], &[]);
    cluster.run_command("cluster move-leader t 0 2");
    cluster.network_faults().isolate(2, &[3]);
    cluster.wait("the partition is listed as offline", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("topic list").1.contains("1 without a leader")
    });
    let started = std::time::Instant::now();
    let (code, output) = cluster.try_command("cluster move-leader t 0 2 --timeout 2");
    assert!(code == Some(1) && output.contains("timed out"), "{output}");
    assert!(started.elapsed() < Duration::from_secs(15), "the command has overrun its timeout");
    cluster.network_faults().heal();
    cluster.run_command("cluster move-leader t 0 2");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn commands_do_not_name_a_leader_that_has_restarted_with_a_corrupt_replica() {
    let _machine = lock::machine_shared();
    let mut cluster = start("corrupt-leader");
    cluster.allow_in_log("t-0");
    fill_segments(&mut cluster, &[2]);
    cluster.stop(2);
    fs::remove_file(cluster.data_dir(2).join(format!("data/t-0/{:020}.log", 2))).unwrap();
    cluster.spawn(2);
    cluster.wait("the partition is listed as offline", FORMATION_TIMEOUT, |cluster| {
        let status = cluster.try_command("cluster status").1;
        status.contains("(5 up)") && status.contains("(1 offline")
    });
    let (code, output) = cluster.try_command("cluster move-leader t 0 2 --timeout 2");
    assert!(code == Some(1) && output.contains("timed out"), "{output}");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_silent_bootstrap_address_delays_no_command() {
    let _machine = lock::machine_shared();
    let cluster = Cluster::start_with("silent-bootstrap", Options::default().shards(&[1]));
    let silent = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let [first, second] = silent.each_ref().map(|listener| listener.local_addr().unwrap());
    let bootstrap = format!("{first},{second},{}", cluster.address(1));
    for arguments in [
        "topic create t --replicas 1",
        "topic describe t",
        "cluster status",
        "group list",
        "cluster rebalance",
    ] {
        let started = std::time::Instant::now();
        let mut command = Command::new(server_binary());
        program::run(arguments, command.args(arguments.split(' ')).args(["--bootstrap", &bootstrap]));
        // A client waits 35 s for a response.
        assert!(started.elapsed() < Duration::from_secs(30), "{arguments}");
    }
}
