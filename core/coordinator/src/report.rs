//! Group reports for the admin endpoint.

use std::ops::Bound;

use super::Name;
use super::group::classic::Group;
use super::group::listing::GROUP_TYPE;
use super::group::service::GroupCoordinator;

/// A report on one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupReport {
    /// The group id.
    pub id: Name,
    /// `classic`, `consumer`, `share` or `streams`.
    pub kind: &'static str,
    /// The group state, as Kafka names it.
    pub state: &'static str,
    /// The members' protocol type, such as `consumer`; `None` until the first member joins.
    pub protocol_type: Option<Name>,
    /// Number of members that have joined.
    pub member_count: usize,
    /// The group's committed offsets, up to the requested limit.
    pub offsets: Vec<CommittedOffset>,
    /// Number of offsets omitted because of the limit.
    pub offsets_left_out: usize,
}

/// A group's position in a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The topic.
    pub topic: Name,
    /// The partition index.
    pub partition: i32,
    /// The next offset that the group will read. For a share group, the start offset plus the number of
    /// finished records above it.
    pub offset: i64,
}

impl Group {
    /// Returns the group's report, without offsets.
    pub(super) fn report(&self) -> GroupReport {
        GroupReport {
            id: self.id.clone(),
            kind: GROUP_TYPE,
            state: self.state.name(),
            protocol_type: self.protocol_type.clone(),
            member_count: self.members.len(),
            offsets: Vec::new(),
            offsets_left_out: 0,
        }
    }
}

impl GroupCoordinator {
    /// Returns reports on up to `limit` groups whose ids sort after `after`, in id order, with at most
    /// `offsets_max` committed offsets in total.
    #[must_use]
    pub fn reports(&self, after: Option<&str>, limit: usize, offsets_max: usize) -> Vec<GroupReport> {
        let after = after.map_or(Bound::Unbounded, Bound::Excluded);
        let classic = self.groups.range::<str, _>((after, Bound::Unbounded)).map(|(_, group)| group.report());
        let mut groups: Vec<GroupReport> =
            classic.take(limit).chain(self.modern.reports(after).take(limit)).collect();
        groups.sort_by(|one, other| one.id.cmp(&other.id));
        let mut capacity = offsets_max;
        let report = |mut report: GroupReport| {
            let id = &report.id.clone();
            let mut positions = self.modern.positions(id);
            report.offsets.extend(positions.by_ref().take(capacity));
            (capacity, report.offsets_left_out) = (capacity - report.offsets.len(), positions.count());
            for (topic, partitions) in self.store.offsets_of(id).into_iter().flatten() {
                if capacity == 0 {
                    report.offsets_left_out += partitions.len();
                    continue;
                }
                let Some(known) = self.topics.topic(topic) else { continue };
                for (partition, slot) in partitions {
                    let Some(committed) =
                        slot.committed().filter(|value| known.owns_offset(*partition, value))
                    else {
                        continue;
                    };
                    if capacity == 0 {
                        report.offsets_left_out += 1;
                        continue;
                    }
                    capacity -= 1;
                    let topic = topic.clone();
                    report.offsets.push(CommittedOffset {
                        topic,
                        partition: *partition,
                        offset: committed.offset,
                    });
                }
            }
            report
        };
        groups.into_iter().take(limit).map(report).collect()
    }
}
