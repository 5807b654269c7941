//! Runs three nodes in separate network namespaces, to test CPU balance across shards and leader stability
//! between regions.
//!
//! Both tests measure for minutes and need root and a release build, so they run only with `--ignored`.

use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use chronik_tests::broker::{bench_binary, server_binary};
use chronik_tests::http::series;
use chronik_tests::process::{Process, eventually};
use chronik_tests::program::run;
use chronik_tests::{lock, paths, report};

const TIMEOUT: Duration = Duration::from_secs(90);
const BOOTSTRAP: &str = "10.77.0.1:9092,10.77.0.2:9092,10.77.0.3:9092";

/// Namespaces 1 to 3 for the nodes, joined by a bridge in namespace 0.
struct Network {
    directory: tempfile::TempDir,
    flags: &'static str,
    nodes: Vec<Process>,
    relays: Vec<Process>,
}

fn namespace(number: usize) -> String {
    format!("chronik-{}-{number}", std::process::id())
}

/// Builds a command that runs in a namespace. `line` must not contain quotes.
fn namespace_command(number: usize, line: &str) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", &namespace(number)]).args(line.split_whitespace());
    command
}

fn run_in_namespace(number: usize, lines: &str) -> String {
    lines.split(';').map(|line| run(line, &mut namespace_command(number, line))).collect()
}

