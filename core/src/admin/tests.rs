//! Tests the endpoint against fake shards on plain threads: unresponsive shards, corrupt partitions, and more
//! partitions than a scrape may list.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::thread;
use std::time::{Duration, Instant};

use chronik_core_health::{Conditions, Kind};
use chronik_net::rt::mailbox::{Unbound, mailbox};
use chronik_wal::types::{KafkaOffset, PeerId, RaftGroupId, RaftIndex, ShardId, Term};
use uuid::Uuid;

use super::*;
use crate::config::endpoint::Endpoint;
use crate::config::layers::ConfigMap;
use crate::coordinator::transaction::{
    ProducerIdAndEpoch, State as TransactionState, TopicPartition, TransactionStats, TransactionView,
};
use crate::metadata::command::Command;
use crate::metadata::snapshot::SnapshotBuilder;
use crate::metadata::state::MetadataState;
use crate::shard::partition::PartitionName;
use crate::shard::report::{
    IncomingReport, LinkReport, MemberReport, MetadataReport, PartitionReport, RaftReport, ReportScope,
    ShardReport, Totals,
};

mod secured;

type ReportScript = Box<dyn Fn(&ReportScope) -> ShardReport + Send>;

/// A serving node whose shards return scripted reports. A shard without a report does not reply.
struct TestNode {
    state: Arc<State>,
    unresponsive_mailboxes: Vec<Unbound<MailboxItem>>,
    done: Arc<AtomicBool>,
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.done.store(true, Ordering::Release);
    }
}

impl TestNode {
    fn new(shards: Vec<Option<ReportScript>>, has_controller: bool) -> Self {
        Self::with_security(shards, has_controller, EndpointSecurity::default())
    }

    fn with_security(
        shards: Vec<Option<ReportScript>>,
        has_controller: bool,
        endpoint_security: EndpointSecurity,
    ) -> Self {
        let mut builder = SnapshotBuilder::new(NodeId(1), shards.len() as u16, ConfigMap::new());
        if has_controller {
            builder.controller_changed(NodeId(1));
        }
        let snapshot = Arc::new(builder.current().clone());
        let done = Arc::new(AtomicBool::new(false));
        let mut unresponsive_mailboxes = Vec::new();
        let mut senders = Vec::new();
        let metrics = shards.iter().map(|_| Arc::default()).collect();
        for report in shards {
            let (sender, inbox) = mailbox::<MailboxItem>(8).unwrap();
            senders.push(sender);
            match report {
                Some(report) => run_scripted_shard(inbox, report, done.clone()),
                None => unresponsive_mailboxes.push(inbox),
            }
        }
        let state = Arc::new(State::new(endpoint_security));
        let view = NodeView {
            node: NodeId(1),
            data_dir: "/".into(),
            wal_dir: None,
            listeners: vec![("PLAINTEXT".to_owned(), "127.0.0.1:9092".parse().unwrap())],
            shards: senders,
            metrics,
            snapshot: Arc::new(ArcSwap::new(snapshot)),
            acceptor: Arc::default(),
            store_url: None,
            mirrors: Arc::default(),
            registry: Arc::default(),
            balancer: Arc::default(),
            client_metrics: Arc::default(),
        };
        state.view.set(view).unwrap();
        state.is_accepting_clients.store(true, Ordering::Release);
        Self { state, unresponsive_mailboxes, done }
    }

    fn get(&self, target: &str) -> (u16, String) {
        let head = format!("GET {target} HTTP/1.1\r\n\r\n");
        let response = route(&self.state, &request::parse(head.as_bytes()).unwrap(), &anonymous_client());
        (response.status, response.body)
    }

    fn json(&self, target: &str) -> (u16, serde_json::Value) {
        let (status, body) = self.get(target);
        (status, serde_json::from_str(&body).unwrap())
    }
}

fn anonymous_client() -> ClientInfo {
    ClientInfo { address: IpAddr::from([127, 0, 0, 1]), certificates: None }
}

fn run_scripted_shard(inbox: Unbound<MailboxItem>, report: ReportScript, done: Arc<AtomicBool>) {
    thread::spawn(move || {
        while !done.load(Ordering::Acquire) {
            match inbox.try_recv() {
                Some(MailboxItem::Inspect(request)) => {
                    let _ = request.answer.send(report(&request.scope));
                }
                Some(other) => panic!("the endpoint sent {other:?}"),
                None => thread::sleep(Duration::from_millis(1)),
            }
        }
    });
}

