//! StreamsGroupHeartbeat. The members of a streams group are the threads of a Kafka Streams application. This
//! module handles their heartbeats, the application's topology, and the statuses in the responses.

use std::collections::BTreeMap;

use chronik_net_codec::modern::{
    EndpointPartitions, Partitions, Status, StreamsHeartbeat, StreamsHeartbeatResponse, Subtopology, TaskIds,
    Tasks, Topology,
};
use chronik_net_codec::{ApiError, NotEncoded};

use super::group::ModernGroup;
use super::member::{LEAVE_GROUP_STATIC_MEMBER_EPOCH, Member, UnitSource, Units, to_tasks, to_units};
use super::records::GroupPart;
use super::topology::{self, TopologyLayout, status};
use super::{Kind, Sender, check_metadata_size, is_blank, require};
use crate::{GroupCoordinator, Name, Topics};

/// Heartbeat interval while the application's internal topics are being created.
const TOPIC_CREATION_INTERVAL_MS: i32 = 500;

/// Kafka's defaults for `streams.acceptable.recovery.lag` and `streams.task.offset.interval.ms`. Clients need
/// them, although the assignor uses no task offsets.
const ACCEPTABLE_RECOVERY_LAG: i32 = 10_000;
const TASK_OFFSET_INTERVAL_MS: i32 = 60_000;

/// The state of a streams group other than its members.
#[derive(Default)]
pub(super) struct StreamsApplication {
    /// The topology sent by the first member, with subtopologies sorted by id.
    pub topology: Option<Topology>,
    /// Whether all topics met the topology's requirements at the group epoch.
    pub is_valid: bool,
    /// `streams.num.standby.replicas` at the group epoch.
    pub standby_count: usize,
    pub layout: TopologyLayout,
    /// A counter that is incremented whenever the tasks of a member change, if that member has an endpoint.
    endpoint_epoch: i32,
    /// The member that requested an application shutdown.
    shutdown_requested_by: Option<Name>,
}

impl StreamsApplication {
    pub(crate) fn subtopologies(&self) -> &[Subtopology] {
        self.topology.as_ref().map_or(&[], |topology| &topology.subtopologies)
    }

    pub(crate) fn topology_epoch(&self) -> i32 {
        self.topology.as_ref().map_or(0, |topology| topology.epoch)
    }

    pub(crate) fn index_of(&self, subtopology: &Name) -> Option<usize> {
        self.subtopologies().binary_search_by_key(&subtopology, |part| &part.id).ok()
    }

    /// Rebuilds derived state after loading. The endpoint epoch is not persisted. Its new value is taken from
    /// the clock, so that it differs from any value that members still hold.
    pub(crate) fn rebuild_derived_state(&mut self, topics: &dyn Topics, wall_ms: i64) {
        self.layout = TopologyLayout::new(self.subtopologies(), topics);
        self.endpoint_epoch = (wall_ms % (1 << 30)) as i32;
    }

    pub(crate) fn on_member_removed(&mut self, member: &Member, was_last: bool) {
        self.on_tasks_changed(member);
        self.shutdown_requested_by.take_if(|_| was_last);
    }

    fn on_tasks_changed(&mut self, member: &Member) {
        self.endpoint_epoch = self.endpoint_epoch.wrapping_add(i32::from(member.metadata.endpoint.is_some()));
    }

    /// Returns the partitions that the given tasks read.
    fn partitions_of(&self, tasks: &TaskIds, topics: &dyn Topics) -> Vec<Partitions<Name>> {
        let mut rows = Vec::new();
        for row in tasks {
            let inputs =
                self.index_of(&row.of).into_iter().flat_map(|index| self.subtopologies()[index].inputs());
            for topic in inputs.filter_map(|name| topics.topic(name)) {
                let partitions =
                    row.partitions.iter().copied().filter(|number| topic.has_partition(*number)).collect();
                rows.push(Partitions { of: topic.name, partitions, epochs: None });
            }
        }
        rows
    }
}

