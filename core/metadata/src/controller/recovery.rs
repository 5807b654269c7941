//! Plans the recovery of partitions that have lost their majority, and finds the partitions that still need a data
//! directory which an empty one wants to replace (core/docs/safety.md, rules 8 and 27). All items are internal.
//!
//! ```text
//! request ─▶ inspection of the replicas ─▶ mark, and one new replica as the target ─▶ it takes over the chosen log, leads and verifies it
//!         ─▶ it reports the reassignment as complete ─▶ replicas are added on nodes without a survivor ─▶ one is in sync
//!         ─▶ the survivors are replaced too ─▶ the mark is cleared
//! ```
//! Invariant: until the new replica has been copied, the other survivors stay, so that one of them can be chosen. So does a
//! replica that was given up and has returned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_core_health::recovery::{
    PartitionRecovery, RECOVERIES_PER_REQUEST_MAX, RecoveryAction, RecoveryRequest,
};
use chronik_net_codec::messages::UpdateFeaturesRequest;
use chronik_net_codec::tags;
use chronik_wal_format::planted::InternalBug;
use chronik_wal_format::types::{NodeId, PeerId, RaftGroupId, Term};

use super::reassign::{replica_count, with_peer_ids};
use super::{Controller, Plan};
use crate::balancer::PartitionKey;
use crate::command::{Command, Replica, RequestId};
use crate::membership::selection::{Evidence, Selection, select, survivors};
use crate::membership::{
    BLIND_TERM_INCREASE, Recovery, ReplicaReports, ReplicaStatus, TERM_INCREASE, is_replaced,
};
use crate::names::CLUSTER_METADATA;
use crate::requests::ControllerRequest;
use crate::snapshot::{Snapshot, TopicView};
use crate::state::{Broker, MetadataState, Partition, Topic};
use crate::store::StoreChange;

/// A partition that a request selects.
struct Selected<'a> {
    topic: &'a Topic,
    key: PartitionKey,
    partition: &'a Partition,
}

#[doc(hidden)]
impl Controller {
    /// Decodes a request, and returns it with the replicas that must describe themselves before it is planned.
    ///
    /// # Errors
    /// If the request is malformed, or names something that does not exist or a dead node that is up with its replicas.
    pub fn prepare_recovery(
        &self,
        json: &[u8],
        live_nodes: &BTreeSet<NodeId>,
    ) -> Result<(RecoveryRequest, Vec<(RaftGroupId, NodeId)>), String> {
        let request: RecoveryRequest = serde_json::from_slice(json).map_err(|error| error.to_string())?;
        let state = &self.speculative;
        for node in BTreeSet::from_iter(request.dead_nodes.iter().copied().map(NodeId)) {
            // A node that had no replica may have lost its disk too, and has then rejoined without a mark.
            if live_nodes.contains(&node)
                && !state.has_replaced_directory(node)
                && !self.partitions_of_directory(node).is_empty()
            {
                return Err(format!("node {node} is up with its data: leave it out of --dead-nodes"));
            }
            let is_known = state.brokers().contains_key(&node)
                || state.unregistered_brokers.iter().any(|broker| broker.node == node)
                || replica_count(state, node) > 0;
            if !is_known {
                return Err(format!("the cluster has no node {node}; `cluster status` lists the nodes"));
            }
        }
        for (name, index) in &request.partitions {
            let topic = state.topic(name).ok_or_else(|| format!("topic '{name}' does not exist"))?;
            if let Some(index) = index.filter(|index| state.partition(&topic.id, *index).is_none()) {
                return Err(format!("topic '{name}' has no partition {index}"));
            }
        }
        let mut replicas = Vec::new();
        for one in selected(state, &request) {
            let holders = holders(state, &copies(state, &one, live_nodes));
            replicas.extend(holders.intersection(live_nodes).map(|node| (one.partition.group, *node)));
        }
        Ok((request, replicas))
    }

