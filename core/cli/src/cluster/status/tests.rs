//! Tests of the output of `cluster status` and the result of `cluster health`.

use kafka_protocol::messages::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
use kafka_protocol::messages::{BrokerId, TopicName};
use kafka_protocol::protocol::StrBytes;

use super::*;
use crate::cluster::plan::tests::view_of;
use crate::cluster::view::Member;

fn three_node_view() -> View {
    let mut view = view_of(&[Some("a"), None, None], &[&[1, 2, 3], &[2, 3, 1]]);
    for (id, node) in &mut view.nodes {
        node.address = format!("h{id}:9092");
        node.member = Some(Member { is_voter: true, is_heard: true, ..Member::default() });
    }
    view.cluster_id = "cid".to_owned();
    view.controller = Some(2);
    view
}

fn metadata_with_leaders(leaders: &[i32]) -> Result<MetadataResponse, String> {
    let row = |(index, leader): (usize, &i32)| {
        MetadataResponsePartition::default()
            .with_partition_index(i32::try_from(index).unwrap())
            .with_leader_id(BrokerId(*leader))
    };
    let topic = MetadataResponseTopic::default()
        .with_name(Some(TopicName(StrBytes::from_static_str("t"))))
        .with_partitions(leaders.iter().enumerate().map(row).collect());
    Ok(MetadataResponse::default().with_topics(vec![topic]))
}

fn status(view: &View) -> Outcome {
    super::status(view, &BTreeMap::new(), &ShardLayout::default())
}

fn health(view: &View, responses: &Responses, certificates: Vec<String>) -> Outcome {
    super::health(view, responses, &Vec::new(), certificates, Vec::new())
}

fn consistent_responses() -> Responses {
    (1..=3).map(|id| (id, metadata_with_leaders(&[1, 2]))).collect()
}

#[test]
fn the_table_of_a_cluster() {
    let lines = "\
        cluster cid  active controller 2  nodes 3 (3 up)  partitions 2 (0 offline, 0 under-replicated, 0 reassigning)\n\
        NODE  STATE  KAFKA    RACK  METADATA QUORUM  LEADERS  REPLICAS\n\
        1     up     h1:9092  a     voter            1        2\n\
        2     up     h2:9092  -     leader           1        2\n\
        3     up     h3:9092  -     voter            0        2\n";
    assert_eq!(status(&three_node_view()).text, lines);
    let json = status(&three_node_view()).json;
    assert_eq!(json["nodes"][1]["metadata_group"]["voter"], true);
    assert_eq!(json["partitions"]["all"], 2);
}

#[test]
fn a_node_that_is_drained_is_shown_as_such() {
    let mut view = three_node_view();
    view.nodes.get_mut(&3).unwrap().is_draining = true;
    let outcome = status(&view);
    assert!(outcome.text.contains("\n3     up, draining  h3:9092 "), "{}", outcome.text);
    assert_eq!(outcome.json["nodes"][2]["draining"], true);
    assert_eq!(outcome.json["nodes"][0]["draining"], false);
}

#[test]
fn cluster_without_problems_is_healthy() {
    let outcome = health(&three_node_view(), &consistent_responses(), Vec::new());
    assert_eq!((outcome.text.as_str(), outcome.is_ok), ("healthy\n", true));
    assert_eq!(outcome.json["healthy"], true);
}

#[test]
fn health_reports_every_problem() {
    let mut view = three_node_view();
    view.nodes.get_mut(&3).unwrap().is_up = false;
    view.nodes.get_mut(&2).unwrap().member = None;
    view.partitions[0].leader = None;
    view.partitions[1].in_sync = vec![2];
    let mut responses = consistent_responses();
    responses.insert(1, Err("connection refused".to_owned()));
    responses.insert(3, metadata_with_leaders(&[1, 1]));
    let outcome = health(&view, &responses, Vec::new());
    assert!(!outcome.is_ok);
    for part in [
        "node 3 (h3:9092) is down",
        "node 1 (h1:9092) cannot be reached from this machine: connection refused",
        "node 2 is not (yet) a voter",
        "1 partition(s) without a leader: t-0",
        "1 partition(s) with replicas that are not in sync: t-1",
        "the nodes report different leaders for t-1: 1 (according to node [3]), 2 (according to node [2])",
    ] {
        assert!(outcome.text.contains(part), "{part} is missing in\n{}", outcome.text);
    }
}

