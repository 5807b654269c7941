//! The store client against a directory and a real S3 server, and clusters whose S3 server fails.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::{Broker, Options};
use chronik_tests::chaos::FaultInjector;
use chronik_tests::cluster::{self, Cluster, FORMATION_TIMEOUT};
use chronik_tests::loopdisk::LoopDisk;
use chronik_tests::process::eventually;
use chronik_tests::records::{batch, read_all};
use chronik_tests::store::{
    ACCESS_KEY, S3Server, SECRET_KEY, StoreFault, StoreProxy, TIERED_TOPIC_CONFIGS, TIMEOUT,
    fast_upload_flags, list_offset, wait_until_remote,
};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::{create, try_create_replicated};
use chronik_tests::workload::{self, Load};
use chronik_tests::{http, lock, paths};
use chronik_wal::tiered::{Garbage, Selection, StoreError, StoreRequest, StoreResponse};
use chronik_wal::types::KafkaOffset;
use chronik_wal_remote::{Store, StoreSettings, StoreUrl};

use crate::tiered_restore::{options, run_failing};

/// Checks what the shards expect of every store.
fn check_contract(store: &Store) {
    let put = |path: &str, parts: &[&'static [u8]]| {
        store
            .execute(StoreRequest::Put(path.into(), parts.iter().copied().map(Into::into).collect()))
            .expect("a PUT succeeds");
    };
    let names = |directory: &str| {
        let mut names: Vec<String> =
            store.list(directory).expect("a LIST succeeds").into_iter().map(|(name, _)| name).collect();
        names.sort();
        names
    };
    (0..2).for_each(|_| put("c/one", &[b"0123", b"456789"]));
    assert!(matches!(store.execute(StoreRequest::Head("c/one".into())), Ok(StoreResponse::Size(10))));
    for (range, expected) in [(2..6, "2345"), (8..20, "89")] {
        assert!(
            matches!(store.execute(StoreRequest::Get("c/one".into(), range)), Ok(StoreResponse::Data(data)) if data == expected)
        );
    }
    (0..2)
        .for_each(|_| drop(store.execute(StoreRequest::Delete("c/one".into())).expect("a DELETE succeeds")));
    for request in [StoreRequest::Head("c/one".into()), StoreRequest::Get("c/one".into(), 0..1)] {
        assert_eq!(store.execute(request).unwrap_err(), StoreError::NotFound);
    }

    // More objects than one page of a listing or one bulk deletion holds.
    let name = |number: i64| format!("{:020}-{:020}-1-{}", number, number + 1, number + 1);
    let (sender, results) = mpsc::channel();
    for path in
        (0..1_100).map(|number| format!("c/t/1/{}", name(number))).chain([format!("c/t/10/{}", name(0))])
    {
        let sender = sender.clone();
        store.submit(
            StoreRequest::Put(path, Vec::new()),
            |result| result,
            move |result| sender.send(result).err().map(|back| back.0),
        );
    }
    assert!(results.iter().take(1_101).all(|result| result.is_ok()));
    put("c/t/1/not an object 100%", &[b"x"]);
    let sweep = |directory: &str, selection| {
        store.execute(StoreRequest::Sweep(directory.into(), selection)).expect("a sweep succeeds")
    };
    sweep("c/t/1", Selection::Garbage(Garbage { log_start: KafkaOffset(1_095), ..Garbage::default() }));
    assert_eq!((names("c/t/1").len(), names("c/t/10").len()), (6, 1));
    sweep("c/t/1", Selection::AllButLast(2));
    assert_eq!(names("c/t/1")[0], name(1_099));
    assert_eq!(store.directories("").expect("a LIST succeeds"), ["c"]);
    (0..2).for_each(|_| drop(sweep("c/t", Selection::AllButLast(0))));
    assert!(names("c").is_empty() && names("absent").is_empty());
}

#[test]
fn a_directory_fulfils_the_contract() {
    let directory = paths::scratch("store");
    let url = StoreUrl::Directory(directory.path().join("a bucket #1 ü"));
    let settings = StoreSettings { url, endpoint: None, region: None, credentials: None, ca_file: None };
    check_contract(&Store::open(&settings, 1).expect("the store opens"));
}