    /// Plans a recovery. The response is a JSON list of the selected partitions that have no majority. `generation` is
    /// the next generation in the object store.
    ///
    /// # Panics
    /// If a planned command conflicts with the state.
    pub fn plan_recovery(
        &mut self,
        request: &RecoveryRequest,
        (reports, live_nodes): (&ReplicaReports, &BTreeSet<NodeId>),
        snapshot: &Snapshot,
        (id, generation): (RequestId, u64),
    ) -> Plan<Vec<u8>> {
        let (before, dead_nodes) =
            (self.speculative.clone(), request.dead_nodes.iter().copied().map(NodeId).collect());
        let full_nodes = &self.hints.full_nodes | &self.unfit_nodes;
        let mut substitutes = Substitutes::new(&before, live_nodes, full_nodes);
        let (mut state, mut commands, mut results, mut recovered_count) =
            (before.clone(), Vec::new(), Vec::new(), 0);
        let mut reuses_offsets = false;
        let reports = &without_unrepairable_copies(reports, request);
        for one in selected(&before, request) {
            let (earlier, copies) = (before.recovery(one.key), copies(&before, &one, live_nodes));
            let evidence = Evidence {
                partition: one.partition,
                holders: holders(&before, &copies),
                copies,
                live_nodes,
                dead_nodes: &dead_nodes,
                reports,
                awaited: earlier.as_ref().filter(|recovery| !recovery.is_refilling),
            };
            let may_have_objects =
                snapshot.topic_by_id(&one.key.0).is_some_and(|view| has_objects(snapshot, view));
            let keeps_objects = may_have_objects && !request.discards_objects;
            let wanted = match earlier.as_ref().filter(|recovery| !recovery.is_at_last_step()) {
                Some(recovery) => recovery.nodes.clone(),
                None => one.partition.target().iter().map(|replica| replica.node).collect(),
            };
            let Some((mut result, source)) =
                decide((&before, request), &one, &evidence, &wanted, keeps_objects, &mut substitutes)
            else {
                continue;
            };
            result.may_have_objects = may_have_objects;
            let survivors = source.map_or(Vec::new(), |chosen| survivors(&evidence, chosen));
            let others = survivors.iter().filter(|one| result.is_compacted && Some(one.peer) != source);
            result.nodes_with_older_values = others.map(|one| one.node.0).collect();
            result.predates_recovery = (earlier.as_ref().zip(source))
                .is_some_and(|(earlier, chosen)| chosen < earlier.peer && earlier.source != Some(chosen));
            match result.node.map(NodeId).filter(|_| request.accepts_loss) {
                Some(_) if recovered_count == RECOVERIES_PER_REQUEST_MAX => {
                    result.action = RecoveryAction::Deferred
                }
                Some(node)
                    if result.action == RecoveryAction::AwaitsRepair
                        && evidence.awaited.is_some_and(|earlier| {
                            earlier.source.is_some()
                                && !earlier.has_survivor_besides(node)
                                && one.partition.target().iter().all(|one| one.node == node)
                        }) => {}
                Some(_) if result.action == RecoveryAction::KeepRepaired => {
                    recovered_count += 1;
                    for node in result.abandoned_nodes.iter().copied().map(NodeId) {
                        let steps = abandon_replica(&state, one.key, node);
                        state.apply_batch(&steps);
                        commands.extend(steps);
                    }
                }
                Some(node) => {
                    recovered_count += 1;
                    let nodes = result.replicas.iter().copied().map(NodeId).collect();
                    let term = recovery_term(&one, &evidence, snapshot);
                    let mut given_up = given_up(&before, &one, live_nodes);
                    given_up.retain(|replica| !survivors.contains(replica));
                    let keeps_files = !result.nodes_with_older_values.is_empty()
                        || earlier.as_ref().is_some_and(|earlier| earlier.keeps_survivor_files);
                    let kept = (survivors, given_up, keeps_files);
                    let mut begin = state.begin_recovery(one.key, (node, source), term, nodes, kept);
                    reuses_offsets = true;
                    begin.extend(state.announce_loss(&one.topic.name, one.key.1));
                    assert!(
                        state.apply_batch(&begin).iter().all(Result::is_ok),
                        "planned a conflicting recovery"
                    );
                    commands.extend(begin);
                }
                None => {}
            }
            results.push(result);
        }
        if reuses_offsets && state.store_generation() > 0 {
            // A restore then ignores the objects that hold the lost offsets (rule 37).
            commands.push(Command::ChangeStore { change: StoreChange::generation_began(generation) });
        }
        let response = serde_json::to_vec(&results).expect("the results are plain data");
        self.finish_request(commands, response, Vec::new(), Some(id))
    }