fn empty_report(shard: u16) -> ShardReport {
    ShardReport {
        shard: ShardId(shard),
        totals: Totals::default(),
        obstacle: None,
        damaged: Vec::new(),
        metadata: None,
        links: Vec::new(),
        incoming: IncomingReport::default(),
        partitions: Vec::new(),
        groups: Vec::new(),
        transactions: Vec::new(),
        high_watermarks: Vec::new(),
    }
}

fn raft_report(role: &'static str, members: Vec<MemberReport>) -> RaftReport {
    let leader = (role == "leader").then_some(NodeId(1));
    let (commit, applied, last) = (RaftIndex(8), RaftIndex(7), RaftIndex(9));
    RaftReport { role, leader, term: Term(1), commit, applied, last, is_resting: false, members }
}

/// Scripts shard 0 of a node in a three-node cluster. The node has `role` in the metadata quorum, and is
/// connected to `nodes_up`.
fn three_node_report(role: &'static str, nodes_up: &'static [i32]) -> Option<ReportScript> {
    Some(Box::new(move |_| {
        let member = MemberReport { node: Some(NodeId(2)), peer: PeerId(5), is_voter: true, lag: 3 };
        let to_node_id = |node: &i32| NodeId(*node);
        let link = |node: i32| LinkReport {
            node: NodeId(node),
            is_up: nodes_up.contains(&node),
            waiting: (1, 100),
            sent_frames: 7,
            dropped_frames: 2,
            connections: 1,
        };
        let mut conditions = Conditions::default();
        conditions.add(Kind::NodeUnreachable, 3, "node 3 is unreachable from this node");
        for index in 0..2 {
            conditions.add_partition(
                Kind::UnderReplicated,
                1,
                "partitions led by this node are under-replicated",
                ("orders", index),
            );
        }
        conditions.add_partition(
            Kind::Reassigning,
            1,
            "partitions led by this node are being reassigned",
            ("orders", 0),
        );
        ShardReport {
            metadata: Some(MetadataReport {
                raft: raft_report(role, vec![member]),
                nodes_up: nodes_up.iter().map(to_node_id).collect(),
                is_joining: false,
            }),
            links: vec![link(2), link(3)],
            incoming: IncomingReport { frames: 11, dropped_frames: 1, unsent_frames: 4 },
            totals: Totals { leaders: 5, under_replicated: 2, moving: 1, conditions, ..Totals::default() },
            ..empty_report(0)
        }
    }))
}

/// Creates a node whose metadata has nodes 1 to 3 registered.
fn node_in_three_node_cluster(role: &'static str, nodes_up: &'static [i32]) -> TestNode {
    let test_node = TestNode::new(vec![three_node_report(role, nodes_up)], true);
    let (mut state, mut builder) =
        (MetadataState::default(), SnapshotBuilder::new(NodeId(1), 1, ConfigMap::new()));
    for node in 1..=3 {
        let endpoint = |port| Endpoint { host: "h".to_owned(), port };
        let command = Command::RegisterBroker {
            node: NodeId(node),
            directory: Uuid::nil(),
            incarnation: Uuid::nil(),
            rack: None,
            listeners: BTreeMap::from([("PLAINTEXT".to_owned(), endpoint(9092))]),
            raft: Some(endpoint(5001)),
        };
        let change = state.apply(&command).unwrap();
        builder.apply(&change, &state);
    }
    builder.controller_changed(NodeId(1));
    test_node.state.view.get().unwrap().snapshot.store(Arc::new(builder.current().clone()));
    test_node
}

#[test]
fn lost_majority_reason_lists_the_unreachable_nodes() {
    let (status, body) = node_in_three_node_cluster("unknown", &[]).json("/health");
    assert_eq!(status, 503);
    let reason = body["reasons"][0].as_str().unwrap();
    assert!(reason.starts_with("the metadata quorum has lost its majority: of 3 voters"), "{reason}");
    assert!(reason.contains(": 2, 3;") && reason.contains("recover --unsafe"), "{reason}");
    let (status, body) = node_in_three_node_cluster("unknown", &[2, 3]).json("/health");
    assert_eq!((status, body["reasons"][0].as_str().unwrap().contains("election")), (503, true));
}

