//! Starts and cancels the moves of the load balancer.
//!
//! Invariant (core/docs/safety.md, rule 39): the balancer plans on an older snapshot, so each move is checked again here.
//! One that no longer fits is left out.

use std::sync::Arc;

use chronik_core_config::balancer::BalancerConfig;
use chronik_core_config::layers::BrokerLayers;
use chronik_wal_format::planted::{Bug, is_planted};
use chronik_wal_format::types::NodeId;

use super::reassign::{check_nodes, with_peer_ids};
use super::{Controller, Plan, PlanContext};
use crate::balancer::{BalancerChange, Mark, PartitionKey, marks};
use crate::command::Command;
use crate::snapshot::Snapshot;
use crate::state::MetadataState;

impl Controller {
    /// Plans a [`BalancerChange`] in JSON, and clears the marks of moves that have ended.
    pub fn plan_balancer_change(
        &mut self,
        json: &[u8],
        context: &PlanContext<'_>,
    ) -> Plan<Result<(), String>> {
        let change: BalancerChange = match serde_json::from_slice(json) {
            Ok(change) => change,
            Err(error) => return self.finish(Vec::new(), Err(error.to_string()), Vec::new()),
        };
        self.hints = Arc::new(change.hints);
        let (mut state, mut commands, marks) =
            (self.speculative.clone(), Vec::new(), marks(&self.speculative));
        let mut add = |state: &mut MetadataState, command| {
            commands.extend(state.apply(&command).is_ok().then_some(command))
        };
        for (key, mark) in &marks {
            let is_active =
                state.partition(&key.0, key.1).is_some_and(|one| mark.is_active(&one.adding, &one.removing))
                    && state.recovery(*key).is_none();
            let cancellation = (is_active && change.cancels.contains(key))
                .then(|| assignment(&state, *key, &mark.from))
                .flatten();
            if !is_active || cancellation.is_some() {
                cancellation
                    .into_iter()
                    .chain([mark.command(*key, false)])
                    .for_each(|command| add(&mut state, command));
            }
        }
        let layers = BrokerLayers {
            cluster: state.cluster_configs.clone(),
            ..BrokerLayers::clone(&context.snapshot.layers)
        };
        let config = BalancerConfig::resolve(&layers);
        let is_allowed =
            (config.is_enabled || change.is_by_command || is_planted(Bug::BalancerMovesWhileOff))
                && marks.values().all(|mark| Some(mark.peer) <= change.newest_mark);
        for (key, [from, to], reason) in change.starts.into_iter().filter(|_| is_allowed) {
            if may_start(&state, context.snapshot, &config, key, [&from, &to]) {
                let copies = to.iter().any(|node| !from.contains(node));
                let mark =
                    Mark { peer: state.next_ids().1, from, reason, is_by_command: change.is_by_command };
                let both =
                    assignment(&state, key, &to).into_iter().chain(copies.then(|| mark.command(key, true)));
                both.for_each(|command| add(&mut state, command));
            }
        }
        self.finish_request(commands, Ok(()), Vec::new(), context.request)
    }
}

fn assignment(
    state: &MetadataState,
    PartitionKey(id, partition): PartitionKey,
    nodes: &[NodeId],
) -> Option<Command> {
    let replicas = with_peer_ids(nodes, state.partition(&id, partition)?, state);
    Some(Command::PlaceReplicas { id, partition, replicas })
}

fn may_start(
    state: &MetadataState,
    snapshot: &Snapshot,
    config: &BalancerConfig,
    key: PartitionKey,
    [from, to]: [&[NodeId]; 2],
) -> bool {
    let Some((topic, partition)) = state.topic_by_id(&key.0).zip(state.partition(&key.0, key.1)) else {
        return false;
    };
    let is_unchanged =
        !partition.is_reassigning() && partition.replicas.iter().map(|replica| &replica.node).eq(from);
    (is_unchanged || is_planted(Bug::BalancerOverridesReassignment))
        && to.len() == from.len()
        && check_nodes(to, state).is_ok()
        && !config.excludes(&topic.name)
        && to.iter().all(|node| {
            from.contains(node) || !(snapshot.fenced.contains(node) || state.draining().contains(node))
        })
}