    /// Plans the announcement of the internal partitions that `log repair` has shortened, if the request is one.
    pub fn plan_repair_announcement(&mut self, json: &[u8], id: RequestId) -> Option<Plan<()>> {
        let request = serde_json::from_slice::<RecoveryRequest>(json).ok();
        let repaired = &request.filter(|request| !request.repaired.is_empty())?.repaired;
        let (mut state, mut commands) = (self.speculative.clone(), Vec::new());
        // ORDER: the marks of transaction coordinators name the next producer id.
        let skip =
            repaired.iter().any(|(topic, _)| topic == CLUSTER_METADATA).then(|| state.skip_producer_ids());
        state.apply_batch(skip.as_slice());
        commands.extend(skip);
        for (topic, index) in repaired {
            if state.topic(topic).is_some_and(|topic| state.partition(&topic.id, *index).is_some()) {
                let steps = state.announce_loss(topic, *index);
                state.apply_batch(&steps);
                commands.extend(steps);
            }
        }
        Some(self.finish_request(commands, (), Vec::new(), Some(id)))
    }

    /// Advances the recoveries whose survivors are no longer needed, whose topics were deleted, or whose reassignments an
    /// older controller has completed.
    pub fn plan_recovery_steps(&mut self, snapshot: &Snapshot) -> Plan<()> {
        let (mut state, mut commands) = (self.speculative.clone(), Vec::new());
        let status = NodeStatus { fenced: &snapshot.fenced, unfit_nodes: &self.unfit_nodes };
        for (key, recovery) in self.speculative.recoveries() {
            let steps = match may_replace_survivors(&state, snapshot, key, &recovery) {
                true => refill(&state, key, Recovery { survivors: Vec::new(), ..recovery }, Some(status)),
                false => next_steps(&state, key, recovery, Some(status)),
            };
            state.apply_batch(&steps);
            commands.extend(steps);
        }
        self.finish(commands, (), Vec::new())
    }

    /// Returns the next commands of a partition's recovery, if it has one, for the batch that has its `completion`.
    pub(super) fn recovery_steps_after(&self, key: PartitionKey, completion: &Command) -> Vec<Command> {
        let Some(recovery) = self.speculative.recovery(key) else { return Vec::new() };
        let mut state = self.speculative.clone();
        state.apply(completion).map_or(Vec::new(), |_| next_steps(&state, key, recovery, None))
    }

    /// Returns the partitions of which a node's registered directory may have a copy, each with its Raft group.
    #[must_use]
    pub fn partitions_of_directory(&self, node: NodeId) -> Vec<(PartitionKey, RaftGroupId)> {
        let (state, all) = (&self.speculative, RecoveryRequest::default());
        let returned = BTreeSet::from([node]);
        let is_held = |one: &Selected<'_>| {
            let copies = copies(state, one, &returned);
            copies.into_iter().any(|replica| replica.node == node && !state.is_lost(replica))
        };
        selected(state, &all).into_iter().filter(is_held).map(|one| (one.key, one.partition.group)).collect()
    }
}

impl ControllerRequest {
    /// Returns the request that announces the internal partitions which `log repair` has shortened. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn repair_announcement(repaired: Vec<(String, i32)>) -> Self {
        let json = serde_json::to_vec(&RecoveryRequest { repaired, ..RecoveryRequest::default() })
            .unwrap_or_default();
        Self::UpdateFeatures(
            UpdateFeaturesRequest::default().with_unknown_tagged_field(tags::RECOVERY, json.into()),
            1,
        )
    }
}