#[test]
fn a_voter_is_safe_to_stop_unless_it_completes_the_majority() {
    for (nodes_up, expected) in [(&[2, 3][..], 200), (&[2], 503), (&[], 200)] {
        let test_node = node_in_three_node_cluster("follower", nodes_up);
        let (status, body) = test_node.json("/health/safe-to-stop");
        assert_eq!((status, &body["safe_to_stop"]), (expected, &(expected == 200).into()), "{body}");
        for wait in ["soon", "-1", "3601"] {
            assert_eq!(test_node.get(&format!("/health/safe-to-stop?wait_s={wait}")).0, 400);
        }
    }
}

#[test]
fn problems_on_other_nodes_are_warnings_and_keep_the_node_ready() {
    let (status, body) = node_in_three_node_cluster("leader", &[2]).json("/health/ready");
    assert_eq!((status, &body["reasons"]), (200, &serde_json::json!([])));
    let warnings = [
        "node 3 is unreachable from this node",
        "2 partitions led by this node are under-replicated",
        "1 partitions led by this node are being reassigned",
    ];
    assert_eq!(body["warnings"], serde_json::json!(warnings));
    assert_eq!(body["conditions"][1]["partitions"], serde_json::json!(["orders-0", "orders-1"]));
}

#[test]
fn the_cluster_as_one_node_sees_it() {
    let test_node = node_in_three_node_cluster("leader", &[2]);
    let (status, body) = test_node.json("/v1/cluster");
    assert_eq!((status, &body["metadata_leader"]), (200, &1.into()));
    assert_eq!(body["nodes"].as_array().unwrap().len(), 3);
    assert_eq!(body["nodes"][0]["listeners"]["PLAINTEXT"], "h:9092");
    let member = serde_json::json!([{ "node": 2, "peer": 5, "voter": true, "lag_entries": 3 }]);
    assert_eq!(body["metadata_group"]["members"], member);
    assert_eq!(body["links"][1]["up"], false);
    let (_, metrics) = test_node.get("/metrics");
    for line in [
        "chronik_links_up{peer=\"2\"} 1",
        "chronik_links_up{peer=\"3\"} 0",
        "chronik_link_waiting_bytes{peer=\"3\"} 100",
        "chronik_link_frames_dropped_total{peer=\"2\"} 2",
        "chronik_link_frames_in_total 11",
        "chronik_metadata_committed 8",
        "chronik_reassigning_partitions 1",
        "chronik_raft_elections_total{shard=\"0\"} 0",
    ] {
        assert!(metrics.contains(&format!("\n{line}\n")), "{line} is missing");
    }
}

fn healthy_shard(shard: u16) -> Option<ReportScript> {
    Some(Box::new(move |_| empty_report(shard)))
}

/// A shard with `count` partitions that returns the requested page.
fn shard_with_partitions(shard: u16, count: u64) -> Option<ReportScript> {
    Some(Box::new(move |scope| {
        let groups: Vec<RaftGroupId> =
            (1..=count).map(|number| RaftGroupId(number * 2 + u64::from(shard))).collect();
        let row = |group: RaftGroupId| PartitionReport {
            name: PartitionName { topic: "t".into(), topic_id: Uuid::nil(), index: group.0 as i32 },
            group,
            shard: ShardId(shard),
            raft: raft_report("leader", Vec::new()),
            log_start: KafkaOffset(0),
            high_watermark: KafkaOffset(5),
            log_end: KafkaOffset(6),
            bytes: 7,
            segment_count: 1,
            replica_count: 1,
            in_sync: vec![NodeId(1)],
        };
        let page = scope.partitions.iter().flat_map(|page| {
            let after = groups.iter().filter(move |group| page.after.is_none_or(|after| **group > after));
            after.take(page.limit)
        });
        ShardReport {
            partitions: page.map(|group| row(*group)).collect(),
            high_watermarks: groups.iter().map(|group| (*group, KafkaOffset(5))).collect(),
            ..empty_report(shard)
        }
    }))
}

#[test]
fn a_healthy_node_is_live_and_ready() {
    let test_node = TestNode::new(vec![healthy_shard(0), healthy_shard(1)], true);
    for path in ["/health", "/health/live", "/health/ready"] {
        let (status, body) = test_node.json(path);
        assert_eq!((status, &body["status"]), (200, &"ok".into()), "{path}");
    }
    test_node.state.stopping.store(true, Ordering::Release);
    assert_eq!(test_node.get("/health/live").0, 200, "a stopping node is still live");
    assert_eq!(test_node.get("/health/ready").0, 503, "a stopping node is not ready");
}

