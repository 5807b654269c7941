//! Runs chronik-bench against a node set up by `chronik-server security init`, with TLS, SCRAM authentication
//! and ACLs. Every mode of the native client must connect using only the administrator's properties file.

use chronik_tests::broker::{bench_binary, server_binary};
use chronik_tests::process::{Process, eventually, free_port};
use chronik_tests::{lock, paths, program};
use serde_json::Value;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

fn bench(directory: &Path, arguments: &str) -> Value {
    let output = directory.join("report.json");
    let mut command = Command::new(bench_binary());
    command.arg("--command-config").arg(directory.join("secured/admin.properties"));
    command.args(["-t", "secured", "-w", "0"]).args(arguments.split_whitespace());
    program::run(&format!("chronik-bench {arguments}"), command.arg("--json-output").arg(&output));
    let text = std::fs::read_to_string(&output).expect("a report");
    assert!(!text.contains("ScramLoginModule"), "{text}");
    serde_json::from_str(&text).expect("the report is JSON")
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn every_native_client_mode_works_with_a_secured_node() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("bench-secured");
    let (secured, port) = (directory.path().join("secured"), free_port());
    let address = |port| format!("localhost:{port}");
    let mut init = Command::new(server_binary());
    init.args(["security", "init", "--kafka", &address(port), "--raft", &address(free_port()), "--dir"]);
    program::run("chronik-server security init", init.arg(&secured));
    let mut start = Command::new(server_binary());
    start.args(["start", "--admin", &address(free_port()), "--config"]).arg(secured.join("node.toml"));
    let log = directory.path().join("server.log");
    let _node = Process::start("chronik-server", &mut start, &log).expect("chronik-server starts");
    eventually("the node listens", Duration::from_secs(20), || TcpStream::connect(address(port)).is_ok());

    // Each run is limited by a message count rather than by time, because one SCRAM authentication can take
    // 250 ms in a debug build on a busy machine.
    for arguments in [
        "-p 3 -c 64 -s 1000 -n 500 -d 60s --validate --topic-config retention.ms=600000",
        "-c 8 -s 100000 -n 40 -d 60s --payload-pattern zeros",
        "-m consume -c 3 -d 60s",
        "-m round-trip -c 16 -n 100 -d 60s --validate",
        "-m end-to-end -c 16 -n 100 -d 60s --validate",
        "-m backlog -c 16 -n 100 -d 60s",
        "-m metadata -c 4 -n 100 -d 60s",
        "-m topics -c 4 -n 20",
        "-m connections -c 20 --rate-limit 100 -n 50 -d 60s",
        "-m handshakes -c 4 -n 8 -d 60s",
        "-m handshakes -c 2 -n 12 -d 60s --resume-sessions --delete-topic-after",
    ] {
        let report = bench(directory.path(), &format!("--client native {arguments}"));
        assert!(report["messages"].as_u64() > Some(0) && report["failures"] == 0, "{arguments}: {report}");
        let tls = &report["tls"];
        assert_eq!(tls["version"], "TLSv1.3", "{arguments}: {report}");
        let resumed = tls["resumed_handshakes"].as_u64();
        match (arguments.contains("handshakes"), arguments.contains("--resume")) {
            (true, true) => assert!(resumed > tls["full_handshakes"].as_u64(), "{tls}"),
            (true, false) => assert_eq!(resumed, Some(0)),
            (false, _) => {}
        }
    }
}
