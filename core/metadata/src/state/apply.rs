//! Applies the commands for topics, configs, ids and leaders. Raft group membership is in `replicas.rs`.
//!
//! Every function validates before it modifies anything, so a conflict leaves the state unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_core_config::layers::ConfigMap;
use chronik_wal_format::types::{NodeId, PeerId, RaftIndex, Term};
use uuid::Uuid;

use super::{Change, Conflict, MetadataState, Partition, REQUESTS_KEPT_MAX, Topic, conflict};
use crate::command::{ConfigScope, PartitionAssignment, Replica, RequestId, TIERING};
use crate::names::collision_key;

impl MetadataState {
    pub(super) fn set_cluster_id(&mut self, cluster_id: &str) -> Result<Change, Conflict> {
        if let Some(id) = &self.cluster_id {
            return conflict(format!("the cluster already has the id {id}"));
        }
        let id: Arc<str> = cluster_id.into();
        self.cluster_id = Some(Arc::clone(&id));
        Ok(Change::ClusterId(id))
    }

    pub(super) fn create_topic(
        &mut self,
        id: Uuid,
        name: &str,
        configs: &ConfigMap,
        assignments: &[PartitionAssignment],
    ) -> Result<Change, Conflict> {
        if self.topics.contains_key(name) || self.names.contains_key(&id) {
            return conflict(format!("topic {name} ({id}) exists"));
        }
        if let Some(other) = self.colliding_topic(name) {
            return conflict(format!("topic {name} collides with {other}"));
        }
        if assignments.is_empty() || i32::try_from(assignments.len()).is_err() {
            return conflict(format!("topic {name} with {} partitions", assignments.len()));
        }
        let partitions = self.new_partitions(assignments)?;
        let name: Arc<str> = name.into();
        let topic =
            Arc::new(Topic { id, name: Arc::clone(&name), configs: Arc::new(configs.clone()), partitions });
        if let Some(key) = collision_key(&name) {
            self.collisions.insert(key, Arc::clone(&name));
        }
        self.names.insert(id, Arc::clone(&name));
        self.topics.insert(name, Arc::clone(&topic));
        Ok(Change::TopicCreated(topic))
    }

    pub(super) fn delete_topic(&mut self, id: &Uuid) -> Result<Change, Conflict> {
        let Some(name) = self.names.remove(id) else {
            return conflict(format!("no topic {id} to delete"));
        };
        if let Some(key) = collision_key(&name) {
            self.collisions.remove(&key);
        }
        let topic = self.topics.remove(&name).expect("every id in `names` has its topic");
        self.mirrors.topics.remove(id);
        if self.feature_level(TIERING) > 0 {
            self.store.on_topic_deleted(id);
        }
        Ok(Change::TopicDeleted(topic))
    }

    pub(super) fn add_partitions(
        &mut self,
        id: &Uuid,
        first: i32,
        assignments: &[PartitionAssignment],
    ) -> Result<Change, Conflict> {
        let count = self.topic_by_id(id).map(|topic| topic.partitions.len());
        if count.is_none() || count != usize::try_from(first).ok() {
            return conflict(format!(
                "cannot add partitions to topic {id} starting at {first}: its partition count is {count:?}"
            ));
        }
        if i32::try_from(assignments.len()).ok().and_then(|added| first.checked_add(added)).is_none() {
            return conflict(format!("too many partitions for {id}"));
        }
        let added = self.new_partitions(assignments)?;
        let topic = self.topic_mut(id).expect("looked up above");
        topic.partitions.extend(added);
        Ok(Change::PartitionsAdded(self.topic_by_id(id).expect("looked up above").clone(), first))
    }

    pub(super) fn change_configs(
        &mut self,
        scope: &ConfigScope,
        changes: &BTreeMap<String, Option<String>>,
    ) -> Result<Change, Conflict> {
        let configs = match scope {
            ConfigScope::Topic(id) => match self.topic_mut(id) {
                Some(topic) => &mut topic.configs,
                None => {
                    return conflict(format!(
                        "cannot change the configs of topic {id}, which does not exist"
                    ));
                }
            },
            ConfigScope::Broker(node) => Arc::make_mut(&mut self.broker_configs).entry(*node).or_default(),
            ConfigScope::Cluster => &mut self.cluster_configs,
            ConfigScope::Group(id) => Arc::make_mut(&mut self.group_configs).entry(id.clone()).or_default(),
            ConfigScope::ClientMetrics(name) => {
                Arc::make_mut(&mut self.subscriptions).entry(name.clone()).or_default()
            }
        };
        let configs = Arc::make_mut(configs);
        for (name, value) in changes {
            match value {
                Some(value) => configs.insert(name.clone(), value.clone()),
                None => configs.remove(name),
            };
        }
        match (scope, configs.is_empty()) {
            (ConfigScope::Group(id), true) => _ = Arc::make_mut(&mut self.group_configs).remove(id),
            (ConfigScope::ClientMetrics(name), true) => {
                _ = Arc::make_mut(&mut self.subscriptions).remove(name)
            }
            _ => {}
        }
        Ok(Change::ConfigsChanged(scope.clone()))
    }

