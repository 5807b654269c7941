//! Checks the README and the operations page by running their commands as written.

use std::process::Command;
use std::time::Duration;

use chronik_tests::broker::server_binary;
use chronik_tests::documents::Page;
use chronik_tests::process::{Process, eventually};
use chronik_tests::program::run;
use chronik_tests::toolchain::Toolchain;
use chronik_tests::{lock, paths};

/// Time limit for three nodes to form a cluster on a busy machine.
/// Time after which a stopping server is considered hung.
const STOP_TIMEOUT: Duration = Duration::from_secs(40);
/// Maximum length of the README, so that it fits on two screens.
const LINES_MAX: usize = 90;
/// The server's path as the manual shows it.
const DOCUMENTED_SERVER_PATH: &str = "target/release/chronik-server";

/// Rewrites a command line to use this build's server and this repository's files.
fn with_local_server(line: &str) -> String {
    let server = server_binary();
    let deployed = format!("{}/core/deploy", paths::repository().display());
    line.replace(DOCUMENTED_SERVER_PATH, server.to_str().expect("the path is valid UTF-8"))
        .replace("core/deploy", &deployed)
}

#[test]
fn readme_is_short_and_begins_with_how_to_run_the_broker() {
    let readme = Page::load("README.md");
    assert!(readme.text.lines().count() < LINES_MAX, "the README has {} lines", readme.text.lines().count());
    let blocks = readme.commands();
    assert_eq!(blocks[0], ["cargo run --release --bin chronik-server"]);
    let test = "cargo test --workspace --locked";
    assert!(blocks.contains(&vec![test.to_owned()]), "the README must show how to run the tests");
    let ci_script =
        std::fs::read_to_string(paths::repository().join(".ci/run")).expect(".ci/run can be read");
    assert!(ci_script.contains(test), ".ci/run runs the README's test command");
    assert!(blocks.contains(&vec!["tests/run-ignored".to_owned()]), "it shows how to run the ignored tests");
    assert!(ci_script.contains(" tests/run-ignored --yes\n"), ".ci/run --all runs the ignored tests");
    // The program that bench/compare starts is tested by tests/tests/exclusive/bench_compare.rs.
    let compare = std::fs::read_to_string(paths::repository().join("bench/compare"))
        .expect("bench/compare can be read");
    assert!(compare.contains("-p chronik-tests --bin compare"), "{compare}");
}

#[test]
#[ignore = "needs kcat and curl: run tests/run-ignored"]
fn a_broker_with_nothing_configured_serves_what_the_pages_show() {
    if !Toolchain::Kcat.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let _ports = lock::acquire("default-ports");
    let directory = paths::scratch("readme");
    let log = directory.path().join("server.log");
    let mut command = Command::new(server_binary());
    command.current_dir(directory.path());
    let mut server = Process::start("chronik-server", &mut command, &log).expect("the broker starts");
    let is_listening = || std::net::TcpStream::connect("127.0.0.1:9092").is_ok();
    eventually("127.0.0.1:9092 answers", Duration::from_secs(20), is_listening);

    let shell = |line: &String| run(line, Command::new("sh").args(["-c", &with_local_server(line)]));
    let first: Vec<String> = Page::load("README.md").commands()[1].iter().map(shell).collect();
    assert_eq!(first.last().and_then(|output| output.lines().last()), Some("1000"), "{first:?}");
    let pages = Page::load("core/docs/works-with.md").commands();
    let kcat = pages.iter().find(|block| block[0].starts_with("kcat")).expect("the page shows kcat");
    let outputs: Vec<String> = kcat.iter().map(shell).collect();
    assert!(outputs[0].contains("broker 1 at 127.0.0.1:9092"), "{}", outputs[0]);
    assert_eq!(outputs[2].trim(), "1000");

    let monitoring = Page::load("core/docs/monitoring.md");
    let admin_endpoint = Page::load("core/docs/admin-endpoint.md");
    let get = |url: &str| run(url, Command::new("curl").args(["--fail", "--silent", "--show-error", url]));
    let urls = admin_endpoint.rows_after("# Admin endpoint");
    assert_eq!(urls.len(), 11);
    let responses: Vec<String> = urls.iter().map(|row| get(row[0].trim_matches('`'))).collect();
    let types = responses[0].lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    for (series, kind) in types {
        assert!(
            monitoring.text.contains(&format!("| `{series}` | {kind} |")),
            "the page does not list the {kind} {series}"
        );
    }
    assert!(
        directory.path().join("chronik-data/meta.properties").exists(),
        "the default data directory must be ./chronik-data"
    );
    server.signal(libc::SIGINT);
    let status = server.wait(STOP_TIMEOUT).expect("the server exits after SIGINT");
    assert!(status.success(), "the server exited with {status}");
}

#[test]
fn three_nodes_start_and_are_inspected_as_the_page_shows() {
    let _machine = lock::machine_shared();
    let _ports = lock::acquire("default-ports");
    let directory = paths::scratch("readme-three");
    let blocks = Page::load("core/docs/operations.md").commands();
    let starts = blocks.iter().find(|block| block.len() == 4 && block[1].starts_with(DOCUMENTED_SERVER_PATH));
    let starts = &starts.expect("the page shows three nodes")[1..];
    let start = |(number, line): (usize, &String)| {
        let line = format!("exec {}", with_local_server(line.trim_end_matches('&')));
        let mut command = Command::new("sh");
        command.args(["-c", &line]).current_dir(directory.path());
        let log = directory.path().join(format!("server{number}.log"));
        Process::start("chronik-server", &mut command, &log).expect("the node starts")
    };
    let mut nodes: Vec<Process> = starts.iter().enumerate().map(start).collect();
    let inspect_commands = blocks
        .iter()
        .find(|block| block[0].contains("cluster health"))
        .expect("the page shows `cluster health`");
    let run_line =
        |line: &str| Command::new("sh").args(["-c", &with_local_server(line)]).output().expect("sh starts");
    let outputs: Vec<String> = inspect_commands
        .iter()
        .map(|line| String::from_utf8_lossy(&run_line(line).stdout).into_owned())
        .collect();
    assert_eq!(outputs[0], "healthy\n");
    assert!(outputs[1].contains("nodes 3 (3 up)"), "{}", outputs[1]);
    for node in 1..=3 {
        assert!(directory.path().join(format!("chronik-data/node{node}/meta.properties")).exists());
    }
    nodes.iter_mut().for_each(|node| node.signal(libc::SIGTERM));
    for node in &mut nodes {
        let status = node.wait(STOP_TIMEOUT).expect("the node exits");
        assert!(status.success(), "the node exited with {status}");
    }
}
