//! Users and ACLs stored by an earlier version must remain in effect in every later version.

use std::path::Path;
use std::process::Command;

use chronik_tests::broker::{Broker, server_binary};
use chronik_tests::program::run;
use chronik_tests::{lock, paths, stored};

/// The first version that stores users, ACLs and quotas in its metadata log.
const FIXTURE_COMMIT: &str = "ad2e8c4";

/// Starts a broker with authorization enabled and the anonymous user as a super user.
fn broker(name: &str, data_dir: &Path) -> Broker {
    let options = stored::options().argument("--super-users").argument("User:ANONYMOUS");
    Broker::start_with(name, options.data_dir(data_dir))
}

/// Runs a command that must succeed, and returns its output.
fn run_ok(broker: &Broker, line: &str) -> String {
    let mut command = Command::new(server_binary());
    run(line, command.args(line.split_whitespace()).arg("--bootstrap").arg(broker.address()))
}

#[test]
#[ignore = "regenerates the fixture; needed only for a new storage format"]
fn on_demand_writes_the_fixture() {
    let directory = paths::scratch("stored-security");
    let broker = broker("stored-security", &directory.path().join("chronik-data"));
    let password = directory.path().join("password");
    std::fs::write(&password, "correct horse").expect("a file can be written");
    run_ok(&broker, &format!("user add alice --password-file {}", password.display()));
    run_ok(&broker, "user add bob --generate");
    run_ok(&broker, "user delete bob");
    run_ok(&broker, "acl add --allow-principal User:alice --producer --topic orders");
    run_ok(
        &broker,
        "acl add --deny-principal User:* --deny-host 10.0.0.7 --operation All --topic orders- --prefixed",
    );
    stored::save_fixture(FIXTURE_COMMIT, broker);
}

#[test]
fn users_and_acls_stored_by_an_earlier_version_are_kept() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("stored-security");
    let mut broker = broker(FIXTURE_COMMIT, &stored::unpack(FIXTURE_COMMIT, directory.path()));
    for _ in 0..2 {
        let users = run_ok(&broker, "user list");
        assert!(users.contains("alice") && !users.contains("bob"), "{users}");
        let acls = run_ok(&broker, "acl list");
        let alice_acls =
            acls.lines().filter(|line| line.starts_with("User:alice") && line.contains("orders"));
        assert_eq!(alice_acls.count(), 3, "{acls}");
        assert!(acls.contains("DENY") && acls.contains("10.0.0.7") && acls.contains("PREFIXED"), "{acls}");
        broker.stop_cleanly();
        broker.restart();
    }
}
