//! Admin requests: ListGroups, DescribeGroups, DeleteGroups.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use chronik_net_codec::tags;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::DescribedGroup;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse, GroupId,
    ListGroupsRequest, ListGroupsResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::appends::Completion;
use super::classic::member::{Waiter, to_str_bytes};
use super::classic::{Group, State};
use super::offsets::offset_tombstone;
use super::service::GroupCoordinator;
use super::store::Change;
use crate::Name;
use crate::api::{AppendError, GroupResponse};

/// The group type that ListGroups reports for classic groups (KIP-848).
pub(crate) const GROUP_TYPE: &str = "classic";
/// First DescribeGroups version that returns GROUP_ID_NOT_FOUND for a missing group (KIP-1043).
const VERSION_WITH_GROUP_ID_NOT_FOUND: i16 = 6;
/// Number of classic groups, and of other groups, in a page of ListGroups. The first page is short, because all
/// coordinators of a shard build theirs in the same step.
const FIRST_PAGE_GROUPS: usize = 64;
const PAGE_GROUPS: usize = 1_024;

impl GroupCoordinator {
    /// Lists one page of the groups if the request has the field [`tags::GROUP_PAGE`], and otherwise all of them.
    pub(crate) fn list_groups(&mut self, waiter: Waiter, request: &ListGroupsRequest) {
        let [states, types] = [&request.states_filter, &request.types_filter]
            .map(|filter| filter.iter().map(|name| name.trim().to_lowercase()).collect::<BTreeSet<_>>());
        let matches_filter = |filter: &BTreeSet<String>, name: &str| {
            filter.is_empty() || filter.contains(&name.to_lowercase())
        };
        let page = request.unknown_tagged_fields.get(&tags::GROUP_PAGE).map(|id| String::from_utf8_lossy(id));
        let next_start = page.as_deref().and_then(|start| self.next_page_start(start));
        let start = Bound::Included(page.as_deref().unwrap_or_default());
        let is_in_page = |id: &Name| next_start.as_ref().is_none_or(|next| id < next);
        let classic = self.groups.range::<str, _>((start, Bound::Unbounded)).map(|(_, group)| group);
        let classic = classic
            .take_while(|group| is_in_page(&group.id))
            .filter(|group| group.is_committed && group.state != State::Dead);
        let modern = self.modern.reports(start).take_while(|group| is_in_page(&group.id));
        let all = classic.map(Group::report).chain(modern);
        let groups = all
            .filter(|group| matches_filter(&states, group.state) && matches_filter(&types, group.kind))
            .map(|group| {
                ListedGroup::default()
                    .with_group_id(GroupId(to_str_bytes(&group.id)))
                    .with_protocol_type(group.protocol_type.as_deref().map(to_str_bytes).unwrap_or_default())
                    .with_group_state(StrBytes::from_static_str(group.state))
                    .with_group_type(StrBytes::from_static_str(group.kind))
            });
        let mut response = ListGroupsResponse::default().with_groups(groups.collect());
        if let Some(next) = &next_start {
            response.unknown_tagged_fields.insert(tags::GROUP_PAGE, Bytes::copy_from_slice(next.as_bytes()));
        }
        self.reply_when_committed(waiter, GroupResponse::ListGroups(response));
    }

    /// Returns the first group id after the page that begins at `start`, unless that page is the last one.
    fn next_page_start(&self, start: &str) -> Option<Name> {
        let count = if start.is_empty() { FIRST_PAGE_GROUPS } else { PAGE_GROUPS };
        let classic = self.groups.range::<str, _>((Bound::Included(start), Bound::Unbounded)).nth(count);
        let modern = self.modern.reports(Bound::Included(start)).nth(count);
        classic.map(|(id, _)| id.clone()).into_iter().chain(modern.map(|group| group.id)).min()
    }

    pub(crate) fn describe_groups(&mut self, waiter: Waiter, request: &DescribeGroupsRequest) {
        // Describe each group only once, so that repeating a group id cannot make the response many times
        // larger than the request.
        let mut seen_ids = BTreeSet::new();
        let requested = request.groups.iter().filter(|group_id| seen_ids.insert(group_id.as_str()));
        let groups = requested.map(|group_id| {
            let group = self.groups.get(group_id.as_str());
            match group.filter(|group| group.is_committed && group.state != State::Dead) {
                Some(group) => describe_group(group),
                None => describe_missing_group(group_id, waiter.version),
            }
        });
        let response = DescribeGroupsResponse::default().with_groups(groups.collect());
        self.reply(waiter, GroupResponse::DescribeGroups(response));
    }

