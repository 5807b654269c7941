//! Runs chronik's own commands against a secured node. The commands must accept files saved by editors on
//! Windows and macOS, expand `~` in paths, and report a missing ACL clearly.
//!
//! Each test owns its node. Invariant: `~` expands to a directory of the test, never to the real home
//! directory.

use chronik_tests::lock;
use chronik_tests::secured::{Options, SecuredCluster, command_as, read_password};

/// Functions that encode text as different editors save it: UTF-8 with a byte order mark and CRLF line
/// endings, CR line endings, and UTF-16 as Windows PowerShell writes it.
const TEXT_ENCODERS: [fn(&str) -> Vec<u8>; 3] = [
    |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(),
    |text| text.replace('\n', "\r").into_bytes(),
    |text| {
        format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
    },
];

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn files_are_read_as_any_editor_saves_them() {
    let _machine = lock::machine_shared();
    let mut cluster = SecuredCluster::start("saved-files", &Options::nodes(1));
    let home = cluster.directory().to_owned();
    let files = [cluster.security_directory().join("node-1/node.toml"), cluster.admin_properties()];
    let texts = files.each_ref().map(|path| std::fs::read_to_string(path).unwrap());
    cluster.run_ok("topic create t --partitions 1");
    std::fs::write(home.join("records"), "one\n").unwrap();
    for (number, encode) in TEXT_ENCODERS.into_iter().enumerate() {
        cluster.stop(1);
        for (path, text) in files.iter().zip(&texts) {
            std::fs::write(path, encode(text)).unwrap();
        }
        cluster.spawn(1);
        cluster.wait_healthy();

        std::fs::write(home.join("password"), encode("a-secret\nno part of it\n")).unwrap();
        let add =
            format!("user add u{number} --password-file=~/password --write-config=~/u{number}.properties");
        for line in [add.as_str(), "produce t --file=~/records"] {
            let words: Vec<&str> = line.split(' ').collect();
            let mut command = command_as("~/secured/admin.properties".as_ref(), &words);
            let output = command.env("HOME", &home).output().unwrap();
            assert!(output.status.success(), "editor {number}: {line}: {output:?}");
        }
        assert_eq!(read_password(&home.join(format!("u{number}.properties"))), "a-secret");
    }
}

#[test]
fn a_missing_acl_is_reported_as_such() {
    let _machine = lock::machine_shared();
    let cluster = SecuredCluster::start("missing-acl", &Options::nodes(1));
    let properties = cluster.directory().join("bob.properties");
    cluster.run_ok(&format!("user add bob --generate --write-config {}", properties.display()));
    cluster.run_ok("topic create t --partitions 1");
    cluster.run_ok("topic create own --partitions 1");
    cluster.run_ok("acl add --allow-principal User:bob --operation All --topic own");
    let as_bob = |line: &str| {
        let output = command_as(&properties, &line.split(' ').collect::<Vec<_>>()).output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    for line in [
        "cluster status",
        "cluster health",
        "cluster rebalance",
        "cluster drain 1",
        "cluster add 1",
        "cluster move-leader t 0 1",
        "topic describe t",
        "topic alter own --replicas 1",
        "consume t --until-end",
        "group describe g",
        "user list",
    ] {
        let (code, text) = as_bob(line);
        assert_eq!(code, Some(1), "{line}: {text}");
        assert!(text.contains("AUTHORIZATION_FAILED") && !text.contains("leader"), "{line}: {text}");
    }
    // The error message suggests a command. Running that command must grant the missing permission.
    let text = as_bob("cluster status").1;
    cluster.run_ok(&text.rsplit_once("chronik-server ").unwrap().1.replace("NAME", "bob"));
    let (code, text) = as_bob("cluster status");
    assert!(code == Some(0) && text.contains("replica(s) are left out"), "{text}");
    // Bob may move replicas, but sees no topic.
    cluster.run_ok("acl add --allow-principal User:bob --operation Alter --cluster");
    let (code, text) = as_bob("cluster drain 1");
    assert!(code == Some(1) && text.contains("of topics that this user may not describe"), "{text}");
    let hint = text.rsplit_once("chronik-server ").unwrap().1.replace("NAME", "bob").replace('\'', "");
    cluster.run_ok(hint.trim_end());
    let (code, text) = as_bob("cluster drain 1");
    assert!(code == Some(1) && text.contains("no other node can take"), "{text}");
}

#[test]
fn initial_users_that_an_existing_cluster_ignores_are_reported() {
    use chronik_tests::broker::{Broker, Options};
    const WARNING: &str = "none of the initial users in users.first exists";
    let _machine = lock::machine_shared();
    let directory = chronik_tests::paths::scratch("ignored-users");
    let path = directory.path().join("users.txt");
    let write_user = |name| {
        std::fs::write(&path, format!("SCRAM-SHA-512=[name={name},password=secret-{name}]\n")).unwrap()
    };
    write_user("first");
    let options = Options::default().argument(&format!("--first-users={}", path.display()));
    let mut broker = Broker::start_with("ignored-users", options);
    for (name, is_reported) in [("first", false), ("second", true)] {
        write_user(name);
        broker.stop_cleanly();
        broker.restart();
        // The controller is active once it has created a topic.
        chronik_tests::topics::create(&mut broker.connect(), name, 1, &[]);
        assert_eq!(broker.log().contains(WARNING), is_reported, "{name}");
    }
}