    pub(super) fn allocate_producer_ids(
        &mut self,
        node: NodeId,
        first: i64,
        count: i64,
    ) -> Result<Change, Conflict> {
        let end = first.checked_add(count);
        let Some(end) = end.filter(|_| count > 0 && first >= self.next_producer_id) else {
            return conflict(format!(
                "cannot allocate {count} producer ids starting at {first}: the next free id is {}",
                self.next_producer_id
            ));
        };
        self.next_producer_id = end;
        Ok(Change::ProducerIdsAllocated { node, first, count })
    }

    pub(super) fn record_leader(
        &mut self,
        id: &Uuid,
        partition_index: i32,
        leader: (Term, NodeId),
        in_sync: &[NodeId],
    ) -> Result<Change, Conflict> {
        let partition = self.partition_mut(id, partition_index)?;
        if partition
            .leader
            .is_some_and(|(term, node)| term > leader.0 || (term == leader.0 && node != leader.1))
        {
            return conflict(format!(
                "cannot record the leader of {id}-{partition_index} for term {}: a newer or different leader is known",
                leader.0
            ));
        }
        partition.leader = Some(leader);
        partition.in_sync = in_sync.into();
        Ok(Change::LeaderRecorded(self.topic_by_id(id).expect("looked up above").clone(), partition_index))
    }

    pub(super) fn complete_request(&mut self, request: RequestId) -> Result<Change, Conflict> {
        let requests = Arc::make_mut(&mut self.completed_requests);
        if !requests.set.insert(request) {
            return conflict(format!("request {request:?} was already completed"));
        }
        requests.order.push_back(request);
        if requests.order.len() > REQUESTS_KEPT_MAX
            && let Some(oldest) = requests.order.pop_front()
        {
            requests.set.remove(&oldest);
        }
        Ok(Change::RequestCompleted(request))
    }

    /// Checks that the replica assignments use only unused ids, and marks those ids as used.
    fn new_partitions(&mut self, assignments: &[PartitionAssignment]) -> Result<Vec<Partition>, Conflict> {
        let (mut last_group, mut last_peer) = (self.last_group, self.last_peer);
        let mut partitions = Vec::with_capacity(assignments.len());
        for assignment in assignments {
            let mut has_unused_ids = assignment.group.0 > last_group && !assignment.replicas.is_empty();
            last_group = assignment.group.0;
            for replica in &assignment.replicas {
                has_unused_ids &= replica.peer.0 > last_peer;
                last_peer = replica.peer.0;
            }
            let first_leader =
                assignment.first_leader.or(assignment.replicas.first().map(|replica| replica.node));
            let Some(first_leader) =
                first_leader.filter(|_| has_unused_ids && has_distinct_nodes_and_peers(&assignment.replicas))
            else {
                return conflict(format!(
                    "replica assignment {assignment:?} reuses an id, has no broker, or lists a broker twice"
                ));
            };
            partitions.push(Partition {
                group: assignment.group,
                replicas: assignment.replicas.clone().into(),
                adding: Arc::default(),
                removing: Arc::default(),
                base_index: RaftIndex(0),
                base: Arc::default(),
                first_leader,
                leader: None,
                in_sync: assignment.replicas.iter().map(|replica| replica.node).collect(),
            });
        }
        (self.last_group, self.last_peer) = (last_group, last_peer);
        Ok(partitions)
    }

    fn topic_mut(&mut self, id: &Uuid) -> Option<&mut Topic> {
        let name = self.names.get(id)?;
        self.topics.get_mut(name).map(Arc::make_mut)
    }

    pub(super) fn partition_mut(
        &mut self,
        id: &Uuid,
        partition_index: i32,
    ) -> Result<&mut Partition, Conflict> {
        let at = usize::try_from(partition_index).unwrap_or(usize::MAX);
        let exists = self.topic_by_id(id).is_some_and(|topic| at < topic.partitions.len());
        if !exists {
            return conflict(format!("partition {partition_index} of {id} does not exist"));
        }
        Ok(&mut self.topic_mut(id).expect("looked up above").partitions[at])
    }
}

/// Whether all nodes and all peer ids are distinct.
pub(super) fn has_distinct_nodes_and_peers(replicas: &[Replica]) -> bool {
    let nodes: BTreeSet<NodeId> = replicas.iter().map(|replica| replica.node).collect();
    let peers: BTreeSet<PeerId> = replicas.iter().map(|replica| replica.peer).collect();
    nodes.len() == replicas.len() && peers.len() == replicas.len()
}
