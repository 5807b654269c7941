//! `cluster drain`. It plans again and again, because other drains and new topics change the cluster meanwhile.
//!
//! Invariants: a node is marked as draining before its first move starts, and is reported as drained only from a view that was read
//! after that. A partition that cannot move delays no other.

use std::collections::BTreeMap;
use std::time::Instant;

use serde_json::json;

use super::shrink::ShrinkWarnings;
use super::{ClusterAdmin, check_node_exists, warn_of_shared_racks};
use crate::cluster::layout::ShardLayout;
use crate::cluster::mover::Mover;
use crate::cluster::plan::{self, Move, Obstacle};
use crate::cluster::view::{Partition, View};
use crate::cluster::{Failure, Outcome, print_warning};

/// A plan is used for this many times as long as it took, which bounds the cost of planning in a large cluster.
const PLAN_LIFETIME_FACTOR: u32 = 3;

struct DrainPlan {
    view: View,
    layout: ShardLayout,
    /// The moves that have yet to start.
    moves: Vec<Move>,
    stuck: Vec<(String, Obstacle)>,
    expires_at: Instant,
}

impl ClusterAdmin {
    pub(in crate::cluster) fn drain(&mut self, node: i32, shrink: bool) -> Result<Outcome, Failure> {
        let view = self.read_view_of_all_replicas_on(node)?;
        // `kafka-cluster.sh unregister` leaves a node's replicas assigned to it.
        if view.leader_and_replica_counts(node).1 == 0 {
            check_node_exists(&view, node)?;
        }
        let next_step = match view.nodes.contains_key(&node) {
            true => format!("remove it with: cluster remove {node}"),
            false => "it is already unregistered".to_owned(),
        };
        for (id, _) in view.nodes.iter().filter(|(id, known)| **id != node && !known.is_up) {
            print_warning(&format!("node {id} is down, and gets no new replicas"));
        }
        let (mut mover, mut plan) = (Mover::new(), self.plan_drain(&view, node, shrink));
        // The mark tells the drain of another absent node that this one will take no replica.
        if plan.is_hopeless(&view, node) && !plan.awaits_absent_node() {
            return Err(stuck_error(&plan.stuck, None));
        }
        self.mark_draining(node, true)?;
        let mut shrink_warnings = ShrinkWarnings::default();
        let (mut is_plan_new, mut may_mark_again) = (true, true);
        loop {
            let view = self.read_view_of_all_replicas_on(node)?;
            mover.observe(&view);
            if view.leader_and_replica_counts(node).1 == 0 {
                // `cluster add` may have cleared the mark. An older controller knows none.
                if view.nodes.get(&node).is_some_and(|known| !known.is_draining)
                    && std::mem::take(&mut may_mark_again)
                {
                    self.mark_draining(node, true)?;
                    continue;
                }
                mover.report(0, Vec::new);
                warn_of_shared_racks(&view);
                break;
            }
            let staying_count = view.partitions.iter().filter(|one| one.target().contains(&node)).count();
            let needs_plan = mover.is_idle() || staying_count != plan.stuck.len();
            if !std::mem::take(&mut is_plan_new)
                && mover.free_places(&view) > 0
                && needs_plan
                && Instant::now() >= plan.expires_at
            {
                plan = self.plan_drain(&view, node, shrink);
                if mover.is_idle() && plan.is_hopeless(&view, node) {
                    return Err(stuck_error(&plan.stuck, Some((node, mover.moved_count()))));
                }
                // A reassignment of an operator clears the mark of its new nodes.
                self.mark_draining(node, true)?;
                is_plan_new = true;
                continue;
            }
            let mut moves = plan.take_startable(&view, &mover, node);
            shrink_warnings.print(&mut self.client, &view, &moves);
            let startable_count = moves.len();
            self.start_some(&mut mover, &mut moves, &view, (&view, true))?;
            let waiting_count =
                staying_count.saturating_sub(plan.stuck.len() + startable_count - moves.len());
            plan.moves.append(&mut moves);
            // An earlier command or the balancer has started these. They may be cancelled, which leaves their replicas here.
            for partition in view.partitions.iter().filter(|one| is_leaving(one, node)) {
                let running = Move {
                    topic: partition.topic.clone(),
                    index: partition.index,
                    replicas: partition.target(),
                };
                if !mover.is_running(&running) {
                    mover.adopt(&running);
                }
            }
            self.wait_for_moves(&mut mover, waiting_count, &view)?;
        }
        let count = mover.moved_count();
        let text = format!("node {node} is drained ({count} replicas moved); {next_step}\n");
        Ok(Outcome::success(text, json!({ "node": node, "moved": count })))
    }

