//! The marks of new data directories and of recoveries. Pure.
//!
//! They are stored as features, which every version can read and preserves:
//!
//! ```text
//! directory.NODE.DIRECTORY_ID.FIRST_PEER                            level 1
//! recovery.TOPIC_ID.PARTITION.SOURCE.PEER.TERM.NODE,…[.REPLICA]…    level 1, then 2 while refilling
//! recovery.share_group_state                                        level 1, once that topic has had a recovery
//! recovery.transaction_state.PARTITION.PRODUCER_ID                  level 1, the next id at that partition's last recovery
//! ```
//! SOURCE is 0 for none. A REPLICA is NODE:PEER for a survivor, and NODE-PEER for one that was given up. `.keep` follows
//! them if the survivors' files stay.
//!
//! Invariant: a node has at most one mark, and so has a partition.

use std::collections::BTreeMap;

use chronik_wal_format::types::{NodeId, PeerId, Term};
use uuid::Uuid;

use super::is_replaced;
use crate::balancer::PartitionKey;
use crate::command::{Command, Replica};
use crate::controller::restore::PRODUCER_IDS_SKIPPED;
use crate::names::{SCHEMAS, SHARE_STATE, TRANSACTION_STATE};
use crate::state::{Broker, MetadataState, Topic};

const DIRECTORY: &str = "directory.";
const RECOVERY: &str = "recovery.";
const SHARE_STATE_RECOVERED: &str = "recovery.share_group_state";
const TRANSACTION_STATE_RECOVERED: &str = "recovery.transaction_state.";

/// Returns whether a feature is one of these marks, and so affects no config.
#[must_use]
pub fn is_mark(feature: &str) -> bool {
    [DIRECTORY, RECOVERY, super::reversals::PREFIX].iter().any(|prefix| feature.starts_with(prefix))
}

/// A data directory whose node had replicas before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DirectoryMark {
    directory: Uuid,
    first_peer: PeerId,
}

/// The last part of a recovery's mark if [`Recovery::keeps_survivor_files`] is set.
const KEEP_FILES: &str = "keep";

/// The recovery of a partition that has lost its majority (core/docs/safety.md, rule 27).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The replica whose log is kept. Without one, the partition starts empty.
    pub source: Option<PeerId>,
    /// The id under which it continues as the only voter.
    pub peer: PeerId,
    /// Its term, which is far above those of the earlier members.
    pub term: Term,
    /// The nodes that get replicas once it leads.
    pub nodes: Vec<NodeId>,
    /// The intact earlier members, including the source. They stay on their nodes, assigned or not, until the partition
    /// has a second copy elsewhere, because a new replica on such a node starts empty.
    pub survivors: Vec<Replica>,
    /// The earlier members whose nodes were down. Nothing waits for them, but one that returns stays until the recovery ends.
    pub given_up: Vec<Replica>,
    /// Whether the files of the other survivors are set aside instead of deleted. If the source has copied a compacted log, they
    /// may have the only values of the keys whose newer records are lost.
    pub keeps_survivor_files: bool,
    /// Whether it leads, and those replicas are being added.
    pub is_refilling: bool,
}

impl Recovery {
    /// Returns whether all the replicas have been assigned, so that the recovery ends with the reassignment.
    #[must_use]
    pub fn is_at_last_step(&self) -> bool {
        self.is_refilling && self.survivors.is_empty()
    }

    /// Returns whether another node has a copy that the partition could continue from.
    #[must_use]
    pub fn has_survivor_besides(&self, node: NodeId) -> bool {
        self.survivors.iter().any(|survivor| survivor.node != node)
    }