impl ModernGroup {
    /// Rechecks the topology against the topics. Increments the group epoch if the topology's validity or the
    /// standby count changed.
    pub(crate) fn recheck_topology(&mut self, topics: &dyn Topics) {
        let application = &mut self.application;
        application.layout = TopologyLayout::new(application.subtopologies(), topics);
        let validity_and_standby_count =
            (application.layout.blocked_reason.is_none(), self.settings.standby_count);
        if validity_and_standby_count != (application.is_valid, application.standby_count) {
            (application.is_valid, application.standby_count) = validity_and_standby_count;
            self.bump_epoch();
        }
    }

    /// Rejects a topology that differs from the group's topology, unless its epoch is older. Also rejects
    /// reported tasks that are not part of the group's topology.
    fn check_topology_and_tasks(
        &self,
        topology: Option<&Topology>,
        owned: Option<&Units>,
        id: &Name,
    ) -> Result<(), ApiError> {
        let application = &self.application;
        if let (Some(group_topology), Some(member_topology)) = (&application.topology, topology) {
            let reason = "Topology updates are not supported yet: delete the group, or use a different \
                 application.id.";
            require(
                member_topology.epoch < group_topology.epoch || member_topology == group_topology,
                reason,
            )?;
        }
        let Some(member) = self.members.get(id).filter(|_| application.is_valid) else { return Ok(()) };
        let exists = |(source, number): &(UnitSource, i32)| {
            let index = source
                .active()
                .or(source.standby())
                .and_then(|subtopology_id| application.index_of(subtopology_id));
            let count = index.and_then(|index| application.layout.task_counts.get(index));
            count.is_some_and(|count| usize::try_from(*number).is_ok_and(|number| number < *count))
        };
        let was_assigned =
            |unit| member.current.assigned.contains_key(unit) || member.current.revoking.contains_key(unit);
        require(
            owned.into_iter().flatten().all(|unit| was_assigned(unit) || exists(unit)),
            "The member reported a task that is not part of the topology.",
        )
    }

    fn statuses(&self, member: &Member) -> Vec<Status> {
        let application = &self.application;
        let mut all = Vec::new();
        if member.metadata.topology_epoch < application.topology_epoch() {
            all.push(status(Status::STALE_TOPOLOGY, "The member has an older topology than the group."));
        }
        if self.target_epoch < self.epoch {
            all.push(status(
                Status::ASSIGNMENT_DELAYED,
                "The assignment is delayed briefly so that more members can join.",
            ));
        }
        all.extend(application.layout.blocked_reason.clone());
        let shutdown_message = |id| {
            format!(
                "Member {id} encountered a fatal error and requested a shutdown of the whole application."
            )
        };
        all.extend(
            application
                .shutdown_requested_by
                .as_ref()
                .map(|id| status(Status::SHUTDOWN_APPLICATION, &shutdown_message(id))),
        );
        all
    }

    /// Returns one entry per application instance, with the partitions of all its threads. The threads are
    /// merged because the Java client keeps only the last entry for an endpoint.
    fn endpoints(&self, topics: &dyn Topics) -> Vec<EndpointPartitions> {
        let mut instances: BTreeMap<_, Units> = BTreeMap::new();
        for member in self.members.values() {
            if let Some(endpoint) = &member.metadata.endpoint {
                instances.entry(endpoint).or_default().extend(member.current.assigned.keys().cloned());
            }
        }
        let rows = instances.into_iter().map(|(endpoint, units)| {
            let Tasks { active, standby, .. } = to_tasks(&units);
            let [active, standby] =
                [active, standby].map(|tasks| self.application.partitions_of(&tasks, topics));
            EndpointPartitions { endpoint: endpoint.clone(), active, standby }
        });
        rows.collect()
    }
}

