//! Puts replicas on chosen nodes and fills them with numbered records, for tests in which it matters which node has
//! what. Each method panics if the cluster rejects the request.

use chronik_net::codec::ApiKey;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, BrokerId, CreateTopicsRequest,
    CreateTopicsResponse, UnregisterBrokerRequest, UnregisterBrokerResponse,
};

use super::{Cluster, FORMATION_TIMEOUT};
use crate::topics::str_bytes;
use crate::wire::Connection;

fn broker_ids(nodes: &[i32]) -> Vec<BrokerId> {
    nodes.iter().copied().map(BrokerId).collect()
}

impl Cluster {
    /// Opens a connection to the first running node.
    #[must_use]
    pub fn connect_any(&self) -> Connection {
        self.connect(self.running_ids()[0])
    }

    /// Creates a topic with one partition for each list of nodes, and waits until its replicas are in sync.
    pub fn create_on_nodes(&mut self, topic: &str, partitions: &[&[i32]], configs: &[(&str, &str)]) {
        let assignment = |(index, nodes): (i32, &&[i32])| {
            CreatableReplicaAssignment::default()
                .with_partition_index(index)
                .with_broker_ids(broker_ids(nodes))
        };
        let config = |(name, value): &(&str, &str)| {
            CreatableTopicConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)))
        };
        let row = CreatableTopic::default()
            .with_name(str_bytes(topic).into())
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_assignments((0..).zip(partitions).map(assignment).collect())
            .with_configs(configs.iter().map(config).collect());
        let request = CreateTopicsRequest::default().with_topics(vec![row]).with_timeout_ms(30_000);
        let response: CreateTopicsResponse =
            self.connect_any().request(ApiKey::CreateTopics, 5, &request).expect("a response");
        assert_eq!(response.topics[0].error_code, 0, "{response:?}");
        self.wait_in_sync(topic, FORMATION_TIMEOUT);
    }

    /// Starts to move partition 0 of a topic.
    pub fn reassign(&self, topic: &str, nodes: &[i32]) {
        let partition = ReassignablePartition::default().with_replicas(Some(broker_ids(nodes)));
        let row =
            ReassignableTopic::default().with_name(str_bytes(topic).into()).with_partitions(vec![partition]);
        let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![row]);
        let response: AlterPartitionReassignmentsResponse =
            self.connect_any().request(ApiKey::AlterPartitionReassignments, 0, &request).expect("a response");
        assert_eq!(
            (response.error_code, response.responses[0].partitions[0].error_code),
            (0, 0),
            "{response:?}"
        );
    }

    /// Unregisters a stopped node as Kafka's tool does, also if it has replicas.
    pub fn unregister(&mut self, node: i32) {
        let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(node));
        self.wait("the node is unregistered", FORMATION_TIMEOUT, |cluster| {
            let response = cluster.connect_any().request(ApiKey::UnregisterBroker, 0, &request);
            response.is_ok_and(|response: UnregisterBrokerResponse| response.error_code == 0)
        });
    }

    /// Returns the nodes of a partition as the first running node knows them, in ascending order.
    #[must_use]
    pub fn replicas(&self, topic: &str, partition: i32) -> Vec<i32> {
        let mut view = None;
        crate::process::eventually("the node responds to Metadata", FORMATION_TIMEOUT, || {
            view = self.view(self.running_ids()[0]);
            view.is_some()
        });
        let mut nodes = view.expect("the wait has ended").topics[topic][&partition].replicas.clone();
        nodes.sort_unstable();
        nodes
    }

    /// Produces `count` records of `bytes` each to a partition.
    pub fn fill(&self, topic: &str, partition: i32, count: usize, bytes: usize) {
        let path = self.directory().join("records.txt");
        let line = |number: usize| format!("{number}{}\n", ".".repeat(bytes));
        std::fs::write(&path, (0..count).map(line).collect::<String>()).expect("the file can be written");
        self.run_command(&format!("produce {topic} --partition {partition} --file {}", path.display()));
    }

    /// Returns the number of records that a consumer gets from a topic.
    #[must_use]
    pub fn readable(&self, topic: &str) -> usize {
        self.run_command(&format!("consume {topic} --from beginning --until-end --format %o")).lines().count()
    }
}
