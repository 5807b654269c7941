//! Tells all nodes that the last leader of a partition no longer leads it, and has no successor. Otherwise Metadata would
//! name that leader for as long as its node is up.
//!
//! A resignation travels as a [`LeaderEvent`] whose ISR is [`NO_ISR`]. It says that the sender leads in no term up to its own.
//!
//! Invariant: a resignation changes only what clients are told. The last leader and its ISR stay known.

use chronik_core_metadata::snapshot::SnapshotBuilder;
use chronik_wal::types::{NodeId, RaftGroupId, Term};

use crate::Shard;
use crate::message::LeaderEvent;

const NO_ISR: [NodeId; 1] = [NodeId(-1)];

pub(super) fn is_resignation(event: &LeaderEvent) -> bool {
    event.in_sync.as_deref() == Some(&NO_ISR[..])
}

/// Marks the known leader as resigned, if it is the sender.
pub(super) fn apply(event: &LeaderEvent, builder: &mut SnapshotBuilder) {
    let Some(view) = builder.current().partition(&event.topic_id, event.partition) else { return };
    if let Some(leader) = view.leader.filter(|leader| leader.node == event.leader)
        && leader.epoch.term().is_some_and(|term| term <= event.term)
    {
        builder.set_resigned_leader(view.group, Some(leader));
    }
}

impl Shard {
    /// Reports the replicas that other nodes may wrongly take for leaders. Called every second.
    pub(crate) fn report_resignations(&mut self) {
        let context = &self.context;
        let leaderless = context.partitions.values().filter(|partition| self.is_leaderless(partition));
        let leaderless =
            leaderless.filter_map(|one| Some((one.group, context.driver.leadership(one.group)?.term())));
        let corrupt = context.corrupt.keys().map(|group| (*group, Term(u64::MAX)));
        let resignation = |(group, term): (RaftGroupId, Term)| {
            let key = context.partition_keys.get(&group)?;
            let known = context.snapshot.partition(&key.0, key.1)?.leader;
            // After a restart, this node does not know whether it was the last leader.
            known.is_none_or(|leader| leader.node == context.node).then(|| LeaderEvent {
                topic_id: key.0,
                partition: key.1,
                term,
                leader: context.node,
                in_sync: Some(NO_ISR.into()),
            })
        };
        let events = Vec::from_iter(leaderless.chain(corrupt).filter_map(resignation));
        self.context.step_changes.leaders.extend(events);
    }
}
