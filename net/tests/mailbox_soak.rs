//! Tests the wake-up guarantee with millions of cross-shard round trips between two executors.
//!
//! By default, the tests check that nothing is lost or hangs, and report the worst round trip. With
//! `CHRONIK_SOAK_STRICT=1`, on an idle machine, no round trip may take longer than 20 ms:
//!
//! ```text
//! CHRONIK_SOAK_STRICT=1 cargo test --release -p chronik-net --test mailbox_soak -- --nocapture
//! ```
#![allow(clippy::print_stderr)]

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use chronik_net::rt::executor::{Runtime, ShardsConfig, run_shards};
use chronik_net::rt::mailbox::{Full, Outbox, Receiver, Sender, Unbound, mailbox};
use chronik_net::rt::{clock, wakeup_timer};

/// No wake-up may be later than this on an idle machine.
const ROUND_TRIP_NS_MAX: u64 = 20_000_000;
/// The run counts as hung if it makes no progress for this long.
const HANG_TIMEOUT: Duration = Duration::from_secs(20);

/// The time at which the ping was sent, echoed by the other shard.
type Ping = u64;

#[derive(Clone, Copy, Debug, Default)]
struct Report {
    trips: u64,
    max_round_trip_ns: u64,
    total_ns: u64,
    late_count: u64,
    missed_wakeups: u64,
    /// The longest time that a shard's loop was blocked. This delay is caused by the machine, not the
    /// mailbox.
    max_tick_delay_ns: u64,
}

struct ShardParams {
    inbox: Unbound<Ping>,
    peer: Sender<Ping>,
}

/// Lock that lets only one test at a time use the two cores.
static TEST_LOCK: Mutex<()> = Mutex::new(());

/// Sends `trips` pings, with at most `window` in flight, and measures each.
async fn ping(
    mut inbox: Receiver<Ping>,
    peer: Sender<Ping>,
    trips: u64,
    window: u64,
    completed_trips: &AtomicU64,
) -> Report {
    let mut report = Report::default();
    let mut outbox = Outbox::new(peer);
    let mut sent = 0;
    while report.trips < trips {
        while sent < trips && sent - report.trips < window {
            outbox.send(clock::monotonic_ns());
            sent += 1;
        }
        outbox.flush();
        let first = inbox.recv().await;
        let mut next = Some(first);
        while let Some(sent_ns) = next {
            let round_trip_ns = clock::monotonic_ns() - sent_ns;
            report.trips += 1;
            report.total_ns += round_trip_ns;
            report.max_round_trip_ns = report.max_round_trip_ns.max(round_trip_ns);
            report.late_count += u64::from(round_trip_ns > ROUND_TRIP_NS_MAX);
            next = inbox.try_recv();
        }
        completed_trips.store(report.trips, Ordering::Relaxed);
    }
    report
}

async fn pong(mut inbox: Receiver<Ping>, peer: Sender<Ping>, trips: u64) {
    for _ in 0..trips {
        let mut ping = inbox.recv().await;
        while let Err(Full(returned)) = peer.try_send(ping) {
            ping = returned;
            chronik_net::rt::executor::yield_now().await;
        }
    }
}

