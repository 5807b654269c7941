//! `cluster status` and `cluster health`: renders a [`View`] as a table, as JSON, or as the result of a
//! health check.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::client::Client;
use chronik_net_codec::ApiKey;
use chronik_text::terminal::printable;
use kafka_protocol::messages::MetadataResponse;
use serde_json::{Value, json};

pub(crate) use self::former_leaders::without_responding_former_leaders;
pub(super) use self::former_leaders::{rejected_by_leaders, without_former_leaders};
use super::layout::{ShardLayout, ShardUsage};
use super::view::{DESCRIBE_DENIED_MESSAGE, Node, Partition, View, all_topics};
use super::{Outcome, table};

pub(super) mod certificates;
pub(super) mod conditions;
mod former_leaders;
pub(super) mod policy;

/// Maximum number of partitions named per problem. The reported count always includes all of them.
const LISTED_NAMES_MAX: usize = 10;

/// Time within which all nodes learn of a new leader.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// `cluster status`. Each node also has its `hidden_replicas`, which the view lacks.
pub(super) fn status(view: &View, hidden_replicas: &BTreeMap<i32, usize>, layout: &ShardLayout) -> Outcome {
    let replica_count =
        |id: i32| view.leader_and_replica_counts(id).1 + hidden_replicas.get(&id).copied().unwrap_or(0);
    let mut text = format!(
        "cluster {}  active controller {}  nodes {} ({} up)  partitions {} ({} offline, {} \
         under-replicated, {} reassigning)\n",
        printable(&view.cluster_id),
        view.controller.map_or("unknown".to_owned(), |node| node.to_string()),
        view.nodes.len(),
        view.live_nodes().len(),
        view.partitions.len(),
        view.offline().count(),
        view.under_replicated().count(),
        view.reassigning().count(),
    );
    let row = |(id, node): (&i32, &Node)| {
        let (leader_count, replica_count) = (view.leader_and_replica_counts(*id).0, replica_count(*id));
        vec![
            id.to_string(),
            state(node, replica_count),
            node.address.clone(),
            node.rack.clone().unwrap_or_else(|| "-".to_owned()),
            quorum_role(view, *id, node),
            leader_count.to_string(),
            replica_count.to_string(),
        ]
    };
    let rows: Vec<Vec<String>> = view.nodes.iter().map(row).collect();
    let header = ["NODE", "STATE", "KAFKA", "RACK", "METADATA QUORUM", "LEADERS", "REPLICAS"];
    text.push_str(&table(&header, &rows));
    let mut json = json(view);
    let mut rows = Vec::new();
    for (at, id) in view.nodes.keys().enumerate() {
        let shards = layout.shards_of(view, *id);
        let shard_json = |(number, shard): (usize, &ShardUsage)| json!({ "shard": number, "leads": shard.leaders, "holds": shard.replicas, "size_bytes": shard.bytes });
        json["nodes"][at]["shards"] = shards.iter().enumerate().map(shard_json).collect();
        json["nodes"][at]["holds"] = json!(replica_count(*id));
        let join_cells =
            |cell: fn(&ShardUsage) -> String| shards.iter().map(cell).collect::<Vec<_>>().join(" ");
        rows.extend((shards.len() > 1).then(|| {
            let sizes = join_cells(|shard| shard.bytes.div_ceil(1 << 20).to_string());
            vec![id.to_string(), join_cells(|shard| shard.leaders.to_string()), sizes]
        }));
    }
    if !rows.is_empty() {
        text += &format!("\n{}", table(&["NODE", "LEADERS PER SHARD", "MIB PER SHARD"], &rows));
    }
    if view.is_denied {
        text.push_str(&format!(
            "the metadata quorum and reassignments are not shown: {DESCRIBE_DENIED_MESSAGE}\n"
        ));
        json["error"] = json!(DESCRIBE_DENIED_MESSAGE);
    }
    Outcome { text, json, is_ok: !view.is_denied }
}

fn state(node: &Node, replica_count: usize) -> String {
    let state = if node.is_up { "up" } else { "down" };
    match node.is_draining {
        true if replica_count == 0 => format!("{state}, drained"),
        true => format!("{state}, draining"),
        false => state.to_owned(),
    }
}

