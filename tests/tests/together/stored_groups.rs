//! Consumer, share and streams groups stored by an earlier version must keep working in every later version,
//! and `chronik-server group` must show them.

use std::path::Path;
use std::process::Command;

use chronik_tests::broker::{Broker, server_binary};
use chronik_tests::groups::{ACCEPT, RELEASE, SHARE_RESET_EARLIEST, ShareTestMember, init_share_group};
use chronik_tests::program::run;
use chronik_tests::topics::alter_group;
use chronik_tests::{lock, paths, records, stored};

use crate::group_records::{CONFIGS, create_groups, create_topics};

/// The first version that supports these groups.
const FIXTURE_COMMIT: &str = "04d62b0";

fn broker(data_dir: &Path) -> Broker {
    let options = CONFIGS.iter().fold(stored::options(), |options, (name, value)| options.kafka(name, value));
    Broker::start_with("stored-groups", options.data_dir(data_dir))
}

#[test]
#[ignore = "regenerates the fixture; needed only for a new storage format"]
fn on_demand_writes_the_fixture() {
    let directory = paths::scratch("stored-groups");
    let broker = broker(&directory.path().join("chronik-data"));
    let mut connection = broker.connect();
    create_topics(&mut connection);
    create_groups("stored", |request| connection.call_group_api(request));
    connection.produce("t", 0, records::batch(&["job"; 10])).expect("a response");
    alter_group(&mut connection, "t", &[SHARE_RESET_EARLIEST, ("share.delivery.count.limit", "2")]);
    init_share_group(&[broker.address()], "t", "t", 4);
    let mut member = ShareTestMember::new(&broker.address(), "t", "one");
    member.fetch_until_acquired(8);
    assert_eq!(member.acknowledge(&[(0, 1, ACCEPT), (2, 2, RELEASE), (3, 5, ACCEPT)]), 0);
    stored::save_fixture(FIXTURE_COMMIT, broker);
}

#[test]
fn groups_stored_by_an_earlier_version_keep_working() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("stored-groups");
    let broker = broker(&stored::unpack(FIXTURE_COMMIT, directory.path()));
    let run_ok = |line: &str| {
        run(
            line,
            Command::new(server_binary()).args(line.split(' ')).args(["--bootstrap", &broker.address()]),
        )
    };
    for (kind, state) in [("consumer", "Reconciling"), ("share", "Stable"), ("streams", "Reconciling")] {
        let output = run_ok(&format!("group describe stored-{kind}"));
        assert!(output.contains(&format!("{state}, 2 member(s)")), "{output}");
        assert_eq!(output.matches("chronik-tests/127.0.0.1").count(), 4, "{output}");
    }
    assert!(run_ok("group describe t --json").replace(' ', "").contains("\"committed\":2"));
    let mut member = ShareTestMember::new(&broker.address(), "t", "other");
    assert_eq!(member.fetch_until_acquired(10), [(2, 2, 2), (6, 7, 2), (8, 9, 1)]);
    assert_eq!(member.acknowledge(&[(2, 2, RELEASE), (6, 9, RELEASE)]), 0);
    assert_eq!(
        member.fetch_until_acquired(10),
        [(8, 9, 2)],
        "the group's stored delivery count limit must apply"
    );
    run_ok("group reset t --to 4");
    assert_eq!(ShareTestMember::new(&broker.address(), "t", "third").fetch_until_acquired(10), [(4, 9, 1)]);
    assert_eq!(run_ok("group delete t"), "group t is deleted\n");
}
