//! Runs the load balancer of each node that considers itself the active controller. Owned by the `World`.
//!
//! The load reports are real. The disk sizes are invented, so that a different node is nearly full every few seconds. The
//! balancer's requests are delayed, it is restarted, and an operator turns it on and off.
//!
//! Checks (core/docs/safety.md, rule 39): a move starts from the replicas that it was planned for, keeps their number,
//! never starts while the balancer is off, and stays within the limit of its new node. While no reassignment
//! progresses, a health condition says so.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chronik_core_balancer::{Balancer, NodeReport};
use chronik_core_health::Kind;
use chronik_core_metadata::command::Replica;
use chronik_core_metadata::requests::ControllerRequest;
use chronik_core_metadata::snapshot::{PartitionView, Snapshot};
use chronik_core_shard::message::{Reply, Request};
use chronik_net_codec::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use chronik_tests::topics::str_bytes;
use chronik_wal::types::{NodeId, PeerId, RaftGroupId, ShardId};
use rand::Rng;

use super::{PendingRequest, Target};
use crate::setup::node_number;
use crate::world::World;

const CONNECTION: u64 = 22;
const TIMEOUT_MS: u32 = 3_000;
/// Number of windows without any progress after which health must report it.
const STALL_REPORTED_WINDOWS: u64 = 3;
const DISK_BYTES: u64 = 10_000_000;

/// A request for a shard's report, by the balancer of a node.
#[derive(Clone, Copy, Debug)]
pub struct ReportRequest {
    host: usize,
    node: NodeId,
    shard: usize,
}

#[derive(Default)]
struct Host {
    balancer: Balancer,
    /// The replies of each node's shards in the current round.
    round: BTreeMap<NodeId, Vec<Option<Bytes>>>,
    /// The end of the round, or of the delay of `requests`.
    waits_until_ms: u64,
    requests: Vec<Request>,
    /// The state of all reassignments, and the time since which it has not changed.
    unchanged: (Vec<u64>, u64),
    /// Why a check has failed.
    failure: Option<String>,
}

#[derive(Default)]
pub(crate) struct Balancers {
    hosts: BTreeMap<usize, Host>,
    /// For each change that has turned the balancer off, the newest mark when it was first seen.
    marks_when_off: BTreeMap<u64, Option<PeerId>>,
    newest_mark: Option<PeerId>,
    checked_index: u64,
}

impl World {
    pub(crate) fn balancer_step(&mut self) -> Result<(), String> {
        let survival_chance = if self.plan.has_lasting_losses { 0.9995 } else { 0.99 };
        for node in 0..self.nodes.len() {
            let mut host = self.balancers.hosts.remove(&node).unwrap_or_default();
            let Some(snapshot) = self.nodes[node].snapshot.clone().filter(|_| self.nodes[node].is_up())
            else {
                continue;
            };
            self.check_balancer_moves(&snapshot)?;
            if snapshot.controller == Some(snapshot.node) && self.rng.random_bool(survival_chance) {
                if !self.nodes[node].is_paused {
                    self.run_balancer(node, &mut host, &snapshot);
                    self.maybe_switch_balancer(node, snapshot.balancer.config.is_enabled);
                }
                host.failure.take().map_or(Ok(()), Err)?;
                self.balancers.hosts.insert(node, host);
            }
        }
        Ok(())
    }

    fn send_for_balancer(&mut self, node: usize, report: Option<ReportRequest>, request: Request) {
        let target = Target {
            node,
            shard: ShardId(report.map_or(0, |report| report.shard as u16)),
            group: RaftGroupId::METADATA,
        };
        self.send_request(
            target,
            Vec::new(),
            CONNECTION,
            PendingRequest::Balancer(report),
            TIMEOUT_MS.into(),
            request,
        );
    }

    fn maybe_switch_balancer(&mut self, node: usize, is_on: bool) {
        if self.rng.random_bool(if is_on { 0.99 } else { 0.9 }) {
            return;
        }
        // The rate also identifies the change.
        let rate = self.clients.next_call_id + if self.plan.caching.is_some() { 1_000_000 } else { 100_000 };
        let numbers = [
            ("window.ms", 1_000),
            ("dead.node.ms", 1_000),
            ("moves.per.node", 1),
            ("move.bytes.per.second", rate),
        ];
        let values = numbers
            .map(|(name, number)| (name, number.to_string()))
            .into_iter()
            .chain([("enable", (!is_on).to_string())]);
        let config = |(name, value): (&str, String)| {
            AlterableConfig::default()
                .with_name(str_bytes(&format!("balancer.{name}")))
                .with_value(Some(value.into()))
        };
        let resource =
            AlterConfigsResource::default().with_resource_type(4).with_configs(values.map(config).collect());
        let request = ControllerRequest::IncrementalAlterConfigs(
            IncrementalAlterConfigsRequest::default().with_resources(vec![resource]),
        );
        self.send_for_balancer(
            node,
            None,
            Request::Controller { request: request.into(), timeout_ms: TIMEOUT_MS },
        );
    }