/// Describes a node's role in the metadata quorum.
fn quorum_role(view: &View, id: i32, node: &Node) -> String {
    match &node.member {
        Some(_) if view.controller == Some(id) => "leader".to_owned(),
        Some(member) if member.is_voter && (member.lag == 0 || !node.is_up) => "voter".to_owned(),
        Some(member) if member.is_voter => format!("voter, lag {}", member.lag),
        Some(member) if view.has_joined_quorum(id) && member.lag == 0 || !node.is_up => "observer".to_owned(),
        Some(member) if view.has_joined_quorum(id) => format!("observer, lag {}", member.lag),
        Some(member) => format!("joining, lag {}", member.lag),
        None if view.quorum_error.is_some() => "unknown".to_owned(),
        None => "-".to_owned(),
    }
}

fn json(view: &View) -> Value {
    let node = |(id, node): (&i32, &Node)| {
        let (leader_count, replica_count) = view.leader_and_replica_counts(*id);
        json!({
            "node": id,
            "up": node.is_up,
            "draining": node.is_draining,
            "kafka": node.address,
            "rack": node.rack,
            "metadata_group": node.member.as_ref().map(|member| json!({
                "voter": member.is_voter,
                "lag": member.lag,
                "raft": member.raft,
            })),
            "leads": leader_count,
            "holds": replica_count,
        })
    };
    let names = |partitions: &mut dyn Iterator<Item = &Partition>| -> Vec<String> {
        partitions.take(1_000).map(Partition::name).collect()
    };
    json!({
        "cluster_id": view.cluster_id,
        "metadata_leader": view.controller,
        "nodes": view.nodes.iter().map(node).collect::<Vec<_>>(),
        "partitions": {
            "all": view.partitions.len(),
            "offline": view.offline().count(),
            "under_replicated": view.under_replicated().count(),
            "moving": view.reassigning().count(),
        },
        "offline": names(&mut view.offline()),
        "under_replicated": names(&mut view.under_replicated()),
        "moving": names(&mut view.reassigning()),
    })
}

/// The Metadata response of each node that is up, or the error from querying it.
pub(super) type Responses = BTreeMap<i32, Result<MetadataResponse, String>>;

/// Sends a Metadata request to every node that is up.
fn query_each_node(view: &View, access: &ConnectionSettings) -> Responses {
    let query =
        |node: &Node| match Client::send_to_node(&node.address, access, ApiKey::Metadata, &all_topics()) {
            Ok(Some(response)) => Ok(response),
            Ok(None) => Err("does not support Metadata".to_owned()),
            Err(error) => Err(error.to_string()),
        };
    query_in_parallel(view, None, query)
}

/// Returns the view for further queries, in which only the nodes that have responded are up. Each of the others would cost a timeout.
pub(super) fn only_responding(view: &View, responses: &Responses) -> View {
    let mut view = view.clone();
    view.nodes.iter_mut().for_each(|(id, node)| node.is_up = responses.get(id).is_some_and(Result::is_ok));
    view
}

/// Queries the nodes that are up, other than `skipped`. One after another, a silent node would use up the command's time, and
/// those after it would seem silent too.
pub(super) fn query_in_parallel<T: Send>(
    view: &View,
    skipped: Option<i32>,
    query: impl Fn(&Node) -> T + Sync,
) -> BTreeMap<i32, T> {
    let (query, nodes) = (&query, view.nodes.iter().filter(|(id, node)| node.is_up && Some(**id) != skipped));
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(nodes.map(|(id, node)| scope.spawn(move || (*id, query(node)))));
        let results = threads.into_iter().map(|thread| thread.join());
        results.map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}

/// Corrects the view of a node that reaches no active controller, and therefore lists every node as up. Those that do not
/// respond count as down, and their partitions as offline if the leader or the majority is among them.
pub(super) fn without_silent_nodes(mut view: View, access: &ConnectionSettings) -> View {
    if view.quorum_error.is_none() || view.is_denied {
        return view;
    }
    let responses = query_each_node(&view, access);
    // The advertised addresses may be meant for another network.
    if responses.values().all(Result::is_err) {
        return view;
    }
    let is_up = |node: &i32| responses.get(node).is_some_and(Result::is_ok);
    view.nodes.iter_mut().for_each(|(id, node)| node.is_up = is_up(id));
    for partition in &mut view.partitions {
        let voters = || partition.replicas.iter().filter(|node| !partition.adding.contains(node));
        let has_majority = 2 * voters().filter(|node| is_up(node)).count() > voters().count();
        partition.leader = partition.leader.filter(|leader| has_majority && is_up(leader));
        partition.in_sync.retain(is_up);
    }
    view
}

