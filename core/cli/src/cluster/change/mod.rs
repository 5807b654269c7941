//! Executes plans: sends requests to the cluster and waits until the changes are complete.
//!
//! The cluster completes every started reassignment on its own. A command that is interrupted or times out
//! loses nothing, and resumes when it is run again. Progress goes to standard error, the outcome to standard
//! output.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::time::Duration;

use chronik_core_health::Kind;
use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::client::{Client, Deadline};
use chronik_net_client::error::error_text;
use chronik_net_client::requests::topic_name;
use chronik_net_codec::{ApiKey, tags};
use chronik_text::terminal::printable;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse, BrokerId, UnregisterBrokerRequest, UnregisterBrokerResponse,
};
use kafka_protocol::protocol::StrBytes;
use serde_json::json;

use super::checked_view::{CheckedView, DESCRIBE_TOPICS_HINT, OUTDATED_MESSAGE, may_lack_topics};
use super::layout::ShardLayout;
use super::mover::Mover;
use super::plan::{self, Move};
use super::status::conditions::unfit_nodes;
use super::status::policy;
use super::view::{DESCRIBE_DENIED_MESSAGE, Partition, View};
use super::{Failure, Outcome, print_warning};

mod drain;
mod elections;
mod shrink;

/// Replication factor of internal topics, once the cluster has that many nodes.
const INTERNAL_REPLICATION_FACTOR: usize = 3;
/// Longest timeout of a single change request, in milliseconds.
const REQUEST_TIMEOUT_MS: i32 = 30_000;
/// Time after which a command goes on without a node that accepts a connection and stays silent.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Maximum number of moves listed individually.
const LISTED_REASSIGNMENTS_MAX: usize = 100;

/// Executes one command that changes the cluster.
pub(crate) struct ClusterAdmin {
    client: Client,
    deadline: Deadline,
    /// The allowance of each disk in the first plan. A new one in each plan would fill the disk step by step.
    allowances: BTreeMap<i32, u64>,
    /// The nodes of which the output has said that they get no replicas.
    named_nodes: BTreeSet<i32>,
    /// Whether something else has replaced one of the moves.
    was_overruled: bool,
}

impl ClusterAdmin {
    /// Creates a change that uses `client` and times out at `deadline`.
    pub(crate) fn new(client: Client, deadline: Deadline) -> Self {
        Self {
            client,
            deadline,
            allowances: BTreeMap::new(),
            named_nodes: BTreeSet::new(),
            was_overruled: false,
        }
    }

    fn request_timeout_ms(&self) -> i32 {
        self.client.access().request_deadline().request_timeout_ms(REQUEST_TIMEOUT_MS)
    }

    /// Returns the settings for a query of single nodes, which the metadata may still list as up although they are paused.
    fn query_access(&self) -> ConnectionSettings {
        self.client.access().clone().with_setup_timeout(SILENCE_MAX)
    }

    /// Returns the view and the disks from which to plan. An unfit node counts as down, so that it gets no replica and no leadership.
    fn planning_input(&mut self, view: &View, draining: Option<i32>) -> (View, ShardLayout) {
        let access = self.query_access();
        let mut layout = ShardLayout::read(view, &access);
        // One lost response must not change a plan.
        if layout.silent_nodes(view).any(|id| !self.named_nodes.contains(&id))
            && self.deadline.wait_for_next_poll()
        {
            layout = ShardLayout::read(view, &access);
        }
        let mut responding = view.clone();
        layout.silent_nodes(view).for_each(|id| _ = responding.nodes.remove(&id));
        let (mut unfit, mut view) = (Vec::new(), view.clone());
        for (id, fault) in unfit_nodes(&responding, draining, &access) {
            view.nodes.entry(id).and_modify(|node| node.is_up = false);
            layout.full_nodes.extend((fault.kind == Kind::DiskFull).then_some(id));
            unfit.push((id, fault.reason));
        }
        unfit.extend(
            layout
                .silent_nodes(&view)
                .filter(|id| Some(*id) != draining)
                .map(|id| (id, "does not report its disk")),
        );
        for (id, reason) in unfit.into_iter().filter(|(id, _)| self.named_nodes.insert(*id)) {
            print_progress(&format!("node {id} {reason}, and gets no new replicas"));
        }
        for (id, disk) in &mut layout.disks {
            disk.allowance_bytes = *self.allowances.entry(*id).or_insert(disk.allowance_bytes);
        }
        (view, layout)
    }