impl GroupCoordinator {
    pub(super) fn streams_heartbeat(
        &mut self,
        sender: &Sender<'_>,
        heartbeat: &StreamsHeartbeat,
    ) -> Result<StreamsHeartbeatResponse, ApiError> {
        validate_heartbeat(heartbeat)?;
        let mut topology = heartbeat.topology.clone();
        if let Some(topology) = &mut topology {
            topology.subtopologies.sort();
            topology::validate_topology(topology)?;
        }
        let id = &heartbeat.member_id;
        self.with_modern_group(
            Kind::Streams,
            &heartbeat.group_id,
            heartbeat.member_epoch == 0,
            |this, group| {
                if heartbeat.member_epoch >= 0 {
                    return this.apply_streams_heartbeat(group, sender, heartbeat, topology);
                }
                if heartbeat.shutdown_application && group.members.contains_key(id) {
                    group.application.shutdown_requested_by.get_or_insert_with(|| id.clone());
                }
                this.leave(group, id, heartbeat.instance_id.as_deref(), heartbeat.member_epoch)?;
                Ok(StreamsHeartbeatResponse {
                    member_id: id.clone(),
                    member_epoch: heartbeat.member_epoch,
                    status: Some(Vec::new()),
                    ..StreamsHeartbeatResponse::default()
                })
            },
        )
    }

    fn apply_streams_heartbeat(
        &mut self,
        group: &mut ModernGroup,
        sender: &Sender<'_>,
        heartbeat: &StreamsHeartbeat,
        topology: Option<Topology>,
    ) -> Result<StreamsHeartbeatResponse, ApiError> {
        let (id, is_first) = (&heartbeat.member_id, group.members.is_empty());
        let task_lists = heartbeat.active.as_ref().zip(heartbeat.standby.as_ref());
        let owned: Option<Units> = task_lists.map(|(active, standby)| {
            to_units(active, UnitSource::Active).chain(to_units(standby, UnitSource::Standby)).collect()
        });
        group.check_topology_and_tasks(topology.as_ref(), owned.as_ref(), id)?;
        self.claim_or_check_instance_id(group, id, heartbeat.instance_id.as_deref(), heartbeat.member_epoch)?;
        group.add_member_or_check_epoch(id, heartbeat.member_epoch, owned.as_ref())?;
        if is_first {
            group.next_assignment_ms = self.deadline_in(group.settings.initial_delay_ms);
        }
        let mut metadata = group.updated_member_metadata(
            id,
            sender,
            heartbeat.rack_id.as_ref(),
            heartbeat.rebalance_timeout_ms,
        );
        metadata.topology_epoch =
            topology.as_ref().map_or(metadata.topology_epoch, |topology| topology.epoch);
        metadata.instance_id = heartbeat.instance_id.clone().or(metadata.instance_id);
        metadata.process_id = heartbeat.process_id.clone().unwrap_or(metadata.process_id);
        metadata.endpoint = heartbeat.endpoint.clone().or(metadata.endpoint);
        metadata.client_tags = heartbeat.client_tags.clone().unwrap_or(metadata.client_tags);
        let has_metadata_changed = group.set_member_metadata(id, metadata);
        if has_metadata_changed {
            group.bump_epoch();
        }
        if group.application.topology.is_none() {
            group.application.topology = topology;
            group.changed_parts.insert(GroupPart::Topics);
        }
        if heartbeat.shutdown_application {
            group.application.shutdown_requested_by.get_or_insert_with(|| id.clone());
        }
        let has_changes = self.reconcile_member(group, id, owned.as_ref());
        let member = &group.members[id];
        if has_changes || has_metadata_changed {
            group.application.on_tasks_changed(member);
        }
        // A member whose reported tasks differ from its assignment may have missed a response.
        let has_task_mismatch = owned.is_some_and(|owned| !owned.iter().eq(member.current.assigned.keys()));
        Ok(self.streams_response(
            group,
            heartbeat,
            has_changes || has_task_mismatch || heartbeat.member_epoch != member.current.epoch,
        ))
    }

