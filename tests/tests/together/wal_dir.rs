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