    fn plan_drain(&mut self, view: &View, node: i32, shrink: bool) -> DrainPlan {
        let started_at = Instant::now();
        let (view, layout) = self.planning_input(view, Some(node));
        let (mut moves, mut stuck) = plan::drain_with(&view, &layout, node, shrink);
        stuck.extend(plan::withhold_avoidable_shrinks(&view, &layout, node, &mut moves));
        // Those that cannot progress come last.
        moves.sort_by_key(|one| {
            view.partition(&one.topic, one.index).is_some_and(|known| known.leader.is_none())
        });
        DrainPlan {
            view,
            layout,
            moves,
            stuck,
            expires_at: Instant::now() + started_at.elapsed() * PLAN_LIFETIME_FACTOR,
        }
    }
}

fn is_leaving(partition: &Partition, node: i32) -> bool {
    partition.replicas.contains(&node) && !partition.target().contains(&node)
}

impl DrainPlan {
    fn is_hopeless(&self, view: &View, node: i32) -> bool {
        !self.stuck.is_empty()
            && self.moves.is_empty()
            && !view.partitions.iter().any(|one| is_leaving(one, node))
    }

    fn awaits_absent_node(&self) -> bool {
        self.stuck.iter().any(|(_, obstacle)| matches!(obstacle, Obstacle::AbsentNode(_)))
    }

    /// Takes the moves that may start, and drops those whose partitions have changed. Drains that run at once may not know of each
    /// other's newest moves, so each takes only its share of a disk's free space at a time.
    fn take_startable(&mut self, view: &View, mover: &Mover, node: i32) -> Vec<Move> {
        let target = |view: &View, one: &Move| view.partition(&one.topic, one.index).map(Partition::target);
        self.moves.retain(|one| target(view, one) == target(&self.view, one) && !mover.is_running(one));
        let other_drains = view
            .nodes
            .iter()
            .filter(|(id, known)| **id != node && known.is_draining && !view.is_drained(**id));
        let (drain_count, layout) = (1 + other_drains.count() as u64, &self.layout);
        let size = |partition: &Partition| {
            partition.replicas.iter().map(|host| layout.size(partition, *host)).max().unwrap_or(0)
        };
        let mut free_bytes = BTreeMap::from_iter(
            layout.disks.iter().map(|(id, disk)| (*id, disk.capacity_bytes.saturating_sub(disk.used_bytes))),
        );
        for (partition, id) in view.reassigning().flat_map(|one| one.adding.iter().map(move |id| (one, *id)))
        {
            free_bytes
                .entry(id)
                .and_modify(|free| *free = free.saturating_sub(size(partition) - layout.size(partition, id)));
        }
        free_bytes.values_mut().for_each(|free| *free /= drain_count);
        // A replica that exceeds the share moves alone.
        let mut may_exceed = mover.is_idle();
        let fits = |one: &mut Move| {
            let Some(partition) = view.partition(&one.topic, one.index).filter(|_| drain_count > 1) else {
                return true;
            };
            let added = || one.replicas.iter().filter(|id| !partition.replicas.contains(id));
            let fits = std::mem::take(&mut may_exceed)
                || added().all(|id| free_bytes.get(id).is_none_or(|free| *free >= size(partition)));
            for id in added().filter(|_| fits) {
                free_bytes.entry(*id).and_modify(|free| *free = free.saturating_sub(size(partition)));
            }
            fits
        };
        self.moves.extract_if(.., fits).collect()
    }
}

/// `begun` has the node and the number of moved replicas, if the drain has changed anything.
fn stuck_error(stuck: &[(String, Obstacle)], begun: Option<(i32, usize)>) -> Failure {
    let mut names_by_obstacle: BTreeMap<Obstacle, Vec<&str>> = BTreeMap::new();
    stuck.iter().for_each(|(name, obstacle)| names_by_obstacle.entry(*obstacle).or_default().push(name));
    let causes = names_by_obstacle.into_iter().map(|(obstacle, names)| {
        let (count, examples) = (names.len(), names[..names.len().min(5)].join(", "));
        let replicas = format!("this node's replicas of {count} partition(s) ({examples})");
        match obstacle {
            Obstacle::NoNode => format!(
                "no other node can take {replicas}: add a node first (cluster add), or lower their replication factor (--shrink; \
                 not possible for a partition with a single replica)"
            ),
            Obstacle::NoSpace => format!(
                "no other node has the disk space for {replicas}: free space on the other nodes, or add a node (cluster add)"
            ),
            Obstacle::AbsentNode(id) => format!(
                "node {id} could take {replicas}, but is down or impaired: restore it, or drain it too if it is permanently lost, and \
                 then run this command again"
            ),
        }
    });
    let state = begun.map(|(node, count)| {
        format!("{count} other replica(s) have moved, and node {node} stays marked as draining (undo that with: cluster add {node})")
    });
    Failure::Refused(Vec::from_iter(causes.chain(state)).join("; "))
}
