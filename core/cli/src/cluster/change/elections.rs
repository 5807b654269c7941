//! Makes preferred replicas the leaders, for `cluster rebalance`, `add` and `move-leader`.
//!
//! Invariant: an election counts as complete only when the metadata shows the new leader, and that node does not deny it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_net_client::error::{error_name, error_text};
use chronik_net_client::requests::topic_name;
use chronik_net_codec::ApiKey;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse};

use super::{ClusterAdmin, print_progress};
use crate::cluster::plan::Move;
use crate::cluster::status::conditions::unfit_leaders;
use crate::cluster::status::rejected_by_leaders;
use crate::cluster::view::{Partition, View};
use crate::cluster::{Failure, print_warning};

/// Longest timeout of one request. Between requests, the command looks for nodes that can no longer lead.
const REQUEST_TIMEOUT_MS: i32 = 5_000;
/// Interval at which the command says what it waits for.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

impl ClusterAdmin {
    /// Elects every preferred leader that is up and not impaired. Returns the number of leaders changed.
    pub(super) fn elect_preferred_leaders(&mut self, view: &View) -> Result<usize, Failure> {
        let needs_election =
            |one: &&Partition| one.leader.is_some() && one.leader != one.replicas.first().copied();
        let election = |one: &Partition| Move {
            topic: one.topic.clone(),
            index: one.index,
            replicas: one.replicas.clone(),
        };
        let elections = Vec::from_iter(view.partitions.iter().filter(needs_election).map(election));
        let count = elections.len();
        Ok(count - self.run_elections(elections, true)?)
    }

    /// Makes the first replica of a move the leader.
    pub(super) fn elect(&mut self, election: Move) -> Result<(), Failure> {
        self.run_elections(vec![election], false).map(drop)
    }

    /// Returns the number of elections that `skips_unfit` has left out.
    fn run_elections(&mut self, mut pending: Vec<Move>, skips_unfit: bool) -> Result<usize, Failure> {
        let (mut skipped_count, mut reported_at) = (0, Instant::now());
        loop {
            let view = self.read_view()?;
            self.drop_completed(&view, &mut pending);
            if skips_unfit && !pending.is_empty() {
                skipped_count += self.drop_unfit(&view, &mut pending);
            }
            let Some(first) = pending.first() else { return Ok(skipped_count) };
            let reason =
                self.request_elections(&pending)?.map(|reason| format!(" ({reason})")).unwrap_or_default();
            let state = format!(
                "{} leader(s) have not changed, including {}-{}{reason}",
                pending.len(),
                first.topic,
                first.index
            );
            if !self.deadline.wait_for_next_poll() {
                return Err(Failure::NotInTime(format!("{state}; timed out (--timeout)")));
            }
            if reported_at.elapsed() >= REPORT_INTERVAL {
                reported_at = Instant::now();
                print_progress(&state);
            }
        }
    }

    fn drop_completed(&self, view: &View, pending: &mut Vec<Move>) {
        let partition_of = |election: &Move| view.partition(&election.topic, election.index);
        let is_elected =
            |election: &Move, partition: &Partition| partition.leader == election.replicas.first().copied();
        let elected = pending.iter().filter_map(|election| {
            partition_of(election).filter(|partition| is_elected(election, partition))
        });
        // Metadata keeps naming a leader that has stepped down without a successor.
        let rejected = rejected_by_leaders(view, &self.query_access(), &Vec::from_iter(elected));
        pending.retain(|election| {
            partition_of(election).is_some_and(|partition| {
                !is_elected(election, partition) || rejected.contains(&partition.name())
            })
        });
    }

    /// Drops the elections of nodes that are down or impaired, with a warning, and returns their number.
    fn drop_unfit(&self, view: &View, pending: &mut Vec<Move>) -> usize {
        let unfit = BTreeMap::from_iter(unfit_leaders(view, &self.query_access()));
        let mut counts = BTreeMap::<_, usize>::new();
        pending.retain(|election| {
            let Some(node) = election.replicas.first() else { return false };
            let is_up = view.nodes.get(node).is_some_and(|known| known.is_up);
            let reason = if is_up { unfit.get(node).copied() } else { Some("is down") };
            reason.inspect(|reason| *counts.entry((*node, *reason)).or_default() += 1).is_none()
        });
        for ((node, reason), count) in &counts {
            print_warning(&format!(
                "node {node} {reason}, so other nodes go on leading {count} of its partition(s)"
            ));
        }
        counts.into_values().sum()
    }

    /// Requests preferred leader elections. Returns the reason if one of them cannot be held at present.
    fn request_elections(&mut self, elections: &[Move]) -> Result<Option<String>, Failure> {
        let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
        elections.iter().for_each(|election| topics.entry(&election.topic).or_default().push(election.index));
        let topics = topics.into_iter().map(|(topic, partitions)| {
            TopicPartitions::default().with_topic(topic_name(topic)).with_partitions(partitions)
        });
        let request = ElectLeadersRequest::default()
            .with_timeout_ms(self.request_timeout_ms().min(REQUEST_TIMEOUT_MS))
            .with_topic_partitions(Some(topics.collect()));
        let response: ElectLeadersResponse = self.client.send(ApiKey::ElectLeaders, &request)?;
        if response.error_code == ResponseError::ClusterAuthorizationFailed.code() {
            return Err(Failure::Refused(format!(
                "no leader was changed: {}",
                error_text(response.error_code, None)
            )));
        }
        if response.error_code != 0 {
            return Ok(Some(error_name(response.error_code)));
        }
        let not_needed = ResponseError::ElectionNotNeeded.code();
        let rows = response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
        let failed = rows.filter(|row| row.error_code != 0 && row.error_code != not_needed);
        Ok(failed.map(|row| error_text(row.error_code, row.error_message.as_ref())).next())
    }
}
