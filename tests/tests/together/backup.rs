//! Checks the manual's backup page by running its commands as written. Also checks that a node exits if it is
//! restored from a backup while the other nodes keep their data.

use std::process::{Command, Output};
use std::time::Duration;

use chronik_tests::broker::server_binary;
use chronik_tests::documents::Page;
use chronik_tests::process::{Process, eventually};
use chronik_tests::records::now_ms;
use chronik_tests::store::list_offset;
use chronik_tests::topics::create;
use chronik_tests::wire::Connection;
use chronik_tests::{http, lock, paths};
use chronik_wal::records::BatchBuilder;

const TIMEOUT: Duration = Duration::from_secs(90);
const SERVER: &str = "chronik-server";

/// A directory in which the commands of the page run.
pub(super) struct Workdir(pub(super) tempfile::TempDir);

impl Workdir {
    fn command(&self, line: &str) -> Command {
        let path =
            format!("{}:{}", server_binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
        let mut command = Command::new("sh");
        command.args(["-ec", line]).env("PATH", path).current_dir(self.0.path());
        command
    }

    pub(super) fn try_run(&self, line: &str) -> Output {
        self.command(line).output().expect("sh starts")
    }

    pub(super) fn run(&self, line: &str) -> String {
        let output = self.try_run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    pub(super) fn spawn(&self, line: &str, id: usize) -> Process {
        let mut command = self.command(&format!("exec {}", line.trim_end_matches('&')));
        Process::start("chronik-server", &mut command, &self.0.path().join(format!("{id}.log")))
            .expect("chronik-server starts")
    }

    fn start_node(&self, id: usize) -> Process {
        self.spawn(
            &format!("{SERVER} start --config {}/core/deploy/node{id}.toml", paths::repository().display()),
            id,
        )
    }

    pub(super) fn wait_healthy(&self) {
        eventually("the cluster is healthy", TIMEOUT, || {
            self.try_run(&format!("{SERVER} cluster health")).status.success()
        });
    }

    fn start_cluster(&self) -> [Process; 3] {
        let nodes = [1, 2, 3].map(|id| self.start_node(id));
        self.wait_healthy();
        nodes
    }

    fn record_count(&self) -> usize {
        self.run(&format!("{SERVER} consume kept --from beginning --until-end")).lines().count()
    }
}

pub(super) fn stop(nodes: &mut [Process]) {
    nodes.iter().for_each(|node| node.signal(libc::SIGTERM));
    nodes.iter_mut().for_each(|node| assert!(node.wait(TIMEOUT).expect("the node exits").success()));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn backups_are_taken_and_restored_as_the_page_shows() {
    let _machine = lock::machine_shared();
    let _ports = lock::acquire("default-ports");
    let workdir = Workdir(paths::scratch("backup"));
    let blocks = Page::load("core/docs/backup.md").commands();
    let [back_up, replace, restore, unsafe_recovery] = &blocks[..] else { panic!("{blocks:?}") };
    let produce = format!("seq 100 | {SERVER} produce kept");

    let mut nodes = workdir.start_cluster();
    workdir.run(&format!("{SERVER} topic create kept --partitions 6; {produce}"));
    eventually("node 1 has all records", TIMEOUT, || {
        let metrics = http::get("127.0.0.1:9644", "/metrics").map(|(_, text)| text).unwrap_or_default();
        http::series(&metrics, "chronik_partition_high_watermark{topic=\"kept\"").iter().sum::<f64>() == 100.0
    });
    stop(&mut nodes);
    workdir.run(&back_up.join("\n"));

    // Make the mistake of restoring only one node. Since the backup, that node has acknowledged appends from
    // every leader.
    let mut nodes = workdir.start_cluster();
    workdir.run(&format!("for n in 1 2 3 4 5 6; do {produce} --partition $((n - 1)); done"));
    workdir.wait_healthy();
    stop(&mut nodes[1..2]);
    workdir.run("rm -r chronik-data/node2; tar -xzf node2.tar.gz");
    for _ in 0..2 {
        assert_eq!(workdir.start_node(2).wait(TIMEOUT).and_then(|status| status.code()), Some(1));
        let last_line = workdir.run("tail -n 1 2.log");
        assert!(
            last_line.contains("outdated copy") && last_line.contains("empty data directory"),
            "{last_line}"
        );
    }
    workdir.run(&replace.join("\n"));
    nodes[1] = workdir.start_node(2);
    workdir.wait_healthy();
    assert_eq!(workdir.record_count(), 700);

    stop(&mut nodes);
    workdir.run(&restore.join("\n"));
    let mut nodes = workdir.start_cluster();
    assert_eq!(workdir.record_count(), 100);
    stop(&mut nodes);

    let (start, preparation) = unsafe_recovery.split_last().unwrap();
    workdir.run(&preparation.join("\n"));
    let start = start.replace(" &", " --kafka-config log.retention.check.interval.ms=100");
    let mut node = [workdir.spawn(&start, 1)];
    workdir.wait_healthy();
    workdir.run(&produce);
    assert_eq!(workdir.record_count(), 200);

    // The node runs without its node file, which may have had an unlimited retention.
    let mut connection = Connection::try_open_with_timeout("127.0.0.1:9092", TIMEOUT).unwrap();
    for (topic, configs) in [("old", &[][..]), ("expiring", &[("retention.ms", "604800000")])] {
        create(&mut connection, topic, 1, configs);
        let mut builder = BatchBuilder::new();
        builder.push(now_ms() - 30 * 86_400_000, None, Some(b"a month old"));
        connection.produce(topic, 0, builder.build().unwrap()).unwrap();
    }
    eventually("retention has run", TIMEOUT, || list_offset(&mut connection, "expiring", 0, -2) == (0, 1));
    assert_eq!([-2, -1].map(|time| list_offset(&mut connection, "old", 0, time)), [(0, 0), (0, 1)]);
    stop(&mut node);
}