/// Returns the partitions that a request selects, each once.
fn selected<'a>(state: &'a MetadataState, request: &RecoveryRequest) -> Vec<Selected<'a>> {
    let named: BTreeSet<(&str, Option<i32>)> =
        request.partitions.iter().map(|(name, index)| (&**name, *index)).collect();
    let dead_nodes: BTreeSet<i32> = request.dead_nodes.iter().copied().collect();
    let of_topic = |topic: &'a Arc<Topic>| {
        let partitions = (0..).zip(&topic.partitions);
        partitions.map(|(index, partition)| Selected { topic, key: PartitionKey(topic.id, index), partition })
    };
    let is_selected = |one: &Selected<'_>| {
        let is_named =
            [None, Some(one.key.1)].iter().any(|index| named.contains(&(&*one.topic.name, *index)));
        let is_dead = |replica: &Replica| dead_nodes.contains(&replica.node.0);
        // An empty directory also waits for a partition of which its node has only a copy that a recovery keeps.
        let has_dead_node = one.partition.replicas.iter().any(is_dead)
            || state
                .recovery(one.key)
                .is_some_and(|one| one.survivors.iter().chain(&one.given_up).any(is_dead));
        (named.is_empty() || is_named) && (dead_nodes.is_empty() || has_dead_node)
    };
    state.topics().values().flat_map(of_topic).filter(is_selected).collect()
}

/// Returns the reports, in which the copies that the request wants replaced count as corrupt.
fn without_unrepairable_copies(reports: &ReplicaReports, request: &RecoveryRequest) -> ReplicaReports {
    let mut reports = reports.clone();
    for status in reports.values_mut().filter(|_| request.replaces_unrepairable_copy) {
        if matches!(status, ReplicaStatus::Intact(report) if report.is_unrepairable_choice) {
            *status = ReplicaStatus::Corrupt;
        }
    }
    reports
}

/// Returns the replicas of a partition, the survivors that a recovery keeps beside them, and the replicas on `live_nodes` that
/// it has given up.
fn copies(state: &MetadataState, one: &Selected<'_>, live_nodes: &BTreeSet<NodeId>) -> Vec<Replica> {
    let (assigned, recovery) = (&one.partition.replicas, state.recovery(one.key));
    let kept = recovery.iter().flat_map(|recovery| {
        let returned = recovery.kept_given_up(assigned).filter(|replica| live_nodes.contains(&replica.node));
        recovery.kept_survivors(assigned).chain(returned)
    });
    assigned.iter().copied().chain(kept.filter(|replica| !assigned.contains(replica))).collect()
}

/// Returns the copies on nodes that are down, and those that an unfinished recovery has given up.
fn given_up(state: &MetadataState, one: &Selected<'_>, live_nodes: &BTreeSet<NodeId>) -> Vec<Replica> {
    let all = copies(state, one, &state.brokers().keys().copied().collect());
    let earlier = state.recovery(one.key).map(|recovery| recovery.given_up).unwrap_or_default();
    let is_given_up = |replica: &Replica| !live_nodes.contains(&replica.node) || earlier.contains(replica);
    let exists = |replica: &Replica| !state.is_lost(*replica) && !is_replaced(*replica, &all);
    all.iter().copied().filter(is_given_up).filter(exists).collect()
}

/// Returns the number of partitions of which a recovery keeps an earlier member on a node.
pub(super) fn survivor_count(state: &MetadataState, node: NodeId) -> usize {
    let has_survivor = |(key, recovery): &(PartitionKey, Recovery)| {
        state.partition(&key.0, key.1).is_some_and(|partition| {
            let assigned = &partition.replicas;
            recovery
                .kept_survivors(assigned)
                .chain(recovery.kept_given_up(assigned))
                .any(|one| one.node == node && !state.is_lost(one))
        })
    };
    state.recoveries().filter(has_survivor).count()
}

/// Returns the nodes whose registered directories may have one of these copies.
fn holders(state: &MetadataState, copies: &[Replica]) -> BTreeSet<NodeId> {
    let is_kept = |replica: &&Replica| !is_replaced(**replica, copies) && !state.is_lost(**replica);
    copies.iter().filter(is_kept).map(|replica| replica.node).collect()
}

