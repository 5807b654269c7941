//! Runs on demand, with an optimised server (`CHRONIK_SERVER`): the cost of the console, and the README's
//! screenshot.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use chronik_tests::broker::{Options, bench_binary};
use chronik_tests::cluster::{self, Cluster};
use chronik_tests::compare::cpu_seconds;
use chronik_tests::process::{Process, status_kib};
use chronik_tests::program::run;
use chronik_tests::topics::create;
use chronik_tests::web::{self, Browser, chromium, console_url_from_log};
use chronik_tests::{bench_run, http, lock, paths, report};

const TOPIC_COUNT: usize = 10_000;

/// Returns the CPU use of a process in percent of a core, while `step` runs every two seconds.
fn cpu_percent(process_id: u32, mut step: impl FnMut()) -> f64 {
    let (before, started_at) = (cpu_seconds(process_id), Instant::now());
    for _ in 0..15 {
        step();
        sleep(Duration::from_secs(2));
    }
    (cpu_seconds(process_id) - before) / started_at.elapsed().as_secs_f64() * 100.0
}

fn max_page_load_ms(browser: &Browser, target: &str, text: &str) -> u128 {
    let time = |_| {
        let started_at = Instant::now();
        browser.get(target).expect(200, text);
        started_at.elapsed().as_millis()
    };
    (0..5).map(time).max().unwrap_or(0)
}

#[test]
#[ignore = "measures: run it by name"]
fn on_demand_cost_of_the_console() {
    let _machine = lock::machine_exclusive();
    let (mut broker, browser) = super::start("web-cost", Options::default().shards(1));
    super::commit(&broker, "group-0", "__consumer_offsets", 0);
    scope(|scope| {
        for first in 0..50 {
            let mut connection = broker.connect();
            scope.spawn(move || {
                for number in (first..TOPIC_COUNT).step_by(50) {
                    let topic = format!("topic-{number}");
                    create(&mut connection, &topic, 1, &[]);
                    chronik_tests::process::eventually("the offset is committed", web::TIMEOUT, || {
                        web::commit_offset(&mut connection, &format!("group-{number}"), &topic, 0)
                    });
                }
            });
        }
    });
    sleep(Duration::from_secs(20));
    let id = broker.process().id();
    let (idle_cpu_percent, idle_rss_kib) = (cpu_percent(id, || ()), status_kib(id, "RssAnon"));
    let browsing_cpu_percent = cpu_percent(id, || _ = browser.get("/").expect(200, "10,000"));
    report(&format!(
        "CPU: {idle_cpu_percent:.2} % of a core without a browser, {browsing_cpu_percent:.2} % with the cluster page open"
    ));
    report(&format!(
        "memory: {idle_rss_kib} KiB, and {} KiB with the cluster page open",
        status_kib(id, "RssAnon")
    ));
    for (target, text) in [
        ("/topics", "10,000 topics"),
        ("/groups", "10,000 groups"),
        ("/topics/topic-7/groups", "group-7"),
        ("/tiering", ""),
    ] {
        report(&format!(
            "{target}: at most {} ms; memory {} KiB",
            max_page_load_ms(&browser, target, text),
            status_kib(id, "RssAnon")
        ));
    }
}

#[test]
#[ignore = "measures: run it by name"]
fn on_demand_produce_latency_beside_ten_searches() {
    let _machine = lock::machine_exclusive();
    let (broker, browser) = super::start("web-searches", Options::default().shards(1));
    bench_run::bench(&broker, "-t backlog -p 6 --client native -c 2000 -s 1024 -n 500000 -w 0s")
        .assert_success();
    for searches in [0, 10, 0, 10, 0, 10] {
        let is_done = AtomicBool::new(false);
        scope(|scope| {
            for _ in 0..searches {
                scope.spawn(|| {
                    while !is_done.load(Ordering::Relaxed) {
                        assert!(matches!(browser.get("/topics/backlog?q=no+such+text").status, 200 | 429));
                        assert_eq!(
                            http::get(&broker.admin_address(), "/health/live").expect("a response").0,
                            200
                        );
                    }
                });
            }
            let run = bench_run::bench(
                &broker,
                "-t paced -p 6 --client native -c 200 -s 256 --rate-limit 20000 -d 8s -w 1s",
            );
            is_done.store(true, Ordering::Relaxed);
            report(&format!(
                "{searches} searches: p99 of produce {} ms",
                run.assert_success().report["latency"]["p99_ms"]
            ));
        });
    }
}

#[test]
#[ignore = "rewrites a file of the manual: run it by name"]
fn on_demand_screenshot_for_the_readme() {
    let mut scenario = chromium("screenshot").expect("Chromium and Node are not skipped");
    let _machine = lock::machine_exclusive();
    let cluster = Cluster::start_with(
        "web-screenshot",
        cluster::Options { consoles: true, ..cluster::Options::default().shards(&[2, 2, 2]) },
    );
    let start_load = |topic: &str, mode: &str, rate: u32, seconds: u32| {
        let mut bench = Command::new(bench_binary());
        let flags = format!(
            "-t {topic} -m {mode} -p 3 -r 3 --client native -c 500 -s 512 -w 0s --rate-limit {rate} -d {seconds}s"
        );
        bench
            .args(["-b", &cluster.bootstrap(), "--topic-config", "retention.bytes=200000000"])
            .args(flags.split(' '));
        Process::start(topic, &mut bench, &cluster.directory().join(format!("{topic}.log")))
            .expect("chronik-bench starts")
    };
    let _steady = start_load("orders", "end-to-end", 2_000, 400);
    for (rate, seconds) in [(1_000, 50), (5_000, 50), (14_000, 40), (3_000, 60), (9_000, 50)] {
        start_load("clicks", "produce", rate, seconds).wait(Duration::from_secs(400));
    }
    let _last = start_load("clicks", "end-to-end", 6_000, 100);
    sleep(Duration::from_secs(50));
    run(
        "screenshot",
        scenario
            .arg(console_url_from_log(|| cluster.log(1)))
            .arg(paths::repository().join("core/docs/console.png")),
    );
}