#[test]
#[ignore = "needs Go: run tests/run-ignored"]
fn an_s3_server_fulfils_the_contract_and_its_failures_are_explained() {
    if !Toolchain::Go.ensure_installed() {
        return;
    }
    let server = S3Server::start();
    let proxy = StoreProxy::start(server.port());
    let open = |url| Store::open(&server.settings(url, proxy.port()), 1).expect("the store opens");
    check_contract(&open("s3://test/some/prefix"));
    let (put, sweep) = (
        StoreRequest::Put("a".into(), vec!["body".into()]),
        StoreRequest::Sweep("a".into(), Selection::AllButLast(0)),
    );
    let failure = |url, request: &StoreRequest| open(url).execute(request.clone()).unwrap_err().to_string();
    for request in [&put, &sweep] {
        assert!(failure("s3://absent", request).starts_with("the bucket does not exist"));
    }
    proxy.set_fault(StoreFault::Unavailable);
    assert!(failure("s3://test", &put).ends_with("SlowDown"));
    for (status, request) in [(200, &sweep), (500, &put), (206, &StoreRequest::Get("a".into(), 0..10))] {
        proxy.set_fault(StoreFault::EndlessBody(status));
        let reason = failure("s3://test", request);
        assert!(reason.contains("length limit exceeded") || status == 500, "{reason}");
    }
    proxy.set_fault(StoreFault::None);
    std::fs::write(server.key_file(), format!("AWS_ACCESS_KEY_ID={ACCESS_KEY}\nAWS_SECRET_ACCESS_KEY=wrong"))
        .unwrap();
    let reason = failure("s3://test", &put);
    assert!(
        reason.starts_with("access is denied")
            && reason.ends_with("SignatureDoesNotMatch")
            && !reason.contains(ACCESS_KEY),
        "{reason}"
    );
}

#[test]
#[ignore = "needs Go: run tests/run-ignored"]
fn a_node_starts_serves_and_stops_while_its_bucket_is_missing_or_stalled() {
    if !Toolchain::Go.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let server = S3Server::start();
    let proxy = StoreProxy::start(server.port());
    let flags = fast_upload_flags("s3://late/prefix").into_iter().chain(server.flags(proxy.port()));
    let mut broker = Broker::start_with(
        "s3",
        flags.fold(Options::default(), |options, flag| options.argument(&flag)).argument("--log=debug"),
    );
    create(&mut broker.connect(), "t", 1, &TIERED_TOPIC_CONFIGS);
    broker.connect().produce("t", 0, batch(&["early"])).expect("a response");
    eventually("health names the store", TIMEOUT, || {
        let (status, health) = http::get(&broker.admin_address(), "/health").expect("a response");
        status == 200
            && health.contains("s3://late/prefix: cannot access the store: the bucket does not exist")
    });
    assert!(run_failing(&broker.address(), "store check").contains("pass --store-credentials"));
    std::fs::create_dir(server.bucket("late")).unwrap();
    wait_until_remote(&mut broker.connect(), "t", 0);

    proxy.set_fault(StoreFault::Stall);
    for _ in 0..2 {
        let mut connection = broker.connect();
        assert_eq!(
            connection.produce("t", 0, batch(&["stalled"])).expect("a response").error,
            ErrorCode::None
        );
        let response = connection.fetch("t", 0, 0, 1_000).expect("a response");
        assert!(response.error == ErrorCode::None && response.records.concat().is_empty());
        // Any request to the store would take twice as long to time out.
        assert!(broker.stop(libc::SIGTERM, Duration::from_secs(10)).1.success());
        broker.restart();
    }
    proxy.set_fault(StoreFault::None);
    wait_until_remote(&mut broker.connect(), "t", 0);
    assert_eq!(read_all(&mut broker.connect(), "t", 0).expect("the records").len(), 3);
    let output =
        [broker.log(), http::get(&broker.admin_address(), "/metrics").expect("a response").1].concat();
    assert!(
        output.contains("the bucket does not exist")
            && !output.contains(SECRET_KEY)
            && !output.contains(ACCESS_KEY)
    );
}

fn s3_options(server: &S3Server, proxy: &StoreProxy) -> cluster::Options {
    let mut options = options("s3://test");
    options.settings.extend([
        format!("store.endpoint = \"http://127.0.0.1:{}\"", proxy.port()),
        format!("store.credentials = {:?}", server.key_file()),
    ]);
    options
}

fn create_tiered(cluster: &mut Cluster, partitions: i32, configs: &[(&str, &str)]) {
    eventually("tiered storage is available", TIMEOUT, || {
        try_create_replicated(&mut cluster.connect(1), "t", partitions, 3, configs) == 0
    });
    cluster.wait_leaders("t", FORMATION_TIMEOUT);
}