    /// Sets the replication factor of every partition of a topic. Returns the number of partitions changed.
    pub(crate) fn set_replication_factor(&mut self, topic: &str, replicas: usize) -> Result<usize, Failure> {
        let view = self.read_view()?;
        let eligible_count = view.eligible().len();
        if replicas > eligible_count {
            return Err(Failure::Refused(format!(
                "a replication factor of {replicas} needs as many nodes, but only {eligible_count} are up and not \
                 drained: add nodes first (cluster add)"
            )));
        }
        self.check_factor_would_last(&view, topic, replicas)?;
        let (mut view, mut changed) = (view, 0);
        // A recovery that was running may have added replicas since the first plan.
        for _ in 0..2 {
            let (planned_on, layout) = self.planning_input(&view, None);
            let moves = plan::resize(&planned_on, &layout, replicas, |partition| partition.topic == topic);
            changed += self.reassign(&moves, &view, false)?;
            view = self
                .wait_for_reassignments(|partition| partition.topic == topic && partition.is_reassigning())?;
        }
        let partitions = view.partitions.iter().filter(|partition| partition.topic == topic);
        match partitions.filter(|partition| partition.target().len() != replicas).count() {
            0 => Ok(changed),
            count => Err(Failure::Refused(format!(
                "{count} partition(s) do not have {replicas} replicas, because too few nodes are up and have disk \
                 space: add space or nodes, and run the command again"
            ))),
        }
    }

    /// Fails if the active controller would give an internal topic more replicas again.
    fn check_factor_would_last(&self, view: &View, topic: &str, replicas: usize) -> Result<(), Failure> {
        if !view
            .partitions
            .iter()
            .any(|one| one.is_internal && one.topic == topic && one.target().len() > replicas)
        {
            return Ok(());
        }
        let name = match topic {
            "__transaction_state" => "transaction.state.log.replication.factor",
            "__share_group_state" => "share.coordinator.state.topic.replication.factor",
            _ => "offsets.topic.replication.factor",
        };
        let values = policy::read(view, &self.query_access()).remove(name).unwrap_or_default();
        let configured = values.keys().filter_map(|value| value.parse().ok()).max();
        match configured.unwrap_or(INTERNAL_REPLICATION_FACTOR).min(plan::serving_nodes(view).len()) {
            factor if factor > replicas => Err(Failure::Refused(format!(
                "the cluster would give the internal topic {topic} {factor} replicas again: lower {name} on all nodes first"
            ))),
            _ => Ok(()),
        }
    }

    /// Marks a node as draining, or clears the mark. Once a marked node has no replicas left, no new
    /// partitions are assigned to it.
    fn mark_draining(&mut self, node: i32, draining: bool) -> Result<(), Failure> {
        let mark = tags::encode_draining_flag(node, draining);
        let request = AlterPartitionReassignmentsRequest::default();
        self.send_reassignment(&request.with_unknown_tagged_field(tags::DRAINING, mark)).map(drop)
    }

    fn rebalance_plan(&mut self, view: &View) -> Vec<Move> {
        for (id, _) in view.nodes.iter().filter(|(id, node)| node.is_draining && !view.is_drained(**id)) {
            print_progress(&format!(
                "node {id} is draining, and gets no new replicas until `cluster add {id}`"
            ));
        }
        let (view, layout) = self.planning_input(view, None);
        plan::rebalance_shards(&view, &layout)
    }

    /// Returns whether nothing is left to move, and warns if that is only for lack of disk space.
    fn explain_imbalance(&mut self, view: &View) -> bool {
        warn_of_shared_racks(view);
        let (view, mut layout) = self.planning_input(view, None);
        if !plan::rebalance_shards(&view, &layout).is_empty() {
            return false;
        }
        layout.disks.clear();
        let mut nodes = BTreeSet::new();
        for one in plan::rebalance_shards(&view, &layout) {
            let replicas = view.partition(&one.topic, one.index).map(Partition::target).unwrap_or_default();
            nodes.extend(one.replicas.into_iter().filter(|node| !replicas.contains(node)));
        }
        if !nodes.is_empty() {
            print_warning(&format!(
                "the replicas stay uneven, because the disks of node(s) {:?} are too full for more",
                Vec::from_iter(nodes)
            ));
        }
        true
    }