/// Returns what happens to a partition, and the replica that it continues from. Returns `None` if it needs no recovery.
fn decide(
    (state, request): (&MetadataState, &RecoveryRequest),
    one: &Selected<'_>,
    evidence: &Evidence<'_>,
    wanted: &[NodeId],
    keeps_objects: bool,
    substitutes: &mut Substitutes<'_>,
) -> Option<(PartitionRecovery, Option<PeerId>)> {
    let has_earlier_files = |node: &&NodeId| {
        let status = evidence.reports.get(&(one.partition.group, **node));
        matches!(status, Some(ReplicaStatus::Intact(report)) if report.has_earlier_files)
    };
    let is_corrupt = |node: &&NodeId| {
        matches!(evidence.reports.get(&(one.partition.group, **node)), Some(ReplicaStatus::Corrupt))
    };
    let nodes: BTreeSet<NodeId> = evidence.copies.iter().map(|replica| replica.node).collect();
    let mut result = PartitionRecovery {
        topic: one.topic.name.to_string(),
        partition: one.key.1,
        action: RecoveryAction::Blocked,
        node: None,
        start_offset: 0,
        end_offset: 0,
        committed_offset: 0,
        abandoned_nodes: Vec::new(),
        older_nodes: Vec::new(),
        replicas: Vec::new(),
        nodes_with_earlier_files: nodes.iter().filter(has_earlier_files).map(|node| node.0).collect(),
        nodes_with_corrupt_copies: nodes.iter().filter(is_corrupt).map(|node| node.0).collect(),
        may_have_objects: false,
        may_lack_oldest: false,
        predates_recovery: false,
        is_compacted: false,
        nodes_with_older_values: Vec::new(),
        reason: None,
    };
    let selection = match select(evidence) {
        Selection::Copy(_, report) if keeps_objects && report.start_offset >= report.end_offset => {
            Selection::NoCopy(None)
        }
        // The target of a move that has copied nothing is no reason to continue on a full disk.
        Selection::NoCopy(Some((node, report)))
            if report.end_offset.0 == 0
                && substitutes.full_nodes.contains(&node)
                && one.partition.adding.iter().any(|replica| replica.node == node) =>
        {
            Selection::NoCopy(None)
        }
        // A repair may leave nothing of it.
        Selection::Corrupt(_) if keeps_objects => Selection::NoCopy(None),
        selection => selection,
    };
    let (action, source) = match selection {
        Selection::NotNeeded => return None,
        Selection::Blocked(reason) => {
            return Some((PartitionRecovery { reason: Some(reason), ..result }, None));
        }
        Selection::Repaired(node, report, dead_nodes) => {
            (result.action, result.node) = (RecoveryAction::KeepRepaired, Some(node.0));
            (result.start_offset, result.end_offset) = (report.start_offset.0, report.end_offset.0);
            result.abandoned_nodes = dead_nodes.iter().map(|node| node.0).collect();
            result.replicas = one.partition.target().iter().map(|replica| replica.node.0).collect();
            return Some((result, None));
        }
        // An empty log would reuse the offsets of the objects, and its retention would delete them (rule 37).
        Selection::NoCopy(_) if keeps_objects => {
            let reason = "the object store may have records that no intact copy has. To keep them, run `cluster restore` in another \
                          cluster, without --take-over, and read them from there, because that copies no objects. Then \
                          run `cluster recover-partitions` with --discard-objects";
            return Some((PartitionRecovery { reason: Some(reason.to_owned()), ..result }, None));
        }
        Selection::NoCopy(empty) => {
            (RecoveryAction::RestartEmpty, empty.map(|(node, report)| (node, report.peer)))
        }
        Selection::Copy(node, report) => {
            (result.start_offset, result.end_offset) = (report.start_offset.0, report.end_offset.0);
            (result.committed_offset, result.is_compacted) = (report.committed_offset.0, report.is_compacted);
            result.may_lack_oldest = !report.awaited_nodes.is_empty();
            (RecoveryAction::KeepCopy, Some((node, report.peer)))
        }
        Selection::Corrupt(node) => {
            result.reason = Some(format!(
                "its only copy is corrupt: once the loss is accepted here, stop node {node}, copy its data directory, read \
                 what `log repair` would give up, repeat that command with --accept-loss, and start the node"
            ));
            let on_node = evidence.copies.iter().filter(|replica| replica.node == node);
            (RecoveryAction::AwaitsRepair, on_node.map(|replica| (node, replica.peer)).max())
        }
    };
    let down_nodes = Vec::from_iter(nodes.difference(evidence.live_nodes).copied());
    if let Some(reason) = down_nodes.iter().find_map(|node| reason_to_keep(state, request, *node)) {
        return Some((PartitionRecovery { reason: Some(reason), ..result }, None));
    }
    let survivor = source.map(|(node, _)| node);
    let mut replicas = substitutes.replace_missing(wanted, survivor);
    let targets =
        one.partition.adding.iter().map(|replica| replica.node).filter(|node| Some(*node) != survivor);
    targets.for_each(|node| substitutes.replace_if_full(&mut replicas, node));
    let first_live = || replicas.iter().copied().find(|node| evidence.live_nodes.contains(node));
    let Some(node) = source.map(|(node, _)| node).or_else(first_live) else {
        let reason = "no node can take the partition: every node that is up is drained";
        return Some((PartitionRecovery { reason: Some(reason.to_owned()), ..result }, None));
    };
    (result.action, result.node) = (action, Some(node.0));
    result.abandoned_nodes = nodes
        .iter()
        .filter(|node| !evidence.live_nodes.contains(node) || !evidence.holders.contains(node))
        .map(|node| node.0)
        .collect();
    result.older_nodes =
        down_nodes.iter().filter(|node| runs_older_version(state, **node)).map(|node| node.0).collect();
    result.replicas =
        if replicas.is_empty() { vec![node.0] } else { replicas.iter().map(|node| node.0).collect() };
    Some((result, source.map(|(_, peer)| peer)))
}