/// Queries each node. While leaders are unknown or differ, looks again for a moment, because that is normal just
/// after an election or the creation of a topic. Partitions that appear meanwhile are ignored.
pub(super) fn query_until_converged(mut view: View, access: &ConnectionSettings) -> (View, Responses) {
    let known_partitions: BTreeSet<String> = view.partitions.iter().map(Partition::name).collect();
    let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
    loop {
        let mut responses = query_each_node(&view, access);
        for topic in responses.values_mut().flatten().flat_map(|response| &mut response.topics) {
            let name = topic.name.as_ref().map_or("", |name| name.as_str());
            topic
                .partitions
                .retain(|row| known_partitions.contains(&format!("{name}-{}", row.partition_index)));
        }
        let is_converging = view.offline().next().is_some() || !leader_disagreements(&responses).is_empty();
        if !is_converging || view.quorum_error.is_some() || Instant::now() >= deadline {
            return (view, responses);
        }
        std::thread::sleep(CONVERGENCE_TIMEOUT / 10);
        let Ok(newer) = View::read(&mut Client::new(access)) else { return (view, responses) };
        view = newer;
        view.partitions.retain(|partition| known_partitions.contains(&partition.name()));
    }
}

/// `cluster health`: healthy if all nodes respond, agree on the leaders and report no fault, and every partition has
/// all its replicas in sync.
/// Certificate messages are shown as notes. Warnings and notes do not change the exit code.
pub(super) fn health(
    view: &View,
    responses: &Responses,
    node_conditions: &conditions::NodeConditions,
    certificate_warnings: Vec<String>,
    warnings: Vec<String>,
) -> Outcome {
    let problems =
        [problems(view, responses, node_conditions), conditions::problems(view, node_conditions)].concat();
    let mut text = String::new();
    match problems.is_empty() {
        true => text.push_str("healthy\n"),
        false => problems.iter().for_each(|problem| text.push_str(&format!("{}\n", printable(problem)))),
    }
    warnings.iter().for_each(|warning| text.push_str(&format!("warning: {}\n", printable(warning))));
    let notes = [certificate_warnings, notes(view)].concat();
    notes.iter().for_each(|note| text.push_str(&format!("note: {}\n", printable(note))));
    let mut json = json(view);
    json["healthy"] = json!(problems.is_empty());
    json["problems"] = json!(problems);
    let conditions = node_conditions
        .iter()
        .flat_map(|(_, conditions)| conditions)
        .flat_map(|conditions| conditions.iter());
    json["conditions"] = json!(conditions.collect::<Vec<_>>());
    json["warnings"] = json!(warnings);
    json["notes"] = json!(notes);
    Outcome { text, json, is_ok: problems.is_empty() }
}

fn problems(view: &View, responses: &Responses, node_conditions: &conditions::NodeConditions) -> Vec<String> {
    let mut problems = Vec::new();
    if view.is_denied {
        problems.push(format!("the metadata quorum cannot be checked: {DESCRIBE_DENIED_MESSAGE}"));
    } else if let Some(id) = view.quorum_error.as_ref().and_then(|_| isolated_node(view, responses)) {
        problems.push(format!("the queried node reaches no leader of the metadata quorum, and node {id} is cut off from a majority of the nodes"));
    } else if view.quorum_error.is_some() && conditions::majority_has_controller(view, node_conditions) {
        problems.push(
            "the queried node reaches no leader of the metadata quorum, although a majority of the nodes does: \
             check the CPU and the network of the first bootstrap node"
                .to_owned(),
        );
    } else if let Some(error) = &view.quorum_error {
        problems.push(format!(
            "the metadata quorum has no reachable leader ({error}): no changes are possible until a \
             majority of its voters can reach each other; if too many are permanently lost, see `cluster recover-quorum --help`"
        ));
    }
    for (id, node) in &view.nodes {
        match responses.get(id) {
            _ if !node.is_up => problems.push(format!("node {id} ({}) is down", node.address)),
            Some(Err(error)) => {
                problems.push(format!(
                    "node {id} ({}) cannot be reached from this machine: {error}",
                    node.address
                ));
            }
            _ => {}
        }
        let is_reached = node.is_up && !matches!(responses.get(id), Some(Err(_)));
        match &node.member {
            _ if view.quorum_error.is_some() => {}
            Some(member) if member.is_voter && is_reached && !member.is_heard => problems.push(format!(
                "node {id} is up, but the active controller has no contact with the node's member of the \
                 metadata quorum: the node's disk is being replaced, or the two nodes cannot reach each \
                 other"
            )),
            _ if view.has_joined_quorum(*id) => {}
            Some(_) if view.nodes.len() > 3 && !is_reached => {}
            Some(_) if view.nodes.len() > 3 => problems.push(format!(
                "node {id} does not (yet) follow the metadata quorum: it is joining, or cannot reach the active controller"
            )),
            _ => problems.push(format!("node {id} is not (yet) a voter in the metadata quorum")),
        }
    }
    push_partition_problem(&mut problems, "without a leader", view.offline());
    push_partition_problem(&mut problems, "with replicas that are not in sync", view.under_replicated());
    problems.extend(leader_disagreements(responses));
    problems
}

