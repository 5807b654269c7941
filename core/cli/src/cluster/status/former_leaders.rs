//! Finds the partitions that are offline although Metadata names a leader, for the commands that report leaders. Blocking.
//!
//! Invariant: an election or a move never makes a partition count as offline.

use std::collections::BTreeSet;
use std::io;

use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::client::Client;
use chronik_net_codec::ApiKey;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest, ListOffsetsResponse, TopicName};
use kafka_protocol::protocol::StrBytes;

use super::{CONVERGENCE_TIMEOUT, conditions};
use crate::cluster::view::{Node, Partition, View};

/// The timestamp that selects the end of a log in ListOffsets.
const LATEST_TIMESTAMP: i64 = -1;

/// Removes the leaders that have stepped down without a successor, as when the replicas cannot reach each other. Metadata
/// keeps naming such a leader while its node is up. Also removes those that reject records because their ISR is no majority.
///
/// Only a node that reports offline partitions is probed, because its report does not name them all. It must reject a
/// partition twice, with no successor in between, so that an election or a move does not count.
pub(in crate::cluster) fn without_former_leaders(
    mut view: View,
    access: &ConnectionSettings,
    is_responding: impl Fn(i32) -> bool,
) -> View {
    let (mut suspects, mut stalled) = (Vec::new(), BTreeSet::new());
    for (id, node) in view.nodes.iter().filter(|(id, node)| node.is_up && is_responding(**id)) {
        let led = Vec::from_iter(view.partitions.iter().filter(|one| one.leader == Some(*id)));
        if !led.is_empty() && conditions::reports_offline_partitions(&node.address, access) {
            stalled
                .extend(led.iter().copied().filter(|one| lacks_in_sync_majority(one)).map(Partition::name));
            suspects.push((node, rejected_partitions(node, access, led).unwrap_or_default()));
        }
    }
    suspects.retain(|(_, partitions)| !partitions.is_empty());
    if suspects.is_empty() && stalled.is_empty() {
        return view;
    }
    std::thread::sleep(CONVERGENCE_TIMEOUT);
    let Ok(newer) = View::read(&mut Client::new(access)) else { return view };
    let lacks_successor = |old: &&Partition| {
        let key = (&old.topic, old.index);
        let found = newer.partitions.binary_search_by(|one| (&one.topic, one.index).cmp(&key));
        found.is_ok_and(|at| [None, old.leader].contains(&newer.partitions[at].leader))
    };
    let rejected = suspects
        .into_iter()
        .flat_map(|(node, led)| rejected_partitions(node, access, led).unwrap_or_default());
    let mut offline: BTreeSet<String> = rejected.filter(lacks_successor).map(Partition::name).collect();
    let still_stalled =
        newer.partitions.iter().filter(|one| lacks_in_sync_majority(one)).map(Partition::name);
    offline.extend(still_stalled.filter(|name| stalled.contains(name)));
    for partition in view.partitions.iter_mut().filter(|one| offline.contains(&one.name())) {
        partition.leader = None;
    }
    view
}

/// Replicas that a move adds or removes may be no voters, so they count only if they are in sync.
fn lacks_in_sync_majority(partition: &Partition) -> bool {
    let is_moving = |node: &i32| partition.adding.contains(node) || partition.removing.contains(node);
    let missing =
        partition.replicas.iter().filter(|node| !partition.in_sync.contains(node) && !is_moving(node));
    missing.count() >= partition.in_sync.len().max(1)
}

/// Like [`without_former_leaders`], for a caller that does not know which nodes respond. The leaders are probed in parallel,
/// and one that is silent for [`CONVERGENCE_TIMEOUT`] keeps its partitions.
pub(crate) fn without_responding_former_leaders(view: View, access: &ConnectionSettings) -> View {
    let leaders: BTreeSet<i32> = view.partitions.iter().filter_map(|one| one.leader).collect();
    let (sender, receiver) = std::sync::mpsc::channel();
    for (&id, node) in view.nodes.iter().filter(|(id, node)| node.is_up && leaders.contains(*id)) {
        let (sender, address, access) = (sender.clone(), node.address.clone(), access.clone());
        // The thread is not joined, because a paused node holds it until the connection times out.
        std::thread::spawn(move || {
            conditions::reports_offline_partitions(&address, &access) && sender.send(id).is_ok()
        });
    }
    drop(sender);
    let started = std::time::Instant::now();
    let next = || receiver.recv_timeout(CONVERGENCE_TIMEOUT.saturating_sub(started.elapsed())).ok();
    let suspects: BTreeSet<i32> = std::iter::from_fn(next).collect();
    without_former_leaders(view, access, |node| suspects.contains(&node))
}

/// Returns the names of those of the partitions whose leader, according to the view, says that it does not lead them, or
/// accepts a connection and stays silent. An address that cannot be reached may be meant for another network.
pub(in crate::cluster) fn rejected_by_leaders(
    view: &View,
    access: &ConnectionSettings,
    partitions: &[&Partition],
) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (id, node) in &view.nodes {
        let led = Vec::from_iter(partitions.iter().copied().filter(|one| one.leader == Some(*id)));
        if !led.is_empty() {
            let rejected = match rejected_partitions(node, access, led.clone()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => led,
                result => result.unwrap_or_default(),
            };
            names.extend(rejected.into_iter().map(Partition::name));
        }
    }
    names
}

/// Returns those of the partitions of which a node says that it is not the leader.
fn rejected_partitions<'a>(
    node: &Node,
    access: &ConnectionSettings,
    mut partitions: Vec<&'a Partition>,
) -> io::Result<Vec<&'a Partition>> {
    let topics = partitions.chunk_by(|a, b| a.topic == b.topic).map(|of_topic| {
        let rows = of_topic.iter().map(|one| {
            ListOffsetsPartition::default().with_partition_index(one.index).with_timestamp(LATEST_TIMESTAMP)
        });
        let name = TopicName(StrBytes::from_string(of_topic[0].topic.clone()));
        ListOffsetsTopic::default().with_name(name).with_partitions(rows.collect())
    });
    let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(topics.collect());
    let response: Option<ListOffsetsResponse> =
        Client::send_to_node(&node.address, access, ApiKey::ListOffsets, &request)?;
    // The response keeps the order of the request.
    let mut rows = response.into_iter().flat_map(|one| one.topics).flat_map(|topic| topic.partitions);
    // The second is the response of a replica that was found corrupt when its node restarted.
    let not_leader = [ResponseError::NotLeaderOrFollower.code(), ResponseError::KafkaStorageError.code()];
    partitions.retain(|_| rows.next().is_some_and(|row| not_leader.contains(&row.error_code)));
    Ok(partitions)
}