/// Runs one soak test and checks that it keeps making progress.
fn soak(runtime: Runtime, trips: u64, window: u64) -> Report {
    let (to_zero, inbox_zero) = mailbox(1_024).unwrap();
    let (to_one, inbox_one) = mailbox(1_024).unwrap();
    let shard_params = vec![
        ShardParams { inbox: inbox_zero, peer: to_one },
        ShardParams { inbox: inbox_one, peer: to_zero },
    ];
    let completed_trips = Arc::new(AtomicU64::new(0));
    let report = Arc::new(Mutex::new(Report::default()));
    let config = ShardsConfig { runtime, ..ShardsConfig::new(2) };
    let (shard_done, shard_report) = (completed_trips.clone(), report.clone());
    let shards = run_shards(&config, shard_params, move |context, params| {
        let (completed_trips, report) = (shard_done.clone(), shard_report.clone());
        async move {
            let _outstanding = wakeup_timer::outstanding();
            let inbox = params.inbox.bind().unwrap();
            if context.shard == 0 {
                let measured = ping(inbox, params.peer, trips, window, &completed_trips).await;
                let mut report = report.lock().unwrap();
                let other = *report;
                *report = Report {
                    missed_wakeups: other.missed_wakeups,
                    max_tick_delay_ns: other.max_tick_delay_ns,
                    ..measured
                };
            } else {
                pong(inbox, params.peer, trips).await;
            }
            let stats = wakeup_timer::stats();
            let mut report = report.lock().unwrap();
            report.missed_wakeups += stats.rescues;
            report.max_tick_delay_ns = report.max_tick_delay_ns.max(stats.worst_tick_late_ns);
        }
    })
    .unwrap();
    assert_progress_until_done(&completed_trips, trips);
    shards.join();
    let report = *report.lock().unwrap();
    assert_eq!(report.trips, trips);
    report
}

fn assert_progress_until_done(completed_trips: &AtomicU64, trips: u64) {
    let mut last = (0, Instant::now());
    loop {
        let trip_count = completed_trips.load(Ordering::Relaxed);
        if trip_count >= trips {
            return;
        }
        if trip_count != last.0 {
            last = (trip_count, Instant::now());
        }
        assert!(last.1.elapsed() < HANG_TIMEOUT, "hung after {trip_count} of {trips} round trips");
        thread::sleep(Duration::from_millis(20));
    }
}

fn print_report(runtime: Runtime, name: &str, report: Report) {
    eprintln!(
        "{runtime:?}, {name}: {} round trips, mean {:.1} us, worst {:.2} ms, {} over 20 ms, {} woken by the \
         safety timer, worst timer delay {:.2} ms",
        report.trips,
        report.total_ns as f64 / report.trips as f64 / 1e3,
        report.max_round_trip_ns as f64 / 1e6,
        report.late_count,
        report.missed_wakeups,
        report.max_tick_delay_ns as f64 / 1e6
    );
}

#[test]
fn two_million_round_trips_none_lost() {
    let _test_guard = TEST_LOCK.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    let strict = std::env::var_os("CHRONIK_SOAK_STRICT").is_some();
    let (sequential_trips, pipelined_trips) = if strict { (500_000, 2_000_000) } else { (60_000, 1_940_000) };
    for runtime in Runtime::ALL {
        // Run the full length only on the default runtime.
        let divisor = if strict || runtime == Runtime::default() { 1 } else { 20 };
        let single = soak(runtime, sequential_trips / divisor, 1);
        print_report(runtime, "one at a time", single);
        let parallel = soak(runtime, pipelined_trips / divisor, 64);
        print_report(runtime, "64 at a time", parallel);
        if strict {
            assert_eq!(
                single.late_count + parallel.late_count,
                0,
                "round trips took longer than 20 ms on an idle machine"
            );
        }
    }
}

#[test]
fn nothing_hangs_when_every_core_is_busy() {
    let _test_guard = TEST_LOCK.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    let stop = Arc::new(AtomicBool::new(false));
    let spinners: Vec<_> = (0..thread::available_parallelism().map_or(2, usize::from))
        .map(|_| {
            let stop = stop.clone();
            thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            })
        })
        .collect();
    let strict = std::env::var_os("CHRONIK_SOAK_STRICT").is_some();
    for runtime in Runtime::ALL {
        let single = soak(runtime, if strict { 20_000 } else { 1_000 }, 1);
        print_report(runtime, "contended, one at a time", single);
        let parallel = soak(runtime, if strict { 1_000_000 } else { 100_000 }, 64);
        print_report(runtime, "contended, 64 at a time", parallel);
    }
    stop.store(true, Ordering::Relaxed);
    for spinner in spinners {
        spinner.join().unwrap();
    }
}