/// Returns whether a node is registered with a version that goes on acknowledging records after a pause (rule 27).
fn runs_older_version(state: &MetadataState, node: NodeId) -> bool {
    state.brokers().get(&node).is_some_and(Broker::runs_older_version)
}

/// Returns why a request must not give up a node that is down, if it must not.
fn reason_to_keep(state: &MetadataState, request: &RecoveryRequest, node: NodeId) -> Option<String> {
    if request.dead_nodes.contains(&node.0) {
        return None;
    }
    let version = if runs_older_version(state, node) {
        "runs an older version"
    } else if request.is_unclean_election && !state.brokers().contains_key(&node) {
        // The metadata keeps no incarnation id of an unregistered node.
        "is unregistered, and may run an older version"
    } else {
        return None;
    };
    Some(format!(
        "node {node} {version}. If it is only paused or cut off, it can acknowledge records after a recovery, which are \
         then lost: power it off first, and name it in --dead-nodes"
    ))
}

/// Returns the commands that replace a node's replica by a new one, for which no other replica waits.
fn abandon_replica(
    state: &MetadataState,
    PartitionKey(id, partition): PartitionKey,
    node: NodeId,
) -> Vec<Command> {
    let target = state.partition(&id, partition).map(Partition::target).unwrap_or_default();
    let (new, mut renewed) = (Replica { node, peer: state.next_ids().1 }, target.clone());
    let place = |replicas| Command::PlaceReplicas { id, partition, replicas };
    if let Some(replica) = renewed.iter_mut().find(|replica| replica.node == node) {
        *replica = new;
        return vec![place(renewed)];
    }
    // The node is leaving the partition, so its new replica leaves too.
    renewed.push(new);
    vec![place(renewed), place(target)]
}

/// Returns whether the object store may have records of a topic.
fn has_objects(snapshot: &Snapshot, topic: &TopicView) -> bool {
    let is_copied = topic.config.cleanup_compact && !topic.config.tiering.is_copy_disabled;
    let is_backed_up = snapshot.tiering_level > 0 && is_copied && !topic.is_internal();
    topic.config.tiering.is_enabled || is_backed_up || snapshot.store.restored.contains_key(&topic.id)
}

/// Returns a term above that of every earlier leader, so that consumers can detect the truncation, and partitions accept
/// the markers of a recovered transaction coordinator.
fn recovery_term(one: &Selected<'_>, evidence: &Evidence<'_>, snapshot: &Snapshot) -> Term {
    let reported = evidence.holders.iter().filter_map(|node| {
        match evidence.reports.get(&(one.partition.group, *node))? {
            ReplicaStatus::Intact(report) => Some(report.term.0),
            ReplicaStatus::Absent | ReplicaStatus::Corrupt => None,
        }
    });
    let announced = snapshot.partition(&one.key.0, one.key.1).and_then(|view| view.leader);
    let announced = announced.map(|leader| u64::from(leader.epoch.0.unsigned_abs()));
    let known = reported.chain(announced).chain(one.partition.leader.map(|(term, _)| term.0)).max();
    let first = snapshot.store.restored_term(&one.key.0).unwrap_or_default().0;
    let known = known.filter(|term| *term > 0);
    Term(known.map_or(first + BLIND_TERM_INCREASE, |term| term.max(first) + TERM_INCREASE))
}