/// Returns a node that responds to this machine, but that a majority of the nodes no longer lists.
fn isolated_node(view: &View, responses: &Responses) -> Option<i32> {
    let omissions = |id| {
        responses
            .values()
            .flatten()
            .filter(|response| 2 * response.brokers.len() > view.nodes.len())
            .filter(|response| response.brokers.iter().all(|broker| broker.node_id.0 != id))
            .count()
    };
    responses
        .iter()
        .find(|(id, response)| response.is_ok() && 2 * omissions(**id) > view.nodes.len())
        .map(|(id, _)| *id)
}

fn push_partition_problem<'a>(
    problems: &mut Vec<String>,
    description: &str,
    found: impl Iterator<Item = &'a Partition>,
) {
    let names: Vec<String> = found.map(Partition::name).collect();
    if names.is_empty() {
        return;
    }
    problems.push(format!("{} partition(s) {description}: {}", names.len(), format_names(&names)));
}

/// Lists the first names, followed by the number of remaining ones.
fn format_names(names: &[String]) -> String {
    let first_names = names[..names.len().min(LISTED_NAMES_MAX)].join(", ");
    match names.len().saturating_sub(LISTED_NAMES_MAX) {
        0 => first_names,
        more => format!("{first_names} and {more} more"),
    }
}

/// Returns a message for each partition for which the nodes report different leaders.
fn leader_disagreements(responses: &Responses) -> Vec<String> {
    let mut leaders_by_partition: BTreeMap<(String, i32), BTreeMap<i32, Vec<i32>>> = BTreeMap::new();
    for (id, response) in responses {
        let Ok(response) = response else { continue };
        for topic in &response.topics {
            let name = topic.name.as_ref().map(|name| name.to_string()).unwrap_or_default();
            for row in &topic.partitions {
                let leaders = leaders_by_partition.entry((name.clone(), row.partition_index)).or_default();
                leaders.entry(row.leader_id.0).or_default().push(*id);
            }
        }
    }
    let conflicts = leaders_by_partition.into_iter().filter(|(_, leaders)| leaders.len() > 1);
    let conflicts = conflicts.take(LISTED_NAMES_MAX).map(|((topic, index), leaders)| {
        let output: Vec<String> =
            leaders.iter().map(|(leader, nodes)| format!("{leader} (according to node {nodes:?})")).collect();
        format!("the nodes report different leaders for {topic}-{index}: {}", output.join(", "))
    });
    conflicts.collect()
}

/// Returns remarks that are not faults.
fn notes(view: &View) -> Vec<String> {
    let mut notes = Vec::new();
    let reassigning_count = view.reassigning().count();
    if reassigning_count > 0 {
        notes.push(format!("{reassigning_count} partition(s) are being moved"));
    }
    let non_preferred_leaders = view.partitions.iter().filter(|partition| {
        partition.leader.is_some() && partition.replicas.first().copied() != partition.leader
    });
    let non_preferred_leaders = non_preferred_leaders.count();
    if non_preferred_leaders > 0 {
        notes.push(format!("{non_preferred_leaders} partition(s) are not led by their preferred leader"));
    }
    if view.nodes.len() == 1 {
        notes.push("single-node cluster: data lost on this node cannot be recovered".to_owned());
    }
    notes
}

#[cfg(test)]
mod tests;
