//! Replica changes that are not requested by clients: completing reassignments reported by leaders, replacing
//! replicas that lost their log, and adding replicas to internal topics as the cluster grows.
//! Client-requested changes are in `reassign/mod.rs`.

use chronik_wal_format::types::PeerId;
use uuid::Uuid;

use super::{Controller, Plan};
use crate::balancer::PartitionKey;
use crate::command::{Command, Replica};
use crate::names::{CONSUMER_OFFSETS, SCHEMAS, SHARE_STATE, TRANSACTION_STATE};
use crate::placement::{Candidate, interleave_racks};
use crate::requests::ReassignmentReport;
use crate::snapshot::Snapshot;
use crate::state::{MetadataReplicas, Partition, same_members};

/// Maximum number of internal topic partitions that gain replicas at a time. The next partitions start only
/// after these have been copied to their new replicas.
const REPLICATION_INCREASES_MAX: usize = 10;

impl Controller {
    /// Completes a partition's reassignment after its leader has reached this Raft membership, or starts it again after a
    /// repair, or marks the new replicas that the leader will refill. Ignored if the assignment has changed since.
    pub fn plan_reassignment_completion(
        &mut self,
        topic: &Uuid,
        partition_index: i32,
        report: &ReassignmentReport,
    ) -> Plan<()> {
        let partition = self.speculative.partition(topic, partition_index);
        let matches_report = |partition: &Partition| {
            let removing_matches = report
                .going
                .as_ref()
                .is_none_or(|removing_matches| same_members(removing_matches, &partition.removing));
            partition.is_reassigning()
                && removing_matches
                && same_members(&report.replicas, &partition.target())
        };
        let mut commands = Vec::new();
        if partition.is_some_and(matches_report) {
            let (id, partition, replicas, index) =
                (*topic, partition_index, report.replicas.clone(), report.index);
            let completion = Command::CompletePlacement { id, partition, replicas, index };
            let next_steps = self.recovery_steps_after(PartitionKey(id, partition), &completion);
            commands.extend([completion].into_iter().chain(next_steps));
        } else if let ([], Some(refilled)) = (&*report.replicas, &report.going) {
            commands = self.speculative.mark_reversals(topic, partition_index, refilled);
        } else if let Some(partition) = partition {
            commands =
                self.restart_from_lower_index(PartitionKey(*topic, partition_index), partition, report);
        }
        self.finish(commands, (), Vec::new())
    }

    /// Returns the commands that start a reassignment again, if its only member reports that `log repair` has cut its log before
    /// the base index, and that it has added none of the new replicas. Those have that index, so they get new ids.
    fn restart_from_lower_index(
        &self,
        PartitionKey(id, index): PartitionKey,
        partition: &Partition,
        report: &ReassignmentReport,
    ) -> Vec<Command> {
        let base = partition.base();
        let is_current = !partition.adding.is_empty()
            && report.going.as_ref().is_some_and(|others| same_members(others, &partition.adding));
        if !is_current || report.index >= partition.base_index || base.len() > 1 || report.replicas != base {
            return Vec::new();
        }
        let mut target = partition.target();
        let new_replicas = target.iter_mut().filter(|replica| !base.contains(replica));
        new_replicas.zip(self.speculative.next_ids().1.0..).for_each(|(replica, peer)| replica.peer.0 = peer);
        vec![
            Command::PlaceReplicas { id, partition: index, replicas: base.clone() },
            Command::CompletePlacement { id, partition: index, replicas: base, index: report.index },
            Command::PlaceReplicas { id, partition: index, replicas: target },
        ]
    }

    /// Completes a membership change of the metadata quorum after Raft has reached the target. Ignored if the
    /// target has changed since.
    pub fn plan_quorum_change_completion(&mut self, observed_members: &MetadataReplicas) -> Plan<()> {
        let members = self.speculative.metadata_replicas();
        let mut commands = Vec::new();
        if !members.is_complete() && **members == *observed_members {
            commands.push(Command::CompleteMetadataPlacement { replicas: members.target() });
        }
        self.finish(commands, (), Vec::new())
    }