    pub(crate) fn delete_groups(&mut self, waiter: Waiter, request: &DeleteGroupsRequest) {
        if self.try_delete_share_states_first(waiter, request) {
            return;
        }
        let mut changes = Vec::new();
        let mut deleted: Vec<Name> = Vec::new();
        let mut results = Vec::with_capacity(request.groups_names.len());
        for group_id in &request.groups_names {
            let result = DeletableGroupResult::default().with_group_id(group_id.clone());
            self.prepare_deletion(group_id);
            let state = self.groups.get(group_id.as_str()).map(|group| group.state);
            let error = match state {
                None if self.modern.contains(group_id) => Some(ResponseError::NonEmptyGroup),
                None | Some(State::Dead) => Some(ResponseError::GroupIdNotFound),
                Some(State::Empty) => None,
                Some(_) => Some(ResponseError::NonEmptyGroup),
            };
            if error.is_none() {
                let name: Name = group_id.as_str().into();
                self.push_deletion(&name, &mut changes);
                self.mark_dead(std::slice::from_ref(&name));
                deleted.push(name);
            }
            results.push(result.with_error_code(error.map_or(0, |error| error.code())));
        }
        let response = DeleteGroupsResponse::default().with_results(results);
        if changes.is_empty() {
            return self.reply(waiter, GroupResponse::DeleteGroups(response));
        }
        let reply = Some((waiter, Box::new(response)));
        self.append(changes, Completion::GroupsDeleted { reply, groups: deleted });
    }

    /// Adds the tombstones that delete a group. The group's own tombstone comes after those of its offsets,
    /// so that the group still exists if only the first tombstones are committed.
    fn push_deletion(&self, name: &Name, changes: &mut Vec<Change>) {
        for (topic, slots) in self.store.offsets_of(name).into_iter().flatten() {
            let live = slots.iter().filter(|(_, slot)| slot.newest().is_some());
            changes.extend(live.map(|(index, _)| offset_tombstone(name, topic, *index)));
        }
        // Also delete offsets that exist only in an open transaction. Otherwise the group would be recreated
        // when that transaction commits.
        let transactional_offsets = self.store.txn_offsets.partitions_of_group(name);
        changes
            .extend(transactional_offsets.map(|(topic, partition)| offset_tombstone(name, topic, partition)));
        changes.push(Change::Group { group: name.clone(), value: None });
    }

    /// Marks groups as `Dead`, so that they reject requests until their tombstones are committed or fail.
    pub(crate) fn mark_dead(&mut self, names: &[Name]) {
        for name in names {
            let Some(mut group) = self.take_group(name) else { continue };
            // The group's pending member ids become invalid.
            self.cancel_timers(&group);
            group.pending_members.clear();
            group.state = State::Dead;
            self.put_group(group);
        }
    }

    /// Handles the result of appending group tombstones.
    pub(crate) fn on_groups_deleted(
        &mut self,
        reply: Option<(Waiter, Box<DeleteGroupsResponse>)>,
        names: &[Name],
        result: Result<(), AppendError>,
    ) {
        for name in names {
            match result {
                Ok(()) => {
                    self.groups.remove(name);
                }
                Err(_) => {
                    if let Some(group) = self.groups.get_mut(name) {
                        group.state = State::Empty;
                    }
                }
            }
        }
        if let Some((waiter, response)) = reply {
            let response = GroupResponse::DeleteGroups(*response);
            let response = match result {
                Ok(()) => response,
                Err(error) => response.into_error(error.client_error()),
            };
            self.reply(waiter, response);
        }
    }
}

fn describe_group(group: &Group) -> DescribedGroup {
    let protocol = group.protocol.as_deref().filter(|_| group.state == State::Stable);
    DescribedGroup::default()
        .with_group_id(GroupId(to_str_bytes(&group.id)))
        .with_group_state(StrBytes::from_static_str(group.state.name()))
        .with_protocol_type(group.protocol_type.as_deref().map(to_str_bytes).unwrap_or_default())
        .with_protocol_data(protocol.map(to_str_bytes).unwrap_or_default())
        .with_members(group.members.values().map(|member| member.to_described_member(protocol)).collect())
}

fn describe_missing_group(group_id: &GroupId, version: i16) -> DescribedGroup {
    let response = DescribedGroup::default()
        .with_group_id(group_id.clone())
        .with_group_state(StrBytes::from_static_str(State::Dead.name()));
    if version < VERSION_WITH_GROUP_ID_NOT_FOUND {
        return response;
    }
    response
        .with_error_code(ResponseError::GroupIdNotFound.code())
        .with_error_message(Some(StrBytes::from_string(format!("Group {} not found.", group_id.as_str()))))
}
