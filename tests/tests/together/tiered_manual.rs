//! Runs the commands of the manual's pages on tiered storage and on restoring a cluster, as they are written.

use chronik_tests::documents::Page;
use chronik_tests::process::eventually;
use chronik_tests::store::TIMEOUT;
use chronik_tests::{http, lock, paths};

use crate::backup::{Workdir, stop};

#[test]
fn a_topic_is_tiered_and_restored_as_the_pages_show() {
    let _machine = lock::machine_shared();
    let _ports = lock::acquire("default-ports");
    let workdir = Workdir(paths::scratch("tiered-manual"));
    let blocks = Page::load("core/docs/tiered-storage.md").commands();
    let [start, example_commands, inspect] = &blocks[..] else { panic!("{blocks:?}") };
    let [create, produce, consume] = &example_commands[..] else { panic!("{example_commands:?}") };
    let start_node = || {
        let node = workdir.spawn(&start[0], 1);
        workdir.wait_healthy();
        [node]
    };

    let mut node = start_node();
    workdir.run(&format!("{create}\n{produce}"));
    assert_eq!(workdir.run(consume), "1000\n");
    eventually("the records are only in the store", TIMEOUT, || workdir.run(&inspect[0]).contains(" 0 B "));
    assert_eq!(workdir.run(consume), "1000\n");
    assert!(http::metric("127.0.0.1:9644", "chronik_store_served_bytes_total") > 3_000.0);
    assert!(workdir.run(&inspect[1]).ends_with("every object that the cluster needs is in the store\n"));
    eventually("the metadata is backed up", TIMEOUT, || {
        http::metric("127.0.0.1:9644", "chronik_store_backup_lag_seconds") == 0.0
    });
    stop(&mut node);

    workdir.run("rm -r chronik-data");
    let mut node = start_node();
    let blocks = Page::load("core/docs/restore.md").commands();
    let [dry_run, restore] = &blocks.concat()[..] else { panic!("{blocks:?}") };
    let plan = workdir.run(dry_run).replace(workdir.0.path().to_str().unwrap(), "/srv/chronik");
    assert!(plan.starts_with("would restore") && !workdir.try_run(&inspect[0]).status.success());
    let mut page = Page::load("core/docs/restore.md");
    assert!(page.shows_output("cluster restore --from ./bucket --dry-run", &plan), "{plan}");
    assert!(workdir.run(restore).contains("events  tiered  1           1000"));
    assert_eq!(workdir.run(consume), "1000\n");
    stop(&mut node);
}