    /// `cluster rebalance`.
    pub(super) fn rebalance(&mut self, dry_run: bool) -> Result<Outcome, Failure> {
        let view = self.read_view()?;
        let moves = self.rebalance_plan(&view);
        if dry_run {
            if moves.is_empty() {
                self.explain_imbalance(&view);
            }
            return Ok(plan_outcome(&view, &moves));
        }
        let elected_count = self.reassign_and_elect(&moves, &view)?;
        let text =
            format!("balanced: {} partition(s) moved, {elected_count} leader(s) changed\n", moves.len());
        Ok(Outcome::success(text, json!({ "moved": moves.len(), "leaders_changed": elected_count })))
    }

    /// `cluster move-leader`: the node becomes the preferred leader, and then the leader.
    pub(super) fn move_leader(&mut self, topic: &str, index: i32, node: i32) -> Result<Outcome, Failure> {
        let view = self.read_view()?;
        check_node_exists(&view, node)?;
        let Some(partition) = view.partition(topic, index) else {
            return Err(Failure::Refused(format!("there is no partition {topic}-{index}")));
        };
        let Some(preferred) = plan::set_preferred_leader(partition, node) else {
            return Err(Failure::Refused(format!(
                "node {node} has no replica of {topic}-{index} (the replicas are on nodes {:?}): reassign a \
                 replica to that node first",
                partition.target()
            )));
        };
        if partition.target() != preferred.replicas {
            // A new order would replace a move of the balancer, and so lift its rate limit.
            if partition.is_reassigning() {
                self.wait_for_reassignments(|other| {
                    other.topic == topic && other.index == index && other.is_reassigning()
                })?;
                return self.move_leader(topic, index, node);
            }
            self.reassign(std::slice::from_ref(&preferred), &view, true)?;
        }
        self.elect(preferred)?;
        let text = format!("{topic}-{index} is led by node {node}\n");
        Ok(Outcome::success(text, json!({ "topic": topic, "partition": index, "leader": node })))
    }

    /// `cluster add`: waits for a newly started node, and assigns it replicas of the
    /// internal topics.
    pub(super) fn add(&mut self, node: i32, rebalance: bool) -> Result<Outcome, Failure> {
        let view = self.read_view()?;
        if !view.nodes.get(&node).is_some_and(|node| node.is_up) {
            start_instructions(&view, node, self.client.uses_tls()).lines().for_each(print_progress);
        }
        let timeout_message = format!(
            "node {node} has not been started or was rejected by the cluster (its server log gives the \
             reason)"
        );
        self.wait_until(&timeout_message, |view| view.nodes.get(&node).is_some_and(|node| node.is_up))?;
        print_progress(&format!("node {node} is registered"));
        let member = self.join_quorum(node)?.nodes.remove(&node).and_then(|known| known.member);
        let role = if member.is_some_and(|member| member.is_voter) { "a voter in" } else { "an observer of" };
        print_progress(&format!("node {node} is {role} the metadata quorum"));
        if view.nodes.get(&node).is_some_and(|node| node.is_draining) {
            self.mark_draining(node, false)?;
            let timeout_message = format!(
                "node {node} is still marked as drained: the active controller runs an older version"
            );
            self.wait_until(&timeout_message, |view| !view.is_drained(node))?;
        }
        let view = self.read_view()?;
        let (planned_on, layout) = self.planning_input(&view, None);
        let internal_moves = plan::grow_internal_with(&planned_on, &layout, INTERNAL_REPLICATION_FACTOR);
        let mut moved = self.reassign(&internal_moves, &view, false)?;
        let short_count =
            plan::raise_internal_replication_factor(&self.read_view()?, INTERNAL_REPLICATION_FACTOR).len();
        if short_count > 0 {
            print_warning(&format!(
                "{short_count} partition(s) of internal topics lack replicas, because too few nodes have disk space"
            ));
        }
        if rebalance {
            let view = self.read_view()?;
            let moves = self.rebalance_plan(&view);
            self.reassign_and_elect(&moves, &view)?;
            moved += moves.len();
        }
        let hint = if rebalance { "" } else { "; move partitions to it with: cluster rebalance" };
        let text = format!("node {node} is a member ({moved} partition(s) moved){hint}\n");
        Ok(Outcome::success(text, json!({ "node": node, "moved": moved })))
    }