    fn streams_response(
        &self,
        group: &ModernGroup,
        heartbeat: &StreamsHeartbeat,
        includes_tasks: bool,
    ) -> StreamsHeartbeatResponse {
        let (id, application) = (&heartbeat.member_id, &group.application);
        let member = &group.members[id];
        let configured_ms = i32::try_from(group.limits().heartbeat_interval_ms).unwrap_or(i32::MAX);
        let has_old_endpoints =
            heartbeat.member_epoch == 0 || heartbeat.endpoint_epoch != application.endpoint_epoch;
        let mut response = StreamsHeartbeatResponse {
            member_id: id.clone(),
            member_epoch: member.current.epoch,
            heartbeat_interval_ms: match application.layout.blocked_reason.as_ref().map(|status| status.code)
            {
                None => self.heartbeat_interval_ms(group, id),
                Some(Status::MISSING_INTERNAL_TOPICS) => configured_ms.min(TOPIC_CREATION_INTERVAL_MS),
                // Do not shorten the interval: clients wait only two heartbeat intervals for missing source
                // topics to appear.
                Some(_) => configured_ms,
            },
            acceptable_recovery_lag: ACCEPTABLE_RECOVERY_LAG,
            recovery_lag: ACCEPTABLE_RECOVERY_LAG.into(),
            task_offset_interval_ms: TASK_OFFSET_INTERVAL_MS,
            status: Some(group.statuses(member)),
            endpoint_epoch: application.endpoint_epoch,
            endpoints: has_old_endpoints.then(|| group.endpoints(&*self.topics)),
            missing_topics: NotEncoded(application.layout.missing_internal_topics.clone()),
            ..StreamsHeartbeatResponse::default()
        };
        if includes_tasks {
            let Tasks { active, standby, warmup } = to_tasks(member.current.assigned.keys());
            (response.active, response.standby, response.warmup) =
                (Some(active), Some(standby), Some(warmup));
        }
        response
    }
}

fn validate_heartbeat(heartbeat: &StreamsHeartbeat) -> Result<(), ApiError> {
    require(!is_blank(Some(&heartbeat.member_id)), "MemberId can't be empty.")?;
    require(!is_blank(Some(&heartbeat.group_id)), "GroupId can't be empty.")?;
    require(!is_blank(heartbeat.rack_id.as_ref()), "RackId can't be empty.")?;
    check_metadata_size(heartbeat.topology.as_ref())?;
    check_metadata_size(heartbeat.client_tags.as_ref())?;
    require(!is_blank(heartbeat.instance_id.as_ref()), "InstanceId can't be empty.")?;
    require(heartbeat.member_epoch >= LEAVE_GROUP_STATIC_MEMBER_EPOCH, "MemberEpoch is invalid.")?;
    require(
        heartbeat.member_epoch != LEAVE_GROUP_STATIC_MEMBER_EPOCH || heartbeat.instance_id.is_some(),
        "InstanceId can't be null.",
    )?;
    require(heartbeat.warmup.as_ref().is_none_or(Vec::is_empty), "Warm-up tasks are not supported.")?;
    let task_lists = [&heartbeat.active, &heartbeat.standby, &heartbeat.warmup];
    let subtopology_ids = heartbeat
        .topology
        .iter()
        .flat_map(|topology| &topology.subtopologies)
        .map(|subtopology| &subtopology.id);
    let mut ids = task_lists.into_iter().flatten().flatten().map(|row| &row.of).chain(subtopology_ids);
    require(ids.all(|id| id.len() <= 255), "A subtopology id must not exceed 255 bytes.")?;
    require(
        task_lists.iter().all(|list| list.is_some() == heartbeat.active.is_some()),
        "Active, standby and warm-up tasks must be either all set or all null.",
    )?;
    require(
        heartbeat.topology.is_some() == (heartbeat.member_epoch == 0),
        "The topology must be provided when (re-)joining, and only then.",
    )?;
    let Some(topology) = &heartbeat.topology else { return Ok(()) };
    require(heartbeat.rebalance_timeout_ms != -1, "RebalanceTimeoutMs must be provided in first request.")?;
    require(
        task_lists.iter().all(|list| list.as_ref().is_some_and(Vec::is_empty)),
        "Tasks must be empty when (re-)joining.",
    )?;
    require(
        topology.subtopologies.iter().all(|subtopology| subtopology.source_regexes.is_empty()),
        "Streams groups do not support regular expressions for source topics.",
    )
}
