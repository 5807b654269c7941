//! Whether this node may have missed changes of its clients' rights: shard 0 asks the members of the metadata
//! group, and tells all shards until when they may go by what is published (`metadata/recency.rs`).
//!
//! Shard 0 only, and only where clients are judged. Invariant: nothing is confirmed that is not published.

use std::sync::Arc;

use chronik_net::peer::handshake::SECURITY_FROM;
use chronik_wal::types::{NodeId, PeerId, RaftGroupId, RaftIndex};

use super::ControllerHost;
use crate::metadata::forward::{Answer, Ask, encode_ask};
use crate::metadata::recency::{Recency, Survey};
use crate::shard::context::ShardContext;
use crate::shard::message::{PeerMessage, PeerOut};

impl ControllerHost {
    /// Clients are judged by what this node knows of them, for as long as this says.
    pub fn keep(&mut self, recency: Arc<Recency>) {
        self.recency = recency;
    }

    /// Asks when it is time, and confirms what can be. True while this has to be called again soon, though
    /// there may be no other node.
    pub(super) fn stay_recent(&mut self, context: &mut ShardContext) -> bool {
        let recency = Arc::clone(&self.recency);
        if !recency.is_needed() {
            return false;
        }
        let group = RaftGroupId::METADATA;
        let Some(own) = context.driver.state(group).map(|state| state.peer) else { return true };
        // ORDER: a node that is to become a member is placed before it is let into the group, and until then
        // nothing is committed without this one.
        let is_alone = self.state.metadata_replicas().replicas.len() <= 1
            && context.driver.is_quorum(group, |peer| peer == own);
        if is_alone {
            let knows_all = self.leads() && self.readable() == self.applied && context.out.publish.is_none();
            if knows_all {
                recency.confirm_for_good();
            }
            return !knows_all;
        }
        if recency.is_for_good() {
            recency.confirm(context.now.mono_ms);
        }
        self.judge_survey(context);
        self.ask_for_log_ends(context, own);
        true
    }

    fn ask_for_log_ends(&mut self, context: &mut ShardContext, own: PeerId) {
        let now_ms = context.now.mono_ms;
        if self.survey.as_ref().is_none_or(|survey| survey.is_over(now_ms)) {
            let Some(end) = context.driver.last_index(RaftGroupId::METADATA) else { return };
            self.survey = Some(Survey::new(self.forwards.new_question(), now_ms, own, end));
        }
        let Some(survey) = &mut self.survey else { return };
        if !self.recency.holds(now_ms) {
            survey.repeat(now_ms);
        }
        let members = self.state.metadata_replicas().replicas.iter().map(|member| member.node);
        for node in members.filter(|node| *node != context.node && context.nodes_up.contains(node)) {
            // One that runs an older chronik does not understand.
            if !context.is_older_than(node, SECURITY_FROM) && survey.is_to_ask(node) {
                let message = PeerMessage::Ask { id: survey.number(), body: encode_ask(&Ask::LogEnd) };
                context.out.peer.push(PeerOut { node, message });
            }
        }
    }

    /// Confirms what the newest survey allows.
    fn judge_survey(&mut self, context: &ShardContext) {
        let group = RaftGroupId::METADATA;
        let (readable, Some(survey)) = (self.readable(), &self.survey) else { return };
        let configured = context.driver.state(group).map(|state| state.configuration_index);
        // What was published in this turn leaves with its end. And a majority of members that came later may
        // lack what is not published here.
        let is_settled = context.out.publish.is_none() && configured.is_some_and(|index| index <= readable);
        if is_settled && context.driver.is_quorum(group, |peer| survey.ended_by(peer, readable)) {
            self.recency.confirm(survey.asked_ms());
        }
    }

    /// Another node asks where the metadata log ends here.
    pub(super) fn tell_log_end(&mut self, context: &mut ShardContext, from: NodeId, ask: u64) {
        let group = RaftGroupId::METADATA;
        let peer = context.driver.state(group).map(|state| state.peer);
        // A node without the group has no word in it.
        if let Some((peer, end)) = peer.zip(context.driver.last_index(group)) {
            self.answer_node(context, from, ask, &Answer::LogEnd { peer, end });
        }
    }

    /// The answer of another node.
    pub(super) fn log_end_told(&mut self, context: &ShardContext, number: u64, peer: PeerId, end: RaftIndex) {
        if let Some(survey) = &mut self.survey {
            survey.told(number, peer, end);
            self.judge_survey(context);
        }
    }

    /// The link to a node broke, and with it what was asked there.
    pub(super) fn survey_lost(&mut self, node: NodeId) {
        if let Some(survey) = &mut self.survey {
            survey.lost(node);
        }
    }
}
