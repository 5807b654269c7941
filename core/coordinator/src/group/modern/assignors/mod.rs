//! Partition assignors. They are pure functions that identify topics and members by list index.
//!
//! `range` produces the same result as Kafka's range assignor. Kafka's other assignors break ties by hash map
//! order, so chronik's may pick different members. Their results are as balanced as Kafka's, and move no more
//! partitions. `tasks` contains the assignor for streams groups.

mod tasks;

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

pub use self::tasks::{Worker, sticky};

/// Maximum number of rounds that move partitions between members with different subscriptions. Each round
/// improves the balance.
const BALANCING_ROUNDS_MAX: usize = 16;

/// The index of a topic or subtopology, and a partition or task number.
pub type Slot = (usize, usize);

/// An assignor's input for one member.
#[derive(Clone, Debug)]
pub struct Subscriber {
    /// Indexes of the subscribed topics, in ascending order.
    pub topics: Rc<[usize]>,
    /// The member's previous target assignment.
    pub had: Vec<Slot>,
}

/// A partition assignment strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignor {
    /// Gives every member the same number of partitions and moves as few as possible.
    Uniform,
    /// Splits each topic into contiguous ranges. If topics have the same partition count, a member gets the
    /// same partition numbers in each of them.
    Range,
    /// For share groups. Like `Uniform`, but assigns a partition to several members if some members would
    /// otherwise get none.
    Simple,
}

impl Assignor {
    /// Returns the assignor's name in Kafka.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
            Self::Simple => "simple",
        }
    }

    /// Returns the partitions of each member, given the partition count of each topic.
    #[must_use]
    pub fn assign(self, partition_counts: &[usize], members: &[Subscriber]) -> Vec<Vec<Slot>> {
        let mut builder = AssignmentBuilder {
            partition_counts,
            members,
            owner_counts: partition_counts.iter().map(|count| vec![0; *count]).collect(),
            assigned: vec![Vec::new(); members.len()],
        };
        let Some(first) = members.first() else { return Vec::new() };
        let is_shared = self == Self::Simple;
        if self != Self::Range && members.iter().all(|member| member.topics == first.topics) {
            builder.assign_homogeneous(&first.topics, &(0..members.len()).collect::<Vec<_>>(), is_shared);
            return builder.assigned;
        }
        let mut subscribers = vec![Vec::new(); partition_counts.len()];
        for (index, member) in members.iter().enumerate() {
            member.topics.iter().for_each(|topic| subscribers[*topic].push(index));
        }
        let subscribed_topics =
            subscribers.into_iter().enumerate().filter(|(_, subscribers)| !subscribers.is_empty());
        match self {
            Self::Range => {
                subscribed_topics.for_each(|(topic, subscribers)| builder.assign_ranges(topic, &subscribers))
            }
            Self::Simple => subscribed_topics
                .for_each(|(topic, subscribers)| builder.assign_homogeneous(&[topic], &subscribers, true)),
            Self::Uniform => builder.assign_heterogeneous(subscribed_topics.collect()),
        }
        builder.assigned
    }
}

/// An assignment under construction.
struct AssignmentBuilder<'a> {
    partition_counts: &'a [usize],
    members: &'a [Subscriber],
    /// Number of members that each partition has been assigned to.
    owner_counts: Vec<Vec<usize>>,
    assigned: Vec<Vec<Slot>>,
}