#[test]
fn transactions_are_listed_page_by_page_and_counted() {
    let shard_with_transactions = |shard: u16, ids: &'static [&'static str]| -> Option<ReportScript> {
        Some(Box::new(move |scope| {
            let view = |id: &&str| TransactionView {
                id: (*id).into(),
                producer: ProducerIdAndEpoch { id: 4_000, epoch: 3 },
                state: TransactionState::Ongoing,
                timeout_ms: 60_000,
                started_ms: 1_700_000_000_000,
                partitions: vec![TopicPartition {
                    topic: "orders".into(),
                    topic_id: Uuid::nil(),
                    partition: 7,
                }],
            };
            let page = scope.transactions.iter().flat_map(|page| {
                let after = ids.iter().filter(|id| page.after.as_deref().is_none_or(|after| **id > after));
                after.take(page.limit)
            });
            let stats = TransactionStats { open: ids.len(), oldest_ms: 1_500, committed: 5, aborted: 1 };
            let totals = Totals { transactions: stats, open_in_partitions: 2, ..Totals::default() };
            ShardReport { transactions: page.map(view).collect(), totals, ..empty_report(shard) }
        }))
    };
    let test_node = TestNode::new(
        vec![shard_with_transactions(0, &["a", "d"]), shard_with_transactions(1, &["b", "c", "e"])],
        true,
    );
    let ids = |body: &serde_json::Value| -> Vec<String> {
        let rows = body["transactions"].as_array().unwrap().iter();
        rows.map(|row| row["transactional_id"].as_str().unwrap().to_owned()).collect()
    };
    let (status, body) = test_node.json("/v1/transactions?limit=3");
    assert_eq!(
        (status, ids(&body), &body["next"]),
        (200, vec!["a".into(), "b".into(), "c".into()], &"c".into())
    );
    let row = &body["transactions"][0];
    assert_eq!((&row["state"], &row["producer_epoch"]), (&"Ongoing".into(), &3.into()));
    assert_eq!(row["partitions"], serde_json::json!([{ "topic": "orders", "partition": 7 }]));
    let (_, body) = test_node.json("/v1/transactions?limit=3&after=c");
    assert_eq!((ids(&body), &body["next"]), (vec!["d".into(), "e".into()], &serde_json::Value::Null));
    let metrics = test_node.get("/metrics").1;
    for line in [
        "chronik_transactions_open 5",
        "chronik_transaction_oldest_seconds 1.5",
        "chronik_transactions_total{outcome=\"committed\"} 10",
        "chronik_partition_transactions_open 4",
    ] {
        assert!(metrics.contains(&format!("\n{line}\n")), "{line} is missing in\n{metrics}");
    }
}

#[test]
fn a_node_that_still_recovers_is_live_but_not_ready() {
    let state = State::new(EndpointSecurity::default());
    let get = |path: &str| {
        let head = format!("GET {path} HTTP/1.1\r\n\r\n");
        route(&state, &request::parse(head.as_bytes()).unwrap(), &anonymous_client()).status
    };
    assert_eq!(get("/health/live"), 200);
    for path in [
        "/health",
        "/health/ready",
        "/metrics",
        "/v1/status",
        "/v1/partitions",
        "/v1/groups",
        "/v1/transactions",
    ] {
        assert_eq!(get(path), 503, "{path}");
    }
    assert_eq!(get("/nothing"), 404);
}

#[test]
fn node_waiting_for_its_cluster_reports_why_and_serves_status() {
    let waiting_report =
        |_: &ReportScope| ShardReport { obstacle: Some("waiting for node 2".into()), ..empty_report(0) };
    for (report, reason) in [
        (Some(Box::new(waiting_report) as ReportScript), "waiting for node 2"),
        (healthy_shard(0), "starting: clients are accepted once this node is registered in its cluster"),
    ] {
        let test_node = TestNode::new(vec![report], true);
        test_node.state.is_accepting_clients.store(false, Ordering::Release);
        let (status, body) = test_node.json("/health/ready");
        assert_eq!((status, &body["reasons"]), (503, &serde_json::json!([reason])));
        assert_eq!(test_node.get("/health/live").0, 200);
        assert_eq!(test_node.json("/v1/status").1["state"], "starting");
    }
}

