//! Kafka Streams with `exactly_once_v2` counts numbers while the brokers and the application's instances are
//! killed one after another. Each number must be counted exactly once, with either group protocol. The checks
//! are in `tests/clients/java/ExactlyOnce.java`.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::process::Process;
use chronik_tests::program::{java, run};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::{alter_group, create_replicated};
use chronik_tests::{lock, report};

const PROTOCOLS: [&str; 2] = ["classic", "streams"];
/// Number of rounds. Each round kills every broker and then one of the two instances.
const ROUNDS: usize = 2;
/// Time between two kills, long enough for a few commits.
const KILL_INTERVAL: Duration = Duration::from_secs(3);
/// Time for a JVM to start and a group to form on two busy cores.
const FIRST_KILL_DELAY: Duration = Duration::from_secs(8);

fn program(cluster: &Cluster, scenario: &str) -> Command {
    let mut command = java();
    command.arg(scenario).arg(cluster.bootstrap()).env("CHRONIK_TEST_REPLICAS", "3");
    command
}

/// Starts an instance of the Kafka Streams program. Instance 0 runs two applications, one per group protocol.
/// Instance 1 runs only the application with the streams protocol, and shares its tasks with instance 0.
fn start_instance(cluster: &Cluster, number: usize) -> Process {
    let mut command = program(cluster, "count");
    command.arg(cluster.directory().join(format!("state-{number}"))).args(&PROTOCOLS[number..]);
    let log = cluster.directory().join(format!("application-{number}.log"));
    Process::start("streams", &mut command, &log).expect("java starts")
}

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn streams_count_each_record_once_while_all_are_killed() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_exclusive();
    let mut cluster = Cluster::start_with("exactly-once", Options::default().with_short_group_intervals());
    alter_group(&mut cluster.connect(1), "exactly-once-streams", &[("streams.session.timeout.ms", "6000")]);
    for topic in ["numbers", "classic", "streams"] {
        create_replicated(&mut cluster.connect(1), topic, 4, &[]);
        cluster.wait_in_sync(topic, FORMATION_TIMEOUT);
    }
    // An idempotent producer supplies input continuously, no faster than both applications can count.
    let mut command = program(&cluster, "chaos");
    command.args(["numbers", "15"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut producer = Process::spawn("feeder", &mut command).expect("the producer starts");
    let output = producer.child().stdout.take().expect("standard output is a pipe");
    let sent = std::thread::spawn(move || {
        let lines = BufReader::new(output).lines().map_while(Result::ok);
        lines.filter_map(|line| line.strip_prefix("sent ")?.parse::<u64>().ok()).last()
    });

    let mut instances = [0, 1].map(|number| start_instance(&cluster, number));
    std::thread::sleep(FIRST_KILL_DELAY);
    for round in 0..ROUNDS {
        for id in cluster.ids() {
            cluster.kill(id);
            std::thread::sleep(KILL_INTERVAL / 3);
            cluster.restart(id);
            cluster.wait_formed(FORMATION_TIMEOUT);
            std::thread::sleep(KILL_INTERVAL);
        }
        instances[round % 2].kill();
        instances[round % 2] = start_instance(&cluster, round % 2);
        std::thread::sleep(FIRST_KILL_DELAY);
    }
    let input = producer.child().stdin.as_mut().expect("standard input is a pipe");
    input.write_all(b"stop\n").expect("the producer can be told to stop");
    let status = producer.wait(Duration::from_secs(60)).expect("the producer stops when told to");
    assert!(status.success(), "the producer exited with {status}");
    let sent = sent
        .join()
        .expect("the reader ends")
        .expect("the producer prints the number of records that it sent");
    assert!(sent > 10_000, "only {sent} numbers were sent, too few for a meaningful test");
    for protocol in PROTOCOLS {
        run(protocol, program(&cluster, "counted").args([&sent.to_string(), protocol]));
    }
    instances.iter_mut().for_each(Process::kill);
    let kills = ROUNDS * (cluster.ids().len() + 1);
    report(&format!("{sent} numbers, each counted once, over {kills} kills"));
}
