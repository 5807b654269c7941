//! Tests of consumer, share and streams groups. They use the group `g` and the topic `t`, which has six
//! partitions.

mod assignors;
mod commits;
mod consumer;
mod listing;
mod migration;
mod share;
mod streams;

use chronik_net_codec::modern::*;

use super::*;
use crate::group::modern::Settings;

const ALL: [i32; 6] = [0, 1, 2, 3, 4, 5];

/// Sends a request of this API and returns its response.
macro_rules! ask {
    ($bench:expr, $api:ident, $request:expr) => {
        match $bench.call(1, kind(ModernRequest::$api($request))) {
            GroupResponse::Modern(ModernResponse::$api(answer)) => answer,
            other => panic!("{other:?}"),
        }
    };
}
use ask;

fn kind(request: ModernRequest) -> RequestKind {
    RequestKind::Modern(Arc::new(request), None)
}

fn describe_request() -> DescribeGroups {
    DescribeGroups { group_ids: vec!["g".into()], ..Default::default() }
}

/// Returns a full heartbeat, with subscription, timeout and owned partitions.
fn heartbeat(member: &str, member_epoch: i32, owned: &[i32]) -> ConsumerHeartbeat {
    let row = Partitions { of: Uuid::from_u128(1), partitions: owned.to_vec(), epochs: None };
    ConsumerHeartbeat {
        group_id: "g".into(),
        member_id: member.into(),
        member_epoch,
        rebalance_timeout_ms: 20_000,
        topic_names: Some(vec!["t".into()]),
        owned: Some(Vec::from_iter((!owned.is_empty()).then_some(row))),
        ..Default::default()
    }
}

/// Returns the epoch and partitions in a response, or its error code.
fn assignment_of(response: GroupHeartbeatResponse) -> Result<(i32, Vec<i32>), i16> {
    let partitions =
        response.assignment.into_iter().flat_map(|given| given.topics).flat_map(|row| row.partitions);
    if response.fault.is_none() {
        Ok((response.member_epoch, partitions.collect()))
    } else {
        Err(response.fault.code)
    }
}

impl Harness {
    /// Creates a harness in which the target assignment is recomputed immediately after every change.
    fn modern() -> Self {
        let mut bench = Self::new();
        bench.configure(|settings| {
            settings.limits.iter_mut().for_each(|limits| limits.assignment_interval_ms = 0);
            settings.initial_delay_ms = 0;
        });
        bench.set_topic("t", 1, ALL.len());
        bench
    }

    fn configure(&mut self, change: impl FnOnce(&mut Settings)) {
        change(Arc::make_mut(&mut self.topics.1));
        self.coordinator.set_topics(Arc::new(self.topics.clone()));
    }

    fn set_topic(&mut self, name: &str, id: u128, partition_count: usize) {
        self.topics.0.insert(name.to_owned(), KnownTopic { partition_count, ..topic(name, id) });
        self.configure(|_| {});
    }

    fn send_and_check(&mut self, heartbeat: ConsumerHeartbeat) -> Result<(i32, Vec<i32>), i16> {
        assignment_of(ask!(self, ConsumerGroupHeartbeat, heartbeat))
    }

    /// Sends a heartbeat that reports these owned partitions at the member's current epoch. A new member
    /// joins the group. Returns the assigned partitions.
    fn step(&mut self, member: &str, owned: &[i32]) -> Vec<i32> {
        let epoch = self.epoch_of(member);
        self.send_and_check(heartbeat(member, epoch, owned)).unwrap().1
    }

    fn epoch_of(&mut self, member: &str) -> i32 {
        self.group().members.iter().find(|one| *one.member_id == *member).map_or(0, |one| one.member_epoch)
    }

    fn group(&mut self) -> DescribedGroup<ConsumerMember> {
        ask!(self, ConsumerGroupDescribe, describe_request()).groups.remove(0)
    }

    /// Fails over twice and checks that the group is unchanged. The first new coordinator loads the partition
    /// log followed by half of its rewritten copy. The second loads only the rewritten copy.
    fn fail_over_rewritten(&mut self) {
        let (before, live) = (self.group(), self.coordinator.live_records().collect::<Vec<_>>());
        for log in [[&self.log, &live[..live.len() / 2]].concat(), live] {
            self.log = log;
            self.fail_over();
            assert_eq!(self.group(), before);
        }
    }

    /// Corrupts each byte of each record, one at a time, and checks that a coordinator still loads the other
    /// records.
    fn assert_survives_corruption(&self) {
        let live: Vec<Record> = self.coordinator.live_records().collect();
        for record in &live {
            let whole = [&record.key[..], record.value.as_deref().unwrap()].concat();
            for (index, byte) in (0..whole.len()).flat_map(|index| [0, 0x7f, 0xff].map(|byte| (index, byte)))
            {
                let (mut bytes, mut other) = (whole.clone(), coordinator(&self.config, 0));
                other.set_topics(Arc::new(self.topics.clone()));
                bytes[index] = byte;
                load(&mut other, &live);
                let _ = other.load(None, &bytes[..record.key.len()], Some(&bytes[record.key.len()..]));
                other.activate(0, EPOCH_MS);
                assert!(other.live_records().count() + 1 >= live.len());
            }
        }
    }
}