    /// `cluster remove`: unregisters a node that has no replicas.
    pub(super) fn remove(&mut self, node: i32) -> Result<Outcome, Failure> {
        let view = self.read_view_of_all_replicas_on(node)?;
        check_node_exists(&view, node)?;
        let replica_count =
            view.partitions.iter().filter(|partition| partition.replicas.contains(&node)).count();
        if replica_count > 0 {
            return Err(Failure::Refused(format!(
                "node {node} holds replicas of {replica_count} partition(s): move them away first (cluster drain {node})"
            )));
        }
        // The field makes the controller repeat that check, in case the node has just been given a replica.
        let request = UnregisterBrokerRequest::default()
            .with_broker_id(BrokerId(node))
            .with_unknown_tagged_field(tags::DRAINING, Vec::new().into());
        loop {
            let response: UnregisterBrokerResponse = self.client.send(ApiKey::UnregisterBroker, &request)?;
            let is_already_unregistered = response.error_code == ResponseError::BrokerIdNotRegistered.code();
            if response.error_code == 0 || is_already_unregistered {
                break;
            }
            self.backoff_or_fail(response.error_code, response.error_message.as_ref())?;
        }
        let timeout_message = format!(
            "node {node} is still a member of the metadata quorum, because too few of the remaining voters are up: start the other nodes that are down, or remove them too"
        );
        self.wait_until(&timeout_message, |view| !view.nodes.contains_key(&node))?;
        let text = format!(
            "node {node} is removed from the cluster: disable its service, and empty its data directory before reusing \
             it\n"
        );
        Ok(Outcome::success(text, json!({ "node": node })))
    }

    fn read_view(&mut self) -> Result<View, Failure> {
        Ok(self.read_current_view()?.view)
    }

    /// Fails if the node has replicas that the view lacks.
    fn read_view_of_all_replicas_on(&mut self, node: i32) -> Result<View, Failure> {
        let CheckedView { view, hidden_replicas, .. } = self.read_current_view()?;
        let replicas = match hidden_replicas.map(|counts| counts.get(&node).copied()) {
            Some(Some(count)) => format!("has {count} replica(s)"),
            None if may_lack_topics(&mut self.client)? => "may have replicas".to_owned(),
            _ => return Ok(view),
        };
        Err(Failure::Refused(format!(
            "node {node} {replicas} of topics that this user may not describe, and so cannot move; \
             {DESCRIBE_TOPICS_HINT}"
        )))
    }

    /// Waits for a view that is current. From any other, a command might conclude that nothing is to be done.
    fn read_current_view(&mut self) -> Result<CheckedView, Failure> {
        let mut is_first = true;
        loop {
            let checked = match CheckedView::read(&mut self.client) {
                // Without an active controller, a read takes several seconds.
                Err(Failure::NotInTime(_)) if !is_first => break,
                result => result?,
            };
            // Without the reassignments, the old and new replicas of a move would all seem to stay.
            if checked.view.is_denied {
                return Err(Failure::Refused(DESCRIBE_DENIED_MESSAGE.to_owned()));
            }
            if checked.is_current {
                return Ok(checked);
            }
            if !self.deadline.wait_for_next_poll() {
                break;
            }
            if std::mem::take(&mut is_first) {
                print_progress("waiting for a node that reaches the active controller");
            }
        }
        Err(Failure::NotInTime(format!(
            "{OUTDATED_MESSAGE}; timed out (--timeout), start a majority of the voters and run the command again"
        )))
    }

    fn wait_until(
        &mut self,
        timeout_message: &str,
        condition: impl Fn(&View) -> bool,
    ) -> Result<View, Failure> {
        loop {
            let view = self.read_view()?;
            if condition(&view) {
                return Ok(view);
            }
            if !self.deadline.wait_for_next_poll() {
                return Err(Failure::NotInTime(format!(
                    "{timeout_message}; timed out (--timeout), run the command again to continue"
                )));
            }
        }
    }

    /// Waits for reassignments that an earlier command or the balancer has started.
    fn wait_for_reassignments(&mut self, is_awaited: impl Fn(&Partition) -> bool) -> Result<View, Failure> {
        let view = self.read_view()?;
        let Some(first) = view.partitions.iter().find(|partition| is_awaited(partition)) else {
            return Ok(view);
        };
        print_progress(&format!("waiting for running reassignments, such as that of {}", first.name()));
        self.wait_until("reassignments are still running", |view| !view.partitions.iter().any(&is_awaited))
    }

