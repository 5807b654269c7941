//! How the metadata group comes to be on this node: formed with others, or joined (`metadata/bootstrap.rs`
//! decides).
//!
//! Shard 0 only. Restarts on the way are harmless: either group 0 is durable and this is over, or nothing has
//! happened.

use super::ControllerHost;
use bytes::Bytes;
use chronik_raft::driver::NewGroup;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{NodeId, PeerId, RaftGroupId, RaftIndex};
use uuid::Uuid;

use super::PlanAsker;
use crate::metadata::bootstrap::{ASK_EVERY_MS, Bootstrap, Decision, Hello, Standing};
use crate::metadata::command::MetadataReplica;
use crate::metadata::forward::{Answer, Ask, decode_ask, encode_ask};
use crate::metadata::image;
use crate::metadata::state::{MetadataReplicas, MetadataState};
use crate::metrics::limits::Limit;
use crate::shard::context::ShardContext;
use crate::shard::message::{PeerMessage, PeerOut};
use crate::shard::open::OpenError;

/// How soon the others are asked again when something new is known.
const SOON_MS: u64 = 20;

impl ControllerHost {
    /// Makes this node part of a cluster, if it is not: of its own where the list names no other node, at
    /// once; else with the nodes of the list, once these have been heard.
    ///
    /// # Errors
    /// When the first configuration makes no sense.
    pub(crate) fn begin_cluster(
        &mut self,
        context: &mut ShardContext,
        peers: &[NodeId],
    ) -> Result<(), OpenError> {
        let (node, directory) = (context.node, Uuid::from_bytes(context.directory));
        if context.driver.contains(RaftGroupId::METADATA) {
            self.name_metadata_members(context);
        } else if peers.iter().all(|peer| *peer == node) {
            let founder = MetadataReplica { node, peer: PeerId(1), directory };
            let replicas = MetadataReplicas { replicas: vec![founder], ..MetadataReplicas::default() };
            self.make_metadata_group(context, founder.peer, replicas)?;
        } else {
            self.bootstrap = Some(Bootstrap::new(node, directory, peers.to_vec()));
        }
        self.run_tasks_within(context, 0);
        Ok(())
    }

    /// Asks the others how they stand and acts on what is known.
    pub(crate) fn bootstrap(&mut self, context: &mut ShardContext) {
        let Some(bootstrap) = &self.bootstrap else { return };
        let body = encode_ask(&Ask::Hello { raft: self.own.raft.clone() });
        let asked: Vec<NodeId> = bootstrap.others().intersection(&context.nodes_up).copied().collect();
        for node in asked {
            context.out.peer.push(PeerOut { node, message: PeerMessage::Ask { id: 0, body: body.clone() } });
        }
        self.decide_bootstrap(context);
        self.run_tasks_within(context, ASK_EVERY_MS);
    }

    fn decide_bootstrap(&mut self, context: &mut ShardContext) {
        let now_ms = context.now.mono_ms;
        let Some(bootstrap) = &self.bootstrap else { return };
        let made = match bootstrap.decide(now_ms) {
            Decision::Wait(why) => return self.complain(context, &why, false),
            Decision::Obstructed(why) => return self.complain(context, &why, true),
            Decision::Register { through } => {
                self.forwards.set_hint(Some(through));
                self.complain(context, "this node is joining its cluster", false);
                return self.register(context);
            }
            Decision::Form { peer, founders } => {
                tracing::info!(peer = peer.0, members = founders.len(), "the metadata group is formed");
                let replicas = MetadataReplicas { replicas: founders, ..MetadataReplicas::default() };
                self.make_metadata_group(context, peer, replicas)
            }
            Decision::Join { peer, replicas } => {
                tracing::info!(peer = peer.0, "the metadata group is joined");
                self.make_metadata_group(context, peer, replicas)
            }
        };
        match made {
            Ok(()) => self.end_bootstrap(context),
            Err(error) => context.fail(error.to_string()),
        }
    }

    fn end_bootstrap(&mut self, context: &mut ShardContext) {
        self.bootstrap = None;
        self.obstacle = None;
        self.leaders.begin();
        self.run_tasks_within(context, 0);
    }