    /// Replaces a replica that lost part of its log with a new replica on the same node. Does nothing if the
    /// partition has no other replica to copy the log from.
    pub fn plan_replica_replacement(
        &mut self,
        topic: &Uuid,
        partition_index: i32,
        lost_replica: Replica,
    ) -> Plan<()> {
        // A replica that a reassignment is removing can still supply the log.
        let is_recovering = self.speculative.awaits_recovery(PartitionKey(*topic, partition_index));
        let partition = self.speculative.partition(topic, partition_index);
        let partition = partition.filter(|one| one.replicas.len() > 1 && !is_recovering);
        let target = partition.map(Partition::target);
        let mut commands = Vec::new();
        if let Some(mut replicas) = target.filter(|target| target.contains(&lost_replica)) {
            let (_, peer) = self.speculative.next_ids();
            for replica in replicas.iter_mut().filter(|replica| **replica == lost_replica) {
                replica.peer = peer;
            }
            commands.push(Command::PlaceReplicas { id: *topic, partition: partition_index, replicas });
        }
        self.finish(commands, (), Vec::new())
    }

    /// Adds replicas to internal topics that were created when there were fewer brokers, a few partitions at
    /// a time. The plan is empty if there is nothing to do or earlier additions are still in progress.
    /// Draining brokers are skipped, because adding replicas would undo the drain.
    pub fn plan_replication_increase(&mut self, snapshot: &Snapshot) -> Plan<()> {
        let candidates = candidates(self, snapshot);
        let rack_interleaved_brokers = interleave_racks(&candidates);
        let mut commands = Vec::new();
        let (_, PeerId(mut peer)) = self.speculative.next_ids();
        let internal_topics: Vec<_> = [CONSUMER_OFFSETS, SHARE_STATE, TRANSACTION_STATE]
            .iter()
            .filter_map(|name| self.speculative.topic(name))
            .chain(self.speculative.topic(SCHEMAS).filter(|topic| self.speculative.is_registry_topic(topic)))
            .collect();
        if internal_topics.iter().flat_map(|topic| &topic.partitions).any(Partition::is_reassigning) {
            return self.finish(Vec::new(), (), Vec::new());
        }
        for topic in internal_topics {
            let replication_factor =
                internal_replication_factor(snapshot, &topic.name, self.speculative.brokers().len());
            for (partition_index, partition) in (0i32..).zip(&topic.partitions) {
                let missing_replicas = replication_factor
                    .min(rack_interleaved_brokers.len())
                    .saturating_sub(partition.replicas.len());
                // A recovery adds the replicas itself, and none can be created before it does.
                let is_recovering =
                    self.speculative.recovery(PartitionKey(topic.id, partition_index)).is_some();
                if missing_replicas == 0 || is_recovering || commands.len() >= REPLICATION_INCREASES_MAX {
                    continue;
                }
                let mut replicas = partition.replicas.to_vec();
                let order = rack_interleaved_brokers
                    .iter()
                    .cycle()
                    .skip(partition_index as usize)
                    .take(rack_interleaved_brokers.len());
                for _ in 0..missing_replicas {
                    let unused =
                        order.clone().filter(|one| replicas.iter().all(|other| other.node != one.node));
                    let count_in_rack = |one: &&&Candidate| {
                        let brokers =
                            replicas.iter().filter_map(|other| self.speculative.brokers().get(&other.node));
                        brokers.filter(|broker| broker.rack == one.rack).count()
                    };
                    let Some(node) = unused.min_by_key(count_in_rack).map(|one| one.node) else { break };
                    replicas.push(Replica { node, peer: PeerId(peer) });
                    peer += 1;
                }
                commands.push(Command::PlaceReplicas { id: topic.id, partition: partition_index, replicas });
            }
        }
        self.finish(commands, (), Vec::new())
    }
}

fn candidates(controller: &Controller, snapshot: &Snapshot) -> Vec<Candidate> {
    let (brokers, draining) = (controller.speculative.brokers().iter(), controller.speculative.draining());
    let live = brokers.filter(|(node, _)| !snapshot.fenced.contains(node) && !draining.contains(node));
    live.map(|(node, broker)| Candidate { node: *node, rack: broker.rack.clone() }).collect()
}

/// Returns the replication factor for an internal topic: the configured value, capped at the number of
/// brokers.
pub(super) fn internal_replication_factor(snapshot: &Snapshot, topic: &str, brokers: usize) -> usize {
    let configured = match topic {
        SHARE_STATE => snapshot.config.share_coordinator_state_topic_replication_factor,
        TRANSACTION_STATE => snapshot.config.transaction_state_log_replication_factor,
        _ => snapshot.config.offsets_topic_replication_factor,
    };
    let configured = usize::try_from(configured).unwrap_or(1);
    configured.clamp(1, brokers.max(1))
}