/// The cluster must be unhealthy while the replica on a lost disk still counts towards a quorum. Otherwise a
/// rolling restart would stop the next node, and the partition would lose its majority.
#[test]
fn replaced_disk_is_unhealthy_until_the_lost_replica_is_removed() {
    let mut view = three_node_view();
    (view.partitions[1].adding, view.partitions[1].removing) = (vec![3], vec![3]);
    let outcome = health(&view, &consistent_responses(), Vec::new());
    assert!(
        outcome.text.contains("1 partition(s) with replicas that are not in sync: t-1"),
        "{}",
        outcome.text
    );
    view = three_node_view();
    view.nodes.get_mut(&3).unwrap().member.as_mut().unwrap().is_heard = false;
    let outcome = health(&view, &consistent_responses(), Vec::new());
    assert!(
        outcome.text.starts_with("node 3 is up, but the active controller has no contact"),
        "{}",
        outcome.text
    );
    assert_eq!(outcome.text.lines().count(), 1, "{}", outcome.text);
}

#[test]
fn leaderless_metadata_quorum_is_reported_first() {
    let mut view = three_node_view();
    view.quorum_error = Some("NOT_LEADER_OR_FOLLOWER".to_owned());
    view.nodes.values_mut().for_each(|node| node.member = None);
    let outcome = health(&view, &consistent_responses(), Vec::new());
    assert!(
        outcome.text.starts_with("the metadata quorum has no reachable leader (NOT_LEADER"),
        "{}",
        outcome.text
    );
    assert_eq!(outcome.text.lines().count(), 1, "no problem must be reported for individual nodes");
}

#[test]
fn long_partition_list_is_truncated() {
    let mut view = view_of(&[None; 2], &vec![&[1][..]; 25]);
    view.partitions.iter_mut().for_each(|partition| partition.leader = None);
    let mut problems = Vec::new();
    push_partition_problem(&mut problems, "x", view.offline());
    assert!(problems[0].starts_with("25 partition(s) x: t-0, t-1, "), "{problems:?}");
    assert!(problems[0].ends_with(", t-9 and 15 more"), "{problems:?}");
}

#[test]
fn certificate_that_expires_soon_is_noted() {
    use chronik_net_client::access::ConnectionSettings;

    use crate::cluster::tests::node::{Node, SecurityRequirements, encoded};
    // The node's certificate is valid for five days.
    let requirements = SecurityRequirements::new(chronik_security::client::Protocol::Ssl);
    let node = Node::start(requirements, |_, version, _| encoded(&MetadataResponse::default(), version));
    let properties = format!("security.protocol=SSL\n{}", node.truststore_property());
    let access = ConnectionSettings::from_properties(&node.address, &properties).ok().unwrap();
    let mut view = three_node_view();
    view.nodes.get_mut(&2).unwrap().address = node.address.clone();
    let responses = Responses::from([(2, metadata_with_leaders(&[1, 2])), (3, Err("gone".to_owned()))]);
    let text = certificates::expiry_warnings(&view, &responses, &access);
    assert!(text.len() == 1 && text[0].starts_with("the certificate for node 2 expires in "), "{text:?}");
    assert!(
        certificates::expiry_warnings(&view, &responses, &ConnectionSettings::plaintext(&node.address))
            .is_empty()
    );
    let outcome = health(&three_node_view(), &consistent_responses(), text);
    assert!(outcome.is_ok && outcome.text.starts_with("healthy\nnote: the certificate for node 2 "));
}

#[test]
fn a_missing_acl_is_not_reported_as_a_missing_leader() {
    use kafka_protocol::error::ResponseError;
    use kafka_protocol::messages::DescribeQuorumResponse;
    let view = |error: ResponseError| {
        let quorum = DescribeQuorumResponse::default().with_error_code(error.code());
        View::from(&Default::default(), &Default::default(), &Default::default(), &quorum)
    };
    let denied = view(ResponseError::ClusterAuthorizationFailed);
    for outcome in [status(&denied), health(&denied, &Responses::new(), Vec::new())] {
        assert!(!outcome.is_ok && outcome.json.to_string().contains(DESCRIBE_DENIED_MESSAGE));
        assert!(
            outcome.text.contains(DESCRIBE_DENIED_MESSAGE) && !outcome.text.contains("no reachable leader"),
            "{}",
            outcome.text
        );
    }
    let other = health(&view(ResponseError::NotLeaderOrFollower), &Responses::new(), Vec::new());
    assert!(other.text.contains("no reachable leader (NOT_LEADER_OR_FOLLOWER)"), "{}", other.text);
}