    /// Returns the survivors that are kept while a partition has these replicas. An operator may have assigned a new
    /// replica to the node of one.
    pub(crate) fn kept_survivors<'a>(
        &'a self,
        assigned: &'a [Replica],
    ) -> impl Iterator<Item = Replica> + 'a {
        self.survivors.iter().copied().filter(|one| !self.is_refilling || !is_replaced(*one, assigned))
    }

    /// Returns the replicas that were given up, and whose nodes have not been assigned a new one.
    pub(crate) fn kept_given_up<'a>(&'a self, assigned: &'a [Replica]) -> impl Iterator<Item = Replica> + 'a {
        self.given_up.iter().copied().filter(|one| !is_replaced(*one, assigned))
    }

    /// Returns the command that sets or clears the mark.
    pub(crate) fn command(&self, PartitionKey(topic, partition): PartitionKey, is_set: bool) -> Command {
        let Self { source, peer, term, nodes, survivors, given_up, keeps_survivor_files, is_refilling } =
            self;
        let survivors = survivors.iter().map(|one| format!(".{}:{}", one.node, one.peer));
        let given_up = given_up.iter().map(|one| format!(".{}-{}", one.node, one.peer));
        let keep = keeps_survivor_files.then(|| format!(".{KEEP_FILES}"));
        let replicas = String::from_iter(survivors.chain(given_up).chain(keep));
        let (source, nodes) =
            (source.unwrap_or_default(), Vec::from_iter(nodes.iter().map(NodeId::to_string)));
        Command::SetFeature {
            name: format!(
                "{RECOVERY}{topic}.{partition}.{source}.{peer}.{term}.{}{replicas}",
                nodes.join(",")
            ),
            level: if is_set { 1 + i16::from(*is_refilling) } else { 0 },
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Marks {
    pub(super) directories: BTreeMap<NodeId, DirectoryMark>,
    pub(super) recoveries: BTreeMap<PartitionKey, Recovery>,
    pub(super) may_lack_share_state: bool,
    /// By partition of the transaction coordinators' topic.
    pub(super) first_trusted_producer_ids: BTreeMap<i32, i64>,
}

impl Marks {
    pub(super) fn of(state: &MetadataState) -> Self {
        let mut marks = Self::default();
        state.features.iter().for_each(|(feature, level)| marks.update(feature, *level));
        marks
    }

    /// Records the new level of a feature. A mark is cleared before its successor is set.
    pub(super) fn update(&mut self, feature: &str, level: i16) {
        if let Some((partition, id)) = parse_transaction_state(feature) {
            self.first_trusted_producer_ids.insert(partition, id);
        }
        match (parse_directory(feature), parse_recovery(feature, level), level) {
            (Some((node, _)), _, 0) => _ = self.directories.remove(&node),
            (Some((node, mark)), ..) => _ = self.directories.insert(node, mark),
            (_, Some((key, _)), 0) => _ = self.recoveries.remove(&key),
            (_, Some((key, recovery)), _) => _ = self.recoveries.insert(key, recovery),
            _ => self.may_lack_share_state |= feature == SHARE_STATE_RECOVERED,
        }
    }
}

fn parse_directory(feature: &str) -> Option<(NodeId, DirectoryMark)> {
    let mut parts = feature.strip_prefix(DIRECTORY)?.split('.');
    let (node, directory) = (NodeId(parts.next()?.parse().ok()?), parts.next()?.parse().ok()?);
    Some((node, DirectoryMark { directory, first_peer: PeerId(parts.next()?.parse().ok()?) }))
}

fn parse_transaction_state(feature: &str) -> Option<(i32, i64)> {
    let (partition, id) = feature.strip_prefix(TRANSACTION_STATE_RECOVERED)?.split_once('.')?;
    Some((partition.parse().ok()?, id.parse().ok()?))
}

fn parse_recovery(feature: &str, level: i16) -> Option<(PartitionKey, Recovery)> {
    let mut parts = feature.strip_prefix(RECOVERY)?.split('.');
    let key = PartitionKey(parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    let mut number = || parts.next()?.parse().ok();
    let (source, peer, term) = (PeerId(number()?), PeerId(number()?), Term(number()?));
    let nodes = parts.next()?.split(',').map(|node| node.parse().ok().map(NodeId)).collect::<Option<_>>()?;
    let source = Some(source).filter(|source| source.0 > 0);
    let (mut survivors, mut given_up) = (Vec::new(), Vec::new());
    let keeps_survivor_files = parts.clone().any(|part| part == KEEP_FILES);
    for part in parts.filter(|part| *part != KEEP_FILES) {
        let (node, peer) = part.split_once([':', '-'])?;
        let replica = Replica { node: NodeId(node.parse().ok()?), peer: PeerId(peer.parse().ok()?) };
        if part.contains(':') { &mut survivors } else { &mut given_up }.push(replica);
    }
    let is_refilling = level > 1;
    Some((
        key,
        Recovery { source, peer, term, nodes, survivors, given_up, keeps_survivor_files, is_refilling },
    ))
}

/// A mark counts only for its own directory, because an older controller may have registered another one since.
pub(super) fn is_lost(replica: Replica, broker: Option<&Broker>, mark: Option<&DirectoryMark>) -> bool {
    broker.is_none_or(|broker| {
        mark.is_some_and(|mark| mark.directory == broker.directory && replica.peer < mark.first_peer)
    })
}

impl MetadataState {
    pub(super) fn features_with_prefix(&self, prefix: String) -> impl Iterator<Item = (&str, i16)> {
        let from_prefix = self.features.range(prefix.clone()..).map(|(feature, level)| (&**feature, *level));
        from_prefix.take_while(move |(feature, _)| feature.starts_with(&prefix))
    }

    fn directory_feature(&self, node: NodeId) -> Option<&str> {
        self.features_with_prefix(format!("{DIRECTORY}{node}.")).next().map(|(feature, _)| feature)
    }

    /// Returns the number of replicas for a topic's new partitions: what its first one has once it is moved or recovered.
    pub(crate) fn replication_factor(&self, topic: &Topic) -> usize {
        match self.recovery(PartitionKey(topic.id, 0)).filter(|recovery| !recovery.is_at_last_step()) {
            Some(recovery) => recovery.nodes.len(),
            None => topic.partitions.first().map_or(1, |partition| partition.target().len()),
        }
    }

    /// Returns whether a node has had replicas in an earlier data directory.
    pub(crate) fn has_replaced_directory(&self, node: NodeId) -> bool {
        self.directory_feature(node).is_some()
    }

    /// Returns whether a replica belongs to a data directory that is no longer registered.
    pub(crate) fn is_lost(&self, replica: Replica) -> bool {
        let mark = self.directory_feature(replica.node).and_then(parse_directory).map(|(_, mark)| mark);
        is_lost(replica, self.brokers.get(&replica.node), mark.as_ref())
    }

    /// Returns the commands that deny a node's new directory every peer id that has been assigned so far.
    pub(crate) fn mark_new_directory(&self, node: NodeId, directory: Uuid) -> Vec<Command> {
        let earlier =
            self.directory_feature(node).map(|name| Command::SetFeature { name: name.into(), level: 0 });
        let name = format!("{DIRECTORY}{node}.{directory}.{}", self.next_ids().1);
        earlier.into_iter().chain([Command::SetFeature { name, level: 1 }]).collect()
    }

    pub(crate) fn recoveries(&self) -> impl Iterator<Item = (PartitionKey, Recovery)> {
        self.features_with_prefix(RECOVERY.to_owned())
            .filter_map(|(feature, level)| parse_recovery(feature, level))
    }

    pub(crate) fn recovery(&self, PartitionKey(topic, partition): PartitionKey) -> Option<Recovery> {
        let (feature, level) = self.features_with_prefix(format!("{RECOVERY}{topic}.{partition}.")).next()?;
        parse_recovery(feature, level).map(|(_, recovery)| recovery)
    }

    /// Returns whether a partition is being recovered, and its new replica has not reported yet that it leads.
    pub(crate) fn awaits_recovery(&self, key: PartitionKey) -> bool {
        self.recovery(key).is_some_and(|recovery| !recovery.is_refilling)
    }

    /// Returns the command that ends a partition's recovery, if it has one. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn end_recovery(&self, key: PartitionKey) -> Option<Command> {
        self.recovery(key).map(|recovery| recovery.command(key, false))
    }

    /// Returns the command that skips the producer ids which a lost metadata quorum may have allocated. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn skip_producer_ids(&self) -> Command {
        let first = self.next_producer_id().saturating_add(PRODUCER_IDS_SKIPPED).min(i64::MAX - 1);
        Command::AllocateProducerIds { node: NodeId(-1), first, count: 1 }
    }

    /// Returns the commands that tell the users of an internal topic that a partition may have lost records. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn announce_loss(&self, topic: &str, partition: i32) -> Vec<Command> {
        match topic {
            SCHEMAS => vec![crate::registry::recovery_command(self)],
            SHARE_STATE => vec![Command::SetFeature { name: SHARE_STATE_RECOVERED.to_owned(), level: 1 }],
            TRANSACTION_STATE => {
                let prefix = format!("{TRANSACTION_STATE_RECOVERED}{partition}.");
                let earlier = self.features_with_prefix(prefix.clone());
                let cleared =
                    earlier.map(|(name, _)| Command::SetFeature { name: name.to_owned(), level: 0 });
                let name = format!("{prefix}{}", self.next_producer_id());
                cleared.chain([Command::SetFeature { name, level: 1 }]).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the commands that begin the recovery of a partition on `node`, from the replica `source`. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn begin_recovery(
        &self,
        key: PartitionKey,
        (node, source): (NodeId, Option<PeerId>),
        term: Term,
        nodes: Vec<NodeId>,
        (survivors, given_up, keeps_survivor_files): (Vec<Replica>, Vec<Replica>, bool),
    ) -> Vec<Command> {
        let (PartitionKey(id, partition), (_, peer)) = (key, self.next_ids());
        let recorded = self.partition(&id, partition).and_then(|partition| partition.leader);
        let term = recorded.map_or(term, |(recorded, _)| term.max(Term(recorded.0 + 1)));
        let commands = [
            Recovery {
                source,
                peer,
                term,
                nodes,
                survivors,
                given_up,
                keeps_survivor_files,
                is_refilling: false,
            }
            .command(key, true),
            Command::PlaceReplicas { id, partition, replicas: vec![Replica { node, peer }] },
            // This makes every node ignore the earlier leaders, and stores the term for a later recovery.
            Command::RecordLeader { id, partition, term, leader: node, in_sync: Vec::new() },
        ];
        self.end_recovery(key).into_iter().chain(commands).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mark is cleared by its name, so the name must also be written back unchanged.
    #[test]
    fn stored_recovery_marks_are_read_and_written_back() {
        let replica = |node, peer| Replica { node: NodeId(node), peer: PeerId(peer) };
        for (replicas, survivors, given_up) in [
            ("", vec![], vec![]),
            (".1:7.2:8", vec![replica(1, 7), replica(2, 8)], vec![]),
            (".1:7.4-9", vec![replica(1, 7)], vec![replica(4, 9)]),
            (".1:7.2:8.keep", vec![replica(1, 7), replica(2, 8)], vec![]),
        ] {
            let name = format!("recovery.00000000-0000-0000-0000-000000000001.0.7.12.1003.1,2,3{replicas}");
            let (key, recovery) = parse_recovery(&name, 2).unwrap();
            assert_eq!((&recovery.survivors, &recovery.given_up), (&survivors, &given_up));
            assert_eq!(recovery.keeps_survivor_files, replicas.ends_with("keep"));
            assert_eq!(recovery.command(key, true), Command::SetFeature { name, level: 2 });
        }
    }
}