    /// Waits until the node is a voter or an observer. A newly registered node joins the quorum on
    /// its own. If the node was removed from the quorum, the active controller says how it can join again.
    fn join_quorum(&mut self, node: i32) -> Result<View, Failure> {
        let view = self.read_view()?;
        if view.nodes.get(&node).is_some_and(|node| node.member.is_none()) {
            let mut request = AddRaftVoterRequest::default()
                .with_cluster_id(Some(StrBytes::from_string(view.cluster_id)))
                .with_voter_id(node);
            loop {
                request.timeout_ms = self.request_timeout_ms();
                let response: AddRaftVoterResponse = self.client.send(ApiKey::AddRaftVoter, &request)?;
                let is_already_voter = response.error_code == ResponseError::DuplicateVoter.code();
                let is_observer =
                    response.error_message.as_ref().is_some_and(|text| text.contains("is an observer"));
                if response.error_code == 0 || is_already_voter || is_observer {
                    break;
                }
                self.backoff_or_fail(response.error_code, response.error_message.as_ref())?;
            }
        }
        self.wait_until(&format!("node {node} has not yet joined the metadata quorum"), |view| {
            view.has_joined_quorum(node)
        })
    }

    /// Moves replicas, then elects the preferred leaders. Returns the number of leaders changed.
    fn reassign_and_elect(&mut self, moves: &[Move], planned_on: &View) -> Result<usize, Failure> {
        let skipped = moves.len() - self.reassign(moves, planned_on, true)?;
        if skipped > 0 {
            return Err(Failure::Refused(format!(
                "{skipped} partition(s) were not moved, because they are being recovered, their replication factor has \
                 changed, a node is down, or their moves were cancelled: run the command again later"
            )));
        }
        // The plan counts the moves that were already running as complete.
        let running = BTreeSet::from_iter(planned_on.reassigning().map(Partition::name));
        let view =
            self.wait_for_reassignments(|one| one.is_reassigning() && running.contains(&one.name()))?;
        if !self.explain_imbalance(&view) && self.was_overruled {
            let reason = "other reassignments have replaced some of the moves, and the cluster is not balanced: run the command again";
            return Err(Failure::Refused(reason.to_owned()));
        }
        let offline_count = view.offline().count();
        if offline_count > 0 {
            print_warning(&format!("{offline_count} partition(s) have no leader; `cluster health` says why"));
        }
        self.elect_preferred_leaders(&view)
    }

    /// Carries out a plan, a few moves at a time. Returns the number of partitions moved.
    ///
    /// With `keeps_factors`, the controller skips the partitions whose replication factor is not that of the view, or whose new
    /// node has been drained since. During a recovery, a view has only some of a partition's replicas.
    fn reassign(&mut self, moves: &[Move], planned_on: &View, keeps_factors: bool) -> Result<usize, Failure> {
        let (mut mover, mut waiting) = (Mover::new(), moves.to_vec());
        while !(waiting.is_empty() && mover.is_idle()) {
            let view = self.read_view()?;
            mover.observe(&view);
            let places = mover.free_places(&view);
            if places > 0 && !waiting.is_empty() {
                check_no_target_is_drained(&view, &waiting)?;
                self.start_some(&mut mover, &mut waiting, &view, (planned_on, keeps_factors))?;
                // All of these were postponed.
                if keeps_factors && mover.is_idle() {
                    waiting.clear();
                }
            }
            match waiting.is_empty() && mover.is_idle() {
                true => mover.report(0, Vec::new),
                false => self.wait_for_moves(&mut mover, waiting.len(), &view)?,
            }
        }
        self.was_overruled |= mover.was_overruled;
        Ok(mover.moved_count())
    }

    /// Starts moves until the places are taken, and leaves the others in `waiting`. Postponed ones take no place.
    fn start_some(
        &mut self,
        mover: &mut Mover,
        waiting: &mut Vec<Move>,
        view: &View,
        (planned_on, keeps_factors): (&View, bool),
    ) -> Result<(), Failure> {
        let mut places = mover.free_places(view);
        let mut postponed = Vec::from_iter(waiting.extract_if(.., |one| mover.would_be_blocked(view, one)));
        while places > 0 && !waiting.is_empty() {
            let some = Vec::from_iter(waiting.drain(..places.min(waiting.len())));
            let refused = self.start_reassignments(&some, keeps_factors.then_some(planned_on))?;
            for one in some {
                if refused.contains(&(one.topic.clone(), one.index)) {
                    postponed.push(one);
                } else {
                    mover.add(&one, planned_on.partition(&one.topic, one.index).map(Partition::target));
                    places -= 1;
                }
            }
        }
        waiting.extend(postponed);
        Ok(())
    }

