//! Tests a WAL on a separate disk. A node must find its WAL again after a restart, allow it to be moved, and
//! never create a second one.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use chronik_tests::broker::{Broker, Options, server_binary};
use chronik_tests::program::run;
use chronik_tests::records::batch;
use chronik_tests::{http, lock, paths, stored};
use chronik_wal::disk::OsDisk;
use chronik_wal::identity::Identity;
use chronik_wal::types::NodeId;

/// The first version that supports a WAL outside the data directory.
const FIXTURE_COMMIT: &str = "c56e9d7";
const TIMEOUT: Duration = Duration::from_secs(20);

fn options(data: &Path, wal: Option<&Path>) -> Options {
    let options = Options::default().data_dir(data);
    match wal {
        Some(wal) => options.argument("--wal-dir").argument(&wal.display().to_string()),
        None => options,
    }
}

fn produce(broker: &Broker, value: &str) {
    let mut connection = broker.connect();
    connection.ensure_topic("kept");
    connection.produce("kept", 0, batch(&[value])).expect("a response");
}

fn values(broker: &Broker) -> Vec<String> {
    let mut consume = Command::new(server_binary());
    consume.args(["consume", "kept", "--from", "beginning", "--until-end", "--bootstrap", &broker.address()]);
    run("consume", &mut consume).lines().map(str::to_owned).collect()
}

#[test]
fn wal_on_another_disk_is_found_after_restart_and_can_be_moved() {
    let _machine = lock::machine_shared();
    let directories = paths::scratch("wal-dir");
    let [data, wal] = ["data", "fast disk"].map(|name| directories.path().join(name));
    let mut broker = Broker::start_with("wal-dir", options(&data, Some(&wal)));
    produce(&broker, "one");
    let (_, series) = http::get(&broker.admin_address(), "/metrics").expect("a response");
    assert!(series.contains("\nchronik_wal_disk_free_bytes "), "{series}");
    broker.kill();
    assert!(wal.join("wal").exists() && !data.join("wal").exists());

    // The data directory records the WAL's location, so `log repair` and a change of the shard count work
    // without `--wal-dir`.
    let mut repair = Command::new(server_binary());
    run("log repair", repair.args(["log", "repair", "--data-dir"]).arg(&data));
    let mut broker = Broker::start_with("wal-dir-known", options(&data, None).shards(2));
    assert_eq!(values(&broker), ["one"]);
    produce(&broker, "two");
    broker.kill();

    let mut moved = Broker::prepare("wal-dir-moved", options(&data, Some(&data)));
    moved.spawn();
    let (status, text) = moved.wait_for_failed_start(TIMEOUT);
    let wanted = format!("mv '{}' '{}/'", wal.join("wal").display(), data.display());
    assert!(!status.success() && text.contains(&wanted), "{text}");
    std::fs::rename(wal.join("wal"), data.join("wal")).expect("the WAL can be moved");
    let mut broker = Broker::start_with("wal-dir-moved", options(&data, Some(&data)));
    assert_eq!(values(&broker), ["one", "two"]);

    // A node cannot use the WAL directory of another running node.
    let mut other = Broker::prepare("wal-dir-other", options(&directories.path().join("other"), Some(&data)));
    other.spawn();
    let (status, text) = other.wait_for_failed_start(TIMEOUT);
    assert!(!status.success() && text.contains("is in use by another chronik-server"), "{text}");
    broker.stop_cleanly();
}

fn copy(from: &Path, to: &Path) {
    run("cp", Command::new("cp").arg("-a").args([from, to]));
}

/// Runs `cluster recover` and `log repair`, and returns their error output if both fail.
fn offline_errors(data: &Path) -> Option<String> {
    let outputs = ["log repair --accept-loss", "cluster recover --unsafe --yes"].map(|command| {
        Command::new(server_binary()).args(command.split(' ')).arg("--data-dir").arg(data).output().unwrap()
    });
    assert_eq!(outputs[0].status.success(), outputs[1].status.success(), "{outputs:?}");
    (!outputs[1].status.success()).then(|| String::from_utf8_lossy(&outputs[1].stderr).into_owned())
}

