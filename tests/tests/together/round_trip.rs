//! Tests the main use case on realistic input. A file of more than a million lines is produced and consumed
//! with kcat and with confluent-kafka, and the output must be identical to the input.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use chronik_tests::program::{python, run};
use chronik_tests::subject::BrokerUnderTest;
use chronik_tests::toolchain::Toolchain;
use chronik_tests::{lock, paths};

const LINES: u32 = 1_200_000;

/// Writes lines of varying length that resemble a web server's access log.
fn write_lines(path: &Path) {
    let mut file = BufWriter::new(File::create(path).expect("the file can be created"));
    for n in 0..LINES {
        let padding = "x".repeat(usize::try_from(n % 97).expect("a small number"));
        writeln!(
            file,
            "10.{}.{}.{} - [{n}] \"GET /item/{} HTTP/1.1\" 200 {padding}",
            n >> 16 & 255,
            n >> 8 & 255,
            n & 255,
            n * 7
        )
        .expect("the file can be written");
    }
    file.into_inner().expect("the file is flushed");
}

#[test]
#[ignore = "needs kcat: run tests/run-ignored"]
fn a_million_lines_through_kcat() {
    if !Toolchain::Kcat.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let broker = BrokerUnderTest::start("kcat");
    let directory = paths::scratch("kcat-lines");
    let (input, output) = (directory.path().join("lines.txt"), directory.path().join("read.txt"));
    write_lines(&input);
    let listed = run("kcat -L", kcat(&broker).arg("-L"));
    assert!(listed.contains(&format!(" at {}", broker.address())), "the broker is listed:\n{listed}");
    let from = File::open(&input).expect("the file can be opened");
    run(
        "kcat -P",
        kcat(&broker).args(["-P", "-t", "lines", "-p", "0", "-z", "lz4"]).stdin(Stdio::from(from)),
    );
    // With `-o beginning -e -q`, kcat prints exactly the lines. Its standard output goes to a file rather
    // than through the test.
    let to = File::create(&output).expect("the file can be created");
    let mut consumer = kcat(&broker);
    consumer.args(["-C", "-t", "lines", "-p", "0", "-o", "beginning", "-e", "-q"]);
    let status = consumer.stdout(to).status().expect("kcat starts");
    assert!(status.success(), "kcat -C exited with {status}");
    assert_same_files(&input, &output);
    let listed = run("kcat -L", kcat(&broker).args(["-L", "-t", "lines"]));
    assert!(listed.contains("topic \"lines\" with 1 partitions"), "the topic is listed:\n{listed}");
}

#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn a_million_lines_through_confluent_kafka() {
    if !Toolchain::Python.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let broker = BrokerUnderTest::start("million");
    let directory = paths::scratch("million");
    let input = directory.path().join("lines.txt");
    write_lines(&input);
    run("million", python("with_confluent.py").arg("million").arg(broker.address()).arg(input));
}

fn kcat(broker: &BrokerUnderTest) -> Command {
    let mut command = Command::new("kcat");
    command.arg("-b").arg(broker.address());
    command
}

fn assert_same_files(one: &Path, other: &Path) {
    let (one, other) = (std::fs::read(one).expect("readable"), std::fs::read(other).expect("readable"));
    assert_eq!(one.len(), other.len(), "the output must have the same size as the input");
    assert!(one == other, "the output must be identical to the input");
}
