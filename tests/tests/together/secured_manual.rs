//! Checks the security page by running its commands, which set up three secured nodes, a user and that user's
//! ACLs from scratch.

use std::process::{Command, Output};
use std::time::Duration;

use chronik_tests::broker::server_binary;
use chronik_tests::documents::Page;
use chronik_tests::process::Process;
use chronik_tests::{lock, paths};

/// Time after which a stopping server is considered hung.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn three_secured_nodes_start_as_the_page_shows() {
    let _machine = lock::machine_shared();
    let _ports = lock::acquire("default-ports");
    let directory = paths::scratch("secured-manual");
    let server = server_binary();
    let server = server.to_str().expect("the path is valid UTF-8");
    let shell = |script: &str| -> Output {
        let mut command = Command::new("sh");
        command.args(["-c", &script.replace("chronik-server", server)]).current_dir(directory.path());
        command.output().expect("sh starts")
    };
    let blocks = Page::load("core/docs/security.md").commands();
    let nodes =
        blocks.iter().find(|block| block[0].contains("security init")).expect("the page shows three nodes");
    assert!(nodes.len() <= 5, "the page must need at most five commands: {nodes:?}");
    let (starts, others): (Vec<&String>, Vec<&String>) = nodes.iter().partition(|line| line.ends_with('&'));
    let [init, health] = others[..] else {
        panic!("expected `security init`, the start commands and a health check: {nodes:?}")
    };
    let created = shell(init);
    assert!(created.status.success(), "{init}: {created:?}");
    let start = |(number, line): (usize, &&String)| {
        let line = format!("exec {}", line.trim_end_matches('&').replace("chronik-server", server));
        let mut command = Command::new("sh");
        command.args(["-c", &line]).current_dir(directory.path());
        let log = directory.path().join(format!("server{number}.log"));
        Process::start("chronik-server", &mut command, &log).expect("the node starts")
    };
    let mut running: Vec<Process> = starts.iter().enumerate().map(start).collect();
    assert_eq!(running.len(), 3);
    let checked = shell(health);
    assert!(checked.status.success() && checked.stdout == b"healthy\n", "{checked:?}");

    let users = blocks.iter().find(|block| block.iter().any(|line| line.contains("user add")));
    let script = format!("set -e\n{}", users.expect("the page shows how to add users").join("\n"));
    let done = shell(&script);
    let output = String::from_utf8_lossy(&done.stdout);
    assert!(done.status.success() && output.contains("User:alice"), "{done:?}");
    running.iter_mut().for_each(|node| node.signal(libc::SIGTERM));
    for node in &mut running {
        let status = node.wait(STOP_TIMEOUT).expect("the node exits");
        assert!(status.success(), "the node exited with {status}");
    }
}
