//! Simulates peer connections with the same behaviour as the real transport. Each node knows which of its own
//! outgoing connections are up. A dead process is noticed within milliseconds, and a network partition is
//! noticed after a timeout. Nothing is sent on a connection that is down.

use chronik_wal::types::{PeerId, RaftGroupId};
use raft::eraftpb::{Message, MessageType};
use rand::Rng;

use super::{Cluster, GROUPS, NODES};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Link {
    pub is_up: bool,
    /// The restart count of the other node when the connection last changed state.
    peer_restarts: u64,
    /// Time at which the connection will fail or recover, if nothing else changes.
    change_due_ms: Option<u64>,
}

impl Cluster {
    pub(super) fn step_links(&mut self) {
        for from in 0..NODES {
            for to in (0..NODES).filter(|to| *to != from) {
                if self.nodes[from].is_up && !self.is_stalled(from) {
                    self.step_link(from, to);
                }
            }
        }
    }

    fn step_link(&mut self, from: usize, to: usize) {
        let mut link = self.nodes[from].links[to];
        let is_alive = self.nodes[to].is_up;
        let is_same_incarnation = is_alive && self.nodes[to].restarts == link.peer_restarts;
        let is_silent = self.partition_sides[from] != self.partition_sides[to] || self.is_stalled(to);
        let is_state_accurate =
            if link.is_up { is_same_incarnation && !is_silent } else { !is_alive || is_silent };
        if is_state_accurate {
            link.change_due_ms = None;
        } else {
            let after_ms = match (link.is_up, is_same_incarnation) {
                (true, true) => 500..700,
                (true, false) => 0..10,
                (false, _) => 5..100,
            };
            let random = &mut self.random;
            let due_ms =
                *link.change_due_ms.get_or_insert_with(|| self.now_ms + random.random_range(after_ms));
            if due_ms <= self.now_ms {
                link.change_due_ms = None;
                link.is_up = !link.is_up;
                link.peer_restarts = self.nodes[to].restarts;
                self.nodes[from].links[to] = link;
                self.report_link(from, to, !is_alive);
            }
        }
        self.nodes[from].links[to] = link;
    }

    fn report_link(&mut self, from: usize, to: usize, is_process_dead: bool) {
        let peer = PeerId(to as u64 + 1);
        let is_refused = is_process_dead && self.random.random_bool(0.7);
        let rank = (0..from).filter(|other| *other != to).count();
        let node = &mut self.nodes[from];
        for group in GROUPS {
            if node.links[to].is_up {
                node.driver.on_peer_connected(group, peer);
            } else {
                node.driver.on_peer_disconnected(group, peer, rank, is_refused);
            }
        }
    }

    /// Returns whether the connection for this message is up. If it is not, reports the unsent message to the
    /// driver.
    pub(super) fn has_link(&mut self, from: usize, to: usize, group: RaftGroupId, message: &Message) -> bool {
        let node = &mut self.nodes[from];
        if node.links[to].is_up {
            return true;
        }
        let peer = PeerId(to as u64 + 1);
        match message.get_msg_type() {
            MessageType::MsgSnapshot => node.driver.report_snapshot(group, peer, false),
            MessageType::MsgAppend => node.driver.report_unreachable(group, peer),
            _ => {}
        }
        false
    }
}
