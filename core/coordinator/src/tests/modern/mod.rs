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

const ALL_PARTITIONS: [i32; 6] = [0, 1, 2, 3, 4, 5];

/// Sends a request of this API and returns its response.
macro_rules! request {
    ($harness:expr, $api:ident, $request:expr) => {
        match $harness.call(1, modern_request(ModernRequest::$api($request))) {
            GroupResponse::Modern(ModernResponse::$api(answer)) => answer,
            other => panic!("{other:?}"),
        }
    };
}
use request;

fn modern_request(request: ModernRequest) -> RequestKind {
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
    let partitions = response
        .assignment
        .into_iter()
        .flat_map(|assignment| assignment.topics)
        .flat_map(|row| row.partitions);
    if response.fault.is_none() {
        Ok((response.member_epoch, partitions.collect()))
    } else {
        Err(response.fault.code)
    }
}

impl Harness {
    /// Creates a harness in which the target assignment is recomputed immediately after every change.
    fn modern() -> Self {
        let mut harness = Self::new();
        harness.configure(|settings| {
            settings.limits.iter_mut().for_each(|limits| limits.assignment_interval_ms = 0);
            settings.initial_delay_ms = 0;
        });
        harness.set_topic("t", 1, ALL_PARTITIONS.len());
        harness
    }

    fn configure(&mut self, change: impl FnOnce(&mut Settings)) {
        change(Arc::make_mut(&mut self.topics.1));
        self.coordinator.set_topics(Arc::new(self.topics.clone()));
    }

    fn set_topic(&mut self, name: &str, id: u128, partition_count: usize) {
        self.topics.0.insert(name.to_owned(), KnownTopic { partition_count, ..topic(name, id) });
        self.configure(|_| {});
    }

    fn consumer_heartbeat(&mut self, heartbeat: ConsumerHeartbeat) -> Result<(i32, Vec<i32>), i16> {
        assignment_of(request!(self, ConsumerGroupHeartbeat, heartbeat))
    }

    /// Sends a heartbeat that reports these owned partitions at the member's current epoch. A new member
    /// joins the group. Returns the assigned partitions.
    fn heartbeat_owning(&mut self, member: &str, owned: &[i32]) -> Vec<i32> {
        let epoch = self.epoch_of(member);
        self.consumer_heartbeat(heartbeat(member, epoch, owned)).unwrap().1
    }

    fn epoch_of(&mut self, member: &str) -> i32 {
        self.describe_group()
            .members
            .iter()
            .find(|described_member| *described_member.member_id == *member)
            .map_or(0, |described_member| described_member.member_epoch)
    }

    fn describe_group(&mut self) -> DescribedGroup<ConsumerMember> {
        request!(self, ConsumerGroupDescribe, describe_request()).groups.remove(0)
    }

    /// Fails over twice and checks that the group is unchanged. The first new coordinator loads the partition
    /// log followed by half of its rewritten copy. The second loads only the rewritten copy.
    fn fail_over_with_rewritten_log(&mut self) {
        let (before, live) = (self.describe_group(), self.coordinator.live_records().collect::<Vec<_>>());
        for log in [[&self.log, &live[..live.len() / 2]].concat(), live] {
            self.log = log;
            self.fail_over();
            assert_eq!(self.describe_group(), before);
        }
    }

    /// Corrupts each byte of each record, one at a time, and checks that a coordinator still loads the other
    /// records.
    fn assert_survives_corruption(&self) {
        let live: Vec<Record> = self.coordinator.live_records().collect();
        for record in &live {
            let record_bytes = [&record.key[..], record.value.as_deref().unwrap()].concat();
            for (index, byte) in
                (0..record_bytes.len()).flat_map(|index| [0, 0x7f, 0xff].map(|byte| (index, byte)))
            {
                let (mut bytes, mut other) = (record_bytes.clone(), coordinator(&self.config, 0));
                other.set_topics(Arc::new(self.topics.clone()));
                bytes[index] = byte;
                load(&mut other, &live);
                let _ = other.load(None, &bytes[..record.key.len()], Some(&bytes[record.key.len()..]));
                other.activate(0, START_WALL_MS);
                assert!(other.live_records().count() + 1 >= live.len());
            }
        }
    }
}