#[test]
fn unresponsive_shard_fails_liveness_after_a_second() {
    let test_node = TestNode::new(vec![healthy_shard(0), None], true);
    let started_at = Instant::now();
    let (status, body) = test_node.json("/health/live");
    let elapsed = started_at.elapsed();
    assert!(elapsed >= Duration::from_millis(900) && elapsed < Duration::from_secs(4), "{elapsed:?}");
    assert_eq!(status, 503);
    assert_eq!(body["reasons"], serde_json::json!(["shard 1 did not respond within a second"]));
    assert!(
        test_node.unresponsive_mailboxes[0].try_recv().is_some(),
        "the unresponsive shard must have received the request"
    );

    let (status, metrics) = test_node.get("/metrics");
    assert_eq!(status, 200, "the available metrics are still served");
    assert!(metrics.contains("\nchronik_shard_up{shard=\"0\"} 1\n"));
    assert!(metrics.contains("\nchronik_shard_up{shard=\"1\"} 0\n"));
}

#[test]
fn full_mailbox_does_not_block_the_endpoint() {
    let test_node = TestNode::new(vec![None], true);
    let (sender, _inbox) = mailbox::<MailboxItem>(1).unwrap();
    sender.try_send(MailboxItem::Stop).unwrap();
    let view = test_node.state.view.get().unwrap();
    let view = NodeView {
        shards: vec![sender],
        data_dir: "/".into(),
        wal_dir: None,
        snapshot: view.snapshot.clone(),
        ..empty_view()
    };
    let started_at = Instant::now();
    let responses = inspect::inspect(&view, &ReportScope::default());
    assert_eq!(responses.unresponsive, [ShardId(0)]);
    assert!(started_at.elapsed() < Duration::from_secs(4));
}

fn empty_view() -> NodeView {
    let builder = SnapshotBuilder::new(NodeId(1), 1, ConfigMap::new());
    NodeView {
        node: NodeId(1),
        data_dir: "/".into(),
        wal_dir: None,
        listeners: Vec::new(),
        shards: Vec::new(),
        metrics: Vec::new(),
        snapshot: Arc::new(ArcSwap::new(Arc::new(builder.current().clone()))),
        acceptor: Arc::default(),
        store_url: None,
        mirrors: Arc::default(),
        registry: Arc::default(),
        balancer: Arc::default(),
        client_metrics: Arc::default(),
    }
}

#[test]
fn readiness_reports_corruption_and_a_missing_controller() {
    let corrupt = |_: &ReportScope| ShardReport {
        damaged: vec![(RaftGroupId(9), "entries are lost".into())],
        ..empty_report(0)
    };
    let test_node = TestNode::new(vec![Some(Box::new(corrupt))], false);
    let (status, body) = test_node.json("/health/ready");
    assert_eq!(status, 503);
    assert_eq!(body["reasons"][0], "the metadata quorum has no leader");
    assert_eq!(
        body["degraded"],
        serde_json::json!([{ "partition": "group 9", "reason": "entries are lost" }])
    );
    assert_eq!(test_node.get("/health/live").0, 200, "a restart would not fix corruption");
    assert!(test_node.get("/metrics").1.contains("\nchronik_damaged_partitions 1\n"));
}

#[test]
fn scrape_is_limited_and_counts_omitted_partitions() {
    let test_node =
        TestNode::new(vec![shard_with_partitions(0, 3_000), shard_with_partitions(1, 3_000)], true);
    let (_, metrics) = test_node.get("/metrics");
    let listed = metrics.lines().filter(|line| line.starts_with("chronik_partition_size_bytes{")).count();
    assert_eq!(listed, 5_000);
    assert!(metrics.contains("\nchronik_metrics_left_out{kind=\"partition\"} 1000\n"));
}

#[test]
fn pages_hold_each_partition_once() {
    let test_node = TestNode::new(vec![shard_with_partitions(0, 25), shard_with_partitions(1, 25)], true);
    let mut seen = BTreeMap::new();
    let mut target = "/v1/partitions?limit=7".to_owned();
    loop {
        let (status, page) = test_node.json(&target);
        assert_eq!(status, 200);
        for row in page["partitions"].as_array().unwrap() {
            *seen.entry(row["group"].as_u64().unwrap()).or_insert(0) += 1;
        }
        let Some(next) = page["next"].as_str() else { break };
        target = format!("/v1/partitions?limit=7&after={next}");
    }
    assert_eq!(seen.len(), 50);
    assert!(seen.values().all(|times| *times == 1));
    for bad in ["limit=0", "limit=1001", "limit=x", "after=x"] {
        assert_eq!(test_node.get(&format!("/v1/partitions?{bad}")).0, 400, "{bad}");
    }
}
