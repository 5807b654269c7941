//! Tells all nodes that the last leader of a partition no longer leads it, and has no successor. Otherwise Metadata would
//! name that leader for as long as its node is up.
//!
//! A resignation travels as a [`LeaderEvent`] with [`NOT_LEADING`] or [`ELECTED`] in place of an ISR.
//!
//! Invariant: the last leader and its ISR stay known. A resignation changes only what clients are told, and lifts throttles.

use chronik_core_metadata::snapshot::SnapshotBuilder;
use chronik_wal::types::{NodeId, RaftGroupId, Term};

use crate::Shard;
use crate::message::LeaderEvent;

/// The sender leads in no term up to that of the event.
const NOT_LEADING: &[NodeId] = &[NodeId(-1)];

/// The sender has won that term, but serves no client yet. So no replica leads in any term up to it.
const ELECTED: &[NodeId] = &[NodeId(-2)];

pub(super) fn is_resignation(event: &LeaderEvent) -> bool {
    event.in_sync.as_deref().is_some_and(|marker| [NOT_LEADING, ELECTED].contains(&marker))
}

/// Marks the known leader as resigned, if the event applies to it.
pub(super) fn apply(event: &LeaderEvent, builder: &mut SnapshotBuilder) {
    let Some(view) = builder.current().partition(&event.topic_id, event.partition) else { return };
    let is_elected = event.in_sync.as_deref() == Some(ELECTED);
    if let Some(leader) = view.leader.filter(|leader| is_elected || leader.node == event.leader)
        && leader.epoch.term().is_some_and(|term| term <= event.term)
    {
        builder.set_resigned_leader(view.group, Some(leader));
    }
}

impl Shard {
    /// Reports the replicas that other nodes may wrongly take for leaders. Called every second.
    pub(crate) fn report_resignations(&mut self, leaderless: &[RaftGroupId]) {
        let context = &self.context;
        let leaderless =
            leaderless.iter().filter_map(|group| Some((*group, context.driver.leadership(*group)?.term())));
        let corrupt = context.corrupt.keys().map(|group| (*group, Term(u64::MAX)));
        let resignation = |(group, term): (RaftGroupId, Term)| {
            let key = context.partition_keys.get(&group)?;
            let known = context.snapshot.partition(&key.0, key.1)?.leader;
            // After a restart, this node does not know whether it was the last leader.
            let may_be_named = known.is_none_or(|leader| leader.node == context.node);
            let marker =
                if context.is_elected(group) { ELECTED } else { may_be_named.then_some(NOT_LEADING)? };
            Some(LeaderEvent {
                topic_id: key.0,
                partition: key.1,
                term,
                leader: context.node,
                in_sync: Some(marker.into()),
            })
        };
        let events = Vec::from_iter(leaderless.chain(corrupt).filter_map(resignation));
        self.context.step_changes.leaders.extend(events);
    }
}
