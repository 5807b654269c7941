//! Decides when a group's target assignment is recomputed, and converts members and topics to the indexes
//! that the assignors work with.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::Kind;
use super::assignors::{self, Assignor, Subscriber, Worker};
use super::group::ModernGroup;
use super::member::{Member, UnitSource, Units};
use super::records::GroupPart;
use crate::group::service::Clock;
use crate::{KnownTopic, Name, Topics};

impl ModernGroup {
    /// Returns the group's existing topics, sorted by name. For a share group, only partitions with an
    /// initialized state are counted.
    fn known_topics(&self, topics: &dyn Topics) -> Vec<KnownTopic> {
        let mut known: Vec<KnownTopic> =
            self.topic_names().into_iter().filter_map(|name| topics.topic(name)).collect();
        for topic in known.iter_mut().filter(|_| self.kind == Kind::Share) {
            topic.partition_count =
                self.share_topics.get(&topic.id).map_or(0, |share_topic| share_topic.initialized_count);
        }
        known
    }

    /// Increments the group epoch if the group's topics have changed. Racks are ignored because no assignor
    /// uses them.
    pub(crate) fn recheck_topics(&mut self, topics: &dyn Topics) {
        // FNV-1a, which is stable across nodes and versions.
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        let known_topics = self.known_topics(topics).into_iter();
        let bytes = known_topics.flat_map(|topic| {
            topic.id.into_bytes().into_iter().chain((topic.partition_count as u64).to_be_bytes())
        });
        let hash = bytes.fold(0, mix).cast_signed();
        if std::mem::replace(&mut self.topics_hash, hash) != hash {
            self.bump_epoch();
        }
    }

    /// Computes the target assignment for the current epoch, unless the previous assignment was computed too
    /// recently. Because of this delay, one computation covers members that join at about the same time.
    pub(crate) fn assign_if_due(&mut self, topics: &dyn Topics, clock: Clock) {
        if self.target_epoch >= self.epoch || clock.now_ms < self.next_assignment_ms {
            return;
        }
        let targets =
            if self.kind == Kind::Streams { self.task_targets() } else { self.partition_targets(topics) };
        // An empty target assignment does not delay the next one.
        if targets.iter().any(|(_, target)| !target.is_empty()) {
            self.next_assignment_ms = clock.now_ms + self.limits().assignment_interval_ms;
        }
        targets.into_iter().for_each(|(id, target)| self.set_target(&id, target));
        (self.target_epoch, self.target_wall_ms) = (self.epoch, clock.wall_ms);
        self.fast_heartbeats_until_ms = clock.now_ms + 2 * self.limits().heartbeat_interval_ms;
        self.changed_parts.insert(GroupPart::TargetEpoch);
    }

    /// Returns the assignor that most members request. If no member requests one, returns the first assignor
    /// in the broker config.
    pub(crate) fn assignor(&self) -> Assignor {
        if self.kind == Kind::Share {
            return Assignor::Simple;
        }
        let votes = |assignor: &Assignor| {
            self.members
                .values()
                .filter(|member| member.metadata.assignor.as_deref() == Some(assignor.name()))
                .count()
        };
        self.settings.assignors.iter().copied().rev().max_by_key(votes).unwrap_or(Assignor::Uniform)
    }

    fn partition_targets(&self, topics: &dyn Topics) -> Vec<(Name, Units)> {
        let known_topics = self.known_topics(topics);
        let by_id: BTreeMap<_, usize> = known_topics.iter().map(|topic| topic.id).zip(0..).collect();
        // Sort static members by instance id, so that their order is stable across restarts.
        let mut members: Vec<(&Name, &Member)> = self.members.iter().collect();
        members
            .sort_by_key(|(_, member)| (member.metadata.instance_id.is_none(), &member.metadata.instance_id));
        let mut subscriptions = BTreeMap::new();
        let mut subscribers = Vec::with_capacity(members.len());
        for (_, member) in &members {
            let resolve = || -> Rc<[usize]> {
                let index = |name| known_topics.binary_search_by_key(&name, |topic| &topic.name).ok();
                let indexes: std::collections::BTreeSet<usize> =
                    self.subscription(member).filter_map(index).collect();
                indexes.into_iter().collect()
            };
            let subscription_key =
                (&member.metadata.topic_names, &member.metadata.topic_regex, &member.unauthorized_topics);
            let previous_partitions = member.target.iter().filter_map(|(source, number)| {
                Some((*by_id.get(source.topic()?)?, usize::try_from(*number).ok()?))
            });
            subscribers.push(Subscriber {
                topics: subscriptions.entry(subscription_key).or_insert_with(resolve).clone(),
                had: previous_partitions.collect(),
            });
        }
        let counts: Vec<usize> = known_topics.iter().map(|topic| topic.partition_count).collect();
        let unit =
            |(topic, number): (usize, usize)| (UnitSource::Topic(known_topics[topic].id), number as i32);
        let assigned = members.into_iter().zip(self.assignor().assign(&counts, &subscribers));
        assigned.map(|((id, _), slots)| (id.clone(), slots.into_iter().map(unit).collect())).collect()
    }

    fn task_targets(&self) -> Vec<(Name, Units)> {
        let subtopologies = self.application.subtopologies();
        let counts = self.application.layout.task_counts.iter().filter(|_| self.application.is_valid);
        let task_counts_and_statefulness: Vec<(usize, bool)> = counts
            .zip(subtopologies)
            .map(|(count, subtopology)| (*count, !subtopology.changelogs.is_empty()))
            .collect();
        let mut processes = BTreeMap::new();
        let mut workers = Vec::with_capacity(self.members.len());
        for member in self.members.values() {
            let previous_tasks = |role: fn(&UnitSource) -> Option<&Name>| {
                let slots = member.target.iter().filter_map(|(source, number)| {
                    Some((self.application.index_of(role(source)?)?, usize::try_from(*number).ok()?))
                });
                slots.collect()
            };
            let next = processes.len();
            let process = *processes.entry(&member.metadata.process_id).or_insert(next);
            workers.push(Worker {
                process,
                active: previous_tasks(UnitSource::active),
                standby: previous_tasks(UnitSource::standby),
            });
        }
        let units = |worker: Worker| {
            let as_role = |slots: Vec<(usize, usize)>, role: fn(Name) -> UnitSource| {
                slots.into_iter().map(move |(subtopology, number)| {
                    (role(subtopologies[subtopology].id.clone()), number as i32)
                })
            };
            as_role(worker.active, UnitSource::Active)
                .chain(as_role(worker.standby, UnitSource::Standby))
                .collect()
        };
        let assigned =
            assignors::sticky(&task_counts_and_statefulness, self.application.standby_count, &workers);
        self.members.keys().cloned().zip(assigned.into_iter().map(units)).collect()
    }
}
