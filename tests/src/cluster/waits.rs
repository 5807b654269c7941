//! Waits for cluster conditions: responding nodes, agreed leaders and in-sync replicas. Each wait has a
//! timeout, and fails immediately if a node exits unexpectedly.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use chronik_net::codec::ErrorCode;

use super::{Cluster, FORMATION_TIMEOUT, POLL_INTERVAL};
use crate::broker::server_binary;
use crate::records::batch;
use crate::wire::Connection;

impl Cluster {
    /// Waits until `condition` returns true. Panics with the last server log lines after `timeout`, or as soon as
    /// a node exits unexpectedly.
    pub fn wait(
        &mut self,
        what: &str,
        timeout: Duration,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> Duration {
        let started = Instant::now();
        loop {
            if condition(self) {
                return started.elapsed();
            }
            for node in self.nodes.values_mut() {
                if let Some(status) = node.unexpected_exit() {
                    panic!(
                        "node {} exited with {status} while waiting for: {what}\n{}",
                        node.id,
                        node.log_tail(60)
                    );
                }
            }
            assert!(
                started.elapsed() < timeout,
                "timed out after {timeout:?} waiting for this condition: {what}\n{}\n{}",
                self.summarize_health(),
                self.describe()
            );
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns one line with the names of each node's health conditions, for the summary of a failed check.
    fn summarize_health(&self) -> String {
        let summarize = |id: i32| {
            let Some(health) = self.health(id) else { return format!("node {id}: no response") };
            let conditions = health.body["conditions"].as_array().into_iter().flatten();
            let names = Vec::from_iter(conditions.filter_map(|condition| condition["name"].as_str()));
            format!("node {id}: ready={} {names:?}", health.is_healthy)
        };
        Vec::from_iter(self.running_ids().into_iter().map(summarize)).join("; ")
    }

    /// Waits until every running node lists all running nodes as brokers and reports healthy on `/health`.
    pub fn wait_formed(&mut self, timeout: Duration) -> Duration {
        self.wait("each node lists all nodes and is healthy", timeout, |cluster| {
            let running = cluster.running_ids();
            running.iter().all(|id| {
                cluster
                    .view(*id)
                    .is_some_and(|view| view.brokers.keys().copied().collect::<Vec<_>>() == running)
                    && cluster.health(*id).is_some_and(|health| health.is_healthy)
            })
        })
    }

    /// Waits until a node responds to Metadata and lists itself as a broker.
    pub fn wait_responding(&mut self, id: i32, timeout: Duration) -> Duration {
        self.wait(&format!("node {id} responds"), timeout, |cluster| {
            cluster.view(id).is_some_and(|view| view.brokers.contains_key(&id))
        })
    }

    /// Waits until all running nodes agree on a running leader for every partition of `topic`.
    pub fn wait_leaders(&mut self, topic: &str, timeout: Duration) -> BTreeMap<i32, i32> {
        let mut found = None;
        self.wait(&format!("one leader for each partition of {topic}"), timeout, |cluster| {
            found = cluster.agreed_leaders(topic);
            found.is_some()
        });
        found.expect("the nodes agreed on the leaders")
    }

    /// Produces one batch to the partition's leader, retrying if the leader has just changed. Returns a
    /// connection to the leader and the batch's offset.
    pub fn produce(&mut self, topic: &str, partition: i32, values: &[&str]) -> (Connection, i64) {
        let deadline = Instant::now() + FORMATION_TIMEOUT;
        loop {
            let leader = self.leader(topic, partition);
            let mut connection = self.connect(leader);
            let response = connection.produce(topic, partition, batch(values)).expect("a response");
            match response.error {
                ErrorCode::None => return (connection, response.base_offset),
                ErrorCode::NotLeaderOrFollower if Instant::now() < deadline => {}
                error => panic!("{topic}-{partition} rejects the batch: {error:?}\n{}", self.describe()),
            }
        }
    }

    /// Waits until every running node reports that all replicas of `topic` are in sync.
    pub fn wait_in_sync(&mut self, topic: &str, timeout: Duration) -> Duration {
        self.wait(&format!("all replicas of {topic} in sync"), timeout, |cluster| {
            cluster.running_ids().into_iter().all(|id| {
                cluster
                    .view(id)
                    .and_then(|view| view.topics.get(topic).cloned())
                    .is_some_and(|partitions| partitions.values().all(|partition| partition.all_in_sync()))
            })
        })
    }

    /// Waits until `cluster health` reports no problem, as an operator does before stopping the next node.
    /// All nodes must be running.
    pub fn wait_healthy(&mut self, timeout: Duration) -> Duration {
        self.wait("`cluster health` says healthy", timeout, |cluster| {
            let mut command = Command::new(server_binary());
            command.args(["cluster", "health", "--bootstrap", &cluster.address(1)]);
            let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
            status.expect("chronik-server starts").success()
        })
    }

    /// Returns the leader of each partition of `topic`, if all running nodes agree on the leaders and those
    /// leaders are running.
    #[must_use]
    pub fn agreed_leaders(&self, topic: &str) -> Option<BTreeMap<i32, i32>> {
        let running = self.running_ids();
        let mut agreed: Option<BTreeMap<i32, i32>> = None;
        for id in &running {
            let leaders = self.view(*id)?.leaders(topic)?;
            if !leaders.values().all(|leader| running.contains(leader)) {
                return None;
            }
            match &agreed {
                Some(known) if *known != leaders => return None,
                _ => agreed = Some(leaders),
            }
        }
        agreed
    }

    /// Waits until the running nodes agree on the leaders of `topic`, and returns the leader of `partition`.
    pub fn leader(&mut self, topic: &str, partition: i32) -> i32 {
        self.wait_leaders(topic, FORMATION_TIMEOUT)[&partition]
    }
}
