//! Apache Kafka's own files are recognised: its log directory and its `server.properties`.

use std::path::Path;
use std::process::Command;

use chronik_tests::broker::server_binary;
use chronik_tests::paths;

/// Runs a command that must fail, and returns its error output.
fn run_failing(directory: &Path, arguments: &str) -> String {
    let output =
        Command::new(server_binary()).args(arguments.split(' ')).current_dir(directory).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{arguments}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn kafka_log_directory_is_detected_and_left_untouched() {
    let files = [
        (
            "meta.properties",
            "cluster.id=MkU3OEVBNTcwNTJENDM2Qk\ndirectory.id=b8tRS7h4TJ2Vt43Dp85v2A\nnode.id=1\nversion=1\n",
        ),
        (
            "meta.properties",
            "#\n#Mon Jan 05 10:00:00 UTC 2026\nnode.id=1\nversion=1\ncluster.id=MkU3OEVBNTcwNTJENDM2Qk\n",
        ),
        ("meta.properties", "version=0\nbroker.id=7\n"),
        ("replication-offset-checkpoint", "0\n0\n"),
    ];
    for (name, text) in files {
        let directory = paths::scratch("kafka-directory");
        let kafka = directory.path().join("kafka");
        std::fs::create_dir(&kafka).unwrap();
        std::fs::write(kafka.join(name), text).unwrap();
        for arguments in [
            "start --data-dir kafka",
            "start --data-dir new --wal-dir kafka",
            "log repair --data-dir kafka --accept-loss",
            "cluster recover --unsafe --data-dir kafka",
        ] {
            let error = run_failing(directory.path(), arguments);
            let suggests_corruption =
                ["corrupt", "damaged", "remove"].iter().any(|word| error.contains(word));
            assert!(
                error.contains("is a log directory of Apache Kafka") && !suggests_corruption,
                "{arguments}: {error}"
            );
        }
        assert_eq!(kafka.read_dir().unwrap().count(), 1);
    }
}

#[test]
fn server_properties_are_recognised_and_all_errors_of_a_node_file_are_reported_together() {
    let directory = paths::scratch("kafka-properties");
    let start = |text: &str| {
        std::fs::write(directory.path().join("file"), text).unwrap();
        run_failing(directory.path(), "start --config file")
    };
    for text in ["process.roles=broker,controller\nnode.id=1\n", "num.partitions=3\n"] {
        assert!(start(text).contains("convert it with: chronik-server config import file"));
    }
    let errors = start(
        "shards = 0\nmemory = 5\n[bind]\nraft = \"0.0.0.0:1\"\n[store]\nregion = \"x\"\n[mirrors.a]\nbotstrap = \"a:1\"\n\
         [kafka]\n\"node.id\" = 1\n\"log.retention.hour\" = 1\n",
    );
    let lines: Vec<&str> = errors
        .lines()
        .filter_map(|line| line.strip_prefix("chronik-server: file:")?.split(':').next())
        .collect();
    assert_eq!(lines, ["1", "2", "4", "6", "8", "10", "11"], "{errors}");
    let errors = start("[listeners.A]\nbnid = \"127.0.0.1:1\"\n");
    assert_eq!(errors.lines().count(), 1, "the missing key is no second error: {errors}");
    std::fs::write(directory.path().join("server.properties"), "node.id=1\n").unwrap();
    assert!(
        run_failing(directory.path(), "config import server.properties --out file")
            .contains("exists already")
    );
}
