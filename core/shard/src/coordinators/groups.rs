//! Hosts the group coordinators: one for each partition of `__consumer_offsets`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_core_config::broker::BrokerConfig;
use chronik_core_coordinator::modern::FastHeartbeat;
use chronik_core_coordinator::records::{Record, RecordError};
use chronik_core_coordinator::report::GroupReport;
use chronik_core_coordinator::share::ShareMessage;
use chronik_core_coordinator::transaction::ProducerIdAndEpoch;
use chronik_core_coordinator::{
    Action, AppendError, AppendToken, CallId, GroupConfig, GroupCoordinator, GroupRequest, GroupResponse,
};
use chronik_core_metadata::snapshot::Snapshot;
use chronik_net_codec::modern::ModernResponse;
use chronik_wal::types::{RaftGroupId, Term};
use kafka_protocol::ResponseError;
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};
use uuid::Uuid;

use super::{Coordinator, Coordinators};
use crate::Now;
use crate::context::ShardContext;
use crate::message::Reply;
use crate::report::GroupPage;

impl Coordinator for GroupCoordinator {
    type Request = GroupRequest;
    type Response = GroupResponse;

    fn load(
        &mut self,
        producer: Option<ProducerIdAndEpoch>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError> {
        self.load(producer, key, value)
    }

    fn activate(&mut self, _term: Term, now: Now) {
        self.activate(now.mono_ms, now.wall_ms);
    }

    fn transaction_ended(&mut self, producer_id: i64, commits: bool) {
        self.transaction_ended(producer_id, commits);
    }

    fn deactivate(&mut self) {
        self.deactivate();
    }

    fn needs_reload(&self) -> bool {
        !self.is_active()
    }

    fn handle(&mut self, call: CallId, request: GroupRequest, now: Now) {
        self.handle(call, request, now.mono_ms, now.wall_ms);
    }

    fn appended(&mut self, token: AppendToken, result: Result<(), AppendError>, now: Now) {
        self.appended(token, result, now.mono_ms, now.wall_ms);
    }

    fn tick(&mut self, now: Now) {
        self.tick(now.mono_ms, now.wall_ms);
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        self.next_deadline_ms()
    }

    fn take_actions(&mut self) -> Vec<Action> {
        self.take_actions()
    }

    fn live_records(&self) -> Vec<Record> {
        self.live_records().collect()
    }

    fn open_records(&self) -> Vec<(ProducerIdAndEpoch, Vec<Record>)> {
        self.open_transaction_records()
    }

    fn unreadable_count(&self) -> u64 {
        self.unreadable_count()
    }

    fn set_topics(&mut self, snapshot: Arc<Snapshot>) {
        self.set_topics(snapshot);
    }

    fn topic_deleted(&mut self, topic: &str, id: Uuid, now: Now) {
        self.topic_deleted(topic, id, now.mono_ms, now.wall_ms);
    }

    fn has_unknown_topics(&self) -> bool {
        self.has_orphaned_offsets()
    }

    fn names_unknown_topics(&self, request: &GroupRequest) -> bool {
        self.references_unknown_topics(request)
    }

    fn reject(request: &GroupRequest, error: ResponseError) -> GroupResponse {
        request.rejected(error)
    }

    fn reply(response: GroupResponse) -> Reply {
        Reply::Group(Box::new(response))
    }

    fn reply_of_all(responses: Vec<GroupResponse>) -> Reply {
        Reply::GroupAll(responses)
    }
}

impl Coordinators<GroupCoordinator> {
    /// Hosts the coordinator of a partition of `__consumer_offsets`. `start_seed` differs at each startup of
    /// the node.
    pub(crate) fn add_group_coordinator(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        partition: i32,
        start_seed: u64,
    ) {
        let config = group_config(&context.config);
        let seed = context.allocate_number() ^ (group.0 << 20) ^ start_seed;
        let mut random = SmallRng::seed_from_u64(seed);
        let ids = Box::new(move || (u128::from(random.next_u64()) << 64) | u128::from(random.next_u64()));
        let coordinator = GroupCoordinator::new(config, partition, ids, context.snapshot.clone());
        self.add(context, group, coordinator);
    }

    /// Calls [`GroupCoordinator::try_fast_heartbeat`] on the coordinator of this partition.
    pub(crate) fn try_fast_heartbeat(
        &mut self,
        partition: RaftGroupId,
        heartbeat: &FastHeartbeat<'_>,
        now_ms: u64,
    ) -> Option<ModernResponse> {
        let host = self.hosts.get_mut(&partition).filter(|host| host.coordinator.is_active())?;
        host.coordinator.try_fast_heartbeat(heartbeat, now_ms)
    }

    /// Delivers the response to a request that this partition's coordinator made about a share group's state.
    pub(crate) fn on_share_response(
        &mut self,
        context: &ShardContext,
        group: RaftGroupId,
        response: &ShareMessage,
    ) {
        let Some(host) = self.hosts.get_mut(&group) else { return };
        host.coordinator.on_share_reply(response, context.now.mono_ms, context.now.wall_ms);
        self.runnable.insert(group);
    }

    /// Returns the key and the value of each offset's record, or `None` unless the coordinator is active.
    pub(crate) fn offset_records(&self, partition: RaftGroupId) -> Option<Vec<Bytes>> {
        let host = self.hosts.get(&partition).filter(|host| host.coordinator.is_active())?;
        let records = host.coordinator.committed_offset_records();
        let flags = host.coordinator.transactional_offsets().map(u8::from).collect();
        Some(
            records
                .flat_map(|record| [record.key, record.value.unwrap_or_default()])
                .chain([flags])
                .collect(),
        )
    }

    /// Applies changed broker configs.
    pub(crate) fn configure(&mut self, broker: &BrokerConfig) {
        let config = group_config(broker);
        self.hosts.values_mut().for_each(|host| host.coordinator.configure(config.clone()));
    }

    /// Returns a page of the groups of every active coordinator, not sorted across coordinators.
    pub(crate) fn reports(&self, page: &GroupPage) -> Vec<GroupReport> {
        let mut reports = Vec::new();
        let mut offsets_remaining = page.offsets_max;
        for host in self.hosts.values().filter(|host| host.coordinator.is_active()) {
            let found = host.coordinator.reports(page.after.as_deref(), page.limit, offsets_remaining);
            offsets_remaining -= found.iter().map(|group| group.offsets.len()).sum::<usize>();
            reports.extend(found);
        }
        reports
    }

    /// Returns the number of groups in each state.
    pub(crate) fn group_counts(&self) -> BTreeMap<&'static str, usize> {
        let mut counts = BTreeMap::new();
        for (state, count) in self.hosts.values().flat_map(|host| host.coordinator.group_counts()) {
            *counts.entry(state).or_default() += count;
        }
        counts
    }
}

/// The coordinators' settings, from the broker's configs.
fn group_config(broker: &BrokerConfig) -> GroupConfig {
    GroupConfig {
        min_session_timeout_ms: broker.group_min_session_timeout_ms,
        max_session_timeout_ms: broker.group_max_session_timeout_ms,
        initial_rebalance_delay_ms: broker.group_initial_rebalance_delay_ms,
        max_size: broker.group_max_size,
        offset_metadata_max: broker.offset_metadata_max_bytes,
        offsets_retention_ms: i64::from(broker.offsets_retention_minutes) * 60_000,
        offsets_retention_check_interval_ms: broker.offsets_retention_check_interval_ms,
        offsets_commit_timeout_ms: broker.offsets_commit_timeout_ms,
    }
}