    /// Reports the progress, and waits until the next poll.
    fn wait_for_moves(&self, mover: &mut Mover, waiting_count: usize, view: &View) -> Result<(), Failure> {
        let read_progress = || super::balancer::reassignments(view, &self.query_access());
        mover.report(waiting_count, read_progress);
        match self.deadline.wait_for_next_poll() {
            true => Ok(()),
            false if mover.is_idle() && waiting_count > 0 => Err(Failure::NotInTime(format!(
                "{waiting_count} partition(s) are being recovered or wait for a node, and cannot be moved yet; timed out (--timeout), run the \
                 command again to continue"
            ))),
            false => Err(mover.timeout(waiting_count, read_progress())),
        }
    }

    /// Returns the partitions that cannot be moved yet.
    fn start_reassignments(
        &mut self,
        moves: &[Move],
        planned_on: Option<&View>,
    ) -> Result<Vec<(String, i32)>, Failure> {
        let mut topics: BTreeMap<&str, Vec<ReassignablePartition>> = BTreeMap::new();
        for reassignment in moves {
            let replicas = reassignment.replicas.iter().copied().map(BrokerId).collect();
            let mut row = ReassignablePartition::default()
                .with_partition_index(reassignment.index)
                .with_replicas(Some(replicas));
            let planned = planned_on.and_then(|view| view.partition(&reassignment.topic, reassignment.index));
            if let Some(factor) = planned.and_then(|partition| u16::try_from(partition.target().len()).ok()) {
                row =
                    row.with_unknown_tagged_field(tags::PLANNED_FACTOR, factor.to_be_bytes().to_vec().into());
            }
            topics.entry(&reassignment.topic).or_default().push(row);
        }
        let topics = topics.into_iter().map(|(topic, partitions)| {
            ReassignableTopic::default().with_name(topic_name(topic)).with_partitions(partitions)
        });
        let request = AlterPartitionReassignmentsRequest::default().with_topics(topics.collect());
        self.send_reassignment(&request)
    }

    /// Returns the partitions whose result is REASSIGNMENT_IN_PROGRESS.
    fn send_reassignment(
        &mut self,
        request: &AlterPartitionReassignmentsRequest,
    ) -> Result<Vec<(String, i32)>, Failure> {
        loop {
            let attempt = request.clone().with_timeout_ms(self.request_timeout_ms());
            let response: AlterPartitionReassignmentsResponse =
                self.client.send(ApiKey::AlterPartitionReassignments, &attempt)?;
            if response.error_code != 0 {
                self.backoff_or_fail(response.error_code, response.error_message.as_ref())?;
                continue;
            }
            let rows = response.responses.iter().flat_map(|topic| {
                topic.partitions.iter().map(move |partition| (topic.name.to_string(), partition))
            });
            let (postponed, rows): (Vec<_>, Vec<_>) =
                rows.partition(|(_, row)| row.error_code == ResponseError::ReassignmentInProgress.code());
            // A topic that has been deleted meanwhile has nothing left to move.
            let unknown_topic_code = ResponseError::UnknownTopicOrPartition.code();
            let failed = rows
                .into_iter()
                .filter(|(_, row)| row.error_code != 0 && row.error_code != unknown_topic_code);
            let failed: Vec<String> = failed
                .map(|(topic, row)| {
                    let reason = error_text(row.error_code, row.error_message.as_ref());
                    format!("{topic}-{}: {reason}", row.partition_index)
                })
                .collect();
            return match failed.first() {
                None => Ok(postponed.into_iter().map(|(topic, row)| (topic, row.partition_index)).collect()),
                Some(first) => Err(Failure::Refused(format!(
                    "reassignment of {} partition(s) was rejected: {first}",
                    failed.len()
                ))),
            };
        }
    }

