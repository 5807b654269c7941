//! The `sticky` assignor for streams groups. A task stays with the member that holds the task's state, as
//! long as the load stays balanced. Pure.
//!
//! Invariant: no process holds the same task twice, whether as active or as standby.

use std::collections::{BTreeMap, BTreeSet};

use super::Slot;

/// A member of a streams group, with its tasks.
#[derive(Clone, Debug, Default)]
pub struct Worker {
    /// Index, from 0, of the application instance that this thread belongs to.
    pub process: usize,
    /// The active tasks.
    pub active: Vec<Slot>,
    /// The standby tasks.
    pub standby: Vec<Slot>,
}

/// Returns the workers with their new tasks. Each subtopology is given as its task count and whether it is
/// stateful.
#[must_use]
pub fn sticky(
    subtopologies: &[(usize, bool)],
    standby_count: usize,
    previous_workers: &[Worker],
) -> Vec<Worker> {
    if previous_workers.is_empty() {
        return Vec::new();
    }
    let all = subtopologies
        .iter()
        .enumerate()
        .flat_map(|(subtopology, (count, _))| (0..*count).map(move |number| (subtopology, number)));
    let tasks: Vec<Slot> = all.collect();
    let owners = |role: fn(&Worker) -> &Vec<Slot>| {
        let mut owners: BTreeMap<Slot, Vec<usize>> = BTreeMap::new();
        for (index, worker) in previous_workers.iter().enumerate() {
            role(worker).iter().for_each(|task| owners.entry(*task).or_default().push(index));
        }
        owners
    };
    let previous_owners = [owners(|worker| &worker.active), owners(|worker| &worker.standby)];
    let mut assignment = TaskAssignment::new(previous_workers);
    let standbys_per_task = standby_count.min(assignment.processes.len() - 1);
    let stateful_tasks = tasks.iter().filter(|(subtopology, _)| subtopologies[*subtopology].1);
    let standbys = stateful_tasks.flat_map(|task| std::iter::repeat_n(*task, standbys_per_task)).collect();
    assignment.assign_tasks(tasks, &previous_owners, |worker| &mut worker.active);
    assignment.assign_tasks(standbys, &previous_owners, |worker| &mut worker.standby);
    assignment.workers
}

/// A process: its workers ordered by load, and its tasks.
type Process = (BTreeSet<(usize, usize)>, BTreeSet<Slot>);
type Role = fn(&mut Worker) -> &mut Vec<Slot>;

/// An assignment under construction.
struct TaskAssignment {
    workers: Vec<Worker>,

    processes: Vec<Process>,
    /// Processes ordered by the load of their least loaded worker, then by tasks per worker.
    by_load: BTreeSet<(usize, usize, usize)>,
}

impl TaskAssignment {
    fn new(previous_workers: &[Worker]) -> Self {
        let workers =
            previous_workers.iter().map(|one| Worker { process: one.process, ..Worker::default() }).collect();
        let count = previous_workers.iter().map(|one| one.process + 1).max().unwrap_or(0);
        let mut assignment =
            Self { workers, processes: vec![Default::default(); count], by_load: BTreeSet::new() };
        for (index, worker) in previous_workers.iter().enumerate() {
            assignment.processes[worker.process].0.insert((0, index));
            assignment.by_load.insert((0, 0, worker.process));
        }
        assignment
    }

    /// Assigns each task to a worker that held it before, if that worker is below its quota. The remaining
    /// tasks go to the least loaded workers.
    fn assign_tasks(
        &mut self,
        mut tasks: Vec<Slot>,
        previous_owners: &[BTreeMap<Slot, Vec<usize>>],
        role: Role,
    ) {
        let all_workers = 0..self.workers.len();
        let total =
            tasks.len() + all_workers.clone().map(|worker_index| self.load(worker_index)).sum::<usize>();
        let quota = total / all_workers.len();
        let mut larger_quota_count = (total % all_workers.len())
            .saturating_sub(all_workers.filter(|worker_index| self.load(*worker_index) > quota).count());
        // Sort by task number, so that an overloaded worker keeps some tasks of each subtopology.
        tasks.sort_by_key(|(subtopology, number)| (*number, *subtopology));
        for owners in previous_owners {
            tasks.retain(|task| {
                let has_capacity =
                    |worker_index: &usize| self.load(*worker_index) < quota + larger_quota_count.min(1);
                let is_task_absent_from_process = |worker_index: &usize| {
                    !self.processes[self.workers[*worker_index].process].1.contains(task)
                };
                let eligible = owners
                    .get(task)
                    .into_iter()
                    .flatten()
                    .copied()
                    .filter(has_capacity)
                    .filter(is_task_absent_from_process);
                let Some(worker) = eligible.min_by_key(|worker_index| self.load(*worker_index)) else {
                    return true;
                };
                larger_quota_count -= usize::from(self.load(worker) == quota);
                self.assign_task(worker, *task, role);
                false
            });
        }
        // Sort by subtopology, so that each subtopology is distributed round-robin.
        tasks.sort_unstable();
        for task in tasks {
            let mut processes = self.by_load.iter().map(|(_, _, process)| &self.processes[*process]);
            let eligible_process = processes.find(|(_, tasks)| !tasks.contains(&task));
            if let Some(&(_, worker)) = eligible_process.and_then(|(workers, _)| workers.first()) {
                self.assign_task(worker, task, role);
            }
        }
    }

    fn load(&self, worker: usize) -> usize {
        self.workers[worker].active.len() + self.workers[worker].standby.len()
    }

    fn rank(&self, process: usize) -> (usize, usize, usize) {
        let (workers, tasks) = &self.processes[process];
        (workers.first().map_or(0, |(load, _)| *load), (tasks.len() << 16) / workers.len(), process)
    }

    fn assign_task(&mut self, worker: usize, task: Slot, role: Role) {
        let (process, load) = (self.workers[worker].process, self.load(worker));
        self.by_load.remove(&self.rank(process));
        role(&mut self.workers[worker]).push(task);
        let (workers, tasks) = &mut self.processes[process];
        workers.remove(&(load, worker));
        workers.insert((load + 1, worker));
        tasks.insert(task);
        self.by_load.insert(self.rank(process));
    }
}
