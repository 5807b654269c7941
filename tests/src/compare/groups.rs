//! Scenarios for share groups and for consumer groups that use the new rebalance protocol. The brokers use
//! their default configs.
//!
//! Like the Java consumer, a member sends heartbeats at the interval that the broker requests, and
//! immediately after its assignment changes. The members either share 100 connections or have one connection
//! each. Each scenario runs several times as a warm-up before the measured run.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use chronik_net::codec::modern::{ConsumerHeartbeat, ModernRequest, ModernResponse};

use super::side::Side;
use super::{Metric, Plan, Target};
use crate::groups::{
    ACCEPT, SHARE_RESET_EARLIEST, ShareTestMember, init_share_group, join_heartbeat, next_heartbeat,
};
use crate::process::poll_until;
use crate::topics::alter_group;
use crate::transactions::find_coordinator;
use crate::wire::Connection;
use crate::{records, report};

const THREADS: usize = 100;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// Time to wait after a group has changed. chronik temporarily shortens the heartbeat interval after a
/// change; after this time, members send no more heartbeats to chronik than to Kafka.
const STABLE_TIME: Duration = Duration::from_secs(16);
const BACKLOG_RECORDS: i64 = 10_000_000;

/// The members of equally sized consumer groups that all subscribe to one topic.
struct MemberPool {
    topic: &'static str,
    group_size: usize,
    /// Number of partitions assigned to each member.
    assigned_counts: Vec<AtomicUsize>,
    /// Number of members that have left their group. These are always the lowest-numbered members.
    absent_count: AtomicUsize,
    has_ended: AtomicBool,
}

impl MemberPool {
    /// Keeps `count` members sending heartbeats while `body` runs.
    fn run_while<T>(
        address: &str,
        topic: &'static str,
        (count, group_size): (usize, usize),
        connections: usize,
        body: impl FnOnce(&Self) -> T,
    ) -> T {
        let pool = &Self {
            topic,
            group_size,
            assigned_counts: (0..count).map(|_| 0.into()).collect(),
            absent_count: 0.into(),
            has_ended: false.into(),
        };
        let open_thread_connections =
            |_| (0..connections / THREADS).map(|_| Connection::open(address)).collect();
        let connections: Vec<Vec<Connection>> = (0..THREADS).map(open_thread_connections).collect();
        scope(|scope| {
            for (thread_index, thread_connections) in connections.into_iter().enumerate() {
                scope.spawn(move || pool.run_members(thread_connections, thread_index));
            }
            let result = body(pool);
            pool.has_ended.store(true, Relaxed);
            result
        })
    }

    /// Runs the members of one thread. Their first heartbeats are spread evenly over one interval.
    fn run_members(&self, mut connections: Vec<Connection>, thread_index: usize) {
        let join = |number: usize| {
            join_heartbeat(
                &format!("{}-{}", self.topic, number / self.group_size),
                &format!("member-{number}"),
                self.topic,
            )
        };
        let first_heartbeat_at = |number: usize| {
            Instant::now() + HEARTBEAT_INTERVAL * number as u32 / self.assigned_counts.len() as u32
        };
        let mut members: Vec<_> = (thread_index..self.assigned_counts.len())
            .step_by(THREADS)
            .map(|number| (number, join(number), first_heartbeat_at(number)))
            .collect();
        while !self.has_ended.load(Relaxed) {
            let mut wake_at = Instant::now() + Duration::from_millis(50);
            for (number, heartbeat, due) in &mut members {
                let is_leaving = *number < self.absent_count.load(Relaxed);
                while if is_leaving { heartbeat.member_epoch > 0 } else { *due <= Instant::now() } {
                    let index = *number / THREADS % connections.len();
                    let request = ConsumerHeartbeat {
                        member_epoch: if is_leaving { -1 } else { heartbeat.member_epoch },
                        ..heartbeat.clone()
                    };
                    let ModernResponse::ConsumerGroupHeartbeat(response) =
                        connections[index].call_group_api(&ModernRequest::ConsumerGroupHeartbeat(request))
                    else {
                        unreachable!("the response is decoded as a ConsumerGroupHeartbeat")
                    };
                    let is_staying = response.fault.is_none() && !is_leaving;
                    *heartbeat =
                        if is_staying { next_heartbeat(heartbeat, &response) } else { join(*number) };
                    if let Some(owned) = &heartbeat.owned {
                        self.assigned_counts[*number].store(
                            owned.iter().map(|topic_partitions| topic_partitions.partitions.len()).sum(),
                            Relaxed,
                        );
                    }
                    let wait_ms = if is_staying && heartbeat.owned.is_some() {
                        0
                    } else {
                        response.heartbeat_interval_ms.max(100)
                    };
                    *due = Instant::now() + Duration::from_millis(wait_ms.unsigned_abs().into());
                }
                wake_at = if is_leaving { wake_at } else { wake_at.min(*due) };
            }
            sleep(wake_at.saturating_duration_since(Instant::now()));
        }
    }