/// What the metadata does not record about the nodes.
#[derive(Clone, Copy)]
struct NodeStatus<'a> {
    fenced: &'a BTreeSet<NodeId>,
    unfit_nodes: &'a BTreeSet<NodeId>,
}

fn next_steps(
    state: &MetadataState,
    key: PartitionKey,
    recovery: Recovery,
    status: Option<NodeStatus<'_>>,
) -> Vec<Command> {
    let Some(partition) = state.partition(&key.0, key.1) else { return vec![recovery.command(key, false)] };
    if partition.is_reassigning() {
        return Vec::new();
    }
    if recovery.is_at_last_step() || recovery.is_refilling && is_overruled(partition, &recovery) {
        return vec![recovery.command(key, false)];
    }
    let mut survivors = recovery.survivors.clone();
    survivors.retain(|survivor| !is_replaced(*survivor, &partition.replicas));
    let Some(nodes) = nodes_to_refill(state, partition, &recovery, status) else { return Vec::new() };
    let is_copy_target =
        |node: &NodeId| !survivors.iter().chain(&*partition.replicas).any(|one| one.node == *node);
    if recovery.is_refilling
        || !nodes.iter().any(is_copy_target)
        || InternalBug::SurvivorsReplacedAtOnce.is_planted()
    {
        survivors.clear();
    }
    refill(state, key, Recovery { survivors, ..recovery }, status)
}

/// Returns a recovery's nodes, with substitutes for those that have been drained or removed since it began. Choosing one needs
/// the status of the nodes.
fn nodes_to_refill(
    state: &MetadataState,
    partition: &Partition,
    recovery: &Recovery,
    status: Option<NodeStatus<'_>>,
) -> Option<Vec<NodeId>> {
    let (brokers, target) = (state.brokers(), partition.target());
    let stays = |node: &NodeId| {
        brokers.contains_key(node)
            && (!state.draining().contains(node) || target.iter().any(|replica| replica.node == *node))
    };
    if recovery.nodes.iter().all(stays) {
        return Some(recovery.nodes.clone());
    }
    let NodeStatus { fenced, unfit_nodes } = status?;
    let usable = brokers
        .keys()
        .filter(|node| stays(node) && (!fenced.contains(node) || recovery.nodes.contains(node)));
    let usable = usable.copied().collect();
    Some(Substitutes::new(state, &usable, unfit_nodes.clone()).replace_missing(&recovery.nodes, None))
}

/// Returns whether an operator has assigned a partition to other nodes than its recovery would.
pub(super) fn is_overruled(partition: &Partition, recovery: &Recovery) -> bool {
    let target = partition.target();
    let is_left_out = |node: &NodeId| !target.iter().chain(&recovery.survivors).any(|one| one.node == *node);
    target.iter().any(|replica| replica.peer != recovery.peer && !recovery.nodes.contains(&replica.node))
        || recovery.is_refilling && recovery.nodes.iter().any(is_left_out)
}

/// Returns whether a recovered partition has a second copy, or cannot get one without replacing its survivors.
fn may_replace_survivors(
    state: &MetadataState,
    snapshot: &Snapshot,
    key: PartitionKey,
    recovery: &Recovery,
) -> bool {
    let Some((partition, view)) = state.partition(&key.0, key.1).zip(snapshot.partition(&key.0, key.1))
    else {
        return false;
    };
    let mut added = view.adding.iter().map(|replica| replica.node);
    let is_down = |node: NodeId| snapshot.fenced.contains(&node) || !snapshot.brokers.contains_key(&node);
    let has_place_to_free = recovery.survivors.iter().any(|one| recovery.nodes.contains(&one.node));
    recovery.is_refilling
        && !recovery.survivors.is_empty()
        && snapshot.recovery(key) == Some(recovery)
        && !is_overruled(partition, recovery)
        && (added.clone().any(|node| view.in_sync.contains(&node)) || has_place_to_free && added.all(is_down))
}

