//! ElectLeaders, versions 0 to 2. A preferred election is a Raft leadership transfer. An unclean election
//! recovers a partition that has lost its majority (`unclean.rs`).

mod unclean;

use std::collections::BTreeSet;
use std::rc::Rc;

use chronik_net::codec::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use chronik_net::codec::messages::{ElectLeadersRequest, ElectLeadersResponse, TopicName};
use chronik_net::codec::{Response, StrBytes};
use chronik_net::rt::executor::yield_now;
use chronik_wal::types::ShardId;
use kafka_protocol::ResponseError;

use crate::handlers::context::HandlerContext;
use crate::handlers::pacer::Pacer;
use crate::metadata::snapshot::{PartitionView, Snapshot, TopicView};
use crate::shard::controller::elections::Election;
use crate::shard::message::{Reply, Request as ShardRequest};

/// Kafka's codes for the two election types.
const PREFERRED: i8 = 0;
pub(super) const UNCLEAN: i8 = 1;

/// Maximum time to wait for the elections, regardless of the request's timeout. An election may never
/// complete, because other requests may be moving the same leaders elsewhere.
const WAIT_MS_MAX: u32 = 30_000;

/// Minimum time for an unclean election, in which the replicas must describe themselves.
const UNCLEAN_WAIT_MS_MIN: u32 = 5_000;

/// The result for one partition. It has no error while its election is in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Row {
    topic: TopicName,
    index: i32,
    error: Option<(ResponseError, String)>,
}

impl Row {
    fn needs_no_election(&self) -> bool {
        matches!(self.error, Some((ResponseError::ElectionNotNeeded, _)))
    }
}

/// The result of validating a request, before any leader is contacted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ElectionPlan {
    rows: Vec<Row>,
    /// The elections to run, each with the index of its row.
    elections: Vec<(usize, Election)>,
}

/// Handles an ElectLeaders request.
pub async fn elect(context: &Rc<HandlerContext>, request: ElectLeadersRequest) -> Response {
    if !matches!(request.election_type, PREFERRED | UNCLEAN) {
        let code = ResponseError::InvalidRequest.code();
        return Response::ElectLeaders(ElectLeadersResponse::default().with_error_code(code));
    }
    let mut plan = plan_elections(&context.router.snapshot(), &request, yield_now).await;
    let timeout_ms = u32::try_from(request.timeout_ms).unwrap_or(0).min(WAIT_MS_MAX);
    if request.election_type == UNCLEAN {
        let is_for_all = request.topic_partitions.is_none();
        unclean::elect(context, &mut plan.rows, is_for_all, timeout_ms.max(UNCLEAN_WAIT_MS_MIN)).await;
    } else if !plan.elections.is_empty() {
        let elections = plan.elections.iter().map(|(_, election)| *election).collect();
        let query = ShardRequest::Elect { elections, timeout_ms };
        let unfinished = match context.router.request(ShardId(0), query).1.await {
            Some(Reply::Elected(unfinished)) => Some(unfinished),
            _ => None,
        };
        plan.mark_unfinished(unfinished.as_deref());
    }
    // As in Kafka, the response to a request for all partitions lists only those that needed an election.
    let includes_not_needed = request.topic_partitions.is_some();
    Response::ElectLeaders(response(plan.rows, includes_not_needed, yield_now).await)
}

impl ElectionPlan {
    /// Marks the unfinished elections, given in `unfinished`, as failed. If `unfinished` is `None`, marks all elections
    /// as failed.
    fn mark_unfinished(&mut self, unfinished: Option<&[Election]>) {
        let unfinished: Option<BTreeSet<_>> = unfinished.map(|all| all.iter().map(|one| one.group).collect());
        for (row, election) in &self.elections {
            if unfinished.as_ref().is_none_or(|groups| groups.contains(&election.group)) {
                let message = format!("Broker {} did not become the leader in time.", election.to);
                self.rows[*row].error = Some((ResponseError::PreferredLeaderNotAvailable, message));
            }
        }
    }

    fn add(
        &mut self,
        view: &TopicView,
        index: i32,
        partition: &PartitionView,
        snapshot: &Snapshot,
        election_type: i8,
    ) {
        let (error, election) = match choose_leader(snapshot, partition, election_type) {
            Ok(to) => {
                (None, Some(Election { topic_id: view.id, partition: index, group: partition.group, to }))
            }
            Err(error) => (Some(error), None),
        };
        self.elections.extend(election.map(|election| (self.rows.len(), election)));
        let topic = TopicName(StrBytes::from_string(view.name.to_string()));
        self.rows.push(Row { topic, index, error });
    }
}