    /// Makes the first `absent_count` members leave and the others join. Returns the seconds until `partitions`
    /// partitions are evenly assigned.
    fn rebalance_until_stable(&self, absent_count: usize, partitions: usize) -> f64 {
        let (started, present) = (Instant::now(), &self.assigned_counts[absent_count..]);
        self.absent_count.store(absent_count, Relaxed);
        let partition_counts = || present.iter().map(|assigned_count| assigned_count.load(Relaxed));
        let is_stable = poll_until(Duration::from_secs(120), || {
            partition_counts().sum::<usize>() == partitions
                && partition_counts().all(|assigned_count| assigned_count >= partitions / present.len())
        });
        self.has_ended.store(!is_stable, Relaxed);
        assert!(is_stable, "the groups did not reach an even assignment");
        started.elapsed().as_secs_f64()
    }
}

/// Creates the offsets topic, then `topic`. In the opposite order, the offsets topic would have to wait until
/// Kafka had created the directories of all partitions of `topic`.
fn create_after_offsets_topic(side: &Side, topic: &str, partitions: i32) {
    find_coordinator(&mut Connection::open(&side.addresses()[0]), 0, "any");
    side.create_topic(topic, partitions, &[]);
}

/// Measures rebalances of a large consumer group.
pub fn rebalance(side: &mut Side, _: &Plan) -> Vec<Metric> {
    const SCENARIO: &str =
        "stable group of 1,000 members, 5,000 partitions: time until every partition is assigned";
    create_after_offsets_topic(side, "wide", 5_000);
    let [after_leave, after_rejoin] =
        MemberPool::run_while(&side.addresses()[0], "wide", (1_000, 1_000), THREADS, |pool| {
            for absent_count in [0, 100, 0, 100, 0] {
                pool.rebalance_until_stable(absent_count, 5_000);
            }
            sleep(STABLE_TIME);
            [100, 0].map(|absent_count| pool.rebalance_until_stable(absent_count, 5_000))
        });
    vec![
        Metric::new(SCENARIO, "after 10% of the members leave", "s", after_leave),
        Metric::new(SCENARIO, "after these members rejoin", "s", after_rejoin),
        Metric::new(SCENARIO, "total", "s", after_leave + after_rejoin).with_target(Target::AtMost(0.5)),
    ]
}

/// Measures the broker's CPU use for the heartbeats of many stable consumer groups.
pub fn heartbeats(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    let variants = [
        ("narrow", THREADS, "broker CPU, 100 connections"),
        ("apart", 10_000, "broker CPU, one connection per member"),
    ];
    let measure = |(topic, connections, metric_name)| {
        create_after_offsets_topic(side, topic, 100);
        let percent =
            MemberPool::run_while(&side.addresses()[0], topic, (10_000, 100), connections, |pool| {
                pool.rebalance_until_stable(0, 10_000);
                // Wait longer than a session timeout, so that the previous run's members have expired.
                for _ in 0..3 {
                    report(&format!("warming up: {:.1} %", side.measure_idle_cpu_percent(STABLE_TIME)));
                }
                side.measure_idle_cpu_percent(plan.idle_duration)
            });
        Metric::new("heartbeats of 10,000 members in 100 stable groups", metric_name, "% of a core", percent)
            .with_target(Target::AtMost(0.3))
    };
    variants.map(measure).into()
}