    fn run_balancer(&mut self, number: usize, host: &mut Host, snapshot: &Snapshot) {
        let now_ms = self.now_us() / 1_000;
        if now_ms < host.waits_until_ms
            && (host.round.is_empty() || host.round.values().flatten().any(Option::is_none))
        {
            return;
        }
        if !host.requests.is_empty() {
            host.waits_until_ms = now_ms + 30;
            return host.requests.drain(..).for_each(|request| self.send_for_balancer(number, None, request));
        }
        if host.round.is_empty() {
            for node in host.balancer.nodes_to_measure(snapshot, now_ms).into_iter().flatten() {
                let shards = self.nodes[node_number(node)].shards.len();
                (0..shards).for_each(|shard| {
                    self.send_for_balancer(
                        node_number(node),
                        Some(ReportRequest { host: number, node, shard }),
                        Request::Load,
                    )
                });
                host.round.insert(node, vec![None; shards]);
                host.waits_until_ms = now_ms + 300;
            }
            return;
        }
        let report = |(node, shards): (NodeId, Vec<Option<Bytes>>)| {
            let is_full = now_ms / 2_000 % 5 == node_number(node) as u64;
            let disk = [DISK_BYTES, if is_full { DISK_BYTES / 6 } else { DISK_BYTES }];
            let parts =
                Option::from_iter(shards).map(|shards| NodeReport::encode("simulated", now_ms, disk, shards));
            (node, parts.and_then(|parts| NodeReport::decode(&parts.concat())).ok_or_else(String::new))
        };
        let reporting = host.round.iter().filter(|(_, shards)| shards.iter().all(Option::is_some));
        let reporting = Vec::from_iter(reporting.map(|(node, _)| node.0 as u64));
        host.balancer.record(
            snapshot,
            std::mem::take(&mut host.round).into_iter().map(report).collect(),
            now_ms,
        );
        host.balancer.plan(snapshot, now_ms);
        host.requests = host.balancer.advance(snapshot, now_ms, 0);
        host.failure = self.check_stall_is_reported(host, snapshot, reporting).err();
        host.waits_until_ms =
            now_ms + if host.requests.is_empty() { 0 } else { self.rng.random_range(0..300) };
    }

    /// `state` starts with the nodes that have reported, because the others' replicas seem to be empty.
    fn check_stall_is_reported(
        &mut self,
        host: &mut Host,
        snapshot: &Snapshot,
        mut state: Vec<u64>,
    ) -> Result<(), String> {
        let (now_ms, window_ms) = (self.now_us() / 1_000, snapshot.balancer.config.window_ms);
        let views = snapshot.topics.values().flat_map(|topic| &topic.partitions);
        let moving = Vec::from_iter(views.filter(|view| view.is_reassigning()));
        for view in &moving {
            state.extend([view.group.0, view.in_sync.len() as u64]);
            state.extend(view.target().iter().map(|replica| replica.peer.0));
            for replica in view.adding.iter() {
                let driver = self.driver_hosting(node_number(replica.node), view.group);
                state.push(driver.and_then(|driver| driver.commit(view.group)).unwrap_or_default().0);
            }
        }
        if host.unchanged.0 != state {
            host.unchanged = (state, now_ms);
        }
        if moving.is_empty() || now_ms < host.unchanged.1 + STALL_REPORTED_WINDOWS * window_ms {
            return Ok(());
        }
        self.count("stalls checked");
        match host.balancer.conditions(snapshot).iter().any(|condition| condition.is(Kind::MoveStalled)) {
            true => Ok(()),
            false => Err(format!("no reassignment progresses, and no condition says so: {moving:?}")),
        }
    }

    pub(crate) fn on_balancer_response(&mut self, request: Option<ReportRequest>, reply: Reply) {
        if let (Some(ReportRequest { host, node, shard }), Reply::Load(report)) = (request, reply)
            && let Some(place) =
                self.balancers.hosts.get_mut(&host).and_then(|host| host.round.get_mut(&node)?.get_mut(shard))
        {
            *place = Some(report);
        }
    }

    fn check_balancer_moves(&mut self, snapshot: &Snapshot) -> Result<(), String> {
        if snapshot.index.0 <= self.balancers.checked_index {
            return Ok(());
        }
        let (config, marks) = (&snapshot.balancer.config, &snapshot.balancer.marks);
        let newest = marks.values().map(|mark| mark.peer).max().max(self.balancers.newest_mark);
        if newest > self.balancers.newest_mark {
            self.count("balancer moves");
        }
        (self.balancers.checked_index, self.balancers.newest_mark) = (snapshot.index.0, newest);
        if !config.is_enabled
            && newest > *self.balancers.marks_when_off.entry(config.move_rate).or_insert(newest)
        {
            return Err(format!("the balancer is off, but has started a move: {marks:?}"));
        }
        let (nodes, mut receivers) = (
            |replicas: &[Replica]| BTreeSet::from_iter(replicas.iter().map(|replica| replica.node)),
            BTreeSet::new(),
        );
        for (key, mark) in &**marks {
            // A mark is new only together with its replica. Otherwise an operator had already added that node.
            let is_dangling = |view: &PartitionView| {
                view.is_reassigning() && view.replicas.iter().all(|replica| replica.peer < mark.peer)
            };
            if snapshot.partition(&key.0, key.1).is_some_and(is_dangling) {
                return Err(format!("the balancer has taken over a reassignment: {mark:?}"));
            }
            let Some(view) =
                snapshot.partition(&key.0, key.1).filter(|view| mark.is_active(&view.adding, &view.removing))
            else {
                continue;
            };
            let (from, to) = (BTreeSet::from_iter(mark.from.iter().copied()), nodes(&view.target()));
            if nodes(&view.base) != from || to.len() != from.len() {
                return Err(format!("the balancer has overruled a reassignment: {mark:?}, {view:?}"));
            }
            // A copy that a throttle stalls lends its place to one without a throttle.
            let is_throttled = snapshot.topic_by_id(&key.0).is_some_and(|topic| {
                from.iter().any(|node| topic.config.leader_throttled.contains(key.1, *node))
            });
            if !to.difference(&from).all(|node| receivers.insert((*node, is_throttled))) {
                return Err(format!("the balancer copies several replicas to one node: {marks:?}"));
            }
        }
        Ok(())
    }
}