fn admin_get(id: usize, path: &str) -> Option<String> {
    let output =
        namespace_command(id, &format!("curl -sf 127.0.0.1:9644{path}")).output().expect("curl starts");
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the values of a metric on all nodes.
fn metric_on_all_nodes(prefix: &str) -> Vec<f64> {
    (1..=3).flat_map(|id| series(&admin_get(id, "/metrics").expect("the node responds"), prefix)).collect()
}

impl Network {
    /// Starts the nodes with `flags` and creates a topic with 48 partitions. `delay_ms` is the one-way
    /// network delay between two nodes.
    fn start(flags: &'static str, delay_ms: u32) -> Self {
        let mut network =
            Self { directory: paths::scratch("namespaces"), flags, nodes: Vec::new(), relays: Vec::new() };
        (0..=3).for_each(|number| {
            drop(run("ip netns add", Command::new("ip").args(["netns", "add", &namespace(number)])))
        });
        run_in_namespace(0, "ip link add hub up type bridge");
        for id in 1..=3 {
            run_in_namespace(
                0,
                &format!("ip link add v{id} up type veth peer name eth0 netns {}", namespace(id)),
            );
            run_in_namespace(
                id,
                &format!("ip link set lo up; ip addr add 10.77.0.{id}/24 dev eth0; ip link set eth0 up"),
            );
            match delay_ms {
                0 => drop(run_in_namespace(0, &format!("ip link set v{id} master hub"))),
                _ => network.connect_with_delay(id, delay_ms / 2),
            }
        }
        network.nodes = (1..=3).map(|id| network.start_node(id)).collect();
        (1..=3).for_each(|id| {
            eventually("the node is ready", TIMEOUT, || admin_get(id, "/health/ready").is_some())
        });
        run_in_namespace(
            1,
            &format!("{} topic create t --partitions 48 -b {BOOTSTRAP}", server_binary().display()),
        );
        network
    }

    /// Connects a node to the bridge through vde2's `wirefilter`, which delays packets without needing netem
    /// in the kernel.
    fn connect_with_delay(&mut self, id: usize, delay_ms: u32) {
        run_in_namespace(id, "ethtool -K eth0 tx off tso off gso off");
        run_in_namespace(0, &format!("ip link add b{id} up type bridge; ip link set v{id} master b{id}"));
        for (tap, bridge) in [(format!("near{id}"), format!("b{id}")), (format!("far{id}"), "hub".to_owned())]
        {
            run_in_namespace(
                0,
                &format!("ip tuntap add {tap} mode tap; ip link set {tap} up master {bridge}"),
            );
        }
        let socket = self.directory.path().join(format!("s{id}"));
        let path = socket.display();
        for line in [
            format!("vde_switch --hub --tap near{id} --sock {path}"),
            format!("wirefilter -v {path}:tap://far{id} -d {delay_ms}"),
        ] {
            // Both programs exit when their standard input closes.
            let relay = Process::spawn(
                &line,
                namespace_command(0, &line).stdin(Stdio::piped()).stdout(Stdio::null()),
            );
            self.relays.push(relay.expect("vde2 is installed"));
            eventually("the switch listens", TIMEOUT, || socket.join("ctl").exists());
        }
    }

    fn spawn(&self, id: usize, name: &str, line: &str) -> Process {
        Process::start(name, &mut namespace_command(id, line), &self.directory.path().join(name))
            .expect("the process starts")
    }

    fn start_node(&self, id: usize) -> Process {
        let peers =
            [1, 2, 3].map(|peer| format!("--peer {peer}=10.77.0.{peer}:9092,10.77.0.{peer}:5001")).join(" ");
        let (server, data) = (server_binary(), self.directory.path().join(format!("data{id}")));
        let node_flags = format!("--node-id {id} --kafka 10.77.0.{id}:9092 --raft 10.77.0.{id}:5001");
        let line = format!(
            "{} start {node_flags} --data-dir {} {peers} {}",
            server.display(),
            data.display(),
            self.flags
        );
        self.spawn(id, &format!("node{id}.log"), &line)
    }

    fn start_load(&self, rate: u32, seconds: u32) -> Process {
        let load = format!(
            "-t t -p 48 --client native --clients 4 -s 256 -c 2000 --rate-limit {rate} -w 0s -d {seconds}s"
        );
        self.spawn(1, "load.log", &format!("{} -b {BOOTSTRAP} {load}", bench_binary().display()))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.nodes.iter_mut().chain(&mut self.relays).for_each(Process::kill);
        (0..=3)
            .for_each(|number| drop(Command::new("ip").args(["netns", "del", &namespace(number)]).status()));
    }
}

fn assert_cpu_balanced(when: &str, seconds: u64) {
    let before = metric_on_all_nodes("chronik_shard_busy_seconds_total");
    sleep(Duration::from_secs(seconds));
    let mut used: Vec<f64> = metric_on_all_nodes("chronik_shard_busy_seconds_total")
        .iter()
        .zip(before)
        .map(|(after, before)| after - before)
        .collect();
    used.sort_by(f64::total_cmp);
    let ratio = used[11] / used[0];
    report(&format!("{when}: the busiest shard used {ratio:.2} times the CPU of the least busy: {used:.2?}"));
    assert!(used[0] > 0.05 && ratio <= 1.5);
}

#[test]
#[ignore = "measures CPU time; needs root and a release build"]
fn on_demand_twelve_shards_share_the_load_at_once_and_after_a_rolling_restart() {
    let _machine = lock::machine_exclusive();
    let mut network = Network::start("--shards 4", 0);
    let _load = network.start_load(20_000, 120);
    sleep(Duration::from_secs(1));
    assert_cpu_balanced("in the first seconds", 5);
    for id in 1..=3 {
        network.nodes[id - 1].signal(libc::SIGTERM);
        assert!(network.nodes[id - 1].wait(TIMEOUT).is_some_and(|status| status.success()));
        network.nodes[id - 1] = network.start_node(id);
        eventually("the node is ready", TIMEOUT, || admin_get(id, "/health/ready").is_some());
    }
    sleep(Duration::from_secs(20));
    assert_cpu_balanced("20 s after a rolling restart", 10);
}

#[test]
#[ignore = "takes eleven minutes; needs root, vde2 and ethtool"]
fn on_demand_leaders_stay_for_ten_minutes_with_80_ms_between_the_nodes() {
    let _machine = lock::machine_exclusive();
    let network = Network::start("--shards 2 --election-timeout-ms 1500", 80);
    sleep(Duration::from_secs(15));
    // Count only re-elections. The metric also counts the first leader of each partition, including those of
    // the offsets topic that the load creates, so subtract the number of partitions.
    let elections = || {
        let counts = metric_on_all_nodes("chronik_leadership_changes_total")
            .into_iter()
            .zip(metric_on_all_nodes("chronik_partitions "));
        counts.map(|(changes, partitions)| changes - partitions).collect::<Vec<_>>()
    };
    let before = elections();
    assert_eq!(before.len(), 3);
    let status = network.start_load(2_000, 600).wait(Duration::from_secs(700));
    assert!(status.is_some_and(|status| status.success()), "the load ended with {status:?}");
    report(&std::fs::read_to_string(network.directory.path().join("load.log")).unwrap());
    assert_eq!(elections(), before);
}