/// Measures a share group that consumes a backlog.
pub fn share_group_backlog(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    side.create_topic("jobs", 1, &[]);
    let (mut connection, batch) =
        (Connection::open(&side.addresses()[0]), records::batch(&[[b'j'; 100]; 100]));
    for _ in 0..BACKLOG_RECORDS / 10_000 {
        let sent: Vec<_> = (0..100)
            .map(|_| connection.send_produce("jobs", 0, batch.clone()).expect("the request can be sent"))
            .collect();
        sent.iter().for_each(|header| {
            assert_eq!(connection.produce_response(header).expect("a response").error.code(), 0)
        });
    }
    let mut metrics = Vec::new();
    for (scenario, max_records) in [
        ("share group of 50 members, one partition, 100 B records, 500 records per fetch", 500),
        ("share group of 50 members, one partition, 100 B records, 10 records per fetch", 10),
    ] {
        // Repeat until four consecutive runs do not improve the rate.
        let mut runs: Vec<[f64; 2]> = Vec::new();
        let best = |runs: &[[f64; 2]]| runs.iter().map(|[rate, _]| *rate).fold(0.0, f64::max);
        while runs.len() <= 4 || best(&runs) > 1.03 * best(&runs[..runs.len() - 4]) {
            runs.push(consume_backlog(
                side,
                &format!("jobs-{max_records}-{}", runs.len()),
                max_records,
                plan.load_duration,
            ));
        }
        report(&format!("{scenario}: {runs:.2?}"));
        let [rate, cpu] =
            [0, 1].map(|index| runs.iter().rev().take(4).map(|run| run[index]).sum::<f64>() / 4.0);
        metrics.push(
            Metric::new(scenario, "records acknowledged per second", "/s", rate)
                .with_target(Target::AtLeast(2.0)),
        );
        metrics.push(Metric::new(scenario, "broker CPU per record", "µs", cpu));
    }
    metrics
}

/// Consumes the backlog with a new share group. Returns the number of records acknowledged per second, and
/// the broker's CPU time per record in microseconds.
fn consume_backlog(side: &mut Side, group: &str, max_records: i32, time: Duration) -> [f64; 2] {
    let (addresses, acknowledged_count, has_ended) =
        (side.addresses(), AtomicI64::new(0), AtomicBool::new(false));
    alter_group(&mut Connection::open(&addresses[0]), group, &[SHARE_RESET_EARLIEST]);
    init_share_group(&addresses, group, "jobs", 1);
    let work = |number: usize| {
        let (mut member, mut acknowledgements) =
            (ShareTestMember::new(&addresses[0], "jobs", &format!("member-{number}")), Vec::new());
        // Acquire whole batches, as clients do by default, unless a batch has more records than requested.
        (member.request.group_id, member.request.acquire_mode) =
            (Some(group.into()), i8::from(max_records < 100));
        while !has_ended.load(Relaxed) {
            let delivery = member.acknowledge_and_fetch(&acknowledgements, max_records);
            acknowledged_count.fetch_add(
                acknowledgements
                    .iter()
                    .filter(|_| delivery.acknowledge_fault.is_none())
                    .map(|(first, last, _)| last - first + 1)
                    .sum(),
                Relaxed,
            );
            acknowledgements = delivery
                .acquired
                .iter()
                .map(|range| (range.first_offset, range.last_offset, ACCEPT))
                .collect();
        }
    };
    scope(|scope| {
        for number in 0..50 {
            scope.spawn(move || work(number));
        }
        sleep(Duration::from_millis(500));
        let (started, before, cpu) = (Instant::now(), acknowledged_count.load(Relaxed), side.cpu_seconds());
        poll_until(time, || acknowledged_count.load(Relaxed) > BACKLOG_RECORDS * 9 / 10);
        has_ended.store(true, Relaxed);
        let count = (acknowledged_count.load(Relaxed) - before) as f64;
        [count / started.elapsed().as_secs_f64(), (side.cpu_seconds() - cpu) * 1e6 / count]
    })
}
