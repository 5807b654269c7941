//! Tracks the reassignments that a command has started, and says how they progress. Pure, apart from its output.
//!
//! Invariant: a move that cannot progress takes no place in the limit, so it delays no other.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_core_balancer_plan::status::MoveProgress;

use super::Failure;
use super::change::print_progress;
use super::plan::Move;
use super::view::{Partition, View};

/// Number of partitions reassigned concurrently: enough to keep the disks busy without starving clients.
const RUNNING_MAX: usize = 50;
/// Time within which an accepted reassignment shows in the metadata of a node of an older version.
const VISIBLE_WITHIN: Duration = Duration::from_secs(10);
/// Interval at which the running moves are described.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Number of running moves that are described.
const DESCRIBED_MAX: usize = 5;

struct Running {
    replicas: Vec<i32>,
    /// The target before the move.
    earlier_target: Option<Vec<i32>>,
    started_at: Instant,
    is_own: bool,
}

pub(super) struct Mover {
    running: BTreeMap<(String, i32), Running>,
    /// The active controller's last report on the running moves.
    progress: Vec<MoveProgress>,
    reported_at: Instant,
    printed_count: Option<usize>,
    /// The number of moves that have ended, and how many of those the command has started itself.
    ended_count: usize,
    moved_count: usize,
    /// Whether a move has ended with other replicas than it was started for.
    pub(super) was_overruled: bool,
}

impl Mover {
    pub(super) fn new() -> Self {
        Self {
            running: BTreeMap::new(),
            progress: Vec::new(),
            reported_at: Instant::now(),
            printed_count: None,
            ended_count: 0,
            moved_count: 0,
            was_overruled: false,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn is_running(&self, one: &Move) -> bool {
        self.running.contains_key(&(one.topic.clone(), one.index))
    }

    /// Adds a move that the controller has accepted. `earlier_target` is the partition's target before it.
    pub(super) fn add(&mut self, one: &Move, earlier_target: Option<Vec<i32>>) {
        let running = Running {
            replicas: one.replicas.clone(),
            earlier_target,
            started_at: Instant::now(),
            is_own: true,
        };
        self.running.insert((one.topic.clone(), one.index), running);
    }

    /// Adds a move that something else has started.
    pub(super) fn adopt(&mut self, one: &Move) {
        let running = Running {
            replicas: one.replicas.clone(),
            earlier_target: None,
            started_at: Instant::now(),
            is_own: false,
        };
        self.running.insert((one.topic.clone(), one.index), running);
    }

    /// Returns the number of the command's own moves that have ended, and were not cancelled.
    pub(super) fn moved_count(&self) -> usize {
        self.moved_count
    }

    /// Counts the moves that have ended.
    pub(super) fn observe(&mut self, view: &View) {
        self.running.retain(|(topic, index), one| {
            let partition = view.partition(topic, *index);
            let target = partition.map_or_else(|| one.replicas.clone(), Partition::target);
            let is_unchanged = one.earlier_target.as_ref() == Some(&target) && target != one.replicas;
            // Another drain may have changed the other replicas of the partition. Its end completes this move too.
            if is_unchanged && one.started_at.elapsed() < VISIBLE_WITHIN
                || partition.is_some_and(Partition::is_reassigning)
            {
                return true;
            }
            self.ended_count += 1;
            self.was_overruled |= target != one.replicas;
            self.moved_count += usize::from(one.is_own && !is_unchanged);
            false
        });
    }

    /// Returns the number of moves that may start now. It is 0 until half of the places are free, because planning is costly.
    pub(super) fn free_places(&self, view: &View) -> usize {
        let is_held_up = |(topic, index): &(String, i32)| {
            view.partition(topic, *index).is_some_and(|partition| partition.leader.is_none())
                || self
                    .progress
                    .iter()
                    .any(|one| one.is_held_up() && one.topic == *topic && one.partition == *index)
        };
        let active_count = self.running.keys().filter(|key| !is_held_up(key)).count();
        if active_count > RUNNING_MAX / 2 { 0 } else { RUNNING_MAX - active_count }
    }

    /// Returns whether a move would only wait for a new node that is down, or that blocks a running move.
    pub(super) fn would_be_blocked(&self, view: &View, one: &Move) -> bool {
        let blocks = |node: &i32| {
            let blocked = self.progress.iter().filter(|other| {
                other.blocked && self.running.contains_key(&(other.topic.clone(), other.partition))
            });
            let mut with_leader = blocked.filter(|other| {
                view.partition(&other.topic, other.partition).is_some_and(|known| known.leader.is_some())
            });
            view.nodes.get(node).is_some_and(|known| !known.is_up)
                || with_leader.any(|other| other.to.contains(node) && !other.from.contains(node))
        };
        let replicas = view.partition(&one.topic, one.index).map_or(&[][..], |known| &known.replicas);
        one.replicas.iter().filter(|node| !replicas.contains(node)).any(blocks)
    }

    /// Prints the number of moved partitions when it changes, and from time to time what the running moves wait for.
    pub(super) fn report(&mut self, waiting_count: usize, read_progress: impl FnOnce() -> Vec<MoveProgress>) {
        let ended_count = self.ended_count;
        if self.printed_count.replace(ended_count) != Some(ended_count)
            && !(self.is_idle() && ended_count == 0)
        {
            print_progress(&self.count_text(waiting_count));
        }
        if self.reported_at.elapsed() >= REPORT_INTERVAL {
            self.reported_at = Instant::now();
            self.set_progress(read_progress());
            self.progress.iter().take(DESCRIBED_MAX).for_each(|one| print_progress(&describe(one)));
        }
    }

    fn set_progress(&mut self, progress: Vec<MoveProgress>) {
        self.progress = progress;
        self.progress.retain(|one| self.running.contains_key(&(one.topic.clone(), one.partition)));
    }

    fn count_text(&self, waiting_count: usize) -> String {
        let ended_count = self.ended_count;
        format!("{ended_count} of {} partition(s) moved", ended_count + self.running.len() + waiting_count)
    }

    /// Returns the error for a command whose time is up.
    pub(super) fn timeout(&mut self, waiting_count: usize, progress: Vec<MoveProgress>) -> Failure {
        self.set_progress(progress);
        let example = self.progress.first().map(|one| format!(" ({})", describe(one))).unwrap_or_default();
        Failure::NotInTime(format!(
            "{}, {} in progress{example}; timed out (--timeout), run the command again to continue",
            self.count_text(waiting_count),
            self.running.len()
        ))
    }
}

/// The columns that follow the partition, its old and its new replicas.
pub(super) const PROGRESS_HEADER: [&str; 4] = ["COPIED", "RATE", "AGE", "WAITS FOR"];

/// Returns the cells of [`PROGRESS_HEADER`].
pub(super) fn progress_cells(one: &MoveProgress) -> [String; 4] {
    let size = chronik_text::size::human_size;
    [
        format!("{} of {}", size(one.copied_bytes), size(one.bytes)),
        format!("{}/s", size(one.bytes_per_second)),
        format!("{} s", one.age_ms / 1_000),
        one.state(),
    ]
}

fn describe(one: &MoveProgress) -> String {
    let [copied, rate, age, state] = progress_cells(one);
    format!("{}-{}: {copied} copied after {age}, now at {rate}; waits for {state}", one.topic, one.partition)
}
