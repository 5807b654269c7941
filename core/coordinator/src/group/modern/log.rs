//! Persistence of modern groups. The changes from one event become one append, and responses wait for that
//! append. A new coordinator rebuilds the groups from the last value of each key.
//!
//! Invariant: `stored` matches the committed partition log. When the log grows long, a copy of `stored` is
//! appended so that the older records can be deleted. Because of the invariant, loading yields the same state
//! even if only part of that copy was written.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_wal_format::planted::{Bug, is_planted};
use kafka_protocol::ResponseError;

use super::group::ModernGroup;
use super::records::{GroupPart, Key};
use super::{Kind, ModernGroups};
use crate::group::appends::Completion;
use crate::group::classic::member::Waiter;
use crate::group::store::Change;
use crate::records::{Record, RecordError};
use crate::timers::TimerKey;
use crate::{GroupCoordinator, GroupResponse, Name};

impl ModernGroups {
    /// Loads a committed record. Returns `None` if it does not belong to a modern group.
    pub(crate) fn load(&mut self, key: &[u8], value: Option<&[u8]>) -> Option<Result<(), RecordError>> {
        let checked = Key::decode(key).transpose()?.and_then(|Key { group, kind, part }| {
            value.map_or(Ok(()), |value| ModernGroup::new(group, kind).restore(&part, value))
        });
        Some(checked.map(|()| self.store(Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice))))
    }

    pub(crate) fn store(&mut self, key: Bytes, value: Option<Bytes>) {
        match value {
            Some(value) => self.committed_records.insert(key, value),
            None => self.committed_records.remove(&key),
        };
    }

    pub(crate) fn live_records(&self, timestamp_ms: i64) -> impl Iterator<Item = Record> {
        self.committed_records.iter().map(move |(key, value)| Record {
            key: key.clone(),
            value: Some(value.clone()),
            timestamp_ms,
        })
    }
}

impl GroupCoordinator {
    /// Builds the groups after all records have been loaded.
    pub(crate) fn activate_modern(&mut self) {
        let mut groups: BTreeMap<(Name, Kind), Box<ModernGroup>> = BTreeMap::new();
        for (key, value) in &self.modern.committed_records {
            // The key and the value were validated when they were loaded.
            let Ok(Some(Key { group, kind, part })) = Key::decode(key) else { continue };
            let group = groups.entry((group.clone(), kind)).or_insert_with(|| ModernGroup::new(group, kind));
            let _ = group.restore(&part, value);
        }
        for mut group in groups.into_values() {
            for (id, member) in std::mem::take(&mut group.members) {
                group.insert(&id, member);
            }
            group.changed_parts.clear();
            group.settings = self.topics.settings(&group.id);
            group.application.rebuild_derived_state(&*self.topics, self.clock.wall_ms);
            self.restart_member_timeouts(&mut group);
            self.resume_share_state_changes(&mut group);
            self.reinsert_and_persist(group);
        }
    }

    /// Returns a group to the map and appends its changed records.
    pub(super) fn reinsert_and_persist(&mut self, mut group: Box<ModernGroup>) {
        let may_downgrade = group.settings.may_downgrade && group.members.len() <= self.group_size_max();
        if may_downgrade && group.can_downgrade() {
            return self.downgrade(&mut group);
        }
        let changed =
            group.take_changed_parts().into_iter().map(|part| (group.encode_part(&part), part)).collect();
        let replaces_classic = std::mem::take(&mut group.replaces_classic);
        let tombstone = replaces_classic.then(|| Change::Group { group: group.id.clone(), value: None });
        self.append_records(&group, changed, tombstone);
        self.modern.groups.insert(group.id.clone(), group);
    }

    /// Deletes all records of a group that has been removed from the map. `successor` is the classic group
    /// that replaces it, if any.
    pub(super) fn delete_group_records(&mut self, group: &mut ModernGroup, successor: Option<Change>) {
        for id in group.members.keys().cloned().collect::<Vec<_>>() {
            self.remove_member(group, &id);
        }
        let mut parts = group.take_changed_parts();
        parts.extend([GroupPart::Group, GroupPart::TargetEpoch]);
        parts.extend((group.kind != Kind::Consumer).then_some(GroupPart::Topics));
        self.append_records(group, parts.into_iter().map(|part| (None, part)).collect(), successor);
    }

    /// Appends the given records as one batch.
    ///
    /// ORDER: Kafka's coordinator replays records one at a time. A record that depends on another record must
    /// therefore be written after that record, and deleted before it.
    fn append_records(
        &mut self,
        group: &ModernGroup,
        mut parts: Vec<(Option<Bytes>, GroupPart)>,
        classic: Option<Change>,
    ) {
        if parts.is_empty() {
            return;
        }
        parts.sort_by_key(|(value, part)| if value.is_some() { u8::MAX } else { part.deletion_rank() });
        let timestamp_ms = self.clock.wall_ms;
        let record = |(value, part)| Record {
            key: Key { group: group.id.clone(), kind: group.kind, part }.encode(),
            value,
            timestamp_ms,
        };
        let modern_records: Vec<Record> = parts.into_iter().map(record).collect();
        let mut records = modern_records.clone();
        if let Some(record) = classic.as_ref().map(|change| change.record(timestamp_ms)) {
            records.insert(if record.value.is_none() { 0 } else { modern_records.len() }, record);
        }
        let token = self.next_append_token();
        self.next_token += 1;
        self.store.stage(token, classic.into_iter().collect());
        self.send_append(token, records, None, Completion::Nothing).modern_records = modern_records;
        self.modern.last_append = Some(token);
    }

    /// Responds once all changes made so far to modern groups are committed.
    pub(crate) fn reply_when_committed(&mut self, waiter: Waiter, response: GroupResponse) {
        let token = self.modern.last_append.filter(|_| !is_planted(Bug::HeartbeatAnsweredEarly));
        match token.and_then(|token| Some((token, self.in_flight.get_mut(&token)?))) {
            None => self.reply(waiter, response),
            Some((token, append)) if self.timers.is_scheduled(&TimerKey::Append(token)) => {
                append.deferred_responses.push((waiter, response))
            }
            Some(_) => self.reply(waiter, response.into_error(ResponseError::CoordinatorNotAvailable)),
        }
    }
}