/// Returns the commands that add replicas on those of a recovery's nodes that have no survivor.
fn refill(
    state: &MetadataState,
    key: PartitionKey,
    recovery: Recovery,
    status: Option<NodeStatus<'_>>,
) -> Vec<Command> {
    let mut commands = Vec::from_iter(state.end_recovery(key));
    let Some(partition) = state.partition(&key.0, key.1) else { return commands };
    let Some(nodes) = nodes_to_refill(state, partition, &recovery, status) else { return Vec::new() };
    let has_no_survivor = |node: &NodeId| recovery.survivors.iter().all(|one| one.node != *node);
    let replicas =
        with_peer_ids(&Vec::from_iter(nodes.iter().copied().filter(has_no_survivor)), partition, state);
    let is_new_target = !replicas.is_empty() && replicas != partition.target();
    if is_new_target || partition.is_reassigning() {
        commands.push(Recovery { nodes, is_refilling: true, ..recovery }.command(key, true));
        commands.extend(is_new_target.then_some(Command::PlaceReplicas {
            id: key.0,
            partition: key.1,
            replicas,
        }));
    }
    commands
}

/// Chooses nodes for the replicas whose own nodes are not up.
struct Substitutes<'a> {
    state: &'a MetadataState,
    live_nodes: &'a BTreeSet<NodeId>,
    /// The nodes whose disks are full, nearly full or hung.
    full_nodes: BTreeSet<NodeId>,
    /// The number of replicas on each node that may get more.
    replica_counts: BTreeMap<NodeId, usize>,
}

impl<'a> Substitutes<'a> {
    fn new(state: &'a MetadataState, live_nodes: &'a BTreeSet<NodeId>, full_nodes: BTreeSet<NodeId>) -> Self {
        // A node stays live until its removal is committed.
        let stays = |node: &&NodeId| state.brokers().contains_key(node) && !state.draining().contains(node);
        let eligible = live_nodes.iter().filter(stays);
        let mut replica_counts: BTreeMap<NodeId, usize> = eligible.map(|node| (*node, 0)).collect();
        let partitions = state.topics().values().flat_map(|topic| &topic.partitions);
        for replica in partitions.flat_map(|partition| &*partition.replicas) {
            replica_counts.entry(replica.node).and_modify(|count| *count += 1);
        }
        Self { state, live_nodes, full_nodes, replica_counts }
    }

    /// A registered node for which there is no substitute keeps its place, so that the replication factor stays.
    fn replace_missing(&mut self, wanted: &[NodeId], survivor: Option<NodeId>) -> Vec<NodeId> {
        let mut nodes = wanted.to_vec();
        for position in (0..wanted.len()).filter(|position| !self.live_nodes.contains(&wanted[*position])) {
            if let Some(node) = self.best(&nodes, position, survivor) {
                self.assign(&mut nodes[position], node);
            }
        }
        nodes.retain(|node| self.state.brokers().contains_key(node));
        nodes
    }

    /// Replaces the target of a move if its disk is full and another node has space.
    fn replace_if_full(&mut self, nodes: &mut [NodeId], target: NodeId) {
        if self.full_nodes.contains(&target)
            && let Some(position) = nodes.iter().position(|node| *node == target)
            && let Some(node) =
                self.best(nodes, position, None).filter(|node| !self.full_nodes.contains(node))
        {
            self.assign(&mut nodes[position], node);
        }
    }

    /// Returns the node for one position. Prefers that of the surviving copy, then disk space, then the emptiest rack, then few
    /// replicas.
    fn best(&self, nodes: &[NodeId], position: usize, survivor: Option<NodeId>) -> Option<NodeId> {
        let rack = |node: &NodeId| self.state.brokers().get(node).and_then(|broker| broker.rack.as_deref());
        let others =
            || nodes.iter().filter(|other| **other != nodes[position] && self.live_nodes.contains(other));
        let count_in_rack = |node: &NodeId| others().filter(|other| rack(other) == rack(node)).count();
        let unused = self.replica_counts.iter().filter(|(node, _)| !nodes.contains(node));
        let best = unused.min_by_key(|(node, count)| {
            (Some(**node) != survivor, self.full_nodes.contains(node), count_in_rack(node), **count)
        });
        best.map(|(node, _)| *node)
    }

    fn assign(&mut self, place: &mut NodeId, node: NodeId) {
        *place = node;
        self.replica_counts.entry(node).and_modify(|count| *count += 1);
    }
}