#[test]
fn text_from_a_node_cannot_add_a_line() {
    let forged = "x\nhealthy\x1b[2J";
    let mut view = three_node_view();
    view.cluster_id = forged.to_owned();
    view.nodes.get_mut(&1).unwrap().rack = Some(forged.to_owned());
    let mut responses = consistent_responses();
    responses.insert(1, Err(forged.to_owned()));
    for (outcome, lines) in [(status(&view), 5), (health(&view, &responses, vec![forged.to_owned()]), 2)] {
        assert_eq!(outcome.text.matches(r"x\nhealthy\u{1b}[2J").count(), 2, "{}", outcome.text);
        assert_eq!(outcome.text.lines().count(), lines, "{}", outcome.text);
    }
}

#[test]
fn an_isolated_node_is_named_instead_of_a_lost_quorum() {
    let (view, mut responses) =
        (View { quorum_error: Some("no leader".to_owned()), ..three_node_view() }, consistent_responses());
    for response in responses.values_mut().flatten() {
        response.brokers.resize_with(2, Default::default);
        (1..).zip(&mut response.brokers).for_each(|(id, broker)| broker.node_id.0 = id);
    }
    let text = health(&view, &responses, Vec::new()).text;
    assert!(text.contains("node 3 is cut off") && !text.contains("no changes are possible"), "{text}");
}

#[test]
fn the_quorum_counts_as_lost_only_if_no_majority_has_a_controller() {
    let view = View { quorum_error: Some("no leader".to_owned()), ..three_node_view() };
    for without_controller in 0..=3 {
        let report = |node| {
            let mut conditions = chronik_core_health::Conditions::default();
            if node <= without_controller {
                conditions.add(chronik_core_health::Kind::NoController, node, "no active controller");
            }
            (node, Ok(conditions))
        };
        let outcome = super::health(
            &view,
            &consistent_responses(),
            &(1..=3).map(report).collect(),
            Vec::new(),
            Vec::new(),
        );
        assert!(!outcome.is_ok);
        assert_eq!(
            outcome.text.contains("no changes are possible"),
            without_controller > 1,
            "{}",
            outcome.text
        );
    }
}

#[test]
fn a_move_does_not_excuse_an_under_replicated_partition_that_the_user_cannot_see() {
    use chronik_core_health::{Conditions, Kind};

    let mut view = three_node_view();
    (view.partitions[0].removing, view.partitions[0].in_sync) = (vec![3], vec![1, 2]);
    let moved = view.partitions[0].topic.clone();
    for (node, topics, is_ok) in [
        (1, vec![moved.as_str()], true),
        (1, vec![&moved, "secret"], false),
        (1, vec!["secret"], false),
        (2, vec!["secret"], false),
    ] {
        let mut conditions = Conditions::default();
        topics
            .iter()
            .for_each(|topic| conditions.add_partition(Kind::UnderReplicated, node, "lag", (topic, 0)));
        conditions.retain_topics(|topic| topic == moved);
        let reports = vec![(node, Ok(conditions))];
        let outcome = super::health(&view, &consistent_responses(), &reports, Vec::new(), Vec::new());
        assert_eq!(outcome.is_ok, is_ok, "{topics:?}: {}", outcome.text);
    }
}

#[test]
fn a_partition_that_needlessly_depends_on_one_rack_is_a_warning() {
    let warnings = |racks: &[Option<&str>], replicas: &[i32]| {
        policy::warnings(
            &crate::cluster::plan::tests::view_of(racks, &[&[1, 2, 3], replicas]),
            &BTreeMap::new(),
        )
    };
    let racks = ["a", "b", "c", "a", "b"].map(Some);
    assert_eq!(warnings(&racks, &[3, 4, 5]), [""; 0]);
    let partition = "1 partition(s) have at least half of their replicas in one rack and are unavailable while it is down: t-1; \
                     run: cluster rebalance";
    assert_eq!(warnings(&racks, &[1, 2, 4]), [partition]);
    assert_eq!(warnings(&racks[..4], &[2, 3, 4]), [""; 0]);
}