    /// Pauses and returns `Ok` if the error is retriable and the deadline has not passed; otherwise returns
    /// the error.
    fn backoff_or_fail(&self, code: i16, message: Option<&StrBytes>) -> Result<(), Failure> {
        let is_retriable = ResponseError::try_from_code(code).is_some_and(|error| error.is_retriable());
        match is_retriable && self.deadline.wait_for_next_poll() {
            true => Ok(()),
            false => Err(Failure::Refused(error_text(code, message))),
        }
    }
}

fn warn_of_shared_racks(view: &View) {
    let names = Vec::from_iter(plan::exposed_to_a_rack(view).map(Partition::name));
    if let Some(first) = names.first() {
        print_warning(&format!(
            "{} partition(s), such as {first}, have at least half of their replicas in one rack; make sure that the nodes of the \
             other racks have disk space, and run: cluster rebalance",
            names.len()
        ));
    }
}

fn check_node_exists(view: &View, node: i32) -> Result<(), Failure> {
    match view.nodes.contains_key(&node) {
        true => Ok(()),
        false => Err(Failure::Refused(format!(
            "there is no node {node}; the nodes are {:?}",
            view.nodes.keys().collect::<Vec<_>>()
        ))),
    }
}

/// Fails if a node has been drained since the moves were planned. A move to it would return it to service.
fn check_no_target_is_drained(view: &View, moves: &[Move]) -> Result<(), Failure> {
    let targets = BTreeSet::from_iter(moves.iter().flat_map(|one| one.replicas.iter().copied()));
    let is_drained =
        |node: &i32| view.nodes.get(node).is_some_and(|known| known.is_draining) && !view.is_target(*node);
    match targets.into_iter().find(is_drained) {
        None => Ok(()),
        Some(node) => Err(Failure::Refused(format!(
            "node {node} was drained after the remaining moves were planned: run the command again to continue"
        ))),
    }
}

fn plan_outcome(view: &View, moves: &[Move]) -> Outcome {
    let current_replicas = |reassignment: &Move| {
        view.partition(&reassignment.topic, reassignment.index).map(Partition::target).unwrap_or_default()
    };
    let line = |reassignment: &Move| {
        format!(
            "{}-{}: {:?} -> {:?}\n",
            reassignment.topic,
            reassignment.index,
            current_replicas(reassignment),
            reassignment.replicas
        )
    };
    let mut text: String = moves.iter().take(LISTED_REASSIGNMENTS_MAX).map(line).collect();
    if moves.len() > LISTED_REASSIGNMENTS_MAX {
        text.push_str(&format!("and {} more\n", moves.len() - LISTED_REASSIGNMENTS_MAX));
    }
    if moves.is_empty() {
        text.push_str("balanced: nothing to move\n");
    }
    let rows = moves.iter().map(
        |reassignment| json!({ "topic": reassignment.topic, "partition": reassignment.index, "from": current_replicas(reassignment), "to": reassignment.replicas }),
    );
    Outcome::success(text, json!({ "moves": rows.collect::<Vec<_>>() }))
}

fn start_instructions(view: &View, node: i32, is_secured: bool) -> String {
    if is_secured {
        return format!(
            "node {node} is not running yet: generate its files in the directory that contains the \
             cluster's ca.key, then start it:\n  chronik-server security init --dir DIR --node \
             {node}=KAFKA-ADDRESS,RAFT-ADDRESS\nwaiting for the node to start"
        );
    }
    let mut text = format!(
        "node {node} is not running yet: start it with an empty data directory, and list all nodes of this \
         cluster, including itself, as peers:\n  chronik-server start --node-id {node} --data-dir DIR \
         --kafka HOST:PORT --raft HOST:PORT --advertise HOST:PORT --advertise-raft HOST:PORT \\\n"
    );
    for (id, other) in view.nodes.iter().filter(|(id, _)| **id != node) {
        let raft = other.member.as_ref().and_then(|member| member.raft.clone());
        let raft = raft.unwrap_or_else(|| "RAFT-ADDRESS".to_owned());
        text.push_str(&format!("    --peer {id}={},{raft} \\\n", other.address));
    }
    text.push_str(&format!("    --peer {node}=KAFKA-ADDRESS,RAFT-ADDRESS\nwaiting for the node to start"));
    text
}

/// Prints a line about the progress of a command to standard error.
pub fn print_progress(line: &str) {
    // A closed standard error is not a failure.
    let _ = writeln!(io::stderr(), "{}", printable(line));
}