#[test]
fn a_copy_of_a_data_directory_never_uses_the_wal_of_its_original() {
    let _machine = lock::machine_shared();
    let directories = paths::scratch("wal-copy");
    let path = |name: &str| directories.path().join(name);
    let [data, wal, backup, wal_backup] = ["data", "fast", "backup", "fast backup"].map(path);
    let mut broker = Broker::start_with("wal-copy", options(&data, Some(&wal)));
    produce(&broker, "one");
    broker.stop_cleanly();
    copy(&data, &backup);
    copy(&wal, &wal_backup);
    let mut original = Broker::start_with("wal-copy-original", options(&data, None));
    produce(&original, "two");

    let belongs = format!("belongs to the data directory {}", data.canonicalize().unwrap().display());
    assert!(offline_errors(&backup).unwrap().contains(&belongs));
    original.stop_cleanly();
    // An older release has not recorded the owner. One copy is older than the original's last start, and one newer.
    std::fs::rename(wal.join("wal-owner"), path("owner")).unwrap();
    copy(&data, &path("newer"));
    for copy in [&backup, &path("newer")] {
        assert!(offline_errors(copy).unwrap().contains("last used with another data directory"));
    }
    for _ in 0..2 {
        run("log repair", Command::new(server_binary()).args(["log", "repair", "--data-dir"]).arg(&data));
    }
    std::fs::rename(path("owner"), wal.join("wal-owner")).unwrap();
    assert!(offline_errors(&backup).unwrap().contains(&belongs));
    for configured in [None, Some(&wal), Some(&path("empty"))] {
        let mut copy = Broker::prepare("wal-copy-refused", options(&backup, configured.map(|path| &**path)));
        copy.spawn();
        let (status, text) = copy.wait_for_failed_start(TIMEOUT);
        assert!(!status.success() && text.contains(&belongs), "{text}");
    }

    // A copy works with its own WAL, inside or beside it, whether or not the original's WAL exists on this machine.
    let owner = wal.join("wal-owner");
    for (name, missing) in [
        ("started", None),
        ("recovered", None),
        ("no wal", Some(&wal)),
        ("no owner", Some(&owner)),
        ("no data", Some(&data)),
    ] {
        copy(&backup, &path(name));
        copy(&wal_backup.join("wal"), &path(name));
        if let Some(missing) = missing {
            std::fs::rename(missing, path("hidden")).unwrap();
            let mut copy = Broker::prepare("wal-copy-unclear", options(&path(name), None));
            copy.spawn();
            let (status, text) = copy.wait_for_failed_start(TIMEOUT);
            assert!(!status.success() && (text.contains("has one too") || *missing == wal), "{text}");
        }
        assert!(name == "started" || offline_errors(&path(name)).is_none());
        assert_eq!(values(&Broker::start_with("wal-copy-own", options(&path(name), None))), ["one"]);
        missing.inspect(|missing| std::fs::rename(path("hidden"), missing).unwrap());
    }
    assert_eq!(values(&Broker::start_with("wal-copy-beside", options(&backup, Some(&wal_backup)))), ["one"]);

    let mut other = Broker::prepare("wal-copy-inner", options(&backup, Some(&path("started"))));
    other.spawn();
    let (_, text) = other.wait_for_failed_start(TIMEOUT);
    assert!(text.contains("belongs to the data directory"), "{text}");

    // The original is intact, and can be moved.
    std::fs::rename(&data, path("moved")).unwrap();
    assert_eq!(values(&Broker::start_with("wal-copy-moved", options(&path("moved"), None))), ["one", "two"]);
}

/// In the archive, the WAL is in the subdirectory "apart". The WAL path recorded in the data directory does not
/// exist.
#[test]
fn stored_directory_with_a_separate_wal_opens_intact() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("stored-wal-dir");
    let data = stored::unpack(FIXTURE_COMMIT, directory.path());
    // A node does not start unless it can check that the recorded path has no WAL, and this user may lack
    // permission for that path.
    let identity =
        Identity::load(&OsDisk, &data, NodeId(1)).expect("a valid file").expect("the node has run");
    if identity.wal_root(&data).try_exists().is_err() {
        let wal_dir = Some(directory.path().join("gone"));
        Identity { wal_dir, ..identity }.store(&OsDisk, &data).expect("the file can be written");
    }
    let separate_wal_dir = data.join("apart");
    let options = stored::options()
        .data_dir(&data)
        .argument("--wal-dir")
        .argument(&separate_wal_dir.display().to_string());
    let broker = Broker::start_with("stored-wal-dir", options);
    assert_eq!(values(&broker), ["one", "two"]);
}

#[test]
#[ignore = "regenerates the fixture"]
fn on_demand_writes_a_directory_with_its_log_elsewhere() {
    let directory = paths::scratch("stored-wal-dir");
    let data = directory.path().join("data");
    let separate_wal_dir = data.join("apart").display().to_string();
    let options = stored::options().data_dir(&data).argument("--wal-dir").argument(&separate_wal_dir);
    let broker = Broker::start_with("stored-wal-dir", options);
    produce(&broker, "one");
    produce(&broker, "two");
    stored::save_fixture(FIXTURE_COMMIT, broker);
}
