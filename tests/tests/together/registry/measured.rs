//! Runs on demand, with an optimised server (`CHRONIK_SERVER`): the figures of the registry's manual page.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use chronik_net::codec::ErrorCode;
use chronik_tests::compare::cpu_seconds;
use chronik_tests::process::status_kib;
use chronik_tests::records::{batch, now_ms};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::{create, delete};
use chronik_tests::{lock, paths, report};
use chronik_wal::compress::Compression;
use chronik_wal::records::BatchBuilder;

use super::external::Apicurio;
use super::*;

const CLIENTS: usize = 8;

fn numbered_schema(number: usize) -> Value {
    let fields = (0..10).map(
        |field| json!({ "name": format!("field_{field}"), "type": ["null", "string"], "default": null }),
    );
    json!({ "type": "record", "name": format!("Event{number}"), "fields": Vec::from_iter(fields) })
}

fn in_parallel<T: Send>(client: impl Fn(usize) -> T + Sync) -> [T; CLIENTS] {
    let client = &client;
    std::thread::scope(|scope| {
        std::array::from_fn(|index| scope.spawn(move || client(index))).map(|one| one.join().unwrap())
    })
}

/// Returns the number of lookups on one connection. An HTTP library would take the CPU time that the server needs.
fn look_up(api: &Api, ids: &[i32], time: Duration) -> usize {
    let (address, prefix) = api.address().split_at(api.address().find('/').unwrap_or(api.address().len()));
    let (mut stream, started_at) = (BufReader::new(TcpStream::connect(address).unwrap()), Instant::now());
    let mut count = 0;
    while started_at.elapsed() < time {
        let request = format!(
            "GET {prefix}/schemas/ids/{} HTTP/1.1\r\nHost: {address}\r\n\r\n",
            ids[count % ids.len()]
        );
        stream.get_mut().write_all(request.as_bytes()).unwrap();
        let mut head = String::new();
        while stream.read_line(&mut head).unwrap() > 2 {}
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        let length =
            head.split_once("ength: ").and_then(|(_, rest)| rest.lines().next()?.parse().ok()).expect(&head);
        stream.read_exact(&mut vec![0; length]).unwrap();
        count += 1;
    }
    count
}

#[test]
#[ignore = "measures: run it by name"]
fn on_demand_registry_lookups_beside_apicurio() {
    assert!(Toolchain::Registry.ensure_installed());
    let _machine = lock::machine_exclusive();
    let ((mut broker, api), directory) =
        (start("registry-lookups", Options::default()), paths::scratch("apicurio"));
    let storage = Broker::start("apicurio-storage");
    let apicurio = Apicurio::start(&storage, directory.path().join("log"), &["-Xmx512m"]);
    for (name, api, process, warm_up_s) in
        [("chronik", &api, broker.process().id(), 1), ("Apicurio", &apicurio.api, apicurio.process.id(), 30)]
    {
        let ids = in_parallel(|first| {
            let api = Api::new(&api.url);
            Vec::from_iter(
                (first..10_000)
                    .step_by(CLIENTS)
                    .map(|number| api.register(&format!("s{number}"), &numbered_schema(number))),
            )
        });
        let run = |seconds| {
            in_parallel(|client| look_up(api, &ids[client], Duration::from_secs(seconds)))
                .iter()
                .sum::<usize>()
        };
        run(warm_up_s);
        let (cpu_before, count) = (cpu_seconds(process), run(5));
        let cpu_us = (cpu_seconds(process) - cpu_before) * 1e6 / count as f64;
        report(&format!(
            "{name}: {} lookups/s, {cpu_us:.0} µs of CPU each, {} MiB",
            count / 5,
            status_kib(process, "VmRSS") >> 10
        ));
    }
}

#[test]
#[ignore = "measures: run it by name"]
fn on_demand_registry_start_with_100_000_schemas() {
    let _machine = lock::machine_exclusive();
    let (mut broker, api) = start("registry-large", Options::default());
    create(&mut broker.connect(), "t", 1, &[]);
    let started_at = Instant::now();
    in_parallel(|first| {
        let api = Api::new(&api.url);
        (first..100_000)
            .step_by(CLIENTS)
            .for_each(|number| _ = api.register(&format!("s{number}"), &numbered_schema(number)));
    });
    report(&format!("registered in {:?}", started_at.elapsed()));
    broker.kill();
    let started_at = Instant::now();
    broker.restart();
    let mut connection = broker.connect();
    connection.ensure_topic("t");
    let mut produce_p99 = |goes_on: &dyn Fn(usize) -> bool| {
        let mut latencies = Vec::new();
        while latencies.is_empty() || goes_on(latencies.len()) {
            let sent_at = Instant::now();
            assert_eq!(connection.produce("t", 0, batch(&["x"])).unwrap().error, ErrorCode::None);
            latencies.push(sent_at.elapsed());
        }
        latencies.sort();
        latencies[latencies.len() * 99 / 100]
    };
    let ready = std::thread::spawn(move || (api.wait_for("/schemas/ids/100000"), started_at.elapsed()).1);
    let (during, after) = (produce_p99(&|_| !ready.is_finished()), produce_p99(&|count| count < 2_000));
    report(&format!(
        "ready after {:?}; produce p99 {during:?} meanwhile, and {after:?} afterwards",
        ready.join().unwrap()
    ));
}

#[test]
#[ignore = "measures: run it by name"]
fn on_demand_registry_cost_of_validation() {
    let _machine = lock::machine_exclusive();
    let (mut broker, api) = start("registry-cost", Options::default().shards(1));
    let (prefix, process, connection) =
        (serialized(api.register("t-value", &schema("a"))), broker.process().id(), &mut broker.connect());
    for (codec, count) in
        [(Compression::None, 60), (Compression::None, 1_000), (Compression::Lz4, 60), (Compression::Zstd, 60)]
    {
        let mut builder = BatchBuilder::new().compression(codec, Default::default());
        for _ in 0..count {
            let text: String =
                (0..10).map(|_| format!("some_field_name={:08x},", rand::random::<u32>())).collect();
            builder.push(now_ms(), None, Some(&[&prefix, text.as_bytes()].concat()));
        }
        let (batch, mut cpu, rounds) = (builder.build().unwrap(), [0.0; 2], 100_000 / count);
        for side in [0, 1, 1, 0, 1, 0, 0, 1] {
            create(connection, "t", 1, &VALIDATION[..side]);
            cpu[side] -= cpu_seconds(process);
            for _ in 0..rounds {
                let sent = [(); 5].map(|()| connection.send_produce("t", 0, batch.clone()).unwrap());
                assert!(
                    sent.iter()
                        .all(|header| connection.produce_response(header).unwrap().error == ErrorCode::None)
                );
            }
            cpu[side] += cpu_seconds(process);
            delete(connection, "t");
        }
        let [off, on] = cpu.map(|seconds| seconds * 1e9 / f64::from(4 * rounds * 5 * count));
        report(&format!(
            "{codec:?}, {count} records of 256 B: {off:.0} ns of CPU each, and {on:.0} ns with validation: {:.2}",
            on / off
        ));
    }
}