impl AssignmentBuilder<'_> {
    fn assign_ranges(&mut self, topic: usize, subscribers: &[usize]) {
        let count = self.partition_counts[topic];
        let mut slots = (0..count).map(|partition| (topic, partition));
        for (index, member) in subscribers.iter().enumerate() {
            self.assigned[*member].extend(slots.by_ref().take(member_quota(count, subscribers.len(), index)));
        }
    }

    /// Returns the partitions of these topics that the member had before and that still exist.
    fn previous_partitions(&self, member: usize, topics: &[usize]) -> Vec<Slot> {
        let previous_slots = self.members[member].had.iter().copied();
        previous_slots
            .filter(|(topic, partition)| {
                topics.binary_search(topic).is_ok() && *partition < self.partition_counts[*topic]
            })
            .collect()
    }

    /// Distributes topics among members that all subscribe to every one of them.
    fn assign_homogeneous(&mut self, topics: &[usize], subscribers: &[usize], is_shared: bool) {
        let total: usize = topics.iter().map(|topic| self.partition_counts[*topic]).sum();
        let members_per_partition = if is_shared { subscribers.len().div_ceil(total.max(1)) } else { 1 };
        let quota = |index| member_quota(total * members_per_partition, subscribers.len(), index);
        // The larger quotas go to the members that previously had the most partitions.
        let mut slots_by_member: Vec<(usize, Vec<Slot>)> =
            subscribers.iter().map(|one| (*one, self.previous_partitions(*one, topics))).collect();
        slots_by_member.sort_by_key(|(_, previous_slots)| std::cmp::Reverse(previous_slots.len()));
        for (index, (_, member_slots)) in slots_by_member.iter_mut().enumerate() {
            member_slots
                .retain(|(topic, partition)| self.owner_counts[*topic][*partition] < members_per_partition);
            member_slots.truncate(quota(index));
            member_slots.iter().for_each(|(topic, partition)| self.owner_counts[*topic][*partition] += 1);
        }
        let mut unassigned_slots = VecDeque::new();
        for copy in 0..members_per_partition {
            let all = topics
                .iter()
                .flat_map(|topic| (0..self.partition_counts[*topic]).map(|partition| (*topic, partition)));
            unassigned_slots
                .extend(all.filter(|(topic, partition)| self.owner_counts[*topic][*partition] <= copy));
        }
        for (index, (_, member_slots)) in slots_by_member.iter_mut().enumerate() {
            while member_slots.len() < quota(index)
                && let Some(at) = unassigned_slots
                    .iter()
                    .position(|slot| members_per_partition == 1 || !member_slots.contains(slot))
            {
                member_slots.extend(unassigned_slots.remove(at));
            }
        }
        // A partition is left over if every member below its quota already holds it. Assign it to the least
        // loaded member that does not hold it.
        for slot in unassigned_slots {
            let candidates = slots_by_member
                .iter_mut()
                .map(|(_, member_slots)| member_slots)
                .filter(|member_slots| !member_slots.contains(&slot));
            if let Some(member_slots) = candidates.min_by_key(|member_slots| member_slots.len()) {
                member_slots.push(slot);
            }
        }
        slots_by_member
            .into_iter()
            .for_each(|(member, member_slots)| self.assigned[member].extend(member_slots));
    }

    /// Assigns partitions for heterogeneous subscriptions. Members keep their previous partitions, unassigned
    /// partitions go to the least loaded subscribers, and then partitions move from more loaded to less
    /// loaded subscribers.
    fn assign_heterogeneous(&mut self, mut topics: Vec<(usize, Vec<usize>)>) {
        let mut owners: Vec<Vec<Option<usize>>> =
            self.partition_counts.iter().map(|count| vec![None; *count]).collect();
        let mut loads = vec![0; self.members.len()];
        for (member, subscriber) in self.members.iter().enumerate() {
            for (topic, partition) in self.previous_partitions(member, &subscriber.topics) {
                loads[member] += usize::from(*owners[topic][partition].get_or_insert(member) == member);
            }
        }
        // Start with the topics that have the most partitions per subscriber, so that the other topics can
        // even out the load.
        topics.sort_by(|(one, one_subscribers), (other, other_subscribers)| {
            let weight = (self.partition_counts[*other] * one_subscribers.len())
                .cmp(&(self.partition_counts[*one] * other_subscribers.len()));
            weight.then(one_subscribers.len().cmp(&other_subscribers.len()))
        });
        for (topic, subscribers) in &topics {
            if owners[*topic].iter().all(Option::is_some) {
                continue;
            }
            let mut by_load: BTreeSet<(usize, usize)> =
                subscribers.iter().map(|one| (loads[*one], *one)).collect();
            for owner in owners[*topic].iter_mut().filter(|owner| owner.is_none()) {
                let Some((load, member)) = by_load.pop_first() else { break };
                (*owner, loads[member]) = (Some(member), load + 1);
                by_load.insert((load + 1, member));
            }
        }
        for _ in 0..BALANCING_ROUNDS_MAX {
            let moves = topics
                .iter()
                .map(|(topic, subscribers)| balance_topic(&mut owners[*topic], subscribers, &mut loads));
            if moves.sum::<usize>() == 0 {
                break;
            }
        }
        for (topic, owners) in owners.iter().enumerate() {
            let owned =
                owners.iter().enumerate().filter_map(|(partition, owner)| Some((partition, (*owner)?)));
            owned.for_each(|(partition, owner)| self.assigned[owner].push((topic, partition)));
        }
    }
}

/// Moves partitions of one topic from the most loaded owners to the least loaded subscribers. Returns the
/// number moved.
fn balance_topic(owners: &mut [Option<usize>], subscribers: &[usize], loads: &mut [usize]) -> usize {
    // Most topics are balanced already, and the sets below cost far more than this check.
    let load_max = owners.iter().flatten().map(|one| loads[*one]).max().unwrap_or(0);
    if subscribers.iter().all(|one| load_max <= loads[*one] + 1) {
        return 0;
    }
    let mut owned_partitions: BTreeSet<(usize, usize)> =
        owners.iter().zip(0..).filter_map(|(owner, partition)| Some(((*owner)?, partition))).collect();
    let mut donors: BTreeSet<(usize, usize)> =
        owned_partitions.iter().map(|(one, _)| (loads[*one], *one)).collect();
    let mut recipients: BTreeSet<(usize, usize)> =
        subscribers.iter().map(|one| (loads[*one], *one)).collect();
    let mut moved = 0;
    while let (Some((_, donor)), Some(&(min_load, recipient))) = (donors.pop_last(), recipients.first())
        && loads[donor] > min_load + 1
    {
        let Some(&(_, partition)) = owned_partitions.range((donor, 0)..(donor + 1, 0)).next_back() else {
            continue;
        };
        owned_partitions.remove(&(donor, partition));
        owners[partition] = Some(recipient);
        for (member, load) in [(donor, loads[donor] - 1), (recipient, min_load + 1)] {
            recipients.remove(&(std::mem::replace(&mut loads[member], load), member));
            recipients.insert((load, member));
        }
        donors.insert((loads[donor], donor));
        moved += 1;
    }
    moved
}

/// Returns the quota of the member at index `index`. If the partitions do not divide evenly, the first
/// members get one more each.
fn member_quota(total: usize, member_count: usize, index: usize) -> usize {
    total / member_count + usize::from(index < total % member_count)
}