    /// Makes group 0 with these members and the metadata that say so and nothing else.
    fn make_metadata_group(
        &mut self,
        context: &mut ShardContext,
        peer: PeerId,
        replicas: MetadataReplicas,
    ) -> Result<(), OpenError> {
        let group = RaftGroupId::METADATA;
        let voters: Vec<PeerId> = replicas.base().iter().map(|member| member.peer).collect();
        let campaigns = voters.iter().min() == Some(&peer);
        let snapshot_data: Bytes = image::encode(&MetadataState::of_members(replicas)).into();
        let new = NewGroup {
            group,
            peer,
            voters,
            configuration_index: RaftIndex(0),
            snapshot_data: snapshot_data.clone(),
        };
        context
            .driver
            .create_group(new, &mut context.wal)
            .map_err(|error| OpenError::Group { group, why: error.to_string() })?;
        self.metadata_installed(context, RaftIndex(0), &snapshot_data);
        if campaigns {
            // Rather than wait until some timer has run out. The others may not have the group yet: then a
            // timer does.
            context.driver.campaign(group);
        }
        Ok(())
    }

    /// Another node asks something of this node's shard 0. Gives the leaderships that it wants handed over.
    pub(crate) fn asked(
        &mut self,
        context: &mut ShardContext,
        from: NodeId,
        ask: u64,
        body: &Bytes,
    ) -> Vec<(RaftGroupId, NodeId)> {
        match decode_ask(body) {
            Ok(Ask::Hello { raft }) => {
                if let Some(raft) = raft {
                    context.limit_hit(Limit::JoiningNodes, self.builder.has_no_room_for_guest(from).into());
                    self.builder.guest_known(from, raft);
                }
                let hello = self.hello(context);
                self.answer_node(context, from, ask, &Answer::Hello(hello));
            }
            Ok(Ask::LogEnd) => self.tell_log_end(context, from, ask),
            Ok(Ask::Transfer { transfers }) => return transfers,
            Ok(Ask::Request { id, timeout_ms, request }) => {
                if !self.leads() || self.has_too_many_plans() {
                    let leader = self.metadata_leader(context);
                    self.answer_node(context, from, ask, &Answer::NotController { leader });
                } else {
                    let asker = PlanAsker::Node { node: from, ask };
                    self.plan_request(context, asker, id, &request, timeout_ms);
                }
            }
            Err(error) => tracing::warn!(node = from.0, %error, "a question cannot be read"),
        }
        Vec::new()
    }

    /// How this node stands.
    fn hello(&self, context: &ShardContext) -> Hello {
        if let Some(bootstrap) = &self.bootstrap {
            return bootstrap.hello(context.now.mono_ms);
        }
        let leads =
            matches!(context.driver.leadership(RaftGroupId::METADATA), Some(Leadership::Leader { .. }));
        let brokers = self.state.brokers().iter();
        let standing = Standing::Member {
            cluster_id: self.state.cluster_id().map(|id| id.to_string()),
            replicas: (**self.state.metadata_replicas()).clone(),
            leader: if leads { Some(context.node) } else { self.metadata_leader(context) },
            addresses: brokers.filter_map(|(node, broker)| Some((*node, broker.raft.clone()?))).collect(),
        };
        Hello { node: context.node, directory: Uuid::from_bytes(context.directory), standing }
    }

    /// A node says how it stands.
    pub(crate) fn hello_heard(&mut self, context: &mut ShardContext, from: NodeId, hello: Hello) {
        let now_ms = context.now.mono_ms;
        let Some(bootstrap) = &mut self.bootstrap else { return };
        let before = bootstrap.hello(now_ms);
        bootstrap.heard(from, hello, now_ms);
        let has_news = bootstrap.hello(now_ms) != before;
        self.decide_bootstrap(context);
        if has_news {
            // The others are to hear what this node knows now, and it what they do: rather at once than with
            // the next round.
            self.run_tasks_within(context, SOON_MS);
        }
    }

    /// Says what keeps this node from its cluster: in `/health` at once, in the log now and then.
    pub(crate) fn complain(&mut self, context: &mut ShardContext, why: &str, is_error: bool) {
        let now_ms = context.now.mono_ms;
        let is_new = self.obstacle.as_deref() != Some(why);
        if is_new {
            self.obstacle = Some(why.to_owned());
        }
        if self.may_complain(now_ms) {
            match is_error {
                true => tracing::error!("{why}"),
                false => tracing::info!("{why}"),
            }
        }
    }
}