#[test]
#[ignore = "needs Go: run tests/run-ignored"]
fn nothing_is_lost_while_nodes_and_the_store_fail() {
    if !Toolchain::Go.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let server = S3Server::start();
    let proxy = StoreProxy::start(server.port());
    let mut cluster =
        Cluster::start_with("s3-chaos", s3_options(&server, &proxy).with_proxies().every_runtime());
    create_tiered(&mut cluster, 3, &TIERED_TOPIC_CONFIGS);
    let load = Load::start(&workload::Options::standard(&cluster.bootstrap(), "t", 3));
    load.wait_group_stable(FORMATION_TIMEOUT);
    let duration = Duration::from_secs(chronik_tests::env_number("CHRONIK_CHAOS_SECONDS").unwrap_or(30));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (started_at, faults) = (
                Instant::now(),
                [StoreFault::Stall, StoreFault::Reset, StoreFault::Unavailable, StoreFault::EndlessBody(200)],
            );
            for fault in faults
                .into_iter()
                .flat_map(|fault| [StoreFault::None, fault])
                .cycle()
                .take_while(|_| started_at.elapsed() < duration)
            {
                proxy.set_fault(fault);
                std::thread::sleep(Duration::from_millis(1_700));
            }
            proxy.set_fault(StoreFault::None);
        });
        FaultInjector::new(chronik_tests::seed(), "t", 0).run(&mut cluster, &load, duration);
    });
    cluster.check_logs();
    let _ = load.finish(&[1, 2, 3].map(|id| cluster.address(id))).assert_clean(500);
    for partition in 0..3 {
        let leader = cluster.leader("t", partition);
        wait_until_remote(&mut cluster.connect(leader), "t", partition);
    }
    cluster.run_command(&format!(
        "store check --read --delete-orphans {}",
        server.flags(server.port()).join(" ")
    ));
}

#[test]
#[ignore = "needs Go and root: run tests/run-ignored"]
fn disks_that_fill_during_an_outage_recover_by_themselves() {
    let _machine = lock::machine_shared();
    let Some(disks) = (0..3)
        .map(|_| LoopDisk::mount(320))
        .collect::<Option<Vec<_>>>()
        .filter(|_| Toolchain::Go.ensure_installed())
    else {
        return;
    };
    let server = S3Server::start();
    let proxy = StoreProxy::start(server.port());
    let options =
        (1..).zip(&disks).fold(s3_options(&server, &proxy).shards(&[1, 1, 1]), |options, (id, disk)| {
            options.data_dir(id, &disk.path().join("data"))
        });
    // A fetch returns no records if the store takes longer than this, which the read below counts as a failure.
    let options = options.kafka("remote.fetch.max.wait.ms", "5000");
    let mut cluster = Cluster::start_with("s3-full", options);
    // Only the lack of space makes segments leave the disks.
    create_tiered(&mut cluster, 1, &[("remote.storage.enable", "true"), ("segment.bytes", "16777216")]);
    proxy.set_fault(StoreFault::Unavailable);
    let mut offsets = Vec::new();
    let mut produce = |cluster: &mut Cluster| {
        let leader = cluster.leader("t", 0);
        let response =
            cluster.connect(leader).produce("t", 0, batch(&[vec![7; 900_000]])).expect("a response");
        offsets.extend((response.error == ErrorCode::None).then_some(response.base_offset));
        response.error
    };
    eventually("the disks are full", 2 * TIMEOUT, || {
        (0..20).any(|_| produce(&mut cluster) == ErrorCode::KafkaStorageError)
    });
    let leader = cluster.leader("t", 0);
    assert_eq!(list_offset(&mut cluster.connect(leader), "t", 0, -4), (0, 0), "nothing has left the disks");
    proxy.set_fault(StoreFault::None);
    for _ in 0..60 {
        eventually("a record is accepted", TIMEOUT, || produce(&mut cluster) == ErrorCode::None);
    }
    // Three slow disks on a busy machine may cause an election during the read.
    let mut attempts = (0..3).map(|_| {
        let leader = cluster.leader("t", 0);
        read_all(&mut cluster.connect(leader), "t", 0)
    });
    let is_final =
        |read: &anyhow::Result<_>| !read.as_ref().is_err_and(|error| error.to_string().contains("NotLeader"));
    let read = attempts.find(is_final).expect("a stable leader").expect("the records");
    assert!(
        offsets.len() > 150 && offsets.iter().all(|offset| read[*offset as usize].value.len() == 900_000)
    );
}