async fn plan_elections(
    snapshot: &Snapshot,
    request: &ElectLeadersRequest,
    pause: impl AsyncFn(),
) -> ElectionPlan {
    let mut pacer = Pacer::new(pause);
    let mut plan = ElectionPlan::default();
    let election_type = request.election_type;
    let Some(requested_topics) = &request.topic_partitions else {
        for view in snapshot.topics.values() {
            for (partition, index) in view.partitions.iter().zip(0..) {
                plan.add(view, index, partition, snapshot, election_type);
                // The response omits such a row, and only an unclean election can still change it.
                if election_type == PREFERRED && plan.rows.last().is_some_and(Row::needs_no_election) {
                    plan.rows.pop();
                }
                pacer.count_row().await;
            }
        }
        return plan;
    };
    for topic in requested_topics {
        let view = snapshot.topic(&topic.topic);
        for index in &topic.partitions {
            pacer.count_row().await;
            let name: &str = &topic.topic;
            match view.and_then(|view| Some((view, view.partition(*index)?))) {
                Some((view, partition)) => plan.add(view, *index, partition, snapshot, election_type),
                None => {
                    let message = match view {
                        // Every partition repeats the name, so it is cut to the longest valid length.
                        None => format!("No such topic as {name:.249}"),
                        Some(_) => format!("No such partition as {name}-{index}"),
                    };
                    let error = Some((ResponseError::UnknownTopicOrPartition, message));
                    plan.rows.push(Row { topic: topic.topic.clone(), index: *index, error });
                }
            }
        }
    }
    plan
}

/// Returns the replica that should become the leader, or the reason why there is no election.
fn choose_leader(
    snapshot: &Snapshot,
    partition: &PartitionView,
    election_type: i8,
) -> Result<chronik_wal::types::NodeId, (ResponseError, String)> {
    let reject = |code: ResponseError, message: &str| Err((code, message.to_owned()));
    let is_up = |node| snapshot.brokers.contains_key(&node) && !snapshot.fenced.contains(&node);
    let leader = snapshot.acting_leader(partition).filter(|leader| is_up(leader.node));
    let not_needed = "Leader election not needed for topic partition.";
    if election_type == UNCLEAN {
        // This stands unless the active controller finds that the partition has no majority.
        return reject(ResponseError::ElectionNotNeeded, not_needed);
    }
    let preferred = partition.target().first().map(|replica| replica.node);
    let Some(preferred) = preferred.filter(|node| is_up(*node)) else {
        return reject(ResponseError::PreferredLeaderNotAvailable, "The preferred leader cannot be reached.");
    };
    match leader {
        Some(leader) if leader.node == preferred => reject(ResponseError::ElectionNotNeeded, not_needed),
        Some(_) if partition.in_sync.contains(&preferred) => Ok(preferred),
        Some(_) => reject(ResponseError::PreferredLeaderNotAvailable, "The preferred leader is not in sync."),
        None => reject(
            ResponseError::PreferredLeaderNotAvailable,
            "The partition has no known leader that could transfer leadership to the preferred replica.",
        ),
    }
}

async fn response(rows: Vec<Row>, includes_not_needed: bool, pause: impl AsyncFn()) -> ElectLeadersResponse {
    let mut pacer = Pacer::new(pause);
    let mut topics: Vec<ReplicaElectionResult> = Vec::new();
    for row in rows {
        pacer.count_row().await;
        let (code, message) = match row.error {
            Some((ResponseError::ElectionNotNeeded, _)) if !includes_not_needed => continue,
            Some((code, message)) => (code.code(), Some(StrBytes::from_string(message))),
            None => (0, None),
        };
        let result = PartitionResult::default()
            .with_partition_id(row.index)
            .with_error_code(code)
            .with_error_message(message);
        match topics.last_mut() {
            Some(last) if last.topic == row.topic => last.partition_result.push(result),
            _ => topics.push(
                ReplicaElectionResult::default().with_topic(row.topic).with_partition_result(vec![result]),
            ),
        }
    }
    ElectLeadersResponse::default().with_replica_election_results(topics)
}

#[cfg(test)]
mod tests;
