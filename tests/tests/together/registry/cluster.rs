//! The registry on three nodes: concurrent writers, killed leaders, a lost quorum and a rolling upgrade.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::server_binary;
use chronik_tests::cluster::{Cluster, Options};
use chronik_tests::lock;
use chronik_tests::records::batch;
use chronik_tests::topics::{create_replicated, try_alter};
use chronik_tests::workload::{self, Load};

use super::*;

/// Starts three nodes, of which the first `N` serve the registry.
fn start_cluster<const N: usize>(name: &str) -> (Cluster, [Api; N]) {
    let (mut cluster, apis) = (
        Cluster::prepare(name, Options::default().without_leader_rebalance()),
        [(); N].map(|()| Api::on_free_port()),
    );
    apis.iter().zip(1..).for_each(|(api, node)| cluster.set_registry(node, Some(api.address())));
    cluster.start_all();
    apis.iter().for_each(|api| _ = api.wait_for("/subjects"));
    (cluster, apis)
}

#[test]
fn fifty_writers_get_distinct_ids_while_leaders_are_killed() {
    let _machine = lock::machine_shared();
    let (mut cluster, apis) = start_cluster::<3>("registry-writers");
    let (acknowledged, is_done, deadline) =
        (Mutex::new(BTreeMap::new()), AtomicBool::new(false), Instant::now() + TIMEOUT * 3);
    let write = |writer: usize| {
        for round in (writer..).take_while(|_| !is_done.load(Ordering::Relaxed) && Instant::now() < deadline)
        {
            let (status, response) = apis[round % 3]
                .try_register(&format!("s{}", writer % 5), &schema(&format!("f{writer}_{round}")));
            assert!(matches!(status, 0 | 200 | 500..), "{response}");
            if let Some(id) = response["id"].as_i64() {
                let (status, found) =
                    apis[(round + 1) % 3].send("GET", &format!("/schemas/ids/{id}"), &Value::Null);
                assert!(
                    matches!(status, 0 | 500..) || found["schema"] == response["schema"],
                    "{found} after {response}"
                );
                assert_eq!(acknowledged.lock().unwrap().insert(id, response), None);
            }
            std::thread::sleep(Duration::from_millis(300));
        }
    };
    let wait_for_progress = || {
        let count = acknowledged.lock().unwrap().len();
        eventually("schemas are registered", TIMEOUT, || acknowledged.lock().unwrap().len() > count + 50);
    };
    std::thread::scope(|scope| {
        (0..50).for_each(|writer| _ = scope.spawn(move || write(writer)));
        for _ in 0..2 {
            wait_for_progress();
            let leader = cluster.leader("_schemas", 0);
            cluster.kill(leader);
            wait_for_progress();
            cluster.restart(leader);
        }
        is_done.store(true, Ordering::Relaxed);
    });
    for api in &apis {
        let Value::Array(all) = api.wait_for("/subjects").get("/schemas") else { panic!("not a list") };
        let subjects = all.chunk_by(|one, next| one["subject"] == next["subject"]);
        assert!(
            subjects
                .flat_map(|versions| versions.iter().zip(1..))
                .all(|(one, number)| one["version"] == number)
        );
        for response in acknowledged.lock().unwrap().values() {
            assert!(
                all.iter()
                    .any(|one| ["id", "version", "schema"].iter().all(|field| one[field] == response[field])),
                "{response}"
            );
        }
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn every_node_validates_a_new_id_at_once_and_known_schemas_outlast_the_quorum() {
    let _machine = lock::machine_shared();
    let (mut cluster, [api]) = start_cluster("registry-quorum");
    create_replicated(&mut cluster.connect(1), "t", 3, &VALIDATION);
    for partition in [0, 1, 2] {
        let value = serialized(api.register("t-value", &schema(&format!("f{partition}"))));
        let (mut leader, _) = cluster.produce("t", partition, &[str::from_utf8(&value).unwrap()]);
        assert_eq!(
            leader.produce("t", partition, batch(&[serialized(99)])).unwrap().error,
            ErrorCode::InvalidRecord
        );
    }
    cluster.kill(2);
    cluster.kill(3);
    assert_eq!((api.status("/schemas/ids/1"), api.register("t-value", &schema("f0"))), (200, 1));
    // If node 1 leads `_schemas`, it knows all ids until another leader could have been elected.
    eventually("an unknown id is no longer reported as missing", TIMEOUT, || {
        matches!(
            api.send("GET", "/schemas/ids/99", &Value::Null).1["error_code"].as_i64(),
            Some(50001..=50004)
        )
    });
    assert_eq!((api.status("/schemas/ids/1"), api.register("t-value", &schema("f0"))), (200, 1));
    cluster.restart(2);
    eventually("changes are accepted again", TIMEOUT, || {
        api.try_register("t-value", &schema("new")).1["id"] == 4
    });
}

#[test]
#[ignore = "needs the server of an older commit"]
fn on_demand_registry_and_balancer_wait_for_the_last_node_of_an_upgrade() {
    let _machine = lock::machine_shared();
    let older =
        std::path::PathBuf::from(std::env::var_os("CHRONIK_TEST_OLDER").expect("CHRONIK_TEST_OLDER is set"));
    let mut cluster = Cluster::start_with(
        "registry-upgrade",
        Options { server: Some(older.clone()), ..Options::default() },
    );
    let apis = [(); 3].map(|()| Api::on_free_port());
    create_replicated(&mut cluster.connect(1), "load", 3, &[]);
    let load = Load::start(&workload::Options::standard(&cluster.bootstrap(), "load", 3));
    for (step, (node, is_new)) in
        [(1, true), (2, true), (3, false), (2, false), (2, true), (3, true)].into_iter().enumerate()
    {
        assert!(step == 0 || apis[0].try_register("s", &schema("a")).0 == 503, "step {step}");
        assert_eq!(try_alter(&mut cluster.connect(1), "load", &VALIDATION), ErrorCode::InvalidConfig.code());
        cluster.stop(node);
        cluster.set_registry(node, is_new.then(|| apis[node as usize - 1].address()));
        cluster.spawn_with_binary(node, &if is_new { server_binary() } else { older.clone() });
        cluster.wait_healthy(TIMEOUT);
        if step == 2 {
            cluster.run_command("cluster balancer on");
            eventually("the balancer pauses", TIMEOUT, || {
                cluster.run_command("cluster balancer").contains("older version")
            });
        }
        load.wait_progress("after a step", 300, TIMEOUT);
    }
    assert_eq!(apis.map(|api| api.wait_for("/subjects").register("s", &schema("a"))), [1; 3]);
    load.finish(&[1, 2, 3].map(|node| cluster.address(node))).assert_clean(1_800);
}
